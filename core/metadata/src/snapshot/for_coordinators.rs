//! Presents a snapshot's topics and group configs to the coordinators. Pure.

use std::sync::Arc;

use chronik_core_coordinator::modern::Settings;
use chronik_core_coordinator::{KnownTopic, Name, Topics};
use uuid::Uuid;

use super::{Snapshot, TopicView};

impl Topics for Snapshot {
    fn names(&self) -> Vec<&Name> {
        self.topics.iter().map(|(name, _)| name).collect()
    }

    fn settings(&self, group: &str) -> Arc<Settings> {
        self.groups.settings(group).clone()
    }

    fn may_have_lost_state(&self, transactional_id: &str, producer_id: i64) -> bool {
        self.precedes_coordinator_recovery(transactional_id, producer_id)
    }

    fn topic(&self, name: &str) -> Option<KnownTopic> {
        self.topics.get(name).map(|view| known_topic(view))
    }

    fn topic_by_id(&self, id: &Uuid) -> Option<KnownTopic> {
        Snapshot::topic_by_id(self, id).map(|view| known_topic(view))
    }
}

fn known_topic(view: &TopicView) -> KnownTopic {
    KnownTopic { name: view.name.clone(), id: view.id, partition_count: view.partitions.len() }
}
