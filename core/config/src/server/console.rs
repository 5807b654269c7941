//! The settings of the web console: `bind.console` and `[console]`. Pure.

use chronik_security::tls::ClientAuth;

use super::security::values::BOOLEANS;
use super::security::warnings::is_loopback;
use super::security::{ListenerSecurity, SecurityConfig};
use super::settings::Settings;
use super::{ServerConfig, ServerConfigError};
use crate::endpoint::Endpoint;

/// The port of the console on a node that has nothing configured.
const DEFAULT_PORT: u16 = 9680;

/// The settings that leave the console on by default, because they say nothing about who may read records.
const KEYS_ALLOWING_DEFAULT_CONSOLE: [&str; 7] =
    ["data_dir", "shards", "memory", "runtime", "log", "log_format", "bind.registry"];

/// The settings of a console that is on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsoleConfig {
    /// The address to listen on.
    pub bind: Endpoint,
    /// Whether the console is on without having been requested. A port in use is then no error.
    pub is_default: bool,
    /// Whether the console rejects all changes.
    pub is_read_only: bool,
    /// Whether users must identify themselves, because the node has ACLs or authenticates some Kafka clients.
    pub requires_login: bool,
    /// The lower-case host names by which browsers may address the console, besides `localhost` and IP addresses.
    pub hosts: Vec<String>,
    /// The prefix of all links, such as `/kafka`, or nothing.
    pub path: String,
}

/// Whether an address turns the console or the schema registry off.
pub(super) fn is_off(value: &str) -> bool {
    value.is_empty() || value.eq_ignore_ascii_case("off")
}

impl Settings {
    /// Builds the console's settings. `config` has all other settings of the node.
    pub(super) fn console(&self, config: &ServerConfig) -> Result<Option<ConsoleConfig>, ServerConfigError> {
        let is_read_only = self.keyword("console.read_only", BOOLEANS)?.unwrap_or(false);
        let allows_insecure = self.keyword("console.allow_insecure", BOOLEANS)?.unwrap_or(false);
        let mut hosts = self.list("console.hosts").unwrap_or_default();
        if let Some(host) = hosts.iter().find(|host| !is_name(host)) {
            let problem = format!(
                "console.hosts has '{host}': write host names such as console.example.com, without a scheme, port or \
                 wildcard"
            );
            return Err(self.error("console.hosts", problem));
        }
        let allows_default_console = |key: &String| {
            KEYS_ALLOWING_DEFAULT_CONSOLE.contains(&key.as_str()) || key.starts_with("console.")
        };
        let is_default = !self.has_file && self.values.keys().all(allows_default_console);
        let bind = match self.text("bind.console") {
            Some(value) if is_off(value) => None,
            Some(_) => self.endpoint("bind.console")?,
            None => is_default.then(|| Endpoint { host: "127.0.0.1".into(), port: DEFAULT_PORT }),
        };
        let Some(bind) = bind else { return Ok(None) };
        let is_enforced = config.security.authorization.as_ref().is_some_and(|acls| acls.enforce);
        let missing = match (config.security.console.is_some(), is_enforced) {
            (true, true) => None,
            (false, true) => Some("tls.console = true"),
            (true, false) => Some("enforced ACLs ([authorization])"),
            (false, false) => Some("tls.console = true and enforced ACLs ([authorization])"),
        };
        if let Some(missing) = missing.filter(|_| !is_loopback(&bind.host) && !allows_insecure) {
            let problem = format!(
                "the console on {}:{} would show records to other machines, so it needs {missing}; or bind it to \
                 127.0.0.1, or accept the risk with console.allow_insecure = true",
                bind.host, bind.port
            );
            return Err(self.error("bind.console", problem));
        }
        hosts.extend(config.listeners.values().map(|listener| listener.advertise.host.clone()));
        hosts.push(bind.host.clone());
        hosts.iter_mut().for_each(|host| host.make_ascii_lowercase());
        let (requires_login, path) = (config.security.requires_login(), self.console_path()?);
        Ok(Some(ConsoleConfig { bind, is_default, is_read_only, requires_login, hosts, path }))
    }

    fn console_path(&self) -> Result<String, ServerConfigError> {
        let text = self.text("console.path").unwrap_or_default();
        let segments = text.trim_matches('/').split_terminator('/');
        if !segments.clone().all(|segment| is_name(segment) && !matches!(segment, "" | "." | "..")) {
            let problem = format!(
                "console.path = {text}: write a path such as /kafka, with letters, digits, '.', '-' and '_'"
            );
            return Err(self.error("console.path", problem));
        }
        Ok(segments.flat_map(|segment| ["/", segment]).collect())
    }
}

fn is_name(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

impl SecurityConfig {
    /// Returns whether users of the console and the schema registry must identify themselves, because the node has ACLs
    /// or authenticates some Kafka clients.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        let authenticates = |listener: &ListenerSecurity| {
            listener.protocol.has_sasl()
                || listener.tls.as_ref().is_some_and(|tls| tls.client_auth == ClientAuth::Required)
        };
        self.authorization.is_some() || self.listeners.values().any(authenticates)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::cli::StartArgs;
    use crate::server::resolve;

    fn console(file: Option<&str>, variables: &[(&str, &str)]) -> Result<Option<ConsoleConfig>, String> {
        let variables: BTreeMap<_, _> =
            variables.iter().map(|(name, value)| (format!("CHRONIK_{name}"), (*value).to_owned())).collect();
        let config = resolve(file.map(|text| ("node.toml", text)), &variables, &StartArgs::default());
        config.map(|config| config.console).map_err(|error| error.to_string())
    }

    #[test]
    fn the_console_is_on_by_default_only_without_a_configuration() {
        for variables in [&[][..], &[("DATA_DIR", "here"), ("CONSOLE_READ_ONLY", "true")]] {
            let config = console(None, variables).unwrap().unwrap();
            assert_eq!((config.bind.port, config.is_default), (9680, true));
        }
        assert_eq!(console(Some(""), &[]), Ok(None));
        for variable in
            [("KAFKA", "127.0.0.1:9093"), ("SUPER_USERS", "User:a"), ("CONSOLE", "off"), ("CONSOLE", "")]
        {
            assert_eq!(console(None, &[variable]), Ok(None), "{variable:?}");
        }
        let set = console(Some("[bind]\nconsole = \"localhost:1\"\n[console]\nhosts = [\"A.example\"]"), &[]);
        let set = set.unwrap().unwrap();
        assert!(!set.is_default && set.hosts.contains(&"a.example".to_owned()));
    }

    #[test]
    fn remote_access_requires_tls_and_acls() {
        let wildcard_bind = [("CONSOLE", "0.0.0.0:9680")];
        let tls = "[tls]\ncertificate = \"c\"\nkey = \"k\"\nconsole = true\n";
        for (file, needs) in [
            (String::new(), "needs tls.console = true and enforced ACLs"),
            ("[authorization]\n".to_owned(), "needs tls.console = true;"),
            (tls.to_owned(), "needs enforced ACLs"),
            (format!("{tls}[authorization]\nenforce = false\n"), "needs enforced ACLs"),
            ("[tls]\nconsole = true\n".to_owned(), "tls.console = true needs a certificate"),
            ("[console]\nhosts = \"https://a:1\"\n".to_owned(), "without a scheme, port"),
        ] {
            let error = console(Some(&file), &wildcard_bind).unwrap_err();
            assert!(error.contains(needs), "{error}");
        }
        for file in [&format!("{tls}[authorization]\n"), "[console]\nallow_insecure = true\n"] {
            assert!(console(Some(file), &wildcard_bind).unwrap().is_some());
        }
    }
}
