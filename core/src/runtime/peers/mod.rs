//! Connects a shard to the other nodes: encodes [`PeerOut`]s as frames on peer connections ("links"), and
//! decodes incoming frames into [`Event::Peer`].
//!
//! There is one [`PeerNetwork`] per node and one [`Peers`] per shard. [`Peers`] holds an outgoing connection
//! to each other node, and the incoming connections that the acceptor assigned to this shard. Each frame
//! names its target shard. The shard that receives a frame decodes it and forwards it through the target's
//! mailbox. Each shard learns whether a node is up from its own connection to that node, and is told when a
//! connection from that node closes.
//!
//! Reading order: `peers/wire/mod.rs` (frame contents), `peers/members/mod.rs` (which nodes to connect to), this file,
//! `presence.rs` (whether a node is currently alive), `admission.rs` (whether this one was removed), `directory_check.rs`
//! (whether it may refuse others), `congestion.rs` (whether messages are late), `relay.rs` (the requests of a console).
//!
//! Invariants:
//! - Sending never waits. If a connection's send queue is full, the frame is dropped and counted, and Raft
//!   sends it again.
//! - If the target mailbox is full, an incoming frame stays on its connection, in order.
//! - A malformed frame body is harmless.

pub(crate) use members::address;
pub(crate) use presence::NodeProbe;
pub(crate) use vote_gate::Acceptances;

mod admission;
mod congestion;
mod directory_check;
mod members;
mod presence;
pub(crate) mod relay;
mod vote_gate;
mod wire;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use chronik_net::acceptor::Accepted;
use chronik_net::codec::peer_protocol::{RECOVERY_FROM, REGISTRY_FROM};
use chronik_net::peer::handshake::{
    CLIENT_METRICS_FROM, COMPACTION_FROM, GROUPS_FROM, KAFKA_4_4_FROM, MIRRORS_FROM, SECURITY_FROM,
    TIERING_FROM, TRANSACTIONS_FROM, WRITE_CACHING_FROM,
};
use chronik_net::peer::listener::MovedLink;
use chronik_net::peer::security::{LinkSecurity, LinkTls};
use chronik_net::peer::start_id::is_outdated_copy;
use chronik_net::peer::{
    ClusterId, DownReason, Frame, FrameSink, Identity, IncomingLinks, Link, LinkEvent, NotSentReason,
    PeerConfig, PeerInfo, Registry, RejectionCode,
};
use chronik_net::rt::clock;
use chronik_net::rt::mailbox::{Full, Receiver, Sender};
use chronik_net::rt::rate_limit::LogRateLimit;
use chronik_wal::types::{NodeId, PeerId, ShardId};
use uuid::Uuid;

use self::admission::{Admission, Exclusion, PeerResponse};
use self::congestion::ReportedCongestion;
use self::directory_check::DirectoryCheck;
use self::members::Addresses;
use self::vote_gate::VoteGate;
use crate::config::endpoint::Endpoint;
use crate::config::timing::RaftTiming;
use crate::metadata::command::KAFKA_4_4_USED;
use crate::metadata::snapshot::Snapshot;
use crate::runtime::pump::MailboxItem;
use crate::runtime::router::{Inbound, Router};
use crate::shard::message::{Message, PeerMessage, PeerOut};
use crate::shard::report::{IncomingReport, LinkReport};
use crate::shard::{Event, Shard};

thread_local! {
    /// Rate limit for each shard's warnings about full send queues.
    static QUEUE_FULL: LogRateLimit = LogRateLimit::default();
}

/// A notification for the main thread of a running node.
#[derive(Debug)]
pub enum Notice {
    /// The cluster id has been committed.
    Cluster(Arc<str>),
    /// Reload the certificates.
    Reload,
    /// A signal, or this node's removal from the cluster, requested shutdown.
    Stop(&'static str),
}

/// Peer connection state shared by all shards of a node.
#[derive(Debug)]
pub struct PeerNetwork {
    node: NodeId,
    /// The incarnation id with which this process registers in the cluster metadata.
    incarnation: Uuid,
    registry: Arc<Registry>,
    config: PeerConfig,
    /// The size of a send queue from which it takes no more entries.
    append_bytes_max: usize,
    /// The Raft addresses of the peers in the node file, including this node's own.
    configured_peers: BTreeMap<NodeId, Endpoint>,
    /// Whether a malformed frame has already been logged.
    is_malformed_logged: AtomicBool,
    next_congestion_log_ms: AtomicU64,
    /// The console's requests to other nodes.
    pending_relays: relay::PendingRelays,
    pub(crate) acceptances: Arc<Acceptances>,
}

impl PeerNetwork {
    /// Creates the peer network of a node that is about to start.
    #[must_use]
    pub fn new(
        incarnation: Uuid,
        own_identity: &Identity,
        configured: BTreeMap<NodeId, Endpoint>,
        snapshot: &Snapshot,
        security: LinkSecurity,
        timing: RaftTiming,
    ) -> Arc<Self> {
        // The keepalive interval is not scaled, so that a node with a shorter timeout still receives
        // keepalives in time.
        let mut config = PeerConfig::default();
        for ms in [&mut config.liveness.timeout_ms, &mut config.connect_ms, &mut config.handshake_ms] {
            *ms = timing.scaled(*ms);
        }
        let registry = Registry::with_security(
            own_identity,
            members::members(&configured, snapshot, incarnation),
            security,
        );
        registry.set_registrations(registrations(snapshot));
        Arc::new(Self {
            node: NodeId(own_identity.node),
            incarnation,
            registry,
            config,
            append_bytes_max: usize::MAX,
            configured_peers: configured,
            is_malformed_logged: AtomicBool::new(false),
            next_congestion_log_ms: AtomicU64::new(0),
            pending_relays: relay::PendingRelays::default(),
            acceptances: Arc::default(),
        })
    }

    /// Limits the bytes that each shard queues for each node, which keep their batches in memory. Call it before the
    /// network is shared.
    pub(crate) fn limit_queues(self: &mut Arc<Self>, bytes: usize) {
        Arc::get_mut(self).expect("the network is not shared yet").append_bytes_max = bytes;
    }

    /// Sets the cluster id once it is durable. Later handshakes include it.
    pub fn set_cluster(&self, id: &str) {
        match ClusterId::new(id) {
            Some(id) => self.registry.set_cluster(id),
            None => tracing::error!(
                id,
                "the cluster id cannot be used in handshakes with other nodes, because it is not valid"
            ),
        }
    }

    /// Installs this node's new certificate. New connections present it.
    pub fn set_certificate(&self, tls: LinkTls) {
        self.registry.security().replace(tls);
    }

    fn set_members(&self, snapshot: &Snapshot, check: &DirectoryCheck) {
        self.registry.set_registrations(registrations(snapshot));
        let mut members = members::members(&self.configured_peers, snapshot, self.incarnation);
        members.is_outdated |= check.is_suspended();
        self.registry.set_members(members);
    }
}

/// Returns the directory id and the incarnation id of each registered node.
fn registrations(snapshot: &Snapshot) -> impl Iterator<Item = (Uuid, Uuid)> {
    snapshot.brokers.values().map(|broker| (broker.directory, broker.incarnation))
}

/// Logs the reason and ends the process at once.
fn exit_with_error(reason: &str) -> ! {
    // Hold the lock until exit, so that no other thread logs after this line.
    let _stderr = std::io::stderr().lock();
    tracing::error!("{reason}");
    std::process::exit(1)
}

/// Counts of lost frames.
#[derive(Clone, Copy, Debug, Default)]
struct PeerStats {
    /// Frames that were not sent because the connection was down or its send queue was full.
    unsent_frames: u64,
    /// Received frames that could not be decoded.
    malformed_frames: u64,
}

/// The state of a node as last reported to this shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReportedState {
    /// The node is reachable.
    Up,
    /// The node is unreachable, or nothing has been reported yet.
    Down,
    /// The node's process is not running.
    ProcessDown,
}

struct Outgoing {
    link: Link,
    address: Arc<str>,
    congestion: Cell<ReportedCongestion>,
}

/// The peer connections of one shard.
pub struct Peers {
    /// A weak reference to `self`, for tasks that run as long as the executor does.
    weak_self: Weak<Self>,
    shard: ShardId,
    router: Rc<Router>,
    network: Option<Arc<PeerNetwork>>,
    notices: mpsc::Sender<Notice>,
    outgoing: RefCell<BTreeMap<NodeId, Outgoing>>,
    incoming: RefCell<Option<Rc<IncomingLinks<Sink>>>>,
    /// The mailboxes of all shards, used to move incoming connections between shards.
    mailboxes: RefCell<Vec<Sender<MailboxItem>>>,
    addresses: RefCell<Addresses>,
    /// The time at which an established connection last went down, by node.
    disconnected_at_ms: RefCell<BTreeMap<NodeId, u64>>,
    admission: RefCell<Admission>,
    directory_check: RefCell<DirectoryCheck>,
    vote_gate: RefCell<VoteGate>,
    /// The handshakes of the nodes that have accepted this shard's connection.
    connected: RefCell<BTreeMap<NodeId, PeerInfo>>,
    /// The metadata snapshot from which the connections and members were derived.
    applied_snapshot: RefCell<Option<Arc<Snapshot>>>,
    stats: Cell<PeerStats>,
    /// The handler of the requests of consoles.
    serve: OnceCell<relay::RelayHandler>,
    /// This thread's shard. Used only for [`Shard::record_handshake`] and [`Shard::has_known_controller`].
    own_shard: RefCell<Weak<RefCell<Shard>>>,
}

impl Peers {
    /// Starts the peer connections of the router's shard, using the nodes in the initial metadata snapshot.
    /// If `network` is `None`, no connections are ever opened.
    #[must_use]
    pub fn start(
        router: Rc<Router>,
        network: Option<Arc<PeerNetwork>>,
        notices: mpsc::Sender<Notice>,
        snapshot: &Arc<Snapshot>,
    ) -> Rc<Self> {
        let peers = Rc::new_cyclic(|weak_self| Self {
            weak_self: weak_self.clone(),
            shard: router.shard(),
            router,
            network,
            notices,
            outgoing: RefCell::default(),
            incoming: RefCell::default(),
            mailboxes: RefCell::default(),
            addresses: RefCell::default(),
            disconnected_at_ms: RefCell::default(),
            admission: RefCell::default(),
            directory_check: RefCell::default(),
            vote_gate: RefCell::default(),
            connected: RefCell::default(),
            applied_snapshot: RefCell::default(),
            stats: Cell::default(),
            serve: OnceCell::new(),
            own_shard: RefCell::default(),
        });
        if let Some(network) = &peers.network {
            let sink = Rc::new(Sink { peers: peers.weak_self.clone() });
            let incoming = IncomingLinks::new(network.registry.clone(), network.config, sink);
            *peers.incoming.borrow_mut() = Some(incoming);
        }
        peers.apply_metadata(snapshot);
        peers
    }

    /// Serves the sockets that the acceptor assigns to this shard, indefinitely.
    pub async fn serve(self: Rc<Self>, sockets: Receiver<Accepted>) {
        let incoming = self.incoming.borrow().clone();
        if let Some(incoming) = incoming {
            incoming.serve(sockets).await;
        }
    }

    /// Enables moving each incoming connection to the shard that its frames are addressed to.
    pub fn enable_connection_moves(&self, mailboxes: &[Sender<MailboxItem>]) {
        *self.mailboxes.borrow_mut() = mailboxes.to_vec();
    }

    /// Serves a connection that another shard has accepted.
    pub fn serve_moved(&self, link: MovedLink) {
        if let Some(incoming) = &*self.incoming.borrow() {
            incoming.adopt_moved(link);
        }
    }

    /// Queues the messages from a shard step. They are sent when the pump yields.
    pub fn send(&self, messages: Vec<PeerOut>) {
        let messages = self.vote_gate.borrow_mut().pass(
            messages,
            || self.is_accepted(),
            || {
                self.network
                    .as_ref()
                    .is_none_or(|all| all.acceptances.awaited_nodes(&self.router.snapshot()).is_empty())
            },
            |node| self.is_registered(node),
        );
        if messages.is_empty() {
            return;
        }
        let outgoing = self.outgoing.borrow();
        let mut unsent = 0;
        for PeerOut { node, message } in messages {
            let link = outgoing.get(&node).map(|outgoing| &outgoing.link);
            let Some((link, shard_count)) = link.and_then(|link| Some((link, link.shard_count()?))) else {
                unsent += 1;
                continue;
            };
            let raft = match &message {
                PeerMessage::Raft { group, message } => {
                    Some((*group, PeerId(message.to), message.get_msg_type()))
                }
                _ => None,
            };
            // Only batches count against the lower limit, so that heartbeats pass a large one.
            if let Some((group, to, kind)) = raft
                && matches!(&message, PeerMessage::Raft { message, .. } if !message.entries.is_empty())
                && self
                    .network
                    .as_ref()
                    .is_some_and(|network| link.queued_frames_and_bytes().1 >= network.append_bytes_max)
            {
                unsent += 1;
                self.router.push_inbound(Inbound::Event(Event::Unsent { group, to, kind }));
                continue;
            }
            wire::encode(message, shard_count, |frame| {
                let Err(rejected) = link.try_send(frame) else { return };
                unsent += 1;
                match rejected.reason {
                    NotSentReason::Invalid(error) => {
                        tracing::error!(node = node.0, %error, "dropped a message that is too large for the peer connection");
                    }
                    NotSentReason::Full if QUEUE_FULL.with(LogRateLimit::is_due) => {
                        tracing::warn!(
                            node = node.0,
                            "the send queue to a node is full; messages are dropped and sent again"
                        );
                    }
                    reason => tracing::trace!(node = node.0, %reason, "a frame is dropped"),
                }
                if let Some((group, to, kind)) = raft {
                    self.router.push_inbound(Inbound::Event(Event::Unsent { group, to, kind }));
                }
            });
        }
        self.update_stats(|stats| stats.unsent_frames += unsent);
    }

    /// Returns whether this process is registered, or is a majority together with the nodes that have accepted this shard.
    fn is_accepted(&self) -> bool {
        let Some(network) = &self.network else { return true };
        let (snapshot, connected) = (self.router.snapshot(), self.connected.borrow());
        let has_accepted =
            |node| vote_gate::has_accepted(&snapshot, node, connected.get(&node).map(|peer| peer.directory));
        let accepting_count = || snapshot.brokers.keys().filter(|node| has_accepted(**node)).count();
        // Metadata that is still being rebuilt may not list this node yet.
        snapshot.brokers.get(&network.node).is_some_and(|own| {
            // Only the voters must know of a registered start, but an older copy may not know the present ones.
            own.incarnation == network.incarnation
                || 2 * accepting_count() > snapshot.brokers.len()
                    && snapshot.is_majority_of_voters(has_accepted)
        })
    }

    /// Returns whether the connected process of a node is the registered one. An older release always counts as that,
    /// because its handshake does not say.
    fn is_registered(&self, node: NodeId) -> bool {
        let registered = self.router.snapshot().brokers.get(&node).map(|broker| broker.incarnation);
        self.connected.borrow().get(&node).is_some_and(|peer| peer.version < RECOVERY_FROM)
            || registered.zip(self.network.as_ref()).is_some_and(|(registered, network)| {
                network.registry.connected_incarnation(node.0, self.shard.0)
                    == Some(registered.as_u64_pair().1)
            })
    }

    /// Applies new metadata, in which nodes may have joined, left or changed address.
    pub fn apply_metadata(&self, snapshot: &Arc<Snapshot>) {
        let before = self.applied_snapshot.borrow().clone();
        let same_nodes = before.as_ref().is_some_and(|before| {
            Arc::ptr_eq(&before.brokers, &snapshot.brokers)
                && Arc::ptr_eq(&before.guests, &snapshot.guests)
                && Arc::ptr_eq(&before.departures, &snapshot.departures)
                && before.has_compacted == snapshot.has_compacted
                && before.has_transactions == snapshot.has_transactions
                && before.has_security == snapshot.has_security
                && before.has_groups == snapshot.has_groups
                && before.has_write_caching == snapshot.has_write_caching
                && before.tiering_level == snapshot.tiering_level
                && before.registry == snapshot.registry
                && before.has_mirrors == snapshot.has_mirrors
                && before.has_client_metrics == snapshot.has_client_metrics
                && before.kafka_4_4_level == snapshot.kafka_4_4_level
        });
        let same_cluster = before.as_ref().is_some_and(|before| before.cluster_id == snapshot.cluster_id);
        if same_nodes && same_cluster {
            return;
        }
        *self.applied_snapshot.borrow_mut() = Some(snapshot.clone());
        if self.shard == ShardId(0)
            && !same_cluster
            && let Some(id) = &snapshot.cluster_id
        {
            // The main thread outlives this shard.
            let _ = self.notices.send(Notice::Cluster(id.clone()));
        }
        let Some(network) = &self.network else { return };
        if snapshot.registry.has_been_on() {
            network.registry.raise_min_version(REGISTRY_FROM);
        } else if snapshot.has_client_metrics {
            network.registry.raise_min_version(CLIENT_METRICS_FROM);
        } else if snapshot.kafka_4_4_level >= KAFKA_4_4_USED {
            network.registry.raise_min_version(KAFKA_4_4_FROM);
        } else if snapshot.has_mirrors {
            network.registry.raise_min_version(MIRRORS_FROM);
        } else if snapshot.tiering_level > 0 {
            network.registry.raise_min_version(TIERING_FROM);
        } else if snapshot.has_write_caching {
            network.registry.raise_min_version(WRITE_CACHING_FROM);
        } else if snapshot.has_groups {
            network.registry.raise_min_version(GROUPS_FROM);
        } else if snapshot.has_security {
            network.registry.raise_min_version(SECURITY_FROM);
        } else if snapshot.has_transactions {
            network.registry.raise_min_version(TRANSACTIONS_FROM);
        } else if snapshot.has_compacted {
            network.registry.raise_min_version(COMPACTION_FROM);
        }
        if self.shard == ShardId(0) {
            self.directory_check.borrow_mut().on_metadata(snapshot);
            network.set_members(snapshot, &self.directory_check.borrow());
            self.admission.borrow_mut().on_metadata(snapshot, network.incarnation);
        }
        let own_directory = network.registry.local_handshake().directory;
        let dials_configured =
            self.addresses.borrow_mut().should_dial_configured_peers(snapshot, own_directory);
        let configured = if dials_configured { &network.configured_peers } else { &BTreeMap::new() };
        let known = members::known_addresses(network.node, configured, snapshot);
        self.addresses.borrow_mut().update_from_metadata(known);
        self.sync_outgoing_links(network);
    }

    /// Updates the outgoing connections to match the known nodes and addresses.
    fn sync_outgoing_links(&self, network: &PeerNetwork) {
        let addresses = self.addresses.borrow().all();
        let mut outgoing = self.outgoing.borrow_mut();
        outgoing.retain(|node, outgoing| {
            let is_kept = addresses.contains_key(node);
            if !is_kept {
                outgoing.link.stop();
                self.set_connected(*node, None);
            }
            is_kept
        });
        for (node, address) in &addresses {
            match outgoing.get_mut(node) {
                Some(outgoing) if outgoing.address == *address => {}
                Some(outgoing) => {
                    outgoing.link.set_address(address);
                    outgoing.address.clone_from(address);
                }
                None => {
                    let link = self.start_connection(network, *node, address);
                    if let Some(configured_endpoint) = network.configured_peers.get(node) {
                        link.set_fallback_address(&members::address(configured_endpoint));
                    }
                    outgoing.insert(
                        *node,
                        Outgoing { link, address: address.clone(), congestion: Cell::default() },
                    );
                }
            }
        }
    }

    fn set_connected(&self, node: NodeId, peer: Option<&PeerInfo>) {
        match peer {
            Some(peer) => self.connected.borrow_mut().insert(node, peer.clone()),
            None => self.connected.borrow_mut().remove(&node),
        };
        if let Some(network) = self.network.as_ref().filter(|_| self.shard == ShardId(0)) {
            network.acceptances.set(node, peer.map(|peer| peer.directory));
        }
    }

    /// Sets the shard that learns the outcome of handshakes.
    pub(crate) fn set_shard(&self, shard: &Rc<RefCell<Shard>>) {
        *self.own_shard.borrow_mut() = Rc::downgrade(shard);
    }

    /// Passes on whose data directory a connection's event has refused, if any. Runs in the connection's task.
    fn record_handshake(&self, node: NodeId, event: &LinkEvent) {
        let refusal = match event {
            LinkEvent::Down { reason: DownReason::RefusedByUs(rejection), .. } => Some((node, rejection)),
            LinkEvent::Down { reason: DownReason::RefusedByPeer(rejection), .. } => {
                Some((self.router.snapshot().node, rejection))
            }
            _ => None,
        };
        let refusal = refusal.filter(|(_, rejection)| rejection.code == RejectionCode::Directory);
        let Some(shard) = self.own_shard.borrow().upgrade() else { return };
        shard.borrow_mut().record_handshake(node, refusal.map(|(refused_node, _)| refused_node));
    }

    /// Records whether a connection's event shows that `node` runs on another directory than the registered one.
    fn record_directory(&self, node: NodeId, event: &LinkEvent) {
        let Some(snapshot) = self.applied_snapshot.borrow().clone() else { return };
        let mut check = self.directory_check.borrow_mut();
        match event {
            LinkEvent::Up(peer) => check.on_connected(&snapshot, node, peer.directory),
            LinkEvent::Down { reason: DownReason::RefusedByUs(rejection), .. }
                if rejection.code == RejectionCode::Directory && !is_outdated_copy(rejection) =>
            {
                check.on_refused(&snapshot, node);
            }
            LinkEvent::Down { .. } => check.on_absent(node),
        }
    }

    /// Suspends or resumes the check of the peers' directories. Called before each step, because no event reports the
    /// loss of the active controller.
    pub(crate) fn update_directory_check(&self, now_ms: u64) {
        let Some(network) = self.network.as_ref().filter(|_| self.shard == ShardId(0)) else { return };
        let has_known_controller =
            || self.own_shard.borrow().upgrade().is_none_or(|shard| shard.borrow().has_known_controller());
        let mut check = self.directory_check.borrow_mut();
        check.poll_unknown_nodes(now_ms, || network.registry.take_unknown_node_refusal());
        if check.update(has_known_controller)
            && let Some(snapshot) = &*self.applied_snapshot.borrow()
        {
            network.set_members(snapshot, &check);
        }
    }

    /// Records a connection's event, and acts if it shows that this node was removed from the cluster or replaced.
    fn check_admission(&self, node: NodeId, event: &LinkEvent) {
        let response = match event {
            LinkEvent::Up(_) => PeerResponse::Accepted,
            LinkEvent::Down { reason: DownReason::RefusedByPeer(rejection), .. } => match rejection.code {
                RejectionCode::Removed => PeerResponse::Removed,
                RejectionCode::Directory if is_outdated_copy(rejection) => PeerResponse::Outdated,
                RejectionCode::Directory | RejectionCode::Stranger => PeerResponse::Refused,
                _ => PeerResponse::Absent,
            },
            LinkEvent::Down { .. } => PeerResponse::Absent,
        };
        let snapshot = self.router.snapshot();
        let own_node = snapshot.node;
        match self.admission.borrow_mut().on_response(&snapshot, node, response) {
            None => {}
            Some(Exclusion::Report) => {
                self.router.send(self.shard, Message::Event(Event::Expelled { by: node }))
            }
            Some(Exclusion::Stop) => {
                tracing::warn!(
                    "node {own_node} was removed from the cluster or replaced (reported by node {node}), and stops"
                );
                // The main thread outlives this shard.
                let _ = self.notices.send(Notice::Stop("removal"));
            }
            Some(Exclusion::ExitOutdated) => exit_with_error(&format!(
                "the data directory of node {own_node} is an outdated copy: the node has since run on another copy of it. \
                 Mount its disk and start it again. If that disk is lost, move this directory aside and start the node \
                 with an empty data directory (and an empty wal_dir, if set); the other nodes then fill it"
            )),
            Some(Exclusion::Exit) => exit_with_error(&format!(
                "node {own_node} was removed from the cluster or replaced (reported by node {node}), and exits. Keep its data \
                 directory until `cluster health` prints healthy, because it may have the only copy of a partition"
            )),
        }
    }

    fn start_connection(&self, network: &PeerNetwork, node: NodeId, address: &str) -> Link {
        let (peers, reported) = (self.weak_self.clone(), Cell::new(ReportedState::Down));
        let on_event = move |event| {
            let Some(peers) = peers.upgrade() else { return };
            if matches!(event, LinkEvent::Down { .. }) {
                peers.set_connected(node, None);
                peers.forget_advertised_address(node);
                if reported.get() == ReportedState::Up {
                    peers.disconnected_at_ms.borrow_mut().insert(node, clock::monotonic_ms());
                }
            }
            if peers.shard == ShardId(0) {
                peers.record_handshake(node, &event);
                peers.record_directory(node, &event);
                peers.check_admission(node, &event);
            }
            if let LinkEvent::Up(peer) = &event {
                peers.set_connected(node, Some(peer));
                peers.router.send(peers.shard, Message::Event(Event::NodeShards(node, peer.shard_count)));
            }
            let older_version = match &event {
                LinkEvent::Up(peer) if peer.is_older() => Some(peer.version),
                _ => None,
            };
            let new_state = match event {
                LinkEvent::Up(_) => ReportedState::Up,
                LinkEvent::Down { reason: DownReason::ConnectionRefused, .. } => ReportedState::ProcessDown,
                // Once the process is known to be down, other connection failures add no information.
                LinkEvent::Down { .. } if reported.get() == ReportedState::ProcessDown => {
                    ReportedState::ProcessDown
                }
                LinkEvent::Down { .. } => ReportedState::Down,
            };
            let before = reported.replace(new_state);
            if before == new_state {
                return;
            }
            if let Some(version) = older_version {
                peers.router.send(peers.shard, Message::Event(Event::OlderNode(node, version)));
            }
            let event = match new_state {
                ReportedState::Up => Event::NodeUp(node),
                ReportedState::Down | ReportedState::ProcessDown => {
                    Event::NodeDown { node, refused: new_state == ReportedState::ProcessDown }
                }
            };
            peers.router.send(peers.shard, Message::Event(event));
        };
        let registry = network.registry.clone();
        Link::start(registry, network.config, self.shard.0, node.0, address, rand::random, on_event)
    }

    /// Called when a node has connected to this one, so it is reachable now. `address` is the address it
    /// advertised, if any.
    pub fn on_peer_connected(&self, node: NodeId, address: Option<Arc<str>>) {
        let Some(network) = &self.network else { return };
        let is_up = self.outgoing.borrow().get(&node).is_some_and(|to| to.link.shard_count().is_some());
        if is_up || node == network.node {
            return;
        }
        if let Some(address) = address {
            self.addresses.borrow_mut().record_advertised(node, address);
            self.sync_outgoing_links(network);
        }
        if let Some(outgoing) = self.outgoing.borrow().get(&node) {
            outgoing.link.skip_backoff();
        }
    }

    /// Forgets the address that a node advertised, because the node is not reachable there.
    fn forget_advertised_address(&self, node: NodeId) {
        if let Some(network) = &self.network
            && self.addresses.borrow_mut().remove_advertised(node)
        {
            self.sync_outgoing_links(network);
        }
    }

    /// Resumes paused incoming connections if the shard accepts messages again.
    pub fn resume(&self) {
        if let Some(incoming) = &*self.incoming.borrow()
            && incoming.has_paused()
            && self.router.has_capacity(self.shard)
        {
            incoming.resume();
        }
    }

    /// Returns the state of the peer connections, for the admin endpoint.
    #[must_use]
    pub fn report(&self) -> (Vec<LinkReport>, IncomingReport) {
        let outgoing = self.outgoing.borrow();
        let links = outgoing.iter().map(|(node, Outgoing { link, .. })| {
            let stats = link.stats();
            LinkReport {
                node: *node,
                is_up: link.shard_count().is_some(),
                waiting: link.queued_frames_and_bytes(),
                sent_frames: stats.sent_frames,
                dropped_frames: stats.lost_frames + stats.refused_frames,
                connections: stats.connections,
            }
        });
        let incoming = self.incoming.borrow().as_ref().map(|incoming| incoming.stats()).unwrap_or_default();
        let peer_stats = self.stats.get();
        let incoming = IncomingReport {
            frames: incoming.received_frames,
            dropped_frames: incoming.dropped_no_shard + peer_stats.malformed_frames,
            unsent_frames: peer_stats.unsent_frames,
        };
        (links.collect(), incoming)
    }

    fn update_stats(&self, change: impl FnOnce(&mut PeerStats)) {
        let mut stats = self.stats.get();
        change(&mut stats);
        self.stats.set(stats);
    }

    fn on_malformed(&self, from: &PeerInfo, kind: u8, error: wire::Malformed) {
        self.update_stats(|stats| stats.malformed_frames += 1);
        let was_logged =
            self.network.as_ref().is_none_or(|n| n.is_malformed_logged.swap(true, Ordering::Relaxed));
        if !was_logged {
            tracing::warn!(node = from.node, kind, %error, "dropped a malformed frame from another node; further ones are counted but not logged");
        }
    }
}

/// Receives the frames of incoming peer connections.
struct Sink {
    peers: Weak<Peers>,
}

impl FrameSink for Sink {
    fn pass_on(&self, link: Box<MovedLink>) -> Result<(), Box<MovedLink>> {
        let Some(peers) = self.peers.upgrade() else { return Err(link) };
        let mailboxes = peers.mailboxes.borrow();
        let target = usize::from(link.source_shard()).checked_rem(mailboxes.len());
        let Some(target) = target.filter(|target| *target != usize::from(peers.shard.0)) else {
            return Err(link);
        };
        match mailboxes[target].try_send(MailboxItem::MovedPeerConnection(link)) {
            Err(Full(MailboxItem::MovedPeerConnection(link))) => Err(link),
            _ => Ok(()),
        }
    }

    fn deliver(&self, from: &PeerInfo, frame: Frame) -> Result<(), Frame> {
        let Some(peers) = self.peers.upgrade() else { return Ok(()) };
        let kind = frame.kind;
        if relay::is_relayed(&frame) {
            if let Err(error) = peers.receive_relayed(NodeId(from.node), frame) {
                peers.on_malformed(from, kind, error);
            }
            return Ok(());
        }
        let target = ShardId(frame.target_shard);
        if !peers.router.has_capacity(target) {
            return Err(frame);
        }
        match wire::decode(frame) {
            Ok(message) => {
                let event = Event::Peer { from: NodeId(from.node), message };
                peers.router.send(target, Message::Event(event));
            }
            Err(error) => peers.on_malformed(from, kind, error),
        }
        Ok(())
    }

    fn link_down(&self, from: &PeerInfo, _reason: &DownReason) {
        let Some(peers) = self.peers.upgrade() else { return };
        let (node, source, shard_count) = (NodeId(from.node), ShardId(from.source_shard), from.shard_count);
        // With equal shard counts, only one shard has Raft groups in common with the sender.
        let has_same_shard_count = peers.router.snapshot().shard_count == shard_count;
        for shard in peers.router.shards().filter(|shard| !has_same_shard_count || *shard == source) {
            peers.router.send(shard, Message::Event(Event::IncomingDown { node, source, shard_count }));
        }
    }

    fn link_up(&self, from: &PeerInfo) {
        let Some(peers) = self.peers.upgrade() else { return };
        let node = NodeId(from.node);
        peers.on_peer_connected(node, from.address.clone());
        // Each shard has its own connection to that node.
        peers.router.broadcast_connected(node, from.address.as_ref());
    }
}
