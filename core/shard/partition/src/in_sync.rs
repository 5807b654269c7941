//! The ISR of one partition, as its leader sees it. Stored here, computed in `replication/in_sync.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_wal::types::{NodeId, PeerId, RaftIndex};

/// The lag with which a follower joins the ISR although it lacks committed records. Under steady load, a distant one always does.
const JOIN_LAG_MAX_MS: u64 = 1_000;

/// The leader's record of a follower's progress.
#[derive(Clone, Copy, Debug, Default)]
pub struct Follower {
    /// The last time at which the follower is known to have had the whole log.
    pub caught_up_ms: Option<u64>,
    /// The end of the log at the last check; `last_check_ms` is the time of that check.
    last_check_log_end: RaftIndex,
    last_check_ms: u64,
    /// Whether the follower had the whole log at the last check.
    had_whole_log: bool,
    /// An earlier end of the log that the follower has yet to reach, and the time at which it was the end.
    pending_log_end: Option<(RaftIndex, u64)>,
}

impl Follower {
    /// Creates the record of a follower that is assumed to have been caught up at `at_ms`. `None` means that
    /// it has yet to catch up.
    pub fn caught_up_at(at_ms: Option<u64>) -> Self {
        Self { caught_up_ms: at_ms, ..Self::default() }
    }

    /// Records the follower's matched index and the leader's log end at one check.
    pub fn update(&mut self, matched: RaftIndex, end: RaftIndex, now_ms: u64) {
        // A quiescent group is not checked, so a follower that had the whole log has had it until shortly before this check.
        if std::mem::replace(&mut self.had_whole_log, matched >= end) || matched >= end {
            self.caught_up_ms = Some(now_ms);
        } else if self.last_check_log_end > RaftIndex(0) && matched >= self.last_check_log_end {
            // The follower now has everything that the log held at the previous check, so it counts as caught
            // up as of that check.
            self.caught_up_ms = self.caught_up_ms.max(Some(self.last_check_ms));
        }
        (self.last_check_log_end, self.last_check_ms) = (end, now_ms);
    }

    /// Complements [`Self::update`] for a follower that is always more than one check behind, as under steady load on a slow
    /// network. Reaching an earlier end of the log counts as being caught up at that time, if it is recent or if `is_eligible`.
    /// Internal.
    #[doc(hidden)]
    pub fn track_steady_lag(&mut self, matched: RaftIndex, end: RaftIndex, now_ms: u64, is_eligible: bool) {
        let reached = self.pending_log_end.take_if(|(pending_end, _)| matched >= *pending_end);
        let reached_ms = reached.map(|(_, at_ms)| at_ms);
        self.caught_up_ms = self
            .caught_up_ms
            .max(reached_ms.filter(|at_ms| is_eligible || now_ms <= at_ms + JOIN_LAG_MAX_MS));
        if matched < end {
            self.pending_log_end.get_or_insert((end, now_ms));
        }
    }

    /// Returns whether the lag is short enough to join the ISR. A steady lag is measured as up to twice its length. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn keeps_pace(&self, now_ms: u64) -> bool {
        self.caught_up_ms.is_some_and(|at_ms| now_ms <= at_ms + 2 * JOIN_LAG_MAX_MS)
    }
}

/// The ISR of one partition; empty unless this replica is the leader.
#[derive(Debug, Default)]
pub struct IsrState {
    /// The progress of each follower.
    pub followers: BTreeMap<PeerId, Follower>,
    /// The nodes of the ISR.
    pub nodes: Arc<[NodeId]>,
    /// Number of voters when the ISR was computed.
    pub voter_count: usize,
}

impl IsrState {
    /// Returns the in-sync nodes, in assignment order.
    #[must_use]
    pub fn nodes(&self) -> &Arc<[NodeId]> {
        &self.nodes
    }

    /// Returns the size of the ISR, including the leader.
    #[must_use]
    pub fn count(&self) -> usize {
        self.nodes.len()
    }
}

#[doc(hidden)]
pub use crate::former::in_sync::*;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns for how long a follower has not counted as caught up, after a minute in which it was always `lag_ms` behind.
    fn measured_lag_ms(lag_ms: u64, is_eligible: bool) -> u64 {
        let mut follower = Follower::caught_up_at(Some(0));
        for now_ms in (100..=60_000u64).step_by(100) {
            let (matched, end) = (RaftIndex(now_ms.saturating_sub(lag_ms)), RaftIndex(now_ms));
            follower.update(matched, end, now_ms);
            follower.track_steady_lag(matched, end, now_ms, is_eligible);
        }
        60_000 - follower.caught_up_ms.unwrap()
    }

    #[test]
    fn a_steady_lag_does_not_add_up() {
        for lag_ms in [100, 200, 3_000, 12_000] {
            assert!((lag_ms..=2 * lag_ms).contains(&measured_lag_ms(lag_ms, true)), "{lag_ms}");
        }
        assert!(measured_lag_ms(JOIN_LAG_MAX_MS, false) <= 2 * JOIN_LAG_MAX_MS);
        assert_eq!(measured_lag_ms(3_000, false), 60_000);
    }
}
