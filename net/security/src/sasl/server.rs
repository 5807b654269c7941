//! One authentication as the server sees it: a token in, what to do next out.
//!
//! The connection owns the [`Exchange`] and drops it after the last step; the node answers for users and keys through
//! [`Verifiers`]. No clock and no socket in here. Nothing is slow except the check of a plain password, which is handed
//! out for a thread of its own.
//!
//! # Invariants
//! - After the end, good or bad, each further token is refused: a last message cannot be sent twice.
//! - A user that does not exist gets as far as one that does, and fails where a wrong password fails.

use std::fmt;
use std::sync::LazyLock;

use super::credential::{Credential, ITERATIONS};
use super::oauthbearer::{self, INVALID_TOKEN, UNDERSTOOD};
use super::plain::{self, PasswordCheck};
use super::{Mechanism, bearer, hash, scram};

/// Who has logged in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The name, without `User:`.
    pub user: String,
    /// The id of the delegation token that it has shown: such a client may not ask for another one.
    pub token: Option<String>,
    /// When what it showed ceases to be good, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// What was stored of the user's password when the client proved that it has it. By now there may be another.
    pub shown: Option<Credential>,
}

/// What to do after a token.
pub enum Step {
    /// Send this; another token follows.
    Continue(Vec<u8>),
    /// Send this; the client is in.
    Done {
        /// The last token of the server.
        answer: Vec<u8>,
        /// Who the client is.
        login: Login,
    },
    /// Let a thread that serves nobody else run this: it takes milliseconds. The answer to a success is empty.
    CheckPassword(PasswordCheck),
    /// Log it, tell the client no more than the mechanism, and close.
    Refused(Refusal),
}

/// Why a client does not get in: for the log, not for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Not what the mechanism prescribes.
    #[error("the message is malformed: {0}")]
    Malformed(&'static str),
    /// Longer than any honest one.
    #[error("the message is too long")]
    TooLong,
    /// Sent after the end.
    #[error("the exchange is over")]
    Over,
    /// A wrong password, or no such user: nobody needs to know which.
    #[error("the password of {0:?} is wrong, or there is no such user")]
    Credentials(String),
    /// Wants to act under another name than its own.
    #[error("{0:?} asks to act as somebody else")]
    ActAsOther(String),
    /// The last message is not from the exchange that the first one began.
    #[error("the last message belongs to another exchange")]
    OtherExchange,
    /// The bearer's token is not good.
    #[error("the token is not good: {0}")]
    Token(#[from] bearer::TokenError),
    /// There are no keys to check a bearer's token with.
    #[error("tokens are not taken here")]
    NoTokens,
}

impl Refusal {
    /// Names as long as a message would fill the log.
    pub(super) fn credentials(user: &str) -> Self {
        Self::Credentials(shown(user))
    }
}

pub(super) fn shown(user: &str) -> String {
    user.chars().take(100).collect()
}

/// What the node knows.
pub trait Verifiers {
    /// What is stored of the user's password, for one of the two SCRAM mechanisms. PLAIN asks for it too.
    fn credential(&self, mechanism: Mechanism, user: &str) -> Option<Credential>;

    /// The delegation token with this id.
    fn delegation_token(&self, id: &str, mechanism: Mechanism) -> Option<TokenCredential> {
        let _ = (id, mechanism);
        None
    }

    /// What bearers' tokens are checked with.
    fn bearer(&self) -> Option<&bearer::Keys>;

    /// What the credential of a user that does not exist is made from.
    ///
    /// The default differs between nodes and after a restart, by which a patient stranger can tell who exists: give a
    /// secret of the cluster instead.
    fn decoy(&self) -> Decoy<'_> {
        static SECRET: LazyLock<[u8; 32]> = LazyLock::new(hash::random);
        Decoy { secret: &*SECRET, iterations: *ITERATIONS.start() }
    }
}

/// What unknown users are imitated with.
pub struct Decoy<'a> {
    /// Known to the cluster only.
    pub secret: &'a [u8],
    /// As most users have.
    pub iterations: u32,
}

/// What is stored of a delegation token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenCredential {
    /// Of its HMAC, which serves as the password.
    pub credential: Credential,
    /// As whom its bearer acts.
    pub owner: String,
    /// Its end, in Unix milliseconds.
    pub expires_at_ms: u64,
}

/// One authentication.
pub struct Exchange {
    mechanism: Mechanism,
    /// Ours for SCRAM.
    nonce: String,
    state: State,
}

enum State {
    Begin,
    /// SCRAM: the server has sent salt and nonce.
    Proof(Box<ExpectedProof>),
    /// OAUTHBEARER: the client has been told and has to say that it understood.
    Told(bearer::TokenError),
    Over,
}

struct ExpectedProof {
    /// As the client gave it.
    name: String,
    login: Login,
    credential: Credential,
    is_known: bool,
    header: String,
    nonce: String,
    /// The first two messages as the proof covers them, with a comma at the end.
    messages: String,
}

impl Exchange {
    /// Before the first token.
    #[must_use]
    pub fn new(mechanism: Mechanism) -> Self {
        Self::with_nonce(mechanism, hash::random_text())
    }

    pub(super) fn with_nonce(mechanism: Mechanism, nonce: String) -> Self {
        Self { mechanism, nonce, state: State::Begin }
    }

    /// Which mechanism the client has chosen.
    #[must_use]
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Takes the client's next token. `now_ms` is Unix time.
    pub fn step(&mut self, token: &[u8], verifiers: &dyn Verifiers, now_ms: u64) -> Step {
        let state = std::mem::replace(&mut self.state, State::Over);
        if token.len() > self.mechanism.token_bytes_max() {
            return Step::Refused(Refusal::TooLong);
        }
        let step = match (state, self.mechanism) {
            (State::Begin, Mechanism::Plain) => plain::check(token, verifiers).map(Step::CheckPassword),
            (State::Begin, Mechanism::OauthBearer) => self.check_token(token, verifiers, now_ms),
            (State::Begin, _) => self.challenge(token, verifiers, now_ms),
            (State::Proof(expected), mechanism) => expected.check(mechanism, token),
            (State::Told(error), _) if token == UNDERSTOOD => Err(Refusal::Token(error)),
            (State::Told(_), _) => Err(Refusal::Malformed("it does not answer the error")),
            (State::Over, _) => Err(Refusal::Over),
        };
        step.unwrap_or_else(Step::Refused)
    }

    fn check_token(&mut self, token: &[u8], verifiers: &dyn Verifiers, now_ms: u64) -> Result<Step, Refusal> {
        let presented = oauthbearer::presented(token).map_err(Refusal::Malformed)?;
        let keys = verifiers.bearer().ok_or(Refusal::NoTokens)?;
        match keys.check(presented.token, now_ms) {
            Ok(login) if presented.act_as.is_some_and(|name| name != login.user) => {
                Err(Refusal::ActAsOther(shown(&login.user)))
            }
            Ok(login) => Ok(Step::Done { answer: Vec::new(), login }),
            Err(error) => {
                self.state = State::Told(error);
                Ok(Step::Continue(INVALID_TOKEN.to_vec()))
            }
        }
    }

    /// SCRAM's first message: answers with salt, iterations and both nonces.
    fn challenge(&mut self, token: &[u8], verifiers: &dyn Verifiers, now_ms: u64) -> Result<Step, Refusal> {
        let scram::Headed { header, act_as, rest } = scram::headed(token).map_err(Refusal::Malformed)?;
        let first = scram::client_first(rest).map_err(Refusal::Malformed)?;
        let name = first.user;
        if act_as.is_some_and(|act_as| act_as != name) {
            return Err(Refusal::ActAsOther(shown(&name)));
        }

        // Made for known users too, so that both take the same time.
        // A token has another one than a user of its name: else equal salts would tell that there is no such user.
        let decoy = decoy(self.mechanism, verifiers, &format!("{}:{name}", first.by_token));
        let found = if first.by_token {
            verifiers
                .delegation_token(&name, self.mechanism)
                .filter(|token| token.expires_at_ms > now_ms)
                .map(|token| (token.credential, token.owner, Some(token.expires_at_ms)))
        } else {
            verifiers.credential(self.mechanism, &name).map(|credential| (credential, name.clone(), None))
        };
        let shown = found.as_ref().filter(|_| !first.by_token).map(|(credential, ..)| credential.clone());
        let is_known = found.is_some();
        let (credential, user, expires_at_ms) = found.unwrap_or_else(|| (decoy, name.clone(), None));

        let nonce = format!("{}{}", first.nonce, self.nonce);
        let answer = format!("r={nonce},s={},i={}", scram::encode(credential.salt()), credential.iterations);
        self.state = State::Proof(Box::new(ExpectedProof {
            login: Login { user, token: first.by_token.then(|| name.clone()), expires_at_ms, shown },
            name,
            credential,
            is_known,
            header: header.to_owned(),
            nonce,
            messages: format!("{rest},{answer},"),
        }));
        Ok(Step::Continue(answer.into_bytes()))
    }
}

impl ExpectedProof {
    fn check(self: Box<Self>, mechanism: Mechanism, token: &[u8]) -> Result<Step, Refusal> {
        let last = scram::client_final(token).map_err(Refusal::Malformed)?;
        if last.nonce != self.nonce || last.header != self.header.as_bytes() {
            return Err(Refusal::OtherExchange);
        }
        let messages = self.messages + last.without_proof;
        let is_proof = self.credential.is_proof(mechanism, messages.as_bytes(), &last.proof);
        if !(is_proof && self.is_known) {
            return Err(Refusal::credentials(&self.name));
        }
        let signature = self.credential.server_signature(mechanism, messages.as_bytes());
        Ok(Step::Done { answer: format!("v={}", scram::encode(&signature)).into_bytes(), login: self.login })
    }
}

/// The credential of a user that does not exist.
pub(super) fn decoy(mechanism: Mechanism, verifiers: &dyn Verifiers, user: &str) -> Credential {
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
            Self::Refused(refusal) => f.debug_tuple("Refused").field(refusal).finish(),
        }
    }
}

impl fmt::Debug for Decoy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}
