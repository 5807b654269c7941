//! A simulated node: its real shards, with stand-ins for each shard's pump (the event loop that drives the
//! shard), WAL task and helper threads.
//!
//! Everything runs on one thread in virtual time, with the same ordering guarantees as the real runtime:
//!
//! - A shard's mailbox delivers the messages of each sender in order.
//! - A shard has one WAL write in flight at a time.
//! - Helper threads start the jobs of one class in order, but finish them in any order.
//!
//! The seed determines all other ordering.

mod scheduler;
mod shared_wal;
mod wal_task;

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_core::node::data::{DataSetup, open_shards, reshard_if_needed};
use chronik_core::node::outdated;
use chronik_core_metadata::freshness::Freshness;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_metadata::state::{Broker, Change};
use chronik_core_shard::message::{Call, PeerMessage, PeerOut, Reply, Request};
use chronik_core_shard::{Event, Job, JobId, Now, Outputs, Shard, ShardLimits};
use chronik_wal::disk::{Disk, SimDisk};
use chronik_wal::identity::{Identity, shard_of};
use chronik_wal::partition::JobClass;
use chronik_wal::shard_wal::{WalConfig, WalWrite};
use chronik_wal::tiered::StoreRequest;
use chronik_wal::types::{NodeId, ShardId};
use chronik_wal_scheduler::Grant;
use rand::rngs::SmallRng;
use rand::{Rng, RngCore};
use uuid::Uuid;

use self::scheduler::Scheduler;
use self::shared_wal::SharedWal;
use super::authentication::NodeAuth;
use super::checks::caching::FLUSH_MS;
use super::checks::last_copy::DestroyedBatches;
use super::clients::acls::UserRequest;
use super::clients::consumers::try_heartbeat_fast_path;
use super::clients::idle_consumer::IdleConsumer;
use super::disk::NodeDisk;
use super::queue::Queue;
use super::setup::{
    DATA_DIR, PlantedBug, RunPlan, WALL_START_MS, data_setup, endpoint, node_id, node_number,
};

/// Exit message of a node that cannot store the cluster ID.
pub const CLUSTER_ID_STORE_FAILED: &str = "noting the cluster's id";

/// Exit message of a node that has detected that its data directory is an outdated copy.
pub const OUTDATED_DATA_DIRECTORY: &str = "outdated data directory";

/// Interval at which an operation checks whether its disk still hangs.
const HUNG_RETRY_US: u64 = 500_000;

/// Maximum time before an idle shard checks its timers, as in the pump.
const IDLE_WAIT_MS: u64 = 1_000;

/// A WAL segment of this length is longer than any entry needs.
const LONG_SEGMENT_BYTES: u64 = 96 << 10;

/// Lowest mailbox sender ID that denotes a peer connection. Lower IDs denote shards.
const FIRST_PEER_SENDER_ID: usize = 1 << 16;

/// An event inside a node.
pub enum NodeEvent {
    /// A message or completion reaches a shard's inbox.
    DeliverToShard(usize, Event),
    /// A shard handles the events in its inbox and runs one shard step.
    RunShard(usize, u64),
    /// The device performs one WAL write.
    WalWrite(usize, WalWrite),
    /// The thread of the shared WAL writes what the shards have queued.
    SharedWalWrite,
    /// A helper thread runs a job.
    RunJob(usize, JobId, Job),
    /// The scheduler gets a permit back, or a pause has ended.
    AdmitJobs(Option<Grant>),
    /// A helper thread is free again.
    HelperFree(usize, JobClass),
    /// A user's request is read from its connection.
    ReadUserRequest(UserRequest),
}

/// An output of a node to the rest of the simulation.
pub enum NodeOutput {
    /// A response to a client.
    Reply(u64, Reply),
    /// A message from this shard to another node.
    Peer(usize, PeerOut),
    /// A request from this shard to the object store.
    Store(usize, JobId, StoreRequest),
    /// A batch from this shard for the schema registry.
    SchemaCheck(usize, chronik_core_shard::partition::schema_ids::SchemaCheck),
    /// A user's request needs authorization.
    Authorize(UserRequest),
    /// The process exits, with the given reason.
    Exited(String),
}

/// A shard with its simulated runtime.
pub struct SimShard {
    /// The shard itself.
    pub shard: Shard,
    /// Size in bytes of the entries that recovery found in the WAL and that were not known to be committed.
    /// These entries stay in memory regardless of the memory budget.
    recovered_bytes: usize,
    inbox: VecDeque<Event>,
    /// The events that overtake the inbox while steps take time.
    urgent_events: Vec<Event>,
    busy_until_us: u64,
    /// Time and number of the next scheduled shard step.
    scheduled_step: Option<(u64, u64)>,
    jobs: VecDeque<(JobId, Job)>,
    /// Number of busy helper threads.
    running_jobs: BTreeMap<JobClass, usize>,
    consumer: Option<IdleConsumer>,
}

/// The node, running or down.
pub struct Node {
    /// Index of the node in the run.
    pub number: usize,
    /// The node's disk.
    pub disk: SimDisk,
    /// The node's scheduled events.
    pub queue: Queue<NodeEvent>,
    /// Whether the process is paused. It handles no events while time advances.
    pub is_paused: bool,
    /// Time at which the process last resumed from a pause.
    pub resumed_us: u64,
    /// Wall clock skew, in milliseconds.
    pub clock_skew_ms: i64,
    /// ID of the data directory.
    pub directory_id: [u8; 16],
    /// Number of times the disk has been replaced with an empty one.
    pub disk_replacements: u64,
    /// The latest published metadata. It is kept while the node is down.
    pub snapshot: Option<Arc<Snapshot>>,
    /// Number of times the node has been started.
    pub start_count: u64,
    /// Number of batches written directly to their partition files.
    pub direct_writes: u64,
    /// Number of WAL writes that the shared WAL has made durable.
    pub shared_wal_writes: u64,
    /// Bytes that the node's ended processes have read from their read caches.
    pub read_cache_hit_bytes: u64,
    /// Number of times that a job has waited for the scheduler.
    pub scheduler_waits: u64,
    /// The least free space that a new long WAL segment has left.
    pub free_bytes_after_wal_growth: u64,
    /// When a shard last had memory that partitions without a quorum pin.
    pub pinned_memory_at_us: Option<u64>,
    has_wal_floor: bool,
    has_scheduler: bool,
    scheduler: Option<Scheduler>,
    has_shared_wal: bool,
    shared_wal: Option<SharedWal>,
    /// Number of times that a fetch summary was compared with its partition.
    pub summaries_compared: u64,
    rack: Option<&'static str>,
    has_idle_consumer: bool,
    has_handovers: bool,
    /// Number of times that a consumer has taken its records from marks.
    pub handovers: u64,
    /// Current maximum latency of a device write or a job, in microseconds.
    pub delay_us_max: u64,
    /// No WAL write completes before this time.
    pub stalled_until_us: u64,
    /// Whether WAL writes do not complete.
    pub is_wal_hung: bool,
    /// Whether jobs on partition files do not complete.
    pub are_files_hung: bool,
    /// Additional duration of each WAL write, in microseconds.
    pub slow_write_us: u64,
    /// Duration of a shard step, in microseconds. If it is not 0, events queue up.
    pub step_duration_us: u64,
    reports_inbox: bool,
    is_scrub_enabled: bool,
    /// A directory whose files the node may not write.
    pub unwritable_directory: Option<PathBuf>,
    /// The batches that the node has destroyed since the last check.
    pub destroyed_batches: DestroyedBatches,
    has_write_caching: bool,
    wal_config: WalConfig,
    limits: ShardLimits,
    planted_bug: Option<PlantedBug>,
    /// The node's shards. Empty while the node is down.
    pub shards: Vec<SimShard>,
    /// Number of nodes that initially form the cluster.
    initial_nodes: usize,
    /// Whether the node authenticates and authorizes its clients.
    has_authorizer: bool,
    has_groups: bool,
    is_leader_rebalance_enabled: bool,
    /// Authentication and authorization state of the running process.
    pub auth: Option<NodeAuth>,
    identity: Option<Identity>,
    /// Arrival time of the latest message per sender and receiving shard, which keeps messages in order.
    last_arrival_us: BTreeMap<(usize, usize), u64>,
    last_step_number: u64,
}

impl Node {
    /// Creates a node that has never been started.
    #[must_use]
    pub fn new(number: usize, disk: SimDisk, wal: WalConfig, limits: ShardLimits, plan: &RunPlan) -> Self {
        Self {
            number,
            disk,
            queue: Queue::new(),
            is_paused: false,
            resumed_us: 0,
            clock_skew_ms: 0,
            directory_id: [7 + number as u8; 16],
            disk_replacements: 0,
            snapshot: None,
            start_count: 0,
            direct_writes: 0,
            shared_wal_writes: 0,
            read_cache_hit_bytes: 0,
            has_shared_wal: plan.has_shared_wal,
            shared_wal: None,
            scheduler_waits: 0,
            free_bytes_after_wal_growth: u64::MAX,
            pinned_memory_at_us: None,
            has_wal_floor: plan.has_wal_floor,
            has_scheduler: plan.has_scheduler,
            scheduler: None,
            summaries_compared: 0,
            rack: plan.is_large.then(|| super::large::RACKS[number % super::large::RACKS.len()]),
            has_idle_consumer: plan.has_idle_consumers,
            has_handovers: plan.has_handovers,
            handovers: 0,
            delay_us_max: 400,
            stalled_until_us: 0,
            is_wal_hung: false,
            are_files_hung: false,
            slow_write_us: 0,
            step_duration_us: 0,
            reports_inbox: plan.lasting_fault.is_some(),
            is_scrub_enabled: plan.lasting_fault.is_some_and(|fault| {
                matches!(
                    fault,
                    super::LastingFault::Corruption
                        | super::LastingFault::CrashDuringRepair
                        | super::LastingFault::LostDirectories
                ) || plan.seed.is_multiple_of(5)
            }),
            unwritable_directory: None,
            destroyed_batches: DestroyedBatches::default(),
            has_write_caching: plan.caching.is_some(),
            wal_config: wal,
            limits,
            planted_bug: plan.planted_bug,
            shards: Vec::new(),
            // Further nodes join, because a formation exchanges the states of all founders with all others.
            initial_nodes: plan.initial_nodes().min(super::large::RACKS.len()),
            has_authorizer: plan.acls,
            has_groups: plan.groups,
            is_leader_rebalance_enabled: plan.has_leader_rebalance,
            auth: None,
            identity: None,
            last_arrival_us: BTreeMap::new(),
            last_step_number: 0,
        }
    }

    /// Whether the node is running.
    #[must_use]
    pub fn is_up(&self) -> bool {
        !self.shards.is_empty()
    }

    /// Returns the free space of the node's disk.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        self.disk.free_space(Path::new(DATA_DIR)).unwrap_or(u64::MAX)
    }

    /// Returns the node ID.
    #[must_use]
    pub fn id(&self) -> NodeId {
        node_id(self.number)
    }

    /// Returns the time of the node's next event, unless the node is paused.
    #[must_use]
    pub fn next_event_us(&self) -> Option<u64> {
        self.queue.next_event_us().filter(|_| !self.is_paused)
    }

    /// Returns the node's monotonic and wall clocks at a virtual time. Each machine's monotonic clock has its
    /// own origin.
    #[must_use]
    pub fn now(&self, now_us: u64) -> Now {
        let mono_ms = 1_000 + 7_777 * self.number as u64 + now_us / 1_000;
        Now { mono_ms, wall_ms: WALL_START_MS + self.clock_skew_ms + (now_us / 1_000) as i64 }
    }

    /// Starts the node with `shards` shards, using the same functions as the server. Any disk operation may
    /// fail.
    ///
    /// # Errors
    /// Returns the reason why the node failed to start.
    pub fn start(&mut self, shards: u16, rng: &mut SmallRng) -> Result<(), String> {
        assert!(self.shards.is_empty(), "the node is already running");
        self.start_count += 1;
        let disk = self.node_disk();
        let data = Path::new(DATA_DIR);
        let error_text = |error: &dyn std::fmt::Display| error.to_string();
        let identity = match Identity::load(&disk, data, self.id()).map_err(|error| error_text(&error))? {
            Some(identity) => identity,
            None => {
                let identity = Identity::new(self.id(), self.directory_id, shards);
                identity.store(&disk, data).map_err(|error| error_text(&error))?;
                identity
            }
        };
        let wall_ms = self.now(self.queue.now_us()).wall_ms;
        let nodes = self.initial_nodes;
        let freshness = Arc::new(Freshness::new(self.has_authorizer));
        self.auth = Some(NodeAuth::new(freshness.clone()));
        let setup =
            data_setup(self.number, nodes, &self.wal_config, &self.limits, shards, rng.next_u64(), wall_ms);
        let mut setup = DataSetup { recency: freshness, ..setup };
        setup.configs.extend(super::clients::share_consumers::configs().filter(|_| self.has_groups));
        setup
            .configs
            .insert("auto.leader.rebalance.enable".to_owned(), self.is_leader_rebalance_enabled.to_string());
        let scrub_rate = if self.is_scrub_enabled { "3000000" } else { "0" };
        setup.configs.insert("log.scrub.bytes.per.second".to_owned(), scrub_rate.to_owned());
        setup.configs.insert("log.scrub.interval.ms".to_owned(), "5000".to_owned());
        if self.has_write_caching {
            let configs = [
                ("log.write.caching", "true".to_owned()),
                ("log.flush.interval.ms", FLUSH_MS.to_string()),
                // Raise the throttle, because bursts of batches give a throttled replica more data to copy.
                ("leader.replication.throttled.rate", "1000000".to_owned()),
                ("follower.replication.throttled.rate", "800000".to_owned()),
            ];
            setup.configs.extend(configs.map(|(name, value)| (name.to_owned(), value)));
        }
        let identity = reshard_if_needed(&disk, &setup, identity).map_err(|error| error_text(&error))?;
        let own_registration =
            Broker { rack: self.rack.map(str::to_owned), ..registration(&identity, self.start_count) };
        let starts =
            open_shards(&disk, &setup, &identity, own_registration).map_err(|error| error_text(&error))?;
        let snapshot = starts[0].snapshot.clone();
        self.shared_wal = self
            .has_shared_wal
            .then(|| SharedWal::new(starts.iter().map(|start| start.seed.wal.clone()).collect()));
        self.scheduler = self.has_scheduler.then(|| Scheduler::new(self.queue.now_us()));
        let mut opened = Vec::new();
        for start in starts {
            opened.push(start.open(&disk).map_err(|error| error_text(&error))?);
        }
        self.identity = Some(identity);
        self.snapshot = Some(snapshot);
        for (number, mut shard) in opened.into_iter().enumerate() {
            if self.has_wal_floor {
                shard.set_initial_free_space(self.free_bytes());
                shard.set_wal_floor(self.limits.disk_reserve_bytes / 4, true);
            }
            let (inbox, jobs) = (VecDeque::new(), VecDeque::new());
            let recovered_bytes = shard.tail_bytes();
            let consumer = self
                .has_idle_consumer
                .then(|| IdleConsumer::new(self.start_count.is_multiple_of(2), self.has_handovers));
            self.shards.push(SimShard {
                shard,
                recovered_bytes,
                inbox,
                urgent_events: Vec::new(),
                busy_until_us: 0,
                scheduled_step: None,
                jobs,
                running_jobs: BTreeMap::new(),
                consumer,
            });
            self.schedule_step(number, self.queue.now_us());
        }
        Ok(())
    }

    /// Terminates the process and discards all its in-memory state.
    pub fn terminate(&mut self) {
        if let Some(shared_wal) = self.shared_wal.take().filter(|_| self.has_stopped()) {
            shared_wal.remove(&self.node_disk());
        }
        self.read_cache_hit_bytes +=
            self.shards.first().map_or(0, |first| first.shard.files().read_cache().hit_bytes());
        self.shards.clear();
        self.scheduler = None;
        self.auth = None;
        self.last_arrival_us.clear();
        self.queue.clear();
        self.is_paused = false;
    }

    /// Sends a client's request to its target shard. Requests on one connection stay in order.
    pub fn send_request(
        &mut self,
        connection: u64,
        to: ShardId,
        id: u64,
        request: Request,
        rng: &mut SmallRng,
    ) {
        let origin = (connection % self.shards.len() as u64) as usize;
        let call = Call { origin: ShardId(origin as u16), id };
        self.send_to_shard(origin, usize::from(to.0), Event::Request { call, request }, rng);
    }

    /// Queues a user's request for authorization as soon as the node runs.
    pub fn queue_user_request(&mut self, user_request: UserRequest) {
        self.queue.schedule_after(0, NodeEvent::ReadUserRequest(user_request));
    }

    /// Routes a message from another node, received on peer connection `link`, to its target shards.
    pub fn on_peer_message(&mut self, link: usize, from: NodeId, message: PeerMessage, rng: &mut SmallRng) {
        let shards = self.shards.len() as u16;
        if shards == 0 {
            return;
        }
        let mut parts: BTreeMap<u16, PeerMessage> = BTreeMap::new();
        match message {
            PeerMessage::Raft { group, .. }
            | PeerMessage::Compacted { group, .. }
            | PeerMessage::LogStart { group, .. }
            | PeerMessage::Repair { group, .. }
            | PeerMessage::Share { group, .. }
            | PeerMessage::Transaction { group, .. } => {
                parts.insert(shard_of(group, shards).0, message);
            }
            PeerMessage::DiskLow => parts.extend((0..shards).map(|shard| (shard, PeerMessage::DiskLow))),
            PeerMessage::Heartbeats(list) => {
                for (group, heartbeat) in list {
                    let part = parts.entry(shard_of(group, shards).0);
                    let part = part.or_insert_with(|| PeerMessage::Heartbeats(Vec::new()));
                    if let PeerMessage::Heartbeats(list) = part {
                        list.push((group, heartbeat));
                    }
                }
            }
            PeerMessage::Cached(reports) => {
                for report in reports {
                    let part = parts.entry(shard_of(report.group, shards).0);
                    if let PeerMessage::Cached(list) = part.or_insert_with(|| PeerMessage::Cached(Vec::new()))
                    {
                        list.push(report);
                    }
                }
            }
            PeerMessage::Leaders(_)
            | PeerMessage::Status(_)
            | PeerMessage::Ask { .. }
            | PeerMessage::Answer { .. } => {
                parts.insert(0, message);
            }
        }
        for (shard, message) in parts {
            self.send_to_shard(
                FIRST_PEER_SENDER_ID + link,
                usize::from(shard),
                Event::Peer { from, message },
                rng,
            );
        }
    }

    /// Notifies a shard of an event on one of its own peer connections.
    pub fn on_peer_connection_event(&mut self, shard: usize, link: usize, event: Event, rng: &mut SmallRng) {
        if shard < self.shards.len() {
            self.send_to_shard(FIRST_PEER_SENDER_ID + link, shard, event, rng);
        }
    }

    /// Runs one step.
    pub fn step(&mut self, step: NodeEvent, rng: &mut SmallRng, node_outputs: &mut Vec<NodeOutput>) {
        match step {
            NodeEvent::DeliverToShard(shard, event) => {
                let now_ms = self.now(self.queue.now_us()).mono_ms;
                let Some(sim_shard) = self.shards.get_mut(shard) else { return };
                if sim_shard.inbox.is_empty()
                    && let Some((id, reply)) = try_heartbeat_fast_path(&mut sim_shard.shard, &event, now_ms)
                {
                    return node_outputs.push(NodeOutput::Reply(id, reply));
                }
                match self.step_duration_us > 0
                    && event.is_urgent()
                    && self.planted_bug != Some(PlantedBug::CompletionsQueued)
                {
                    true => sim_shard.urgent_events.push(event),
                    false => sim_shard.inbox.push_back(event),
                }
                let at_us = self.queue.now_us() + rng.random_range(0..60);
                self.schedule_step(shard, at_us);
            }
            NodeEvent::RunShard(shard, number) => self.step_shard(shard, number, rng, node_outputs),
            NodeEvent::WalWrite(..) | NodeEvent::SharedWalWrite if self.is_wal_hung => {
                _ = self.queue.schedule_after(HUNG_RETRY_US, step)
            }
            NodeEvent::RunJob(_, _, Job::File(_) | Job::Block(_) | Job::Integrity(_))
                if self.are_files_hung =>
            {
                _ = self.queue.schedule_after(HUNG_RETRY_US, step)
            }
            NodeEvent::WalWrite(..) if self.queue.now_us() < self.stalled_until_us => {
                self.queue.schedule_at(self.stalled_until_us, step);
            }
            NodeEvent::WalWrite(shard, wal_write) => {
                self.share_or_write_wal(shard, wal_write, rng, node_outputs)
            }
            NodeEvent::AdmitJobs(completed) => self.admit_jobs(completed, rng),
            NodeEvent::SharedWalWrite => self.write_shared_wal(rng, node_outputs),
            NodeEvent::RunJob(shard, id, job) => {
                let disk = self.node_disk();
                let free_bytes = matches!(job, Job::Wal(_)).then(|| self.free_bytes());
                let (class, done) = (job.class(), job.run(&disk));
                if free_bytes
                    .is_some_and(|before| before.saturating_sub(self.free_bytes()) >= LONG_SEGMENT_BYTES)
                {
                    self.free_bytes_after_wal_growth =
                        self.free_bytes_after_wal_growth.min(self.free_bytes());
                }
                if self.disk.has_crashed() {
                    return node_outputs.push(NodeOutput::Exited(
                        "the machine crashed during a helper thread's job".to_owned(),
                    ));
                }
                let delay_us = self.random_delay_us(rng);
                self.queue
                    .schedule_after(delay_us, NodeEvent::DeliverToShard(shard, Event::JobDone(id, done)));
                self.queue.schedule_after(delay_us, NodeEvent::HelperFree(shard, class));
            }
            NodeEvent::ReadUserRequest(user_request) => {
                node_outputs.push(NodeOutput::Authorize(user_request))
            }
            NodeEvent::HelperFree(shard, class) => {
                if let Some(sim_shard) = self.shards.get_mut(shard) {
                    *sim_shard.running_jobs.entry(class).or_default() -= 1;
                    self.submit_jobs(shard, rng);
                }
            }
        }
    }

    /// Requests a clean shutdown of every shard.
    pub fn stop(&mut self, rng: &mut SmallRng) {
        for shard in 0..self.shards.len() {
            self.send_to_shard(shard, shard, Event::Stop, rng);
        }
    }

    /// Whether every shard has stopped.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.is_up() && self.shards.iter().all(|sim_shard| sim_shard.shard.has_stopped())
    }

    /// Returns the largest number of entry bytes that any shard holds in memory, excluding what recovery
    /// loaded beyond the limit.
    #[must_use]
    pub fn tail_bytes(&self) -> usize {
        let bound = usize::try_from(self.limits.tail_bytes_max).unwrap_or(usize::MAX);
        let counted_bytes = |sim_shard: &SimShard| {
            let excess_bytes = sim_shard.recovered_bytes.saturating_sub(bound);
            sim_shard.shard.tail_bytes().saturating_sub(excess_bytes)
        };
        self.shards.iter().map(counted_bytes).max().unwrap_or(0)
    }

    fn node_disk(&self) -> NodeDisk {
        NodeDisk {
            inner: self.disk.clone(),
            planted_bug: self.planted_bug,
            unwritable_directory: self.unwritable_directory.clone(),
            destroyed_batches: self.destroyed_batches.clone(),
        }
    }

    fn random_delay_us(&self, rng: &mut SmallRng) -> u64 {
        // Usually fast, but occasionally up to the maximum delay.
        let slow = rng.random_bool(0.05);
        rng.random_range(20..=if slow { self.delay_us_max } else { 20 + self.delay_us_max / 10 })
    }

    fn schedule_step(&mut self, shard: usize, at_us: u64) {
        let Some(sim_shard) = self.shards.get_mut(shard) else { return };
        let at_us = at_us.max(sim_shard.busy_until_us);
        if sim_shard.scheduled_step.is_some_and(|(scheduled_us, _)| scheduled_us <= at_us) {
            return;
        }
        self.last_step_number += 1;
        let at_us = self.queue.schedule_at(at_us, NodeEvent::RunShard(shard, self.last_step_number));
        sim_shard.scheduled_step = Some((at_us, self.last_step_number));
    }

    fn step_shard(
        &mut self,
        shard: usize,
        step_number: u64,
        rng: &mut SmallRng,
        node_outputs: &mut Vec<NodeOutput>,
    ) {
        let now = self.now(self.queue.now_us());
        let Some(sim_shard) = self.shards.get_mut(shard) else { return };
        if sim_shard.scheduled_step.is_none_or(|(_, scheduled_number)| scheduled_number != step_number) {
            return;
        }
        sim_shard.scheduled_step = None;
        sim_shard.busy_until_us = self.queue.now_us() + self.step_duration_us;
        sim_shard.urgent_events.drain(..).for_each(|event| sim_shard.shard.handle(event, now));
        let queued = sim_shard.inbox.len();
        for _ in 0..rng.random_range(1..=8) {
            let Some(event) = sim_shard.inbox.pop_front() else { break };
            sim_shard.shard.handle(event, now);
        }
        if let Some(consumer) = &mut sim_shard.consumer {
            consumer.fetch(&mut sim_shard.shard, ShardId(shard as u16), now);
        }
        let has_more_work = sim_shard.shard.step(now);
        if sim_shard.shard.has_pinned_memory() {
            self.pinned_memory_at_us = Some(self.queue.now_us());
        }
        if self.reports_inbox {
            sim_shard.shard.report_inbox(queued - sim_shard.inbox.len(), sim_shard.inbox.len());
        }
        let mut outputs = sim_shard.shard.take_outputs();
        if let Some(consumer) = sim_shard.consumer.as_mut().filter(|_| outputs.fatal.is_none()) {
            self.summaries_compared += consumer.check(&sim_shard.shard, &mut outputs);
            self.handovers += std::mem::take(&mut consumer.handover_count);
        }
        let needs_step = has_more_work || !sim_shard.inbox.is_empty();
        let due_ms = sim_shard.shard.next_deadline_ms().unwrap_or(u64::MAX).min(now.mono_ms + IDLE_WAIT_MS);
        let wait_us = if needs_step { 5 } else { due_ms.saturating_sub(now.mono_ms).max(1) * 1_000 };
        self.dispatch_outputs(shard, outputs, rng, node_outputs);
        self.schedule_step(shard, self.queue.now_us() + wait_us);
    }

    fn dispatch_outputs(
        &mut self,
        shard: usize,
        outputs: Outputs,
        rng: &mut SmallRng,
        node_outputs: &mut Vec<NodeOutput>,
    ) {
        if let Some(evidence) = outputs.outdated {
            let marked = outdated::mark(&self.disk, Path::new(DATA_DIR));
            return node_outputs.push(NodeOutput::Exited(format!(
                "{OUTDATED_DATA_DIRECTORY}: {evidence}; marked: {marked:?}"
            )));
        }
        if let Some(reason) = outputs.fatal {
            return node_outputs.push(NodeOutput::Exited(reason));
        }
        if let Some(wal_write) = outputs.turn {
            if self.planted_bug == Some(PlantedBug::DurableBeforeWrite) {
                let delay_us = self.random_delay_us(rng);
                self.queue.schedule_after(
                    delay_us / 2,
                    NodeEvent::DeliverToShard(shard, Event::TurnDurable(wal_write.turn)),
                );
                self.queue.schedule_after(delay_us, NodeEvent::WalWrite(shard, wal_write));
            } else {
                let delay_us = self.random_delay_us(rng)
                    + if self.has_write_caching { rng.random_range(0..3_000) } else { 0 };
                if let Some(Scheduler { load, .. }) = &self.scheduler {
                    load.record_wal_write(
                        wal_write.written_len(),
                        delay_us + self.slow_write_us,
                        wal_write.is_cached,
                    );
                }
                self.queue
                    .schedule_after(delay_us + self.slow_write_us, NodeEvent::WalWrite(shard, wal_write));
            }
        }
        for out in outputs.peer {
            node_outputs.push(NodeOutput::Peer(shard, out));
        }
        node_outputs
            .extend(outputs.store.into_iter().map(|(id, request)| NodeOutput::Store(shard, id, request)));
        node_outputs
            .extend(outputs.schema_checks.into_iter().map(|check| NodeOutput::SchemaCheck(shard, check)));
        if let Some((snapshot, changes)) = outputs.publish {
            self.publish(shard, &snapshot, &changes, rng, node_outputs);
        }
        for (to, event) in outputs.messages {
            self.send_to_shard(shard, usize::from(to.0), event, rng);
        }
        for (call, reply) in outputs.replies {
            if call.id != 0 {
                node_outputs.push(NodeOutput::Reply(call.id, reply));
            }
        }
        if let Some(sim_shard) = self.shards.get_mut(shard) {
            sim_shard.jobs.extend(outputs.jobs);
            self.submit_jobs(shard, rng);
        }
    }

    /// Publishes a metadata snapshot as the pump does: every shard can read it immediately, and acts on it
    /// when the cross-shard message arrives.
    fn publish(
        &mut self,
        shard: usize,
        snapshot: &Arc<Snapshot>,
        changes: &Arc<[Change]>,
        rng: &mut SmallRng,
        node_outputs: &mut Vec<NodeOutput>,
    ) {
        self.snapshot = Some(snapshot.clone());
        for to in 0..self.shards.len() {
            self.send_to_shard(shard, to, Event::Metadata(snapshot.clone(), changes.clone()), rng);
        }
        let (Some(identity), Some(id)) = (&mut self.identity, &snapshot.cluster_id) else { return };
        if identity.cluster_id.as_deref() != Some(id) {
            identity.cluster_id = Some(id.to_string());
            if let Err(error) = identity.store(&self.disk, Path::new(DATA_DIR)) {
                node_outputs.push(NodeOutput::Exited(format!("{CLUSTER_ID_STORE_FAILED}: {error}")));
            }
        }
    }

    /// Puts an event into a shard's mailbox. Events from one sender to one shard stay in order.
    fn send_to_shard(&mut self, from: usize, to: usize, event: Event, rng: &mut SmallRng) {
        let at_us = self.queue.now_us() + rng.random_range(1..200);
        let last_arrival_us = self.last_arrival_us.entry((from, to)).or_insert(0);
        let at_us = at_us.max(*last_arrival_us);
        *last_arrival_us = at_us;
        self.queue.schedule_at(at_us, NodeEvent::DeliverToShard(to, event));
    }

    fn submit_jobs(&mut self, shard: usize, rng: &mut SmallRng) {
        while let Some(sim_shard) = self.shards.get_mut(shard) {
            let has_thread =
                |class: JobClass| sim_shard.running_jobs.get(&class) != Some(&class.thread_count());
            let next = sim_shard.jobs.iter().position(|(_, job)| has_thread(job.class()));
            let Some((id, job)) = next.and_then(|next| sim_shard.jobs.remove(next)) else { return };
            *sim_shard.running_jobs.entry(job.class()).or_default() += 1;
            self.start_job(shard, id, job, rng);
        }
    }
}

/// Returns the incarnation id of a node's process. Request ids are counted up from it, so these are far apart, as random ones
/// would be.
pub(crate) fn incarnation(start_count: u64) -> Uuid {
    Uuid::from_u128(u128::from(start_count) << 40)
}

fn registration(identity: &Identity, start_count: u64) -> Broker {
    let listener = endpoint(node_number(identity.node));
    Broker {
        directory: Uuid::from_bytes(identity.directory),
        incarnation: incarnation(start_count),
        rack: None,
        listeners: BTreeMap::from([("PLAINTEXT".to_owned(), listener)]),
        raft: None,
    }
}
