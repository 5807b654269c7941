//! Computes the changes between two metadata states. When a Raft snapshot replaces the log entries between
//! the states, the shards get these changes instead.

use std::sync::Arc;

use super::{Change, MetadataState, Topic};
use crate::command::ConfigScope;

/// Returns the changes from `before` to `after` that some part of the node acts on.
#[must_use]
pub fn changes_between(before: &MetadataState, after: &MetadataState) -> Vec<Change> {
    let mut changes = Vec::new();
    if let Some(id) = after.cluster_id.as_ref().filter(|id| before.cluster_id.as_ref() != Some(*id)) {
        changes.push(Change::ClusterId(Arc::clone(id)));
    }
    for node in before.brokers.keys().filter(|node| !after.brokers.contains_key(node)) {
        changes.push(Change::BrokerUnregistered(*node));
    }
    for (node, broker) in &*after.brokers {
        if before.brokers.get(node) != Some(broker) {
            changes.push(Change::BrokerRegistered(*node));
        }
    }
    if before.metadata_replicas != after.metadata_replicas {
        changes.push(Change::MetadataReplicasPlaced);
    }
    // Deletions come first, because a re-created topic has the same name as its predecessor.
    for topic in before.topics.values().filter(|topic| after.topic_by_id(&topic.id).is_none()) {
        changes.push(Change::TopicDeleted(Arc::clone(topic)));
    }
    for topic in after.topics.values() {
        match before.topic_by_id(&topic.id) {
            None => changes.push(Change::TopicCreated(Arc::clone(topic))),
            Some(previous) => topic_changes(previous, topic, &mut changes),
        }
    }
    let has_broker_config_change = before.broker_configs != after.broker_configs;
    // Feature levels limit the effective config values.
    if has_broker_config_change
        || before.cluster_configs != after.cluster_configs
        || before.features != after.features
    {
        changes.push(Change::ConfigsChanged(ConfigScope::Cluster));
    }
    changes
}

fn topic_changes(before: &Topic, after: &Arc<Topic>, changes: &mut Vec<Change>) {
    for (partition_index, (previous, partition)) in
        (0i32..).zip(before.partitions.iter().zip(&after.partitions))
    {
        let same = previous.replicas == partition.replicas
            && previous.adding == partition.adding
            && previous.removing == partition.removing;
        if !same {
            changes.push(Change::ReplicasPlaced(Arc::clone(after), partition_index));
        }
    }
    if after.partitions.len() > before.partitions.len() {
        let first = i32::try_from(before.partitions.len()).unwrap_or(i32::MAX);
        changes.push(Change::PartitionsAdded(Arc::clone(after), first));
    }
    if before.configs != after.configs {
        changes.push(Change::ConfigsChanged(ConfigScope::Topic(after.id)));
    }
}
