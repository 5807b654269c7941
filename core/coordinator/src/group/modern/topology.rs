//! Resolves a Kafka Streams topology against the existing topics: the task count of each subtopology, the
//! partition count of each internal topic, and any reason why the topology cannot run. Pure.

use std::collections::{BTreeMap, BTreeSet};

use chronik_net_codec::modern::{Copartition, InternalTopic, Status, Subtopology, Topology};
use chronik_net_codec::{ErrorCode, Fault, truncate_message};

use crate::{Name, Topics};

/// Size limits for a topology. They exist because a topology must be resolved and assigned within one shard
/// step.
const SUBTOPOLOGIES_MAX: usize = 1_000;
const TOPICS_MAX: usize = 10_000;
const TASKS_MAX: usize = 100_000;

type Counts = BTreeMap<Name, usize>;

/// A topology resolved against the existing topics.
#[derive(Default)]
pub(super) struct Layout {
    /// Number of tasks of each subtopology, in subtopology order.
    pub task_counts: Vec<usize>,
    /// The reason why the topology cannot run, if any.
    pub blocked_reason: Option<Status>,
    /// The internal topics that need to be created.
    pub missing: Vec<InternalTopic>,
    partition_counts: Counts,
}

/// Rejects a topology that can never run. The subtopologies must be sorted by id.
pub(super) fn check(topology: &Topology) -> Result<(), Fault> {
    let invalid = |reason: String| Err(Fault::new(ErrorCode::StreamsInvalidTopology, reason));
    let parts = &topology.subtopologies;
    if parts.len() > SUBTOPOLOGIES_MAX || topology.topics().count() > TOPICS_MAX {
        return invalid(format!(
            "A topology may have at most {SUBTOPOLOGIES_MAX} subtopologies and {TOPICS_MAX} topics."
        ));
    }
    if let Some(pair) = parts.windows(2).find(|pair| pair[0].id == pair[1].id) {
        return invalid(format!("Two subtopologies have the id {}.", pair[0].id));
    }
    for part in parts {
        if let Some(topic) = part.changelogs.iter().find(|topic| topic.partitions != 0) {
            return invalid(format!("Changelog topic {} must not specify a partition count.", topic.name));
        }
        if BTreeSet::from_iter(part.inputs()).len() < part.inputs().count() {
            return invalid(format!("Subtopology {} lists a source topic twice.", part.id));
        }
        if part.inputs().next().is_none()
            || part.copartitions.iter().any(|group| copartitioned_topics(part, group).is_none())
        {
            return invalid(format!(
                "Subtopology {} has no source topic, or a copartition group refers to a topic that is not \
                 one of its sources.",
                part.id
            ));
        }
    }
    let mut counts = parts.iter().flat_map(|part| &part.sources).map(|name| (name.clone(), 1)).collect();
    count_repartitions(parts, &mut counts);
    match parts.iter().flat_map(Subtopology::inputs).find(|name| !counts.contains_key(*name)) {
        Some(name) => invalid(format!("No source topic leads to repartition topic {name}.")),
        None => Ok(()),
    }
}

impl Layout {
    pub(crate) fn new(parts: &[Subtopology], topics: &dyn Topics) -> Self {
        let mut layout = Self::default();
        layout.blocked_reason = layout.fill(parts, topics).err();
        layout
    }

    /// Returns an internal topic with its partition count filled in, if known.
    pub(crate) fn with_partition_count(&self, topic: &InternalTopic) -> InternalTopic {
        let count = self.partition_counts.get(&topic.name).and_then(|count| i32::try_from(*count).ok());
        InternalTopic { partitions: count.unwrap_or(topic.partitions), ..topic.clone() }
    }

    fn fill(&mut self, parts: &[Subtopology], topics: &dyn Topics) -> Result<(), Status> {
        let counts = &mut self.partition_counts;
        let sources: BTreeSet<&Name> = parts.iter().flat_map(|part| &part.sources).collect();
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
        count_repartitions(parts, counts);
        for part in parts {
            part.copartitions.iter().try_for_each(|group| copartition(part, group, counts))?;
        }
        self.task_counts = parts.iter().map(|part| max_partition_count(part, counts).unwrap_or(0)).collect();
        if self.task_counts.iter().sum::<usize>() > TASKS_MAX {
            return Err(mismatch(&format!("The topology has more than {TASKS_MAX} tasks.")));
        }
        for (part, task_count) in parts.iter().zip(&self.task_counts) {
            for topic in &part.changelogs {
                let count = counts.entry(topic.name.clone()).or_default();
                *count = (*count).max(*task_count);
            }
        }
        let internal = parts.iter().flat_map(|part| part.repartition_sources.iter().chain(&part.changelogs));
        self.find_missing(internal.map(|topic| (&topic.name, topic)).collect(), topics)
    }

    fn find_missing(
        &mut self,
        internal: BTreeMap<&Name, &InternalTopic>,
        topics: &dyn Topics,
    ) -> Result<(), Status> {
        let mut missing = Vec::new();
        for (name, topic) in internal {
            let wanted = self.partition_counts.get(name).copied().unwrap_or(0);
            match topics.topic(name).map(|topic| topic.partition_count) {
                None => missing.push(self.with_partition_count(topic)),
                Some(count) if count == wanted => {}
                Some(count) => {
                    return Err(mismatch(&format!(
                        "Existing topic {name} has {count} partitions, not {wanted}."
                    )));
                }
            }
        }
        self.missing = missing;
        let names: Vec<&str> = self.missing.iter().map(|topic| &*topic.name).collect();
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
fn count_repartitions(parts: &[Subtopology], counts: &mut Counts) {
    let mut readers: BTreeMap<&Name, Vec<&Subtopology>> = BTreeMap::new();
    for part in parts {
        for topic in &part.repartition_sources {
            counts.extend((topic.partitions > 0).then(|| (topic.name.clone(), topic.partitions as usize)));
            readers.entry(&topic.name).or_default().push(part);
        }
    }
    // Start with the writing subtopologies that have the most tasks, and follow the data flow downstream from
    // each. This way, the partition count of each topic is set only once.
    let mut writers: Vec<(usize, &Subtopology)> =
        parts.iter().filter_map(|part| Some((max_partition_count(part, counts)?, part))).collect();
    writers.sort_by_key(|(count, _)| *count);
    let mut done = BTreeSet::new();
    while let Some((count, part)) = writers.pop() {
        if !done.insert(&part.id) {
            continue;
        }
        for sink in &part.repartition_sinks {
            if !counts.contains_key(sink) {
                counts.insert(sink.clone(), count);
                writers.extend(readers.get(sink).into_iter().flatten().map(|reader| (count, *reader)));
            }
        }
    }
}

/// Gives copartitioned topics the same partition count. If some of the topics have a fixed count, that count
/// is used. Otherwise the largest count is used.
fn copartition(part: &Subtopology, group: &Copartition, counts: &mut Counts) -> Result<(), Status> {
    let topics = copartitioned_topics(part, group).unwrap_or_default();
    let count = |name: &Name| counts.get(name).copied().unwrap_or(0);
    let fixed: BTreeMap<usize, &Name> =
        topics.iter().filter(|(_, is_fixed)| *is_fixed).map(|(name, _)| (count(name), *name)).collect();
    if fixed.len() > 1 {
        let each: Vec<String> = fixed.iter().map(|(count, name)| format!("{name} has {count}")).collect();
        return Err(mismatch(&format!(
            "Topics that are joined need the same number of partitions: {}.",
            each.join(", ")
        )));
    }
    let common = fixed.into_keys().next().or(topics.iter().map(|(name, _)| count(name)).max()).unwrap_or(0);
    counts.extend(topics.into_iter().map(|(name, _)| (name.clone(), common)));
    Ok(())
}

/// Returns the topics of a copartition group, each with a flag that is true if its partition count is fixed.
/// Returns `None` if an index is out of range.
fn copartitioned_topics<'a>(part: &'a Subtopology, group: &Copartition) -> Option<Vec<(&'a Name, bool)>> {
    let position = |index: &i16| usize::try_from(*index).ok();
    let sources = group.sources.iter().map(|index| Some((part.sources.get(position(index)?)?, true)));
    let others = group.repartition_sources.iter().map(|index| part.repartition_sources.get(position(index)?));
    sources.chain(others.map(|topic| topic.map(|topic| (&topic.name, topic.partitions > 0)))).collect()
}

fn max_partition_count(part: &Subtopology, counts: &Counts) -> Option<usize> {
    part.inputs().filter_map(|name| counts.get(name).copied()).max()
}

fn mismatch(reason: &str) -> Status {
    status(Status::INCORRECTLY_PARTITIONED_TOPICS, reason)
}

pub(super) fn status(code: i8, detail: &str) -> Status {
    Status { code, detail: truncate_message(detail) }
}
