//! Handles ElectLeaders on shard 0 of the node that received the request.
//!
//! The partition's current leader is asked to transfer leadership. The transfer request goes to a shard of
//! this node, or to shard 0 of another node, which forwards it. A transfer request gets no response. Instead,
//! an election is complete when the metadata snapshot shows the requested leader. Until then, the transfer
//! request is repeated to the current leader, up to the client's timeout.
//!
//! Invariants: the number of pending requests is bounded, and each ends by its deadline.

use std::collections::BTreeMap;

use chronik_core_metadata::forward::{ForwardRequest, encode_request};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_wal::types::{NodeId, RaftGroupId};
use uuid::Uuid;

use super::ControllerHost;
use crate::Timer;
use crate::context::ShardContext;
use crate::message::{Call, PeerMessage, PeerOut, Reply};

/// Maximum number of pending requests per node. Further requests are answered as if all their elections had
/// timed out.
const ELECTIONS_MAX: usize = 1_000;

/// Interval at which the transfer request is repeated. A failed transfer is aborted after an election
/// timeout.
const RETRY_MS: u64 = 1_500;

/// A leader election that a client requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Election {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The new leader.
    pub to: NodeId,
}

#[derive(Debug)]
struct PendingElections {
    call: Call,
    /// The elections that have not completed yet.
    remaining: Vec<Election>,
    deadline_ms: u64,
}

/// The elections that clients wait for.
#[derive(Debug, Default)]
pub struct Elections {
    pending: BTreeMap<u64, PendingElections>,
}

impl ControllerHost {
    /// Starts the elections of a client request, and returns the leadership transfers that this node must
    /// perform. The reply is sent when all elections have completed or the request times out. It lists the
    /// elections that did not complete.
    pub(crate) fn elect(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        elections: Vec<Election>,
        timeout_ms: u32,
    ) -> Vec<(RaftGroupId, NodeId)> {
        if self.elections.pending.len() >= ELECTIONS_MAX {
            context.reply(call, Reply::Elected(elections));
            return Vec::new();
        }
        let number = context.allocate_number();
        let deadline_ms = context.now.mono_ms + u64::from(timeout_ms);
        self.elections.pending.insert(number, PendingElections { call, remaining: elections, deadline_ms });
        self.advance_election(context, number)
    }

    /// Completes the elections whose requested leader appears in the current snapshot.
    pub(crate) fn check_elections(&mut self, context: &mut ShardContext) {
        let snapshot = self.builder.current();
        let mut done = Vec::new();
        for (number, pending) in &mut self.elections.pending {
            pending.remaining.retain(|election| !is_election_complete(snapshot, election));
            if pending.remaining.is_empty() {
                done.push(*number);
            }
        }
        done.into_iter().for_each(|number| self.end_election(context, number));
    }

    /// Sends the transfer requests to the current leaders, or replies if the request has timed out. Returns
    /// the leadership transfers that this node must perform.
    pub(crate) fn advance_election(
        &mut self,
        context: &mut ShardContext,
        number: u64,
    ) -> Vec<(RaftGroupId, NodeId)> {
        self.check_elections(context);
        let now_ms = context.now.mono_ms;
        let Some(pending) = self.elections.pending.get(&number) else { return Vec::new() };
        if pending.deadline_ms <= now_ms {
            self.end_election(context, number);
            return Vec::new();
        }
        let (remaining, deadline_ms) = (pending.remaining.clone(), pending.deadline_ms);
        let local_transfers = self.request_transfers(context, &remaining);
        context.set_timer(deadline_ms.min(now_ms + RETRY_MS), Timer::Election(number));
        local_transfers
    }

    fn end_election(&mut self, context: &mut ShardContext, number: u64) {
        if let Some(PendingElections { call, remaining, .. }) = self.elections.pending.remove(&number) {
            context.reply(call, Reply::Elected(remaining));
        }
    }

    /// Sends transfer requests to leaders on other nodes, and returns the transfers that this node must
    /// perform.
    fn request_transfers(
        &self,
        context: &mut ShardContext,
        elections: &[Election],
    ) -> Vec<(RaftGroupId, NodeId)> {
        let mut by_leader: BTreeMap<NodeId, Vec<(RaftGroupId, NodeId)>> = BTreeMap::new();
        for election in elections {
            let view = self.builder.current().partition(&election.topic_id, election.partition);
            if let Some(leader) = view.and_then(|view| view.leader) {
                by_leader.entry(leader.node).or_default().push((election.group, election.to));
            }
        }
        let local_transfers = by_leader.remove(&context.node).unwrap_or_default();
        for (leader, transfers) in by_leader {
            if context.nodes_up.contains(&leader) {
                let id = context.allocate_number();
                let body = encode_request(&ForwardRequest::Transfer { transfers });
                context.outputs.peer.push(PeerOut { node: leader, message: PeerMessage::Ask { id, body } });
            }
        }
        local_transfers
    }
}

/// Returns whether the requested node is the leader, or the partition no longer exists.
fn is_election_complete(snapshot: &Snapshot, election: &Election) -> bool {
    let view = snapshot.partition(&election.topic_id, election.partition);
    view.is_none_or(|view| view.leader.is_some_and(|leader| leader.node == election.to))
}
