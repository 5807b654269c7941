//! Manages all connections of one shard: adopts sockets, closes idle connections, moves connections to other
//! shards, and closes all of them at shutdown.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;

use super::budget::RequestBudget;
use super::moving::{self, BufferedInput, MovedConnection, ShardChannels};
use super::reader::Reader;
use super::shared::{CloseMode, Shared};
use super::{CloseReason, ConnectionConfig, ConnectionInfo, ResponseBudget, Service, writer};
use crate::acceptor::{Accepted, Permit};
use crate::rt::clock;
use crate::rt::event::Event;
use crate::rt::executor::{sleep, spawn};
use crate::rt::mailbox::{Receiver, Sender};
use crate::rt::scratch::Scratch;
use crate::rt::socket::Socket;
use crate::rt::transport::Transport;

/// Maximum interval between checks for idle connections.
const SWEEP_INTERVAL_MS_MAX: u64 = 1_000;
/// At shutdown, a connection that has been idle for `SHUTDOWN_IDLE_MS` is closed, because its client is unlikely to
/// be sending a request at that moment. A connection that is never idle is closed after `BUSY_CLOSE_AFTER`, once its
/// requests have been answered.
const SHUTDOWN_IDLE_MS: u64 = 100;
const BUSY_CLOSE_AFTER: Duration = Duration::from_millis(500);
/// Interval between checks for idle connections at shutdown.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// If other connections are waiting for memory, a connection that stalls partway through a frame is closed
/// after this time.
const STALL_TIMEOUT_MS: u64 = 30_000;

/// Counters of a shard's connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionStats {
    /// Number of open connections.
    pub open: usize,
    /// Bytes received.
    pub received_bytes: u64,
    /// Bytes sent.
    pub sent_bytes: u64,
    /// Requests started.
    pub requests: u64,
    /// Connections that came from other shards.
    pub arrivals: u64,
    /// Bytes currently held by in-flight and partially received requests.
    pub request_bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    received_bytes: Cell<u64>,
    sent_bytes: Cell<u64>,
    requests: Cell<u64>,
    moved_in: Cell<u64>,
    /// Bytes held by unauthenticated clients.
    pub(super) unauthenticated_bytes: Cell<usize>,
}

impl Counters {
    pub(super) fn count_received(&self, bytes: usize) {
        self.received_bytes.set(self.received_bytes.get() + bytes as u64);
    }

    pub(super) fn count_sent(&self, bytes: usize) {
        self.sent_bytes.set(self.sent_bytes.get() + bytes as u64);
    }

    pub(super) fn count_request(&self) {
        self.requests.set(self.requests.get() + 1);
    }

    pub(super) fn count_moved_in(&self) {
        self.moved_in.set(self.moved_in.get() + 1);
    }
}

/// The shutdown stage of the shard's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShutdownStage {
    /// Shutdown has not begun.
    Serving,
    /// Each connection is closed once it is idle. New connections are still served, and are also closed once
    /// they are idle.
    Closing,
    /// All connections are closed, and new ones are closed immediately.
    Closed,
}

/// The connections of one shard.
pub struct Connections<S: Service> {
    service: Rc<S>,
    config: ConnectionConfig,
    channels: ShardChannels<S::Connection>,
    request_budget: Rc<RequestBudget>,
    response_budget: Rc<ResponseBudget>,
    scratch: Scratch,
    counters: Counters,
    open_connections: RefCell<BTreeMap<u64, Rc<Shared>>>,
    stage: Cell<ShutdownStage>,
    connection_closed: Event,
}

impl<S: Service> std::fmt::Debug for Connections<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Connections({} open)", self.open_connections.borrow().len())
    }
}

impl<S: Service> Connections<S> {
    /// Creates an empty set on the calling shard, whose connections never move. Idle connections are
    /// monitored until the set is dropped.
    #[must_use]
    pub fn new(service: Rc<S>, config: ConnectionConfig) -> Rc<Self> {
        Self::with_channels(service, config, Vec::new())
    }

    /// Like [`Self::new`], but connections may move to the shards in `channels`.
    #[must_use]
    pub fn with_channels(
        service: Rc<S>,
        config: ConnectionConfig,
        channels: ShardChannels<S::Connection>,
    ) -> Rc<Self> {
        Self::with_response_budget(service, config, channels, Rc::new(ResponseBudget::new(usize::MAX)))
    }

    /// Like [`Self::with_channels`], with a budget for unsent responses that is shared with the service.
    #[must_use]
    pub fn with_response_budget(
        service: Rc<S>,
        config: ConnectionConfig,
        channels: ShardChannels<S::Connection>,
        response_budget: Rc<ResponseBudget>,
    ) -> Rc<Self> {
        let set = Rc::new(Self {
            service,
            config,
            channels,
            request_budget: Rc::new(RequestBudget::new(config.shard_request_bytes_max)),
            response_budget,
            scratch: Scratch::default(),
            counters: Counters::default(),
            open_connections: RefCell::default(),
            stage: Cell::new(ShutdownStage::Serving),
            connection_closed: Event::new(),
        });
        spawn(sweep(Rc::downgrade(&set)));
        set
    }

    /// Adopts sockets from the acceptor until [`Self::drain`].
    pub async fn serve(self: Rc<Self>, mut inbox: Receiver<Accepted>) {
        loop {
            let accepted = inbox.recv().await;
            self.adopt(accepted);
        }
    }

    /// Serves a socket in its own task. After [`Self::drain`], drops the socket instead.
    pub fn adopt(self: &Rc<Self>, accepted: Accepted) {
        if self.is_drained() {
            return;
        }
        let Accepted { id, socket, peer, local, listener, permit } = accepted;
        let info = ConnectionInfo { id, peer, local, listener };
        self.response_budget.cap_socket(&socket);
        let socket = Socket::adopt(socket);
        let transport = match self.service.security(&info) {
            None => Transport::plain(socket),
            Some(config) => match Transport::server(socket, config) {
                Ok(transport) => transport,
                Err(error) => return tracing::error!(%error, "cannot set up TLS for a connection"),
            },
        };
        let connection = self.service.connected(&info);
        let buffered_input = BufferedInput::new(self.config.frame_bytes_max);
        self.clone().serve_in_task(
            self.new_shared_state(info),
            transport,
            permit,
            connection,
            buffered_input,
        );
    }

    /// Creates the state that a connection's read and write sides share on this shard.
    pub(super) fn new_shared_state(&self, info: ConnectionInfo) -> Rc<Shared> {
        Rc::new(Shared::new(info, self.config, self.request_budget.clone(), self.response_budget.clone()))
    }

    pub(super) fn serve_in_task(
        self: Rc<Self>,
        shared: Rc<Shared>,
        socket: Transport,
        permit: Permit,
        connection: S::Connection,
        buffered_input: BufferedInput,
    ) {
        self.open_connections.borrow_mut().insert(shared.info.id, shared.clone());
        spawn(serve_connection(self, shared, socket, permit, connection, buffered_input));
    }

    pub(super) fn service(&self) -> &S {
        &self.service
    }

    pub(super) fn channels(&self) -> &[Sender<MovedConnection<S::Connection>>] {
        &self.channels
    }

    pub(super) fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Whether shutdown has begun, after which connections do not move.
    pub(super) fn is_shutting_down(&self) -> bool {
        self.stage.get() != ShutdownStage::Serving
    }

    /// Whether [`Self::drain`] has finished.
    pub(super) fn is_drained(&self) -> bool {
        self.stage.get() == ShutdownStage::Closed
    }

    /// Closes each connection once it has been idle for a short time. Requests that have arrived by then get
    /// a response. Connections still open after `grace` are aborted. Returns true if none had to be aborted.
    pub async fn drain(&self, grace: Duration) -> bool {
        self.stage.set(ShutdownStage::Closing);
        let started_ms = clock::monotonic_ms();
        let mut is_graceful = true;
        while !self.open_connections.borrow().is_empty() {
            let now_ms = clock::monotonic_ms();
            let elapsed = Duration::from_millis(now_ms - started_ms);
            if elapsed >= grace {
                is_graceful = false;
                self.close_all(CloseMode::Abort);
                self.wait_until_closed().await;
                break;
            }
            let open: Vec<_> = self.open_connections.borrow().values().cloned().collect();
            let is_due = |shared: &Rc<Shared>| {
                elapsed >= BUSY_CLOSE_AFTER || shared.has_been_idle(now_ms, SHUTDOWN_IDLE_MS)
            };
            open.iter().filter(|shared| is_due(shared)).for_each(|shared| shared.close_when_drained());
            let pause = async {
                sleep(CHECK_INTERVAL).await;
            };
            or(self.connection_closed.wait(), pause).await;
        }
        self.stage.set(ShutdownStage::Closed);
        is_graceful
    }

    /// Returns the counters.
    #[must_use]
    pub fn stats(&self) -> ConnectionStats {
        ConnectionStats {
            open: self.open_connections.borrow().len(),
            received_bytes: self.counters.received_bytes.get(),
            sent_bytes: self.counters.sent_bytes.get(),
            requests: self.counters.requests.get(),
            arrivals: self.counters.moved_in.get(),
            request_bytes: self.request_budget.used_bytes(),
        }
    }

    /// Removes a connection that has closed or moved.
    fn remove(&self, shared: &Shared) {
        // In-flight requests keep `shared` alive, so its send queue is released here.
        shared.out_queue.take();
        shared.update_response_budget();
        self.open_connections.borrow_mut().remove(&shared.info.id);
        self.connection_closed.notify();
    }

    async fn wait_until_closed(&self) {
        while !self.open_connections.borrow().is_empty() {
            self.connection_closed.wait().await;
        }
    }

    fn close_all(&self, close_mode: CloseMode) {
        let open: Vec<_> = self.open_connections.borrow().values().cloned().collect();
        for shared in open {
            shared.request_close(close_mode, CloseReason::Shutdown);
        }
    }

    /// While the response budget is nearly exhausted, closes connections that leave responses unread,
    /// starting with the connection that has the most unsent bytes. An unread listing may delay requests on any shard.
    fn close_slow_readers(&self, now_ms: u64) {
        let mut used_bytes = self.response_budget.used_bytes();
        if self.response_budget.unread_timeout_ms(used_bytes).is_none()
            && !self.response_budget.has_listings()
        {
            return;
        }
        let is_blocked = |shared: &&Rc<Shared>| !shared.out_queue.borrow().is_empty();
        let mut blocked: Vec<_> =
            self.open_connections.borrow().values().filter(is_blocked).cloned().collect();
        blocked.sort_by_key(|shared| std::cmp::Reverse(shared.unsent().bytes));
        for shared in blocked {
            let idle_ms = now_ms.saturating_sub(shared.last_activity_ms.get());
            let timeout_ms = self.response_budget.unread_timeout_ms(used_bytes);
            if timeout_ms
                .or(shared.unsent().unread_timeout_ms())
                .is_some_and(|timeout_ms| idle_ms >= timeout_ms)
            {
                used_bytes -= shared.unsent().bytes;
                shared.request_close(CloseMode::Abort, CloseReason::NotReading);
            }
        }
    }

    fn close_idle(&self, now_ms: u64) {
        let is_budget_exhausted = self.request_budget.is_exhausted();
        let open: Vec<_> = self.open_connections.borrow().values().cloned().collect();
        for shared in open {
            let idle_ms = now_ms.saturating_sub(shared.last_activity_ms.get());
            let is_busy = shared.pipeline.borrow().in_flight_count() > 0;
            let age_ms = now_ms.saturating_sub(shared.adopted_at_ms);
            if shared.is_unauthenticated.get() && age_ms >= self.config.stranger_ms {
                shared.request_close(CloseMode::Abort, CloseReason::Stranger);
            } else if idle_ms >= self.config.idle_ms && !is_busy {
                shared.request_close(CloseMode::Abort, CloseReason::Idle);
            } else if is_budget_exhausted && shared.is_within_frame.get() && idle_ms >= STALL_TIMEOUT_MS {
                shared.request_close(CloseMode::Abort, CloseReason::Stalled);
            }
        }
    }
}

/// Serves a connection until it ends or moves away.
async fn serve_connection<S: Service>(
    set: Rc<Connections<S>>,
    shared: Rc<Shared>,
    mut socket: Transport,
    mut permit: Permit,
    mut connection: S::Connection,
    mut buffered_input: BufferedInput,
) {
    loop {
        let (service, scratch, counters) = (&*set.service, &set.scratch, &set.counters);
        let mut reader =
            Reader::new(&shared, &socket, service, &mut connection, scratch, counters, buffered_input);
        let reading = async {
            reader.run().await;
            std::future::pending::<()>().await;
        };
        or(reading, writer::run(&shared, &socket, counters)).await;
        buffered_input = reader.into_buffered_input();
        if shared.close_mode().is_some() {
            break;
        }
        let Ok(duplicate) = socket.duplicate() else {
            // Temporarily out of file descriptors, so the connection stays on this shard.
            shared.cancel_move();
            continue;
        };
        let parts = (duplicate, socket.take_tls_state());
        match set
            .move_to_shard(&shared, moving::pack_for_move(&shared, parts, permit, connection, buffered_input))
        {
            Ok(()) => return set.remove(&shared),
            Err(returned) => {
                shared.cancel_move();
                let tls_state;
                MovedConnection { permit, connection, buffered_input, tls_state, .. } = *returned;
                socket.restore_tls_state(tls_state);
            }
        }
    }
    shared.abandon_requests();
    socket.close_gracefully();
    let reason = shared.close_reason();
    tracing::debug!(connection = shared.info.id, peer = %shared.info.peer, %reason, "connection closed");
    set.service.closed(connection, &reason);
    set.remove(&shared);
    drop(permit);
}

async fn sweep<S: Service>(set: Weak<Connections<S>>) {
    loop {
        let Some(connections) = set.upgrade() else { return };
        connections.close_idle(clock::monotonic_ms());
        connections.close_slow_readers(clock::monotonic_ms());
        let pause_ms = (connections.config.idle_ms / 4).clamp(1, SWEEP_INTERVAL_MS_MAX);
        drop(connections);
        sleep(Duration::from_millis(pause_ms)).await;
    }
}
