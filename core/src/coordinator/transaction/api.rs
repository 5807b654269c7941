//! What a transaction coordinator is asked, what it answers, and what it wants written elsewhere.

use chronik_net::codec::ErrorCode;
use chronik_wal::records::Marker;
use uuid::Uuid;

use super::state::State;
use crate::coordinator::Name;

/// A producer id and an epoch of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerEpoch {
    /// The producer's id.
    pub id: i64,
    /// One of its incarnations.
    pub epoch: i16,
}

/// A partition that takes part in a transaction. By the topic's id: a later topic of the same name gets a
/// marker only if the producer writes to it too.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: Name,
    /// Its id.
    pub topic_id: Uuid,
    /// The partition's number.
    pub partition: i32,
}

/// A request about one transactional id, or about all of them.
#[derive(Clone, Debug)]
pub struct TransactionRequest {
    /// The transactional id.
    pub id: Name,
    /// What is asked.
    pub question: TransactionQuestion,
}

/// What is asked of a transaction coordinator.
#[derive(Clone, Debug)]
pub enum TransactionQuestion {
    /// InitProducerId: a producer begins, or begins anew.
    Init {
        /// How long its transactions may stay open.
        timeout_ms: i32,
        /// What it was before, if it says so (KIP-360).
        former: Option<ProducerEpoch>,
        /// A producer id that was never used, for when one is needed.
        spare: Option<i64>,
    },
    /// Partitions take part in the transaction from now on.
    Add {
        /// The producer.
        producer: ProducerEpoch,
        /// The partitions, by name.
        partitions: Vec<(Name, i32)>,
        /// 2 for clients whose partitions are added by their leaders.
        version: i16,
    },
    /// Do these partitions take part in it?
    Verify {
        /// The producer.
        producer: ProducerEpoch,
        /// The partitions, by name.
        partitions: Vec<(Name, i32)>,
    },
    /// EndTxn.
    End {
        /// The producer.
        producer: ProducerEpoch,
        /// Commit, or abort.
        commits: bool,
        /// 2 for clients that get a new epoch with each end.
        version: i16,
        /// As in [`TransactionQuestion::Init`].
        spare: Option<i64>,
    },
    /// DescribeTransactions.
    Describe,
    /// ListTransactions, of all ids of the coordinator.
    List(ListFilter),
}

/// Which transactions are listed; empty lists choose all.
#[derive(Clone, Debug, Default)]
pub struct ListFilter {
    /// In one of these states.
    pub states: Vec<State>,
    /// Of one of these producers.
    pub producers: Vec<i64>,
    /// Begun longer ago than this; negative for all.
    pub duration_ms: i64,
}

/// The answer of a transaction coordinator.
#[derive(Clone, Debug, PartialEq)]
pub enum TransactionAnswer {
    /// The producer that the client is from now on.
    Producer(ProducerEpoch),
    /// The same request is to come again with a producer id that was never used.
    NeedsProducerId,
    /// The partitions take part.
    Added,
    /// Which of the partitions take part, in the order of the question.
    Verified(Vec<bool>),
    /// One transactional id.
    Described(Box<TransactionView>),
    /// Those that were asked for.
    Listed(Vec<TransactionView>),
    /// Refused.
    Refused(ErrorCode),
}

/// A transactional id as it is told.
#[derive(Clone, Debug, PartialEq)]
pub struct TransactionView {
    /// The id.
    pub id: Name,
    /// Its producer.
    pub producer: ProducerEpoch,
    /// Its state.
    pub state: State,
    /// How long its transactions may stay open.
    pub timeout_ms: i32,
    /// When the transaction began, Unix ms; −1 for none.
    pub started_ms: i64,
    /// The partitions that take part; while it ends, those without a marker.
    pub partitions: Vec<TopicPartition>,
}

/// A marker to be written by the leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkerOrder {
    /// To report with.
    pub token: u64,
    /// The partition.
    pub partition: TopicPartition,
    /// The producer whose transaction ends.
    pub producer: ProducerEpoch,
    /// How.
    pub marker: Marker,
    /// As in [`TransactionQuestion::End`].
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
    pub(super) fn is_wanted(&self, filter: &ListFilter, wall_ms: i64) -> bool {
        let lasted_ms = wall_ms.saturating_sub(self.started_ms);
        (filter.states.is_empty() || filter.states.contains(&self.state))
            && (filter.producers.is_empty() || filter.producers.contains(&self.producer.id))
            && (filter.duration_ms < 0 || lasted_ms > filter.duration_ms)
    }
}
