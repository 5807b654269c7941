//! Fetch: resolves the fetch session, splits the request by owning shard, and merges the results into one
//! response within the byte limits.
//!
//! Runs on the connection's shard. The shards share a count of the bytes available for the fetch
//! (`SharedFetchBytes`). As soon as one shard sees enough bytes, the other shards stop waiting too
//! (`FetchNow`). A fetch from many shards therefore waits no longer than a fetch from one.
//!
//! Invariants: a session caches partitions but not permissions. Every request is authorized, and authorized
//! again if the ACLs changed while it waited. A client that claims to be a replica is treated like any other
//! client.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_net::codec::{
    AbortedTransaction, CurrentLeader, EpochEndOffset, ErrorCode, FetchPartition, FetchPartitionResponse,
    FetchRequest, FetchResponse, FetchTopicResponse, RequestHeader, TopicRef,
};
use chronik_net::rt::clock;
use chronik_net::rt::executor::sleep;
use chronik_security::acl::Operation;
use chronik_security::principal::Principal;
use chronik_wal::types::{KafkaOffset, LeaderEpoch, ShardId};
use chronik_wal::{batch, producer_state};

use super::fetch_session::{PartitionKey, Plan, SessionRequest, Told, TopicKey, Wanted};
use crate::handlers::authorization::topic_rights::{Subject, TopicAuthorizer, Waiting};
use crate::handlers::context::{Connection, HandlerContext, resolve_key};
use crate::handlers::dispatch::{Later, Outcome, frame, frame_or_close};
use crate::handlers::gather::{First, first, slice_for};
use crate::handlers::meter::Meter;
use crate::handlers::users::login::STALE_ACLS_REASON;
use crate::metadata::snapshot::Snapshot;
use crate::security::access::Access;
use crate::shard::clients::trim;
use crate::shard::message::{
    FetchItem, FetchOutcome, FetchSlice, Isolation, Reply, Request, SharedFetchBytes,
};

/// First version with topic ids.
const BY_ID_FROM: i16 = 13;
/// First version in which a client sends its rack.
const RACK_FROM: i16 = 11;
/// First Fetch version to which a batch without records may be sent. kafka-go supports versions up to 10, and
/// would rewind to offset 1 if a response contained only such a batch.
const EMPTY_BATCH_FROM: i16 = 11;
/// First version with fetch sessions. In earlier versions the session fields have defaults that mean "no
/// session".
const SESSIONS_FROM: i16 = 7;

/// Delay of an empty response while the response memory budget is exhausted, so that the client does not
/// spin.
const NO_MEMORY_PAUSE: Duration = Duration::from_millis(100);

/// A fetch with its partitions resolved. `outcomes` is in the order of the plan's `partitions`.
struct Reading {
    plan: Plan,
    outcomes: Vec<FetchOutcome>,
    slices: Vec<(ShardId, (FetchSlice, Vec<usize>))>,
}

/// Plans the fetch and sends each owning shard its part. The returned future produces the response.
pub fn start(
    context: &Rc<HandlerContext>,
    connection: &mut Connection,
    header: RequestHeader,
    request: FetchRequest,
    meter: Meter,
) -> Later {
    let snapshot = context.router.snapshot();
    let who = connection.client.identity().map(|identity| &identity.principal);
    let session = session_request(&request, header.api_version, who);
    let planned = context.sessions.borrow_mut().plan(session, clock::monotonic_ms());
    context.count_sessions();
    let plan = match planned {
        Ok(plan) => plan,
        Err(error) => {
            context.metrics.fetch_failed.add(1);
            let response = FetchResponse { error, ..FetchResponse::default() };
            return Box::pin(async move { frame(response.encode(&header)) });
        }
    };
    connection.session_id = plan.session_id;
    let max_bytes = request.max_bytes.min(snapshot.config.fetch_max_bytes);
    let max_bytes = u32::try_from(max_bytes).unwrap_or(0).min(meter.fetch_bytes_max());
    let max_bytes = max_bytes.min(context.response_allowance().max(1));
    let is_committed_only = request.isolation_level == 1;
    let api = header.api.name();
    let mut judge =
        TopicAuthorizer { context, connection, snapshot: &snapshot, api, operation: Operation::Read };
    let reading = prepare(&mut judge, &request, plan, max_bytes);
    connection.note_owners(&context.router, reading.slices.iter().map(|(shard, _)| *shard));
    let rack = rack_of(&request, header.api_version);
    let asked: Vec<_> = reading
        .slices
        .into_iter()
        .map(|(shard, (slice, places))| {
            let question = match &rack {
                Some(rack) => Request::FetchFrom { slice, rack: rack.clone() },
                None => Request::Fetch(slice),
            };
            let (call, answer) = context.router.ask(shard, question);
            (shard, call, places, answer)
        })
        .collect();
    let context = context.clone();
    let listener = connection.listener.clone();
    let client = Waiting::new(&context, connection, &snapshot);
    let mut outcomes = reading.outcomes;
    let plan = reading.plan;
    Box::pin(async move {
        let mut waiting = asked;
        while !waiting.is_empty() {
            let First { place, value } = first(waiting.iter_mut().map(|(_, _, _, answer)| answer)).await;
            let (_, _, places, _) = waiting.swap_remove(place);
            take_in(&mut outcomes, &places, value);
            for (shard, fetch, _, _) in &waiting {
                context.router.tell(*shard, Request::FetchNow { fetch: *fetch });
            }
        }
        if client.as_ref().is_some_and(|client| client.is_turned_away(&context)) {
            return Outcome::Refuse(STALE_ACLS_REASON);
        }
        if let Some(access) = client.and_then(|client| client.changed_access(&context, api)) {
            withhold(&access, &snapshot, &plan, &mut outcomes);
        }
        if header.api_version < EMPTY_BATCH_FROM {
            let is_empty = |piece: &Bytes| batch::peek(piece).is_ok_and(|info| info.is_without_records());
            outcomes.iter_mut().for_each(|outcome| outcome.records.retain(|piece| !is_empty(piece)));
        }
        let allowance = context.response_allowance();
        trim(&mut outcomes, max_bytes.min(allowance) as usize);
        if allowance == 0 {
            outcomes.iter_mut().for_each(|outcome| outcome.records = Vec::new());
            sleep(NO_MEMORY_PAUSE).await;
        }
        if !meter.may_send(|| record_bytes(&outcomes)) {
            return frame(throttled_response(&context, &plan, &meter).encode(&header));
        }
        let is_orphaned = outcomes.iter().any(|outcome| outcome.is_orphaned);
        let mut response = respond(&context, &snapshot, &listener, plan, outcomes, is_committed_only);
        response.throttle_time_ms = meter.throttle_ms();
        frame_or_close(response.encode(&header), is_orphaned)
    })
}

fn record_bytes(outcomes: &[FetchOutcome]) -> usize {
    outcomes.iter().flat_map(|outcome| &outcome.records).map(Bytes::len).sum()
}

/// Builds the empty response for a client that is over its quota.
///
/// A new session is dropped, because a client treats a first response without partitions as "no session" and
/// starts over. An existing session is unchanged, so its next response still reports every pending update.
fn throttled_response(context: &HandlerContext, plan: &Plan, meter: &Meter) -> FetchResponse {
    if !plan.incremental {
        drop(context.sessions.borrow_mut().take(plan.session_id));
        context.count_sessions();
    }
    let session_id = if plan.incremental { plan.session_id } else { 0 };
    FetchResponse { session_id, throttle_time_ms: meter.throttle_ms(), ..FetchResponse::default() }
}

/// Returns the client's rack, if the request has one (KIP-392).
fn rack_of(request: &FetchRequest, version: i16) -> Option<Arc<str>> {
    (version >= RACK_FROM && !request.rack_id.is_empty()).then(|| Arc::from(&*request.rack_id))
}

fn session_request<'a>(
    request: &FetchRequest,
    version: i16,
    who: Option<&'a Principal>,
) -> SessionRequest<'a> {
    let (id, epoch) =
        if version >= SESSIONS_FROM { (request.session_id, request.session_epoch) } else { (0, -1) };
    let mut partitions = Vec::new();
    for topic in &request.topics {
        let key = topic_key(&topic.topic);
        for partition in &topic.partitions {
            let key = PartitionKey { topic: key.clone(), partition: partition.partition };
            partitions.push((key, wanted(partition)));
        }
    }
    let mut forgotten = Vec::new();
    for topic in &request.forgotten_topics {
        let key = topic_key(&topic.topic);
        let keys = topic.partitions.iter().map(|p| PartitionKey { topic: key.clone(), partition: *p });
        forgotten.extend(keys);
    }
    SessionRequest { who, id, epoch, by_id: version >= BY_ID_FROM, partitions, forgotten }
}

/// Copies a topic's name or id out of the request frame, because the session outlives the frame.
fn topic_key(topic: &TopicRef) -> TopicKey {
    match topic {
        TopicRef::Name(name) => TopicKey::Name(Bytes::copy_from_slice(name.as_bytes())),
        TopicRef::Id(id) => TopicKey::Id(*id),
    }
}

fn wanted(partition: &FetchPartition) -> Wanted {
    Wanted {
        offset: KafkaOffset(partition.fetch_offset),
        max_bytes: u32::try_from(partition.partition_max_bytes).unwrap_or(0),
        current_epoch: LeaderEpoch(partition.current_leader_epoch),
        last_fetched_epoch: LeaderEpoch(partition.last_fetched_epoch),
    }
}

fn prepare(judge: &mut TopicAuthorizer<'_>, request: &FetchRequest, plan: Plan, max_bytes: u32) -> Reading {
    let (router, snapshot) = (&judge.context.router, judge.snapshot);
    let slice = FetchSlice {
        // A response never exceeds `max_bytes`, so the fetch must not wait for more than that.
        min_bytes: u32::try_from(request.min_bytes).unwrap_or(0).min(max_bytes),
        max_bytes,
        max_wait_ms: u32::try_from(request.max_wait_ms).unwrap_or(0),
        isolation: if request.isolation_level == 1 {
            Isolation::ReadCommitted
        } else {
            Isolation::ReadUncommitted
        },
        items: Vec::new(),
        elsewhere: None,
    };
    let mut slices = Vec::new();
    let mut outcomes = Vec::with_capacity(plan.partitions.len());
    let mut refused = false;
    for (place, (key, wanted)) in plan.partitions.iter().enumerate() {
        let found = match judge.may(&key.topic) {
            true => resolve_key(snapshot, key),
            false => Err(ErrorCode::TopicAuthorizationFailed),
        };
        let group = match found {
            Ok(group) => group,
            Err(error) => {
                refused = true;
                outcomes.push(FetchOutcome::refused(error));
                continue;
            }
        };
        let begin = || (slice.clone(), Vec::new());
        let (slice, places) = slice_for(&mut slices, router.owner(group), begin);
        slice.items.push(FetchItem {
            group,
            offset: wanted.offset,
            max_bytes: wanted.max_bytes,
            current_epoch: wanted.current_epoch,
            last_fetched_epoch: wanted.last_fetched_epoch,
        });
        places.push(place);
        outcomes.push(FetchOutcome::refused(ErrorCode::NotLeaderOrFollower));
    }
    let elsewhere = (slices.len() > 1).then(SharedFetchBytes::default);
    for (_, (slice, _)) in &mut slices {
        slice.elsewhere.clone_from(&elsewhere);
        if refused {
            // Report errors to the client immediately.
            slice.max_wait_ms = 0;
        }
    }
    Reading { plan, outcomes, slices }
}

/// Replaces the results that the client is no longer authorized to read with an error.
fn withhold(access: &Access, snapshot: &Snapshot, plan: &Plan, outcomes: &mut [FetchOutcome]) {
    for ((key, _), outcome) in plan.partitions.iter().zip(outcomes) {
        let named = Subject::from(&key.topic).resource(snapshot);
        if named.is_some_and(|(resource, name)| !access.may(Operation::Read, resource, name)) {
            *outcome = FetchOutcome::refused(ErrorCode::TopicAuthorizationFailed);
        }
    }
}

fn take_in(outcomes: &mut [FetchOutcome], places: &[usize], reply: Option<Reply>) {
    let Some(Reply::Fetch(found)) = reply else { return };
    for (place, outcome) in places.iter().zip(found) {
        outcomes[*place] = outcome;
    }
}

fn respond(
    context: &HandlerContext,
    snapshot: &Snapshot,
    listener: &str,
    plan: Plan,
    outcomes: Vec<FetchOutcome>,
    is_committed_only: bool,
) -> FetchResponse {
    let mut response = FetchResponse { session_id: plan.session_id, ..FetchResponse::default() };
    let mut sessions = context.sessions.borrow_mut();
    let mut leaders = Vec::new();
    let mut failed = 0;
    for ((key, _), outcome) in plan.partitions.into_iter().zip(outcomes) {
        let told = Told {
            high_watermark: outcome.high_watermark,
            log_start_offset: outcome.log_start_offset,
            error: outcome.error != ErrorCode::None,
        };
        failed += u64::from(told.error);
        let news =
            plan.session_id == 0 || sessions.tell(plan.session_id, &key, told, !outcome.records.is_empty());
        if plan.incremental && !news && outcome.diverging.is_none() && outcome.preferred.is_none() {
            continue;
        }
        leaders.extend(outcome.leader.map(|leader| leader.node.0));
        let topic = topic_ref(&key.topic);
        let partition = partition_response(key.partition, outcome, is_committed_only);
        match response.topics.last_mut() {
            Some(last) if last.topic == topic => last.partitions.push(partition),
            _ => response.topics.push(FetchTopicResponse { topic, partitions: vec![partition] }),
        }
    }
    context.metrics.fetch_failed.add(failed);
    response.node_endpoints = super::produce::endpoints(leaders.into_iter(), snapshot, listener);
    response
}

fn topic_ref(key: &TopicKey) -> TopicRef {
    match key {
        // The name was decoded from a string, so it is valid UTF-8.
        TopicKey::Name(name) => TopicRef::Name(String::from_utf8_lossy(name).into_owned().into()),
        TopicKey::Id(id) => TopicRef::Id(*id),
    }
}

fn partition_response(
    partition: i32,
    outcome: FetchOutcome,
    is_committed_only: bool,
) -> FetchPartitionResponse {
    let mut response = FetchPartitionResponse::refused(partition, outcome.error);
    response.high_watermark = outcome.high_watermark.0;
    response.last_stable_offset = outcome.last_stable_offset.0;
    response.log_start_offset = outcome.log_start_offset.0;
    let aborted = |aborted: &producer_state::AbortedTransaction| AbortedTransaction {
        producer_id: aborted.producer_id,
        first_offset: aborted.first_offset.0,
    };
    response.aborted_transactions = (is_committed_only && outcome.error == ErrorCode::None)
        .then(|| outcome.aborted.iter().map(aborted).collect());
    response.diverging_epoch =
        outcome.diverging.map(|(epoch, end)| EpochEndOffset { epoch: epoch.0, end_offset: end.0 });
    response.current_leader =
        outcome.leader.map(|leader| CurrentLeader { leader_id: leader.node.0, leader_epoch: leader.epoch.0 });
    response.preferred_read_replica = outcome.preferred.map_or(-1, |node| node.0);
    response.records = outcome.records;
    response
}
