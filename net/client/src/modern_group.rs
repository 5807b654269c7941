//! Requests for consumer, share and streams groups. These groups are queried through
//! their own APIs, and the results are converted to the form of a classic group.

use bytes::{BufMut, BytesMut};
use chronik_net_codec::modern::{
    AlterShareOffsets, AlteredStart, Assignment, ChangedOffsets, ConsumerMember, DescribeGroups,
    DescribeShareOffsets, DescribeShareOffsetsGroup, Described, DescribedGroup as ModernGroup,
    DescribedStreamsGroup, GroupStarts, Name, NewStart, NewStarts, ShareMember, TopicPartitions, TopicRows,
};
use chronik_net_codec::{ApiError, ApiKey, Reader, Wire};
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition as Assigned;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::{ConsumerProtocolAssignment, ListGroupsRequest, ListGroupsResponse};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, Message, StrBytes, VersionRange};

use crate::Error;
use crate::brokers::Brokers;
use crate::coordinator::{Coordinator, TopicPartition};
use crate::error::error_text;
use crate::requests::topic_name;

/// The protocol type of a share group.
pub const SHARE: &str = "share";

/// Adapts one version of a chronik message type to the traits of the general-purpose codec
/// (`kafka_protocol`), because the client's connections require those traits.
pub struct Versioned<T, const VERSION: i16>(pub T);

impl<T, const VERSION: i16> Message for Versioned<T, VERSION> {
    const VERSIONS: VersionRange = VersionRange { min: VERSION, max: VERSION };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl<T: Wire, const VERSION: i16> Encodable for Versioned<T, VERSION> {
    fn encode<B: ByteBufMut>(&self, buffer: &mut B, version: i16) -> anyhow::Result<()> {
        buffer.put_slice(&self.0.to_versioned(version)?[size_of::<i16>()..]);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> anyhow::Result<usize> {
        Ok(self.0.to_versioned(version)?.len() - size_of::<i16>())
    }
}

impl<T: Wire, const VERSION: i16> Decodable for Versioned<T, VERSION> {
    fn decode<B: ByteBuf>(buffer: &mut B, version: i16) -> anyhow::Result<Self> {
        Ok(Self(T::read(&mut Reader::for_record(&buffer.copy_to_bytes(buffer.remaining())), version)?))
    }
}

impl Coordinator {
    /// Describes the group, if it is a consumer, share or streams group.
    pub fn describe_modern_group(&mut self, brokers: &mut Brokers) -> Result<Option<DescribedGroup>, Error> {
        let response = self.send(
            brokers,
            ApiKey::ListGroups,
            &ListGroupsRequest::default(),
            |response: &ListGroupsResponse| response.error_code,
        )?;
        let Some(listed_group) = response.groups.into_iter().find(|entry| entry.group_id == self.group)
        else {
            return Ok(None);
        };
        let request = DescribeGroups { group_ids: vec![self.group.as_str().into()], ..Default::default() };
        let members = match listed_group.group_type.as_str() {
            "consumer" => {
                let group: ModernGroup<ConsumerMember> = self.send_for_one_group(
                    brokers,
                    ApiKey::ConsumerGroupDescribe,
                    &Versioned::<_, 0>(request),
                    |entry: &ModernGroup<_>| &entry.fault,
                )?;
                let row = |entry: ConsumerMember| {
                    described_member([entry.member_id, entry.client_id, entry.client_host], entry.assignment)
                        .with_group_instance_id(entry.instance_id.map(text))
                };
                group.members.into_iter().map(row).collect()
            }
            SHARE => {
                let group: ModernGroup<ShareMember> = self.send_for_one_group(
                    brokers,
                    ApiKey::ShareGroupDescribe,
                    &Versioned::<_, 1>(request),
                    |entry: &ModernGroup<_>| &entry.fault,
                )?;
                group
                    .members
                    .into_iter()
                    .map(|entry| {
                        described_member(
                            [entry.member_id, entry.client_id, entry.client_host],
                            entry.assignment,
                        )
                    })
                    .collect()
            }
            "streams" => streams_members(self.send_for_one_group(
                brokers,
                ApiKey::StreamsGroupDescribe,
                &Versioned::<_, 0>(request),
                |entry: &DescribedStreamsGroup| &entry.fault,
            )?),
            _ => return Ok(None),
        };
        Ok(Some(
            DescribedGroup::default()
                .with_group_state(listed_group.group_state)
                .with_protocol_type(listed_group.group_type)
                .with_members(members),
        ))
    }

    /// Returns a share group's start offsets, below which all records are processed.
    pub fn share_start_offsets(
        &mut self,
        brokers: &mut Brokers,
    ) -> Result<Vec<(TopicPartition, i64)>, Error> {
        let request = DescribeShareOffsets {
            groups: vec![DescribeShareOffsetsGroup { group_id: self.group.as_str().into(), topics: None }],
        };
        let group = self.send_for_one_group(
            brokers,
            ApiKey::DescribeShareGroupOffsets,
            &Versioned::<_, 0>(request),
            |group_offsets: &GroupStarts| &group_offsets.fault,
        )?;
        let rows = group.topics.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|row| ((topic.topic_name.to_string(), row.partition), row.start_offset))
        });
        Ok(rows.filter(|(_, offset)| *offset >= 0).collect())
    }

    /// Sets a share group's start offsets.
    pub fn alter_share_start_offsets(
        &mut self,
        brokers: &mut Brokers,
        offsets: &[(TopicPartition, i64)],
    ) -> Result<(), Error> {
        let topics = offsets.chunk_by(|previous, next| previous.0.0 == next.0.0).map(|rows| NewStarts {
            topic_name: rows[0].0.0.as_str().into(),
            partitions: rows
                .iter()
                .map(|&((_, partition), start_offset)| NewStart { partition, start_offset })
                .collect(),
        });
        let request = Versioned::<_, 0>(AlterShareOffsets {
            group_id: self.group.as_str().into(),
            topics: topics.collect(),
        });
        let error_code_of =
            |response: &Versioned<ChangedOffsets<TopicRows<AlteredStart>>, 0>| response.0.fault.code;
        let Versioned(response) =
            self.send(brokers, ApiKey::AlterShareGroupOffsets, &request, error_code_of)?;
        self.check_api_error(&response.fault)?;
        response
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .try_for_each(|row| self.check_api_error(&row.fault))
    }

    /// Sends a request for one group and returns that group from the response.
    fn send_for_one_group<G: Wire + Default, const VERSION: i16>(
        &mut self,
        brokers: &mut Brokers,
        api: ApiKey,
        request: &Versioned<impl Wire, VERSION>,
        api_error_of: fn(&G) -> &ApiError,
    ) -> Result<G, Error> {
        let error_code_of = |response: &Versioned<Described<G>, VERSION>| {
            response.0.groups.last().map_or(0, |entry| api_error_of(entry).code)
        };
        let group = self.send(brokers, api, request, error_code_of)?.0.groups.pop().unwrap_or_default();
        self.check_api_error(api_error_of(&group)).map(|()| group)
    }

    fn check_api_error(&self, api_error: &ApiError) -> Result<(), Error> {
        let reason = || error_text(api_error.code, api_error.message.clone().map(text).as_ref());
        if api_error.is_none() {
            Ok(())
        } else {
            Err(Error::Refused(format!("group '{}': {}", self.group.as_str(), reason())))
        }
    }
}

/// Returns the members of a streams group, each with the partitions that its active tasks read.
fn streams_members(group: DescribedStreamsGroup) -> Vec<DescribedGroupMember> {
    let subtopologies = group.topology.and_then(|topology| topology.subtopologies).unwrap_or_default();
    let rows = group.members.into_iter().map(|streams_member| {
        let mut topics = Vec::new();
        for tasks in &streams_member.assignment.active {
            let task_subtopologies = subtopologies.iter().filter(|subtopology| subtopology.id == tasks.of);
            let inputs = task_subtopologies.flat_map(|subtopology| {
                subtopology
                    .sources
                    .iter()
                    .chain(subtopology.repartition_sources.iter().map(|topic| &topic.name))
            });
            topics.extend(inputs.map(|name| TopicPartitions {
                topic_name: name.clone(),
                partitions: tasks.partitions.clone(),
                ..Default::default()
            }));
        }
        described_member(
            [streams_member.member_id, streams_member.client_id, streams_member.client_host],
            Assignment { topics },
        )
    });
    rows.collect()
}

fn described_member(names: [Name; 3], assignment: Assignment<TopicPartitions>) -> DescribedGroupMember {
    let rows = assignment.topics.into_iter().map(|row| {
        Assigned::default().with_topic(topic_name(&row.topic_name)).with_partitions(row.partitions)
    });
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    // If encoding fails, decoding fails too, and the partitions are shown without a member.
    let _ =
        ConsumerProtocolAssignment::default().with_assigned_partitions(rows.collect()).encode(&mut bytes, 0);
    let [id, client, host] = names.map(text);
    DescribedGroupMember::default()
        .with_member_id(id)
        .with_client_id(client)
        .with_client_host(host)
        .with_member_assignment(bytes.freeze())
}

fn text(name: Name) -> StrBytes {
    StrBytes::from_string(name.to_string())
}
