//! Maps values to drawing coordinates and chooses axis ticks. Pure arithmetic.
//!
//! Invariants: a scale's domain is never empty. Coordinates are within the scale's range for any value. Ticks
//! are ascending and within the domain.

use crate::report::format::format_trimmed;

/// Smallest measurable latency (one microsecond), in milliseconds. Lower bound of logarithmic axes.
const LATENCY_MS_MIN: f64 = 0.001;
/// Range of the powers of ten that latencies can span.
const EXPONENTS: std::ops::RangeInclusive<i32> = -3..=9;
/// Tick spacings of a time axis in seconds, chosen to be round amounts of clock time.
const TIME_STEPS_SECONDS: [f64; 21] = [
    0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0, 60.0, 120.0, 300.0, 600.0, 900.0, 1800.0, 3600.0, 7200.0,
    14_400.0, 21_600.0, 43_200.0, 86_400.0,
];
/// Maximum run length that is labelled in seconds.
const SECONDS_SHOWN_MAX: f64 = 180.0;
/// Maximum run length that is labelled in minutes and seconds.
const MINUTES_SHOWN_MAX: f64 = 10_800.0;

/// A linear or logarithmic mapping from values to coordinates.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    domain_min: f64,
    domain_max: f64,
    range_start: f64,
    range_end: f64,
    logarithmic: bool,
}

impl Scale {
    /// Creates a linear scale.
    pub fn linear((first, last): (f64, f64), (start, end): (f64, f64)) -> Self {
        let last = if last > first { last } else { first + 1.0 };
        Self { domain_min: first, domain_max: last, range_start: start, range_end: end, logarithmic: false }
    }

    /// Creates a logarithmic scale. Its domain is positive.
    pub fn logarithmic((first, last): (f64, f64), (start, end): (f64, f64)) -> Self {
        let first = first.max(LATENCY_MS_MIN);
        let last = if last > first { last } else { first * 10.0 };
        Self { domain_min: first, domain_max: last, range_start: start, range_end: end, logarithmic: true }
    }

    /// Returns the coordinate of a value.
    pub fn coordinate(&self, value: f64) -> f64 {
        let fraction = match self.logarithmic {
            false => (value - self.domain_min) / (self.domain_max - self.domain_min),
            true => {
                (value.max(self.domain_min) / self.domain_min).ln() / (self.domain_max / self.domain_min).ln()
            }
        };
        self.range_start + fraction.clamp(0.0, 1.0) * (self.range_end - self.range_start)
    }
}

/// Returns about five ticks from zero to at least `max_value`. The last tick is the end of the axis.
pub fn ticks_from_zero(max_value: f64) -> Vec<f64> {
    let max_value = if max_value > 0.0 && max_value.is_finite() { max_value } else { 1.0 };
    let step = round_step(max_value / 5.0);
    let count = (max_value / step - 1e-9).ceil() as u32;
    (0..=count).map(|number| f64::from(number) * step).collect()
}

/// Rounds `step` up to 1, 2, 2.5 or 5 times a power of ten.
fn round_step(step: f64) -> f64 {
    let power = 10_f64.powi(step.log10().floor() as i32);
    let multiples = [1.0, 2.0, 2.5, 5.0].map(|multiple| multiple * power);
    multiples.into_iter().find(|round| *round >= step * (1.0 - 1e-9)).unwrap_or(power * 10.0)
}

/// Returns the ends of a logarithmic axis for values from `min_value` to `max_value`. Each end is 1, 2 or 5 times
/// a power of ten, and they are at least a factor of five apart.
pub fn logarithmic_domain(min_value: f64, max_value: f64) -> (f64, f64) {
    let marks = marks(&[1.0, 2.0, 5.0]);
    let min_value = min_value.max(LATENCY_MS_MIN);
    let below = marks.iter().rposition(|mark| *mark <= min_value).unwrap_or(0);
    let above = marks.iter().position(|mark| *mark >= max_value).unwrap_or(marks.len() - 1);
    let above = above.max(below + 2).min(marks.len() - 1);
    (marks[below.min(above - 2)], marks[above])
}

/// Returns the ticks of a logarithmic axis: the powers of ten, and on a short axis also their multiples by 2
/// and 5.
pub fn logarithmic_ticks((first, last): (f64, f64)) -> Vec<f64> {
    let multiples: &[f64] = if last / first > 1_001.0 { &[1.0] } else { &[1.0, 2.0, 5.0] };
    let mut ticks = marks(multiples);
    ticks.retain(|mark| (first..=last).contains(mark));
    ticks
}

fn marks(multiples: &[f64]) -> Vec<f64> {
    let multiples_of = |power: f64| multiples.iter().map(move |multiple| multiple * power);
    // Round by formatting and parsing, because the computed value of 10^-3 differs from the literal 0.001.
    EXPONENTS.flat_map(|exponent| multiples_of(10_f64.powi(exponent))).map(round_to_decimal).collect()
}

fn round_to_decimal(number: f64) -> f64 {
    format_trimmed(number).parse().unwrap_or(number)
}

/// Returns the ticks of a time axis: at most ten, except for very long runs.
pub fn time_ticks(first: f64, last: f64) -> Vec<f64> {
    let min_step = (last - first) / 10.0;
    let seconds_per_day = 86_400.0;
    let step = TIME_STEPS_SECONDS.into_iter().find(|step| *step >= min_step);
    let step = step.unwrap_or_else(|| (min_step / seconds_per_day).ceil() * seconds_per_day);
    let from = (first / step - 1e-9).ceil() as i64;
    let to = (last / step + 1e-9).floor() as i64;
    (from..=to).map(|number| number as f64 * step).collect()
}

/// Formats an instant of a run that is `length_seconds` long.
pub fn time_label(seconds: f64, length_seconds: f64) -> String {
    let sign = if seconds < 0.0 { "−" } else { "" };
    let magnitude_seconds = seconds.abs();
    let whole = magnitude_seconds.round() as u64;
    match length_seconds {
        length if length <= SECONDS_SHOWN_MAX => {
            format!("{sign}{}", format_trimmed((magnitude_seconds * 10.0).round() / 10.0))
        }
        length if length <= MINUTES_SHOWN_MAX => format!("{sign}{}:{:02}", whole / 60, whole % 60),
        _ => format!("{sign}{}:{:02}", whole / 3600, whole / 60 % 60),
    }
}

/// Returns the unit of [`time_label`].
pub fn time_unit(length_seconds: f64) -> &'static str {
    match length_seconds {
        length if length <= SECONDS_SHOWN_MAX => "s",
        length if length <= MINUTES_SHOWN_MAX => "min:s",
        _ => "h:min",
    }
}

/// Returns the position of a percentile as its number of nines: 90 % is 1 and 99 % is 2. The 100th percentile
/// would have infinitely many nines, so it is placed at log10(`count`).
pub fn nines(percentile: f64, count: u64) -> f64 {
    let fraction_above = (1.0 - percentile / 100.0).max(1.0 / count.max(1) as f64);
    -fraction_above.log10()
}

/// Returns the label of the percentile with this number of nines: `90 %`, `99 %`, `99.9 %`.
pub fn nines_label(nines: usize) -> String {
    match nines {
        0 => "0 %".to_owned(),
        1 => "90 %".to_owned(),
        2 => "99 %".to_owned(),
        _ => format!("99.{} %", "9".repeat(nines - 2)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_values_to_coordinates() {
        let linear = Scale::linear((0.0, 10.0), (100.0, 200.0));
        assert_eq!([0.0, 5.0, 10.0].map(|value| linear.coordinate(value)), [100.0, 150.0, 200.0]);
        // On a vertical axis, coordinates decrease as values increase.
        let logarithmic = Scale::logarithmic((0.1, 10.0), (200.0, 0.0));
        assert!((logarithmic.coordinate(1.0) - 100.0).abs() < 1e-9);
        assert_eq!([0.1, 10.0].map(|value| logarithmic.coordinate(value)), [200.0, 0.0]);
    }

    #[test]
    fn values_outside_the_domain_are_clamped() {
        let linear = Scale::linear((0.0, 10.0), (0.0, 100.0));
        assert_eq!([-5.0, 20.0].map(|value| linear.coordinate(value)), [0.0, 100.0]);
        let logarithmic = Scale::logarithmic((0.1, 10.0), (0.0, 100.0));
        assert_eq!([0.0, -1.0, 1e9].map(|value| logarithmic.coordinate(value)), [0.0, 0.0, 100.0]);
    }

    #[test]
    fn no_domain_is_empty() {
        assert!(Scale::linear((3.0, 3.0), (0.0, 1.0)).coordinate(3.0).is_finite());
        assert!(Scale::logarithmic((0.0, 0.0), (0.0, 1.0)).coordinate(0.0).is_finite());
    }

    #[test]
    fn ticks_from_zero_are_round_and_reach_the_maximum() {
        assert_eq!(ticks_from_zero(10.0), [0.0, 2.0, 4.0, 6.0, 8.0, 10.0]);
        assert_eq!(ticks_from_zero(199_482.0), [0.0, 50_000.0, 100_000.0, 150_000.0, 200_000.0]);
        assert_eq!(ticks_from_zero(0.0), ticks_from_zero(1.0));
        assert_eq!(ticks_from_zero(f64::NAN), ticks_from_zero(1.0));
        for exponent in -30..200 {
            let max_value = 1.17_f64.powi(exponent);
            let ticks = ticks_from_zero(max_value);
            assert!((3..=7).contains(&ticks.len()), "{max_value}: {ticks:?}");
            assert!(*ticks.last().unwrap() >= max_value * (1.0 - 1e-9), "{max_value}: {ticks:?}");
        }
    }

    #[test]
    fn a_logarithmic_axis_holds_its_values_between_round_ends() {
        assert_eq!(logarithmic_domain(0.6, 41.0), (0.5, 50.0));
        assert_eq!(logarithmic_domain(1.0, 1.0), (1.0, 5.0));
        assert_eq!(logarithmic_domain(0.0, 0.0), (0.001, 0.005));
        let (first, last) = logarithmic_domain(5e9, 5e9);
        assert!(first < last);
        for exponent in -33..80 {
            let min_value = 1.23_f64.powi(exponent);
            let (first, last) = logarithmic_domain(min_value, min_value * 37.0);
            assert!(first <= min_value && last >= min_value * 37.0, "{min_value}: {first} to {last}");
        }
    }

    #[test]
    fn logarithmic_ticks_are_powers_of_ten_when_there_are_many() {
        assert_eq!(logarithmic_ticks((0.5, 20.0)), [0.5, 1.0, 2.0, 5.0, 10.0, 20.0]);
        assert_eq!(logarithmic_ticks((0.002, 50.0)), [0.01, 0.1, 1.0, 10.0]);
    }

    #[test]
    fn time_ticks_are_round_clock_times() {
        assert_eq!(time_ticks(0.0, 0.45), [0.0, 0.1, 0.2, 0.1 * 3.0, 0.4]);
        assert_eq!(time_ticks(0.0, 5.0), [0.0, 0.5, 1.0, 1.5, 2.0, 2.5, 3.0, 3.5, 4.0, 4.5, 5.0]);
        assert_eq!(time_ticks(-3.0, 10.0), [-2.0, 0.0, 2.0, 4.0, 6.0, 8.0, 10.0]);
        assert_eq!(time_ticks(-5.0, 3600.0), [0.0, 600.0, 1200.0, 1800.0, 2400.0, 3000.0, 3600.0]);
        assert!(time_ticks(0.0, 3600.0 * 3600.0).len() <= 11);
    }

    #[test]
    fn times_have_a_unit_that_suits_the_run() {
        assert_eq!([time_label(7.0, 60.0), time_label(-2.5, 60.0)], ["7", "−2.5"]);
        assert_eq!([time_label(605.0, 3600.0), time_label(-5.0, 3600.0)], ["10:05", "−0:05"]);
        assert_eq!(time_label(7_260.0, 86_400.0), "2:01");
        assert_eq!([60.0, 3600.0, 86_400.0].map(time_unit), ["s", "min:s", "h:min"]);
    }

    #[test]
    fn percentiles_are_counted_in_nines() {
        let close = |nines: f64, expected: f64| assert!((nines - expected).abs() < 1e-6, "{nines}");
        close(nines(0.0, 1_000_000), 0.0);
        close(nines(90.0, 1_000_000), 1.0);
        close(nines(99.99, 1_000_000), 4.0);
        close(nines(100.0, 1_000_000), 6.0);
        close(nines(100.0, 0), 0.0);
        let labels = [0, 1, 2, 3, 5].map(nines_label);
        assert_eq!(labels, ["0 %", "90 %", "99 %", "99.9 %", "99.999 %"]);
    }
}
