//! Leadership given away on purpose: at a clean stop and on request. `balance.rs` returns it to preferred replicas.
//!
//! A transfer goes to a voter in sync whose node can be reached: Raft lets it catch up, tells it to stand,
//! and takes no proposals meanwhile (`clients/waiting_batches.rs` holds them back). One that comes to nothing
//! ends with an election timeout.
//!
//! A stop hands over every group that is led here, a bounded number at a time and the metadata group last; then
//! the shard drains (`stop.rs`). Groups of one voter are led to the end.

use chronik_net::codec::ErrorCode;
use chronik_raft::error::ProposeError;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId};

use super::Replication;
use crate::shard::Timer;
use crate::shard::context::ShardContext;
use crate::shard::message::{Call, Reply};

/// Transfers under way at once: each ends within a few round trips and WAL writes.
pub(super) const TRANSFERS_MAX: usize = 128;

/// A stop waits so long for others to take over, at most.
const STOP_MS: u64 = 2_000;

/// While it waits it looks this often.
const STOP_LOOK_MS: u64 = 5;

/// A request for a transfer is refused when nothing has come of it after two election timeouts.
const ASKED_MS: u64 = 1_200;

/// A transfer on request.
#[derive(Clone, Copy, Debug)]
struct Asked {
    call: Call,
    group: RaftGroupId,
    to: PeerId,
    deadline_ms: u64,
}

/// What is being handed over.
#[derive(Debug, Default)]
pub struct LeaderTransfers {
    asked: Vec<Asked>,
    /// The end of a stop's patience.
    stop_deadline_ms: u64,
}

impl Replication {
    /// A group's leadership has changed.
    pub(crate) fn leadership_changed(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        leadership: Leadership,
    ) {
        self.balance_leadership_changed(context, group, leadership);
        if let Leadership::Follower { leader, .. } = leadership {
            let (done, rest) = std::mem::take(&mut self.transfers.asked)
                .into_iter()
                .partition::<Vec<_>, _>(|asked| asked.group == group);
            self.transfers.asked = rest;
            for asked in done {
                let result = if asked.to == leader { Ok(()) } else { Err(ErrorCode::NotLeaderOrFollower) };
                context.reply(asked.call, Reply::Transferred(result));
            }
        }
    }

    // --- on request

    /// Hands a group's leadership to a node, or to its preferred replica. Answered when it leads.
    pub(crate) fn transfer_asked(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        group: RaftGroupId,
        to: Option<NodeId>,
        is_full: bool,
    ) {
        match self.begin_asked(context, group, to, is_full) {
            Ok(to) => {
                let deadline_ms = context.now.mono_ms + context.limits.timing.scaled(ASKED_MS);
                self.transfers.asked.push(Asked { call, group, to, deadline_ms });
                context.set_timer(deadline_ms, Timer::Transfers);
            }
            Err(code) => context.reply(call, Reply::Transferred(Err(code))),
        }
    }

    fn begin_asked(
        &self,
        context: &mut ShardContext,
        group: RaftGroupId,
        to: Option<NodeId>,
        is_full: bool,
    ) -> Result<PeerId, ErrorCode> {
        context.leading(group).map_err(|outcome| outcome.error)?;
        if is_full {
            return Err(ErrorCode::PreferredLeaderNotAvailable);
        }
        let node =
            to.or_else(|| self.preferred(context, group)).ok_or(ErrorCode::PreferredLeaderNotAvailable)?;
        if node == context.node {
            return Err(ErrorCode::ElectionNotNeeded);
        }
        let successor = self.successors(context, group).into_iter().find(|(successor, _)| *successor == node);
        let (_, peer) = successor.ok_or(ErrorCode::PreferredLeaderNotAvailable)?;
        let is_under_way = context.driver.transfer_leader(group, peer);
        is_under_way.then_some(peer).ok_or(ErrorCode::PreferredLeaderNotAvailable)
    }

    /// The replica that placement names first, of those that stay.
    pub(super) fn preferred(&self, context: &ShardContext, group: RaftGroupId) -> Option<NodeId> {
        context.placement(group)?.target().first().map(|replica| replica.node)
    }

    /// The other replicas that could lead: voters in sync whose nodes are up, the one with the most first.
    pub(super) fn successors(&self, context: &ShardContext, group: RaftGroupId) -> Vec<(NodeId, PeerId)> {
        let Some(partition) = context.partitions.get(&group) else { return Vec::new() };
        let in_sync = partition.in_sync.nodes();
        let may = |node: NodeId| {
            node != context.node && in_sync.contains(&node) && context.nodes_up.contains(&node)
        };
        let voters = context.driver.progress(group).into_iter().filter(|member| member.is_voter);
        let mut successors: Vec<_> = voters
            .filter_map(|member| {
                let place = partition.members.iter().position(|placed| placed.peer == member.peer)?;
                let node = partition.members[place].node;
                may(node).then_some((std::cmp::Reverse(member.matched), place, node, member.peer))
            })
            .collect();
        successors.sort_unstable();
        successors.into_iter().map(|(_, _, node, peer)| (node, peer)).collect()
    }

    /// Refuses the requests whose time is up.
    pub(crate) fn transfers_due(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        let (late, rest) = std::mem::take(&mut self.transfers.asked)
            .into_iter()
            .partition::<Vec<_>, _>(|asked| asked.deadline_ms <= now_ms);
        self.transfers.asked = rest;
        for asked in late {
            context.reply(asked.call, Reply::Transferred(Err(ErrorCode::PreferredLeaderNotAvailable)));
        }
    }

    // --- at a stop

    /// Begins to hand over everything. False when there is nothing to hand over.
    pub(crate) fn begin_stop(&mut self, context: &mut ShardContext) -> bool {
        self.transfers.stop_deadline_ms = context.now.mono_ms + context.limits.timing.scaled(STOP_MS);
        !self.led_with_others(context).is_empty()
    }

    /// Groups that are led here, or about to be, and that others could lead.
    fn led_with_others(&self, context: &ShardContext) -> Vec<RaftGroupId> {
        let leads = |group: &RaftGroupId| {
            let leadership = context.driver.leadership(*group);
            matches!(leadership, Some(Leadership::Leader { .. } | Leadership::Elected { .. }))
        };
        let has_others = |group: &RaftGroupId| {
            let configuration = context.driver.configuration(*group);
            configuration.is_some_and(|configuration| configuration.voters.len() > 1)
        };
        context.partitions.keys().copied().filter(|group| leads(group) && has_others(group)).collect()
    }

    /// Hands over more. True when nothing is left, or patience is at its end.
    pub(crate) fn proceed_stop(&mut self, context: &mut ShardContext) -> bool {
        let mut led = self.led_with_others(context);
        if led.is_empty() || context.now.mono_ms >= self.transfers.stop_deadline_ms {
            if !led.is_empty() {
                tracing::warn!(
                    groups = led.len(),
                    "no other node has taken over these groups; this node stops all the same"
                );
            }
            return true;
        }
        // The other nodes need the metadata group to tell each other the new leaders.
        if led.len() > 1 {
            led.retain(|group| *group != RaftGroupId::METADATA);
        }
        let (under_way, rest): (Vec<_>, Vec<_>) = led.into_iter().partition(|group| {
            matches!(context.driver.may_propose(*group, 0), Err(ProposeError::Transferring))
        });
        for group in rest.into_iter().take(TRANSFERS_MAX.saturating_sub(under_way.len())) {
            if let Some((_, successor)) = self.successors(context, group).first().copied() {
                context.driver.transfer_leader(group, successor);
            }
        }
        context.set_timer(context.now.mono_ms + STOP_LOOK_MS, Timer::Transfers);
        false
    }
}
