//! The format of the first OAUTHBEARER message (RFC 7628).
//!
//! `n,[a=name],^Aauth=Bearer TOKEN^A[key=value^A]^A`, where `^A` is the byte 1. Other keys are ignored.

use super::scram::{self, ParseError};

const SEPARATOR: char = '\u{1}';

/// The server's response to an invalid token. The exchange fails only after the client has replied with
/// [`ERROR_ACKNOWLEDGEMENT`].
pub(crate) const INVALID_TOKEN: &[u8] = br#"{"status":"invalid_token"}"#;

/// The client's reply to [`INVALID_TOKEN`].
pub(crate) const ERROR_ACKNOWLEDGEMENT: &[u8] = &[1];

/// The contents of the client's first message.
pub(crate) struct InitialResponse<'a> {
    pub authzid: Option<String>,
    pub token: &'a str,
}

/// Reads the message.
pub(crate) fn parse_initial_response(message: &[u8]) -> Result<InitialResponse<'_>, ParseError> {
    let scram::SplitMessage { authzid: authorization_id, rest, .. } = scram::split_header(message)?;
    let pairs = rest.strip_prefix(SEPARATOR).ok_or("nothing follows its header")?;
    let pairs = pairs.strip_suffix("\u{1}\u{1}").ok_or("it is not terminated")?;
    let mut token = None;
    for pair in pairs.split(SEPARATOR) {
        let (key, value) = pair.split_once('=').ok_or("a part of it is not key=value")?;
        if key == "auth" && token.replace(parse_bearer_token(value)?).is_some() {
            return Err("it has two tokens");
        }
    }
    Ok(InitialResponse { authzid: authorization_id, token: token.ok_or("it has no token")? })
}

/// Writes the message.
pub(crate) fn encode_initial_response(token: &str) -> Vec<u8> {
    format!("n,,{SEPARATOR}auth=Bearer {token}{SEPARATOR}{SEPARATOR}").into_bytes()
}

fn parse_bearer_token(value: &str) -> Result<&str, ParseError> {
    match value.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => Ok(token.trim_start_matches(' ')),
        _ => Err("its token does not use the Bearer scheme"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_found_among_other_pairs() {
        for text in [
            "n,,\u{1}auth=Bearer a.b.c\u{1}\u{1}",
            "n,,\u{1}host=x\u{1}auth=bearer  a.b.c\u{1}port=9092\u{1}\u{1}",
            "n,a=alice,\u{1}auth=Bearer a.b.c\u{1}traceId=1=2\u{1}\u{1}",
        ] {
            assert_eq!(
                parse_initial_response(text.as_bytes()).map(|initial_response| initial_response.token),
                Ok("a.b.c"),
                "{text:?}"
            );
        }
        assert_eq!(
            parse_initial_response(&encode_initial_response("a.b.c"))
                .map(|initial_response| initial_response.token),
            Ok("a.b.c")
        );
    }

    #[test]
    fn anything_else_is_rejected() {
        for text in [
            "",
            "n,,",
            "n,,\u{1}\u{1}",
            "n,,\u{1}\u{1}\u{1}",
            "n,,\u{1}auth=Bearer x\u{1}",
            "n,,\u{1}auth=Basic x\u{1}\u{1}",
            "n,,\u{1}host=x\u{1}\u{1}",
            "n,,\u{1}auth=Bearer x\u{1}auth=Bearer y\u{1}\u{1}",
            "y,,\u{1}auth=Bearer x\u{1}\u{1}",
        ] {
            assert!(parse_initial_response(text.as_bytes()).is_err(), "{text:?}");
        }
    }
}
