//! The reference model: each partition log as the clients know it, built only from responses. Pure.
//!
//! A single node commits only what is durable. Everything that a response has reported about a partition log
//! must therefore stay true, even across restarts. This covers the record at each offset, the high watermark
//! and the log start offset. That rule keeps the checks simple and strict.

use std::collections::{BTreeMap, BTreeSet};

use chronik_wal::types::RaftGroupId;
use uuid::Uuid;

use crate::clients::records::{FetchedRecord, SentBatch, TopicPartition};

/// The known state of one partition.
#[derive(Debug, Default)]
pub struct PartitionModel {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The known records, by offset.
    pub log: BTreeMap<i64, FetchedRecord>,
    /// Highest high watermark reported.
    pub high_watermark: i64,
    /// Highest log start offset reported.
    pub log_start: i64,
    /// Highest `high_watermark` and `log_start` reported by replicas that may be followers.
    ///
    /// A quorum can commit without the leader's own disk, so a follower may apply an entry before its leader
    /// does, and the leader may briefly report lower bounds. The leader does have the entry in its Raft log,
    /// and must report at least these bounds once the cluster has settled.
    pub follower_bounds: Bounds,
    /// The highest offset before which a client asked to delete records.
    pub requested_delete_offset: i64,
}

/// The lowest retention settings ever requested for a topic name.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// Lowest `retention.ms`.
    pub ms: i64,
    /// Lowest `retention.bytes`.
    pub bytes: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self { ms: i64::MAX, bytes: u64::MAX }
    }
}

/// The known state of one topic. A topic that is deleted and created again gets a new model.
#[derive(Debug)]
pub struct TopicModel {
    /// Name of the topic.
    pub name: String,
    /// The partitions known to exist.
    pub partitions: BTreeMap<i32, PartitionModel>,
    /// Whether a client asked to delete it.
    pub delete_requested: bool,
    /// Whether the deletion was acknowledged.
    pub deleted: bool,
    /// The last acknowledged `segment.ms`, and the values requested since.
    pub segment_ms: (Option<u64>, Vec<u64>),
}

/// Everything that clients have learned from responses.
#[derive(Debug, Default)]
pub struct Model {
    /// Topics by id, deleted ones included.
    pub topics: BTreeMap<Uuid, TopicModel>,
    /// Partition and offset of each record seen, by record number.
    pub record_locations: BTreeMap<u64, (TopicPartition, i64)>,
    /// Raft groups that have ever been assigned to a partition.
    pub raft_groups: BTreeSet<RaftGroupId>,
    /// Producer IDs that have ever been issued.
    pub producer_ids: BTreeSet<i64>,
    /// Committed offsets by consumer group and partition: the latest acknowledged offset, and all requested
    /// offsets. Offsets only increase.
    pub committed_offsets: BTreeMap<(String, TopicPartition), (Option<i64>, BTreeSet<i64>)>,
    /// Retention settings by topic name.
    pub retention: BTreeMap<String, Retention>,
    /// Base offsets of each producer's batches, keyed by the number of their first record and thus in
    /// creation order.
    pub batch_base_offsets: BTreeMap<(usize, TopicPartition), BTreeMap<u64, i64>>,
    /// Tombstones sent to compacted topics, by partition and key.
    pub tombstones: BTreeMap<(TopicPartition, u8), Vec<u64>>,
    /// The epoch and end offset that OffsetForLeaderEpoch returned, by partition and requested leader epoch.
    pub epoch_ends: BTreeMap<(TopicPartition, i32), (i32, i64)>,
    /// Number of acknowledged records.
    pub acknowledged: u64,
}

impl Model {
    /// Returns the model of a partition, if the partition is known.
    pub fn partition(&mut self, topic_partition: TopicPartition) -> Option<&mut PartitionModel> {
        self.topics.get_mut(&topic_partition.0)?.partitions.get_mut(&topic_partition.1)
    }

    /// Records that a partition exists.
    ///
    /// # Errors
    /// Fails if the partition's Raft group has changed, or belonged to another partition before.
    pub fn check_and_record_partition(
        &mut self,
        topic_partition: TopicPartition,
        group: RaftGroupId,
    ) -> Result<(), String> {
        let Some(topic) = self.topics.get_mut(&topic_partition.0) else { return Ok(()) };
        if let Some(known) = topic.partitions.get(&topic_partition.1) {
            return match known.group == group {
                true => Ok(()),
                false => Err(format!(
                    "the Raft group of {topic_partition:?} changed from {} to {group}",
                    known.group
                )),
            };
        }
        if !self.raft_groups.insert(group) {
            return Err(format!(
                "Raft group {group} of {topic_partition:?} was used by another partition before"
            ));
        }
        topic.partitions.insert(topic_partition.1, PartitionModel { group, ..PartitionModel::default() });
        Ok(())
    }

    /// Notes that a record is stored at an offset.
    ///
    /// # Errors
    /// Fails if that offset holds a different record, or if this record is also stored elsewhere.
    pub fn check_and_insert_record(
        &mut self,
        topic_partition: TopicPartition,
        fetched: FetchedRecord,
    ) -> Result<(), String> {
        let location = (topic_partition, fetched.offset);
        let known_location = *self.record_locations.entry(fetched.record_number).or_insert(location);
        if known_location != location {
            return Err(format!(
                "record {} is stored twice, at {location:?} and at {known_location:?}",
                fetched.record_number
            ));
        }
        let Some(partition) = self.partition(topic_partition) else { return Ok(()) };
        match partition.log.get_mut(&fetched.offset) {
            Some(known) if known.record_number != fetched.record_number => Err(format!(
                "{topic_partition:?} had record {} at offset {}, now it has {}",
                known.record_number, fetched.offset, fetched.record_number
            )),
            Some(known)
                if known.epoch.is_some() && fetched.epoch.is_some() && known.epoch != fetched.epoch =>
            {
                Err(format!(
                    "{topic_partition:?}: the leader epoch of a record changed from {known:?} to {fetched:?}"
                ))
            }
            Some(known) => {
                known.epoch = known.epoch.or(fetched.epoch);
                known.timestamp = fetched.timestamp;
                known.batch_bytes = known.batch_bytes.max(fetched.batch_bytes);
                Ok(())
            }
            None => {
                partition.log.insert(fetched.offset, fetched);
                Ok(())
            }
        }
    }

    /// Notes an acknowledged batch: its records start at `base`, and the high watermark is past them.
    ///
    /// # Errors
    /// Fails if this contradicts the model.
    pub fn acknowledged(&mut self, sent: &SentBatch, base: i64) -> Result<(), String> {
        let SentBatch { topic_partition, first_record_number: first, count, .. } = *sent;
        if base < 0 {
            return Err(format!("{topic_partition:?}: acknowledged at offset {base}"));
        }
        for number in 0..count {
            let offset = base + number as i64;
            let known = self.record_locations.get(&(first + number)).copied();
            let timestamp = sent.timestamp + number as i64;
            let fetched = FetchedRecord {
                offset,
                record_number: first + number,
                timestamp,
                epoch: None,
                batch_bytes: 0,
            };
            if known.is_none() {
                self.check_and_insert_record(topic_partition, fetched)?;
                self.acknowledged += 1;
            } else if known != Some((topic_partition, offset)) {
                return Err(format!(
                    "record {} is at {known:?}, but was acknowledged at {topic_partition:?} {offset}",
                    first + number
                ));
            }
        }
        if let Some(partition) = self.partition(topic_partition) {
            partition.high_watermark = partition.high_watermark.max(base + count as i64);
        }
        Ok(())
    }

    /// Notes the offset at which an idempotent producer's batch was acknowledged.
    ///
    /// # Errors
    /// Fails if the batch is stored before one that the producer sent earlier, or after one that it sent
    /// later.
    pub fn check_and_record_batch_order(
        &mut self,
        producer: usize,
        sent: &SentBatch,
        base: i64,
    ) -> Result<(), String> {
        let base_offsets = self.batch_base_offsets.entry((producer, sent.topic_partition)).or_default();
        base_offsets.insert(sent.first_record_number, base);
        let before = base_offsets.range(..sent.first_record_number).next_back();
        let after = base_offsets.range(sent.first_record_number + 1..).next();
        if before.is_some_and(|(_, offset)| *offset >= base)
            || after.is_some_and(|(_, offset)| *offset <= base)
        {
            return Err(format!(
                "producer {producer} of {:?}: {before:?}, {:?}, {after:?} are out of order",
                sent.topic_partition,
                (sent.first_record_number, base)
            ));
        }
        Ok(())
    }

    /// Notes the bounds `reported` that a response reported for a partition. `known_bounds` holds the bounds that were
    /// known when the request was sent.
    ///
    /// # Errors
    /// Fails if a bound has moved backwards.
    pub fn check_and_record_bounds(
        &mut self,
        topic_partition: TopicPartition,
        known_bounds: Bounds,
        reported: Bounds,
    ) -> Result<(), String> {
        if reported.high_watermark < known_bounds.high_watermark
            // A replica that is still comparing its log start with the others reports none (rule 37).
            || reported.log_start != -1 && reported.log_start < known_bounds.log_start
        {
            return Err(format!(
                "{topic_partition:?}: a response has {reported:?}, after an earlier one had {known_bounds:?}"
            ));
        }
        if reported.log_start > reported.high_watermark {
            return Err(format!(
                "{topic_partition:?}: the log starts beyond its high watermark: {reported:?}"
            ));
        }
        let Some(partition) = self.partition(topic_partition) else { return Ok(()) };
        partition.high_watermark = partition.high_watermark.max(reported.high_watermark);
        partition.log_start = partition.log_start.max(reported.log_start);
        Ok(())
    }

    /// Whether a record is certain to still be in the partition log: the topic has no retention, and no
    /// requested deletion covers the record.
    #[must_use]
    pub fn is_retained(&self, topic_partition: TopicPartition, offset: i64) -> bool {
        let Some(topic) = self.topics.get(&topic_partition.0) else { return false };
        let Some(partition) = topic.partitions.get(&topic_partition.1) else { return false };
        !self.retention.get(&topic.name).is_some_and(|r| r.ms != i64::MAX || r.bytes != u64::MAX)
            && offset >= partition.requested_delete_offset
    }

    /// Returns the currently known bounds of a partition.
    pub fn known_bounds(&mut self, topic_partition: TopicPartition) -> Bounds {
        self.partition(topic_partition).map_or(Bounds::default(), |partition| Bounds {
            high_watermark: partition.high_watermark,
            log_start: partition.log_start,
            max_reported_high_watermark: partition
                .high_watermark
                .max(partition.follower_bounds.high_watermark),
        })
    }

    /// Notes the bounds reported by a replica that may be a follower.
    pub fn record_follower_bounds(&mut self, topic_partition: TopicPartition, reported: Bounds) {
        let Some(partition) = self.partition(topic_partition) else { return };
        let follower_bounds = &mut partition.follower_bounds;
        follower_bounds.high_watermark = follower_bounds.high_watermark.max(reported.high_watermark);
        follower_bounds.log_start = follower_bounds.log_start.max(reported.log_start);
    }

    /// Notes that every replica has applied all entries. From now on, leaders must report at least the bounds
    /// that any replica has reported.
    pub fn merge_follower_bounds(&mut self) {
        let partitions = self.topics.values_mut().flat_map(|topic| topic.partitions.values_mut());
        for partition in partitions {
            partition.high_watermark = partition.high_watermark.max(partition.follower_bounds.high_watermark);
            partition.log_start = partition.log_start.max(partition.follower_bounds.log_start);
        }
    }

    /// Checks that deletions and retention account for a partition's log start offset.
    ///
    /// # Errors
    /// Fails if records are missing that neither a deletion nor retention covers.
    pub fn check_log_start(&self, topic_partition: TopicPartition, wall_ms: i64) -> Result<(), String> {
        let Some(topic) = self.topics.get(&topic_partition.0) else { return Ok(()) };
        let Some(partition) = topic.partitions.get(&topic_partition.1) else { return Ok(()) };
        if partition.log_start <= partition.requested_delete_offset {
            return Ok(());
        }
        let retention = self.retention.get(&topic.name).copied().unwrap_or_default();
        let Retention { ms, bytes } = retention;
        let deleted_records = partition.log.range(partition.requested_delete_offset..partition.log_start);
        let unexpired = deleted_records
            .map(|(_, fetched)| fetched)
            .find(|fetched| fetched.timestamp > wall_ms.saturating_sub(ms));
        let retained_bytes: u64 =
            partition.log.range(partition.log_start..).map(|(_, fetched)| fetched.batch_bytes).sum();
        match unexpired {
            Some(unexpired) if bytes == u64::MAX || retained_bytes < bytes => Err(format!(
                "{topic_partition:?}: record {} at offset {} is missing; the log start offset is {}, deletions were \
                 requested up to {}, {retained_bytes} bytes are left and retention is {:?}",
                unexpired.record_number,
                unexpired.offset,
                partition.log_start,
                partition.requested_delete_offset,
                retention
            )),
            _ => Ok(()),
        }
    }
}

/// The bounds of a partition as clients see them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bounds {
    /// The high watermark.
    pub high_watermark: i64,
    /// The log start offset.
    pub log_start: i64,
    /// Highest high watermark that any replica, including a follower, has reported to a client. Only set in
    /// bounds that come from the model. No leader's log ends before this offset.
    pub max_reported_high_watermark: i64,
}
