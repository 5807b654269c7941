//! Simulations of one to nine nodes. Every commit has fresh seeds of its own, and every run of it the same.
//! A failure prints its seed.
//!
//! Use the test filter `fresh_seeds --exact` for one node and `fresh_seeds_of_clusters` for three. These
//! environment variables select the seeds:
//!
//! - `CHRONIK_SEED=n` runs only seed `n`.
//! - `CHRONIK_SEEDS=n` runs `n` fresh seeds.
//! - `CHRONIK_FIRST=n`, together with `CHRONIK_SEEDS`, runs consecutive seeds from `n` and continues after a
//!   failure. It prints one line per seed with a hash of all events, so two builds that print the same lines
//!   behave the same.

mod fixed_seeds;
mod membership;
#[cfg(debug_assertions)]
mod planted_bugs;

use std::collections::BTreeMap;

use chronik_sim::{FeatureFaultCoverage, Incident, LastingFault, Report, RunPlan, run};
use chronik_tests::env_number;

/// Simulated steps for the fresh seeds of a single node. Unlike a time, they give the same seeds on every machine.
const SINGLE_NODE_STEPS: u64 = 400_000;

/// Simulated steps for the fresh seeds of clusters.
const CLUSTER_STEPS: u64 = 800_000;

/// Prints the server logs that `RUST_LOG` selects.
fn enable_logs() {
    let _ = tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .try_init();
}

/// Runs the requested seed or fresh seeds, and prints statistics.
#[expect(clippy::print_stderr, reason = "the developer needs to see the seeds")]
fn run_fresh_seeds(steps_max: u64, plan: impl Fn(u64) -> RunPlan) {
    let plan = |seed| plan(seed).with_shared_work();
    if let Some(seed) = env_number("CHRONIK_SEED") {
        enable_logs();
        let report = run(&plan(seed)).unwrap_or_else(|reason| panic!("{reason}"));
        eprintln!("{report:?}");
        return;
    }
    let count = env_number("CHRONIK_SEEDS");
    let requested_first_seed = env_number("CHRONIK_FIRST");
    let first: u64 = requested_first_seed.unwrap_or_else(chronik_tests::seed);
    let (mut failures, mut counts) = (0, BTreeMap::<&str, u64>::new());
    let (mut steps, mut faults, mut virtual_ms, mut pairs) = (0, 0, 0, FeatureFaultCoverage::default());
    for completed_runs in 0.. {
        if count.map_or(steps > steps_max, |count| completed_runs >= count) {
            eprintln!(
                "{completed_runs} seeds from {first}: {steps} steps, {faults} faults, {} s of virtual time",
                virtual_ms / 1_000
            );
            eprintln!("{counts:?}");
            eprintln!(
                "feature-fault pairs: {} never occurred, the rarest was {:?}",
                pairs.missing().len(),
                pairs.rarest()
            );
            assert_eq!(failures, 0, "some seeds failed");
            return;
        }
        let report = match run(&plan(first + completed_runs)) {
            Ok(report) => report,
            Err(reason) if requested_first_seed.is_none() => panic!("{reason}"),
            Err(reason) => {
                failures += 1;
                eprintln!("{reason}");
                continue;
            }
        };
        if requested_first_seed.is_some() {
            let Report { steps, trace_hash: trace, acknowledged, counts, .. } = &report;
            eprintln!(
                "{}: {steps} steps, trace {trace:016x}, {acknowledged} acknowledged, {counts:?}",
                first + completed_runs
            );
        }
        pairs.add(&report);
        steps += report.steps;
        faults += report.faults();
        virtual_ms += report.virtual_ms;
        report.counts.iter().for_each(|(what, count)| *counts.entry(what).or_default() += count);
    }
}

#[test]
fn fresh_seeds() {
    run_fresh_seeds(SINGLE_NODE_STEPS, |seed| RunPlan::mixed(seed, 1).with_services());
}

/// Three nodes, joined by a fourth in some runs.
#[test]
fn fresh_seeds_of_clusters() {
    run_fresh_seeds(CLUSTER_STEPS, |seed| RunPlan::mixed(seed, 3).with_services());
}

/// Five to nine nodes, with an operator whose actions overlap with faults and with each other.
#[test]
fn fresh_seeds_of_large_clusters() {
    run_fresh_seeds(CLUSTER_STEPS, RunPlan::large);
}

#[test]
fn fresh_seeds_of_late_cancels() {
    run_fresh_seeds(SINGLE_NODE_STEPS, RunPlan::late_cancels);
}

#[test]
fn fresh_seeds_of_reversed_moves() {
    run_fresh_seeds(SINGLE_NODE_STEPS, RunPlan::reversed_moves);
}

#[test]
fn fresh_seeds_of_early_returns() {
    run_fresh_seeds(SINGLE_NODE_STEPS, RunPlan::early_returns);
}

/// The metadata quorum replaces its dead voters, and health names the moves that cannot progress.
#[test]
fn fresh_seeds_of_lasting_losses() {
    run_fresh_seeds(SINGLE_NODE_STEPS / 10, RunPlan::lasting_losses);
}

/// Prints the message counts and the failover time of core/docs/sizing.md.
#[test]
#[ignore = "a measurement"]
#[expect(clippy::print_stderr, reason = "prints the measurement")]
fn on_demand_a_hundred_nodes() {
    enable_logs();
    let report = run(&RunPlan { nodes: 100, ..RunPlan::lasting_losses(1) })
        .unwrap_or_else(|reason| panic!("{reason}"));
    eprintln!("{report:?}");
}

/// Simulates large clusters whose operator gives up nodes that are only paused or switched off.
#[test]
fn fresh_seeds_of_nodes_mistaken_for_dead() {
    run_fresh_seeds(SINGLE_NODE_STEPS, RunPlan::mistaken_for_dead);
}

/// Simulates large clusters in which a node misses a change of the retention.
#[test]
fn fresh_seeds_of_lifted_retention() {
    run_fresh_seeds(SINGLE_NODE_STEPS, RunPlan::lifted_retention);
}

/// Simulates three nodes with one of two incidents: disks that fill up, or a node that is restored from an
/// older copy of its disk.
#[test]
fn fresh_seeds_of_incidents() {
    run_fresh_seeds(SINGLE_NODE_STEPS, |seed| {
        RunPlan::with_incident(seed, [Incident::FullDisks, Incident::Restore][seed as usize % 2])
    });
}

/// An operator's mistakes that hit all nodes alike, and are then undone.
#[test]
fn fresh_seeds_of_mistakes() {
    let all = [
        Incident::WritesDenied,
        Incident::SegmentMissing,
        Incident::WalMissing,
        Incident::TakeOver,
        Incident::AbandonedHistory,
    ];
    run_fresh_seeds(SINGLE_NODE_STEPS / 2, |seed| {
        RunPlan::with_mistake(seed, all[seed as usize % all.len()])
    });
}

/// Progress and health conditions while a fault lasts. Any 192 consecutive seeds have every set of firewall rules.
#[test]
fn fresh_seeds_of_lasting_faults() {
    use LastingFault::*;
    run_fresh_seeds(SINGLE_NODE_STEPS, |seed| {
        let corruption = if seed % 24 < 12 { Corruption } else { CrashDuringRepair };
        let others =
            [HungDisk, HungDataDisk, AllDisksHung, SlowDisk, AllDisksSlow, FullDisk, Starved, corruption];
        let firewall = Firewall(1 + ((seed / 12 * 4 + seed % 4) * 11 % 63) as u8);
        RunPlan::with_lasting_fault(seed, others.get(seed as usize % 12).copied().unwrap_or(firewall))
    });
}

#[test]
fn fresh_seeds_of_lost_directories() {
    run_fresh_seeds(SINGLE_NODE_STEPS / 10, |seed| {
        RunPlan::with_lasting_fault(seed, LastingFault::LostDirectories)
    });
}

#[test]
fn fresh_seeds_of_removed_replicas() {
    run_fresh_seeds(SINGLE_NODE_STEPS / 10, |seed| {
        RunPlan::with_lasting_fault(seed, LastingFault::CorruptReplicaKept)
    });
}

#[test]
fn fresh_seeds_of_overload() {
    run_fresh_seeds(SINGLE_NODE_STEPS / 10, |seed| {
        RunPlan::with_lasting_fault(seed, LastingFault::Overloaded)
    });
}

/// A saturated network must depose no leader. The large mode combines it with other faults.
#[test]
fn fresh_seeds_of_congestion() {
    run_fresh_seeds(SINGLE_NODE_STEPS / 4, |seed| {
        RunPlan::with_lasting_fault(seed, LastingFault::Congestion)
    });
}

/// Write caching, with kills and power cuts just after early acknowledgements.
#[test]
fn fresh_seeds_of_outages() {
    run_fresh_seeds(SINGLE_NODE_STEPS / 2, RunPlan::with_lossy_caching);
}

/// Tiered storage with all other features and faults.
#[test]
#[ignore = "slow: run it by name"]
fn on_demand_fresh_seeds_of_tiered_storage() {
    run_fresh_seeds(CLUSTER_STEPS, RunPlan::with_tiering);
}

#[test]
fn fresh_seeds_of_the_schema_registry() {
    run_fresh_seeds(SINGLE_NODE_STEPS / 2, |seed| RunPlan {
        has_registry: true,
        ..RunPlan::mixed(seed, if seed % 4 == 0 { 1 } else { 3 })
    });
}

/// These seeds have a fourth node, so that replicas can move.
#[test]
fn fresh_seeds_of_the_balancer() {
    run_fresh_seeds(SINGLE_NODE_STEPS / 2, |seed| RunPlan {
        has_balancer: true,
        ..RunPlan::mixed(4 * seed + 1, 3)
    });
}
