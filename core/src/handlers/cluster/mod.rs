//! DescribeCluster (versions 0 to 2) and ListPartitionReassignments (version 0), served from the metadata
//! snapshot.

pub(crate) mod audit;
pub(crate) mod config_resources;
pub(crate) mod configs;
pub(crate) mod creation;
pub(crate) mod current_metadata;
pub(crate) mod elections;
pub(crate) mod leader_check;
pub(crate) mod metadata;
pub(crate) mod metadata_changes;
pub(crate) mod topic_partitions;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_net::codec::tags;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    BrokerId, DescribeClusterRequest, DescribeClusterResponse, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::{AUTHORIZED_OPERATIONS_OMITTED, cluster_authorized_operations};
use crate::metadata::command::Replica;
use crate::metadata::snapshot::{Snapshot, TopicView};
use crate::security::access::Access;

/// Endpoint type of brokers (KIP-919). Type 2 is for controllers.
const ENDPOINT_TYPE_BROKER: i8 = 1;

/// Handles a DescribeCluster request received on `listener`. Every client may see the brokers.
#[must_use]
pub fn describe_cluster(
    snapshot: &Snapshot,
    request: &DescribeClusterRequest,
    listener: &str,
    access: &Access,
) -> DescribeClusterResponse {
    let text = |value: &str| StrBytes::from_string(value.to_owned());
    if request.endpoint_type != ENDPOINT_TYPE_BROKER {
        let error = match request.endpoint_type {
            2 => ResponseError::MismatchedEndpointType,
            _ => ResponseError::UnsupportedEndpointType,
        };
        return DescribeClusterResponse::default()
            .with_endpoint_type(request.endpoint_type)
            .with_error_code(error.code())
            .with_error_message(Some(text("This is an endpoint of type BROKER.")))
            .with_cluster_authorized_operations(AUTHORIZED_OPERATIONS_OMITTED);
    }
    let listed = snapshot.brokers.iter().filter_map(|(node, broker)| {
        let is_fenced = snapshot.is_down(*node);
        let endpoint =
            broker.listeners.get(listener).filter(|_| !is_fenced || request.include_fenced_brokers)?;
        let mut row = DescribeClusterBroker::default()
            .with_broker_id(BrokerId(node.0))
            .with_host(text(&endpoint.host))
            .with_port(i32::from(endpoint.port))
            .with_rack(broker.rack.as_deref().map(text))
            .with_is_fenced(is_fenced);
        if snapshot.draining.contains(node) {
            row = row.with_unknown_tagged_field(tags::DRAINING, Bytes::new());
        }
        Some(row)
    });
    let operations = cluster_authorized_operations(access, request.include_cluster_authorized_operations);
    DescribeClusterResponse::default()
        .with_error_message(None)
        .with_endpoint_type(ENDPOINT_TYPE_BROKER)
        .with_cluster_id(text(snapshot.cluster_id.as_deref().unwrap_or_default()))
        .with_controller_id(BrokerId(snapshot.controller_for(listener).0))
        .with_brokers(listed.collect())
        .with_cluster_authorized_operations(operations)
}

/// Handles a ListPartitionReassignments request: lists the requested partitions that are being reassigned.
#[must_use]
pub fn list_reassignments(
    snapshot: &Snapshot,
    request: &ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let topics: Vec<OngoingTopicReassignment> = match &request.topics {
        None => snapshot.topics.values().filter_map(|view| ongoing_reassignments(view, |_| true)).collect(),
        Some(named) => {
            // A repeated topic is visited once, so that a small request cannot occupy the shard.
            let mut requested = BTreeMap::<&str, BTreeSet<i32>>::new();
            for topic in named {
                requested.entry(topic.name.as_str()).or_default().extend(&topic.partition_indexes);
            }
            let of_topic = |(name, indexes): (&str, BTreeSet<i32>)| {
                ongoing_reassignments(snapshot.topic(name)?, |index| indexes.contains(&index))
            };
            requested.into_iter().filter_map(of_topic).collect()
        }
    };
    ListPartitionReassignmentsResponse::default().with_error_message(None).with_topics(topics)
}

fn ongoing_reassignments(
    view: &TopicView,
    is_requested: impl Fn(i32) -> bool,
) -> Option<OngoingTopicReassignment> {
    let ids = |replicas: &[Replica]| replicas.iter().map(|replica| BrokerId(replica.node.0)).collect();
    let reassigning = view.partitions.iter().zip(0..).filter(|(partition, _)| partition.is_reassigning());
    let rows: Vec<_> = reassigning
        .filter(|(_, index)| is_requested(*index))
        .map(|(partition, index)| {
            // The new replica of a cancelled reassignment is in both lists. Clients would take it for one that stays.
            let adding = partition.adding.iter().filter(|replica| !partition.removing.contains(replica));
            OngoingPartitionReassignment::default()
                .with_partition_index(index)
                .with_replicas(partition.nodes().map(|node| BrokerId(node.0)).collect())
                .with_adding_replicas(adding.map(|replica| BrokerId(replica.node.0)).collect())
                .with_removing_replicas(ids(&partition.removing))
        })
        .collect();
    if rows.is_empty() {
        return None;
    }
    let name = TopicName(StrBytes::from_string(view.name.to_string()));
    Some(OngoingTopicReassignment::default().with_name(name).with_partitions(rows))
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::names::handlers_cluster::*;
