//! The admin endpoint: metrics, health and status of this node over HTTP, on a port of its own.
//!
//! ```text
//! GET /metrics                     Prometheus text (prometheus.rs)
//! GET /health, /health/live|ready  200 or 503, with the reasons in JSON (health.rs)
//! GET /v1/status                   the node at a glance (status.rs)
//! GET /v1/cluster                  nodes, the metadata group, links (cluster.rs)
//! GET /v1/partitions?after=&limit= partitions of this node, page by page
//! GET /v1/groups?after=&limit=     consumer groups of this node, page by page
//! ```
//! Over plain HTTP for everybody, or over HTTPS for those who may see the cluster (protection.rs); `/health` is
//! always for everybody.
//!
//! Runs on plain threads, never on a shard. Figures that change all the time are atomics; figures from inside
//! a shard are requested by mailbox (inspect.rs) with a deadline, so that a shard that hangs never makes this
//! endpoint hang.
//!
//! Reading order: `http.rs` (the server; `channel.rs` has its connections), this file (the paths and their
//! answers), `protection.rs`, `inspect.rs`, `lag.rs`, then one file an answer; the `cluster` commands find the endpoint by
//! `signpost.rs`.
//!
//! Invariants: a scrape never blocks a shard; every answer is bounded by a named limit; the endpoint serves
//! from before recovery to the end of a clean stop.

pub mod certificates;
mod channel;
mod cluster;
mod collector;
mod credentials;
mod health;
mod http;
mod inspect;
mod lag;
mod process;
mod prometheus;
mod protection;
mod raft_metrics;
mod request;
mod security_metrics;
mod shares;
pub mod signpost;
mod status;
mod transactions;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use chronik_net::acceptor::{AcceptorStats, BoundListener};
use chronik_net::rt::clock;
use chronik_net::rt::mailbox::Sender;
use chronik_wal::types::NodeId;
use rustls::ServerConfig;

use self::http::{Server, Site, Visitor};
pub use self::protection::Protection;
use self::request::{Get, Response};
use crate::metadata::snapshot::Snapshot;
use crate::metrics::ShardMetrics;
use crate::runtime::pump::Mail;

/// Bytes of a request's head at most.
const HEAD_BYTES_MAX: usize = 8 << 10;

/// The same where requests show who sends them: a bearer's token with many groups in it is long.
const HEAD_WITH_TOKEN_BYTES_MAX: usize = 128 << 10;

/// The parts of a running node that the endpoint looks at.
#[derive(Debug)]
pub struct NodeView {
    /// This node.
    pub node: NodeId,
    /// Where its data lies.
    pub data_dir: PathBuf,
    /// Where its write-ahead log lies, if not there.
    pub wal_dir: Option<PathBuf>,
    /// Its Kafka listeners: name and address.
    pub listeners: Vec<(String, SocketAddr)>,
    /// The mailbox of every shard, in order.
    pub shards: Vec<Sender<Mail>>,
    /// The counters of every shard, in order.
    pub metrics: Vec<Arc<ShardMetrics>>,
    /// The published metadata.
    pub snapshot: Arc<ArcSwap<Snapshot>>,
    /// The counters of the acceptor.
    pub acceptor: Arc<AcceptorStats>,
}

/// What the endpoint's threads share.
#[derive(Debug)]
struct State {
    started_ms: u64,
    protection: Protection,
    /// Empty until the shards run.
    view: OnceLock<NodeView>,
    /// Whether clients are let in.
    open: AtomicBool,
    /// Whether all replicas have been in sync at some time since the start.
    caught_up: AtomicBool,
    stopping: AtomicBool,
}

impl State {
    fn new(protection: Protection) -> Self {
        let started_ms = clock::boottime_ms();
        Self {
            started_ms,
            protection,
            view: OnceLock::new(),
            open: AtomicBool::new(false),
            caught_up: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
        }
    }

    fn uptime_ms(&self) -> u64 {
        clock::boottime_ms().saturating_sub(self.started_ms)
    }

    fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire)
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }
}

impl Site for State {
    fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.protection.identity.as_ref().map(|identity| identity.load().config.clone())
    }

    fn shook_hands(&self, succeeded: bool) {
        self.protection.security.audit.counts.admin.count(succeeded);
    }

    fn head_bytes_max(&self) -> usize {
        if self.protection.is_on() { HEAD_WITH_TOKEN_BYTES_MAX } else { HEAD_BYTES_MAX }
    }

    fn answer(&self, get: &Get, visitor: &Visitor) -> Response {
        answer(self, get, visitor)
    }
}

/// The running endpoint. Dropping it closes the port.
#[derive(Debug)]
pub struct AdminEndpoint {
    state: Arc<State>,
    address: SocketAddr,
    _server: Server,
}

impl AdminEndpoint {
    /// Serves on a port that is bound. Until [`AdminEndpoint::runs`] everything but liveness is answered 503.
    ///
    /// # Errors
    /// When the thread or its eventfd cannot be had.
    pub fn start(listener: BoundListener, protection: Protection) -> io::Result<Self> {
        let address = listener.address();
        if protection.takes_plain_passwords() && !address.ip().is_loopback() {
            tracing::warn!(%address, "passwords come to the admin endpoint in plain text: set tls.admin = true");
        }
        let state = Arc::new(State::new(protection));
        let server = Server::start(listener, state.clone())?;
        Ok(Self { state, address, _server: server })
    }

    /// The address it listens on, with the port that the system chose.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The shards run from now on. To be called once.
    pub fn runs(&self, view: NodeView) {
        let first = self.state.view.set(view).is_ok();
        debug_assert!(first, "a node begins to run once");
    }

    /// Clients are let in from now on.
    pub fn opens(&self) {
        self.state.open.store(true, Ordering::Release);
    }

    /// The node stops: it is not ready any more.
    pub fn stops(&self) {
        self.state.stopping.store(true, Ordering::Release);
    }
}

/// Every path and what answers it once the shards run.
fn answer(state: &State, get: &Get, visitor: &Visitor) -> Response {
    match get.path() {
        "/health" => return health::both(state),
        "/health/live" => return health::live(state),
        "/health/ready" => return health::ready(state),
        "/" if !state.protection.is_on() => return Response::json(200, &status::index()),
        "/" | "/metrics" | "/v1/status" | "/v1/cluster" | "/v1/partitions" | "/v1/groups"
        | "/v1/transactions" => {}
        _ => return Response::error(404, "no such path; GET / lists them"),
    }
    let Some(view) = state.view.get() else {
        return Response::error(503, "starting: the data is being recovered");
    };
    let security = view.snapshot.load().security.clone();
    if let Err(refusal) = state.protection.admit(get, visitor, &security) {
        return refusal;
    }
    match get.path() {
        "/" => Response::json(200, &status::index()),
        "/metrics" => prometheus::metrics(state, view),
        "/v1/status" => status::status(state, view),
        "/v1/cluster" => cluster::cluster(view),
        "/v1/partitions" => status::partitions(view, get),
        "/v1/transactions" => transactions::transactions(view, get),
        _ => status::groups(view, get),
    }
}

#[cfg(test)]
mod tests;
