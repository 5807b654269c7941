//! Finds the valid part of a partition's files, for `chronik-server log repair`. It only reads the files,
//! with one exception: if a crash interrupted the replacement of compacted segments, it completes that
//! replacement, as startup does.
//!
//! Startup trusts the seals of the segments that it does not truncate. This module instead verifies every
//! batch, up to the first corruption, and keeps the longest valid prefix. If no valid data precedes the
//! corruption (the oldest segment is missing or unreadable), the partition log starts at the next segment
//! instead, as it would after retention.
//!
//! The prefix may end inside a sealed segment. That segment becomes the active segment when
//! [`PartitionLog::open`] is called with a checkpoint at the end of the prefix.

use std::path::{Path, PathBuf};

use super::compact::finish_replacements;
use super::error::FilesError;
use super::jobs::unlink_all;
use super::names::{METADATA_FILE, SegmentFileKind, file_name};
use super::open::DirectoryListing;
use super::open_segment::{SegmentOpener, split_records};
use super::raft_log_file::{RAFT_FILE_BYTES_MAX, RaftFile, RaftFileHeader, RaftRecord};
use super::scan::Scan;
use super::segment::SegmentSummary;
use super::{FileLimits, FileStore, PartitionIdentity, PartitionLog};
use crate::batch::BatchInfo;
use crate::disk::destroy::Reason;
use crate::disk::{self, Disk, OpenMode, replace_file};
use crate::entry::{FlushPoint, LogEntry, LogStart};
use crate::types::{KafkaOffset, RaftIndex};

/// The point up to which the files may be salvaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SalvageTo {
    /// Up to the checkpoint, as at startup. Data missing below it is corruption.
    Checkpoint(FlushPoint),
    /// Up to the first data that fails verification. Used when there is no checkpoint, because the WAL is
    /// itself corrupt.
    End,
}

/// The valid part of a partition's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Salvaged {
    /// The start of the valid files: the requested log start, or later.
    pub start: LogStart,
    /// The end of the valid files; `None` if no segment survives.
    pub end: Option<FlushPoint>,
    /// Description of the first corruption found; `None` if all files are valid.
    pub damage: Option<String>,
    /// Whether `partition.metadata` must be rewritten.
    pub unnamed: bool,
    /// The segments that survive.
    segments: Vec<(KafkaOffset, u64)>,
}

impl PartitionLog {
    /// Finds the longest valid prefix of a partition's files. Modifies no data whose validity is in doubt.
    ///
    /// # Errors
    /// `Version` for files of a newer release, `Identity` for files of another topic, and any error from the
    /// disk.
    pub fn salvage(
        disk: &dyn Disk,
        store: &FileStore,
        identity: &PartitionIdentity,
        to: SalvageTo,
        start: LogStart,
    ) -> Result<Salvaged, FilesError> {
        let log = Self::new(store, identity.clone(), start, FileLimits::default());
        let mut salvaged = Salvaged { start, ..Salvaged::default() };
        if !disk.exists(&log.dir).map_err(|error| FilesError::read(&log.dir, error))? {
            salvaged.damage =
                expects_files(to).then(|| format!("{}: the directory is missing", log.dir.display()));
            return Ok(salvaged);
        }
        salvaged.unnamed = lacks_metadata(disk, &log)?;
        match finish_replacements(disk, &log.dir) {
            Err(error) if error.is_corruption() => salvaged.damage = Some(error.to_string()),
            finished => finished?,
        }
        if salvaged.unnamed {
            salvaged.damage =
                Some(format!("{} is missing or corrupt", log.dir.join(METADATA_FILE).display()));
        }
        let listing = DirectoryListing::read(disk, &log.dir)?;
        let last = match to {
            SalvageTo::Checkpoint(point) => point.segment_base,
            SalvageTo::End => listing.base_offsets.last().copied().unwrap_or_default(),
        };
        let (bases, _) = listing.split(last, start.base_offset);
        let mut walk = SalvageScanner { disk, log: &log, target: to, salvaged, previous_summary: None };
        for base in bases {
            if !walk.verify_segment(base)? {
                break;
            }
        }
        walk.finish()
    }

    /// Makes the salvaged files durable, so that a checkpoint may refer to them, and rewrites
    /// `partition.metadata` if it was lost. Lost offsets no longer count as compacted.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub fn sync_salvaged(
        disk: &dyn Disk,
        store: &FileStore,
        identity: &PartitionIdentity,
        salvaged: &Salvaged,
    ) -> Result<(), FilesError> {
        let dir = store.data_dir.join(identity.directory_name());
        if salvaged.segments.is_empty() {
            return Ok(());
        }
        if salvaged.unnamed {
            let path = dir.join(METADATA_FILE);
            replace_file(disk, &path, identity.metadata_text().as_bytes())
                .map_err(|error| FilesError::write(&path, "writing", error))?;
        }
        // The index of the last segment may count entries that are lost. Startup rebuilds it.
        let last = salvaged.segments.last().filter(|_| salvaged.damage.is_some());
        let index = last.map(|(base, _)| dir.join(file_name(*base, SegmentFileKind::Index.extension())));
        unlink_all(disk, index, Reason::NoRecords)?;
        for (base, _) in &salvaged.segments {
            if let Some(end) = salvaged.end {
                limit_compacted_to(
                    disk,
                    &dir.join(file_name(*base, SegmentFileKind::Raft.extension())),
                    end,
                )?;
            }
            for file_kind in [SegmentFileKind::Log, SegmentFileKind::Raft] {
                let path = dir.join(file_name(*base, file_kind.extension()));
                let sync = disk.open(&path, OpenMode::ReadWrite).and_then(|file| file.fdatasync());
                sync.map_err(|error| FilesError::write(&path, "fdatasync", error))?;
            }
        }
        disk.sync_dir(&dir).map_err(|error| FilesError::write(&dir, "fsync of the directory", error))
    }

    /// Returns the salvaged entries that are not batches.
    ///
    /// # Errors
    /// If a disk operation fails, or the files were corrupted after they were salvaged.
    pub fn salvaged_entries(
        disk: &dyn Disk,
        store: &FileStore,
        identity: &PartitionIdentity,
        salvaged: &Salvaged,
    ) -> Result<Vec<LogEntry>, FilesError> {
        let log = Self::new(store, identity.clone(), salvaged.start, FileLimits::default());
        let (mut entries, last) = (Vec::new(), salvaged.end.unwrap_or_default().index);
        for (base, _) in &salvaged.segments {
            let opener = SegmentOpener { disk, log: &log, base: *base };
            let (non_batch_entries, _) =
                split_records(&opener.read_raft_file(&opener.files(), |record| record.index() <= last)?);
            entries.extend(non_batch_entries.into_iter().map(|non_batch| non_batch.entry));
        }
        Ok(entries)
    }

    /// Calls `on_batch` for every salvaged batch.
    ///
    /// # Errors
    /// If a disk operation fails, or the files were corrupted after they were salvaged.
    pub fn for_each_salvaged(
        disk: &dyn Disk,
        store: &FileStore,
        identity: &PartitionIdentity,
        salvaged: &Salvaged,
        on_batch: &mut dyn FnMut(&BatchInfo, &[u8]),
    ) -> Result<(), FilesError> {
        let log = Self::new(store, identity.clone(), salvaged.start, FileLimits::default());
        for (base, bytes) in salvaged.segments.iter().filter(|(_, bytes)| *bytes > 0) {
            let opener = SegmentOpener { disk, log: &log, base: *base };
            let mut view = opener.view(&opener.files(), *bytes)?;
            let (mut position, mut next) = (0, *base);
            while position < *bytes {
                let info = view.header(position, next)?;
                on_batch(&info, view.verified_batch(position, &info)?);
                position += info.size_bytes as u64;
                next = info.next_offset();
            }
        }
        Ok(())
    }
}

/// Rewrites a `.raft` file whose segment was compacted with keys from beyond `end`. New records get those offsets, and
/// compaction would take them for done: it would remove their tombstones, but not the older values.
fn limit_compacted_to(disk: &dyn Disk, path: &Path, end: FlushPoint) -> Result<(), FilesError> {
    let bytes =
        disk::read_file(disk, path, RAFT_FILE_BYTES_MAX).map_err(|error| FilesError::read(path, error))?;
    let file = RaftFile::decode(path, bytes.clone(), |_| true)?;
    if file.header.compacted_to <= end.next_offset {
        return Ok(());
    }
    let header = RaftFileHeader { compacted_to: end.segment_base, ..file.header };
    let mut contents = header.encode().to_vec();
    file.records.iter().for_each(|record| record.encode(header.seed(), &mut contents));
    // If this repair is interrupted, the next one must find the same corruption.
    contents.extend_from_slice(&bytes[file.valid_bytes as usize..]);
    replace_file(disk, path, &contents).map_err(|error| FilesError::write(path, "writing", error))
}

fn expects_files(to: SalvageTo) -> bool {
    matches!(to, SalvageTo::Checkpoint(_))
}

/// Returns whether `partition.metadata` is missing or unreadable. Fails if it names another topic, because
/// the files then do not belong to this partition.
fn lacks_metadata(disk: &dyn Disk, log: &PartitionLog) -> Result<bool, FilesError> {
    let Err(error) = log.identity.check(disk, &log.dir) else { return Ok(false) };
    let expected_id = super::names::topic_id_text(log.identity.topic_id);
    match super::names::topic_id_in(disk, &log.dir) {
        Some(id) if id != expected_id => Err(error),
        _ if !error.is_corruption() || log.identity.is_foreign(disk, &log.dir) => Err(error),
        _ => Ok(true),
    }
}

/// The walk over the segments, oldest first.
struct SalvageScanner<'a> {
    disk: &'a dyn Disk,
    log: &'a PartitionLog,
    target: SalvageTo,
    salvaged: Salvaged,
    /// The summary of the last segment that survives.
    previous_summary: Option<SegmentSummary>,
}

impl SalvageScanner<'_> {
    /// Verifies one segment. Returns whether to continue with the next one.
    fn verify_segment(&mut self, base: KafkaOffset) -> Result<bool, FilesError> {
        let opener = SegmentOpener { disk: self.disk, log: self.log, base };
        let files = opener.files();
        let is_active = self.contains_target(base);
        let should_keep = |record: &RaftRecord| match self.target {
            SalvageTo::Checkpoint(point) if is_active => {
                record.index() <= point.index && !matches!(record, RaftRecord::Seal(_))
            }
            _ => true,
        };
        let file = match opener.read_raft_file(&files, should_keep) {
            Ok(file) => file,
            Err(error) => return self.stop_at_corruption(error, None),
        };
        if let Some(error) = self.continuity_error(&file, &files.path(SegmentFileKind::Raft)) {
            return self.stop_at_corruption(error, None);
        }
        if self.previous_summary.is_none() {
            self.set_log_start(&file);
        }
        let path = files.path(SegmentFileKind::Log);
        let actual_bytes = match self.disk.file_len(&path) {
            Ok(actual_bytes) => actual_bytes,
            Err(error) => {
                return self.stop_at_corruption(
                    super::open_segment::missing_as_corruption(FilesError::read(&path, error), 0),
                    None,
                );
            }
        };
        let seal = match file.records.last() {
            Some(RaftRecord::Seal(seal)) => Some(*seal),
            _ => None,
        };
        let expected_bytes = match self.target {
            SalvageTo::Checkpoint(point) if is_active => point.position,
            _ => seal.map_or(actual_bytes, |seal| seal.log_bytes),
        };
        let (non_batch_entries, terms) = split_records(&file);
        let view = opener.view(&files, expected_bytes.min(actual_bytes))?;
        let mut scan = Scan {
            log: view,
            summary: SegmentSummary::empty(file.header),
            non_batch_entries: &non_batch_entries,
            index_interval_bytes: u32::MAX,
            expected_terms: Some(&terms),
            encoded_index: Vec::new(),
            // The previous segment may have ended with an empty entry.
            is_after_empty: true,
        };
        let scan_result = scan.run();
        let mut summary = scan.summary;
        summary.raft_bytes = file.valid_bytes;
        if let Err(error) = scan_result {
            let valid_prefix =
                match self.has_all_raft_records(&file, &files.path(SegmentFileKind::Raft), is_active)? {
                    true => Some(summary),
                    false => self.summary_up_to_last_record(base, &file)?,
                };
            return self.stop_at_corruption(error, valid_prefix.map(|summary| (base, summary)));
        }
        if actual_bytes < expected_bytes {
            let error = FilesError::corrupt(
                &path,
                actual_bytes,
                format!("the file ends here, but {expected_bytes} bytes were durable"),
            );
            return self.stop_at_corruption(error, Some((base, summary)));
        }
        self.check_end(base, summary, seal.map(|seal| (seal.last_index, seal.next_offset)), &file, is_active)
    }

    fn raft_path(&self, base: KafkaOffset) -> PathBuf {
        self.log.dir.join(file_name(base, SegmentFileKind::Raft.extension()))
    }

    /// Returns whether the `.raft` file is certain to hold all its records. This matters because each
    /// non-batch entry takes a Raft index, and so shifts the indexes of the batches after it.
    fn has_all_raft_records(
        &self,
        file: &RaftFile,
        path: &Path,
        is_active: bool,
    ) -> Result<bool, FilesError> {
        if matches!(file.records.last(), Some(RaftRecord::Seal(_))) {
            return Ok(true);
        }
        let bytes = disk::read_file(self.disk, path, RAFT_FILE_BYTES_MAX);
        let bytes = bytes.map_err(|error| FilesError::read(path, error))?;
        let len = bytes.len() as u64;
        let all = RaftFile::decode(path, bytes, |_| true)?;
        Ok(all.valid_bytes == len || (is_active && all.valid_bytes > file.valid_bytes))
    }

    fn contains_target(&self, base: KafkaOffset) -> bool {
        matches!(self.target, SalvageTo::Checkpoint(point) if point.segment_base == base)
    }

    /// Checks that the scan ended at the position that the seal or the checkpoint records. If non-batch
    /// entries were lost, Raft indexes can be determined only up to the last surviving record of the `.raft`
    /// file.
    fn check_end(
        &mut self,
        base: KafkaOffset,
        summary: SegmentSummary,
        seal: Option<(RaftIndex, KafkaOffset)>,
        file: &RaftFile,
        is_active: bool,
    ) -> Result<bool, FilesError> {
        let expected_end = match self.target {
            SalvageTo::Checkpoint(point) if is_active => Some((point.index, point.next_offset)),
            _ => seal,
        };
        match expected_end {
            Some(expected_end) if expected_end == (summary.last_index, summary.next_offset) => {
                self.keep_segment(base, summary);
                Ok(true)
            }
            Some((index, offset)) => {
                let path = self.raft_path(base);
                let what = format!(
                    "the segment should end at raft index {index} and offset {offset}, but ends at index {} \
                     and offset {}",
                    summary.last_index, summary.next_offset
                );
                let error = FilesError::corrupt(&path, file.valid_bytes, what);
                // An older copy of the newest segment has every batch, and lacks only later elections.
                let has_all_batches = is_active
                    && summary.next_offset == offset
                    && self.has_all_raft_records(file, &path, is_active)?;
                let valid_prefix =
                    if has_all_batches { Some(summary) } else { self.summary_up_to_last_record(base, file)? };
                self.stop_at_corruption(error, valid_prefix.map(|summary| (base, summary)))
            }
            // The newest segment has no seal and there is no checkpoint, so accept the end that the scan
            // found.
            None if self.target == SalvageTo::End
                && self.has_all_raft_records(file, &self.raft_path(base), is_active)? =>
            {
                self.keep_segment(base, summary);
                Ok(true)
            }
            None => {
                let path = self.raft_path(base);
                let error =
                    FilesError::corrupt(&path, file.valid_bytes, "the seal is missing or does not verify");
                let valid_prefix = self.summary_up_to_last_record(base, file)?;
                self.stop_at_corruption(error, valid_prefix.map(|summary| (base, summary)))
            }
        }
    }

    /// Returns the segment up to the last valid record of its `.raft` file. All Raft indexes before that
    /// record are known.
    fn summary_up_to_last_record(
        &self,
        base: KafkaOffset,
        file: &RaftFile,
    ) -> Result<Option<SegmentSummary>, FilesError> {
        let position = file.records.iter().rev().find_map(|record| match record {
            RaftRecord::NonBatch(non_batch) => Some(non_batch.position),
            RaftRecord::TermRun { position, .. } => Some(*position),
            RaftRecord::Seal(_) => None,
        });
        let Some(position) = position.filter(|position| *position > 0) else { return Ok(None) };
        let opener = SegmentOpener { disk: self.disk, log: self.log, base };
        let (non_batch_entries, terms) = split_records(file);
        let view = opener.view(&opener.files(), position)?;
        let mut scan = Scan {
            log: view,
            summary: SegmentSummary::empty(file.header),
            non_batch_entries: &non_batch_entries,
            index_interval_bytes: u32::MAX,
            expected_terms: Some(&terms),
            encoded_index: Vec::new(),
            is_after_empty: true,
        };
        // The corruption that stops the scan has already been reported.
        let _ = scan.run();
        Ok(Some(scan.summary))
    }

    fn continuity_error(&self, file: &RaftFile, path: &Path) -> Option<FilesError> {
        let header = &file.header;
        let follows = match &self.previous_summary {
            Some(end) => {
                end.next_offset == header.base_offset
                    && end.last_index.next() == header.first_index
                    && end.last_term == header.previous_term
            }
            None => true,
        };
        (!follows).then(|| {
            let what = format!("a segment before offset {} is missing", header.base_offset);
            FilesError::corrupt(path, 0, what)
        })
    }

    /// Starts the partition log at the first readable segment. Any earlier data is lost.
    fn set_log_start(&mut self, file: &RaftFile) {
        let header = &file.header;
        if header.first_index > self.log.start.index.next() {
            let what = format!(
                "{}: the files before offset {} are missing or corrupt",
                self.log.dir.display(),
                header.base_offset
            );
            self.salvaged.damage.get_or_insert(what);
            let offset = self.log.start.offset.max(header.base_offset);
            let index = RaftIndex(header.first_index.0 - 1);
            self.salvaged.start =
                LogStart { index, term: header.previous_term, offset, base_offset: header.base_offset };
        }
    }

    /// Records a corruption that ends the valid prefix. `valid_prefix` is the valid part of the current segment, if
    /// any. If no valid data precedes the corruption, returns true, so that the walk continues with the next
    /// segment.
    fn stop_at_corruption(
        &mut self,
        error: FilesError,
        valid_prefix: Option<(KafkaOffset, SegmentSummary)>,
    ) -> Result<bool, FilesError> {
        if !error.is_corruption() {
            return Err(error);
        }
        let what = match error {
            FilesError::Damaged { path, position, what } => {
                format!("{}: corrupt at byte {position}: {what}", path.display())
            }
            other => other.to_string(),
        };
        self.salvaged.damage.get_or_insert(what);
        if let Some((base, summary)) = valid_prefix.filter(|(_, summary)| summary.log_bytes > 0) {
            self.keep_segment(base, summary);
        }
        let is_prefix_empty = self.previous_summary.is_none();
        if is_prefix_empty {
            self.salvaged.start = self.log.start;
        }
        Ok(is_prefix_empty)
    }

    fn keep_segment(&mut self, base: KafkaOffset, summary: SegmentSummary) {
        self.salvaged.segments.push((base, summary.log_bytes));
        self.previous_summary = Some(summary);
    }

    fn finish(self) -> Result<Salvaged, FilesError> {
        let mut salvaged = self.salvaged;
        salvaged.end = self.previous_summary.map(|summary| FlushPoint {
            index: summary.last_index,
            term: summary.last_term,
            next_offset: summary.next_offset,
            segment_base: summary.header.base_offset,
            position: summary.log_bytes,
        });
        if let SalvageTo::Checkpoint(point) = self.target
            && salvaged.end != Some(point)
        {
            let path: PathBuf = self.log.dir.join(file_name(point.segment_base, "log"));
            salvaged.damage.get_or_insert(format!("{}: the file is missing", path.display()));
        }
        Ok(salvaged)
    }
}
