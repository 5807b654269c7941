//! Kafka's config names as alternatives to the security keys of the node file.
//!
//! `listener.name.NAME.CONFIG`, with the listener name in lower case, applies only to that listener. Some
//! configs may also be prefixed with a mechanism. The most specific setting wins.

use crate::broker::check_static;
use crate::definition::Support;
use crate::suggest::nearest;
use crate::tables::broker_config;

pub(super) const SUPER_USERS: &str = "super.users";
pub(super) const ALLOW_EVERYONE_IF_NO_ACL: &str = "allow.everyone.if.no.acl.found";
/// Configs of Kafka's authorizer, which are not in its table of broker configs.
const AUTHORIZER_CONFIGS: [&str; 2] = [SUPER_USERS, ALLOW_EVERYONE_IF_NO_ACL];

/// Configs that are kept out of the node's broker configs, so that they are never reported.
pub(super) const PASSWORD_CONFIGS: [&str; 3] =
    ["ssl.keystore.password", "ssl.key.password", "ssl.truststore.password"];

/// Configs that can be set per listener.
const LISTENER_CONFIGS: [&str; 16] = [
    "max.connection.creation.rate",
    "max.connections",
    "sasl.enabled.mechanisms",
    "ssl.allow.dn.changes",
    "ssl.allow.san.changes",
    "ssl.cipher.suites",
    "ssl.client.auth",
    "ssl.enabled.protocols",
    "ssl.key.password",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.principal.mapping.rules",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];
/// Configs that can be set per listener and per mechanism.
const MECHANISM_CONFIGS: [&str; 6] = [
    "connections.max.reauth.ms",
    "sasl.oauthbearer.clock.skew.seconds",
    "sasl.oauthbearer.expected.audience",
    "sasl.oauthbearer.expected.issuer",
    "sasl.oauthbearer.jwks.endpoint.url",
    "sasl.oauthbearer.sub.claim.name",
];
/// Mechanisms as spelled in config names. Kerberos is included so that its configs get a specific error
/// message.
const MECHANISMS: [&str; 5] = ["gssapi", "oauthbearer", "plain", "scram-sha-256", "scram-sha-512"];

/// Validates one config of `[kafka]` and returns it in normalized form. Returns `None` for a config that is
/// used only to build the node's own settings and is not reported by DescribeConfigs. Kafka does not report
/// such configs either.
///
/// # Errors
/// A description of the problem.
pub(in crate::server) fn check(
    name: &str,
    value: &str,
    listeners: &[String],
) -> Result<Option<String>, String> {
    if AUTHORIZER_CONFIGS.contains(&name) || PASSWORD_CONFIGS.contains(&name) {
        return Ok(None);
    }
    let Some(rest) = name.strip_prefix("listener.name.") else {
        return check_static(name, value).map(Some).map_err(|error| error.to_string());
    };
    let (listener, config) = rest.split_once('.').unwrap_or((rest, ""));
    if !listeners.iter().any(|known| known.to_ascii_lowercase() == listener) {
        let lower: Vec<String> = listeners.iter().map(|known| known.to_ascii_lowercase()).collect();
        let hint = match nearest(listener, lower.iter().map(String::as_str)) {
            Some(suggestion) => format!("did you mean listener.name.{suggestion}.{config}?"),
            None => format!("add [listeners.{}]", listener.to_ascii_uppercase()),
        };
        return Err(format!("{name}: there is no such listener; {hint}"));
    }
    let (mechanism, config) = match config.split_once('.') {
        Some((mechanism, config)) if MECHANISMS.contains(&mechanism) => (Some(mechanism), config),
        _ => (None, config),
    };
    // Rejects unknown configs, invalid values and unsupported features.
    check_static(config, value).map_err(|error| format!("{name}: {error}"))?;
    let is_unsupported = broker_config(config).is_ok_and(|known| known.support == Support::Unsupported);
    match mechanism {
        _ if is_unsupported || MECHANISM_CONFIGS.contains(&config) => Ok(None),
        None if LISTENER_CONFIGS.contains(&config) => Ok(None),
        Some(mechanism) if LISTENER_CONFIGS.contains(&config) => {
            Err(format!("{name}: remove '{mechanism}.': this config cannot be set per mechanism"))
        }
        _ => Err(format!("{name}: this config cannot be set per listener: write {config}")),
    }
}

/// Returns all keys, with any listener or mechanism prefix, that set a node-wide config.
pub(super) fn keys_in_any_scope<'a>(keys: impl Iterator<Item = &'a String>, config: &str) -> Vec<String> {
    let (node_wide_key, suffix) = (format!("kafka.{config}"), format!(".{config}"));
    let is_match = |key: &&String| {
        **key == node_wide_key || (key.starts_with("kafka.listener.name.") && key.ends_with(&suffix))
    };
    keys.filter(is_match).cloned().collect()
}
