//! Tests of how each frame is treated in every authentication state.

use chronik_core_metadata::security::UserKey;
use chronik_security::client::Protocol;
use chronik_security::sasl::{ClientExchange, Credential, PasswordCache, bearer};

use super::*;

const NOW_MS: u64 = 1_700_000_000_000;

fn listener_security(
    protocol: Protocol,
    mechanisms: &[Mechanism],
    reauthenticate_ms: u64,
) -> Option<Arc<ListenerSecurityContext>> {
    Some(Arc::new(ListenerSecurityContext {
        protocol,
        mechanisms: mechanisms.to_vec(),
        reauthenticate_ms,
        ..ListenerSecurityContext::default()
    }))
}

fn users(user_passwords: &[(&str, &str)]) -> SecurityState {
    let mut state = SecurityState::default();
    for (user, password) in user_passwords {
        for mechanism in [Mechanism::ScramSha256, Mechanism::ScramSha512] {
            let key = UserKey { user: (*user).to_owned(), mechanism };
            state.set_credential(&key, Some(&Credential::from_password(mechanism, password, 4_096)));
        }
    }
    state
}

struct TestVerifiers<'a>(&'a SecurityState);

impl CredentialProvider for TestVerifiers<'_> {
    fn credential(&self, mechanism: Mechanism, user: &str) -> Option<Credential> {
        self.0.credential(user, mechanism).cloned()
    }

    fn bearer(&self) -> Option<&bearer::TokenValidator> {
        None
    }
}

fn key(api: ApiKey) -> Option<i16> {
    Some(api.key())
}

/// Authenticates as a client of this mechanism would. On failure, returns the error of the last step.
fn authenticate(
    client: &mut Client,
    state: &SecurityState,
    user_and_password: (&str, &str),
    mechanism: Mechanism,
    now_ms: u64,
) -> Result<u64, String> {
    assert_eq!(client.classify_frame(key(ApiKey::SaslHandshake), state, now_ms), FrameAction::Handshake);
    let (error, _) = client.handle_sasl_handshake(mechanism.name(), 1, now_ms);
    if error != ErrorCode::None {
        return Err(format!("{error:?}"));
    }
    let mut exchange = ClientExchange::new(mechanism, user_and_password.0, user_and_password.1);
    let mut token = exchange.initial_response();
    loop {
        assert_eq!(
            client.classify_frame(key(ApiKey::SaslAuthenticate), state, now_ms),
            FrameAction::Authenticate
        );
        match client
            .handle_sasl_token(&token, &TestVerifiers(state), state, now_ms)
            .expect("an exchange is under way")
        {
            SaslProgress::More(response) => {
                token = exchange.step(&response).unwrap().expect("the client has another token to send")
            }
            SaslProgress::Known(response, lifetime_ms) => {
                assert_eq!(exchange.step(&response), Ok(None));
                return Ok(lifetime_ms);
            }
            SaslProgress::Refused(reason) => return Err(reason.to_string()),
            SaslProgress::Check(check, pending) => {
                assert_eq!(client.is_unauthenticated(), client.identity().is_none());
                let login = check.run(&PasswordCache::new()).map_err(|reason| reason.to_string())?;
                return pending.complete(&login, state, now_ms).map_err(|reason| reason.to_string());
            }
        }
    }
}

#[test]
fn unauthenticated_client_may_only_authenticate() {
    let state = users(&[]);
    for range in chronik_net_codec::SUPPORTED {
        let mut client = Client::new(listener_security(Protocol::SaslSsl, &[Mechanism::ScramSha512], 0));
        assert!(client.is_unauthenticated() && !client.may_pipeline());
        let expected = match range.api {
            ApiKey::ApiVersions => FrameAction::Versions,
            ApiKey::SaslHandshake => FrameAction::Handshake,
            _ => FrameAction::Close("the client sent a request before authenticating"),
        };
        assert_eq!(client.classify_frame(key(range.api), &state, NOW_MS), expected, "{:?}", range.api);
    }
    let mut client = Client::new(listener_security(Protocol::SaslSsl, &[Mechanism::ScramSha512], 0));
    assert!(matches!(client.classify_frame(None, &state, NOW_MS), FrameAction::Close(_)));
    assert!(matches!(client.classify_frame(Some(999), &state, NOW_MS), FrameAction::Close(_)));
    client.on_api_versions();
    assert!(
        matches!(client.classify_frame(key(ApiKey::ApiVersions), &state, NOW_MS), FrameAction::Close(_)),
        "a second ApiVersions request must close the connection"
    );
}

#[test]
fn only_the_correct_password_authenticates() {
    let state = users(&[("alice", "secret")]);
    for mechanism in [Mechanism::Plain, Mechanism::ScramSha256, Mechanism::ScramSha512] {
        let new_client = || Client::new(listener_security(Protocol::SaslSsl, &[mechanism], 0));
        let mut client = new_client();
        assert_eq!(authenticate(&mut client, &state, ("alice", "secret"), mechanism, NOW_MS), Ok(0));
        assert!(!client.is_unauthenticated());
        assert_eq!(client.classify_frame(key(ApiKey::Produce), &state, NOW_MS), FrameAction::Serve);
        assert!(client.may_pipeline());
        assert_eq!(client.identity().unwrap().principal.to_string(), "User:alice");
        for wrong in [("alice", "Secret"), ("bob", "secret")] {
            let mut client = new_client();
            assert!(
                authenticate(&mut client, &state, wrong, mechanism, NOW_MS).is_err(),
                "{wrong:?} by {mechanism}"
            );
            assert!(client.is_unauthenticated());
            assert!(matches!(
                client.classify_frame(key(ApiKey::Produce), &state, NOW_MS),
                FrameAction::Close(_)
            ));
        }
    }
}

#[test]
fn disabled_mechanism_is_rejected_with_the_list_of_enabled_ones() {
    let mut client = Client::new(listener_security(Protocol::SaslSsl, &[Mechanism::ScramSha512], 0));
    for mechanism in ["PLAIN", "GSSAPI", "scram-sha-512", ""] {
        let response = client.handle_sasl_handshake(mechanism, 1, NOW_MS);
        assert_eq!(response, (ErrorCode::UnsupportedSaslMechanism, vec!["SCRAM-SHA-512"]));
    }
}

#[test]
fn raw_tokens_are_never_treated_as_requests() {
    let state = users(&[("alice", "secret")]);
    let mut client = Client::new(listener_security(Protocol::SaslSsl, &[Mechanism::Plain], 0));
    assert_eq!(client.handle_sasl_handshake("PLAIN", 0, NOW_MS).0, ErrorCode::None);
    // With an empty user name, the token starts with two zero bytes, which looks like the API key of Produce.
    assert_eq!(client.classify_frame(key(ApiKey::Produce), &state, NOW_MS), FrameAction::Token);
    assert!(!client.may_pipeline());
    let rejected = client.handle_sasl_token(b"\0\0secret", &TestVerifiers(&state), &state, NOW_MS);
    assert!(matches!(rejected, Some(SaslProgress::Refused(_))), "{rejected:?}");
}

#[test]
fn plaintext_listener_serves_anonymous_clients_and_rejects_only_sasl() {
    let state = users(&[]);
    let mut client = Client::new(None);
    assert!(!client.is_unauthenticated() && client.may_pipeline());
    assert_eq!(client.identity().unwrap().principal.to_string(), "User:ANONYMOUS");
    assert_eq!(client.classify_frame(key(ApiKey::SaslHandshake), &state, NOW_MS), FrameAction::Handshake);
    assert_eq!(client.handle_sasl_handshake("PLAIN", 1, NOW_MS), (ErrorCode::IllegalSaslState, Vec::new()));
    assert_eq!(
        client.classify_frame(key(ApiKey::SaslAuthenticate), &state, NOW_MS),
        FrameAction::Authenticate
    );
    assert!(client.handle_sasl_token(b"x", &TestVerifiers(&state), &state, NOW_MS).is_none());
    assert_eq!(client.classify_frame(key(ApiKey::Fetch), &state, NOW_MS), FrameAction::Serve);
}

#[test]
fn session_expires_unless_the_same_user_reauthenticates() {
    let state = users(&[("alice", "secret"), ("bob", "secret")]);
    let mechanism = Mechanism::ScramSha256;
    let new_client = || {
        let mut client =
            Client::new(listener_security(Protocol::SaslSsl, &[mechanism, Mechanism::ScramSha512], 60_000));
        assert_eq!(authenticate(&mut client, &state, ("alice", "secret"), mechanism, NOW_MS), Ok(60_000));
        client
    };
    let later_ms = NOW_MS + 50_000;

    let mut expiring_client = new_client();
    assert_eq!(
        expiring_client.classify_frame(key(ApiKey::Fetch), &state, NOW_MS + 59_999),
        FrameAction::Serve
    );
    assert!(matches!(
        expiring_client.classify_frame(key(ApiKey::Fetch), &state, NOW_MS + 60_000),
        FrameAction::Close(_)
    ));

    let mut renewed = new_client();
    assert_eq!(
        renewed.handle_sasl_handshake(mechanism.name(), 1, NOW_MS + 500).0,
        ErrorCode::IllegalSaslState,
        "reauthentication within a second must be rejected"
    );
    assert_eq!(authenticate(&mut renewed, &state, ("alice", "secret"), mechanism, later_ms), Ok(60_000));
    assert_eq!(renewed.classify_frame(key(ApiKey::Fetch), &state, NOW_MS + 100_000), FrameAction::Serve);

    assert!(
        authenticate(&mut new_client(), &state, ("bob", "secret"), mechanism, later_ms).is_err(),
        "reauthentication as another user must fail"
    );
    let other = Mechanism::ScramSha512;
    assert!(
        authenticate(&mut new_client(), &state, ("alice", "secret"), other, later_ms).is_err(),
        "reauthentication with another mechanism must fail"
    );

    let mut reauthenticating_client = new_client();
    assert_eq!(
        reauthenticating_client.handle_sasl_handshake(mechanism.name(), 1, later_ms).0,
        ErrorCode::None
    );
    assert!(!reauthenticating_client.may_pipeline());
    assert!(matches!(
        reauthenticating_client.classify_frame(key(ApiKey::Produce), &state, later_ms),
        FrameAction::Close(_)
    ));
}

#[test]
fn connection_closes_when_its_user_is_deleted_or_changes_password() {
    let mut state = users(&[("alice", "secret"), ("bob", "secret")]);
    let mechanism = Mechanism::ScramSha512;
    let new_client = |state: &SecurityState| {
        let mut client = Client::new(listener_security(Protocol::SaslPlaintext, &[mechanism], 0));
        authenticate(&mut client, state, ("alice", "secret"), mechanism, NOW_MS).unwrap();
        client
    };
    let (mut one, mut two) = (new_client(&state), new_client(&state));
    let bob = UserKey { user: "bob".to_owned(), mechanism };
    state.set_credential(&bob, None);
    assert_eq!(
        one.classify_frame(key(ApiKey::Fetch), &state, NOW_MS),
        FrameAction::Serve,
        "deleting another user must not close the connection"
    );
    let alice = UserKey { user: "alice".to_owned(), mechanism };
    let mut changed = state.clone();
    changed.set_credential(&alice, Some(&Credential::from_password(mechanism, "other", 4_096)));
    assert!(matches!(one.classify_frame(key(ApiKey::Fetch), &changed, NOW_MS), FrameAction::Close(_)));
    state.set_credential(&alice, None);
    assert!(matches!(two.classify_frame(key(ApiKey::Fetch), &state, NOW_MS), FrameAction::Close(_)));
}

#[test]
fn certificate_authenticates_only_on_listeners_without_sasl() {
    let identity =
        || Identity::of_certificate(chronik_security::principal::Principal::user("CN=a"), Some(NOW_MS));
    let state = users(&[]);
    let mut client = Client::new(listener_security(Protocol::Ssl, &[], 0));
    assert!(client.is_unauthenticated());
    client.set_tls_identity(identity());
    assert_eq!(client.classify_frame(key(ApiKey::Fetch), &state, NOW_MS - 1), FrameAction::Serve);
    assert!(
        matches!(client.classify_frame(key(ApiKey::Fetch), &state, NOW_MS), FrameAction::Close(_)),
        "the certificate has expired"
    );
    let mut client = Client::new(listener_security(Protocol::SaslSsl, &[Mechanism::Plain], 0));
    client.set_tls_identity(identity());
    assert!(client.is_unauthenticated());
}

/// Authentication must fail if the password changes during the exchange. Otherwise a client that had started
/// to authenticate could use a revoked password for as long as it stays connected.
#[test]
fn password_changed_during_authentication_is_rejected() {
    for mechanism in [Mechanism::Plain, Mechanism::ScramSha256] {
        for changed in [users(&[]), users(&[("alice", "another")])] {
            let state = users(&[("alice", "secret")]);
            let mut client = Client::new(listener_security(Protocol::SaslSsl, &[mechanism], 0));
            assert_eq!(client.handle_sasl_handshake(mechanism.name(), 1, NOW_MS).0, ErrorCode::None);
            let mut exchange = ClientExchange::new(mechanism, "alice", "secret");
            let first = client.handle_sasl_token(
                &exchange.initial_response(),
                &TestVerifiers(&state),
                &state,
                NOW_MS,
            );
            let rejected = match first.expect("an exchange is under way") {
                SaslProgress::More(response) => {
                    let last =
                        exchange.step(&response).unwrap().expect("the client has another token to send");
                    matches!(
                        client.handle_sasl_token(&last, &TestVerifiers(&changed), &changed, NOW_MS),
                        Some(SaslProgress::Refused(_))
                    )
                }
                SaslProgress::Check(check, pending) => {
                    let login =
                        check.run(&PasswordCache::new()).expect("the password was correct when it arrived");
                    pending.complete(&login, &changed, NOW_MS).is_err()
                }
                other => panic!("{other:?}"),
            };
            assert!(rejected, "{mechanism}");
            assert!(matches!(
                client.classify_frame(key(ApiKey::Produce), &changed, NOW_MS),
                FrameAction::Close(_)
            ));
        }
    }
}
