//! Decodes a request frame, logs it at debug level and passes it to the handler for its API.
//!
//! Runs on the connection's shard, once per request, in arrival order. A request that needs only the metadata
//! snapshot gets its response immediately. For a request that needs the shard that owns a partition, a future
//! is returned.
//!
//! Invariant: handlers act only on authorized resources. The `authorization` module first removes the unauthorized
//! parts of a request. The handlers for Produce, Fetch, Metadata and similar APIs authorize each topic
//! themselves.

use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Instant;

use bytes::BytesMut;
use chronik_net::codec::{
    ApiKey, ApiVersionsResponse, DecodeError, EncodeError, ErrorCode, FinalizedFeature, Request,
    RequestHeader, Response, ResponseFrame, StrBytes, SupportedFeature, decode_request, encode_response,
    encode_response_in_steps,
};
use chronik_net::rt::executor::yield_now;
use chronik_net_client::connection::CLIENT_ID;

use super::authorization::{self, AuthorizationResult};
use super::cluster::{audit, configs, metadata_changes};
use super::context::{Connection, HandlerContext};
use super::data::{fetch, log_dirs, offsets, produce, producers};
use super::groups::modern;
use super::quotas::QuotaMeter;
use super::transactions::{producer_id, transaction_admin};
use super::users::{acls, client_quotas, sasl, tokens};
use super::{groups, software, telemetry, transactions, users};
use crate::coordinator::modern::Kind;
use crate::metadata::command::{TRANSACTION_VERSION, TRANSACTION_VERSION_MAX};
use crate::metadata::snapshot::{FinalizedFeatures, Snapshot};
use crate::security::access::Access;

/// The result of handling a request.
#[derive(Debug)]
pub enum Outcome {
    /// Send the response.
    Reply(ResponseFrame),
    /// Send the response, then start no further request from this connection for the given number of
    /// milliseconds.
    ReplyThenMute(ResponseFrame, u64),
    /// Send the response, then close the connection for the given reason.
    ReplyThenClose(ResponseFrame, &'static str),
    /// Send nothing (acks=0).
    NoReply,
    /// Close the connection, because the protocol has no response for this case.
    Close,
    /// Close the connection for the given reason.
    Reject(&'static str),
}

impl Outcome {
    /// Changes the outcome so that the connection is closed after the response has been sent.
    #[must_use]
    pub fn then_close(self, reason: &'static str) -> Self {
        match self {
            Self::Reply(frame) | Self::ReplyThenMute(frame, _) => Self::ReplyThenClose(frame, reason),
            other => other,
        }
    }

    /// Changes the outcome so that the connection is muted for `wait_ms` after the response. Zero has no
    /// effect.
    #[must_use]
    pub fn then_mute(self, wait_ms: u64) -> Self {
        match self {
            Self::Reply(frame) if wait_ms > 0 => Self::ReplyThenMute(frame, wait_ms),
            other => other,
        }
    }
}

/// A future that resolves to the outcome of a request.
pub type OutcomeFuture = std::pin::Pin<Box<dyn Future<Output = Outcome>>>;

/// Returns whether a request may start before earlier requests have completed. This is true only for Produce,
/// because the shard that owns a partition keeps its Produce requests in order.
#[must_use]
pub fn is_pipelinable(frame: &[u8]) -> bool {
    frame.get(..2).is_some_and(|key| key == ApiKey::Produce.key().to_be_bytes())
}

/// Returns whether a request may wait for the requests of its group's other members, which must therefore be read. Its
/// contents become the state of its group. One of unusual size does not count.
pub(super) fn waits_for_other_members(frame: &[u8]) -> bool {
    const BYTES_MAX: usize = 1 << 20;
    [ApiKey::JoinGroup, ApiKey::SyncGroup].iter().any(|api| frame.starts_with(&api.key().to_be_bytes()))
        && frame.len() <= BYTES_MAX
}

/// Callback that completes a request for which no task is waiting.
pub type CompletionCallback = Box<dyn FnOnce(Outcome)>;

/// The state of a request after dispatch.
pub enum DispatchResult {
    /// The request has completed.
    Ended(Outcome),
    /// The request completes when this future does.
    Later(OutcomeFuture),
    /// The request completes when [`CompletionCallback`] is called.
    Deferred,
}

/// Starts a request. `on_complete` creates the completion callback if the request is handled without a task.
pub fn dispatch(
    context: &Rc<HandlerContext>,
    connection: &mut Connection,
    request_frame: BytesMut,
    on_complete: impl FnOnce() -> CompletionCallback,
) -> DispatchResult {
    let (bytes, permit) = (request_frame.len(), connection.wide_request.take());
    let request_frame = match sasl::handle_frame(context, connection, request_frame) {
        Ok(started) => return started,
        Err(request_frame) => request_frame,
    };
    let started = Instant::now();
    let (header, mut request) = match decode_request(request_frame) {
        Ok(decoded) => decoded,
        Err(error) => return reject_undecodable(connection, &error),
    };
    tracing::debug!(
        connection = connection.id,
        peer = %connection.peer,
        api = header.api.name(),
        key = header.api.key(),
        version = header.api_version,
        client_id = header.client_id.as_deref().unwrap_or(""),
        correlation_id = header.correlation_id,
        "request"
    );
    let api_key = header.api.key();
    let meter = QuotaMeter::start(context, connection, &header, started);
    if let (Some(permit), Request::Fetch(fetch)) = (&permit, &mut request) {
        fetch.max_wait_ms = permit.limit_wait_ms(fetch.max_wait_ms);
    }
    let counted = context.clone();
    let end_request = move || {
        drop(permit);
        counted.metrics.record_request(api_key, bytes, started.elapsed().as_micros() as u64);
    };
    let response = match request {
        Request::Produce(mut request) => {
            let header = produce::detach_from_frame(&context.router, header, &mut request, bytes);
            let on_complete = on_complete();
            let counted = Box::new(move |outcome| {
                end_request();
                on_complete(outcome);
            });
            meter.charge_produce(bytes);
            produce::start(context, connection, header, request, meter.clone(), counted);
            // Mute immediately: many more requests may already be in flight, and with acks=0 there is no
            // response that could carry the throttle time.
            connection.mute_ms = meter.end();
            return DispatchResult::Deferred;
        }
        Request::Modern(request) if !matches!(header.api, ApiKey::ShareFetch | ApiKey::ShareAcknowledge) => {
            match modern::start(context, connection, header, request, &meter) {
                ControlFlow::Continue(response) => response,
                ControlFlow::Break(outcome) => {
                    end_request();
                    return DispatchResult::Ended(outcome.then_mute(meter.end()));
                }
            }
        }
        request => start(context, connection, header, request, &meter),
    };
    let response = meter.measure(response);
    DispatchResult::Later(Box::pin(async move {
        let outcome = response.await;
        end_request();
        outcome
    }))
}

fn reject_undecodable(connection: &Connection, error: &DecodeError) -> DispatchResult {
    tracing::debug!(connection = connection.id, peer = %connection.peer, %error, "request refused");
    DispatchResult::Ended(error.reply().map_or(Outcome::Close, Outcome::Reply))
}

fn start(
    context: &Rc<HandlerContext>,
    connection: &mut Connection,
    header: RequestHeader,
    request: Request,
    meter: &QuotaMeter,
) -> OutcomeFuture {
    if is_rejected_while_fenced(context, connection, &header, &request) {
        return Box::pin(std::future::ready(Outcome::Close));
    }
    match request {
        Request::Fetch(request) => fetch::start(context, connection, header, request, meter.clone()),
        Request::Modern(request) => {
            modern::share_fetch::start(context, connection, header, *request, meter.clone())
        }
        Request::ApiVersions(request) => {
            let snapshot = context.router.snapshot();
            let response = if !request.is_valid(header.api_version) {
                ApiVersionsResponse::rejected(ErrorCode::InvalidRequest)
            } else if request.is_misrouted(snapshot.cluster_id.as_deref(), snapshot.node.0) {
                ApiVersionsResponse::rejected(ErrorCode::RebootstrapRequired)
            } else {
                let (name, version) = (&request.client_software_name, &request.client_software_version);
                connection.software = format!("{name} {version}");
                connection.trust = software::header_trust(name, version);
                // Record this only on success: a client that started with a version too new for this node
                // sends the request again.
                connection.client.on_api_versions();
                api_versions(&snapshot)
            };
            respond_now(&header, Response::ApiVersions(response))
        }
        Request::GetTelemetrySubscriptions(request) => {
            let mut response =
                telemetry::subscribe(&context.router.snapshot(), connection, &header, &request);
            meter.set_throttle(&mut response);
            respond_now(&header, response)
        }
        Request::PushTelemetry(request) => {
            let (pending_response, meter) =
                (telemetry::push(context.clone(), connection, &header, &request), meter.clone());
            Box::pin(async move {
                let mut response = pending_response.await;
                meter.set_throttle(&mut response);
                frame(encode_response(&header, response))
            })
        }
        request => start_slow_path(context, connection, header, request, meter.clone()),
    }
}

/// Returns the supported APIs and the cluster's finalized feature levels (core/docs/safety.md, rule 26).
fn api_versions(snapshot: &Snapshot) -> ApiVersionsResponse {
    let FinalizedFeatures { transaction_version, group_versions, epoch } = snapshot.features;
    let group_features =
        Kind::ALL.map(|kind| (kind.feature(), kind.feature_max(), group_versions[kind as usize]));
    let features = group_features.into_iter().chain([(
        TRANSACTION_VERSION,
        TRANSACTION_VERSION_MAX,
        transaction_version,
    )]);
    let features =
        features.map(|(name, max_level, level)| (StrBytes::from_static_str(name), max_level, level));
    let supported =
        features.clone().map(|(name, max_version, _)| SupportedFeature { name, min_version: 0, max_version });
    let mut response = ApiVersionsResponse::supported(supported.collect());
    telemetry::hide_unless_subscribed(snapshot, &mut response);
    if epoch > 0 {
        response.finalized_epoch = Some(i64::from(epoch));
    }
    response.finalized_features = features
        .filter(|(.., level)| *level > 0)
        .map(|(name, _, level)| FinalizedFeature { name, level })
        .collect();
    response
}

/// Returns whether a client must send this request elsewhere, because this node's disk hangs or it is cut off. Its
/// metadata is then frozen, so it would deny that a new topic exists, and never see a requested change take effect.
/// It still serves the console, and describes itself to `cluster health`.
fn is_rejected_while_fenced(
    context: &HandlerContext,
    connection: &Connection,
    header: &RequestHeader,
    request: &Request,
) -> bool {
    let is_always_served = match request {
        // librdkafka would keep retrying its requests on a broker that completes the handshake.
        Request::ApiVersions(_) => header.client_id.as_deref() == Some(CLIENT_ID),
        Request::Fetch(_) | Request::DescribeCluster(_) | Request::DescribeLogDirs(_) => true,
        _ => false,
    };
    if is_always_served || *connection.listener == *super::relay::NO_LISTENER {
        return false;
    }
    let snapshot = context.router.snapshot();
    snapshot.fenced.contains(&snapshot.node)
}

/// Starts a request that has no dedicated fast path.
fn start_slow_path(
    context: &Rc<HandlerContext>,
    connection: &Connection,
    header: RequestHeader,
    request: Request,
    meter: QuotaMeter,
) -> OutcomeFuture {
    let access = connection.access(context, header.api.name());
    let authorization_result =
        authorization::authorize_request(&access, &context.router.snapshot(), header.api_version, request);
    let (request, rejected) = match authorization_result {
        AuthorizationResult::Allowed(request) => (request, None),
        AuthorizationResult::PartlyAllowed(request, rejected) => (request, Some(rejected)),
        AuthorizationResult::Denied(Some(mut response)) => {
            meter.set_throttle(&mut response);
            return respond_now(&header, response);
        }
        AuthorizationResult::Denied(None) => return Box::pin(std::future::ready(Outcome::Close)),
    };
    let change =
        audit::RequestedChange::new(connection, header.client_id.as_deref().unwrap_or_default(), &request);
    let caller = groups::Caller::new(&header, connection);
    let listener = connection.listener.clone();
    let context = context.clone();
    Box::pin(async move {
        if let Request::DescribeConfigs(request) = &request {
            let snapshot = context.router.snapshot();
            return frame(configs::respond_in_steps(&snapshot, (&header, request), rejected, &meter).await);
        }
        let reply = handle(&context, &header, caller, &listener, &access, &meter, request).await;
        let Some(mut reply) = reply else { return Outcome::Close };
        if let Some(change) = change {
            change.audit(&context.security.audit, &reply);
        }
        meter.set_throttle(&mut reply);
        let response = authorization::merge_response(&access, reply, rejected);
        frame(encode_response_in_steps(&header, response, yield_now).await)
    })
}

/// Passes an authorized request to the handler for its API. Returns `None` if the connection must be closed.
async fn handle(
    context: &Rc<HandlerContext>,
    header: &RequestHeader,
    caller: groups::Caller,
    listener: &str,
    access: &Access,
    meter: &QuotaMeter,
    request: Request,
) -> Option<Response> {
    let (context, version) = (context.clone(), header.api_version);
    if matches!(
        request,
        Request::DescribeAcls(_)
            | Request::DescribeUserScramCredentials(_)
            | Request::DescribeDelegationToken(_)
            | Request::DescribeClientQuotas(_)
    ) {
        metadata_changes::catch_up(&context).await;
    }
    Some(match request {
        Request::ListOffsets(request) => offsets::list(context, version, request).await,
        Request::OffsetForLeaderEpoch(request) => offsets::offset_for_leader_epoch(context, request).await,
        Request::DeleteRecords(request) => offsets::delete_records(context, request).await,
        Request::DescribeLogDirs(request) => log_dirs::describe(context, access, version, request).await,
        Request::UnregisterController(request) => {
            metadata_changes::unregister_controller(&context, &request).await
        }
        Request::DescribeProducers(request) => producers::describe(context, request).await,
        Request::InitProducerId(request) => producer_id::init(context, version, request).await,
        Request::AddPartitionsToTxn(request) => transactions::add_partitions(context, version, request).await,
        Request::AddOffsetsToTxn(request) => transactions::add_offsets(context, version, request).await,
        Request::EndTxn(request) => transactions::end(context, version, request).await,
        Request::WriteTxnMarkers(request) => transaction_admin::write_markers(context, request).await,
        Request::DescribeTransactions(request) => transaction_admin::describe(context, request).await,
        Request::ListTransactions(request) => transaction_admin::list(context, request).await,
        request @ (Request::JoinGroup(_)
        | Request::SyncGroup(_)
        | Request::Heartbeat(_)
        | Request::LeaveGroup(_)
        | Request::OffsetCommit(_)
        | Request::OffsetFetch(_)
        | Request::OffsetDelete(_)
        | Request::TxnOffsetCommit(_)
        | Request::DescribeGroups(_)
        | Request::DeleteGroups(_)
        | Request::ListGroups(_)) => return groups::handle(context, caller, access, request).await,
        request @ (Request::DescribeAcls(_) | Request::CreateAcls(_) | Request::DeleteAcls(_)) => {
            return acls::handle(&context, request).await;
        }
        request @ (Request::DescribeUserScramCredentials(_) | Request::AlterUserScramCredentials(_)) => {
            return users::handle(&context, listener, caller.from, request).await;
        }
        request @ (Request::CreateDelegationToken(_)
        | Request::RenewDelegationToken(_)
        | Request::ExpireDelegationToken(_)
        | Request::DescribeDelegationToken(_)) => {
            let groups::Caller { identity, from, .. } = caller;
            return tokens::Requester { context: &context, access, identity, client_ip: from, version }
                .handle(request)
                .await;
        }
        request @ (Request::DescribeClientQuotas(_) | Request::AlterClientQuotas(_)) => {
            return client_quotas::handle(&context, request).await;
        }
        request => return metadata_changes::handle(context, header, listener, access, meter, request).await,
    })
}

fn respond_now(header: &RequestHeader, response: Response) -> OutcomeFuture {
    let outcome = frame(encode_response(header, response));
    Box::pin(std::future::ready(outcome))
}

/// Like [`frame`], but closes the connection after the response if `has_leaderless_partition` is set.
///
/// `has_leaderless_partition` means that one of the partitions has had no known leader on this node for some time, so this
/// node may be cut off from the cluster. Clients request metadata from nodes that they are already connected
/// to, so the client would keep asking this node. Closing the connection makes the client ask another node.
pub fn frame_or_close(
    encoded: Result<ResponseFrame, EncodeError>,
    has_leaderless_partition: bool,
) -> Outcome {
    match frame(encoded) {
        outcome if has_leaderless_partition => outcome.then_close(
            "this node knows no leader for a requested partition; the client should ask another node",
        ),
        outcome => outcome,
    }
}

/// Converts an encoded response into an outcome. If the response could not be encoded in the request's
/// version, the connection is closed.
pub fn frame(encoded: Result<ResponseFrame, EncodeError>) -> Outcome {
    match encoded {
        Ok(frame) => Outcome::Reply(frame),
        Err(error) => {
            tracing::error!(%error, "a response could not be encoded");
            Outcome::Close
        }
    }
}

#[doc(hidden)]
pub use crate::former::names::handlers_dispatch::*;
