//! The only way in which a shard deletes objects (core/docs/safety.md, rule 37). Runs on the shard.
//!
//! Invariant: a deletion is sent only after a check of the store's owner that began after the deletion was requested
//! (`tiering/identity.rs`), and never within the grace period after a restore.

use chronik_core_config::tiering::restore_grace_ms;
use chronik_wal::tiered::{Garbage, Selection, StoreRequest};
use chronik_wal::types::RaftGroupId;

use super::StoreRequester;
use crate::context::ShardContext;
use crate::tiering::Task;

/// Time without deletions after a restart of all nodes. A running original evicts its copy within half of it.
const RESTART_GRACE_MS: i64 = 12_000;

/// Why objects may be deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DeletionReason {
    /// This shard has uploaded the object, and its entry will never take effect. The records are still on disk.
    NeverCommitted,
    /// The objects are below the committed log start, or a committed entry has cleared their list.
    Garbage(Garbage),
    /// A user has deleted the topic.
    TopicDeleted,
    /// This number of newer backups is stored.
    NewerBackups(usize),
}

/// A deletion that waits for the check.
#[derive(Debug)]
pub(crate) struct Deletion {
    pub(crate) group: RaftGroupId,
    pub(crate) task: Task,
    /// The object, or the directory.
    pub(crate) path: String,
    reason: DeletionReason,
}

/// What the latest check has found, as far as other components need it.
#[derive(Debug, Default)]
pub(crate) struct Ownership {
    /// The cluster's generation, or 0 if it has none yet.
    pub(crate) generation: u64,
    /// The newest generation in the metadata; known only on shard 0.
    pub(crate) recorded_generation: u64,
    /// Whether the store is known to belong to another cluster, or is read-only.
    pub(crate) is_foreign_or_read_only: bool,
    /// Whether the latest check has got no response from the store, or an error.
    pub(crate) is_unreachable: bool,
    /// The Unix time in milliseconds at which the cluster was found to be an older copy.
    pub(crate) rolled_back_ms: Option<i64>,
    /// The Unix time in milliseconds at which all nodes were found to have restarted.
    pub(crate) restarted_ms: Option<i64>,
    /// The Unix time in milliseconds at which `cluster restore` ended.
    pub(crate) restored_ms: Option<i64>,
    /// The deletions that wait for the next check.
    pub(crate) pending_deletions: Vec<Deletion>,
}

impl ShardContext {
    /// Requests a deletion. Its result goes to `task`.
    pub(crate) fn queue_object_deletion(
        &mut self,
        group: RaftGroupId,
        task: Task,
        path: String,
        reason: DeletionReason,
    ) {
        self.remote.ownership.pending_deletions.push(Deletion { group, task, path, reason });
    }

    /// Returns whether a path is in the directory of a cluster from which this one was restored.
    pub(crate) fn is_in_origin_cluster(&self, path: &str) -> bool {
        !path.starts_with(&self.cluster_path(""))
    }

    /// Returns whether the records in a directory are kept, so that an operator can repeat a restore, or because this
    /// cluster may yet turn out to be a copy.
    pub(crate) fn is_in_grace_period(&self, directory: &str) -> bool {
        let Ownership { rolled_back_ms, restarted_ms, restored_ms, .. } = self.remote.ownership;
        let since_ms = rolled_back_ms.max(restored_ms.filter(|_| self.is_in_origin_cluster(directory)));
        let is_within = |since_ms: i64, limit_ms: i64| {
            let elapsed_ms = self.now.wall_ms.saturating_sub(since_ms).max(0);
            since_ms == i64::MAX || elapsed_ms < restore_grace_ms(&self.snapshot.layers).min(limit_ms)
        };
        since_ms.is_some_and(|since_ms| is_within(since_ms, i64::MAX))
            || restarted_ms.is_some_and(|since_ms| is_within(since_ms, RESTART_GRACE_MS))
    }

    /// Sends a deletion whose check has succeeded. Gives it back during a grace period, and if a recovery may
    /// have reused the offsets that it takes for garbage.
    pub(crate) fn send_deletion(&mut self, deletion: Deletion) -> Option<Deletion> {
        if matches!(deletion.reason, DeletionReason::Garbage(_))
            && (self.may_have_been_given_up() || self.leader_term(deletion.group).is_err())
        {
            return Some(deletion);
        }
        if matches!(deletion.reason, DeletionReason::Garbage(_) | DeletionReason::TopicDeleted)
            && self.is_in_grace_period(&deletion.path)
        {
            return Some(deletion);
        }
        let Deletion { group, task, path, reason } = deletion;
        let request = match reason {
            DeletionReason::NeverCommitted => StoreRequest::Delete(path),
            DeletionReason::Garbage(garbage) => StoreRequest::Sweep(path, Selection::Garbage(garbage)),
            DeletionReason::TopicDeleted => StoreRequest::Sweep(path, Selection::AllButLast(0)),
            DeletionReason::NewerBackups(keep_count) => {
                StoreRequest::Sweep(path, Selection::AllButLast(keep_count))
            }
        };
        self.send_to_store(StoreRequester::Task(group, task), request);
        None
    }
}
