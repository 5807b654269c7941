//! `-X KEY=VALUE`: a client setting under its librdkafka name. The value is hidden in reports, logs and
//! errors unless it is known not to be secret.

use std::fmt;

use serde::{Serialize, Serializer};

/// Security settings whose values are not secret.
const NON_SECRET_KEYS: [&str; 13] = [
    "enable.ssl.certificate.verification",
    "sasl.mechanism",
    "sasl.mechanisms",
    "sasl.username",
    "security.protocol",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.cipher.suites",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.location",
    "ssl.keystore.location",
    "ssl.truststore.location",
    "ssl.truststore.type",
];

/// One setting of the client.
#[derive(Clone, PartialEq, Eq)]
pub struct Property {
    /// The setting's name in librdkafka or in Kafka.
    pub key: String,
    /// The setting's value.
    pub value: String,
}

impl Property {
    /// Reads `KEY=VALUE`.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((key, value)) if !key.trim().is_empty() => {
                Ok(Self { key: key.trim().to_owned(), value: value.trim().to_owned() })
            }
            _ => Err("write KEY=VALUE, such as security.protocol=SSL".to_owned()),
        }
    }

    /// Returns whether this is a security setting. Only security settings apply to both librdkafka and the
    /// native client.
    pub fn is_security_setting(&self) -> bool {
        let key = self.key.as_str();
        ["sasl.", "ssl.", "security.protocol"].iter().any(|prefix| key.starts_with(prefix))
            || key == "enable.ssl.certificate.verification"
    }
}

impl fmt::Display for Property {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_non_secret = !self.is_security_setting() || NON_SECRET_KEYS.contains(&self.key.as_str());
        write!(f, "{}={}", self.key, if is_non_secret { &self.value } else { "[hidden]" })
    }
}

impl fmt::Debug for Property {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Property {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_wherever_a_property_is_shown() {
        for key in ["sasl.password", "ssl.key.pem", "ssl.key.password", "sasl.jaas.config", "sasl.new.thing"]
        {
            let property = Property::parse(&format!("{key}=pencil=1")).unwrap();
            assert_eq!(property.value, "pencil=1");
            let formatted = format!("{property} {property:?} {}", serde_json::to_string(&property).unwrap());
            assert!(formatted.contains(key) && !formatted.contains("pencil"), "{formatted}");
        }
        let non_secret = Property::parse("ssl.ca.location = ca.pem").unwrap();
        assert_eq!(non_secret.to_string(), "ssl.ca.location=ca.pem");
        assert_eq!(
            Property::parse("socket.nagle.disable=true").unwrap().to_string(),
            "socket.nagle.disable=true"
        );
    }

    #[test]
    fn rejects_text_that_is_not_a_key_value_pair() {
        for text in ["security.protocol", "=SSL", ""] {
            assert!(Property::parse(text).unwrap_err().contains("KEY=VALUE"));
        }
    }
}
