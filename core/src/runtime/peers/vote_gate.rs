//! Keeps a process out of the elections of partitions until it is known not to run on an outdated copy of its directory
//! (core/docs/safety.md, rule 8). Pure; one per shard.
//!
//! A node that was down has missed the starts of the others, and accepts such a copy. The two may be a majority of a
//! partition, though not of the cluster. The metadata quorum needs no such gate, because all nodes are its voters.
//!
//! Invariant: until a majority of the nodes has accepted this process, its votes and its requests for votes go only to
//! registered processes. The others get the newest one of each Raft group afterwards, which Raft takes for a delay.

use std::collections::BTreeMap;

use chronik_raft::eraftpb::MessageType;
use chronik_wal::types::{NodeId, RaftGroupId};

use crate::shard::message::{PeerMessage, PeerOut};

#[derive(Debug, Default)]
pub(super) struct VoteGate {
    is_open: bool,
    held: BTreeMap<(NodeId, RaftGroupId), PeerOut>,
}

/// Returns the partition whose election a message is part of.
fn election_of(message: &PeerMessage) -> Option<RaftGroupId> {
    use MessageType::{MsgRequestPreVote, MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse};
    let PeerMessage::Raft { group, message } = message else { return None };
    let is_election = matches!(
        message.get_msg_type(),
        MsgRequestPreVote | MsgRequestPreVoteResponse | MsgRequestVote | MsgRequestVoteResponse
    );
    (is_election && *group != RaftGroupId::METADATA).then_some(*group)
}

impl VoteGate {
    /// Returns the messages to send now. `is_accepted` says whether this process is registered, or connected to a
    /// majority. `is_registered` says whether the connected process of a node is the registered one.
    pub(super) fn pass(
        &mut self,
        messages: Vec<PeerOut>,
        is_accepted: impl FnOnce() -> bool,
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

    fn message(node: i32, group: RaftGroupId, kind: MessageType) -> PeerOut {
        let mut message = Message::default();
        message.set_msg_type(kind);
        PeerOut { node: NodeId(node), message: PeerMessage::Raft { group, message } }
    }

    #[test]
    fn votes_for_an_unregistered_process_wait_until_a_majority_has_accepted_this_one() {
        let (mut gate, group) = (VoteGate::default(), RaftGroupId(7));
        let mut receivers = |messages, is_accepted| {
            let passed = gate.pass(messages, || is_accepted, |node| node == NodeId(2));
            Vec::from_iter(passed.iter().map(|out| out.node.0))
        };
        let messages = vec![
            message(2, group, MessageType::MsgRequestVote),
            message(3, group, MessageType::MsgRequestPreVote),
            message(3, group, MessageType::MsgRequestVoteResponse),
            message(4, RaftGroupId::METADATA, MessageType::MsgRequestVote),
            message(5, group, MessageType::MsgAppendResponse),
        ];
        assert_eq!(receivers(messages, false), [2, 4, 5]);
        assert_eq!(receivers(Vec::new(), true), [3]);
        assert_eq!(receivers(vec![message(4, group, MessageType::MsgRequestVote)], false), [4]);
    }
}
