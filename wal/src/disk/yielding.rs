//! Lets a helper thread yield its core to waiting threads in the middle of a long write.
//!
//! Write-behind uses about 0.7 ms of CPU per MiB. Linux lets a thread finish its time slice, so without a
//! yield, a shard or a client that wakes on the same core would wait that long. Each thread has its own yield
//! state.
//!
//! Invariant: a thread spends at most half of its time in yields, so a busy core cannot starve write-behind.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Shortest time between two yields.
const YIELD_INTERVAL_MIN: Duration = Duration::from_micros(20);

/// Number of bytes copied between opportunities to yield the core.
const COPY_STEP_BYTES: usize = 64 << 10;

thread_local! {
    static NEXT_YIELD: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Yields the core, unless the time since the previous yield is shorter than that yield's duration.
pub(super) fn yield_core() {
    yield_if_due(Instant::now, std::thread::yield_now);
}

/// Copies bytes, and offers the core to other threads whenever the destination crosses a step.
pub(crate) fn copy_and_yield(mut to: &mut [u8], mut from: &[u8]) {
    loop {
        let step_bytes = COPY_STEP_BYTES - to.as_ptr().addr() % COPY_STEP_BYTES;
        if from.len() < step_bytes {
            return to.copy_from_slice(from);
        }
        let (step, rest) = to.split_at_mut(step_bytes);
        step.copy_from_slice(&from[..step_bytes]);
        (to, from) = (rest, &from[step_bytes..]);
        yield_core();
    }
}

fn yield_if_due(now: impl Fn() -> Instant, yield_now: impl FnOnce()) {
    let before = now();
    if NEXT_YIELD.get().is_some_and(|next| before < next) {
        return;
    }
    yield_now();
    let after = now();
    NEXT_YIELD.set(Some(after + (after - before).max(YIELD_INTERVAL_MIN)));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 1,000 steps of 30 µs with yields that take `yield_time`. Returns the number of yields.
    fn yields_in_30_ms(yield_time: Duration) -> u32 {
        NEXT_YIELD.set(None);
        let clock = Cell::new(Instant::now());
        let mut yields = 0;
        for _ in 0..1_000 {
            clock.set(clock.get() + Duration::from_micros(30));
            let yield_now = || {
                yields += 1;
                clock.set(clock.get() + yield_time);
            };
            yield_if_due(|| clock.get(), yield_now);
        }
        yields
    }

    #[test]
    fn yields_after_every_step_on_an_idle_core() {
        assert_eq!(yields_in_30_ms(Duration::from_micros(1)), 1_000);
    }

    #[test]
    fn yields_take_at_most_half_of_the_time_on_a_busy_core() {
        assert_eq!(yields_in_30_ms(Duration::from_millis(3)), 10);
    }
}
