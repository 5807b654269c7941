//! DescribeCluster for the commands of `chronik-server`: says whether this node's metadata is current, and how much of it
//! the user may not see ([`tags::CURRENT_METADATA`]).
//!
//! Runs on the connection's shard. Invariant: a response that claims to be current has every change that was acknowledged
//! before the request arrived.

use std::collections::BTreeMap;
use std::rc::Rc;

use chronik_net::codec::tags;
use chronik_net::rt::executor::yield_now;
use chronik_security::acl::{CLUSTER_NAME, Operation, ResourceType};
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};

use super::metadata_changes::send_to_controller;
use crate::handlers::context::HandlerContext;
use crate::metadata::snapshot::Snapshot;
use crate::security::access::Access;
use crate::shard::controller::{ControllerReply, ControllerRequest};

/// The longest wait for the active controller that a request can have.
const TIMEOUT_MAX_MS: u16 = 2_000;
/// Number of partitions after which the shard's other work runs.
const PARTITIONS_PER_STEP: usize = 1_024;

/// Handles a DescribeCluster request, with or without the tagged field.
pub(super) async fn describe_cluster(
    context: &Rc<HandlerContext>,
    request: &DescribeClusterRequest,
    listener: &str,
    access: &Access,
) -> DescribeClusterResponse {
    let field = request.unknown_tagged_fields.get(&tags::CURRENT_METADATA);
    let Some(timeout_ms) = field.and_then(|field| field.first_chunk().copied()).map(u16::from_be_bytes)
    else {
        return super::describe_cluster(&context.router.snapshot(), request, listener, access);
    };
    let timeout_ms = timeout_ms.min(TIMEOUT_MAX_MS).into();
    let reply = send_to_controller(context, ControllerRequest::READ_BARRIER, timeout_ms).await;
    let is_current = matches!(reply, ControllerReply::AutoCreate(_));
    let snapshot = context.router.snapshot();
    let mut response = super::describe_cluster(&snapshot, request, listener, access);
    let hidden = hidden_replicas(&snapshot, access).await;
    for broker in &mut response.brokers {
        if let Some(count) = hidden.get(&broker.broker_id.0) {
            broker.unknown_tagged_fields.insert(tags::CURRENT_METADATA, count.to_be_bytes().to_vec().into());
        }
    }
    response.with_unknown_tagged_field(tags::CURRENT_METADATA, vec![u8::from(is_current)].into())
}

/// Counts each node's replicas of the topics that the user may not describe. A user who may not describe the cluster gets
/// no count.
pub(in crate::handlers) async fn hidden_replicas(snapshot: &Snapshot, access: &Access) -> BTreeMap<i32, u32> {
    let (mut counts, mut visited) = (BTreeMap::new(), 0);
    if !access.is_acl_enabled() || !access.sees(Operation::Describe, ResourceType::Cluster, CLUSTER_NAME) {
        return counts;
    }
    for topic in snapshot.topics.values() {
        if !access.sees(Operation::Describe, ResourceType::Topic, &topic.name) {
            for node in topic.partitions.iter().flat_map(|partition| partition.nodes()) {
                *counts.entry(node.0).or_default() += 1;
            }
        }
        visited += topic.partitions.len();
        if visited >= PARTITIONS_PER_STEP {
            visited = 0;
            yield_now().await;
        }
    }
    counts
}
