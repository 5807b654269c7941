//! Decides when a produced batch is acknowledged. acks=1 waits for the leader's disk. acks=all waits for the
//! disks of a quorum and of `min.insync.replicas` voters (all voters if there are fewer).
//!
//! ```text
//! acks=0, 1:  proposed ─▶ on this disk ─▶ answered
//! acks=all:   proposed ─▶ applied, that is on a quorum's disks ─▶ on `min.insync.replicas` disks ─▶ answered
//! ```
//! acks=1 also requires quorum contact within the last election timeout, so an isolated leader acknowledges
//! nothing. With `write.caching` a batch may be acknowledged sooner (`early_acks.rs`).
//!
//! A waiter is always keyed by (index, term), and fails when leadership is lost (core/docs/safety.md, rules
//! 12 and 14).

use chronik_net_codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{RaftGroupId, RaftIndex};

use super::produce::success_outcome;
use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::{Acks, ProduceOutcome};
use crate::partition::{Waiter, WaiterKind};

impl ClientRequests {
    /// Makes a produce item wait for the acknowledgement level of its request.
    pub(crate) fn wait_for_acks(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        waiter: Waiter,
        acks: Acks,
    ) {
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        if acks == Acks::All {
            return partition.wait_applied(waiter);
        }
        partition.wait_local(waiter);
        self.local_waits.insert(group);
    }

    /// Records that a WAL write is durable, so produce requests that wait only for the local disk must be
    /// rechecked.
    pub(crate) fn on_wal_durable(&mut self) {
        self.should_check_local_waits = true;
    }

    /// Records that a Raft group's quorum has responded. Produce requests with acks=1 also need quorum
    /// contact, so they must be rechecked.
    pub(crate) fn on_quorum_contact(&mut self, group: RaftGroupId) {
        self.should_check_local_waits |= self.local_waits.contains(&group);
    }

    /// Acknowledges the produce requests that wait only for the local disk, if any may have become ready.
    pub(crate) fn acknowledge_local(&mut self, context: &mut ShardContext) {
        if !std::mem::take(&mut self.should_check_local_waits) {
            return;
        }
        for group in std::mem::take(&mut self.local_waits) {
            let Some(Leadership::Leader { term }) = context.driver.leadership(group) else { continue };
            if context.lacks_quorum_contact(group) {
                // Another replica may have become leader, and may not have these batches, so do not
                // acknowledge them (rule 22).
                self.local_waits.insert(group);
                context.driver.request_quorum_check(group);
                continue;
            }
            let durable = context.driver.persisted(group).unwrap_or_default();
            let Some(partition) = context.partitions.get_mut(&group) else { continue };
            let done = partition.local_waiters.partition_point(|waiter| waiter.index <= durable);
            let done: Vec<Waiter> = partition.local_waiters.drain(..done).collect();
            if !partition.local_waiters.is_empty() {
                self.local_waits.insert(group);
            }
            for waiter in done {
                // Waiters from an earlier term were already failed when leadership was lost.
                self.on_produce_completed(context, group, waiter.who, waiter.term == term);
            }
        }
    }

    /// Called when a produce item's entry is applied or is known to be lost. Completes the item, unless
    /// `min.insync.replicas` requires more replicas to have the entry.
    pub(crate) fn on_produce_applied(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        waiter: Waiter,
        is_applied: bool,
    ) {
        let (true, WaiterKind::Produce { slice, item, base_offset, log_append_time_ms }) =
            (is_applied, waiter.who)
        else {
            return self.on_produce_completed(context, group, waiter.who, is_applied);
        };
        let partition = context.partitions.get(&group);
        let min_isr = partition.map_or(0, |partition| context.required_in_sync_of(partition));
        let is_quorum_enough = min_isr <= 1 || min_isr <= context.voter_count(group) / 2 + 1;
        if is_quorum_enough || self.durable_replica_count(context, group, waiter.index) >= min_isr {
            let outcome = success_outcome(partition, base_offset, log_append_time_ms);
            return self.complete_item(context, slice, item, outcome);
        }
        if let Some(partition) = context.partitions.get_mut(&group) {
            partition.lagging_waiters.push_back(waiter);
        }
        context.step_changes.follower_progress.insert(group);
    }

    /// Returns how many voters have the entry on disk.
    fn durable_replica_count(&self, context: &ShardContext, group: RaftGroupId, index: RaftIndex) -> usize {
        let members = context.driver.progress(group);
        members.iter().filter(|member| member.is_voter && member.matched >= index).count()
    }

    /// Rechecks the produce requests that wait for more replicas than a quorum, after followers have advanced
    /// or left the ISR.
    pub(crate) fn recheck_min_isr_waiters(&mut self, context: &mut ShardContext) {
        for group in std::mem::take(&mut context.step_changes.follower_progress) {
            let Some(partition) = context.partitions.get(&group) else { continue };
            let min_isr = context.required_in_sync(group);
            let has_enough_in_sync = partition.in_sync.count() >= min_isr;
            while let Some(first) =
                context.partitions.get(&group).and_then(|p| p.lagging_waiters.front()).copied()
            {
                let has_enough_copies = self.durable_replica_count(context, group, first.index) >= min_isr;
                if !has_enough_copies && has_enough_in_sync {
                    break;
                }
                if let Some(partition) = context.partitions.get_mut(&group) {
                    partition.lagging_waiters.pop_front();
                }
                if has_enough_copies {
                    self.on_produce_completed(context, group, first.who, true);
                } else if let WaiterKind::Produce { slice, item, .. } = first.who {
                    let rejected = ProduceOutcome::rejected(ErrorCode::NotEnoughReplicasAfterAppend);
                    self.complete_item(context, slice, item, rejected);
                }
            }
        }
    }
}
