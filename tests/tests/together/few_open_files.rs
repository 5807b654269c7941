//! Tests with a low limit on open files: more partitions than file descriptors, more clients than
//! descriptors, and no descriptors left at all. In every case the node must keep running and lose nothing.

use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::{Broker, Options};
use chronik_tests::process::{eventually, set_open_files};
use chronik_tests::records::{batch, read_all};
use chronik_tests::wire::Connection;
use chronik_tests::{http, topics};

const OPEN_FILES_LIMIT: u64 = 256;
const PARTITIONS: i32 = 150;
const TIMEOUT: Duration = Duration::from_secs(30);

fn options() -> Options {
    Options::default().shards(1).open_files(OPEN_FILES_LIMIT)
}

fn produce(connection: &mut Connection, topic: &str, partition: i32, round: i64) {
    let response =
        connection.produce(topic, partition, batch(&[value(partition, round)])).expect("a response");
    assert_eq!((response.error, response.base_offset), (ErrorCode::None, round), "partition {partition}");
}

fn value(partition: i32, round: i64) -> String {
    format!("value {round} of {partition}")
}

fn assert_all_records(connection: &mut Connection, topic: &str, rounds: i64) {
    for partition in 0..PARTITIONS {
        let read = read_all(connection, topic, partition).expect("the partition can be read");
        let values: Vec<String> =
            read.iter().map(|r| String::from_utf8_lossy(&r.value).into_owned()).collect();
        assert_eq!(values, (0..rounds).map(|round| value(partition, round)).collect::<Vec<_>>());
    }
}

fn metric(broker: &Broker, name: &str) -> f64 {
    let (_, text) = http::get(&broker.admin_address(), "/metrics").expect("a response");
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
    line.unwrap_or_else(|| panic!("{name} is missing:\n{text}")).parse().expect("a number")
}

/// The node writes to three files per partition, yet it must work with fewer open files than it has
/// partitions.
#[test]
fn a_node_holds_more_partitions_than_descriptors() {
    let mut broker = Broker::start_with("more-partitions", options());
    let mut connection = broker.connect();
    topics::create(&mut connection, "many", PARTITIONS, &[]);
    for round in 0..2 {
        (0..PARTITIONS).for_each(|partition| produce(&mut connection, "many", partition, round));
        for partition in 0..PARTITIONS {
            broker.wait_for_file("many", partition, value(partition, round).as_bytes());
        }
        let open = metric(&broker, "process_open_fds");
        assert!(open > 32.0 && open < OPEN_FILES_LIMIT as f64, "{open} files are open");
    }
    assert_eq!(metric(&broker, "process_max_fds"), OPEN_FILES_LIMIT as f64);
    assert_all_records(&mut connection, "many", 2);
    broker.kill();
    broker.restart();
    let mut connection = broker.connect();
    assert_all_records(&mut connection, "many", 2);
    broker.stop_cleanly();
    broker.restart();
    assert_all_records(&mut broker.connect(), "many", 2);
    let log = broker.log();
    assert_eq!(log.matches("open files: ").count(), 3, "each start logs what the limit allows:\n{log}");
    assert!(!log.contains("Too many open files"), "the node never ran out of descriptors:\n{log}");
}

/// New clients are rejected before partition files run out of descriptors. A rejected client sees only a
/// closed connection.
#[test]
fn clients_beyond_the_limit_are_refused_and_the_others_served() {
    let broker = Broker::start_with("more-clients", options());
    let mut first = broker.connect();
    topics::create(&mut first, "served", 1, &[]);
    let mut clients: Vec<Connection> = (0..OPEN_FILES_LIMIT).map(|_| broker.connect()).collect();
    let served = clients.iter_mut().filter_map(|client| client.metadata_all().ok()).count();
    assert!(served >= 50 && served < OPEN_FILES_LIMIT as usize, "{served} clients are served");
    produce(&mut first, "served", 0, 0);
    broker.wait_for_file("served", 0, value(0, 0).as_bytes());
    let log = broker.log();
    assert!(
        log.contains("connection refused") && log.contains("LimitNOFILE"),
        "the server log must say how to raise the limit:\n{log}"
    );
    assert!(
        log.matches("connection refused").count() < 5,
        "the rejection is not logged for every client:\n{log}"
    );
    drop(clients);
    eventually("a new connection is accepted again", TIMEOUT, || broker.connect().metadata_all().is_ok());
}

/// Lowers a running node's limit below its number of open files, so that every later open fails with EMFILE.
#[test]
fn node_survives_running_out_of_descriptors_and_recovers() {
    let mut broker = Broker::start_with("no-descriptors", Options::default().shards(1));
    let mut connection = broker.connect();
    topics::create(&mut connection, "spared", 3, &[]);
    produce(&mut connection, "spared", 0, 0);
    broker.wait_for_file("spared", 0, value(0, 0).as_bytes());
    let process_id = i32::try_from(broker.process().id()).expect("a process id");
    set_open_files(process_id, 8, 4096).expect("the limit can be lowered");
    // Creating a topic and accepting a record need no new file, because the WAL is already open.
    topics::create(&mut connection, "made", 1, &[]);
    produce(&mut connection, "spared", 1, 0);
    eventually("the server log says how to raise the limit", TIMEOUT, || {
        broker.log().contains("LimitNOFILE= in the unit file; fs.file-max")
    });
    let waiting = Connection::try_open_with_timeout(&broker.address(), Duration::from_secs(1));
    produce(&mut connection, "spared", 2, 0);
    assert!(broker.process().exit_status().is_none(), "the node must keep running:\n{}", broker.log_tail());
    set_open_files(process_id, 4096, 4096).expect("the limit can be raised");
    broker.wait_for_file("spared", 1, value(1, 0).as_bytes());
    broker.wait_for_file("spared", 2, value(2, 0).as_bytes());
    waiting.expect("the kernel queues the connection").metadata_all().expect("the waiting client is served");
    for partition in 0..3 {
        let read = read_all(&mut connection, "spared", partition).expect("the partition can be read");
        assert_eq!(read.len(), 1);
    }
    broker.stop_cleanly();
}

#[test]
fn a_limit_that_is_too_low_is_rejected_with_the_remedy() {
    let mut broker = Broker::prepare("too-few-files", Options::default().shards(1).open_files(128));
    broker.spawn();
    let (status, log) = broker.wait_for_failed_start(TIMEOUT);
    assert!(!status.success());
    assert!(log.contains("open file limit is 128") && log.contains("LimitNOFILE"), "{log}");
}
