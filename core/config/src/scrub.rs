//! The broker configs of the scrubber. Pure.

use crate::layers::BrokerLayers;

/// Returns `log.scrub.bytes.per.second`, for the whole node. 0 disables the scrubber.
#[must_use]
pub fn scrub_rate(layers: &BrokerLayers) -> u64 {
    number(layers, "log.scrub.bytes.per.second")
}

/// Returns `log.scrub.interval.ms`.
#[must_use]
pub fn scrub_interval_ms(layers: &BrokerLayers) -> u64 {
    number(layers, "log.scrub.interval.ms")
}

fn number(layers: &BrokerLayers, name: &'static str) -> u64 {
    layers.effective(name).and_then(|value| value.trim().parse().ok()).unwrap_or(0)
}
