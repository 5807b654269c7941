//! Throttles replicas that are catching up. `leader.replication.throttled.rate` and
//! `follower.replication.throttled.rate` give bytes per second for the whole node, and apply to the replicas
//! listed in the topics' `….replication.throttled.replicas`. Each rate has a [`Budget`], to which the
//! transferred bytes are charged. The load balancer's moves have a rate, a budget and a queue of their own.
//!
//! ```text
//! leader:    throttled member ─▶ paced by Raft's driver ─▶ needs entries ─▶ queued ─▶ budget available ─▶ one append is sent and charged
//! follower:  an append arrives ─▶ charged ─▶ its leader is paused ─▶ budget available ─▶ the leader may send the next
//! ```
//! **Only an out-of-sync replica is throttled, and only while a quorum is in sync without it**, so no
//! acknowledgement ever waits for the budget. The final append of a catch-up is never throttled, nor are
//! heartbeats, votes and snapshots (a few KiB). The leader uses its own ISR; a follower uses the ISR in the
//! metadata snapshot.
//!
//! One append of any size may pass whenever the budget is not overdrawn. The next append waits for the time
//! that those bytes take at the configured rate. The rate therefore holds on average, and even the smallest
//! rate makes progress.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use chronik_core_config::throttled::ThrottledReplicas;
use chronik_core_metadata::snapshot::PartitionView;
use chronik_raft::driver::MemberProgress;
use chronik_raft::eraftpb::{Message, MessageType};
use chronik_wal::types::{PeerId, RaftGroupId};

use super::Replication;
use super::paired_changes::is_waiting_learner;
use crate::Timer;
use crate::context::ShardContext;
use crate::partition::Partition;
pub use crate::partition::rate_budget::Budget;
use crate::storage::key_memory::KeyMemory;

/// The bounds of the size of an append with several entries. Produced batches wait for the member's sync of an append,
/// so it holds only what the rate allows in two round trips.
const APPEND_BYTES_MIN: u64 = 128 << 10;
const APPEND_BYTES_MAX: u64 = 1 << 20;

/// Interval at which paused leaders are resumed. They are resumed one at a time, because the first append
/// that arrives uses up the budget that they all share.
const RESUME_INTERVAL_MS: u64 = 5;

/// The budgets of a node.
#[derive(Debug, Default)]
pub struct Budgets {
    /// The budgets for bytes sent as a leader: at the operator's rate, and at the balancer's.
    sent: [Budget; 2],
    /// The budget for bytes received as a follower.
    received: Budget,
    /// The budget for uploads to the object store.
    pub(crate) uploaded: Budget,
    /// The budget for reads from the object store.
    pub(crate) downloaded: Budget,
    /// The budget for the bytes that compaction reads.
    pub(crate) compacted: Budget,
    pub(crate) key_memory: KeyMemory,
    pub(crate) disk_space: crate::disk_space::Ledger,
    /// Each read-ahead of the node holds a clone, which counts it.
    pub(crate) read_aheads: Arc<()>,
    /// The newest generation that any shard has found in the object store. It makes the others check at once.
    pub(crate) store_generation: AtomicU64,
    /// The newest generation of the store that the node's metadata records. Written by shard 0.
    pub(crate) recorded_generation: AtomicU64,
    /// Whether the latest check of any shard has missed the identity object in the store.
    pub(crate) lacks_identity: AtomicBool,
}

/// The leader's state for a throttled member.
#[derive(Clone, Copy, Debug, Default)]
struct ThrottledMember {
    /// Bytes charged in advance for the next append. The charge is corrected when the append is sent.
    precharged_bytes: u64,
    /// The rate of that charge, and the position of its budget.
    rate: u64,
    budget_index: usize,
    is_queued: bool,
    sent_at_ms: Option<u64>,
    /// The smoothed time from an append to its response.
    round_trip_us: u64,
}

/// The throttling state of a shard.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    budgets: Arc<Budgets>,
    /// The throttled members of the Raft groups that this shard leads.
    members: BTreeMap<(RaftGroupId, PeerId), ThrottledMember>,
    /// The throttled members that wait for an append, for each budget.
    queues: [VecDeque<(RaftGroupId, PeerId)>; 2],
    /// Raft groups whose leaders on other nodes are paused.
    paused_groups: VecDeque<RaftGroupId>,
    timer_at_ms: Option<u64>,
}

impl Throttle {
    /// Creates the state with nothing throttled.
    #[must_use]
    pub(crate) fn new(budgets: Arc<Budgets>) -> Self {
        Self { budgets, ..Self::default() }
    }
}

impl Replication {
    /// Recomputes the throttled members of a Raft group that this shard leads, after its members, ISR or
    /// configuration changed.
    pub(crate) fn refresh_throttled_members(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if context.config.leader_replication_throttled_rate.is_none()
            && self.throttle.members.is_empty()
            && context.snapshot.balancer.marks.is_empty()
        {
            return;
        }
        let throttled = self.throttled_members(context, group);
        let previously_throttled =
            self.throttle.members.range((group, PeerId(0))..=(group, PeerId(u64::MAX)));
        let previously_throttled: Vec<PeerId> = previously_throttled.map(|((_, peer), _)| *peer).collect();
        for peer in previously_throttled.iter().filter(|peer| !throttled.contains(peer)) {
            let member = self.throttle.members.remove(&(group, *peer));
            self.refund_unsent(context, member.unwrap_or_default());
            context.driver.set_member_throttled(group, *peer, false);
        }
        for peer in throttled.iter().filter(|peer| !previously_throttled.contains(peer)) {
            self.throttle.members.insert((group, *peer), ThrottledMember::default());
            context.driver.set_member_throttled(group, *peer, true);
            self.on_throttled_response(context, group, *peer);
        }
    }

    fn throttled_members(&self, context: &ShardContext, group: RaftGroupId) -> Vec<PeerId> {
        let Some(partition) = context.partitions.get(&group) else { return Vec::new() };
        if self.send_rate(context, group).is_none() || context.is_exempt_from_throttle(group) {
            return Vec::new();
        }
        let in_sync = partition.in_sync.nodes();
        let has_quorum = in_sync.len() > context.voter_count(group) / 2 && !context.driver.is_joint(group);
        let is_in_sync = |member: &MemberProgress| {
            member.is_voter && context.node_of(group, member.peer).is_some_and(|node| in_sync.contains(&node))
        };
        // The balancer's rate must not delay the repair of a replica that stays.
        let mark = context
            .snapshot
            .balancer
            .marks
            .get(&partition.key())
            .filter(|_| self.configured_send_rate(context, partition).is_none());
        let stays = |peer| {
            mark.zip(context.node_of(group, peer)).is_some_and(|(mark, node)| mark.from.contains(&node))
        };
        let is_throttled = |member: &MemberProgress| match member.is_voter {
            _ if stays(member.peer) => false,
            true => has_quorum && !is_in_sync(member),
            false => !is_waiting_learner(context, group, member.peer),
        };
        let local_peer = context.driver.state(group).map(|state| state.peer);
        let members = context.driver.progress(group).into_iter().filter(is_throttled);
        members.map(|member| member.peer).filter(|peer| Some(*peer) != local_peer).collect()
    }

    fn configured_send_rate(&self, context: &ShardContext, partition: &Partition) -> Option<u64> {
        let is_listed = self.is_in_throttled_replicas(context, partition, &partition.config.leader_throttled);
        context.config.leader_replication_throttled_rate.filter(|_| is_listed)
    }

    /// Returns the rate for the throttled members of a Raft group.
    fn send_rate(&self, context: &ShardContext, group: RaftGroupId) -> Option<u64> {
        let (partition, balancer) = (context.partitions.get(&group)?, &context.snapshot.balancer);
        self.configured_send_rate(context, partition).or_else(|| {
            // New records come on top, or a busy partition would never catch up. Concurrent moves take turns.
            let new_bytes =
                partition.traffic_in.per_second(context.now.mono_ms) * balancer.config.moves_per_node;
            (balancer.marks.contains_key(&partition.key()) && partition.high_watermark > partition.log_start)
                .then_some(balancer.config.move_rate + new_bytes)
        })
    }

    /// Returns whether an operator's throttle on this node slows down a replica that is not being added. A reassignment has its own report.
    pub(crate) fn throttles_catch_up(&self, context: &ShardContext, partition: &Partition) -> bool {
        let group = partition.group;
        let is_assigned = |peer: PeerId| {
            context
                .partition_view(group)
                .is_some_and(|view| view.adding.iter().all(|added| added.peer != peer))
        };
        let mut members = self.throttle.members.range((group, PeerId(0))..=(group, PeerId(u64::MAX)));
        let is_sender = members.any(|((_, peer), _)| is_assigned(*peer))
            && self.configured_send_rate(context, partition).is_some();
        is_sender
            || context.config.follower_replication_throttled_rate.is_some()
                && self.is_follower_throttled(context, group)
                && context.driver.state(group).is_some_and(|state| is_assigned(state.peer))
    }

    /// Returns whether `replicas` includes this node's replica of the partition.
    fn is_in_throttled_replicas(
        &self,
        context: &ShardContext,
        partition: &Partition,
        replicas: &ThrottledReplicas,
    ) -> bool {
        replicas.contains(partition.name.index, context.node)
    }

    /// Stops throttling a Raft group's members, because this replica lost leadership or was removed.
    pub(crate) fn stop_throttling(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let members = self.throttle.members.range((group, PeerId(0))..=(group, PeerId(u64::MAX)));
        for member in Vec::from_iter(members.map(|(_, member)| *member)) {
            self.refund_unsent(context, member);
        }
        self.throttle.members.retain(|(other, _), _| *other != group);
    }

    /// Refunds the advance charge of appends that will not be sent, so that the queued members do not wait for it.
    fn refund_unsent(&mut self, context: &mut ShardContext, member: ThrottledMember) {
        if member.precharged_bytes > 0 {
            let budget = &self.throttle.budgets.sent[member.budget_index];
            budget.refund(member.precharged_bytes, member.rate);
            self.set_throttle_timer(context, budget.available_at_ms());
        }
    }

    /// Handles a response from a member of a Raft group that this shard leads.
    pub(crate) fn on_throttled_response(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        peer: PeerId,
    ) {
        let Some(throttled_member) = self.throttle.members.get_mut(&(group, peer)) else { return };
        if !throttled_member.is_queued && context.driver.needs_throttled_append(group, peer) {
            if let Some(sent_at_ms) = throttled_member.sent_at_ms.take() {
                let took_us = (context.now.mono_ms - sent_at_ms) * 1_000;
                throttled_member.round_trip_us = (3 * throttled_member.round_trip_us + took_us) / 4;
            }
            throttled_member.is_queued = true;
            let unsent = *throttled_member;
            throttled_member.precharged_bytes = 0;
            self.refund_unsent(context, unsent);
            let configured = context
                .partitions
                .get(&group)
                .and_then(|partition| self.configured_send_rate(context, partition));
            let budget_index = usize::from(configured.is_none());
            self.throttle.queues[budget_index].push_back((group, peer));
            self.send_throttled_appends(context, budget_index);
        }
    }

    /// Sends appends to the waiting members in round-robin order, while the budget allows.
    fn send_throttled_appends(&mut self, context: &mut ShardContext, budget_index: usize) {
        let now_ms = context.now.mono_ms;
        while let Some((group, peer)) = self.throttle.queues[budget_index].front().copied() {
            let rate = self.send_rate(context, group).or(context.config.leader_replication_throttled_rate);
            let budget = &self.throttle.budgets.sent[budget_index];
            let available_at_ms = budget.available_at_ms();
            if rate.is_some() && available_at_ms > now_ms {
                return self.set_throttle_timer(context, available_at_ms);
            }
            self.throttle.queues[budget_index].pop_front();
            let Some(throttled_member) = self.throttle.members.get_mut(&(group, peer)) else { continue };
            throttled_member.is_queued = false;
            if !context.driver.needs_throttled_append(group, peer) {
                continue;
            }
            let bytes = rate
                .map_or(u64::MAX, |rate| rate.saturating_mul(2 * throttled_member.round_trip_us) / 1_000_000)
                .clamp(APPEND_BYTES_MIN, APPEND_BYTES_MAX);
            throttled_member.sent_at_ms = Some(now_ms);
            if let Some(rate) = rate {
                throttled_member.budget_index = budget_index;
                budget.charge(bytes, rate, now_ms);
                (throttled_member.precharged_bytes, throttled_member.rate) = (bytes, rate);
            }
            context.driver.send_throttled_append(group, peer, bytes);
        }
    }

    /// Charges the actual size of an append that is sent to a throttled member.
    pub(crate) fn charge_sent_append(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        to: PeerId,
        message: &Message,
    ) {
        let Some(rate) = self.throttle.members.get(&(group, to)).and_then(|_| self.send_rate(context, group))
        else {
            return;
        };
        let (throttled_member, bytes) =
            (self.throttle.members.entry((group, to)).or_default(), payload_bytes(message));
        // The append that was charged in advance may turn out to be a snapshot, or to have only empty entries.
        let is_copy = message.has_snapshot() || !message.entries.is_empty();
        if bytes > 0 || (is_copy && throttled_member.precharged_bytes > 0) {
            let budget_index = throttled_member.budget_index;
            let budget = &self.throttle.budgets.sent[budget_index];
            budget.refund(std::mem::take(&mut throttled_member.precharged_bytes), throttled_member.rate);
            budget.charge(bytes, rate, context.now.mono_ms);
            // The append is usually smaller than the advance charge, so other members may proceed sooner.
            self.send_throttled_appends(context, budget_index);
        }
    }

    /// Returns whether an append from a leader on another node may be accepted now, or `None` if it is not
    /// throttled. An accepted append is charged, and the caller must pause the leader
    /// ([`chronik_raft::Driver::throttle_leader`]).
    pub(crate) fn try_accept_throttled_append(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        message: &Message,
    ) -> Option<bool> {
        let rate = context.config.follower_replication_throttled_rate?;
        let bytes = payload_bytes(message);
        if bytes == 0 || !self.is_follower_throttled(context, group) {
            return None;
        }
        if message.entries.last().is_some_and(|entry| entry.index >= message.commit) {
            // This append brings the replica up to the commit index, so do not throttle it. The replica may
            // already have been promoted to a voter that commits depend on, and the promotion may be among
            // these very entries.
            self.throttle.paused_groups.retain(|other| *other != group);
            context.driver.throttle_leader(group, false);
            return None;
        }
        let budget = &self.throttle.budgets.received;
        let is_available = budget.is_available(context.now.mono_ms);
        if is_available {
            budget.charge(bytes, rate, context.now.mono_ms);
        }
        let available_at_ms = budget.available_at_ms();
        if !self.throttle.paused_groups.contains(&group) {
            self.throttle.paused_groups.push_back(group);
        }
        self.set_throttle_timer(context, available_at_ms);
        Some(is_available)
    }

    /// Resumes the paused leaders of Raft groups that need this replica for their quorum. Called when an ISR
    /// may have changed.
    pub(crate) fn resume_needed_leaders(&mut self, context: &mut ShardContext) {
        for _ in 0..self.throttle.paused_groups.len() {
            let Some(group) = self.throttle.paused_groups.pop_front() else { return };
            match self.is_follower_throttled(context, group) {
                true => self.throttle.paused_groups.push_back(group),
                false => context.driver.throttle_leader(group, false),
            }
        }
    }

    fn is_follower_throttled(&self, context: &ShardContext, group: RaftGroupId) -> bool {
        let Some(partition) = context.partitions.get(&group) else { return false };
        if !self.is_in_throttled_replicas(context, partition, &partition.config.follower_throttled)
            || context.is_exempt_from_throttle(group)
        {
            return false;
        }
        let (Some(configuration), Some(state)) =
            (context.driver.configuration(group), context.driver.state(group))
        else {
            return false;
        };
        if context.driver.is_joint(group) {
            return false;
        }
        if !configuration.get_voters().contains(&state.peer.0) {
            return true;
        }
        let has_quorum_without_local_replica = |view: &PartitionView| {
            // After a leader has failed, its ISR stays until the successor has committed an entry, which may need this replica.
            let reachable_count = view.in_sync.iter().filter(|node| context.nodes_up.contains(node)).count();
            // The leader may need this replica in a configuration that it has yet to receive.
            let has_new_voter = view.adding.iter().any(|replica| view.in_sync.contains(&replica.node));
            !view.in_sync.contains(&context.node)
                && !has_new_voter
                && reachable_count > configuration.get_voters().len() / 2
                && context.snapshot.acting_leader(view).is_some()
        };
        context.partition_view(group).is_some_and(has_quorum_without_local_replica)
    }

    fn set_throttle_timer(&mut self, context: &mut ShardContext, at_ms: u64) {
        let at_ms = at_ms.max(context.now.mono_ms);
        match self.throttle.timer_at_ms {
            Some(before_ms) if before_ms <= at_ms => return,
            Some(before_ms) => context.timers.remove(&(before_ms, Timer::Throttle)),
            None => true,
        };
        self.throttle.timer_at_ms = Some(at_ms);
        context.set_timer(at_ms, Timer::Throttle);
    }

    /// Resumes the members and leaders whose wait for the budget is over.
    pub(crate) fn throttle_due(&mut self, context: &mut ShardContext) {
        self.throttle.timer_at_ms = None;
        (0..self.throttle.queues.len())
            .for_each(|budget_index| self.send_throttled_appends(context, budget_index));
        self.resume_paused_leaders(context);
    }

    fn resume_paused_leaders(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        while !self.throttle.paused_groups.is_empty() {
            let is_throttled = context.config.follower_replication_throttled_rate.is_some();
            let available_at_ms = self.throttle.budgets.received.available_at_ms();
            if is_throttled && available_at_ms > now_ms {
                return self.set_throttle_timer(context, available_at_ms);
            }
            let Some(group) = self.throttle.paused_groups.pop_front() else { return };
            context.driver.throttle_leader(group, false);
            if is_throttled && !self.throttle.paused_groups.is_empty() {
                return self.set_throttle_timer(context, now_ms + RESUME_INTERVAL_MS);
            }
        }
    }

    /// Applies changed or removed throttle rates.
    pub(crate) fn throttle_changed(&mut self, context: &mut ShardContext) {
        self.throttle.budgets.sent.iter().for_each(Budget::reset);
        self.throttle.budgets.received.reset();
        let groups: Vec<RaftGroupId> = context.partitions.keys().copied().collect();
        groups.into_iter().for_each(|group| self.refresh_throttled_members(context, group));
        self.throttle_due(context);
    }
}

fn payload_bytes(message: &Message) -> u64 {
    match message.get_msg_type() {
        MessageType::MsgAppend => message.entries.iter().map(|entry| entry.data.len() as u64).sum(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_run_throughput_equals_the_rate_for_any_append_size() {
        for (bytes, rate) in [(1 << 20, 10_000), (1_000, 100_000), (1 << 20, 50_000_000), (7, 1)] {
            let budget = Budget::default();
            let (mut now_ms, start_ms, mut passed) = (5_000, 5_000, 0);
            for _ in 0..100 {
                now_ms = budget.available_at_ms().max(now_ms);
                assert!(budget.is_available(now_ms));
                budget.charge(bytes, rate, now_ms);
                passed += bytes;
            }
            let took_ms = budget.available_at_ms() - start_ms;
            let ideal_ms = passed * 1_000 / rate;
            assert!(
                (ideal_ms..=ideal_ms + 200).contains(&took_ms),
                "appends of {bytes} bytes at {rate} bytes/s took {took_ms} ms, expected {ideal_ms} ms"
            );
        }
    }

    #[test]
    fn unsent_bytes_are_refunded_and_idle_time_is_not_saved() {
        let budget = Budget::default();
        budget.charge(1_000, 1_000, 10_000);
        assert_eq!(budget.available_at_ms(), 11_000);
        budget.refund(1_000, 1_000);
        assert!(budget.is_available(10_000));
        budget.charge(1_000, 1_000, 60_000);
        budget.charge(1_000, 1_000, 60_000);
        assert_eq!(budget.available_at_ms(), 62_000, "the idle minute gives no credit");
        budget.charge(1, 0, 62_000);
        assert!(budget.is_available(63_000), "one byte is charged at the smallest rate");
        budget.reset();
        assert!(budget.is_available(0));
    }
}
