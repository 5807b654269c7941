//! The disk of a shard: partition files that follow the log, retention, deleted files, and the end of the
//! WAL.
//!
//! ```text
//! applied entries ─▶ write_behind ─▶ partition files ─▶ synced ─▶ wal_recycling: the WAL segment is free again
//! log start moves ─▶ durable ─▶ file_deletion: segments below it are deleted
//! ```
//! Beside that, `compaction.rs` has the closed segments of compacted topics written anew, and `ground.rs` lets
//! large batches go straight to their files. `producers.rs` stores the producer state.
//!
//! Invariant: a partition has one job at a time that changes its files.

mod compaction;
mod deletion_plan;
mod file_deletion;
mod ground;
mod producers;
mod retention;
mod wal_recycling;
mod write_behind;

use std::collections::BTreeMap;

use chronik_wal::partition::PartitionLog;
use chronik_wal::types::RaftGroupId;
use uuid::Uuid;

pub(super) use self::file_deletion::files_deleted;
pub(super) use self::producers::complete_snapshot;

use self::compaction::Compactor;
use self::deletion_plan::DeletionPlan;
use self::ground::Grounds;
use self::wal_recycling::Recycling;
use self::write_behind::WriteBehind;

/// The files of a shard's partitions, and what happens to them.
#[derive(Default)]
pub(super) struct Storage {
    write_behind: WriteBehind,
    deletions: DeletionPlan,
    recycling: Recycling,
    compactor: Compactor,
    grounds: Grounds,
    /// Files of removed replicas on which a job still works.
    in_use: BTreeMap<RaftGroupId, PartitionLog>,
    /// Removed replicas whose files are still there, by topic and number.
    removed: BTreeMap<RaftGroupId, (Uuid, i32)>,
    /// When retention was last looked at.
    retention_at_ms: u64,
}

#[cfg(test)]
impl Storage {
    /// Whether a job still works on files of a removed replica.
    pub(super) fn has_removed_files(&self) -> bool {
        !self.in_use.is_empty()
    }

    /// Whether files of the group are to be deleted before it is written again.
    pub(super) fn is_deletion_due(&self, group: RaftGroupId) -> bool {
        self.deletions.is_in_the_way(group)
    }
}
