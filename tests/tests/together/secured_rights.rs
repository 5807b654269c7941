//! Every API with no right, one right and rights to something else: chronik and Apache Kafka refuse the same, in the
//! same fields of their answers.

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
fn every_api_is_refused_as_apache_kafka_refuses_it() {
    if !Toolchain::Java.ready() {
        return;
    }
    let _machine = lock::beside_others();
    let options =
        CONFIGS.iter().fold(Options::default(), |options, (name, value)| options.kafka(name, value));
    let (ours, kafka) = (Broker::start_with("secured-rights", options), ReferenceKafka::start(&CONFIGS));
    run("rights", java().args(["rights", &ours.address(), &kafka.address()]));
}
