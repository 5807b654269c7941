//! The kinds of blocking work of a shard. Each kind has helper threads of its own, so jobs of different kinds
//! run in any order.

use super::jobs::{FileJob, Work};

/// A consumer is far behind if this much of a segment follows its position.
const BACKLOG_BYTES_MIN: u64 = 256 << 10;

/// A kind of job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum JobClass {
    /// Work that a request waits for and that hardly uses the disk, such as decompression.
    Request,
    /// Reads for followers, coordinators and uploads, and small reads for consumers.
    Read,
    /// Changes of a partition's files.
    Write,
    /// The preparation of WAL segments.
    Wal,
    /// The removal of retired files, which can take many minutes.
    Cleanup,
    /// Compaction, scrubbing and repair, and the removal of their unused output.
    Compaction,
    /// Reads for consumers that are far behind. Each fetch can queue dozens, which all wait for the disk.
    Backlog,
}

impl JobClass {
    /// Returns the number of a shard's threads for this kind.
    #[must_use]
    pub fn thread_count(self) -> usize {
        if matches!(self, Self::Wal | Self::Cleanup | Self::Compaction) { 1 } else { 2 }
    }

    /// Returns the start of those threads' names.
    #[must_use]
    pub fn thread_name(self) -> &'static str {
        match self {
            Self::Request => "helper",
            Self::Read => "read",
            Self::Write => "write",
            Self::Wal => "prepare",
            Self::Cleanup => "cleanup",
            Self::Compaction => "compact",
            Self::Backlog => "backlog",
        }
    }
}

impl FileJob {
    /// Returns the kind of this job.
    #[must_use]
    pub fn class(&self) -> JobClass {
        match self.0 {
            Work::Read { ref view, from, hides_empty: true, .. }
                if view.summary.estimate_bytes_from(from) >= BACKLOG_BYTES_MIN =>
            {
                JobClass::Backlog
            }
            Work::Read { .. } | Work::Entries { .. } | Work::OffsetForTimestamp { .. } => JobClass::Read,
            Work::Compact(_) | Work::Discard(_) | Work::Verify { .. } => JobClass::Compaction,
            Work::Unlink(_) | Work::RemoveDirectory(_) | Work::Pool(_) | Work::Release(_) => {
                JobClass::Cleanup
            }
            Work::Append(_)
            | Work::Allocate(_)
            | Work::Sync(_)
            | Work::Snapshot(_)
            | Work::Drop(_)
            | Work::Replace(_)
            | Work::Finalize(_)
            | Work::Delete { .. }
            | Work::SetAside(_) => JobClass::Write,
        }
    }
}
