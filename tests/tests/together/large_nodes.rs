//! One node with many shards: what clients send stays within its memory, and does not occupy its shards.

use std::fs;
use std::time::Duration;

use bytes::BytesMut;
use chronik_net::codec::{ApiKey, ErrorCode, ProduceRequest};
use chronik_tests::broker::{Broker, Options};
use chronik_tests::process::{eventually, status_kib};
use chronik_tests::records::{batch, now_ms, read_all};
use chronik_tests::store::list_offset;
use chronik_tests::topics::{create, try_alter};
use chronik_tests::transactions::find_coordinator;
use chronik_tests::wire::{Connection, produce_request};
use chronik_tests::{http, lock};
use chronik_wal::compress::{Compression, CompressionLevels};
use chronik_wal::records::{BatchBuilder, recompress};

const SHARDS: i32 = 16;
const MEMORY_MIB: u64 = 512;

/// For a request that waits for the CPU time of all the others, of which a test beside others gets a small share.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(300);

/// Sends one request with a batch for each topic, as the Java producer does.
fn produce_together(connection: &mut Connection, partition: i32, batches: [(&str, BytesMut); 2]) {
    let [first, second] = batches.map(|(topic, batch)| produce_request(topic, partition, batch, -1));
    let request = ProduceRequest { topics: [first.topics, second.topics].concat(), ..second };
    let header = connection.next_header(ApiKey::Produce, 9);
    connection.send_raw(&request.encode(&header).unwrap().to_contiguous()).unwrap();
    connection.receive().unwrap();
}

/// Returns the frame of a request whose version is not flexible.
fn request_frame(api: ApiKey, version: i16, body: &[u8]) -> Vec<u8> {
    let header = [&api.key().to_be_bytes()[..], &version.to_be_bytes(), b"\0\0\0\x01\xff\xff"].concat();
    [&((header.len() + body.len()) as u32).to_be_bytes()[..], &header, body].concat()
}

/// Returns the body of a DescribeConfigs request of version 1, whose response has almost 8 MiB.
fn configs_of_many_groups() -> Vec<u8> {
    let groups =
        (0..5_000).flat_map(|number| [format!("\x20\0\x06{number:06}").as_bytes(), &[0xff; 4]].concat());
    [5_000_i32.to_be_bytes().to_vec(), groups.collect(), vec![1]].concat()
}

#[test]
fn groups_that_fill_several_pages_are_listed_in_order_and_filtered() {
    use chronik_net::codec::messages::{ListGroupsRequest, ListGroupsResponse};
    use chronik_tests::topics::str_bytes;
    use chronik_tests::web::commit_offset;

    let _machine = lock::machine_shared();
    let options = Options::default().kafka("offsets.topic.num.partitions", "2");
    let broker = Broker::start_with("group-pages", options);
    let mut connection = broker.connect();
    create(&mut connection, "t", 1, &[]);
    find_coordinator(&mut connection, 0, "g");
    let ids = Vec::from_iter((0..200).map(|number| format!("g{number:03}")));
    for id in &ids {
        let commit = || commit_offset(&mut connection, id, "t", 1);
        eventually("the offset is committed", Duration::from_secs(30), commit);
    }
    let mut list = |state: &str, kind: &str| {
        let request = ListGroupsRequest::default()
            .with_states_filter(vec![str_bytes(state)])
            .with_types_filter(vec![str_bytes(kind)]);
        let response: ListGroupsResponse = connection.request(ApiKey::ListGroups, 5, &request).unwrap();
        assert_eq!(response.error_code, 0);
        Vec::from_iter(response.groups.iter().map(|group| group.group_id.to_string()))
    };
    assert_eq!(list(" EMPTY", "Classic"), ids);
    assert!(list("Stable", "classic").is_empty() && list("Empty", "consumer").is_empty());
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

#[test]
fn batches_that_grow_in_a_conversion_stay_within_the_memory() {
    let _machine = lock::machine_shared();
    let mut broker =
        Broker::start_with("grown-batches", Options::default().shards(4).argument("--memory=256MiB"));
    let (mut connection, process_id) = (broker.connect(), broker.process().id());
    create(&mut connection, "t", 1, &[("compression.type", "uncompressed")]);
    let (levels, caps) = Default::default();
    let small = recompress(&batch(&["x".repeat(900_000)]), Compression::Zstd, &levels, &caps).unwrap();
    let mut request = produce_request("t", 0, small, -1);
    request.timeout_ms = 2 * QUEUE_TIMEOUT.as_millis() as i32;
    let connect = |_| Connection::try_open_with_timeout(&broker.address(), QUEUE_TIMEOUT).unwrap();
    let mut connections = Vec::from_iter((0..50).map(connect));
    for connection in &mut connections {
        for _ in 0..8 {
            let header = connection.next_header(ApiKey::Produce, 9);
            connection.send_raw(&request.clone().encode(&header).unwrap().to_contiguous()).unwrap();
        }
    }
    for _ in 0..8 {
        for connection in &mut connections {
            connection.receive().unwrap();
            let heap_mib = status_kib(process_id, "RssAnon") / 1024;
            assert!(heap_mib <= 256, "the heap has {heap_mib} MiB");
        }
    }
    assert_eq!(list_offset(&mut connection, "t", 0, -1), (0, 400));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn compaction_of_highly_compressed_batches_stays_within_the_memory() {
    let _machine = lock::machine_shared();
    let options = Options::default().shards(SHARDS as u16).argument(&format!("--memory={MEMORY_MIB}MiB"));
    let mut broker = Broker::start_with("compacted-batches", options.kafka("log.cleaner.backoff.ms", "100"));
    let (mut connection, process_id) = (broker.connect(), broker.process().id());
    create(&mut connection, "t", SHARDS, &[("segment.ms", "1000")]);
    let mut builder = BatchBuilder::new().compression(Compression::Zstd, CompressionLevels::default());
    for number in 0..4_500u128 {
        // Without the noise, the batch would exceed the highest compression ratio that is decompressed.
        let noise = number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835).to_le_bytes();
        builder.push(now_ms() - 3_600_000, Some(b"key"), Some(&[&noise[..], &[b'x'; 10_000]].concat()));
    }
    let large = builder.build().unwrap();
    for partition in 0..SHARDS {
        for batch in [large.clone(), batch(&["begins the next segment"])] {
            assert_eq!(connection.produce("t", partition, batch).unwrap().error, ErrorCode::None);
        }
    }
    assert_eq!(try_alter(&mut connection, "t", &[("cleanup.policy", "compact")]), 0);
    for partition in 0..SHARDS {
        eventually("the partition is compacted", Duration::from_secs(120), || {
            let heap_mib = status_kib(process_id, "RssAnon") / 1024;
            assert!(heap_mib <= MEMORY_MIB, "the heap has {heap_mib} MiB");
            fs::metadata(broker.first_segment("t", partition))
                .is_ok_and(|file| (1..1_000).contains(&file.len()))
        });
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn requests_with_very_many_elements_stay_within_the_memory() {
    const ELEMENTS: i32 = 100_000;
    let _machine = lock::machine_shared();
    let each = |element: fn(i32) -> Vec<u8>| {
        [ELEMENTS.to_be_bytes().to_vec(), (0..ELEMENTS).flat_map(element).collect()].concat()
    };
    let names = each(|number| format!("\0\x06{number:06}").into_bytes());
    let of_topic = |partitions: Vec<u8>| [b"\0\0\0\x01\0\x01t", &partitions[..]].concat();
    // The Fetch would wait for a minute.
    let fetch_limits = [[-1, 60_000, i32::MAX, 1 << 20].map(i32::to_be_bytes).concat(), vec![0]].concat();
    let fetched = of_topic(each(|number| [number, 0, 0, 1_000].map(i32::to_be_bytes).concat()));
    let produced = of_topic(each(|number| [number, -1].map(i32::to_be_bytes).concat()));
    for (api, version, body) in [
        (ApiKey::DescribeConfigs, 1, configs_of_many_groups()),
        (ApiKey::Fetch, 4, [fetch_limits, fetched].concat()),
        (ApiKey::Produce, 3, [b"\xff\xff\0\x01\0\0\x10\0", &produced[..]].concat()),
        (ApiKey::Metadata, 4, [&names[..], &[0]].concat()),
        (ApiKey::DescribeGroups, 0, names.clone()),
    ] {
        let mut broker =
            Broker::start_with("wide-requests", Options::default().shards(8).argument("--memory=256MiB"));
        create(&mut broker.connect(), "t", 1, &[]);
        let process_id = broker.process().id();
        let frame = request_frame(api, version, &body);
        std::thread::scope(|scope| {
            for _ in 0..16 {
                let (frame, mut connection) =
                    (&frame, Connection::try_open_with_timeout(&broker.address(), QUEUE_TIMEOUT).unwrap());
                scope.spawn(move || {
                    connection.send_raw(frame).unwrap();
                    connection.receive().unwrap();
                    let heap_mib = status_kib(process_id, "RssAnon") / 1024;
                    assert!(heap_mib <= 256, "{api:?}: the heap has {heap_mib} MiB");
                });
            }
        });
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn listings_that_are_read_slowly_stay_within_the_memory_and_stop_no_consumer() {
    let _machine = lock::machine_shared();
    let mut broker =
        Broker::start_with("slow-listings", Options::default().shards(1).argument("--memory=128MiB"));
    let (mut consumer, process_id) = (broker.connect(), broker.process().id());
    create(&mut consumer, "t", 1, &[]);
    consumer.produce("t", 0, batch(&["record"])).unwrap();
    let frame = request_frame(ApiKey::DescribeConfigs, 1, &configs_of_many_groups());
    let mut tools = Vec::from_iter((0..40).map(|_| broker.connect()));
    tools.iter_mut().for_each(|tool| tool.send_raw(&frame).unwrap());
    for _ in 0..20 {
        std::thread::sleep(Duration::from_millis(200));
        assert!(!consumer.fetch("t", 0, 0, 0).unwrap().records.is_empty());
        let heap_mib = status_kib(process_id, "RssAnon") / 1024;
        assert!(heap_mib <= 128, "the heap has {heap_mib} MiB");
    }
    drop(tools);
    let metric = |prefix: &str| {
        let (_, text) = http::get(&broker.admin_address(), "/metrics").unwrap();
        http::series(&text, prefix).iter().sum::<f64>() as u64
    };
    eventually("only the consumer is connected", Duration::from_secs(120), || {
        metric("chronik_connections ") == 1
    });
    let mut tool = Connection::try_open_with_timeout(&broker.address(), Duration::from_secs(120)).unwrap();
    tool.send_raw(&frame).unwrap();
    assert!(tool.receive().unwrap().len() > 7 << 20);
    // Two unread responses exhaust the budget, so the other tools were still waiting when they left.
    let built = metric("chronik_requests_total{api=\"DescribeConfigs\"");
    assert!((1..10).contains(&built), "{built} responses were built");
}

#[test]
fn repeated_partitions_and_long_names_are_not_multiplied() {
    const REPETITIONS: usize = 20_000;
    let _machine = lock::machine_shared();
    let mut broker = Broker::start_with("repeated-elements", Options::default().argument("--memory=256MiB"));
    let mut connection = broker.connect();
    create(&mut connection, "t", 1, &[]);
    connection.produce("t", 0, batch(&["record"])).unwrap();
    find_coordinator(&mut connection, 0, "g");
    let string = |text: &str| [&(text.len() as i16).to_be_bytes(), text.as_bytes()].concat();
    let long = string(&"x".repeat(32_000));
    let of_topic = |name: &[u8], partition: &[u8], count: usize| {
        [&1_i32.to_be_bytes(), name, &(count as i32).to_be_bytes(), &partition.repeat(count)].concat()
    };
    let of_t = |partition: &[u8]| of_topic(&string("t"), partition, REPETITIONS);
    // Generation −1, no member id, and the default retention.
    let committer = [&[0xff; 4][..], &[0; 2], &[0xff; 8]].concat();
    let offset = [&[0; 12][..], &string(&"m".repeat(4_000))].concat();
    let fetch_limits = [[-1, 0, 1, 1 << 20].map(i32::to_be_bytes).concat(), vec![0]].concat();
    let unknown = of_topic(&long, &[0; 4], REPETITIONS);
    for (api, version, body, response_bytes_max) in [
        (
            ApiKey::OffsetCommit,
            2,
            [&string("g")[..], &committer, &of_topic(&string("t"), &offset, 1)].concat(),
            100,
        ),
        (ApiKey::OffsetFetch, 1, [string("g"), of_t(&[0; 4])].concat(), 1 << 20),
        (ApiKey::OffsetCommit, 2, [&long[..], &committer, &of_t(&[0; 14])].concat(), 1 << 20),
        (ApiKey::AddPartitionsToTxn, 0, [&string("id")[..], &[0; 10], &unknown].concat(), 1 << 20),
        (ApiKey::ElectLeaders, 0, [&unknown[..], &1_000_i32.to_be_bytes()].concat(), 8 << 20),
        (
            ApiKey::Fetch,
            4,
            [fetch_limits, of_t(&[0, 0, 0, 1].map(i32::to_be_bytes).concat())].concat(),
            1_000,
        ),
        (ApiKey::ListOffsets, 1, [&[0xff; 4][..], &of_t(&[0; 12])].concat(), 1 << 20),
    ] {
        connection.send_raw(&request_frame(api, version, &body)).unwrap();
        let response_bytes = connection.receive().unwrap().len();
        assert!(response_bytes <= response_bytes_max, "{api:?}: the response has {response_bytes} bytes");
        let peak_mib = status_kib(broker.process().id(), "VmHWM") / 1024;
        assert!(peak_mib <= 400, "{api:?}: the process had {peak_mib} MiB");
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
    assert_eq!(chronik_wal::batch::peek(&served).unwrap().compression(), Ok(Compression::Gzip));
    assert_eq!(read_all(&mut connection, "t", 0).unwrap().len(), 2_000);
}
