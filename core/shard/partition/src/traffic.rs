//! Estimates the recent byte rates of a partition, so that the console can list the busiest ones, and counts its load for
//! the balancer. Pure.

/// Length of a counting window. The estimate covers the current window and the previous one.
const WINDOW_MS: u64 = 4_096;

/// The number of bytes that take about as much CPU time as one more batch or fetch of a partition.
const REQUEST_WEIGHT_BYTES: u64 = 8 << 10;

/// The bytes of one direction of a partition's client traffic.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    window: u64,
    current: u64,
    previous: u64,
    /// The weighted bytes since the last load report.
    pub(crate) unreported: u64,
}

impl Traffic {
    /// Counts `bytes` at the monotonic time `now_ms`.
    pub fn add(&mut self, bytes: usize, now_ms: u64) {
        *self = self.advanced_to(now_ms);
        self.current += bytes as u64;
        self.unreported += bytes as u64 + REQUEST_WEIGHT_BYTES;
    }

    /// Takes back `bytes` that were just counted. Internal.
    #[doc(hidden)]
    pub fn refund(&mut self, bytes: u64) {
        self.current = self.current.saturating_sub(bytes);
        self.unreported = self.unreported.saturating_sub(bytes);
    }

    /// Returns the average bytes per second over the last four to eight seconds.
    #[must_use]
    pub fn per_second(self, now_ms: u64) -> u64 {
        let Self { current, previous, .. } = self.advanced_to(now_ms);
        (current + previous) * 1_000 / (WINDOW_MS + now_ms % WINDOW_MS)
    }

    fn advanced_to(self, now_ms: u64) -> Self {
        let window = now_ms / WINDOW_MS;
        match window.wrapping_sub(self.window) {
            0 => self,
            1 => Self { window, current: 0, previous: self.current, ..self },
            _ => Self { window, current: 0, previous: 0, ..self },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_rate_is_measured_and_an_old_one_forgotten() {
        let mut traffic = Traffic::default();
        for now_ms in 0..20_000 {
            traffic.add(50, now_ms);
            let rate = traffic.per_second(now_ms);
            assert!(now_ms < WINDOW_MS || rate.abs_diff(50_000) < 20, "{rate} at {now_ms}");
        }
        assert_eq!(traffic.per_second(20_000 + 2 * WINDOW_MS), 0);
    }
}
