//! Connection rate limits: `max.connection.creation.rate` for the node and per listener, and per-address
//! quotas.
//!
//! The acceptor thread checks each new connection against the latest metadata snapshot, so changes take
//! effect immediately. Peer connections use a separate acceptor, which has no rate limit.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_net::acceptor::{ConnectionLimits, ConnectionRateLimiter};
use chronik_security::quota::{QuotaKey, Rate};

use super::NodeSecurity;

/// The measured connection rates of a node.
pub struct ConnectionRates {
    snapshot: Arc<ArcSwap<Snapshot>>,
    security: Arc<NodeSecurity>,
    /// The rate across all listeners.
    node_rate: Rate,
    /// The rate and limit of each listener that has its own limit.
    listeners: BTreeMap<String, (Rate, f64)>,
}

impl ConnectionRates {
    /// Creates the rates with no connections recorded.
    #[must_use]
    pub fn new(snapshot: Arc<ArcSwap<Snapshot>>, security: Arc<NodeSecurity>) -> Self {
        let rate = || Rate::new(QuotaKey::ConnectionCreationRate);
        let limited = security.limits.iter().filter_map(|(name, limits)| Some((name, limits.rate?)));
        let listeners =
            limited.map(|(name, limit)| (name.clone(), (rate(), f64::from(limit.max(1))))).collect();
        Self { snapshot, security, node_rate: rate(), listeners }
    }
}

/// Returns the node-wide connection rate limit, if there is one.
fn limit(snapshot: &Snapshot) -> Option<f64> {
    let limit = snapshot.config.max_connection_creation_rate;
    // Treat zero as one, because a limit of zero would keep administrators from connecting to raise it.
    (limit != i32::MAX).then(|| f64::from(limit.max(1)))
}

impl ConnectionRateLimiter for ConnectionRates {
    fn rest_ms(&mut self, listener: &str, now_ms: u64) -> u64 {
        let listener_throttle_ms =
            self.listeners.get(listener).map_or(0, |(rate, limit)| rate.throttle_ms(*limit, now_ms));
        limit(&self.snapshot.load())
            .map_or(0, |limit| self.node_rate.throttle_ms(limit, now_ms))
            .max(listener_throttle_ms)
    }

    fn connections_max(&self, listener: &str) -> usize {
        let limit = self.security.limits.get(listener).and_then(|limits| limits.connections);
        limit.map_or(usize::MAX, |limit| limit as usize)
    }

    fn limits(&self, at_start: ConnectionLimits) -> ConnectionLimits {
        let config = &self.snapshot.load().config;
        ConnectionLimits {
            total: usize::try_from(config.max_connections).unwrap_or(usize::MAX),
            per_ip: usize::try_from(config.max_connections_per_ip).unwrap_or(usize::MAX),
            ..at_start
        }
    }

    fn hold_ms(&mut self, listener: &str, client_address: IpAddr, now_ms: u64) -> u64 {
        let snapshot = self.snapshot.load();
        if let Some((address, limit)) = snapshot.security.quotas.connection_rate(client_address) {
            let rate = self.security.rate(QuotaKey::ConnectionCreationRate, address, now_ms);
            rate.record(1, now_ms);
            let throttle_ms = rate.throttle_ms(limit, now_ms);
            if throttle_ms > 0 {
                rate.unrecord(1);
                return throttle_ms;
            }
        }
        // Only accepted connections count against the listener and node rates.
        if let Some((rate, _)) = self.listeners.get(listener) {
            rate.record(1, now_ms);
        }
        if limit(&snapshot).is_some() {
            self.node_rate.record(1, now_ms);
        }
        0
    }
}

#[doc(hidden)]
pub use crate::former::connection_rate::*;

#[cfg(test)]
mod tests {
    use chronik_security::quota::{Entity, QuotaSet};
    use chronik_wal::types::NodeId;

    use super::*;
    use chronik_core_config::layers::ConfigMap;
    use chronik_core_metadata::security::SecurityState;
    use chronik_core_metadata::snapshot::SnapshotBuilder;

    fn rates(limit: &str, quotas: &[(Option<&str>, f64)]) -> ConnectionRates {
        let configs = ConfigMap::from([("max.connection.creation.rate".to_owned(), limit.to_owned())]);
        let mut snapshot = SnapshotBuilder::new(NodeId(1), 1, configs).current().clone();
        let mut set = QuotaSet::default();
        for (ip, rate) in quotas {
            let entity = Entity::from_parts([("ip", *ip)]).unwrap();
            set.alter(&entity, &[("connection_creation_rate".to_owned(), Some(*rate))]);
        }
        snapshot.security = Arc::new(SecurityState { quotas: set, ..SecurityState::default() });
        ConnectionRates::new(Arc::new(ArcSwap::from_pointee(snapshot)), Arc::default())
    }

    /// Attempts one connection per millisecond for ten seconds, and returns how many are accepted.
    fn accepted_count(rates: &mut ConnectionRates, client_address: &str) -> usize {
        let client_address = client_address.parse().unwrap();
        let is_accepted = |now_ms: &u64| {
            rates.rest_ms("A", *now_ms) == 0 && rates.hold_ms("A", client_address, *now_ms) == 0
        };
        (1_000..11_000).filter(is_accepted).count()
    }

    #[test]
    fn limits_node_rate_and_per_address_rates() {
        let unlimited = i32::MAX.to_string();
        assert_eq!(accepted_count(&mut rates(&unlimited, &[]), "10.0.0.1"), 10_000);
        assert!((45..=60).contains(&accepted_count(&mut rates("5", &[]), "10.0.0.1")));
        assert!(
            (9..=13).contains(&accepted_count(&mut rates("0", &[]), "10.0.0.1")),
            "an administrator can still connect to raise the limit"
        );
        let mut per_address_rates = rates(&unlimited, &[(None, 5.0), (Some("10.0.0.2"), 20.0)]);
        for (client_address, expected) in
            [("10.0.0.1", 45..=60), ("10.0.0.3", 45..=60), ("10.0.0.2", 180..=230)]
        {
            let count = accepted_count(&mut per_address_rates, client_address);
            assert!(expected.contains(&count), "{count} connections from {client_address} were accepted");
        }
    }

    #[test]
    fn listener_rate_limit_does_not_affect_other_listeners() {
        let limits =
            chronik_core_config::server::security::ListenerLimits { rate: Some(5), connections: None };
        let security = NodeSecurity { limits: [("A".to_owned(), limits)].into(), ..NodeSecurity::default() };
        let mut rates = ConnectionRates::new(rates("100", &[]).snapshot, Arc::new(security));
        assert!((45..=60).contains(&accepted_count(&mut rates, "10.0.0.1")));
        assert_eq!(rates.rest_ms("B", 11_000), 0);
    }

    #[test]
    fn rejected_connections_do_not_count_against_the_node_rate() {
        let mut rates = rates("20", &[(Some("10.0.0.1"), 1.0)]);
        let (greedy, other) = ("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap());
        let rejected_count = (0..1_000).filter(|_| rates.hold_ms("A", greedy, 1_000) > 0).count();
        assert!(rejected_count >= 998, "{rejected_count}");
        assert_eq!((rates.rest_ms("A", 1_000), rates.hold_ms("A", other, 1_000)), (0, 0));
    }
}
