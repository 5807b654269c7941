//! The requests, responses and marker requests of a transaction coordinator.

use chronik_net_codec::ErrorCode;
use chronik_wal_format::records::Marker;
use uuid::Uuid;

use super::state::State;
use crate::Name;

/// A producer id and epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerIdAndEpoch {
    /// The producer's id.
    pub id: i64,
    /// The producer epoch.
    pub epoch: i16,
}

/// A partition in a transaction. It includes the topic id. If the topic is deleted and re-created with the
/// same name, the new topic therefore gets a marker only if the producer also writes to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: Name,
    /// The topic's id.
    pub topic_id: Uuid,
    /// The partition index.
    pub partition: i32,
}

/// A request about one transactional id, or about all of them.
#[derive(Clone, Debug)]
pub struct TransactionRequest {
    /// The transactional id.
    pub id: Name,
    /// The requested operation.
    pub question: TransactionOperation,
}

/// An operation of a transaction coordinator.
#[derive(Clone, Debug)]
pub enum TransactionOperation {
    /// InitProducerId: a producer starts or restarts.
    Init {
        /// The transaction timeout.
        timeout_ms: i32,
        /// The producer's previous id and epoch, if it sent them (KIP-360).
        former: Option<ProducerIdAndEpoch>,
        /// An unused producer id, in case a new one is needed.
        spare: Option<i64>,
    },
    /// Adds partitions to the transaction.
    Add {
        /// The producer.
        producer: ProducerIdAndEpoch,
        /// The partitions, by name.
        partitions: Vec<(Name, i32)>,
        /// The transaction version. It is 2 for clients that leave it to the partition leaders to add
        /// partitions.
        version: i16,
    },
    /// Checks whether partitions are part of the transaction.
    Verify {
        /// The producer.
        producer: ProducerIdAndEpoch,
        /// The partitions, by name.
        partitions: Vec<(Name, i32)>,
    },
    /// EndTxn.
    End {
        /// The producer.
        producer: ProducerIdAndEpoch,
        /// True to commit, false to abort.
        commits: bool,
        /// The transaction version: 2 for clients whose epoch is bumped at the end of each transaction.
        version: i16,
        /// As in [`TransactionOperation::Init`].
        spare: Option<i64>,
    },
    /// DescribeTransactions.
    Describe,
    /// ListTransactions, over all ids of the coordinator.
    List(ListFilter),
}

/// The filter of ListTransactions. An empty list matches everything.
#[derive(Clone, Debug, Default)]
pub struct ListFilter {
    /// States to match.
    pub states: Vec<State>,
    /// Producer ids to match.
    pub producers: Vec<i64>,
    /// Matches transactions that began more than this many milliseconds ago. A negative value matches all
    /// transactions.
    pub duration_ms: i64,
}

/// The response of a transaction coordinator.
#[derive(Clone, Debug, PartialEq)]
pub enum TransactionResponse {
    /// The producer id and epoch that the client must use next.
    Producer(ProducerIdAndEpoch),
    /// The request must be repeated with an unused producer id.
    NeedsProducerId,
    /// The partitions are part of the transaction.
    Added,
    /// Whether each partition is part of the transaction, in request order.
    Verified(Vec<bool>),
    /// The description of one transactional id.
    Described(Box<TransactionView>),
    /// The transactional ids that match the filter.
    Listed(Vec<TransactionView>),
    /// The request failed.
    Refused(ErrorCode),
}

/// The description of a transactional id.
#[derive(Clone, Debug, PartialEq)]
pub struct TransactionView {
    /// The transactional id.
    pub id: Name,
    /// The current producer id and epoch.
    pub producer: ProducerIdAndEpoch,
    /// The transaction state.
    pub state: State,
    /// The transaction timeout.
    pub timeout_ms: i32,
    /// Start time of the transaction in Unix milliseconds; −1 if there is none.
    pub started_ms: i64,
    /// The partitions in the transaction. In a Prepare state, only those that still lack a marker.
    pub partitions: Vec<TopicPartition>,
}

/// A marker to be written by the leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteMarkerRequest {
    /// The token to pass back with the result.
    pub token: u64,
    /// The partition.
    pub partition: TopicPartition,
    /// The producer whose transaction ends.
    pub producer: ProducerIdAndEpoch,
    /// The marker: commit or abort, and the coordinator epoch.
    pub marker: Marker,
    /// As in [`TransactionOperation::End`].
    pub version: i16,
}

/// The settings of transactions. Names and defaults are Kafka's.
#[derive(Clone, Debug)]
pub struct TransactionConfig {
    /// `transaction.max.timeout.ms`
    pub max_timeout_ms: i32,
    /// `transactional.id.expiration.ms`
    pub id_expiration_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`
    pub expiration_check_interval_ms: u64,
}

impl Default for TransactionConfig {
    fn default() -> Self {
        Self {
            max_timeout_ms: 900_000,
            id_expiration_ms: 604_800_000,
            expiration_check_interval_ms: 3_600_000,
        }
    }
}

impl TransactionView {
    pub(super) fn matches(&self, filter: &ListFilter, wall_ms: i64) -> bool {
        let duration_ms = wall_ms.saturating_sub(self.started_ms);
        (filter.states.is_empty() || filter.states.contains(&self.state))
            && (filter.producers.is_empty() || filter.producers.contains(&self.producer.id))
            && (filter.duration_ms < 0 || duration_ms > filter.duration_ms)
    }
}
