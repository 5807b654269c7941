//! The merged settings of all sources, by key, and the code that builds a node's configuration from them.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use chronik_net::rt::executor::Runtime;
use chronik_text::path::expand_home;
use chronik_wal_format::layout::is_valid_wal_dir;
use chronik_wal_format::types::NodeId;

use super::items::AddItem;
use super::listeners::resolve_listener;
use super::security::warnings::warnings;
use super::security::{self, described};
use super::{
    Listener, LogFormat, Origin, Peer, SHARDS_MAX, ServerConfig, ServerConfigError, log_filter,
    parse_endpoint,
};
use crate::broker::check_consistency;
use crate::cli::{
    KAFKA_CONFIG_VARIABLE, LISTENERS_VARIABLE, PEERS_VARIABLE, SETTINGS, SettingName, StartArgs,
};
use crate::endpoint::Endpoint;
use crate::layers::{BrokerLayers, ConfigMap};
use crate::size::parse_size;
use crate::timing::RaftTiming;

/// Default replication factor, once the cluster has that many nodes.
const REPLICATION_FACTOR_DEFAULT: i16 = 3;

/// Smallest `memory`, `disk_reserve` and `segment_pool` in MiB. A smaller number probably lacks its unit.
const MEMORY_MIB_MIN: u64 = 128;
const DISK_RESERVE_MIB_MIN: u64 = 16;
const SEGMENT_POOL_MIB_MIN: u64 = 16;

/// All settings by key. Table names are joined by dots: `peers.ID.kafka`, `listeners.NAME.bind`,
/// `kafka.CONFIG`.
#[derive(Debug, Default)]
pub(super) struct Settings {
    pub(super) values: BTreeMap<String, (String, Origin)>,
    /// Whether the node has a node file, even an empty one.
    pub(super) has_file: bool,
}

impl Settings {
    pub(super) fn put(&mut self, key: impl Into<String>, value: impl Into<String>, origin: Origin) {
        self.values.insert(key.into(), (value.into(), origin));
    }

    pub(super) fn read_variables(&mut self, variables: &BTreeMap<String, String>) -> Vec<ServerConfigError> {
        let mut errors = Vec::new();
        for SettingName { key, variable, .. } in SETTINGS {
            if let Some(value) = variables.get(*variable) {
                self.put(*key, value, Origin::Variable(variable));
            }
        }
        let lists: [(&'static str, AddItem); 3] = [
            (LISTENERS_VARIABLE, Self::add_listener),
            (PEERS_VARIABLE, Self::add_peer),
            (KAFKA_CONFIG_VARIABLE, Self::add_kafka_config),
        ];
        for (variable, add) in lists {
            let items = variables.get(variable).map_or("", String::as_str).split(';').map(str::trim);
            for item in items.filter(|item| !item.is_empty()) {
                errors.extend(add(self, item, Origin::Variable(variable)).err());
            }
        }
        errors
    }

    pub(super) fn read_flags(&mut self, flags: &StartArgs) -> Vec<ServerConfigError> {
        let (given, mut errors) = (flags.given(), Vec::new());
        for SettingName { key, flag, .. } in SETTINGS {
            if let Some(value) = given.get(key) {
                self.put(*key, *value, Origin::Flag((*flag).to_owned()));
            }
        }
        let lists: [(&Vec<String>, &str, AddItem); 3] = [
            (&flags.listener, "--listener", Self::add_listener),
            (&flags.peer, "--peer", Self::add_peer),
            (&flags.kafka_config, "--kafka-config", Self::add_kafka_config),
        ];
        for (items, flag, add) in lists {
            for item in items {
                // Omit the value of a config from error messages: it may be a misplaced password.
                let shown =
                    if flag == "--kafka-config" { item.split('=').next().unwrap_or(item) } else { item };
                errors.extend(add(self, item, Origin::Flag(format!("{flag} {shown}"))).err());
            }
        }
        errors
    }

    /// Runs the checks that concern only one key.
    pub(super) fn check_single_key(&self, key: &str) -> Result<(), ServerConfigError> {
        self.check_key(key)?;
        let (value, origin) = &self.values[key];
        match key.split('.').collect::<Vec<_>>()[..] {
            ["node_id"] => self.number(key, 0, i32::MAX).map(drop),
            ["shards"] => self.number(key, 1, SHARDS_MAX).map(drop),
            ["cores"] => self.cores().map(drop),
            ["memory"] => self.size(key, MEMORY_MIB_MIN).map(drop),
            ["disk_reserve"] => self.size(key, DISK_RESERVE_MIB_MIN).map(drop),
            ["segment_pool"] if value != "0" => self.size(key, SEGMENT_POOL_MIB_MIN).map(drop),
            ["runtime"] => self.runtime().map(drop),
            ["log"] => self.log_levels().map(drop),
            ["log_format"] => self.log_format().map(drop),
            ["bind", "console" | "registry"] if super::console::is_off(value) => Ok(()),
            ["bind" | "advertise", _] | ["listeners", _, "bind" | "advertise"] | ["peers", _, _]
                if !value.is_empty() =>
            {
                self.endpoint(key).map(drop)
            }
            ["store", "upload_interval_ms"] if self.text("store.url").is_some_and(|url| !url.is_empty()) => {
                self.upload_interval_ms().map(drop)
            }
            ["console", "read_only"] => self.keyword(key, security::values::BOOLEANS).map(drop),
            ["listeners" | "tls" | "authorization", ..] => self.check_security_value(key),
            ["kafka", _, ..] => {
                security::kafka::check(display_key(key), value, &self.subtable_names("listeners"))
                    .map(drop)
                    .or_else(|problem| reject(origin.clone(), problem))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn build(&self) -> Result<ServerConfig, ServerConfigError> {
        let node_id = NodeId(self.number("node_id", 0, i32::MAX)?.unwrap_or(1));
        let peers = self.peers(node_id)?;
        let explicit_configs = self.explicit_kafka_configs()?;
        let protocols = self.protocols()?;
        let listeners = self.listeners(peers.get(&node_id).map(|own| (node_id, own)), &protocols)?;
        let raft = self.raft_listener(node_id, &peers)?;
        let admin = self.endpoint("bind.admin")?.unwrap_or(Endpoint { host: "127.0.0.1".into(), port: 9644 });
        let data_dir = expand_home(self.text("data_dir").unwrap_or("./chronik-data"));
        let mut config = ServerConfig {
            node_id,
            wal_dir: self.wal_dir(&data_dir)?,
            data_dir,
            shards: self.number("shards", 1, SHARDS_MAX)?,
            cores: self.cores()?,
            memory: self.size("memory", MEMORY_MIB_MIN)?,
            disk_reserve: self.size("disk_reserve", DISK_RESERVE_MIB_MIN)?,
            segment_pool: match self.text("segment_pool") {
                Some("0") => Some(0),
                _ => self.size("segment_pool", SEGMENT_POOL_MIB_MIN)?,
            },
            runtime: self.runtime()?,
            timing: self.timing()?,
            rack: self.text("rack").filter(|rack| !rack.is_empty()).map(str::to_owned),
            listeners,
            raft,
            admin,
            console: None,
            registry: match self.text("bind.registry") {
                Some(value) if !super::console::is_off(value) => self.endpoint("bind.registry")?,
                _ => None,
            },
            peers,
            log: self.log_levels()?,
            log_format: self.log_format()?,
            security: self.security(&protocols)?,
            store: self.object_store()?,
            mirrors: self.mirror_sources()?,
            node_file: None,
            kafka: ConfigMap::new(),
        };
        self.check_address_consistency(&config)?;
        config.console = self.console(&config)?;
        config.kafka = self.static_config_layer(&config, explicit_configs)?;
        config.security.warnings = warnings(&config);
        Ok(config)
    }

    fn wal_dir(&self, data_dir: &Path) -> Result<Option<PathBuf>, ServerConfigError> {
        let Some(text) = self.text("wal_dir") else { return Ok(None) };
        // Use an absolute path: it is persisted, and the next start may have a different working directory.
        match std::path::absolute(expand_home(text)) {
            Ok(path) if std::path::absolute(data_dir).is_ok_and(|data_dir| path == data_dir) => {
                Ok(Some(data_dir.to_owned()))
            }
            Ok(path) if is_valid_wal_dir(&path) => Ok(Some(path)),
            _ => reject(self.origin("wal_dir"), format!("wal_dir = {text:?}: must be a directory")),
        }
    }

    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(|(value, _)| value.as_str())
    }

    fn origin(&self, key: &str) -> Origin {
        self.values.get(key).map_or(Origin::Default, |(_, origin)| origin.clone())
    }

    pub(super) fn number<N>(&self, key: &str, min: N, max: N) -> Result<Option<N>, ServerConfigError>
    where
        N: std::str::FromStr + PartialOrd + fmt::Display + Copy,
    {
        let Some(text) = self.text(key) else { return Ok(None) };
        match text.parse::<N>() {
            Ok(number) if number >= min && number <= max => Ok(Some(number)),
            _ => reject(
                self.origin(key),
                format!("{} = {text}: must be a whole number from {min} to {max}", display_key(key)),
            ),
        }
    }

    fn size(&self, key: &str, min_mib: u64) -> Result<Option<u64>, ServerConfigError> {
        let Some(text) = self.text(key) else { return Ok(None) };
        match parse_size(text) {
            Some(bytes) if bytes >= min_mib << 20 => Ok(Some(bytes)),
            _ => reject(
                self.origin(key),
                format!("{key} = {text}: must be a size of at least {min_mib}MiB, such as 512MiB or 4GiB"),
            ),
        }
    }

    pub(super) fn endpoint(&self, key: &str) -> Result<Option<Endpoint>, ServerConfigError> {
        let Some(text) = self.text(key) else { return Ok(None) };
        match parse_endpoint(text) {
            Some(endpoint) => Ok(Some(endpoint)),
            None => reject(
                self.origin(key),
                format!("{key} = {text}: must be HOST:PORT, such as 127.0.0.1:9092 or [::1]:9092"),
            ),
        }
    }

    fn cores(&self) -> Result<Vec<usize>, ServerConfigError> {
        let Some(list) = self.text("cores") else { return Ok(Vec::new()) };
        let problem = || format!("cores = {list:?}: must list core numbers and ranges, such as \"0-3,8\"");
        super::cores::parse(list).ok_or_else(|| self.error("cores", problem()))
    }

    fn runtime(&self) -> Result<Option<Runtime>, ServerConfigError> {
        let Some(name) = self.text("runtime") else { return Ok(None) };
        match Runtime::ALL.into_iter().find(|runtime| runtime.name() == name) {
            Some(runtime) => Ok(Some(runtime)),
            None => {
                reject(self.origin("runtime"), format!("runtime = {name}: must be ring, epoll or glommio"))
            }
        }
    }

    fn log_levels(&self) -> Result<String, ServerConfigError> {
        let text = self.text("log").unwrap_or("info");
        match log_filter::check(text) {
            Ok(()) => Ok(text.to_owned()),
            Err(problem) => reject(self.origin("log"), format!("log = {text}: {problem}")),
        }
    }

    fn log_format(&self) -> Result<LogFormat, ServerConfigError> {
        match self.text("log_format") {
            None | Some("text") => Ok(LogFormat::Text),
            Some("json") => Ok(LogFormat::Json),
            Some(other) => {
                reject(self.origin("log_format"), format!("log_format = {other}: must be text or json"))
            }
        }
    }

    /// Returns each distinct `NAME` of the keys `table.NAME.…`.
    pub(super) fn subtable_names(&self, table: &str) -> Vec<String> {
        let prefix = format!("{table}.");
        let names = self.values.keys().filter_map(|key| key.strip_prefix(&prefix)?.split('.').next());
        let mut names: Vec<String> = names.map(str::to_owned).collect();
        names.dedup();
        names
    }

    fn peers(&self, node: NodeId) -> Result<BTreeMap<NodeId, Peer>, ServerConfigError> {
        let mut peers = BTreeMap::new();
        let mut peer_origin = Origin::Default;
        for id in self.subtable_names("peers") {
            let (kafka_key, raft_key) = (format!("peers.{id}.kafka"), format!("peers.{id}.raft"));
            let origin = [&kafka_key, &raft_key].map(|key| self.origin(key));
            peer_origin = origin.into_iter().find(|origin| *origin != Origin::Default).unwrap_or(peer_origin);
            let Some(number) = id.parse().ok().filter(|number: &i32| *number >= 0) else {
                return reject(peer_origin, format!("peer id {id}: must be a whole number, 0 or more"));
            };
            let (Some(kafka), Some(raft)) = (self.endpoint(&kafka_key)?, self.endpoint(&raft_key)?) else {
                return reject(peer_origin, format!("peer {id} needs both kafka and raft addresses"));
            };
            peers.insert(NodeId(number), Peer { kafka, raft });
        }
        if !peers.is_empty() && !peers.contains_key(&node) {
            return reject(peer_origin, format!("peers do not list this node: add one with id = {node}"));
        }
        Ok(peers)
    }

    fn raft_listener(
        &self,
        node: NodeId,
        peers: &BTreeMap<NodeId, Peer>,
    ) -> Result<Option<Listener>, ServerConfigError> {
        let Some(bind) = self.endpoint("bind.raft")? else {
            if peers.len() > 1 {
                let count = peers.len();
                let problem = format!(
                    "node {node} is one of {count} peers and needs an address for peer connections: set \
                     bind.raft"
                );
                return Err(self.error(&format!("peers.{node}.raft"), problem));
            }
            return Ok(None);
        };
        let advertise =
            self.endpoint("advertise.raft")?.or_else(|| peers.get(&node).map(|peer| peer.raft.clone()));
        let listener = resolve_listener("bind.raft", "advertise.raft", bind, advertise);
        listener
            .map(Some)
            .map_err(|problem| self.error(self.first_set_key("advertise.raft", "bind.raft"), problem))
    }

    pub(super) fn timing(&self) -> Result<RaftTiming, ServerConfigError> {
        let min = RaftTiming::default().election_timeout_ms;
        let election_timeout_ms =
            self.number("election_timeout_ms", min, RaftTiming::ELECTION_TIMEOUT_MS_MAX)?.unwrap_or(min);
        let heartbeat = self.number("heartbeat_interval_ms", 20, election_timeout_ms / 4)?;
        Ok(RaftTiming {
            election_timeout_ms,
            heartbeat_interval_ms: heartbeat.unwrap_or(election_timeout_ms / 5),
        })
    }

    /// Returns the validated configs of `[kafka]`.
    fn explicit_kafka_configs(&self) -> Result<ConfigMap, ServerConfigError> {
        let mut kafka = ConfigMap::new();
        let listeners = self.subtable_names("listeners");
        for (key, (value, origin)) in &self.values {
            let Some(name) = key.strip_prefix("kafka.") else { continue };
            match security::kafka::check(name, value, &listeners) {
                Ok(value) => kafka.extend(value.map(|value| (name.to_owned(), value))),
                Err(problem) => return reject(origin.clone(), problem),
            }
        }
        Ok(kafka)
    }

    /// Builds the static config layer: the configs of `[kafka]`, plus those derived from the node's own keys.
    fn static_config_layer(
        &self,
        config: &ServerConfig,
        explicit_configs: ConfigMap,
    ) -> Result<ConfigMap, ServerConfigError> {
        let mut kafka = explicit_configs;
        // If the node file lists at most this node but sets a Raft address, other nodes may have joined
        // since, so the size of the cluster is unknown.
        let is_cluster_size_unknown = config.raft.is_some() && config.peers.len() <= 1;
        let nodes = i16::try_from(config.peers.len().max(1)).ok().filter(|_| !is_cluster_size_unknown);
        let nodes = nodes.unwrap_or(i16::MAX);
        if let Some(factor) = self.number("replication_factor", 1, nodes)? {
            kafka.entry("default.replication.factor".into()).or_insert(factor.to_string());
        }
        let factor = kafka.get("default.replication.factor").and_then(|factor| factor.parse().ok());
        let effective_factor = factor.unwrap_or(i32::from(nodes.min(REPLICATION_FACTOR_DEFAULT)));
        if let Some(min_isr) = self.number("min_insync_replicas", 1, effective_factor)? {
            kafka.entry("min.insync.replicas".into()).or_insert(min_isr.to_string());
        }
        for (name, value) in node_configs(config) {
            kafka.insert(name.to_owned(), value);
        }
        for (name, value) in described::rows(&config.security) {
            kafka.entry(name.to_owned()).or_insert(value);
        }
        let layers = BrokerLayers { fixed: kafka.clone().into(), ..BrokerLayers::default() };
        check_consistency(&layers).map_err(|error| self.error("kafka", error.to_string()))?;
        Ok(kafka)
    }

    /// The first key if it is set, else the second.
    pub(super) fn first_set_key<'a>(&self, first: &'a str, second: &'a str) -> &'a str {
        if self.values.contains_key(first) { first } else { second }
    }

    pub(super) fn error(&self, key: &str, problem: String) -> ServerConfigError {
        ServerConfigError { origin: self.origin(key), problem }
    }
}

/// Returns a key as the user writes it, without the `kafka.` prefix.
pub(super) fn display_key(key: &str) -> &str {
    key.strip_prefix("kafka.").unwrap_or(key)
}

pub(super) fn reject<T>(origin: Origin, problem: String) -> Result<T, ServerConfigError> {
    Err(ServerConfigError { origin, problem })
}

/// The rows of DescribeConfigs that come from the node's own keys.
fn node_configs(config: &ServerConfig) -> Vec<(&'static str, String)> {
    let format_listeners = |address: fn(&Listener) -> &Endpoint| {
        let entries = config.listeners.iter().map(|(name, listener)| {
            let Endpoint { host, port } = address(listener);
            if host.contains(':') {
                format!("{name}://[{host}]:{port}")
            } else {
                format!("{name}://{host}:{port}")
            }
        });
        entries.collect::<Vec<_>>().join(",")
    };
    let protocol = |name: &String| {
        config.security.listeners.get(name).map_or("PLAINTEXT", |security| security.protocol.name())
    };
    let protocols = config.listeners.keys().map(|name| format!("{name}:{}", protocol(name)));
    let protocols = protocols.collect::<Vec<_>>();
    let data_dir = config.data_dir.display().to_string();
    let mut rows = vec![
        ("node.id", config.node_id.to_string()),
        ("broker.id", config.node_id.to_string()),
        ("process.roles", "broker,controller".to_owned()),
        ("log.dir", data_dir.clone()),
        ("log.dirs", data_dir),
        ("listeners", format_listeners(|listener| &listener.bind)),
        ("advertised.listeners", format_listeners(|listener| &listener.advertise)),
        ("listener.security.protocol.map", protocols.join(",")),
    ];
    rows.extend(config.rack.clone().map(|rack| ("broker.rack", rack)));
    rows.extend(
        config.store.as_ref().map(|_| (crate::tiering::REMOTE_LOG_STORAGE_SYSTEM_ENABLE, "true".to_owned())),
    );
    rows
}
