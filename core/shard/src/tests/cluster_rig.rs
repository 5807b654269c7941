//! A test cluster of three nodes with one shard each. Messages between nodes are delivered immediately and in
//! order, unless the connection is cut or the receiver is down or paused.
//!
//! Time advances only through [`Cluster::advance`]. Nodes are identified by their ids, starting at 1.

use std::collections::{BTreeSet, VecDeque};
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use bytes::BytesMut;
use chronik_net_codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::disk::SimDisk;
use chronik_wal::disk::sim::CrashPolicy;
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId};

use super::{
    Rig, Setup, TOPIC, WALL_MS, create_topic_request_with_replicas, fetch_slice_of, offsets_in, produce_slice,
};
use crate::controller::{ControllerReply, ControllerRequest};
use crate::message::*;
use crate::{Event, Now};

/// Maximum time that [`Cluster`] waits for a condition that may need elections.
const TIMEOUT_MS: u64 = 10_000;

/// Decides whether a message from one node to another is dropped.
pub(crate) type DropFilter = Box<dyn FnMut(NodeId, NodeId, &PeerMessage) -> bool>;

/// A message in transit: sender, receiver and content.
type InTransit = (NodeId, NodeId, PeerMessage);

/// The nodes, the connections between them, and their shared clock.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Rig>,
    pub(crate) now: Now,
    down: BTreeSet<NodeId>,
    /// Nodes that are paused, as by SIGSTOP. Messages for them are queued.
    paused: BTreeSet<NodeId>,
    cut: BTreeSet<(NodeId, NodeId)>,
    messages: VecDeque<InTransit>,
    /// Messages for which this returns true are dropped.
    pub(crate) drop_filter: Option<DropFilter>,
    /// Whether messages stay in transit.
    pub(crate) holds_messages: bool,
}

impl Index<i32> for Cluster {
    type Output = Rig;

    fn index(&self, node: i32) -> &Rig {
        &self.nodes[node as usize - 1]
    }
}

impl IndexMut<i32> for Cluster {
    fn index_mut(&mut self, node: i32) -> &mut Rig {
        &mut self.nodes[node as usize - 1]
    }
}

impl Cluster {
    /// Creates three nodes and waits for an active controller.
    pub(crate) fn new() -> Self {
        Self::with_setup(&Setup::default())
    }

    /// Creates a cluster with a single-partition topic. Also returns the partition's Raft group and leader.
    pub(crate) fn with_topic() -> (Self, RaftGroupId, i32) {
        let mut cluster = Self::new();
        let group = cluster.create_topic(TOPIC, 1, &[]);
        let leader = cluster.wait_for_leader(group);
        (cluster, group, leader)
    }

    /// Like [`Cluster::new`], with this setup for each node.
    pub(crate) fn with_setup(setup: &Setup) -> Self {
        let mut cluster = Self::start(setup);
        cluster.wait_for_leader(RaftGroupId::METADATA);
        cluster
    }

    /// Like [`Cluster::with_setup`], but returns before any node has run.
    pub(crate) fn start(setup: &Setup) -> Self {
        Self::start_nodes(setup, 3)
    }

    pub(crate) fn start_nodes(setup: &Setup, node_count: i32) -> Self {
        let now = Now { mono_ms: 1_000_000, wall_ms: WALL_MS };
        let node_ids: Vec<NodeId> = (1..=node_count).map(NodeId).collect();
        let start = |node: &NodeId| {
            let setup = Setup { node: *node, initial_voters: node_ids.clone(), ..setup.clone() };
            let seed = node.0 as u64;
            Rig::start(Arc::new(SimDisk::new(seed)), setup, now, seed)
        };
        let nodes = node_ids.iter().map(start).collect();
        let mut cluster = Self {
            nodes,
            now,
            down: BTreeSet::new(),
            paused: BTreeSet::new(),
            cut: BTreeSet::new(),
            messages: VecDeque::new(),
            drop_filter: None,
            holds_messages: false,
        };
        for node in &node_ids {
            cluster.connect_node(*node);
        }
        cluster
    }

    /// Restarts a killed node with an empty disk.
    pub(crate) fn restart_wiped(&mut self, node: i32) {
        assert!(self.down.remove(&NodeId(node)), "the node must have been killed");
        let index = node as usize - 1;
        let killed = self.nodes.remove(index);
        let disk_replacements = killed.setup.disk_replacements + 1;
        let setup = Setup { starts_empty: true, disk_replacements, ..killed.setup };
        let seed = 100 * disk_replacements + node as u64;
        let wiped = Rig::start(Arc::new(SimDisk::new(seed)), setup, self.now, seed);
        self.nodes.insert(index, wiped);
        self.connect_node(NodeId(node));
    }

    fn is_running(&self, node: NodeId) -> bool {
        !self.down.contains(&node) && !self.paused.contains(&node)
    }

    /// The ids of all nodes.
    pub(crate) fn node_ids(&self) -> Vec<i32> {
        (1..=self.nodes.len() as i32).collect()
    }

    fn connect_node(&mut self, node: NodeId) {
        for other in self.node_ids().into_iter().map(NodeId) {
            if other != node && !self.down.contains(&other) {
                self[node.0].handle(Event::NodeUp(other));
                self[other.0].handle(Event::NodeUp(node));
            }
        }
    }

    // --- faults

    /// Cuts the power of a node. If `notify_peers`, the other nodes immediately see that its port refuses
    /// connections.
    pub(crate) fn kill(&mut self, node: i32, notify_peers: bool) {
        let node = NodeId(node);
        self.down.insert(node);
        self.messages.retain(|(from, to, _)| *from != node && *to != node);
        if notify_peers {
            self.notify_node_down(node, true);
        }
    }

    /// Tells the other nodes that their connections to a node are down.
    pub(crate) fn notify_node_down(&mut self, node: NodeId, is_connection_refused: bool) {
        for other in self.node_ids().into_iter().map(NodeId) {
            if other != node && !self.down.contains(&other) {
                self[other.0].handle(Event::NodeDown { node, refused: is_connection_refused });
            }
        }
    }

    /// Restarts a killed node with only the data that was synced.
    pub(crate) fn restart(&mut self, node: i32) {
        self.restart_with_policy(node, CrashPolicy::SyncedOnly);
    }

    /// Restarts a killed node as if only its process had died, so unsynced data survives.
    pub(crate) fn restart_process(&mut self, node: i32) {
        self.restart_with_policy(node, CrashPolicy::All);
    }

    fn restart_with_policy(&mut self, node: i32, crash_policy: CrashPolicy) {
        assert!(self.down.remove(&NodeId(node)), "the node must have been killed");
        let index = node as usize - 1;
        let killed = self.nodes.remove(index);
        self.nodes.insert(index, killed.crash_at(self.now, crash_policy));
        self.connect_node(NodeId(node));
    }

    /// Pauses a node.
    pub(crate) fn pause(&mut self, node: i32) {
        self.paused.insert(NodeId(node));
    }

    /// Resumes a paused node. Its queued messages are still waiting, and its clock jumps to the present.
    pub(crate) fn resume(&mut self, node: i32) {
        assert!(self.paused.remove(&NodeId(node)), "the node must have been paused");
        let now = self.now;
        self[node].now = now;
    }

    /// Silently drops all messages between two nodes.
    pub(crate) fn cut(&mut self, one: i32, other: i32) {
        self.cut.insert((NodeId(one), NodeId(other)));
        self.cut.insert((NodeId(other), NodeId(one)));
    }

    /// Silently drops all messages to and from a node.
    pub(crate) fn isolate(&mut self, node: i32) {
        self.node_ids().into_iter().filter(|other| *other != node).for_each(|other| self.cut(node, other));
    }

    /// Restores all connections.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }

    // --- time

    /// Runs one step on each running node and delivers the messages. Returns true if anything happened.
    pub(crate) fn step(&mut self) -> bool {
        let mut worked = false;
        for node in self.node_ids() {
            if self.is_running(NodeId(node)) {
                worked |= self[node].step();
                for PeerOut { node: to, message } in std::mem::take(&mut self[node].peer_outbox) {
                    self.enqueue_message(NodeId(node), to, message);
                }
            }
        }
        worked | self.deliver()
    }

    fn enqueue_message(&mut self, from: NodeId, to: NodeId, message: PeerMessage) {
        let lost = self.drop_filter.as_mut().is_some_and(|should_drop| should_drop(from, to, &message));
        if !lost && !self.cut.contains(&(from, to)) && !self.down.contains(&to) {
            self.messages.push_back((from, to, message));
        }
    }

    fn deliver(&mut self) -> bool {
        let mut delivered = false;
        for (from, to, message) in std::mem::take(&mut self.messages) {
            if self.holds_messages || self.paused.contains(&to) {
                self.messages.push_back((from, to, message));
                continue;
            }
            delivered = true;
            self[to.0].handle(Event::Peer { from, message });
        }
        delivered
    }

    /// Runs until there is no work left at the current time.
    pub(crate) fn run_until_idle(&mut self) {
        for _ in 0..100_000 {
            if !self.step() {
                return;
            }
        }
        panic!("the cluster never becomes idle");
    }

    /// Lets time pass, from one deadline to the next.
    pub(crate) fn advance(&mut self, ms: u64) {
        let end = self.now.mono_ms + ms;
        self.run_until_idle();
        while self.now.mono_ms < end {
            let running = self.nodes.iter().filter(|rig| self.is_running(rig.setup.node));
            let due = running.filter_map(|rig| rig.shard.next_deadline_ms()).min().unwrap_or(end);
            let next = due.clamp(self.now.mono_ms + 1, end);
            self.now.wall_ms += (next - self.now.mono_ms) as i64;
            self.now.mono_ms = next;
            let now = self.now;
            for node in self.node_ids() {
                if self.is_running(NodeId(node)) {
                    self[node].now = now;
                }
            }
            self.run_until_idle();
        }
    }

    /// Advances time until the condition holds.
    pub(crate) fn wait_until(&mut self, what: &str, mut condition: impl FnMut(&Self) -> bool) {
        self.run_until_idle();
        let end_ms = self.now.mono_ms + TIMEOUT_MS;
        while !condition(self) {
            assert!(self.now.mono_ms < end_ms, "timed out waiting until {what}");
            self.advance(5);
        }
    }

    // --- queries and requests

    /// Waits until a running node leads the Raft group, and returns that node.
    pub(crate) fn wait_for_leader(&mut self, group: RaftGroupId) -> i32 {
        self.wait_until("the Raft group has a leader", |cluster| cluster.current_leader(group).is_some());
        self.current_leader(group).expect("the Raft group has a leader")
    }

    /// Returns the running node that leads the Raft group in the newest term.
    pub(crate) fn current_leader(&self, group: RaftGroupId) -> Option<i32> {
        let leading = self.nodes.iter().filter(|rig| self.is_running(rig.setup.node)).filter_map(|rig| {
            match rig.shard.context.driver.leadership(group) {
                Some(Leadership::Leader { term }) => Some((term, rig.setup.node.0)),
                _ => None,
            }
        });
        leading.max().map(|(_, node)| node)
    }

    /// Returns the running nodes other than `node`.
    pub(crate) fn other_running_nodes(&self, node: i32) -> Vec<i32> {
        let node_ids = self.node_ids().into_iter();
        node_ids.filter(|other| *other != node && self.is_running(NodeId(*other))).collect()
    }

    /// Returns the partition's high watermark on a node; −1 if the node has no replica.
    pub(crate) fn high_watermark(&self, node: i32, group: RaftGroupId) -> i64 {
        self[node].shard.context.partitions.get(&group).map_or(-1, |partition| partition.high_watermark.0)
    }

    /// Returns the ISR according to the leader.
    pub(crate) fn isr(&self, leader: i32, group: RaftGroupId) -> Vec<i32> {
        let nodes = self[leader].shard.context.partitions[&group].in_sync.nodes();
        let mut nodes: Vec<i32> = nodes.iter().map(|node| node.0).collect();
        nodes.sort_unstable();
        nodes
    }

    /// Creates a topic with replicas on all nodes, and waits until its partitions have leaders.
    pub(crate) fn create_topic(
        &mut self,
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> RaftGroupId {
        self.create_topic_with_replicas(name, partitions, 3, configs)
    }

    /// Sends a request to the active controller.
    pub(crate) fn admin(&mut self, request: ControllerRequest) -> ControllerReply {
        let controller = self.wait_for_leader(RaftGroupId::METADATA);
        match self.call(controller, Request::Controller { request: Box::new(request), timeout_ms: 10_000 }) {
            Reply::Controller(reply) => *reply,
            other => panic!("expected a controller reply, got {other:?}"),
        }
    }

    /// Like [`Cluster::topic`], with `replicas` replicas per partition.
    pub(crate) fn create_topic_with_replicas(
        &mut self,
        name: &str,
        partitions: i32,
        replicas: i16,
        configs: &[(&str, &str)],
    ) -> RaftGroupId {
        let controller = self.wait_for_leader(RaftGroupId::METADATA);
        let request = create_topic_request_with_replicas(name, partitions, replicas, configs);
        let Reply::Controller(reply) = self.call(controller, request) else {
            panic!("expected a controller reply")
        };
        let ControllerReply::CreateTopics(created) = *reply else {
            panic!("expected a CreateTopics response")
        };
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        let groups: Vec<RaftGroupId> =
            (0..partitions).map(|number| self[controller].group(name, number as usize)).collect();
        for group in &groups {
            self.wait_for_leader(*group);
        }
        groups[0]
    }

    /// Sends a request to a node and waits for the reply.
    pub(crate) fn call(&mut self, node: i32, request: Request) -> Reply {
        let call = self[node].send(request);
        self.wait_for_reply(node, call)
    }

    /// Waits for the reply to an earlier request.
    pub(crate) fn wait_for_reply(&mut self, node: i32, call: Call) -> Reply {
        let responded =
            |cluster: &Self| cluster[node].replies.iter().any(|(request_call, _)| *request_call == call);
        self.wait_until("the request is answered", responded);
        self[node].take_reply(call).expect("the request is answered")
    }

    /// Produces to a node.
    pub(crate) fn produce(
        &mut self,
        node: i32,
        group: RaftGroupId,
        records: BytesMut,
        acks: Acks,
    ) -> ProduceOutcome {
        match self.call(node, Request::Produce(produce_slice(vec![(group, records)], acks))) {
            Reply::Produce(mut outcomes) => outcomes.remove(0),
            other => panic!("expected a Produce reply, got {other:?}"),
        }
    }

    /// Sends a produce request to a node. The reply comes in a later step.
    pub(crate) fn send_produce(
        &mut self,
        node: i32,
        group: RaftGroupId,
        records: BytesMut,
        acks: Acks,
    ) -> Call {
        self[node].send(Request::Produce(produce_slice(vec![(group, records)], acks)))
    }

    /// The outcome of [`Cluster::send_produce`], if there is one.
    pub(crate) fn take_produce_outcome(&mut self, node: i32, call: Call) -> Option<ProduceOutcome> {
        match self[node].take_reply(call)? {
            Reply::Produce(mut outcomes) => Some(outcomes.remove(0)),
            other => panic!("expected a Produce reply, got {other:?}"),
        }
    }

    /// Fetches from a node, without waiting for more records.
    pub(crate) fn fetch(&mut self, node: i32, group: RaftGroupId, offset: i64) -> FetchOutcome {
        match self.call(node, Request::Fetch(fetch_slice_of(&[(group, offset)], 0))) {
            Reply::Fetch(mut outcomes) => outcomes.remove(0),
            other => panic!("expected a Fetch reply, got {other:?}"),
        }
    }

    /// The offsets of all records from `from` to the high watermark, read from the leader in several fetches.
    pub(crate) fn read_all(&mut self, group: RaftGroupId, from: i64) -> Vec<i64> {
        let mut all = Vec::new();
        let mut next = from;
        loop {
            let leader = self.wait_for_leader(group);
            let outcome = self.fetch(leader, group, next);
            assert_eq!(outcome.error, ErrorCode::None);
            if KafkaOffset(next) >= outcome.high_watermark {
                return all;
            }
            let found = offsets_in(&outcome.records).into_iter().filter(|offset| *offset >= next);
            all.extend(found);
            next = all.last().expect("a fetch below the high watermark returns records") + 1;
        }
    }
}
