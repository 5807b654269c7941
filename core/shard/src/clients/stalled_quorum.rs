//! Fails the batches that would wait for a hung disk, or for a follower that is far behind and that the quorum needs. Runs on
//! the shard.
//!
//! Responses are sent in order, so one such batch would hold up the client's batches for all other partitions.
//!
//! Invariant: clients retry each of these errors.

use chronik_net_codec::ErrorCode;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::ClientRequests;
use crate::context::ShardContext;
use crate::message::ProduceOutcome;
use crate::partition::{Partition, WaiterKind};

impl ShardContext {
    pub(crate) fn needs_hung_disk(&self, group: RaftGroupId) -> bool {
        let is_hung =
            |peer| self.node_of(group, peer).is_some_and(|node| self.health.is_minority_disk_hung(node));
        self.health.has_hung_node() && !self.driver.is_quorum(group, |peer| !is_hung(peer))
    }

    /// Returns whether a partition that this shard leads can commit nothing until a follower has caught up. That follower's
    /// heartbeats keep the leader in office.
    pub(crate) fn needs_lagging_follower(&self, partition: &Partition) -> bool {
        let (group, isr) = (partition.group, &partition.in_sync);
        // An unreachable follower stays in the ISR for some seconds, but commits nothing.
        let is_up = |node: &NodeId| *node == self.node || self.nodes_up.contains(node);
        let reachable_node = |peer| {
            self.reachable_node(group, peer).or(self.node_of(group, peer).filter(|node| *node == self.node))
        };
        let is_current = |peer| {
            reachable_node(peer)
                .is_some_and(|node| isr.nodes().contains(&node) || self.driver.is_caught_up(group, peer))
        };
        // Only a leader has an ISR.
        (1..isr.voter_count).contains(&isr.count())
            && (isr.nodes().iter().filter(|node| is_up(node)).count() <= isr.voter_count / 2
                || self.driver.is_joint(group))
            && self.driver.is_quorum(group, |peer| reachable_node(peer).is_some())
            && !self.driver.is_quorum(group, is_current)
    }

    /// Returns whether a partition's leader stays in office although it cannot commit.
    pub(crate) fn is_quorum_stalled(&self, partition: &Partition) -> bool {
        self.needs_hung_disk(partition.group) || self.needs_lagging_follower(partition)
    }

    /// Returns the outcome of a batch of `bytes` that would wait for its own partition's quorum, or for another's memory.
    pub(super) fn rejection_for_stalled_quorum(
        &self,
        group: RaftGroupId,
        bytes: u64,
    ) -> Option<ProduceOutcome> {
        let error = if self.health.is_minority_disk_hung(self.node) || self.needs_hung_disk(group) {
            ErrorCode::KafkaStorageError
        } else if self.partitions.get(&group).is_some_and(|partition| self.needs_lagging_follower(partition))
        {
            ErrorCode::NotEnoughReplicas
        } else if self.exceeds_unpinned_memory(bytes) {
            ErrorCode::KafkaStorageError
        } else {
            return None;
        };
        Some(self.leader_term(group).err().unwrap_or(ProduceOutcome::rejected(error)))
    }
}

impl ClientRequests {
    /// Ends all requests if the local disk hangs.
    pub(crate) fn fail_produces_if_disk_hung(&mut self, context: &mut ShardContext) {
        if context.health.is_minority_disk_hung(context.node) {
            let mut slices: Vec<u64> = self.produces.keys().copied().collect();
            slices.sort_unstable();
            slices.into_iter().for_each(|slice| self.produce_timed_out(context, slice));
        }
    }

    /// Ends the wait of the proposed batches that cannot be committed for now. Called every second.
    pub(crate) fn fail_waiters_of(&mut self, context: &mut ShardContext, stalled: &[RaftGroupId]) {
        let partitions = stalled.iter().filter_map(|group| context.partitions.get(group));
        let waiting: Vec<WaiterKind> =
            partitions.flat_map(|partition| &partition.waiters).map(|waiter| waiter.who).collect();
        for waiting_request in waiting {
            if let WaiterKind::Produce { slice, item, .. } = waiting_request {
                self.complete_item(
                    context,
                    slice,
                    item,
                    ProduceOutcome::rejected(ErrorCode::RequestTimedOut),
                );
            }
        }
    }
}
