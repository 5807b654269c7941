//! The metrics of the schema registry and the load balancer, which their own crates define.

use super::NodeView;
use super::collector::Families;
use super::prometheus::label;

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
}
