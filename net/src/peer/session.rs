//! The logic that both ends of a peer connection share: receiving frames, sending bytes, keepalives and the
//! liveness timeout.
//!
//! There is one session per TCP connection, owned by one task of one shard. The task runs the session's parts
//! (receiving, sending and timeouts) as concurrent futures, combined with `or`. They share their state in
//! cells.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::future::{or, poll_fn};

use super::congestion::{CongestionMonitor, NodeCongestion};
use super::frame::{CONTROL_VERSION, Decoder, Encoder, Frame, HEADER_BYTES};
use super::handshake::{KIND_KEEPALIVE, KIND_PROBE, Rejection};
use super::liveness::{Liveness, LivenessAction};
use super::registry::Claim;
use super::security::tls_down_reason;
use super::{DownReason, PeerConfig};
use crate::rt::clock;
use crate::rt::event::{Event, OneShotReceiver, OneShotSender, oneshot};
use crate::rt::executor::{sleep, yield_now};
use crate::rt::scratch::Scratch;
use crate::rt::transport::{BYTES_PER_YIELD, SendOutcome, Transport};
use crate::rt::writev::OutQueue;

/// A larger read contains more than keepalives.
const KEEPALIVES_BYTES_MAX: usize = 4 * HEADER_BYTES;

/// The state of one connection, shared by its sending, receiving and timeout futures.
pub(super) struct Session {
    pub(super) socket: Transport,
    pub(super) config: PeerConfig,
    send_buffer: RefCell<OutQueue>,
    encoder: RefCell<Encoder>,
    liveness: RefCell<Liveness>,
    congestion: RefCell<CongestionMonitor>,
    /// Set when the connection has been admitted.
    node_congestion: OnceCell<Arc<NodeCongestion>>,
    keepalive_due: Cell<bool>,
    /// Time at which the partially received frame began to arrive.
    partial_frame_since_ms: Cell<Option<u64>>,
    /// Whether reading is paused because the shard cannot accept frames. The liveness timeout does not apply
    /// meanwhile.
    pub(super) is_paused: Cell<bool>,
    /// Wakes the sending part.
    pub(super) wake_sender: Event,
    pub(super) sent_bytes: Cell<u64>,
    pub(super) received_bytes: Cell<u64>,
    /// Probes that await a reply, with their numbers. They are dropped with the session, which wakes the
    /// callers that wait for them.
    probes: RefCell<VecDeque<(u64, OneShotSender<()>)>>,
    last_probe_number: Cell<u64>,
}

impl Session {
    pub(super) fn new(socket: Transport, config: PeerConfig) -> Self {
        Self {
            socket,
            config,
            send_buffer: RefCell::default(),
            encoder: RefCell::default(),
            liveness: RefCell::new(Liveness::new(config.liveness, clock::monotonic_ms())),
            congestion: RefCell::new(CongestionMonitor::new(config.liveness, clock::monotonic_ms())),
            node_congestion: OnceCell::new(),
            keepalive_due: Cell::new(false),
            partial_frame_since_ms: Cell::new(None),
            is_paused: Cell::new(false),
            wake_sender: Event::new(),
            sent_bytes: Cell::new(0),
            received_bytes: Cell::new(0),
            probes: RefCell::default(),
            last_probe_number: Cell::new(0),
        }
    }

    /// Sends a liveness probe. The receiver gets no value if the session ends before the reply arrives.
    pub(super) fn probe(&self) -> OneShotReceiver<()> {
        let number = self.last_probe_number.get() + 1;
        let (sender, receiver) = oneshot();
        let mut probes = self.probes.borrow_mut();
        // Removes the probes whose callers have stopped waiting.
        probes.retain(|(_, sender)| !sender.is_closed());
        probes.push_back((number, sender));
        self.send_probe(number);
        receiver
    }

    /// Sends a probe if one is due, to measure how long the data before it waits. `data_bytes` have just been queued.
    pub(super) fn probe_delay(&self, data_bytes: usize) {
        let (mut congestion, number) = (self.congestion.borrow_mut(), self.last_probe_number.get() + 1);
        congestion.on_data_queued(data_bytes);
        if congestion.needs_probe() && congestion.start_probe(number, clock::monotonic_ms()) {
            self.send_probe(number);
        }
    }

    fn send_probe(&self, number: u64) {
        self.last_probe_number.set(number);
        self.enqueue_control(Frame::new(KIND_PROBE, 0, number));
        self.wake_sender.notify();
    }

    /// Returns the time until which the network to or from the remote node counts as congested.
    pub(super) fn congested_until_ms(&self) -> u64 {
        self.node_congestion.get().map_or(0, |node| node.until_ms())
    }

    /// Handles the reply to a probe, which also completes all earlier probes.
    pub(super) fn on_probe_reply(&self, number: u64) {
        self.congestion.borrow_mut().on_probe_reply(number);
        loop {
            let mut probes = self.probes.borrow_mut();
            if probes.front().is_none_or(|(probe_number, _)| *probe_number > number) {
                return;
            }
            let completed_probe = probes.pop_front();
            // Release the borrow before waking the waiter, because waking may run code that sends another
            // probe.
            drop(probes);
            if let Some((_, sender)) = completed_probe {
                sender.send(());
            }
        }
    }

    /// Echoes a probe.
    pub(super) fn echo_probe(&self, number: u64) {
        self.enqueue_control(Frame::new(KIND_PROBE, 0, number));
        self.wake_sender.notify();
    }

    /// Encodes a frame and appends it to the send buffer.
    pub(super) fn enqueue(&self, frame: Frame, version: u16) {
        let mut out = self.send_buffer.borrow_mut();
        self.encoder.borrow_mut().encode(frame, version, |slice| out.push(slice));
    }

    pub(super) fn enqueue_control(&self, frame: Frame) {
        self.enqueue(frame, CONTROL_VERSION);
    }

    /// Returns the bytes that are encoded but not yet written to the socket.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.send_buffer.borrow().len_bytes()
    }

    /// Queues a keepalive if one is due and nothing else is waiting to be sent.
    pub(super) fn enqueue_keepalive(&self) {
        if self.keepalive_due.take() && self.unsent_bytes() == 0 {
            self.enqueue_control(Frame::new(KIND_KEEPALIVE, 0, 0));
        }
    }

    /// Sends as much of the send buffer as the socket accepts, and waits if the socket is full.
    pub(super) async fn send(&self) -> io::Result<()> {
        // A leader must send as much in one loop iteration as it receives from a producer.
        let (sent, outcome) = self.socket.send(&mut self.send_buffer.borrow_mut(), BYTES_PER_YIELD)?;
        self.record_sent(sent);
        match outcome {
            SendOutcome::All => return Ok(()),
            SendOutcome::Yield => {
                yield_now().await;
                return Ok(());
            }
            SendOutcome::Full => {}
        }
        let sent =
            poll_fn(|context| self.socket.poll_send(context, &mut self.send_buffer.borrow_mut())).await?;
        self.record_sent(sent);
        Ok(())
    }

    /// Sends the whole send buffer.
    pub(super) async fn flush(&self) -> io::Result<()> {
        while self.unsent_bytes() > 0 || self.socket.has_unsent() {
            self.send().await?;
        }
        Ok(())
    }

    /// Sends the refusal if the socket accepts it without waiting, and closes the connection.
    pub(super) fn reject(self, rejection: &Rejection) {
        self.enqueue_control(rejection.to_frame());
        // Best effort: the connection closes even if the peer does not accept this small frame.
        let _ = self.socket.send(&mut self.send_buffer.borrow_mut(), BYTES_PER_YIELD);
        self.socket.close_gracefully();
    }

    fn record_sent(&self, count: usize) {
        if count > 0 {
            self.sent_bytes.set(self.sent_bytes.get() + count as u64);
            self.liveness.borrow_mut().on_send(clock::monotonic_ms());
        }
    }

    fn record_received(&self, count: usize, within_frame: bool, frame_ended: bool) {
        let now_ms = clock::monotonic_ms();
        self.received_bytes.set(self.received_bytes.get() + count as u64);
        let mut congestion = self.congestion.borrow_mut();
        congestion.on_receive(now_ms, within_frame);
        if let Some(node) = self.node_congestion.get() {
            congestion.publish(node, now_ms);
        }
        self.liveness.borrow_mut().on_receive(now_ms);
        if count > KEEPALIVES_BYTES_MAX {
            self.liveness.borrow_mut().on_traffic(now_ms);
        }
        if !within_frame {
            self.partial_frame_since_ms.set(None);
        } else if frame_ended || self.partial_frame_since_ms.get().is_none() {
            self.partial_frame_since_ms.set(Some(now_ms));
        }
    }

    /// Restarts the timeouts when the shard accepts frames again.
    pub(super) fn resume(&self) {
        self.is_paused.set(false);
        let now_ms = clock::monotonic_ms();
        self.liveness.borrow_mut().on_receive(now_ms);
        if self.partial_frame_since_ms.get().is_some() {
            self.partial_frame_since_ms.set(Some(now_ms));
        }
    }

    /// Schedules keepalives. Returns when the peer times out or stalls partway through a frame, or when a
    /// newer connection replaces this one.
    pub(super) async fn monitor_liveness(&self, claim: &Claim) -> DownReason {
        let node = self.node_congestion.get_or_init(|| claim.congestion.clone());
        loop {
            let tick_delay_ms = self.liveness.borrow_mut().schedule_next_tick_ms(clock::monotonic_ms());
            sleep(Duration::from_millis(tick_delay_ms)).await;
            if claim.is_superseded() {
                return DownReason::Superseded;
            }
            let now_ms = clock::monotonic_ms();
            if self.is_paused.get() {
                self.liveness.borrow_mut().on_receive(now_ms);
            }
            self.probe_delay(0);
            self.congestion.borrow_mut().publish(node, now_ms);
            if let Some(since_ms) = self.congestion.borrow().silent_since_ms(node, now_ms) {
                self.liveness.borrow_mut().on_receive(since_ms);
            }
            let action = self.liveness.borrow_mut().tick(now_ms);
            match action {
                LivenessAction::Silent => return DownReason::Silent,
                LivenessAction::Keepalive => {
                    self.keepalive_due.set(true);
                    self.wake_sender.notify();
                }
                LivenessAction::Nothing => {}
            }
            let since_ms = self.partial_frame_since_ms.get().filter(|_| !self.is_paused.get());
            if since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= self.config.frame_ms) {
                return DownReason::Stalled;
            }
        }
    }
}

/// The receiving part of a session.
#[derive(Default)]
pub(super) struct FrameReceiver {
    pub(super) decoder: Decoder,
    /// Frames from the last receive that have not been taken. They total at most one [`Scratch`] buffer.
    ready: VecDeque<Frame>,
}

impl FrameReceiver {
    /// Waits for the next frame.
    pub(super) async fn next(&mut self, session: &Session, scratch: &Scratch) -> Result<Frame, DownReason> {
        loop {
            if let Some(frame) = self.ready.pop_front() {
                return Ok(frame);
            }
            poll_fn(|context| self.poll_receive(session, scratch, context)).await?;
        }
    }

    /// Whether [`Self::next`] would return a frame without receiving.
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    fn poll_receive(
        &mut self,
        session: &Session,
        scratch: &Scratch,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), DownReason>> {
        if self.receive_direct(session)? {
            return Poll::Ready(Ok(()));
        }
        scratch.with(|buffer| match session.socket.poll_read(context, buffer) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(0)) => Poll::Ready(Err(DownReason::Closed)),
            Poll::Ready(Ok(count)) => {
                let mut remaining = &buffer[..count];
                while !remaining.is_empty() {
                    self.ready.extend(self.decoder.feed(&mut remaining)?);
                }
                session.record_received(count, self.decoder.is_within_frame(), self.has_ready());
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => Poll::Ready(ignore_transient_error(&error)),
        })
    }

    /// Receives directly into the current frame if it is large. Returns true if any bytes arrived.
    fn receive_direct(&mut self, session: &Session) -> Result<bool, DownReason> {
        let Some(space) = self.decoder.direct_space() else {
            return Ok(false);
        };
        let count = match session.socket.receive_direct(space) {
            Ok(Some(0)) => return Err(DownReason::Closed),
            Ok(Some(count)) => count,
            Ok(None) => return Ok(false),
            Err(error) => return ignore_transient_error(&error).map(|()| false),
        };
        // SAFETY: the transport has written `count` bytes into that space.
        let frame = unsafe { self.decoder.direct_received(count) }?;
        self.ready.extend(frame);
        session.record_received(count, self.decoder.is_within_frame(), self.has_ready());
        Ok(true)
    }
}

/// Converts a socket error into a [`DownReason`].
pub(super) fn to_down_reason(error: &io::Error) -> DownReason {
    if let Some(failure) = error.get_ref().and_then(|inner| inner.downcast_ref()) {
        return tls_down_reason(failure);
    }
    match error.kind() {
        io::ErrorKind::ConnectionRefused => DownReason::ConnectionRefused,
        io::ErrorKind::TimedOut => DownReason::ConnectTimeout,
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => DownReason::Closed,
        kind => DownReason::Socket(kind),
    }
}

fn ignore_transient_error(error: &io::Error) -> Result<(), DownReason> {
    match error.kind() {
        io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock => Ok(()),
        _ => Err(to_down_reason(error)),
    }
}

/// Runs `future` with a timeout of `timeout_ms`.
pub(super) async fn with_timeout<T>(
    timeout_ms: u64,
    future: impl Future<Output = Result<T, DownReason>>,
) -> Result<T, DownReason> {
    let timeout_future = async {
        sleep(Duration::from_millis(timeout_ms)).await;
        Err(DownReason::ConnectTimeout)
    };
    or(future, timeout_future).await
}
