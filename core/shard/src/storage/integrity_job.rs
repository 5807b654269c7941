//! The blocking work of repairs and of the scrubber, other than reads. Runs on the shard's compaction thread, so
//! that it stays in order with the removal of unfinished segments.

use std::path::PathBuf;

use bytes::Bytes;
use chronik_wal::disk::{Disk, RetryOnEmfile};
use chronik_wal::partition::{FilesError, SegmentRebuild};

use super::Storage;
use super::scrub_position::ScrubPosition;
use crate::context::ShardContext;

/// A job of a repair or of the scrubber.
#[derive(Debug)]
pub struct IntegrityJob(pub(super) Work);

#[derive(Debug)]
pub(super) enum Work {
    Rebuild(Box<SegmentRebuild>, Vec<Bytes>),
    LoadPosition(PathBuf),
    /// A restart continues from `saved`, and this process from `next`.
    SavePosition {
        path: PathBuf,
        saved: ScrubPosition,
        next: ScrubPosition,
    },
}

/// The result of an [`IntegrityJob`].
#[derive(Debug)]
pub struct IntegrityDone(Outcome);

#[derive(Debug)]
enum Outcome {
    Rebuilt(Box<SegmentRebuild>, Result<(), FilesError>),
    Position(ScrubPosition),
}

impl IntegrityJob {
    pub(crate) fn run(self, disk: &dyn Disk) -> IntegrityDone {
        IntegrityDone(match self.0 {
            Work::Rebuild(mut rebuild, batches) => {
                let result = rebuild.write(&RetryOnEmfile(disk), batches);
                Outcome::Rebuilt(rebuild, result)
            }
            Work::LoadPosition(path) => {
                Outcome::Position(ScrubPosition::load(disk, &path).unwrap_or_default())
            }
            Work::SavePosition { path, saved, next } => {
                if let Err(error) = saved.save(disk, &path) {
                    tracing::warn!(path = %path.display(), %error, "cannot save the scrubber's position; a restart repeats some of its work");
                }
                Outcome::Position(next)
            }
        })
    }
}

impl Storage {
    pub(crate) fn integrity_job_done(&mut self, context: &mut ShardContext, done: IntegrityDone) {
        match done.0 {
            Outcome::Rebuilt(rebuild, result) => self.on_chunk_written(context, rebuild, result),
            Outcome::Position(position) => self.scrub_position_stored(context, position),
        }
    }
}
