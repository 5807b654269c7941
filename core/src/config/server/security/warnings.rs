//! What works, but perhaps not as it is meant. Logged at each start.

use std::net::IpAddr;

use chronik_security::client::Protocol;
use chronik_security::sasl::Mechanism;
use chronik_security::tls::ClientAuth;

use super::{LinksMode, ListenerSecurity, SecurityConfig};
use crate::config::endpoint::Endpoint;
use crate::config::server::ServerConfig;

/// All that there is to say about this configuration, one line each.
pub(in crate::config::server) fn warnings(config: &ServerConfig) -> Vec<String> {
    let all = [
        open_listeners(config),
        misnamed(config),
        open_tokens(config),
        any_audience(config),
        unasked(config),
        links(config),
        lists(config),
        unused(config),
    ];
    all.into_iter().flatten().collect()
}

/// Whoever reaches these may come in.
fn open_listeners(config: &ServerConfig) -> Option<String> {
    let knows_clients = |security: &ListenerSecurity| {
        let asks = security.tls.as_ref().is_some_and(|tls| tls.client_auth == ClientAuth::Required);
        security.protocol.has_sasl() || asks
    };
    let is_open = |name: &String, bind: &Endpoint| {
        !is_loopback(&bind.host) && !config.security.listeners.get(name).is_some_and(knows_clients)
    };
    let open = config.listeners.iter().filter(|(name, listener)| is_open(name, &listener.bind));
    let open: Vec<String> = open
        .map(|(name, listener)| format!("{name} ({}:{})", listener.bind.host, listener.bind.port))
        .collect();
    let rights = match &config.security.authorization {
        Some(authorization) if authorization.enforce => "has the rights of User:ANONYMOUS",
        _ => "may do everything",
    };
    (!open.is_empty()).then(|| {
        format!(
            "whoever reaches these listeners {rights}, without saying who it is: {}; \
             give them a security_protocol with SASL, or keep strangers off their network",
            open.join(", ")
        )
    })
}

/// In Kafka the name of a listener can say what it speaks.
fn misnamed(config: &ServerConfig) -> Option<String> {
    let is_misnamed = |name: &&String| {
        let protocol = Protocol::from_name(name).unwrap_or_default();
        protocol != Protocol::Plaintext && !config.security.listeners.contains_key(*name)
    };
    let name = config.listeners.keys().find(is_misnamed)?;
    Some(format!(
        "listener {name} speaks PLAINTEXT: its name says nothing; set its security_protocol to {name}"
    ))
}

fn open_tokens(config: &ServerConfig) -> Option<String> {
    let is_open = |(_, security): &(&String, &ListenerSecurity)| {
        !security.protocol.has_tls() && security.mechanisms.contains(&Mechanism::OauthBearer)
    };
    let (name, _) = config.security.listeners.iter().find(is_open)?;
    Some(format!(
        "listener {name} takes tokens without TLS: whoever reads one on the way may use it; \
         set its security_protocol to SASL_SSL"
    ))
}

fn any_audience(config: &ServerConfig) -> Option<String> {
    config.security.bearer.as_ref().filter(|bearer| bearer.audience.is_empty())?;
    Some(
        "oauth.audience is not set: a token that the issuer made for any other service is accepted too"
            .to_owned(),
    )
}

/// As in Kafka, which says so as well.
fn unasked(config: &ServerConfig) -> Option<String> {
    let is_asked = config.kafka.get("ssl.client.auth").is_some_and(|asked| asked != "none");
    let is_spared = |security: &ListenerSecurity| {
        let asks = security.tls.as_ref().is_none_or(|tls| tls.client_auth != ClientAuth::None);
        security.protocol == Protocol::SaslSsl && !asks
    };
    let (name, _) = config.security.listeners.iter().find(|(_, security)| is_asked && is_spared(security))?;
    Some(format!(
        "ssl.client.auth does not hold for clients that log in: set ssl_client_auth of listener {name} to ask them \
         for certificates as well"
    ))
}

/// What nodes send each other is not asked for any rights.
fn links(config: &ServerConfig) -> Option<String> {
    let SecurityConfig { authorization, links, .. } = &config.security;
    let is_open = authorization.is_some() && config.raft.is_some() && links.mode != LinksMode::Require;
    is_open.then(|| {
        "access control lists do not hold for whoever reaches the port for other nodes, which takes plain text: \
         set tls.links to require once all nodes speak TLS"
            .to_owned()
    })
}

fn lists(config: &ServerConfig) -> Option<String> {
    let authorization = config.security.authorization.as_ref()?;
    if !authorization.enforce {
        let said =
            "access control lists refuse nothing, as authorization.enforce is false: it is only logged";
        return Some(said.to_owned());
    }
    authorization.rules.super_users.is_empty().then(|| {
        "there are no super users: only those to whom access control lists give ALTER on the cluster can change them; \
         set authorization.super_users"
            .to_owned()
    })
}

/// Certificates alone secure nothing.
fn unused(config: &ServerConfig) -> Option<String> {
    let SecurityConfig { listeners, links, admin, .. } = &config.security;
    let is_used = listeners.values().any(|listener| listener.protocol.has_tls())
        || links.mode != LinksMode::Plain
        || admin.is_some();
    (links.files.is_some() && !is_used).then(|| {
        "the certificate of [tls] is not used: no listener has a security_protocol with SSL, tls.links is plain, \
         and tls.admin false"
            .to_owned()
    })
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}
