//! Decides whether a partition needs a recovery, and from which copy it continues. Pure.
//!
//! Invariant (core/docs/safety.md, rule 27): a partition is recovered only if every replica that is up has described
//! itself, and those replicas cannot elect a leader.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use chronik_wal_format::types::{NodeId, PeerId, RaftIndex};

use super::{Recovery, ReplicaReport, ReplicaReports, ReplicaStatus, TERM_INCREASE, is_replaced};
use crate::command::Replica;
use crate::state::Partition;

/// What is known about a partition's replicas.
pub(crate) struct Evidence<'a> {
    pub(crate) partition: &'a Partition,
    /// Its replicas, and the survivors that an earlier recovery has kept.
    pub(crate) copies: Vec<Replica>,
    /// The nodes whose registered directories may have a copy.
    pub(crate) holders: BTreeSet<NodeId>,
    pub(crate) live_nodes: &'a BTreeSet<NodeId>,
    pub(crate) dead_nodes: &'a BTreeSet<NodeId>,
    pub(crate) reports: &'a ReplicaReports,
    /// An earlier recovery whose replica does not lead yet.
    pub(crate) awaited: Option<&'a Recovery>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Selection<'a> {
    NotNeeded,
    Blocked(String),
    Copy(NodeId, &'a ReplicaReport),
    /// The partition has a majority, but this replica waits for older records from these dead nodes.
    Repaired(NodeId, &'a ReplicaReport, Vec<NodeId>),
    /// The only copy is corrupt.
    Corrupt(NodeId),
    /// No record survives. A node may have an empty replica.
    NoCopy(Option<(NodeId, &'a ReplicaReport)>),
}

pub(crate) fn select<'a>(evidence: &Evidence<'a>) -> Selection<'a> {
    let Evidence { partition, copies, holders, live_nodes, dead_nodes, reports, awaited } = evidence;
    let (mut intact, mut corrupt, mut silent) = (Vec::new(), Vec::new(), None);
    for node in holders.intersection(live_nodes).copied() {
        match reports.get(&(partition.group, node)) {
            Some(ReplicaStatus::Intact(report)) if copies.iter().any(|one| one.peer == report.peer) => {
                silent = report.has_changed.then_some(node).or(silent);
                intact.push((node, report))
            }
            Some(ReplicaStatus::Absent) if is_starting_empty(evidence, node) => silent = Some(node),
            Some(ReplicaStatus::Absent) => {}
            Some(ReplicaStatus::Corrupt) => corrupt.push(node),
            // The node's metadata is behind if it reports a replica that is no longer assigned.
            Some(ReplicaStatus::Intact(_)) | None => silent = Some(node),
        }
    }
    let will_lead = match awaited {
        Some(recovery) => {
            let is_recovered =
                |one: &ReplicaReport| one.peer == recovery.peer || Some(one.peer) == recovery.source;
            intact.iter().any(|(_, report)| is_recovered(report))
                && partition.target().iter().all(|replica| replica.peer == recovery.peer)
        }
        None => {
            let mut members = intact.clone();
            members.retain(|(_, report)| partition.replicas.iter().any(|one| one.peer == report.peer));
            members.iter().any(|(_, candidate)| candidate.leads || can_be_elected(candidate, &members))
        }
    };
    if will_lead {
        let awaits_dead_node = |(node, report): (NodeId, &'a ReplicaReport)| {
            let is_dead = |other: &&NodeId| {
                dead_nodes.contains(other) && holders.contains(other) && !live_nodes.contains(other)
            };
            let dead = Vec::from_iter(report.awaited_nodes.iter().filter(is_dead).copied());
            (!dead.is_empty()).then_some(Selection::Repaired(node, report, dead))
        };
        intact.sort_by_key(|(_, report)| report.start_offset);
        return intact.into_iter().find_map(awaits_dead_node).unwrap_or(Selection::NotNeeded);
    }
    if let Some(node) = silent {
        return Selection::Blocked(format!(
            "node {node} is up, but its replica is changing, or the node has not described it: try again, or upgrade that node"
        ));
    }
    // A new replica may not have caught up with its log start. It would hide the records that follow its end.
    intact.retain(|(_, report)| report.start_offset <= report.end_offset);
    let best =
        intact.iter().copied().max_by_key(|(node, one)| (one.last_entry, Reverse((one.start_offset, *node))));
    let copy = best.filter(|(_, report)| report.last_entry.1 > RaftIndex(0));
    let down = holders.difference(live_nodes).find(|node| !dead_nodes.contains(node));
    match (copy, down, &corrupt[..]) {
        (_, Some(node), _) if copy.is_none() || !dead_nodes.is_empty() => Selection::Blocked(format!(
            "node {node} is down and has a replica: start it, or name it in --dead-nodes if it is permanently lost"
        )),
        (Some((node, report)), ..) => Selection::Copy(node, report),
        (None, _, [node]) if !dead_nodes.is_empty() => Selection::Corrupt(*node),
        (None, _, [_, ..]) => Selection::Blocked(
            "every surviving copy is corrupt: put its files back, or leave only the node with the best copy running, and \
             name the other replicas' nodes in --dead-nodes, with --topic. If that leaves no majority of the voters, use \
             `cluster recover --unsafe`"
                .to_owned(),
        ),
        (None, _, []) => Selection::NoCopy(best),
    }
}

/// Returns whether a node is about to create a replica that needs no copy to accept records: a first replica of a new partition,
/// or the one with which a recovery starts the partition empty.
fn is_starting_empty(evidence: &Evidence<'_>, node: NodeId) -> bool {
    let is_current = |replica: Replica| {
        replica.node == node && evidence.copies.contains(&replica) && !is_replaced(replica, &evidence.copies)
    };
    match evidence.awaited {
        Some(recovery) => recovery.source.is_none() && is_current(Replica { node, peer: recovery.peer }),
        None => evidence.partition.base().into_iter().any(is_current),
    }
}

/// Returns the replicas that are up and have intact records, all of which belong to the history of the `chosen` one. If an
/// earlier recovery lies between the two, that is known only of its survivors.
pub(crate) fn survivors(evidence: &Evidence<'_>, chosen: PeerId) -> Vec<Replica> {
    let report_of = |replica: &Replica| match evidence.reports.get(&(evidence.partition.group, replica.node))
    {
        Some(ReplicaStatus::Intact(report)) if report.peer == replica.peer => Some(report),
        _ => None,
    };
    let chosen_report = evidence.copies.iter().filter(|one| one.peer == chosen).find_map(report_of);
    let chosen_term = chosen_report.map(|report| report.last_entry.0);
    let earlier = evidence.awaited.filter(|earlier| earlier.peer == chosen);
    let survives = |replica: &Replica| {
        report_of(replica).is_some_and(|report| {
            let has_same_history = chosen_term
                .is_none_or(|term| term.0 < report.last_entry.0.0 + TERM_INCREASE)
                || earlier.is_some_and(|earlier| earlier.survivors.contains(replica));
            has_same_history && report.start_offset < report.end_offset
        })
    };
    evidence.copies.iter().copied().filter(survives).collect()
}

/// A replica votes only for a candidate whose log is at least as complete as its own.
fn can_be_elected(candidate: &ReplicaReport, intact: &[(NodeId, &ReplicaReport)]) -> bool {
    let has_majority = |voters: &[PeerId]| {
        let is_supporter =
            |one: &ReplicaReport| voters.contains(&one.peer) && one.last_entry <= candidate.last_entry;
        2 * intact.iter().filter(|(_, one)| is_supporter(one)).count() > voters.len()
    };
    let ReplicaReport { peer, voters, outgoing_voters, .. } = candidate;
    (voters.contains(peer) || outgoing_voters.contains(peer))
        && has_majority(voters)
        && (outgoing_voters.is_empty() || has_majority(outgoing_voters))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joint_configuration_needs_a_majority_of_the_old_and_of_the_new_voters() {
        let (voters, outgoing_voters) = ([1, 2, 4].map(PeerId).to_vec(), [1, 2, 3].map(PeerId).to_vec());
        let joint = ReplicaReport { voters, outgoing_voters, ..ReplicaReport::default() };
        for (up, has_leader) in [(&[1, 2][..], true), (&[3, 1, 4], true), (&[1, 4], false), (&[1, 3], false)]
        {
            let reports =
                Vec::from_iter(up.iter().map(|id| ReplicaReport { peer: PeerId(*id), ..joint.clone() }));
            let intact = Vec::from_iter(reports.iter().map(|report| (NodeId(0), report)));
            assert_eq!(can_be_elected(&reports[0], &intact), has_leader, "{up:?}");
        }
    }
}
