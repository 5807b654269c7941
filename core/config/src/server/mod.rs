//! Node configuration: merges the node file, environment and flags with the defaults, then validates the
//! result.
//!
//! Pure: the caller reads the file and the environment. Precedence: flag, `CHRONIK_*` variable, file,
//! default. Every error is one line that gives the source of the value (file and line, variable or flag), the
//! problem, and the fix.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use chronik_net::rt::executor::Runtime;
use chronik_wal_format::types::NodeId;
use thiserror::Error;

use super::cli::StartArgs;
use super::layers::ConfigMap;
use super::timing::RaftTiming;
use crate::endpoint::Endpoint;

mod address_check;
mod all_errors;
pub mod console;
mod cores;
mod env;
mod file;
pub mod import;
mod items;
mod keys;
mod listeners;
mod log_filter;
pub mod mirrors;
pub mod security;
mod settings;
pub mod store;

pub use log_filter::log_filter;
use security::SecurityConfig;
use settings::Settings;
use store::StoreConfig;

/// The name of the listener that `[bind] kafka` creates.
pub const DEFAULT_LISTENER: &str = "PLAINTEXT";
/// Maximum number of shards that the runtime and the peer handshake support.
pub const SHARDS_MAX: u16 = 256;

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A flag.
    Flag(String),
    /// An environment variable.
    Variable(&'static str),
    /// An unknown variable.
    Unknown(String),
    /// The node file, and the line in it.
    File(String, usize),
    /// It was not set.
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Flag(name) | Origin::Unknown(name) => write!(f, "{name}"),
            Origin::Variable(name) => write!(f, "{name}"),
            Origin::File(path, line) => write!(f, "{path}:{line}"),
            Origin::Default => write!(f, "default"),
        }
    }
}

/// Why the node cannot start with this configuration.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{origin}: {problem}")]
pub struct ServerConfigError {
    /// Where the value came from.
    pub origin: Origin,
    /// The problem and its fix.
    pub problem: String,
}

/// A Kafka listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// Where to listen. Port 0 lets the system choose.
    pub bind: Endpoint,
    /// The address advertised to clients. Port 0 stands for the port that the system chose.
    pub advertise: Endpoint,
}

/// A node of the cluster as listed in the node file. The addresses are used to make the first connection to
/// that node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its Kafka address.
    pub kafka: Endpoint,
    /// Its address for other nodes.
    pub raft: Endpoint,
}

/// The format of the server log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The configuration that a node is started with.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerConfig {
    /// This node.
    pub node_id: NodeId,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Absolute path of the WAL directory. `None` keeps the previous location, initially the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Number of shards; `None` to derive it from the machine.
    pub shards: Option<u16>,
    /// Memory budget in bytes; `None` for the limit of the cgroup or the machine.
    pub memory: Option<u64>,
    /// The cores that the node runs on; empty for all.
    pub cores: Vec<usize>,
    /// Free disk space in bytes at which produce requests are rejected; `None` for the default.
    pub disk_reserve: Option<u64>,
    /// Maximum bytes of deleted segment files kept for reuse; `None` for the default.
    pub segment_pool: Option<u64>,
    /// The I/O runtime of the shards; `None` to choose one that the machine supports.
    pub runtime: Option<Runtime>,
    /// Election timeout and heartbeat interval.
    pub timing: RaftTiming,
    /// Its rack.
    pub rack: Option<String>,
    /// Its Kafka listeners by name.
    pub listeners: BTreeMap<String, Listener>,
    /// The listener for peer connections; `None` for a single node.
    pub raft: Option<Listener>,
    /// The admin endpoint.
    pub admin: Endpoint,
    /// The web console; `None` if it is off.
    pub console: Option<console::ConsoleConfig>,
    /// The address of the schema registry; `None` if this node does not serve it.
    pub registry: Option<Endpoint>,
    /// The nodes of the cluster, including this one; empty for a single node.
    pub peers: BTreeMap<NodeId, Peer>,
    /// Log levels, in the filter syntax of `tracing`.
    pub log: String,
    /// The format of the server log.
    pub log_format: LogFormat,
    /// The security settings.
    pub security: SecurityConfig,
    /// The object store for tiered storage.
    pub store: Option<StoreConfig>,
    /// The clusters from which topics may be mirrored, by name.
    pub mirrors: BTreeMap<String, mirrors::SourceConfig>,
    /// The node file, from which SIGHUP reloads `mirrors`.
    pub node_file: Option<PathBuf>,
    /// The static layer of the broker's configs, by Kafka's names.
    pub kafka: ConfigMap,
}

/// Merges the configuration sources and validates the result.
///
/// `file` is the node file's path and text; `variables` is the environment.
///
/// # Errors
/// The first problem found.
pub fn resolve(
    file: Option<(&str, &str)>,
    variables: &BTreeMap<String, String>,
    flags: &StartArgs,
) -> Result<ServerConfig, ServerConfigError> {
    resolve_all(file, variables, flags).map_err(|mut errors| errors.swap_remove(0))
}

/// Like [`resolve`], but reports all problems.
///
/// # Errors
/// At least one problem. A syntax error hides all others.
pub fn resolve_all(
    file: Option<(&str, &str)>,
    variables: &BTreeMap<String, String>,
    flags: &StartArgs,
) -> Result<ServerConfig, Vec<ServerConfigError>> {
    let mut settings = Settings { has_file: file.is_some(), ..Settings::default() };
    let read = file.map(|(path, text)| file::read(path, text, &mut settings));
    let mut errors = read.transpose().map_err(|error| vec![error])?.unwrap_or_default();
    errors.extend(env::check(variables));
    errors.extend(settings.read_variables(variables));
    errors.extend(settings.read_flags(flags));
    if !errors.is_empty() {
        // A check of several keys would only miss those that could not be read.
        errors.extend(settings.values.keys().filter_map(|key| settings.check_single_key(key).err()));
        errors.extend(settings.timing().err());
        return Err(errors);
    }
    let mut config =
        ServerConfig { node_file: file.map(|(path, _)| path.into()), ..settings.build_or_collect_errors()? };
    config.security.warnings.extend(env::ignored_warning(variables));
    Ok(config)
}

/// Parses `host:port`, with an IPv6 address in brackets.
#[must_use]
pub fn parse_endpoint(text: &str) -> Option<Endpoint> {
    let (host, port) = text.trim().rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    let well_formed = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/');
    well_formed.then(|| port.parse().ok().map(|port| Endpoint { host: host.to_owned(), port }))?
}

#[cfg(test)]
mod tests;
