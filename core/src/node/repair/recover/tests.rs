//! Tests of `cluster recover` on a simulated disk, with the synthetic data of one node of a three-node
//! cluster. They check which replicas are kept and which peer ids they get, and that an interrupted recovery
//! is atomic. The end-to-end tests with a server are in `core/tests/server/cluster_cli.rs`.

use std::collections::BTreeMap;

use chronik_wal::disk::SimDisk;
use chronik_wal::disk::sim::CrashPolicy;
use chronik_wal::entry::{EntryKind, GroupState, HardState, LogEntry, LogSink};
use chronik_wal::recovery::Recovered;
use chronik_wal::shard_wal::ShardWal;
use chronik_wal::types::{KafkaOffset, RaftIndex};

use super::super::tests::{
    CLUSTER, DATA, NODE, batch_entry, empty_entry, flush, identity, recover_wal, wal_config,
};
use super::*;
use crate::config::endpoint::Endpoint;
use crate::metadata::command::{self, PartitionAssignment};

/// The Raft groups of `orders`. This node has replicas of the first two only.
const GROUPS: [RaftGroupId; 3] = [RaftGroupId(1), RaftGroupId(2), RaftGroupId(3)];

fn register(node: i32) -> Command {
    Command::RegisterBroker {
        node: NodeId(node),
        directory: Uuid::from_bytes(identity().directory),
        incarnation: Uuid::nil(),
        rack: None,
        listeners: BTreeMap::from([("PLAINTEXT".to_owned(), Endpoint { host: "h".to_owned(), port: 9092 })]),
        raft: None,
    }
}

fn group_state_with_voters(peers: &[u64]) -> GroupState {
    let peers: Vec<PeerId> = peers.iter().copied().map(PeerId).collect();
    let hard_state = HardState { term: Term(3), vote: PeerId(2), commit: RaftIndex(1) };
    let configuration = chronik_raft::configuration_of(&peers);
    GroupState { hard: hard_state, peer: peers[0], configuration, ..GroupState::default() }
}

/// Creates node 1 of three, with the topic `orders`. Each of its two local partitions has five records, none
/// of which is known to be committed.
fn node_of_three() -> SimDisk {
    node_of_three_after(|_| None)
}

/// Like [`node_of_three`], with a further command at the end of the metadata log. `last_command` gets an unused peer id.
fn node_of_three_after(last_command: impl FnOnce(PeerId) -> Option<Command>) -> SimDisk {
    let disk = SimDisk::new(7);
    identity().store(&disk, Path::new(DATA)).unwrap();
    let mut wal = ShardWal::open(&disk, wal_config(), &mut Recovered::empty()).unwrap();
    let mut planned = MetadataState::default();
    let mut commands = vec![Command::MintClusterId { cluster_id: CLUSTER.to_owned() }];
    commands.extend((1..=3).map(register));
    commands.iter().for_each(|command| apply(&mut planned, command));
    let mut peer = planned.next_ids().1.0;
    let mut peers_by_partition = Vec::new();
    let mut assignment = |group: RaftGroupId, nodes: &[i32]| {
        let mut replica = |node: &i32| {
            peer += 1;
            Replica { node: NodeId(*node), peer: PeerId(peer - 1) }
        };
        let replicas: Vec<Replica> = nodes.iter().map(&mut replica).collect();
        peers_by_partition.push(replicas.iter().map(|replica| replica.peer.0).collect::<Vec<_>>());
        PartitionAssignment { group, replicas, first_leader: None }
    };
    let partitions = vec![
        assignment(GROUPS[0], &[1, 2, 3]),
        assignment(GROUPS[1], &[1, 3]),
        assignment(GROUPS[2], &[2, 3]),
    ];
    let (name, configs) = ("orders".to_owned(), BTreeMap::new());
    commands.push(Command::CreateTopic { id: Uuid::from_u128(5), name, configs, partitions });
    commands.extend(last_command(PeerId(peer)));
    wal.put_state(RaftGroupId::METADATA, &group_state_with_voters(&[1, 2, 3]));
    wal.put_entry(RaftGroupId::METADATA, RaftIndex(0), &empty_entry(1, 3, 0));
    wal.put_entry(RaftGroupId::METADATA, RaftIndex(2), &batch_entry(2, 3, 0, &command::encode(&commands)));
    for (group, peers) in GROUPS.iter().zip(&peers_by_partition).take(2) {
        wal.put_state(*group, &group_state_with_voters(peers));
        wal.put_entry(*group, RaftIndex(0), &empty_entry(1, 3, 0));
        // A membership change that must not be applied after the recovery has replaced the configuration.
        wal.put_entry(*group, RaftIndex(1), &configuration_entry(2));
        for number in 0..5 {
            let entry =
                batch_entry(number + 3, 3, number as i64, &[format!("{group} {number}").into_bytes()]);
            wal.put_entry(*group, RaftIndex(1), &entry);
        }
    }
    flush(&disk, &mut wal);
    wal.close();
    flush(&disk, &mut wal);
    disk
}

fn configuration_entry(index: u64) -> LogEntry {
    LogEntry { kind: EntryKind::ConfChangeV2, ..empty_entry(index, 3, 0) }
}

fn run(disk: &SimDisk) -> Result<RecoverySummary, RepairError> {
    let data = Path::new(DATA);
    let identity = load_identity(disk, data, None)?;
    plan_with(disk, data, identity, wal_config())?.execute()
}

fn metadata_of(disk: &SimDisk) -> (GroupState, MetadataState) {
    let group = recover_wal(disk).groups[&RaftGroupId::METADATA].clone();
    assert_eq!(group.entries, [], "all entries are in the metadata image");
    let state = group.state.unwrap();
    let metadata = image::decode(&state.snapshot_data).unwrap();
    (state, metadata)
}

#[test]
fn a_node_that_knows_of_its_unregistration_keeps_its_replicas() {
    let disk = node_of_three_after(|_| Some(Command::UnregisterBroker { node: NODE }));
    assert_eq!(run(&disk).unwrap().kept, 2);
    let (group, metadata) = metadata_of(&disk);
    assert_eq!(metadata.brokers().keys().collect::<Vec<_>>(), [&NODE]);
    let members = metadata.metadata_replicas();
    assert!(members.is_complete() && members.of_node(NODE).unwrap().peer == group.peer);
    assert_eq!(recover_wal(&disk).groups[&GROUPS[0]].entries.len(), 7);
}

#[test]
fn the_only_node_is_no_longer_drained() {
    let disk = node_of_three_after(|_| Some(Command::MarkDraining { node: NODE, draining: true }));
    run(&disk).unwrap();
    assert!(metadata_of(&disk).1.draining().is_empty());
}

#[test]
fn the_extent_of_every_kept_log_is_reported() {
    let (disk, data) = (node_of_three(), Path::new(DATA));
    let recovery = plan_with(&disk, data, load_identity(&disk, data, None).unwrap(), wal_config()).unwrap();
    let topic_id = Uuid::from_u128(5);
    let log = |name: &str| KeptLog {
        partition: name.to_owned(),
        topic_id,
        leader_epoch: 3,
        offsets: 0..5,
        open_from: None,
    };
    let partitions = vec![log("orders-0"), log("orders-1")];
    assert_eq!(*recovery.logs(), KeptLogs { metadata_end: (Term(3), RaftIndex(2)), partitions });
}

#[test]
fn only_unfinished_copies_are_reported_as_not_in_sync() {
    let lagging = |disk: SimDisk| {
        let data = Path::new(DATA);
        let identity = load_identity(&disk, data, None).unwrap();
        plan_with(&disk, data, identity, wal_config()).unwrap().lagging().to_vec()
    };
    assert!(lagging(node_of_three()).is_empty());

    let id = Uuid::from_u128(5);
    let (leader, in_sync) = (NodeId(2), vec![NodeId(2), NodeId(3)]);
    let outdated_isr = Command::RecordLeader { id, partition: 0, term: Term(3), leader, in_sync };
    assert!(lagging(node_of_three_after(|_| Some(outdated_isr))).is_empty());

    let move_here = |peer| {
        Some(Command::PlaceReplicas { id, partition: 2, replicas: vec![Replica { node: NODE, peer }] })
    };
    assert_eq!(lagging(node_of_three_after(move_here)), ["orders-2"]);
}

#[test]
fn planning_reports_and_changes_nothing() {
    let disk = node_of_three();
    let before = recover_wal(&disk);
    let data = Path::new(DATA);
    let identity = load_identity(&disk, data, None).unwrap();
    let recovery = plan_with(&disk, data, identity, wal_config()).unwrap();
    let expected = RecoverySummary {
        node: NODE,
        cluster_id: CLUSTER.to_owned(),
        others: vec![NodeId(2), NodeId(3)],
        kept: 2,
        elsewhere: vec!["orders-2".to_owned()],
        damaged: Vec::new(),
    };
    assert_eq!(*recovery.summary(), expected);
    drop(recovery);
    assert_eq!(recover_wal(&disk).groups, before.groups);
}

#[test]
fn each_replica_becomes_sole_voter_with_a_new_peer_id_and_all_its_entries() {
    let disk = node_of_three();
    let before = recover_wal(&disk);
    run(&disk).unwrap();
    let after = recover_wal(&disk);
    assert!(after.damage.is_empty());
    let (group, metadata) = metadata_of(&disk);
    assert_eq!(chronik_raft::voters(&group.configuration), Some(vec![group.peer]));
    assert_eq!((group.log_start.index, group.log_start.term), (RaftIndex(2), Term(3)));
    assert_eq!(metadata.cluster_id().map(|id| &**id), Some(CLUSTER));
    assert_eq!(metadata.brokers().keys().collect::<Vec<_>>(), [&NODE]);
    let members = metadata.metadata_replicas();
    assert!(members.is_complete() && members.of_node(NODE).unwrap().peer == group.peer);
    let topic = metadata.topic("orders").unwrap();
    for (index, id) in GROUPS.iter().enumerate().take(2) {
        let recovered_group = &after.groups[id];
        let (state, old_state) =
            (recovered_group.state.as_ref().unwrap(), before.groups[id].state.as_ref().unwrap());
        assert_eq!(
            recovered_group.entries.len(),
            7,
            "all entries must be kept, including those that were not known to be committed"
        );
        assert_eq!(state.hard.commit, RaftIndex(7));
        assert!(state.hard.term.0 >= 3 + TERM_INCREASE && state.hard.vote == PeerId(0));
        assert!(state.peer > old_state.peer, "the replica must get a new peer id");
        assert_eq!(chronik_raft::voters(&state.configuration), Some(vec![state.peer]));
        assert_eq!(
            state.configuration_index,
            RaftIndex(7),
            "earlier membership changes in the log are superseded"
        );
        let partition = &topic.partitions[index];
        assert_eq!(*partition.replicas, [Replica { node: NODE, peer: state.peer }]);
        assert!(!partition.is_reassigning());
    }
    assert_eq!(topic.partitions[2].replicas.len(), 2, "a partition without a local replica is unchanged");
}

#[test]
fn a_second_recovery_finds_one_node() {
    let disk = node_of_three();
    run(&disk).unwrap();
    let again = run(&disk).unwrap();
    assert_eq!((again.others, again.kept), (vec![], 2));
    let (group, _) = metadata_of(&disk);
    assert_eq!(group.log_start.offset, KafkaOffset(group.log_start.base_offset.0));
}

#[test]
fn recovery_is_atomic_under_a_crash_at_any_write() {
    let before = node_of_three();
    for crash_point in 1.. {
        let disk = before.crash(CrashPolicy::All);
        disk.crash_after(crash_point);
        let done = run(&disk).is_ok();
        let crash_policy =
            [CrashPolicy::SyncedOnly, CrashPolicy::Random, CrashPolicy::All][(crash_point % 3) as usize];
        let disk = disk.crash(crash_policy);
        let summary = run(&disk).unwrap();
        assert!(summary.others.len() == 2 || summary.others.is_empty(), "step {crash_point}: {summary:?}");
        let after = recover_wal(&disk);
        assert!(after.damage.is_empty(), "step {crash_point}");
        assert_eq!(after.groups[&GROUPS[1]].entries.len(), 7, "step {crash_point}");
        if done {
            assert!(
                crash_point > 10,
                "the recovery finished before write {crash_point}, so too few crash points were tested"
            );
            return;
        }
    }
}

#[test]
fn rejects_a_directory_that_was_never_started() {
    let disk = SimDisk::new(7);
    assert!(matches!(plan(&disk, Path::new(DATA)), Err(RepairError::NoData(_))));
}
