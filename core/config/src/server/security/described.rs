//! The security configs that DescribeConfigs reports for a node, under Kafka's names. Each config has a
//! single entry for all listeners. If the listeners have different values, the entry shows the config's
//! default.

use chronik_security::client::Protocol;
use chronik_security::tls::{ClientAuth, TlsSettings};

use super::{LinksMode, ListenerSecurity, SecurityConfig};
use crate::broker::STANDARD_AUTHORIZER;

/// Returns the entries derived from the node's own keys.
pub(in crate::server) fn rows(config: &SecurityConfig) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    let mut row = |name, value: Option<String>| rows.extend(value.map(|value| (name, value)));
    if let Some(files) = &config.links.files {
        row("ssl.keystore.location", Some(files.certificate.display().to_string()));
        row("ssl.keystore.type", Some(store_type(&files.certificate)));
    }
    if let Some(trusted) = &config.trusted {
        row("ssl.truststore.location", Some(trusted.display().to_string()));
        row("ssl.truststore.type", Some(store_type(trusted)));
    }
    let common_tls_value = |value: fn(&TlsSettings) -> String| {
        common_listener_value(config, |listener| listener.tls.as_ref().map(value))
    };
    row("ssl.client.auth", common_tls_value(|tls| client_auth(tls.client_auth).to_owned()));
    let uses_principal_mapping = |listener: &ListenerSecurity| listener.protocol == Protocol::Ssl;
    let mapping = common_listener_value(config, |listener| {
        uses_principal_mapping(listener).then(|| listener.mapping.clone())
    });
    row("ssl.principal.mapping.rules", mapping);
    let mechanisms = common_listener_value(config, |listener| {
        let names: Vec<&str> = listener.mechanisms.iter().map(|mechanism| mechanism.name()).collect();
        (!names.is_empty()).then(|| names.join(","))
    });
    row("sasl.enabled.mechanisms", mechanisms);
    if let Some(bearer) = &config.bearer {
        row("sasl.oauthbearer.jwks.endpoint.url", Some(bearer.jwks.clone()));
        row("sasl.oauthbearer.expected.issuer", Some(bearer.issuer.clone()));
        row("sasl.oauthbearer.expected.audience", Some(bearer.audience.join(",")));
        row("sasl.oauthbearer.sub.claim.name", Some(bearer.subject_claim.clone()));
        row("sasl.oauthbearer.clock.skew.seconds", Some(bearer.clock_skew_s.to_string()));
    }
    let uses_inter_broker_tls = matches!(config.links.mode, LinksMode::Dial | LinksMode::Require);
    row("security.inter.broker.protocol", uses_inter_broker_tls.then(|| Protocol::Ssl.name().to_owned()));
    row("authorizer.class.name", config.authorization.as_ref().map(|_| STANDARD_AUTHORIZER.to_owned()));
    rows
}

/// Returns the format that a file's name suggests.
fn store_type(file: &std::path::Path) -> String {
    match file.extension().and_then(|extension| extension.to_str()) {
        Some("jks") => "JKS",
        Some("p12" | "pfx") => "PKCS12",
        _ => "PEM",
    }
    .to_owned()
}

/// Returns the value if it is the same on all listeners that have one.
fn common_listener_value(
    config: &SecurityConfig,
    value: impl Fn(&ListenerSecurity) -> Option<String>,
) -> Option<String> {
    let mut values = config.listeners.values().filter_map(value);
    let first = values.next()?;
    values.all(|other| other == first).then_some(first)
}

fn client_auth(client_auth: ClientAuth) -> &'static str {
    match client_auth {
        ClientAuth::None => "none",
        ClientAuth::Requested => "requested",
        ClientAuth::Required => "required",
    }
}
