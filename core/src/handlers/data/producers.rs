//! DescribeProducers: the active producers of a partition, as known to this node's replica. Runs on the connection's
//! shard.

use std::collections::BTreeSet;
use std::rc::Rc;

use chronik_net::codec::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use chronik_net::codec::messages::{DescribeProducersRequest, DescribeProducersResponse};
use chronik_net::codec::{ErrorCode, Response};
use chronik_wal::producer_state::ProducerView;

use super::offsets::scatter;
use crate::handlers::context::{HandlerContext, resolve_name};
use crate::shard::message::{Reply, Request as ShardRequest};

/// Handles a DescribeProducers request.
pub(crate) async fn describe(context: Rc<HandlerContext>, request: DescribeProducersRequest) -> Response {
    let snapshot = context.router.snapshot();
    let mut response = DescribeProducersResponse::default();
    let (mut items, mut described) = (Vec::new(), BTreeSet::new());
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        // A repeated partition gets one entry, so that a small request cannot produce a huge response.
        for index in topic.partition_indexes.iter().filter(|index| described.insert((&topic.name, **index))) {
            let mut result = PartitionResponse::default().with_partition_index(*index);
            match resolve_name(&snapshot, &topic.name, *index) {
                Ok(group) => items.push(((response.topics.len(), partitions.len()), group, group)),
                Err(error) => result.error_code = error.code(),
            }
            partitions.push(result);
        }
        response
            .topics
            .push(TopicResponse::default().with_name(topic.name.clone()).with_partitions(partitions));
    }
    let responses = scatter(&context, items, ShardRequest::Producers, |reply| match reply {
        Reply::Producers(responses) => responses,
        _ => Vec::new(),
    })
    .await;
    for ((topic, partition), result) in responses {
        let row = &mut response.topics[topic].partitions[partition];
        match result.unwrap_or(Err(ErrorCode::NotLeaderOrFollower)) {
            Ok(producers) => row.active_producers = producers.iter().map(to_producer_state).collect(),
            Err(error) => row.error_code = error.code(),
        }
    }
    Response::DescribeProducers(response)
}

fn to_producer_state(producer: &ProducerView) -> ProducerState {
    ProducerState::default()
        .with_producer_id(producer.producer_id.into())
        .with_producer_epoch(i32::from(producer.epoch))
        .with_last_sequence(producer.last_sequence)
        .with_last_timestamp(producer.last_timestamp)
        .with_coordinator_epoch(producer.coordinator_epoch)
        .with_current_txn_start_offset(producer.transaction_start.map_or(-1, |offset| offset.0))
}
