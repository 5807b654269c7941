//! Field report 004: in cluster mode kafka-python saw 0 brokers, Metadata requests never reached their
//! handler, AdminClient's CreateTopics (v0 to v7) failed, and the benchmark's topic creation timed out after
//! 60 s.
//!
//! The tests check that:
//!
//! - kafka-python and the Java AdminClient see all brokers and can create topics through any node.
//! - CreateTopics v0 to v7 works.
//! - Topic creation succeeds and all topics are listed in four cases: 10 topics, 3,000 topics from 100
//!   threads, topics from only 10 threads, and many topics in one request.
//! - Debug logging shows each accepted connection and the API key, version and client id of each request.
//!   None of this is logged by default.

use std::time::{Duration, Instant};

use chronik_net::codec::ApiKey;
use chronik_tests::cluster::{Cluster, Options};
use chronik_tests::program::{java, python, run};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::wire::Connection;
use chronik_tests::{env_number, lock, report};

const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs Java and Python: run tests/run-ignored"]
fn standard_clients_see_all_brokers_and_create_topics() {
    let _machine = lock::machine_exclusive();
    let mut cluster = Cluster::start("report-004");
    create_topics_of_all_versions(&cluster);
    for id in cluster.ids() {
        if Toolchain::Java.ensure_installed() {
            run("report", java().arg("report").arg(cluster.address(id)).arg("3"));
        }
    }
    for id in cluster.ids() {
        if Toolchain::Python.ensure_installed() {
            let mut client = python("with_kafka_python.py");
            client.env("CHRONIK_TEST_REPLICAS", "3").env("CHRONIK_STRESS", if id == 1 { "1" } else { "0" });
            run("field_report_004", client.arg("field_report_004").arg(cluster.address(id)).arg("3"));
        }
    }
    create_topics_concurrently(&mut cluster);
    for id in cluster.ids() {
        let log = cluster.log(id);
        assert!(!log.contains("DEBUG"), "debug logging is off by default");
        assert!(!log.contains("client_id"), "no request is logged by default");
    }
}

/// Creates the 3,000 topics from 100 threads across the three nodes. It uses the test client, so that the
/// timing excludes Python's overhead.
fn create_topics_concurrently(cluster: &mut Cluster) {
    let topics: usize = env_number("CHRONIK_STRESS_TOPICS").unwrap_or(3000);
    for (threads, topics) in [(100, topics), (10, topics / 10)] {
        let started = Instant::now();
        std::thread::scope(|scope| {
            for thread in 0..threads {
                let id = 1 + i32::try_from(thread % 3).expect("a small number");
                let mut connection = cluster.connect(id);
                scope.spawn(move || {
                    for n in (thread..topics).step_by(threads) {
                        let name = format!("stress-{threads}-{n}");
                        let code =
                            chronik_tests::topics::try_create_replicated(&mut connection, &name, 1, 3, &[]);
                        assert_eq!(code, 0, "cannot create topic {name} through node {id}");
                    }
                });
            }
        });
        report(&format!("{topics} topics from {threads} threads in {:?}", started.elapsed()));
        let prefix = format!("stress-{threads}-");
        cluster.wait("every node lists all topics with their leaders", CONVERGENCE_TIMEOUT, |cluster| {
            cluster.ids().into_iter().all(|id| {
                let view = cluster.view(id);
                let count_topics_with_leaders = |view: &chronik_tests::cluster::view::View| {
                    let names = view.topics.keys().filter(|name| name.starts_with(&prefix));
                    names.filter(|name| view.leaders(name).is_some()).count()
                };
                view.is_some_and(|view| count_topics_with_leaders(&view) == topics)
            })
        });
    }
}

/// Sends every CreateTopics version. The oldest are encoded by hand, because the tests' codec starts at
/// version 2.
fn create_topics_of_all_versions(cluster: &Cluster) {
    for version in 0..=7_i16 {
        for id in cluster.ids() {
            let name = format!("version-{version}-by-{id}");
            let code = match version {
                0 | 1 => create_topics_v0_v1(&mut cluster.connect(id), version, &name),
                _ => create_topics_with_codec(&mut cluster.connect(id), version, &name),
            };
            assert_eq!(code, 0, "CreateTopics v{version} failed on node {id}");
        }
    }
}

fn create_topics_with_codec(connection: &mut Connection, version: i16, name: &str) -> i16 {
    use kafka_protocol::messages::create_topics_request::CreatableTopic;
    use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse, TopicName};
    let topic = CreatableTopic::default()
        .with_name(TopicName(chronik_tests::topics::str_bytes(name)))
        .with_num_partitions(2)
        .with_replication_factor(3);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
    let response: CreateTopicsResponse =
        connection.request(ApiKey::CreateTopics, version, &request).expect("a response");
    response.topics[0].error_code
}

/// Sends CreateTopics v0 or v1, encoded by hand.
///
/// The request consists of a v1 header, the topics, the timeout and, in v1, the validate-only flag. Each
/// topic has a name, a partition count, a replication factor, and empty lists of assignments and configs.
///
/// The response consists of the correlation id and the topics. Each topic has a name, an error code and, in
/// v1, an error message.
fn create_topics_v0_v1(connection: &mut Connection, version: i16, name: &str) -> i16 {
    let text = |text: &str| {
        let length = i16::try_from(text.len()).expect("a short name");
        [&length.to_be_bytes()[..], text.as_bytes()].concat()
    };
    let mut body = [&19_i16.to_be_bytes()[..], &version.to_be_bytes(), &7_i32.to_be_bytes()].concat();
    body.extend(text("old-client"));
    body.extend(1_i32.to_be_bytes());
    body.extend(text(name));
    body.extend(2_i32.to_be_bytes());
    body.extend(3_i16.to_be_bytes());
    body.extend([0; 8]);
    body.extend(60_000_i32.to_be_bytes());
    body.extend((version == 1).then_some(0_u8));
    connection.send_frame(&body).expect("a request can be sent");
    let response = connection.receive().expect("a response");
    let expected = [&7_i32.to_be_bytes()[..], &1_i32.to_be_bytes(), &text(name)].concat();
    assert_eq!(&response[..expected.len()], &expected[..], "the response must name the topic");
    i16::from_be_bytes([response[expected.len()], response[expected.len() + 1]])
}

/// Debug logging shows each connection and request.
#[test]
fn debug_logging_shows_connections_and_requests() {
    let mut options = Options::default();
    options.settings.push("log = \"info,chronik_core::handlers=debug\"".into());
    let cluster = Cluster::start_with("report-004-debug", options);
    cluster.connect(2).metadata_all().expect("an answer");
    let log = cluster.log(2);
    for text in ["connection accepted", "chronik-tests", "Metadata"] {
        assert!(log.contains(text), "debug logging shows {text}:\n{log}");
    }
}
