//! Limits how long a node may authorize clients with stale ACLs and credentials (core/docs/safety.md, rule
//! 30).
//!
//! ACLs and passwords change through the metadata log, and a node that is partitioned or paused misses those
//! changes. Each node therefore periodically runs a *freshness check*: it requests the last log index of every member
//! of the metadata quorum. Every committed entry is in the logs of a majority. Suppose that this node has
//! published all entries up to the indexes that a majority reported. It then has every entry that was
//! committed when it sent the request:
//!
//! ```text
//! shard 0 ──last log index?──▶ members ──▶ [`FreshnessCheck`]: a majority had no entry beyond those published here
//!                                            └─▶ [`Freshness`], as of the request ◀── read by every shard, for each authorization
//! ```
//! This works without a leader and while the metadata quorum is quiescent. Pure.
//!
//! Invariant: a node considers its metadata fresh only on the basis of its own check, and measures freshness
//! from the time at which it sent the request. Slow replies and process pauses therefore cannot extend the
//! time for which the metadata counts as fresh.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_wal_format::planted::{Bug, is_planted};
use chronik_wal_format::types::{NodeId, PeerId, RaftIndex};

/// Time for which a node keeps authorizing clients after it last confirmed that its metadata was current.
/// After that, it serves only super users. This is therefore also the longest time for which a revoked
/// permission can still be used anywhere in the cluster.
///
/// Elections, node restarts and reconnections take far less time, so a cluster with a working majority
/// rejects no clients.
pub const STALENESS_MAX_MS: u64 = 10_000;

/// Interval between freshness checks. Several can fail within [`STALENESS_MAX_MS`] without affecting clients.
pub const FRESHNESS_CHECK_INTERVAL_MS: u64 = 2_000;

/// Minimum interval between resends of a check's request while a node is rejecting clients. Resending is
/// needed because members that are still forming the quorum do not reply.
const RESEND_INTERVAL_MS: u64 = 50;

/// The value of [`Freshness::fresh_until_ms`] for a node whose metadata cannot be older than that of any other node.
const ALWAYS_FRESH: u64 = u64::MAX;

/// The time until which a node's ACLs and credentials may be used. There is one per node: shard 0 writes it
/// and every shard reads it.
///
/// Times come from a clock that keeps running while the machine is suspended (CLOCK_BOOTTIME).
#[derive(Debug)]
pub struct Freshness {
    /// Whether any listener authenticates or authorizes clients. If none does, no freshness checks are needed.
    is_needed: bool,
    /// The time until which the metadata is fresh; 0 until freshness is first confirmed.
    fresh_until_ms: AtomicU64,
}

impl Default for Freshness {
    /// Returns the value for a node that neither authenticates nor authorizes clients.
    fn default() -> Self {
        Self::new(false)
    }
}

impl Freshness {
    /// Creates the value for a node that has just started.
    #[must_use]
    pub fn new(is_needed: bool) -> Self {
        Self { is_needed, fresh_until_ms: AtomicU64::new(if is_needed { 0 } else { ALWAYS_FRESH }) }
    }

    /// Whether the node must track metadata freshness.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// Whether this node's ACLs and credentials may be used at `now_ms`. Costs one load and one comparison.
    #[must_use]
    pub fn is_fresh(&self, now_ms: u64) -> bool {
        // ORDER: relaxed is sufficient. A shard that sees a new value late only rejects clients for a moment
        // longer.
        now_ms < self.fresh_until_ms.load(Ordering::Relaxed) || is_planted(Bug::RightsOutlived)
    }

    /// Records that every change committed by `as_of_ms` has been published on this node.
    pub fn confirm(&self, as_of_ms: u64) {
        self.fresh_until_ms.store(as_of_ms.saturating_add(STALENESS_MAX_MS), Ordering::Relaxed);
    }

    /// Marks the metadata as always fresh, because no change can be committed without this node.
    pub fn mark_always_fresh(&self) {
        self.fresh_until_ms.store(ALWAYS_FRESH, Ordering::Relaxed);
    }

    /// Whether the metadata is marked as always fresh.
    pub fn is_always_fresh(&self) -> bool {
        self.fresh_until_ms.load(Ordering::Relaxed) == ALWAYS_FRESH
    }
}

/// One round of last-index requests to the members of the metadata quorum, and their replies.
#[derive(Debug)]
pub struct FreshnessCheck {
    /// Distinguishes the replies to this check from those to other checks.
    number: u64,
    started_at_ms: u64,
    resent_at_ms: u64,
    requested_nodes: BTreeSet<NodeId>,
    /// The last log index that each replica reported.
    last_indexes: BTreeMap<PeerId, RaftIndex>,
}

impl FreshnessCheck {
    /// Starts a check. The result for this node's own replica is recorded immediately.
    pub fn new(number: u64, now_ms: u64, own_peer: PeerId, last_index: RaftIndex) -> Self {
        Self {
            number,
            started_at_ms: now_ms,
            resent_at_ms: now_ms,
            requested_nodes: BTreeSet::new(),
            last_indexes: BTreeMap::from([(own_peer, last_index)]),
        }
    }

    /// Returns the number that identifies replies to this check.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns the start time of the check. A successful check proves that the metadata was current at that
    /// time.
    pub fn started_ms(&self) -> u64 {
        self.started_at_ms
    }

    /// Whether the next check is due.
    pub fn is_next_due(&self, now_ms: u64) -> bool {
        now_ms >= self.started_at_ms + FRESHNESS_CHECK_INTERVAL_MS
    }

    /// Records that the request is sent to a node. Returns false if it had already been sent.
    pub fn mark_requested(&mut self, node: NodeId) -> bool {
        self.requested_nodes.insert(node)
    }

    /// Allows the request to be resent to all nodes, unless that was done very recently. The check keeps its
    /// number and start time.
    pub fn allow_resend(&mut self, now_ms: u64) {
        if now_ms >= self.resent_at_ms + RESEND_INTERVAL_MS {
            self.resent_at_ms = now_ms;
            self.requested_nodes.clear();
        }
    }

    /// Allows the request to be resent to a node whose peer connection broke, since the request or the reply
    /// may have been lost.
    pub fn on_disconnect(&mut self, node: NodeId) {
        self.requested_nodes.remove(&node);
    }

    /// Records the last log index reported by a replica.
    pub fn on_last_index(&mut self, number: u64, peer: PeerId, last_index: RaftIndex) {
        if number == self.number {
            // Keep only the first reply. If later replies replaced it, this node might never catch up with a
            // log that keeps growing.
            self.last_indexes.entry(peer).or_insert(last_index);
        }
    }

    /// Whether this replica reported a last index of at most `index`.
    pub fn has_last_index_at_most(&self, peer: PeerId, index: RaftIndex) -> bool {
        self.last_indexes.get(&peer).is_some_and(|last_index| *last_index <= index)
    }
}

#[doc(hidden)]
pub use crate::former::freshness::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_expire_a_fixed_time_after_the_last_confirmation() {
        let freshness = Freshness::new(true);
        assert!(
            !freshness.is_fresh(0) && !freshness.is_fresh(STALENESS_MAX_MS),
            "metadata that was never confirmed must not count as fresh"
        );
        freshness.confirm(5_000);
        assert!(
            freshness.is_fresh(5_000 + STALENESS_MAX_MS - 1) && !freshness.is_fresh(5_000 + STALENESS_MAX_MS)
        );
        freshness.mark_always_fresh();
        assert!(freshness.is_fresh(u64::MAX - 1) && freshness.is_always_fresh());
        assert!(Freshness::new(false).is_fresh(1 << 60), "freshness is not needed without authorization");
    }

    #[test]
    fn replies_count_only_for_their_own_freshness_check() {
        let (own, other, third) = (PeerId(1), PeerId(2), PeerId(3));
        let mut check = FreshnessCheck::new(7, 1_000, own, RaftIndex(5));
        check.on_last_index(6, other, RaftIndex(4));
        assert!(
            !check.has_last_index_at_most(other, RaftIndex(9)),
            "a reply to an earlier survey must be ignored"
        );
        check.on_last_index(7, other, RaftIndex(6));
        assert!(
            !check.has_last_index_at_most(other, RaftIndex(5))
                && check.has_last_index_at_most(other, RaftIndex(6))
        );
        assert!(
            check.has_last_index_at_most(own, RaftIndex(5))
                && !check.has_last_index_at_most(third, RaftIndex(9))
        );
        assert!(
            !check.is_next_due(1_000 + FRESHNESS_CHECK_INTERVAL_MS - 1)
                && check.is_next_due(1_000 + FRESHNESS_CHECK_INTERVAL_MS)
        );
    }

    #[test]
    fn a_repeated_freshness_check_keeps_its_start_time_and_replies() {
        let mut check = FreshnessCheck::new(1, 0, PeerId(1), RaftIndex(0));
        for (now_ms, should_send) in [
            (0, true),
            (RESEND_INTERVAL_MS - 1, false),
            (RESEND_INTERVAL_MS, true),
            (RESEND_INTERVAL_MS + 1, false),
        ] {
            check.allow_resend(now_ms);
            assert_eq!(check.mark_requested(NodeId(2)), should_send, "{now_ms}");
            check.on_last_index(1, PeerId(2), RaftIndex(now_ms));
        }
        assert!(check.started_ms() == 0 && check.has_last_index_at_most(PeerId(2), RaftIndex(0)));
    }

    #[test]
    fn request_is_resent_after_a_broken_connection() {
        let mut check = FreshnessCheck::new(1, 0, PeerId(1), RaftIndex(0));
        assert!(check.mark_requested(NodeId(2)) && !check.mark_requested(NodeId(2)));
        check.on_disconnect(NodeId(2));
        assert!(check.mark_requested(NodeId(2)));
    }
}
