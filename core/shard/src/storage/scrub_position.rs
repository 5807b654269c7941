//! The file `scrub/<shard>`, from which a shard's scrubber resumes after a restart. Blocking.
//!
//! It has one line of five numbers: the version (1), the fields of [`ScrubPosition`] in order. The file is only a
//! hint, so one that is missing, invalid or of another version starts a new pass.

use std::io;
use std::path::Path;

use chronik_wal::disk::{Disk, read_file, replace_file};
use chronik_wal::types::{KafkaOffset, RaftGroupId};

const VERSION: i64 = 1;
const FILE_BYTES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ScrubPosition {
    /// The next partition and offset to verify.
    pub(super) group: RaftGroupId,
    pub(super) offset: KafkaOffset,
    /// The Unix time in ms at which the current pass began; 0 between passes.
    pub(super) started_ms: i64,
    /// The Unix time in ms at which the last pass ended; 0 if none has.
    pub(super) completed_ms: i64,
}

impl ScrubPosition {
    pub(super) fn load(disk: &dyn Disk, path: &Path) -> Option<Self> {
        let text = String::from_utf8(read_file(disk, path, FILE_BYTES_MAX).ok()?).ok()?;
        let numbers: Option<Vec<i64>> =
            text.split_whitespace().map(|word| word.parse().ok().filter(|number| *number >= 0)).collect();
        let [VERSION, group, offset, started_ms, completed_ms] = numbers?[..] else { return None };
        Some(Self {
            group: RaftGroupId(group.unsigned_abs()),
            offset: KafkaOffset(offset),
            started_ms,
            completed_ms,
        })
    }

    pub(super) fn save(&self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        let Self { group, offset, started_ms, completed_ms } = self;
        path.parent().map_or(Ok(()), |directory| disk.create_dir_all(directory))?;
        replace_file(
            disk,
            path,
            format!("{VERSION} {} {} {started_ms} {completed_ms}\n", group.0, offset.0).as_bytes(),
        )
    }
}

#[cfg(test)]
mod tests {
    use chronik_wal::disk::SimDisk;

    use super::*;

    #[test]
    fn version_1_is_read_and_anything_else_is_ignored() {
        let (disk, path) = (SimDisk::new(1), Path::new("/data/scrub/0"));
        let position = ScrubPosition {
            group: RaftGroupId(7),
            offset: KafkaOffset(80),
            started_ms: 900,
            completed_ms: 5,
        };
        position.save(&disk, path).unwrap();
        assert_eq!(disk.contents(path).unwrap(), include_bytes!("../../../../tests/fixtures/6936162.scrub"));
        assert_eq!(ScrubPosition::load(&disk, path), Some(position));
        for text in ["", "2 7 80 900 5\n", "1 7 80\n", "1 7 -80 900 5\n", "1 x 80 900 5\n"] {
            disk.put_file(path, text.into());
            assert_eq!(ScrubPosition::load(&disk, path), None, "{text}");
        }
    }
}
