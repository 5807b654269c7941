//! Tests that the producer state is complete on every replica, regardless of how the replica got its log and
//! of the size of the state.

use bytes::Bytes;
use chronik_core_coordinator::transaction::ProducerIdAndEpoch;
use chronik_net_codec::ErrorCode;
use chronik_raft::driver::Proposal;
use chronik_wal::entry::{EntryKind, offset_payload};
use chronik_wal::partition::ProducerSnapshot;
use chronik_wal::producer_state::ProducerLimits;
use chronik_wal::records::Marker;
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::*;
use crate::message::*;

const PRODUCERS: i64 = 40;

/// Returns two setups. In the first, the state of [`PRODUCERS`] producers is too large for the WAL. In the
/// second, it fits.
fn setups() -> [Setup; 2] {
    let mut spilling = Setup::default();
    spilling.limits.producer_state_bytes_max = 200;
    [spilling, Setup::default()]
}

/// Produces the first batch of each producer, and returns the base offsets. On later calls the batches are
/// retries.
fn produce_first_batches(mut produce: impl FnMut(bytes::BytesMut) -> ProduceOutcome) -> Vec<i64> {
    (0..PRODUCERS).map(|id| produce(idempotent_batch(id, 0, 0, 1)).base_offset.0).collect()
}

#[test]
fn producers_of_deleted_records_survive_a_crash_at_any_time() {
    for (setup, wait_ms) in setups().iter().flat_map(|setup| [0, 300, 1_000, 20_000].map(|ms| (setup, ms))) {
        let mut rig = Rig::with_setup(setup.clone());
        let group = rig.create_topic(TOPIC, 1, &[]);
        let first = produce_first_batches(|batch| rig.produce(group, batch));
        assert_eq!(rig.delete_records(group, PRODUCERS - 1), Ok(KafkaOffset(PRODUCERS - 1)));
        for _ in 0..2 {
            rig.advance(wait_ms);
            rig = rig.crash();
            assert_eq!(produce_first_batches(|batch| rig.produce(group, batch)), first, "after {wait_ms} ms");
        }
    }
}

#[test]
fn a_large_state_moves_from_the_wal_to_a_snapshot_file() {
    let [spilling, _] = setups();
    let mut rig = Rig::with_setup(spilling);
    let group = rig.create_topic(TOPIC, 1, &[]);
    produce_first_batches(|batch| rig.produce(group, batch));
    assert!(rig.delete_records(group, PRODUCERS).is_ok());
    rig.advance(20_000);
    assert!(rig.shard.driver().state(group).unwrap().snapshot_data.len() < 200);
    assert_eq!(rig.files(TOPIC, 0, "snapshot").len(), 1);
}

/// The producers of a replica, with their sequence numbers.
fn producers_on(cluster: &Cluster, node: i32, group: RaftGroupId) -> Vec<(i64, i32)> {
    let views = cluster[node].shard.partitions()[&group].producers.active_producers();
    views.map(|view| (view.producer_id, view.last_sequence)).collect()
}

#[test]
fn a_replica_that_restarts_at_any_step_of_its_catch_up_has_all_producers() {
    for (setup, steps) in setups().iter().flat_map(|setup| [1, 3, 6, 10, 20, 60].map(|steps| (setup, steps)))
    {
        let mut cluster = Cluster::with_setup(setup);
        let group = cluster.create_topic(TOPIC, 1, &[]);
        let leader = cluster.wait_for_leader(group);
        let lagging_node = cluster.other_running_nodes(leader)[0];
        cluster.kill(lagging_node, true);
        produce_first_batches(|batch| cluster.produce(leader, group, batch, Acks::All));
        for sequence in 1..30 {
            let outcome = cluster.produce(leader, group, idempotent_batch(0, 0, sequence, 1), Acks::All);
            assert_eq!(outcome.error, ErrorCode::None);
        }
        let items = vec![DeleteItem { group, before: KafkaOffset(PRODUCERS) }];
        cluster.call(leader, Request::DeleteRecords { items, timeout_ms: 5_000 });
        cluster.advance(20_000);

        cluster.restart(lagging_node);
        (0..steps).for_each(|_| _ = cluster.step());
        cluster.kill(lagging_node, true);
        cluster.restart(lagging_node);
        cluster.wait_until("the restarted replica catches up", |cluster| {
            cluster.high_watermark(lagging_node, group) == PRODUCERS + 29
        });
        cluster.advance(3_000);
        cluster.kill(lagging_node, true);
        cluster.restart(lagging_node);
        cluster.advance(3_000);
        assert_eq!(
            producers_on(&cluster, lagging_node, group).len(),
            PRODUCERS as usize,
            "restarted after {steps} steps"
        );
        assert_eq!(producers_on(&cluster, lagging_node, group), producers_on(&cluster, leader, group));
    }
}

/// Compaction ends at a segment boundary, which may lie within a transaction.
#[test]
fn an_aborted_transaction_across_the_end_of_compaction_is_listed_whichever_snapshot_a_start_uses() {
    const RECORDS: i64 = 8;
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    let producers = &mut rig.shard.context.partitions.get_mut(&group).unwrap().producers;
    let number = producers.start_verification(7, 0);
    assert!(producers.complete_verification(7, number));
    let encoded = |rig: &Rig| rig.shard.partitions()[&group].producers.encode_with_activity();
    let mut states = vec![encoded(&rig)];
    for sequence in 0..RECORDS as i32 {
        let reply = rig.call(transactional_produce_request(group, 7, sequence));
        assert!(matches!(reply, Reply::Produce(outcomes) if outcomes[0].error == ErrorCode::None));
        states.push(encoded(&rig));
    }
    let marker = Marker { commits: false, coordinator_epoch: 0 };
    let producer = ProducerIdAndEpoch { id: 7, epoch: 0 };
    rig.call(Request::Markers(vec![MarkerItem { group, producer, marker, version: 1 }]));
    let last = encoded(&rig);
    let compacted = Proposal { kind: EntryKind::CompactedTo, data: offset_payload(KafkaOffset(1)) };
    rig.shard.context.driver.propose(group, compacted).unwrap();
    rig.run_until_idle();
    rig.checkpoint(group);

    let (disk, end) = (rig.disk.clone(), KafkaOffset(RECORDS + 1));
    let partition = rig.shard.context.partitions.get_mut(&group).unwrap();
    // Try both a snapshot taken at the offset, and a later one that is cut back to it.
    for (offset, bytes) in (0..).zip(&states).flat_map(|(offset, bytes)| [(offset, bytes), (offset, &last)]) {
        let snapshot = Some(ProducerSnapshot { offset: KafkaOffset(offset), bytes: bytes.clone().into() });
        let limits = ProducerLimits::default();
        partition.recover_producers(&*disk, snapshot, &Bytes::new(), end, limits, WALL_MS).unwrap();
        let listed = partition.producers.aborted(KafkaOffset(1), KafkaOffset(2));
        assert_eq!(
            (listed.len(), partition.producers.first_unstable_offset()),
            (1, None),
            "from offset {offset}"
        );
    }
}

/// A producer snapshot omits the aborted transactions below the log start. It must not be written while a
/// crash could still restore an older log start.
#[test]
fn no_snapshot_is_written_before_the_log_start_is_durable() {
    let limits = crate::ShardLimits { write_behind_bytes: 1, producer_replay_bytes: 1, ..Default::default() };
    let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 3, 100);
    let snapshots = |rig: &Rig| rig.files(TOPIC, 0, ".snapshot").len();
    let before = snapshots(&rig);
    rig.hold_wal_writes = true;
    let items = vec![DeleteItem { group, before: chronik_wal::types::KafkaOffset(3) }];
    rig.send(Request::DeleteRecords { items, timeout_ms: 5_000 });
    rig.run_until_idle();
    rig.complete_wal_write();
    rig.run_until_idle();
    // The entry has closed the segment; the state with the new log start is in the next WAL write.
    rig.shard.storage.flush_soon(&mut rig.shard.context, group, chronik_wal::types::RaftIndex(1));
    rig.run_until_idle();
    assert_eq!((rig.files(TOPIC, 0, ".log").len(), snapshots(&rig)), (2, before));
    rig.hold_wal_writes = false;
    rig.produce_batches(group, 1, 100);
    rig.checkpoint(group);
    assert!(snapshots(&rig) > before);
}
