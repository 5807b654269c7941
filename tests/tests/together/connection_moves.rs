//! Tests that a connection moves to the shard that owns the partition that it uses, without producers or
//! consumers noticing.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chronik_net::codec::{
    ApiKey, ErrorCode, FetchPartition, FetchRequest, FetchResponse, FetchTopic, FrameReader, StrBytes,
    TopicRef,
};
use chronik_tests::broker::{Broker, Options};
use chronik_tests::http;
use chronik_tests::process::{eventually, poll_until};
use chronik_tests::records::{batch, idempotent_batch, read_all};
use chronik_tests::topics::create;
use chronik_tests::wire::{Connection, produce_request};

const TOPIC: &str = "moves";
const SHARDS: usize = 2;
/// Number of connections per test. They are assigned to the shards round-robin, so half start on the wrong
/// shard.
const CONNECTIONS: usize = 6;
/// Number of producers in the test that stops the broker. Their connections move at slightly different times,
/// so that the stop happens while some are moving.
const PRODUCERS: usize = 16;
/// Pause between two requests to the broker, across all clients. A shard that is more than 70 percent busy
/// does not accept a moving connection. A debug build on a slow machine reaches that load at a thousand
/// requests per second, and this pause limits the rate to a fifth of that.
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
/// Number of batches per producer. It exceeds the number of requests that the broker observes before it
/// decides to move a connection.
const BATCHES: i32 = 150;
/// Number of batches that a producer keeps in flight, the most that clients allow for an idempotent producer.
const IN_FLIGHT: usize = 5;
/// Number of fetches per consumer. It exceeds the number of requests that the broker observes before it
/// decides to move a connection.
const FETCHES: i32 = 100;
const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a broker and creates a topic with one partition. Returns the broker and the shard that owns the
/// partition.
fn start(name: &str) -> (Broker, usize) {
    let broker = Broker::start_with(name, Options::default().shards(2));
    create(&mut broker.connect(), TOPIC, 1, &[]);
    let (status, body) = http::get(&broker.admin_address(), "/v1/partitions").expect("a response");
    assert_eq!(status, 200, "{body}");
    let body: serde_json::Value = serde_json::from_str(&body).expect("JSON");
    let rows = body["partitions"].as_array().expect("rows");
    let row = rows.iter().find(|row| row["topic"] == TOPIC).expect("the topic");
    let group = row["group"].as_u64().expect("a number");
    (broker, usize::try_from(group).expect("a small number") % SHARDS)
}

/// Pauses one of `clients` concurrent clients between two of its requests, so that together they send one
/// request per `REQUEST_INTERVAL`.
fn pace_request(clients: usize) {
    std::thread::sleep(REQUEST_INTERVAL * u32::try_from(clients).expect("a small number"));
}

fn metric(broker: &Broker, series: &str) -> usize {
    let (_, text) = http::get(&broker.admin_address(), "/metrics").expect("a response");
    let value =
        text.lines().find_map(|line| line.strip_prefix(series)).unwrap_or_else(|| panic!("no {series}"));
    value.trim().parse().expect("a number")
}

/// Returns the number of connections that have moved to each shard.
fn moves_per_shard(broker: &Broker) -> [usize; SHARDS] {
    [0, 1].map(|shard| metric(broker, &format!("chronik_connections_moved_total{{shard=\"{shard}\"}}")))
}

/// Returns whether half of the connections have moved, all to `owner`.
fn have_moved_to(owner: usize, broker: &Broker) -> bool {
    let mut expected = [0; SHARDS];
    expected[owner] = CONNECTIONS / SHARDS;
    moves_per_shard(broker) == expected
}

fn assert_all_connections_open(broker: &Broker) {
    assert_eq!(
        metric(broker, "chronik_connections "),
        CONNECTIONS,
        "a move must not open or close any connection"
    );
}

/// Repeats `work` until half of the connections have moved, and asserts that none was closed. Returns the
/// number of repetitions. Repeating is necessary because a busy shard rejects a move, and the move is retried
/// only when a request arrives a few seconds later.
fn work_until_moved_to(owner: usize, broker: &Broker, mut work: impl FnMut()) -> usize {
    let mut rounds = 0;
    let has_moved = poll_until(TIMEOUT, || {
        work();
        rounds += 1;
        have_moved_to(owner, broker)
    });
    assert!(has_moved, "connections moved to each shard: {:?}", moves_per_shard(broker));
    assert_all_connections_open(broker);
    rounds
}

#[test]
fn producers_keep_order_acks_and_sequences() {
    let (broker, owner) = start("moves-produce");
    // Connect sequentially, so that the connections are assigned to the shards round-robin.
    let connections: Vec<Connection> = (0..CONNECTIONS).map(|_| broker.connect()).collect();
    let should_stop = AtomicBool::new(false);
    let sent: Vec<i32> = std::thread::scope(|scope| {
        let produce = |(number, mut connection): (usize, Connection)| {
            let producer = connection.init_producer_id();
            let mut in_flight = VecDeque::new();
            let mut last_offset = -1;
            let mut receive_ack = |connection: &mut Connection, header| {
                let response = connection.produce_response(&header).expect("a response");
                assert_eq!(response.error, ErrorCode::None);
                assert!(response.base_offset > last_offset, "batches of one connection are in order");
                last_offset = response.base_offset;
            };
            let mut sent = 0;
            while sent < BATCHES || !should_stop.load(Ordering::Relaxed) {
                let value = format!("{number} {sent}");
                let batch = idempotent_batch(producer, 0, sent, &[value]);
                in_flight.push_back(connection.send_produce(TOPIC, 0, batch).expect("sent"));
                sent += 1;
                pace_request(CONNECTIONS);
                if in_flight.len() == IN_FLIGHT {
                    let header = in_flight.pop_front().expect("a request is in flight");
                    receive_ack(&mut connection, header);
                }
            }
            in_flight.into_iter().for_each(|header| receive_ack(&mut connection, header));
            (connection, sent)
        };
        let producer_threads: Vec<_> =
            connections.into_iter().enumerate().map(|one| scope.spawn(move || produce(one))).collect();
        let has_moved = poll_until(TIMEOUT, || have_moved_to(owner, &broker));
        should_stop.store(true, Ordering::Relaxed);
        let producers: Vec<_> =
            producer_threads.into_iter().map(|one| one.join().expect("a producer")).collect();
        assert!(has_moved, "connections moved to each shard: {:?}", moves_per_shard(&broker));
        assert_all_connections_open(&broker);
        producers.into_iter().map(|(_, sent)| sent).collect()
    });
    let records = read_all(&mut broker.connect(), TOPIC, 0).expect("readable");
    let values: Vec<String> =
        records.into_iter().map(|record| String::from_utf8(record.value).expect("text")).collect();
    for (number, sent) in sent.into_iter().enumerate() {
        let prefix = format!("{number} ");
        let producer_values: Vec<&str> =
            values.iter().filter_map(|value| value.strip_prefix(&prefix)).collect();
        let expected: Vec<String> = (0..sent).map(|sequence| sequence.to_string()).collect();
        assert_eq!(producer_values, expected, "producer {number}");
    }
}

/// A request that arrives on the shard that owns its partition must not involve any other shard. With many
/// cores, any state shared between shards would be a point of contention.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn requests_on_their_own_shard_send_no_cross_shard_messages() {
    for shards in [2, 8] {
        // The balancer asks every shard for its load. With this window it does so once, before the command returns.
        let options = Options::default().shards(shards).kafka("balancer.window.ms", "86400000");
        let broker = Broker::start_with(&format!("moves-mail-{shards}"), options);
        assert_eq!(crate::mirror_topics::run_cli(&broker.address(), "cluster balancer").0, 0);
        create(&mut broker.connect(), TOPIC, 1, &[]);
        // Open one connection per shard. They are assigned round-robin, so all but one have to move.
        let mut connections: Vec<Connection> = (0..shards).map(|_| broker.connect()).collect();
        let mut work = || {
            for connection in &mut connections {
                for _ in 0..BATCHES {
                    let response = connection.produce(TOPIC, 0, batch(&[b"one"])).expect("a response");
                    assert_eq!(response.error, ErrorCode::None);
                    pace_request(1);
                }
                connection.fetch(TOPIC, 0, 0, 0).expect("a response");
            }
        };
        let series = |name: &str, shard| metric(&broker, &format!("chronik_{name}{{shard=\"{shard}\"}}"));
        let sum = |name: &str| (0..shards).map(|shard| series(name, shard)).sum::<usize>();
        let others = usize::from(shards) - 1;
        assert!(
            poll_until(TIMEOUT, || {
                work();
                sum("connections_moved_total") == others
            }),
            "{} of {others} connections have moved",
            sum("connections_moved_total")
        );
        let before = sum("shard_mail_total");
        assert!(before > 0, "the first requests came from other shards");
        work();
        let messages = sum("shard_mail_total") - before;
        assert!(messages <= 10, "{messages} cross-shard messages among {shards} shards");
    }
}

#[test]
fn producers_with_acks_0_lose_nothing() {
    let (broker, owner) = start("moves-acks-0");
    let mut connections: Vec<Connection> = (0..CONNECTIONS).map(|_| broker.connect()).collect();
    let rounds = work_until_moved_to(owner, &broker, || {
        for connection in &mut connections {
            for number in 0..BATCHES {
                let header = connection.next_header(ApiKey::Produce, 9);
                let request = produce_request(TOPIC, 0, batch(&[number.to_be_bytes()]), 0);
                let frame = request.encode(&header).expect("a valid request");
                connection.send_raw(&frame.to_contiguous()).expect("sent");
                pace_request(1);
            }
            let response = connection.produce(TOPIC, 0, batch(&[b"last"])).expect("a response");
            assert_eq!(response.error, ErrorCode::None);
        }
    });
    let read = read_all(&mut broker.connect(), TOPIC, 0).expect("readable").len();
    assert_eq!(read, rounds * CONNECTIONS * (usize::try_from(BATCHES).expect("a small number") + 1));
}

#[test]
fn a_stop_while_connections_move_loses_nothing_acknowledged() {
    let (mut broker, _) = start("moves-stop");
    let connections: Vec<Connection> = (0..PRODUCERS).map(|_| broker.connect()).collect();
    let acknowledged: Vec<i32> = std::thread::scope(|scope| {
        let produce = |(number, mut connection): (usize, Connection)| {
            let produce = |sequence: &i32| {
                let value = format!("{number} {sequence}");
                pace_request(PRODUCERS);
                // Once the broker stops, requests get no response.
                connection
                    .produce(TOPIC, 0, batch(&[value]))
                    .is_ok_and(|response| response.error == ErrorCode::None)
            };
            i32::try_from((0..i32::MAX).take_while(produce).count()).expect("the count fits in an i32")
        };
        let producer_threads: Vec<_> =
            connections.into_iter().enumerate().map(|one| scope.spawn(move || produce(one))).collect();
        eventually("the first connection has moved", TIMEOUT, || {
            moves_per_shard(&broker).iter().sum::<usize>() > 0
        });
        broker.stop_cleanly();
        producer_threads.into_iter().map(|one| one.join().expect("a producer")).collect()
    });
    broker.restart();
    let records = read_all(&mut broker.connect(), TOPIC, 0).expect("readable");
    let values: HashSet<Vec<u8>> = records.into_iter().map(|record| record.value).collect();
    for (number, acknowledged) in acknowledged.into_iter().enumerate() {
        let missing =
            (0..acknowledged).find(|sequence| !values.contains(format!("{number} {sequence}").as_bytes()));
        assert_eq!(missing, None, "producer {number} lost one of its {acknowledged} acknowledged records");
    }
}

/// Sends a fetch within a fetch session. With `from`, it sets the partition's fetch offset; otherwise it is
/// an empty incremental fetch.
fn fetch(
    connection: &mut Connection,
    session_id: i32,
    session_epoch: i32,
    from: Option<i64>,
) -> FetchResponse {
    let header = connection.next_header(ApiKey::Fetch, 12);
    let topic = |offset| FetchTopic {
        topic: TopicRef::Name(StrBytes::from_static_str(TOPIC)),
        partitions: vec![FetchPartition::from_offset(0, offset, 1 << 20)],
    };
    let request = FetchRequest {
        cluster_id: None,
        replica_id: -1,
        replica_epoch: -1,
        max_wait_ms: 1,
        min_bytes: 1,
        max_bytes: 1 << 20,
        isolation_level: 0,
        session_id,
        session_epoch,
        topics: from.map(topic).into_iter().collect(),
        forgotten_topics: Vec::new(),
        rack_id: StrBytes::default(),
    };
    let frame = request.encode(&header).expect("a valid request");
    connection.send_raw(&frame.to_contiguous()).expect("sent");
    let mut reader = FrameReader::new(connection.receive().expect("a response"), false);
    let correlation_id = header.decode_response_header(&mut reader).expect("a header");
    assert_eq!(correlation_id, header.correlation_id);
    FetchResponse::decode(&mut reader, 12).expect("a response")
}

#[test]
fn consumers_keep_their_fetch_sessions() {
    let (broker, owner) = start("moves-fetch");
    let mut produced = 0;
    let mut consumers: Vec<(Connection, i32, i32)> = (0..CONNECTIONS)
        .map(|_| {
            let mut connection = broker.connect();
            let opened = fetch(&mut connection, 0, 0, Some(produced));
            assert_eq!(opened.error, ErrorCode::None);
            assert!(opened.session_id > 0, "a session is opened");
            (connection, opened.session_id, 0)
        })
        .collect();
    work_until_moved_to(owner, &broker, || {
        for (connection, session_id, epoch) in &mut consumers {
            // Start after the records that other consumers have produced meanwhile.
            let mut from = Some(produced);
            for _ in 0..FETCHES {
                pace_request(1);
                *epoch += 1;
                let has_new_record = *epoch % 10 == 0;
                if has_new_record {
                    let reply = connection.produce(TOPIC, 0, batch(&[b"news"])).expect("a response");
                    assert_eq!((reply.error, reply.base_offset), (ErrorCode::None, produced));
                }
                // The client sends a new fetch offset only after it has received records.
                let response = fetch(connection, *session_id, *epoch, from.take());
                let reported = (response.error, response.session_id);
                assert_eq!(reported, (ErrorCode::None, *session_id), "epoch {epoch}");
                let records = response.topics.iter().any(|topic| !topic.partitions[0].records.is_empty());
                assert_eq!(records, has_new_record, "epoch {epoch}");
                if has_new_record {
                    produced += 1;
                    from = Some(produced);
                }
            }
        }
    });
    assert_eq!(metric(&broker, "chronik_fetch_sessions "), CONNECTIONS);
}
