//! The state that a connection's read and write sides share, and the handle that completes a request.
//!
//! The state is local to a shard and is created again each time the connection moves. In-flight requests keep
//! it alive after the client has disconnected. No `RefCell` here is borrowed across an await or while the
//! service runs.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use futures_lite::future::poll_fn;

use super::budget::RequestBudget;
use super::pipeline::{Pipeline, Response};
use super::responses::{Charge, ListingBytes};
use super::window::RequestWindow;
use super::{CloseReason, ConnectionConfig, ConnectionInfo, Outcome, ResponseBudget};
use crate::rt::event::Event;
use crate::rt::wakeup_timer::Outstanding;
use crate::rt::writev::OutQueue;
use crate::rt::{clock, wakeup_timer};

/// How a connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CloseMode {
    /// Send the responses to in-flight requests, then close.
    Flush,
    /// Close at once.
    Abort,
}

pub(super) struct Shared {
    pub(super) info: ConnectionInfo,
    pub(super) config: ConnectionConfig,
    pub(super) request_budget: Rc<RequestBudget>,
    response_budget: Rc<ResponseBudget>,
    /// What this connection has charged to `response_budget`.
    unsent: Cell<Charge>,
    pub(super) pipeline: RefCell<Pipeline>,
    window: RefCell<RequestWindow>,
    pub(super) out_queue: RefCell<OutQueue>,
    /// Wakes the read side when a condition that a request is waiting for has changed.
    pub(super) reader_wakeup: Rc<Event>,
    /// Wakes the write side when a response may be ready to send.
    pub(super) response_ready: Event,
    /// Two events that signal a requested close. The first wakes the read side while it waits for data. The
    /// second wakes the write side while it waits on a full socket.
    pub(super) close_requested: Event,
    pub(super) writer_close_requested: Event,
    close_mode: Cell<Option<CloseMode>>,
    close_reason: RefCell<Option<CloseReason>>,
    /// Whether to close once there is nothing left to read.
    closes_when_drained: Cell<bool>,
    /// The shard to move to once all responses have been sent.
    move_target: Cell<Option<usize>>,
    pub(super) muted_until_ms: Cell<u64>,
    /// The pause that the newest request has asked for, or 0.
    pub(super) coalescing_ms: Cell<u64>,
    /// Whether such a pause has ended since the last request.
    pub(super) has_paused: Cell<bool>,
    pub(super) last_activity_ms: Cell<u64>,
    pub(super) is_within_frame: Cell<bool>,
    /// Set once a request was skipped, because the client would take the next response for that request's.
    pub(super) discards_responses: Cell<bool>,
    /// Whether the client has yet to authenticate, and when the connection arrived on this shard.
    pub(super) is_unauthenticated: Cell<bool>,
    pub(super) adopted_at_ms: u64,
    wakeup_timer_guard: RefCell<Option<Outstanding>>,
}

impl Shared {
    pub(super) fn new(
        info: ConnectionInfo,
        config: ConnectionConfig,
        request_budget: Rc<RequestBudget>,
        response_budget: Rc<ResponseBudget>,
    ) -> Self {
        let out_queue = RefCell::new(OutQueue::between(info.local.ip(), info.peer.ip()));
        let window = RequestWindow::new(request_budget.slow_request_ms.get(), clock::monotonic_ms());
        Self {
            info,
            config,
            request_budget,
            response_budget,
            unsent: Cell::default(),
            pipeline: RefCell::default(),
            window: RefCell::new(window),
            out_queue,
            reader_wakeup: Rc::default(),
            response_ready: Event::new(),
            close_requested: Event::new(),
            writer_close_requested: Event::new(),
            close_mode: Cell::new(None),
            close_reason: RefCell::new(None),
            closes_when_drained: Cell::new(false),
            move_target: Cell::new(None),
            muted_until_ms: Cell::new(0),
            coalescing_ms: Cell::new(0),
            has_paused: Cell::new(false),
            last_activity_ms: Cell::new(clock::monotonic_ms()),
            is_within_frame: Cell::new(false),
            discards_responses: Cell::new(false),
            is_unauthenticated: Cell::new(false),
            adopted_at_ms: clock::monotonic_ms(),
            wakeup_timer_guard: RefCell::new(None),
        }
    }

    /// Requests a close. The first reason is kept, and an immediate close overrides a graceful one.
    pub(super) fn request_close(&self, close_mode: CloseMode, reason: CloseReason) {
        self.close_reason.borrow_mut().get_or_insert(reason);
        if self.close_mode.get() < Some(close_mode) {
            self.close_mode.set(Some(close_mode));
            self.close_requested.notify();
            self.writer_close_requested.notify();
            self.reader_wakeup.notify();
            self.response_ready.notify();
        }
    }

    /// Requests a close at shutdown, after the requests that have already arrived are read and answered.
    pub(super) fn close_when_drained(&self) {
        if !self.closes_when_drained.replace(true) {
            self.close_requested.notify();
        }
    }

    pub(super) fn closes_when_drained(&self) -> bool {
        self.closes_when_drained.get()
    }

    /// Whether nothing is in flight and nothing has been sent or received for `idle_ms`.
    pub(super) fn has_been_idle(&self, now_ms: u64, idle_ms: u64) -> bool {
        let is_drained = self.pipeline.borrow().is_empty() && self.out_queue.borrow().is_empty();
        is_drained && !self.is_within_frame.get() && self.last_activity_ms.get() + idle_ms <= now_ms
    }

    pub(super) fn close_mode(&self) -> Option<CloseMode> {
        self.close_mode.get()
    }

    pub(super) fn close_reason(&self) -> CloseReason {
        self.close_reason.borrow().clone().unwrap_or(CloseReason::Client)
    }

    /// Returns the target shard of a pending move, if any.
    pub(super) fn move_target(&self) -> Option<usize> {
        self.move_target.get()
    }

    fn request_move(&self, shard: usize) {
        if self.discards_responses.get() {
            return;
        }
        self.move_target.set(Some(shard));
        // The write side detects when all responses have been sent, which may already be the case.
        self.response_ready.notify();
    }

    /// Cancels a pending move.
    pub(super) fn cancel_move(&self) {
        self.move_target.set(None);
    }

    /// Allocates a pipeline slot for a request.
    pub(super) fn allocate_slot(&self, request_bytes: usize, pipelined: bool) -> u64 {
        self.request_budget.charge_request(self.info.id, request_bytes);
        let mut pipeline = self.pipeline.borrow_mut();
        if pipeline.in_flight_count() == 0 {
            *self.wakeup_timer_guard.borrow_mut() = Some(wakeup_timer::outstanding());
        }
        let sequence = pipeline.allocate_slot(request_bytes, pipelined);
        if pipelined {
            self.window.borrow_mut().on_start(sequence, clock::monotonic_ms);
        }
        sequence
    }

    /// Completes a request. Completing it again has no effect.
    fn complete(&self, sequence: u64, outcome: Outcome) {
        let response = match outcome {
            Outcome::Reply(_) | Outcome::ReplyThenMute { .. } if self.discards_responses.get() => {
                Response::Frame(super::ResponseFrame::Many(Vec::new()))
            }
            Outcome::Reply(frame) => Response::Frame(frame),
            Outcome::ReplyThenMute { frame, mute_ms } => {
                self.mute(mute_ms);
                Response::Frame(frame)
            }
            Outcome::ReplyThenClose { frame, reason } => Response::Closing(frame, reason),
            Outcome::NoReply => Response::Frame(super::ResponseFrame::Many(Vec::new())),
            Outcome::Close(reason) => Response::Closing(super::ResponseFrame::Many(Vec::new()), reason),
        };
        let mut pipeline = self.pipeline.borrow_mut();
        let Some(request_bytes) = pipeline.fill(sequence, response) else {
            return;
        };
        let is_idle = pipeline.in_flight_count() == 0;
        drop(pipeline);
        if self.window.borrow_mut().on_complete(sequence, clock::monotonic_ms) {
            self.request_budget.slow_request_ms.set(Some(clock::monotonic_ms()));
        }
        if is_idle {
            *self.wakeup_timer_guard.borrow_mut() = None;
        }
        self.update_response_budget();
        self.request_budget.release_request(request_bytes);
        self.response_ready.notify();
        self.reader_wakeup.notify();
    }

    /// Brings the shard's count of unsent responses up to date.
    pub(super) fn update_response_budget(&self) {
        let bytes = self.pipeline.borrow().response_bytes() + self.out_queue.borrow().len_bytes();
        self.charge_unsent(Charge { bytes, ..self.unsent.get() });
    }

    fn charge_unsent(&self, charge: Charge) {
        self.response_budget.replace(self.unsent.replace(charge), charge);
    }

    /// Returns the charge for this connection's unsent responses.
    pub(super) fn unsent(&self) -> Charge {
        self.unsent.get()
    }

    /// Abandons all in-flight requests. They may still complete, with no effect.
    pub(super) fn abandon_requests(&self) {
        let request_bytes = self.pipeline.borrow_mut().discard_all();
        *self.wakeup_timer_guard.borrow_mut() = None;
        self.request_budget.release_request(request_bytes);
    }

    /// Whether a request of `request_bytes` may start.
    pub(super) fn may_start(&self, request_bytes: usize, pipelined: bool) -> bool {
        let pipeline = self.pipeline.borrow();
        let total_bytes = pipeline.request_bytes() + request_bytes;
        let fits = pipeline.request_bytes() == 0
            || total_bytes <= self.config.request_bytes_max
                && self.window.borrow().allows(total_bytes, clock::monotonic_ms);
        pipeline.may_start(pipelined)
            && fits
            && pipeline.len() < self.config.requests_max
            && pipeline.response_bytes() + self.out_queue.borrow().len_bytes() < self.config.unsent_bytes_max
            && self.close_mode.get().is_none()
            && self.move_target.get().is_none()
            && !self.is_muted()
    }

    fn mute(&self, mute_ms: u64) {
        let until_ms = clock::monotonic_ms().saturating_add(mute_ms);
        self.muted_until_ms.set(self.muted_until_ms.get().max(until_ms));
    }

    pub(super) fn is_muted(&self) -> bool {
        self.muted_until_ms.get() > 0 && clock::monotonic_ms() < self.muted_until_ms.get()
    }
}

/// The pipeline slot of the request that is being started; see [`super::Service::call`].
pub struct Slot {
    pub(super) shared: Rc<Shared>,
    pub(super) sequence: u64,
}

impl std::fmt::Debug for Slot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Slot({} of connection {})", self.sequence, self.shared.info.id)
    }
}

impl Slot {
    /// Returns the connection's details.
    #[must_use]
    pub fn info(&self) -> &ConnectionInfo {
        &self.shared.info
    }

    /// Requests that the connection move to another shard of the node. The connection moves once the
    /// responses to this request and all earlier ones have been sent. The move is cancelled if that takes too
    /// long or the target shard cannot accept the connection.
    ///
    /// Call this only within [`super::Service::call`]. At any other time, the move could lose a request that
    /// is waiting to start.
    pub fn move_to(&self, shard: usize) {
        self.shared.request_move(shard);
    }

    /// Takes this request out of the shard's budget, because it waits for requests that have yet to be read. Internal.
    #[doc(hidden)]
    pub fn release_budget(&self) {
        let bytes = self.shared.pipeline.borrow_mut().take_request_bytes(self.sequence);
        self.shared.request_budget.release_request(bytes);
    }

    /// Sets the counter for the connection's unsent responses if they are large, until its next request. Internal.
    #[doc(hidden)]
    pub fn count_response_in(&self, listing: Option<ListingBytes>) {
        self.shared.charge_unsent(self.shared.unsent().followed_by(listing));
    }

    /// Returns a future that runs `request`, but drops it at its first wake-up after the connection has closed. Internal.
    #[doc(hidden)]
    pub fn cancel_on_close(
        &self,
        mut request: Pin<Box<dyn Future<Output = Outcome>>>,
    ) -> Pin<Box<dyn Future<Output = Outcome>>> {
        let shared = self.shared.clone();
        Box::pin(poll_fn(move |context| match shared.close_mode() {
            Some(CloseMode::Abort) => Poll::Ready(Outcome::NoReply),
            _ => request.as_mut().poll(context),
        }))
    }

    /// Starts no further request of this connection for `mute_ms` milliseconds.
    pub fn mute(&self, mute_ms: u64) {
        self.shared.mute(mute_ms);
    }

    /// Lets further requests accumulate for up to `pause_ms` after the response, unless the client waits for responses. Returns
    /// whether such a pause has preceded this request. Internal.
    #[doc(hidden)]
    pub fn coalesce_next_requests(&self, pause_ms: u64) -> bool {
        self.shared.coalescing_ms.set(pause_ms);
        self.shared.has_paused.take()
    }

    /// Returns a handle that completes this request later, from any task of this shard. Use it with
    /// [`super::Call::Deferred`].
    pub fn responder(&self) -> Responder {
        Responder { shared: self.shared.clone(), sequence: self.sequence }
    }
}

/// Completes one request. Dropping it unused closes the connection, because the client would otherwise wait
/// forever.
#[derive(Debug)]
#[must_use = "a request whose responder is dropped closes its connection"]
pub struct Responder {
    shared: Rc<Shared>,
    sequence: u64,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "connection {}", self.info.id)
    }
}

impl Responder {
    /// Completes the request. Has no effect if the connection has closed.
    pub fn complete(self, outcome: Outcome) {
        self.shared.complete(self.sequence, outcome);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        // A second completion has no effect, so this closes the connection only if the responder was never
        // used.
        self.shared.complete(self.sequence, Outcome::Close(CloseReason::Abandoned));
    }
}
