//! Finds the file that backs a slice of a read-only mapping, so that a socket can send the slice with
//! `sendfile`.
//!
//! The process has one table of mappings. A lookup never waits for the table's lock. A thread holds the lock
//! briefly when it maps a file or drops the last slice of a mapping. The thread that drops the slice may be a
//! shard.
//!
//! Invariant: a mapping is in the table only while it exists, so an address in the table never points to heap
//! memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, Weak};

/// The origin of each mapping, by its address.
static MAPPINGS: RwLock<BTreeMap<usize, Arc<Origin>>> = RwLock::new(BTreeMap::new());

struct Origin {
    /// How many bytes from the start of the mapping may be sent from the file.
    sendable_len: AtomicUsize,
    /// The table keeps no descriptor open.
    file: Weak<File>,
}

/// A mapping's row in the table. Must be dropped before the mapping.
pub(super) struct Registration {
    address: usize,
    len: usize,
    origin: Arc<Origin>,
}

impl Registration {
    /// Registers a mapping of the first `len` bytes of `file`.
    pub(super) fn new(address: usize, len: usize, file: &Arc<File>) -> Self {
        let origin = Arc::new(Origin { sendable_len: len.into(), file: Arc::downgrade(file) });
        MAPPINGS.write().unwrap_or_else(PoisonError::into_inner).insert(address, Arc::clone(&origin));
        Self { address, len, origin }
    }

    pub(super) fn set_sendable_len(&self, len: usize) {
        self.origin.sendable_len.store(len.min(self.len), Ordering::Release);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        MAPPINGS.write().unwrap_or_else(PoisonError::into_inner).remove(&self.address);
    }
}

/// Returns the file that `bytes` are mapped from, and their position in it. Returns none for other memory, for a
/// file that has been closed, for bytes that a recovery may change, and while the table is being changed.
#[must_use]
pub fn backing_file_of(bytes: &[u8]) -> Option<(Arc<File>, u64)> {
    let address = bytes.as_ptr().addr();
    let mappings = MAPPINGS.try_read().ok()?;
    let (start, origin) = mappings.range(..=address).next_back()?;
    let position = address - start;
    let is_sendable = position + bytes.len() <= origin.sendable_len.load(Ordering::Acquire);
    is_sendable.then(|| origin.file.upgrade())?.map(|file| (file, position as u64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, OpenMode, OsDisk};

    #[test]
    fn only_slices_of_a_mapping_with_an_open_file_have_an_origin() {
        let root = tempfile::tempdir().unwrap();
        let file = OsDisk.open(&root.path().join("log"), OpenMode::CreateNew).unwrap();
        file.write_all_at(&[7; 10_000], 0).unwrap();
        let map = file.map(10_000).unwrap();
        // Another test may hold the lock for a moment.
        let found = (0..1_000_000).find_map(|_| backing_file_of(map.bytes(5_000..10_000)));
        assert_eq!(found.map(|(_, position)| position), Some(5_000));
        assert!(backing_file_of(&[7; 100]).is_none());
        drop(file);
        assert!(backing_file_of(map.bytes(0..10_000)).is_none());
    }
}
