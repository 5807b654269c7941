//! Exchanges partition leaders with the other nodes, and tracks which nodes are reachable. A node announces
//! leader changes immediately. It also announces all partitions that it leads every few seconds, and when
//! another node comes up.
//!
//! ```text
//! shards of this node ─LeaderEvent─▶ shard 0 ─▶ snapshot of this node
//!                                        └──▶ Leaders message to every other node that is up (once per step)
//! ```
//! Only the leader's node announces a partition to other nodes, so each event has one source. A follower
//! reports its leader only to its own node. Events for topics that are not in the local metadata yet are
//! kept, up to a limit, until the topic appears.
//!
//! Shard 0 only. Invariants: an event from an older term changes nothing; a leader is never forgotten, although it may
//! resign (`resignations.rs`). A node that is known not to be registered therefore gets no announcement: it may join another
//! cluster with the same partitions, whose terms are lower (core/docs/safety.md, rule 18).

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_metadata::snapshot::SnapshotBuilder;
use chronik_core_metadata::state::Change;
use chronik_net_codec::peer_protocol::RECOVERY_FROM;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, RaftGroupId, Term};
use uuid::Uuid;

use super::ControllerHost;
use super::resignations::{self, is_resignation};
use crate::context::ShardContext;
use crate::fitness::Impairment;
use crate::message::{LeaderEvent, PeerMessage, PeerOut};
use crate::replication::in_sync::is_isr_inherited;

/// Interval at which all partitions that this node leads are announced again.
const ANNOUNCE_ALL_EVERY_MS: u64 = 3_000;
/// Maximum number of events per message: about 100 KiB.
const EVENTS_PER_MESSAGE_MAX: usize = 2_048;
/// Maximum number of events kept for unknown topics. Events are repeated every few seconds, so none is lost
/// permanently.
const PENDING_MAX: usize = 20_000;
/// Time after which an unreachable broker is left out of Metadata responses. This is longer than a process
/// restart takes.
const FENCE_AFTER_MS: u64 = 3_000;

/// Leader and reachability state that is not part of the metadata snapshot.
#[derive(Debug, Default)]
pub struct KnownLeaders {
    /// The partitions that this node leads, as last announced.
    led_partitions: BTreeMap<(Uuid, i32), LeaderEvent>,
    /// This node's resignations, each until its replica has a leader.
    resignations: BTreeMap<(Uuid, i32), LeaderEvent>,
    /// Changes to announce at the end of the step.
    changes: Vec<LeaderEvent>,
    /// Events of partitions that are not known yet.
    pending: BTreeMap<(Uuid, i32), LeaderEvent>,
    announced_all_at_ms: Option<u64>,
    /// The connected nodes that have missed an announcement because they were not registered.
    skipped_nodes: BTreeSet<NodeId>,
    /// When each node last announced its leaders.
    last_announcement_ms: BTreeMap<NodeId, u64>,
    /// The time since which each unreachable broker has been down.
    down_since: BTreeMap<NodeId, u64>,
    /// The registered brokers whose processes have no metadata, each with the time at which it last asked to join.
    empty_nodes: BTreeMap<NodeId, u64>,
}

impl KnownLeaders {
    /// Records that a broker's process has no metadata. Returns whether that is news.
    pub(crate) fn record_empty_node(&mut self, node: NodeId, now_ms: u64) -> bool {
        self.empty_nodes.insert(node, now_ms).is_none()
    }

    /// Returns whether a broker's process has no metadata. It serves no client and has no replica, so it counts as down.
    pub(crate) fn is_empty_node(&self, node: NodeId) -> bool {
        self.empty_nodes.contains_key(&node)
    }

    /// Returns when a node last announced its leaders. Only cluster members send these announcements.
    pub(crate) fn received_at_ms(&self, node: NodeId) -> Option<u64> {
        self.last_announcement_ms.get(&node).copied()
    }

    /// Makes a full announcement due, because this node has just become a cluster member.
    pub(crate) fn schedule_full_announcement(&mut self) {
        self.announced_all_at_ms = None;
    }

    /// Applies an event, or keeps it until its partition is known.
    fn apply_event(&mut self, event: LeaderEvent, builder: &mut SnapshotBuilder) {
        if is_resignation(&event) {
            return resignations::apply(&event, builder);
        }
        let key = (event.topic_id, event.partition);
        if let Some(view) = builder.current().partition(&event.topic_id, event.partition) {
            // A follower may learn of a leader before that announces its ISR. The view's ISR stands in for it only if the
            // partition is new or the term inherits it, and no earlier announcement is still to come, as after a restart.
            let is_newer = view.leader.is_none_or(|known| known.epoch < event.term.leader_epoch());
            let is_isr_valid = (event.term <= Term(1) || is_isr_inherited(view, event.term))
                && self.last_announcement_ms.contains_key(&event.leader);
            let is_isr_unknown = is_newer && !is_isr_valid;
            let is_known_leader = view.leader.is_some_and(|known| known.epoch == event.term.leader_epoch());
            if is_newer || is_known_leader && event.in_sync.is_some() {
                builder.set_resigned_leader(view.group, None);
            }
            builder.leader_changed(&event.topic_id, event.partition, event.term, event.leader);
            let leader_only = [event.leader];
            if let Some(in_sync) = event.in_sync.as_deref().or(is_isr_unknown.then_some(&leader_only[..])) {
                builder.isr_changed(&event.topic_id, event.partition, event.term, in_sync);
            }
            return;
        }
        let known = self.pending.get(&key);
        if known.is_some_and(|known| known.term >= event.term && event.in_sync.is_none())
            || (known.is_none() && self.pending.len() >= PENDING_MAX)
        {
            return;
        }
        self.pending.insert(key, event);
    }

    /// Records a leader reported by a shard of this node. Partitions that this node leads are announced to
    /// the other nodes.
    fn record_local_event(&mut self, event: &LeaderEvent, this_node: NodeId) {
        let key = (event.topic_id, event.partition);
        if is_resignation(event) {
            if self.resignations.insert(key, event.clone()).as_ref() != Some(event) {
                self.changes.push(event.clone());
            }
            return;
        }
        self.resignations.remove(&key);
        let known = self.led_partitions.get(&key);
        if event.leader != this_node {
            if known.is_some_and(|known| known.term < event.term) {
                self.led_partitions.remove(&key);
            }
            return;
        }
        let mut event = event.clone();
        if let Some(known) = known {
            if known.term > event.term {
                return;
            }
            if known.term == event.term && event.in_sync.is_none() {
                event.in_sync.clone_from(&known.in_sync);
            }
        }
        self.led_partitions.insert(key, event.clone());
        self.changes.push(event);
    }

    /// Applies the kept events of newly created partitions, and drops those of deleted topics.
    pub(crate) fn topics_changed(&mut self, change: &Change, builder: &mut SnapshotBuilder) {
        let topic_range = |id: Uuid| (id, i32::MIN)..=(id, i32::MAX);
        match change {
            Change::TopicCreated(topic) | Change::PartitionsAdded(topic, _) => {
                let keys: Vec<(Uuid, i32)> =
                    self.pending.range(topic_range(topic.id)).map(|(key, _)| *key).collect();
                for key in keys {
                    if let Some(event) = self.pending.remove(&key) {
                        self.apply_event(event, builder);
                    }
                }
            }
            Change::TopicDeleted(topic) => {
                topic
                    .partitions
                    .iter()
                    .for_each(|partition| builder.set_resigned_leader(partition.group, None));
                for events in [&mut self.pending, &mut self.led_partitions, &mut self.resignations] {
                    events.retain(|(id, _), _| *id != topic.id);
                }
            }
            _ => {}
        }
    }
}

impl ControllerHost {
    /// Records the new active controller.
    pub(crate) fn on_metadata_leader(&mut self, context: &mut ShardContext, leader: NodeId) {
        self.builder.controller_changed(leader);
        self.schedule_periodic_tasks(context, 0);
    }

    /// Handles the leaders that shards of this node report.
    pub(crate) fn on_leaders_reported(&mut self, context: &ShardContext, events: Vec<LeaderEvent>) {
        for event in events {
            self.leaders.record_local_event(&event, context.node);
            self.leaders.apply_event(event, &mut self.builder);
        }
    }

    /// Handles another node's announcement of the partitions it leads.
    pub(crate) fn on_leaders_announced(
        &mut self,
        context: &mut ShardContext,
        from: NodeId,
        events: Vec<LeaderEvent>,
    ) {
        let now_ms = context.now.mono_ms;
        self.leaders.last_announcement_ms.insert(from, now_ms);
        if self.leaders.empty_nodes.remove(&from).is_some() {
            self.schedule_periodic_tasks(context, 0);
        }
        for event in events.into_iter().filter(|event| event.leader == from) {
            self.leaders.apply_event(event, &mut self.builder);
        }
    }

    /// Announces this step's leader changes to the other nodes.
    pub(crate) fn announce_changes(&mut self, context: &mut ShardContext) {
        if self.leaders.changes.is_empty() {
            return;
        }
        let changes = std::mem::take(&mut self.leaders.changes);
        let nodes: Vec<NodeId> = context.nodes_up.iter().copied().collect();
        nodes.into_iter().for_each(|node| self.announce_to(context, node, &changes));
    }

    fn announce_to(&mut self, context: &mut ShardContext, node: NodeId, events: &[LeaderEvent]) {
        if self.is_unregistered_node(context, node) {
            self.leaders.skipped_nodes.insert(node);
            return;
        }
        // An empty list is sent too, to show that this node is alive.
        let chunks = events.chunks(EVENTS_PER_MESSAGE_MAX).chain(events.is_empty().then_some(events));
        let is_older = context.has_protocol_version_below(node, RECOVERY_FROM);
        for chunk in chunks {
            let readable =
                chunk.iter().filter(|event| !(is_older && is_resignation(event))).cloned().collect();
            context.outputs.peer.push(PeerOut { node, message: PeerMessage::Leaders(readable) });
        }
    }

    /// Returns whether a node is known not to be registered. Without an active controller, a registration may have been missed.
    fn is_unregistered_node(&self, context: &ShardContext, node: NodeId) -> bool {
        !self.state.brokers().contains_key(&node)
            && (self.state.metadata_replicas().replicas.len() == 1 || self.can_reach_controller(context))
    }

    fn announce_all_to(&mut self, context: &mut ShardContext, nodes: &[NodeId]) {
        if self.bootstrap.is_some() {
            // A node that has not joined the cluster yet must not appear to be a live member.
            return;
        }
        let all = self.leaders.led_partitions.values().chain(self.leaders.resignations.values());
        let mut led: Vec<LeaderEvent> = all.cloned().collect();
        // Each resignation directly follows the announcement that it revokes, so that one step applies both.
        led.sort_by_key(|event| (event.topic_id, event.partition));
        nodes.iter().for_each(|node| self.announce_to(context, *node, &led));
    }

    /// Handles a peer connection coming up or going down.
    pub(crate) fn on_reachability_changed(
        &mut self,
        context: &mut ShardContext,
        node: NodeId,
        is_reachable: bool,
        is_process_down: bool,
    ) {
        if is_process_down {
            self.leaders.last_announcement_ms.remove(&node);
        }
        if !is_reachable {
            self.on_check_connection_lost(node);
            self.leaders.empty_nodes.remove(&node);
        }
        if is_reachable {
            self.leaders.down_since.remove(&node);
            self.builder.set_broker_reachable(node, true);
            self.announce_all_to(context, &[node]);
        } else if let Some(bootstrap) = &mut self.bootstrap {
            bootstrap.on_unreachable(node);
        }
        self.schedule_periodic_tasks(context, 0);
    }

    /// Returns a node that has fallen silent so recently that, if it is only paused, it would not notice (`metadata_guard.rs`).
    pub(super) fn recently_silent_node(&self, context: &ShardContext) -> Option<NodeId> {
        let fenced = &self.builder.current().fenced;
        let mut announcers = self.leaders.last_announcement_ms.keys().copied();
        announcers.find(|node| {
            self.state.brokers().contains_key(node)
                && !context.nodes_up.contains(node)
                && !fenced.contains(node)
        })
    }

    /// Notes the number of shards of another node, for the assignment of new partitions.
    pub(crate) fn on_shard_count(&mut self, node: NodeId, count: u16) {
        self.builder.set_shard_count(node, count);
    }

    /// Repeats the full announcement when it is due, and fences brokers that have been unreachable for too
    /// long or have fenced themselves.
    pub(crate) fn reannounce_and_fence(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        let nodes: Vec<NodeId> = context.nodes_up.iter().copied().collect();
        let can_reach_controller = self.can_reach_controller(context);
        let announced_at_ms = &mut self.leaders.announced_all_at_ms;
        let due = announced_at_ms.is_none_or(|at_ms| at_ms + ANNOUNCE_ALL_EVERY_MS <= now_ms);
        if due {
            *announced_at_ms = Some(now_ms);
        }
        let brokers: Vec<NodeId> =
            self.state.brokers().keys().copied().filter(|node| *node != context.node).collect();
        self.leaders.down_since.retain(|node, _| brokers.contains(node));
        // An older version announces nothing after it has joined, unless it leads a partition.
        self.leaders.empty_nodes.retain(|_, asked_ms| *asked_ms + ANNOUNCE_ALL_EVERY_MS > now_ms);
        // After RemoveRaftVoter, a broker gets no more metadata. It must be given neither clients nor partitions.
        let members =
            BTreeSet::from_iter(self.state.metadata_replicas().target().iter().map(|member| member.node));
        let has_left_quorum = |node: NodeId| !members.is_empty() && !members.contains(&node);
        let is_self_fenced = context.health.of(context.node).is_self_fenced
            || has_left_quorum(context.node) && self.state.brokers().contains_key(&context.node);
        self.builder.set_broker_reachable(context.node, !is_self_fenced);
        // Until the impairment is confirmed, the others may merely have yet to notice that a node has died.
        let has_partial_network =
            context.health.of(context.node).impairment == Some(Impairment::PartialNetwork);
        let mut reached_by_others = BTreeSet::new();
        for node in brokers {
            if context.nodes_up.contains(&node) && !context.health.silent_nodes.contains(&node) {
                self.leaders.down_since.remove(&node);
                let is_fenced = context.health.of(node).is_self_fenced
                    || self.leaders.is_empty_node(node)
                    || has_left_quorum(node);
                self.builder.set_broker_reachable(node, !is_fenced);
                continue;
            }
            let since_ms = *self.leaders.down_since.entry(node).or_insert(now_ms);
            // An isolated node cannot tell which brokers are up, so it lists all of them rather than none.
            let fenced = can_reach_controller && since_ms + FENCE_AFTER_MS <= now_ms || has_left_quorum(node);
            self.builder.set_broker_reachable(node, !fenced);
            if has_partial_network && context.nodes_reached_by_peers.contains(&node) && !has_left_quorum(node)
            {
                reached_by_others.insert(node);
            }
        }
        self.builder.set_reached_by_others(reached_by_others);
        let is_unreliable = |node: &NodeId| {
            context.has_disk_fault(*node)
                || context.health.of(*node).impairment == Some(Impairment::PartialNetwork)
        };
        self.builder.set_unreliable(self.state.brokers().keys().copied().filter(is_unreliable).collect());
        let mut recipients = nodes;
        recipients.retain(|node| {
            due || self.leaders.skipped_nodes.contains(node) && !self.is_unregistered_node(context, *node)
        });
        self.leaders
            .skipped_nodes
            .retain(|node| context.nodes_up.contains(node) && !recipients.contains(node));
        if !recipients.is_empty() {
            self.announce_all_to(context, &recipients);
        }
    }

    /// Returns whether this node is the active controller or can reach it.
    fn can_reach_controller(&self, context: &ShardContext) -> bool {
        let group = RaftGroupId::METADATA;
        match context.driver.leadership(group) {
            Some(Leadership::Leader { .. }) => true,
            Some(Leadership::Follower { leader, .. }) => {
                context.node_of(group, leader).is_some_and(|node| context.nodes_up.contains(&node))
            }
            Some(Leadership::Elected { .. } | Leadership::Unknown { .. }) | None => false,
        }
    }
}
