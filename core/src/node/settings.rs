//! Opens what a node's settings name, apart from its data and its ports: for a start, and for `start --check`. Blocking; runs on
//! the main thread.
//!
//! Invariant: nothing here changes a file, occupies a configured port or contacts another node, so it may run beside the node.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use chronik_core_mirror::Sources;
use chronik_net::acceptor::{self, BindError, ListenerConfig};
use chronik_net::rt::executor::{Runtime, usable_cpu_count};
use chronik_net::rt::preflight::{self, PreflightError};
use chronik_text::file::{self, Latin1};
use chronik_wal::disk::OsDisk;
use chronik_wal::identity::{IdentityError, identity_path, reject_kafka_directory};
use chronik_wal::shard_wal::PARTITIONS;
use chronik_wal_remote::Store;
use rustix::fs::Access;

use super::descriptors::DescriptorBudget;
use super::start::{ADMIN_LISTENER, CONSOLE_LISTENER, RAFT_LISTENER, REGISTRY_LISTENER, StartError, resolve};
use super::wal_owner::unusable_wal;
use crate::config::server::ServerConfig;
use crate::config::server::security::SecurityConfig;
use crate::metadata::initial_users;
use crate::metadata::security::CredentialChange;
use crate::security::NodeSecurity;
use crate::security::reloaders::CertificateReloaders;

/// Number of cores for which one thread serves the object store.
const CORES_PER_STORE_THREAD: usize = 4;

pub(super) struct OpenedSettings {
    pub(super) runtime: Runtime,
    pub(super) reloaders: CertificateReloaders,
    pub(super) security: NodeSecurity,
    pub(super) store: Option<Store>,
    pub(super) sources: Sources,
    pub(super) initial_users: Vec<CredentialChange>,
}

impl OpenedSettings {
    pub(super) fn open(config: &ServerConfig) -> Result<Self, StartError> {
        super::cores::restrict_to(&config.cores).map_err(StartError::Shard)?;
        super::heap::configure();
        let runtime = choose_runtime(config)?;
        let (reloaders, security) = CertificateReloaders::open(&config.security)?;
        let store_threads = usable_cpu_count().div_ceil(CORES_PER_STORE_THREAD);
        let store =
            config.store.as_ref().map(|store| Store::open(&store.settings, store_threads)).transpose()?;
        let sources = Sources::read(&config.mirrors).map_err(StartError::Mirror)?;
        directories(config).try_for_each(|path| reject_kafka_directory(&OsDisk, path))?;
        check_wal_dir_is_apart(config)?;
        check_contains_no_other_node(&config.data_dir)?;
        check_ports_differ(&listeners(config)?)?;
        let initial_users = read_initial_users(&config.security)?;
        Ok(Self { runtime, reloaders, security, store, sources, initial_users })
    }
}

/// Makes those checks of a start that need neither the node's data nor free ports.
///
/// # Errors
/// The first problem that would prevent a start.
pub fn check(config: &ServerConfig) -> Result<(), StartError> {
    OpenedSettings::open(config)?;
    directories(config).try_for_each(check_is_writable)?;
    if let Some(shards) = config.shards {
        DescriptorBudget::divide(preflight::raise_open_files(), shards, config.raft.is_some())?;
    }
    for listener in listeners(config)? {
        // Any port shows whether the address is one of this machine.
        acceptor::reserve(&ListenerConfig {
            address: SocketAddr::new(listener.address.ip(), 0),
            ..listener
        })?;
    }
    config.security.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    Ok(())
}

/// Returns the ports without which the node does not start.
fn listeners(config: &ServerConfig) -> Result<Vec<ListenerConfig>, StartError> {
    let kafka = config.listeners.iter().map(|(name, listener)| (name.as_str(), Some(&listener.bind)));
    let console = config.console.as_ref().filter(|console| !console.is_default);
    let others = [
        (RAFT_LISTENER, config.raft.as_ref().map(|raft| &raft.bind)),
        (ADMIN_LISTENER, Some(&config.admin)),
        (CONSOLE_LISTENER, console.map(|console| &console.bind)),
        (REGISTRY_LISTENER, config.registry.as_ref()),
    ];
    let configured = kafka.chain(others).filter_map(|(name, endpoint)| Some((name, endpoint?)));
    configured
        .map(|(name, endpoint)| {
            Ok(ListenerConfig { name: name.to_owned(), address: resolve(name, endpoint)? })
        })
        .collect()
}

fn check_ports_differ(listeners: &[ListenerConfig]) -> Result<(), BindError> {
    // `[::]` also covers IPv4.
    let covers = |one: SocketAddr, other: SocketAddr| {
        one.ip() == other.ip() || one.ip().is_unspecified() && (one.is_ipv6() || other.is_ipv4())
    };
    let collide = |one: SocketAddr, other: SocketAddr| {
        one.port() != 0 && one.port() == other.port() && (covers(one, other) || covers(other, one))
    };
    for (at, ListenerConfig { name, address }) in listeners.iter().enumerate() {
        if let Some(earlier) = listeners[..at].iter().find(|earlier| collide(earlier.address, *address)) {
            let source = io::Error::other(format!(
                "listener {} has that port too, so choose another one",
                earlier.name
            ));
            return Err(BindError::Other { name: name.clone(), address: *address, source });
        }
    }
    Ok(())
}

fn check_wal_dir_is_apart(config: &ServerConfig) -> Result<(), IdentityError> {
    let (Some(wal_dir), Ok(data_dir)) = (&config.wal_dir, std::path::absolute(&config.data_dir)) else {
        return Ok(());
    };
    match ["wal", PARTITIONS].into_iter().map(|name| data_dir.join(name)).find(|own| wal_dir.starts_with(own))
    {
        Some(own) => Err(unusable_wal(
            wal_dir,
            format!("the node uses {} itself, so set wal_dir to a directory outside it", own.display()),
        )),
        None => Ok(()),
    }
}

/// A node moves away or deletes what it does not know in its own subdirectories.
fn check_contains_no_other_node(data_dir: &Path) -> Result<(), IdentityError> {
    let subdirectories = ["wal", PARTITIONS].map(|name| data_dir.join(name));
    let Some(inner) = subdirectories.iter().find(|path| identity_path(path).exists()) else { return Ok(()) };
    let reason = format!(
        "{} is the data directory of a node itself: set data_dir to it, or move it elsewhere",
        inner.display()
    );
    Err(IdentityError::Io { what: "use", path: data_dir.to_owned(), source: io::Error::other(reason) })
}

fn directories(config: &ServerConfig) -> impl Iterator<Item = &Path> {
    config.wal_dir.as_deref().into_iter().chain([config.data_dir.as_path()])
}

/// Checks a directory, or its nearest ancestor if it has yet to be created.
fn check_is_writable(path: &Path) -> Result<(), PreflightError> {
    let existing = path.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("."));
    // The final dot makes this fail for a file.
    rustix::fs::access(existing.join("."), Access::WRITE_OK)
        .map_err(|errno| PreflightError::NotWritable { path: path.to_owned(), source: errno.into() })
}

/// Reads the initial users of a new cluster.
fn read_initial_users(config: &SecurityConfig) -> Result<Vec<CredentialChange>, StartError> {
    let Some(path) = &config.first_users else { return Ok(Vec::new()) };
    let text = file::read(path, Latin1::InComments).map_err(|error| error.to_string());
    let users = text.and_then(|text| initial_users::parse(&text));
    users.map_err(|reason| StartError::InitialUsers { path: path.clone(), why: reason })
}

/// Returns the configured I/O runtime, or the best one that the machine supports.
fn choose_runtime(config: &ServerConfig) -> Result<Runtime, StartError> {
    if let Some(runtime) = config.runtime {
        preflight::check_machine(runtime)?;
        return Ok(runtime);
    }
    let (runtime, reason) = preflight::choose_runtime()?;
    if let Some(reason) = reason {
        tracing::info!("using the epoll runtime, which is as safe as io_uring but slightly slower: {reason}");
    }
    Ok(runtime)
}
