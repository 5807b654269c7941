//! Starts further tests only while the machine has CPU time to spare, as `make --load-average` does.
//!
//! Many tests that wait then run at once, but few that compute. The state belongs to the test process.
//!
//! Invariant: [`ALWAYS_ADMITTED`] tests run however busy the machine is.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::host::CpuTimes;

const ALWAYS_ADMITTED: usize = 4;

/// Length of one measurement, which admits at most one test.
const SAMPLE_TIME: Duration = Duration::from_millis(200);

/// A further test starts below this share of all cores. Programs with a lowered priority do not count.
const BUSY_PERCENT_MAX: f64 = 70.0;

static RUNNING: AtomicUsize = AtomicUsize::new(0);

/// A test's permission to run, until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit(());

/// Waits until another test may start.
pub(crate) fn wait() -> Permit {
    static QUEUE: Mutex<()> = Mutex::new(());
    let _first_in_queue = QUEUE.lock().unwrap_or_else(PoisonError::into_inner);
    while RUNNING.load(Ordering::Relaxed) >= ALWAYS_ADMITTED && !has_spare_cpu() {}
    RUNNING.fetch_add(1, Ordering::Relaxed);
    Permit(())
}

fn has_spare_cpu() -> bool {
    let before = CpuTimes::now();
    std::thread::sleep(SAMPLE_TIME);
    let used = CpuTimes::now().since(before);
    used.busy_percent - used.nice_percent < BUSY_PERCENT_MAX
}

impl Drop for Permit {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::Relaxed);
    }
}
