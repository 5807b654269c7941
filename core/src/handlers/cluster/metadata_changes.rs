//! Metadata APIs: reads that are served from the metadata snapshot, and changes that go to the active
//! controller.
//!
//! Runs on the connection's shard. A change waits until it is committed. A Metadata request that auto-creates
//! topics waits for them and then rebuilds its response.

use std::rc::Rc;

use chronik_net::codec::messages::alter_configs_response::AlterConfigsResourceResponse;
use chronik_net::codec::messages::create_partitions_response::CreatePartitionsTopicResult;
use chronik_net::codec::messages::delete_topics_response::DeletableTopicResult;
use chronik_net::codec::messages::incremental_alter_configs_response::AlterConfigsResourceResponse as IncrementalRow;
use chronik_net::codec::messages::{
    AddRaftVoterResponse, AlterConfigsResponse, AlterPartitionReassignmentsResponse,
    CreatePartitionsResponse, DeleteTopicsResponse, DescribeQuorumRequest, FindCoordinatorRequest,
    IncrementalAlterConfigsResponse, RemoveRaftVoterResponse, UnregisterBrokerRequest,
    UnregisterBrokerResponse, UpdateFeaturesResponse, describe_quorum_request,
};
use chronik_net::codec::{
    ErrorCode, MetadataBroker, MetadataHead, MetadataPartition, MetadataRequest, MetadataTopic,
    MetadataWriter, Request, RequestHeader, Response, StrBytes, tags,
};
use chronik_net::rt::event::oneshot;
use chronik_net::rt::executor::yield_now;
use chronik_wal::types::{NodeId, ShardId};
use kafka_protocol::ResponseError;

use super::leader_check::{LEADERS_MAX, wait_for_live_leaders};
use super::metadata::{MetadataQuery, MetadataReply, TopicKey, TopicSelection, metadata};
use super::{config_resources, configs, creation, current_metadata, elections, topic_partitions};
use crate::handlers::cluster;
use crate::handlers::context::HandlerContext;
use crate::handlers::data::log_dirs;
use crate::handlers::groups::find_coordinator;
use crate::handlers::quotas::QuotaMeter;
use crate::metadata::controller::AdminResponse;
use crate::metadata::names::CLUSTER_METADATA;
use crate::security::access::Access;
use crate::shard::controller::{ControllerReply, ControllerRequest, quorum};
use crate::shard::message::{Reply, Request as ShardRequest};

/// Maximum time that a request waits for auto-created topics.
pub(crate) const AUTO_CREATE_TIMEOUT_MS: u32 = 5_000;

/// Timeout for changes whose request has no timeout field, such as config changes.
pub(crate) const ALTER_TIMEOUT_MS: u32 = 30_000;

/// Number of partitions in a Metadata response after which the shard's other work runs.
const PARTITIONS_PER_STEP: usize = 1_024;

/// Maximum time that DescribeQuorum waits for an active controller.
const DESCRIBE_QUORUM_TIMEOUT_MS: u32 = 2_000;

/// First versions whose clients know THROTTLING_QUOTA_EXCEEDED (KIP-599).
const DELETE_TOPICS_QUOTA_MIN_VERSION: i16 = 5;
const CREATE_PARTITIONS_QUOTA_MIN_VERSION: i16 = 3;

/// Handles a metadata request. Returns `None` if the protocol has no suitable response and the connection
/// must be closed.
pub async fn handle(
    context: Rc<HandlerContext>,
    header: &RequestHeader,
    listener: &str,
    access: &Access,
    meter: &QuotaMeter,
    request: Request,
) -> Option<Response> {
    let version = header.api_version;
    let snapshot = context.router.snapshot();
    Some(match request {
        Request::Metadata(request) => {
            return respond_with_metadata(&context, header, listener, access, request).await;
        }
        Request::FindCoordinator(request) => {
            handle_find_coordinator(&context, request, version, listener).await
        }
        Request::DescribeCluster(request) => Response::DescribeCluster(
            current_metadata::describe_cluster(&context, &request, listener, access).await,
        ),
        Request::DescribeTopicPartitions(request) => Response::DescribeTopicPartitions(
            match topic_partitions::describe_topic_partitions(&snapshot, &request, listener, access) {
                Ok(response) => response,
                Err(_) if request.topics.is_empty() => return None,
                Err(code) => topic_partitions::rejected(&request, code),
            },
        ),
        Request::DescribeConfigs(request) => {
            Response::DescribeConfigs(configs::describe_configs(&snapshot, &request))
        }
        Request::ListConfigResources(request) => Response::ListConfigResources(
            config_resources::list_config_resources(&snapshot, &request, version, listener),
        ),
        Request::AlterReplicaLogDirs(request) => Response::AlterReplicaLogDirs(
            log_dirs::alter_replica_log_dirs(&snapshot, &log_dirs::directory(&context), &request),
        ),
        Request::ListPartitionReassignments(request) => {
            Response::ListPartitionReassignments(cluster::list_reassignments(&snapshot, &request))
        }
        Request::ElectLeaders(request) => elections::elect(&context, request).await,
        Request::UpdateFeatures(request) if request.unknown_tagged_fields.contains_key(&tags::MIRROR_JOB) => {
            let state = context.mirrors.poll_job(&request.unknown_tagged_fields[&tags::MIRROR_JOB])?;
            Response::UpdateFeatures(
                UpdateFeaturesResponse::default().with_unknown_tagged_field(tags::MIRROR_JOB, state.into()),
            )
        }
        request => forward_change(&context, version, meter, request).await?,
    })
}

/// Sends a metadata change to the active controller.
async fn forward_change(
    context: &Rc<HandlerContext>,
    version: i16,
    meter: &QuotaMeter,
    request: Request,
) -> Option<Response> {
    let timeout = |timeout_ms: i32| u32::try_from(timeout_ms).unwrap_or(0);
    let (request, original, timeout_ms) = match request {
        Request::CreateTopics(request) => {
            let response = creation::create_topics(context, request, version, meter).await;
            return Some(Response::CreateTopics(response));
        }
        Request::DeleteTopics(request) => {
            let timeout_ms = timeout(request.timeout_ms);
            let controller_request = ControllerRequest::DeleteTopics(request.clone(), version);
            let controller_request =
                meter.with_mutation_quota(controller_request, version >= DELETE_TOPICS_QUOTA_MIN_VERSION);
            (controller_request, Request::DeleteTopics(request), timeout_ms)
        }
        Request::CreatePartitions(request) => {
            let timeout_ms = timeout(request.timeout_ms);
            let controller_request = ControllerRequest::CreatePartitions(request.clone());
            let controller_request =
                meter.with_mutation_quota(controller_request, version >= CREATE_PARTITIONS_QUOTA_MIN_VERSION);
            (controller_request, Request::CreatePartitions(request), timeout_ms)
        }
        Request::AlterConfigs(request) => (
            ControllerRequest::AlterConfigs(request.clone()),
            Request::AlterConfigs(request),
            ALTER_TIMEOUT_MS,
        ),
        Request::IncrementalAlterConfigs(request) => {
            let controller_request = ControllerRequest::IncrementalAlterConfigs(request.clone());
            (controller_request, Request::IncrementalAlterConfigs(request), ALTER_TIMEOUT_MS)
        }
        request => return forward_cluster_change(context, version, request).await,
    };
    Some(match send_to_controller(context, request, timeout_ms).await {
        ControllerReply::DeleteTopics(response) => Response::DeleteTopics(response),
        ControllerReply::CreatePartitions(response) => Response::CreatePartitions(response),
        ControllerReply::AlterConfigs(response) => Response::AlterConfigs(response),
        ControllerReply::IncrementalAlterConfigs(response) => Response::IncrementalAlterConfigs(response),
        ControllerReply::Refused(code, reason) => {
            let mut response = error_response(&original, code)?;
            if let Response::DeleteTopics(response) = &mut response {
                response.responses.iter_mut().for_each(|row| row.error_message = Some(reason.clone().into()));
            }
            response
        }
        _ => error_response(&original, ResponseError::NotController)?,
    })
}

/// Sends a request about replica assignments, cluster membership or features to the active controller. Each
/// of these responses has a top-level error.
async fn forward_cluster_change(
    context: &Rc<HandlerContext>,
    version: i16,
    request: Request,
) -> Option<Response> {
    let timeout = |timeout_ms: i32| u32::try_from(timeout_ms).unwrap_or(0);
    let (controller_request, timeout_ms) = match request.clone() {
        Request::AlterPartitionReassignments(request) => {
            let timeout_ms = timeout(request.timeout_ms);
            (ControllerRequest::Reassign(request), timeout_ms)
        }
        Request::AddRaftVoter(request) => {
            let timeout_ms = timeout(request.timeout_ms);
            (ControllerRequest::AddVoter(request), timeout_ms)
        }
        Request::RemoveRaftVoter(request) => (ControllerRequest::RemoveVoter(request), ALTER_TIMEOUT_MS),
        Request::UnregisterBroker(request) => {
            (ControllerRequest::UnregisterBroker(request), ALTER_TIMEOUT_MS)
        }
        Request::UpdateFeatures(mut request) => {
            // Only a node itself may send these.
            request.unknown_tagged_fields.retain(|tag, _| ![tags::REGISTRY, tags::BALANCER].contains(tag));
            let timeout_ms = timeout(request.timeout_ms);
            (ControllerRequest::UpdateFeatures(request, version), timeout_ms)
        }
        Request::DescribeQuorum(request) => {
            (ControllerRequest::DescribeQuorum(request), DESCRIBE_QUORUM_TIMEOUT_MS)
        }
        _ => return None,
    };
    let response = match send_to_controller(context, controller_request, timeout_ms).await {
        ControllerReply::Reassign(response) => Response::AlterPartitionReassignments(response),
        ControllerReply::UnregisterBroker(response) => Response::UnregisterBroker(response),
        ControllerReply::UpdateFeatures(response) => Response::UpdateFeatures(response),
        ControllerReply::AddVoter(response) => Response::AddRaftVoter(response),
        ControllerReply::RemoveVoter(response) => Response::RemoveRaftVoter(response),
        ControllerReply::DescribeQuorum(response) => {
            Response::DescribeQuorum(quorum::for_version(response, version))
        }
        ControllerReply::Refused(code, _) => top_level_error(context, &request, code)?,
        _ => top_level_error(context, &request, ResponseError::NotController)?,
    };
    Some(response)
}

/// Builds the response for an API with a top-level error when no active controller handled the request.
fn top_level_error(context: &Rc<HandlerContext>, request: &Request, code: ResponseError) -> Option<Response> {
    Some(match request {
        Request::AlterPartitionReassignments(request) => {
            let allows_factor_change = request.allow_replication_factor_change;
            let response = AlterPartitionReassignmentsResponse::default()
                .with_allow_replication_factor_change(allows_factor_change);
            Response::AlterPartitionReassignments(with_error(response, code))
        }
        Request::UpdateFeatures(_) => {
            Response::UpdateFeatures(with_error(UpdateFeaturesResponse::default(), code))
        }
        Request::AddRaftVoter(_) => Response::AddRaftVoter(with_error(AddRaftVoterResponse::default(), code)),
        Request::RemoveRaftVoter(_) => {
            Response::RemoveRaftVoter(with_error(RemoveRaftVoterResponse::default(), code))
        }
        Request::UnregisterBroker(_) => {
            Response::UnregisterBroker(with_error(UnregisterBrokerResponse::default(), code))
        }
        Request::DescribeQuorum(request) => {
            Response::DescribeQuorum(quorum::describe(None, &context.router.snapshot(), request))
        }
        _ => return None,
    })
}

fn with_error<R: AdminResponse>(mut response: R, code: ResponseError) -> R {
    response.fail(code);
    response
}

pub(crate) async fn send_to_controller(
    context: &Rc<HandlerContext>,
    request: ControllerRequest,
    timeout_ms: u32,
) -> ControllerReply {
    let query = ShardRequest::Controller { request: Box::new(request), timeout_ms };
    match context.router.request(ShardId(0), query).1.await {
        Some(Reply::Controller(reply)) => *reply,
        _ => ControllerReply::NotController,
    }
}

/// Waits until this node has applied every change that any node has acknowledged. Tools often write through
/// one node and immediately read through another. If there is no active controller, the wait ends after a
/// short timeout, and the client sees this node's current state.
pub(crate) async fn catch_up(context: &Rc<HandlerContext>) {
    const CATCH_UP_TIMEOUT_MS: u32 = 2_000;
    send_to_controller(context, ControllerRequest::READ_BARRIER, CATCH_UP_TIMEOUT_MS).await;
}

/// Handles UnregisterController. A node has no registration as a controller besides its membership in the
/// metadata quorum, so the request succeeds exactly if the node has left the quorum.
pub(crate) async fn unregister_controller(
    context: &Rc<HandlerContext>,
    request: &UnregisterBrokerRequest,
) -> Response {
    let topic = describe_quorum_request::TopicData::default()
        .with_topic_name(StrBytes::from_static_str(CLUSTER_METADATA).into())
        .with_partitions(vec![Default::default()]);
    let describe =
        ControllerRequest::DescribeQuorum(DescribeQuorumRequest::default().with_topics(vec![topic]));
    let quorum = match send_to_controller(context, describe, ALTER_TIMEOUT_MS).await {
        ControllerReply::DescribeQuorum(response) => {
            response.topics.into_iter().flat_map(|one| one.partitions).next()
        }
        _ => None,
    };
    let id = request.broker_id;
    let (code, message) = match quorum.filter(|quorum| quorum.error_code == 0) {
        None => (ErrorCode::NotController, None),
        Some(quorum) if quorum.leader_id == id => (
            ErrorCode::InvalidRequest,
            Some("Controller cannot unregister itself while it is active.".to_owned()),
        ),
        Some(quorum) if quorum.current_voters.iter().any(|voter| voter.replica_id == id) => {
            let reason = format!("Controller {} is a voter. Remove it from the metadata quorum first.", id.0);
            (ErrorCode::InvalidRequest, Some(reason))
        }
        Some(_) if context.router.snapshot().brokers.contains_key(&NodeId(id.0)) => (ErrorCode::None, None),
        Some(_) => {
            let reason = format!("Controller ID {} is not currently registered.", id.0);
            (ErrorCode::ControllerIdNotRegistered, Some(reason))
        }
    };
    let response = UnregisterBrokerResponse::default().with_error_code(code.code());
    Response::UnregisterController(response.with_error_message(message.map(StrBytes::from_string)))
}

/// Builds a response in which every entry of the request has the given error.
fn error_response(request: &Request, code: ResponseError) -> Option<Response> {
    let code = code.code();
    Some(match request {
        Request::DeleteTopics(request) => {
            let by_name = request.topic_names.iter().map(|name| (Some(name.clone()), uuid::Uuid::nil()));
            let by_id = request.topics.iter().map(|topic| (topic.name.clone(), topic.topic_id));
            let row = |(name, id)| {
                DeletableTopicResult::default().with_name(name).with_topic_id(id).with_error_code(code)
            };
            Response::DeleteTopics(
                DeleteTopicsResponse::default().with_responses(by_name.chain(by_id).map(row).collect()),
            )
        }
        Request::CreatePartitions(request) => {
            let rows = request.topics.iter().map(|topic| {
                CreatePartitionsTopicResult::default().with_name(topic.name.clone()).with_error_code(code)
            });
            Response::CreatePartitions(CreatePartitionsResponse::default().with_results(rows.collect()))
        }
        Request::AlterConfigs(request) => {
            let rows = request.resources.iter().map(|resource| {
                AlterConfigsResourceResponse::default()
                    .with_resource_type(resource.resource_type)
                    .with_resource_name(resource.resource_name.clone())
                    .with_error_code(code)
            });
            Response::AlterConfigs(AlterConfigsResponse::default().with_responses(rows.collect()))
        }
        Request::IncrementalAlterConfigs(request) => {
            let rows = request.resources.iter().map(|resource| {
                IncrementalRow::default()
                    .with_resource_type(resource.resource_type)
                    .with_resource_name(resource.resource_name.clone())
                    .with_error_code(code)
            });
            let response = IncrementalAlterConfigsResponse::default().with_responses(rows.collect());
            Response::IncrementalAlterConfigs(response)
        }
        _ => return None,
    })
}

/// Handles a FindCoordinator request. The first lookup of a group creates `__consumer_offsets`, and the first
/// lookup of a transactional id creates `__transaction_state`.
async fn handle_find_coordinator(
    context: &Rc<HandlerContext>,
    request: FindCoordinatorRequest,
    version: i16,
    listener: &str,
) -> Response {
    let unreachable_nodes =
        wait_for_live_leaders(context, |snapshot| find_coordinator::leaders(snapshot, &request, version))
            .await;
    let find = || {
        let snapshot = context.router.snapshot();
        find_coordinator::find_coordinator(&snapshot, &request, version, listener, &unreachable_nodes)
    };
    let response = find();
    let Some(topic) = response.needs_topic else { return Response::FindCoordinator(response.response) };
    let create = ControllerRequest::AutoCreate(vec![topic.to_owned()]);
    send_to_controller(context, create, AUTO_CREATE_TIMEOUT_MS).await;
    Response::FindCoordinator(find().response)
}

async fn respond_with_metadata(
    context: &Rc<HandlerContext>,
    header: &RequestHeader,
    listener: &str,
    access: &Access,
    request: MetadataRequest,
) -> Option<Response> {
    let keys = request.topics.as_ref().map(|topics| {
        topics.iter().map(|topic| TopicKey { name: topic.name.as_deref(), id: topic.topic_id }).collect()
    });
    let query = MetadataQuery {
        version: header.api_version,
        listener,
        topics: TopicSelection::new(header.api_version, keys),
        allow_auto_topic_creation: request.allow_auto_topic_creation,
        include_cluster_authorized_operations: request.include_cluster_authorized_operations,
        include_topic_authorized_operations: request.include_topic_authorized_operations,
        access,
    };
    let unreachable_nodes =
        wait_for_live_leaders(context, |snapshot| query.leaders(snapshot, LEADERS_MAX)).await;
    let (mut is_large, mut failed) = (true, Vec::new());
    if !matches!(query.topics, TopicSelection::All) {
        let mut response = metadata(&context.router.snapshot(), &query);
        is_large = partition_count(&response) >= PARTITIONS_PER_STEP;
        let names = std::mem::take(&mut response.to_create);
        if names.is_empty() && !is_large {
            response.lost = unreachable_nodes;
            return write_metadata(header, &response).await;
        }
        drop(response);
        if !names.is_empty() {
            failed = creation::auto_create(context, &names, AUTO_CREATE_TIMEOUT_MS).await;
        }
    }
    let (_until_written, end) = is_large.then(oneshot).unzip();
    if let Some(end) = end {
        if let Some(previous_end) = context.last_large_metadata.replace(Some(end)) {
            previous_end.await;
        }
        context.wide_requests.wait_for_metadata_memory().await;
    }
    let mut response = metadata(&context.router.snapshot(), &query);
    response.creation_failed(&failed);
    response.lost = unreachable_nodes;
    write_metadata(header, &response).await
}

fn partition_count(response: &MetadataReply) -> usize {
    response.topics.iter().map(super::metadata::TopicRow::partition_count).sum()
}

/// Encodes the response directly from the snapshot, so that each name is copied only once.
async fn write_metadata(header: &RequestHeader, response: &MetadataReply) -> Option<Response> {
    let brokers: Vec<MetadataBroker<'_>> = response
        .brokers()
        .map(|row| MetadataBroker { node_id: row.node_id, host: row.host, port: row.port, rack: row.rack })
        .collect();
    let head = MetadataHead {
        throttle_time_ms: 0,
        brokers: &brokers,
        cluster_id: response.cluster_id(),
        controller_id: response.controller_id(),
        topic_count: response.topics.len(),
        partition_count_hint: partition_count(response),
    };
    let code = |code| ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
    let (mut writer, mut partition_count) = (MetadataWriter::new(header, &head), 0);
    for topic in &response.topics {
        writer.topic(&MetadataTopic {
            error: code(topic.error_code),
            name: topic.name.as_deref(),
            topic_id: topic.id,
            is_internal: topic.is_internal,
            authorized_operations: topic.authorized_operations,
            partition_count: topic.partition_count(),
        });
        for partition in topic.partitions(response) {
            writer.partition(&MetadataPartition {
                error: code(partition.error_code),
                partition: partition.partition,
                leader_id: partition.leader_id,
                leader_epoch: partition.leader_epoch,
                replicas: &partition.replicas,
                in_sync_replicas: &partition.in_sync,
                offline_replicas: &partition.offline,
            });
            partition_count += 1;
            if partition_count % PARTITIONS_PER_STEP == 0 {
                yield_now().await;
            }
        }
    }
    let frame = writer.finish(response.cluster_authorized_operations, code(response.error_code));
    frame
        .inspect_err(|error| tracing::error!(%error, "Metadata could not be encoded"))
        .ok()
        .map(Response::Metadata)
}
