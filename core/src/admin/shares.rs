//! Share groups for Prometheus: what happens to records in the partitions that this node leads.

use super::collector::Families;
use super::inspect::Answers;
use super::prometheus::label;
use crate::shard::shares::ShareFigures;

/// The series of share groups.
pub(super) fn metrics(families: &mut Families, answers: &Answers) {
    let sum = |of: &dyn Fn(&ShareFigures) -> u64| -> u64 {
        answers.reports.iter().map(|report| of(&report.totals.shares)).sum()
    };
    families
        .gauge("chronik_share_partitions", "Pairs of a share group and a partition that are served here.");
    families.set(Vec::new(), sum(&|figures| figures.windows));
    families.gauge("chronik_share_locked_records", "Records that members of share groups have now.");
    families.set(Vec::new(), sum(&|figures| figures.locked));
    families.counter("chronik_share_delivered_records_total", "Deliveries to members of share groups.");
    families.set(Vec::new(), sum(&|figures| figures.delivered));
    families
        .counter("chronik_share_exhausted_records_total", "Records archived at their limit of deliveries.");
    families.set(Vec::new(), sum(&|figures| figures.exhausted));
    families.counter("chronik_share_acknowledged_records_total", "Records by what members said of them.");
    for (place, name) in ["gap", "accept", "release", "reject", "renew"].into_iter().enumerate() {
        families.set(label("type", name), sum(&|figures| figures.acknowledged[place]));
    }
}
