//! Detects machine stalls. A virtual machine occasionally loses a whole core for half a second.
//!
//! A test that requires a stable cluster (no elections, for example) must not blame the broker for such a
//! stall. One thread per core repeatedly sleeps for a few milliseconds and records how late it wakes up. A
//! broker that keeps a core busy does not delay the thread, because the kernel schedules threads fairly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Interval between two clock readings.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum number of cores to watch. Our tests do not run on larger machines.
const CORES_MAX: usize = 64;

/// A stall detector, which monitors the machine until it is dropped.
#[derive(Debug)]
pub struct StallDetector {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    is_stopping: AtomicBool,
    longest_stall_us: AtomicU64,
}

impl StallDetector {
    /// Starts watching all cores that this process may use.
    #[must_use]
    pub fn start() -> Self {
        let shared = Arc::new(Shared::default());
        let watch = |core: usize| {
            let shared = shared.clone();
            std::thread::spawn(move || {
                pin_to_core(core);
                shared.watch();
            })
        };
        let cores = std::thread::available_parallelism().map_or(1, usize::from).min(CORES_MAX);
        let threads = (0..cores).map(watch).collect();
        Self { shared, threads }
    }

    /// Returns the longest stall of any core since the last call.
    #[must_use]
    pub fn take_longest_stall(&self) -> Duration {
        Duration::from_micros(self.shared.longest_stall_us.swap(0, Ordering::Relaxed))
    }
}

impl Drop for StallDetector {
    fn drop(&mut self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("a monitoring thread does not panic");
        }
    }
}

impl Shared {
    fn watch(&self) {
        let mut slept_at = Instant::now();
        while !self.is_stopping.load(Ordering::Relaxed) {
            std::thread::sleep(CHECK_INTERVAL);
            let late = slept_at.elapsed().saturating_sub(CHECK_INTERVAL);
            slept_at = Instant::now();
            self.longest_stall_us
                .fetch_max(u64::try_from(late.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }
}

/// Pins this thread to `core`. If pinning is not allowed, the thread watches whichever core it is scheduled
/// on.
fn pin_to_core(core: usize) {
    // SAFETY: `cpu_set_t` is a plain bit set, and all zeros is a valid (empty) set. `sched_setaffinity` only
    // reads it.
    unsafe {
        let mut cores: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(core, &mut cores);
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const cores);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn take_longest_stall_resets_the_maximum() {
        let shared = Arc::new(Shared::default());
        let stalls = StallDetector { shared: shared.clone(), threads: Vec::new() };
        shared.longest_stall_us.store(7, Ordering::Relaxed);
        assert_eq!(stalls.take_longest_stall(), Duration::from_micros(7));
        assert_eq!(stalls.take_longest_stall(), Duration::ZERO);
    }

    #[test]
    fn watcher_measures_wakeup_delay_and_stops() {
        let stalls = StallDetector::start();
        crate::process::eventually(
            "a thread wakes up at least one microsecond late",
            CHECK_INTERVAL * 2_000,
            || stalls.take_longest_stall() > Duration::ZERO,
        );
    }
}
