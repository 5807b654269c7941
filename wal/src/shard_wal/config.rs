//! The sizes and limits of a shard's WAL, its errors, and its file names.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::is_out_of_descriptors;
use crate::frame::{BLOCK, WalIdentity};
use crate::identity::Identity;
use crate::types::ShardId;
use crate::write_cache::machine_boot_id;

/// Maximum payload of one frame: a record batch as large as a request (core/docs/safety.md, rule 24), plus a
/// margin. A frame that does not fit a regular segment gets a segment of the required length.
pub const PAYLOAD_MAX: usize = 104 << 20;

/// Name of the subdirectory of the data directory that holds the partition directories.
pub const PARTITIONS: &str = "data";

/// The default of [`WalConfig::busy_bytes`].
pub(super) const BUSY_BYTES: u64 = 256 << 10;

/// The configuration of a shard's WAL.
#[derive(Clone, Debug)]
pub struct WalConfig {
    /// The directory of this shard's segments; see [`shard_directory`].
    pub directory: PathBuf,
    /// The directory of the partition files, where recovery finds directly written batches.
    pub partitions: PathBuf,
    /// The owner of the WAL.
    pub identity: WalIdentity,
    /// Length of a segment in bytes, a multiple of 4 KiB.
    pub segment_bytes: u64,
    /// Length of a short segment in bytes, a multiple of 4 KiB. Startup creates a short segment unless it can
    /// recycle a full-size one. A WAL with a low write rate keeps using short segments.
    pub first_segment_bytes: u64,
    /// Write rate, in bytes per second, at which the WAL switches to full-size segments. With 0, the WAL uses
    /// full-size segments from the start.
    pub busy_bytes: u64,
    /// Number of bytes that one job writes while preparing a new segment.
    pub piece_bytes: u64,
    /// Maximum total size of all segments. The last segment within this limit is reserved for recycling, so
    /// Produce requests cannot use it.
    pub wal_max_bytes: u64,
    /// Maximum size of the frames in one WAL write. A larger frame gets a write of its own.
    pub turn_bytes_max: usize,
    /// Space that Produce requests leave free for Raft group states, metadata, deletions and the frames that
    /// recycling writes.
    pub reserve_bytes: u64,
    /// Recycling starts when more than this many full segments are live. This limits how much startup must
    /// read, and the memory that recovery uses.
    pub segments_kept: usize,
    /// Minimum size of a batch that may be written directly to its partition file.
    pub placed_bytes_min: usize,
    /// Time without a WAL write after which a close frame is written.
    pub idle_ms: u64,
    /// Time to wait before retrying the preparation of a segment on a full disk.
    pub retry_ms: u64,
    /// Size of the write cache in bytes. With 0 there is no cache, and every acknowledgement waits for the
    /// sync.
    pub cache_bytes: usize,
    /// Identifies the current boot of the machine. A write cache from another boot may have lost batches.
    pub boot_id: [u8; 36],
}

/// Returns the minimum size of a batch that is written directly to its partition file, given the memory page
/// size.
///
/// The WAL format splits such a batch at 4 KiB block boundaries. With larger pages, the directly written part
/// would share a page with the buffered writes around it, and Linux would fail the next fdatasync. On such
/// machines, every batch goes through the WAL.
fn direct_bytes_min(page_bytes: usize) -> usize {
    // Below 64 KiB, because a client with a batch size of 64 KiB rarely fills its batches completely.
    if page_bytes <= BLOCK { 48 << 10 } else { usize::MAX }
}

impl WalConfig {
    /// Returns the default configuration for a WAL with this owner. `wal_root` is the parent directory of
    /// `wal`.
    #[must_use]
    pub fn new(wal_root: &Path, identity: WalIdentity) -> Self {
        Self {
            directory: shard_directory(wal_root, identity.shard),
            partitions: wal_root.join(PARTITIONS),
            identity,
            segment_bytes: 64 << 20,
            first_segment_bytes: 4 << 20,
            busy_bytes: BUSY_BYTES,
            piece_bytes: 1 << 20,
            wal_max_bytes: 1 << 30,
            turn_bytes_max: 4 << 20,
            reserve_bytes: 4 << 20,
            segments_kept: 2,
            placed_bytes_min: direct_bytes_min(rustix::param::page_size()),
            idle_ms: 200,
            retry_ms: 1000,
            cache_bytes: 8 << 20,
            boot_id: machine_boot_id(),
        }
    }

    /// Returns a copy of this configuration for a shard of the given data directory.
    #[must_use]
    pub fn of_shard(&self, data_directory: &Path, identity: &Identity, shard: ShardId) -> Self {
        let directory = shard_directory(identity.wal_root(data_directory), shard);
        let partitions = data_directory.join(PARTITIONS);
        Self { directory, partitions, identity: identity.wal(shard), ..self.clone() }
    }

    pub(crate) fn check(&self) -> Result<(), WalError> {
        let block = BLOCK as u64;
        let config_error = |what: &str| Err(WalError::Config(what.to_owned()));
        if !self.segment_bytes.is_multiple_of(block) || !self.first_segment_bytes.is_multiple_of(block) {
            return config_error("segment sizes must be multiples of 4096 bytes");
        }
        if self.piece_bytes == 0 || !self.piece_bytes.is_multiple_of(block) {
            return config_error("piece_bytes must be a positive multiple of 4096 bytes");
        }
        if self.segment_bytes > 1 << 30 || self.first_segment_bytes > self.segment_bytes {
            return config_error(
                "a segment must not exceed 1 GiB, and the first segment must not be larger than the others",
            );
        }
        if self.first_segment_bytes < 4 * block {
            return config_error("a segment must have at least 16384 bytes");
        }
        if self.wal_max_bytes < 4 * self.segment_bytes {
            return config_error("wal_max_bytes must hold at least four segments");
        }
        if self.cache_bytes != 0 && (self.cache_bytes < 2 * BLOCK || !self.cache_bytes.is_multiple_of(BLOCK))
        {
            return config_error("the write cache must consist of two or more blocks of 4096 bytes");
        }
        if self.reserve_bytes * 2 > self.segment_bytes {
            return config_error("the reserve must not exceed half a segment");
        }
        Ok(())
    }
}

/// Returns the directory of a shard's segments: `wal/<shard>` in the data directory, or in
/// [`Identity::wal_dir`].
///
/// [`Identity::wal_dir`]: crate::identity::Identity::wal_dir
#[must_use]
pub fn shard_directory(wal_root: &Path, shard: ShardId) -> PathBuf {
    wal_root.join("wal").join(shard.to_string())
}

/// Returns the path of a slot's file. Slots are reused and never renamed; the header block says which segment
/// a slot holds.
#[must_use]
pub fn slot_path(directory: &Path, slot: u32) -> PathBuf {
    directory.join(format!("{slot:04}.wal"))
}

/// Parses the slot number from a file name.
#[must_use]
pub fn slot_of_name(name: &str) -> Option<u32> {
    let number = name.strip_suffix(".wal")?;
    let is_numeric = number.len() >= 4 && number.bytes().all(|byte| byte.is_ascii_digit());
    is_numeric.then(|| number.parse().ok()).flatten()
}

/// Why a WAL cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// The configuration is invalid.
    #[error("WAL configuration: {0}")]
    Config(String),
    /// A disk operation failed. For a write or a sync this is fatal, and the process must stop
    /// (core/docs/design.md, decision 7).
    #[error("WAL {what} of {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The segment was written by a newer release.
    #[error("{} has WAL format {version}, but this program supports only formats up to {}; use a newer release", path.display(), crate::frame::FORMAT_VERSION)]
    NewerFormat {
        /// The segment.
        path: PathBuf,
        /// The segment's format version.
        version: u32,
    },
    /// A segment of another node, data directory or shard.
    #[error("{} belongs to another node, data directory or shard; was the directory copied or mixed up?", path.display())]
    Foreign {
        /// The segment.
        path: PathBuf,
    },
    /// An entry cannot be read back, although recovery had verified it.
    #[error("entry {index} of group {group} cannot be read back from {}: {why}", path.display())]
    Entry {
        /// The id of the Raft group.
        group: u64,
        /// The entry's Raft index.
        index: u64,
        /// The segment's file.
        path: PathBuf,
        /// Description of the problem.
        why: String,
    },
}

/// The operation name in [`WalError::Io`] for opening a file before a write.
pub const OPENING: &str = "opening";
/// The operation name for the write itself.
pub const WRITE: &str = "write";

impl WalError {
    /// Whether the error is transient, so that the same WAL write may be retried at the same position.
    ///
    /// There are two such errors. Either no file descriptor was available, or the disk is full on a
    /// copy-on-write file system (btrfs, ZFS, or XFS files that share blocks with a copy). In the second
    /// case, the data was written partly or not at all, and the retry writes all of it again. Every other
    /// write error is fatal. Every sync error is also fatal, because the state of the disk is then unknown.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Io { what: OPENING, source, .. } => is_out_of_descriptors(source),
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

    /// Returns a function that wraps an I/O error with the operation `what` and the file's path.
    pub fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> WalError {
        move |source| WalError::Io { what, path: path.to_path_buf(), source }
    }
}

#[cfg(test)]
mod tests {
    use super::direct_bytes_min;

    #[test]
    fn batches_are_written_directly_only_where_a_block_is_a_whole_page() {
        assert!(direct_bytes_min(4 << 10) < 64 << 10);
        assert_eq!([16 << 10, 64 << 10].map(direct_bytes_min), [usize::MAX; 2]);
    }
}
