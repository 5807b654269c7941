//! Descriptions of modern groups for admin requests and the admin endpoint.

use std::ops::Bound;

use chronik_net_codec::modern::{
    Assignment, ConsumerMember, DescribeGroups, DescribedGroup, DescribedStreamsGroup, DescribedSubtopology,
    DescribedTopology, InternalTopic, ModernResponse, ShareMember, StreamsMember, TopicPartitions,
};
use chronik_net_codec::{AUTHORIZED_OPERATIONS_OMITTED, ApiError};

use super::ModernGroups;
use super::group::ModernGroup;
use super::member::{Member, MemberMetadata, Unit, UnitSource, group_units_by_source, to_tasks};
use crate::report::{CommittedOffset, GroupReport};
use crate::{Name, Topics};

impl ModernGroups {
    /// Returns reports, without offsets, on the groups whose ids sort after `after`.
    pub(crate) fn reports(&self, after: Bound<&str>) -> impl Iterator<Item = GroupReport> {
        self.groups.range::<str, _>((after, Bound::Unbounded)).map(|(id, group)| GroupReport {
            id: id.clone(),
            kind: group.kind.name(),
            state: group.state(),
            protocol_type: Some(group.kind.name().into()),
            member_count: group.members.len(),
            offsets: Vec::new(),
            offsets_left_out: 0,
        })
    }

    /// Returns a share group's position in each of its partitions, as last reported by the share
    /// coordinators.
    pub(crate) fn positions(&self, group: &str) -> impl Iterator<Item = CommittedOffset> {
        let topics = self.groups.get(group).into_iter().flat_map(|group| group.share_topics.values());
        topics.flat_map(|topic| {
            topic.positions.iter().map(|(partition, offset)| CommittedOffset {
                topic: topic.name.clone(),
                partition: *partition,
                offset: *offset,
            })
        })
    }
}

impl ModernGroup {
    pub(crate) fn describe_consumers(&self, topics: &dyn Topics) -> ModernResponse {
        let group = self.describe_with(|member_id, member, metadata| ConsumerMember {
            member_id,
            instance_id: metadata.instance_id,
            rack_id: metadata.rack_id,
            member_epoch: member.current.epoch,
            client_id: metadata.client_id,
            client_host: metadata.client_host,
            topic_names: metadata.topic_names,
            topic_regex: Some(metadata.topic_regex.unwrap_or_default()),
            assignment: named_assignment(member.current.assigned.keys(), topics),
            target: named_assignment(&member.target, topics),
            member_type: i8::from(metadata.classic.is_none()),
        });
        ModernResponse::ConsumerGroupDescribe([group].into_iter().collect())
    }

    pub(crate) fn describe_share_members(&self, topics: &dyn Topics) -> ModernResponse {
        let group = self.describe_with(|member_id, member, metadata| ShareMember {
            member_id,
            rack_id: metadata.rack_id,
            member_epoch: member.current.epoch,
            client_id: metadata.client_id,
            client_host: metadata.client_host,
            topic_names: metadata.topic_names,
            assignment: named_assignment(member.current.assigned.keys(), topics),
        });
        ModernResponse::ShareGroupDescribe([group].into_iter().collect())
    }

    pub(crate) fn describe_streams(&self, request: &DescribeGroups) -> ModernResponse {
        let DescribedGroup {
            fault: error,
            group_id,
            state,
            group_epoch,
            assignment_epoch,
            members,
            authorized_operations,
            ..
        } = self.describe_with(|member_id, member, metadata| StreamsMember {
            member_id,
            member_epoch: member.current.epoch,
            instance_id: metadata.instance_id,
            rack_id: metadata.rack_id,
            client_id: metadata.client_id,
            client_host: metadata.client_host,
            topology_epoch: metadata.topology_epoch,
            process_id: metadata.process_id,
            endpoint: metadata.endpoint,
            client_tags: metadata.client_tags,
            assignment: to_tasks(member.current.assigned.keys()),
            target: to_tasks(&member.target),
            ..StreamsMember::default()
        });
        // Never null, because the Java admin client fails on a null topology.
        let topology = Some(self.describe_topology());
        let group = DescribedStreamsGroup {
            fault: error,
            group_id,
            state,
            group_epoch,
            assignment_epoch,
            topology,
            members,
            authorized_operations,
            description: None,
            description_status: i8::from(request.include_description),
            assignor: Some("sticky".into()),
        };
        ModernResponse::StreamsGroupDescribe([group].into_iter().collect())
    }

    fn describe_topology(&self) -> DescribedTopology {
        let with_partition_counts = |topics: &[InternalTopic]| {
            topics.iter().map(|topic| self.application.layout.with_partition_count(topic)).collect()
        };
        let subtopologies = self.application.subtopologies().iter().map(|subtopology| DescribedSubtopology {
            id: subtopology.id.clone(),
            sources: subtopology.sources.clone(),
            repartition_sinks: subtopology.repartition_sinks.clone(),
            changelogs: with_partition_counts(&subtopology.changelogs),
            repartition_sources: with_partition_counts(&subtopology.repartition_sources),
        });
        DescribedTopology {
            epoch: self.application.topology_epoch(),
            subtopologies: Some(subtopologies.collect()),
        }
    }

    fn describe_with<M>(
        &self,
        describe_member: impl Fn(Name, &Member, MemberMetadata) -> M,
    ) -> DescribedGroup<M> {
        DescribedGroup {
            fault: ApiError::default(),
            group_id: self.id.clone(),
            state: self.state().into(),
            group_epoch: self.epoch,
            assignment_epoch: self.target_epoch,
            assignor: self.assignor().name().into(),
            members: self
                .members
                .iter()
                .map(|(id, member)| describe_member(id.clone(), member, member.metadata.clone()))
                .collect(),
            authorized_operations: AUTHORIZED_OPERATIONS_OMITTED,
        }
    }
}

/// Converts units to an assignment with topic names, omitting deleted topics.
fn named_assignment<'a>(
    units: impl IntoIterator<Item = &'a Unit>,
    topics: &dyn Topics,
) -> Assignment<TopicPartitions> {
    let rows = group_units_by_source(units, UnitSource::topic).into_iter().filter_map(|row| {
        Some(TopicPartitions {
            topic_id: row.of,
            topic_name: topics.topic_by_id(&row.of)?.name,
            partitions: row.partitions,
        })
    });
    Assignment { topics: rows.collect() }
}
