//! The startup steps between reading the configuration and starting the first executor: run the preflight
//! checks, lock the data directory, reserve the ports, load the node's identity and recover the data.
//!
//! Blocking; runs on the main thread. Nothing is being served yet, so failing here loses no data.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;

use chronik_core_mirror::Sources;
use chronik_core_registry::Registry;
use chronik_core_web::Console;
use chronik_core_web::http::Server;
use chronik_net::acceptor::{self, BindError, BoundListener, ListenerConfig, ReservedPort};
use chronik_net::codec::CLUSTER_METADATA;
use chronik_net::peer::ClusterId;
use chronik_net::peer::security::{LinkMode, LinkSecurity};
use chronik_net::rt::clock;
use chronik_net::rt::executor::{Runtime, SHARDS_MAX, ShardsError, usable_cpu_count};
use chronik_net::rt::preflight::{self, PreflightError};
use chronik_net_client::local_admin::AdminAdvertisements;
use chronik_security::tls::is_for_host;
use chronik_wal::disk::{Disk, FlooredDisk, OsDisk, PinnedPath, create_dirs_durably};
use chronik_wal::identity::{Identity, IdentityError, identity_path, new_directory_id};
use chronik_wal::lock::{DirectoryLock, LockError};
use chronik_wal::partition::{FileCache, FilesError, PoolLimits, ReadCache};
use chronik_wal::reshard::ReshardError;
use chronik_wal::shard_wal::{PARTITIONS, WalConfig};
use chronik_wal::types::ShardId;
use chronik_wal_remote::Store;
use chronik_wal_scheduler::{IoScheduler, ScheduledDisk};
use uuid::Uuid;

use super::data::{self, DataSetup, ShardStart};
use super::descriptors::{DescriptorBudget, TooFewDescriptors};
use super::disk::DescriptorRetryDisk;
use super::memory::MemoryBudget;
use super::outdated::Outdated;
use super::settings::OpenedSettings;
use super::wal_dir::{self, WalLocationError};
use super::{copy_on_write, disk_budget};
use crate::admin::{AdminEndpoint, EndpointSecurity};
use crate::config::endpoint::Endpoint;
use crate::config::server::security::LinksMode;
use crate::config::server::{Listener, ServerConfig};
use crate::metadata::freshness::Freshness;
use crate::metadata::snapshot::Snapshot;
use crate::metadata::state::Broker;
use crate::metrics::ShardMetrics;
use crate::runtime::peers;
use crate::runtime::peers::PeerNetwork;
use crate::security::NodeSecurity;
use crate::security::reloaders::{CertificateReloaders, SecurityError};
use crate::shard::open::OpenError;
use crate::shard::{ShardLimits, TieringLimits};

/// Name of the peer port in messages.
pub(super) const RAFT_LISTENER: &str = "raft";

/// Maximum number of WALs recovered in parallel. More brings no benefit, because the disk is the bottleneck.
const RECOVERY_THREADS_MAX: usize = 8;

/// The name of the admin port in messages.
pub(super) const ADMIN_LISTENER: &str = "admin";

/// The names of the other HTTP ports in messages.
pub(super) const CONSOLE_LISTENER: &str = "console";
pub(super) const REGISTRY_LISTENER: &str = "registry";

/// The reason why a node cannot start. Each message is one line and includes the fix.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum StartError {
    #[error(transparent)]
    Preflight(#[from] PreflightError),
    #[error(transparent)]
    Descriptors(#[from] TooFewDescriptors),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    WalLocation(#[from] WalLocationError),
    #[error(transparent)]
    Outdated(#[from] Outdated),
    #[error(transparent)]
    Inaccessible(#[from] super::file_access::Inaccessible),
    #[error(transparent)]
    IncompleteWal(#[from] super::completeness::IncompleteWal),
    #[error("{0}")]
    Replaced(String),
    #[error(transparent)]
    Reshard(#[from] ReshardError),
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(
        "listener {name}: '{host}:{port}' is not a valid address: use an IP address or a host name that \
         resolves ({source})"
    )]
    Address { name: String, host: String, port: u16, source: io::Error },
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error(transparent)]
    Store(#[from] chronik_wal_remote::OpenError),
    #[error(
        "topic {0} has records in the object store, but this node has no store: set store.url as on the other \
         nodes of the cluster"
    )]
    NoStore(String),
    #[error("{0}")]
    Mirror(String),
    #[error("{path}: {why}")]
    InitialUsers { path: PathBuf, why: String },
    #[error("cannot read the node's data: {0}")]
    Open(#[from] OpenError),
    #[error("cannot use the data directory: {0}")]
    Sweep(#[from] FilesError),
    #[error("cannot start the shards: {0}")]
    Shards(ShardsError),
    #[error("a shard cannot start: {0}")]
    Shard(String),
    #[error("a shard exited before it was ready; see the server log for the reason")]
    ShardEnded,
    #[error("cannot create a shard mailbox: {0}; raise the open file limit (ulimit -n)")]
    Mailbox(io::Error),
    #[error("cannot start the admin endpoint: {0}")]
    Admin(io::Error),
    #[error("cannot start the console: {0}")]
    Console(io::Error),
    #[error("cannot start the schema registry: {0}")]
    Registry(io::Error),
    #[error("cannot start the acceptor: {0}")]
    Acceptor(io::Error),
    #[error("cannot install signal handlers: {0}")]
    Signals(io::Error),
    #[error("the metadata log and meta.properties have different cluster ids: {0}")]
    Cluster(String),
}

/// A node that has been opened and is ready to run.
pub struct OpenedNode {
    /// The identity of the data directory.
    pub identity: Identity,
    /// The incarnation id with which this start of the node registers.
    pub incarnation: Uuid,
    /// The metadata at startup.
    pub snapshot: Arc<Snapshot>,
    /// The node's authentication and authorization state.
    pub security: Arc<NodeSecurity>,
    /// The certificate reloaders.
    pub reloaders: CertificateReloaders,
    /// The shards.
    pub shards: Vec<ShardStart>,
    /// The Kafka ports. They are reserved against other processes, but not listening yet.
    pub listeners: Vec<ReservedPort>,
    /// The bound peer port and the peer network; `None` on a standalone node.
    pub network: Option<(BoundListener, Arc<PeerNetwork>)>,
    /// The admin endpoint, which is already serving requests.
    pub admin: AdminEndpoint,
    /// The web console, if it is on.
    pub console: Option<Console>,
    pub(super) registry: Arc<Registry>,
    pub(super) read_cache: Arc<ReadCache>,
    /// The port of the schema registry, if this node serves it.
    pub(super) registry_port: Option<Server>,
    /// Unix sockets whose names let the `cluster` commands find this node's admin address from its Kafka
    /// address.
    pub local_admin_sockets: AdminAdvertisements,
    /// The I/O runtime of the shards.
    pub runtime: Runtime,
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// The scheduler of the disk's background I/O.
    pub(super) scheduler: Arc<IoScheduler>,
    /// The object store.
    pub store: Option<Arc<Store>>,
    /// The sources of mirror topics.
    pub(super) sources: Sources,
    /// The file descriptor budget.
    pub(super) descriptors: DescriptorBudget,
    /// The memory budget.
    pub(super) memory: MemoryBudget,
    /// Locks on the node's directories, held for as long as the node runs.
    pub locks: Vec<DirectoryLock>,
    /// The metrics of each shard.
    pub metrics: Vec<Arc<ShardMetrics>>,
}

/// Opens a node's data and ports.
///
/// # Errors
/// The first problem that prevents startup.
pub fn open(config: &ServerConfig) -> Result<OpenedNode, StartError> {
    let OpenedSettings { runtime, mut reloaders, mut security, store, sources, initial_users } =
        OpenedSettings::open(config)?;
    let freshness = Arc::new(Freshness::new(config.security.authorization.is_some()));
    security.recency = freshness.clone();
    security.audit.counts.register_listeners(config.listeners.keys());
    let (security, store) = (Arc::new(security), store.map(Arc::new));
    let permission_warnings = super::permissions::create_directories(config);
    let mut locks = vec![DirectoryLock::acquire(&config.data_dir)?];
    preflight::check_data_directory(&config.data_dir)?;
    // Lock `wal_dir` too, because two nodes may have been configured with the same one.
    if let Some(wal_dir) = config.wal_dir.as_ref().filter(|wal_dir| **wal_dir != config.data_dir) {
        locks.push(DirectoryLock::acquire(wal_dir)?);
        preflight::check_data_directory(wal_dir)?;
    }
    let listeners = reserve_client_ports(config)?;
    let raft = bind_peer_port(config)?;
    let mut endpoint_security =
        EndpointSecurity::new(security.clone(), reloaders.admin(), reloaders.peer_identity());
    let console_security = endpoint_security.add_port(CONSOLE_LISTENER, reloaders.console());
    let registry_security = endpoint_security.add_port(REGISTRY_LISTENER, reloaders.registry());
    // ORDER: raise the limit first, because the HTTP servers derive their connection limit from it.
    let open_file_limit = preflight::raise_open_files();
    let admin = open_admin(config, endpoint_security)?;
    let console = open_console(config, console_security)?;
    let registry = Arc::<Registry>::default();
    let registry_port = open_registry(config, &registry, registry_security)?;
    log_startup(config, &listeners, raft.as_ref(), admin.address());
    config
        .security
        .warnings
        .iter()
        .chain(&permission_warnings)
        .for_each(|warning| tracing::warn!("{warning}"));
    let local_admin_sockets =
        AdminAdvertisements::publish(listeners.iter().map(ReservedPort::address), admin.address());
    let identity = open_identity(config, &OsDisk)?;
    let wal_root = identity.wal_root(&config.data_dir);
    if identity.wal_dir.is_some() && config.wal_dir.is_none() {
        locks.push(DirectoryLock::acquire(wal_root)?);
    }
    super::file_access::check(&config.data_dir, wal_root)?;
    copy_on_write::prepare(wal_root)
        .map_err(|source| PreflightError::NotWritable { path: wal_root.to_owned(), source })?;
    let shards = config.shards.unwrap_or(identity.shards);
    let descriptors = DescriptorBudget::divide(open_file_limit, shards, config.raft.is_some())?
        .with_http(console.is_some(), registry_port.is_some());
    let descriptors = if store.is_some() { descriptors.with_store() } else { descriptors };
    descriptors.log();
    let memory = MemoryBudget::choose(config.memory, shards);
    chronik_wal::compress::permit::set_limit(memory.decompressed_batches_max());
    let memory = if store.is_some() { memory.with_store() } else { memory };
    let files = Arc::new(FileCache::new(descriptors.files));
    let read_cache = files.read_cache().clone();
    memory.fit_read_cache(&read_cache);
    let scheduler = Arc::new(IoScheduler::new(shards));
    let setup = DataSetup {
        first_users: initial_users,
        recency: freshness,
        ..data_setup(config, &identity, files.clone(), &memory)
    };
    let floor_bytes = disk_budget::partition_floor(setup.limits.disk_reserve_bytes);
    let inner = Arc::new(DescriptorRetryDisk::new(files));
    // Topics are deleted through the metadata log.
    let inner = Arc::new(FlooredDisk::new(inner, &config.data_dir, CLUSTER_METADATA, floor_bytes));
    let disk: Arc<dyn Disk> =
        Arc::new(ScheduledDisk::new(inner, scheduler.clone(), wal_root, &config.data_dir));
    let identity = data::reshard_if_needed(&*disk, &setup, identity)?;
    let mut registration = own_registration(config, &identity, &listeners, raft.as_ref());
    // ORDER: pin after resharding, which replaces `wal`, and before the recovery reads anything. A missing directory is
    // created only after the recovery's checks, because the operator may have to put it back.
    let (existing, missing): (Vec<_>, Vec<_>) =
        [identity.wal_root(&config.data_dir).join("wal"), config.data_dir.join(PARTITIONS)]
            .into_iter()
            .partition(|path| PinnedPath::new(path).is_dir());
    pin_subdirectories(&mut locks[0], existing)?;
    let shards = data::open_shards_with(&*disk, &setup, &identity, |snapshot| {
        registration.incarnation = super::last_start::begin(&*disk, &config.data_dir, &identity, snapshot);
        registration.clone()
    })?;
    if let Some(wal_dir) = &identity.wal_dir {
        super::wal_owner::record(&*disk, wal_dir, &config.data_dir);
    }
    let (advertised, incarnation) = (registration.raft, registration.incarnation);
    if let Some(address) = &advertised {
        reloaders.keep_peer_host(&address.host);
    }
    pin_subdirectories(&mut locks[0], missing)?;
    let snapshot = shards[0].snapshot.clone();
    let identity = mark_store_use(config, identity, &snapshot, &*disk)?;
    let metrics = shards.iter().map(|start| start.seed.metrics.clone()).collect();
    let network = raft.map(|listener| {
        let security = peer_security(config.security.links.mode, &reloaders)
            .with_allowed_join_hosts(&config.security.links.joining);
        let mut network =
            peer_network(config, &identity, incarnation, &snapshot, advertised.as_ref(), security);
        network.limit_queues(memory.peer_queue_bytes());
        (listener, network)
    });
    Ok(OpenedNode {
        read_cache,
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
        registry,
        registry_port,
        local_admin_sockets,
        disk,
        scheduler,
        store,
        sources,
        descriptors,
        memory,
        locks,
        metrics,
    })
}

/// Keeps the node in these directories if a disk is mounted on one of them later. Creates those that are missing.
fn pin_subdirectories(lock: &mut DirectoryLock, paths: Vec<PathBuf>) -> Result<(), StartError> {
    for path in paths {
        let pinned = create_dirs_durably(&OsDisk, &path).and_then(|()| lock.pin(&path));
        pinned.map_err(|source| PreflightError::NotWritable { path, source })?;
    }
    Ok(())
}

/// Records in `meta.properties` whether the logs may get entries of tiered storage, so that an older release
/// refuses the directory. Rejects a node without a store if a topic needs one.
///
/// ORDER: call this before any shard runs.
fn mark_store_use(
    config: &ServerConfig,
    identity: Identity,
    snapshot: &Snapshot,
    disk: &dyn Disk,
) -> Result<Identity, StartError> {
    if let Some(topic) = snapshot.topic_needing_object_store().filter(|_| config.store.is_none()) {
        return Err(StartError::NoStore(topic.name.to_string()));
    }
    let updated_identity =
        Identity { uses_store: config.store.is_some() || snapshot.tiering_level > 0, ..identity.clone() };
    if updated_identity != identity {
        updated_identity.store(disk, &config.data_dir)?;
    }
    Ok(updated_identity)
}

/// Reads the identity of the data directory, or creates a new one.
fn open_identity(config: &ServerConfig, disk: &dyn Disk) -> Result<Identity, StartError> {
    let loaded = Identity::load(disk, &config.data_dir, config.node_id)?;
    let is_new = loaded.is_none();
    if is_new {
        super::completeness::check_directory_is_new(disk, &config.data_dir)?;
    }
    let identity = loaded.unwrap_or_else(|| {
        let shards = config.shards.unwrap_or_else(|| default_shard_count(usable_cpu_count()));
        Identity::new(config.node_id, new_directory_id(), shards)
    });
    // ORDER: the identity must be durable before any data is written to the directory (core/docs/safety.md,
    // rule 8).
    Ok(wal_dir::locate(disk, &config.data_dir, identity, is_new, config.wal_dir.as_deref())?)
}

/// Returns the default shard count for a new data directory: one shard per core, except that a two-core
/// machine gets a single shard. With two cores, kernel work and the helper threads already use one core. A
/// second shard would gain nothing, and cross-shard messages would cost up to a third of the CPU.
fn default_shard_count(cores: usize) -> u16 {
    if cores <= 2 { 1 } else { u16::try_from(cores.min(SHARDS_MAX)).unwrap_or(1) }
}

fn data_setup(
    config: &ServerConfig,
    identity: &Identity,
    files: Arc<FileCache>,
    memory: &MemoryBudget,
) -> DataSetup {
    let shards = config.shards.unwrap_or(identity.shards);
    let disk_reserve_bytes = config.disk_reserve.unwrap_or_else(|| {
        disk_budget::default_reserve(disk_budget::file_system_bytes(&config.data_dir), shards)
    });
    let mut segment_pool = PoolLimits::default();
    segment_pool.bytes_max = config.segment_pool.unwrap_or(segment_pool.bytes_max);
    DataSetup {
        node: config.node_id,
        peers: config.peers.clone(),
        data_dir: config.data_dir.clone(),
        shards,
        wal: wal_config(config, identity, shards, memory, disk_reserve_bytes),
        limits: memory.fit_limits(ShardLimits {
            timing: config.timing,
            disk_reserve_bytes,
            segment_pool,
            tiering: config.store.as_ref().map(|store| {
                let limits = TieringLimits::default();
                TieringLimits {
                    upload_interval_ms: store.upload_interval_ms.unwrap_or(limits.upload_interval_ms),
                    ..limits
                }
            }),
            store_url: config.store.as_ref().map(|store| store.settings.url.to_string().into()),
            ..ShardLimits::default()
        }),
        configs: static_configs(config),
        first_users: Vec::new(),
        recency: Arc::default(),
        files,
        recovery_threads: usable_cpu_count().clamp(1, RECOVERY_THREADS_MAX),
        seed: rand::random(),
        wall_ms: clock::wall_ms(),
    }
}

/// Builds the WAL configuration. If the file system does not support direct writes, large batches go through
/// the WAL like all others.
fn wal_config(
    config: &ServerConfig,
    identity: &Identity,
    shards: u16,
    memory: &MemoryBudget,
    disk_reserve_bytes: u64,
) -> WalConfig {
    let mut wal = WalConfig::new(&config.data_dir, identity.wal(ShardId(0)));
    let wal_root = identity.wal_root(&config.data_dir);
    // A restart must not spend the reserve on full-size segments. A separate WAL disk has none.
    let is_separate = disk_budget::are_on_separate_disks(wal_root, &config.data_dir);
    let reserve_bytes = if is_separate { 0 } else { disk_reserve_bytes };
    let free_bytes = identity.cluster_id.as_ref().map_or(u64::MAX, |_| disk_budget::free_bytes(wal_root));
    let usable_bytes = free_bytes.saturating_sub(reserve_bytes);
    disk_budget::fit_wal(&mut wal, disk_budget::file_system_bytes(wal_root), usable_bytes, shards);
    if reserve_bytes > 0 {
        disk_budget::fit_short_segments(&mut wal, reserve_bytes, shards);
    }
    // A change of the number of shards that does not fit is undone instead.
    if shards == identity.shards {
        disk_budget::fit_short_segments(&mut wal, free_bytes, shards);
    }
    if !copy_on_write::supports_direct_writes(&identity_path(&config.data_dir)) {
        wal.placed_bytes_min = usize::MAX;
    }
    // The write cache is a memory-mapped file. On a copy-on-write file system, writing to it while the disk
    // is full would kill the process, so the cache is disabled there.
    let is_in_place = copy_on_write::writes_in_place(wal_root);
    wal.cache_bytes = if is_in_place { wal.cache_bytes.min(memory.write_cache_bytes()) } else { 0 };
    wal
}

fn reserve_client_ports(config: &ServerConfig) -> Result<Vec<ReservedPort>, StartError> {
    let reserve = |(name, listener): (&String, &Listener)| {
        let address = resolve(name, &listener.bind)?;
        Ok(acceptor::reserve(&ListenerConfig { name: name.clone(), address })?)
    };
    config.listeners.iter().map(reserve).collect()
}

/// Binds the peer port, if one is configured.
fn bind_peer_port(config: &ServerConfig) -> Result<Option<BoundListener>, StartError> {
    let Some(raft) = &config.raft else { return Ok(None) };
    let address = resolve(RAFT_LISTENER, &raft.bind)?;
    Ok(Some(acceptor::bind(&ListenerConfig { name: RAFT_LISTENER.to_owned(), address })?))
}

/// Creates the peer network from this node's handshake identity and the configured peers.
fn peer_network(
    config: &ServerConfig,
    identity: &Identity,
    incarnation: Uuid,
    snapshot: &Snapshot,
    advertised: Option<&Endpoint>,
    security: LinkSecurity,
) -> Arc<PeerNetwork> {
    let own_identity = chronik_net::peer::Identity {
        node: config.node_id.0,
        directory: Uuid::from_bytes(identity.directory),
        incarnation: incarnation.as_u64_pair().1,
        shard_count: identity.shards,
        cluster: identity.cluster_id.as_deref().and_then(ClusterId::new),
        address: advertised.map(|endpoint| peers::address(endpoint).into()),
    };
    let configured = config.peers.iter().map(|(node, peer)| (*node, peer.raft.clone())).collect();
    PeerNetwork::new(incarnation, &own_identity, configured, snapshot, security, config.timing)
}

fn peer_security(mode: LinksMode, reloaders: &CertificateReloaders) -> LinkSecurity {
    let mode = match mode {
        LinksMode::Plain => LinkMode::Plain,
        LinksMode::Accept => LinkMode::Accept,
        LinksMode::Dial => LinkMode::Dial,
        LinksMode::Require => LinkMode::Require,
    };
    reloaders.links().map_or_else(LinkSecurity::default, |tls| LinkSecurity::new(mode, tls, is_for_host))
}

/// Starts the admin endpoint early, so that health checks see the node as alive during a long recovery.
fn open_admin(
    config: &ServerConfig,
    endpoint_security: EndpointSecurity,
) -> Result<AdminEndpoint, StartError> {
    let address = resolve(ADMIN_LISTENER, &config.admin)?;
    let listener = acceptor::bind(&ListenerConfig { name: ADMIN_LISTENER.to_owned(), address })?;
    AdminEndpoint::start(listener, endpoint_security).map_err(StartError::Admin)
}

/// Starts the web console, if it is on. A console that nobody has requested does not prevent startup.
fn open_console(
    config: &ServerConfig,
    endpoint_security: EndpointSecurity,
) -> Result<Option<Console>, StartError> {
    let Some(console) = &config.console else { return Ok(None) };
    let address = resolve(CONSOLE_LISTENER, &console.bind)?;
    match acceptor::bind(&ListenerConfig { name: CONSOLE_LISTENER.to_owned(), address }) {
        Ok(listener) => Console::start(listener, console.clone(), Box::new(endpoint_security))
            .map(Some)
            .map_err(StartError::Console),
        Err(error) if console.is_default => {
            tracing::warn!(%error, "the console is off; choose another address for it with --console");
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

fn open_registry(
    config: &ServerConfig,
    registry: &Arc<Registry>,
    security: EndpointSecurity,
) -> Result<Option<Server>, StartError> {
    let Some(bind) = &config.registry else { return Ok(None) };
    let address = resolve(REGISTRY_LISTENER, bind)?;
    let listener = acceptor::bind(&ListenerConfig { name: REGISTRY_LISTENER.to_owned(), address })?;
    let server = chronik_core_registry::serve(
        listener,
        registry.clone(),
        Box::new(security),
        config.security.requires_login(),
    );
    server.map(Some).map_err(StartError::Registry)
}

/// Writes the first lines of the server log: version, data directory and addresses. A startup failure before
/// this point prints only its one-line error.
fn log_startup(
    config: &ServerConfig,
    listeners: &[ReservedPort],
    raft: Option<&BoundListener>,
    admin: SocketAddr,
) {
    let kafka: Vec<String> =
        listeners.iter().map(|port| format!("{}://{}", port.name(), port.address())).collect();
    let data_dir = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        node = config.node_id.0,
        data_dir = %data_dir.display(),
        kafka = kafka.join(","),
        raft = raft.map(|port| port.address().to_string()),
        admin = %admin,
        store = config.store.as_ref().map(|store| store.settings.url.to_string()),
        "chronik-server starts"
    );
    tracing::info!(address = %admin, "admin endpoint listens");
}

/// Resolves an endpoint to its first socket address.
///
/// # Errors
/// If the host does not resolve.
pub fn resolve(name: &str, endpoint: &Endpoint) -> Result<SocketAddr, StartError> {
    let Endpoint { host, port } = endpoint;
    let fail =
        |source| StartError::Address { name: name.to_owned(), host: host.clone(), port: *port, source };
    let mut addresses = (host.as_str(), *port).to_socket_addrs().map_err(fail)?;
    addresses.next().ok_or_else(|| fail(io::Error::from(io::ErrorKind::NotFound)))
}

/// Builds this node's broker registration. An advertised port of 0 is replaced by the port that the system
/// chose.
fn own_registration(
    config: &ServerConfig,
    identity: &Identity,
    bound: &[ReservedPort],
    raft: Option<&BoundListener>,
) -> Broker {
    let mut listeners = BTreeMap::new();
    for (name, listener) in &config.listeners {
        let mut endpoint = listener.advertise.clone();
        let bound_port = bound.iter().find(|bound| bound.name() == name).map(|bound| bound.address().port());
        if endpoint.port == 0 {
            endpoint.port = bound_port.unwrap_or(0);
        }
        listeners.insert(name.clone(), endpoint);
    }
    Broker {
        directory: Uuid::from_bytes(identity.directory),
        // It is chosen once the metadata has been read.
        incarnation: Uuid::nil(),
        rack: config.rack.clone(),
        listeners,
        raft: config.raft.as_ref().zip(raft).map(|(listener, bound)| {
            let Endpoint { host, port } = listener.advertise.clone();
            Endpoint { host, port: if port == 0 { bound.address().port() } else { port } }
        }),
    }
}

/// Returns the broker configs that the node was started with, keyed by Kafka's config names.
fn static_configs(config: &ServerConfig) -> BTreeMap<String, String> {
    let mut configs = config.kafka.clone();
    let list = |endpoint: fn(&Listener) -> &Endpoint| {
        let format_listener = |(name, listener): (&String, &Listener)| {
            let Endpoint { host, port } = endpoint(listener);
            format!("{name}://{host}:{port}")
        };
        config.listeners.iter().map(format_listener).collect::<Vec<_>>().join(",")
    };
    let mut set = |name: &str, value: String| {
        configs.entry(name.to_owned()).or_insert(value);
    };
    set("node.id", config.node_id.to_string());
    set("broker.id", config.node_id.to_string());
    set("log.dirs", config.data_dir.display().to_string());
    set("listeners", list(|listener| &listener.bind));
    set("advertised.listeners", list(|listener| &listener.advertise));
    if let Some(rack) = &config.rack {
        set("broker.rack", rack.clone());
    }
    configs
}

#[doc(hidden)]
pub use crate::former::names::node_start::*;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::{Read as _, Write as _};
    use std::net::TcpStream;
    use std::os::unix::fs::PermissionsExt as _;

    use chronik_security::tls::{CertificateAuthority, ClientSettings, client};
    use rustls::{ClientConnection, StreamOwned};

    use crate::config::cli::StartArgs;
    use crate::config::server::resolve;

    /// Covers the path from the node file to the first response, before any shard runs.
    #[test]
    fn admin_endpoint_uses_https_when_configured() {
        let folder = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::new("Test CA", 10).unwrap();
        let node = authority.issue_node_certificate(&["127.0.0.1".to_owned()], 10).unwrap();
        let files = [
            ("ca.pem", authority.certificate_pem()),
            ("node.pem", node.certificate_pem),
            ("node.key", node.key_pem),
        ];
        for (name, text) in files {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        }
        let directory = folder.path().display();
        let text = format!(
            "data_dir = \"{directory}/data\"\nshards = 1\n[bind]\nkafka = \"127.0.0.1:0\"\nadmin = \"127.0.0.1:0\"\n[tls]\n\
             certificate = \"{directory}/node.pem\"\nkey = \"{directory}/node.key\"\ntrusted = \"{directory}/ca.pem\"\nadmin = true\n"
        );
        let config = resolve(Some(("node.toml", &text)), &BTreeMap::new(), &StartArgs::default()).unwrap();
        let opened = super::open(&config).unwrap();
        let trusted = Some(folder.path().join("ca.pem"));
        let client = client(&ClientSettings { trusted, ..ClientSettings::default() }).unwrap();
        for (path, reported) in
            [("/health/ready", "the certificate for admin expires in"), ("/metrics", "starting")]
        {
            let tls = ClientConnection::new(client.clone(), "127.0.0.1".try_into().unwrap()).unwrap();
            let mut stream = StreamOwned::new(tls, TcpStream::connect(opened.admin.address()).unwrap());
            stream.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).unwrap();
            assert!(response.starts_with("HTTP/1.1 503 ") && response.contains(reported), "{response}");
        }
    }

    #[test]
    fn default_is_one_shard_per_core_except_on_small_machines() {
        let shards = [0, 1, 2, 3, 16, 5_000].map(super::default_shard_count);
        assert_eq!(shards, [1, 1, 1, 3, 16, 256]);
    }
}
