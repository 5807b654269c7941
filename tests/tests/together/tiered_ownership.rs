//! Copies of a cluster that share a store, restores that go wrong, and stores that lose objects (core/docs/safety.md,
//! rule 37). Each cluster is one node with two shards, and the store is a directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use chronik_tests::broker::{Broker, Options, server_binary};
use chronik_tests::process::{eventually, poll_until};
use chronik_tests::program::run;
use chronik_tests::records::now_ms;
use chronik_tests::store::{
    TIERED_TOPIC_CONFIGS, TIMEOUT, files_below, list_offset, objects_below, wait_until_remote,
};
use chronik_tests::topics::{alter, create, delete, delete_records};
use chronik_tests::transactions::{GROUP_KEY_TYPE, TransactionalProducer, fetch, find_coordinator};
use chronik_tests::{find_bytes, http, lock, paths};
use chronik_wal::records::BatchBuilder;

use crate::tiered_restore::run_failing;
use crate::tiered_topics::{command, with_store};

/// Time within which a node would have deleted an object.
const DELETION_WAIT: Duration = Duration::from_secs(3);
const DAY_MS: i64 = 86_400_000;
const COMPACTED: [(&str, &str); 2] = [("cleanup.policy", "compact"), ("file.delete.delay.ms", "0")];

struct Fixture {
    directory: tempfile::TempDir,
    _machine: lock::Guard,
}

impl Fixture {
    fn new() -> Self {
        Self { _machine: lock::machine_shared(), directory: paths::scratch("ownership") }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn start(&self, name: &str, configs: &[(&str, &str)]) -> Broker {
        let small_internal_topics =
            [("offsets.topic.num.partitions", "2"), ("transaction.state.log.num.partitions", "2")];
        let options = small_internal_topics
            .iter()
            .chain(configs)
            .fold(Options::default(), |options, (name, value)| options.kafka(name, value));
        Broker::start_with(name, with_store(options.data_dir(&self.path(name)), &self.path("bucket")))
    }

    /// Copies a node's data directory during a restart.
    fn back_up(&self, broker: &mut Broker, name: &str) {
        broker.stop_cleanly();
        run("cp", Command::new("cp").arg("-a").args([broker.data_dir(), self.path(name)]));
        broker.restart();
    }

    fn objects(&self) -> Vec<PathBuf> {
        objects_below(&self.path("bucket")).into_iter().map(|(path, _)| path).collect()
    }

    fn history_markers(&self) -> Vec<PathBuf> {
        let mut files = files_below(&self.path("bucket"));
        // A name with `#` is an unfinished upload.
        files.retain(|path| {
            path.to_str().is_some_and(|path| path.contains("/history.") && !path.contains('#'))
        });
        files
    }

    /// Returns a file of the store that contains `text`, once there is one.
    fn wait_for_upload(&self, text: &str) -> PathBuf {
        let has_text = |path: &PathBuf| {
            !path.to_str().unwrap().contains('#')
                && fs::read(path).is_ok_and(|bytes| find_bytes(&bytes, text.as_bytes()).is_some())
        };
        let mut found = None;
        eventually(&format!("{text} is uploaded"), TIMEOUT, || {
            found = files_below(&self.path("bucket")).into_iter().find(has_text);
            found.is_some()
        });
        found.unwrap()
    }

    /// Produces one record, and returns the object that it gets.
    fn produce_and_wait_for_upload(&self, broker: &Broker, topic: &str, value: &str) -> PathBuf {
        produce(broker, topic, value, now_ms());
        self.wait_for_upload(value)
    }

    fn restore_command(&self) -> String {
        restore_command_for(&self.path("bucket"))
    }
}

fn restore_command_for(path: &Path) -> String {
    format!("cluster restore --take-over --from {}", path.display())
}

fn produce(broker: &Broker, topic: &str, value: &str, timestamp: i64) {
    let mut builder = BatchBuilder::new();
    builder.push(timestamp, Some(value.as_bytes()), Some(value.as_bytes()));
    let batch = builder.build().unwrap();
    eventually("the record is acknowledged", TIMEOUT, || {
        broker.connect().produce(topic, 0, batch.clone()).unwrap().error.code() == 0
    });
}

fn records(broker: &Broker, topic: &str) -> String {
    command(broker, &format!("consume {topic} --from beginning --until-end")).trim().replace('\n', " ")
}

fn wait_for_warning(broker: &Broker, text: &str) {
    eventually(text, TIMEOUT, || http::get(&broker.admin_address(), "/health").unwrap().1.contains(text));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn copies_beside_the_running_cluster_delete_nothing() {
    let fixture = Fixture::new();
    let mut live = fixture.start("live", &[]);
    create(&mut live.connect(), "events", 1, &TIERED_TOPIC_CONFIGS);
    let object = fixture.produce_and_wait_for_upload(&live, "events", "value-1");
    wait_until_remote(&mut live.connect(), "events", 0);
    ["rescue", "copy"].iter().for_each(|name| fixture.back_up(&mut live, name));
    fixture.produce_and_wait_for_upload(&live, "events", "value-2");
    let mut recover = Command::new(server_binary());
    recover.args(["cluster", "recover", "--unsafe", "--yes", "--data-dir"]).arg(fixture.path("rescue"));
    assert!(run("cluster recover", &mut recover).contains("store take-over"));
    let (recovered, copy) = (fixture.start("rescue", &[]), fixture.start("copy", &[]));
    for (other, warning) in [(&recovered, "store.read.only"), (&copy, "another copy of this cluster owns")] {
        assert_eq!(records(other, "events"), "value-1");
        alter(&mut other.connect(), "events", &[("retention.ms", "1")]);
        wait_for_warning(other, warning);
        delete(&mut other.connect(), "events");
        assert!(run_failing(&other.address(), "store check --delete-orphans").contains("not allowed"));
    }
    assert!(!poll_until(DELETION_WAIT, || !object.exists()));
    fixture.produce_and_wait_for_upload(&live, "events", "value-3");
    assert_eq!(records(&live, "events"), "value-1 value-2 value-3");
    drop((live, copy));
    command(&recovered, "store take-over");
    create(&mut recovered.connect(), "later", 1, &TIERED_TOPIC_CONFIGS);
    fixture.produce_and_wait_for_upload(&recovered, "later", "value-4");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_snapshot_beside_its_running_original_neither_deletes_nor_misleads_a_restore() {
    let fixture = Fixture::new();
    let mut live = fixture.start("live", &[]);
    // One topic on each shard.
    let topics = ["one", "two"];
    for topic in topics {
        create(&mut live.connect(), topic, 1, &TIERED_TOPIC_CONFIGS);
        fixture.produce_and_wait_for_upload(&live, topic, &format!("{topic}-1"));
    }
    fixture.wait_for_upload("\"two\"");
    live.process().pause();
    run("cp", Command::new("cp").arg("-a").args([live.data_dir(), fixture.path("copy")]));
    live.process().signal(libc::SIGCONT);
    let (before, copy) = (fixture.objects(), fixture.start("copy", &[]));
    produce(&copy, "one", "wrong", now_ms());
    delete(&mut copy.connect(), "two");
    wait_for_warning(&copy, "another copy of this cluster owns");
    assert!(!poll_until(DELETION_WAIT, || before.iter().any(|path| !path.exists())));
    drop(copy);
    topics
        .iter()
        .for_each(|topic| drop(fixture.produce_and_wait_for_upload(&live, topic, &format!("{topic}-2"))));
    drop(live);
    let new = fixture.start("new", &[]);
    command(&new, &fixture.restore_command());
    assert_eq!(topics.map(|topic| records(&new, topic)), ["one-1 one-2", "two-1 two-2"]);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn tiered_objects_next_to_a_missing_one_are_restored_or_kept() {
    let fixture = Fixture::new();
    let mut old = fixture.start("old", &[]);
    let topics = ["first", "middle", "last"];
    topics.iter().for_each(|topic| create(&mut old.connect(), topic, 1, &TIERED_TOPIC_CONFIGS));
    let objects = [0, 1, 2].map(|number| {
        topics.iter().for_each(|topic| produce(&old, topic, &format!("{topic}-{number}"), now_ms()));
        topics.map(|topic| fixture.wait_for_upload(&format!("{topic}-{number}")))
    });
    topics.iter().for_each(|topic| wait_until_remote(&mut old.connect(), topic, 0));
    old.stop_cleanly();
    old.restart();
    eventually("a marker has the end of each topic", TIMEOUT, || {
        fixture.history_markers().iter().filter(|path| path.to_str().unwrap().contains(".0.3.")).count() == 3
    });
    fixture.wait_for_upload("\"last\"");
    drop(old);
    (0..3).for_each(|number| fs::remove_file(&objects[number][number]).unwrap());
    let new = fixture.start("new", &[("store.restore.grace.ms", "0")]);
    let report = run_failing(&new.address(), &fixture.restore_command());
    assert!(topics.iter().all(|topic| report.contains(&format!("problem: {topic}-0"))), "{report}");
    assert_eq!(topics.map(|topic| records(&new, topic)), ["first-1 first-2", "middle-0", "last-0 last-1"]);
    (1..4).for_each(|_| produce(&new, "middle", "new", now_ms()));
    delete_records(&mut new.connect(), "middle", 4);
    eventually("the restored object expires", TIMEOUT, || !objects[0][1].exists());
    assert!(objects[2][1].exists());
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_restore_returns_the_history_after_a_rollback_of_the_disks() {
    let fixture = Fixture::new();
    let mut broker = fixture.start("data", &[]);
    let topics =
        [("busy", &TIERED_TOPIC_CONFIGS[..2]), ("idle", &TIERED_TOPIC_CONFIGS), ("table", &COMPACTED)];
    for (topic, configs) in topics {
        create(&mut broker.connect(), topic, 1, configs);
        fixture.produce_and_wait_for_upload(&broker, topic, &format!("{topic}-1"));
    }
    fixture.back_up(&mut broker, "backup");
    fixture.back_up(&mut broker, "unused");
    create(&mut broker.connect(), "abandoned", 1, &[]);
    command(&broker, "group reset old-readers --topic busy --to 1");
    for (topic, _) in topics {
        produce(&broker, topic, "wrong", now_ms());
        fixture.produce_and_wait_for_upload(&broker, topic, &format!("{topic}-wrong"));
    }
    delete_records(&mut broker.connect(), "busy", 3);
    ["abandoned", "old-readers"].iter().for_each(|text| drop(fixture.wait_for_upload(text)));
    drop(broker);
    let broker = fixture.start("backup", &[]);
    ["busy", "table"]
        .iter()
        .for_each(|topic| drop(fixture.produce_and_wait_for_upload(&broker, topic, &format!("{topic}-2"))));
    create(&mut broker.connect(), "current-topic", 1, &[]);
    fixture.wait_for_upload("current-topic");
    drop(broker);
    let new = fixture.start("new", &[]);
    let report = command(&new, &fixture.restore_command());
    assert!(
        report.contains("current-topic") && !report.contains("abandoned") && report.contains("offsets: none"),
        "{report}"
    );
    assert_eq!(topics.map(|(topic, _)| records(&new, topic)), ["busy-1 busy-2", "idle-1", "table-1 table-2"]);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_restore_with_missing_and_corrupt_objects_is_harmless_and_repeatable() {
    let fixture = Fixture::new();
    let old = fixture.start("old", &[("log.retention.ms", "-1")]);
    create(&mut old.connect(), "history", 1, &TIERED_TOPIC_CONFIGS);
    ["gap", "corrupt"].iter().for_each(|topic| create(&mut old.connect(), topic, 1, &COMPACTED));
    command(&old, "user add alice --generate");
    produce(&old, "history", "value-old", now_ms() - 30 * DAY_MS);
    // Records reach their files, and so the store, at once if they are large.
    let padding = " ".repeat(300_000);
    let upload = |topic, number| {
        for value in [format!("before-{number}{padding}"), format!("{topic}-{number}{padding}")] {
            produce(&old, topic, &value, now_ms());
        }
        fixture.wait_for_upload(&format!("{topic}-{number}"))
    };
    let (gap, corrupt) = (
        [0, 1, 2, 3, 4, 5].map(|number| upload("gap", number)),
        [0, 1].map(|number| upload("corrupt", number)),
    );
    ["value-old", "alice"].iter().for_each(|text| drop(fixture.wait_for_upload(text)));
    let good = [&gap[1], &corrupt[1]].map(|path| (path, fs::read(path).unwrap()));
    drop(old);
    fs::remove_file(&gap[1]).unwrap();
    fs::write(&corrupt[1], [b"#", &good[1].1[1..]].concat()).unwrap();
    let before = fixture.objects();

    let first = fixture.start("first", &[]);
    let report = run_failing(&first.address(), &fixture.restore_command());
    for part in ["problem: gap-0", "problem: corrupt-0", "history gets retention.ms=-1", "for 7 days"] {
        assert!(report.contains(part), "{report}");
    }
    assert!(command(&first, "user list").contains("alice"));
    assert_eq!(records(&first, "history"), "value-old");
    delete(&mut first.connect(), "history");
    assert!(!poll_until(DELETION_WAIT, || before.iter().any(|path| !path.exists())));

    good.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    let second = fixture.start("second", &[]);
    command(&second, &restore_command_for(gap[0].ancestors().nth(3).unwrap()));
    assert_eq!(
        ["history", "gap", "corrupt"].map(|topic| records(&second, topic).split_whitespace().count()),
        [1, 12, 4]
    );
    wait_for_warning(&first, "has taken over");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_restore_keeps_transactions_whole_and_deletions_deleted_and_stops_the_old_cluster() {
    let fixture = Fixture::new();
    let old = fixture.start("old", &[]);
    let mut connection = old.connect();
    ["ledger", "kept"].iter().for_each(|topic| create(&mut connection, topic, 1, &TIERED_TOPIC_CONFIGS));
    create(&mut connection, "erased", 1, &TIERED_TOPIC_CONFIGS[..2]);
    ["secret", "public"].iter().for_each(|value| produce(&old, "erased", value, now_ms()));
    produce(&old, "kept", "value-kept", now_ms());
    find_coordinator(&mut connection, GROUP_KEY_TYPE, "pipeline");
    command(&old, "group reset plain --topic kept --to 1");
    let [mut one, mut other] = ["one", "other"].map(|id| TransactionalProducer::start(&old, id));
    assert_eq!([one.produce("ledger", "whole"), one.end_transaction(true)], [0; 2]);
    assert_eq!(
        [one.produce("ledger", "debit"), other.produce("ledger", "open"), one.produce("ledger", "credit")],
        [0; 3]
    );
    assert_eq!([one.commit_offset("pipeline", "kept", 1), one.end_transaction(true)], [0; 2]);
    let [kept, ..] = ["value-kept", "debit", "public", "pipeline", "__transaction_state"]
        .map(|text| fixture.wait_for_upload(text));
    let new = fixture.start("new", &[]);
    delete_records(&mut connection, "erased", 1);

    let report = command(&new, &fixture.restore_command());
    assert!(report.contains("group pipeline may have") && !report.contains("group plain"), "{report}");
    assert_eq!(fetch(&mut new.connect(), "ledger", 2, 10_000), (3, true, vec![2]));
    assert_eq!(records(&new, "erased"), "public");
    delete_records(&mut connection, "kept", 1);
    wait_for_warning(&old, "has taken over");
    assert!(!poll_until(DELETION_WAIT, || !kept.exists()));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn lost_objects_and_backups_are_uploaded_again() {
    let fixture = Fixture::new();
    let mut broker = fixture.start("old", &[]);
    create(&mut broker.connect(), "events", 1, &TIERED_TOPIC_CONFIGS[..1]);
    create(&mut broker.connect(), "table", 1, &COMPACTED);
    produce(&broker, "table", "value-0", now_ms());
    let objects = ["value-1", "value-2", "value-3"]
        .map(|value| fixture.produce_and_wait_for_upload(&broker, "events", value));
    [&objects[0], &objects[1], &fixture.wait_for_upload("value-0")]
        .iter()
        .for_each(|path| fs::remove_file(path).unwrap());
    fs::write(&objects[2], "short").unwrap();
    fixture.history_markers().iter().for_each(|path| fs::remove_file(path).unwrap());
    fs::remove_dir_all(fixture.wait_for_upload("\"table\"").parent().unwrap()).unwrap();
    ["value-0", "value-3", "\"table\""].iter().for_each(|text| drop(fixture.wait_for_upload(text)));
    eventually("the markers are replaced", TIMEOUT, || fixture.history_markers().len() == 2);
    command(&broker, "store check --read");
    broker.kill();
    let new = fixture.start("new", &[]);
    command(&new, &fixture.restore_command());
    assert_eq!(["table", "events"].map(|topic| records(&new, topic)), ["value-0", "value-1 value-2 value-3"]);
}

#[test]
fn restarts_and_future_timestamps_do_not_delay_uploads() {
    let fixture = Fixture::new();
    let options = Options::default().kafka("log.retention.check.interval.ms", "200");
    let mut broker = Broker::start_with(
        "lag",
        options.argument(&format!("--store-url={}", fixture.path("bucket").display())),
    );
    create(
        &mut broker.connect(),
        "events",
        1,
        &[
            TIERED_TOPIC_CONFIGS[0],
            TIERED_TOPIC_CONFIGS[1],
            ("message.timestamp.after.max.ms", "99999999999"),
        ],
    );
    produce(&broker, "events", "value-1", now_ms() - 300_000);
    produce(&broker, "events", "value-2", now_ms() + DAY_MS);
    fixture.wait_for_upload("\"events\"");
    broker.stop_cleanly();
    fs::rename(fixture.path("bucket"), fixture.path("away")).unwrap();
    broker.restart();
    eventually("the lag is kept", TIMEOUT, || {
        http::metric(&broker.admin_address(), "chronik_store_upload_lag_seconds") >= 300.0
    });
    fs::rename(fixture.path("away"), fixture.path("bucket")).unwrap();
    wait_until_remote(&mut broker.connect(), "events", 0);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn uploaded_segments_that_an_operator_has_removed_are_read_from_the_store_after_a_repair() {
    let fixture = Fixture::new();
    let mut broker = fixture.start("data", &[]);
    create(
        &mut broker.connect(),
        "events",
        1,
        &[TIERED_TOPIC_CONFIGS[0], TIERED_TOPIC_CONFIGS[2], ("segment.ms", "1")],
    );
    let padding = " ".repeat(2_000);
    for number in 0..5 {
        fixture.produce_and_wait_for_upload(&broker, "events", &format!("value-{number}{padding}"));
        broker.stop_cleanly();
        broker.restart();
    }
    broker.stop_cleanly();
    fs::remove_file(broker.first_segment("events", 0)).unwrap();
    let report = run(
        "log repair",
        Command::new(server_binary())
            .args(["log", "repair", "--accept-loss", "--data-dir"])
            .arg(broker.data_dir()),
    );
    assert!(report.contains("offsets 0..5"), "{report}");
    broker.restart();
    fixture.produce_and_wait_for_upload(&broker, "events", "value-5");
    assert_eq!(
        [-2, -4].map(|timestamp| list_offset(&mut broker.connect(), "events", 0, timestamp).1),
        [0, 1]
    );
    assert_eq!(records(&broker, "events").split_whitespace().count(), 6);
    command(&broker, "store check --read");
}
