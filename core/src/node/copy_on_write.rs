//! Handling of copy-on-write file systems, on which even an overwrite can fail because the disk is full.
//!
//! The WAL overwrites preallocated, zero-filled blocks, so that a full disk is detected when a segment is
//! created rather than while a record waits for its acknowledgement. btrfs can be configured to overwrite in
//! place; ZFS and bcachefs cannot.
//!
//! These file systems are still supported. A WAL write that fails for lack of space is retried as soon as
//! space is free, and produce requests are rejected until then (`runtime::pump`). Overwrites can also fail in
//! two cases that cannot be detected in advance: after a btrfs snapshot, and in XFS files that share blocks
//! with a copy.

use std::io;
use std::path::{Path, PathBuf};

use chronik_wal::disk::{Disk, OsDisk, create_dirs_durably};
use rustix::fs::{FsWord, IFlags, Mode, OFlags};

const BTRFS: FsWord = 0x9123_683E;
const ZFS: FsWord = 0x2FC1_2FC1;
const BCACHEFS: FsWord = 0xCA45_1A4E;

/// How a file system overwrites existing blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OverwriteMode {
    /// In place.
    InPlace,
    /// In place, for files created in a directory with the `C` attribute (`chattr +C`).
    InPlaceWithAttribute,
    /// Always copy-on-write. Contains the file system's name.
    CopyOnWrite(&'static str),
}

/// Classifies a file system by its `statfs` type number.
fn overwrite_mode(file_system: FsWord) -> OverwriteMode {
    match file_system {
        BTRFS => OverwriteMode::InPlaceWithAttribute,
        ZFS => OverwriteMode::CopyOnWrite("ZFS"),
        BCACHEFS => OverwriteMode::CopyOnWrite("bcachefs"),
        _ => OverwriteMode::InPlace,
    }
}

/// Disables copy-on-write for the WAL segments if the file system allows it, and logs a warning if it does
/// not.
///
/// # Errors
/// If the WAL directory cannot be created.
pub(super) fn prepare(data_dir: &Path) -> io::Result<()> {
    let file_system = rustix::fs::statfs(data_dir)?.f_type;
    let reason = match overwrite_mode(file_system) {
        OverwriteMode::InPlace => return Ok(()),
        OverwriteMode::CopyOnWrite(name) => format!("the file system is {name}"),
        OverwriteMode::InPlaceWithAttribute => {
            let wal_directory = data_dir.join("wal");
            create_dirs_durably(&OsDisk, &wal_directory)?;
            match disable_copy_on_write(&wal_directory) {
                Ok(true) => return Ok(()),
                Ok(false) => {
                    "the file system is btrfs and the WAL was created without `chattr +C`".to_owned()
                }
                Err(error) => format!("the file system is btrfs and `chattr +C` failed ({error})"),
            }
        }
    };
    tracing::warn!(
        path = %data_dir.display(),
        "the WAL is not overwritten in place because {reason}; keep some disk space free, since produce \
         requests are rejected as soon as the disk is full"
    );
    Ok(())
}

/// Returns whether the file system of `path` overwrites blocks in place, so that an overwrite cannot fail for
/// lack of space.
pub(super) fn writes_in_place(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|stats| overwrite_mode(stats.f_type) == OverwriteMode::InPlace)
}

/// Returns whether large batches can be written directly to partition files (core/docs/large-batches.md).
/// This requires in-place overwrites of allocated blocks and `O_DIRECT`. `existing_file` is the path of any existing
/// file in the data directory.
pub(super) fn supports_direct_writes(existing_file: &Path) -> bool {
    writes_in_place(existing_file)
        && rustix::fs::open(existing_file, OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty())
            .is_ok()
}

/// Sets the `C` attribute on the WAL directory and its per-shard directories, so that new files inherit it.
/// Returns false if a directory without the attribute already has files, because those keep their old
/// attributes.
fn disable_copy_on_write(wal_directory: &Path) -> io::Result<bool> {
    let mut is_effective = true;
    let shards = OsDisk.list_dir(wal_directory)?.into_iter().filter(|entry| entry.is_dir);
    let directories: Vec<PathBuf> = shards.map(|entry| wal_directory.join(entry.name)).collect();
    for path in directories.iter().map(PathBuf::as_path).chain([wal_directory]) {
        let directory =
            rustix::fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let flags = rustix::fs::ioctl_getflags(&directory)?;
        if !flags.contains(IFlags::NOCOW) {
            rustix::fs::ioctl_setflags(&directory, flags | IFlags::NOCOW)?;
            is_effective &= OsDisk.list_dir(path)?.iter().all(|entry| entry.is_dir);
        }
    }
    Ok(is_effective)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_file_systems_by_how_they_overwrite() {
        assert_eq!(overwrite_mode(0x9123_683E), OverwriteMode::InPlaceWithAttribute);
        assert_eq!(overwrite_mode(0x2FC1_2FC1), OverwriteMode::CopyOnWrite("ZFS"));
        assert_eq!(overwrite_mode(0xEF53), OverwriteMode::InPlace, "ext4");
        assert_eq!(overwrite_mode(0x5846_5342), OverwriteMode::InPlace, "xfs");
    }

    #[test]
    fn prepare_does_nothing_on_an_in_place_file_system() {
        let directory = tempfile::tempdir().unwrap();
        prepare(directory.path()).unwrap();
        if overwrite_mode(rustix::fs::statfs(directory.path()).unwrap().f_type) == OverwriteMode::InPlace {
            assert!(!directory.path().join("wal").exists());
        }
    }
}
