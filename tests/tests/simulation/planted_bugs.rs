//! The simulator must detect each planted bug. Only builds with debug assertions have them.
//!
//! Each bug is listed with the seed to try first. That seed is known to have detected it, which keeps the suite fast.

use chronik_sim::{Bug, Caching, Incident, InternalBug, LastingFault, PlantedBug, RunPlan, run};
use chronik_tests::env_number;

/// Bugs that stop clients although a healthy majority exists.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_lasting_faults_are_found() {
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

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_congestion_are_found() {
    assert_planted_bug_is_detected(PlantedBug::Internal(InternalBug::CongestionIgnored), 0, |seed| {
        RunPlan::with_lasting_fault(seed, LastingFault::Congestion)
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_the_shared_wal_are_found() {
    for bug in [InternalBug::SharedWalIgnored, InternalBug::SharedWalOverwritten] {
        assert_planted_bug_is_detected(PlantedBug::Internal(bug), 0, |seed| RunPlan {
            has_shared_wal: true,
            ..RunPlan::random(seed)
        });
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_handovers_are_found() {
    assert_planted_bug_is_detected(
        PlantedBug::Internal(InternalBug::TransactionalBatchesHandedOver),
        0,
        |seed| RunPlan {
            has_transactions: true,
            has_idle_consumers: true,
            has_handovers: true,
            ..RunPlan::random(seed)
        },
    );
}

/// Each planted bug must be detected. Otherwise the simulator would also miss similar real bugs.
#[test]
#[expect(clippy::print_stderr, reason = "prints how each bug was detected")]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_are_found() {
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
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_transactions_are_found() {
    // Each entry has the bug, the number of nodes, and the seed to try first.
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
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_producer_state_are_found() {
    // Each entry has the bug, the number of nodes, and the seed to try first.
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
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_fetch_marks_are_found() {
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
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_direct_writes_are_found() {
    let bugs = [
        (Bug::PlacedUnchecked, 737),
        (Bug::PlacedNotSynced, 1),
        (Bug::PlacedCutOff, 1),
        (Bug::PlacedLeftBehind, 218),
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
#[test]
fn a_planted_bug_of_the_segment_pool_is_found() {
    let plan = |seed| RunPlan { direct_writes: true, has_segment_pool: true, ..RunPlan::random(seed) };
    assert_planted_bug_is_detected(PlantedBug::InBroker(Bug::StaleBytesExposed), 2, plan);
}

/// Bugs that only affect clusters. Most are planted inside the broker's code.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_clusters_are_found() {
    let bugs = [
        (PlantedBug::WipedNodeKeepsIdentity, 4_002),
        (PlantedBug::DurableBeforeWrite, 222),
        (PlantedBug::InBroker(Bug::HardStateDropped), 2),
        (PlantedBug::InBroker(Bug::TruncationSkipped), 3),
        (PlantedBug::InBroker(Bug::ProducersForgotten), 0),
        (PlantedBug::InBroker(Bug::QuorumUnchecked), 464),
        (PlantedBug::InBroker(Bug::WaiterByIndex), 9),
        (PlantedBug::InBroker(Bug::TrimmedAlone), 7),
    ];
    let find = |(planted_bug, first): (PlantedBug, u64)| {
        // Wipe disks only for the bug that requires it. The other bugs are detected sooner without wipes.
        let has_disk_wipes = planted_bug == PlantedBug::WipedNodeKeepsIdentity;
        let plan = |seed| RunPlan { has_disk_wipes, bit_rot: false, ..RunPlan::fixed_cluster(seed, 3) };
        assert_planted_bug_is_detected(planted_bug, first, plan);
    };
    // The scope panics if any of its threads does.
    std::thread::scope(|scope| bugs.iter().for_each(|bug| drop(scope.spawn(|| find(*bug)))));
}

/// This bug shows only if a replica lags while a key is deleted, so the only faults are those of the network.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_tombstone_that_is_removed_early_is_found() {
    assert_planted_bug_is_detected(PlantedBug::InBroker(Bug::TombstoneRemovedEarly), 556, |seed| RunPlan {
        operations: 400,
        has_compaction: true,
        has_disk_wipes: false,
        bit_rot: false,
        crashes: 0,
        disk_faults: false,
        clock_jumps: false,
        has_topic_recreation: false,
        deletes_records: false,
        ..RunPlan::fixed_cluster(seed, 3)
    });
}

/// Bugs that keep a node from recovering from a full disk or from a restored backup.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_incidents_are_found() {
    let bugs = [
        (Bug::DiskLowIgnored, Incident::FullDisks, 62),
        (Bug::LogStartNotShared, Incident::FullDisks, 24),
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

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_the_wal_floor_are_found() {
    assert_planted_bug_is_detected(PlantedBug::Internal(InternalBug::WalFloorIgnored), 0, |seed| RunPlan {
        has_wal_floor: true,
        ..RunPlan::with_incident(seed, Incident::FullDisks)
    });
}

/// Bugs that destroy or hide the last copy of records after an operator's mistake.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_mistakes_are_found() {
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
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_write_caching_are_found() {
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
        (Bug::CacheWindowUnbounded, 66),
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
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_authorization_are_found() {
    let bugs = [(Bug::RightsOutlived, 43), (Bug::RightsOutliveImage, 148)];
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
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_groups_are_found() {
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
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_tiered_storage_are_found() {
    // Each entry has the bug, the number of nodes, and the seed to try first.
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

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_mirror_topics_are_found() {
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

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_dead_letter_topics_are_found() {
    for (bug, first) in [(Bug::DeadLetterEarly, 95), (Bug::DeadLetterNotRepeated, 63)] {
        assert_planted_bug_is_detected(PlantedBug::InBroker(bug), first, |seed| RunPlan {
            groups: true,
            dead_letters: true,
            operations: 500,
            ..RunPlan::fixed_cluster(seed, 3)
        });
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_the_schema_registry_are_found() {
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

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_the_balancer_are_found() {
    for (bug, first) in [
        (Bug::BalancerMovesWhileOff, 3),
        (Bug::BalancerForgetsMoves, 386),
        (Bug::BalancerOverridesReassignment, 43),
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

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn planted_bugs_of_large_clusters_are_found() {
    for (bug, first) in [
        (InternalBug::PeerIdInherited, 124),
        (InternalBug::CancelledCopyCounts, 69),
        (InternalBug::EarlyTakeover, 5),
        (InternalBug::LogStartsNotCompared, 34),
    ] {
        assert_planted_bug_is_detected(PlantedBug::Internal(bug), first, RunPlan::large);
    }
    let bug = PlantedBug::Internal(InternalBug::PauseIgnored);
    assert_planted_bug_is_detected(bug, 37, RunPlan::mistaken_for_dead);
    let bug = PlantedBug::Internal(InternalBug::OutdatedSettingsApplied);
    assert_planted_bug_is_detected(bug, 1, RunPlan::lifted_retention);
    let bug = PlantedBug::Internal(InternalBug::CompletionUnconfirmed);
    assert_planted_bug_is_detected(bug, 3, RunPlan::late_cancels);
    let bug = PlantedBug::Internal(InternalBug::ReturnedNodeAccepted);
    assert_planted_bug_is_detected(bug, 1, RunPlan::early_returns);
    for bug in [InternalBug::DeadVotersKept, InternalBug::StalledMovesUnreported] {
        assert_planted_bug_is_detected(PlantedBug::Internal(bug), 1, RunPlan::lasting_losses);
    }
    for bug in [InternalBug::DroppedReplicaAdded, InternalBug::PromotedAlone] {
        assert_planted_bug_is_detected(PlantedBug::Internal(bug), 1, RunPlan::reversed_moves);
    }
}

/// Tries seeds from `first` upwards until one detects the planted bug, and panics if none does. To look for a new first
/// seed, set `CHRONIK_TEST_BUG` to a part of the bug's name, and `CHRONIK_FIRST`.
#[expect(clippy::print_stderr, reason = "prints how each bug was detected")]
fn assert_planted_bug_is_detected(planted_bug: PlantedBug, first: u64, plan: impl Fn(u64) -> RunPlan) {
    let first = match std::env::var("CHRONIK_TEST_BUG") {
        Ok(name) if !format!("{planted_bug:?}").contains(&name) => return,
        Ok(_) => {
            super::enable_logs();
            env_number("CHRONIK_FIRST").unwrap_or(first)
        }
        Err(_) => first,
    };
    let seeds = env_number("CHRONIK_SEEDS").unwrap_or(SEEDS_PER_BUG);
    let found = (first..first + seeds).find_map(|seed| {
        let plan_without_bug = plan(seed);
        let found = run(&RunPlan { planted_bug: Some(planted_bug), ..plan_without_bug.clone() }).err()?;
        // A run that also fails without the planted bug has found a real one.
        run(&plan_without_bug).unwrap_or_else(|reason| panic!("without {planted_bug:?}: {reason}"));
        Some((seed, found))
    });
    let (seed, reason) = found.unwrap_or_else(|| {
        panic!("{planted_bug:?} was not found within {seeds} seeds; CHRONIK_SEEDS=n tries more")
    });
    eprintln!("{planted_bug:?} detected by seed {seed}: {}", reason.chars().take(200).collect::<String>());
}

/// Number of seeds tried per planted bug. Most bugs are detected within eighty seeds. A change to the broker
/// may require a new first seed.
const SEEDS_PER_BUG: u64 = 300;
