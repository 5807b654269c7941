//! Delegation tokens: passwords with an end, which a user hands to the workers of a job instead of its own.
//!
//! A token's password is the HMAC-SHA-512 of its id by the secret that all nodes have, in base64. It is shown by
//! SCRAM with `tokenauth=true`. [`Token`] lives in the metadata log as JSON, so its form is part of that log's
//! format.
//!
//! Invariants: the HMAC is stored nowhere, and no node sends it to another; a token that was made with another
//! secret lets nobody in.

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::credential::ITERATIONS;
use super::{Credential, Mechanism, TokenCredential, hash, scram};

/// Every bearer of a token can try out secrets against it, as fast as it can hash.
const SECRET_BYTES_MIN: usize = 16;

/// What the passwords of all tokens are made with.
#[derive(Clone)]
pub struct Secret(Vec<u8>);

/// Whose a token is, and for how long. Names are those of users, times Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// As whom its bearer acts.
    pub owner: String,
    /// Who has asked for it.
    pub requester: String,
    /// Who may renew and end it, beside its owner.
    pub renewers: Vec<String>,
    /// When it was made.
    pub issued_at_ms: u64,
    /// When it ends unless it is renewed.
    pub expires_at_ms: u64,
    /// When it ends at the latest.
    pub expires_at_ms_max: u64,
}

/// What is stored of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The name that its bearer logs in with.
    pub id: String,
    /// See [`fingerprint`].
    pub fingerprint: String,
    /// Whose it is.
    pub grant: Grant,
    sha256: Credential,
    sha512: Credential,
}

/// What a token is found by when a request names it by its HMAC.
#[must_use]
pub fn fingerprint(hmac: &[u8]) -> String {
    scram::encode(&hash::digest(Mechanism::ScramSha256, hmac))
}

impl Grant {
    /// Whether this user may renew and end the token.
    #[must_use]
    pub fn is_kept_by(&self, user: &str) -> bool {
        self.owner == user || self.renewers.iter().any(|renewer| renewer == user)
    }

    /// Whether this user sees the token without any right.
    #[must_use]
    pub fn concerns(&self, user: &str) -> bool {
        self.requester == user || self.is_kept_by(user)
    }
}

impl Secret {
    /// The text of a file, without the blanks around it.
    ///
    /// # Errors
    /// One line: what is wrong with the file.
    pub fn read(path: &Path) -> Result<Self, String> {
        let bytes = std::fs::read(path).map_err(|error| error.to_string());
        // Not decoded: the bytes are the key of stored tokens, and a secret need not be text.
        bytes.and_then(|bytes| Self::new(&bytes)).map_err(|why| format!("{}: {why}", path.display()))
    }

    /// As [`Self::read`], from what the file holds.
    ///
    /// # Errors
    /// When it could be guessed.
    pub fn new(text: &[u8]) -> Result<Self, String> {
        let secret = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text).trim_ascii();
        if secret.len() < SECRET_BYTES_MIN {
            return Err(format!(
                "a secret has at least {SECRET_BYTES_MIN} characters; `openssl rand -base64 32` makes one"
            ));
        }
        Ok(Self(secret.to_vec()))
    }

    /// A new token. Takes milliseconds: not for a thread that serves others.
    #[must_use]
    pub fn issue(&self, grant: Grant) -> Token {
        let id = hash::random_text();
        let hmac = self.sign(&id);
        let password = scram::encode(&hmac);
        let [sha256, sha512] = [Mechanism::ScramSha256, Mechanism::ScramSha512]
            .map(|mechanism| Credential::of_password(mechanism, &password, *ITERATIONS.start()));
        Token { id, fingerprint: fingerprint(&hmac), grant, sha256, sha512 }
    }

    /// The HMAC of a token; none if it was made with another secret.
    #[must_use]
    pub fn hmac(&self, token: &Token) -> Option<Vec<u8>> {
        Some(self.sign(&token.id)).filter(|hmac| fingerprint(hmac) == token.fingerprint)
    }

    /// What the bearer of a token is checked against.
    #[must_use]
    pub fn credential(&self, token: &Token, mechanism: Mechanism) -> Option<TokenCredential> {
        self.hmac(token)?;
        let credential = if mechanism == Mechanism::ScramSha256 { &token.sha256 } else { &token.sha512 };
        Some(TokenCredential {
            credential: credential.clone(),
            owner: token.grant.owner.clone(),
            expires_at_ms: token.grant.expires_at_ms,
        })
    }

    fn sign(&self, id: &str) -> Vec<u8> {
        hash::hmac(Mechanism::ScramSha512, &self.0, id.as_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_good_by_its_own_secret_alone_and_stored_without_its_password() {
        let secret = Secret::new(b"sixteen letters!").unwrap();
        let token = secret.issue(Grant {
            owner: "alice".into(),
            requester: "alice".into(),
            renewers: Vec::new(),
            issued_at_ms: 1,
            expires_at_ms: 2,
            expires_at_ms_max: 3,
        });
        let password = scram::encode(&secret.hmac(&token).unwrap());
        let saved_on_windows = Secret::new("\u{feff}sixteen letters!\r\n".as_bytes()).unwrap();
        let other = Secret::new(b"sixteen letters?").unwrap();
        for mechanism in [Mechanism::ScramSha256, Mechanism::ScramSha512] {
            let found = saved_on_windows.credential(&token, mechanism).unwrap();
            assert!(found.credential.is_password(mechanism, password.as_bytes()));
            assert_eq!(other.credential(&token, mechanism), None);
        }
        assert!(!serde_json::to_string(&token).unwrap().contains(&password));
        assert!(Secret::new(b"short\n").unwrap_err().contains("at least 16"));
    }
}
