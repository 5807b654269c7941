//! Tests searches against logs in memory, with holes, transactions, and batches that cannot be read.

use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use chronik_wal::batch::{assign, peek};
use chronik_wal::compress::{Compression, CompressionLevels};
use chronik_wal::records::{BatchBuilder, Marker};
use chronik_wal::types::{KafkaOffset, LeaderEpoch};
use proptest::prelude::*;

use super::SearchLimiter;
use super::fetch::{BATCH_BYTES_MAX, FetchedBatches, Log};
use super::scan::{DisplayLimits, Filter, Hit, Scanner};
use super::search::{Ranges, Search, SearchResult};
use crate::page_request::PageError;

#[derive(Default)]
struct MemoryLog {
    partitions: Vec<Vec<Bytes>>,
    aborted: Vec<(i64, i64)>,
    /// Maximum number of batches in a response; 0 for no limit.
    batches_max: usize,
    first_partition: i32,
}

impl Log for MemoryLog {
    fn fetch(&mut self, partition: i32, offset: i64, bytes: u32) -> Result<FetchedBatches, PageError> {
        let batches = self.partitions.get(partition as usize).ok_or(PageError::new(503, "down"))?;
        let mut data = BytesMut::new();
        for (number, batch) in
            batches.iter().filter(|batch| peek(batch).unwrap().next_offset().0 > offset).enumerate()
        {
            if number > 0 && (number == self.batches_max || data.len() + batch.len() > bytes as usize) {
                break;
            }
            data.extend_from_slice(batch);
        }
        data.truncate(BATCH_BYTES_MAX as usize);
        Ok(FetchedBatches { aborted_transactions: self.aborted.clone(), batches: data.freeze() })
    }
}

impl MemoryLog {
    fn with_batches(batches: Vec<Bytes>) -> Self {
        Self { partitions: vec![batches], ..Self::default() }
    }

    fn ranges(&self) -> Ranges {
        let end =
            |batches: &Vec<Bytes>| batches.last().map_or(0, |batch| peek(batch).unwrap().next_offset().0);
        (0..).zip(&self.partitions).map(|(partition, batches)| (partition, 0..end(batches))).collect()
    }

    fn search_page(&mut self, ranges: Ranges, filter: &str, is_backward: bool, count: usize) -> SearchResult {
        let deadline = Instant::now() + Duration::from_secs(60);
        let first = self.first_partition;
        let scanner = &mut Scanner::new(Filter::new(filter, false).unwrap(), DisplayLimits::ROW, deadline);
        Search { log: self, scanner, is_backward, count, first_partition: first, share: 0 }.run(ranges)
    }

    /// Returns the hits of all pages, and the number of pages.
    fn search_all_pages(&mut self, filter: &str, is_backward: bool, count: usize) -> (Vec<Hit>, usize) {
        let (mut ranges, mut hits, mut pages) = (self.ranges(), Vec::new(), 0);
        while !ranges.is_empty() {
            let result = self.search_page(ranges.clone(), filter, is_backward, count);
            assert_ne!(result.remaining_ranges, ranges, "every page must make progress");
            (ranges, pages) = (result.remaining_ranges, pages + 1);
            hits.extend(result.hits);
        }
        (hits, pages)
    }
}

fn batch(builder: BatchBuilder, base: i64, records: &[(i64, &[u8])]) -> Bytes {
    let mut builder = builder.base_offset(KafkaOffset(base));
    records.iter().for_each(|(time, value)| _ = builder.push(*time, None, Some(value)));
    builder.build().unwrap().freeze()
}

fn zstd() -> BatchBuilder {
    BatchBuilder::new().compression(Compression::Zstd, CompressionLevels::default())
}

fn offsets(hits: &[Hit]) -> Vec<i64> {
    hits.iter().map(|hit| hit.offsets.start).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn pages_hold_every_match_once_in_the_order_of_time(
        batches in prop::collection::vec((0..3_usize, prop_oneof![Just(0_i64), 1..5_i64, Just(1 << 40)], prop::collection::vec(any::<bool>(), 1..9)), 0..30),
        (is_backward, is_filtered, count, batches_max) in (any::<bool>(), any::<bool>(), 1..12_usize, 0..4_usize),
    ) {
        let mut log = MemoryLog { partitions: vec![Vec::new(); 3], batches_max, ..MemoryLog::default() };
        let (mut time, mut expected) = (0, Vec::new());
        for (partition, hole, matches) in batches {
            let base = log.ranges()[&(partition as i32)].end + hole;
            let records: Vec<(i64, &[u8])> = (time..).zip(&matches).map(|(time, is)| (time, if *is { &b"yes"[..] } else { b"no" })).collect();
            time += records.len() as i64;
            expected.extend((base..).zip(matches).filter(|(_, is)| *is || !is_filtered).map(|(offset, _)| (partition as i32, offset)));
            log.partitions[partition].push(batch(BatchBuilder::new(), base, &records));
        }
        if is_backward {
            expected.reverse();
        }
        let (hits, _) = log.search_all_pages(if is_filtered { "yes" } else { "" }, is_backward, count);
        prop_assert_eq!(hits.iter().map(|hit| (hit.partition, hit.offsets.start)).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn aborted_records_and_markers_are_left_out() {
    let transactional_builder = |producer| BatchBuilder::new().producer(producer, 0, 0).transactional();
    let marker = |producer, commits, offset| {
        let mut marker = Marker { commits, coordinator_epoch: 0 }.batch(producer, 0, 0);
        assign(&mut marker, KafkaOffset(offset), LeaderEpoch(0));
        marker.freeze()
    };
    let record = |producer, offset| batch(transactional_builder(producer), offset, &[(offset, b"x")]);
    let mut log = MemoryLog::with_batches(vec![
        record(7, 0),
        record(8, 1),
        marker(7, false, 2),
        record(7, 3),
        marker(7, true, 4),
    ]);
    assert_eq!(offsets(&log.search_all_pages("", true, 50).0), [3, 1, 0]);
    log.aborted = vec![(7, 0)];
    assert_eq!(offsets(&log.search_all_pages("", true, 50).0), [3, 1]);
}

#[test]
fn a_huge_batch_and_a_decompression_bomb_are_reported_and_skipped() {
    let small = |offset| batch(zstd(), offset, &[(0, b"small")]);
    let huge = batch(BatchBuilder::new(), 1, &[(0, &vec![1; 5 << 20]), (0, b"inside")]);
    let mut log =
        MemoryLog::with_batches(vec![small(0), huge, batch(zstd(), 3, &[(0, &vec![0; 64 << 20])]), small(4)]);
    for is_backward in [false, true] {
        let (mut hits, _) = log.search_all_pages("small", is_backward, 50);
        hits.sort_by_key(|hit| hit.offsets.start);
        let hit_ranges: Vec<_> =
            hits.iter().map(|hit| (hit.offsets.clone(), hit.unreadable.is_some())).collect();
        assert_eq!(hit_ranges, [(0..1, false), (1..3, true), (3..4, true), (4..5, false)]);
    }
}

#[test]
fn a_search_stops_at_its_limit_and_can_be_continued() {
    let filler = batch(zstd(), 0, &[(0, &vec![0; 7 << 20])]);
    let filler_at = |offset| {
        let mut copy = BytesMut::from(&filler[..]);
        assign(&mut copy, KafkaOffset(offset), LeaderEpoch(0));
        copy.freeze()
    };
    let needle = |offset| batch(zstd(), offset, &[(0, b"needle")]);
    let mut log = MemoryLog::with_batches(
        [needle(0)].into_iter().chain((1..12).map(filler_at)).chain([needle(12)]).collect(),
    );
    for (is_backward, expected) in [(false, [0, 12]), (true, [12, 0])] {
        assert!(log.search_page(log.ranges(), "needle", is_backward, 50).paused_partition.is_some());
        let (hits, pages) = log.search_all_pages("needle", is_backward, 50);
        assert!(offsets(&hits) == expected && pages > 1, "{:?} on {pages} pages", offsets(&hits));
    }
}

#[test]
fn partitions_with_large_records_are_read_in_rotation() {
    let value = vec![1; 1_000_000];
    let batches: Vec<Bytes> =
        (0..3).map(|offset| batch(BatchBuilder::new(), offset, &[(0, &value)])).collect();
    let mut log = MemoryLog { partitions: vec![batches; 80], ..MemoryLog::default() };
    let first = log.search_page(log.ranges(), "", true, 50);
    assert_eq!((offsets(&first.hits), first.paused_partition), (vec![2; 50], Some(68)));
    log.first_partition = 68;
    let second = log.search_page(first.remaining_ranges, "no such text", true, 50);
    assert!(
        (68..80).all(|partition| second.remaining_ranges[&partition] == (0..2)),
        "{:?}",
        second.remaining_ranges
    );
}

#[test]
fn a_partition_that_fails_is_reported_and_stays_to_be_searched() {
    let mut log = MemoryLog::with_batches(vec![batch(zstd(), 0, &[(0, b"x")])]);
    let result = log.search_page(Ranges::from([(0, 0..1), (1, 0..9)]), "", true, 50);
    assert_eq!(
        (offsets(&result.hits), result.failures[0].0, result.remaining_ranges),
        (vec![0], 1, Ranges::from([(1, 0..9)]))
    );
}

#[test]
fn large_patterns_and_a_third_search_are_rejected() {
    for (pattern, is_regex) in [(&*"a".repeat(1_001), false), ("(a{100}){100}", true), ("(", true)] {
        assert!(Filter::new(pattern, is_regex).is_err(), "{pattern}");
    }
    assert!(Filter::new(r#"(?i)"name":\s*"\w{3,40}é""#, true).is_ok());
    let searches = SearchLimiter::default();
    let (first, _second) = (searches.acquire_permit().unwrap(), searches.acquire_permit().unwrap());
    assert_eq!(searches.acquire_permit().err().map(|error| error.status), Some(429));
    drop(first);
    assert!(searches.acquire_permit().is_ok());
}
