//! Computes the ISR of the partitions that this shard leads (core/docs/safety.md, rule 14).
//!
//! A voter is in sync if it had the whole log at some time during the last `replica.lag.time.max.ms`, unless its
//! node is down, stays unreachable or has a hung disk. The ISR is cached in the partition, so that a produce request need not
//! scan Raft's progress trackers. It is recomputed when entries are applied while a follower lags, when a
//! peer connection comes up or goes down, and when leadership begins. A quiescent Raft group is not checked:
//! its followers have the whole log, and connection failures are reported separately. Each change is reported
//! to shard 0 as a leader event.
//!
//! Acknowledgements depend only on the entries that followers have, never on the ISR. The ISR decides only
//! which writes are rejected.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_core_metadata::snapshot::PartitionView;
use chronik_raft::driver::MemberProgress;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, Term};

use super::Replication;
use super::urgency::Urgency;
use crate::Timer;
use crate::context::ShardContext;
use crate::message::LeaderEvent;
use crate::partition::in_sync::{Follower, IsrState};

/// Interval at which Raft groups with a lagging follower are rechecked.
const CHECK_EVERY_MS: u64 = 100;

/// The lag that is allowed while a follower's node is unreachable, like the session timeout of a Kafka broker.
const UNREACHABLE_MS: u64 = 6_000;

/// The Raft groups whose ISR is due to be rechecked.
#[derive(Debug, Default)]
pub struct IsrChecks {
    groups: BTreeSet<RaftGroupId>,
    is_timer_set: bool,
}

/// Returns whether a view's ISR still holds when `term` begins, because it is that of the preceding term. A view without a
/// leader lists all replicas. A leader that was cut off announces the ISR of its own term until it learns of a successor.
pub(crate) fn is_isr_inherited(view: &PartitionView, term: Term) -> bool {
    view.leader.and_then(|leader| leader.epoch.term()).is_some_and(|known| known.0 + 1 >= term.0)
}

/// Returns whether a member is a learner that would not join the ISR if it became a voter now. On a slow link, even a few entries
/// are many seconds of lag, for which commits would then wait. Only the second voter of a partition that rejects records is
/// exempt: commits wait for it, so it joins the ISR and ends the outage.
pub(super) fn is_slow_learner(context: &ShardContext, group: RaftGroupId, peer: PeerId) -> bool {
    let commit = context.driver.commit(group).unwrap_or_default();
    let follower =
        context.partitions.get(&group).and_then(|partition| partition.in_sync.followers.get(&peer));
    let lags = |member: &MemberProgress| member.peer == peer && !member.is_voter && member.matched < commit;
    context.driver.progress(group).iter().any(lags)
        && (context.voter_count(group) > 1 || context.urgency(group) == Urgency::Move)
        && !follower.is_some_and(|follower| follower.keeps_pace(context.now.mono_ms))
}

impl Replication {
    /// Initializes the ISR when this replica becomes leader. It keeps the reachable members of the previous leader's ISR.
    /// Every other follower must catch up first, unless the log has never had a record.
    pub(crate) fn init_isr(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let members = context.driver.progress(group);
        let now_ms = context.now.mono_ms;
        let is_empty = context.driver.log_end_offset(group).is_some_and(|end| end.0 == 0);
        let Some(Leadership::Leader { term }) = context.driver.leadership(group) else { return };
        let view = context.partition_view(group);
        let was_in_sync = |node: NodeId| {
            is_empty || view.is_none_or(|view| is_isr_inherited(view, term) && view.in_sync.contains(&node))
        };
        // The quorum that has just committed this term's first entry is in sync, even if newer entries follow it.
        let commit = context.driver.commit(group);
        let follower = |member: &MemberProgress| {
            let has_committed = commit.is_some_and(|commit| member.matched >= commit);
            let node = context.reachable_node(group, member.peer);
            let is_in_sync = node.is_some_and(|node| has_committed || was_in_sync(node));
            (member.peer, Follower::caught_up_at(is_in_sync.then_some(now_ms)))
        };
        let followers = members.iter().map(follower).collect();
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        partition.in_sync = IsrState { followers, ..IsrState::default() };
        self.refresh_isr(context, group);
    }

    /// Clears the ISR when this replica loses leadership.
    pub(crate) fn clear_isr(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        self.in_sync.groups.remove(&group);
        self.stop_throttling(context, group);
        if let Some(partition) = context.partitions.get_mut(&group) {
            partition.in_sync = IsrState::default();
        }
    }

    /// Schedules an ISR check for a Raft group in which a follower may have fallen behind.
    pub(crate) fn schedule_isr_check(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let has_followers =
            context.partitions.get(&group).is_some_and(|p| p.in_sync.count() > 0 && p.members.len() > 1);
        if has_followers {
            self.in_sync.groups.insert(group);
            self.set_isr_timer(context);
        }
    }

    fn set_isr_timer(&mut self, context: &mut ShardContext) {
        if !std::mem::replace(&mut self.in_sync.is_timer_set, true) {
            context.set_timer(context.now.mono_ms + CHECK_EVERY_MS, Timer::InSync);
        }
    }

    /// Runs the scheduled ISR checks.
    pub(crate) fn run_isr_checks(&mut self, context: &mut ShardContext) {
        self.in_sync.is_timer_set = false;
        for group in std::mem::take(&mut self.in_sync.groups) {
            self.refresh_isr(context, group);
        }
    }

    /// Removes a replica from the ISR until it has caught up again, because its node's process is known to be
    /// down.
    pub(crate) fn remove_from_isr(&mut self, context: &mut ShardContext, group: RaftGroupId, peer: PeerId) {
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        if let Some(follower) = partition.in_sync.followers.get_mut(&peer) {
            *follower = Follower::default();
            self.refresh_isr(context, group);
        }
    }

    /// Recomputes a Raft group's ISR, reports any change to shard 0, and schedules another check while a
    /// follower lags.
    pub(crate) fn refresh_isr(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(Leadership::Leader { .. }) = context.driver.leadership(group) else { return };
        let members = context.driver.progress(group);
        let last_index = context.driver.last_index(group).unwrap_or_default();
        let commit = context.driver.commit(group).unwrap_or_default();
        let lag_ms = u64::try_from(context.config.replica_lag_time_max_ms).unwrap_or(0);
        let (now_ms, local_node) = (context.now.mono_ms, context.node);
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        let nodes_up = &context.nodes_up;
        let assigned = &partition.members;
        let node_of = |peer| assigned.iter().find(|member| member.peer == peer).map(|member| member.node);
        let in_sync = &mut partition.in_sync;
        in_sync.followers.retain(|peer, _| members.iter().any(|member| member.peer == *peer));
        let mut has_lagging_follower = false;
        let mut peers = BTreeSet::new();
        for member in &members {
            let node = node_of(member.peer);
            let follower = in_sync.followers.entry(member.peer).or_default();
            let is_reachable = node.is_some_and(|node| node == local_node || nodes_up.contains(&node));
            if is_reachable {
                follower.update(member.matched, last_index, now_ms);
                // A follower that is far behind joins the ISR only with every committed record.
                let is_eligible =
                    member.matched >= commit || node.is_some_and(|node| in_sync.nodes.contains(&node));
                follower.track_steady_lag(member.matched, last_index, now_ms, is_eligible);
            }
            if member.matched < last_index
                && node.is_some_and(|node| node != local_node && context.health.is_minority_disk_hung(node))
            {
                *follower = Follower::default();
            }
            let lag_ms =
                if is_reachable { lag_ms } else { lag_ms.min(context.limits.timing.scaled(UNREACHABLE_MS)) };
            let is_recent = follower.caught_up_ms.is_some_and(|at_ms| now_ms - at_ms <= lag_ms);
            if !is_reachable && !is_recent {
                // Otherwise the longer limit would put it back into the ISR as soon as it is reachable.
                *follower = Follower::default();
            }
            // An unreachable follower needs rechecks only until it has dropped out of the ISR.
            has_lagging_follower |= node != Some(local_node)
                && if is_reachable { member.matched < last_index } else { is_recent };
            if member.is_voter && (is_recent || node == Some(local_node)) {
                peers.insert(member.peer);
            }
        }
        let nodes = assigned.iter().filter(|member| peers.contains(&member.peer)).map(|member| member.node);
        let nodes: Arc<[NodeId]> = nodes.collect();
        let has_changed = nodes != in_sync.nodes;
        in_sync.nodes = nodes;
        in_sync.voter_count = members.iter().filter(|member| member.is_voter).count();
        if has_changed {
            self.report_isr(context, group);
            context.step_changes.follower_progress.insert(group);
        }
        if has_lagging_follower {
            self.schedule_isr_check(context, group);
        }
        self.refresh_throttled_members(context, group);
    }

    fn report_isr(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let (Some(partition), Some(Leadership::Leader { term })) =
            (context.partitions.get(&group), context.driver.leadership(group))
        else {
            return;
        };
        if group == RaftGroupId::METADATA {
            return;
        }
        context.step_changes.leaders.push(LeaderEvent {
            topic_id: partition.name.topic_id,
            partition: partition.name.index,
            term,
            leader: context.node,
            in_sync: Some(partition.in_sync.nodes.clone()),
        });
    }
}
