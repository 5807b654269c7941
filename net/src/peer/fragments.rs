//! Splits a large frame into pieces, so that heartbeats and other Raft groups' frames can be interleaved with
//! it. Pure.
//!
//! ```text
//! first piece   the frame's fields and group; one part: kind u8, zero u8, part count u16, body bytes u32 (little-endian)
//! later pieces  the frame's body (see `frame/mod.rs`), split at arbitrary positions
//! ```
//! A peer connection sends one split frame at a time. Later frames of the same Raft group wait for it,
//! because if one append overtook another, the leader would have to send all of the appends again.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::frame::{
    BODY_BYTES_MAX, Frame, FrameError, INITIAL_CAPACITY_BYTES, KIND_FRAGMENT, KIND_MAX, encode_length_table,
    split_parts,
};

/// Approximate size of a piece. A frame larger than two pieces is split.
pub(super) const FRAGMENT_BYTES: usize = 1 << 20;
const FRAGMENT_HEADER_BYTES: usize = 8;

/// Whether a frame must be sent in pieces.
pub(super) fn needs_fragmentation(frame: &Frame) -> bool {
    // Raft packs up to 1 MiB into a message, and such a message should not be split.
    frame.wire_bytes() > 2 * FRAGMENT_BYTES
}

/// The unsent pieces of a large frame.
#[derive(Debug)]
pub(super) struct Fragments {
    template: Frame,
    unsent_parts: VecDeque<Bytes>,
}

impl Fragments {
    /// Splits a frame. Returns the first piece and the remaining pieces.
    pub(super) fn split(frame: Frame) -> (Frame, Self) {
        let table = encode_length_table(&frame.parts);
        let body_bytes = table.len() + frame.parts.iter().map(Bytes::len).sum::<usize>();
        let mut head = BytesMut::with_capacity(FRAGMENT_HEADER_BYTES);
        head.put_u8(frame.kind);
        head.put_u8(0);
        head.put_u16_le(u16::try_from(frame.parts.len()).expect("parts are bounded"));
        head.put_u32_le(u32::try_from(body_bytes).expect("a body is bounded"));
        let template = Frame {
            source_shard: frame.source_shard,
            ..Frame::new(KIND_FRAGMENT, frame.target_shard, frame.group)
        };
        let first = Frame { small: frame.small, parts: vec![head.freeze()], ..template.clone() };
        let rest = std::iter::once(table).chain(frame.parts).filter(|part| !part.is_empty()).collect();
        (first, Self { template, unsent_parts: rest })
    }

    /// Returns the frame's Raft group.
    pub(super) fn group(&self) -> u64 {
        self.template.group
    }

    /// Returns the next piece, or `None` after the last one.
    pub(super) fn next(&mut self) -> Option<Frame> {
        let mut parts = Vec::new();
        let mut free_bytes = FRAGMENT_BYTES;
        while free_bytes > 0
            && let Some(mut part) = self.unsent_parts.pop_front()
        {
            let fragment = part.split_to(free_bytes.min(part.len()));
            free_bytes -= fragment.len();
            parts.push(fragment);
            if !part.is_empty() {
                self.unsent_parts.push_front(part);
            }
        }
        (!parts.is_empty()).then(|| Frame { parts, ..self.template.clone() })
    }
}

/// Reassembles a frame from its pieces. One per connection.
#[derive(Debug, Default)]
pub(super) struct Reassembler {
    partial: Option<PartialFrame>,
}

#[derive(Debug)]
struct PartialFrame {
    frame: Frame,
    part_count: usize,
    body_bytes: usize,
    /// A `Vec`, because unlike `BytesMut` it can grow by exactly the requested amount.
    body: Vec<u8>,
}

impl Reassembler {
    /// Adds a piece. Returns the frame if this was its last piece.
    ///
    /// # Errors
    /// If the pieces do not form a valid frame. The rest of the stream is then unreadable.
    pub(super) fn push(&mut self, fragment: Frame) -> Result<Option<Frame>, FrameError> {
        let Some(partial) = &mut self.partial else {
            self.partial = Some(PartialFrame::begin(fragment)?);
            return Ok(None);
        };
        for part in &fragment.parts {
            partial.append(part)?;
        }
        let Some(complete_frame) = self.partial.take_if(|partial| partial.body.len() == partial.body_bytes)
        else {
            return Ok(None);
        };
        Ok(Some(Frame {
            parts: split_parts(Bytes::from(complete_frame.body), complete_frame.part_count)?,
            ..complete_frame.frame
        }))
    }
}

impl PartialFrame {
    fn begin(mut fragment: Frame) -> Result<Self, FrameError> {
        let mut head = match <[Bytes; 1]>::try_from(std::mem::take(&mut fragment.parts)) {
            Ok([head]) if head.len() == FRAGMENT_HEADER_BYTES => head,
            _ => return Err(FrameError::Parts),
        };
        let (kind, zero) = (head.get_u8(), head.get_u8());
        let (part_count, body_bytes) = (usize::from(head.get_u16_le()), head.get_u32_le() as usize);
        if kind == 0 || kind > KIND_MAX || zero != 0 {
            return Err(FrameError::Kind { kind });
        }
        if body_bytes > BODY_BYTES_MAX {
            return Err(FrameError::TooLong { bytes: body_bytes, max: BODY_BYTES_MAX });
        }
        if table_bytes(part_count) > body_bytes || body_bytes == 0 {
            return Err(FrameError::Parts);
        }
        let body = Vec::with_capacity(body_bytes.min(INITIAL_CAPACITY_BYTES));
        Ok(Self { frame: Frame { kind, ..fragment }, part_count, body_bytes, body })
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), FrameError> {
        let filled_bytes = self.body.len() + bytes.len();
        if filled_bytes > self.body_bytes {
            return Err(FrameError::Parts);
        }
        if filled_bytes > self.body.capacity() {
            // The buffer doubles only as bytes arrive.
            let new_capacity = (self.body.capacity() * 2).max(filled_bytes).min(self.body_bytes);
            self.body.reserve_exact(new_capacity - self.body.len());
        }
        self.body.extend_from_slice(bytes);
        Ok(())
    }
}

fn table_bytes(part_count: usize) -> usize {
    part_count * size_of::<u32>()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn large_frame(sizes: &[usize]) -> Frame {
        let part = |size: &usize| (0..*size).map(|at| (at % 251) as u8).collect::<Vec<u8>>().into();
        Frame {
            source_shard: 2,
            small: [7; 24],
            parts: sizes.iter().map(part).collect(),
            ..Frame::new(1, 3, 9)
        }
    }

    #[test]
    fn frame_is_reassembled_from_its_fragments() {
        for sizes in [&[5_000_000][..], &[0, 3_000_000, 0, 17, 1 << 20], &[10; 1_000]] {
            let sent = large_frame(sizes);
            let (first, mut rest) = Fragments::split(sent.clone());
            let mut reassembler = Reassembler::default();
            let mut reassembled = reassembler.push(first).unwrap();
            while let Some(fragment) = rest.next() {
                assert!(reassembled.is_none() && !needs_fragmentation(&fragment));
                assert_eq!((fragment.kind, fragment.group, fragment.source_shard), (KIND_FRAGMENT, 9, 2));
                reassembled = reassembler.push(fragment).unwrap();
            }
            assert_eq!(reassembled, Some(sent));
        }
    }

    #[test]
    fn invalid_fragments_are_rejected_before_allocating() {
        let head = |kind: u8, count: u16, bytes: u32| {
            let mut head = BytesMut::new();
            head.put_slice(&[kind, 0]);
            head.put_u16_le(count);
            head.put_u32_le(bytes);
            Frame { parts: vec![head.freeze()], ..Frame::new(KIND_FRAGMENT, 0, 1) }
        };
        assert!(Reassembler::default().push(head(1, 1, 4)).is_ok());
        for (kind, count, bytes) in
            [(0, 1, 8), (KIND_FRAGMENT, 1, 8), (1, 1, 0), (1, 3, 8), (1, 1, BODY_BYTES_MAX as u32 + 1)]
        {
            assert!(
                Reassembler::default().push(head(kind, count, bytes)).is_err(),
                "accepted a first piece with kind {kind}, {count} parts and a body of {bytes} bytes"
            );
        }
        let mut reassembler = Reassembler::default();
        reassembler.push(head(1, 1, 8)).unwrap();
        let oversized_fragment = Frame { parts: vec![vec![0; 9].into()], ..Frame::new(KIND_FRAGMENT, 0, 1) };
        assert_eq!(reassembler.push(oversized_fragment), Err(FrameError::Parts));
    }
}
