//! Recovery: builds a running shard from the state on disk, including after a crash.
//!
//! ```text
//! recover_wal (each shard)  ─▶  MetadataLog::open (Raft group 0 on shard 0: the cluster metadata)  ─▶  Shard::open (each)
//! ```
//! Recovery is blocking, and runs before anything is served. It does all I/O through [`Disk`], so the
//! simulator restarts shards with the same code. Memory stays bounded: committed WAL entries that exceed the
//! memory budget are written to the partition files as they are read.
//!
//! Nothing is deleted before the metadata is known (core/docs/safety.md, rule 19). A Raft group that is in
//! the WAL but not in the metadata belongs to a deleted topic.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use chronik_core_config::io::IoConfig;
use chronik_core_config::topic::TopicConfig;
use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::names::CLUSTER_METADATA;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_raft::driver::{Driver, DriverConfig, GroupInit};
use chronik_wal::disk::Disk;
use chronik_wal::entry::{FlushPoint, GroupState, LogEntry, LogSink, LogStart};
use chronik_wal::frame::WalIdentity;
use chronik_wal::partition::{FileCache, FileLimits, FileStore, PartitionIdentity, PartitionLog};
use chronik_wal::recovery::{EntryFrame, Recovered};
use chronik_wal::shard_wal::{PARTITIONS, ShardWal, WalConfig, WalError};
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, ShardId, WalWriteNumber};
use chronik_wal::write_cache::recover_with_cache;

use super::clients::ClientRequests;
use super::context::{ShardContext, StepChanges};
use super::controller::ControllerHost;
use super::coordinators::AllCoordinators;
use super::creation::PartitionCreation;
use super::memory::MemoryUse;
use super::replication::{Budgets, LeaderContact, Replication};
use super::shutdown::Stopping;
use super::storage::Storage;
use super::topics::metadata_identity;
use super::{Shard, ShardLimits, Timer};
use crate::metrics::ShardMetrics;
use crate::partition::{Partition, PartitionName};

mod files;
mod metadata_log;
mod partitions;

pub use metadata_log::MetadataLog;

/// An error that prevents a shard from starting.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The WAL cannot be read.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The files of the metadata log cannot be used.
    #[error("the metadata log: {0}")]
    Metadata(String),
    /// A Raft group's state is inconsistent.
    #[error("group {group}: {why}")]
    Group {
        /// The Raft group.
        group: RaftGroupId,
        /// A description of the problem.
        why: String,
    },
}

/// The startup parameters of a shard, apart from its state on disk.
#[derive(Clone)]
pub struct ShardParams {
    /// This node.
    pub node: NodeId,
    /// The shard.
    pub shard: ShardId,
    /// Number of shards of the node.
    pub shard_count: u16,
    /// The shard's resource limits.
    pub limits: ShardLimits,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The WAL's layout.
    pub wal: WalConfig,
    /// Open files and mappings, shared by the node.
    pub files: Arc<FileCache>,
    /// The replication throttle budgets, shared by the node.
    pub budgets: Arc<Budgets>,
    /// Random seed for election timeouts and member ids. Different at each startup.
    pub seed: u64,
    /// Unix time at startup, in milliseconds.
    pub wall_ms: i64,
    /// The shard's metrics.
    pub metrics: Arc<ShardMetrics>,
}

impl ShardParams {
    fn store(&self) -> FileStore {
        FileStore { data_dir: self.data_dir.join(PARTITIONS), cache: self.files.clone() }
    }

    fn identity(&self) -> &WalIdentity {
        &self.wal.identity
    }
}

/// Recovers a shard's WAL, after adding to it the batches from the shard's write cache.
///
/// # Errors
/// If the disk fails or the WAL belongs to another node. Corruption is reported in the returned value
/// instead.
pub fn recover_wal(disk: &dyn Disk, params: &ShardParams) -> Result<Recovered, OpenError> {
    debug_assert_eq!(params.identity().shard, params.shard);
    Ok(recover_with_cache(disk, &params.wal)?)
}

/// The additional startup state of shard 0.
pub struct ControllerStartupState {
    /// The metadata log as it was read.
    pub log: MetadataLog,
    /// The controller host, which holds the metadata state.
    pub host: ControllerHost,
}

/// A corrupt replica, which is not served. Its recovered data stays in the WAL for `log repair`.
#[derive(Debug)]
pub(crate) struct CorruptReplica {
    /// The identity of the replica's files, needed to move them aside when the replica is removed. It is
    /// stored here because the metadata may no longer contain the partition by then.
    pub(crate) identity: PartitionIdentity,
    /// A description of the corruption.
    pub(crate) reason: String,
    /// The replica's peer id. The replica never restarts under this id (core/docs/safety.md, rule 8).
    pub(crate) peer: PeerId,
    /// The replica's latest Raft state. It is written to the WAL again before the WAL segment that holds it
    /// is recycled.
    pub(crate) state: Option<GroupState>,
    /// The position up to which the replica's files are synced. Every checkpoint must repeat it. Otherwise
    /// the next startup would treat all the files as leftovers.
    pub(crate) flushed: Option<FlushPoint>,
    /// The replica's WAL entries, which are written to the WAL again like `state`. Empty if they are too
    /// large to keep in memory, in which case their WAL segments are retained.
    pub(crate) entries: Vec<EntryFrame>,
    /// Whether WAL segments must be kept instead of recycled. If the segment that proves the corruption were
    /// recycled, a later startup would treat the replica as valid.
    pub(crate) must_retain_wal: bool,
    /// Whether the replica's directory names another partition.
    pub(crate) has_identity_mismatch: bool,
    /// The heartbeats that the replica has received, which show whether it can be rebuilt.
    pub(crate) leader_contact: LeaderContact,
}

impl Shard {
    /// Starts a shard: opens a new WAL segment, loads the Raft groups, creates the replicas that are only in
    /// the metadata, and removes those that are not in the metadata.
    ///
    /// # Errors
    /// If the disk fails or a Raft group's state is inconsistent.
    pub fn open(
        disk: &dyn Disk,
        params: &ShardParams,
        mut recovered: Recovered,
        snapshot: Arc<Snapshot>,
        metadata: Option<ControllerStartupState>,
    ) -> Result<Self, OpenError> {
        let wal = ShardWal::open(disk, params.wal.clone(), &mut recovered)?;
        let mut shard = Self::empty(params, wal, snapshot);
        if let Some(controller_state) = metadata {
            shard.load_metadata(controller_state)?;
        }
        shard.load_partitions(disk, params, &mut recovered)?;
        for group in recovered.groups.keys() {
            tracing::info!(group = group.0, "removing the Raft group of a deleted topic");
            shard.context.wal.put_removed(*group);
        }
        if recovered.has_lost_cache {
            shard.warn_of_lost_cache();
        }
        shard.tiering.on_opened(&shard.context);
        shard.context.set_timer(0, Timer::Periodic);
        shard.context.set_timer(0, Timer::LeaderBalance);
        Ok(shard)
    }

    /// Returns the newest WAL write that is durable.
    #[must_use]
    pub fn durable_wal_write(&self) -> WalWriteNumber {
        self.context.wal.durable_write()
    }

    fn empty(params: &ShardParams, wal: ShardWal, snapshot: Arc<Snapshot>) -> Self {
        let timing = params.limits.timing;
        let tick_ms = timing.heartbeat_interval_ms / 2;
        let mut driver = Driver::new(DriverConfig {
            tick_ms,
            heartbeat_ticks: 2,
            election_ticks: (timing.election_timeout_ms / tick_ms) as usize,
            seed: params.seed,
            tail_budget_bytes: usize::try_from(params.limits.tail_bytes_max / 4).unwrap_or(usize::MAX),
            // Effectively unlimited: the shard's memory budget stops produce requests long before this limit.
            uncommitted_bytes_max: 1 << 40,
            ..DriverConfig::default()
        });
        driver.share_tail_budget(params.shard_count);
        let keys = snapshot.topics.values().flat_map(|topic| {
            (0..).zip(&topic.partitions).map(|(index, view)| (view.group, PartitionKey(topic.id, index)))
        });
        let partition_keys = keys.filter(|(group, _)| snapshot.shard_of(*group) == params.shard).collect();
        let groups = snapshot.topics.values().flat_map(|topic| &topic.partitions).map(|view| view.group);
        let newest_group = groups.max().unwrap_or(RaftGroupId::METADATA);
        let context = ShardContext {
            id: params.shard,
            node: params.node,
            directory_id: params.identity().directory,
            shard_count: params.shard_count,
            limits: params.limits.clone(),
            config: snapshot.config.clone(),
            store: params.store(),
            driver,
            wal,
            partitions: BTreeMap::new(),
            corrupt: BTreeMap::new(),
            lost_files: BTreeMap::new(),
            contested_nodes: BTreeMap::new(),
            partition_keys,
            retained_replica_checks: Default::default(),
            leaving_replica_checks: Default::default(),
            repairing_learners: Default::default(),
            log_starts: Default::default(),
            snapshot,
            nodes_up: std::collections::BTreeSet::new(),
            congested_until_ms: Default::default(),
            nodes_reached_by_peers: std::collections::BTreeSet::new(),
            older_protocol_versions: Default::default(),
            health: Arc::default(),
            metadata_guard: Default::default(),
            jobs: BTreeMap::new(),
            timers: std::collections::BTreeSet::new(),
            next_number: 0,
            now: super::Now::default(),
            metrics: params.metrics.clone(),
            step_changes: StepChanges::default(),
            memory: MemoryUse::default(),
            disk_space: Default::default(),
            remote: crate::remote::Remote::new(params.budgets.clone()),
            shutdown_phase: Stopping::No,
            outputs: super::Outputs::default(),
        };
        Self {
            io_config: IoConfig::resolve(&context.snapshot.layers),
            context,
            clients: ClientRequests::default(),
            replication: Replication::new(params.budgets.clone(), newest_group),
            storage: Storage::default(),
            tiering: Default::default(),
            coordinators: AllCoordinators::default(),
            shares: Default::default(),
            watermarks: Default::default(),
            creation: PartitionCreation::default(),
            pacing: Default::default(),
            completed_waiters: Vec::new(),
            health: Default::default(),
            caching: Default::default(),
            controller: None,
            start_seed: params.seed,
            closing_mark_count: 0,
        }
    }

    fn load_metadata(&mut self, controller_state: ControllerStartupState) -> Result<(), OpenError> {
        let ControllerStartupState { log, mut host } = controller_state;
        if let Some(opened) = &log.opened {
            host.record_recovered_bytes(opened.files.bytes());
        }
        self.controller = Some(host);
        let group = RaftGroupId::METADATA;
        let name = PartitionName { topic: CLUSTER_METADATA.into(), topic_id: uuid::Uuid::nil(), index: 0 };
        let config = Arc::new(TopicConfig::internal_log());
        let Some(opened) = log.opened else {
            let files = PartitionLog::new(
                &self.context.store,
                metadata_identity(),
                LogStart::default(),
                FileLimits::default(),
            );
            self.context
                .partitions
                .insert(group, Partition::new(name, group, config, files, &self.context.config));
            return Ok(());
        };
        let partition =
            Partition::recovered(name, group, config, opened.files, &opened.state, &self.context.config);
        self.add_recovered(partition, opened.state, opened.entries)?;
        self.with_controller(|controller, context| controller.update_metadata_members(context));
        Ok(())
    }

    fn add_recovered(
        &mut self,
        partition: Partition,
        state: GroupState,
        entries: Vec<LogEntry>,
    ) -> Result<(), OpenError> {
        let group = partition.group;
        let init = GroupInit {
            group,
            state,
            entries,
            flushed: partition.files.written(),
            file_term_runs: partition
                .files
                .term_runs()
                .iter()
                .map(|run| (run.first_index, run.term))
                .collect(),
        };
        self.context
            .driver
            .add_group(init)
            .map_err(|error| OpenError::Group { group, why: error.to_string() })?;
        self.context.log_starts.check(&partition);
        self.context.partitions.insert(group, partition);
        self.configure_replica(group);
        self.context.report_unreachable(group, &[]);
        self.storage.resume_interrupted_deletion(&mut self.context, group);
        Ok(())
    }
}

#[doc(hidden)]
pub use crate::former::names::open::*;
