//! Moves a real Apache Kafka under load to three chronik nodes, with the commands of the page "Moving from Kafka"
//! as they are written.

use std::collections::BTreeSet;
use std::process::Command;

use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::documents::Page;
use chronik_tests::process::eventually;
use chronik_tests::program::{java_class, run};
use chronik_tests::reference::ReferenceKafka;
use chronik_tests::toolchain::Toolchain;
use chronik_tests::{lock, paths};

use super::backup::Workdir;
use super::mirror_topics::{TIMEOUT, run_cli};

const PAGE: &str = "core/docs/moving-from-kafka.md";

/// Returns a topic's committed records with everything that kcat can print, in a defined order.
fn kcat_records(bootstrap: &str, topic: &str, from: &str) -> BTreeSet<String> {
    let mut kcat = Command::new("kcat");
    kcat.args(["-b", bootstrap, "-X", "isolation.level=read_committed", "-CeqZ", "-o", from, "-t", topic]);
    let output = kcat.args(["-f", "%p %o %T %k %s %h\n"]).output().expect("kcat starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "needs Java and kcat: run tests/run-ignored"]
fn documented_migration_from_kafka_survives_a_node_kill() {
    if !Toolchain::Java.ensure_installed() || !Toolchain::Kcat.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let short_delays = [("log.cleaner.backoff.ms", "200"), ("group.initial.rebalance.delay.ms", "0")];
    let small_internal_topics =
        [("offsets.topic.num.partitions", "3"), ("transaction.state.log.num.partitions", "3")];
    let kafka = ReferenceKafka::start(&[short_delays, small_internal_topics].concat());
    let (page, workdir, source_address) =
        (Page::load(PAGE), Workdir(paths::scratch("moving")), kafka.address());
    let [_, _, copy, _, cutover_commands, stop] = &page.commands()[..] else {
        panic!("{:?}", page.commands())
    };
    let import = format!("chronik-server config import {}", kafka.properties(1).display());
    assert!(workdir.run(&import).contains("wrote node.toml; start the node with"));
    let rejection =
        workdir.try_run(&format!("chronik-server start --data-dir {}", kafka.data_dir().display()));
    assert!(String::from_utf8_lossy(&rejection.stderr).contains("is a log directory of Apache Kafka"));

    let mut cluster = Cluster::prepare(
        "moving",
        small_internal_topics.iter().fold(Options::default(), |all, (name, value)| all.kafka(name, value)),
    );
    for id in 1..=3 {
        std::fs::write(cluster.directory().join(format!("node{id}/old.properties")), "").unwrap();
        cluster.set_extra_config(
            id,
            &page.blocks("toml")[0].replace("kafka1:9093,kafka2:9093", &source_address),
        );
    }
    cluster.start_all();
    let mirror_address = cluster.bootstrap();
    let run_lines = |lines: &[String]| {
        lines.iter().map(|line| workdir.run(&format!("{line} -b {mirror_address}"))).collect::<String>()
    };

    let (started, killed) = (workdir.0.path().join("started"), workdir.0.path().join("killed"));
    let before = std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            run("before", java_class("Moving").args(["before", &source_address]).args([&started, &killed]))
        });
        eventually("the applications run", 3 * TIMEOUT, || started.exists() || load.is_finished());
        run_lines(copy);
        let leader = cluster.leader("orders", 0);
        cluster.kill(leader);
        std::fs::write(&killed, "").unwrap();
        let read = load.join().expect("the applications end");
        cluster.restart(leader);
        read
    });
    let cutover_output = run_lines(cutover_commands);
    assert!(cutover_output.contains("no difference in"), "{cutover_output}");
    cluster.wait_healthy(FORMATION_TIMEOUT);
    for topic in ["orders", "payments", "stamped"] {
        let all = kcat_records(&source_address, topic, "beginning");
        let time = all.iter().nth(all.len() / 2).and_then(|line| line.split(' ').nth(2)).expect("a record");
        assert!(all == kcat_records(&mirror_address, topic, "beginning"), "{topic} differs");
        assert!(
            kcat_records(&source_address, topic, &format!("s@{time}"))
                == kcat_records(&mirror_address, topic, &format!("s@{time}")),
            "{topic} by time"
        );
    }
    assert_eq!(
        run_cli(&mirror_address, "topic describe table").1.matches("cleanup.policy=compact").count(),
        1
    );
    let sent = before.lines().find_map(|line| line.strip_prefix("sent ")).expect("the counts");
    run("after", java_class("Moving").args(["after", &mirror_address]).args(sent.split(' ')));
    run_lines(stop);
}
