//! Decides how much of a response a connection sends before the shard's other tasks may run. The state is per shard.
//!
//! A produce request takes several loop iterations, and waits for one step of each large fetch response in every one.
//! Small steps cost consumers a tenth of their throughput, so they apply only while the shard handles writes.

use std::cell::Cell;

/// The step while the shard handles writes.
pub(super) const SMALL_STEP_BYTES: usize = 256 << 10;
/// The step at other times: Linux's default limit on a socket's send buffer.
pub(super) const LARGE_STEP_BYTES: usize = 4 << 20;
/// Time after a write during which the steps stay small.
const SMALL_STEPS_MS: u64 = 100;

thread_local! {
    static SMALL_STEPS_UNTIL_MS: Cell<u64> = const { Cell::new(0) };
}

/// Makes the calling shard send responses in small steps for a short time after the monotonic time `now_ms`.
/// Connections do this for their own pipelined requests. Call it for writes from other shards and nodes.
pub fn prioritize_writes(now_ms: u64) {
    SMALL_STEPS_UNTIL_MS.set(SMALL_STEPS_UNTIL_MS.get().max(now_ms + SMALL_STEPS_MS));
}

/// Returns the size of the next step.
pub(super) fn step_bytes(now_ms: u64) -> usize {
    if now_ms < SMALL_STEPS_UNTIL_MS.get() { SMALL_STEP_BYTES } else { LARGE_STEP_BYTES }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_small_only_after_a_recent_write_on_the_same_shard() {
        assert_eq!(step_bytes(5_000), LARGE_STEP_BYTES);
        prioritize_writes(5_000);
        prioritize_writes(4_000);
        assert_eq!(step_bytes(4_999 + SMALL_STEPS_MS), SMALL_STEP_BYTES);
        assert_eq!(step_bytes(5_000 + SMALL_STEPS_MS), LARGE_STEP_BYTES);
        assert_eq!(std::thread::spawn(|| step_bytes(5_000)).join().unwrap(), LARGE_STEP_BYTES);
    }
}
