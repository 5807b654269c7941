//! Client quotas: which quota applies to a client, and how long the client is throttled.
//!
//! # Files, in reading order
//! 1. `entity`: the subject of a quota: a user, a client id, both, or an IP address.
//! 2. `set`: all quotas of the cluster, and which of them applies to a client.
//! 3. `filter`: the filter of a DescribeClientQuotas request.
//! 4. `rate`: measures bytes, request time and connections, and computes throttle times.
//! 5. `counters`: looks up the rate that several connections share.
//! 6. `bucket`: the quota on topic creation and deletion, which can reject requests.
//!
//! # Invariants
//! - As in Kafka, each node enforces quotas independently; nothing here is sent to other nodes.
//! - Nothing here reads a clock. All times are milliseconds of one monotonic clock.

mod bucket;
mod counters;
mod entity;
mod filter;
mod rate;
mod reservation;
mod set;

pub use bucket::{Bucket, Buckets};
pub use counters::Counters;
pub use entity::{Entity, Name};
pub use filter::{Filter, FilterError, Match};
pub use rate::Rate;
pub use reservation::Reservation;
pub use set::QuotaSet;

/// The type of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaKey {
    /// Bytes produced per second.
    ProducerByteRate,
    /// Bytes fetched per second.
    ConsumerByteRate,
    /// Request processing time, as a percentage: 100 is one fully busy thread.
    RequestPercentage,
    /// Partitions created or deleted per second.
    ControllerMutationRate,
    /// Connections per second from one address.
    ConnectionCreationRate,
}

impl QuotaKey {
    /// Every key.
    pub const ALL: [Self; 5] = [
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::RequestPercentage,
        Self::ControllerMutationRate,
        Self::ConnectionCreationRate,
    ];

    /// Returns Kafka's name for the key.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ProducerByteRate => "producer_byte_rate",
            Self::ConsumerByteRate => "consumer_byte_rate",
            Self::RequestPercentage => "request_percentage",
            Self::ControllerMutationRate => "controller_mutation_rate",
            Self::ConnectionCreationRate => "connection_creation_rate",
        }
    }

    /// Returns the key with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key| key.name() == name)
    }
}
