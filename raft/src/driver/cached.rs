//! Tracks, on a leader, which entries its voters hold in their write caches (core/docs/safety.md, rule 33).
//! Part of the [`Driver`].
//!
//! Invariant: a report of cached entries is not a Raft acknowledgement. It never advances a follower's
//! `matched` index or the commit index. It only lets the leader send further appends.

use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{PeerId, RaftGroupId, RaftIndex, Term};
use raft::ProgressState;

use super::Driver;
use crate::group::Group;
use crate::leadership::Leadership;

impl Driver {
    /// Records a follower's report that its log up to the entry `(index, term)` would survive a crash of its
    /// process. Ignored unless this replica leads in that term.
    pub fn on_write_cache_report(&mut self, from: PeerId, group: RaftGroupId, index: RaftIndex, term: Term) {
        let Some(slot) = self.slot_of(group) else { return };
        let group = self.group_at(slot);
        let Leadership::Leader { term: own_term } = group.leadership() else { return };
        let is_own_entry = term == own_term && index <= group.last_index();
        if from == group.peer || !(is_own_entry || is_planted(Bug::CachedInOldTerm)) {
            return;
        }
        let may_send = !group.is_member_throttled(from) && !group.backpressured_peers.contains(&from);
        let Some(progress) = group.node.raft.mut_prs().get_mut(from.0) else { return };
        // Free the follower's in-flight window here. If it were freed only by acknowledgements, which wait
        // for a sync, replication would be too slow.
        let is_replicating = progress.state == ProgressState::Replicate;
        let was_full = is_replicating && progress.ins.full();
        if is_replicating {
            progress.ins.free_to(index.0);
        }
        let is_window_freed = was_full && !progress.ins.full();
        if is_planted(Bug::CachedCountsAsMatched) {
            progress.maybe_update(index.0);
        }
        match group.write_cache_indexes.iter_mut().find(|(peer, _)| *peer == from) {
            Some((_, cached_index)) => *cached_index = index.max(*cached_index),
            None => group.write_cache_indexes.push((from, index)),
        }
        if is_window_freed && may_send {
            group.flush_proposals();
            group.node.raft.send_append(from.0);
            self.mark_dirty(slot);
        }
    }

    /// Returns the index up to which every voter holds the log on disk or in its write cache. `own_cached_index` is the
    /// index up to which this replica holds it. Returns `None` if this replica does not lead, or while some
    /// voter would recover an outdated membership if it restarted.
    #[must_use]
    pub fn min_durable_or_cached_index(
        &self,
        group: RaftGroupId,
        own_cached_index: RaftIndex,
    ) -> Option<RaftIndex> {
        let group = self.group(group)?;
        let (raft, configuration) = (&group.node.raft, &group.storage().configuration);
        let mut members_stable_index = group.stable_membership_index?;
        if is_planted(Bug::EarlyAfterChange) {
            members_stable_index = RaftIndex(0);
        } else if raft.has_pending_conf() || !configuration.voters_outgoing.is_empty() {
            return None;
        }
        let replicated_index_of = |voter: &u64| {
            let matched = RaftIndex(raft.prs().get(*voter)?.matched);
            let reported =
                group.write_cache_indexes.iter().find(|(peer, _)| peer.0 == *voter).map(|(_, index)| *index);
            let cached = if *voter == group.peer.0 { own_cached_index } else { reported.unwrap_or_default() };
            (matched >= members_stable_index).then_some(matched.max(cached))
        };
        let replicated_indexes = configuration.voters.iter().map(replicated_index_of);
        if is_planted(Bug::EarlyByMajority) {
            let mut replicated_indexes: Vec<_> = replicated_indexes.collect();
            replicated_indexes.sort_unstable();
            return replicated_indexes[(replicated_indexes.len() - 1) / 2];
        }
        // `None` sorts before every index, so one `None` makes the result `None`.
        replicated_indexes.min()?
    }
}

impl Group {
    /// Sets `stable_membership_index` to the index of the first entry after an election or a membership change.
    /// That entry reaches each voter together with a commit index that covers all membership changes so far.
    /// A voter that has synced the entry therefore recovers the current membership.
    pub(super) fn update_members_stable_index(&mut self) {
        if self.stable_membership_index.is_none() && matches!(self.leadership(), Leadership::Leader { .. }) {
            self.stable_membership_index = Some(self.last_index().next());
        }
    }
}
