//! Averages each partition's traffic and growth over the last window. A leader change keeps the history. Pure.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_metadata::snapshot::Snapshot;
use chronik_wal_format::types::{NodeId, RaftGroupId};

use crate::NodeReport;

/// Number of samples in a window.
pub(crate) const SAMPLES: usize = 12;

#[derive(Default)]
struct History {
    /// The last leader that has reported, and its size.
    size: Option<(NodeId, f32)>,
    /// The weighted bytes written and read, and the growth, in each sample. An idle partition has none.
    samples: Option<Box<[[f32; 3]; SAMPLES]>>,
    reported_at_ms: u64,
}

#[derive(Default)]
pub(crate) struct Meter {
    partitions: BTreeMap<RaftGroupId, History>,
    /// The sizes of the reported followers, which include those that are being copied.
    followers: BTreeMap<(RaftGroupId, NodeId), f32>,
    /// The smoothed share of a core that each shard uses.
    cpu: BTreeMap<(NodeId, usize), f64>,
    durations_ms: [u64; SAMPLES],
    pub(crate) sample_count: usize,
    /// The times of the last round of reports, and of the last one that gave a sample.
    pub(crate) measured_at_ms: Option<u64>,
    pub(crate) sampled_at_ms: u64,
    last_reporters: BTreeSet<NodeId>,
}

impl Meter {
    /// Takes the rows out of the reports. They count since each node's last report, so a sample needs two full rounds.
    pub(crate) fn record(
        &mut self,
        snapshot: &Snapshot,
        reports: &mut BTreeMap<NodeId, Result<NodeReport, String>>,
        now_ms: u64,
    ) {
        let window_ms = snapshot.balancer.config.window_ms;
        if self.sample_count > 0 && now_ms > self.sampled_at_ms + window_ms {
            *self = Self::default();
        }
        let is_sample =
            reports.iter().all(|(node, report)| report.is_ok() && self.last_reporters.contains(node));
        let (slot, elapsed_ms) =
            (self.sample_count % SAMPLES, now_ms - self.measured_at_ms.replace(now_ms).unwrap_or(now_ms));
        if is_sample {
            (self.durations_ms[slot], self.sample_count, self.sampled_at_ms) =
                (elapsed_ms, self.sample_count + 1, now_ms);
            self.partitions.retain(|_, history| {
                history.samples.take_if(|samples| {
                    samples[slot] = [0.0; 3];
                    **samples == [[0.0; 3]; SAMPLES]
                });
                now_ms <= history.reported_at_ms + window_ms
            });
        }
        let earlier_cpu = std::mem::take(&mut self.cpu);
        (self.last_reporters, self.followers) = Default::default();
        for (&node, report) in reports {
            let Ok(report) = report else { continue };
            self.last_reporters.insert(node);
            for (index, shard) in report.shards.iter_mut().enumerate() {
                self.cpu.insert(
                    (node, index),
                    0.7 * earlier_cpu.get(&(node, index)).unwrap_or(&shard.cpu) + 0.3 * shard.cpu,
                );
                for row in std::mem::take(&mut shard.replicas) {
                    let history = self.partitions.entry(row.group).or_default();
                    self.followers.extend((!row.is_leader).then_some(((row.group, node), row.bytes)));
                    let earlier = row.is_leader.then(|| history.size.replace((node, row.bytes))).flatten();
                    let growth = earlier
                        .filter(|(leader, _)| *leader == node)
                        .map_or(0.0, |(_, bytes)| row.bytes - bytes);
                    let values = [row.traffic[0], row.traffic[1], growth];
                    if is_sample && values != [0.0; 3] {
                        history.samples.get_or_insert_default()[slot]
                            .iter_mut()
                            .zip(values)
                            .for_each(|(sum, value)| *sum += value);
                    }
                    history.reported_at_ms = now_ms;
                }
            }
        }
    }

    pub(crate) fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Returns the weighted bytes written and read, and the growth, per second.
    pub(crate) fn rates(&self, group: RaftGroupId) -> [f64; 3] {
        let Some(samples) = self.partitions.get(&group).and_then(|history| history.samples.as_ref()) else {
            return [0.0; 3];
        };
        let seconds = self.durations_ms.iter().sum::<u64>().max(1) as f64 / 1_000.0;
        [0, 1, 2]
            .map(|kind| f64::from(samples.iter().map(|sample| sample[kind]).sum::<f32>()).max(0.0) / seconds)
    }

    /// Returns the local size of the leader, if it has reported.
    pub(crate) fn bytes(&self, group: RaftGroupId) -> Option<f64> {
        Some(self.partitions.get(&group)?.size?.1.into())
    }

    /// Returns the bytes that a new replica has yet to receive.
    pub(crate) fn missing_bytes(&self, group: RaftGroupId, node: NodeId) -> f64 {
        let leader = self
            .partitions
            .get(&group)
            .and_then(|history| history.size)
            .filter(|(leader, _)| *leader != node);
        leader.map_or(0.0, |(_, bytes)| {
            (bytes - self.followers.get(&(group, node)).unwrap_or(&0.0)).max(0.0).into()
        })
    }

    pub(crate) fn cpu(&self, node: NodeId, shard: usize) -> f64 {
        self.cpu.get(&(node, shard)).copied().unwrap_or(0.0)
    }
}
