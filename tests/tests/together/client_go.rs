//! Runs franz-go and sarama, with their admin clients, and kafka-go against a real broker. The checks are in
//! `tests/clients/go`.

use chronik_tests::program::{go, run_scenario};
use chronik_tests::toolchain::Toolchain;

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn round_trips() {
    run_scenario(Toolchain::Go, go, "roundtrip");
}

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn groups() {
    run_scenario(Toolchain::Go, go, "groups");
}

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn admin() {
    run_scenario(Toolchain::Go, go, "admin");
}

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn sarama_round_trips() {
    run_scenario(Toolchain::Go, go, "sarama-roundtrip");
}

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn sarama_groups() {
    run_scenario(Toolchain::Go, go, "sarama-groups");
}

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn sarama_admin() {
    run_scenario(Toolchain::Go, go, "sarama-admin");
}

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn kafka_go_round_trips() {
    run_scenario(Toolchain::Go, go, "kafka-go-roundtrip");
}

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn kafka_go_groups() {
    run_scenario(Toolchain::Go, go, "kafka-go-groups");
}
