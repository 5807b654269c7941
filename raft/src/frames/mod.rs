//! Encodes Raft messages as frames between nodes. A frame consists of a fixed-size header (`small`) and a
//! list of byte slices (`parts`), so that record bytes are never copied. The header's `form` field selects
//! the layout of the parts.
//!
//! Pure, and usable on any shard. A peer connection (`net::peer`) carries the header and the parts unchanged,
//! and adds the group id and its own checksum. All numbers are little-endian, and numbers in parentheses are
//! sizes in bytes.
//!
//! ```text
//! small:  0 version u8   1 form u8   2 message type u8   3 flags u8   4 count u32   8 from u64   16 to u64
//!
//! form 1, fixed:       part 0 = fields (56)                       [part 1 = context, if there is one]
//! form 2, append:      part 0 = fields (56), count × head (24)    then one part per non-empty payload, in order
//! form 3, snapshot:    part 0 = fields (56)   part 1 = eraftpb.SnapshotMetadata   part 2 = the snapshot's data
//! form 4, heartbeats:  part 0 = count × row (48)                  (from, to, type and flags are zero: each row has its own)
//! form 5, protobuf:    part 0 = eraftpb.Message                   (fallback if no other form fits; raft-rs never needs it)
//!
//! fields: term, log term, index, commit, commit term, reject hint, requested snapshot: u64 each
//! head:   index u64   term u64   payload bytes u32   entry type u8   context bytes u8   context [2]
//! row:    group u64   from u64   to u64   term u64   commit u64   round u32   type u8   flags u8   zero [2]
//! ```
//!
//! Invariants: a newer version is rejected (core/docs/safety.md, rule 25). Every length is checked before
//! memory is allocated for it, and allocations are bounded by the size of the received data. Bytes from a
//! peer never cause a panic. `guard/mod.rs` checks whether a decoded message is valid.

mod append;
mod layout;

use bytes::{Bytes, BytesMut};
use chronik_wal::types::RaftGroupId;
use protobuf::{Message as _, ProtobufEnum as _};
use raft::eraftpb::{Entry, Message, MessageType, Snapshot, SnapshotMetadata};
use zerocopy::{FromBytes, IntoBytes};

use self::append::{decode_append, encode_append};
use self::layout::{
    CONTEXT_BYTES_MAX, FLAG_BACKPRESSURE, FLAG_REJECT, HeartbeatRow, LAYOUT_APPEND, LAYOUT_FIXED,
    LAYOUT_HEARTBEATS, LAYOUT_PROTOBUF, LAYOUT_SNAPSHOT, MESSAGE_HEADER_BYTES, MessageFields, MessageHeader,
    PROTOBUF_BYTES_MAX, VERSION,
};
pub use self::layout::{ENTRIES_MAX, HEARTBEATS_MAX};
use crate::driver::memory::BACKPRESSURE_FLAG;

/// A message encoded for a peer connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded {
    /// The fixed-size header.
    pub small: [u8; MESSAGE_HEADER_BYTES],
    /// The remaining data. Payloads share the message's `Bytes` and are not copied.
    pub parts: Vec<Bytes>,
}

/// The reason why a frame from a peer cannot be decoded. The peer connection has a checksum, so the cause is
/// a faulty peer or a newer version, not corruption in transit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameDecodeError {
    /// The frame has an unsupported version.
    #[error(
        "received a raft frame of version {0}, but this node supports version {VERSION}: finish the upgrade \
         of all nodes"
    )]
    Version(u8),
    /// The frame's layout (its form) is unknown or unexpected here.
    #[error("unknown or unexpected raft frame form {0}")]
    Form(u8),
    /// The message or entry type is unknown or unexpected here.
    #[error("unknown or unexpected raft message or entry type {0}")]
    Kind(u8),
    /// A length or count does not match the received data.
    #[error("a length or count in a raft frame does not match the received data")]
    Length,
    /// The protobuf part cannot be decoded.
    #[error("the protobuf part of a raft frame cannot be read")]
    Protobuf,
}

/// Encodes a message in the appropriate form. Entry payloads are moved, not copied.
#[must_use]
pub fn encode(mut message: Message) -> Encoded {
    if needs_protobuf_layout(&message) {
        return encode_protobuf(&message);
    }
    if message.get_msg_type() == MessageType::MsgAppend {
        if !message.context.is_empty() || !message.entries.iter().all(fits_entry_header) {
            return encode_protobuf(&message);
        }
        return encode_append(&mut message);
    }
    if !message.entries.is_empty() {
        return encode_protobuf(&message);
    }
    if message.get_msg_type() == MessageType::MsgSnapshot {
        return encode_snapshot(&mut message);
    }
    let mut parts = vec![Bytes::copy_from_slice(fields_of(&message).as_bytes())];
    if !message.context.is_empty() {
        parts.push(std::mem::take(&mut message.context));
    }
    Encoded { small: header_of(&message, LAYOUT_FIXED, 0), parts }
}

/// Decodes a message. `group` comes from the peer connection's frame and is used only to log decoding errors.
///
/// # Errors
/// If the data is not a valid message of this version.
pub fn decode(
    group: RaftGroupId,
    header: &[u8; MESSAGE_HEADER_BYTES],
    parts: Vec<Bytes>,
) -> Result<Message, FrameDecodeError> {
    let header = read_header(header)?;
    let result = match header.layout {
        LAYOUT_FIXED => decode_fixed(&header, parts),
        LAYOUT_APPEND => decode_append(&header, parts),
        LAYOUT_SNAPSHOT => decode_snapshot(&header, parts),
        LAYOUT_PROTOBUF => decode_protobuf(&header, parts),
        layout => Err(FrameDecodeError::Form(layout)),
    };
    if let Err(error) = &result {
        tracing::debug!(group = group.0, fault = %error, "cannot decode a frame from a peer as a raft message");
    }
    result
}

/// Packs heartbeats and heartbeat responses into frames, in order. The messages must have no context. A
/// heartbeat with a context must be sent individually with [`encode`].
#[must_use]
pub fn encode_heartbeats(heartbeats: &[(RaftGroupId, Message)]) -> Vec<Encoded> {
    let frame_of = |chunk: &[(RaftGroupId, Message)]| {
        let mut rows =
            BytesMut::with_capacity(size_of_val(chunk).min(chunk.len() * size_of::<HeartbeatRow>()));
        for (group, message) in chunk {
            rows.extend_from_slice(row_of(*group, message).as_bytes());
        }
        let count = u32::try_from(chunk.len()).expect("a chunk is bounded");
        let header = MessageHeader {
            version: VERSION,
            layout: LAYOUT_HEARTBEATS,
            kind: 0,
            flags: 0,
            count: count.into(),
            from: 0.into(),
            to: 0.into(),
        };
        Encoded { small: zerocopy::transmute!(header), parts: vec![rows.freeze()] }
    };
    heartbeats.chunks(HEARTBEATS_MAX).map(frame_of).collect()
}

/// Decodes a frame of heartbeats.
///
/// # Errors
/// If the data is not a valid heartbeat frame of this version. All its rows are then discarded.
pub fn decode_heartbeats(
    header: &[u8; MESSAGE_HEADER_BYTES],
    parts: &[Bytes],
) -> Result<Vec<(RaftGroupId, Message)>, FrameDecodeError> {
    let header = read_header(header)?;
    if header.layout != LAYOUT_HEARTBEATS {
        return Err(FrameDecodeError::Form(header.layout));
    }
    let [part] = parts else { return Err(FrameDecodeError::Length) };
    let rows = <[HeartbeatRow]>::ref_from_bytes(part).map_err(|_| FrameDecodeError::Length)?;
    if rows.len() > HEARTBEATS_MAX || rows.len() != header.count.get() as usize {
        return Err(FrameDecodeError::Length);
    }
    rows.iter().map(heartbeat_of).collect()
}

/// Returns whether the message has fields that only the protobuf form can encode. chronik's own messages
/// never do.
fn needs_protobuf_layout(message: &Message) -> bool {
    let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot && message.context.is_empty();
    message.has_snapshot() != is_snapshot
        || !has_no_unknown_fields(&message.get_snapshot().unknown_fields)
        || message.priority != 0
        || message.deprecated_priority != 0
        || !has_no_unknown_fields(&message.unknown_fields)
}

fn has_no_unknown_fields(unknown: &protobuf::UnknownFields) -> bool {
    unknown.fields.is_none()
}

fn fits_entry_header(entry: &Entry) -> bool {
    entry.context.len() <= CONTEXT_BYTES_MAX
        && !entry.sync_log
        && has_no_unknown_fields(&entry.unknown_fields)
        && u32::try_from(entry.data.len()).is_ok()
}

fn header_of(message: &Message, layout: u8, count: usize) -> [u8; MESSAGE_HEADER_BYTES] {
    let header = MessageHeader {
        version: VERSION,
        layout,
        kind: kind_byte(message.get_msg_type()),
        flags: if message.reject { FLAG_REJECT } else { 0 },
        count: u32::try_from(count).expect("counts are bounded").into(),
        from: message.from.into(),
        to: message.to.into(),
    };
    zerocopy::transmute!(header)
}

fn read_header(header: &[u8; MESSAGE_HEADER_BYTES]) -> Result<MessageHeader, FrameDecodeError> {
    let header: MessageHeader = zerocopy::transmute!(*header);
    if header.version == VERSION { Ok(header) } else { Err(FrameDecodeError::Version(header.version)) }
}

fn kind_byte(kind: MessageType) -> u8 {
    u8::try_from(kind.value()).expect("raft has fewer than 256 types of message")
}

fn kind_of(byte: u8) -> Result<MessageType, FrameDecodeError> {
    MessageType::from_i32(i32::from(byte)).ok_or(FrameDecodeError::Kind(byte))
}

fn fields_of(message: &Message) -> MessageFields {
    MessageFields {
        term: message.term.into(),
        log_term: message.log_term.into(),
        index: message.index.into(),
        commit: message.commit.into(),
        commit_term: message.commit_term.into(),
        reject_hint: message.reject_hint.into(),
        request_snapshot: message.request_snapshot.into(),
    }
}

fn message_of(header: &MessageHeader, fields: &MessageFields) -> Result<Message, FrameDecodeError> {
    let mut message = Message::default();
    message.set_msg_type(kind_of(header.kind)?);
    message.from = header.from.get();
    message.to = header.to.get();
    message.reject = header.flags & FLAG_REJECT != 0;
    message.term = fields.term.get();
    message.log_term = fields.log_term.get();
    message.index = fields.index.get();
    message.commit = fields.commit.get();
    message.commit_term = fields.commit_term.get();
    message.reject_hint = fields.reject_hint.get();
    message.request_snapshot = fields.request_snapshot.get();
    Ok(message)
}

fn decode_fixed(header: &MessageHeader, mut parts: Vec<Bytes>) -> Result<Message, FrameDecodeError> {
    let context = if parts.len() == 2 { parts.pop() } else { None };
    let [part] = parts.as_slice() else { return Err(FrameDecodeError::Length) };
    let fields = MessageFields::read_from_bytes(part).map_err(|_| FrameDecodeError::Length)?;
    let mut message = message_of(header, &fields)?;
    // Appends and snapshots have their own forms. A snapshot message in this form has no snapshot and would
    // only be rejected later.
    if matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgSnapshot) {
        return Err(FrameDecodeError::Kind(header.kind));
    }
    message.context = context.unwrap_or_default();
    Ok(message)
}

fn encode_snapshot(message: &mut Message) -> Encoded {
    let mut snapshot = message.take_snapshot();
    let fields = Bytes::copy_from_slice(fields_of(message).as_bytes());
    let meta = snapshot.take_metadata().write_to_bytes().expect("metadata has no required fields");
    let data = std::mem::take(&mut snapshot.data);
    Encoded { small: header_of(message, LAYOUT_SNAPSHOT, 0), parts: vec![fields, meta.into(), data] }
}

fn decode_snapshot(header: &MessageHeader, parts: Vec<Bytes>) -> Result<Message, FrameDecodeError> {
    if kind_of(header.kind)? != MessageType::MsgSnapshot {
        return Err(FrameDecodeError::Kind(header.kind));
    }
    let [fields, meta, data]: [Bytes; 3] = parts.try_into().map_err(|_| FrameDecodeError::Length)?;
    let fields = MessageFields::read_from_bytes(&fields).map_err(|_| FrameDecodeError::Length)?;
    if meta.len() > PROTOBUF_BYTES_MAX {
        return Err(FrameDecodeError::Length);
    }
    let mut snapshot = Snapshot::default();
    snapshot.set_metadata(SnapshotMetadata::parse_from_bytes(&meta).map_err(|_| FrameDecodeError::Protobuf)?);
    snapshot.data = data;
    let mut message = message_of(header, &fields)?;
    message.set_snapshot(snapshot);
    Ok(message)
}

fn encode_protobuf(message: &Message) -> Encoded {
    let part = message.write_to_bytes().expect("encoding cannot fail without required fields");
    Encoded { small: header_of(message, LAYOUT_PROTOBUF, 0), parts: vec![part.into()] }
}

fn decode_protobuf(header: &MessageHeader, parts: Vec<Bytes>) -> Result<Message, FrameDecodeError> {
    let [part] = parts.as_slice() else { return Err(FrameDecodeError::Length) };
    if part.len() > PROTOBUF_BYTES_MAX {
        return Err(FrameDecodeError::Length);
    }
    // This parser returns slices of the received bytes, whereas `parse_from_bytes` would copy them.
    let message = Message::parse_from_carllerche_bytes(part).map_err(|_| FrameDecodeError::Protobuf)?;
    if kind_byte(message.get_msg_type()) != header.kind {
        return Err(FrameDecodeError::Kind(header.kind));
    }
    Ok(message)
}

fn row_of(group: RaftGroupId, message: &Message) -> HeartbeatRow {
    debug_assert!(
        message.context.is_empty() && message.entries.is_empty(),
        "batched heartbeats have no context or entries"
    );
    HeartbeatRow {
        group: group.0.into(),
        from: message.from.into(),
        to: message.to.into(),
        term: message.term.into(),
        commit: message.commit.into(),
        quiesce_round: u32::try_from(message.index).unwrap_or(0).into(),
        kind: kind_byte(message.get_msg_type()),
        flags: if message.reject { FLAG_REJECT } else { 0 }
            | if message.commit_term == BACKPRESSURE_FLAG { FLAG_BACKPRESSURE } else { 0 },
        padding: [0; 2],
    }
}

fn heartbeat_of(row: &HeartbeatRow) -> Result<(RaftGroupId, Message), FrameDecodeError> {
    let kind = kind_of(row.kind)?;
    if !matches!(kind, MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse) {
        return Err(FrameDecodeError::Kind(row.kind));
    }
    let mut message = Message::default();
    message.set_msg_type(kind);
    message.from = row.from.get();
    message.to = row.to.get();
    message.term = row.term.get();
    message.commit = row.commit.get();
    message.index = u64::from(row.quiesce_round.get());
    message.reject = row.flags & FLAG_REJECT != 0;
    message.commit_term = if row.flags & FLAG_BACKPRESSURE != 0 { BACKPRESSURE_FLAG } else { 0 };
    Ok((RaftGroupId(row.group.get()), message))
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::frames::*;
