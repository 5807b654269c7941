//! Produce: splits a request by owning shard and merges the results into one response.
//!
//! Runs on the connection's shard. [`start`] sends every part before it returns, so the batches of one
//! connection reach each partition in arrival order. The codec splits the record bytes off the frame. A batch
//! that is nearly the whole frame is passed on without copying, and any other is copied ([`detach_from_frame`]), a small one
//! by its own shard.
//!
//! Invariant: a topic that the client may not write to is not looked up, so the response does not reveal
//! whether it exists.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::BytesMut;
use chronik_net::codec::{
    CurrentLeader, ErrorCode, NodeEndpoint, ProducePartitionResponse, ProduceRequest, ProduceResponse,
    ProduceTopic, ProduceTopicResponse, RecordError, RequestHeader, StrBytes, TopicRef,
};
use chronik_security::acl::Operation;
use chronik_wal::batch::{self, BatchInfo};
use chronik_wal::compress::Compression;
use chronik_wal::types::{NodeId, ShardId};

use crate::handlers::authorization::topic_authorizer::{ResourceRef, TopicAuthorizer};
use crate::handlers::context::{Connection, HandlerContext, raft_group_of, resolve_requested_topic};
use crate::handlers::dispatch::{CompletionCallback, Outcome, frame, frame_or_close};
use crate::handlers::gather::slice_for;
use crate::handlers::quotas::QuotaMeter;
use crate::metadata::snapshot::Snapshot;
use crate::runtime::router::{LocalSnapshot, Router};
use crate::shard::message::{
    Acks, HeaderTrust, ProduceItem, ProduceOutcome, ProduceSlice, ProduceTransaction, Reply, Request,
};

/// The only client that may write internal topics, as in Kafka.
const ADMIN_CLIENT_ID: &str = "__admin_client";

/// First version that may carry batches compressed with zstd (KIP-110).
const ZSTD_MIN_VERSION: i16 = 7;

/// First version whose clients know TRANSACTION_ABORTABLE.
const TRANSACTION_ABORTABLE_MIN_VERSION: i16 = 11;

/// First version in which the partition leader, rather than the client, adds a partition to the transaction
/// (KIP-890).
const TRANSACTION_V2_MIN_VERSION: i16 = 12;

/// Bytes of a frame that any batch may keep in memory besides its own: about those of a request header.
const FRAME_SLACK_BYTES: usize = 128;

/// A larger frame is freed at once, and does not wait until other shards have copied their batches.
const BORROWED_FRAME_BYTES_MAX: usize = 256 << 10;

/// Size from which copying a batch would delay the shard by about a millisecond.
const LARGE_BATCH_BYTES: usize = 4 << 20;

/// Waking this many shards costs more than the rest of a small request, so the client's next requests are dispatched together.
const COALESCED_SHARDS_MIN: usize = 4;

/// The position of an item's result in the response.
#[derive(Clone, Copy)]
struct ResponseSlot {
    topic: usize,
    partition: usize,
}

/// The part of a request that is being collected for one shard.
#[derive(Default)]
struct SliceBuilder {
    items: Vec<ProduceItem>,
    slots: Vec<ResponseSlot>,
}

/// A produce request that is waiting for the replies of the owning shards.
struct PendingProduce {
    context: Rc<HandlerContext>,
    snapshot: Rc<LocalSnapshot>,
    listener: Arc<str>,
    header: RequestHeader,
    is_acks_none: bool,
    /// The level of trust in the batch headers from this client.
    header_trust: HeaderTrust,
    /// The transaction that the request's transactional batches belong to.
    transaction: Option<Arc<ProduceTransaction>>,
    response: ProduceResponse,
    /// Whether one of the partitions has had no known leader on this node for some time.
    has_leaderless_partition: bool,
    pending_replies: usize,
    meter: QuotaMeter,
    on_complete: Option<CompletionCallback>,
}

/// Returns whether a batch may stay in its frame, all of which then lives as long as the batch.
fn may_keep_frame(batch_bytes: usize, frame_bytes: usize) -> bool {
    let slack_max = if batch_bytes < LARGE_BATCH_BYTES { batch_bytes / 8 } else { batch_bytes };
    frame_bytes.saturating_sub(batch_bytes) <= slack_max.max(FRAME_SLACK_BYTES)
}

/// Gives each batch its own memory, unless it is most of the frame or its shard does that. A partition keeps its newest batches in memory and
/// counts only their lengths, so a small batch of a quiet partition would keep a large request alive for long.
pub(crate) fn detach_from_frame(
    router: &Router,
    mut header: RequestHeader,
    request: &mut ProduceRequest,
    frame_bytes: usize,
) -> RequestHeader {
    let mut keeps_frame = false;
    let partitions = request.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    let batches = partitions.filter_map(|partition| partition.records.as_mut());
    let is_left_to_owner =
        |batch_bytes| frame_bytes <= BORROWED_FRAME_BYTES_MAX && router.owner_copies(batch_bytes);
    for records in batches.filter(|records| !is_left_to_owner(records.len())) {
        match may_keep_frame(records.len(), frame_bytes) {
            true => keeps_frame = true,
            false => *records = BytesMut::from(&records[..]),
        }
    }
    // The names wait for the response, and would keep the frame in memory beside the copies.
    if !keeps_frame {
        let copy = |text: &mut StrBytes| *text = StrBytes::from_string(text.to_string());
        header.client_id.iter_mut().for_each(copy);
        for topic in &mut request.topics {
            if let TopicRef::Name(name) = &mut topic.topic {
                copy(name);
            }
        }
    }
    header
}

/// Sends the batches to their owning shards. `on_complete` is called with the outcome, possibly before this function
/// returns.
pub fn start(
    context: &Rc<HandlerContext>,
    connection: &mut Connection,
    header: RequestHeader,
    request: ProduceRequest,
    meter: QuotaMeter,
    done: CompletionCallback,
) {
    let snapshot = context.router.snapshot();
    let listener = connection.listener.clone();
    let trust = connection.trust;
    let api = header.api.name();
    let mut authorizer =
        TopicAuthorizer { context, connection, snapshot: &snapshot, api, operation: Operation::Write };
    let transaction = match request.acks {
        -1..=1 => transaction_of(&request, header.api_version, &mut authorizer),
        _ => Err(ErrorCode::InvalidRequiredAcks),
    };
    let transaction = match transaction {
        Ok(transaction) => transaction,
        Err(error) => return done(reject_all(context, &header, &request, error)),
    };
    let acks = match request.acks {
        0 => Acks::None,
        1 => Acks::Leader,
        _ => Acks::All,
    };
    let timeout_ms = u32::try_from(request.timeout_ms).unwrap_or(0);
    let mut pending = PendingProduce {
        context: context.clone(),
        snapshot: snapshot.clone(),
        listener,
        header,
        is_acks_none: acks == Acks::None,
        header_trust: trust,
        transaction,
        response: ProduceResponse::default(),
        has_leaderless_partition: false,
        pending_replies: 0,
        meter,
        on_complete: Some(done),
    };
    let slices = pending.split_by_shard(request, &mut authorizer);
    connection.record_owners(&context.router, slices.iter().map(|(shard, _)| *shard));
    if slices.len() >= COALESCED_SHARDS_MIN {
        connection.coalescing_ms = context.coalescing_ms();
    }
    pending.pending_replies = slices.len();
    if pending.pending_replies == 0 {
        return pending.respond();
    }
    let pending = Rc::new(RefCell::new(pending));
    for (shard, SliceBuilder { items, slots }) in slices {
        let shard_request = Request::Produce(ProduceSlice { acks, timeout_ms, items });
        let pending = pending.clone();
        let on_reply = Box::new(move |reply| pending.borrow_mut().on_reply(&slots, reply));
        context.router.request_with_callback(shard, shard_request, on_reply);
    }
}

impl PendingProduce {
    /// Splits the request by owning shard. Partitions that are rejected immediately get their error in the
    /// response.
    fn split_by_shard(
        &mut self,
        request: ProduceRequest,
        authorizer: &mut TopicAuthorizer<'_>,
    ) -> Vec<(ShardId, SliceBuilder)> {
        let internal_allowed = self.header.client_id.as_deref() == Some(ADMIN_CLIENT_ID);
        let router = &self.context.router;
        let mut slices = Vec::new();
        for topic in request.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            let view = match authorizer.is_allowed(&topic.topic) {
                true => resolve_requested_topic(&self.snapshot, &topic.topic, internal_allowed),
                false => Err(ErrorCode::TopicAuthorizationFailed),
            };
            for partition in topic.partitions {
                let slot = ResponseSlot { topic: self.response.topics.len(), partition: partitions.len() };
                let resolved_group = view.and_then(|view| raft_group_of(view, partition.index));
                let error = match (resolved_group, partition.records) {
                    (Err(error), _) => error,
                    (Ok(_), None) => ErrorCode::InvalidRecord,
                    (Ok(_), Some(records))
                        if self.header.api_version < ZSTD_MIN_VERSION && is_zstd(&records) =>
                    {
                        ErrorCode::UnsupportedCompressionType
                    }
                    (Ok(group), Some(records)) => {
                        let slice = slice_for(&mut slices, router.owner(group), SliceBuilder::default);
                        let transaction =
                            self.transaction.as_ref().filter(|_| is_transactional(&records)).cloned();
                        slice.items.push(ProduceItem {
                            group,
                            records,
                            header: self.header_trust,
                            transaction,
                        });
                        slice.slots.push(slot);
                        ErrorCode::None
                    }
                };
                partitions.push(ProducePartitionResponse::rejected(partition.index, error));
            }
            self.response.topics.push(ProduceTopicResponse { topic: topic.topic, partitions });
        }
        slices
    }

    /// Records the results from one shard. The last reply completes the request.
    fn on_reply(&mut self, slots: &[ResponseSlot], reply: Reply) {
        let outcomes = match reply {
            Reply::Produce(outcomes) => outcomes,
            _ => vec![ProduceOutcome::rejected(ErrorCode::NotLeaderOrFollower); slots.len()],
        };
        for (slot, outcome) in slots.iter().zip(outcomes) {
            self.has_leaderless_partition |= outcome.is_orphaned;
            set_partition_outcome(&mut self.response.topics[slot.topic].partitions[slot.partition], outcome);
        }
        self.pending_replies -= 1;
        if self.pending_replies == 0 {
            self.respond();
        }
    }

    fn respond(&mut self) {
        let Some(done) = self.on_complete.take() else { return };
        let failed_partitions = failed_count(&self.response);
        self.context.metrics.produce_failed.add(failed_partitions);
        if self.is_acks_none {
            // With acks=0 there is no response that could carry an error. Closing the connection makes the
            // client look up the leader again.
            return done(if failed_partitions == 0 { Outcome::NoReply } else { Outcome::Close });
        }
        add_leader_endpoints(&mut self.response, &self.snapshot, &self.listener);
        self.response.throttle_time_ms = self.meter.throttle_ms();
        done(frame_or_close(self.response.encode(&self.header), self.has_leaderless_partition));
    }
}

/// Returns the transaction of a request. Returns `None` if no batch is transactional, even if the request has
/// a transactional id.
///
/// As in Kafka, a request with transactional batches is rejected as a whole in two cases: its transactional
/// id is missing or not authorized for Write, or the batches come from several producers.
fn transaction_of(
    request: &ProduceRequest,
    version: i16,
    authorizer: &mut TopicAuthorizer<'_>,
) -> Result<Option<Arc<ProduceTransaction>>, ErrorCode> {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let batches = partitions.filter_map(|partition| batch::peek(partition.records.as_deref()?).ok());
    let mut producers = batches.filter(BatchInfo::is_transactional).map(|info| info.producer_id);
    let Some(first) = producers.next() else { return Ok(None) };
    let id = request
        .transactional_id
        .as_ref()
        .filter(|id| authorizer.is_allowed(ResourceRef::TransactionalId(id)));
    let Some(id) = id else {
        return Err(ErrorCode::TransactionalIdAuthorizationFailed);
    };
    if producers.any(|other| other != first) {
        return Err(ErrorCode::InvalidProducerIdMapping);
    }
    Ok(Some(Arc::new(ProduceTransaction {
        id: Arc::from(&**id),
        adds: version >= TRANSACTION_V2_MIN_VERSION,
        knows_abortable: version >= TRANSACTION_ABORTABLE_MIN_VERSION,
    })))
}

fn is_transactional(batch: &[u8]) -> bool {
    batch::peek(batch).is_ok_and(|info| info.is_transactional())
}

fn is_zstd(batch: &[u8]) -> bool {
    batch::peek(batch).is_ok_and(|info| info.compression() == Ok(Compression::Zstd))
}

fn set_partition_outcome(partition: &mut ProducePartitionResponse, outcome: ProduceOutcome) {
    partition.error = outcome.error;
    partition.base_offset = outcome.base_offset.0;
    partition.log_append_time_ms = outcome.log_append_time_ms;
    partition.log_start_offset = outcome.log_start_offset.0;
    partition.error_message = outcome.message.map(Into::into);
    let record_error =
        |(batch_index, message): (i32, String)| RecordError { batch_index, message: Some(message.into()) };
    partition.record_errors = outcome.record_errors.into_iter().map(record_error).collect();
    partition.current_leader =
        outcome.leader.map(|leader| CurrentLeader { leader_id: leader.node.0, leader_epoch: leader.epoch.0 });
}

/// Adds the addresses of the leaders that the response names (KIP-951).
fn add_leader_endpoints(response: &mut ProduceResponse, snapshot: &Snapshot, listener: &str) {
    let leaders = response.topics.iter().flat_map(|topic| &topic.partitions);
    let leaders = leaders.filter_map(|partition| partition.current_leader).map(|leader| leader.leader_id);
    response.node_endpoints = endpoints(leaders, snapshot, listener);
}

/// Returns the addresses of the given nodes on a listener, without duplicates.
pub fn endpoints(nodes: impl Iterator<Item = i32>, snapshot: &Snapshot, listener: &str) -> Vec<NodeEndpoint> {
    let mut nodes: Vec<i32> = nodes.filter(|node| *node >= 0).collect();
    nodes.sort_unstable();
    nodes.dedup();
    let address = |node_id: i32| {
        let node = NodeId(node_id);
        let endpoint = snapshot.endpoint(node, listener)?;
        let rack = snapshot.brokers.get(&node).and_then(|broker| broker.rack.clone());
        Some(NodeEndpoint {
            node_id,
            host: endpoint.host.clone().into(),
            port: i32::from(endpoint.port),
            rack: rack.map(Into::into),
        })
    };
    nodes.into_iter().filter_map(address).collect()
}

/// Returns the number of partitions that were not written, for metrics.
fn failed_count(response: &ProduceResponse) -> u64 {
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.filter(|partition| partition.error != ErrorCode::None).count() as u64
}

/// Rejects the whole request.
fn reject_all(
    context: &HandlerContext,
    header: &RequestHeader,
    request: &ProduceRequest,
    error: ErrorCode,
) -> Outcome {
    let rejected = |topic: &ProduceTopic| ProduceTopicResponse {
        topic: topic.topic.clone(),
        partitions: topic
            .partitions
            .iter()
            .map(|partition| ProducePartitionResponse::rejected(partition.index, error))
            .collect(),
    };
    let response = ProduceResponse {
        topics: request.topics.iter().map(rejected).collect(),
        throttle_time_ms: 0,
        node_endpoints: Vec::new(),
    };
    context.metrics.produce_failed.add(failed_count(&response));
    if request.acks == 0 { Outcome::Close } else { frame(response.encode(header)) }
}
