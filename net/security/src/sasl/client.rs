//! The client side of a SASL exchange, for chronik's own tools.
//!
//! With SCRAM, the server must also prove that it knows the password. The client rejects an iteration count
//! that is too low or too high.

use std::fmt;
use std::ops::RangeInclusive;

use super::oauthbearer::{self, ERROR_ACKNOWLEDGEMENT};
use super::{Mechanism, hash, scram};

/// The iteration counts that a server may demand. Fewer would let a fake server guess the password easily;
/// more would keep the client busy for seconds.
const ITERATIONS: RangeInclusive<u32> = 4096..=1_000_000;

/// The client state of one SASL exchange.
pub struct ClientExchange {
    mechanism: Mechanism,
    user: String,
    /// The password or the OAuth bearer token.
    secret: String,
    nonce: String,
    with_token_auth: bool,
    state: State,
}

enum State {
    Initial,
    /// SCRAM: the proof has been sent, and the server must respond with this signature.
    ProofSent(Vec<u8>),
    Finished,
}

/// The reason why the client aborts the exchange.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The message does not follow the mechanism's format.
    #[error("the server's message is malformed: {0}")]
    Malformed(&'static str),
    /// The server's nonce does not begin with ours.
    #[error("the server's response belongs to another SASL exchange")]
    OtherExchange,
    /// The iteration count is outside the safe range.
    #[error("the server requests {0} SCRAM iterations, which is outside the accepted range")]
    Iterations(u32),
    /// The server does not know the password.
    #[error("the server failed to prove that it knows the password")]
    Server,
    /// A message arrived after the exchange ended.
    #[error("the server sent a message after the exchange ended")]
    Over,
}

impl ClientExchange {
    /// Creates an exchange that uses a password, for PLAIN or SCRAM.
    #[must_use]
    pub fn new(mechanism: Mechanism, user: &str, password: &str) -> Self {
        Self {
            mechanism,
            user: user.to_owned(),
            secret: password.to_owned(),
            nonce: hash::random_text(),
            with_token_auth: false,
            state: State::Initial,
        }
    }

    /// Creates an OAUTHBEARER exchange with a token from an identity provider.
    #[must_use]
    pub fn bearer(token: &str) -> Self {
        Self::new(Mechanism::OauthBearer, "", token)
    }

    /// Marks the credentials as a delegation token: the user is its id, and the password is its base64 HMAC.
    /// For SCRAM only.
    #[must_use]
    pub fn with_token_auth(mut self) -> Self {
        self.with_token_auth = true;
        self
    }

    #[cfg(test)]
    pub(super) fn with_nonce(mut self, nonce: &str) -> Self {
        nonce.clone_into(&mut self.nonce);
        self
    }

    /// Returns the mechanism to request from the server.
    #[must_use]
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Returns the first token to send.
    #[must_use]
    pub fn initial_response(&self) -> Vec<u8> {
        match self.mechanism {
            Mechanism::Plain => format!("\0{}\0{}", self.user, self.secret).into_bytes(),
            Mechanism::OauthBearer => oauthbearer::encode_initial_response(&self.secret),
            Mechanism::ScramSha256 | Mechanism::ScramSha512 => {
                format!("n,,{}", self.client_first_bare()).into_bytes()
            }
        }
    }

    /// Processes the server's response. Returns the next token to send, or `None` once the client is
    /// authenticated.
    pub fn step(&mut self, response: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        match (std::mem::replace(&mut self.state, State::Finished), self.mechanism) {
            (State::Initial, Mechanism::Plain) => Ok(None),
            (State::Initial, Mechanism::OauthBearer) if response.is_empty() => Ok(None),
            // The token is invalid. After this acknowledgement, the server sends its error message.
            (State::Initial, Mechanism::OauthBearer) => Ok(Some(ERROR_ACKNOWLEDGEMENT.to_vec())),
            (State::Initial, _) => self.client_final_message(response).map(Some),
            (State::ProofSent(signature), _) => {
                let received_signature =
                    scram::parse_server_final(response).map_err(ClientError::Malformed)?;
                if hash::constant_time_eq(&received_signature, &signature) {
                    Ok(None)
                } else {
                    Err(ClientError::Server)
                }
            }
            (State::Finished, _) => Err(ClientError::Over),
        }
    }

    fn client_first_bare(&self) -> String {
        let extension = if self.with_token_auth { ",tokenauth=true" } else { "" };
        format!("n={},r={}{extension}", scram::escape_name(&self.user), self.nonce)
    }

    fn client_final_message(&mut self, response: &[u8]) -> Result<Vec<u8>, ClientError> {
        let server_first = scram::parse_server_first(response).map_err(ClientError::Malformed)?;
        if !server_first.nonce.starts_with(&self.nonce) || server_first.nonce.len() == self.nonce.len() {
            return Err(ClientError::OtherExchange);
        }
        if !ITERATIONS.contains(&server_first.iterations) {
            return Err(ClientError::Iterations(server_first.iterations));
        }
        let mechanism = self.mechanism;
        let salted = hash::salted_password(
            mechanism,
            self.secret.as_bytes(),
            &server_first.salt,
            server_first.iterations,
        );
        let client_key = hash::hmac(mechanism, &salted, b"Client Key");
        let server_key = hash::hmac(mechanism, &salted, b"Server Key");

        let without_proof = format!("c={},r={}", scram::encode_base64(b"n,,"), server_first.nonce);
        let mut auth_message = format!("{},", self.client_first_bare()).into_bytes();
        auth_message.extend_from_slice(response);
        auth_message.extend_from_slice(format!(",{without_proof}").as_bytes());

        let signature = hash::hmac(mechanism, &hash::digest(mechanism, &client_key), &auth_message);
        let proof = scram::encode_base64(&hash::xor(&client_key, &signature));
        self.state = State::ProofSent(hash::hmac(mechanism, &server_key, &auth_message));
        Ok(format!("{without_proof},p={proof}").into_bytes())
    }
}

impl fmt::Debug for ClientExchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientExchange")
            .field("mechanism", &self.mechanism)
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client() -> ClientExchange {
        ClientExchange::new(Mechanism::ScramSha256, "user", "pencil").with_nonce("abc")
    }

    #[test]
    fn rejects_unsafe_iteration_counts_and_foreign_nonces() {
        let step = |response: &str| client().step(response.as_bytes()).map(|token| token.is_some());
        assert_eq!(step("r=abcd,s=c2FsdA==,i=4096"), Ok(true));
        assert_eq!(step("r=abcd,s=c2FsdA==,i=1000001"), Err(ClientError::Iterations(1_000_001)));
        assert_eq!(step("r=abcd,s=c2FsdA==,i=1"), Err(ClientError::Iterations(1)));
        assert_eq!(step("r=abc,s=c2FsdA==,i=4096"), Err(ClientError::OtherExchange));
        assert_eq!(step("r=xyz,s=c2FsdA==,i=4096"), Err(ClientError::OtherExchange));
        assert!(matches!(step("r=abcd,s=c2FsdA==,i=99999999999"), Err(ClientError::Malformed(_))));
    }

    #[test]
    fn a_server_that_does_not_know_the_password_is_rejected() {
        let mut client = client();
        client.step(b"r=abcd,s=c2FsdA==,i=4096").unwrap();
        assert_eq!(client.step(b"v=c2FsdA=="), Err(ClientError::Server));
        assert_eq!(client.step(b"v=c2FsdA=="), Err(ClientError::Over));
    }

    #[test]
    fn debug_shows_no_secret() {
        let debug_output = format!("{:?} {:?}", client(), ClientExchange::bearer("secret"));
        assert!(!debug_output.contains("pencil") && !debug_output.contains("secret"), "{debug_output}");
    }
}
