//! ListOffsets, OffsetForLeaderEpoch and DeleteRecords. A request is split by owning shard, and the response
//! keeps the request's order.
//!
//! Runs on the connection's shard.

use std::collections::BTreeSet;
use std::rc::Rc;

use chronik_net::codec::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use chronik_net::codec::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use chronik_net::codec::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use chronik_net::codec::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse, ListOffsetsRequest, ListOffsetsResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use chronik_net::codec::{ErrorCode, Response};
use chronik_wal::types::{KafkaOffset, LeaderEpoch, RaftGroupId, ShardId};

use crate::handlers::context::{HandlerContext, resolve_name};
use crate::shard::clients::special;
use crate::shard::message::{
    DeleteItem, EpochOutcome, EpochQuery, Isolation, OffsetOutcome, OffsetQuery, Reply,
    Request as ShardRequest,
};

/// Sends each owning shard its items. Returns each item's position in the response with its result, which is
/// `None` if the shard did not return one.
pub(crate) async fn scatter<P, I: Copy, A>(
    context: &Rc<HandlerContext>,
    items: Vec<(P, RaftGroupId, I)>,
    request: impl Fn(Vec<I>) -> ShardRequest,
    responses_of: impl Fn(Reply) -> Vec<A>,
) -> impl Iterator<Item = (P, Option<A>)> {
    let mut slices: Vec<(Vec<I>, Vec<usize>)> =
        context.router.shards().map(|_| (Vec::new(), Vec::new())).collect();
    for (index, (_, group, item)) in items.iter().enumerate() {
        let (slice, indexes) = &mut slices[usize::from(context.router.owner(*group).0)];
        slice.push(*item);
        indexes.push(index);
    }
    let mut pending_replies = Vec::new();
    for (shard, (slice, indexes)) in slices.into_iter().enumerate() {
        if !slice.is_empty() {
            pending_replies.push((indexes, context.router.request(ShardId(shard as u16), request(slice)).1));
        }
    }
    let mut responses: Vec<Option<A>> = items.iter().map(|_| None).collect();
    for (indexes, response) in pending_replies {
        let Some(reply) = response.await else { continue };
        for (index, response) in indexes.into_iter().zip(responses_of(reply)) {
            responses[index] = Some(response);
        }
    }
    items.into_iter().map(|(index, ..)| index).zip(responses)
}

/// First ListOffsets version whose response has a leader epoch.
const LEADER_EPOCH_MIN_VERSION: i16 = 4;

/// Number of repeated partitions that a ListOffsets may have. Each can need a search of the log. Kafka accepts none.
const REPEATED_PARTITIONS_MAX: usize = 100;

/// Handles a ListOffsets request.
pub async fn list(context: Rc<HandlerContext>, version: i16, request: ListOffsetsRequest) -> Response {
    let snapshot = context.router.snapshot();
    let isolation =
        if request.isolation_level == 1 { Isolation::ReadCommitted } else { Isolation::ReadUncommitted };
    let mut response = ListOffsetsResponse::default();
    let (mut items, mut requested) = (Vec::new(), BTreeSet::new());
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let index = partition.partition_index;
            let mut result = ListOffsetsPartitionResponse::default().with_partition_index(index);
            let is_known = special::known_from(partition.timestamp).is_some_and(|from| from <= version);
            let resolved_group = match is_known {
                true => resolve_name(&snapshot, &topic.name, index),
                false => Err(ErrorCode::UnsupportedVersion),
            };
            match resolved_group {
                Ok(group)
                    if requested.contains(&group)
                        && items.len() - requested.len() >= REPEATED_PARTITIONS_MAX =>
                {
                    result.error_code = ErrorCode::InvalidRequest.code()
                }
                Ok(group) => {
                    requested.insert(group);
                    let position = (response.topics.len(), partitions.len());
                    let query = OffsetQuery {
                        group,
                        timestamp: partition.timestamp,
                        current_epoch: LeaderEpoch(partition.current_leader_epoch),
                        isolation,
                    };
                    items.push((position, group, query));
                }
                Err(error) => result.error_code = error.code(),
            }
            partitions.push(result);
        }
        response.topics.push(
            ListOffsetsTopicResponse::default().with_name(topic.name.clone()).with_partitions(partitions),
        );
    }
    let responses = scatter(&context, items, ShardRequest::ListOffsets, |reply| match reply {
        Reply::Offsets(responses) => responses,
        _ => Vec::new(),
    })
    .await;
    for ((topic, partition), result) in responses {
        let row = &mut response.topics[topic].partitions[partition];
        match result {
            Some(OffsetOutcome { error, offset, timestamp, epoch }) => {
                row.error_code = error.code();
                row.offset = offset.0;
                row.timestamp = timestamp;
                if version >= LEADER_EPOCH_MIN_VERSION {
                    row.leader_epoch = epoch.0;
                }
            }
            None => row.error_code = ErrorCode::NotLeaderOrFollower.code(),
        }
    }
    Response::ListOffsets(response)
}

/// Handles an OffsetForLeaderEpoch request.
pub async fn offset_for_leader_epoch(
    context: Rc<HandlerContext>,
    request: OffsetForLeaderEpochRequest,
) -> Response {
    let snapshot = context.router.snapshot();
    let mut response = OffsetForLeaderEpochResponse::default();
    let mut items = Vec::new();
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let mut result = EpochEndOffset::default().with_partition(partition.partition);
            result.leader_epoch = -1;
            result.end_offset = -1;
            match resolve_name(&snapshot, &topic.topic, partition.partition) {
                Ok(group) => {
                    let index = (response.topics.len(), partitions.len());
                    let query = EpochQuery {
                        group,
                        current_epoch: LeaderEpoch(partition.current_leader_epoch),
                        epoch: LeaderEpoch(partition.leader_epoch),
                    };
                    items.push((index, group, query));
                }
                Err(error) => result.error_code = error.code(),
            }
            partitions.push(result);
        }
        response.topics.push(
            OffsetForLeaderTopicResult::default().with_topic(topic.topic.clone()).with_partitions(partitions),
        );
    }
    let responses = scatter(&context, items, ShardRequest::EpochEnd, |reply| match reply {
        Reply::EpochEnds(responses) => responses,
        _ => Vec::new(),
    })
    .await;
    for ((topic, partition), result) in responses {
        let row = &mut response.topics[topic].partitions[partition];
        match result {
            Some(EpochOutcome { error, epoch, end_offset }) => {
                row.error_code = error.code();
                row.leader_epoch = epoch.0;
                row.end_offset = end_offset.0;
            }
            None => row.error_code = ErrorCode::NotLeaderOrFollower.code(),
        }
    }
    Response::OffsetForLeaderEpoch(response)
}

/// Handles a DeleteRecords request.
pub async fn delete_records(context: Rc<HandlerContext>, request: DeleteRecordsRequest) -> Response {
    let snapshot = context.router.snapshot();
    let timeout_ms = u32::try_from(request.timeout_ms).unwrap_or(0);
    let mut response = DeleteRecordsResponse::default();
    let mut items = Vec::new();
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let index = partition.partition_index;
            let mut result =
                DeleteRecordsPartitionResult::default().with_partition_index(index).with_low_watermark(-1);
            let resolved_group = match crate::metadata::names::is_internal(&topic.name) {
                true => Err(ErrorCode::InvalidTopicException),
                false => resolve_name(&snapshot, &topic.name, index),
            };
            match resolved_group {
                Ok(group) => {
                    let position = (response.topics.len(), partitions.len());
                    let before = KafkaOffset(partition.offset);
                    items.push((position, group, DeleteItem { group, before }));
                }
                Err(error) => result.error_code = error.code(),
            }
            partitions.push(result);
        }
        response.topics.push(
            DeleteRecordsTopicResult::default().with_name(topic.name.clone()).with_partitions(partitions),
        );
    }
    let build_request = |items| ShardRequest::DeleteRecords { items, timeout_ms };
    let responses = scatter(&context, items, build_request, |reply| match reply {
        Reply::Deleted(responses) => responses,
        _ => Vec::new(),
    })
    .await;
    for ((topic, partition), result) in responses {
        let row = &mut response.topics[topic].partitions[partition];
        match result {
            Some(Ok(low_watermark)) => row.low_watermark = low_watermark.0,
            Some(Err(error)) => row.error_code = error.code(),
            None => row.error_code = ErrorCode::NotLeaderOrFollower.code(),
        }
    }
    Response::DeleteRecords(response)
}
