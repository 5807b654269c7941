//! A shard's inputs and outputs: events, jobs, timers and outputs, plus its limits.
//!
//! Data types only. [`super::Shard::handle`] consumes events, and [`super::Shard::take_outputs`] returns the
//! outputs to execute.

use std::path::PathBuf;
use std::sync::Arc;

use chronik_core_config::timing::RaftTiming;
use chronik_core_coordinator::share::dead_letters::{DeadLetterBatch, DeadLetterJob};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_metadata::state::Change;
use chronik_raft::eraftpb::MessageType;
use chronik_wal::disk::Disk;
use chronik_wal::partition::{FileDone, FileJob, FilesError, JobClass, PoolLimits};
use chronik_wal::shard_wal::{WalJob, WalWrite};
use chronik_wal::tiered::{StoreError, StoreRequest, StoreResponse};
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, ShardId, WalWriteNumber};
use chronik_wal::write_cache::{CacheFile, CacheJob};

use super::clients::{ValidateJob, ValidatedBatch};
use super::coordinators::MetadataWait;
use super::message::{Call, LeaderEvent, PeerMessage, PeerOut, Reply, Request};
use super::partition::schema_ids::{CheckedBatch, SchemaCheck};
use super::remote::TieringLimits;
use super::storage::integrity_job::{IntegrityDone, IntegrityJob};
use super::storage::scrub::Verification;
use super::tiering::{BlockJob, ReadBlock};

/// An input to a shard.
#[derive(Debug)]
pub enum Event {
    /// A request from a connection of this node.
    Request {
        /// The destination of the reply.
        call: Call,
        /// The request.
        request: Request,
    },
    /// The WAL write with this number is durable.
    TurnDurable(WalWriteNumber),
    /// The WAL write in flight failed with a transient error. It is retried until it succeeds.
    TurnRefused,
    /// A job has finished.
    JobDone(JobId, JobDone),
    /// The schema registry has checked a batch of [`Outputs::schema_checks`].
    SchemaIdsChecked(Box<CheckedBatch>),
    /// A request to the object store has ended.
    StoreDone(JobId, Result<StoreResponse, StoreError>),
    /// A new metadata snapshot, and the changes that led to it.
    Metadata(Arc<Snapshot>, Arc<[Change]>),
    /// A coordinator of this node needs the newest metadata (shard 0 only).
    AskMetadata(MetadataWait),
    /// The reply to `AskMetadata`: the metadata snapshot that was last published is as recent as the
    /// coordinator requested. The flag is false if the active controller could not be reached.
    MetadataKnown(MetadataWait, bool),
    /// Leaders changed on another shard (shard 0 only).
    Leaders(Vec<LeaderEvent>),
    /// A message from a shard of another node.
    Peer {
        /// The sending node.
        from: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// A node that just became reachable runs an older chronik version, which lacks some features. Carries
    /// the node's inter-node protocol version. Precedes [`Event::NodeUp`].
    OlderNode(NodeId, u16),
    /// The shard count of a node whose peer connection has come up. Precedes [`Event::NodeUp`].
    NodeShards(NodeId, u16),
    /// A node has become reachable.
    NodeUp(NodeId),
    /// A node has become unreachable.
    NodeDown {
        /// The node.
        node: NodeId,
        /// Whether its process is known to be down, rather than just unresponsive.
        refused: bool,
    },
    /// The connection from a shard of another node has closed.
    IncomingDown {
        /// The node.
        node: NodeId,
        /// Its shard that had opened the connection.
        source: ShardId,
        /// Its number of shards.
        shard_count: u16,
    },
    /// News from another shard about the fitness of nodes to lead.
    Fitness(crate::fitness::HealthUpdate),
    /// Another node reports that this node was removed from the cluster or replaced (shard 0 only).
    Expelled {
        /// The reporting node.
        by: NodeId,
    },
    /// A Raft message was dropped because the peer connection could not queue it.
    Unsent {
        /// The Raft group.
        group: RaftGroupId,
        /// The destination replica.
        to: PeerId,
        /// The message type.
        kind: MessageType,
    },
    /// Shut down: reject new requests, complete those in flight, and flush everything to disk.
    Stop,
}

impl Event {
    /// Returns whether this event overtakes the shard's queue. A delayed disk completion would hold up every commit,
    /// and make a healthy disk look hung, as would a delayed status of a shard. A delayed message of the metadata quorum
    /// would depose the active controller.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        match self {
            Self::TurnDurable(_) | Self::TurnRefused | Self::JobDone(..) | Self::Fitness(_) => true,
            Self::Peer { message: PeerMessage::Raft { group, .. }, .. } => *group == RaftGroupId::METADATA,
            _ => false,
        }
    }
}

/// Identifies a job within a shard. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId(pub u64);

/// Blocking work for a helper thread.
#[derive(Debug)]
pub enum Job {
    /// Works on a partition's files.
    File(FileJob),
    /// Works on the WAL's segments.
    Wal(WalJob),
    /// Creates the write cache.
    Cache(CacheJob),
    /// Decompresses and validates newly produced batches.
    Open(ValidateJob),
    /// Measures the free space of a directory's file system.
    FreeSpace(PathBuf),
    /// Reads a block for an upload to the object store.
    Block(BlockJob),
    /// Builds a batch for a dead-letter topic.
    Letters(DeadLetterJob),
    /// Works for a repair or for the scrubber.
    Integrity(IntegrityJob),
}

impl Job {
    /// Returns the kind of this job, which selects its helper threads.
    #[must_use]
    pub fn class(&self) -> JobClass {
        match self {
            Self::File(job) => job.class(),
            Self::Wal(_) => JobClass::Wal,
            Self::Cache(_) => JobClass::Write,
            Self::Block(_) => JobClass::Read,
            Self::Integrity(_) => JobClass::Compaction,
            Self::Open(_) | Self::FreeSpace(_) | Self::Letters(_) => JobClass::Request,
        }
    }

    /// Runs the job. Blocks the calling thread.
    #[must_use]
    pub fn run(self, disk: &dyn Disk) -> JobDone {
        match self {
            Self::File(job) => JobDone::File(job.run(disk)),
            Self::Wal(job) => JobDone::Wal(job.run(disk)),
            Self::Cache(job) => JobDone::Cache(job.run(disk)),
            Self::Open(job) => JobDone::Opened(job.run()),
            Self::FreeSpace(directory) => JobDone::FreeSpace(disk.free_space(&directory).ok()),
            Self::Block(job) => JobDone::Block(job.run(disk)),
            Self::Integrity(job) => JobDone::Integrity(job.run(disk)),
            Self::Letters(job) => JobDone::Letters(job.run()),
        }
    }
}

/// The result of a [`Job`].
#[derive(Debug)]
pub enum JobDone {
    /// The result of a job on a partition's files.
    File(FileDone),
    /// The result of a job on the WAL.
    Wal(std::io::Result<()>),
    /// The new write cache.
    Cache(std::io::Result<CacheFile>),
    /// The batches with their validation results.
    Opened(Vec<ValidatedBatch>),
    /// Free bytes, if the file system reports them.
    FreeSpace(Option<u64>),
    /// The block for an upload.
    Block(Result<ReadBlock, FilesError>),
    /// The batch for a dead-letter topic.
    Letters(DeadLetterBatch),
    /// The result of work for a repair or for the scrubber.
    Integrity(IntegrityDone),
}

impl JobDone {
    /// Returns the error of a job that has read partition files.
    pub(crate) fn read_error(&self) -> Option<&FilesError> {
        match self {
            Self::File(
                FileDone::Read(Err(error)) | FileDone::Entries(Err(error)) | FileDone::FoundTime(Err(error)),
            )
            | Self::Block(Err(error)) => Some(error),
            _ => None,
        }
    }
}

/// The actions that the runtime must execute for a shard. Drained after each step.
#[derive(Debug, Default)]
pub struct Outputs {
    /// Replies, each for the shard whose connection sent the request.
    pub replies: Vec<(Call, Reply)>,
    /// Events for shards of this node, possibly including this shard.
    pub messages: Vec<(ShardId, Event)>,
    /// Messages to other nodes, in order.
    pub peer: Vec<PeerOut>,
    /// The next WAL write. At most one is in flight.
    pub turn: Option<WalWrite>,
    /// Jobs for the helper threads.
    pub jobs: Vec<(JobId, Job)>,
    /// Requests to the object store. They must not run on the helper threads, or a slow store would delay
    /// Produce requests.
    pub store: Vec<(JobId, StoreRequest)>,
    /// Batches whose schema ids the registry must check. Each must get a result.
    pub schema_checks: Vec<SchemaCheck>,
    /// A new metadata snapshot for all shards, and what changed (shard 0 only).
    pub publish: Option<(Arc<Snapshot>, Arc<[Change]>)>,
    /// A fatal error. The process must exit immediately, without another write.
    pub fatal: Option<String>,
    /// Evidence that the data directory is an outdated copy. The process must record it and exit immediately.
    pub outdated: Option<String>,
}

/// The resource limits of a shard.
#[derive(Clone, Debug)]
pub struct ShardLimits {
    /// Election timeout and heartbeat interval.
    pub timing: RaftTiming,
    /// Memory budget for entries (uncommitted, not yet written, and cached), in bytes: see rule 7. Leader
    /// replicas and follower replicas may each use at most three quarters of it (`memory.rs`).
    pub tail_bytes_max: u64,
    /// Number of bytes that one write-behind job writes to a partition's files.
    pub write_behind_bytes: u64,
    /// Maximum time before applied entries are written to the partition files.
    pub write_behind_age_ms: u64,
    /// Maximum space preallocated in a file for direct writes of large batches. At full speed, the disk
    /// writes this much in a fraction of a second.
    pub ahead_bytes: u64,
    /// Limits of the node's pool of deleted segment files.
    pub segment_pool: PoolLimits,
    /// Read-ahead starts after a fetch has read this many bytes of a segment, if at least as many remain.
    pub read_ahead_from_bytes: u64,
    /// Produce requests are rejected when the node's free disk space falls to this many bytes (`disk_space/`). 0
    /// disables the reserve.
    pub disk_reserve_bytes: u64,
    /// Maximum record bytes in fetches that are waiting or being read. Above it, fetches return less data.
    pub fetch_bytes_max: u64,
    /// This shard's contribution to the node's memory for the keys of compaction rounds, which any shard may use.
    pub compaction_bytes_max: u64,
    /// Maximum bytes of WAL entries kept in memory during recovery. If the WAL holds more, recovery writes
    /// committed entries to the partition files to stay within the limit.
    pub recovery_bytes_max: u64,
    /// Maximum number of pending requests (produce, fetch, offsets). Further requests are answered as
    /// unavailable.
    pub pending_max: usize,
    /// A coordinator rewrites its live state once its partition has grown by at least this many bytes, and
    /// also by at least four times the size of that state.
    pub coordinator_log_bytes: u64,
    /// When the metadata log has grown by this many bytes, a metadata image is written and the log before it
    /// is dropped.
    pub metadata_log_bytes: u64,
    /// Once the cluster metadata has this size, changes that enlarge it are rejected. The metadata must fit
    /// in one frame between nodes, which holds 102 MiB.
    pub metadata_bytes_max: u64,
    /// New producers are rejected once all partitions together have this many. The default corresponds to
    /// about 3 GB of memory.
    pub producers_max: u64,
    /// New transactions are rejected once a partition's retained log has this many aborted transactions. The
    /// default corresponds to 96 MB of memory.
    pub aborted_max: usize,
    /// A partition's producer state above this size is kept in a snapshot file instead of the WAL.
    pub producer_state_bytes_max: usize,
    /// Bytes of batches after which a partition writes a producer snapshot. A restart replays roughly this
    /// much.
    pub producer_replay_bytes: u64,
    /// The limits of tiered storage, or `None` if the node has no object store.
    pub tiering: Option<TieringLimits>,
    /// The URL of the object store, for the server log.
    pub store_url: Option<Arc<str>>,
}

impl Default for ShardLimits {
    fn default() -> Self {
        Self {
            timing: RaftTiming::default(),
            tail_bytes_max: 128 << 20,
            write_behind_bytes: 1 << 20,
            write_behind_age_ms: 2_000,
            ahead_bytes: 64 << 20,
            segment_pool: PoolLimits::default(),
            read_ahead_from_bytes: 256 << 10,
            disk_reserve_bytes: 0,
            fetch_bytes_max: 128 << 20,
            compaction_bytes_max: u64::MAX,
            recovery_bytes_max: u64::MAX,
            pending_max: 100_000,
            coordinator_log_bytes: 16 << 20,
            metadata_log_bytes: 8 << 20,
            metadata_bytes_max: 80 << 20,
            producers_max: 10_000_000,
            aborted_max: 4_000_000,
            producer_state_bytes_max: 1 << 20,
            producer_replay_bytes: 16 << 20,
            tiering: None,
            store_url: None,
        }
    }
}

/// The purpose of a job, which determines the handler of its result.
#[derive(Debug)]
pub(crate) enum JobOwner {
    /// An append or sync of the partition's files.
    Files(RaftGroupId),
    /// A read for a fetch item.
    Fetch { fetch: u64, item: usize },
    /// An offset lookup by timestamp.
    Offsets { request: u64, item: usize },
    /// A read of the entries in `low..high` for a lagging follower.
    CatchUp { group: RaftGroupId, low: RaftIndex, high: RaftIndex },
    /// The replay of a coordinator's partition, from this offset on.
    CoordinatorLoad(RaftGroupId, KafkaOffset),
    /// A job for the share group window (the in-flight records of one share group in one partition) with
    /// this number.
    Share(u64),
    /// Work on the WAL or its write cache.
    Wal,
    /// A measurement of free disk space.
    FreeSpace,
    /// The same for a separate WAL disk.
    WalFreeSpace,
    /// Decompression and validation of batches before they are proposed.
    Validation,
    /// A read-ahead for a consumer's next fetch, identified by its number.
    ReadAhead(u64),
    /// A read of the next block of the object that is being built.
    Upload,
    /// A read of a partition's first batch that is not uploaded, for its timestamp.
    UploadLag(RaftGroupId),
    /// A read of the next block of a lost object.
    LostObjectRead,
    /// A read of the scrubber.
    ScrubRead(Box<Verification>),
    /// A read for request `id` of a repair on `node`.
    RepairSource { group: RaftGroupId, node: NodeId, id: u64 },
    /// Other work for a repair or for the scrubber.
    Integrity,
    /// Deletion of dropped segment files.
    SegmentDeletion,
    /// Removal of files that a replaced replica has left.
    ReplacedFilesDeletion,
    /// One step of a partition's compaction.
    Compaction(RaftGroupId),
    /// Deletion of all files of a removed replica.
    ReplicaFilesDeletion(RaftGroupId),
}

/// The action to take when a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    Produce(u64),
    /// The coordinator did not verify a producer's transaction in time.
    Verification(RaftGroupId, i64),
    Fetch(u64),
    /// A request has waited too long for batches to be committed that write caching had already acknowledged.
    CommitWait(Call),
    Delete(u64),
    Plan(u64),
    Forward(u64),
    /// Shard 0 runs its periodic tasks.
    Controller,
    Coordinator(RaftGroupId),
    /// A deadline of the share group window or pending share request with this number.
    Share(u64),
    /// Other nodes did not report their high watermarks in time.
    Watermarks(u32),
    /// Transfer leaderships back to the preferred replicas.
    LeaderBalance,
    /// Take the next steps of ongoing replica reassignments.
    Membership,
    /// Continue reading entries for lagging followers.
    CatchUp,
    /// Retry or time out the leader elections that a client requested.
    Election(u64),
    /// Check the leadership transfers in progress.
    Transfers,
    /// Recheck which replicas are in sync.
    InSync,
    /// A throttled replica may continue to catch up.
    Throttle,
    /// A ListOffsets request has waited too long for the object store.
    Offsets(u64),
    /// A rate limit of tiered storage lets uploads or reads continue.
    StoreRate,
    /// Run time-based cleanup: expired segments, expired producers, renamed files.
    Periodic,
    /// A replica that a recovery has chosen tries again to become the only voter.
    Recovery,
    /// The scrubber's rate allows its next read.
    Scrub,
}
