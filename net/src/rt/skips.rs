//! Decides whether to try a short wait that may save work. Each useless wait doubles the number of waits that are then skipped.
//! Pure, and owned by whatever waits. Internal.

/// Limit of the number of waits that are skipped after a useless one.
const SKIPS_MAX: u32 = 1_024;

/// The record of one kind of wait.
#[derive(Debug, Default)]
pub struct Skips {
    left: u32,
    next: u32,
}

impl Skips {
    /// Returns whether to wait this time.
    pub fn should_try(&mut self) -> bool {
        let is_due = self.left == 0;
        self.left = self.left.saturating_sub(1);
        is_due
    }

    /// Records the result of a wait.
    pub fn record(&mut self, was_useful: bool) {
        *self = match was_useful {
            true => Self::default(),
            false => Self { left: self.next, next: (self.next * 2).clamp(1, SKIPS_MAX) },
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn useless_waits_become_rare_until_one_is_useful() {
        let mut skips = Skips::default();
        let mut skipped_after = |was_useful| {
            skips.record(was_useful);
            (0..).take_while(|_| !skips.should_try()).count()
        };
        let counts = [false; 13].map(&mut skipped_after);
        assert_eq!(counts, [0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024, 1_024]);
        assert_eq!([true, false, false].map(skipped_after), [0, 0, 1]);
    }
}
