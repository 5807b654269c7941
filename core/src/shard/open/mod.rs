//! From what a crash left to a shard that runs.
//!
//! ```text
//! recover_wal (each shard)  ─▶  MetadataLog::open (shard 0's group 0: the state of the cluster)  ─▶  Shard::open (each)
//! ```
//! Blocking, before anything is served, through [`Disk`] alone; so the simulator restarts shards with the
//! same code. Memory stays bounded: what the WAL holds of committed entries beyond the budget goes to the
//! partition files as it is read.
//!
//! Nothing is deleted here before the metadata are known (core/docs/safety.md, rule 19): a group that the WAL
//! has and the metadata have not is a deleted topic's.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use chronik_raft::driver::{Driver, DriverConfig, GroupInit};
use chronik_wal::disk::Disk;
use chronik_wal::entry::{FlushPoint, GroupState, LogEntry, LogSink, LogStart};
use chronik_wal::frame::WalIdentity;
use chronik_wal::partition::{FileCache, FileLimits, FileStore, PartitionIdentity, PartitionLog};
use chronik_wal::recovery::{EntryFrame, Recovered};
use chronik_wal::shard_wal::{PARTITIONS, ShardWal, WalConfig, WalError};
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, ShardId};
use chronik_wal::write_cache::recover_with_cache;

use super::clients::ClientRequests;
use super::context::{Changed, ShardContext};
use super::controller::ControllerHost;
use super::coordinators::AllCoordinators;
use super::creation::PartitionCreation;
use super::memory::MemoryUse;
use super::replication::{Budgets, Replication};
use super::stop::Stopping;
use super::storage::Storage;
use super::topics::metadata_identity;
use super::{Shard, ShardLimits, Timer, topics};
use crate::config::topic::TopicConfig;
use crate::metadata::names::CLUSTER_METADATA;
use crate::metadata::snapshot::Snapshot;
use crate::metrics::ShardMetrics;
use crate::shard::partition::{Partition, PartitionName, producer_limits};

mod files;
mod metadata_log;

pub use metadata_log::MetadataLog;

use files::{OpenedGroup, few_entries, open_group, remove_files};

/// Why a shard cannot start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The WAL cannot be read.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The files of the metadata log cannot be used.
    #[error("the metadata log: {0}")]
    Metadata(String),
    /// A group's state does not hold together.
    #[error("group {group}: {why}")]
    Group {
        /// The group.
        group: RaftGroupId,
        /// What is wrong.
        why: String,
    },
}

/// What a shard is started with, but for what is on its disk.
#[derive(Clone)]
pub struct ShardSeed {
    /// This node.
    pub node: NodeId,
    /// The shard.
    pub shard: ShardId,
    /// Shards of the node.
    pub shard_count: u16,
    /// Bounds.
    pub limits: ShardLimits,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The WAL's layout.
    pub wal: WalConfig,
    /// Open files and mappings, shared by the node.
    pub files: Arc<FileCache>,
    /// What throttled replicas may send and take, shared by the node.
    pub budgets: Arc<Budgets>,
    /// For election timeouts and member ids; another one at each start.
    pub seed: u64,
    /// Unix time at the start.
    pub wall_ms: i64,
    /// Where the shard counts.
    pub metrics: Arc<ShardMetrics>,
}

impl ShardSeed {
    fn store(&self) -> FileStore {
        FileStore { data_dir: self.data_dir.join(PARTITIONS), cache: self.files.clone() }
    }

    fn identity(&self) -> &WalIdentity {
        &self.wal.identity
    }
}

/// Reads a shard's WAL, after adding the batches of its write cache.
///
/// # Errors
/// When the disk fails or the WAL is another node's; damage is noted in what is returned.
pub fn recover_wal(disk: &dyn Disk, seed: &ShardSeed) -> Result<Recovered, OpenError> {
    debug_assert_eq!(seed.identity().shard, seed.shard);
    Ok(recover_with_cache(disk, &seed.wal)?)
}

/// What only shard 0 is given.
pub struct MetadataPart {
    /// The metadata log as it was read.
    pub log: MetadataLog,
    /// The host of the metadata group, with the state in it.
    pub host: ControllerHost,
}

/// A group that is not served. What recovery found of it stays in the WAL for `log repair`.
#[derive(Debug)]
pub(crate) struct Damaged {
    /// The name of its files, which are moved aside when the replica is removed: the metadata may not name it
    /// any more by then.
    pub(crate) identity: PartitionIdentity,
    /// What is damaged.
    pub(crate) reason: String,
    /// The replica that it is: under this id it begins nothing anew (core/docs/safety.md, rule 8).
    pub(crate) peer: PeerId,
    /// Its newest state, to be put again when its segment is to be freed.
    pub(crate) state: Option<GroupState>,
    /// How far its files counted. Were a checkpoint to leave it out, the next start would take all its files
    /// for leftovers.
    pub(crate) flushed: Option<FlushPoint>,
    /// Its entries in the WAL, to be put again likewise; none when they are more than is kept in memory for
    /// that. Then their segments stay.
    pub(crate) entries: Vec<EntryFrame>,
    /// The damage is in the WAL: the segment that proves it must stay, or a later start would take the group
    /// for sound.
    pub(crate) in_wal: bool,
}

impl Shard {
    /// Starts a shard: its WAL goes on in a new segment, its groups are loaded, what the metadata have more
    /// is made and what they have not is removed.
    ///
    /// # Errors
    /// When the disk fails or a group's state does not hold together.
    pub fn open(
        disk: &dyn Disk,
        seed: &ShardSeed,
        mut recovered: Recovered,
        snapshot: Arc<Snapshot>,
        metadata: Option<MetadataPart>,
    ) -> Result<Self, OpenError> {
        let wal = ShardWal::open(disk, seed.wal.clone(), &mut recovered)?;
        let mut shard = Self::empty(seed, wal, snapshot);
        if let Some(part) = metadata {
            shard.load_metadata(part)?;
        }
        shard.load_partitions(disk, seed, &mut recovered)?;
        for group in recovered.groups.keys() {
            tracing::info!(group = group.0, "a group of a deleted topic is removed");
            shard.context.wal.put_removed(*group);
        }
        if recovered.has_lost_cache {
            shard.warn_of_lost_cache();
        }
        shard.context.set_timer(0, Timer::Periodic);
        shard.context.set_timer(0, Timer::Balance);
        Ok(shard)
    }

    fn empty(seed: &ShardSeed, wal: ShardWal, snapshot: Arc<Snapshot>) -> Self {
        let timing = seed.limits.timing;
        let tick_ms = timing.heartbeat_interval_ms / 2;
        let driver = Driver::new(DriverConfig {
            tick_ms,
            heartbeat_ticks: 2,
            election_ticks: (timing.election_timeout_ms / tick_ms) as usize,
            seed: seed.seed,
            tail_budget_bytes: usize::try_from(seed.limits.tail_bytes_max / 4).unwrap_or(usize::MAX),
            // The shard's own budget holds produce back before this would.
            uncommitted_bytes_max: 1 << 40,
            ..DriverConfig::default()
        });
        let groups = snapshot.topics.values().flat_map(|topic| &topic.partitions).map(|view| view.group);
        let newest_group = groups.max().unwrap_or(RaftGroupId::METADATA);
        let context = ShardContext {
            id: seed.shard,
            node: seed.node,
            directory: seed.identity().directory,
            shard_count: seed.shard_count,
            limits: seed.limits.clone(),
            config: snapshot.config.clone(),
            store: seed.store(),
            driver,
            wal,
            partitions: BTreeMap::new(),
            damaged: BTreeMap::new(),
            snapshot,
            nodes_up: std::collections::BTreeSet::new(),
            older_nodes: Default::default(),
            jobs: BTreeMap::new(),
            timers: std::collections::BTreeSet::new(),
            next_number: 0,
            now: super::Now::default(),
            metrics: seed.metrics.clone(),
            changed: Changed::default(),
            memory: MemoryUse::default(),
            space: Default::default(),
            stopping: Stopping::No,
            out: super::Outputs::default(),
        };
        Self {
            context,
            clients: ClientRequests::default(),
            replication: Replication::new(seed.budgets.clone(), newest_group),
            storage: Storage::default(),
            coordinators: AllCoordinators::default(),
            shares: Default::default(),
            watermarks: Default::default(),
            creation: PartitionCreation::default(),
            caching: Default::default(),
            controller: None,
            start_seed: seed.seed,
            closings: 0,
        }
    }

    fn load_metadata(&mut self, part: MetadataPart) -> Result<(), OpenError> {
        let MetadataPart { log, mut host } = part;
        if let Some(opened) = &log.opened {
            host.found_in_files(opened.files.bytes());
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
        self.on_controller(|controller, context| controller.name_metadata_members(context));
        Ok(())
    }

    fn load_partitions(
        &mut self,
        disk: &dyn Disk,
        seed: &ShardSeed,
        recovered: &mut Recovered,
    ) -> Result<(), OpenError> {
        let snapshot = self.context.snapshot.clone();
        let mut budget = usize::try_from(seed.limits.tail_bytes_max / 4).unwrap_or(usize::MAX);
        let mut spare_bytes = seed.limits.recovery_bytes_max;
        for topic in snapshot.topics.values() {
            for (number, partition) in topic.partitions.iter().enumerate() {
                let Some(own) = self.context.own_replica(partition) else { continue };
                let group = partition.group;
                let identity = topics::identity(topic, number as i32, group);
                let found = recovered.groups.get(&group).and_then(|found| found.state.as_ref());
                if found.is_some_and(|state| state.peer != own) {
                    // What is here was another replica: this node's one is new, and begins with nothing (rule
                    // 8).
                    recovered.groups.remove(&group);
                    self.context.wal.put_removed(group);
                    remove_files(disk, &self.context.store, identity, topics::file_limits(topic))
                        .map_err(|error| OpenError::Group { group, why: error.to_string() })?;
                    self.add_partition(topic, number);
                    continue;
                }
                if let Some(reason) = recovered.damage.reason(group) {
                    let reason = reason.to_owned();
                    let found = recovered.groups.remove(&group).unwrap_or_default();
                    let damaged = Damaged {
                        identity,
                        reason,
                        peer: own,
                        state: found.state,
                        flushed: found.flushed,
                        entries: Vec::new(),
                        in_wal: true,
                    };
                    self.mark_damaged(&topic.name, number, group, damaged);
                    continue;
                }
                let Some(found) = recovered.groups.remove(&group) else {
                    self.add_partition(topic, number);
                    continue;
                };
                let damaged = |reason| {
                    let entries = few_entries(disk, seed, group, &found);
                    Damaged {
                        identity: identity.clone(),
                        reason,
                        peer: own,
                        state: found.state.clone(),
                        flushed: found.flushed,
                        // Entries that are not in memory cannot be written again, so the WAL has to stay.
                        in_wal: entries.len() < found.entries.len(),
                        entries,
                    }
                };
                let policy = topics::roll_policy(&snapshot, &topic.config, &topic.name);
                let limits = topics::file_limits(topic);
                let opened = open_group(
                    disk,
                    seed,
                    &self.context.store.clone(),
                    identity.clone(),
                    limits,
                    group,
                    found.clone(),
                    &policy,
                    &mut budget,
                );
                let fit = |opened: OpenedGroup| {
                    opened.fit(disk, &policy, &mut spare_bytes).map_err(|error| error.to_string())
                };
                let opened = match opened.map_err(|error| error.to_string()).and_then(fit) {
                    Ok(opened) => opened,
                    Err(reason) => {
                        self.mark_damaged(&topic.name, number, group, damaged(reason));
                        continue;
                    }
                };
                let name = topics::partition_name(topic, number as i32);
                let written = opened.files.written().next_offset;
                let log_end = opened.entries.last().map_or(written, LogEntry::next_offset);
                let mut made = Partition::recovered(
                    name,
                    group,
                    topic.config.clone(),
                    opened.files,
                    &opened.state,
                    &self.context.config,
                );
                made.members = partition.replicas.to_vec();
                let (data, limits) = (&opened.state.snapshot_data, producer_limits(&self.context.config));
                let mut recovered =
                    made.recover_producers(disk, opened.snapshot, data, log_end, limits, seed.wall_ms);
                if recovered.is_ok() && files::is_sole_voter(&opened.state) {
                    // No other replica has the entries beyond the end: a repair has given them up.
                    recovered = made.files.remove_snapshots_above(disk, log_end);
                }
                if let Err(error) = recovered {
                    self.mark_damaged(&topic.name, number, group, damaged(error.to_string()));
                    continue;
                }
                self.context.wal.restore_placed(group, opened.placed);
                self.add_recovered(made, opened.state, opened.entries)?;
                self.add_coordinator(&topic.name, group, number as i32);
            }
        }
        Ok(())
    }

    /// The partition is not served: its log has lost something that was acknowledged (core/docs/safety.md,
    /// rules 3 and 8).
    fn mark_damaged(&mut self, topic: &str, number: usize, group: RaftGroupId, damaged: Damaged) {
        tracing::error!(
            group = group.0,
            reason = damaged.reason,
            "{topic}-{number} is damaged and stays offline (KAFKA_STORAGE_ERROR): stop this node and run \
             `chronik-server log repair`"
        );
        if damaged.in_wal {
            tracing::error!(
                shard = self.context.id.0,
                "the WAL of this shard is not recycled until the damaged partition {topic}-{number} is repaired \
                 or replaced; produce requests to all partitions of the shard wait once the WAL is full"
            );
        }
        self.context.damaged.insert(group, damaged);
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
        self.context.partitions.insert(group, partition);
        self.configure_replica(group);
        self.context.tell_unreachable(group, &[]);
        self.storage.delete_leftovers(&mut self.context, group);
        Ok(())
    }
}
