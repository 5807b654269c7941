//! One shard's executor: opens the shard, then runs its pump, its mail and its connections.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::Duration;

use arc_swap::ArcSwap;
use chronik_net::acceptor::Accepted;
use chronik_net::connection::{ConnectionConfig, Connections, Moved, ResponseBudget, Ways};
use chronik_net::rt::event::Event as Wake;
use chronik_net::rt::executor::{sleep, spawn};
use chronik_net::rt::helper::HelperPool;
use chronik_net::rt::mailbox::{Sender, Unbound};
use chronik_security::sasl::Mechanism;
use chronik_wal::disk::Disk;

use super::data::ShardStart;
use super::memory::MemoryBudget;
use super::outdated::{self, Outdated};
use crate::config::broker::BrokerConfig;
use crate::handlers::fetch_session::SessionCache;
use crate::handlers::modern::sessions::ShareSessions;
use crate::handlers::service::{BrokerService, Connection, HandlerContext};
use crate::metadata::snapshot::Snapshot;
use crate::metrics::ShardMetrics;
use crate::runtime::links::Notice;
use crate::runtime::links::{PeerNetwork, Peers};
use crate::runtime::pump::{Mail, Pump, Remaining, take_mail};
use crate::runtime::router::Router;
use crate::runtime::router::post_mail;
use crate::security::NodeSecurity;
use crate::security::passwords::PasswordThread;

/// Threads for blocking work of one shard.
const HELPER_THREADS: usize = 2;

/// Jobs that wait for a helper thread.
const HELPER_QUEUE: usize = 512;

/// How long a stop waits for the answers in flight before it cuts connections off. Few take long by then: no
/// request waits for records or for a group any more, but a change of the metadata waits for the new metadata
/// leader.
const DRAIN_GRACE: Duration = Duration::from_secs(5);

/// A stop looks this often whether the other shards have handed over what they led.
const HANDOVER_LOOK: Duration = Duration::from_millis(5);

/// What one shard's thread is given.
pub struct ShardTask {
    /// What it is started with.
    pub start: ShardStart,
    /// Its mailbox.
    pub mail: Unbound<Mail>,
    /// Its sockets.
    pub sockets: Unbound<Accepted>,
    /// The connections that other shards send; none for the only shard.
    pub moved: Option<Unbound<Moved<Connection>>>,
    /// The ways to send connections to every shard, in order; empty for the only shard.
    pub ways: Ways<Connection>,
    /// What every shard counts, in order.
    pub of_all: Vec<Arc<ShardMetrics>>,
    /// The share sessions of the node.
    pub share_sessions: Arc<ShareSessions>,
    /// Every shard's mailbox, in order.
    pub senders: Vec<Sender<Mail>>,
    /// The published metadata.
    pub snapshot: Arc<ArcSwap<Snapshot>>,
    /// Who may come in, and what each may do.
    pub security: Arc<NodeSecurity>,
    /// The node's memory budget.
    pub memory: MemoryBudget,
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// Whether WAL writes use `RWF_DSYNC` instead of a sync.
    pub uses_dsync: bool,
    /// The links with other nodes and the sockets of nodes that dial this one; none for a node on its own.
    pub network: Option<(Arc<PeerNetwork>, Unbound<Accepted>)>,
    /// The main thread, to be told what it has to do.
    pub notices: mpsc::Sender<Notice>,
    /// What the node waits for at its end.
    pub remaining: Remaining,
    /// Told once the shard serves, or why it cannot.
    pub ready: mpsc::Sender<Result<(), String>>,
}

impl ShardTask {
    /// Runs the shard to its end.
    pub async fn run(self) {
        let ready = self.ready.clone();
        if let Err(error) = Box::pin(self.serve()).await {
            // The main thread ends the process with this line.
            let _ = ready.send(Err(error));
        }
    }

    async fn serve(self) -> Result<(), String> {
        let Self {
            start,
            mail,
            sockets,
            moved,
            ways,
            of_all,
            share_sessions,
            senders,
            snapshot,
            security,
            memory,
            disk,
            uses_dsync,
            network,
            notices,
            remaining,
            ready,
        } = self;
        let (seed, first_snapshot) = (start.seed.clone(), start.snapshot.clone());
        let config = &first_snapshot.config;
        let shard = Rc::new(RefCell::new(start.open(&*disk).map_err(text)?));
        let mailbox = mail.bind().map_err(text)?;
        let sockets = sockets.bind().map_err(text)?;
        let name = format!("helper-{}", seed.shard);
        let own = &senders[usize::from(seed.shard.0)];
        let helpers = HelperPool::start(&name, HELPER_THREADS, HELPER_QUEUE, own).map_err(text)?;
        chronik_net::rt::writev::send_from_files(chronik_wal::disk::origin_of);
        let router = Rc::new(Router::new(seed.shard, &senders, snapshot.clone()));

        let (network, peer_sockets) = network.unzip();
        let peers = Peers::start(router.clone(), network, notices, &first_snapshot);
        peers.move_links_by(&senders);
        let takes_passwords = security.gates.values().any(|gate| gate.mechanisms.contains(&Mechanism::Plain));
        let password_thread = match takes_passwords || security.token_secret.is_some() {
            true => Some(PasswordThread::start(security.clone(), seed.shard.0).map_err(text)?),
            false => None,
        };
        let responses = Rc::new(ResponseBudget::new(memory.response_bytes()));
        let context = Rc::new(HandlerContext {
            responses: responses.clone(),
            router: router.clone(),
            own_shard: Rc::downgrade(&shard),
            node_probe: Box::new(peers.clone()),
            metrics: seed.metrics.clone(),
            of_all,
            share_sessions,
            sessions: RefCell::new(sessions(config, &seed)),
            security,
            password_thread,
            data_dir: seed.data_dir.clone(),
        });
        let bounds = connection_config(config, seed.shard_count, &memory);
        let connections = Connections::budgeted(Rc::new(BrokerService(context)), bounds, ways, responses);
        let stop = Rc::new(Wake::new());
        if let Some(sockets) = peer_sockets {
            let sockets = sockets.bind().map_err(text)?;
            spawn(peers.clone().serve(sockets));
        }
        spawn(take_mail(mailbox, router.clone(), peers.clone(), stop.clone()));
        if router.has_other_shards() {
            spawn(post_mail(router.clone()));
        }
        spawn(connections.clone().serve(sockets));
        if let Some(moved) = moved {
            let moved = moved.bind().map_err(text)?;
            spawn(connections.clone().serve_moved(moved));
        }
        let Remaining { leading, serving: drained, .. } = remaining.clone();
        spawn(async move {
            stop.wait().await;
            // Until other nodes lead, clients are served as ever; then they are told of the new leaders,
            // before their connections end.
            while leading.load(Ordering::Acquire) > 0 {
                sleep(HANDOVER_LOOK).await;
            }
            connections.drain(DRAIN_GRACE).await;
            drained.fetch_sub(1, Ordering::AcqRel);
        });
        // The main thread waits for this and nothing else.
        let _ = ready.send(Ok(()));
        let mut pump = Pump::new(shard, router, peers, snapshot, helpers, disk.clone(), remaining);
        pump.on_outdated = Box::new(move |evidence| end_outdated(&*disk, &seed.data_dir, evidence));
        pump.uses_dsync = uses_dsync;
        pump.run().await;
        Ok(())
    }
}

/// Marks the data directory as an outdated copy and ends the process, with the remedy as its last log line.
fn end_outdated(disk: &dyn Disk, data_dir: &Path, evidence: &str) -> ! {
    if let Err(error) = outdated::mark(disk, data_dir) {
        tracing::error!(%error, "cannot mark the data directory as outdated; do not start the node on it again");
    }
    // Held to the end, so that no other thread logs after it.
    let _stderr = std::io::stderr().lock();
    tracing::error!("{evidence}: {}", Outdated(data_dir.to_owned()));
    std::process::exit(1)
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

fn sessions(config: &BrokerConfig, seed: &crate::shard::open::ShardSeed) -> SessionCache {
    let slots = usize::try_from(config.max_incremental_fetch_session_cache_slots).unwrap_or(0);
    let own = slots.div_ceil(usize::from(seed.shard_count).max(1));
    // The low half of the seed: session ids of this start differ from those of the last one.
    SessionCache::new(own, seed.shard.0, seed.shard_count, (seed.seed & 0xffff_ffff) as u32)
}

fn connection_config(config: &BrokerConfig, shard_count: u16, memory: &MemoryBudget) -> ConnectionConfig {
    let defaults = ConnectionConfig::default();
    let queued = usize::try_from(config.queued_max_request_bytes).unwrap_or(0);
    let share = queued / usize::from(shard_count).max(1);
    ConnectionConfig {
        frame_bytes_max: usize::try_from(config.socket_request_max_bytes).unwrap_or(defaults.frame_bytes_max),
        stranger_frame_bytes_max: usize::try_from(config.sasl_server_max_receive_size)
            .unwrap_or(defaults.stranger_frame_bytes_max),
        shard_request_bytes_max: if queued == 0 { memory.request_bytes() } else { share.max(1) },
        idle_ms: u64::try_from(config.connections_max_idle_ms).unwrap_or(u64::MAX),
        ..defaults
    }
}
