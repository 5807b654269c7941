//! The server side of a SASL exchange: takes a token and returns the next step.
//!
//! The connection owns the [`Exchange`] and drops it after the last step. The node supplies users and keys
//! through [`CredentialProvider`]. This module uses no clock and no socket. The only slow operation is the PLAIN
//! password check, which is returned to the caller to run on a separate thread.
//!
//! # Invariants
//! - Once an exchange has succeeded or failed, every further token is rejected, so a final message cannot be
//!   replayed.
//! - An exchange for a nonexistent user proceeds like any other, and fails at the same step as a wrong
//!   password.

use std::fmt;
use std::sync::LazyLock;

use super::credential::{Credential, ITERATIONS};
use super::oauthbearer::{self, ERROR_ACKNOWLEDGEMENT, INVALID_TOKEN};
use super::plain::{self, PasswordCheck};
use super::{Mechanism, bearer, hash, scram};

/// The result of a successful authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The name, without `User:`.
    pub user: String,
    /// Id of the delegation token that the client used. Such a client may not request another token.
    pub token: Option<String>,
    /// Expiry time of the client's credential, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// The stored credential that the client's password was verified against. It may have been changed since.
    pub shown: Option<Credential>,
}

/// The next action after a token.
pub enum Step {
    /// Send this; another token follows.
    Continue(Vec<u8>),
    /// Send the final token; the client is authenticated.
    Done {
        /// The last token of the server.
        answer: Vec<u8>,
        /// The authenticated user.
        login: Login,
    },
    /// Run this check on a dedicated thread, because it takes milliseconds. If it succeeds, send an empty
    /// token.
    CheckPassword(PasswordCheck),
    /// Log the reason, send the client an error that reveals only the mechanism, and close the connection.
    Refused(AuthenticationError),
}

/// The reason why authentication failed. It is for the server log, not for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthenticationError {
    /// The message does not follow the mechanism's format.
    #[error("the message is malformed: {0}")]
    Malformed(&'static str),
    /// The message is longer than any legitimate one.
    #[error("the message is too long")]
    TooLong,
    /// A message arrived after the exchange ended.
    #[error("the exchange is over")]
    Over,
    /// The password is wrong or the user does not exist. The two cases are deliberately not distinguished.
    #[error("the password of {0:?} is wrong, or there is no such user")]
    Credentials(String),
    /// The client requested an authorization identity other than its own.
    #[error("{0:?} requested to act as another user")]
    ActAsOther(String),
    /// The final message does not belong to the exchange that the first message started.
    #[error("the last message belongs to another exchange")]
    OtherExchange,
    /// The OAuth bearer token is invalid.
    #[error("the token is invalid: {0}")]
    Token(#[from] bearer::TokenError),
    /// No keys are configured for validating OAuth bearer tokens.
    #[error("OAuth bearer tokens are not configured on this node")]
    NoTokens,
}

impl AuthenticationError {
    /// Creates a `Credentials` error. The name is truncated, so that long names cannot flood the server log.
    pub(super) fn credentials(user: &str) -> Self {
        Self::Credentials(truncate_name(user))
    }
}

pub(super) fn truncate_name(user: &str) -> String {
    user.chars().take(100).collect()
}

/// The credentials and keys that the node provides.
pub trait CredentialProvider {
    /// Returns the user's stored credential for one of the two SCRAM mechanisms. PLAIN uses it too.
    fn credential(&self, mechanism: Mechanism, user: &str) -> Option<Credential>;

    /// Returns the credential of the delegation token with this id.
    fn delegation_token(&self, id: &str, mechanism: Mechanism) -> Option<TokenCredential> {
        let _ = (id, mechanism);
        None
    }

    /// Returns the keys for validating OAuth bearer tokens.
    fn bearer(&self) -> Option<&bearer::TokenValidator>;

    /// Returns the parameters for the fake credential of a nonexistent user.
    ///
    /// The default differs between nodes and across restarts, which lets a patient attacker find out which
    /// users exist. Override it with a cluster-wide secret.
    fn decoy(&self) -> Decoy<'_> {
        static SECRET: LazyLock<[u8; 32]> = LazyLock::new(hash::random);
        Decoy { secret: &*SECRET, iterations: *ITERATIONS.start() }
    }
}

/// The parameters for faking credentials of unknown users.
pub struct Decoy<'a> {
    /// A secret known only to the cluster.
    pub secret: &'a [u8],
    /// The iteration count that most users have.
    pub iterations: u32,
}

/// The stored credential of a delegation token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenCredential {
    /// The credential for the token's HMAC, which serves as the password.
    pub credential: Credential,
    /// The user that the token's holder acts as.
    pub owner: String,
    /// Expiry time in Unix milliseconds.
    pub expires_at_ms: u64,
}

/// The server state of one SASL exchange.
pub struct Exchange {
    mechanism: Mechanism,
    /// The server's SCRAM nonce.
    nonce: String,
    state: State,
}

enum State {
    Initial,
    /// SCRAM: the server has sent salt and nonce.
    AwaitingProof(Box<ExpectedProof>),
    /// OAUTHBEARER: the error has been sent, and the client must acknowledge it.
    ErrorSent(bearer::TokenError),
    Finished,
}

struct ExpectedProof {
    /// The user name as sent by the client.
    name: String,
    login: Login,
    credential: Credential,
    is_known_user: bool,
    header: String,
    nonce: String,
    /// The first two messages in the form that the proof is computed over, followed by a comma.
    auth_message_prefix: String,
}

impl Exchange {
    /// Creates an exchange that is waiting for its first token.
    #[must_use]
    pub fn new(mechanism: Mechanism) -> Self {
        Self::with_nonce(mechanism, hash::random_text())
    }

    pub(super) fn with_nonce(mechanism: Mechanism, nonce: String) -> Self {
        Self { mechanism, nonce, state: State::Initial }
    }

    /// Returns the mechanism that the client chose.
    #[must_use]
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Takes the client's next token. `now_ms` is Unix time.
    pub fn step(&mut self, token: &[u8], verifiers: &dyn CredentialProvider, now_ms: u64) -> Step {
        let state = std::mem::replace(&mut self.state, State::Finished);
        if token.len() > self.mechanism.token_bytes_max() {
            return Step::Refused(AuthenticationError::TooLong);
        }
        let step = match (state, self.mechanism) {
            (State::Initial, Mechanism::Plain) => plain::check(token, verifiers).map(Step::CheckPassword),
            (State::Initial, Mechanism::OauthBearer) => self.check_token(token, verifiers, now_ms),
            (State::Initial, _) => self.challenge(token, verifiers, now_ms),
            (State::AwaitingProof(expected), mechanism) => expected.check(mechanism, token),
            (State::ErrorSent(error), _) if token == ERROR_ACKNOWLEDGEMENT => {
                Err(AuthenticationError::Token(error))
            }
            (State::ErrorSent(_), _) => {
                Err(AuthenticationError::Malformed("it does not acknowledge the error"))
            }
            (State::Finished, _) => Err(AuthenticationError::Over),
        };
        step.unwrap_or_else(Step::Refused)
    }

    fn check_token(
        &mut self,
        token: &[u8],
        verifiers: &dyn CredentialProvider,
        now_ms: u64,
    ) -> Result<Step, AuthenticationError> {
        let initial_response =
            oauthbearer::parse_initial_response(token).map_err(AuthenticationError::Malformed)?;
        let keys = verifiers.bearer().ok_or(AuthenticationError::NoTokens)?;
        match keys.check(initial_response.token, now_ms) {
            Ok(login) if initial_response.authzid.is_some_and(|name| name != login.user) => {
                Err(AuthenticationError::ActAsOther(truncate_name(&login.user)))
            }
            Ok(login) => Ok(Step::Done { answer: Vec::new(), login }),
            Err(error) => {
                self.state = State::ErrorSent(error);
                Ok(Step::Continue(INVALID_TOKEN.to_vec()))
            }
        }
    }

    /// Processes SCRAM's first message, and responds with the salt, the iteration count and both nonces.
    fn challenge(
        &mut self,
        token: &[u8],
        verifiers: &dyn CredentialProvider,
        now_ms: u64,
    ) -> Result<Step, AuthenticationError> {
        let scram::SplitMessage { header, authzid, rest } =
            scram::split_header(token).map_err(AuthenticationError::Malformed)?;
        let client_first = scram::parse_client_first(rest).map_err(AuthenticationError::Malformed)?;
        let name = client_first.user;
        if authzid.is_some_and(|authzid| authzid != name) {
            return Err(AuthenticationError::ActAsOther(truncate_name(&name)));
        }

        // Compute the decoy (a fake credential) for known users too, so that known and unknown users take the
        // same time. A delegation token id gets a different decoy than a user of the same name. Otherwise a
        // client could try the name both ways, and equal salts would reveal that the user does not exist.
        let decoy =
            decoy_credential(self.mechanism, verifiers, &format!("{}:{name}", client_first.is_token_auth));
        let found = if client_first.is_token_auth {
            verifiers
                .delegation_token(&name, self.mechanism)
                .filter(|token| token.expires_at_ms > now_ms)
                .map(|token| (token.credential, token.owner, Some(token.expires_at_ms)))
        } else {
            verifiers.credential(self.mechanism, &name).map(|credential| (credential, name.clone(), None))
        };
        let verified_credential =
            found.as_ref().filter(|_| !client_first.is_token_auth).map(|(credential, ..)| credential.clone());
        let is_known_user = found.is_some();
        let (credential, user, expires_at_ms) = found.unwrap_or_else(|| (decoy, name.clone(), None));

        let nonce = format!("{}{}", client_first.nonce, self.nonce);
        let response =
            format!("r={nonce},s={},i={}", scram::encode_base64(credential.salt()), credential.iterations);
        self.state = State::AwaitingProof(Box::new(ExpectedProof {
            login: Login {
                user,
                token: client_first.is_token_auth.then(|| name.clone()),
                expires_at_ms,
                shown: verified_credential,
            },
            name,
            credential,
            is_known_user,
            header: header.to_owned(),
            nonce,
            auth_message_prefix: format!("{rest},{response},"),
        }));
        Ok(Step::Continue(response.into_bytes()))
    }
}

impl ExpectedProof {
    fn check(self: Box<Self>, mechanism: Mechanism, token: &[u8]) -> Result<Step, AuthenticationError> {
        let client_final = scram::parse_client_final(token).map_err(AuthenticationError::Malformed)?;
        if client_final.nonce != self.nonce || client_final.header != self.header.as_bytes() {
            return Err(AuthenticationError::OtherExchange);
        }
        let auth_message = self.auth_message_prefix + client_final.without_proof;
        let is_proof_valid =
            self.credential.verify_proof(mechanism, auth_message.as_bytes(), &client_final.proof);
        if !(is_proof_valid && self.is_known_user) {
            return Err(AuthenticationError::credentials(&self.name));
        }
        let signature = self.credential.server_signature(mechanism, auth_message.as_bytes());
        Ok(Step::Done {
            answer: format!("v={}", scram::encode_base64(&signature)).into_bytes(),
            login: self.login,
        })
    }
}

/// Returns the fake credential of a nonexistent user.
pub(super) fn decoy_credential(
    mechanism: Mechanism,
    verifiers: &dyn CredentialProvider,
    user: &str,
) -> Credential {
    let Decoy { secret, iterations } = verifiers.decoy();
    Credential::decoy(mechanism, secret, iterations, user)
}

impl fmt::Debug for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Exchange").field("mechanism", &self.mechanism).finish_non_exhaustive()
    }
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Continue(_) => f.write_str("Continue([hidden])"),
            Self::Done { login, .. } => f.debug_struct("Done").field("login", login).finish_non_exhaustive(),
            Self::CheckPassword(check) => f.debug_tuple("CheckPassword").field(check).finish(),
            Self::Refused(rejection) => f.debug_tuple("Refused").field(rejection).finish(),
        }
    }
}

impl fmt::Debug for Decoy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

#[doc(hidden)]
pub use crate::former::sasl_server::*;
