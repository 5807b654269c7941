//! Decides what needs the view of all brokers: the node ids, the peers, and the security of their connections.

use std::collections::{BTreeMap, BTreeSet};

use super::listeners::Listener;
use super::{Broker, items, quoted};

/// The first Raft port of a host whose broker has no controller listener, and its first admin port.
const RAFT_PORT: usize = 5_001;
const ADMIN_PORT: usize = 9_644;

/// The properties by which a broker finds its cluster.
const MEMBERSHIP_CONFIGS: [&str; 3] =
    ["controller.quorum.voters", "controller.quorum.bootstrap.servers", "zookeeper.connect"];

/// The properties that secure the connections between Kafka's servers.
const INTER_BROKER_CONFIGS: [&str; 4] = [
    "inter.broker.listener.name",
    "security.inter.broker.protocol",
    "sasl.mechanism.inter.broker.protocol",
    "sasl.mechanism.controller.protocol",
];

const SSL_STORE_CONFIGS: [&str; 5] = [
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.key.password",
    "ssl.truststore.location",
    "ssl.truststore.password",
];

/// Takes each broker's id, and gives one to the brokers whose id ZooKeeper has generated.
pub(super) fn assign_ids(brokers: &mut [Broker]) -> Result<(), String> {
    let mut origins: BTreeMap<u32, String> = BTreeMap::new();
    for broker in brokers.iter_mut() {
        let Some(text) = broker.take(&["node.id", "broker.id"], "node_id").filter(|id| id != "-1") else {
            continue;
        };
        let id = text.parse().map_err(|_| format!("{}: the broker's id must be a number", broker.origin))?;
        if let Some(other) = origins.insert(id, broker.origin.clone()) {
            return Err(format!(
                "{other} and {} both have the id {id}; pass the files of one cluster",
                broker.origin
            ));
        }
        broker.id = Some(id);
    }
    let mut free = (1..).filter(|id| !origins.contains_key(id));
    brokers.iter_mut().for_each(|broker| broker.id = broker.id.or_else(|| free.next()));
    Ok(())
}

/// The addresses of the nodes.
pub(super) struct ClusterTopology {
    /// For each broker, its number among those on its host, if it shares the host.
    indexes_on_host: Vec<Option<usize>>,
    /// For each broker, the bind address and the advertised address for other nodes.
    raft_addresses: Vec<Option<(String, String)>>,
    /// The Kafka address and the Raft address of each node.
    peers: BTreeMap<u32, (String, String)>,
}

impl ClusterTopology {
    pub(super) fn from_brokers(
        brokers: &mut [Broker],
        controller_ids: &BTreeSet<String>,
        has_all_brokers: bool,
        warnings: &mut Vec<String>,
    ) -> Result<Self, String> {
        check_one_cluster(brokers)?;
        let voters: BTreeMap<u32, String> = brokers.iter().flat_map(Broker::voters).collect();
        let hosts: Vec<_> =
            brokers.iter().map(|one| one.inter_broker_listener().map(|one| one.host.clone())).collect();
        let count = |host, among: &[Option<String>]| among.iter().filter(|other| *other == host).count();
        let host_index = |(index, host)| (count(host, &hosts) > 1).then(|| count(host, &hosts[..index]));
        let mut topology = Self {
            indexes_on_host: hosts.iter().enumerate().map(host_index).collect(),
            raft_addresses: Vec::new(),
            peers: BTreeMap::new(),
        };
        for (broker, host_index) in brokers.iter().zip(&topology.indexes_on_host) {
            let (id, port) = (broker.id.unwrap_or_default(), RAFT_PORT + host_index.unwrap_or(0));
            let raft = match (&broker.controller, broker.inter_broker_listener()) {
                (Some(controller_listener), _) => Some((
                    controller_listener.bind(),
                    voters.get(&id).cloned().unwrap_or(controller_listener.advertised()),
                )),
                (None, Some(Listener { bind_host, host, .. })) if brokers.len() > 1 => {
                    Some((format!("{bind_host}:{port}"), format!("{host}:{port}")))
                }
                _ => None,
            };
            let is_peer = brokers.len() > 1 || voters.contains_key(&id);
            if let (Some((_, raft)), Some(client), true) = (&raft, broker.client_listener(), is_peer) {
                topology.peers.insert(id, (client.advertised(), raft.clone()));
            }
            topology.raft_addresses.push(raft);
        }
        // If the brokers are voters, then so is a voter whose file is missing.
        let voter_broker = brokers.iter().find(|broker| broker.id.is_some_and(|id| voters.contains_key(&id)));
        if let Some(client) =
            voter_broker.filter(|broker| broker.controller.is_some()).and_then(Broker::client_listener)
        {
            for (id, raft) in voters.iter().filter(|(id, _)| !controller_ids.contains(&id.to_string())) {
                let host = raft.rsplit_once(':').map_or(&**raft, |(host, _)| host);
                topology.peers.entry(*id).or_insert((format!("{host}:{}", client.port), raft.clone()));
            }
        }
        for broker in brokers {
            broker.take_membership(topology.peers.len(), controller_ids.len(), has_all_brokers);
        }
        if topology.peers.len() == 2 {
            warnings.push(
                "a cluster of two nodes is unavailable while either is down: add a third node".to_owned(),
            );
        }
        Ok(topology)
    }

    pub(super) fn index_on_host(&self, index: usize) -> Option<usize> {
        self.indexes_on_host[index]
    }

    /// Writes `[bind]`, `[advertise]`, `[[peers]]` and `[tls]`.
    pub(super) fn write(&self, index: usize, broker: &mut Broker) {
        let (default, raft) =
            (broker.listeners.iter().find(|one| one.is_default()).cloned(), &self.raft_addresses[index]);
        // An empty address switches the default listener off.
        broker.write(format_args!(
            "\n[bind]\nkafka = {}",
            quoted(&default.as_ref().map(Listener::bind).unwrap_or_default())
        ));
        raft.iter().for_each(|(bind, _)| broker.write(format_args!("raft = {}", quoted(bind))));
        if let Some(host_index) = self.indexes_on_host[index] {
            broker.write(format_args!("admin = \"127.0.0.1:{}\"", ADMIN_PORT + host_index));
        }
        broker.write(format_args!("\n[advertise]"));
        default
            .iter()
            .for_each(|default| broker.write(format_args!("kafka = {}", quoted(&default.advertised()))));
        raft.iter().for_each(|(_, advertised)| broker.write(format_args!("raft = {}", quoted(advertised))));
        for (id, (kafka, raft)) in &self.peers {
            broker.write(format_args!(
                "\n[[peers]]\nid = {id}\nkafka = {}\nraft = {}",
                quoted(kafka),
                quoted(raft)
            ));
        }
        broker.secure_peer_connections(raft.is_some(), self.peers.len() > 1);
    }
}

/// Rejects brokers that have no ZooKeeper server or controller in common.
fn check_one_cluster(brokers: &[Broker]) -> Result<(), String> {
    fn servers(broker: &Broker) -> BTreeSet<&str> {
        MEMBERSHIP_CONFIGS
            .iter()
            .filter_map(|name| broker.unhandled_properties.get(*name))
            .flat_map(|list| items(list))
            .collect()
    }
    let first = servers(&brokers[0]);
    let is_other_cluster = |other: &&Broker| {
        !first.is_empty() && !servers(other).is_empty() && servers(other).is_disjoint(&first)
    };
    match brokers.iter().find(is_other_cluster) {
        Some(other) => Err(format!(
            "{} and {} belong to different clusters; pass the files of one cluster",
            brokers[0].origin, other.origin
        )),
        None => Ok(()),
    }
}

impl Broker {
    fn voters(&self) -> Vec<(u32, String)> {
        let voters = items(self.unhandled_properties.get(MEMBERSHIP_CONFIGS[0]).map_or("", String::as_str))
            .filter_map(|voter| voter.split_once('@'));
        voters.filter_map(|(id, address)| Some((id.parse().ok()?, address.to_owned()))).collect()
    }

    fn client_listener(&self) -> Option<&Listener> {
        self.listeners.iter().find(|listener| listener.is_default()).or(self.inter_broker_listener())
    }

    fn take_membership(&mut self, peer_count: usize, controller_count: usize, has_all_brokers: bool) {
        let is_unreplicated = self
            .unhandled_properties
            .get("offsets.topic.replication.factor")
            .is_some_and(|factor| factor == "1");
        for name in MEMBERSHIP_CONFIGS {
            let Some(count) = self.unhandled_properties.get(name).map(|servers| items(servers).count())
            else {
                continue;
            };
            let has_all_nodes = match self.controller {
                Some(_) => count <= peer_count.max(1) + controller_count,
                None => has_all_brokers || is_unreplicated,
            };
            match (has_all_nodes, peer_count) {
                (false, _) => self.reject(
                    name,
                    "pass the files of all brokers together, or list each node under [[peers]]",
                ),
                (true, 0) => self.ignore(
                    name,
                    "one broker becomes a single node; for a cluster, pass the files of all brokers",
                ),
                (true, _) => drop(self.take(&[name], "[[peers]]")),
            }
        }
    }

    /// Requires TLS between the nodes if Kafka's servers have authenticated each other, or rejects the reason.
    fn secure_peer_connections(&mut self, has_raft_listener: bool, has_peers: bool) {
        let inter_broker = self.inter_broker_listener().filter(|_| has_peers);
        let secured = inter_broker
            .into_iter()
            .chain(&self.controller)
            .find(|one| has_raft_listener && one.protocol != "PLAINTEXT");
        let Some(listener) = secured.cloned() else {
            return INTER_BROKER_CONFIGS
                .iter()
                .for_each(|name| self.ignore(name, "nodes connect to each other at [bind] raft"));
        };
        let listener_value =
            |config: &str| self.unhandled_properties.get(&(listener.config_prefix() + config)).cloned();
        if !self.unhandled_properties.contains_key(SSL_STORE_CONFIGS[0]) {
            self.implied_configs.extend(
                SSL_STORE_CONFIGS
                    .into_iter()
                    .filter_map(|config| Some((config, listener_value(config)?)))
                    .collect::<Vec<_>>(),
            );
        }
        let has = |config| {
            self.unhandled_properties.contains_key(config) || self.implied_configs.contains_key(config)
        };
        if listener.protocol.ends_with("SSL") && has(SSL_STORE_CONFIGS[0]) && has(SSL_STORE_CONFIGS[3]) {
            self.write(format_args!("\n[tls]\nlinks = \"require\""));
            return INTER_BROKER_CONFIGS.iter().for_each(|name| drop(self.take(&[name], "[tls] links")));
        }
        self.implied_configs.clear();
        let is_controller =
            self.controller.as_ref().is_some_and(|controller| controller.name == listener.name);
        let explicit_config = INTER_BROKER_CONFIGS
            .into_iter()
            .find(|name| !is_controller && self.unhandled_properties.contains_key(*name));
        let rejected_config =
            explicit_config.unwrap_or(if is_controller { "controller.listener.names" } else { "listeners" });
        self.reject(rejected_config, "nodes authenticate each other only with certificates: set [tls] links, or firewall the raft port");
        INTER_BROKER_CONFIGS
            .iter()
            .for_each(|name| self.ignore(name, "nodes connect to each other at [bind] raft"));
    }
}
