//! Tests of `log repair` on small synthetic data directories on a simulated disk. They check which data
//! survives, and that an interrupted repair is atomic. The end-to-end tests with a server are in
//! `core/tests/server/corruption/mod.rs`.

use bytes::Bytes;
use chronik_raft::sole_voter_configuration;
use chronik_wal::disk::SimDisk;
use chronik_wal::disk::sim::CrashPolicy;
use chronik_wal::entry::{GroupState, HardState, LogEntry, LogSink};
use chronik_wal::records::BatchBuilder;
use chronik_wal::shard_wal::{ShardWal, perform_write_blocking, shard_directory, slot_path};
use chronik_wal::types::{KafkaOffset, Term};
use uuid::Uuid;

use super::prefix::TERM_INCREASE;
use super::*;
use crate::metadata::command::{self, Command, PartitionAssignment, Replica};

pub(super) const DATA: &str = "/data";
pub(super) const NODE: NodeId = NodeId(1);
pub(super) const CLUSTER: &str = "MkU3OEVBNTcwNTJENDM2Qg";
const PEER: PeerId = PeerId(1);
/// The Raft groups of the two partitions of `orders`.
const GROUPS: [RaftGroupId; 2] = [RaftGroupId(1), RaftGroupId(2)];

pub(super) fn identity() -> Identity {
    let mut identity = Identity::new(NODE, *b"directory-for-te", 1);
    identity.cluster_id = Some(CLUSTER.to_owned());
    identity
}

pub(super) fn wal_config() -> WalConfig {
    WalConfig {
        segment_bytes: 512 << 10,
        first_segment_bytes: 256 << 10,
        wal_max_bytes: 4 << 20,
        reserve_bytes: 16 << 10,
        ..WalConfig::new(Path::new(DATA), identity().wal(ShardId(0)))
    }
}

pub(super) fn batch_entry(index: u64, term: u64, offset: i64, values: &[Vec<u8>]) -> LogEntry {
    let mut builder =
        BatchBuilder::new().base_offset(KafkaOffset(offset)).leader_epoch(Term(term).leader_epoch());
    for value in values {
        builder.push(1, None, Some(value));
    }
    LogEntry {
        index: RaftIndex(index),
        term: Term(term),
        kind: EntryKind::Batch,
        base_offset: KafkaOffset(offset),
        data: builder.build().unwrap().freeze(),
    }
}

pub(super) fn empty_entry(index: u64, term: u64, offset: i64) -> LogEntry {
    let (kind, data) = (EntryKind::Empty, Bytes::new());
    LogEntry { index: RaftIndex(index), term: Term(term), kind, base_offset: KafkaOffset(offset), data }
}

fn state(term: u64) -> GroupState {
    GroupState {
        hard: HardState { term: Term(term), ..HardState::default() },
        peer: PEER,
        configuration: sole_voter_configuration(PEER),
        ..GroupState::default()
    }
}

pub(super) fn flush(disk: &SimDisk, wal: &mut ShardWal) {
    while let Some(wal_write) = wal.start_write() {
        perform_write_blocking(disk, &wal_write).unwrap();
        wal.on_write_done(wal_write.turn);
    }
}

/// Creates a node with the topic `orders`, with two partitions of `count` records each. Every record has its
/// own batch and its own WAL write.
fn node_with_records(count: u64) -> SimDisk {
    let disk = SimDisk::new(7);
    identity().store(&disk, Path::new(DATA)).unwrap();
    let mut wal = ShardWal::open(&disk, wal_config(), &mut Recovered::empty()).unwrap();
    let (first_group, first_peer) = MetadataState::default().next_ids();
    assert_eq!(first_group, GROUPS[0]);
    let assignment = |group: RaftGroupId| PartitionAssignment {
        group,
        replicas: vec![Replica { node: NODE, peer: PeerId(first_peer.0 + group.0 - first_group.0) }],
        first_leader: Some(NODE),
    };
    let commands = [
        Command::MintClusterId { cluster_id: CLUSTER.to_owned() },
        Command::CreateTopic {
            id: Uuid::from_u128(5),
            name: "orders".to_owned(),
            configs: BTreeMap::new(),
            partitions: GROUPS.iter().map(|group| assignment(*group)).collect(),
        },
    ];
    wal.put_state(RaftGroupId::METADATA, &state(1));
    wal.put_entry(RaftGroupId::METADATA, RaftIndex(0), &empty_entry(1, 1, 0));
    wal.put_entry(RaftGroupId::METADATA, RaftIndex(1), &batch_entry(2, 1, 0, &command::encode(&commands)));
    for group in GROUPS {
        wal.put_state(group, &state(3));
        wal.put_entry(group, RaftIndex(0), &empty_entry(1, 3, 0));
    }
    flush(&disk, &mut wal);
    for number in 0..count {
        for group in GROUPS {
            let entry = batch_entry(number + 2, 3, number as i64, &[value(group, number)]);
            wal.put_entry(group, RaftIndex(number + 1), &entry);
            flush(&disk, &mut wal);
        }
    }
    wal.close();
    flush(&disk, &mut wal);
    disk
}

fn value(group: RaftGroupId, number: u64) -> Vec<u8> {
    format!("value {number} of group {group}").into_bytes()
}

/// Corrupts the WAL by flipping a bit in the value of record `number` of the given Raft group.
fn corrupt(disk: &SimDisk, group: RaftGroupId, number: u64) {
    let path = slot_path(&shard_directory(Path::new(DATA), ShardId(0)), 0);
    let contents = disk.contents(&path).unwrap();
    let needle = value(group, number);
    let at = contents.windows(needle.len()).position(|window| window == needle).unwrap();
    disk.flip_bit(&path, at as u64, 1);
}

fn run(disk: &SimDisk, accept_loss: bool) -> Result<Report, RepairError> {
    let identity = load_identity(disk, Path::new(DATA), None)?;
    repair_with(disk, Path::new(DATA), identity, &wal_config(), accept_loss)
}

pub(super) fn recover_wal(disk: &SimDisk) -> Recovered {
    chronik_wal::recovery::recover(disk, &wal_config()).unwrap()
}

#[test]
fn valid_directory_needs_no_repair() {
    let disk = node_with_records(5);
    let report = run(&disk, true).unwrap();
    assert_eq!(report, Report::default());
    assert!(report.to_string().starts_with("No corruption found"));
}

#[test]
fn partition_keeps_the_entries_before_the_corruption() {
    let disk = node_with_records(9);
    corrupt(&disk, GROUPS[0], 4);
    let report = run(&disk, false).unwrap();
    assert!(!report.is_valid());
    let [corruption] = &report.damaged[..] else { panic!("{report}") };
    assert_eq!(corruption.partition, "orders-0");
    assert_eq!(
        (corruption.survives, corruption.known_end),
        ((KafkaOffset(0), KafkaOffset(4)), KafkaOffset(9))
    );
    assert!(
        recover_wal(&disk).damage.reason(GROUPS[0]).is_some(),
        "without --accept-loss, nothing must be changed"
    );

    assert!(run(&disk, true).unwrap().is_valid());
    let after = recover_wal(&disk);
    assert!(after.damage.is_empty());
    let repaired = &after.groups[&GROUPS[0]];
    assert_eq!(repaired.entries.len(), 5, "the term's initial empty entry and four batches must survive");
    let hard_state = repaired.state.as_ref().unwrap().hard;
    assert_eq!((hard_state.term, hard_state.commit), (Term(3 + TERM_INCREASE), RaftIndex(5)));
    assert_eq!(after.groups[&GROUPS[1]].entries.len(), 10, "the other partition is unchanged");
    assert_eq!(run(&disk, true).unwrap(), Report::default());
}

#[test]
fn repair_is_atomic_under_a_crash_at_any_write() {
    let before = node_with_records(6);
    corrupt(&before, GROUPS[1], 3);
    for crash_point in 1.. {
        let disk = before.crash(CrashPolicy::All);
        disk.crash_after(crash_point);
        let done = run(&disk, true).is_ok();
        let crash_policy =
            [CrashPolicy::SyncedOnly, CrashPolicy::Random, CrashPolicy::All][(crash_point % 3) as usize];
        let disk = disk.crash(crash_policy);
        let report = run(&disk, true).unwrap();
        assert!(report.is_valid() && report.damaged.len() <= 1, "step {crash_point}: {report}");
        let after = recover_wal(&disk);
        assert!(after.damage.is_empty(), "step {crash_point}");
        assert_eq!(after.groups[&GROUPS[1]].entries.len(), 4, "step {crash_point}");
        assert_eq!(after.groups[&GROUPS[0]].entries.len(), 7, "step {crash_point}");
        if done {
            assert!(
                crash_point > 20,
                "the repair finished before write {crash_point}, so too few crash points were tested"
            );
            return;
        }
    }
}

#[test]
fn repair_fails_if_the_metadata_log_has_lost_the_cluster_id() {
    let disk = node_with_records(2);
    let path = slot_path(&shard_directory(Path::new(DATA), ShardId(0)), 0);
    let contents = disk.contents(&path).unwrap();
    let at = contents.windows(CLUSTER.len()).position(|window| window == CLUSTER.as_bytes()).unwrap();
    disk.flip_bit(&path, at as u64, 1);
    for accept_loss in [false, true] {
        let error = run(&disk, accept_loss).unwrap_err();
        assert!(matches!(error, RepairError::MetadataLost(_)), "{error}");
    }
    assert!(recover_wal(&disk).damage.reason(RaftGroupId::METADATA).is_some());
}

#[test]
fn report_is_printed_as_a_table() {
    let disk = node_with_records(3);
    corrupt(&disk, GROUPS[0], 1);
    let text = run(&disk, false).unwrap().to_string();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 3, "{text}");
    assert!(lines[0].starts_with("SHARD  PARTITION  SURVIVES"), "{text}");
    assert!(lines[1].starts_with("0      orders-0   offsets 0..1 (2 entries in the WAL)"), "{text}");
    assert!(lines[1].contains("offsets 1..3 and any later ones"), "{text}");
    assert!(lines[2].contains("--accept-loss"), "{text}");
}

#[test]
fn a_newer_metadata_record_is_an_error_and_nothing_is_dropped() {
    let disk = node_with_records(1);
    let mut wal = ShardWal::open(&disk, wal_config(), &mut recover_wal(&disk)).unwrap();
    wal.put_entry(RaftGroupId::METADATA, RaftIndex(2), &batch_entry(3, 1, 2, &[b"\x63{}".to_vec()]));
    flush(&disk, &mut wal);
    let error = run(&disk, true).unwrap_err().to_string();
    assert!(error.contains("use the release that wrote it"), "{error}");
    assert_eq!(recover_wal(&disk).groups[&RaftGroupId::METADATA].entries.len(), 3);
}
