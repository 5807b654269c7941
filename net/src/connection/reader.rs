//! The read side of a connection: receives bytes, splits them into frames and starts requests.
//!
//! All connections of a shard receive into one shared buffer, so an idle connection owns no buffer. This is
//! safe because the system call is synchronous and no connection holds the buffer while it waits. The rest of
//! a large frame is received directly into that frame.

use std::future::Future;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_lite::future::{or, poll_fn};

use super::coalescing::Pause;
use super::moving::BufferedInput;
use super::set::Counters;
use super::shared::{CloseMode, Shared, Slot};
use super::{Call, CloseReason, Service};
use crate::rt::clock;
use crate::rt::executor::{sleep, spawn, yield_now};
use crate::rt::scratch::Scratch;
use crate::rt::skips::Skips;
use crate::rt::transport::{BYTES_PER_YIELD, TlsFailure, Transport};

/// Number of consecutive reads after which a connection yields to the other tasks of its shard.
const READS_PER_YIELD: usize = 16;
/// Time that a moving connection waits for its outstanding responses before the move is cancelled. Longer
/// than a consumer's fetch wait (half a second by default), but short enough that clients do not notice.
const MOVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a request asks again for memory of the service, which other shards free without a notification.
const ADMISSION_RETRY: Duration = Duration::from_millis(20);

/// Per-shard memory budget for unauthenticated clients. It is separate from the request budget, so that they
/// cannot block other clients. If the budget is exceeded, an unauthenticated connection that needs more
/// memory is closed. A connection that holds more than a typical authentication needs (`AUTHENTICATION_BYTES_TYPICAL`)
/// is already closed when half of the budget is exceeded.
const UNAUTHENTICATED_BYTES_MAX: usize = 64 << 20;
const AUTHENTICATION_BYTES_TYPICAL: usize = 32 << 10;
/// Minimum number of bytes charged for an unauthenticated client. This also limits the number of such
/// clients.
const UNAUTHENTICATED_CHARGE_MIN: usize = 4 << 10;

/// Reads one connection until it closes.
pub(super) struct Reader<'a, S: Service> {
    shared: &'a Rc<Shared>,
    socket: &'a Transport,
    service: &'a S,
    connection: &'a mut S::Connection,
    scratch: &'a Scratch,
    counters: &'a Counters,
    buffered_input: BufferedInput,
    /// Bytes charged to the request memory budget.
    charged_bytes: usize,
    /// Bytes charged to the budget for unauthenticated clients.
    unauthenticated_bytes: usize,
    /// Number of receives since the connection last waited, and their total bytes.
    reads_since_yield: usize,
    bytes_since_yield: usize,
    pause_skips: Skips,
}

impl<'a, S: Service> Reader<'a, S> {
    pub(super) fn new(
        shared: &'a Rc<Shared>,
        socket: &'a Transport,
        service: &'a S,
        connection: &'a mut S::Connection,
        scratch: &'a Scratch,
        counters: &'a Counters,
        buffered_input: BufferedInput,
    ) -> Self {
        shared.is_within_frame.set(buffered_input.frame_reader.is_within_frame());
        let mut reader = Self {
            shared,
            socket,
            service,
            connection,
            scratch,
            counters,
            buffered_input,
            charged_bytes: 0,
            unauthenticated_bytes: 0,
            reads_since_yield: 0,
            bytes_since_yield: 0,
            pause_skips: Skips::default(),
        };
        reader.apply_frame_limit();
        reader.update_budgets();
        reader
    }

    /// Returns the bytes that have been received but not yet dispatched as a request, for a reader on another
    /// shard.
    pub(super) fn into_buffered_input(mut self) -> BufferedInput {
        let frame_bytes_max = self.shared.config.frame_bytes_max;
        std::mem::replace(&mut self.buffered_input, BufferedInput::new(frame_bytes_max))
    }

    /// Reads until the connection must close. When this method returns, the close has already been requested.
    /// During a move, the future may be dropped and the method called again.
    pub(super) async fn run(&mut self) {
        if let Err(reason) = self.read_loop().await {
            self.shared.request_close(CloseMode::Flush, reason);
        }
    }

    async fn read_loop(&mut self) -> Result<(), CloseReason> {
        while self.shared.close_mode().is_none() {
            if self.shared.move_target().is_some() {
                self.wait_to_move().await;
                continue;
            }
            if let Some((frame, pipelined)) = self.buffered_input.pending_frame.take() {
                self.wait_to_start(frame.len(), pipelined).await;
                if self.shared.close_mode().is_some() {
                    return Ok(());
                }
                if self.service.try_admit(self.connection, &frame) {
                    self.start_request(frame, pipelined);
                } else {
                    self.buffered_input.pending_frame = Some((frame, pipelined));
                    sleep(ADMISSION_RETRY).await;
                    if !self.skip_abandoned_request() {
                        continue;
                    }
                }
                let mut rest = std::mem::take(&mut self.buffered_input.rest);
                let consumed = self.process_input(&rest)?;
                rest.advance(consumed);
                self.buffered_input.rest = rest;
                self.update_budgets();
                continue;
            }
            if self.shared.coalescing_ms.get() > 0 && !self.shared.is_within_frame.get() {
                // Boxed, so that the future of an idle connection stays small.
                Box::pin(self.let_requests_accumulate()).await;
            }
            self.wait_for_memory().await;
            poll_fn(|context| self.poll_receive(context)).await?;
            self.reads_since_yield += 1;
            if self.reads_since_yield == READS_PER_YIELD || self.bytes_since_yield >= BYTES_PER_YIELD {
                (self.reads_since_yield, self.bytes_since_yield) = (0, 0);
                yield_now().await;
            }
        }
        Ok(())
    }

    /// Reads nothing for a few milliseconds, unless that has proved useless for this client.
    async fn let_requests_accumulate(&mut self) {
        let duration = Duration::from_millis(self.shared.coalescing_ms.take());
        let Some(mut pause) = (self.socket.unread_bytes() == 0)
            .then(|| Pause::begin(duration, &mut self.pause_skips))
            .flatten()
        else {
            return;
        };
        loop {
            sleep(pause.step).await;
            let has_requests_in_flight = self.shared.pipeline.borrow().in_flight_count() > 0;
            if !pause.continues(self.socket.unread_bytes(), has_requests_in_flight) {
                self.shared.has_paused.set(true);
                return pause.end(&mut self.pause_skips);
            }
        }
    }

    /// Drops the waiting request if it only reads and its client has closed at least its sending half. The requests
    /// behind it still run, because a producer with acks=0 closes without waiting, but they get no response.
    fn skip_abandoned_request(&mut self) -> bool {
        let is_abandoned = |(frame, _): &mut (BytesMut, bool)| {
            self.service.is_read_only(frame) && self.socket.is_closed_by_peer()
        };
        let is_skipped = self.buffered_input.pending_frame.take_if(is_abandoned).is_some();
        self.shared.discards_responses.update(|discards| discards || is_skipped);
        is_skipped
    }

    /// Polls until one receive succeeds, the connection must wait for memory, or it must close.
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        if self.shared.close_mode().is_some() {
            return Poll::Ready(Ok(()));
        }
        // The budget may have run out while this connection waited for its client. Without this check, every idle
        // connection could allocate a frame buffer. The read loop then waits for memory.
        if !self.may_read() {
            return Poll::Ready(Ok(()));
        }
        if self.receive_direct()? {
            return Poll::Ready(Ok(()));
        }
        let close_requested = pin!(self.shared.close_requested.wait());
        if close_requested.poll(context).is_ready() {
            return Poll::Ready(Ok(()));
        }
        let scratch = self.scratch;
        scratch.with(|buffer| match self.socket.poll_read(context, buffer) {
            Poll::Pending if self.shared.closes_when_drained() && self.socket.has_nothing_to_read() => {
                Poll::Ready(Err(CloseReason::Shutdown))
            }
            Poll::Pending => {
                // A TLS handshake can complete without yielding application data.
                self.update_authentication()?;
                (self.reads_since_yield, self.bytes_since_yield) = (0, 0);
                Poll::Pending
            }
            Poll::Ready(Ok(0)) => Poll::Ready(Err(CloseReason::Client)),
            Poll::Ready(Ok(count)) => {
                self.record_received(count);
                self.update_authentication()?;
                let consumed = self.process_input(&buffer[..count])?;
                self.buffered_input.rest.extend_from_slice(&buffer[consumed..count]);
                self.update_budgets();
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => Poll::Ready(self.handle_socket_error(&error)),
        })
    }

    /// Receives directly into the current frame if it is large. Returns true if any bytes arrived.
    fn receive_direct(&mut self) -> Result<bool, CloseReason> {
        let Some(space) = self.buffered_input.frame_reader.direct_space() else {
            return Ok(false);
        };
        let count = match self.socket.receive_direct(space) {
            Ok(Some(0)) => return Err(CloseReason::Client),
            Ok(Some(count)) => count,
            Ok(None) => return Ok(false),
            Err(error) => {
                self.handle_socket_error(&error)?;
                return Ok(false);
            }
        };
        self.record_received(count);
        // SAFETY: the transport has written `count` bytes into that space.
        let frame = unsafe { self.buffered_input.frame_reader.direct_received(count) };
        if let Some(frame) = frame {
            self.start_or_queue_request(frame);
        }
        self.update_budgets();
        Ok(true)
    }

    /// Passes the client's certificates to the service before the first frame of a TLS connection, and
    /// updates the authentication state. The smaller frame limit applies until the client has authenticated.
    fn update_authentication(&mut self) -> Result<(), CloseReason> {
        if let Some(certificates) = self.socket.take_peer_certificates() {
            self.service.secured(self.connection, certificates)?;
        }
        if self.shared.is_unauthenticated.get() {
            self.apply_frame_limit();
            self.update_budgets();
        }
        Ok(())
    }

    fn apply_frame_limit(&mut self) {
        let is_unauthenticated = self.service.is_stranger(self.connection);
        self.shared.is_unauthenticated.set(is_unauthenticated);
        let config = &self.shared.config;
        let frame_bytes_max =
            if is_unauthenticated { config.stranger_frame_bytes_max } else { config.frame_bytes_max };
        self.buffered_input.frame_reader.set_limit(frame_bytes_max);
    }

    /// Splits `input` into frames and starts a request for each, until one request has to wait. Returns the
    /// number of bytes consumed.
    fn process_input(&mut self, input: &[u8]) -> Result<usize, CloseReason> {
        let mut remaining = input;
        while self.buffered_input.pending_frame.is_none()
            && !remaining.is_empty()
            && self.shared.close_mode().is_none()
        {
            if let Some(frame) = self.buffered_input.frame_reader.feed(&mut remaining)? {
                self.start_or_queue_request(frame);
            }
        }
        self.shared.is_within_frame.set(self.buffered_input.frame_reader.is_within_frame());
        Ok(input.len() - remaining.len())
    }

    /// Starts the request in `frame`, or holds the frame until the request may start.
    fn start_or_queue_request(&mut self, frame: BytesMut) {
        self.shared.is_within_frame.set(false);
        let pipelined = self.service.pipelines(self.connection, &frame);
        if self.shared.may_start(frame.len(), pipelined) && self.service.try_admit(self.connection, &frame) {
            self.start_request(frame, pipelined);
        } else {
            self.buffered_input.pending_frame = Some((frame, pipelined));
        }
    }

    fn start_request(&mut self, frame: BytesMut, pipelined: bool) {
        self.counters.count_request();
        if pipelined {
            super::prioritize_writes(self.shared.last_activity_ms.get());
        }
        let sequence = self.shared.allocate_slot(frame.len(), pipelined);
        let slot = Slot { shared: self.shared.clone(), sequence };
        match self.service.call(self.connection, frame, &slot) {
            Call::Done(outcome) => slot.responder().complete(outcome),
            Call::Deferred => {}
            Call::Later(future) => {
                let responder = slot.responder();
                spawn(async move { responder.complete(future.await) });
            }
        }
    }

    async fn wait_to_start(&self, request_bytes: usize, pipelined: bool) {
        while !self.shared.may_start(request_bytes, pipelined) && self.shared.close_mode().is_none() {
            if self.shared.is_muted() {
                let left_ms = self.shared.muted_until_ms.get().saturating_sub(clock::monotonic_ms());
                let pause = async {
                    sleep(Duration::from_millis(left_ms.max(1))).await;
                };
                or(self.shared.reader_wakeup.wait(), pause).await;
            } else {
                self.shared.reader_wakeup.wait().await;
            }
        }
    }

    /// Stops receiving while the outstanding responses complete. The write side detects when all have been
    /// sent. On timeout the move is cancelled.
    async fn wait_to_move(&self) {
        let close_requested = async {
            while self.shared.close_mode().is_none() {
                self.shared.close_requested.wait().await;
            }
        };
        let timeout = async {
            sleep(MOVE_TIMEOUT).await;
            self.shared.cancel_move();
        };
        or(close_requested, timeout).await;
    }

    /// Whether the request budget allows a receive. This may grant the connection the overdraft.
    fn may_read(&self) -> bool {
        let is_within_frame = self.buffered_input.frame_reader.is_within_frame();
        self.shared.request_budget.try_admit_read(self.shared.info.id, is_within_frame)
    }

    async fn wait_for_memory(&self) {
        while !self.may_read() && self.shared.close_mode().is_none() {
            self.shared.request_budget.add_waiter(&self.shared.reader_wakeup);
            self.shared.reader_wakeup.wait().await;
        }
    }

    /// Updates the budgets with the memory that the read side holds.
    fn update_budgets(&mut self) {
        let bytes = self.buffered_input.memory_bytes() + self.socket.buffered_bytes();
        let is_unauthenticated = self.shared.is_unauthenticated.get();
        self.charge(if is_unauthenticated { 0 } else { bytes });
        self.charge_unauthenticated(if is_unauthenticated {
            bytes.max(UNAUTHENTICATED_CHARGE_MIN)
        } else {
            0
        });
    }

    fn charge_unauthenticated(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.unauthenticated_bytes, bytes);
        let total_bytes = self.counters.unauthenticated_bytes.get() - before + bytes;
        self.counters.unauthenticated_bytes.set(total_bytes);
        let limit_bytes = if bytes > AUTHENTICATION_BYTES_TYPICAL {
            UNAUTHENTICATED_BYTES_MAX / 2
        } else {
            UNAUTHENTICATED_BYTES_MAX
        };
        if bytes > before && total_bytes > limit_bytes {
            self.shared.request_close(CloseMode::Abort, CloseReason::Crowded);
        }
    }

    fn charge(&mut self, bytes: usize) {
        if bytes != self.charged_bytes {
            self.shared.request_budget.resize(self.charged_bytes, bytes);
            self.charged_bytes = bytes;
        }
    }

    fn record_received(&mut self, count: usize) {
        self.bytes_since_yield += count;
        self.counters.count_received(count);
        self.shared.last_activity_ms.set(clock::monotonic_ms());
    }

    /// Closes the connection immediately on a socket error, because nothing more can be sent or received.
    fn handle_socket_error(&self, error: &io::Error) -> Result<(), CloseReason> {
        if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) {
            return Ok(());
        }
        self.shared.request_close(CloseMode::Abort, close_reason(error));
        Ok(())
    }
}

/// Converts a transport error into a close reason.
pub(super) fn close_reason(error: &io::Error) -> CloseReason {
    let failure = error.get_ref().and_then(|inner| inner.downcast_ref::<TlsFailure>());
    failure.map_or(CloseReason::Socket(error.kind()), |failure| failure.clone().into())
}

impl<S: Service> Drop for Reader<'_, S> {
    /// Releases the connection's share of the budgets, however the connection ends.
    fn drop(&mut self) {
        self.charge(0);
        self.charge_unauthenticated(0);
        self.shared.request_budget.end_overcommit(self.shared.info.id);
    }
}
