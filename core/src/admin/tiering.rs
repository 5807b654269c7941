//! The metrics of tiered storage. A node without an object store has none.

use chronik_wal::tiered::StoreRequest;

use super::collector::Families;
use super::inspect::Replies;
use super::prometheus::{Family, label};
use crate::shard::TieringStats;

type StatGetter = fn(&TieringStats) -> u64;

const COUNTERS: [Family<StatGetter>; 6] = [
    ("chronik_store_uploaded_bytes_total", "Bytes uploaded to the object store.", |shard| {
        shard.counters.uploaded_bytes
    }),
    ("chronik_store_loaded_bytes_total", "Bytes read from the object store.", |shard| {
        shard.counters.loaded_bytes
    }),
    (
        "chronik_store_served_bytes_total",
        "Bytes of records that readers got from the object store.",
        |shard| shard.counters.served_bytes,
    ),
    (
        "chronik_store_unused_bytes_total",
        "Bytes read from the object store and evicted without being used.",
        |shard| shard.counters.unused_bytes,
    ),
    (
        "chronik_store_cache_hits_total",
        "Reads of tiered records that found their block in memory.",
        |shard| shard.counters.cache_hits,
    ),
    (
        "chronik_store_cache_misses_total",
        "Reads of tiered records that had to request their block.",
        |shard| shard.counters.cache_misses,
    ),
];

const GAUGES: [Family<StatGetter>; 4] = [
    (
        "chronik_store_cache_bytes",
        "Memory that holds data from the object store, or is reserved for it.",
        |shard| shard.cache_bytes,
    ),
    (
        "chronik_store_log_bytes",
        "Bytes in the object store of the partitions that this node leads.",
        |shard| shard.remote_bytes,
    ),
    (
        "chronik_store_upload_lag_bytes",
        "Bytes not yet uploaded of the partitions that this node leads.",
        |shard| shard.lag_bytes,
    ),
    (
        "chronik_store_restoring_partitions",
        "Restored compacted partitions that this node is still filling.",
        |shard| shard.restoring as u64,
    ),
];

/// Returns the statistics of every shard that has responded.
pub(super) fn stats(replies: &Replies) -> Vec<&TieringStats> {
    replies.reports.iter().filter_map(|report| report.totals.tiering.as_ref()).collect()
}

/// Adds the series of tiered storage.
pub(super) fn metrics(families: &mut Families, shards: &[&TieringStats]) {
    if shards.is_empty() {
        return;
    }
    let sum = |read: &dyn Fn(&TieringStats) -> u64| shards.iter().copied().map(read).sum::<u64>();
    let max = |read: StatGetter| shards.iter().copied().map(read).max().unwrap_or(0);
    for (name, help, read) in COUNTERS {
        families.counter(name, help).set(Vec::new(), sum(&read));
    }
    for (name, help, read) in GAUGES {
        families.gauge(name, help).set(Vec::new(), sum(&read));
    }
    families.counter("chronik_store_requests_total", "Completed requests to the object store, by operation.");
    for (index, name) in StoreRequest::OPERATIONS.into_iter().enumerate() {
        families.set(label("operation", name), sum(&|shard| shard.counters.requests[index]));
    }
    families.counter("chronik_store_errors_total", "Failed requests to the object store, by operation.");
    for (index, name) in StoreRequest::OPERATIONS.into_iter().enumerate() {
        families.set(label("operation", name), sum(&|shard| shard.counters.errors[index]));
    }
    families
        .gauge(
            "chronik_store_upload_lag_seconds",
            "Longest time that records have been waiting for their upload.",
        )
        .set_float(
            Vec::new(),
            max(|shard| shard.longest_lag.as_ref().map_or(0, |(lag_ms, _)| *lag_ms)) as f64 / 1e3,
        );
    families
        .gauge(
            "chronik_store_backup_lag_seconds",
            "Longest time that metadata or committed offsets have been waiting for their backup.",
        )
        .set_float(Vec::new(), max(|shard| shard.backup_lag_ms) as f64 / 1e3);
    families
        .gauge(
            "chronik_store_failing",
            "1 if this node currently has a problem with the object store; /health says which.",
        )
        .set(Vec::new(), max(|shard| u64::from(shard.problem.is_some())));
}
