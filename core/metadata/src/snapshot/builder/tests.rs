//! Tests of the snapshot: leaders are fenced by term and never erased, publishing is cheap, and config
//! changes propagate.

use std::collections::BTreeMap;

use chronik_net::rt::clock::thread_cpu_ns;
use chronik_wal_format::layout::shard_of;
use chronik_wal_format::types::{LeaderEpoch, PeerId, RaftGroupId, ShardId};

use super::*;
use crate::command::{Command, PartitionAssignment};

fn create(number: u64, name: &str) -> Command {
    let replicas = vec![Replica { node: NodeId(1), peer: PeerId(number) }];
    Command::CreateTopic {
        id: Uuid::from_u128(u128::from(number)),
        name: name.to_owned(),
        configs: ConfigMap::new(),
        partitions: vec![PartitionAssignment { group: RaftGroupId(number), replicas, first_leader: None }],
    }
}

struct BuilderFixture {
    state: MetadataState,
    builder: SnapshotBuilder,
}

impl BuilderFixture {
    fn new() -> Self {
        Self {
            state: MetadataState::default(),
            builder: SnapshotBuilder::new(NodeId(1), 2, ConfigMap::new()),
        }
    }

    fn apply(&mut self, command: &Command) {
        let change = self.state.apply(command).unwrap();
        self.builder.apply(&change, &self.state);
    }

    fn leader(&self, topic: &str) -> Option<Leader> {
        self.builder.current().topic(topic).unwrap().partitions[0].leader
    }
}

#[test]
fn the_leader_is_fenced_by_term_and_never_forgotten() {
    let mut fixture = BuilderFixture::new();
    fixture.apply(&create(1, "a"));
    let id = Uuid::from_u128(1);
    assert_eq!(fixture.leader("a"), None);
    let leader = |node, epoch| Some(Leader { node: NodeId(node), epoch: LeaderEpoch(epoch) });
    assert!(fixture.builder.leader_changed(&id, 0, Term(5), NodeId(2)));
    assert!(
        !fixture.builder.leader_changed(&id, 0, Term(4), NodeId(3)),
        "a leader of an older term must be ignored"
    );
    assert!(
        !fixture.builder.leader_changed(&id, 0, Term(5), NodeId(3)),
        "a second leader of the same term must be ignored"
    );
    assert!(!fixture.builder.leader_changed(&id, 1, Term(9), NodeId(3)), "no such partition");
    assert!(!fixture.builder.leader_changed(&Uuid::from_u128(2), 0, Term(9), NodeId(3)), "no such topic");
    assert_eq!(fixture.leader("a"), leader(2, 5));
    // Neither a leader recorded for an older term nor a config change restores an older leader.
    let recorded = Command::RecordLeader {
        id,
        partition: 0,
        term: Term(3),
        leader: NodeId(1),
        in_sync: vec![NodeId(1)],
    };
    fixture.apply(&recorded);
    let changes = BTreeMap::from([("retention.ms".to_owned(), Some("7".to_owned()))]);
    fixture.apply(&Command::ChangeConfigs { scope: ConfigScope::Topic(id), changes });
    assert_eq!(fixture.leader("a"), leader(2, 5));
    // Resetting the builder from a complete state does not restore an older leader either.
    let state = fixture.state.clone();
    fixture.builder.reset(&state);
    assert_eq!(fixture.leader("a"), leader(2, 5));
    // A re-created topic is a different topic and starts without a leader.
    fixture.apply(&Command::DeleteTopic { id });
    fixture.apply(&create(2, "a"));
    assert_eq!(fixture.leader("a"), None);
}

#[test]
fn the_isr_is_accepted_only_from_the_newest_leader() {
    let mut fixture = BuilderFixture::new();
    fixture.apply(&create(1, "a"));
    let id = Uuid::from_u128(1);
    assert!(!fixture.builder.isr_changed(&id, 0, Term(5), &[]), "no leader yet");
    fixture.builder.leader_changed(&id, 0, Term(5), NodeId(1));
    assert!(!fixture.builder.isr_changed(&id, 0, Term(4), &[]));
    assert!(fixture.builder.isr_changed(&id, 0, Term(5), &[NodeId(1), NodeId(2)]));
    let snapshot = fixture.builder.publish().unwrap();
    assert_eq!(&*snapshot.topic("a").unwrap().partitions[0].in_sync, &[NodeId(1), NodeId(2)]);
    assert!(fixture.builder.publish().is_none(), "no snapshot is published if nothing changed");
}

#[test]
fn broker_configs_reach_every_topic() {
    let mut fixture = BuilderFixture::new();
    fixture.apply(&create(1, "plain"));
    fixture.apply(&create(2, "own"));
    let set = |value: &str| Some(value.to_owned());
    let own = BTreeMap::from([("retention.ms".to_owned(), set("7"))]);
    fixture.apply(&Command::ChangeConfigs { scope: ConfigScope::Topic(Uuid::from_u128(2)), changes: own });
    let all = BTreeMap::from([("log.retention.ms".to_owned(), set("9"))]);
    fixture.apply(&Command::ChangeConfigs { scope: ConfigScope::Cluster, changes: all.clone() });
    let retention = |fixture: &BuilderFixture, topic: &str| {
        fixture.builder.current().topic(topic).unwrap().config.retention_ms
    };
    assert_eq!((retention(&fixture, "plain"), retention(&fixture, "own")), (Some(9), Some(7)));
    fixture.apply(&create(3, "later"));
    assert_eq!(retention(&fixture, "later"), Some(9));
    let other = Command::ChangeConfigs { scope: ConfigScope::Broker(NodeId(2)), changes: all };
    fixture.apply(&other);
    assert_eq!(retention(&fixture, "plain"), Some(9), "another broker's configs must not affect this broker");
}

#[test]
fn the_initial_rebalance_delay_applies_only_with_several_brokers() {
    let mut fixture = BuilderFixture::new();
    let delay_ms =
        |fixture: &BuilderFixture| fixture.builder.current().config.group_initial_rebalance_delay_ms;
    let register = |node: i32| Command::RegisterBroker {
        node: NodeId(node),
        directory: Uuid::from_u128(node as u128),
        incarnation: Uuid::nil(),
        rack: None,
        listeners: BTreeMap::new(),
        raft: None,
    };
    assert_eq!(delay_ms(&fixture), 0);
    fixture.apply(&register(1));
    assert_eq!(delay_ms(&fixture), 0);
    fixture.apply(&register(2));
    assert_eq!(delay_ms(&fixture), 3_000);
    let state = fixture.state.clone();
    fixture.builder.reset(&state);
    assert_eq!(delay_ms(&fixture), 3_000, "the delay also applies after a restart");
    fixture.apply(&Command::UnregisterBroker { node: NodeId(2) });
    assert_eq!(delay_ms(&fixture), 0);
}

#[test]
fn published_snapshots_never_change() {
    let mut fixture = BuilderFixture::new();
    fixture.apply(&create(1, "a"));
    let first = fixture.builder.publish().unwrap();
    fixture.builder.leader_changed(&Uuid::from_u128(1), 0, Term(1), NodeId(1));
    fixture.apply(&create(2, "b"));
    let second = fixture.builder.publish().unwrap();
    assert_eq!(first.topics.len(), 1);
    assert_eq!(first.topic("a").unwrap().partitions[0].leader, None);
    assert_eq!(second.topics.len(), 2);
    assert!(second.topic_by_id(&Uuid::from_u128(2)).is_some());
}

/// Adds 6,000 topics and their leaders one by one, publishing and keeping a snapshot after each. The cost
/// must be linear, not quadratic.
#[test]
fn publishing_after_every_topic_stays_cheap() {
    let run = |count: u64| {
        let mut fixture = BuilderFixture::new();
        // Measure this thread's CPU time, because the machine may be busy.
        let started_ns = thread_cpu_ns();
        let mut published = None;
        for number in 1..=count {
            fixture.apply(&create(number, &format!("topic-{number}")));
            published = fixture.builder.publish();
            fixture.builder.leader_changed(&Uuid::from_u128(u128::from(number)), 0, Term(1), NodeId(1));
            published = fixture.builder.publish().or(published);
        }
        assert_eq!(published.unwrap().topics.len() as u64, count);
        thread_cpu_ns() - started_ns
    };
    let elapsed_ns = run(6000);
    // The run takes 0.2 s in a debug build. If each of the 12,000 snapshots copied the whole map, that would
    // be 36 million entries and take 9 s.
    assert!(elapsed_ns < 3_000_000_000, "publishing took {elapsed_ns} ns of CPU time");
}

#[test]
fn groups_map_to_shards_and_the_metadata_group_to_the_first() {
    assert_eq!(shard_of(RaftGroupId::METADATA, 4), ShardId(0));
    let shards: BTreeSet<ShardId> = (1..9).map(|group| shard_of(RaftGroupId(group), 4)).collect();
    assert_eq!(shards.len(), 4);
}
