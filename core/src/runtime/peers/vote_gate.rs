//! Keeps a process out of elections until it is known not to run on an outdated copy of its directory
//! (core/docs/safety.md, rule 8). Pure; one per shard.
//!
//! A node that was down has missed the starts of the others, and accepts such a copy. The two may be a majority of a
//! partition or of the metadata quorum's voters, though not of the cluster.
//!
//! Invariant: until a majority of the nodes has accepted this process, its votes and its requests for votes go only to
//! registered processes. The others get the newest one of each Raft group afterwards, which Raft takes for a delay. For the
//! metadata quorum, all its voters are enough too, and observers without replicas are not missed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use chronik_raft::eraftpb::MessageType;
use chronik_wal::types::{NodeId, RaftGroupId};
use uuid::Uuid;

use crate::metadata::snapshot::{PartitionView, Snapshot};
use crate::shard::message::{PeerMessage, PeerOut};

#[derive(Debug, Default)]
pub(super) struct VoteGate {
    is_open: bool,
    held: BTreeMap<(NodeId, RaftGroupId), PeerOut>,
}

/// Returns the Raft group whose election a message is part of.
fn election_of(message: &PeerMessage) -> Option<RaftGroupId> {
    use MessageType::{MsgRequestPreVote, MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse};
    let PeerMessage::Raft { group, message } = message else { return None };
    let is_election = matches!(
        message.get_msg_type(),
        MsgRequestPreVote | MsgRequestPreVoteResponse | MsgRequestVote | MsgRequestVoteResponse
    );
    is_election.then_some(*group)
}

/// Returns the nodes of which some have yet to accept this process before it takes part in electing an active controller.
fn awaited_nodes(snapshot: &Snapshot, has_accepted: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    let mut counted = BTreeSet::from_iter(snapshot.voters());
    // Without observers, the election itself needs a majority of all nodes.
    let has_observers = snapshot.brokers.keys().any(|node| !counted.contains(node));
    if !has_observers
        || !snapshot.brokers.contains_key(&snapshot.node)
        || counted.iter().all(|node| has_accepted(*node))
    {
        return Vec::new();
    }
    // No metadata says which nodes are down. One that has been for long has lost its replicas.
    counted
        .extend(snapshot.topics.values().flat_map(|topic| &topic.partitions).flat_map(PartitionView::nodes));
    let has_topics = snapshot.topics.values().next().is_some();
    counted.extend(snapshot.brokers.keys().filter(|node| !has_topics || has_accepted(**node)));
    let awaited = Vec::from_iter(counted.iter().copied().filter(|node| !has_accepted(*node)));
    if 2 * awaited.len() < counted.len() { Vec::new() } else { awaited }
}

/// The data directories of the nodes that have accepted the connections of shard 0. Shared with the admin endpoint.
#[derive(Debug, Default)]
pub(crate) struct Acceptances(Mutex<BTreeMap<NodeId, Uuid>>);

impl Acceptances {
    pub(super) fn set(&self, node: NodeId, directory: Option<Uuid>) {
        let mut directories = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match directory {
            Some(directory) => directories.insert(node, directory),
            None => directories.remove(&node),
        };
    }

    /// Returns the nodes for which the votes of the metadata quorum wait, if this process is not registered yet.
    pub(crate) fn awaited_nodes(&self, snapshot: &Snapshot) -> Vec<NodeId> {
        let directories = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        awaited_nodes(snapshot, |node| has_accepted(snapshot, node, directories.get(&node).copied()))
    }
}

/// Returns whether a node is this one, or is connected with its registered directory. One on an empty directory knows of no start,
/// and accepts every copy.
pub(super) fn has_accepted(snapshot: &Snapshot, node: NodeId, connected: Option<Uuid>) -> bool {
    node == snapshot.node
        || snapshot.brokers.get(&node).is_some_and(|broker| Some(broker.directory) == connected)
}

impl VoteGate {
    /// Returns the messages to send now. `is_accepted` says whether this process is registered, or connected to a
    /// majority. `is_registered` says whether the connected process of a node is the registered one.
    pub(super) fn pass(
        &mut self,
        messages: Vec<PeerOut>,
        is_accepted: impl FnOnce() -> bool,
        may_elect_controller: impl Fn() -> bool,
        is_registered: impl Fn(NodeId) -> bool,
    ) -> Vec<PeerOut> {
        if self.is_open {
            return messages;
        }
        self.is_open = is_accepted();
        if self.is_open {
            return std::mem::take(&mut self.held).into_values().chain(messages).collect();
        }
        let mut passed = Vec::new();
        for out in messages {
            match election_of(&out.message).filter(|_| !is_registered(out.node)) {
                Some(group) if group == RaftGroupId::METADATA && may_elect_controller() => {
                    self.held.remove(&(out.node, group));
                    passed.push(out);
                }
                Some(group) => _ = self.held.insert((out.node, group), out),
                None => passed.push(out),
            }
        }
        passed
    }
}

#[cfg(test)]
mod tests {
    use chronik_raft::eraftpb::Message;

    use super::*;
    use crate::metadata::command::{Command, PartitionAssignment, Replica};
    use crate::metadata::snapshot::SnapshotBuilder;
    use crate::metadata::state::MetadataState;

    fn message(node: i32, group: RaftGroupId, kind: MessageType) -> PeerOut {
        let mut message = Message::default();
        message.set_msg_type(kind);
        PeerOut { node: NodeId(node), message: PeerMessage::Raft { group, message } }
    }

    #[test]
    fn votes_for_an_unregistered_process_wait_until_a_majority_has_accepted_this_one() {
        let (mut gate, group) = (VoteGate::default(), RaftGroupId(7));
        let mut receivers = |messages, is_accepted, may_elect| {
            let passed = gate.pass(messages, || is_accepted, || may_elect, |node| node == NodeId(2));
            Vec::from_iter(passed.iter().map(|out| out.node.0))
        };
        let messages = vec![
            message(2, group, MessageType::MsgRequestVote),
            message(3, group, MessageType::MsgRequestPreVote),
            message(3, group, MessageType::MsgRequestVoteResponse),
            message(4, RaftGroupId::METADATA, MessageType::MsgRequestVote),
            message(5, group, MessageType::MsgAppendResponse),
        ];
        assert_eq!(receivers(messages, false, false), [2, 5]);
        let votes =
            [group, RaftGroupId::METADATA].map(|group| message(6, group, MessageType::MsgRequestVote));
        assert_eq!(receivers(votes.into(), false, true), [6]);
        assert_eq!(receivers(Vec::new(), true, false), [3, 4, 6]);
        assert_eq!(receivers(vec![message(4, group, MessageType::MsgRequestVote)], false, false), [4]);
    }

    /// Returns the metadata of node 1 of five, whose only partition is on the `hosts`.
    fn metadata(voters: &[i32], hosts: &[i32], unregistered: &[i32]) -> Snapshot {
        let mut commands = Vec::from_iter((1..=5).map(|node| Command::RegisterBroker {
            node: NodeId(node),
            directory: Uuid::from_u128(node as u128),
            incarnation: Uuid::nil(),
            rack: None,
            listeners: BTreeMap::new(),
            raft: None,
        }));
        let replica =
            |node: &i32| Replica { node: NodeId(*node), peer: chronik_wal::types::PeerId(10 + *node as u64) };
        let replicas = hosts.iter().map(replica).collect();
        commands.extend((!hosts.is_empty()).then(|| Command::CreateTopic {
            id: Uuid::max(),
            name: "t".into(),
            configs: BTreeMap::new(),
            partitions: vec![PartitionAssignment { group: RaftGroupId(1), replicas, first_leader: None }],
        }));
        commands.extend(unregistered.iter().map(|node| Command::UnregisterBroker { node: NodeId(*node) }));
        let (mut state, mut builder) =
            (MetadataState::default(), SnapshotBuilder::new(NodeId(1), 1, BTreeMap::new()));
        commands.iter().for_each(|command| builder.apply(&state.apply(command).unwrap(), &state));
        builder.set_voters(voters.iter().copied().map(NodeId).collect());
        builder.current().clone()
    }

    #[test]
    fn two_of_three_voters_elect_a_controller_only_if_most_nodes_with_replicas_are_up() {
        let voters = [1, 2, 3];
        for (case, snapshot, expected) in [
            ("all nodes vote", metadata(&[], &[3, 4, 5], &[]), &[][..]),
            ("the others have replicas", metadata(&voters, &[3, 4, 5], &[]), &[3, 4, 5]),
            ("no node has replicas", metadata(&voters, &[], &[]), &[3, 4, 5]),
            ("an unregistered one has replicas", metadata(&voters, &[1, 2, 5], &[5]), &[3, 5]),
            ("their replicas were rebuilt", metadata(&voters, &[1, 2, 3], &[]), &[]),
        ] {
            let awaited = |up: &[i32]| {
                Vec::from_iter(
                    awaited_nodes(&snapshot, |node| up.contains(&node.0)).iter().map(|node| node.0),
                )
            };
            assert_eq!(awaited(&[1, 2]), expected, "{case}");
            assert!(awaited(&voters).is_empty() && awaited(&[1, 2, 4]).is_empty(), "{case}");
        }
    }
}
