//! Connection settings of a command: bootstrap addresses, TLS and SASL. Read once, from the command line and
//! from a client properties file in the format of Kafka's tools.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_security::client::{ClientLogin, ClientSecurity, property};
use chronik_security::tls::client_of;
use chronik_text::file::{self, Latin1};
use rustls::ClientConfig;

use super::Failure;
use super::transport::host_of;
use crate::config::cli::{COMMAND_CONFIG_VARIABLE, ClientArgs};

/// The Kafka address of a node with the default configuration.
pub(crate) const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

/// Connection settings for a cluster. Cheap to clone. Does not implement `Debug`, because the TLS
/// configuration holds a private key.
#[derive(Clone)]
pub(crate) struct Access {
    /// Comma-separated bootstrap addresses.
    pub(crate) bootstrap: String,
    /// The TLS configuration, if the security protocol uses TLS.
    pub(super) tls: Option<Arc<ClientConfig>>,
    security: Arc<ClientSecurity>,
    file: Option<PathBuf>,
    /// See [`Self::flags`].
    flags: String,
}

impl Access {
    /// Creates the settings from the command line.
    ///
    /// # Errors
    /// If the properties file cannot be read or is invalid.
    pub(crate) fn of(args: &ClientArgs) -> Result<Self, Failure> {
        let variable = std::env::var_os(COMMAND_CONFIG_VARIABLE);
        Self::read(args, variable.filter(|file| !file.is_empty()))
    }

    fn read(args: &ClientArgs, variable: Option<OsString>) -> Result<Self, Failure> {
        let file = args.command_config.clone().or(variable.map(PathBuf::from));
        let text = match &file {
            Some(file) => file::read(file, Latin1::Everywhere).map_err(|error| {
                Failure::Refused(format!(
                    "cannot read the client properties file {}: {error}",
                    file.display()
                ))
            })?,
            None => String::new(),
        };
        let mut access = Self::from_text(args.bootstrap.as_deref(), file, &text)?;
        if let Some(bootstrap) = &args.bootstrap {
            access.flags.push_str(&format!(" --bootstrap {bootstrap}"));
        }
        if let Some(file) = &args.command_config {
            access.flags.push_str(&format!(" --command-config {}", file.display()));
        }
        Ok(access)
    }

    fn from_text(bootstrap: Option<&str>, file: Option<PathBuf>, text: &str) -> Result<Self, Failure> {
        let place = file.as_deref().unwrap_or(Path::new("")).display();
        let wrong = |error: &dyn std::fmt::Display| Failure::Refused(format!("{place}: {error}"));
        let security = ClientSecurity::from_properties(text).map_err(|error| wrong(&error))?;
        let stated = property(text, "bootstrap.servers").map_err(|error| wrong(&error))?;
        let tls = match security.protocol.has_tls() {
            true => Some(client_of(&security).map_err(|error| wrong(&error))?),
            false => None,
        };
        let bootstrap = bootstrap.map(str::to_owned).or(stated);
        Ok(Self {
            bootstrap: bootstrap.unwrap_or_else(|| DEFAULT_BOOTSTRAP.to_owned()),
            tls,
            security: Arc::new(security),
            file,
            flags: String::new(),
        })
    }

    /// Creates settings for listeners without TLS or SASL.
    #[cfg(test)]
    pub(crate) fn plain(bootstrap: &str) -> Self {
        Self {
            bootstrap: bootstrap.to_owned(),
            tls: None,
            security: Arc::default(),
            file: None,
            flags: String::new(),
        }
    }

    /// Creates settings from the text of a properties file.
    #[cfg(test)]
    pub(crate) fn with(bootstrap: &str, properties: &str) -> Result<Self, Failure> {
        Self::from_text(Some(bootstrap), None, properties)
    }

    /// Returns the client's TLS and SASL settings.
    pub(crate) fn security(&self) -> &ClientSecurity {
        &self.security
    }

    /// Whether traffic could be intercepted: TLS is off and a bootstrap address is not local.
    pub(crate) fn is_overheard(&self) -> bool {
        let is_local = |address: &str| {
            let host = host_of(address.trim());
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
        };
        !self.security.protocol.has_tls() && !self.bootstrap.split(',').all(is_local)
    }

    /// Returns the SASL credentials, if any.
    pub(super) fn login(&self) -> Option<ClientLogin> {
        let login = self.security.login.clone()?;
        // Bearer tokens are short-lived, so re-read the file in case the token in it has been renewed.
        let renewed = || {
            let text = file::read(self.file.as_ref()?, Latin1::Everywhere).ok()?;
            ClientSecurity::from_properties(&text).ok()?.login
        };
        match login {
            ClientLogin::Bearer { .. } => Some(renewed().unwrap_or(login)),
            ClientLogin::Password { .. } | ClientLogin::Delegated { .. } => Some(login),
        }
    }

    /// Returns these settings without SASL credentials, to probe what a listener requires.
    pub(super) fn without_login(&self) -> Self {
        let security = ClientSecurity { login: None, ..ClientSecurity::clone(&self.security) };
        Self { security: Arc::new(security), ..self.clone() }
    }

    /// Returns these settings without TLS and SASL credentials.
    pub(super) fn without_tls(&self) -> Self {
        Self { tls: None, ..self.without_login() }
    }

    /// Returns the connection flags that this command was given, each preceded by a space, for use in a
    /// suggested command line.
    pub(crate) fn flags(&self) -> &str {
        &self.flags
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(bootstrap: Option<&str>, file: Option<&Path>) -> ClientArgs {
        ClientArgs {
            bootstrap: bootstrap.map(str::to_owned),
            command_config: file.map(Path::to_owned),
            json: false,
        }
    }

    fn refusal(outcome: Result<Access, Failure>) -> String {
        outcome.err().map(|failure| failure.to_string()).unwrap_or_default()
    }

    #[test]
    fn bootstrap_precedence_is_flag_then_file_then_default() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("admin.properties");
        std::fs::write(&path, "bootstrap.servers = a:1,b:2\nclient.id=x\n").unwrap();
        let bootstrap = |access: Result<Access, Failure>| access.ok().map(|access| access.bootstrap);
        assert_eq!(bootstrap(Access::read(&args(None, None), None)).as_deref(), Some(DEFAULT_BOOTSTRAP));
        assert_eq!(bootstrap(Access::read(&args(None, Some(&path)), None)).as_deref(), Some("a:1,b:2"));
        assert_eq!(bootstrap(Access::read(&args(Some("c:3"), Some(&path)), None)).as_deref(), Some("c:3"));
        let variable = Some(path.clone().into_os_string());
        assert_eq!(bootstrap(Access::read(&args(None, None), variable)).as_deref(), Some("a:1,b:2"));
        let access = Access::read(&args(Some("c:3"), Some(&path)), None).ok().unwrap();
        assert_eq!(access.flags(), format!(" --bootstrap c:3 --command-config {}", path.display()));
        assert_eq!(Access::plain(DEFAULT_BOOTSTRAP).flags(), "");
        assert!(
            !Access::plain("localhost:1, [::1]:2").is_overheard()
                && Access::plain("localhost:1,a:1").is_overheard()
        );
    }

    #[test]
    fn properties_errors_name_the_file_and_line() {
        let missing = refusal(Access::read(&args(None, Some(Path::new("/nowhere/a.properties"))), None));
        assert!(
            missing.starts_with("cannot read the client properties file /nowhere/a.properties: "),
            "{missing}"
        );
        let wrong = |text: &str| refusal(Access::from_text(None, Some("a.properties".into()), text));
        let unknown = wrong("security.protocol=SSL\nssl.truststore.locaton=ca.pem\n");
        assert!(
            unknown.starts_with("a.properties: line 2: ssl.truststore.locaton is not known"),
            "{unknown}"
        );
        let nobody = wrong("security.protocol=SSL\n");
        assert!(nobody.starts_with("a.properties: ssl.truststore.location: is not set"), "{nobody}");
        let no_pem = wrong("security.protocol=SSL\nssl.truststore.location=/nowhere/ca.pem\n");
        assert!(no_pem.contains("/nowhere/ca.pem: cannot be read"), "{no_pem}");
    }

    #[test]
    fn latin1_and_utf8_properties_are_equivalent() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("client.properties");
        let login = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            Access::read(&args(None, Some(&path)), None).ok().unwrap().security().login.clone()
        };
        let text = "# für alle\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n\
                    sasl.username=zoe\nsasl.password=grün\n";
        let latin1: Vec<u8> = text.chars().map(|c| u8::try_from(c).unwrap()).collect();
        assert!(login(&latin1).is_some());
        assert_eq!(login(&latin1), login(text.as_bytes()));
    }
}
