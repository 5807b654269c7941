//! Runs the members of `consumers` as instances of a Kafka Streams application. Each task corresponds to a
//! partition, so all checks on partitions apply to tasks.

use chronik_net::codec::Uuid;
use chronik_net::codec::modern::{
    Assignment, Described, DescribedGroup, DescribedStreamsGroup, GroupHeartbeatResponse, ModernRequest,
    ModernResponse, Partitions, StreamsHeartbeat, Subtopology, Topology,
};

const SUBTOPOLOGY: &str = "0";

/// Converts a consumer group request into the equivalent streams group request.
pub(super) fn request(of_consumer: ModernRequest) -> ModernRequest {
    let beat = match of_consumer {
        ModernRequest::ConsumerGroupHeartbeat(beat) => beat,
        ModernRequest::ConsumerGroupDescribe(asked) => return ModernRequest::StreamsGroupDescribe(asked),
        other => return other,
    };
    let part = Subtopology {
        id: SUBTOPOLOGY.into(),
        sources: beat.topic_names.unwrap_or_default(),
        ..Default::default()
    };
    ModernRequest::StreamsGroupHeartbeat(StreamsHeartbeat {
        group_id: beat.group_id,
        process_id: Some(beat.member_id.clone()),
        member_id: beat.member_id,
        member_epoch: beat.member_epoch,
        rebalance_timeout_ms: beat.rebalance_timeout_ms,
        topology: (beat.member_epoch == 0).then(|| Topology { epoch: 0, subtopologies: vec![part] }),
        active: beat.owned.map(|rows| renamed(rows, SUBTOPOLOGY.into())),
        standby: Some(Vec::new()),
        warmup: Some(Vec::new()),
        ..Default::default()
    })
}

/// Converts a streams group response into the equivalent consumer group response.
pub(super) fn response(to_instance: ModernResponse) -> ModernResponse {
    match to_instance {
        ModernResponse::StreamsGroupHeartbeat(answer) => {
            ModernResponse::ConsumerGroupHeartbeat(GroupHeartbeatResponse {
                fault: answer.fault,
                member_epoch: answer.member_epoch,
                assignment: answer.active.map(|rows| Assignment { topics: renamed(rows, Uuid::nil()) }),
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

fn renamed<A, B: Clone>(rows: Vec<Partitions<A>>, of: B) -> Vec<Partitions<B>> {
    rows.into_iter()
        .map(|row| Partitions { of: of.clone(), partitions: row.partitions, epochs: None })
        .collect()
}
