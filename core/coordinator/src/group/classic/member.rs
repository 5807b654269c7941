//! One member of a group.

use bytes::Bytes;
use kafka_protocol::messages::describe_groups_response::DescribedGroupMember;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::protocol::StrBytes;

use crate::Name;
use crate::api::CallId;
use crate::records::MemberValue;

/// A call awaiting its response, and the API version that the response must match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) call: CallId,
    pub(crate) version: i16,
}

/// A member of a group.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: Name,
    pub(crate) group_instance_id: Option<Name>,
    pub(crate) client_id: Name,
    pub(crate) client_host: Name,
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) session_timeout_ms: i32,
    /// The supported protocols in order of preference, each with the member's metadata. Names are unique.
    pub(crate) protocols: Vec<(Name, Bytes)>,
    pub(crate) assignment: Bytes,
    /// The member's pending JoinGroup request.
    pub(crate) awaiting_join: Option<Waiter>,
    /// The member's pending SyncGroup request.
    pub(crate) awaiting_sync: Option<Waiter>,
    /// Whether the member has yet to complete a join phase. A new member can time out even while its request
    /// is pending.
    pub(crate) is_new: bool,
}

impl Member {
    pub(crate) fn from_record(value: &MemberValue, protocol: Option<&Name>) -> Self {
        let rebalance_timeout_ms = match value.rebalance_timeout_ms {
            -1 => value.session_timeout_ms,
            timeout_ms => timeout_ms,
        };
        let protocol = protocol.cloned().unwrap_or_else(|| "".into());
        Self {
            id: value.member_id.clone(),
            group_instance_id: value.group_instance_id.clone(),
            client_id: value.client_id.clone(),
            client_host: value.client_host.clone(),
            rebalance_timeout_ms,
            session_timeout_ms: value.session_timeout_ms,
            protocols: vec![(protocol, value.subscription.clone())],
            assignment: value.assignment.clone(),
            awaiting_join: None,
            awaiting_sync: None,
            is_new: false,
        }
    }

    pub(crate) fn to_record(&self, protocol: &str, assignment: Bytes) -> MemberValue {
        MemberValue {
            member_id: self.id.clone(),
            group_instance_id: self.group_instance_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            session_timeout_ms: self.session_timeout_ms,
            subscription: self.metadata(protocol),
            assignment,
        }
    }

    /// Returns the member's metadata for a protocol, or empty bytes if it does not support the protocol.
    pub(crate) fn metadata(&self, protocol: &str) -> Bytes {
        let found = self.protocols.iter().find(|(name, _)| &**name == protocol);
        found.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }

    pub(crate) fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|(name, _)| &**name == protocol)
    }

    /// Whether the session timeout is ignored because the member is waiting for a response from the
    /// coordinator.
    pub(crate) fn is_exempt_from_timeout(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }

    pub(crate) fn to_join_response_member(&self, protocol: &str) -> JoinGroupResponseMember {
        JoinGroupResponseMember::default()
            .with_member_id(to_str_bytes(&self.id))
            .with_group_instance_id(self.group_instance_id.as_deref().map(to_str_bytes))
            .with_metadata(self.metadata(protocol))
    }

    /// Returns the member's DescribeGroups entry. The member's metadata is included only if a protocol has
    /// been selected.
    pub(crate) fn to_described_member(&self, protocol: Option<&str>) -> DescribedGroupMember {
        DescribedGroupMember::default()
            .with_member_id(to_str_bytes(&self.id))
            .with_group_instance_id(self.group_instance_id.as_deref().map(to_str_bytes))
            .with_client_id(to_str_bytes(&self.client_id))
            .with_client_host(to_str_bytes(&self.client_host))
            .with_member_assignment(self.assignment.clone())
            .with_member_metadata(protocol.map(|protocol| self.metadata(protocol)).unwrap_or_default())
    }
}

/// Copies the protocols of a JoinGroup out of the request frame. For duplicate names, the first entry is
/// kept.
pub(crate) fn protocols_of(protocols: &[JoinGroupRequestProtocol]) -> Vec<(Name, Bytes)> {
    let mut unique_protocols: Vec<(Name, Bytes)> = Vec::with_capacity(protocols.len());
    for protocol in protocols {
        if !unique_protocols.iter().any(|(name, _)| **name == *protocol.name) {
            unique_protocols
                .push((protocol.name.as_str().into(), Bytes::copy_from_slice(&protocol.metadata)));
        }
    }
    unique_protocols
}

/// Converts a name to the string type of the protocol messages.
pub(crate) fn to_str_bytes(name: &str) -> StrBytes {
    StrBytes::from_string(name.to_owned())
}
