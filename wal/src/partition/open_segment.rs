//! Opens one segment. The summary of a sealed segment is read from its seal. The active segment is truncated
//! to the checkpoint. Part of [`super::open`].

use std::ops::Range;
use std::sync::Arc;

use super::PartitionLog;
use super::error::FilesError;
use super::index::{self, IndexReader};
use super::names::{SegmentFileKind, SegmentFiles};
use super::raft_log_file::{NonBatchEntry, RAFT_FILE_BYTES_MAX, RaftFile, RaftRecord, Seal, TermRun};
use super::scan::{Scan, rewind};
use super::segment::{Segment, SegmentSummary};
use super::view::LogView;
use crate::direct_write::zeros;
use crate::disk::destroy::{self, Reason};
use crate::disk::{self, Disk, OpenMode};
use crate::entry::FlushPoint;
use crate::frame::BLOCK;
use crate::planted::{Bug, is_planted};
use crate::types::{KafkaOffset, Term};

/// Opens one segment.
pub(super) struct SegmentOpener<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) log: &'a PartitionLog,
    pub(super) base: KafkaOffset,
}

impl SegmentOpener<'_> {
    pub(super) fn files(&self) -> Arc<SegmentFiles> {
        SegmentFiles::new(self.log.store.cache.new_id(), &self.log.dir, self.base)
    }

    pub(super) fn read_raft_file(
        &self,
        files: &SegmentFiles,
        should_include: impl Fn(&RaftRecord) -> bool,
    ) -> Result<RaftFile, FilesError> {
        let path = files.path(SegmentFileKind::Raft);
        let bytes = disk::read_file(self.disk, &path, RAFT_FILE_BYTES_MAX);
        let bytes = bytes.map_err(|error| missing_as_corruption(FilesError::read(&path, error), 0))?;
        let file = RaftFile::decode(&path, bytes, should_include)?;
        if file.header.base_offset != self.base || file.header.group != self.log.identity.group {
            let what = format!(
                "the file belongs to base offset {} and Raft group {}",
                file.header.base_offset, file.header.group
            );
            return Err(FilesError::corrupt(&path, 0, what));
        }
        Ok(file)
    }

    fn checked_log_len(&self, files: &SegmentFiles, durable_bytes: u64) -> Result<u64, FilesError> {
        let path = files.path(SegmentFileKind::Log);
        let bytes = self
            .disk
            .file_len(&path)
            .map_err(|error| missing_as_corruption(FilesError::read(&path, error), 0))?;
        if bytes < durable_bytes {
            return Err(FilesError::corrupt(
                &path,
                bytes,
                format!("the file ends here, but {durable_bytes} bytes were durable"),
            ));
        }
        Ok(bytes)
    }

    /// Opens a sealed segment, which precedes the segment that contains the checkpoint. Its summary is read
    /// from the seal.
    pub(super) fn open_sealed(&self) -> Result<Segment, FilesError> {
        let files = self.files();
        let file = self.read_raft_file(&files, |_| true)?;
        let Some(RaftRecord::Seal(seal)) = file.records.last() else {
            let what = "the seal is missing or does not verify";
            return Err(FilesError::corrupt(&files.path(SegmentFileKind::Raft), file.valid_bytes, what));
        };
        let seal = *seal;
        let (non_batch_entries, terms) = split_records(&file);
        let summary =
            SegmentSummary::sealed(file.header, &seal, file.valid_bytes, non_batch_entries.len() as u32);
        self.checked_log_len(&files, seal.log_bytes)?;
        if !self.has_valid_index(&files, &summary)? {
            self.rebuild_index(&files, &summary, &seal, &non_batch_entries)?;
        }
        Ok(Segment { files, summary, non_batch_entries: Arc::new(non_batch_entries), terms: Arc::new(terms) })
    }

    fn has_valid_index(&self, files: &SegmentFiles, summary: &SegmentSummary) -> Result<bool, FilesError> {
        let path = files.path(SegmentFileKind::Index);
        let check = || -> std::io::Result<bool> {
            let file = self.disk.open(&path, OpenMode::Read)?;
            let reader = IndexReader::new(file, summary.index_base(), summary.index_count)?;
            let Some(reader) = reader.filter(|reader| reader.count() == summary.index_count) else {
                return Ok(false);
            };
            match summary.index_count.checked_sub(1) {
                None => Ok(true),
                Some(last) => Ok(reader.entry(last)?.is_some_and(|entry| entry.position < summary.log_bytes)),
            }
        };
        match check() {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            result => result.map_err(|error| FilesError::read(&path, error)),
        }
    }

    /// Rebuilds a sealed segment's index from its entire `.log` file.
    fn rebuild_index(
        &self,
        files: &SegmentFiles,
        sealed: &SegmentSummary,
        seal: &Seal,
        non_batch_entries: &[NonBatchEntry],
    ) -> Result<(), FilesError> {
        tracing::warn!(path = %files.path(SegmentFileKind::Index).display(), "segment index is missing or corrupt; rebuilding it");
        let mut summary = SegmentSummary::empty(sealed.header);
        let index = self.scan(files, &mut summary, non_batch_entries, seal.log_bytes)?;
        // The rebuilt index may have a different number of entries, because the index interval may have
        // changed. All other fields must match the seal.
        let found = Seal { index_count: seal.index_count, appended_ms: seal.appended_ms, ..summary.seal() };
        if found != *seal {
            let what = format!("the segment holds {found:?} where its seal says {seal:?}");
            return Err(FilesError::corrupt(&files.path(SegmentFileKind::Log), summary.log_bytes, what));
        }
        self.write_index(files, &summary, 0, &index, true)
    }

    /// Opens the segment that contains the checkpoint, and truncates it at the checkpoint. Also returns the
    /// number of index entries that had to be recreated.
    pub(super) fn open_active(&self, checkpoint: &FlushPoint) -> Result<(Segment, u32), FilesError> {
        let files = self.files();
        let file = self.read_raft_file(&files, |record| {
            record.index() <= checkpoint.index && !matches!(record, RaftRecord::Seal(_))
        })?;
        let (non_batch_entries, terms) = split_records(&file);
        let log_bytes = self.checked_log_len(&files, checkpoint.position)?;

        let mut summary = SegmentSummary::empty(file.header);
        let kept_index_entries =
            self.rewind_to_last_index_entry(&files, &mut summary, checkpoint.position, &terms)?;
        let non_batch_count_before = summary.non_batch_count as usize;
        if non_batch_entries.partition_point(|non_batch| non_batch.entry.index <= summary.last_index)
            != non_batch_count_before
        {
            let what = format!(
                "the index records {non_batch_count_before} non-batch entries before this position, which does not \
                 match this file"
            );
            return Err(FilesError::corrupt(&files.path(SegmentFileKind::Raft), file.valid_bytes, what));
        }
        let index = self.scan(
            &files,
            &mut summary,
            &non_batch_entries[non_batch_count_before..],
            checkpoint.position,
        )?;
        check_end(&files, &file, &summary, checkpoint)?;
        summary.raft_bytes = file.valid_bytes;
        if checkpoint.position > 0 {
            summary.first_timestamp =
                Some(self.view(&files, checkpoint.position)?.header(0, self.base)?.max_timestamp);
        }

        self.write_index(&files, &summary, kept_index_entries, &index, false)?;
        let direct_end = self.log.direct_writes.end;
        let end = if is_planted(Bug::PlacedCutOff) {
            checkpoint.position
        } else {
            checkpoint.position.max(direct_end)
        };
        // A file from the segment pool is always a whole number of blocks long, so only a file of such a
        // length can hold stale bytes. Only these files are synced, because syncing every file would slow
        // down startup.
        let may_be_stale = log_bytes.is_multiple_of(BLOCK as u64);
        if may_be_stale && end > checkpoint.position {
            self.zero_between_direct_batches(&files, checkpoint.position..end.min(log_bytes))?;
        }
        if log_bytes > end {
            self.truncate(&files, SegmentFileKind::Log, end, may_be_stale)?;
        }
        self.truncate(&files, SegmentFileKind::Raft, file.valid_bytes, false)?;
        let rebuilt_index_entries = summary.index_count - kept_index_entries;
        Ok((
            Segment {
                files,
                summary,
                non_batch_entries: Arc::new(non_batch_entries),
                terms: Arc::new(terms),
            },
            rebuilt_index_entries,
        ))
    }

    /// Sets `summary` to the segment's state at the last index entry below `end`. Returns the number of index
    /// entries up to and including that entry.
    fn rewind_to_last_index_entry(
        &self,
        files: &SegmentFiles,
        summary: &mut SegmentSummary,
        end: u64,
        terms: &[TermRun],
    ) -> Result<u32, FilesError> {
        let path = files.path(SegmentFileKind::Index);
        let read = || -> std::io::Result<_> {
            let file = self.disk.open(&path, OpenMode::Read)?;
            match IndexReader::new(file, summary.index_base(), u32::MAX)? {
                Some(reader) => reader.last_where(|entry| entry.position < end),
                None => Ok((0, None)),
            }
        };
        match read() {
            Ok((number, Some(index_entry))) => {
                let before = terms.iter().rev().find(|run| run.first_index < index_entry.index);
                let term_before = before.map_or(summary.header.previous_term, |run| run.term);
                rewind(summary, number, &index_entry, term_before);
                Ok(number)
            }
            Ok((_, None)) => Ok(0),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(0),
            Err(error) => Err(FilesError::read(&path, error)),
        }
    }

    pub(super) fn view(&self, files: &SegmentFiles, end: u64) -> Result<LogView, FilesError> {
        let path = files.path(SegmentFileKind::Log);
        let failed = |error| FilesError::read(&path, error);
        // A mapping must be at least one byte long. For an empty file, that byte is never accessed.
        let len = usize::try_from(end.max(1)).map_err(|_| failed(std::io::ErrorKind::OutOfMemory.into()))?;
        let map = self.disk.open(&path, OpenMode::Read).and_then(|file| file.map(len)).map_err(failed)?;
        Ok(LogView::new(self.log.store.cache.wrap_mapping(map), path, end))
    }

    /// Scans from the end of `summary` to `end`. Returns the index entries created during the scan.
    fn scan(
        &self,
        files: &SegmentFiles,
        summary: &mut SegmentSummary,
        non_batch_entries: &[NonBatchEntry],
        end: u64,
    ) -> Result<Vec<u8>, FilesError> {
        let log = self.view(files, end)?;
        let index_interval_bytes = self.log.limits.index_interval_bytes;
        let mut scan = Scan {
            log,
            summary: *summary,
            non_batch_entries,
            index_interval_bytes,
            expected_terms: None,
            encoded_index: Vec::new(),
            is_after_empty: false,
        };
        scan.run()?;
        *summary = scan.summary;
        Ok(scan.encoded_index)
    }

    /// Writes `entries` after the first `kept_index_entries` entries of the index, and the header if `kept_index_entries` is 0.
    fn write_index(
        &self,
        files: &SegmentFiles,
        summary: &SegmentSummary,
        kept_index_entries: u32,
        entries: &[u8],
        should_sync: bool,
    ) -> Result<(), FilesError> {
        let path = files.path(SegmentFileKind::Index);
        let write = || {
            let file = self.disk.open(&path, OpenMode::ReadWrite)?;
            let end = index::entry_position(kept_index_entries);
            if kept_index_entries == 0 {
                destroy::truncate(&*file, 0, Reason::NoRecords)?;
                file.write_all_at(&summary.index_base().header(), 0)?;
            } else if file.len()? != end {
                destroy::truncate(&*file, end, Reason::NoRecords)?;
            }
            if !entries.is_empty() {
                file.write_all_at(entries, end)?;
            }
            if should_sync { file.fdatasync() } else { Ok(()) }
        };
        write().map_err(|error| FilesError::write(&path, "writing", error))
    }

    /// Zeroes the parts of `range` that will be rewritten from the WAL, because they may hold stale bytes
    /// (core/docs/safety.md, rule 34).
    fn zero_between_direct_batches(&self, files: &SegmentFiles, range: Range<u64>) -> Result<(), FilesError> {
        let path = files.path(SegmentFileKind::Log);
        let clear = || {
            let file = self.disk.open(&path, OpenMode::ReadWrite)?;
            let aligned_ranges =
                self.log.direct_writes.batches.iter().map(|direct| direct.place.aligned_range());
            let mut at = range.start;
            for aligned_range in aligned_ranges.chain(std::iter::once(range.end..range.end)) {
                let gap_end = aligned_range.start.min(range.end);
                for position in (at..gap_end).step_by(BLOCK) {
                    let zeros = zeros(BLOCK.min((gap_end - position) as usize));
                    destroy::overwrite(&*file, &zeros, position, Reason::InWal)?;
                }
                at = aligned_range.end;
            }
            file.fdatasync()
        };
        match clear() {
            // Only a copy-on-write file system needs space for this write. Startup must continue.
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => Ok(()),
            cleared => cleared.map_err(|error| FilesError::write(&path, "clearing stale bytes", error)),
        }
    }

    fn truncate(
        &self,
        files: &SegmentFiles,
        file_kind: SegmentFileKind,
        len: u64,
        should_sync: bool,
    ) -> Result<(), FilesError> {
        let path = files.path(file_kind);
        let result = self.disk.open(&path, OpenMode::ReadWrite).and_then(|file| {
            if file.len()? != len {
                destroy::truncate(&*file, len, Reason::InWal)?;
            }
            if should_sync { file.fdatasync() } else { Ok(()) }
        });
        result.map_err(|error| FilesError::write(&path, "truncating to the checkpoint", error))
    }
}

/// Checks that the scan ended exactly at the checkpoint.
fn check_end(
    files: &SegmentFiles,
    raft: &RaftFile,
    summary: &SegmentSummary,
    checkpoint: &FlushPoint,
) -> Result<(), FilesError> {
    if summary.last_index < checkpoint.index {
        // All batches are present, so the missing entries are non-batch entries.
        let what = format!(
            "entries up to raft index {} were durable, but the last one found is {}",
            checkpoint.index, summary.last_index
        );
        return Err(FilesError::corrupt(&files.path(SegmentFileKind::Raft), raft.valid_bytes, what));
    }
    let found = (summary.last_index, summary.last_term, summary.next_offset);
    let expected = (checkpoint.index, checkpoint.term, checkpoint.next_offset);
    if found == expected {
        return Ok(());
    }
    let what = format!(
        "the segment ends with (index, term, next offset) {found:?}, the checkpoint says {expected:?}"
    );
    Err(FilesError::corrupt(&files.path(SegmentFileKind::Log), summary.log_bytes, what))
}

/// Returns the non-batch entries and the term changes in a `.raft` file.
pub(super) fn split_records(file: &RaftFile) -> (Vec<NonBatchEntry>, Vec<TermRun>) {
    let mut non_batch_entries = Vec::new();
    let mut terms: Vec<TermRun> = Vec::new();
    let mut push_term_run = |run: TermRun| {
        let previous_term: Term = terms.last().map_or(file.header.previous_term, |last| last.term);
        if run.term > previous_term {
            terms.push(run);
        }
    };
    for record in &file.records {
        match record {
            RaftRecord::TermRun { run, .. } => push_term_run(*run),
            RaftRecord::NonBatch(non_batch) => {
                let (first_index, term) = (non_batch.entry.index, non_batch.entry.term);
                push_term_run(TermRun { first_index, term, first_offset: non_batch.entry.base_offset });
                non_batch_entries.push(non_batch.clone());
            }
            RaftRecord::Seal(_) => {}
        }
    }
    (non_batch_entries, terms)
}

/// Converts a `Gone` error into corruption. Nothing is deleted concurrently during startup, so an absent file
/// was lost.
pub(super) fn missing_as_corruption(error: FilesError, position: u64) -> FilesError {
    match error {
        FilesError::Gone { path } => FilesError::corrupt(&path, position, "the file is missing"),
        other => other,
    }
}
