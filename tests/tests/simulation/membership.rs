//! Every short sequence of an operator's actions on one partition of four nodes. The controller, the metadata and the
//! planner of Raft's membership changes are the real ones; the nodes and the Raft group are a model.
//!
//! After each action, no peer id has been used by two data directories, and only the loss of a disk has cost the last
//! copy. From each state, the steps of the manual lead to a settled partition that has the record if any disk had it.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_health::recovery::RecoveryRequest;
use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::command::{Command, PartitionAssignment, Replica, RequestId};
use chronik_core_metadata::controller::{Controller, Plan, PlanContext};
use chronik_core_metadata::membership::{ReplicaReport, ReplicaStatus, is_replaced};
use chronik_core_metadata::requests::ReassignmentReport;
use chronik_core_metadata::snapshot::{PartitionView, SnapshotBuilder};
use chronik_core_metadata::state::{Broker, MetadataState};
use chronik_raft::driver::MemberChange;
use chronik_raft::membership::{Members, Step, next_step};
use chronik_tests::topics::str_bytes;
use chronik_wal::planted::InternalBug;
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, Term};
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, UnregisterBrokerRequest};
use uuid::Uuid;

const KEY: PartitionKey = PartitionKey(Uuid::from_u128(7), 0);
const GROUP: RaftGroupId = RaftGroupId(1);

#[derive(Clone, Copy, Debug)]
enum Action {
    /// Also drains a node, or changes the number of replicas.
    Move(&'static [i32]),
    Cancel,
    LoseDisk(i32),
    Unregister(i32),
    StartEmpty(i32),
    Recover,
    /// The leader makes this many membership changes.
    Progress(usize),
}

const ACTIONS: [Action; 13] = {
    use Action::*;
    [
        Move(&[1]),
        Move(&[4]),
        Move(&[2, 3, 4]),
        Cancel,
        LoseDisk(1),
        LoseDisk(2),
        Unregister(1),
        Unregister(2),
        StartEmpty(1),
        StartEmpty(2),
        Recover,
        Progress(2),
        Progress(20),
    ]
};

/// A replica on a running node.
#[derive(Clone, Copy, Debug, PartialEq)]
struct LocalCopy {
    peer: PeerId,
    is_caught_up: bool,
    has_record: bool,
}

#[derive(Clone)]
struct Model {
    state: MetadataState,
    builder: SnapshotBuilder,
    /// The data directory of each running node.
    directories: BTreeMap<NodeId, Uuid>,
    copies: BTreeMap<NodeId, LocalCopy>,
    owners: BTreeMap<PeerId, Uuid>,
    voters: Vec<PeerId>,
    learners: Vec<PeerId>,
    last_id: u128,
}

impl Model {
    fn new(replica_count: i32, node_count: i32) -> Self {
        let mut model = Self {
            state: MetadataState::default(),
            builder: SnapshotBuilder::new(NodeId(3), 1, BTreeMap::new()),
            directories: BTreeMap::new(),
            copies: BTreeMap::new(),
            owners: BTreeMap::new(),
            voters: Vec::new(),
            learners: Vec::new(),
            last_id: 0,
        };
        (1..=node_count).for_each(|node| model.register(NodeId(node)));
        let replicas = Vec::from_iter(
            (1..=replica_count).map(|node| Replica { node: NodeId(node), peer: PeerId(10 + node as u64) }),
        );
        for Replica { node, peer } in replicas.iter().copied() {
            model.voters.push(peer);
            model.copies.insert(node, LocalCopy { peer, is_caught_up: true, has_record: true });
        }
        let partitions = vec![PartitionAssignment { group: GROUP, replicas, first_leader: None }];
        model.commit(&[Command::CreateTopic {
            id: KEY.0,
            name: "t".to_owned(),
            configs: BTreeMap::new(),
            partitions,
        }]);
        model.follow_metadata().unwrap();
        model
    }

    fn commit(&mut self, commands: &[Command]) {
        for command in commands {
            let change = self.state.apply(command).unwrap();
            self.builder.apply(&change, &self.state);
        }
    }

    /// Returns whether the controller changes anything.
    fn plan<R>(&mut self, plan: impl FnOnce(&mut Controller, &PlanContext<'_>) -> Plan<R>) -> bool {
        let context = PlanContext {
            snapshot: self.builder.current(),
            random: &mut Uuid::nil,
            request: None,
            quota: None,
        };
        let commands = plan(&mut Controller::new(&self.state), &context).commands;
        self.commit(&commands);
        !commands.is_empty()
    }

    fn view(&self) -> PartitionView {
        self.builder.current().partition(&KEY.0, KEY.1).unwrap().clone()
    }

    fn register(&mut self, node: NodeId) {
        self.last_id += 1;
        let directory = Uuid::from_u128(self.last_id);
        let broker =
            Broker { directory, incarnation: directory, rack: None, listeners: BTreeMap::new(), raft: None };
        self.plan(|controller, _| controller.plan_registration(node, &broker));
        self.builder.set_broker_reachable(node, true);
        self.directories.insert(node, directory);
    }

    /// Creates and deletes replicas as the shards do.
    fn follow_metadata(&mut self) -> Result<(), String> {
        let (snapshot, view) = (self.builder.current(), self.view());
        let recovery = snapshot.awaited_recovery(KEY);
        for (node, directory) in &self.directories {
            let assigned = view
                .replica_on(*node)
                .filter(|replica| !snapshot.is_lost(*replica))
                .map(|replica| replica.peer);
            let is_kept = |peer| {
                let replica = Replica { node: *node, peer };
                let is_survivor = snapshot.recovery(KEY).is_some_and(|one| {
                    let is_replaced = is_replaced(replica, &view.replicas);
                    one.survivors.contains(&replica) && !(one.is_refilling && is_replaced)
                        || one.given_up.contains(&replica) && !is_replaced
                });
                Some(peer) == assigned
                    || is_survivor
                    || recovery.is_some() && view.replicas.contains(&replica)
            };
            self.copies.retain(|other, copy| other != node || is_kept(copy.peer));
            if let Some(peer) =
                assigned.filter(|peer| recovery.is_none_or(|one| one.peer == *peer && one.source.is_none()))
            {
                self.copies.entry(*node).or_insert(LocalCopy {
                    peer,
                    is_caught_up: false,
                    has_record: false,
                });
            }
            if let Some(copy) = self.copies.get(node)
                && self.owners.entry(copy.peer).or_insert(*directory) != directory
            {
                return Err(format!("peer {} is used by two directories", copy.peer));
            }
        }
        Ok(())
    }

    fn copy_of(&self, peer: PeerId) -> Option<LocalCopy> {
        self.copies.values().copied().find(|copy| copy.peer == peer)
    }

    fn leader(&self) -> Option<LocalCopy> {
        let running = Vec::from_iter(self.voters.iter().filter_map(|peer| self.copy_of(*peer)));
        let has_quorum = 2 * running.len() > self.voters.len()
            && self.builder.current().awaited_recovery(KEY).is_none_or(|one| self.voters == [one.peer]);
        running.first().copied().filter(|_| has_quorum)
    }

    fn has_record(&self) -> bool {
        self.copies.values().any(|copy| copy.has_record)
    }

    /// Takes one step of the recovered replica or of the leader. Returns whether there was one.
    fn progress(&mut self) -> bool {
        let view = self.view();
        if let Some(recovery) =
            self.builder.current().awaited_recovery(KEY).filter(|one| self.voters != [one.peer])
        {
            let Some(copy) = self.copies.get_mut(&view.target()[0].node) else { return false };
            assert!(recovery.source.is_none_or(|source| source == copy.peer));
            (copy.peer, copy.is_caught_up) = (recovery.peer, true);
            (self.voters, self.learners) = (vec![recovery.peer], Vec::new());
            return true;
        }
        if self.plan(|controller, context| controller.plan_recovery_steps(context.snapshot)) {
            return true;
        }
        let Some(leader) = self.leader() else { return false };
        for copy in self.copies.values_mut().filter(|copy| self.learners.contains(&copy.peer)) {
            *copy = LocalCopy { peer: copy.peer, ..leader };
        }
        let ids = |peers: &[PeerId]| Vec::from_iter(peers.iter().map(|peer| peer.0));
        let configuration = (ids(&self.voters), ids(&self.learners)).into();
        let members = view.replicas.iter().chain(&*view.base);
        let replaced =
            Vec::from_iter(members.filter(|one| self.builder.current().is_lost(**one)).map(|one| one.peer));
        let members = Members {
            own: leader.peer,
            replaced: &replaced,
            is_caught_up: |peer| self.copy_of(peer).is_some_and(|copy| copy.is_caught_up),
            may_add_learner: |peer| self.copy_of(peer).is_some(),
        };
        let target = view.target();
        match next_step(&configuration, &Vec::from_iter(target.iter().map(|one| one.peer)), &members) {
            Step::Wait => return false,
            Step::Reached => {
                let reached = ReassignmentReport {
                    replicas: target,
                    index: RaftIndex(1),
                    going: Some(view.removing.to_vec()),
                };
                return self
                    .plan(|controller, _| controller.plan_reassignment_completion(&KEY.0, KEY.1, &reached));
            }
            // The removal of this replica was cancelled too late.
            Step::Change(MemberChange::AddLearner(peer)) if !view.is_reassigning() => {
                let replica = *target.iter().find(|one| one.peer == peer).unwrap();
                return self
                    .plan(|controller, _| controller.plan_replica_replacement(&KEY.0, KEY.1, replica));
            }
            Step::Change(MemberChange::AddLearner(peer)) => self.learners.push(peer),
            Step::Change(MemberChange::Promote(peer)) => {
                self.learners.retain(|other| *other != peer);
                self.voters.push(peer);
            }
            Step::Change(MemberChange::Remove(peer)) => [&mut self.voters, &mut self.learners]
                .into_iter()
                .for_each(|all| all.retain(|other| *other != peer)),
        }
        true
    }

    fn recover(&mut self) -> bool {
        let live_nodes = BTreeSet::from_iter(self.directories.keys().copied());
        let status = |node: &NodeId| {
            self.copies.get(node).map_or(ReplicaStatus::Absent, |copy| {
                let last_entry = (Term(1), RaftIndex(u64::from(copy.is_caught_up)));
                let voters = if copy.is_caught_up { self.voters.clone() } else { Vec::new() };
                ReplicaStatus::Intact(ReplicaReport {
                    peer: copy.peer,
                    last_entry,
                    voters,
                    end_offset: KafkaOffset(copy.has_record.into()),
                    ..ReplicaReport::default()
                })
            })
        };
        let reports = live_nodes.iter().map(|node| ((GROUP, *node), status(node))).collect();
        let dead_nodes = (1..=4).filter(|node| *node <= 2 || !live_nodes.contains(&NodeId(*node))).collect();
        let request = RecoveryRequest { dead_nodes, accepts_loss: true, ..RecoveryRequest::default() };
        self.last_id += 1;
        let id = RequestId { node: NodeId(3), incarnation: 1, sequence: self.last_id as u64 };
        let had_leader = self.leader().is_some();
        let is_recovered = self.plan(|controller, context| {
            controller.plan_recovery(&request, (&reports, &live_nodes), context.snapshot, (id, 0))
        });
        assert!(!(is_recovered && had_leader), "a partition that has a leader is recovered");
        is_recovered
    }

    fn reassign(&mut self, nodes: Option<&[i32]>) -> bool {
        let replicas = nodes.map(|nodes| nodes.iter().copied().map(Into::into).collect());
        let partition = ReassignablePartition::default().with_replicas(replicas);
        let topic =
            ReassignableTopic::default().with_name(str_bytes("t").into()).with_partitions(vec![partition]);
        let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
        self.plan(|controller, context| controller.plan_reassignments(&request, context))
    }

    /// Returns whether the action has had an effect.
    fn act(&mut self, action: Action) -> Result<bool, String> {
        let had_record = self.has_record();
        let has_effect = match action {
            Action::Move(nodes) => self.reassign(Some(nodes)),
            Action::Cancel => self.reassign(None),
            Action::LoseDisk(node) => {
                self.builder.set_broker_reachable(NodeId(node), false);
                self.copies.remove(&NodeId(node));
                return Ok(self.directories.remove(&NodeId(node)).is_some());
            }
            Action::Unregister(node) | Action::StartEmpty(node)
                if self.directories.contains_key(&NodeId(node)) =>
            {
                false
            }
            Action::Unregister(node) => {
                let request = UnregisterBrokerRequest::default().with_broker_id(node.into());
                self.plan(|controller, context| controller.plan_unregistration(&request, context))
            }
            // The controller would often make the node wait, but an older one would not.
            Action::StartEmpty(node) => {
                self.register(NodeId(node));
                true
            }
            Action::Recover => self.recover(),
            Action::Progress(steps) => {
                let mut taken = 0;
                while taken < steps && self.progress() {
                    self.follow_metadata()?;
                    taken += 1;
                }
                taken > 0
            }
        };
        self.follow_metadata()?;
        match had_record && !self.has_record() {
            true => Err("the last copy is deleted".to_owned()),
            false => Ok(has_effect),
        }
    }

    /// Recovers the partition and drains the nodes that may be dead.
    fn settle(mut self) -> Result<(), String> {
        for action in [Action::Recover, Action::Progress(20), Action::Move(&[3, 4]), Action::Progress(20)] {
            self.act(action)?;
        }
        let (view, has_record) = (self.view(), self.has_record());
        let is_settled = view.replicas.len() == 2
            && !view.is_reassigning()
            && !self.builder.current().has_recoveries()
            && view.nodes().all(|node| {
                self.copies.get(&node).is_some_and(|copy| copy.is_caught_up && copy.has_record == has_record)
            });
        is_settled
            .then_some(())
            .ok_or_else(|| format!("stuck at {view:?} with {:?} and {:?}", self.voters, self.copies))
    }

    /// Returns the number of sequences that begin with `taken`.
    fn explore(&self, taken: &mut Vec<Action>, length: usize) -> Result<usize, String> {
        self.clone().settle().map_err(|reason| format!("{taken:?}: {reason}"))?;
        let mut count = 1;
        for action in if taken.len() < length { &ACTIONS[..] } else { &[] } {
            let mut next = self.clone();
            taken.push(*action);
            if next.act(*action).map_err(|reason| format!("{taken:?}: {reason}"))? {
                count += next.explore(taken, length)?;
            }
            taken.pop();
        }
        Ok(count)
    }
}

fn explore_all(length: usize) -> Result<usize, String> {
    let explore = |replicas| {
        Model::new(replicas, 4)
            .explore(&mut Vec::new(), length)
            .map_err(|reason| format!("{replicas} replicas, {reason}"))
    };
    (1..=3).map(explore).sum()
}

#[test]
fn every_sequence_of_four_actions_is_safe() {
    chronik_tests::report(&format!("{} sequences", explore_all(4).unwrap()));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn every_sequence_of_five_actions_is_safe() {
    chronik_tests::report(&format!("{} sequences", explore_all(5).unwrap()));
}

/// Loses two of four replicas, and then the recovered one after each possible number of steps.
fn lose_the_recovered_replica() -> Result<(), String> {
    use Action::*;
    (0..25).try_for_each(|steps| {
        let mut model = Model::new(4, 7);
        for action in [LoseDisk(1), LoseDisk(2), Recover, Progress(steps), LoseDisk(3), Recover, Progress(40)]
        {
            model.act(action)?;
        }
        let is_served = model.leader().is_some_and(|leader| leader.has_record);
        (is_served && !model.builder.current().has_recoveries())
            .then_some(())
            .ok_or_else(|| format!("after {steps} steps, the record is not served: {:?}", model.copies))
    })
}

#[test]
fn a_survivor_stays_until_the_recovered_replica_has_been_copied() {
    lose_the_recovered_replica().unwrap();
}

#[test]
#[cfg(debug_assertions)]
fn a_survivor_that_is_replaced_at_once_is_found() {
    InternalBug::plant(Some(InternalBug::SurvivorsReplacedAtOnce));
    let found = lose_the_recovered_replica();
    InternalBug::plant(None);
    assert!(found.as_ref().is_err_and(|reason| reason.contains("not served")), "{found:?}");
}

#[test]
#[cfg(debug_assertions)]
fn an_inherited_peer_id_is_found() {
    InternalBug::plant(Some(InternalBug::PeerIdInherited));
    let found = explore_all(3);
    InternalBug::plant(None);
    assert!(found.as_ref().is_err_and(|reason| reason.contains("two directories")), "{found:?}");
}
