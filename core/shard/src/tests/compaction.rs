//! Tests of compacted topics: the records that remain after a round, on one node and on three, including
//! replicas that were down meanwhile.

use bytes::{Bytes, BytesMut};
use chronik_core_config::layers::ConfigMap;
use chronik_core_config::topic::TopicConfig;
use chronik_core_coordinator::transaction::ProducerIdAndEpoch;
use chronik_core_metadata::snapshot::{Snapshot, SnapshotBuilder};
use chronik_net_codec::ErrorCode;
use chronik_raft::driver::MemberChange;
use chronik_wal::batch;
use chronik_wal::compress::DecompressCaps;
use chronik_wal::planted::{Bug, plant};
use chronik_wal::records::{BatchBuilder, Marker, Records};
use chronik_wal::types::{NodeId, RaftGroupId};

use super::topics::delete_topic;
use super::*;
use crate::JobOwner;
use crate::message::*;
use crate::topics::roll_policy;

/// Topic configs that roll a new segment every second while records arrive, and compact as soon as a segment
/// is closed.
pub(super) const COMPACTED_CONFIGS: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "900"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "60000"),
];

/// Time to wait for a compaction round. It is longer than the back-off that follows a check which found
/// nothing to compact.
pub(super) const ROUND_MS: u64 = 20_000;

const NO_OFFSETS: [i64; 0] = [];

type TestRecord = (i64, Vec<u8>, Option<Vec<u8>>);

fn keyed_batch(records: &[(&str, Option<&str>)], timestamp: i64) -> BytesMut {
    let mut builder = BatchBuilder::new();
    for (key, value) in records {
        builder.push(timestamp, Some(key.as_bytes()), value.map(str::as_bytes));
    }
    builder.build().expect("a batch")
}

fn records_in(chunks: &[Bytes]) -> (Vec<TestRecord>, Option<i64>) {
    let mut records = Vec::new();
    let mut next = None;
    for (info, batch) in
        chunks.iter().flat_map(|chunk| batch::batches(chunk)).map(|batch| batch.expect("sound"))
    {
        next = Some(info.next_offset().0);
        for record in &Records::open(batch, &DecompressCaps::default()).expect("records") {
            let record = record.expect("a record");
            let key = record.key.unwrap_or_default().to_vec();
            records.push((record.offset.0, key, record.value.map(<[u8]>::to_vec)));
        }
    }
    (records, next)
}

/// Offsets of the records with this key.
fn offsets_of(records: &[TestRecord], key: &str) -> Vec<i64> {
    records.iter().filter(|record| record.1 == key.as_bytes()).map(|record| record.0).collect()
}

fn consume_all(mut fetch: impl FnMut(i64) -> FetchOutcome) -> Vec<TestRecord> {
    let (mut all, mut next) = (Vec::new(), 0);
    loop {
        let outcome = fetch(next);
        assert_eq!(outcome.error, ErrorCode::None);
        let (records, end) = records_in(&outcome.records);
        all.extend(records);
        match end {
            Some(end) if end > next => next = end,
            _ => {
                assert_eq!(next, outcome.high_watermark.0, "the consumer reaches the high watermark");
                return all;
            }
        }
    }
}

impl Cluster {
    pub(super) fn produce_keyed(&mut self, group: RaftGroupId, records: &[(&str, Option<&str>)]) {
        let leader = self.wait_for_leader(group);
        let batch = keyed_batch(records, self.now.wall_ms);
        let outcome = self.produce(leader, group, batch, Acks::All);
        assert_eq!(outcome.error, ErrorCode::None, "{outcome:?}");
        self.advance(1_000);
    }

    /// Returns the records in one replica's own files and memory.
    pub(super) fn replica_records(&mut self, node: i32, group: RaftGroupId) -> Vec<TestRecord> {
        consume_all(|offset| {
            let slice = fetch_slice_of(&[(group, offset)], 0);
            match self.call(node, Request::FetchFrom { slice, rack: "here".into() }) {
                Reply::Fetch(mut outcomes) => outcomes.remove(0),
                other => panic!("expected a Fetch reply, got {other:?}"),
            }
        })
    }
}

/// A broker's own config may enable compaction for all topics while an older node is still in the cluster.
/// The compacted log format must not be written then, either at startup or at run time.
#[test]
fn no_log_is_written_that_an_older_node_cannot_read() {
    let default = ("log.cleanup.policy".to_owned(), "compact".to_owned());
    let builder = SnapshotBuilder::new(NodeId(1), 1, [default].into());
    let older = Snapshot::clone(builder.current());
    let config = TopicConfig::resolve(&ConfigMap::new(), &older.layers);
    let newer = Snapshot { compacts: true, ..older.clone() };
    let compacts = |snapshot, topic| roll_policy(snapshot, &config, topic).is_compacted;
    assert!(compacts(&newer, "orders") && !compacts(&newer, "__consumer_offsets"));
    assert!(!compacts(&older, "orders"));
}

fn rig_with_store(configs: &[(&str, &str)]) -> (Rig, RaftGroupId) {
    let mut rig = Rig::with_setup(super::tiering::tiered_setup());
    rig.advance(2_000);
    let group = rig.create_topic(TOPIC, 1, &[&COMPACTED_CONFIGS[1..], configs].concat());
    (rig, group)
}

fn write_and_wait(rig: &mut Rig, group: RaftGroupId, record: (&str, Option<&str>), wait_ms: u64) {
    assert_eq!(rig.produce(group, keyed_batch(&[record], rig.now.wall_ms)).error, ErrorCode::None);
    rig.advance(wait_ms);
}

/// Returns the offsets of a key that a consumer gets, from the object store too.
fn served_offsets(rig: &mut Rig, group: RaftGroupId, key: &str) -> Vec<i64> {
    let [start, end] = [-2, -1].map(|timestamp| rig.list_offset(group, timestamp).offset.0);
    let fetch = |offset: i64| {
        let wait_ms = if offset < end { 500 } else { 0 };
        rig.fetch_slice(fetch_slice_of(&[(group, offset.max(start))], wait_ms)).remove(0)
    };
    offsets_of(&consume_all(fetch), key)
}

#[test]
fn a_tombstone_stays_while_the_object_store_serves_an_older_value() {
    let (mut rig, group) =
        rig_with_store(&[("remote.storage.enable", "true"), ("local.retention.bytes", "1")]);
    write_and_wait(&mut rig, group, ("gone", Some("old")), 1_000);
    write_and_wait(&mut rig, group, ("other", Some("value")), 10_000);
    rig.set_config("local.retention.bytes", "-1");
    write_and_wait(&mut rig, group, ("gone", None), 1_000);

    // The permission is withdrawn before the leader has deleted the objects.
    rig.set_config("remote.log.delete.on.disable", "true");
    rig.set_config("remote.storage.enable", "false");
    rig.set_config("remote.log.delete.on.disable", "false");
    rig.set_config("cleanup.policy", "compact");
    (0..10).for_each(|_| write_and_wait(&mut rig, group, ("other", Some("value")), ROUND_MS));
    assert_eq!(served_offsets(&mut rig, group, "gone"), [0, 2]);
    assert_eq!(rig.shard.context.metrics.uncompactable_partitions.get(), 1);
    let partition = &rig.shard.context.partitions[&group];
    assert_eq!(partition.objects().map(|list| list.end()), Some(partition.high_watermark));

    rig.set_config("remote.log.delete.on.disable", "true");
    (0..10).for_each(|_| write_and_wait(&mut rig, group, ("other", Some("value")), ROUND_MS));
    assert_eq!(served_offsets(&mut rig, group, "gone"), NO_OFFSETS);
    assert_eq!(rig.shard.context.metrics.uncompactable_partitions.get(), 0);
}

#[test]
fn a_backup_that_becomes_the_tier_serves_no_old_value_without_its_tombstone() {
    let (mut rig, group) = rig_with_store(&[("cleanup.policy", "compact"), ("segment.bytes", "1048576")]);
    write_and_wait(&mut rig, group, ("gone", Some("old")), 10_000);
    let filler = "x".repeat(60_000);
    (1..=60).for_each(|key| write_and_wait(&mut rig, group, (&key.to_string(), Some(&filler)), 0));
    write_and_wait(&mut rig, group, ("gone", None), 10_000);
    (0..15).for_each(|_| write_and_wait(&mut rig, group, ("other", Some(&filler)), ROUND_MS));
    assert_eq!(served_offsets(&mut rig, group, "gone"), NO_OFFSETS);

    rig.set_config("cleanup.policy", "delete");
    rig.set_config("remote.storage.enable", "true");
    for (local_bytes, expected) in [("2000000", &[][..]), ("1", &[0, 61])] {
        rig.set_config("local.retention.bytes", local_bytes);
        (0..2).for_each(|_| write_and_wait(&mut rig, group, ("other", Some("value")), ROUND_MS));
        assert!(rig.shard.context.partitions[&group].depends_on_store());
        assert_eq!(served_offsets(&mut rig, group, "gone"), expected, "{local_bytes}");
    }
}

#[test]
fn compaction_keeps_the_newest_record_of_each_key() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &COMPACTED_CONFIGS);
    let write = |rig: &mut Rig, records: &[(&str, Option<&str>)]| {
        let outcome = rig.produce(group, keyed_batch(records, rig.now.wall_ms));
        assert_eq!(outcome.error, ErrorCode::None, "{outcome:?}");
        rig.advance(1_000);
    };
    for number in 0..20 {
        let value = number.to_string();
        write(&mut rig, &[("a", Some(&value)), (if number == 3 { "once" } else { "b" }, Some(&value))]);
    }
    write(&mut rig, &[("a", None)]);
    write(&mut rig, &[("last", Some("1"))]);
    rig.advance(ROUND_MS);
    let all = |rig: &mut Rig| consume_all(|offset| rig.fetch(group, offset));
    let remaining = all(&mut rig);
    assert_eq!(offsets_of(&remaining, "once"), [7]);
    assert_eq!(offsets_of(&remaining, "b"), [39], "{remaining:?}");
    assert_eq!(offsets_of(&remaining, "a"), [40], "only the tombstone remains");
    let mut rig = rig.crash();
    assert_eq!(all(&mut rig), remaining);
    rig.advance(60_000);
    write(&mut rig, &[("last", Some("2"))]);
    write(&mut rig, &[("last", Some("3"))]);
    rig.advance(ROUND_MS);
    assert_eq!(offsets_of(&all(&mut rig), "a"), NO_OFFSETS, "the tombstone has expired");
    assert_eq!(offsets_of(&all(&mut rig), "once"), [7]);
    assert!(rig.fatal.is_none());
}

#[test]
fn record_without_key_is_rejected_and_its_index_reported() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &COMPACTED_CONFIGS);
    let mut builder = BatchBuilder::new();
    builder.push(WALL_MS, Some(b"key"), Some(b"1")).push(WALL_MS, None, Some(b"2"));
    let outcome = rig.produce(group, builder.build().unwrap());
    assert_eq!(outcome.error, ErrorCode::InvalidRecord);
    assert_eq!(outcome.record_errors.iter().map(|error| error.0).collect::<Vec<_>>(), [1]);
}

/// With both policies, retention also deletes whole old segments, even if they hold a key's newest record.
#[test]
fn retention_applies_to_a_topic_with_both_cleanup_policies() {
    let mut rig = Rig::new();
    let configs =
        [&COMPACTED_CONFIGS[1..], &[("cleanup.policy", "compact,delete"), ("retention.ms", "100000")]]
            .concat();
    let group = rig.create_topic(TOPIC, 1, &configs);
    for number in 0..10 {
        let key = (number % 3).to_string();
        let outcome = rig.produce(group, keyed_batch(&[(&key, Some("value"))], rig.now.wall_ms));
        assert_eq!(outcome.error, ErrorCode::None);
        rig.advance(1_000);
    }
    rig.advance(ROUND_MS);
    let remaining = consume_all(|offset| rig.fetch(group, offset));
    assert_eq!(remaining.iter().map(|record| record.0).collect::<Vec<_>>(), [6, 7, 8, 9]);
    rig.advance(100_000);
    rig.advance(300_000);
    assert_eq!(rig.shard.context.partitions[&group].log_start.0, 10, "all records have expired");
}

/// The files are read from their start again if the deletion is lost with the WAL.
#[test]
fn compaction_removes_aborted_records_below_the_log_start() {
    let mut rig = Rig::new();
    let configs = [&COMPACTED_CONFIGS[1..], &[("cleanup.policy", "compact,delete")]].concat();
    let group = rig.create_topic(TOPIC, 1, &configs);
    let producers = &mut rig.shard.context.partitions.get_mut(&group).unwrap().producers;
    let number = producers.start_verification(7, 0);
    assert!(producers.complete_verification(7, number));
    let mut builder = BatchBuilder::new().producer(7, 0, 0).transactional();
    builder.push(rig.now.wall_ms, Some(b"key"), Some(b"aborted value"));
    let Request::Produce(mut slice) = transactional_produce_request(group, 7, 0) else {
        panic!("expected a Produce request")
    };
    slice.items[0].records = builder.build().unwrap();
    let reply = rig.call(Request::Produce(slice));
    assert!(matches!(reply, Reply::Produce(outcomes) if outcomes[0].error == ErrorCode::None));
    let marker = Marker { commits: false, coordinator_epoch: 0 };
    let producer = ProducerIdAndEpoch { id: 7, epoch: 0 };
    rig.call(Request::Markers(vec![MarkerItem { group, producer, marker, version: 1 }]));
    for key in ["a", "b", "c", "d", "e"] {
        let outcome = rig.produce(group, keyed_batch(&[(key, Some("kept value"))], rig.now.wall_ms));
        assert_eq!(outcome.error, ErrorCode::None);
        assert_eq!(rig.delete_records(group, 2).map(|start| start.0), Ok(2));
        rig.advance(1_000);
    }
    rig.advance(ROUND_MS);
    let name = format!("{TOPIC}-0/{:020}.log", 0);
    let path = rig.disk.files().into_iter().find(|path| path.ends_with(&name)).unwrap();
    let contents = rig.disk.contents(&path).unwrap();
    let text = String::from_utf8_lossy(&contents);
    assert!(text.contains("kept value") && !text.contains("aborted value"), "{text:?}");
}

/// Changes the cleanup policy of a topic that has records, and then changes it back.
#[test]
fn a_topic_may_be_compacted_later() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[("segment.ms", "900"), ("min.cleanable.dirty.ratio", "0.01")]);
    let write = |rig: &mut Rig, count: usize| {
        for _ in 0..count {
            let outcome = rig.produce(group, keyed_batch(&[("key", Some("value"))], rig.now.wall_ms));
            assert_eq!(outcome.error, ErrorCode::None);
            rig.advance(1_000);
        }
    };
    // A record without a key, written before the topic was compacted.
    assert_eq!(rig.produce(group, batch_of_values(&[b"no key"], rig.now.wall_ms)).error, ErrorCode::None);
    write(&mut rig, 5);
    rig.advance(ROUND_MS);
    assert_eq!(consume_all(|offset| rig.fetch(group, offset)).len(), 6);
    rig.set_config("cleanup.policy", "compact");
    write(&mut rig, 2);
    rig.advance(ROUND_MS);
    let remaining = consume_all(|offset| rig.fetch(group, offset));
    assert_eq!(offsets_of(&remaining, "key").last(), Some(&7));
    assert!(remaining.len() <= 2, "{remaining:?}");
    rig.set_config("cleanup.policy", "delete");
    write(&mut rig, 5);
    rig.advance(ROUND_MS);
    assert_eq!(consume_all(|offset| rig.fetch(group, offset)).len(), remaining.len() + 5);
    assert!(rig.crash().fatal.is_none());
}

/// Deletes a key while a follower is down, and returns the offsets that the follower has for that key after
/// it has caught up. With the planted bug, the leader removes the tombstone without waiting for the follower.
fn value_after_a_lost_tombstone(bug: Option<Bug>) -> Vec<i64> {
    plant(bug);
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &COMPACTED_CONFIGS);
    cluster.produce_keyed(group, &[("gone", Some("1"))]);
    let leader = cluster.wait_for_leader(group);
    let down_node = cluster.other_running_nodes(leader)[0];
    cluster.kill(down_node, true);
    cluster.produce_keyed(group, &[("gone", None)]);
    for _ in 0..3 {
        cluster.produce_keyed(group, &[("other", Some("1"))]);
        cluster.produce_keyed(group, &[("other", Some("2"))]);
        cluster.advance(ROUND_MS + 60_000);
    }
    cluster.restart(down_node);
    cluster.advance(2 * ROUND_MS);
    let key_offsets = offsets_of(&cluster.replica_records(down_node, group), "gone");
    plant(None);
    key_offsets
}

/// Deletes a key whose value is backed up while the object store is stalled. Returns the key's offsets on
/// disk at the end of the stall, and some time after it.
#[cfg(debug_assertions)]
fn tombstone_around_a_stall(bug: Option<Bug>) -> [Vec<i64>; 2] {
    plant(bug);
    let mut setup = Setup::default();
    setup.limits.tiering = Some(crate::TieringLimits { upload_interval_ms: 2_000, ..Default::default() });
    let mut rig = Rig::with_setup(setup);
    let group = rig.create_topic(TOPIC, 1, &COMPACTED_CONFIGS);
    rig.produce(group, keyed_batch(&[("gone", Some("1"))], rig.now.wall_ms));
    rig.advance(ROUND_MS);
    rig.store.is_stalled = true;
    rig.produce(group, keyed_batch(&[("gone", None)], rig.now.wall_ms));
    let key_offsets = [true, false].map(|is_stalled| {
        rig.store.is_stalled = is_stalled;
        for _ in 0..4 {
            rig.advance(ROUND_MS + 60_000);
            rig.produce(group, keyed_batch(&[("other", Some("1"))], rig.now.wall_ms));
        }
        offsets_of(&consume_all(|offset| rig.fetch(group, offset)), "gone")
    });
    plant(None);
    key_offsets
}

#[test]
#[cfg(debug_assertions)]
fn a_tombstone_is_kept_until_the_backup_has_it() {
    assert_eq!(tombstone_around_a_stall(None), [vec![1], vec![]]);
    assert_eq!(tombstone_around_a_stall(Some(Bug::TombstoneNotBackedUp)), [NO_OFFSETS, NO_OFFSETS]);
}

#[test]
#[cfg(debug_assertions)]
fn removing_a_tombstone_too_early_is_detected() {
    assert_eq!(value_after_a_lost_tombstone(None), [1]);
    assert_eq!(
        value_after_a_lost_tombstone(Some(Bug::TombstoneRemovedEarly)),
        [0],
        "with the bug, the deleted value reappears"
    );
}

#[test]
fn a_replica_that_was_down_does_not_bring_a_key_back() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &COMPACTED_CONFIGS);
    cluster.produce_keyed(group, &[("gone", Some("1")), ("kept", Some("1"))]);
    let leader = cluster.wait_for_leader(group);
    let down_node = cluster.other_running_nodes(leader)[0];
    cluster.kill(down_node, true);
    cluster.produce_keyed(group, &[("gone", None)]);
    for number in 0..5 {
        cluster.produce_keyed(group, &[("other", Some(&number.to_string()))]);
    }
    cluster.advance(ROUND_MS + 60_000);
    cluster.produce_keyed(group, &[("other", Some("more"))]);
    cluster.produce_keyed(group, &[("other", Some("more"))]);
    cluster.advance(ROUND_MS);
    let remaining = cluster.replica_records(leader, group);
    assert_eq!(
        offsets_of(&remaining, "gone"),
        [2],
        "the tombstone is kept because one replica does not have it"
    );
    cluster.restart(down_node);
    cluster.advance(2 * ROUND_MS);
    assert_eq!(
        offsets_of(&cluster.replica_records(down_node, group), "gone"),
        [2],
        "the tombstone replaces the value on the restarted replica too"
    );
    // All replicas have the tombstone now. Let its retention time pass again.
    cluster.advance(60_000);
    for _ in 0..2 {
        cluster.produce_keyed(group, &[("other", Some("again"))]);
        cluster.produce_keyed(group, &[("other", Some("again"))]);
        cluster.advance(ROUND_MS);
    }
    for node in [1, 2, 3] {
        let remaining = cluster.replica_records(node, group);
        assert_eq!(offsets_of(&remaining, "gone"), NO_OFFSETS, "on node {node}: {remaining:?}");
        assert_eq!(offsets_of(&remaining, "kept"), [1]);
    }
}

#[test]
fn a_replica_that_leaves_and_rejoins_during_one_reassignment_does_not_bring_a_key_back() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 1, &COMPACTED_CONFIGS);
    let leader = cluster.wait_for_leader(group);
    let others = cluster.other_running_nodes(leader);
    let (down_node, returning_node) = (others[1], others[0]);
    cluster.produce_keyed(group, &[("gone", Some("1")), ("kept", Some("1"))]);
    cluster.kill(down_node, true);
    super::membership::reassign(&mut cluster, &[leader, returning_node, down_node]);
    cluster.advance(10_000);
    assert_eq!(offsets_of(&cluster.replica_records(returning_node, group), "gone"), [0]);
    // The replica stays assigned while the reassignment waits for the other node.
    let peer = cluster[returning_node].shard.context.driver.state(group).unwrap().peer;
    cluster[leader].shard.context.driver.change_member(group, MemberChange::Remove(peer)).unwrap();
    super::membership::reassign(&mut cluster, &[leader, down_node]);
    cluster.produce_keyed(group, &[("gone", None)]);
    for _ in 0..4 {
        (0..2).for_each(|_| cluster.produce_keyed(group, &[("other", Some("more"))]));
        cluster.advance(ROUND_MS + 60_000);
    }
    assert_eq!(offsets_of(&cluster.replica_records(leader, group), "gone"), [2], "the tombstone is kept");
}

#[test]
fn new_replica_catches_up_from_a_compacted_log() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &COMPACTED_CONFIGS);
    for number in 0..30 {
        let key = (number % 4).to_string();
        cluster.produce_keyed(group, &[(&key, Some("value")), ("all", Some(&key))]);
    }
    cluster.advance(ROUND_MS);
    let leader = cluster.wait_for_leader(group);
    let remaining = cluster.replica_records(leader, group);
    assert!(remaining.len() < 12, "{remaining:?}");
    let other = cluster.other_running_nodes(leader)[0];
    cluster.kill(other, true);
    cluster.restart_wiped(other);
    cluster.advance(ROUND_MS);
    assert_eq!(cluster.replica_records(other, group), remaining);
    // After a failover, the new leader continues at the same offset.
    cluster.kill(leader, true);
    cluster.produce_keyed(group, &[("all", Some("new"))]);
    let new_leader = cluster.wait_for_leader(group);
    assert_eq!(offsets_of(&cluster.replica_records(new_leader, group), "all").last(), Some(&60));
}

/// The topic is deleted while a segment is being replaced or a compaction step is running. Other topics are
/// still compacted.
#[test]
fn deleted_topic_does_not_block_compaction_of_others() {
    for held_jobs in 1..12 {
        let mut rig = Rig::new();
        let group = rig.create_topic(TOPIC, 1, &COMPACTED_CONFIGS);
        let other = rig.create_topic("other", 1, &COMPACTED_CONFIGS);
        let write = |rig: &mut Rig, group: RaftGroupId| {
            for number in 0..6 {
                let value = number.to_string();
                let outcome = rig.produce(group, keyed_batch(&[("key", Some(&value))], rig.now.wall_ms));
                assert_eq!(outcome.error, ErrorCode::None);
                rig.advance(1_000);
            }
        };
        write(&mut rig, group);
        // Stop after `held_jobs` steps and replacements of the round.
        let mut seen = 0;
        while seen < held_jobs {
            rig.hold_jobs = true;
            rig.advance(1_000);
            let is_compaction_job =
                |owner: &JobOwner| matches!(owner, JobOwner::Compaction(_) | JobOwner::Files(_));
            seen += rig.shard.context.jobs.values().filter(|owner| is_compaction_job(owner)).count().max(1);
            if seen < held_jobs {
                rig.run_jobs();
            }
        }
        delete_topic(&mut rig);
        rig.hold_jobs = false;
        rig.run_jobs();
        rig.advance(ROUND_MS);
        write(&mut rig, other);
        rig.advance(2 * ROUND_MS);
        let remaining = consume_all(|offset| rig.fetch(other, offset));
        assert!(remaining.len() <= 2, "after {held_jobs} jobs: {remaining:?}");
        assert!(!rig.shard.storage.has_removed_files() && rig.fatal.is_none());
    }
}

/// A shutdown does not wait for a round, and compaction resumes after the restart.
#[test]
fn shutdown_does_not_wait_for_compaction() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &COMPACTED_CONFIGS);
    for number in 0..12 {
        let value = number.to_string();
        rig.produce(group, keyed_batch(&[("key", Some(&value))], rig.now.wall_ms));
        rig.advance(300);
    }
    rig.hold_jobs = true;
    rig.advance(3_000);
    rig.hold_jobs = false;
    let mut rig = rig.restart();
    rig.advance(ROUND_MS);
    assert!(
        consume_all(|offset| rig.fetch(group, offset)).len() <= 6,
        "everything except the newest segment is compacted"
    );
}
