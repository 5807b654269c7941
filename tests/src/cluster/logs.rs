//! Checks for lines that must never appear in a server log, whatever faults the cluster suffers.
//!
//! A panic and "Cannot propose" (field report 003) are never expected. An ERROR line is also a defect:
//! routine events, such as losing a peer, a leadership or a client, are logged at WARN or below. A test that
//! provokes a real error, such as a corrupt file, declares it with [`super::Cluster::allow_in_log`].

/// Text that is always forbidden. No test can declare it as expected.
const FORBIDDEN: [&str; 4] = ["panicked at", "Cannot propose", "cannot propose", "stack backtrace"];

/// Returns the first forbidden line. `expected` holds substrings of the errors that the test provoked.
#[must_use]
pub fn first_bad_line<'a>(log: &'a str, expected: &[String]) -> Option<&'a str> {
    log.lines().find(|line| {
        let forbidden = FORBIDDEN.iter().any(|text| line.contains(text));
        let error = is_error(line) && !expected.iter().any(|text| line.contains(text.as_str()));
        forbidden || error
    })
}

/// Returns whether a server log line has the level ERROR. The line format is "TIME LEVEL target: message".
fn is_error(line: &str) -> bool {
    line.split_whitespace().nth(1) == Some("ERROR")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_and_panics_are_found_and_expected_errors_are_not() {
        let error = "2026-11-21T11:00:00Z ERROR chronik: a disk is damaged";
        let info = "2026-11-21T11:00:00Z INFO chronik: an ERROR was repaired";
        assert_eq!(first_bad_line(&format!("{info}\n{error}"), &[]), Some(error));
        assert_eq!(first_bad_line(error, &["damaged".into()]), None);
        let panic = "thread 'main' panicked at core/src/lib.rs";
        assert_eq!(first_bad_line(panic, &["panicked".into()]), Some(panic));
    }
}
