//! The configuration of a run: the planted bugs, the permitted faults, and sizes small enough that segment
//! rolling, recycling, retention and compaction happen within seconds of virtual time.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use chronik_core::node::data::DataSetup;
use chronik_core_config::endpoint::Endpoint;
use chronik_core_config::server::Peer;
use chronik_core_shard::ShardLimits;
use chronik_wal::frame::WalIdentity;
use chronik_wal::partition::{FileCache, PoolLimits};
use chronik_wal::planted::{Bug, InternalBug};
use chronik_wal::shard_wal::WalConfig;
use chronik_wal::types::{NodeId, ShardId};
use rand::Rng;
use rand::rngs::SmallRng;

use super::checks::caching::Caching;
use super::faults::incidents::Incident;

/// The data directory on the simulated disk.
pub const DATA_DIR: &str = "/data";

/// Returns the ID of the node with this index.
#[must_use]
pub fn node_id(number: usize) -> NodeId {
    NodeId(number as i32 + 1)
}

/// Returns the index of the node with this ID.
#[must_use]
pub fn node_number(node: NodeId) -> usize {
    node.0 as usize - 1
}

/// Unix time at the start of a run.
pub const WALL_START_MS: i64 = 1_750_000_000_000;

/// A planted bug: a deliberate defect that the simulator must detect. Most are injected between the shard and
/// the disk, or between the shard and the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// A WAL write is reported as durable before it is written.
    DurableBeforeWrite,
    /// The fdatasync of WAL segments is skipped.
    WalWriteNotSynced,
    /// The last sectors of a WAL write are not written.
    WalWriteTruncated,
    /// The fdatasync of partition files is skipped.
    FilesNotSynced,
    /// Directories are never synced.
    DirectoriesNotSynced,
    /// Producer snapshots are empty after a crash.
    ProducerSnapshotsLost,
    /// A WAL write error is ignored.
    WriteErrorIgnored,
    /// A WAL write that a full disk rejected counts as written.
    RejectedWalWriteIgnored,
    /// Some responses are sent twice.
    ResponseDuplicated,
    /// Some responses are never sent.
    ResponseLost,
    /// Disk completions wait in the queue of an overloaded shard.
    CompletionsQueued,
    /// A response reports a higher high watermark than the partition has.
    WatermarkAhead,
    /// A node whose disk was wiped returns with its old replica identity.
    WipedNodeKeepsIdentity,
    /// A bug planted inside the broker's code.
    InBroker(Bug),
    /// The same, for the bugs that are not exported.
    Internal(InternalBug),
}

/// The features and faults that a run may use.
#[derive(Clone, Debug)]
pub struct RunPlan {
    /// Seed of all randomness in the run.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of those nodes that join the cluster later, with an empty disk.
    pub joining_nodes: usize,
    /// Whether the run is in the large mode, which has its own clients.
    pub is_large: bool,
    /// Whether its operator does nothing but move partitions off a paused node, and cancel that at the last moment.
    pub has_late_cancels: bool,
    /// Whether its operator does nothing but give up nodes that return before one of the survivors knows of that.
    pub has_early_returns: bool,
    /// In the large mode, whether the only faults of a round are those of [`RunPlan::lasting_losses`].
    pub has_lasting_losses: bool,
    /// Whether its operator does nothing but reverse each move that is finished, while the leaders' reports are delayed.
    pub has_reversed_moves: bool,
    /// Whether every round gives up nodes, all of which still have their disks.
    pub has_returning_nodes: bool,
    /// Whether its topics begin with a retention, which is lifted while a node cannot reach the active controller.
    pub has_lifted_retention: bool,
    /// Number of client operations before the faults stop.
    pub operations: u64,
    /// Maximum number of crashes.
    pub crashes: u32,
    /// Whether a crash may be a power cut. If false, every crash is a process kill.
    pub power_cuts: bool,
    /// Disks may be full or slow, or return errors. A disk error terminates the process.
    pub disk_faults: bool,
    /// A node may restart with a different shard count.
    pub has_resharding: bool,
    /// The network may be partitioned, and processes may be paused.
    pub network_partitions: bool,
    /// The network may be congested. Only the checks of the large mode allow for that together with other faults.
    pub has_congestion: bool,
    /// Raft messages may be duplicated and reordered.
    pub has_message_reordering: bool,
    /// Wall clocks may jump.
    pub clock_jumps: bool,
    /// Disks may be lost permanently, one at a time.
    pub has_disk_wipes: bool,
    /// Bits in a stopped node's WAL may flip. This counts toward the same limit as lost disks.
    pub bit_rot: bool,
    /// Replicas are reassigned. If a request leaves a topic in an unknown state, clients switch to a new
    /// topic name.
    pub has_reassignments: bool,
    /// One of the topics is compacted.
    pub has_compaction: bool,
    /// Some producers write in transactions.
    pub has_transactions: bool,
    /// Transactional producers also write to a topic that is concurrently truncated, reassigned and
    /// re-created.
    pub has_topic_churn: bool,
    /// Some topics have time-based or size-based retention.
    pub has_retention: bool,
    /// Clients send DeleteRecords.
    pub deletes_records: bool,
    /// Topics are deleted and created again.
    pub has_topic_recreation: bool,
    /// The limits on producer state are so small that they are reached.
    pub small_limits: bool,
    /// Leadership returns to preferred replicas, and must have done so at the end.
    pub has_leader_rebalance: bool,
    /// Some batches are large and are written directly to their partition files.
    pub direct_writes: bool,
    /// Partitions with large batches use the segment pool: new segments reuse the files of deleted segments.
    pub has_segment_pool: bool,
    /// Fetches from files trigger read-ahead.
    pub has_read_ahead: bool,
    /// Nodes keep a disk reserve, start their WALs with short segments, and have a small memory budget for
    /// recovery.
    pub has_disk_reserve: bool,
    /// If set, all topics have `write.caching` enabled. WAL writes are slowed down, so that batches are
    /// acknowledged before they are synced.
    pub caching: Option<Caching>,
    /// The cluster has an object store, and most topics that are not compacted use tiered storage.
    pub has_tiered_storage: bool,
    /// The object store may be slow, unavailable or wrong.
    pub store_faults: bool,
    /// Topics are mirrored from a simulated source, and promoted.
    pub has_mirror_topics: bool,
    /// Whether the schema registry is on, and a topic validates schema ids.
    pub has_registry: bool,
    /// Whether the load balancer runs. This needs `has_reassignments`.
    pub has_balancer: bool,
    /// The incident of a run that has no other faults.
    pub incident: Option<Incident>,
    /// Each cache report comes with one for a longer log of the previous term, which otherwise is rare.
    pub injects_stale_cache_reports: bool,
    /// The fault of a run in the liveness mode.
    pub lasting_fault: Option<super::LastingFault>,
    /// Users need permissions, which are granted and revoked during the run.
    pub acls: bool,
    /// The run has a consumer group that uses the new protocol, and a share group.
    pub groups: bool,
    /// With `groups`: members reject some records, and the share group has a dead-letter topic.
    pub dead_letters: bool,
    /// Each shard has a consumer that skips unchanged partitions.
    pub has_idle_consumers: bool,
    /// With `has_idle_consumers`: marks hand new batches to those consumers.
    pub has_handovers: bool,
    /// Most small WAL writes go to the shared WAL.
    pub has_shared_wal: bool,
    /// Whether jobs wait for the scheduler of background I/O.
    pub has_scheduler: bool,
    /// Whether growing WALs leave a part of the disk reserve, if there is one.
    pub has_wal_floor: bool,
    /// With `groups`: use a streams group instead of the consumer group.
    pub has_streams_group: bool,
    /// With `groups`: some members of the consumer group use the classic protocol. Not combined with
    /// `has_streams_group`.
    pub has_classic_members: bool,
    /// The disk operation at which to crash, counted from the start of the run, and optionally the one at
    /// which to crash again during recovery.
    pub crash_at_steps: Option<(u64, Option<u64>)>,
    /// The planted bug that the run should detect.
    pub planted_bug: Option<PlantedBug>,
}

impl RunPlan {
    /// Returns a random plan for a single-node cluster, with crashes, power cuts, disk faults and shard count
    /// changes.
    #[must_use]
    pub fn random(seed: u64) -> Self {
        Self {
            seed,
            nodes: 1,
            joining_nodes: 0,
            is_large: false,
            has_late_cancels: false,
            has_early_returns: false,
            has_lasting_losses: false,
            has_reversed_moves: false,
            has_returning_nodes: false,
            has_lifted_retention: false,
            operations: 700,
            crashes: 6,
            power_cuts: true,
            disk_faults: true,
            has_resharding: true,
            network_partitions: false,
            has_congestion: false,
            has_message_reordering: false,
            clock_jumps: false,
            has_disk_wipes: false,
            bit_rot: false,
            has_reassignments: false,
            has_compaction: false,
            has_transactions: false,
            has_topic_churn: false,
            has_retention: true,
            deletes_records: true,
            has_topic_recreation: true,
            small_limits: false,
            has_leader_rebalance: false,
            direct_writes: false,
            has_segment_pool: false,
            has_read_ahead: false,
            has_disk_reserve: false,
            caching: None,
            has_tiered_storage: false,
            store_faults: false,
            has_mirror_topics: false,
            has_registry: false,
            has_balancer: false,
            incident: None,
            injects_stale_cache_reports: false,
            lasting_fault: None,
            acls: false,
            groups: false,
            dead_letters: false,
            has_idle_consumers: false,
            has_handovers: false,
            has_shared_wal: false,
            has_scheduler: false,
            has_wal_floor: false,
            has_streams_group: false,
            has_classic_members: false,
            crash_at_steps: None,
            planted_bug: None,
        }
    }

    /// Returns a random plan for a cluster that `nodes` nodes form. For every fourth seed, one more node
    /// joins.
    #[must_use]
    pub fn cluster(seed: u64, nodes: usize) -> Self {
        let joining_nodes = usize::from(seed % 4 == 1);
        Self {
            nodes: nodes + joining_nodes,
            joining_nodes,
            has_reassignments: true,
            ..Self::fixed_cluster(seed, nodes)
        }
    }

    /// Returns a random plan for `nodes` nodes in which no node joins or leaves, and replicas move only after
    /// a disk loss.
    #[must_use]
    pub fn fixed_cluster(seed: u64, nodes: usize) -> Self {
        Self {
            nodes,
            operations: 900,
            network_partitions: true,
            has_message_reordering: seed.is_multiple_of(3),
            clock_jumps: true,
            has_disk_wipes: true,
            bit_rot: true,
            has_resharding: false,
            ..Self::random(seed)
        }
    }

    /// Returns the number of nodes that initially form the cluster.
    #[must_use]
    pub fn initial_nodes(&self) -> usize {
        self.nodes - self.joining_nodes
    }

    /// Returns the replication factor of topics.
    #[must_use]
    pub fn replication_factor(&self) -> usize {
        self.nodes.min(3)
    }
}

/// Returns the WAL sizes and shard limits of a run, chosen from its seed.
#[must_use]
pub fn random_sizes(rng: &mut SmallRng) -> (WalConfig, ShardLimits) {
    let identity = WalIdentity { node: node_id(0), directory: [7; 16], shard: ShardId(0) };
    let segment_bytes = [64 << 10, 96 << 10, 128 << 10][rng.random_range(0..3)];
    let wal = WalConfig {
        segment_bytes,
        first_segment_bytes: 48 << 10,
        busy_bytes: 0,
        piece_bytes: 64 << 10,
        wal_max_bytes: segment_bytes * rng.random_range(5..9),
        turn_bytes_max: 12 << 10,
        reserve_bytes: 16 << 10,
        segments_kept: 2,
        idle_ms: 100,
        ..WalConfig::new(Path::new(DATA_DIR), identity)
    };
    let limits = ShardLimits {
        tail_bytes_max: rng.random_range(96..400) << 10,
        write_behind_bytes: rng.random_range(2..24) << 10,
        write_behind_age_ms: rng.random_range(20..400),
        pending_max: 1_000,
        segment_pool: PoolLimits { bytes_max: 0, file_bytes_min: 8 << 10, keep_ms: 5_000 },
        metadata_log_bytes: rng.random_range(2..16) << 10,
        coordinator_log_bytes: rng.random_range(2..16) << 10,
        ..ShardLimits::default()
    };
    (wal, limits)
}

/// Adjusts the sizes for runs with direct writes, so that any batch that covers a whole block is written
/// directly.
pub fn adjust_sizes_for_direct_writes(rng: &mut SmallRng, wal: &mut WalConfig, limits: &mut ShardLimits) {
    wal.placed_bytes_min = 8_300;
    limits.ahead_bytes = rng.random_range(32..256) << 10;
}

/// Sets limits on producer state that are low enough for a run to reach.
pub fn set_small_limits(rng: &mut SmallRng, limits: &mut ShardLimits) {
    limits.producer_state_bytes_max = rng.random_range(0..400);
    limits.producer_replay_bytes = 1 << rng.random_range(10..22);
    limits.aborted_max = rng.random_range(2..20);
    limits.producers_max = rng.random_range(10..80);
}

/// The broker configs of a node.
#[must_use]
pub fn broker_configs(number: usize, nodes: usize) -> BTreeMap<String, String> {
    let replicas = nodes.min(3).to_string();
    let min_isr = if nodes >= 3 { "2" } else { "1" };
    let configs = [
        ("node.id", node_id(number).0.to_string()),
        ("offsets.topic.num.partitions", "2".to_owned()),
        ("offsets.topic.replication.factor", replicas),
        ("transaction.state.log.num.partitions", "2".to_owned()),
        ("transaction.state.log.min.isr", min_isr.to_owned()),
        ("min.insync.replicas", min_isr.to_owned()),
        ("log.retention.check.interval.ms", "500".to_owned()),
        ("log.segment.delete.delay.ms", "700".to_owned()),
        ("group.initial.rebalance.delay.ms", "0".to_owned()),
        ("log.cleaner.backoff.ms", "300".to_owned()),
        ("leader.replication.throttled.rate", "100000".to_owned()),
        ("follower.replication.throttled.rate", "80000".to_owned()),
    ];
    configs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Returns the settings for one start of a node.
#[must_use]
pub fn data_setup(
    number: usize,
    initial_nodes: usize,
    wal: &WalConfig,
    limits: &ShardLimits,
    shards: u16,
    seed: u64,
    wall_ms: i64,
) -> DataSetup {
    // A joining node's peer list has the founding nodes and the node itself.
    let peers = (0..initial_nodes).chain((number >= initial_nodes).then_some(number)).map(peer).collect();
    let store_configs = [
        ("remote.log.storage.system.enable", "true"),
        ("remote.list.offsets.request.timeout.ms", "3000"),
        ("store.restore.grace.ms", "0"),
    ];
    let store_configs = store_configs.into_iter().filter(|_| limits.tiering.is_some());
    let store_configs = store_configs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let files = Arc::new(FileCache::new(24));
    // No read cache, one that is soon full, and one that holds all of a run's large batches.
    files.read_cache().set_bytes_max([0, 256 << 10, 4 << 20][(seed % 3) as usize]);
    DataSetup {
        node: node_id(number),
        peers: if initial_nodes > 1 { peers } else { BTreeMap::new() },
        data_dir: DATA_DIR.into(),
        shards,
        wal: wal.clone(),
        limits: limits.clone(),
        configs: broker_configs(number, initial_nodes).into_iter().chain(store_configs).collect(),
        first_users: Vec::new(),
        recency: Arc::default(),
        files,
        // Recover sequentially, so that the seed reproduces the run.
        recovery_threads: 1,
        seed,
        wall_ms,
    }
}

/// Returns the client endpoint of a node.
#[must_use]
pub fn endpoint(number: usize) -> Endpoint {
    Endpoint { host: "localhost".to_owned(), port: 9092 + number as u16 }
}

fn peer(number: usize) -> (NodeId, Peer) {
    let raft = Endpoint { host: "localhost".to_owned(), port: 5001 + number as u16 };
    (node_id(number), Peer { kafka: endpoint(number), raft })
}
