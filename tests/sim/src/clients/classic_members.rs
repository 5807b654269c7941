//! The classic protocol, with eager or cooperative rebalancing, for the group members of the `consumers`
//! module.
//!
//! Each new member picks its protocol at random, so the consumer group migrates back and forth while faults
//! occur. Even then, no partition may have two owners.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use chronik_core_coordinator::{GroupResponse, RequestKind};
use chronik_tests::topics::str_bytes;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest, JoinGroupRequest,
    LeaveGroupRequest, SyncGroupRequest, consumer_protocol_assignment, consumer_protocol_subscription,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};

use super::consumers::{GROUP, SESSION_TIMEOUT_US};
use super::share_consumers::{PARTITIONS, TOPIC};

/// API version of all requests from classic members.
pub const VERSION: i16 = 4;
/// Version of the embedded subscriptions and assignments.
const EMBEDDED_VERSION: i16 = 1;

/// The state of a classic member.
#[derive(Debug, Default)]
pub struct ClassicMember {
    is_cooperative: bool,
    member_id: StrBytes,
    generation: i32,
    /// Partitions that the member owned when it joined.
    owned_at_join: BTreeSet<i32>,
    next_request: NextRequest,
}

#[derive(Debug, Default)]
enum NextRequest {
    #[default]
    Join,
    Sync(Vec<SyncGroupRequestAssignment>),
    Heartbeat,
}

/// The effect of a response on a member's partitions.
pub enum ResponseEffect {
    /// The member may keep reading, with a new assignment if one is given.
    Accepted(Option<BTreeSet<i32>>),
    /// The member has to send further requests.
    Pending,
}

impl ClassicMember {
    pub fn new(is_cooperative: bool) -> Self {
        Self { is_cooperative, ..Self::default() }
    }

    /// Returns the member's next request. An eager member stops reading before it joins.
    pub fn request(&mut self, owned_partitions: &mut BTreeSet<i32>) -> RequestKind {
        let (group, id) = (str_bytes(GROUP).into(), self.member_id.clone());
        match &mut self.next_request {
            NextRequest::Join => {
                owned_partitions.retain(|_| self.is_cooperative);
                self.owned_at_join = owned_partitions.clone();
                let protocol = JoinGroupRequestProtocol::default()
                    .with_name(str_bytes("in-turn"))
                    .with_metadata(subscription(owned_partitions));
                let timeout_ms = (SESSION_TIMEOUT_US / 1_000) as i32;
                RequestKind::JoinGroup(
                    JoinGroupRequest::default()
                        .with_group_id(group)
                        .with_member_id(id)
                        .with_session_timeout_ms(timeout_ms)
                        .with_rebalance_timeout_ms(timeout_ms)
                        .with_protocol_type(str_bytes("consumer"))
                        .with_protocols(vec![protocol]),
                )
            }
            NextRequest::Sync(assignments) => {
                let request = SyncGroupRequest::default().with_assignments(std::mem::take(assignments));
                // Rejoin next, unless this sync succeeds.
                self.next_request = NextRequest::Join;
                RequestKind::SyncGroup(
                    request.with_group_id(group).with_member_id(id).with_generation_id(self.generation),
                )
            }
            NextRequest::Heartbeat => RequestKind::Heartbeat(
                HeartbeatRequest::default()
                    .with_group_id(group)
                    .with_member_id(id)
                    .with_generation_id(self.generation),
            ),
        }
    }

    pub fn leave_request(self) -> RequestKind {
        let members = vec![MemberIdentity::default().with_member_id(self.member_id)];
        RequestKind::LeaveGroup(
            LeaveGroupRequest::default().with_group_id(str_bytes(GROUP).into()).with_members(members),
        )
    }

    /// Handles the response to the member's request. A member that was removed from the consumer group loses
    /// its partitions.
    pub fn on_response(
        &mut self,
        response: GroupResponse,
        owned_partitions: &mut BTreeSet<i32>,
    ) -> Result<ResponseEffect, String> {
        let code = match response {
            GroupResponse::JoinGroup(reply) if [0, 79].contains(&reply.error_code) => {
                (self.member_id, self.generation) = (reply.member_id, reply.generation_id);
                if reply.error_code == 0 {
                    self.next_request = NextRequest::Sync(assign(reply.members));
                }
                return Ok(ResponseEffect::Pending);
            }
            GroupResponse::SyncGroup(reply) if reply.error_code == 0 => {
                let rows = decode::<ConsumerProtocolAssignment>(&reply.assignment).assigned_partitions;
                let assigned: BTreeSet<i32> = rows.into_iter().flat_map(|row| row.partitions).collect();
                self.next_request = if self.owned_at_join.is_subset(&assigned) {
                    NextRequest::Heartbeat
                } else {
                    NextRequest::Join
                };
                return Ok(ResponseEffect::Accepted(Some(assigned)));
            }
            GroupResponse::JoinGroup(reply) => reply.error_code,
            GroupResponse::SyncGroup(reply) => reply.error_code,
            GroupResponse::Heartbeat(reply) => reply.error_code,
            other => return Err(format!("{other:?}")),
        };
        match code {
            0 => return Ok(ResponseEffect::Accepted(None)),
            14..=16 => {}
            27 => self.next_request = NextRequest::Join,
            22 => (self.next_request, *owned_partitions) = Default::default(),
            25 => (self.next_request, *owned_partitions, self.member_id) = Default::default(),
            _ => return Err(format!("a classic member got the fatal error code {code}")),
        }
        Ok(ResponseEffect::Pending)
    }
}

/// Assigns the partitions round-robin, as the consumer group's leader. A partition that another member claims
/// stays unassigned until that member has rejoined.
fn assign(mut members: Vec<JoinGroupResponseMember>) -> Vec<SyncGroupRequestAssignment> {
    members.sort_by(|one, other| one.member_id.cmp(&other.member_id));
    let claims = |member: &JoinGroupResponseMember, partition: &i32| {
        let rows = decode::<ConsumerProtocolSubscription>(&member.metadata).owned_partitions;
        rows.iter().any(|row| row.partitions.contains(partition))
    };
    let member_assignment = |(index, member): (usize, &JoinGroupResponseMember)| {
        let is_free =
            |partition: &i32| !members.iter().any(|other| other != member && claims(other, partition));
        let row = consumer_protocol_assignment::TopicPartition::default()
            .with_topic(str_bytes(TOPIC).into())
            .with_partitions(
                (0..PARTITIONS as i32).skip(index).step_by(members.len()).filter(is_free).collect(),
            );
        SyncGroupRequestAssignment::default().with_member_id(member.member_id.clone()).with_assignment(
            encode(&ConsumerProtocolAssignment::default().with_assigned_partitions(vec![row])),
        )
    };
    members.iter().enumerate().map(member_assignment).collect()
}

fn subscription(owned: &BTreeSet<i32>) -> Bytes {
    let row = consumer_protocol_subscription::TopicPartition::default()
        .with_topic(str_bytes(TOPIC).into())
        .with_partitions(owned.iter().copied().collect());
    encode(
        &ConsumerProtocolSubscription::default()
            .with_topics(vec![str_bytes(TOPIC)])
            .with_owned_partitions(vec![row]),
    )
}

fn encode(message: &impl Encodable) -> Bytes {
    let mut bytes = BytesMut::from(&EMBEDDED_VERSION.to_be_bytes()[..]);
    message.encode(&mut bytes, EMBEDDED_VERSION).expect("the message is valid in this version");
    bytes.freeze()
}

fn decode<T: Decodable>(bytes: &Bytes) -> T {
    T::decode(&mut bytes.slice(2..), EMBEDDED_VERSION).expect("the embedded message can be decoded")
}
