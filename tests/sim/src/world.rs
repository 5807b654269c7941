//! One simulation run: the nodes, their clients and the injected faults, from a seed to a result.
//!
//! ```text
//! operations and faults ──▶ settle (no faults, all requests complete) ──▶ probe (every partition accepts a record)
//!   ──▶ read everything ──▶ power cut ──▶ read everything again
//! ```

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use chronik_core_shard::TieringLimits;
use chronik_core_shard::message::Reply;
use chronik_wal::disk::SimDisk;
use chronik_wal::planted::{InternalBug, plant};
use chronik_wal::tiered::Directory;
use chronik_wal::types::RaftGroupId;
use rand::rngs::SmallRng;
use rand::{Rng, RngCore, SeedableRng};

use super::checks::caching::CachingHistory;
use super::checks::model::Model;
use super::checks::replicas::ReplicaObserver;
use super::checks::steady::HealthyPeriod;
use super::checks::tiered::{TieredHistory, small_tiering_limits};
use super::checks::transactions::Readers;
use super::clients::acls::Permissions;
use super::clients::consumers::Consumers;
use super::clients::mirrors::Mirrors;
use super::clients::records::TopicPartition;
use super::clients::share_consumers::ShareConsumers;
use super::clients::txn_producers::TxnProducers;
use super::clients::{Clients, InFlightRequest};
use super::faults::ActiveFaults;
use super::faults::congestion::Congestion;
use super::faults::incidents::{Incident, IncidentProgress, RESERVE_BYTES};
use super::network::{NetEvent, Network};
use super::node::{Node, NodeEvent, NodeOutput};
use super::queue::Queue;
use super::setup::{PlantedBug, RunPlan, adjust_sizes_for_direct_writes, random_sizes, set_small_limits};
use super::store::{Store, StoreCall};

/// Maximum number of steps. A run that takes more fails.
const STEPS_MAX: u64 = 4_000_000;

/// Latest time at which a joining node is started.
const JOIN_TIME_US_MAX: u64 = 12_000_000;

/// The statistics of a successful run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// Number of simulation steps.
    pub steps: u64,
    /// A hash of everything that happened, in order.
    pub trace_hash: u64,
    /// Number of write operations on all disks.
    pub disk_steps: u64,
    /// Number of acknowledged records.
    pub acknowledged: u64,
    /// Virtual time, in milliseconds.
    pub virtual_ms: u64,
    /// Event counters, by name.
    pub counts: BTreeMap<&'static str, u64>,
}

/// Names of the counters that count faults.
const FAULT_COUNTERS: [&str; 25] = [
    "at the last write of the start",
    "bit rot",
    "clean stop",
    "clock jump",
    "congestion",
    "crash at a write",
    "crash in or after a start",
    "cut off",
    "disk restored",
    "disk wiped",
    "disks stalled",
    "full disk",
    "killed",
    "links broken",
    "nobody is heard",
    "one way cut",
    "power cut",
    "power cut, torn",
    "process killed",
    "process paused",
    "scripted crash",
    "slow disk",
    "sync error",
    "two apart",
    "write error",
];

impl Report {
    /// Returns the number of faults that occurred.
    #[must_use]
    pub fn faults(&self) -> u64 {
        FAULT_COUNTERS.iter().filter_map(|name| self.counts.get(name)).sum()
    }
}

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Clients run a random workload while faults are injected.
    Work,
    /// Faults have stopped, and every request must get a response.
    Converge,
    /// Every partition must accept a record.
    Probe,
    /// All data is read. The value is the number of the read pass.
    Read(u32),
    /// Clients are idle, and the nodes must stop exchanging Raft messages.
    Quiesce,
    /// The run is over.
    Done,
}

/// A scheduled event outside the nodes.
pub enum WorldEvent {
    /// The clients run one step.
    ClientsStep,
    /// A response reaches a client. It carries the Raft groups that had a newer leader on another node when
    /// it was sent, each with the time of that leader change.
    Reply(u64, Reply, Vec<(RaftGroupId, u64)>),
    /// A fault may start or end.
    FaultStep,
    /// Some of these nodes are killed or lose power at once.
    CrashNodes(Vec<usize>),
    /// A node is started.
    Start(usize),
    /// A paused process resumes.
    Resume(usize),
    /// The network heals, unless a newer network partition has started.
    Heal(u64),
    /// The shards learn that the network is congested.
    ReportCongestion,
    /// The operator undoes a mistake.
    UndoMistake,
    /// A network event.
    Network(NetEvent),
    /// A request reaches the object store.
    Store(StoreCall),
}

/// The complete state of one simulation run.
pub struct World {
    pub(crate) plan: RunPlan,
    pub(crate) rng: SmallRng,
    pub(crate) queue: Queue<WorldEvent>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) observer: ReplicaObserver,
    pub(crate) model: Model,
    pub(crate) clients: Clients,
    pub(crate) active_faults: ActiveFaults,
    pub(crate) congestion: Congestion,
    pub(crate) incident: IncidentProgress,
    pub(crate) mistake: super::faults::mistakes::OperatorMistake,
    pub(crate) liveness: super::faults::liveness::Liveness,
    pub(crate) large: super::large::LargeRun,
    pub(crate) caching_history: CachingHistory,
    pub(crate) txn_producers: TxnProducers,
    pub(crate) readers: Readers,
    pub(crate) permissions: Permissions,
    pub(crate) consumers: Consumers,
    pub(crate) share_consumers: ShareConsumers,
    pub(crate) mirrors: Mirrors,
    pub(crate) balancers: super::clients::balancer::Balancers,
    pub(crate) registry: super::clients::registry::Registry,
    pub(crate) store: Store,
    pub(crate) tiered_histories: BTreeMap<Directory, TieredHistory>,
    pub(crate) deleted_topics: super::checks::restore::DeletedTopics,
    pub(crate) tiering_limits: Option<TieringLimits>,
    /// The healthy period of each node.
    pub(crate) healthy_periods: Vec<HealthyPeriod>,
    pub(crate) pending_requests: BTreeMap<u64, InFlightRequest>,
    pub(crate) phase: Phase,
    pub(crate) report: Report,
    pub(crate) tail_bytes_max: u64,
    /// The offset after the last fetch of each partition.
    pub(crate) next_fetch_offsets: BTreeMap<TopicPartition, i64>,
    /// Whether the description of an unsettled cluster lists every replica, which is slow.
    pub(crate) lists_all_replicas: bool,
}

/// Runs a plan to its end.
///
/// # Errors
/// Describes the violation, with the seed and the virtual time.
pub fn run(plan: &RunPlan) -> Result<Report, String> {
    let seed = plan.seed;
    let bug = match plan.planted_bug {
        Some(PlantedBug::InBroker(bug)) => Some(bug),
        _ => None,
    };
    plant(bug);
    chronik_wal::disk::ignore_claims_of_other_threads();
    if let Some(PlantedBug::Internal(bug)) = plan.planted_bug {
        InternalBug::plant(Some(bug));
    }
    let outcome = catch_unwind(AssertUnwindSafe(|| World::new(plan.clone()).run()));
    plant(None);
    InternalBug::plant(None);
    match outcome {
        Ok(outcome) => outcome.map_err(|reason| format!("seed {seed}: {reason}")),
        Err(panic) => Err(format!("seed {seed}: panic: {}", chronik_tests::panic_text(&*panic))),
    }
}

impl World {
    fn new(plan: RunPlan) -> Self {
        let mut rng = SmallRng::seed_from_u64(plan.seed);
        let (mut wal, mut limits) = random_sizes(&mut rng);
        if plan.direct_writes {
            adjust_sizes_for_direct_writes(&mut rng, &mut wal, &mut limits);
        }
        if plan.has_segment_pool {
            limits.segment_pool.bytes_max = 1 << 20;
        }
        if plan.has_read_ahead {
            limits.read_ahead_from_bytes = 1;
        }
        if plan.small_limits {
            set_small_limits(&mut rng, &mut limits);
        }
        if plan.has_disk_reserve {
            limits.recovery_bytes_max = limits.tail_bytes_max / 8;
            limits.disk_reserve_bytes =
                if plan.incident == Some(Incident::FullDisks) { RESERVE_BYTES } else { 256 << 10 };
            (wal.first_segment_bytes, wal.busy_bytes) = (32 << 10, 64 << rng.random_range(10..16));
            if plan.has_wal_floor && plan.incident == Some(Incident::FullDisks) {
                // As on a node with many shards, the growing WALs could take the whole reserve.
                (wal.segment_bytes, wal.wal_max_bytes) = (RESERVE_BYTES, 6 * RESERVE_BYTES);
            }
        }
        if plan.caching.is_some() {
            wal.cache_bytes = 4096 << rng.random_range(1..5);
        }
        limits.tiering = plan.has_tiered_storage.then(|| small_tiering_limits(&mut rng));
        let tail_bytes_max = limits.tail_bytes_max;
        let node = |number| {
            let disk = SimDisk::new(rng.next_u64());
            Node::new(number, disk, wal.clone(), limits.clone(), &plan)
        };
        let nodes = (0..plan.nodes).map(node).collect();
        let network = Network::new(plan.has_message_reordering);
        let report = Report { seed: plan.seed, ..Report::default() };
        Self {
            clients: Clients::new(&mut rng, &plan),
            active_faults: ActiveFaults::new(&plan, &mut rng),
            congestion: Congestion::new(plan.seed),
            incident: IncidentProgress::default(),
            mistake: Default::default(),
            liveness: Default::default(),
            large: super::large::LargeRun::new(&plan),
            caching_history: CachingHistory::default(),
            txn_producers: TxnProducers::default(),
            readers: Readers::default(),
            permissions: Permissions::default(),
            consumers: Consumers::default(),
            share_consumers: ShareConsumers::default(),
            mirrors: Mirrors::default(),
            balancers: Default::default(),
            registry: Default::default(),
            store: Store::default(),
            tiered_histories: BTreeMap::new(),
            deleted_topics: BTreeMap::new(),
            tiering_limits: limits.tiering,
            healthy_periods: vec![HealthyPeriod::default(); plan.nodes],
            queue: Queue::new(),
            nodes,
            network,
            observer: ReplicaObserver::default(),
            model: Model::default(),
            pending_requests: BTreeMap::new(),
            next_fetch_offsets: BTreeMap::new(),
            phase: if plan.is_large { Phase::Converge } else { Phase::Work },
            plan,
            rng,
            report,
            tail_bytes_max,
            lists_all_replicas: false,
        }
    }

    fn run(mut self) -> Result<Report, String> {
        self.prepare_first_start();
        for node in 0..self.plan.initial_nodes() {
            self.queue.schedule_after(0, WorldEvent::Start(node));
        }
        for node in self.plan.initial_nodes()..self.plan.nodes {
            let join_time_us = self.rng.random_range(500_000..JOIN_TIME_US_MAX);
            self.queue.schedule_after(join_time_us, WorldEvent::Start(node));
        }
        self.queue.schedule_after(1_000, WorldEvent::ClientsStep);
        self.queue.schedule_after(5_000, WorldEvent::FaultStep);
        while self.phase != Phase::Done {
            self.report.steps += 1;
            if self.report.steps > STEPS_MAX * (self.plan.nodes as u64).div_ceil(9).pow(2) {
                return Err(self.failure_message("the run exceeded its maximum number of steps"));
            }
            if let Err(reason) = self.step() {
                return Err(self.failure_message(&reason));
            }
        }
        self.resolve_early_acks(true).map_err(|reason| self.failure_message(&reason))?;
        self.check_tiering_is_complete()
            .and_then(|()| self.check_final_store())
            .map_err(|reason| self.failure_message(&reason))?;
        self.report.disk_steps += self.nodes.iter().map(|node| node.disk.steps()).sum::<u64>();
        let sum = |count: fn(&Node) -> u64| self.nodes.iter().map(count).sum::<u64>();
        let counts = [
            ("batches placed", sum(|node| node.direct_writes)),
            ("batches handed over", sum(|node| node.handovers)),
            ("waits for the scheduler", sum(|node| node.scheduler_waits)),
            ("shared WAL writes", sum(|node| node.shared_wal_writes)),
            ("bytes from the read cache", sum(|node| node.read_cache_hit_bytes)),
        ];
        self.report.counts.extend(counts.into_iter().filter(|(_, count)| *count > 0));
        (0..self.nodes.len())
            .try_for_each(|node| self.check_segments(node))
            .map_err(|reason| self.failure_message(&reason))?;
        let files = self.nodes.iter().flat_map(|node| node.disk.files());
        let snapshots =
            files.filter(|path| path.extension().is_some_and(|extension| extension == "snapshot"));
        let partitions = self.model.topics.values().flat_map(|topic| topic.partitions.values());
        let shortened =
            partitions.filter(|partition| partition.log_start > partition.requested_delete_offset);
        self.report.counts.extend([
            ("producer snapshot files", snapshots.count() as u64),
            ("partitions shortened by retention", shortened.count() as u64),
            ("summaries compared", self.nodes.iter().map(|node| node.summaries_compared).sum()),
            ("producer states compared", self.observer.states_compared),
            ("producer states without a full history", self.observer.states_skipped),
        ]);
        self.report.virtual_ms = self.now_us() / 1_000;
        self.report.acknowledged = self.model.acknowledged;
        Ok(self.report)
    }

    fn failure_message(&self, reason: &str) -> String {
        let (ms, steps, phase) = (self.now_us() / 1_000, self.report.steps, self.phase);
        format!("at {ms} ms, step {steps}, {phase:?}: {reason}; {:?}", self.report.counts)
    }

    /// The virtual time in microseconds.
    pub(crate) fn now_us(&self) -> u64 {
        self.queue.now_us()
    }

    fn step(&mut self) -> Result<(), String> {
        let next = self.nodes.iter().filter_map(|node| Some((node.next_event_us()?, node.number))).min();
        let world_event_us = self.queue.next_event_us().unwrap_or(u64::MAX);
        let (time_us, node) = match next {
            Some((node_us, node)) if node_us <= world_event_us => (node_us, Some(node)),
            _ => (world_event_us, None),
        };
        if time_us == u64::MAX {
            return Err("no events are left in any queue".into());
        }
        self.queue.set_now(time_us);
        self.nodes.iter_mut().for_each(|node| node.queue.set_now(time_us));
        if let Some(node) = node {
            self.trace(time_us ^ node as u64);
            let step = self.nodes[node].queue.pop();
            return step.map_or(Ok(()), |step| self.node_step(node, step));
        }
        self.trace(time_us ^ 0x5555);
        match self.queue.pop() {
            Some(WorldEvent::ClientsStep) if self.plan.is_large => self.large_step(),
            Some(WorldEvent::Reply(id, reply, _)) if self.plan.is_large => self.on_large_response(id, &reply),
            Some(WorldEvent::ClientsStep) => self.clients_step(),
            Some(WorldEvent::Reply(id, reply, superseded_groups)) => {
                self.on_response(id, reply, &superseded_groups)
            }
            Some(WorldEvent::FaultStep) => self.fault_step(),
            Some(WorldEvent::CrashNodes(nodes)) => self.crash_nodes(&nodes),
            Some(WorldEvent::Start(node)) => self.start_node(node),
            Some(WorldEvent::Resume(node)) => {
                self.resume(node);
                Ok(())
            }
            Some(WorldEvent::Heal(network_partition_id)) => {
                self.heal_network_partition(network_partition_id);
                Ok(())
            }
            Some(WorldEvent::Network(event)) => {
                self.network_step(event);
                Ok(())
            }
            Some(WorldEvent::ReportCongestion) => {
                self.report_congestion();
                Ok(())
            }
            Some(WorldEvent::UndoMistake) => {
                self.undo_mistake();
                Ok(())
            }
            Some(WorldEvent::Store(call)) => self.store_step(call),
            None => Ok(()),
        }
    }

    fn node_step(&mut self, node: usize, event: NodeEvent) -> Result<(), String> {
        let mut node_outputs = Vec::new();
        let stepped_shard = match &event {
            NodeEvent::RunShard(shard, _) => Some(*shard),
            _ => None,
        };
        self.nodes[node].step(event, &mut self.rng, &mut node_outputs);
        self.note_recoveries(node)?;
        if let Some(sim_shard) = stepped_shard.and_then(|shard| self.nodes[node].shards.get(shard)) {
            let disk = self.nodes[node].disk_replacements;
            self.observer.observe(node, disk, &sim_shard.shard, self.queue.now_us())?;
            self.resolve_early_acks(false)?;
        }
        stepped_shard.map_or(Ok(()), |shard| self.check_tiered(node, shard))?;
        self.check_destroyed_batches(node)?;
        for output in node_outputs {
            match output {
                NodeOutput::Reply(id, reply) => {
                    self.check_and_record_early_ack(node, id, &reply)?;
                    self.send_response(node, id, reply);
                }
                NodeOutput::Peer(shard, out) => {
                    self.redeliver_old_cache_reports(node, &out);
                    self.send_peer(node, shard, out);
                }
                NodeOutput::Store(shard, id, request) => self.call_store(node, shard, id, request),
                NodeOutput::SchemaCheck(shard, check) => self.check_schema_ids(node, shard, check),
                NodeOutput::Authorize(user_request) => self.authorize_request(node, user_request)?,
                NodeOutput::Exited(reason) => return self.on_node_crashed(node, &reason),
            }
        }
        stepped_shard.into_iter().for_each(|shard| self.produce_after_membership_changes(node, shard));
        // Allow some slack, for two reasons. The batches of one Produce request may exceed the limit when
        // nothing else is in memory, and the broker's own writes do not reserve memory.
        let slack = if self.plan.direct_writes { 192 << 10 } else { 64 << 10 };
        let bytes = self.nodes[node].tail_bytes() as u64;
        let bound = self.tail_bytes_max;
        if bytes > bound + slack {
            return Err(format!("{bytes} bytes of entries are in memory, but the limit is {bound}"));
        }
        if self.nodes[node].has_stopped() {
            return self.on_node_stopped(node);
        }
        Ok(())
    }

    fn send_response(&mut self, node: usize, id: u64, reply: Reply) {
        let superseded_groups = match self.pending_requests.get(&id) {
            Some(pending) => self.superseded_groups(node, &pending.groups),
            None => Vec::new(),
        };
        match self.plan.planted_bug {
            Some(PlantedBug::ResponseLost) if id.is_multiple_of(97) => return,
            Some(PlantedBug::ResponseDuplicated) if id.is_multiple_of(97) => {
                if let Reply::Produce(outcomes) = &reply {
                    let duplicate = Reply::Produce(outcomes.clone());
                    self.queue
                        .schedule_after(900, WorldEvent::Reply(id, duplicate, superseded_groups.clone()));
                }
            }
            _ => {}
        }
        let delay_us = self.rng.random_range(10..400);
        self.queue.schedule_after(delay_us, WorldEvent::Reply(id, reply, superseded_groups));
    }

    /// Returns the Raft groups among `groups` that another node leads in a newer term, each with the time of
    /// that leader change.
    fn superseded_groups(&self, node: usize, groups: &[RaftGroupId]) -> Vec<(RaftGroupId, u64)> {
        let since = |group: &RaftGroupId| Some((*group, self.observer.superseded_since(node, *group)?));
        groups.iter().filter_map(since).collect()
    }

    /// Mixes a value into the hash of the run.
    pub(crate) fn trace(&mut self, value: u64) {
        let mixed = (self.report.trace_hash ^ value).wrapping_mul(0x0000_0100_0000_01b3);
        self.report.trace_hash = mixed.rotate_left(23);
    }

    /// Increments the event counter `counter_name`.
    pub(crate) fn count(&mut self, counter_name: &'static str) {
        *self.report.counts.entry(counter_name).or_insert(0) += 1;
    }
}
