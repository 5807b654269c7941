//! Whose rate counts, and how long a client waits.
//!
//! # Files, in reading order
//! 1. `entity`: to whom a quota is given: a user, a client id, both, or an address.
//! 2. `set`: all quotas of the cluster, and which of them a client falls under.
//! 3. `filter`: the question of DescribeClientQuotas.
//! 4. `rate`: counts bytes, time and connections, and says how long to wait.
//! 5. `counters`: finds the count that several connections share.
//! 6. `bucket`: the same for topics made and deleted, which can be refused.
//!
//! # Invariants
//! - A quota counts on each node by itself, as in Kafka: nothing here is sent to other nodes.
//! - Nothing reads a clock. All times are milliseconds of one clock that never goes back.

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

/// What is limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaKey {
    /// Bytes a second that are produced.
    ProducerByteRate,
    /// Bytes a second that are fetched.
    ConsumerByteRate,
    /// Time that requests take; 100 is one thread all the time.
    RequestPercentage,
    /// Partitions a second that are made or deleted.
    ControllerMutationRate,
    /// Connections a second from an address.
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

    /// Kafka's name for it.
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

    /// The key of this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key| key.name() == name)
    }
}
