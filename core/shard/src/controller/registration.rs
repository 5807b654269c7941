//! Registers this node as a broker: at each startup, and again whenever the registration differs from the
//! node's state. Retries indefinitely.
//!
//! Shard 0 only. The node counts as registered only when its own metadata state contains the registration.

use chronik_core_health::Conditions;
use chronik_net_codec::tags;
use chronik_wal::types::{NodeId, RaftGroupId};
use kafka_protocol::ResponseError;

use super::ControllerHost;
use super::forward::Requester;
use crate::Shard;
use crate::context::ShardContext;
use crate::controller::{ControllerReply, ControllerRequest};

/// Timeout of one attempt.
const ATTEMPT_TIMEOUT_MS: u32 = 3_000;
/// Initial and maximum delay between attempts.
const BACKOFF_MS: (u64, u64) = (100, 5_000);

/// Time without an active controller after which the node logs a warning. A successful election takes less
/// time than this.
const NO_LEADER_WARN_MS: u64 = 2_000;

/// The state of this node's registration attempts.
#[derive(Debug, Default)]
pub struct Registration {
    /// Whether this process has ever been registered.
    has_succeeded: bool,
    in_flight: bool,
    next_at_ms: u64,
    backoff_ms: u64,
    /// The time since which there has been no active controller to register with.
    leaderless_since_ms: Option<u64>,
    /// Why the last attempt has failed, and whether that is an error.
    pub(super) refusal: Option<(String, bool)>,
    /// The internal partitions that `log repair` has shortened, until the metadata has recorded that.
    repaired: Vec<(String, i32)>,
}

impl Shard {
    /// Makes the node announce, before it registers, that `log repair` has shortened these partitions. Internal.
    #[doc(hidden)]
    pub fn announce_repairs(&mut self, repaired: Vec<(String, i32)>) {
        if let Some(controller) = &mut self.controller {
            controller.registration.repaired = repaired;
        }
    }
}

impl ControllerHost {
    /// Returns whether this process has yet to register, and therefore accepts no clients.
    pub(crate) fn is_starting(&self, node: NodeId) -> bool {
        !self.registration.has_succeeded && !self.is_registered(node)
    }

    /// Starts a registration if one is needed and none is in progress.
    pub(crate) fn register(&mut self, context: &mut ShardContext) {
        let (node, now_ms) = (context.node, context.now.mono_ms);
        let has_group = context.driver.contains(RaftGroupId::METADATA);
        let has_known_leader = self.remote_metadata_leader(context).is_some();
        if self.is_registered(node) {
            self.registration.has_succeeded = true;
            (self.blocked_reason, self.removal_reported_by) = (None, None);
            return;
        }
        // A node that `cluster recover` has made a cluster of its own reports every other one as removed.
        let has_controller = has_known_leader || self.is_active_controller();
        let reporter_suffix = match self.removal_reported_by.filter(|_| !has_controller) {
            Some(reporter) => Some(format!(" (reported by node {reporter})")),
            None => self.state.is_unregistered(&self.local_broker.directory).then(String::new),
        };
        if let Some(reporter_suffix) = reporter_suffix {
            let reason = format!(
                "node {node} was removed from the cluster or replaced{reporter_suffix}: stop it. Unless another node has its id, it \
                 can join again on an empty data directory. Keep this directory until `cluster health` prints healthy, because it \
                 may have the only copy of a partition"
            );
            return self.report_join_status(context, &reason, true);
        }
        if self.registration.in_flight || self.registration.next_at_ms > now_ms {
            return;
        }
        let members = self.state.metadata_replicas();
        let is_member = members.of_node(node).is_some_and(|own| own.directory == self.local_broker.directory);
        if has_group && !is_member && !members.replicas.is_empty() {
            // This node was unregistered or replaced, so it must not register again automatically.
            if self.state.brokers().len() > 1 && has_known_leader {
                let reason = format!("node {node} was removed from the cluster: stop it");
                self.report_join_status(context, &reason, true);
            }
            return;
        }
        if !has_controller {
            return self.warn_no_leader(context);
        }
        self.registration.in_flight = true;
        let request = match self.registration.repaired.is_empty() {
            true => ControllerRequest::Register(node, Box::new(self.local_broker.clone())),
            false => ControllerRequest::repair_announcement(self.registration.repaired.clone()),
        };
        self.submit(context, Requester::Registration, request, ATTEMPT_TIMEOUT_MS);
    }

    /// Logs a rate-limited warning that clients are not accepted while there is no active controller.
    /// `/health` reports this with its own message.
    fn warn_no_leader(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        let since_ms = *self.registration.leaderless_since_ms.get_or_insert(now_ms);
        if now_ms < since_ms + NO_LEADER_WARN_MS || !self.try_acquire_join_log_permit(now_ms) {
            return;
        }
        let is_unreachable = |node: &NodeId| *node != context.node && !context.nodes_up.contains(node);
        let unreachable_nodes: Vec<String> =
            self.builder.current().voters().filter(is_unreachable).map(|node| node.to_string()).collect();
        let unreachable_nodes = unreachable_nodes.join(", ");
        tracing::warn!(
            cannot_be_reached = unreachable_nodes,
            "the metadata quorum has no leader; clients are accepted once a majority of its voters can reach \
             each other and have elected one; `cluster health` says what they wait for"
        );
        let mut conditions = Conditions::default();
        self.add_replaced_directories(context, &mut conditions);
        conditions.iter().for_each(|condition| tracing::warn!("{condition}"));
    }

    /// Handles another node's report that this node was removed from the cluster.
    pub(crate) fn on_removal_reported(&mut self, context: &mut ShardContext, reporter: NodeId) {
        self.removal_reported_by.get_or_insert(reporter);
        self.register(context);
    }

    /// Handles the end of a registration attempt. Whether it succeeded is read from the metadata, not from
    /// the reply.
    pub(crate) fn on_registration_response(&mut self, context: &mut ShardContext, reply: &ControllerReply) {
        let now_ms = context.now.mono_ms;
        let registration = &mut self.registration;
        let (initial_backoff_ms, max_backoff_ms) = BACKOFF_MS;
        registration.in_flight = false;
        let reply = match reply {
            ControllerReply::UpdateFeatures(response)
                if response.unknown_tagged_fields.contains_key(&tags::RECOVERY)
                    && response.error_code == 0 =>
            {
                registration.repaired.clear();
                return self.schedule_periodic_tasks(context, 0);
            }
            ControllerReply::UpdateFeatures(response) if response.error_code == 0 => {
                let reason = "`log repair` has shortened an internal topic, and the active controller runs an older version, \
                              which cannot record that: upgrade it";
                &ControllerReply::Refused(ResponseError::UnsupportedVersion, reason.to_owned())
            }
            other => other,
        };
        registration.backoff_ms = match reply {
            ControllerReply::Done => initial_backoff_ms,
            _ => (registration.backoff_ms * 2).clamp(initial_backoff_ms, max_backoff_ms),
        };
        registration.next_at_ms = now_ms + registration.backoff_ms;
        registration.refusal = None;
        if let ControllerReply::Refused(error, reason) = reply {
            let mut reason = format!("this node is not registered: {reason}");
            // A timeout is routine during an election, and the next attempt follows.
            let is_error = *error != ResponseError::RequestTimedOut;
            // There is no controller to say this if the missing disks have the majority of the metadata quorum.
            if !is_error && self.bootstrap.is_some() {
                reason.push_str(
                    ". This node has no data: if its disk is not mounted, stop the node, mount the disk and start it again",
                );
            }
            registration.refusal = Some((reason.clone(), is_error));
            self.report_join_status(context, &reason, is_error);
        }
    }
}
