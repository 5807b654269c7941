//! The security settings of one listener. Inconsistent settings are rejected, because a listener that
//! enforces less than its configuration suggests would be a security hole.

use std::collections::BTreeMap;

use chronik_security::client::Protocol;
use chronik_security::sasl::Mechanism;
use chronik_security::tls::{ClientAuth, MappingRules, TlsSettings};

use super::ListenerSecurity;
use super::files::TlsScope;
use super::values::{BOOLEANS, CLIENT_AUTH, MECHANISMS, PROTOCOLS, parse_keyword};
use crate::definition::split_list;
use crate::server::settings::{Settings, display_key};
use crate::server::{DEFAULT_LISTENER, ServerConfigError};
use crate::suggest::nearest;

/// Kafka's config for the security protocols of all listeners.
const PROTOCOL_MAP: &str = "kafka.listener.security.protocol.map";

/// Listener keys that apply only with TLS.
const TLS_KEYS: [&str; 6] =
    ["ssl_client_auth", "ssl_principal_mapping_rules", "certificate", "key", "trusted", "revoked"];
/// Listener keys that apply only with SASL.
const SASL_KEYS: [&str; 2] = ["sasl_mechanisms", "allow_plain_without_tls"];

impl Settings {
    /// Returns the security protocol of each listener in `[listeners]`.
    pub(in crate::server) fn protocols(&self) -> Result<BTreeMap<String, Protocol>, ServerConfigError> {
        let names = self.subtable_names("listeners");
        let map = self.protocol_map(&names)?;
        let of = |name: String| {
            let listener_key = format!("listeners.{name}.security_protocol");
            let read = |key: &str| match key == PROTOCOL_MAP {
                true => Ok(map
                    .iter()
                    .find(|(of, _)| of.eq_ignore_ascii_case(&name))
                    .map(|(_, mapped_protocol)| *mapped_protocol)),
                false => self.keyword(key, PROTOCOLS),
            };
            match self.consistent_value(&[listener_key, PROTOCOL_MAP.to_owned()], read)? {
                Some((_, protocol)) => Ok((name, protocol)),
                None if map.is_empty() => Ok((name, Protocol::Plaintext)),
                None => {
                    let problem = format!(
                        "{} has no entry for listener {name}: add {name}:SASL_SSL, or another protocol",
                        display_key(PROTOCOL_MAP)
                    );
                    Err(self.error(PROTOCOL_MAP, problem))
                }
            }
        };
        names.into_iter().map(of).collect()
    }

    /// Parses `listener.security.protocol.map`. An unknown listener name is rejected, because a typo would
    /// leave the intended listener unsecured. There are two exceptions, because maps copied from Kafka
    /// contain such entries: a PLAINTEXT entry (such as for a controller listener), and an entry whose name
    /// is its own protocol.
    fn protocol_map(&self, names: &[String]) -> Result<Vec<(String, Protocol)>, ServerConfigError> {
        let mut map = Vec::new();
        for item in split_list(self.text(PROTOCOL_MAP).unwrap_or_default()) {
            let map_error = |problem: String| {
                self.error(PROTOCOL_MAP, format!("{}: {problem}", display_key(PROTOCOL_MAP)))
            };
            let Some((name, protocol)) = item.split_once(':') else {
                return Err(map_error(format!("'{item}' is not of the form NAME:PROTOCOL")));
            };
            let protocol = parse_keyword(protocol, PROTOCOLS).map_err(map_error)?;
            let is_defined = names.iter().any(|known| known.eq_ignore_ascii_case(name));
            if !is_defined && protocol != Protocol::Plaintext && protocol.name() != name {
                let hint = match nearest(name, names.iter().map(String::as_str)) {
                    Some(suggestion) => format!("did you mean {suggestion}?"),
                    None if name == DEFAULT_LISTENER => {
                        "the listener of [bind] kafka is always plaintext; add another one to [listeners]"
                            .to_owned()
                    }
                    None => format!("add [listeners.{name}], or remove the entry"),
                };
                return Err(map_error(format!("there is no listener {name}; {hint}")));
            }
            map.push((name.to_owned(), protocol));
        }
        Ok(map)
    }

    /// Returns the security settings of a listener with this protocol.
    pub(in crate::server) fn listener_security(
        &self,
        name: &str,
        protocol: Protocol,
    ) -> Result<ListenerSecurity, ServerConfigError> {
        let listener = ListenerView { settings: self, name, protocol };
        listener.check_applicable()?;
        let mechanisms = if protocol.has_sasl() { listener.mechanisms()? } else { Vec::new() };
        Ok(ListenerSecurity {
            protocol,
            tls: protocol.has_tls().then(|| listener.tls()).transpose()?,
            mapping: listener.principal_mapping_rules()?,
            reauthenticate_ms: listener.reauthenticate_ms(&mechanisms)?,
            mechanisms,
        })
    }
}

/// The settings as one listener sees them.
struct ListenerView<'a> {
    settings: &'a Settings,
    name: &'a str,
    protocol: Protocol,
}

impl ListenerView<'_> {
    fn node_file_key(&self, key: &str) -> String {
        format!("listeners.{}.{key}", self.name)
    }

    fn kafka_key(&self, config: &str) -> String {
        format!("kafka.listener.name.{}.{config}", self.name.to_ascii_lowercase())
    }

    /// Returns the per-listener value, or else the node-wide value, with the key that sets it. `listener_key` is the
    /// key in the listener's table, or empty if there is none.
    fn find<T: PartialEq>(
        &self,
        listener_key: &str,
        config: &str,
        read: impl Fn(&str) -> Result<Option<T>, ServerConfigError>,
    ) -> Result<Option<(String, T)>, ServerConfigError> {
        match self
            .settings
            .consistent_value(&[self.node_file_key(listener_key), self.kafka_key(config)], &read)?
        {
            Some(found) => Ok(Some(found)),
            // As in Kafka, the node-wide `ssl.client.auth` does not apply to SASL listeners.
            None if config == "ssl.client.auth" && self.protocol.has_sasl() => Ok(None),
            None => self.settings.consistent_value(&[format!("kafka.{config}")], &read),
        }
    }

    /// Rejects settings that do not apply to this protocol.
    fn check_applicable(&self) -> Result<(), ServerConfigError> {
        let (name, protocol) = (self.name, self.protocol);
        let key_groups: [(bool, &[&str], &str, &str); 2] = [
            (protocol.has_tls(), &TLS_KEYS, "ssl.", "SSL or SASL_SSL"),
            (protocol.has_sasl(), &SASL_KEYS, "sasl.", "SASL_SSL"),
        ];
        for (_, listener_key, config_prefix, applicable_protocols) in
            key_groups.into_iter().filter(|(is_applicable, ..)| !is_applicable)
        {
            let listener_key = listener_key
                .iter()
                .map(|key| self.node_file_key(key))
                .find(|key| self.settings.text(key).is_some());
            let prefix = self.kafka_key(config_prefix);
            let found = listener_key
                .or_else(|| self.settings.values.keys().find(|key| key.starts_with(&prefix)).cloned());
            if let Some(key) = found {
                let problem = format!(
                    "{} has no effect, because listener {name} uses {}: set its security_protocol to \
                     {applicable_protocols}, or remove the setting",
                    display_key(&key),
                    protocol.name()
                );
                return Err(self.settings.error(&key, problem));
            }
        }
        Ok(())
    }

    /// Creates an error located at the key that sets the protocol.
    fn protocol_error(&self, problem: &str) -> ServerConfigError {
        let listener_key = self.node_file_key("security_protocol");
        let key = if self.settings.text(&listener_key).is_some() { &listener_key } else { PROTOCOL_MAP };
        let (name, protocol) = (self.name, self.protocol.name());
        self.settings.error(key, format!("listener {name} uses {protocol}, {problem}"))
    }

    fn mechanisms(&self) -> Result<Vec<Mechanism>, ServerConfigError> {
        let config = "sasl.enabled.mechanisms";
        let found = self.find("sasl_mechanisms", config, |key| self.settings.keywords(key, MECHANISMS))?;
        let Some((key, mechanisms)) = found.filter(|(_, mechanisms)| !mechanisms.is_empty()) else {
            return Err(
                self.protocol_error("but has no SASL mechanism: add sasl_mechanisms = [\"SCRAM-SHA-512\"]")
            );
        };
        let allowed =
            self.settings.keyword(&self.node_file_key("allow_plain_without_tls"), BOOLEANS)?.unwrap_or(false);
        if mechanisms.contains(&Mechanism::Plain) && !self.protocol.has_tls() && !allowed {
            let problem = format!(
                "{}: PLAIN sends passwords unencrypted, and listener {} has no TLS: set its \
                 security_protocol to SASL_SSL, or allow_plain_without_tls = true",
                display_key(&key),
                self.name
            );
            return Err(self.settings.error(&key, problem));
        }
        Ok(mechanisms)
    }

    fn tls(&self) -> Result<TlsSettings, ServerConfigError> {
        let settings = self.settings;
        let scopes = [TlsScope::for_listener(self.name), TlsScope::for_node()];
        let Some(files) = settings.configured_tls_files(&scopes)?.files() else {
            return Err(self.protocol_error("but there is no certificate: add certificate and key to [tls]"));
        };
        let client_auth =
            self.find("ssl_client_auth", "ssl.client.auth", |key| settings.keyword(key, CLIENT_AUTH))?;
        if let Some((key, requested)) = &client_auth
            && *requested != ClientAuth::None
            && files.trusted.is_none()
        {
            let problem = format!(
                "{} requests client certificates on listener {}, but no CA is trusted: add tls.trusted = \
                 FILE",
                display_key(key),
                self.name
            );
            return Err(settings.error(key, problem));
        }
        Ok(TlsSettings {
            files,
            client_auth: value_or_default(client_auth),
            ..settings.tls_options(&scopes)?
        })
    }

    fn principal_mapping_rules(&self) -> Result<String, ServerConfigError> {
        let (listener_key, config) = ("ssl_principal_mapping_rules", "ssl.principal.mapping.rules");
        let found = self.find(listener_key, config, |key| Ok(self.settings.text(key).map(str::to_owned)))?;
        let Some((key, rules)) = found else { return Ok("DEFAULT".to_owned()) };
        match MappingRules::parse(&rules) {
            Ok(_) => Ok(rules),
            Err(problem) => Err(self.settings.error(&key, format!("{}: {problem}", display_key(&key)))),
        }
    }

    /// Returns `connections.max.reauth.ms`. Kafka also allows one value per mechanism; in chronik all
    /// mechanisms of a listener must agree.
    fn reauthenticate_ms(&self, mechanisms: &[Mechanism]) -> Result<u64, ServerConfigError> {
        let config = "connections.max.reauth.ms";
        let read = |key: &str| self.settings.number(key, i64::MIN, i64::MAX);
        let default_ms = value_or_default(self.find("", config, read)?);
        let key_of = |mechanism: &Mechanism| {
            self.kafka_key(&format!("{}.{config}", mechanism.name().to_ascii_lowercase()))
        };
        let keys: Vec<String> = mechanisms.iter().map(key_of).collect();
        let reauth_intervals_ms: Result<Vec<i64>, _> =
            keys.iter().map(|key| Ok(read(key)?.unwrap_or(default_ms))).collect();
        let reauth_intervals_ms = reauth_intervals_ms?;
        if reauth_intervals_ms.iter().any(|interval_ms| *interval_ms != reauth_intervals_ms[0]) {
            let existing_key = keys.iter().find(|key| self.settings.text(key).is_some()).unwrap_or(&keys[0]);
            let problem = format!(
                "all mechanisms of a listener must have the same {config}: write {}, or use a separate \
                 listener per mechanism",
                display_key(&self.kafka_key(config))
            );
            return Err(self.settings.error(existing_key, problem));
        }
        Ok(reauth_intervals_ms.first().map_or(0, |interval_ms| u64::try_from(*interval_ms).unwrap_or(0)))
    }
}

/// Returns the found value without its key, or the default.
fn value_or_default<T: Default>(found: Option<(String, T)>) -> T {
    found.map(|(_, value)| value).unwrap_or_default()
}
