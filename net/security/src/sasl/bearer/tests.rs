//! Tests with tokens from a simulated identity provider.

use std::io::Write;

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use jsonwebtoken::EncodingKey;
use jsonwebtoken::jwk::Jwk;
use proptest::prelude::*;
use serde_json::json;
use tempfile::NamedTempFile;

use super::super::{
    AuthenticationError, ClientExchange, Credential, CredentialProvider, Exchange, Mechanism, Step,
};
use super::*;

const NOW_S: u64 = 1_800_000_000;

/// A simulated identity provider that signs tokens.
struct Provider {
    algorithm: Algorithm,
    private_key: EncodingKey,
    kid: &'static str,
}

impl Provider {
    fn rsa(algorithm: Algorithm, kid: &'static str) -> Self {
        let pair = KeyPair::generate(KeySize::Rsa2048).unwrap();
        let pkcs8: Pkcs8V1Der<'_> = pair.as_der().unwrap();
        // Skip the 26-byte PKCS #8 header that identifies the key as RSA.
        Self { algorithm, private_key: EncodingKey::from_rsa_der(&pkcs8.as_ref()[26..]), kid }
    }

    fn ecdsa(kid: &'static str) -> Self {
        let pkcs8 =
            EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new()).unwrap();
        Self { algorithm: Algorithm::ES256, private_key: EncodingKey::from_ec_der(pkcs8.as_ref()), kid }
    }

    fn jwk(&self) -> Value {
        let mut jwk = Jwk::from_encoding_key(&self.private_key, self.algorithm).unwrap();
        jwk.common.key_id = Some(self.kid.into());
        serde_json::to_value(jwk).unwrap()
    }

    fn sign(&self, claims: &Value) -> String {
        self.sign_with(&json!({ "alg": format!("{:?}", self.algorithm), "kid": self.kid }), claims)
    }

    fn sign_with(&self, header: &Value, claims: &Value) -> String {
        let message = message(header, claims);
        let signature = crypto::sign(message.as_bytes(), &self.private_key, self.algorithm).unwrap();
        format!("{message}.{signature}")
    }
}

/// Checks a token against a key set with one key. The key set file has a byte order mark and CRLF, as if
/// saved on Windows.
fn check_with(jwk: &Value, token: &str, change: impl FnOnce(&mut Settings)) -> Result<String, TokenError> {
    let mut file = NamedTempFile::new().unwrap();
    write!(file, "\u{feff}{}\r\n", json!({ "keys": [jwk] })).unwrap();
    let mut settings = settings(file.path().to_str().unwrap());
    change(&mut settings);
    TokenValidator::start(settings, None).unwrap().check(token, NOW_S * 1_000).map(|login| login.user)
}

#[test]
fn keys_are_read_as_providers_write_them() {
    use base64::engine::general_purpose::{STANDARD, URL_SAFE};
    for (provider, parameter) in [(Provider::rsa(Algorithm::RS256, "k"), "n"), (Provider::ecdsa("k"), "x")] {
        let plain = URL_SAFE_NO_PAD.decode(provider.jwk()[parameter].as_str().unwrap()).unwrap();
        let with_sign_byte = [&[0][..], &plain].concat();
        for encoded in [
            URL_SAFE_NO_PAD.encode(&with_sign_byte),
            URL_SAFE.encode(&plain),
            STANDARD.encode(&with_sign_byte),
        ] {
            let mut jwk = provider.jwk();
            jwk[parameter] = encoded.into();
            assert_eq!(check_with(&jwk, &provider.sign(&claims()), |_| ()).as_deref(), Ok("alice"), "{jwk}");
        }
    }
}

#[test]
fn without_a_configured_audience_any_is_accepted() {
    let provider = Provider::ecdsa("k");
    for audience in [json!("another-service"), Value::Null] {
        let token = provider.sign(&claims_with("aud", audience));
        assert!(check_with(&provider.jwk(), &token, |_| ()).is_err());
        assert!(check_with(&provider.jwk(), &token, |settings| settings.audience.clear()).is_ok());
    }
}

fn message(header: &Value, claims: &Value) -> String {
    let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    format!("{}.{}", part(header), part(claims))
}

fn claims() -> Value {
    json!({ "iss": "https://id.example", "aud": "kafka", "sub": "alice", "iat": NOW_S - 10, "exp": NOW_S + 300 })
}

/// Returns the valid claims with one claim changed. Null removes the claim.
fn claims_with(name: &str, value: Value) -> Value {
    let mut claims = claims();
    let map = claims.as_object_mut().unwrap();
    match value {
        Value::Null => map.remove(name),
        value => map.insert(name.into(), value),
    };
    claims
}

fn settings(jwks: &str) -> Settings {
    Settings {
        jwks: jwks.into(),
        audience: vec!["other".into(), "kafka".into()],
        issuer: "https://id.example".into(),
        subject_claim: "sub".into(),
        clock_skew_s: 30,
    }
}

fn keys_of(providers: &[&Provider]) -> TokenValidator {
    let mut file = NamedTempFile::new().unwrap();
    let keys: Vec<Value> = providers.iter().map(|provider| provider.jwk()).collect();
    file.write_all(json!({ "keys": keys }).to_string().as_bytes()).unwrap();
    TokenValidator::start(settings(file.path().to_str().unwrap()), None).unwrap()
}

fn check(keys: &TokenValidator, token: &str) -> Result<Login, TokenError> {
    keys.check(token, NOW_S * 1000)
}

#[test]
fn accepts_tokens_for_each_key_type() {
    let providers =
        [Provider::rsa(Algorithm::RS256, "r"), Provider::rsa(Algorithm::PS512, "p"), Provider::ecdsa("e")];
    let keys = keys_of(&providers.each_ref());
    for provider in &providers {
        let login = check(&keys, &provider.sign(&claims())).unwrap();
        assert_eq!(login.user, "alice");
        assert_eq!(login.expires_at_ms, Some((NOW_S + 330) * 1000));
        assert!(login.token.is_none());
    }
    let token_with_wrong_kid = providers[0].sign_with(&json!({ "alg": "PS512", "kid": "p" }), &claims());
    assert_eq!(check(&keys, &token_with_wrong_kid), Err(TokenError::Signature));
}

#[test]
fn token_header_cannot_choose_the_algorithm_or_key() {
    let provider = Provider::rsa(Algorithm::RS256, "r");
    let keys = keys_of(&[&provider]);

    let unsigned = message(&json!({ "alg": "none", "kid": "r" }), &claims());
    assert_eq!(check(&keys, &format!("{unsigned}.")), Err(TokenError::Algorithm));

    // The public key is known to everyone, so accepting it as an HMAC secret would let anybody sign tokens.
    let modulus = URL_SAFE_NO_PAD.decode(provider.jwk()["n"].as_str().unwrap()).unwrap();
    let forger = Provider {
        algorithm: Algorithm::HS256,
        private_key: EncodingKey::from_secret(&modulus).unwrap(),
        kid: "r",
    };
    assert_eq!(check(&keys, &forger.sign(&claims())), Err(TokenError::Algorithm));

    let header_with_embedded_key =
        json!({ "alg": "RS256", "kid": "x", "jwk": provider.jwk(), "jku": "https://x.example" });
    assert_eq!(
        check(&keys, &provider.sign_with(&header_with_embedded_key, &claims())),
        Err(TokenError::UnknownKey)
    );
    let critical_header = json!({ "alg": "RS256", "kid": "r", "crit": ["b64"], "b64": false });
    assert_eq!(check(&keys, &provider.sign_with(&critical_header, &claims())), Err(TokenError::NotJwt));
}

#[test]
fn each_claim_is_needed_and_checked() {
    let provider = Provider::ecdsa("e");
    let keys = keys_of(&[&provider]);
    let check_with_claim = |name: &str, value: Value| {
        check(&keys, &provider.sign(&claims_with(name, value))).map(|login| login.user)
    };
    let claim_error = |name: &str| Err(TokenError::Claim(name.into()));

    for name in ["aud", "iss", "sub", "exp", "iat"] {
        assert_eq!(check_with_claim(name, Value::Null), claim_error(name));
        assert_eq!(check_with_claim(name, json!({})), claim_error(name));
    }
    assert_eq!(check_with_claim("aud", json!("kafka2")), Err(TokenError::Audience));
    assert_eq!(check_with_claim("aud", json!([])), Err(TokenError::Audience));
    assert_eq!(check_with_claim("aud", json!(["web", "kafka"])), Ok("alice".into()));
    assert_eq!(check_with_claim("iss", json!("https://id.example/")), Err(TokenError::Issuer));
    assert_eq!(check_with_claim("sub", json!("")), claim_error("sub"));
    assert_eq!(check_with_claim("sub", json!("a\nb")), claim_error("sub"));

    assert_eq!(check_with_claim("exp", json!(NOW_S - 29)), Ok("alice".into()));
    assert_eq!(check_with_claim("exp", json!(NOW_S - 30)), Err(TokenError::Expired));
    assert_eq!(check_with_claim("exp", json!(NOW_S as f64 + 0.5)), Ok("alice".into()));
    assert_eq!(check_with_claim("exp", json!(-1)), claim_error("exp"));
    assert_eq!(check_with_claim("exp", json!(1e300)), Ok("alice".into()));
    assert_eq!(
        check_with_claim("iat", json!(NOW_S + 120)).map(drop),
        Ok(()),
        "the provider's clock is ahead"
    );
    assert_eq!(check_with_claim("nbf", json!(NOW_S + 30)), Ok("alice".into()));
    assert_eq!(check_with_claim("nbf", json!(NOW_S + 31)), Err(TokenError::NotYet));
    assert_eq!(check_with_claim("nbf", json!("soon")), claim_error("nbf"));
}

#[test]
fn the_name_can_be_in_another_claim() {
    let provider = Provider::ecdsa("e");
    let mut keys = keys_of(&[&provider]);
    keys.settings.subject_claim = "client_id".into();
    let token = provider.sign(&claims_with("client_id", json!("billing")));
    assert_eq!(check(&keys, &token).map(|login| login.user), Ok("billing".into()));
    assert_eq!(check(&keys, &provider.sign(&claims())), Err(TokenError::Claim("client_id".into())));
}

#[test]
fn rejects_modified_or_truncated_token() {
    let provider = Provider::ecdsa("e");
    let keys = keys_of(&[&provider]);
    let token = provider.sign(&claims());
    for end in 0..token.len() {
        assert!(check(&keys, &token[..end]).is_err());
    }
    let (_, signature) = token.rsplit_once('.').unwrap();
    let header = json!({ "alg": "ES256", "kid": "e" });
    let forged = format!("{}.{signature}", message(&header, &claims_with("sub", json!("admin"))));
    assert_eq!(check(&keys, &forged), Err(TokenError::Signature));
}

#[test]
fn settings_without_issuer_or_safe_key_set_are_rejected() {
    let start = |change: fn(&mut Settings)| {
        let mut settings = settings("/nowhere/jwks.json");
        change(&mut settings);
        TokenValidator::start(settings, None).unwrap_err()
    };
    assert!(matches!(start(|settings| settings.audience.push(String::new())), SettingsError::Audience));
    assert!(matches!(start(|settings| settings.issuer.clear()), SettingsError::Issuer));
    assert!(matches!(start(|settings| settings.subject_claim.clear()), SettingsError::SubjectClaim));
    assert!(matches!(start(|_| ()), SettingsError::Read(_)));
    for jwks in ["", "http://id.example/keys", "file:///etc/keys", "https://user:password@id.example/keys"] {
        let settings = settings(jwks);
        assert!(matches!(TokenValidator::start(settings, None), Err(SettingsError::Jwks)), "{jwks}");
    }
}

struct TestVerifiers(Option<TokenValidator>);

impl CredentialProvider for TestVerifiers {
    fn credential(&self, _: Mechanism, _: &str) -> Option<Credential> {
        None
    }

    fn bearer(&self) -> Option<&TokenValidator> {
        self.0.as_ref()
    }
}

#[test]
fn exchange_accepts_a_valid_token_and_rejects_an_invalid_one_in_two_steps() {
    let provider = Provider::ecdsa("e");
    let verifiers = TestVerifiers(Some(keys_of(&[&provider])));
    let step = |server: &mut Exchange, token: &[u8]| server.step(token, &verifiers, NOW_S * 1000);

    let mut client = ClientExchange::bearer(&provider.sign(&claims()));
    let Step::Done { answer: response, login } =
        step(&mut Exchange::new(client.mechanism()), &client.initial_response())
    else {
        panic!("refused")
    };
    assert_eq!((response.len(), login.user.as_str()), (0, "alice"));
    assert_eq!(client.step(&response), Ok(None));

    let expired = provider.sign(&claims_with("exp", json!(NOW_S - 60)));
    for reply in [&b"\x01"[..], b"", b"n,,"] {
        let mut server = Exchange::new(Mechanism::OauthBearer);
        let mut client = ClientExchange::bearer(&expired);
        let Step::Continue(response) = step(&mut server, &client.initial_response()) else {
            panic!("no answer")
        };
        assert_eq!(response, br#"{"status":"invalid_token"}"#);
        assert_eq!(client.step(&response), Ok(Some(vec![1])));
        let Step::Refused(rejection) = step(&mut server, reply) else { panic!("not refused") };
        assert_eq!(rejection == AuthenticationError::Token(TokenError::Expired), reply == [1]);
        assert!(matches!(
            step(&mut server, &client.initial_response()),
            Step::Refused(AuthenticationError::Over)
        ));
    }

    let impersonating_message = format!("n,a=admin,\u{1}auth=Bearer {}\u{1}\u{1}", provider.sign(&claims()));
    let rejected = step(&mut Exchange::new(Mechanism::OauthBearer), impersonating_message.as_bytes());
    assert!(matches!(rejected, Step::Refused(AuthenticationError::ActAsOther(_))));
    let step_without_keys = Exchange::new(Mechanism::OauthBearer).step(
        &client.initial_response(),
        &TestVerifiers(None),
        NOW_S * 1000,
    );
    assert!(matches!(step_without_keys, Step::Refused(AuthenticationError::NoTokens)));
}

fn any_token() -> impl Strategy<Value = String> {
    let part = prop_oneof![
        "[ -~]{0,20}",
        any::<String>(),
        "\\PC{0,9}".prop_map(|text| URL_SAFE_NO_PAD.encode(text))
    ];
    proptest::collection::vec(part, 0..5).prop_map(|parts| parts.join("."))
}

#[test]
fn rejects_arbitrary_text() {
    let keys = keys_of(&[&Provider::ecdsa("e")]);
    proptest!(|(token in any_token())| prop_assert!(check(&keys, &token).is_err()));
}

#[test]
fn refresh_thread_exits_when_the_keys_are_dropped() {
    let keys = keys_of(&[&Provider::ecdsa("e")]);
    let shared = Arc::clone(&keys.shared);
    drop(keys);
    let is_last_reference = (0..500).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(10));
        Arc::strong_count(&shared) == 1
    });
    assert!(is_last_reference);
}

#[test]
fn a_token_of_100_kb_passes_the_exchange() {
    let provider = Provider::ecdsa("e");
    let token = provider.sign(&claims_with("groups", json!("g".repeat(77_000))));
    assert!(token.len() > 100 * 1024);
    let (verifiers, first) =
        (TestVerifiers(Some(keys_of(&[&provider]))), ClientExchange::bearer(&token).initial_response());
    let step = Exchange::new(Mechanism::OauthBearer).step(&first, &verifiers, NOW_S * 1000);
    assert!(matches!(step, Step::Done { .. }));
}
