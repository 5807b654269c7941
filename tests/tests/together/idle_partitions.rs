//! Tests that fetches, which skip unchanged partitions, miss no change. Each test runs on three shards, with and
//! without a fetch session.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use chronik_net::codec::{
    ApiKey, ErrorCode, FetchPartition, FetchRequest, FetchResponse, FetchTopic, FrameReader, RequestHeader,
    TopicRef,
};
use chronik_tests::broker::{Broker, Options};
use chronik_tests::http;
use chronik_tests::process::eventually;
use chronik_tests::records::batch;
use chronik_tests::topics::{create, delete, delete_records, str_bytes};
use chronik_tests::wire::Connection;
use chronik_wal::batch::batches;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

const TOPIC: &str = "idle";
const PARTITIONS: usize = 90;
const VERSION: i16 = 12;
/// A wait beyond the connection's timeout, so that a fetch that is not woken fails the test.
const FOREVER_MS: i32 = 600_000;

/// A consumer of all partitions.
struct Consumer {
    connection: Connection,
    /// The session and the limits of its next request.
    request: FetchRequest,
    offsets: Vec<i64>,
    /// The partitions whose offsets its session does not have yet.
    changed_partitions: BTreeSet<usize>,
    /// The error, high watermark and log start offset of each partition, as last reported.
    partition_states: Vec<(ErrorCode, i64, i64)>,
}

impl Consumer {
    fn new(broker: &Broker, has_session: bool) -> Self {
        let session_epoch = if has_session { 0 } else { -1 };
        Self {
            connection: broker.connect(),
            request: FetchRequest {
                session_epoch,
                min_bytes: 1,
                max_bytes: 1 << 20,
                ..FetchRequest::default()
            },
            offsets: vec![0; PARTITIONS],
            changed_partitions: BTreeSet::new(),
            partition_states: vec![(ErrorCode::UnknownServerError, -1, -1); PARTITIONS],
        }
    }

    fn send(&mut self, max_wait_ms: i32) -> RequestHeader {
        let listed =
            (0..PARTITIONS).filter(|at| self.changed_partitions.remove(at) || self.request.session_id == 0);
        let partitions =
            listed.map(|at| FetchPartition::from_offset(at as i32, self.offsets[at], 1 << 20)).collect();
        self.request.topics = vec![FetchTopic { topic: TopicRef::Name(str_bytes(TOPIC)), partitions }];
        self.request.max_wait_ms = max_wait_ms;
        let header = self.connection.next_header(ApiKey::Fetch, VERSION);
        self.connection.send_raw(&self.request.encode(&header).unwrap().to_contiguous()).unwrap();
        header
    }

    /// Returns the partitions that had records.
    fn receive(&mut self, header: &RequestHeader) -> Vec<usize> {
        let mut reader = FrameReader::new(self.connection.receive().expect("a response"), false);
        header.decode_response_header(&mut reader).unwrap();
        let response = FetchResponse::decode(&mut reader, VERSION).unwrap();
        assert_eq!(response.error, ErrorCode::None);
        self.request.session_id = response.session_id;
        self.request.session_epoch += i32::from(response.session_id != 0);
        for partition_response in response.topics.iter().flat_map(|topic| &topic.partitions) {
            let at = partition_response.partition as usize;
            self.partition_states[at] = (
                partition_response.error,
                partition_response.high_watermark,
                partition_response.log_start_offset,
            );
            for (info, _) in partition_response.records.iter().flat_map(|records| batches(records).flatten())
            {
                assert_eq!(info.base_offset.0, self.offsets[at], "partition {at}");
                self.offsets[at] = info.next_offset().0;
                self.changed_partitions.insert(at);
            }
        }
        self.changed_partitions.iter().copied().collect()
    }

    fn fetch(&mut self, max_wait_ms: i32) -> Vec<usize> {
        let header = self.send(max_wait_ms);
        self.receive(&header)
    }
}

/// Runs a test with a consumer for which all partitions are idle.
fn with_each_consumer(configs: &[(&str, &str)], test: impl Fn(&Broker, &mut Connection, Consumer)) {
    for has_session in [true, false] {
        let broker = Broker::start_with("idle-partitions", Options::default().shards(3));
        let mut producer = broker.connect();
        create(&mut producer, TOPIC, PARTITIONS as i32, configs);
        let mut consumer = Consumer::new(&broker, has_session);
        eventually("every partition has a leader", Duration::from_secs(30), || {
            consumer.fetch(0);
            consumer.partition_states.iter().all(|(error, ..)| *error == ErrorCode::None)
        });
        consumer.fetch(0);
        test(&broker, &mut producer, consumer);
    }
}

fn produce(producer: &mut Connection, partition: usize) {
    assert_eq!(
        producer.produce(TOPIC, partition as i32, batch(&[b"record"])).unwrap().error,
        ErrorCode::None
    );
}

#[test]
fn every_response_agrees_with_a_full_scan() {
    for caching in ["false", "true"] {
        with_each_consumer(&[("write.caching", caching)], |broker, producer, mut consumer| {
            let mut rng = SmallRng::seed_from_u64(1);
            for round in 0..100 {
                let partition = rng.random_range(0..9);
                match rng.random_range(0..6) {
                    0 => delete_records(producer, TOPIC, consumer.offsets[0]),
                    1 => {
                        consumer.offsets[partition] = consumer.partition_states[partition].2;
                        consumer.changed_partitions.insert(partition);
                    }
                    2 => consumer.request.isolation_level ^= 1,
                    count => (partition..partition + count).for_each(|at| produce(producer, at % 9)),
                }
                // A new connection has no summaries, so it reads every partition.
                let mut scan = Consumer { offsets: consumer.offsets.clone(), ..Consumer::new(broker, false) };
                assert_eq!(consumer.fetch(0), scan.fetch(0), "round {round}");
                assert_eq!(
                    (&consumer.partition_states, &consumer.offsets),
                    (&scan.partition_states, &scan.offsets),
                    "round {round}"
                );
            }
        });
    }
}

#[test]
fn a_waiting_fetch_ends_with_a_record_a_deletion_or_its_timeout() {
    with_each_consumer(&[], |_, producer, mut consumer| {
        for partition in (0..PARTITIONS).step_by(7).chain([0, 0, 0]) {
            let header = consumer.send(FOREVER_MS);
            produce(producer, partition);
            assert_eq!(consumer.receive(&header), [partition]);
        }
        for _ in 0..2 {
            let started_at = Instant::now();
            assert!(consumer.fetch(100).is_empty());
            assert!(started_at.elapsed() >= Duration::from_millis(98), "an idle consumer would spin");
        }
        let header = consumer.send(FOREVER_MS);
        delete(producer, TOPIC);
        consumer.receive(&header);
        assert!(
            consumer.partition_states.iter().any(|(error, ..)| *error == ErrorCode::UnknownTopicOrPartition)
        );
    });
}

#[test]
fn min_bytes_adds_up_the_partitions_that_change_one_by_one() {
    with_each_consumer(&[], |_, producer, mut consumer| {
        // The second count exceeds the number of parts that a fetch may have.
        for count in [5, PARTITIONS] {
            consumer.request.min_bytes = (count * batch(&[b"record"]).len()) as i32;
            let header = consumer.send(FOREVER_MS);
            (0..count).for_each(|partition| produce(producer, partition));
            assert_eq!(consumer.receive(&header).len(), count);
        }
    });
}

#[test]
fn max_bytes_starves_no_partition() {
    with_each_consumer(&[], |_, producer, mut consumer| {
        (0..18).for_each(|number| produce(producer, number % 6));
        consumer.request.max_bytes = 1;
        let served: Vec<usize> = (0..18).flat_map(|_| consumer.fetch(FOREVER_MS)).collect();
        // Without a session, it is up to the client to rotate its partitions.
        let expected = |number: usize| if consumer.request.session_id == 0 { number / 3 } else { number % 6 };
        assert_eq!(served, (0..18).map(expected).collect::<Vec<_>>());
    });
}

#[test]
fn an_idle_fetch_sends_nothing_to_other_shards() {
    with_each_consumer(&[], |broker, _, mut consumer| {
        let messages = || -> u64 {
            let (_, metrics) = http::get(&broker.admin_address(), "/metrics").unwrap();
            let series = metrics.lines().filter(|line| line.starts_with("chronik_shard_mail_total"));
            series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
        };
        let before = messages();
        assert!((0..200).all(|_| consumer.fetch(1).is_empty()));
        assert!(before > 0 && messages() < before + 100);
    });
}
