//! Runs the client and server of each password mechanism against each other, and tests the server's handling
//! of invalid messages.

use std::collections::HashMap;

use proptest::prelude::*;

use super::scram::{encode, escaped};
use super::*;

const NOW_MS: u64 = 1_800_000_000_000;
const SHA_256: Mechanism = Mechanism::ScramSha256;
const SHA_512: Mechanism = Mechanism::ScramSha512;

/// A node with some users and one delegation token.
#[derive(Default)]
struct Node {
    users: HashMap<(Mechanism, String), Credential>,
    token: Option<TokenCredential>,
}

impl Node {
    /// Uses the salt from the example in RFC 7677, so that only the nonces are random.
    fn with(users: &[(Mechanism, &str, &str)]) -> Self {
        let users = users.iter().map(|(mechanism, user, password)| {
            let salted = hash::salted_password(*mechanism, password.as_bytes(), SALT, 4096);
            let credential = Credential::of_salted_password(*mechanism, SALT.into(), 4096, &salted).unwrap();
            ((*mechanism, (*user).to_owned()), credential)
        });
        Self { users: users.collect(), token: None }
    }
}

const SALT: &[u8] = &[91, 109, 153, 104, 157, 18, 53, 142, 236, 160, 75, 20, 18, 54, 250, 129];

impl Verifiers for Node {
    fn credential(&self, mechanism: Mechanism, user: &str) -> Option<Credential> {
        self.users.get(&(mechanism, user.to_owned())).cloned()
    }

    fn delegation_token(&self, id: &str, _: Mechanism) -> Option<TokenCredential> {
        self.token.clone().filter(|_| id == "token-id")
    }

    fn bearer(&self) -> Option<&bearer::Keys> {
        None
    }
}

/// Runs the exchange until one side ends it.
fn authenticate(node: &Node, mut client: ClientExchange) -> Result<Login, AuthenticationError> {
    let mut server = Exchange::new(client.mechanism());
    let mut token = client.first();
    loop {
        match server.step(&token, node, NOW_MS) {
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

fn rejected(step: Step) -> AuthenticationError {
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
fn names_and_codes_are_kafkas() {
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
fn the_example_exchange_gives_the_known_numbers() {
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
        let node = Node::with(&[(mechanism, "user", "pencil")]);
        let mut client = ClientExchange::new(mechanism, "user", "pencil").with_nonce("rOprNGfwEbeRWgbNEkqO");
        let mut server = Exchange::with_nonce(mechanism, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0".into());

        assert_eq!(client.first(), b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let challenge = challenge_text(server.step(&client.first(), &node, NOW_MS));
        assert_eq!(challenge, format!("r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"));
        let last = client.step(challenge.as_bytes()).unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&last), format!("c=biws,r={nonce},p={proof}"));
        let Step::Done { answer: response, login } = server.step(&last, &node, NOW_MS) else {
            panic!("refused")
        };
        assert_eq!(String::from_utf8_lossy(&response), format!("v={signature}"));
        let shown = node.credential(mechanism, "user");
        assert_eq!(login, Login { user: "user".into(), token: None, expires_at_ms: None, shown });
        assert_eq!(client.step(&response), Ok(None));
        assert_eq!(rejected(server.step(&last, &node, NOW_MS)), AuthenticationError::Over);
    }
}

#[test]
fn each_password_mechanism_accepts_only_the_correct_password() {
    let name = "a=b,c";
    let node = Node::with(&[(SHA_256, name, "pass,word="), (SHA_512, name, "pass,word=")]);
    for mechanism in [Mechanism::Plain, SHA_256, SHA_512] {
        let login = authenticate(&node, ClientExchange::new(mechanism, name, "pass,word=")).unwrap();
        let shown = node.credential(if mechanism == SHA_256 { SHA_256 } else { SHA_512 }, name);
        assert_eq!(login, Login { user: name.into(), token: None, expires_at_ms: None, shown });
        for (user, password) in [(name, "pass,word"), ("nobody", "pass,word=")] {
            let rejection = authenticate(&node, ClientExchange::new(mechanism, user, password)).unwrap_err();
            assert_eq!(rejection, AuthenticationError::Credentials(user.into()));
        }
    }
}

#[test]
fn a_user_of_one_scram_mechanism_can_use_plain_but_not_the_other() {
    let node = Node::with(&[(SHA_256, "alice", "secret")]);
    assert!(authenticate(&node, ClientExchange::new(Mechanism::Plain, "alice", "secret")).is_ok());
    assert!(authenticate(&node, ClientExchange::new(SHA_512, "alice", "secret")).is_err());
}

#[test]
fn unknown_user_gets_a_stable_unique_salt() {
    struct Cluster(&'static [u8]);
    impl Verifiers for Cluster {
        fn credential(&self, _: Mechanism, _: &str) -> Option<Credential> {
            None
        }
        fn bearer(&self) -> Option<&bearer::Keys> {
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
    let once = challenge(Cluster(b"one"), SHA_512, "alice");
    assert!(once.ends_with(",i=8192"), "{once}");
    assert_eq!(once, challenge(Cluster(b"one"), SHA_512, "alice"));
    assert_ne!(once, challenge(Cluster(b"one"), SHA_512, "bob"));
    assert_ne!(once, challenge(Cluster(b"one"), SHA_256, "alice"));
    assert_ne!(once, challenge(Cluster(b"two"), SHA_512, "alice"));
    let of_token = || {
        let step = Exchange::new(SHA_512).step(b"n,,n=alice,r=abc,tokenauth=true", &Cluster(b"one"), NOW_MS);
        challenge_text(step).split_once(',').unwrap().1.to_owned()
    };
    assert_eq!(of_token(), of_token());
    assert_ne!(once, of_token(), "equal salts would reveal that the user does not exist");
    let known = Credential::of_password(SHA_512, "x", 8192);
    assert!(
        known.salt().len().abs_diff(26) < 5,
        "the salt of a real user must have about the same length as a fake salt"
    );
}

#[test]
fn nobody_acts_as_another_user() {
    let node = Node::with(&[(SHA_512, "alice", "secret"), (SHA_512, "bob", "other")]);
    let step = |mechanism, token: &[u8]| Exchange::new(mechanism).step(token, &node, NOW_MS);
    let as_other = AuthenticationError::ActAsOther("alice".into());
    assert_eq!(rejected(step(Mechanism::Plain, b"bob\0alice\0secret")), as_other);
    assert_eq!(rejected(step(SHA_512, b"n,a=bob,n=alice,r=abc")), as_other);
    assert!(matches!(step(Mechanism::Plain, b"alice\0alice\0secret"), Step::CheckPassword(_)));
    assert!(matches!(step(SHA_512, b"n,a=alice,n=alice,r=abc"), Step::Continue(_)));
}

#[test]
fn plain_has_three_parts_with_user_and_password() {
    let node = Node::with(&[(SHA_512, "alice", "secret")]);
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
        let rejection = rejected(Exchange::new(Mechanism::Plain).step(token, &node, NOW_MS));
        assert!(matches!(rejection, AuthenticationError::Malformed(_)), "{token:?}: {rejection:?}");
    }
}

/// Runs an exchange up to the client's final message. Returns the waiting server and that message.
fn run_until_client_final(node: &Node) -> (Exchange, String) {
    let mut server = Exchange::new(SHA_512);
    let mut client = ClientExchange::new(SHA_512, "alice", "secret");
    let challenge = challenge_text(server.step(&client.first(), node, NOW_MS));
    let last = client.step(challenge.as_bytes()).unwrap().unwrap();
    (server, String::from_utf8(last).unwrap())
}

#[test]
fn the_last_message_belongs_to_its_exchange() {
    let node = Node::with(&[(SHA_512, "alice", "secret")]);
    let (mut server, last) = run_until_client_final(&node);
    assert!(matches!(server.step(last.as_bytes(), &node, NOW_MS), Step::Done { .. }));

    let (mut later, _) = run_until_client_final(&node);
    assert_eq!(
        rejected(later.step(last.as_bytes(), &node, NOW_MS)),
        AuthenticationError::OtherExchange,
        "replayed"
    );

    let changes: [fn(&str) -> String; 5] = [
        |last| last.replacen(",p=", "x,p=", 1),
        |last| {
            let (start, proof) = last.split_once(",p=").unwrap();
            format!("{},p={proof}", &start[..start.len() - 1])
        },
        |last| last.replacen("r=", "r=x", 1),
        |last| last.replacen("c=biws", &format!("c={}", encode(b"n,a=alice,")), 1),
        |last| last.replacen("c=biws", &format!("c={}", encode(b"y,,")), 1),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let (mut server, last) = run_until_client_final(&node);
        let changed = change(&last);
        assert_ne!(changed, last);
        assert_eq!(
            rejected(server.step(changed.as_bytes(), &node, NOW_MS)),
            AuthenticationError::OtherExchange,
            "{number}"
        );
        assert_eq!(
            rejected(server.step(last.as_bytes(), &node, NOW_MS)),
            AuthenticationError::Over,
            "{number}"
        );
    }
}

#[test]
fn an_extension_in_the_last_message_is_covered_by_the_proof() {
    let node = Node::with(&[(SHA_512, "alice", "secret")]);
    let (mut server, last) = run_until_client_final(&node);
    let extended = last.replacen(",p=", ",x=1,p=", 1);
    assert_eq!(
        rejected(server.step(extended.as_bytes(), &node, NOW_MS)),
        AuthenticationError::Credentials("alice".into())
    );
}

#[test]
fn delegation_token_acts_as_its_owner_until_it_expires() {
    let credential = Credential::of_password(SHA_256, "hmac", 4096);
    let mut node = Node::with(&[(SHA_256, "token-id", "password")]);
    node.token = Some(TokenCredential { credential, owner: "alice".into(), expires_at_ms: NOW_MS + 1 });
    let client = |password| ClientExchange::new(SHA_256, "token-id", password);

    let login = authenticate(&node, client("hmac").by_token()).unwrap();
    let expires_at_ms = Some(NOW_MS + 1);
    assert_eq!(
        login,
        Login { user: "alice".into(), token: Some("token-id".into()), expires_at_ms, shown: None }
    );
    assert!(authenticate(&node, client("hmac")).is_err(), "a token cannot authenticate as a user");
    assert!(
        authenticate(&node, client("password").by_token()).is_err(),
        "a user cannot authenticate as a token"
    );
    node.token.as_mut().unwrap().expires_at_ms = NOW_MS;
    assert!(authenticate(&node, client("hmac").by_token()).is_err(), "expired");
}

#[test]
fn messages_cut_at_every_byte_are_rejected() {
    let node = Node::with(&[(SHA_512, "alice", "secret")]);
    let (_, last) = run_until_client_final(&node);
    for missing in 1..=last.len() {
        // Each exchange has a nonce of a different length, so the message length varies too.
        let (mut server, last) = run_until_client_final(&node);
        let cut = &last[..last.len().saturating_sub(missing)];
        assert!(matches!(server.step(cut.as_bytes(), &node, NOW_MS), Step::Refused(_)), "{cut}");
    }
    for mechanism in Mechanism::ALL {
        let first = ClientExchange::new(mechanism, "alice", "secret").first();
        for end in 0..first.len() {
            let step = Exchange::new(mechanism).step(&first[..end], &node, NOW_MS);
            assert!(!matches!(step, Step::Done { .. }));
        }
    }
}

#[test]
fn long_messages_are_rejected_unread() {
    let node = Node::default();
    for mechanism in Mechanism::ALL {
        let token = vec![b'a'; mechanism.token_bytes_max() + 1];
        assert_eq!(
            rejected(Exchange::new(mechanism).step(&token, &node, NOW_MS)),
            AuthenticationError::TooLong
        );
    }
    let rejection = AuthenticationError::credentials(&"x".repeat(8000));
    assert!(rejection.to_string().len() < 200);
}

#[test]
fn what_is_logged_has_no_secret() {
    let node = Node::with(&[(SHA_512, "alice", "s3cret")]);
    let mut shown = String::new();
    for mechanism in Mechanism::ALL {
        let client = ClientExchange::new(mechanism, "alice", "s3cret");
        let mut server = Exchange::new(mechanism);
        let step = server.step(&client.first(), &node, NOW_MS);
        shown += &format!("{client:?} {server:?} {step:?} {:?}", node.users);
    }
    let rejection =
        authenticate(&node, ClientExchange::new(Mechanism::Plain, "alice", "s3cret!")).unwrap_err();
    shown += &format!("{rejection} {rejection:?}");
    let salt = encode(SALT);
    assert!(!shown.contains("s3cret") && !shown.contains(&salt), "{shown}");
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
        let node = Node::with(&[(SHA_256, "alice", "secret")]);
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
        let first = format!("n,a={0},n={0},r=abc", escaped(&name));
        let step = Exchange::new(SHA_256).step(first.as_bytes(), &Node::default(), NOW_MS);
        prop_assert!(matches!(step, Step::Continue(_)));
    }
}
