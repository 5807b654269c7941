//! A smoke test of `bench/compare`: runs one scenario group on chronik and on Kafka, and renders the table.
//! The measured values are meaningless in a debug build and are not checked.

use std::time::Duration;

use chronik_tests::compare::{Plan, execute, groups};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::{lock, report};

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn compare_measures_both_sides_and_renders_ratios() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_exclusive();
    let plan = Plan {
        nodes: 1,
        rounds: 1,
        load_duration: Duration::from_secs(1),
        idle_duration: Duration::from_secs(1),
        only_group: Some("start".into()),
        loads: Vec::new(),
        kills: 1,
        restart_bytes: 1 << 20,
        baseline: None,
    };
    assert_eq!(groups(&plan).len(), 1);
    assert!(groups(&Plan { only_group: Some("no such group".into()), ..plan.clone() }).is_empty());
    let table = execute(&plan, report).markdown();
    let rows: Vec<&str> = table.lines().filter(|line| line.contains(" × |")).collect();
    assert!(rows.len() >= 2, "at least two rows must have a ratio:\n{table}");
    assert!(rows[0].starts_with("| time from startup to the first Metadata response |"), "{table}");
}
