//! What travels between shards: requests to the shard that owns a partition, and its replies.
//!
//! A connection's shard decodes a Kafka request, cuts it into one slice for each owning shard and sends these
//! by mailbox; the owner answers each slice once. Record bytes travel as `BytesMut`/`Bytes`: a reference
//! count moves, never the bytes. A slice names partitions by their Raft group, which the sender took from the
//! metadata snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use chronik_net::codec::ErrorCode;
use chronik_net::codec::modern::Delivery;
use chronik_wal::batch::batches;
use chronik_wal::producer_state::{AbortedTransaction, ProducerView};
use chronik_wal::records::Marker;
use chronik_wal::types::{KafkaOffset, LeaderEpoch, NodeId, PeerId, RaftGroupId, ShardId, Term};
use uuid::Uuid;

use super::Event;
use super::controller::elections::Election;
use super::controller::{ControllerReply, ControllerRequest};
use super::shares::ShareRequest;
use crate::coordinator::share::ShareMessage;
use crate::coordinator::transaction::{ProducerEpoch, TransactionAnswer, TransactionRequest};
use crate::coordinator::{GroupRequest, GroupResponse};

/// Where the answer to a request goes: the shard that asked, and its number for the question.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Call {
    /// The shard that waits.
    pub origin: ShardId,
    /// Its own number for this question, never used twice.
    pub id: u64,
}

/// A message in a shard's mailbox, from a shard of this node.
#[derive(Debug)]
pub enum Message {
    /// Something happened to the shard.
    Event(Event),
    /// The answer to a question that this shard's connections asked.
    Reply {
        /// The number that this shard gave the question.
        id: u64,
        /// The answer.
        reply: Reply,
    },
}

/// What shards of different nodes say to each other. Lost with the link that carries it, never reordered on
/// one.
#[derive(Clone, Debug)]
pub enum PeerMessage {
    /// A message of a Raft group, to the shard that owns the group there.
    Raft {
        /// The group.
        group: RaftGroupId,
        /// The message, from one peer id to another.
        message: chronik_raft::eraftpb::Message,
    },
    /// Heartbeats and their answers, of many groups at once; the edge cuts them by owning shard of the
    /// receiver.
    Heartbeats(Vec<(RaftGroupId, chronik_raft::eraftpb::Message)>),
    /// Leaders, told by the node that leads (shard 0 to shard 0).
    Leaders(Vec<LeaderEvent>),
    /// A replica of a compacted partition tells its leader that it is compacted up to an offset.
    Compacted {
        /// The group.
        group: RaftGroupId,
        /// The replica.
        peer: PeerId,
        /// Below this offset each key has one record at most.
        up_to: KafkaOffset,
    },
    /// Followers' reports to their leaders; the edge cuts them by owning shard of the receiver.
    Cached(Vec<CacheReport>),
    /// The sender's disk is low on space; to every shard, and repeated while it lasts.
    DiskLow,
    /// A leader's committed log start, to a follower that lags and is low on disk space.
    LogStart {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// Records below this offset are deleted.
        offset: KafkaOffset,
    },
    /// What a partition's leader and the coordinator of a transaction say to each other.
    Transaction {
        /// The partition that it is for: a coordinator's, or one that takes part.
        group: RaftGroupId,
        /// What is said.
        message: TransactionMessage,
    },
    /// About the state of a share group.
    Share {
        /// The partition that it is for.
        group: RaftGroupId,
        /// The question or the answer.
        message: ShareMessage,
    },
    /// A question to the other node's shard 0, in the form of `metadata::forward`.
    Ask {
        /// The asking node's number for it.
        id: u64,
        /// The question.
        body: Bytes,
    },
    /// The answer to an [`PeerMessage::Ask`].
    Answer {
        /// The number that the asking node gave.
        id: u64,
        /// The answer.
        body: Bytes,
    },
}

/// A follower holds its log up to an entry on disk or in its write cache (core/docs/safety.md, rule 33).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheReport {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The follower.
    pub peer: PeerId,
    /// The index of the entry.
    pub index: chronik_wal::types::RaftIndex,
    /// The term of the entry, which is the follower's current term.
    pub term: Term,
}

/// What the leader of a partition and the coordinator of a transaction say to each other. An answer may be
/// lost; each question may be asked again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionMessage {
    /// To the coordinator: may the producer write to this partition?
    MayBegin(Candidate),
    /// The answer, to the leader.
    Begin {
        /// The producer.
        producer_id: i64,
        /// The number of the question.
        number: u64,
        /// NONE when it may.
        error: ErrorCode,
    },
    /// To the leader: write a marker.
    End {
        /// The partition of the coordinator.
        coordinator: RaftGroupId,
        /// The marker. Its partition is the one that this message is for.
        order: MarkerItem,
        /// To answer with.
        token: u64,
    },
    /// The answer, to the coordinator.
    Ended {
        /// As it was given.
        token: u64,
        /// NONE when the marker is committed.
        error: ErrorCode,
    },
}

/// A producer that wants to write to a partition within a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The partition.
    pub group: RaftGroupId,
    /// The leader's number for the question.
    pub number: u64,
    /// The transactional id.
    pub id: Arc<str>,
    /// The producer.
    pub producer: ProducerEpoch,
    /// The partition's topic.
    pub topic: Arc<str>,
    /// Its number.
    pub partition: i32,
    /// Whether the partition is to take part from now on; else it must have been added before.
    pub adds: bool,
}

/// The end of a producer's transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkerItem {
    /// The partition's group.
    pub group: RaftGroupId,
    /// The producer.
    pub producer: ProducerEpoch,
    /// How it ends.
    pub marker: Marker,
    /// From 2 on the epoch is above that of the records.
    pub version: i16,
}

/// A message on its way to another node.
#[derive(Clone, Debug)]
pub struct PeerOut {
    /// The receiver.
    pub node: NodeId,
    /// What is said.
    pub message: PeerMessage,
}

/// A partition has a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderEvent {
    /// The topic's id.
    pub topic_id: Uuid,
    /// The partition's number.
    pub partition: i32,
    /// The term in which it leads.
    pub term: Term,
    /// The leader.
    pub leader: NodeId,
    /// The replicas in sync, where the leader itself says so.
    pub in_sync: Option<Arc<[NodeId]>>,
}

/// A question to the shard that owns what it is about.
#[derive(Debug)]
pub enum Request {
    /// Append batches.
    Produce(ProduceSlice),
    /// Read batches, waiting for them if there are too few.
    Fetch(FetchSlice),
    /// As [`Request::Fetch`], by a client that says where it is (KIP-392): it may be sent to a replica
    /// nearby, and a replica that does not lead serves it as well.
    FetchFrom {
        /// What is read.
        slice: FetchSlice,
        /// The client's rack; not empty.
        rack: Arc<str>,
    },
    /// Answer the fetch with this number now, with whatever there is.
    FetchNow {
        /// The call of the fetch.
        fetch: Call,
    },
    /// Look up offsets by time or by name.
    ListOffsets(Vec<OffsetQuery>),
    /// Where an epoch ended (KIP-320).
    EpochEnd(Vec<EpochQuery>),
    /// Who writes to these partitions.
    Producers(Vec<RaftGroupId>),
    /// Move log starts forward.
    DeleteRecords {
        /// What to delete up to where.
        items: Vec<DeleteItem>,
        /// How long to wait for the commit.
        timeout_ms: u32,
    },
    /// Hand a group's leadership over, to this node or to the preferred replica; to the shard that leads it.
    TransferLeader {
        /// The group.
        group: RaftGroupId,
        /// The new leader; none for the replica that placement names first.
        to: Option<NodeId>,
    },
    /// Bring these leaders about, wherever the partitions are led now; shard 0 only.
    Elect {
        /// The leaders wanted.
        elections: Vec<Election>,
        /// How long the client waits.
        timeout_ms: u32,
    },
    /// Sizes of the partitions of this shard.
    Sizes,
    /// A group request, to the coordinator of this `__consumer_offsets` partition.
    Group {
        /// The Raft group of the offsets partition.
        partition: RaftGroupId,
        /// The request.
        request: Box<GroupRequest>,
    },
    /// The same for every coordinator of the shard (ListGroups).
    GroupAll(Box<GroupRequest>),
    /// Of a member of a share group, to the leaders of its partitions.
    Share(Box<ShareRequest>),
    /// A request to the transaction coordinator of this `__transaction_state` partition.
    Transaction {
        /// The Raft group of the partition.
        partition: RaftGroupId,
        /// The request.
        request: Box<TransactionRequest>,
    },
    /// The same for every transaction coordinator of the shard (ListTransactions).
    TransactionAll(Box<TransactionRequest>),
    /// Write markers.
    Markers(Vec<MarkerItem>),
    /// A change of metadata; shard 0 only.
    Controller {
        /// The request.
        request: Box<ControllerRequest>,
        /// How long the client waits.
        timeout_ms: u32,
    },
    /// A new producer id; shard 0 only.
    ProducerId,
    /// The high watermarks of partitions that other nodes lead, by topic id and number; shard 0 only.
    Watermarks(Vec<(Uuid, i32)>),
}

impl Request {
    /// Whether only shard 0 can serve it.
    #[must_use]
    pub fn is_for_controller(&self) -> bool {
        matches!(self, Self::Elect { .. } | Self::Controller { .. } | Self::ProducerId | Self::Watermarks(_))
    }
}

/// The answer to a [`Request`].
#[derive(Debug)]
pub enum Reply {
    /// One outcome for each item of the slice, in the slice's order.
    Produce(Vec<ProduceOutcome>),
    /// One outcome for each item of the slice, in the slice's order.
    Fetch(Vec<FetchOutcome>),
    /// In the order of the questions.
    Offsets(Vec<OffsetAnswer>),
    /// In the order of the questions.
    EpochEnds(Vec<EpochAnswer>),
    /// In the order of the groups.
    Producers(Vec<Result<Vec<ProducerView>, ErrorCode>>),
    /// In the order of the items: the low watermark, or why not.
    Deleted(Vec<Result<KafkaOffset, ErrorCode>>),
    /// The other replica leads now, or why it does not: NOT_LEADER_OR_FOLLOWER, ELECTION_NOT_NEEDED,
    /// PREFERRED_LEADER_NOT_AVAILABLE.
    Transferred(Result<(), ErrorCode>),
    /// The elections that have not come about in time.
    Elected(Vec<Election>),
    /// Every partition of the shard.
    Sizes(Vec<PartitionSize>),
    /// A coordinator's answer.
    Group(Box<GroupResponse>),
    /// Every coordinator's answer.
    GroupAll(Vec<GroupResponse>),
    /// To [`Request::Share`]: one for each item.
    Share(Vec<Delivery>),
    /// A transaction coordinator's answer.
    Transaction(Box<TransactionAnswer>),
    /// Every transaction coordinator's answer.
    TransactionAll(Vec<TransactionAnswer>),
    /// In the order of the markers.
    Markers(Vec<ErrorCode>),
    /// The metadata leader's answer.
    Controller(Box<ControllerReply>),
    /// A producer id that was never given before.
    ProducerId(Result<i64, ErrorCode>),
    /// In the order of the partitions; none where no leader has told it in time.
    Watermarks(Vec<Option<KafkaOffset>>),
    /// The shard cannot answer: it is full or stopping. Retriable.
    Unavailable,
}

/// What a produce request asks for before it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// No answer at all.
    None,
    /// On the leader's disk.
    Leader,
    /// Committed: on the disks of a majority, and of `min.insync.replicas` voters.
    All,
}

/// The batches of one produce request that one shard owns.
#[derive(Debug)]
pub struct ProduceSlice {
    /// When the outcomes are due.
    pub acks: Acks,
    /// Kafka's `timeout.ms`: after it, whatever is not committed is answered REQUEST_TIMED_OUT.
    pub timeout_ms: u32,
    /// At most one for each partition.
    pub items: Vec<ProduceItem>,
}

/// One batch for one partition.
#[derive(Debug)]
pub struct ProduceItem {
    /// The partition's group.
    pub group: RaftGroupId,
    /// The batch as it came from the client.
    pub records: BytesMut,
    /// How far its header can be believed.
    pub header: HeaderTrust,
    /// The transaction that the batch is in.
    pub transaction: Option<Arc<ProduceTransaction>>,
}

/// The transaction of a produced batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProduceTransaction {
    /// The transactional id.
    pub id: Arc<str>,
    /// The client leaves it to the partition's leader to add the partition (KIP-890).
    pub adds: bool,
    /// The client knows TRANSACTION_ABORTABLE.
    pub knows_abortable: bool,
}

/// Whether the greatest timestamp that a batch's header names is that of its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderTrust {
    /// Not known: the client may write another one.
    Claimed,
    /// The client is one that writes the right one.
    Known,
    /// The batch has been opened, and its header put right.
    Checked,
}

/// What became of a [`ProduceItem`].
#[derive(Clone, Debug)]
pub struct ProduceOutcome {
    /// NONE when the batch is as durable as was asked.
    pub error: ErrorCode,
    /// The first record's offset; −1 with an error.
    pub base_offset: KafkaOffset,
    /// The broker's timestamp where the topic uses it, else −1.
    pub log_append_time_ms: i64,
    /// The log start offset; −1 where not known.
    pub log_start_offset: KafkaOffset,
    /// Indexes of the records that were refused, with the reason (INVALID_RECORD).
    pub record_errors: Vec<(i32, String)>,
    /// For people: why it was refused.
    pub message: Option<String>,
    /// With NOT_LEADER_OR_FOLLOWER: the leader, as far as this node knows (KIP-951).
    pub leader: Option<LeaderHint>,
    /// With NOT_LEADER_OR_FOLLOWER: this node has known of no leader for a while.
    pub is_orphaned: bool,
}

impl ProduceOutcome {
    /// A refusal.
    #[must_use]
    pub fn refused(error: ErrorCode) -> Self {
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

/// The leader of a partition, as a client is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader's node; −1 for none.
    pub node: NodeId,
    /// Its epoch; −1 when not known.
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

/// What the shards of one fetch request have found for it together, so that a request over several shards is
/// answered when a request over one would be. Each shard adds its own part only; the one that sees enough
/// answers.
#[derive(Clone, Debug, Default)]
pub struct FoundElsewhere(Arc<AtomicU64>);

impl FoundElsewhere {
    /// One shard has found `after` bytes where it had `before`. Gives what all have.
    pub(crate) fn change(&self, before: u64, after: u64) -> u64 {
        let change = after.wrapping_sub(before);
        self.0.fetch_add(change, Ordering::AcqRel).wrapping_add(change)
    }
}

/// The partitions of one fetch request that one shard owns.
#[derive(Clone, Debug)]
pub struct FetchSlice {
    /// Answer once this many bytes are there to be read (or an error, or the deadline).
    pub min_bytes: u32,
    /// At most this many bytes in all; the first batch of the first non-empty partition always fits.
    pub max_bytes: u32,
    /// How long to wait for `min_bytes`.
    pub max_wait_ms: u32,
    /// Which records may be seen.
    pub isolation: Isolation,
    /// In the request's order.
    pub items: Vec<FetchItem>,
    /// Where other shards read for the same request.
    pub elsewhere: Option<FoundElsewhere>,
}

/// One partition of a fetch.
#[derive(Clone, Copy, Debug)]
pub struct FetchItem {
    /// The partition's group.
    pub group: RaftGroupId,
    /// Where to read from.
    pub offset: KafkaOffset,
    /// At most this many bytes of this partition.
    pub max_bytes: u32,
    /// The epoch that the client believes in; −1 for none (KIP-320).
    pub current_epoch: LeaderEpoch,
    /// The epoch of the last record that the client has; −1 for none (KIP-595).
    pub last_fetched_epoch: LeaderEpoch,
}

/// What a fetch of one partition gives.
#[derive(Clone, Debug)]
pub struct FetchOutcome {
    /// NONE, or why there is nothing.
    pub error: ErrorCode,
    /// The high watermark; −1 with an error.
    pub high_watermark: KafkaOffset,
    /// The last stable offset.
    pub last_stable_offset: KafkaOffset,
    /// The log start offset.
    pub log_start_offset: KafkaOffset,
    /// Whole batches, uncopied.
    pub records: Vec<Bytes>,
    /// For a reader of committed records: the aborted transactions among them.
    pub aborted: Vec<AbortedTransaction>,
    /// Where the client's log left this one (KIP-320): the epoch and its end offset here.
    pub diverging: Option<(LeaderEpoch, KafkaOffset)>,
    /// With NOT_LEADER_OR_FOLLOWER or FENCED_LEADER_EPOCH.
    pub leader: Option<LeaderHint>,
    /// With NOT_LEADER_OR_FOLLOWER: this node has known of no leader for a while.
    pub is_orphaned: bool,
    /// Where this client had better read from (KIP-392).
    pub preferred: Option<NodeId>,
}

impl FetchOutcome {
    /// A refusal.
    #[must_use]
    pub fn refused(error: ErrorCode) -> Self {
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

    /// Bytes of records in it.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }

    /// Leaves out aborted transactions that begin behind the records.
    pub fn leave_later_aborted(&mut self) {
        if self.aborted.is_empty() {
            return;
        }
        let last = self.records.last().and_then(|records| batches(records).flatten().last());
        let end = last.map(|(info, _)| info.next_offset());
        self.aborted.retain(|aborted| end.is_some_and(|end| aborted.first_offset < end));
    }
}

/// A ListOffsets question.
#[derive(Clone, Copy, Debug)]
pub struct OffsetQuery {
    /// The partition's group.
    pub group: RaftGroupId,
    /// A Unix time in ms, or one of Kafka's special negative values.
    pub timestamp: i64,
    /// The epoch that the client believes in; −1 for none.
    pub current_epoch: LeaderEpoch,
    /// Which end is asked for.
    pub isolation: Isolation,
}

/// The answer to an [`OffsetQuery`]; offset and timestamp are −1 when nothing matches.
#[derive(Clone, Copy, Debug)]
pub struct OffsetAnswer {
    /// NONE, or why there is no answer.
    pub error: ErrorCode,
    /// The offset found.
    pub offset: KafkaOffset,
    /// The timestamp of the record there, where one was looked for.
    pub timestamp: i64,
    /// The epoch of the record there; −1 where not known.
    pub epoch: LeaderEpoch,
}

/// An OffsetForLeaderEpoch question.
#[derive(Clone, Copy, Debug)]
pub struct EpochQuery {
    /// The partition's group.
    pub group: RaftGroupId,
    /// The epoch that the client believes in; −1 for none.
    pub current_epoch: LeaderEpoch,
    /// The epoch whose end is asked for.
    pub epoch: LeaderEpoch,
}

/// The answer to an [`EpochQuery`].
#[derive(Clone, Copy, Debug)]
pub struct EpochAnswer {
    /// NONE, or why there is no answer.
    pub error: ErrorCode,
    /// The largest epoch at or below the one asked for; −1 for none.
    pub epoch: LeaderEpoch,
    /// Where it ended; −1 for none.
    pub end_offset: KafkaOffset,
}

/// One partition of DeleteRecords.
#[derive(Clone, Copy, Debug)]
pub struct DeleteItem {
    /// The partition's group.
    pub group: RaftGroupId,
    /// Delete what lies below; −1 for the high watermark.
    pub before: KafkaOffset,
}

/// How much a partition holds.
#[derive(Clone, Copy, Debug)]
pub struct PartitionSize {
    /// The partition's group.
    pub group: RaftGroupId,
    /// Bytes of its log, in files and in memory.
    pub bytes: u64,
    /// Its log end offset.
    pub log_end_offset: KafkaOffset,
    /// Its log start offset.
    pub log_start_offset: KafkaOffset,
    /// Its high watermark.
    pub high_watermark: KafkaOffset,
    /// Segment files.
    pub segment_count: u32,
}
