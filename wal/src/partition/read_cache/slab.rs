//! The memory of the read cache: large anonymous mappings, which are handed out front to back and reused as a whole. Unlike
//! the heap, they pass freely between threads, and go back to the system when they are dropped.
//!
//! Invariant: no two [`Space`]s of a slab overlap, and a slab is reused only when none is left.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use memmap2::{Advice, MmapMut, MmapRaw};

use crate::disk::BLOCK_BYTES;

struct Memory {
    map: MmapRaw,
    /// The size of all slabs that exist.
    total_bytes: Arc<AtomicU64>,
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.map.len() as u64, Ordering::Relaxed);
    }
}

/// A mapping, and how much of it has been handed out.
pub(super) struct Slab {
    memory: Arc<Memory>,
    used_bytes: usize,
}

/// A part of a slab with a single owner.
pub(super) struct Space {
    memory: Arc<Memory>,
    range: Range<usize>,
}

impl Slab {
    /// Maps a slab, which counts in `total_bytes` until it and all its spaces are dropped.
    pub(super) fn new(bytes: usize, total_bytes: &Arc<AtomicU64>) -> io::Result<Self> {
        let map = MmapRaw::from(MmapMut::map_anon(bytes)?);
        // Only a hint: normal pages work too.
        let _ = map.advise(Advice::HugePage);
        total_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Ok(Self { memory: Arc::new(Memory { map, total_bytes: total_bytes.clone() }), used_bytes: 0 })
    }

    pub(super) fn len(&self) -> usize {
        self.memory.map.len()
    }

    /// Returns where bytes for this file position would begin. They get the same offset in a block as in the file, so that an
    /// O_DIRECT write needs no further copy.
    fn start_for(&self, position: u64) -> usize {
        self.used_bytes + (position as usize).wrapping_sub(self.used_bytes) % BLOCK_BYTES
    }

    /// Returns how many bytes for this file position still fit.
    pub(super) fn free_bytes_for(&self, position: u64) -> usize {
        self.len().saturating_sub(self.start_for(position))
    }

    /// Hands out the next bytes.
    ///
    /// # Panics
    /// If they do not fit.
    pub(super) fn take(&mut self, position: u64, bytes: usize) -> Space {
        let start = self.start_for(position);
        assert!(start + bytes <= self.len(), "a space lies within its slab");
        self.used_bytes = start + bytes;
        Space { memory: self.memory.clone(), range: start..self.used_bytes }
    }

    /// Returns whether none of the slab's spaces is left.
    pub(super) fn is_unused(&mut self) -> bool {
        Arc::get_mut(&mut self.memory).is_some()
    }

    /// Returns the slab for reuse, unless one of its spaces is left.
    pub(super) fn into_empty(mut self) -> Option<Self> {
        self.is_unused().then_some(Self { used_bytes: 0, ..self })
    }
}

impl AsRef<[u8]> for Space {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the range lies within the mapping, which is initialized and lives as long as `self`. Only `as_mut` of this
        // same space writes to it.
        unsafe {
            std::slice::from_raw_parts(self.memory.map.as_ptr().add(self.range.start), self.range.len())
        }
    }
}

impl AsMut<[u8]> for Space {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `as_ref`, and no other space overlaps this one.
        unsafe {
            std::slice::from_raw_parts_mut(
                self.memory.map.as_mut_ptr().add(self.range.start),
                self.range.len(),
            )
        }
    }
}
