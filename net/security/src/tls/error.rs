//! One-line errors for certificates and keys, giving the location, the problem and the fix.

use std::fmt::Display;

/// A file or a setting that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{location}: {problem}; {remedy}")]
pub struct TlsError {
    location: String,
    problem: String,
    remedy: String,
}

impl TlsError {
    /// Creates an error. `location` is a file or a setting. No argument may contain any part of a private key.
    pub fn new(location: impl Display, problem: impl Display, remedy: impl Display) -> Self {
        Self { location: one_line(location), problem: one_line(problem), remedy: one_line(remedy) }
    }

    /// Returns the location with the problem, and the remedy.
    pub(crate) fn into_parts(self) -> (String, String) {
        (format!("{}: {}", self.location, self.problem), self.remedy)
    }
}

/// Replaces control characters, because line breaks in certificate names or paths could forge log lines.
fn one_line(text: impl Display) -> String {
    text.to_string().chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_one_line() {
        let error = TlsError::new("a\nb.pem", "is empty", "write it\r\n");
        assert_eq!(error.to_string(), "a b.pem: is empty; write it  ");
    }
}
