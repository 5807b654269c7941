//! Deletes partition files: segments below the log start, all files of a log that goes on elsewhere, all
//! files of a removed replica.
//!
//! The group's durable state says so first, then files are deleted (`deletion_plan.rs`). Two logs go on
//! elsewhere: the metadata log at a new image, and a follower's log at a snapshot. Every other log loses
//! whole segments, as far as its log start has passed them.

use chronik_raft::driver::{Compacted, Installed};
use chronik_wal::entry::LogStart;
use chronik_wal::partition::{FileDone, FileJob, FileLimits, FilesError, PartitionIdentity, PartitionLog};
use chronik_wal::types::{KafkaOffset, RaftGroupId, RaftIndex, TurnNumber};
use uuid::Uuid;

use super::Storage;
use super::deletion_plan::Deletion;
use crate::shard::context::ShardContext;
use crate::shard::partition::Partition;
use crate::shard::{Job, JobOwner};

impl Storage {
    /// The log of a partition starts at `offset` now. Raft's log start follows as far as whole segments can
    /// be deleted; the offset itself is kept in the group's state, so that it outlives the entry that set it.
    pub(crate) fn log_start_moved(
        &self,
        context: &mut ShardContext,
        group: RaftGroupId,
        offset: KafkaOffset,
    ) {
        let Some(partition) = context.partitions.get(&group) else { return };
        let begins = context.driver.log_start(group).unwrap_or_default();
        let start = self.new_file_start(context, group).unwrap_or(LogStart { offset, ..begins });
        let producers = self.start_state(context, partition, start.base_offset);
        context.driver.compact_to(group, start, producers);
    }

    /// An image takes the place of the metadata log before the entry at `at`, which starts at `offset`.
    pub(crate) fn metadata_image_made(
        &mut self,
        context: &mut ShardContext,
        image: Vec<u8>,
        offset: KafkaOffset,
        at: RaftIndex,
    ) {
        let group = RaftGroupId::METADATA;
        let index = RaftIndex(at.0 - 1);
        let term = context.driver.term(group, index).unwrap_or_default();
        self.deletions.hold(group, index);
        let start = LogStart { index, term, offset, base_offset: offset };
        context.driver.compact_to(group, start, image.into());
    }

    /// A snapshot took the place of a replica's whole log.
    ///
    /// ORDER: the files are obsolete at once, but they are deleted only when the turn that says so is
    /// durable.
    pub(crate) fn snapshot_installed(&mut self, installed: &Installed) {
        let Installed { group, log_start, turn, .. } = installed;
        self.deletions.hold(*group, log_start.index);
        self.deletions.after(*turn, *group, Deletion::All(*log_start));
    }

    /// The group's state with a new log start is on its way to the disk.
    pub(crate) fn log_start_written(&mut self, compacted: &Compacted) {
        let deletion = match compacted.group {
            RaftGroupId::METADATA => Deletion::All(compacted.log_start),
            _ => Deletion::Below(compacted.log_start),
        };
        self.deletions.after(compacted.turn, compacted.group, deletion);
    }

    /// A WAL turn is durable, and with it the log starts in it.
    pub(crate) fn turn_durable(&mut self, context: &mut ShardContext, turn: TurnNumber) {
        self.deletions.durable(turn);
        self.compactor.turn_durable(turn);
        self.release_grounds(context, turn);
    }

    /// Whether all files of the group are about to be deleted, because its log goes on elsewhere.
    pub(crate) fn begins_anew(&self, group: RaftGroupId) -> bool {
        self.deletions.is_held(group)
    }

    /// A segment that was still growing when the log start passed it can be deleted once it is closed: the
    /// durable log start moves on, and the files follow.
    pub(super) fn delete_closed_segments(&self, context: &mut ShardContext, group: RaftGroupId) {
        if let Some(start) = self.new_file_start(context, group)
            && let (Some(begins), Some(partition)) =
                (context.driver.log_start(group), context.partitions.get(&group))
            && start.index > begins.index
        {
            let producers = self.start_state(context, partition, start.base_offset);
            context.driver.compact_to(group, start, producers);
        }
    }

    /// At a start: a crash may have come between the durable log start and the deletion of the segments below
    /// it.
    pub(crate) fn delete_leftovers(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let begins = context.driver.log_start(group).unwrap_or_default();
        match self.new_file_start(context, group) {
            Some(start) if start.index > begins.index => self.delete_closed_segments(context, group),
            Some(_) => self.deletions.now(group, Deletion::Below(begins)),
            None => {}
        }
    }

    /// Where the files would begin if everything below the log start were deleted. None while the log is to
    /// go on elsewhere, above all of its files.
    fn new_file_start(&self, context: &ShardContext, group: RaftGroupId) -> Option<LogStart> {
        if group == RaftGroupId::METADATA || self.deletions.is_held(group) {
            return None;
        }
        let partition = context.partitions.get(&group)?;
        partition.files.drop_point(partition.log_start)
    }

    /// Starts the deletion that is ready for the group, unless another job works on its files.
    pub(super) fn start_deletion(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if !self.may_start(context, group) {
            return;
        }
        let (Some(partition), Some(deletion)) =
            (context.partitions.get_mut(&group), self.deletions.take(group))
        else {
            return;
        };
        let (now_ms, delay_ms) = (context.now.mono_ms, partition.config.file_delete_delay_ms);
        let job = match deletion {
            Deletion::Below(durable) => partition.files.drop_below(durable, now_ms, delay_ms),
            Deletion::All(start) => partition.files.reset(start, now_ms, delay_ms),
        };
        if let Some(job) = job {
            self.deletions.runs(group, deletion);
            self.start_file_job(context, group, job);
        }
    }

    /// Segments are deleted.
    pub(super) fn segments_deleted(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if self.deletions.done(group) {
            self.grounds.forget(group);
            self.write_anew(context, group);
        }
    }

    // --- all files of a replica

    /// Whether the files of an earlier replica of the group are still there: a new one has to wait.
    pub(crate) fn is_being_removed(&self, group: RaftGroupId) -> bool {
        self.removed.contains_key(&group)
    }

    /// A replica is no longer here: deletes its files.
    pub(crate) fn delete_replica(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        partition: Partition,
    ) {
        self.write_behind.forget(group);
        self.write_behind.note(&mut context.memory);
        self.deletions.forget(group);
        self.forget_compaction(context, group);
        self.removed.insert(group, (partition.name.topic_id, partition.name.index));
        self.in_use.insert(group, partition.files);
        self.delete_unused_files(context, group);
    }

    /// Deletes the files of a replica that was damaged and not served.
    pub(crate) fn delete_damaged_replica(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        identity: PartitionIdentity,
    ) {
        self.removed.insert(group, (Uuid::from_bytes(identity.topic_id), identity.partition));
        let files = PartitionLog::new(&context.store, identity, LogStart::default(), FileLimits::default());
        context.start_job(JobOwner::RemovedFiles(group), Job::File(files.delete()));
    }

    /// Moves the files of a removed replica aside once no job works on them.
    pub(super) fn delete_unused_files(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if let Some(files) = self.in_use.get(&group)
            && !files.is_busy()
            && !self.compactor.is_reading(group)
            && !self.grounds.is_in_use(group)
            && let Some(files) = self.in_use.remove(&group)
        {
            context.start_job(JobOwner::RemovedFiles(group), Job::File(files.delete()));
        }
    }

    /// A step of deleting a removed replica has ended. When it was the last one, gives the partition's topic
    /// and number: a new replica of it may begin here now.
    pub(crate) fn removed_files_done(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        done: FileDone,
    ) -> Option<(Uuid, i32)> {
        if let FileDone::Moved(Ok(Some(path))) = done {
            let job = self.with_pool(context, FileJob::remove_directory(path));
            context.start_job(JobOwner::RemovedFiles(group), Job::File(job));
            return None;
        }
        files_deleted(context, done);
        self.removed.remove(&group)
    }
}

/// A step of deleting files has ended.
pub(crate) fn files_deleted(context: &mut ShardContext, done: FileDone) {
    match done {
        // A topic of the same name could never write its files.
        FileDone::Moved(Err(error)) => context.fail(format!("files of a deleted partition: {error}")),
        FileDone::Unlinked(Err(error @ FilesError::Fatal { .. })) => {
            context.fail(format!("segment pool: {error}"))
        }
        FileDone::Unlinked(Err(error)) => {
            tracing::warn!(%error, "files of a deleted partition stay until the next start");
        }
        _ => {}
    }
}
