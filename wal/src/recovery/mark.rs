//! The WAL mark: a file outside the WAL's directory that names a durable WAL write. A WAL that lacks its newest
//! file, or is an older copy, is consistent in itself, and only the mark reveals the loss (core/docs/safety.md,
//! rule 37). Blocking; each shard writes its mark when it starts and when it stops.
//!
//! ```text
//! wal-marks/<shard>:  level u8 = 1 │ directory id │ WAL write u64 │ CRC-32C u32
//! ```
//! Invariant: a mark that is missing, invalid or from another directory proves nothing, and is ignored.

use std::io;
use std::path::PathBuf;

use crate::disk::destroy::{self, Reason};
use crate::disk::{Disk, create_dirs_durably, read_file, replace_file, sync_parent};
use crate::shard_wal::WalConfig;
use crate::types::WalWriteNumber;

/// The format level of the WAL mark.
pub const MARK_LEVEL: u8 = 1;
const FILE_BYTES: usize = 29;

fn directory(config: &WalConfig) -> PathBuf {
    config.partitions.with_file_name("wal-marks")
}

pub(super) fn path(config: &WalConfig) -> PathBuf {
    directory(config).join(config.identity.shard.to_string())
}

fn encode(config: &WalConfig, write: WalWriteNumber) -> Vec<u8> {
    let mut bytes = [&[MARK_LEVEL][..], &config.identity.directory, &write.0.to_le_bytes()].concat();
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Records that a shard's WAL is durable up to `write`.
///
/// # Errors
/// If a disk operation fails. The earlier mark then remains valid.
pub fn write_mark(disk: &dyn Disk, config: &WalConfig, write: WalWriteNumber) -> io::Result<()> {
    create_dirs_durably(disk, &directory(config))?;
    replace_file(disk, &path(config), &encode(config, write))
}

pub(super) fn read(disk: &dyn Disk, config: &WalConfig) -> Option<WalWriteNumber> {
    let bytes = read_file(disk, &path(config), FILE_BYTES).ok()?;
    let write = WalWriteNumber(u64::from_le_bytes(*bytes.split_last_chunk::<4>()?.0.last_chunk()?));
    (bytes == encode(config, write)).then_some(write)
}

/// Durably removes the marks of all shards, because new WALs count their writes from the beginning.
pub(crate) fn remove_all(disk: &dyn Disk, config: &WalConfig) -> io::Result<()> {
    let directory = directory(config);
    if disk.exists(&directory)? {
        destroy::remove_directory(disk, &directory, Reason::NoRecords)?;
        sync_parent(disk, &directory)?;
    }
    Ok(())
}
