//! SASL authentication at the start of a connection: SaslHandshake v1, then SaslAuthenticate v0 until the
//! exchange is complete. Responses are decoded by hand, because `kafka_protocol` trusts array lengths.
//!
//! There is no re-authentication. When a session expires, its connection is closed and then reopened like any
//! other lost connection.

use std::io::{self, ErrorKind};

use bytes::BytesMut;
use chronik_net::codec::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use chronik_net::codec::{ApiKey, ErrorCode, FrameReader, RequestHeader, ResponseFrame, StrBytes, WireError};
use chronik_security::client::SaslCredentials;
use chronik_security::sasl::ClientExchange;

const HANDSHAKE_VERSION: i16 = 1;
const AUTHENTICATE_VERSION: i16 = 0;

/// A SASL exchange in progress.
pub struct SaslAuthenticator {
    exchange: ClientExchange,
    header: RequestHeader,
}

impl SaslAuthenticator {
    /// Creates an exchange that has not sent anything yet.
    pub fn new(credentials: &SaslCredentials) -> io::Result<Self> {
        let exchange = credentials.exchange().map_err(authentication_error)?;
        let client_id = Some(StrBytes::from_static_str("chronik-bench"));
        let (api, api_version) = (ApiKey::SaslHandshake, HANDSHAKE_VERSION);
        Ok(Self { exchange, header: RequestHeader { api, api_version, correlation_id: 0, client_id } })
    }

    /// Returns the first request to send.
    pub fn handshake_request(&self) -> io::Result<ResponseFrame> {
        let mechanism = StrBytes::from_string(self.exchange.mechanism().name().to_owned());
        let request = SaslHandshakeRequest::default().with_mechanism(mechanism);
        self.header.encode_request(&request).map_err(io::Error::other)
    }

    /// Handles a response. Returns the next request to send, or `None` once the client is authenticated.
    pub fn on_response(&mut self, frame: BytesMut) -> io::Result<Option<ResponseFrame>> {
        let mut response = FrameReader::new(frame, false);
        let id = self.header.decode_response_header(&mut response).map_err(malformed)?;
        if id != self.header.correlation_id {
            return Err(malformed("the correlation id does not match the request"));
        }
        let mechanism = self.exchange.mechanism().name();
        let next = match self.header.api {
            ApiKey::SaslHandshake => {
                let (error, supported_mechanisms) = decode_handshake(&mut response).map_err(malformed)?;
                match error {
                    ErrorCode::None => {}
                    ErrorCode::UnsupportedSaslMechanism => {
                        let supported_mechanisms = supported_mechanisms.join(", ");
                        return Err(authentication_error(format!(
                            "the broker does not support {mechanism}; it supports {supported_mechanisms}"
                        )));
                    }
                    error => {
                        return Err(authentication_error(format!(
                            "the broker rejected the SASL mechanism {mechanism}: {error}"
                        )));
                    }
                }
                self.header.api = ApiKey::SaslAuthenticate;
                self.header.api_version = AUTHENTICATE_VERSION;
                Some(self.exchange.initial_response())
            }
            _ => {
                let (error, token) = decode_authenticate(&mut response).map_err(malformed)?;
                if error != ErrorCode::None {
                    return Err(authentication_error(format!("{mechanism} authentication failed: {error}")));
                }
                self.exchange
                    .step(&token)
                    .map_err(|error| authentication_error(format!("{mechanism}: {error}")))?
            }
        };
        self.header.correlation_id += 1;
        let request = next.map(|token| SaslAuthenticateRequest::default().with_auth_bytes(token.into()));
        request.map(|request| self.header.encode_request(&request).map_err(io::Error::other)).transpose()
    }
}

/// Decodes a SaslHandshake response into its error code and the broker's mechanisms.
fn decode_handshake(response: &mut FrameReader) -> Result<(ErrorCode, Vec<String>), WireError> {
    response.read(|reader| {
        let error = ErrorCode::from_wire(reader.i16()?);
        // A string takes at least two bytes.
        let count = reader.array_length(2)?;
        Ok((error, (0..count).map(|_| reader.string().map(str::to_owned)).collect::<Result<_, _>>()?))
    })
}

/// Decodes a SaslAuthenticate response into its error code and the broker's token.
fn decode_authenticate(response: &mut FrameReader) -> Result<(ErrorCode, Vec<u8>), WireError> {
    response.read(|reader| {
        let error = ErrorCode::from_wire(reader.i16()?);
        let _message = reader.nullable_string()?;
        let length = reader.bytes_length()?.unwrap_or(0);
        Ok((error, reader.take(length)?.to_vec()))
    })
}

/// Creates an error for an authentication failure, which retrying cannot fix.
fn authentication_error(reason: String) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, reason)
}

fn malformed(error: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("cannot decode a SASL response: {}", error.to_string()))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{SaslAuthenticateResponse, SaslHandshakeResponse};
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;

    fn plain_authenticator() -> SaslAuthenticator {
        let (user, password) = ("alice".to_owned(), "pencil".to_owned());
        SaslAuthenticator::new(&SaslCredentials::Password { mechanism: "PLAIN".to_owned(), user, password })
            .unwrap()
    }

    fn body<T: Decodable>(frame: &ResponseFrame, version: i16) -> T {
        // Skip the request header: length, API key, version, correlation id and client id.
        let mut bytes = frame.to_contiguous().slice(4 + 2 + 2 + 4 + 2 + "chronik-bench".len()..);
        let request = T::decode(&mut bytes, version).unwrap();
        assert!(bytes.is_empty());
        request
    }

    fn frame_of(correlation_id: i32, response: &impl Encodable, version: i16) -> BytesMut {
        let mut bytes = BytesMut::from(&correlation_id.to_be_bytes()[..]);
        response.encode(&mut bytes, version).unwrap();
        bytes
    }

    #[test]
    fn sasl_encoding_matches_the_reference_codec() {
        let mut authenticator = plain_authenticator();
        let first: SaslHandshakeRequest =
            body(&authenticator.handshake_request().unwrap(), HANDSHAKE_VERSION);
        assert_eq!(&*first.mechanism, "PLAIN");
        let accepted = frame_of(0, &SaslHandshakeResponse::default(), HANDSHAKE_VERSION);
        let next = authenticator.on_response(accepted).unwrap().expect("a token");
        let token: SaslAuthenticateRequest = body(&next, AUTHENTICATE_VERSION);
        assert_eq!(&token.auth_bytes[..], b"\0alice\0pencil");
        let good = frame_of(1, &SaslAuthenticateResponse::default(), AUTHENTICATE_VERSION);
        assert!(authenticator.on_response(good).unwrap().is_none());
    }

    #[test]
    fn authentication_errors_are_actionable_and_contain_no_secret() {
        let other = SaslHandshakeResponse::default()
            .with_error_code(ErrorCode::UnsupportedSaslMechanism.code())
            .with_mechanisms(vec![StrBytes::from_static_str("SCRAM-SHA-512")]);
        let error = plain_authenticator().on_response(frame_of(0, &other, HANDSHAKE_VERSION)).err().unwrap();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied);
        assert_eq!(error.to_string(), "the broker does not support PLAIN; it supports SCRAM-SHA-512");

        let mut authenticator = plain_authenticator();
        authenticator.on_response(frame_of(0, &SaslHandshakeResponse::default(), HANDSHAKE_VERSION)).unwrap();
        let wrong =
            SaslAuthenticateResponse::default().with_error_code(ErrorCode::SaslAuthenticationFailed.code());
        let error =
            authenticator.on_response(frame_of(1, &wrong, AUTHENTICATE_VERSION)).err().unwrap().to_string();
        assert!(error.contains("PLAIN authentication failed") && !error.contains("pencil"), "{error}");
    }
}
