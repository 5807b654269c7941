//! The send queue of a peer connection, bounded in frames and bytes. Pure. Frames are taken in order, except
//! by `pop_interleavable`.

use std::collections::VecDeque;

use super::fragments::needs_fragmentation;
use super::frame::{Frame, FrameError};

/// A frame that was not queued. It is returned so that the shard can decide what to drop.
#[derive(Debug, PartialEq, Eq)]
pub struct NotSent {
    /// The frame, unchanged.
    pub frame: Frame,
    /// The reason.
    pub reason: NotSentReason,
}

/// The reason why a frame was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotSentReason {
    /// The send queue is full.
    #[error("the peer connection's send queue is full")]
    Full,
    /// The peer connection is down. Frames are not queued, because they would be stale by the time it
    /// reconnects.
    #[error("the peer connection is down")]
    Down,
    /// The frame is invalid and can never be sent.
    #[error(transparent)]
    Invalid(FrameError),
}

/// The frames waiting to be sent.
#[derive(Debug)]
pub struct SendQueue {
    frames: VecDeque<Frame>,
    bytes: usize,
    frames_max: usize,
    bytes_max: usize,
}

impl SendQueue {
    /// Creates an empty queue with the given limits.
    #[must_use]
    pub fn new(frames_max: usize, bytes_max: usize) -> Self {
        Self { frames: VecDeque::new(), bytes: 0, frames_max, bytes_max }
    }

    /// Appends a frame for a peer that negotiated protocol `version`. A frame larger than the byte limit is
    /// accepted if the queue is empty, so that every valid frame can be sent.
    ///
    /// # Errors
    /// Returns the frame if the queue is full or the frame is invalid.
    pub fn push(&mut self, frame: Frame, version: u16) -> Result<(), NotSent> {
        if let Err(error) = frame.check(version) {
            return Err(NotSent { frame, reason: NotSentReason::Invalid(error) });
        }
        let bytes = frame.wire_bytes();
        let fits = self.frames.len() < self.frames_max && self.bytes + bytes <= self.bytes_max;
        if !fits && !self.frames.is_empty() {
            return Err(NotSent { frame, reason: NotSentReason::Full });
        }
        self.bytes += bytes;
        self.frames.push_back(frame);
        Ok(())
    }

    /// Takes the oldest frame.
    pub fn pop(&mut self) -> Option<Frame> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.wire_bytes();
        Some(frame)
    }

    /// Takes the oldest frame that may be interleaved with a large frame of `group`. Such a frame belongs to
    /// another Raft group, is not large itself, and does not follow a large frame of its own group.
    pub fn pop_interleavable(&mut self, group: u64) -> Option<Frame> {
        let mut blocked_groups = vec![group];
        let index = self.frames.iter().position(|frame| {
            blocked_groups.extend(needs_fragmentation(frame).then_some(frame.group));
            !blocked_groups.contains(&frame.group)
        })?;
        let frame = self.frames.remove(index)?;
        self.bytes -= frame.wire_bytes();
        Some(frame)
    }

    /// Discards all frames and returns how many there were.
    pub fn clear(&mut self) -> usize {
        self.bytes = 0;
        let count = self.frames.len();
        self.frames.clear();
        count
    }

    /// Returns the number of queued frames.
    #[must_use]
    pub fn len(&self) -> usize {
        self.frames.len()
    }

    /// Whether the queue is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Returns the queued bytes, including headers.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::{HEADER_BYTES, PARTS_MAX};
    use super::*;
    use bytes::Bytes;

    fn frame(group: u64, bytes: usize) -> Frame {
        Frame { parts: vec![Bytes::from(vec![0; bytes])], ..Frame::new(1, 0, group) }
    }

    #[test]
    fn other_groups_interleave_with_a_large_frame_in_order() {
        let mut queue = SendQueue::new(10, 100 << 20);
        for (group, bytes) in [(1, 10), (2, 20), (3, 9 << 20), (3, 5), (4, 30), (2, 40)] {
            queue.push(frame(group, bytes), 2).unwrap();
        }
        let interleaved: Vec<u64> =
            std::iter::from_fn(|| queue.pop_interleavable(1)).map(|frame| frame.group).collect();
        assert_eq!(interleaved, [2, 4, 2]);
        let rest: Vec<u64> = std::iter::from_fn(|| queue.pop()).map(|frame| frame.group).collect();
        assert_eq!((rest, queue.len_bytes()), (vec![1, 3, 3], 0));
    }

    #[test]
    fn bounds_hold_in_frames_and_bytes_and_order_is_kept() {
        let mut queue = SendQueue::new(3, 1_000);
        for group in 0..3 {
            queue.push(frame(group, 10), 1).unwrap();
        }
        let rejected = queue.push(frame(3, 10), 1).unwrap_err();
        assert_eq!((rejected.frame.group, rejected.reason), (3, NotSentReason::Full));
        assert_eq!(queue.len_bytes(), 3 * (HEADER_BYTES + 4 + 10));
        assert_eq!(queue.pop().unwrap().group, 0);
        assert_eq!(queue.push(frame(4, 900), 1).unwrap_err().reason, NotSentReason::Full);
        queue.push(frame(5, 10), 1).unwrap();
        let groups: Vec<u64> = std::iter::from_fn(|| queue.pop()).map(|frame| frame.group).collect();
        assert_eq!(groups, [1, 2, 5]);
        assert_eq!((queue.len_bytes(), queue.is_empty()), (0, true));
    }

    #[test]
    fn oversized_frame_is_queued_alone_and_invalid_frame_is_rejected() {
        let mut queue = SendQueue::new(10, 100);
        queue.push(frame(1, 5_000), 1).unwrap();
        assert_eq!(queue.push(frame(2, 0), 1).unwrap_err().reason, NotSentReason::Full);
        assert_eq!((queue.clear(), queue.len_bytes()), (1, 0));
        for invalid_frame in [
            Frame { kind: 0, ..frame(1, 1) },
            Frame { kind: 240, ..frame(1, 1) },
            Frame { parts: vec![Bytes::new(); PARTS_MAX + 1], ..frame(1, 1) },
        ] {
            assert!(matches!(queue.push(invalid_frame, 1).unwrap_err().reason, NotSentReason::Invalid(_)));
        }
        assert!(queue.is_empty());
    }
}
