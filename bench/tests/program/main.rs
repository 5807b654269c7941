//! Tests that run the `chronik-bench` binary. They mostly wait, so they share one test binary and run concurrently.

mod flags;
mod modes;
mod report;
