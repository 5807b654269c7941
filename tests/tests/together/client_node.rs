//! Runs kafkajs against a real broker. The checks are in `tests/clients/node`.

use chronik_tests::program::{node, scenario};
use chronik_tests::toolchain::Toolchain;

#[test]
#[ignore = "needs Node: run tests/run-ignored"]
fn round_trips() {
    scenario(Toolchain::Node, node, "roundtrip");
}

#[test]
#[ignore = "needs Node: run tests/run-ignored"]
fn groups() {
    scenario(Toolchain::Node, node, "groups");
}

#[test]
#[ignore = "needs Node: run tests/run-ignored"]
fn admin() {
    scenario(Toolchain::Node, node, "admin");
}
