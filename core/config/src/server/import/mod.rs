//! Converts the configuration of Apache Kafka's brokers into node files, for `config import`. Reads files only
//! through the caller's function.
//!
//! ```text
//! inputs.rs     properties, env, Compose and JAAS files ─▶ the properties of each broker
//! listeners.rs  a broker's listeners
//! cluster.rs    node ids, peers, and TLS between the nodes
//! users.rs      JAAS users ─▶ the file of initial users
//! configs.rs    all other properties
//! ```
//! Invariants: every property is reported in exactly one of three lists, and keeps its meaning if it is converted.
//! No report shows a password. A broker with an authorizer or a secured listener never becomes a node without one.

mod cluster;
mod configs;
mod inputs;
mod listeners;
#[cfg(test)]
mod tests;
mod users;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

pub(super) use self::inputs::property_of_variable;
use self::listeners::Listener;
use self::users::Users;
use crate::tables::broker_config;

/// The result of converting one broker.
#[derive(Debug, Default)]
pub struct Import {
    /// The text of the node file. It contains the passwords of key stores.
    pub node_file: String,
    /// The properties that the node file has, each with its place there.
    pub converted: BTreeMap<String, String>,
    /// The properties that chronik does not need, each with the reason.
    pub without_effect: BTreeMap<String, String>,
    /// The properties that were left out although they matter, each with the remedy.
    pub unsupported: BTreeMap<String, String>,
}

/// The result of converting all brokers.
#[derive(Default)]
#[non_exhaustive]
pub struct ClusterImport {
    /// The nodes by id.
    pub nodes: BTreeMap<u32, Import>,
    /// The text of the file of initial users; empty if there are none.
    pub users: String,
    /// What will behave differently from Kafka.
    pub warnings: Vec<String>,
}

/// A function that reads a text file.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> Result<String, String>;

/// A broker that is being converted.
#[derive(Default)]
struct Broker {
    /// The file or the Compose service, for messages.
    origin: String,
    /// The properties that have not been handled yet.
    unhandled_properties: BTreeMap<String, String>,
    /// The host that Kafka advertises if a listener names none.
    host_name: String,
    /// Whether the properties come from the variables of a container.
    is_container: bool,
    id: Option<u32>,
    listeners: Vec<Listener>,
    controller: Option<Listener>,
    /// The name of the listener that Kafka's brokers use among themselves.
    inter_broker_listener_name: String,
    /// Configs that the node needs although the broker does not set them.
    implied_configs: BTreeMap<&'static str, String>,
    import: Import,
}

/// Converts the text of one broker's `server.properties` file.
///
/// # Errors
/// If the text is not a properties file with at least one broker config.
pub fn import(text: &str, host_name: &str) -> Result<Import, String> {
    let read = |_: &Path| Ok(text.to_owned());
    let cluster = import_cluster(&["the file".into()], host_name, &BTreeMap::new(), &read, "users")?;
    Ok(cluster.nodes.into_values().next().unwrap_or_default())
}

/// Converts the files of all brokers of a cluster. `variables` are those that a Compose file may refer to, and
/// `users_file` is the path by which the node files refer to [`ClusterImport::users`].
///
/// # Errors
/// If a file cannot be read or is of an unknown kind, or if the brokers do not form one cluster.
pub fn import_cluster(
    files: &[PathBuf],
    host_name: &str,
    variables: &BTreeMap<String, String>,
    read: ReadFile<'_>,
    users_file: &str,
) -> Result<ClusterImport, String> {
    let inputs::Inputs { mut brokers, controller_ids, jaas_files, has_all_brokers: is_complete } =
        inputs::read_all(files, host_name, variables, read)?;
    let (mut warnings, mut users) = (Vec::new(), Users::default());
    for broker in &mut brokers {
        broker.read_listeners();
        broker.reject_placeholders();
        users.take_from(broker, !jaas_files.is_empty());
    }
    for (name, text) in &jaas_files {
        users.add_file(text).map_err(|reason| format!("{name}: {reason}"))?;
    }
    cluster::assign_ids(&mut brokers)?;
    let topology =
        cluster::ClusterTopology::from_brokers(&mut brokers, &controller_ids, is_complete, &mut warnings)?;
    let mut nodes = BTreeMap::new();
    for (index, mut broker) in brokers.into_iter().enumerate() {
        broker.write_top_level(topology.index_on_host(index));
        broker.write_listeners(&mut warnings);
        topology.write(index, &mut broker);
        if !users.is_empty() {
            broker.write(format_args!("\n[users]\nfirst = {}", quoted(users_file)));
        }
        broker.write_configs(&mut warnings);
        nodes.insert(broker.id.unwrap_or_default(), broker.import);
    }
    warnings.extend(users.warnings());
    warnings.sort();
    warnings.dedup();
    Ok(ClusterImport { nodes, users: users.to_file(), warnings })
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

impl Broker {
    fn write(&mut self, line: std::fmt::Arguments<'_>) {
        let _ = writeln!(self.import.node_file, "{line}");
    }

    /// Takes the first of several equivalent properties that is set, and reports it as converted to `location`.
    fn take(&mut self, names: &[&str], location: &str) -> Option<String> {
        let (name, value) = names.iter().find_map(|name| self.unhandled_properties.remove_entry(*name))?;
        self.import.converted.insert(name.clone(), location.to_owned());
        names.iter().for_each(|other| self.ignore(other, &format!("{name} takes precedence")));
        Some(value)
    }

    /// Reports a property as having no effect, if it is set and has not been handled.
    fn ignore(&mut self, name: &str, reason: &str) {
        if self.unhandled_properties.remove(name).is_some() {
            self.import.without_effect.insert(name.to_owned(), reason.to_owned());
        }
    }

    fn reject(&mut self, name: &str, remedy: &str) {
        self.unhandled_properties.remove(name);
        self.import.converted.remove(name);
        self.import.unsupported.insert(name.to_owned(), remedy.to_owned());
    }
}
