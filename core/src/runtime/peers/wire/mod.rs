//! Encodes messages between shards of different nodes as frames, and decodes them. Does no I/O.
//!
//! ```text
//! kind 1  Raft        group = the Raft group; encoded by `chronik_raft::frames`
//! kind 2  Heartbeats  encoded by `chronik_raft::frames`; only Raft groups of the target shard
//! kind 3  Leaders     small[0] = version 1, small[4..8] = count; one part, per event:
//!                     topic id [16], partition i32, term u64, leader i32, ISR size i16 (−1: absent), nodes i32 each
//! kind 4  Request     group = the sender's request id; one part: the body
//! kind 5  Response    same layout as Request
//! kind 6  Compacted   group = the Raft group; one part: peer u64, offset i64               (all little-endian)
//! kind 7  Transaction group = the target Raft group; one part, see `transactions`
//! kind 8  Share       group = the target Raft group; one part:
//!                     version i16 0, then a `ShareMessage` in Kafka's flexible encoding
//! kind 9  DiskLow     no part; one frame for each shard
//! kind 10 LogStart    group = the Raft group; one part: offset i64
//! kind 11 Cached      one part, per report: group, peer, index, term: u64 each; only Raft groups of the target shard
//! kind 12, 13         see `relay.rs`
//! kind 14 Status      one part, encoded by the shard
//! kind 15 Repair      group = the Raft group; one part, encoded by the shard
//! ```
//!
//! Invariant: input from the network is not trusted. A frame that does not have exactly this layout is
//! [`Malformed`].

use bytes::{Buf, BufMut, Bytes, BytesMut};
use chronik_net::codec::{Reader, Wire};
use chronik_net::peer::{Frame, KnownChecksum};
use chronik_raft::eraftpb::{Message, MessageType};
use chronik_raft::frames::{self, Encoded, FrameDecodeError};
use chronik_wal::batch;
use chronik_wal::identity::shard_of;
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, ShardId, Term};
use uuid::Uuid;

use crate::shard::message::{CacheReport, LeaderEvent, PeerMessage};

mod transactions;

const KIND_RAFT: u8 = 1;
const KIND_HEARTBEATS: u8 = 2;
const KIND_LEADERS: u8 = 3;
const KIND_REQUEST: u8 = 4;
const KIND_RESPONSE: u8 = 5;
const KIND_COMPACTED: u8 = 6;
const KIND_TRANSACTION: u8 = 7;
const KIND_SHARE: u8 = 8;
const KIND_DISK_LOW: u8 = 9;
const KIND_LOG_START: u8 = 10;
const KIND_CACHED: u8 = 11;
const KIND_STATUS: u8 = 14;
const KIND_REPAIR: u8 = 15;

/// A batch of at least this size contributes its own CRC to the frame's checksum, instead of being
/// checksummed again. For a smaller batch, computing the checksum again is just as fast.
const CRC_REUSE_BYTES_MIN: usize = 8 << 10;

/// Maximum number of leader events per frame; a longer list is split. A full frame is about 200 KiB if each
/// event lists three in-sync replicas.
const LEADERS_PER_FRAME_MAX: usize = 4_096;

/// Maximum number of nodes in one ISR: more than any replica assignment has.
const ISR_MAX: usize = 1_024;

/// Format version of a leader list.
const LEADERS_VERSION: u8 = 1;

/// Encoded size of a leader event without its ISR.
const LEADER_EVENT_BYTES: usize = 16 + 4 + 8 + 4 + 2;

/// Encoded size of a compaction report, which consists of a peer id and an offset.
const COMPACTION_REPORT_BYTES: usize = 16;

/// Encoded size of a report of cached entries.
const CACHE_REPORT_BYTES: usize = 32;

/// Maximum number of cache reports per frame (128 KiB).
const CACHE_REPORTS_PER_FRAME_MAX: usize = 4_096;

/// The body of a frame is not valid for the frame's kind.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    /// The body is not a valid Raft message.
    #[error(transparent)]
    Raft(#[from] FrameDecodeError),
    /// Any other decoding error.
    #[error("malformed: {0}")]
    Other(&'static str),
}

/// Encodes a message as frames for a node with `shard_count` shards, and passes them to `emit` in order.
pub(crate) fn encode(message: PeerMessage, shard_count: u16, mut emit: impl FnMut(Frame)) {
    match message {
        PeerMessage::Raft { group, message } => emit(raft_frame(group, message, shard_count)),
        PeerMessage::Heartbeats(mut list) => {
            // The encoding of a heartbeat list has no field for a Raft context, so a heartbeat that carries a
            // context is sent in its own frame.
            let with_context = list.extract_if(.., |(_, message)| !message.context.is_empty());
            let unbatched: Vec<(RaftGroupId, Message)> = with_context.collect();
            unbatched.into_iter().for_each(|(group, message)| emit(raft_frame(group, message, shard_count)));
            for (target, list) in by_shard(list, shard_count) {
                for Encoded { small, parts } in frames::encode_heartbeats(&list) {
                    emit(Frame { small, parts, ..Frame::new(KIND_HEARTBEATS, target.0, 0) });
                }
            }
        }
        // This shows that a node which leads nothing is alive.
        PeerMessage::Leaders(events) if events.is_empty() => emit(encode_leaders(&events)),
        PeerMessage::Leaders(events) => {
            events.chunks(LEADERS_PER_FRAME_MAX).for_each(|events| emit(encode_leaders(events)));
        }
        PeerMessage::Compacted { group, peer, up_to } => {
            let mut body = BytesMut::with_capacity(COMPACTION_REPORT_BYTES);
            body.put_u64_le(peer.0);
            body.put_i64_le(up_to.0);
            let target = shard_of(group, shard_count).0;
            emit(Frame { parts: vec![body.freeze()], ..Frame::new(KIND_COMPACTED, target, group.0) });
        }
        PeerMessage::Cached(reports) => {
            let by_group = reports.into_iter().map(|report| (report.group, report)).collect();
            for (target, reports) in by_shard(by_group, shard_count) {
                reports
                    .chunks(CACHE_REPORTS_PER_FRAME_MAX)
                    .for_each(|reports| emit(encode_cache_reports(target, reports)));
            }
        }
        PeerMessage::DiskLow => (0..shard_count).for_each(|shard| emit(Frame::new(KIND_DISK_LOW, shard, 0))),
        PeerMessage::LogStart { group, offset } => {
            let parts = vec![Bytes::copy_from_slice(&offset.0.to_le_bytes())];
            emit(Frame { parts, ..Frame::new(KIND_LOG_START, shard_of(group, shard_count).0, group.0) });
        }
        PeerMessage::Transaction { group, message } => {
            let parts = vec![transactions::encode(&message)];
            let target = shard_of(group, shard_count).0;
            emit(Frame { parts, ..Frame::new(KIND_TRANSACTION, target, group.0) });
        }
        PeerMessage::Share { group, message } => {
            let parts = message.to_versioned(0).into_iter().collect();
            emit(Frame { parts, ..Frame::new(KIND_SHARE, shard_of(group, shard_count).0, group.0) });
        }
        PeerMessage::Status(body) => emit(Frame { parts: vec![body], ..Frame::new(KIND_STATUS, 0, 0) }),
        PeerMessage::Repair { group, body } => {
            emit(Frame {
                parts: vec![body],
                ..Frame::new(KIND_REPAIR, shard_of(group, shard_count).0, group.0)
            });
        }
        PeerMessage::Ask { id, body } => emit(Frame { parts: vec![body], ..Frame::new(KIND_REQUEST, 0, id) }),
        PeerMessage::Answer { id, body } => {
            emit(Frame { parts: vec![body], ..Frame::new(KIND_RESPONSE, 0, id) });
        }
    }
}

/// Decodes the message in a frame.
///
/// # Errors
/// If the frame's kind is unknown, or its body is not valid for that kind.
pub(crate) fn decode(frame: Frame) -> Result<PeerMessage, Malformed> {
    match frame.kind {
        KIND_RAFT => {
            let group = RaftGroupId(frame.group);
            Ok(PeerMessage::Raft { group, message: frames::decode(group, &frame.small, frame.parts)? })
        }
        KIND_HEARTBEATS => {
            Ok(PeerMessage::Heartbeats(frames::decode_heartbeats(&frame.small, &frame.parts)?))
        }
        KIND_LEADERS => Ok(PeerMessage::Leaders(decode_leaders(frame)?)),
        KIND_STATUS => Ok(PeerMessage::Status(single_part(frame)?)),
        KIND_REPAIR => Ok(PeerMessage::Repair { group: RaftGroupId(frame.group), body: single_part(frame)? }),
        KIND_REQUEST => Ok(PeerMessage::Ask { id: frame.group, body: single_part(frame)? }),
        KIND_RESPONSE => Ok(PeerMessage::Answer { id: frame.group, body: single_part(frame)? }),
        KIND_COMPACTED => {
            let group = RaftGroupId(frame.group);
            let mut body = single_part(frame)?;
            if body.len() != COMPACTION_REPORT_BYTES {
                return Err(Malformed::Other("expected a replica and an offset"));
            }
            Ok(PeerMessage::Compacted {
                group,
                peer: PeerId(body.get_u64_le()),
                up_to: KafkaOffset(body.get_i64_le()),
            })
        }
        KIND_CACHED => decode_cache_reports(&single_part(frame)?).map(PeerMessage::Cached),
        KIND_DISK_LOW if frame.parts.is_empty() => Ok(PeerMessage::DiskLow),
        KIND_DISK_LOW => Err(Malformed::Other("unexpected body in a report of low disk space")),
        KIND_LOG_START => {
            let group = RaftGroupId(frame.group);
            let offset =
                single_part(frame)?[..].try_into().map_err(|_| Malformed::Other("expected an offset"))?;
            Ok(PeerMessage::LogStart { group, offset: KafkaOffset(i64::from_le_bytes(offset)) })
        }
        KIND_TRANSACTION => {
            let group = RaftGroupId(frame.group);
            let message = transactions::decode(single_part(frame)?);
            let message = message.ok_or(Malformed::Other("invalid transaction message"))?;
            Ok(PeerMessage::Transaction { group, message })
        }
        KIND_SHARE => {
            let (group, part) = (RaftGroupId(frame.group), single_part(frame)?);
            let message =
                part.strip_prefix(&[0, 0]).and_then(|body| Wire::read(&mut Reader::new(body, true), 0).ok());
            Ok(PeerMessage::Share {
                group,
                message: message.ok_or(Malformed::Other("invalid share group message"))?,
            })
        }
        _ => Err(Malformed::Other("frame kind unknown to this version")),
    }
}

fn raft_frame(group: RaftGroupId, message: Message, shard_count: u16) -> Frame {
    let is_append = message.get_msg_type() == MessageType::MsgAppend;
    let Encoded { small, parts } = frames::encode(message);
    let crcs = if is_append { batch_crcs(&parts) } else { Vec::new() };
    Frame { small, parts, sums: crcs, ..Frame::new(KIND_RAFT, shard_of(group, shard_count).0, group.0) }
}

/// Returns the CRCs of the batches in a Raft append message. Each batch was verified against its CRC when it
/// was received. The first part of the frame is skipped, because it is not the payload of an entry.
fn batch_crcs(parts: &[Bytes]) -> Vec<KnownChecksum> {
    let payloads =
        parts.iter().enumerate().skip(1).filter(|(_, payload)| payload.len() >= CRC_REUSE_BYTES_MIN);
    let crcs = payloads.filter_map(|(part, payload)| {
        let batch = batch::peek(payload).ok().filter(|batch| batch.size_bytes == payload.len())?;
        Some(KnownChecksum { part, from: batch::CRC_START, crc: batch.crc })
    });
    crcs.collect()
}

fn single_part(frame: Frame) -> Result<Bytes, Malformed> {
    let [part]: [Bytes; 1] =
        frame.parts.try_into().map_err(|_| Malformed::Other("expected exactly one part"))?;
    Ok(part)
}

/// Groups heartbeats or reports by the shard that owns their Raft group, preserving their order.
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

fn encode_cache_reports(target: ShardId, reports: &[(RaftGroupId, CacheReport)]) -> Frame {
    let mut body = BytesMut::with_capacity(reports.len() * CACHE_REPORT_BYTES);
    for (_, CacheReport { group, peer, index, term }) in reports {
        [group.0, peer.0, index.0, term.0].into_iter().for_each(|field| body.put_u64_le(field));
    }
    Frame { parts: vec![body.freeze()], ..Frame::new(KIND_CACHED, target.0, 0) }
}

fn decode_cache_reports(body: &[u8]) -> Result<Vec<CacheReport>, Malformed> {
    if !body.len().is_multiple_of(CACHE_REPORT_BYTES)
        || body.len() > CACHE_REPORTS_PER_FRAME_MAX * CACHE_REPORT_BYTES
    {
        return Err(Malformed::Other("expected a list of cache reports"));
    }
    let report = |mut row: &[u8]| CacheReport {
        group: RaftGroupId(row.get_u64_le()),
        peer: PeerId(row.get_u64_le()),
        index: RaftIndex(row.get_u64_le()),
        term: Term(row.get_u64_le()),
    };
    Ok(body.as_chunks::<CACHE_REPORT_BYTES>().0.iter().map(|row| report(row)).collect())
}

fn encode_leaders(events: &[LeaderEvent]) -> Frame {
    let mut body = BytesMut::with_capacity(events.len() * (LEADER_EVENT_BYTES + 12));
    for event in events {
        body.extend_from_slice(event.topic_id.as_bytes());
        body.put_i32_le(event.partition);
        body.put_u64_le(event.term.0);
        body.put_i32_le(event.leader.0);
        match &event.in_sync {
            Some(nodes) => {
                let nodes = &nodes[..nodes.len().min(ISR_MAX)];
                // The length is at most `ISR_MAX`, so it fits.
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
        return Err(Malformed::Other("unsupported version of the leader list"));
    }
    let count = u32::from_le_bytes([frame.small[4], frame.small[5], frame.small[6], frame.small[7]]) as usize;
    let mut body = single_part(frame)?;
    if count > LEADERS_PER_FRAME_MAX || count * LEADER_EVENT_BYTES > body.len() {
        return Err(Malformed::Other("leader count exceeds the frame body"));
    }
    let events = (0..count).map(|_| decode_leader(&mut body).ok_or(Malformed::Other("invalid leader entry")));
    let events = events.collect::<Result<_, _>>()?;
    if body.has_remaining() {
        Err(Malformed::Other("trailing bytes after the last leader"))
    } else {
        Ok(events)
    }
}

fn decode_leader(body: &mut Bytes) -> Option<LeaderEvent> {
    let mut topic_id = [0; 16];
    body.try_copy_to_slice(&mut topic_id).ok()?;
    let partition = body.try_get_i32_le().ok()?;
    let term = Term(body.try_get_u64_le().ok()?);
    let leader = NodeId(body.try_get_i32_le().ok()?);
    let isr = match body.try_get_i16_le().ok()? {
        -1 => None,
        count => {
            let count = usize::try_from(count).ok().filter(|count| *count <= ISR_MAX)?;
            let nodes = (0..count).map(|_| body.try_get_i32_le().ok().map(NodeId));
            Some(nodes.collect::<Option<Vec<_>>>()?.into())
        }
    };
    let valid = partition >= 0 && leader.0 >= 0;
    valid.then(|| LeaderEvent { topic_id: Uuid::from_bytes(topic_id), partition, term, leader, in_sync: isr })
}

#[cfg(test)]
mod tests;
