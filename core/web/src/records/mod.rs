//! Reads records for the console. It joins no group and commits nothing.
//!
//! `fetch.rs` gets batches from a partition's leader, `scan.rs` finds the matching records in them, `search.rs`
//! decides what to read next, and `view.rs` shows a record. This file limits how many searches run at once.

pub(super) mod fetch;
pub(super) mod scan;
pub(super) mod search;
#[cfg(test)]
mod tests;
pub(super) mod view;

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::page_request::PageError;

/// Maximum number of searches that a node runs at once.
const SEARCHES_MAX: usize = 2;
/// Maximum time that a search waits for its turn.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The searches of a node.
#[derive(Default)]
pub(super) struct SearchLimiter {
    running_count: Mutex<usize>,
    search_ended: Condvar,
}

/// The permission to run one search.
pub(super) struct Permit<'a>(&'a SearchLimiter);

impl SearchLimiter {
    /// Waits briefly until a search may start.
    pub(super) fn acquire_permit(&self) -> Result<Permit<'_>, PageError> {
        let running = self.running_count.lock().unwrap_or_else(PoisonError::into_inner);
        let wait_result =
            self.search_ended.wait_timeout_while(running, WAIT_MAX, |running| *running >= SEARCHES_MAX);
        let (mut running, _) = wait_result.unwrap_or_else(PoisonError::into_inner);
        if *running >= SEARCHES_MAX {
            return Err(PageError::new(
                429,
                "This node is busy with two other searches. Try again in a few seconds.",
            ));
        }
        *running += 1;
        Ok(Permit(self))
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        *self.0.running_count.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        self.0.search_ended.notify_one();
    }
}
