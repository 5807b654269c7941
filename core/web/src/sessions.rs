//! The sessions of logged-in users, and the tokens that prove that a form came from one of the console's pages.
//!
//! Sessions live in the memory of one node. The table holds only a keyed hash of each session id.
//!
//! Invariant: a session ends when its user's password changes or its bearer token expires.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chronik_core_metadata::security::SecurityState;
use chronik_core_security::identity::Identity;

use super::page_request::PageError;

/// Maximum number of sessions on a node, and of one user. The least recently used session makes way.
const SESSIONS_MAX: usize = 1_000;
const SESSIONS_PER_USER_MAX: usize = 20;
/// Time without a request after which a session ends.
const IDLE_TIMEOUT_MS: u64 = 3_600_000;
/// Time since the login after which a session ends.
const LIFETIME_MS: u64 = 12 * 3_600_000;

struct Session {
    identity: Arc<Identity>,
    expires_at_ms: u64,
    last_used_at_ms: u64,
}

/// The sessions of a node. Times are Unix times.
pub(super) struct Sessions {
    key: hmac::Key,
    by_hash: Mutex<BTreeMap<String, Session>>,
}

impl Default for Sessions {
    fn default() -> Self {
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            by_hash: Mutex::default(),
        }
    }
}

impl Sessions {
    /// Starts a session and returns its id.
    pub(super) fn start(&self, identity: Arc<Identity>, now_ms: u64) -> String {
        let id = URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        let mut sessions = self.lock();
        let is_same_user = |session: &Session| session.identity.principal == identity.principal;
        let has_too_many =
            sessions.values().filter(|session| is_same_user(session)).count() >= SESSIONS_PER_USER_MAX;
        if has_too_many || sessions.len() >= SESSIONS_MAX {
            let candidates = sessions.iter().filter(|(_, session)| !has_too_many || is_same_user(session));
            let oldest =
                candidates.min_by_key(|(_, session)| session.last_used_at_ms).map(|(hash, _)| hash.clone());
            sessions.remove(&oldest.unwrap_or_default());
        }
        let ends_at_ms = identity.ends_at_ms.unwrap_or(u64::MAX).min(now_ms + LIFETIME_MS);
        sessions
            .insert(self.hash(&id), Session { identity, expires_at_ms: ends_at_ms, last_used_at_ms: now_ms });
        id
    }

    /// Returns the user of a session that is still valid.
    pub(super) fn resume(&self, id: &str, security: &SecurityState, now_ms: u64) -> Option<Arc<Identity>> {
        let (hash, mut sessions) = (self.hash(id), self.lock());
        let session = sessions.get_mut(&hash)?;
        if now_ms >= session.expires_at_ms.min(session.last_used_at_ms + IDLE_TIMEOUT_MS)
            || !session.identity.is_credential_valid(security)
        {
            sessions.remove(&hash);
            return None;
        }
        session.last_used_at_ms = now_ms;
        Some(session.identity.clone())
    }

    pub(super) fn end(&self, id: &str) {
        self.lock().remove(&self.hash(id));
    }

    /// Returns the token for the forms that are shown to `subject`.
    pub(super) fn token(&self, subject: &str) -> String {
        URL_SAFE_NO_PAD.encode(hmac::sign(&self.key, subject.as_bytes()))
    }

    /// Checks the token of a form, in constant time.
    pub(super) fn check_token(&self, subject: &str, token: &str) -> Result<(), PageError> {
        let token = URL_SAFE_NO_PAD.decode(token).unwrap_or_default();
        hmac::verify(&self.key, subject.as_bytes(), &token)
            .map_err(|_| PageError::new(403, "The form has expired. Go back, reload the page and try again."))
    }

    fn hash(&self, id: &str) -> String {
        self.token(&format!("hash {id}"))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Session>> {
        self.by_hash.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use chronik_security::principal::Principal;

    use super::*;

    fn user(name: &str, ends_at_ms: Option<u64>) -> Arc<Identity> {
        Identity::of_certificate(Principal::user(name), ends_at_ms)
    }

    #[test]
    fn a_session_ends_when_idle_old_or_expired() {
        let (sessions, state) = (Sessions::default(), SecurityState::default());
        let is_valid = |id: &str, now_ms| sessions.resume(id, &state, now_ms).is_some();
        let [idle, active, expiring] = [None, None, Some(500)].map(|end| sessions.start(user("a", end), 0));
        assert!(is_valid(&expiring, 499) && !is_valid(&expiring, 500) && !is_valid("unknown", 0));
        assert!(!is_valid(&idle, IDLE_TIMEOUT_MS));
        assert!(
            (0..LIFETIME_MS).step_by(IDLE_TIMEOUT_MS as usize / 2).all(|now_ms| is_valid(&active, now_ms))
        );
        assert!(!is_valid(&active, LIFETIME_MS));
    }

    #[test]
    fn one_user_cannot_evict_the_sessions_of_others() {
        let (sessions, state) = (Sessions::default(), SecurityState::default());
        let other = sessions.start(user("other", None), 0);
        (1..2_000).for_each(|now_ms| drop(sessions.start(user("busy", None), now_ms)));
        assert!(sessions.resume(&other, &state, 2_000).is_some());
        assert_eq!(sessions.lock().len(), 1 + SESSIONS_PER_USER_MAX);
        (0..2_000).for_each(|number| drop(sessions.start(user(&number.to_string(), None), 3_000)));
        assert_eq!(sessions.lock().len(), SESSIONS_MAX);
    }

    #[test]
    fn a_token_is_valid_only_for_its_subject_and_node() {
        let sessions = Sessions::default();
        let token = sessions.token("a");
        assert!(sessions.check_token("a", &token).is_ok());
        assert!(sessions.check_token("b", &token).is_err() && sessions.check_token("a", "").is_err());
        assert!(Sessions::default().check_token("a", &token).is_err());
    }
}
