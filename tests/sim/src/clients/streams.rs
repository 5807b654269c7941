//! Runs the members of `consumers` as instances of a Kafka Streams application. Each task corresponds to a
//! partition, so all checks on partitions apply to tasks.

use chronik_net_codec::Uuid;
use chronik_net_codec::modern::{
    Assignment, Described, DescribedGroup, DescribedStreamsGroup, GroupHeartbeatResponse, ModernRequest,
    ModernResponse, Partitions, StreamsHeartbeat, Subtopology, Topology,
};

const SUBTOPOLOGY: &str = "0";

/// Converts a consumer group request into the equivalent streams group request.
pub(crate) fn to_streams_request(consumer_request: ModernRequest) -> ModernRequest {
    let heartbeat = match consumer_request {
        ModernRequest::ConsumerGroupHeartbeat(heartbeat) => heartbeat,
        ModernRequest::ConsumerGroupDescribe(describe_request) => {
            return ModernRequest::StreamsGroupDescribe(describe_request);
        }
        other => return other,
    };
    let subtopology = Subtopology {
        id: SUBTOPOLOGY.into(),
        sources: heartbeat.topic_names.unwrap_or_default(),
        ..Default::default()
    };
    ModernRequest::StreamsGroupHeartbeat(StreamsHeartbeat {
        group_id: heartbeat.group_id,
        process_id: Some(heartbeat.member_id.clone()),
        member_id: heartbeat.member_id,
        member_epoch: heartbeat.member_epoch,
        rebalance_timeout_ms: heartbeat.rebalance_timeout_ms,
        topology: (heartbeat.member_epoch == 0)
            .then(|| Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active: heartbeat.owned.map(|rows| with_topic_key(rows, SUBTOPOLOGY.into())),
        standby: Some(Vec::new()),
        warmup: Some(Vec::new()),
        ..Default::default()
    })
}

/// Converts a streams group response into the equivalent consumer group response.
pub(crate) fn to_consumer_response(streams_response: ModernResponse) -> ModernResponse {
    match streams_response {
        ModernResponse::StreamsGroupHeartbeat(response) => {
            ModernResponse::ConsumerGroupHeartbeat(GroupHeartbeatResponse {
                fault: response.fault,
                member_epoch: response.member_epoch,
                assignment: response
                    .active
                    .map(|rows| Assignment { topics: with_topic_key(rows, Uuid::nil()) }),
                ..Default::default()
            })
        }
        ModernResponse::StreamsGroupDescribe(all) => {
            let groups =
                all.groups.into_iter().map(|DescribedStreamsGroup { fault, group_epoch, .. }| {
                    DescribedGroup { fault, group_epoch, ..Default::default() }
                });
            ModernResponse::ConsumerGroupDescribe(Described { throttle_time_ms: 0, groups: groups.collect() })
        }
        other => other,
    }
}

fn with_topic_key<A, B: Clone>(rows: Vec<Partitions<A>>, topic_key: B) -> Vec<Partitions<B>> {
    rows.into_iter()
        .map(|row| Partitions { of: topic_key.clone(), partitions: row.partitions, epochs: None })
        .collect()
}
