//! `/health/safe-to-stop`: whether stopping this node now would cost a Raft group its majority. Runs on the endpoint's threads.
//!
//! Invariant: only a group that other nodes' absence has weakened counts, so the response is 200 once they are back in sync.

use std::time::Duration;

use chronik_net_client::client::Deadline;
use chronik_wal::types::NodeId;
use serde_json::json;

use super::inspect::inspect;
use super::request::{GetRequest, Response};
use super::{State, cluster};
use crate::metadata::snapshot::{PartitionView, Snapshot};
use crate::shard::report::ReportScope;

pub(super) const PATH: &str = "/health/safe-to-stop";

const WAIT_S_MAX: u64 = 3_600;

pub(super) fn respond(state: &State, request: &GetRequest) -> Response {
    let Some(wait_s) =
        request.parameter("wait_s").map_or(Some(0), |text| text.parse().ok()).filter(|s| *s <= WAIT_S_MAX)
    else {
        return Response::error(400, &format!("wait_s must be a number of seconds from 0 to {WAIT_S_MAX}"));
    };
    let deadline = Deadline::after(Duration::from_secs(wait_s));
    let mut reasons = find_reasons(state);
    while !reasons.is_empty() && deadline.wait_for_next_poll() {
        reasons = find_reasons(state);
    }
    let (code, status) = if reasons.is_empty() { (200, "ok") } else { (503, "failing") };
    Response::json(code, &json!({ "status": status, "safe_to_stop": reasons.is_empty(), "reasons": reasons }))
}

fn find_reasons(state: &State) -> Vec<String> {
    let Some(view) = state.view.get().filter(|_| !state.is_stopping()) else { return Vec::new() };
    let replies = inspect(view, &ReportScope::default());
    let Some(metadata) = cluster::metadata_report(&replies) else {
        return vec![
            "shard 0 did not respond within a second, so the state of the other nodes is unknown".to_owned(),
        ];
    };
    reasons(&view.snapshot.load(), |node| metadata.nodes_up.contains(&node))
}

fn reasons(snapshot: &Snapshot, is_reachable: impl Fn(NodeId) -> bool) -> Vec<String> {
    let is_up = |node| is_reachable(node) && !snapshot.fenced.contains(&node);
    let partitions = snapshot.topics.values().flat_map(|topic| &topic.partitions);
    let count = partitions.filter(|partition| is_needed_by(partition, snapshot.node, is_up)).count();
    let mut reasons = Vec::new();
    if is_deciding(snapshot.node, &Vec::from_iter(snapshot.voters()), is_up) {
        reasons.push("the metadata quorum would lose its majority, because other voters are down".to_owned());
    }
    if count > 0 {
        reasons.push(format!(
            "{count} partitions would lose their majority, because other replicas are down or out of sync"
        ));
    }
    reasons
}

/// During a reassignment, the voters may be the earlier replicas or the target.
fn is_needed_by(partition: &PartitionView, node: NodeId, is_up: impl Fn(NodeId) -> bool) -> bool {
    let is_in_sync = |other| is_up(other) && partition.in_sync.contains(&other);
    partition.in_sync.contains(&node)
        && [&partition.adding, &partition.removing].into_iter().any(|excluded| {
            let voters = partition.replicas.iter().filter(|replica| !excluded.contains(replica));
            is_deciding(node, &Vec::from_iter(voters.map(|replica| replica.node)), is_in_sync)
        })
}

/// Returns whether the voters have a majority only with `node`. One or two voters always need it, so waiting would not help them.
fn is_deciding(node: NodeId, voters: &[NodeId], is_available: impl Fn(NodeId) -> bool) -> bool {
    let other_count = voters.iter().filter(|voter| **voter != node && is_available(**voter)).count();
    voters.len() > 2 && voters.contains(&node) && other_count == voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_decides_only_if_it_completes_a_majority_that_could_do_without_it() {
        // The number of voters, and the numbers of other available ones with which node 1 is needed.
        for (voter_count, expected) in [(1, &[][..]), (2, &[]), (3, &[1]), (4, &[2]), (5, &[2])] {
            let voters = Vec::from_iter((1..=voter_count).map(NodeId));
            let is_needed =
                |node, others: i32| is_deciding(NodeId(node), &voters, |voter| voter.0 <= others + 1);
            assert_eq!(Vec::from_iter((0..voter_count).filter(|others| is_needed(1, *others))), expected);
            assert!(!(0..voter_count).any(|others| is_needed(9, others)), "node 9 does not vote");
        }
    }
}
