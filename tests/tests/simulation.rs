//! Simulations of one node and of three nodes. Every run of the suite uses fresh (newly chosen random) seeds.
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

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_sim::{Caching, FeatureFaultCoverage, Incident, LastingFault, Report, RunPlan, run};
use chronik_tests::env_number;

/// Time spent on fresh seeds for a single node.
const SINGLE_NODE_TIME_BUDGET: Duration = Duration::from_secs(8);

/// Time spent on fresh seeds for clusters.
const CLUSTER_TIME_BUDGET: Duration = Duration::from_secs(16);

/// Runs the requested seed or fresh seeds, and prints statistics.
#[expect(clippy::print_stderr, reason = "the developer needs to see the seeds")]
fn run_fresh_seeds(duration: Duration, plan: impl Fn(u64) -> RunPlan) {
    if let Some(seed) = env_number("CHRONIK_SEED") {
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .try_init();
        let report = run(&plan(seed)).unwrap_or_else(|reason| panic!("{reason}"));
        eprintln!("{report:?}");
        return;
    }
    let (started_at, count) = (Instant::now(), env_number("CHRONIK_SEEDS"));
    let requested_first_seed = env_number("CHRONIK_FIRST");
    let first: u64 = requested_first_seed.unwrap_or_else(|| rand::random::<u64>() >> 16);
    let (mut failures, mut counts) = (0, BTreeMap::<&str, u64>::new());
    let (mut steps, mut faults, mut virtual_ms, mut pairs) = (0, 0, 0, FeatureFaultCoverage::default());
    for completed_runs in 0.. {
        if count.map_or(started_at.elapsed() > duration, |count| completed_runs >= count) {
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
    run_fresh_seeds(SINGLE_NODE_TIME_BUDGET, |seed| RunPlan::mixed(seed, 1).with_services());
}

/// Three nodes, joined by a fourth in some runs.
#[test]
fn fresh_seeds_of_clusters() {
    run_fresh_seeds(CLUSTER_TIME_BUDGET, |seed| RunPlan::mixed(seed, 3).with_services());
}

/// Simulates three nodes with one of two incidents: disks that fill up, or a node that is restored from an
/// older copy of its disk.
#[test]
fn fresh_seeds_of_incidents() {
    run_fresh_seeds(SINGLE_NODE_TIME_BUDGET, |seed| {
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
    run_fresh_seeds(SINGLE_NODE_TIME_BUDGET / 2, |seed| {
        RunPlan::with_mistake(seed, all[seed as usize % all.len()])
    });
}

/// Progress and health conditions while a fault lasts. Any 192 consecutive seeds have every set of firewall rules.
#[test]
fn fresh_seeds_of_lasting_faults() {
    use LastingFault::*;
    run_fresh_seeds(SINGLE_NODE_TIME_BUDGET, |seed| {
        let corruption = if seed % 24 < 12 { Corruption } else { CrashDuringRepair };
        let others =
            [HungDisk, HungDataDisk, AllDisksHung, SlowDisk, AllDisksSlow, FullDisk, Starved, corruption];
        let firewall = Firewall(1 + ((seed / 12 * 4 + seed % 4) * 11 % 63) as u8);
        RunPlan::with_lasting_fault(seed, others.get(seed as usize % 12).copied().unwrap_or(firewall))
    });
}

#[test]
fn fresh_seeds_of_lost_directories() {
    run_fresh_seeds(SINGLE_NODE_TIME_BUDGET / 10, |seed| {
        RunPlan::with_lasting_fault(seed, LastingFault::LostDirectories)
    });
}

#[test]
fn fresh_seeds_of_removed_replicas() {
    run_fresh_seeds(SINGLE_NODE_TIME_BUDGET / 10, |seed| {
        RunPlan::with_lasting_fault(seed, LastingFault::CorruptReplicaKept)
    });
}

#[test]
fn fresh_seeds_of_overload() {
    run_fresh_seeds(SINGLE_NODE_TIME_BUDGET / 10, |seed| {
        RunPlan::with_lasting_fault(seed, LastingFault::Overloaded)
    });
}

/// In these runs, the overloaded node leads the metadata quorum or a partition, and its heartbeats arrive in time.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_overloaded_leader_is_replaced() {
    for seed in [23, 110, 200] {
        run(&RunPlan::with_lasting_fault(seed, LastingFault::Overloaded))
            .unwrap_or_else(|reason| panic!("{reason}"));
    }
}

/// Bugs that stop clients although a healthy majority exists.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_lasting_faults_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    for (bug, fault) in [
        (Bug::ImpairedLeaderStays, LastingFault::HungDisk),
        (Bug::ImpairedLeaderStays, LastingFault::Firewall(0b11)),
        (Bug::IncomingLossIgnored, LastingFault::Firewall(0b101)),
        (Bug::CorruptionNotReported, LastingFault::Corruption),
        (Bug::LostFilesIgnored, LastingFault::LostDirectories),
        (Bug::KeptCopyUnverified, LastingFault::CorruptReplicaKept),
    ] {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), 0, |seed| {
            RunPlan::with_lasting_fault(seed, fault)
        });
    }
    assert_planted_bug_is_detected(PlantedBug::CompletionsQueued, 0, |seed| {
        RunPlan::with_lasting_fault(seed, LastingFault::Overloaded)
    });
}

/// Write caching, with kills and power cuts just after early acknowledgements.
#[test]
fn fresh_seeds_of_outages() {
    run_fresh_seeds(SINGLE_NODE_TIME_BUDGET / 2, RunPlan::with_lossy_caching);
}

/// Tiered storage with all other features and faults.
#[test]
#[ignore = "slow: run it by name"]
fn on_demand_fresh_seeds_of_tiered_storage() {
    run_fresh_seeds(CLUSTER_TIME_BUDGET, RunPlan::with_tiering);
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
    for seed in 0..500 {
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
        operations: 40,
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

/// Each planted bug must be detected. Otherwise the simulator would also miss similar real bugs.
#[cfg(debug_assertions)]
#[test]
#[expect(clippy::print_stderr, reason = "prints how each bug was detected")]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    let bugs = [
        PlantedBug::InBroker(Bug::RecycledEarly),
        PlantedBug::DurableBeforeWrite,
        PlantedBug::WalWriteNotSynced,
        PlantedBug::WalWriteTruncated,
        PlantedBug::FilesNotSynced,
        PlantedBug::DirectoriesNotSynced,
        PlantedBug::ProducerSnapshotsLost,
        PlantedBug::WriteErrorIgnored,
        PlantedBug::RejectedWalWriteIgnored,
        PlantedBug::ResponseDuplicated,
        PlantedBug::ResponseLost,
        PlantedBug::WatermarkAhead,
    ];
    for planted_bug in bugs {
        let found = (0..40).find_map(|seed| {
            let plan = RunPlan { planted_bug: Some(planted_bug), ..RunPlan::random(seed) };
            let found = run(&plan).err()?;
            // Confirm that the planted bug caused the failure: the seed must pass without it.
            run(&RunPlan::random(seed)).unwrap_or_else(|reason| panic!("{reason}"));
            Some(found)
        });
        let reason = found.unwrap_or_else(|| panic!("{planted_bug:?} was not found within 40 seeds"));
        eprintln!("{planted_bug:?}: {}", &reason[..reason.len().min(160)]);
    }
}

/// Transaction bugs, each detected through what `read_committed` consumers see.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_transactions_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each entry has the bug, the number of nodes, and the seed to try first. That seed is known to have
    // detected the bug, which keeps the suite fast.
    let bugs = [
        (Bug::MarkerNotAwaited, 3, 213),
        (Bug::StableOffsetAhead, 3, 18),
        (Bug::ZombieAdmitted, 3, 0),
        (Bug::AbortedOffsetsCount, 1, 2),
        (Bug::OpenCompacted, 1, 218),
    ];
    let find = |(bug, nodes, first): (Bug, usize, u64)| {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| {
            let plan = match nodes {
                1 => RunPlan::random(seed),
                nodes => {
                    RunPlan { has_disk_wipes: false, bit_rot: false, ..RunPlan::fixed_cluster(seed, nodes) }
                }
            };
            // This bug shows only if a leader fails just before a transaction marker is committed, which
            // takes many transactions.
            let has_topic_churn = bug == Bug::MarkerNotAwaited;
            RunPlan { has_transactions: true, has_topic_churn, has_compaction: !has_topic_churn, ..plan }
        });
    };
    std::thread::scope(|scope| bugs.iter().for_each(|bug| drop(scope.spawn(|| find(*bug)))));
}

/// Bugs that lose producer or transaction state, each detected with the same feature mix that fresh seeds
/// use.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_producer_state_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each entry has the bug, the number of nodes, and the seed to try first. That seed is known to have
    // detected the bug, which keeps the suite fast.
    let bugs = [
        (Bug::AbortedForgotten, 3, 23),
        (Bug::CatchUpStateLost, 3, 13),
        (Bug::ProducersEvicted, 1, 0),
        (Bug::ProducerStateCut, 1, 1),
        (Bug::VerifiedByName, 1, 2),
    ];
    for (bug, nodes, first) in bugs {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan::mixed(seed, nodes));
    }
}

/// Missed marks, after which a fetch would skip a partition that has changed.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_fetch_marks_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    for (bug, nodes, first) in [(Bug::LeaderChangeNotMarked, 3, 0), (Bug::EarlyAckNotMarked, 1, 0)] {
        let caching = Some(Caching::Lossless);
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan {
            has_idle_consumers: true,
            caching,
            ..RunPlan::mixed(seed, nodes)
        });
    }
}

/// Bugs in direct writes of large batches.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_direct_writes_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each bug is listed with the seed to try first. That seed is known to have detected it, which keeps the
    // suite fast.
    let bugs = [
        (Bug::PlacedUnchecked, 737),
        (Bug::PlacedNotSynced, 1),
        (Bug::PlacedCutOff, 1),
        (Bug::PlacedLeftBehind, 215),
    ];
    let find = |(bug, first): (Bug, u64)| {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan {
            direct_writes: true,
            ..RunPlan::random(seed)
        });
    };
    std::thread::scope(|scope| bugs.iter().for_each(|bug| drop(scope.spawn(|| find(*bug)))));
}

/// A bug that leaves stale bytes in a reused segment file, where an external tool would read them.
#[cfg(debug_assertions)]
#[test]
fn a_planted_bug_of_the_segment_pool_is_found() {
    use chronik_sim::{Bug, PlantedBug};
    let plan = |seed| RunPlan { direct_writes: true, has_segment_pool: true, ..RunPlan::random(seed) };
    assert_planted_bug_is_detected(PlantedBug::InBroker(Bug::StaleBytesExposed), 2, plan);
}

/// Bugs that only affect clusters. Most are planted inside the broker's code.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_clusters_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each bug is listed with the seed to try first. That seed is known to have detected it, which keeps the
    // suite fast.
    let bugs = [
        (PlantedBug::WipedNodeKeepsIdentity, 4_001),
        (PlantedBug::DurableBeforeWrite, 189),
        (PlantedBug::InBroker(Bug::HardStateDropped), 2),
        (PlantedBug::InBroker(Bug::TruncationSkipped), 3),
        (PlantedBug::InBroker(Bug::ProducersForgotten), 0),
        (PlantedBug::InBroker(Bug::QuorumUnchecked), 412),
        (PlantedBug::InBroker(Bug::WaiterByIndex), 9),
        (PlantedBug::InBroker(Bug::TrimmedAlone), 7),
        (PlantedBug::InBroker(Bug::TombstoneRemovedEarly), 851),
    ];
    let find = |(planted_bug, first): (PlantedBug, u64)| {
        // Wipe disks only for the bug that requires it. The other bugs are detected sooner without wipes.
        let has_disk_wipes = planted_bug == PlantedBug::WipedNodeKeepsIdentity;
        let has_compaction = planted_bug == PlantedBug::InBroker(Bug::TombstoneRemovedEarly);
        let plan = |seed| RunPlan {
            has_disk_wipes,
            bit_rot: false,
            has_compaction,
            ..RunPlan::fixed_cluster(seed, 3)
        };
        assert_planted_bug_is_detected(planted_bug, first, plan);
    };
    // The scope panics if any of its threads does.
    std::thread::scope(|scope| bugs.iter().for_each(|bug| drop(scope.spawn(|| find(*bug)))));
}

/// Bugs that keep a node from recovering from a full disk or from a restored backup.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_incidents_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each bug is listed with the seed to try first. That seed is known to have detected it, which keeps the
    // suite fast.
    let bugs = [
        (Bug::DiskLowIgnored, Incident::FullDisks, 37),
        (Bug::LogStartNotShared, Incident::FullDisks, 22),
        (Bug::OutdatedDataIgnored, Incident::Restore, 0),
    ];
    for (bug, incident, first) in bugs {
        // Large batches fill a disk sooner.
        let plan = |seed| RunPlan { direct_writes: true, ..RunPlan::with_incident(seed, incident) };
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan {
            has_transactions: false,
            has_topic_churn: false,
            ..plan(seed)
        });
    }
}

/// Bugs that destroy or hide the last copy of records after an operator's mistake.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_mistakes_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each bug has the seed that is known to detect it.
    let bugs = [
        (Bug::UnopenedReplicaDeleted, Incident::WritesDenied, 1),
        (Bug::UnopenedReplicaDeleted, Incident::SegmentMissing, 1),
        (Bug::MissingWalIsEmpty, Incident::WalMissing, 0),
        (Bug::DeletesWithoutOwnership, Incident::TakeOver, 1),
        (Bug::AbandonedHistoryRestored, Incident::AbandonedHistory, 0),
    ];
    for (bug, incident, first) in bugs {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| {
            RunPlan::with_mistake(seed, incident)
        });
    }
}

/// Bugs that lose or hide batches that were acknowledged early.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_write_caching_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each bug is listed with the seed to try first. That seed is known to have detected it, which keeps the
    // suite fast.
    let bugs = [
        (Bug::EarlyByMajority, 1),
        (Bug::CachedCountsAsMatched, 3),
        (Bug::CachedInOldTerm, 1),
        (Bug::EarlyAfterChange, 2),
        (Bug::AcknowledgedBeforeCached, 39),
        (Bug::CachedBehindGap, 79),
        (Bug::CacheOverwritten, 209),
        (Bug::StaleCacheReplayed, 4),
        (Bug::TransactionAcknowledgedEarly, 1),
        (Bug::LatestBehindAcknowledged, 14),
        (Bug::CacheWindowUnbounded, 65),
    ];
    let find = |(bug, first): (Bug, u64)| {
        // This bug is detected by the model, which knows the latest offset that a client may expect. The
        // model tracks produced batches only in lossless runs.
        let caching =
            Some(if bug == Bug::LatestBehindAcknowledged { Caching::Lossless } else { Caching::Lossy });
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan {
            caching,
            injects_stale_cache_reports: bug == Bug::CachedInOldTerm,
            ..RunPlan::with_lossy_caching(seed)
        });
    };
    std::thread::scope(|scope| bugs.iter().for_each(|bug| drop(scope.spawn(|| find(*bug)))));
}

/// Bugs that let a client keep using revoked permissions.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_authorization_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each bug is listed with the seed to try first. That seed is known to have detected it, which keeps the
    // suite fast.
    let bugs = [(Bug::RightsOutlived, 43), (Bug::RightsOutliveImage, 112)];
    let find = |(bug, first): (Bug, u64)| {
        let plan =
            |seed| RunPlan { has_disk_wipes: false, bit_rot: false, ..RunPlan::fixed_cluster(seed, 3) };
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan {
            acls: true,
            ..plan(seed)
        });
    };
    std::thread::scope(|scope| bugs.iter().for_each(|bug| drop(scope.spawn(|| find(*bug)))));
}

/// Bugs of consumer, share and streams groups.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_groups_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each bug is listed with the seed to try first. That seed is known to have detected it, which keeps the
    // suite fast.
    let bugs = [
        (Bug::AssignedWhileOwned, 0),
        (Bug::HeartbeatAnsweredEarly, 0),
        (Bug::AnyMemberEpoch, 1),
        (Bug::ShareAnsweredEarly, 8),
        (Bug::AcquiredCountAsDone, 1),
    ];
    for (bug, first) in bugs {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan {
            groups: true,
            ..RunPlan::random(seed)
        });
    }
    assert_planted_bug_is_detected(PlantedBug::InBroker(Bug::AssignedWhileOwned), 4, |seed| RunPlan {
        groups: true,
        has_streams_group: true,
        ..RunPlan::random(seed)
    });
    assert_planted_bug_is_detected(PlantedBug::InBroker(Bug::ClaimsForgotten), 15, |seed| RunPlan {
        groups: true,
        has_classic_members: true,
        ..RunPlan::random(seed)
    });
}

/// Bugs that lose, hide or leak tiered records.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_tiered_storage_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each entry has the bug, the number of nodes, and the seed to try first. That seed is known to have
    // detected the bug, which keeps the suite fast.
    let bugs = [
        (Bug::ProposedBeforePut, 1, 1),
        (Bug::LocalStartAhead, 1, 1),
        (Bug::AnyObjectCounts, 1, 9),
        (Bug::ExpiredByFirstOffset, 1, 2),
        (Bug::ClearTakesWholeTerm, 1, 9),
        (Bug::NoStartMarker, 1, 1),
        (Bug::ListNotInState, 1, 2),
        (Bug::LocalStartIsLogStart, 1, 2),
        (Bug::ListEntryAppliedTwice, 3, 10),
        (Bug::UploadsUnstable, 1, 13),
        (Bug::AbortsByMarkerOnly, 1, 13),
        (Bug::TimeSearchLocalOnly, 1, 13),
        (Bug::MissingIsOutOfRange, 1, 49),
        (Bug::RemoteCacheUnbounded, 1, 18),
        (Bug::BlockUnchecked, 1, 31),
        (Bug::DroppedUnseen, 1, 13),
        (Bug::DeletesProposed, 3, 9),
        (Bug::UploadsToAnyStore, 1, 11),
        (Bug::TombstoneDropped, 1, 18),
        (Bug::RestoreTrustsNewest, 1, 5),
        (Bug::OrphanAboveList, 1, 11),
        (Bug::UnreadableIsOrphan, 1, 3),
        (Bug::BackupSweptEarly, 1, 129),
    ];
    let find = |(bug, nodes, first): (Bug, usize, u64)| {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| {
            let plan = if nodes == 1 { RunPlan::random(seed) } else { RunPlan::fixed_cluster(seed, nodes) };
            let has_transactions = matches!(bug, Bug::UploadsUnstable | Bug::AbortsByMarkerOnly);
            let plan = RunPlan {
                has_tiered_storage: true,
                store_faults: true,
                has_transactions,
                operations: 400,
                ..plan
            };
            // Some bugs need rare sequences under one leader, such as disabling and enabling tiered storage.
            let long = RunPlan {
                operations: 1_200,
                crashes: 0,
                disk_faults: false,
                has_topic_recreation: false,
                ..plan.clone()
            };
            match bug {
                Bug::ClearTakesWholeTerm
                | Bug::AnyObjectCounts
                | Bug::BlockUnchecked
                | Bug::DroppedUnseen => long,
                Bug::TombstoneDropped => RunPlan { has_topic_recreation: true, ..long },
                Bug::BackupSweptEarly => RunPlan { has_compaction: true, ..long },
                _ => plan,
            }
        });
    };
    std::thread::scope(|scope| bugs.iter().for_each(|bug| drop(scope.spawn(|| find(*bug)))));
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_mirror_topics_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each bug has the seed that is known to detect it.
    let bugs = [
        (Bug::GapNotFilled, 1),
        (Bug::AbortedBatchMirrored, 1),
        (Bug::SourceProducerKept, 1),
        (Bug::MirroredAfterPromotion, 5),
        (Bug::MirrorOpenToClients, 1),
        (Bug::SourceEpochKept, 1),
        (Bug::MirrorRewindsGroup, 1),
    ];
    for (bug, first) in bugs {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan {
            has_mirror_topics: true,
            operations: 400,
            ..RunPlan::random(seed)
        });
    }
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_dead_letter_topics_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    // Each bug has the seed that is known to detect it.
    for (bug, first) in [(Bug::DeadLetterEarly, 92), (Bug::DeadLetterNotRepeated, 16)] {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan {
            groups: true,
            dead_letters: true,
            operations: 500,
            ..RunPlan::fixed_cluster(seed, 3)
        });
    }
}

#[test]
fn fresh_seeds_of_the_schema_registry() {
    run_fresh_seeds(SINGLE_NODE_TIME_BUDGET / 2, |seed| RunPlan {
        has_registry: true,
        ..RunPlan::mixed(seed, if seed % 4 == 0 { 1 } else { 3 })
    });
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_the_schema_registry_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    let bugs = [
        (Bug::AppendConditionIgnored, 1),
        (Bug::LostSchemaIdsReused, 1),
        (Bug::WaitingBatchUnchecked, 1),
        (Bug::HighestSchemaIdForgotten, 9),
    ];
    for (bug, first) in bugs {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan {
            has_registry: true,
            has_compaction: true,
            operations: 600,
            ..RunPlan::fixed_cluster(seed, 3)
        });
    }
}

/// These seeds have a fourth node, so that replicas can move.
#[test]
fn fresh_seeds_of_the_balancer() {
    run_fresh_seeds(SINGLE_NODE_TIME_BUDGET / 2, |seed| RunPlan {
        has_balancer: true,
        ..RunPlan::mixed(4 * seed + 1, 3)
    });
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_the_balancer_are_found() {
    use chronik_sim::{Bug, PlantedBug};
    for (bug, first) in [
        (Bug::BalancerMovesWhileOff, 1),
        (Bug::BalancerForgetsMoves, 6),
        (Bug::BalancerOverridesReassignment, 1),
    ] {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan {
            has_balancer: true,
            crashes: 0,
            network_partitions: false,
            has_disk_wipes: false,
            ..RunPlan::cluster(4 * seed + 1, 3)
        });
    }
}

/// Tries seeds from `first` upwards until one detects the planted bug, and panics if none does.
#[cfg(debug_assertions)]
#[expect(clippy::print_stderr, reason = "prints how each bug was detected")]
fn assert_planted_bug_is_detected(
    planted_bug: chronik_sim::PlantedBug,
    first: u64,
    plan: impl Fn(u64) -> RunPlan,
) {
    let seeds = env_number("CHRONIK_SEEDS").unwrap_or(SEEDS_PER_BUG);
    let found = (first..first + seeds).find_map(|seed| {
        let plan_without_bug = plan(seed);
        let found = run(&RunPlan { planted_bug: Some(planted_bug), ..plan_without_bug.clone() }).err()?;
        // The failure is due to the planted bug only if the same run passes without it.
        run(&plan_without_bug).is_ok().then_some((seed, found))
    });
    let (seed, reason) = found.unwrap_or_else(|| {
        panic!("{planted_bug:?} was not found within {seeds} seeds; CHRONIK_SEEDS=n tries more")
    });
    eprintln!("{planted_bug:?} detected by seed {seed}: {}", reason.chars().take(200).collect::<String>());
}

/// Number of seeds tried per planted bug. Most bugs are detected within eighty seeds. A change to the broker
/// may require a new first seed.
#[cfg(debug_assertions)]
const SEEDS_PER_BUG: u64 = 300;
