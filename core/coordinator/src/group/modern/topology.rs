//! Resolves a Kafka Streams topology against the existing topics: the task count of each subtopology, the
//! partition count of each internal topic, and any reason why the topology cannot run. Pure.

use std::collections::{BTreeMap, BTreeSet};

use chronik_net_codec::modern::{Copartition, InternalTopic, Status, Subtopology, Topology};
use chronik_net_codec::{ApiError, ErrorCode, truncate_message};

use crate::{Name, Topics};

/// Size limits for a topology. They exist because a topology must be resolved and assigned within one shard
/// step.
const SUBTOPOLOGIES_MAX: usize = 1_000;
const TOPICS_MAX: usize = 10_000;
const TASKS_MAX: usize = 100_000;

type PartitionCounts = BTreeMap<Name, usize>;

/// A topology resolved against the existing topics.
#[derive(Default)]
pub(super) struct TopologyLayout {
    /// Number of tasks of each subtopology, in subtopology order.
    pub task_counts: Vec<usize>,
    /// The reason why the topology cannot run, if any.
    pub blocked_reason: Option<Status>,
    /// The internal topics that need to be created.
    pub missing_internal_topics: Vec<InternalTopic>,
    partition_counts: PartitionCounts,
}

/// Rejects a topology that can never run. The subtopologies must be sorted by id.
pub(super) fn validate_topology(topology: &Topology) -> Result<(), ApiError> {
    let invalid = |reason: String| Err(ApiError::new(ErrorCode::StreamsInvalidTopology, reason));
    let subtopologies = &topology.subtopologies;
    if subtopologies.len() > SUBTOPOLOGIES_MAX || topology.topics().count() > TOPICS_MAX {
        return invalid(format!(
            "A topology may have at most {SUBTOPOLOGIES_MAX} subtopologies and {TOPICS_MAX} topics."
        ));
    }
    if let Some(pair) = subtopologies.windows(2).find(|pair| pair[0].id == pair[1].id) {
        return invalid(format!("Two subtopologies have the id {}.", pair[0].id));
    }
    for subtopology in subtopologies {
        if let Some(topic) = subtopology.changelogs.iter().find(|topic| topic.partitions != 0) {
            return invalid(format!("Changelog topic {} must not specify a partition count.", topic.name));
        }
        if BTreeSet::from_iter(subtopology.inputs()).len() < subtopology.inputs().count() {
            return invalid(format!("Subtopology {} lists a source topic twice.", subtopology.id));
        }
        if subtopology.inputs().next().is_none()
            || subtopology.copartitions.iter().any(|group| copartitioned_topics(subtopology, group).is_none())
        {
            return invalid(format!(
                "Subtopology {} has no source topic, or a copartition group refers to a topic that is not \
                 one of its sources.",
                subtopology.id
            ));
        }
    }
    let mut counts = subtopologies
        .iter()
        .flat_map(|subtopology| &subtopology.sources)
        .map(|name| (name.clone(), 1))
        .collect();
    resolve_repartition_counts(subtopologies, &mut counts);
    match subtopologies.iter().flat_map(Subtopology::inputs).find(|name| !counts.contains_key(*name)) {
        Some(name) => invalid(format!("No source topic leads to repartition topic {name}.")),
        None => Ok(()),
    }
}

impl TopologyLayout {
    pub(crate) fn new(subtopologies: &[Subtopology], topics: &dyn Topics) -> Self {
        let mut layout = Self::default();
        layout.blocked_reason = layout.resolve(subtopologies, topics).err();
        layout
    }

    /// Returns an internal topic with its partition count filled in, if known.
    pub(crate) fn with_partition_count(&self, topic: &InternalTopic) -> InternalTopic {
        let count = self.partition_counts.get(&topic.name).and_then(|count| i32::try_from(*count).ok());
        InternalTopic { partitions: count.unwrap_or(topic.partitions), ..topic.clone() }
    }

    fn resolve(&mut self, subtopologies: &[Subtopology], topics: &dyn Topics) -> Result<(), Status> {
        let counts = &mut self.partition_counts;
        let sources: BTreeSet<&Name> =
            subtopologies.iter().flat_map(|subtopology| &subtopology.sources).collect();
        counts.extend(
            sources
                .iter()
                .filter_map(|name| topics.topic(name))
                .map(|topic| (topic.name, topic.partition_count)),
        );
        let absent: Vec<&str> =
            sources.iter().filter(|name| !counts.contains_key(**name)).map(|name| &***name).collect();
        if !absent.is_empty() {
            return Err(status(
                Status::MISSING_SOURCE_TOPICS,
                &format!("Source topics {} are missing.", absent.join(", ")),
            ));
        }
        resolve_repartition_counts(subtopologies, counts);
        for subtopology in subtopologies {
            subtopology
                .copartitions
                .iter()
                .try_for_each(|group| enforce_copartitioning(subtopology, group, counts))?;
        }
        self.task_counts = subtopologies
            .iter()
            .map(|subtopology| max_partition_count(subtopology, counts).unwrap_or(0))
            .collect();
        if self.task_counts.iter().sum::<usize>() > TASKS_MAX {
            return Err(incorrectly_partitioned_status(&format!(
                "The topology has more than {TASKS_MAX} tasks."
            )));
        }
        for (subtopology, task_count) in subtopologies.iter().zip(&self.task_counts) {
            for topic in &subtopology.changelogs {
                let count = counts.entry(topic.name.clone()).or_default();
                *count = (*count).max(*task_count);
            }
        }
        let internal = subtopologies
            .iter()
            .flat_map(|subtopology| subtopology.repartition_sources.iter().chain(&subtopology.changelogs));
        self.find_missing(internal.map(|topic| (&topic.name, topic)).collect(), topics)
    }

    fn find_missing(
        &mut self,
        internal: BTreeMap<&Name, &InternalTopic>,
        topics: &dyn Topics,
    ) -> Result<(), Status> {
        let mut missing = Vec::new();
        for (name, topic) in internal {
            let expected_count = self.partition_counts.get(name).copied().unwrap_or(0);
            match topics.topic(name).map(|topic| topic.partition_count) {
                None => missing.push(self.with_partition_count(topic)),
                Some(count) if count == expected_count => {}
                Some(count) => {
                    return Err(incorrectly_partitioned_status(&format!(
                        "Existing topic {name} has {count} partitions, not {expected_count}."
                    )));
                }
            }
        }
        self.missing_internal_topics = missing;
        let names: Vec<&str> = self.missing_internal_topics.iter().map(|topic| &*topic.name).collect();
        match names.is_empty() {
            true => Ok(()),
            false => Err(status(
                Status::MISSING_INTERNAL_TOPICS,
                &format!("Internal topics are missing: {}", names.join(", ")),
            )),
        }
    }
}

/// Computes the partition count of each repartition topic: the count set by the application, or else the
/// largest task count among the subtopologies that write to the topic.
fn resolve_repartition_counts(subtopologies: &[Subtopology], counts: &mut PartitionCounts) {
    let mut readers: BTreeMap<&Name, Vec<&Subtopology>> = BTreeMap::new();
    for subtopology in subtopologies {
        for topic in &subtopology.repartition_sources {
            counts.extend((topic.partitions > 0).then(|| (topic.name.clone(), topic.partitions as usize)));
            readers.entry(&topic.name).or_default().push(subtopology);
        }
    }
    // Start with the writing subtopologies that have the most tasks, and follow the data flow downstream from
    // each. This way, the partition count of each topic is set only once.
    let mut writers: Vec<(usize, &Subtopology)> = subtopologies
        .iter()
        .filter_map(|subtopology| Some((max_partition_count(subtopology, counts)?, subtopology)))
        .collect();
    writers.sort_by_key(|(count, _)| *count);
    let mut done = BTreeSet::new();
    while let Some((count, subtopology)) = writers.pop() {
        if !done.insert(&subtopology.id) {
            continue;
        }
        for sink in &subtopology.repartition_sinks {
            if !counts.contains_key(sink) {
                counts.insert(sink.clone(), count);
                writers.extend(readers.get(sink).into_iter().flatten().map(|reader| (count, *reader)));
            }
        }
    }
}

/// Gives copartitioned topics the same partition count. If some of the topics have a fixed count, that count
/// is used. Otherwise the largest count is used.
fn enforce_copartitioning(
    subtopology: &Subtopology,
    group: &Copartition,
    counts: &mut PartitionCounts,
) -> Result<(), Status> {
    let topics = copartitioned_topics(subtopology, group).unwrap_or_default();
    let count = |name: &Name| counts.get(name).copied().unwrap_or(0);
    let fixed: BTreeMap<usize, &Name> =
        topics.iter().filter(|(_, is_fixed)| *is_fixed).map(|(name, _)| (count(name), *name)).collect();
    if fixed.len() > 1 {
        let descriptions: Vec<String> =
            fixed.iter().map(|(count, name)| format!("{name} has {count}")).collect();
        return Err(incorrectly_partitioned_status(&format!(
            "Topics that are joined need the same number of partitions: {}.",
            descriptions.join(", ")
        )));
    }
    let common = fixed.into_keys().next().or(topics.iter().map(|(name, _)| count(name)).max()).unwrap_or(0);
    counts.extend(topics.into_iter().map(|(name, _)| (name.clone(), common)));
    Ok(())
}

/// Returns the topics of a copartition group, each with a flag that is true if its partition count is fixed.
/// Returns `None` if an index is out of range.
fn copartitioned_topics<'a>(
    subtopology: &'a Subtopology,
    group: &Copartition,
) -> Option<Vec<(&'a Name, bool)>> {
    let position = |index: &i16| usize::try_from(*index).ok();
    let sources = group.sources.iter().map(|index| Some((subtopology.sources.get(position(index)?)?, true)));
    let others =
        group.repartition_sources.iter().map(|index| subtopology.repartition_sources.get(position(index)?));
    sources.chain(others.map(|topic| topic.map(|topic| (&topic.name, topic.partitions > 0)))).collect()
}

fn max_partition_count(subtopology: &Subtopology, counts: &PartitionCounts) -> Option<usize> {
    subtopology.inputs().filter_map(|name| counts.get(name).copied()).max()
}

fn incorrectly_partitioned_status(reason: &str) -> Status {
    status(Status::INCORRECTLY_PARTITIONED_TOPICS, reason)
}

pub(super) fn status(code: i8, detail: &str) -> Status {
    Status { code, detail: truncate_message(detail) }
}
