//! A shard's access to the object store: requests in flight, and reads of tiered records. Part of the
//! [`ShardContext`], because fetches, offset lookups, share groups and retention all read objects.
//!
//! A read never waits. If its footer or block is not in the cache, it starts a load and returns
//! [`Unavailable::Loading`]. The load belongs to the cache, so it outlives the request that started it. When
//! it ends, the partition's waiting requests are woken and read again.
//!
//! `cache` holds the loaded data within its memory limit, `loads` fills it, and `reading` walks the object
//! list.
//!
//! Invariants: a block is verified before it is used. A missing or corrupt object is an error, and is never
//! skipped or reported as out of range (core/docs/safety.md, rule 35). Requests to the store are not jobs, so
//! a shutdown never waits for them.

mod cache;
mod loads;
mod reading;

use std::collections::BTreeMap;

use chronik_text::rate_limit::LogRateLimit;
use chronik_wal::tiered::{StoreError, StoreRequest};
use chronik_wal::types::RaftGroupId;

use self::cache::Cache;
use self::loads::Load;
pub(crate) use self::reading::RemoteBatches;
use crate::JobId;
use crate::context::ShardContext;
use crate::tiering::Task;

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
    /// A lookup by timestamp fails with REQUEST_TIMED_OUT after this time.
    pub lookup_timeout_ms: u64,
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
            lookup_timeout_ms: 30_000,
        }
    }
}

/// Why tiered records cannot be returned now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unavailable {
    /// The data is not cached yet. The partition's waiting requests are woken when they should retry.
    Loading,
    /// The object is missing or corrupt, or the store has been failing for a long time.
    Failed,
}

/// The purpose of a request to the store, which determines the handler of its result.
#[derive(Debug)]
pub(crate) enum StoreOwner {
    /// A load into the cache.
    Load(Load),
    /// Background work for a partition.
    Task(RaftGroupId, Task),
}

/// The requests in flight and the cache.
#[derive(Default)]
pub(crate) struct Remote {
    pub(crate) requests: BTreeMap<JobId, StoreOwner>,
    pub(crate) cache: Cache,
    /// The times of the first and the last failure since a load last succeeded.
    failing_ms: Option<(u64, u64)>,
    warnings: LogRateLimit,
}

impl ShardContext {
    /// Sends a request to the store. The result comes back as an event.
    pub(crate) fn ask_store(&mut self, owner: StoreOwner, request: StoreRequest) {
        let id = JobId(self.number());
        self.remote.requests.insert(id, owner);
        self.out.store.push((id, request));
    }

    /// Logs a failed operation on a partition's objects, with a rate limit.
    pub(crate) fn store_failed(&mut self, group: RaftGroupId, operation: &str, error: &StoreError) {
        if let Some(partition) = self.partitions.get(&group)
            && self.remote.warnings.is_due_at(self.now.mono_ms)
        {
            let (topic, partition) = (&*partition.name.topic, partition.name.index);
            tracing::warn!(topic, partition, %error, "tiered storage: cannot {operation}; retrying");
        }
    }
}
