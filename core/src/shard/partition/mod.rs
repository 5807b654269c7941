//! A replica of one partition as its owning shard sees it, above Raft and beside its files.
//!
//! Owned by one [`crate::shard::Shard`], which alone changes it. What Raft has committed is *applied* here,
//! in order: the high watermark moves, producer state and leader epochs follow. What is applied and not yet
//! in the partition's files is written behind from Raft's tail.
//!
//! Reading order: `append.rs` (what a produce request goes through), `apply.rs` (what commit does), `read.rs`
//! (fetch).
//!
//! Invariants: the high watermark is the end of the applied log and never moves back; the log start moves
//! only when a committed entry says so; a batch is acknowledged only when the very entry (index, term) it
//! became is applied, or when every voter has cached that entry (core/docs/safety.md, rule 33).

pub mod append;
pub mod apply;
pub mod early_acks;
pub mod in_sync;
mod producers;
pub mod read;
pub mod sequence_gaps;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use chronik_wal::entry::{EntryKind, GroupState, LogEntry, LogStart};
use chronik_wal::epochs::EpochTable;
use chronik_wal::partition::PartitionLog;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::producer_state::{ProducerLimits, ProducerTable};
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, Term, TurnNumber};
use uuid::Uuid;

use self::early_acks::EarlyAcks;
use self::in_sync::InSync;
pub(super) use self::producers::{encode_start_state, replay_files};
use self::sequence_gaps::Gaps;
use crate::config::broker::BrokerConfig;
use crate::config::topic::TopicConfig;
use crate::metadata::command::Replica;
use crate::metadata::names::is_internal;

/// Names a partition in Kafka's words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionName {
    /// The topic.
    pub topic: Arc<str>,
    /// Its id: another topic of the same name has another one.
    pub topic_id: Uuid,
    /// The partition's number.
    pub index: i32,
}

/// A request that waits for an entry to be applied: exactly the pair (index, term), never the index alone
/// (core/docs/safety.md, rule 12).
#[derive(Clone, Copy, Debug)]
pub struct Waiter {
    /// The entry's index.
    pub index: RaftIndex,
    /// The term it was proposed in.
    pub term: Term,
    /// The request.
    pub who: Waiting,
}

/// The kinds of requests that wait for an entry.
#[derive(Clone, Copy, Debug)]
pub enum Waiting {
    /// A produce slice: its number on the shard, the item within it, and the offset it gets.
    Produce {
        /// The slice's number on the shard.
        slice: u64,
        /// The item's place in the slice.
        item: u32,
        /// What the client is told.
        base_offset: KafkaOffset,
        /// The broker's timestamp, or −1.
        log_append_time_ms: i64,
    },
    /// A DeleteRecords request.
    Delete {
        /// The request's number on the shard.
        request: u64,
        /// The item's place in it.
        item: u32,
    },
    /// Records that the partition's own coordinator appended.
    Coordinator {
        /// The coordinator's token.
        token: u64,
    },
    /// The end of a transaction.
    Marker {
        /// The producer whose transaction it is.
        producer_id: i64,
        /// Its number on the shard.
        number: u64,
    },
    /// A change of metadata (group 0 only).
    Metadata {
        /// The plan's number.
        plan: u64,
    },
}

/// The bounds of a partition's producers, from the broker's configs.
#[must_use]
pub fn producer_limits(broker: &BrokerConfig) -> ProducerLimits {
    let expiration_ms = i64::from(broker.producer_id_expiration_ms);
    ProducerLimits { expiration_ms, ..ProducerLimits::default() }
}

/// Whether a topic's records are compacted. What coordinators write is kept short by themselves.
#[must_use]
pub fn is_compacted(config: &TopicConfig, topic: &str) -> bool {
    config.cleanup_compact && !is_internal(topic)
}

/// One replica of a partition.
pub struct Partition {
    /// Its topic and number.
    pub name: PartitionName,
    /// Its Raft group.
    pub group: RaftGroupId,
    /// Its replicas, in the order of the placement, and other members that wrote to this one.
    pub members: Vec<Replica>,
    /// Replicas that a newer replica on the same node has replaced. Nothing is sent to them.
    pub gone: Vec<PeerId>,
    /// The topic's configuration, resolved.
    pub config: Arc<TopicConfig>,
    /// End of the committed and applied log.
    pub high_watermark: KafkaOffset,
    /// Where the log starts for clients.
    pub log_start: KafkaOffset,
    /// The newest log start that was put into the WAL, and the WAL write that makes it durable.
    pub(crate) logged_start: (KafkaOffset, TurnNumber),
    /// The last entry applied.
    pub applied: RaftIndex,
    /// Idempotent producers.
    pub producers: ProducerTable,
    /// Gaps of these that may close by themselves, where this replica leads.
    pub gaps: Gaps,
    /// This replica has seen a leader.
    pub has_been_led: bool,
    /// Where each leader epoch started.
    pub epochs: EpochTable,
    /// The partition's files.
    pub files: PartitionLog,
    /// Requests that wait for an entry to be applied, by index.
    pub waiters: VecDeque<Waiter>,
    /// Requests that wait for an entry to be on the leader's own disk, by index.
    pub local_waiters: VecDeque<Waiter>,
    /// Requests whose entry is applied and that wait for more disks than the quorum's, by index.
    pub lagging_waiters: VecDeque<Waiter>,
    /// Batches that were acknowledged before their commit, where this replica leads.
    pub early_acks: EarlyAcks,
    /// The replicas in sync, where this one leads.
    pub in_sync: InSync,
    /// Fetches (by their number on the shard) that wait for the high watermark to move.
    pub fetch_waiters: BTreeSet<u64>,
    /// Applied bytes that are not in the files yet.
    pub unwritten_bytes: u64,
    /// When the oldest of these was applied (monotonic ms).
    pub unwritten_since_ms: Option<u64>,
    /// When a fetch last had to read the files (monotonic ms).
    pub files_read_at_ms: Option<u64>,
    /// Bytes of batches applied since the producer state was last kept in a file.
    pub unkept_bytes: u64,
    /// This replica led until a moment ago: until then (monotonic ms) requests wait for word of the new
    /// leader.
    pub successor_until_ms: u64,
    /// Since when (monotonic ms) this replica knows of no leader.
    pub leaderless_since_ms: Option<u64>,
    /// A proposal that moves the log start is on its way.
    pub trimming: bool,
    /// Every replica is compacted up to here.
    pub compacted_everywhere: KafkaOffset,
    /// The entry applied last is empty, and may stand for a batch that compaction has removed.
    pub is_after_empty: bool,
}

impl Partition {
    /// A partition with an empty log.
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
            logged_start: (KafkaOffset(0), TurnNumber(0)),
            applied: RaftIndex(0),
            producers: ProducerTable::new(limits),
            gaps: Gaps::default(),
            has_been_led: false,
            epochs: EpochTable::new(),
            files,
            waiters: VecDeque::new(),
            local_waiters: VecDeque::new(),
            lagging_waiters: VecDeque::new(),
            early_acks: EarlyAcks::default(),
            in_sync: InSync::default(),
            fetch_waiters: BTreeSet::new(),
            unwritten_bytes: 0,
            unwritten_since_ms: None,
            files_read_at_ms: None,
            unkept_bytes: 0,
            successor_until_ms: 0,
            leaderless_since_ms: None,
            trimming: false,
            compacted_everywhere: KafkaOffset(0),
            is_after_empty: false,
        }
    }

    /// A partition as its files and its group's state have it. What the WAL has beyond the files is applied
    /// again.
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
        let others = partition.files.other_entries(RaftIndex(0));
        let compacted = others.filter(|entry| entry.kind == EntryKind::CompactedTo);
        partition.compacted_everywhere =
            compacted.last().and_then(LogEntry::payload_offset).unwrap_or_default();
        partition
    }

    /// Whether its records are compacted.
    #[must_use]
    pub fn is_compacted(&self) -> bool {
        is_compacted(&self.config, &self.name.topic)
    }

    /// For how long acknowledgements may run ahead of the commit; none where each waits for it, as those of
    /// internal topics do.
    #[must_use]
    pub fn write_caching_ms(&self) -> Option<u64> {
        self.config.write_caching_ms().filter(|_| !is_internal(&self.name.topic))
    }

    /// Goes on from a snapshot: the log is empty and begins at `start`.
    pub fn install(&mut self, start: LogStart, data: &Bytes, limits: ProducerLimits, wall_ms: i64) {
        self.applied = start.index;
        self.high_watermark = start.base_offset;
        self.log_start = start.offset;
        self.epochs = EpochTable::new();
        self.epochs.append(start.term.leader_epoch(), start.base_offset);
        // The data of the metadata group is an image.
        let data = if self.group == RaftGroupId::METADATA { &[][..] } else { data };
        self.producers = self.start_state(data, start.base_offset, limits, wall_ms);
        self.unwritten_bytes = 0;
        self.unwritten_since_ms = None;
        self.trimming = false;
        self.compacted_everywhere = KafkaOffset(0);
    }

    /// Has a request wait for an entry to be applied.
    pub fn wait_applied(&mut self, waiter: Waiter) {
        insert_sorted(&mut self.waiters, waiter);
    }

    /// Has a request wait for an entry to be on this disk.
    pub fn wait_local(&mut self, waiter: Waiter) {
        insert_sorted(&mut self.local_waiters, waiter);
    }

    /// Takes the waiters that an applied entry, or the loss of leadership, has decided.
    ///
    /// Those of a lower index whose entry is gone come out as failed: a waiter succeeds only for its own
    /// pair.
    pub fn take_waiters(&mut self, index: RaftIndex, term: Term, decided: &mut Vec<(Waiter, bool)>) {
        while let Some(first) = self.waiters.front().copied() {
            if first.index > index {
                return;
            }
            self.waiters.pop_front();
            let is_own = first.term == term || is_planted(Bug::WaiterByIndex);
            decided.push((first, first.index == index && is_own));
        }
    }

    /// Every waiter, because this replica does not lead any more.
    pub fn fail_waiters(&mut self, decided: &mut Vec<(Waiter, bool)>) {
        if is_planted(Bug::WaiterByIndex) {
            return;
        }
        let queues = [&mut self.lagging_waiters, &mut self.waiters, &mut self.local_waiters];
        decided.extend(queues.into_iter().flat_map(|queue| queue.drain(..)).map(|waiter| (waiter, false)));
    }
}

/// Puts a waiter into a queue that is sorted by index: a duplicate in flight waits for an entry before the
/// newest.
fn insert_sorted(waiters: &mut VecDeque<Waiter>, waiter: Waiter) {
    let place = waiters.partition_point(|other| other.index <= waiter.index);
    waiters.insert(place, waiter);
}
