//! Fetch: resolves the fetch session, splits the request by owning shard, and merges the results into one
//! response within the byte limits.
//!
//! Runs on the connection's shard. An incremental fetch visits only the partitions that it names, that have
//! changed, or that were not idle at the last response (`watches.rs`).
//!
//! Invariants: after any ACL change, every partition of a session is authorized again, as is a request that
//! was waiting. A client that claims to be a replica is treated like any other client.

mod reading;
mod response;
mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use chronik_net::codec::{ErrorCode, FetchPartition, FetchRequest, FetchResponse, RequestHeader, TopicRef};
use chronik_net::rt::clock;
use chronik_net::rt::executor::sleep;
use chronik_security::acl::Operation;
use chronik_security::principal::Principal;
use chronik_wal::types::{KafkaOffset, LeaderEpoch};

use self::reading::PendingFetch;
use self::response::Responder;
pub(crate) use self::watches::FetchWatches;
use self::watches::{ConnectionWatch, SessionPosition};
use super::fetch_session::{PartitionFetchParams, PartitionKey, Plan, SessionRequest, TopicKey, next_epoch};
use crate::handlers::authorization::topic_authorizer::{ResourceRef, TopicAuthorizer, WaitingClient};
use crate::handlers::context::{Connection, HandlerContext, raft_group_of, resolve_topic};
use crate::handlers::dispatch::{Outcome, OutcomeFuture, frame, frame_or_close};
use crate::handlers::quotas::QuotaMeter;
use crate::handlers::users::sasl::STALE_ACLS_REASON;
use crate::metadata::snapshot::Snapshot;
use crate::metrics::limits::Limit;
use crate::runtime::router::Router;
use crate::security::access::Access;
use crate::shard::clients::take_excess;
use crate::shard::message::{FetchOutcome, FetchSlice, Isolation};

/// First version with topic ids.
const TOPIC_IDS_MIN_VERSION: i16 = 13;
/// First version in which a client sends its rack.
const RACK_MIN_VERSION: i16 = 11;
/// First Fetch version to which a batch without records may be sent. kafka-go supports versions up to 10, and
/// would rewind to offset 1 if a response contained only such a batch.
const EMPTY_BATCH_MIN_VERSION: i16 = 11;
/// First version with fetch sessions. In earlier versions the session fields have defaults that mean "no
/// session".
const SESSIONS_MIN_VERSION: i16 = 7;

/// Delay of an empty response while the response memory budget is exhausted, so that the client does not
/// spin.
const NO_MEMORY_PAUSE: Duration = Duration::from_millis(100);

/// Plans the fetch and sends each owning shard its part. The returned future produces the response.
pub fn start(
    context: &Rc<HandlerContext>,
    connection: &mut Connection,
    header: RequestHeader,
    request: FetchRequest,
    meter: QuotaMeter,
) -> OutcomeFuture {
    let snapshot = context.router.snapshot();
    let principal = connection.client.identity().map(|identity| &identity.principal);
    let session = session_request(&request, header.api_version, principal);
    if session.epoch == 0 {
        context.count_other_fetch_sessions();
    }
    let planned = context.sessions.borrow_mut().accept(session, clock::monotonic_ms());
    context.update_fetch_session_metrics();
    let (plan, slots) = match planned {
        Ok(accepted) => accepted,
        Err(error) => {
            context.metrics.fetch_failed.add(1);
            let response = FetchResponse { error, ..FetchResponse::default() };
            return Box::pin(async move { frame(response.encode(&header)) });
        }
    };
    connection.session_id = plan.session_id;
    let max_bytes = request.max_bytes.min(snapshot.config.fetch_max_bytes);
    let max_bytes = u32::try_from(max_bytes).unwrap_or(0).min(meter.fetch_bytes_max());
    let max_bytes = max_bytes.min(context.response_bytes_available().max(1));
    let limits = slice_limits(&request, max_bytes);
    let position = SessionPosition {
        id: plan.session_id,
        epoch: request.session_epoch,
        isolation: limits.isolation,
        acl_version: snapshot.security.changes,
    };
    let next_position = SessionPosition { epoch: next_epoch(position.epoch), ..position };
    let (api, is_incremental, connection_id) = (header.api.name(), plan.incremental, connection.id);
    let rack = (header.api_version >= RACK_MIN_VERSION).then_some(&*request.rack_id);
    let partition_count = context.sessions.borrow().plan_partition_count(&plan);
    let watch = context.watches.borrow_mut().take(connection_id, rack, &snapshot, partition_count);
    let mut authorizer =
        TopicAuthorizer { context, connection, snapshot: &snapshot, api, operation: Operation::Read };
    let mut pending_fetch = prepare(&mut authorizer, watch, (plan, slots), position, limits);
    pending_fetch.hides_empty_batches = header.api_version < EMPTY_BATCH_MIN_VERSION;
    connection.record_owners(&context.router, pending_fetch.watch.owner_shards.iter().copied());
    pending_fetch.send(&context.router, false);
    let context = context.clone();
    let listener = connection.listener.clone();
    let client = WaitingClient::new(&context, connection, &snapshot);
    Box::pin(async move {
        pending_fetch.complete(&context, &snapshot, is_incremental.then_some(next_position)).await;
        if client.as_ref().is_some_and(|client| client.is_rejected(&context)) {
            return Outcome::Reject(STALE_ACLS_REASON);
        }
        if let Some(access) = client.and_then(|client| client.changed_access(&context, api)) {
            reject_unauthorized(&access, &snapshot, &context.router, &mut pending_fetch);
        }
        fit_records(&context, &mut pending_fetch, max_bytes).await;
        let is_within_quota = meter.try_charge_fetch(|| record_bytes(&pending_fetch.outcomes));
        let has_leaderless_partition =
            is_within_quota && pending_fetch.outcomes.iter().any(|outcome| outcome.is_orphaned);
        let responder = Responder { context: &context, next_position, is_incremental };
        let mut response = match is_within_quota {
            true => {
                pending_fetch.count_handovers(&context.metrics);
                responder.respond(&mut pending_fetch, &snapshot, &listener)
            }
            false => responder.throttled_response(&mut pending_fetch),
        };
        if !pending_fetch.is_rejected {
            pending_fetch.watch.expected_position = is_incremental.then_some(next_position);
            context.watches.borrow_mut().put(connection_id, pending_fetch.watch);
        }
        response.throttle_time_ms = meter.throttle_ms();
        frame_or_close(response.encode(&header), has_leaderless_partition)
    })
}

/// Removes the records that the client's byte limit or the memory budget does not allow.
async fn fit_records(context: &HandlerContext, pending_fetch: &mut PendingFetch, max_bytes: u32) {
    let available_bytes = context.response_bytes_available();
    let excess = take_excess(&mut pending_fetch.outcomes, max_bytes.min(available_bytes) as usize);
    pending_fetch.refund(&context.router, excess);
    if available_bytes == 0 {
        let has_records = pending_fetch.outcomes.iter().any(|outcome| !outcome.records.is_empty());
        context.metrics.limits.hit(Limit::ResponseMemory, has_records.into(), clock::monotonic_ms());
        pending_fetch.discard_records(&context.router);
        sleep(NO_MEMORY_PAUSE).await;
    }
}

fn record_bytes(outcomes: &[FetchOutcome]) -> usize {
    outcomes.iter().flat_map(|outcome| &outcome.records).map(Bytes::len).sum()
}

/// Number of partitions above which a request's repeated ones are dropped, because each would be read again.
const UNCHECKED_PARTITIONS_MAX: usize = 256;

fn session_request<'a>(
    request: &FetchRequest,
    version: i16,
    principal: Option<&'a Principal>,
) -> SessionRequest<'a> {
    let (id, epoch) =
        if version >= SESSIONS_MIN_VERSION { (request.session_id, request.session_epoch) } else { (0, -1) };
    let mut partitions = Vec::new();
    for topic in &request.topics {
        let key = topic_key(&topic.topic);
        for partition in &topic.partitions {
            let key = PartitionKey { topic: key.clone(), partition: partition.partition };
            partitions.push((key, fetch_params(partition)));
        }
    }
    if partitions.len() > UNCHECKED_PARTITIONS_MAX {
        let (mut requested, mut is_first) =
            (BTreeMap::<_, BTreeSet<i32>>::new(), Vec::with_capacity(partitions.len()));
        for topic in &request.topics {
            let requested = requested.entry(topic_key(&topic.topic)).or_default();
            is_first.extend(topic.partitions.iter().map(|partition| requested.insert(partition.partition)));
        }
        let mut is_first = is_first.into_iter();
        partitions.retain(|_| is_first.next() == Some(true));
    }
    let mut forgotten = Vec::new();
    for topic in &request.forgotten_topics {
        let key = topic_key(&topic.topic);
        let keys = topic.partitions.iter().map(|p| PartitionKey { topic: key.clone(), partition: *p });
        forgotten.extend(keys);
    }
    SessionRequest { principal, id, epoch, by_id: version >= TOPIC_IDS_MIN_VERSION, partitions, forgotten }
}

/// Copies a topic's name or id out of the request frame, because the session outlives the frame.
fn topic_key(topic: &TopicRef) -> TopicKey {
    match topic {
        TopicRef::Name(name) => TopicKey::Name(Bytes::copy_from_slice(name.as_bytes())),
        TopicRef::Id(id) => TopicKey::Id(*id),
    }
}

fn fetch_params(partition: &FetchPartition) -> PartitionFetchParams {
    PartitionFetchParams {
        offset: KafkaOffset(partition.fetch_offset),
        max_bytes: u32::try_from(partition.partition_max_bytes).unwrap_or(0),
        current_epoch: LeaderEpoch(partition.current_leader_epoch),
        last_fetched_epoch: LeaderEpoch(partition.last_fetched_epoch),
    }
}

fn slice_limits(request: &FetchRequest, max_bytes: u32) -> FetchSlice {
    FetchSlice {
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
    }
}

/// Selects, authorizes and resolves the partitions that the response may report. `slots` are those that an
/// incremental request names.
fn prepare(
    authorizer: &mut TopicAuthorizer<'_>,
    mut watch: Box<ConnectionWatch>,
    (plan, mut slots): (Plan, Vec<u64>),
    position: SessionPosition,
    limits: FetchSlice,
) -> PendingFetch {
    let (context, snapshot) = (authorizer.context, authorizer.snapshot);
    let sessions = context.sessions.borrow();
    let partition_count = sessions.plan_partition_count(&plan);
    slots.append(&mut watch.partitions.take_changed());
    slots.append(&mut watch.active_slots);
    let is_continued = watch.expected_position.take() == Some(position);
    if !plan.incremental {
        slots.clear();
    } else if !is_continued {
        slots = sessions.slots(plan.session_id);
    }
    slots.sort_unstable();
    slots.dedup();
    let entry_count = slots.len() + plan.partitions.len();
    if entry_count >= partition_count {
        watch.owner_shards.clear();
    }
    let mut pending_fetch = PendingFetch::new(watch, limits, partition_count, entry_count);
    let in_session =
        slots.into_iter().filter_map(|slot| Some((slot, sessions.partition(plan.session_id, slot)?)));
    let mut last_topic = None;
    for (slot, (key, params)) in (0..).zip(plan.partitions).chain(in_session) {
        last_topic.take_if(|(last, _)| *last != key.topic);
        let (_, topic) = last_topic.get_or_insert_with(|| match authorizer.is_allowed(&key.topic) {
            true => (key.topic.clone(), resolve_topic(snapshot, &key.topic)),
            false => (key.topic.clone(), Err(ErrorCode::TopicAuthorizationFailed)),
        });
        let group = topic.and_then(|topic| raft_group_of(topic, key.partition));
        pending_fetch.add(&context.router, slot, (key, params), group);
    }
    pending_fetch
}

/// Replaces the results that the client is no longer authorized to read with an error.
fn reject_unauthorized(
    access: &Access,
    snapshot: &Snapshot,
    router: &Router,
    pending_fetch: &mut PendingFetch,
) {
    let mut records = Vec::new();
    for (index, (entry, outcome)) in pending_fetch.entries.iter().zip(&mut pending_fetch.outcomes).enumerate()
    {
        let acl_resource = ResourceRef::from(&entry.key.topic).resource(snapshot);
        if acl_resource.is_some_and(|(resource, name)| !access.is_authorized(Operation::Read, resource, name))
        {
            let rejected = FetchOutcome::rejected(ErrorCode::TopicAuthorizationFailed);
            records.push((index, std::mem::replace(outcome, rejected).records));
        }
    }
    pending_fetch.refund(router, records);
}
