//! Formats numbers, sizes and times for pages. Pure.

use std::fmt::Display;

use chronik_text::size::human_size;

/// The text of a value that is not known.
pub(super) const UNKNOWN: &str = "–";

/// Returns a whole number with commas between its thousands. Offsets are shown without them, so that they can be
/// copied.
pub(super) fn count(number: impl Display) -> String {
    let mut text = number.to_string();
    let digits = text.trim_start_matches('-').len();
    let end = text.len();
    (3..digits).step_by(3).for_each(|from_end| text.insert(end - from_end, ','));
    text
}

/// Returns a count with its noun, such as `1 partition` or `1,200 partitions`.
pub(super) fn count_with_noun(number: usize, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Formats a value that may be unknown.
pub(super) fn or_unknown<T>(value: Option<T>, format: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), format)
}

/// Returns a size in binary units.
pub(super) fn size(bytes: impl TryInto<u64>) -> String {
    or_unknown(bytes.try_into().ok(), human_size)
}

/// Returns a number with up to three significant digits, in the largest of the units that keeps it at 1 or more.
/// Each unit is 1,000 times the previous one.
pub(super) fn with_scaled_unit(mut number: f64, units: &[&str]) -> String {
    let mut unit = 0;
    while number >= 999.5 && unit + 1 < units.len() {
        (number, unit) = (number / 1e3, unit + 1);
    }
    let decimals = usize::from(number < 100.0) + usize::from(number < 10.0);
    let digits = format!("{number:.decimals$}");
    let digits = if decimals > 0 { digits.trim_end_matches('0').trim_end_matches('.') } else { &digits };
    format!("{digits}{}", units[unit])
}

pub(super) fn byte_rate(per_second: f64) -> String {
    with_scaled_unit(per_second, &[" B/s", " kB/s", " MB/s", " GB/s"])
}

pub(super) fn record_rate(per_second: f64) -> String {
    with_scaled_unit(per_second, &["/s", "k/s", "M/s"])
}

pub(super) fn latency(microseconds: f64) -> String {
    with_scaled_unit(microseconds, &[" µs", " ms", " s"])
}

/// Returns a duration in the largest unit of which it has at least two.
pub(super) fn duration(ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "h"), (60_000, "min")];
    match units.into_iter().find(|(length, _)| ms >= 2 * length) {
        Some((length, unit)) => format!("{} {unit}", count(ms / length)),
        None => with_scaled_unit(ms as f64, &[" ms", " s"]),
    }
}

/// Returns a Unix time in UTC, or the number itself if it is no plausible time.
pub(super) fn time(ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(ms) {
        Ok(time) if ms >= 0 => time.strftime("%Y-%m-%d %H:%M:%S%.3f").to_string(),
        _ if ms == -1 => UNKNOWN.to_owned(),
        _ => ms.to_string(),
    }
}

/// Returns numbers separated by commas.
pub(super) fn list(numbers: impl IntoIterator<Item = impl Display>) -> String {
    numbers.into_iter().map(|number| number.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_digits() {
        let counts = [0, 999, 1_000, -123_456, i64::MAX].map(count);
        assert_eq!(counts, ["0", "999", "1,000", "-123,456", "9,223,372,036,854,775,807"]);
        let rates = [0.0, 100.0, 999.6, 12_340.0, 2e6].map(byte_rate);
        assert_eq!(rates, ["0 B/s", "100 B/s", "1 kB/s", "12.3 kB/s", "2 MB/s"]);
        assert_eq!([40, 1_500, 600_000, 604_800_000].map(duration), ["40 ms", "1.5 s", "10 min", "7 days"]);
        assert_eq!(
            [1_500, -1, i64::MAX].map(time),
            ["1970-01-01 00:00:01.500", UNKNOWN, "9223372036854775807"]
        );
    }
}
