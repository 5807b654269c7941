//! Creates this node's replica of the metadata Raft group, by forming a new cluster or joining an existing
//! one (`core/metadata/src/bootstrap/mod.rs` decides which).
//!
//! Shard 0 only. A restart during this procedure is harmless: either Raft group 0 is already durable and the
//! procedure is complete, or nothing has changed.

use bytes::Bytes;
use chronik_core_metadata::bootstrap::{
    Bootstrap, BootstrapStatus, Decision, NodeBootstrapStatus, POLL_INTERVAL_MS,
};
use chronik_core_metadata::command::MetadataReplica;
use chronik_core_metadata::forward::{ForwardReply, ForwardRequest, decode_request, encode_request};
use chronik_core_metadata::image;
use chronik_core_metadata::state::{MetadataReplicas, MetadataState};
use chronik_raft::driver::NewGroup;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, RaftIndex};
use uuid::Uuid;

use super::{ControllerHost, PlanRequester};
use crate::context::ShardContext;
use crate::message::{PeerMessage, PeerOut};
use crate::metrics::limits::Limit;
use crate::open::OpenError;

/// Delay before the other nodes are polled again after this node has learned something new.
const REPOLL_DELAY_MS: u64 = 20;

/// The wait before a cluster is formed or joined, in which the members of another one can connect (core/docs/safety.md,
/// rule 18).
#[derive(Debug, Default)]
pub(crate) struct FormationDelay {
    pub(crate) length_ms: u64,
    /// Set when the node could first have formed a cluster.
    end_ms: Option<u64>,
    /// Set when the node could first have joined one.
    join_end_ms: Option<u64>,
}

impl FormationDelay {
    fn has_ended(&mut self, now_ms: u64) -> bool {
        now_ms >= *self.end_ms.get_or_insert(now_ms + self.length_ms)
    }

    fn has_ended_for_joining(&mut self, now_ms: u64) -> bool {
        now_ms >= *self.join_end_ms.get_or_insert(now_ms + self.length_ms)
    }
}

impl ControllerHost {
    /// Forms or joins a cluster, unless this node is already a member of one. If `peers` lists no other node,
    /// and there is no [`FormationDelay`], a single-node cluster is formed immediately. Otherwise the node waits until the listed nodes have
    /// responded.
    ///
    /// # Errors
    /// If the initial Raft configuration is invalid.
    pub(crate) fn form_or_join_cluster(
        &mut self,
        context: &mut ShardContext,
        peers: &[NodeId],
    ) -> Result<(), OpenError> {
        let (node, directory) = (context.node, Uuid::from_bytes(context.directory_id));
        if context.driver.contains(RaftGroupId::METADATA) {
            self.update_metadata_members(context);
        } else if peers.iter().all(|peer| *peer == node) && self.formation_delay.length_ms == 0 {
            let initial_voter = MetadataReplica { node, peer: PeerId(1), directory };
            let replicas = MetadataReplicas { replicas: vec![initial_voter], ..MetadataReplicas::default() };
            self.create_metadata_group(context, initial_voter.peer, replicas)?;
        } else {
            self.bootstrap = Some(Bootstrap::new(node, directory, peers.to_vec()));
        }
        self.schedule_periodic_tasks(context, 0);
        Ok(())
    }

    /// Polls the other nodes for their bootstrap state, and acts on the responses so far.
    pub(crate) fn bootstrap(&mut self, context: &mut ShardContext) {
        let Some(bootstrap) = &mut self.bootstrap else { return };
        if self.formation_delay.length_ms > 0 {
            context.nodes_up.iter().for_each(|node| bootstrap.discover(*node));
        }
        let body = encode_request(&ForwardRequest::Hello { raft: self.local_broker.raft.clone() });
        let requested: Vec<NodeId> = bootstrap.others().intersection(&context.nodes_up).copied().collect();
        for node in requested {
            context
                .outputs
                .peer
                .push(PeerOut { node, message: PeerMessage::Ask { id: 0, body: body.clone() } });
        }
        self.decide_bootstrap(context);
        self.schedule_periodic_tasks(context, POLL_INTERVAL_MS);
    }

    fn decide_bootstrap(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        let Some(bootstrap) = &self.bootstrap else { return };
        let created = match bootstrap.decide(now_ms) {
            Decision::Wait(reason) => return self.report_join_status(context, &reason, false),
            Decision::Obstructed(reason) => {
                self.forwards.set_leader_hint(None);
                return self.report_join_status(context, &reason, true);
            }
            Decision::Register { .. }
                if !self.formation_delay.has_ended_for_joining(now_ms)
                    && !bootstrap.has_tried_all_peers() =>
            {
                return self.report_join_status(context, "this node is connecting to its peers", false);
            }
            Decision::Register { through } => {
                self.forwards.set_leader_hint(Some(through));
                match self.registration.refusal.clone() {
                    Some((reason, is_error)) => self.report_join_status(context, &reason, is_error),
                    None => self.report_join_status(context, "this node is joining its cluster", false),
                }
                return self.register(context);
            }
            Decision::Form { .. }
                if !self.formation_delay.has_ended(now_ms)
                    || self.formation_delay.length_ms > 0
                        && !context.nodes_up.iter().all(|node| bootstrap.has_status_of(*node)) =>
            {
                let reason =
                    "the cluster is not formed yet: waiting for the nodes of an existing one to connect";
                return self.report_join_status(context, reason, false);
            }
            Decision::Form { peer, founders: initial_voters } => {
                tracing::info!(peer = peer.0, members = initial_voters.len(), "forming the metadata quorum");
                let replicas = MetadataReplicas { replicas: initial_voters, ..MetadataReplicas::default() };
                self.create_metadata_group(context, peer, replicas)
            }
            Decision::Join { peer, replicas } => {
                tracing::info!(peer = peer.0, "joining the metadata quorum");
                self.create_metadata_group(context, peer, replicas)
            }
        };
        match created {
            Ok(()) => self.end_bootstrap(context),
            Err(error) => context.fail(error.to_string()),
        }
    }

    fn end_bootstrap(&mut self, context: &mut ShardContext) {
        self.bootstrap = None;
        self.blocked_reason = None;
        self.leaders.schedule_full_announcement();
        self.schedule_periodic_tasks(context, 0);
    }

    /// Creates Raft group 0 with these members. The initial metadata contains only the member list.
    fn create_metadata_group(
        &mut self,
        context: &mut ShardContext,
        peer: PeerId,
        replicas: MetadataReplicas,
    ) -> Result<(), OpenError> {
        let group = RaftGroupId::METADATA;
        let voters: Vec<PeerId> = replicas.base().iter().map(|member| member.peer).collect();
        let should_campaign = voters.iter().min() == Some(&peer);
        let snapshot_data: Bytes = image::encode(&MetadataState::of_members(replicas)).into();
        let new = NewGroup {
            group,
            peer,
            voters,
            configuration_index: RaftIndex(0),
            snapshot_data: snapshot_data.clone(),
        };
        context
            .driver
            .create_group(new, &mut context.wal)
            .map_err(|error| OpenError::Group { group, why: error.to_string() })?;
        self.install_metadata_image(context, RaftIndex(0), &snapshot_data);
        if should_campaign {
            // Campaign without waiting for an election timeout. If the other nodes have not created the Raft
            // group yet, the timeout starts a later election.
            context.driver.campaign(group);
        }
        Ok(())
    }

    /// Handles a request from another node to this node's shard 0. Returns the leadership transfers that the
    /// other node asks for, if any.
    pub(crate) fn on_peer_request(
        &mut self,
        context: &mut ShardContext,
        from: NodeId,
        request_id: u64,
        body: &Bytes,
    ) -> Vec<(RaftGroupId, NodeId)> {
        match decode_request(body) {
            Ok(ForwardRequest::Hello { raft }) => {
                if let Some(raft) = raft {
                    context.record_limit_hit(
                        Limit::JoiningNodes,
                        self.builder.is_joining_node_over_limit(from).into(),
                    );
                    self.builder.set_joining_node(from, raft);
                }
                if self.state.brokers().contains_key(&from)
                    && self.leaders.record_empty_node(from, context.now.mono_ms)
                {
                    self.schedule_periodic_tasks(context, 0);
                }
                let hello = self.bootstrap_status(context);
                self.respond_to_node(context, from, request_id, &ForwardReply::Hello(hello));
            }
            Ok(ForwardRequest::LogEnd) => self.report_log_end(context, from, request_id),
            Ok(ForwardRequest::Transfer { transfers }) => return transfers,
            Ok(ForwardRequest::Request { id, timeout_ms, request }) => {
                if !self.is_active_controller() || self.has_too_many_plans() {
                    let leader = self.remote_metadata_leader(context);
                    self.respond_to_node(context, from, request_id, &ForwardReply::NotController { leader });
                } else {
                    let requester = PlanRequester::Node { node: from, request_id };
                    self.plan_request(context, requester, id, &request, timeout_ms);
                }
            }
            Err(error) => {
                tracing::warn!(node = from.0, %error, "cannot decode a controller request from another node")
            }
        }
        Vec::new()
    }

    /// Returns this node's bootstrap state.
    fn bootstrap_status(&self, context: &ShardContext) -> NodeBootstrapStatus {
        if let Some(bootstrap) = &self.bootstrap {
            return bootstrap.own_status(context.now.mono_ms);
        }
        let is_leader =
            matches!(context.driver.leadership(RaftGroupId::METADATA), Some(Leadership::Leader { .. }));
        let brokers = self.state.brokers().iter();
        let status = BootstrapStatus::Member {
            cluster_id: self.state.cluster_id().map(|id| id.to_string()),
            replicas: (**self.state.metadata_replicas()).clone(),
            leader: if is_leader { Some(context.node) } else { self.remote_metadata_leader(context) },
            addresses: brokers.filter_map(|(node, broker)| Some((*node, broker.raft.clone()?))).collect(),
        };
        NodeBootstrapStatus {
            node: context.node,
            directory: Uuid::from_bytes(context.directory_id),
            standing: status,
        }
    }

    /// Handles another node's report of its bootstrap state.
    pub(crate) fn on_bootstrap_status(
        &mut self,
        context: &mut ShardContext,
        from: NodeId,
        hello: NodeBootstrapStatus,
    ) {
        let now_ms = context.now.mono_ms;
        let Some(bootstrap) = &mut self.bootstrap else { return };
        let before = bootstrap.own_status(now_ms);
        bootstrap.on_status(from, hello, now_ms);
        let has_changes = bootstrap.own_status(now_ms) != before;
        self.decide_bootstrap(context);
        if has_changes {
            // This node's state has changed, so exchange states again soon instead of at the next regular
            // poll.
            self.schedule_periodic_tasks(context, REPOLL_DELAY_MS);
        }
    }

    /// Reports why this node cannot join its cluster: immediately in `/health`, and rate-limited in the
    /// server log.
    pub(crate) fn report_join_status(&mut self, context: &mut ShardContext, reason: &str, is_error: bool) {
        let now_ms = context.now.mono_ms;
        let is_new = self.blocked_reason.as_deref() != Some(reason);
        if is_new {
            self.blocked_reason = Some(reason.to_owned());
        }
        if self.try_acquire_join_log_permit(now_ms) {
            match is_error {
                true => tracing::error!("{reason}"),
                false => tracing::info!("{reason}"),
            }
        }
    }
}
