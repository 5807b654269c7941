//! Runs unmodified kafka-python, confluent-kafka (librdkafka) and aiokafka against a real broker. The checks
//! are in `tests/clients/python/with_*.py`, with one function per scenario.

use chronik_tests::program::{python, run_scenario};
use chronik_tests::toolchain::Toolchain;

fn kafka_python(name: &str) {
    run_scenario(Toolchain::Python, || python("with_kafka_python.py"), name);
}

fn confluent(name: &str) {
    run_scenario(Toolchain::Python, || python("with_confluent.py"), name);
}

fn aiokafka(name: &str) {
    run_scenario(Toolchain::Python, || python("with_aiokafka.py"), name);
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn kafka_python_round_trips() {
    kafka_python("roundtrip");
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn kafka_python_groups() {
    kafka_python("groups");
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn kafka_python_admin() {
    kafka_python("admin");
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn kafka_python_offsets() {
    kafka_python("offsets");
}

/// In field report 004, kafka-python saw no brokers, its AdminClient could not create topics, and creating
/// 3,000 topics timed out.
#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn field_report_004_standard_clients_see_brokers_and_create_topics() {
    kafka_python("field_report_004");
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn confluent_round_trips() {
    confluent("roundtrip");
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn confluent_groups() {
    confluent("groups");
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn confluent_admin() {
    confluent("admin");
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn aiokafka_round_trips() {
    aiokafka("roundtrip");
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn aiokafka_groups() {
    aiokafka("groups");
}
