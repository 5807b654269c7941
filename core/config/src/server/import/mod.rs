//! Converts Apache Kafka's `server.properties` into a node file, for `config import`. Pure.
//!
//! Invariants: every property is reported in exactly one of three lists, and no password is written or shown.
//! A broker with an authorizer or a secured listener never becomes a node without one.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use chronik_security::client::all_properties;

use super::agreement::is_wildcard;
use super::{DEFAULT_LISTENER, security};
use crate::definition::{ConfigError, Support};
use crate::tables::broker_config;

/// The result of a conversion.
#[derive(Debug, Default)]
pub struct Import {
    /// The text of the node file.
    pub node_file: String,
    /// The properties that the node file has, each with its place there.
    pub converted: BTreeMap<String, String>,
    /// The properties that chronik does not need, each with the reason.
    pub without_effect: BTreeMap<String, String>,
    /// The properties that were left out although they matter, each with the remedy.
    pub unsupported: BTreeMap<String, String>,
}

struct Converter<'a> {
    /// The properties that have not been handled yet.
    left: BTreeMap<String, String>,
    /// The host that Kafka advertises if a listener names none.
    host_name: &'a str,
    import: Import,
}

/// Converts the text of a `server.properties` file.
///
/// # Errors
/// If the text is not a properties file with at least one broker config.
pub fn import(text: &str, host_name: &str) -> Result<Import, String> {
    let left: BTreeMap<String, String> =
        all_properties(text).map_err(|error| error.to_string())?.into_iter().collect();
    if !left.keys().any(|name| name.contains('.') && broker_config(name).is_ok()) {
        return Err("it has no broker config of Apache Kafka; pass the broker's server.properties".to_owned());
    }
    if left.get("process.roles").is_some_and(|roles| !roles.contains("broker")) {
        return Err(
            "it configures only a controller. Every chronik node has both roles, so import a broker's file"
                .to_owned(),
        );
    }
    let mut converter = Converter { left, host_name, import: Import::default() };
    let node_id = converter.top_level();
    let listeners = converter.listeners(node_id.as_deref());
    converter.configs(&listeners);
    Ok(converter.import)
}

/// Returns whether a node file looks like Kafka's `server.properties`: it has no table, and a line sets a broker
/// config.
pub(super) fn is_server_properties(text: &str) -> bool {
    let sets_config = |line: &str| {
        line.split_once('=').is_some_and(|(name, _)| name.contains('.') && broker_config(name.trim()).is_ok())
    };
    let mut lines = text.lines().map(str::trim);
    lines.clone().all(|line| !line.starts_with('[')) && lines.any(sets_config)
}

/// Returns a TOML string on one line.
fn quoted(text: &str) -> String {
    let escaped = text.chars().map(|c| match c {
        '"' | '\\' => format!("\\{c}"),
        c if c.is_control() => format!("\\u{:04X}", u32::from(c)),
        c => c.to_string(),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Parses `NAME://HOST:PORT,…` into names, hosts and ports.
fn addresses(list: &str) -> Option<Vec<(String, &str, &str)>> {
    let parse = |item| {
        let (name, address) = str::split_once(item, "://")?;
        address.rsplit_once(':').map(|(host, port)| (name.to_ascii_uppercase(), host, port))
    };
    items(list).map(parse).collect()
}

impl Converter<'_> {
    fn write(&mut self, line: std::fmt::Arguments<'_>) {
        let _ = writeln!(self.import.node_file, "{line}");
    }

    /// Takes the first of several equivalent properties that is set, and reports it as converted to `place`.
    fn take(&mut self, names: &[&str], place: &str) -> Option<String> {
        let (name, value) = names.iter().find_map(|name| self.left.remove_entry(*name))?;
        self.import.converted.insert(name, place.to_owned());
        Some(value)
    }

    fn reject(&mut self, name: &str, remedy: &str) {
        self.import.converted.remove(name);
        self.import.unsupported.insert(name.to_owned(), remedy.to_owned());
    }

    /// Writes the keys outside tables. Returns the node id.
    fn top_level(&mut self) -> Option<String> {
        let node_id = self.take(&["node.id", "broker.id"], "node_id");
        if let Some(id) = &node_id {
            self.write(format_args!(
                "node_id = {}",
                id.parse::<u32>().map_or_else(|_| quoted(id), |id| id.to_string())
            ));
        }
        if let Some(list) = self.take(&["log.dirs", "log.dir"], "data_dir, a new directory beside Kafka's") {
            let first = Path::new(items(&list).next().unwrap_or_default());
            // A log directory is often a mount point, so a directory beside it may be on another disk.
            self.write(format_args!("# Check that this is on the intended disk."));
            self.write(format_args!(
                "data_dir = {}",
                quoted(&first.with_file_name("chronik-data").to_string_lossy())
            ));
            if items(&list).count() > 1 {
                self.reject("log.dirs", "a node has one data directory; combine the disks with RAID or LVM");
            }
        }
        if let Some(rack) = self.take(&["broker.rack"], "rack") {
            self.write(format_args!("rack = {}", quoted(&rack)));
        }
        node_id
    }

    /// Writes the listeners and the peers. Returns the names of the client listeners.
    fn listeners(&mut self, node_id: Option<&str>) -> Vec<String> {
        let bound = self
            .take(&["listeners"], "[bind] and [listeners.NAME]")
            .unwrap_or_else(|| "PLAINTEXT://:9092".to_owned());
        let advertised =
            self.take(&["advertised.listeners"], "[advertise] and [listeners.NAME]").unwrap_or_default();
        let protocols =
            self.take(&["listener.security.protocol.map"], "security_protocol of [listeners.NAME]");
        let controllers =
            self.take(&["controller.listener.names"], "[bind] raft").unwrap_or_default().to_ascii_uppercase();
        let [bound, advertised] =
            [("listeners", &bound), ("advertised.listeners", &advertised)].map(|(name, list)| {
                addresses(list).unwrap_or_else(|| {
                    self.reject(name, "each listener must have the form NAME://HOST:PORT");
                    Vec::new()
                })
            });
        let (mut names, mut raft, mut default, mut client_port) = (Vec::new(), None, None, None);
        for (name, host, port) in &bound {
            let bind = quoted(&format!("{}:{port}", if host.is_empty() { "0.0.0.0" } else { host }));
            let (_, host, port) = advertised.iter().find(|(other, ..)| other == name).cloned().unwrap_or((
                name.clone(),
                host,
                port,
            ));
            let host = if host.is_empty() || is_wildcard(host.trim_matches(['[', ']'])) {
                self.host_name
            } else {
                host
            };
            let advertise = quoted(&format!("{host}:{port}"));
            let mapped =
                items(protocols.as_deref().unwrap_or_default()).filter_map(|item| item.split_once(':'));
            let protocol = mapped
                .into_iter()
                .find(|(other, _)| other.trim().eq_ignore_ascii_case(name))
                .map(|(_, protocol)| protocol.trim());
            if items(&controllers).any(|controller| controller == name) {
                if protocol.is_some_and(|protocol| !protocol.eq_ignore_ascii_case("PLAINTEXT")) {
                    self.reject(
                        "controller.listener.names",
                        "secure the connections between nodes with [tls] links",
                    );
                }
                raft.get_or_insert((bind, advertise));
                continue;
            }
            let protocol = quoted(&protocol.unwrap_or(name).to_ascii_uppercase());
            client_port.get_or_insert((advertise.clone(), port));
            names.push(name.clone());
            if name == DEFAULT_LISTENER && protocol == quoted(DEFAULT_LISTENER) {
                client_port = Some((advertise.clone(), port));
                default = Some((bind, advertise));
                continue;
            }
            let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
            let table = if is_bare { name.clone() } else { quoted(name) };
            self.write(format_args!("\n[listeners.{table}]\nbind = {bind}\nadvertise = {advertise}\nsecurity_protocol = {protocol}"));
        }
        // An empty address switches the default listener off.
        let bind = default.as_ref().map_or("\"\"", |(bind, _)| bind);
        self.write(format_args!("\n[bind]\nkafka = {bind}"));
        raft.iter().for_each(|(bind, _)| self.write(format_args!("raft = {bind}")));
        self.write(format_args!("\n[advertise]"));
        default.iter().for_each(|(_, advertise)| self.write(format_args!("kafka = {advertise}")));
        self.peers(node_id, raft, client_port);
        names
    }

    /// Converts the controller quorum if this broker is one of its voters. `raft` has the bind address and the
    /// advertised address of its controller listener. Continues the `[advertise]` table.
    fn peers(
        &mut self,
        node_id: Option<&str>,
        raft: Option<(String, String)>,
        client: Option<(String, &str)>,
    ) {
        const LIST_PEERS: &str = "set [bind] raft, and list each node under [[peers]]";
        let voters = self.take(&["controller.quorum.voters"], "[[peers]]").unwrap_or_default();
        let voters: Vec<(&str, &str)> = items(&voters).filter_map(|voter| voter.split_once('@')).collect();
        let is_voter = voters.iter().any(|(id, _)| Some(*id) == node_id);
        if let Some((_, advertise)) = raft.as_ref().filter(|_| !is_voter) {
            self.write(format_args!("raft = {advertise}"));
        }
        match client.filter(|_| is_voter && raft.is_some()) {
            Some((own, port)) => {
                for (id, address) in voters {
                    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                    let kafka =
                        if Some(id) == node_id { own.clone() } else { quoted(&format!("{host}:{port}")) };
                    let id = id.parse::<u32>().map_or_else(|_| quoted(id), |id| id.to_string());
                    self.write(format_args!(
                        "\n[[peers]]\nid = {id}\nkafka = {kafka}\nraft = {}",
                        quoted(address)
                    ));
                }
            }
            None if !voters.is_empty() => self.reject("controller.quorum.voters", LIST_PEERS),
            None => {}
        }
        let is_alone = |servers: &String| raft.is_some() && items(servers).count() == 1;
        if !is_voter
            && self.left.get("controller.quorum.bootstrap.servers").is_some_and(|servers| !is_alone(servers))
        {
            self.left.remove("controller.quorum.bootstrap.servers");
            self.reject("controller.quorum.bootstrap.servers", LIST_PEERS);
        }
        if self.left.remove("zookeeper.connect").is_some() {
            self.reject("zookeeper.connect", LIST_PEERS);
        }
    }

    /// Writes the remaining properties that chronik acts on.
    fn configs(&mut self, listeners: &[String]) {
        if let Some(class) =
            self.take(&["authorizer.class.name"], "[authorization]").filter(|class| !class.is_empty())
        {
            self.write(format_args!("\n[authorization]"));
            if !class.ends_with(".StandardAuthorizer") && !class.ends_with("AclAuthorizer") {
                self.reject(
                    "authorizer.class.name",
                    "Java classes are not loaded; [authorization] enforces Kafka's ACLs",
                );
            }
        }
        self.write(format_args!("\n[kafka]"));
        for (name, value) in std::mem::take(&mut self.left) {
            let reason = match (
                broker_config(&name).map(|known| known.support),
                security::kafka::check(&name, &value, listeners),
            ) {
                (Ok(Support::Node(_)), _) => "chronik does not need it".to_owned(),
                (Ok(Support::Accepted), Ok(_)) => "chronik works differently".to_owned(),
                (Ok(Support::Unsupported), Ok(_)) => "chronik always works this way".to_owned(),
                (_, Ok(_)) if is_java_store(&name, &value) => {
                    self.reject(&name, "convert the store to PEM files, and name them in [tls]");
                    continue;
                }
                (_, Ok(_)) => {
                    self.write(format_args!("{} = {}", quoted(&name), quoted(&value)));
                    self.import.converted.insert(name, "[kafka]".to_owned());
                    continue;
                }
                (Err(ConfigError::Unknown { nearest, .. }), _) if !name.starts_with("listener.name.") => {
                    let meant = nearest.map(|meant| format!(" (did you mean {meant}?)")).unwrap_or_default();
                    format!("it is not a broker config of Apache Kafka 4{meant}")
                }
                (_, Err(why)) => {
                    // The message repeats the name and the value before the remedy.
                    self.reject(
                        &name,
                        why.rsplit_once("not supported by chronik: ").map_or(&why, |(_, remedy)| remedy),
                    );
                    continue;
                }
            };
            self.import.without_effect.insert(name, reason);
        }
    }
}

/// Returns whether a property describes a key store that is not PEM.
fn is_java_store(name: &str, value: &str) -> bool {
    let is_pem =
        |text: &str| ["pem", ".crt", ".cer"].iter().any(|ending| text.to_ascii_lowercase().ends_with(ending));
    ["store.location", "store.type"].iter().any(|ending| name.ends_with(ending)) && !is_pem(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::StartArgs;
    use crate::server::{ServerConfig, resolve_all};

    fn converted(text: &str) -> (Import, Result<ServerConfig, String>) {
        let import = import(text, "this-host").unwrap();
        let names = all_properties(text).unwrap().into_iter().map(|(name, _)| name);
        for name in names {
            let lists = [&import.converted, &import.without_effect, &import.unsupported];
            assert_eq!(lists.iter().filter(|list| list.contains_key(&name)).count(), 1, "{name}");
        }
        let config =
            resolve_all(Some(("node.toml", &import.node_file)), &BTreeMap::new(), &StartArgs::default());
        (import, config.map_err(|errors| format!("{errors:?}")))
    }

    #[test]
    fn a_combined_node_of_three_becomes_a_valid_node_file() {
        let (import, config) = converted(
            "process.roles=broker,controller\nnode.id=2\nbroker.rack=a\\\"b\nlog.dirs=/srv/kafka\n\
             controller.quorum.voters=1@k1:9093,2@k2:9093,3@k3:9093\ncontroller.listener.names=CONTROLLER\n\
             listeners=PLAINTEXT://:9092,CONTROLLER://:9093\nadvertised.listeners=PLAINTEXT://k2:9092\n\
             inter.broker.listener.name=PLAINTEXT\nlog.retention.hours=24\nnum.io.threads=8\nconfluent.x=secret\n",
        );
        let config = config.unwrap();
        assert_eq!((config.node_id.0, config.rack.as_deref(), config.peers.len()), (2, Some("a\"b"), 3));
        assert_eq!(config.data_dir, Path::new("/srv/chronik-data"));
        assert_eq!(config.listeners["PLAINTEXT"].advertise.host, "k2");
        assert_eq!(config.kafka["log.retention.hours"], "24");
        assert!(import.without_effect.contains_key("num.io.threads") && import.unsupported.is_empty());
        assert!(!format!("{import:?}").contains("secret"));
    }

    #[test]
    fn defaults_and_wildcards_are_filled_in_as_kafka_does() {
        let config = converted("broker.id=0\n").1.unwrap();
        assert_eq!(config.listeners["PLAINTEXT"].advertise.host, "this-host");
        let text = "broker.id=0\nlisteners=IN://:9092,OUT://:9094\n\
                    listener.security.protocol.map=IN:PLAINTEXT,OUT:PLAINTEXT\n";
        assert_eq!(converted(text).1.unwrap().listeners.keys().collect::<Vec<_>>(), ["IN", "OUT"]);
        let text = "node.id=1\nlisteners=PLAINTEXT://[::]:1,C://:2\ncontroller.listener.names=C\n\
                    controller.quorum.bootstrap.servers=localhost:2\n";
        let (import, config) = converted(text);
        assert!(config.unwrap().raft.is_some() && import.unsupported.is_empty());
    }

    #[test]
    fn a_secured_broker_never_becomes_an_open_node_and_no_password_is_shown() {
        let (import, config) = converted(
            "broker.id=1\nzookeeper.connect=z:2181\nlog.dirs=/a/k,/b/k\nlisteners=SASL_SSL://k:9093\n\
             ssl.keystore.location=/k.jks\nssl.keystore.password=secret\nssl.key.password=secret\n\
             sasl.enabled.mechanisms=SCRAM-SHA-512\nauthorizer.class.name=com.example.Own\nsuper.users=User:a;User:b\n\
             listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=x required password=\"secret\";\n",
        );
        assert!(config.is_err(), "the listener has no certificate yet");
        assert!(import.node_file.contains("\"SASL_SSL\"") && import.node_file.contains("[authorization]"));
        assert_eq!(import.unsupported.len(), 7, "{:?}", import.unsupported);
        assert!(!format!("{import:?}").contains("secret"), "{import:?}");
    }

    #[test]
    fn other_files_are_rejected() {
        for text in
            ["", "node_id = 1\n[bind]\n", "bootstrap.servers=a:1\n", "process.roles=controller\nnode.id=1\n"]
        {
            assert!(import(text, "h").is_err(), "{text}");
        }
    }
}
