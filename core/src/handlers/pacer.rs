//! Lets a handler yield between the rows of a response whose size depends on the cluster, not on the request.
//!
//! Each such request has its own [`Pacer`], on the connection's shard.

/// Number of rows between two pauses. A row takes well under a microsecond.
pub(crate) const ROWS_PER_STEP: usize = 1_024;

/// Counts rows, and calls `pause` after every [`ROWS_PER_STEP`] of them.
pub(crate) struct Pacer<P> {
    pause: P,
    row_count: usize,
}

impl<P: AsyncFn()> Pacer<P> {
    pub(crate) fn new(pause: P) -> Self {
        Self { pause, row_count: 0 }
    }

    pub(crate) async fn count_row(&mut self) {
        self.row_count += 1;
        if self.row_count.is_multiple_of(ROWS_PER_STEP) {
            (self.pause)().await;
        }
    }
}
