//! Converts the batches that another cluster returns to a `read_committed` consumer into the batches of a
//! mirror partition. Pure; the mirror's fetcher threads own the cursors.
//!
//! Records keep their offsets and bytes. A batch loses its producer and its transaction, because both clusters
//! count producer ids from 0. Aborted records, control batches and gaps become empty batches
//! ([`empty`]).
//!
//! Invariants: the converted batches continue the mirror's log without a gap. Anything that contradicts the
//! records copied so far is an error, and is never skipped.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::BytesMut;

use super::{
    BatchError, BatchInfo, HEADER_BYTES, LENGTH_PREFIX_BYTES, batches, check_crc, empty, remove_producer,
};
use crate::compress::DecompressCaps;
use crate::planted::{Bug, is_planted};
use crate::records::{Record, Records};
use crate::types::{KafkaOffset, LeaderEpoch};

/// Maximum number of offsets of one empty batch.
const EMPTY_OFFSETS_MAX: i64 = 1 << 30;

/// The highest offset at which a gap may end. Skipping to it takes 4,096 empty batches.
pub const GAP_END_MAX: i64 = 1 << 42;

/// Maximum size of a batch, which is the highest `max.message.bytes`.
const BATCH_BYTES_MAX: usize = 100 << 20;

/// The key of an abort marker: version 0, type 0.
const ABORT_KEY: [u8; 4] = [0; 4];

/// The reason why a partition cannot be mirrored further.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum MirrorError {
    #[error("the source's batch at offset {offset} is invalid: {cause}")]
    Invalid { offset: KafkaOffset, cause: BatchError },
    #[error("the source's batch at offset {0} is larger than 100 MiB")]
    TooLarge(KafkaOffset),
    #[error("the source's batch at offset {base} overlaps the records before offset {end}")]
    Overlap { base: KafkaOffset, end: KafkaOffset },
    #[error("the source's batch at offset {base} is beyond its high watermark {high_watermark}")]
    BeyondEnd { base: KafkaOffset, high_watermark: KafkaOffset },
    #[error("the source continues at offset {0}, but a mirror cannot skip to an offset above 2^42")]
    TooFar(KafkaOffset),
    #[error("the source's records at offset {0} differ from those that were copied earlier")]
    Diverged(KafkaOffset),
}

/// Identifies a batch that the mirror has, to check that the source still has the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    base_offset: KafkaOffset,
    next_offset: KafkaOffset,
    record_count: i32,
    records_crc: u32,
    /// In a compacted topic, the offset and a checksum of the last record.
    last_record: Option<(KafkaOffset, u32)>,
}

impl Fingerprint {
    /// Returns the fingerprint of a complete batch.
    #[must_use]
    pub fn of(info: &BatchInfo, batch: &[u8]) -> Self {
        let records_crc = crc32c::crc32c(&batch[HEADER_BYTES..]);
        Self {
            base_offset: info.base_offset,
            next_offset: info.next_offset(),
            record_count: info.record_count,
            records_crc,
            last_record: None,
        }
    }

    /// Returns the fingerprint of a batch in a compacted topic. Compaction may encode a record again, so this one is
    /// of the record's contents.
    #[must_use]
    pub fn of_compacted(info: &BatchInfo, batch: &[u8]) -> Option<Self> {
        Some(Self { last_record: Some(record_checksums(batch).pop()?), ..Self::of(info, batch) })
    }

    /// Compaction keeps a batch's range of offsets, but may remove some of its records.
    fn matches_batch(&self, info: &BatchInfo, batch: &[u8]) -> bool {
        let other = Self::of(info, batch);
        let has_same_records = match self.last_record {
            Some((offset, crc)) => record_checksums(batch).iter().all(|one| one.0 != offset || one.1 == crc),
            None => self.record_count != other.record_count || self.records_crc == other.records_crc,
        };
        (self.base_offset, self.next_offset) == (other.base_offset, other.next_offset) && has_same_records
    }
}

fn record_checksums(batch: &[u8]) -> Vec<(KafkaOffset, u32)> {
    let Ok(records) = Records::open(batch, &DecompressCaps::default()) else { return Vec::new() };
    let checksum = |record: Record<'_>| {
        let parts = [
            &record.timestamp.to_be_bytes(),
            record.key.unwrap_or_default(),
            record.value.unwrap_or_default(),
        ];
        (record.offset, parts.into_iter().fold(0, crc32c::crc32c_append))
    };
    records.iter().flatten().map(checksum).collect()
}

/// One partition of a Fetch response from the source.
#[derive(Clone, Debug, Default)]
pub struct Fetched<'a> {
    /// The batches. The last one may be incomplete.
    pub records: &'a [u8],
    /// The first offset and the producer id of each aborted transaction, in any order.
    pub aborted: Vec<(KafkaOffset, i64)>,
    /// The source's high watermark.
    pub high_watermark: KafkaOffset,
}

/// The position of a mirror partition in its source.
#[derive(Clone, Debug)]
pub struct Cursor {
    /// The end of the mirror's log, including all batches that were converted.
    end: KafkaOffset,
    fetch_offset: KafkaOffset,
    /// The source's epoch of the batch before `fetch_offset`.
    epoch: LeaderEpoch,
    /// The offset below which the source's records are gone or not wanted.
    start: KafkaOffset,
    expected_fingerprint: Option<Fingerprint>,
    /// The arguments of [`Self::expect_gap`], and the end of that gap.
    expected_gap: Option<(Range<KafkaOffset>, i64)>,
    /// The base offset of the last batch that was left out because it was beyond the high watermark.
    deferred_base_offset: Option<KafkaOffset>,
}

impl Cursor {
    /// Creates the cursor of a log that ends at `end`. The batch `last` is fetched again and compared.
    #[must_use]
    pub fn new(end: KafkaOffset, last: Option<Fingerprint>) -> Self {
        let fetch_offset = last.map_or(end, |last| last.base_offset);
        Self {
            end,
            fetch_offset,
            epoch: LeaderEpoch::UNKNOWN,
            start: KafkaOffset(0),
            expected_fingerprint: last,
            expected_gap: None,
            deferred_base_offset: None,
        }
    }

    /// Declares that the log has no records from `from` to its end, so these offsets are fetched again. If the source has
    /// records there from `min_timestamp` on, it has lost a transaction or a marker, and used its offsets again. Internal.
    #[doc(hidden)]
    pub fn expect_gap(&mut self, from: KafkaOffset, min_timestamp: i64) {
        self.fetch_offset = self.fetch_offset.min(from);
        self.expected_gap = Some((from..self.end, min_timestamp));
    }

    /// Returns the offset that follows the converted batches.
    #[must_use]
    pub fn end(&self) -> KafkaOffset {
        self.end
    }

    /// Returns the offset to fetch next, and the source's epoch of the batch before it.
    #[must_use]
    pub fn next_fetch(&self) -> (KafkaOffset, LeaderEpoch) {
        (self.fetch_offset, self.epoch)
    }

    /// Continues at `start` or later. Returns the number of offsets that are skipped without having been
    /// copied.
    pub fn skip_to(&mut self, start: KafkaOffset) -> i64 {
        let skipped = start.0.saturating_sub(self.end.max(self.start).0).max(0);
        self.start = self.start.max(start);
        if start > self.fetch_offset {
            (self.fetch_offset, self.epoch) = (start, LeaderEpoch::UNKNOWN);
        }
        skipped
    }

    /// Appends to `out` the batches that continue the mirror's log. Their leader epochs are not set yet.
    ///
    /// # Errors
    /// If the response is invalid or contradicts the mirror's log. `out` then has the batches before the defect.
    pub fn convert(&mut self, fetched: Fetched<'_>, out: &mut Vec<BytesMut>) -> Result<(), MirrorError> {
        let mut aborts = AbortedTransactions::new(fetched.aborted);
        let (mut source_batches, mut previous_end) = (batches(fetched.records), KafkaOffset(0));
        for found in source_batches.by_ref() {
            let (info, batch) =
                found.map_err(|cause| MirrorError::Invalid { offset: self.fetch_offset, cause })?;
            validate_source_batch(&info, batch)?;
            if info.base_offset < previous_end {
                return Err(MirrorError::Overlap { base: info.base_offset, end: previous_end });
            }
            // The checksum does not cover the base offset. Kafka may return batches that were committed after it
            // took the high watermark for the response, but its next response covers them.
            if info.next_offset() > self.end && info.base_offset >= fetched.high_watermark {
                let (base, high_watermark) = (info.base_offset, fetched.high_watermark);
                if self.deferred_base_offset.replace(base) == Some(base) {
                    return Err(MirrorError::BeyondEnd { base, high_watermark });
                }
                return self.fill_gap_to(previous_end, out);
            }
            previous_end = info.next_offset();
            let is_copied = aborts.advance_and_check_visible(&info, batch);
            self.check_divergence(&info, batch, is_copied)?;
            if is_copied && info.next_offset() > self.end {
                self.copy(&info, batch, out)?;
            }
            if info.next_offset() > self.fetch_offset {
                (self.fetch_offset, self.epoch) = (info.next_offset(), info.leader_epoch);
            }
        }
        let length_field = source_batches.rest().get(LENGTH_PREFIX_BYTES - 4..).and_then(<[u8]>::first_chunk);
        if length_field.is_some_and(|length| u32::from_be_bytes(*length) as usize > BATCH_BYTES_MAX) {
            return Err(MirrorError::TooLarge(self.fetch_offset));
        }
        // A log start may be within a batch, so it is a boundary only if the source has no records.
        let is_empty = self.start >= fetched.high_watermark;
        self.fill_gap_to(if is_empty { previous_end.max(self.start) } else { previous_end }, out)
    }

    fn check_divergence(
        &mut self,
        info: &BatchInfo,
        batch: &[u8],
        is_copied: bool,
    ) -> Result<(), MirrorError> {
        if let Some((gap, min_timestamp)) = &self.expected_gap
            && is_copied
            && !info.is_without_records()
            && (gap.start.max(self.start)..gap.end).contains(&info.last_offset())
            && info.max_timestamp >= *min_timestamp
        {
            return Err(MirrorError::Diverged(info.base_offset));
        }
        let Some(expected) =
            self.expected_fingerprint.take_if(|expected| info.next_offset() > expected.base_offset)
        else {
            return Ok(());
        };
        // chronik serves a marker without a producer for a gap at the end of a log.
        let is_gap = info.is_without_records() || (info.is_control() && !info.has_producer_id());
        match info.base_offset >= expected.next_offset
            || is_gap
            || (is_copied && expected.matches_batch(info, batch))
        {
            true => Ok(()),
            false => Err(MirrorError::Diverged(expected.base_offset)),
        }
    }

    fn copy(&mut self, info: &BatchInfo, batch: &[u8], out: &mut Vec<BytesMut>) -> Result<(), MirrorError> {
        if info.base_offset < self.end {
            return Err(MirrorError::Overlap { base: info.base_offset, end: self.end });
        }
        if !is_planted(Bug::GapNotFilled) {
            self.fill_gap_to(info.base_offset, out)?;
        }
        // Copied, because a batch in the log's tail must not keep the whole response in memory.
        let mut copy = BytesMut::from(batch);
        if info.is_transactional() || (info.has_producer_id() && !is_planted(Bug::SourceProducerKept)) {
            remove_producer(&mut copy);
        }
        out.push(copy);
        self.end = info.next_offset();
        Ok(())
    }

    fn fill_gap_to(&mut self, offset: KafkaOffset, out: &mut Vec<BytesMut>) -> Result<(), MirrorError> {
        if offset > self.end && offset.0 > GAP_END_MAX {
            return Err(MirrorError::TooFar(offset));
        }
        while self.end < offset {
            let next = offset.min(self.end.plus(EMPTY_OFFSETS_MAX));
            out.push(empty::replacement_for(self.end, next, LeaderEpoch::UNKNOWN).into());
            self.end = next;
        }
        Ok(())
    }
}

fn validate_source_batch(info: &BatchInfo, batch: &[u8]) -> Result<(), MirrorError> {
    let invalid = |cause| MirrorError::Invalid { offset: info.base_offset, cause };
    if batch.len() > BATCH_BYTES_MAX {
        return Err(MirrorError::TooLarge(info.base_offset));
    }
    check_crc(batch).map_err(invalid)?;
    info.compression().map_err(invalid)?;
    if i64::from(info.record_count) > i64::from(info.last_offset_delta) + 1 {
        let reason = "it may not exceed the number of offsets";
        return Err(invalid(BatchError::invalid_field("record count", info.record_count.into(), reason)));
    }
    Ok(())
}

/// Tracks which producers are within an aborted transaction, as Kafka's consumer does.
struct AbortedTransactions {
    /// The transactions that have not begun yet, the earliest last.
    upcoming: Vec<(KafkaOffset, i64)>,
    producers: BTreeSet<i64>,
}

impl AbortedTransactions {
    fn new(mut aborted_transactions: Vec<(KafkaOffset, i64)>) -> Self {
        aborted_transactions.sort_unstable_by(|one, other| other.cmp(one));
        Self { upcoming: aborted_transactions, producers: BTreeSet::new() }
    }

    /// Returns whether a consumer gets records from the next batch of the response.
    fn advance_and_check_visible(&mut self, info: &BatchInfo, batch: &[u8]) -> bool {
        while let Some((_, producer)) = self.upcoming.pop_if(|(first, _)| *first <= info.last_offset()) {
            self.producers.insert(producer);
        }
        if !info.is_control() {
            let is_aborted = info.is_transactional() && self.producers.contains(&info.producer_id);
            return (!is_aborted || is_planted(Bug::AbortedBatchMirrored)) && !info.is_without_records();
        }
        if self.producers.contains(&info.producer_id) && is_abort_marker(batch) {
            self.producers.remove(&info.producer_id);
        }
        false
    }
}

/// Compares the whole key, because other brokers send control batches of their own whose keys begin alike.
fn is_abort_marker(batch: &[u8]) -> bool {
    let is_abort = |records: Records<'_>| {
        records.iter().next().is_some_and(|record| record.is_ok_and(|record| record.key == Some(&ABORT_KEY)))
    };
    Records::open(batch, &DecompressCaps::default()).is_ok_and(is_abort)
}

#[cfg(test)]
mod tests;
