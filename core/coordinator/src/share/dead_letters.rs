//! Builds the records of a dead-letter topic (KIP-1191): one for each record that a share group has rejected or
//! failed to process. Pure; runs on a helper thread, because it decompresses batches.
//!
//! The headers and their texts are Apache Kafka's. A record that cannot be read, or is too large for the topic,
//! is written without its key and value.

use bytes::Bytes;
use chronik_wal_format::batch::{BatchInfo, batches};
use chronik_wal_format::compress::{DecompressCaps, RATIO_EXEMPT_BYTES};
use chronik_wal_format::records::{BatchBuilder, Records};

use crate::Name;

/// Size at which a batch takes no further record.
const BATCH_BYTES: usize = 1 << 20;

/// Upper bound of a record's size, without its key, its value and the names of the topic and the group.
const RECORD_BYTES_MAX: usize = 300;

/// Consecutive records that wait for the dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetterRange {
    /// The first offset.
    pub first: i64,
    /// The offset after the last.
    pub end: i64,
    /// The delivery count.
    pub count: i16,
    /// Whether a member rejected them. Otherwise they have reached the delivery limit.
    pub is_rejected: bool,
}

/// The input for one batch of a dead-letter topic.
#[derive(Debug)]
pub struct DeadLetterJob {
    /// The share group.
    pub group: Name,
    /// The topic and partition that the records are from.
    pub source: (Name, i32),
    /// The records in the order of their offsets. Not empty.
    pub runs: Vec<DeadLetterRange>,
    /// The batches to copy keys and values from.
    pub originals: Vec<Bytes>,
    /// `max.message.bytes` of the dead-letter topic.
    pub bytes_max: usize,
    /// The timestamp of the records.
    pub wall_ms: i64,
}

/// A batch for a dead-letter topic.
#[derive(Clone, Debug)]
pub struct DeadLetterBatch {
    /// The batch.
    pub batch: Bytes,
    /// It covers those records of the job that are below this offset.
    pub end: i64,
}

impl DeadLetterJob {
    /// Builds a batch of the first records. It has at least one.
    #[must_use]
    pub fn run(self) -> DeadLetterBatch {
        let (mut builder, mut end) = (BatchBuilder::new(), 0);
        let mut pending_offsets =
            self.runs.iter().flat_map(|range| (range.first..range.end).map(move |at| (at, range))).peekable();
        let caps = DecompressCaps { bytes_max: self.bytes_max.max(RATIO_EXEMPT_BYTES), ..Default::default() };
        let mut originals = self.originals.iter().flat_map(|data| batches(data).flatten()).peekable();
        'batches: while let Some(&(first, _)) = pending_offsets.peek() {
            let is_before = |(info, _): &(BatchInfo, _)| info.next_offset().0 <= first;
            while originals.next_if(is_before).is_some() {}
            let original = originals.peek().filter(|(info, _)| info.base_offset.0 <= first);
            let batch_end_offset = original.map_or(first + 1, |(info, _)| info.next_offset().0);
            let decompressed = original.and_then(|(_, data)| Records::open(data, &caps).ok());
            let mut records = decompressed.iter().flat_map(|records| records.iter().flatten()).peekable();
            while let Some((offset, range)) =
                pending_offsets.next_if(|(offset, _)| *offset < batch_end_offset)
            {
                while records.next_if(|record| record.offset.0 < offset).is_some() {}
                let record = records.next_if(|record| record.offset.0 == offset);
                let content = record.map_or((None, None), |record| (record.key, record.value));
                if !self.push(&mut builder, offset, range, content) {
                    break 'batches;
                }
                end = offset + 1;
            }
        }
        DeadLetterBatch { batch: builder.build().map(Bytes::from).unwrap_or_default(), end }
    }

    /// Adds a record, unless the batch is full.
    fn push(
        &self,
        builder: &mut BatchBuilder,
        offset: i64,
        range: &DeadLetterRange,
        (key, value): (Option<&[u8]>, Option<&[u8]>),
    ) -> bool {
        let content_bytes = key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
        let total =
            builder.size_bytes() + RECORD_BYTES_MAX + self.group.len() + self.source.0.len() + content_bytes;
        if !builder.is_empty() && total > self.bytes_max.min(BATCH_BYTES) {
            return false;
        }
        let cause = match range.is_rejected {
            true => "Offset rejected by client.",
            false => "Offset delivery count exceeded the threshold.",
        };
        let [partition, offset, count] =
            [self.source.1.into(), offset, range.count.into()].map(|n: i64| n.to_string());
        let headers = [
            ("__dlq.errors.topic", &*self.source.0),
            ("__dlq.errors.partition", &partition),
            ("__dlq.errors.offset", &offset),
            ("__dlq.errors.group", &self.group),
            ("__dlq.errors.delivery.count", &count),
            ("__dlq.errors.message", cause),
        ];
        let headers = headers.map(|(name, text)| (name.as_bytes(), Some(text.as_bytes())));
        let (key, value) = if total > self.bytes_max { (None, None) } else { (key, value) };
        builder.push_with_headers(self.wall_ms, key, value, &headers);
        true
    }
}

#[doc(hidden)]
pub use crate::former::share_dead_letters::*;
