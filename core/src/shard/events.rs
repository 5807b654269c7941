//! What happens to a shard and what it wants done: its events, jobs, timers and outputs, and its bounds.
//!
//! Only data. [`super::Shard::handle`] takes events in, [`super::Shard::take_outputs`] gives what is to be
//! carried out.

use std::path::PathBuf;
use std::sync::Arc;

use chronik_raft::eraftpb::MessageType;
use chronik_wal::disk::Disk;
use chronik_wal::partition::{FileDone, FileJob, PoolLimits};
use chronik_wal::shard_wal::{TurnWrite, WalJob};
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, ShardId, TurnNumber};
use chronik_wal::write_cache::{CacheFile, CacheJob};

use super::clients::{OpenJob, Opened};
use super::coordinators::MetadataWait;
use super::message::{Call, LeaderEvent, PeerMessage, PeerOut, Reply, Request};
use crate::config::timing::RaftTiming;
use crate::metadata::snapshot::Snapshot;
use crate::metadata::state::Change;

/// The time of an event: the monotonic clock for timers, the wall clock for timestamps and retention only
/// (rule 22).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds of a clock that never goes back.
    pub mono_ms: u64,
    /// Unix time in milliseconds.
    pub wall_ms: i64,
}

/// What happens to a shard.
#[derive(Debug)]
pub enum Event {
    /// A question from a connection of this node.
    Request {
        /// Where the answer goes.
        call: Call,
        /// The question.
        request: Request,
    },
    /// The WAL turn with this number is on the disk.
    TurnDurable(TurnNumber),
    /// The disk does not take the WAL turn in flight for now. It is tried until it does.
    TurnRefused,
    /// A job has ended.
    JobDone(JobId, JobDone),
    /// The metadata snapshot changed, and by what.
    Metadata(Arc<Snapshot>, Arc<[Change]>),
    /// A coordinator of this node needs the newest metadata (shard 0 only).
    AskMetadata(MetadataWait),
    /// The metadata published last are those that a coordinator of this shard has asked for. False where the
    /// metadata leader could not be asked.
    MetadataKnown(MetadataWait, bool),
    /// Leaders changed on another shard (shard 0 only).
    Leaders(Vec<LeaderEvent>),
    /// A shard of another node says something.
    Peer {
        /// The node.
        from: NodeId,
        /// What it says.
        message: PeerMessage,
    },
    /// A node that can be reached now runs an older chronik, which lacks some of what this one does. Comes
    /// before [`Event::NodeUp`], with its version of the protocol between nodes.
    OlderNode(NodeId, u16),
    /// The number of shards of a node whose link has come up; comes before [`Event::NodeUp`].
    NodeShards(NodeId, u16),
    /// A node can be reached now.
    NodeUp(NodeId),
    /// A node cannot be reached any more.
    NodeDown {
        /// The node.
        node: NodeId,
        /// Its process is known to be gone, not only silent.
        refused: bool,
    },
    /// A node says that this one was removed from the cluster (shard 0 only).
    Expelled {
        /// The node.
        by: NodeId,
    },
    /// A message of Raft found no room on the link to its node.
    Unsent {
        /// The group.
        group: RaftGroupId,
        /// The replica that it was for.
        to: PeerId,
        /// What it was.
        kind: MessageType,
    },
    /// Stop: refuse what is new, answer what is in flight, write everything out.
    Stop,
}

/// Names a job of a shard; never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId(pub u64);

/// Blocking work for a helper thread.
#[derive(Debug)]
pub enum Job {
    /// On a partition's files.
    File(FileJob),
    /// On the WAL's segments.
    Wal(WalJob),
    /// Creates the write cache.
    Cache(CacheJob),
    /// On batches that have just come.
    Open(OpenJob),
    /// Measures the free space of a directory's file system.
    FreeSpace(PathBuf),
}

impl Job {
    /// Does it. Blocks.
    #[must_use]
    pub fn run(self, disk: &dyn Disk) -> JobDone {
        match self {
            Self::File(job) => JobDone::File(job.run(disk)),
            Self::Wal(job) => JobDone::Wal(job.run(disk)),
            Self::Cache(job) => JobDone::Cache(job.run(disk)),
            Self::Open(job) => JobDone::Opened(job.run()),
            Self::FreeSpace(directory) => JobDone::FreeSpace(disk.free_space(&directory).ok()),
        }
    }
}

/// What came of a [`Job`].
#[derive(Debug)]
pub enum JobDone {
    /// Of a partition's files.
    File(FileDone),
    /// Of the WAL.
    Wal(std::io::Result<()>),
    /// The new write cache.
    Cache(std::io::Result<CacheFile>),
    /// The batches, judged.
    Opened(Vec<Opened>),
    /// Free bytes, if the file system reports them.
    FreeSpace(Option<u64>),
}

/// What a shard wants done. Drained after each turn.
#[derive(Debug, Default)]
pub struct Outputs {
    /// Answers, to the shard of the connection that asked.
    pub replies: Vec<(Call, Reply)>,
    /// What other shards of this node (or this one) are to take in.
    pub messages: Vec<(ShardId, Event)>,
    /// Messages to other nodes, in order.
    pub peer: Vec<PeerOut>,
    /// The WAL turn to write and sync. At most one is in flight.
    pub turn: Option<TurnWrite>,
    /// Jobs for the helper threads.
    pub jobs: Vec<(JobId, Job)>,
    /// A new metadata snapshot for all shards, and what changed (shard 0 only).
    pub publish: Option<(Arc<Snapshot>, Arc<[Change]>)>,
    /// The node cannot go on: the process must end at once, without another write.
    pub fatal: Option<String>,
    /// Evidence that the data directory is an outdated copy. The process must record it and end at once.
    pub outdated: Option<String>,
}

/// The bounds of a shard.
#[derive(Clone, Debug)]
pub struct ShardLimits {
    /// Election timeout and heartbeat interval.
    pub timing: RaftTiming,
    /// Bytes of entries in memory (uncommitted, not yet written, and cached): the budget of rule 7. Neither
    /// what this node leads nor what it follows takes more than three quarters (`memory.rs`).
    pub tail_bytes_max: u64,
    /// Bytes of a partition that are written to its files in one job.
    pub write_behind_bytes: u64,
    /// Applied entries reach the files at the latest after this time.
    pub write_behind_age_ms: u64,
    /// Most space that is preallocated in a file that large batches go to directly: a fraction of a second at
    /// the disk's full speed.
    pub ahead_bytes: u64,
    /// Limits of the node's pool of deleted segment files.
    pub segment_pool: PoolLimits,
    /// After a fetch has read this many bytes of a segment, and as many follow, the next ones are read ahead.
    pub read_ahead_from_bytes: u64,
    /// Free disk space of the whole node at which produce is rejected (`space.rs`); 0 for none.
    pub disk_reserve_bytes: u64,
    /// Bytes of records in the fetches that wait or are being read; beyond it fetches return less.
    pub fetch_bytes_max: u64,
    /// Most memory for the keys of a round of compaction, whatever `log.cleaner.dedupe.buffer.size` allows.
    pub compaction_bytes_max: u64,
    /// Bytes of WAL entries that a start keeps in memory; further committed ones go to partition files first.
    pub recovery_bytes_max: u64,
    /// Requests that wait for something (produce, fetch, offsets); more are answered as unavailable.
    pub pending_max: usize,
    /// A coordinator writes its live state again when its partition has grown by this much, and by four times
    /// that state.
    pub coordinator_log_bytes: u64,
    /// The metadata are written as an image, and the log before it is dropped, when the log has grown by this
    /// much.
    pub metadata_log_bytes: u64,
    /// Size of the cluster metadata at which changes that add to it are rejected. A frame holds 102 MiB.
    pub metadata_bytes_max: u64,
    /// Producers of all partitions together, at which new ones are rejected: about 3 GB of memory.
    pub producers_max: u64,
    /// Aborted transactions in the retained log of a partition, at which new transactions are rejected: 96 MB.
    pub aborted_max: usize,
    /// A partition's producer state above this size is kept in a snapshot file instead of the WAL.
    pub producer_state_bytes_max: usize,
    /// Bytes of batches after which a partition writes a producer snapshot: about what a restart replays.
    pub producer_replay_bytes: u64,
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
        }
    }
}

/// What a job is for.
#[derive(Debug)]
pub(crate) enum JobOwner {
    /// An append or sync of the partition's files.
    Files(RaftGroupId),
    /// A read for a fetch item.
    Fetch { fetch: u64, item: usize },
    /// A search by time.
    Offsets { request: u64, item: usize },
    /// Entries in `low..high` for a follower that lags.
    CatchUp { group: RaftGroupId, low: RaftIndex, high: RaftIndex },
    /// The replay of a coordinator's partition, from this offset on.
    Load(RaftGroupId, KafkaOffset),
    /// A share group's window, by its number.
    Share(u64),
    /// The WAL itself.
    Wal,
    /// A measurement of free disk space.
    Space,
    /// Batches that are opened before they are proposed.
    Opening,
    /// A read for the next fetch of a consumer, by its number.
    ReadAhead(u64),
    /// Files that were dropped.
    Deleted,
    /// A step of the compaction of a partition.
    Compaction(RaftGroupId),
    /// All files of a removed replica.
    RemovedFiles(RaftGroupId),
}

/// A time at which something is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    Produce(u64),
    /// A coordinator has had its time to let a producer into a transaction.
    Admission(RaftGroupId, i64),
    Fetch(u64),
    /// A request has waited too long for the commit of batches that were acknowledged early.
    Commit(Call),
    Delete(u64),
    Plan(u64),
    Forward(u64),
    /// Shard 0 runs its periodic tasks.
    Controller,
    Coordinator(RaftGroupId),
    /// A share group's window, or a request that waits for some, by its number.
    Share(u64),
    /// Other nodes have had their time to tell high watermarks.
    Watermarks(u32),
    /// Time to give leaderships back to the preferred replicas.
    Balance,
    /// Time for the next steps towards other placements.
    Membership,
    /// Time to read on for followers.
    CatchUp,
    /// Leaders that a client wants are asked for again, or given up.
    Election(u64),
    /// Time to look at transfers of leadership.
    Transfers,
    /// Time to look at which replicas are in sync.
    InSync,
    /// A replica that is throttled may catch up further.
    Throttle,
    /// Time to look at what only time changes: expired segments, producers, renamed files.
    Periodic,
}
