//! Merges the reports of all nodes about mirror topics, for the `mirror` commands and the console. Pure.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_metadata::mirror::{Phase, SourceSettings};

use super::status::{NodeStatus, PartitionStatus, SourceStatus, TopicStatus};

/// The mirrors of the whole cluster.
#[derive(Debug, Default)]
pub struct View {
    /// The sources in the node file of each node that has responded.
    pub nodes: BTreeMap<i32, BTreeMap<String, SourceStatus>>,
    /// The nodes that could not reload their node file, each with the reason.
    pub(crate) reload_errors: BTreeMap<i32, String>,
    /// The states in which the nodes see the topics. They differ briefly after a change.
    pub(crate) phases: BTreeSet<(String, Phase)>,
    /// The settings of each source, by name.
    pub links: BTreeMap<String, SourceSettings>,
    /// The topics as the node with the newest metadata sees them, with the partitions of all nodes.
    pub topics: BTreeMap<String, TopicStatus>,
}

impl View {
    /// Combines the reports of the nodes, which are keyed by node id.
    pub fn merge(statuses: BTreeMap<i32, NodeStatus>) -> Self {
        let newest = statuses.values().max_by_key(|status| status.index).cloned().unwrap_or_default();
        let mut view = Self { links: newest.links, topics: newest.topics, ..Self::default() };
        view.topics.values_mut().for_each(|topic| topic.partitions.clear());
        for (node, status) in statuses {
            view.nodes.insert(node, status.sources);
            view.reload_errors.extend(status.reload_error.map(|error| (node, error)));
            for (name, reported) in status.topics {
                if let Some(topic) = view.topics.get_mut(&name).filter(|topic| topic.id == reported.id) {
                    topic.partitions.extend(reported.partitions);
                    view.phases.insert((name, reported.mirror.phase));
                }
            }
        }
        // A replaced leader may not know it yet. Of two reports, the one with the higher end is newer.
        let age = |one: &PartitionStatus| one.source.map_or(u64::MAX, |source| source.age_ms);
        for topic in view.topics.values_mut() {
            topic.partitions.sort_by_key(|one| (one.partition, std::cmp::Reverse(one.end), age(one)));
            topic.partitions.dedup_by_key(|one| one.partition);
        }
        view
    }

    /// Returns what each node reports about a source.
    pub fn reports<'a>(&'a self, source: &'a str) -> impl Iterator<Item = (i32, &'a SourceStatus)> {
        self.nodes.iter().filter_map(move |(node, sources)| Some((*node, sources.get(source)?)))
    }
}
