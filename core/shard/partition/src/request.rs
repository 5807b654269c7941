//! The part of a produce or fetch request that concerns one partition, and its outcome. Plain data, which moves
//! between shards.

use bytes::Bytes;
use chronik_net_codec::ErrorCode;
use chronik_wal::batch::batches;
use chronik_wal::producer_state::AbortedTransaction;
use chronik_wal::types::{KafkaOffset, LeaderEpoch, NodeId, RaftGroupId, ShardId, Term};

/// The time of an event, on two clocks. Timers use the monotonic clock. The wall clock is used only for
/// timestamps and retention (rule 22).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time in milliseconds.
    pub mono_ms: u64,
    /// Unix time in milliseconds.
    pub wall_ms: i64,
}

/// The destination of a reply: the requesting shard and its id for the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Call {
    /// The shard that waits for the reply.
    pub origin: ShardId,
    /// That shard's id for the request. Never reused.
    pub id: u64,
}

/// Whether the maximum timestamp in a batch's header is known to match its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderTrust {
    /// Unknown: the client may write a wrong value.
    Claimed,
    /// The client is known to write the correct value.
    Known,
    /// The batch has been decompressed and validated, and its header corrected.
    Checked,
    /// The batch comes from the source of a mirror topic, has its offset, and may be appended only in this term.
    Mirrored(Term),
    /// The batch comes from the schema registry, and may be appended only at its base offset.
    Registry,
}

/// The result of a produced batch.
#[derive(Clone, Debug)]
pub struct ProduceOutcome {
    /// NONE when the batch is as durable as requested.
    pub error: ErrorCode,
    /// The first record's offset; −1 with an error.
    pub base_offset: KafkaOffset,
    /// The broker's timestamp where the topic uses it, else −1.
    pub log_append_time_ms: i64,
    /// The log start offset; −1 where not known.
    pub log_start_offset: KafkaOffset,
    /// Indexes of the rejected records, with the reason (INVALID_RECORD).
    pub record_errors: Vec<(i32, String)>,
    /// A human-readable reason for the rejection.
    pub message: Option<String>,
    /// With NOT_LEADER_OR_FOLLOWER: the leader, as far as this node knows (KIP-951).
    pub leader: Option<LeaderHint>,
    /// With NOT_LEADER_OR_FOLLOWER: whether this node has not known any leader for a while.
    pub is_orphaned: bool,
}

impl ProduceOutcome {
    /// Creates an outcome that rejects the batch with a reason.
    #[must_use]
    pub fn with_message(error: ErrorCode, message: &str) -> Self {
        Self { message: Some(message.to_owned()), ..Self::rejected(error) }
    }

    /// Creates an outcome that rejects the batch with `error`.
    #[must_use]
    pub fn rejected(error: ErrorCode) -> Self {
        Self {
            error,
            base_offset: KafkaOffset(-1),
            log_append_time_ms: -1,
            log_start_offset: KafkaOffset(-1),
            record_errors: Vec::new(),
            message: None,
            leader: None,
            is_orphaned: false,
        }
    }
}

/// A partition's leader, as reported to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader's node; −1 for none.
    pub node: NodeId,
    /// The leader epoch; −1 if unknown.
    pub epoch: LeaderEpoch,
}

/// Which records a reader may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// Up to the high watermark.
    ReadUncommitted,
    /// Up to the last stable offset.
    ReadCommitted,
}

/// One partition of a fetch.
#[derive(Clone, Copy, Debug)]
pub struct FetchItem {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The offset to read from.
    pub offset: KafkaOffset,
    /// Maximum bytes to return for this partition.
    pub max_bytes: u32,
    /// The leader epoch known to the client; −1 for none (KIP-320).
    pub current_epoch: LeaderEpoch,
    /// The epoch of the last record that the client has; −1 for none (KIP-595).
    pub last_fetched_epoch: LeaderEpoch,
}

/// The result of fetching one partition.
#[derive(Clone, Debug)]
pub struct FetchOutcome {
    /// NONE, or the reason that no records are returned.
    pub error: ErrorCode,
    /// The high watermark; −1 with an error.
    pub high_watermark: KafkaOffset,
    /// The last stable offset.
    pub last_stable_offset: KafkaOffset,
    /// The log start offset.
    pub log_start_offset: KafkaOffset,
    /// Whole batches, uncopied.
    pub records: Vec<Bytes>,
    /// For `read_committed` consumers: the aborted transactions that overlap the records.
    pub aborted: Vec<AbortedTransaction>,
    /// The point where the client's log diverges from this one (KIP-320): the epoch and its end offset in
    /// this log.
    pub diverging: Option<(LeaderEpoch, KafkaOffset)>,
    /// With NOT_LEADER_OR_FOLLOWER or FENCED_LEADER_EPOCH: the leader, if known.
    pub leader: Option<LeaderHint>,
    /// With NOT_LEADER_OR_FOLLOWER: whether this node has not known any leader for a while.
    pub is_orphaned: bool,
    /// The preferred read replica for this client (KIP-392).
    pub preferred: Option<NodeId>,
}

impl FetchOutcome {
    /// Creates an outcome that rejects the fetch with `error`.
    #[must_use]
    pub fn rejected(error: ErrorCode) -> Self {
        let none = KafkaOffset(-1);
        Self {
            error,
            high_watermark: none,
            last_stable_offset: none,
            log_start_offset: none,
            records: Vec::new(),
            aborted: Vec::new(),
            diverging: None,
            leader: None,
            is_orphaned: false,
            preferred: None,
        }
    }

    /// Returns whether the client must act on this outcome, so that its fetch does not wait.
    pub fn must_complete_now(&self) -> bool {
        self.error != ErrorCode::None || self.diverging.is_some() || self.preferred.is_some()
    }

    /// Returns the size of the records, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }

    /// Removes the aborted transactions that begin after the last returned record.
    pub fn remove_later_aborted(&mut self) {
        if self.aborted.is_empty() {
            return;
        }
        let last = self.records.last().and_then(|records| batches(records).flatten().last());
        let end = last.map(|(info, _)| info.next_offset());
        self.aborted.retain(|aborted| end.is_some_and(|end| aborted.first_offset < end));
    }
}
