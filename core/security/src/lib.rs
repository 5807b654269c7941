//! Client authentication, authorization and quotas. Each node has one [`NodeSecurity`], which all shards
//! read.
//!
//! Reading order:
//! - `identity`: the identity of an authenticated client.
//! - `authentication`: the authentication state machine.
//! - `verifiers`: the credentials that authentication is checked against.
//! - `access`: authorization.
//! - `quotas`: client quotas.
//! - `connection_rate`: connection rate limits.
//! - `audit`: the audit log.
//! - `reloaders`: certificate reloading at run time.
//!
//! Invariants: no request from an unauthenticated client is decoded, except ApiVersions, SaslHandshake and
//! SaslAuthenticate. Every decision uses the latest metadata snapshot.

#![warn(unreachable_pub)]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use chronik_core_config::server::security::{AuthorizationConfig, ListenerLimits};
use chronik_core_metadata::freshness::Freshness;
use chronik_core_metadata::security::SecurityState;
use chronik_security::acl::Authorizer;
use chronik_security::client::Protocol;
use chronik_security::quota::Counters;
use chronik_security::sasl::{Mechanism, PasswordCache, bearer, delegation};
use chronik_security::tls::{MappingRules, ServerIdentity};

use self::identity::Identity;

pub mod access;
pub mod audit;
pub mod authentication;
pub mod connection_rate;
mod former;
pub mod identity;
pub mod quotas;
pub mod reloaders;
pub mod verifiers;

/// The security settings of a Kafka listener.
#[derive(Debug)]
pub struct ListenerSecurityContext {
    /// The security protocol.
    pub protocol: Protocol,
    /// The enabled SASL mechanisms.
    pub mechanisms: Vec<Mechanism>,
    /// The listener's certificates; `Some` if and only if the protocol uses TLS.
    pub identity: Option<Arc<ArcSwap<ServerIdentity>>>,
    /// Rules that map a certificate's name to a user name.
    pub mapping: MappingRules,
    /// Time after which a client must reauthenticate; 0 for never.
    pub reauthenticate_ms: u64,
}

impl Default for ListenerSecurityContext {
    /// Plaintext without authentication.
    fn default() -> Self {
        Self {
            protocol: Protocol::Plaintext,
            mechanisms: Vec::new(),
            identity: None,
            mapping: MappingRules::default(),
            reauthenticate_ms: 0,
        }
    }
}

/// The security settings and state of a node.
#[derive(Default)]
pub struct NodeSecurity {
    /// The listeners that have security settings, by name.
    pub gates: BTreeMap<String, Arc<ListenerSecurityContext>>,
    /// ACL settings; `None` if every client may do everything.
    pub authorization: Option<AuthorizationConfig>,
    /// Keys for validating OAuth bearer tokens.
    pub bearer: Option<bearer::TokenValidator>,
    /// Secret for issuing delegation tokens; `None` if they are disabled.
    pub token_secret: Option<delegation::Secret>,
    /// Whether passwords may be set over an unencrypted network connection.
    pub sets_users_without_tls: bool,
    /// Per-listener connection limits.
    pub limits: BTreeMap<String, ListenerLimits>,
    /// Cache of recently verified passwords.
    pub passwords: PasswordCache,
    /// Quota usage of clients.
    pub counters: Counters,
    /// The audit log.
    pub audit: Arc<audit::Audit>,
    /// Tracks how long this node may still rely on its copy of the users and ACLs without confirming that the
    /// copy is current.
    pub recency: Arc<Freshness>,
    /// Cached authorizer for the most recently used security state.
    authorizer: ArcSwapOption<CachedAuthorizer>,
}

/// An authorizer, and the version of the security state that it was built from.
struct CachedAuthorizer {
    /// [`SecurityState::changes`].
    security_version: u64,
    authorizer: Arc<Authorizer>,
}

impl std::fmt::Debug for NodeSecurity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NodeSecurity({} listeners)", self.gates.len())
    }
}

impl NodeSecurity {
    /// Creates the state that the shards share.
    #[must_use]
    pub fn new(
        security_by_listener: BTreeMap<String, Arc<ListenerSecurityContext>>,
        authorization: Option<AuthorizationConfig>,
        bearer: Option<bearer::TokenValidator>,
    ) -> Self {
        Self { gates: security_by_listener, authorization, bearer, ..Self::default() }
    }

    /// Returns a listener's security settings, or `None` for plaintext without authentication.
    #[must_use]
    pub fn listener_security(&self, listener: &str) -> Option<&Arc<ListenerSecurityContext>> {
        self.gates.get(listener)
    }

    /// Returns whether ACLs are enforced and this node may have missed changes to them.
    #[must_use]
    pub fn has_stale_acls(&self, now_ms: impl FnOnce() -> u64) -> bool {
        self.authorization.as_ref().is_some_and(|config| config.enforce) && !self.recency.is_fresh(now_ms())
    }

    /// Returns whether a client must be rejected regardless of its permissions, and logs the rejection. A
    /// node that may have missed ACL changes serves only super users (core/docs/safety.md, rule 30). `now_ms`
    /// reads CLOCK_BOOTTIME.
    ///
    /// The caller must close the connection without a response, so that the client retries with other nodes.
    /// A client that received an authorization error would not retry.
    #[must_use]
    pub fn rejects(&self, identity: &Identity, client_address: IpAddr, now_ms: impl FnOnce() -> u64) -> bool {
        let Some(config) = self.authorization.as_ref().filter(|_| self.has_stale_acls(now_ms)) else {
            return false;
        };
        let principal = &identity.principal;
        let is_super_user = Authorizer::super_users_only(&config.rules).is_super_user(principal);
        if !is_super_user {
            self.audit.log_rejected_client(principal, client_address);
        }
        !is_super_user
    }

    /// Returns the authorizer for the ACLs in `state`, rebuilding it if they have changed.
    fn authorizer(&self, state: &SecurityState, config: &AuthorizationConfig) -> Arc<Authorizer> {
        if let Some(cached) = &*self.authorizer.load()
            && cached.security_version == state.changes
        {
            return cached.authorizer.clone();
        }
        let authorizer = Arc::new(Authorizer::new(&state.acls, &config.rules));
        let cached = CachedAuthorizer { security_version: state.changes, authorizer: authorizer.clone() };
        self.authorizer.store(Some(Arc::new(cached)));
        authorizer
    }
}

#[doc(hidden)]
pub use crate::former::root::*;

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use chronik_security::acl::{AclSet, AuthorizerConfig, Operation, ResourceType};
    use chronik_security::principal::Principal;

    use super::access::Access;
    use super::*;
    use chronik_core_metadata::freshness::STALENESS_MAX_MS;

    #[test]
    fn serves_only_super_users_while_acls_may_be_stale() {
        let rules =
            AuthorizerConfig { super_users: vec!["User:root".into()], allow_everyone_if_no_acl_found: true };
        let freshness = Arc::new(Freshness::new(true));
        freshness.confirm(1_000);
        for enforce in [true, false] {
            let authorization = AuthorizationConfig { rules: rules.clone(), enforce };
            let mut security = NodeSecurity::new(BTreeMap::new(), Some(authorization), None);
            security.recency = freshness.clone();
            let state = SecurityState { acls: AclSet::default(), ..SecurityState::default() };
            let is_authorized = |user: &str, now_ms: u64| {
                let identity = Identity::of_certificate(Principal::user(user), None);
                let client_address = IpAddr::V4(Ipv4Addr::LOCALHOST);
                let access =
                    Access::with_clock(|| now_ms, &security, &state, &identity, client_address, "Fetch");
                access.is_authorized(Operation::Read, ResourceType::Topic, "t")
            };
            let is_rejected = |user: &str, now_ms: u64| {
                let identity = Identity::of_certificate(Principal::user(user), None);
                security.rejects(&identity, IpAddr::V4(Ipv4Addr::LOCALHOST), || now_ms)
            };
            let late_ms = 1_000 + STALENESS_MAX_MS;
            assert!(is_authorized("alice", late_ms - 1) && is_authorized("root", late_ms));
            assert!(!is_rejected("alice", late_ms - 1) && !is_rejected("root", late_ms));
            assert_eq!((is_authorized("alice", late_ms), is_rejected("alice", late_ms)), (!enforce, enforce));
        }
    }
}
