//! What a node's mirror threads report, for `mirror status`, the metrics and the health check.
//!
//! The threads of a source write to its [`SharedStatus`] under a lock that is never held during I/O. A node reports
//! only the partitions that it leads. Nothing here survives a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use chronik_core_metadata::mirror::{MirrorTopic, SourceSettings, TopicId};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_wal::types::RaftGroupId;
use serde::{Deserialize, Serialize};

use super::{Mirrors, lock};

/// The state of one source on this node.
#[derive(Debug, Default)]
pub(super) struct SharedStatus {
    pub(super) partitions: BTreeMap<RaftGroupId, PartitionProgress>,
    pub(super) report: SourceStatus,
    /// The start of the last complete round of offsets.
    pub(super) offsets_copied_at: Option<Instant>,
    /// The start of the last successful search for topics.
    pub(super) topics_discovered_at: Option<Instant>,
    /// The topics whose records wait for the source's new configs, until the sync thread takes them.
    pub(super) outdated_topics: BTreeSet<String>,
}

/// The progress of a partition that this node leads.
#[derive(Debug)]
pub(super) struct PartitionProgress {
    /// The high watermark here.
    pub(super) high_watermark: Option<i64>,
    pub(super) error: Option<String>,
    pub(super) source_partitions: usize,
    pub(super) source_start: i64,
    /// Since when the topic does not exist at the source.
    pub(super) absent_since: Option<Instant>,
    /// Whether the topic has been absent at the source since the mirror last failed.
    pub(super) was_absent: bool,
    /// The source's last stable offset and high watermark, and the time at which they were requested.
    source_offsets: Option<(i64, i64, Instant)>,
    source_grew_at: Instant,
    /// The address of the partition's leader at the source.
    source_leader: Option<String>,
    /// An end of the source that the mirror has not reached yet, and the time at which the source had it.
    catch_up_target: Option<(i64, Instant)>,
    /// The latest time whose records the mirror has completely.
    caught_up_at: Instant,
    pub(super) has_caught_up: bool,
    /// For how long a compacted mirror may have been behind, under earlier leaders too, when it copied offsets without records.
    pub(super) inherited_lag_ms: u64,
    /// The high watermark when the compaction configs last changed, and the timestamp below which the former configs
    /// may have removed the log's last records.
    former_compaction: Option<(i64, i64)>,
}

impl PartitionProgress {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            high_watermark: None,
            error: None,
            source_partitions: 0,
            source_start: 0,
            absent_since: None,
            was_absent: false,
            source_offsets: None,
            source_grew_at: now,
            source_leader: None,
            catch_up_target: None,
            caught_up_at: now,
            has_caught_up: false,
            inherited_lag_ms: 0,
            former_compaction: None,
        }
    }

    /// Records the source's offsets, as of `at`.
    pub(super) fn record_source_offsets(&mut self, last_stable: i64, high_watermark: i64, at: Instant) {
        if self.source_offsets.is_none_or(|(_, before, _)| before != high_watermark) {
            self.source_grew_at = at;
        }
        self.source_offsets = Some((last_stable, high_watermark, at));
        self.catch_up_target.get_or_insert((high_watermark, at));
        self.update();
    }

    /// Records the leader at the source. That the end of a former leader stood still says nothing about the new one.
    pub(super) fn record_source_leader(&mut self, leader: Option<&String>) {
        if self.source_leader.as_ref() != leader {
            (self.source_leader, self.source_grew_at) = (leader.cloned(), Instant::now());
        }
    }

    /// Records the high watermark here.
    pub(super) fn record_high_watermark(&mut self, end: i64) {
        self.high_watermark = self.high_watermark.max(Some(end));
        self.update();
    }

    /// Records the high watermark of a new leader, which is lower than before if the partition was recovered.
    pub(super) fn reset_high_watermark(&mut self, end: i64) {
        self.high_watermark = None;
        self.record_high_watermark(end);
    }

    /// Records that configs have just been replaced by which compaction may have removed records older than `before_ms`.
    pub(super) fn record_former_compaction(&mut self, before_ms: i64) {
        self.former_compaction = self.high_watermark.map(|end| {
            // Configs that were replaced earlier at the same end may have removed later records.
            (end, self.formerly_compacted_before_ms(end).unwrap_or(i64::MIN).max(before_ms))
        });
    }

    /// Returns that timestamp if the log still ends where it did then. The former configs never applied to later offsets.
    pub(super) fn formerly_compacted_before_ms(&self, log_end: i64) -> Option<i64> {
        self.former_compaction.filter(|(end, _)| *end == log_end).map(|(_, before_ms)| before_ms)
    }

    fn update(&mut self) {
        let newest = self.source_offsets.map(|(_, high_watermark, at)| (high_watermark, at));
        if let Some((_, at)) =
            self.catch_up_target.take_if(|(target_offset, _)| Some(*target_offset) <= self.high_watermark)
        {
            (self.caught_up_at, self.has_caught_up) = (at, true);
            match newest {
                Some((target_offset, at)) if Some(target_offset) <= self.high_watermark => {
                    self.caught_up_at = at
                }
                newest => self.catch_up_target = newest,
            }
        }
    }

    /// Returns for how long the mirror may have lacked records of the source.
    pub(super) fn lag_ms(&self) -> u64 {
        age_ms(self.caught_up_at)
    }

    fn status(&self, partition: i32) -> PartitionStatus {
        PartitionStatus {
            partition,
            end: self.high_watermark,
            source: self.source_offsets.map(|(last_stable, high_watermark, at)| SourceOffsets {
                log_start: self.source_start,
                last_stable,
                high_watermark,
                partitions: self.source_partitions,
                age_ms: age_ms(at),
                unchanged_ms: at.saturating_duration_since(self.source_grew_at).as_millis() as u64,
            }),
            lag_ms: self.lag_ms(),
            has_been_level: self.has_caught_up,
            error: self.error.clone(),
            absent_ms: self.absent_since.map(age_ms),
        }
    }
}

fn age_ms(at: Instant) -> u64 {
    at.elapsed().as_millis() as u64
}

/// A partition's offsets at the source.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SourceOffsets {
    /// The log start offset.
    pub log_start: i64,
    pub(crate) last_stable: i64,
    /// The high watermark.
    pub high_watermark: i64,
    /// Number of partitions that the topic has at the source.
    pub partitions: usize,
    /// Time since these offsets were requested.
    pub(crate) age_ms: u64,
    /// Time for which the high watermark has been seen unchanged.
    pub(crate) unchanged_ms: u64,
}

/// A partition, as its leader reports it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionStatus {
    /// The partition index.
    pub partition: i32,
    pub(crate) end: Option<i64>,
    /// The offsets at the source, once they are known.
    pub source: Option<SourceOffsets>,
    /// Time for which the mirror may have lacked records of the source.
    pub lag_ms: u64,
    /// Whether the mirror has reached an end of the source since this node began to lead the partition. If not,
    /// `lag_ms` counts only from then.
    pub(crate) has_been_level: bool,
    /// The reason why copying currently fails.
    pub error: Option<String>,
    /// Time for which the topic has not existed at the source.
    pub(crate) absent_ms: Option<u64>,
}

impl PartitionStatus {
    /// Returns the number of offsets that remain to be copied, if both ends are known.
    pub fn lag(&self) -> Option<i64> {
        let source = self.source?;
        Some(source.high_watermark.saturating_sub(self.end?.max(source.log_start)).max(0))
    }
}

/// A topic that is or was a mirror.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicStatus {
    /// The topic id in this cluster.
    pub id: TopicId,
    /// The topic's source and phase.
    pub mirror: MirrorTopic,
    /// Number of partitions in this cluster.
    pub partition_count: usize,
    /// The partitions that the reporting node leads.
    pub partitions: Vec<PartitionStatus>,
}

/// The last complete round in which a node copied the offsets of groups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OffsetsRound {
    /// Time since the round began.
    pub(crate) age_ms: u64,
    /// The partitions of `__consumer_offsets` whose groups it covered.
    pub partitions: Vec<i32>,
    /// Number of partitions of `__consumer_offsets`; 0 if no group needs that topic yet.
    pub partition_count: usize,
    /// Number of topics that were draining when it began.
    pub(crate) draining: usize,
    /// Number of groups whose offsets are copied.
    pub copied: usize,
    /// The groups that are left alone because they have run here.
    pub(crate) running_here: BTreeSet<String>,
}

/// A source that is in the reporting node's file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SourceStatus {
    /// The last error of each activity that currently fails.
    pub errors: BTreeMap<String, String>,
    /// The revision of the source's settings with which this node last searched for topics.
    pub(crate) searched: u64,
    /// Time since the last search began, if it succeeded.
    pub(crate) search_age_ms: Option<u64>,
    /// The matching topics that cannot be created or updated, each with the reason.
    pub skipped: BTreeMap<String, String>,
    /// The last complete round of group offsets.
    pub offsets: Option<OffsetsRound>,
    /// Bytes that this node has fetched from the source.
    pub fetched_bytes: u64,
    /// Number of offsets that the source deleted before they were copied.
    pub lost_offsets: u64,
    /// Number of changes to the source's ACLs that are not copied, because they concern promoted topics.
    #[serde(default)]
    pub(crate) acl_changes_ignored: usize,
}

/// The mirrors as one node sees them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The index of the node's metadata.
    pub index: u64,
    /// The settings of each source, by name.
    pub links: BTreeMap<String, SourceSettings>,
    /// The state of each source in the node file, by name.
    pub sources: BTreeMap<String, SourceStatus>,
    /// The mirror topics, by name.
    pub topics: BTreeMap<String, TopicStatus>,
    pub(crate) reload_error: Option<String>,
}

/// The activity under which a failure to copy the ACLs is reported.
pub(crate) const COPY_ACLS: &str = "copy ACLs";

impl SharedStatus {
    /// Records the result of an activity, and logs an error that is new.
    pub(super) fn record_result(&mut self, source: &str, activity: &str, error: Option<String>) {
        let Some(error) = error else { return drop(self.report.errors.remove(activity)) };
        if self.report.errors.insert(activity.to_owned(), error.clone()).as_ref() != Some(&error) {
            tracing::warn!(source, error, "a mirror cannot {activity}, and will try again");
        }
    }
}

impl Mirrors {
    /// Returns this node's view of the mirrors.
    pub fn status(&self, snapshot: &Snapshot) -> NodeStatus {
        let sources = lock(&self.sources).clone();
        let links = (*snapshot.mirrors.links).clone();
        let reload_error = lock(&self.reload_error).clone();
        let mut status = NodeStatus { index: snapshot.index.0, links, reload_error, ..NodeStatus::default() };
        for (name, source) in &sources {
            let source_status = source.shared_status();
            let mut report = source_status.report.clone();
            report.search_age_ms = source_status.topics_discovered_at.map(age_ms);
            if let Some((round, at)) = report.offsets.as_mut().zip(source_status.offsets_copied_at) {
                round.age_ms = age_ms(at);
            }
            status.sources.insert(name.clone(), report);
        }
        for (id, mirror) in snapshot.mirrors.topics.iter() {
            let Some(view) = snapshot.topic_by_id(id) else { continue };
            let source_status = sources.get(&mirror.source).map(|source| source.shared_status());
            let led = (0..).zip(&view.partitions).filter_map(|(index, partition)| {
                partition.leader.filter(|leader| leader.node == snapshot.node)?;
                Some(source_status.as_ref()?.partitions.get(&partition.group)?.status(index))
            });
            let (partition_count, partitions) = (view.partitions.len(), led.collect());
            let topic =
                TopicStatus { id: TopicId(*id), mirror: (**mirror).clone(), partition_count, partitions };
            status.topics.insert(view.name.to_string(), topic);
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_compaction_configs_apply_only_while_the_log_ends_where_it_did() {
        let mut progress = PartitionProgress::new();
        progress.record_former_compaction(1_000);
        progress.record_high_watermark(7);
        assert_eq!(progress.formerly_compacted_before_ms(7), None, "the end was unknown at the change");
        progress.record_former_compaction(2_000);
        assert_eq!(progress.formerly_compacted_before_ms(7), Some(2_000));
        assert_eq!(progress.formerly_compacted_before_ms(8), None);
        assert_eq!(progress.formerly_compacted_before_ms(6), None);
        progress.record_former_compaction(500);
        assert_eq!(progress.formerly_compacted_before_ms(7), Some(2_000), "a second change keeps the first");
    }
}
