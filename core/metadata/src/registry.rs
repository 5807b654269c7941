//! Whether the schema registry is on, and whether it owns `_schemas`. Pure.
//!
//! The leader of that topic may be a node without `bind.registry`, so each node that has the setting records it as a
//! feature. The registry is on while a registered broker has that feature.

use std::sync::Arc;

use chronik_core_config::layers::ConfigMap;
use chronik_wal_format::types::NodeId;

use crate::command::Command;
use crate::names::SCHEMAS;
use crate::snapshot::Snapshot;
use crate::state::{MetadataState, Topic};

/// Cluster feature: the registry has been on, so older nodes are rejected. It is never revoked.
pub(crate) const REGISTRY: &str = "registry";

/// A counter of the recoveries that may have shortened `_schemas`.
const RECOVERIES: &str = "registry.recoveries";

/// Returns the command that makes the registry read `_schemas` again, and skip the ids that it may have lost
/// (core/docs/safety.md, rule 38).
pub(crate) fn recovery_command(state: &MetadataState) -> Command {
    Command::SetFeature {
        name: RECOVERIES.to_owned(),
        level: state.feature_level(RECOVERIES).saturating_add(1),
    }
}

/// The reason why a client may not change `_schemas`.
pub const OWNED_REASON: &str =
    "The topic _schemas belongs to the schema registry while any node has bind.registry.";

pub(crate) fn node_feature(node: NodeId) -> String {
    format!("registry.node.{node}")
}

/// Returns whether a topic with these configs and this number of partitions can hold the registry.
#[must_use]
pub fn is_usable(configs: &ConfigMap, partitions: usize) -> bool {
    partitions == 1 && configs.get("cleanup.policy").is_some_and(|policy| policy == "compact")
}

/// The nodes that serve the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegistryNodes {
    has_been_on: bool,
    nodes: Arc<[NodeId]>,
    recoveries: i16,
}

impl RegistryNodes {
    pub(crate) fn of(state: &MetadataState) -> Self {
        let has_been_on = state.feature_level(REGISTRY) > 0;
        let serves = |node: &NodeId| has_been_on && state.feature_level(&node_feature(*node)) > 0;
        let nodes = state.brokers().keys().copied().filter(serves).collect();
        Self { has_been_on, nodes, recoveries: state.feature_level(RECOVERIES) }
    }

    /// Returns the number of recoveries that may have shortened `_schemas`. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn recoveries(&self) -> i16 {
        self.recoveries
    }

    /// Returns the id of the present history of `_schemas`, which is its topic id until it is recovered. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn log_id(&self, topic: uuid::Uuid) -> uuid::Uuid {
        uuid::Uuid::from_u128(topic.as_u128() ^ u128::from(self.recoveries.unsigned_abs()))
    }

    /// Returns whether the registry has ever been on. If so, nodes that do not support it are rejected.
    #[must_use]
    pub fn has_been_on(&self) -> bool {
        self.has_been_on
    }

    /// Returns whether any node serves the registry.
    #[inline]
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.nodes.is_empty()
    }

    /// Returns whether one node does.
    #[must_use]
    pub fn is_served_by(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }
}

impl MetadataState {
    /// Returns whether a topic holds the registry. An unusable one does not, so that an operator can correct it.
    pub(crate) fn is_registry_topic(&self, topic: &Topic) -> bool {
        *topic.name == *SCHEMAS
            && is_usable(&topic.configs, topic.partitions.len())
            && RegistryNodes::of(self).is_on()
    }
}

impl Snapshot {
    /// Returns whether a topic holds the registry, and is therefore closed to clients' writes.
    #[inline]
    #[must_use]
    pub fn is_registry_topic(&self, name: &str) -> bool {
        self.registry.is_on()
            && name == SCHEMAS
            && self.topic(name).is_some_and(|topic| is_usable(&topic.overrides, topic.partitions.len()))
    }
}
