//! Authentication and authorization on a simulated node. Uses the same functions as the server's handlers,
//! with the node's published metadata and the node's clocks.
//!
//! Authentication takes two requests from the user, so that a password can change in between.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use chronik_core::security::access::Access;
use chronik_core::security::authentication::{Client, FrameAction, SaslProgress};
use chronik_core::security::identity::Identity;
use chronik_core::security::verifiers::CredentialSource;
use chronik_core::security::{ListenerSecurityContext, NodeSecurity};
use chronik_core_config::server::security::AuthorizationConfig;
use chronik_core_metadata::freshness::Freshness;
use chronik_core_metadata::security::SecurityState;
use chronik_core_shard::Now;
use chronik_security::acl::{AuthorizerConfig, Operation, ResourceType};
use chronik_security::client::Protocol;
use chronik_security::principal::Principal;
use chronik_security::sasl::{ClientExchange, Credential, Mechanism};

/// The SASL mechanism that users authenticate with.
pub const MECHANISM: Mechanism = Mechanism::ScramSha256;

/// Name of the super user, which authenticates with a certificate.
pub const SUPER_USER: &str = "admin";

/// Kafka API keys of SaslHandshake and SaslAuthenticate.
const HANDSHAKE: i16 = 17;
const AUTHENTICATE: i16 = 36;

/// A node's authorization decision for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The request is served. The value is the sequence number of the password that the client authenticated
    /// with.
    Allowed(u32),
    /// The client is still authenticating and will retry.
    Authenticating,
    /// There is no such user.
    UnknownUser,
    /// The user lacks the permission.
    Denied,
    /// The node may have missed metadata changes and serves only super users.
    StaleMetadata,
}

/// A connection of a user.
struct Session {
    client: Client,
    /// Sequence number of the password that the client presents. A user's passwords are numbered from 1.
    password_number: u32,
    /// The client's final SASL token, while authentication is in progress.
    final_token: Option<Vec<u8>>,
}

/// The security state and client sessions of one process.
pub struct NodeAuth {
    security: NodeSecurity,
    listener_security: Arc<ListenerSecurityContext>,
    sessions: BTreeMap<&'static str, Session>,
}

impl NodeAuth {
    /// Creates the state of a process that has just started.
    #[must_use]
    pub fn new(freshness: Arc<Freshness>) -> Self {
        let rules = AuthorizerConfig {
            super_users: vec![format!("User:{SUPER_USER}")],
            allow_everyone_if_no_acl_found: false,
        };
        let mut security =
            NodeSecurity::new(BTreeMap::new(), Some(AuthorizationConfig { rules, enforce: true }), None);
        security.recency = freshness;
        let listener_security = ListenerSecurityContext {
            protocol: Protocol::SaslPlaintext,
            mechanisms: vec![MECHANISM],
            ..ListenerSecurityContext::default()
        };
        Self { security, listener_security: Arc::new(listener_security), sessions: BTreeMap::new() }
    }

    /// Whether the node's metadata is fresh enough to authorize clients.
    #[must_use]
    pub fn is_fresh(&self, now: Now) -> bool {
        self.security.recency.is_fresh(now.mono_ms)
    }

    /// Authenticates and authorizes a user's request. `passwords` lists every password that the user has had,
    /// numbered from 1. The client uses whichever one this node accepts, even an old one.
    pub fn authorize(
        &mut self,
        user: &'static str,
        passwords: &[Credential],
        operation: Operation,
        topic: &str,
        state: &SecurityState,
        now: Now,
    ) -> Decision {
        if user == SUPER_USER {
            let identity = Identity::of_certificate(Principal::user(user), None);
            return self.authorize_identity(&identity, 0, operation, topic, state, now);
        }
        let wall_ms = now.wall_ms.unsigned_abs();
        let Some(session) = self.sessions.get_mut(user) else {
            return self.begin_authentication(user, passwords, state, wall_ms);
        };
        if let Some(token) = session.final_token.take()
            && !matches!(
                session.client.handle_sasl_token(
                    &token,
                    &CredentialSource { security: &self.security, state },
                    state,
                    wall_ms
                ),
                Some(SaslProgress::Known(..))
            )
        {
            // The password changed between the two requests.
            self.sessions.remove(user);
            return self.begin_authentication(user, passwords, state, wall_ms);
        }
        let password_number = session.password_number;
        match session.client.classify_frame(Some(0), state, wall_ms) {
            FrameAction::Serve => {}
            FrameAction::Close(_) => {
                self.sessions.remove(user);
                return self.begin_authentication(user, passwords, state, wall_ms);
            }
            other => panic!("unexpected admission of an authenticated client's request: {other:?}"),
        }
        let identity = session.client.identity().cloned().expect("the client has authenticated");
        self.authorize_identity(&identity, password_number, operation, topic, state, now)
    }

    fn authorize_identity(
        &self,
        identity: &Identity,
        password_number: u32,
        operation: Operation,
        topic: &str,
        state: &SecurityState,
        now: Now,
    ) -> Decision {
        let from = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let access = Access::with_clock(|| now.mono_ms, &self.security, state, identity, from, "Simulated");
        let is_allowed = access.is_authorized(operation, ResourceType::Topic, topic);
        if self.security.rejects(identity, from, || now.mono_ms) {
            assert!(!is_allowed, "a rejected client must have no permissions");
            return Decision::StaleMetadata;
        }
        if is_allowed { Decision::Allowed(password_number) } else { Decision::Denied }
    }

    /// Runs the first half of the SASL exchange.
    fn begin_authentication(
        &mut self,
        user: &'static str,
        passwords: &[Credential],
        state: &SecurityState,
        wall_ms: u64,
    ) -> Decision {
        let stored_credential = state.credential(user, MECHANISM);
        let current_password =
            passwords.iter().zip(1..).find(|(password, _)| Some(*password) == stored_credential);
        let Some((_, password)) = current_password else { return Decision::UnknownUser };
        let mut client = Client::new(Some(self.listener_security.clone()));
        let mut exchange = ClientExchange::new(MECHANISM, user, &password_text(user, password));
        assert_eq!(client.classify_frame(Some(HANDSHAKE), state, wall_ms), FrameAction::Handshake);
        client.handle_sasl_handshake(MECHANISM.name(), 1, wall_ms);
        assert_eq!(client.classify_frame(Some(AUTHENTICATE), state, wall_ms), FrameAction::Authenticate);
        let Some(SaslProgress::More(response)) = client.handle_sasl_token(
            &exchange.initial_response(),
            &CredentialSource { security: &self.security, state },
            state,
            wall_ms,
        ) else {
            panic!("authentication ended after its first token");
        };
        let token = exchange.step(&response).expect("the node follows the protocol");
        self.sessions.insert(user, Session { client, password_number: password, final_token: token });
        Decision::Authenticating
    }
}

/// Returns the text of the user's password with this number.
#[must_use]
pub fn password_text(user: &str, number: u32) -> String {
    format!("{user}'s password {number}")
}
