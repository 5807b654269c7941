//! chronik's end-to-end tests: what the suites under `tests/` share.
//!
//! Reading order: [`paths`] and [`lock`] (where things are, which test may use them), [`process`] (children
//! that never outlive their test), [`broker`] (a real `chronik-server`), [`reference`] (Apache Kafka, the
//! yardstick), [`subject`] (either of them), [`secured`] (clusters with TLS, logins and ACLs), [`toolchain`] and [`program`] (third-party clients), [`wire`],
//! [`records`] and [`topics`] (a small client of our own, for what no client library would send),
//! [`loopdisk`] (a small file system to fill), [`stalls`] (whether the machine stood still), [`sim`] (a whole
//! node in one thread, on one seed).
//!
//! Invariants: everything listens on loopback, on ports found free; all files are under the target directory
//! or `.clients/`; a test that ends, well or not, leaves no process behind; a broker whose log holds a panic
//! fails its test.
#![allow(
    clippy::missing_panics_doc,
    clippy::print_stderr,
    reason = "a helper that fails ends its test, and says why"
)]

pub mod acls;
pub mod bench_run;
pub mod broker;
pub mod cgroup;
pub mod chaos;
pub mod cluster;
pub mod compare;
pub mod documents;
pub mod fuzz_bodies;
pub mod fuzz_inputs;
mod fuzz_security;
pub mod groups;
pub mod history;
pub mod http;
pub mod lock;
pub mod loopdisk;
pub mod paths;
pub mod process;
pub mod program;
pub mod proxy;
pub mod records;
pub mod reference;
pub mod secured;
pub mod sim;
pub mod stalls;
pub mod stored;
pub mod subject;
pub mod toolchain;
pub mod topics;
pub mod transactions;
pub mod wire;
pub mod workload;

/// Prints a figure or a note of a test; `cargo test` shows it with `--nocapture` and when the test fails.
pub fn report(text: &str) {
    eprintln!("{text}");
}

/// The number that a variable of the tests holds, if it is set.
#[must_use]
pub fn number<T: std::str::FromStr>(variable: &str) -> Option<T> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is to be a number, not '{text}'")))
}

/// What a panic says.
#[must_use]
pub fn panic_text(payload: &dyn std::any::Any) -> &str {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("a panic")
}
