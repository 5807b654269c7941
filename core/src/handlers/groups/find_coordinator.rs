//! FindCoordinator, versions 0 to 6. The coordinator is the leader of the group's `__consumer_offsets`
//! partition, or of the transactional id's `__transaction_state` partition.

use std::collections::{BTreeMap, BTreeSet};

use chronik_wal::types::NodeId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;

use crate::handlers::cluster::leader_check::LEADERS_MAX;
use crate::metadata::names::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use crate::metadata::snapshot::{Leader, Snapshot};

/// Key type of a group.
const KEY_TYPE_GROUP: i8 = 0;
/// Key type of a transactional id.
const KEY_TYPE_TRANSACTION: i8 = 1;

/// A FindCoordinator response, and the internal topic that must be created first, if any.
#[derive(Clone, Debug, PartialEq)]
pub struct FindCoordinatorReply {
    /// The response. If the topic is missing, it has COORDINATOR_NOT_AVAILABLE, which clients retry.
    pub response: FindCoordinatorResponse,
    /// The missing internal topic. The caller asks the controller to create it, then either rebuilds the
    /// response or sends this one.
    pub needs_topic: Option<&'static str>,
}

/// Returns the internal topic whose leaders are the coordinators for this key type.
fn topic_of(key_type: i8) -> Option<&'static str> {
    match key_type {
        KEY_TYPE_GROUP => Some(CONSUMER_OFFSETS),
        KEY_TYPE_TRANSACTION => Some(TRANSACTION_STATE),
        _ => None,
    }
}

fn leader_of(snapshot: &Snapshot, key: &str, key_type: i8) -> Option<Leader> {
    let (_, view) = snapshot.coordinator_partition(topic_of(key_type)?, key)?;
    snapshot.acting_leader(view)
}

/// Returns the coordinators for the first `LEADERS_MAX` keys in the request.
#[must_use]
pub fn leaders(snapshot: &Snapshot, request: &FindCoordinatorRequest, version: i16) -> Vec<Leader> {
    let keys = match version {
        0..=3 => std::slice::from_ref(&request.key),
        _ => &request.coordinator_keys,
    };
    let key_type = if version == 0 { KEY_TYPE_GROUP } else { request.key_type };
    let leader = |key: &StrBytes| leader_of(snapshot, key, key_type);
    keys.iter().take(LEADERS_MAX).filter_map(leader).collect()
}

/// Handles a FindCoordinator request received on `listener`. `unreachable_nodes` holds the nodes that were just found to
/// be unreachable, which are never returned as coordinators.
#[must_use]
pub fn find_coordinator(
    snapshot: &Snapshot,
    request: &FindCoordinatorRequest,
    version: i16,
    listener: &str,
    unreachable_nodes: &BTreeSet<NodeId>,
) -> FindCoordinatorReply {
    let coordinator =
        |key: &StrBytes, key_type| coordinator(snapshot, key, key_type, listener, unreachable_nodes);
    let key_type = if version == 0 { KEY_TYPE_GROUP } else { request.key_type };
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
            // A repeated key gets one entry, since it has one coordinator. This also keeps the response small
            // for a request full of empty keys.
            let keys: BTreeMap<&str, &StrBytes> =
                request.coordinator_keys.iter().map(|key| (&**key, key)).collect();
            let found = keys.values().map(|key| coordinator(key, key_type));
            FindCoordinatorResponse::default().with_coordinators(found.collect())
        }
    };
    FindCoordinatorReply { response, needs_topic }
}

fn coordinator(
    snapshot: &Snapshot,
    key: &StrBytes,
    key_type: i8,
    listener: &str,
    unreachable_nodes: &BTreeSet<NodeId>,
) -> Coordinator {
    let error_row = |code: ResponseError, message: &'static str| {
        Coordinator::default()
            .with_key(key.clone())
            .with_node_id(BrokerId(-1))
            .with_port(-1)
            .with_error_code(code.code())
            .with_error_message(Some(StrBytes::from_static_str(message)))
    };
    match key_type {
        KEY_TYPE_GROUP | KEY_TYPE_TRANSACTION => {}
        // Clients do not retry INVALID_REQUEST; they immediately show this message to the user.
        2 => {
            return error_row(
                ResponseError::InvalidRequest,
                "Share coordinators are internal to the cluster and cannot be looked up by clients.",
            );
        }
        _ => return error_row(ResponseError::InvalidRequest, "Unknown coordinator type."),
    }
    let leader =
        leader_of(snapshot, key, key_type).filter(|leader| !unreachable_nodes.contains(&leader.node));
    let reachable = leader.and_then(|leader| Some((leader.node, snapshot.endpoint(leader.node, listener)?)));
    match reachable {
        None => error_row(ResponseError::CoordinatorNotAvailable, "The coordinator is not available."),
        Some((node, endpoint)) => Coordinator::default()
            .with_key(key.clone())
            .with_node_id(BrokerId(node.0))
            .with_host(StrBytes::from_string(endpoint.host.clone()))
            .with_port(i32::from(endpoint.port))
            .with_error_message(None),
    }
}
