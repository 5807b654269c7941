//! Tests of membership changes while nodes crash.

use super::*;
use crate::driver::MemberChange;
use crate::error::ProposeError;

impl Cluster {
    fn members(&self, group: RaftGroupId) -> (Vec<u64>, Vec<u64>) {
        let Some(leader) = self.leader_of(group) else { return Default::default() };
        let configuration = self.nodes[leader].driver.configuration(group).unwrap();
        (configuration.get_voters().to_vec(), configuration.get_learners().to_vec())
    }

    /// Acts as a partition leader: requests the next single change towards the target members.
    fn request_next_member_change(&mut self, group: RaftGroupId, target: &[u64]) {
        let Some(leader) = self.leader_of(group) else { return };
        let (voters, learners) = self.members(group);
        let missing = target.iter().find(|id| !voters.contains(*id));
        let change = match missing {
            Some(id) if learners.contains(id) => MemberChange::Promote(PeerId(*id)),
            Some(id) => MemberChange::AddLearner(PeerId(*id)),
            None => {
                let leaving = voters.iter().chain(&learners).find(|id| !target.contains(*id));
                let Some(id) = leaving else { return };
                MemberChange::Remove(PeerId(*id))
            }
        };
        let result = self.nodes[leader].driver.change_member(group, change);
        use ProposeError::{ConfigurationBusy, NotCaughtUp, NotLeader, Transferring};
        let is_expected =
            matches!(result, Ok(_) | Err(ConfigurationBusy | NotCaughtUp(_) | NotLeader | Transferring));
        assert!(is_expected, "seed {}: {change:?}: {result:?}", self.seed);
    }

    fn has_target_members(&self, group: RaftGroupId, target: &[u64]) -> bool {
        let (mut voters, learners) = self.members(group);
        voters.sort_unstable();
        voters == target && learners.is_empty()
    }

    /// Restarts the node that is down, or crashes a random node if all are up.
    fn crash_or_restart_one(&mut self) {
        match (0..NODES).find(|node_index| !self.nodes[*node_index].is_up) {
            Some(down) => self.restart(down),
            None => {
                let victim = self.random.random_range(0..NODES);
                self.crash(victim);
            }
        }
    }
}

/// Groups move from their initial three nodes to other nodes and back, under load, while nodes crash and
/// restart.
#[test]
fn members_change_one_by_one_while_nodes_crash() {
    let targets: [&[u64]; 4] = [&[1, 2, 3, 4, 5], &[3, 4, 5], &[1, 4, 5], &[1, 2, 3]];
    let mut snapshots = 0;
    for seed in 0..30 {
        let mut cluster = Cluster::new(seed);
        for target in targets {
            let mut steps = 0;
            while !GROUPS.iter().all(|group| cluster.has_target_members(*group, target)) {
                steps += 1;
                assert!(
                    steps < 20_000,
                    "seed {seed}: {target:?} is not reached: {:?}",
                    cluster.members(GROUPS[0])
                );
                cluster.step();
                let group = GROUPS[cluster.random.random_range(0..GROUPS.len())];
                match cluster.random.random_range(0..100) {
                    0..=9 => cluster.request_next_member_change(group, target),
                    10..=17 => cluster.propose_on_leaders(group),
                    18 => cluster.move_log_start(group),
                    19 if cluster.random.random_bool(0.2) => cluster.crash_or_restart_one(),
                    20..=23 => {
                        let node_index = cluster.random.random_range(0..NODES);
                        if cluster.nodes[node_index].is_up {
                            cluster.flush(node_index, group);
                        }
                    }
                    _ => {}
                }
            }
        }
        cluster.check_liveness();
        for group in GROUPS {
            assert!(cluster.has_target_members(group, targets[3]), "seed {seed}");
        }
        snapshots += cluster.history.snapshots_installed;
    }
    assert!(snapshots > 5, "some members must catch up by snapshot: {snapshots}");
}

/// A replica is removed while it is isolated from the network. It then returns and requests votes, which must
/// not disturb the group.
#[test]
fn removed_replica_does_not_disturb_the_group() {
    for seed in 0..30 {
        let mut cluster = Cluster::new(seed);
        (0..300).for_each(|_| cluster.step());
        let group = GROUPS[0];
        let leader = cluster.leader_of(group).unwrap();
        let removed = (0..3).find(|node_index| *node_index != leader).unwrap();
        cluster.partition_sides[removed] = 1;
        (0..200).for_each(|_| cluster.step());
        let target: Vec<u64> = (1..=3).filter(|id| *id != removed as u64 + 1).collect();
        while !cluster.has_target_members(group, &target) {
            cluster.request_next_member_change(group, &target);
            cluster.step();
            assert!(cluster.now_ms < 20_000, "seed {seed}");
        }
        (0..300).for_each(|_| cluster.step());
        let leadership = cluster.nodes[leader].driver.leadership(group);
        cluster.partition_sides = [0; NODES];
        (0..1000).for_each(|_| cluster.step());
        assert_eq!(cluster.nodes[leader].driver.leadership(group), leadership, "seed {seed}");
        assert_eq!(cluster.awake_members(group), [], "seed {seed}: the members stay quiescent");
    }
}
