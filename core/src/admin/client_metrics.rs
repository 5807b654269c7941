//! `/metrics/clients`, and the series of `/metrics` that describe it.
//!
//! The series that clients push have their own path, so that they cannot make the node's own scrape large or slow.

use chronik_net::rt::clock;

use super::NodeView;
use super::collector::Families;
use super::prometheus::label;
use super::request::Response;
use crate::client_metrics::Rejection;

/// `/metrics/clients`.
pub(super) fn scrape(view: &NodeView) -> Response {
    Response::prometheus(view.client_metrics.text(clock::monotonic_ms()))
}

/// Adds the node's own series about client metrics.
pub(super) fn metrics(families: &mut Families, view: &NodeView) {
    let (usage, counts) = (view.client_metrics.usage(clock::monotonic_ms()), &view.client_metrics.counts);
    families
        .gauge("chronik_client_metrics_instances", "Clients that have series in /metrics/clients.")
        .set(vec![], usage.instances)
        .gauge("chronik_client_metrics_series", "Series in /metrics/clients.")
        .set(vec![], usage.series)
        .gauge("chronik_client_metrics_bytes", "Size of the series in /metrics/clients.")
        .set(vec![], usage.bytes)
        .counter(
            "chronik_client_metrics_dropped_total",
            "Series that clients pushed and the node dropped, by reason.",
        )
        .set(label("reason", "unrequested"), counts.unrequested.get())
        .set(label("reason", "unsupported"), counts.unsupported.get())
        .set(label("reason", "limit"), counts.over_limit.get())
        .counter("chronik_client_metrics_pushes_total", "PushTelemetry requests, by outcome.")
        .set(label("outcome", "accepted"), counts.accepted.get());
    for (rejection, outcome) in Rejection::ALL {
        families.set(label("outcome", outcome), counts.rejected[rejection as usize].get());
    }
}
