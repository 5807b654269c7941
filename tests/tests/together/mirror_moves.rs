//! What a team relies on when it moves applications one at a time: nothing is left behind, and no command reports
//! a success that it has not checked.

use std::time::{Duration, Instant};

use chronik_net::codec::modern::ModernRequest;
use chronik_net::codec::{ApiKey, ErrorCode};
use chronik_tests::broker::{Broker, Options};
use chronik_tests::groups::join_heartbeat;
use chronik_tests::lock;
use chronik_tests::process::eventually;
use chronik_tests::records::now_ms;
use chronik_tests::store::list_offset;
use chronik_tests::topics::{alter, create, delete, str_bytes, try_alter};
use chronik_tests::transactions::{TransactionalProducer, find_coordinator};
use chronik_wal::records::BatchBuilder;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};

use super::mirror_topics::{
    TIMEOUT, assert_mirror_fails, committed_offsets, produce, run_cli, run_mirror_ok, start_mirror,
};

fn options() -> Options {
    Options::default().with_short_group_intervals().kafka("offsets.topic.num.partitions", "1")
}

/// Limits the rate at which all clients with this id or user name fetch from a broker.
pub(super) fn limit_fetches(
    connection: &mut chronik_tests::wire::Connection,
    entity: (&str, &str),
    bytes_per_s: f64,
) {
    let entity = EntityData::default()
        .with_entity_type(str_bytes(entity.0))
        .with_entity_name(Some(str_bytes(entity.1)));
    let change = OpData::default().with_key(str_bytes("consumer_byte_rate")).with_value(bytes_per_s);
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![change]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let response: AlterClientQuotasResponse =
        connection.request(ApiKey::AlterClientQuotas, 1, &request).expect("a response");
    assert_eq!(response.entries[0].error_code, 0);
}

#[test]
fn partitions_that_end_in_a_marker_delay_nothing_after_a_restart() {
    let _machine = lock::machine_shared();
    let source = Broker::start_with("marker-source", options());
    let (source_connection, mut producer) =
        (&mut source.connect(), TransactionalProducer::start(&source, "pay"));
    let topics: Vec<String> = (0..8).map(|number| format!("payments-{number}")).collect();
    for topic in &topics {
        create(source_connection, topic, 1, &[("cleanup.policy", "delete")]);
        eventually("the record is written", TIMEOUT, || producer.produce(topic, "paid") == 0);
    }
    assert_eq!(producer.end_transaction(true), 0);
    let mut mirror = start_mirror("marker-mirror", &source.address(), options());
    let mirror_address = &mirror.address();
    run_mirror_ok(mirror_address, "start old --topic .*");
    run_mirror_ok(mirror_address, "status --wait");
    mirror.stop_cleanly();
    mirror.restart();

    // A fetch that finds only the gap gets a marker at once.
    let (mirror_connection, started_at) = (&mut mirror.connect(), Instant::now());
    let mut found = None;
    eventually("the gap is served", TIMEOUT, || {
        found =
            mirror_connection.fetch(&topics[0], 0, 1, 20_000).expect("a response").records.first().cloned();
        found.is_some()
    });
    let info = chronik_wal::batch::peek(&found.unwrap()).unwrap();
    assert!(info.is_control() && info.next_offset().0 == 2 && started_at.elapsed() < Duration::from_secs(20));
    topics.iter().for_each(|topic| produce(source_connection, topic, 0, &["later"]));
    run_mirror_ok(mirror_address, "status --wait");
    assert!(run_mirror_ok(mirror_address, "verify --all").ends_with("no difference in 16 records\n"));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_promotion_waits_for_consumers_but_not_for_a_deleted_topic_or_a_deselected_group() {
    let _machine = lock::machine_shared();
    let source =
        Broker::start_with("consumers-source", Options::default().kafka("offsets.topic.num.partitions", "1"));
    let source_connection = &mut source.connect();
    for topic in ["orders", "gone", "_confluent-ksql-app_command_topic", "_confluent-metrics"] {
        create(source_connection, topic, 1, &[]);
        produce(source_connection, topic, 0, &["a", "b"]);
    }
    for group in ["billing", "monitor"] {
        assert_eq!(run_cli(&source.address(), &format!("group reset {group} --topic orders --to 1")).0, 0);
    }
    let mirror = start_mirror("consumers-mirror", &source.address(), options());
    let mirror_address = &mirror.address();
    let started = run_mirror_ok(mirror_address, "start old --topic .* --group .*");
    assert!(
        started.contains("mirroring 3 topics") && started.contains("not copied: topic _confluent-metrics"),
        "{started}"
    );
    assert_eq!(
        try_alter(&mut mirror.connect(), "orders", &[("retention.ms", "5")]),
        ErrorCode::PolicyViolation.code()
    );
    run_mirror_ok(mirror_address, "status --wait");

    find_coordinator(source_connection, 0, "monitor");
    source_connection.call_group_api(&ModernRequest::ConsumerGroupHeartbeat(join_heartbeat(
        "monitor", "member", "orders",
    )));
    delete(source_connection, "gone");
    assert_eq!(
        run_cli(&source.address(), "group reset billing --topic _confluent-ksql-app_command_topic --to 1").0,
        0
    );
    let first = run_mirror_ok(mirror_address, "promote _confluent-ksql-app_command_topic");
    assert!(first.contains("\"billing\" also reads topic orders"), "{first}");
    assert_mirror_fails(
        mirror_address,
        "promote --all --timeout 12",
        "group monitor still has consumers at the source",
    );
    assert!(run_mirror_ok(mirror_address, "alter old --group billing").contains("groups: 'billing'"));
    let promoted = run_mirror_ok(mirror_address, "promote --all");
    for output in [
        "promoted 2 topics",
        "\"monitor\" matches no --group pattern",
        "topic gone was deleted at the source",
    ] {
        assert!(promoted.contains(output), "{promoted}");
    }
    assert_eq!(committed_offsets(mirror_address, "billing"), [1, 1]);
    assert_mirror_fails(mirror_address, "verify gone", "the topic does not exist at the source");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn verify_completes_under_a_quota_and_reports_missing_records() {
    let _machine = lock::machine_shared();
    let source = Broker::start("verify-source");
    let source_connection = &mut source.connect();
    create(source_connection, "history", 1, &[("retention.ms", "60000"), ("segment.ms", "1000")]);
    create(source_connection, "large", 1, &[]);
    let mut builder = BatchBuilder::new();
    builder.push(now_ms() - 3_600_000, None, Some(b"old"));
    source_connection.produce("history", 0, builder.build().unwrap()).expect("a response");
    produce(source_connection, "history", 0, &["new"]);
    (0..6).for_each(|_| produce(source_connection, "large", 0, &[&"x".repeat(600_000)]));
    let mirror = start_mirror(
        "verify-mirror",
        &source.address(),
        options().kafka("log.retention.check.interval.ms", "100"),
    );
    let (mirror_address, mirror_connection) = (&mirror.address(), &mut mirror.connect());
    run_mirror_ok(mirror_address, "start old --topic .*");
    run_mirror_ok(mirror_address, "status --wait");
    limit_fetches(source_connection, ("client-id", "chronik-server"), 250_000.0);
    assert!(
        run_mirror_ok(mirror_address, "verify --all").ends_with("no difference in 8 records\n"),
        "a mirror applies no retention"
    );

    run_mirror_ok(mirror_address, "pause history");
    produce(source_connection, "history", 0, &["while paused"]);
    assert_mirror_fails(
        mirror_address,
        "verify history",
        "the mirror is paused and lacks the last 1 offsets",
    );
    run_mirror_ok(mirror_address, "promote history");
    alter(mirror_connection, "history", &[("retention.ms", "600000")]);
    eventually("retention applies", TIMEOUT, || list_offset(mirror_connection, "history", 0, -2).1 > 0);
    assert_mirror_fails(mirror_address, "verify history", "the record at offset 0 was deleted here");
}

#[test]
fn check_names_an_unreadable_group_and_acls_that_would_not_be_enforced() {
    let _machine = lock::machine_shared();
    let tables = "[authorization]\nallow_everyone_if_no_acl_found = true\n".to_owned();
    let source = Broker::start_with("hidden-source", Options { extra_toml_tables: tables, ..options() });
    create(&mut source.connect(), "t", 1, &[]);
    for arguments in [
        "group reset theirs --topic t --to 0",
        "acl add --allow-principal User:other --operation Read --group theirs",
    ] {
        assert_eq!(run_cli(&source.address(), arguments).0, 0);
    }
    let mirror = start_mirror("hidden-mirror", &source.address(), options());
    let mirror_address = &mirror.address();
    assert_mirror_fails(mirror_address, "check old", "group theirs: the source's ACLs do not allow DESCRIBE");
    assert_mirror_fails(
        mirror_address,
        "start old --topic t --acls",
        "add [authorization] to the node files",
    );
    run_mirror_ok(mirror_address, "start old --topic t");
    assert_mirror_fails(mirror_address, "alter old --group .*", "nothing was changed: group theirs");
    assert_mirror_fails(mirror_address, "alter olt --rate 0", "nothing is mirrored from a source named olt");
}
