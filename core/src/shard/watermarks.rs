//! Asks the leaders on other nodes where their partitions end: a group's lag is counted on the node of its
//! coordinator, which need not have a replica of what the group reads.
//!
//! On shard 0, for the admin endpoint; pure. Leaders take the question for that of a share group's coordinator
//! ([`Operation::End`]), and answer to the metadata group, hence to this shard.
//!
//! Invariants: a query is answered within [`WAIT_MS`], with what is known by then; a node has [`UNDER_WAY_MAX`]
//! questions of it at most, so that they crowd no frames of Raft out of a link, and a silent node holds up no other.

use std::collections::BTreeMap;

use chronik_net::codec::{ErrorCode, Uuid};
use chronik_net::peer::handshake::GROUPS_FROM;
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId};

use super::Timer;
use super::context::ShardContext;
use super::message::{Call, PeerMessage, Reply};
use crate::coordinator::share::{Operation, ShareKey, ShareMessage};

/// So long a query waits for a leader that says nothing.
const WAIT_MS: u64 = 500;
/// Questions of one query that one node has not answered yet.
const UNDER_WAY_MAX: usize = 64;
/// Queries at a time.
const QUERIES_MAX: usize = 64;

/// The queries of one shard.
#[derive(Default)]
pub(super) struct WatermarkQueries {
    last_number: u32,
    open: BTreeMap<u32, Query>,
}

struct Query {
    call: Call,
    number: u32,
    ends_ms: u64,
    /// In the order of the request.
    found: Vec<Option<KafkaOffset>>,
    /// By the node that leads.
    unsent: BTreeMap<NodeId, Vec<Question>>,
    /// By their places in the request.
    under_way: BTreeMap<u32, ShareKey>,
}

struct Question {
    place: u32,
    group: RaftGroupId,
    key: ShareKey,
}

impl WatermarkQueries {
    /// Begins a query for these partitions, each by its topic's id and its number.
    pub(super) fn request(&mut self, context: &mut ShardContext, call: Call, partitions: &[(Uuid, i32)]) {
        if self.open.len() >= QUERIES_MAX {
            return context.reply(call, Reply::Unavailable);
        }
        self.last_number = self.last_number.wrapping_add(1);
        let mut query = Query {
            call,
            number: self.last_number,
            ends_ms: context.now.mono_ms + WAIT_MS,
            found: vec![None; partitions.len()],
            unsent: BTreeMap::new(),
            under_way: BTreeMap::new(),
        };
        for (place, &(topic_id, partition)) in (0..).zip(partitions) {
            let Some(view) = context.snapshot.partition(&topic_id, partition) else { continue };
            let answers =
                |node: &NodeId| context.nodes_up.contains(node) && !context.is_older_than(*node, GROUPS_FROM);
            if let Some(node) = view.leader.map(|leader| leader.node).filter(answers) {
                let key = ShareKey { topic_id, partition, ..ShareKey::default() };
                query.unsent.entry(node).or_default().push(Question { place, group: view.group, key });
            }
        }
        for node in query.unsent.keys().copied().collect::<Vec<_>>() {
            query.ask(context, node, UNDER_WAY_MAX);
        }
        if query.under_way.is_empty() {
            return context.reply(call, Reply::Watermarks(query.found));
        }
        context.set_timer(query.ends_ms, Timer::Watermarks(query.number));
        self.open.insert(query.number, query);
    }

    /// A node answers one question, and gets the next.
    pub(super) fn answered(&mut self, context: &mut ShardContext, from: NodeId, answer: &ShareMessage) {
        let (number, place) = ((answer.number >> 32) as u32, answer.number as u32);
        // Numbers begin again when this node does: an answer to a former one is about another partition.
        let is_awaited = |query: &&mut Query| query.under_way.get(&place) == Some(&answer.key);
        let Some(query) = self.open.get_mut(&number).filter(is_awaited) else { return };
        query.under_way.remove(&place);
        query.found[place as usize] =
            (answer.code() == ErrorCode::None).then_some(KafkaOffset(answer.end_offset));
        query.ask(context, from, 1);
        if query.under_way.is_empty() {
            self.finish(context, number);
        }
    }

    /// Answers a query with what it has found.
    pub(super) fn finish(&mut self, context: &mut ShardContext, number: u32) {
        let Some(query) = self.open.remove(&number) else { return };
        context.timers.remove(&(query.ends_ms, Timer::Watermarks(number)));
        context.reply(query.call, Reply::Watermarks(query.found));
    }
}

impl Query {
    /// Sends up to so many of the questions for a node.
    fn ask(&mut self, context: &mut ShardContext, node: NodeId, count: usize) {
        let Some(unsent) = self.unsent.get_mut(&node) else { return };
        for Question { place, group, key } in unsent.drain(unsent.len().saturating_sub(count)..) {
            self.under_way.insert(place, key.clone());
            let message = ShareMessage {
                asker: RaftGroupId::METADATA.0.cast_signed(),
                number: (i64::from(self.number) << 32) | i64::from(place),
                operation: Operation::End,
                key,
                ..ShareMessage::default()
            };
            context.tell(node, PeerMessage::Share { group, message });
        }
    }
}
