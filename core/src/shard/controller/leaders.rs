//! Leaders of partitions, and nodes that can be reached: told to the other nodes at once, told again every
//! few seconds, and taken from them.
//!
//! ```text
//! shards of this node ─LeaderEvent─▶ shard 0 ─▶ snapshot of this node
//!                                        └──▶ Leaders, to every other node that is up: what has just changed, once a turn;
//!                                             all that this node leads, every few seconds and when a node comes up
//! ```
//! Only the leader itself tells other nodes, so that each event has one source; what followers know serves
//! their own node. Events of topics that the metadata log has not brought yet are kept, within a bound, until
//! it does.
//!
//! Shard 0 only. Invariants: an event of an older term changes nothing; the absence of a leader is never
//! told.

use super::ControllerHost;
use std::collections::BTreeMap;

use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, RaftGroupId};
use uuid::Uuid;

use crate::metadata::snapshot::SnapshotBuilder;
use crate::metadata::state::Change;
use crate::shard::context::ShardContext;
use crate::shard::message::{LeaderEvent, PeerMessage, PeerOut};

/// How often everything that this node leads is told again.
const TELL_ALL_EVERY_MS: u64 = 3_000;
/// Events in one message: some 100 KiB.
const EVENTS_PER_MESSAGE_MAX: usize = 2_048;
/// Events kept for topics that are not known yet; told again every few seconds, so nothing is lost for good.
const PENDING_MAX: usize = 20_000;
/// A broker that cannot be reached for so long is left out of Metadata: a restart of its process takes less.
const FENCE_AFTER_MS: u64 = 3_000;

/// What is known of leaders and nodes, beside what the snapshot says.
#[derive(Debug, Default)]
pub struct KnownLeaders {
    /// What this node leads, as told last.
    led: BTreeMap<(Uuid, i32), LeaderEvent>,
    /// What is to be told with the end of the turn.
    news: Vec<LeaderEvent>,
    /// Events of partitions that are not known yet.
    pending: BTreeMap<(Uuid, i32), LeaderEvent>,
    told_all_at_ms: Option<u64>,
    /// When each node last told its leaders.
    heard: BTreeMap<NodeId, u64>,
    /// Since when brokers cannot be reached.
    down_since: BTreeMap<NodeId, u64>,
}

impl KnownLeaders {
    /// When a node that has its part in the cluster was last heard of.
    pub(crate) fn heard_at_ms(&self, node: NodeId) -> Option<u64> {
        self.heard.get(&node).copied()
    }

    /// This node has its part in the cluster now: the others are to hear of it soon.
    pub(crate) fn begin(&mut self) {
        self.told_all_at_ms = None;
    }

    /// Takes over an event, or keeps it for later.
    fn take(&mut self, event: LeaderEvent, builder: &mut SnapshotBuilder) {
        let key = (event.topic_id, event.partition);
        if builder.has_partition(&event.topic_id, event.partition) {
            builder.leader_changed(&event.topic_id, event.partition, event.term, event.leader);
            if let Some(in_sync) = &event.in_sync {
                builder.in_sync_changed(&event.topic_id, event.partition, event.term, in_sync);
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

    /// A shard of this node reports a leader. What this node itself leads is told to the other nodes.
    fn report(&mut self, event: &LeaderEvent, this_node: NodeId) {
        let key = (event.topic_id, event.partition);
        let known = self.led.get(&key);
        if event.leader != this_node {
            if known.is_some_and(|known| known.term < event.term) {
                self.led.remove(&key);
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
        self.led.insert(key, event.clone());
        self.news.push(event);
    }

    /// Partitions come and go: what was kept for those that have come is taken over.
    pub(crate) fn topics_changed(&mut self, change: &Change, builder: &mut SnapshotBuilder) {
        let all_of = |id: Uuid| (id, i32::MIN)..=(id, i32::MAX);
        match change {
            Change::TopicCreated(topic) | Change::PartitionsAdded(topic, _) => {
                let keys: Vec<(Uuid, i32)> =
                    self.pending.range(all_of(topic.id)).map(|(key, _)| *key).collect();
                for key in keys {
                    if let Some(event) = self.pending.remove(&key) {
                        self.take(event, builder);
                    }
                }
            }
            Change::TopicDeleted(topic) => {
                for kept in [&mut self.pending, &mut self.led] {
                    kept.retain(|(id, _), _| *id != topic.id);
                }
            }
            _ => {}
        }
    }
}

impl ControllerHost {
    /// The metadata group has this leader.
    pub(crate) fn metadata_leader_known(&mut self, context: &mut ShardContext, leader: NodeId) {
        self.builder.controller_changed(leader);
        self.run_tasks_within(context, 0);
    }

    /// Leaders that shards of this node report.
    pub(crate) fn leaders_reported(&mut self, context: &ShardContext, events: Vec<LeaderEvent>) {
        for event in events {
            self.leaders.report(&event, context.node);
            self.leaders.take(event, &mut self.builder);
        }
    }

    /// Another node says which partitions it leads.
    pub(crate) fn leaders_told(
        &mut self,
        context: &mut ShardContext,
        from: NodeId,
        events: Vec<LeaderEvent>,
    ) {
        let now_ms = context.now.mono_ms;
        self.leaders.heard.insert(from, now_ms);
        for event in events.into_iter().filter(|event| event.leader == from) {
            self.leaders.take(event, &mut self.builder);
        }
    }

    /// Tells the other nodes what has changed in this turn.
    pub(crate) fn tell_news(&mut self, context: &mut ShardContext) {
        if self.leaders.news.is_empty() {
            return;
        }
        let news = std::mem::take(&mut self.leaders.news);
        let nodes: Vec<NodeId> = context.nodes_up.iter().copied().collect();
        nodes.into_iter().for_each(|node| self.tell_node(context, node, &news));
    }

    fn tell_node(&mut self, context: &mut ShardContext, node: NodeId, events: &[LeaderEvent]) {
        // With nothing to tell it says that this node is alive.
        let chunks = events.chunks(EVENTS_PER_MESSAGE_MAX).chain(events.is_empty().then_some(events));
        for chunk in chunks {
            context.out.peer.push(PeerOut { node, message: PeerMessage::Leaders(chunk.to_vec()) });
        }
    }

    fn tell_all_to(&mut self, context: &mut ShardContext, nodes: &[NodeId]) {
        if self.bootstrap.is_some() {
            // A node that has no part in the cluster yet gives no sign of life as a member.
            return;
        }
        let led: Vec<LeaderEvent> = self.leaders.led.values().cloned().collect();
        nodes.iter().for_each(|node| self.tell_node(context, *node, &led));
    }

    /// A node's link has come up or gone.
    pub(crate) fn reachable_changed(
        &mut self,
        context: &mut ShardContext,
        node: NodeId,
        reachable: bool,
        refused: bool,
    ) {
        if refused {
            self.leaders.heard.remove(&node);
        }
        if !reachable {
            self.survey_lost(node);
        }
        if reachable {
            self.leaders.down_since.remove(&node);
            self.builder.broker_reachable(node, true);
            self.tell_all_to(context, &[node]);
        } else if let Some(bootstrap) = &mut self.bootstrap {
            bootstrap.lost(node);
        }
        self.run_tasks_within(context, 0);
    }

    /// Notes the number of shards of another node, for the assignment of new partitions.
    pub(crate) fn shard_count_known(&mut self, node: NodeId, count: u16) {
        self.builder.shard_count_known(node, count);
    }

    /// Tells everything again when it is time, and fences brokers that have been out of reach for too long.
    pub(crate) fn tell_again(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        let nodes: Vec<NodeId> = context.nodes_up.iter().copied().collect();
        let in_contact = self.is_in_contact(context);
        let told = &mut self.leaders.told_all_at_ms;
        let due = told.is_none_or(|at_ms| at_ms + TELL_ALL_EVERY_MS <= now_ms);
        if due {
            *told = Some(now_ms);
        }
        let brokers: Vec<NodeId> =
            self.state.brokers().keys().copied().filter(|node| *node != context.node).collect();
        self.leaders.down_since.retain(|node, _| brokers.contains(node));
        for node in brokers {
            if context.nodes_up.contains(&node) {
                self.leaders.down_since.remove(&node);
                self.builder.broker_reachable(node, true);
                continue;
            }
            let since_ms = *self.leaders.down_since.entry(node).or_insert(now_ms);
            // A node that is cut off itself knows nothing of the others: better all of them than none.
            let fenced = in_contact && since_ms + FENCE_AFTER_MS <= now_ms;
            self.builder.broker_reachable(node, !fenced);
        }
        if due {
            self.tell_all_to(context, &nodes);
        }
    }

    /// Whether this node is in contact with the quorum of the metadata group.
    fn is_in_contact(&self, context: &ShardContext) -> bool {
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
