//! Decides whether an empty data directory may replace a node's registered one. That cannot be undone, and the registered
//! disk may only be mounted late (core/docs/safety.md, rule 8). Runs on shard 0 of the active controller.
//!
//! Invariant: the directory is replaced only if the leaders of the metadata log and of each of its partitions have a quorum
//! without it.

use bytes::Bytes;
use chronik_core_health::{Conditions, Kind};
use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::command::RequestId;
use chronik_core_metadata::membership::{ReplicaReports, ReplicaStatus, is_replaced};
use chronik_core_metadata::snapshot::PartitionView;
use chronik_core_metadata::state::Broker;
use chronik_net_codec::peer_protocol::RECOVERY_FROM;
use chronik_raft::driver::Proposal;
use chronik_wal::entry::EntryKind;
use chronik_wal::planted::InternalBug;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, RaftIndex};
use kafka_protocol::ResponseError;

use super::inspections::{InspectedRequest, Purpose};
use super::{ControllerHost, ControllerReply, ControllerRequest, PlanRequester};
use crate::context::ShardContext;

/// An empty entry of the metadata log, which shows that nodes are up. A node that has lost power seems to be up for some
/// seconds, and the leaders count on it.
#[derive(Debug)]
pub(super) struct Probe {
    index: RaftIndex,
    /// The voters and observers that seemed to be up when it was proposed.
    members: Vec<(PeerId, NodeId)>,
}

impl Probe {
    /// Returns one of those nodes that lacks the entry.
    pub(super) fn silent_node(&self, context: &ShardContext) -> Option<NodeId> {
        let members = context.driver.progress(RaftGroupId::METADATA);
        let has_entry =
            |peer| members.iter().any(|member| member.peer == peer && member.matched >= self.index);
        self.members.iter().find(|(peer, _)| !has_entry(*peer)).map(|(_, node)| *node)
    }
}

impl ControllerHost {
    /// Proposes a probe for all nodes but the one that waits. If that fails, every node seems silent.
    pub(super) fn propose_probe(&self, context: &mut ShardContext, empty_node: NodeId) -> Probe {
        let (group, live_nodes) = (RaftGroupId::METADATA, self.live_nodes(context));
        let joining = &self.state.metadata_replicas().adding;
        let mut members = context.driver.progress(group);
        members.retain(|member| member.is_voter || joining.iter().all(|one| one.peer != member.peer));
        let members = members
            .into_iter()
            .filter_map(|member| Some((member.peer, context.reachable_node(group, member.peer)?)));
        let members = members.filter(|(_, node)| *node != empty_node && live_nodes.contains(node)).collect();
        let proposed = context.driver.propose(group, Proposal { kind: EntryKind::Empty, data: Bytes::new() });
        Probe { index: proposed.map_or(RaftIndex(u64::MAX), |(index, _)| index), members }
    }

    /// Returns whether a registration would replace a data directory.
    pub(super) fn is_takeover(&self, node: NodeId, broker: &Broker) -> bool {
        let known = self
            .controller
            .as_ref()
            .and_then(|controller| controller.speculative_state().brokers().get(&node));
        known.is_some_and(|known| known.directory != broker.directory)
            && !InternalBug::EarlyTakeover.is_planted()
    }

    /// Returns the rejection if a node was removed, and the metadata quorum still needs the vote of its earlier directory.
    /// That directory would otherwise commit its own replacement when it returns.
    pub(super) fn removed_voter_error(
        &self,
        context: &ShardContext,
        node: NodeId,
        broker: &Broker,
    ) -> Option<ControllerReply> {
        let state = self.controller.as_ref()?.speculative_state();
        let replaces_voter = !state.brokers().contains_key(&node)
            && state.leaving().any(|one| one.node == node && one.directory != broker.directory);
        // Only the commit of the removal shows that this controller still has a quorum.
        if replaces_voter && self.state.brokers().contains_key(&node) {
            let reason = format!("node {node} is being removed, and can join again once that is committed");
            return Some(ControllerReply::Refused(ResponseError::RequestTimedOut, reason));
        }
        (replaces_voter && !context.has_quorum_without(RaftGroupId::METADATA, Some(node))).then(|| {
            let reason = format!(
                "node {node} was removed, but the metadata quorum has no majority without the data directory that it had \
                 before: start the other nodes, or start this node on that directory"
            );
            ControllerReply::Refused(ResponseError::BrokerNotAvailable, reason)
        })
    }

    /// Asks the leaders of the registered directory's partitions whether they need it.
    pub(super) fn begin_takeover(
        &mut self,
        context: &mut ShardContext,
        (requester, id): (PlanRequester, RequestId),
        (node, broker): (NodeId, &Broker),
        timeout_ms: u32,
    ) {
        let Some(controller) = &self.controller else { return };
        let (snapshot, live_nodes) = (self.builder.current(), self.live_nodes(context));
        let can_respond = |leader: &NodeId| {
            *leader != node
                && live_nodes.contains(leader)
                && !context.has_protocol_version_below(*leader, RECOVERY_FROM)
        };
        let leaders = controller.partitions_of_directory(node).into_iter().filter_map(|(key, group)| {
            Some((
                group,
                snapshot.partition(&key.0, key.1)?.leader.map(|leader| leader.node).filter(can_respond)?,
            ))
        });
        let (leaders, purpose) = (leaders.collect(), Purpose::Takeover(node, Box::new(broker.clone())));
        let deadline_ms = context.now.mono_ms + u64::from(timeout_ms);
        self.begin_inspection(context, InspectedRequest { requester, id, deadline_ms, purpose }, leaders);
    }

    /// Registers the new directory, or tells its node why it must wait.
    pub(super) fn decide_takeover(
        &mut self,
        context: &mut ShardContext,
        (requester, id): (PlanRequester, RequestId),
        (node, broker): (NodeId, Box<Broker>),
        (reports, silent_node): (&ReplicaReports, Option<NodeId>),
        timeout_ms: u32,
    ) {
        let Some(controller) = self.controller.as_ref() else { return };
        let (snapshot, live_nodes) = (self.builder.current(), self.live_nodes(context));
        let has_quorum_without_node = |view: &PartitionView| {
            let Some(leader) = view.leader.map(|leader| leader.node).filter(|leader| *leader != node) else {
                return false;
            };
            if context.has_protocol_version_below(leader, RECOVERY_FROM) {
                let in_sync =
                    view.in_sync.iter().filter(|other| **other != node && live_nodes.contains(other));
                return 2 * in_sync.count() > view.nodes().count();
            }
            matches!(reports.get(&(view.group, leader)), Some(ReplicaStatus::Intact(report)) if report.leads)
        };
        let held = controller.partitions_of_directory(node).into_iter().map(|(key, _)| key);
        let dependent: Vec<PartitionKey> = held
            .filter(|key| !snapshot.partition(&key.0, key.1).is_some_and(has_quorum_without_node))
            .collect();
        // This controller may not have noticed yet that it lacks a quorum. The registered directory would then commit its own
        // replacement when it returns.
        let has_metadata_quorum = context.has_quorum_without(RaftGroupId::METADATA, Some(node))
            && !context.driver.is_changing_members(RaftGroupId::METADATA);
        if let Some(silent_node) = silent_node.filter(|_| dependent.is_empty() && has_metadata_quorum) {
            let reason =
                format!("its data directory is empty, and node {silent_node} has not responded in time");
            let reply = ControllerReply::Refused(ResponseError::RequestTimedOut, reason);
            return self.reply_without_change(context, requester, reply, timeout_ms);
        }
        if dependent.is_empty() && has_metadata_quorum || !self.is_takeover(node, &broker) {
            self.waiting_directories.remove(&node);
            let request = ControllerRequest::Register(node, broker);
            return self.plan_and_submit(context, requester, id, &request, timeout_ms);
        }
        if !has_metadata_quorum {
            let reason = format!(
                "its data directory is empty, and the metadata quorum has no majority without the one that node {node} had before. If \
                 that disk is not mounted, stop this node, mount the disk and start the node again. Otherwise, start the other nodes"
            );
            let reply = ControllerReply::Refused(ResponseError::BrokerNotAvailable, reason);
            return self.reply_without_change(context, requester, reply, timeout_ms);
        }
        let reason = format!(
            "its data directory is empty, and {} partition(s) have no majority or no intact copy without the one that node {node} had \
             before; `cluster health` lists them. If that disk is not mounted, stop this node, mount the disk and start \
             the node again. If other nodes are down, start them. If the disk is permanently lost, run `chronik-server \
             cluster recover-partitions --dead-nodes {node} --dry-run`",
            dependent.len()
        );
        self.waiting_directories.insert(node, dependent);
        let reply = ControllerReply::Refused(ResponseError::BrokerNotAvailable, reason);
        self.reply_without_change(context, requester, reply, timeout_ms);
    }

    /// Reports the nodes whose empty directories wait.
    pub(crate) fn add_waiting_directories(&self, conditions: &mut Conditions) {
        for (node, dependent) in
            self.waiting_directories.iter().filter(|(node, _)| self.leaders.is_empty_node(**node))
        {
            let cause =
                format!("partitions need the disk of node {node}, which waits with an empty data directory");
            let recovered_cause = format!(
                "recovered partitions have no stable leader yet, so node {node} waits with an empty data directory"
            );
            let recovered_remedy = "check the nodes of their new replicas and the links between them; the recovery has given up \
                                    this node's old disk";
            for key in dependent {
                let Some(topic) = self.state.topic_by_id(&key.0) else { continue };
                let (kind, name) = (Kind::DirectoryWaiting, (&*topic.name, key.1));
                if self.is_given_up(*key, *node) {
                    let texts = (recovered_cause.as_str(), recovered_remedy);
                    conditions.add_partition_with_remedy(kind, node.0, texts, name);
                } else {
                    conditions.add_partition(kind, node.0, &cause, name);
                }
            }
        }
    }

    /// Returns whether a recovery has given up a node's copy of a partition. An empty directory still waits while that
    /// partition has no quorum, because a second recovery could continue from the copy.
    fn is_given_up(&self, key: PartitionKey, node: NodeId) -> bool {
        let snapshot = self.builder.current();
        snapshot.recovery(key).zip(snapshot.partition(&key.0, key.1)).is_some_and(|(recovery, view)| {
            recovery.given_up.iter().any(|one| one.node == node && !is_replaced(*one, &view.replicas))
        })
    }
}
