//! The schema registry of a node (core/docs/schema-registry.md): the I/O around the crate `chronik-core-registry-state`.
//!
//! ```text
//! site.rs (HTTP) ─▶ requests.rs ─▶ follower.rs (the state) ─▶ log.rs ─▶ relayed.rs, on the leader of _schemas
//! a shard ─▶ checker.rs (schema ids) ──┘
//! ```
//! Every node follows `_schemas` while any node has `bind.registry`. Only `relayed.rs` runs on a shard.
//!
//! Invariants:
//! - While the registry is off, it has no thread.
//! - Something is reported as missing only after a catch-up that began after the request arrived.

#![warn(unreachable_pub)]

mod checker;
mod follower;
mod log;
pub mod relayed;
mod requests;
mod site;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use chronik_core_health::{Conditions, Kind};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_registry_state::{ApiError, Code, State};
use chronik_core_shard::Event;
use chronik_core_shard::message::{Reply, Request};
use chronik_core_web::relay::RelayCall;
use chronik_wal::types::ShardId;

use self::follower::Follower;
pub use self::site::{CONNECTIONS_FACTOR, serve};

/// The shards of the registry's node.
pub trait Shards: Send + Sync {
    /// Queues a request for any node. Drops it if this node is overloaded or stopping.
    fn relay(&self, call: RelayCall);

    /// Queues a request for shard 0. Drops it if the queue stays full for `timeout`.
    fn send_to_first(&self, request: Request, reply: mpsc::Sender<Reply>, timeout: Duration);

    /// Delivers an event, unless the shard has stopped.
    fn deliver(&self, shard: ShardId, event: Event);
}

/// The registry of one node.
#[derive(Default)]
pub struct Registry {
    /// Empty until the node has registered with its cluster.
    follower: OnceLock<Follower>,
    has_follower_thread: AtomicBool,
    /// The queue of the thread that checks schema ids, once a topic has needed it.
    checks: Mutex<Option<mpsc::Sender<checker::Job>>>,
    /// Held while a change is appended, because changes for the same offset would only fail.
    write_lock: Mutex<()>,
    /// Numbers of responses with a status of 2xx, 4xx and 5xx.
    responses: [AtomicU64; 3],
    rejected_batches: AtomicU64,
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Registry")
    }
}

/// The name and the help text of a metric, and its value for each class of HTTP status, or its only value.
pub type Metric = (&'static str, &'static str, Vec<(Option<&'static str>, u64)>);

impl Registry {
    /// Connects the registry to its node. `is_served` is whether the node has `bind.registry`.
    pub fn attach(
        self: &Arc<Self>,
        shards: Box<dyn Shards>,
        snapshot: Arc<ArcSwap<Snapshot>>,
        is_served: bool,
        bytes_max: usize,
    ) {
        self.follower.get_or_init(|| Follower::new(log::Log { shards, snapshot }, is_served, bytes_max));
        self.follow_if_on();
    }

    /// Starts the thread that follows `_schemas`, if the registry has been turned on. Call this regularly.
    pub fn follow_if_on(self: &Arc<Self>) {
        if self.active_follower().is_none() || self.has_follower_thread.swap(true, Ordering::AcqRel) {
            return;
        }
        let registry = self.clone();
        let started = thread::Builder::new().name("registry-log".into()).spawn(move || {
            registry.follower.get().into_iter().for_each(Follower::run);
            registry.has_follower_thread.store(false, Ordering::Release);
        });
        if let Err(error) = started {
            tracing::warn!(%error, "cannot start the thread of the schema registry");
            self.has_follower_thread.store(false, Ordering::Release);
        }
    }

    fn active_follower(&self) -> Option<&Follower> {
        self.follower.get().filter(|follower| follower.is_needed())
    }

    /// Returns the metrics. There are none while the registry is off.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let Some(follower) = self.active_follower() else { return Vec::new() };
        let (state, one) = (follower.state().unwrap_or_default(), |value| vec![(None, value)]);
        let responses = ["2xx", "4xx", "5xx"]
            .into_iter()
            .zip(&self.responses)
            .map(|(class, count)| (Some(class), count.load(Ordering::Relaxed)));
        vec![
            (
                "chronik_registry_requests_total",
                "Requests to the schema registry, by class of HTTP status.",
                responses.collect(),
            ),
            (
                "chronik_registry_rejected_batches_total",
                "Batches that schema id validation has rejected.",
                one(self.rejected_batches.load(Ordering::Relaxed)),
            ),
            ("chronik_registry_schemas", "Schema ids in the registry.", one(state.schema_count() as u64)),
            (
                "chronik_registry_bytes",
                "Estimated memory of the registry's schemas and subjects.",
                one(state.bytes() as u64),
            ),
            (
                "chronik_registry_bytes_max",
                "Memory at which the registry rejects new schemas.",
                one(follower.bytes_max as u64),
            ),
            (
                "chronik_registry_offset",
                "Offset of _schemas up to which this node has read.",
                one(state.offset().unsigned_abs()),
            ),
            (
                "chronik_registry_skipped_records",
                "Records of _schemas that are malformed, unknown or conflicting.",
                one(state.skipped_count()),
            ),
        ]
    }

    /// Adds the registry's health conditions. Does not block.
    pub fn add_conditions(&self, node: i32, conditions: &mut Conditions) {
        let Some(follower) = self.follower.get() else { return };
        if !follower.is_needed() {
            let snapshot = follower.log.snapshot.load();
            if snapshot.registry.has_been_on()
                && snapshot.topics.values().any(|topic| topic.config.schema_validation.is_on())
            {
                conditions.add(
                    Kind::RegistryUnavailable,
                    node,
                    "topics that validate schema ids reject all records, because no node has bind.registry",
                );
            }
            return;
        }
        if let Some(error) = follower.failure_lasting(requests::STALE_AFTER) {
            // A rolling upgrade must be able to go on while the registry waits for its end.
            let kind = if follower.log.snapshot.load().registry.is_on() {
                Kind::RegistryUnavailable
            } else {
                Kind::RegistryProblem
            };
            conditions.add(kind, node, &format!("the schema registry is unavailable: {}", error.message));
        }
        follower
            .warnings
            .load()
            .iter()
            .for_each(|warning| conditions.add(Kind::RegistryProblem, node, warning));
    }
}

impl chronik_core_web::SchemaSource for Registry {
    fn state(&self, catches_up: bool) -> Option<Result<Arc<State>, ApiError>> {
        let follower = self.active_follower()?;
        let error =
            catches_up.then(|| follower.catch_up_unless_failing(requests::STALE_AFTER).err()).flatten();
        Some(follower.state().ok_or_else(|| error.unwrap_or_else(starting)))
    }
}

fn starting() -> ApiError {
    Code::Unavailable.error("The schema registry is starting")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
