//! Settings for connecting to a secured cluster. They are read from `-X` and `--command-config`, and apply to
//! both librdkafka and the native client.
//!
//! The native client implements TLS and SASL itself. librdkafka is built without TLS, so it supports only
//! SASL PLAIN over a plaintext connection. Any other security setting for librdkafka is rejected before the
//! run.
//!
//! Invariant: passwords, tokens and keys never appear in `Debug` output or in errors.

mod property;
mod sessions;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use chronik_security::client::{ClientSecurity, PropertiesError, SaslCredentials, property};
use chronik_security::tls::client_config_from_security;
use chronik_text::file::{self, Latin1};
use rustls::ClientConfig;
use rustls::client::Resumption;

pub use self::property::Property;
pub use self::sessions::{HandshakeCounters, TlsStats};
use crate::cli::{Client, Mode, Options};

/// Number of TLS sessions that a client caches for resumption. A server issues several in each handshake.
const SESSION_CACHE_SIZE: usize = 8;
const NO_TLS_HINT: &str = "this build of librdkafka has no TLS support: use --client native";

/// Security settings for librdkafka and the native client. Cheap to clone.
#[derive(Clone, Default)]
pub struct Access {
    tls: Option<Arc<ClientConfig>>,
    credentials: Option<SaslCredentials>,
    /// Configuration properties for librdkafka, under librdkafka's names.
    properties: Vec<(String, String)>,
    handshake_counters: Arc<HandshakeCounters>,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tls = self.tls.is_some();
        f.debug_struct("Access").field("tls", &tls).field("login", &self.credentials).finish_non_exhaustive()
    }
}

impl Access {
    /// Builds the settings from the flags and from the files that they refer to.
    pub fn from_options(options: &Options) -> Result<Self> {
        let (security_properties, other_properties): (Vec<_>, Vec<_>) =
            options.property.iter().cloned().partition(Property::is_security_setting);
        let security = merge_security_settings(options.command_config.as_deref(), &security_properties)?;
        if options.client == Client::Librdkafka && !options.mode.is_native() {
            let properties = librdkafka_properties(&security, other_properties)?;
            return Ok(Self { properties, ..Self::default() });
        }
        if let Some(other) = other_properties.first() {
            bail!("-X {}: the native client supports only security.protocol, sasl.* and ssl.*", other.key);
        }
        let tls = match security.protocol.has_tls() {
            true => Some(client_config_from_security(&security).context("cannot set up TLS")?),
            false => None,
        };
        let allows_resumption = options.mode != Mode::Handshakes || options.resume_sessions;
        let mut access = Self { tls, credentials: security.login, ..Self::default() };
        access.set_resumption(match allows_resumption {
            true => Resumption::in_memory_sessions(SESSION_CACHE_SIZE),
            false => Resumption::disabled(),
        });
        Ok(access)
    }

    /// Returns a copy with its own TLS session cache.
    pub fn with_own_session_cache(&self) -> Self {
        let mut access = self.clone();
        access.set_resumption(Resumption::in_memory_sessions(SESSION_CACHE_SIZE));
        access
    }

    fn set_resumption(&mut self, resumption: Resumption) {
        if let Some(tls) = &mut self.tls {
            Arc::make_mut(tls).resumption = resumption;
        }
    }

    /// Returns whether the native client is configured for TLS or SASL, which librdkafka may not support.
    pub fn is_secured(&self) -> bool {
        self.tls.is_some() || self.credentials.is_some()
    }

    /// Returns the TLS configuration if the listeners use TLS.
    pub fn tls(&self) -> Option<&Arc<ClientConfig>> {
        self.tls.as_ref()
    }

    /// Returns the SASL credentials, if any.
    pub fn credentials(&self) -> Option<&SaslCredentials> {
        self.credentials.as_ref()
    }

    /// Returns librdkafka's settings.
    pub fn properties(&self) -> &[(String, String)] {
        &self.properties
    }

    /// Returns the TLS handshake counters.
    pub fn handshake_counters(&self) -> &Arc<HandshakeCounters> {
        &self.handshake_counters
    }
}

/// Returns the `bootstrap.servers` property of the file, if it is set.
pub fn bootstrap_servers(file: &Path) -> Result<Option<String>> {
    property(&read(file)?, "bootstrap.servers").map_err(|error| anyhow!("{}: {error}", file.display()))
}

fn read(file: &Path) -> Result<String> {
    file::read(file, Latin1::Everywhere)
        .with_context(|| format!("cannot read --command-config {}", file.display()))
}

/// Merges the file's security settings with those of the command line, which take precedence.
fn merge_security_settings(file: Option<&Path>, properties: &[Property]) -> Result<ClientSecurity> {
    // Check each command-line property on its own first, so that an unknown key is attributed to `-X` and not
    // to the file.
    for Property { key, value } in properties {
        let single_setting =
            [(key.clone(), value.clone()), ("security.protocol".to_owned(), "PLAINTEXT".to_owned())];
        ClientSecurity::from_pairs(single_setting.into_iter()).map_err(|error| anyhow!("-X {error}"))?;
    }
    let Some(file) = file else {
        let pairs = properties.iter().map(|property| (property.key.clone(), property.value.clone()));
        return Ok(ClientSecurity::from_pairs(pairs)?);
    };
    let mut text = read(file)?;
    let line_count = text.lines().count();
    // Append the `-X` settings to the file's text, because the last value of a key wins. The empty line ends
    // any line continuation at the end of the file.
    text.push_str("\n\n");
    for Property { key, value } in properties {
        text.push_str(&format!("{}={}\n", escape_property(key), escape_property(value)));
    }
    ClientSecurity::from_properties(&text).map_err(|error| match error {
        PropertiesError { line: Some(line), problem, remedy } if line > line_count => {
            anyhow!("-X {problem}; {remedy}")
        }
        error => anyhow!("{}: {error}", file.display()),
    })
}

/// Escapes arbitrary text for a properties file.
fn escape_property(text: &str) -> String {
    text.encode_utf16().map(|unit| format!("\\u{unit:04x}")).collect()
}

fn librdkafka_properties(
    security: &ClientSecurity,
    other_properties: Vec<Property>,
) -> Result<Vec<(String, String)>> {
    if security.protocol.has_tls() {
        bail!("security.protocol={}: {NO_TLS_HINT}", security.protocol.name());
    }
    let mut properties: Vec<_> = other_properties.into_iter().map(|other| (other.key, other.value)).collect();
    let sasl_properties = match &security.login {
        None => return Ok(properties),
        Some(SaslCredentials::Password { mechanism, user, password }) if mechanism == "PLAIN" => [
            ("security.protocol", security.protocol.name()),
            ("sasl.mechanism", mechanism),
            ("sasl.username", user),
            ("sasl.password", password),
        ],
        Some(SaslCredentials::Password { mechanism, .. }) => {
            bail!("sasl.mechanism={mechanism} needs the TLS library, and {NO_TLS_HINT}")
        }
        Some(SaslCredentials::Delegated { .. }) => {
            bail!("a delegation token needs the TLS library, and {NO_TLS_HINT}")
        }
        Some(SaslCredentials::Bearer { .. }) => {
            bail!("sasl.mechanism=OAUTHBEARER needs the TLS library, and {NO_TLS_HINT}")
        }
    };
    properties.extend(sasl_properties.map(|(key, value)| (key.to_owned(), value.to_owned())));
    Ok(properties)
}

#[cfg(test)]
mod tests;
