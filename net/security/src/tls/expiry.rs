//! The warning that a certificate expires soon. Pure.

/// Seconds per day.
pub const DAY_S: i64 = 24 * 60 * 60;

/// A certificate that expires within this many seconds causes a warning. The period is long enough for an
/// operator who is away for a week.
const WARNING_PERIOD_S: i64 = 14 * DAY_S;

/// Returns the warning for a certificate with this expiry time, or `None` if it does not expire soon.
#[must_use]
pub fn warning(location: &str, expires_at_s: i64, now_s: i64) -> Option<String> {
    let left_s = expires_at_s.saturating_sub(now_s);
    let status = match left_s {
        ..=0 => "has expired and is rejected".to_owned(),
        1..DAY_S => "expires within a day".to_owned(),
        DAY_S..WARNING_PERIOD_S => format!("expires in {} days", left_s / DAY_S),
        _ => return None,
    };
    Some(format!(
        "the certificate for {location} {status}; replace its files, which are reloaded without a restart"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_from_two_weeks_before_expiry_onwards() {
        let warning_for = |left_s| warning("links", 1_000 + left_s, 1_000);
        assert_eq!(warning_for(WARNING_PERIOD_S), None);
        let text = warning_for(WARNING_PERIOD_S - 1).unwrap();
        assert!(
            text.starts_with("the certificate for links expires in 13 days; replace its files"),
            "{text}"
        );
        assert!(warning_for(DAY_S - 1).unwrap().contains("expires within a day"));
        assert!(
            warning_for(0).unwrap().contains("has expired")
                && warning_for(-DAY_S).unwrap().contains("has expired")
        );
    }
}
