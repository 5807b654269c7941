//! PLAIN: a clear-text user name and password, checked against the SCRAM credentials.
//!
//! The check takes milliseconds by design, so it runs on a dedicated thread. A node-wide [`PasswordCache`]
//! remembers successful checks, so that clients that all reconnect after a restart do not wait in a long
//! queue.

use std::collections::HashSet;
use std::fmt;
use std::sync::{Mutex, PoisonError};

use aws_lc_rs::hmac;

use super::server::{self, AuthenticationError, CredentialProvider, Login};
use super::{Credential, Mechanism, hash};

/// Maximum number of entries in each of the two generations of a [`PasswordCache`]. An entry takes 32 bytes,
/// and the limit covers more users than most clusters have.
const GENERATION_ENTRIES_MAX: usize = 10_000;

/// A pending password check.
pub struct PasswordCheck {
    user: String,
    password: Vec<u8>,
    mechanism: Mechanism,
    credential: Credential,
    is_known_user: bool,
}

/// Parses `[name] NUL user NUL password` and looks up the credential to check against.
pub(super) fn check(
    token: &[u8],
    verifiers: &dyn CredentialProvider,
) -> Result<PasswordCheck, AuthenticationError> {
    let mut parts = token.split(|byte| *byte == 0);
    let (Some(authzid), Some(user), Some(password), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(AuthenticationError::Malformed("it does not have three parts"));
    };
    if user.is_empty() || password.is_empty() {
        return Err(AuthenticationError::Malformed("user or password is empty"));
    }
    let user = str::from_utf8(user).map_err(|_| AuthenticationError::Malformed("the user is not UTF-8"))?;
    if !authzid.is_empty() && authzid != user.as_bytes() {
        return Err(AuthenticationError::ActAsOther(server::truncate_name(user)));
    }

    let stored_credential = [Mechanism::ScramSha512, Mechanism::ScramSha256]
        .into_iter()
        .find_map(|mechanism| Some((mechanism, verifiers.credential(mechanism, user)?)));
    let is_known_user = stored_credential.is_some();
    let (mechanism, credential) = stored_credential.unwrap_or_else(|| {
        (Mechanism::ScramSha512, server::decoy_credential(Mechanism::ScramSha512, verifiers, user))
    });
    Ok(PasswordCheck {
        user: user.to_owned(),
        password: password.to_vec(),
        mechanism,
        credential,
        is_known_user,
    })
}

impl PasswordCheck {
    /// Returns the result if the same password was verified before. This costs one hash and avoids the round
    /// trip to the other thread.
    #[must_use]
    pub fn cached(&self, cache: &PasswordCache) -> Option<Login> {
        cache.contains(&cache.tag(self)).then(|| self.login())
    }

    /// Checks the password, which takes milliseconds.
    ///
    /// For an unknown user, the password is hashed with the iteration count of [`server::Decoy`], so the
    /// check takes as long as for a real user. Iteration counts may differ between users, however. The caller
    /// must therefore send a failure at a fixed time after the SASL message arrived, not at a fixed time
    /// after the check ended.
    pub fn run(self, cache: &PasswordCache) -> Result<Login, AuthenticationError> {
        let tag = cache.tag(&self);
        // Check the cache again. If many clients of one user arrive at once, the check for the first of them
        // may have finished while this one was queued.
        if cache.contains(&tag) {
            return Ok(self.login());
        }
        let is_correct = self.credential.verify_password(self.mechanism, &self.password);
        if !(is_correct && self.is_known_user) {
            return Err(AuthenticationError::credentials(&self.user));
        }
        cache.insert(tag);
        Ok(self.login())
    }

    fn login(&self) -> Login {
        let verified_credential = Some(self.credential.clone());
        Login { user: self.user.clone(), token: None, expires_at_ms: None, shown: verified_credential }
    }
}

/// Cache of verified passwords, stored as hashes keyed with a secret that only this process has.
///
/// The hash also covers the stored credential, so changing a password invalidates its cache entry.
pub struct PasswordCache {
    key: hmac::Key,
    generations: Mutex<Generations>,
}

/// Two generations of entries. When the young generation is full, it replaces the old one, whose entries are
/// dropped.
#[derive(Default)]
struct Generations {
    young: HashSet<Tag>,
    old: HashSet<Tag>,
}

type Tag = [u8; 32];

impl PasswordCache {
    /// Creates an empty cache.
    #[must_use]
    pub fn new() -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &hash::random::<32>()), generations: Mutex::default() }
    }

    fn tag(&self, check: &PasswordCheck) -> Tag {
        let mut context = hmac::Context::with_key(&self.key);
        // The encoding is unambiguous: a name contains no zero byte, and the mechanism fixes the length of
        // the stored key.
        context.update(check.user.as_bytes());
        context.update(&[0, check.mechanism as u8]);
        context.update(check.credential.stored_key());
        context.update(&check.password);
        let mut tag = [0; 32];
        for (to, from) in tag.iter_mut().zip(context.sign().as_ref()) {
            *to = *from;
        }
        tag
    }

    fn contains(&self, tag: &Tag) -> bool {
        let generations = self.generations.lock().unwrap_or_else(PoisonError::into_inner);
        generations.young.contains(tag) || generations.old.contains(tag)
    }

    fn insert(&self, tag: Tag) {
        let mut generations = self.generations.lock().unwrap_or_else(PoisonError::into_inner);
        if generations.young.len() >= GENERATION_ENTRIES_MAX {
            generations.old = std::mem::take(&mut generations.young);
        }
        generations.young.insert(tag);
    }
}

impl Default for PasswordCache {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for PasswordCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordCheck").field("user", &self.user).finish_non_exhaustive()
    }
}

impl fmt::Debug for PasswordCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(password: &str, credential: &Credential) -> PasswordCheck {
        PasswordCheck {
            user: "alice".into(),
            password: password.into(),
            mechanism: Mechanism::ScramSha512,
            credential: credential.clone(),
            is_known_user: true,
        }
    }

    #[test]
    fn a_success_is_cached_until_the_password_changes() {
        let cache = PasswordCache::new();
        let credential = Credential::from_password(Mechanism::ScramSha512, "old", 4096);
        assert_eq!(check("old", &credential).cached(&cache), None);
        assert!(check("old", &credential).run(&cache).is_ok());
        assert!(check("old", &credential).cached(&cache).is_some());
        assert_eq!(check("other", &credential).cached(&cache), None);
        assert_eq!(check("old", &credential).cached(&PasswordCache::new()), None);

        let changed = Credential::from_password(Mechanism::ScramSha512, "new", 4096);
        assert_eq!(check("old", &changed).cached(&cache), None);
        assert!(check("old", &changed).run(&cache).is_err());
    }

    #[test]
    fn a_failure_is_not_cached() {
        let cache = PasswordCache::new();
        let credential = Credential::from_password(Mechanism::ScramSha512, "right", 4096);
        for _ in 0..2 {
            assert_eq!(
                check("wrong", &credential).run(&cache),
                Err(AuthenticationError::Credentials("alice".into()))
            );
        }
        assert_eq!(check("wrong", &credential).cached(&cache), None);
    }

    #[test]
    fn memory_is_bounded_and_the_latest_stays() {
        let cache = PasswordCache::new();
        for number in 0..5 * GENERATION_ENTRIES_MAX as u64 {
            let mut tag = Tag::default();
            tag[..8].copy_from_slice(&number.to_be_bytes());
            cache.insert(tag);
            assert!(cache.contains(&tag));
        }
        let generations = cache.generations.lock().unwrap();
        assert!(generations.young.len() + generations.old.len() <= 2 * GENERATION_ENTRIES_MAX);
    }

    #[test]
    fn debug_shows_no_password() {
        let credential = Credential::from_password(Mechanism::ScramSha512, "secret", 4096);
        assert_eq!(format!("{:?}", check("secret", &credential)), "PasswordCheck { user: \"alice\", .. }");
    }
}
