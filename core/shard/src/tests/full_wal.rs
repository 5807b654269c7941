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

const WAL_MAX: u64 = 5 << 20;
/// Size of a record value, small enough that its batch goes through the WAL instead of being written
/// directly.
const VALUE: usize = 30 << 10;
/// Enough batches for three times the WAL's size limit.
const BATCHES: i64 = 520;

fn setup() -> Setup {
    Setup { segments_kept: 1, wal_max_bytes: WAL_MAX, ..Setup::default() }
}

fn batch(bytes: usize) -> BytesMut {
    records_of(&[&vec![7; bytes]], WALL_MS)
}

/// Adds a corrupt replica that belongs to no topic, so that it stays until the test removes it.
fn corrupt(rig: &mut Rig) {
    let group = RaftGroupId(u64::from(u32::MAX));
    let corrupt = CorruptReplica {
        identity: PartitionIdentity { topic: "torn".into(), partition: 0, topic_id: [1; 16], group },
        reason: "a turn has a wrong checksum".into(),
        peer: PeerId(1),
        state: None,
        flushed: None,
        entries: Vec::new(),
        in_wal: true,
        is_foreign: false,
        leader: Default::default(),
    };
    rig.shard.context.corrupt.insert(group, corrupt);
}

fn assert_full(rig: &Rig) {
    let (_, bytes) = rig.shard.context.wal.usage();
    assert!(bytes.abs_diff(2 * WAL_MAX) <= 2 << 20, "{bytes}");
}

#[test]
fn node_with_a_full_wal_accepts_metadata_but_no_records() {
    let (full, leader) = (1, 2);
    for controller in [leader, full] {
        let mut cluster = Cluster::with(&setup());
        let group = cluster.topic(TOPIC, 1, &[]);
        for (group, to) in [(group, leader), (RaftGroupId::METADATA, controller)] {
            let from = cluster.leader(group);
            if from != to {
                super::memory::transfer(&mut cluster, from, group, to);
            }
        }
        corrupt(&mut cluster[full]);
        for _ in 0..BATCHES {
            assert_eq!(cluster.produce(leader, group, batch(VALUE), Acks::All).error, ErrorCode::None);
            cluster.advance(20);
        }
        cluster.advance(2_000);
        let taken = cluster.high_watermark(full, group);
        assert_eq!(cluster.leader(RaftGroupId::METADATA), controller);

        cluster.topic("later", 1, &[]);
        cluster.advance(2_000);
        assert!(cluster[full].shard.context.snapshot.topic("later").is_some());
        assert_full(&cluster[full]);
        assert!(taken < BATCHES && cluster.high_watermark(full, group) == taken, "{taken}");

        cluster[full].shard.context.corrupt.clear();
        cluster
            .wait_until("the node has caught up", |cluster| cluster.high_watermark(full, group) == BATCHES);
    }
}

#[test]
fn single_node_with_a_full_wal_still_deletes_topics() {
    let mut rig = Rig::with(setup());
    rig.topic(TOPIC, 1, &[]);
    let group = rig.topic("busy", 1, &[]);
    corrupt(&mut rig);
    // Large batches first, then small ones to fill the remaining space.
    for bytes in [VALUE, 1] {
        let waits = (0..BATCHES).any(|_| {
            let call = rig.send(Request::Produce(slice(vec![(group, batch(bytes))], Acks::All)));
            rig.advance(10_000);
            !matches!(rig.take(call), Some(Reply::Produce(all)) if all[0].error == ErrorCode::None)
        });
        assert!(waits, "the WAL never fills up");
    }
    assert_full(&rig);
    super::topics::delete(&mut rig);
    rig.shard.context.corrupt.clear();
    rig.advance(100);
    rig.fill(group, 1, VALUE);
}
