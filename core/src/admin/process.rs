//! Operating system statistics for this process.

use std::fs;

use chronik_net::rt::clock;

/// Process statistics. A field is `None` if the OS does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct ProcessStats {
    /// Resident memory, in bytes.
    pub(super) resident_bytes: Option<u64>,
    /// CPU time of all threads, in seconds.
    pub(super) cpu_seconds: Option<f64>,
    /// Open file descriptors.
    pub(super) open_files: Option<u64>,
    /// Maximum number of open file descriptors.
    pub(super) open_files_max: Option<u64>,
    /// Number of threads.
    pub(super) threads: Option<u64>,
}

impl ProcessStats {
    /// Reads the current values.
    pub(super) fn read() -> Self {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        Self {
            resident_bytes: field(&status, "VmRSS:").map(|kibibytes| kibibytes * 1024),
            cpu_seconds: Some(clock::process_cpu_ns() as f64 / 1e9),
            // Do not count the descriptor of the directory being read.
            open_files: fs::read_dir("/proc/self/fd")
                .ok()
                .map(|files| files.count().saturating_sub(1) as u64),
            open_files_max: limit.current,
            threads: field(&status, "Threads:"),
        }
    }
}

/// Returns the number that follows `name` in `/proc/self/status`.
fn field(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_statistics_of_this_process() {
        let process = ProcessStats::read();
        assert!(process.resident_bytes.unwrap() > 1 << 20);
        assert!(process.cpu_seconds.unwrap() > 0.0);
        assert!(process.open_files.unwrap() >= 3 && process.threads.unwrap() >= 1);
    }

    #[test]
    fn a_field_of_the_status_is_found_by_its_whole_name() {
        assert_eq!(field("VmRSSx:\t1 kB\nVmRSS:\t  52 kB\n", "VmRSS:"), Some(52));
        assert_eq!(field("VmRSS:\tmany kB\n", "VmRSS:"), None);
    }
}
