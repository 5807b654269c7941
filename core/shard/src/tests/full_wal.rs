//! Tests of a full WAL on a follower, on the active controller and on a single node.
//!
//! While a partition is corrupt, WAL segments are kept instead of recycled, so the WAL fills up. Only a
//! metadata change (a new replica or a topic deletion) resolves this, and that change must be written to the
//! same full WAL.

use bytes::BytesMut;
use chronik_net_codec::ErrorCode;
use chronik_wal::partition::PartitionIdentity;
use chronik_wal::types::{PeerId, RaftGroupId};

use super::*;
use crate::message::*;
use crate::open::CorruptReplica;

const WAL_MAX_BYTES: u64 = 5 << 20;
/// Size of a record value, small enough that its batch goes through the WAL instead of being written
/// directly.
const VALUE_BYTES: usize = 30 << 10;
/// Enough batches for three times the WAL's size limit.
const BATCHES: i64 = 520;

fn setup() -> Setup {
    Setup { segments_kept: 1, wal_max_bytes: WAL_MAX_BYTES, ..Setup::default() }
}

fn batch(bytes: usize) -> BytesMut {
    batch_of_values(&[&vec![7; bytes]], WALL_MS)
}

/// Adds a corrupt replica that belongs to no topic, so that it stays until the test removes it.
fn add_corrupt_replica(rig: &mut Rig) {
    let group = RaftGroupId(u64::from(u32::MAX));
    let corrupt = CorruptReplica {
        identity: PartitionIdentity { topic: "torn".into(), partition: 0, topic_id: [1; 16], group },
        reason: "a turn has a wrong checksum".into(),
        peer: PeerId(1),
        state: None,
        flushed: None,
        entries: Vec::new(),
        must_retain_wal: true,
        has_identity_mismatch: false,
        leader_contact: Default::default(),
    };
    rig.shard.context.corrupt.insert(group, corrupt);
}

fn assert_full(rig: &Rig) {
    let (_, bytes) = rig.shard.context.wal.usage();
    assert!(bytes.abs_diff(2 * WAL_MAX_BYTES) <= 2 << 20, "{bytes}");
}

#[test]
fn node_with_a_full_wal_accepts_metadata_but_no_records() {
    let (full_node, leader) = (1, 2);
    for controller in [leader, full_node] {
        let mut cluster = Cluster::with_setup(&setup());
        let group = cluster.create_topic(TOPIC, 1, &[]);
        for (group, to) in [(group, leader), (RaftGroupId::METADATA, controller)] {
            let from = cluster.wait_for_leader(group);
            if from != to {
                super::memory::transfer(&mut cluster, from, group, to);
            }
        }
        add_corrupt_replica(&mut cluster[full_node]);
        for _ in 0..BATCHES {
            assert_eq!(cluster.produce(leader, group, batch(VALUE_BYTES), Acks::All).error, ErrorCode::None);
            cluster.advance(20);
        }
        cluster.advance(2_000);
        let high_watermark = cluster.high_watermark(full_node, group);
        assert_eq!(cluster.wait_for_leader(RaftGroupId::METADATA), controller);

        cluster.create_topic("later", 1, &[]);
        cluster.advance(2_000);
        assert!(cluster[full_node].shard.context.snapshot.topic("later").is_some());
        assert_full(&cluster[full_node]);
        assert!(
            high_watermark < BATCHES && cluster.high_watermark(full_node, group) == high_watermark,
            "{high_watermark}"
        );

        cluster[full_node].shard.context.corrupt.clear();
        cluster.wait_until("the node has caught up", |cluster| {
            cluster.high_watermark(full_node, group) == BATCHES
        });
    }
}

#[test]
fn single_node_with_a_full_wal_still_deletes_topics() {
    let mut rig = Rig::with_setup(setup());
    rig.create_topic(TOPIC, 1, &[]);
    let group = rig.create_topic("busy", 1, &[]);
    add_corrupt_replica(&mut rig);
    // Large batches first, then small ones to fill the remaining space.
    for bytes in [VALUE_BYTES, 1] {
        let is_blocked = (0..BATCHES).any(|_| {
            let call = rig.send(Request::Produce(produce_slice(vec![(group, batch(bytes))], Acks::All)));
            rig.advance(10_000);
            !matches!(rig.take_reply(call), Some(Reply::Produce(all)) if all[0].error == ErrorCode::None)
        });
        assert!(is_blocked, "the WAL never fills up");
    }
    assert_full(&rig);
    super::topics::delete_topic(&mut rig);
    rig.shard.context.corrupt.clear();
    rig.advance(100);
    rig.produce_batches(group, 1, VALUE_BYTES);
}
