//! Searches for the highest rate that meets a latency limit. Pure.

/// The rate of the first run, and the range of the search, in records per second.
const FIRST_RATE: u32 = 20_000;
const RATES: std::ops::RangeInclusive<u32> = 1_250..=1_280_000;

/// Number of bisections. The result is then within a quarter of the true limit.
const BISECTIONS: usize = 2;

/// Returns the highest rate that `passes`, or 0 if none does. A rate fails only if it fails twice, because a
/// single pause of the machine would otherwise end the search.
pub(super) fn highest_rate(mut passes: impl FnMut(u32) -> bool) -> u32 {
    let (mut passed, mut failed) = (None, None);
    let (mut rate, mut bisections) = (FIRST_RATE, 0);
    while RATES.contains(&rate) && bisections <= BISECTIONS {
        match (0..2).any(|_| passes(rate)) {
            true => passed = Some(rate),
            false => failed = Some(rate),
        }
        rate = match (passed, failed) {
            (Some(passed), Some(failed)) => {
                bisections += 1;
                u32::midpoint(passed, failed)
            }
            (Some(_), None) => rate * 2,
            (None, _) => rate / 2,
        };
    }
    passed.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_limit_within_a_quarter_although_every_second_run_fails() {
        for limit in [1_250, 3_000, 19_999, 20_000, 77_000, 900_000] {
            let mut is_disturbed = false;
            let found = highest_rate(|rate| {
                is_disturbed = !is_disturbed;
                rate <= limit && !is_disturbed
            });
            assert!(found <= limit && limit < found + found / 4, "{found} for {limit}");
        }
        assert_eq!(highest_rate(|_| false), 0);
        assert_eq!(highest_rate(|_| true), *RATES.end());
    }
}
