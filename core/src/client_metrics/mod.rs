//! The metrics that clients push to this node (KIP-714), kept for `/metrics/clients`.
//!
//! ```text
//! connection's shard   instance.rs   checks the interval, the subscription id and the size of a push
//! telemetry thread     this file     decompresses the payload
//!                      otlp.rs       decodes it
//!                      series.rs     converts it to lines of Prometheus text
//!                      store.rs      replaces the client's previous lines
//! admin endpoint       this file     joins the lines of all clients
//! ```
//! The subscriptions are cluster metadata (`metadata::client_metrics`).
//!
//! Invariants: a shard never takes a lock of this module; a node decodes one push at a time; every series name
//! starts with `kafka_client_`.

pub(crate) mod instance;
mod otlp;
mod series;
mod store;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chronik_net::codec::ErrorCode;
use chronik_wal::compress::{CompressError, Compression, DecompressCaps, decompress};

use self::instance::Source;
use self::store::Store;
pub(crate) use self::store::Usage;
use crate::metrics::Counter;

/// The reason why a request is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The push interval has not passed.
    TooEarly,
    /// The telemetry thread's queue is full.
    Busy,
    /// The client's subscriptions have changed.
    UnknownSubscription,
    /// The codec does not exist.
    UnknownCompression,
    /// The payload exceeds `telemetry.max.bytes`, before or after decompression.
    TooLarge,
    /// The instance id is reserved, or the client has already sent its last push.
    InvalidRequest,
    /// The payload cannot be decompressed or decoded.
    InvalidPayload,
}

impl Rejection {
    /// All reasons, with their metric labels.
    pub const ALL: [(Self, &str); 7] = [
        (Self::TooEarly, "too_early"),
        (Self::Busy, "busy"),
        (Self::UnknownSubscription, "unknown_subscription"),
        (Self::UnknownCompression, "unknown_compression"),
        (Self::TooLarge, "too_large"),
        (Self::InvalidRequest, "invalid_request"),
        (Self::InvalidPayload, "invalid_payload"),
    ];

    /// Returns Kafka's error code. After the last two, a client stops pushing.
    #[must_use]
    pub fn code(self) -> ErrorCode {
        match self {
            Self::TooEarly | Self::Busy => ErrorCode::ThrottlingQuotaExceeded,
            Self::UnknownSubscription => ErrorCode::UnknownSubscriptionId,
            Self::UnknownCompression => ErrorCode::UnsupportedCompressionType,
            Self::TooLarge => ErrorCode::TelemetryTooLarge,
            Self::InvalidRequest => ErrorCode::InvalidRequest,
            Self::InvalidPayload => ErrorCode::InvalidRecord,
        }
    }
}

/// Counters since the node started.
#[derive(Debug, Default)]
pub struct Counts {
    /// Accepted pushes.
    pub accepted: Counter,
    /// Rejected pushes, indexed by [`Rejection`].
    pub rejected: [Counter; Rejection::ALL.len()],
    /// Series that no subscription requested.
    pub unrequested: Counter,
    /// Series that Prometheus text cannot represent.
    pub unsupported: Counter,
    /// Series beyond a limit of the client or the node.
    pub over_limit: Counter,
}

/// The client metrics of a node.
#[derive(Debug, Default)]
pub struct ClientMetrics {
    /// Counters of pushes and dropped series.
    pub counts: Counts,
    /// Held while a push is decoded, so that the CPU and memory for this do not grow with the shard count.
    decoding: Mutex<()>,
    store: Mutex<Store>,
}

impl ClientMetrics {
    /// Decodes a push and replaces the client's series. Returns the number of series that a limit has dropped.
    /// Blocks, so it must not run on a shard.
    ///
    /// # Errors
    /// If the payload is invalid or decompresses to more than `bytes_max`. The previous series then stay.
    pub fn receive(
        &self,
        source: &Arc<Source>,
        (codec, payload): (Compression, &[u8]),
        bytes_max: usize,
        now_ms: u64,
    ) -> Result<usize, Rejection> {
        let _decoding = self.decoding.lock().unwrap_or_else(PoisonError::into_inner);
        let caps = DecompressCaps { bytes_max, ..DecompressCaps::default() };
        let payload = decompress(codec, payload, &caps).map_err(|error| match error {
            CompressError::TooLarge { .. } => Rejection::TooLarge,
            _ => Rejection::InvalidPayload,
        })?;
        let converted = series::convert(payload.into(), source).map_err(|error| {
            tracing::debug!(client = ?source.labels, %error, "cannot decode a client's metrics");
            Rejection::InvalidPayload
        })?;
        let over_limit = converted.over_limit + self.store().put(source, converted.series, now_ms);
        self.counts.unrequested.add(converted.unrequested as u64);
        self.counts.unsupported.add(converted.unsupported as u64);
        self.counts.over_limit.add(over_limit as u64);
        Ok(over_limit)
    }

    /// Returns how much of the node's limits is in use.
    #[must_use]
    pub fn usage(&self, now_ms: u64) -> Usage {
        let mut store = self.store();
        store.expire(now_ms);
        store.usage()
    }

    /// Returns the series of all clients as Prometheus text.
    #[must_use]
    pub fn text(&self, now_ms: u64) -> String {
        let clients: Vec<Arc<[series::Series]>> = {
            let mut store = self.store();
            store.expire(now_ms);
            store.series().cloned().collect()
        };
        series::text(clients.iter().flat_map(|series| series.iter()).collect())
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
