//! Makes glibc's allocator return freed memory to the system. Runs on the main thread.
//!
//! Each thread allocates from its own arena. `malloc_trim` releases the free pages between allocations, but
//! not those at the end of a thread's arena. Only `free` releases those, once they exceed the trim threshold.
//!
//! mimalloc saves CPU time only with huge pages, with which 32 idle shards need 123 MiB instead of 33 MiB.
//!
//! Invariant: after a trim, an arena keeps less than [`TRIM_THRESHOLD_BYTES`] of free memory.

/// Amount of free memory at the end of an arena that `free` releases. Unless this is set, glibc raises it
/// with the size of the largest buffer, to as much as 64 MiB.
const TRIM_THRESHOLD_BYTES: i32 = 8 << 20;

/// Minimum size of an allocation that gets its own mapping, whose pages the kernel must zero each time. Once
/// the trim threshold is set, glibc no longer adjusts this, so it is set to the highest value allowed.
const MMAP_THRESHOLD_BYTES: i32 = 32 << 20;

/// Number of consecutive checks that trim after the load has shrunk. On a busy machine, the memory of a
/// deleted topic may be freed many seconds after its deletion.
const TRIMS_PER_SHRINK: u8 = 5;

/// Configures the allocator for the whole process.
pub(super) fn configure() {
    #[cfg(target_env = "gnu")]
    // SAFETY: mallopt takes only numbers, and does not affect existing allocations.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES);
        libc::mallopt(libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES);
        // No fast bins: `free` does not merge the chunks in them, so one such chunk could hide any amount of
        // free memory from the threshold. The per-thread cache still serves small allocations.
        libc::mallopt(libc::M_MXFAST, 0);
    }
    #[cfg(not(target_env = "gnu"))]
    let _ = (MMAP_THRESHOLD_BYTES, TRIM_THRESHOLD_BYTES);
}

/// Returns free heap pages to the system after the node's load has shrunk. Without this, the allocator would
/// keep most of them.
#[derive(Debug)]
pub(super) struct Trimmer {
    /// Peak numbers of connections and partitions since the last trim.
    peaks: [u64; 2],
    /// Number of coming checks that must trim. Each trim is repeated, because deletions finish in the
    /// background.
    trims_due: u8,
}

impl Trimmer {
    /// Creates a trimmer whose first check releases the memory that recovery used.
    pub(super) fn new() -> Self {
        Self { peaks: [0; 2], trims_due: 1 }
    }

    /// Trims the heap if either count has fallen by a quarter from its peak. A trim locks the allocator, so
    /// it is never done under steady load.
    pub(super) fn trim_if_due(&mut self, connections: u64, partitions: u64) {
        if self.update_and_check_due([connections, partitions]) {
            #[cfg(target_env = "gnu")]
            // SAFETY: malloc_trim takes a number, and releases only memory that no allocation uses.
            unsafe {
                libc::malloc_trim(0);
            }
        }
    }

    fn update_and_check_due(&mut self, counts: [u64; 2]) -> bool {
        let has_shrunk = counts.iter().zip(self.peaks).any(|(count, peak)| count * 4 <= peak * 3 && peak > 0);
        self.peaks =
            std::array::from_fn(|at| if has_shrunk { counts[at] } else { counts[at].max(self.peaks[at]) });
        let due = if has_shrunk { TRIMS_PER_SHRINK } else { self.trims_due };
        self.trims_due = due.saturating_sub(1);
        due > 0
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    #[test]
    fn trims_only_at_startup_and_when_load_shrinks() {
        let mut trimmer = Trimmer::new();
        let counts =
            [[0, 0], [100, 8], [90, 8], [70, 8], [70, 8], [70, 8], [70, 8], [70, 8], [70, 8], [70, 2]];
        assert_eq!(
            counts.map(|counts| trimmer.update_and_check_due(counts)),
            [true, false, false, true, true, true, true, true, false, true]
        );
    }

    fn anonymous_mib() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        kib.trim_end_matches("kB").trim().parse::<u64>().unwrap() >> 10
    }

    #[test]
    fn a_trim_leaves_little_of_the_buffers_that_another_thread_freed() {
        // Other tests would disturb the measurement, so it runs in a process of its own.
        if std::env::var_os("HEAP_TEST_CHILD").is_none() {
            let name = std::thread::current().name().unwrap().to_owned();
            let mut child = std::process::Command::new(std::env::current_exe().unwrap());
            let output = child.args([&name, "--exact"]).env("HEAP_TEST_CHILD", "1").output().unwrap();
            let printed = String::from_utf8_lossy(&output.stdout);
            return assert!(printed.contains(" 1 passed"), "{printed}");
        }
        configure();
        let before = anonymous_mib();
        for mib in [1, 3, 7, 16, 31, 40] {
            for count in [1, 2, 5] {
                let use_buffers = move || drop(black_box(vec![vec![1_u8; mib << 20]; count]));
                std::thread::spawn(use_buffers).join().unwrap();
                Trimmer::new().trim_if_due(0, 0);
                let retained_mib = anonymous_mib().saturating_sub(before);
                assert!(retained_mib <= 9, "{retained_mib} MiB remain of {count} buffers of {mib} MiB");
            }
        }
    }
}
