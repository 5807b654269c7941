//! Parses the `Authorization` header of a request. Pure.
//!
//! Only the two schemes that correspond to a SASL mechanism of the Kafka listeners are supported. A header
//! with another scheme is ignored, because proxies add such headers for their own use.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderMap};

/// The credentials to verify.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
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
    /// Creates the credentials for a user name and a password.
    pub fn password(user: &[u8], password: &[u8]) -> Self {
        Self::Password([b"\0", user, b"\0", password].concat())
    }

    /// Extracts the credentials from a request's headers. If there are several, the first is used.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let value = std::str::from_utf8(headers.get(AUTHORIZATION)?.as_bytes()).ok()?.trim();
        let (scheme, value) = value.split_once(' ')?;
        match scheme.to_ascii_lowercase().as_str() {
            // A malformed value is treated as a wrong password: no user has an empty password.
            "basic" => Some(parse_basic(value.trim()).unwrap_or(Self::Password(Vec::new()))),
            "bearer" => Some(Self::Token(value.trim().to_owned())),
            _ => None,
        }
    }
}

/// Decodes base64 `user:password`.
fn parse_basic(value: &str) -> Option<Credentials> {
    let pair = STANDARD.decode(value).ok()?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    Some(Credentials::password(&pair[..colon], &pair[colon + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_header(header: &str) -> Option<Credentials> {
        let (name, value) = header.split_once(':').unwrap();
        Credentials::from_headers(&HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]))
    }

    #[test]
    fn parses_both_schemes_regardless_of_case_and_spacing() {
        let password = |text: &str| Some(Credentials::Password(text.as_bytes().to_vec()));
        for header in ["Authorization: Basic YWxpY2U6YTpi", "authorization:basic  YWxpY2U6YTpi "] {
            assert_eq!(parse_header(header), password("\0alice\0a:b"), "only the first colon ends the name");
        }
        assert_eq!(parse_header("Authorization: Bearer a.b.c"), Some(Credentials::Token("a.b.c".to_owned())));
        for malformed_header in ["Authorization: Basic ~", "Authorization: Basic YWxpY2U="] {
            assert_eq!(parse_header(malformed_header), password(""), "{malformed_header}");
        }
        for ignored_header in
            ["X-Authorization: Basic YTpi", "Authorization: Digest x=y", "Authorization: Basic", "A: b"]
        {
            assert_eq!(parse_header(ignored_header), None, "{ignored_header}");
        }
    }

    #[test]
    fn debug_output_hides_secrets() {
        assert_eq!(format!("{:?}", parse_header("Authorization: Basic YWxpY2U6YTpi")), "Some([hidden])");
    }
}
