//! Decides whether a principal may perform an operation.
//!
//! # Invariants
//! - A super user may do everything, regardless of DENY bindings.
//! - For other users, an operation is denied if any DENY binding matches. Otherwise it is allowed if any
//!   ALLOW binding matches. The default is to deny.
//! - With `allow_everyone_if_no_acl_found`, a resource is open to everyone if no binding, for any principal,
//!   matches its name.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use super::index::{Index, Rule, Rules};
use super::{AclSet, Binding, Operation, ResourceType};
use crate::principal::{Principal, USER};

/// A node's authorization settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthorizerConfig {
    /// Principals that may do everything, such as `User:admin`.
    pub super_users: Vec<String>,
    /// Whether everyone may access resources that no binding matches.
    pub allow_everyone_if_no_acl_found: bool,
}

/// Authorizes against one version of the ACLs. It is unaffected by later changes to the set that it was built
/// from.
#[derive(Clone, Debug)]
pub struct Authorizer {
    index: Arc<Index>,
    /// Names without the `User:` prefix, since every connection's principal is a user.
    super_users: BTreeSet<String>,
    allow_everyone_if_no_acl_found: bool,
    /// Whether the ACLs may be stale, in which case only super users are allowed.
    is_outdated: bool,
}

/// An authorization decision and its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Whether the operation is allowed.
    pub allowed: bool,
    /// The reason, for the audit log.
    pub by: Reason,
}

/// The reason for a decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The principal is a super user.
    SuperUser,
    /// This binding allows or denies the operation.
    Binding(Arc<Binding>),
    /// No binding allows the operation.
    NoBinding,
    /// No binding for any principal matches the resource, and the settings allow access in that case.
    OpenName,
    /// This node may have missed ACL changes.
    Outdated,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SuperUser => f.write_str("a super user may do everything"),
            Self::Binding(binding) => binding.fmt(f),
            Self::NoBinding => f.write_str("no binding allows it"),
            Self::OpenName => f.write_str("resources without any binding are open to everyone"),
            Self::Outdated => f.write_str(
                "this node has not heard from a majority of the cluster and may have missed changes: only super users are \
                 served",
            ),
        }
    }
}

/// A borrowed form of [`Decision`], because the hot path does not need an owned reason.
enum DecisionRef<'a> {
    SuperUser,
    Denied(&'a Rule),
    Allowed(&'a Rule),
    NoBinding,
    NoAclFound,
    Outdated,
}

impl Authorizer {
    /// Creates an authorizer for the current version of the set. The first authorizer for a version builds
    /// the index, which takes about 0.2 ms per thousand bindings; later authorizers share that index. Create
    /// one authorizer per published metadata snapshot, not one per ACL change.
    #[must_use]
    pub fn new(set: &AclSet, rules: &AuthorizerConfig) -> Self {
        let user_name = |principal: &String| {
            let (kind, name) = principal.trim().split_once(':')?;
            (kind == USER).then(|| name.to_owned())
        };
        Self {
            index: set.index(),
            super_users: rules.super_users.iter().filter_map(user_name).collect(),
            allow_everyone_if_no_acl_found: rules.allow_everyone_if_no_acl_found,
            is_outdated: false,
        }
    }

    /// Creates an authorizer that allows only super users, for use while the ACLs may be stale.
    #[must_use]
    pub fn super_users_only(rules: &AuthorizerConfig) -> Self {
        let authorizer = Self::new(&AclSet::default(), rules);
        Self { allow_everyone_if_no_acl_found: false, is_outdated: true, ..authorizer }
    }

    /// Returns whether `principal`, connected from `client_ip`, may perform `operation` on the named resource.
    #[must_use]
    pub fn allows(
        &self,
        principal: &Principal,
        client_ip: IpAddr,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        let decision = self.evaluate(principal, client_ip, operation, resource, name);
        matches!(decision, DecisionRef::SuperUser | DecisionRef::Allowed(_) | DecisionRef::NoAclFound)
    }

    /// As [`allows`](Self::allows), with the reason.
    #[must_use]
    pub fn decide(
        &self,
        principal: &Principal,
        client_ip: IpAddr,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Decision {
        let (allowed, reason) = match self.evaluate(principal, client_ip, operation, resource, name) {
            DecisionRef::SuperUser => (true, Reason::SuperUser),
            DecisionRef::Denied(rule) => (false, Reason::Binding(Arc::clone(&rule.binding))),
            DecisionRef::Allowed(rule) => (true, Reason::Binding(Arc::clone(&rule.binding))),
            DecisionRef::NoBinding => (false, Reason::NoBinding),
            DecisionRef::NoAclFound => (true, Reason::OpenName),
            DecisionRef::Outdated => (false, Reason::Outdated),
        };
        Decision { allowed, by: reason }
    }

    /// Returns whether `principal` may perform `operation` on at least one possible resource of this type, that is,
    /// whether some ALLOW pattern is not fully covered by a DENY pattern. This scans every name of the type,
    /// so use it only for requests that a client sends once.
    #[must_use]
    pub fn allows_by_resource_type(
        &self,
        principal: &Principal,
        client_ip: IpAddr,
        operation: Operation,
        resource: ResourceType,
    ) -> bool {
        if self.is_super_user(principal) {
            return true;
        }
        let Some(pattern_index) = self.index.pattern_index(resource) else {
            return self.allow_everyone_if_no_acl_found;
        };
        let client_ip = client_ip.to_canonical();
        let has_rule = |rules: &Rules, deny: bool| {
            let applies = |rule: &Rule| rule.operations & operation.bit() != 0 && rule.is_deny() == deny;
            rules.for_user(principal.name(), client_ip).any(applies)
        };
        match &pattern_index.wildcard {
            Some(wildcard_rules) if has_rule(wildcard_rules, true) => return false,
            Some(wildcard_rules) if has_rule(wildcard_rules, false) => return true,
            Some(_) => {}
            // Without a literal `*` binding, some possible names have no binding, and those are open to
            // everyone.
            None if self.allow_everyone_if_no_acl_found => return true,
            None => {}
        }
        pattern_index.patterns().any(|(pattern, name, rules)| {
            has_rule(rules, false)
                && !pattern_index.covering_rules(pattern, name).any(|rules| has_rule(rules, true))
        })
    }

    /// Returns the `authorized_operations` bit field of `principal` for a resource. Operation N is bit N.
    #[must_use]
    pub fn authorized_operations(
        &self,
        principal: &Principal,
        client_ip: IpAddr,
        resource: ResourceType,
        name: &str,
    ) -> i32 {
        let supported_operations =
            resource.operations().iter().fold(0, |bits, operation| bits | operation.bit());
        if self.is_super_user(principal) {
            return supported_operations;
        }
        let (mut allowed, mut denied, mut has_binding) = (0, 0, false);
        let client_ip = client_ip.to_canonical();
        for rules in self.index.matching_rules(resource, name) {
            has_binding = true;
            for rule in rules.for_user(principal.name(), client_ip) {
                let operation_bits = if rule.is_deny() { &mut denied } else { &mut allowed };
                *operation_bits |= rule.operations;
            }
        }
        if !has_binding && self.allow_everyone_if_no_acl_found {
            supported_operations
        } else {
            supported_operations & allowed & !denied
        }
    }

    fn evaluate(
        &self,
        principal: &Principal,
        client_ip: IpAddr,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> DecisionRef<'_> {
        if self.is_super_user(principal) {
            return DecisionRef::SuperUser;
        }
        if self.is_outdated {
            return DecisionRef::Outdated;
        }
        let mut decision = if self.allow_everyone_if_no_acl_found {
            DecisionRef::NoAclFound
        } else {
            DecisionRef::NoBinding
        };
        let client_ip = client_ip.to_canonical();
        for rules in self.index.matching_rules(resource, name) {
            if let DecisionRef::NoAclFound = decision {
                decision = DecisionRef::NoBinding;
            }
            for rule in rules.for_user(principal.name(), client_ip) {
                if rule.operations & operation.bit() == 0 {
                    continue;
                }
                if rule.is_deny() {
                    return DecisionRef::Denied(rule);
                }
                if let DecisionRef::NoBinding = decision {
                    decision = DecisionRef::Allowed(rule);
                }
            }
        }
        decision
    }

    /// Returns whether `principal` may do everything, regardless of the ACLs.
    #[must_use]
    pub fn is_super_user(&self, principal: &Principal) -> bool {
        self.super_users.contains(principal.name())
    }
}
