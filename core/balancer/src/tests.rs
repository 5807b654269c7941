//! The balancer with a real controller in virtual time, with the default configs. The test plays the nodes.

use chronik_core_metadata::command::{Command, ConfigScope, PartitionAssignment, Replica};
use chronik_core_metadata::controller::{Controller, PlanContext};
use chronik_core_metadata::snapshot::{PartitionView, SnapshotBuilder};
use chronik_core_metadata::state::MetadataState;
use chronik_core_shard::partition::load::{ReplicaLoad, ShardLoad};
use chronik_wal_format::types::{PeerId, RaftGroupId, RaftIndex, Term};
use uuid::Uuid;

use super::*;

const TOPIC: Uuid = Uuid::from_u128(7);

/// Nodes with one shard, and six partitions on the nodes 1, 2 and 3, all led by node 1.
struct Fixture {
    state: MetadataState,
    builder: SnapshotBuilder,
    balancer: Balancer,
    now_ms: u64,
    /// The MB per second of each partition.
    loads: [f32; 6],
    /// Changes the report of node 2.
    second_report: fn(NodeReport) -> Result<NodeReport, String>,
    completes_copies: bool,
    /// The size of each leader and of each new replica, given the time in seconds.
    sizes: fn(f32) -> [f32; 2],
    assignment_count: usize,
}

impl Fixture {
    fn new(nodes: i32) -> Self {
        let (state, balancer, builder) = (
            MetadataState::default(),
            Balancer::new(0),
            SnapshotBuilder::new(NodeId(1), 1, Default::default()),
        );
        let mut fixture = Self {
            state,
            builder,
            balancer,
            now_ms: 0,
            loads: [1.0; 6],
            second_report: Ok,
            completes_copies: true,
            sizes: |_| [1e6, 0.0],
            assignment_count: 0,
        };
        (1..=nodes).for_each(|node| fixture.register(node, Uuid::nil()));
        let replicas = |group: u64| {
            (1..=3)
                .map(|node| Replica { node: NodeId(node), peer: PeerId(10 * group + node as u64) })
                .collect()
        };
        let partitions = (1..=6).map(|group| PartitionAssignment {
            group: RaftGroupId(group),
            replicas: replicas(group),
            first_leader: None,
        });
        fixture.apply(&Command::CreateTopic {
            id: TOPIC,
            name: "orders".into(),
            configs: Default::default(),
            partitions: partitions.collect(),
        });
        fixture.set("enable", "true");
        fixture
    }

    fn register(&mut self, node: i32, directory: Uuid) {
        self.register_in(node, directory, None);
    }

    fn register_in(&mut self, node: i32, directory: Uuid, rack: Option<&str>) {
        self.apply(&Command::RegisterBroker {
            node: NodeId(node),
            directory,
            incarnation: directory,
            rack: rack.map(str::to_owned),
            listeners: BTreeMap::new(),
            raft: None,
        });
    }

    fn apply(&mut self, command: &Command) {
        self.assignment_count += usize::from(matches!(command, Command::PlaceReplicas { .. }));
        self.builder.apply(&self.state.apply(command).unwrap(), &self.state);
    }

    fn set(&mut self, name: &str, value: &str) {
        self.apply(&Command::ChangeConfigs {
            scope: ConfigScope::Cluster,
            changes: [(format!("balancer.{name}"), Some(value.into()))].into(),
        });
    }

    fn views(&self) -> Vec<PartitionView> {
        self.builder.current().topic_by_id(&TOPIC).unwrap().partitions.clone()
    }

    fn replicas_on(&self, node: i32) -> usize {
        self.views().iter().filter(|view| view.target().iter().any(|replica| replica.node.0 == node)).count()
    }

    fn status(&self) -> Status {
        self.balancer.status(self.builder.current(), self.now_ms)
    }

    fn report(&self, node: NodeId) -> Result<NodeReport, String> {
        let mut shard = ShardLoad::default();
        (shard.is_healthy, shard.cpu) = (true, 1.0);
        let [leader_bytes, copied_bytes] = (self.sizes)(self.now_ms as f32 / 1e3);
        for (view, load) in self.views().iter().zip(self.loads) {
            let mut row = ReplicaLoad::default();
            if view.leader.unwrap().node == node {
                (row.group, row.is_leader, row.bytes, row.traffic) =
                    (view.group, true, leader_bytes, [5e6 * load; 2]);
            } else if view.adding.iter().any(|replica| replica.node == node) {
                (row.group, row.bytes) = (view.group, copied_bytes);
            } else {
                continue;
            }
            shard.replicas.push(row);
        }
        let report = NodeReport {
            uptime_ms: self.now_ms,
            capacity_bytes: 1e9,
            shards: vec![shard],
            ..NodeReport::default()
        };
        if node.0 == 2 { (self.second_report)(report) } else { Ok(report) }
    }

    /// Returns the number of changed assignments.
    fn run(&mut self, seconds: u64) -> usize {
        for _ in 0..seconds {
            self.now_ms += 1_000;
            for (partition, view) in (0..).zip(self.views()) {
                if view.is_reassigning() && self.completes_copies {
                    self.apply(&Command::CompletePlacement {
                        id: TOPIC,
                        partition,
                        replicas: view.target(),
                        index: RaftIndex(1),
                    });
                }
                let base = self
                    .state
                    .partition(&TOPIC, partition)
                    .unwrap()
                    .base()
                    .into_iter()
                    .map(|replica| replica.node);
                let in_sync =
                    Vec::from_iter(base.filter(|node| !self.builder.current().fenced.contains(node)));
                self.builder.leader_changed(&TOPIC, partition, Term(self.now_ms), in_sync[0]);
                self.builder.isr_changed(&TOPIC, partition, Term(self.now_ms), &in_sync);
            }
            let snapshot = &self.builder.current().clone();
            if let Some(nodes) = self.balancer.nodes_to_measure(snapshot, self.now_ms) {
                self.balancer.record(
                    snapshot,
                    nodes.into_iter().map(|node| (node, self.report(node))).collect(),
                    self.now_ms,
                );
            }
            self.balancer.plan(snapshot, self.now_ms);
            for request in self.balancer.advance(snapshot, self.now_ms, 0) {
                if let ShardRequest::Controller { request, .. } = request
                    && let ControllerRequest::UpdateFeatures(request, _) = *request
                {
                    let context =
                        PlanContext { snapshot, random: &mut Uuid::nil, request: None, quota: None };
                    let plan = Controller::new(&self.state)
                        .plan_balancer_change(&request.unknown_tagged_fields[&tags::BALANCER], &context);
                    plan.commands.iter().for_each(|command| self.apply(command));
                }
            }
        }
        std::mem::take(&mut self.assignment_count)
    }
}

#[test]
fn a_lasting_load_is_spread_within_three_minutes_and_a_burst_is_ignored() {
    let mut fixture = Fixture::new(3);
    assert_eq!((fixture.run(180), fixture.run(600)), (4, 0));
    let views = fixture.views();
    let skewed = std::array::from_fn(|index| if views[index].replicas[0].node.0 == 2 { 20.0 } else { 1.0 });
    for _ in 0..5 {
        fixture.loads = skewed;
        assert_eq!(fixture.run(20), 0);
        fixture.loads = [1.0; 6];
        assert_eq!(fixture.run(100), 0);
    }
    fixture.loads = skewed;
    assert!(fixture.run(180) > 0 && fixture.run(600) == 0);
    fixture.loads[4] = 900.0;
    fixture.run(100);
    assert!(fixture.status().plan.notes[0].starts_with("orders-4 alone saturates shard 0"));
}

#[test]
fn nothing_moves_while_the_cluster_is_in_doubt_or_the_operator_objects() {
    let check = |text: &str, change: fn(&mut Fixture)| {
        let mut fixture = Fixture::new(5);
        change(&mut fixture);
        assert_eq!(fixture.run(500), 0, "{text}");
        assert!(fixture.status().summary().contains(text), "{}", fixture.status().summary());
    };
    check("% of the load off the busiest shard", |fixture| fixture.set("enable", "false"));
    check("nothing to move", |fixture| fixture.set("excluded.topics", "other,ord*"));
    check("the drain of node 3 is unfinished", |fixture| {
        fixture.apply(&Command::MarkDraining { node: NodeId(3), draining: true })
    });
    check("node 2 does not report", |fixture| fixture.second_report = |_| Err("hung".into()));
    check("node 2 runs another build", |fixture| {
        fixture.second_report = |report| Ok(NodeReport { build: vec![1], ..report })
    });
    check("node 2 started", |fixture| {
        fixture.second_report = |report| Ok(NodeReport { uptime_ms: 0, ..report })
    });
    check("may be restarting", |fixture| fixture.builder.set_broker_reachable(NodeId(2), false));
    check("2 of 5 nodes are down", |fixture| {
        fixture.set("dead.node.ms", "1000");
        [2, 3].into_iter().for_each(|node| fixture.builder.set_broker_reachable(NodeId(node), false));
    });
}

#[test]
fn a_new_controller_keeps_the_limit_and_turning_it_off_cancels_the_copies() {
    let mut fixture = Fixture::new(4);
    fixture.set("dead.node.ms", "300000");
    fixture.builder.set_broker_reachable(NodeId(2), false);
    fixture.completes_copies = false;
    assert_eq!((fixture.run(299), fixture.run(100)), (0, 2));
    fixture.balancer = Balancer::new(1_000);
    // The new node loses its disk.
    fixture.register(4, Uuid::max());
    assert_eq!((fixture.run(400), fixture.status().running.len()), (0, 2));
    fixture.set("enable", "false");
    assert_eq!((fixture.run(1), fixture.replicas_on(4)), (2, 0));
    fixture.completes_copies = true;
    fixture.run(5);
    assert!(fixture.views().iter().all(|view| view.nodes().eq([1, 2, 3].map(NodeId))));
    fixture.set("enable", "true");
    fixture.run(60);
    assert!(fixture.replicas_on(2) == 0 && fixture.builder.current().balancer.marks.is_empty());
    fixture.builder.set_broker_reachable(NodeId(2), true);
    fixture.run(300);
    assert!(fixture.replicas_on(2) >= 3);
}

#[test]
fn the_plan_of_a_command_runs_while_it_is_off_and_can_be_stopped() {
    let mut fixture = Fixture::new(5);
    fixture.set("enable", "false");
    fixture.completes_copies = false;
    fixture.run(30);
    fixture.balancer.request(Request::Execute(fixture.status().plan.number), fixture.now_ms);
    fixture.run(30);
    assert!(fixture.replicas_on(4) + fixture.replicas_on(5) > 0);
    fixture.balancer.request(Request::Stop, fixture.now_ms);
    fixture.run(30);
    assert_eq!(fixture.replicas_on(4) + fixture.replicas_on(5), 0);
}

#[test]
fn a_rebuild_waits_only_for_copies_that_replace_the_dead_node() {
    for deaths in [[2, 3], [3, 2]] {
        let mut fixture = Fixture::new(4);
        fixture.set("dead.node.ms", "1000");
        fixture.completes_copies = false;
        fixture.run(180);
        assert_eq!(Vec::from_iter(fixture.status().running.iter().map(|one| one.reason)), [Reason::Load; 2]);
        for dead in deaths {
            let rebuilds = |fixture: &Fixture| {
                let running = fixture.status().running.into_iter().filter(|one| !one.to.contains(&dead));
                Vec::from_iter(running.map(|one| (one.partition, one.reason)))
            };
            let before = rebuilds(&fixture);
            fixture.builder.set_broker_reachable(NodeId(dead), false);
            fixture.run(30);
            let (after, plan) = (rebuilds(&fixture), fixture.status().plan);
            assert!(
                after.len() == 2 && before.iter().all(|one| after.contains(one)),
                "{before:?}, {after:?}"
            );
            assert!(!plan.problems.concat().contains("no majority"), "{plan:?}");
            fixture.builder.set_broker_reachable(NodeId(dead), true);
            fixture.run(30);
        }
    }
}

#[test]
fn an_impossible_goal_is_reported() {
    let mut fixture = Fixture::new(3);
    fixture.set("dead.node.ms", "1000");
    fixture.builder.set_broker_reachable(NodeId(3), false);
    fixture.second_report = |report| Ok(NodeReport { used_bytes: 9e8, ..report });
    assert_eq!(fixture.run(300), 0);
    assert!(
        matches!(&fixture.status().plan.problems[..], [dead, disk] if dead.contains("add one") && disk.contains("disk of node 2"))
    );
}

#[test]
fn an_impaired_node_that_could_take_a_rebuild_is_named() {
    let mut fixture = Fixture::new(4);
    fixture.set("dead.node.ms", "1000");
    fixture.second_report = |mut report| {
        report.shards[0].is_healthy = false;
        Ok(report)
    };
    for partition in 0..6 {
        let replicas = [1, 3, 4]
            .map(|node| Replica { node: NodeId(node), peer: PeerId((100 + 10 * partition + node) as u64) });
        fixture.apply(&Command::PlaceReplicas { id: TOPIC, partition, replicas: replicas.into() });
    }
    fixture.run(1);
    fixture.builder.set_broker_reachable(NodeId(3), false);
    fixture.run(60);
    assert!(
        has_problem(&fixture, "node 2 could take them, but is down or impaired"),
        "{:?}",
        fixture.status().plan
    );
    fixture.second_report = Ok;
    fixture.run(60);
    assert_eq!(fixture.replicas_on(3), 0);
}

/// Six nodes in the racks a, b and c, of which the nodes 3 and 6 have replicas.
fn fixture_with_racks() -> Fixture {
    let mut fixture = Fixture::new(6);
    for (node, rack) in (1..).zip(["a", "b", "c", "a", "b", "c"]) {
        fixture.register_in(node, Uuid::nil(), Some(rack));
    }
    fixture.run(600);
    assert!((1..=6).all(|node| fixture.replicas_on(node) > 0));
    fixture.set("dead.node.ms", "1000");
    fixture
}

fn has_problem(fixture: &Fixture, text: &str) -> bool {
    fixture.balancer.conditions(fixture.builder.current()).iter().any(|one| one.to_string().contains(text))
}

#[test]
fn a_lost_rack_is_rebuilt_and_spread_again_when_it_returns() {
    let mut fixture = fixture_with_racks();
    for (is_reachable, replica_count) in [(false, 0), (true, 6)] {
        [3, 6].into_iter().for_each(|node| fixture.builder.set_broker_reachable(NodeId(node), is_reachable));
        fixture.run(300);
        assert_eq!(fixture.replicas_on(3) + fixture.replicas_on(6), replica_count);
        assert_eq!(fixture.status().plan.problems, [""; 0]);
    }
}

#[test]
fn a_move_of_an_operator_does_not_keep_rebuilt_partitions_from_their_rack() {
    let mut fixture = fixture_with_racks();
    let (id, peer) = (Uuid::from_u128(8), fixture.state.next_ids().1);
    let replica = |node, offset| vec![Replica { node: NodeId(node), peer: PeerId(peer.0 + offset) }];
    let partitions =
        vec![PartitionAssignment { group: RaftGroupId(7), replicas: replica(1, 0), first_leader: None }];
    fixture.apply(&Command::CreateTopic {
        id,
        name: "other".into(),
        configs: Default::default(),
        partitions,
    });
    fixture.apply(&Command::PlaceReplicas { id, partition: 0, replicas: replica(2, 1) });
    for (is_reachable, replica_count) in [(false, 0), (true, 6)] {
        [3, 6].into_iter().for_each(|node| fixture.builder.set_broker_reachable(NodeId(node), is_reachable));
        fixture.run(300);
        assert_eq!(fixture.replicas_on(3) + fixture.replicas_on(6), replica_count);
    }
}

#[test]
fn dead_nodes_in_two_racks_stop_the_rebuilds_and_are_reported() {
    let mut fixture = fixture_with_racks();
    [2, 3].into_iter().for_each(|node| fixture.builder.set_broker_reachable(NodeId(node), false));
    assert_eq!(fixture.run(30), 0);
    assert!(has_problem(&fixture, "rebuilds and moves nothing, because 2 of 6 nodes are down; start them"));
}

#[test]
fn a_node_that_keeps_restarting_or_does_not_report_holds_up_only_the_balancing() {
    let reports: [fn(NodeReport) -> Result<NodeReport, String>; 2] =
        [|report| Ok(NodeReport { uptime_ms: 0, ..report }), |_| Err("hung".into())];
    for report in reports {
        let mut fixture = Fixture::new(5);
        fixture.second_report = report;
        fixture.set("dead.node.ms", "1000");
        fixture.builder.set_broker_reachable(NodeId(3), false);
        assert_eq!((fixture.run(60), fixture.replicas_on(3)), (6, 0));
        assert!(!has_problem(&fixture, "the balancer"));
        assert_eq!(fixture.run(900), 0);
        assert!(has_problem(&fixture, "only rebuilds replicas, because node 2"));
        fixture.second_report = Ok;
        fixture.run(30);
        assert_eq!(fixture.status().plan.problems, [""; 0]);
    }
}

#[test]
fn copies_that_a_throttle_stalls_are_reported_and_hold_up_no_other() {
    for (throttled, running_count, text) in
        [("", 2, "check the disks"), ("0:1,1:1,2:1,3:1", 4, "replication throttle")]
    {
        let mut fixture = Fixture::new(4);
        let changes = [("leader.replication.throttled.replicas".into(), Some(throttled.into()))].into();
        fixture.apply(&Command::ChangeConfigs { scope: ConfigScope::Topic(TOPIC), changes });
        fixture.set("dead.node.ms", "1000");
        fixture.completes_copies = false;
        fixture.builder.set_broker_reachable(NodeId(3), false);
        fixture.run(100);
        assert!(fixture.status().running.len() == 2 && !has_problem(&fixture, "without progress"));
        fixture.run(900);
        assert_eq!(fixture.status().running.len(), running_count, "{:?}", fixture.status());
        assert!(has_problem(&fixture, text), "{:?}", fixture.status());
        fixture.completes_copies = true;
        fixture.run(60);
        assert_eq!((fixture.replicas_on(3), has_problem(&fixture, "")), (0, false));
    }
}

/// Starts an operator's move of the first partition from node 3 to node 4, while the balancer is off.
fn fixture_with_a_move(sizes: fn(f32) -> [f32; 2]) -> Fixture {
    let mut fixture = Fixture::new(4);
    (fixture.sizes, fixture.completes_copies) = (sizes, false);
    fixture.set("enable", "false");
    let mut replicas = fixture.views()[0].target();
    replicas[2] = Replica { node: NodeId(4), peer: PeerId(1_000) };
    fixture.apply(&Command::PlaceReplicas { id: TOPIC, partition: 0, replicas });
    fixture
}

#[test]
fn a_slow_move_looks_different_from_a_stuck_one() {
    let mut fixture = fixture_with_a_move(|seconds| [if seconds < 100.0 { 1e6 } else { 1e7 }, 1e3 * seconds]);
    for _ in 0..60 {
        fixture.run(10);
        assert!(!has_problem(&fixture, ""), "a burst of records is no stall");
    }
    let shown = fixture.status().reassignments.remove(0);
    assert_eq!((shown.bytes, shown.bytes_per_second, shown.age_ms / 10_000), (10_000_000, 1_000, 59));
    assert!((590_000..=600_000).contains(&shown.copied_bytes) && !shown.is_held_up(), "{shown:?}");
    assert_eq!((shown.from, shown.to), (vec![1, 2, 3], vec![1, 2, 4]));

    fixture.builder.set_broker_reachable(NodeId(4), false);
    fixture.run(10);
    assert!(fixture.status().reassignments[0].blocked && !has_problem(&fixture, ""));
    fixture.run(120);
    assert!(has_problem(&fixture, "waits for node 4, which is down"));

    let mut fixture = fixture_with_a_move(|seconds| [1e6 + 2e3 * seconds, 1e3 * seconds]);
    fixture.run(130);
    assert!(has_problem(&fixture, "the new replica to catch up"), "the leader grows faster than its copy");
}

#[test]
fn a_pause_is_reported_although_it_ends_between_the_restarts_of_a_node() {
    let mut fixture = Fixture::new(4);
    for _ in 0..8 {
        fixture.second_report = Ok;
        fixture.run(30);
        fixture.second_report = |report| Ok(NodeReport { uptime_ms: 0, ..report });
        fixture.run(120);
    }
    assert!(has_problem(&fixture, "nodes keep restarting"));
}

#[test]
fn an_unfinished_drain_is_reported_until_it_is_undone() {
    let mut fixture = Fixture::new(5);
    for (node, draining) in [(5, true), (3, true), (3, false)] {
        fixture.apply(&Command::MarkDraining { node: NodeId(node), draining });
        fixture.run(60);
        assert!(!has_problem(&fixture, "is unfinished"));
        fixture.run(120);
        assert_eq!(has_problem(&fixture, "is unfinished"), (node, draining) == (3, true));
    }
}

#[test]
fn a_rebuild_that_stalls_on_an_impaired_node_goes_to_another() {
    let mut fixture = Fixture::new(5);
    fixture.set("enable", "false");
    for partition in 0..6 {
        let replicas = [1, 3, 4]
            .map(|node| Replica { node: NodeId(node), peer: PeerId((100 + 10 * partition + node) as u64) });
        fixture.apply(&Command::PlaceReplicas { id: TOPIC, partition, replicas: replicas.into() });
    }
    fixture.run(1);
    fixture.completes_copies = false;
    fixture.builder.set_broker_reachable(NodeId(3), false);
    fixture.set("dead.node.ms", "1000");
    fixture.set("enable", "true");
    fixture.run(60);
    assert!(fixture.replicas_on(2) > 0);
    fixture.second_report = |mut report| {
        report.shards[0].is_healthy = false;
        Ok(report)
    };
    fixture.run(180);
    assert_eq!(fixture.replicas_on(2), 0);
    fixture.completes_copies = true;
    fixture.run(120);
    assert_eq!([2, 3, 5].map(|node| fixture.replicas_on(node)), [0, 0, 6]);
}
