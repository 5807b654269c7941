//! The thread that gives a source's partitions to the fetchers: each partition that this node leads goes to
//! the fetcher of the broker that leads it at the source. It also watches the source's end of the partitions
//! that are not being copied.
//!
//! Invariant: a partition is assigned only if the source's cluster id and topic id are the recorded ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use chronik_core_metadata::controller::mirrors::MirrorRequest;
use chronik_core_metadata::mirror::{MirrorTopic, Phase, TopicId};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_shard::message::MirrorQuery;
use chronik_wal::types::RaftGroupId;

use super::source::{OffsetSpec, SourceClient, SourceMetadata};
use super::status::PartitionProgress;
use super::{Source, fetcher, spawn, wall_ms};

/// Interval between Metadata requests, and the interval while a topic is draining or a request has failed.
const REFRESH_INTERVALS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(1));

const TOPIC_RECREATED_ERROR: &str = "the topic was deleted and created again at the source";

/// A partition of a mirror topic that this node leads.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct MirrorPartition {
    pub(super) group: RaftGroupId,
    pub(super) topic: Arc<str>,
    pub(super) topic_id: TopicId,
    pub(super) partition: i32,
    pub(super) mirror: Arc<MirrorTopic>,
    /// `delete.retention.ms`, if the topic is compacted.
    pub(super) delete_retention_ms: Option<u64>,
}

impl MirrorPartition {
    /// Returns the offset below which the source's records are not wanted.
    pub(super) fn start_offset(&self) -> i64 {
        self.mirror.starts.get(self.partition as usize).copied().unwrap_or(0)
    }

    /// Returns the timestamp below which compaction may have removed the log's last records, if the topic is compacted.
    pub(super) fn compacted_before_ms(&self) -> Option<i64> {
        self.delete_retention_ms.map(|ms| wall_ms().saturating_sub_unsigned(ms))
    }

    /// Stops the topic's mirror until a user resumes it.
    pub(super) fn fail(&self, source: &Source, reason: &str) {
        let reason = format!("partition {}: {reason}", self.partition);
        if source.local.snapshot().mirrors.is_copying(&self.topic_id.0) {
            tracing::error!(
                source = source.name,
                topic = &*self.topic,
                why = reason,
                "a mirror topic has failed"
            );
            // The next attempt to copy may not find the defect, because a source that has lost records grows again.
            let request = MirrorRequest::Fail { topic: self.topic_id, why: reason };
            while source.local.change_mirrors(&request).is_err() && source.sleep_and_continue() {
                if !source.local.snapshot().mirrors.is_copying(&self.topic_id.0) {
                    break;
                }
            }
        }
    }
}

/// Returns the partitions of a source's topics that this node leads.
pub(super) fn led_partitions(snapshot: &Snapshot, source: &str) -> Vec<MirrorPartition> {
    let mut targets = Vec::new();
    for (id, mirror) in snapshot.mirrors.topics_of(source) {
        let Some(view) = snapshot.topic_by_id(id) else { continue };
        let retention_ms = view.config.cleanup_compact.then_some(view.config.delete_retention_ms);
        let led = (0..).zip(&view.partitions);
        let led =
            led.filter(|(_, partition)| partition.leader.is_some_and(|leader| leader.node == snapshot.node));
        targets.extend(led.map(|(index, partition)| MirrorPartition {
            group: partition.group,
            topic: view.name.clone(),
            topic_id: TopicId(*id),
            partition: index,
            mirror: mirror.clone(),
            delete_retention_ms: retention_ms,
        }));
    }
    targets
}

struct Assigner<'a> {
    source: &'a Arc<Source>,
    client: SourceClient,
    source_metadata: Option<SourceMetadata>,
    targets: Vec<MirrorPartition>,
    /// When each of the source's mirror topics was created, unless that was before this thread started.
    created_at: BTreeMap<TopicId, Option<Instant>>,
    /// The fetchers by the address of their broker, with their current partitions. A fetcher ends when its
    /// sender is dropped.
    fetchers: BTreeMap<String, (mpsc::Sender<Vec<MirrorPartition>>, Vec<MirrorPartition>)>,
}

pub(super) fn run(source: &Arc<Source>) {
    let client = SourceClient::new(&source.access);
    let (source_metadata, targets, created_at, fetchers) = Default::default();
    let mut assigner = Assigner { source, client, source_metadata, targets, created_at, fetchers };
    assigner.record_creations(&source.local.snapshot(), None);
    let (mut last_snapshot, mut refresh_at) = (None, Instant::now());
    while source.sleep_and_continue() {
        let snapshot = source.local.snapshot();
        let is_new_snapshot =
            last_snapshot.replace(snapshot.clone()).is_none_or(|before| !Arc::ptr_eq(&before, &snapshot));
        if is_new_snapshot {
            assigner.record_creations(&snapshot, Some(Instant::now()));
        }
        let has_changed = is_new_snapshot && assigner.set_targets(led_partitions(&snapshot, &source.name));
        let is_refresh_requested = source.needs_metadata_refresh.swap(false, Ordering::Relaxed);
        if has_changed || is_refresh_requested || Instant::now() >= refresh_at {
            let cluster_id = snapshot.mirrors.links.get(&source.name).map(|link| &*link.cluster_id);
            let is_ok = assigner.refresh(cluster_id.unwrap_or_default());
            let is_draining = assigner.targets.iter().any(|target| target.mirror.phase == Phase::Draining);
            refresh_at = Instant::now()
                + if is_ok && !is_draining { REFRESH_INTERVALS.0 } else { REFRESH_INTERVALS.1 };
        }
    }
}

impl Assigner<'_> {
    fn record_creations(&mut self, snapshot: &Snapshot, at: Option<Instant>) {
        let ids = snapshot.mirrors.topics_of(&self.source.name).map(|(id, _)| TopicId(*id));
        self.created_at = ids.map(|id| (id, self.created_at.get(&id).copied().unwrap_or(at))).collect();
    }

    /// Reads the source's metadata of the targets.
    fn fetch_metadata(&mut self) -> Result<SourceMetadata, String> {
        let names: BTreeSet<&str> = self.targets.iter().map(|target| &*target.topic).collect();
        self.client.fetch_metadata(Some(&names))
    }

    /// Takes the partitions that this node leads now. Returns whether they have changed.
    fn set_targets(&mut self, targets: Vec<MirrorPartition>) -> bool {
        let partitions = &mut self.source.shared_status().partitions;
        let mut before = std::mem::take(partitions);
        for MirrorPartition { group, .. } in &targets {
            partitions.insert(*group, before.remove(group).unwrap_or_else(PartitionProgress::new));
        }
        let retentions: BTreeMap<_, _> =
            targets.iter().map(|target| (target.group, target.delete_retention_ms)).collect();
        for former in &self.targets {
            if retentions.get(&former.group) != Some(&former.delete_retention_ms)
                && let Some(progress) = partitions.get_mut(&former.group)
                && let Some(before_ms) = former.compacted_before_ms()
            {
                progress.record_former_compaction(before_ms);
            }
        }
        std::mem::replace(&mut self.targets, targets) != self.targets
    }

    /// Reads the source's metadata, and assigns the partitions. Returns whether the source has responded.
    fn refresh(&mut self, cluster_id: &str) -> bool {
        let error = match self.targets.is_empty() {
            true => {
                self.client.disconnect();
                None
            }
            false => self
                .fetch_metadata()
                .map(|source_metadata| self.source_metadata = Some(source_metadata))
                .err(),
        };
        let is_ok = error.is_none();
        // After a promotion, the source is expected to go away.
        let is_needed = self.targets.iter().any(|target| target.mirror.phase != Phase::Promoted);
        self.source.shared_status().record_result(
            &self.source.name,
            "reach its source",
            error.filter(|_| is_needed),
        );
        self.record_missing_topics(is_ok);
        self.assign(cluster_id, is_ok);
        self.refresh_idle_partitions(cluster_id, is_ok);
        self.record_missed_tombstones();
        is_ok || !is_needed
    }

    /// Records which topics do not exist at the source. A broker that is still starting lists no broker either.
    fn record_missing_topics(&self, is_current: bool) {
        let source_metadata = self
            .source_metadata
            .as_ref()
            .filter(|source_metadata| is_current && !source_metadata.brokers.is_empty());
        let mut status = self.source.shared_status();
        for target in &self.targets {
            let Some(progress) = status.partitions.get_mut(&target.group) else { continue };
            let is_absent = source_metadata
                .is_some_and(|source_metadata| source_metadata.is_topic_missing(&target.topic));
            progress.absent_since = progress.absent_since.or(Some(Instant::now())).filter(|_| is_absent);
            progress.was_absent = is_absent || (progress.was_absent && target.mirror.phase != Phase::Failed);
        }
    }

    fn assign(&mut self, cluster_id: &str, is_current: bool) {
        let mut assigned: BTreeMap<String, Vec<MirrorPartition>> = BTreeMap::new();
        let copied = self.targets.iter().filter(|target| target.mirror.phase.is_copying());
        for (target, source_metadata) in
            copied.filter_map(|target| Some((target, self.source_metadata.as_ref()?)))
        {
            let (leader, topic) = (
                source_metadata.leader(&target.topic, target.partition),
                source_metadata.topic(&target.topic),
            );
            let was_absent = || {
                self.source.shared_status().partitions.get(&target.group).is_some_and(|one| one.was_absent)
            };
            let has_reappeared = topic.is_some() && target.mirror.source_topic_id.0.is_nil() && was_absent();
            let replaced_reason = source_replaced_reason(source_metadata, cluster_id, target)
                .or(has_reappeared.then(|| TOPIC_RECREATED_ERROR.to_owned()));
            if let Some(reason) = replaced_reason.as_ref().filter(|_| is_current) {
                target.fail(self.source, reason);
            }
            if let Some(progress) = self.source.shared_status().partitions.get_mut(&target.group) {
                progress.source_partitions = topic.map_or(0, |topic| topic.leaders.len());
                progress.record_source_leader(leader);
                if leader.is_none() && is_current {
                    progress.error = Some(no_leader_reason(source_metadata, target));
                }
            }
            if let Some(leader) = leader.filter(|_| replaced_reason.is_none()) {
                assigned.entry(leader.clone()).or_default().push(target.clone());
            }
        }
        self.fetchers.retain(|address, _| assigned.contains_key(address));
        for (address, targets) in assigned {
            if !self.fetchers.contains_key(&address) {
                let ((sender, receiver), source, broker) =
                    (mpsc::channel(), self.source.clone(), address.clone());
                if spawn("mirror-fetch", move || fetcher::run(&source, &broker, &receiver)) {
                    self.fetchers.insert(address.clone(), (sender, Vec::new()));
                }
            }
            if let Some((sender, current)) =
                self.fetchers.get_mut(&address).filter(|(_, current)| *current != targets)
            {
                current.clone_from(&targets);
                // The fetcher has ended only if the source was stopped.
                drop(sender.send(targets));
            }
        }
    }

    /// Updates both ends of the partitions that no fetcher reports.
    fn refresh_idle_partitions(&mut self, cluster_id: &str, is_current: bool) {
        let queries =
            self.targets.iter().map(|target| MirrorQuery { group: target.group, source_start: None });
        for (group, position) in self.source.local.positions(queries) {
            if let Some(progress) = self.source.shared_status().partitions.get_mut(&group) {
                progress.record_high_watermark(position.high_watermark.0);
            }
        }
        let Some(source_metadata) = self.source_metadata.as_ref().filter(|_| is_current) else { return };
        let idle = self.targets.iter().filter(|target| !target.mirror.phase.is_copying());
        let idle: Vec<&MirrorPartition> = idle
            .filter(|target| source_replaced_reason(source_metadata, cluster_id, target).is_none())
            .collect();
        let (name, at) =
            (|target: &&MirrorPartition| (target.topic.to_string(), target.partition), Instant::now());
        let ends =
            self.client.list_offsets(source_metadata, idle.iter().map(name), OffsetSpec::HighWatermark);
        let mut status = self.source.shared_status();
        for target in &idle {
            if let Some((progress, end)) =
                status.partitions.get_mut(&target.group).zip(ends.get(&name(target)))
            {
                progress.record_source_offsets(*end, *end, at);
                progress.error = None;
            }
        }
    }

    /// Records permanently that a compacted topic has been behind for so long that the source may have removed
    /// tombstones.
    fn record_missed_tombstones(&self) {
        let may_have_missed_tombstones = |target: &&MirrorPartition| {
            // The first copy of old records has no lag from before the mirror's creation.
            let created_at = self.created_at.get(&target.topic_id).copied().flatten();
            let age_ms = created_at.map_or(u64::MAX, |at| at.elapsed().as_millis() as u64);
            let lag_ms = self
                .source
                .shared_status()
                .partitions
                .get(&target.group)
                .map_or(0, |progress| progress.lag_ms().max(progress.inherited_lag_ms.min(age_ms)));
            let is_unflagged_mirror =
                target.mirror.phase != Phase::Promoted && !target.mirror.may_lack_tombstones;
            // A mirror that keeps up is still measured only once per fetch.
            let limit_ms = target
                .delete_retention_ms
                .map(|retention_ms| retention_ms.max(REFRESH_INTERVALS.0.as_millis() as u64 * 2));
            is_unflagged_mirror && limit_ms.is_some_and(|limit_ms| lag_ms > limit_ms)
        };
        for topic in self
            .targets
            .iter()
            .filter(may_have_missed_tombstones)
            .map(|target| target.topic_id)
            .collect::<BTreeSet<_>>()
        {
            // If this fails, the next refresh repeats it.
            drop(self.source.local.change_mirrors(&MirrorRequest::FellBehind { topic }));
        }
    }
}

/// Returns what has replaced the cluster or the topic that `target` was copied from, if anything has.
pub(super) fn source_replaced_reason(
    source_metadata: &SourceMetadata,
    cluster_id: &str,
    target: &MirrorPartition,
) -> Option<String> {
    if source_metadata.cluster_id != cluster_id {
        return Some(format!(
            "the source was the cluster {cluster_id}, but is now {}",
            source_metadata.cluster_id
        ));
    }
    let is_recreated = source_metadata.is_topic_recreated(&target.topic, target.mirror.source_topic_id.0);
    is_recreated.then(|| TOPIC_RECREATED_ERROR.to_owned())
}

/// Returns why the source names no leader for a partition.
pub(super) fn no_leader_reason(source_metadata: &SourceMetadata, target: &MirrorPartition) -> String {
    match source_metadata.topics.get(&*target.topic) {
        _ if source_metadata.is_topic_missing(&target.topic) => {
            "the topic does not exist at the source".to_owned()
        }
        Some(Err(error)) => format!("the source responds with {}", error.name()),
        _ => "the partition has no leader at the source".to_owned(),
    }
}
