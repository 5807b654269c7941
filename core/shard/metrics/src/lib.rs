//! Shard metrics: plain atomics, one set per shard, written only by that shard and read by the admin
//! endpoint. Metrics that change per connection rather than per request have one set per node
//! (`security.rs`).
//!
//! Nothing here locks or allocates after startup. The admin endpoint (`admin/`) assigns the Prometheus names.
//! Values derived from a shard's internal state are delivered in a `ShardReport`
//! instead.

#![warn(unreachable_pub)]

mod former;
pub mod limits;
pub mod pauses;
pub mod security;

use std::sync::atomic::{AtomicU64, Ordering};

use chronik_security::quota::QuotaKey;
use chronik_wal_format::batch::BatchInfo;

use limits::LimitHits;
use pauses::Pauses;

/// A counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `amount` to the counter.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Subtracts `amount`. For gauges only.
    pub fn sub(&self, amount: u64) {
        self.0.fetch_sub(amount, Ordering::Relaxed);
    }

    /// Sets the value. For gauges only.
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Upper bounds of the buckets of every latency histogram, in microseconds. A final bucket is unbounded.
pub const LATENCY_BOUNDS_US: [u64; 20] = [
    50, 100, 200, 400, 800, 1_500, 3_000, 5_000, 8_000, 12_000, 20_000, 35_000, 60_000, 100_000, 200_000,
    500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

/// A histogram of durations with fixed buckets.
#[derive(Debug, Default)]
pub struct Latency {
    buckets: [Counter; LATENCY_BOUNDS_US.len() + 1],
    sum_us: Counter,
}

impl Latency {
    /// Records one duration, in microseconds.
    pub fn record(&self, micros: u64) {
        let bucket = LATENCY_BOUNDS_US.partition_point(|bound| *bound < micros);
        self.buckets[bucket].add(1);
        self.sum_us.add(micros);
    }

    /// Returns the count of each bucket, in order. The last bucket has no upper bound.
    pub fn counts(&self) -> impl Iterator<Item = u64> {
        self.buckets.iter().map(Counter::get)
    }

    /// The sum of all durations, in microseconds.
    #[must_use]
    pub fn sum_us(&self) -> u64 {
        self.sum_us.get()
    }
}

/// Exclusive upper bound of the API keys that have request metrics.
pub const API_KEY_COUNT: usize = 96;

/// Request metrics of one API.
#[derive(Debug, Default)]
pub struct ApiMetrics {
    /// Time from receiving the complete request until its response is ready.
    pub latency: Latency,
    /// Total size of the requests, in bytes.
    pub request_bytes: Counter,
}

/// The counters of one shard.
#[derive(Debug)]
pub struct ShardMetrics {
    /// Request metrics, indexed by API key.
    pub apis: Vec<ApiMetrics>,
    /// Record bytes accepted from producers.
    pub bytes_in: Counter,
    /// Records accepted from producers.
    pub records_in: Counter,
    /// Record bytes returned by fetches.
    pub bytes_out: Counter,
    /// Offsets returned by fetches, including those that compaction or a transaction has left without a record.
    pub records_out: Counter,
    /// Number of partitions rejected in Produce requests.
    pub produce_failed: Counter,
    /// Number of partitions rejected in Fetch requests, plus rejected fetch sessions.
    pub fetch_failed: Counter,
    /// Currently open connections.
    pub connections: Counter,
    /// Connections accepted since startup.
    pub connections_accepted: Counter,
    /// Connections moved here from other shards since startup.
    pub connections_moved: Counter,
    /// Consumer group heartbeats that were answered without a shard step.
    pub heartbeats_at_rest: Counter,
    /// Batches acknowledged before they were committed.
    pub early_acks: Counter,
    /// Number of replicas with write caching that may have lost records, because the machine went down before
    /// this startup.
    pub cache_losses: Counter,
    /// Bytes that fetches served from read-ahead.
    pub read_ahead_bytes: Counter,
    /// Memory of the node's read cache, as of the last shard report. Shard 0 only.
    #[doc(hidden)]
    pub read_cache_bytes: Counter,
    /// Bytes that consumers' reads got from the node's read cache, as of the last shard report. Shard 0 only.
    #[doc(hidden)]
    pub read_cache_hit_bytes: Counter,
    /// Segments created by reusing a file from the segment pool.
    pub segments_reused: Counter,
    /// Segments found corrupt while the node was running.
    pub corrupt_segments: Counter,
    /// Corrupt segments that were repaired.
    pub repaired_segments: Counter,
    /// Bytes that the scrubber has verified.
    pub scrubbed_bytes: Counter,
    /// Bytes of closed segments that the scrubber's current pass has yet to finish.
    pub scrub_remaining_bytes: Counter,
    /// Unix time in seconds at which the scrubber last completed a pass.
    pub scrub_completed_s: Counter,
    /// Duration of a WAL write, including its `fdatasync`.
    pub wal_sync: Latency,
    /// Bytes written to the WAL.
    pub wal_bytes: Counter,
    /// Number of the shard's WAL writes that the shared WAL has made durable.
    #[doc(hidden)]
    pub shared_wal_writes: Counter,
    /// Number of writes and syncs of the node's shared WAL. Shard 0 only.
    #[doc(hidden)]
    pub shared_wal_syncs: Counter,
    /// Bytes written to the node's shared WAL. Shard 0 only.
    #[doc(hidden)]
    pub shared_wal_bytes: Counter,
    /// Record bytes written to partition files by write-behind.
    pub file_bytes: Counter,
    /// Long response delays, by cause.
    pub pauses: Pauses,
    /// CPU time of the shard's thread, in microseconds, as of the last shard report.
    pub busy_us: Counter,
    /// Message batches sent to other shards, as of the last shard report.
    pub mail_out: Counter,
    /// Share of time the shard was busy during the last interval (at least half a second), in thousandths.
    pub load_permille: Counter,
    /// Number of WAL writes that were spaced because the machine throttles the shard.
    pub wal_writes_spaced: Counter,
    /// Time that the node's background work has waited for the I/O scheduler, as of the last shard report.
    /// Shard 0 only.
    pub background_wait_us: Counter,
    /// The window of the I/O scheduler, as of the last shard report. Shard 0 only.
    #[doc(hidden)]
    pub background_window_bytes: Counter,
    /// Number of pauses in which a connection's requests have accumulated.
    #[doc(hidden)]
    pub coalescing_pauses: Counter,
    /// Number of times the shard was woken by its safety timer (the periodic timer that guards against lost
    /// wake-ups), as of the last shard report.
    pub safety_wakes: Counter,
    /// Longest delay of a safety timer tick, in microseconds, as of the last shard report.
    pub safety_late_us: Counter,
    /// Leader changes of this shard's partitions since startup, whichever node became the leader.
    pub leadership_changes: Counter,
    /// Fetch sessions of the connections currently on this shard.
    pub fetch_sessions: Counter,
    /// Bytes of entries read from files for lagging followers since startup.
    pub catch_up_bytes: Counter,
    /// Compaction rounds completed since startup.
    pub compactions: Counter,
    /// Bytes of partition log read by compaction since startup.
    pub compacted_bytes: Counter,
    /// Partitions with a batch that cannot be compacted.
    pub uncompactable_partitions: Counter,
    /// Total log size of the partitions that cannot be compacted, in bytes.
    pub uncompactable_bytes: Counter,
    /// Producers with state in the shard's partitions. A producer counts once per partition.
    pub producers: Counter,
    /// Number of times that each limit was reached.
    pub limits: LimitHits,
    /// Aborted transactions in the retained logs of the shard's partitions.
    pub aborted_transactions: Counter,
    /// Total throttle time per quota, in milliseconds, in the order of [`QuotaKey::ALL`].
    throttled_ms: [Counter; QuotaKey::ALL.len()],
}

impl Default for ShardMetrics {
    fn default() -> Self {
        Self {
            apis: (0..API_KEY_COUNT).map(|_| ApiMetrics::default()).collect(),
            bytes_in: Counter::default(),
            records_in: Counter::default(),
            bytes_out: Counter::default(),
            records_out: Counter::default(),
            produce_failed: Counter::default(),
            fetch_failed: Counter::default(),
            connections: Counter::default(),
            connections_accepted: Counter::default(),
            connections_moved: Counter::default(),
            heartbeats_at_rest: Counter::default(),
            early_acks: Counter::default(),
            cache_losses: Counter::default(),
            read_ahead_bytes: Counter::default(),
            read_cache_bytes: Counter::default(),
            read_cache_hit_bytes: Counter::default(),
            segments_reused: Counter::default(),
            corrupt_segments: Counter::default(),
            repaired_segments: Counter::default(),
            scrubbed_bytes: Counter::default(),
            scrub_remaining_bytes: Counter::default(),
            scrub_completed_s: Counter::default(),
            wal_sync: Latency::default(),
            wal_bytes: Counter::default(),
            shared_wal_writes: Counter::default(),
            shared_wal_syncs: Counter::default(),
            shared_wal_bytes: Counter::default(),
            file_bytes: Counter::default(),
            pauses: Pauses::default(),
            busy_us: Counter::default(),
            mail_out: Counter::default(),
            load_permille: Counter::default(),
            wal_writes_spaced: Counter::default(),
            background_wait_us: Counter::default(),
            background_window_bytes: Counter::default(),
            coalescing_pauses: Counter::default(),
            safety_wakes: Counter::default(),
            safety_late_us: Counter::default(),
            leadership_changes: Counter::default(),
            fetch_sessions: Counter::default(),
            catch_up_bytes: Counter::default(),
            compactions: Counter::default(),
            compacted_bytes: Counter::default(),
            uncompactable_partitions: Counter::default(),
            uncompactable_bytes: Counter::default(),
            producers: Counter::default(),
            limits: LimitHits::default(),
            aborted_transactions: Counter::default(),
            throttled_ms: Default::default(),
        }
    }
}

impl ShardMetrics {
    /// Counts an accepted batch.
    pub fn record_produced_batch(&self, info: &BatchInfo) {
        self.bytes_in.add(info.size_bytes as u64);
        self.records_in.add(u64::from(info.record_count.unsigned_abs()));
    }

    /// Records the size and latency of a completed request.
    pub fn record_request(&self, api_key: i16, request_bytes: usize, micros: u64) {
        let Some(api) = usize::try_from(api_key).ok().and_then(|key| self.apis.get(key)) else { return };
        api.latency.record(micros);
        api.request_bytes.add(request_bytes as u64);
    }

    /// Records the throttle time caused by a quota. Call once per response, with the throttle time that the
    /// response reports.
    pub fn record_throttle_time(&self, quota: QuotaKey, throttle_time_ms: u64) {
        self.throttled_ms[quota as usize].add(throttle_time_ms);
    }

    /// Returns the total throttle time caused by a quota, in milliseconds.
    #[must_use]
    pub fn throttled_ms(&self, quota: QuotaKey) -> u64 {
        self.throttled_ms[quota as usize].get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_counted_in_the_first_bucket_that_covers_it() {
        let latency = Latency::default();
        for micros in [0, 50, 51, 10_000_000, 10_000_001] {
            latency.record(micros);
        }
        let counts: Vec<u64> = latency.counts().collect();
        assert_eq!(counts[0], 2);
        assert_eq!(counts[1], 1);
        assert_eq!(counts[LATENCY_BOUNDS_US.len() - 1], 1);
        assert_eq!(counts[LATENCY_BOUNDS_US.len()], 1, "beyond the last bound");
        assert_eq!(latency.sum_us(), 20_000_102);
    }

    #[test]
    fn each_quota_has_a_counter_of_its_own() {
        let metrics = ShardMetrics::default();
        for (index, quota) in QuotaKey::ALL.into_iter().enumerate() {
            metrics.record_throttle_time(quota, index as u64 + 1);
        }
        assert_eq!(QuotaKey::ALL.map(|quota| metrics.throttled_ms(quota)), [1, 2, 3, 4, 5]);
    }
}
