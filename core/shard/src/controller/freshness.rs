//! Checks metadata freshness: whether this node may have missed changes to ACLs or users. Shard 0 asks the
//! voters of the metadata quorum where their logs end. From the responses, it tells all shards
//! until when they may rely on the published metadata (`core/metadata/src/freshness.rs`).
//!
//! Shard 0 only, and only if authorization is enabled. Invariant: only published metadata is confirmed as
//! fresh.

use std::sync::Arc;

use chronik_core_metadata::forward::{ForwardReply, ForwardRequest, encode_request};
use chronik_core_metadata::freshness::{Freshness, FreshnessCheck, STALENESS_MAX_MS};
use chronik_net_codec::peer_protocol::SECURITY_FROM;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, RaftIndex};

use super::ControllerHost;
use crate::context::ShardContext;
use crate::message::{PeerMessage, PeerOut};

impl ControllerHost {
    /// Sets the shared freshness state, which records how long clients may be authorized with this node's
    /// metadata.
    pub fn set_freshness(&mut self, freshness: Arc<Freshness>) {
        self.freshness = freshness;
    }

    /// Queries the quorum when due, and confirms freshness if possible. Returns true if it must be called
    /// again soon, even on a single node.
    pub(super) fn check_freshness(&mut self, context: &mut ShardContext) -> bool {
        let freshness = Arc::clone(&self.freshness);
        if !freshness.is_needed() {
            return false;
        }
        let group = RaftGroupId::METADATA;
        let Some(local_peer) = context.driver.state(group).map(|state| state.peer) else { return true };
        // ORDER: a new member is added to the replica assignment before it joins the Raft group. While this
        // node is the only member, nothing can be committed without it, so its metadata is complete.
        let is_sole_voter = self.state.metadata_replicas().replicas.len() <= 1
            && context.driver.is_quorum(group, |peer| peer == local_peer);
        if is_sole_voter {
            let is_up_to_date = self.is_active_controller()
                && self.visible_index() == self.applied
                && context.outputs.publish.is_none();
            if is_up_to_date {
                freshness.mark_always_fresh();
            }
            return !is_up_to_date;
        }
        if freshness.is_always_fresh() {
            freshness.confirm(context.now.mono_ms);
        }
        self.confirm_freshness(context);
        self.request_log_ends(context, local_peer);
        true
    }

    fn request_log_ends(&mut self, context: &mut ShardContext, local_peer: PeerId) {
        let now_ms = context.now.mono_ms;
        if self.freshness_checks.last().is_none_or(|check| check.is_next_due(now_ms)) {
            let Some(end) = context.driver.last_index(RaftGroupId::METADATA) else { return };
            // On a congested network, the responses to a check arrive after later ones have begun.
            self.freshness_checks.retain(|check| now_ms < check.started_ms() + STALENESS_MAX_MS);
            let number = self.forwards.new_query_id();
            self.freshness_checks.push(FreshnessCheck::new(number, now_ms, local_peer, end));
        }
        let Some(check) = self.freshness_checks.last_mut() else { return };
        if !self.freshness.is_fresh(now_ms) {
            check.allow_resend(now_ms);
        }
        let configuration = context.driver.configuration(RaftGroupId::METADATA);
        let is_observer = |peer: PeerId| configuration.is_some_and(|one| one.learners.contains(&peer.0));
        let members = self.state.metadata_replicas().replicas.iter();
        let members =
            Vec::from_iter(members.filter(|one| !is_observer(one.peer)).map(|one| one.node)).into_iter();
        for node in members.filter(|node| *node != context.node && context.nodes_up.contains(node)) {
            // A node that runs an older chronik does not support this request.
            if !context.has_protocol_version_below(node, SECURITY_FROM) && check.mark_requested(node) {
                let message =
                    PeerMessage::Ask { id: check.number(), body: encode_request(&ForwardRequest::LogEnd) };
                context.outputs.peer.push(PeerOut { node, message });
            }
        }
    }

    /// Confirms freshness as of the latest check in which a quorum of the members had no entries beyond those
    /// published on this node.
    fn confirm_freshness(&mut self, context: &ShardContext) {
        let group = RaftGroupId::METADATA;
        let readable_index = self.visible_index();
        let configuration_index = context.driver.state(group).map(|state| state.configuration_index);
        // A snapshot published in this step reaches the shards only at the end of the step, so it does not
        // count yet. The entry that set the current Raft configuration must be published too. Otherwise a
        // majority of the new members could respond, and still lack committed entries that this node has not
        // published.
        let is_config_published = context.outputs.publish.is_none()
            && configuration_index.is_some_and(|index| index <= readable_index);
        let has_succeeded = |check: &FreshnessCheck| {
            context.driver.is_quorum(group, |peer| check.has_last_index_at_most(peer, readable_index))
        };
        if is_config_published && let Some(index) = self.freshness_checks.iter().rposition(has_succeeded) {
            self.freshness.confirm(self.freshness_checks[index].started_ms());
            self.freshness_checks.drain(..index);
        }
    }

    /// Responds to another node's request for the end of this node's metadata log.
    pub(super) fn report_log_end(&mut self, context: &mut ShardContext, from: NodeId, request_id: u64) {
        let group = RaftGroupId::METADATA;
        let peer = context.driver.state(group).map(|state| state.peer);
        // A node without a replica of the metadata log is not part of any quorum, so it does not respond.
        if let Some((peer, end)) = peer.zip(context.driver.last_index(group)) {
            self.respond_to_node(context, from, request_id, &ForwardReply::LogEnd { peer, end });
        }
    }

    /// Handles another node's report of the end of its metadata log.
    pub(super) fn on_log_end(&mut self, context: &ShardContext, number: u64, peer: PeerId, end: RaftIndex) {
        if let Some(check) = self.freshness_checks.iter_mut().find(|check| check.number() == number) {
            check.on_last_index(number, peer, end);
            self.confirm_freshness(context);
        }
    }

    /// Records that the peer connection to a node failed, so a request sent there may be lost.
    pub(super) fn on_check_connection_lost(&mut self, node: NodeId) {
        if let Some(check) = self.freshness_checks.last_mut() {
            check.on_disconnect(node);
        }
    }
}
