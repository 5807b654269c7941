//! Acknowledges batches of topics with `write.caching` before they are committed (core/docs/safety.md, rule
//! 33). Runs on the shard of the partition's leader.
//!
//! Such a batch waits in the same queue as a batch of any other topic. It is acknowledged either here or
//! after the sync, whichever comes first. Each queue is served in order, so if one batch must wait for its
//! commit, the batches behind it wait too.

use std::collections::VecDeque;

use chronik_raft::leadership::Leadership;
use chronik_wal::batch;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tail::Tail;
use chronik_wal::types::{RaftGroupId, RaftIndex, Term};

use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::partition::{Partition, Waiter, WaiterKind};

impl ClientRequests {
    /// Acknowledges the batches that are in all the required write caches. Called when the write cache of
    /// this node or of a follower has received more entries of the Raft group.
    pub(crate) fn acknowledge_early(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(Leadership::Leader { term }) = context.driver.leadership(group) else { return };
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        let (now_ms, applied) = (context.now.mono_ms, partition.applied);
        let Some(window_ms) = partition.write_caching_ms() else { return };
        if !partition.early_acks.is_within_window(window_ms, applied, now_ms) {
            return;
        }
        let (has_acks_all_waiters, has_local_waiters) =
            (!partition.waiters.is_empty(), !partition.local_waiters.is_empty());
        // Otherwise `write.caching` may have been turned off.
        if !context.follows_controller() {
            return;
        }
        let voter_count = context.voter_count(group);
        let local_cached_index = context.wal.last_cached_index(group, term).unwrap_or_default();
        let all_cached_index = match has_acks_all_waiters && context.required_in_sync(group) <= voter_count {
            true => context.driver.min_durable_or_cached_index(group, local_cached_index).unwrap_or_default(),
            false => RaftIndex(0),
        };
        let leader_ack_index = if has_local_waiters && !context.lacks_quorum_contact(group) {
            local_cached_index
        } else {
            RaftIndex(0)
        };
        let (Some(partition), Some(tail)) = (context.partitions.get_mut(&group), context.driver.tail(group))
        else {
            return;
        };
        let count = |queue: &VecDeque<Waiter>, cached_index: RaftIndex| {
            let is_due = |waiter: &&Waiter| {
                waiter.index <= cached_index && can_acknowledge_early(partition, tail, waiter, term)
            };
            queue.iter().take_while(is_due).count()
        };
        let (all_count, local_count) =
            (count(&partition.waiters, all_cached_index), count(&partition.local_waiters, leader_ack_index));
        let mut due = std::mem::take(&mut self.early_ack_buffer);
        due.extend(partition.waiters.drain(..all_count));
        due.extend(partition.local_waiters.drain(..local_count));
        // With one replica, `acks=1` gives the same guarantee as `acks=all`.
        let acks_all_waiters = &due[..if voter_count == 1 { due.len() } else { all_count }];
        if let Some(newest) = acks_all_waiters.iter().map(|waiter| waiter.index).max() {
            partition.early_acks.record_acks_all(newest);
            self.commit_waits.has_early_acks = true;
            if !partition.watchers.is_empty() && !is_planted(Bug::EarlyAckNotMarked) {
                context.step_changes.fetch_wakeups.insert(group);
            }
        }
        if let Some(newest) = due.iter().map(|waiter| waiter.index).max() {
            partition.early_acks.record(newest, now_ms);
        }
        context.metrics.early_acks.add(due.len() as u64);
        for waiter in due.drain(..) {
            self.on_produce_completed(context, group, waiter.who, true);
        }
        self.early_ack_buffer = due;
    }
}

/// Returns whether a waiter may be acknowledged early: it must wait for a produced, non-transactional batch,
/// and the number of uncommitted records must stay below `flush.messages`.
fn can_acknowledge_early(partition: &Partition, tail: &Tail, waiter: &Waiter, term: Term) -> bool {
    if waiter.term != term || !matches!(waiter.who, WaiterKind::Produce { .. }) {
        return false;
    }
    let Some(Ok(info)) = tail.entry(waiter.index).map(|entry| batch::peek(&entry.data)) else { return false };
    (!info.is_transactional() || is_planted(Bug::TransactionAcknowledgedEarly))
        && info.next_offset().0 - partition.high_watermark.0 < partition.config.flush_messages
}
