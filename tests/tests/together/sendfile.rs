//! A backlog in the page cache is sent with `sendfile` to remote consumers, and copied for local ones. A restart does
//! not change what has been sent.

use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_net::rt::executor::Runtime;
use chronik_tests::broker::{Broker, Options};
use chronik_tests::process::eventually;
use chronik_tests::records::{batch, now_ms, read_all};
use chronik_tests::topics::create;
use chronik_tests::{http, lock};
use chronik_wal::batch::{batches, check_crc};
use chronik_wal::records::BatchBuilder;

const TOPIC: &str = "backlog";
const TIMEOUT: Duration = Duration::from_secs(30);
const RECORDS: u8 = 24;
const RECORD_BYTES: usize = 200_000;
const BACKLOG_BYTES: usize = RECORDS as usize * RECORD_BYTES;

/// Returns the broker's `wchar` I/O counter. Linux includes the bytes of `write` and `sendfile` in this
/// counter, but not those of `send` and `sendmsg`.
fn written_bytes(broker: &mut Broker) -> usize {
    let counters = std::fs::read_to_string(format!("/proc/{}/io", broker.process().id())).unwrap();
    counters.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}

/// Starts a node on `host` and stores a backlog that is only in the partition's files.
fn prepare_backlog(host: &'static str) -> Broker {
    let mut broker = Broker::start_with("sendfile", Options { host, ..Options::default() });
    let mut connection = broker.connect();
    connection.ensure_topic(TOPIC);
    for number in 0..RECORDS {
        let response = connection.produce(TOPIC, 0, batch(&[vec![number; RECORD_BYTES]])).unwrap();
        assert_eq!(response.error, ErrorCode::None);
    }
    broker.stop_cleanly();
    broker
}

/// Restarts the node, reads and verifies the backlog, and returns how many bytes were sent with `sendfile`.
fn read_backlog(broker: &mut Broker, runtime: Runtime) -> usize {
    broker.restart_with_runtime(runtime);
    // Puts the segment into the page cache.
    std::fs::read(broker.first_segment(TOPIC, 0)).unwrap();
    let mut connection = broker.connect();
    connection.ensure_topic(TOPIC);
    // A node that has just started prepares WAL segments in the background, and the counter includes those
    // writes. Wait for a pause in them.
    eventually("the node stops writing files", TIMEOUT, || {
        let before = written_bytes(broker);
        std::thread::sleep(Duration::from_millis(500));
        written_bytes(broker) - before < RECORD_BYTES
    });
    let before = written_bytes(broker);
    let records = read_all(&mut connection, TOPIC, 0).unwrap();
    let sent = written_bytes(broker) - before;
    assert!(records.into_iter().map(|record| record.value).eq((0..RECORDS).map(|n| vec![n; RECORD_BYTES])));
    broker.stop_cleanly();
    sent
}

#[test]
fn a_consumer_at_another_address_is_served_by_sendfile_on_every_runtime() {
    let _machine = lock::machine_shared();
    // Connections to this address come from 127.0.0.1, so the broker treats the client as remote.
    let mut broker = prepare_backlog("127.0.0.2");
    for runtime in [Runtime::Ring, Runtime::Epoll, Runtime::Glommio] {
        let sent = read_backlog(&mut broker, runtime);
        assert!(sent > BACKLOG_BYTES / 5, "{runtime:?}: only {sent} bytes were sent with sendfile");
    }
}

#[test]
fn a_consumer_on_the_same_host_gets_copies() {
    let _machine = lock::machine_shared();
    let mut broker = prepare_backlog("127.0.0.1");
    // `sendfile` would show in every run, and a stray file write only in some.
    let sent = (0..3).map(|_| read_backlog(&mut broker, Runtime::Ring)).min().unwrap();
    assert!(sent < RECORD_BYTES, "{sent} bytes were sent with sendfile");
}

#[test]
fn a_restart_does_not_change_a_response_that_is_still_in_a_socket() {
    let _machine = lock::machine_shared();
    let options = Options { host: "127.0.0.2", ..Options::default() }.kafka("log.cleaner.backoff.ms", "100");
    let mut broker = Broker::start_with("sendfile-restart", options);
    let mut connection = broker.connect();
    create(&mut connection, TOPIC, 1, &[("cleanup.policy", "compact"), ("segment.ms", "600000")]);
    let mut produce = |timestamp, value_bytes| {
        let mut builder = BatchBuilder::new();
        builder.push(timestamp, Some(b"key"), Some(&vec![7; value_bytes]));
        assert_eq!(connection.produce(TOPIC, 0, builder.build().unwrap()).unwrap().error, ErrorCode::None);
    };
    // Compaction writes a checkpoint, at which each recovery truncates the active segment.
    produce(now_ms() - 3_600_000, 100);
    produce(now_ms(), 100);
    eventually("compaction has run", TIMEOUT, || {
        http::metric(&broker.admin_address(), "chronik_compactions_total") > 0.0
    });
    (0..5).for_each(|_| produce(now_ms(), 14_000));
    broker.stop_cleanly();
    broker.restart();
    let mut connection = broker.connect();
    connection.ensure_topic(TOPIC);
    eventually("the file has all batches again", TIMEOUT, || {
        connection.fetch(TOPIC, 0, 1, 0).unwrap().records.first().is_some_and(|chunk| chunk.len() > 70_000)
    });
    // Puts the segment into the page cache.
    let path = broker.first_segment(TOPIC, 0).with_file_name(format!("{:020}.log", 1));
    std::fs::read(path).unwrap();
    let header = connection.send_fetch(TOPIC, 0, 1, 0).unwrap();
    let mut buffer = vec![0; 70_000];
    eventually("the response has arrived", TIMEOUT, || {
        connection.stream().peek(&mut buffer).unwrap() == buffer.len()
    });
    broker.stop_cleanly();
    broker.restart();
    let records = connection.fetch_response(&header).unwrap().records.concat();
    assert_eq!(
        batches(&records)
            .filter(|batch| batch.as_ref().is_ok_and(|(_, bytes)| check_crc(bytes).is_ok()))
            .count(),
        6
    );
}
