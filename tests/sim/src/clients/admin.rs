//! Admin clients that create, expand, configure and delete topics. The metadata is checked at each node
//! start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_core_metadata::names::CONSUMER_OFFSETS;
use chronik_core_metadata::requests::{ControllerReply, ControllerRequest};
use chronik_core_metadata::snapshot::{Snapshot, TopicView};
use chronik_core_shard::message::Request;
use chronik_net_codec::StrBytes;
use chronik_net_codec::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use chronik_net_codec::messages::alter_partition_reassignments_response::AlterPartitionReassignmentsResponse;
use chronik_net_codec::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use chronik_net_codec::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use chronik_net_codec::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use chronik_net_codec::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use chronik_tests::topics::str_bytes;
use chronik_wal::types::RaftGroupId;
use rand::Rng;
use rand::seq::SliceRandom;
use uuid::Uuid;

use super::PendingRequest;
use super::churn::CHURN_TOPIC;
use crate::checks::model::TopicModel;
use crate::world::World;

/// Timeout of a metadata change request.
pub(crate) const TIMEOUT_MS: u32 = 8_000;

/// Maximum time that a CreateTopics response waits for the new partitions to elect leaders. It is slightly
/// under one second because nodes count whole milliseconds.
const LEADERS_WAIT_US: u64 = 990_000;

/// Names of the topics that clients create. `kept` is never deleted.
const TOPIC_NAMES: [&str; 5] = ["kept", "comes-and-goes", "b", "c", "retained"];

/// Maximum number of times that one of [`TOPIC_NAMES`] is replaced. Clients switch to a new topic name when a
/// request for the old name has an unknown outcome.
const NAME_REPLACEMENTS_MAX: u32 = 4;

/// An admin request.
#[derive(Clone, Debug)]
pub enum AdminRequest {
    /// Create a topic with this name.
    Create(String),
    /// Delete this topic.
    Delete(String, Uuid),
    /// Increase the topic's partition count to this number.
    CreatePartitions(String, i32),
    /// Set a new `segment.ms`.
    AlterConfigs(String, Uuid, u64),
    /// Create the `__consumer_offsets` topic.
    CreateOffsetsTopic,
    /// Reassign a partition's replicas, or cancel a reassignment. Whatever the outcome, the replicas must end
    /// up on their assigned nodes.
    Reassign,
}

impl AdminRequest {
    fn name(&self) -> &str {
        match self {
            Self::Create(name)
            | Self::Delete(name, _)
            | Self::CreatePartitions(name, _)
            | Self::AlterConfigs(name, ..) => name,
            Self::CreateOffsetsTopic => CONSUMER_OFFSETS,
            Self::Reassign => "",
        }
    }
}

/// The known state of a topic name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NameState {
    Absent,
    Present(Uuid),
}

/// The topic names in use and their known states.
#[derive(Debug, Default)]
pub struct TopicNames {
    states: BTreeMap<String, NameState>,
    /// Names with a request that is in flight or has an unknown outcome.
    unresolved_requests: BTreeMap<String, Option<AdminRequest>>,
    /// Number of times that each of [`TOPIC_NAMES`] has been replaced by another name.
    replacement_counts: BTreeMap<&'static str, u32>,
}

impl TopicNames {
    /// Returns the name currently used for one of [`TOPIC_NAMES`].
    fn current(&self, base_name: &'static str) -> String {
        match self.replacement_counts.get(base_name) {
            Some(number) => format!("{base_name}-{number}"),
            None => base_name.to_owned(),
        }
    }

    /// Replaces `name` with a new name, because the state of that topic stays unknown until the end of the
    /// run.
    fn replace(&mut self, name: &str) {
        let base_name =
            TOPIC_NAMES.into_iter().find(|base_name| *base_name != "kept" && self.current(base_name) == name);
        if let Some(number) = base_name.map(|base_name| self.replacement_counts.entry(base_name).or_insert(0))
            && *number < NAME_REPLACEMENTS_MAX
        {
            *number += 1;
        }
    }

    /// Returns every name that a client has used in a request.
    fn all(&self) -> BTreeSet<String> {
        self.states.keys().chain(self.unresolved_requests.keys()).cloned().collect()
    }
}

impl World {
    /// Requests a random metadata change, unless one is pending for the chosen topic name.
    pub(crate) fn admin_step(&mut self) {
        let snapshot = self.random_snapshot();
        if snapshot.is_some_and(|snapshot| snapshot.topic(CONSUMER_OFFSETS).is_none()) {
            let request = ControllerRequest::AutoCreate(vec![CONSUMER_OFFSETS.to_owned()]);
            return self.send_admin(CONSUMER_OFFSETS, AdminRequest::CreateOffsetsTopic, request);
        }
        if self.plan.has_reassignments && self.rng.random_bool(0.3) {
            return self.reassign_replicas();
        }
        let base_name = TOPIC_NAMES[self.rng.random_range(0..TOPIC_NAMES.len())];
        let name = self.clients.topic_names.current(base_name);
        let known = self.clients.topic_names.states.get(&name).copied().unwrap_or(NameState::Absent);
        let NameState::Present(id) = known else { return self.create_topic(base_name, &name) };
        match self.rng.random_range(0..10) {
            0..5 if self.plan.has_topic_recreation && base_name != "kept" && base_name != "retained" => {
                self.delete_topic(&name, id)
            }
            5 => self.create_partitions(&name, id),
            6..8 => self.alter_configs(&name, id),
            _ => {}
        }
    }

    /// Reassigns the replicas of a random partition, or cancels its reassignment.
    fn reassign_replicas(&mut self) {
        let Some(snapshot) = self.random_snapshot() else { return };
        let is_known_topic = |topic: &&Arc<TopicView>| {
            [CONSUMER_OFFSETS, CHURN_TOPIC].contains(&&*topic.name)
                || self.model.topics.contains_key(&topic.id)
        };
        let topics: Vec<_> = snapshot.topics.values().filter(is_known_topic).collect();
        if topics.is_empty() {
            return;
        }
        let topic = topics[self.rng.random_range(0..topics.len())];
        let partition_index = self.rng.random_range(0..topic.partitions.len());
        let mut nodes: Vec<i32> = snapshot.brokers.keys().map(|node| node.0).collect();
        nodes.shuffle(&mut self.rng);
        let reduces_replicas = self.rng.random_bool(0.2) && self.try_allow_replica_reduction();
        nodes.truncate(self.plan.replication_factor() - usize::from(reduces_replicas));
        let target_nodes = (!self.rng.random_bool(0.15)).then_some(nodes);
        let Some(target) = self.random_metadata_target() else { return };
        let replicas = target_nodes.map(|nodes| nodes.into_iter().map(Into::into).collect());
        let partition = ReassignablePartition::default()
            .with_partition_index(partition_index as i32)
            .with_replicas(replicas);
        let row = ReassignableTopic::default()
            .with_name(str_bytes(&topic.name).into())
            .with_partitions(vec![partition]);
        let request = AlterPartitionReassignmentsRequest::default()
            .with_timeout_ms(TIMEOUT_MS as i32)
            .with_allow_replication_factor_change(true)
            .with_topics(vec![row]);
        self.count("move");
        let operation = PendingRequest::Admin(AdminRequest::Reassign);
        let request = Request::Controller {
            request: Box::new(ControllerRequest::Reassign(request)),
            timeout_ms: TIMEOUT_MS,
        };
        self.send_request(target, Vec::new(), 2, operation, u64::from(TIMEOUT_MS), request);
    }

    /// Checks the response to a reassignment.
    fn check_reassignment(&mut self, reply: &AlterPartitionReassignmentsResponse) -> Result<(), String> {
        let row = reply.responses.first().and_then(|topic| topic.partitions.first());
        let code = if reply.error_code == 0 { row.map_or(0, |row| row.error_code) } else { reply.error_code };
        match code {
            0 => self.count("moved"),
            // NOT_CONTROLLER, REQUEST_TIMED_OUT.
            41 | 7 => self.count("change not decided"),
            // UNKNOWN_TOPIC_OR_PARTITION: the topic was deleted. NO_REASSIGNMENT_IN_PROGRESS: the
            // reassignment has already completed.
            3 | 85 => self.count("move refused"),
            code => return Err(format!("a reassignment was rejected: {code}, {reply:?}")),
        }
        Ok(())
    }

    fn send_admin(&mut self, name: &str, operation: AdminRequest, request: ControllerRequest) {
        if self.clients.topic_names.unresolved_requests.contains_key(name) {
            return;
        }
        let Some(target) = self.random_metadata_target() else { return };
        self.count("admin");
        self.clients.topic_names.unresolved_requests.insert(name.to_owned(), Some(operation.clone()));
        let request = Request::Controller { request: Box::new(request), timeout_ms: TIMEOUT_MS };
        self.send_request(
            target,
            Vec::new(),
            2,
            PendingRequest::Admin(operation),
            u64::from(TIMEOUT_MS),
            request,
        );
    }

    fn create_topic(&mut self, base_name: &str, name: &str) {
        if self.clients.topic_names.unresolved_requests.contains_key(name) {
            return;
        }
        // Segments must stay open long enough for large batches to be written to them directly.
        let segment_ms_max = if self.plan.direct_writes { 60_000 } else { 3_000 };
        let mut configs = vec![("segment.ms", self.rng.random_range(100..segment_ms_max).to_string())];
        let is_compacted = self.plan.has_compaction && base_name == "c";
        if is_compacted {
            let retention_ms = self.rng.random_range(0..1_500).to_string();
            configs.push(("cleanup.policy", "compact".to_owned()));
            configs.push(("min.cleanable.dirty.ratio", "0.1".to_owned()));
            configs.push(("delete.retention.ms", retention_ms));
        }
        let retention = self.model.retention.entry(name.to_owned()).or_default();
        match (base_name, self.rng.random_range(0..3)) {
            _ if is_compacted || !self.plan.has_retention => {}
            ("retained", _) | (_, 0) => {
                retention.bytes = retention.bytes.min(12_000);
                configs.push(("retention.bytes", "12000".to_owned()));
            }
            ("b", _) => {
                retention.ms = retention.ms.min(2_500);
                configs.push(("retention.ms", "2500".to_owned()));
            }
            _ => {}
        }
        if !is_compacted {
            configs.extend(self.tiering_configs().into_iter().map(|(name, value)| (name, value.to_owned())));
        }
        if base_name == "b" {
            // Throttle this topic so that its replicas catch up slowly.
            configs.push(("leader.replication.throttled.replicas", "*".to_owned()));
            configs.push(("follower.replication.throttled.replicas", "*".to_owned()));
        }
        let pairs = configs.into_iter().map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(StrBytes::from_static_str(name))
                .with_value(Some(StrBytes::from_string(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(str_bytes(name).into())
            .with_num_partitions(self.rng.random_range(1..4))
            .with_replication_factor(self.plan.replication_factor() as i16)
            .with_configs(pairs.collect());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]);
        self.send_admin(
            name,
            AdminRequest::Create(name.to_owned()),
            ControllerRequest::CreateTopics(request),
        );
    }

    fn delete_topic(&mut self, name: &str, id: Uuid) {
        if self.clients.topic_names.unresolved_requests.contains_key(name) {
            return;
        }
        if let Some(topic) = self.model.topics.get_mut(&id) {
            topic.delete_requested = true;
        }
        let topic = DeleteTopicState::default().with_name(Some(str_bytes(name).into()));
        let request = DeleteTopicsRequest::default().with_topics(vec![topic]);
        self.send_admin(
            name,
            AdminRequest::Delete(name.to_owned(), id),
            ControllerRequest::DeleteTopics(request, 6),
        );
    }

    fn create_partitions(&mut self, name: &str, id: Uuid) {
        let Some(topic) = self.model.topics.get(&id) else { return };
        let count = topic.partitions.len() as i32 + 1;
        if count > 5 || !self.try_allow_new_partition() {
            return;
        }
        let topic = CreatePartitionsTopic::default()
            .with_name(str_bytes(name).into())
            .with_count(count)
            .with_assignments(None);
        let request = CreatePartitionsRequest::default().with_topics(vec![topic]);
        self.send_admin(
            name,
            AdminRequest::CreatePartitions(name.to_owned(), count),
            ControllerRequest::CreatePartitions(request),
        );
    }

    fn alter_configs(&mut self, name: &str, id: Uuid) {
        if self.clients.topic_names.unresolved_requests.contains_key(name) {
            return;
        }
        let value = self.rng.random_range(100..3_000);
        if let Some(topic) = self.model.topics.get_mut(&id) {
            topic.segment_ms.1.push(value);
        }
        let config = AlterableConfig::default()
            .with_name(StrBytes::from_static_str("segment.ms"))
            .with_config_operation(0)
            .with_value(Some(StrBytes::from_string(value.to_string())));
        let mut configs = vec![config];
        if self.plan.has_tiered_storage && (name.starts_with("comes") || name.starts_with("b")) {
            // Disabling tiered storage deletes records, so the model must allow any log start.
            self.model.retention.entry(name.to_owned()).or_default().bytes = 0;
            let enable = if self.rng.random() { "true" } else { "false" };
            let set = |(name, value)| {
                AlterableConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
            };
            configs.extend(
                [("remote.storage.enable", enable), ("remote.log.delete.on.disable", "true")].map(set),
            );
        }
        let resource = AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(str_bytes(name))
            .with_configs(configs);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let operation = AdminRequest::AlterConfigs(name.to_owned(), id, value);
        self.send_admin(name, operation, ControllerRequest::IncrementalAlterConfigs(request));
    }

    /// Handles a change with an unknown outcome. The topic name is not used again until the next metadata
    /// check reveals its state.
    pub(crate) fn on_admin_outcome_unknown(&mut self, operation: &AdminRequest) {
        match operation {
            AdminRequest::Reassign => {}
            AdminRequest::CreateOffsetsTopic => {
                self.clients.topic_names.unresolved_requests.remove(CONSUMER_OFFSETS);
            }
            operation if self.plan.has_reassignments => self.clients.topic_names.replace(operation.name()),
            _ => {}
        }
    }

    /// Checks the response to a metadata change.
    pub(crate) fn check_admin_response(
        &mut self,
        node: usize,
        requested_us: u64,
        operation: &AdminRequest,
        reply: &ControllerReply,
    ) -> Result<(), String> {
        let (name, code) = match (operation, reply) {
            (AdminRequest::CreateOffsetsTopic, reply) => {
                self.clients.topic_names.unresolved_requests.remove(CONSUMER_OFFSETS);
                return match reply {
                    ControllerReply::AutoCreate(failed) if !failed.is_empty() && self.plan.nodes == 1 => {
                        Err(format!("{failed:?}"))
                    }
                    _ => Ok(()),
                };
            }
            // The request had no effect.
            (operation, ControllerReply::NotController) => {
                self.count("not controller");
                self.clients.topic_names.unresolved_requests.remove(operation.name());
                return Ok(());
            }
            // The request failed or timed out. After a timeout it may still have taken effect.
            (_, ControllerReply::Refused(..)) => {
                self.count("change not decided");
                self.on_admin_outcome_unknown(operation);
                return Ok(());
            }
            (AdminRequest::Reassign, ControllerReply::Reassign(reply)) => {
                return self.check_reassignment(reply);
            }
            (AdminRequest::Create(name), ControllerReply::CreateTopics(reply)) => {
                (name, reply.topics[0].error_code)
            }
            (AdminRequest::Delete(name, _), ControllerReply::DeleteTopics(reply)) => {
                (name, reply.responses[0].error_code)
            }
            (AdminRequest::CreatePartitions(name, _), ControllerReply::CreatePartitions(reply)) => {
                (name, reply.results[0].error_code)
            }
            (AdminRequest::AlterConfigs(name, ..), ControllerReply::IncrementalAlterConfigs(reply)) => {
                (name, reply.responses[0].error_code)
            }
            (operation, reply) => return Err(format!("unexpected response to {operation:?}: {reply:?}")),
        };
        match code {
            0 => {}
            // NOT_CONTROLLER, REQUEST_TIMED_OUT: the change may have taken effect.
            41 | 7 => {
                self.count("change not decided");
                self.on_admin_outcome_unknown(operation);
                return Ok(());
            }
            // INVALID_REPLICATION_FACTOR: too few brokers are up.
            38 if self.plan.nodes > 1 => {
                self.count("too few brokers");
                self.clients.topic_names.unresolved_requests.remove(name);
                return Ok(());
            }
            // INVALID_CONFIG: compaction and tiered storage cannot be used until the controller has enabled
            // their features.
            40 if self.plan.has_compaction || self.plan.has_tiered_storage => {
                self.count("not compacted yet");
                self.clients.topic_names.unresolved_requests.remove(name);
                return Ok(());
            }
            code => return Err(format!("{operation:?} was rejected with error code {code}")),
        }
        self.count("changed");
        self.clients.topic_names.unresolved_requests.remove(name);
        // The change must be visible on the node that responded.
        let Some(snapshot) = self.nodes[node].snapshot.clone() else { return Ok(()) };
        let view = snapshot.topic(name).cloned();
        match operation {
            AdminRequest::Create(name) => {
                let Some(view) = view else {
                    return Err(format!("{name} was created but is missing on node {node}, which responded"));
                };
                // Require leaders only on a single node, and only if the response came before
                // `LEADERS_WAIT_US`. In a cluster, a node other than the active controller may learn of the
                // leaders later. A later response means that the wait timed out, which happens when a full
                // disk keeps a leader from writing its first entry.
                let expects_leaders = self.plan.nodes == 1 && self.now_us() < requested_us + LEADERS_WAIT_US;
                if expects_leaders && view.partitions.iter().any(|partition| partition.leader.is_none()) {
                    return Err(format!(
                        "the creation of {name} was acknowledged before its partitions had leaders"
                    ));
                }
                self.check_and_record_topic(&view)
            }
            AdminRequest::Delete(name, id) => {
                if view.is_some_and(|view| view.id == *id) {
                    return Err(format!("{name} was deleted but is still on node {node}, which responded"));
                }
                self.on_topic_deleted(name, *id);
                Ok(())
            }
            AdminRequest::CreatePartitions(name, count) => match view {
                Some(view) if view.partitions.len() as i32 == *count => self.check_and_record_topic(&view),
                view => Err(format!("{name} should have {count} partitions: {view:?}")),
            },
            AdminRequest::AlterConfigs(_, id, value) => {
                if let Some(topic) = self.model.topics.get_mut(id) {
                    topic.segment_ms = (Some(*value), Vec::new());
                }
                Ok(())
            }
            AdminRequest::CreateOffsetsTopic | AdminRequest::Reassign => Ok(()),
        }
    }

    fn on_topic_deleted(&mut self, name: &str, id: Uuid) {
        self.clients.topic_names.states.insert(name.to_owned(), NameState::Absent);
        if let Some(topic) = self.model.topics.get_mut(&id) {
            topic.deleted = true;
        }
        let partition_states =
            self.clients.producers.iter_mut().flat_map(|producer| producer.partitions.iter_mut());
        partition_states
            .filter(|(topic_partition, _)| topic_partition.0 == id)
            .for_each(|(_, partition_state)| partition_state.is_abandoned = true);
    }

    fn check_and_record_topic(&mut self, view: &TopicView) -> Result<(), String> {
        let id = view.id;
        let name = view.name.to_string();
        let topic = self.model.topics.entry(id).or_insert_with(|| TopicModel {
            name: name.clone(),
            partitions: BTreeMap::new(),
            delete_requested: false,
            deleted: false,
            segment_ms: (None, Vec::new()),
        });
        if topic.deleted {
            return Err(format!("{name} with id {id} was deleted but has reappeared"));
        }
        if view.partitions.len() < topic.partitions.len() {
            return Err(format!("{name} has lost partitions: it had {} before", topic.partitions.len()));
        }
        self.clients.topic_names.states.insert(name, NameState::Present(id));
        for (number, partition) in view.partitions.iter().enumerate() {
            self.model.check_and_record_partition((id, number as i32), partition.group)?;
        }
        Ok(())
    }

    /// Checks that a node that has just started has the committed metadata.
    pub(crate) fn check_started_node(&mut self, node: usize) -> Result<(), String> {
        match self.nodes[node].snapshot.clone() {
            // In a cluster, a node's metadata may lag behind.
            Some(snapshot) if self.plan.nodes == 1 => self.check_metadata(&snapshot),
            _ => Ok(()),
        }
    }

    /// Returns the metadata snapshot of the active controller.
    pub(crate) fn controller_snapshot(&self) -> Option<Arc<Snapshot>> {
        if self.plan.nodes == 1 {
            return self.nodes[0].snapshot.clone();
        }
        let leader = self.observer.leader(RaftGroupId::METADATA)?;
        self.nodes[leader.node].snapshot.clone()
    }

    /// Checks every topic name against its known state, and resolves the states that were unknown.
    pub(crate) fn check_metadata(&mut self, snapshot: &Snapshot) -> Result<(), String> {
        for name in self.clients.topic_names.all() {
            let name = &*name;
            let view = snapshot.topic(name).cloned();
            let unresolved_request = self.clients.topic_names.unresolved_requests.remove(name).flatten();
            let known = self.clients.topic_names.states.get(name).copied().unwrap_or(NameState::Absent);
            match (known, &view, &unresolved_request) {
                (NameState::Absent, None, _) => {}
                (NameState::Absent, Some(view), Some(AdminRequest::Create(_))) => {
                    self.check_and_record_topic(view)?
                }
                (NameState::Present(id), None, Some(AdminRequest::Delete(..))) => {
                    self.on_topic_deleted(name, id)
                }
                (NameState::Present(id), Some(view), _) if view.id == id => {
                    let before = self.model.topics.get(&id).map_or(0, |topic| topic.partitions.len());
                    let may_grow = matches!(unresolved_request, Some(AdminRequest::CreatePartitions(..)));
                    if view.partitions.len() != before && !may_grow {
                        return Err(format!("{name} had {before} partitions, now {}", view.partitions.len()));
                    }
                    self.check_config(view)?;
                    self.check_and_record_topic(view)?;
                }
                (known, view, unresolved_request) => {
                    return Err(format!(
                        "{name} was {known:?} and the unresolved request is {unresolved_request:?}, but the metadata has \
                         {view:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_config(&mut self, view: &TopicView) -> Result<(), String> {
        let Some(topic) = self.model.topics.get_mut(&view.id) else { return Ok(()) };
        let reported = view.config.segment_ms;
        let (acknowledged, requested_values) = &mut topic.segment_ms;
        if acknowledged.is_some_and(|value| value != reported) && !requested_values.contains(&reported) {
            return Err(format!(
                "{}: segment.ms was set to {acknowledged:?}, now it is {reported}",
                topic.name
            ));
        }
        if acknowledged.is_some() || requested_values.contains(&reported) {
            *acknowledged = Some(reported);
            requested_values.clear();
        }
        Ok(())
    }
}
