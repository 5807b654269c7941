//! The admin endpoint: metrics, health and status of this node over HTTP, on a separate port.
//!
//! ```text
//! GET /metrics                     Prometheus text (prometheus.rs)
//! GET /metrics/clients             the metrics that clients push (client_metrics.rs)
//! GET /health, /health/live|ready  200 or 503, with the reasons in JSON (health.rs)
//! GET /health/safe-to-stop?wait_s= 200 or 503: whether a majority needs this node (safe_stop.rs)
//! GET /v1/status                   summary of the node (status.rs)
//! GET /v1/cluster                  nodes, metadata quorum, peer connections (cluster.rs)
//! GET /v1/partitions?after=&limit= partitions of this node, paginated
//! GET /v1/groups?after=&limit=     consumer groups of this node, paginated
//! ```
//! By default the endpoint uses plain HTTP and is open to everyone. With HTTPS, clients must authenticate.
//! With ACLs, they need DESCRIBE permission on the cluster (access.rs). `/health` never requires
//! authentication.
//!
//! The endpoint runs on ordinary threads, never on a shard. It reads frequently changing values from atomics.
//! It requests a shard's internal values through the shard's mailbox (inspect.rs) with a deadline, so a hung
//! shard cannot hang the endpoint.
//!
//! Reading order: this file (routing; the server is `chronik_core_web::http`), `request.rs`,
//! `access.rs`, `inspect.rs`, `lag.rs`, then one file per response. The `cluster` commands discover the
//! endpoint through `net/client/src/local_admin.rs`.
//!
//! Invariants: a scrape never blocks a shard; every response is bounded by a named limit; the endpoint is
//! available from before recovery until the end of a clean shutdown.

mod access;
mod catch_up;
pub(crate) mod certificates;
mod client_metrics;
mod cluster;
mod collector;
mod health;
mod inspect;
mod lag;
mod mirrors;
mod process;
mod prometheus;
mod raft_metrics;
mod request;
mod safe_stop;
mod security_metrics;
mod services;
mod shares;
mod status;
mod tiering;
mod transactions;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use arc_swap::ArcSwap;
use chronik_core_mirror::Mirrors;
use chronik_core_registry::Registry;
use chronik_core_web::http::{ClientInfo, Limits, Server, Site, Workload};
use chronik_core_web::{Authenticator as _, http};
use chronik_net::acceptor::{AcceptorStats, BoundListener};
use chronik_net::rt::clock;
use chronik_net::rt::mailbox::Sender;
use chronik_wal::types::NodeId;
use rustls::ServerConfig;

pub(crate) use self::access::EndpointSecurity;
use self::request::{GetRequest, Response};
use crate::client_metrics::ClientMetrics;
use crate::metadata::snapshot::Snapshot;
use crate::metrics::ShardMetrics;
use crate::runtime::directory_watch::DirectoryWatch;
use crate::runtime::peers::Acceptances;
use crate::runtime::pump::MailboxItem;

/// Maximum size of a request head (the request line and the headers), in bytes.
const HEAD_BYTES_MAX: usize = 8 << 10;

/// Maximum size of a request head when authentication is on, in bytes. The limit is higher because a bearer
/// token that lists many groups is long.
const HEAD_WITH_TOKEN_BYTES_MAX: usize = 128 << 10;

/// Maximum number of requests that are handled at once. Further ones wait.
const WORKERS_MAX: usize = 32;

/// The parts of a running node that the endpoint reads.
#[derive(Debug)]
pub struct NodeView {
    /// This node.
    pub node: NodeId,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The WAL directory, if separate from the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Name and address of each Kafka listener.
    pub listeners: Vec<(String, SocketAddr)>,
    /// The mailbox of every shard, in order.
    pub shards: Vec<Sender<MailboxItem>>,
    /// The counters of every shard, in order.
    pub metrics: Vec<Arc<ShardMetrics>>,
    /// The published metadata.
    pub snapshot: Arc<ArcSwap<Snapshot>>,
    /// The counters of the acceptor.
    pub acceptor: Arc<AcceptorStats>,
    /// The URL of the object store.
    pub store_url: Option<String>,
    /// The node's mirror threads.
    pub mirrors: Arc<Mirrors>,
    /// The node's schema registry.
    pub registry: Arc<Registry>,
    /// The node's load balancer.
    pub balancer: Arc<chronik_core_balancer::Service>,
    /// The metrics that clients push to the node.
    pub client_metrics: Arc<ClientMetrics>,
}

/// State shared by the endpoint's threads.
#[derive(Debug)]
struct State {
    started_ms: u64,
    endpoint_security: EndpointSecurity,
    /// Empty until the shards run.
    view: OnceLock<NodeView>,
    directories: OnceLock<DirectoryWatch>,
    acceptances: OnceLock<Arc<Acceptances>>,
    /// Whether client connections are accepted.
    is_accepting_clients: AtomicBool,
    /// The time since which they are accepted.
    accepting_since_ms: OnceLock<u64>,
    catch_up: Mutex<catch_up::CatchUp>,
    /// Whether `disk_reserve` was at least the size of the disk at startup.
    is_reserve_too_large: AtomicBool,
    stopping: AtomicBool,
}

impl State {
    fn new(endpoint_security: EndpointSecurity) -> Self {
        let started_ms = clock::boottime_ms();
        Self {
            started_ms,
            endpoint_security,
            view: OnceLock::new(),
            directories: OnceLock::new(),
            acceptances: OnceLock::new(),
            is_accepting_clients: AtomicBool::new(false),
            accepting_since_ms: OnceLock::new(),
            catch_up: Mutex::default(),
            is_reserve_too_large: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
        }
    }

    fn uptime_ms(&self) -> u64 {
        clock::boottime_ms().saturating_sub(self.started_ms)
    }

    fn accepts_clients(&self) -> bool {
        self.is_accepting_clients.load(Ordering::Acquire)
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }
}

impl Site for State {
    fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.endpoint_security.tls()
    }

    fn handshake_finished(&self, succeeded: bool) {
        self.endpoint_security.security.audit.counts.admin.count(succeeded);
    }

    fn limits(&self) -> Limits {
        let head_bytes =
            if self.endpoint_security.is_enabled() { HEAD_WITH_TOKEN_BYTES_MAX } else { HEAD_BYTES_MAX };
        Limits {
            head_bytes,
            body_bytes: 0,
            workers: WORKERS_MAX,
            keeps_alive: false,
            niceness: 0,
            connections_factor: 1,
            accepts_chunks: false,
        }
    }

    fn workload(&self, request: &http::Request) -> Workload {
        let may_wait = GetRequest::from_http(request).is_ok_and(|request| request.path() == safe_stop::PATH);
        if may_wait { Workload::Slow } else { Workload::Ordinary }
    }

    fn respond(&self, request: &http::Request, client: &ClientInfo) -> http::Response {
        GetRequest::from_http(request)
            .map_or_else(|rejection| rejection, |get_request| route(self, &get_request, client))
            .into()
    }

    fn reject(&self, status: u16, reason: &str) -> http::Response {
        Response::error(status, reason).into()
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
    /// Starts serving on a bound port. Until [`AdminEndpoint::set_running`] is called, every request except the
    /// liveness check gets 503.
    ///
    /// # Errors
    /// If the thread or its event loop cannot be created.
    pub fn start(listener: BoundListener, endpoint_security: EndpointSecurity) -> io::Result<Self> {
        let address = listener.address();
        if endpoint_security.accepts_plaintext_passwords() && !address.ip().is_loopback() {
            tracing::warn!(%address, "the admin endpoint accepts passwords over plain HTTP: set tls.admin = true");
        }
        let state = Arc::new(State::new(endpoint_security));
        let server = Server::start(listener, state.clone())?;
        Ok(Self { state, address, _server: server })
    }

    /// Returns the listening address, including the port that the OS assigned.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Records that the shards are running. Must be called only once.
    pub fn set_running(&self, view: NodeView) {
        let first = self.state.view.set(view).is_ok();
        debug_assert!(first, "set_running() must be called only once");
    }

    /// Makes the health reports check the node's directories. Only the first call counts.
    pub(crate) fn set_directories(&self, directories: DirectoryWatch) {
        _ = self.state.directories.set(directories);
    }

    /// Lets the health reports name the nodes for which an election waits. Only the first call counts.
    pub(crate) fn set_acceptances(&self, acceptances: Arc<Acceptances>) {
        _ = self.state.acceptances.set(acceptances);
    }

    /// Makes the node unready while its disk is full, so that a rolling restart spreads such a setting no further.
    pub(crate) fn set_reserve_too_large(&self) {
        self.state.is_reserve_too_large.store(true, Ordering::Release);
    }

    /// Records that client connections are accepted.
    pub fn set_accepting_clients(&self) {
        self.state.accepting_since_ms.get_or_init(clock::boottime_ms);
        self.state.is_accepting_clients.store(true, Ordering::Release);
    }

    /// Records that the node is shutting down. The readiness check fails from then on.
    pub fn set_stopping(&self) {
        self.state.stopping.store(true, Ordering::Release);
    }
}

/// Routes a request to the handler of its path.
fn route(state: &State, get_request: &GetRequest, client: &ClientInfo) -> Response {
    match get_request.path() {
        "/health" => return health::live_and_ready(state),
        "/health/live" => return health::live(state),
        "/health/ready" => return health::ready(state),
        safe_stop::PATH => return safe_stop::respond(state, get_request),
        "/" if !state.endpoint_security.is_enabled() => return Response::json(200, &status::index()),
        "/" | "/metrics" | "/v1/status" | "/v1/cluster" | "/v1/partitions" | "/v1/groups"
        | "/v1/transactions" | "/metrics/clients" => {}
        _ => return Response::error(404, "no such path; GET / lists the available paths"),
    }
    let Some(view) = state.view.get() else {
        return Response::error(503, "starting: recovery is in progress");
    };
    let security = view.snapshot.load().security.clone();
    if let Err(rejection) = state.endpoint_security.authorize_request(get_request, client, &security) {
        let is_stale =
            rejection.status == 403 && state.endpoint_security.security.has_stale_acls(clock::boottime_ms);
        return if is_stale && get_request.path() == "/metrics" {
            health::condition_metrics_only(state, view)
        } else {
            rejection
        };
    }
    match get_request.path() {
        "/" => Response::json(200, &status::index()),
        "/metrics" => prometheus::metrics(state, view),
        "/metrics/clients" => client_metrics::scrape(view),
        "/v1/status" => status::status(state, view),
        "/v1/cluster" => cluster::cluster(view),
        "/v1/partitions" => status::partitions(view, get_request),
        "/v1/transactions" => transactions::transactions(view, get_request),
        _ => status::groups(view, get_request),
    }
}

#[cfg(test)]
mod tests;
