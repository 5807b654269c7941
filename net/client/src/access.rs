//! Connection settings of a client: bootstrap addresses, TLS and SASL, read from client properties in the
//! format of Kafka's tools.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chronik_security::client::{ClientSecurity, SaslCredentials, TokenSource, property};
use chronik_security::tls::client_config_from_security;
use chronik_text::file::{self, Latin1};
use rustls::ClientConfig;

use crate::Error;
use crate::client::Deadline;
use crate::transport::{Tunnel, host_of};

/// The Kafka address of a node with the default configuration.
pub const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

/// Time after a command's deadline in which responses are still awaited, because they say what is unfinished. It exceeds the
/// shortest timeout of a request.
const GRACE_TIME: Duration = Duration::from_secs(3);

/// Connection settings for a cluster. Cheap to clone. Does not implement `Debug`, because the TLS
/// configuration holds a private key.
#[derive(Clone)]
pub struct ConnectionSettings {
    /// Comma-separated bootstrap addresses.
    pub bootstrap: String,
    /// The TLS configuration, if the security protocol uses TLS.
    pub tls: Option<Arc<ClientConfig>>,
    security: Arc<ClientSecurity>,
    properties_file: Option<PathBuf>,
    token_source: Option<Arc<TokenSource>>,
    /// The remedies that error messages suggest.
    pub hints: ErrorHints,
    /// If set, all requests go through this tunnel, and the client opens no socket.
    pub(crate) tunnel: Option<Arc<dyn Tunnel>>,
    /// If set, no request is sent and no response is awaited after this time.
    cutoff: Option<Deadline>,
    /// If set, a node must respond to the first request of a connection within this time.
    setup_timeout: Option<Duration>,
}

impl ConnectionSettings {
    /// Reads the settings from a client properties file, if one is given. `bootstrap` overrides the file's
    /// `bootstrap.servers`.
    ///
    /// # Errors
    /// If the properties file cannot be read or is invalid.
    pub fn from_file(bootstrap: Option<&str>, file: Option<PathBuf>) -> Result<Self, Error> {
        let text = match &file {
            Some(file) => file::read(file, Latin1::Everywhere).map_err(|error| {
                Error::Refused(format!("cannot read the client properties file {}: {error}", file.display()))
            })?,
            None => String::new(),
        };
        Self::from_text(bootstrap, file, &text)
    }

    fn from_text(bootstrap: Option<&str>, file: Option<PathBuf>, text: &str) -> Result<Self, Error> {
        let location = file.as_deref().unwrap_or(Path::new("")).display();
        let config_error = |error: &dyn std::fmt::Display| Error::Refused(format!("{location}: {error}"));
        let (security, tokens) =
            ClientSecurity::with_token_source(text).map_err(|error| config_error(&error))?;
        let configured_bootstrap =
            property(text, "bootstrap.servers").map_err(|error| config_error(&error))?;
        let tls = match security.protocol.has_tls() {
            true => Some(client_config_from_security(&security).map_err(|error| config_error(&error))?),
            false => None,
        };
        let bootstrap = bootstrap.map(str::to_owned).or(configured_bootstrap);
        Ok(Self {
            bootstrap: bootstrap.unwrap_or_else(|| DEFAULT_BOOTSTRAP.to_owned()),
            tls,
            security: Arc::new(security),
            properties_file: file,
            token_source: tokens.map(Arc::new),
            hints: ErrorHints::default(),
            tunnel: None,
            cutoff: None,
            setup_timeout: None,
        })
    }

    /// Creates settings for listeners without TLS or SASL.
    pub fn plaintext(bootstrap: &str) -> Self {
        Self {
            bootstrap: bootstrap.to_owned(),
            tls: None,
            security: Arc::default(),
            properties_file: None,
            token_source: None,
            hints: ErrorHints::default(),
            tunnel: None,
            cutoff: None,
            setup_timeout: None,
        }
    }

    /// Creates settings for a client that sends all requests through a tunnel.
    pub fn tunnelled(tunnel: Arc<dyn Tunnel>) -> Self {
        Self { tunnel: Some(tunnel), ..Self::plaintext("this node") }
    }

    /// Creates settings from the text of a properties file.
    ///
    /// # Errors
    /// If the properties are invalid.
    pub fn from_properties(bootstrap: &str, properties: &str) -> Result<Self, Error> {
        Self::from_text(Some(bootstrap), None, properties)
    }

    /// Makes every connection with these settings give up shortly after a command's deadline. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn with_deadline(self, deadline: Deadline) -> Self {
        Self { cutoff: Some(Deadline::after(deadline.time_left() + GRACE_TIME)), ..self }
    }

    /// Makes a connection fail if the node does not respond to its first request in this time. The kernel accepts connections
    /// also for a process that is paused. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn with_setup_timeout(self, timeout: Duration) -> Self {
        Self { setup_timeout: Some(timeout), ..self }
    }

    /// Returns the settings for the first request of a connection, if they differ.
    pub(crate) fn for_setup(&self) -> Option<Self> {
        let timeout = self.setup_timeout?;
        let cutoff = self.cutoff.map_or_else(|| Deadline::after(timeout), |cutoff| cutoff.at_most(timeout));
        Some(Self { cutoff: Some(cutoff), setup_timeout: None, ..self.clone() })
    }

    /// Returns the deadline that [`Self::with_deadline`] has set, or one that never comes. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn request_deadline(&self) -> Deadline {
        Deadline::after(self.cutoff.map_or(Duration::MAX, Deadline::time_left).saturating_sub(GRACE_TIME))
    }

    /// Returns whether the connections have given up, as [`Self::with_deadline`] describes. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.time_to_cutoff().is_err()
    }

    /// Returns the time until the connections give up, if they do. After that, fails like a read that has timed out.
    pub(crate) fn time_to_cutoff(&self) -> io::Result<Option<Duration>> {
        match self.cutoff.map(Deadline::time_left) {
            Some(time_left) if time_left.is_zero() => {
                Err(io::Error::new(io::ErrorKind::WouldBlock, "timed out (--timeout)"))
            }
            time_left => Ok(time_left),
        }
    }

    /// Returns any other property of the properties file.
    pub fn property(&self, key: &str) -> Option<String> {
        property(&file::read(self.properties_file.as_ref()?, Latin1::Everywhere).ok()?, key).ok()?
    }

    /// Returns the client's TLS and SASL settings.
    pub fn security(&self) -> &ClientSecurity {
        &self.security
    }

    /// Whether traffic could be intercepted: TLS is off and a bootstrap address is not local.
    pub fn is_remote_plaintext(&self) -> bool {
        let is_local = |address: &str| {
            let host = host_of(address.trim());
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
        };
        !self.security.protocol.has_tls() && !self.bootstrap.split(',').all(is_local)
    }

    /// Returns the SASL credentials for a new session. May request a token from an identity provider.
    pub fn current_credentials(&self) -> Result<Option<SaslCredentials>, String> {
        self.token_source.as_ref().map_or_else(|| Ok(self.login()), |tokens| tokens.login().map(Some))
    }

    /// Makes the next session request a new token from the identity provider, if there is one.
    pub(crate) fn discard_token(&self) {
        self.token_source.iter().for_each(|tokens| tokens.discard());
    }

    /// Returns the SASL credentials, if any. A token that comes from an identity provider is left empty.
    pub fn login(&self) -> Option<SaslCredentials> {
        let login = self.security.login.clone()?;
        // Bearer tokens are short-lived, so re-read the file in case the token in it has been renewed.
        let reread_login = || {
            let text = file::read(self.properties_file.as_ref()?, Latin1::Everywhere).ok()?;
            ClientSecurity::with_token_source(&text).ok()?.0.login
        };
        match login {
            SaslCredentials::Bearer { .. } => Some(reread_login().unwrap_or(login)),
            SaslCredentials::Password { .. } | SaslCredentials::Delegated { .. } => Some(login),
        }
    }

    /// Returns these settings without SASL credentials, to probe what a listener requires.
    pub(crate) fn without_credentials(&self) -> Self {
        let security = ClientSecurity { login: None, ..ClientSecurity::clone(&self.security) };
        Self { security: Arc::new(security), token_source: None, ..self.clone() }
    }

    /// Returns these settings without TLS and SASL credentials.
    pub(crate) fn without_tls(&self) -> Self {
        Self { tls: None, ..self.without_credentials() }
    }
}

/// The parts of error messages that only the application knows.
#[derive(Clone)]
pub struct ErrorHints {
    /// Where the user changes client properties, such as "in the client properties".
    pub settings: &'static str,
    /// Returns advice on how to create the named topic.
    pub create_topic: Arc<dyn Fn(&str) -> String + Send + Sync>,
}

impl Default for ErrorHints {
    fn default() -> Self {
        Self {
            settings: "in the client properties",
            create_topic: Arc::new(|_| "create it first".to_owned()),
        }
    }
}

#[doc(hidden)]
pub use crate::former::access::*;
