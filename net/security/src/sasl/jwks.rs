//! An identity provider's public keys, from its JSON Web Key Set.
//!
//! A set is immutable; `jwks_refresh` replaces it as a whole. Unsupported keys and keys that are not for signatures
//! are skipped, so that one key of a new type does not invalidate the others.

use std::fmt;

use Algorithm::{ES256, ES384, PS256, PS384, PS512, RS256, RS384, RS512};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::Deserialize;
use serde_json::Value;

/// The keys that can be used.
pub(crate) struct KeySet {
    keys: Vec<Key>,
}

struct Key {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

/// The result of looking up a token's key.
pub(crate) enum KeyLookup<'a> {
    Key(&'a DecodingKey),
    /// The key exists, but not for this algorithm.
    OtherAlgorithm,
    NotFound,
}

/// The reason why a key set is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeySetError {
    /// The text is not a JSON object with a list of keys.
    #[error("it is not a JSON Web Key Set")]
    NotJwks,
    /// The set has no usable key. This is most likely a mistake, because nobody could authenticate.
    #[error("it has no key for RSA or ECDSA signatures")]
    NoKeys,
}

#[derive(Deserialize)]
struct JwksDocument {
    keys: Vec<Value>,
}

impl KeySet {
    /// Parses a key set.
    pub(crate) fn parse(json: &[u8]) -> Result<Self, KeySetError> {
        let document: JwksDocument = serde_json::from_slice(json).map_err(|_| KeySetError::NotJwks)?;
        let keys: Vec<Key> = document.keys.into_iter().filter_map(Key::new).collect();
        if keys.is_empty() { Err(KeySetError::NoKeys) } else { Ok(Self { keys }) }
    }

    /// Returns the number of keys.
    pub(crate) fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Finds the key with this id. A token without a key id matches only if there is exactly one key for its
    /// algorithm.
    pub(crate) fn find(&self, id: Option<&str>, algorithm: Algorithm) -> KeyLookup<'_> {
        let has_matching_id = |key: &&Key| id.is_none() || key.id.as_deref() == id;
        let mut matching =
            self.keys.iter().filter(has_matching_id).filter(|key| key.algorithms.contains(&algorithm));
        match (matching.next(), matching.next()) {
            (Some(key), other) if id.is_some() || other.is_none() => KeyLookup::Key(&key.key),
            (None, _) if self.keys.iter().any(|key| has_matching_id(&key)) => KeyLookup::OtherAlgorithm,
            _ => KeyLookup::NotFound,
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
        if let Some(declared_algorithm) = jwk.common.key_algorithm {
            let declared_algorithm = declared_algorithm.to_string().parse().ok()?;
            algorithms.retain(|algorithm| *algorithm == declared_algorithm);
        }
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        (!algorithms.is_empty()).then_some(Self { id: jwk.common.key_id, algorithms, key })
    }
}

/// Normalizes the numbers in a key to RFC 7518. Some providers add padding, use the standard base64 alphabet,
/// keep the sign byte of Java's `BigInteger`, or drop the leading zeros of a coordinate.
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

    fn lookup_outcome(set: &KeySet, id: Option<&str>, algorithm: Algorithm) -> &'static str {
        match set.find(id, algorithm) {
            KeyLookup::Key(_) => "key",
            KeyLookup::OtherAlgorithm => "other algorithm",
            KeyLookup::NotFound => "nothing",
        }
    }

    #[test]
    fn key_determines_its_allowed_algorithms() {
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
        assert_eq!(lookup_outcome(&set, Some("any"), RS512), "key");
        assert_eq!(lookup_outcome(&set, Some("any"), Algorithm::HS256), "other algorithm");
        assert_eq!(lookup_outcome(&set, Some("one"), RS256), "other algorithm");
        assert_eq!(lookup_outcome(&set, Some("curve"), ES256), "other algorithm");
        assert_eq!(lookup_outcome(&set, Some("secret"), Algorithm::HS256), "nothing");
        assert_eq!(lookup_outcome(&set, None, RS256), "key");
        assert_eq!(
            lookup_outcome(&set, None, PS256),
            "nothing",
            "a token without a key id must not match if two keys allow its algorithm"
        );
    }

    #[test]
    fn set_without_a_usable_key_is_an_error() {
        for (json, error) in [
            ("", KeySetError::NotJwks),
            ("[]", KeySetError::NotJwks),
            (r#"{"keys":{}}"#, KeySetError::NotJwks),
            (r#"{"keys":[]}"#, KeySetError::NoKeys),
            (r#"{"keys":[{"kty":"oct","k":"AQAB"}]}"#, KeySetError::NoKeys),
        ] {
            assert_eq!(KeySet::parse(json.as_bytes()).unwrap_err(), error, "{json}");
        }
    }
}
