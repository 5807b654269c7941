//! The addresses at which a link looks for its node, in order, and the warning when none of them works. Pure;
//! owned by the link.
//!
//! Invariant: the address that worked last is tried first, so its failure is known without waiting for others.

use std::net::SocketAddr;

use super::DownReason;

/// A node that is unreachable for a shorter time is not logged: a restart or a start takes about so long.
const WARN_AFTER_MS: u64 = 3_000;
/// Time between two warnings about the same node.
const WARN_EVERY_MS: u64 = 60_000;

/// Where a node is looked for.
#[derive(Debug)]
pub(super) struct Targets {
    /// `host:port` by the metadata, or as the node has given it.
    pub(super) address: String,
    /// `host:port` by the node file.
    pub(super) alternative: Option<String>,
    worked: Option<(String, SocketAddr)>,
    /// When the next warning is due, and whether one was logged; none while the node is reachable.
    outage: Option<(u64, bool)>,
}

impl Targets {
    pub(super) fn new(address: &str) -> Self {
        Self { address: address.to_owned(), alternative: None, worked: None, outage: None }
    }

    /// The names to try, each once.
    pub(super) fn names(&self) -> Vec<String> {
        let alternative = self.alternative.iter().filter(|name| **name != self.address);
        let mut names: Vec<String> = [&self.address].into_iter().chain(alternative).cloned().collect();
        names.sort_by_key(|name| self.worked.as_ref().is_none_or(|(worked, _)| worked != name));
        names
    }

    /// Moves the address that worked last to the front.
    pub(super) fn order(&self, addresses: &mut [SocketAddr]) {
        addresses.sort_by_key(|address| self.worked.as_ref().is_none_or(|(_, worked)| worked != address));
    }

    /// Notes a connection. Returns whether a warning has said that the node is unreachable.
    pub(super) fn reached(&mut self, name: String, address: SocketAddr) -> bool {
        self.worked = Some((name, address));
        self.outage.take().is_some_and(|(_, has_warned)| has_warned)
    }

    /// Notes that every address has failed. Returns whether a warning is due.
    pub(super) fn missed(&mut self, now_ms: u64) -> bool {
        let (due_ms, _) = *self.outage.get_or_insert((now_ms + WARN_AFTER_MS, false));
        if due_ms <= now_ms {
            self.outage = Some((now_ms + WARN_EVERY_MS, true));
        }
        due_ms <= now_ms
    }
}

/// A failed attempt to connect.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) name: String,
    /// None if the name was not resolved.
    pub(super) address: Option<SocketAddr>,
    pub(super) reason: DownReason,
}

impl std::fmt::Display for Failure {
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
        let mut targets = Targets::new("stored:1");
        targets.alternative = Some("stored:1".into());
        assert_eq!(targets.names(), ["stored:1"]);
        targets.alternative = Some("file:1".into());
        assert_eq!(targets.names(), ["stored:1", "file:1"]);
        targets.reached("file:1".into(), v4);
        let mut addresses = [v6, v4];
        targets.order(&mut addresses);
        assert_eq!((targets.names(), addresses), (vec!["file:1".into(), "stored:1".into()], [v4, v6]));
    }

    #[test]
    fn an_outage_is_logged_after_three_seconds_and_then_once_a_minute() {
        let mut targets = Targets::new("node:1");
        let address = "127.0.0.1:1".parse().unwrap();
        assert!(!targets.missed(0) && !targets.reached("node:1".into(), address));
        let logged: Vec<u64> = (10..100).filter(|second| targets.missed(second * 1_000)).collect();
        assert_eq!(logged, [13, 73]);
        assert!(targets.reached("node:1".into(), address));
    }
}
