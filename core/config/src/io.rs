//! The broker configs of disk scheduling (core/docs/io-scheduling.md). Pure.

use crate::layers::BrokerLayers;

/// The effective values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IoConfig {
    /// `io.scheduler.enable`.
    pub schedules_background_io: bool,
    /// `wal.shared.enable`.
    pub shares_wal_writes: bool,
    /// `wal.spacing.max.ms`.
    pub wal_spacing_ms_max: u64,
    /// `produce.coalescing.ms`.
    pub coalescing_ms: u64,
}

impl IoConfig {
    /// Resolves the values from the config layers.
    #[must_use]
    pub fn resolve(layers: &BrokerLayers) -> Self {
        let is_on = |name| layers.effective(name).is_some_and(|value| value == "true");
        let number = |name| layers.effective(name).and_then(|value| value.trim().parse().ok()).unwrap_or(0);
        Self {
            schedules_background_io: is_on("io.scheduler.enable"),
            shares_wal_writes: is_on("wal.shared.enable"),
            wal_spacing_ms_max: number("wal.spacing.max.ms"),
            coalescing_ms: number("produce.coalescing.ms"),
        }
    }
}
