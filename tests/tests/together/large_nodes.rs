//! One node with many shards: what clients send stays within its memory, and does not occupy its shards.

use std::fs;

use bytes::BytesMut;
use chronik_net::codec::{ApiKey, ProduceRequest};
use chronik_tests::broker::{Broker, Options};
use chronik_tests::lock;
use chronik_tests::process::status_kib;
use chronik_tests::records::{batch, read_all};
use chronik_tests::topics::create;
use chronik_tests::wire::{Connection, produce_request};

const SHARDS: i32 = 16;
const MEMORY_MIB: u64 = 512;

/// Sends one request with a batch for each topic, as the Java producer does.
fn produce_together(connection: &mut Connection, partition: i32, batches: [(&str, BytesMut); 2]) {
    let [first, second] = batches.map(|(topic, batch)| produce_request(topic, partition, batch, -1));
    let request = ProduceRequest { topics: [first.topics, second.topics].concat(), ..second };
    let header = connection.next_header(ApiKey::Produce, 9);
    connection.send_raw(&request.encode(&header).unwrap().to_contiguous()).unwrap();
    connection.receive().unwrap();
}

#[test]
fn small_batches_in_large_requests_stay_within_the_memory() {
    let _machine = lock::machine_shared();
    let options = Options::default().shards(SHARDS as u16).argument(&format!("--memory={MEMORY_MIB}MiB"));
    let mut broker = Broker::start_with("mixed-batches", options);
    let (mut connection, process_id) = (broker.connect(), broker.process().id());
    ["busy", "quiet"].into_iter().for_each(|topic| create(&mut connection, topic, SHARDS, &[]));
    let (large, small) = (batch(&["x".repeat(1_000_000)]), batch(&["audit"]));
    // The requests add up to one and a half times the memory.
    for number in 0..48 * SHARDS {
        produce_together(
            &mut connection,
            number % SHARDS,
            [("busy", large.clone()), ("quiet", small.clone())],
        );
        let heap_mib = status_kib(process_id, "RssAnon") / 1024;
        assert!(heap_mib <= MEMORY_MIB, "the heap has {heap_mib} MiB after {number} requests");
    }
    for topic in ["busy", "quiet"] {
        assert_eq!(read_all(&mut connection, topic, SHARDS - 1).unwrap().len(), 48, "{topic}");
    }
}

/// Returns the CPU time of a node's shards and of its other threads, in nanoseconds.
fn cpu_ns(process_id: u32) -> [u64; 2] {
    let mut totals = [0; 2];
    for task in fs::read_dir(format!("/proc/{process_id}/task")).unwrap().flatten() {
        let read = |file| fs::read_to_string(task.path().join(file)).unwrap_or_default();
        let spent_ns: u64 = read("schedstat").split(' ').next().unwrap().parse().unwrap_or(0);
        totals[usize::from(!read("comm").starts_with("shard"))] += spent_ns;
    }
    totals
}

#[test]
fn the_compression_of_a_topic_runs_on_helper_threads() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("topic-compression");
    let (mut connection, process_id) = (broker.connect(), broker.process().id());
    create(&mut connection, "t", 1, &[("compression.type", "gzip")]);
    let values = Vec::from_iter(
        (0..200_u64).map(|number| format!("{:?}", Vec::from_iter(number * 200..number * 200 + 300))),
    );
    let before = cpu_ns(process_id);
    (0..10).for_each(|_| drop(connection.produce("t", 0, batch(&values)).unwrap()));
    let [shards, helpers] = [0, 1].map(|kind| cpu_ns(process_id)[kind] - before[kind]);
    assert!(shards < helpers, "the shards ran for {shards} ns, and the other threads for {helpers} ns");
    let served = connection.fetch("t", 0, 0, 0).unwrap().records.concat();
    assert_eq!(
        chronik_wal::batch::peek(&served).unwrap().compression(),
        Ok(chronik_wal::compress::Compression::Gzip)
    );
    assert_eq!(read_all(&mut connection, "t", 0).unwrap().len(), 2_000);
}
