use super::*;

const LIMIT_BYTES: u64 = 16 << 20;

fn cache() -> ReadCache {
    let cache = ReadCache::default();
    cache.set_bytes_max(LIMIT_BYTES);
    cache
}

/// Appends batches of these sizes, each filled with a byte that depends on its position. Returns the end.
fn append(cache: &ReadCache, segment: u64, start: u64, sizes: &[usize]) -> u64 {
    let mut end = start;
    let batches = Vec::from_iter(sizes.iter().map(|size| {
        end += *size as u64;
        Bytes::from(vec![filler(end - *size as u64); *size])
    }));
    cache.publish(segment, cache.stage(start, &batches).unwrap_or_default());
    end
}

fn filler(position: u64) -> u8 {
    (position % 251) as u8
}

fn hit(cache: &ReadCache, segment: u64, position: u64) -> Option<LoadedRange> {
    match cache.find(segment, position) {
        Lookup::Hit(run) => Some(run),
        Lookup::MissUntil(_) => None,
    }
}

#[test]
fn the_newest_batches_fill_most_of_the_limit_and_are_aligned_like_their_file() {
    for (size, per_append) in [(1_001, 300), (70_001, 9), (131_000, 8), (1_048_588, 1), (3 << 20, 1)] {
        let (cache, mut end) = (cache(), 0);
        while end < 3 * LIMIT_BYTES {
            end = append(&cache, 1, end, &vec![size; per_append]);
            assert!(cache.bytes() <= LIMIT_BYTES);
        }
        let starts = (0..end).step_by(size);
        let cached = Vec::from_iter(starts.skip_while(|position| hit(&cache, 1, *position).is_none()));
        assert!((cached.len() * size) as u64 >= LIMIT_BYTES * 8 / 10, "{} batches of {size} B", cached.len());
        for position in cached {
            let run = hit(&cache, 1, position).expect("no batch is evicted before an older one");
            let batch = &run.bytes[(position - run.range.start) as usize..][..size];
            assert!(batch == vec![filler(position); size], "at {position}");
            assert_eq!(batch.as_ptr().addr() % BLOCK_BYTES, position as usize % BLOCK_BYTES);
        }
    }
}

#[test]
fn only_whole_runs_without_a_gap_are_joined() {
    let cache = cache();
    for (segment, start) in [(1, 100), (2, 250), (1, 150), (1, 200), (1, 300)] {
        append(&cache, segment, start, &[20, 30]);
    }
    let end_of = |position, bytes_max| cache.join(1, position, bytes_max).map(|joined| joined.range.end);
    assert_eq!(
        [79, 80, 129, 130, 999].map(|bytes| end_of(120, bytes)),
        [None, Some(200), Some(200), Some(250), Some(250)]
    );
    assert_eq!([0, 200, 250, 300].map(|position| end_of(position, 999)), [None; 4]);
    let expected = [(120, 30), (150, 20), (170, 30)].map(|(position, bytes)| vec![filler(position); bytes]);
    assert_eq!(cache.join(1, 120, 80).unwrap().bytes, expected.concat());
}

#[test]
fn a_miss_names_the_next_run_of_the_same_segment() {
    let cache = cache();
    append(&cache, 1, 100, &[50]);
    append(&cache, 1, 500, &[50]);
    append(&cache, 2, 0, &[1_000]);
    let misses = [0, 149, 150, 550].map(|position| match cache.find(1, position) {
        Lookup::MissUntil(end) => Some(end),
        Lookup::Hit(_) => None,
    });
    assert_eq!(misses, [Some(100), None, Some(500), Some(u64::MAX)]);
}

#[test]
fn held_runs_keep_their_bytes_and_count_towards_the_limit() {
    let (cache, mut held, mut end) = (cache(), Vec::new(), 0);
    while end < 3 * LIMIT_BYTES {
        let start = end;
        end = append(&cache, 1, start, &[500_000]);
        held.extend(hit(&cache, 1, start));
        assert!(cache.bytes() <= LIMIT_BYTES);
    }
    assert!(held.iter().all(|run| run.bytes.iter().all(|byte| *byte == filler(run.range.start))));
    drop(held);
    append(&cache, 1, end, &[500_000]);
    assert!(hit(&cache, 1, end).is_some(), "the cache works again");
}

#[test]
fn a_run_whose_slab_was_evicted_during_its_write_is_not_added() {
    let cache = cache();
    let staged = cache.stage(0, &[Bytes::from_static(b"batch")]).unwrap();
    append(&cache, 2, 0, &[100_000; 100]);
    append(&cache, 2, 10_000_000, &[100_000; 100]);
    cache.publish(1, staged);
    assert!(hit(&cache, 1, 0).is_none());
}

#[test]
fn a_deleted_segment_and_a_lower_limit_free_memory() {
    let cache = cache();
    append(&cache, 1, 0, &[100_000; 60]);
    let end = append(&cache, 2, 0, &[100_000; 60]);
    cache.discard(1);
    let mapped_bytes = cache.bytes();
    append(&cache, 3, 0, &[100_000; 30]);
    assert_eq!(cache.bytes(), mapped_bytes, "empty slabs are reused first");
    cache.discard(3);
    (0..EMPTY_SLAB_CHECKS_MAX).for_each(|_| cache.set_bytes_max(LIMIT_BYTES));
    assert!(hit(&cache, 1, 0).is_none() && hit(&cache, 2, 0).is_some() && cache.bytes() <= 7 << 20);
    cache.set_bytes_max(2 << 20);
    assert!(hit(&cache, 2, end - 1).is_some() && cache.bytes() <= 2 << 20);
    cache.set_bytes_max(0);
    append(&cache, 2, end, &[100]);
    assert_eq!(cache.bytes(), 0);
}

#[test]
fn a_segment_that_was_deleted_during_a_read_frees_its_memory_too() {
    let cache = cache();
    append(&cache, 1, 0, &[100_000]);
    let held = hit(&cache, 1, 0);
    cache.discard(1);
    drop(held);
    (0..EMPTY_SLAB_CHECKS_MAX).for_each(|_| cache.set_bytes_max(LIMIT_BYTES));
    assert_eq!(cache.bytes(), 0);
}

#[test]
fn a_huge_batch_evicts_nothing() {
    let cache = cache();
    append(&cache, 1, 0, &[100, 5 << 20]);
    append(&cache, 2, 0, &[100]);
    append(&cache, 3, 0, &[20 << 20]);
    assert!(hit(&cache, 1, 100).is_none() && hit(&cache, 2, 0).is_some());
}
