//! Keeps a replica of a tiered partition while it has records that it cannot find in the object store (core/docs/safety.md,
//! rule 37). Runs on the leader's shard, which queries the replica that a reassignment is about to remove.
//!
//! The leader has deleted its own segments after it saw their objects. But its store may be a directory that the other
//! nodes do not share, or may have lost them since.
//!
//! Invariant: only a replica that has responded is kept, so a dead node delays no reassignment.

use std::collections::BTreeMap;

use chronik_net_codec::peer_protocol::RECOVERY_FROM;
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId};

use super::send_repair_message;
use super::wire::RepairMessage;
use crate::context::ShardContext;

/// Interval between two queries, and the time for which a response counts.
const QUERY_INTERVAL_MS: u64 = 1_000;

/// Number of consecutive refusals after which the leader logs why it waits. A few are normal while segments are deleted.
const REFUSALS_BEFORE_WARNING: u32 = 5;

/// Time for which a replica that has kept refusing stays while its node is down, so that an operator can correct its store.
const RESTART_WAIT_MS: u64 = 600_000;

#[derive(Debug)]
struct LeavingReplicaCheck {
    node: NodeId,
    next_query_at_ms: u64,
    may_leave_until_ms: u64,
    refusal_count: u32,
}

/// The checks of the partitions that a shard leads.
#[derive(Debug, Default)]
pub(crate) struct LeavingReplicaChecks(BTreeMap<RaftGroupId, LeavingReplicaCheck>);

impl LeavingReplicaChecks {
    pub(crate) fn forget(&mut self, group: RaftGroupId) {
        self.0.remove(&group);
    }
}

impl ShardContext {
    /// Returns whether each record of a replica is on this leader's disk or in the store. If that is not known, queries it.
    pub(crate) fn may_remove_tiered_replica(&mut self, group: RaftGroupId, peer: PeerId) -> bool {
        let Some(partition) = self.partitions.get(&group) else { return true };
        // A replica that lacks the oldest records looks for no objects.
        if partition.local_start() == partition.log_start
            || partition.gone.contains(&peer)
            || self.lacks_records(group, peer)
        {
            return true;
        }
        let now_ms = self.now.mono_ms;
        let can_respond = |node: &NodeId| {
            !self.has_protocol_version_below(*node, RECOVERY_FROM)
                && !self.health.silent_nodes.contains(node)
                && !self.snapshot.fenced.contains(node)
        };
        let Some(node) = self.reachable_node(group, peer).filter(can_respond) else {
            let check = self
                .leaving_replica_checks
                .0
                .get(&group)
                .filter(|check| Some(check.node) == self.node_of(group, peer));
            return check.is_none_or(|check| {
                check.refusal_count < REFUSALS_BEFORE_WARNING
                    || now_ms >= check.next_query_at_ms + RESTART_WAIT_MS
            });
        };
        let new =
            || LeavingReplicaCheck { node, next_query_at_ms: 0, may_leave_until_ms: 0, refusal_count: 0 };
        let check = self.leaving_replica_checks.0.entry(group).or_insert_with(new);
        if check.node != node {
            *check = new();
        }
        if now_ms < check.may_leave_until_ms {
            return true;
        }
        if now_ms >= check.next_query_at_ms {
            check.next_query_at_ms = now_ms + QUERY_INTERVAL_MS;
            send_repair_message(self, node, group, &RepairMessage::FindObjects);
        }
        false
    }

    /// Tells the leader the first offset whose segment the local replica keeps because it has not found the object.
    pub(super) fn report_found_objects(&mut self, leader: NodeId, group: RaftGroupId) {
        let unverified = self.partitions.get(&group).and_then(|partition| {
            let from = partition.deletable_below();
            (from < partition.objects()?.local_start()).then_some(from)
        });
        // A cluster that does not own its objects never looks for them.
        let below = unverified
            .filter(|_| !self.remote.ownership.is_foreign_or_read_only)
            .unwrap_or(KafkaOffset(i64::MAX));
        send_repair_message(self, leader, group, &RepairMessage::ObjectsFound { below });
    }

    pub(super) fn on_objects_found(&mut self, node: NodeId, group: RaftGroupId, below: KafkaOffset) {
        let check = self.leaving_replica_checks.0.get_mut(&group).filter(|check| check.node == node);
        let Some((check, partition)) = check.zip(self.partitions.get(&group)) else { return };
        if below >= partition.local_start() {
            (check.may_leave_until_ms, check.refusal_count) = (self.now.mono_ms + QUERY_INTERVAL_MS, 0);
            return;
        }
        check.refusal_count = check.refusal_count.saturating_add(1);
        if check.refusal_count == REFUSALS_BEFORE_WARNING {
            tracing::warn!(
                topic = &*partition.name.topic,
                partition = partition.name.index,
                node = node.0,
                offset = below.0,
                "a reassignment waits, because this node has records that it cannot find in the object store; see its log, and \
                 run `store check` on its machine"
            );
        }
    }
}
