//! Users and their permissions. Administrators grant and revoke permissions through any node, and each
//! produce or fetch is authorized by the node that receives it (core/docs/safety.md, rule 30).
//!
//! Each password and each ACL binding is tracked as a separate [`Setting`], with at most one change in flight.
//! The result of a change is known once the change is acknowledged. A node may keep using the old value for
//! at most [`STALENESS_MAX_MS`].

use std::collections::BTreeMap;

use chronik_core_metadata::freshness::STALENESS_MAX_MS;
use chronik_core_metadata::requests::{ControllerReply, ControllerRequest};
use chronik_core_metadata::security::{CredentialChange, UserKey};
use chronik_core_shard::message::{Reply, Request};
use chronik_net_codec::messages::create_acls_request::CreateAclsRequest;
use chronik_net_codec::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use chronik_security::acl::{Operation, PatternType, Permission, ResourceType};
use chronik_security::sasl::Credential;
use chronik_tests::topics::str_bytes;
use chronik_wal::types::ShardId;
use rand::Rng;

use super::PendingRequest;
use super::admin::TIMEOUT_MS;
use crate::authentication::{Decision, MECHANISM, SUPER_USER, password_text};
use crate::faults::REQUEST_LIFETIME_US_MAX;
use crate::world::{Phase, World, WorldEvent};

/// The users that need ACLs.
const USERS: [&str; 3] = ["ann", "bob", "cay"];

/// The operations that clients perform on topics.
const OPERATIONS: [Operation; 2] = [Operation::Read, Operation::Write];

/// Maximum time for which a node may authorize clients with stale metadata. It includes an extra millisecond
/// because nodes count whole milliseconds.
const STALENESS_US_MAX: u64 = (STALENESS_MAX_MS + 1) * 1_000;

/// Time after an acknowledgement within which every node must have published the change, in the absence of
/// faults.
const PUBLISH_DELAY_US_MAX: u64 = 1_000_000;

/// A security setting whose value is tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    /// The sequence number of a user's current password, or 0 if the user has none.
    Password(&'static str),
    /// Whether this ACL binding for all topics exists (1) or not (0).
    Binding(&'static str, Operation, Permission),
}

/// A change of a setting.
#[derive(Clone, Copy, Debug)]
struct Change {
    new_value: u32,
    requested_us: u64,
    /// Time of the acknowledgement. `None` while the outcome is unknown.
    acknowledged_us: Option<u64>,
}

/// The changes of a setting, in order.
#[derive(Debug, Default)]
struct History {
    changes: Vec<Change>,
    /// No other change is requested before this time.
    busy_until_us: u64,
}

impl History {
    /// Returns the values that a node may have if it knows every change acknowledged by `from_us`.
    fn possible_values(&self, from_us: u64) -> Vec<u32> {
        let mut values = vec![0];
        for change in &self.changes {
            if change.acknowledged_us.is_some_and(|at_us| at_us <= from_us) {
                values.clear();
            }
            values.push(change.new_value);
        }
        values
    }

    /// Returns the value of the latest change.
    fn latest_value(&self) -> u32 {
        self.changes.last().map_or(0, |change| change.new_value)
    }
}

/// The known state of the users and their permissions.
#[derive(Debug, Default)]
pub struct Permissions {
    settings: BTreeMap<Setting, History>,
    /// Every password that each user has had.
    passwords: BTreeMap<&'static str, Vec<Credential>>,
    /// Time of the last response to a change.
    last_response_us: u64,
}

impl Permissions {
    fn possible_values(&self, setting: Setting, from_us: u64) -> Vec<u32> {
        self.settings.get(&setting).map_or_else(|| vec![0], |history| history.possible_values(from_us))
    }
}

/// A user's request in transit to a node.
pub struct UserRequest {
    id: u64,
    connection: u64,
    to: ShardId,
    request: Request,
    user: &'static str,
    operation: Operation,
}

impl World {
    /// Grants or revokes a random permission, or changes a password.
    pub(crate) fn change_permissions(&mut self) {
        let user = USERS[self.rng.random_range(0..USERS.len())];
        let operation = OPERATIONS[self.rng.random_range(0..OPERATIONS.len())];
        let setting = match self.rng.random_range(0..5) {
            0 | 1 => Setting::Password(user),
            2 | 3 => Setting::Binding(user, operation, Permission::Allow),
            _ => Setting::Binding(user, operation, Permission::Deny),
        };
        let now_us = self.now_us();
        let history = self.permissions.settings.entry(setting).or_default();
        let latest_value = history.latest_value();
        let grants_access = match setting {
            Setting::Binding(_, _, Permission::Deny) => latest_value == 1,
            _ => latest_value == 0,
        };
        // Grant more often than revoke, so that most users have some access. A revoked permission still stays
        // revoked for a while, because otherwise the test could not detect a node that keeps honouring it.
        let chance = match grants_access {
            true if history.changes.is_empty() => 1.0,
            true => 0.3,
            false => 0.15,
        };
        if history.busy_until_us > now_us || !self.rng.random_bool(chance) {
            return;
        }
        let (new_value, request) = match setting {
            Setting::Password(user) => self.password_change(user, latest_value),
            Setting::Binding(user, operation, permission) => {
                binding_change(user, operation, permission, latest_value)
            }
        };
        let Some(target) = self.random_metadata_target() else { return };
        self.count("rights changed");
        if let Some(history) = self.permissions.settings.get_mut(&setting) {
            history.changes.push(Change { new_value, requested_us: now_us, acknowledged_us: None });
            history.busy_until_us = u64::MAX;
        }
        let request = Request::Controller { request: Box::new(request), timeout_ms: TIMEOUT_MS };
        self.send_request(
            target,
            Vec::new(),
            2,
            PendingRequest::Permissions(setting),
            u64::from(TIMEOUT_MS),
            request,
        );
    }

    /// Returns a request that changes or deletes a user's password, with the new password number.
    fn password_change(&mut self, user: &'static str, latest_value: u32) -> (u32, ControllerRequest) {
        let passwords = self.permissions.passwords.entry(user).or_default();
        let is_deletion = latest_value > 0 && self.rng.random_bool(0.5);
        let (password_number, credential) = match is_deletion {
            true => (0, None),
            false => {
                let number = passwords.len() as u32 + 1;
                let password = password_text(user, number);
                passwords.push(Credential::from_password(MECHANISM, &password, 0));
                (number, passwords.last().cloned())
            }
        };
        let key = UserKey { user: user.to_owned(), mechanism: MECHANISM };
        (password_number, ControllerRequest::AlterPasswords(vec![CredentialChange { key, credential }]))
    }

    /// Checks the response to a change.
    pub(crate) fn check_acl_response(
        &mut self,
        setting: Setting,
        reply: &ControllerReply,
    ) -> Result<(), String> {
        let code = match reply {
            ControllerReply::CreateAcls(reply) => reply.results[0].error_code,
            ControllerReply::DeleteAcls(reply) => reply.filter_results[0].error_code,
            ControllerReply::AlterPasswords(results) => results[0].code,
            // The request had no effect.
            ControllerReply::NotController => 35,
            ControllerReply::Refused(..) => 7,
            reply => return Err(format!("unexpected response to a change of {setting:?}: {reply:?}")),
        };
        let now_us = self.now_us();
        self.permissions.last_response_us = now_us;
        let Some(history) = self.permissions.settings.get_mut(&setting) else { return Ok(()) };
        match code {
            // RESOURCE_NOT_FOUND: an earlier attempt that got no response has already removed the password.
            0 | 91 => {
                history.busy_until_us = 0;
                if let Some(newest) = history.changes.last_mut() {
                    newest.acknowledged_us = Some(now_us);
                }
                self.count("rights settled");
            }
            // UNSUPPORTED_VERSION: passwords and ACLs cannot be changed until the controller knows that every
            // node supports them.
            35 => {
                history.busy_until_us = 0;
                history.changes.pop();
            }
            // NOT_CONTROLLER, REQUEST_TIMED_OUT.
            41 | 7 => self.on_permission_change_unknown(setting),
            code => return Err(format!("a change of {setting:?} was rejected with error code {code}")),
        }
        Ok(())
    }

    /// Handles a change with an unknown outcome. The next change waits until this one can no longer take
    /// effect.
    pub(crate) fn on_permission_change_unknown(&mut self, setting: Setting) {
        if let Some(history) = self.permissions.settings.get_mut(&setting) {
            history.busy_until_us =
                history.changes.last().map_or(0, |change| change.requested_us + REQUEST_LIFETIME_US_MAX);
        }
    }

    /// If the request needs a permission, sends it on behalf of a random user and returns `None`. The
    /// receiving node then authorizes it. Returns any other request unchanged, for the caller to send.
    pub(crate) fn send_as_user(
        &mut self,
        node: usize,
        connection: u64,
        to: ShardId,
        id: u64,
        request: Request,
    ) -> Option<Request> {
        let operation = match &request {
            Request::Produce(_) => Operation::Write,
            Request::Fetch(_) | Request::FetchFrom { .. } => Operation::Read,
            _ => return Some(request),
        };
        if !self.plan.acls || self.phase != Phase::Work {
            return Some(request);
        }
        // Send most requests as the super user, so that the run makes progress.
        let is_super_user = self.rng.random_bool(0.6);
        let user = if is_super_user { SUPER_USER } else { USERS[self.rng.random_range(0..USERS.len())] };
        self.nodes[node].queue_user_request(UserRequest { id, connection, to, request, user, operation });
        None
    }

    /// Authorizes a request that has arrived at a node, and then forwards or rejects it.
    pub(crate) fn authorize_request(&mut self, node: usize, user_request: UserRequest) -> Result<(), String> {
        let UserRequest { id, connection, to, request, user, operation } = user_request;
        let decision = self.checked_decision(node, user, operation)?;
        self.trace(id << 3 ^ decision_number(decision));
        if let Decision::Allowed(_) = decision {
            let Self { nodes, rng, .. } = self;
            nodes[node].send_request(connection, to, id, request, rng);
            return Ok(());
        }
        let delay_us = self.rng.random_range(10..400);
        self.queue.schedule_after(delay_us, WorldEvent::Reply(id, Reply::Unavailable, Vec::new()));
        Ok(())
    }

    /// Checks whether a random node authorizes a random user. This is cheaper than a full request, so revoked
    /// permissions are tested often.
    pub(crate) fn probe_authorization(&mut self) -> Result<(), String> {
        if !self.plan.acls || self.phase != Phase::Work {
            return Ok(());
        }
        let node = self.rng.random_range(0..self.plan.nodes);
        let user = USERS[self.rng.random_range(0..USERS.len())];
        let operation = OPERATIONS[self.rng.random_range(0..OPERATIONS.len())];
        if self.nodes[node].is_up() && !self.nodes[node].is_paused {
            self.checked_decision(node, user, operation)?;
        }
        Ok(())
    }

    /// Returns a node's authorization decision for a user, after checking it against the known permissions.
    fn checked_decision(
        &mut self,
        node: usize,
        user: &'static str,
        operation: Operation,
    ) -> Result<Decision, String> {
        let now = self.nodes[node].now(self.now_us());
        let passwords = self.permissions.passwords.get(user).map_or(&[][..], Vec::as_slice);
        let host = &mut self.nodes[node];
        let Some((auth, snapshot)) = host.auth.as_mut().zip(host.snapshot.as_ref()) else {
            return Err(format!("node {node} got a request but is not running"));
        };
        let decision = auth.authorize(user, passwords, operation, "any", &snapshot.security, now);
        self.count(match decision {
            Decision::Allowed(_) => "served",
            Decision::Authenticating => "logins",
            Decision::UnknownUser | Decision::Denied => "refused",
            Decision::StaleMetadata => "refused for want of news",
        });
        if self.must_have_fresh_metadata(node) {
            self.count("judged without trouble");
        }
        self.check_decision(node, user, operation, decision)?;
        Ok(decision)
    }

    fn check_decision(
        &mut self,
        node: usize,
        user: &'static str,
        operation: Operation,
        decision: Decision,
    ) -> Result<(), String> {
        let from_us = self.now_us().saturating_sub(STALENESS_US_MAX);
        let is_possible_value =
            |setting, value: u32| self.permissions.possible_values(setting, from_us).contains(&value);
        let (allow, deny) = (
            Setting::Binding(user, operation, Permission::Allow),
            Setting::Binding(user, operation, Permission::Deny),
        );
        let is_correct = match decision {
            _ if user == SUPER_USER => matches!(decision, Decision::Allowed(_)),
            Decision::Allowed(password_number) => {
                is_possible_value(Setting::Password(user), password_number)
                    && is_possible_value(allow, 1)
                    && is_possible_value(deny, 0)
            }
            Decision::Denied => is_possible_value(allow, 0) || is_possible_value(deny, 1),
            // A node that has no fresh metadata yet may report an existing user as unknown.
            Decision::UnknownUser => {
                is_possible_value(Setting::Password(user), 0) || !self.has_fresh_metadata(node)
            }
            Decision::Authenticating => true,
            Decision::StaleMetadata => !self.must_have_fresh_metadata(node),
        };
        if is_correct {
            return Ok(());
        }
        let known: Vec<_> = [Setting::Password(user), allow, deny]
            .into_iter()
            .map(|setting| (setting, self.permissions.settings.get(&setting).map(|history| &history.changes)))
            .collect();
        Err(format!("node {node} decided {decision:?} for {user} and operation {operation}: {known:?}"))
    }

    /// Whether a node's metadata is fresh enough to authorize clients.
    fn has_fresh_metadata(&self, node: usize) -> bool {
        let now = self.nodes[node].now(self.now_us());
        self.nodes[node].auth.as_ref().is_some_and(|auth| auth.is_fresh(now))
    }

    /// Checks that every node has every user's current permissions after the faults have ended. Returns false
    /// while a node may still be catching up.
    pub(crate) fn poll_permissions_check(&mut self) -> Result<bool, String> {
        if !self.plan.acls {
            return Ok(true);
        }
        if self.now_us() < self.permissions.last_response_us + PUBLISH_DELAY_US_MAX {
            return Ok(false);
        }
        for node in 0..self.plan.nodes {
            if !self.has_fresh_metadata(node) {
                let must_be_fresh = self.must_have_fresh_metadata(node);
                return if must_be_fresh {
                    Err(format!("node {node} has stale metadata although it has been healthy"))
                } else {
                    Ok(false)
                };
            }
        }
        // Every acknowledged change must be visible by now, however recent it is.
        for history in self.permissions.settings.values_mut() {
            history
                .changes
                .iter_mut()
                .filter_map(|change| change.acknowledged_us.as_mut())
                .for_each(|at_us| *at_us = 0);
        }
        for node in 0..self.plan.nodes {
            for (user, operation) in
                USERS.into_iter().flat_map(|user| OPERATIONS.map(|operation| (user, operation)))
            {
                if self.checked_decision(node, user, operation)? == Decision::Authenticating {
                    self.checked_decision(node, user, operation)?;
                }
            }
        }
        Ok(true)
    }
}

fn binding_change(
    user: &str,
    operation: Operation,
    permission: Permission,
    latest_value: u32,
) -> (u32, ControllerRequest) {
    let (resource, pattern) = (ResourceType::Topic.code(), PatternType::Literal.code());
    let (principal, host, name) = (str_bytes(&format!("User:{user}")), str_bytes("*"), str_bytes("*"));
    if latest_value == 0 {
        let creation = chronik_tests::acls::binding(ResourceType::Topic, "*", user, operation, permission);
        let request = CreateAclsRequest::default().with_creations(vec![creation]);
        return (1, ControllerRequest::CreateAcls(request));
    }
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(resource)
        .with_resource_name_filter(Some(name))
        .with_pattern_type_filter(pattern)
        .with_principal_filter(Some(principal))
        .with_host_filter(Some(host))
        .with_operation(operation.code())
        .with_permission_type(permission.code());
    let request = DeleteAclsRequest::default().with_filters(vec![filter]);
    (0, ControllerRequest::DeleteAcls(request))
}

fn decision_number(decision: Decision) -> u64 {
    match decision {
        Decision::Allowed(_) => 1,
        Decision::Authenticating => 2,
        Decision::UnknownUser => 3,
        Decision::Denied => 4,
        Decision::StaleMetadata => 5,
    }
}
