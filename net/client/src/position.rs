//! Parses a position in a partition: `beginning`, `end`, an offset, `-5`, a time, or an age.

use std::str::FromStr;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

/// A position, applied to each partition of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The earliest retained record.
    Beginning,
    /// After the last record.
    End,
    /// An offset.
    Offset(i64),
    /// N records before the end.
    Last(i64),
    /// The first record with this timestamp (Unix ms) or a later one.
    Time(i64),
}

impl FromStr for OffsetSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text, &TimeZone::system())
    }
}

impl OffsetSpec {
    /// Parses a position. A time without a zone is in UTC instead of the system's zone.
    pub fn parse_in_utc(text: &str) -> Result<Self, String> {
        Self::parse(text, &TimeZone::UTC)
    }

    fn parse(text: &str, zone: &TimeZone) -> Result<Self, String> {
        let text = text.trim();
        match text.to_ascii_lowercase().as_str() {
            "beginning" | "earliest" | "start" => return Ok(Self::Beginning),
            "end" | "latest" | "now" => return Ok(Self::End),
            _ => {}
        }
        if let Some(count) = text.strip_prefix('-').filter(|rest| is_number(rest)) {
            return count.parse().map(Self::Last).map_err(|_| "the record count is too large".to_owned());
        }
        if is_number(text) {
            return text.parse().map(Self::Offset).map_err(|_| "the offset is too large".to_owned());
        }
        let time = parse_time(text, Timestamp::now(), zone);
        time.map(|time| Self::Time(time.as_millisecond())).ok_or_else(|| {
            "must be beginning, end, an offset, a time (2026-01-31T12:00) or an age (10m, 2h, 1d)".to_owned()
        })
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses a time with a zone, a local time, or a duration before `now`.
fn parse_time(text: &str, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    if let Ok(time) = text.parse() {
        return Some(time);
    }
    if let Ok(time) = text.parse::<DateTime>() {
        return zone.to_timestamp(time).ok();
    }
    // A day is always 24 hours here.
    let age: SignedDuration = match text.strip_suffix('d').and_then(|days| days.parse::<u16>().ok()) {
        Some(days) => SignedDuration::from_hours(24 * i64::from(days)),
        None => text.parse().ok()?,
    };
    if age.is_negative() { now.checked_add(age) } else { now.checked_sub(age) }.ok()
}

#[doc(hidden)]
pub use crate::former::position::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_positions() {
        let position =
            |text: &str| text.parse::<OffsetSpec>().unwrap_or_else(|error| panic!("{text}: {error}"));
        assert_eq!(position("beginning"), OffsetSpec::Beginning);
        assert_eq!(position("Latest"), OffsetSpec::End);
        assert_eq!((position("0"), position("-5")), (OffsetSpec::Offset(0), OffsetSpec::Last(5)));
        assert_eq!(position("1970-01-01T00:00:01Z"), OffsetSpec::Time(1000));
        for invalid in [
            "",
            "yesterday",
            "-",
            "1x",
            "2026-13-01",
            "99999999999999999999",
            "-9223372036854775808s",
            "9223372036854775807s",
        ] {
            assert!(invalid.parse::<OffsetSpec>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn parses_zoned_local_and_relative_times() {
        let now: Timestamp = "2026-03-01T12:00:00Z".parse().unwrap();
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        for (text, expected) in [
            ("2026-02-01T10:00:00+02:00", "2026-02-01T08:00:00Z"),
            ("2026-02-01 10:00:00.5Z", "2026-02-01T10:00:00.5Z"),
            ("2026-02-01T10:00", "2026-02-01T09:00:00Z"),
            ("2026-02-01", "2026-01-31T23:00:00Z"),
            ("10m", "2026-03-01T11:50:00Z"),
            ("1h30m", "2026-03-01T10:30:00Z"),
            ("90s", "2026-03-01T11:58:30Z"),
            ("2d", "2026-02-27T12:00:00Z"),
        ] {
            assert_eq!(parse_time(text, now, &zone), Some(expected.parse().unwrap()), "{text}");
        }
    }
}
