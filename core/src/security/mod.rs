//! Who may come in, and what a client may do. One [`NodeSecurity`] a node, read by every shard.
//!
//! Reading order: `identity` (who a client is), `login` (how it says so), `verifiers` (what that is checked
//! against), `passwords` (the costly part of it, off the shard), `access` (what it may do), `quotas` (how much),
//! `arrivals` (how fast clients come), `audit` (what is kept of that), `keepers` (certificates that are replaced while the node runs).
//!
//! Invariants: nothing of a client's requests is decoded before it is known, but for the three that say who
//! it is; every decision rests on the newest snapshot of the metadata.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use chronik_security::acl::Authorizer;
use chronik_security::client::Protocol;
use chronik_security::quota::Counters;
use chronik_security::sasl::{Mechanism, PasswordCache, bearer, delegation};
use chronik_security::tls::{MappingRules, ServerIdentity};

use self::identity::Identity;
use crate::config::server::security::{AuthorizationConfig, ListenerLimits};
use crate::metadata::recency::Recency;
use crate::metadata::security::SecurityState;

pub mod access;
pub mod arrivals;
pub mod audit;
pub mod identity;
pub mod keepers;
pub mod login;
pub mod passwords;
pub mod quotas;
pub mod verifiers;

/// What a Kafka listener asks of its clients.
#[derive(Debug)]
pub struct Gate {
    /// How it talks to them.
    pub protocol: Protocol,
    /// How they may say who they are.
    pub mechanisms: Vec<Mechanism>,
    /// Its certificates; some exactly where the protocol has TLS.
    pub identity: Option<Arc<ArcSwap<ServerIdentity>>>,
    /// From a certificate's name to a user's.
    pub mapping: MappingRules,
    /// A client has to say again who it is after so long; 0 for never.
    pub reauthenticate_ms: u64,
}

impl Default for Gate {
    /// Plain text, for everybody.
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

/// The security of a node.
#[derive(Default)]
pub struct NodeSecurity {
    /// The listeners that ask for something, by name.
    pub gates: BTreeMap<String, Arc<Gate>>,
    /// How access control lists are used; none where every client may do everything.
    pub authorization: Option<AuthorizationConfig>,
    /// What bearers' tokens are checked with.
    pub bearer: Option<bearer::Keys>,
    /// What delegation tokens are made with; none where there are none.
    pub token_secret: Option<delegation::Secret>,
    /// Whether new passwords may cross a network in plain text.
    pub sets_users_without_tls: bool,
    /// The limits of listeners that have their own.
    pub limits: BTreeMap<String, ListenerLimits>,
    /// Passwords that were right a moment ago.
    pub passwords: PasswordCache,
    /// What clients have used of their quotas.
    pub counters: Counters,
    /// What is kept of refusals and changes.
    pub audit: Arc<audit::Audit>,
    /// How long the users and lists that this node knows count.
    pub recency: Arc<Recency>,
    /// The authorizer of the newest state that was asked for.
    authorizer: ArcSwapOption<Judge>,
}

/// An authorizer, and the state that it was made of.
struct Judge {
    /// [`SecurityState::changes`].
    changes: u64,
    authorizer: Arc<Authorizer>,
}

impl std::fmt::Debug for NodeSecurity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NodeSecurity({} listeners)", self.gates.len())
    }
}

impl NodeSecurity {
    /// Makes what the shards share.
    #[must_use]
    pub fn new(
        gates: BTreeMap<String, Arc<Gate>>,
        authorization: Option<AuthorizationConfig>,
        bearer: Option<bearer::Keys>,
    ) -> Self {
        Self { gates, authorization, bearer, ..Self::default() }
    }

    /// What a listener asks of its clients; none for plain text and everybody.
    #[must_use]
    pub fn gate(&self, listener: &str) -> Option<&Arc<Gate>> {
        self.gates.get(listener)
    }

    /// Whether rights are enforced, and changes of them may be missing here.
    #[must_use]
    pub fn is_behind(&self, now_ms: impl FnOnce() -> u64) -> bool {
        self.authorization.as_ref().is_some_and(|config| config.enforce) && !self.recency.holds(now_ms())
    }

    /// Whether a client is turned away, whatever its rights: by `now_ms` (CLOCK_BOOTTIME) changes of them may be
    /// missing here, and only super users are served (core/docs/safety.md, rule 30). It is logged.
    ///
    /// The connection is to be closed without an answer: the client comes again, and asks other nodes. Told that
    /// it may not do something, it would give up.
    #[must_use]
    pub fn turns_away(&self, identity: &Identity, from: IpAddr, now_ms: impl FnOnce() -> u64) -> bool {
        let Some(config) = self.authorization.as_ref().filter(|_| self.is_behind(now_ms)) else {
            return false;
        };
        let who = &identity.principal;
        let is_super_user = Authorizer::without_lists(&config.rules).is_super_user(who);
        if !is_super_user {
            self.audit.turned_away(who, from);
        }
        !is_super_user
    }

    /// Decides by the access control lists of this state. Made anew when they have changed.
    fn authorizer(&self, state: &SecurityState, config: &AuthorizationConfig) -> Arc<Authorizer> {
        if let Some(judge) = &*self.authorizer.load()
            && judge.changes == state.changes
        {
            return judge.authorizer.clone();
        }
        let authorizer = Arc::new(Authorizer::new(&state.acls, &config.rules));
        let judge = Judge { changes: state.changes, authorizer: authorizer.clone() };
        self.authorizer.store(Some(Arc::new(judge)));
        authorizer
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use chronik_security::acl::{AclSet, AuthorizerRules, Operation, ResourceType};
    use chronik_security::principal::Principal;

    use super::access::Access;
    use super::*;
    use crate::metadata::recency::RIGHTS_HOLD_MS;

    #[test]
    fn super_users_alone_are_served_while_changes_may_be_missing() {
        let rules =
            AuthorizerRules { super_users: vec!["User:root".into()], allow_everyone_if_no_acl_found: true };
        let recency = Arc::new(Recency::new(true));
        recency.confirm(1_000);
        for enforce in [true, false] {
            let authorization = AuthorizationConfig { rules: rules.clone(), enforce };
            let mut security = NodeSecurity::new(BTreeMap::new(), Some(authorization), None);
            security.recency = recency.clone();
            let state = SecurityState { acls: AclSet::default(), ..SecurityState::default() };
            let may = |user: &str, now_ms: u64| {
                let identity = Identity::of_certificate(Principal::user(user), None);
                let from = IpAddr::V4(Ipv4Addr::LOCALHOST);
                let access = Access::at(|| now_ms, &security, &state, &identity, from, "Fetch");
                access.may(Operation::Read, ResourceType::Topic, "t")
            };
            let is_turned_away = |user: &str, now_ms: u64| {
                let identity = Identity::of_certificate(Principal::user(user), None);
                security.turns_away(&identity, IpAddr::V4(Ipv4Addr::LOCALHOST), || now_ms)
            };
            let late_ms = 1_000 + RIGHTS_HOLD_MS;
            assert!(may("alice", late_ms - 1) && may("root", late_ms));
            assert!(!is_turned_away("alice", late_ms - 1) && !is_turned_away("root", late_ms));
            assert_eq!((may("alice", late_ms), is_turned_away("alice", late_ms)), (!enforce, enforce));
        }
    }
}
