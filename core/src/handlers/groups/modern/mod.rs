//! The APIs of consumer groups (KIP-848), share groups and streams groups. Runs on the connection's shard.
//!
//! This file sends requests to the group coordinators, one group at a time. The `authorization` module defines the
//! permissions that each request needs. The `sessions` and `share_fetch` modules serve ShareFetch and
//! ShareAcknowledge, which go to partition leaders.
//!
//! Invariant: no group of these types is created until the metadata log records that they are in use. From
//! then on, the cluster rejects any node that would mistake them for classic groups (core/docs/safety.md,
//! rule 25).

pub(crate) mod sessions;
pub(crate) mod share_fetch;

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;
use std::sync::Arc;

use chronik_net::codec::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_net::codec::messages::{CreateTopicsRequest, TopicName};
use chronik_net::codec::modern::{
    DescribeGroups, DescribeShareOffsets, InternalTopic, ModernRequest, ModernResponse, Status,
    StreamsHeartbeatResponse,
};
use chronik_net::codec::{
    ApiError, ErrorCode, RequestHeader, Response, StrBytes, encode_response, truncate_message,
};
use chronik_net::rt::clock;
use chronik_security::acl::{Operation, ResourceType};
use chronik_wal::types::RaftGroupId;

use crate::coordinator::modern::{FastHeartbeat, Kind, TopicVisibility};
use crate::coordinator::{GroupResponse, RequestKind};
use crate::handlers::authorization::modern as authorization;
use crate::handlers::cluster::audit::RequestedChange;
use crate::handlers::cluster::metadata_changes::send_to_controller;
use crate::handlers::context::{Connection, HandlerContext};
use crate::handlers::dispatch::{Outcome, OutcomeFuture, frame};
use crate::handlers::groups::{self, Caller};
use crate::handlers::quotas::QuotaMeter;
use crate::metadata::command::KAFKA_4_4_USED;
use crate::metadata::names::{CONSUMER_OFFSETS, SHARE_STATE};
use crate::metadata::snapshot::Snapshot;
use crate::security::access::Access;
use crate::shard::controller::{ControllerReply, ControllerRequest};

/// Maximum time that a heartbeat waits for the active controller. The next heartbeat retries.
const CONTROLLER_TIMEOUT_MS: u32 = 2_000;

/// Starts a group coordinator request. Returns either its outcome or a future that produces it.
pub(crate) fn start(
    context: &Rc<HandlerContext>,
    connection: &mut Connection,
    header: RequestHeader,
    request: Box<ModernRequest>,
    meter: &QuotaMeter,
) -> ControlFlow<Outcome, OutcomeFuture> {
    let (access, snapshot) = (connection.access(context, header.api.name()), context.router.snapshot());
    let fast_heartbeat =
        FastHeartbeat::of(&request, header.client_id.as_deref().unwrap_or_default(), &connection.host);
    let Some(fast_heartbeat) = fast_heartbeat.filter(|_| check_enabled(&snapshot, kind_of(&request)).is_ok())
    else {
        let (context, caller, meter) = (context.clone(), Caller::new(&header, connection), meter.clone());
        let is_reset = matches!(*request, ModernRequest::AlterShareGroupOffsets(_));
        let change = is_reset
            .then(|| {
                RequestedChange::new(connection, "", &chronik_net::codec::Request::Modern(request.clone()))
            })
            .flatten();
        return Continue(Box::pin(async move {
            let response = handle(&context, &caller, &access, &meter, *request).await;
            change.iter().for_each(|change| {
                change.audit(&context.security.audit, &Response::Modern(response.clone()))
            });
            encode(&header, &meter, response)
        }));
    };
    let group = fast_heartbeat.group_id;
    if let Err(error) = authorization::check_group(&access, Operation::Read, group) {
        return Break(encode(&header, meter, request.rejected(error)));
    }
    let partition = snapshot.coordinator_partition(CONSUMER_OFFSETS, group).map(|(_, view)| view.group);
    let started =
        match partition.and_then(|partition| try_fast_heartbeat(context, partition, &fast_heartbeat)) {
            Some(response) => Break(encode(&header, meter, response)),
            None => {
                let (caller, group, meter) = (Caller::new(&header, connection), group.clone(), meter.clone());
                let reply = send_to_coordinator(context, &caller, &access, &group, *request);
                Continue(Box::pin(async move { encode(&header, &meter, reply.await) }) as OutcomeFuture)
            }
        };
    connection.record_owners(&context.router, partition.into_iter().map(|group| context.router.owner(group)));
    started
}

/// Handles a heartbeat directly on this thread's shard, if that shard owns the group and has no pending
/// messages. This is a fast path. A shard that wakes up for a heartbeat has cold CPU caches, so spawning a
/// task and running a shard step would cost more than the rest of the request.
fn try_fast_heartbeat(
    context: &HandlerContext,
    partition: RaftGroupId,
    fast_heartbeat: &FastHeartbeat<'_>,
) -> Option<ModernResponse> {
    let shard = context.own_shard.upgrade().filter(|_| !context.router.has_inbound())?;
    shard.borrow_mut().try_fast_heartbeat(partition, fast_heartbeat, clock::boottime_ms())
}

fn encode(header: &RequestHeader, meter: &QuotaMeter, response: ModernResponse) -> Outcome {
    let mut response = Response::Modern(response);
    meter.set_throttle(&mut response);
    frame(encode_response(header, response))
}

async fn handle(
    context: &Rc<HandlerContext>,
    caller: &Caller,
    access: &Access,
    meter: &QuotaMeter,
    request: ModernRequest,
) -> ModernResponse {
    if let Err(error) = check_enabled(&context.router.snapshot(), kind_of(&request)) {
        return request.rejected(error);
    }
    if is_static_streams_member(&request) && context.router.snapshot().kafka_4_4_level == 0 {
        let reason = "A streams group can have static members once every node of the cluster has been upgraded and is up.";
        return request.rejected(ApiError::new(ErrorCode::InvalidRequest, reason));
    }
    let Some((empty_request, group_requests)) = split_by_group(&request) else {
        let mut response = handle_one(context, caller, access, request).await;
        if let ModernResponse::StreamsGroupHeartbeat(reply) = &mut response {
            create_internal_topics(context, access, meter, reply).await;
        }
        return response;
    };
    let mut response = empty_request.rejected(ErrorCode::None);
    for request in group_requests {
        response.extend(handle_one(context, caller, access, request).await);
    }
    response
}

/// Whether a request comes from a static member of a streams group.
fn is_static_streams_member(request: &ModernRequest) -> bool {
    matches!(request, ModernRequest::StreamsGroupHeartbeat(heartbeat) if heartbeat.instance_id.is_some())
}

/// Splits a request for several groups. Returns a copy of the request with an empty group list, from which
/// the response is started, and one request per distinct group. Returns `None` for APIs that take a single
/// group.
fn split_by_group(request: &ModernRequest) -> Option<(ModernRequest, Vec<ModernRequest>)> {
    let (describe_request, wrap): (_, fn(DescribeGroups) -> ModernRequest) = match request {
        ModernRequest::ConsumerGroupDescribe(describe_request) => {
            (describe_request, ModernRequest::ConsumerGroupDescribe)
        }
        ModernRequest::ShareGroupDescribe(describe_request) => {
            (describe_request, ModernRequest::ShareGroupDescribe)
        }
        ModernRequest::StreamsGroupDescribe(describe_request) => {
            (describe_request, ModernRequest::StreamsGroupDescribe)
        }
        ModernRequest::DescribeShareGroupOffsets(describe_request) => {
            let request_for =
                |groups| ModernRequest::DescribeShareGroupOffsets(DescribeShareOffsets { groups });
            return Some((
                request_for(Vec::new()),
                BTreeSet::from_iter(&describe_request.groups)
                    .into_iter()
                    .map(|group| request_for(vec![group.clone()]))
                    .collect(),
            ));
        }
        _ => return None,
    };
    let (request_for, mut seen) =
        (|group_ids| wrap(DescribeGroups { group_ids, ..*describe_request }), BTreeSet::new());
    Some((
        request_for(Vec::new()),
        describe_request
            .group_ids
            .iter()
            .filter(|id| seen.insert(*id))
            .map(|id| request_for(vec![id.clone()]))
            .collect(),
    ))
}

async fn handle_one(
    context: &Rc<HandlerContext>,
    caller: &Caller,
    access: &Access,
    mut request: ModernRequest,
) -> ModernResponse {
    let group = request.groups().pop().unwrap_or_default();
    let remaining_checks = match authorization::authorize_request(access, &group, &mut request) {
        Ok(remaining_checks) => remaining_checks,
        Err(error) => return request.rejected(error),
    };
    if !ensure_group_prerequisites(context, &request).await {
        return request.rejected(ErrorCode::CoordinatorNotAvailable);
    }
    remaining_checks
        .filter_response(access, send_to_coordinator(context, caller, access, &group, request).await)
}

fn send_to_coordinator(
    context: &HandlerContext,
    caller: &Caller,
    access: &Access,
    group: &str,
    request: ModernRequest,
) -> impl Future<Output = ModernResponse> + use<> {
    let (request, topic_visibility) = (
        Arc::new(request),
        access.is_acl_enabled().then(|| Arc::new(access.clone()) as Arc<dyn TopicVisibility>),
    );
    let reply =
        groups::send(context, group, caller.request(RequestKind::Modern(request.clone(), topic_visibility)));
    async move {
        match reply.await {
            Some(GroupResponse::Modern(response)) => response,
            _ => request.rejected(ErrorCode::NotCoordinator),
        }
    }
}

fn kind_of(request: &ModernRequest) -> Kind {
    match request {
        ModernRequest::ConsumerGroupHeartbeat(_) | ModernRequest::ConsumerGroupDescribe(_) => Kind::Consumer,
        ModernRequest::StreamsGroupHeartbeat(_)
        | ModernRequest::StreamsGroupDescribe(_)
        | ModernRequest::StreamsGroupTopologyDescriptionUpdate(_) => Kind::Streams,
        _ => Kind::Share,
    }
}

fn check_enabled(snapshot: &Snapshot, kind: Kind) -> Result<(), ApiError> {
    let reason = if snapshot.features.group_versions[kind as usize] == 0 {
        format!(
            "{} is 0: it was turned off, or not every node of the cluster has been upgraded and is up.",
            kind.feature()
        )
    } else if snapshot.groups.disabled_kinds.contains(&kind) {
        format!("group.coordinator.rebalance.protocols does not include {}.", kind.name())
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::UnsupportedVersion, reason))
}

/// Asks the active controller for the metadata changes that must precede the first group of a type. Returns
/// whether the request can proceed.
async fn ensure_group_prerequisites(context: &Rc<HandlerContext>, request: &ModernRequest) -> bool {
    let creates_group = match request {
        ModernRequest::ConsumerGroupHeartbeat(heartbeat) => heartbeat.member_epoch == 0,
        ModernRequest::ShareGroupHeartbeat(heartbeat) => heartbeat.member_epoch == 0,
        ModernRequest::StreamsGroupHeartbeat(heartbeat) => heartbeat.member_epoch == 0,
        other => matches!(other, ModernRequest::AlterShareGroupOffsets(_)),
    };
    if !creates_group {
        return true;
    }
    // ORDER: record the use of these group types before creating the share state topic. An active controller
    // of an older version would create that topic as an ordinary topic.
    if !context.router.snapshot().has_groups {
        send_to_controller(context, ControllerRequest::UseGroups, CONTROLLER_TIMEOUT_MS).await;
    }
    let lacks_kafka_4_4_record =
        || is_static_streams_member(request) && context.router.snapshot().kafka_4_4_level < KAFKA_4_4_USED;
    if lacks_kafka_4_4_record() {
        send_to_controller(context, ControllerRequest::UseKafka44, CONTROLLER_TIMEOUT_MS).await;
    }
    let lacks_topic =
        || kind_of(request) == Kind::Share && context.router.snapshot().topic(SHARE_STATE).is_none();
    let has_groups = context.router.snapshot().has_groups;
    if has_groups && lacks_topic() {
        send_to_controller(
            context,
            ControllerRequest::AutoCreate(vec![SHARE_STATE.to_owned()]),
            CONTROLLER_TIMEOUT_MS,
        )
        .await;
    }
    has_groups && !lacks_topic() && !lacks_kafka_4_4_record()
}

/// Creates the missing internal topics of a streams application, using the member's permissions and quota. A
/// failure is reported in the status of the response.
async fn create_internal_topics(
    context: &Rc<HandlerContext>,
    access: &Access,
    meter: &QuotaMeter,
    response: &mut StreamsHeartbeatResponse,
) {
    let topics = std::mem::take(&mut response.missing_topics.0);
    let Some(status) =
        response.status.iter_mut().flatten().find(|status| status.code == Status::MISSING_INTERNAL_TOPICS)
    else {
        return;
    };
    let names = topics.iter().map(|topic| &*topic.name);
    let denied: Vec<&str> = names
        .filter(|name| {
            !access.is_authorized_on_resource_or_cluster(Operation::Create, ResourceType::Topic, name)
        })
        .collect();
    if !denied.is_empty() {
        status.detail = truncate_message(&format!(
            "Unauthorized to CREATE on topics {}. {}",
            denied.join(", "),
            status.detail
        ));
        return;
    }
    let request = CreateTopicsRequest::default().with_topics(topics.iter().map(to_creatable_topic).collect());
    let request = meter.with_mutation_quota(ControllerRequest::CreateTopics(request), true);
    let ControllerReply::CreateTopics(created) =
        send_to_controller(context, request, CONTROLLER_TIMEOUT_MS).await
    else {
        return;
    };
    // Another member may have created the topic first.
    if let Some(row) =
        created.topics.iter().find(|row| ![0, ErrorCode::TopicAlreadyExists.code()].contains(&row.error_code))
    {
        let reason = row.error_message.as_deref().unwrap_or(ErrorCode::from_wire(row.error_code).name());
        status.detail = truncate_message(&format!(
            "Creation of {} failed: {reason} {}",
            row.name.as_str(),
            status.detail
        ));
    }
}

fn to_creatable_topic(topic: &InternalTopic) -> CreatableTopic {
    let text = |text: &str| StrBytes::from_string(text.to_owned());
    let configs = topic.configs.iter().map(|config| {
        CreatableTopicConfig::default().with_name(text(&config.key)).with_value(Some(text(&config.value)))
    });
    CreatableTopic::default()
        .with_name(TopicName(text(&topic.name)))
        .with_num_partitions(topic.partitions)
        .with_replication_factor(if topic.replication_factor == 0 { -1 } else { topic.replication_factor })
        .with_configs(configs.collect())
}
