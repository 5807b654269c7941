//! Topic authorization for Produce and Fetch. Every such request is checked, so each connection caches the
//! operations that have been allowed for it.
//!
//! The cache belongs to a connection and moves with it. A check costs one branch if ACLs are disabled, and
//! one cache lookup otherwise.
//!
//! Invariants: any ACL change invalidates the cache. Denials are never cached, so each one is evaluated and
//! logged. A connection's principal and address never change.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use chronik_net::codec::TopicRef;
use chronik_net::rt::clock;
use chronik_security::acl::{Operation, ResourceType};
use uuid::Uuid;

use crate::handlers::context::{Connection, HandlerContext};
use crate::handlers::data::fetch_session::TopicKey;
use crate::metadata::snapshot::Snapshot;
use crate::security::access::Access;
use crate::security::identity::Identity;

/// Maximum number of cached topics per connection, at about 50 bytes each. Further topics are authorized on
/// every request, which takes less than a microsecond.
const TOPICS_MAX: usize = 1_000;

/// A resource as identified in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceRef<'a> {
    /// A topic by id. An id that does not exist needs no authorization; the response is UNKNOWN_TOPIC_ID.
    TopicId(Uuid),
    /// A topic by name, whether it exists or not.
    TopicName(&'a str),
    /// A transactional id.
    TransactionalId(&'a str),
}

impl<'a> ResourceRef<'a> {
    /// Returns the resource type and name used in ACLs, or `None` for an unknown topic id.
    #[must_use]
    pub(crate) fn resource(self, snapshot: &'a Snapshot) -> Option<(ResourceType, &'a str)> {
        match self {
            Self::TopicId(id) => Some((ResourceType::Topic, snapshot.names.get(&id)?)),
            Self::TopicName(name) => Some((ResourceType::Topic, name)),
            Self::TransactionalId(id) => Some((ResourceType::TransactionalId, id)),
        }
    }
}

impl<'a> From<&'a TopicRef> for ResourceRef<'a> {
    fn from(topic: &'a TopicRef) -> Self {
        match topic {
            TopicRef::Name(name) => Self::TopicName(name),
            TopicRef::Id(id) => Self::TopicId(*id),
        }
    }
}

impl<'a> From<&'a TopicKey> for ResourceRef<'a> {
    fn from(topic: &'a TopicKey) -> Self {
        match topic {
            // The name was decoded from a string, so it is valid UTF-8.
            TopicKey::Name(name) => Self::TopicName(std::str::from_utf8(name).unwrap_or_default()),
            TopicKey::Id(id) => Self::TopicId(*id),
        }
    }
}

/// The operations that have been allowed for a connection under one version of the ACLs.
#[derive(Debug, Default)]
pub struct TopicPermissionCache {
    /// The version of the ACLs.
    acl_version: u64,
    /// Allowed operations, as a bit field per topic.
    by_id: BTreeMap<Uuid, i32>,
    by_name: BTreeMap<Box<str>, i32>,
    /// The last transactional id on which Write was allowed. A producer uses only one transactional id.
    transactional_id: Option<Box<str>>,
}

impl TopicPermissionCache {
    /// Clears the cache if the ACL version has changed.
    fn invalidate_if_stale(&mut self, acl_version: u64) {
        if self.acl_version != acl_version {
            *self = Self { acl_version, ..Self::default() };
        }
    }

    fn contains(&self, operation: Operation, resource_ref: ResourceRef<'_>) -> bool {
        let operations = match resource_ref {
            ResourceRef::TopicId(id) => self.by_id.get(&id),
            ResourceRef::TopicName(name) => self.by_name.get(name),
            ResourceRef::TransactionalId(id) => return self.transactional_id.as_deref() == Some(id),
        };
        operations.is_some_and(|operations| operations & operation.bit() != 0)
    }

    fn insert(&mut self, operation: Operation, resource_ref: ResourceRef<'_>) {
        let has_capacity = self.by_id.len() + self.by_name.len() < TOPICS_MAX;
        match resource_ref {
            ResourceRef::TopicId(id) if has_capacity => *self.by_id.entry(id).or_default() |= operation.bit(),
            ResourceRef::TopicName(name) if has_capacity => {
                *self.by_name.entry(name.into()).or_default() |= operation.bit();
            }
            ResourceRef::TransactionalId(id) => self.transactional_id = Some(id.into()),
            _ => {}
        }
    }
}

/// Authorizes the resources of one request.
pub(crate) struct TopicAuthorizer<'a> {
    /// Handler context of the connection's shard.
    pub context: &'a HandlerContext,
    /// The connection that sent the request.
    pub connection: &'a mut Connection,
    /// The metadata snapshot that the request is served from.
    pub snapshot: &'a Snapshot,
    /// API name, for the audit log.
    pub api: &'static str,
    /// The operation to authorize.
    pub operation: Operation,
}

impl TopicAuthorizer<'_> {
    /// Returns whether the client may perform the operation on `resource_ref`.
    pub(crate) fn is_allowed<'a>(&mut self, resource_ref: impl Into<ResourceRef<'a>>) -> bool {
        let Some(config) = &self.context.security.authorization else { return true };
        let resource_ref = resource_ref.into();
        self.connection.permissions.invalidate_if_stale(self.snapshot.security.changes);
        if self.connection.permissions.contains(self.operation, resource_ref) {
            return true;
        }
        let Some((resource, name)) = resource_ref.resource(self.snapshot) else { return true };
        let is_allowed =
            self.connection.access(self.context, self.api).is_authorized(self.operation, resource, name);
        // If ACLs are not enforced, a denied operation is logged and then allowed, so the result must not be
        // cached.
        if is_allowed && config.enforce {
            self.connection.permissions.insert(self.operation, resource_ref);
        }
        is_allowed
    }
}

/// A client whose request is waiting. Its permissions may be revoked before the response is sent.
pub(crate) struct WaitingClient {
    identity: Arc<Identity>,
    client_ip: IpAddr,
    /// The version of the ACLs that authorized the request.
    acl_version: u64,
}

impl WaitingClient {
    /// Captures a client whose request starts to wait. Returns `None` if ACLs are disabled.
    #[must_use]
    pub(crate) fn new(
        context: &HandlerContext,
        connection: &Connection,
        snapshot: &Snapshot,
    ) -> Option<Self> {
        context.security.authorization.as_ref()?;
        let identity = connection.client.identity().cloned().unwrap_or_else(Identity::anonymous);
        Some(Self { identity, client_ip: connection.peer.ip(), acl_version: snapshot.security.changes })
    }

    /// Returns whether a new request from this client would be rejected because the node's ACLs may be stale.
    #[must_use]
    pub(crate) fn is_rejected(&self, context: &HandlerContext) -> bool {
        context.security.rejects(&self.identity, self.client_ip, clock::boottime_ms)
    }

    /// Returns the client's current permissions, or `None` if the ACLs have not changed.
    #[must_use]
    pub(crate) fn changed_access(&self, context: &HandlerContext, api: &'static str) -> Option<Access> {
        let snapshot = context.router.snapshot();
        let state = &snapshot.security;
        let has_changed = state.changes != self.acl_version;
        has_changed.then(|| Access::new(&context.security, state, &self.identity, self.client_ip, api))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_operation_and_subject_until_the_acls_change() {
        let mut permissions = TopicPermissionCache::default();
        let id = ResourceRef::TopicId(Uuid::from_u128(7));
        let (name, transaction) = (ResourceRef::TopicName("a"), ResourceRef::TransactionalId("a"));
        for resource_ref in [id, name, transaction] {
            assert!(!permissions.contains(Operation::Write, resource_ref));
            permissions.insert(Operation::Write, resource_ref);
            assert!(permissions.contains(Operation::Write, resource_ref));
        }
        assert!(!permissions.contains(Operation::Read, id) && !permissions.contains(Operation::Read, name));
        assert!(!permissions.contains(Operation::Write, ResourceRef::TopicName("b")));
        assert!(!permissions.contains(Operation::Write, ResourceRef::TransactionalId("b")));
        permissions.invalidate_if_stale(0);
        assert!(
            permissions.contains(Operation::Write, id),
            "the cache must be kept while the ACL version is unchanged"
        );
        permissions.invalidate_if_stale(1);
        assert!(
            [id, name, transaction]
                .iter()
                .all(|resource_ref| !permissions.contains(Operation::Write, *resource_ref))
        );
    }

    #[test]
    fn cache_holds_at_most_topics_max_entries() {
        let mut permissions = TopicPermissionCache::default();
        for number in 0..2 * TOPICS_MAX as u128 {
            permissions.insert(Operation::Read, ResourceRef::TopicId(Uuid::from_u128(number)));
            permissions.insert(Operation::Read, ResourceRef::TopicName(&number.to_string()));
        }
        assert_eq!(permissions.by_id.len() + permissions.by_name.len(), TOPICS_MAX);
    }
}
