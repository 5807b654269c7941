//! Batches that wait before they are proposed, and for what.
//!
//! - **Held**: their group takes no proposals now. Its leadership is on its way to another replica, the new
//!   leader is not known yet, or too much of its log is not committed (core/docs/safety.md, rule 12). The
//!   other groups of the shard go on.
//! - **Doubted**: their sequence number does not fit the producer state here. A client takes
//!   OUT_OF_ORDER_SEQUENCE_NUMBER for lost data: librdkafka ends the producer for good. A leader that was
//!   deposed and has not heard of it has an old producer state, by which what follows a batch that its
//!   successor took is out of order. So it asks its quorum first, with a question begun after the batch came:
//!   contact within an election timeout is not enough. What is decided then is judged by the state of that
//!   moment.
//!
//! Bounded: their bytes count for the shard's budget of memory, and each batch belongs to a slice that has a
//! deadline. Raft tells of the contact or of the loss of leadership within two election timeouts. Order
//! within a group is kept; a batch of a slice whose time was up is never proposed.

use std::collections::{BTreeMap, VecDeque};

use chronik_wal::types::RaftGroupId;

use super::ClientRequests;
use crate::shard::context::ShardContext;
use crate::shard::message::{Acks, ProduceItem};

/// A batch that waits, and its place in the produce slices of the shard.
#[derive(Debug)]
pub(crate) struct WaitingBatch {
    pub(super) slice: u64,
    pub(super) place: u32,
    pub(super) acks: Acks,
    pub(super) item: ProduceItem,
}

impl WaitingBatch {
    pub(super) fn bytes(&self) -> u64 {
        self.item.records.len() as u64
    }
}

/// Batches of groups that take no proposals now, by group.
#[derive(Debug, Default)]
pub(super) struct HeldBatches {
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

/// Batches that are out of sequence, by group.
#[derive(Debug, Default)]
pub(super) struct DoubtedBatches {
    groups: BTreeMap<RaftGroupId, Doubted>,
}

#[derive(Debug, Default)]
struct Doubted {
    /// They came before the question to the quorum that is under way.
    asked: Vec<WaitingBatch>,
    /// They wait for the next one.
    later: Vec<WaitingBatch>,
}

impl ClientRequests {
    /// Whether a batch of the group must wait: the group takes none now, or earlier batches of it wait
    /// already.
    pub(super) fn must_queue(&self, context: &ShardContext, group: RaftGroupId, bytes: usize) -> bool {
        self.held.groups.contains_key(&group) || context.takes_no_proposals(group, bytes)
    }

    /// Holds a batch back until its group takes proposals again.
    pub(super) fn hold(&mut self, context: &mut ShardContext, batch: WaitingBatch) {
        context.memory.held_bytes += batch.bytes();
        self.held.groups.entry(batch.item.group).or_default().push_back(batch);
    }

    /// Once a turn: groups may take proposals again.
    pub(crate) fn retry_held(&mut self, context: &mut ShardContext) {
        debug_assert!(
            context.memory.held_bytes == 0
                || !(self.held.groups.is_empty()
                    && self.doubted.groups.is_empty()
                    && self.admissions.is_empty()),
            "memory is counted for batches that no longer wait"
        );
        let groups: Vec<RaftGroupId> = self.held.groups.keys().copied().collect();
        groups.into_iter().for_each(|group| self.retry_held_of(context, group));
    }

    /// Proposes the batches of a group that were held back, oldest first; where this replica leads no more
    /// they are refused.
    pub(crate) fn retry_held_of(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        while let Some(bytes) = self.held.next_bytes(group) {
            if context.takes_no_proposals(group, bytes) {
                return;
            }
            let Some(batch) = self.held.pop(group) else { return };
            context.memory.held_bytes -= batch.bytes();
            self.propose_waiting(context, batch, false);
        }
    }

    /// Keeps a batch that is out of sequence until the quorum has answered.
    pub(super) fn doubt(&mut self, context: &mut ShardContext, batch: WaitingBatch) {
        let group = batch.item.group;
        context.memory.held_bytes += batch.bytes();
        let is_new = context.driver.ask_quorum(group);
        let doubted = self.doubted.groups.entry(group).or_default();
        match is_new {
            true => doubted.asked.push(batch),
            false => doubted.later.push(batch),
        }
    }

    /// The group's quorum has answered, or this replica does not lead it any more: proposes or refuses its
    /// doubted batches.
    pub(crate) fn settle_doubted(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(Doubted { asked, later }) = self.doubted.groups.remove(&group) else { return };
        for batch in asked {
            context.memory.held_bytes -= batch.bytes();
            self.propose_waiting(context, batch, true);
        }
        for batch in later {
            context.memory.held_bytes -= batch.bytes();
            // Asks again where this replica leads and still finds the batch out of sequence.
            self.propose_waiting(context, batch, false);
        }
    }

    /// Proposes a batch that has waited for its transaction's coordinator.
    pub(super) fn propose_again(&mut self, context: &mut ShardContext, batch: WaitingBatch) {
        match self.must_queue(context, batch.item.group, batch.item.records.len()) {
            true => self.hold(context, batch),
            false => self.propose_waiting(context, batch, false),
        }
    }

    /// Proposes a batch that has waited, unless its slice's time is up.
    fn propose_waiting(&mut self, context: &mut ShardContext, batch: WaitingBatch, is_sure: bool) {
        let (slice, place) = (batch.slice, batch.place);
        if !self.produces.contains_key(&slice) {
            return context.expect_gaps(batch.item.group);
        }
        if let Some(outcome) = self.propose_now(context, batch, is_sure) {
            self.item_decided(context, slice, place, outcome);
        }
    }
}
