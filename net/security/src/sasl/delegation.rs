//! Delegation tokens: expiring passwords that a user gives to the workers of a job instead of the user's own
//! password.
//!
//! A token's password is the base64-encoded HMAC-SHA-512 of its id, keyed with the secret that all nodes
//! share. Clients present it through SCRAM with `tokenauth=true`. [`Token`] is stored in the metadata log as
//! JSON, so its layout is part of that log's format.
//!
//! Invariants: the HMAC is never stored or sent between nodes. A token that was issued with a different
//! secret cannot be used to authenticate.

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::credential::ITERATIONS;
use super::{Credential, Mechanism, TokenCredential, hash, scram};

/// Minimum secret length. Anyone who holds a token can test guesses for the secret offline, as fast as they
/// can hash.
const SECRET_BYTES_MIN: usize = 16;

/// The secret from which all token passwords are derived.
#[derive(Clone)]
pub struct Secret(Vec<u8>);

/// The principals and lifetime of a token. Names are user names, and times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenInformation {
    /// The user that the token's holder acts as.
    pub owner: String,
    /// The user who requested the token.
    pub requester: String,
    /// The users who may renew and expire the token, in addition to its owner.
    pub renewers: Vec<String>,
    /// Time of issue.
    pub issued_at_ms: u64,
    /// Expiry time, unless the token is renewed.
    pub expires_at_ms: u64,
    /// Latest possible expiry time.
    pub expires_at_ms_max: u64,
}

/// The stored form of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The token id, which its holder uses as the SCRAM user name.
    pub id: String,
    /// A hash of the token's HMAC; see [`fingerprint`].
    pub fingerprint: String,
    /// The token's principals and lifetime.
    pub grant: TokenInformation,
    sha256: Credential,
    sha512: Credential,
}

/// Returns the key for looking up a token when a request identifies it by its HMAC.
#[must_use]
pub fn fingerprint(hmac: &[u8]) -> String {
    scram::encode_base64(&hash::digest(Mechanism::ScramSha256, hmac))
}

impl TokenInformation {
    /// Returns whether this user may renew and expire the token.
    #[must_use]
    pub fn is_renewable_by(&self, user: &str) -> bool {
        self.owner == user || self.renewers.iter().any(|renewer| renewer == user)
    }

    /// Returns whether this user may describe the token without any ACL.
    #[must_use]
    pub fn is_visible_to(&self, user: &str) -> bool {
        self.requester == user || self.is_renewable_by(user)
    }
}

impl Secret {
    /// Reads the secret from a file, trimming surrounding whitespace.
    ///
    /// # Errors
    /// A one-line description of the problem with the file.
    pub fn read(path: &Path) -> Result<Self, String> {
        let bytes = std::fs::read(path).map_err(|error| error.to_string());
        // Do not decode the bytes: they are the key for stored tokens, and a secret need not be text.
        bytes.and_then(|bytes| Self::new(&bytes)).map_err(|reason| format!("{}: {reason}", path.display()))
    }

    /// Like [`Self::read`], from the file's contents.
    ///
    /// # Errors
    /// If the secret is short enough to be guessed.
    pub fn new(text: &[u8]) -> Result<Self, String> {
        let secret = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text).trim_ascii();
        if secret.len() < SECRET_BYTES_MIN {
            return Err(format!(
                "the secret must have at least {SECRET_BYTES_MIN} characters; generate one with `openssl \
                 rand -base64 32`"
            ));
        }
        Ok(Self(secret.to_vec()))
    }

    /// Issues a new token. This takes milliseconds, so do not call it on a thread that serves requests.
    #[must_use]
    pub fn issue(&self, grant: TokenInformation) -> Token {
        let id = hash::random_text();
        let hmac = self.sign(&id);
        let password = scram::encode_base64(&hmac);
        let [sha256, sha512] = [Mechanism::ScramSha256, Mechanism::ScramSha512]
            .map(|mechanism| Credential::from_password(mechanism, &password, *ITERATIONS.start()));
        Token { id, fingerprint: fingerprint(&hmac), grant, sha256, sha512 }
    }

    /// Returns a token's HMAC, or `None` if the token was issued with a different secret.
    #[must_use]
    pub fn hmac(&self, token: &Token) -> Option<Vec<u8>> {
        Some(self.sign(&token.id)).filter(|hmac| fingerprint(hmac) == token.fingerprint)
    }

    /// Returns the credential that a token's holder is checked against.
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

#[doc(hidden)]
pub use crate::former::sasl_delegation::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_valid_only_with_its_secret_and_is_stored_without_its_password() {
        let secret = Secret::new(b"sixteen letters!").unwrap();
        let token = secret.issue(TokenInformation {
            owner: "alice".into(),
            requester: "alice".into(),
            renewers: Vec::new(),
            issued_at_ms: 1,
            expires_at_ms: 2,
            expires_at_ms_max: 3,
        });
        let password = scram::encode_base64(&secret.hmac(&token).unwrap());
        let secret_with_bom_and_crlf = Secret::new("\u{feff}sixteen letters!\r\n".as_bytes()).unwrap();
        let other = Secret::new(b"sixteen letters?").unwrap();
        for mechanism in [Mechanism::ScramSha256, Mechanism::ScramSha512] {
            let found = secret_with_bom_and_crlf.credential(&token, mechanism).unwrap();
            assert!(found.credential.verify_password(mechanism, password.as_bytes()));
            assert_eq!(other.credential(&token, mechanism), None);
        }
        assert!(!serde_json::to_string(&token).unwrap().contains(&password));
        assert!(Secret::new(b"short\n").unwrap_err().contains("at least 16"));
    }
}
