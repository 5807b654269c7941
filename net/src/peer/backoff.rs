//! Reconnect backoff for peer connections. Pure: randomness is passed in.

/// Bounds of the backoff delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackoffConfig {
    /// Delay after the first failure.
    pub min_ms: u64,
    /// Maximum delay, reached after repeated failures.
    pub max_ms: u64,
}

impl Default for BackoffConfig {
    fn default() -> Self {
        // A node that comes back is noticed within half a second, and a dead node costs two connection
        // attempts per second.
        Self { min_ms: 20, max_ms: 500 }
    }
}

/// Exponential backoff that doubles after each failure. Jitter keeps disconnected nodes from retrying in
/// lockstep.
#[derive(Clone, Debug)]
pub struct Backoff {
    config: BackoffConfig,
    next_backoff_ms: u64,
}

impl Backoff {
    /// Creates a backoff with no failures recorded.
    #[must_use]
    pub fn new(config: BackoffConfig) -> Self {
        Self { config, next_backoff_ms: config.min_ms }
    }

    /// Records a failed attempt. Returns the delay in milliseconds, between half of the current backoff and
    /// all of it.
    pub fn next_delay_ms(&mut self, random: u64) -> u64 {
        let backoff_ms = self.next_backoff_ms.clamp(1, self.config.max_ms.max(1));
        self.next_backoff_ms = backoff_ms.saturating_mul(2);
        let jitter_max_ms = backoff_ms / 2;
        backoff_ms - random % (jitter_max_ms + 1)
    }

    /// Resets the delay after a connection has stayed up.
    pub fn reset(&mut self) {
        self.next_backoff_ms = self.config.min_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_up_to_the_maximum_with_jitter_in_the_upper_half() {
        let mut backoff = Backoff::new(BackoffConfig { min_ms: 20, max_ms: 500 });
        let delays_ms: Vec<u64> = (0..7).map(|_| backoff.next_delay_ms(0)).collect();
        assert_eq!(delays_ms, [20, 40, 80, 160, 320, 500, 500]);
        for random in [0, 1, 249, 250, 251, u64::MAX] {
            assert!((250..=500).contains(&backoff.next_delay_ms(random)));
        }
        assert_ne!(backoff.next_delay_ms(3), backoff.next_delay_ms(77));
        backoff.reset();
        assert_eq!(backoff.next_delay_ms(10), 10);
    }

    #[test]
    fn zero_bounds_still_give_a_delay() {
        let mut backoff = Backoff::new(BackoffConfig { min_ms: 0, max_ms: 0 });
        assert_eq!(backoff.next_delay_ms(u64::MAX), 1);
    }
}
