//! Runs three nodes under load and injects a fault every ten seconds. The faults alternate between kill -9, a
//! pause and a network fault, and each affects either a random node or the leader.
//!
//! No acknowledged record may be lost or reordered, no record of an idempotent producer may be duplicated,
//! and no offset commit may be lost. Records must be acknowledged again after each fault, and no server log
//! may contain a panic or "Cannot propose".
//!
//! The test runs for a minute; `CHRONIK_CHAOS_SECONDS=1800` runs it for half an hour. `CHRONIK_CHAOS_SEED`
//! reproduces the faults of a run.

use std::time::Duration;

use chronik_tests::chaos::FaultInjector;
use chronik_tests::cluster::{Cluster, Options};
use chronik_tests::topics::create_replicated;
use chronik_tests::workload::{self, Load, longest_gap};
use chronik_tests::{env_number, lock, report};

const TOPIC: &str = "chaos";
const PARTITIONS: i32 = 6;
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Length of the period after each fault that is searched for the longest gap between acknowledgements.
const GAP_WINDOW: Duration = Duration::from_secs(8);

/// Records one history across all injected faults and checks it at the end.
#[test]
fn nothing_is_lost_during_kills_pauses_and_network_faults() {
    let _machine = lock::machine_exclusive();
    let seconds = env_number("CHRONIK_CHAOS_SECONDS").unwrap_or(60);
    let seed = env_number("CHRONIK_CHAOS_SEED").unwrap_or_else(chronik_tests::seed);
    report(&format!("CHRONIK_CHAOS_SEED={seed} CHRONIK_CHAOS_SECONDS={seconds}"));
    let mut cluster = Cluster::start_with("chaos", Options::default().with_proxies().every_runtime());
    create_replicated(&mut cluster.connect(1), TOPIC, PARTITIONS, &[]);
    cluster.wait_leaders(TOPIC, LEADER_TIMEOUT);
    let load = Load::start(&workload::Options::standard(&cluster.bootstrap(), TOPIC, PARTITIONS));
    load.wait_progress("before the first fault", 100, PROGRESS_TIMEOUT);
    load.wait_group_stable(PROGRESS_TIMEOUT);
    let injected = FaultInjector::new(seed, TOPIC, 0).run(&mut cluster, &load, Duration::from_secs(seconds));
    cluster.check_logs();
    let addresses: Vec<String> = cluster.ids().into_iter().map(|id| cluster.address(id)).collect();
    let load_report = load.finish(&addresses);
    for fault in &injected {
        let gap = longest_gap(
            &load_report.history,
            &(TOPIC.into(), 0),
            fault.injected_at,
            fault.injected_at + GAP_WINDOW,
        );
        let (kind, node, leader) =
            (fault.fault, fault.node, if fault.was_leader { ", the leader" } else { "" });
        report(&format!("{kind:?} of node {node}{leader} at {:?}: {gap:?}", fault.injected_at));
    }
    let findings = load_report.assert_clean(usize::try_from(seconds * 20).expect("a small number"));
    report(&format!("{} faults; {findings:?}", injected.len()));
}
