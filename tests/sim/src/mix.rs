//! Selects the mix of features and faults for a seed, and counts which feature-fault pairs have occurred.
//! Pure.
//!
//! A feature or fault counts only if it occurred in a run, not if the plan merely allowed it.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::checks::caching::Caching;
use super::faults::incidents::Incident;
use super::faults::liveness::LastingFault;
use super::setup::RunPlan;
use super::world::Report;

/// Each feature, with the report counter that shows it was used.
const FEATURES: [(&str, &str); 25] = [
    ("transactions", "transactional writes"),
    ("compaction", "compactions of the last processes"),
    ("direct writes", "batches placed"),
    ("retention", "partitions shortened by retention"),
    ("DeleteRecords", "delete records"),
    ("topic re-creation", "topics re-created under transactions"),
    ("reassignment", "moved"),
    ("classic groups", "member settled"),
    ("consumer groups", "consumer group steps"),
    ("streams groups", "streams group steps"),
    ("share groups", "share group steps"),
    ("ACLs", "rights changed"),
    ("producer limits", "refused at a limit"),
    ("producer snapshots", "producer snapshot files"),
    ("write caching", "early acknowledgements"),
    ("segment pool", "segments reused"),
    ("read-ahead", "bytes read ahead"),
    ("tiered storage", "objects read"),
    ("backups in the store", "restores checked"),
    ("mirror topics", "mirrored appends"),
    ("dead-letter topics", "dead letters"),
    ("fetch summaries", "summaries compared"),
    ("handovers", "batches handed over"),
    ("shared WAL", "shared WAL writes"),
    ("read cache", "bytes from the read cache"),
];

/// Each fault, with its report counters. The fault occurred if any of these counters is above zero.
const FAULTS: [(&str, &[&str]); 12] = [
    ("process kill", &["process killed"]),
    ("torn power cut", &["power cut, torn"]),
    ("clean stop", &["clean stop"]),
    ("crash during a start", &["crash in or after a start"]),
    ("disk error", &["write error", "sync error"]),
    ("full disk", &["full disk"]),
    ("slow disk", &["slow disk"]),
    ("lost disk", &["disk wiped"]),
    ("bit rot", &["bit rot"]),
    ("network partition", &["cut off", "nobody is heard", "one way cut", "two apart"]),
    ("paused process", &["process paused"]),
    ("clock jump", &["clock jump"]),
];

impl RunPlan {
    /// Returns a plan for one node or a cluster, with features and faults selected by the seed.
    #[must_use]
    pub fn mixed(seed: u64, nodes: usize) -> Self {
        // Use a separate generator, so that the run's random numbers do not depend on how many are consumed
        // here.
        let mut rng = SmallRng::seed_from_u64(!seed);
        let mut draw = |probability| rng.random_bool(probability);
        let base_plan = if nodes == 1 { Self::random(seed) } else { Self::cluster(seed, nodes) };
        let (has_transactions, groups, streams) = (draw(0.8), draw(0.6), draw(0.4));
        let has_reassignments = base_plan.has_reassignments && (draw(0.7) || base_plan.joining_nodes > 0);
        Self {
            has_transactions,
            has_topic_churn: has_transactions && draw(0.8),
            has_compaction: draw(0.7),
            direct_writes: draw(0.5),
            has_retention: draw(0.7),
            deletes_records: draw(0.7),
            has_topic_recreation: draw(0.7),
            has_reassignments,
            acls: draw(0.5),
            groups,
            has_streams_group: groups && streams,
            has_classic_members: groups && !streams && draw(0.5),
            small_limits: draw(0.7),
            power_cuts: draw(0.8),
            disk_faults: draw(0.8),
            has_resharding: base_plan.has_resharding && draw(0.8),
            network_partitions: base_plan.network_partitions && draw(0.8),
            has_message_reordering: base_plan.network_partitions && draw(0.3),
            clock_jumps: base_plan.clock_jumps && draw(0.8),
            has_disk_wipes: base_plan.has_disk_wipes && draw(0.8),
            bit_rot: base_plan.bit_rot && draw(0.8),
            has_leader_rebalance: nodes > 1 && draw(0.5),
            has_disk_reserve: draw(0.6),
            caching: draw(0.4).then_some(Caching::Lossless),
            has_segment_pool: draw(0.7),
            has_read_ahead: draw(0.7),
            has_tiered_storage: draw(0.3),
            store_faults: draw(0.8),
            has_mirror_topics: draw(0.4),
            dead_letters: draw(0.5),
            has_idle_consumers: draw(0.6),
            ..base_plan
        }
    }

    /// Adds the schema registry and the load balancer for some seeds. They are not part of [`Self::mixed`], so that the
    /// known seeds of planted bugs stay valid.
    #[must_use]
    pub fn with_services(self) -> Self {
        Self {
            has_registry: self.seed.is_multiple_of(3),
            has_balancer: self.has_reassignments && self.seed % 5 < 3,
            ..self
        }
    }

    /// Adds what lets shards share work and disk space, for some seeds of any mode. As with [`Self::with_services`], the known seeds stay valid.
    #[must_use]
    pub fn with_shared_work(self) -> Self {
        Self {
            has_shared_wal: self.seed % 11 < 5,
            has_handovers: self.seed % 13 < 9,
            has_scheduler: self.seed % 17 < 9,
            has_wal_floor: self.seed % 19 < 14,
            ..self
        }
    }

    /// Returns a mixed plan with write caching in which any set of nodes may lose power. Most seeds use three
    /// nodes, and some use one.
    #[must_use]
    pub fn with_lossy_caching(seed: u64) -> Self {
        let mixed = Self::mixed(seed, if seed % 5 == 4 { 1 } else { 3 });
        // Disable groups and ACLs, which would only make the run longer.
        let reduced_plan = Self {
            groups: false,
            has_streams_group: false,
            has_classic_members: false,
            acls: false,
            ..mixed
        };
        Self {
            caching: Some(Caching::Lossy),
            power_cuts: true,
            has_mirror_topics: false,
            operations: 400,
            ..reduced_plan
        }
    }

    /// Returns a mixed plan with tiered storage. Most seeds use three nodes and a store with faults, and some
    /// have an incident or lossy power cuts.
    #[must_use]
    pub fn with_tiering(seed: u64) -> Self {
        let mixed = match seed % 16 {
            12 => Self::with_incident(seed, Incident::FullDisks),
            13 => Self::with_incident(seed, Incident::Restore),
            14 => Self::with_lossy_caching(seed),
            _ => Self::mixed(seed, if seed % 5 < 2 { 1 } else { 3 }),
        };
        // Disable ACLs, which would only make the run longer.
        Self { has_tiered_storage: true, store_faults: !seed.is_multiple_of(7), acls: false, ..mixed }
    }

    /// Returns a plan with an operator's mistake, on three nodes or on one.
    #[must_use]
    pub fn with_mistake(seed: u64, incident: Incident) -> Self {
        let nodes = if incident == Incident::AbandonedHistory || seed.is_multiple_of(3) { 1 } else { 3 };
        let plan = Self {
            nodes,
            operations: 800,
            acls: false,
            clock_jumps: false,
            ..Self::with_incident(seed, incident)
        };
        let is_in_store = matches!(incident, Incident::TakeOver | Incident::AbandonedHistory);
        Self {
            has_tiered_storage: plan.has_tiered_storage || is_in_store,
            store_faults: plan.store_faults && !is_in_store,
            ..plan
        }
    }

    /// Returns a plan of the liveness mode, with features selected by the seed.
    #[must_use]
    pub fn with_lasting_fault(seed: u64, fault: LastingFault) -> Self {
        let plan = Self::with_incident(seed, Incident::Restore);
        Self {
            incident: None,
            lasting_fault: Some(fault),
            // A direct write to a missing file stops the node.
            direct_writes: plan.direct_writes && fault != LastingFault::LostDirectories,
            // Congestion must be the only reason for a change of leader.
            has_leader_rebalance: plan.has_leader_rebalance && fault != LastingFault::Congestion,
            operations: 900,
            acls: false,
            clock_jumps: false,
            small_limits: false,
            ..plan
        }
    }

    /// Returns a three-node plan with features selected by the seed and `incident` as its only fault.
    #[must_use]
    pub fn with_incident(seed: u64, incident: Incident) -> Self {
        Self {
            incident: Some(incident),
            has_disk_reserve: true,
            operations: 1_600,
            nodes: 3,
            joining_nodes: 0,
            has_reassignments: false,
            crashes: 0,
            disk_faults: false,
            network_partitions: false,
            has_disk_wipes: false,
            bit_rot: false,
            has_mirror_topics: false,
            ..Self::mixed(seed, 3)
        }
    }
}

/// Number of runs in which each feature occurred together with each fault.
#[derive(Debug, Default)]
pub struct FeatureFaultCoverage(BTreeMap<(&'static str, &'static str), u64>);

impl FeatureFaultCoverage {
    /// Counts a run. Returns the number of pairs that occurred in it for the first time.
    pub fn add(&mut self, report: &Report) -> usize {
        let occurred = |name: &&str| report.counts.get(name).is_some_and(|count| *count > 0);
        let before = self.0.len();
        for (feature, _) in FEATURES.iter().filter(|(_, count)| occurred(count)) {
            for (fault, _) in FAULTS.iter().filter(|(_, counts)| counts.iter().any(occurred)) {
                *self.0.entry((feature, fault)).or_default() += 1;
            }
        }
        self.0.len() - before
    }

    /// Returns the pairs that occurred in no run.
    #[must_use]
    pub fn missing(&self) -> Vec<(&'static str, &'static str)> {
        let all = FEATURES.iter().flat_map(|(feature, _)| FAULTS.iter().map(|(fault, _)| (*feature, *fault)));
        all.filter(|pair| !self.0.contains_key(pair)).collect()
    }

    /// Returns the pair that occurred in the fewest runs, with that number of runs.
    #[must_use]
    pub fn rarest(&self) -> Option<((&'static str, &'static str), u64)> {
        self.0.iter().map(|(pair, runs)| (*pair, *runs)).min_by_key(|(_, runs)| *runs)
    }
}
