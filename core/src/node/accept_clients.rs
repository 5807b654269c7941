//! Starts accepting clients only once this node is registered in a formed cluster.
//!
//! ```text
//! ports reserved ─▶ shards run ─▶ registered ─▶ ports listen ─▶ leaders known ─▶ connections are served
//! └─ port conflicts reported ─┘└─ connections are refused ─┘└─ they wait in the backlog ─┘
//! ```
//! Refusing connections is harmless, because clients retry and try their other bootstrap addresses. An early
//! Metadata response would be worse, because clients trust it. It could have no brokers, no controller, or
//! only the part of the cluster that this node can see.
//!
//! Runs on the main thread. That thread keeps handling notices (signals, and the cluster id from shard 0), so
//! a waiting node can be stopped and can learn its cluster id.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use chronik_core_mirror::local::LocalShards;
use chronik_core_mirror::{Mirrors, Sources};
use chronik_core_web::activity::{History, SAMPLE_INTERVAL, Sampler};
use chronik_net::acceptor::{
    Accepted, Acceptor, AcceptorStats, ConnectionLimits, ConnectionRateLimiter, ReservedPort,
};
use chronik_net::rt::clock;
use chronik_net::rt::mailbox::Sender;
use chronik_text::file::{self, Latin1};
use chronik_wal::disk::{Disk, RetryOnEmfile};
use chronik_wal::identity::Identity;
use chronik_wal::lock::DirectoryLock;
use chronik_wal::types::NodeId;
use uuid::Uuid;

use super::heap::Trimmer;
use super::start::StartError;
use crate::config::server::ServerConfig;
use crate::config::server::mirrors::parse_mirror_sources;
use crate::metadata::freshness::Freshness;
use crate::metadata::snapshot::Snapshot;
use crate::metrics::ShardMetrics;
use crate::runtime::directory_watch::replaced_path;
use crate::runtime::peers::{Notice, PeerNetwork};
use crate::security::reloaders::CertificateReloaders;

/// Maximum time that a new node waits for its configured peers to register too, so that its first client sees
/// all of them. The wait is bounded because a peer that helped form the cluster may go down immediately
/// afterwards.
const PEERS_WAIT: Duration = Duration::from_secs(3);

/// Maximum time that startup waits for Raft groups to have leaders before serving clients anyway.
const LEADERS_WAIT: Duration = Duration::from_millis(500);

/// Interval between checks for changed certificate files.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Interval between checks for memory that can be returned to the system.
const TRIM_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Initial and maximum interval between polls of the metadata.
const METADATA_POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(100));

/// Handles the notices sent to the main thread: stop and reload signals, and the cluster id. Once the cluster
/// id is committed, it is written to `meta.properties`, so that the data can never be used in another
/// cluster.
///
/// Nothing waits for that write. The node may already vote and acknowledge entries before it, because those
/// Raft groups exist only in this cluster. A node that exits before the write recovers the id from its own
/// metadata log.
pub(super) struct NoticeHandler<'a> {
    pub(super) identity: Identity,
    pub(super) network: Option<&'a PeerNetwork>,
    pub(super) disk: &'a dyn Disk,
    pub(super) locks: &'a [DirectoryLock],
    pub(super) config: &'a ServerConfig,
    pub(super) reloaders: CertificateReloaders,
    pub(super) mirrors: (&'a Mirrors, Arc<LocalShards>),
    pub(super) inbox: mpsc::Receiver<Notice>,
}

/// The name of the signal that requested the shutdown.
pub(super) type StopSignal = &'static str;

impl NoticeHandler<'_> {
    /// Waits until this incarnation of the node is registered in a formed cluster. At that point the node has
    /// applied all metadata committed earlier. Returns the signal's name if a stop signal arrives first.
    pub(super) fn wait_until_registered(
        &mut self,
        published: &ArcSwap<Snapshot>,
        incarnation: Uuid,
    ) -> Result<Option<StopSignal>, StartError> {
        let node = self.config.node_id;
        let is_new_node = self.identity.cluster_id.is_none();
        let is_registered = |snapshot: &Snapshot| {
            snapshot.brokers.get(&node).is_some_and(|broker| broker.incarnation == incarnation)
        };
        let locks = self.locks;
        if let Some(stop_signal) =
            self.wait_until(|| is_registered(&published.load()) || replaced_path(locks).is_some())?
        {
            return Ok(Some(stop_signal));
        }
        if !is_registered(&published.load()) {
            return Err(StartError::Replaced(format!(
                "{} has become another directory since this node started, probably because its disk was mounted late. \
                 Its data is unchanged: start the node again",
                replaced_path(locks).unwrap_or(&self.config.data_dir).display()
            )));
        }
        if !is_new_node {
            return Ok(None);
        }
        let (registered_at, config) = (Instant::now(), self.config);
        let is_active_broker = |snapshot: &Snapshot, node: &NodeId| {
            snapshot.brokers.contains_key(node) && !snapshot.fenced.contains(node)
        };
        self.wait_until(|| {
            let snapshot = published.load();
            config.peers.keys().all(|node| is_active_broker(&snapshot, node))
                || registered_at.elapsed() >= PEERS_WAIT
        })
    }

    /// Handles notices until `condition` returns true. Returns the signal's name if a stop signal arrives first.
    fn wait_until(&mut self, condition: impl Fn() -> bool) -> Result<Option<StopSignal>, StartError> {
        let started_at = Instant::now();
        while !condition() {
            let (shortest, longest) = METADATA_POLL_INTERVAL;
            match self.inbox.recv_timeout((started_at.elapsed() / 32).clamp(shortest, longest)) {
                Ok(Notice::Cluster(id)) => self.record_cluster_id(&id)?,
                Ok(Notice::Reload) => self.reload(),
                Ok(Notice::Stop(name)) => return Ok(Some(name)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(Some("nobody")),
            }
        }
        Ok(None)
    }

    /// Handles notices until a stop signal arrives, and returns its name.
    pub(super) fn wait_for_stop(
        &mut self,
        published: &ArcSwap<Snapshot>,
        metrics: &[Arc<ShardMetrics>],
        history: &History,
        mut run_periodic_work: impl FnMut(),
    ) -> Result<StopSignal, StartError> {
        let (mut trimmer, mut trim_checked_at, mut certificates_checked_at) =
            (Trimmer::new(), Instant::now(), Instant::now());
        let mut sampler = Sampler::new(history, metrics, Instant::now());
        loop {
            match self.inbox.recv_timeout(SAMPLE_INTERVAL) {
                Ok(Notice::Cluster(id)) => self.record_cluster_id(&id)?,
                Ok(Notice::Reload) => self.reload(),
                Ok(Notice::Stop(name)) => return Ok(name),
                Err(RecvTimeoutError::Timeout) => {
                    sampler.sample(Instant::now());
                    run_periodic_work();
                    if trim_checked_at.elapsed() < TRIM_CHECK_INTERVAL {
                        continue;
                    }
                    trim_checked_at = Instant::now();
                    let connections = metrics.iter().map(|shard| shard.connections.get()).sum();
                    let partitions =
                        published.load().topics.values().map(|topic| topic.partitions.len() as u64).sum();
                    trimmer.trim_if_due(connections, partitions);
                    if certificates_checked_at.elapsed() >= CERTIFICATE_CHECK_INTERVAL {
                        certificates_checked_at = Instant::now();
                        self.reload_certificates(false);
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return Ok("nobody"),
            }
        }
    }

    /// Handles SIGHUP. If the node file or a file that it names is invalid, the sources stay as they are.
    fn reload(&mut self) {
        self.reload_certificates(true);
        let Some(path) = &self.config.node_file else { return };
        let text =
            file::read(path, Latin1::InComments).map_err(|error| format!("{}: {error}", path.display()));
        let configs = text.and_then(|text| {
            parse_mirror_sources(&path.display().to_string(), &text).map_err(|error| error.to_string())
        });
        match configs.and_then(|configs| Sources::read(&configs)) {
            Ok(sources) => self.mirrors.0.configure(sources, &self.mirrors.1),
            Err(error) => {
                tracing::warn!(error, "cannot reload [mirrors] from the node file");
                self.mirrors.0.reload_failed(error);
            }
        }
    }

    /// Reloads the certificates that have changed, or all of them if `is_forced` is set.
    fn reload_certificates(&mut self, is_forced: bool) {
        self.reloaders.reload_if_changed(is_forced);
        if let (Some(network), Some(tls)) = (self.network, self.reloaders.links()) {
            network.set_certificate(tls);
        }
    }

    fn record_cluster_id(&mut self, id: &str) -> Result<(), StartError> {
        if self.identity.cluster_id.as_deref() != Some(id) {
            self.identity.check_cluster(&self.config.data_dir, id)?;
            self.identity.cluster_id = Some(id.to_owned());
            self.identity.store(&RetryOnEmfile(self.disk), &self.config.data_dir)?;
            tracing::info!(cluster = id, "this node belongs to the cluster");
        }
        // ORDER: the cluster id must be durable before it is sent to other nodes.
        if let Some(network) = self.network {
            network.set_cluster(id);
        }
        Ok(())
    }
}

/// The client ports, and everything needed to serve them.
pub(super) struct ClientPorts {
    pub(super) ports: Vec<ReservedPort>,
    pub(super) sockets: Vec<Sender<Accepted>>,
    pub(super) limits: ConnectionLimits,
    pub(super) connection_rate: Box<dyn ConnectionRateLimiter>,
    pub(super) stats: Arc<AcceptorStats>,
    pub(super) freshness: Arc<Freshness>,
}

impl ClientPorts {
    /// Starts accepting clients.
    pub(super) fn start_accepting(self, published: &ArcSwap<Snapshot>) -> Result<Acceptor, StartError> {
        let Self { ports, sockets, limits, connection_rate, stats, freshness } = self;
        let listeners = ports.into_iter().map(ReservedPort::listen).collect::<Result<Vec<_>, _>>()?;
        wait_for_leaders(published, &freshness);
        Acceptor::start_with_rate_limiter(listeners, sockets, limits, connection_rate, stats)
            .map_err(StartError::Acceptor)
    }
}

/// Waits up to `LEADERS_WAIT` until all partition leaders are known and the node has confirmed that its ACLs
/// are current. The ports are already listening, so a client that connects immediately waits in the backlog
/// instead of getting a retriable error.
fn wait_for_leaders(published: &ArcSwap<Snapshot>, freshness: &Freshness) {
    let started_at = Instant::now();
    let all_have_leaders = |snapshot: &Snapshot| {
        let mut partitions = snapshot.topics.values().flat_map(|topic| &topic.partitions);
        snapshot.controller.is_some()
            && partitions.all(|partition| partition.leader.is_some())
            && freshness.is_fresh(clock::boottime_ms())
    };
    // Corrupt partitions never get a leader, so the wait needs a timeout.
    while started_at.elapsed() < LEADERS_WAIT && !all_have_leaders(&published.load()) {
        std::thread::park_timeout(METADATA_POLL_INTERVAL.0);
    }
}
