//! Runs the client and server of each password mechanism against each other, and tests the server's handling
//! of invalid messages.

use std::collections::HashMap;

use proptest::prelude::*;

use super::scram::{encode_base64, escape_name};
use super::*;

const NOW_MS: u64 = 1_800_000_000_000;
const SHA_256: Mechanism = Mechanism::ScramSha256;
const SHA_512: Mechanism = Mechanism::ScramSha512;

/// A node with some users and one delegation token.
#[derive(Default)]
struct TestVerifiers {
    users: HashMap<(Mechanism, String), Credential>,
    token: Option<TokenCredential>,
}

impl TestVerifiers {
    /// Uses the salt from the example in RFC 7677, so that only the nonces are random.
    fn with_users(users: &[(Mechanism, &str, &str)]) -> Self {
        let users = users.iter().map(|(mechanism, user, password)| {
            let salted = hash::salted_password(*mechanism, password.as_bytes(), SALT, 4096);
            let credential =
                Credential::from_salted_password(*mechanism, SALT.into(), 4096, &salted).unwrap();
            ((*mechanism, (*user).to_owned()), credential)
        });
        Self { users: users.collect(), token: None }
    }
}

const SALT: &[u8] = &[91, 109, 153, 104, 157, 18, 53, 142, 236, 160, 75, 20, 18, 54, 250, 129];

impl CredentialProvider for TestVerifiers {
    fn credential(&self, mechanism: Mechanism, user: &str) -> Option<Credential> {
        self.users.get(&(mechanism, user.to_owned())).cloned()
    }

    fn delegation_token(&self, id: &str, _: Mechanism) -> Option<TokenCredential> {
        self.token.clone().filter(|_| id == "token-id")
    }

    fn bearer(&self) -> Option<&bearer::TokenValidator> {
        None
    }
}

/// Runs the exchange until one side ends it.
fn authenticate(verifiers: &TestVerifiers, mut client: ClientExchange) -> Result<Login, AuthenticationError> {
    let mut server = Exchange::new(client.mechanism());
    let mut token = client.initial_response();
    loop {
        match server.step(&token, verifiers, NOW_MS) {
            Step::Continue(response) => token = client.step(&response).unwrap().expect("more to send"),
            Step::Done { answer: response, login } => {
                assert_eq!(client.step(&response), Ok(None));
                return Ok(login);
            }
            Step::CheckPassword(check) => return check.run(&PasswordCache::new()),
            Step::Refused(rejection) => return Err(rejection),
        }
    }
}

fn expect_rejection(step: Step) -> AuthenticationError {
    match step {
        Step::Refused(rejection) => rejection,
        other => panic!("{other:?}"),
    }
}

/// Returns the server's challenge as text.
fn challenge_text(step: Step) -> String {
    match step {
        Step::Continue(response) => String::from_utf8(response).unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn names_and_codes_match_kafka() {
    for mechanism in Mechanism::ALL {
        assert_eq!(Mechanism::from_name(mechanism.name()), Some(mechanism));
    }
    assert_eq!(Mechanism::from_name("scram-sha-512"), None);
    assert_eq!((SHA_256.code(), SHA_512.code()), (Some(1), Some(2)));
    assert_eq!([0, 1, 2, 3].map(Mechanism::from_code), [None, Some(SHA_256), Some(SHA_512), None]);
}

/// Uses the SHA-256 test vectors of RFC 7677, section 3. No RFC has vectors for SHA-512, so the SHA-512
/// values were computed for the same exchange with another library.
#[test]
fn scram_exchange_matches_the_test_vectors() {
    let proofs = [
        (
            SHA_256,
            "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
        ),
        (
            SHA_512,
            "gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==",
            "ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==",
        ),
    ];
    for (mechanism, proof, signature) in proofs {
        let verifiers = TestVerifiers::with_users(&[(mechanism, "user", "pencil")]);
        let mut client = ClientExchange::new(mechanism, "user", "pencil").with_nonce("rOprNGfwEbeRWgbNEkqO");
        let mut server = Exchange::with_nonce(mechanism, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0".into());

        assert_eq!(client.initial_response(), b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let challenge = challenge_text(server.step(&client.initial_response(), &verifiers, NOW_MS));
        assert_eq!(challenge, format!("r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"));
        let client_final = client.step(challenge.as_bytes()).unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&client_final), format!("c=biws,r={nonce},p={proof}"));
        let Step::Done { answer: response, login } = server.step(&client_final, &verifiers, NOW_MS) else {
            panic!("refused")
        };
        assert_eq!(String::from_utf8_lossy(&response), format!("v={signature}"));
        let verified_credential = verifiers.credential(mechanism, "user");
        assert_eq!(
            login,
            Login { user: "user".into(), token: None, expires_at_ms: None, shown: verified_credential }
        );
        assert_eq!(client.step(&response), Ok(None));
        assert_eq!(
            expect_rejection(server.step(&client_final, &verifiers, NOW_MS)),
            AuthenticationError::Over
        );
    }
}

#[test]
fn each_password_mechanism_accepts_only_the_correct_password() {
    let name = "a=b,c";
    let verifiers =
        TestVerifiers::with_users(&[(SHA_256, name, "pass,word="), (SHA_512, name, "pass,word=")]);
    for mechanism in [Mechanism::Plain, SHA_256, SHA_512] {
        let login = authenticate(&verifiers, ClientExchange::new(mechanism, name, "pass,word=")).unwrap();
        let verified_credential =
            verifiers.credential(if mechanism == SHA_256 { SHA_256 } else { SHA_512 }, name);
        assert_eq!(
            login,
            Login { user: name.into(), token: None, expires_at_ms: None, shown: verified_credential }
        );
        for (user, password) in [(name, "pass,word"), ("nobody", "pass,word=")] {
            let rejection =
                authenticate(&verifiers, ClientExchange::new(mechanism, user, password)).unwrap_err();
            assert_eq!(rejection, AuthenticationError::Credentials(user.into()));
        }
    }
}

#[test]
fn a_user_of_one_scram_mechanism_can_use_plain_but_not_the_other() {
    let verifiers = TestVerifiers::with_users(&[(SHA_256, "alice", "secret")]);
    assert!(authenticate(&verifiers, ClientExchange::new(Mechanism::Plain, "alice", "secret")).is_ok());
    assert!(authenticate(&verifiers, ClientExchange::new(SHA_512, "alice", "secret")).is_err());
}

#[test]
fn unknown_user_gets_a_stable_unique_salt() {
    struct Cluster(&'static [u8]);
    impl CredentialProvider for Cluster {
        fn credential(&self, _: Mechanism, _: &str) -> Option<Credential> {
            None
        }
        fn bearer(&self) -> Option<&bearer::TokenValidator> {
            None
        }
        fn decoy(&self) -> Decoy<'_> {
            Decoy { secret: self.0, iterations: 8192 }
        }
    }
    let challenge = |cluster: Cluster, mechanism, user: &str| {
        let first = format!("n,,n={user},r=abc");
        let response = challenge_text(Exchange::new(mechanism).step(first.as_bytes(), &cluster, NOW_MS));
        response.split_once(',').unwrap().1.to_owned()
    };
    let first_challenge = challenge(Cluster(b"one"), SHA_512, "alice");
    assert!(first_challenge.ends_with(",i=8192"), "{first_challenge}");
    assert_eq!(first_challenge, challenge(Cluster(b"one"), SHA_512, "alice"));
    assert_ne!(first_challenge, challenge(Cluster(b"one"), SHA_512, "bob"));
    assert_ne!(first_challenge, challenge(Cluster(b"one"), SHA_256, "alice"));
    assert_ne!(first_challenge, challenge(Cluster(b"two"), SHA_512, "alice"));
    let token_challenge = || {
        let step = Exchange::new(SHA_512).step(b"n,,n=alice,r=abc,tokenauth=true", &Cluster(b"one"), NOW_MS);
        challenge_text(step).split_once(',').unwrap().1.to_owned()
    };
    assert_eq!(token_challenge(), token_challenge());
    assert_ne!(first_challenge, token_challenge(), "equal salts would reveal that the user does not exist");
    let known = Credential::from_password(SHA_512, "x", 8192);
    assert!(
        known.salt().len().abs_diff(26) < 5,
        "the salt of a real user must have about the same length as a fake salt"
    );
}

#[test]
fn authzid_of_another_user_is_rejected() {
    let verifiers = TestVerifiers::with_users(&[(SHA_512, "alice", "secret"), (SHA_512, "bob", "other")]);
    let step = |mechanism, token: &[u8]| Exchange::new(mechanism).step(token, &verifiers, NOW_MS);
    let impersonation_error = AuthenticationError::ActAsOther("alice".into());
    assert_eq!(expect_rejection(step(Mechanism::Plain, b"bob\0alice\0secret")), impersonation_error);
    assert_eq!(expect_rejection(step(SHA_512, b"n,a=bob,n=alice,r=abc")), impersonation_error);
    assert!(matches!(step(Mechanism::Plain, b"alice\0alice\0secret"), Step::CheckPassword(_)));
    assert!(matches!(step(SHA_512, b"n,a=alice,n=alice,r=abc"), Step::Continue(_)));
}

#[test]
fn plain_has_three_parts_with_user_and_password() {
    let verifiers = TestVerifiers::with_users(&[(SHA_512, "alice", "secret")]);
    let bad: [&[u8]; 9] = [
        b"",
        b"alice",
        b"alice\0secret",
        b"\0\0secret",
        b"\0alice\0",
        b"\0\0",
        b"\0alice\0secret\0",
        b"\0alice\0secret\0x",
        b"\0\xff\0secret",
    ];
    for token in bad {
        let rejection = expect_rejection(Exchange::new(Mechanism::Plain).step(token, &verifiers, NOW_MS));
        assert!(matches!(rejection, AuthenticationError::Malformed(_)), "{token:?}: {rejection:?}");
    }
}

/// Runs an exchange up to the client's final message. Returns the waiting server and that message.
fn run_until_client_final(verifiers: &TestVerifiers) -> (Exchange, String) {
    let mut server = Exchange::new(SHA_512);
    let mut client = ClientExchange::new(SHA_512, "alice", "secret");
    let challenge = challenge_text(server.step(&client.initial_response(), verifiers, NOW_MS));
    let client_final = client.step(challenge.as_bytes()).unwrap().unwrap();
    (server, String::from_utf8(client_final).unwrap())
}

#[test]
fn replayed_or_modified_client_final_is_rejected() {
    let verifiers = TestVerifiers::with_users(&[(SHA_512, "alice", "secret")]);
    let (mut server, client_final) = run_until_client_final(&verifiers);
    assert!(matches!(server.step(client_final.as_bytes(), &verifiers, NOW_MS), Step::Done { .. }));

    let (mut later, _) = run_until_client_final(&verifiers);
    assert_eq!(
        expect_rejection(later.step(client_final.as_bytes(), &verifiers, NOW_MS)),
        AuthenticationError::OtherExchange,
        "replayed"
    );

    let changes: [fn(&str) -> String; 5] = [
        |client_final| client_final.replacen(",p=", "x,p=", 1),
        |client_final| {
            let (start, proof) = client_final.split_once(",p=").unwrap();
            format!("{},p={proof}", &start[..start.len() - 1])
        },
        |client_final| client_final.replacen("r=", "r=x", 1),
        |client_final| client_final.replacen("c=biws", &format!("c={}", encode_base64(b"n,a=alice,")), 1),
        |client_final| client_final.replacen("c=biws", &format!("c={}", encode_base64(b"y,,")), 1),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let (mut server, client_final) = run_until_client_final(&verifiers);
        let changed = change(&client_final);
        assert_ne!(changed, client_final);
        assert_eq!(
            expect_rejection(server.step(changed.as_bytes(), &verifiers, NOW_MS)),
            AuthenticationError::OtherExchange,
            "{number}"
        );
        assert_eq!(
            expect_rejection(server.step(client_final.as_bytes(), &verifiers, NOW_MS)),
            AuthenticationError::Over,
            "{number}"
        );
    }
}

#[test]
fn an_extension_in_the_last_message_is_covered_by_the_proof() {
    let verifiers = TestVerifiers::with_users(&[(SHA_512, "alice", "secret")]);
    let (mut server, client_final) = run_until_client_final(&verifiers);
    let extended = client_final.replacen(",p=", ",x=1,p=", 1);
    assert_eq!(
        expect_rejection(server.step(extended.as_bytes(), &verifiers, NOW_MS)),
        AuthenticationError::Credentials("alice".into())
    );
}

#[test]
fn delegation_token_acts_as_its_owner_until_it_expires() {
    let credential = Credential::from_password(SHA_256, "hmac", 4096);
    let mut verifiers = TestVerifiers::with_users(&[(SHA_256, "token-id", "password")]);
    verifiers.token = Some(TokenCredential { credential, owner: "alice".into(), expires_at_ms: NOW_MS + 1 });
    let client = |password| ClientExchange::new(SHA_256, "token-id", password);

    let login = authenticate(&verifiers, client("hmac").with_token_auth()).unwrap();
    let expires_at_ms = Some(NOW_MS + 1);
    assert_eq!(
        login,
        Login { user: "alice".into(), token: Some("token-id".into()), expires_at_ms, shown: None }
    );
    assert!(authenticate(&verifiers, client("hmac")).is_err(), "a token cannot authenticate as a user");
    assert!(
        authenticate(&verifiers, client("password").with_token_auth()).is_err(),
        "a user cannot authenticate as a token"
    );
    verifiers.token.as_mut().unwrap().expires_at_ms = NOW_MS;
    assert!(authenticate(&verifiers, client("hmac").with_token_auth()).is_err(), "expired");
}

#[test]
fn messages_cut_at_every_byte_are_rejected() {
    let verifiers = TestVerifiers::with_users(&[(SHA_512, "alice", "secret")]);
    let (_, client_final) = run_until_client_final(&verifiers);
    for missing in 1..=client_final.len() {
        // Each exchange has a nonce of a different length, so the message length varies too.
        let (mut server, client_final) = run_until_client_final(&verifiers);
        let truncated = &client_final[..client_final.len().saturating_sub(missing)];
        assert!(
            matches!(server.step(truncated.as_bytes(), &verifiers, NOW_MS), Step::Refused(_)),
            "{truncated}"
        );
    }
    for mechanism in Mechanism::ALL {
        let first = ClientExchange::new(mechanism, "alice", "secret").initial_response();
        for end in 0..first.len() {
            let step = Exchange::new(mechanism).step(&first[..end], &verifiers, NOW_MS);
            assert!(!matches!(step, Step::Done { .. }));
        }
    }
}

#[test]
fn long_messages_are_rejected_unread() {
    let verifiers = TestVerifiers::default();
    for mechanism in Mechanism::ALL {
        let token = vec![b'a'; mechanism.token_bytes_max() + 1];
        assert_eq!(
            expect_rejection(Exchange::new(mechanism).step(&token, &verifiers, NOW_MS)),
            AuthenticationError::TooLong
        );
    }
    let rejection = AuthenticationError::credentials(&"x".repeat(8000));
    assert!(rejection.to_string().len() < 200);
}

#[test]
fn what_is_logged_has_no_secret() {
    let verifiers = TestVerifiers::with_users(&[(SHA_512, "alice", "s3cret")]);
    let mut log_output = String::new();
    for mechanism in Mechanism::ALL {
        let client = ClientExchange::new(mechanism, "alice", "s3cret");
        let mut server = Exchange::new(mechanism);
        let step = server.step(&client.initial_response(), &verifiers, NOW_MS);
        log_output += &format!("{client:?} {server:?} {step:?} {:?}", verifiers.users);
    }
    let rejection =
        authenticate(&verifiers, ClientExchange::new(Mechanism::Plain, "alice", "s3cret!")).unwrap_err();
    log_output += &format!("{rejection} {rejection:?}");
    let salt = encode_base64(SALT);
    assert!(!log_output.contains("s3cret") && !log_output.contains(&salt), "{log_output}");
    assert!(
        !AuthenticationError::credentials("a\nb").to_string().contains('\n'),
        "a name cannot start a new log line"
    );
}

fn any_token() -> impl Strategy<Value = Vec<u8>> {
    let piece = prop_oneof![
        Just(b"n,,".to_vec()),
        Just(b"n=alice".to_vec()),
        Just(b",r=".to_vec()),
        Just(b",p=".to_vec()),
        Just(b"c=biws".to_vec()),
        Just(b"\x01auth=Bearer ".to_vec()),
        Just(b"\x01\x01".to_vec()),
        Just(b"\0".to_vec()),
        Just(b"=".to_vec()),
        proptest::collection::vec(any::<u8>(), 0..8),
    ];
    proptest::collection::vec(piece, 0..8).prop_map(|pieces| pieces.concat())
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_authenticate(first in any_token(), second in any_token()) {
        let node = TestVerifiers::with_users(&[(SHA_256, "alice", "secret")]);
        for mechanism in Mechanism::ALL {
            let mut server = Exchange::new(mechanism);
            for token in [&first, &second] {
                let is_in = matches!(server.step(token, &node, NOW_MS), Step::Done { .. });
                prop_assert!(!is_in);
            }
            let mut client = ClientExchange::new(mechanism, "alice", "secret").with_nonce("");
            let _ = client.step(&first);
            let _ = client.step(&second);
        }
    }

    #[test]
    fn any_ascii_name_is_accepted(name in "[ -~]{1,20}") {
        let first = format!("n,a={0},n={0},r=abc", escape_name(&name));
        let step = Exchange::new(SHA_256).step(first.as_bytes(), &TestVerifiers::default(), NOW_MS);
        prop_assert!(matches!(step, Step::Continue(_)));
    }
}
