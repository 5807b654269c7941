//! Starts and stops the threads of the shards, and creates the mailboxes that lead to them. Owned by the main thread.
//!
//! Invariant: [`RunningShards::start`] returns only when every shard is ready to receive messages.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use arc_swap::ArcSwap;
use chronik_core_mirror::Mirrors;
use chronik_core_web::activity::History;
use chronik_net::acceptor::Accepted;
use chronik_net::rt::executor::{Shards, ShardsConfig, run_shards};
use chronik_net::rt::mailbox::{Full, Sender, Unbound, mailbox};
use chronik_wal::disk::{Disk, PinnedPath};
use chronik_wal::write_cache::remove_cache;

use super::shard_task::ShardTask;
use super::start::{OpenedNode, StartError};
use super::{cores, dsync};
use crate::client_metrics::ClientMetrics;
use crate::config::server::ServerConfig;
use crate::metadata::snapshot::Snapshot;
use crate::runtime::directory_watch::DirectoryWatch;
use crate::runtime::peers::Notice;
use crate::runtime::pump::{MailboxItem, ShutdownProgress};
use crate::runtime::shared_wal::SharedWal;

/// Maximum number of cross-shard messages in a shard's mailbox. Senders queue any excess in order.
const MAILBOX_CAPACITY: usize = 2_048;

/// Maximum number of accepted sockets queued for a shard.
const SOCKETS_CAPACITY: usize = 1_024;

/// Maximum number of connections queued to move to a shard. If the queue is full, a connection stays on its
/// current shard.
const MOVED_CAPACITY: usize = 256;

/// The state that the shards share with the node's other threads.
pub(super) struct SharedState {
    pub(super) snapshot: Arc<ArcSwap<Snapshot>>,
    pub(super) mirrors: Arc<Mirrors>,
    pub(super) history: Arc<History>,
    pub(super) balancer: Arc<chronik_core_balancer::Service>,
    pub(super) client_metrics: Arc<ClientMetrics>,
    pub(super) directories: DirectoryWatch,
}

impl SharedState {
    pub(super) fn new(snapshot: Arc<Snapshot>, directories: DirectoryWatch) -> Self {
        Self {
            snapshot: Arc::new(ArcSwap::new(snapshot)),
            mirrors: Arc::default(),
            history: Arc::default(),
            balancer: Arc::default(),
            client_metrics: Arc::default(),
            directories,
        }
    }
}

/// The running shards. Each list has one sender per shard.
pub(super) struct RunningShards {
    pub(super) mailboxes: Vec<Sender<MailboxItem>>,
    pub(super) client_sockets: Vec<Sender<Accepted>>,
    /// Empty on a standalone node.
    pub(super) peer_sockets: Vec<Sender<Accepted>>,
    pub(super) shared_wal: Option<SharedWal>,
    wal_directories: Vec<PathBuf>,
    shutdown_progress: ShutdownProgress,
    threads: Shards,
    /// Keeps other nodes on this machine off the shards' cores.
    _cores: cores::ShardCores,
}

impl RunningShards {
    /// Takes the recovered shards out of `opened`, and runs each on its own thread.
    pub(super) fn start(
        config: &ServerConfig,
        opened: &mut OpenedNode,
        shared: &SharedState,
        notices: &mpsc::Sender<Notice>,
    ) -> Result<Self, StartError> {
        let starts = std::mem::take(&mut opened.shards);
        let shard_count = starts.len();
        let wal_directories: Vec<_> = starts.iter().map(|start| start.seed.wal.directory.clone()).collect();
        let uses_dsync =
            wal_directories.first().is_some_and(|directory| dsync::is_faster(&PinnedPath::new(directory)));
        let wals = starts.iter().map(|start| start.seed.wal.clone()).collect();
        let shared_wal = SharedWal::new(
            wals,
            opened.disk.clone(),
            opened.scheduler.shard_load(0),
            opened.metrics[0].clone(),
        );
        let (shared_wal, shard_sides) = shared_wal.map_err(StartError::Mailbox)?.unzip();
        let mut shard_sides = shard_sides.into_iter().flatten();
        let shards_left = || Arc::new(AtomicUsize::new(shard_count));
        let shutdown_progress =
            ShutdownProgress { leading: shards_left(), serving: shards_left(), running: shards_left() };
        let network = opened.network.as_ref().map(|(_, network)| network.clone());
        let (senders, inboxes) = mailboxes(shard_count, MAILBOX_CAPACITY)?;
        let (client_sockets, client_inboxes) = mailboxes(shard_count, SOCKETS_CAPACITY)?;
        let (peer_sockets, peer_inboxes) =
            mailboxes(if network.is_some() { shard_count } else { 0 }, SOCKETS_CAPACITY)?;
        // Connections move only on a node with several shards.
        let (move_senders, move_inboxes) =
            mailboxes(if shard_count > 1 { shard_count } else { 0 }, MOVED_CAPACITY)?;
        let (mut peer_inboxes, mut move_inboxes) = (peer_inboxes.into_iter(), move_inboxes.into_iter());
        let (ready_sender, ready) = mpsc::channel();
        let share_sessions = Arc::default();
        let tasks =
            starts.into_iter().zip(inboxes).zip(client_inboxes).map(|((start, inbox), sockets)| ShardTask {
                load: opened.scheduler.shard_load(start.seed.shard.0),
                shared_wal: shard_sides.next(),
                start,
                mail: inbox,
                sockets,
                moved: move_inboxes.next(),
                ways: move_senders.clone(),
                of_all: opened.metrics.clone(),
                share_sessions: Arc::clone(&share_sessions),
                senders: senders.clone(),
                snapshot: shared.snapshot.clone(),
                security: opened.security.clone(),
                memory: opened.memory,
                disk: opened.disk.clone(),
                directories: shared.directories.clone(),
                store: opened.store.clone(),
                store_settings: config.store.as_ref().map(|store| store.settings.clone()),
                mirrors: shared.mirrors.clone(),
                registry: opened.registry.clone(),
                history: shared.history.clone(),
                balancer: shared.balancer.clone(),
                client_metrics: shared.client_metrics.clone(),
                uses_dsync,
                network: network.clone().zip(peer_inboxes.next()),
                notices: notices.clone(),
                remaining: shutdown_progress.clone(),
                ready: ready_sender.clone(),
            });
        if let Some(warning) = cores::warning(&config.cores, shard_count) {
            tracing::warn!("{warning}");
        }
        let cores = cores::ShardCores::choose(&config.cores, shard_count, config.node_id);
        let threads = ShardsConfig {
            runtime: opened.runtime,
            cpus: cores.cores.clone(),
            ..ShardsConfig::new(shard_count)
        };
        let threads = run_shards(&threads, tasks.collect(), |_, task| task.run())?;
        for _ in 0..shard_count {
            ready.recv().map_err(|_| StartError::ShardEnded)?.map_err(StartError::Shard)?;
        }
        Ok(Self {
            mailboxes: senders,
            client_sockets,
            peer_sockets,
            shared_wal,
            wal_directories,
            shutdown_progress,
            threads,
            _cores: cores,
        })
    }

    /// Stops the shards, and waits until they have drained their connections and closed their WALs.
    pub(super) fn stop(self, disk: &dyn Disk) {
        for mailbox in &self.mailboxes {
            // A full mailbox drains within one or two shard steps.
            while let Err(Full(_)) = mailbox.try_send(MailboxItem::Stop) {
                std::thread::yield_now();
            }
        }
        self.threads.join();
        self.shared_wal.into_iter().for_each(SharedWal::stop);
        // The WALs hold everything at this point, so remove the write caches. A cache that was left behind would
        // be reported as lost after a reboot.
        for directory in self.wal_directories {
            if let Err(error) = remove_cache(disk, &directory) {
                tracing::warn!(path = %directory.display(), %error, "cannot remove the write cache");
            }
        }
        debug_assert_eq!(
            self.shutdown_progress.serving.load(Ordering::Acquire),
            0,
            "every shard must have drained its connections"
        );
    }
}

/// The senders and the receivers of several mailboxes.
type Mailboxes<T> = (Vec<Sender<T>>, Vec<Unbound<T>>);

fn mailboxes<T: Send + 'static>(count: usize, capacity: usize) -> Result<Mailboxes<T>, StartError> {
    (0..count).map(|_| mailbox(capacity).map_err(StartError::Mailbox)).collect()
}
