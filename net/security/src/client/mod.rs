//! What a client needs to get in, read from the file that Kafka's own tools take with `--command-config`.
//!
//! # Files, in reading order
//! 1. `properties`: the syntax of Java's properties files.
//! 2. `jaas`: the login module inside `sasl.jaas.config`.
//! 3. `pem`: certificates and keys that are written into the properties file itself.
//! 4. `keys`: which keys there are, and why some are refused.
//! 5. `settings`: from keys and values to [`ClientSecurity`].
//!
//! # Invariants
//! - A file that works with Kafka's tools either works here or is refused with a line that says how to mend it.
//!   Nothing that would protect the connection is left out silently.
//! - Passwords, tokens and keys show neither in `Debug` nor in an error.

mod jaas;
mod keys;
mod pem;
mod properties;
mod settings;

use std::fmt;
use std::path::PathBuf;

use crate::sasl::{ClientExchange, Mechanism};

/// What a listener speaks, and so what a client has to speak to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// Neither encrypted nor authenticated.
    #[default]
    Plaintext,
    /// TLS; who the client is, its certificate tells.
    Ssl,
    /// A login over an open line.
    SaslPlaintext,
    /// A login inside TLS.
    SaslSsl,
}

impl Protocol {
    const ALL: [Self; 4] = [Self::Plaintext, Self::Ssl, Self::SaslPlaintext, Self::SaslSsl];

    /// Kafka's name for it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "PLAINTEXT",
            Self::Ssl => "SSL",
            Self::SaslPlaintext => "SASL_PLAINTEXT",
            Self::SaslSsl => "SASL_SSL",
        }
    }

    /// The protocol of this name, in capitals as Kafka writes it or small as librdkafka does.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|protocol| protocol.name().eq_ignore_ascii_case(name))
    }

    /// Whether the connection is encrypted.
    #[must_use]
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Whether the client logs in before its first request.
    #[must_use]
    pub const fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

/// How a client connects: what it trusts, and how it says who it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSecurity {
    /// What the listener speaks.
    pub protocol: Protocol,
    /// Who may have signed the server's certificate; `None` means the authorities that the system trusts.
    pub trusted: Option<PemSource>,
    /// The client's certificate chain, leaf first, and its key. Both may be the same file.
    pub identity: Option<(PemSource, PemSource)>,
    /// Whether the server's certificate must name the host that was dialled.
    pub verify_host: bool,
    /// The login; always there when the protocol has one, never otherwise.
    pub login: Option<ClientLogin>,
}

impl Default for ClientSecurity {
    /// A plain connection. The host check is on, so that whoever changes only the protocol keeps it.
    fn default() -> Self {
        Self { protocol: Protocol::Plaintext, trusted: None, identity: None, verify_host: true, login: None }
    }
}

impl ClientSecurity {
    /// Reads the text of a properties file. Keys that are about something else are passed over.
    ///
    /// The one file that is opened here is that of a bearer token, when the text names one; certificates and keys
    /// stay [`PemSource`]s.
    ///
    /// # Errors
    /// At the first line that cannot be followed, with what to write there instead.
    pub fn from_properties(text: &str) -> Result<Self, PropertiesError> {
        settings::Settings::new(properties::read(text)?)?.security()
    }

    /// The same from keys and values that have been taken apart already, as from a command line.
    ///
    /// # Errors
    /// As [`ClientSecurity::from_properties`], without line numbers.
    pub fn from_pairs(pairs: impl Iterator<Item = (String, String)>) -> Result<Self, PropertiesError> {
        let properties = pairs.map(|(key, value)| properties::Property { line: None, key, value }).collect();
        settings::Settings::new(properties)?.security()
    }
}

/// A property of the file that is not about security, such as `bootstrap.servers`.
///
/// # Errors
/// When the text is no properties file.
pub fn property(text: &str, key: &str) -> Result<Option<String>, PropertiesError> {
    let of_key = |property: &properties::Property| property.key == key;
    let last = properties::read(text)?.into_iter().rfind(of_key);
    Ok(last.map(|property| property.value.trim().to_owned()).filter(|value| !value.is_empty()))
}

/// Where certificates or a key are.
#[derive(Clone, PartialEq, Eq)]
pub enum PemSource {
    /// In this file.
    File(PathBuf),
    /// Here, as PEM.
    Text(String),
}

impl fmt::Debug for PemSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
            Self::Text(_) => f.write_str("Text([hidden])"),
        }
    }
}

/// How a client says who it is.
#[derive(Clone, PartialEq, Eq)]
pub enum ClientLogin {
    /// By a password.
    Password {
        /// `PLAIN`, `SCRAM-SHA-256` or `SCRAM-SHA-512`.
        mechanism: String,
        /// The user's name.
        user: String,
        /// The password.
        password: String,
    },
    /// By a delegation token (`tokenauth=true`).
    Delegated {
        /// One of SCRAM's.
        mechanism: Mechanism,
        /// The token's id.
        id: String,
        /// Its HMAC, in base64.
        hmac: String,
    },
    /// By a token that somebody else has signed (`OAUTHBEARER`).
    Bearer {
        /// The token as it goes over the wire.
        token: String,
    },
}

impl ClientLogin {
    /// The client's side of one login.
    ///
    /// # Errors
    /// In words, when its mechanism is not known.
    pub fn exchange(&self) -> Result<ClientExchange, String> {
        match self {
            Self::Password { mechanism, user, password } => Mechanism::from_name(mechanism)
                .map(|known| ClientExchange::new(known, user, password))
                .ok_or_else(|| format!("sasl.mechanism={mechanism} is not known")),
            Self::Delegated { mechanism, id, hmac } => {
                Ok(ClientExchange::new(*mechanism, id, hmac).by_token())
            }
            Self::Bearer { token } => Ok(ClientExchange::bearer(token)),
        }
    }
}

impl fmt::Debug for ClientLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { mechanism, user, .. } => f
                .debug_struct("Password")
                .field("mechanism", mechanism)
                .field("user", user)
                .field("password", &format_args!("[hidden]"))
                .finish(),
            Self::Delegated { id, .. } => write!(f, "Delegated {{ id: {id:?}, hmac: [hidden] }}"),
            Self::Bearer { .. } => f.write_str("Bearer { token: [hidden] }"),
        }
    }
}

/// Why a properties file cannot be followed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PropertiesError {
    /// The line, counted from 1, where the property begins; `None` when the trouble is in no single line.
    pub line: Option<usize>,
    /// What is wrong.
    pub problem: String,
    /// What to do about it.
    pub remedy: String,
}

impl PropertiesError {
    fn new(line: Option<usize>, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { line, problem: problem.into(), remedy: remedy.into() }
    }
}

impl fmt::Display for PropertiesError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }
        write!(f, "{}; {}", self.problem, self.remedy)
    }
}

impl std::error::Error for PropertiesError {}

#[cfg(test)]
mod tests;
