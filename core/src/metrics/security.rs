//! What a node counts of those who come in: connections by listener, TLS handshakes, logins, refusals.
//!
//! One [`SecurityMetrics`] a node, which every shard and the admin endpoint write: all of it is rare beside
//! requests. How long quotas make clients wait comes with requests, so each shard counts it by itself
//! ([`super::ShardMetrics::throttled`]).

use std::sync::{Arc, OnceLock};

use chronik_security::sasl::Mechanism;

use super::Counter;

/// How often something went well, and how often not.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// It went well.
    pub succeeded: Counter,
    /// It did not.
    pub failed: Counter,
}

impl Outcomes {
    /// Counts one.
    pub fn count(&self, succeeded: bool) {
        if succeeded { &self.succeeded } else { &self.failed }.add(1);
    }
}

/// The connections of one listener.
#[derive(Debug, Default)]
pub struct ListenerMetrics {
    /// Open now, in plain text or before the end of their handshake.
    pub plain: Counter,
    /// Open now, under TLS.
    pub secured: Counter,
    /// Their handshakes since the start.
    pub handshakes: Outcomes,
}

/// The counters of a node.
#[derive(Debug, Default)]
pub struct SecurityMetrics {
    /// By name; set once, before the first client comes.
    listeners: OnceLock<Vec<(String, Arc<ListenerMetrics>)>>,
    /// TLS handshakes of the admin endpoint.
    pub admin: Outcomes,
    /// Logins at the admin endpoint.
    pub http_logins: Outcomes,
    /// Logins at Kafka's listeners, in the order of [`Mechanism::ALL`].
    by_mechanism: [Outcomes; Mechanism::ALL.len()],
    /// Clients that had to log in, or to log in again, and sent something else.
    without: Outcomes,
    /// What access control lists did not allow, and was refused.
    pub refused: Counter,
    /// What they did not allow, and was done all the same because they are not enforced.
    pub let_through: Counter,
    /// Limits of quotas and of the audit log that were reached.
    pub limits: super::limits::LimitHits,
}

impl SecurityMetrics {
    /// Names the listeners whose connections are counted. To be called once; others are not counted.
    pub fn name_listeners<'a>(&self, names: impl Iterator<Item = &'a String>) {
        let named = names.map(|name| (name.clone(), Arc::default())).collect();
        let first = self.listeners.set(named).is_ok();
        debug_assert!(first, "the listeners of a node do not change");
    }

    /// The listeners, by name.
    pub fn listeners(&self) -> impl Iterator<Item = (&str, &ListenerMetrics)> {
        self.listeners.get().into_iter().flatten().map(|(name, listener)| (name.as_str(), &**listener))
    }

    /// A client has come by this listener.
    #[must_use]
    pub fn visit(&self, listener: &str) -> Visit {
        let found = self.listeners.get().into_iter().flatten().find(|(name, _)| name == listener);
        let listener = found.map(|(_, listener)| listener.clone());
        listener.iter().for_each(|listener| listener.plain.add(1));
        Visit { listener, is_secured: false }
    }

    /// A login at a listener has ended; none for a client that sent something else.
    pub fn login(&self, mechanism: Option<Mechanism>, succeeded: bool) {
        let place = Mechanism::ALL.iter().position(|known| Some(*known) == mechanism);
        place.map_or(&self.without, |place| &self.by_mechanism[place]).count(succeeded);
    }

    /// All logins, by how it was tried.
    pub fn logins(&self) -> impl Iterator<Item = (&'static str, &Outcomes)> {
        let known = Mechanism::ALL.iter().map(|mechanism| mechanism.name()).zip(&self.by_mechanism);
        known.chain([("HTTP", &self.http_logins), ("none", &self.without)])
    }
}

/// One connection in the figures of its listener: goes with it from shard to shard, and ends with it.
#[derive(Debug, Default)]
pub struct Visit {
    listener: Option<Arc<ListenerMetrics>>,
    is_secured: bool,
}

impl Visit {
    /// The handshake of the connection has succeeded.
    pub fn secured(&mut self) {
        let Some(listener) = self.listener.as_ref().filter(|_| !self.is_secured) else { return };
        listener.handshakes.count(true);
        listener.secured.add(1);
        listener.plain.sub(1);
        self.is_secured = true;
    }

    /// TLS has failed. Counts before the end of the handshake only.
    pub fn failed(&self) {
        if let Some(listener) = self.listener.as_ref().filter(|_| !self.is_secured) {
            listener.handshakes.count(false);
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        if let Some(listener) = &self.listener {
            if self.is_secured { &listener.secured } else { &listener.plain }.sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_counts_where_it_stands_until_it_ends() {
        let metrics = SecurityMetrics::default();
        metrics.name_listeners(["CLIENTS".to_owned(), "PLAINTEXT".to_owned()].iter());
        let figures = || {
            let (_, listener) = metrics.listeners().next().unwrap();
            let Outcomes { succeeded, failed } = &listener.handshakes;
            [&listener.plain, &listener.secured, succeeded, failed].map(Counter::get)
        };
        let (mut one, other) = (metrics.visit("CLIENTS"), metrics.visit("CLIENTS"));
        let _elsewhere = (metrics.visit("PLAINTEXT"), metrics.visit("unknown"));
        assert_eq!(figures(), [2, 0, 0, 0]);
        one.secured();
        one.failed();
        assert_eq!(figures(), [1, 1, 1, 0], "what fails after the handshake is no failed handshake");
        other.failed();
        drop((one, other));
        assert_eq!(figures(), [0, 0, 1, 1]);
    }

    #[test]
    fn logins_count_by_mechanism() {
        let metrics = SecurityMetrics::default();
        metrics.login(Some(Mechanism::OauthBearer), true);
        metrics.login(None, false);
        metrics.http_logins.count(false);
        let told: Vec<_> =
            metrics.logins().map(|(name, o)| (name, o.succeeded.get(), o.failed.get())).collect();
        assert_eq!(told[0], ("PLAIN", 0, 0));
        assert_eq!(told[3..], [("OAUTHBEARER", 1, 0), ("HTTP", 0, 1), ("none", 0, 1)]);
    }
}
