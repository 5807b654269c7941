//! The receive buffer that all sockets of a shard share, so that an idle socket needs no buffer.

use std::cell::Cell;

/// Size of the buffer.
const SCRATCH_BYTES: usize = 64 << 10;

/// The receive buffer of a shard. Borrowed for the duration of one poll.
#[derive(Default)]
pub(crate) struct Scratch(Cell<Vec<u8>>);

impl Scratch {
    pub(crate) fn with<R>(&self, action: impl FnOnce(&mut [u8]) -> R) -> R {
        let mut buffer = self.0.take();
        // The buffer is empty only on first use, or if `with` were called again from within `action`.
        buffer.resize(SCRATCH_BYTES, 0);
        let result = action(&mut buffer);
        self.0.set(buffer);
        result
    }
}
