//! A consumer group member using Kafka's classic protocol: joins, receives an assignment, heartbeats, commits
//! and leaves.
//!
//! When this member is the group leader, it uses the range assignor, which every consumer supports.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use chronik_net_codec::ApiKey;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition as Assigned;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest,
    SyncGroupResponse,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};

use crate::Error;
use crate::brokers::{Brokers, RETRY_BACKOFF};
use crate::consumer::Position;
use crate::coordinator::Coordinator;
use crate::error::error_text;
use crate::requests::topic_name;

/// The protocol type of consumer groups.
const PROTOCOL_TYPE: &str = "consumer";
/// The name of the partition assignor.
const RANGE_ASSIGNOR: &str = "range";
/// The session timeout, in milliseconds.
const SESSION_TIMEOUT_MS: i32 = 30_000;
/// The rebalance timeout, in milliseconds.
const REBALANCE_TIMEOUT_MS: i32 = 30_000;
/// The heartbeat interval.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// This program as a member of a group.
pub struct Member {
    coordinator: Coordinator,
    topic: String,
    id: StrBytes,
    generation: i32,
    last_heartbeat: Instant,
}

impl Member {
    /// Creates a member of `group` that subscribes to `topic`. It has not joined yet.
    pub fn new(group: &str, topic: &str) -> Self {
        Self {
            coordinator: Coordinator::new(group),
            topic: topic.to_owned(),
            id: StrBytes::default(),
            generation: -1,
            last_heartbeat: Instant::now(),
        }
    }

    /// Joins or rejoins the group. Returns the partitions assigned to this member.
    pub fn join(&mut self, brokers: &mut Brokers) -> Result<Vec<i32>, Error> {
        loop {
            let subscription = ConsumerProtocolSubscription::default()
                .with_topics(vec![StrBytes::from_string(self.topic.clone())]);
            let protocol = JoinGroupRequestProtocol::default()
                .with_name(StrBytes::from_static_str(RANGE_ASSIGNOR))
                .with_metadata(encode_versioned(&subscription)?);
            let request = JoinGroupRequest::default()
                .with_group_id(self.coordinator.group.clone())
                .with_session_timeout_ms(SESSION_TIMEOUT_MS)
                .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
                .with_member_id(self.id.clone())
                .with_protocol_type(StrBytes::from_static_str(PROTOCOL_TYPE))
                .with_protocols(vec![protocol]);
            let error_code_of = |response: &JoinGroupResponse| response.error_code;
            let response: JoinGroupResponse =
                self.coordinator.send(brokers, ApiKey::JoinGroup, &request, error_code_of)?;
            match ResponseError::try_from_code(response.error_code) {
                None => {}
                Some(ResponseError::MemberIdRequired) => {
                    self.id = response.member_id;
                    continue;
                }
                Some(error) => {
                    self.prepare_rejoin(error, "join")?;
                    continue;
                }
            }
            self.id = response.member_id.clone();
            self.generation = response.generation_id;
            let assignments = match response.leader == response.member_id {
                true => assign_partitions(brokers, &response.members)?,
                false => Vec::new(),
            };
            if let Some(partitions) = self.sync(brokers, &response, assignments)? {
                self.last_heartbeat = Instant::now();
                return Ok(partitions);
            }
        }
    }

    /// Sends SyncGroup. Returns `None` if another rebalance has started.
    fn sync(
        &mut self,
        brokers: &mut Brokers,
        join_response: &JoinGroupResponse,
        assignments: Vec<SyncGroupRequestAssignment>,
    ) -> Result<Option<Vec<i32>>, Error> {
        let request = SyncGroupRequest::default()
            .with_group_id(self.coordinator.group.clone())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone())
            .with_protocol_type(join_response.protocol_type.clone())
            .with_protocol_name(join_response.protocol_name.clone())
            .with_assignments(assignments);
        let error_code_of = |response: &SyncGroupResponse| response.error_code;
        let response: SyncGroupResponse =
            self.coordinator.send(brokers, ApiKey::SyncGroup, &request, error_code_of)?;
        if let Some(error) = ResponseError::try_from_code(response.error_code) {
            self.prepare_rejoin(error, "join")?;
            return Ok(None);
        }
        let mut bytes = response.assignment;
        if bytes.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let version = bytes.try_get_i16().map_err(decode_error)?;
        let assignment =
            ConsumerProtocolAssignment::decode(&mut bytes, version.clamp(0, 3)).map_err(decode_error)?;
        let topic_assignments = assignment
            .assigned_partitions
            .into_iter()
            .filter(|assigned| assigned.topic.as_str() == self.topic);
        Ok(Some(topic_assignments.flat_map(|assigned| assigned.partitions).collect()))
    }

    /// Prepares to rejoin after this error, or fails if rejoining would not help.
    fn prepare_rejoin(&mut self, error: ResponseError, operation: &str) -> Result<(), Error> {
        match error {
            ResponseError::RebalanceInProgress | ResponseError::IllegalGeneration => {}
            // The group has evicted this member.
            ResponseError::UnknownMemberId => self.id = StrBytes::default(),
            error => {
                let group = self.coordinator.group.as_str();
                let reason = error_text(error.code(), None);
                return Err(Error::Refused(format!("cannot {operation} group '{group}': {reason}")));
            }
        }
        sleep(RETRY_BACKOFF);
        Ok(())
    }

    /// Sends a heartbeat if one is due. Returns `false` if the member must rejoin.
    pub fn heartbeat(&mut self, brokers: &mut Brokers) -> Result<bool, Error> {
        if self.last_heartbeat.elapsed() < HEARTBEAT_INTERVAL {
            return Ok(true);
        }
        let request = HeartbeatRequest::default()
            .with_group_id(self.coordinator.group.clone())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone());
        let error_code_of = |response: &HeartbeatResponse| response.error_code;
        let response: HeartbeatResponse =
            self.coordinator.send(brokers, ApiKey::Heartbeat, &request, error_code_of)?;
        self.last_heartbeat = Instant::now();
        match ResponseError::try_from_code(response.error_code) {
            None => Ok(true),
            Some(error) => self.prepare_rejoin(error, "stay in").map(|()| false),
        }
    }

    /// Commits the positions. Returns `false` if the member must rejoin.
    pub fn commit(&mut self, brokers: &mut Brokers, positions: &[Position]) -> Result<bool, Error> {
        let offset = |position: &Position| ((self.topic.clone(), position.partition), position.next);
        let offsets: Vec<_> = positions.iter().map(offset).collect();
        if offsets.is_empty() {
            return Ok(true);
        }
        match self.coordinator.commit(brokers, (&self.id, self.generation), &offsets)? {
            None => Ok(true),
            Some(error) => self.prepare_rejoin(error, "commit to").map(|()| false),
        }
    }

    /// Returns the group's committed offsets for the topic, by partition.
    pub fn committed(&mut self, brokers: &mut Brokers) -> Result<BTreeMap<i32, i64>, Error> {
        let group_offsets = self.coordinator.committed(brokers)?;
        let topic_offsets = group_offsets.into_iter().filter(|((topic, _), _)| *topic == self.topic);
        Ok(topic_offsets.map(|((_, index), offset)| (index, offset)).collect())
    }

    /// Leaves the group, so that the other members need not wait for the session timeout. Errors are ignored.
    pub fn leave(mut self, brokers: &mut Brokers) {
        let member = MemberIdentity::default().with_member_id(self.id.clone());
        let request = LeaveGroupRequest::default()
            .with_group_id(self.coordinator.group.clone())
            .with_members(vec![member]);
        let error_code_of = |response: &LeaveGroupResponse| response.error_code;
        let _ = self.coordinator.send::<_, LeaveGroupResponse>(
            brokers,
            ApiKey::LeaveGroup,
            &request,
            error_code_of,
        );
    }
}

fn decode_error(error: impl ToString) -> Error {
    Error::Refused(format!("cannot decode a consumer protocol message: {}", error.to_string()))
}

/// Encodes a consumer protocol message, prefixed with its version.
fn encode_versioned(message: &impl Encodable) -> Result<Bytes, Error> {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    message.encode(&mut bytes, 0).map_err(decode_error)?;
    Ok(bytes.freeze())
}

/// Assigns the partitions of all topics to the members that subscribe to them.
fn assign_partitions(
    brokers: &mut Brokers,
    members: &[JoinGroupResponseMember],
) -> Result<Vec<SyncGroupRequestAssignment>, Error> {
    let mut subscribers_by_topic: BTreeMap<String, BTreeSet<&StrBytes>> = BTreeMap::new();
    for member in members {
        let mut bytes = member.metadata.clone();
        let version = bytes.try_get_i16().map_err(decode_error)?;
        let subscription =
            ConsumerProtocolSubscription::decode(&mut bytes, version.clamp(0, 3)).map_err(decode_error)?;
        for topic in subscription.topics {
            subscribers_by_topic.entry(topic.to_string()).or_default().insert(&member.member_id);
        }
    }
    let mut assignments: BTreeMap<&StrBytes, Vec<Assigned>> =
        members.iter().map(|member| (&member.member_id, Vec::new())).collect();
    for (topic, subscribers) in subscribers_by_topic {
        // Other members may subscribe to a topic that does not exist yet.
        let count = match brokers.leaders(&topic) {
            Ok(leaders) => leaders.len(),
            Err(Error::Refused(_)) => 0,
            Err(failure) => return Err(failure),
        };
        for (subscriber, partitions) in subscribers.iter().zip(range_assignment(count, subscribers.len())) {
            let assigned = Assigned::default().with_topic(topic_name(&topic)).with_partitions(partitions);
            assignments.entry(subscriber).or_default().push(assigned);
        }
    }
    let encode_assignment = |(member, assigned): (&StrBytes, Vec<Assigned>)| {
        let assignment = ConsumerProtocolAssignment::default().with_assigned_partitions(assigned);
        let bytes = encode_versioned(&assignment)?;
        Ok(SyncGroupRequestAssignment::default().with_member_id(member.clone()).with_assignment(bytes))
    };
    assignments.into_iter().map(encode_assignment).collect()
}

/// Splits the partitions into one range per member. Any remainder goes to the first members, one each.
fn range_assignment(partitions: usize, members: usize) -> Vec<Vec<i32>> {
    let mut partition_ids = (0..).take(partitions);
    let length =
        |member_index: usize| partitions / members + usize::from(member_index < partitions % members);
    (0..members).map(|member_index| partition_ids.by_ref().take(length(member_index)).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_partition_is_given_to_one_member() {
        assert_eq!(range_assignment(5, 2), [vec![0, 1, 2], vec![3, 4]]);
        assert_eq!(range_assignment(1, 2), [vec![0], vec![]]);
        assert_eq!(range_assignment(4, 1), [[0, 1, 2, 3]]);
        assert_eq!(range_assignment(0, 1), [[0_i32; 0]]);
    }
}
