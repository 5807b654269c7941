//! Sends a request for every API in three cases: with no permission, with one permission, and with
//! permissions for another resource. chronik and Apache Kafka must deny the same requests, and report the
//! errors in the same response fields.

use chronik_tests::broker::{Broker, Options};
use chronik_tests::program::{java, run};
use chronik_tests::reference::ReferenceKafka;
use chronik_tests::{lock, toolchain::Toolchain};

const CONFIGS: [(&str, &str); 4] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("allow.everyone.if.no.acl.found", "true"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
];

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn every_api_is_rejected_as_apache_kafka_rejects_it() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let options =
        CONFIGS.iter().fold(Options::default(), |options, (name, value)| options.kafka(name, value));
    let (chronik, kafka) = (Broker::start_with("secured-rights", options), ReferenceKafka::start(&CONFIGS));
    run("rights", java().args(["rights", &chronik.address(), &kafka.address()]));
}
