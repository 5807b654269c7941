//! Lets a connection's requests accumulate in its socket, so that several are dispatched together
//! (core/docs/io-scheduling.md). The service asks for this after a small request that has woken many shards. Pure.
//!
//! Invariant: once the responses are sent, a pause lasts only while the client keeps sending. One that waits for its responses
//! ends the pause early, and gets ever fewer of them.

use std::time::Duration;

use crate::rt::skips::Skips;

/// A pause has at least this many steps after the responses, and at most as many before. A burst of requests spans fewer.
const STEPS: u32 = 3;

/// A longer pause has more steps. In longer ones, the five requests that a Java producer has in flight would look like a burst.
const STEP_MAX: Duration = Duration::from_micros(1_500);

/// Requests of this size together are worth dispatching, however many shards they wake.
const BYTES_MAX: u64 = 128 << 10;

/// A pause in progress.
#[derive(Debug)]
pub(super) struct Pause {
    /// The time between two checks of the socket.
    pub(super) step: Duration,
    later_steps_max: u32,
    unread_bytes: u64,
    was_waiting: bool,
    /// The number of steps that ended before the responses, and of those that ended after them with more bytes.
    waiting_steps: u32,
    later_steps: u32,
    /// The number of all steps in which bytes arrived.
    growing_steps: u32,
}

impl Pause {
    /// Begins a pause that the service has asked for, unless the connection's `skips` leave it out. The socket must be empty.
    pub(super) fn begin(duration: Duration, skips: &mut Skips) -> Option<Self> {
        let steps = (duration.as_micros().div_ceil(STEP_MAX.as_micros()) as u32).max(STEPS);
        skips.should_try().then_some(Self {
            step: duration / steps,
            later_steps_max: steps,
            unread_bytes: 0,
            was_waiting: true,
            waiting_steps: 0,
            later_steps: 0,
            growing_steps: 0,
        })
    }

    /// Records whether the pause was useful.
    pub(super) fn end(self, skips: &mut Skips) {
        skips.record(self.growing_steps >= STEPS);
    }

    /// Records the end of a step, and returns whether another follows.
    pub(super) fn continues(&mut self, unread_bytes: u64, has_requests_in_flight: bool) -> bool {
        if unread_bytes >= BYTES_MAX {
            return false;
        }
        let has_grown = unread_bytes > std::mem::replace(&mut self.unread_bytes, unread_bytes);
        let is_waiting = has_requests_in_flight && self.waiting_steps < STEPS;
        let was_waiting = std::mem::replace(&mut self.was_waiting, is_waiting);
        self.growing_steps += u32::from(has_grown);
        self.waiting_steps += u32::from(is_waiting);
        self.later_steps += u32::from(has_grown && !is_waiting);
        (has_grown || was_waiting) && self.later_steps < self.later_steps_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client, as a function from the time since a dispatch, and the time that its responses took, to the bytes sent since.
    type Client = fn(u64, u64) -> u64;

    /// Returns the share of pauses that begin, the longest one, and the mean time from the responses to the end of a pause.
    fn run(pause_ms: u64, client: Client, response_us: u64) -> (f64, u64, u64) {
        let (mut skips, mut begun, mut longest_us, mut added_us, count) =
            (Skips::default(), 0, 0, 0, 100_000);
        for _ in 0..count {
            let Some(mut pause) = Pause::begin(Duration::from_millis(pause_ms), &mut skips) else { continue };
            let step_us = pause.step.as_micros() as u64;
            let mut times_us = (1..).map(|number| number * step_us);
            let end_us = times_us
                .find(|at_us| !pause.continues(client(*at_us, response_us), *at_us < response_us))
                .unwrap();
            pause.end(&mut skips);
            (begun, longest_us) = (begun + 1, longest_us.max(end_us));
            added_us += end_us.saturating_sub(response_us);
        }
        (f64::from(begun) / count as f64, longest_us, added_us / count)
    }

    #[test]
    fn a_client_that_sends_every_millisecond_always_pauses_and_never_for_long() {
        let unlimited: Client = |at_us, _| at_us / 1_100 * 10_000;
        let five_in_flight: Client =
            |at_us, response_us| at_us.checked_sub(response_us).map_or(0, |us| (us / 1_100 + 1).min(5));
        for (pause_ms, client, response_us, longest_us) in [
            (4, unlimited, 200, 4_000),
            (4, unlimited, 3_000, 7_000),
            (4, unlimited, 1_000_000, 8_000),
            (4, five_in_flight, 2_500, 5_400),
            (6, unlimited, 200, 6_000),
            (6, unlimited, 1_000_000, 10_500),
            (6, five_in_flight, 2_500, 7_500),
            (8, five_in_flight, 1_000, 8_000),
            (20, five_in_flight, 1_000, 8_000),
        ] {
            let (share, pause_us, _) = run(pause_ms, client, response_us);
            assert!(
                share == 1.0 && pause_us <= longest_us,
                "responses after {response_us} µs: {share}, {pause_us} µs"
            );
        }
    }

    #[test]
    fn other_clients_lose_a_few_microseconds_per_request() {
        let clients: [(&str, Client); 4] = [
            ("one request in flight", |at_us, response_us| u64::from(at_us > response_us)),
            ("a window that takes 1 ms to fill", |at_us, response_us| {
                at_us.saturating_sub(response_us).min(1_000)
            }),
            ("a request every 5 ms", |at_us, _| at_us / 5_000 * 10_000),
            ("50 MB/s", |at_us, _| at_us * 50),
        ];
        for (name, client) in clients {
            for (pause_ms, response_us) in
                [100, 1_200, 3_000, 20_000].into_iter().flat_map(|us| [(4, us), (6, us)])
            {
                let (share, _, added_us) = run(pause_ms, client, response_us);
                assert!(
                    share < 0.002 && added_us <= 5,
                    "{name}, responses after {response_us} µs: {share}, {added_us} µs"
                );
            }
        }
    }
}
