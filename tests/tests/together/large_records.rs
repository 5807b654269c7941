//! Records of the maximum request size must be stored, replicated and read, and must survive a restart.

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::Broker;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT};
use chronik_tests::records::{batch, read_all};
use chronik_tests::topics::{create, create_replicated};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, report};

const TOPIC: &str = "large";
const TOPIC_CONFIGS: [(&str, &str); 1] = [("max.message.bytes", "104857600")];
/// `socket.request.max.bytes` minus the request overhead around the value.
const VALUE_BYTES: usize = 104_857_600 - 1_024;
/// Limit on a node's memory use, regardless of how much data it has stored and read. The limit allows for
/// four copies of a record: in the request, in its Raft entry, in the WAL write buffer, and in the buffer for
/// writing partition files.
const MEMORY_MAX: u64 = 1 << 30;

/// Returns a value in which no two blocks are the same.
fn value(seed: u64) -> Vec<u8> {
    let mut block: Vec<u8> =
        (0..1 << 16).map(|at: u32| at.wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect();
    let mut value = Vec::with_capacity(VALUE_BYTES);
    while value.len() < VALUE_BYTES {
        let block_id = seed + value.len() as u64;
        block[..8].copy_from_slice(&block_id.to_le_bytes());
        value.extend_from_slice(&block[..block.len().min(VALUE_BYTES - value.len())]);
    }
    value
}

fn produce(connection: &mut Connection, value: &[u8], offset: i64) {
    let response = connection.produce(TOPIC, 0, batch(&[value])).expect("a response");
    assert_eq!((response.error, response.base_offset), (ErrorCode::None, offset));
}

fn assert_values(connection: &mut Connection, values: &[&[u8]]) {
    let read = read_all(connection, TOPIC, 0).expect("the partition can be read");
    assert_eq!(read.len(), values.len());
    assert!(
        read.iter().zip(values).all(|(record, value)| record.value == **value),
        "every value must be read back unchanged"
    );
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn one_node_keeps_records_as_large_as_a_request() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("large-records");
    let mut connection = broker.connect();
    create(&mut connection, TOPIC, 1, &TOPIC_CONFIGS);
    let (large, small) = (value(1), b"small".to_vec());
    produce(&mut connection, &small, 0);
    produce(&mut connection, &large, 1);
    produce(&mut connection, &small, 2);
    produce(&mut connection, &large, 3);
    let all: [&[u8]; 4] = [&small, &large, &small, &large];
    assert_values(&mut connection, &all);
    let peak = broker.process().peak_resident_bytes();
    report(&format!("peak memory with two records of 100 MiB: {} MiB", peak >> 20));
    assert!(peak < MEMORY_MAX, "peak memory was {} MiB", peak >> 20);
    broker.kill();
    broker.restart();
    assert_values(&mut broker.connect(), &all);
}

/// A follower that was down catches up, after which it has the same records as the other replicas.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn three_nodes_keep_records_as_large_as_a_request() {
    let _machine = lock::machine_exclusive();
    let mut cluster = Cluster::start("large-replicated");
    create_replicated(&mut cluster.connect(1), TOPIC, 1, &TOPIC_CONFIGS);
    let leader = cluster.leader(TOPIC, 0);
    let large = value(2);
    produce(&mut cluster.connect(leader), &large, 0);
    let follower = cluster.ids().into_iter().find(|id| *id != leader).expect("a follower");
    cluster.kill(follower);
    produce(&mut cluster.connect(leader), b"small", 1);
    produce(&mut cluster.connect(leader), &large, 2);
    cluster.restart(follower);
    cluster.wait_in_sync(TOPIC, FORMATION_TIMEOUT);
    cluster.kill(leader);
    let successor = cluster.leader(TOPIC, 0);
    assert_ne!(successor, leader);
    assert_values(&mut cluster.connect(successor), &[&large, b"small", &large]);
}
