//! The metrics of mirror topics. A node without mirrors has none.

use chronik_core_mirror::status::{NodeStatus, PartitionStatus};

use super::collector::Families;
use super::prometheus::label;
use crate::metadata::mirror::Phase;

/// Maximum number of topics with series of their own. The topics with the highest lag come first.
const TOPICS_MAX: usize = 1_000;

/// Adds the series of the partitions that this node leads.
pub(super) fn metrics(families: &mut Families, status: &NodeStatus) {
    if status.links.is_empty() {
        return;
    }
    let mirrors = status
        .topics
        .iter()
        .filter(|(_, one)| one.mirror.phase != Phase::Promoted && !one.partitions.is_empty());
    let mut lags: Vec<(u64, i64, &String)> = mirrors
        .map(|(name, topic)| {
            let lag_ms = topic.partitions.iter().map(|one| one.lag_ms).max().unwrap_or(0);
            (
                lag_ms,
                topic.partitions.iter().filter_map(PartitionStatus::lag).fold(0, i64::saturating_add),
                name,
            )
        })
        .collect();
    lags.sort_unstable_by(|one, other| other.cmp(one));
    lags.truncate(TOPICS_MAX);
    families.gauge(
        "chronik_mirror_lag",
        "Offsets of the source not yet copied, in the partitions that this node leads.",
    );
    lags.iter().for_each(|(_, lag, name)| _ = families.set(label("topic", name), *lag));
    families
        .gauge("chronik_mirror_lag_seconds", "Time since a mirror topic last had all records of its source.");
    lags.iter()
        .for_each(|(lag_ms, _, name)| _ = families.set_float(label("topic", name), *lag_ms as f64 / 1e3));
    families
        .gauge("chronik_mirror_partitions", "Partitions of mirror topics that this node leads, by state.");
    for phase in Phase::ALL {
        let topics = status.topics.values().filter(|topic| topic.mirror.phase == phase);
        families.set(label("state", phase.name()), topics.map(|topic| topic.partitions.len()).sum::<usize>());
    }
    families.counter("chronik_mirror_bytes_total", "Bytes of records fetched from a source.");
    status.sources.iter().for_each(|(name, one)| _ = families.set(label("source", name), one.fetched_bytes));
    families.counter(
        "chronik_mirror_lost_offsets_total",
        "Offsets that a source deleted before they were copied.",
    );
    status.sources.iter().for_each(|(name, one)| _ = families.set(label("source", name), one.lost_offsets));
}
