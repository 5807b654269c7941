//! Measures the raw disk, without a broker, by writing and syncing one block at a time with direct I/O. The
//! results are an upper bound for any broker that syncs its writes.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use chronik_wal::disk::{AlignedBuffer, BLOCK_BYTES};

use super::Metric;
use crate::paths;

/// Size of the test file, equal to that of a WAL segment.
const FILE_BYTES: usize = 64 << 20;
/// Pause between two writes, so that the loop adds no significant load.
const PAUSE: Duration = Duration::from_millis(1);
const SCENARIO: &str = "raw disk: latency of a 4 KiB write and sync, 1,000 writes per second";

/// Size of each write in the throughput measurement, equal to the size of the largest WAL write.
const WRITE_BYTES: usize = 4 << 20;
/// Duration of the throughput measurement.
const THROUGHPUT_DURATION: Duration = Duration::from_secs(1);

/// Creates a file for O_DIRECT writes and fills it, because the first write to a block is slower.
fn create_filled_file(directory: &Path) -> File {
    let path = directory.join("blocks");
    std::fs::write(&path, vec![1; FILE_BYTES]).expect("a file of 64 MiB");
    let mut options = OpenOptions::new();
    let file = options
        .write(true)
        .custom_flags(libc::O_DIRECT)
        .open(&path)
        .expect("the file system supports O_DIRECT");
    file.sync_all().expect("synced");
    file
}

/// Returns the disk's throughput in megabytes per second for 4 MiB writes, each synced.
pub(super) fn measure_throughput() -> f64 {
    let directory = paths::scratch("compare-disk");
    let file = create_filled_file(directory.path());
    let mut buffer = AlignedBuffer::new(WRITE_BYTES).expect("memory");
    rand::fill(buffer.as_mut_bytes());
    let (started, mut bytes) = (Instant::now(), 0);
    while started.elapsed() < THROUGHPUT_DURATION {
        file.write_all_at(buffer.as_bytes(), (bytes % FILE_BYTES) as u64).expect("written");
        file.sync_data().expect("synced");
        bytes += WRITE_BYTES;
    }
    bytes as f64 / 1e6 / started.elapsed().as_secs_f64()
}

/// Repeatedly writes and syncs one block until `time` has elapsed, and returns the latency percentiles.
pub(super) fn measure_latency(time: Duration) -> Vec<Metric> {
    let directory = paths::scratch("compare-disk");
    let file = create_filled_file(directory.path());
    let block = AlignedBuffer::new(BLOCK_BYTES).expect("memory");
    let (started, mut latencies_ms) = (Instant::now(), Vec::new());
    for position in (0..FILE_BYTES).step_by(BLOCK_BYTES).cycle() {
        let started_at = Instant::now();
        file.write_all_at(block.as_bytes(), position as u64).expect("written");
        file.sync_data().expect("synced");
        latencies_ms.push(started_at.elapsed().as_secs_f64() * 1e3);
        if started.elapsed() >= time {
            break;
        }
        std::thread::sleep(PAUSE);
    }
    latencies_ms.sort_by(f64::total_cmp);
    let percentile = |basis_points: usize| latencies_ms[(latencies_ms.len() - 1) * basis_points / 10_000];
    let metric = |metric_name, value| Metric::new(SCENARIO, metric_name, "ms", value);
    vec![
        metric("p50", percentile(5_000)),
        metric("p99", percentile(9_900)),
        metric("p99.9", percentile(9_990)),
        metric("max", percentile(10_000)),
    ]
}
