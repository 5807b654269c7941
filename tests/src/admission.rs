//! Starts further tests only while the machine has CPU time to spare, as `make --load-average` does.
//!
//! Many tests that wait then run at once, but few that compute. The state belongs to the test process.
//!
//! Invariant: [`ALWAYS_ADMITTED`] tests run however busy the machine is.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::thread::ThreadId;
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
    while RUNNING.load(Ordering::Relaxed) >= ALWAYS_ADMITTED {
        if has_spare_cpu() {
            break;
        }
    }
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

/// Number of places for clusters of five or more nodes. They start by waiting for the disk, which uses no CPU time.
const LARGE_CLUSTER_PLACES: usize = 4;

/// The threads that have such a cluster, once for each place.
static LARGE_CLUSTERS: Mutex<Vec<ThreadId>> = Mutex::new(Vec::new());
static LARGE_CLUSTER_ENDED: Condvar = Condvar::new();

/// The permission to run a large cluster, until it is dropped.
#[derive(Debug)]
pub(crate) struct LargeClusterPermit {
    thread: ThreadId,
    place_count: usize,
}

/// Waits until another large cluster may start. A test that has one does not wait for its second. Proxies double the traffic
/// between the nodes, so a cluster with them takes two places.
pub(crate) fn wait_for_large_cluster(has_proxies: bool) -> LargeClusterPermit {
    let (thread, place_count) = (std::thread::current().id(), 1 + usize::from(has_proxies));
    let must_wait =
        |all: &mut Vec<ThreadId>| all.len() + place_count > LARGE_CLUSTER_PLACES && !all.contains(&thread);
    let all = LARGE_CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut all = LARGE_CLUSTER_ENDED.wait_while(all, must_wait).unwrap_or_else(PoisonError::into_inner);
    all.extend(std::iter::repeat_n(thread, place_count));
    LargeClusterPermit { thread, place_count }
}

impl Drop for LargeClusterPermit {
    fn drop(&mut self) {
        let mut all = LARGE_CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner);
        all.extract_if(.., |thread| *thread == self.thread).take(self.place_count).for_each(drop);
        LARGE_CLUSTER_ENDED.notify_all();
    }
}
