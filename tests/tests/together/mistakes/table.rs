//! The table of mistakes: each kind of file and directory, and each thing that can be wrong with it.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use chronik_tests::store::files_below;

/// A file or directory, relative to the data directory. `DIRECTORY/oldest.EXTENSION`, `middle` and `newest` select
/// among the files with that extension. Shard 0 owns `t-1` and the metadata log, and shard 1 owns `t-0`.
pub(super) const TARGETS: [&str; 27] = [
    "",
    "meta.properties",
    "wal",
    "wal/0",
    "wal/1",
    "wal/0/newest.wal",
    "wal/0/middle.wal",
    "wal/1/oldest.wal",
    "wal/1/middle.wal",
    "wal/1/newest.wal",
    "wal-marks/1",
    "data",
    "data/__cluster_metadata-0",
    "data/__cluster_metadata-0/newest.log",
    "data/__cluster_metadata-0/newest.raft",
    "data/t-0",
    "data/t-0/partition.metadata",
    "data/t-0/leader-epoch-checkpoint",
    "data/t-0/oldest.log",
    "data/t-0/middle.log",
    "data/t-0/newest.log",
    "data/t-1/oldest.raft",
    "data/t-1/middle.raft",
    "data/t-1/newest.raft",
    "data/t-0/oldest.sidx",
    "data/t-0/newest.sidx",
    "data/t-0/newest.snapshot",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Missing,
    Empty,
    Unreadable,
    Truncated,
    FlippedBit,
    OlderCopy,
    OtherNodeCopy,
    NewerFormat,
}

pub(super) const FAULTS: [Fault; 8] = [
    Fault::Missing,
    Fault::Empty,
    Fault::Unreadable,
    Fault::Truncated,
    Fault::FlippedBit,
    Fault::OlderCopy,
    Fault::OtherNodeCopy,
    Fault::NewerFormat,
];

/// Returns the path of a target in a data directory.
pub(super) fn resolve(data_dir: &Path, target: &str) -> PathBuf {
    let path: PathBuf = data_dir.join(target).components().collect();
    let Some(rank) =
        ["oldest", "middle", "newest"].iter().position(|name| path.file_stem().unwrap() == *name)
    else {
        return path;
    };
    let mut files = files_below(path.parent().unwrap());
    files.retain(|file| file.extension() == path.extension());
    if target.ends_with(".wal") {
        // Slots are reused, and a prepared one has no write of its own sequence number.
        let sequence = |file: &PathBuf| {
            let bytes = read_prefix(file).unwrap();
            let segment_sequence = u64::from_le_bytes(bytes.get(16..24)?.try_into().ok()?);
            chronik_wal::frame::WalWriteHeader::unverified_sequence(bytes.get(4096..)?)
                .filter(|claimed| claimed.0 == segment_sequence)
        };
        files.retain(|file| sequence(file).is_some());
        files.sort_by_cached_key(sequence);
    }
    assert!(!files.is_empty(), "there is no {}", path.display());
    files.swap_remove((files.len() - 1) * rank / 2)
}

/// Reads a file, except the part of a WAL segment that no test writes.
pub(super) fn read_prefix(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(256 << 10).read_to_end(&mut bytes).map(|_| bytes)
}

pub(super) fn remove(path: &Path) {
    let _ = fs::set_permissions(path, fs::Permissions::from_mode(0o700));
    let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
}

/// Replaces `to` with a copy of `from`.
pub(super) fn copy(from: &Path, to: &Path) {
    remove(to);
    fs::create_dir_all(to.parent().unwrap()).unwrap();
    assert!(Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status().unwrap().success());
}

impl Fault {
    /// Changes `path`. `older` and `other` are the same target in an older copy and on another node. For a directory,
    /// a fault of the content applies to each of its files.
    pub(super) fn apply(self, path: &Path, older: &Path, other: &Path, seed: u64) {
        match self {
            Self::Missing => remove(path),
            Self::Empty if path.is_dir() => {
                remove(path);
                fs::create_dir(path).unwrap();
            }
            Self::Unreadable => fs::set_permissions(path, fs::Permissions::from_mode(0o0)).unwrap(),
            Self::OlderCopy => copy(older, path),
            Self::OtherNodeCopy => copy(other, path),
            _ if path.is_dir() => {
                files_below(path).iter().for_each(|file| self.apply(file, older, other, seed))
            }
            _ => {
                let (mut bytes, file) =
                    (read_prefix(path).unwrap(), fs::File::options().write(true).open(path).unwrap());
                // Most of a WAL segment has never been written.
                let written: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
                match self {
                    Self::Truncated => {
                        return file.set_len(written.last().map_or(0, |at| *at as u64 / 2)).unwrap();
                    }
                    Self::FlippedBit => written
                        .get(seed as usize % written.len().max(1))
                        .iter()
                        .for_each(|at| bytes[**at] ^= 1),
                    Self::NewerFormat => raise_version(path, &mut bytes),
                    _ => return file.set_len(0).unwrap(),
                }
                file.write_all_at(&bytes, 0).unwrap();
            }
        }
    }
}

fn raise_version(path: &Path, bytes: &mut [u8]) {
    let extension = path.extension().unwrap_or_default().to_str().unwrap();
    let at = match extension {
        "properties" | "raft" | "sidx" => 8,
        "metadata" => 9,
        "wal" => 12,
        "log" => 16,
        _ => 0,
    };
    let Some(version) = bytes.get_mut(at) else { return };
    *version = b'9';
    let (crc_at, covered) = match extension {
        "wal" => (8, bytes[12..64].to_vec()),
        "raft" => (12, [&bytes[..12], &bytes[16..64]].concat()),
        _ => return,
    };
    bytes[crc_at..crc_at + 4].copy_from_slice(&crc32c::crc32c(&covered).to_le_bytes());
}
