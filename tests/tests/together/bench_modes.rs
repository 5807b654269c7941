//! The chronik-bench features that need a real broker: consumer groups, and topic creation and deletion.

use chronik_tests::bench_run::{bench, start_broker_with_topics};
use chronik_tests::broker::{Broker, Options};
use chronik_tests::lock;
use chronik_tests::records::read_all;
use chronik_tests::topics::create;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_group_shares_the_partitions_and_commits_unless_commits_are_disabled() {
    let _machine = lock::machine_shared();
    // Delay the first rebalance until both members have joined. Otherwise the second member would receive
    // records that the first had already read but not committed.
    let options = Options::default().kafka("group.initial.rebalance.delay.ms", "3000");
    let broker = Broker::start_with("bench-modes-group", options);
    create(&mut broker.connect(), "grouped", 4, &[]);
    let written = bench(&broker, "-t grouped -p 4 -c 32 -s 100 -n 2000 -d 60s -w 0s --key-pattern random");
    assert_eq!(written.assert_success().number("messages"), 2000);
    let read = |flags: &str| {
        let line =
            format!("-t grouped -m consume -c 2 -d 60s -w 0s --validate --consumer-group readers {flags}");
        bench(&broker, &line)
    };
    for flags in ["--disable-auto-commit", ""] {
        let run = read(flags).assert_success();
        assert_eq!((run.number("messages"), run.validation_number("checked")), (2000, 2000), "{flags}");
    }
    // The second run committed its offsets, so only the records produced next remain to be read.
    bench(&broker, "-t grouped -p 4 -c 32 -s 100 -n 300 -d 60s -w 0s --key-pattern random").assert_success();
    assert_eq!(read("").assert_success().number("messages"), 300);
}

#[test]
fn topics_are_created_and_deleted_or_kept() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("bench-modes-topics");
    let count = || broker.connect().metadata_all().expect("a response").topics.len();
    for client in ["librdkafka", "native"] {
        let line = format!("--client {client} -m topics -t many -n 40 -c 8 --clients 2 -p 3 -r 1");
        let run = bench(&broker, &line).assert_success();
        assert_eq!((run.number("messages"), run.report["beside"][0]["messages"].as_u64()), (40, Some(40)));
        assert_eq!(count(), 0, "{client}");
        let rejected = bench(&broker, &format!("--client {client} -m topics -n 3 -r 9"));
        assert_eq!(rejected.output.status.code(), Some(2), "{:?}", rejected.output);
        assert_eq!((rejected.number("failures"), rejected.number("messages")), (3, 0), "{client}");
    }
    let run = bench(&broker, "-m topics -t many -n 15 -c 4 --keep-topics").assert_success();
    assert_eq!((run.number("messages"), &run.report["beside"]), (15, &serde_json::json!([])));
    assert_eq!(count(), 15);
}

#[test]
fn topic_is_created_from_the_flags_and_deleted_afterwards() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("bench-modes-topic");
    let kept = bench(&broker, "-t kept -p 5 -r 1 -c 8 -s 100 -n 100 -d 60s -w 0s").assert_success();
    assert_eq!(kept.number("partitions"), 5);
    let records = |at| read_all(&mut broker.connect(), "kept", at).expect("readable").len();
    assert_eq!((0..5).map(records).sum::<usize>(), 100);
    bench(&broker, "-t gone -c 8 -s 100 -n 100 -d 60s -w 0s --delete-topic-after").assert_success();
    let missing = bench(&broker, "-t gone --create-topic false -d 1s");
    assert_eq!(missing.output.status.code(), Some(1));
    assert!(missing.error_text().contains("there is no topic gone"), "{}", missing.error_text());
}

/// Runs chronik-bench's two clients (librdkafka and native) against chronik, in the modes that produce and
/// consume at the same time.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn both_clients_send_and_receive_at_once() {
    let _machine = lock::machine_shared();
    let broker = start_broker_with_topics("bench-modes-both", 3, &["round", "follow", "behind"]);
    for client in ["librdkafka", "native"] {
        let common_flags = format!("--client {client} -p 3 -c 64 --clients 2 -s 200 --validate");
        let round_trip =
            bench(&broker, &format!("{common_flags} -t round -m round-trip -d 60s -w 0s -n 3000"))
                .assert_success();
        assert_eq!(
            (round_trip.number("messages"), round_trip.validation_number("checked")),
            (3000, 3000),
            "{client}"
        );
        let rate_limited = format!("{common_flags} -t follow -m end-to-end -d 2s -w 500ms --rate-limit 400");
        let rate_limited = bench(&broker, &rate_limited).assert_success();
        // Validation covers all messages, including those of the warm-up. Latency covers only the messages
        // after the warm-up.
        assert_eq!(
            (rate_limited.validation_number("checked"), rate_limited.report["latency"]["count"].as_u64()),
            (1000, Some(800))
        );
        assert_eq!(rate_limited.report["beside"][0]["latency"]["count"], 800, "{client}");
        let backlog =
            format!("{common_flags} -t behind -m backlog -n 9000 -d 60s --consumers 3 --rate-limit 200");
        let backlog = bench(&broker, &backlog).assert_success();
        assert!(
            backlog.number("messages") >= 9000 && backlog.validation_number("lost") == 0,
            "{}",
            backlog.report
        );
        assert_eq!(backlog.report["beside"][0]["messages"], 9000, "{client}");
    }
}
