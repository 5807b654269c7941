//! A group whose offset is copied from a mirror's source, and which later commits an offset of its own. Owned
//! by the `World`.
//!
//! A client never sees the source's leader epoch, and the group's own offset is never replaced
//! (core/docs/safety.md, rule 36).

use chronik_core_coordinator::{GroupResponse, RequestKind};
use chronik_net_codec::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_net_codec::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use chronik_net_codec::messages::{OffsetCommitRequest, OffsetFetchRequest};
use chronik_tests::topics::str_bytes;
use rand::Rng;

use super::PendingRequest;
use super::mirrors::{MirrorOperation, TOPICS};
use super::requests::group_request;
use super::source_log::SOURCE_EPOCH;
use crate::world::World;

const GROUP: &str = "mirrored";

/// The offset that the group commits here. The copied offsets are lower.
const OWN_OFFSET: i64 = 1_000_000;

#[derive(Default)]
pub(crate) struct MirroredGroup {
    pub(crate) has_request: bool,
    /// Whether the group's own commit has been acknowledged.
    has_own_commit: bool,
}

impl World {
    /// Copies, commits or fetches the group's offset.
    pub(crate) fn step_mirrored_group(&mut self) {
        let Some(snapshot) = self.random_snapshot().filter(|_| !self.mirrors.group.has_request) else {
            return;
        };
        let Some(target) = self.coordinator(GROUP, &snapshot) else { return };
        let (name, has_own_commit) = (str_bytes(TOPICS[TOPICS.len() - 1]), self.mirrors.group.has_own_commit);
        let commit = |offset, epoch| {
            let partition = OffsetCommitRequestPartition::default()
                .with_committed_offset(offset)
                .with_committed_leader_epoch(epoch);
            let topic = OffsetCommitRequestTopic::default().with_name(name.clone().into());
            let topics = vec![topic.with_partitions(vec![partition])];
            OffsetCommitRequest::default().with_group_id(str_bytes(GROUP).into()).with_topics(topics)
        };
        let (operation, kind) = if self.rng.random_bool(0.5) {
            let topic =
                OffsetFetchRequestTopics::default().with_name(name.into()).with_partition_indexes(vec![0]);
            let group = OffsetFetchRequestGroup::default().with_group_id(str_bytes(GROUP).into());
            let request =
                OffsetFetchRequest::default().with_groups(vec![group.with_topics(Some(vec![topic]))]);
            (MirrorOperation::FetchOffset { has_own_commit }, RequestKind::OffsetFetch(request))
        } else if !has_own_commit && self.clients.operations * 2 > self.plan.operations {
            (MirrorOperation::Commit { is_own: true }, RequestKind::OffsetCommit(commit(OWN_OFFSET, -1)))
        } else {
            let request = commit(self.clients.operations as i64, SOURCE_EPOCH);
            (MirrorOperation::Commit { is_own: false }, RequestKind::MirroredCommit(request))
        };
        self.mirrors.group.has_request = true;
        let request = group_request(target.group, kind, 8);
        self.send_request(target, vec![target.group], 34, PendingRequest::Mirror(operation), 10_000, request);
    }

    /// Checks a response. `is_stale` means that it is from a coordinator that had been replaced.
    pub(crate) fn check_mirrored_group(
        &mut self,
        operation: &MirrorOperation,
        response: &GroupResponse,
        is_stale: bool,
    ) -> Result<(), String> {
        self.mirrors.group.has_request = false;
        match (operation, response) {
            (MirrorOperation::Commit { is_own: true }, GroupResponse::OffsetCommit(response)) => {
                self.mirrors.group.has_own_commit = response.topics[0].partitions[0].error_code == 0;
            }
            (MirrorOperation::FetchOffset { has_own_commit }, GroupResponse::OffsetFetch(response)) => {
                let topics = response
                    .groups
                    .iter()
                    .filter(|group| group.error_code == 0)
                    .flat_map(|group_response| &group_response.topics);
                for row in topics.flat_map(|topic| &topic.partitions).filter(|row| row.error_code == 0) {
                    if row.committed_leader_epoch != -1 {
                        return Err(format!(
                            "a copied offset has the leader epoch {}",
                            row.committed_leader_epoch
                        ));
                    }
                    if *has_own_commit && !is_stale && row.committed_offset != OWN_OFFSET {
                        return Err(format!(
                            "a group that has run here was rewound to {}",
                            row.committed_offset
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
