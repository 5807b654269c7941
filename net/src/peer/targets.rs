//! Orders the addresses that a peer connection tries, and decides when to warn that none of them works. Pure;
//! owned by the peer connection.
//!
//! Invariant: the address that worked most recently is tried first, so a failure at that address is detected
//! without waiting for the other addresses.

use std::net::SocketAddr;

use super::DownReason;

/// Time for which a node must be unreachable before a warning is logged. A start or restart takes about this
/// long.
const WARN_AFTER_MS: u64 = 3_000;
/// Time between two warnings about the same node.
const WARN_EVERY_MS: u64 = 60_000;

/// The candidate addresses of a node.
#[derive(Debug)]
pub(super) struct CandidateAddresses {
    /// `host:port` from the metadata, or as advertised by the node.
    pub(super) address: String,
    /// `host:port` from the node file.
    pub(super) fallback_address: Option<String>,
    last_successful: Option<(String, SocketAddr)>,
    /// The time of the next warning, and whether a warning has been logged. `None` while the node is
    /// reachable.
    outage: Option<(u64, bool)>,
}

impl CandidateAddresses {
    pub(super) fn new(address: &str) -> Self {
        Self { address: address.to_owned(), fallback_address: None, last_successful: None, outage: None }
    }

    /// Returns the names to try, without duplicates.
    pub(super) fn names(&self) -> Vec<String> {
        let alternative = self.fallback_address.iter().filter(|name| **name != self.address);
        let mut names: Vec<String> = [&self.address].into_iter().chain(alternative).cloned().collect();
        names.sort_by_key(|name| {
            self.last_successful.as_ref().is_none_or(|(last_successful, _)| last_successful != name)
        });
        names
    }

    /// Moves the address that worked last to the front.
    pub(super) fn sort_last_successful_first(&self, addresses: &mut [SocketAddr]) {
        addresses.sort_by_key(|address| {
            self.last_successful.as_ref().is_none_or(|(_, last_successful)| last_successful != address)
        });
    }

    /// Records a successful connection. Returns whether the node had been logged as unreachable.
    pub(super) fn record_success(&mut self, name: String, address: SocketAddr) -> bool {
        self.last_successful = Some((name, address));
        self.outage.take().is_some_and(|(_, has_warned)| has_warned)
    }

    /// Records that every address has failed. Returns whether a warning is due.
    pub(super) fn record_failure(&mut self, now_ms: u64) -> bool {
        let (due_ms, _) = *self.outage.get_or_insert((now_ms + WARN_AFTER_MS, false));
        if due_ms <= now_ms {
            self.outage = Some((now_ms + WARN_EVERY_MS, true));
        }
        due_ms <= now_ms
    }
}

/// A failed attempt to connect.
#[derive(Debug)]
pub(super) struct ConnectFailure {
    pub(super) name: String,
    /// None if the name was not resolved.
    pub(super) address: Option<SocketAddr>,
    pub(super) reason: DownReason,
}

impl std::fmt::Display for ConnectFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.address.filter(|address| address.to_string() != self.name) {
            Some(address) => write!(f, "{} ({address}): {}", self.name, self.reason),
            None => write!(f, "{}: {}", self.name, self.reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_that_worked_last_comes_first() {
        let (v6, v4): (SocketAddr, SocketAddr) = ("[::1]:1".parse().unwrap(), "127.0.0.1:1".parse().unwrap());
        let mut targets = CandidateAddresses::new("stored:1");
        targets.fallback_address = Some("stored:1".into());
        assert_eq!(targets.names(), ["stored:1"]);
        targets.fallback_address = Some("file:1".into());
        assert_eq!(targets.names(), ["stored:1", "file:1"]);
        targets.record_success("file:1".into(), v4);
        let mut addresses = [v6, v4];
        targets.sort_last_successful_first(&mut addresses);
        assert_eq!((targets.names(), addresses), (vec!["file:1".into(), "stored:1".into()], [v4, v6]));
    }

    #[test]
    fn an_outage_is_logged_after_three_seconds_and_then_once_a_minute() {
        let mut targets = CandidateAddresses::new("node:1");
        let address = "127.0.0.1:1".parse().unwrap();
        assert!(!targets.record_failure(0) && !targets.record_success("node:1".into(), address));
        let logged: Vec<u64> = (10..100).filter(|second| targets.record_failure(second * 1_000)).collect();
        assert_eq!(logged, [13, 73]);
        assert!(targets.record_success("node:1".into(), address));
    }
}
