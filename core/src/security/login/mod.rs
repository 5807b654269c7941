//! How a client says who it is: what each of its frames is taken for until it is known, and again when it has
//! to renew that.
//!
//! ```text
//! [ApiVersions] ─▶ SaslHandshake v1 ─▶ SaslAuthenticate … ─▶ any request ─▶ [SaslHandshake ─▶ … to renew]
//!                  SaslHandshake v0 ─▶ bare tokens …      ─▶
//! ```
//! Pure; belongs to one connection and moves with it. The answers are written by `handlers::login`.
//!
//! Invariants: until the client is known, no frame but these is looked into; a connection is renewed by the
//! same user and mechanism or closed; what a password check decides off the shard counts from the next frame
//! on, and no frame starts before that.

use std::sync::{Arc, OnceLock};

use chronik_net::codec::{ApiKey, ErrorCode};
use chronik_security::sasl::{Exchange, Login, Mechanism, PasswordCheck, Refusal, Step, Verifiers};

use super::Gate;
use super::identity::Identity;
use crate::metadata::security::SecurityState;

/// A client that renews sooner than this after the last time is up to something else.
const RENEW_AFTER_MS: u64 = 1_000;

/// What a frame is taken for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// A request of a client that is known.
    Serve,
    /// ApiVersions of a client that is not.
    Versions,
    /// SaslHandshake.
    Handshake,
    /// SaslAuthenticate.
    Authenticate,
    /// The whole frame is a token.
    Token,
    /// Nothing that may come now: the connection is closed.
    Close(&'static str),
}

/// What a token has led to.
#[derive(Debug)]
pub enum Progress {
    /// Send this; more is to come.
    More(Vec<u8>),
    /// Send this; the client is known, for so many milliseconds (0 for good).
    Known(Vec<u8>, u64),
    /// The password is to be checked off the shard; then [`Pending::settle`].
    Check(PasswordCheck, Pending),
    /// The client is not who it says.
    Refused(Refusal),
}

/// A login whose password is being checked, and where the result goes.
#[derive(Clone, Debug)]
pub struct Pending {
    terms: Terms,
    identity: Arc<OnceLock<Arc<Identity>>>,
}

/// What a login must fit.
#[derive(Clone, Debug)]
struct Terms {
    mechanism: Mechanism,
    /// See [`Gate::reauthenticate_ms`].
    limit_ms: u64,
    /// Who it was before.
    before: Option<Arc<Identity>>,
}

#[derive(Debug)]
enum State {
    /// Nothing is under way: the client is known, or has still to begin.
    Rest,
    /// SaslHandshake has named the mechanism.
    Exchange { exchange: Box<Exchange>, is_bare: bool },
    /// A password is being checked.
    Checking(Pending),
}

/// What a connection knows of its client.
#[derive(Debug)]
pub struct Client {
    /// What its listener asks; none for nothing.
    gate: Option<Arc<Gate>>,
    identity: Option<Arc<Identity>>,
    state: State,
    has_asked_versions: bool,
    /// When it was last found to be who it is, Unix time.
    known_at_ms: u64,
    /// The state of the users that it was last compared with.
    seen_changes: u64,
}

impl Client {
    /// Somebody has come by a listener that asks this.
    #[must_use]
    pub fn new(gate: Option<Arc<Gate>>) -> Self {
        let asks = gate.as_ref().is_some_and(|gate| gate.protocol.has_sasl() || gate.protocol.has_tls());
        Self {
            gate,
            identity: (!asks).then(Identity::anonymous),
            state: State::Rest,
            has_asked_versions: false,
            known_at_ms: 0,
            seen_changes: 0,
        }
    }

    /// Who it is, if that is known.
    #[must_use]
    pub fn identity(&self) -> Option<&Arc<Identity>> {
        self.identity.as_ref()
    }

    /// Whether it has still to say who it is.
    #[must_use]
    pub fn is_stranger(&self) -> bool {
        let is_checked = matches!(&self.state, State::Checking(pending) if pending.identity.get().is_some());
        self.identity.is_none() && !is_checked
    }

    /// Whether its frames are requests that may overtake each other.
    #[must_use]
    pub fn may_pipeline(&self) -> bool {
        self.identity.is_some() && matches!(self.state, State::Rest)
    }

    fn has_sasl(&self) -> bool {
        self.gate.as_ref().is_some_and(|gate| gate.protocol.has_sasl())
    }

    /// Its certificate says who it is, or it needs none. Without effect where the listener asks for more.
    pub fn certified(&mut self, identity: Arc<Identity>) {
        if !self.has_sasl() {
            self.identity = Some(identity);
        }
    }

    /// What the next frame is, by the key that it begins with. `state` is the newest that is known.
    pub fn admit(&mut self, key: Option<i16>, state: &SecurityState, now_ms: u64) -> Admission {
        if let State::Checking(pending) = &self.state {
            let Some(identity) = pending.identity.get().cloned() else {
                return Admission::Close("a frame before the password was checked");
            };
            self.identity = Some(identity);
            (self.state, self.known_at_ms) = (State::Rest, now_ms);
        }
        let api = key.and_then(ApiKey::from_key);
        match (&self.state, &self.identity) {
            (State::Exchange { is_bare: true, .. }, _) => Admission::Token,
            (State::Exchange { .. }, _) => match api {
                Some(ApiKey::SaslAuthenticate) => Admission::Authenticate,
                _ => Admission::Close("a request in the midst of authentication"),
            },
            (_, None) => match api {
                Some(ApiKey::ApiVersions) if !self.has_asked_versions => Admission::Versions,
                Some(ApiKey::SaslHandshake) if self.has_sasl() => Admission::Handshake,
                _ => Admission::Close("a request before the client has authenticated"),
            },
            (_, Some(identity)) => match api {
                Some(ApiKey::SaslHandshake) => Admission::Handshake,
                Some(ApiKey::SaslAuthenticate) => Admission::Authenticate,
                _ if identity.ends_at_ms.is_some_and(|end_ms| now_ms >= end_ms) => {
                    Admission::Close("the client did not authenticate again in time")
                }
                _ if self.seen_changes != state.changes && !identity.is_current(state) => {
                    Admission::Close("the password or token that the client has shown is gone")
                }
                _ => {
                    self.seen_changes = state.changes;
                    Admission::Serve
                }
            },
        }
    }

    /// ApiVersions was answered with what is served.
    pub fn told_versions(&mut self) {
        self.has_asked_versions = true;
    }

    /// SaslHandshake: the error, and the mechanisms of the listener. A client that is not known is closed
    /// after an error.
    pub fn choose(&mut self, mechanism: &str, version: i16, now_ms: u64) -> (ErrorCode, Vec<&'static str>) {
        let gate = self.gate.as_ref().filter(|gate| gate.protocol.has_sasl());
        let names = gate.map_or_else(Vec::new, |gate| gate.mechanisms.iter().map(|one| one.name()).collect());
        if let Some(identity) = &self.identity {
            let is_soon = now_ms < self.known_at_ms + RENEW_AFTER_MS;
            if gate.is_none() || identity.ends_at_ms.is_none() || is_soon {
                return (ErrorCode::IllegalSaslState, names);
            }
        }
        let chosen = Mechanism::from_name(mechanism)
            .filter(|chosen| gate.is_some_and(|gate| gate.mechanisms.contains(chosen)));
        let Some(chosen) = chosen else { return (ErrorCode::UnsupportedSaslMechanism, names) };
        self.state = State::Exchange { exchange: Box::new(Exchange::new(chosen)), is_bare: version == 0 };
        (ErrorCode::None, names)
    }

    /// The mechanism by which it is saying who it is.
    #[must_use]
    pub fn mechanism(&self) -> Option<Mechanism> {
        match &self.state {
            State::Exchange { exchange, .. } => Some(exchange.mechanism()),
            State::Checking(pending) => Some(pending.terms.mechanism),
            State::Rest => None,
        }
    }

    /// Takes a token; none where no exchange is under way.
    pub fn take_token(
        &mut self,
        token: &[u8],
        verifiers: &dyn Verifiers,
        state: &SecurityState,
        now_ms: u64,
    ) -> Option<Progress> {
        let State::Exchange { exchange, .. } = &mut self.state else { return None };
        let terms = Terms {
            mechanism: exchange.mechanism(),
            limit_ms: self.gate.as_ref().map_or(0, |gate| gate.reauthenticate_ms),
            before: self.identity.clone(),
        };
        Some(match exchange.step(token, verifiers, now_ms) {
            Step::Continue(answer) => Progress::More(answer),
            Step::Refused(refusal) => Progress::Refused(refusal),
            Step::CheckPassword(check) => {
                let pending = Pending { terms, identity: Arc::default() };
                self.state = State::Checking(pending.clone());
                Progress::Check(check, pending)
            }
            Step::Done { answer, login } => match terms.identify(&login, state, now_ms) {
                Err(refusal) => Progress::Refused(refusal),
                Ok((identity, lifetime_ms)) => {
                    self.identity = Some(identity);
                    (self.state, self.known_at_ms) = (State::Rest, now_ms);
                    Progress::Known(answer, lifetime_ms)
                }
            },
        })
    }
}

impl Terms {
    /// Who has logged in, and for how long (0 for good); a client that renews must be the one that it was.
    fn identify(
        &self,
        login: &Login,
        state: &SecurityState,
        now_ms: u64,
    ) -> Result<(Arc<Identity>, u64), Refusal> {
        let Self { mechanism, limit_ms, before } = self;
        let is_same = |before: &Arc<Identity>| {
            before.principal.name() == login.user && before.mechanism == Some(*mechanism)
        };
        if !before.as_ref().is_none_or(is_same) {
            return Err(Refusal::ActAsOther(login.user.clone()));
        }
        let left_ms = login.expires_at_ms.map(|end_ms| end_ms.saturating_sub(now_ms).max(1));
        let limit_ms = Some(*limit_ms).filter(|limit_ms| *limit_ms > 0);
        let lifetime_ms = left_ms.into_iter().chain(limit_ms).min().unwrap_or(0);
        let ends_at_ms = (lifetime_ms > 0).then(|| now_ms.saturating_add(lifetime_ms));
        let identity = Identity::of_login(login, *mechanism, ends_at_ms);
        // It may have been changed since the client's first token.
        if !identity.is_current(state) {
            return Err(Refusal::Credentials(login.user.clone()));
        }
        Ok((identity, lifetime_ms))
    }
}

impl Pending {
    /// The password was right. The next frame finds the client known; for how long, in milliseconds (0 for
    /// good).
    ///
    /// # Errors
    /// When it may not log in all the same.
    pub fn settle(&self, login: &Login, state: &SecurityState, now_ms: u64) -> Result<u64, Refusal> {
        let (identity, lifetime_ms) = self.terms.identify(login, state, now_ms)?;
        // Nobody else settles it.
        let _ = self.identity.set(identity);
        Ok(lifetime_ms)
    }
}

#[cfg(test)]
mod tests;
