//! The state of one partition replica on its owning shard. It connects the Raft group to the partition's
//! files.
//!
//! Only the owning shard modifies this state. Entries that Raft has committed are *applied*
//! here in order, which advances the high watermark and updates the producer state and leader epochs.
//! Write-behind copies applied entries from Raft's tail to the partition's files.
//!
//! Reading order: `append.rs` (validation of produced batches), `apply.rs` (effects of a commit), `read.rs`
//! (fetch), `tiered.rs` (the list of objects in tiered storage).
//!
//! Invariants: the high watermark is the end of the applied log and never moves back. The log start moves
//! only to the offset of a committed entry, which a follower may also learn from a message (`disk_space/`). A
//! batch is acknowledged only when its exact entry (index, term) is applied, or when every voter has cached
//! that entry (core/docs/safety.md, rule 33).

#![warn(unreachable_pub)]

pub mod append;
pub mod apply;
pub mod deletion_plan;
pub mod early_acks;
mod former;
pub mod in_sync;
pub mod load;
mod producers;
pub mod rate_budget;
pub mod read;
pub mod request;
pub mod schema_ids;
pub mod sequence_gaps;
pub mod tiered;
pub mod traffic;
pub mod watchers;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use chronik_core_config::broker::BrokerConfig;
use chronik_core_config::topic::TopicConfig;
use chronik_core_metadata::command::Replica;
use chronik_core_metadata::names::{SCHEMAS, is_internal};
use chronik_wal::entry::{EntryKind, GroupState, LogEntry, LogStart};
use chronik_wal::epochs::EpochTable;
use chronik_wal::partition::PartitionLog;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::producer_state::{ProducerLimits, ProducerTable};
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, Term, WalWriteNumber};
use uuid::Uuid;

use self::early_acks::EarlyAcks;
use self::in_sync::IsrState;
pub use self::producers::{encode_start_state, replay_files};
use self::sequence_gaps::SequenceGaps;
use self::tiered::Tiered;
use self::watchers::Watchers;

/// A partition's topic name, topic id and index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionName {
    /// The topic.
    pub topic: Arc<str>,
    /// The topic id, which distinguishes topics of the same name.
    pub topic_id: Uuid,
    /// The partition index.
    pub index: i32,
}

/// A request that waits for an entry to be applied. The entry is identified by both index and term, never by
/// the index alone (core/docs/safety.md, rule 12).
#[derive(Clone, Copy, Debug)]
pub struct Waiter {
    /// The entry's index.
    pub index: RaftIndex,
    /// The term it was proposed in.
    pub term: Term,
    /// The request.
    pub who: WaiterKind,
}

/// The kinds of requests that wait for an entry.
#[derive(Clone, Copy, Debug)]
pub enum WaiterKind {
    /// An item of a produce request.
    Produce {
        /// The request's number on the shard.
        slice: u64,
        /// The item's index in this shard's part of the request.
        item: u32,
        /// The base offset to report to the client.
        base_offset: KafkaOffset,
        /// The broker's timestamp, or −1.
        log_append_time_ms: i64,
    },
    /// A DeleteRecords request.
    Delete {
        /// The request's number on the shard.
        request: u64,
        /// The item's index in the request.
        item: u32,
    },
    /// Records that the partition's own coordinator appended.
    Coordinator {
        /// The coordinator's token.
        token: u64,
    },
    /// A transaction marker.
    Marker {
        /// The transaction's producer.
        producer_id: i64,
        /// The marker's number on the shard.
        number: u64,
    },
    /// A metadata change (Raft group 0 only).
    Metadata {
        /// The plan's number.
        plan: u64,
    },
}

/// Returns the limits on a partition's producer state, from the broker's configs.
#[must_use]
pub fn producer_limits(broker: &BrokerConfig) -> ProducerLimits {
    let expiration_ms = i64::from(broker.producer_id_expiration_ms);
    ProducerLimits { expiration_ms, ..ProducerLimits::default() }
}

/// Returns whether a topic is compacted. Internal topics are not, because their coordinators keep them short.
#[must_use]
pub fn is_compacted(config: &TopicConfig, topic: &str) -> bool {
    config.cleanup_compact && !is_internal(topic)
}

/// One replica of a partition.
pub struct Partition {
    /// Its topic and partition index.
    pub name: PartitionName,
    /// Its Raft group.
    pub group: RaftGroupId,
    /// The partition's replicas in assignment order, followed by any other Raft members that have sent
    /// messages to this replica.
    pub members: Vec<Replica>,
    /// Replicas that are lost or replaced, or that a recovery has left out. No message is exchanged with them.
    pub gone: Vec<PeerId>,
    /// The topic's configuration, resolved.
    pub config: Arc<TopicConfig>,
    /// End of the committed and applied log.
    pub high_watermark: KafkaOffset,
    /// The log start offset visible to clients.
    pub log_start: KafkaOffset,
    /// The state of tiered storage. `None` until the partition has had an entry of tiered storage.
    pub tiered: Option<Box<Tiered>>,
    /// The first offset of a tiered partition's Raft log; see [`Partition::local_start`].
    raft_start: KafkaOffset,
    /// The newest log start that was put into the WAL, and the WAL write that makes it durable.
    pub logged_start: (KafkaOffset, WalWriteNumber),
    /// The last entry applied.
    pub applied: RaftIndex,
    /// Idempotent producers.
    pub producers: ProducerTable,
    /// Sequence gaps that producer retries may still close. Leader only.
    pub gaps: SequenceGaps,
    /// The schema ids that the registry has accepted for the topic.
    pub schema_ids: Option<Arc<schema_ids::AcceptedIds>>,
    /// Whether this replica has ever seen a leader.
    pub has_been_led: bool,
    /// Where each leader epoch started.
    pub epochs: EpochTable,
    /// The partition's files.
    pub files: PartitionLog,
    /// Requests that wait for an entry to be applied, by index.
    pub waiters: VecDeque<Waiter>,
    /// Requests that wait for an entry to be on the leader's own disk, by index.
    pub local_waiters: VecDeque<Waiter>,
    /// Requests whose entry is applied and that wait for more replicas than a quorum, by index.
    pub lagging_waiters: VecDeque<Waiter>,
    /// Batches that were acknowledged before their commit. Leader only.
    pub early_acks: EarlyAcks,
    /// The ISR. Leader only.
    pub in_sync: IsrState,
    /// Fetches (by their number on the shard) that wait for the high watermark to move.
    pub fetch_waiters: BTreeSet<u64>,
    /// The consumers to mark at the next change.
    pub watchers: Watchers,
    /// Applied bytes that are not in the files yet.
    pub unwritten_bytes: u64,
    /// When the oldest unwritten entry was applied (monotonic ms).
    pub unwritten_since_ms: Option<u64>,
    /// When a fetch last had to read the files (monotonic ms).
    pub files_read_at_ms: Option<u64>,
    /// Bytes of batches applied since the last producer snapshot.
    pub unkept_bytes: u64,
    /// After this replica has lost leadership, requests wait until this time (monotonic ms) for the new
    /// leader to become known.
    pub successor_until_ms: u64,
    /// The time (monotonic ms) since which this replica has known no leader.
    pub leaderless_since_ms: Option<u64>,
    /// Leadership does not return to the preferred replica before this time, because that replica is corrupt.
    pub keeps_leadership_until_ms: u64,
    /// Whether a proposal that moves the log start is in flight.
    pub trimming: bool,
    /// The offset up to which every replica is compacted.
    pub compacted_everywhere: KafkaOffset,
    /// Whether the last applied entry is empty, in which case it may represent a batch that compaction
    /// removed.
    pub is_after_empty: bool,
    /// The recent bytes from producers.
    pub traffic_in: traffic::Traffic,
    /// The recent bytes to consumers.
    pub traffic_out: traffic::Traffic,
}

impl Partition {
    /// Creates a partition with an empty log.
    #[must_use]
    pub fn new(
        name: PartitionName,
        group: RaftGroupId,
        config: Arc<TopicConfig>,
        files: PartitionLog,
        broker: &BrokerConfig,
    ) -> Self {
        let limits = producer_limits(broker);
        Self {
            name,
            group,
            members: Vec::new(),
            gone: Vec::new(),
            config,
            high_watermark: KafkaOffset(0),
            log_start: KafkaOffset(0),
            tiered: None,
            raft_start: KafkaOffset(0),
            logged_start: (KafkaOffset(0), WalWriteNumber(0)),
            applied: RaftIndex(0),
            producers: ProducerTable::new(limits),
            gaps: SequenceGaps::default(),
            schema_ids: None,
            has_been_led: false,
            epochs: EpochTable::new(),
            files,
            waiters: VecDeque::new(),
            local_waiters: VecDeque::new(),
            lagging_waiters: VecDeque::new(),
            early_acks: EarlyAcks::default(),
            in_sync: IsrState::default(),
            fetch_waiters: BTreeSet::new(),
            watchers: Watchers::default(),
            unwritten_bytes: 0,
            traffic_in: traffic::Traffic::default(),
            traffic_out: traffic::Traffic::default(),
            unwritten_since_ms: None,
            files_read_at_ms: None,
            unkept_bytes: 0,
            successor_until_ms: 0,
            leaderless_since_ms: None,
            keeps_leadership_until_ms: 0,
            trimming: false,
            compacted_everywhere: KafkaOffset(0),
            is_after_empty: false,
        }
    }

    /// Creates a partition from its recovered files and Raft state. WAL entries that are not in the files yet
    /// are applied again later.
    #[must_use]
    pub fn recovered(
        name: PartitionName,
        group: RaftGroupId,
        config: Arc<TopicConfig>,
        files: PartitionLog,
        state: &GroupState,
        broker: &BrokerConfig,
    ) -> Self {
        let written = files.written();
        let mut partition = Self::new(name, group, config, files, broker);
        partition.applied = written.index.max(state.log_start.index);
        partition.high_watermark = written.next_offset.max(state.log_start.base_offset);
        partition.log_start = state.log_start.offset;
        partition.logged_start.0 = state.log_start.offset;
        for run in partition.files.term_runs() {
            partition.epochs.append(run.term.leader_epoch(), run.first_offset);
        }
        partition.epochs.advance_start(partition.log_start);
        partition.is_after_empty = true;
        let non_batch_entries = partition.files.non_batch_entries(RaftIndex(0));
        let compacted = non_batch_entries.filter(|entry| entry.kind == EntryKind::CompactedTo);
        partition.compacted_everywhere =
            compacted.last().and_then(LogEntry::payload_offset).unwrap_or_default();
        partition
    }

    /// Whether its records are compacted.
    #[must_use]
    pub fn is_compacted(&self) -> bool {
        is_compacted(&self.config, &self.name.topic)
    }

    /// Returns how long a batch may remain uncommitted after its acknowledgement, in milliseconds. Returns
    /// `None` if acknowledgements always wait for the commit, as on internal topics.
    #[must_use]
    pub fn write_caching_ms(&self) -> Option<u64> {
        self.config
            .write_caching_ms()
            .filter(|_| !is_internal(&self.name.topic) && *self.name.topic != *SCHEMAS)
    }

    /// Returns whether a batch with `acks=all` is acknowledged but not yet below the high watermark.
    #[must_use]
    pub fn has_uncommitted_acks(&self) -> bool {
        self.early_acks.acks_all_index() > self.applied
    }

    /// Resets the partition to a Raft snapshot: the log is empty and begins at `start`.
    ///
    /// # Panics
    /// If `data` has an invalid list of objects. Continuing without the list would lose the tiered records.
    pub fn install(&mut self, start: LogStart, data: &Bytes, limits: ProducerLimits, wall_ms: i64) {
        self.applied = start.index;
        self.high_watermark = start.base_offset;
        self.log_start = start.offset;
        self.epochs = EpochTable::new();
        self.epochs.append(start.term.leader_epoch(), start.base_offset);
        // The metadata Raft group's snapshot data is a metadata image, not producer state.
        let data = if self.group == RaftGroupId::METADATA { &Bytes::new() } else { data };
        (self.tiered, self.raft_start) = (None, KafkaOffset(0));
        let data =
            self.restore_tiered(data, start.base_offset).expect("the leader's list of objects is valid");
        self.producers = self.decode_start_state(&data, start.base_offset, limits, wall_ms);
        self.unwritten_bytes = 0;
        self.unwritten_since_ms = None;
        self.trimming = false;
        self.compacted_everywhere = KafkaOffset(0);
    }

    /// Makes a request wait until an entry is applied.
    pub fn wait_applied(&mut self, waiter: Waiter) {
        insert_sorted(&mut self.waiters, waiter);
    }

    /// Makes a request wait until an entry is on the local disk.
    pub fn wait_local(&mut self, waiter: Waiter) {
        insert_sorted(&mut self.local_waiters, waiter);
    }

    /// Moves the waiters up to an applied entry into `completed`.
    ///
    /// A waiter succeeds only for its own (index, term). Waiters with a lower index fail, because their entry
    /// was lost.
    pub fn take_waiters(&mut self, index: RaftIndex, term: Term, completed: &mut Vec<(Waiter, bool)>) {
        while let Some(first) = self.waiters.front().copied() {
            if first.index > index {
                return;
            }
            self.waiters.pop_front();
            let is_same_term = first.term == term || is_planted(Bug::WaiterByIndex);
            completed.push((first, first.index == index && is_same_term));
        }
    }

    /// Fails every waiter, because this replica has lost leadership.
    pub fn fail_waiters(&mut self, completed: &mut Vec<(Waiter, bool)>) {
        if is_planted(Bug::WaiterByIndex) {
            return;
        }
        let queues = [&mut self.lagging_waiters, &mut self.waiters, &mut self.local_waiters];
        completed.extend(queues.into_iter().flat_map(|queue| queue.drain(..)).map(|waiter| (waiter, false)));
    }
}

/// Inserts a waiter into a queue sorted by index. Appending is not enough, because a retry of a batch in
/// flight waits for an earlier entry.
fn insert_sorted(waiters: &mut VecDeque<Waiter>, waiter: Waiter) {
    if waiters.back().is_none_or(|last| last.index <= waiter.index) {
        return waiters.push_back(waiter);
    }
    let index = waiters.partition_point(|other| other.index <= waiter.index);
    waiters.insert(index, waiter);
}

#[doc(hidden)]
pub use crate::former::root::*;
