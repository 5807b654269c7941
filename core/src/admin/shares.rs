//! Prometheus metrics of share groups, for the partitions that this node leads.

use super::collector::Families;
use super::inspect::Replies;
use super::prometheus::label;
use crate::shard::shares::ShareStats;

/// Adds the share group series.
pub(super) fn metrics(families: &mut Families, replies: &Replies) {
    let sum = |value_of: &dyn Fn(&ShareStats) -> u64| -> u64 {
        replies.reports.iter().map(|report| value_of(&report.totals.shares)).sum()
    };
    families.gauge(
        "chronik_share_partitions",
        "Share-partitions (pairs of a share group and a partition) served by this node.",
    );
    families.set(Vec::new(), sum(&|stats| stats.windows));
    families.gauge("chronik_share_locked_records", "Records currently acquired by members of share groups.");
    families.set(Vec::new(), sum(&|stats| stats.locked));
    families.counter("chronik_share_delivered_records_total", "Deliveries to members of share groups.");
    families.set(Vec::new(), sum(&|stats| stats.delivered));
    families.counter(
        "chronik_share_exhausted_records_total",
        "Records archived because they reached the delivery count limit.",
    );
    families.set(Vec::new(), sum(&|stats| stats.exhausted));
    families.counter("chronik_share_dead_letters_total", "Records written to dead-letter topics.");
    families.set(Vec::new(), sum(&|stats| stats.dead_letters));
    families.counter(
        "chronik_share_dead_letters_dropped_total",
        "Records archived without a dead letter, because the dead-letter topic is missing or refuses them.",
    );
    families.set(Vec::new(), sum(&|stats| stats.dead_letters_dropped));
    families.counter(
        "chronik_share_acknowledged_records_total",
        "Records acknowledged by members of share groups, by acknowledgement type.",
    );
    for (index, name) in ["gap", "accept", "release", "reject", "renew"].into_iter().enumerate() {
        families.set(label("type", name), sum(&|stats| stats.acknowledged[index]));
    }
}
