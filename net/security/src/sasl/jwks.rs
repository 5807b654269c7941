//! An identity provider's public keys, from its JSON Web Key Set.
//!
//! Immutable: `keeper` puts a new set in the place of the old one. Keys that we cannot use, or that are not for
//! signatures, are left out, so that one of a new kind does not cost the others.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::Deserialize;
use serde_json::Value;

use Algorithm::{ES256, ES384, PS256, PS384, PS512, RS256, RS384, RS512};

/// The keys that can be used.
pub struct KeySet {
    keys: Vec<Key>,
}

struct Key {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

/// What a set has for a token.
pub enum Found<'a> {
    Key(&'a DecodingKey),
    /// The key is there, but it is not for this algorithm.
    OtherAlgorithm,
    Nothing,
}

/// Why a key set is of no use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SetError {
    /// No JSON object with a list of keys.
    #[error("it is not a JSON Web Key Set")]
    NotJwks,
    /// Most likely a mistake: nobody could log in with it.
    #[error("it has no key for RSA or ECDSA signatures")]
    NoKeys,
}

#[derive(Deserialize)]
struct Listed {
    keys: Vec<Value>,
}

impl KeySet {
    /// Reads a set.
    pub fn parse(json: &[u8]) -> Result<Self, SetError> {
        let listed: Listed = serde_json::from_slice(json).map_err(|_| SetError::NotJwks)?;
        let keys: Vec<Key> = listed.keys.into_iter().filter_map(Key::new).collect();
        if keys.is_empty() { Err(SetError::NoKeys) } else { Ok(Self { keys }) }
    }

    /// How many keys there are.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// The key of this id. A token that names none gets the only key there is for its algorithm.
    pub fn find(&self, id: Option<&str>, algorithm: Algorithm) -> Found<'_> {
        let is_named = |key: &&Key| id.is_none() || key.id.as_deref() == id;
        let mut fitting = self.keys.iter().filter(is_named).filter(|key| key.algorithms.contains(&algorithm));
        match (fitting.next(), fitting.next()) {
            (Some(key), other) if id.is_some() || other.is_none() => Found::Key(&key.key),
            (None, _) if self.keys.iter().any(|key| is_named(&key)) => Found::OtherAlgorithm,
            _ => Found::Nothing,
        }
    }
}

impl Key {
    fn new(mut json: Value) -> Option<Self> {
        normalize_numbers(&mut json);
        let jwk: Jwk = serde_json::from_value(json).ok()?;
        if !matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature)) {
            return None;
        }
        let mut algorithms = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => vec![RS256, RS384, RS512, PS256, PS384, PS512],
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => vec![ES256],
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => vec![ES384],
            _ => return None,
        };
        if let Some(only) = jwk.common.key_algorithm {
            let only = only.to_string().parse().ok()?;
            algorithms.retain(|algorithm| *algorithm == only);
        }
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        (!algorithms.is_empty()).then_some(Self { id: jwk.common.key_id, algorithms, key })
    }
}

/// Writes the numbers of a key as RFC 7518 wants them. Providers add padding, use the standard base64 alphabet, keep
/// the sign byte of Java's `BigInteger`, or drop the leading zeros of a coordinate.
fn normalize_numbers(key: &mut Value) {
    let coordinate_bytes = if key["crv"] == "P-384" { 48 } else { 32 };
    for (name, width) in [("n", 0), ("e", 0), ("x", coordinate_bytes), ("y", coordinate_bytes)] {
        let text =
            key[name].as_str().map(|text| text.trim_end_matches('=').replace('+', "-").replace('/', "_"));
        let Some(bytes) = text.and_then(|text| URL_SAFE_NO_PAD.decode(text).ok()) else { continue };
        let digits = &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..];
        let zeros = vec![0; usize::saturating_sub(width, digits.len())];
        key[name] = URL_SAFE_NO_PAD.encode([&zeros, digits].concat()).into();
    }
}

impl fmt::Debug for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids = self.keys.iter().map(|key| key.id.as_deref().unwrap_or("?"));
        f.debug_list().entries(ids).finish()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn found(set: &KeySet, id: Option<&str>, algorithm: Algorithm) -> &'static str {
        match set.find(id, algorithm) {
            Found::Key(_) => "key",
            Found::OtherAlgorithm => "other algorithm",
            Found::Nothing => "nothing",
        }
    }

    #[test]
    fn a_key_says_what_it_is_for() {
        let set = json!({ "keys": [
            { "kty": "RSA", "kid": "any", "n": "AQAB", "e": "AQAB" },
            { "kty": "RSA", "kid": "one", "alg": "PS256", "use": "sig", "n": "AQAB", "e": "AQAB" },
            { "kty": "RSA", "kid": "encrypts", "use": "enc", "n": "AQAB", "e": "AQAB" },
            { "kty": "RSA", "kid": "oaep", "alg": "RSA-OAEP", "n": "AQAB", "e": "AQAB" },
            { "kty": "RSA", "kid": "hmac", "alg": "HS256", "n": "AQAB", "e": "AQAB" },
            { "kty": "EC", "kid": "curve", "crv": "P-384", "x": "AQAB", "y": "AQAB" },
            { "kty": "EC", "kid": "bitcoin", "crv": "secp256k1", "x": "AQAB", "y": "AQAB" },
            { "kty": "oct", "kid": "secret", "k": "AQAB" },
            { "kty": "OKP", "kid": "ed", "crv": "Ed25519", "x": "AQAB" },
            { "kty": "new", "kid": "new" },
            7,
        ]});
        let set = KeySet::parse(set.to_string().as_bytes()).unwrap();
        assert_eq!(format!("{set:?}"), r#"["any", "one", "curve"]"#);
        assert_eq!(found(&set, Some("any"), RS512), "key");
        assert_eq!(found(&set, Some("any"), Algorithm::HS256), "other algorithm");
        assert_eq!(found(&set, Some("one"), RS256), "other algorithm");
        assert_eq!(found(&set, Some("curve"), ES256), "other algorithm");
        assert_eq!(found(&set, Some("secret"), Algorithm::HS256), "nothing");
        assert_eq!(found(&set, None, RS256), "key");
        assert_eq!(found(&set, None, PS256), "nothing", "there are two");
    }

    #[test]
    fn a_set_without_a_key_for_us_is_an_error() {
        for (json, error) in [
            ("", SetError::NotJwks),
            ("[]", SetError::NotJwks),
            (r#"{"keys":{}}"#, SetError::NotJwks),
            (r#"{"keys":[]}"#, SetError::NoKeys),
            (r#"{"keys":[{"kty":"oct","k":"AQAB"}]}"#, SetError::NoKeys),
        ] {
            assert_eq!(KeySet::parse(json.as_bytes()).unwrap_err(), error, "{json}");
        }
    }
}
