//! Converts the properties that concern one broker alone, other than its listeners and users.

use std::path::Path;

use super::{Broker, items, quoted};
use crate::definition::{ConfigError, Support};
use crate::server::security;
use crate::tables::broker_config;

pub(super) const PLACEHOLDER_REMEDY: &str =
    "the value has a placeholder: write the real value into the node file";

/// Endings of configs that only tune Java's TLS library or Kafka's own connections.
const JAVA_ONLY_SUFFIXES: [&str; 6] = [
    "ssl.endpoint.identification.algorithm",
    "ssl.keymanager.algorithm",
    "ssl.protocol",
    "ssl.provider",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
];

/// Prefixes of properties that Kafka 4 does not know, but that have an effect in older versions or in an image.
const LEGACY_PREFIXES: [(&str, &str); 9] = [
    (
        "certificate.password",
        "set ssl.keystore.location, ssl.truststore.location and their passwords under [kafka]",
    ),
    ("delegation.token.master.key", "write the secret to a file, and set [users] token_secret to its path"),
    ("quota.consumer.default", "set a default client quota with kafka-configs.sh"),
    ("quota.producer.default", "set a default client quota with kafka-configs.sh"),
    (
        "log.message.timestamp.difference.max.ms",
        "set log.message.timestamp.before.max.ms and log.message.timestamp.after.max.ms",
    ),
    ("create.topics", "create the topics with `topic create`"),
    ("ssl.key.credentials", "the file cannot be read here: set ssl.key.password under [kafka]"),
    ("ssl.keystore.credentials", "the file cannot be read here: set ssl.keystore.password under [kafka]"),
    ("ssl.truststore.credentials", "the file cannot be read here: set ssl.truststore.password under [kafka]"),
];

/// What becomes of a property.
enum Conversion {
    Keep(String),
    Ignore(String),
    Reject(String),
}

impl Broker {
    /// Rejects the properties whose values come from a config provider or from an unknown variable.
    pub(super) fn reject_placeholders(&mut self) {
        let is_relevant = |name: &str| {
            name.starts_with("listener.name.") || broker_config(name).is_ok() || name.ends_with("users")
        };
        let found = self
            .unhandled_properties
            .iter()
            .filter(|(name, value)| value.contains("${") && is_relevant(name));
        // Any authorizer enables [authorization], and the property is then rejected as unknown.
        for name in found
            .map(|(name, _)| name.clone())
            .filter(|name| name != "authorizer.class.name")
            .collect::<Vec<_>>()
        {
            self.reject(&name, PLACEHOLDER_REMEDY);
        }
    }

    /// Writes the keys outside tables. `index_on_host` is set if other nodes run on the same host.
    pub(super) fn write_top_level(&mut self, index_on_host: Option<usize>) {
        let id = self.id.unwrap_or_default();
        self.write(format_args!("node_id = {id}"));
        let name = index_on_host.map_or("chronik-data".to_owned(), |_| format!("chronik-data-{id}"));
        if let Some(list) = self.take(&["log.dirs", "log.dir"], "data_dir, a new directory beside Kafka's") {
            let first = Path::new(items(&list).next().unwrap_or_default());
            // A log directory is often a mount point, so a directory beside it may be on another disk.
            self.write(format_args!("# Check that this is on the intended disk."));
            self.write(format_args!("data_dir = {}", quoted(&first.with_file_name(name).to_string_lossy())));
            if items(&list).count() > 1 {
                self.reject("log.dirs", "a node has one data directory; combine the disks with RAID or LVM");
            }
        } else if index_on_host.is_some() {
            self.write(format_args!("data_dir = {}", quoted(&name)));
        }
        if let Some(rack) = self.take(&["broker.rack"], "rack") {
            self.write(format_args!("rack = {}", quoted(&rack)));
        }
    }

    /// Writes the remaining properties that chronik acts on.
    pub(super) fn write_configs(&mut self, warnings: &mut Vec<String>) {
        match self.take(&["authorizer.class.name"], "[authorization]").filter(|class| !class.is_empty()) {
            Some(class) => {
                self.write(format_args!("\n[authorization]"));
                if !class.ends_with(".StandardAuthorizer") && !class.ends_with("AclAuthorizer") {
                    self.reject(
                        "authorizer.class.name",
                        "Java classes are not loaded; [authorization] enforces Kafka's ACLs",
                    );
                }
            }
            None => ["super.users", "allow.everyone.if.no.acl.found"]
                .iter()
                .for_each(|name| self.ignore(name, "the broker has no authorizer")),
        }
        self.write(format_args!("\n[kafka]"));
        for (name, value) in std::mem::take(&mut self.implied_configs) {
            if !self.unhandled_properties.contains_key(name) {
                self.write(format_args!("{} = {}", quoted(name), quoted(&value)));
            }
        }
        for (name, value) in self.unhandled_properties.clone() {
            if name.ends_with("replication.factor") && value == "2" {
                warnings.push(format!(
                    "{name} is 2, but two replicas are unavailable while either is down: use 3"
                ));
            }
            match self.convert(&name, value, warnings) {
                Conversion::Keep(value) => {
                    self.write(format_args!("{} = {}", quoted(&name), quoted(&value)));
                    self.take(&[&name], "[kafka]");
                }
                Conversion::Ignore(reason) => self.ignore(&name, &reason),
                Conversion::Reject(remedy) => self.reject(&name, &remedy),
            }
        }
    }

    fn convert(&self, name: &str, mut value: String, warnings: &mut Vec<String>) -> Conversion {
        if let Some(reason) = self.unused_reason(name) {
            return Conversion::Ignore(reason.to_owned());
        }
        if let Some((_, remedy)) = LEGACY_PREFIXES.iter().find(|(prefix, _)| name.starts_with(prefix)) {
            return Conversion::Reject((*remedy).to_owned());
        }
        if name.ends_with("ssl.enabled.protocols") {
            let (old, current): (Vec<&str>, Vec<&str>) =
                items(&value).partition(|one| ["TLSv1", "TLSv1.1"].contains(one));
            if !old.is_empty() && !current.is_empty() {
                warnings.push(
                    "TLS 1.0 and 1.1 are not supported, and were removed from ssl.enabled.protocols"
                        .to_owned(),
                );
                value = current.join(",");
            }
        }
        let listeners: Vec<String> = self.listeners.iter().map(|listener| listener.name.clone()).collect();
        match (
            broker_config(name).map(|known| known.support),
            security::kafka::check(name, &value, &listeners),
        ) {
            (Ok(Support::Node(_)), _) => Conversion::Ignore("chronik does not need it".to_owned()),
            (Ok(Support::Accepted), Ok(_)) => Conversion::Ignore("chronik works differently".to_owned()),
            (Ok(Support::Unsupported), Ok(_)) => {
                Conversion::Ignore("chronik always works this way".to_owned())
            }
            (_, Ok(_)) => Conversion::Keep(value),
            (Err(ConfigError::Unknown { .. }), _)
                if self.is_container && (name.starts_with("tls.") || name.ends_with(".command")) =>
            {
                Conversion::Reject(
                    "the image's start script evaluates it: write the result into the node file".to_owned(),
                )
            }
            (Err(ConfigError::Unknown { nearest, .. }), _) if !name.starts_with("listener.name.") => {
                let suggestion =
                    nearest.map(|suggestion| format!(" (did you mean {suggestion}?)")).unwrap_or_default();
                Conversion::Ignore(format!("it is not a broker config of Apache Kafka 4{suggestion}"))
            }
            // The message repeats the name and the value before the remedy.
            (_, Err(cause)) => Conversion::Reject(
                cause
                    .rsplit_once("not supported by chronik: ")
                    .map_or(&*cause, |(_, remedy)| remedy)
                    .to_owned(),
            ),
        }
    }

    /// Returns why a property has no effect on this broker's clients, if it has none.
    fn unused_reason(&self, name: &str) -> Option<&'static str> {
        if name.starts_with("config.providers") {
            return Some("each value that needs a config provider is listed as not supported");
        }
        if JAVA_ONLY_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) {
            return Some("it tunes Java's TLS library");
        }
        if !name.starts_with("listener.name.") {
            return None;
        }
        let found = self
            .listeners
            .iter()
            .find_map(|listener| Some((listener, name.strip_prefix(&listener.config_prefix())?)));
        let Some((listener, config)) = found else {
            return Some(
                "it is not for a client listener; [tls] links secures the connections between nodes",
            );
        };
        let is_unused = (config.starts_with("ssl.") && !listener.protocol.ends_with("SSL"))
            || (config.contains("sasl.") && !listener.protocol.starts_with("SASL_"));
        is_unused.then_some("the listener's security protocol does not use it")
    }
}
