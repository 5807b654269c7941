//! FindCoordinator 0 to 6, and which partition of `__consumer_offsets` a group belongs to, or of
//! `__transaction_state` a transactional id.

use std::collections::{BTreeMap, BTreeSet};

use chronik_wal::types::NodeId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;

use super::settle::LEADERS_MAX;
use crate::metadata::names::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use crate::metadata::snapshot::{Leader, Snapshot};

/// Key type of a group.
const GROUP: i8 = 0;
/// Key type of a transactional id.
const TRANSACTION: i8 = 1;

/// An answer, and whether it waits for a topic.
#[derive(Clone, Debug, PartialEq)]
pub struct FindCoordinatorAnswer {
    /// What to send; COORDINATOR_NOT_AVAILABLE, which clients retry, where the topic is missing.
    pub response: FindCoordinatorResponse,
    /// This topic does not exist: have the controller make it, then answer anew or send this.
    pub needs_topic: Option<&'static str>,
}

/// The topic whose leaders coordinate what keys of this type name.
fn topic_of(key_type: i8) -> Option<&'static str> {
    match key_type {
        GROUP => Some(CONSUMER_OFFSETS),
        TRANSACTION => Some(TRANSACTION_STATE),
        _ => None,
    }
}

fn leader_of(snapshot: &Snapshot, key: &str, key_type: i8) -> Option<Leader> {
    snapshot.coordinator_partition(topic_of(key_type)?, key)?.1.leader
}

/// The leaders that are the coordinators of what a request names, the first few of them.
#[must_use]
pub fn leaders(snapshot: &Snapshot, request: &FindCoordinatorRequest, version: i16) -> Vec<Leader> {
    let keys = match version {
        0..=3 => std::slice::from_ref(&request.key),
        _ => &request.coordinator_keys,
    };
    let key_type = if version == 0 { GROUP } else { request.key_type };
    let leader = |key: &StrBytes| leader_of(snapshot, key, key_type);
    keys.iter().take(LEADERS_MAX).filter_map(leader).collect()
}

/// Answers a FindCoordinator request of this version that came in on this listener. Nodes that are `lost`
/// coordinate nothing.
#[must_use]
pub fn find_coordinator(
    snapshot: &Snapshot,
    request: &FindCoordinatorRequest,
    version: i16,
    listener: &str,
    lost: &BTreeSet<NodeId>,
) -> FindCoordinatorAnswer {
    let coordinator = |key: &StrBytes, key_type| coordinator(snapshot, key, key_type, listener, lost);
    let key_type = if version == 0 { GROUP } else { request.key_type };
    let needs_topic = topic_of(key_type).filter(|topic| snapshot.topic(topic).is_none());
    let response = match version {
        0..=3 => {
            let found = coordinator(&request.key, key_type);
            FindCoordinatorResponse::default()
                .with_error_code(found.error_code)
                .with_error_message(found.error_message)
                .with_node_id(found.node_id)
                .with_host(found.host)
                .with_port(found.port)
        }
        _ => {
            // A key named twice is answered once, as its coordinator is one: and a frame of empty keys stays
            // small.
            let keys: BTreeMap<&str, &StrBytes> =
                request.coordinator_keys.iter().map(|key| (&**key, key)).collect();
            let found = keys.values().map(|key| coordinator(key, key_type));
            FindCoordinatorResponse::default().with_coordinators(found.collect())
        }
    };
    FindCoordinatorAnswer { response, needs_topic }
}

fn coordinator(
    snapshot: &Snapshot,
    key: &StrBytes,
    key_type: i8,
    listener: &str,
    lost: &BTreeSet<NodeId>,
) -> Coordinator {
    let failed = |code: ResponseError, message: &'static str| {
        Coordinator::default()
            .with_key(key.clone())
            .with_node_id(BrokerId(-1))
            .with_port(-1)
            .with_error_code(code.code())
            .with_error_message(Some(StrBytes::from_static_str(message)))
    };
    match key_type {
        GROUP | TRANSACTION => {}
        // INVALID_REQUEST is what clients do not retry: they tell their user at once, with this text.
        2 => return failed(ResponseError::InvalidRequest, "Only nodes talk to share coordinators."),
        _ => return failed(ResponseError::InvalidRequest, "Unknown coordinator type."),
    }
    let leader = leader_of(snapshot, key, key_type).filter(|leader| !lost.contains(&leader.node));
    let reachable = leader.and_then(|leader| Some((leader.node, snapshot.endpoint(leader.node, listener)?)));
    match reachable {
        None => failed(ResponseError::CoordinatorNotAvailable, "The coordinator is not available."),
        Some((node, endpoint)) => Coordinator::default()
            .with_key(key.clone())
            .with_node_id(BrokerId(node.0))
            .with_host(StrBytes::from_string(endpoint.host.clone()))
            .with_port(i32::from(endpoint.port))
            .with_error_message(None),
    }
}
