//! The SCRAM message formats of RFC 5802, with Kafka's restrictions, and the encoding of names.
//!
//! The header must start with `n,`, because channel binding is not supported. Names are ASCII. Unknown
//! extensions are ignored, except for the mandatory extension `m=`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// Description of a malformed message, for the server log.
pub(crate) type ParseError = &'static str;

/// The header that SCRAM and OAUTHBEARER begin with, and what follows it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SplitMessage<'a> {
    /// The header as sent, with both commas. SCRAM's final client message repeats it.
    pub header: &'a str,
    /// The authorization identity: the user that the client wants to act as.
    pub authzid: Option<String>,
    pub rest: &'a str,
}

/// Splits the header off a first message.
pub(crate) fn split_header(message: &[u8]) -> Result<SplitMessage<'_>, ParseError> {
    let message = ascii(message)?;
    let after_flag = message.strip_prefix("n,").ok_or("it does not begin with \"n,\"")?;
    let (authzid, rest) = after_flag.split_once(',').ok_or("its header is not terminated")?;
    let authzid = match authzid {
        "" => None,
        text => Some(unescape_name(text.strip_prefix("a=").ok_or("its header has an unknown field")?)?),
    };
    let header = message.strip_suffix(rest).unwrap_or(message);
    Ok(SplitMessage { header, authzid, rest })
}

/// The client's first message, without the header.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientFirst<'a> {
    pub user: String,
    pub nonce: &'a str,
    /// Whether the user name is the id of a delegation token.
    pub is_token_auth: bool,
}

/// Reads `n=name,r=nonce[,extensions]`.
pub(crate) fn parse_client_first(rest: &str) -> Result<ClientFirst<'_>, ParseError> {
    let mut fields = rest.split(',');
    let user = unescape_name(field(fields.next(), "n=")?)?;
    let nonce = validate_nonce(field(fields.next(), "r=")?)?;
    let mut is_token_auth = false;
    for extension in fields {
        check_extension(extension)?;
        is_token_auth |= extension == "tokenauth=true";
    }
    Ok(ClientFirst { user, nonce, is_token_auth })
}

/// The server's first message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ServerFirst<'a> {
    pub nonce: &'a str,
    pub salt: Vec<u8>,
    pub iterations: u32,
}

/// Reads `r=nonce,s=salt,i=iterations[,extensions]`.
pub(crate) fn parse_server_first(message: &[u8]) -> Result<ServerFirst<'_>, ParseError> {
    let mut fields = ascii(message)?.split(',');
    let nonce = validate_nonce(field(fields.next(), "r=")?)?;
    let salt = decode_base64(field(fields.next(), "s=")?)?;
    let iterations =
        field(fields.next(), "i=")?.parse().map_err(|_| "its iteration count is not a number")?;
    fields.try_for_each(check_extension)?;
    Ok(ServerFirst { nonce, salt, iterations })
}

/// The client's final message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientFinal<'a> {
    /// The message without the proof. The proof covers this text.
    pub without_proof: &'a str,
    /// The repeated header of the first message.
    pub header: Vec<u8>,
    pub nonce: &'a str,
    pub proof: Vec<u8>,
}

/// Reads `c=header,r=nonce[,extensions],p=proof`.
pub(crate) fn parse_client_final(message: &[u8]) -> Result<ClientFinal<'_>, ParseError> {
    let (without_proof, proof) = ascii(message)?.rsplit_once(',').ok_or("it has too few fields")?;
    let proof = decode_base64(field(Some(proof), "p=")?)?;
    let mut fields = without_proof.split(',');
    let header = decode_base64(field(fields.next(), "c=")?)?;
    let nonce = validate_nonce(field(fields.next(), "r=")?)?;
    fields.try_for_each(check_extension)?;
    Ok(ClientFinal { without_proof, header, nonce, proof })
}

/// Reads the server's signature from `v=signature[,extensions]`.
pub(crate) fn parse_server_final(message: &[u8]) -> Result<Vec<u8>, ParseError> {
    let mut fields = ascii(message)?.split(',');
    let signature = decode_base64(field(fields.next(), "v=")?)?;
    fields.try_for_each(check_extension)?;
    Ok(signature)
}

/// Escapes a name for use in a message.
pub(crate) fn escape_name(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

/// Encodes bytes for use in a message.
pub(crate) fn encode_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes a name that was written with [`escape_name`].
fn unescape_name(text: &str) -> Result<String, ParseError> {
    let mut parts = text.split('=');
    let mut name = String::from(parts.next().unwrap_or_default());
    for part in parts {
        let (unescaped, rest) = match (part.strip_prefix("2C"), part.strip_prefix("3D")) {
            (Some(rest), _) => (',', rest),
            (_, Some(rest)) => ('=', rest),
            _ => return Err("a name has \"=\" that is not =2C or =3D"),
        };
        name.push(unescaped);
        name.push_str(rest);
    }
    if name.is_empty() { Err("a name is empty") } else { Ok(name) }
}

fn ascii(message: &[u8]) -> Result<&str, ParseError> {
    match str::from_utf8(message) {
        Ok(text) if text.is_ascii() && !text.contains('\0') => Ok(text),
        _ => Err("it is not ASCII text"),
    }
}

fn field<'a>(field: Option<&'a str>, prefix: &str) -> Result<&'a str, ParseError> {
    field.and_then(|field| field.strip_prefix(prefix)).ok_or("a field is missing or out of order")
}

fn validate_nonce(nonce: &str) -> Result<&str, ParseError> {
    let is_printable = !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic());
    if is_printable { Ok(nonce) } else { Err("its nonce is empty or not printable") }
}

fn decode_base64(text: &str) -> Result<Vec<u8>, ParseError> {
    STANDARD.decode(text).map_err(|_| "a field is not base64")
}

fn check_extension(extension: &str) -> Result<(), ParseError> {
    match extension.split_once('=') {
        Some(("m", _)) => Err("it requires an unsupported extension"),
        Some((key, value)) if !key.is_empty() && !value.is_empty() => Ok(()),
        _ => Err("an extension is not key=value"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for text in ["alice", "a,b", "=", ",=2C", "=3D", "a=3D=,"] {
            assert_eq!(unescape_name(&escape_name(text)).as_deref(), Ok(text));
        }
        for bad in ["", "a=b", "a=", "a=2c", "=2"] {
            assert!(unescape_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn accepts_only_headers_without_channel_binding() {
        let header = |text: &'static str| {
            split_header(text.as_bytes()).map(|split_message| (split_message.header, split_message.authzid))
        };
        assert_eq!(header("n,,n=u,r=x"), Ok(("n,,", None)));
        assert_eq!(header("n,a=a=2Cb,n=u,r=x"), Ok(("n,a=a=2Cb,", Some("a,b".into()))));
        for bad in
            ["", "n", "n,", "y,,n=u,r=x", "p=tls-unique,,n=u,r=x", "n,b=u,n=u,r=x", "n,a=,n=u", "n,,n=ü,r=x"]
        {
            assert!(header(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn ignores_extensions_unless_they_are_mandatory() {
        assert_eq!(
            parse_client_first("n=u,r=x,zz=1"),
            Ok(ClientFirst { user: "u".into(), nonce: "x", is_token_auth: false })
        );
        assert!(parse_client_first("n=u,r=x,zz=1,tokenauth=true").is_ok_and(|first| first.is_token_auth));
        assert!(parse_client_first("n=u,r=x,tokenauth=false").is_ok_and(|first| !first.is_token_auth));
        for bad in [
            "m=1,n=u,r=x",
            "n=u,r=x,m=1",
            "n=u,r=x,",
            "n=u,r=x,z",
            "n=u,r=",
            "r=x,n=u",
            "n=,r=x",
            "n=u,r=a b",
        ] {
            assert!(parse_client_first(bad).is_err(), "{bad}");
        }
    }
}
