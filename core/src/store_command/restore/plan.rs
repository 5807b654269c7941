//! Decides what a restore creates: the records of each partition, and the offsets of each group. Reads the
//! store, and changes nothing.

use std::collections::BTreeMap;

use chronik_core_cli::cluster_command::Failure;
use chronik_wal::tiered::{Directory, ObjectList, RestorePoint};
use chronik_wal::types::Term;

use super::source::{Offsets, Source};
use crate::config::topic::is_compacting;
use crate::coordinator::records::RecordKey;
use crate::metadata::controller::restore::TopicToRestore;
use crate::metadata::state::Topic;
use crate::metadata::store::{Origin, PartitionStart, RestoredTopic};
use crate::store_command::bucket::{Bucket, PartitionDirectory};
use crate::store_command::workers;

/// Amount by which a partition's term is raised above that of its newest object. The lost cluster may have
/// had many elections since, and its clients accept only higher leader epochs than they have seen.
const TERM_INCREASE: u64 = 100_000;

/// Where a topic's records come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Tiered,
    Compacted,
    /// The records were only on the disks.
    Local,
}

pub(super) struct TopicPlan {
    pub(super) item: TopicToRestore,
    pub(super) kind: Kind,
    pub(super) points: Vec<RestorePoint>,
    /// The replication factor in the lost cluster.
    pub(super) replicas_before: usize,
}

pub(super) struct GroupPlan {
    pub(super) id: String,
    /// The topic and partition, the offset and its metadata.
    pub(super) offsets: Vec<((String, i32), i64, String)>,
    /// Number of offsets that were beyond the restored end of their partition.
    pub(super) lowered: usize,
    /// Why the coordinator has rejected the offsets.
    pub(super) refusal: Option<String>,
}

pub(super) struct Plan {
    pub(super) source: Source,
    /// The topics, sorted by name.
    pub(super) topics: Vec<TopicPlan>,
    pub(super) groups: Vec<GroupPlan>,
    pub(super) offsets_wall_ms: Option<i64>,
}

impl Plan {
    /// Plans the restore into a cluster with `nodes` nodes.
    pub(super) fn new(
        bucket: &Bucket,
        mut source: Source,
        nodes: usize,
        takes_over: bool,
    ) -> Result<Self, Failure> {
        let offsets = source.offsets(bucket)?;
        let state = &source.state;
        let default_policy = state.cluster_configs().get("log.cleanup.policy");
        let compacts_by_default =
            default_policy.map_or(bucket.cluster.compacts_by_default, |policy| is_compacting(policy));
        let all = state.topics().values().filter(|topic| !topic.is_internal());
        let all: Vec<(&Topic, Kind)> =
            all.map(|topic| (&**topic, kind_of(topic, compacts_by_default))).collect();
        let partitions: Vec<_> = all
            .iter()
            .flat_map(|(topic, kind)| {
                (0..).zip(&topic.partitions).map(move |(index, _)| (*topic, *kind, index))
            })
            .collect();
        let find = |(): &mut (), (topic, kind, index): &(&Topic, Kind, i32)| {
            find_point(bucket, &source, topic, *kind, *index)
        };
        let mut found = workers::for_each("reading partitions", &partitions, || (), find)?.into_iter();
        let mut topics = Vec::new();
        for (topic, kind) in all {
            let (points, terms): (Vec<_>, Vec<_>) = found.by_ref().take(topic.partitions.len()).unzip();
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
            let start = |point: &RestorePoint| {
                PartitionStart::new(
                    point.log_start,
                    &point.list.as_ref().map(ObjectList::to_bytes).unwrap_or_default(),
                )
            };
            let replicas_before =
                topic.partitions.iter().map(|partition| partition.target().len()).max().unwrap_or(1);
            let item = TopicToRestore {
                id: topic.id,
                name: topic.name.to_string(),
                configs: (*topic.configs).clone(),
                replicas: replicas_before.min(nodes),
                state: RestoredTopic { origins, partitions: points.iter().map(start).collect() },
            };
            topics.push(TopicPlan { item, kind, points, replicas_before });
        }
        Ok(Self { groups: groups(&offsets, &topics), offsets_wall_ms: offsets.wall_ms, topics, source })
    }
}

fn kind_of(topic: &Topic, compacts_by_default: bool) -> Kind {
    let is_set = |name: &str| topic.configs.get(name).is_some_and(|value| value == "true");
    let compacts =
        topic.configs.get("cleanup.policy").map_or(compacts_by_default, |policy| is_compacting(policy));
    if is_set("remote.storage.enable") {
        Kind::Tiered
    } else if compacts && !is_set("remote.log.copy.disable") {
        Kind::Compacted
    } else {
        Kind::Local
    }
}

/// Returns a partition's restore point, and the highest term of its objects.
fn find_point(
    bucket: &Bucket,
    source: &Source,
    topic: &Topic,
    kind: Kind,
    index: i32,
) -> Result<(RestorePoint, Term), Failure> {
    if kind == Kind::Local {
        return Ok(Default::default());
    }
    let restored = source.state.store().restored.get(&topic.id).map(|restored| &**restored);
    let directory = Directory { topic_id: *topic.id.as_bytes(), partition: index };
    let place = PartitionDirectory { bucket, cluster: &source.cluster_id, directory, restored };
    let mut listing = place.list()?;
    let term = listing.objects.keys().map(|key| key.id.term).max().unwrap_or_default();
    // If the lost cluster was itself restored, its source may have uploaded more since. Those objects hold
    // other records at the same offsets.
    if let Some(start) = restored.and_then(|restored| restored.partitions.get(usize::try_from(index).ok()?)) {
        let list = start.list().and_then(|list| ObjectList::from_bytes(&list).ok()?).unwrap_or_default();
        listing.objects.retain(|key, _| {
            place.cluster_of(key) == source.cluster_id || (key.id <= list.last() && key.next <= list.end())
        });
        listing.start = listing.start.max(start.log_start);
    }
    Ok((
        RestorePoint::find(&listing, kind == Kind::Compacted, &mut |key, size| place.footer(key, size))?,
        term,
    ))
}

/// Returns the offsets of the restored partitions by group, each at most the end of its partition.
fn groups(offsets: &Offsets, topics: &[TopicPlan]) -> Vec<GroupPlan> {
    let topics: BTreeMap<&str, &TopicPlan> = topics.iter().map(|topic| (&*topic.item.name, topic)).collect();
    let mut groups = BTreeMap::new();
    for (key, value) in &offsets.records {
        let RecordKey::Offset { group, topic, partition } = key else { continue };
        let planned = topics
            .get(&**topic)
            .filter(|planned| value.topic_id.is_nil() || value.topic_id == planned.item.id);
        let Some(point) = planned.and_then(|planned| planned.points.get(usize::try_from(*partition).ok()?))
        else {
            continue;
        };
        let new = || GroupPlan { id: group.to_string(), offsets: Vec::new(), lowered: 0, refusal: None };
        let plan = groups.entry(group).or_insert_with(new);
        plan.lowered += usize::from(value.offset > point.end().0);
        plan.offsets.push((
            (topic.to_string(), *partition),
            value.offset.min(point.end().0),
            value.metadata.to_string(),
        ));
    }
    groups.into_values().collect()
}
