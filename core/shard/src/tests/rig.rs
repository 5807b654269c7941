//! A test node ("rig") with one shard. It does the pump's work without an event loop. Several rigs form a
//! [`super::Cluster`].

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::BytesMut;
use chronik_core_config::layers::ConfigMap;
use chronik_core_metadata::command::{Command, MetadataReplica, Replica};
use chronik_core_metadata::freshness::Freshness;
use chronik_core_metadata::image;
use chronik_core_metadata::snapshot::SnapshotBuilder;
use chronik_core_metadata::state::{Broker, MetadataState, Topic};
use chronik_net_codec::ErrorCode;
use chronik_raft::driver::NewGroup;
use chronik_wal::disk::sim::CrashPolicy;
use chronik_wal::disk::{Disk, SimDisk};
use chronik_wal::frame::WalIdentity;
use chronik_wal::partition::FileCache;
use chronik_wal::shard_wal::{WalConfig, WalWrite, perform_write_blocking};
use chronik_wal::types::{KafkaOffset, LeaderEpoch, NodeId, PeerId, RaftGroupId, RaftIndex, ShardId};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use uuid::Uuid;

use super::{
    batch_of_values, create_topic_request, fetch_slice_of, offsets_in, produce_slice, set_config_request,
};
use crate::controller::{ControllerHost, ControllerReply, ControllerRequest};
use crate::message::*;
use crate::metrics::ShardMetrics;
use crate::open::{ControllerStartupState, MetadataLog, ShardParams, recover_wal};
use crate::{Event, Job, JobId, Now, Outputs, Shard, ShardLimits};

/// Unix time at which the tests begin.
pub(crate) const WALL_MS: i64 = 1_700_000_000_000;
/// The topic that most tests use.
pub(crate) const TOPIC: &str = "orders";

/// Maximum number of times that [`Rig::call`] advances time by 5 ms.
const REPLY_ATTEMPTS_MAX: usize = 20;

/// The configuration of a rig.
#[derive(Clone)]
pub(crate) struct Setup {
    pub(crate) node: NodeId,
    /// The initial voters of the metadata quorum; empty for a single node.
    pub(crate) initial_voters: Vec<NodeId>,
    /// Whether the nodes start empty and must form the cluster themselves.
    pub(crate) starts_empty: bool,
    /// Number of times that the node's disk has been replaced.
    pub(crate) disk_replacements: u64,
    pub(crate) racks: BTreeMap<NodeId, String>,
    pub(crate) limits: ShardLimits,
    pub(crate) configs: ConfigMap,
    /// Whether authorization is enabled.
    pub(crate) is_authorization_enabled: bool,
    pub(crate) wal_max_bytes: u64,
    pub(crate) segments_kept: usize,
}

impl Default for Setup {
    fn default() -> Self {
        let limits = ShardLimits { write_behind_age_ms: 500, ..ShardLimits::default() };
        Self {
            node: NodeId(1),
            initial_voters: Vec::new(),
            starts_empty: false,
            disk_replacements: 0,
            racks: BTreeMap::new(),
            limits,
            configs: ConfigMap::new(),
            is_authorization_enabled: false,
            wal_max_bytes: 8 << 20,
            segments_kept: 4,
        }
    }
}

/// A shard, its disk and its clock.
pub(crate) struct Rig {
    pub(crate) shard: Shard,
    pub(crate) disk: Arc<SimDisk>,
    pub(crate) now: Now,
    pub(crate) replies: VecDeque<(Call, Reply)>,
    /// While set, WAL writes stay in [`Rig::wal_write`].
    pub(crate) hold_wal_writes: bool,
    pub(crate) wal_write: Option<WalWrite>,
    /// While set, jobs stay in [`Rig::jobs`].
    pub(crate) hold_jobs: bool,
    pub(crate) jobs: VecDeque<(JobId, Job)>,
    /// Messages for other nodes, until [`super::Cluster`] takes them.
    pub(crate) peer_outbox: Vec<PeerOut>,
    pub(crate) store: super::tiering::MemoryStore,
    pub(crate) fatal: Option<String>,
    pub(crate) setup: Setup,
    start_count: u64,
    next_call: u64,
}

impl Rig {
    pub(crate) fn new() -> Self {
        Self::with_setup(Setup::default())
    }

    pub(crate) fn with_setup(setup: Setup) -> Self {
        let now = Now { mono_ms: 1_000_000, wall_ms: WALL_MS };
        Self::start(Arc::new(SimDisk::new(7)), setup, now, 1)
    }

    /// Starts a node on an existing disk.
    pub(crate) fn on_disk(disk: Arc<SimDisk>, setup: Setup, now: Now) -> Self {
        Self::start(disk, setup, now, 1_000)
    }

    pub(super) fn start(disk: Arc<SimDisk>, setup: Setup, now: Now, start_count: u64) -> Self {
        let shard = open(&*disk, &setup, now, start_count);
        let mut rig = Self {
            shard,
            disk,
            now,
            replies: VecDeque::new(),
            hold_wal_writes: false,
            wal_write: None,
            hold_jobs: false,
            jobs: VecDeque::new(),
            peer_outbox: Vec::new(),
            store: Default::default(),
            fatal: None,
            setup,
            start_count,
            next_call: start_count << 32,
        };
        rig.run_until_idle();
        rig
    }

    /// Cuts the power and restarts the node with the data that was synced.
    pub(crate) fn crash(self) -> Self {
        let now = self.now;
        self.crash_at(now, CrashPolicy::SyncedOnly)
    }

    /// Like [`Rig::crash`], but restarts at time `now`.
    pub(crate) fn crash_at(self, now: Now, crash_policy: CrashPolicy) -> Self {
        let disk = Arc::new(self.disk.crash(crash_policy));
        Self::start(disk, self.setup, now, self.start_count + 1)
    }

    /// Stops the node cleanly and starts it again.
    pub(crate) fn restart(mut self) -> Self {
        self.stop();
        self.crash()
    }

    pub(crate) fn stop(&mut self) {
        self.handle(Event::Stop);
        self.run_until_idle();
        assert!(self.shard.has_stopped(), "the clean shutdown completes");
    }

    pub(crate) fn handle(&mut self, event: Event) {
        self.shard.handle(event, self.now);
    }

    /// Sends a request. The reply comes in a later step.
    pub(crate) fn send(&mut self, request: Request) -> Call {
        self.next_call += 1;
        let call = Call { origin: ShardId(0), id: self.next_call };
        self.handle(Event::Request { call, request });
        call
    }

    /// Sends a request and runs until it is answered, advancing time a little if needed.
    pub(crate) fn call(&mut self, request: Request) -> Reply {
        let call = self.send(request);
        self.run_until_idle();
        for _ in 0..REPLY_ATTEMPTS_MAX {
            if let Some(reply) = self.take_reply(call) {
                return reply;
            }
            // Stalled batches proceed when WAL segments are freed, a few milliseconds later.
            self.advance(5);
        }
        panic!("the request was not answered in time")
    }

    pub(crate) fn take_reply(&mut self, call: Call) -> Option<Reply> {
        let index = self.replies.iter().position(|(request_call, _)| *request_call == call)?;
        self.replies.remove(index).map(|(_, reply)| reply)
    }

    /// Runs one shard step and executes its outputs. Returns true if there is more work at the current time.
    pub(crate) fn step(&mut self) -> bool {
        let more = self.shard.step(self.now);
        let outputs = self.shard.take_outputs();
        let Outputs {
            replies,
            messages,
            peer,
            turn: wal_write,
            jobs,
            publish,
            fatal,
            outdated,
            store,
            schema_checks: _,
        } = outputs;
        assert_eq!(outdated, None);
        assert!(
            peer.is_empty() || !self.setup.initial_voters.is_empty(),
            "a single node sends no peer messages"
        );
        self.peer_outbox.extend(peer);
        if let Some(reason) = fatal {
            self.fatal.get_or_insert(reason);
        }
        self.replies.extend(replies);
        let mut worked = more || publish.is_some();
        if let Some((snapshot, changes)) = publish {
            self.handle(Event::Metadata(snapshot, changes));
        }
        for (to, event) in messages {
            assert_eq!(to, ShardId(0), "there is one shard only");
            worked = true;
            self.handle(event);
        }
        if let Some(wal_write) = wal_write {
            assert!(self.wal_write.is_none(), "at most one WAL write is in flight");
            self.wal_write = Some(wal_write);
        }
        self.jobs.extend(jobs);
        self.store.waiting.extend(store);
        while let Some(response) = self.store.respond() {
            worked = true;
            self.handle(response);
        }
        if !self.hold_wal_writes {
            worked |= self.complete_wal_write();
        }
        if !self.hold_jobs {
            worked |= self.run_jobs();
        }
        worked
    }

    /// Prepares a full-size WAL segment, as the WAL would under load. For tests that hold back all jobs
    /// afterwards.
    pub(crate) fn prepare_wal(&mut self) {
        self.shard.context.wal.mark_urgent();
        self.run_until_idle();
    }

    /// Makes the WAL write in flight durable.
    pub(crate) fn complete_wal_write(&mut self) -> bool {
        let Some(wal_write) = self.wal_write.take() else { return false };
        perform_write_blocking(&*self.disk, &wal_write).expect("the WAL is written");
        self.handle(Event::TurnDurable(wal_write.turn));
        true
    }

    pub(crate) fn run_jobs(&mut self) -> bool {
        let jobs = std::mem::take(&mut self.jobs);
        let has_jobs = !jobs.is_empty();
        for (id, job) in jobs {
            let done = job.run(&*self.disk);
            self.handle(Event::JobDone(id, done));
        }
        has_jobs
    }

    /// Runs until there is no work left at the current time. Like the pump, runs no further step once the
    /// shard reports that it is idle.
    pub(crate) fn run_until_idle(&mut self) {
        for _ in 0..100_000 {
            if !self.step() {
                return;
            }
        }
        panic!("the shard never becomes idle");
    }

    /// Runs until the entry just proposed is applied and its effects wait for the next WAL write.
    pub(crate) fn run_until_applied(&mut self) {
        self.step();
        self.step();
    }

    /// Syncs all files of a partition and writes a checkpoint.
    pub(crate) fn checkpoint(&mut self, group: RaftGroupId) {
        let applied = self.shard.context.partitions[&group].applied;
        self.shard.storage.flush_soon(&mut self.shard.context, group, applied);
        self.run_until_idle();
        assert_eq!(self.shard.context.partitions[&group].files.synced().index, applied);
        self.shard.storage.checkpoint(&mut self.shard.context);
        self.run_until_idle();
    }

    /// Lets time pass, from one deadline to the next.
    pub(crate) fn advance(&mut self, ms: u64) {
        let end = self.now.mono_ms + ms;
        self.run_until_idle();
        while self.now.mono_ms < end {
            let due = self.shard.next_deadline_ms().unwrap_or(end);
            let next = due.clamp(self.now.mono_ms + 1, end);
            self.now.wall_ms += (next - self.now.mono_ms) as i64;
            self.now.mono_ms = next;
            self.run_until_idle();
        }
    }

    // --- topics

    pub(crate) fn admin(&mut self, request: ControllerRequest) -> ControllerReply {
        match self.call(Request::Controller { request: Box::new(request), timeout_ms: 10_000 }) {
            Reply::Controller(reply) => *reply,
            other => panic!("expected a controller reply, got {other:?}"),
        }
    }

    /// Creates a topic, and waits until its partitions have leaders.
    pub(crate) fn create_topic(
        &mut self,
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> RaftGroupId {
        let Reply::Controller(reply) = self.call(create_topic_request(name, partitions, configs)) else {
            panic!("expected a controller reply")
        };
        let ControllerReply::CreateTopics(created) = *reply else {
            panic!("expected a reply to CreateTopics")
        };
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        self.group(name, 0)
    }

    pub(crate) fn group(&self, topic: &str, partition: usize) -> RaftGroupId {
        self.shard.context.snapshot.topic(topic).expect("the topic is there").partitions[partition].group
    }

    /// Changes a config of the topic [`TOPIC`].
    pub(crate) fn set_config(&mut self, name: &'static str, value: &'static str) {
        match self.admin(set_config_request(name, value)) {
            ControllerReply::IncrementalAlterConfigs(response) => {
                assert_eq!(response.responses[0].error_code, 0);
            }
            other => panic!("expected a reply to IncrementalAlterConfigs, got {other:?}"),
        }
    }

    /// Returns the topic from the controller's metadata state.
    pub(crate) fn topic_metadata(&self, name: &str) -> Arc<Topic> {
        let host = self.shard.controller.as_ref().expect("shard 0 has the controller");
        host.state().topics().get(name).expect("the topic is there").clone()
    }

    // --- records

    pub(crate) fn produce(&mut self, group: RaftGroupId, records: BytesMut) -> ProduceOutcome {
        self.produce_with(group, records, Acks::All)
    }

    pub(crate) fn produce_with(
        &mut self,
        group: RaftGroupId,
        records: BytesMut,
        acks: Acks,
    ) -> ProduceOutcome {
        match self.call(Request::Produce(produce_slice(vec![(group, records)], acks))) {
            Reply::Produce(mut outcomes) => outcomes.remove(0),
            other => panic!("expected a reply to Produce, got {other:?}"),
        }
    }

    /// Produces batches of one record of `bytes` each.
    pub(crate) fn produce_batches(&mut self, group: RaftGroupId, count: usize, bytes: usize) {
        for number in 0..count {
            let outcome =
                self.produce(group, batch_of_values(&[&vec![number as u8; bytes]], self.now.wall_ms));
            assert_eq!(outcome.error, ErrorCode::None, "batch {number}: {outcome:?}");
        }
    }

    pub(crate) fn fetch(&mut self, group: RaftGroupId, offset: i64) -> FetchOutcome {
        let mut outcomes = self.fetch_slice(fetch_slice_of(&[(group, offset)], 0));
        outcomes.remove(0)
    }

    pub(crate) fn fetch_slice(&mut self, slice: FetchSlice) -> Vec<FetchOutcome> {
        match self.call(Request::Fetch(slice)) {
            Reply::Fetch(outcomes) => outcomes,
            other => panic!("expected a reply to Fetch, got {other:?}"),
        }
    }

    /// The offsets of all records from `from` to the high watermark, read in several fetches.
    pub(crate) fn read_all(&mut self, group: RaftGroupId, from: i64) -> Vec<i64> {
        let mut all = Vec::new();
        let mut next = from;
        loop {
            let outcome = self.fetch(group, next);
            assert_eq!(outcome.error, ErrorCode::None);
            if KafkaOffset(next) >= outcome.high_watermark {
                return all;
            }
            let found = offsets_in(&outcome.records);
            let found: Vec<i64> = found.into_iter().filter(|offset| *offset >= next).collect();
            next = found.last().expect("a fetch below the high watermark returns records") + 1;
            all.extend(found);
        }
    }

    pub(crate) fn list_offset(&mut self, group: RaftGroupId, timestamp: i64) -> OffsetOutcome {
        let query = OffsetQuery {
            group,
            timestamp,
            current_epoch: LeaderEpoch::UNKNOWN,
            isolation: Isolation::ReadUncommitted,
        };
        match self.call(Request::ListOffsets(vec![query])) {
            Reply::Offsets(responses) => responses[0],
            other => panic!("expected a reply to ListOffsets, got {other:?}"),
        }
    }

    pub(crate) fn delete_records(
        &mut self,
        group: RaftGroupId,
        before: i64,
    ) -> Result<KafkaOffset, ErrorCode> {
        let items = vec![DeleteItem { group, before: KafkaOffset(before) }];
        match self.call(Request::DeleteRecords { items, timeout_ms: 5_000 }) {
            Reply::Deleted(outcomes) => outcomes[0],
            other => panic!("expected a reply to DeleteRecords, got {other:?}"),
        }
    }

    /// Returns the names of the partition's files on disk that end with `suffix`.
    pub(crate) fn files(&self, topic: &str, partition: i32, suffix: &str) -> Vec<String> {
        let dir = data_dir().join("data").join(format!("{topic}-{partition}"));
        let listed = self.disk.list_dir(&dir).unwrap_or_default();
        let mut names: Vec<String> = listed.into_iter().map(|entry| entry.name).collect();
        names.retain(|name| name.ends_with(suffix));
        names.sort();
        names
    }
}

fn data_dir() -> PathBuf {
    PathBuf::from("/chronik")
}

fn open(disk: &dyn Disk, setup: &Setup, now: Now, start_count: u64) -> Shard {
    let node = setup.node;
    let identity = WalIdentity { node, directory: directory_id(setup, node).into_bytes(), shard: ShardId(0) };
    let mut wal = WalConfig::new(&data_dir(), identity);
    wal.segment_bytes = 1 << 20;
    wal.first_segment_bytes = 256 << 10;
    wal.cache_bytes = 256 << 10;
    wal.reserve_bytes = 128 << 10;
    wal.turn_bytes_max = 256 << 10;
    wal.wal_max_bytes = setup.wal_max_bytes;
    wal.segments_kept = setup.segments_kept;
    let params = ShardParams {
        node,
        shard: ShardId(0),
        shard_count: 1,
        limits: setup.limits.clone(),
        data_dir: data_dir(),
        wal,
        files: Arc::new(FileCache::new(64)),
        budgets: Arc::default(),
        seed: start_count,
        wall_ms: now.wall_ms,
        metrics: Arc::new(ShardMetrics::default()),
    };
    let mut recovered = recover_wal(disk, &params).expect("the WAL is read");
    let mut log = MetadataLog::open(disk, &params, &mut recovered).expect("the metadata log is read");
    let is_first_start = log.is_missing() && !setup.initial_voters.is_empty() && !setup.starts_empty;
    if is_first_start {
        log.state = formed_metadata_state(setup);
    }
    let mut builder = SnapshotBuilder::new(node, 1, setup.configs.clone());
    builder.reset(&log.state);
    let snapshot = Arc::new(builder.current().clone());
    let own = Broker { incarnation: Uuid::from_u128(u128::from(start_count)), ..broker(setup, node) };
    let image = image::encode(&log.state);
    let mut host = ControllerHost::new(
        log.state.clone(),
        log.applied,
        builder,
        own,
        SmallRng::seed_from_u64(start_count),
    );
    host.set_freshness(Arc::new(Freshness::new(setup.is_authorization_enabled)));
    let controller_state = ControllerStartupState { log, host };
    let mut shard =
        Shard::open(disk, &params, recovered, snapshot, Some(controller_state)).expect("the shard starts");
    if setup.initial_voters.is_empty() || setup.starts_empty {
        shard.form_or_join_cluster(&setup.initial_voters).expect("the metadata Raft group is created");
        return shard;
    }
    let members = members(setup);
    let own = members.iter().find(|member| member.node == node).expect("a node of the cluster").peer;
    if !shard.context.driver.contains(RaftGroupId::METADATA) {
        let voters = members.iter().map(|member| member.peer).collect();
        let group = NewGroup {
            group: RaftGroupId::METADATA,
            peer: own,
            voters,
            configuration_index: RaftIndex(0),
            snapshot_data: image.into(),
        };
        shard
            .context
            .driver
            .create_group(group, &mut shard.context.wal)
            .expect("the metadata Raft group is created");
    }
    shard
        .context
        .partitions
        .get_mut(&RaftGroupId::METADATA)
        .expect("the metadata Raft group has a partition")
        .members = members;
    shard
}

/// Returns the replicas of the metadata Raft group.
fn members(setup: &Setup) -> Vec<Replica> {
    (1..).zip(&setup.initial_voters).map(|(peer, node)| Replica { node: *node, peer: PeerId(peer) }).collect()
}

fn directory_id(setup: &Setup, node: NodeId) -> Uuid {
    let disk_replacements = if node == setup.node { setup.disk_replacements } else { 0 };
    Uuid::from_u64_pair(disk_replacements, node.0 as u64)
}

fn broker(setup: &Setup, node: NodeId) -> Broker {
    Broker {
        directory: directory_id(setup, node),
        incarnation: Uuid::from_u128(1),
        rack: setup.racks.get(&node).cloned(),
        listeners: BTreeMap::new(),
        raft: None,
    }
}

/// Returns the initial metadata of a cluster in which all nodes are registered.
fn formed_metadata_state(setup: &Setup) -> MetadataState {
    let member = |member: &Replica| {
        let Replica { node, peer } = *member;
        MetadataReplica { node, peer, directory: directory_id(setup, node) }
    };
    let replicas = members(setup).iter().map(member).collect();
    let mut commands = vec![
        Command::MintClusterId { cluster_id: "cluster-of-the-tests".to_owned() },
        Command::PlaceMetadataReplicas { replicas },
    ];
    for node in &setup.initial_voters {
        let Broker { directory, incarnation, rack, listeners, raft } = broker(setup, *node);
        let node = *node;
        commands.push(Command::RegisterBroker { node, directory, incarnation, rack, listeners, raft });
    }
    let mut state = MetadataState::default();
    assert!(state.apply_batch(&commands).iter().all(Result::is_ok));
    state
}
