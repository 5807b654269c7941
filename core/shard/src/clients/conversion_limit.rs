//! Limits how many batches the whole node converts at once. Each conversion holds its batch decompressed and the tables of
//! its encoder, and no shard's budget knows their size. Used only by helper threads.
//!
//! Invariant: a waiting thread holds no permit. A shard has one validation job, so its other helper thread stays free.

use std::sync::{Condvar, Mutex, PoisonError};

static FREE_COUNT: Mutex<usize> = Mutex::new(usize::MAX / 2);
static FREED: Condvar = Condvar::new();

/// Sets the limit. Called once, before the shards start. Internal.
#[doc(hidden)]
pub fn limit_conversions(count: usize) {
    *FREE_COUNT.lock().unwrap_or_else(PoisonError::into_inner) = count;
}

/// Allows one conversion, until it is dropped.
pub(super) struct ConversionPermit(());

impl ConversionPermit {
    /// Blocks until a conversion may start.
    pub(super) fn wait() -> Self {
        let free_count = FREE_COUNT.lock().unwrap_or_else(PoisonError::into_inner);
        *FREED.wait_while(free_count, |count| *count == 0).unwrap_or_else(PoisonError::into_inner) -= 1;
        Self(())
    }
}

impl Drop for ConversionPermit {
    fn drop(&mut self) {
        *FREE_COUNT.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        FREED.notify_one();
    }
}
