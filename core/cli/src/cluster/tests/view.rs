//! Reads the cluster's view from a node on which a reassignment starts or ends between any two requests.

use std::sync::atomic::{AtomicI32, Ordering};

use bytes::{Bytes, BytesMut};
use chronik_net_client::requests::topic_name;
use chronik_net_codec::ApiKey;
use chronik_security::client::Protocol;
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use kafka_protocol::messages::{
    BrokerId, DescribeClusterResponse, DescribeQuorumResponse, ListPartitionReassignmentsResponse,
    MetadataResponse,
};

use super::client;
use super::node::{Node, SecurityRequirements, encoded};
use crate::cluster::view::View;

/// Counts the requests. The only replica moves from node 1 to node 2 during the requests 5 to 9.
static REQUEST_NUMBER: AtomicI32 = AtomicI32::new(0);

fn respond(api: ApiKey, version: i16, _: &mut Bytes) -> BytesMut {
    let replicas = match REQUEST_NUMBER.fetch_add(1, Ordering::Relaxed) {
        ..5 => vec![BrokerId(1)],
        5..10 => vec![BrokerId(2), BrokerId(1)],
        10.. => vec![BrokerId(2)],
    };
    match api {
        ApiKey::Metadata => {
            let row = MetadataResponsePartition::default().with_replica_nodes(replicas);
            let topic =
                MetadataResponseTopic::default().with_name(Some(topic_name("t"))).with_partitions(vec![row]);
            encoded(&MetadataResponse::default().with_topics(vec![topic]), version)
        }
        ApiKey::ListPartitionReassignments => {
            let row = OngoingPartitionReassignment::default()
                .with_adding_replicas(vec![BrokerId(2)])
                .with_removing_replicas(vec![BrokerId(1)]);
            let rows = Vec::from_iter((replicas.len() == 2).then(|| row.with_replicas(replicas)));
            let topic = OngoingTopicReassignment::default().with_name(topic_name("t")).with_partitions(rows);
            encoded(&ListPartitionReassignmentsResponse::default().with_topics(vec![topic]), version)
        }
        ApiKey::DescribeCluster => encoded(&DescribeClusterResponse::default(), version),
        _ => encoded(&DescribeQuorumResponse::default(), version),
    }
}

#[test]
fn the_replication_factor_stays_the_same() {
    let mut client = client(&Node::start(SecurityRequirements::new(Protocol::Plaintext), respond), "");
    for first in 0..=10 {
        REQUEST_NUMBER.store(first, Ordering::Relaxed);
        let partitions = View::read(&mut client).unwrap().partitions;
        assert_eq!(partitions[0].target().len(), 1, "from request {first}: {partitions:?}");
    }
}
