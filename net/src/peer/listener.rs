//! The listening side: binds the raft port, completes the handshake with nodes that connect, and delivers
//! their frames to the shard.
//!
//! An [`Acceptor`] distributes sockets to the shards round-robin. After its first frame, a connection moves
//! to the shard that has the same number as the sending shard. If both nodes have the same number of shards,
//! these two shards own the same Raft groups. A frame may still target any shard of the node, and the
//! [`FrameSink`] forwards it. While the sink is full, the shard stops reading from the connection, so the
//! sending node's queue fills.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;

use super::fragments::Reassembler;
use super::frame::{Frame, FrameError, KIND_FRAGMENT};
use super::handshake::{
    HandshakeMessage, KIND_HANDSHAKE_REQUEST, KIND_HANDSHAKE_RESPONSE, KIND_KEEPALIVE, KIND_PROBE,
    KIND_REJECTION, Rejection,
};
use super::link::{CLAIM_RETRY_INTERVAL, ClaimGuard};
use super::registry::{ClaimOutcome, Direction, Registry};
use super::session::{FrameReceiver, Session, to_down_reason, with_timeout};
use super::{DownReason, PeerConfig, PeerInfo};
use crate::acceptor::{Accepted, Acceptor, BindError, BoundListener, ConnectionLimits, ListenerConfig, bind};
use crate::rt::clock;
use crate::rt::event::Event;
use crate::rt::executor::{sleep, spawn, yield_now};
use crate::rt::mailbox::{Receiver, Sender};
use crate::rt::scratch::Scratch;
use crate::rt::socket::Socket;
use crate::rt::transport::{BYTES_PER_YIELD, MovedTls, Transport};

/// Maximum number of connections on the raft port, enough for sixteen nodes with 256 shards each. A
/// connection that does not complete the handshake in time is closed and frees its slot.
const CONNECTIONS_MAX: usize = 4_096;
/// Interval after which a full sink is retried, even without a call to [`IncomingLinks::resume`].
const SINK_RETRY: Duration = Duration::from_millis(10);
/// Number of consecutive frames after which a connection yields to the other tasks of its shard.
const FRAMES_PER_YIELD: usize = 256;

/// Receives the frames that arrive on a shard.
pub trait FrameSink: 'static {
    /// Accepts a frame from `from` for shard `frame.target_shard` of this node. This method is not async, so
    /// that frames stay in order.
    ///
    /// # Errors
    /// Returns the frame if the sink is full. That frame is offered again before any other frame of its
    /// connection.
    fn deliver(&self, from: &PeerInfo, frame: Frame) -> Result<(), Frame>;

    /// Sends a connection to the shard that will serve it. That shard passes the connection to
    /// [`IncomingLinks::adopt_moved`].
    ///
    /// # Errors
    /// Returns the connection if it must stay on this shard.
    fn pass_on(&self, link: Box<MovedLink>) -> Result<(), Box<MovedLink>> {
        Err(link)
    }

    /// Called when a peer connection from a node has come up.
    fn link_up(&self, from: &PeerInfo) {
        let _ = from;
    }

    /// Called when a peer connection from a node has closed.
    fn link_down(&self, from: &PeerInfo, reason: &DownReason) {
        let _ = (from, reason);
    }
}

/// An incoming connection whose handshake has been received but not yet answered. It may be sent to any
/// thread.
pub struct MovedLink {
    accepted: Accepted,
    tls_state: MovedTls,
    receiver: FrameReceiver,
    peer_handshake: HandshakeMessage,
}

impl fmt::Debug for MovedLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MovedLink(from {})", self.accepted.peer)
    }
}

impl MovedLink {
    /// The sender's shard.
    #[must_use]
    pub fn source_shard(&self) -> u16 {
        self.peer_handshake.source_shard
    }
}

/// An error starting to serve the raft port.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The port cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The acceptor thread cannot be started.
    #[error("cannot start the thread that accepts peer connections: {0}")]
    Thread(#[from] std::io::Error),
}

/// Binds the raft port and distributes its connections to the shards round-robin. Also returns the bound
/// address, including the port that the system chose.
///
/// # Errors
/// If the port cannot be bound. The error includes the fix.
pub fn listen(
    address: SocketAddr,
    shards: Vec<Sender<Accepted>>,
) -> Result<(Acceptor, SocketAddr), ListenError> {
    let listener = bind(&ListenerConfig { name: "raft".to_owned(), address })?;
    let bound_address = listener.address();
    Ok((serve_port(listener, shards, CONNECTIONS_MAX)?, bound_address))
}

/// Distributes the connections of an already bound raft port to the shards round-robin, allowing at most
/// `connections_max` at a time.
///
/// # Errors
/// If the acceptor thread cannot be started.
pub fn serve_port(
    listener: BoundListener,
    shards: Vec<Sender<Accepted>>,
    connections_max: usize,
) -> std::io::Result<Acceptor> {
    let limits = ConnectionLimits { by_open_files: connections_max, ..ConnectionLimits::default() };
    Acceptor::start(vec![listener], shards, limits)
}

/// Counters of a shard's incoming peer connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IncomingStats {
    /// Open connections, including those still in the handshake.
    pub open: usize,
    /// Frames delivered.
    pub received_frames: u64,
    /// Bytes received on connections that have ended.
    pub received_bytes: u64,
    /// Number of times a connection paused because the sink was full.
    pub paused: u64,
    /// Frames dropped because their target shard does not exist on this node.
    pub dropped_no_shard: u64,
    /// Connections refused or closed during the handshake.
    pub refused: u64,
    /// Established connections that use plaintext. Once this is zero on every node, all nodes can require
    /// TLS.
    pub plain: usize,
}

struct OpenConnection {
    stop: Rc<Event>,
    sink_has_capacity: Rc<Event>,
}

/// The incoming peer connections of a shard.
pub struct IncomingLinks<S: FrameSink> {
    registry: Arc<Registry>,
    config: PeerConfig,
    sink: Rc<S>,
    scratch: Scratch,
    open_connections: RefCell<BTreeMap<u64, OpenConnection>>,
    stats: Cell<IncomingStats>,
    /// Number of connections that are waiting for the sink.
    paused_count: Cell<usize>,
    is_stopped: Cell<bool>,
}

impl<S: FrameSink> fmt::Debug for IncomingLinks<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IncomingLinks({} open)", self.open_connections.borrow().len())
    }
}

impl<S: FrameSink> IncomingLinks<S> {
    /// Creates an empty set.
    #[must_use]
    pub fn new(registry: Arc<Registry>, config: PeerConfig, sink: Rc<S>) -> Rc<Self> {
        Rc::new(Self {
            registry,
            config,
            sink,
            scratch: Scratch::default(),
            open_connections: RefCell::default(),
            stats: Cell::default(),
            paused_count: Cell::default(),
            is_stopped: Cell::new(false),
        })
    }

    /// Adopts sockets from the acceptor. Never returns.
    pub async fn serve(self: Rc<Self>, mut inbox: Receiver<Accepted>) {
        loop {
            let accepted = inbox.recv().await;
            self.adopt(accepted);
        }
    }

    /// Serves a socket in its own task, or drops it if the set is stopped.
    pub fn adopt(self: &Rc<Self>, accepted: Accepted) {
        let links = self.clone();
        self.serve_in_task(accepted.id, move |stop, capacity| async move {
            let link = read_handshake(&links, accepted, &stop).await;
            if let Some(Err(link)) = link.map(|link| links.sink.pass_on(link)) {
                serve_link(&links, *link, &stop, &capacity).await;
            }
        });
    }

    /// Serves a connection that arrived from another shard, or drops it if the set is stopped.
    pub fn adopt_moved(self: &Rc<Self>, link: MovedLink) {
        let links = self.clone();
        let id = link.accepted.id;
        self.serve_in_task(id, move |stop, capacity| async move {
            serve_link(&links, link, &stop, &capacity).await
        });
    }

    fn serve_in_task<F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        id: u64,
        serve: impl FnOnce(Rc<Event>, Rc<Event>) -> F,
    ) {
        if self.is_stopped.get() {
            return;
        }
        let open = OpenConnection { stop: Rc::new(Event::new()), sink_has_capacity: Rc::new(Event::new()) };
        let (links, serving) = (self.clone(), serve(open.stop.clone(), open.sink_has_capacity.clone()));
        self.open_connections.borrow_mut().insert(id, open);
        spawn(async move {
            serving.await;
            links.open_connections.borrow_mut().remove(&id);
        });
    }

    /// Whether any connection waits for the sink.
    #[must_use]
    pub fn has_paused(&self) -> bool {
        self.paused_count.get() > 0
    }

    /// Resumes paused connections immediately. Call this when the sink has capacity again.
    pub fn resume(&self) {
        let capacity_events: Vec<_> =
            self.open_connections.borrow().values().map(|open| open.sink_has_capacity.clone()).collect();
        for capacity in capacity_events {
            capacity.notify();
        }
    }

    /// Closes all connections and accepts no more.
    pub fn stop(&self) {
        self.is_stopped.set(true);
        let stops: Vec<_> = self.open_connections.borrow().values().map(|open| open.stop.clone()).collect();
        for stop in stops {
            stop.notify();
        }
    }

    /// Returns the counters.
    #[must_use]
    pub fn stats(&self) -> IncomingStats {
        IncomingStats { open: self.open_connections.borrow().len(), ..self.stats.get() }
    }

    fn update_stats(&self, change: impl FnOnce(&mut IncomingStats)) {
        let mut stats = self.stats.get();
        change(&mut stats);
        self.stats.set(stats);
    }
}

async fn until_stopped<T>(stop: &Event) -> Result<T, DownReason> {
    stop.wait().await;
    Err(DownReason::Stopped)
}

/// Sets up TLS if the connection uses it, and reads the peer's handshake.
async fn read_handshake<S: FrameSink>(
    links: &IncomingLinks<S>,
    accepted: Accepted,
    stop: &Event,
) -> Option<Box<MovedLink>> {
    let Accepted { id, socket, peer, local, listener, permit } = accepted;
    let mut session = Session::new(Transport::plain(Socket::adopt(socket)), links.config);
    let mut receiver = FrameReceiver::default();
    let reading = with_timeout(links.config.handshake_ms, async {
        links.registry.security().accept(&mut session, &mut receiver, peer).await?;
        let frame = receiver.next(&session, &links.scratch).await?;
        if frame.kind != KIND_HANDSHAKE_REQUEST {
            return Err(DownReason::Protocol("the first frame is not a handshake"));
        }
        HandshakeMessage::from_frame(&frame).map_err(DownReason::RefusedByUs)
    });
    let read = or(reading, until_stopped(stop)).await;
    match read
        .and_then(|theirs| Ok((theirs, session.socket.duplicate().map_err(|error| to_down_reason(&error))?)))
    {
        Ok((theirs, socket)) => {
            let accepted = Accepted { id, socket, peer, local, listener, permit };
            Some(Box::new(MovedLink {
                accepted,
                tls_state: session.socket.take_tls_state(),
                receiver,
                peer_handshake: theirs,
            }))
        }
        Err(reason) => {
            links.update_stats(|stats| stats.refused += 1);
            reject(links, session, peer, reason);
            None
        }
    }
}

/// Runs one connection, from the handshake response until it closes.
async fn serve_link<S: FrameSink>(links: &IncomingLinks<S>, link: MovedLink, stop: &Event, capacity: &Event) {
    let MovedLink {
        accepted: Accepted { socket, peer, permit, .. },
        tls_state,
        mut receiver,
        peer_handshake: theirs,
    } = link;
    let session = Session::new(Transport::from_moved(Socket::adopt(socket), tls_state), links.config);
    let handshake =
        with_timeout(links.config.handshake_ms, exchange_handshakes(links, &session, &mut receiver, theirs));
    match or(handshake, until_stopped(stop)).await {
        Ok((from, claim_guard)) => {
            tracing::debug!(node = from.node, shard = from.source_shard, %peer, "incoming peer connection is up");
            let plaintext_count = usize::from(!session.socket.is_tls());
            links.update_stats(|stats| stats.plain += plaintext_count);
            links.sink.link_up(&from);
            let stopping = async {
                stop.wait().await;
                DownReason::Stopped
            };
            let receiving = receive(links, &from, receiver, &session, &claim_guard, capacity);
            let monitoring = or(keep_alive(&session), session.monitor_liveness(&claim_guard.claim));
            let reason = or(stopping, or(receiving, monitoring)).await;
            if let DownReason::RefusedByPeer(rejection) = &reason
                && rejection.code != super::RejectionCode::Removed
                && links.registry.should_log_rejection(
                    from.node,
                    Direction::In,
                    rejection.code,
                    clock::monotonic_ms(),
                )
            {
                tracing::error!(node = from.node, by = "the other node", reason = %rejection, "peer connection refused");
            }
            tracing::debug!(node = from.node, shard = from.source_shard, %peer, %reason, "incoming peer connection closed");
            links.sink.link_down(&from, &reason);
            links.update_stats(|stats| {
                stats.received_bytes += session.received_bytes.get();
                stats.plain -= plaintext_count;
            });
            session.socket.close_gracefully();
            // Release the claim last, so that a newer connection from the same shard starts only after the
            // sink has been notified that this one closed.
            drop(claim_guard);
        }
        Err(reason) => {
            links.update_stats(|stats| stats.refused += 1);
            reject(links, session, peer, reason);
        }
    }
    drop(permit);
}

/// Closes a connection whose handshake failed. If the peer speaks this protocol, sends it the reason.
/// Otherwise logs the reason.
fn reject<S: FrameSink>(links: &IncomingLinks<S>, session: Session, peer: SocketAddr, reason: DownReason) {
    match reason {
        DownReason::RefusedByUs(rejection) => session.reject(&rejection),
        DownReason::Frame(FrameError::Magic) => {
            // All unidentified clients share one log rate limit, under -1, which is not a valid node id.
            let rejection = super::RejectionCode::Malformed;
            if links.registry.should_log_rejection(-1, Direction::In, rejection, clock::monotonic_ms()) {
                tracing::warn!(%peer, %reason, "connection on the raft port closed");
            }
            session.socket.close_gracefully();
        }
        DownReason::Security(_) => {
            if links.registry.security().should_log_unidentified_peer() {
                tracing::warn!(%peer, %reason, "connection on the raft port closed");
            }
            session.socket.close_gracefully();
        }
        reason => {
            tracing::debug!(%peer, %reason, "connection on the raft port closed before the handshake completed");
            session.socket.close_gracefully();
        }
    }
}

/// Accepts or rejects a handshake, and responds.
async fn exchange_handshakes<S: FrameSink>(
    links: &IncomingLinks<S>,
    session: &Session,
    receiver: &mut FrameReceiver,
    theirs: HandshakeMessage,
) -> Result<(PeerInfo, ClaimGuard), DownReason> {
    let log_rejection = |rejection: Rejection| {
        if rejection.code == super::RejectionCode::Cluster {
            links.registry.record_other_cluster(theirs.node, clock::monotonic_ms());
        }
        if links.registry.should_log_rejection(
            theirs.node,
            Direction::In,
            rejection.code,
            clock::monotonic_ms(),
        ) {
            tracing::error!(node = theirs.node, by = "this node", reason = %rejection, "peer connection refused");
        }
        DownReason::RefusedByUs(rejection)
    };
    // Authenticate first, so that an unauthenticated peer learns nothing about the cluster.
    links.registry.verify_identity(&session.socket, &theirs, None).map_err(log_rejection)?;
    let version = links.registry.verify_handshake(None, &theirs).map_err(log_rejection)?;
    let claim_guard = loop {
        let timeout_ms = links.config.liveness.timeout_ms;
        let now_ms = clock::monotonic_ms();
        match links.registry.admit(Direction::In, theirs.source_shard, &theirs, now_ms, timeout_ms) {
            ClaimOutcome::Admitted(claim) => break ClaimGuard { registry: links.registry.clone(), claim },
            ClaimOutcome::Refused(rejection) => return Err(log_rejection(rejection)),
            ClaimOutcome::Wait => sleep(CLAIM_RETRY_INTERVAL).await,
        }
    };
    session.enqueue_control(links.registry.local_handshake().to_frame(KIND_HANDSHAKE_RESPONSE));
    session.flush().await.map_err(|error| to_down_reason(&error))?;
    receiver.decoder.set_version(version);
    let from = PeerInfo {
        node: theirs.node,
        directory: theirs.directory,
        shard_count: theirs.shard_count,
        cluster: theirs.cluster,
        source_shard: theirs.source_shard,
        version,
        address: theirs.address,
    };
    Ok((from, claim_guard))
}

/// Receives and delivers frames until the connection ends.
async fn receive<S: FrameSink>(
    links: &IncomingLinks<S>,
    from: &PeerInfo,
    mut receiver: FrameReceiver,
    session: &Session,
    claim_guard: &ClaimGuard,
    capacity: &Event,
) -> DownReason {
    let shard_count = links.registry.local_handshake().shard_count;
    let (mut frames, mut bytes) = (0, 0);
    let mut reassembler = Reassembler::default();
    loop {
        let mut frame = match receiver.next(session, &links.scratch).await {
            Ok(frame) => frame,
            Err(reason) => return reason,
        };
        frames += 1;
        bytes += frame.wire_bytes();
        if frames >= FRAMES_PER_YIELD || bytes >= BYTES_PER_YIELD {
            (frames, bytes) = (0, 0);
            yield_now().await;
        }
        if frame.kind == KIND_KEEPALIVE || !receiver.has_ready() {
            claim_guard.claim.on_receive(clock::monotonic_ms());
        }
        match frame.kind {
            KIND_KEEPALIVE => continue,
            KIND_PROBE => {
                session.echo_probe(frame.group);
                continue;
            }
            KIND_REJECTION => return DownReason::RefusedByPeer(Rejection::from_frame(&frame)),
            KIND_HANDSHAKE_REQUEST | KIND_HANDSHAKE_RESPONSE => {
                return DownReason::Protocol("a second handshake");
            }
            _ if frame.kind > KIND_FRAGMENT => continue,
            _ => {}
        }
        if frame.source_shard != from.source_shard {
            return DownReason::Protocol(
                "a frame's source shard differs from the shard named in the handshake",
            );
        }
        if frame.kind == KIND_FRAGMENT {
            frame = match reassembler.push(frame) {
                Ok(Some(complete_frame)) => complete_frame,
                Ok(None) => continue,
                Err(error) => return error.into(),
            };
        }
        if frame.target_shard >= shard_count {
            links.update_stats(|stats| stats.dropped_no_shard += 1);
            continue;
        }
        if let Err(reason) = deliver(links, from, frame, session, claim_guard, capacity).await {
            return reason;
        }
    }
}

/// Delivers a frame to the sink, waiting while the sink is full. Nothing is read in the meantime.
async fn deliver<S: FrameSink>(
    links: &IncomingLinks<S>,
    from: &PeerInfo,
    mut frame: Frame,
    session: &Session,
    claim_guard: &ClaimGuard,
    capacity: &Event,
) -> Result<(), DownReason> {
    loop {
        // ORDER: a superseded connection must deliver no more frames. The connection that replaces it starts
        // only after this one has closed.
        if claim_guard.claim.is_superseded() {
            return Err(DownReason::Superseded);
        }
        match links.sink.deliver(from, frame) {
            Ok(()) => break,
            Err(returned) => frame = returned,
        }
        if !session.is_paused.replace(true) {
            links.update_stats(|stats| stats.paused += 1);
        }
        let _paused = PauseGuard::enter(&links.paused_count);
        or(capacity.wait(), sleep(SINK_RETRY)).await;
    }
    links.update_stats(|stats| stats.received_frames += 1);
    if session.is_paused.get() {
        session.resume();
    }
    Ok(())
}

/// Guard that counts a connection as paused until it is dropped.
struct PauseGuard<'a>(&'a Cell<usize>);

impl<'a> PauseGuard<'a> {
    fn enter(count: &'a Cell<usize>) -> Self {
        count.set(count.get() + 1);
        Self(count)
    }
}

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

/// Sends keepalives until the socket fails.
async fn keep_alive(session: &Session) -> DownReason {
    loop {
        session.wake_sender.wait().await;
        session.enqueue_keepalive();
        if let Err(error) = session.flush().await {
            return to_down_reason(&error);
        }
    }
}
