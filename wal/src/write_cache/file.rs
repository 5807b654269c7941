//! The file of a write cache: its format, its creation on a helper thread, and its records. All numbers are
//! little-endian.
//!
//! ```text
//! file     | header block, 4 KiB | ring of records |
//! header   | magic [8] | CRC-32C of the rest u32 | version u32 | seed u32 | boot id [36] |
//! record   | WAL frame header, with the peer id in place of the commit index | record batch | padding to a multiple of 8 bytes |
//! ```
//! The file `write-cache.used` holds the length of the cache as a u64, for as long as the cache may have records that
//! the WAL lacks. It reveals a cache that was removed or truncated (core/docs/safety.md, rule 37).
//!
//! Invariants: the header and all blocks are durable before the first record is written, so writing a record
//! through the mapping needs disk space only if a copy shares the file's blocks.
//! Records are never synced. Their checksums are seeded with the
//! file's random seed, so that the content of a batch cannot be mistaken for a record.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::disk::destroy::{self, Reason};
use crate::disk::{Disk, OpenMode, WritableMapping, read_file, replace_file, sync_parent};
use crate::entry::{EntryKind, LogEntry};
use crate::frame::{BLOCK, FRAME_HEADER_BYTES, FrameHeader, FrameInfo, FrameKind};
use crate::shard_wal::WalConfig;
use crate::types::{PeerId, RaftGroupId, RaftIndex};

const MAGIC: [u8; 8] = *b"chronWCA";

/// The newest supported format. Newer formats are rejected (core/docs/safety.md, rule 25).
pub(crate) const VERSION: u32 = 1;

/// Alignment of records in bytes.
const ALIGNMENT: usize = 8;

/// Maximum size of a write cache file.
const FILE_BYTES_MAX: usize = 1 << 30;

/// Size of the writes that fill a new file with zeros.
const FILL_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Header {
    magic: [u8; 8],
    crc: U32,
    version: U32,
    seed: U32,
    boot_id: [u8; 36],
}

impl Header {
    fn checksum(&self) -> u32 {
        crc32c::crc32c(&self.as_bytes()[12..])
    }
}

/// Returns the path of the write cache in a shard's WAL directory.
#[must_use]
pub fn cache_path(directory: &Path) -> PathBuf {
    directory.join("write-cache")
}

/// Returns the kernel's id of the current boot, or zeros if it cannot be read.
#[must_use]
pub fn machine_boot_id() -> [u8; 36] {
    let text = std::fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    text.first_chunk().copied().unwrap_or([0; 36])
}

/// Durably removes the write cache of a WAL directory. All its batches must be durable in the WAL.
///
/// # Errors
/// If a disk operation fails.
pub fn remove_cache(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
    remove(disk, &cache_path(directory))
}

pub(super) fn remove(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    mark_unused(disk, path)?;
    remove_durably(disk, path, Reason::InWal)
}

fn remove_durably(disk: &dyn Disk, path: &Path, reason: Reason) -> io::Result<()> {
    if destroy::remove_file(disk, path, reason)? { sync_parent(disk, path) } else { Ok(()) }
}

fn in_use_marker_path(cache: &Path) -> PathBuf {
    cache.with_file_name(format!("{}.used", cache.file_name().unwrap_or_default().display()))
}

/// ORDER: call this before a cache is removed or renamed.
pub(super) fn mark_unused(disk: &dyn Disk, cache: &Path) -> io::Result<()> {
    remove_durably(disk, &in_use_marker_path(cache), Reason::NoRecords)
}

/// Describes the loss, if the cache of a WAL directory was in use and is now missing or truncated.
pub(crate) fn find_loss(disk: &dyn Disk, directory: &Path) -> Option<String> {
    let cache = cache_path(directory);
    let len = u64::from_le_bytes(read_file(disk, &in_use_marker_path(&cache), 8).ok()?.try_into().ok()?);
    (disk.file_len(&cache).unwrap_or(0) < len).then(|| {
        format!(
            "{} is missing or truncated, and may have held acknowledged records (to start without them, delete {})",
            cache.display(),
            in_use_marker_path(&cache).display()
        )
    })
}

/// A blocking job that creates the file of a write cache.
#[derive(Debug)]
pub struct CacheJob {
    path: PathBuf,
    len: usize,
    seed: u32,
    boot_id: [u8; 36],
}

impl CacheJob {
    pub(crate) fn new(config: &WalConfig, seed: u32) -> Self {
        Self { path: cache_path(&config.directory), len: config.cache_bytes, seed, boot_id: config.boot_id }
    }

    /// Creates and maps the file.
    ///
    /// # Errors
    /// If a disk operation fails. Nothing depends on the file yet, so the job may be retried.
    pub fn run(self, disk: &dyn Disk) -> io::Result<CacheFile> {
        self.create(disk).inspect_err(|_| _ = remove(disk, &self.path))
    }

    fn create(&self, disk: &dyn Disk) -> io::Result<CacheFile> {
        let file = disk.open(&self.path, OpenMode::ReadWrite)?;
        let zeros = vec![0; FILL_BYTES.min(self.len)];
        for at in (0..self.len).step_by(FILL_BYTES) {
            file.write_all_at(&zeros[..zeros.len().min(self.len - at)], at as u64)?;
        }
        let (version, seed) = (VERSION.into(), self.seed.into());
        let mut header = Header { magic: MAGIC, crc: 0.into(), version, seed, boot_id: self.boot_id };
        header.crc = header.checksum().into();
        file.write_all_at(header.as_bytes(), 0)?;
        // ORDER: sync the header, so that startup after a power failure finds it and knows that cached
        // batches may be lost.
        file.fdatasync()?;
        sync_parent(disk, &self.path)?;
        replace_file(disk, &in_use_marker_path(&self.path), &(self.len as u64).to_le_bytes())?;
        let mapping = file.map_writable(self.len)?;
        Ok(CacheFile { mapping, ring_len: (self.len - BLOCK) as u64, seed: self.seed })
    }
}

/// A write cache that is mapped for writing.
#[derive(Debug)]
pub struct CacheFile {
    mapping: Box<dyn WritableMapping>,
    ring_len: u64,
    seed: u32,
}

impl CacheFile {
    pub(super) fn ring_len(&self) -> u64 {
        self.ring_len
    }

    /// Returns false if the file system rejects the record.
    pub(super) fn try_write(
        &mut self,
        position: u64,
        CacheRecord { group, peer, entry }: &CacheRecord,
    ) -> bool {
        let info = FrameInfo {
            kind: FrameKind::Entry,
            entry_kind: EntryKind::Batch,
            group: *group,
            term: entry.term,
            index: entry.index,
            base_offset: entry.base_offset,
            commit: RaftIndex(peer.0),
            len: u32::try_from(entry.data.len()).expect("a batch that fits the ring"),
        };
        let at = BLOCK + usize::try_from(position).expect("a position in the mapping");
        self.mapping.try_write(FrameHeader::new(self.seed, &info, &entry.data).as_bytes(), at)
            && self.mapping.try_write(&entry.data, at + FRAME_HEADER_BYTES)
    }
}

/// A cached batch, and the replica whose log it belongs to.
#[derive(Clone, Debug)]
pub(super) struct CacheRecord {
    pub(super) group: RaftGroupId,
    pub(super) peer: PeerId,
    pub(super) entry: LogEntry,
}

/// Returns the number of bytes that a batch occupies in the ring.
pub(super) fn record_len(entry: &LogEntry) -> u64 {
    (FRAME_HEADER_BYTES + entry.data.len()).next_multiple_of(ALIGNMENT) as u64
}

/// The content of a write cache at startup.
#[derive(Debug, Default)]
pub(super) struct CacheContents {
    /// All valid records, including those whose WAL write is durable.
    pub(super) records: Vec<CacheRecord>,
    /// Whether records may have been lost, because the machine has restarted since the file was in use or the
    /// file's header is corrupt.
    pub(super) may_be_incomplete: bool,
}

/// Reads a write cache.
///
/// # Errors
/// If a disk operation fails, or a newer release wrote the file.
pub(super) fn read(disk: &dyn Disk, path: &Path, boot_id: &[u8; 36]) -> io::Result<CacheContents> {
    let bytes = &Bytes::from(read_file(disk, path, FILE_BYTES_MAX)?);
    let header = Header::read_from_prefix(bytes).ok().map(|(header, _)| header);
    let Some(header) = header.filter(|header| header.magic == MAGIC && header.crc == header.checksum())
    else {
        // A file whose creation was interrupted contains only zeros.
        return Ok(CacheContents {
            records: Vec::new(),
            may_be_incomplete: bytes.iter().any(|byte| *byte != 0),
        });
    };
    if header.version.get() > VERSION {
        let text = format!(
            "the write cache has format {}, but this program supports only formats up to {VERSION}; use a \
             newer release",
            header.version
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let mut records = Vec::new();
    let mut at = BLOCK;
    while at + FRAME_HEADER_BYTES <= bytes.len() {
        match record_at(bytes, at, header.seed.get()) {
            Some(record) => {
                at += record_len(&record.entry) as usize;
                records.push(record);
            }
            None => at += ALIGNMENT,
        }
    }
    Ok(CacheContents { records, may_be_incomplete: header.boot_id != *boot_id })
}

fn record_at(bytes: &Bytes, at: usize, seed: u32) -> Option<CacheRecord> {
    let (header, info) = FrameHeader::read(&bytes[at..]).filter(|(_, info)| info.holds_batch())?;
    let payload = bytes[at + FRAME_HEADER_BYTES..].get(..info.len as usize)?;
    let FrameInfo { group, index, term, entry_kind: kind, base_offset, .. } = info;
    let entry = || LogEntry { index, term, kind, base_offset, data: bytes.slice_ref(payload) };
    header.is_valid(seed, &info, payload).then(|| CacheRecord {
        group,
        peer: PeerId(info.commit.0),
        entry: entry(),
    })
}
