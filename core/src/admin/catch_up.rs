//! Decides whether a node's replicas have caught up since it started, which a rolling restart must wait for. Pure.
//!
//! Invariants: a replica that has been in sync is not checked again, so a later lag or election cannot take every node out
//! of service. A replica is skipped only while its partition lacks a majority.

use std::collections::BTreeSet;

use chronik_wal::types::{NodeId, RaftGroupId};

use crate::metadata::snapshot::{PartitionView, Snapshot};

/// Time after its start within which a node notices that other nodes reach a node that it cannot.
pub(super) const PARTIAL_NETWORK_DETECTION_MS: u64 = 12_000;

/// The state of one of this node's replicas.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalReplica {
    group: RaftGroupId,
    /// Whether this node reaches a majority of the partition's nodes. Without one, the replica cannot catch up.
    has_majority: bool,
    is_behind: bool,
}

/// Returns the state of every replica on this node.
pub(super) fn local_replicas(snapshot: &Snapshot) -> Vec<LocalReplica> {
    let partitions = snapshot.topics.values().flat_map(|topic| &topic.partitions);
    let state = |partition: &PartitionView| LocalReplica {
        group: partition.group,
        has_majority: may_have_majority(partition, |node| !snapshot.fenced.contains(&node)),
        is_behind: is_behind(snapshot.node, partition),
    };
    partitions.filter(|partition| partition.replica_on(snapshot.node).is_some()).map(state).collect()
}

/// During a reassignment, the voters may be the earlier replicas, the target, or both.
fn may_have_majority(partition: &PartitionView, is_up: impl Fn(NodeId) -> bool) -> bool {
    [&[][..], &partition.adding, &partition.removing].iter().any(|excluded| {
        let voters = || partition.replicas.iter().filter(|replica| !excluded.contains(replica));
        2 * voters().filter(|replica| is_up(replica.node)).count() > voters().count()
    })
}

/// Whether the node's replica is outside the ISR, or is still replacing a lost replica. A replica that a reassignment adds
/// does not count: its shard reports it once it is a voter. One that it removes does, because it is a voter until then.
fn is_behind(node: NodeId, partition: &PartitionView) -> bool {
    let [is_joining, is_leaving] = [&partition.adding, &partition.removing]
        .map(|replicas| replicas.iter().any(|replica| replica.node == node));
    match is_joining {
        true => is_leaving,
        false => partition.leader.is_none() || !partition.in_sync.contains(&node),
    }
}

/// The replicas that have yet to catch up.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The replicas that were skipped when all others had caught up. `None` until then.
    skipped: Option<BTreeSet<RaftGroupId>>,
}

impl CatchUp {
    /// Returns whether no further check is needed.
    pub(super) fn is_complete(&self) -> bool {
        self.skipped.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// Returns the number of replicas to wait for. `leaderless_count` replicas have had no contact from a leader, so their
    /// ISR may be outdated. `are_peers_down` says that the nodes which this one cannot reach are down, not just cut off from it.
    pub(super) fn update(
        &mut self,
        replicas: &[LocalReplica],
        leaderless_count: usize,
        are_peers_down: bool,
    ) -> usize {
        let is_skipped = |replica: &&LocalReplica| !replica.has_majority && are_peers_down;
        let is_awaited = |replica: &&LocalReplica| replica.is_behind && !is_skipped(replica);
        let Some(skipped) = &mut self.skipped else {
            let skipped =
                BTreeSet::from_iter(replicas.iter().filter(is_skipped).map(|replica| replica.group));
            let count = replicas
                .iter()
                .filter(is_awaited)
                .count()
                .max(leaderless_count.saturating_sub(skipped.len()));
            self.skipped = (count == 0).then_some(skipped);
            return count;
        };
        let pending = replicas
            .iter()
            .filter(|one| skipped.contains(&one.group) && (one.is_behind || !one.has_majority));
        let pending = Vec::from_iter(pending);
        *skipped = pending.iter().map(|replica| replica.group).collect();
        pending.into_iter().filter(is_awaited).count()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_wal::types::{LeaderEpoch, PeerId, RaftIndex};

    use super::*;
    use crate::metadata::command::Replica;
    use crate::metadata::snapshot::Leader;

    fn replica(group: u64, has_majority: bool, is_behind: bool) -> LocalReplica {
        LocalReplica { group: RaftGroupId(group), has_majority, is_behind }
    }

    #[test]
    fn a_skipped_replica_is_awaited_once_its_majority_returns_but_no_other() {
        let mut catch_up = CatchUp::default();
        let without_majority = [replica(1, false, true), replica(2, true, false)];
        assert_eq!(catch_up.update(&without_majority, 1, false), 1, "the other nodes may be running");
        assert_eq!(catch_up.update(&without_majority, 1, true), 0);
        assert_eq!(catch_up.update(&[replica(1, false, true), replica(2, true, true)], 2, true), 0);
        assert_eq!(catch_up.update(&[replica(1, true, true), replica(2, true, true)], 0, true), 1);
        assert!(!catch_up.is_complete());
        assert_eq!(catch_up.update(&[replica(1, true, false), replica(2, true, true)], 0, true), 0);
        assert!(catch_up.is_complete());
    }

    #[test]
    fn a_replica_that_is_being_removed_must_catch_up_and_one_that_is_being_added_need_not() {
        let on = |nodes: &[i32]| -> Arc<[Replica]> {
            nodes.iter().map(|node| Replica { node: NodeId(*node), peer: PeerId(1) }).collect()
        };
        let partition = PartitionView {
            group: RaftGroupId(1),
            replicas: on(&[1, 2, 3, 4]),
            adding: on(&[4]),
            removing: on(&[3]),
            base_index: RaftIndex(0),
            base: on(&[1, 2, 3]),
            leader: Some(Leader { node: NodeId(1), epoch: LeaderEpoch(1) }),
            in_sync: [NodeId(1)].into(),
        };
        assert_eq!([1, 2, 3, 4].map(|node| is_behind(NodeId(node), &partition)), [false, true, true, false]);
        for (up, expected) in [([1, 2], true), ([2, 3], true), ([3, 4], false)] {
            assert_eq!(may_have_majority(&partition, |node| up.contains(&node.0)), expected, "{up:?}");
        }
    }
}
