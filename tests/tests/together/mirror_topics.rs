//! Mirrors topics from one chronik cluster to another, through kills, a partition of the network, a promotion and
//! a failover.

use std::process::Command;
use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::{self, Broker, server_binary};
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::groups::{ACCEPT, SHARE_RESET_EARLIEST, ShareTestMember, init_share_group};
use chronik_tests::process::eventually;
use chronik_tests::records::{batch, idempotent_batch, now_ms};
use chronik_tests::store::{TIERED_TOPIC_CONFIGS, list_offset, wait_until_remote};
use chronik_tests::topics::{
    alter, alter_group, create, delete, delete_records, try_alter, try_delete_records,
};
use chronik_tests::transactions::{TransactionalProducer, committed_offset};
use chronik_tests::wire::Connection;
use chronik_tests::{http, lock, paths, stored};
use chronik_wal::batch::batches;
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::{BatchBuilder, Record, Records};
use serde_json::Value;

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn mirror_config(source: &str) -> String {
    format!("[mirrors.old]\nbootstrap = {source:?}\n")
}

/// Starts one node that has `source` in its node file.
pub(super) fn start_mirror(name: &str, source: &str, options: broker::Options) -> Broker {
    Broker::start_with(name, broker::Options { extra_toml_tables: mirror_config(source), ..options })
}

/// Runs a command of `chronik-server`. Returns its exit code and all its output.
pub(super) fn run_cli(bootstrap: &str, arguments: &str) -> (i32, String) {
    let output = Command::new(server_binary())
        .args(arguments.split(' '))
        .args(["-b", bootstrap])
        .output()
        .expect("it starts");
    (
        output.status.code().expect("an exit code"),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

#[track_caller]
pub(super) fn run_mirror_ok(bootstrap: &str, arguments: &str) -> String {
    let (code, text) = run_cli(bootstrap, &format!("mirror --timeout 60 {arguments}"));
    assert_eq!(code, 0, "mirror {arguments}: {text}");
    text
}

#[track_caller]
pub(super) fn assert_mirror_fails(bootstrap: &str, arguments: &str, expected_error: &str) {
    let (code, text) = run_cli(bootstrap, &format!("mirror {arguments}"));
    assert!(code == 1 && text.contains(expected_error), "mirror {arguments}: {code}: {text}");
}

/// Waits until `mirror status` contains a text.
#[track_caller]
pub(super) fn wait_for_status(bootstrap: &str, wanted: &str) {
    let started_at = std::time::Instant::now();
    while let (_, text) = run_cli(bootstrap, "mirror status")
        && !text.contains(wanted)
    {
        assert!(started_at.elapsed() < TIMEOUT, "the status lacks {wanted:?}:\n{text}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

pub(super) fn produce(connection: &mut Connection, topic: &str, partition: i32, values: &[&str]) {
    eventually("the records are accepted", TIMEOUT, || {
        connection.produce(topic, partition, batch(values)).expect("a response").error == ErrorCode::None
    });
}

/// Reads partition 0 to its end, across gaps.
fn records(connection: &mut Connection, topic: &str, mut offset: i64) -> Vec<(i64, String)> {
    let mut found = Vec::new();
    eventually("the partition is read", TIMEOUT, || {
        let response = connection.fetch(topic, 0, offset, 0).expect("a response");
        for (info, batch) in batches(&response.records.concat()).flatten() {
            let records = Records::open(batch, &DecompressCaps::default()).expect("a valid batch");
            let text = |record: Record<'_>| {
                (record.offset.0, String::from_utf8_lossy(record.value.unwrap_or_default()).into_owned())
            };
            found.extend(
                records.iter().flatten().map(text).filter(|(at, _)| *at >= offset && !info.is_control()),
            );
            offset = info.next_offset().0;
        }
        response.error == ErrorCode::None && offset >= response.high_watermark
    });
    found
}

fn start_mirror_cluster(name: &str, source: &Broker, options: Options) -> Cluster {
    let mut cluster = Cluster::prepare(name, options.kafka("offsets.topic.num.partitions", "3"));
    (1..=3).for_each(|id| cluster.set_extra_config(id, &mirror_config(&source.address())));
    cluster.start_all();
    cluster
}

pub(super) fn committed_offsets(bootstrap: &str, group: &str) -> Vec<i64> {
    let (_, text) = run_cli(bootstrap, &format!("group describe {group} --json"));
    let offsets = text.split("\"committed\": ").skip(1);
    offsets.filter_map(|rest| rest.split([',', '\n']).next()?.parse().ok()).collect()
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn cluster_migration_survives_a_kill_and_preserves_offsets() {
    let _machine = lock::machine_shared();
    let source = Broker::start("move-source");
    let source_connection = &mut source.connect();
    create(
        source_connection,
        "orders",
        3,
        &[("retention.ms", "123456789"), ("min.cleanable.dirty.ratio", "0.25")],
    );
    create(source_connection, "payments", 1, &[]);
    create(source_connection, "other", 1, &[]);
    let first_id = source_connection.init_producer_id();
    produce(source_connection, "orders", 0, &["a"]);
    source_connection
        .produce("orders", 0, idempotent_batch(first_id, 0, 0, &["b", "c"]))
        .expect("a response");
    let mut producer = TransactionalProducer::start(&source, "pay");
    for (value, should_commit) in [("kept", Some(true)), ("aborted", Some(false)), ("open", None)] {
        eventually("the transaction begins", TIMEOUT, || producer.produce("payments", value) == 0);
        assert_eq!(should_commit.map_or(0, |should_commit| producer.end_transaction(should_commit)), 0);
    }
    for group in ["waits", "moved-early"] {
        assert_eq!(run_cli(&source.address(), &format!("group reset {group} --topic orders --to 2")).0, 0);
    }

    let mut cluster = start_mirror_cluster("move", &source, Options::default());
    let mirror_address = &cluster.bootstrap();
    let checked = run_mirror_ok(mirror_address, "check old");
    assert!(
        checked.contains("min.cleanable.dirty.ratio=0.25") && checked.contains("groups: moved-early, waits"),
        "{checked}"
    );
    assert!(
        run_mirror_ok(mirror_address, "start old --topic orders.* --topic payments --group .*")
            .contains("mirroring 2 topics")
    );
    wait_for_status(mirror_address, "a transaction is open at the source at offset 4");
    assert!(cluster.run_command("topic describe orders").contains("retention.ms=123456789"));

    // Clients cannot change a mirror, or take the name of a future one.
    let leader = cluster.leader("payments", 0);
    let leader = &mut cluster.connect(leader);
    assert_eq!(records(leader, "payments", 0), [(0, "kept".to_owned())]);
    let rejection = leader.produce("payments", 0, batch(&["x"])).expect("a response");
    assert!(
        rejection.error == ErrorCode::PolicyViolation && format!("{rejection:?}").contains("mirror promote")
    );
    assert_eq!(try_delete_records(leader, "payments", 1).0, ErrorCode::PolicyViolation.code());
    assert!(run_cli(mirror_address, "topic alter payments --partitions 2").1.contains("POLICY_VIOLATION"));
    assert_eq!(
        leader.metadata("orders-2", true).expect("a response").topics[0].error,
        ErrorCode::UnknownTopicOrPartition
    );
    assert!(!cluster.run_command("topic list").contains("other"));

    // A group that has committed here is left alone, also after its coordinator has restarted.
    eventually("the offsets are copied", TIMEOUT, || {
        committed_offsets(mirror_address, "moved-early") == [2, 0, 0]
    });
    cluster.run_command("group reset moved-early --topic orders --to 3");
    for round in 0..3 {
        (0..30).for_each(|number| produce(source_connection, "orders", number % 3, &["under load"]));
        cluster.kill(round + 1);
        (0..30).for_each(|number| produce(source_connection, "orders", number % 3, &["one node down"]));
        run_mirror_ok(mirror_address, "status orders --wait");
        cluster.restart(round + 1);
        cluster.wait_in_sync("orders", FORMATION_TIMEOUT);
    }
    assert_eq!(run_cli(&source.address(), "topic alter orders --partitions 4").0, 0);
    produce(source_connection, "orders", 3, &["new partition"]);
    for group in ["waits", "moved-early"] {
        assert_eq!(run_cli(&source.address(), &format!("group reset {group} --topic orders --to 1")).0, 0);
    }
    assert_mirror_fails(mirror_address, "promote --all --timeout 2", "nothing was promoted");
    assert_eq!(producer.end_transaction(true), 0);
    let promoted = run_mirror_ok(mirror_address, "promote --all");
    assert!(
        promoted.contains("promoted 2 topics") && promoted.contains("\"moved-early\" has already run here")
    );
    assert!(run_mirror_ok(mirror_address, "verify --all").ends_with("no difference in 186 records\n"));
    assert_eq!(
        (committed_offsets(mirror_address, "waits"), committed_offsets(mirror_address, "moved-early")),
        (vec![1; 4], vec![3, 0, 0])
    );

    // A new producer gets the id that the source's producer had.
    let leader = cluster.leader("orders", 0);
    let leader = &mut cluster.connect(leader);
    let written =
        leader.produce("orders", 0, idempotent_batch(first_id, 0, 0, &["d", "e"])).expect("a response");
    assert_eq!((written.error, written.base_offset), (ErrorCode::None, 63));
    produce(source_connection, "orders", 0, &["forgotten producer"]);
    wait_for_status(mirror_address, "topic orders is promoted, but its source has 1 offset beyond");
    assert_mirror_fails(
        mirror_address,
        "verify orders",
        "the record at offset 63 was written to the source, but was not copied",
    );
    assert_eq!(records(leader, "orders", 63), [(63, "d".to_owned()), (64, "e".to_owned())]);
    assert_mirror_fails(mirror_address, "resume orders", "already promoted");
    run_mirror_ok(mirror_address, "stop old");
    assert_eq!(run_mirror_ok(mirror_address, "status"), "there are no mirror topics\n");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_leader_that_is_isolated_during_a_failover_appends_nothing_later() {
    let _machine = lock::machine_shared();
    let source = Broker::start("cut-source");
    let source_connection = &mut source.connect();
    create(source_connection, "t", 1, &[]);
    produce(source_connection, "t", 0, &["copied"]);
    let mut cluster = start_mirror_cluster(
        "cut-mirror",
        &source,
        Options::default().with_proxies().without_leader_rebalance(),
    );
    run_mirror_ok(&cluster.bootstrap(), "start old --topic t");
    run_mirror_ok(&cluster.bootstrap(), "status --wait");
    let old = cluster.leader("t", 0);
    cluster.network_faults().isolate(old, &cluster.ids());
    let other = old % 3 + 1;
    run_mirror_ok(&cluster.address(other), "failover t");
    produce(source_connection, "t", 0, &["too late", "too late"]);
    eventually("the majority accepts a client's record", TIMEOUT, || {
        let written = |id| cluster.connect(id).produce("t", 0, batch(&["client"])).expect("a response").error;
        [other, other % 3 + 1].into_iter().any(|id| written(id) == ErrorCode::None)
    });
    produce(source_connection, "t", 0, &["at the mirror's end"]);
    cluster.network_faults().heal();
    cluster.wait_in_sync("t", FORMATION_TIMEOUT);
    cluster.run_command(&format!("cluster move-leader t 0 {old}"));
    wait_for_status(&cluster.bootstrap(), "its source has 3 offsets beyond");
    let values: Vec<String> =
        records(&mut cluster.connect(old), "t", 0).into_iter().map(|(_, value)| value).collect();
    assert_eq!(values, ["copied", "client"]);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_mirror_follows_the_log_start_and_stops_at_a_source_that_has_changed() {
    let _machine = lock::machine_shared();
    let mut source = Broker::start("changed-source");
    let source_connection = &mut source.connect();
    for topic in ["cut", "emptied", "overtaken", "latest", "recreated", "tail"] {
        create(source_connection, topic, 1, &[]);
        produce(source_connection, topic, 0, &["0", "1", "2"]);
    }
    delete_records(source_connection, "cut", 2);
    delete_records(source_connection, "emptied", 3);
    let mut mirror = start_mirror("changed-mirror", &source.address(), broker::Options::default());
    let (mirror_address, mirror_connection) = (&mirror.address(), &mut mirror.connect());
    run_mirror_ok(mirror_address, "start old --topic cut|emptied|overtaken|recreated|tail");
    run_mirror_ok(mirror_address, "start old --topic latest --from latest");
    run_mirror_ok(mirror_address, "status --wait");
    run_mirror_ok(mirror_address, "pause overtaken");
    for topic in ["overtaken", "overtaken", "latest"] {
        produce(source_connection, topic, 0, &["x", "y"]);
    }
    delete_records(source_connection, "overtaken", 5);
    wait_for_status(mirror_address, "paused     4");
    run_mirror_ok(mirror_address, "resume overtaken");
    wait_for_status(mirror_address, "source old deleted 2 offsets before they were copied");
    assert_eq!(http::metric(&mirror.admin_address(), "chronik_mirror_lost_offsets_total"), 2.0);
    for (topic, start, end) in [("cut", 2, 3), ("emptied", 3, 3), ("overtaken", 5, 7), ("latest", 3, 5)] {
        eventually(topic, TIMEOUT, || {
            [-2, -1].map(|timestamp| list_offset(mirror_connection, topic, 0, timestamp).1) == [start, end]
        });
    }
    assert!(run_mirror_ok(mirror_address, "verify --all").ends_with("no difference in 11 records\n"));

    delete(source_connection, "recreated");
    create(source_connection, "recreated", 1, &[]);
    produce(source_connection, "recreated", 0, &["a", "b", "c", "d"]);
    wait_for_status(mirror_address, "the topic was deleted and created again at the source");
    assert_mirror_fails(mirror_address, "promote recreated", "has failed");

    // The source is restored from a copy, and then gets other records at the same offsets.
    source.stop_cleanly();
    let copy = paths::scratch("changed-copy");
    let copied = Command::new("cp")
        .arg("-a")
        .arg("--sparse=always")
        .arg(source.data_dir())
        .arg(copy.path().join("data"))
        .status();
    assert!(copied.expect("cp starts").success());
    source.restart();
    produce(&mut source.connect(), "tail", 0, &["lost"]);
    run_mirror_ok(mirror_address, "status tail --wait");
    mirror.kill();
    source.kill();
    std::fs::remove_dir_all(source.data_dir()).unwrap();
    std::fs::rename(copy.path().join("data"), source.data_dir()).unwrap();
    source.restart();
    produce(&mut source.connect(), "tail", 0, &["else"]);
    produce(&mut source.connect(), "tail", 0, &["more"]);
    mirror.restart();
    wait_for_status(mirror_address, "the source's records at offset 3 differ");
    assert_mirror_fails(mirror_address, "verify tail", "the record at offset 3 differs");

    source.kill();
    std::fs::remove_dir_all(source.data_dir()).unwrap();
    source.restart();
    wait_for_status(mirror_address, "cut        old     failed");
    assert!(
        http::get(&mirror.admin_address(), "/health").expect("a response").1.contains("failed mirror topics")
    );
    source.kill();
    assert!(run_mirror_ok(mirror_address, "failover --all").contains("promoted 6 topics"));
    let mirror_connection = &mut mirror.connect();
    produce(mirror_connection, "tail", 0, &["new"]);
    let values: Vec<String> =
        records(mirror_connection, "tail", 0).into_iter().map(|(_, value)| value).collect();
    assert_eq!(values, ["0", "1", "2", "lost", "new"]);
    assert_eq!(records(mirror_connection, "recreated", 0).len(), 3);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn mirrors_work_with_compaction_write_caching_tiered_storage_and_a_rate_limit() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("mirror-bucket");
    let compacting = || broker::Options::default().kafka("log.cleaner.backoff.ms", "100");
    let source = Broker::start_with("features-source", compacting());
    let source_connection = &mut source.connect();
    create(source_connection, "table", 1, &[("cleanup.policy", "compact"), ("max.compaction.lag.ms", "200")]);
    create(source_connection, "events", 1, &[("max.message.bytes", "5000000")]);
    let mut mirror = start_mirror(
        "features",
        &source.address(),
        super::tiered_topics::with_store(compacting(), bucket.path()),
    );
    let (mirror_address, mirror_connection) = (&mirror.address(), &mut mirror.connect());
    run_mirror_ok(mirror_address, "start old --topic .* --rate 1MiB");
    alter(mirror_connection, "table", &[("write.caching", "true")]);
    eventually("tiered storage is available", TIMEOUT, || {
        try_alter(mirror_connection, "events", &TIERED_TOPIC_CONFIGS) == 0
    });
    let started_at = std::time::Instant::now();
    produce(source_connection, "events", 0, &[&"large".repeat(600_000)]);
    produce(source_connection, "events", 0, &["small"]);
    eventually("both records are copied", TIMEOUT, || list_offset(mirror_connection, "events", 0, -1).1 == 2);
    assert!(started_at.elapsed() > Duration::from_secs(2), "3 MB take three seconds");
    run_mirror_ok(mirror_address, "start old --rate 0");
    let mut number = 0;
    eventually("both sides have compacted", TIMEOUT, || {
        let mut builder = BatchBuilder::new();
        number += 1;
        builder.push(now_ms(), Some(format!("{}", number % 3).as_bytes()), Some(b"v"));
        source_connection.produce("table", 0, builder.build().unwrap()).expect("a response");
        let is_compacted =
            |side: &mut Connection| records(side, "table", 0).first().is_some_and(|(offset, _)| *offset > 10);
        is_compacted(source_connection) && is_compacted(mirror_connection)
    });
    wait_until_remote(mirror_connection, "events", 0);
    mirror.kill();
    produce(source_connection, "events", 0, &["after the restart"]);
    mirror.restart();
    run_mirror_ok(mirror_address, "status --wait");
    let report: Value =
        serde_json::from_str(&run_mirror_ok(mirror_address, "verify --all --json")).expect("JSON");
    assert_eq!(report["partitions"][0]["equal"], 3, "{report}");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn changed_configs_are_copied_before_later_records_and_before_a_promotion() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("configs-bucket");
    let source = Broker::start("configs-source");
    let source_connection = &mut source.connect();
    let changes = [
        ("paused", "cleanup.policy", "delete"),
        ("lag", "min.compaction.lag.ms", "3600000"),
        ("tombstones", "delete.retention.ms", "999999999"),
    ];
    for (topic, ..) in changes {
        create(source_connection, topic, 1, &[("cleanup.policy", "compact")]);
    }
    create(source_connection, "events", 1, &[]);
    produce(source_connection, "events", 0, &["kept"]);
    let options = super::tiered_topics::with_store(broker::Options::default(), bucket.path());
    let mirror = start_mirror("configs", &source.address(), options);
    let (mirror_address, mirror_connection) = (&mirror.address(), &mut mirror.connect());
    let assert_config = |topic: &str, config: &str| {
        let (_, text) = run_cli(mirror_address, &format!("topic describe {topic}"));
        assert!(text.contains(config), "topic {topic} lacks {config}: {text}");
    };
    run_mirror_ok(mirror_address, "start old --topic .*");
    run_mirror_ok(mirror_address, "status --wait");

    // The next search for topics is 30 s away.
    run_mirror_ok(mirror_address, "pause paused");
    for (topic, config, value) in changes {
        alter(source_connection, topic, &[(config, value)]);
        let mut builder = BatchBuilder::new();
        builder.push(now_ms(), Some(b"key"), Some(b"value"));
        let written = source_connection.produce(topic, 0, builder.build().unwrap()).expect("a response");
        assert_eq!(written.error, ErrorCode::None);
    }
    run_mirror_ok(mirror_address, "resume paused");
    for (topic, config, value) in changes {
        eventually("the record is copied", TIMEOUT, || list_offset(mirror_connection, topic, 0, -1).1 == 1);
        assert_config(topic, &format!("{config}={value}"));
    }

    // A tiered topic cannot be compacted, so these configs cannot be copied.
    eventually("tiered storage is available", TIMEOUT, || {
        try_alter(mirror_connection, "events", &TIERED_TOPIC_CONFIGS) == 0
    });
    alter(source_connection, "events", &[("cleanup.policy", "compact")]);
    eventually("the promotion names the cause", TIMEOUT, || {
        let (code, text) = run_cli(mirror_address, "mirror promote events --timeout 5");
        assert_eq!(code, 1, "{text}");
        text.contains("the configs of topic events are not copied yet (")
    });
    run_mirror_ok(mirror_address, "pause events");
    alter(source_connection, "events", &[("cleanup.policy", "delete"), ("retention.ms", "-1")]);
    run_mirror_ok(mirror_address, "promote events");
    assert_config("events", "retention.ms=-1");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_source_broker_that_is_cut_off_hides_no_topic_from_a_promotion() {
    let _machine = lock::machine_shared();
    let mut source = Cluster::start_with("cut-off-source", Options::default().with_proxies());
    source.create_on_nodes("first", &[&[2]], &[]);
    let mirror = start_mirror("cut-off-mirror", &source.bootstrap(), broker::Options::default());
    let mirror_address = &mirror.address();
    run_mirror_ok(mirror_address, "start old --topic .*");
    source.network_faults().isolate(1, &[2, 3]);
    source.wait("node 1 is fenced", FORMATION_TIMEOUT, |source| {
        [2, 3].iter().all(|node| source.view(*node).is_some_and(|view| !view.brokers.contains_key(&1)))
    });
    let (code, text) = run_cli(&source.address(2), "topic create second --partitions 1 --replicas 1");
    assert_eq!(code, 0, "{text}");
    let mut leader = -1;
    source.wait("nodes 2 and 3 agree on the leader", FORMATION_TIMEOUT, |source| {
        let leader_on = |node: i32| source.view(node)?.leaders("second")?.get(&0).copied();
        leader = leader_on(2).unwrap_or(-1);
        [2, 3].contains(&leader) && leader_on(3) == Some(leader)
    });
    produce(&mut source.connect(leader), "second", 0, &["a"]);
    run_mirror_ok(mirror_address, "promote --all");
    assert_eq!(records(&mut mirror.connect(), "second", 0).len(), 1);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_promotion_of_all_topics_leaves_no_topic_and_no_group_behind() {
    let _machine = lock::machine_shared();
    let source = Broker::start("all-source");
    let source_connection = &mut source.connect();
    create(source_connection, "first", 1, &[]);
    produce(source_connection, "first", 0, &["a", "b"]);
    assert_eq!(run_cli(&source.address(), "group reset readers --topic first --to 1").0, 0);
    let options = broker::Options::default().kafka("offsets.topic.num.partitions", "1");
    let mirror = start_mirror("all", &source.address(), options);
    let mirror_address = &mirror.address();
    create(&mut mirror.connect(), "taken", 1, &[]);
    run_mirror_ok(mirror_address, "start old --topic .* --group .*");
    eventually("the offsets are copied", TIMEOUT, || committed_offsets(mirror_address, "readers") == [1]);

    // Neither topic existed at the last search.
    for topic in ["late", "taken"] {
        create(source_connection, topic, 1, &[]);
        produce(source_connection, topic, 0, &["c"]);
    }
    assert_mirror_fails(mirror_address, "promote --all", "topic taken of old is not mirrored");
    assert_eq!(run_cli(mirror_address, "topic delete taken").0, 0);
    assert_eq!(run_cli(mirror_address, "group delete readers").0, 0);
    assert!(run_mirror_ok(mirror_address, "promote --all").contains("promoted 3 topics"));
    assert!(run_mirror_ok(mirror_address, "verify --all").ends_with("no difference in 4 records\n"));
    assert_eq!(committed_offsets(mirror_address, "readers"), [1]);
}

#[test]
fn a_share_group_continues_at_its_start_offset_unless_it_has_run_here() {
    let _machine = lock::machine_shared();
    let options =
        || broker::Options::default().with_short_group_intervals().kafka("offsets.topic.num.partitions", "1");
    let source = Broker::start_with("share-source", options());
    let mirror = start_mirror("share-mirror", &source.address(), options());
    let accept = |node: &Broker, topic, last| {
        alter_group(&mut node.connect(), topic, &[SHARE_RESET_EARLIEST]);
        init_share_group(&[node.address()], topic, topic, 1);
        let mut member = ShareTestMember::new(&node.address(), topic, "one");
        assert_eq!(
            (member.fetch_until_acquired(4), member.acknowledge(&[(0, last, ACCEPT)])),
            (vec![(0, 3, 1)], 0)
        );
    };
    for topic in ["waits", "early"] {
        create(&mut source.connect(), topic, 1, &[]);
        produce(&mut source.connect(), topic, 0, &["a", "b", "c", "d"]);
        accept(&source, topic, 1);
    }
    let mirror_address = &mirror.address();
    run_mirror_ok(mirror_address, "start old --topic .* --group .*");
    run_mirror_ok(mirror_address, "status --wait");
    accept(&mirror, "early", 2);
    assert!(run_mirror_ok(mirror_address, "promote --all").contains("\"early\" has already run here"));
    assert_eq!(ShareTestMember::new(mirror_address, "waits", "two").fetch_until_acquired(4), [(2, 3, 1)]);
    assert_eq!(ShareTestMember::new(mirror_address, "early", "two").fetch_until_acquired(4), [(3, 3, 2)]);
}

#[test]
fn two_clusters_that_mirror_each_other_make_no_loop() {
    let _machine = lock::machine_shared();
    let mut nodes = ["one", "other"].map(Broker::start);
    nodes.iter_mut().for_each(Broker::stop_cleanly);
    let [one, other] = [(0, 1), (1, 0)].map(|(own, source)| {
        let options = broker::Options {
            extra_toml_tables: mirror_config(&nodes[source].address()),
            ..Default::default()
        };
        let mut node = Broker::prepare("mutual", options).reuse_port_of(&nodes[own]);
        node.restart();
        node
    });
    create(&mut one.connect(), "orders", 1, &[]);
    produce(&mut one.connect(), "orders", 0, &["a"]);
    run_mirror_ok(&other.address(), "start old --topic .*");
    let (_, output) = run_cli(&one.address(), "mirror start old --topic .*");
    assert!(output.contains("already has a topic of that name"), "{output}");
    produce(&mut one.connect(), "orders", 0, &["b"]);
    for node in [&other, &one] {
        eventually("each record is there once", TIMEOUT, || {
            records(&mut node.connect(), "orders", 0).len() == 2
        });
    }
}

#[test]
fn mistakes_of_the_user_are_explained() {
    let _machine = lock::machine_shared();
    let source = Broker::start("mistakes-source");
    create(&mut source.connect(), "taken", 1, &[]);
    create(&mut source.connect(), "free", 1, &[]);
    let mut cluster = Cluster::prepare("mistakes", Options::default());
    let self_mirror_config = format!("[mirrors.itself]\nbootstrap = {:?}\n", cluster.address(1));
    (1..=3).for_each(|id| {
        cluster.set_extra_config(
            id,
            &(self_mirror_config.clone()
                + &if id < 3 { mirror_config(&source.address()) } else { String::new() }),
        )
    });
    cluster.start_all();
    let mirror_address = &cluster.bootstrap();
    cluster.run_command("topic create taken");
    assert_mirror_fails(mirror_address, "start itself --topic .*", "this cluster itself");
    assert_mirror_fails(mirror_address, "check olt", "(did you mean old?)");
    assert_mirror_fails(
        mirror_address,
        "start old --topic .*",
        "[mirrors.old] is missing from the node file of node 3",
    );
    let file = cluster.directory().join("node3/node.toml");
    let good = std::fs::read_to_string(&file).unwrap() + &mirror_config(&source.address());
    for (text, is_valid) in [(good.replace("bootstrap", "botstrap"), false), (good, true)] {
        std::fs::write(&file, text).unwrap();
        assert!(
            Command::new("kill")
                .args(["-HUP", &cluster.process_id(3).to_string()])
                .status()
                .unwrap()
                .success()
        );
        eventually("the node file is read", TIMEOUT, || match is_valid {
            true => !run_cli(mirror_address, "mirror check old").1.contains("is missing"),
            false => cluster.log(3).contains("cannot reload [mirrors]"),
        });
    }
    assert_mirror_fails(mirror_address, "start old", "--topic");
    assert_mirror_fails(mirror_address, "start old --topic *", "'*' is not a regular expression");
    assert_mirror_fails(
        mirror_address,
        "start old --topic taken",
        "nothing was started: topic taken cannot be mirrored: this cluster already has",
    );
    assert_mirror_fails(mirror_address, "start old --topic .*", "mirroring 1 topic");
    assert_mirror_fails(mirror_address, "promote fre", "did you mean 'free'?");
    assert_mirror_fails(mirror_address, "stop old", "topic free still mirrors old");
    assert_eq!(run_cli(mirror_address, "mirror promote").0, 2);
}

/// The commit that introduced the formats of mirror topics.
const FIXTURE_COMMIT: &str = "7d4c9a5";

#[test]
#[ignore = "writes tests/fixtures"]
fn on_demand_mirrors_are_stored_as_a_fixture() {
    let source = Broker::start("fixture-source");
    let source_connection = &mut source.connect();
    for topic in ["paused", "promoted"] {
        create(source_connection, topic, 1, &[("retention.ms", "-1")]);
        produce(source_connection, topic, 0, &["gone"]);
        produce(source_connection, topic, 0, &["kept"]);
        delete_records(source_connection, topic, 1);
    }
    run_cli(&source.address(), "group reset readers --topic paused --to 2");
    let mirror = start_mirror(
        "fixture",
        &source.address(),
        stored::options().kafka("offsets.topic.num.partitions", "1"),
    );
    for arguments in ["start old --topic p.* --group .*", "promote promoted", "pause paused"] {
        run_mirror_ok(&mirror.address(), arguments);
    }
    stored::save_fixture(FIXTURE_COMMIT, mirror);
}

#[test]
fn stored_mirrors_open_intact() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("stored-mirrors");
    let broker = stored::start_broker(FIXTURE_COMMIT, directory.path());
    let (status, mirror_connection) = (run_mirror_ok(&broker.address(), "status"), &mut broker.connect());
    assert!(
        status.contains("paused    old     paused") && status.contains("promoted  old     promoted"),
        "{status}"
    );
    assert_eq!(records(mirror_connection, "paused", 1), [(1, "kept".to_owned())]);
    assert_eq!(
        mirror_connection.produce("paused", 0, batch(&["x"])).unwrap().error,
        ErrorCode::PolicyViolation
    );
    produce(mirror_connection, "promoted", 0, &["new"]);
    eventually("the offsets are loaded", TIMEOUT, || {
        committed_offset(mirror_connection, "readers", "paused", false) == (0, 2)
    });
}
