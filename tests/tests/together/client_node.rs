//! Runs kafkajs against a real broker. The checks are in `tests/clients/node`.

use chronik_tests::program::{node, run_scenario};
use chronik_tests::toolchain::Toolchain;

#[test]
#[ignore = "needs Node: run tests/run-ignored"]
fn round_trips() {
    run_scenario(Toolchain::Node, node, "roundtrip");
}

#[test]
#[ignore = "needs Node: run tests/run-ignored"]
fn groups() {
    run_scenario(Toolchain::Node, node, "groups");
}

#[test]
#[ignore = "needs Node: run tests/run-ignored"]
fn admin() {
    run_scenario(Toolchain::Node, node, "admin");
}
