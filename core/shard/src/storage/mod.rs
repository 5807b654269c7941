//! A shard's storage: writing partition files, retention, file deletion and WAL recycling.
//!
//! ```text
//! applied entries ─▶ write_behind ─▶ partition files ─▶ synced ─▶ wal_recycling: the WAL segment is free again
//! log start moves ─▶ durable ─▶ file_deletion: segments below it are deleted
//! ```
//! In addition, `compaction.rs` rewrites the closed segments of compacted topics, `direct_write_region.rs` sets up direct
//! writes of large batches, and `producers.rs` stores the producer state. `scrub.rs` looks for corrupt
//! segments, and `repair/` replaces them. `lost_files.rs` replaces a whole replica.
//!
//! Invariant: at most one job at a time modifies a partition's files.

mod compaction;
mod direct_write_region;
mod file_deletion;
pub(crate) mod integrity_job;
pub(crate) mod key_memory;
pub(crate) mod lost_files;
mod producers;
pub(crate) mod repair;
mod retention;
pub(crate) mod scrub;
mod scrub_position;
mod set_aside;
pub(crate) mod wal_recycling;
pub(crate) mod write_behind;

use std::collections::BTreeMap;

use chronik_core_shard_partition::deletion_plan::DeletionPlan;
use chronik_wal::partition::PartitionLog;
use chronik_wal::types::RaftGroupId;
use uuid::Uuid;

use self::compaction::Compactor;
use self::direct_write_region::DirectWrites;
pub(super) use self::file_deletion::{Removal, on_files_deleted};
pub(super) use self::producers::fill_snapshot_producer_state;
use self::wal_recycling::Recycling;
use self::write_behind::WriteBehind;

/// The state of background work on a shard's partition files and WAL.
#[derive(Default)]
pub(super) struct Storage {
    write_behind: WriteBehind,
    deletions: DeletionPlan,
    recycling: Recycling,
    compactor: Compactor,
    pub(super) repairs: repair::Repairs,
    scrubber: scrub::Scrubber,
    direct_writes: DirectWrites,
    /// Files of removed replicas that a job is still using.
    removed_logs_in_use: BTreeMap<RaftGroupId, PartitionLog>,
    /// Removed replicas whose files still exist, with their topic id and partition index.
    removed_replicas: BTreeMap<RaftGroupId, (Uuid, i32, Removal)>,
    replaced_dirs: set_aside::ReplacedReplicaDirs,
    /// When retention was last checked.
    last_retention_check_ms: u64,
    /// Whether the last retention check has found expired records, but could not confirm the settings.
    is_retention_waiting: bool,
}

#[cfg(test)]
impl Storage {
    /// Whether a job still works on files of a removed replica.
    pub(super) fn has_removed_files(&self) -> bool {
        !self.removed_logs_in_use.is_empty()
    }

    /// Whether files of the Raft group must be deleted before it is written again.
    pub(super) fn is_deletion_due(&self, group: RaftGroupId) -> bool {
        self.deletions.blocks_writes(group)
    }
}
