//! Tests chronik-bench's native client (`--client native`) against a real broker. The native client and
//! librdkafka must each read what the other wrote, every acks level must provide its guarantee, and the
//! client must survive a broker kill under load.

use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_tests::bench_run::{bench, start, start_broker_with_topics, wait_for_report};
use chronik_tests::broker::Broker;
use chronik_tests::cluster::Cluster;
use chronik_tests::lock;
use chronik_tests::process::eventually;
use chronik_tests::records::read_all;
use chronik_tests::reference::ReferenceKafka;
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{create, create_replicated};
use chronik_tests::wire::Connection;

/// Time limit for any run, on a machine busy with other tests.
const RUN_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit for records sent with acks=0 to arrive. They are expected to arrive, although acks=0 does not
/// guarantee it.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(20);

fn record_count(broker: &Broker, topic: &str, partitions: i32) -> usize {
    let mut connection = broker.connect();
    (0..partitions)
        .map(|partition| read_all(&mut connection, topic, partition).expect("readable").len())
        .sum()
}

fn next_offset(broker: &Broker, topic: &str) -> i64 {
    let response = broker.connect().fetch(topic, 0, 0, 0).expect("a response");
    assert_eq!(response.error, ErrorCode::None);
    response.high_watermark
}

#[test]
fn topic_configs_are_set_on_a_new_topic_and_checked_on_an_existing_one() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("bench-topic-config");
    for client in ["librdkafka", "native"] {
        let run =
            |flags: &str| bench(&broker, &format!("--client {client} -t {client} -n 5 -d 60s -w 0s {flags}"));
        let rejection = |flags: &str| {
            let run = run(flags);
            assert_eq!(run.output.status.code(), Some(1), "{flags}: {:?}", run.output);
            run.error_text()
        };
        assert!(rejection("--topic-config no.such=1").contains("no.such=1"));
        run("--topic-config retention.ms=600000 --topic-config segment.ms=700000").assert_success();
        run("--topic-config segment.ms=700000").assert_success();
        assert!(
            rejection("--topic-config retention.ms=5")
                .contains("has retention.ms=600000, not retention.ms=5")
        );
        assert!(rejection("--topic-config no.such=1").contains("no config no.such"));
        run("-m topics --topic-config retention.ms=600000").assert_success();
        assert_eq!(run("-m topics --topic-config no.such=1").number("failures"), 5);
    }
}

#[test]
fn every_acks_level_delivers_all_messages() {
    let _machine = lock::machine_shared();
    let broker = start_broker_with_topics("bench-native-acks", 3, &["acks1", "acksall", "acks-1", "acks0"]);
    for acks in ["1", "all", "-1"] {
        let line = format!(
            "--client native -t acks{acks} -p 3 -c 50 --clients 2 -s 100 -n 5000 -d 60s -w 0s --validate --acks {acks}"
        );
        let run = bench(&broker, &line).assert_success();
        assert_eq!(
            (run.number("messages"), run.validation_number("checked"), run.validation_number("lost")),
            (5000, 5000, 0)
        );
        assert_eq!(run.report["settings"]["client"], "native");
        assert_eq!(run.report["latency"]["count"], 5000);
    }
    let line = "--client native -t acks0 -p 3 -c 50 -s 100 -n 5000 -d 60s -w 0s --acks 0";
    assert_eq!(bench(&broker, line).assert_success().number("messages"), 5000);
    eventually("all records sent with acks=0 have arrived", ARRIVAL_TIMEOUT, || {
        record_count(&broker, "acks0", 3) == 5000
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn each_client_reads_what_the_other_wrote() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("bench-native-cross");
    for (writer, reader) in [("native", "librdkafka"), ("librdkafka", "native"), ("native", "native")] {
        for keys in ["", "--key-pattern random"] {
            let topic = format!("{writer}-{reader}-{}", keys.len());
            create(&mut broker.connect(), &topic, 5, &[]);
            let line = format!(
                "--client {writer} -t {topic} -p 5 -c 64 -s 300 -n 10000 -d 60s -w 0s {keys} --payload-pattern text"
            );
            assert_eq!(bench(&broker, &line).assert_success().number("messages"), 10_000);
            let line =
                format!("--client {reader} -t {topic} -m consume -c 3 --clients 2 -d 60s -w 0s --validate");
            let run = bench(&broker, &line).assert_success();
            assert_eq!(
                (run.number("messages"), run.validation_number("checked")),
                (10_000, 10_000),
                "{topic}"
            );
            for anomaly in ["damaged", "out_of_order", "duplicated", "lost"] {
                assert_eq!(run.validation_number(anomaly), 0, "{anomaly} in {topic}");
            }
            assert_eq!(run.report["latency"]["count"], 10_000);
        }
    }
}

#[test]
fn keyless_messages_reach_every_partition_and_a_fixed_key_reaches_one() {
    let _machine = lock::machine_shared();
    let broker = start_broker_with_topics("bench-native-partitions", 4, &["keyless", "fixed"]);
    bench(&broker, "--client native -t keyless -p 4 -c 32 -s 50 -n 4000 -d 60s -w 0s").assert_success();
    bench(&broker, "--client native -t fixed -p 4 -c 32 -s 50 -n 4000 -d 60s -w 0s --key-pattern fixed")
        .assert_success();
    let mut connection = broker.connect();
    let mut counts = |topic: &str| -> Vec<usize> {
        (0..4).map(|partition| read_all(&mut connection, topic, partition).expect("readable").len()).collect()
    };
    let keyless = counts("keyless");
    assert!(keyless.iter().all(|count| *count > 0) && keyless.iter().sum::<usize>() == 4000, "{keyless:?}");
    let mut fixed = counts("fixed");
    fixed.sort_unstable();
    assert_eq!(fixed, [0, 0, 0, 4000]);
}

#[test]
fn batches_respect_batch_size_and_linger() {
    let _machine = lock::machine_shared();
    let broker = start_broker_with_topics("bench-native-batches", 1, &["sized"]);
    let line =
        "--client native -t sized -p 1 -c 64 -s 100 -n 2000 -d 60s -w 0s --batch-size 2000 --linger-ms 100";
    bench(&broker, line).assert_success();
    let mut connection = broker.connect();
    let (mut offset, mut sizes) = (0, Vec::new());
    while offset < 2000 {
        let response = connection.fetch("sized", 0, offset, 0).expect("a response");
        for batch in chronik_wal::batch::batches(&response.records.concat()) {
            let (info, _) = batch.expect("a valid batch");
            offset = info.next_offset().0;
            sizes.push(info.size_bytes);
        }
    }
    let full = sizes.iter().filter(|size| **size > 1500).count();
    assert!(sizes.iter().all(|size| *size <= 2000), "{sizes:?}");
    assert!(full > sizes.len() / 2, "64 tasks fill the batches during the linger time: {sizes:?}");
}

#[test]
fn rate_limit_sends_every_scheduled_message() {
    let _machine = lock::machine_shared();
    let broker = start_broker_with_topics("bench-native-rate", 2, &["rated"]);
    let line =
        "--client native -t rated -p 2 -c 500 --clients 2 -s 60 -d 2s -w 0s --rate-limit 2000 --validate";
    let run = bench(&broker, line).assert_success();
    assert_eq!(run.number("messages") + run.number("stragglers"), 4000);
    assert_eq!(
        (run.validation_number("checked"), run.report["latency"]["count"].as_u64()),
        (4000, Some(4000))
    );
}

#[test]
fn a_broker_killed_under_load_loses_nothing_that_was_acknowledged() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("bench-native-kill");
    create(&mut broker.connect(), "killed", 1, &[]);
    let directory = tempfile::tempdir().expect("a directory");
    let line = "--client native -t killed -c 64 -s 200 -n 150000 -d 600s -w 0s --validate";
    let mut child = start(&broker.address(), line, &directory);
    eventually("records arrive", RUN_TIMEOUT, || next_offset(&broker, "killed") > 5_000);
    broker.kill();
    assert!(
        child.try_wait().expect("the process can be polled").is_none(),
        "the load must still be running at the kill"
    );
    broker.restart();
    let run = wait_for_report(child, &directory);
    assert!(
        run.error_text().contains("native: "),
        "the client must report the lost connection: {}",
        run.error_text()
    );
    let run = run.assert_success();
    assert_eq!((run.number("messages"), run.validation_number("checked")), (150_000, 150_000));
    // The exit code already implies this, but these assertions name what was wrong.
    for anomaly in ["lost", "damaged", "out_of_order", "duplicated"] {
        assert_eq!(run.validation_number(anomaly), 0, "{anomaly} in {}", run.report);
    }
}

/// The partition leaders are spread over three nodes, one of which is killed and restarted.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn leaders_may_move_under_load() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start("bench-native-cluster");
    create_replicated(&mut cluster.connect(1), "moved", 6, &[]);
    let killed = cluster.leader("moved", 0);
    let directory = tempfile::tempdir().expect("a directory");
    let line = "--client native -t moved -c 96 --clients 2 -s 200 -n 200000 -d 600s -w 0s --validate";
    let mut child = start(&cluster.bootstrap(), line, &directory);
    cluster.wait("records arrive", RUN_TIMEOUT, |cluster| {
        let ids = cluster.ids();
        ids.into_iter().map(|id| led_record_count(&mut cluster.connect(id), "moved", 6)).sum::<i64>() > 3_000
    });
    cluster.kill(killed);
    assert!(
        child.try_wait().expect("the process can be polled").is_none(),
        "the load must still be running at the kill"
    );
    cluster.wait_leaders("moved", RUN_TIMEOUT);
    cluster.restart(killed);
    let run = wait_for_report(child, &directory).assert_success();
    assert!(
        run.error_text().contains("native: "),
        "the client must report the lost connection: {}",
        run.error_text()
    );
    assert_eq!(
        (run.number("messages"), run.validation_number("checked"), run.validation_number("lost")),
        (200_000, 200_000, 0)
    );

    let directory = tempfile::tempdir().expect("a directory");
    let line = "--client native -t moved -m consume -c 2 --clients 2 -d 60s -w 0s --validate";
    let run = wait_for_report(start(&cluster.bootstrap(), line, &directory), &directory).assert_success();
    assert_eq!((run.number("messages"), run.validation_number("checked")), (200_000, 200_000));
}

/// Runs the native client against Apache Kafka, the reference for its codecs. Covers all acks levels, an
/// idempotent producer, reading back, producing and consuming at the same time, Metadata, and topic creation
/// and deletion.
#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn native_client_works_with_apache_kafka() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let kafka = ReferenceKafka::start(&[]);
    let run = |line: &str| {
        let directory = tempfile::tempdir().expect("a directory");
        wait_for_report(start(&kafka.address(), &format!("--client native {line}"), &directory), &directory)
            .assert_success()
    };
    for acks in ["all", "1"] {
        let line =
            format!("-t kafka-{acks} -p 4 -c 40 -s 150 -n 8000 -d 100s -w 0s --validate --acks {acks}");
        assert_eq!(run(&line).validation_number("checked"), 8000);
    }
    assert_eq!(
        run("-t kafka-all -c 40 -s 150 -n 2000 -d 100s -w 0s --acks 0 --key-pattern random")
            .number("messages"),
        2000
    );
    let read = run("-t kafka-1 -m consume -c 4 --clients 2 -d 100s -w 0s --validate");
    assert_eq!((read.number("messages"), read.validation_number("checked")), (8000, 8000));
    assert_eq!(run("-t kafka-1 -m metadata -c 5 -d 100s -w 0s -n 300").number("messages"), 300);
    let round_trip = run("-t kafka-all -m round-trip -c 16 -s 150 -n 500 -d 100s -w 0s --validate");
    assert_eq!((round_trip.number("messages"), round_trip.validation_number("checked")), (500, 500));
    let end_to_end = run("-t kafka-all -m end-to-end -c 64 -s 150 -d 2s -w 0s --rate-limit 300 --validate");
    assert_eq!(end_to_end.validation_number("checked"), 600);
    let backlog = run("-t kafka-all -m backlog -c 64 -s 150 -n 5000 -d 100s --consumers 2 --validate");
    assert_eq!((backlog.number("messages"), backlog.validation_number("lost")), (5000, 0));
    // Kafka needs a while to create these partitions, and rejects offset queries until then.
    let new_topic = run("-t wide -p 100 -c 40 -s 150 -n 400 -d 100s -w 0s --validate");
    assert_eq!(new_topic.validation_number("checked"), 400);
    let topics = run("-m topics -t many -n 20 -c 4 -p 2");
    assert_eq!((topics.number("messages"), topics.report["beside"][0]["messages"].as_u64()), (20, Some(20)));
}

/// Returns the number of records in the partitions that this node leads.
fn led_record_count(connection: &mut Connection, topic: &str, partitions: i32) -> i64 {
    let high_watermark =
        |partition| connection.fetch(topic, partition, 0, 0).expect("a response").high_watermark.max(0);
    (0..partitions).map(high_watermark).sum()
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn unacknowledged_messages_time_out_with_a_reason() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("bench-native-timeout");
    create(&mut broker.connect(), "late", 1, &[]);
    let directory = tempfile::tempdir().expect("a directory");
    let line = "--client native -t late -c 8 -s 50 -d 10s -w 0s --message-timeout-ms 700";
    let child = start(&broker.address(), line, &directory);
    eventually("records arrive", RUN_TIMEOUT, || next_offset(&broker, "late") > 100);
    broker.kill();
    let run = wait_for_report(child, &directory);
    assert_eq!(run.output.status.code(), Some(2), "{:?}", run.output);
    assert!(run.number("failures") >= 8 && run.number("messages") > 0, "{}", run.report);
    let errors = run.report["errors"].to_string();
    assert!(errors.contains("not acknowledged within 700 ms"), "{errors}");
}

#[test]
fn rejected_messages_report_the_brokers_error() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("bench-native-refusal");
    create(&mut broker.connect(), "small", 1, &[("max.message.bytes", "1000")]);
    let run = bench(&broker, "--client native -t small -c 4 -s 2000 -n 20 -d 60s -w 0s");
    assert_eq!(run.output.status.code(), Some(2), "{:?}", run.output);
    assert_eq!((run.number("failures"), run.number("messages")), (20, 0));
    let errors = run.report["errors"].to_string();
    assert!(errors.contains("MESSAGE_TOO_LARGE"), "{errors}");
}

#[test]
fn a_compressed_topic_is_rejected_in_one_line() {
    let _machine = lock::machine_shared();
    let broker = start_broker_with_topics("bench-native-compressed", 1, &["packed"]);
    bench(&broker, "-t packed -c 16 -s 200 -n 100 -d 60s -w 0s --compression lz4 --payload-pattern zeros")
        .assert_success();
    let run = bench(&broker, "--client native -t packed -m consume -d 60s -w 0s");
    assert_eq!(run.output.status.code(), Some(1), "{:?}", run.output);
    let text = run.error_text();
    let line = text.trim();
    assert!(
        line.contains("packed-0 holds compressed batches") && line.contains("--client librdkafka"),
        "{line}"
    );
    assert_eq!(line.lines().count(), 1, "{line}");
}

#[test]
fn metadata_mode_repeats_metadata_requests() {
    let _machine = lock::machine_shared();
    let broker = start_broker_with_topics("bench-native-metadata", 3, &["listed"]);
    for client in ["native --clients 2", "librdkafka"] {
        let line = format!("--client {client} -m metadata -t listed -p 3 -c 9 -n 600 -d 60s -w 0s");
        let run = bench(&broker, &line).assert_success();
        assert_eq!(run.number("messages"), 600, "{client}");
        assert_eq!(run.report["latency"]["count"], 600, "{client}");
        let line = format!("--client {client} -m metadata -t listed -c 30 -d 1s -w 0s --rate-limit 300");
        let run = bench(&broker, &line).assert_success();
        assert_eq!(run.number("messages") + run.number("stragglers"), 300, "{client}");
    }
}
