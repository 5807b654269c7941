//! Mirror topics: the threads that copy topics from other clusters with their offsets
//! (core/docs/mirror-topics.md). None of this runs on a shard, and a node without sources starts no thread.
//!
//! ```text
//! assigner.rs   one thread per source: gives the partitions that this node leads to the fetchers
//! fetcher.rs    one thread per source broker: fetches, converts and appends batches
//! appends.rs    the appends of a fetcher that are being committed
//! compaction.rs holds records back that this cluster would compact by outdated configs
//! resume.rs     finds a partition's last batch, to compare it with the source
//! sync.rs       one thread per source: runs topics.rs and acls.rs on the active controller's node, and offsets.rs
//! jobs.rs       one thread per command: check.rs, consumers.rs, verify.rs with compare.rs
//! groups.rs     lists the source's groups
//! source.rs     requests to the source; all of them only read
//! local.rs      requests to this node's shards
//! status.rs     what the threads report, for `mirror status` and the metrics
//! command/      the `mirror` commands, which are Kafka clients of this cluster
//! ```
//! Invariants: only the addresses in the node file, and the brokers that these advertise, are contacted. A
//! thread may block on its source, so shutdown never waits for one.

#![warn(unreachable_pub)]

mod acls;
mod appends;
mod assigner;
mod check;
pub mod command;
mod compaction;
mod compare;
mod consumers;
mod fetcher;
mod former;
mod groups;
mod jobs;
pub mod local;
mod offsets;
mod resume;
mod shares;
mod source;
pub mod status;
mod sync;
mod topics;
mod verify;
pub mod view;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use chronik_core_config::server::mirrors::SourceConfig;
use chronik_net_client::access::ConnectionSettings;

use self::jobs::Jobs;
use self::local::LocalShards;
use self::status::SharedStatus;

/// Interval at which idle threads look at the metadata.
const TICK: Duration = Duration::from_millis(200);

/// The range of the size of one fetch.
const FETCH_BYTES_RANGE: (usize, usize) = (64 << 10, 8 << 20);

/// Number of fetches whose bytes a fetcher holds at most: a response, its converted batches, and the batches
/// that are being committed.
const BUFFERED_FETCHES_MAX: usize = 3;

/// The mirror threads of a node.
#[derive(Default)]
pub struct Mirrors {
    sources: Mutex<BTreeMap<String, Arc<Source>>>,
    jobs: Jobs,
    /// Why the last reload of the node file has failed.
    reload_error: Mutex<Option<String>>,
}

impl std::fmt::Debug for Mirrors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(lock(&self.sources).keys()).finish()
    }
}

/// The settings of the sources, with their properties files read.
pub struct Sources(BTreeMap<String, ConnectionSettings>);

impl Sources {
    /// Reads the properties files.
    ///
    /// # Errors
    /// If a file cannot be read or is invalid.
    pub fn read(configs: &BTreeMap<String, SourceConfig>) -> Result<Self, String> {
        let read = |(name, config): (&String, &SourceConfig)| {
            let mut access =
                ConnectionSettings::from_file(Some(&config.bootstrap), config.command_config.clone())
                    .map_err(|error| format!("mirrors.{name}.command_config: {error}"))?;
            access.hints.settings = "in the source's command_config file";
            Ok((name.clone(), access))
        };
        configs.iter().map(read).collect::<Result<_, _>>().map(Self)
    }
}

impl Mirrors {
    /// Replaces the running threads with threads for these sources.
    pub fn configure(&self, sources: Sources, local: &Arc<LocalShards>) {
        *lock(&self.reload_error) = None;
        let mut running = lock(&self.sources);
        let before = std::mem::take(&mut *running);
        before.values().for_each(|source| source.is_stopped.store(true, Ordering::Relaxed));
        for (name, access) in sources.0 {
            let source = Arc::new(Source {
                shared_status: before
                    .get(&name)
                    .map(|source| source.shared_status.clone())
                    .unwrap_or_default(),
                name: name.clone(),
                access,
                local: local.clone(),
                is_stopped: AtomicBool::new(false),
                needs_metadata_refresh: AtomicBool::new(false),
                next_fetch_at: Mutex::new(Instant::now()),
            });
            for run in [assigner::run, sync::run] {
                let source = source.clone();
                spawn("mirror", move || run(&source));
            }
            running.insert(name, source);
        }
    }

    /// Records that the node file could not be reloaded, so that the `mirror` commands say so.
    pub fn reload_failed(&self, error: String) {
        *lock(&self.reload_error) = Some(error);
    }

    /// Makes all threads end. Does not wait for them.
    pub fn stop(&self) {
        lock(&self.sources).values().for_each(|source| source.is_stopped.store(true, Ordering::Relaxed));
    }
}

/// One source, as its threads share it.
struct Source {
    name: String,
    access: ConnectionSettings,
    local: Arc<LocalShards>,
    shared_status: Arc<Mutex<SharedStatus>>,
    is_stopped: AtomicBool,
    /// Set by a fetcher whose broker no longer leads a partition, or cannot be reached.
    needs_metadata_refresh: AtomicBool,
    /// The time until which the rate limit is used up.
    next_fetch_at: Mutex<Instant>,
}

impl Source {
    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Sleeps for one tick. Returns whether the thread should go on.
    fn sleep_and_continue(&self) -> bool {
        std::thread::sleep(TICK);
        !self.is_stopped()
    }

    fn shared_status(&self) -> MutexGuard<'_, SharedStatus> {
        lock(&self.shared_status)
    }
}

/// The memory for fetches, which all fetchers of a node share equally.
pub(crate) struct FetchBudget {
    bytes: usize,
    fetchers: AtomicUsize,
}

impl FetchBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { bytes, fetchers: AtomicUsize::new(0) }
    }

    fn fetch_bytes(&self) -> usize {
        let fetchers = self.fetchers.load(Ordering::Relaxed).max(1);
        (self.bytes / fetchers / BUFFERED_FETCHES_MAX).clamp(FETCH_BYTES_RANGE.0, FETCH_BYTES_RANGE.1)
    }
}

/// Returns the time as a record's timestamp.
fn wall_ms() -> i64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64)
}

/// A panic ends the process, so a poisoned lock is never seen.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a thread. Returns whether that succeeded.
fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> bool {
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(run);
    spawned.inspect_err(|error| tracing::error!(%error, "cannot start a mirror thread")).is_ok()
}
