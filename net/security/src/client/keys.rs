//! The known security property keys of Kafka's tools and librdkafka.
//!
//! Keys unrelated to security are ignored, because the same file also configures producers and consumers. An
//! unknown key with a security prefix is rejected, because it is probably a typo that would leave the
//! connection less secure than intended.

use chronik_text::suggest::edit_distance;

use super::PropertiesError;
use super::properties::Property;

/// Length to which keys are truncated in errors and in the search for the nearest known key.
const KEY_CHARS_MAX: usize = 100;

/// The keys that `settings` reads.
const SUPPORTED_KEYS: [&str; 27] = [
    "sasl.jaas.config",
    "sasl.mechanism",
    "sasl.mechanisms",
    "sasl.oauthbearer.token.endpoint.url",
    "sasl.password",
    "sasl.username",
    "security.protocol",
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.crl.location",
    "ssl.endpoint.identification.algorithm",
    "ssl.engine.factory.class",
    "ssl.engine.location",
    "ssl.key.location",
    "ssl.key.password",
    "ssl.key.pem",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

/// Keys that tune another TLS library or apply to servers. Ignoring them does not weaken the connection,
/// because only TLS 1.2 and 1.3 with strong ciphers are supported.
const IGNORED_KEYS: [&str; 21] = [
    "sasl.client.callback.handler.class",
    "sasl.enabled.mechanisms",
    "sasl.mechanism.inter.broker.protocol",
    "sasl.server.callback.handler.class",
    "sasl.server.max.receive.size",
    "ssl.allow.dn.changes",
    "ssl.allow.san.changes",
    "ssl.ca.certificate.stores",
    "ssl.cipher.suites",
    "ssl.client.auth",
    "ssl.curves.list",
    "ssl.enabled.protocols",
    "ssl.engine.id",
    "ssl.keymanager.algorithm",
    "ssl.principal.mapping.rules",
    "ssl.protocol",
    "ssl.provider",
    "ssl.providers",
    "ssl.secure.random.implementation",
    "ssl.sigalgs.list",
    "ssl.trustmanager.algorithm",
];

/// Prefixes of ignored keys that configure how credentials are fetched and renewed. If authentication depends
/// on such a key, it fails with a separate error about the missing password or token.
const IGNORED_PREFIXES: [&str; 3] = ["sasl.kerberos.", "sasl.login.", "sasl.oauthbearer."];

/// Rejects an unknown security key.
pub(super) fn check(property: &Property) -> Result<(), PropertiesError> {
    let key = property.key.as_str();
    let is_security_key =
        key.starts_with("ssl.") || key.starts_with("sasl.") || key.starts_with("security.protocol");
    let mut known = SUPPORTED_KEYS.iter().chain(&IGNORED_KEYS);
    if !is_security_key
        || known.any(|known| *known == key)
        || IGNORED_PREFIXES.iter().any(|f| key.starts_with(f))
    {
        return Ok(());
    }
    let truncated_key: String = key.chars().take(KEY_CHARS_MAX).collect();
    let nearest =
        SUPPORTED_KEYS.iter().chain(&IGNORED_KEYS).min_by_key(|known| edit_distance(&truncated_key, known));
    let remedy = format!("the nearest known key is {}", nearest.copied().unwrap_or_default());
    Err(PropertiesError::new(property.line, format!("{truncated_key} is not known"), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(key: &str) -> Option<String> {
        let property = Property { line: None, key: key.to_owned(), value: String::new() };
        check(&property).err().map(|error| error.to_string())
    }

    #[test]
    fn the_nearest_key_is_named() {
        for (key, nearest) in [
            ("ssl.truststore.locaton", "ssl.truststore.location"),
            ("sasl.jaas.conf", "sasl.jaas.config"),
            ("ssl.ca.file", "ssl.ca.pem"),
            ("security.protocoll", "security.protocol"),
        ] {
            assert_eq!(
                rejection(key),
                Some(format!("{key} is not known; the nearest known key is {nearest}"))
            );
        }
        assert!(rejection(&format!("ssl.{}", "ä".repeat(1 << 20))).is_some_and(|text| text.len() < 400));
    }

    #[test]
    fn unrelated_and_ignored_keys_are_accepted() {
        for key in
            ["bootstrap.servers", "client.id", "", "ssl", "sasl.login.refresh.window.factor", "ssl.protocol"]
        {
            assert_eq!(rejection(key), None);
        }
    }

    #[test]
    fn distances() {
        for (left, right, expected) in [("", "", 0), ("a", "", 1), ("kitten", "sitting", 3), ("ab", "ba", 2)]
        {
            assert_eq!(edit_distance(left, right), expected);
            assert_eq!(edit_distance(right, left), expected);
        }
    }
}
