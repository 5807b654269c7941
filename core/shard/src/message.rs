//! Messages between shards: requests to the shard that owns a partition, and its replies.
//!
//! A connection's shard decodes a Kafka request, splits it into one part (a "slice") per owning shard, and
//! sends the parts through the mailboxes. The owner replies to each part once. Record bytes are passed as
//! `BytesMut`/`Bytes`, so they are reference-counted and never copied. A part identifies partitions by their
//! Raft group, which the sender looked up in the metadata snapshot.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_core_coordinator::share::ShareMessage;
use chronik_core_coordinator::transaction::{ProducerIdAndEpoch, TransactionRequest, TransactionResponse};
use chronik_core_coordinator::{GroupRequest, GroupResponse};
use chronik_net_codec::ErrorCode;
use chronik_net_codec::modern::Delivery;
use chronik_wal::producer_state::ProducerView;
use chronik_wal::records::Marker;
use chronik_wal::types::{KafkaOffset, LeaderEpoch, NodeId, PeerId, RaftGroupId, Term};
use uuid::Uuid;

use super::Event;
use super::controller::elections::Election;
use super::controller::{ControllerReply, ControllerRequest};
use super::shares::ShareRequest;
#[doc(hidden)]
pub use crate::fetch_parts::DeferredReads;
pub use crate::fetch_parts::SharedFetch;
pub use crate::partition::request::{
    Call, FetchItem, FetchOutcome, HeaderTrust, Isolation, LeaderHint, ProduceOutcome,
};

/// A message in a shard's mailbox, from a shard of this node.
#[derive(Debug)]
pub enum Message {
    /// An event for the shard.
    Event(Event),
    /// The reply to a request from one of this shard's connections.
    Reply {
        /// The id that this shard gave the request.
        id: u64,
        /// The reply.
        reply: Reply,
    },
}

/// A message between shards of different nodes. It can be lost if its peer connection fails, but is never
/// reordered within a connection.
#[derive(Clone, Debug)]
pub enum PeerMessage {
    /// A Raft message, for the shard that owns the Raft group on the receiving node.
    Raft {
        /// The Raft group.
        group: RaftGroupId,
        /// The message, from one peer id to another.
        message: chronik_raft::eraftpb::Message,
    },
    /// Heartbeats and heartbeat responses of many Raft groups. The runtime splits the list according to the
    /// shard that owns each Raft group on the receiving node.
    Heartbeats(Vec<(RaftGroupId, chronik_raft::eraftpb::Message)>),
    /// Leader changes, reported by the leader's node (shard 0 to shard 0).
    Leaders(Vec<LeaderEvent>),
    /// A replica of a compacted partition reports to its leader the offset up to which it has compacted its
    /// log.
    Compacted {
        /// The Raft group.
        group: RaftGroupId,
        /// The replica.
        peer: PeerId,
        /// Below this offset each key has one record at most.
        up_to: KafkaOffset,
    },
    /// Write cache reports from followers to their leaders. The runtime splits the list according to the
    /// shard that owns each Raft group on the receiving node.
    Cached(Vec<CacheReport>),
    /// The sender's disk is low on space. Sent to every shard, and repeated while the condition lasts.
    DiskLow,
    /// A leader's committed log start offset, sent to a follower that lags and is low on disk space. Offset 0 means that a
    /// deletion or an election waits behind an entry for which the follower has no space.
    LogStart {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// Records below this offset are deleted.
        offset: KafkaOffset,
    },
    /// A message between a partition leader and a transaction coordinator.
    Transaction {
        /// The target partition: the coordinator's partition, or one that is part of the transaction.
        group: RaftGroupId,
        /// The message.
        message: TransactionMessage,
    },
    /// A message about the state of a share group.
    Share {
        /// The target partition.
        group: RaftGroupId,
        /// The request or the response.
        message: ShareMessage,
    },
    /// The sender's fitness to lead (shard 0 to shard 0).
    Status(Bytes),
    /// A request or a response of the repair of a corrupt segment.
    Repair {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The encoded message.
        body: Bytes,
    },
    /// A request to the other node's shard 0, encoded as defined in `metadata::forward`.
    Ask {
        /// The sender's id for the request.
        id: u64,
        /// The encoded request.
        body: Bytes,
    },
    /// The response to a [`PeerMessage::Ask`].
    Answer {
        /// The id from the request.
        id: u64,
        /// The encoded response.
        body: Bytes,
    },
}

/// A follower's report that all entries up to a given one are on its disk or in its write cache
/// (core/docs/safety.md, rule 33).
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

/// A message between a partition leader and a transaction coordinator. A response may be lost, so every
/// request must be safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionMessage {
    /// Asks the coordinator whether the producer may write to this partition (transaction verification).
    MayBegin(VerificationRequest),
    /// The coordinator's response to `MayBegin`.
    Begin {
        /// The producer.
        producer_id: i64,
        /// The id of the request.
        number: u64,
        /// NONE if the producer may write.
        error: ErrorCode,
    },
    /// Asks the partition leader to write a transaction marker.
    End {
        /// The partition of the coordinator.
        coordinator: RaftGroupId,
        /// The marker. Its partition is the target of this message.
        order: MarkerItem,
        /// An opaque value to return in the response.
        token: u64,
    },
    /// The partition leader's response to `End`.
    Ended {
        /// The token from the request.
        token: u64,
        /// NONE when the marker is committed.
        error: ErrorCode,
    },
}

/// A producer that wants to write to a partition within a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerificationRequest {
    /// The partition.
    pub group: RaftGroupId,
    /// The leader's id for the request.
    pub number: u64,
    /// The transactional id.
    pub id: Arc<str>,
    /// The producer.
    pub producer: ProducerIdAndEpoch,
    /// The partition's topic.
    pub topic: Arc<str>,
    /// The partition index.
    pub partition: i32,
    /// Whether to add the partition to the transaction. If false, it must have been added already.
    pub adds: bool,
}

/// A marker that ends a producer's transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkerItem {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The producer.
    pub producer: ProducerIdAndEpoch,
    /// Commit or abort, with the coordinator epoch.
    pub marker: Marker,
    /// The transaction version. From version 2, the marker's producer epoch is higher than that of the
    /// records.
    pub version: i16,
}

/// An outgoing message to another node.
#[derive(Clone, Debug)]
pub struct PeerOut {
    /// The receiver.
    pub node: NodeId,
    /// The message.
    pub message: PeerMessage,
}

/// A report of a partition's current leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderEvent {
    /// The topic's id.
    pub topic_id: Uuid,
    /// The partition index.
    pub partition: i32,
    /// The leader's term.
    pub term: Term,
    /// The leader.
    pub leader: NodeId,
    /// The ISR. Present only if the report comes from the leader itself.
    pub in_sync: Option<Arc<[NodeId]>>,
}

/// A request to the shard that owns the partitions or state concerned.
#[derive(Debug)]
pub enum Request {
    /// Append batches.
    Produce(ProduceSlice),
    /// Read batches, waiting for them if there are too few.
    Fetch(FetchSlice),
    /// Like [`Request::Fetch`], from Fetch version 11 on (KIP-392). The client may be redirected to a nearby
    /// replica, and followers serve the request too.
    FetchFrom {
        /// The partitions to read.
        slice: FetchSlice,
        /// The client's rack; empty if it has none.
        rack: Arc<str>,
    },
    /// Complete a waiting fetch immediately, with the data that is available.
    FetchNow {
        /// The call of the fetch.
        fetch: Call,
    },
    /// Look up offsets by timestamp, or special offsets such as earliest and latest.
    ListOffsets(Vec<OffsetQuery>),
    /// Look up the end offsets of leader epochs (KIP-320).
    EpochEnd(Vec<EpochQuery>),
    /// Describe the producers of these partitions.
    Producers(Vec<RaftGroupId>),
    /// Move log starts forward.
    DeleteRecords {
        /// The partitions, each with the offset to delete up to.
        items: Vec<DeleteItem>,
        /// How long to wait for the commit.
        timeout_ms: u32,
    },
    /// Transfer a Raft group's leadership to a given node or to the preferred replica. Sent to the shard that
    /// leads the group.
    TransferLeader {
        /// The Raft group.
        group: RaftGroupId,
        /// The new leader; `None` for the first replica in the assignment.
        to: Option<NodeId>,
    },
    /// Elect these leaders, whichever nodes currently lead the partitions; shard 0 only.
    Elect {
        /// The requested leaders.
        elections: Vec<Election>,
        /// How long the client waits.
        timeout_ms: u32,
    },
    /// Report the positions of mirror partitions.
    MirrorPositions(Vec<MirrorQuery>),
    /// Report the sizes of this shard's partitions.
    Sizes,
    /// The objects in tiered storage of each partition that the shard leads.
    Objects,
    /// Requests the shard's totals and the partitions that have traffic.
    Activity,
    /// Report the partitions' load since the last such request.
    Load,
    /// A group request, to the coordinator of this `__consumer_offsets` partition.
    Group {
        /// The Raft group of the offsets partition.
        partition: RaftGroupId,
        /// The request.
        request: Box<GroupRequest>,
    },
    /// A group request for every group coordinator of the shard (ListGroups).
    GroupAll(Box<GroupRequest>),
    /// A request from a share group member to the leaders of its partitions.
    Share(Box<ShareRequest>),
    /// A request to the transaction coordinator of this `__transaction_state` partition.
    Transaction {
        /// The Raft group of the partition.
        partition: RaftGroupId,
        /// The request.
        request: Box<TransactionRequest>,
    },
    /// A request for every transaction coordinator of the shard (ListTransactions).
    TransactionAll(Box<TransactionRequest>),
    /// Write transaction markers.
    Markers(Vec<MarkerItem>),
    /// Change the metadata; shard 0 only.
    Controller {
        /// The request.
        request: Box<ControllerRequest>,
        /// How long the client waits.
        timeout_ms: u32,
    },
    /// Allocate a new producer id; shard 0 only.
    ProducerId,
    /// Look up the high watermarks of partitions that other nodes lead; shard 0 only. Partitions are given by
    /// topic id and partition index.
    Watermarks(Vec<(Uuid, i32)>),
    /// Verify the next part of a replica's files.
    Scrub {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The first offset to verify.
        from: KafkaOffset,
    },
}

impl Request {
    /// Returns whether only shard 0 can serve this request.
    #[must_use]
    pub fn is_for_controller(&self) -> bool {
        matches!(self, Self::Elect { .. } | Self::Controller { .. } | Self::ProducerId | Self::Watermarks(_))
    }
}

/// The reply to a [`Request`].
#[derive(Debug)]
pub enum Reply {
    /// One outcome for each item of the slice, in the slice's order.
    Produce(Vec<ProduceOutcome>),
    /// One outcome for each item of the slice, in the slice's order.
    Fetch(Vec<FetchOutcome>),
    /// One offset for each query, in request order.
    Offsets(Vec<OffsetOutcome>),
    /// One epoch end offset for each query, in request order.
    EpochEnds(Vec<EpochOutcome>),
    /// The producers of each partition, in request order.
    Producers(Vec<Result<Vec<ProducerView>, ErrorCode>>),
    /// The low watermark or an error for each item, in request order.
    Deleted(Vec<Result<KafkaOffset, ErrorCode>>),
    /// The result of a leadership transfer. Possible errors: NOT_LEADER_OR_FOLLOWER, ELECTION_NOT_NEEDED,
    /// PREFERRED_LEADER_NOT_AVAILABLE.
    Transferred(Result<(), ErrorCode>),
    /// The elections that did not complete in time.
    Elected(Vec<Election>),
    /// The position of each partition, in request order; `None` if this node does not lead it.
    MirrorPositions(Vec<Option<MirrorPosition>>),
    /// The size of every partition of the shard.
    Sizes(Vec<PartitionSize>),
    /// The reply to [`Request::Objects`], with the shard's statistics.
    Objects(Vec<crate::PartitionObjects>, Option<Box<crate::TieringStats>>),
    /// The reply to [`Request::Activity`]. Each partition has its bytes per second in and out.
    Activity(Box<crate::report::Totals>, Vec<(crate::partition::PartitionName, [u64; 2])>),
    /// The reply to [`Request::Load`], in the format of [`crate::partition::load`].
    Load(Bytes),
    /// A group coordinator's response.
    Group(Box<GroupResponse>),
    /// The responses of all group coordinators of the shard.
    GroupAll(Vec<GroupResponse>),
    /// The reply to [`Request::Share`]: one delivery for each item.
    Share(Vec<Delivery>),
    /// A transaction coordinator's response.
    Transaction(Box<TransactionResponse>),
    /// The responses of all transaction coordinators of the shard.
    TransactionAll(Vec<TransactionResponse>),
    /// One error code for each marker, in request order.
    Markers(Vec<ErrorCode>),
    /// The active controller's response.
    Controller(Box<ControllerReply>),
    /// A producer id that has never been assigned before.
    ProducerId(Result<i64, ErrorCode>),
    /// The high watermark of each partition, in request order; `None` if no leader reported it in time.
    Watermarks(Vec<Option<KafkaOffset>>),
    /// The reply to [`Request::Scrub`].
    Scrubbed(chronik_core_health::scrub::ScrubProgress),
    /// The shard cannot serve the request because it is overloaded or shutting down. Retriable.
    Unavailable,
}

/// The durability that a produce request requires before it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// No response is sent.
    None,
    /// The batch is on the leader's disk.
    Leader,
    /// The batch is committed: it is on the disks of a majority of the voters, and of at least
    /// `min.insync.replicas` voters.
    All,
}

/// The batches of one produce request that one shard owns.
#[derive(Debug)]
pub struct ProduceSlice {
    /// The required acknowledgement level.
    pub acks: Acks,
    /// Kafka's `timeout.ms`. Batches that are not committed by then get REQUEST_TIMED_OUT.
    pub timeout_ms: u32,
    /// At most one item per partition, except from a mirror.
    pub items: Vec<ProduceItem>,
}

/// One batch for one partition.
#[derive(Debug)]
pub struct ProduceItem {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The batch as it came from the client.
    pub records: BytesMut,
    /// Whether the batch header's maximum timestamp can be trusted.
    pub header: HeaderTrust,
    /// The transaction that the batch is in.
    pub transaction: Option<Arc<ProduceTransaction>>,
}

/// The transaction of a produced batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProduceTransaction {
    /// The transactional id.
    pub id: Arc<str>,
    /// Whether the client relies on the partition leader to add the partition to the transaction (KIP-890).
    pub adds: bool,
    /// Whether the client supports TRANSACTION_ABORTABLE.
    pub knows_abortable: bool,
}

/// The partitions of one fetch request that one shard owns.
#[derive(Clone, Debug)]
pub struct FetchSlice {
    /// Reply once this many bytes are available, on an error, or at the deadline.
    pub min_bytes: u32,
    /// Maximum total bytes. The first batch of the first non-empty partition is returned even if it is
    /// larger.
    pub max_bytes: u32,
    /// How long to wait for `min_bytes`.
    pub max_wait_ms: u32,
    /// The isolation level.
    pub isolation: Isolation,
    /// The partitions, in request order.
    pub items: Vec<FetchItem>,
    /// The state that is shared with the other parts of the request.
    pub elsewhere: Option<SharedFetch>,
}

/// One partition of a ListOffsets request.
#[derive(Clone, Copy, Debug)]
pub struct OffsetQuery {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// A Unix time in ms, or one of Kafka's special negative values.
    pub timestamp: i64,
    /// The leader epoch known to the client; −1 for none.
    pub current_epoch: LeaderEpoch,
    /// The isolation level, which selects the high watermark or the last stable offset as the end.
    pub isolation: Isolation,
}

/// The result of an [`OffsetQuery`]; offset and timestamp are −1 when nothing matches.
#[derive(Clone, Copy, Debug)]
pub struct OffsetOutcome {
    /// NONE, or the reason that the lookup failed.
    pub error: ErrorCode,
    /// The offset found.
    pub offset: KafkaOffset,
    /// The timestamp of the record at `offset`, for lookups by timestamp.
    pub timestamp: i64,
    /// The leader epoch of the record at `offset`; −1 if unknown.
    pub epoch: LeaderEpoch,
}

/// One partition of an OffsetForLeaderEpoch request.
#[derive(Clone, Copy, Debug)]
pub struct EpochQuery {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The leader epoch known to the client; −1 for none.
    pub current_epoch: LeaderEpoch,
    /// The epoch whose end offset is requested.
    pub epoch: LeaderEpoch,
}

/// The result of an [`EpochQuery`].
#[derive(Clone, Copy, Debug)]
pub struct EpochOutcome {
    /// NONE, or the reason that the lookup failed.
    pub error: ErrorCode,
    /// The largest epoch at or below the requested one; −1 for none.
    pub epoch: LeaderEpoch,
    /// The end offset of that epoch; −1 for none.
    pub end_offset: KafkaOffset,
}

/// One partition of DeleteRecords.
#[derive(Clone, Copy, Debug)]
pub struct DeleteItem {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// Delete the records below this offset; −1 for the high watermark.
    pub before: KafkaOffset,
}

/// One partition of [`Request::MirrorPositions`].
#[derive(Clone, Copy, Debug)]
pub struct MirrorQuery {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The source's log start offset, to which the log start may move in the given term.
    pub source_start: Option<(Term, KafkaOffset)>,
}

/// The position of a mirror partition on its leader.
#[derive(Clone, Copy, Debug)]
pub struct MirrorPosition {
    /// The leader's term.
    pub term: Term,
    /// The log start offset.
    pub log_start: KafkaOffset,
    /// The high watermark.
    pub high_watermark: KafkaOffset,
    /// The log end offset.
    pub log_end: KafkaOffset,
}

/// The size and offsets of a partition.
#[derive(Clone, Copy, Debug)]
pub struct PartitionSize {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// Bytes of its log, in files and in memory.
    pub bytes: u64,
    /// Its log end offset.
    pub log_end_offset: KafkaOffset,
    /// Its log start offset.
    pub log_start_offset: KafkaOffset,
    /// Its high watermark.
    pub high_watermark: KafkaOffset,
    /// Number of segments.
    pub segment_count: u32,
}

#[doc(hidden)]
pub use crate::former::names::message::*;
