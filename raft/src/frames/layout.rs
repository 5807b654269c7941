//! The fixed-size structures of a frame, as described in `frames/mod.rs`, and the limits on a frame's
//! contents.

use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The only version so far.
pub(super) const VERSION: u8 = 1;

/// Size of the fixed-size frame header in bytes. It must equal the size of the `small` field of the frames in
/// `net::peer`.
pub(super) const MESSAGE_HEADER_BYTES: usize = 24;

pub(super) const LAYOUT_FIXED: u8 = 1;
pub(super) const LAYOUT_APPEND: u8 = 2;
pub(super) const LAYOUT_SNAPSHOT: u8 = 3;
pub(super) const LAYOUT_HEARTBEATS: u8 = 4;
pub(super) const LAYOUT_PROTOBUF: u8 = 5;

/// Flag for the message's `reject` field. On a heartbeat it is the offer to quiesce (`driver/quiescence.rs`).
pub(super) const FLAG_REJECT: u8 = 1;

/// Flag on a heartbeat response whose sender cannot accept more entries (`driver/memory.rs`). Other frame
/// layouts carry this signal in the `commit_term` field.
pub(super) const FLAG_BACKPRESSURE: u8 = 2;

/// Maximum number of heartbeats per frame (192 KiB).
pub const HEARTBEATS_MAX: usize = 4096;

/// Maximum number of entries per append. The limit is needed because a decoded entry takes more memory than
/// its header does on the wire. A longer message is truncated: the follower acknowledges what it received,
/// and raft-rs sends the rest again. A message of 1 MiB reaches the limit only if nearly all its entries are
/// empty.
pub const ENTRIES_MAX: usize = 65_536;

/// Maximum number of payload parts per append, because a frame on a peer connection holds at most 16,384
/// parts. Further payloads are copied into one last part. The copy is cheap, because in an append with this
/// many entries each payload has only a few dozen bytes.
pub(super) const PAYLOAD_PARTS_MAX: usize = 16_000;

/// Maximum size of a protobuf part. A configuration of 64 members takes less than 1 KiB. Once decoded, a part
/// can take fifty times its size in memory.
pub(super) const PROTOBUF_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct MessageHeader {
    pub(super) version: u8,
    pub(super) layout: u8,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) count: U32,
    pub(super) from: U64,
    pub(super) to: U64,
}

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct MessageFields {
    pub(super) term: U64,
    pub(super) log_term: U64,
    pub(super) index: U64,
    pub(super) commit: U64,
    pub(super) commit_term: U64,
    pub(super) reject_hint: U64,
    pub(super) request_snapshot: U64,
}

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct EntryHeader {
    pub(super) index: U64,
    pub(super) term: U64,
    pub(super) payload_bytes: U32,
    pub(super) entry_type: u8,
    pub(super) context_bytes: u8,
    pub(super) context: [u8; CONTEXT_BYTES_MAX],
}

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct HeartbeatRow {
    pub(super) group: U64,
    pub(super) from: U64,
    pub(super) to: U64,
    pub(super) term: U64,
    pub(super) commit: U64,
    pub(super) quiesce_round: U32,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) padding: [u8; 2],
}

/// Maximum size of an entry's context within its header. chronik's contexts are one byte long (`convert.rs`).
pub(super) const CONTEXT_BYTES_MAX: usize = 2;

const _: () = assert!(size_of::<MessageHeader>() == MESSAGE_HEADER_BYTES);
const _: () = assert!(
    size_of::<MessageFields>() == 56 && size_of::<EntryHeader>() == 24 && size_of::<HeartbeatRow>() == 48
);
