//! Adds the health conditions that the nodes report to the result of `cluster health`.

use chronik_core_health::{Condition, Conditions, Kind, Severity};
use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::client::Client;
use chronik_net_codec::{ApiKey, tags};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use serde::Deserialize;

use super::Responses;
use crate::cluster::view::{Partition, View};

/// Maximum number of partitions that a node names in a condition.
const NAMED_MAX: usize = 10;

/// The faults for which a node gives its leaderships away. Only the first also keeps it from taking replicas.
const IMPAIRMENTS: [(Kind, &str); 4] = [
    (Kind::DiskFull, "has a full disk"),
    (Kind::DiskStalled, "has a disk that hangs"),
    (Kind::DiskSlow, "has a slow disk"),
    (Kind::PartialNetwork, "cannot reach all other nodes"),
];

/// The part of a node's report that is needed here. An older node leaves it out.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Report {
    node: Option<i32>,
    conditions: Conditions,
}

/// The conditions of each node that responds to Metadata requests, or the reason why it did not report them.
pub(in crate::cluster) type NodeConditions = Vec<(i32, Result<Conditions, String>)>;

pub(in crate::cluster) fn read(
    view: &View,
    responses: &Responses,
    access: &ConnectionSettings,
) -> NodeConditions {
    if view.is_denied {
        return Vec::new();
    }
    let check_sender = |id: i32, report: Report| match report.node.filter(|sender| *sender != id) {
        None => Ok(report.conditions),
        Some(sender) => Err(format!(
            "its advertised address {} leads to node {sender}, so clients cannot reach it; correct that address or its forwarding",
            view.nodes[&id].address
        )),
    };
    let reports = super::query_in_parallel(&super::only_responding(view, responses), None, |node| {
        query(&node.address, access)
    });
    reports.into_iter().map(|(id, report)| (id, report.and_then(|report| check_sender(id, report)))).collect()
}

/// Returns whether a node reports partitions that are offline. An election or a move is not reported.
pub(super) fn reports_offline_partitions(address: &str, access: &ConnectionSettings) -> bool {
    let is_offline = |one: &Condition| one.is(Kind::PartitionsOffline) || one.is(Kind::ReplicaCorrupt);
    query(address, access).is_ok_and(|report| report.conditions.iter().any(is_offline))
}

/// Why a node should get no replica or no leadership.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster) struct Unfitness {
    pub(in crate::cluster) kind: Kind,
    /// A phrase that follows "node N".
    pub(in crate::cluster) reason: &'static str,
}

/// Returns the nodes other than `skipped` that should get no replica.
pub(in crate::cluster) fn unfit_nodes(
    view: &View,
    skipped: Option<i32>,
    access: &ConnectionSettings,
) -> Vec<(i32, Unfitness)> {
    nodes_with_faults(view, skipped, access, &IMPAIRMENTS[..1])
}

/// Returns the nodes that would refuse a leadership or give it back, each with the reason.
pub(in crate::cluster) fn unfit_leaders(
    view: &View,
    access: &ConnectionSettings,
) -> Vec<(i32, &'static str)> {
    nodes_with_faults(view, None, access, &IMPAIRMENTS)
        .into_iter()
        .map(|(id, fault)| (id, fault.reason))
        .collect()
}

/// Returns the nodes that have one of these faults or lack the object store.
fn nodes_with_faults(
    view: &View,
    skipped: Option<i32>,
    access: &ConnectionSettings,
    faults: &[(Kind, &'static str)],
) -> Vec<(i32, Unfitness)> {
    let reports = super::query_in_parallel(view, skipped, |node| {
        query(&node.address, access).unwrap_or_default().conditions
    });
    // If no node finds the store, there is no better choice.
    let is_store_found = reports.values().any(|found| !found.iter().any(lacks_store));
    let reason = |id: i32, found: &Conditions| {
        let has = |kind: Kind| found.iter().any(|one| one.is(kind) && one.node == id);
        if let Some(&(kind, reason)) = faults.iter().find(|(kind, _)| has(*kind)) {
            return Some(Unfitness { kind, reason });
        }
        (is_store_found && found.iter().any(lacks_store)).then_some(Unfitness {
            kind: Kind::StoreMissing,
            reason: "does not find the cluster's object store",
        })
    };
    reports.iter().filter_map(|(id, found)| Some((*id, reason(*id, found)?))).collect()
}

/// Returns whether a node has no object store, a wrong one or no access to it.
fn lacks_store(condition: &Condition) -> bool {
    let causes = ["identity object is not in the store", "has no store.url", "cannot access the store"];
    condition.is(Kind::StoreMissing)
        || condition.is(Kind::StoreProblem) && causes.iter().any(|cause| condition.cause.contains(cause))
}

fn query(address: &str, access: &ConnectionSettings) -> Result<Report, String> {
    let request = DescribeLogDirsRequest::default()
        .with_topics(Some(Vec::new()))
        .with_unknown_tagged_field(tags::ACTIVITY, bytes::Bytes::new());
    let response: Option<DescribeLogDirsResponse> =
        Client::send_to_node(address, access, ApiKey::DescribeLogDirs, &request)
            .map_err(|error| error.to_string())?;
    let Some(json) = response.and_then(|mut response| response.unknown_tagged_fields.remove(&tags::ACTIVITY))
    else {
        return Ok(Report::default());
    };
    serde_json::from_slice(&json).map_err(|error| error.to_string())
}

/// Returns whether a majority of the nodes has reported its conditions, without `no_controller`.
pub(super) fn majority_has_controller(view: &View, node_conditions: &NodeConditions) -> bool {
    let has_controller = |conditions: &&Conditions| !conditions.iter().any(|one| one.is(Kind::NoController));
    2 * node_conditions.iter().flat_map(|(_, conditions)| conditions).filter(has_controller).count()
        > view.nodes.len()
}

/// Returns a line for each fault that the cluster's metadata does not already show.
pub(super) fn problems(view: &View, node_conditions: &NodeConditions) -> Vec<String> {
    let offline: std::collections::BTreeSet<String> = view.offline().map(Partition::name).collect();
    let is_visible_in_metadata = |condition: &Condition| {
        condition.is(Kind::NoController) && view.quorum_error.is_some()
            || condition.is(Kind::PartitionsOffline)
                // The other causes say more than the metadata does.
                && condition.cause.contains("have no leader")
                && !offline.is_empty()
                && condition.partitions.iter().all(|name| offline.contains(name))
            || condition.is(Kind::UnderReplicated)
                && (view.under_replicated().next().is_some() || is_explained_by_moves(view, condition))
            || condition.is(Kind::NodeUnreachable)
                && view.nodes.get(&condition.node).is_none_or(|node| !node.is_up)
    };
    let mut problems = Vec::new();
    for (node, conditions) in node_conditions {
        match conditions {
            Ok(conditions) => {
                let faults = conditions
                    .iter()
                    .filter(|one| one.severity > Severity::Warning && !is_visible_in_metadata(one));
                problems.extend(faults.map(|condition| format!("node {node} reports: {condition}")));
            }
            Err(error) => problems.push(format!("node {node} did not report its health conditions: {error}")),
        }
    }
    problems
}

/// Returns whether the replicas that an older node counts as missing may all be those of moves. The view cannot tell for a
/// partition that the condition does not name, because the user may not be allowed to describe it.
fn is_explained_by_moves(view: &View, condition: &Condition) -> bool {
    // A move whose replicas are all in sync, as while it only removes some, explains nothing.
    let led = view.reassigning().filter(|one| one.leader == Some(condition.node));
    let led_count = led.filter(|one| one.replicas.iter().any(|node| !one.in_sync.contains(node))).count();
    // A list that is neither complete nor full has lost the names of hidden partitions.
    let named_count = condition.partitions.len();
    view.reassigning().next().is_some()
        && (condition.count <= named_count || named_count >= NAMED_MAX && condition.count <= led_count)
}

/// Returns the warnings that the command does not find by itself.
pub(in crate::cluster) fn warnings(node_conditions: &NodeConditions) -> impl Iterator<Item = String> {
    let kinds = [
        Kind::BalancerProblem,
        Kind::RegistryProblem,
        Kind::QuorumAtRisk,
        Kind::MoveStalled,
        Kind::CatchUpThrottled,
        Kind::PeerConnectionsLow,
    ];
    let all = node_conditions.iter().flat_map(|(_, conditions)| conditions).flat_map(Conditions::iter);
    std::collections::BTreeSet::from_iter(
        all.filter(|one| kinds.into_iter().any(|kind| one.is(kind))).map(Condition::to_string),
    )
    .into_iter()
}
