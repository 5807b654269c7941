//! The latest series of each client of a node. Pure.
//!
//! Invariant: the store stays within its limits, and a new client never displaces a connected one.

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use super::instance::Source;
use super::series::Series;

/// Maximum number of clients with series. Every push and every scrape visits all of them.
pub(super) const INSTANCES_MAX: usize = 2_000;
/// Maximum number of series. It bounds what one node can add to a Prometheus server.
pub(super) const SERIES_MAX: usize = 50_000;
/// Maximum size of all lines, in bytes. It bounds the memory of the store and the size of a scrape.
pub(super) const BYTES_MAX: usize = 16 << 20;
/// How long the series of a client that has left are kept, so that a scrape sees its last push.
pub(super) const LINGER_MS: u64 = 60_000;
/// Number of push intervals without a push after which the series of a connected client expire, as in Kafka.
const MISSED_INTERVALS_MAX: u64 = 3;

/// The used part of the node's limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Number of clients with series.
    pub instances: usize,
    /// Number of series.
    pub series: usize,
    /// Size of their lines.
    pub bytes: usize,
}

#[derive(Debug)]
struct Entry {
    source: Arc<Source>,
    series: Arc<[Series]>,
    bytes: usize,
    pushed_ms: u64,
}

/// The series, by principal and instance id.
#[derive(Debug, Default)]
pub(super) struct Store(BTreeMap<(String, Uuid), Entry>);

impl Store {
    /// Replaces the series of a client. Returns the number of series that a limit has dropped, including those
    /// of clients that have left.
    pub(super) fn put(&mut self, source: &Arc<Source>, mut series: Vec<Series>, now_ms: u64) -> usize {
        self.0.remove(&source.key);
        self.expire(now_ms);
        let usage_before = self.usage();
        let mut other_clients_usage = usage_before;
        if other_clients_usage.count_that_fits(&series) < series.len() {
            self.0.retain(|_, entry| entry.source.terminated_at_ms().is_none());
            other_clients_usage = self.usage();
        }
        let accepted_count = other_clients_usage.count_that_fits(&series);
        let dropped =
            series.drain(accepted_count..).count() + usage_before.series - other_clients_usage.series;
        if !series.is_empty() {
            let bytes = series.iter().map(Series::bytes).sum();
            let entry = Entry { source: source.clone(), series: series.into(), bytes, pushed_ms: now_ms };
            self.0.insert(source.key.clone(), entry);
        }
        dropped
    }

    /// Removes the series of clients that have left or stopped pushing.
    pub(super) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|_, Entry { source, pushed_ms, .. }| {
            let idle_timeout_ms =
                (u64::from(source.selection.interval_ms) * MISSED_INTERVALS_MAX).max(LINGER_MS);
            now_ms < *pushed_ms + idle_timeout_ms
                && source
                    .terminated_at_ms()
                    .is_none_or(|terminated_at_ms| now_ms < terminated_at_ms + LINGER_MS)
        });
    }

    pub(super) fn usage(&self) -> Usage {
        Usage {
            instances: self.0.len(),
            series: self.0.values().map(|entry| entry.series.len()).sum(),
            bytes: self.0.values().map(|entry| entry.bytes).sum(),
        }
    }

    /// Returns the series of each client.
    pub(super) fn series(&self) -> impl Iterator<Item = &Arc<[Series]>> {
        self.0.values().map(|entry| &entry.series)
    }
}

impl Usage {
    /// Returns how many of a further client's `series` fit within the limits.
    fn count_that_fits(self, series: &[Series]) -> usize {
        let count_max = if self.instances < INSTANCES_MAX { SERIES_MAX - self.series } else { 0 };
        let totals = series.iter().take(count_max).scan(self.bytes, |bytes, one| {
            *bytes += one.bytes();
            Some(*bytes)
        });
        totals.take_while(|bytes| *bytes <= BYTES_MAX).count()
    }
}
