//! The listening side: binds the raft port, greets the nodes that dial, and hands their frames to the shard.
//!
//! Sockets come from an [`Acceptor`], round-robin by shard. After its first frame a connection moves to the shard
//! with the number of the sender's, which owns the same Raft groups where both nodes have as many shards. A frame's
//! target may still be any shard of the node: the [`FrameSink`] passes it on. While the sink has
//! no room the connection is not read from, which the sending node feels as a full link.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;

use super::frame::{Frame, FrameError, KIND_PIECE};
use super::handshake::{
    Greeting, KIND_HELLO, KIND_KEEPALIVE, KIND_PROBE, KIND_REFUSAL, KIND_WELCOME, Refusal,
};
use super::link::{ADMISSION_RETRY, Held};
use super::pieces::Joiner;
use super::registry::{Admission, Direction, Registry};
use super::session::{FrameReceiver, Session, down, within};
use super::{DownReason, PeerConfig, PeerInfo};
use crate::acceptor::{Accepted, Acceptor, BindError, BoundListener, ConnectionLimits, ListenerConfig, bind};
use crate::rt::clock;
use crate::rt::event::Event;
use crate::rt::executor::{sleep, spawn, yield_now};
use crate::rt::mailbox::{Receiver, Sender};
use crate::rt::scratch::Scratch;
use crate::rt::socket::Socket;
use crate::rt::transport::{BYTES_PER_TURN, TlsParcel, Transport};

/// Connections on the raft port: sixteen nodes of 256 shards. A connection that does not greet in time gives
/// its place back.
const CONNECTIONS_MAX: usize = 4_096;
/// A sink without room is asked again after this, even without a call of [`IncomingLinks::resume`].
const SINK_RETRY: Duration = Duration::from_millis(10);
/// Frames in a row after which a connection lets the rest of its shard go first.
const FRAMES_PER_TURN: usize = 256;

/// Takes the frames that arrive on a shard.
pub trait FrameSink: 'static {
    /// Takes a frame of `from`, for shard `frame.target_shard` of this node. Not async, so that order is
    /// kept.
    ///
    /// # Errors
    /// The frame, when there is no room: it is offered again, before any other of its connection.
    fn deliver(&self, from: &PeerInfo, frame: Frame) -> Result<(), Frame>;

    /// Sends a connection to the shard that is to serve it, where [`IncomingLinks::take_in`] gets it.
    ///
    /// # Errors
    /// The connection, when it is to stay here.
    fn pass_on(&self, link: Box<MovedLink>) -> Result<(), Box<MovedLink>> {
        Err(link)
    }

    /// A node's link has come up.
    fn link_up(&self, from: &PeerInfo) {
        let _ = from;
    }

    /// A node's link has ended.
    fn link_down(&self, from: &PeerInfo, reason: &DownReason) {
        let _ = (from, reason);
    }
}

/// A connection of another node that has sent its handshake and got no response yet. It may go to any thread.
pub struct MovedLink {
    accepted: Accepted,
    security: TlsParcel,
    receiver: FrameReceiver,
    theirs: Greeting,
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
        self.theirs.source_shard
    }
}

/// Why the raft port is not served.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The port cannot be had.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The accepting thread cannot be had.
    #[error("cannot start the thread that accepts links: {0}")]
    Thread(#[from] std::io::Error),
}

/// Binds the raft port and hands its connections to the shards in turn. The address with the port that the
/// system chose.
///
/// # Errors
/// When the port cannot be had, with the remedy.
pub fn listen(
    address: SocketAddr,
    shards: Vec<Sender<Accepted>>,
) -> Result<(Acceptor, SocketAddr), ListenError> {
    let listener = bind(&ListenerConfig { name: "raft".to_owned(), address })?;
    let bound = listener.address();
    Ok((serve_port(listener, shards, CONNECTIONS_MAX)?, bound))
}

/// Hands the connections of a raft port that is bound to the shards in turn, so many at once.
///
/// # Errors
/// When the accepting thread cannot be had.
pub fn serve_port(
    listener: BoundListener,
    shards: Vec<Sender<Accepted>>,
    connections_max: usize,
) -> std::io::Result<Acceptor> {
    let limits = ConnectionLimits { by_open_files: connections_max, ..ConnectionLimits::default() };
    Acceptor::start(vec![listener], shards, limits)
}

/// Counters of a shard's incoming links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IncomingStats {
    /// Connections open now, greeted or not.
    pub open: usize,
    /// Frames delivered.
    pub received_frames: u64,
    /// Bytes received on connections that have ended.
    pub received_bytes: u64,
    /// How often a sink had no room.
    pub paused: u64,
    /// Frames dropped because they name a shard that this node has not.
    pub dropped_no_shard: u64,
    /// Connections refused or closed in the greeting.
    pub refused: u64,
    /// Links that are up and speak plain text. When no node has any, all may require TLS.
    pub plain: usize,
}

struct Open {
    stop: Rc<Event>,
    room: Rc<Event>,
}

/// The incoming links of a shard.
pub struct IncomingLinks<S: FrameSink> {
    registry: Arc<Registry>,
    config: PeerConfig,
    sink: Rc<S>,
    scratch: Scratch,
    open: RefCell<BTreeMap<u64, Open>>,
    stats: Cell<IncomingStats>,
    /// Connections that wait for the sink.
    paused: Cell<usize>,
    stopped: Cell<bool>,
}

impl<S: FrameSink> fmt::Debug for IncomingLinks<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IncomingLinks({} open)", self.open.borrow().len())
    }
}

impl<S: FrameSink> IncomingLinks<S> {
    /// No links yet.
    #[must_use]
    pub fn new(registry: Arc<Registry>, config: PeerConfig, sink: Rc<S>) -> Rc<Self> {
        Rc::new(Self {
            registry,
            config,
            sink,
            scratch: Scratch::default(),
            open: RefCell::default(),
            stats: Cell::default(),
            paused: Cell::default(),
            stopped: Cell::new(false),
        })
    }

    /// Adopts sockets from the acceptor, for ever.
    pub async fn serve(self: Rc<Self>, mut inbox: Receiver<Accepted>) {
        loop {
            let accepted = inbox.recv().await;
            self.adopt(accepted);
        }
    }

    /// Takes a socket in and serves it in a task of its own. Drops it when stopped.
    pub fn adopt(self: &Rc<Self>, accepted: Accepted) {
        let links = self.clone();
        self.serve_in_task(accepted.id, move |stop, room| async move {
            let link = read_handshake(&links, accepted, &stop).await;
            if let Some(Err(link)) = link.map(|link| links.sink.pass_on(link)) {
                serve_link(&links, *link, &stop, &room).await;
            }
        });
    }

    /// Serves a connection that comes from another shard. Drops it when stopped.
    pub fn take_in(self: &Rc<Self>, link: MovedLink) {
        let links = self.clone();
        let id = link.accepted.id;
        self.serve_in_task(id, move |stop, room| async move { serve_link(&links, link, &stop, &room).await });
    }

    fn serve_in_task<F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        id: u64,
        serve: impl FnOnce(Rc<Event>, Rc<Event>) -> F,
    ) {
        if self.stopped.get() {
            return;
        }
        let open = Open { stop: Rc::new(Event::new()), room: Rc::new(Event::new()) };
        let (links, serving) = (self.clone(), serve(open.stop.clone(), open.room.clone()));
        self.open.borrow_mut().insert(id, open);
        spawn(async move {
            serving.await;
            links.open.borrow_mut().remove(&id);
        });
    }

    /// Whether any connection waits for the sink.
    #[must_use]
    pub fn has_paused(&self) -> bool {
        self.paused.get() > 0
    }

    /// The sink has room again: paused connections go on at once.
    pub fn resume(&self) {
        let rooms: Vec<_> = self.open.borrow().values().map(|open| open.room.clone()).collect();
        for room in rooms {
            room.notify();
        }
    }

    /// Closes all connections and takes no more.
    pub fn stop(&self) {
        self.stopped.set(true);
        let stops: Vec<_> = self.open.borrow().values().map(|open| open.stop.clone()).collect();
        for stop in stops {
            stop.notify();
        }
    }

    /// Counters.
    #[must_use]
    pub fn stats(&self) -> IncomingStats {
        IncomingStats { open: self.open.borrow().len(), ..self.stats.get() }
    }

    fn count(&self, change: impl FnOnce(&mut IncomingStats)) {
        let mut stats = self.stats.get();
        change(&mut stats);
        self.stats.set(stats);
    }
}

async fn until_stopped<T>(stop: &Event) -> Result<T, DownReason> {
    stop.wait().await;
    Err(DownReason::Stopped)
}

/// Secures a connection and reads its handshake.
async fn read_handshake<S: FrameSink>(
    links: &IncomingLinks<S>,
    accepted: Accepted,
    stop: &Event,
) -> Option<Box<MovedLink>> {
    let Accepted { id, socket, peer, local, listener, permit } = accepted;
    let mut session = Session::new(Transport::plain(Socket::adopt(socket)), links.config);
    let mut receiver = FrameReceiver::default();
    let reading = within(links.config.handshake_ms, async {
        links.registry.security().accept(&mut session, &mut receiver, peer).await?;
        let frame = receiver.next(&session, &links.scratch).await?;
        if frame.kind != KIND_HELLO {
            return Err(DownReason::Protocol("the first frame is no greeting"));
        }
        Greeting::from_frame(&frame).map_err(DownReason::RefusedByUs)
    });
    let read = or(reading, until_stopped(stop)).await;
    match read.and_then(|theirs| Ok((theirs, session.socket.duplicate().map_err(|error| down(&error))?))) {
        Ok((theirs, socket)) => {
            let accepted = Accepted { id, socket, peer, local, listener, permit };
            Some(Box::new(MovedLink { accepted, security: session.socket.take_security(), receiver, theirs }))
        }
        Err(reason) => {
            links.count(|stats| stats.refused += 1);
            turn_away(links, session, peer, reason);
            None
        }
    }
}

/// One connection, from the response to its handshake to its end.
async fn serve_link<S: FrameSink>(links: &IncomingLinks<S>, link: MovedLink, stop: &Event, room: &Event) {
    let MovedLink { accepted: Accepted { socket, peer, permit, .. }, security, mut receiver, theirs } = link;
    let session = Session::new(Transport::resume(Socket::adopt(socket), security), links.config);
    let greeting = within(links.config.handshake_ms, greet(links, &session, &mut receiver, theirs));
    match or(greeting, until_stopped(stop)).await {
        Ok((from, held)) => {
            tracing::debug!(node = from.node, shard = from.source_shard, %peer, "incoming link is up");
            let is_plain = usize::from(!session.socket.is_secured());
            links.count(|stats| stats.plain += is_plain);
            links.sink.link_up(&from);
            let stopping = async {
                stop.wait().await;
                DownReason::Stopped
            };
            let receiving = receive(links, &from, receiver, &session, &held, room);
            let watching = or(keep_alive(&session), session.watch(&held.claim));
            let reason = or(stopping, or(receiving, watching)).await;
            if let DownReason::RefusedByPeer(refusal) = &reason
                && refusal.code != super::RefusalCode::Removed
                && links.registry.is_news(from.node, Direction::In, refusal.code, clock::monotonic_ms())
            {
                tracing::error!(node = from.node, by = "the other node", reason = %refusal, "link between nodes refused");
            }
            tracing::debug!(node = from.node, shard = from.source_shard, %peer, %reason, "incoming link has ended");
            links.sink.link_down(&from, &reason);
            links.count(|stats| {
                stats.received_bytes += session.received_bytes.get();
                stats.plain -= is_plain;
            });
            session.socket.finish();
            // The place is given back last: a newer connection of this link starts after the sink has heard
            // the end of this one.
            drop(held);
        }
        Err(reason) => {
            links.count(|stats| stats.refused += 1);
            turn_away(links, session, peer, reason);
        }
    }
    drop(permit);
}

/// Says why there will be no link, to the other side where it would understand, and to the log.
fn turn_away<S: FrameSink>(links: &IncomingLinks<S>, session: Session, peer: SocketAddr, reason: DownReason) {
    match reason {
        DownReason::RefusedByUs(refusal) => session.refuse(&refusal),
        DownReason::Frame(FrameError::Magic) => {
            // The same for every stranger: -1 is no node's id.
            let refusal = super::RefusalCode::Malformed;
            if links.registry.is_news(-1, Direction::In, refusal, clock::monotonic_ms()) {
                tracing::warn!(%peer, %reason, "connection on the raft port closed");
            }
            session.socket.finish();
        }
        DownReason::Security(_) => {
            if links.registry.security().tells_of_strangers() {
                tracing::warn!(%peer, %reason, "connection on the raft port closed");
            }
            session.socket.finish();
        }
        reason => {
            tracing::debug!(%peer, %reason, "connection on the raft port closed before it was greeted");
            session.socket.finish();
        }
    }
}

/// Accepts or rejects a handshake, and responds.
async fn greet<S: FrameSink>(
    links: &IncomingLinks<S>,
    session: &Session,
    receiver: &mut FrameReceiver,
    theirs: Greeting,
) -> Result<(PeerInfo, Held), DownReason> {
    let refused = |refusal: Refusal| {
        if links.registry.is_news(theirs.node, Direction::In, refusal.code, clock::monotonic_ms()) {
            tracing::error!(node = theirs.node, by = "this node", reason = %refusal, "link between nodes refused");
        }
        DownReason::RefusedByUs(refusal)
    };
    // First, so that nobody else is told about the cluster.
    links.registry.recognise(&session.socket, &theirs, None).map_err(refused)?;
    let version = links.registry.judge(None, &theirs).map_err(refused)?;
    let held = loop {
        let timeout_ms = links.config.liveness.timeout_ms;
        let now_ms = clock::monotonic_ms();
        match links.registry.admit(Direction::In, theirs.source_shard, &theirs, now_ms, timeout_ms) {
            Admission::Admitted(claim) => break Held { registry: links.registry.clone(), claim },
            Admission::Refused(refusal) => return Err(refused(refusal)),
            Admission::Wait => sleep(ADMISSION_RETRY).await,
        }
    };
    session.enqueue_control(links.registry.greeting().to_frame(KIND_WELCOME));
    session.flush().await.map_err(|error| down(&error))?;
    receiver.decoder.agree(version);
    let from = PeerInfo {
        node: theirs.node,
        directory: theirs.directory,
        shard_count: theirs.shard_count,
        cluster: theirs.cluster,
        source_shard: theirs.source_shard,
        version,
        address: theirs.address,
    };
    Ok((from, held))
}

/// Receives and delivers frames until the connection ends.
async fn receive<S: FrameSink>(
    links: &IncomingLinks<S>,
    from: &PeerInfo,
    mut receiver: FrameReceiver,
    session: &Session,
    held: &Held,
    room: &Event,
) -> DownReason {
    let shard_count = links.registry.greeting().shard_count;
    let (mut frames, mut bytes) = (0, 0);
    let mut joiner = Joiner::default();
    loop {
        let mut frame = match receiver.next(session, &links.scratch).await {
            Ok(frame) => frame,
            Err(reason) => return reason,
        };
        frames += 1;
        bytes += frame.wire_bytes();
        if frames >= FRAMES_PER_TURN || bytes >= BYTES_PER_TURN {
            (frames, bytes) = (0, 0);
            yield_now().await;
        }
        if frame.kind == KIND_KEEPALIVE || !receiver.has_ready() {
            held.claim.heard(clock::monotonic_ms());
        }
        match frame.kind {
            KIND_KEEPALIVE => continue,
            KIND_PROBE => {
                session.answer_probe(frame.group);
                continue;
            }
            KIND_REFUSAL => return DownReason::RefusedByPeer(Refusal::from_frame(&frame)),
            KIND_HELLO | KIND_WELCOME => return DownReason::Protocol("a second greeting"),
            _ if frame.kind > KIND_PIECE => continue,
            _ => {}
        }
        if frame.source_shard != from.source_shard {
            return DownReason::Protocol("a frame of another shard's link");
        }
        if frame.kind == KIND_PIECE {
            frame = match joiner.take(frame) {
                Ok(Some(whole)) => whole,
                Ok(None) => continue,
                Err(error) => return error.into(),
            };
        }
        if frame.target_shard >= shard_count {
            links.count(|stats| stats.dropped_no_shard += 1);
            continue;
        }
        if let Err(reason) = deliver(links, from, frame, session, held, room).await {
            return reason;
        }
    }
}

/// Gives a frame to the sink, waiting for room; nothing is read meanwhile.
async fn deliver<S: FrameSink>(
    links: &IncomingLinks<S>,
    from: &PeerInfo,
    mut frame: Frame,
    session: &Session,
    held: &Held,
    room: &Event,
) -> Result<(), DownReason> {
    loop {
        // ORDER: a connection that has been superseded delivers nothing more; the next one starts when this
        // has ended.
        if held.claim.is_superseded() {
            return Err(DownReason::Superseded);
        }
        match links.sink.deliver(from, frame) {
            Ok(()) => break,
            Err(back) => frame = back,
        }
        if !session.paused.replace(true) {
            links.count(|stats| stats.paused += 1);
        }
        let _paused = Paused::enter(&links.paused);
        or(room.wait(), sleep(SINK_RETRY)).await;
    }
    links.count(|stats| stats.received_frames += 1);
    if session.paused.get() {
        session.resume();
    }
    Ok(())
}

/// Counts a connection as waiting for as long as it does.
struct Paused<'a>(&'a Cell<usize>);

impl<'a> Paused<'a> {
    fn enter(count: &'a Cell<usize>) -> Self {
        count.set(count.get() + 1);
        Self(count)
    }
}

impl Drop for Paused<'_> {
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
            return down(&error);
        }
    }
}
