//! Sizes and bounds of a shard's WAL, its errors, and the names of its files.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::lacks_descriptor;
use crate::frame::{BLOCK, WalIdentity};
use crate::identity::Identity;
use crate::types::ShardId;
use crate::write_cache::machine_boot_id;

/// The longest payload of one frame: a record batch as large as a request (core/docs/safety.md, rule 24) and
/// room to spare. What fits no common segment gets one that is as long as it must be.
pub const PAYLOAD_MAX: usize = 104 << 20;

/// Where partitions' files lie in the data directory.
pub const PARTITIONS: &str = "data";

/// How a shard's WAL is laid out.
#[derive(Clone, Debug)]
pub struct WalConfig {
    /// The directory of this shard's segments; see [`shard_directory`].
    pub directory: PathBuf,
    /// The directory of the partitions' files, where recovery finds placed batches.
    pub partitions: PathBuf,
    /// The owner of the WAL.
    pub identity: WalIdentity,
    /// Length of a segment in bytes, a multiple of 4 KiB.
    pub segment_bytes: u64,
    /// Length of a short segment, a multiple of 4 KiB. A start creates one unless it can recycle a segment,
    /// and a quiet WAL continues with short ones.
    pub first_segment_bytes: u64,
    /// Bytes per second from which the WAL uses full segments; with 0 it uses them from the start.
    pub busy_bytes: u64,
    /// A new segment is made in pieces of so many bytes.
    pub piece_bytes: u64,
    /// All segments together take no more than this. Produce leaves the last segment of it to recycling.
    pub wal_max_bytes: u64,
    /// A turn takes frames up to so many bytes (one larger frame gets a turn of its own).
    pub turn_bytes_max: usize,
    /// Room that produce leaves free for states, metadata, deletes and what recycling writes.
    pub reserve_bytes: u64,
    /// Recycling is asked for when more full segments than this are live. It bounds what a start has to read,
    /// and the memory that recovery takes.
    pub segments_kept: usize,
    /// A batch of so many bytes may go straight to its place in its partition's file.
    pub placed_bytes_min: usize,
    /// After so long without a turn, a closing turn is written.
    pub idle_ms: u64,
    /// How long to wait before trying again to make a segment on a full disk.
    pub retry_ms: u64,
    /// Length of the write cache in bytes; 0 for none, and then every acknowledgement waits for the sync.
    pub cache_bytes: usize,
    /// Names this boot of the machine. A write cache of another boot may have lost batches.
    pub boot_id: [u8; 36],
}

/// The size from which batches are written directly to their partition's file, for a memory page size.
///
/// The WAL format divides such a batch at 4 KiB blocks. With larger pages its direct part would share a page with
/// the buffered writes around it, and Linux would fail the next fdatasync. Every batch goes through the WAL there.
fn placed_bytes_min(page_bytes: usize) -> usize {
    // A client's batch of 64 KiB is rarely full.
    if page_bytes <= BLOCK { 48 << 10 } else { usize::MAX }
}

impl WalConfig {
    /// The defaults, for a data directory that `wal` lies in, and an owner.
    #[must_use]
    pub fn new(wal_root: &Path, identity: WalIdentity) -> Self {
        Self {
            directory: shard_directory(wal_root, identity.shard),
            partitions: wal_root.join(PARTITIONS),
            identity,
            segment_bytes: 64 << 20,
            first_segment_bytes: 4 << 20,
            busy_bytes: 256 << 10,
            piece_bytes: 1 << 20,
            wal_max_bytes: 1 << 30,
            turn_bytes_max: 4 << 20,
            reserve_bytes: 4 << 20,
            segments_kept: 2,
            placed_bytes_min: placed_bytes_min(rustix::param::page_size()),
            idle_ms: 200,
            retry_ms: 1000,
            cache_bytes: 8 << 20,
            boot_id: machine_boot_id(),
        }
    }

    /// The same for a shard of this data directory.
    #[must_use]
    pub fn of_shard(&self, data_directory: &Path, identity: &Identity, shard: ShardId) -> Self {
        let directory = shard_directory(identity.wal_root(data_directory), shard);
        let partitions = data_directory.join(PARTITIONS);
        Self { directory, partitions, identity: identity.wal(shard), ..self.clone() }
    }

    pub(crate) fn check(&self) -> Result<(), WalError> {
        let block = BLOCK as u64;
        let wrong = |what: &str| Err(WalError::Config(what.to_owned()));
        if !self.segment_bytes.is_multiple_of(block) || !self.first_segment_bytes.is_multiple_of(block) {
            return wrong("segment sizes must be multiples of 4096 bytes");
        }
        if self.piece_bytes == 0 || !self.piece_bytes.is_multiple_of(block) {
            return wrong("segments are made in pieces of whole blocks");
        }
        if self.segment_bytes > 1 << 30 || self.first_segment_bytes > self.segment_bytes {
            return wrong("a segment has at most 1 GiB, and the first one no more than the others");
        }
        if self.first_segment_bytes < 4 * block {
            return wrong("a segment has at least 16384 bytes");
        }
        if self.wal_max_bytes < 4 * self.segment_bytes {
            return wrong("wal_max_bytes must hold at least four segments");
        }
        if self.cache_bytes != 0 && (self.cache_bytes < 2 * BLOCK || !self.cache_bytes.is_multiple_of(BLOCK))
        {
            return wrong("the write cache has two or more blocks of 4096 bytes");
        }
        if self.reserve_bytes * 2 > self.segment_bytes {
            return wrong("the reserve takes at most half a segment");
        }
        Ok(())
    }
}

/// Where a shard's segments lie: `wal/<shard>` in the data directory, or in [`Identity::wal_dir`].
///
/// [`Identity::wal_dir`]: crate::identity::Identity::wal_dir
#[must_use]
pub fn shard_directory(wal_root: &Path, shard: ShardId) -> PathBuf {
    wal_root.join("wal").join(shard.to_string())
}

/// The file of a slot. Slots are reused, never renamed; which segment one holds is in its header block.
#[must_use]
pub fn slot_path(directory: &Path, slot: u32) -> PathBuf {
    directory.join(format!("{slot:04}.wal"))
}

/// The slot of a file name, if it is one.
#[must_use]
pub fn slot_of_name(name: &str) -> Option<u32> {
    let number = name.strip_suffix(".wal")?;
    let digits = number.len() >= 4 && number.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| number.parse().ok()).flatten()
}

/// Why a WAL cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// The configuration makes no sense.
    #[error("WAL configuration: {0}")]
    Config(String),
    /// The disk failed. Of a write or a sync this is fatal: the process must stop (core/docs/design.md,
    /// decision 7).
    #[error("WAL {what} of {}: {source}", path.display())]
    Io {
        /// What was tried.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// Written by a newer program.
    #[error("{} has WAL format {version}, this program knows up to {}; start a newer one", path.display(), crate::frame::FORMAT_VERSION)]
    NewerFormat {
        /// The segment.
        path: PathBuf,
        /// Its version.
        version: u32,
    },
    /// A segment of another node, data directory or shard.
    #[error("{} belongs to another node, data directory or shard; was the directory copied or mixed up?", path.display())]
    Foreign {
        /// The segment.
        path: PathBuf,
    },
    /// An entry cannot be read back though recovery had verified it.
    #[error("entry {index} of group {group} cannot be read back from {}: {why}", path.display())]
    Entry {
        /// The group.
        group: u64,
        /// The entry.
        index: u64,
        /// The segment's file.
        path: PathBuf,
        /// What was wrong.
        why: String,
    },
}

/// What [`WalError::Io`] calls the step before a write.
pub const OPENING: &str = "opening";
/// What it calls the write itself.
pub const WRITE: &str = "write";

impl WalError {
    /// Whether a turn that failed so may be written again, the same to the same place.
    ///
    /// There was no file descriptor to write it by; or the disk is full and the file system puts what is
    /// written over old blocks elsewhere (btrfs, ZFS, files of XFS that share blocks with a copy): then none
    /// of it is there, or a part, which the next try writes again. All else of a write is fatal, and so is
    /// whatever a sync says: what it left behind is not known.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Io { what: OPENING, source, .. } => lacks_descriptor(source),
            Self::Io { what: WRITE, .. } => self.is_full_disk(),
            _ => false,
        }
    }

    /// Whether the disk, or the quota, had no space left.
    #[must_use]
    pub fn is_full_disk(&self) -> bool {
        let is_full = |kind| matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        matches!(self, Self::Io { source, .. } if is_full(source.kind()))
    }

    /// An error of the disk as that of doing `what` with a file.
    pub fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> WalError {
        move |source| WalError::Io { what, path: path.to_path_buf(), source }
    }
}

#[cfg(test)]
mod tests {
    use super::placed_bytes_min;

    #[test]
    fn batches_are_written_directly_only_where_a_block_is_a_whole_page() {
        assert!(placed_bytes_min(4 << 10) < 64 << 10);
        assert_eq!([16 << 10, 64 << 10].map(placed_bytes_min), [usize::MAX; 2]);
    }
}
