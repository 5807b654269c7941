//! The identity of an authenticated client.

use std::sync::Arc;

use chronik_core_metadata::security::SecurityState;
use chronik_security::principal::Principal;
use chronik_security::sasl::{Credential, Login, Mechanism};

/// An authenticated client.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The principal used for authorization.
    pub principal: Principal,
    /// The SASL mechanism; `None` for a certificate or a listener without authentication.
    pub mechanism: Option<Mechanism>,
    /// Unix time in milliseconds at which the authentication expires.
    pub ends_at_ms: Option<u64>,
    /// Id of the delegation token that the client authenticated with.
    pub token: Option<String>,
    /// The stored credential of the password that the client authenticated with.
    credential: Option<Credential>,
}

impl Identity {
    /// Returns the identity of clients on a listener without authentication.
    #[must_use]
    pub fn anonymous() -> Arc<Self> {
        Self::of_certificate(Principal::anonymous(), None)
    }

    /// Returns the identity for a certificate that is valid until `expires_at_ms`.
    #[must_use]
    pub fn of_certificate(principal: Principal, expires_at_ms: Option<u64>) -> Arc<Self> {
        Arc::new(Self {
            principal,
            mechanism: None,
            ends_at_ms: expires_at_ms,
            token: None,
            credential: None,
        })
    }

    /// Returns the identity of a user that has authenticated with SASL.
    #[must_use]
    pub fn of_login(login: &Login, mechanism: Mechanism, expires_at_ms: Option<u64>) -> Arc<Self> {
        let (principal, credential) = (Principal::user(&login.user), login.shown.clone());
        Arc::new(Self {
            principal,
            mechanism: Some(mechanism),
            ends_at_ms: expires_at_ms,
            token: login.token.clone(),
            credential,
        })
    }

    /// Returns whether the client's credential is still valid: its password is unchanged, or its delegation
    /// token lasts at least as long as its session.
    #[must_use]
    pub fn is_credential_valid(&self, state: &SecurityState) -> bool {
        if let Some(id) = &self.token {
            return state
                .tokens
                .get(id)
                .is_some_and(|token| Some(token.grant.expires_at_ms) >= self.ends_at_ms);
        }
        let (Some(credential), Some(mechanism)) = (&self.credential, self.mechanism) else { return true };
        stored_credential(state, self.principal.name(), mechanism) == Some(credential)
    }
}

/// Returns the stored credential for a user and mechanism. PLAIN has no stored credential of its own, and
/// uses one of the user's SCRAM credentials.
fn stored_credential<'a>(
    state: &'a SecurityState,
    user: &str,
    mechanism: Mechanism,
) -> Option<&'a Credential> {
    match mechanism {
        Mechanism::OauthBearer => None,
        Mechanism::Plain => state
            .credential(user, Mechanism::ScramSha512)
            .or_else(|| state.credential(user, Mechanism::ScramSha256)),
        scram => state.credential(user, scram),
    }
}
