//! Keeps apart the histories of the metadata log that `cluster recover-quorum` has divided (core/docs/safety.md, rule 41). Runs on
//! shard 0.
//!
//! A *rival* is an active controller whose history does not continue this node's: it has missed a recovery, or was recovered itself.
//!
//! Invariants: Raft sees no entry and no image of a rival. A node whose changes a recovery has given up exits and keeps its data,
//! because their ids are reused. Of two recoveries from the same history, only one stays.

use std::collections::BTreeMap;

use chronik_core_metadata::image;
use chronik_core_metadata::membership::{History, LogEnd};
use chronik_raft::eraftpb::{Message, MessageType};
use chronik_wal::types::{NodeId, RaftGroupId, RaftIndex};

use crate::context::ShardContext;
use crate::message::{PeerMessage, PeerOut};

const GROUP: RaftGroupId = RaftGroupId::METADATA;

/// Numbers of election timeouts for which a node waits for a rival to exit. A recovery that other nodes have joined outlasts one
/// whose node is still the only voter. Of two such nodes, the one with the lower id stays.
const HIGHER_SOLE_VOTER_WAIT: u64 = 0;
const LOWER_SOLE_VOTER_WAIT: u64 = 5;
const JOINED_WAIT: u64 = 15;

#[derive(Clone, Copy)]
struct Rival {
    /// A heartbeat has no index, so it is recognised by its term.
    term: u64,
    history: History,
    since_ms: u64,
}

/// The rivals, by node.
#[derive(Default)]
pub(super) struct Rivals(BTreeMap<NodeId, Rival>);

impl Rivals {
    /// Returns whether Raft may see a message of the metadata log. Marks the data directory as outdated if this node has to exit.
    pub(super) fn admit(&mut self, context: &mut ShardContext, from: NodeId, message: &Message) -> bool {
        let (known, own) =
            (self.0.get(&from).copied(), History::of(context.driver.commit(GROUP).unwrap_or_default()));
        let theirs = match message.get_msg_type() {
            MessageType::MsgAppend => History::of(RaftIndex(message.index)),
            MessageType::MsgSnapshot => History::of(RaftIndex(message.get_snapshot().get_metadata().index)),
            MessageType::MsgHeartbeat
                if let Some(rival) = known.filter(|rival| rival.term == message.term) =>
            {
                rival.history
            }
            MessageType::MsgHeartbeat
                if own != History::default()
                    && context.leader_term(GROUP).is_ok_and(|term| term.0 == message.term) =>
            {
                request_append(context, from, message);
                return false;
            }
            _ => return true,
        };
        if theirs == own || theirs.recovery_count() > own.recovery_count() {
            self.0.remove(&from);
            return theirs == own || !message.has_snapshot() || admit_image(context, from, message);
        }
        let since_ms = known.filter(|rival| rival.history == theirs).map_or_else(
            || {
                tracing::warn!(
                    node = from.0,
                    "ignoring an active controller that has missed `cluster recover-quorum`, or on which it was confirmed too"
                );
                context.now.mono_ms
            },
            |rival| rival.since_ms,
        );
        self.0.insert(from, Rival { term: message.term, history: theirs, since_ms });
        let exit_ms = wait_for(context, own, from, theirs)
            .map(|wait| since_ms + wait * context.limits.timing.election_timeout_ms);
        if exit_ms.is_some_and(|exit_ms| context.now.mono_ms >= exit_ms) {
            context.outputs.outdated.get_or_insert(format!(
                "node {from} is an active controller too, because `cluster recover-quorum` was confirmed on two nodes: keep this \
                 data directory, and start this node on an empty one"
            ));
        }
        false
    }
}

/// Responds to the heartbeat of another leader in the same term, which Raft would ignore. Only an append shows its history.
fn request_append(context: &mut ShardContext, node: NodeId, heartbeat: &Message) {
    let mut message =
        Message { from: heartbeat.to, to: heartbeat.from, term: heartbeat.term, ..Message::default() };
    message.set_msg_type(MessageType::MsgHeartbeatResponse);
    context.outputs.peer.push(PeerOut { node, message: PeerMessage::Raft { group: GROUP, message } });
}

/// Returns after how many election timeouts this node exits if the rival still runs. `None` if the rival always yields.
fn wait_for(context: &ShardContext, own: History, rival: NodeId, theirs: History) -> Option<u64> {
    let (state, configuration) = (context.driver.state(GROUP)?, context.driver.configuration(GROUP)?);
    match configuration.voters == [state.peer.0] {
        _ if theirs.recovery_count() < own.recovery_count() => None,
        true if rival < context.node => Some(HIGHER_SOLE_VOTER_WAIT),
        true => Some(LOWER_SOLE_VOTER_WAIT),
        false => (theirs < own).then_some(JOINED_WAIT),
    }
}

/// Returns whether the image of a later history has every change that is committed here.
#[cold]
fn admit_image(context: &mut ShardContext, leader: NodeId, message: &Message) -> bool {
    let state = chronik_raft::snapshot_data(message).and_then(|data| image::decode(&data).ok());
    let (Some(state), Some(index)) = (state, context.driver.commit(GROUP)) else { return false };
    let end = LogEnd {
        index,
        term: context.driver.term(GROUP, index).unwrap_or_default(),
        offset: context.driver.committed_end_offset(GROUP).unwrap_or_default(),
    };
    let is_continued = state.descends_from(end);
    if !is_continued {
        context.outputs.outdated.get_or_insert(format!(
            "this node has metadata changes that node {leader} has given up with `cluster recover-quorum`: keep this data \
             directory, which may have the only records of a topic, and start the node on an empty one"
        ));
    }
    is_continued
}
