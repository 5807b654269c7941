//! Saying who this client is, as the first thing on a connection: SaslHandshake 1, then SaslAuthenticate 0 until both
//! sides are content. Written by hand: a few fields each.
//!
//! A login that does not hold for good ends with its connection, which is made again like any that is lost.

use std::io::{self, ErrorKind};

use bytes::{Bytes, BytesMut};
use chronik_net::codec::{
    ApiKey, EncodeError, ErrorCode, FrameReader, RequestHeader, ResponseFrame, StrBytes, WireError, Writer,
};
use chronik_security::client::ClientLogin;
use chronik_security::sasl::ClientExchange;

const HANDSHAKE_VERSION: i16 = 1;
const AUTHENTICATE_VERSION: i16 = 0;

/// A login that is not over.
pub struct Login {
    exchange: ClientExchange,
    header: RequestHeader,
}

impl Login {
    /// A login that has said nothing yet.
    pub fn new(login: &ClientLogin) -> io::Result<Self> {
        let exchange = login.exchange().map_err(denied)?;
        let client_id = Some(StrBytes::from_static_str("chronik-bench"));
        let (api, api_version) = (ApiKey::SaslHandshake, HANDSHAKE_VERSION);
        Ok(Self { exchange, header: RequestHeader { api, api_version, correlation_id: 0, client_id } })
    }

    /// What to send first.
    pub fn begin(&self) -> io::Result<ResponseFrame> {
        let mut writer = Writer::new(false, 64);
        self.header.encode(&mut writer);
        writer.string(self.exchange.mechanism().name());
        writer.finish().map_err(io::Error::other)
    }

    /// Takes an answer; gives what to send next, or nothing once the client is in.
    pub fn answered(&mut self, frame: BytesMut) -> io::Result<Option<ResponseFrame>> {
        let mut answer = FrameReader::new(frame, false);
        let id = self.header.decode_response_header(&mut answer).map_err(malformed)?;
        if id != self.header.correlation_id {
            return Err(malformed("an answer to another request"));
        }
        let mechanism = self.exchange.mechanism().name();
        let next = match self.header.api {
            ApiKey::SaslHandshake => {
                let (error, known) = chosen(&mut answer).map_err(malformed)?;
                match error {
                    ErrorCode::None => {}
                    ErrorCode::UnsupportedSaslMechanism => {
                        let known = known.join(", ");
                        return Err(denied(format!("the broker takes no {mechanism}, but {known}")));
                    }
                    error => return Err(denied(format!("the broker refuses {mechanism}: {error}"))),
                }
                self.header.api = ApiKey::SaslAuthenticate;
                self.header.api_version = AUTHENTICATE_VERSION;
                Some(self.exchange.first())
            }
            _ => {
                let (error, token) = checked(&mut answer).map_err(malformed)?;
                if error != ErrorCode::None {
                    return Err(denied(format!("{mechanism} does not let this user in: {error}")));
                }
                self.exchange.step(&token).map_err(|error| denied(format!("{mechanism}: {error}")))?
            }
        };
        self.header.correlation_id += 1;
        next.map(|token| encode_token(&self.header, token).map_err(io::Error::other)).transpose()
    }
}

fn encode_token(header: &RequestHeader, token: Vec<u8>) -> Result<ResponseFrame, EncodeError> {
    let mut writer = Writer::new(false, 64);
    header.encode(&mut writer);
    writer.spliced_bytes(&[Bytes::from(token)]);
    writer.finish()
}

/// The answer to the choice of a mechanism: an error, and the mechanisms that there are.
fn chosen(answer: &mut FrameReader) -> Result<(ErrorCode, Vec<String>), WireError> {
    answer.read(|reader| {
        let error = ErrorCode::from_wire(reader.i16()?);
        // A string takes two bytes at least.
        let count = reader.array_length(2)?;
        Ok((error, (0..count).map(|_| reader.string().map(str::to_owned)).collect::<Result<_, _>>()?))
    })
}

/// The answer to a token: an error, and the broker's own token.
fn checked(answer: &mut FrameReader) -> Result<(ErrorCode, Vec<u8>), WireError> {
    answer.read(|reader| {
        let error = ErrorCode::from_wire(reader.i16()?);
        let _message = reader.nullable_string()?;
        let length = reader.bytes_length()?.unwrap_or(0);
        Ok((error, reader.take(length)?.to_vec()))
    })
}

/// The same however often one tries.
fn denied(why: String) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, why)
}

fn malformed(error: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("an unreadable answer to a login: {}", error.to_string()))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{
        SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
    };
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;

    fn login() -> Login {
        let (user, password) = ("alice".to_owned(), "pencil".to_owned());
        Login::new(&ClientLogin::Password { mechanism: "PLAIN".to_owned(), user, password }).unwrap()
    }

    fn body<T: Decodable>(frame: &ResponseFrame, version: i16) -> T {
        // Length, key, version, correlation id and client id.
        let mut bytes = frame.to_contiguous().slice(4 + 2 + 2 + 4 + 2 + "chronik-bench".len()..);
        let request = T::decode(&mut bytes, version).unwrap();
        assert!(bytes.is_empty());
        request
    }

    fn answer(correlation_id: i32, response: &impl Encodable, version: i16) -> BytesMut {
        let mut bytes = BytesMut::from(&correlation_id.to_be_bytes()[..]);
        response.encode(&mut bytes, version).unwrap();
        bytes
    }

    #[test]
    fn the_second_codec_reads_the_requests_and_writes_the_answers() {
        let mut login = login();
        let first: SaslHandshakeRequest = body(&login.begin().unwrap(), HANDSHAKE_VERSION);
        assert_eq!(&*first.mechanism, "PLAIN");
        let taken = answer(0, &SaslHandshakeResponse::default(), HANDSHAKE_VERSION);
        let next = login.answered(taken).unwrap().expect("a token");
        let token: SaslAuthenticateRequest = body(&next, AUTHENTICATE_VERSION);
        assert_eq!(&token.auth_bytes[..], b"\0alice\0pencil");
        let good = answer(1, &SaslAuthenticateResponse::default(), AUTHENTICATE_VERSION);
        assert!(login.answered(good).unwrap().is_none());
    }

    #[test]
    fn refusals_say_what_to_change_and_no_secret() {
        let other = SaslHandshakeResponse::default()
            .with_error_code(ErrorCode::UnsupportedSaslMechanism.code())
            .with_mechanisms(vec![StrBytes::from_static_str("SCRAM-SHA-512")]);
        let error = login().answered(answer(0, &other, HANDSHAKE_VERSION)).err().unwrap();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied);
        assert_eq!(error.to_string(), "the broker takes no PLAIN, but SCRAM-SHA-512");

        let mut login = login();
        login.answered(answer(0, &SaslHandshakeResponse::default(), HANDSHAKE_VERSION)).unwrap();
        let wrong =
            SaslAuthenticateResponse::default().with_error_code(ErrorCode::SaslAuthenticationFailed.code());
        let error = login.answered(answer(1, &wrong, AUTHENTICATE_VERSION)).err().unwrap().to_string();
        assert!(error.contains("PLAIN does not let this user in") && !error.contains("pencil"), "{error}");
    }
}
