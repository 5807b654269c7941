//! Who a client is, once that is known.

use std::sync::Arc;

use chronik_security::principal::Principal;
use chronik_security::sasl::{Credential, Login, Mechanism};

use crate::metadata::security::SecurityState;

/// A client that is known.
#[derive(Clone, Debug)]
pub struct Identity {
    /// By whose rights it acts.
    pub principal: Principal,
    /// How it has said so; none for a certificate, or where nobody asks.
    pub mechanism: Option<Mechanism>,
    /// Unix time in milliseconds from which on it is not known any more.
    pub ends_at_ms: Option<u64>,
    /// The id of the delegation token that it has shown.
    pub token: Option<String>,
    /// The password that it has shown, as stored.
    shown: Option<Credential>,
}

impl Identity {
    /// Whoever comes by a listener that does not ask.
    #[must_use]
    pub fn anonymous() -> Arc<Self> {
        Self::of_certificate(Principal::anonymous(), None)
    }

    /// The owner of a certificate that is good until `ends_at_ms`.
    #[must_use]
    pub fn of_certificate(principal: Principal, ends_at_ms: Option<u64>) -> Arc<Self> {
        Arc::new(Self { principal, mechanism: None, ends_at_ms, token: None, shown: None })
    }

    /// A user that has authenticated.
    #[must_use]
    pub fn of_login(login: &Login, mechanism: Mechanism, ends_at_ms: Option<u64>) -> Arc<Self> {
        let (principal, shown) = (Principal::user(&login.user), login.shown.clone());
        Arc::new(Self {
            principal,
            mechanism: Some(mechanism),
            ends_at_ms,
            token: login.token.clone(),
            shown,
        })
    }

    /// Whether the user still has the password that it has shown, or its token lasts as long as its session.
    #[must_use]
    pub fn is_current(&self, state: &SecurityState) -> bool {
        if let Some(id) = &self.token {
            return state
                .tokens
                .get(id)
                .is_some_and(|token| Some(token.grant.expires_at_ms) >= self.ends_at_ms);
        }
        let (Some(shown), Some(mechanism)) = (&self.shown, self.mechanism) else { return true };
        password(state, self.principal.name(), mechanism) == Some(shown)
    }
}

/// What a password is checked against: PLAIN has nothing of its own.
fn password<'a>(state: &'a SecurityState, user: &str, mechanism: Mechanism) -> Option<&'a Credential> {
    match mechanism {
        Mechanism::OauthBearer => None,
        Mechanism::Plain => state
            .credential(user, Mechanism::ScramSha512)
            .or_else(|| state.credential(user, Mechanism::ScramSha256)),
        scram => state.credential(user, scram),
    }
}
