//! Turns messages between shards of different nodes into frames and back. Pure.
//!
//! ```text
//! kind 1  Raft        group = the group; small and parts by `chronik_raft::frames`
//! kind 2  Heartbeats  small and parts by `chronik_raft::frames`; of groups of the target shard only
//! kind 3  Leaders     small[0] = version 1, small[4..8] = count; one part, an event each:
//!                     topic id [16], partition i32, term u64, leader i32, in-sync count i16 (−1: not said), nodes i32 each
//! kind 4  Ask         group = the asking node's number; one part: the body
//! kind 5  Answer      the same
//! kind 6  Compacted   group = the group; one part: peer u64, offset i64                    (all little-endian)
//! kind 7  Transaction group = the group that it is for; one part, see `transactions`
//! kind 8  Share       the same; one part: version i16 0, then a `ShareMessage` in Kafka's flexible encoding
//! kind 9  DiskLow     no part; one frame for each shard
//! kind 10 LogStart    group = the group; one part: offset i64
//! kind 11 Cached      one part, a report each: group, peer, index, term: u64 each; of the target shard only
//! ```
//!
//! Invariant: nothing from the network is trusted: a frame that does not have exactly this form is
//! [`Malformed`].

use bytes::{Buf, BufMut, Bytes, BytesMut};
use chronik_net::codec::{Reader, Wire};
use chronik_net::peer::{Frame, KnownSum};
use chronik_raft::eraftpb::{Message, MessageType};
use chronik_raft::frames::{self, Encoded, FrameFault};
use chronik_wal::batch;
use chronik_wal::identity::shard_of;
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, ShardId, Term};
use uuid::Uuid;

use crate::shard::message::{CacheReport, LeaderEvent, PeerMessage};

mod transactions;

const KIND_RAFT: u8 = 1;
const KIND_HEARTBEATS: u8 = 2;
const KIND_LEADERS: u8 = 3;
const KIND_ASK: u8 = 4;
const KIND_ANSWER: u8 = 5;
const KIND_COMPACTED: u8 = 6;
const KIND_TRANSACTION: u8 = 7;
const KIND_SHARE: u8 = 8;
const KIND_DISK_LOW: u8 = 9;
const KIND_LOG_START: u8 = 10;
const KIND_CACHED: u8 = 11;

/// For a shorter batch, computing the checksum again costs no more than using the one that it has.
const SUMMED_BYTES_MIN: usize = 8 << 10;

/// Leaders in one frame; a longer list is cut. Some 200 KiB with three replicas in sync each.
const LEADERS_PER_FRAME_MAX: usize = 4_096;

/// Nodes in one in-sync set: more replicas than any placement has.
const IN_SYNC_MAX: usize = 1_024;

/// The form of a leader list.
const LEADERS_VERSION: u8 = 1;

/// A leader event without its in-sync set.
const LEADER_BYTES: usize = 16 + 4 + 8 + 4 + 2;

/// A replica and an offset.
const COMPACTED_BYTES: usize = 16;

/// A report of cached entries.
const CACHED_BYTES: usize = 32;

/// Reports in one frame; 128 KiB.
const CACHED_PER_FRAME_MAX: usize = 4_096;

/// The body of a frame is none of its kind.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// It is no message of Raft.
    #[error(transparent)]
    Raft(#[from] FrameFault),
    /// Something else is wrong.
    #[error("malformed: {0}")]
    Other(&'static str),
}

/// Turns a message into frames for a node of `shard_count` shards and hands them out in order.
pub fn encode(message: PeerMessage, shard_count: u16, mut take: impl FnMut(Frame)) {
    match message {
        PeerMessage::Raft { group, message } => take(raft_frame(group, message, shard_count)),
        PeerMessage::Heartbeats(mut list) => {
            // A heartbeat whose contents have no place in a list goes alone.
            let with_context = list.extract_if(.., |(_, message)| !message.context.is_empty());
            let alone: Vec<(RaftGroupId, Message)> = with_context.collect();
            alone.into_iter().for_each(|(group, message)| take(raft_frame(group, message, shard_count)));
            for (target, list) in by_shard(list, shard_count) {
                for Encoded { small, parts } in frames::encode_heartbeats(&list) {
                    take(Frame { small, parts, ..Frame::new(KIND_HEARTBEATS, target.0, 0) });
                }
            }
        }
        PeerMessage::Leaders(events) => {
            events.chunks(LEADERS_PER_FRAME_MAX).for_each(|events| take(encode_leaders(events)));
        }
        PeerMessage::Compacted { group, peer, up_to } => {
            let mut body = BytesMut::with_capacity(COMPACTED_BYTES);
            body.put_u64_le(peer.0);
            body.put_i64_le(up_to.0);
            let target = shard_of(group, shard_count).0;
            take(Frame { parts: vec![body.freeze()], ..Frame::new(KIND_COMPACTED, target, group.0) });
        }
        PeerMessage::Cached(reports) => {
            let by_group = reports.into_iter().map(|report| (report.group, report)).collect();
            for (target, reports) in by_shard(by_group, shard_count) {
                reports.chunks(CACHED_PER_FRAME_MAX).for_each(|reports| take(encode_cached(target, reports)));
            }
        }
        PeerMessage::DiskLow => (0..shard_count).for_each(|shard| take(Frame::new(KIND_DISK_LOW, shard, 0))),
        PeerMessage::LogStart { group, offset } => {
            let parts = vec![Bytes::copy_from_slice(&offset.0.to_le_bytes())];
            take(Frame { parts, ..Frame::new(KIND_LOG_START, shard_of(group, shard_count).0, group.0) });
        }
        PeerMessage::Transaction { group, message } => {
            let parts = vec![transactions::encode(&message)];
            let target = shard_of(group, shard_count).0;
            take(Frame { parts, ..Frame::new(KIND_TRANSACTION, target, group.0) });
        }
        PeerMessage::Share { group, message } => {
            let parts = message.to_versioned(0).into_iter().collect();
            take(Frame { parts, ..Frame::new(KIND_SHARE, shard_of(group, shard_count).0, group.0) });
        }
        PeerMessage::Ask { id, body } => take(Frame { parts: vec![body], ..Frame::new(KIND_ASK, 0, id) }),
        PeerMessage::Answer { id, body } => {
            take(Frame { parts: vec![body], ..Frame::new(KIND_ANSWER, 0, id) });
        }
    }
}

/// What a frame says.
///
/// # Errors
/// When its body is none of its kind, or there is no such kind.
pub fn decode(frame: Frame) -> Result<PeerMessage, Malformed> {
    match frame.kind {
        KIND_RAFT => {
            let group = RaftGroupId(frame.group);
            Ok(PeerMessage::Raft { group, message: frames::decode(group, &frame.small, frame.parts)? })
        }
        KIND_HEARTBEATS => {
            Ok(PeerMessage::Heartbeats(frames::decode_heartbeats(&frame.small, &frame.parts)?))
        }
        KIND_LEADERS => Ok(PeerMessage::Leaders(decode_leaders(frame)?)),
        KIND_ASK => Ok(PeerMessage::Ask { id: frame.group, body: sole_part(frame)? }),
        KIND_ANSWER => Ok(PeerMessage::Answer { id: frame.group, body: sole_part(frame)? }),
        KIND_COMPACTED => {
            let group = RaftGroupId(frame.group);
            let mut body = sole_part(frame)?;
            if body.len() != COMPACTED_BYTES {
                return Err(Malformed::Other("not a replica and an offset"));
            }
            Ok(PeerMessage::Compacted {
                group,
                peer: PeerId(body.get_u64_le()),
                up_to: KafkaOffset(body.get_i64_le()),
            })
        }
        KIND_CACHED => decode_cached(&sole_part(frame)?).map(PeerMessage::Cached),
        KIND_DISK_LOW if frame.parts.is_empty() => Ok(PeerMessage::DiskLow),
        KIND_DISK_LOW => Err(Malformed::Other("a report of low disk space with a body")),
        KIND_LOG_START => {
            let group = RaftGroupId(frame.group);
            let offset = sole_part(frame)?[..].try_into().map_err(|_| Malformed::Other("not an offset"))?;
            Ok(PeerMessage::LogStart { group, offset: KafkaOffset(i64::from_le_bytes(offset)) })
        }
        KIND_TRANSACTION => {
            let group = RaftGroupId(frame.group);
            let message = transactions::decode(sole_part(frame)?);
            let message = message.ok_or(Malformed::Other("no message about a transaction"))?;
            Ok(PeerMessage::Transaction { group, message })
        }
        KIND_SHARE => {
            let (group, part) = (RaftGroupId(frame.group), sole_part(frame)?);
            let message =
                part.strip_prefix(&[0, 0]).and_then(|body| Wire::read(&mut Reader::new(body, true), 0).ok());
            Ok(PeerMessage::Share {
                group,
                message: message.ok_or(Malformed::Other("no message about a share group"))?,
            })
        }
        _ => Err(Malformed::Other("a frame of a kind that this version does not know")),
    }
}

fn raft_frame(group: RaftGroupId, message: Message, shard_count: u16) -> Frame {
    let is_append = message.get_msg_type() == MessageType::MsgAppend;
    let Encoded { small, parts } = frames::encode(message);
    let sums = if is_append { batch_sums(&parts) } else { Vec::new() };
    Frame { small, parts, sums, ..Frame::new(KIND_RAFT, shard_of(group, shard_count).0, group.0) }
}

/// Checksums of the batches of an append, each of which was compared with its own when it came in. The first
/// part is no payload.
fn batch_sums(parts: &[Bytes]) -> Vec<KnownSum> {
    let payloads = parts.iter().enumerate().skip(1).filter(|(_, payload)| payload.len() >= SUMMED_BYTES_MIN);
    let sums = payloads.filter_map(|(part, payload)| {
        let batch = batch::peek(payload).ok().filter(|batch| batch.size_bytes == payload.len())?;
        Some(KnownSum { part, from: batch::CRC_START, crc: batch.crc })
    });
    sums.collect()
}

fn sole_part(frame: Frame) -> Result<Bytes, Malformed> {
    let [part]: [Bytes; 1] = frame.parts.try_into().map_err(|_| Malformed::Other("not one part"))?;
    Ok(part)
}

/// Heartbeats or reports by the shard that owns their group, each list in the order of the whole.
fn by_shard<T>(list: Vec<(RaftGroupId, T)>, shard_count: u16) -> Vec<(ShardId, Vec<(RaftGroupId, T)>)> {
    if shard_count == 1 {
        return vec![(ShardId(0), list)];
    }
    let mut shards: Vec<Vec<(RaftGroupId, T)>> = (0..shard_count).map(|_| Vec::new()).collect();
    for (group, item) in list {
        shards[usize::from(shard_of(group, shard_count).0)].push((group, item));
    }
    let shards = (0..shard_count).map(ShardId).zip(shards);
    shards.filter(|(_, list)| !list.is_empty()).collect()
}

fn encode_cached(target: ShardId, reports: &[(RaftGroupId, CacheReport)]) -> Frame {
    let mut body = BytesMut::with_capacity(reports.len() * CACHED_BYTES);
    for (_, CacheReport { group, peer, index, term }) in reports {
        [group.0, peer.0, index.0, term.0].into_iter().for_each(|field| body.put_u64_le(field));
    }
    Frame { parts: vec![body.freeze()], ..Frame::new(KIND_CACHED, target.0, 0) }
}

fn decode_cached(body: &[u8]) -> Result<Vec<CacheReport>, Malformed> {
    if !body.len().is_multiple_of(CACHED_BYTES) || body.len() > CACHED_PER_FRAME_MAX * CACHED_BYTES {
        return Err(Malformed::Other("not a list of cache reports"));
    }
    let report = |mut row: &[u8]| CacheReport {
        group: RaftGroupId(row.get_u64_le()),
        peer: PeerId(row.get_u64_le()),
        index: RaftIndex(row.get_u64_le()),
        term: Term(row.get_u64_le()),
    };
    Ok(body.chunks_exact(CACHED_BYTES).map(report).collect())
}

fn encode_leaders(events: &[LeaderEvent]) -> Frame {
    let mut body = BytesMut::with_capacity(events.len() * (LEADER_BYTES + 12));
    for event in events {
        body.extend_from_slice(event.topic_id.as_bytes());
        body.put_i32_le(event.partition);
        body.put_u64_le(event.term.0);
        body.put_i32_le(event.leader.0);
        match &event.in_sync {
            Some(nodes) => {
                let nodes = &nodes[..nodes.len().min(IN_SYNC_MAX)];
                // At most IN_SYNC_MAX, which fits.
                body.put_i16_le(nodes.len() as i16);
                nodes.iter().for_each(|node| body.put_i32_le(node.0));
            }
            None => body.put_i16_le(-1),
        }
    }
    let mut frame = Frame { parts: vec![body.freeze()], ..Frame::new(KIND_LEADERS, 0, 0) };
    frame.small[0] = LEADERS_VERSION;
    frame.small[4..8].copy_from_slice(&(events.len() as u32).to_le_bytes());
    frame
}

fn decode_leaders(frame: Frame) -> Result<Vec<LeaderEvent>, Malformed> {
    if frame.small[0] != LEADERS_VERSION {
        return Err(Malformed::Other("a list of leaders of another version"));
    }
    let count = u32::from_le_bytes([frame.small[4], frame.small[5], frame.small[6], frame.small[7]]) as usize;
    let mut body = sole_part(frame)?;
    if count > LEADERS_PER_FRAME_MAX || count * LEADER_BYTES > body.len() {
        return Err(Malformed::Other("more leaders than its body holds"));
    }
    let events = (0..count).map(|_| decode_leader(&mut body).ok_or(Malformed::Other("a leader")));
    let events = events.collect::<Result<_, _>>()?;
    if body.has_remaining() { Err(Malformed::Other("bytes behind the last leader")) } else { Ok(events) }
}

fn decode_leader(body: &mut Bytes) -> Option<LeaderEvent> {
    let mut topic_id = [0; 16];
    body.try_copy_to_slice(&mut topic_id).ok()?;
    let partition = body.try_get_i32_le().ok()?;
    let term = Term(body.try_get_u64_le().ok()?);
    let leader = NodeId(body.try_get_i32_le().ok()?);
    let in_sync = match body.try_get_i16_le().ok()? {
        -1 => None,
        count => {
            let count = usize::try_from(count).ok().filter(|count| *count <= IN_SYNC_MAX)?;
            let nodes = (0..count).map(|_| body.try_get_i32_le().ok().map(NodeId));
            Some(nodes.collect::<Option<Vec<_>>>()?.into())
        }
    };
    let valid = partition >= 0 && leader.0 >= 0;
    valid.then(|| LeaderEvent { topic_id: Uuid::from_bytes(topic_id), partition, term, leader, in_sync })
}

#[cfg(test)]
mod tests;
