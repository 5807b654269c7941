//! Remembers responses to forwarded requests that did not change the metadata, so that duplicates get the
//! same response.
//!
//! A node resends a request if it gets no response for a while, so a controller that was suspended can
//! receive both copies at once. A request that changed something is recognized by its id in the metadata log
//! (core/docs/safety.md, rule 21). A rejected request is not recorded in that log. Without this module, its
//! duplicate could succeed just after the client received the rejection.
//!
//! Runs on shard 0 with the controller, and does no I/O. Invariants: the remembered responses are bounded in
//! number and age. The responses are dropped when leadership is lost, because the next leader evaluates any
//! resent request from scratch.

use std::collections::VecDeque;

use bytes::Bytes;
use chronik_wal::types::NodeId;

/// Maximum number of remembered responses: enough for several seconds of rejected requests.
const REMEMBERED_MAX: usize = 1_000;

/// Maximum total size of the remembered responses.
const REMEMBERED_BYTES_MAX: usize = 4 << 20;

/// Time for which a response is remembered. A duplicate arrives well within this time, because it was sent
/// before the response arrived, over the same peer connection as the original.
const REMEMBERED_MS: u64 = 30_000;

#[derive(Debug)]
struct Refusal {
    node: NodeId,
    ask: u64,
    at_ms: u64,
    body: Bytes,
}

/// The encoded responses to requests that changed nothing, oldest first.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    recent: VecDeque<Refusal>,
    bytes: usize,
}

impl Refusals {
    /// Remembers the response to request `ask` of `node`. Returns how many responses this evicts early.
    pub(super) fn note(&mut self, node: NodeId, ask: u64, body: Bytes, now_ms: u64) -> usize {
        self.forget(now_ms);
        self.bytes += body.len();
        self.recent.push_back(Refusal { node, ask, at_ms: now_ms, body });
        let before = self.recent.len();
        self.forget(now_ms);
        before - self.recent.len()
    }

    /// Returns the remembered response to request `ask` of `node`.
    pub(super) fn find(&mut self, node: NodeId, ask: u64, now_ms: u64) -> Option<Bytes> {
        self.forget(now_ms);
        let told = self.recent.iter().find(|told| told.node == node && told.ask == ask)?;
        Some(told.body.clone())
    }

    /// Drops expired responses, and the oldest ones while a limit is exceeded.
    fn forget(&mut self, now_ms: u64) {
        while self.recent.front().is_some_and(|oldest| oldest.at_ms + REMEMBERED_MS < now_ms)
            || self.recent.len() > REMEMBERED_MAX
            || self.bytes > REMEMBERED_BYTES_MAX
        {
            let gone = self.recent.pop_front();
            self.bytes -= gone.map_or(0, |gone| gone.body.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    #[test]
    fn response_is_found_by_node_and_id_until_it_expires() {
        let mut refusals = Refusals::default();
        refusals.note(NODE, 7, Bytes::from_static(b"one"), 1_000);
        refusals.note(OTHER, 7, Bytes::from_static(b"other"), 20_000);
        assert_eq!(refusals.find(NODE, 7, 31_000).as_deref(), Some(&b"one"[..]));
        assert_eq!(refusals.find(OTHER, 7, 31_000).as_deref(), Some(&b"other"[..]));
        assert_eq!(refusals.find(OTHER, 8, 31_000), None);
        assert_eq!(refusals.find(NODE, 7, 31_001), None);
        assert_eq!(refusals.find(OTHER, 7, 31_001).as_deref(), Some(&b"other"[..]));
    }

    #[test]
    fn oldest_response_is_evicted_at_the_limits() {
        let mut refusals = Refusals::default();
        let last = REMEMBERED_MAX as u64;
        (0..=last).for_each(|ask| {
            assert_eq!(refusals.note(NODE, ask, Bytes::from_static(b"no"), 0), usize::from(ask == last))
        });
        assert_eq!(refusals.find(NODE, 0, 0), None);
        assert!(refusals.find(NODE, 1, 0).is_some() && refusals.find(NODE, last, 0).is_some());
        refusals.note(NODE, last + 1, Bytes::from(vec![0; REMEMBERED_BYTES_MAX]), 0);
        assert_eq!((refusals.find(NODE, last, 0), refusals.recent.len()), (None, 1));
        refusals.note(NODE, last + 2, Bytes::from(vec![0; REMEMBERED_BYTES_MAX + 1]), 0);
        assert_eq!(
            (refusals.recent.len(), refusals.bytes),
            (0, 0),
            "a response above the size limit is not remembered"
        );
    }
}
