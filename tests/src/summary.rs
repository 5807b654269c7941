//! What the gate prints after the tests: the duration of each test with real processes, and the tests that were skipped.
//!
//! The tests append to the files that `CHRONIK_TEST_TIMES` and `CHRONIK_TEST_SKIPS` name. A missing line fails no test.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

fn append(variable: &str, line: impl FnOnce(&str) -> String) {
    let Some(path) = std::env::var_os(variable) else { return };
    let line = line(std::thread::current().name().unwrap_or("?"));
    _ = File::options()
        .create(true)
        .append(true)
        .open(path)
        .and_then(|mut file| file.write_all(line.as_bytes()));
}

/// Records the duration of the current test.
pub(crate) fn record_time(duration: Duration) {
    append("CHRONIK_TEST_TIMES", |test| format!("{:5} s  {test}\n", duration.as_secs()));
}

/// Records that the current test leaves out its checks, or some of them.
pub(crate) fn record_skip(reason: &str) {
    eprintln!("skipped: {reason}");
    append("CHRONIK_TEST_SKIPS", |test| format!("{test}: {reason}\n"));
}
