//! Decides when the files of replaced replicas are removed (core/docs/safety.md, rule 37). Runs on the shard.
//!
//! Invariant: they stay until the replacement is complete or the topic is deleted. If the disk cannot hold both
//! copies, only those records are freed that the successor has received, which its leader has read and verified.
//! Records that the successor lacks stay until a user's retention or DeleteRecords has passed them. If the partition is
//! recovered meanwhile, they are never removed, because it may continue from a copy that has fewer records.

use std::path::PathBuf;

use chronik_wal::entry::EntryKind;
use chronik_wal::partition::ReplacedReplicaDir;
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId};
use uuid::Uuid;

use super::Storage;
use crate::context::ShardContext;
use crate::partition::Partition;
use crate::{Job, JobOwner};

struct TrackedReplacedDir {
    files: ReplacedReplicaDir,
    topic: Uuid,
    index: i32,
    /// The offset below which the successor lacks records that no user has deleted.
    missing_below: KafkaOffset,
    /// Whether the replacement is complete, and a job has looked for such records.
    is_checked: bool,
}

/// Returns the offset below which a replica lacks records although no committed entry has deleted them, because
/// `log repair` has shortened the log of its leader.
fn missing_records_end(context: &ShardContext, partition: &Partition, is_complete: bool) -> KafkaOffset {
    let start = partition.log_start.min(partition.files.start().base_offset);
    // An emptied log may have lost that entry too. But a replica that has only just got its snapshot is also empty.
    let is_deleted = (is_complete && start >= partition.high_watermark)
        || context
            .applied_entries(partition)
            .any(|entry| entry.kind == EntryKind::LogStart && entry.payload_offset() >= Some(start));
    if is_deleted { KafkaOffset(0) } else { start }
}

/// The directories that this shard will remove.
#[derive(Default)]
pub(super) struct ReplacedReplicaDirs(Vec<TrackedReplacedDir>);

impl Storage {
    /// Resumes the replacements that a restart has interrupted. Any other directory is left to the operator: after
    /// `cluster recover`, for example, it may have more records than its successor.
    pub(crate) fn recover_replaced_dirs(&mut self, context: &ShardContext, found: Vec<ReplacedReplicaDir>) {
        for files in found {
            let (Some(partition), Some(view)) =
                (context.partitions.get(&files.group), context.partition_view(files.group))
            else {
                continue;
            };
            if context.local_peer_id(view) == Some(files.successor) && view.replicas.len() > 1 {
                self.track_replaced_dir(partition.name.topic_id, partition.name.index, files.path);
            } else {
                tracing::warn!(path = %files.path.display(),
                    "the files of an earlier replica are kept, and may have records that the partition lacks"
                );
            }
        }
    }

    /// Takes over a directory that was just renamed.
    pub(super) fn track_replaced_dir(&mut self, topic: Uuid, index: i32, path: PathBuf) {
        let Some(files) = ReplacedReplicaDir::parse(path.clone()) else {
            return tracing::warn!(path = %path.display(),
                "the files of another partition were moved aside, and are never deleted"
            );
        };
        tracing::info!(path = %path.display(),
            "the files of a replaced replica are kept until the new replica is in sync"
        );
        self.replaced_dirs.0.push(TrackedReplacedDir {
            files,
            topic,
            index,
            missing_below: KafkaOffset(0),
            is_checked: false,
        });
    }

    /// Returns whether the files of one of a partition's replicas are set aside for a successor that is incomplete.
    pub(crate) fn has_replaced_dir(&self, group: RaftGroupId) -> bool {
        self.replaced_dirs.0.iter().any(|directory| directory.files.group == group)
    }

    /// Leaves the directories to the operator that were set aside before the recovery which has assigned `peer`.
    pub(crate) fn keep_replaced_dirs(&mut self, group: RaftGroupId, peer: PeerId) {
        let is_older = |one: &mut TrackedReplacedDir| one.files.group == group && one.files.successor < peer;
        for directory in self.replaced_dirs.0.extract_if(.., is_older) {
            tracing::warn!(path = %directory.files.path.display(),
                "the files of an earlier replica are kept, and may have records that the recovered partition lacks"
            );
        }
    }

    /// Removes what is no longer needed. Called every second.
    pub(super) fn delete_unneeded_replaced_dirs(&mut self, context: &mut ShardContext) {
        if self.replaced_dirs.0.is_empty()
            || context.jobs.values().any(|owner| matches!(owner, JobOwner::ReplacedFilesDeletion))
        {
            return;
        }
        let needs_space = context.disk_space.is_low()
            || context.usable_space_bytes() == 0
            || context.memory.has_disk_full_error;
        self.replaced_dirs.0.retain_mut(|directory| {
            let view = context.snapshot.partition(&directory.topic, directory.index);
            let successor = context.partitions.get(&directory.files.group);
            let is_complete = view.is_none_or(|view| !view.is_reassigning());
            if view.is_some_and(|view| context.local_peer_id(view).is_none()) {
                tracing::warn!(path = %directory.files.path.display(),
                    "the files of an earlier replica are kept, because its successor was removed and may not have had all their records"
                );
                return false;
            }
            if view.is_none() {
                directory.missing_below = KafkaOffset(0);
            } else if let Some(successor) = successor {
                directory.missing_below = missing_records_end(context, successor, is_complete);
            }
            let from = directory.missing_below;
            if is_complete {
                if !std::mem::replace(&mut directory.is_checked, true) || from == KafkaOffset(0) {
                    context.start_job(
                        JobOwner::ReplacedFilesDeletion,
                        Job::File(directory.files.release(from, None)),
                    );
                }
                return from > KafkaOffset(0);
            }
            // The job is repeated although nothing more was copied, because it frees nothing in a file that is being read.
            let copied_offset = successor.map(|partition| partition.high_watermark);
            if let Some(copied_offset) =
                copied_offset.filter(|copied_offset| needs_space && *copied_offset > KafkaOffset(0))
            {
                context.start_job(
                    JobOwner::ReplacedFilesDeletion,
                    Job::File(directory.files.release(from, Some(copied_offset))),
                );
            }
            true
        });
    }
}
