//! Membership changes: partition replicas (AlterPartitionReassignments), members of the metadata quorum
//! (AddRaftVoter, RemoveRaftVoter) and brokers (UnregisterBroker).
//!
//! A reassignment only records a target in the metadata log. The partition's leader moves its Raft group to
//! that target one change at a time and reports completion (core/docs/safety.md, rule 9). A broker that
//! already has a replica keeps its peer id, and a new replica gets an unused one (rule 8).

use std::collections::BTreeSet;

use chronik_net_codec::tags;
use chronik_wal_format::types::{NodeId, PeerId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
    UnregisterBrokerRequest, UnregisterBrokerResponse,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::members::internal_replication_factor;
use super::recovery::{is_overruled, survivor_count};
use super::{AdminResponse, Controller, EntryError, Plan, PlanContext, REQUEST_PARTITIONS_MAX};
use crate::balancer::{self, PartitionKey};
use crate::command::{Command, MetadataReplica, Replica};
use crate::snapshot::Snapshot;
use crate::state::{MetadataState, Partition};

impl Controller {
    /// Plans AlterPartitionReassignments, versions 0 and 1.
    pub fn plan_reassignments(
        &mut self,
        request: &AlterPartitionReassignmentsRequest,
        context: &PlanContext<'_>,
    ) -> Plan<AlterPartitionReassignmentsResponse> {
        let mut response = AlterPartitionReassignmentsResponse::default()
            .with_allow_replication_factor_change(request.allow_replication_factor_change)
            .with_error_message(None);
        let requested: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
        if requested > REQUEST_PARTITIONS_MAX {
            let message = format!(
                "The request has {requested} partitions; at most {REQUEST_PARTITIONS_MAX} can be reassigned per \
                 request."
            );
            response.error_code = ResponseError::InvalidRequest.code();
            response.error_message = Some(StrBytes::from_string(message));
            return self.finish(Vec::new(), response, Vec::new());
        }
        let mut state = self.speculative.clone();
        let mut commands = Vec::from_iter(drain_mark_command(request, &state));
        let mut balancer_marks = balancer::marks(&state);
        for topic in &request.topics {
            let mut rows = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let planned =
                    plan_partition(topic, partition, request.allow_replication_factor_change, &state);
                let error = match planned {
                    Ok(command) => {
                        // The reassignment now belongs to the operator.
                        let key = state
                            .topic(&topic.name)
                            .map(|topic| PartitionKey(topic.id, partition.partition_index));
                        commands.extend(
                            key.and_then(|key| Some(balancer_marks.remove(&key)?.command(key, false))),
                        );
                        let is_cancelled = partition.replicas.is_none();
                        let marks = command.as_ref().map(|assigned| {
                            drain_mark_commands(&state, context.snapshot, assigned, is_cancelled)
                        });
                        for command in command.into_iter().chain(marks.into_iter().flatten()) {
                            let applied = state.apply(&command);
                            assert!(applied.is_ok(), "planned a conflicting replica assignment: {applied:?}");
                            commands.push(command);
                        }
                        None
                    }
                    Err(error) => Some(error),
                };
                rows.push(row(partition.partition_index, error));
            }
            let topic =
                ReassignableTopicResponse::default().with_name(topic.name.clone()).with_partitions(rows);
            response.responses.push(topic);
        }
        self.finish_request(commands, response, Vec::new(), context.request)
    }

    /// Plans AddRaftVoter, version 0. A broker joins the metadata quorum when it registers, so the response
    /// only says whether it is a voter or an observer, or how it can join.
    pub fn plan_voter_addition(
        &mut self,
        request: &AddRaftVoterRequest,
        context: &PlanContext<'_>,
    ) -> Plan<AddRaftVoterResponse> {
        let (node, directory) = (NodeId(request.voter_id), request.voter_directory_id);
        let mut response = AddRaftVoterResponse::default().with_error_message(None);
        let checked = self.check_cluster_id(request.cluster_id.as_ref());
        if let Err(error) = checked.and_then(|()| self.check_voter(node, directory, context)) {
            response.error_code = error.code.code();
            response.error_message = Some(StrBytes::from_string(error.message));
        }
        self.finish(Vec::new(), response, Vec::new())
    }

    /// Plans RemoveRaftVoter, version 0. Unlike in Kafka, the broker must be drained first. A removed
    /// broker stops receiving the metadata log, so it would miss changes to its replicas.
    pub fn plan_voter_removal(
        &mut self,
        request: &RemoveRaftVoterRequest,
        context: &PlanContext<'_>,
    ) -> Plan<RemoveRaftVoterResponse> {
        let (node, directory) = (NodeId(request.voter_id), request.voter_directory_id);
        let mut response = RemoveRaftVoterResponse::default().with_error_message(None);
        let checked = self.check_cluster_id(request.cluster_id.as_ref());
        match checked.and_then(|()| self.check_voter_removal(node, directory, context)) {
            Ok(replicas) => {
                let commands = match replicas == self.speculative.metadata_replicas().target() {
                    true => Vec::new(),
                    false => vec![Command::PlaceMetadataReplicas { replicas }],
                };
                self.finish_request(commands, response, Vec::new(), context.request)
            }
            Err(error) => {
                response.error_code = error.code.code();
                response.error_message = Some(StrBytes::from_string(error.message));
                self.finish(Vec::new(), response, Vec::new())
            }
        }
    }

    fn check_cluster_id(&self, given: Option<&StrBytes>) -> Result<(), EntryError> {
        let own_cluster_id = self.speculative.cluster_id().map_or("", |id| &**id);
        match given.filter(|given| given.as_str() != own_cluster_id) {
            None => Ok(()),
            Some(given) => {
                let message =
                    format!("The given id \"{given}\" doesn't match the cluster id \"{own_cluster_id}\"");
                Err(EntryError::new(ResponseError::InconsistentClusterId, message))
            }
        }
    }

    /// Returns why a node cannot be added as a voter, unless an older controller has completed this request.
    fn check_voter(
        &self,
        node: NodeId,
        requested_directory: Uuid,
        context: &PlanContext<'_>,
    ) -> Result<(), EntryError> {
        if self.is_retry(context) {
            return Ok(());
        }
        let Some(broker) = self.speculative.brokers().get(&node) else {
            let message = format!(
                "Node {node} has not registered: start it with the nodes of this cluster as its peers, and \
                 it joins automatically."
            );
            return Err(EntryError::new(ResponseError::InvalidRequest, message));
        };
        let members = self.speculative.metadata_replicas();
        let voters = BTreeSet::from_iter(context.snapshot.voters());
        let is_observer = |node| context.snapshot.brokers.contains_key(&node) && !voters.contains(&node);
        if members.of_node(node).is_some() && is_observer(node) {
            let message = format!(
                "Node {node} is an observer. The active controller chooses three or five voters by itself."
            );
            return Err(EntryError::new(ResponseError::InvalidRequest, message));
        }
        if members.of_node(node).is_some() {
            let voters = members.target().into_iter().filter(|member| !is_observer(member.node));
            let voters = voter_keys(&Vec::from_iter(voters));
            let message = format!(
                "The voter id for {} is already part of the set of voters {voters}.",
                voter_key(node, &requested_directory)
            );
            return Err(EntryError::new(ResponseError::DuplicateVoter, message));
        }
        if !requested_directory.is_nil() && requested_directory != broker.directory {
            let message =
                format!("Node {node} has registered a different data directory than the one given.");
            return Err(EntryError::new(ResponseError::InvalidVoterKey, message));
        }
        // Its replica of the metadata log keeps the peer id that was removed, and would ignore all messages to a new one.
        let message = format!(
            "Node {node} was removed from the metadata quorum: start it on an empty data directory, and it joins automatically."
        );
        Err(EntryError::new(ResponseError::InvalidRequest, message))
    }

    /// Validates a voter's removal and returns the remaining members.
    fn check_voter_removal(
        &self,
        node: NodeId,
        requested_directory: Uuid,
        context: &PlanContext<'_>,
    ) -> Result<Vec<MetadataReplica>, EntryError> {
        let voters = self.speculative.metadata_replicas().target();
        let remaining_voters: Vec<MetadataReplica> = voters
            .iter()
            .copied()
            .filter(|member| member.node != node || member.directory != requested_directory)
            .collect();
        if self.is_retry(context) {
            return Ok(remaining_voters);
        }
        if remaining_voters.len() == voters.len() || remaining_voters.is_empty() {
            let message = format!(
                "Cannot remove voter {} from the set of voters {}",
                voter_key(node, &requested_directory),
                voter_keys(&voters)
            );
            return Err(EntryError::new(ResponseError::VoterNotFound, message));
        }
        // A node that is down is no exception. If it returned, it could neither register nor hand over a partition of which
        // it has the only copy.
        self.check_drained(node)?;
        self.check_majority_without(node, context).map(|()| remaining_voters)
    }

    /// Rejects the removal of a node that is up, if the others that are up would be no majority of the metadata quorum.
    fn check_majority_without(&self, node: NodeId, context: &PlanContext<'_>) -> Result<(), EntryError> {
        let (fenced, mut others) = (&context.snapshot.fenced, self.speculative.metadata_replicas().target());
        others.retain(|member| member.node != node);
        let down = others
            .iter()
            .filter(|member| fenced.contains(&member.node))
            .map(|member| member.node.to_string());
        let down = Vec::from_iter(down);
        let is_observer = context.snapshot.brokers.contains_key(&node)
            && context.snapshot.voters().all(|voter| voter != node);
        if fenced.contains(&node) || is_observer || down.len() * 2 < others.len() {
            return Ok(());
        }
        let message = format!(
            "Without node {node}, the metadata quorum would have no majority that is up: first start or remove node(s) {}.",
            down.join(", ")
        );
        Err(EntryError::new(ResponseError::InvalidRequest, message))
    }

    fn check_drained(&self, node: NodeId) -> Result<(), EntryError> {
        let hosted_replicas = replica_count(&self.speculative, node);
        let message = match (hosted_replicas, survivor_count(&self.speculative, node)) {
            (0, 0) => return Ok(()),
            (0, survivors) => format!(
                "Node {node} has the second copy of {survivors} recovered partition(s): wait until they have been copied to their \
                 new replicas."
            ),
            _ => format!(
                "Node {node} holds {hosted_replicas} replica(s): move them away first (chronik-server cluster drain {node})."
            ),
        };
        Err(EntryError::new(ResponseError::InvalidRequest, message))
    }

    /// Plans UnregisterBroker, version 0. Unlike in Kafka, a reachable broker must be drained first. If it
    /// were unregistered while leading partitions, clients could not find those partitions.
    ///
    /// With the field [`tags::DRAINING`], a broker that is down must be drained too. `cluster remove` sends it, because
    /// its own view may be outdated, or lack the topics that its user may not describe.
    pub fn plan_unregistration(
        &mut self,
        request: &UnregisterBrokerRequest,
        context: &PlanContext<'_>,
    ) -> Plan<UnregisterBrokerResponse> {
        let node = NodeId(request.broker_id.0);
        let mut response = UnregisterBrokerResponse::default().with_error_message(None);
        let must_be_drained = request.unknown_tagged_fields.contains_key(&tags::DRAINING);
        match self.check_unregistration(node, must_be_drained, context) {
            Ok(()) => {
                let is_registered = self.speculative.brokers().contains_key(&node);
                let commands: Vec<Command> =
                    is_registered.then_some(Command::UnregisterBroker { node }).into_iter().collect();
                self.finish_request(commands, response, Vec::new(), context.request)
            }
            Err(error) => {
                response.error_code = error.code.code();
                response.error_message = Some(StrBytes::from_string(error.message));
                self.finish(Vec::new(), response, Vec::new())
            }
        }
    }

    fn check_unregistration(
        &self,
        node: NodeId,
        must_be_drained: bool,
        context: &PlanContext<'_>,
    ) -> Result<(), EntryError> {
        if self.is_retry(context) {
            return Ok(());
        }
        if !self.speculative.brokers().contains_key(&node) {
            let message = format!("Broker ID {node} is not currently registered");
            return Err(EntryError::new(ResponseError::BrokerIdNotRegistered, message));
        }
        if self.speculative.metadata_replicas().target().iter().all(|member| member.node == node) {
            let message = format!("Broker {node} is the last one in the cluster and cannot be unregistered");
            return Err(EntryError::new(ResponseError::InvalidRequest, message));
        }
        match context.snapshot.fenced.contains(&node) {
            // A replica that is being moved away counts too: it is still a voter, and may be the only copy.
            true if must_be_drained && replica_count(&self.speculative, node) > 0 => self.check_drained(node),
            true => Ok(()),
            false => self.check_drained(node).and_then(|()| self.check_majority_without(node, context)),
        }
    }
}

/// Formats a voter as Kafka does.
fn voter_key(node: NodeId, directory: &Uuid) -> String {
    format!("ReplicaKey(id={node}, directoryId={})", super::uuid_base64(directory))
}

fn voter_keys(members: &[MetadataReplica]) -> String {
    let keys: Vec<String> = members.iter().map(|member| voter_key(member.node, &member.directory)).collect();
    format!("[{}]", keys.join(", "))
}

/// Returns the number of partitions that have a replica on this broker.
#[must_use]
pub fn replica_count(state: &MetadataState, node: NodeId) -> usize {
    let partitions = state.topics().values().flat_map(|topic| &topic.partitions);
    partitions.filter(|partition| partition.replicas.iter().any(|replica| replica.node == node)).count()
}

/// Returns the command that sets or clears a broker's drain mark, if a tagged field of the request calls for
/// that. `cluster drain` sets the mark, and `cluster add` clears it.
fn drain_mark_command(
    request: &AlterPartitionReassignmentsRequest,
    state: &MetadataState,
) -> Option<Command> {
    let (node, draining) = tags::decode_draining_flag(request.unknown_tagged_fields.get(&tags::DRAINING)?)?;
    let node = NodeId(node);
    let has_changed = state.brokers().contains_key(&node) && state.draining().contains(&node) != draining;
    has_changed.then_some(Command::MarkDraining { node, draining })
}

/// Returns the commands that change drain marks because of a reassignment.
///
/// A broker that gains a replica is unmarked. The controller adds replicas to an internal topic that has too few, so a broker that
/// loses one is marked if only that lets the cluster shrink. In a larger cluster another would get the replica.
fn drain_mark_commands(
    state: &MetadataState,
    snapshot: &Snapshot,
    command: &Command,
    is_cancelled: bool,
) -> Vec<Command> {
    let Command::PlaceReplicas { id, partition, replicas } = command else { return Vec::new() };
    let Some(previous_target) = state.partition(id, *partition).map(Partition::target) else {
        return Vec::new();
    };
    let node_difference = |some: &[Replica], others: &[Replica]| -> Vec<NodeId> {
        let is_other = |node: NodeId| others.iter().any(|replica| replica.node == node);
        some.iter().map(|replica| replica.node).filter(|node| !is_other(*node)).collect()
    };
    let gaining_nodes = node_difference(replicas, &previous_target).into_iter().map(|node| (node, false));
    let losing = node_difference(&previous_target, replicas);
    let unmarked = || state.brokers().keys().filter(|node| !state.draining().contains(node));
    let staying_count =
        unmarked().filter(|node| !losing.contains(node) && !snapshot.fenced.contains(node)).count();
    let losing_count = unmarked().filter(|node| losing.contains(node)).count();
    let is_shrink = state.topic_by_id(id).is_some_and(|topic| {
        let would_grow = |count| internal_replication_factor(snapshot, &topic.name, count) > replicas.len();
        (topic.is_internal() || state.is_registry_topic(topic))
            && would_grow(staying_count + losing_count)
            && !would_grow(staying_count)
    });
    let is_marked = is_shrink && replicas.len() < previous_target.len() && !is_cancelled;
    let losing_nodes = losing.into_iter().filter(|_| is_marked).map(|node| (node, true));
    let has_changed = |(node, draining): &(NodeId, bool)| {
        state.brokers().contains_key(node) && state.draining().contains(node) != *draining
    };
    let mark = |(node, draining)| Command::MarkDraining { node, draining };
    gaining_nodes.chain(losing_nodes).filter(has_changed).map(mark).collect()
}

/// Returns the command for one partition, or `None` if its target is already the requested one.
fn plan_partition(
    topic: &ReassignableTopic,
    request: &ReassignablePartition,
    allow_replication_factor_change: bool,
    state: &MetadataState,
) -> Result<Option<Command>, EntryError> {
    let unknown = |message: String| EntryError::new(ResponseError::UnknownTopicOrPartition, message);
    let name: &str = &topic.name;
    // Every partition repeats the name, so it is cut to the longest valid length.
    let existing_topic =
        state.topic(name).ok_or_else(|| unknown(format!("Unable to find a topic named {name:.249}.")))?;
    let index = request.partition_index;
    let at = usize::try_from(index).ok();
    let partition = at
        .and_then(|at| existing_topic.partitions.get(at))
        .ok_or_else(|| unknown(format!("Unable to find partition {name}:{index}.")))?;
    let recovery = state.recovery(PartitionKey(existing_topic.id, index));
    if recovery.as_ref().is_some_and(|recovery| !recovery.is_refilling) {
        let message = format!(
            "Partition {name}:{index} is being recovered, and can be reassigned once it has a verified leader."
        );
        return Err(EntryError::new(ResponseError::ReassignmentInProgress, message));
    }
    let requested_nodes: Vec<NodeId> = match &request.replicas {
        Some(nodes) => nodes.iter().map(|node| NodeId(node.0)).collect(),
        // Going back would leave the recovered replica as the only one.
        None if recovery.is_some() => {
            let message = format!(
                "Partition {name}:{index} is getting its replicas back after a recovery, which cannot be cancelled: assign \
                 it to other brokers instead."
            );
            return Err(EntryError::new(ResponseError::InvalidReplicaAssignment, message));
        }
        None => original_brokers(partition)?,
    };
    check_nodes(&requested_nodes, state)?;
    let target = partition.target();
    // Until its last step, a recovery has assigned only some of the replicas.
    let unfinished = recovery.filter(|one| !one.is_at_last_step() && !is_overruled(partition, one));
    let factor = unfinished.map_or(target.len(), |one| one.nodes.len());
    let planned_factor = request.unknown_tagged_fields.get(&tags::PLANNED_FACTOR);
    if planned_factor
        .is_some_and(|planned| u16::try_from(factor).is_ok_and(|factor| planned[..] != factor.to_be_bytes()))
    {
        let message = format!(
            "The replication factor of {name}:{index} is {factor}, but the move was planned for another."
        );
        return Err(EntryError::new(ResponseError::ReassignmentInProgress, message));
    }
    // A command's plan may be older than a drain, which the new replica would end.
    let is_drained =
        |node: &&NodeId| state.draining().contains(*node) && target.iter().all(|one| one.node != **node);
    if let Some(node) = requested_nodes.iter().find(is_drained).filter(|_| planned_factor.is_some()) {
        let message = format!("Node {node} has been drained since the move of {name}:{index} was planned.");
        return Err(EntryError::new(ResponseError::ReassignmentInProgress, message));
    }
    if !allow_replication_factor_change && request.replicas.is_some() && requested_nodes.len() != factor {
        let message = format!("The replication factor is changed from {factor} to {}", requested_nodes.len());
        return Err(EntryError::new(ResponseError::InvalidReplicationFactor, message));
    }
    let replicas = with_peer_ids(&requested_nodes, partition, state);
    if replicas == target {
        return Ok(None);
    }
    Ok(Some(Command::PlaceReplicas { id: existing_topic.id, partition: index, replicas }))
}

/// Returns the brokers that held the partition before the current reassignment.
fn original_brokers(partition: &Partition) -> Result<Vec<NodeId>, EntryError> {
    if !partition.is_reassigning() {
        let message = "No partition reassignment is in progress.";
        return Err(EntryError::new(ResponseError::NoReassignmentInProgress, message));
    }
    let mut nodes: Vec<NodeId> = Vec::new();
    for replica in partition.base() {
        if !nodes.contains(&replica.node) {
            nodes.push(replica.node);
        }
    }
    Ok(nodes)
}

pub(super) fn check_nodes(nodes: &[NodeId], state: &MetadataState) -> Result<(), EntryError> {
    let reject = |message: String| Err(EntryError::new(ResponseError::InvalidReplicaAssignment, message));
    if nodes.is_empty() {
        return reject("The manual partition assignment includes an empty replica list.".to_owned());
    }
    let mut seen = BTreeSet::new();
    for node in nodes {
        if !state.brokers().contains_key(node) {
            return reject(format!(
                "The manual partition assignment includes broker {node}, but no such broker is registered."
            ));
        }
        if !seen.insert(node) {
            return reject(format!(
                "The manual partition assignment includes the broker {node} more than once."
            ));
        }
    }
    Ok(())
}

/// Pairs each broker with its existing peer id or a new one. If a replica that is being removed is requested
/// again, it keeps its id, because it retains its log, term and vote until the reassignment completes. A lost replica
/// does not.
pub(super) fn with_peer_ids(nodes: &[NodeId], partition: &Partition, state: &MetadataState) -> Vec<Replica> {
    let (_, PeerId(mut next)) = state.next_ids();
    let mut replicas = Vec::with_capacity(nodes.len());
    for node in nodes {
        let on_node = partition.replicas.iter().filter(|replica| replica.node == *node);
        // If a node has two incarnations, the newer one belongs to its current data directory.
        let existing_replica = on_node.max_by_key(|replica| replica.peer).filter(|one| !state.is_lost(**one));
        replicas.push(existing_replica.copied().unwrap_or_else(|| {
            let new_replica = Replica { node: *node, peer: PeerId(next) };
            next += 1;
            new_replica
        }));
    }
    replicas
}

fn row(index: i32, error: Option<EntryError>) -> ReassignablePartitionResponse {
    let (code, message) = match error {
        Some(error) => (error.code.code(), Some(StrBytes::from_string(error.message))),
        None => (0, None),
    };
    ReassignablePartitionResponse::default()
        .with_partition_index(index)
        .with_error_code(code)
        .with_error_message(message)
}

macro_rules! top_level_admin_response {
    ($($response:ty)*) => {$(
        impl AdminResponse for $response {
            fn fail(&mut self, code: ResponseError) {
                if self.error_code == 0 {
                    self.error_code = code.code();
                    self.error_message = Some(StrBytes::from_string(code.to_string()));
                }
            }
        }
    )*};
}

top_level_admin_response!(AlterPartitionReassignmentsResponse UnregisterBrokerResponse AddRaftVoterResponse RemoveRaftVoterResponse);

#[cfg(test)]
mod tests;
