//! File systems that write new data for old blocks elsewhere, and so may meet a full disk where others
//! cannot.
//!
//! The write-ahead log writes over blocks that it has filled before, so that a full disk is met when a
//! segment is made and not when a record waits for its acknowledgement. btrfs writes in place where it is
//! asked to; ZFS and bcachefs cannot. They are served all the same: a turn that the disk does not take is
//! written as soon as there is room, and meanwhile produce is refused (`runtime::pump`). The same goes for
//! XFS whose files share blocks with a copy, which cannot be seen beforehand, and for a btrfs snapshot.

use std::io;
use std::path::{Path, PathBuf};

use chronik_wal::disk::{Disk, OsDisk, create_dirs_durably};
use rustix::fs::{FsWord, IFlags, Mode, OFlags};

const BTRFS: FsWord = 0x9123_683E;
const ZFS: FsWord = 0x2FC1_2FC1;
const BCACHEFS: FsWord = 0xCA45_1A4E;

/// How a file system writes over old blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overwrites {
    /// In place.
    InPlace,
    /// In place in files that were made in a directory with the flag `C` (`chattr +C`).
    InPlaceIfAsked,
    /// Elsewhere, always.
    Elsewhere(&'static str),
}

/// By the number that `statfs` gives for its type.
fn overwrites(file_system: FsWord) -> Overwrites {
    match file_system {
        BTRFS => Overwrites::InPlaceIfAsked,
        ZFS => Overwrites::Elsewhere("ZFS"),
        BCACHEFS => Overwrites::Elsewhere("bcachefs"),
        _ => Overwrites::InPlace,
    }
}

/// Has the log's segments written in place if the file system can do it, and says so in the log if it cannot.
///
/// # Errors
/// When the log's directory cannot be made.
pub(super) fn prepare(data_dir: &Path) -> io::Result<()> {
    let file_system = rustix::fs::statfs(data_dir)?.f_type;
    let why = match overwrites(file_system) {
        Overwrites::InPlace => return Ok(()),
        Overwrites::Elsewhere(name) => format!("it is on {name}"),
        Overwrites::InPlaceIfAsked => {
            let log = data_dir.join("wal");
            create_dirs_durably(&OsDisk, &log)?;
            match ask_in_place(&log) {
                Ok(true) => return Ok(()),
                Ok(false) => "it is on btrfs, with a log that was begun without `chattr +C`".to_owned(),
                Err(error) => format!("it is on btrfs, which refuses `chattr +C` ({error})"),
            }
        }
    };
    tracing::warn!(
        path = %data_dir.display(),
        "this file system does not write the log in place: {why}; keep some space free, on a full disk produce is refused at once"
    );
    Ok(())
}

/// Whether the file system of `path` overwrites blocks in place, so that such a write never finds the disk full.
pub(super) fn writes_in_place(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|system| overwrites(system.f_type) == Overwrites::InPlace)
}

/// Whether large batches may go straight to partitions' files here (core/docs/large-batches.md): blocks that
/// are allocated are written in place, and past the page cache. `known` is a file in the directory.
pub(super) fn takes_placed_batches(known: &Path) -> bool {
    writes_in_place(known)
        && rustix::fs::open(known, OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty()).is_ok()
}

/// Sets the flag on the log's directory and on those of the shards, which new files in them inherit. False
/// when there are files already: these keep their old flags.
fn ask_in_place(log: &Path) -> io::Result<bool> {
    let mut all_new = true;
    let shards = OsDisk.list_dir(log)?.into_iter().filter(|entry| entry.is_dir);
    let directories: Vec<PathBuf> = shards.map(|entry| log.join(entry.name)).collect();
    for path in directories.iter().map(PathBuf::as_path).chain([log]) {
        let directory =
            rustix::fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let flags = rustix::fs::ioctl_getflags(&directory)?;
        if !flags.contains(IFlags::NOCOW) {
            rustix::fs::ioctl_setflags(&directory, flags | IFlags::NOCOW)?;
            all_new &= OsDisk.list_dir(path)?.iter().all(|entry| entry.is_dir);
        }
    }
    Ok(all_new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_system_is_known_for_how_it_overwrites() {
        assert_eq!(overwrites(0x9123_683E), Overwrites::InPlaceIfAsked);
        assert_eq!(overwrites(0x2FC1_2FC1), Overwrites::Elsewhere("ZFS"));
        assert_eq!(overwrites(0xEF53), Overwrites::InPlace, "ext4");
        assert_eq!(overwrites(0x5846_5342), Overwrites::InPlace, "xfs");
    }

    #[test]
    fn a_file_system_that_writes_in_place_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        prepare(directory.path()).unwrap();
        if overwrites(rustix::fs::statfs(directory.path()).unwrap().f_type) == Overwrites::InPlace {
            assert!(!directory.path().join("wal").exists());
        }
    }
}
