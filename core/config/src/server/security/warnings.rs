//! Warnings about security settings that are valid but probably unintended. Logged at every start.

use std::net::IpAddr;

use chronik_security::client::Protocol;
use chronik_security::sasl::Mechanism;
use chronik_security::tls::ClientAuth;

use super::{LinksMode, ListenerSecurity, SecurityConfig};
use crate::endpoint::Endpoint;
use crate::server::ServerConfig;

/// Returns all warnings for this configuration, one line each.
pub(in crate::server) fn warnings(config: &ServerConfig) -> Vec<String> {
    let all = [
        unauthenticated_listeners(config),
        misnamed_listener(config),
        tokens_without_tls(config),
        missing_audience(config),
        client_auth_ignored(config),
        plaintext_peers(config),
        ineffective_acl_settings(config),
        unused_certificate(config),
    ];
    all.into_iter().flatten().collect()
}

/// Warns about non-loopback listeners that do not require authentication.
fn unauthenticated_listeners(config: &ServerConfig) -> Option<String> {
    let authenticates_clients = |security: &ListenerSecurity| {
        let requires_certificate =
            security.tls.as_ref().is_some_and(|tls| tls.client_auth == ClientAuth::Required);
        security.protocol.has_sasl() || requires_certificate
    };
    let is_unauthenticated = |name: &String, bind: &Endpoint| {
        !is_loopback(&bind.host) && !config.security.listeners.get(name).is_some_and(authenticates_clients)
    };
    let exposed_listeners =
        config.listeners.iter().filter(|(name, listener)| is_unauthenticated(name, &listener.bind));
    let exposed_listeners: Vec<String> = exposed_listeners
        .map(|(name, listener)| format!("{name} ({}:{})", listener.bind.host, listener.bind.port))
        .collect();
    let permissions = match &config.security.authorization {
        Some(authorization) if authorization.enforce => "have the permissions of User:ANONYMOUS",
        _ => "have full access",
    };
    (!exposed_listeners.is_empty()).then(|| {
        format!(
            "unauthenticated clients {permissions} on these listeners: {}; set a security_protocol with SASL, or \
             restrict network access to them",
            exposed_listeners.join(", ")
        )
    })
}

/// Warns about a plaintext listener named after a secure protocol. In Kafka, such a name would select the
/// protocol.
fn misnamed_listener(config: &ServerConfig) -> Option<String> {
    let is_misnamed = |name: &&String| {
        let protocol = Protocol::from_name(name).unwrap_or_default();
        protocol != Protocol::Plaintext && !config.security.listeners.contains_key(*name)
    };
    let name = config.listeners.keys().find(is_misnamed)?;
    Some(format!(
        "listener {name} uses PLAINTEXT, because its name does not select the protocol; set its \
         security_protocol to {name}"
    ))
}

fn tokens_without_tls(config: &ServerConfig) -> Option<String> {
    let accepts_tokens_without_tls = |(_, security): &(&String, &ListenerSecurity)| {
        !security.protocol.has_tls() && security.mechanisms.contains(&Mechanism::OauthBearer)
    };
    let (name, _) = config.security.listeners.iter().find(accepts_tokens_without_tls)?;
    Some(format!(
        "listener {name} accepts bearer tokens without TLS, so an intercepted token can be reused; set its \
         security_protocol to SASL_SSL"
    ))
}

fn missing_audience(config: &ServerConfig) -> Option<String> {
    config.security.bearer.as_ref().filter(|bearer| bearer.audience.is_empty())?;
    Some(
        "oauth.audience is not set: tokens that the issuer created for any other service are accepted too"
            .to_owned(),
    )
}

/// Warns that `ssl.client.auth` does not apply to SASL_SSL listeners. Kafka behaves and warns the same way.
fn client_auth_ignored(config: &ServerConfig) -> Option<String> {
    let is_requested = config.kafka.get("ssl.client.auth").is_some_and(|requested| requested != "none");
    let ignores_client_auth = |security: &ListenerSecurity| {
        let requests_certificate =
            security.tls.as_ref().is_none_or(|tls| tls.client_auth != ClientAuth::None);
        security.protocol == Protocol::SaslSsl && !requests_certificate
    };
    let (name, _) = config
        .security
        .listeners
        .iter()
        .find(|(_, security)| is_requested && ignores_client_auth(security))?;
    Some(format!(
        "ssl.client.auth does not apply to SASL clients: set ssl_client_auth of listener {name} to request \
         certificates from them too"
    ))
}

/// Warns about plaintext peer connections when ACLs are on. Requests between nodes are not checked against
/// ACLs.
fn plaintext_peers(config: &ServerConfig) -> Option<String> {
    let SecurityConfig { authorization, links, .. } = &config.security;
    let is_unauthenticated =
        authorization.is_some() && config.raft.is_some() && links.mode != LinksMode::Require;
    is_unauthenticated.then(|| {
        "the peer port accepts plaintext, so anyone who can reach it can bypass ACLs: set tls.links to \
         require once all nodes use TLS"
            .to_owned()
    })
}

fn ineffective_acl_settings(config: &ServerConfig) -> Option<String> {
    let authorization = config.security.authorization.as_ref()?;
    if !authorization.enforce {
        let message = "ACLs are not enforced, because authorization.enforce is false: denied operations are only \
             logged";
        return Some(message.to_owned());
    }
    authorization.rules.super_users.is_empty().then(|| {
        "there are no super users: only users with ALTER permission on the cluster can change ACLs; set \
         authorization.super_users"
            .to_owned()
    })
}

/// Warns about a certificate that nothing uses.
fn unused_certificate(config: &ServerConfig) -> Option<String> {
    let SecurityConfig { listeners, links, admin, console, registry, .. } = &config.security;
    let is_used = listeners.values().any(|listener| listener.protocol.has_tls())
        || links.mode != LinksMode::Plain
        || admin.is_some()
        || console.is_some()
        || registry.is_some();
    (links.files.is_some() && !is_used).then(|| {
        "the certificate of [tls] is not used: no listener has a security_protocol with SSL, tls.links is \
         plain, and tls.admin is false"
            .to_owned()
    })
}

pub(in crate::server) fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}
