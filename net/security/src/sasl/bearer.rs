//! Validates OAuth bearer tokens (JWTs) and extracts their user name.
//!
//! The node owns one [`TokenValidator`], which all shards read. A background thread refreshes the identity provider's
//! public keys (`jwks_refresh`). Validation uses the current keys and never waits.
//!
//! # Invariants
//! - Nothing in a token is trusted before its signature has been verified, except the choice of key.
//! - The key, never the token, determines the allowed algorithms, which rules out `none` and HMAC.
//! - A token must name the configured issuer, and one of the configured audiences if there are any.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::Thread;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, crypto};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value};

use super::fetch::{JwksSource, ReadError};
use super::jwks::{KeyLookup, KeySetError};
use super::jwks_refresh::{self, Shared};
use super::server::Login;
use crate::tls::Passwords;

/// The requirements for valid tokens, and the source of their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The identity provider's key set: a path, or an `https` URL.
    pub jwks: String,
    /// Accepted audiences; `aud` must contain one of them. If empty, any audience is accepted.
    pub audience: Vec<String>,
    /// The required issuer (`iss`).
    pub issuer: String,
    /// The claim that contains the user name, usually `sub`.
    pub subject_claim: String,
    /// Allowed clock difference between the issuer and the node, in seconds.
    pub clock_skew_s: u64,
}

/// The reason why token validation cannot be set up with these settings.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// One of the audiences is empty.
    #[error("an audience of the tokens is empty")]
    Audience,
    /// No issuer is configured, so there is no way to tell whose tokens to trust.
    #[error("the issuer of the tokens is not set")]
    Issuer,
    /// No claim is configured for the user name.
    #[error("the claim with the user's name is not set")]
    SubjectClaim,
    /// The key set's location is invalid or insecure. Without TLS, an attacker on the network could inject
    /// keys.
    #[error("the key set must be a path, or an https URL without a password")]
    Jwks,
    /// The file with the key set cannot be used.
    #[error("the key set cannot be read: {0}")]
    Read(#[from] ReadError),
    /// The file exists but contains no usable key.
    #[error("the key set cannot be used: {0}")]
    Set(#[from] KeySetError),
    /// The key refresh thread cannot be started.
    #[error("cannot start the key refresh thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// The reason why a token is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// No key set has been received from the provider since startup.
    #[error("there are no keys yet to check it with")]
    NoKeys,
    /// The token is not three base64 parts with JSON in the first two.
    #[error("it is not a signed JWT")]
    NotJwt,
    /// The token is signed with a key that is newer than the current key set, or with a key from another
    /// provider.
    #[error("it is signed with an unknown key")]
    UnknownKey,
    /// The algorithm is not allowed for the key. This includes `none` and HMAC.
    #[error("its algorithm is not allowed for its key")]
    Algorithm,
    /// The token was modified or forged.
    #[error("its signature is wrong")]
    Signature,
    /// A claim is missing or has the wrong type.
    #[error("its claim {0:?} is missing or malformed")]
    Claim(String),
    /// The time in the `exp` claim has passed.
    #[error("it has expired")]
    Expired,
    /// The time in the `nbf` claim has not been reached.
    #[error("it is not valid yet")]
    NotYet,
    /// `aud` contains none of the configured audiences.
    #[error("its audience (aud) is not accepted")]
    Audience,
    /// `iss` is not the configured issuer.
    #[error("its issuer (iss) is not the configured one")]
    Issuer,
}

/// The token validator: the settings and the identity provider's current keys.
pub struct TokenValidator {
    settings: Settings,
    shared: Arc<Shared>,
    refresher: Thread,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that the recipient must understand. None are supported.
    crit: Option<IgnoredAny>,
}

impl TokenValidator {
    /// Validates the settings and starts the thread that refreshes the keys.
    ///
    /// A key set in a file is read immediately, so that a wrong path fails at startup. A key set at a URL is
    /// fetched in the background, and all tokens are rejected until it arrives. `trusted` is a PEM file with
    /// CAs to trust for that URL, in addition to the system's.
    pub fn start(settings: Settings, trusted: Option<PathBuf>) -> Result<Self, SettingsError> {
        Self::start_with_passwords(settings, trusted, &Passwords::default())
    }

    /// Like [`Self::start`], if `trusted` may be a trust store with a password.
    pub fn start_with_passwords(
        settings: Settings,
        trusted: Option<PathBuf>,
        passwords: &Passwords,
    ) -> Result<Self, SettingsError> {
        if settings.audience.iter().any(String::is_empty) {
            return Err(SettingsError::Audience);
        }
        if settings.issuer.is_empty() {
            return Err(SettingsError::Issuer);
        }
        if settings.subject_claim.is_empty() {
            return Err(SettingsError::SubjectClaim);
        }
        let source = JwksSource::new(&settings.jwks, trusted.map(|file| (file, passwords.clone())))
            .ok_or(SettingsError::Jwks)?;
        let shared = Arc::new(Shared::default());
        let refresher = jwks_refresh::start(source, &shared)?;
        Ok(Self { settings, shared, refresher })
    }

    /// Validates a token and returns its user. `now_ms` is Unix time.
    pub fn check(&self, token: &str, now_ms: u64) -> Result<Login, TokenError> {
        let (message, signature) = token.rsplit_once('.').ok_or(TokenError::NotJwt)?;
        let (header, claims) = message.split_once('.').ok_or(TokenError::NotJwt)?;
        let header: Header = decode_part(header)?;
        if header.crit.is_some() {
            return Err(TokenError::NotJwt);
        }
        let algorithm: Algorithm = header.alg.parse().map_err(|_| TokenError::Algorithm)?;

        let key_set = self.shared.key_set.load();
        let key = match key_set.as_ref().map(|key_set| key_set.find(header.kid.as_deref(), algorithm)) {
            Some(KeyLookup::Key(key)) => key,
            Some(KeyLookup::OtherAlgorithm) => return Err(TokenError::Algorithm),
            Some(KeyLookup::NotFound) => return Err(self.request_key_refresh(TokenError::UnknownKey)),
            None => return Err(self.request_key_refresh(TokenError::NoKeys)),
        };
        match crypto::verify(signature, message.as_bytes(), key, algorithm) {
            Ok(true) => self.check_claims(&decode_part(claims)?, now_ms),
            _ => Err(TokenError::Signature),
        }
    }

    /// Requests an early key refresh. The refresh thread rate-limits these, because unauthenticated clients
    /// can trigger them.
    fn request_key_refresh(&self, error: TokenError) -> TokenError {
        if !self.shared.is_refresh_requested.swap(true, Ordering::Relaxed) {
            self.refresher.unpark();
        }
        error
    }

    fn check_claims(&self, claims: &Map<String, Value>, now_ms: u64) -> Result<Login, TokenError> {
        let Settings { audience, issuer, subject_claim, clock_skew_s, .. } = &self.settings;
        let skew_ms = clock_skew_s.saturating_mul(1000);

        let expires_at_ms = time_claim_ms(claims, "exp")?.saturating_add(skew_ms);
        if expires_at_ms <= now_ms {
            return Err(TokenError::Expired);
        }
        // As in Kafka, `iat` is required but may be in the future: it reflects the provider's clock and
        // restricts nothing.
        time_claim_ms(claims, "iat")?;
        if claims.contains_key("nbf") && time_claim_ms(claims, "nbf")? > now_ms.saturating_add(skew_ms) {
            return Err(TokenError::NotYet);
        }

        let is_expected_audience =
            |name: &Value| name.as_str().is_some_and(|name| audience.iter().any(|expected| expected == name));
        match claims.get("aud") {
            _ if audience.is_empty() => {}
            Some(name @ Value::String(_)) if is_expected_audience(name) => {}
            Some(Value::Array(names)) if names.iter().any(is_expected_audience) => {}
            Some(Value::String(_) | Value::Array(_)) => return Err(TokenError::Audience),
            _ => return Err(TokenError::Claim("aud".into())),
        }
        if string_claim(claims, "iss")? != issuer {
            return Err(TokenError::Issuer);
        }
        let user = string_claim(claims, subject_claim)?;
        if user.is_empty() || user.chars().any(char::is_control) {
            return Err(TokenError::Claim(subject_claim.clone()));
        }
        // The returned expiry time includes the allowed clock skew, like the check above, so an accepted
        // token always has some time left.
        Ok(Login { user: user.to_owned(), token: None, expires_at_ms: Some(expires_at_ms), shown: None })
    }
}

/// Decodes base64-encoded JSON.
fn decode_part<T: DeserializeOwned>(text: &str) -> Result<T, TokenError> {
    let json = URL_SAFE_NO_PAD.decode(text).map_err(|_| TokenError::NotJwt)?;
    serde_json::from_slice(&json).map_err(|_| TokenError::NotJwt)
}

fn string_claim<'a>(claims: &'a Map<String, Value>, name: &str) -> Result<&'a str, TokenError> {
    claims.get(name).and_then(Value::as_str).ok_or_else(|| TokenError::Claim(name.to_owned()))
}

/// Returns a time claim in milliseconds. Tokens use seconds, sometimes with a fraction.
fn time_claim_ms(claims: &Map<String, Value>, name: &str) -> Result<u64, TokenError> {
    let seconds = claims.get(name).and_then(Value::as_f64);
    match seconds {
        // The cast saturates instead of overflowing.
        Some(seconds) if seconds >= 0.0 => Ok((seconds * 1000.0) as u64),
        _ => Err(TokenError::Claim(name.to_owned())),
    }
}

impl Drop for TokenValidator {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        self.refresher.unpark();
    }
}

impl fmt::Debug for TokenValidator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("settings", &self.settings).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::sasl_bearer::*;
