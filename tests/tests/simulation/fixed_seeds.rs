//! Simulations with fixed seeds: runs that once failed, a crash at every write, and checks of the simulator's coverage.

use chronik_sim::{Caching, FeatureFaultCoverage, LastingFault, RunPlan, run};
use chronik_tests::env_number;

/// In these runs, the overloaded node leads the metadata quorum or a partition, and its heartbeats arrive in time.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_overloaded_leader_is_replaced() {
    for seed in [23, 110, 200] {
        run(&RunPlan::with_lasting_fault(seed, LastingFault::Overloaded))
            .unwrap_or_else(|reason| panic!("{reason}"));
    }
}

/// In this run, the overloaded leader steps down while one follower is quiescent, and votes too late for the other.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_quiescent_follower_helps_to_replace_an_overloaded_leader() {
    run(&RunPlan::with_lasting_fault(951_032, LastingFault::Overloaded).with_shared_work())
        .unwrap_or_else(|reason| panic!("{reason}"));
}

/// In this run, a node with another bucket hands over its partitions during the congestion.
#[test]
fn a_handover_for_the_store_is_not_blamed_on_congestion() {
    run(&RunPlan::with_lasting_fault(147_680_939_501_570, LastingFault::Congestion))
        .unwrap_or_else(|reason| panic!("{reason}"));
}

/// In these runs, a batch arrives just after a firewall or an outage of two nodes, while a partition still pins memory.
#[test]
fn a_rejection_beside_pinned_memory_is_expected() {
    for plan in [
        RunPlan::with_lasting_fault(173_273_616_878_950, LastingFault::Firewall(26)),
        RunPlan::with_lossy_caching(242_352_427_153_472),
    ] {
        let report = run(&plan.with_shared_work()).unwrap_or_else(|reason| panic!("{reason}"));
        assert!(report.counts.contains_key("rejected beside pinned memory"));
    }
}

/// In this run, a former leader's files are freed for its successor while a follower has yet to write their batches.
#[test]
fn batches_on_their_way_survive_the_replacement_of_their_replica() {
    run(&RunPlan::reversed_moves(930_000).with_shared_work()).unwrap_or_else(|reason| panic!("{reason}"));
}

/// In this run, a follower forgets its silent leader, but cannot start an election yet.
#[test]
fn a_lost_leader_is_reported_without_an_election() {
    run(&RunPlan::mixed(7_200_208, 3)).unwrap_or_else(|reason| panic!("{reason}"));
}

/// In these runs, a paused controller is asked for the current metadata, a node misses the removal of one that it has fenced,
/// a replaced directory registers again, a follower cannot prepare its next WAL segment, two recoveries overlap, a new directory
/// is unregistered, a replica is assigned again while the request for its new id is late, and a node registers while its
/// removal is being committed.
#[test]
fn large_clusters_that_once_failed() {
    for seed in [301_044, 300_076, 303_093, 303_195, 402_025, 611_147, 612_231, 680_378, 760_166] {
        run(&RunPlan::large(seed)).unwrap_or_else(|reason| panic!("{reason}"));
    }
}

/// In this run, a delayed write puts an older generation back into the store's `owner` object.
#[test]
fn a_restore_includes_objects_uploaded_under_an_outdated_claim() {
    let report = run(&RunPlan::mixed(440_051, 3)).unwrap_or_else(|reason| panic!("{reason}"));
    assert!(report.counts.contains_key("restores checked"));
}

/// Also checks that these seeds exercise each part of tiered storage. Otherwise they would prove nothing.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn tiered_storage_survives_all_other_faults() {
    let mut missing =
        vec!["objects read", "objects deleted", "runs of objects", "object lists cleared", "store outage"];
    // The first seeds are known to suffice. A change to the broker may require further ones.
    for seed in [111, 114, 7].into_iter().chain(0..100) {
        let report = run(&RunPlan::with_tiering(seed)).unwrap_or_else(|reason| panic!("{reason}"));
        missing.retain(|name| !report.counts.contains_key(name));
        if missing.is_empty() {
            return chronik_tests::report(&format!("seed {seed} covers the last part of tiered storage"));
        }
    }
    panic!("no seed has exercised {missing:?}");
}

/// Checks that the runs of `fresh_seeds_of_outages` contain early acknowledgements and at least one permitted
/// loss. Otherwise they would prove nothing.
#[test]
fn outages_lose_batches_that_were_acknowledged_early() {
    let loses = |seed| {
        let report = run(&RunPlan::with_lossy_caching(seed)).unwrap_or_else(|reason| panic!("{reason}"));
        ["early acknowledgements", "excused losses"].iter().all(|name| report.counts.contains_key(name))
    };
    assert!((0..40).any(loses));
}

/// Returns a cluster plan with all features, under which the `missing` pair is likely.
fn plan_for_pair(seed: u64, missing: (&str, &str)) -> RunPlan {
    let mixed = RunPlan::mixed(seed, 3);
    let all = RunPlan {
        has_transactions: true,
        has_topic_churn: true,
        has_compaction: true,
        direct_writes: true,
        has_retention: true,
        deletes_records: true,
        has_topic_recreation: true,
        has_reassignments: true,
        acls: true,
        groups: true,
        small_limits: true,
        caching: Some(Caching::Lossless),
        has_segment_pool: true,
        has_read_ahead: true,
        has_tiered_storage: true,
        has_mirror_topics: true,
        dead_letters: true,
        has_idle_consumers: true,
        has_handovers: true,
        has_shared_wal: true,
        has_scheduler: true,
        ..mixed
    };
    match missing {
        // Data is corrupted only while all replicas exist, which other faults and reassignments mostly prevent.
        (feature, fault @ ("bit rot" | "lost disk")) => RunPlan {
            nodes: 3,
            joining_nodes: 0,
            crashes: 20,
            has_reassignments: feature == "reassignment",
            bit_rot: true,
            has_disk_wipes: fault == "lost disk",
            network_partitions: false,
            has_message_reordering: false,
            disk_faults: false,
            store_faults: false,
            ..all
        },
        _ => all,
    }
}

#[test]
#[expect(clippy::print_stderr, reason = "shows which pairs are rare")]
#[ignore = "slow: run tests/run-ignored"]
fn every_feature_fault_pair_is_covered() {
    let mut pairs = FeatureFaultCoverage::default();
    // The first seeds are known to suffice. A change to the broker may require further ones.
    for seed in [0, 1, 2, 3, 4, 5, 9, 11, 13, 25, 26, 27, 28, 30, 31, 33].into_iter().chain(51..500) {
        let Some(&missing) = pairs.missing().first() else { return };
        let report = run(&plan_for_pair(seed, missing)).unwrap_or_else(|reason| panic!("{reason}"));
        if pairs.add(&report) > 0 {
            eprintln!(
                "seed {seed} leaves {} pairs, such as {:?}",
                pairs.missing().len(),
                pairs.missing().first()
            );
        }
    }
    panic!("these features and faults never occurred together: {:?}", pairs.missing());
}

/// The same seed gives the same run, step by step.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn same_seed_gives_same_run() {
    let with_acls = RunPlan { acls: true, groups: true, ..RunPlan::cluster(6, 3) };
    for plan in [RunPlan::random(1), RunPlan::random(17), RunPlan::cluster(5, 3), with_acls] {
        let first = run(&plan).unwrap();
        let second = run(&plan).unwrap();
        assert_eq!((first.trace_hash, first.steps), (second.trace_hash, second.steps));
        assert_eq!(first.counts, second.counts);
        assert!(first.acknowledged > 100, "{first:?}");
    }
}

/// Runs one scripted workload many times, with a crash at a different disk write each time. Some runs crash a
/// second time during recovery.
#[test]
#[expect(clippy::print_stderr, reason = "prints the number of crash points")]
#[ignore = "slow: run tests/run-ignored"]
fn a_crash_at_every_write() {
    let plan = |crash| RunPlan {
        operations: 46,
        crashes: 0,
        disk_faults: false,
        has_resharding: false,
        crash_at_steps: crash,
        ..RunPlan::random(CRASH_TEST_SEED)
    };
    let full_run = run(&plan(Some((u64::MAX, None)))).unwrap();
    let steps = full_run.disk_steps;
    assert!(steps > 300, "{full_run:?}");
    let stride = env_number("CHRONIK_STRIDE").unwrap_or(1);
    let crash_at = |first: u64| {
        // The crash point in the recovery depends on the first crash point. Only every third crash point gets
        // a second crash, to keep the suite fast.
        let second_crash_step = first.is_multiple_of(3).then_some(1 + (first * 7) % 40);
        let second_crashes =
            [None, second_crash_step].into_iter().take(1 + usize::from(second_crash_step.is_some()));
        second_crashes.map(move |second| {
            run(&plan(Some((first, second))))
                .unwrap_or_else(|reason| panic!("crash at step {first}, then {second:?}: {reason}"))
        })
    };
    // This is the slowest test in the file, so split it across all cores.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let part = |core: usize| {
        let steps = (1..steps).step_by(stride as usize).skip(core).step_by(cores);
        steps.flat_map(crash_at).count()
    };
    let runs: usize = std::thread::scope(|scope| {
        let parts: Vec<_> = (0..cores).map(|core| scope.spawn(move || part(core))).collect();
        parts
            .into_iter()
            .map(|part| part.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .sum()
    });
    eprintln!("{runs} runs with a crash at each of {steps} write steps");
}

/// The seed of the scripted workload.
const CRASH_TEST_SEED: u64 = 20_260_101;
