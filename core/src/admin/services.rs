//! The metrics of the schema registry and the load balancer, which their own crates define.

use super::NodeView;
use super::collector::Families;
use super::prometheus::label;
use chronik_core_balancer::MoveProgress;

pub(super) fn metrics(families: &mut Families, view: &NodeView) {
    for (key, metrics) in [("status", view.registry.metrics()), ("reason", view.balancer.metrics().into())] {
        for (name, help, values) in metrics {
            let family = if name.ends_with("_total") {
                families.counter(name, help)
            } else {
                families.gauge(name, help)
            };
            for (text, value) in values {
                family.set(text.map(|text| label(key, text)).unwrap_or_default(), value);
            }
        }
    }
    reassignments(families, view);
}

/// Number of reassignments that get series. Those that are held up come first.
const REASSIGNMENTS_MAX: usize = 100;

fn reassignments(families: &mut Families, view: &NodeView) {
    let moves = view.balancer.reassignments(REASSIGNMENTS_MAX);
    let mut add = |name, help, value: fn(&MoveProgress) -> u64, has_wait: bool| {
        let family = families.gauge(name, help);
        for one in &moves {
            let mut labels = vec![("topic", one.topic.clone()), ("partition", one.partition.to_string())];
            labels.extend(has_wait.then(|| ("waits_for", one.waits_for.clone())));
            family.set(labels, value(one));
        }
    };
    add("chronik_move_bytes", "Bytes that a running reassignment copies in all.", |one| one.bytes, false);
    add(
        "chronik_move_copied_bytes",
        "Bytes that a running reassignment has copied.",
        |one| one.copied_bytes,
        false,
    );
    add(
        "chronik_move_bytes_per_second",
        "Recent rate of a running reassignment.",
        |one| one.bytes_per_second,
        false,
    );
    add(
        "chronik_move_age_seconds",
        "Time for which the active controller has seen a reassignment.",
        |one| one.age_ms / 1_000,
        false,
    );
    add(
        "chronik_move_stalled",
        "1 if a reassignment makes no progress, and 0 if it does.",
        |one| one.stalled.into(),
        true,
    );
}
