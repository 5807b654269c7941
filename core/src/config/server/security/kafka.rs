//! Kafka's own names for what the node file says in its own words.
//!
//! `listener.name.NAME.CONFIG`, with the listener in lower case, counts for that listener alone; some configs
//! may have a mechanism before them as well. The narrower one wins.

use crate::config::broker::check_static;
use crate::config::definition::Support;
use crate::config::suggest::nearest;
use crate::config::tables::broker_config;

pub(super) const SUPER_USERS: &str = "super.users";
pub(super) const OPEN_WITHOUT_ACL: &str = "allow.everyone.if.no.acl.found";
/// Of Kafka's authorizer, and so in no table of its broker configs.
const OF_AUTHORIZER: [&str; 2] = [SUPER_USERS, OPEN_WITHOUT_ACL];

/// What one listener may have otherwise than the others.
const OF_LISTENER: [&str; 13] = [
    "max.connection.creation.rate",
    "max.connections",
    "sasl.enabled.mechanisms",
    "ssl.allow.dn.changes",
    "ssl.allow.san.changes",
    "ssl.cipher.suites",
    "ssl.client.auth",
    "ssl.enabled.protocols",
    "ssl.keystore.location",
    "ssl.keystore.type",
    "ssl.principal.mapping.rules",
    "ssl.truststore.location",
    "ssl.truststore.type",
];
/// The same, and one mechanism of it as well.
const OF_MECHANISM: [&str; 6] = [
    "connections.max.reauth.ms",
    "sasl.oauthbearer.clock.skew.seconds",
    "sasl.oauthbearer.expected.audience",
    "sasl.oauthbearer.expected.issuer",
    "sasl.oauthbearer.jwks.endpoint.url",
    "sasl.oauthbearer.sub.claim.name",
];
/// As they stand in names, Kerberos included: what follows it gets its own answer.
const MECHANISMS: [&str; 5] = ["gssapi", "oauthbearer", "plain", "scram-sha-256", "scram-sha-512"];

/// Checks one config of `[kafka]` and brings it into the form it is kept in. None for one that only the node's
/// own settings are made of: Kafka has no row for it either.
///
/// # Errors
/// What is wrong with it.
pub(in crate::config::server) fn check(
    name: &str,
    value: &str,
    listeners: &[String],
) -> Result<Option<String>, String> {
    if OF_AUTHORIZER.contains(&name) {
        return Ok(None);
    }
    let Some(rest) = name.strip_prefix("listener.name.") else {
        return check_static(name, value).map(Some).map_err(|error| error.to_string());
    };
    let (listener, config) = rest.split_once('.').unwrap_or((rest, ""));
    if !listeners.iter().any(|known| known.to_ascii_lowercase() == listener) {
        let lower: Vec<String> = listeners.iter().map(|known| known.to_ascii_lowercase()).collect();
        let hint = match nearest(listener, lower.iter().map(String::as_str)) {
            Some(meant) => format!("did you mean listener.name.{meant}.{config}?"),
            None => format!("add [listeners.{}]", listener.to_ascii_uppercase()),
        };
        return Err(format!("{name}: there is no such listener; {hint}"));
    }
    let (mechanism, config) = match config.split_once('.') {
        Some((mechanism, config)) if MECHANISMS.contains(&mechanism) => (Some(mechanism), config),
        _ => (None, config),
    };
    // An unknown config, a value that does not fit, and what is not there at all.
    check_static(config, value).map_err(|error| format!("{name}: {error}"))?;
    let is_unsupported = broker_config(config).is_ok_and(|known| known.support == Support::Unsupported);
    match mechanism {
        _ if is_unsupported || OF_MECHANISM.contains(&config) => Ok(None),
        None if OF_LISTENER.contains(&config) => Ok(None),
        Some(mechanism) if OF_LISTENER.contains(&config) => {
            Err(format!("{name}: leave out '{mechanism}.': it is the same for all mechanisms"))
        }
        _ => Err(format!("{name}: it is the same for all listeners here: write {config}")),
    }
}

/// All keys that set a config which the node has only once, wherever they stand.
pub(super) fn keys_anywhere<'a>(keys: impl Iterator<Item = &'a String>, config: &str) -> Vec<String> {
    let (whole, end) = (format!("kafka.{config}"), format!(".{config}"));
    let is_one =
        |key: &&String| **key == whole || (key.starts_with("kafka.listener.name.") && key.ends_with(&end));
    keys.filter(is_one).cloned().collect()
}
