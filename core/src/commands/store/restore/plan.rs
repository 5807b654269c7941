//! Decides what a restore creates: the records of each partition, and the offsets of each group. Reads the
//! store, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_cli::cluster::Failure;
use chronik_wal::tiered::{Audit, Directory, Listing, ObjectList, RestorePoint};
use chronik_wal::types::{KafkaOffset, Term};

use super::source::{ClusterBackup, Offsets};
use super::{defaults, transactions};
use crate::commands::store::bucket::{Bucket, PartitionDirectory};
use crate::commands::store::workers;
use crate::config::layers::ConfigMap;
use crate::config::topic::is_compacting;
use crate::coordinator::records::RecordKey;
use crate::metadata::controller::restore::TopicToRestore;
use crate::metadata::state::Topic;
use crate::metadata::store::{Origin, PartitionStart, RestoredTopic};

/// Amount by which a partition's term is raised above that of its newest object. The lost cluster may have
/// had many elections since, and its clients accept only higher leader epochs than they have seen.
const TERM_INCREASE: u64 = 100_000;

/// Time within which a change of the metadata normally reaches the store.
const METADATA_LAG_MS: i64 = 10_000;

/// Where a topic's records come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TopicKind {
    Tiered,
    Compacted,
    /// The records were only on the disks.
    Local,
}

pub(super) struct TopicPlan {
    pub(super) item: TopicToRestore,
    pub(super) kind: TopicKind,
    pub(super) restore_points: Vec<RestorePoint>,
    /// The replication factor in the lost cluster.
    pub(super) old_replication_factor: usize,
    /// The lost cluster's defaults that have become overrides of the topic.
    pub(super) inherited_defaults: ConfigMap,
    /// The effective `retention.ms`, if records expire by age.
    pub(super) retention_ms: Option<i64>,
}

pub(super) struct GroupPlan {
    pub(super) id: String,
    /// The topic and partition, the offset and its metadata.
    pub(super) offsets: Vec<((String, i32), i64, String)>,
    /// Number of offsets that were beyond the restored end of their partition.
    pub(super) clamped_offset_count: usize,
    /// Whether the group may have committed offsets in transactions, whose output may not have been uploaded.
    pub(super) is_transactional: bool,
    /// Why the coordinator has rejected the offsets.
    pub(super) rejection: Option<String>,
}

pub(super) struct Plan {
    pub(super) source: ClusterBackup,
    /// The topics, sorted by name.
    pub(super) topics: Vec<TopicPlan>,
    pub(super) groups: Vec<GroupPlan>,
    pub(super) offsets_wall_ms: Option<i64>,
}

impl Plan {
    /// Plans the restore into the cluster `new`, which has `nodes` nodes.
    pub(super) fn new(
        bucket: &Bucket,
        mut source: ClusterBackup,
        new: &ClusterBackup,
        nodes: usize,
        takes_over: bool,
    ) -> Result<Self, Failure> {
        let offsets = source.read_offsets(bucket)?;
        let state = &source.state;
        let (lost_defaults, differing_defaults) =
            (defaults::lost_cluster_defaults(&source), defaults::differing_defaults(&source, new));
        let default_policy = lost_defaults.get("cleanup.policy");
        let compacts_by_default =
            default_policy.map_or(bucket.node_store.compacts_by_default, |policy| is_compacting(policy));
        let all = state.topics().values().filter(|topic| !topic.is_internal());
        let all: Vec<(&Topic, TopicKind)> =
            all.map(|topic| (&**topic, kind_of(topic, compacts_by_default))).collect();
        let partitions: Vec<_> = all
            .iter()
            .flat_map(|(topic, kind)| {
                (0..).zip(&topic.partitions).map(move |(index, _)| (*topic, *kind, index))
            })
            .collect();
        let find = |(): &mut (), (topic, kind, index): &(&Topic, TopicKind, i32)| {
            find_restore_point(bucket, &source, topic, *kind, *index)
        };
        let mut found = workers::for_each("reading partitions", &partitions, || (), find)?.into_iter();
        let mut topics = Vec::new();
        for (topic, kind) in all {
            let (points, starts, terms): (Vec<RestorePoint>, Vec<_>, Vec<_>) =
                found.by_ref().take(topic.partitions.len()).collect();
            // The objects that an incomplete backup leaves out are the last copy of their keys, so they are
            // never deleted.
            let takes_over = takes_over && (kind != TopicKind::Compacted || points.iter().all(is_complete));
            let mut origins = state
                .store()
                .restored
                .get(&topic.id)
                .map(|before| before.origins.clone())
                .unwrap_or_default();
            let term = origins.iter().map(|origin| origin.below_term).chain(terms).max().unwrap_or_default();
            origins.iter_mut().for_each(|origin| origin.is_owned &= takes_over);
            origins.push(Origin {
                cluster: source.cluster_id.clone(),
                partitions: i32::try_from(points.len()).unwrap_or(i32::MAX),
                below_term: Term(term.0.saturating_add(TERM_INCREASE)),
                is_owned: takes_over,
            });
            let mut inherited_defaults = differing_defaults.clone();
            inherited_defaults.retain(|name, _| {
                !topic.configs.contains_key(name) && (kind != TopicKind::Local || !source.defaults.is_empty())
            });
            // A tiered topic ignores a default that compacts, and cannot have such an override.
            if let Some(policy) =
                inherited_defaults.get_mut("cleanup.policy").filter(|_| kind == TopicKind::Tiered)
            {
                *policy = if policy.contains("delete") { "delete" } else { "" }.to_owned();
            }
            let value = |name: &str| topic.configs.get(name).or(lost_defaults.get(name));
            let expires = value("cleanup.policy").is_none_or(|policy| policy.contains("delete"));
            let retention_ms =
                value("retention.ms").and_then(|ms| ms.parse().ok()).filter(|ms| expires && *ms >= 0);
            let old_replication_factor =
                topic.partitions.iter().map(|partition| partition.target().len()).max().unwrap_or(1);
            let item = TopicToRestore {
                id: topic.id,
                name: topic.name.to_string(),
                configs: (*topic.configs).clone().into_iter().chain(inherited_defaults.clone()).collect(),
                replicas: old_replication_factor.min(nodes),
                state: RestoredTopic { origins, partitions: starts },
            };
            topics.push(TopicPlan {
                item,
                kind,
                restore_points: points,
                old_replication_factor,
                inherited_defaults,
                retention_ms,
            });
        }
        Ok(Self { groups: groups(&offsets, &topics), offsets_wall_ms: offsets.wall_ms, topics, source })
    }
}

fn kind_of(topic: &Topic, compacts_by_default: bool) -> TopicKind {
    let is_set = |name: &str| topic.configs.get(name).is_some_and(|value| value == "true");
    let compacts =
        topic.configs.get("cleanup.policy").map_or(compacts_by_default, |policy| is_compacting(policy));
    if is_set("remote.storage.enable") {
        TopicKind::Tiered
    } else if compacts && !is_set("remote.log.copy.disable") {
        TopicKind::Compacted
    } else {
        TopicKind::Local
    }
}

pub(super) fn is_complete(point: &RestorePoint) -> bool {
    point.missing.is_empty() && point.skipped.is_none()
}

/// Returns a partition's restore point, its initial state, and the highest term of its objects.
fn find_restore_point(
    bucket: &Bucket,
    source: &ClusterBackup,
    topic: &Topic,
    kind: TopicKind,
    index: i32,
) -> Result<(RestorePoint, PartitionStart, Term), Failure> {
    if kind == TopicKind::Local {
        return Ok(Default::default());
    }
    let restored = source.state.store().restored.get(&topic.id).map(|restored| &**restored);
    let directory = Directory { topic_id: *topic.id.as_bytes(), partition: index };
    let partition_directory = PartitionDirectory { bucket, cluster: &source.cluster_id, directory, restored };
    let (mut listing, history) = partition_directory.list()?;
    let term = listing.objects.keys().map(|key| key.id.term).max().unwrap_or_default();
    history.remove_abandoned(&mut listing);
    let mut incomplete_transactions = Vec::new();
    // If the lost cluster was itself restored, its source may have uploaded more since. Those objects hold
    // other records at the same offsets.
    if let Some(start) = restored.and_then(|restored| restored.partitions.get(usize::try_from(index).ok()?)) {
        let list = start.list().and_then(|list| ObjectList::from_bytes(&list).ok()?).unwrap_or_default();
        listing.objects.retain(|key, _| {
            partition_directory.cluster_of(key) == source.cluster_id
                || (key.id <= list.last() && key.next <= list.end())
        });
        listing.start = listing.start.max(start.log_start);
        incomplete_transactions.extend(start.cut_transactions());
    }
    let mut point = match kind {
        TopicKind::Compacted => find_compacted_restore_point(&partition_directory, listing)?,
        _ => find_tiered_restore_point(&partition_directory, listing)?,
    };
    let found_end = point.skipped.as_ref().map_or(point.end(), |skipped| skipped.end);
    point.missing.extend(Some(found_end..history.end()).filter(|offsets| !offsets.is_empty()));
    // The metadata's backup may be a few seconds older than the first transaction.
    let newest_ms =
        point.list.as_ref().and_then(|list| list.rows().last()).map(|row| row.retention_timestamp);
    if source.has_transactions()
        || newest_ms.is_some_and(|ms| (0..METADATA_LAG_MS).contains(&ms.saturating_sub(source.wall_ms)))
    {
        let found = transactions::find_incomplete_transactions(
            &partition_directory,
            &point,
            source.numeric_config("transaction.max.timeout.ms"),
        )?;
        let is_new =
            |new: &&(i64, _, _)| !incomplete_transactions.iter().any(|known: &(i64, _, _)| known.0 == new.0);
        let new: Vec<_> = found.iter().filter(is_new).copied().collect();
        incomplete_transactions.extend(new);
    }
    let list = point.list.as_ref().map(ObjectList::to_bytes).unwrap_or_default();
    let start =
        PartitionStart::new(point.log_start, &list).with_incomplete_transactions(incomplete_transactions);
    Ok((point, start, term))
}

/// Returns the restore point of a tiered partition. If its first objects are missing, it begins after them.
fn find_tiered_restore_point(
    directory: &PartitionDirectory<'_>,
    mut listing: Listing,
) -> Result<RestorePoint, Failure> {
    let read = &mut |key: &_, size| directory.footer(key, size);
    let point = RestorePoint::find(&listing, false, read)?;
    if point.list.is_some() || point.skipped.is_none() {
        return Ok(point);
    }
    let starts: BTreeSet<_> = listing.objects.keys().map(|key| key.from).collect();
    for start in starts.into_iter().filter(|start| *start > point.log_start) {
        listing.start = start;
        let later = RestorePoint::find(&listing, false, read)?;
        if later.list.is_some() {
            let missing = std::iter::once(point.log_start..start).chain(later.missing).collect();
            return Ok(RestorePoint { missing, ..later });
        }
    }
    Ok(point)
}

/// Returns the restore point of a compacted partition. Its leader must read every object before it serves any record,
/// so the objects are verified here, and a corrupt one counts as missing.
fn find_compacted_restore_point(
    directory: &PartitionDirectory<'_>,
    mut listing: Listing,
) -> Result<RestorePoint, Failure> {
    let (mut verified, mut end) = (BTreeSet::new(), KafkaOffset(0));
    let read = &mut |key: &_, size| directory.footer(key, size);
    loop {
        let mut point = RestorePoint::find(&listing, true, read)?;
        end = end.max(point.skipped.as_ref().map_or(point.end(), |skipped| skipped.end));
        point.skipped = Some(point.end()..end).filter(|offsets| !offsets.is_empty());
        let Some(list) = &point.list else { return Ok(point) };
        let (audit, count) = (Audit::of(list, point.log_start, &listing, read)?, listing.objects.len());
        // Unlisted objects with the same offsets would hide the gap.
        let mut gaps: Vec<_> = audit.lost.iter().map(|key| key.from..key.next).collect();
        gaps.extend(audit.unreadable.iter().map(|run| run.end.plus(-1)..run.end));
        for row in audit.present.iter().filter(|row| verified.insert(row.key)) {
            gaps.extend(
                (!directory.is_intact(&row.key, row.object_bytes())?).then_some(row.from..row.next()),
            );
        }
        listing.objects.retain(|key, _| {
            key.id > list.last() || !gaps.iter().any(|gap| key.from < gap.end && gap.start < key.next)
        });
        if listing.objects.len() == count {
            return Ok(point);
        }
    }
}

/// Returns the offsets of the restored partitions by group, each at most the end of its partition.
fn groups(offsets: &Offsets, topics: &[TopicPlan]) -> Vec<GroupPlan> {
    let topics: BTreeMap<&str, &TopicPlan> = topics.iter().map(|topic| (&*topic.item.name, topic)).collect();
    let mut groups = BTreeMap::new();
    for (key, value, is_transactional) in &offsets.records {
        let RecordKey::Offset { group, topic, partition } = key else { continue };
        let topic_plan = topics
            .get(&**topic)
            .filter(|topic_plan| value.topic_id.is_nil() || value.topic_id == topic_plan.item.id);
        let Some(point) = topic_plan
            .and_then(|topic_plan| topic_plan.restore_points.get(usize::try_from(*partition).ok()?))
        else {
            continue;
        };
        let new = || GroupPlan {
            id: group.to_string(),
            offsets: Vec::new(),
            clamped_offset_count: 0,
            is_transactional: false,
            rejection: None,
        };
        let plan = groups.entry(group).or_insert_with(new);
        plan.is_transactional |= is_transactional;
        plan.clamped_offset_count += usize::from(value.offset > point.end().0);
        plan.offsets.push((
            (topic.to_string(), *partition),
            value.offset.min(point.end().0),
            value.metadata.to_string(),
        ));
    }
    groups.into_values().collect()
}
