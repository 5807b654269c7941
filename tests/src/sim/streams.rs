//! The members of `consumers` as instances of a Streams application: a task stands for a partition, and all that is
//! checked of the one is checked of the other.

use chronik_net::codec::Uuid;
use chronik_net::codec::modern::{
    Assignment, Described, DescribedGroup, DescribedStreamsGroup, HeartbeatAnswer, ModernRequest,
    ModernResponse, Partitions, StreamsHeartbeat, Subtopology, Topology,
};

const SUBTOPOLOGY: &str = "0";

/// What an instance asks where a consumer asks this.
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

/// An answer to an instance, as a consumer would hear it.
pub(super) fn response(to_instance: ModernResponse) -> ModernResponse {
    match to_instance {
        ModernResponse::StreamsGroupHeartbeat(answer) => {
            ModernResponse::ConsumerGroupHeartbeat(HeartbeatAnswer {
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
