//! Checks that a node's own addresses and its peer list are consistent. Pure.
//!
//! Without these checks, a mistake in one node's peer list would be detected only when the nodes connect.
//! Every inconsistency that is visible within one node file is rejected here.

use super::settings::Settings;
use super::{DEFAULT_LISTENER, Listener, Peer, ServerConfig, ServerConfigError};
use crate::endpoint::Endpoint;

impl Settings {
    /// Rejects addresses that contradict each other.
    pub(super) fn check_address_consistency(&self, config: &ServerConfig) -> Result<(), ServerConfigError> {
        self.check_peer_addresses(config)?;
        if let Some(own) = config.peers.get(&config.node_id) {
            let node = config.node_id;
            // If the node has secured listeners, its peer entry may refer to one of them. That case was
            // already checked when the listeners were built.
            if config.security.listeners.is_empty() && config.listeners.contains_key(DEFAULT_LISTENER) {
                self.check_own_address("advertise.kafka", &own.kafka, &format!("peers.{node}.kafka"))?;
            }
            self.check_own_address("advertise.raft", &own.raft, &format!("peers.{node}.raft"))?;
        }
        self.check_binds(config)
    }

    /// Checks that every peer address is connectable and unique.
    fn check_peer_addresses(&self, config: &ServerConfig) -> Result<(), ServerConfigError> {
        let mut seen: Vec<(String, &Endpoint)> = Vec::new();
        for (node, Peer { kafka, raft }) in &config.peers {
            for (address_kind, endpoint) in [("kafka", kafka), ("raft", raft)] {
                let key = format!("peers.{node}.{address_kind}");
                let Endpoint { host, port } = endpoint;
                if *port == 0 || is_wildcard(host) {
                    let problem = format!(
                        "the {address_kind} address of peer {node} is {host}:{port}, which cannot be connected to; \
                         specify a concrete host and port"
                    );
                    return Err(self.error(&key, problem));
                }
                if let Some((other, _)) = seen.iter().find(|(_, other)| *other == endpoint) {
                    let problem = format!(
                        "the {address_kind} address of peer {node} is {host}:{port}, which is also {other}"
                    );
                    return Err(self.error(&key, problem));
                }
                seen.push((format!("the {address_kind} address of peer {node}"), endpoint));
            }
        }
        Ok(())
    }

    /// Checks that this node's advertised address matches its entry in the peer list.
    fn check_own_address(
        &self,
        key: &str,
        peer_endpoint: &Endpoint,
        peer_key: &str,
    ) -> Result<(), ServerConfigError> {
        match self.endpoint(key)? {
            Some(own) if own != *peer_endpoint => {
                let problem = format!(
                    "{key} = {}:{} contradicts {peer_key} = {}:{}, which the other nodes use; set both to \
                     the same address",
                    own.host, own.port, peer_endpoint.host, peer_endpoint.port
                );
                Err(self.error(key, problem))
            }
            _ => Ok(()),
        }
    }

    /// Checks that `bind.raft` does not share its port with another listener of this node.
    fn check_binds(&self, config: &ServerConfig) -> Result<(), ServerConfigError> {
        let mut other_binds: Vec<(&str, &Endpoint)> = vec![("bind.admin", &config.admin)];
        other_binds.extend(config.listeners.values().map(|Listener { bind, .. }| ("a Kafka listener", bind)));
        let Some(raft) = &config.raft else { return Ok(()) };
        let conflicts_with_raft = |other: &Endpoint| {
            let hosts = [&other.host, &raft.bind.host];
            let hosts_overlap = hosts[0] == hosts[1] || hosts.into_iter().any(|host| is_wildcard(host));
            raft.bind.port != 0 && other.port == raft.bind.port && hosts_overlap
        };
        match other_binds.into_iter().find(|(_, other)| conflicts_with_raft(other)) {
            Some((name, _)) => {
                let port = raft.bind.port;
                let problem =
                    format!("bind.raft uses port {port}, which {name} also uses: choose a different port");
                Err(self.error("bind.raft", problem))
            }
            None => Ok(()),
        }
    }
}

/// Whether `host` is a wildcard address, which stands for all interfaces.
pub(super) fn is_wildcard(host: &str) -> bool {
    matches!(host, "0.0.0.0" | "::")
}
