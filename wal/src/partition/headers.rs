//! Walks the batch headers of a `.log` file whose valid length is unknown. Blocking; used at startup and by helper
//! threads.
//!
//! Invariant: the walk ends at the first header that is invalid or does not continue the offsets.

use std::io;

use crate::batch::{BatchInfo, HEADER_BYTES, peek};
use crate::disk::DiskFile;
use crate::types::KafkaOffset;

/// Bytes read at a time, so that small batches do not cost a system call each.
const WINDOW_BYTES: u64 = 32 << 10;

/// A position in a `.log` file.
pub(super) struct BatchHeaderScanner<'a> {
    file: &'a dyn DiskFile,
    len: u64,
    position: u64,
    next: KafkaOffset,
    window: Vec<u8>,
    window_position: u64,
}

impl<'a> BatchHeaderScanner<'a> {
    /// Begins at the batch with the offset `next`, which is at `position`.
    pub(super) fn new(file: &'a dyn DiskFile, position: u64, next: KafkaOffset) -> io::Result<Self> {
        Ok(Self { file, len: file.len()?, position, next, window: Vec::new(), window_position: position })
    }

    /// Returns the position and header of the next batch that is within the file. Verifies no checksum.
    pub(super) fn next(&mut self) -> io::Result<Option<(u64, BatchInfo)>> {
        let (position, remaining_bytes) = (self.position, self.len.saturating_sub(self.position));
        if position + HEADER_BYTES as u64 > self.window_position + self.window.len() as u64 {
            self.window.resize(remaining_bytes.min(WINDOW_BYTES) as usize, 0);
            self.file.read_exact_at(&mut self.window, position)?;
            self.window_position = position;
        }
        let header = peek(&self.window[(position - self.window_position) as usize..]).ok();
        let header =
            header.filter(|info| info.base_offset == self.next && info.size_bytes as u64 <= remaining_bytes);
        Ok(header.map(|info| {
            (self.position, self.next) = (position + info.size_bytes as u64, info.next_offset());
            (position, info)
        }))
    }
}
