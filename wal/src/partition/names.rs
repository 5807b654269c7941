//! The identity of a partition directory, and the file names and small text files in it. All follow Apache
//! Kafka's conventions.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use super::error::FilesError;
use super::jobs::fatal;
use crate::disk::destroy::{self, Reason};
use crate::disk::{self, Disk, DiskFile, FileId};
use crate::types::{KafkaOffset, RaftGroupId};

/// The file that holds the topic id, Kafka's `partition.metadata`.
pub(super) const METADATA_FILE: &str = "partition.metadata";
/// File with the table of leader epochs, for Kafka's tools; chronik itself reads the `.raft` files.
pub(super) const EPOCHS_FILE: &str = "leader-epoch-checkpoint";
/// Suffix of incomplete files that will replace other files after compaction.
pub(super) const CLEANED_SUFFIX: &str = ".cleaned";
/// Suffix of the `.raft` file of a compacted segment that is complete. From the moment this file exists, the
/// segment replaces the segments from which it was built.
pub(super) const SWAP_SUFFIX: &str = ".swap";
/// Suffix of a dropped file until it is unlinked.
pub(super) const DELETED_FILE_SUFFIX: &str = ".deleted";
/// Suffix of a deleted partition's directory.
pub(super) const DELETE_SUFFIX: &str = "-delete";
/// Suffix of the directory of a partition that is not in the cluster metadata.
pub(super) const STRAY_SUFFIX: &str = "-stray";
/// Maximum file name length on Linux file systems.
const NAME_BYTES_MAX: usize = 255;
/// Maximum size of a `partition.metadata` file to read. The file has three short lines.
const METADATA_BYTES_MAX: usize = 4096;

/// Identifies a partition. A topic that is recreated under the same name has a different `topic_id` and
/// `group`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionIdentity {
    /// The topic's name.
    pub topic: String,
    /// The partition's number.
    pub partition: i32,
    /// The topic's id, the 16 bytes of its UUID.
    pub topic_id: [u8; 16],
    /// Its Raft group.
    pub group: RaftGroupId,
}

impl PartitionIdentity {
    /// `<topic>-<partition>`.
    #[must_use]
    pub fn directory_name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    /// Returns `<topic>-<partition>.<topic id>-delete`. The topic name is shortened if the result would be
    /// too long for a file system.
    #[must_use]
    pub(super) fn deleted_name(&self) -> String {
        self.name_with_id(DELETE_SUFFIX)
    }

    /// Returns `<topic>-<partition>.<topic id><suffix>`, shortened in the same way.
    pub(super) fn name_with_id(&self, suffix: &str) -> String {
        let tail = format!("-{}.{}{suffix}", self.partition, topic_id_text(self.topic_id));
        let free_bytes = NAME_BYTES_MAX - tail.len();
        let mut end = self.topic.len().min(free_bytes);
        while !self.topic.is_char_boundary(end) {
            end -= 1;
        }
        format!("{}{tail}", &self.topic[..end])
    }

    /// Returns the contents of `partition.metadata`: the two lines that Kafka writes, and a third with the
    /// Raft group id.
    pub(super) fn metadata_text(&self) -> String {
        format!("version: 0\ntopic_id: {}\ngroup_id: {}\n", topic_id_text(self.topic_id), self.group)
    }

    /// Returns whether a directory has a complete `partition.metadata` of another partition.
    pub(super) fn is_foreign(&self, disk: &dyn Disk, dir: &Path) -> bool {
        let bytes = disk::read_file(disk, &dir.join(METADATA_FILE), METADATA_BYTES_MAX).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        text.contains("\ngroup_id: ") && text.ends_with('\n') && text != self.metadata_text()
    }

    /// Checks that the `partition.metadata` of a directory matches this identity.
    pub(super) fn check(&self, disk: &dyn Disk, dir: &Path) -> Result<(), FilesError> {
        let path = dir.join(METADATA_FILE);
        let bytes = disk::read_file(disk, &path, METADATA_BYTES_MAX)
            .map_err(|error| FilesError::read(&path, error))?;
        if bytes == self.metadata_text().as_bytes() {
            return Ok(());
        }
        let found = String::from_utf8_lossy(&bytes).trim_end().replace('\n', ", ");
        let expected = self.metadata_text().trim_end().replace('\n', ", ");
        let what = format!("{METADATA_FILE} says \"{found}\" where \"{expected}\" was expected");
        Err(FilesError::Identity { dir: dir.into(), what })
    }
}

/// Returns the topic id in a directory's `partition.metadata` as text, or `None` if it cannot be read.
pub(super) fn topic_id_in(disk: &dyn Disk, dir: &Path) -> Option<String> {
    let bytes = disk::read_file(disk, &dir.join(METADATA_FILE), METADATA_BYTES_MAX).ok()?;
    let text = String::from_utf8(bytes).ok()?;
    let id = text.lines().find_map(|line| line.strip_prefix("topic_id: "))?;
    let is_valid_id =
        id.len() == 22 && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    is_valid_id.then(|| id.to_owned())
}

/// A topic id as Kafka prints it: URL-safe base64 without padding, 22 characters.
#[must_use]
pub(super) fn topic_id_text(id: [u8; 16]) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    // 128 bits are 21 six-bit digits plus two bits, which become the high bits of the last digit.
    let number = u128::from_be_bytes(id);
    let digit = |bits: u128| char::from(ALPHABET[(bits & 63) as usize]);
    let mut text: String = (0..21).map(|index| digit(number >> (122 - 6 * index))).collect();
    text.push(digit(number << 4));
    text
}

/// `<offset, 20 digits>.<extension>`.
pub(super) fn file_name(offset: KafkaOffset, extension: &str) -> String {
    format!("{:020}.{extension}", offset.0)
}

/// The `.log` file of a segment in a partition's directory.
#[must_use]
pub fn log_path(dir: &Path, base_offset: KafkaOffset) -> PathBuf {
    dir.join(file_name(base_offset, SegmentFileKind::Log.extension()))
}

/// Parses the offset and the extension from a name created by [`file_name`]. Returns `None` for any other
/// name.
pub(super) fn parse_name(name: &str) -> Option<(KafkaOffset, &str)> {
    let (digits, extension) = name.split_once('.')?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some((KafkaOffset(digits.parse().ok()?), extension))
}

/// The files of one segment. Shared between the shard and the helper threads that read and write them.
#[derive(Debug)]
pub(super) struct SegmentFiles {
    /// An id that is unique in the process. The file cache uses it as the key of this segment's open files.
    pub(super) id: u64,
    pub(super) dir: PathBuf,
    pub(super) base_offset: KafkaOffset,
    /// Suffix of the file names: empty, or [`CLEANED_SUFFIX`].
    suffix: &'static str,
    /// Set when the segment is dropped. A read still in flight must not put its files back into the cache,
    /// which would keep their disk space in use.
    dropped: AtomicBool,
    /// End of the stale bytes in a `.log` file that came from the segment pool. Between the last batch and
    /// this position, the file may still hold data of a deleted segment (core/docs/safety.md, rule 34).
    stale_to: AtomicU64,
    /// For each part, the file to which this process has written.
    pub(super) written_file_ids: [OnceLock<FileId>; 3],
}

/// One of a segment's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SegmentFileKind {
    Log,
    Index,
    Raft,
}

impl SegmentFileKind {
    pub(super) const ALL: [SegmentFileKind; 3] =
        [SegmentFileKind::Log, SegmentFileKind::Index, SegmentFileKind::Raft];

    pub(super) fn extension(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Index => "sidx",
            Self::Raft => "raft",
        }
    }
}

impl SegmentFiles {
    pub(super) fn new(id: u64, dir: &Path, base_offset: KafkaOffset) -> Arc<Self> {
        Self::with_suffix(id, dir, base_offset, "")
    }

    /// Creates the file names of a compacted segment that will replace other segments.
    pub(super) fn compacted(id: u64, dir: &Path, base_offset: KafkaOffset) -> Arc<Self> {
        Self::with_suffix(id, dir, base_offset, CLEANED_SUFFIX)
    }

    fn with_suffix(id: u64, dir: &Path, base_offset: KafkaOffset, suffix: &'static str) -> Arc<Self> {
        let (dropped, stale_to) = (AtomicBool::new(false), AtomicU64::new(0));
        Arc::new(Self {
            id,
            dir: dir.into(),
            base_offset,
            suffix,
            dropped,
            stale_to,
            written_file_ids: Default::default(),
        })
    }

    pub(super) fn stale_to(&self) -> u64 {
        self.stale_to.load(Ordering::Acquire)
    }

    pub(super) fn set_stale_to(&self, position: u64) {
        self.stale_to.store(position, Ordering::Release);
    }

    /// Truncates the `.log` file. If that removes stale bytes, the truncation is synced. Later appends write
    /// no zeros after their batches, so the stale bytes must not reappear after a crash.
    pub(super) fn truncate_log(&self, file: &dyn DiskFile, len: u64) -> Result<(), FilesError> {
        let path = self.path(SegmentFileKind::Log);
        destroy::truncate(file, len, Reason::NeverCommitted)
            .map_err(|error| FilesError::write(&path, "truncating", error))?;
        if self.stale_to.swap(0, Ordering::AcqRel) > len {
            file.fdatasync().map_err(|error| fatal(&path, "fdatasync", error))?;
        }
        Ok(())
    }

    pub(super) fn is_dropped(&self) -> bool {
        self.dropped.load(Ordering::Acquire)
    }

    pub(super) fn set_dropped(&self) {
        self.dropped.store(true, Ordering::Release);
    }

    pub(super) fn path(&self, file_kind: SegmentFileKind) -> PathBuf {
        self.dir.join(file_name(self.base_offset, file_kind.extension()) + self.suffix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_match_kafka() {
        assert_eq!(file_name(KafkaOffset(1234), "log"), "00000000000000001234.log");
        assert_eq!(parse_name("00000000000000001234.snapshot"), Some((KafkaOffset(1234), "snapshot")));
        assert_eq!(parse_name("00000000000000001234.log.deleted"), Some((KafkaOffset(1234), "log.deleted")));
        assert_eq!(parse_name("partition.metadata"), None);
        assert_eq!(parse_name("99999999999999999999.log"), None);
    }

    #[test]
    fn topic_ids_print_as_kafkas_uuid() {
        // Kafka's Uuid.METADATA_TOPIC_ID is (0, 1): "AAAAAAAAAAAAAAAAAAAAAQ".
        let mut id = [0; 16];
        id[15] = 1;
        assert_eq!(topic_id_text(id), "AAAAAAAAAAAAAAAAAAAAAQ");
        assert_eq!(topic_id_text([0xff; 16]), "_____________________w");
    }

    #[test]
    fn a_deleted_name_fits_a_file_system() {
        let identity = PartitionIdentity {
            topic: "t".repeat(249),
            partition: i32::MAX,
            topic_id: [7; 16],
            group: RaftGroupId(3),
        };
        let name = identity.deleted_name();
        assert!(name.len() <= NAME_BYTES_MAX && name.ends_with("-2147483647.BwcHBwcHBwcHBwcHBwcHBw-delete"));
    }
}
