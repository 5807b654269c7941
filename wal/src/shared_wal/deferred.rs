//! A shard's writes that are durable only in the shared WAL. Pure; owned by the task that performs the shard's WAL writes.
//!
//! Invariant: they are consecutive writes of one segment. A write that ends the segment or closes the WAL is never shared, so
//! it takes them along: an idle or stopped shard has none.

use crate::frame::FrameKind;
use crate::shard_wal::WalWrite;

/// A larger WAL write costs more than its sync, so sharing would only write it twice.
pub const SHARED_WRITE_BYTES_MAX: usize = 32 << 10;

/// Limit of the deferred writes, which delay the write that takes them along.
const DEFERRED_BYTES_MAX: usize = 512 << 10;

/// The writes that a shard has yet to put into its own segment.
#[derive(Debug, Default)]
pub struct DeferredWrites {
    writes: Vec<WalWrite>,
    bytes: usize,
    is_overdue: bool,
}

impl DeferredWrites {
    /// Returns whether the shard's next write may go to the shared WAL.
    #[must_use]
    pub fn may_share(&self, write: &WalWrite) -> bool {
        write.padded_len <= SHARED_WRITE_BYTES_MAX
            && self.bytes + write.padded_len <= DEFERRED_BYTES_MAX
            && !self.is_overdue
            && write.deferred.is_empty()
            && write.frames.iter().all(|frame| matches!(frame.info.kind, FrameKind::Entry | FrameKind::State))
    }

    /// Keeps a write that is durable in the shared WAL. `is_overdue` means that its space there will soon be needed.
    pub fn push(&mut self, write: WalWrite, is_overdue: bool) {
        self.bytes += write.padded_len;
        self.writes.push(write);
        self.is_overdue = is_overdue;
    }

    /// Returns `write`, extended backwards by the deferred writes.
    ///
    /// # Panics
    /// If it does not follow them.
    #[must_use]
    pub fn prepend_to(&mut self, mut write: WalWrite) -> WalWrite {
        let Self { writes, bytes, .. } = std::mem::take(self);
        if let Some(first) = writes.first() {
            assert!(
                first.sequence == write.sequence && first.position + bytes as u64 == write.position,
                "deferred writes are followed by a write to the same segment"
            );
            (write.position, write.padded_len, write.deferred) =
                (first.position, bytes + write.padded_len, writes);
        }
        write
    }
}
