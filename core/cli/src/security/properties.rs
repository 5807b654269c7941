//! Formats a user's client properties file, for Kafka's tools and clients and for this program's commands.
//! Pure.
//!
//! The CA certificate is embedded, so that the file can be copied anywhere. Java reads such files as Latin-1,
//! so all non-ASCII characters are escaped.

use std::fmt;

use chronik_security::client::Protocol;
use chronik_security::sasl::Mechanism;

/// A user's connection settings. Does not implement `Debug`, because it holds the password.
pub(super) struct ClientProperties<'a> {
    /// Kafka addresses, separated by commas.
    pub(super) bootstrap: &'a str,
    pub(super) protocol: Protocol,
    pub(super) mechanism: Mechanism,
    pub(super) user: &'a str,
    pub(super) password: &'a str,
    /// The certificates to trust, as PEM.
    pub(super) trusted: Option<&'a str>,
    /// Whether a node's certificate must match the host name that the client connects to.
    pub(super) verify_host: bool,
}

/// The text of the file.
impl fmt::Display for ClientProperties<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
        let login = format!(
            "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"{}\" password=\"{}\";",
            quoted(self.user),
            quoted(self.password)
        );
        writeln!(f, "# This file holds a user's credentials. Pass it to Kafka's tools as --command-config.")?;
        writeln!(f, "bootstrap.servers={}", escaped(self.bootstrap))?;
        writeln!(f, "security.protocol={}", self.protocol.name())?;
        writeln!(f, "sasl.mechanism={}", self.mechanism)?;
        writeln!(f, "sasl.jaas.config={}", escaped(&login))?;
        if let Some(trusted) = self.trusted {
            writeln!(f, "ssl.truststore.type=PEM")?;
            writeln!(f, "ssl.truststore.certificates={}", escaped(trusted.trim_end()))?;
        }
        if !self.verify_host {
            writeln!(f, "ssl.endpoint.identification.algorithm=")?;
        }
        Ok(())
    }
}

/// Escapes a value so that `java.util.Properties` reads it back from a single line.
fn escaped(value: &str) -> String {
    let mut escaped = String::with_capacity(value.len());
    for c in value.chars() {
        match c {
            '\\' => escaped.push_str("\\\\"),
            '\n' => escaped.push_str("\\n"),
            ' '..='~' => escaped.push(c),
            _ => c
                .encode_utf16(&mut [0; 2])
                .iter()
                .for_each(|unit| escaped.push_str(&format!("\\u{unit:04x}"))),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use chronik_security::client::{ClientSecurity, PemSource, SaslCredentials, property};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_password_round_trips(password in "\\PC{1,20}") {
            let pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
            let way = ClientProperties {
                bootstrap: "a:1,b:2",
                protocol: Protocol::SaslSsl,
                mechanism: Mechanism::ScramSha256,
                user: "alice",
                password: &password,
                trusted: Some(pem),
                verify_host: false,
            };
            let text = way.to_string();
            prop_assert!(text.is_ascii());
            let expected = ClientSecurity {
                protocol: Protocol::SaslSsl,
                trusted: Some(PemSource::Text(pem.to_owned())),
                identity: None,
                verify_host: false,
                login: Some(SaslCredentials::Password {
                    mechanism: "SCRAM-SHA-256".to_owned(), user: "alice".to_owned(), password,
                }),
            };
            prop_assert_eq!(ClientSecurity::from_properties(&text), Ok(expected));
            prop_assert_eq!(property(&text, "bootstrap.servers"), Ok(Some("a:1,b:2".to_owned())));
        }
    }
}
