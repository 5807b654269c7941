//! Whether a bearer's signed token (a JWT) is good, and who it is for.
//!
//! The node owns one [`Keys`] and all shards read it. A thread beside it keeps the identity provider's public keys fresh
//! (`keeper`); a check uses what is there and waits for nothing.
//!
//! # Invariants
//! - Nothing in a token counts before its signature has been verified, except which key it names.
//! - The key says which algorithms it may be used with, never the token: so there is neither `none` nor HMAC.
//! - A token names our issuer, and one of our audiences if any is configured.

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

use super::fetch::{ReadError, Source};
use super::jwks::{Found, SetError};
use super::keeper::{self, Shared};
use super::server::Login;

/// What good tokens look like, and where the keys for them are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The identity provider's key set: a path, or an `https` URL.
    pub jwks: String,
    /// Who tokens may be for; one of these has to be in `aud`. Empty accepts any.
    pub audience: Vec<String>,
    /// Who has to have made them: `iss`.
    pub issuer: String,
    /// The claim that has the user's name: most often `sub`.
    pub subject_claim: String,
    /// By how much the clocks of issuer and node may differ.
    pub clock_skew_s: u64,
}

/// Why tokens cannot be taken with these settings.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// An empty name among the audiences.
    #[error("an audience of the tokens is empty")]
    Audience,
    /// Without it, nobody says whose word counts.
    #[error("the issuer of the tokens is not set")]
    Issuer,
    /// Nobody would have a name.
    #[error("the claim with the user's name is not set")]
    SubjectClaim,
    /// Anybody on the way could put keys of their own into the answer.
    #[error("the key set is neither a path nor an https URL without a password in it")]
    Jwks,
    /// The file with the key set cannot be used.
    #[error("the key set cannot be read: {0}")]
    Read(#[from] ReadError),
    /// The file is there, but it has no key for us.
    #[error("the key set cannot be used: {0}")]
    Set(#[from] SetError),
    /// No thread for the keys.
    #[error("no thread can be started: {0}")]
    Thread(#[from] std::io::Error),
}

/// Why a token is not good.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The provider has not answered since the start.
    #[error("there are no keys yet to check it with")]
    NoKeys,
    /// Not three parts of base64 with JSON in the first two.
    #[error("it is not a signed JWT")]
    NotJwt,
    /// Signed with something newer than what we have read, or by somebody else.
    #[error("it is signed with an unknown key")]
    UnknownKey,
    /// `none` and HMAC among them.
    #[error("its algorithm does not go with its key")]
    Algorithm,
    /// Changed on the way, or forged.
    #[error("its signature is wrong")]
    Signature,
    /// Not there, or of another type.
    #[error("its claim {0:?} is missing or malformed")]
    Claim(String),
    /// Past `exp`.
    #[error("it has expired")]
    Expired,
    /// Before `nbf`.
    #[error("it is not valid yet")]
    NotYet,
    /// Another `aud`.
    #[error("it is for somebody else")]
    Audience,
    /// Another `iss`.
    #[error("it is from somebody else")]
    Issuer,
}

/// Checks tokens.
pub struct Keys {
    settings: Settings,
    shared: Arc<Shared>,
    keeper: Thread,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that whoever reads the token has to know. We know none.
    crit: Option<IgnoredAny>,
}

impl Keys {
    /// Checks the settings and starts the thread that reads the keys.
    ///
    /// A file is read at once, so that a wrong path shows at the start. A URL may answer later: until then no token is
    /// good. `trusted` is a PEM file with authorities for the URL, besides those of the system.
    pub fn start(settings: Settings, trusted: Option<PathBuf>) -> Result<Self, SettingsError> {
        if settings.audience.iter().any(String::is_empty) {
            return Err(SettingsError::Audience);
        }
        if settings.issuer.is_empty() {
            return Err(SettingsError::Issuer);
        }
        if settings.subject_claim.is_empty() {
            return Err(SettingsError::SubjectClaim);
        }
        let source = Source::new(&settings.jwks, trusted).ok_or(SettingsError::Jwks)?;
        let shared = Arc::new(Shared::default());
        let keeper = keeper::start(source, &shared)?;
        Ok(Self { settings, shared, keeper })
    }

    /// Who the token is for. `now_ms` is Unix time.
    pub fn check(&self, token: &str, now_ms: u64) -> Result<Login, TokenError> {
        let (message, signature) = token.rsplit_once('.').ok_or(TokenError::NotJwt)?;
        let (header, claims) = message.split_once('.').ok_or(TokenError::NotJwt)?;
        let header: Header = part(header)?;
        if header.crit.is_some() {
            return Err(TokenError::NotJwt);
        }
        let algorithm: Algorithm = header.alg.parse().map_err(|_| TokenError::Algorithm)?;

        let set = self.shared.set.load();
        let key = match set.as_ref().map(|set| set.find(header.kid.as_deref(), algorithm)) {
            Some(Found::Key(key)) => key,
            Some(Found::OtherAlgorithm) => return Err(TokenError::Algorithm),
            Some(Found::Nothing) => return Err(self.ask_for_keys(TokenError::UnknownKey)),
            None => return Err(self.ask_for_keys(TokenError::NoKeys)),
        };
        match crypto::verify(signature, message.as_bytes(), key, algorithm) {
            Ok(true) => self.check_claims(&part(claims)?, now_ms),
            _ => Err(TokenError::Signature),
        }
    }

    /// Lets the keeper look for newer keys, sooner than it would. It minds that strangers can cause this.
    fn ask_for_keys(&self, error: TokenError) -> TokenError {
        if !self.shared.is_wanted.swap(true, Ordering::Relaxed) {
            self.keeper.unpark();
        }
        error
    }

    fn check_claims(&self, claims: &Map<String, Value>, now_ms: u64) -> Result<Login, TokenError> {
        let Settings { audience, issuer, subject_claim, clock_skew_s, .. } = &self.settings;
        let skew_ms = clock_skew_s.saturating_mul(1000);

        let end_ms = time_ms(claims, "exp")?.saturating_add(skew_ms);
        if end_ms <= now_ms {
            return Err(TokenError::Expired);
        }
        // As in Kafka, `iat` must be there but may be ahead: it tells the provider's clock, and restricts nothing.
        time_ms(claims, "iat")?;
        if claims.contains_key("nbf") && time_ms(claims, "nbf")? > now_ms.saturating_add(skew_ms) {
            return Err(TokenError::NotYet);
        }

        let is_ours =
            |name: &Value| name.as_str().is_some_and(|name| audience.iter().any(|ours| ours == name));
        match claims.get("aud") {
            _ if audience.is_empty() => {}
            Some(name @ Value::String(_)) if is_ours(name) => {}
            Some(Value::Array(names)) if names.iter().any(is_ours) => {}
            Some(Value::String(_) | Value::Array(_)) => return Err(TokenError::Audience),
            _ => return Err(TokenError::Claim("aud".into())),
        }
        if text(claims, "iss")? != issuer {
            return Err(TokenError::Issuer);
        }
        let user = text(claims, subject_claim)?;
        if user.is_empty() || user.chars().any(char::is_control) {
            return Err(TokenError::Claim(subject_claim.clone()));
        }
        // With the skew, like the check: a token that is taken has some time left.
        Ok(Login { user: user.to_owned(), token: None, expires_at_ms: Some(end_ms), shown: None })
    }
}

/// JSON in base64.
fn part<T: DeserializeOwned>(text: &str) -> Result<T, TokenError> {
    let json = URL_SAFE_NO_PAD.decode(text).map_err(|_| TokenError::NotJwt)?;
    serde_json::from_slice(&json).map_err(|_| TokenError::NotJwt)
}

fn text<'a>(claims: &'a Map<String, Value>, name: &str) -> Result<&'a str, TokenError> {
    claims.get(name).and_then(Value::as_str).ok_or_else(|| TokenError::Claim(name.to_owned()))
}

/// A time in milliseconds. Tokens have seconds, some with a fraction.
fn time_ms(claims: &Map<String, Value>, name: &str) -> Result<u64, TokenError> {
    let seconds = claims.get(name).and_then(Value::as_f64);
    match seconds {
        // The cast ends at the largest number instead of overflowing.
        Some(seconds) if seconds >= 0.0 => Ok((seconds * 1000.0) as u64),
        _ => Err(TokenError::Claim(name.to_owned())),
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.keeper.unpark();
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("settings", &self.settings).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
