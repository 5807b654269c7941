//! The client authentication state machine. It decides how each frame is treated during authentication and
//! reauthentication.
//!
//! ```text
//! [ApiVersions] ─▶ SaslHandshake v1 ─▶ SaslAuthenticate … ─▶ any request ─▶ [SaslHandshake ─▶ … to reauthenticate]
//!                  SaslHandshake v0 ─▶ raw tokens …       ─▶
//! ```
//! Pure. The state belongs to one connection and moves with it. `handlers::users::sasl` writes the responses.
//!
//! Invariants:
//! - Until the client is authenticated, only the frames above are decoded.
//! - Reauthentication must use the same user and mechanism, or the connection is closed.
//! - While a password is being checked on another thread, no further frame is processed. The result of the
//!   check takes effect with the next frame.

use std::sync::{Arc, OnceLock};

use chronik_core_metadata::security::SecurityState;
use chronik_net_codec::{ApiKey, ErrorCode};
use chronik_security::sasl::{
    AuthenticationError, CredentialProvider, Exchange, Login, Mechanism, PasswordCheck, Step,
};

use super::ListenerSecurityContext;
use super::identity::Identity;

/// Minimum time between authentications on one connection. An earlier attempt is treated as abuse.
const REAUTHENTICATION_INTERVAL_MS_MIN: u64 = 1_000;

/// How a frame is treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameAction {
    /// A request from an authenticated client.
    Serve,
    /// ApiVersions from an unauthenticated client.
    Versions,
    /// SaslHandshake.
    Handshake,
    /// SaslAuthenticate.
    Authenticate,
    /// The whole frame is a raw SASL token.
    Token,
    /// The frame is not allowed in the current state; close the connection.
    Close(&'static str),
}

/// The result of processing a SASL token.
#[derive(Debug)]
pub enum SaslProgress {
    /// Send this token; the exchange continues.
    More(Vec<u8>),
    /// Send this token; the client is authenticated for the given number of milliseconds (0 for no limit).
    Known(Vec<u8>, u64),
    /// Check the password on another thread, then call [`Pending::complete`].
    Check(PasswordCheck, Pending),
    /// Authentication failed.
    Refused(AuthenticationError),
}

/// An authentication whose password is being checked, with the slot for its result.
#[derive(Clone, Debug)]
pub struct Pending {
    constraints: AuthenticationConstraints,
    identity: Arc<OnceLock<Arc<Identity>>>,
}

/// The conditions that an authentication must meet.
#[derive(Clone, Debug)]
struct AuthenticationConstraints {
    mechanism: Mechanism,
    /// See [`ListenerSecurityContext::reauthenticate_ms`].
    session_lifetime_ms_max: u64,
    /// The client's previous identity, if it is reauthenticating.
    previous_identity: Option<Arc<Identity>>,
}

#[derive(Debug)]
enum State {
    /// No exchange is in progress: the client is either authenticated or has not started.
    Idle,
    /// SaslHandshake has named the mechanism.
    Exchange { exchange: Box<Exchange>, uses_raw_tokens: bool },
    /// A password is being checked.
    CheckingPassword(Pending),
}

/// The authentication state of a connection's client.
#[derive(Debug)]
pub struct Client {
    /// The listener's security settings, if it has any.
    listener_security: Option<Arc<ListenerSecurityContext>>,
    identity: Option<Arc<Identity>>,
    state: State,
    has_requested_versions: bool,
    /// Unix time of the last successful authentication.
    authenticated_at_ms: u64,
    /// The version of the security state that the client's credential was last checked against.
    checked_security_version: u64,
}

impl Client {
    /// Creates the state for a new client on a listener with these settings.
    #[must_use]
    pub fn new(listener_security: Option<Arc<ListenerSecurityContext>>) -> Self {
        let requires_authentication = listener_security.as_ref().is_some_and(|listener_security| {
            listener_security.protocol.has_sasl() || listener_security.protocol.has_tls()
        });
        Self {
            listener_security,
            identity: (!requires_authentication).then(Identity::anonymous),
            state: State::Idle,
            has_requested_versions: false,
            authenticated_at_ms: 0,
            checked_security_version: 0,
        }
    }

    /// Returns the client's identity, if it is authenticated.
    #[must_use]
    pub fn identity(&self) -> Option<&Arc<Identity>> {
        self.identity.as_ref()
    }

    /// Returns whether the client has yet to authenticate.
    #[must_use]
    pub fn is_unauthenticated(&self) -> bool {
        let is_checked =
            matches!(&self.state, State::CheckingPassword(pending) if pending.identity.get().is_some());
        self.identity.is_none() && !is_checked
    }

    /// Returns whether the client's requests may be pipelined, which requires completed authentication.
    #[must_use]
    pub fn may_pipeline(&self) -> bool {
        self.identity.is_some() && matches!(self.state, State::Idle)
    }

    fn has_sasl(&self) -> bool {
        self.listener_security.as_ref().is_some_and(|listener_security| listener_security.protocol.has_sasl())
    }

    /// Sets the identity from the TLS handshake, which is anonymous if no certificate is needed. Has no
    /// effect if the listener uses SASL.
    pub fn set_tls_identity(&mut self, identity: Arc<Identity>) {
        if !self.has_sasl() {
            self.identity = Some(identity);
        }
    }

    /// Classifies the next frame by its API key. `state` is the latest known security state.
    pub fn classify_frame(&mut self, key: Option<i16>, state: &SecurityState, now_ms: u64) -> FrameAction {
        if let State::CheckingPassword(pending) = &self.state {
            let Some(identity) = pending.identity.get().cloned() else {
                return FrameAction::Close("the client sent a request before its password was checked");
            };
            self.identity = Some(identity);
            (self.state, self.authenticated_at_ms) = (State::Idle, now_ms);
        }
        let api = key.and_then(ApiKey::from_key);
        match (&self.state, &self.identity) {
            (State::Exchange { uses_raw_tokens: true, .. }, _) => FrameAction::Token,
            (State::Exchange { .. }, _) => match api {
                Some(ApiKey::SaslAuthenticate) => FrameAction::Authenticate,
                _ => FrameAction::Close("the client sent another request during authentication"),
            },
            (_, None) => match api {
                Some(ApiKey::ApiVersions) if !self.has_requested_versions => FrameAction::Versions,
                Some(ApiKey::SaslHandshake) if self.has_sasl() => FrameAction::Handshake,
                _ => FrameAction::Close("the client sent a request before authenticating"),
            },
            (_, Some(identity)) => match api {
                Some(ApiKey::SaslHandshake) => FrameAction::Handshake,
                Some(ApiKey::SaslAuthenticate) => FrameAction::Authenticate,
                _ if identity.ends_at_ms.is_some_and(|end_ms| now_ms >= end_ms) => {
                    FrameAction::Close("the client did not reauthenticate in time")
                }
                _ if self.checked_security_version != state.changes
                    && !identity.is_credential_valid(state) =>
                {
                    FrameAction::Close("the client's password or delegation token is no longer valid")
                }
                _ => {
                    self.checked_security_version = state.changes;
                    FrameAction::Serve
                }
            },
        }
    }

    /// Records that ApiVersions was answered successfully.
    pub fn on_api_versions(&mut self) {
        self.has_requested_versions = true;
    }

    /// Processes a SaslHandshake. Returns the error code and the listener's mechanisms. After an error, the
    /// caller closes the connection of an unauthenticated client.
    pub fn handle_sasl_handshake(
        &mut self,
        mechanism: &str,
        version: i16,
        now_ms: u64,
    ) -> (ErrorCode, Vec<&'static str>) {
        let listener_security =
            self.listener_security.as_ref().filter(|listener_security| listener_security.protocol.has_sasl());
        let names = listener_security.map_or_else(Vec::new, |listener_security| {
            listener_security.mechanisms.iter().map(|one| one.name()).collect()
        });
        if let Some(identity) = &self.identity {
            let is_too_soon = now_ms < self.authenticated_at_ms + REAUTHENTICATION_INTERVAL_MS_MIN;
            if listener_security.is_none() || identity.ends_at_ms.is_none() || is_too_soon {
                return (ErrorCode::IllegalSaslState, names);
            }
        }
        let chosen = Mechanism::from_name(mechanism).filter(|chosen| {
            listener_security.is_some_and(|listener_security| listener_security.mechanisms.contains(chosen))
        });
        let Some(chosen) = chosen else { return (ErrorCode::UnsupportedSaslMechanism, names) };
        self.state =
            State::Exchange { exchange: Box::new(Exchange::new(chosen)), uses_raw_tokens: version == 0 };
        (ErrorCode::None, names)
    }

    /// Returns the mechanism of the authentication in progress.
    #[must_use]
    pub fn mechanism(&self) -> Option<Mechanism> {
        match &self.state {
            State::Exchange { exchange, .. } => Some(exchange.mechanism()),
            State::CheckingPassword(pending) => Some(pending.constraints.mechanism),
            State::Idle => None,
        }
    }

    /// Processes a SASL token. Returns `None` if no exchange is in progress.
    pub fn handle_sasl_token(
        &mut self,
        token: &[u8],
        verifiers: &dyn CredentialProvider,
        state: &SecurityState,
        now_ms: u64,
    ) -> Option<SaslProgress> {
        let State::Exchange { exchange, .. } = &mut self.state else { return None };
        let constraints = AuthenticationConstraints {
            mechanism: exchange.mechanism(),
            session_lifetime_ms_max: self
                .listener_security
                .as_ref()
                .map_or(0, |listener_security| listener_security.reauthenticate_ms),
            previous_identity: self.identity.clone(),
        };
        Some(match exchange.step(token, verifiers, now_ms) {
            Step::Continue(response) => SaslProgress::More(response),
            Step::Refused(rejection) => SaslProgress::Refused(rejection),
            Step::CheckPassword(check) => {
                let pending = Pending { constraints, identity: Arc::default() };
                self.state = State::CheckingPassword(pending.clone());
                SaslProgress::Check(check, pending)
            }
            Step::Done { answer: response, login } => match constraints.identify(&login, state, now_ms) {
                Err(rejection) => SaslProgress::Refused(rejection),
                Ok((identity, lifetime_ms)) => {
                    self.identity = Some(identity);
                    (self.state, self.authenticated_at_ms) = (State::Idle, now_ms);
                    SaslProgress::Known(response, lifetime_ms)
                }
            },
        })
    }
}

impl AuthenticationConstraints {
    /// Returns the authenticated identity and its session lifetime (0 for no limit). A client that
    /// reauthenticates must keep its user and mechanism.
    fn identify(
        &self,
        login: &Login,
        state: &SecurityState,
        now_ms: u64,
    ) -> Result<(Arc<Identity>, u64), AuthenticationError> {
        let Self { mechanism, session_lifetime_ms_max: limit_ms, previous_identity: before } = self;
        let is_same = |before: &Arc<Identity>| {
            before.principal.name() == login.user && before.mechanism == Some(*mechanism)
        };
        if !before.as_ref().is_none_or(is_same) {
            return Err(AuthenticationError::ActAsOther(login.user.clone()));
        }
        let credential_lifetime_ms = login.expires_at_ms.map(|end_ms| end_ms.saturating_sub(now_ms).max(1));
        let limit_ms = Some(*limit_ms).filter(|limit_ms| *limit_ms > 0);
        let lifetime_ms = credential_lifetime_ms.into_iter().chain(limit_ms).min().unwrap_or(0);
        let expires_at_ms = (lifetime_ms > 0).then(|| now_ms.saturating_add(lifetime_ms));
        let identity = Identity::of_login(login, *mechanism, expires_at_ms);
        // The credential may have changed since the client's first token.
        if !identity.is_credential_valid(state) {
            return Err(AuthenticationError::Credentials(login.user.clone()));
        }
        Ok((identity, lifetime_ms))
    }
}

impl Pending {
    /// Completes the authentication after a successful password check, with effect from the next frame.
    /// Returns the session lifetime in milliseconds (0 for no limit).
    ///
    /// # Errors
    /// If authentication fails despite the correct password.
    pub fn complete(
        &self,
        login: &Login,
        state: &SecurityState,
        now_ms: u64,
    ) -> Result<u64, AuthenticationError> {
        let (identity, lifetime_ms) = self.constraints.identify(login, state, now_ms)?;
        // This is the only writer, so setting the value cannot fail.
        let _ = self.identity.set(identity);
        Ok(lifetime_ms)
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::authentication::*;
