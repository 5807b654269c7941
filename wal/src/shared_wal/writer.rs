//! Creates, writes and removes the shared WAL. Blocking; one thread of the node owns the writer.
//!
//! Invariant: the ring never passes the oldest copy that a shard still needs, nor its newest write. It refuses writes
//! instead. It therefore always holds a valid write.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use zerocopy::IntoBytes;
use zerocopy::little_endian::U64;

use super::SHARED_WRITE_BYTES_MAX;
use super::format::{
    CopyHeader, FILE_BYTES_MAX, FileHeader, GUARD_SEGMENT_VERSION, GUARD_SLOT, WriteHeader, shared_wal_path,
};
use crate::disk::destroy::{self, Reason};
use crate::disk::{
    AlignedBuffer, Disk, DiskFile, FileId, OpenMode, file_replaced_error, replace_file, sync_parent,
};
use crate::frame::{BLOCK, SegmentHeader, WAL_WRITE_HEADER_BYTES};
use crate::planted::InternalBug;
use crate::shard_wal::{OPENING, WRITE, WalConfig, WalError, WalWrite, slot_path};
use crate::types::{ShardId, WalWriteNumber};

/// What has become of the writes that were offered together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedOutcome {
    /// They are durable, and took this many bytes.
    Durable(usize),
    /// Nothing was written, because the ring is full. The shards must perform the writes themselves.
    Full,
}

/// The open shared WAL.
pub struct SharedWalWriter {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    file_id: Option<FileId>,
    id: u64,
    ring_bytes: u64,
    /// Where the next write goes. Positions in the ring keep increasing across wraps.
    head: u64,
    /// Where the newest write begins.
    newest_start: u64,
    /// The number of each shard's newest copied write.
    newest_writes: Vec<U64>,
    /// The position of each shard's oldest copy that may still be needed.
    oldest_copies: Vec<Option<u64>>,
    buffer: AlignedBuffer,
}

impl SharedWalWriter {
    /// Creates a file of `file_bytes`, a multiple of 4 KiB, and the guards. `id` must be random. `background_disk` does this
    /// work, and `disk` the later writes.
    ///
    /// # Errors
    /// If a disk operation fails. [`remove_shared_wal`] then removes what was created.
    ///
    /// # Panics
    /// If there is no shard, or the size is invalid.
    pub fn create(
        background_disk: &dyn Disk,
        disk: &dyn Disk,
        shards: &[WalConfig],
        file_bytes: usize,
        id: u64,
    ) -> io::Result<Self> {
        assert!((2 * BLOCK..=FILE_BYTES_MAX).contains(&file_bytes) && file_bytes.is_multiple_of(BLOCK));
        let path = shared_wal_path(&shards[0].directory);
        let shard_count = u16::try_from(shards.len()).map_err(io::Error::other)?;
        let header = FileHeader::new(id, file_bytes as u64, shards[0].identity.directory, shard_count);
        create_file(background_disk, &path, &header)?;
        let file = disk.open(&path, OpenMode::ReadWrite)?;
        let per_shard_bytes = size_of::<U64>() + size_of::<CopyHeader>() + SHARED_WRITE_BYTES_MAX;
        let mut writer = Self {
            file_id: file.id()?,
            file,
            path,
            id,
            ring_bytes: (file_bytes - BLOCK) as u64,
            head: 0,
            newest_start: 0,
            newest_writes: vec![U64::ZERO; shards.len()],
            oldest_copies: vec![None; shards.len()],
            buffer: AlignedBuffer::new(size_of::<WriteHeader>() + shards.len() * per_shard_bytes)?,
        };
        writer.write(&[]).map_err(io::Error::other)?;
        // ORDER: the file and its first write are durable before the first guard requires them, and all guards before the first copy.
        for shard in shards {
            let guard = SegmentHeader::guard_block(&shard.identity, GUARD_SEGMENT_VERSION, id);
            replace_file(background_disk, &slot_path(&shard.directory, GUARD_SLOT), &guard)?;
        }
        Ok(writer)
    }

    /// Frees the copies of every shard that has since made a write of its own. `own_write` returns the newest such write.
    pub fn release(&mut self, own_write: impl Fn(ShardId) -> WalWriteNumber) {
        for (shard, (oldest, newest)) in (0..).zip(self.oldest_copies.iter_mut().zip(&self.newest_writes)) {
            oldest.take_if(|_| own_write(ShardId(shard)).0 >= newest.get());
        }
    }

    /// Returns whether the file may have the only copy of a write.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        self.oldest_copies.iter().any(Option::is_some)
    }

    /// Returns whether a shard should make its next write itself, so that its copies are freed in time.
    #[must_use]
    pub fn is_overdue(&self, shard: ShardId) -> bool {
        self.oldest_copies[usize::from(shard.0)]
            .is_some_and(|oldest| self.head - oldest > self.ring_bytes / 2)
    }

    /// Makes at most one write of each shard durable. Each must have passed `DeferredWrites::may_share`.
    ///
    /// # Errors
    /// If a disk operation fails, or the file was removed. The writer must then get no further write.
    pub fn write(&mut self, writes: &[WalWrite]) -> Result<SharedOutcome, WalError> {
        let copy_bytes = |write: &WalWrite| size_of::<CopyHeader>() + WAL_WRITE_HEADER_BYTES + write.body_len;
        let header_bytes = size_of::<WriteHeader>() + self.newest_writes.as_bytes().len();
        let bytes = (header_bytes + writes.iter().map(copy_bytes).sum::<usize>()).next_multiple_of(BLOCK);
        let wraps = self.head % self.ring_bytes + bytes as u64 > self.ring_bytes;
        let start = if wraps { self.head.next_multiple_of(self.ring_bytes) } else { self.head };
        let is_guarded = !InternalBug::SharedWalOverwritten.is_planted();
        let oldest =
            self.oldest_copies.iter().flatten().min().filter(|_| is_guarded).unwrap_or(&self.newest_start);
        if start + bytes as u64 - oldest > self.ring_bytes {
            return Ok(SharedOutcome::Full);
        }
        (self.newest_start, self.head) = (start, start + bytes as u64);
        for write in writes {
            let shard = usize::from(write.identity.shard.0);
            self.newest_writes[shard] = write.turn.0.into();
            self.oldest_copies[shard].get_or_insert(start);
        }
        self.encode(writes, bytes);
        let (blocks, position) = (&self.buffer.as_bytes()[..bytes], BLOCK as u64 + start % self.ring_bytes);
        self.check_name().map_err(WalError::io(OPENING, &self.path))?;
        self.file.write_past_cache_at(&[blocks], position).map_err(WalError::io(WRITE, &self.path))?;
        self.file.fdatasync().map_err(WalError::io("sync", &self.path))?;
        Ok(SharedOutcome::Durable(bytes))
    }

    /// Encodes a shared write into the first `padded_bytes` of the buffer.
    fn encode(&mut self, writes: &[WalWrite], padded_bytes: usize) {
        let (header, body) = self.buffer.as_mut_bytes().split_at_mut(size_of::<WriteHeader>());
        let mut at = self.newest_writes.as_bytes().len();
        body[..at].copy_from_slice(self.newest_writes.as_bytes());
        for write in writes {
            let len = WAL_WRITE_HEADER_BYTES + write.body_len;
            let copy = CopyHeader {
                sequence: write.sequence.0.into(),
                position: write.position.into(),
                slot: write.slot.into(),
                len: (len as u32).into(),
                shard: write.identity.shard.0.into(),
            };
            body[at..at + size_of::<CopyHeader>()].copy_from_slice(copy.as_bytes());
            at += size_of::<CopyHeader>();
            // The next copy overwrites the padding.
            write.encode_at_once(&mut body[at..]);
            at += len;
        }
        body[at..padded_bytes - header.len()].fill(0);
        header.copy_from_slice(WriteHeader::new(self.id, &body[..at]).as_bytes());
    }

    /// Fails if recovery would no longer find the file.
    fn check_name(&self) -> io::Result<()> {
        match self.file_id {
            Some(id) if !id.is_at(&self.path) => Err(file_replaced_error()),
            _ => Ok(()),
        }
    }
}

/// Writes every block, so that a later sync changes no metadata.
fn create_file(disk: &dyn Disk, path: &Path, header: &FileHeader) -> io::Result<()> {
    let file = disk.open(path, OpenMode::CreateNew)?;
    let file_bytes = header.file_bytes.get() as usize;
    let mut blocks = AlignedBuffer::new(file_bytes.min(1 << 20))?;
    let piece_bytes = blocks.as_bytes().len();
    for at in (0..file_bytes).step_by(piece_bytes) {
        file.write_past_cache_at(&[&blocks.as_bytes()[..piece_bytes.min(file_bytes - at)]], at as u64)?;
    }
    blocks.as_mut_bytes()[..size_of::<FileHeader>()].copy_from_slice(header.as_bytes());
    file.write_past_cache_at(&[&blocks.as_bytes()[..BLOCK]], 0)?;
    file.fdatasync()?;
    sync_parent(disk, path)
}

/// Removes the shared WAL and its guards, if they exist. Every shard's segments must have all its writes, as they do after a
/// recovery.
///
/// # Errors
/// If a disk operation fails. What remains is harmless.
pub fn remove_shared_wal(disk: &dyn Disk, shards: &[WalConfig]) -> io::Result<()> {
    let Some(path) = shards.first().map(|shard| shared_wal_path(&shard.directory)) else { return Ok(()) };
    // ORDER: the file goes last, because each guard requires it.
    for path in shards.iter().map(|shard| slot_path(&shard.directory, GUARD_SLOT)).chain([path]) {
        if disk.exists(&path)? {
            destroy::remove_file(disk, &path, Reason::InWal)?;
            sync_parent(disk, &path)?;
        }
    }
    Ok(())
}
