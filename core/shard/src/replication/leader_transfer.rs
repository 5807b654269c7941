//! Transfers leadership at a clean shutdown and on request. `balance.rs` returns leadership to preferred
//! replicas.
//!
//! The target is an in-sync voter whose node is reachable. Raft lets the target catch up and then tells it to
//! campaign. Meanwhile the leader accepts no proposals, and produced batches wait
//! (`clients/waiting_batches.rs`). A transfer that does not complete is aborted after an election timeout.
//!
//! A shutdown transfers every Raft group that this shard leads, a bounded number at a time and the metadata
//! Raft group last. Then the shard completes its requests in flight (`shutdown.rs`). Raft groups with a single
//! voter are not transferred.

use chronik_net_codec::ErrorCode;
use chronik_raft::error::ProposeError;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId};

use super::Replication;
use crate::Timer;
use crate::context::ShardContext;
use crate::fitness::Impairment;
use crate::message::{Call, Reply};

/// Maximum number of concurrent transfers. Each completes within a few round trips and WAL writes.
pub(super) const TRANSFERS_MAX: usize = 128;

/// Maximum time that a shutdown waits for other nodes to take over leadership.
const SHUTDOWN_TRANSFER_TIMEOUT_MS: u64 = 2_000;

/// Interval at which a shutdown checks its transfers.
const SHUTDOWN_CHECK_INTERVAL_MS: u64 = 5;

/// Timeout of a requested transfer: two election timeouts.
const TRANSFER_TIMEOUT_MS: u64 = 1_200;

/// A follower can take over if it had the whole log at most this long ago. ISR membership is not
/// enough, because it allows a lag of 30 seconds. A transfer to a follower with such a lag would block
/// producers and then fail.
const FOLLOWER_LAG_MAX_MS: u64 = 500;

/// Returns whether a follower is close enough for a transfer that is not urgent. The caller has just refreshed the ISR.
pub(super) fn can_take_over(context: &ShardContext, group: RaftGroupId, peer: PeerId) -> bool {
    let follower =
        context.partitions.get(&group).and_then(|partition| partition.in_sync.followers.get(&peer));
    let recent_ms = context.limits.timing.scaled(FOLLOWER_LAG_MAX_MS);
    follower
        .and_then(|follower| follower.caught_up_ms)
        .is_some_and(|at_ms| context.now.mono_ms <= at_ms + recent_ms)
}

/// A requested transfer in progress.
#[derive(Clone, Copy, Debug)]
struct RequestedTransfer {
    call: Call,
    group: RaftGroupId,
    to: PeerId,
    deadline_ms: u64,
}

/// The leadership transfers in progress.
#[derive(Debug, Default)]
pub struct LeaderTransfers {
    requested: Vec<RequestedTransfer>,
    /// The time at which a shutdown stops waiting for transfers.
    stop_deadline_ms: u64,
}

impl Replication {
    /// Handles a leadership change of a Raft group.
    pub(crate) fn leadership_changed(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        leadership: Leadership,
    ) {
        self.balance_leadership_changed(context, group, leadership);
        if let Leadership::Follower { leader, .. } = leadership {
            let (done, rest) = std::mem::take(&mut self.transfers.requested)
                .into_iter()
                .partition::<Vec<_>, _>(|pending| pending.group == group);
            self.transfers.requested = rest;
            for pending in done {
                let result = if pending.to == leader { Ok(()) } else { Err(ErrorCode::NotLeaderOrFollower) };
                context.reply(pending.call, Reply::Transferred(result));
            }
        }
    }

    // --- on request

    /// Transfers a Raft group's leadership to a node, or to its preferred replica. Replies when the target
    /// has become leader.
    pub(crate) fn request_transfer(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        group: RaftGroupId,
        to: Option<NodeId>,
        is_full: bool,
    ) {
        match self.begin_requested_transfer(context, group, to, is_full) {
            Ok(to) => {
                let deadline_ms = context.now.mono_ms + context.limits.timing.scaled(TRANSFER_TIMEOUT_MS);
                self.transfers.requested.push(RequestedTransfer { call, group, to, deadline_ms });
                context.set_timer(deadline_ms, Timer::Transfers);
            }
            Err(code) => context.reply(call, Reply::Transferred(Err(code))),
        }
    }

    fn begin_requested_transfer(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        to: Option<NodeId>,
        is_full: bool,
    ) -> Result<PeerId, ErrorCode> {
        context.leader_term(group).map_err(|outcome| outcome.error)?;
        if is_full {
            return Err(ErrorCode::PreferredLeaderNotAvailable);
        }
        let node = to
            .or_else(|| self.preferred_node(context, group))
            .ok_or(ErrorCode::PreferredLeaderNotAvailable)?;
        if node == context.node {
            return Err(ErrorCode::ElectionNotNeeded);
        }
        if context.would_lose_store(group, node) {
            return Err(ErrorCode::PreferredLeaderNotAvailable);
        }
        self.refresh_isr(context, group);
        let transferee =
            self.eligible_transferees(context, group).into_iter().find(|(transferee, _)| *transferee == node);
        let (_, peer) = transferee.ok_or(ErrorCode::PreferredLeaderNotAvailable)?;
        let is_in_progress =
            can_take_over(context, group, peer) && context.driver.transfer_leader(group, peer);
        is_in_progress.then_some(peer).ok_or(ErrorCode::PreferredLeaderNotAvailable)
    }

    /// Returns the preferred replica: the first one in the target assignment.
    pub(super) fn preferred_node(&self, context: &ShardContext, group: RaftGroupId) -> Option<NodeId> {
        context.partition_view(group)?.target().first().map(|replica| replica.node)
    }

    /// Returns the other replicas that could become leader: in-sync voters whose nodes are up and no
    /// more impaired than this one. Those that accept clients come first, and among them the most up-to-date.
    pub(crate) fn eligible_transferees(
        &self,
        context: &ShardContext,
        group: RaftGroupId,
    ) -> Vec<(NodeId, PeerId)> {
        self.transferees_up_to(context, group, context.health.of(context.node).impairment)
    }

    fn transferees_up_to(
        &self,
        context: &ShardContext,
        group: RaftGroupId,
        impairment_max: Option<Impairment>,
    ) -> Vec<(NodeId, PeerId)> {
        let Some(partition) = context.partitions.get(&group) else { return Vec::new() };
        let in_sync = partition.in_sync.nodes();
        let is_eligible = |node: NodeId| {
            node != context.node
                && in_sync.contains(&node)
                && context.nodes_up.contains(&node)
                && !context.health.silent_nodes.contains(&node)
                && context.health.of(node).impairment <= impairment_max
        };
        let members = context.driver.progress(group).into_iter();
        let voters = members.filter(|member| member.is_voter && !context.lacks_records(group, member.peer));
        let mut transferees: Vec<_> = voters
            .filter_map(|member| {
                let index = partition.members.iter().position(|assigned| assigned.peer == member.peer)?;
                let node = partition.members[index].node;
                let drawbacks = (context.health.of(node).is_starting, context.lacks_store_for(group, node));
                let rank = (drawbacks, std::cmp::Reverse(member.matched));
                is_eligible(node).then_some((rank, index, node, member.peer))
            })
            .collect();
        transferees.sort_unstable();
        transferees.into_iter().map(|(_, _, node, peer)| (node, peer)).collect()
    }

    /// Transfers the leadership of a replica that lacks the oldest records to one of `nodes`. Only a leader can refill the
    /// others, so an impaired node will do if there is no other, unless its disk hangs.
    pub(super) fn transfer_to_fuller(
        &self,
        context: &mut ShardContext,
        group: RaftGroupId,
        nodes: &[NodeId],
    ) {
        let mut ready = self.transferees_up_to(context, group, Some(Impairment::DiskFull));
        ready.retain(|(node, peer)| nodes.contains(node) && context.driver.is_caught_up(group, *peer));
        let best = ready.into_iter().min_by_key(|(node, _)| context.health.of(*node).impairment);
        if let Some((_, peer)) = best {
            context.driver.transfer_leader(group, peer);
        }
    }

    /// Transfers the leadership of a replica that has a corrupt segment. Returns the target.
    pub(crate) fn transfer_from_corrupt(
        &self,
        context: &mut ShardContext,
        group: RaftGroupId,
        may_be_intact: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        // A transfer to a replica that lags would only block producers.
        let is_ready = |(node, peer): &(NodeId, PeerId)| {
            may_be_intact(*node) && context.driver.is_caught_up(group, *peer)
        };
        let (node, peer) = self.eligible_transferees(context, group).into_iter().find(is_ready)?;
        context.driver.transfer_leader(group, peer).then_some(node)
    }

    /// Fails the transfer requests that have timed out.
    pub(crate) fn expire_transfer_requests(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        let (expired, rest) = std::mem::take(&mut self.transfers.requested)
            .into_iter()
            .partition::<Vec<_>, _>(|pending| pending.deadline_ms <= now_ms);
        self.transfers.requested = rest;
        for pending in expired {
            context.reply(pending.call, Reply::Transferred(Err(ErrorCode::PreferredLeaderNotAvailable)));
        }
    }

    // --- at shutdown

    /// Starts the transfers of a shutdown. Returns false if there is nothing to transfer.
    pub(crate) fn begin_shutdown(&mut self, context: &mut ShardContext) -> bool {
        self.transfers.stop_deadline_ms =
            context.now.mono_ms + context.limits.timing.scaled(SHUTDOWN_TRANSFER_TIMEOUT_MS);
        !self.groups_to_transfer(context).is_empty()
    }

    /// Returns the Raft groups that a shutdown must transfer: this replica is their leader or has just won
    /// their election, and they have other voters.
    fn groups_to_transfer(&self, context: &ShardContext) -> Vec<RaftGroupId> {
        let is_leader = |group: &RaftGroupId| {
            let leadership = context.driver.leadership(*group);
            matches!(leadership, Some(Leadership::Leader { .. } | Leadership::Elected { .. }))
        };
        let has_other_voters = |group: &RaftGroupId| {
            let configuration = context.driver.configuration(*group);
            configuration.is_some_and(|configuration| configuration.voters.len() > 1)
        };
        context
            .partitions
            .keys()
            .copied()
            .filter(|group| is_leader(group) && has_other_voters(group))
            .collect()
    }

    /// Starts more transfers. Returns true when none is left or the deadline has passed.
    pub(crate) fn advance_shutdown(&mut self, context: &mut ShardContext) -> bool {
        let mut led_groups = self.groups_to_transfer(context);
        if led_groups.is_empty() || context.now.mono_ms >= self.transfers.stop_deadline_ms {
            if !led_groups.is_empty() {
                tracing::warn!(
                    groups = led_groups.len(),
                    "no other node took over the leadership of these Raft groups in time; stopping anyway"
                );
            }
            return true;
        }
        // Transfer the metadata Raft group last, because the other nodes need it while they learn the new
        // partition leaders.
        if led_groups.len() > 1 {
            led_groups.retain(|group| *group != RaftGroupId::METADATA);
        }
        let (in_progress, rest): (Vec<_>, Vec<_>) = led_groups.into_iter().partition(|group| {
            matches!(context.driver.check_proposable(*group, 0), Err(ProposeError::Transferring))
        });
        for group in rest.into_iter().take(TRANSFERS_MAX.saturating_sub(in_progress.len())) {
            if let Some((_, transferee)) = self.eligible_transferees(context, group).first().copied() {
                context.driver.transfer_leader(group, transferee);
            }
        }
        context.set_timer(context.now.mono_ms + SHUTDOWN_CHECK_INTERVAL_MS, Timer::Transfers);
        false
    }
}
