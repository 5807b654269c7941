//! The operator of the large mode. The operator does not wait for one action before the next, and ignores the
//! responses. After a round, the operator does only what the manual says. Part of the [`World`].

use chronik_core_health::recovery::RecoveryRequest;
use chronik_core_metadata::names::CONSUMER_OFFSETS;
use chronik_core_metadata::requests::ControllerRequest;
use chronik_core_metadata::snapshot::{PartitionView, Snapshot, TopicView};
use chronik_core_shard::message::Request;
use chronik_net_codec::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use chronik_net_codec::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use chronik_net_codec::messages::{UnregisterBrokerRequest, UpdateFeaturesRequest};
use chronik_net_codec::tags;
use chronik_raft::leadership::Leadership;
use chronik_tests::topics::{alter_request, str_bytes};
use chronik_wal::types::{NodeId, RaftGroupId};
use rand::Rng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::machines::Role;
use super::{Stage, Theme, partitions};
use crate::setup::{node_id, node_number};
use crate::world::World;

/// The topics, each with its replication factor.
const TOPICS: [(&str, i16); 4] = [("one", 1), ("two", 2), ("three", 3), ("five", 5)];

/// Timeout of a request, which therefore cannot take effect in a later round.
const TIMEOUT_MS: u32 = 1_000;

/// Time after a round by which all nodes are up again, so that a partition without a leader will stay so.
const PATIENCE_US: u64 = 10_000_000;

/// Time for which a leader is paused while its partitions are moved. The round lasts longer.
const RESUME_AFTER_US: u64 = 3_500_000;

impl World {
    fn send_to_controller(&mut self, request: ControllerRequest) {
        if let Some(target) = self.random_metadata_target() {
            let request = Request::Controller { request: Box::new(request), timeout_ms: TIMEOUT_MS };
            self.call(target.node, RaftGroupId::METADATA, request, None);
        }
    }

    /// Takes a random action.
    pub(super) fn operator_step(&mut self, snapshot: &Snapshot) {
        let all = partitions(snapshot);
        let corrupt = self.large.corrupt.filter(|_| self.rng.random_bool(0.5));
        let focus = all.iter().find(|(.., view)| corrupt.is_some_and(|(group, _)| group == view.group));
        let Some(&(topic, index, view)) = focus.or_else(|| all.choose(&mut self.rng)) else { return };
        let node = self.rng.random_range(0..self.plan.nodes);
        match self.rng.random_range(0..20) {
            0..7 => {
                self.count("replicas changed");
                let nodes =
                    self.random_replicas(snapshot, topic, view, corrupt.map(|(_, node)| node_id(node)));
                self.reassign(topic, index, Some(nodes));
            }
            7 => {
                self.count("reassignments cancelled");
                let moving = all.iter().filter(|(.., view)| view.is_reassigning());
                moving.for_each(|(topic, index, _)| self.reassign(topic, *index, None));
            }
            8 if corrupt.is_none() && !topic.is_internal() => _ = self.delete_older_records(view),
            9 if self.may_remove(node) => {
                self.count("nodes drained");
                self.large.machines[node].role = Role::Leaving;
                let mark = tags::encode_draining_flag(node_id(node).0, true);
                let request = AlterPartitionReassignmentsRequest::default()
                    .with_unknown_tagged_field(tags::DRAINING, mark);
                self.send_to_controller(ControllerRequest::Reassign(request));
            }
            10 | 11 => self.add_spare_node(),
            12..15 => self.take_disks_away(node),
            15..17 => self.bring_machine_back(),
            17 => self.unregister_dead_node(),
            18 | 19 => {
                self.recover_partitions(snapshot, self.large.theme == Theme::LostDisks { is_unclean: true })
            }
            _ => {}
        }
    }

    /// Freezes the leader of an idle partition, and cuts its links to all nodes but the active controller. When it resumes, it
    /// gets the new metadata, but hears nothing of its successor.
    fn isolate_idle_leader(&mut self, snapshot: &Snapshot) {
        let Some(controller) = self.observer.leader(RaftGroupId::METADATA).map(|leader| leader.node) else {
            return;
        };
        let idle = partitions(snapshot).into_iter().find(|(.., view)| {
            let driver = view.leader.and_then(|one| self.driver_hosting(node_number(one.node), view.group));
            driver.is_some_and(|driver| driver.is_quiescent(view.group))
                && view.replicas.len() > 2
                && view.replica_on(node_id(controller)).is_none()
        });
        let Some(node) = idle.and_then(|(.., view)| view.leader).map(|leader| node_number(leader.node))
        else {
            return;
        };
        if self.freeze(node) {
            for other in (0..self.plan.nodes).filter(|other| ![node, controller].contains(other)) {
                self.cut_direction(node, other);
                self.cut_direction(other, node);
            }
        }
    }

    /// Moves each partition of the frozen node to other nodes, and cancels that once the old replicas have left the Raft group.
    /// One successor of that node then loses its link to the active controller, and so cannot give them new peer ids.
    pub(super) fn move_and_cancel(&mut self, snapshot: &Snapshot) {
        let Some((node, since_us)) = self.large.frozen else { return self.isolate_idle_leader(snapshot) };
        if self.now_us() > since_us + RESUME_AFTER_US {
            return self.resume(node);
        }
        let frozen = node_id(node);
        for (topic, index, view) in partitions(snapshot) {
            let (Some(replica), Some(leader)) = (view.replica_on(frozen), view.leader) else { continue };
            let driver = self.driver_hosting(node_number(leader.node), view.group);
            let has_left =
                driver.and_then(|driver| driver.configuration(view.group)).is_some_and(|members| {
                    view.removing.iter().all(|removed| !members.voters.contains(&removed.peer.0))
                });
            if has_left && view.removing.contains(&replica) {
                self.count("reassignments cancelled");
                self.reassign(topic, index, None);
                let (successor, old) = (node_number(leader.node), self.driver_hosting(node, view.group));
                if old
                    .is_some_and(|old| matches!(old.leadership(view.group), Some(Leadership::Leader { .. })))
                    && let Some(controller) = self.observer.leader(RaftGroupId::METADATA).map(|one| one.node)
                    && controller != successor
                    && !(0..self.plan.nodes).any(|other| self.network.is_cut(other, controller))
                {
                    self.sever(successor, controller);
                }
            } else if !view.is_reassigning() && leader.node != frozen && self.rng.random_bool(0.3) {
                let mut nodes =
                    Vec::from_iter(snapshot.brokers.keys().rev().copied().filter(|node| *node != frozen));
                nodes.sort_by_key(|node| view.replica_on(*node).is_some());
                nodes.truncate(view.replicas.len());
                self.reassign(topic, index, Some(nodes));
            }
        }
    }

    /// Moves one replica of a partition, or moves it back if the Raft group has the new members and the report is on its way.
    /// Checks that no such move leaves four or six voters, of which one rack could have half.
    pub(super) fn move_or_reverse(&mut self, snapshot: &Snapshot) -> Result<(), String> {
        for (topic, index, view) in
            partitions(snapshot).into_iter().filter(|(topic, ..)| !topic.is_internal())
        {
            let driver = view.leader.and_then(|one| self.driver_hosting(node_number(one.node), view.group));
            let Some(members) = driver.and_then(|driver| driver.configuration(view.group)) else { continue };
            if [4, 6].contains(&members.voters.len()) {
                return Err(format!("{}-{index} has the voters {:?}", topic.name, members.voters));
            }
            let target = view.target();
            let is_reached = members.voters.len() == target.len()
                && target.iter().all(|one| members.voters.contains(&one.peer.0));
            let mut nodes = Vec::from_iter(target.iter().map(|replica| replica.node));
            let former = view.removing.iter().map(|replica| replica.node);
            let other = former.chain(snapshot.brokers.keys().copied()).find(|node| !nodes.contains(node));
            if let Some(other) = other.filter(|_| is_reached && self.rng.random_bool(0.2)) {
                nodes[0] = other;
                self.reassign(topic, index, Some(nodes));
            }
        }
        Ok(())
    }

    /// Chooses any number of replicas, often starting with those that the partition has, or with a `corrupt` one.
    fn random_replicas(
        &mut self,
        snapshot: &Snapshot,
        topic: &TopicView,
        view: &PartitionView,
        corrupt: Option<NodeId>,
    ) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = snapshot.brokers.keys().copied().collect();
        nodes.shuffle(&mut self.rng);
        if self.rng.random() {
            nodes.sort_by_key(|node| view.replica_on(*node).is_none());
        }
        nodes.sort_by_key(|node| Some(*node) != corrupt);
        let counts: &[usize] = if topic.is_internal() {
            &[3]
        } else if corrupt.is_some() {
            &[1, 1, 3, 5]
        } else {
            &[1, 2, 3, 3, 5]
        };
        nodes.truncate(*counts.choose(&mut self.rng).expect("a count"));
        nodes
    }

    pub(super) fn reassign(&mut self, topic: &TopicView, index: i32, nodes: Option<Vec<NodeId>>) {
        tracing::info!(topic = &*topic.name, index, ?nodes, "the operator reassigns a partition");
        let replicas = nodes.map(|nodes| nodes.into_iter().map(|node| node.0.into()).collect());
        let partition = ReassignablePartition::default().with_partition_index(index).with_replicas(replicas);
        let row = ReassignableTopic::default()
            .with_name(str_bytes(&topic.name).into())
            .with_partitions(vec![partition]);
        let request =
            AlterPartitionReassignmentsRequest::default().with_allow_replication_factor_change(true);
        self.send_to_controller(ControllerRequest::Reassign(request.with_topics(vec![row])));
    }

    pub(super) fn unregister(&mut self, node: usize) {
        tracing::info!(node = node + 1, "the operator unregisters a node");
        let request = UnregisterBrokerRequest::default().with_broker_id(node_id(node).0.into());
        self.send_to_controller(ControllerRequest::UnregisterBroker(request));
    }

    /// Recovers the partitions of the lost disks, or with `is_unclean` all that have no majority at the moment.
    fn recover_partitions(&mut self, snapshot: &Snapshot, is_unclean: bool) {
        let has_replica =
            |node: &NodeId| partitions(snapshot).iter().any(|(.., view)| view.replica_on(*node).is_some());
        let has_thawed = |node: usize| {
            self.large.frozen.is_some_and(|(frozen, _)| frozen == node) && !self.nodes[node].is_paused
        };
        let is_retry = self.now_us() > self.large.stage_since_us + PATIENCE_US;
        let is_lost = |node: &usize| match &self.large.machines[*node] {
            machine if self.large.affected.contains(node) => !machine.has_returned && !has_thawed(*node),
            // A retired machine may have registered late, and received a replica. The controller then asks for its name too.
            machine => is_retry && machine.role == Role::Leaving && machine.is_dead(),
        };
        let lost = (0..self.plan.nodes).filter(is_lost);
        let dead_nodes: Vec<i32> = lost.map(node_id).filter(has_replica).map(|node| node.0).collect();
        if !matches!(self.large.theme, Theme::LostDisks { .. }) || dead_nodes.is_empty() {
            return;
        }
        // The controller rejects a node that is up and never had a replica in another directory. The operator then
        // leaves out the nodes that have rejoined.
        let has_rejoined = |node: &i32| {
            let directory = self.nodes[node_number(NodeId(*node))].directory_id;
            snapshot
                .brokers
                .get(&NodeId(*node))
                .is_some_and(|broker| *broker.directory.as_bytes() == directory)
        };
        let dead_nodes =
            dead_nodes.into_iter().filter(|node| !(is_unclean || is_retry && has_rejoined(node))).collect();
        self.request_recovery(dead_nodes);
    }

    pub(super) fn request_recovery(&mut self, dead_nodes: Vec<i32>) {
        let request = RecoveryRequest { dead_nodes, accepts_loss: true, ..RecoveryRequest::default() };
        let json = serde_json::to_vec(&request).expect("plain data");
        let request = UpdateFeaturesRequest::default().with_unknown_tagged_field(tags::RECOVERY, json.into());
        self.send_to_controller(ControllerRequest::UpdateFeatures(request, 1));
    }

    /// Moves the replicas off the nodes that leave, and removes those that have none.
    pub(super) fn continue_drains(&mut self, snapshot: &Snapshot) {
        let roles: Vec<Role> = self.large.machines.iter().map(|machine| machine.role).collect();
        let stays = |node: &NodeId| roles[node_number(*node)] == Role::Member;
        let all = partitions(snapshot);
        for (topic, index, view) in
            all.iter().filter(|(.., view)| !view.target().iter().all(|one| stays(&one.node)))
        {
            let target: Vec<NodeId> = view.target().iter().map(|replica| replica.node).collect();
            let mut nodes: Vec<NodeId> = snapshot.brokers.keys().copied().filter(stays).collect();
            nodes.shuffle(&mut self.rng);
            nodes.sort_by_key(|node| !target.contains(node));
            nodes.truncate(target.len());
            self.reassign(topic, *index, Some(nodes));
        }
        let is_drained = |node: usize| all.iter().all(|(.., view)| view.replica_on(node_id(node)).is_none());
        for node in (0..roles.len()).filter(|node| roles[*node] == Role::Leaving && is_drained(*node)) {
            match snapshot.brokers.contains_key(&node_id(node)) {
                true => self.unregister(node),
                // As `cluster remove` does, wait until the metadata quorum no longer needs its vote.
                false if snapshot.departures.leaving.contains_key(&node_id(node)) => {}
                false => self.retire(node),
            }
        }
    }

    /// Takes the next steps towards a settled cluster. Returns what is still missing.
    pub(super) fn clean_up(&mut self, snapshot: &Snapshot) -> Option<String> {
        if let Some(&(name, factor)) = TOPICS.iter().find(|(name, _)| snapshot.topic(name).is_none()) {
            self.create_large_topic(name, factor);
            return Some(format!("topic {name} is missing"));
        }
        if snapshot.topic(CONSUMER_OFFSETS).is_none() {
            self.send_to_controller(ControllerRequest::AutoCreate(vec![CONSUMER_OFFSETS.to_owned()]));
            return Some("the offsets topic is missing".to_owned());
        }
        let unsettled = partitions(snapshot).into_iter().find_map(|(topic, index, view)| {
            Some(format!("{}-{index}: {}", topic.name, self.replica_mismatch(view)?))
        });
        if unsettled.is_some() {
            self.recover_partitions(snapshot, false);
            if self.large.theme == Theme::FlippedBit
                && self.now_us() > self.large.stage_since_us + PATIENCE_US
            {
                self.request_recovery(Vec::new());
            }
        }
        let recovery = snapshot.recoveries().next().map(|recovery| format!("{recovery:?} is not complete"));
        let obstacle = self.settle_machines(snapshot).or(unsettled).or(recovery);
        self.lift_retention(snapshot, obstacle.is_none()).or(obstacle)
    }

    /// Lifts the retention of the topics while a node cannot hear of it, and then lets the clients write their first records.
    fn lift_retention(&mut self, snapshot: &Snapshot, is_settled: bool) -> Option<String> {
        let expires =
            |name: &&str| snapshot.topic(name).is_some_and(|topic| topic.config.retention_ms == Some(1));
        let Some(name) = TOPICS.iter().map(|(name, _)| *name).find(expires) else {
            return std::mem::take(&mut self.large.is_lifting_retention).then(|| {
                self.enter(Stage::Work(self.now_us() + 3_000_000));
                "a node has outdated settings".to_owned()
            });
        };
        if self.large.is_lifting_retention {
            let request = alter_request(2, name, &[("retention.ms", "-1")]);
            self.send_to_controller(ControllerRequest::IncrementalAlterConfigs(request));
        } else if let Some(controller) = self.observer.leader(RaftGroupId::METADATA).filter(|_| is_settled) {
            let (controller, count) = (controller.node, self.plan.initial_nodes());
            let node = (controller + self.rng.random_range(1..count)) % count;
            self.cut_direction(controller, node);
            self.cut_direction(node, controller);
            self.large.is_lifting_retention = true;
        }
        Some(format!("topic {name} has a retention"))
    }

    fn create_large_topic(&mut self, name: &str, factor: i16) {
        let segment_ms = self.rng.random_range(200..1_500).to_string();
        let throttled = if self.rng.random() { "*" } else { "" };
        let configs = [
            ("segment.ms", &*segment_ms),
            ("min.insync.replicas", "1"),
            ("follower.replication.throttled.replicas", throttled),
        ];
        let retention = self.plan.has_lifted_retention.then_some(("retention.ms", "1"));
        let config = |(name, value)| {
            CreatableTopicConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
        };
        let topic = CreatableTopic::default()
            .with_name(str_bytes(name).into())
            .with_num_partitions(2)
            .with_replication_factor(factor)
            .with_configs(configs.into_iter().chain(retention).map(config).collect());
        self.send_to_controller(ControllerRequest::CreateTopics(
            CreateTopicsRequest::default().with_topics(vec![topic]),
        ));
    }
}
