//! Per-node security metrics: connections by listener, TLS handshakes, authentications and denied requests.
//!
//! There is one [`SecurityMetrics`] per node. Every shard and the admin endpoint write to it, which is cheap
//! because these events are rare compared with requests. Quota throttle time changes per request, so each
//! shard counts it separately ([`super::ShardMetrics::record_throttle_time`]).

use std::sync::{Arc, OnceLock};

use chronik_security::sasl::Mechanism;

use super::Counter;

/// Success and failure counts of an operation.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// Number of successes.
    pub succeeded: Counter,
    /// Number of failures.
    pub failed: Counter,
}

impl Outcomes {
    /// Counts one success or failure.
    pub fn count(&self, succeeded: bool) {
        if succeeded { &self.succeeded } else { &self.failed }.add(1);
    }
}

/// The connections of one listener.
#[derive(Debug, Default)]
pub struct ListenerMetrics {
    /// Open connections that are plaintext or have not completed their TLS handshake.
    pub plain: Counter,
    /// Open TLS connections.
    pub secured: Counter,
    /// TLS handshakes since startup.
    pub handshakes: Outcomes,
}

/// The counters of a node.
#[derive(Debug, Default)]
pub struct SecurityMetrics {
    /// Metrics by listener name. Set once, before the first client connects.
    listeners: OnceLock<Vec<(String, Arc<ListenerMetrics>)>>,
    /// TLS handshakes of the admin endpoint.
    pub admin: Outcomes,
    /// Authentications at the admin endpoint.
    pub http_logins: Outcomes,
    /// Authentications on the Kafka listeners, in the order of [`Mechanism::ALL`].
    by_mechanism: [Outcomes; Mechanism::ALL.len()],
    /// Clients that had to authenticate or re-authenticate but sent another request.
    unauthenticated: Outcomes,
    /// Operations denied by ACLs.
    pub refused: Counter,
    /// Operations that ACLs would have denied, but that were allowed because ACLs are not enforced.
    pub let_through: Counter,
    /// Number of times that each limit on quotas and on the audit log was reached.
    pub limits: super::limits::LimitHits,
}

impl SecurityMetrics {
    /// Registers the listeners whose connections are counted. Call once. Other listeners are not counted.
    pub fn register_listeners<'a>(&self, names: impl Iterator<Item = &'a String>) {
        let listeners = names.map(|name| (name.clone(), Arc::default())).collect();
        let is_first_call = self.listeners.set(listeners).is_ok();
        debug_assert!(is_first_call, "the listeners of a node do not change");
    }

    /// The listeners, by name.
    pub fn listeners(&self) -> impl Iterator<Item = (&str, &ListenerMetrics)> {
        self.listeners.get().into_iter().flatten().map(|(name, listener)| (name.as_str(), &**listener))
    }

    /// Counts a new connection on `listener` until the returned value is dropped.
    #[must_use]
    pub fn track_connection(&self, listener: &str) -> ConnectionGuard {
        let found = self.listeners.get().into_iter().flatten().find(|(name, _)| name == listener);
        let listener = found.map(|(_, listener)| listener.clone());
        listener.iter().for_each(|listener| listener.plain.add(1));
        ConnectionGuard { listener, is_tls_established: false }
    }

    /// Counts a finished authentication on a listener. `mechanism` is `None` if the client sent another
    /// request instead.
    pub fn record_authentication(&self, mechanism: Option<Mechanism>, succeeded: bool) {
        let index = Mechanism::ALL.iter().position(|known| Some(*known) == mechanism);
        index.map_or(&self.unauthenticated, |index| &self.by_mechanism[index]).count(succeeded);
    }

    /// Returns the authentication counts by mechanism.
    pub fn authentications(&self) -> impl Iterator<Item = (&'static str, &Outcomes)> {
        let mechanism_counts =
            Mechanism::ALL.iter().map(|mechanism| mechanism.name()).zip(&self.by_mechanism);
        mechanism_counts.chain([("HTTP", &self.http_logins), ("none", &self.unauthenticated)])
    }
}

/// A guard that counts one connection in its listener's metrics. It moves between shards with the connection,
/// and is dropped when the connection closes.
#[derive(Debug, Default)]
pub struct ConnectionGuard {
    listener: Option<Arc<ListenerMetrics>>,
    is_tls_established: bool,
}

impl ConnectionGuard {
    /// Records that the connection's TLS handshake succeeded.
    pub fn record_handshake_success(&mut self) {
        let Some(listener) = self.listener.as_ref().filter(|_| !self.is_tls_established) else { return };
        listener.handshakes.count(true);
        listener.secured.add(1);
        listener.plain.sub(1);
        self.is_tls_established = true;
    }

    /// Records a TLS failure. It is counted only if the handshake has not completed.
    pub fn record_tls_failure(&self) {
        if let Some(listener) = self.listener.as_ref().filter(|_| !self.is_tls_established) {
            listener.handshakes.count(false);
        }
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        if let Some(listener) = &self.listener {
            if self.is_tls_established { &listener.secured } else { &listener.plain }.sub(1);
        }
    }
}

#[doc(hidden)]
pub use crate::former::security::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_counts_as_plain_or_tls_until_closed() {
        let metrics = SecurityMetrics::default();
        metrics.register_listeners(["CLIENTS".to_owned(), "PLAINTEXT".to_owned()].iter());
        let stats = || {
            let (_, listener) = metrics.listeners().next().unwrap();
            let Outcomes { succeeded, failed } = &listener.handshakes;
            [&listener.plain, &listener.secured, succeeded, failed].map(Counter::get)
        };
        let (mut one, other) = (metrics.track_connection("CLIENTS"), metrics.track_connection("CLIENTS"));
        let _elsewhere = (metrics.track_connection("PLAINTEXT"), metrics.track_connection("unknown"));
        assert_eq!(stats(), [2, 0, 0, 0]);
        one.record_handshake_success();
        one.record_tls_failure();
        assert_eq!(stats(), [1, 1, 1, 0], "a failure after the handshake is not a failed handshake");
        other.record_tls_failure();
        drop((one, other));
        assert_eq!(stats(), [0, 0, 1, 1]);
    }

    #[test]
    fn authentications_are_counted_by_mechanism() {
        let metrics = SecurityMetrics::default();
        metrics.record_authentication(Some(Mechanism::OauthBearer), true);
        metrics.record_authentication(None, false);
        metrics.http_logins.count(false);
        let reported: Vec<_> =
            metrics.authentications().map(|(name, o)| (name, o.succeeded.get(), o.failed.get())).collect();
        assert_eq!(reported[0], ("PLAIN", 0, 0));
        assert_eq!(reported[3..], [("OAUTHBEARER", 1, 0), ("HTTP", 0, 1), ("none", 0, 1)]);
    }
}
