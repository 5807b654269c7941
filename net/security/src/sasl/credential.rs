//! The stored form of a password, which is enough to verify the password but not to authenticate with it.
//!
//! It is stored in the metadata log as JSON, so its layout is part of that log's format. There is one
//! credential per user and SCRAM mechanism, and PLAIN is checked against the same credentials. Functions that
//! take a mechanism expect one of the two SCRAM mechanisms, and use SHA-512 for any other.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{Decoy, Mechanism, hash};

/// Allowed iteration counts. The upper bound keeps a PLAIN authentication from occupying a core for long.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16_384;

/// Maximum salt length. No tool generates salts nearly this long; the limit keeps arbitrary request data out
/// of the metadata log.
pub const SALT_BYTES_MAX: usize = 256;

/// The stored form of one password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    #[serde(with = "base64_text")]
    salt: Vec<u8>,
    /// Number of hash iterations.
    pub iterations: u32,
    #[serde(with = "base64_text")]
    stored_key: Vec<u8>,
    #[serde(with = "base64_text")]
    server_key: Vec<u8>,
    /// See [`Self::with_decoy_secret`].
    #[serde(default, with = "base64_text", skip_serializing_if = "Vec::is_empty")]
    decoy_key: Vec<u8>,
}

/// The reason why a salted password cannot be stored. The messages are for the client that sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialError {
    /// Below the minimum of [`ITERATIONS`].
    #[error("Too few iterations")]
    TooFewIterations,
    /// Above the maximum of [`ITERATIONS`].
    #[error("Too many iterations")]
    TooManyIterations,
    /// Empty, or longer than [`SALT_BYTES_MAX`].
    #[error("The salt has a wrong length")]
    Salt,
    /// The length differs from that of the mechanism's hash.
    #[error("The salted password has a wrong length")]
    SaltedPassword,
}

impl Credential {
    /// Creates a credential for a password, with a new salt. `iterations` is clamped to [`ITERATIONS`].
    #[must_use]
    pub fn from_password(mechanism: Mechanism, password: &str, iterations: u32) -> Self {
        let iterations = iterations.clamp(*ITERATIONS.start(), *ITERATIONS.end());
        let salt = hash::random_text().into_bytes();
        let salted = hash::salted_password(mechanism, password.as_bytes(), &salt, iterations);
        Self::with_keys(mechanism, salt, iterations, &salted)
    }

    /// Adds a random secret for [`Self::as_decoy`]. An unknown user gets a fake salt that is derived from the
    /// decoy secret of a real credential. If that secret depended only on the real password, an
    /// unauthenticated client could use the fake salts to test password guesses offline.
    #[must_use]
    pub fn with_decoy_secret(self) -> Self {
        Self { decoy_key: hash::random::<32>().to_vec(), ..self }
    }

    /// Returns the parameters for creating fake credentials (decoys) for unknown users. A decoy is as hard to
    /// predict, and takes as long to check, as this credential.
    #[must_use]
    pub fn as_decoy(&self) -> Decoy<'_> {
        let secret = if self.decoy_key.is_empty() { &self.server_key } else { &self.decoy_key };
        Decoy { secret, iterations: self.iterations }
    }

    /// Creates a credential from a password that the client has already salted, as sent in requests.
    pub fn from_salted_password(
        mechanism: Mechanism,
        salt: Vec<u8>,
        iterations: u32,
        salted_password: &[u8],
    ) -> Result<Self, CredentialError> {
        if iterations < *ITERATIONS.start() {
            return Err(CredentialError::TooFewIterations);
        }
        if iterations > *ITERATIONS.end() {
            return Err(CredentialError::TooManyIterations);
        }
        if salt.is_empty() || salt.len() > SALT_BYTES_MAX {
            return Err(CredentialError::Salt);
        }
        if salted_password.len() != hash::hash_len(mechanism) {
            return Err(CredentialError::SaltedPassword);
        }
        Ok(Self::with_keys(mechanism, salt, iterations, salted_password))
    }

    fn with_keys(mechanism: Mechanism, salt: Vec<u8>, iterations: u32, salted_password: &[u8]) -> Self {
        let client_key = hash::hmac(mechanism, salted_password, b"Client Key");
        Self {
            salt,
            iterations,
            stored_key: hash::digest(mechanism, &client_key),
            server_key: hash::hmac(mechanism, salted_password, b"Server Key"),
            decoy_key: Vec::new(),
        }
    }

    /// Creates a fake credential that matches no password. It is deterministic for a given user name and
    /// secret.
    pub(super) fn decoy(mechanism: Mechanism, secret: &[u8], iterations: u32, user: &str) -> Self {
        let seed = hash::hmac(mechanism, secret, user.as_bytes());
        let mut bits = [0; 17];
        for (bit, random) in bits.iter_mut().zip(&seed) {
            *bit = *random;
        }
        let salt = hash::encode_base36(bits).into_bytes();
        Self { salt, iterations, stored_key: seed.clone(), server_key: seed, decoy_key: Vec::new() }
    }

    /// Returns whether `password` is correct. This takes milliseconds, so do not call it on a thread that
    /// serves requests.
    #[must_use]
    pub fn verify_password(&self, mechanism: Mechanism, password: &[u8]) -> bool {
        let salted = hash::salted_password(mechanism, password, &self.salt, self.iterations);
        let client_key = hash::hmac(mechanism, &salted, b"Client Key");
        hash::constant_time_eq(&hash::digest(mechanism, &client_key), &self.stored_key)
    }

    /// Returns whether the client's proof for these messages shows that it knows the password.
    pub(super) fn verify_proof(&self, mechanism: Mechanism, auth_message: &[u8], proof: &[u8]) -> bool {
        let client_key = hash::xor(&hash::hmac(mechanism, &self.stored_key, auth_message), proof);
        proof.len() == hash::hash_len(mechanism)
            && hash::constant_time_eq(&hash::digest(mechanism, &client_key), &self.stored_key)
    }

    /// Returns the signature that proves to the client that the server also knows the password.
    pub(super) fn server_signature(&self, mechanism: Mechanism, auth_message: &[u8]) -> Vec<u8> {
        hash::hmac(mechanism, &self.server_key, auth_message)
    }

    pub(super) fn salt(&self) -> &[u8] {
        &self.salt
    }

    /// Returns the stored key, which changes whenever the password does.
    pub(super) fn stored_key(&self) -> &[u8] {
        &self.stored_key
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// Bytes as base64 in JSON.
mod base64_text {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        // Drop the underlying error, because it would quote part of the secret.
        STANDARD.decode(String::deserialize(deserializer)?).map_err(|_| D::Error::custom("not base64"))
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    const SHA_256: Mechanism = Mechanism::ScramSha256;
    const SHA_512: Mechanism = Mechanism::ScramSha512;

    /// Returns the credential for the example password in RFC 7677, section 3.
    fn example() -> Credential {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let salted = hash::salted_password(SHA_256, b"pencil", &salt, 4096);
        Credential::from_salted_password(SHA_256, salt, 4096, &salted).unwrap()
    }

    #[test]
    fn json_format_in_the_metadata_log_is_stable() {
        let json = concat!(
            r#"{"salt":"W22ZaJ0SNY7soEsUEjb6gQ==","iterations":4096,"#,
            r#""stored_key":"WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=","#,
            r#""server_key":"wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="}"#
        );
        assert_eq!(serde_json::to_string(&example()).unwrap(), json);
        assert_eq!(serde_json::from_str::<Credential>(json).unwrap(), example());
    }

    #[test]
    fn broken_json_is_rejected_without_quoting_it() {
        let json = r#"{"salt":"~secret~","iterations":4096,"stored_key":"","server_key":""}"#;
        let error = serde_json::from_str::<Credential>(json).unwrap_err().to_string();
        assert!(!error.contains("secret"), "{error}");
    }

    #[test]
    fn only_the_correct_password_matches() {
        for mechanism in [SHA_256, SHA_512] {
            let credential = Credential::from_password(mechanism, "pencil", 4096);
            assert!(credential.verify_password(mechanism, b"pencil"));
            assert!(!credential.verify_password(mechanism, b"Pencil"));
            assert!(!credential.verify_password(mechanism, b""));
            assert_ne!(credential, Credential::from_password(mechanism, "pencil", 4096), "salts are random");
        }
        assert!(!example().verify_password(SHA_512, b"pencil"));
    }

    #[test]
    fn iterations_and_lengths_have_bounds() {
        let stored_iterations = |iterations, salt_bytes, salted_bytes| {
            let (salt, salted) = (vec![1; salt_bytes], vec![2; salted_bytes]);
            Credential::from_salted_password(SHA_512, salt, iterations, &salted)
                .map(|credential| credential.iterations)
        };
        assert_eq!(stored_iterations(4096, 1, 64), Ok(4096));
        assert_eq!(stored_iterations(16_384, 256, 64), Ok(16_384));
        assert_eq!(stored_iterations(4095, 16, 64), Err(CredentialError::TooFewIterations));
        assert_eq!(stored_iterations(16_385, 16, 64), Err(CredentialError::TooManyIterations));
        assert_eq!(stored_iterations(4096, 0, 64), Err(CredentialError::Salt));
        assert_eq!(stored_iterations(4096, 257, 64), Err(CredentialError::Salt));
        assert_eq!(stored_iterations(4096, 16, 32), Err(CredentialError::SaltedPassword));
        assert_eq!(Credential::from_password(SHA_256, "x", 1).iterations, 4096);
        assert_eq!(Credential::from_password(SHA_256, "x", u32::MAX).iterations, 16_384);
    }

    #[test]
    fn debug_output_is_redacted() {
        assert_eq!(format!("{:?}", example()), "[hidden]");
    }
}
