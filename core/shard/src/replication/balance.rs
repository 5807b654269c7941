//! Returns leadership to preferred replicas, and gives it up while this node is impaired or accepts no clients
//! (`fitness/`), while this shard has no memory for records, or while this node lacks a partition's object store. Each shard
//! does so for the partitions that it leads.
//!
//! A check runs every `leader.imbalance.check.interval.seconds`. It examines only the partitions whose
//! preferred replica is on another node, so it costs nothing in a balanced cluster. Many transfers run
//! concurrently.
//!
//! Invariants: leadership moves only to a preferred replica that has caught up, and whose node has been up
//! for [`LEADER_TENURE_MIN_MS`]. If leadership returns to this replica soon after a transfer, the wait before the next
//! transfer doubles, so that leadership does not flap.

use std::collections::{BTreeMap, BTreeSet};

use chronik_raft::error::ProposeError;
use chronik_raft::leadership::Leadership;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{NodeId, RaftGroupId};

use super::Replication;
use super::leader_transfer::{TRANSFERS_MAX, can_take_over};
use crate::Timer;
use crate::context::ShardContext;
use crate::fitness::{Impairment, NodeHealth};

/// Timer interval while there is nothing to transfer. `BUSY_STEP_MS` is the interval while transfers are
/// queued behind the concurrency limit.
const IDLE_STEP_MS: u64 = 1_000;
const BUSY_STEP_MS: u64 = 10;

/// Minimum time that a leader keeps a partition before transferring it. The target node must also have been
/// up for this long.
const LEADER_TENURE_MIN_MS: u64 = 5_000;

/// Time after which a node that accepts no clients yet gives up its leaderships. An ordinary start takes less.
const STARTING_MS: u64 = 2_000;

/// Time after which a node without the object store gives up its tiered partitions. By then, every node has noticed the
/// beginning or the end of an outage that they share.
const WITHOUT_STORE_MS: u64 = 10_000;

/// A partition is flapping if its leadership returns to this replica within this time after a transfer.
const FLAP_WINDOW_MS: u64 = 15_000;

/// Maximum number of times that a flapping partition's wait doubles. The longest wait is 320 seconds, which
/// is close to Kafka's default check interval.
const BACKOFF_EXPONENT_MAX: u32 = 6;

/// The last transfer of a partition.
#[derive(Clone, Copy, Debug)]
struct TransferAttempt {
    at_ms: u64,
    /// Number of earlier transfers after which leadership soon returned to this replica.
    flap_count: u32,
}

/// The state of leader balancing on a shard.
#[derive(Debug, Default)]
pub(super) struct LeaderBalancer {
    up_since_ms: BTreeMap<NodeId, u64>,
    /// Partitions led by this shard whose preferred replica is on another node, each with the time at which
    /// that became so.
    non_preferred: BTreeMap<RaftGroupId, u64>,
    attempts: BTreeMap<RaftGroupId, TransferAttempt>,
    /// Partitions that the current check has yet to examine.
    to_check: Vec<RaftGroupId>,
    in_progress: BTreeSet<RaftGroupId>,
    next_check_ms: u64,
    /// When this shard first saw that its node accepts no clients yet.
    starting_since_ms: Option<u64>,
    /// Since when this node has lacked the object store that another node has.
    without_store_since_ms: Option<u64>,
    /// Number of transfers because of an impairment.
    impairment_transfers: usize,
}

impl Replication {
    pub(super) fn update_node_uptime(&mut self, context: &ShardContext, node: NodeId, is_up: bool) {
        match is_up {
            true => drop(self.balance.up_since_ms.insert(node, context.now.mono_ms)),
            false => drop(self.balance.up_since_ms.remove(&node)),
        }
    }

    pub(super) fn balance_leadership_changed(
        &mut self,
        context: &ShardContext,
        group: RaftGroupId,
        leadership: Leadership,
    ) {
        self.balance.non_preferred.remove(&group);
        if matches!(leadership, Leadership::Leader { .. }) {
            self.recheck_preferred_leader(context, group);
        }
    }

    /// Rechecks a partition whose preferred replica may have changed.
    pub(crate) fn recheck_preferred_leader(&mut self, context: &ShardContext, group: RaftGroupId) {
        if context.config.auto_leader_rebalance_enable && self.remote_preferred_node(context, group).is_some()
        {
            self.balance.non_preferred.entry(group).or_insert(context.now.mono_ms);
        }
    }

    /// Returns the node of the preferred replica, if this shard leads the partition and the preferred replica
    /// is on another node.
    fn remote_preferred_node(&self, context: &ShardContext, group: RaftGroupId) -> Option<NodeId> {
        context.leader_partition(group).ok()?;
        self.preferred_node(context, group).filter(|node| *node != context.node)
    }

    /// Starts a check if one is due, and starts transfers up to the concurrency limit.
    pub(crate) fn balance(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        let balance = &mut self.balance;
        let impairment =
            context.health.of(context.node).impairment.filter(|_| !is_planted(Bug::ImpairedLeaderStays));
        let is_starting = context.health.of(context.node).is_starting
            && now_ms >= *balance.starting_since_ms.get_or_insert(now_ms) + STARTING_MS;
        let is_unavailable = is_starting || context.is_memory_exhausted();
        if (impairment.is_some() || is_unavailable) && balance.to_check.is_empty() {
            balance.to_check = context.partitions.keys().rev().copied().collect();
        }
        if context.is_serving() && balance.to_check.is_empty() && now_ms >= balance.next_check_ms {
            let check_interval_s =
                u64::try_from(context.config.leader_imbalance_check_interval_seconds).unwrap_or(1);
            balance.next_check_ms = now_ms.saturating_add(check_interval_s.saturating_mul(1_000));
            balance.to_check = balance.non_preferred.keys().rev().copied().collect();
            let non_preferred = &balance.non_preferred;
            balance.attempts.retain(|group, last| {
                non_preferred.contains_key(group) || now_ms < last.at_ms + FLAP_WINDOW_MS
            });
        }
        let lacks_store = context.health.of(context.node).lacks_store && context.do_some_nodes_lack_store();
        balance.without_store_since_ms =
            lacks_store.then(|| balance.without_store_since_ms.unwrap_or(now_ms));
        let lacks_store =
            balance.without_store_since_ms.is_some_and(|since_ms| now_ms >= since_ms + WITHOUT_STORE_MS);
        if lacks_store && balance.to_check.is_empty() {
            let groups = context.partitions.keys().rev().copied();
            balance.to_check = groups.filter(|group| context.lacks_store_for(*group, context.node)).collect();
        }
        let is_transferring = |group: &RaftGroupId| {
            matches!(context.driver.check_proposable(*group, 0), Err(ProposeError::Transferring))
        };
        balance.in_progress.retain(is_transferring);
        while self.balance.in_progress.len() < TRANSFERS_MAX
            && (impairment.is_some() || !context.driver.is_overloaded())
            && let Some(group) = self.balance.to_check.pop()
        {
            match impairment {
                Some(impairment) => self.transfer_from_impaired(context, group, impairment),
                None if is_unavailable => self.transfer_from_unavailable(context, group),
                None if lacks_store && context.lacks_store_for(group, context.node) => {
                    self.transfer_to_store(context, group)
                }
                None => self.transfer_to_preferred(context, group),
            }
        }
        let step_ms = if self.balance.to_check.is_empty() { IDLE_STEP_MS } else { BUSY_STEP_MS };
        context.set_timer(now_ms + step_ms, Timer::LeaderBalance);
    }

    /// Transfers leadership to the most up-to-date replica on a fitter node. This needs nothing from the local disk.
    fn transfer_from_impaired(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        impairment: Impairment,
    ) {
        let health_of = |peer| {
            let node = context
                .reachable_node(group, peer)
                .filter(|node| !context.health.silent_nodes.contains(node))?;
            Some(context.health.of(node)).filter(|health| {
                !health.has_overdue_io
                    && health.impairment < Some(impairment)
                    && !context.disk_space.is_low_on(node)
            })
        };
        // A new leader would gain nothing if its quorum still needed this disk.
        if impairment != Impairment::PartialNetwork
            && !context.driver.is_quorum(group, |peer| health_of(peer).is_some())
        {
            return;
        }
        let mut voters = context.driver.progress(group);
        let commit = context.driver.commit(group).unwrap_or_default();
        let accepts_clients = |peer| {
            health_of(peer).is_some_and(|health| !health.is_starting || group == RaftGroupId::METADATA)
        };
        voters.retain(|member| member.is_voter && member.matched >= commit && accepts_clients(member.peer));
        // This replica must lead until it has refilled one that lacks the oldest records, if its disk works at all.
        voters.retain(|member| {
            impairment == Impairment::DiskStalled || !context.lacks_records(group, member.peer)
        });
        // Equally good replicas take turns, so that one node does not get all leaderships.
        self.balance.impairment_transfers += usize::from(!voters.is_empty());
        let first = self.balance.impairment_transfers % voters.len().max(1);
        voters.rotate_left(first);
        let best = voters.iter().min_by_key(|member| {
            let drawbacks = health_of(member.peer).map(|health| (health.impairment, health.lacks_store));
            (drawbacks, std::cmp::Reverse(member.matched))
        });
        if best.is_some_and(|member| context.driver.transfer_leader(group, member.peer)) {
            self.balance.in_progress.insert(group);
        }
    }

    /// Transfers leadership to a node that accepts clients. This one may be unable to for long: it cannot register while
    /// there is no active controller, and offline partitions may fill its memory.
    ///
    /// The target's memory may be exhausted too, which this node cannot see. Leadership therefore moves to the next replica
    /// in the assignment, so that it reaches all of them and does not alternate between two.
    pub(crate) fn transfer_from_unavailable(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let can_commit =
            context.leader_partition(group).is_ok_and(|(one, _)| !context.is_quorum_stalled(one));
        if group == RaftGroupId::METADATA || !can_commit {
            return;
        }
        self.refresh_isr(context, group);
        // A transfer to a replica that lags would only block producers.
        let (commit, members) =
            (context.driver.commit(group).unwrap_or_default(), context.driver.progress(group));
        let candidates = self.eligible_transferees(context, group).into_iter().filter(|(node, peer)| {
            !context.health.of(*node).is_starting
                // That node would give the leadership back, unless this one accepts no clients.
                && (!context.would_lose_store(group, *node) || context.health.of(context.node).is_starting)
                && members.iter().any(|member| member.peer == *peer && member.matched >= commit)
        });
        let assigned = &context.partitions[&group].members;
        let index_of = |node: NodeId| assigned.iter().position(|member| member.node == node);
        let local_index = index_of(context.node);
        let target = candidates.min_by_key(|(node, _)| (index_of(*node) < local_index, index_of(*node)));
        if target.is_some_and(|(_, peer)| context.driver.transfer_leader(group, peer)) {
            self.balance.in_progress.insert(group);
        }
    }

    /// Transfers leadership to a replica that stays, and whose node finds the object store.
    fn transfer_to_store(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let leader = context.leader_partition(group);
        if !leader.is_ok_and(|(partition, _)| partition.keeps_leadership_until_ms <= context.now.mono_ms) {
            return;
        }
        self.refresh_isr(context, group);
        let target = context.partition_view(group).map(|view| view.target()).unwrap_or_default();
        let transferee = self.eligible_transferees(context, group).into_iter().find(|(node, peer)| {
            // A node checks its store only once it has registered.
            let is_checked = |since_ms: &u64| context.now.mono_ms >= since_ms + LEADER_TENURE_MIN_MS;
            let health = context.health.of(*node);
            !health.lacks_store
                && !health.is_starting
                && self.balance.up_since_ms.get(node).is_some_and(is_checked)
                && target.iter().any(|replica| replica.peer == *peer)
                && can_take_over(context, group, *peer)
        });
        match transferee {
            Some((_, peer)) if context.driver.transfer_leader(group, peer) => {
                self.balance.in_progress.insert(group);
            }
            Some(_) => {}
            None => self.transfer_to_preferred(context, group),
        }
    }

    fn transfer_to_preferred(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let now_ms = context.now.mono_ms;
        let Some(node) = self.remote_preferred_node(context, group) else {
            self.balance.non_preferred.remove(&group);
            return;
        };
        let (Some(&since_ms), Some(&up_since_ms)) =
            (self.balance.non_preferred.get(&group), self.balance.up_since_ms.get(&node))
        else {
            return;
        };
        let last = self.balance.attempts.get(&group).filter(|last| since_ms < last.at_ms + FLAP_WINDOW_MS);
        let flap_count = last.map_or(0, |last| (last.flap_count + 1).min(BACKOFF_EXPONENT_MAX));
        let from_ms = since_ms.max(up_since_ms).max(last.map_or(0, |last| last.at_ms));
        if now_ms < from_ms + (LEADER_TENURE_MIN_MS << flap_count)
            || (NodeHealth { lacks_store: false, ..context.health.of(node) }) != NodeHealth::default()
            || context.would_lose_store(group, node)
            || now_ms < context.partitions[&group].keeps_leadership_until_ms
        {
            return;
        }
        self.refresh_isr(context, group);
        let Some((_, peer)) =
            self.eligible_transferees(context, group).into_iter().find(|(other, _)| *other == node)
        else {
            return;
        };
        if can_take_over(context, group, peer) && context.driver.transfer_leader(group, peer) {
            tracing::debug!(group = group.0, to = node.0, "returning leadership to the preferred replica");
            self.balance.attempts.insert(group, TransferAttempt { at_ms: now_ms, flap_count });
            self.balance.in_progress.insert(group);
        }
    }
}
