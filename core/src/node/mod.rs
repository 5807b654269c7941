//! The life cycle of a node: from its configuration to running shards, and then a graceful shutdown.
//!
//! ```text
//! start::open  checks, lock, identity, shard count, ports, recovery of the WALs and of the metadata log
//!      └─▶ run  start shards ─▶ register node ─▶ accept clients ─▶ serve … stop signal ─▶ drain connections ─▶ exit
//! ```
//! Every check that can fail startup runs before the first port serves requests. Each failure is reported in
//! one line that says how to fix it.

mod accept_clients;
mod completeness;
mod copy_on_write;
mod cores;
pub mod data;
pub(crate) mod descriptors;
mod disk;
mod disk_budget;
mod dsync;
pub mod dump;
mod file_access;
mod heap;
mod last_start;
mod mailbox;
mod memory;
pub mod outdated;
mod permissions;
pub mod repair;
mod repaired;
#[doc(hidden)]
pub mod settings;
#[doc(hidden)]
pub mod shard_task;
mod shards;
#[doc(hidden)]
pub mod start;
pub mod version;
mod wal_dir;
mod wal_owner;
mod watchdog;

use std::mem::ManuallyDrop;
use std::sync::{Arc, mpsc};

use chronik_core_mirror::local::LocalShards;
use chronik_core_registry::Registry;
use chronik_net::acceptor::{AcceptorStats, ConnectionLimits, ReservedPort};
use chronik_net::peer::listener::serve_port;
use chronik_net::rt::executor::ShardsError;
use chronik_net::rt::signal;
use chronik_wal::lock::DirectoryLock;

use self::accept_clients::{ClientPorts, NoticeHandler};
use self::mailbox::{NodeMailboxes, ShardMailbox};
use self::shards::{RunningShards, SharedState};
use self::start::{OpenedNode, StartError};
use self::watchdog::Watchdog;
use crate::admin::NodeView;
use crate::config::server::ServerConfig;
use crate::runtime::directory_watch::{DirectoryWatch, replaced_path};
#[doc(hidden)]
pub use crate::runtime::peers::Notice;
use crate::runtime::shared_wal::SharedWal;
use crate::security::connection_rate::ConnectionRates;
use chronik_core_web::NodeHandle;

/// Runs a node until it receives a stop signal.
///
/// # Errors
/// A one-line reason why the node cannot start.
pub fn run(config: &ServerConfig) -> Result<(), StartError> {
    let opened = start::open(config)?;
    serve(config, opened)
}

fn serve(config: &ServerConfig, mut opened: OpenedNode) -> Result<(), StartError> {
    // Helper threads may outlive this function, and must not reach a disk that has been mounted meanwhile.
    let locks = ManuallyDrop::new(Arc::<[DirectoryLock]>::from(std::mem::take(&mut opened.locks)));
    let restart_bytes = disk_budget::RESTART_SHARD_BYTES * u64::from(opened.identity.shards);
    let wal_dir = opened.identity.wal_dir.clone();
    let is_wal_disk_full =
        move || wal_dir.as_deref().is_some_and(|path| disk_budget::free_bytes(path) < restart_bytes);
    let directories = DirectoryWatch::start(&locks, is_wal_disk_full).map_err(StartError::Admin)?;
    let (notice_sender, inbox) = mpsc::channel();
    let shared = SharedState::new(opened.snapshot.clone(), directories);
    let mut shards = RunningShards::start(config, &mut opened, &shared, &notice_sender)?;
    // ORDER: accept peer connections only after every shard is ready to receive their messages.
    let (peer_port, network) = opened.network.take().unzip();
    let peer_acceptor = peer_port
        .map(|port| serve_port(port, shards.peer_sockets.clone(), opened.descriptors.peer_connections));
    let peer_acceptor = peer_acceptor.transpose().map_err(StartError::Acceptor)?;
    let reload_sender = notice_sender.clone();
    // Send errors are ignored, because the receiver lives as long as this process serves clients.
    let on_stop = move |name| _ = notice_sender.send(Notice::Stop(name));
    let _signals = signal::listen(on_stop, move || _ = reload_sender.send(Notice::Reload))
        .map_err(StartError::Signals)?;
    let snapshot = shared.snapshot.clone();
    let _watchdog =
        Watchdog::start(opened.listeners.iter().map(ReservedPort::address).collect(), move || {
            snapshot.load().brokers.len() > 1
        });
    let view = node_view(config, &opened, &shared, &shards);
    let addresses: Vec<_> =
        view.listeners.iter().map(|(name, address)| format!("{name}://{address}")).collect();
    let client_ports = client_ports(&mut opened, &shared, &shards, view.acceptor.clone());
    let OpenedNode { admin, console, registry, registry_port, local_admin_sockets, disk, metrics, .. } =
        opened;
    admin.set_directories(shared.directories.clone());
    network.iter().for_each(|network| admin.set_acceptances(network.acceptances.clone()));
    if config.disk_reserve.is_some_and(|bytes| bytes >= disk_budget::file_system_bytes(&config.data_dir)) {
        admin.set_reserve_too_large();
    }
    admin.set_running(view);
    let senders =
        shards.mailboxes.iter().map(|mailbox| Box::new(ShardMailbox(mailbox.clone())) as _).collect();
    let local = Arc::new(LocalShards::new(senders, shared.snapshot.clone(), opened.memory.mirror_bytes()));
    shared.mirrors.configure(opened.sources, &local);

    let mut notices = NoticeHandler {
        identity: opened.identity,
        network: network.as_deref(),
        disk: &*disk,
        locks: &locks,
        config,
        reloaders: opened.reloaders,
        mirrors: (&shared.mirrors, local),
        inbox,
    };
    let mut acceptor = None;
    let stop_signal =
        notices.wait_until_registered(&shared.snapshot, opened.incarnation).and_then(|stop_signal| {
            if let Some(stop_signal) = stop_signal {
                return Ok(stop_signal);
            }
            if let Err(error) = repaired::clear(&*disk, &config.data_dir) {
                tracing::warn!(%error, "the markers of `log repair` could not be removed from the data directory");
            }
            let mailboxes =
                || Box::new(NodeMailboxes(shards.mailboxes.iter().cloned().map(ShardMailbox).collect()));
            shared.balancer.attach(mailboxes(), shared.snapshot.clone());
            registry.attach(
                mailboxes(),
                shared.snapshot.clone(),
                registry_port.is_some(),
                opened.memory.registry_bytes(),
            );
            acceptor = Some(client_ports.start_accepting(&shared.snapshot)?);
            admin.set_accepting_clients();
            tracing::info!(node = config.node_id.0, shards = metrics.len(), listeners = ?addresses, "ready");
            if let (Some(console), Some(node)) =
                (&console, console_handle(config, &shared, &shards, &registry))
            {
                console.attach_node(node);
            }
            notices.wait_for_stop(&shared.snapshot, &metrics, &shared.history, || {
                opened.memory.fit_read_cache(&opened.read_cache);
                shards.shared_wal.iter_mut().for_each(SharedWal::start_if_needed);
                registry.follow_if_on();
                shared.balancer.run_if_controller();
            })
        });
    tracing::info!(
        signal = stop_signal.as_ref().ok().copied(),
        "stopping: accepting no new connections and completing in-flight requests"
    );
    shared.mirrors.stop();
    admin.set_stopping();
    drop((acceptor, console, registry_port));
    shards.stop(&*disk);
    // ORDER: close the peer port last, because other nodes take a refused connection to mean that this
    // process has exited.
    drop(peer_acceptor);
    drop((local_admin_sockets, admin));
    if replaced_path(&locks).is_none() {
        drop(ManuallyDrop::into_inner(locks));
    }
    tracing::info!("stopped");
    stop_signal.map(|_| ())
}

/// Returns what the admin endpoint needs to report on the running node.
fn node_view(
    config: &ServerConfig,
    opened: &OpenedNode,
    shared: &SharedState,
    shards: &RunningShards,
) -> NodeView {
    NodeView {
        node: config.node_id,
        data_dir: config.data_dir.clone(),
        wal_dir: opened.identity.wal_dir.clone(),
        listeners: opened.listeners.iter().map(|port| (port.name().to_owned(), port.address())).collect(),
        shards: shards.mailboxes.clone(),
        metrics: opened.metrics.clone(),
        snapshot: shared.snapshot.clone(),
        acceptor: Arc::default(),
        store_url: opened.store.as_ref().map(|store| store.url().to_owned()),
        mirrors: shared.mirrors.clone(),
        registry: opened.registry.clone(),
        balancer: shared.balancer.clone(),
        client_metrics: shared.client_metrics.clone(),
    }
}

/// Takes the Kafka ports out of `opened`, and adds their limits.
fn client_ports(
    opened: &mut OpenedNode,
    shared: &SharedState,
    shards: &RunningShards,
    stats: Arc<AcceptorStats>,
) -> ClientPorts {
    ClientPorts {
        ports: std::mem::take(&mut opened.listeners),
        sockets: shards.client_sockets.clone(),
        // `max.connections` and `max.connections.per.ip` are not set here, because the acceptor reads their
        // current values for each new connection.
        limits: ConnectionLimits {
            by_open_files: opened.descriptors.connections,
            by_memory: opened.memory.connections_max(),
            ..ConnectionLimits::default()
        },
        connection_rate: Box::new(ConnectionRates::new(shared.snapshot.clone(), opened.security.clone())),
        stats,
        freshness: opened.security.recency.clone(),
    }
}

/// The last shard takes the console's requests, because the first one also keeps the metadata.
fn console_handle(
    config: &ServerConfig,
    shared: &SharedState,
    shards: &RunningShards,
    registry: &Arc<Registry>,
) -> Option<NodeHandle> {
    Some(NodeHandle {
        shard: Box::new(ShardMailbox(shards.mailboxes.last()?.clone())),
        snapshot: shared.snapshot.clone(),
        schemas: registry.clone(),
        listener: config.listeners.keys().next()?.clone(),
    })
}

impl From<ShardsError> for StartError {
    fn from(error: ShardsError) -> Self {
        Self::Shards(error)
    }
}

#[doc(hidden)]
pub use crate::former::peers;
