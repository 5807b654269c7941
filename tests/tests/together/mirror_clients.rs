//! Mirrors a real Apache Kafka with `transaction.version` 1, a million records in every codec, and groups that
//! have committed leader epochs. The groups then continue here, each with another client.

use std::process::Command;

use chronik_net::codec::ApiKey;
use chronik_tests::broker::Options;
use chronik_tests::program::{committed_lines, go, java_class, python, run};
use chronik_tests::reference::ReferenceKafka;
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{create, str_bytes};
use chronik_tests::transactions::find_coordinator;
use chronik_tests::wire::Connection;
use chronik_tests::{lock, paths};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};

use super::client_java::dump;
use super::mirror_topics::{run_mirror_ok, start_mirror};

const CLIENTS: [&str; 5] = ["classic", "consumer", "franz-go", "confluent", "kafka-python"];
const EPOCHS: [i32; 2] = [0, 57];
const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];
const COMMITTED: i64 = 600;

fn commit(connection: &mut Connection, group: &str, epoch: i32) {
    find_coordinator(connection, 0, group);
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(COMMITTED);
    let topic = OffsetCommitRequestTopic::default().with_name(str_bytes("_schemas").into());
    let topics = vec![topic.with_partitions(vec![partition.with_committed_leader_epoch(epoch)])];
    let request = OffsetCommitRequest::default().with_group_id(str_bytes(group).into()).with_topics(topics);
    chronik_tests::process::eventually("the offset is committed", super::mirror_topics::TIMEOUT, || {
        let response: OffsetCommitResponse =
            connection.request(ApiKey::OffsetCommit, 8, &request).expect("a response");
        response.topics[0].partitions[0].error_code == 0
    });
}

/// Returns a checksum of everything that kcat prints about a topic, and the number of records.
fn checksum_and_count(bootstrap: &str, topic: &str) -> (u32, usize) {
    let mut kcat = Command::new("kcat");
    let output =
        kcat.args(["-b", bootstrap, "-CeqZ", "-t", topic, "-f", "%o %T %k %s %h\n"]).output().unwrap();
    (crc32c::crc32c(&output.stdout), output.stdout.split(|byte| *byte == b'\n').count() - 1)
}

#[test]
#[ignore = "needs Java, Go, Python and kcat: run tests/run-ignored"]
fn each_clients_group_resumes_from_its_committed_offset() {
    if [Toolchain::Java, Toolchain::Go, Toolchain::Python, Toolchain::Kcat]
        .iter()
        .any(|one| !one.ensure_installed())
    {
        return;
    }
    let _machine = lock::machine_shared();
    let small_internal_topics =
        [("offsets.topic.num.partitions", "1"), ("transaction.state.log.num.partitions", "1")];
    let (kafka, files) =
        (ReferenceKafka::start(&small_internal_topics), paths::scratch("mirror-clients-files"));
    let (source_address, lines) = (kafka.address(), files.path().join("lines"));
    let connection = &mut Connection::open(&source_address);
    ["_schemas", "payments"].into_iter().for_each(|topic| create(connection, topic, 1, &[]));
    let line = |number: u32| ["key:value\n", ":value\n", "key:\n"][number as usize % 3];
    std::fs::write(&lines, (0..200_000).map(line).collect::<String>()).unwrap();
    for codec in CODECS {
        let mut kcat = Command::new("kcat");
        run(
            codec,
            kcat.args(["-b", &source_address, "-PZ", "-K:", "-Ha=b", "-z", codec, "-t", "_schemas", "-l"])
                .arg(&lines),
        );
    }
    run("transactions", java_class("Moving").args(["pay", &source_address]));
    let groups =
        CLIENTS.map(|client| EPOCHS.map(|epoch| (client, format!("{client}-{epoch}"), epoch))).concat();
    groups.iter().for_each(|(_, group, epoch)| commit(connection, group, *epoch));

    let options = Options::default()
        .kafka(small_internal_topics[0].0, "1")
        .kafka("group.initial.rebalance.delay.ms", "0");
    let mut mirror = start_mirror("mirror-groups", &source_address, options);
    let mirror_address = mirror.address();
    run_mirror_ok(&mirror_address, "start old --topic .* --group .*");
    run_mirror_ok(&mirror_address, "promote --all");
    assert_eq!(
        checksum_and_count(&mirror_address, "_schemas"),
        (checksum_and_count(&source_address, "_schemas").0, 1_000_000)
    );
    assert_eq!(committed_lines(&mirror_address, "payments"), ["committed"; 10]);
    for (client, group, _) in &groups {
        let (mut command, scenario) = match *client {
            "classic" | "consumer" => (java_class("Moving"), "resume"),
            "franz-go" => (go(), "resume"),
            _ => (python("resume.py"), *client),
        };
        let output = run(group, command.args([scenario, &mirror_address, "_schemas", group]));
        assert!(output.contains(&format!("resumed at {COMMITTED}\n")), "{group}: {output}");
    }
    mirror.wait_for_file("payments", 0, b"committed");
    mirror.stop_cleanly();
    assert!(!dump(&[mirror.first_segment("payments", 0)], &[]).contains("isTransactional: true"));
}
