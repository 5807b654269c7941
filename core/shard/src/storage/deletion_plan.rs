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
pub(super) enum Deletion {
    /// The segments wholly below this log start, which is durable.
    Below(LogStart),
    /// All files: the log is reset to this start.
    All(LogStart),
}

/// The pending deletions of a shard's partitions.
#[derive(Debug, Default)]
pub(super) struct DeletionPlan {
    /// Deletions that wait for the WAL write that makes their log start durable.
    by_wal_write: BTreeMap<WalWriteNumber, Vec<(RaftGroupId, Deletion)>>,
    /// Deletions that may start now.
    ready: BTreeMap<RaftGroupId, Deletion>,
    /// Deletions in progress.
    running: BTreeMap<RaftGroupId, Deletion>,
    /// Partitions whose files are about to be reset, with the index of the newest reset. Their files are not
    /// written until it is done.
    held: BTreeMap<RaftGroupId, RaftIndex>,
}

impl DeletionPlan {
    /// Stops writes to a Raft group's files. They are obsolete, because the log is reset to continue after
    /// index `log_start_index`.
    pub(super) fn hold(&mut self, group: RaftGroupId, log_start_index: RaftIndex) {
        let newest = self.held.entry(group).or_default();
        *newest = log_start_index.max(*newest);
    }

    /// Returns whether the Raft group's files are about to be reset.
    pub(super) fn is_held(&self, group: RaftGroupId) -> bool {
        self.held.contains_key(&group)
    }

    /// Returns whether a pending deletion blocks writes to the Raft group's files.
    pub(super) fn blocks_writes(&self, group: RaftGroupId) -> bool {
        self.is_held(group) || self.ready.contains_key(&group)
    }

    /// Schedules a deletion for when WAL write `write_number` is durable.
    pub(super) fn schedule_after(
        &mut self,
        write_number: WalWriteNumber,
        group: RaftGroupId,
        drop: Deletion,
    ) {
        self.by_wal_write.entry(write_number).or_default().push((group, drop));
    }

    /// Schedules a deletion that may start immediately.
    pub(super) fn schedule_now(&mut self, group: RaftGroupId, drop: Deletion) {
        if self.is_wanted(group, drop) {
            self.ready.insert(group, drop);
        }
    }

    /// Marks as ready the deletions that waited for WAL writes up to `write_number`.
    pub(super) fn on_wal_durable(&mut self, write_number: WalWriteNumber) {
        while let Some(entry) = self.by_wal_write.first_entry()
            && *entry.key() <= write_number
        {
            entry.remove().into_iter().for_each(|(group, drop)| self.schedule_now(group, drop));
        }
    }

    /// Returns the Raft groups that have a deletion ready.
    pub(super) fn ready(&self) -> Vec<RaftGroupId> {
        self.ready.keys().copied().collect()
    }

    /// Takes the Raft group's ready deletion.
    pub(super) fn take(&mut self, group: RaftGroupId) -> Option<Deletion> {
        let drop = self.ready.remove(&group)?;
        self.is_wanted(group, drop).then_some(drop)
    }

    /// Records that a deletion has started.
    pub(super) fn mark_running(&mut self, group: RaftGroupId, drop: Deletion) {
        self.running.insert(group, drop);
    }

    /// Records that the Raft group's deletion has finished. Returns true if that completed a reset, so the
    /// files may be written again.
    pub(super) fn done(&mut self, group: RaftGroupId) -> bool {
        let Some(Deletion::All(start)) = self.running.remove(&group) else { return false };
        let ends_hold = self.held.get(&group).is_some_and(|newest| *newest <= start.index);
        if ends_hold {
            self.held.remove(&group);
        }
        ends_hold
    }

    /// Reschedules the Raft group's deletion, which failed without changing anything.
    pub(super) fn failed(&mut self, group: RaftGroupId) {
        if let Some(drop) = self.running.remove(&group)
            && !self.ready.contains_key(&group)
        {
            self.schedule_now(group, drop);
        }
    }

    /// Drops all state of a removed replica. A new replica of the same Raft group may be created later, with
    /// its own files.
    pub(super) fn forget(&mut self, group: RaftGroupId) {
        self.ready.remove(&group);
        self.running.remove(&group);
        self.held.remove(&group);
        self.by_wal_write.values_mut().for_each(|drops| drops.retain(|(other, _)| *other != group));
    }

    /// Returns whether a deletion should still run. While files are held, only the deletion for the newest
    /// reset should.
    fn is_wanted(&self, group: RaftGroupId, drop: Deletion) -> bool {
        self.held.get(&group).is_none_or(|newest| match drop {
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
    fn begin(drops: &mut DeletionPlan) -> Option<Deletion> {
        let drop = drops.take(GROUP)?;
        drops.mark_running(GROUP, drop);
        Some(drop)
    }

    #[test]
    fn nothing_is_deleted_before_its_wal_write_is_durable() {
        let mut drops = DeletionPlan::default();
        drops.schedule_after(WalWriteNumber(3), GROUP, below(5));
        drops.on_wal_durable(WalWriteNumber(2));
        assert_eq!(drops.take(GROUP), None);
        drops.on_wal_durable(WalWriteNumber(3));
        assert_eq!((drops.ready(), drops.take(GROUP)), (vec![GROUP], Some(below(5))));
    }

    #[test]
    fn files_are_held_until_the_newest_reset_is_done() {
        let mut drops = DeletionPlan::default();
        drops.hold(GROUP, RaftIndex(12));
        drops.schedule_after(WalWriteNumber(1), GROUP, all(12));
        drops.on_wal_durable(WalWriteNumber(1));
        assert_eq!(begin(&mut drops), Some(all(12)));
        drops.hold(GROUP, RaftIndex(22));
        assert!(!drops.done(GROUP), "another reset is pending");
        assert!(drops.is_held(GROUP) && drops.blocks_writes(GROUP));
        drops.schedule_after(WalWriteNumber(2), GROUP, all(22));
        drops.on_wal_durable(WalWriteNumber(2));
        assert_eq!(begin(&mut drops), Some(all(22)));
        assert!(drops.done(GROUP));
        assert!(!drops.is_held(GROUP) && !drops.blocks_writes(GROUP));
    }

    #[test]
    fn deletions_superseded_by_a_newer_reset_are_skipped() {
        let mut drops = DeletionPlan::default();
        drops.schedule_now(GROUP, below(3));
        drops.hold(GROUP, RaftIndex(12));
        assert_eq!(drops.take(GROUP), None, "the reset deletes all files");
        drops.schedule_now(GROUP, all(12));
        drops.hold(GROUP, RaftIndex(22));
        assert_eq!(drops.take(GROUP), None, "a newer reset supersedes this deletion");
        drops.schedule_now(GROUP, all(22));
        drops.schedule_now(GROUP, below(22));
        assert_eq!(drops.take(GROUP), Some(all(22)), "a smaller deletion does not replace the reset");
    }

    #[test]
    fn failed_deletion_is_retried_up_to_the_durable_log_start() {
        let mut drops = DeletionPlan::default();
        drops.schedule_now(GROUP, below(3));
        assert_eq!(begin(&mut drops), Some(below(3)));
        drops.failed(GROUP);
        assert_eq!(begin(&mut drops), Some(below(3)));
        drops.schedule_now(GROUP, below(9));
        drops.failed(GROUP);
        assert_eq!(begin(&mut drops), Some(below(9)), "a newer deletion replaces the failed one");
        assert!(!drops.done(GROUP));
        drops.hold(GROUP, RaftIndex(12));
        drops.schedule_now(GROUP, all(12));
        assert_eq!(begin(&mut drops), Some(all(12)));
        drops.hold(GROUP, RaftIndex(22));
        drops.failed(GROUP);
        assert_eq!(drops.take(GROUP), None, "the newer reset is not durable yet");
    }

    #[test]
    fn removed_partition_leaves_no_pending_deletion() {
        let mut drops = DeletionPlan::default();
        drops.hold(GROUP, RaftIndex(12));
        drops.schedule_after(WalWriteNumber(1), GROUP, all(12));
        drops.schedule_after(WalWriteNumber(1), RaftGroupId(8), all(1));
        drops.forget(GROUP);
        drops.on_wal_durable(WalWriteNumber(1));
        assert!(!drops.blocks_writes(GROUP));
        assert_eq!((drops.take(GROUP), drops.take(RaftGroupId(8))), (None, Some(all(1))));
    }
}
