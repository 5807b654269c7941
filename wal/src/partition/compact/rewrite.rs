//! Decides what happens to each entry when a segment is compacted. Pure, apart from the memory needed to
//! decompress a batch.

use bytes::{Bytes, BytesMut};

use super::CompactionPolicy;
use super::keys::OffsetMap;
use crate::batch::{BatchError, BatchInfo, clear_transactional_flag, empty, peek};
use crate::compress::permit::{self, Permit};
use crate::compress::{CompressError, Compression, DecompressCaps};
use crate::entry::{EntryKind, LogEntry};
use crate::records::{Marker, Record, Records, Retained, retain};
use crate::types::{KafkaOffset, RaftIndex, Term};

/// Maximum number of removed batches that one round merges into an empty batch, in addition to those merged
/// by an earlier round. The limit is needed because a follower keeps one empty entry per removed batch in
/// memory until it receives the empty batch.
const REMOVED_RUN_LEN_MAX: u64 = 10_000;

/// Adds the keys of a batch's records at or above `from` to the key map. `from` may be inside the batch, if
/// the previous round ended there. Returns the offset of the first record that did not fit in the key map.
pub(super) fn index_keys(
    offset_map: &mut OffsetMap,
    batch: &[u8],
    from: KafkaOffset,
    policy: &CompactionPolicy,
) -> Result<Option<KafkaOffset>, BatchError> {
    let info = peek(batch)?;
    if info.is_control() || info.is_without_records() || policy.is_aborted(&info) {
        return Ok(None);
    }
    let _permit = permit_if_compressed(&info);
    let records = match Records::open(batch, &DecompressCaps::default()) {
        Err(error) if is_too_large(&error) => return Ok(None),
        records => records?,
    };
    for record in &records {
        let record = record?;
        if let Some(key) = record.key
            && record.offset >= from
            && !offset_map.put(key, record.offset)
        {
            return Ok(Some(record.offset));
        }
    }
    Ok(None)
}

fn permit_if_compressed(info: &BatchInfo) -> Option<Permit> {
    (info.compression() != Ok(Compression::None)).then(|| permit::COMPACTION.wait())
}

/// Whether a batch exceeds the decompression limit. Such a batch is kept unchanged.
fn is_too_large(error: &BatchError) -> bool {
    matches!(error, BatchError::Decompression(CompressError::TooLarge { .. }))
}

/// A run of consecutive removed batches within one term.
#[derive(Debug)]
struct RemovedRun {
    term: Term,
    first_index: RaftIndex,
    last_index: RaftIndex,
    base_offset: KafkaOffset,
    next_offset: KafkaOffset,
    /// Number of empty entries after the last removed batch.
    trailing_empty_entries: u64,
}

/// Decides which records to keep, and merges runs of removed batches.
#[derive(Debug, Default)]
pub(super) struct Rewriter {
    run: Option<RemovedRun>,
    /// Whether this round has met a batch that is too large to decompress. That batch's records are all kept,
    /// so tombstones that might delete them must be kept too.
    has_oversized_batch: bool,
    /// The offset below which [`CompactionPolicy::aborted`] is incomplete.
    pub(super) log_start: KafkaOffset,
}

impl Rewriter {
    /// Processes one entry, and calls `emit` with each entry that is to be written. `offset_map` contains every key
    /// below `offset_map_end`.
    pub(super) fn process_entry(
        &mut self,
        entry: LogEntry,
        offset_map: &OffsetMap,
        offset_map_end: KafkaOffset,
        policy: &CompactionPolicy,
        emit: &mut dyn FnMut(&LogEntry),
    ) -> Result<(), BatchError> {
        match entry.kind {
            EntryKind::Batch => match self.filter_batch(&entry.data, offset_map, offset_map_end, policy)? {
                Some(data) => {
                    self.end_run(emit);
                    emit(&LogEntry { data, ..entry });
                }
                None => self.add_to_removed_run(&entry, emit),
            },
            EntryKind::Empty => match &mut self.run {
                Some(run) if run.term == entry.term => run.trailing_empty_entries += 1,
                _ => {
                    self.end_run(emit);
                    emit(&entry);
                }
            },
            _ => {
                self.end_run(emit);
                emit(&entry);
            }
        }
        Ok(())
    }

    fn add_to_removed_run(&mut self, entry: &LogEntry, emit: &mut dyn FnMut(&LogEntry)) {
        if let Some(run) = &mut self.run
            && run.term == entry.term
            && entry.index.0 - run.first_index.0 < REMOVED_RUN_LEN_MAX
        {
            run.last_index = entry.index;
            run.next_offset = entry.next_offset();
            run.trailing_empty_entries = 0;
            return;
        }
        self.end_run(emit);
        self.run = Some(RemovedRun {
            term: entry.term,
            first_index: entry.index,
            last_index: entry.index,
            base_offset: entry.base_offset,
            next_offset: entry.next_offset(),
            trailing_empty_entries: 0,
        });
    }

    /// Returns what remains of a batch after compaction, or `None` if the batch is removed entirely.
    fn filter_batch(
        &mut self,
        batch: &Bytes,
        offset_map: &OffsetMap,
        offset_map_end: KafkaOffset,
        policy: &CompactionPolicy,
    ) -> Result<Option<Bytes>, BatchError> {
        let info = peek(batch)?;
        let has_producer_state =
            policy.producers.get(&info.producer_id).is_some_and(|from| info.base_offset >= *from);
        if info.is_without_records() {
            return Ok(has_producer_state.then(|| batch.clone()));
        }
        if info.is_control() {
            let is_removable_marker =
                info.base_offset < policy.tombstones_end && Marker::read(batch).is_some();
            return Ok((has_producer_state || !is_removable_marker).then(|| batch.clone()));
        }
        if info.base_offset >= offset_map_end {
            return Ok(Some(batch.clone()));
        }
        let may_be_aborted = info.is_transactional() && info.next_offset() <= self.log_start;
        if may_be_aborted || policy.is_aborted(&info) {
            return Ok(has_producer_state.then(|| empty::without_records(batch)));
        }
        let horizon_ms = policy.wall_ms.saturating_add(policy.delete_retention_ms);
        let is_past_delete_horizon = info.has_delete_horizon() && info.base_timestamp <= policy.wall_ms;
        let tombstones_end = if is_past_delete_horizon && !self.has_oversized_batch {
            policy.tombstones_end
        } else {
            KafkaOffset(0)
        };
        let mut is_retained =
            |record: &Record<'_>| should_retain(record, offset_map, offset_map_end, tombstones_end);
        let _permit = permit_if_compressed(&info);
        let retained = match retain(batch, horizon_ms, &DecompressCaps::default(), &mut is_retained) {
            Err(error) if is_too_large(&error) => {
                self.has_oversized_batch = true;
                Retained::All
            }
            retained => retained?,
        };
        Ok(match retained {
            Retained::All if info.is_transactional() => {
                let mut batch = BytesMut::from(&batch[..]);
                clear_transactional_flag(&mut batch);
                Some(batch.freeze())
            }
            Retained::All => Some(batch.clone()),
            Retained::Some(mut rest) => {
                if info.is_transactional() {
                    clear_transactional_flag(&mut rest);
                }
                Some(rest.freeze())
            }
            Retained::None => has_producer_state.then(|| empty::without_records(batch)),
        })
    }

    /// Writes the placeholders for the current run: an empty entry for each removed batch except the last,
    /// which becomes an empty batch.
    pub(super) fn end_run(&mut self, emit: &mut dyn FnMut(&LogEntry)) {
        let Some(run) = self.run.take() else { return };
        let empty = |index: u64, base_offset| LogEntry {
            index: RaftIndex(index),
            term: run.term,
            kind: EntryKind::Empty,
            base_offset,
            data: Bytes::new(),
        };
        (run.first_index.0..run.last_index.0).for_each(|index| emit(&empty(index, run.base_offset)));
        let data = empty::replacement_for(run.base_offset, run.next_offset, run.term.leader_epoch());
        emit(&LogEntry { kind: EntryKind::Batch, data, ..empty(run.last_index.0, run.base_offset) });
        let after = run.last_index.0 + 1..=run.last_index.0 + run.trailing_empty_entries;
        after.for_each(|index| emit(&empty(index, run.next_offset)));
    }
}

/// Returns whether a record is kept. As in Kafka, the newest record of each key is kept, unless it is a
/// tombstone below `tombstones_end`.
fn should_retain(
    record: &Record<'_>,
    offset_map: &OffsetMap,
    offset_map_end: KafkaOffset,
    tombstones_end: KafkaOffset,
) -> bool {
    if record.offset >= offset_map_end {
        return true;
    }
    // A record without a key was written before compaction was enabled for the topic.
    let Some(key) = record.key else { return false };
    if offset_map.latest_offset(key).is_some_and(|newest| newest > record.offset) {
        return false;
    }
    record.value.is_some() || record.offset >= tombstones_end
}
