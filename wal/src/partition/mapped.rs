//! A memory-mapped `.log` file, and the limit on how much of all such mappings stays resident in this
//! process.
//!
//! Each mapping is divided into *windows* of 1 MiB. A reader holds the windows of the range that it reads
//! ([`RangeGuard`]). A window without a holder is *idle*. It stays mapped for a while, because small reads often
//! return to the same position. The node keeps at most [`IDLE_WINDOWS_MAX`] idle windows, and unmaps the one
//! that has been idle longest. Unmapping only drops this process's page table entries; the bytes stay in the
//! page cache. Reading a long backlog therefore grows the process's resident memory by some megabytes, not by
//! the size of the backlog.
//!
//! Used by helper threads, and by shards when they drop the last slice of a response. The cost is one atomic
//! counter per window, a short lock when a window becomes idle, and a system call when the number of idle
//! windows exceeds the limit.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::direct_read::UncachedReadTracker;
use crate::disk::Mapping;

/// Size of a window, the unit in which a mapping's pages are released.
const WINDOW_BYTES: usize = 1 << 20;
/// Maximum number of idle windows that stay mapped, across all files of the node.
pub(super) const IDLE_WINDOWS_MAX: usize = 32;
/// The bit of a window's counter that is set while the window is in the idle queue. The other bits count its
/// holders.
const QUEUED_BIT: u32 = 1 << 31;

/// The idle windows (those without a holder) of all mapped files. The window that became idle first is at the
/// front.
#[derive(Default)]
pub(super) struct IdleWindows {
    queue: Mutex<VecDeque<(Weak<MappedLog>, usize)>>,
}

impl IdleWindows {
    fn push(&self, log: &Arc<MappedLog>, window: usize) {
        let oldest = {
            let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
            queue.push_back((Arc::downgrade(log), window));
            if queue.len() > IDLE_WINDOWS_MAX { queue.pop_front() } else { None }
        };
        // Outside the lock, because the system call is slow and dropping the last reference unmaps the file.
        if let Some((log, window)) = oldest
            && let Some(log) = log.upgrade()
        {
            log.unmap_idle_window(window);
        }
    }
}

/// A mapping and the holders of its windows.
pub(super) struct MappedLog {
    map: Arc<dyn Mapping>,
    /// Tracks the reads that bypassed the page cache: see [`super::direct_read`].
    pub(super) uncached_reads: UncachedReadTracker,
    /// Per window: the number of holders, and the [`QUEUED_BIT`] bit.
    ref_counts: Box<[AtomicU32]>,
    idle_windows: Arc<IdleWindows>,
}

impl MappedLog {
    pub(super) fn new(map: Arc<dyn Mapping>, idle: &Arc<IdleWindows>) -> Arc<Self> {
        let windows = map.len().div_ceil(WINDOW_BYTES);
        let ref_counts = (0..windows).map(|_| AtomicU32::new(0)).collect();
        Arc::new(Self {
            map,
            uncached_reads: UncachedReadTracker::default(),
            ref_counts,
            idle_windows: Arc::clone(idle),
        })
    }

    /// Returns approximately how many bytes of a range are in the page cache.
    pub(super) fn resident_bytes(&self, range: Range<usize>) -> usize {
        self.map.resident_bytes(range)
    }

    pub(super) fn set_sendable_len(&self, len: usize) {
        self.map.set_sendable_len(len);
    }

    pub(super) fn len(&self) -> usize {
        self.map.len()
    }

    /// Holds a range, so that it stays mapped once it is populated.
    pub(super) fn pin_range(self: &Arc<Self>, range: Range<usize>) -> RangeGuard {
        for ref_count in &self.ref_counts[windows(&range)] {
            let before = ref_count.fetch_add(1, Ordering::AcqRel);
            assert!(before & !QUEUED_BIT < QUEUED_BIT - 1, "the holder count does not overflow");
        }
        RangeGuard { log: Arc::clone(self), range }
    }

    /// Unmaps a window that has left the idle queue, unless a reader holds it again. A reader that acquires
    /// the window concurrently can still read it, because the pages are loaded again on access.
    fn unmap_idle_window(&self, window: usize) {
        if self.ref_counts[window].fetch_and(!QUEUED_BIT, Ordering::AcqRel) == QUEUED_BIT {
            let start = window * WINDOW_BYTES;
            self.map.release(start..self.map.len().min(start + WINDOW_BYTES));
        }
    }
}

/// A range of a mapped file that is in use.
pub(super) struct RangeGuard {
    log: Arc<MappedLog>,
    range: Range<usize>,
}

impl RangeGuard {
    /// Brings a held part of the file into memory. Blocks.
    pub(super) fn populate(&self, range: Range<usize>) -> std::io::Result<()> {
        assert!(
            self.range.start <= range.start && range.end <= self.range.end,
            "the range to load is within the held range"
        );
        self.log.map.populate(range)
    }

    /// Returns bytes from the held range.
    pub(super) fn bytes(&self, range: Range<usize>) -> &[u8] {
        assert!(
            self.range.start <= range.start && range.end <= self.range.end,
            "the range to read is within the held range"
        );
        self.log.map.bytes(range)
    }
}

impl AsRef<[u8]> for RangeGuard {
    fn as_ref(&self) -> &[u8] {
        self.log.map.bytes(self.range.clone())
    }
}

impl Drop for RangeGuard {
    fn drop(&mut self) {
        for window in windows(&self.range) {
            let ref_count = &self.log.ref_counts[window];
            // This was the last holder, and the window is not in the idle queue yet.
            if ref_count.fetch_sub(1, Ordering::AcqRel) == 1
                && ref_count.compare_exchange(0, QUEUED_BIT, Ordering::AcqRel, Ordering::Relaxed).is_ok()
            {
                self.log.idle_windows.push(&self.log, window);
            }
        }
    }
}

fn windows(range: &Range<usize>) -> Range<usize> {
    if range.is_empty() {
        return 0..0;
    }
    range.start / WINDOW_BYTES..range.end.div_ceil(WINDOW_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mapping that records which ranges are released.
    struct RecordingMapping {
        bytes: Vec<u8>,
        released: Mutex<Vec<Range<usize>>>,
    }

    impl Mapping for RecordingMapping {
        fn len(&self) -> usize {
            self.bytes.len()
        }

        fn bytes(&self, range: Range<usize>) -> &[u8] {
            &self.bytes[range]
        }

        fn populate(&self, _range: Range<usize>) -> std::io::Result<()> {
            Ok(())
        }

        fn resident_bytes(&self, _range: Range<usize>) -> usize {
            0
        }

        fn release(&self, range: Range<usize>) {
            self.released.lock().unwrap().push(range);
        }
    }

    fn mapped(windows: usize) -> (Arc<RecordingMapping>, Arc<MappedLog>) {
        let bytes = vec![0; windows * WINDOW_BYTES - 5];
        let recording = Arc::new(RecordingMapping { bytes, released: Mutex::default() });
        (recording.clone(), MappedLog::new(recording, &Arc::default()))
    }

    #[test]
    fn windows_are_those_that_a_range_touches() {
        assert_eq!(windows(&(7..7)), 0..0);
        assert_eq!(windows(&(0..1)), 0..1);
        assert_eq!(windows(&(WINDOW_BYTES - 1..WINDOW_BYTES + 1)), 0..2);
        assert_eq!(windows(&(WINDOW_BYTES..2 * WINDOW_BYTES)), 1..2);
    }

    #[test]
    fn longest_idle_windows_are_released_first() {
        let (recording, log) = mapped(IDLE_WINDOWS_MAX + 3);
        let window =
            |number: usize| number * WINDOW_BYTES..(number * WINDOW_BYTES + WINDOW_BYTES).min(log.len());
        let guard = log.pin_range(window(1));
        for number in 0..IDLE_WINDOWS_MAX + 1 {
            drop(log.pin_range(window(number)));
        }
        assert!(
            recording.released.lock().unwrap().is_empty(),
            "one window is held, so the idle limit is not exceeded"
        );
        drop(log.pin_range(window(IDLE_WINDOWS_MAX + 1)));
        assert_eq!(*recording.released.lock().unwrap(), [window(0)]);
        drop(guard);
        assert_eq!(*recording.released.lock().unwrap(), [window(0), window(2)]);
        drop(log.pin_range(window(IDLE_WINDOWS_MAX + 2)));
        assert_eq!(*recording.released.lock().unwrap(), [window(0), window(2), window(3)]);
    }

    #[test]
    fn repeated_small_reads_release_nothing() {
        let (recording, log) = mapped(2);
        for number in 0..10 * IDLE_WINDOWS_MAX {
            drop(log.pin_range(number..WINDOW_BYTES + number));
        }
        assert!(recording.released.lock().unwrap().is_empty());
        assert_eq!(log.idle_windows.queue.lock().unwrap().len(), 2);
    }

    #[test]
    fn window_held_again_is_not_released() {
        let (recording, log) = mapped(IDLE_WINDOWS_MAX + 1);
        drop(log.pin_range(0..1));
        let held = (log.pin_range(0..1), log.pin_range(5..6));
        for number in 1..=IDLE_WINDOWS_MAX {
            drop(log.pin_range(number * WINDOW_BYTES..number * WINDOW_BYTES + 1));
        }
        assert!(
            recording.released.lock().unwrap().is_empty(),
            "the oldest idle window is held again, so it is not released"
        );
        drop(held);
        assert_eq!(
            recording.released.lock().unwrap().len(),
            1,
            "the window is queued again, which exceeds the limit by one"
        );
    }

    #[test]
    fn unused_mapping_is_dropped() {
        let (recording, log) = mapped(1);
        let idle = Arc::clone(&log.idle_windows);
        drop(log.pin_range(0..1));
        drop(log);
        assert_eq!(Arc::strong_count(&recording), 1, "the queue keeps no mapping alive");
        assert_eq!(idle.queue.lock().unwrap().len(), 1);
    }

    #[test]
    fn many_threads_hold_and_release_windows() {
        let (recording, log) = mapped(2 * IDLE_WINDOWS_MAX);
        std::thread::scope(|threads| {
            for thread in 0..4_usize {
                let log = &log;
                threads.spawn(move || {
                    for round in 0..20_000 {
                        let window = (round * 7 + thread * 13) % (2 * IDLE_WINDOWS_MAX - 1);
                        let held = log.pin_range(window * WINDOW_BYTES + 9..(window + 1) * WINDOW_BYTES + 1);
                        assert_eq!(held.as_ref().len(), WINDOW_BYTES - 8);
                    }
                });
            }
        });
        let queue = log.idle_windows.queue.lock().unwrap();
        assert!(!recording.released.lock().unwrap().is_empty() && queue.len() <= IDLE_WINDOWS_MAX);
        let queued = |window: usize| queue.iter().filter(|(_, other)| *other == window).count();
        for (window, holders) in log.ref_counts.iter().enumerate() {
            let holders = holders.load(Ordering::Acquire);
            assert_eq!(holders, if queued(window) == 1 { QUEUED_BIT } else { 0 }, "window {window}");
            assert!(queued(window) <= 1);
        }
    }
}
