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
const ENTRIES_MAX: usize = 1_000;

/// Maximum total size of the remembered responses.
const CACHED_BYTES_MAX: usize = 4 << 20;

/// Time for which a response is remembered. A duplicate arrives well within this time, because it was sent
/// before the response arrived, over the same peer connection as the original.
const TTL_MS: u64 = 30_000;

#[derive(Debug)]
struct CachedResponse {
    node: NodeId,
    request_id: u64,
    at_ms: u64,
    body: Bytes,
}

/// The encoded responses to requests that changed nothing, oldest first.
#[derive(Debug, Default)]
pub(super) struct ResponseCache {
    recent: VecDeque<CachedResponse>,
    bytes: usize,
}

impl ResponseCache {
    /// Remembers the response to request `request_id` of `node`. Returns how many responses this evicts early.
    pub(super) fn insert(&mut self, node: NodeId, request_id: u64, body: Bytes, now_ms: u64) -> usize {
        self.evict(now_ms);
        self.bytes += body.len();
        self.recent.push_back(CachedResponse { node, request_id, at_ms: now_ms, body });
        let before = self.recent.len();
        self.evict(now_ms);
        before - self.recent.len()
    }

    /// Returns the remembered response to request `request_id` of `node`.
    pub(super) fn find(&mut self, node: NodeId, request_id: u64, now_ms: u64) -> Option<Bytes> {
        self.evict(now_ms);
        let cached =
            self.recent.iter().find(|cached| cached.node == node && cached.request_id == request_id)?;
        Some(cached.body.clone())
    }

    /// Drops expired responses, and the oldest ones while a limit is exceeded.
    fn evict(&mut self, now_ms: u64) {
        while self.recent.front().is_some_and(|oldest| oldest.at_ms + TTL_MS < now_ms)
            || self.recent.len() > ENTRIES_MAX
            || self.bytes > CACHED_BYTES_MAX
        {
            let evicted = self.recent.pop_front();
            self.bytes -= evicted.map_or(0, |evicted| evicted.body.len());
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
        let mut cache = ResponseCache::default();
        cache.insert(NODE, 7, Bytes::from_static(b"one"), 1_000);
        cache.insert(OTHER, 7, Bytes::from_static(b"other"), 20_000);
        assert_eq!(cache.find(NODE, 7, 31_000).as_deref(), Some(&b"one"[..]));
        assert_eq!(cache.find(OTHER, 7, 31_000).as_deref(), Some(&b"other"[..]));
        assert_eq!(cache.find(OTHER, 8, 31_000), None);
        assert_eq!(cache.find(NODE, 7, 31_001), None);
        assert_eq!(cache.find(OTHER, 7, 31_001).as_deref(), Some(&b"other"[..]));
    }

    #[test]
    fn oldest_response_is_evicted_at_the_limits() {
        let mut cache = ResponseCache::default();
        let last = ENTRIES_MAX as u64;
        (0..=last).for_each(|request_id| {
            assert_eq!(
                cache.insert(NODE, request_id, Bytes::from_static(b"no"), 0),
                usize::from(request_id == last)
            )
        });
        assert_eq!(cache.find(NODE, 0, 0), None);
        assert!(cache.find(NODE, 1, 0).is_some() && cache.find(NODE, last, 0).is_some());
        cache.insert(NODE, last + 1, Bytes::from(vec![0; CACHED_BYTES_MAX]), 0);
        assert_eq!((cache.find(NODE, last, 0), cache.recent.len()), (None, 1));
        cache.insert(NODE, last + 2, Bytes::from(vec![0; CACHED_BYTES_MAX + 1]), 0);
        assert_eq!(
            (cache.recent.len(), cache.bytes),
            (0, 0),
            "a response above the size limit is not remembered"
        );
    }
}
