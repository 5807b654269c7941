//! Memory suitable for O_DIRECT: block-aligned, a whole number of blocks long, and backed by huge pages where
//! available.
//!
//! For every read and write, the kernel pins each page of the buffer and passes it to the disk separately.
//! For a huge page it does this only once.

use std::io;

use memmap2::{Advice, MmapMut};

/// The alignment of position, length and memory that satisfies O_DIRECT on every file system that we know of.
pub const BLOCK_BYTES: usize = 4096;

/// A block-aligned buffer of whole blocks.
#[derive(Debug)]
pub struct AlignedBuffer(MmapMut);

impl AlignedBuffer {
    /// Creates a zeroed buffer of `bytes` bytes, rounded up to whole blocks. The kernel allocates the pages
    /// on first access.
    ///
    /// # Errors
    /// If the memory cannot be mapped.
    pub fn new(bytes: usize) -> io::Result<Self> {
        let memory = MmapMut::map_anon(bytes.next_multiple_of(BLOCK_BYTES))?;
        // Only a hint: normal pages work too.
        let _ = memory.advise(Advice::HugePage);
        Ok(Self(memory))
    }

    /// Returns the contents.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the contents for writing.
    pub fn as_mut_bytes(&mut self) -> &mut [u8] {
        &mut self.0
    }
}
