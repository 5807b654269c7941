//! Describes, resets and deletes a group of any type, through its coordinator.

use std::collections::BTreeMap;

use bytes::Buf;
use chronik_net_codec::{ApiKey, ErrorCode};
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::Error;
use crate::brokers::Brokers;
use crate::coordinator::{Coordinator, TopicPartition};
use crate::error::error_text;
use crate::modern_group::SHARE;

/// The state of a group that does not exist.
const DEAD: &str = "Dead";
/// The state of a group without members.
const EMPTY: &str = "Empty";

/// Kafka's limit on the length of a topic name.
const TOPIC_BYTES_MAX: usize = 249;
/// Maximum number of assigned partitions that are listed for a group.
const ASSIGNED_PARTITIONS_MAX: usize = 100_000;

/// A group with its members and offsets.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// `classic`, `consumer`, `share` or `streams`.
    pub kind: String,
    /// The state and the members, in the form of a classic group.
    pub description: DescribedGroup,
    /// The committed offsets, or the start offsets of a share group.
    pub offsets: Vec<(TopicPartition, i64)>,
}

impl Group {
    /// Whether the coordinator knows the group or any of its offsets.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.description.group_state.as_str() != DEAD || !self.offsets.is_empty()
    }

    /// Whether the group has members, so that its offsets cannot be reset.
    #[must_use]
    pub fn is_active(&self) -> bool {
        ![EMPTY, DEAD].contains(&self.description.group_state.as_str())
    }

    /// Returns the member that is assigned to each partition.
    #[must_use]
    pub fn members_by_partition(&self) -> BTreeMap<TopicPartition, &DescribedGroupMember> {
        let mut assignees = BTreeMap::new();
        for member in &self.description.members {
            for (topic, partitions) in assignment(member) {
                let capacity = ASSIGNED_PARTITIONS_MAX - assignees.len();
                assignees.extend(
                    partitions.into_iter().take(capacity).map(|index| ((topic.clone(), index), member)),
                );
            }
        }
        assignees
    }
}

/// Returns a member's partitions by topic; nothing if its assignment is not in the format of Kafka's consumers.
///
/// A group's leader may store any bytes as an assignment. They are decoded here, because the general-purpose codec
/// would allocate whatever length they claim.
#[must_use]
pub fn assignment(member: &DescribedGroupMember) -> Vec<(String, Vec<i32>)> {
    let decode = |mut bytes: &[u8]| {
        let (_version, mut topics) = (bytes.try_get_i16().ok()?, Vec::new());
        for _ in 0..bytes.try_get_i32().ok()?.min(ASSIGNED_PARTITIONS_MAX as i32) {
            let length = bytes.try_get_u16().ok().filter(|length| usize::from(*length) <= TOPIC_BYTES_MAX)?;
            let name = std::str::from_utf8(bytes.split_off(..usize::from(length))?).ok()?;
            let partitions = (0..bytes.try_get_i32().ok()?).map(|_| bytes.try_get_i32().ok());
            topics.push((name.to_owned(), partitions.collect::<Option<_>>()?));
        }
        Some(topics)
    };
    decode(&member.member_assignment).unwrap_or_default()
}

impl Coordinator {
    /// Describes the group. A group that does not exist is no error.
    pub fn describe(&mut self, brokers: &mut Brokers) -> Result<Group, Error> {
        let mut group = Group {
            kind: "classic".to_owned(),
            description: self.classic_group(brokers)?,
            offsets: Vec::new(),
        };
        if !group.exists()
            && let Some(description) = self.describe_modern_group(brokers)?
        {
            (group.kind, group.description) = (description.protocol_type.to_string(), description);
        }
        group.offsets =
            if group.kind == SHARE { self.share_start_offsets(brokers)? } else { self.committed(brokers)? };
        Ok(group)
    }

    fn classic_group(&mut self, brokers: &mut Brokers) -> Result<DescribedGroup, Error> {
        let request = DescribeGroupsRequest::default().with_groups(vec![self.group.clone()]);
        let code =
            |response: &DescribeGroupsResponse| response.groups.first().map_or(0, |group| group.error_code);
        let mut response: DescribeGroupsResponse =
            self.send(brokers, ApiKey::DescribeGroups, &request, code)?;
        let dead_group = || DescribedGroup::default().with_group_state(StrBytes::from_static_str(DEAD));
        match code(&response) {
            0 => Ok(response.groups.pop().unwrap_or_else(dead_group)),
            code if code == ErrorCode::GroupIdNotFound.code() => Ok(dead_group()),
            code => {
                Err(Error::Refused(format!("group '{}': {}", self.group.as_str(), error_text(code, None))))
            }
        }
    }

    /// Sets the offsets of a group without members.
    pub fn reset(
        &mut self,
        brokers: &mut Brokers,
        group: &Group,
        offsets: &[(TopicPartition, i64)],
    ) -> Result<(), Error> {
        if group.kind == SHARE {
            return self.alter_share_start_offsets(brokers, offsets);
        }
        match self.commit(brokers, (&StrBytes::default(), -1), offsets)? {
            None => Ok(()),
            Some(error) => Err(Error::Refused(format!(
                "cannot reset group '{}': {}",
                self.group.as_str(),
                error_text(error.code(), None)
            ))),
        }
    }

    /// Deletes the group, and returns the response's error code.
    pub fn delete(&mut self, brokers: &mut Brokers) -> Result<i16, Error> {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![self.group.clone()]);
        let code = |response: &DeleteGroupsResponse| response.results.first().map_or(0, |row| row.error_code);
        self.send(brokers, ApiKey::DeleteGroups, &request, code).map(|response| code(&response))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_huge_assignment_is_cut_off() {
        let assigned_count = |name_bytes: u16| {
            let mut bytes =
                [&[0, 0, 0, 0, 0, 1][..], &name_bytes.to_be_bytes(), &vec![b't'; name_bytes.into()]].concat();
            bytes.extend([150_000].into_iter().chain(0..150_000).flat_map(i32::to_be_bytes));
            let members = vec![DescribedGroupMember::default().with_member_assignment(bytes.into())];
            Group { description: DescribedGroup::default().with_members(members), ..Group::default() }
                .members_by_partition()
                .len()
        };
        assert_eq!([assigned_count(1), assigned_count(u16::MAX)], [ASSIGNED_PARTITIONS_MAX, 0]);
    }

    #[test]
    fn an_assignment_that_claims_a_huge_length_is_ignored() {
        let decode_assignment = |bytes: &'static [u8]| {
            assignment(&DescribedGroupMember::default().with_member_assignment(bytes.into()))
        };
        assert_eq!(
            decode_assignment(b"\0\x01\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x07\xff\xff\xff\xff"),
            [("t".to_owned(), vec![7])]
        );
        for bytes in [
            &b""[..],
            b"\0\0\x7f\xff\xff\xff",
            b"\0\0\0\0\0\x01\0\x01t\x7f\xff\xff\xff",
            b"\0\0\0\0\0\x01\xff\xff",
        ] {
            assert_eq!(decode_assignment(bytes), []);
        }
    }
}
