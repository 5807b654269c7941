//! Lets clients in once this node is registered in a formed cluster, and not before.
//!
//! ```text
//! ports reserved ─▶ shards run ─▶ registered ─▶ ports listen ─▶ leaders known ─▶ connections are served
//! └─ a port in use is told ─┘└─ connections are refused ─┘└─ they wait in the backlog ─┘
//! ```
//! Clients try a refused connection again, and the other addresses that they were given. An answer that knows
//! no brokers, no controller, or only the part of the cluster that this node can see, is worse: clients
//! believe it.
//!
//! Runs on the main thread, which takes its notices meanwhile: a node that waits can be stopped, and learns
//! its cluster's id.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use chronik_net::acceptor::{Accepted, Acceptor, AcceptorStats, Arrivals, ConnectionLimits, ReservedPort};
use chronik_net::rt::clock;
use chronik_net::rt::mailbox::Sender;
use chronik_wal::disk::{Disk, Patient};
use chronik_wal::identity::Identity;
use chronik_wal::types::NodeId;
use uuid::Uuid;

use super::memory::Trimmer;
use super::start::StartError;
use crate::config::server::ServerConfig;
use crate::metadata::recency::Recency;
use crate::metadata::snapshot::Snapshot;
use crate::metrics::ShardMetrics;
use crate::runtime::links::Notice;
use crate::runtime::links::PeerNetwork;
use crate::security::keepers::Keepers;

/// How long a fresh node waits for the others of its list to be registered as well, so that its first client
/// finds all of them: they are there when a cluster forms, but one may go in the very next moment.
const OTHERS_WAIT: Duration = Duration::from_secs(3);

/// How long a start waits for the leaders of its groups before it serves clients, with or without them.
const LEADERS_WAIT: Duration = Duration::from_millis(500);

/// Between two looks whether the files of certificates have changed.
const CERTIFICATES_EVERY: Duration = Duration::from_secs(60);

/// Interval of the checks for memory that can go back to the system.
const TRIM_CHECK_EVERY: Duration = Duration::from_secs(5);

/// Between two looks at the metadata: at first, and at most.
const LOOK_EVERY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(100));

/// What the main thread does with its notices. It notes the cluster's id in `meta.properties` when it is
/// committed, so that the data can never be used in another one.
///
/// Nothing waits for that: the node votes and acknowledges before, in groups that only this cluster has. A
/// node that ends in between learns the id again from its own metadata log.
pub(super) struct Notices<'a> {
    pub(super) identity: Identity,
    pub(super) network: Option<&'a PeerNetwork>,
    pub(super) disk: &'a dyn Disk,
    pub(super) config: &'a ServerConfig,
    pub(super) keepers: Keepers,
    pub(super) inbox: mpsc::Receiver<Notice>,
}

/// The name of the signal that asked for the end.
pub(super) type AskedBy = &'static str;

impl Notices<'_> {
    /// Waits until this start of the node is registered in a formed cluster: then all that was committed
    /// before is known here. Gives the signal that asked for the end if it came first.
    pub(super) fn until_registered(
        &mut self,
        published: &ArcSwap<Snapshot>,
        incarnation: Uuid,
    ) -> Result<Option<AskedBy>, StartError> {
        let node = self.config.node_id;
        let is_fresh = self.identity.cluster_id.is_none();
        let is_registered = |snapshot: &Snapshot| {
            snapshot.brokers.get(&node).is_some_and(|broker| broker.incarnation == incarnation)
        };
        if let Some(asked_by) = self.until(|| is_registered(&published.load()))? {
            return Ok(Some(asked_by));
        }
        if !is_fresh {
            return Ok(None);
        }
        let (registered, config) = (Instant::now(), self.config);
        let is_there = |snapshot: &Snapshot, node: &NodeId| {
            snapshot.brokers.contains_key(node) && !snapshot.fenced.contains(node)
        };
        self.until(|| {
            let snapshot = published.load();
            config.peers.keys().all(|node| is_there(&snapshot, node)) || registered.elapsed() >= OTHERS_WAIT
        })
    }

    /// Takes notices until this holds; gives the signal that asked for the end if it came first.
    fn until(&mut self, holds: impl Fn() -> bool) -> Result<Option<AskedBy>, StartError> {
        let begun = Instant::now();
        while !holds() {
            let (shortest, longest) = LOOK_EVERY;
            match self.inbox.recv_timeout((begun.elapsed() / 32).clamp(shortest, longest)) {
                Ok(Notice::Cluster(id)) => self.note(&id)?,
                Ok(Notice::Reload) => self.look_at_certificates(true),
                Ok(Notice::Stop(name)) => return Ok(Some(name)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(Some("nobody")),
            }
        }
        Ok(None)
    }

    /// Takes notices until a signal asks for the end, and gives its name.
    pub(super) fn until_stop(
        &mut self,
        published: &ArcSwap<Snapshot>,
        metrics: &[Arc<ShardMetrics>],
    ) -> Result<AskedBy, StartError> {
        let (mut trimmer, mut certificates_at) = (Trimmer::new(), Instant::now());
        loop {
            match self.inbox.recv_timeout(TRIM_CHECK_EVERY) {
                Ok(Notice::Cluster(id)) => self.note(&id)?,
                Ok(Notice::Reload) => self.look_at_certificates(true),
                Ok(Notice::Stop(name)) => return Ok(name),
                Err(RecvTimeoutError::Timeout) => {
                    let connections = metrics.iter().map(|shard| shard.connections.get()).sum();
                    let partitions =
                        published.load().topics.values().map(|topic| topic.partitions.len() as u64).sum();
                    trimmer.check(connections, partitions);
                    if certificates_at.elapsed() >= CERTIFICATES_EVERY {
                        certificates_at = Instant::now();
                        self.look_at_certificates(false);
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return Ok("nobody"),
            }
        }
    }

    /// Takes over certificates that have changed, or all of them `by_hand`.
    fn look_at_certificates(&mut self, by_hand: bool) {
        self.keepers.look(by_hand);
        if let (Some(network), Some(tls)) = (self.network, self.keepers.links()) {
            network.renew(tls);
        }
    }

    fn note(&mut self, id: &str) -> Result<(), StartError> {
        if self.identity.cluster_id.as_deref() != Some(id) {
            self.identity.check_cluster(&self.config.data_dir, id)?;
            self.identity.cluster_id = Some(id.to_owned());
            self.identity.store(&Patient(self.disk), &self.config.data_dir)?;
            tracing::info!(cluster = id, "this node belongs to the cluster");
        }
        // ORDER: durable before other nodes are told.
        if let Some(network) = self.network {
            network.set_cluster(id);
        }
        Ok(())
    }
}

/// The ports for clients, and what they need to be served.
pub(super) struct Doors {
    pub(super) ports: Vec<ReservedPort>,
    pub(super) sockets: Vec<Sender<Accepted>>,
    pub(super) limits: ConnectionLimits,
    pub(super) arrivals: Box<dyn Arrivals>,
    pub(super) stats: Arc<AcceptorStats>,
    pub(super) recency: Arc<Recency>,
}

impl Doors {
    /// Lets clients in.
    pub(super) fn open(self, published: &ArcSwap<Snapshot>) -> Result<Acceptor, StartError> {
        let Self { ports, sockets, limits, arrivals, stats, recency } = self;
        let listeners = ports.into_iter().map(ReservedPort::listen).collect::<Result<Vec<_>, _>>()?;
        wait_for_leaders(published, &recency);
        Acceptor::start_limited(listeners, sockets, limits, arrivals, stats).map_err(StartError::Acceptor)
    }
}

/// Waits a moment: on a sole node until its groups have elected their leaders, on one of several until it
/// knows the leaders, and on each until it knows that it has missed no change of the clients' rights. So a
/// client that comes at once (the ports listen, and it waits in their backlog) is not sent away with a
/// retriable error.
fn wait_for_leaders(published: &ArcSwap<Snapshot>, recency: &Recency) {
    let begun = Instant::now();
    let are_led = |snapshot: &Snapshot| {
        let mut partitions = snapshot.topics.values().flat_map(|topic| &topic.partitions);
        snapshot.controller.is_some()
            && partitions.all(|partition| partition.leader.is_some())
            && recency.holds(clock::boottime_ms())
    };
    // Damaged partitions never have a leader: the wait ends all the same.
    while begun.elapsed() < LEADERS_WAIT && !are_led(&published.load()) {
        std::thread::park_timeout(LOOK_EVERY.0);
    }
}
