//! The history of a test: everything that its clients sent and received. The history is verified with the
//! checks of Jepsen's Kafka workload.
//!
//! Histories come from real clients: either those of [`crate::workload`], or programs in other languages,
//! whose output is parsed by [`lines`]. Record values are unique across the whole history. [`check`] is pure
//! and does not depend on a broker. Its unit tests verify that it detects each kind of anomaly.

pub mod check;
pub mod lines;

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A topic name and a partition index.
pub type TopicPartition = (String, i32);

/// The outcome of a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Acknowledged, with the offset if the response had one. The response to a retried batch may omit the
    /// offset.
    Acknowledged(Option<i64>),
    /// Rejected, and definitely not in the partition log.
    Rejected,
    /// The record may or may not be in the partition log.
    Unknown,
}

/// One record that a producer sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Send {
    /// ID of the producer.
    pub producer: u32,
    /// Destination partition.
    pub topic_partition: TopicPartition,
    /// Value of the record.
    pub value: u64,
    /// Time at which the client accepted the record, measured from the start of the history.
    pub invoked_at: Duration,
    /// Time at which the response arrived.
    pub completed_at: Duration,
    /// Outcome of the send.
    pub outcome: Outcome,
}

/// Records that a consumer received, in the order of receipt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Poll {
    /// ID of the consumer.
    pub consumer: u32,
    /// Counter that increases whenever this consumer gets a new assignment or seeks. While the counter is
    /// unchanged, the consumer's positions may only move forward.
    pub assignment_number: u64,
    /// Source partition.
    pub topic_partition: TopicPartition,
    /// Offset and value of each record.
    pub records: Vec<(i64, u64)>,
}

/// All the events to check.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// All sends. The sends of one producer to one partition are in the order in which the client accepted
    /// them.
    pub sends: Vec<Send>,
    /// All polls. The polls of one consumer are in the order in which they happened.
    pub polls: Vec<Poll>,
    /// Offset and value of every record in each partition, read after all faults have healed.
    pub final_reads: Vec<(TopicPartition, Vec<(i64, u64)>)>,
}

/// A history that several clients write to concurrently.
#[derive(Debug)]
pub struct Recorder {
    started: Instant,
    history: Mutex<History>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self { started: Instant::now(), history: Mutex::default() }
    }
}

impl Recorder {
    /// Time since the start of the history.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Records all sends of a producer.
    pub fn record_sends(&self, sends: Vec<Send>) {
        self.with_history(|history| history.sends.extend(sends));
    }

    /// Records all polls of a consumer.
    pub fn record_polls(&self, polls: Vec<Poll>) {
        self.with_history(|history| history.polls.extend(polls));
    }

    /// Records the final read of a partition.
    pub fn record_final_read(&self, topic_partition: TopicPartition, records: Vec<(i64, u64)>) {
        self.with_history(|history| history.final_reads.push((topic_partition, records)));
    }

    fn with_history<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        change(&mut self.history.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the recorded history.
    #[must_use]
    pub fn finish(self) -> History {
        self.history.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}
