//! `/health/safe-to-stop`: whether stopping this node now would cost a Raft group its majority. Runs on the endpoint's threads.
//!
//! Invariant: only a group that other nodes' faults have weakened counts, so the response is 200 in a healthy cluster.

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

/// What another voter can do for a majority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Support {
    Absent,
    /// It may count only while this node runs, as behind a cut link, or only until records arrive.
    Doubtful,
    Reliable,
}

fn reasons(snapshot: &Snapshot, is_reachable: impl Fn(NodeId) -> bool) -> Vec<String> {
    let support = |node| match is_reachable(node) && !snapshot.fenced.contains(&node) {
        true if snapshot.is_unreliable(node) => Support::Doubtful,
        true => Support::Reliable,
        false => Support::Absent,
    };
    let partitions = snapshot.topics.values().flat_map(|topic| &topic.partitions);
    let count = partitions.filter(|partition| is_needed_by(partition, snapshot.node, support)).count();
    let mut reasons = Vec::new();
    if is_deciding(snapshot.node, &Vec::from_iter(snapshot.voters()), support) {
        reasons.push(
            "the metadata quorum could lose its majority, because other voters are down or impaired"
                .to_owned(),
        );
    }
    if count > 0 {
        reasons.push(format!("{count} partitions could lose their majority, because other replicas are down, out of sync or impaired"));
    }
    reasons
}

/// During a reassignment, the voters may be the earlier replicas, the target, or both. A new replica votes only once it has caught
/// up, so its lag is no fault.
fn is_needed_by(partition: &PartitionView, node: NodeId, support: impl Fn(NodeId) -> Support) -> bool {
    let is_current = |other| {
        partition.in_sync.contains(&other) || partition.adding.iter().any(|replica| replica.node == other)
    };
    let support = |other| if is_current(other) { support(other) } else { Support::Absent };
    partition.in_sync.contains(&node)
        && [&[][..], &partition.adding, &partition.removing].into_iter().any(|excluded| {
            let voters = partition.replicas.iter().filter(|replica| !excluded.contains(replica));
            is_deciding(node, &Vec::from_iter(voters.map(|replica| replica.node)), support)
        })
}

/// Returns whether the voters have a majority with `node`, and no reliable one without it. One or two voters always need it, so
/// waiting would not help them.
fn is_deciding(node: NodeId, voters: &[NodeId], support: impl Fn(NodeId) -> Support) -> bool {
    let count = |least| voters.iter().filter(|voter| **voter != node && support(**voter) >= least).count();
    let half = voters.len() / 2;
    voters.len() > 2
        && voters.contains(&node)
        && count(Support::Doubtful) >= half
        && count(Support::Reliable) <= half
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_wal::types::{PeerId, RaftGroupId, RaftIndex};

    use super::Support::{Absent, Doubtful, Reliable};
    use super::*;
    use crate::metadata::command::Replica;

    #[test]
    fn a_node_decides_if_it_completes_a_majority_that_could_do_without_it() {
        for (others, expected) in [
            (&[][..], false),
            (&[Reliable], false),
            (&[Reliable, Reliable], false),
            (&[Reliable, Absent], true),
            (&[Reliable, Doubtful], true),
            (&[Doubtful, Doubtful], true),
            (&[Absent, Absent], false),
            (&[Reliable, Reliable, Absent], true),
            (&[Reliable, Reliable, Reliable, Absent], false),
            (&[Reliable, Reliable, Doubtful, Absent], true),
        ] {
            let voters = Vec::from_iter((0..=others.len() as i32).map(NodeId));
            let support = |voter: NodeId| *others.get(voter.0 as usize).unwrap_or(&Reliable);
            assert_eq!(
                is_deciding(voters[others.len()], &voters, support),
                expected,
                "{} voters",
                voters.len()
            );
            assert!(!is_deciding(NodeId(9), &voters, support), "node 9 does not vote");
        }
    }

    #[test]
    fn a_move_needs_the_node_only_while_other_nodes_are_down() {
        let on = |nodes: &[i32]| -> Arc<[Replica]> {
            nodes.iter().map(|node| Replica { node: NodeId(*node), peer: PeerId(1) }).collect()
        };
        for (adding, removing, down, expected) in [
            (&[4][..], &[3][..], &[][..], false),
            (&[4], &[3], &[2], true),
            (&[4, 5, 6], &[1, 2, 3], &[], false),
            (&[4, 5, 6], &[1, 2, 3], &[4, 5], true),
        ] {
            let partition = PartitionView {
                group: RaftGroupId(1),
                replicas: on(&[&[1, 2, 3], adding].concat()),
                adding: on(adding),
                removing: on(removing),
                base_index: RaftIndex(0),
                base: on(&[1, 2, 3]),
                leader: None,
                in_sync: [1, 2, 3].map(NodeId).into(),
            };
            let support = |node: NodeId| if down.contains(&node.0) { Absent } else { Reliable };
            assert_eq!(is_needed_by(&partition, NodeId(1), support), expected, "{adding:?}, {down:?} down");
        }
    }
}
