//! Verifies a replica that stays before a reassignment removes the others (core/docs/safety.md, rule 37). The
//! partition's leader drives the check, and the replica reads its files as for `topic scrub`.
//!
//! Invariant: the check passes only after one replica has read every batch that was committed when the check began.
//! A failed read starts a repair from the replicas that are about to leave, and is then repeated.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_health::scrub::ScrubProgress;
use chronik_core_metadata::command::Replica;
use chronik_net_codec::peer_protocol::REPLICA_VERIFICATION_FROM;
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex};

use super::wire::RepairMessage;
use super::{RESPONSE_TIMEOUT_MS, SOURCE_READS_MAX, SegmentKey, send_repair_message};
use crate::context::ShardContext;
use crate::storage::Storage;

/// Maximum number of a shard's checks of one urgency that wait for a response.
const IN_FLIGHT_MAX: usize = 4;

/// Delay before a part that could not be verified is requested again.
const RETRY_MS: u64 = 1_000;

#[derive(Debug)]
struct RetainedReplicaCheck {
    replica: Replica,
    /// The offsets that remain to be verified.
    next: KafkaOffset,
    end: KafkaOffset,
    is_in_flight: bool,
    retry_at_ms: u64,
    /// If the check has reached an entry that cannot be repaired: its index, and the nodes that have declined to supply it.
    missing_entry: Option<(RaftIndex, BTreeSet<NodeId>)>,
}

/// The checks of the partitions that a shard leads.
#[derive(Debug, Default)]
pub(crate) struct RetainedReplicaChecks(BTreeMap<RaftGroupId, RetainedReplicaCheck>);

impl RetainedReplicaChecks {
    pub(crate) fn forget(&mut self, group: RaftGroupId) {
        self.0.remove(&group);
    }

    /// Makes the check of a node's replica read a segment again that has turned out to be corrupt.
    pub(super) fn rewind(&mut self, (group, base_offset): SegmentKey, node: NodeId) {
        if let Some(check) =
            self.0.get_mut(&group).filter(|one| one.replica.node == node && one.next > base_offset)
        {
            (check.next, check.is_in_flight, check.retry_at_ms) = (base_offset, false, 0);
        }
    }
}

impl ShardContext {
    /// Returns whether the check has reached a corrupt entry, and a learner is known to end before it.
    pub(crate) fn ends_before_corrupt_entry(&self, group: RaftGroupId, learner: PeerId) -> bool {
        let missing =
            self.retained_replica_checks.0.get(&group).and_then(|check| check.missing_entry.as_ref());
        missing.zip(self.reachable_node(group, learner)).is_some_and(|((index, declining), node)| {
            declining.contains(&node)
                && self.driver.progress(group).iter().any(|one| one.peer == learner && one.matched < *index)
        })
    }

    /// Returns whether one of the `retained_replicas` replicas has been verified. If not, starts or continues its check.
    pub(crate) fn verify_retained_replica(
        &mut self,
        group: RaftGroupId,
        retained_replicas: &[Replica],
    ) -> bool {
        let Some(end) = self.partitions.get(&group).map(|partition| partition.high_watermark) else {
            return false;
        };
        let current = self.retained_replica_checks.0.get(&group).map(|check| check.replica);
        let is_usable = |replica: &Replica| {
            // A follower that lags for a moment keeps its progress.
            let is_ready = Some(*replica) == current || self.driver.is_caught_up(group, replica.peer);
            replica.node == self.node
                || is_ready
                    && self.reachable_node(group, replica.peer).is_some()
                    && !self.has_protocol_version_below(replica.node, REPLICA_VERIFICATION_FROM)
        };
        let usable = retained_replicas.iter().copied().filter(is_usable);
        let best = usable.min_by_key(|replica| (Some(*replica) != current, replica.node != self.node));
        let Some(replica) = best else { return false };
        let (checks, now_ms) = (&mut self.retained_replica_checks.0, self.now.mono_ms);
        if current != Some(replica) {
            checks.insert(
                group,
                RetainedReplicaCheck {
                    replica,
                    next: KafkaOffset(0),
                    end,
                    is_in_flight: false,
                    retry_at_ms: 0,
                    missing_entry: None,
                },
            );
        }
        let Some(check) = checks.get(&group) else { return false };
        if check.next >= check.end {
            return true;
        }
        let (is_due, urgency) = (now_ms >= check.retry_at_ms, self.urgency(group));
        let in_flight = self.retained_replica_checks.0.iter().filter(|(other, check)| {
            check.is_in_flight && now_ms < check.retry_at_ms && self.urgency(**other) == urgency
        });
        if is_due && in_flight.count() < IN_FLIGHT_MAX {
            self.request_next_part(group);
        }
        false
    }

    fn request_next_part(&mut self, group: RaftGroupId) {
        let Some(check) = self.retained_replica_checks.0.get_mut(&group) else { return };
        (check.is_in_flight, check.retry_at_ms) = (true, self.now.mono_ms + RESPONSE_TIMEOUT_MS);
        let (node, from) = (check.replica.node, check.next);
        send_repair_message(self, node, group, &RepairMessage::Verify { from });
    }

    /// Handles a replica's report that its batches from `from` up to `next` are intact.
    pub(super) fn on_part_verified(
        &mut self,
        group: RaftGroupId,
        node: NodeId,
        from: KafkaOffset,
        next: KafkaOffset,
    ) {
        let check = self.retained_replica_checks.0.get_mut(&group);
        let Some(check) = check.filter(|check| (check.replica.node, check.next) == (node, from)) else {
            return;
        };
        (check.is_in_flight, check.retry_at_ms) = (false, self.now.mono_ms + RETRY_MS);
        check.next = next.max(from);
        if from < next && next < check.end {
            self.request_next_part(group);
        }
    }
}

impl Storage {
    /// Verifies the next part of the local replica for its leader on `node`.
    pub(super) fn verify_for_leader(
        &mut self,
        context: &mut ShardContext,
        node: NodeId,
        group: RaftGroupId,
        from: KafkaOffset,
    ) {
        // The only voter reads up to a segment that cannot be repaired, because a learner may repair earlier ones.
        let is_only_voter = context.voter_count(group) == 1;
        let awaits_repair =
            self.repairs.segments_of(group).any(|one| !is_only_voter || !one.is_unrepairable());
        if self.repairs.source_reads >= SOURCE_READS_MAX || awaits_repair {
            return send_repair_message(context, node, group, &RepairMessage::Verified { from, next: from });
        }
        self.repairs.source_reads += 1;
        self.scrub_for_leader(context, node, group, from);
    }

    pub(in crate::storage) fn report_verified(
        &mut self,
        context: &mut ShardContext,
        (node, from): (NodeId, KafkaOffset),
        group: RaftGroupId,
        progress: &ScrubProgress,
        failed_at: Option<KafkaOffset>,
    ) {
        self.repairs.source_reads -= 1;
        let is_intact = progress.errors.is_empty() && !context.lost_files.contains_key(&group);
        if let Some(check) = context.retained_replica_checks.0.get_mut(&group) {
            let first =
                self.repairs.segments_of(group).next().filter(|one| !is_intact && one.is_unrepairable());
            check.missing_entry = first.and_then(|one| {
                // A rebuild that has passed the failed read has batches from a learner, and may never be completed.
                let rebuild =
                    one.rebuild.as_ref().filter(|rebuild| Some(rebuild.next_offset()) <= failed_at)?;
                Some((rebuild.next_index()?, one.declining_sources.clone()))
            });
        }
        let next = match context.partitions.get(&group).filter(|_| is_intact) {
            // The batches that are not in the files yet are in memory.
            Some(partition) if progress.next_offset >= partition.files.written().next_offset.0 => {
                partition.high_watermark
            }
            Some(_) => KafkaOffset(progress.next_offset),
            None => from,
        };
        send_repair_message(context, node, group, &RepairMessage::Verified { from, next });
    }
}
