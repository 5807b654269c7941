//! Text helpers for the command line and JSON: escape sequences, `NAME=VALUE` pairs, and bytes that may not
//! be UTF-8.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};

/// Decodes `\t`, `\n`, `\r`, `\0`, `\\` and `\xHH`. Other text is unchanged.
pub(crate) fn unescape(text: &str) -> Result<Bytes, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        bytes.extend_from_slice(&rest.as_bytes()[..at]);
        let code = rest[at + 1..].chars().next();
        let mut length = 2;
        bytes.push(match code {
            Some('t') => b'\t',
            Some('n') => b'\n',
            Some('r') => b'\r',
            Some('0') => 0,
            Some('\\') => b'\\',
            Some('x') => {
                length = 4;
                let digits = rest.get(at + 2..at + 4);
                let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
                byte.ok_or("\\x must be followed by two hexadecimal digits")?
            }
            _ => {
                return Err("a backslash must be followed by t, n, r, 0, xHH or another backslash".to_owned());
            }
        });
        rest = &rest[at + length..];
    }
    bytes.extend_from_slice(rest.as_bytes());
    Ok(bytes.into())
}

/// `NAME=VALUE`.
pub(crate) fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.trim().is_empty() => Ok((name.trim().to_owned(), value.to_owned())),
        _ => Err("must be NAME=VALUE".to_owned()),
    }
}

/// Parses `NAME=VALUE` of a record header, keeping any whitespace in the name.
pub(crate) fn header(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    pair.ok_or_else(|| "must be NAME=VALUE".to_owned())
}

/// Converts bytes to a JSON string if they are UTF-8, otherwise to `{"base64": …}`. Null stays null.
pub(crate) fn bytes_to_json(bytes: Option<&[u8]>) -> Value {
    match bytes.map(|bytes| (bytes, std::str::from_utf8(bytes))) {
        None => Value::Null,
        Some((_, Ok(text))) => text.into(),
        Some((bytes, Err(_))) => json!({ "base64": STANDARD.encode(bytes) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded_and_invalid_ones_rejected() {
        assert_eq!(unescape(r"a\tb\n\0\\\x0aé").unwrap(), "a\tb\n\0\\\né".as_bytes());
        assert_eq!(unescape(r"\xff").unwrap(), &[0xff][..]);
        assert_eq!(unescape("").unwrap(), "");
        for wrong in [r"\", r"\q", r"\x1", r"\xé", r"\xzz"] {
            assert!(unescape(wrong).is_err(), "{wrong}");
        }
    }
}
