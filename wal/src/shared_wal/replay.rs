//! Completes a shard's segments from the shared WAL, as the first step of its recovery. Blocking.
//!
//! Invariant: it only repeats writes that the shard itself had issued, with the same bytes at the same positions of the same
//! segment. It may therefore run any number of times.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;

use bytes::Bytes;

use super::format::{
    CopyHeader, FILE_BYTES_MAX, FileHeader, GUARD_SLOT, LEVEL, SharedWrite, shared_wal_path,
};
use crate::disk::{Disk, DiskFile, OpenMode, is_unreadable_data, read_file};
use crate::frame::{BLOCK, SegmentHeader, WAL_WRITE_HEADER_BYTES, WalIdentity, WalWriteHeader};
use crate::planted::InternalBug;
use crate::shard_wal::{WalConfig, WalError, slot_path};
use crate::types::{NodeId, ShardId, WalSeq, WalWriteNumber};

/// What the shared WAL shows about a shard.
pub(crate) enum Replayed {
    /// The shard's WAL has reached at least this write.
    UpTo(WalWriteNumber),
    /// The shared WAL was in use, but cannot be read.
    Lost,
}

impl Replayed {
    /// Returns the evidence that a WAL which ends with this write is incomplete.
    pub(crate) fn find_loss(&self, config: &WalConfig, last_write: WalWriteNumber) -> Option<String> {
        let path = shared_wal_path(&config.directory);
        match self {
            Self::UpTo(write) if *write <= last_write => None,
            Self::UpTo(write) => Some(format!(
                "the WAL ends at write {last_write}, but {} shows that write {write} was durable",
                path.display()
            )),
            Self::Lost => Some(format!(
                "the node was not stopped cleanly, and {}, which had its newest writes, is missing, corrupt or another copy",
                path.display()
            )),
        }
    }
}

/// The verified content of a node's shared WAL, which is read once for all shards.
#[derive(Default)]
pub struct SharedWalContent {
    /// `None` if the file is missing, or its header is corrupt or does not fit its size.
    header: Option<FileHeader>,
    /// The bodies of the intact writes.
    bodies: Vec<Bytes>,
    has_unreadable_blocks: bool,
}

impl SharedWalContent {
    /// Reads the shared WAL of the node that has this shard.
    ///
    /// # Errors
    /// If a disk operation fails, or the shared WAL has a newer format.
    pub fn read(disk: &dyn Disk, config: &WalConfig) -> Result<Self, WalError> {
        let path = shared_wal_path(&config.directory);
        let Content { bytes, has_unreadable_blocks } =
            read_if_present(disk, &path, FILE_BYTES_MAX)?.unwrap_or_default();
        let file = Bytes::from(bytes);
        let Some(header) = FileHeader::read(&file) else { return Ok(Self::default()) };
        if header.level.get() > LEVEL {
            return Err(WalError::Config(format!(
                "{} has level {} of the shared WAL, but this program supports only levels up to {LEVEL}; use a newer release",
                path.display(),
                header.level.get()
            )));
        }
        let bodies =
            SharedWrite::bodies(header, &file).filter_map(|(_, body)| Some(file.slice_ref(body?))).collect();
        let header = (header.file_bytes.get() == file.len() as u64).then_some(header);
        Ok(Self { header, bodies, has_unreadable_blocks })
    }

    fn writes(&self) -> impl Iterator<Item = SharedWrite<'_>> {
        self.bodies.iter().filter_map(|body| SharedWrite::from_body(self.header.as_ref()?, body))
    }
}

/// Puts the shard's copies into its segments, without syncing them.
///
/// # Errors
/// If a disk operation fails.
pub(crate) fn replay(
    disk: &dyn Disk,
    config: &WalConfig,
    content: &SharedWalContent,
) -> Result<Replayed, WalError> {
    let guard =
        read_if_present(disk, &slot_path(&config.directory, GUARD_SLOT), BLOCK)?.map(|guard| guard.bytes);
    let is_expected = |header: FileHeader| {
        header.directory == config.identity.directory
            && content.writes().next().is_some()
            && guard.as_deref().and_then(SegmentHeader::guard_id).is_none_or(|id| id == header.id.get())
    };
    if !content.header.is_some_and(is_expected) || InternalBug::SharedWalIgnored.is_planted() {
        // Without a guard, the file was being created or removed.
        let is_lost = guard.is_some() && !InternalBug::SharedWalIgnored.is_planted();
        return Ok(if is_lost { Replayed::Lost } else { Replayed::UpTo(WalWriteNumber(0)) });
    }
    let (shard, mut newest) = (config.identity.shard.0, 0);
    let mut copies_by_slot: BTreeMap<u32, Vec<_>> = BTreeMap::new();
    for write in content.writes() {
        newest = newest.max(write.newest_writes.get(usize::from(shard)).map_or(0, |number| number.get()));
        for copy in write.copies().filter(|(header, _)| header.shard.get() == shard) {
            copies_by_slot.entry(copy.0.slot.get()).or_default().push(copy);
        }
    }
    for (slot, copies) in copies_by_slot {
        let path = slot_path(&config.directory, slot);
        complete_segment(disk, config, &path, &copies).map_err(WalError::io("completion", &path))?;
    }
    Ok(if content.has_unreadable_blocks && guard.is_some() {
        Replayed::Lost
    } else {
        Replayed::UpTo(WalWriteNumber(newest))
    })
}

/// A WAL write in the shared WAL, with its padding.
pub(crate) struct CopiedWrite {
    /// Its node is unknown, and 0.
    pub(crate) owner: WalIdentity,
    pub(crate) sequence: WalSeq,
    pub(crate) position: u64,
    pub(crate) blocks: Vec<u8>,
}

/// Returns all copies in the file for a dump, by shard and in the order of their writes, and the positions of the shared
/// writes that are torn or corrupt.
pub(crate) fn read_copies(
    disk: &dyn Disk,
    path: &Path,
) -> io::Result<(impl Iterator<Item = CopiedWrite>, Vec<usize>)> {
    let file = read_file(disk, path, FILE_BYTES_MAX)?;
    let header = FileHeader::read(&file).filter(|header| header.level.get() <= LEVEL);
    let header = header
        .ok_or_else(|| io::Error::other("the header of the shared WAL is corrupt or has a newer level"))?;
    let bodies = Vec::from_iter(SharedWrite::bodies(header, &file));
    let invalid_positions = bodies.iter().filter(|(_, body)| body.is_none()).map(|(at, _)| *at).collect();
    let writes = bodies.iter().filter_map(|(_, body)| SharedWrite::from_body(&header, (*body)?));
    let copies = writes.flat_map(|write| write.copies());
    let sorted =
        BTreeMap::from_iter(copies.map(|(copy, bytes)| {
            ((copy.shard.get(), copy.sequence.get(), copy.position.get()), bytes.to_vec())
        }));
    let copies = sorted.into_iter().map(move |((shard, sequence, position), bytes)| CopiedWrite {
        owner: WalIdentity { node: NodeId(0), directory: header.directory, shard: ShardId(shard) },
        sequence: WalSeq(sequence),
        position,
        blocks: padded(&bytes),
    });
    Ok((copies, invalid_positions))
}

fn padded(bytes: &[u8]) -> Vec<u8> {
    let mut blocks = bytes.to_vec();
    blocks.resize(bytes.len().next_multiple_of(BLOCK), 0);
    blocks
}

/// The readable part of a file, with zeros for the rest.
#[derive(Default)]
struct Content {
    bytes: Vec<u8>,
    has_unreadable_blocks: bool,
}

fn read_if_present(disk: &dyn Disk, path: &Path, limit: usize) -> Result<Option<Content>, WalError> {
    if !disk.exists(path).map_err(WalError::io("look-up", path))? {
        return Ok(None);
    }
    let content = match read_file(disk, path, limit) {
        Err(error) if is_unreadable_data(&error) => read_by_block(disk, path, limit),
        read => read.map(|bytes| Content { bytes, has_unreadable_blocks: false }),
    };
    content.map(Some).map_err(WalError::io("reading", path))
}

fn read_by_block(disk: &dyn Disk, path: &Path, limit: usize) -> io::Result<Content> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut content =
        Content { bytes: vec![0; file.len()?.min(limit as u64) as usize], has_unreadable_blocks: false };
    for (at, block) in (0..).step_by(BLOCK).zip(content.bytes.chunks_mut(BLOCK)) {
        content.has_unreadable_blocks |= file.read_exact_at(block, at).is_err();
    }
    Ok(content)
}

/// Writes the copies that belong to the slot's present segment, and that it lacks. Recovery reports a slot that is missing or
/// invalid.
fn complete_segment(
    disk: &dyn Disk,
    config: &WalConfig,
    path: &Path,
    copies: &[(&CopyHeader, &[u8])],
) -> io::Result<()> {
    let reader = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        reader => reader?,
    };
    let mut stored = vec![0; BLOCK];
    let header = reader
        .read_exact_at(&mut stored, 0)
        .ok()
        .and_then(|()| SegmentHeader::read(&stored, &config.identity).ok());
    let file_bytes = reader.len()?;
    let Some(segment) = header.filter(|segment| segment.len <= file_bytes) else { return Ok(()) };
    let writer = disk.open(path, OpenMode::ReadWrite)?;
    let mut copies: Vec<_> =
        copies.iter().filter(|(copy, _)| copy.sequence.get() == segment.sequence.0).collect();
    copies.sort_by_key(|(copy, _)| copy.position.get());
    for (copy, bytes) in copies {
        let (position, blocks) = (copy.position.get(), padded(bytes));
        stored.resize(blocks.len(), 0);
        let is_within =
            position >= BLOCK as u64 && position.saturating_add(blocks.len() as u64) <= segment.len;
        if is_within && (reader.read_exact_at(&mut stored, position).is_err() || stored != blocks) {
            // After a gap, a write would make an older copy of the segment look complete.
            if end_of_writes_before(&*reader, &config.identity, segment.sequence, position) != position {
                break;
            }
            writer.write_all_at(&blocks, position)?;
        }
    }
    Ok(())
}

/// Returns where the last write that begins before `position` ends.
fn end_of_writes_before(file: &dyn DiskFile, identity: &WalIdentity, sequence: WalSeq, position: u64) -> u64 {
    let end_of_write_at = |at| {
        let mut header = [0; WAL_WRITE_HEADER_BYTES];
        file.read_exact_at(&mut header, at).ok()?;
        Some(at + WalWriteHeader::read(&header, identity.seed(sequence), sequence)?.padded_len())
    };
    let block = BLOCK as u64;
    (1..position / block).rev().find_map(|number| end_of_write_at(number * block)).unwrap_or(block)
}
