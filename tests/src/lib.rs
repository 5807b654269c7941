//! Shared code of chronik's end-to-end test suites under `tests/`.
//!
//! Suggested reading order:
//!
//! - [`paths`] and [`lock`]: file locations, and locks between tests
//! - [`process`]: child processes that never outlive their test
//! - [`broker`]: a real `chronik-server`
//! - [`reference`]: Apache Kafka, the reference implementation
//! - [`subject`]: the broker under test, which is chronik or Apache Kafka
//! - [`secured`]: clusters with TLS, authentication and ACLs
//! - [`toolchain`] and [`program`]: third-party clients
//! - [`wire`], [`records`] and [`topics`]: a minimal test client, for requests that no client library would
//!   send
//! - [`loopdisk`]: a small file system that tests can fill
//! - [`container`] and [`kubernetes`]: containers in runc, and a Kubernetes control plane
//! - [`stalls`]: detection of machine stalls
//!
//! Invariants:
//!
//! - Every listener binds to a free loopback port, or is in a network namespace of its test.
//! - All files are under the target directory or `.clients/`.
//! - A test leaves no process behind, whether it passes or fails.
//! - A panic in a broker's server log fails the test.
#![allow(
    clippy::missing_panics_doc,
    clippy::print_stderr,
    reason = "a test helper reports a failure by panicking or printing"
)]

pub mod acls;
mod admission;
pub mod bench_run;
pub mod broker;
pub mod cgroup;
pub mod chaos;
pub mod cluster;
pub mod compare;
pub mod container;
pub mod documents;
pub mod fuzz_bodies;
pub mod fuzz_inputs;
mod fuzz_registry;
mod fuzz_security;
mod fuzz_tiered;
pub mod groups;
pub mod history;
mod host;
pub mod http;
pub mod kubernetes;
pub mod lock;
pub mod loopdisk;
pub mod paths;
pub mod process;
pub mod program;
pub mod proxy;
pub mod records;
pub mod reference;
pub mod secured;
pub mod stalls;
pub mod store;
pub mod stored;
pub mod subject;
mod summary;
pub mod toolchain;
pub mod topics;
pub mod transactions;
pub mod web;
pub mod wire;
pub mod workload;

/// Prints a measurement or a note. `cargo test` shows it with `--nocapture` or when the test fails.
pub fn report(text: &str) {
    eprintln!("{text}");
}

/// Parses an environment variable as a number. Returns `None` if the variable is not set.
#[must_use]
pub fn env_number<T: std::str::FromStr>(variable: &str) -> Option<T> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not '{text}'")))
}

/// Returns the seed from which the tests choose their inputs and faults. It derives from the commit, unless
/// `CHRONIK_TEST_SEED` is set.
#[must_use]
pub fn seed() -> u64 {
    env_number("CHRONIK_TEST_SEED").unwrap_or_else(|| {
        let mut git = std::process::Command::new("git");
        let output = git.args(["rev-parse", "HEAD"]).current_dir(env!("CARGO_MANIFEST_DIR")).output();
        let commit =
            output.map_or_else(|_| String::new(), |output| String::from_utf8_lossy(&output.stdout).into());
        // A copy of the source without its history has no commit.
        commit.get(..12).and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(1)
    })
}

/// Returns the message of a panic payload.
#[must_use]
pub fn panic_text(payload: &dyn std::any::Any) -> &str {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("a panic")
}

/// Returns the position of `needle`. The C library does the search, which is fast in an unoptimised build too.
#[must_use]
pub fn find_bytes(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    // SAFETY: both pointers are valid for their lengths, and the result is not dereferenced.
    let found = unsafe {
        libc::memmem(haystack.as_ptr().cast(), haystack.len(), needle.as_ptr().cast(), needle.len())
    };
    (!found.is_null()).then(|| found.addr() - haystack.as_ptr().addr())
}
