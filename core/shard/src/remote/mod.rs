//! A shard's access to the object store: requests in flight, and reads of tiered records. Part of the
//! [`ShardContext`], because fetches, offset lookups, share groups and retention all read objects.
//!
//! A read never waits. If its footer or block is not in the cache, it starts a load and returns
//! [`RemoteReadError::Loading`]. The load belongs to the cache, so it outlives the request that started it. When
//! it ends, the partition's waiting requests are woken and read again.
//!
//! `wal/src/tiered/cache.rs` holds the loaded data within its memory limit, `loads` fills it, and
//! `reading` walks the object
//! list.
//!
//! Invariants: a block is verified before it is used. A missing or corrupt object is an error, and is never
//! reported as out of range. Only `tiering/replay.rs` skips one (core/docs/safety.md, rules 27 and 35).
//! Requests to the store are not jobs, so
//! a shutdown never waits for them.

pub(crate) mod deletions;
mod loads;
mod reading;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_core_config::broker::BrokerConfig;
use chronik_core_metadata::store::PartitionStart;
use chronik_text::rate_limit::LogRateLimit;
use chronik_wal::tiered::cache::Cache;
use chronik_wal::tiered::{ObjectId, ObjectKey, ObjectList, StoreError, StoreRequest, StoreResponse};
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};

use self::loads::Load;
pub(crate) use self::reading::{RemoteBatches, TimeMatch};
use crate::context::ShardContext;
use crate::partition::Partition;
use crate::replication::{Budget, Budgets};
use crate::tiering::{Step, Task};
use crate::{JobId, Timer};

/// The sizes and times of tiered storage on one shard.
#[derive(Clone, Copy, Debug)]
pub struct TieringLimits {
    /// An object is uploaded once this many bytes are waiting. It may be larger by up to one block.
    pub object_bytes: u64,
    /// Maximum size of a block, unless a single batch is larger.
    pub block_bytes: usize,
    /// Number of rows that are merged into a run. At least 2.
    pub run_length: u8,
    /// Time after which stable records are due for upload, even if they do not fill an object.
    pub upload_interval_ms: u64,
    /// Memory for objects that are being built or uploaded.
    pub upload_bytes_max: u64,
    /// Memory for blocks and footers. A single block may exceed it if nothing else is cached.
    pub cache_bytes_max: u64,
    /// Maximum size of one GET that reads ahead.
    pub get_bytes_max: u64,
    /// Reads fail with KAFKA_STORAGE_ERROR once the store has been failing for this long.
    pub failure_ms: u64,
    /// Time after which a directory is swept again, for the uploads that arrived after the last sweep.
    pub sweep_interval_ms: u64,
}

impl Default for TieringLimits {
    fn default() -> Self {
        Self {
            object_bytes: 32 << 20,
            block_bytes: 1 << 20,
            run_length: 32,
            upload_interval_ms: 600_000,
            upload_bytes_max: 256 << 20,
            cache_bytes_max: 128 << 20,
            get_bytes_max: 8 << 20,
            failure_ms: 30_000,
            sweep_interval_ms: 24 * 3_600_000,
        }
    }
}

/// Why tiered records cannot be returned now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemoteReadError {
    /// The data is not cached yet. The partition's waiting requests are woken when they should retry.
    Loading,
    /// The object is missing or corrupt, or the store has been failing for a long time.
    Failed,
}

/// The purpose of a request to the store, which determines the handler of its result.
#[derive(Debug)]
pub(crate) enum StoreRequester {
    /// A load into the cache.
    Load(Load),
    /// Background work for a partition.
    Task(RaftGroupId, Task),
}

/// A request in flight.
#[derive(Debug)]
pub(crate) struct PendingStoreRequest {
    owner: StoreRequester,
    operation: usize,
    put_bytes: u64,
    pub(crate) sent_at_ms: u64,
}

/// A shard's use of the store since startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreCounters {
    /// Completed requests, in the order of [`StoreRequest::OPERATIONS`].
    pub requests: [u64; StoreRequest::OPERATIONS.len()],
    /// Failed requests, in the same order.
    pub errors: [u64; StoreRequest::OPERATIONS.len()],
    /// Bytes of successful PUT requests.
    pub uploaded_bytes: u64,
    /// Bytes of successful GET requests.
    pub loaded_bytes: u64,
    /// Bytes of batches that were read from the cache.
    pub served_bytes: u64,
    /// Bytes that were evicted from the cache without having been read.
    pub unused_bytes: u64,
    /// Reads that found their block in the cache.
    pub cache_hits: u64,
    /// Reads that had to start loading their block.
    pub cache_misses: u64,
}

/// The requests in flight and the cache.
#[derive(Default)]
pub(crate) struct Remote {
    pub(crate) requests: BTreeMap<JobId, PendingStoreRequest>,
    pub(crate) cache: Cache,
    pub(crate) budgets: Arc<Budgets>,
    pub(crate) counters: StoreCounters,
    /// The time and the description of the latest failure.
    pub(crate) last_failure: Option<(u64, String)>,
    /// The times of the first and the last failure since a load last succeeded.
    outage_span_ms: Option<(u64, u64)>,
    warning_rate_limit: LogRateLimit,
    pub(crate) ownership: deletions::Ownership,
    /// The log start that the store has recorded, for each partition that this shard leads.
    pub(crate) stored_log_starts: BTreeMap<RaftGroupId, KafkaOffset>,
    /// The partitions that are being replayed, and for which a load has found an object missing or corrupt.
    pub(crate) missing_backups: std::collections::BTreeSet<RaftGroupId>,
    /// Number of object ids that this shard has used.
    object_count: u64,
}

impl Remote {
    pub(crate) fn new(budgets: Arc<Budgets>) -> Self {
        Self { budgets, ..Self::default() }
    }

    /// Counts the result of a request, and returns the request's purpose.
    pub(crate) fn finish(
        &mut self,
        id: JobId,
        result: &Result<StoreResponse, StoreError>,
    ) -> Option<StoreRequester> {
        let PendingStoreRequest { owner, operation, put_bytes, .. } = self.requests.remove(&id)?;
        self.counters.requests[operation] += 1;
        match result {
            Ok(_) if matches!(owner, StoreRequester::Task(_, Task::Identity(_))) => {}
            Ok(StoreResponse::Data(data)) => self.counters.loaded_bytes += data.len() as u64,
            Ok(_) => self.counters.uploaded_bytes += put_bytes,
            // This is the expected answer.
            Err(StoreError::NotFound)
                if matches!(
                    owner,
                    StoreRequester::Task(
                        _,
                        Task::Identity(Step::HeadTakeOver | Step::ReadClaim | Step::ReadRestore)
                    )
                ) => {}
            Err(_) => self.counters.errors[operation] += 1,
        }
        Some(owner)
    }
}

impl ShardContext {
    /// Sends a request to the store. The result comes back as an event.
    pub(crate) fn send_to_store(&mut self, owner: StoreRequester, request: StoreRequest) {
        let id = JobId(self.allocate_number());
        let put_bytes = match &request {
            StoreRequest::Put(_, body) => body.iter().map(|part| part.len() as u64).sum(),
            _ => 0,
        };
        let pending = PendingStoreRequest {
            owner,
            operation: request.operation(),
            put_bytes,
            sent_at_ms: self.now.mono_ms,
        };
        self.remote.requests.insert(id, pending);
        self.outputs.store.push((id, request));
    }

    /// Returns the path of `name` in this cluster's directory.
    pub(crate) fn cluster_path(&self, name: impl Display) -> String {
        format!("{}/{name}", self.snapshot.cluster_id.as_deref().unwrap_or_default())
    }

    /// Returns the path of a partition's object. An object from before a restore is in its old cluster's
    /// directory.
    pub(crate) fn object_path(&self, group: RaftGroupId, key: &ObjectKey) -> String {
        let partition = &self.partitions[&group];
        let restored = self.snapshot.store.restored.get(&partition.name.topic_id);
        let path = partition.directory().object(key);
        match restored.and_then(|topic| topic.origin_of(partition.name.index, key.id.term)) {
            Some(origin) => format!("{}/{path}", origin.cluster),
            None => self.cluster_path(path),
        }
    }

    /// Returns whether a compacted partition's records are copied to the store, so that it can be restored.
    pub(crate) fn is_backup_enabled(&self, partition: &Partition) -> bool {
        self.limits.tiering.is_some()
            && self.snapshot.tiering_level > 0
            && partition.is_compacted()
            && !partition.config.tiering.is_copy_disabled
            && !partition.depends_on_store()
    }

    /// Returns the state with which a partition was restored, if it was.
    pub(crate) fn restored_start(&self, group: RaftGroupId) -> Option<&PartitionStart> {
        let name = &self.partitions.get(&group)?.name;
        self.snapshot.store.restored.get(&name.topic_id)?.partitions.get(usize::try_from(name.index).ok()?)
    }

    /// Returns whether a partition's new records go to the store.
    pub(crate) fn is_upload_enabled(&self, partition: &Partition) -> bool {
        let tiering = &partition.config.tiering;
        // A compacted partition that still reads from the store gets no new backup, so its objects must stay complete.
        let keeps_objects = partition.is_compacted() && partition.must_keep_objects();
        ((tiering.is_enabled || keeps_objects) && !tiering.is_copy_disabled)
            || self.is_backup_enabled(partition)
    }

    /// Returns whether a restore could bring back records of a partition.
    pub(crate) fn is_in_store(&self, partition: &Partition) -> bool {
        self.limits.tiering.is_some()
            && (self.is_upload_enabled(partition) || partition.objects().is_some_and(ObjectList::is_in_use))
    }

    /// Returns whether a restore could still bring back records below `log_start`.
    pub(crate) fn awaits_stored_log_start(&self, group: RaftGroupId, log_start: KafkaOffset) -> bool {
        self.partitions.get(&group).is_some_and(|partition| self.is_in_store(partition))
            && !self.remote.ownership.is_foreign_or_read_only
            && self.remote.stored_log_starts.get(&group).copied().unwrap_or_default() < log_start
    }

    /// Returns the generation of a partition's next object. It is never below that of an earlier object.
    pub(crate) fn generation_of(&self, group: RaftGroupId) -> u64 {
        let list = self.partitions.get(&group).and_then(Partition::objects);
        // A delayed write can put an older claim back, although an earlier leader has stored a newer marker.
        let current = match self.remote.ownership.generation {
            0 => 0,
            claimed => claimed.max(self.remote.budgets.recorded_generation.load(Ordering::Relaxed)),
        };
        list.map_or(0, |list| list.last().generation()).max(current)
    }

    /// Shares the newest generation in the metadata with all shards of the node.
    pub(crate) fn publish_recorded_generation(&mut self, generation: u64) {
        if std::mem::replace(&mut self.remote.ownership.recorded_generation, generation) != generation {
            self.remote.budgets.recorded_generation.store(generation, Ordering::Relaxed);
        }
    }

    /// Returns an id that is above all that this shard has used in `term`.
    pub(crate) fn next_object_id(&mut self, group: RaftGroupId, term: Term) -> ObjectId {
        self.next_object_id_in(self.generation_of(group), term)
    }

    /// Like [`Self::next_object_id`], for a caller that has checked a generation, which another shard may raise.
    pub(crate) fn next_object_id_in(&mut self, generation: u64, term: Term) -> ObjectId {
        self.remote.object_count += 1;
        ObjectId::in_generation(term, generation, self.remote.object_count)
    }

    /// Returns whether a rate limit lets more bytes pass now. Otherwise sets a timer for when it will.
    pub(crate) fn is_within_rate_limit(&mut self, budget: fn(&Budgets) -> &Budget) -> bool {
        let (available_at_ms, now_ms) = (budget(&self.remote.budgets).available_at_ms(), self.now.mono_ms);
        // A later time needs no timer yet, because the periodic tasks check again every second.
        if (now_ms + 1..=now_ms + 1_000).contains(&available_at_ms) {
            self.set_timer(available_at_ms, Timer::StoreRate);
        }
        available_at_ms <= now_ms
    }

    /// Clears the charges that were made at a rate that no longer applies.
    pub(crate) fn store_rates_changed(&self, before: &BrokerConfig) {
        let rates = |config: &BrokerConfig| {
            (
                config.remote_log_manager_copy_max_bytes_per_second,
                config.remote_log_manager_fetch_max_bytes_per_second,
            )
        };
        if rates(before) != rates(&self.config) {
            self.remote.budgets.uploaded.reset();
            self.remote.budgets.downloaded.reset();
        }
    }

    /// Records a failed operation on a partition's objects, and logs it with a rate limit.
    pub(crate) fn record_store_failure(&mut self, group: RaftGroupId, operation: &str, error: &StoreError) {
        self.remote.last_failure = Some((self.now.mono_ms, format!("cannot {operation}: {error}")));
        if self.remote.warning_rate_limit.is_due_at(self.now.mono_ms) {
            let name = self
                .partitions
                .get(&group)
                .filter(|_| group != RaftGroupId::METADATA)
                .map(|found| &found.name);
            let (topic, partition) = name.map(|name| (&*name.topic, name.index)).unzip();
            let store = self.limits.store_url.as_deref();
            tracing::warn!(store, topic, partition, %error, "tiered storage: cannot {operation}; retrying");
        }
    }
}
