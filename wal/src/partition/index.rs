//! The sparse index of a segment, `<base>.sidx`. Maps an offset, a Raft index or a timestamp to a position in
//! the `.log` file.
//!
//! The index can be rebuilt from the `.log` and `.raft` files, so corruption in it is repaired, never
//! reported. All numbers are little-endian.
//!
//! ```text
//! header (32 bytes): magic "CHRNSIDX", version u16, entry bytes u16, crc32c u32 of the rest of the header,
//!                    base offset i64, first raft index u64
//! entry  (32 bytes): position u32, offset delta u32, index delta u32, non-batch count u32, max timestamp i64,
//!                    zero u32, crc32c u32 of the 28 bytes before, seeded by the header's checksum
//! ```
//!
//! An entry describes the batch at `position`: its base offset and its Raft index, both relative to the start
//! of the segment. It also summarizes *everything before that batch in the segment*: the highest timestamp
//! and the number of non-batch entries.

use std::io;
use std::sync::Arc;

use crate::disk::DiskFile;
use crate::types::{KafkaOffset, RaftIndex};

/// Bytes of the header.
pub(super) const HEADER_BYTES: usize = 32;
/// Bytes of an entry.
pub(super) const ENTRY_BYTES: usize = 32;
/// The version that this build writes.
pub(crate) const VERSION: u16 = 1;
const MAGIC: &[u8; 8] = b"CHRNSIDX";

/// One entry of the index, with absolute numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexEntry {
    pub(super) position: u64,
    pub(super) offset: KafkaOffset,
    pub(super) index: RaftIndex,
    pub(super) non_batch_count_before: u32,
    pub(super) max_timestamp_before: i64,
}

/// The base values to which the entries of one index file are relative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexBase {
    base_offset: KafkaOffset,
    first_index: RaftIndex,
    /// The header's checksum. It seeds the entries' checksums, so that an entry from another file never
    /// verifies.
    seed: u32,
}

impl IndexBase {
    pub(super) fn new(base_offset: KafkaOffset, first_index: RaftIndex) -> Self {
        let mut index_base = Self { base_offset, first_index, seed: 0 };
        let header = index_base.header();
        index_base.seed = crc32c::crc32c_append(crc32c::crc32c(&header[..12]), &header[16..]);
        index_base
    }

    /// The file's header.
    pub(super) fn header(&self) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(MAGIC);
        header[8..10].copy_from_slice(&VERSION.to_le_bytes());
        header[10..12].copy_from_slice(&(ENTRY_BYTES as u16).to_le_bytes());
        header[12..16].copy_from_slice(&self.seed.to_le_bytes());
        header[16..24].copy_from_slice(&self.base_offset.0.to_le_bytes());
        header[24..32].copy_from_slice(&self.first_index.0.to_le_bytes());
        header
    }

    /// Encodes an entry.
    ///
    /// # Panics
    /// If a number does not fit in 32 bits. A segment is rolled before that can happen.
    pub(super) fn encode(&self, entry: &IndexEntry) -> [u8; ENTRY_BYTES] {
        let offset_delta =
            u32::try_from(entry.offset.0 - self.base_offset.0).expect("rolled before 2^31 offsets");
        let index_delta =
            u32::try_from(entry.index.0 - self.first_index.0).expect("rolled before 2^31 entries");
        let position = u32::try_from(entry.position).expect("a segment is under 4 GiB");
        let mut bytes = [0; ENTRY_BYTES];
        bytes[..4].copy_from_slice(&position.to_le_bytes());
        bytes[4..8].copy_from_slice(&offset_delta.to_le_bytes());
        bytes[8..12].copy_from_slice(&index_delta.to_le_bytes());
        bytes[12..16].copy_from_slice(&entry.non_batch_count_before.to_le_bytes());
        bytes[16..24].copy_from_slice(&entry.max_timestamp_before.to_le_bytes());
        let crc = crc32c::crc32c_append(self.seed, &bytes[..28]);
        bytes[28..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes an entry. Returns `None` if its checksum is wrong.
    pub(super) fn decode(&self, bytes: &[u8; ENTRY_BYTES]) -> Option<IndexEntry> {
        if u32_at(bytes, 28) != crc32c::crc32c_append(self.seed, &bytes[..28]) {
            return None;
        }
        let timestamp: [u8; 8] = bytes[16..24].try_into().ok()?;
        Some(IndexEntry {
            position: u64::from(u32_at(bytes, 0)),
            offset: self.base_offset.plus(i64::from(u32_at(bytes, 4))),
            index: RaftIndex(self.first_index.0 + u64::from(u32_at(bytes, 8))),
            non_batch_count_before: u32_at(bytes, 12),
            max_timestamp_before: i64::from_le_bytes(timestamp),
        })
    }
}

/// Returns the file position of the entry with this number.
pub(super) fn entry_position(number: u32) -> u64 {
    HEADER_BYTES as u64 + u64::from(number) * ENTRY_BYTES as u64
}

/// A search reads its last entries together, which costs about as much as reading one.
const WINDOW_ENTRIES: u32 = 128;

/// An index file opened for lookups, on a helper thread or at startup.
pub(super) struct IndexReader {
    file: Arc<dyn DiskFile>,
    index_base: IndexBase,
    count: u32,
}

impl IndexReader {
    /// Creates a reader for the first `count` entries of a file, or for all complete entries if it has fewer.
    /// Returns `None` if the header does not match `index_base`.
    pub(super) fn new(
        file: Arc<dyn DiskFile>,
        index_base: IndexBase,
        count: u32,
    ) -> io::Result<Option<Self>> {
        let mut header = [0; HEADER_BYTES];
        let file_bytes = file.len()?;
        if file_bytes < HEADER_BYTES as u64 {
            return Ok(None);
        }
        file.read_exact_at(&mut header, 0)?;
        if header != index_base.header() {
            return Ok(None);
        }
        let complete_entries = (file_bytes - HEADER_BYTES as u64) / ENTRY_BYTES as u64;
        let count = count.min(u32::try_from(complete_entries).unwrap_or(u32::MAX));
        Ok(Some(Self { file, index_base, count }))
    }

    /// Returns the number of readable entries.
    pub(super) fn count(&self) -> u32 {
        self.count
    }

    /// Returns the entry with this number, or `None` if its checksum is wrong.
    pub(super) fn entry(&self, number: u32) -> io::Result<Option<IndexEntry>> {
        let mut bytes = [0; ENTRY_BYTES];
        self.file.read_exact_at(&mut bytes, entry_position(number))?;
        Ok(self.index_base.decode(&bytes))
    }

    /// Returns the number of leading entries that satisfy `is_before`, and the last such entry. Once `is_before` is
    /// false for an entry, it must be false for all later ones. A corrupt entry counts as not satisfying
    /// `is_before`. The caller then scans the `.log` file from an earlier entry, which is slower but still
    /// correct.
    pub(super) fn last_where(
        &self,
        is_before: impl Fn(&IndexEntry) -> bool,
    ) -> io::Result<(u32, Option<IndexEntry>)> {
        let (mut low, mut high) = (0, self.count);
        let (mut found, mut window) = (None, None);
        while low < high {
            if window.is_none() && high - low <= WINDOW_ENTRIES {
                let mut entries = vec![[0; ENTRY_BYTES]; (high - low) as usize];
                self.file.read_exact_at(entries.as_flattened_mut(), entry_position(low))?;
                window = Some((low, entries));
            }
            let middle = low + (high - low) / 2;
            let entry = match &window {
                Some((first, entries)) => self.index_base.decode(&entries[(middle - first) as usize]),
                None => self.entry(middle)?,
            };
            match entry {
                Some(entry) if is_before(&entry) => {
                    found = Some(entry);
                    low = middle + 1;
                }
                _ => high = middle,
            }
        }
        Ok((low, found))
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}
