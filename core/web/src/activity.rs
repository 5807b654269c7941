//! The last minutes of a node's activity, for the console's charts, and the report that carries them.
//!
//! The main thread samples the shards' counters once a second, whether or not this node has a console, because the
//! console of any node shows all nodes. A shard reads the samples only to serve a console's request.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use chronik_core_shard_metrics::{LATENCY_BOUNDS_US, ShardMetrics};
use chronik_net_codec::ApiKey;
use serde::{Deserialize, Serialize};

/// Interval between two samples.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of samples that a node keeps: five minutes.
pub(crate) const SAMPLES_MAX: usize = 300;

/// The number of Produce requests in each bucket of [`LATENCY_BOUNDS_US`], and beyond the last one.
pub(crate) type LatencyCounts = [u64; LATENCY_BOUNDS_US.len() + 1];

/// One second of a node. The short field names keep the report small.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// Bytes in, bytes out, records in and records out, per second.
    #[serde(rename = "r")]
    pub(crate) rates: [u64; 4],
    /// The index and count of each bucket of [`LatencyCounts`] that is not empty.
    #[serde(rename = "p")]
    pub(crate) produce_latencies: Vec<(u8, u64)>,
    /// The load of each shard, in percent of a core.
    #[serde(rename = "l")]
    pub(crate) loads: Vec<u8>,
}

/// A partition with its recent client traffic, in bytes per second.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BusyPartition {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The shard that owns the partition.
    pub shard: u16,
    /// Bytes produced per second.
    pub bytes_in: u64,
    /// Bytes fetched per second.
    pub bytes_out: u64,
}

/// A node's report to a console ([`chronik_net_codec::tags::ACTIVITY`]).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeActivity {
    /// The node's software version.
    pub version: String,
    /// Number of topics in the cluster that the user may describe, without internal topics.
    pub topics: usize,
    /// Number of partitions of these topics.
    pub partitions: usize,
    /// Number of client connections.
    pub connections: u64,
    /// Number of replicas on the node.
    pub replicas: usize,
    /// Number of partitions that the node leads.
    pub leaders: usize,
    /// Size of all partition logs on the node.
    pub log_bytes: u64,
    /// The node's health conditions.
    pub conditions: chronik_core_health::Conditions,
    /// Number of replicas that have no leader or are corrupt.
    pub offline: usize,
    /// Number of led partitions whose ISR lacks a replica.
    pub under_replicated: usize,
    /// Number of led partitions whose ISR is below `min.insync.replicas`.
    pub under_min_isr: usize,
    /// The busiest partitions that the user may describe.
    pub busiest: Vec<BusyPartition>,
    /// The samples, oldest first.
    pub samples: Vec<Sample>,
    /// The bytes per second in and out of the busiest topics that the user may describe.
    #[serde(default)]
    pub topic_traffic: Vec<(String, u64)>,
}

/// Maximum number of topics whose traffic a node reports.
const BUSY_TOPICS_MAX: usize = 500;

impl NodeActivity {
    /// Sums the traffic of the partitions by topic, and then keeps only the `count` busiest partitions.
    pub fn keep_busiest(&mut self, count: usize) {
        let mut by_topic: BTreeMap<&str, u64> = BTreeMap::new();
        self.busiest
            .iter()
            .for_each(|one| *by_topic.entry(&one.topic).or_default() += one.bytes_in + one.bytes_out);
        self.topic_traffic = by_topic.into_iter().map(|(topic, bytes)| (topic.to_owned(), bytes)).collect();
        self.topic_traffic.sort_by_key(|(_, bytes)| Reverse(*bytes));
        self.topic_traffic.truncate(BUSY_TOPICS_MAX);
        self.busiest.sort_by_key(|one| Reverse(one.bytes_in + one.bytes_out));
        self.busiest.truncate(count);
    }
}

/// The samples of a node, oldest first.
#[derive(Debug, Default)]
pub struct History(Mutex<VecDeque<Sample>>);

impl History {
    /// Returns the samples, oldest first.
    pub fn samples(&self) -> Vec<Sample> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }
}

/// Takes the samples of a node. Owned by the main thread.
pub struct Sampler<'a> {
    history: &'a History,
    shards: &'a [Arc<ShardMetrics>],
    last_snapshot: CounterSnapshot,
}

/// The counters at one moment, summed over all shards.
struct CounterSnapshot {
    at: Instant,
    totals: [u64; 4],
    latencies: LatencyCounts,
}

impl CounterSnapshot {
    fn capture(shards: &[Arc<ShardMetrics>], at: Instant) -> Self {
        let mut snapshot = Self { at, totals: [0; 4], latencies: LatencyCounts::default() };
        for shard in shards {
            let counters = [&shard.bytes_in, &shard.bytes_out, &shard.records_in, &shard.records_out];
            snapshot.totals.iter_mut().zip(counters).for_each(|(sum, counter)| *sum += counter.get());
            let produce = &shard.apis[usize::from(ApiKey::Produce.key().unsigned_abs())];
            snapshot
                .latencies
                .iter_mut()
                .zip(produce.latency.counts())
                .for_each(|(sum, count)| *sum += count);
        }
        snapshot
    }
}

impl<'a> Sampler<'a> {
    /// Starts sampling from the current values of the counters.
    pub fn new(history: &'a History, shards: &'a [Arc<ShardMetrics>], now: Instant) -> Self {
        Self { history, shards, last_snapshot: CounterSnapshot::capture(shards, now) }
    }

    /// Adds a sample for the time since the last one.
    pub fn sample(&mut self, now: Instant) {
        let previous = std::mem::replace(&mut self.last_snapshot, CounterSnapshot::capture(self.shards, now));
        let elapsed_ms = ((now - previous.at).as_millis() as u64).max(1);
        let counts =
            self.last_snapshot.latencies.iter().zip(previous.latencies).map(|(now, previous)| now - previous);
        let sample = Sample {
            rates: std::array::from_fn(|index| {
                (self.last_snapshot.totals[index] - previous.totals[index]) * 1_000 / elapsed_ms
            }),
            produce_latencies: (0..).zip(counts).filter(|(_, count)| *count > 0).collect(),
            loads: self.shards.iter().map(|shard| (shard.load_permille.get() / 10).min(100) as u8).collect(),
        };
        let mut samples = self.history.0.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.len() >= SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_hold_the_rates_of_their_interval_and_old_ones_are_dropped() {
        let (history, shards, start) = (History::default(), [Arc::default(), Arc::default()], Instant::now());
        let mut sampler = Sampler::new(&history, &shards, start);
        for shard in &shards {
            shard.bytes_in.add(3_000);
            shard.record_request(ApiKey::Produce.key(), 0, 60);
        }
        shards[1].load_permille.set(456);
        sampler.sample(start + Duration::from_secs(2));
        let expected =
            Sample { rates: [3_000, 0, 0, 0], produce_latencies: vec![(1, 2)], loads: vec![0, 45] };
        assert_eq!(history.samples(), [expected]);
        (3..400).for_each(|second| sampler.sample(start + Duration::from_secs(second)));
        let samples = history.samples();
        assert_eq!((samples.len(), samples[0].rates), (SAMPLES_MAX, [0; 4]));
    }
}
