//! Deletes partition files: segments below the log start, all files of a log that is reset, and all files of
//! a removed replica.
//!
//! Files are deleted only after the Raft group's durable state reflects the deletion (`DeletionPlan`). A
//! log is reset in two cases: the metadata log at a new image, and a follower's log at a Raft snapshot.
//! Otherwise only whole segments below the log start are deleted.

use chronik_core_shard_partition::deletion_plan::Deletion;
use chronik_raft::driver::{Compacted, Installed};
use chronik_wal::entry::LogStart;
use chronik_wal::partition::{FileDone, FileJob, FileLimits, FilesError, PartitionLog};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, WalWriteNumber};
use uuid::Uuid;

use super::Storage;
use crate::context::ShardContext;
use crate::open::CorruptReplica;
use crate::partition::Partition;
use crate::{Job, JobOwner};

/// Why a replica is removed from this node, which decides what happens to its files (core/docs/safety.md, rule 37).
#[derive(Clone, Copy, Debug)]
pub(crate) enum Removal {
    /// A user has deleted the topic.
    TopicDeleted,
    /// A reassignment is complete, so its target replicas have all records.
    Reassigned,
    /// This empty replica takes its place. The files are set aside until that replica is in sync.
    Replaced(PeerId),
    /// The partition may have been recovered without this replica, which may have other records. The files are left to the
    /// operator, under that replica's own id, which no successor has.
    Abandoned(PeerId),
}

impl Removal {
    fn job(self, files: PartitionLog, has_identity_mismatch: bool) -> Job {
        Job::File(match self {
            Self::Replaced(_) if is_planted(Bug::UnopenedReplicaDeleted) => files.delete(),
            Self::Replaced(successor) | Self::Abandoned(successor) => {
                files.set_aside(successor, has_identity_mismatch)
            }
            Self::TopicDeleted | Self::Reassigned => files.delete(),
        })
    }
}

impl Storage {
    /// Handles a partition's log start offset moving to `offset`. The first index of the Raft log advances
    /// too, but only by whole segments. The exact offset is stored in the Raft group's state, so that it
    /// survives the deletion of the entry that set it.
    pub(crate) fn log_start_moved(
        &self,
        context: &mut ShardContext,
        group: RaftGroupId,
        offset: KafkaOffset,
    ) {
        let raft_log_start = context.driver.log_start(group).unwrap_or_default();
        let offset = offset.max(raft_log_start.offset);
        let start = self.new_file_start(context, group).unwrap_or(LogStart { offset, ..raft_log_start });
        self.move_raft_start(context, group, start);
    }

    /// Makes the Raft log begin at `start`, and stores the state that the deleted entries implied.
    fn move_raft_start(&self, context: &mut ShardContext, group: RaftGroupId, start: LogStart) {
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        partition.on_raft_start_moved(start.base_offset);
        let partition = &context.partitions[&group];
        let producers = self.log_start_state(context, partition, start.base_offset);
        let data = partition.with_tiered_state(producers, start.base_offset);
        context.driver.compact_to(group, start, data);
    }

    /// Replaces the metadata log before the entry at index `image_index` with an image. `offset` is the offset of that
    /// entry.
    pub(crate) fn on_metadata_image(
        &mut self,
        context: &mut ShardContext,
        image: Vec<u8>,
        offset: KafkaOffset,
        image_index: RaftIndex,
    ) {
        let group = RaftGroupId::METADATA;
        let index = RaftIndex(image_index.0 - 1);
        let term = context.driver.term(group, index).unwrap_or_default();
        self.deletions.begin_reset(group, index);
        let start = LogStart { index, term, offset, base_offset: offset };
        context.driver.compact_to(group, start, image.into());
    }

    /// Handles a Raft snapshot that replaced a replica's entire log.
    ///
    /// ORDER: the files are obsolete immediately, but are deleted only when the WAL write that records the
    /// snapshot is durable.
    pub(crate) fn snapshot_installed(&mut self, installed: &Installed) {
        let Installed { group, log_start, turn: write_number, .. } = installed;
        self.deletions.begin_reset(*group, log_start.index);
        self.deletions.schedule_after(*write_number, *group, Deletion::All(*log_start));
    }

    /// Schedules the deletion for a new log start that was just added to a WAL write.
    pub(crate) fn log_start_written(&mut self, compacted: &Compacted) {
        let deletion = match compacted.group {
            RaftGroupId::METADATA => Deletion::All(compacted.log_start),
            _ => Deletion::Below(compacted.log_start),
        };
        self.deletions.schedule_after(compacted.turn, compacted.group, deletion);
    }

    /// Handles a durable WAL write, whose log starts are now durable too.
    pub(crate) fn on_wal_durable(&mut self, context: &mut ShardContext, write_number: WalWriteNumber) {
        self.deletions.on_wal_durable(write_number);
        self.compactor.on_wal_durable(write_number);
        self.delete_retained_files(context, write_number);
    }

    /// Returns whether all files of the Raft group are about to be deleted because its log is reset.
    pub(crate) fn is_being_reset(&self, group: RaftGroupId) -> bool {
        self.deletions.has_pending_reset(group)
    }

    /// Deletes segments that are below the log start, but were still active when the log start moved and have
    /// been closed since. Also deletes the segments that objects in tiered storage replace. This writes a new
    /// Raft log start to the WAL. The files are deleted once that is durable.
    pub(crate) fn delete_closed_segments(&self, context: &mut ShardContext, group: RaftGroupId) {
        if let Some(start) = self.new_file_start(context, group)
            && context
                .driver
                .log_start(group)
                .is_some_and(|raft_log_start| start.index > raft_log_start.index)
        {
            self.move_raft_start(context, group, start);
        }
    }

    /// Finishes, at startup, a deletion that a crash interrupted after the log start became durable.
    pub(crate) fn resume_interrupted_deletion(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let raft_log_start = context.driver.log_start(group).unwrap_or_default();
        match self.new_file_start(context, group) {
            Some(start) if start.index > raft_log_start.index => self.delete_closed_segments(context, group),
            Some(_) => self.deletions.schedule_now(group, Deletion::Below(raft_log_start)),
            None => {}
        }
    }

    /// Returns where the files would begin if all whole segments that are no longer needed were deleted.
    /// Returns `None` while the log is about to be reset.
    fn new_file_start(&self, context: &ShardContext, group: RaftGroupId) -> Option<LogStart> {
        if group == RaftGroupId::METADATA || self.deletions.has_pending_reset(group) {
            return None;
        }
        let partition = context.partitions.get(&group)?;
        let mut start = partition.files.log_start_after_drop(partition.deletable_below())?;
        // If the topic was compacted, its objects may have old values whose tombstones are only in later objects.
        if (partition.local_start()..partition.compacted_everywhere).contains(&start.base_offset) {
            start = partition.files.log_start_after_drop(partition.local_start())?;
        }
        // Raft's log start offset cannot be below the first entry, even if Kafka's is.
        Some(LogStart { offset: partition.local_start().max(start.base_offset), ..start })
    }

    /// Starts the Raft group's ready deletion, unless another job is using its files.
    pub(super) fn start_deletion(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if !self.may_start_file_job(context, group) {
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
            self.deletions.mark_running(group, deletion);
            self.start_file_job(context, group, job);
        }
    }

    /// Handles a finished deletion of segments.
    pub(super) fn segments_deleted(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if self.deletions.mark_done(group) {
            self.direct_writes.forget(group);
            self.resume_after_reset(context, group);
        }
        context.keep_log_start_explained(group);
    }

    // --- all files of a replica

    /// Returns whether files of an earlier replica of the Raft group still exist. A new replica must wait
    /// until they are deleted.
    pub(crate) fn is_being_removed(&self, group: RaftGroupId) -> bool {
        self.removed_replicas.contains_key(&group)
    }

    /// Deletes or sets aside the files of a removed replica.
    pub(crate) fn delete_replica(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        mut partition: Partition,
        removal: Removal,
    ) {
        if let Some(done) = context.lost_files.remove(&group).and_then(|lost| lost.failed_job) {
            let _ = partition.files.on_job_done(done);
        }
        self.write_behind.forget(group);
        self.write_behind.publish_state(&mut context.memory);
        self.deletions.forget(group);
        self.forget_compaction(context, group);
        self.repairs.forget_partition(context, group);
        self.removed_replicas.insert(group, (partition.name.topic_id, partition.name.index, removal));
        self.removed_logs_in_use.insert(group, partition.files);
        self.delete_unused_files(context, group);
    }

    /// Deletes or sets aside the files of a corrupt replica that was not served.
    pub(crate) fn delete_corrupt_replica(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        corrupt: CorruptReplica,
        removal: Removal,
    ) {
        let identity = corrupt.identity;
        self.removed_replicas
            .insert(group, (Uuid::from_bytes(identity.topic_id), identity.partition, removal));
        let files = PartitionLog::new(&context.store, identity, LogStart::default(), FileLimits::default());
        context.start_job(
            JobOwner::ReplicaFilesDeletion(group),
            removal.job(files, corrupt.has_identity_mismatch),
        );
    }

    /// Moves the files of a removed replica aside once no job works on them.
    pub(super) fn delete_unused_files(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if let Some(files) = self.removed_logs_in_use.get(&group)
            && !files.is_busy()
            && !self.compactor.is_reading(group)
            && !self.repairs.is_writing(group)
            && !self.direct_writes.is_in_use(group)
            && let Some(files) = self.removed_logs_in_use.remove(&group)
        {
            let (.., removal) = self.removed_replicas[&group];
            context.start_job(JobOwner::ReplicaFilesDeletion(group), removal.job(files, false));
        }
    }

    /// Handles a finished step of deleting a removed replica. After the last step, returns the topic id and
    /// partition index, for which a new replica may now be created.
    pub(crate) fn on_replica_files_deleted(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        done: FileDone,
    ) -> Option<(Uuid, i32)> {
        let (topic, index, removal) = *self.removed_replicas.get(&group)?;
        match (done, removal) {
            (FileDone::Moved(Ok(Some(path))), Removal::Replaced(_))
                if !is_planted(Bug::UnopenedReplicaDeleted) =>
            {
                self.track_replaced_dir(topic, index, path)
            }
            (FileDone::Moved(Ok(Some(path))), Removal::Abandoned(_)) => {
                tracing::warn!(path = %path.display(),
                    "the files of an earlier replica are kept; if the partition was recovered, they may have records that it lacks"
                )
            }
            (FileDone::Moved(Ok(Some(path))), _) => {
                let job = self.with_pool(context, FileJob::remove_directory(path));
                context.start_job(JobOwner::ReplicaFilesDeletion(group), Job::File(job));
                return None;
            }
            (done, _) => on_files_deleted(context, done),
        }
        self.removed_replicas.remove(&group);
        Some((topic, index))
    }
}

/// Handles the result of a file deletion step.
pub(crate) fn on_files_deleted(context: &mut ShardContext, done: FileDone) {
    match done {
        // This is fatal because the old directory remains, so a new topic of the same name could never write
        // its files.
        FileDone::Moved(Err(error)) => {
            context.fail(format!("cannot move aside the files of a deleted partition: {error}"))
        }
        FileDone::Unlinked(Err(error @ FilesError::Fatal { .. })) => {
            context.fail(format!("segment pool: {error}"))
        }
        FileDone::Unlinked(Err(error)) => {
            tracing::warn!(%error, "cannot remove the files of a deleted partition; they remain until the next start");
        }
        _ => {}
    }
}
