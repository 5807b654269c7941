//! Requests high watermarks from leaders on other nodes. A consumer group's lag is computed on its
//! coordinator's node, which may have no replica of the partitions that the group reads.
//!
//! Runs on shard 0 for the admin endpoint, and does no I/O. One query from the admin endpoint results in one
//! request per partition. The request is the same one that a share group's coordinator sends
//! ([`Operation::End`]). Leaders address their responses to the metadata Raft group, so the responses reach
//! this shard.
//!
//! Invariants: a query is answered within [`WAIT_MS`], with the results known by then. Each query has at most
//! [`IN_FLIGHT_MAX`] requests in flight per node. The requests therefore do not crowd Raft frames out of a
//! peer connection, and an unresponsive node does not delay the requests to other nodes.

use std::collections::BTreeMap;

use chronik_core_coordinator::share::{Operation, ShareKey, ShareMessage};
use chronik_net_codec::peer_protocol::GROUPS_FROM;
use chronik_net_codec::{ErrorCode, Uuid};
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId};

use super::Timer;
use super::context::ShardContext;
use super::message::{Call, PeerMessage, Reply};

/// Maximum time that a query waits for an unresponsive leader.
const WAIT_MS: u64 = 500;
/// Maximum number of unanswered requests per query and node.
const IN_FLIGHT_MAX: usize = 64;
/// Maximum number of concurrent queries.
const QUERIES_MAX: usize = 64;

/// The queries of one shard.
#[derive(Default)]
pub(super) struct WatermarkQueries {
    last_query_id: u32,
    queries: BTreeMap<u32, Query>,
}

struct Query {
    call: Call,
    id: u32,
    deadline_ms: u64,
    /// The high watermarks received so far, in request order.
    watermarks: Vec<Option<KafkaOffset>>,
    /// Requests not yet sent, by leader node.
    unsent: BTreeMap<NodeId, Vec<UnsentRequest>>,
    /// Requests in flight, by the partition's index in the query.
    in_flight: BTreeMap<u32, ShareKey>,
}

struct UnsentRequest {
    index: u32,
    group: RaftGroupId,
    key: ShareKey,
}

impl WatermarkQueries {
    /// Starts a query for these partitions, each given by topic id and partition index.
    pub(super) fn start_query(&mut self, context: &mut ShardContext, call: Call, partitions: &[(Uuid, i32)]) {
        if self.queries.len() >= QUERIES_MAX {
            return context.reply(call, Reply::Unavailable);
        }
        self.last_query_id = self.last_query_id.wrapping_add(1);
        let mut query = Query {
            call,
            id: self.last_query_id,
            deadline_ms: context.now.mono_ms + WAIT_MS,
            watermarks: vec![None; partitions.len()],
            unsent: BTreeMap::new(),
            in_flight: BTreeMap::new(),
        };
        for (index, &(topic_id, partition)) in (0..).zip(partitions) {
            let Some(view) = context.snapshot.partition(&topic_id, partition) else { continue };
            let can_respond = |node: &NodeId| {
                context.nodes_up.contains(node) && !context.has_protocol_version_below(*node, GROUPS_FROM)
            };
            if let Some(node) = view.leader.map(|leader| leader.node).filter(can_respond) {
                let key = ShareKey { topic_id, partition, ..ShareKey::default() };
                query.unsent.entry(node).or_default().push(UnsentRequest { index, group: view.group, key });
            }
        }
        for node in query.unsent.keys().copied().collect::<Vec<_>>() {
            query.send(context, node, IN_FLIGHT_MAX);
        }
        if query.in_flight.is_empty() {
            return context.reply(call, Reply::Watermarks(query.watermarks));
        }
        context.set_timer(query.deadline_ms, Timer::Watermarks(query.id));
        self.queries.insert(query.id, query);
    }

    /// Handles one response from a node, and sends that node the next request.
    pub(super) fn on_response(&mut self, context: &mut ShardContext, from: NodeId, response: &ShareMessage) {
        let (query_id, index) = ((response.number >> 32) as u32, response.number as u32);
        // Query numbers restart when this node restarts. A late response to the previous process may
        // therefore have the same number but be about another partition, so compare the key too.
        let is_awaited = |query: &&mut Query| query.in_flight.get(&index) == Some(&response.key);
        let Some(query) = self.queries.get_mut(&query_id).filter(is_awaited) else { return };
        query.in_flight.remove(&index);
        query.watermarks[index as usize] =
            (response.code() == ErrorCode::None).then_some(KafkaOffset(response.end_offset));
        query.send(context, from, 1);
        if query.in_flight.is_empty() {
            self.finish(context, query_id);
        }
    }

    /// Replies to a query with the results received so far.
    pub(super) fn finish(&mut self, context: &mut ShardContext, query_id: u32) {
        let Some(query) = self.queries.remove(&query_id) else { return };
        context.timers.remove(&(query.deadline_ms, Timer::Watermarks(query_id)));
        context.reply(query.call, Reply::Watermarks(query.watermarks));
    }
}

impl Query {
    /// Sends up to `count` of the unsent requests for a node.
    fn send(&mut self, context: &mut ShardContext, node: NodeId, count: usize) {
        let Some(unsent) = self.unsent.get_mut(&node) else { return };
        for UnsentRequest { index, group, key } in unsent.drain(unsent.len().saturating_sub(count)..) {
            self.in_flight.insert(index, key.clone());
            let message = ShareMessage {
                asker: RaftGroupId::METADATA.0.cast_signed(),
                number: (i64::from(self.id) << 32) | i64::from(index),
                operation: Operation::End,
                key,
                ..ShareMessage::default()
            };
            context.send_to_node(node, PeerMessage::Share { group, message });
        }
    }
}
