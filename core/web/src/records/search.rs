//! Searches the partitions of a topic, forwards or backwards, and merges their hits by timestamp.
//!
//! Kafka can read only forwards, and offsets have holes. A backward search therefore reads a window of offsets that
//! ends where the last one began. The window must fit into one fetch, so it shrinks if it does not, and grows if it
//! had few records. The first window has one offset, so that every search makes progress.
//!
//! Invariants:
//! - A search ends by offsets, never by a count of records.
//! - Continuing with [`SearchResult::remaining_ranges`] returns every hit exactly once.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};

use super::fetch::Log;
use super::scan::{Hit, Scanner};
use crate::page_request::PageError;

/// A search stops once it has fetched and decompressed this many bytes, or has run for this long.
pub(super) const BYTES_MAX: usize = 64 << 20;
pub(crate) const TIME_MAX: Duration = Duration::from_secs(5);

/// Number of bytes that one fetch from each partition requests in total, and the bounds for one partition.
const ROUND_BYTES: usize = 4 << 20;
const FETCH_BYTES: Range<usize> = 16 << 10..1 << 20;

/// The offsets to search, by partition.
pub(crate) type Ranges = BTreeMap<i32, Range<i64>>;

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct SearchResult {
    pub(crate) hits: Vec<Hit>,
    /// The offsets that remain to be searched.
    pub(crate) remaining_ranges: Ranges,
    /// The partition that was to be read next when the search reached its limit of bytes or time. Hits of that
    /// partition and of others may then belong before those that were found.
    pub(crate) paused_partition: Option<i32>,
    /// The partitions that could not be read, with the reason.
    pub(crate) failures: Vec<(i32, PageError)>,
}

/// The state of one partition.
struct PartitionCursor {
    partition: i32,
    /// The offsets that have not been examined.
    unread_range: Range<i64>,
    /// The hits that have not been merged, the next one first.
    hits: VecDeque<Hit>,
    /// The number of offsets in the next window of a backward search.
    window_offsets: i64,
    has_failed: bool,
    /// The number of its hits in the result.
    merged_count: usize,
}

impl PartitionCursor {
    fn needs_reading(&self) -> bool {
        self.hits.is_empty() && !self.unread_range.is_empty() && !self.has_failed
    }
}

/// The parameters of a search.
pub(crate) struct Search<'a> {
    pub(crate) log: &'a mut dyn Log,
    pub(crate) scanner: &'a mut Scanner,
    pub(crate) is_backward: bool,
    /// The number of hits to find.
    pub(crate) count: usize,
    /// The partition to read first, so that pages that all reach the limit still cover every partition.
    pub(crate) first_partition: i32,
    /// The number of hits that each partition contributes to a backward search before timestamps decide. Producers set
    /// the timestamps, so a wrong clock would otherwise hide a partition's newest records.
    pub(crate) share: usize,
}

impl Search<'_> {
    pub(crate) fn run(mut self, ranges: Ranges) -> SearchResult {
        // Each partition keeps only its share of the hits, which limits the memory of a search.
        let cursor_count = ranges.values().filter(|range| !range.is_empty()).count().max(1);
        let hits_per_partition = (2 * self.count).div_ceil(cursor_count).min(self.count);
        let fetch_bytes = (ROUND_BYTES / cursor_count).clamp(FETCH_BYTES.start, FETCH_BYTES.end) as u32;
        let cursor = |(partition, unread)| PartitionCursor {
            partition,
            unread_range: unread,
            hits: VecDeque::new(),
            window_offsets: 1,
            has_failed: false,
            merged_count: 0,
        };
        let (mut cursors, mut result): (Vec<PartitionCursor>, _) =
            (ranges.into_iter().map(cursor).collect(), SearchResult::default());
        cursors.sort_by_key(|cursor| cursor.partition < self.first_partition);
        while result.hits.len() < self.count {
            // The next hit is known only when every partition has offered one.
            for cursor in cursors.iter_mut().filter(|cursor| cursor.needs_reading()) {
                if self.scanner.scanned_bytes >= BYTES_MAX || Instant::now() >= self.scanner.deadline {
                    result.paused_partition.get_or_insert(cursor.partition);
                    break;
                }
                let read_result = if self.is_backward {
                    self.read_backward(cursor, hits_per_partition, fetch_bytes)
                } else {
                    self.read_forward(cursor, hits_per_partition, fetch_bytes)
                };
                cursor.has_failed = read_result.is_err();
                result.failures.extend(read_result.err().map(|error| (cursor.partition, error)));
            }
            if result.paused_partition.is_none() && cursors.iter().any(PartitionCursor::needs_reading) {
                continue;
            }
            let candidates =
                cursors.iter_mut().filter_map(|cursor| Some((cursor.hits.front()?.timestamp, cursor)));
            let next = if self.is_backward {
                candidates.max_by_key(|(timestamp, cursor)| {
                    (Reverse(cursor.merged_count.min(self.share)), *timestamp)
                })
            } else {
                candidates.min_by_key(|candidate| candidate.0)
            };
            let Some((_, cursor)) = next else { break };
            cursor.merged_count += 1;
            result.hits.extend(cursor.hits.pop_front());
        }
        if self.share > 0 && cursor_count > 1 {
            result.hits.sort_by_key(|hit| Reverse((hit.timestamp, hit.partition)));
        }
        for PartitionCursor { partition, unread_range: unread, hits, .. } in cursors {
            let rest = match hits.front() {
                Some(next) if self.is_backward => unread.start..next.offsets.end,
                Some(next) => next.offsets.start..unread.end,
                None => unread,
            };
            result.remaining_ranges.extend((!rest.is_empty()).then_some((partition, rest)));
        }
        result
    }

    fn read_forward(
        &mut self,
        cursor: &mut PartitionCursor,
        hits_per_partition: usize,
        fetch_bytes: u32,
    ) -> Result<(), PageError> {
        let fetched = self.log.fetch(cursor.partition, cursor.unread_range.start, fetch_bytes)?;
        let scanned_range = self.scanner.scan(cursor.partition, &fetched, &cursor.unread_range, &mut |hit| {
            cursor.hits.push_back(hit);
            if cursor.hits.len() < hits_per_partition {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        cursor.unread_range.start =
            scanned_range.map_or(0, |scanned_range| scanned_range.end).max(cursor.unread_range.start);
        Ok(())
    }

    fn read_backward(
        &mut self,
        cursor: &mut PartitionCursor,
        hits_per_partition: usize,
        fetch_bytes: u32,
    ) -> Result<(), PageError> {
        let Range { start, end } = cursor.unread_range;
        let window_start = end.saturating_sub(cursor.window_offsets).max(start);
        let (fetched, records_before) =
            (self.log.fetch(cursor.partition, window_start, fetch_bytes)?, self.scanner.records);
        let scanned_range = self.scanner.scan(cursor.partition, &fetched, &cursor.unread_range, &mut |hit| {
            cursor.hits.truncate(hits_per_partition - 1);
            cursor.hits.push_front(hit);
            ControlFlow::Continue(())
        });
        let Some(scanned_range) = scanned_range else { return Ok(()) };
        if scanned_range.end < end {
            cursor.hits.clear();
            self.scanner.records = records_before;
            cursor.window_offsets =
                scanned_range.end.saturating_sub(window_start).min(cursor.window_offsets * 3 / 4).max(1);
        } else if let Some(oldest) = cursor.hits.back().filter(|_| cursor.hits.len() == hits_per_partition) {
            cursor.unread_range.end = oldest.offsets.start;
            cursor.window_offsets = cursor.window_offsets.max(hits_per_partition as i64);
        } else {
            cursor.unread_range.end = scanned_range.start.min(window_start);
            cursor.window_offsets = cursor.window_offsets.saturating_mul(4).min(i64::MAX / 4);
        }
        Ok(())
    }
}
