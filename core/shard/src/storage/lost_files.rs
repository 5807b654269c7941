//! Replaces a running replica that cannot write any more, because another program has removed its directory or a
//! file in use (core/docs/repair.md). Runs on the shard.
//!
//! ```text
//! a write fails ─▶ leadership moves ─▶ the replica ignores its peers ─▶ they still have a quorum ─▶ new peer id
//! ```
//! Invariants:
//! - The failed job stays in flight, so nothing more counts as synced, and the WAL keeps the replica's entries.
//! - The replica is replaced under the same condition as one that is corrupt at startup (core/docs/safety.md,
//!   rule 37). If that takes so long that other partitions wait for the WAL or for memory, the node stops.

use chronik_raft::leadership::Leadership;
use chronik_wal::partition::{FileDone, FilesError};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{NodeId, RaftGroupId};

use crate::Shard;
use crate::context::ShardContext;
use crate::replication::LeaderContact;

/// Time for which other partitions may have to wait for the replacement.
const REPLACEMENT_TIMEOUT_MS: u64 = 20_000;

/// Time for which a replica ignores its peers before it lets another one try.
const QUORUM_PROBE_MS: u64 = 4_000;

/// A replica that waits for its replacement.
#[derive(Default)]
pub(crate) struct LostFiles {
    deadline_ms: u64,
    next_step_ms: u64,
    /// The target of the last leadership transfer.
    transferee: Option<NodeId>,
    /// Whether a new peer id may have been requested. The replica must then never be part of a quorum again.
    is_replacement_confirmed: bool,
    /// The result of the job that the partition's files still wait for. `None` if only a repair or a compaction
    /// has failed.
    pub(super) failed_job: Option<FileDone>,
    /// The leader's heartbeats, once this replica ignores its peers.
    pub(crate) leader_contact: Option<LeaderContact>,
}

/// Returns the error of a job that modifies a partition's files.
pub(super) fn write_error(done: &FileDone) -> Option<&FilesError> {
    use FileDone::{Allocated, Appended, Dropped, Kept, Replaced, Settled, Synced};
    match done {
        Appended(result) | Allocated(result) | Synced(result) | Kept(result) | Dropped(result)
        | Replaced(result) | Settled(result) => result.as_ref().err(),
        _ => None,
    }
}

impl ShardContext {
    /// Begins to replace a replica, if the error calls for that and the other replicas are enough for a quorum.
    pub(super) fn try_begin_replacement(
        &mut self,
        group: RaftGroupId,
        error: &FilesError,
    ) -> Option<&mut LostFiles> {
        self.partition_view(group).filter(|_| {
            error.is_externally_removed() && self.voter_count(group) > 2 && !is_planted(Bug::LostFilesIgnored)
        })?;
        self.wal.revoke_direct_write_region(group);
        let deadline_ms = self.now.mono_ms + self.limits.timing.scaled(REPLACEMENT_TIMEOUT_MS);
        Some(self.lost_files.entry(group).or_insert_with(|| {
            tracing::error!(%error, "a replica has lost files, and is rebuilt as soon as the other replicas have a leader; if they have none, put the files back and restart this node");
            LostFiles { deadline_ms, ..LostFiles::default() }
        }))
    }

    /// Stops the node because it cannot write a partition's files.
    pub(super) fn fail_on_file_error(&mut self, group: RaftGroupId, error: &FilesError) {
        let remedy = if error.is_externally_removed() {
            "; put back any missing files and restart the node, whose WAL has the newest records"
        } else {
            ""
        };
        self.fail(format!("partition files of group {group}: {error}{remedy}"));
    }
}

impl LostFiles {
    /// Begins or ends an attempt to show that the other replicas have a quorum.
    fn toggle_quorum_probe(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let (now_ms, attempt_ms) = (context.now.mono_ms, context.limits.timing.scaled(QUORUM_PROBE_MS));
        if self.is_replacement_confirmed || now_ms < self.next_step_ms {
            return;
        }
        if self.leader_contact.take_if(|_| now_ms < self.deadline_ms).is_some() {
            // Another replica may be trying the same, so they take turns.
            let rank =
                context.partitions[&group].members.iter().filter(|member| member.node < context.node).count();
            self.next_step_ms = now_ms + rank as u64 * (attempt_ms + attempt_ms / 2);
        } else if let Some(Leadership::Follower { leader, .. }) = context.driver.leadership(group)
            && context.driver.is_quorum(group, |peer| context.reachable_node(group, peer).is_some())
        {
            self.leader_contact.get_or_insert_default();
            self.next_step_ms = now_ms + attempt_ms;
            // The pre-votes that follow make a quiescent leader send heartbeats.
            context.driver.on_incoming_link_down(group, leader);
        }
    }
}

impl Shard {
    /// Takes each replica with lost files a step further. Called every second.
    ///
    /// ORDER: call just before new peer ids are requested.
    pub(crate) fn advance_lost_files(&mut self) {
        let is_low_on_capacity = !self.context.lost_files.is_empty()
            && (self.waits_for_capacity() || self.context.wal.exceeds_size_limit());
        let context = &mut self.context;
        for (group, mut lost) in std::mem::take(&mut context.lost_files) {
            lost.is_replacement_confirmed |=
                lost.leader_contact.is_some_and(|leader| leader.has_quorum(context));
            if context.now.mono_ms >= lost.deadline_ms {
                match lost.failed_job.as_ref().and_then(write_error) {
                    Some(error) if is_low_on_capacity => context.fail_on_file_error(group, error),
                    None if !lost.is_replacement_confirmed => continue,
                    _ => {}
                }
            }
            lost.toggle_quorum_probe(context, group);
            if context.leader_partition(group).is_ok() {
                // A successor that has lost files too hands the leadership back.
                lost.transferee = self
                    .replication
                    .transfer_from_corrupt(context, group, |node| Some(node) != lost.transferee);
            }
            context.lost_files.insert(group, lost);
        }
    }
}
