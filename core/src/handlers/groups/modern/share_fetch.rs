//! ShareFetch and ShareAcknowledge on the connection's shard: resolves the share session, authorizes the
//! request, splits it by owning shard and merges the results.
//!
//! A fetch across several shards takes up to two rounds. In the first round, every shard processes its
//! acknowledgements, but only one shard may return records. This role rotates among the shards, because
//! otherwise the nearest shard would always supply the records. If the chosen shard has no records, all
//! shards wait for records in the second round.
//!
//! A fetch with a minimum byte count does not wait in the second round. Instead, it waits before the first
//! round, until some shard has that many bytes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use chronik_net::codec::modern::{
    Acknowledgement, Delivery, LeaderNode, ModernRequest, ModernResponse, Receipt, ShareAcknowledgeResponse,
    ShareFetch, ShareFetchResponse, ShareTopic,
};
use chronik_net::codec::{
    ApiError, ApiKey, ErrorCode, RequestHeader, Response, TopicRef, Uuid, encode_response,
};
use chronik_net::rt::executor::sleep;
use chronik_security::acl::{Operation, ResourceType};
use chronik_security::principal::Principal;
use chronik_wal::types::{NodeId, ShardId};

use super::check_enabled;
use super::sessions::{FINAL_EPOCH, INITIAL_EPOCH, Session};
use crate::coordinator::modern::Kind;
use crate::coordinator::share::MEMBER_ID_BYTES_MAX;
use crate::coordinator::share::window::RENEW;
use crate::handlers::authorization::modern as authorization;
use crate::handlers::authorization::topic_authorizer::WaitingClient;
use crate::handlers::context::{Connection, HandlerContext, resolve};
use crate::handlers::dispatch::{Outcome, OutcomeFuture, frame};
use crate::handlers::gather::{FirstCompleted, first, slice_for};
use crate::handlers::quotas::QuotaMeter;
use crate::handlers::users::sasl::STALE_ACLS_REASON;
use crate::metadata::snapshot::Snapshot;
use crate::security::access::Access;
use crate::shard::message::{Reply, Request};
use crate::shard::shares::{Budget, ShareFetchParams, ShareItem, ShareRequest, ShareSlice};

type PartitionKey = (Uuid, i32);
/// The items for each shard, each with the response row that receives its result.
type Slices = Vec<(ShardId, Vec<(PartitionKey, ShareItem)>)>;

/// A request in progress.
struct PendingShareFetch {
    session: Arc<Session>,
    slices: Slices,
    /// The response rows: the partitions in the request, and other session partitions that have something to
    /// report.
    rows: BTreeMap<PartitionKey, Delivery>,
}

/// Starts a ShareFetch or ShareAcknowledge request.
pub(crate) fn start(
    context: &Rc<HandlerContext>,
    connection: &mut Connection,
    header: RequestHeader,
    request: ModernRequest,
    meter: QuotaMeter,
) -> OutcomeFuture {
    let (snapshot, api) = (context.router.snapshot(), header.api);
    let (rejection, request) = (request.rejected(ErrorCode::None), as_fetch(request));
    let bytes_max = meter.fetch_bytes_max().min(context.response_bytes_available().max(1));
    let (fetch_params, is_final_epoch) =
        (fetch_params(&request, &snapshot, bytes_max), request.session_epoch == FINAL_EPOCH);
    let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let access = connection.access(context, api.name());
    let planned = validate_and_resolve_session(context, connection, &access, api, &request).map(|session| {
        PendingShareFetch::new(session, &snapshot, &access, api, request, fetch_params.is_some())
    });
    connection.record_owners(
        &context.router,
        planned.iter().flat_map(|plan| &plan.slices).map(|(shard, _)| *shard),
    );
    let (context, listener, client) =
        (context.clone(), connection.listener.clone(), WaitingClient::new(context, connection, &snapshot));
    Box::pin(async move {
        let mut response = Response::Modern(match planned {
            Ok(mut plan) => {
                plan.run(&context, fetch_params).await;
                if is_final_epoch {
                    release(&context, &plan.session);
                }
                // The client must not get these records. Closing the connection ends the session, which
                // releases the records that the session has just acquired.
                let is_read_revoked = |client: &WaitingClient| {
                    client
                        .changed_access(&context, api.name())
                        .is_some_and(|access| !plan.is_authorized_for_acquired(&access, &snapshot))
                };
                if client.is_some_and(|client| client.is_rejected(&context) || is_read_revoked(&client)) {
                    return Outcome::Reject(STALE_ACLS_REASON);
                }
                meter.charge_share_fetch(
                    plan.rows.values().flat_map(|row| &row.records.0).map(bytes::Bytes::len).sum(),
                );
                plan.into_response(api, &snapshot, &listener)
            }
            Err(error) => {
                if error.code == ErrorCode::ShareSessionLimitReached.code() {
                    // Delay the response, because clients retry immediately.
                    sleep(max_wait).await;
                }
                rejection.failed(error)
            }
        });
        meter.set_throttle(&mut response);
        frame(encode_response(&header, response))
    })
}

/// Releases the records held by a session that has ended, so that other members can acquire them.
pub(crate) fn release(context: &HandlerContext, session: &Session) {
    for shard in context.router.shards() {
        let (group, holder) = session.holder();
        context.router.notify(shard, Request::Share(Box::new(ShareRequest::Release(group, holder))));
    }
}

/// Converts a ShareAcknowledge into a ShareFetch that requests no records.
fn as_fetch(request: ModernRequest) -> ShareFetch {
    match request {
        ModernRequest::ShareFetch(request) => request,
        ModernRequest::ShareAcknowledge(acknowledge_request) => ShareFetch {
            group_id: acknowledge_request.group_id,
            member_id: acknowledge_request.member_id,
            session_epoch: acknowledge_request.session_epoch,
            is_renewal: acknowledge_request.is_renewal,
            topics: acknowledge_request.topics,
            ..ShareFetch::default()
        },
        other => unreachable!("{} must be sent to a group coordinator", other.api().name()),
    }
}

fn fetch_params(request: &ShareFetch, snapshot: &Snapshot, bytes_max: u32) -> Option<ShareFetchParams> {
    let positive = |value: i32| u32::try_from(value).unwrap_or(0);
    let bytes = positive(request.max_bytes.min(snapshot.config.fetch_max_bytes)).min(bytes_max);
    (request.max_records > 0 && request.session_epoch != FINAL_EPOCH).then(|| ShareFetchParams {
        min_bytes: positive(request.min_bytes).min(bytes) as usize,
        max_wait_ms: positive(request.max_wait_ms).into(),
        only_waits: false,
        is_exact: request.acquire_mode == 1,
        range_records: request.batch_size.into(),
        budget: Budget::new(positive(request.max_records), bytes),
    })
}

fn validate_and_resolve_session(
    context: &HandlerContext,
    connection: &mut Connection,
    access: &Access,
    api: ApiKey,
    request: &ShareFetch,
) -> Result<Arc<Session>, ApiError> {
    let (snapshot, invalid) =
        (context.router.snapshot(), |reason| ApiError::new(ErrorCode::InvalidRequest, reason));
    check_enabled(&snapshot, Kind::Share)?;
    let group = request.group_id.clone().ok_or_else(|| invalid("The request has no group id."))?;
    authorization::check_group(access, Operation::Read, &group)?;
    let member = request.member_id.clone().filter(|id| (1..=MEMBER_ID_BYTES_MAX).contains(&id.len()));
    let member = member.ok_or_else(|| invalid("MemberId must have 1 to 36 characters."))?;
    if request.is_renewal
        && [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms] != [0; 4]
    {
        return Err(invalid(
            "A request that renews locks cannot fetch records: MaxBytes, MinBytes, MaxRecords and MaxWaitMs \
             must be 0.",
        ));
    }
    let mut requested_partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    match request.session_epoch {
        INITIAL_EPOCH if api == ApiKey::ShareAcknowledge => {
            return Err(ErrorCode::InvalidShareSessionEpoch.into());
        }
        INITIAL_EPOCH if requested_partitions.any(|row| !row.batches.is_empty()) => {
            return Err(invalid("A request that opens a share session must not contain acknowledgements."));
        }
        _ => {}
    }
    let principal =
        connection.client.identity().map_or_else(Principal::anonymous, |identity| identity.principal.clone());
    let (connection_sessions, sessions_max) =
        ((connection.id, &mut connection.share_sessions), snapshot.config.group_share_max_share_sessions);
    Ok(context.share_sessions.resolve(
        connection_sessions,
        (group, member, principal),
        request.session_epoch,
        sessions_max.unsigned_abs() as usize,
    )?)
}

impl PendingShareFetch {
    fn new(
        session: Arc<Session>,
        snapshot: &Snapshot,
        access: &Access,
        api: ApiKey,
        request: ShareFetch,
        is_fetching: bool,
    ) -> Self {
        let mut plan = Self { session: session.clone(), slices: Vec::new(), rows: BTreeMap::new() };
        let mut state = session.state();
        // For each partition: its acknowledgements, and whether it is new to the session.
        let mut requested: BTreeMap<PartitionKey, (Vec<Acknowledgement>, bool)> = BTreeMap::new();
        for topic in request.topics {
            for row in topic.partitions {
                let key = (topic.topic_id, row.partition);
                requested
                    .entry(key)
                    .or_insert_with(|| {
                        (Vec::new(), api == ApiKey::ShareFetch && state.partitions.insert(key))
                    })
                    .0
                    .extend(row.batches);
                plan.rows.insert(key, Delivery::empty());
            }
        }
        for topic in request.forgotten {
            for partition_index in topic.partitions {
                state.partitions.remove(&(topic.of, partition_index));
            }
        }
        for key in state.partitions.iter().filter(|_| is_fetching) {
            requested.entry(*key).or_default();
        }
        let mut requested: Vec<_> = requested.into_iter().collect();
        let first = state.fetch_count % requested.len().max(1);
        requested.rotate_left(first);
        state.fetch_count += usize::from(is_fetching);
        for (key, (mut acknowledgements, is_new)) in requested {
            if !is_well_formed(&acknowledgements, request.is_renewal) {
                acknowledgements.clear();
                plan.row(key).acknowledge_fault = ApiError::new(
                    ErrorCode::InvalidRequest,
                    "The acknowledgements are out of order or have an unknown type.",
                );
            }
            let is_fetched = is_fetching && state.partitions.contains(&key);
            let resolved_group = match is_read_authorized(access, snapshot, &key.0) {
                true => resolve(snapshot, &TopicRef::Id(key.0), key.1, true),
                false => Err(ErrorCode::TopicAuthorizationFailed),
            };
            match resolved_group {
                Ok(partition) => slice_for(&mut plan.slices, snapshot.shard_of(partition), Vec::new)
                    .push((key, ShareItem { partition, acknowledged: acknowledgements, is_fetched, is_new })),
                Err(error) => {
                    plan.record_outcome(
                        key,
                        Delivery::rejected(error, is_fetched, !acknowledgements.is_empty()),
                    );
                    state.evict_if_over_threshold(&key);
                }
            }
        }
        plan
    }

    async fn run(&mut self, context: &HandlerContext, fetch_params: Option<ShareFetchParams>) {
        let mut slices = std::mem::take(&mut self.slices);
        let no_wait_params =
            fetch_params.clone().map(|fetch_params| ShareFetchParams { max_wait_ms: 0, ..fetch_params });
        if self.has_records_or_error() {
            return self.run_round(context, slices, |_| no_wait_params.clone()).await;
        }
        let Some(mut fetch_params) = fetch_params.clone().filter(|_| slices.len() > 1) else {
            return self.run_round(context, slices, |_| fetch_params.clone()).await;
        };
        if fetch_params.min_bytes > 1 {
            self.run_round(context, take_round_slices(&mut slices), |_| {
                Some(ShareFetchParams { only_waits: true, ..fetch_params.clone() })
            })
            .await;
            fetch_params.max_wait_ms = 0;
        }
        let first_shard = slices[0].0;
        if fetch_params.min_bytes <= 1 || !self.session.has_ended() {
            self.run_round(context, take_round_slices(&mut slices), |shard| {
                no_wait_params.clone().filter(|_| shard == first_shard)
            })
            .await;
        }
        if !self.has_records_or_error() && !self.session.has_ended() {
            self.run_round(context, slices, |_| Some(fetch_params.clone())).await;
        }
    }

    /// Runs one round. As soon as one shard has something to report, the others stop waiting for records.
    async fn run_round(
        &mut self,
        context: &HandlerContext,
        slices: Slices,
        fetch_params: impl Fn(ShardId) -> Option<ShareFetchParams>,
    ) {
        let mut waiting = Vec::with_capacity(slices.len());
        for (shard, items) in slices {
            let keys: Vec<_> = items
                .iter()
                .map(|(key, item)| (*key, item.is_fetched, !item.acknowledged.is_empty()))
                .collect();
            let ((group, holder), items) =
                (self.session.holder(), items.into_iter().map(|(_, item)| item).collect());
            let request = ShareRequest::Serve(ShareSlice { group, holder, items, wish: fetch_params(shard) });
            waiting.push((shard, keys, context.router.request(shard, Request::Share(Box::new(request)))));
        }
        // If there is already something to report, no shard was asked to wait.
        let mut has_ended_waits = self.has_records_or_error();
        while !waiting.is_empty() {
            let FirstCompleted { index: key, value } =
                first(waiting.iter_mut().map(|(_, _, (_, response))| response)).await;
            let mut outcomes =
                if let Some(Reply::Share(outcomes)) = value { outcomes } else { Vec::new() }.into_iter();
            let is_ready = fetch_params(waiting[key].0).is_some_and(|fetch_params| fetch_params.only_waits);
            for (key, is_fetched, has_acknowledgements) in waiting.swap_remove(key).1 {
                self.record_outcome(
                    key,
                    outcomes.next().unwrap_or_else(|| {
                        Delivery::rejected(ErrorCode::NotLeaderOrFollower, is_fetched, has_acknowledgements)
                    }),
                );
            }
            if (is_ready || self.has_records_or_error()) && !std::mem::replace(&mut has_ended_waits, true) {
                for (shard, _, (call, _)) in &waiting {
                    context.router.notify(*shard, Request::Share(Box::new(ShareRequest::Now(*call))));
                }
            }
        }
    }

    fn row(&mut self, key: PartitionKey) -> &mut Delivery {
        self.rows.entry(key).or_insert_with(Delivery::empty)
    }

    fn record_outcome(&mut self, key: PartitionKey, outcome: Delivery) {
        if outcome.has_records_or_error() {
            let earlier_error = std::mem::replace(self.row(key), outcome).acknowledge_fault;
            if !earlier_error.is_none() {
                self.row(key).acknowledge_fault = earlier_error;
            }
        }
    }

    fn has_records_or_error(&self) -> bool {
        self.rows.values().any(Delivery::has_records_or_error)
    }

    /// Returns whether the client may still read the records that it acquired, after the ACLs changed during
    /// the wait.
    fn is_authorized_for_acquired(&self, access: &Access, snapshot: &Snapshot) -> bool {
        let mut with_records = self.rows.iter().filter(|(_, row)| !row.acquired.is_empty());
        with_records.all(|((topic_id, _), _)| is_read_authorized(access, snapshot, topic_id))
    }

    fn into_response(self, api: ApiKey, snapshot: &Snapshot, listener: &str) -> ModernResponse {
        let lock_timeout_ms = snapshot.groups.settings(&self.session.holder().0).share.lock_ms as i32;
        let leaders = snapshot
            .reachable(listener)
            .filter(|(node, ..)| self.rows.values().any(|row| NodeId(row.leader.node_id) == *node));
        let nodes = leaders.map(|(node, endpoint, rack)| LeaderNode {
            node_id: node.0,
            host: endpoint.host.as_str().into(),
            port: endpoint.port.into(),
            rack: rack.map(Arc::from),
        });
        let nodes = nodes.collect();
        if api == ApiKey::ShareFetch {
            let topics = by_topic(self.rows, |partition, row| Delivery { partition, ..row });
            return ModernResponse::ShareFetch(ShareFetchResponse {
                lock_timeout_ms,
                topics,
                nodes,
                ..Default::default()
            });
        }
        let topics = by_topic(self.rows, |partition, row| Receipt {
            partition,
            fault: row.acknowledge_fault,
            leader: row.leader,
        });
        ModernResponse::ShareAcknowledge(ShareAcknowledgeResponse {
            lock_timeout_ms,
            topics,
            nodes,
            ..Default::default()
        })
    }
}

/// Returns a copy of the per-shard items, for a round that is not the last. Clears the acknowledgements in
/// `slices`, so that later rounds do not send them again.
fn take_round_slices(slices: &mut Slices) -> Slices {
    let round_slices = slices.clone();
    for (_, item) in slices.iter_mut().flat_map(|(_, items)| items) {
        (item.acknowledged, item.is_new) = (Vec::new(), false);
    }
    round_slices
}

fn by_topic<P>(rows: BTreeMap<PartitionKey, Delivery>, create: fn(i32, Delivery) -> P) -> Vec<ShareTopic<P>> {
    let mut topics: Vec<ShareTopic<P>> = Vec::new();
    for ((topic_id, partition_index), row) in rows {
        match topics.last_mut().filter(|last| last.topic_id == topic_id) {
            Some(last) => last.partitions.push(create(partition_index, row)),
            None => topics.push(ShareTopic { topic_id, partitions: vec![create(partition_index, row)] }),
        }
    }
    topics
}

/// Returns whether the client may read the topic. An unknown id passes, and is reported as unknown later.
fn is_read_authorized(access: &Access, snapshot: &Snapshot, topic_id: &Uuid) -> bool {
    snapshot
        .names
        .get(topic_id)
        .is_none_or(|name| access.is_authorized(Operation::Read, ResourceType::Topic, name))
}

fn is_well_formed(batches: &[Acknowledgement], may_renew: bool) -> bool {
    let valid_types = 0..RENEW + i8::from(may_renew);
    let is_valid = |batch: &Acknowledgement| {
        (0..=batch.last_offset).contains(&batch.first_offset)
            && [1, batch.last_offset.abs_diff(batch.first_offset) + 1].contains(&(batch.types.len() as u64))
            && batch.types.iter().all(|kind| valid_types.contains(kind))
    };
    batches.iter().all(is_valid) && batches.is_sorted_by(|one, next| one.last_offset < next.first_offset)
}
