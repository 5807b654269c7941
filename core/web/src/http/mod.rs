//! The HTTP/1 server of the admin endpoint, the console and the schema registry, on `hyper`.
//!
//! Each port has one thread for its sockets, and starts worker threads on demand, on which a [`Site`] may block.
//! None of these threads is a shard. This file accepts connections, and `connection.rs` serves one.
//!
//! Invariants:
//! - Connections, request heads, bodies, workers and the time that a client may take are all limited.
//! - At the connection limit, new clients wait in the listen backlog. The connection whose client has been silent
//!   the longest is closed for them, so idle clients cannot lock others out.

mod connection;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use bytes::Bytes;
use chronik_net::acceptor::BoundListener;
use futures_lite::future::or;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::net::TcpListener;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::{AbortHandle, LocalSet, spawn_local};
use tokio::time::{Instant, sleep};

/// Number of connections that a port serves at once, at a low and at a high open file limit.
pub const CONNECTIONS_MIN: usize = 32;
const CONNECTIONS_MAX: usize = 256;

/// Time for which a client must have been silent before its connection is closed for another client.
const IDLE_MIN: Duration = Duration::from_millis(250);

/// Pause when the port is full of active connections, or the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Total size of the large request bodies that a port holds.
const BODIES_BYTES_MAX: usize = 4 << 20;

/// A request with its whole body.
pub type Request = hyper::Request<Bytes>;
/// A response with its whole body.
pub type Response = hyper::Response<Bytes>;

/// The client, as identified by its connection.
#[derive(Clone, Debug)]
pub struct ClientInfo {
    /// The client's IP address.
    pub address: IpAddr,
    /// The certificate chain presented in the TLS handshake, leaf first.
    pub certificates: Option<Vec<CertificateDer<'static>>>,
}

/// The limits of a port.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum size of a request line with its headers. A longer head gets 431. At least 8 KiB.
    pub head_bytes: usize,
    /// Maximum size of a request body. A longer body gets 413. With 0, bodies are ignored.
    pub body_bytes: usize,
    /// Maximum number of requests that are being handled or whose response is being sent.
    pub workers: usize,
    /// Whether a connection may carry several requests.
    pub keeps_alive: bool,
    /// The amount by which the scheduling priority of the port's threads is lowered.
    pub niceness: i32,
    /// The port serves this many times [`connections_max`].
    pub connections_factor: usize,
    /// Whether a request body may be chunked. Otherwise it gets 411.
    pub accepts_chunks: bool,
}

/// The work that a request needs.
#[non_exhaustive]
pub enum Workload {
    /// None: this is the response.
    Done(Response),
    /// A worker.
    Ordinary,
    /// A worker that may wait for long. Such requests get at most half of the workers.
    Slow,
}

/// The application behind a port.
pub trait Site: Send + Sync {
    /// Returns the limits of the port.
    fn limits(&self) -> Limits;

    /// Returns the TLS configuration for a new connection, or `None` for plain HTTP.
    fn tls(&self) -> Option<Arc<ServerConfig>>;

    /// Called when a TLS handshake has finished.
    fn handshake_finished(&self, _succeeded: bool) {}

    /// Classifies a request on the port's own thread. Must not block.
    fn workload(&self, _request: &Request) -> Workload {
        Workload::Ordinary
    }

    /// Handles a request on a worker thread.
    fn respond(&self, request: &Request, client: &ClientInfo) -> Response;

    /// Returns the response to a request that the server rejects. Must not block.
    fn reject(&self, status: u16, reason: &str) -> Response;
}

/// Returns the number of connections that a port serves at once under an open file limit.
pub fn connections_max(open_files: u64) -> usize {
    usize::try_from(open_files / 16).unwrap_or(usize::MAX).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX)
}

/// A running server. Dropping it closes the port and its connections.
#[derive(Debug)]
pub struct Server {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Server {
    /// Starts accepting connections. The threads are named after the listener.
    ///
    /// # Errors
    /// If the thread or its event loop cannot be created.
    pub fn start(listener: BoundListener, site: Arc<dyn Site>) -> io::Result<Self> {
        let limits = site.limits();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .max_blocking_threads(limits.workers)
            .thread_name(format!("{}-worker", listener.name()))
            .build()?;
        let socket = std::net::TcpListener::from(listener.as_fd().try_clone_to_owned()?);
        socket.set_nonblocking(true)?;
        let socket = {
            let _context = runtime.enter();
            TcpListener::from_std(socket)?
        };
        let (stop, stop_receiver) = oneshot::channel();
        let run = move || {
            // On Linux this affects only the calling thread, and the workers inherit it.
            let _ = rustix::process::nice(limits.niceness);
            let port = Rc::new(Port::new(site));
            LocalSet::new()
                .block_on(&runtime, or(async { _ = stop_receiver.await }, port.accept_loop(socket)));
            runtime.shutdown_background();
        };
        let thread = thread::Builder::new().name(listener.name().to_owned()).spawn(run)?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// What a connection is waiting for.
#[derive(Default)]
struct ConnectionActivity {
    /// The time since which it has been waiting for its client; `None` while a request is being handled.
    waiting_since: Cell<Option<Instant>>,
    /// The worker slot of its last response, which is alive until that response has been sent.
    response_permit: RefCell<Weak<OwnedSemaphorePermit>>,
}

impl ConnectionActivity {
    /// Returns the time since which the client has been silent, unless it is being sent a response.
    fn idle_since(&self) -> Option<Instant> {
        self.waiting_since.get().filter(|_| self.response_permit.borrow().strong_count() == 0)
    }
}

/// The state that the connections of a port share.
struct Port {
    site: Arc<dyn Site>,
    limits: Limits,
    worker_permits: Arc<Semaphore>,
    slow_permits: Arc<Semaphore>,
    /// One permit per byte of a large request body.
    body_budget: Semaphore,
    connections: RefCell<BTreeMap<u64, (Rc<ConnectionActivity>, AbortHandle)>>,
    connection_closed: Notify,
}

impl Port {
    fn new(site: Arc<dyn Site>) -> Self {
        let limits = site.limits();
        Self {
            site,
            limits,
            worker_permits: Arc::new(Semaphore::new(limits.workers)),
            slow_permits: Arc::new(Semaphore::new(limits.workers / 2)),
            body_budget: Semaphore::new(BODIES_BYTES_MAX.max(limits.body_bytes)),
            connections: RefCell::default(),
            connection_closed: Notify::new(),
        }
    }

    async fn accept_loop(self: Rc<Self>, listener: TcpListener) {
        let open_files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let connections_max =
            connections_max(open_files.unwrap_or(u64::MAX)) * self.limits.connections_factor;
        for id in 0..=u64::MAX {
            let Ok((socket, client)) = listener.accept().await else {
                sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            while self.connections.borrow().len() >= connections_max && !self.close_longest_idle() {
                or(self.connection_closed.notified(), sleep(ACCEPT_BACKOFF)).await;
            }
            let activity = Rc::new(ConnectionActivity {
                waiting_since: Cell::new(Some(Instant::now())),
                ..ConnectionActivity::default()
            });
            let (port, task_activity) = (self.clone(), activity.clone());
            let task = spawn_local(async move {
                Box::pin(connection::serve(&port, socket, client, &task_activity)).await;
                port.connections.borrow_mut().remove(&id);
                port.connection_closed.notify_one();
            });
            self.connections.borrow_mut().insert(id, (activity, task.abort_handle()));
            // Lets a closed connection release its descriptor, and the new one read its request.
            tokio::task::yield_now().await;
        }
    }

    /// Closes the connection whose client has been silent the longest. Returns false if all clients are active.
    fn close_longest_idle(&self) -> bool {
        let mut connections = self.connections.borrow_mut();
        let oldest =
            connections.iter().filter_map(|(id, (activity, _))| Some((activity.idle_since()?, *id))).min();
        let idle = oldest.filter(|(since, _)| since.elapsed() >= IDLE_MIN);
        idle.and_then(|(_, id)| connections.remove(&id)).map(|(_, task)| task.abort()).is_some()
    }
}
