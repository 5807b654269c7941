//! Keeps apart the histories of the metadata log that `cluster recover-quorum` has divided (core/docs/safety.md, rule 41). Runs on
//! shard 0.
//!
//! A *rival* is an active controller whose history does not continue this node's: it has missed a recovery, or was recovered itself.
//!
//! Invariants: Raft sees no entry and no image of a rival. A node whose changes a recovery has given up exits and keeps its data,
//! because it would delete the replicas that they created. Of two histories with an active controller, only one stays, and a single
//! recovered node never displaces a majority of the former voters.

use std::collections::BTreeMap;

use chronik_core_metadata::image;
use chronik_core_metadata::membership::{History, LogEnd, TERM_INCREASE};
use chronik_raft::Leadership;
use chronik_raft::eraftpb::{Message, MessageType};
use chronik_wal::types::{NodeId, RaftGroupId, RaftIndex};

use crate::context::ShardContext;
use crate::message::{PeerMessage, PeerOut};

const GROUP: RaftGroupId = RaftGroupId::METADATA;

/// Numbers of election timeouts for which a node waits for the other history to yield. One with several voters outlasts one whose
/// node is still the only voter. Of two such nodes, the one with the lower id stays.
const HIGHER_SOLE_VOTER_WAIT: u64 = 0;
const LOWER_SOLE_VOTER_WAIT: u64 = 5;
const JOINED_WAIT: u64 = 15;
const LEADERLESS_WAIT: u64 = 30;

/// Number of election timeouts without a message after which such a wait begins again.
const SILENCE: u64 = 3;

/// Terms that are this far apart have a recovery between them.
const TERM_GAP: u64 = TERM_INCREASE / 2;

/// An uninterrupted series of messages.
#[derive(Clone, Copy)]
struct Contact {
    first_ms: u64,
    last_ms: u64,
}

impl Contact {
    fn renew(earlier: Option<Self>, context: &ShardContext) -> Self {
        let (now_ms, silence_ms) = (context.now.mono_ms, SILENCE * context.limits.timing.election_timeout_ms);
        let earlier = earlier.filter(|earlier| now_ms < earlier.last_ms + silence_ms);
        Self { first_ms: earlier.map_or(now_ms, |earlier| earlier.first_ms), last_ms: now_ms }
    }

    fn has_lasted(self, election_timeouts: u64, context: &ShardContext) -> bool {
        self.last_ms >= self.first_ms + election_timeouts * context.limits.timing.election_timeout_ms
    }
}

#[derive(Clone, Copy)]
struct Rival {
    /// A heartbeat has no index, so it is recognised by its term.
    term: u64,
    history: History,
    contact: Contact,
}

#[derive(Default)]
pub(super) struct Rivals {
    by_node: BTreeMap<NodeId, Rival>,
    /// The messages of a later history that have arrived while this one had an active controller.
    later_history: Option<Contact>,
}

impl Rivals {
    /// Returns whether Raft may see a message of the metadata log. Marks the data directory as outdated if this node has to exit.
    pub(super) fn admit(&mut self, context: &mut ShardContext, from: NodeId, message: &Message) -> bool {
        let own_term = context.driver.state(GROUP).map_or(0, |state| state.hard.term.0);
        if message.term >= own_term + TERM_GAP && has_controller(context) {
            let contact = *self.later_history.insert(Contact::renew(self.later_history, context));
            if !contact.has_lasted(JOINED_WAIT, context) {
                return false;
            }
        }
        let (known, own) =
            (self.by_node.get(&from).copied(), History::of(context.driver.commit(GROUP).unwrap_or_default()));
        let theirs = match message.get_msg_type() {
            MessageType::MsgAppend => History::of(RaftIndex(message.index)),
            MessageType::MsgSnapshot => History::of(RaftIndex(message.get_snapshot().get_metadata().index)),
            MessageType::MsgHeartbeat if own != History::default() => match known {
                Some(rival) if rival.term == message.term => rival.history,
                _ if message.term <= own_term.saturating_sub(TERM_GAP) => History::default(),
                _ if context.leader_term(GROUP).is_ok_and(|term| term.0 == message.term) => {
                    request_append(context, from, message);
                    return false;
                }
                _ => return true,
            },
            _ => return true,
        };
        if theirs == own || theirs.recovery_count() > own.recovery_count() {
            self.by_node.remove(&from);
            return theirs == own || !message.has_snapshot() || admit_image(context, from, message);
        }
        let cause = match theirs.recovery_count() < own.recovery_count() {
            true => "the voters that `cluster recover-quorum` has replaced are running again",
            false => "`cluster recover-quorum` was confirmed on two nodes",
        };
        if known.is_none() {
            tracing::warn!(
                node = from.0,
                "ignoring a second active controller, which exists because {cause}"
            );
        }
        let contact = Contact::renew(known.map(|rival| rival.contact), context);
        self.by_node.insert(from, Rival { term: message.term, history: theirs, contact });
        if wait_for(context, own, from, theirs).is_some_and(|wait| contact.has_lasted(wait, context)) {
            context.outputs.outdated.get_or_insert(format!(
                "node {from} is an active controller too, because {cause}: keep this data directory, and start this node on an \
                 empty one"
            ));
        }
        false
    }
}

fn has_controller(context: &ShardContext) -> bool {
    matches!(context.driver.leadership(GROUP), Some(Leadership::Leader { .. } | Leadership::Follower { .. }))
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
    let is_same_age = theirs.recovery_count() == own.recovery_count();
    match configuration.voters == [state.peer.0] {
        true if is_same_age && rival < context.node => Some(HIGHER_SOLE_VOTER_WAIT),
        true => Some(LOWER_SOLE_VOTER_WAIT),
        false if is_same_age && theirs < own => Some(JOINED_WAIT),
        false => (!has_controller(context)).then_some(LEADERLESS_WAIT),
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
