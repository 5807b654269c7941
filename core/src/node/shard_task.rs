//! The executor of one shard. It opens the shard, then runs the shard's pump (the loop that feeds it events
//! and executes its outputs), its cross-shard messaging and its connections.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use arc_swap::ArcSwap;
use chronik_core_mirror::Mirrors;
use chronik_core_registry::Registry;
use chronik_core_web::activity::History;
use chronik_net::acceptor::Accepted;
use chronik_net::connection::{
    ConnectionConfig, Connections, MovedConnection, ResponseBudget, ShardChannels,
};
use chronik_net::rt::event::Event as Wake;
use chronik_net::rt::executor::{sleep, spawn};
use chronik_net::rt::mailbox::{Sender, Unbound};
use chronik_security::sasl::Mechanism;
use chronik_wal::disk::Disk;
use chronik_wal::partition::JobClass;
use chronik_wal::recovery::write_mark;
use chronik_wal::shard_wal::WalConfig;
use chronik_wal::types::WalWriteNumber;
use chronik_wal_remote::{Store, StoreSettings};
use chronik_wal_scheduler::SharedLoad;

use super::data::ShardStart;
use super::memory::MemoryBudget;
use super::outdated::{self, Outdated};
use crate::client_metrics::ClientMetrics;
use crate::config::broker::BrokerConfig;
use crate::handlers::context::{Connection, HandlerContext};
use crate::handlers::data::fetch_session::SessionCache;
use crate::handlers::groups::modern::sessions::ShareSessions;
use crate::handlers::service::BrokerService;
use crate::handlers::telemetry::Telemetry;
use crate::metadata::snapshot::Snapshot;
use crate::metrics::ShardMetrics;
use crate::runtime::directory_watch::DirectoryWatch;
use crate::runtime::helpers::{JobQueues, start_threads};
use crate::runtime::password_thread::PasswordThread;
use crate::runtime::peers::{Notice, PeerNetwork, Peers};
use crate::runtime::pump::{MailboxItem, Pump, ShutdownProgress, run_mailbox};
use crate::runtime::router::{Router, flush_outgoing};
use crate::runtime::shared_wal::UnboundSide;
use crate::security::NodeSecurity;

/// Maximum time that shutdown waits for in-flight responses before it closes connections. By then no request
/// is waiting for records or for a consumer group, but a metadata change may still be waiting for the new
/// active controller.
const DRAIN_GRACE: Duration = Duration::from_secs(5);

/// Interval at which shutdown checks whether all shards have transferred their leaderships.
const LEADERSHIP_TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The inputs of one shard's thread.
pub struct ShardTask {
    /// The shard's startup parameters and recovered state.
    pub start: ShardStart,
    /// The shard's mailbox for cross-shard messages.
    pub mail: Unbound<MailboxItem>,
    /// Receiver for accepted client sockets.
    pub sockets: Unbound<Accepted>,
    /// Receiver for connections that move here from other shards; `None` on a node with one shard.
    pub moved: Option<Unbound<MovedConnection<Connection>>>,
    /// Senders for moving connections, indexed by shard; empty on a node with one shard.
    pub ways: ShardChannels<Connection>,
    /// The metrics of all shards, indexed by shard.
    pub of_all: Vec<Arc<ShardMetrics>>,
    /// The share sessions of the node.
    pub share_sessions: Arc<ShareSessions>,
    /// Senders to the mailboxes of all shards, indexed by shard.
    pub senders: Vec<Sender<MailboxItem>>,
    /// The published metadata.
    pub snapshot: Arc<ArcSwap<Snapshot>>,
    /// The node's authentication and authorization state.
    pub security: Arc<NodeSecurity>,
    /// The node's memory budget.
    pub memory: MemoryBudget,
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// The shard's counters for the I/O scheduler.
    pub(crate) load: SharedLoad,
    /// The shard's access to the shared WAL, if the node has one.
    pub(crate) shared_wal: Option<UnboundSide>,
    /// Checks the node's directories for health reports.
    pub(crate) directories: DirectoryWatch,
    /// The object store.
    pub store: Option<Arc<Store>>,
    /// The settings of the object store.
    pub store_settings: Option<StoreSettings>,
    /// The node's mirror threads.
    pub mirrors: Arc<Mirrors>,
    /// The node's schema registry.
    pub registry: Arc<Registry>,
    /// The node's load balancer.
    pub balancer: Arc<chronik_core_balancer::Service>,
    /// The node's recent activity.
    pub history: Arc<History>,
    /// The metrics that clients push to the node.
    pub client_metrics: Arc<ClientMetrics>,
    /// Whether WAL writes use `RWF_DSYNC` instead of a sync.
    pub uses_dsync: bool,
    /// The peer network and the receiver for inbound peer sockets; `None` on a standalone node.
    pub network: Option<(Arc<PeerNetwork>, Unbound<Accepted>)>,
    /// Sender for notices to the main thread.
    pub notices: mpsc::Sender<Notice>,
    /// Counters of the shards that have not yet finished each shutdown phase.
    pub remaining: ShutdownProgress,
    /// Reports that the shard is ready, or why it failed to start.
    pub ready: mpsc::Sender<Result<(), String>>,
}

impl ShardTask {
    /// Runs the shard until it stops.
    pub async fn run(self) {
        let ready = self.ready.clone();
        if let Err(error) = Box::pin(self.serve()).await {
            // The main thread exits the process with this message.
            let _ = ready.send(Err(error));
        }
    }

    async fn serve(self) -> Result<(), String> {
        let Self {
            start,
            mail: unbound_mailbox,
            sockets,
            moved,
            ways: channels,
            of_all: all_shard_metrics,
            share_sessions,
            senders,
            snapshot,
            security,
            memory,
            disk,
            load,
            shared_wal,
            directories,
            store,
            store_settings,
            mirrors,
            registry,
            history,
            balancer,
            client_metrics,
            uses_dsync,
            network,
            notices,
            remaining: shutdown_progress,
            ready,
        } = self;
        let (params, first_snapshot) = (start.seed.clone(), start.snapshot.clone());
        let config = &first_snapshot.config;
        // The mark of a corrupt WAL stays as it is, so that the operator can put an intact copy back.
        let wal_to_mark = start.recovered.damage.is_empty().then_some(&params.wal);
        // A node without an address for other nodes has never been a member of a larger cluster.
        let delay_ms = if network.is_some() { FORMATION_DELAY_MS } else { 0 };
        let shard = Rc::new(RefCell::new(
            start.open_with_formation_delay(&*disk, delay_ms).map_err(error_to_string)?,
        ));
        shard.borrow_mut().set_initial_free_space(super::disk_budget::free_bytes(&params.data_dir));
        let wal_disk_bytes = super::disk_budget::file_system_bytes(&params.wal.directory);
        shard.borrow_mut().set_wal_floor(
            super::disk_budget::wal_floor(params.limits.disk_reserve_bytes, wal_disk_bytes),
            !super::disk_budget::are_on_separate_disks(&params.wal.directory, &params.data_dir),
        );
        if params.shard.0 == 0 {
            let repaired = super::repaired::list(&*disk, &params.data_dir).map_err(error_to_string)?;
            shard.borrow_mut().announce_repairs(repaired);
        }
        let opening_write = shard.borrow().durable_wal_write();
        wal_to_mark.iter().for_each(|wal| mark_wal(&*disk, wal, opening_write));
        let mailbox = unbound_mailbox.bind().map_err(error_to_string)?;
        let sockets = sockets.bind().map_err(error_to_string)?;
        let shared_wal = shared_wal.map(UnboundSide::bind).transpose().map_err(error_to_string)?;
        let own_sender = &senders[usize::from(params.shard.0)];
        let helpers = start_threads(params.shard, JobClass::Request, own_sender).map_err(error_to_string)?;
        chronik_net::rt::writev::enable_sendfile(chronik_wal::disk::backing_file_of);
        let router = Rc::new(Router::new(params.shard, &senders, snapshot.clone()));

        let (network, peer_sockets) = network.unzip();
        let peers = Peers::start(router.clone(), network, notices, &first_snapshot);
        peers.set_shard(&shard);
        peers.enable_connection_moves(&senders);
        let has_sasl_plain = security
            .gates
            .values()
            .any(|listener_security| listener_security.mechanisms.contains(&Mechanism::Plain));
        let password_thread = match has_sasl_plain || security.token_secret.is_some() {
            true => Some(PasswordThread::start(security.clone(), params.shard.0).map_err(error_to_string)?),
            false => None,
        };
        let responses = Rc::new(ResponseBudget::new(memory.response_bytes()));
        let context = Rc::new(HandlerContext {
            responses: responses.clone(),
            wide_requests: memory.wide_requests(),
            last_large_metadata: RefCell::default(),
            router: router.clone(),
            own_shard: Rc::downgrade(&shard),
            node_probe: Box::new(peers.clone()),
            metrics: params.metrics.clone(),
            of_all: all_shard_metrics,
            share_sessions,
            watches: RefCell::default(),
            sessions: RefCell::new(new_session_cache(config, &params)),
            security,
            password_thread,
            store: store_settings,
            mirrors,
            history,
            balancer,
            registry: registry.clone(),
            telemetry: Telemetry::new(client_metrics),
            data_dir: params.data_dir.clone(),
            directories,
        });
        peers.set_relay_handler(crate::handlers::relay::request_handler(&context));
        let connection_limits = connection_config(config, params.shard_count, &memory);
        let connections = Connections::with_response_budget(
            Rc::new(BrokerService(context)),
            connection_limits,
            channels,
            responses,
        );
        let stop = Rc::new(Wake::new());
        if let Some(sockets) = peer_sockets {
            let sockets = sockets.bind().map_err(error_to_string)?;
            spawn(peers.clone().serve(sockets));
        }
        spawn(run_mailbox(mailbox, router.clone(), peers.clone(), stop.clone()));
        if router.has_other_shards() {
            spawn(flush_outgoing(router.clone()));
        }
        spawn(connections.clone().serve(sockets));
        if let Some(moved) = moved {
            let moved = moved.bind().map_err(error_to_string)?;
            spawn(connections.clone().serve_moved(moved));
        }
        let ShutdownProgress { leading: leading_shards, serving: serving_shards, .. } =
            shutdown_progress.clone();
        spawn(async move {
            stop.wait().await;
            // Keep serving clients until leadership has moved to other nodes. Clients then learn the new
            // leaders before their connections close.
            while leading_shards.load(Ordering::Acquire) > 0 {
                sleep(LEADERSHIP_TRANSFER_POLL_INTERVAL).await;
            }
            connections.drain(DRAIN_GRACE).await;
            serving_shards.fetch_sub(1, Ordering::AcqRel);
        });
        // Sending cannot fail, because the main thread is blocked waiting for this message.
        let _ = ready.send(Ok(()));
        let mut pump =
            Pump::new(shard.clone(), router, peers, snapshot, helpers, disk.clone(), shutdown_progress);
        let marker_disk = disk.clone();
        pump.on_outdated = Box::new(move |reason| exit_outdated(&*marker_disk, &params.data_dir, reason));
        pump.load = load;
        pump.shared_wal = shared_wal;
        pump.registry = registry;
        pump.queues = JobQueues::new(params.shard, own_sender.clone());
        pump.uses_dsync = uses_dsync;
        pump.store = store.map(|store| (store, own_sender.clone()));
        pump.run().await;
        // The last write only closes the WAL, so losing it loses nothing.
        let last_with_data = WalWriteNumber(shard.borrow().durable_wal_write().0.saturating_sub(1));
        wal_to_mark.iter().for_each(|wal| mark_wal(&*disk, wal, last_with_data.max(opening_write)));
        Ok(())
    }
}

/// Time for which a node waits before it forms a new cluster. The members of an existing one dial it twice a second.
const FORMATION_DELAY_MS: u64 = 1_500;

/// Marks the data directory as an outdated copy and exits the process. The last log line explains the fix.
fn exit_outdated(disk: &dyn Disk, data_dir: &Path, reason: &str) -> ! {
    if let Err(error) = outdated::mark(disk, data_dir) {
        tracing::error!(%error, "cannot mark the data directory as outdated; do not start the node on it again");
    }
    // Hold the lock until exit, so that no other thread logs after this line.
    let _stderr = std::io::stderr().lock();
    tracing::error!("{reason}: {}", Outdated(data_dir.to_owned()));
    std::process::exit(1)
}

/// Writes the WAL mark. A failure is not fatal, because a node must start and stop on a full disk.
fn mark_wal(disk: &dyn Disk, wal: &WalConfig, write: WalWriteNumber) {
    if let Err(error) = write_mark(disk, wal, write) {
        tracing::warn!(%error,
            "cannot write to wal-marks in the data directory; an older copy of the WAL may go \
             undetected"
        );
    }
}

fn error_to_string(error: impl std::fmt::Display) -> String {
    error.to_string()
}

fn new_session_cache(config: &BrokerConfig, params: &crate::shard::open::ShardParams) -> SessionCache {
    let slots = usize::try_from(config.max_incremental_fetch_session_cache_slots).unwrap_or(0);
    // Use the low half of the seed, so that session ids differ between restarts.
    SessionCache::new(slots, params.shard.0, params.shard_count, (params.seed & 0xffff_ffff) as u32)
}

fn connection_config(config: &BrokerConfig, shard_count: u16, memory: &MemoryBudget) -> ConnectionConfig {
    let defaults = ConnectionConfig::default();
    let queued = usize::try_from(config.queued_max_request_bytes).unwrap_or(0);
    let shard_queued_bytes = queued / usize::from(shard_count).max(1);
    ConnectionConfig {
        frame_bytes_max: usize::try_from(config.socket_request_max_bytes).unwrap_or(defaults.frame_bytes_max),
        stranger_frame_bytes_max: usize::try_from(config.sasl_server_max_receive_size)
            .unwrap_or(defaults.stranger_frame_bytes_max),
        shard_request_bytes_max: if queued == 0 { memory.request_bytes() } else { shard_queued_bytes.max(1) },
        idle_ms: u64::try_from(config.connections_max_idle_ms).unwrap_or(u64::MAX),
        ..defaults
    }
}
