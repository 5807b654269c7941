//! MirrorMaker 2 copies a topic from one cluster to another and is killed partway through. The copy must
//! contain each record exactly once, because records and offsets are written in one transaction.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use chronik_tests::broker::Broker;
use chronik_tests::process::{Process, eventually, free_port};
use chronik_tests::program::{committed_lines, java_service};
use chronik_tests::records::batch;
use chronik_tests::toolchain::Toolchain;
use chronik_tests::{lock, paths};

/// Time limit for a JVM to start three connectors on two busy cores and copy thousands of records.
const COPY_TIMEOUT: Duration = Duration::from_secs(120);

fn start(source: &Broker, target: &Broker, directory: &Path) -> Process {
    let mut text = String::new();
    for (name, value) in [
        ("clusters", "here, there".to_owned()),
        ("here.bootstrap.servers", source.address()),
        ("there.bootstrap.servers", target.address()),
        ("here->there.enabled", "true".to_owned()),
        ("here->there.topics", "orders".to_owned()),
        ("there.exactly.once.source.support", "enabled".to_owned()),
        ("dedicated.mode.enable.internal.rest", "true".to_owned()),
        ("listeners", format!("http://127.0.0.1:{}", free_port())),
        ("emit.heartbeats.enabled", "false".to_owned()),
        ("sync.topic.acls.enabled", "false".to_owned()),
    ] {
        writeln!(text, "{name}={value}").expect("writing to a string succeeds");
    }
    for topic in ["", "config.storage.", "offset.storage.", "status.storage.", "offset-syncs.topic."] {
        writeln!(text, "{topic}replication.factor=1").expect("writing to a string succeeds");
    }
    writeln!(text, "checkpoints.topic.replication.factor=1").expect("writing to a string succeeds");
    let configuration = directory.join("mirror.properties");
    std::fs::write(&configuration, text).expect("the configuration can be written");
    let mut command = java_service("org.apache.kafka.connect.mirror.MirrorMaker");
    Process::start("mirror", command.arg(&configuration), &directory.join("mirror.log")).expect("java starts")
}

#[test]
#[ignore = "needs Java and kcat: run tests/run-ignored"]
fn a_copy_has_each_record_once() {
    if !Toolchain::Java.ensure_installed() || !Toolchain::Kcat.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let (source, target) = (Broker::start("mirrored"), Broker::start("mirror"));
    let directory = paths::scratch("mirror-maker");
    let mut connection = source.connect();
    connection.ensure_topic("orders");
    let mut write = |numbers: std::ops::Range<u32>| {
        for first in numbers.step_by(100) {
            let values: Vec<String> = (first..first + 100).map(|number| format!("order {number}")).collect();
            connection.produce("orders", 0, batch(&values)).expect("a response");
        }
    };
    let wanted = |count: u32| (0..count).map(|number| format!("order {number}")).collect::<Vec<_>>();
    write(0..2000);
    let mirror = start(&source, &target, directory.path());
    let has_topic = |topic: &str| {
        target.connect().metadata_all().is_ok_and(|all| {
            all.topics.iter().any(|found| found.name.as_ref().is_some_and(|name| name.as_str() == topic))
        })
    };
    eventually("the mirrored topic is created", COPY_TIMEOUT, || has_topic("here.orders"));
    eventually("the first records are copied", COPY_TIMEOUT, || {
        committed_lines(&target.address(), "here.orders").len() >= 2000
    });
    write(2000..30_000);
    drop(mirror);

    let _mirror = start(&source, &target, directory.path());
    eventually("the remaining records are copied", COPY_TIMEOUT, || {
        committed_lines(&target.address(), "here.orders").last() == wanted(30_000).last()
    });
    let copied = committed_lines(&target.address(), "here.orders");
    assert!(
        copied == wanted(30_000),
        "the mirrored topic has {} records, but must have each record exactly once",
        copied.len()
    );
}
