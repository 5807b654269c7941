//! Batches that must wait before they are proposed.
//!
//! - **Held**: the batch's Raft group temporarily accepts no proposals, because a leadership transfer is in
//!   progress, the new leader is not known yet, or too much of the log is uncommitted (core/docs/safety.md,
//!   rule 12). The shard's other Raft groups are not affected.
//! - **Out of sequence**: the batch's sequence number does not match the local producer state.
//!   Clients treat OUT_OF_ORDER_SEQUENCE_NUMBER as data loss, and librdkafka fails the producer permanently,
//!   so this error must never be wrong. A leader may have been replaced without noticing. If the new leader
//!   accepted the producer's previous batch, the next batch looks out of order to the old leader. The leader
//!   therefore first confirms its leadership with a quorum check that starts after the batch arrived. Earlier
//!   contact within an election timeout is not enough. The batch is then checked again against the current
//!   state.
//!
//! Bounds: the bytes count against the shard's memory budget, and each batch belongs to a request with a
//! deadline. Raft reports quorum contact or the loss of leadership within two election timeouts. Order within
//! a Raft group is preserved. A batch whose request has timed out is never proposed.

use std::collections::{BTreeMap, VecDeque};

use chronik_wal::types::RaftGroupId;

use super::ClientRequests;
use crate::context::ShardContext;
use crate::message::{Acks, ProduceItem};

/// A waiting batch, with its produce request and its index in that request.
#[derive(Debug)]
pub struct WaitingBatch {
    pub(super) slice: u64,
    pub(super) index: u32,
    pub(super) acks: Acks,
    pub(super) item: ProduceItem,
}

impl WaitingBatch {
    pub(super) fn bytes(&self) -> u64 {
        self.item.records.len() as u64
    }
}

/// Batches whose Raft groups currently accept no proposals, by Raft group.
#[derive(Debug, Default)]
pub struct HeldBatches {
    groups: BTreeMap<RaftGroupId, VecDeque<WaitingBatch>>,
}

impl HeldBatches {
    fn next_bytes(&self, group: RaftGroupId) -> Option<usize> {
        self.groups.get(&group)?.front().map(|batch| batch.item.records.len())
    }

    fn pop(&mut self, group: RaftGroupId) -> Option<WaitingBatch> {
        let queue = self.groups.get_mut(&group)?;
        let next = queue.pop_front();
        if queue.is_empty() {
            self.groups.remove(&group);
        }
        next
    }
}

/// Batches that are out of sequence, by Raft group.
#[derive(Debug, Default)]
pub(super) struct OutOfSequenceBatches {
    groups: BTreeMap<RaftGroupId, OutOfSequence>,
}

#[derive(Debug, Default)]
struct OutOfSequence {
    /// Batches that arrived before the current quorum check started.
    awaiting_current_check: Vec<WaitingBatch>,
    /// Batches that wait for the next quorum check.
    awaiting_next_check: Vec<WaitingBatch>,
}

impl ClientRequests {
    /// Returns whether a batch must wait, because its Raft group accepts no proposals now or earlier batches
    /// are already waiting.
    pub(super) fn must_queue(&self, context: &ShardContext, group: RaftGroupId, bytes: usize) -> bool {
        self.held_batches.groups.contains_key(&group) || context.is_proposal_blocked(group, bytes)
    }

    /// Holds a batch until its Raft group accepts proposals again.
    pub(super) fn hold(&mut self, context: &mut ShardContext, batch: WaitingBatch) {
        context.memory.held_bytes += batch.bytes();
        self.held_batches.groups.entry(batch.item.group).or_default().push_back(batch);
    }

    /// Retries the held batches of all Raft groups. Called once per step.
    pub(crate) fn retry_held(&mut self, context: &mut ShardContext) {
        debug_assert!(
            context.memory.held_bytes == 0
                || !(self.held_batches.groups.is_empty()
                    && self.out_of_sequence.groups.is_empty()
                    && self.verifications.is_empty()),
            "memory is counted for batches that no longer wait"
        );
        let groups: Vec<RaftGroupId> = self.held_batches.groups.keys().copied().collect();
        groups.into_iter().for_each(|group| self.retry_held_for_group(context, group));
    }

    /// Proposes a Raft group's held batches, oldest first. They are rejected if this replica is no longer the
    /// leader.
    pub(crate) fn retry_held_for_group(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        while let Some(bytes) = self.held_batches.next_bytes(group) {
            if context.is_proposal_blocked(group, bytes) {
                return;
            }
            let Some(batch) = self.held_batches.pop(group) else { return };
            context.memory.held_bytes -= batch.bytes();
            self.propose_waiting(context, batch, false);
        }
    }

    /// Holds an out-of-sequence batch until the quorum has responded.
    pub(super) fn hold_out_of_sequence(&mut self, context: &mut ShardContext, batch: WaitingBatch) {
        let group = batch.item.group;
        context.memory.held_bytes += batch.bytes();
        let is_new = context.driver.request_quorum_check(group);
        let out_of_sequence = self.out_of_sequence.groups.entry(group).or_default();
        match is_new {
            true => out_of_sequence.awaiting_current_check.push(batch),
            false => out_of_sequence.awaiting_next_check.push(batch),
        }
    }

    /// Proposes or rejects a Raft group's out-of-sequence batches, after its quorum has responded or this
    /// replica has lost leadership.
    pub(crate) fn retry_out_of_sequence(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(OutOfSequence { awaiting_current_check, awaiting_next_check }) =
            self.out_of_sequence.groups.remove(&group)
        else {
            return;
        };
        for batch in awaiting_current_check {
            context.memory.held_bytes -= batch.bytes();
            self.propose_waiting(context, batch, true);
        }
        for batch in awaiting_next_check {
            context.memory.held_bytes -= batch.bytes();
            // This starts another quorum check if this replica is the leader and the batch is still out of
            // sequence.
            self.propose_waiting(context, batch, false);
        }
    }

    /// Proposes a batch that has waited for transaction verification.
    pub(super) fn propose_verified(&mut self, context: &mut ShardContext, batch: WaitingBatch) {
        match self.must_queue(context, batch.item.group, batch.item.records.len()) {
            true => self.hold(context, batch),
            false => self.propose_waiting(context, batch, false),
        }
    }

    /// Proposes a batch that has waited, unless its request has timed out.
    fn propose_waiting(
        &mut self,
        context: &mut ShardContext,
        batch: WaitingBatch,
        is_leadership_confirmed: bool,
    ) {
        let (slice, index) = (batch.slice, batch.index);
        if !self.produces.contains_key(&slice) {
            return context.expect_sequence_gaps(batch.item.group);
        }
        if let Some(outcome) = self.propose_now(context, batch, is_leadership_confirmed) {
            self.complete_item(context, slice, index, outcome);
        }
    }
}
