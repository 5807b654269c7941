//! Adapts the amount of work per shard step to the measured duration of steps. Does no I/O.
//!
//! A step "visits" each Raft group that has work to do. Visiting a thousand Raft groups takes a few
//! milliseconds on a machine with idle cores, but more than a second in a debug build that gets a tenth of a
//! core. That is longer than other nodes wait for a keepalive. The runtime therefore measures each step. A
//! step that takes too long is followed by shorter ones, so that peer connections and clients are served in
//! between.

/// Target maximum duration of a step: a fraction of the keepalive interval of peer connections.
const STEP_TARGET_MS: u64 = 20;

/// Upper bound of the limit on Raft group visits per step.
const VISITS_MAX: usize = 1024;

/// Lower bound of the limit on Raft group visits per step.
const VISITS_MIN: usize = 32;

/// The current limit on Raft group visits per step for one shard.
#[derive(Debug)]
pub struct StepBudget {
    visits_max: usize,
}

impl Default for StepBudget {
    fn default() -> Self {
        Self { visits_max: VISITS_MAX }
    }
}

impl StepBudget {
    /// Returns how many Raft groups the next step may visit, given the last step's visits and duration.
    pub fn adjust(&mut self, visits: usize, took_ms: u64) -> usize {
        if took_ms > STEP_TARGET_MS && visits >= VISITS_MIN {
            self.visits_max = (visits.min(self.visits_max) / 2).max(VISITS_MIN);
        } else if took_ms <= STEP_TARGET_MS / 2 && visits >= self.visits_max {
            self.visits_max = (self.visits_max * 2).min(VISITS_MAX);
        }
        self.visits_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_steps_lower_the_limit_until_steps_are_short_enough() {
        let mut budget = StepBudget::default();
        let mut visits = 600;
        // A visit takes 0.2 ms.
        for _ in 0..10 {
            visits = budget.adjust(visits, visits as u64 / 5);
        }
        assert_eq!(visits, 75);
    }

    #[test]
    fn short_full_steps_raise_the_limit() {
        let mut budget = StepBudget { visits_max: VISITS_MIN };
        assert_eq!(
            budget.adjust(10, 0),
            VISITS_MIN,
            "a step that stays below the visit limit must not raise the limit"
        );
        assert_eq!(budget.adjust(VISITS_MIN, 1), 2 * VISITS_MIN);
        (0..10).for_each(|_| {
            budget.adjust(VISITS_MAX, 1);
        });
        assert_eq!(budget.visits_max, VISITS_MAX);
    }

    #[test]
    fn long_step_with_few_visits_keeps_the_limit() {
        assert_eq!(StepBudget::default().adjust(3, 1_000), VISITS_MAX);
    }
}
