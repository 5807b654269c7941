//! The dialling side: the peer connection from one shard to one other node.
//!
//! Runs on its shard as one task that connects, performs the handshake, sends and reconnects until it is
//! stopped. [`Link`] is the handle that the shard's pump holds. Cloning it only increments a reference count.
//!
//! Invariants:
//! - Frames are sent in the order of [`Link::try_send`], except that frames of other Raft groups may be
//!   interleaved with a large frame (`fragments.rs`).
//! - Everything queued in one shard step is sent in one vectored write, because the task runs only when the
//!   pump yields.
//! - Nothing is queued while the connection is down.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;

use super::backoff::Backoff;
use super::fragments::{Fragments, needs_fragmentation};
use super::frame::{FRAGMENTS_FROM, Frame};
use super::handshake::{
    HandshakeMessage, KIND_HANDSHAKE_REQUEST, KIND_HANDSHAKE_RESPONSE, KIND_KEEPALIVE, KIND_PROBE,
    KIND_REJECTION, Rejection, RejectionCode,
};
use super::queue::{NotSent, NotSentReason, SendQueue};
use super::registry::{Claim, ClaimOutcome, Direction, Registry};
use super::resolve::resolve;
use super::security::{TLS_HANDSHAKE_ABORTED, host_of};
use super::session::{FrameReceiver, Session, to_down_reason, with_timeout};
use super::targets::{CandidateAddresses, ConnectFailure};
use super::{DownReason, PeerConfig, PeerInfo};
use crate::rt::clock;
use crate::rt::event::{Event, OneShotReceiver};
use crate::rt::executor::{sleep, spawn, yield_now};
use crate::rt::scratch::Scratch;
use crate::rt::socket::Socket;

/// Frames are encoded and checksummed in batches of this many bytes, so that a long queue does not block the
/// shard.
const ENCODE_BATCH_BYTES: usize = 1 << 20;
/// Interval between checks of whether the previous connection has closed.
pub(super) const CLAIM_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// A state change of a peer connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// Frames can be sent now.
    Up(PeerInfo),
    /// The connection has gone down, and frames in flight may be lost. Also reported when a connection
    /// attempt fails for the first time, or for a different reason than the previous attempt.
    Down {
        /// The node.
        node: i32,
        /// The reason.
        reason: DownReason,
    },
}

/// Counters of a peer connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkStats {
    /// Frames handed to the socket.
    pub sent_frames: u64,
    /// Frames dropped because the connection went down while they were queued.
    pub lost_frames: u64,
    /// Frames rejected because the queue was full or the connection was down.
    pub refused_frames: u64,
    /// Bytes sent.
    pub sent_bytes: u64,
    /// Successful connection attempts.
    pub connections: u64,
    /// Failed connection attempts.
    pub failures: u64,
}

struct LinkState {
    node: i32,
    source_shard: u16,
    targets: RefCell<CandidateAddresses>,
    registry: Arc<Registry>,
    config: PeerConfig,
    queue: RefCell<SendQueue>,
    /// The current session, while the connection is up. [`Link::try_send`] wakes its sending task.
    active_session: RefCell<Option<(PeerInfo, Rc<Session>)>>,
    stats: Cell<LinkStats>,
    backoff_skipped: Event,
    stop: Event,
    is_stopped: Cell<bool>,
    last_down_reason: RefCell<Option<DownReason>>,
    on_event: Box<dyn Fn(LinkEvent)>,
}

/// The peer connection from a shard to a node.
#[derive(Clone)]
pub struct Link {
    core: Rc<LinkState>,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.peer().is_some() { "up" } else { "down" };
        write!(
            f,
            "Link(to node {}, {state}, {} frames queued)",
            self.core.node,
            self.queued_frames_and_bytes().0
        )
    }
}

impl Link {
    /// Starts a peer connection from the calling shard, `source_shard`, to `node` at `address` (`host:port`).
    /// `random` is called once per failed attempt. `on_event` is called from the connection's task, never from
    /// within [`Self::try_send`].
    #[must_use]
    pub fn start(
        registry: Arc<Registry>,
        config: PeerConfig,
        source_shard: u16,
        node: i32,
        address: &str,
        random: impl FnMut() -> u64 + 'static,
        events: impl Fn(LinkEvent) + 'static,
    ) -> Self {
        let core = Rc::new(LinkState {
            node,
            source_shard,
            targets: RefCell::new(CandidateAddresses::new(address)),
            registry,
            config,
            queue: RefCell::new(SendQueue::new(config.queue_frames_max, config.queue_bytes_max)),
            active_session: RefCell::new(None),
            stats: Cell::default(),
            backoff_skipped: Event::new(),
            stop: Event::new(),
            is_stopped: Cell::new(false),
            last_down_reason: RefCell::new(None),
            on_event: Box::new(events),
        });
        spawn(run(core.clone(), random));
        Self { core }
    }

    /// Queues a frame. It is sent when the calling task yields, together with all other frames of the same
    /// shard step. Never blocks.
    ///
    /// # Errors
    /// Returns the frame and the reason why it was not queued.
    pub fn try_send(&self, mut frame: Frame) -> Result<(), NotSent> {
        frame.source_shard = self.core.source_shard;
        let active_session = self.core.active_session.borrow();
        let Some((peer, session)) = &*active_session else {
            self.core.update_stats(|stats| stats.refused_frames += 1);
            return Err(NotSent { frame, reason: NotSentReason::Down });
        };
        let pushed = self.core.queue.borrow_mut().push(frame, peer.version);
        match pushed {
            Ok(()) => session.wake_sender.notify(),
            Err(_) => self.core.update_stats(|stats| stats.refused_frames += 1),
        }
        pushed
    }

    /// Returns the remote node while the connection is up.
    #[must_use]
    pub fn peer(&self) -> Option<PeerInfo> {
        self.core.active_session.borrow().as_ref().map(|(peer, _)| peer.clone())
    }

    /// Returns the remote node's number of shards while the connection is up.
    #[must_use]
    pub fn shard_count(&self) -> Option<u16> {
        self.core.active_session.borrow().as_ref().map(|(peer, _)| peer.shard_count)
    }

    /// Returns the number of queued frames and their bytes.
    #[must_use]
    pub fn queued_frames_and_bytes(&self) -> (usize, usize) {
        let queue = self.core.queue.borrow();
        (queue.len(), queue.len_bytes())
    }

    /// Sends a liveness probe to the remote node. Returns `None` if the connection is down. The receiver gets
    /// no value if the connection goes down before the reply arrives.
    #[must_use]
    pub fn probe(&self) -> Option<OneShotReceiver<()>> {
        self.core.active_session.borrow().as_ref().map(|(_, session)| session.probe())
    }

    /// Returns the time, on the monotonic clock, until which the network to or from the remote node counts as congested.
    /// Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn congested_until_ms(&self) -> u64 {
        self.core.active_session.borrow().as_ref().map_or(0, |(_, session)| session.congested_until_ms())
    }

    /// Returns the counters.
    #[must_use]
    pub fn stats(&self) -> LinkStats {
        let stats = self.core.stats.get();
        let session_sent_bytes =
            self.core.active_session.borrow().as_ref().map_or(0, |(_, session)| session.sent_bytes.get());
        LinkStats { sent_bytes: stats.sent_bytes + session_sent_bytes, ..stats }
    }

    /// Sets the address to dial, starting with the next attempt.
    pub fn set_address(&self, address: &str) {
        address.clone_into(&mut self.core.targets.borrow_mut().address);
        // A failure at the new address must be reported, even if the reason is the same.
        *self.core.last_down_reason.borrow_mut() = None;
    }

    /// Sets a fallback address (`host:port`) to try whenever the node cannot be reached at the main address.
    pub fn set_fallback_address(&self, address: &str) {
        self.core.targets.borrow_mut().fallback_address = Some(address.to_owned());
    }

    /// Ends the current backoff delay, so that the next connection attempt starts immediately. Call this when
    /// something else indicates that the node is up.
    pub fn skip_backoff(&self) {
        self.core.backoff_skipped.notify();
    }

    /// Stops the peer connection permanently. If it was up, the last event is `Down`.
    pub fn stop(&self) {
        self.core.is_stopped.set(true);
        self.core.stop.notify();
    }
}

/// Aborted TLS handshakes are logged only if the other node keeps aborting them for this long. A node that is
/// shutting down also aborts handshakes, so only persistent aborts indicate that the node uses plaintext.
const LOG_TLS_ABORTS_AFTER_MS: u64 = 10_000;
/// The name used for the remote node in log messages about refused connections.
const REMOTE_NODE: &str = "the other node";

impl LinkState {
    fn update_stats(&self, change: impl FnOnce(&mut LinkStats)) {
        let mut stats = self.stats.get();
        change(&mut stats);
        self.stats.set(stats);
    }

    fn handshake(&self) -> HandshakeMessage {
        let ours = self.registry.local_handshake();
        HandshakeMessage { source_shard: self.source_shard, dialled_node: self.node, ..ours }
    }

    fn log_rejection(&self, address: &str, rejection: &Rejection, by: &'static str) {
        if by == REMOTE_NODE && rejection.code == RejectionCode::Removed {
            // The receiver of the `Down` event logs this refusal once, rather than once for each node.
            return;
        }
        if self.registry.should_log_rejection(
            self.node,
            Direction::Out,
            rejection.code,
            clock::monotonic_ms(),
        ) {
            tracing::error!(node = self.node, address, by, reason = %rejection, "peer connection refused");
        }
    }

    fn log_tls_failure(&self, address: &str, reason: &DownReason) {
        let is_tls_aborted = matches!(reason, DownReason::Security(text) if text == TLS_HANDSHAKE_ABORTED);
        let wait_ms = if is_tls_aborted { LOG_TLS_ABORTS_AFTER_MS } else { 0 };
        let (code, now_ms) = (RejectionCode::Untrusted, clock::monotonic_ms());
        if self.registry.should_log_rejection_after(wait_ms, self.node, Direction::Out, code, now_ms) {
            tracing::error!(node = self.node, address, %reason, "cannot establish TLS on a peer connection");
        }
    }

    fn log_down(&self, address: &str, was_up: bool, reason: &DownReason) {
        match reason {
            DownReason::RefusedByPeer(rejection) => self.log_rejection(address, rejection, REMOTE_NODE),
            DownReason::RefusedByUs(rejection) => self.log_rejection(address, rejection, "this node"),
            DownReason::Security(_) => self.log_tls_failure(address, reason),
            reason => {
                tracing::debug!(node = self.node, address, %reason, was_up, "peer connection is down")
            }
        }
    }

    /// Periodically warns that the node cannot be reached at any address. Every shard has a connection to the
    /// node, but only one shard logs the warning.
    fn log_unreachable(&self, failures: &[ConnectFailure]) {
        use DownReason::{RefusedByPeer, RefusedByUs, Security};
        // A refused handshake or a TLS failure means that the node did respond. Those cases have their own
        // log lines.
        if failures
            .iter()
            .all(|failure| matches!(failure.reason, RefusedByPeer(_) | RefusedByUs(_) | Security(_)))
        {
            return;
        }
        let is_due = self.targets.borrow_mut().record_failure(clock::monotonic_ms());
        if is_due && self.source_shard == 0 {
            let tried = failures.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
            tracing::warn!(node = self.node, tried, "cannot reach a node of the cluster");
        }
    }

    /// Reports that a connection attempt failed or a connection closed.
    fn on_disconnect(&self, was_up: bool, reason: DownReason) {
        if was_up {
            self.log_down(&self.targets.borrow().names()[0], true, &reason);
        }
        let is_repeated = self.last_down_reason.borrow().as_ref() == Some(&reason);
        if was_up || !is_repeated {
            *self.last_down_reason.borrow_mut() = Some(reason.clone());
            (self.on_event)(LinkEvent::Down { node: self.node, reason });
        }
    }
}

/// The peer connection's task.
async fn run(core: Rc<LinkState>, mut random: impl FnMut() -> u64) {
    let mut backoff = Backoff::new(core.config.backoff);
    let scratch = Scratch::default();
    while !core.is_stopped.get() {
        let started_ms = clock::monotonic_ms();
        let stopping = async {
            core.stop.wait().await;
            DownReason::Stopped
        };
        let reason = or(connect_and_serve(&core, &scratch), stopping).await;
        // Only a connection that stayed up for a while resets the backoff. Otherwise, a connection that
        // always breaks immediately would be retried in a tight loop.
        let uptime_ms = clock::monotonic_ms().saturating_sub(started_ms);
        let closed_session = core.active_session.borrow_mut().take();
        let was_up = closed_session.is_some();
        if let Some((_, session)) = closed_session {
            core.update_stats(|stats| stats.sent_bytes += session.sent_bytes.get());
            let dropped_frames = core.queue.borrow_mut().clear();
            core.update_stats(|stats| stats.lost_frames += dropped_frames as u64);
            if uptime_ms >= core.config.liveness.timeout_ms {
                backoff.reset();
            }
        } else {
            core.update_stats(|stats| stats.failures += 1);
        }
        if core.is_stopped.get() {
            if was_up {
                core.on_disconnect(true, DownReason::Stopped);
            }
            return;
        }
        // Reconnect immediately. If the other process was killed, its port refuses the connection, so the
        // failure is detected without waiting for the backoff.
        let should_redial_now =
            was_up && reason == DownReason::Closed && uptime_ms >= core.config.liveness.timeout_ms;
        core.on_disconnect(was_up, reason);
        let backoff_ms = backoff.next_delay_ms(random());
        if was_up {
            // Discard `skip_backoff` calls that were made before this connection closed, because the connection
            // already satisfied them.
            core.backoff_skipped.take();
        }
        if !should_redial_now {
            let pause = sleep(Duration::from_millis(backoff_ms));
            or(pause, or(core.backoff_skipped.wait(), core.stop.wait())).await;
        }
    }
}

/// Runs one TCP connection, from dialling until it closes.
async fn connect_and_serve(core: &Rc<LinkState>, scratch: &Scratch) -> DownReason {
    match connect_to_any_address(core, scratch).await {
        Ok((session, claim, receiver, version)) => {
            let claim = ClaimGuard { registry: core.registry.clone(), claim };
            let sending = send_frames(core, &session, version);
            let receiving = receive_control_frames(receiver, &session, scratch, &claim.claim);
            or(receiving, or(sending, session.monitor_liveness(&claim.claim))).await
        }
        Err(reason) => reason,
    }
}

/// Guard that releases the connection's claim in the registry when the connection closes for any reason.
pub(super) struct ClaimGuard {
    pub(super) registry: Arc<Registry>,
    pub(super) claim: Claim,
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        self.registry.release(&self.claim);
    }
}

/// A connection that is up: its session, claim, receiver and protocol version.
type EstablishedConnection = (Rc<Session>, Claim, FrameReceiver, u16);

/// Tries every address of every host name of the node. If all fail, returns the error for the first address,
/// which is the one where the node was last reached. A refused connection at another address does not prove
/// that the node is down.
async fn connect_to_any_address(
    core: &Rc<LinkState>,
    scratch: &Scratch,
) -> Result<EstablishedConnection, DownReason> {
    let mut failures: Vec<ConnectFailure> = Vec::new();
    let mut record_failure = |name: &str, address, reason: DownReason| {
        core.log_down(name, false, &reason);
        if failures.is_empty() {
            // Report the first failure immediately, so that elections do not wait for the other addresses.
            core.on_disconnect(false, reason.clone());
        }
        failures.push(ConnectFailure { name: name.to_owned(), address, reason });
    };
    let names = core.targets.borrow().names();
    for name in names {
        let mut addresses = resolve(&name).await.unwrap_or_default();
        core.targets.borrow().sort_last_successful_first(&mut addresses);
        if addresses.is_empty() {
            record_failure(&name, None, DownReason::Unresolved);
        }
        for address in addresses {
            match connect(core, scratch, host_of(&name), address).await {
                Ok(connected) => {
                    if core.targets.borrow_mut().record_success(name, address) && core.source_shard == 0 {
                        tracing::info!(node = core.node, %address, "a node of the cluster is reachable again");
                    }
                    return Ok(connected);
                }
                Err(DownReason::RefusedByPeer(rejection)) if rejection.code == RejectionCode::Removed => {
                    return Err(DownReason::RefusedByPeer(rejection));
                }
                Err(reason) => record_failure(&name, Some(address), reason),
            }
        }
    }
    core.log_unreachable(&failures);
    Err(failures.swap_remove(0).reason)
}

async fn connect(
    core: &Rc<LinkState>,
    scratch: &Scratch,
    host: &str,
    address: SocketAddr,
) -> Result<EstablishedConnection, DownReason> {
    let socket =
        Socket::connect(address, core.config.connect_ms).await.map_err(|error| to_down_reason(&error))?;
    let mut receiver = FrameReceiver::default();
    let handshake = async {
        let session = Session::new(core.registry.security().dial(socket, host).await?, core.config);
        let theirs = exchange_handshakes(core, &session, &mut receiver, scratch).await?;
        Ok((session, theirs))
    };
    let (session, theirs) = with_timeout(core.config.handshake_ms, handshake).await?;
    let verification = core.registry.verify_identity(&session.socket, &theirs, Some(host));
    let version = match verification.and_then(|()| core.registry.verify_handshake(Some(core.node), &theirs)) {
        Ok(version) => version,
        Err(rejection) => {
            session.reject(&rejection);
            return Err(DownReason::RefusedByUs(rejection));
        }
    };
    let timeout_ms = core.config.liveness.timeout_ms;
    let now_ms = clock::monotonic_ms();
    let claim = match core.registry.admit(Direction::Out, core.source_shard, &theirs, now_ms, timeout_ms) {
        ClaimOutcome::Admitted(claim) => claim,
        ClaimOutcome::Wait => {
            return Err(DownReason::Protocol("two peer connections from one shard to the same node"));
        }
        ClaimOutcome::Refused(rejection) => {
            session.reject(&rejection);
            return Err(DownReason::RefusedByUs(rejection));
        }
    };
    let peer = PeerInfo {
        node: theirs.node,
        directory: theirs.directory,
        shard_count: theirs.shard_count,
        cluster: theirs.cluster,
        source_shard: core.source_shard,
        version,
        address: theirs.address,
    };
    let session = Rc::new(session);
    *core.active_session.borrow_mut() = Some((peer.clone(), session.clone()));
    *core.last_down_reason.borrow_mut() = None;
    core.update_stats(|stats| stats.connections += 1);
    tracing::debug!(node = core.node, %address, "peer connection is up");
    (core.on_event)(LinkEvent::Up(peer));
    Ok((session, claim, receiver, version))
}

/// Sends this node's handshake and waits for the peer's.
async fn exchange_handshakes(
    core: &LinkState,
    session: &Session,
    receiver: &mut FrameReceiver,
    scratch: &Scratch,
) -> Result<HandshakeMessage, DownReason> {
    session.enqueue_control(core.handshake().to_frame(KIND_HANDSHAKE_REQUEST));
    // Ignore a send error. If the peer closed the connection, the data that it sent first explains the
    // failure better.
    let _ = session.flush().await;
    let frame = receiver.next(session, scratch).await?;
    match frame.kind {
        KIND_HANDSHAKE_RESPONSE => HandshakeMessage::from_frame(&frame).map_err(DownReason::RefusedByUs),
        KIND_REJECTION => Err(DownReason::RefusedByPeer(Rejection::from_frame(&frame))),
        _ => Err(DownReason::Protocol("unexpected frame in response to the handshake")),
    }
}

/// Sends queued frames and keepalives until the socket fails.
async fn send_frames(core: &LinkState, session: &Session, version: u16) -> DownReason {
    let mut large_frame = None;
    loop {
        if session.unsent_bytes() < ENCODE_BATCH_BYTES {
            encode_queued_frames(core, session, version, &mut large_frame);
        }
        session.enqueue_keepalive();
        if session.unsent_bytes() == 0 {
            session.wake_sender.wait().await;
            continue;
        }
        if let Err(error) = session.send().await {
            return to_down_reason(&error);
        }
        if large_frame.is_some() || !core.queue.borrow().is_empty() {
            yield_now().await;
        }
    }
}

/// Moves up to one batch of frames from the queue to the send buffer. While a large frame is being sent,
/// moves one of its pieces, along with frames of other Raft groups.
fn encode_queued_frames(
    core: &LinkState,
    session: &Session,
    version: u16,
    large_frame: &mut Option<Fragments>,
) {
    let mut queue = core.queue.borrow_mut();
    let (mut count, bytes_before) = (0, session.unsent_bytes());
    if let Some(fragmenter) = large_frame {
        match fragmenter.next() {
            Some(fragment) => session.enqueue(fragment, version),
            None => *large_frame = None,
        }
    }
    let batch_bytes = if large_frame.is_some() { 2 * ENCODE_BATCH_BYTES } else { ENCODE_BATCH_BYTES };
    while session.unsent_bytes() < batch_bytes
        && let Some(frame) = match &*large_frame {
            Some(fragmenter) => queue.pop_interleavable(fragmenter.group()),
            None => queue.pop(),
        }
    {
        if version >= FRAGMENTS_FROM && needs_fragmentation(&frame) {
            let (first, rest) = Fragments::split(frame);
            session.enqueue(first, version);
            *large_frame = Some(rest);
        } else {
            session.enqueue(frame, version);
        }
        count += 1;
    }
    core.update_stats(|stats| stats.sent_frames += count);
    session.probe_delay(session.unsent_bytes() - bytes_before);
}

/// Receives keepalives and other control frames until the connection ends.
async fn receive_control_frames(
    mut receiver: FrameReceiver,
    session: &Session,
    scratch: &Scratch,
    claim: &Claim,
) -> DownReason {
    loop {
        match receiver.next(session, scratch).await {
            Ok(frame) if frame.kind == KIND_KEEPALIVE => claim.on_receive(clock::monotonic_ms()),
            Ok(frame) if frame.kind == KIND_PROBE => {
                claim.on_receive(clock::monotonic_ms());
                session.on_probe_reply(frame.group);
            }
            Ok(frame) if frame.kind == KIND_REJECTION => {
                return DownReason::RefusedByPeer(Rejection::from_frame(&frame));
            }
            Ok(_) => return DownReason::Protocol("data frame sent in the wrong direction"),
            Err(reason) => return reason,
        }
    }
}
