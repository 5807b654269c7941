//! Simulated peer connections, modelled on `chronik_net::peer`: one unidirectional connection from each shard
//! to each other node.
//!
//! A connection neither loses nor reorders messages while it is up. When it breaks, all messages in flight
//! are lost and the owning shard is notified. The notification is immediate if the other process has exited,
//! and follows a timeout if the network is partitioned or the other process is paused. While a direction is
//! cut, sent messages are queued. They are delivered if the network heals before the connection breaks.
//!
//! In disorder mode, Raft messages are also duplicated and reordered. Real connections never do this, but
//! Raft must tolerate it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_core_shard::Event;
use chronik_core_shard::message::{PeerMessage, PeerOut};
use chronik_wal::types::RaftGroupId;
use chronik_wal::types::ShardId;
use rand::Rng;

use super::setup::{node_id, node_number};
use super::world::{World, WorldEvent};

/// Duration of silence after which a peer connection counts as broken.
const IDLE_TIMEOUT_US: u64 = 600_000;

/// Maximum additional delay until the broken connection is detected.
const DETECTION_US_MAX: u64 = 150_000;

/// Maximum backoff between connection attempts.
const BACKOFF_US_MAX: u64 = 500_000;

/// Maximum time by which a leader's report of a reassignment is held up, if the plan delays those.
const REPORT_DELAY_US_MAX: u64 = 1_500_000;

fn is_reassignment_report(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Ask { body, .. } if String::from_utf8_lossy(body).contains("complete_placement"))
}

/// Identifies a peer connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerConnectionId {
    from: usize,
    shard: usize,
    to: usize,
}

#[derive(Debug, Default)]
struct PeerConnection {
    /// Counter of connects and disconnects. Messages and events from an older epoch are dropped.
    epoch: u64,
    is_up: bool,
    /// Number of times that the node at the other end had started when the connection was opened. It
    /// identifies that node's process.
    peer_start_count: u64,
    failures: u32,
    is_failure_reported: bool,
    last_arrival_us: u64,
    /// Messages queued until the network partition heals.
    queued_messages: VecDeque<PeerMessage>,
}

/// A network event.
pub enum NetEvent {
    /// A message arrives over a peer connection.
    Arrive(PeerConnectionId, u64, PeerMessage),
    /// A connection attempt.
    Connect(PeerConnectionId, u64),
    /// A check whether a peer connection has been silent for too long.
    IdleCheck(PeerConnectionId, u64),
    /// A peer connection breaks because the other process has exited.
    Break(PeerConnectionId, u64),
}

/// The network.
#[derive(Debug, Default)]
pub struct Network {
    connections: BTreeMap<PeerConnectionId, PeerConnection>,
    /// Directions that are cut, with the start time of each cut.
    cuts: BTreeMap<(usize, usize), u64>,
    /// The nodes that cannot connect to another node, although that node can connect to them.
    blocked: BTreeSet<(usize, usize)>,
    /// Paused nodes, with the start time of each pause.
    pub(crate) paused: BTreeMap<usize, u64>,
    /// Nodes whose machine is powered off. They do not respond at all, not even to refuse a connection.
    powered_off: BTreeMap<usize, ()>,
    /// Maximum message latency, in microseconds.
    pub delay_us_max: u64,
    /// Whether Raft messages may be duplicated and reordered.
    pub reorders: bool,
    /// Number of messages sent.
    pub messages_sent: u64,
    /// Number of Raft messages among those sent.
    pub raft_messages_sent: u64,
}

impl Network {
    /// Creates a low-latency network without connections.
    #[must_use]
    pub fn new(reorders: bool) -> Self {
        Self { delay_us_max: 400, reorders, ..Self::default() }
    }

    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.contains_key(&(from, to)) || self.blocked.contains(&(from, to))
    }

    /// Whether any network path from or to a node is cut.
    #[must_use]
    pub fn has_any_cut(&self, node: usize) -> bool {
        self.cuts.keys().any(|(from, to)| *from == node || *to == node)
    }

    /// Returns the time since which a cut or a pause has silenced a peer connection.
    fn silent_since(&self, connection: PeerConnectionId) -> Option<u64> {
        let PeerConnectionId { from, to, .. } = connection;
        let cuts = [self.cuts.get(&(from, to)), self.cuts.get(&(to, from))];
        let pauses = [self.paused.get(&from), self.paused.get(&to)];
        cuts.into_iter().chain(pauses).flatten().copied().min()
    }

    /// Whether any direction is cut or any node is paused.
    #[must_use]
    pub fn has_faults(&self) -> bool {
        !self.cuts.is_empty() || !self.paused.is_empty()
    }

    fn connections_of(&self, node: usize) -> Vec<PeerConnectionId> {
        self.connections
            .keys()
            .copied()
            .filter(|connection| connection.from == node || connection.to == node)
            .collect()
    }
}

impl World {
    /// Opens the peer connections of a node that has started, and breaks those that other nodes had to its
    /// previous process.
    pub(crate) fn open_peer_connections(&mut self, node: usize) {
        self.network.powered_off.remove(&node);
        for shard in 0..self.nodes[node].shards.len() {
            for to in (0..self.nodes.len()).filter(|to| *to != node) {
                let id = PeerConnectionId { from: node, shard, to };
                let connection = self.network.connections.entry(id).or_default();
                *connection = PeerConnection { epoch: connection.epoch + 1, ..PeerConnection::default() };
                let (epoch, delay_us) = (connection.epoch, self.rng.random_range(10..5_000));
                self.queue.schedule_after(delay_us, WorldEvent::Network(NetEvent::Connect(id, epoch)));
            }
        }
        self.break_connections_to(node, 1..10_000);
    }

    /// Breaks the peer connections of a node whose process has exited. If its machine went down too, the
    /// other nodes find out only through a timeout.
    pub(crate) fn close_peer_connections(&mut self, node: usize, is_power_cut: bool) {
        self.network.paused.remove(&node);
        for (id, connection) in self.network.connections.iter_mut().filter(|(id, _)| id.from == node) {
            let _ = id;
            *connection = PeerConnection { epoch: connection.epoch + 1, ..PeerConnection::default() };
        }
        if is_power_cut {
            self.network.powered_off.insert(node, ());
            self.break_connections_to(node, IDLE_TIMEOUT_US..IDLE_TIMEOUT_US + DETECTION_US_MAX);
        } else {
            self.break_connections_to(node, 1..10_000);
        }
    }

    fn break_connections_to(&mut self, node: usize, delay_range_us: std::ops::Range<u64>) {
        let up = |(id, connection): (&PeerConnectionId, &PeerConnection)| {
            (id.to == node && connection.is_up).then_some((*id, connection.epoch))
        };
        let connections: Vec<(PeerConnectionId, u64)> =
            self.network.connections.iter().filter_map(up).collect();
        for (id, epoch) in connections {
            let delay_us = self.rng.random_range(delay_range_us.clone());
            self.queue.schedule_after(delay_us, WorldEvent::Network(NetEvent::Break(id, epoch)));
        }
    }

    /// Cuts one direction.
    pub(crate) fn cut_direction(&mut self, from: usize, to: usize) {
        let now_us = self.now_us();
        self.network.cuts.entry((from, to)).or_insert(now_us);
        self.schedule_idle_checks(from, Some(to));
    }

    /// Cuts both directions, and loses the messages that are on their way.
    pub(crate) fn sever(&mut self, one: usize, other: usize) {
        self.cut_direction(one, other);
        self.cut_direction(other, one);
        for id in self.network.connections_of(one).into_iter().filter(|id| id.from == other || id.to == other)
        {
            self.break_connection(id, self.network.connections[&id].epoch, false);
        }
    }

    /// Drops the packets of all connections that one node opens to another, as a firewall does.
    pub(crate) fn block_connecting(&mut self, from: usize, to: usize) {
        self.network.blocked.insert((from, to));
        for id in self.network.connections_of(from).into_iter().filter(|id| id.to == to) {
            let delay_us = IDLE_TIMEOUT_US + self.rng.random_range(1..DETECTION_US_MAX);
            self.queue.schedule_after(
                delay_us,
                WorldEvent::Network(NetEvent::Break(id, self.network.connections[&id].epoch)),
            );
        }
    }

    /// Heals all network partitions, and delivers the messages queued on connections that are still up.
    pub(crate) fn heal_network(&mut self) {
        self.network.blocked.clear();
        let cuts = std::mem::take(&mut self.network.cuts);
        let connections: Vec<PeerConnectionId> = self.network.connections.keys().copied().collect();
        for id in connections.into_iter().filter(|id| cuts.contains_key(&(id.from, id.to))) {
            let queued_messages = self
                .network
                .connections
                .get_mut(&id)
                .map(|connection| std::mem::take(&mut connection.queued_messages));
            queued_messages.into_iter().flatten().for_each(|message| self.transmit(id, message));
        }
    }

    /// Pauses a process.
    pub(crate) fn pause(&mut self, node: usize) {
        let now_us = self.now_us();
        self.nodes[node].is_paused = true;
        self.network.paused.insert(node, now_us);
        self.schedule_idle_checks(node, None);
    }

    /// Resumes a process. Everything that arrived during the pause is waiting in its sockets.
    pub(crate) fn resume(&mut self, node: usize) {
        let Some(since_us) = self.network.paused.remove(&node) else { return };
        let now_us = self.now_us();
        self.nodes[node].is_paused = false;
        self.nodes[node].resumed_us = now_us;
        for pending in self.pending_requests.values_mut().filter(|pending| pending.node == node) {
            pending.deadline_us = pending.deadline_us.saturating_add(now_us - since_us);
        }
    }

    fn schedule_idle_checks(&mut self, node: usize, other: Option<usize>) {
        for id in self.network.connections_of(node) {
            if other.is_some_and(|other| id.from != other && id.to != other) {
                continue;
            }
            let epoch = self.network.connections[&id].epoch;
            let delay_us = IDLE_TIMEOUT_US + self.rng.random_range(1..DETECTION_US_MAX);
            self.queue.schedule_after(delay_us, WorldEvent::Network(NetEvent::IdleCheck(id, epoch)));
        }
    }

    /// Sends a message from a shard to another node.
    pub(crate) fn send_peer(&mut self, from: usize, shard: usize, out: PeerOut) {
        let to = node_number(out.node);
        let id = PeerConnectionId { from, shard, to };
        let Some(target) = self.nodes.get(to) else { return };
        let Some(connection) = self.network.connections.get(&id) else { return };
        if !connection.is_up || connection.peer_start_count != target.start_count || !target.is_up() {
            return;
        }
        self.network.messages_sent += 1;
        if self.plan.has_lasting_losses {
            let is_controller =
                self.observer.leader(RaftGroupId::METADATA).is_some_and(|leader| leader.node == from);
            let is_metadata = matches!(out.message, PeerMessage::Raft { group: RaftGroupId::METADATA, .. });
            self.count(match (is_controller, is_metadata) {
                (true, true) => "metadata log messages of the active controller",
                (true, false) => "other messages of the active controller",
                (false, _) => "messages of the other nodes",
            });
        }
        if matches!(out.message, PeerMessage::Raft { .. } | PeerMessage::Heartbeats(_)) {
            self.network.raft_messages_sent += 1;
        }
        self.transmit(id, out.message);
    }

    fn transmit(&mut self, id: PeerConnectionId, message: PeerMessage) {
        let is_cut = self.network.is_cut(id.from, id.to);
        let now_us = self.now_us();
        let wait_us = self.congestion.wait_us(id.from, id.to, now_us);
        let delay_us = wait_us + self.rng.random_range(20..self.network.delay_us_max);
        let is_raft = matches!(message, PeerMessage::Raft { .. } | PeerMessage::Heartbeats(_));
        let reorders = self.network.reorders && is_raft && !is_cut;
        let Some(connection) = self.network.connections.get_mut(&id) else { return };
        if is_cut {
            return connection.queued_messages.push_back(message);
        }
        if reorders && self.rng.random_bool(0.04) {
            let duplicate_delay_us = delay_us + self.rng.random_range(0..20_000);
            let copy = NetEvent::Arrive(id, connection.epoch, message.clone());
            self.queue.schedule_at(now_us + duplicate_delay_us, WorldEvent::Network(copy));
        }
        let mut at_us = now_us + delay_us;
        if self.plan.has_reversed_moves && is_reassignment_report(&message) {
            at_us += self.rng.random_range(0..REPORT_DELAY_US_MAX);
        } else if reorders && self.rng.random_bool(0.04) {
            at_us += self.rng.random_range(0..10_000);
        } else {
            at_us = at_us.max(connection.last_arrival_us);
            connection.last_arrival_us = at_us;
        }
        self.queue.schedule_at(at_us, WorldEvent::Network(NetEvent::Arrive(id, connection.epoch, message)));
    }

    pub(crate) fn network_step(&mut self, event: NetEvent) {
        match event {
            NetEvent::Arrive(id, epoch, message) => {
                let connection = &self.network.connections[&id];
                if connection.epoch != epoch || connection.peer_start_count != self.nodes[id.to].start_count {
                    return self.count("messages lost");
                }
                let connection_number = id.from * 64 + id.shard;
                let Self { nodes, rng, .. } = self;
                nodes[id.to].on_peer_message(connection_number, node_id(id.from), message, rng);
            }
            NetEvent::Connect(id, epoch) => self.connect_peer(id, epoch),
            NetEvent::IdleCheck(id, epoch) => {
                let since_us = self.network.silent_since(id);
                if since_us.is_some_and(|since_us| since_us + IDLE_TIMEOUT_US <= self.now_us()) {
                    self.break_connection(id, epoch, false);
                }
            }
            NetEvent::Break(id, epoch) => {
                // The node may learn only at the next connection attempt whether the other process has exited
                // or just the connection broke.
                let is_refused = !self.network.powered_off.contains_key(&id.to) && self.rng.random_bool(0.5);
                self.break_connection(id, epoch, is_refused && !self.nodes[id.to].is_up());
            }
        }
    }

    fn break_connection(&mut self, id: PeerConnectionId, epoch: u64, is_refused: bool) {
        let Some(connection) = self.network.connections.get_mut(&id) else { return };
        if connection.epoch != epoch || !connection.is_up {
            return;
        }
        *connection =
            PeerConnection { epoch: epoch + 1, is_failure_reported: is_refused, ..PeerConnection::default() };
        self.count("links broken");
        self.report_connection_event(id, Event::NodeDown { node: node_id(id.to), refused: is_refused });
        let (node, source, shard_count) =
            (node_id(id.from), ShardId(id.shard as u16), self.nodes[id.from].shards.len() as u16);
        for shard in 0..self.nodes[id.to].shards.len() {
            self.nodes[id.to].on_peer_connection_event(
                shard,
                id.from * 64 + id.shard,
                Event::IncomingDown { node, source, shard_count },
                &mut self.rng,
            );
        }
        let delay_us = self.rng.random_range(10..20_000);
        self.queue.schedule_after(delay_us, WorldEvent::Network(NetEvent::Connect(id, epoch + 1)));
    }

    fn report_connection_event(&mut self, id: PeerConnectionId, event: Event) {
        let Self { nodes, rng, .. } = self;
        nodes[id.from].on_peer_connection_event(id.shard, 4_096 + id.to * 64 + id.shard, event, rng);
    }

    fn connect_peer(&mut self, id: PeerConnectionId, epoch: u64) {
        let (from, to) = (&self.nodes[id.from], &self.nodes[id.to]);
        let Some(connection) = self.network.connections.get_mut(&id) else { return };
        if connection.epoch != epoch || connection.is_up || id.shard >= from.shards.len() {
            return;
        }
        let is_cut = self.network.blocked.contains(&(id.from, id.to))
            || self.network.cuts.contains_key(&(id.from, id.to))
            || self.network.cuts.contains_key(&(id.to, id.from));
        if from.is_paused || to.is_paused || is_cut || !to.is_up() {
            connection.failures = (connection.failures + 1).min(10);
            let backoff_us = (20_000u64 << connection.failures.min(6)).min(BACKOFF_US_MAX);
            let is_refused =
                !is_cut && !to.is_up() && !self.network.powered_off.contains_key(&id.to) && !from.is_paused;
            let should_report = is_refused && !connection.is_failure_reported;
            connection.is_failure_reported |= is_refused;
            let delay_us = self.rng.random_range(backoff_us / 2..backoff_us);
            self.queue.schedule_after(delay_us, WorldEvent::Network(NetEvent::Connect(id, epoch)));
            if should_report {
                self.report_connection_event(id, Event::NodeDown { node: node_id(id.to), refused: true });
            }
            return;
        }
        *connection = PeerConnection {
            epoch: epoch + 1,
            is_up: true,
            peer_start_count: to.start_count,
            ..PeerConnection::default()
        };
        let shards = self.nodes[id.to].shards.len() as u16;
        self.report_connection_event(id, Event::NodeShards(node_id(id.to), shards));
        self.report_connection_event(id, Event::NodeUp(node_id(id.to)));
    }
}
