//! The permissions of one client under one version of the ACLs.
//!
//! An `Access` is created for each request on the connection's shard and passed to the handler. A handler
//! that waits for a long time creates a new one before it responds. If ACLs are disabled, everything is
//! allowed at the cost of a single check.

use std::net::IpAddr;
use std::sync::Arc;

use chronik_core_coordinator::modern::TopicVisibility;
use chronik_net::rt::clock;
use chronik_security::acl::{Authorizer, CLUSTER_NAME, Operation, ResourceType, WILDCARD};
use chronik_security::principal::Principal;

use super::audit::Audit;
use super::identity::Identity;
use super::{NodeSecurity, SecurityState};

/// A client's permissions.
#[derive(Clone, Debug, Default)]
pub struct Access {
    permissions: Option<Arc<Permissions>>,
}

#[derive(Debug)]
struct Permissions {
    authorizer: Arc<Authorizer>,
    principal: Principal,
    client_address: IpAddr,
    /// API name of the request, for the audit log.
    api: &'static str,
    /// Whether unauthorized operations are denied, rather than only logged.
    enforce: bool,
    audit: Arc<Audit>,
}

impl Access {
    /// Returns the client's current permissions under `state`, for a request of `api`.
    #[must_use]
    pub fn new(
        security: &NodeSecurity,
        state: &SecurityState,
        identity: &Identity,
        client_address: IpAddr,
        api: &'static str,
    ) -> Self {
        Self::with_clock(clock::boottime_ms, security, state, identity, client_address, api)
    }

    /// Like [`Self::new`], with the given clock.
    #[must_use]
    pub fn with_clock(
        now_ms: impl FnOnce() -> u64,
        security: &NodeSecurity,
        state: &SecurityState,
        identity: &Identity,
        client_address: IpAddr,
        api: &'static str,
    ) -> Self {
        let permissions = security.authorization.as_ref().map(|config| {
            Arc::new(Permissions {
                authorizer: match security.recency.is_fresh(now_ms()) {
                    true => security.authorizer(state, config),
                    false => Arc::new(Authorizer::super_users_only(&config.rules)),
                },
                principal: identity.principal.clone(),
                client_address,
                api,
                enforce: config.enforce,
                audit: security.audit.clone(),
            })
        });
        Self { permissions }
    }

    /// Writes a change by this client to the audit log, if ACLs are enabled.
    pub fn log_change(&self, change: &str) {
        self.permissions
            .iter()
            .for_each(|one| one.audit.log_change(&one.principal, one.client_address, &change));
    }

    /// Returns whether ACLs are enabled.
    #[must_use]
    pub fn is_acl_enabled(&self) -> bool {
        self.permissions.is_some()
    }

    /// Returns whether the client may perform `operation` on the named resource. A denial is logged.
    #[must_use]
    pub fn is_authorized(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        let Some(permissions) = &self.permissions else { return true };
        permissions.authorizer.allows(
            &permissions.principal,
            permissions.client_address,
            operation,
            resource,
            name,
        ) || permissions.record_denial(operation, resource, name)
    }

    /// As [`Self::is_authorized`], for the cluster.
    #[must_use]
    pub fn is_authorized_on_cluster(&self, operation: Operation) -> bool {
        self.is_authorized(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Like [`Self::is_authorized`], but the same permission on the cluster is also sufficient.
    #[must_use]
    pub fn is_authorized_on_resource_or_cluster(
        &self,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        self.has_cluster_permission(operation) || self.is_authorized(operation, resource, name)
    }

    /// Like [`Self::is_authorized`], but without logging. Use it when another permission would also suffice. It returns
    /// false for a denial even if ACLs are not enforced, so that the caller goes on to check the last
    /// alternative with [`Self::is_authorized`], which logs the denial.
    #[must_use]
    pub fn has_permission(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        let Some(permissions) = &self.permissions else { return true };
        permissions.authorizer.allows(
            &permissions.principal,
            permissions.client_address,
            operation,
            resource,
            name,
        )
    }

    /// As [`Self::has_permission`], for the cluster.
    #[must_use]
    pub fn has_cluster_permission(&self, operation: Operation) -> bool {
        self.has_permission(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Like [`Self::is_authorized`], but without logging, for filtering the entries that the client may see.
    #[must_use]
    pub fn sees(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        self.permissions.as_ref().is_none_or(|permissions| !permissions.enforce)
            || self.has_permission(operation, resource, name)
    }

    /// Returns whether the client may perform `operation` on at least one possible resource of this type. A
    /// denial is logged.
    #[must_use]
    pub fn is_authorized_by_resource_type(&self, operation: Operation, resource: ResourceType) -> bool {
        let Some(permissions) = &self.permissions else { return true };
        permissions.authorizer.allows_by_resource_type(
            &permissions.principal,
            permissions.client_address,
            operation,
            resource,
        ) || permissions.record_denial(operation, resource, WILDCARD)
    }

    /// Returns the `authorized_operations` bit field for a resource.
    #[must_use]
    pub fn authorized_operations(&self, resource: ResourceType, name: &str) -> i32 {
        match &self.permissions {
            Some(permissions) if permissions.enforce => permissions.authorizer.authorized_operations(
                &permissions.principal,
                permissions.client_address,
                resource,
                name,
            ),
            _ => resource.operations().iter().fold(0, |bits, operation| bits | operation.bit()),
        }
    }
}

impl Permissions {
    /// Logs a denial. Returns whether the operation may proceed anyway, because ACLs are not enforced.
    fn record_denial(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        let Self { authorizer, principal, client_address, api, enforce, audit } = self;
        if *enforce { &audit.counts.refused } else { &audit.counts.let_through }.add(1);
        if audit.try_acquire_log_permit(principal) {
            let reason = authorizer.decide(principal, *client_address, operation, resource, name).by;
            audit.log_denied(principal, *client_address, api, (operation, resource, name), &reason, *enforce);
        }
        !enforce
    }
}

impl TopicVisibility for Access {
    fn sees(&self, topic: &str) -> bool {
        Access::sees(self, Operation::Describe, ResourceType::Topic, topic)
    }
}

#[cfg(test)]
mod tests {
    use chronik_security::acl::{AclSet, AuthorizerConfig, Binding, PatternType, Permission};

    use super::*;
    use chronik_core_config::server::security::AuthorizationConfig;

    /// Returns the permissions of `User:alice`, who may read topics with the prefix "a" from any address
    /// except 10.0.0.1.
    fn access(enforce: bool, client_address: &str) -> Access {
        let binding = |permission, host: &str| Binding {
            resource: ResourceType::Topic,
            pattern: PatternType::Prefixed,
            name: "a".into(),
            principal: "User:alice".into(),
            host: host.into(),
            operation: Operation::Read,
            permission,
        };
        let acls = [binding(Permission::Allow, "*"), binding(Permission::Deny, "10.0.0.1")];
        let state = SecurityState { acls: AclSet::from_iter(acls), ..SecurityState::default() };
        let authorization = AuthorizationConfig { rules: AuthorizerConfig::default(), enforce };
        let security = NodeSecurity::new([].into(), Some(authorization), None);
        let alice = Identity::of_certificate(Principal::user("alice"), None);
        Access::new(&security, &state, &alice, client_address.parse().unwrap(), "Fetch")
    }

    #[test]
    fn acls_deny_only_when_enforced() {
        let (strict, lenient) = (access(true, "10.0.0.2"), access(false, "10.0.0.2"));
        let topic = ResourceType::Topic;
        assert!(
            strict.is_authorized(Operation::Read, topic, "ab")
                && strict.sees(Operation::Describe, topic, "ab")
        );
        assert!(
            !strict.is_authorized(Operation::Write, topic, "ab") && !strict.sees(Operation::Read, topic, "b")
        );
        assert!(
            strict.is_authorized_by_resource_type(Operation::Read, topic)
                && !strict.is_authorized_by_resource_type(Operation::Write, topic)
        );
        assert_eq!(
            strict.authorized_operations(topic, "ab"),
            Operation::Read.bit() | Operation::Describe.bit()
        );
        assert!(
            lenient.is_authorized(Operation::Write, topic, "ab") && lenient.sees(Operation::Read, topic, "b")
        );
        assert!(
            lenient.is_authorized_by_resource_type(Operation::Write, topic)
                && lenient.is_authorized_on_cluster(Operation::Alter)
        );
        assert!(
            !lenient.has_permission(Operation::Write, topic, "ab")
                && !lenient.has_cluster_permission(Operation::Alter)
        );
        assert_eq!(lenient.authorized_operations(topic, "b"), 3576);
    }

    /// An IPv4 client of a `[::]` socket has an IPv4-mapped IPv6 address.
    #[test]
    fn host_acl_matches_ipv4_mapped_address() {
        for denied in ["10.0.0.1", "::ffff:10.0.0.1"] {
            assert!(
                !access(true, denied).is_authorized(Operation::Read, ResourceType::Topic, "a"),
                "{denied}"
            );
        }
        assert!(access(true, "::ffff:10.0.0.2").is_authorized(Operation::Read, ResourceType::Topic, "a"));
    }

    #[test]
    fn everything_is_allowed_without_acls() {
        let all = Access::default();
        assert!(
            !all.is_acl_enabled()
                && all.has_cluster_permission(Operation::Alter)
                && all.sees(Operation::Read, ResourceType::Group, "")
        );
        assert_eq!(all.authorized_operations(ResourceType::Group, "g"), 3400);
    }
}
