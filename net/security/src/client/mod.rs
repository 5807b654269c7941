//! A client's security settings, read from the properties file that Kafka's tools take with
//! `--command-config`.
//!
//! # Files, in reading order
//! 1. `properties`: the syntax of Java properties files.
//! 2. `jaas`: the login module in `sasl.jaas.config`.
//! 3. `pem`: certificates and keys embedded in the properties file.
//! 4. `keys`: the known property keys, and why unknown ones are rejected.
//! 5. `settings`: conversion of keys and values to [`ClientSecurity`].
//! 6. `oauth`: tokens from an identity provider.
//!
//! # Invariants
//! - A file that works with Kafka's tools either works here or is rejected with a line that says how to fix
//!   it. A setting that would protect the connection is never silently ignored.
//! - Passwords, tokens and keys never appear in `Debug` output or in errors.

mod jaas;
mod keys;
mod oauth;
mod pem;
mod properties;
mod settings;

use std::fmt;
use std::path::PathBuf;

pub use self::oauth::TokenSource;
use crate::sasl::{ClientExchange, Mechanism};

/// The security protocol of a listener, which its clients must also use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// Neither encrypted nor authenticated.
    #[default]
    Plaintext,
    /// TLS; the client is identified by its certificate.
    Ssl,
    /// SASL authentication without encryption.
    SaslPlaintext,
    /// SASL authentication over TLS.
    SaslSsl,
}

impl Protocol {
    const ALL: [Self; 4] = [Self::Plaintext, Self::Ssl, Self::SaslPlaintext, Self::SaslSsl];

    /// Returns Kafka's name for the protocol.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "PLAINTEXT",
            Self::Ssl => "SSL",
            Self::SaslPlaintext => "SASL_PLAINTEXT",
            Self::SaslSsl => "SASL_SSL",
        }
    }

    /// Parses a protocol name, in upper case as Kafka writes it or in lower case as librdkafka does.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|protocol| protocol.name().eq_ignore_ascii_case(name))
    }

    /// Whether the connection is encrypted.
    #[must_use]
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Whether the client authenticates with SASL before its first request.
    #[must_use]
    pub const fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

/// A client's connection security: which CAs it trusts and how it authenticates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSecurity {
    /// The listener's security protocol.
    pub protocol: Protocol,
    /// The CAs that may have signed the server's certificate; `None` if the settings name none.
    pub trusted: Option<PemSource>,
    /// The client's certificate chain, leaf first, and its key. Both may be the same file.
    pub identity: Option<(PemSource, PemSource)>,
    /// Whether the server's certificate must name the host that the client connected to.
    pub verify_host: bool,
    /// The SASL credentials; `Some` if and only if the protocol uses SASL.
    pub login: Option<SaslCredentials>,
}

impl Default for ClientSecurity {
    /// Returns the settings for a plaintext connection. Host verification is enabled, so that it applies if a
    /// caller changes only the protocol.
    fn default() -> Self {
        Self { protocol: Protocol::Plaintext, trusted: None, identity: None, verify_host: true, login: None }
    }
}

impl ClientSecurity {
    /// Parses the text of a properties file. Keys unrelated to security are ignored.
    ///
    /// Stores and encrypted keys are converted to [`PemSource::Text`]. An OAuth bearer token is read or
    /// requested once.
    ///
    /// # Errors
    /// The first invalid line, with a suggested fix.
    pub fn from_properties(text: &str) -> Result<Self, PropertiesError> {
        Self::fetch_initial_token(Self::with_token_source(text)?)
    }

    /// Like [`Self::from_properties`], but contacts no identity provider. If tokens come from one, the token in
    /// the settings is empty, and the source supplies a current one.
    ///
    /// # Errors
    /// As [`Self::from_properties`].
    pub fn with_token_source(text: &str) -> Result<(Self, Option<TokenSource>), PropertiesError> {
        settings::Settings::new(properties::read(text)?)?.security()
    }

    fn fetch_initial_token(
        (mut security, source): (Self, Option<TokenSource>),
    ) -> Result<Self, PropertiesError> {
        if let Some(source) = source {
            let to_properties_error = |reason| {
                PropertiesError::new(None, reason, "check the provider's URL and the client's credentials")
            };
            security.login = Some(source.login().map_err(to_properties_error)?);
        }
        Ok(security)
    }

    /// Like `from_properties`, for keys and values that are already split, for example from a command line.
    ///
    /// # Errors
    /// As [`ClientSecurity::from_properties`], without line numbers.
    pub fn from_pairs(pairs: impl Iterator<Item = (String, String)>) -> Result<Self, PropertiesError> {
        let properties = pairs.map(|(key, value)| properties::Property { line: None, key, value }).collect();
        Self::fetch_initial_token(settings::Settings::new(properties)?.security()?)
    }
}

/// Returns a property that is unrelated to security, such as `bootstrap.servers`.
///
/// # Errors
/// If the text is not a valid properties file.
pub fn property(text: &str, key: &str) -> Result<Option<String>, PropertiesError> {
    let has_key = |property: &properties::Property| property.key == key;
    let last = properties::read(text)?.into_iter().rfind(has_key);
    Ok(last.map(|property| property.value.trim().to_owned()).filter(|value| !value.is_empty()))
}

/// Returns all keys and values of a properties file, in the order of the text. Values are trimmed.
///
/// # Errors
/// If the text is too long or has an invalid escape.
pub fn all_properties(text: &str) -> Result<Vec<(String, String)>, PropertiesError> {
    Ok(properties::read(text)?
        .into_iter()
        .map(|property| (property.key, property.value.trim().to_owned()))
        .collect())
}

/// The names and values of a login module's options.
type ModuleOptions = Vec<(String, String)>;

/// Parses a broker's JAAS login module. Returns its class without the package, and its options.
///
/// # Errors
/// A description of the problem that does not quote the text.
pub fn login_module(text: &str) -> Result<(String, ModuleOptions), &'static str> {
    jaas::parse(text).map(|module| (module.class, module.options))
}

/// The source of certificates or a key.
#[derive(Clone, PartialEq, Eq)]
pub enum PemSource {
    /// A PEM file.
    File(PathBuf),
    /// Inline PEM text.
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

/// A client's SASL credentials.
#[derive(Clone, PartialEq, Eq)]
pub enum SaslCredentials {
    /// A user name and password.
    Password {
        /// `PLAIN`, `SCRAM-SHA-256` or `SCRAM-SHA-512`.
        mechanism: String,
        /// The user's name.
        user: String,
        /// The password.
        password: String,
    },
    /// A delegation token (`tokenauth=true`).
    Delegated {
        /// A SCRAM mechanism.
        mechanism: Mechanism,
        /// The token's id.
        id: String,
        /// The token's HMAC, in base64.
        hmac: String,
    },
    /// An OAuth bearer token (`OAUTHBEARER`).
    Bearer {
        /// The token as it is sent on the wire.
        token: String,
    },
}

impl SaslCredentials {
    /// Creates the client side of one SASL exchange.
    ///
    /// # Errors
    /// A message if the mechanism is unknown.
    pub fn exchange(&self) -> Result<ClientExchange, String> {
        match self {
            Self::Password { mechanism, user, password } => Mechanism::from_name(mechanism)
                .map(|known| ClientExchange::new(known, user, password))
                .ok_or_else(|| format!("sasl.mechanism={mechanism} is not known")),
            Self::Delegated { mechanism, id, hmac } => {
                Ok(ClientExchange::new(*mechanism, id, hmac).with_token_auth())
            }
            Self::Bearer { token } => Ok(ClientExchange::bearer(token)),
        }
    }
}

impl fmt::Debug for SaslCredentials {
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

/// An error in a properties file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PropertiesError {
    /// The 1-based line where the property starts; `None` if the error is not tied to one line.
    pub line: Option<usize>,
    /// Description of the problem.
    pub problem: String,
    /// The suggested fix.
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

#[doc(hidden)]
pub use crate::former::client::*;
