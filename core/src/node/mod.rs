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
mod memory;
pub mod outdated;
mod permissions;
pub mod repair;
#[doc(hidden)]
pub mod shard_task;
#[doc(hidden)]
pub mod start;
pub mod version;
mod wal_dir;
mod watchdog;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use arc_swap::ArcSwap;
use chronik_net::acceptor::{Accepted, AcceptorStats, ConnectionLimits, ReservedPort};
use chronik_net::connection::{Moved, Ways};
use chronik_net::peer::listener::serve_port;
use chronik_net::rt::executor::{ShardsConfig, ShardsError, run_shards};
use chronik_net::rt::mailbox::{Sender, Unbound, mailbox};
use chronik_net::rt::signal;
use chronik_wal::write_cache::remove_cache;

use self::accept_clients::{ClientPorts, Notices};
use self::shard_task::ShardTask;
use self::start::{Opened, StartError};
use self::watchdog::Watchdog;
use crate::activity::History;
use crate::admin::NodeView;
use crate::config::server::ServerConfig;
use crate::handlers::context::Connection;
use crate::mirror::local::Local;
use crate::mirror::{FetchBudget, Mirrors};
#[doc(hidden)]
pub use crate::runtime::links::Notice;
use crate::runtime::pump::{MailboxItem, Remaining};
use crate::security::arrivals::ArrivalRates;
use crate::web::NodeHandle;

/// Maximum number of cross-shard messages in a shard's mailbox. Senders queue any excess in order.
const MAILBOX_CAPACITY: usize = 2_048;

/// Maximum number of accepted sockets queued for a shard.
const SOCKETS_CAPACITY: usize = 1_024;

/// Maximum number of connections queued to move to a shard. If the queue is full, a connection stays on its
/// current shard.
const MOVED_CAPACITY: usize = 256;

/// Receiver for the connections that move to a shard.
type MovedInbox = Option<Unbound<Moved<Connection>>>;

/// Runs a node until it receives a stop signal.
///
/// # Errors
/// A one-line reason why the node cannot start.
pub fn run(config: &ServerConfig) -> Result<(), StartError> {
    let opened = start::open(config)?;
    serve(config, opened)
}

fn serve(config: &ServerConfig, opened: Opened) -> Result<(), StartError> {
    let Opened {
        identity,
        runtime,
        incarnation,
        snapshot,
        security,
        reloaders,
        shards,
        listeners,
        network,
        admin,
        console,
        signposts,
        disk,
        scheduler,
        store,
        sources,
        descriptors,
        memory,
        locks,
        metrics,
    } = opened;
    let shard_count = shards.len();
    let wal_directories: Vec<_> = shards.iter().map(|start| start.seed.wal.directory.clone()).collect();
    let published = Arc::new(ArcSwap::new(snapshot.clone()));
    let shards_left = || Arc::new(AtomicUsize::new(shard_count));
    let remaining = Remaining { leading: shards_left(), serving: shards_left(), running: shards_left() };
    let (ready_sender, ready) = mpsc::channel();
    let mut messages = Vec::with_capacity(shard_count);
    let mut sockets = Vec::with_capacity(shard_count);
    let mut peer_sockets = Vec::with_capacity(shard_count);
    let (raft_listener, network) = network.unzip();
    let (notice_sender, notices) = mpsc::channel();
    let mut inboxes = Vec::with_capacity(shard_count);
    for _ in 0..shard_count {
        let (mail_sender, mail_inbox) =
            mailbox::<MailboxItem>(MAILBOX_CAPACITY).map_err(StartError::Mailbox)?;
        let (socket_sender, socket_inbox) =
            mailbox::<Accepted>(SOCKETS_CAPACITY).map_err(StartError::Mailbox)?;
        messages.push(mail_sender);
        sockets.push(socket_sender);
        let mut peers = None;
        if let Some(network) = &network {
            let (sender, inbox) = mailbox::<Accepted>(SOCKETS_CAPACITY).map_err(StartError::Mailbox)?;
            peer_sockets.push(sender);
            peers = Some((network.clone(), inbox));
        }
        inboxes.push((mail_inbox, socket_inbox, peers));
    }
    let (channels, moved) = connection_channels(shard_count)?;
    let (share_sessions, mirrors) = (Arc::default(), Arc::<Mirrors>::default());
    let history = Arc::<History>::default();
    let client_metrics = Arc::default();
    let uses_dsync = wal_directories.first().is_some_and(|directory| dsync::is_faster(directory));
    let tasks = shards.into_iter().zip(inboxes).zip(moved).map(
        |((start, (mail_inbox, socket_inbox, network)), moved)| ShardTask {
            load: scheduler.load(start.seed.shard.0),
            start,
            mail: mail_inbox,
            sockets: socket_inbox,
            moved,
            ways: channels.clone(),
            of_all: metrics.clone(),
            share_sessions: Arc::clone(&share_sessions),
            senders: messages.clone(),
            snapshot: published.clone(),
            security: security.clone(),
            memory,
            disk: disk.clone(),
            store: store.clone(),
            store_settings: config.store.as_ref().map(|store| store.settings.clone()),
            mirrors: mirrors.clone(),
            history: history.clone(),
            client_metrics: Arc::clone(&client_metrics),
            uses_dsync,
            network,
            notices: notice_sender.clone(),
            remaining: remaining.clone(),
            ready: ready_sender.clone(),
        },
    );
    if let Some(warning) = cores::warning(&config.cores, shard_count) {
        tracing::warn!("{warning}");
    }
    let pinning = cores::ShardCores::choose(&config.cores, shard_count, config.node_id);
    let threads = ShardsConfig { runtime, cpus: pinning.cores.clone(), ..ShardsConfig::new(shard_count) };
    let running = run_shards(&threads, tasks.collect(), |_, task| task.run())?;
    for _ in 0..shard_count {
        match ready.recv() {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(StartError::Shard(error)),
            Err(_) => return Err(StartError::ShardEnded),
        }
    }
    // `max.connections` and `max.connections.per.ip` are not set here, because the acceptor reads their
    // current values for each new connection.
    let (by_open_files, by_memory) = (descriptors.connections, memory.connections());
    let limits = ConnectionLimits { by_open_files, by_memory, ..ConnectionLimits::default() };
    let named = |listener: &ReservedPort| (listener.name().to_owned(), listener.address());
    let bound: Vec<(String, SocketAddr)> = listeners.iter().map(named).collect();
    let addresses: Vec<String> = bound.iter().map(|(name, address)| format!("{name}://{address}")).collect();
    // ORDER: accept peer connections only after every shard is ready to receive their messages.
    let raft_acceptor =
        raft_listener.map(|listener| serve_port(listener, peer_sockets, descriptors.links)).transpose();
    let raft_acceptor = raft_acceptor.map_err(StartError::Acceptor)?;
    let reloads = notice_sender.clone();
    // Send errors are ignored, because the receiver lives as long as this process serves clients.
    let on_stop = move |name| _ = notice_sender.send(Notice::Stop(name));
    let signals = signal::listen(on_stop, move || _ = reloads.send(Notice::Reload));
    let _signals = signals.map_err(StartError::Signals)?;
    let cluster = published.clone();
    let _watchdog = Watchdog::start(listeners.iter().map(ReservedPort::address).collect(), move || {
        cluster.load().brokers.len() > 1
    });
    let stats = Arc::new(AcceptorStats::default());
    admin.runs(NodeView {
        node: config.node_id,
        data_dir: config.data_dir.clone(),
        wal_dir: identity.wal_dir.clone(),
        listeners: bound,
        shards: messages.clone(),
        metrics: metrics.clone(),
        snapshot: published.clone(),
        acceptor: stats.clone(),
        store_url: store.as_ref().map(|store| store.url().to_owned()),
        mirrors: mirrors.clone(),
        client_metrics,
    });
    let budget = FetchBudget::new(memory.mirror_bytes());
    let local = Arc::new(Local { shards: messages.clone(), snapshot: published.clone(), budget });
    mirrors.configure(sources, &local);

    let freshness = security.recency.clone();
    let arrivals = Box::new(ArrivalRates::new(published.clone(), security));
    let doors =
        ClientPorts { ports: listeners, sockets, limits, connection_rate: arrivals, stats, freshness };
    let mut notices = Notices {
        identity,
        network: network.as_deref(),
        disk: &*disk,
        config,
        reloaders,
        mirrors: (&mirrors, local),
        inbox: notices,
    };
    let mut acceptor = None;
    let ended = notices.until_registered(&published, incarnation).and_then(|requested_by| {
        if let Some(requested_by) = requested_by {
            return Ok(requested_by);
        }
        acceptor = Some(doors.open(&published)?);
        admin.opens();
        tracing::info!(node = config.node_id.0, shards = shard_count, listeners = ?addresses, "ready");
        // The last shard takes the console's requests, because the first one also keeps the metadata.
        if let (Some(console), Some(shard), Some(listener)) =
            (&console, messages.last(), config.listeners.keys().next())
        {
            console.opens(NodeHandle {
                shard: shard.clone(),
                snapshot: published.clone(),
                listener: listener.clone(),
            });
        }
        notices.until_stop(&published, &metrics, &history)
    });
    tracing::info!(
        signal = ended.as_ref().ok().copied(),
        "stopping: accepting no new connections and completing in-flight requests"
    );
    mirrors.stop();
    admin.stops();
    drop((acceptor, console));
    messages.iter().for_each(stop_shard);
    running.join();
    // The WALs hold everything at this point, so remove the write caches. A cache that was left behind would
    // be reported as lost after a reboot.
    for directory in wal_directories {
        if let Err(error) = remove_cache(&*disk, &directory) {
            tracing::warn!(path = %directory.display(), %error, "cannot remove the write cache");
        }
    }
    debug_assert_eq!(
        remaining.serving.load(Ordering::Acquire),
        0,
        "every shard must have drained its connections"
    );
    // ORDER: close the peer port last, because other nodes take a refused connection to mean that this
    // process has exited.
    drop(raft_acceptor);
    drop((signposts, admin));
    drop(locks);
    tracing::info!("stopped");
    ended.map(|_| ())
}

/// Creates the channels over which connections move between shards, and each shard's receiver. A node with
/// one shard has none.
fn connection_channels(shard_count: usize) -> Result<(Ways<Connection>, Vec<MovedInbox>), StartError> {
    if shard_count == 1 {
        return Ok((Vec::new(), vec![None]));
    }
    let mailboxes = (0..shard_count).map(|_| mailbox(MOVED_CAPACITY).map_err(StartError::Mailbox));
    let mailboxes = mailboxes.collect::<Result<Vec<_>, _>>()?;
    Ok(mailboxes.into_iter().map(|(sender, inbox)| (sender, Some(inbox))).unzip())
}

fn stop_shard(messages: &Sender<MailboxItem>) {
    // A full mailbox drains within one or two shard steps.
    while let Err(chronik_net::rt::mailbox::Full(_)) = messages.try_send(MailboxItem::Stop) {
        std::thread::yield_now();
    }
}

impl From<ShardsError> for StartError {
    fn from(error: ShardsError) -> Self {
        Self::Shards(error)
    }
}

// The former names, kept for existing callers.
#[doc(hidden)]
pub use crate::former::peers;
