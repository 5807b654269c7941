//! Decides which of a partition's files are deleted, and when. Does no I/O.
//!
//! ```text
//!   the log start moves ──▶ its WAL write is in flight ──▶ durable ──▶ the deletion is ready ──▶ running ──▶ done
//! ```
//! A *reset* deletes all files of a log, which then continues at a new start. The files are *held*, that is,
//! not written to, from the first of these steps to the last.
//!
//! ORDER: files are deleted only up to the log start in the Raft group's durable state. If recovery found
//! fewer entries than that state implies, it would report corruption.
//!
//! Invariant: files are held until the deletion for the **newest** reset is done. Several resets can be
//! pending: a follower with a slow disk may receive a new metadata image while it is still deleting its files
//! for the previous image. Entries written to the files between the two resets would be lost. They would be
//! evicted from the tail, and possibly from the WAL, and the second reset would then delete them from the
//! files.

use std::collections::BTreeMap;

use chronik_wal::entry::LogStart;
use chronik_wal::types::{RaftGroupId, RaftIndex, WalWriteNumber};

/// The part of a partition's files to delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// The segments wholly below this log start, which is durable.
    Below(LogStart),
    /// All files: the log is reset to this start.
    All(LogStart),
}

/// The pending deletions of a shard's partitions.
#[derive(Debug, Default)]
pub struct DeletionPlan {
    /// Deletions that wait for the WAL write that makes their log start durable.
    by_wal_write: BTreeMap<WalWriteNumber, Vec<(RaftGroupId, Deletion)>>,
    /// Deletions that may start now.
    ready: BTreeMap<RaftGroupId, Deletion>,
    /// Deletions in progress.
    running: BTreeMap<RaftGroupId, Deletion>,
    /// Partitions whose files are about to be reset, with the index of the newest reset. Their files are not
    /// written until it is done.
    pending_resets: BTreeMap<RaftGroupId, RaftIndex>,
}

impl DeletionPlan {
    /// Stops writes to a Raft group's files. They are obsolete, because the log is reset to continue after
    /// index `log_start_index`.
    pub fn begin_reset(&mut self, group: RaftGroupId, log_start_index: RaftIndex) {
        let newest = self.pending_resets.entry(group).or_default();
        *newest = log_start_index.max(*newest);
    }

    /// Returns whether the Raft group's files are about to be reset.
    pub fn has_pending_reset(&self, group: RaftGroupId) -> bool {
        self.pending_resets.contains_key(&group)
    }

    /// Returns whether a pending deletion blocks writes to the Raft group's files.
    pub fn blocks_writes(&self, group: RaftGroupId) -> bool {
        self.has_pending_reset(group) || self.ready.contains_key(&group)
    }

    /// Schedules a deletion for when WAL write `write_number` is durable.
    pub fn schedule_after(&mut self, write_number: WalWriteNumber, group: RaftGroupId, deletion: Deletion) {
        self.by_wal_write.entry(write_number).or_default().push((group, deletion));
    }

    /// Schedules a deletion that may start immediately.
    pub fn schedule_now(&mut self, group: RaftGroupId, deletion: Deletion) {
        if self.is_still_needed(group, deletion) {
            self.ready.insert(group, deletion);
        }
    }

    /// Marks as ready the deletions that waited for WAL writes up to `write_number`.
    pub fn on_wal_durable(&mut self, write_number: WalWriteNumber) {
        while let Some(entry) = self.by_wal_write.first_entry()
            && *entry.key() <= write_number
        {
            entry.remove().into_iter().for_each(|(group, deletion)| self.schedule_now(group, deletion));
        }
    }

    /// Returns the Raft groups that have a deletion ready.
    pub fn ready(&self) -> Vec<RaftGroupId> {
        self.ready.keys().copied().collect()
    }

    /// Takes the Raft group's ready deletion.
    pub fn take(&mut self, group: RaftGroupId) -> Option<Deletion> {
        let deletion = self.ready.remove(&group)?;
        self.is_still_needed(group, deletion).then_some(deletion)
    }

    /// Records that a deletion has started.
    pub fn mark_running(&mut self, group: RaftGroupId, deletion: Deletion) {
        self.running.insert(group, deletion);
    }

    /// Records that the Raft group's deletion has finished. Returns true if that completed a reset, so the
    /// files may be written again.
    pub fn mark_done(&mut self, group: RaftGroupId) -> bool {
        let Some(Deletion::All(start)) = self.running.remove(&group) else { return false };
        let completes_reset = self.pending_resets.get(&group).is_some_and(|newest| *newest <= start.index);
        if completes_reset {
            self.pending_resets.remove(&group);
        }
        completes_reset
    }

    /// Reschedules the Raft group's deletion, which failed without changing anything.
    pub fn mark_failed(&mut self, group: RaftGroupId) {
        if let Some(deletion) = self.running.remove(&group)
            && !self.ready.contains_key(&group)
        {
            self.schedule_now(group, deletion);
        }
    }

    /// Drops all state of a removed replica. A new replica of the same Raft group may be created later, with
    /// its own files.
    pub fn forget(&mut self, group: RaftGroupId) {
        self.ready.remove(&group);
        self.running.remove(&group);
        self.pending_resets.remove(&group);
        self.by_wal_write.values_mut().for_each(|deletions| deletions.retain(|(other, _)| *other != group));
    }

    /// Returns whether a deletion should still run. While files are held, only the deletion for the newest
    /// reset should.
    fn is_still_needed(&self, group: RaftGroupId, deletion: Deletion) -> bool {
        self.pending_resets.get(&group).is_none_or(|newest| match deletion {
            Deletion::Below(_) => false,
            Deletion::All(start) => start.index >= *newest,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: RaftGroupId = RaftGroupId(7);

    fn start(index: u64) -> LogStart {
        LogStart { index: RaftIndex(index), ..LogStart::default() }
    }

    fn all(index: u64) -> Deletion {
        Deletion::All(start(index))
    }

    fn below(index: u64) -> Deletion {
        Deletion::Below(start(index))
    }

    /// Starts the ready deletion and returns it.
    fn begin(plan: &mut DeletionPlan) -> Option<Deletion> {
        let deletion = plan.take(GROUP)?;
        plan.mark_running(GROUP, deletion);
        Some(deletion)
    }

    #[test]
    fn nothing_is_deleted_before_its_wal_write_is_durable() {
        let mut plan = DeletionPlan::default();
        plan.schedule_after(WalWriteNumber(3), GROUP, below(5));
        plan.on_wal_durable(WalWriteNumber(2));
        assert_eq!(plan.take(GROUP), None);
        plan.on_wal_durable(WalWriteNumber(3));
        assert_eq!((plan.ready(), plan.take(GROUP)), (vec![GROUP], Some(below(5))));
    }

    #[test]
    fn files_are_held_until_the_newest_reset_is_done() {
        let mut plan = DeletionPlan::default();
        plan.begin_reset(GROUP, RaftIndex(12));
        plan.schedule_after(WalWriteNumber(1), GROUP, all(12));
        plan.on_wal_durable(WalWriteNumber(1));
        assert_eq!(begin(&mut plan), Some(all(12)));
        plan.begin_reset(GROUP, RaftIndex(22));
        assert!(!plan.mark_done(GROUP), "another reset is pending");
        assert!(plan.has_pending_reset(GROUP) && plan.blocks_writes(GROUP));
        plan.schedule_after(WalWriteNumber(2), GROUP, all(22));
        plan.on_wal_durable(WalWriteNumber(2));
        assert_eq!(begin(&mut plan), Some(all(22)));
        assert!(plan.mark_done(GROUP));
        assert!(!plan.has_pending_reset(GROUP) && !plan.blocks_writes(GROUP));
    }

    #[test]
    fn deletions_superseded_by_a_newer_reset_are_skipped() {
        let mut plan = DeletionPlan::default();
        plan.schedule_now(GROUP, below(3));
        plan.begin_reset(GROUP, RaftIndex(12));
        assert_eq!(plan.take(GROUP), None, "the reset deletes all files");
        plan.schedule_now(GROUP, all(12));
        plan.begin_reset(GROUP, RaftIndex(22));
        assert_eq!(plan.take(GROUP), None, "a newer reset supersedes this deletion");
        plan.schedule_now(GROUP, all(22));
        plan.schedule_now(GROUP, below(22));
        assert_eq!(plan.take(GROUP), Some(all(22)), "a smaller deletion does not replace the reset");
    }

    #[test]
    fn failed_deletion_is_retried_up_to_the_durable_log_start() {
        let mut plan = DeletionPlan::default();
        plan.schedule_now(GROUP, below(3));
        assert_eq!(begin(&mut plan), Some(below(3)));
        plan.mark_failed(GROUP);
        assert_eq!(begin(&mut plan), Some(below(3)));
        plan.schedule_now(GROUP, below(9));
        plan.mark_failed(GROUP);
        assert_eq!(begin(&mut plan), Some(below(9)), "a newer deletion replaces the failed one");
        assert!(!plan.mark_done(GROUP));
        plan.begin_reset(GROUP, RaftIndex(12));
        plan.schedule_now(GROUP, all(12));
        assert_eq!(begin(&mut plan), Some(all(12)));
        plan.begin_reset(GROUP, RaftIndex(22));
        plan.mark_failed(GROUP);
        assert_eq!(plan.take(GROUP), None, "the newer reset is not durable yet");
    }

    #[test]
    fn removed_partition_leaves_no_pending_deletion() {
        let mut plan = DeletionPlan::default();
        plan.begin_reset(GROUP, RaftIndex(12));
        plan.schedule_after(WalWriteNumber(1), GROUP, all(12));
        plan.schedule_after(WalWriteNumber(1), RaftGroupId(8), all(1));
        plan.forget(GROUP);
        plan.on_wal_durable(WalWriteNumber(1));
        assert!(!plan.blocks_writes(GROUP));
        assert_eq!((plan.take(GROUP), plan.take(RaftGroupId(8))), (None, Some(all(1))));
    }
}
