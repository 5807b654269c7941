//! The schema ids that a partition has accepted, and the messages with which its shard has others checked. Pure.
//!
//! A shard knows nothing about schemas. It compares the first bytes of keys and values with those that the registry's
//! thread has accepted before.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use chronik_core_config::schema_validation::SchemaValidation;
use chronik_wal::schema_id::{Part, has_only_ids, scan_prefixes};
use chronik_wal::types::RaftGroupId;

use crate::Partition;
use crate::request::ProduceOutcome;

/// Maximum number of remembered ids for the keys of a topic, and for its values. Then all are forgotten.
const IDS_MAX: usize = 1_024;

/// The accepted ids of a topic.
#[derive(Clone, Debug)]
pub struct AcceptedIds {
    rules: SchemaValidation,
    /// Cleared by the registry when it removes any version.
    is_current: Arc<AtomicBool>,
    /// For keys and for values, the sorted ids, with their message indexes if those matter. None begins with another.
    prefixes: [Vec<Arc<[u8]>>; 2],
}

impl AcceptedIds {
    /// Creates an empty set.
    #[must_use]
    pub fn new(rules: SchemaValidation, is_current: Arc<AtomicBool>) -> Self {
        Self { rules, is_current, prefixes: Default::default() }
    }

    /// Returns whether the ids are still valid under a topic's current configs.
    #[must_use]
    pub fn applies_to(&self, rules: SchemaValidation) -> bool {
        self.rules == rules && self.is_current.load(Ordering::Acquire)
    }

    /// Returns whether two sets are equal.
    #[must_use]
    pub fn has_same_ids(&self, other: &Self) -> bool {
        self.prefixes == other.prefixes
    }

    fn search(&self, part: Part, bytes: &[u8]) -> Result<usize, usize> {
        self.prefixes[part as usize]
            .binary_search_by(|prefix| prefix.iter().cmp(bytes.iter().take(prefix.len())))
    }

    /// Returns whether `bytes` begins with an accepted id.
    #[must_use]
    pub fn contains(&self, part: Part, bytes: &[u8]) -> bool {
        self.search(part, bytes).is_ok()
    }

    /// Adds an id.
    pub fn insert(&mut self, part: Part, prefix: &[u8]) {
        if self.prefixes[part as usize].len() >= IDS_MAX {
            self.prefixes[part as usize].clear();
        }
        if let Err(index) = self.search(part, prefix) {
            self.prefixes[part as usize].insert(index, prefix.into());
        }
    }

    /// Returns whether a batch has only accepted ids. Decompresses it if necessary.
    #[must_use]
    pub fn cover(&self, batch: &[u8]) -> bool {
        // The walk from record to record would wait for each cache miss. These loads overlap, and also serve the checksum.
        std::hint::black_box(batch.iter().step_by(64).fold(0, |sum, byte| sum ^ byte));
        let is_accepted =
            |_, part, prefix: &[u8]| self.rules.strategy(part).is_none() || self.contains(part, prefix);
        has_only_ids(batch, Part::ALL.map(|part| self.rules.strategy(part).is_some()), &|part, id| {
            self.contains(part, id)
        }) || scan_prefixes(batch, is_accepted).unwrap_or(false)
    }
}

/// A batch whose ids the registry must check.
#[derive(Debug)]
#[non_exhaustive]
pub struct SchemaCheck {
    group: RaftGroupId,
    /// The topic.
    pub topic: Arc<str>,
    /// The topic's configs.
    pub rules: SchemaValidation,
    /// The batch.
    pub records: BytesMut,
}

/// The result of a [`SchemaCheck`].
#[derive(Debug)]
#[non_exhaustive]
pub struct CheckedBatch {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The batch.
    pub records: BytesMut,
    /// The ids that need no further check, or the response that rejects the batch.
    pub result: Result<Arc<AcceptedIds>, ProduceOutcome>,
}

impl SchemaCheck {
    /// Creates the check of a batch for a partition.
    #[must_use]
    pub fn new(partition: &Partition, records: BytesMut) -> Self {
        Self {
            group: partition.group,
            topic: partition.name.topic.clone(),
            rules: partition.config.schema_validation,
            records,
        }
    }

    /// Returns the batch with its result.
    #[must_use]
    pub fn finish(self, result: Result<Arc<AcceptedIds>, ProduceOutcome>) -> Box<CheckedBatch> {
        Box::new(CheckedBatch { group: self.group, records: self.records, result })
    }
}

impl Partition {
    /// Returns the ids that need no check.
    #[must_use]
    pub fn current_schema_ids(&self) -> Option<&Arc<AcceptedIds>> {
        self.schema_ids.as_ref().filter(|ids| ids.applies_to(self.config.schema_validation))
    }
}
