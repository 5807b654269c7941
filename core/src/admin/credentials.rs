//! Parses the `Authorization` header of a request. Pure.
//!
//! Only the two schemes that correspond to a SASL mechanism of the Kafka listeners are supported. A header
//! with another scheme is ignored, because proxies add such headers for their own use.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The credentials to verify.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Credentials {
    /// `Basic`: user name and password, in the format of SASL/PLAIN.
    Password(Vec<u8>),
    /// `Bearer`: a signed token.
    Token(String),
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

impl Credentials {
    /// Extracts the credentials from a request head. If there are several headers, the first is used.
    pub(super) fn of(head: &[u8]) -> Option<Self> {
        let lines = head.split(|byte| *byte == b'\n').skip(1);
        let value = lines.filter_map(|line| std::str::from_utf8(line).ok()).find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case("authorization").then(|| value.trim())
        })?;
        let (scheme, value) = value.split_once(' ')?;
        match scheme.to_ascii_lowercase().as_str() {
            // A malformed value is treated as a wrong password: no user has an empty password.
            "basic" => Some(Self::Password(plain(value.trim()).unwrap_or_default())),
            "bearer" => Some(Self::Token(value.trim().to_owned())),
            _ => None,
        }
    }
}

/// Converts base64 `user:password` to `NUL user NUL password`.
fn plain(value: &str) -> Option<Vec<u8>> {
    let pair = STANDARD.decode(value).ok()?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    Some([b"\0", &pair[..colon], b"\0", &pair[colon + 1..]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(header: &str) -> Option<Credentials> {
        Credentials::of(format!("GET / HTTP/1.1\r\nHost: x\r\n{header}\r\n\r\n").as_bytes())
    }

    #[test]
    fn parses_both_schemes_regardless_of_case_and_spacing() {
        let password = |text: &str| Some(Credentials::Password(text.as_bytes().to_vec()));
        for header in ["Authorization: Basic YWxpY2U6YTpi", "authorization:basic  YWxpY2U6YTpi "] {
            assert_eq!(of(header), password("\0alice\0a:b"), "only the first colon ends the name");
        }
        assert_eq!(of("Authorization: Bearer a.b.c"), Some(Credentials::Token("a.b.c".to_owned())));
        for broken in ["Authorization: Basic ~", "Authorization: Basic YWxpY2U="] {
            assert_eq!(of(broken), password(""), "{broken}");
        }
        for none in
            ["X-Authorization: Basic YTpi", "Authorization: Digest x=y", "Authorization: Basic", "A: b"]
        {
            assert_eq!(of(none), None, "{none}");
        }
        assert_eq!(
            Credentials::of(b"Authorization: Basic YTpi\r\n\r\n"),
            None,
            "the request line must not be parsed as a header"
        );
    }

    #[test]
    fn debug_output_hides_secrets() {
        assert_eq!(format!("{:?}", of("Authorization: Basic YWxpY2U6YTpi")), "Some([hidden])");
    }
}
