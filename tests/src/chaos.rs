//! Injects faults into a cluster under load, one at a time. Kills, pauses and network faults alternate, and
//! each fault affects either a random node or the leader.
//!
//! The order of fault kinds is fixed. All other choices are derived from one seed, which is printed. The
//! faults of a run can therefore be reproduced, although their exact timing cannot. After each fault the
//! cluster is healed and must acknowledge records again.

use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::cluster::{Cluster, FORMATION_TIMEOUT};
use crate::workload::Load;

/// Time between the starts of two faults.
pub const FAULT_INTERVAL: Duration = Duration::from_secs(10);
/// Time within which records must be acknowledged again while one of three nodes is faulty.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of acknowledged records that counts as progress. It is larger than the number of records that can
/// be in flight.
const PROGRESS_RECORDS: u64 = 20;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL, followed by a restart a few seconds later.
    Kill,
    /// SIGSTOP, followed by SIGCONT a few seconds later.
    Pause,
    /// All traffic between a node and its peers is blocked.
    Isolate,
    /// A node's outgoing peer traffic is blocked.
    BlockOutgoing,
    /// A node's incoming peer traffic is blocked.
    BlockIncoming,
    /// Traffic between two nodes is blocked, but both can reach the third.
    PartialPartition,
    /// Traffic between two nodes is delayed.
    Delay,
}

/// The order of faults. Each round has a kill, a pause and a network fault, whose kind changes from round to
/// round. The seed chooses the first round, so that short runs reach every kind.
const FAULT_ORDER: [Fault; 15] = [
    Fault::Kill,
    Fault::Pause,
    Fault::Isolate,
    Fault::Kill,
    Fault::Pause,
    Fault::BlockOutgoing,
    Fault::Kill,
    Fault::Pause,
    Fault::BlockIncoming,
    Fault::Kill,
    Fault::Pause,
    Fault::PartialPartition,
    Fault::Kill,
    Fault::Pause,
    Fault::Delay,
];

const FAULTS_PER_ROUND: usize = 3;

/// The record of one injected fault.
#[derive(Debug, Clone)]
pub struct InjectedFault {
    /// The kind of fault.
    pub fault: Fault,
    /// The affected node.
    pub node: i32,
    /// Whether the node led the watched partition.
    pub was_leader: bool,
    /// Time of the injection, measured with the same clock as the events in the load's history.
    pub injected_at: Duration,
    /// Time until records were acknowledged again.
    pub recovery_time: Duration,
}

/// A fault injector.
#[derive(Debug)]
pub struct FaultInjector {
    rng: SmallRng,
    count: usize,
    /// The partition whose leader is the target of some faults.
    target_partition: (String, i32),
}

impl FaultInjector {
    /// Creates a fault injector from `seed`.
    #[must_use]
    pub fn new(seed: u64, topic: &str, partition: i32) -> Self {
        Self {
            rng: SmallRng::seed_from_u64(seed),
            count: (seed % FAULT_ORDER.len() as u64) as usize * FAULTS_PER_ROUND,
            target_partition: (topic.to_string(), partition),
        }
    }

    /// Injects faults under `load` until `duration` has elapsed, and at least one round. The last fault is always completed.
    pub fn run(&mut self, cluster: &mut Cluster, load: &Load, duration: Duration) -> Vec<InjectedFault> {
        let (started, mut injected) = (Instant::now(), Vec::new());
        while started.elapsed() < duration || injected.len() < FAULTS_PER_ROUND {
            let began = Instant::now();
            injected.push(self.inject(cluster, load));
            std::thread::sleep(FAULT_INTERVAL.saturating_sub(began.elapsed()));
        }
        injected
    }

    /// Injects one fault, heals it, and waits until all nodes are healthy again.
    fn inject(&mut self, cluster: &mut Cluster, load: &Load) -> InjectedFault {
        let fault = FAULT_ORDER[self.count % FAULT_ORDER.len()];
        self.count += 1;
        let leader = cluster.leader(&self.target_partition.0, self.target_partition.1);
        let ids = cluster.ids();
        let node = if self.rng.random_bool(0.5) {
            leader
        } else {
            *ids.choose(&mut self.rng).expect("a cluster has nodes")
        };
        let fault_duration = Duration::from_millis(self.rng.random_range(1000..4000));
        let injected_at = load.now();
        self.start_fault(cluster, fault, node, &ids);
        let what = format!("{fault:?} of node {node}");
        let recovery_time = load.wait_progress(&what, PROGRESS_RECORDS, PROGRESS_TIMEOUT);
        std::thread::sleep(fault_duration.saturating_sub(recovery_time));
        heal_fault(cluster, fault, node);
        cluster.wait_formed(FORMATION_TIMEOUT);
        cluster.wait_in_sync(&self.target_partition.0, FORMATION_TIMEOUT);
        load.wait_progress(&format!("after {what}"), PROGRESS_RECORDS, PROGRESS_TIMEOUT);
        InjectedFault { fault, node, was_leader: node == leader, injected_at, recovery_time }
    }

    fn start_fault(&mut self, cluster: &mut Cluster, fault: Fault, node: i32, ids: &[i32]) {
        let others: Vec<i32> = ids.iter().copied().filter(|id| *id != node).collect();
        let other = *others.choose(&mut self.rng).expect("a cluster has other nodes");
        match fault {
            Fault::Kill => cluster.kill(node),
            Fault::Pause => cluster.pause(node),
            Fault::Isolate => cluster.network_faults().isolate(node, &others),
            Fault::BlockOutgoing => {
                others.iter().for_each(|to| cluster.network_faults().block_one_way(node, *to))
            }
            Fault::BlockIncoming => {
                others.iter().for_each(|from| cluster.network_faults().block_one_way(*from, node))
            }
            Fault::PartialPartition => cluster.network_faults().block_between(node, other),
            Fault::Delay => {
                let delay = Duration::from_millis(self.rng.random_range(20..200));
                cluster.network_faults().delay_between(node, other, delay);
            }
        }
    }
}

fn heal_fault(cluster: &mut Cluster, fault: Fault, node: i32) {
    match fault {
        Fault::Kill => cluster.spawn(node),
        Fault::Pause => cluster.resume(node),
        _ => cluster.network_faults().heal(),
    }
}
