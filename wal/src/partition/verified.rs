//! Remembers which batches of a mapped file have been verified, so that the next consumer's read need not touch their bytes.
//! Each mapping has one of these, which helper threads share.
//!
//! Invariant: it vouches only for the page cache. It forgets everything when the file is modified, or when a read finds that
//! the kernel has evicted a page, because the disk may return other bytes. A page may also be loaded again unnoticed, so no
//! verification counts for longer than [`TRUST_TIME_MAX`].

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// Each consumer extends one range, so a few are enough.
const RANGES_MAX: usize = 16;

/// Consumers that read together are this close. The kernel hardly evicts a page so soon after its use.
const TRUST_TIME_MAX: Duration = Duration::from_secs(10);

/// The verified ranges of one file.
#[derive(Default)]
pub(super) struct VerifiedRanges(Mutex<State>);

#[derive(Default)]
struct State {
    /// The file's modification time before the ranges were verified.
    modified: Option<SystemTime>,
    /// When the ranges were last cleared.
    cleared_at: Option<Instant>,
    /// Disjoint runs of whole batches. The one that was extended last comes last.
    ranges: Vec<Range<u64>>,
}

impl VerifiedRanges {
    /// Returns the part at the start of `wanted` that needs no verification.
    pub(super) fn find(
        &self,
        modified: SystemTime,
        wanted: Range<u64>,
        is_resident: impl FnOnce() -> bool,
    ) -> Range<u64> {
        let mut state = self.lock(modified);
        if !state.ranges.is_empty() {
            // The system call is made without the lock.
            drop(state);
            let is_resident = is_resident();
            state = self.lock(modified);
            state.ranges.retain(|_| is_resident);
        }
        if state.cleared_at.is_none_or(|at| at.elapsed() >= TRUST_TIME_MAX) {
            (state.cleared_at, state.ranges) = (Some(Instant::now()), Vec::new());
        }
        let verified = state.ranges.iter().find(|range| range.contains(&wanted.start));
        wanted.start..verified.map_or(wanted.start, |range| range.end.min(wanted.end))
    }

    /// Adds batches that were verified after the file had this modification time.
    pub(super) fn add(&self, modified: SystemTime, mut added: Range<u64>) {
        let ranges = &mut self.lock(modified).ranges;
        while let Some(index) =
            ranges.iter().position(|range| range.start <= added.end && added.start <= range.end)
        {
            let touching = ranges.remove(index);
            added = added.start.min(touching.start)..added.end.max(touching.end);
        }
        ranges.drain(..(ranges.len() + 1).saturating_sub(RANGES_MAX));
        ranges.push(added);
    }

    fn lock(&self, modified: SystemTime) -> MutexGuard<'_, State> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if state.modified.replace(modified) != Some(modified) {
            state.ranges.clear();
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    fn after_a_first_read() -> VerifiedRanges {
        let verified = VerifiedRanges::default();
        assert!(verified.find(UNIX_EPOCH, 0..100, || true).is_empty());
        verified
    }

    #[test]
    fn trust_ends_after_a_time_that_no_read_extends() {
        let verified = after_a_first_read();
        verified.lock(UNIX_EPOCH).cleared_at = Instant::now().checked_sub(TRUST_TIME_MAX);
        verified.add(UNIX_EPOCH, 10..20);
        assert!(verified.find(UNIX_EPOCH, 10..20, || true).is_empty());
    }

    #[test]
    fn ranges_merge_and_only_their_bytes_are_trusted() {
        let verified = after_a_first_read();
        [10..20, 30..40, 20..30, 50..60].into_iter().for_each(|range| verified.add(UNIX_EPOCH, range));
        let found =
            [0..100, 15..100, 15..18, 40..100].map(|wanted| verified.find(UNIX_EPOCH, wanted, || true));
        assert_eq!(found, [0..0, 15..40, 15..18, 40..40]);
        (1..100).for_each(|number| verified.add(UNIX_EPOCH, number * 100..number * 100 + 1));
        assert_eq!(verified.lock(UNIX_EPOCH).ranges.len(), RANGES_MAX);
    }

    #[test]
    fn a_modification_or_an_eviction_anywhere_ends_all_trust() {
        for (modified, is_resident) in [(UNIX_EPOCH + Duration::from_nanos(1), true), (UNIX_EPOCH, false)] {
            let verified = after_a_first_read();
            verified.add(UNIX_EPOCH, 10..20);
            assert!(verified.find(modified, 0..5, || is_resident).is_empty());
            assert!(verified.find(modified, 10..20, || true).is_empty());
        }
    }
}
