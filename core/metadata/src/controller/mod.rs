//! Converts admin requests to commands of the metadata log, which is called *planning*. Pure; runs only on
//! shard 0 of the active controller.
//!
//! Requests are planned against the committed state plus the commands in flight, so they see each other's
//! effects without waiting for each other. For example, the second of two requests to create the same topic
//! is rejected immediately.
//!
//! ```text
//! Leader ──▶ Controller::new(&state)
//! request ──▶ plan_…(…) ──▶ Plan { commands, response, awaited }
//!              commands empty  ──▶ send the response
//!              else propose as one batch; when its entry is applied: committed(&state), publish,
//!              then send the response once each awaited topic `is_ready(snapshot, topic)`, or soon after
//! leadership lost, or a proposal rejected ──▶ fail the waiting requests, drop the controller
//! ```

use std::sync::Arc;

use chronik_core_config::layers::BrokerLayers;
use chronik_core_config::topic::is_compacting;
use chronik_core_config::{schema_validation, tiering};
use chronik_wal_format::planted::InternalBug;
use chronik_wal_format::types::NodeId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    AlterConfigsResponse, CreatePartitionsResponse, CreateTopicsResponse, DeleteTopicsResponse,
    IncrementalAlterConfigsResponse,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use self::mutation_quota::MutationQuota;
use super::command::{Command, RequestId};
use super::names::is_internal;
use super::placement::Load;
use super::producer_ids::PRODUCER_ID_BLOCK_SIZE;
use super::registry::RegistryNodes;
use super::security::CredentialChange;
use super::snapshot::Snapshot;
use super::state::{Broker, MetadataState};

pub mod acls;
mod balancer;
pub mod configs;
mod deletion;
mod features;
pub mod members;
pub mod mirrors;
pub mod mutation_quota;
pub mod partitions;
mod placer;
pub mod reassign;
mod recovery;
pub mod restore;
mod tokens;
pub mod topics;
pub mod users;

/// Maximum number of partitions that one request may create (Kafka's `MAX_PARTITIONS_PER_BATCH`). They must
/// all fit in one batch of the metadata log, and a request of a few bytes must not be able to allocate
/// gigabytes.
pub const REQUEST_PARTITIONS_MAX: usize = 10_000;

/// Maximum total size in bytes of the config values that one request may set. They go into one batch of the
/// metadata log, which must stay well below the 32 MiB that a WAL segment holds.
pub const REQUEST_CONFIG_BYTES_MAX: usize = 4 << 20;

/// The plan for one request.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan<R> {
    /// The commands to propose as one batch. Empty if nothing changes.
    pub commands: Vec<Command>,
    /// The response to send if the commands are committed.
    pub response: R,
    /// Topics whose partitions must all have a leader before the response is sent.
    pub awaited: Vec<Uuid>,
}

impl<R> Plan<R> {
    /// Maps the plan's response to another type.
    pub fn map<S>(self, convert: impl FnOnce(R) -> S) -> Plan<S> {
        Plan { commands: self.commands, response: convert(self.response), awaited: self.awaited }
    }
}

/// The inputs to planning other than the metadata state.
pub struct PlanContext<'a> {
    /// This node's view of the cluster, including the live brokers and this node's configs.
    pub snapshot: &'a Snapshot,
    /// Generates a random (version 4) UUID.
    pub random: &'a mut dyn FnMut() -> Uuid,
    /// Set when another node forwarded the request (core/docs/safety.md, rule 21).
    pub request: Option<RequestId>,
    /// The client's quota for creating and deleting partitions; `None` if unlimited.
    pub quota: Option<MutationQuota<'a>>,
}

/// The error for one entry of a response.
#[derive(Clone, Debug, PartialEq)]
pub struct EntryError {
    /// The Kafka error code.
    pub code: ResponseError,
    /// The error message.
    pub message: String,
}

impl EntryError {
    /// Creates an error from a code and a message.
    pub fn new(code: ResponseError, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

/// Returns the error for an entry of a retried request, if the entry would still change something. The
/// outcome of the first attempt is unknown: either it rejected the entry, or its effect has since been
/// undone.
fn outcome_unknown() -> EntryError {
    EntryError::new(
        ResponseError::RequestTimedOut,
        "The response to this request was lost, and its outcome is unknown.",
    )
}

/// Plans every metadata change. See the module documentation.
#[derive(Clone, Debug)]
pub struct Controller {
    /// The committed state with the in-flight commands applied.
    speculative: MetadataState,
    /// Number of plans whose commands are not yet committed.
    in_flight: usize,
    /// The replica load of each broker in `speculative`. It is computed the first time that partitions are
    /// created.
    load: Option<Arc<Load>>,
    /// What new partitions should avoid.
    hints: Arc<crate::balancer::PlacementHints>,
    /// The nodes that report a full or hung disk, or a missing object store. Unlike the balancer's hints, this is known at once.
    unfit_nodes: std::collections::BTreeSet<NodeId>,
}

impl Controller {
    /// Creates the controller for a leader that has applied all entries up to its own term.
    #[must_use]
    pub fn new(state: &MetadataState) -> Self {
        let (hints, unfit_nodes) = Default::default();
        Self { speculative: state.clone(), in_flight: 0, load: None, hints, unfit_nodes }
    }

    /// Sets the nodes that report a full or hung disk, or a missing object store. The next plans avoid them. Internal.
    #[doc(hidden)]
    pub fn set_unfit_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.unfit_nodes = nodes.into_iter().collect();
    }

    /// Records that the oldest in-flight plan has been applied. `state` is the resulting state.
    pub fn on_plan_committed(&mut self, state: &MetadataState) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if self.in_flight == 0 {
            self.speculative = state.clone();
        }
    }

    /// Returns the state that the next plan is based on.
    #[must_use]
    pub fn speculative_state(&self) -> &MetadataState {
        &self.speculative
    }

    /// Assigns the cluster id if there is none, and creates the initial users. This is the first plan of a
    /// new cluster (core/docs/safety.md, rule 18). The users are created only in this batch, so that a later
    /// restart cannot restore an old password.
    pub fn plan_cluster_id(
        &mut self,
        initial_users: &[CredentialChange],
        random: &mut dyn FnMut() -> Uuid,
    ) -> Plan<()> {
        let mut commands = Vec::new();
        if self.speculative.cluster_id().is_none() {
            commands.push(Command::MintClusterId { cluster_id: uuid_base64(&random()) });
            let command = |CredentialChange { key, credential }: &CredentialChange| Command::SetCredential {
                key: key.clone(),
                credential: credential.clone(),
            };
            commands.extend(initial_users.iter().map(command));
        }
        self.finish(commands, (), Vec::new())
    }

    /// Registers a broker, unless its registration is unchanged. A new data directory gets none of the peer ids that
    /// its node had before (core/docs/safety.md, rule 8).
    pub fn plan_registration(&mut self, node: NodeId, broker: &Broker) -> Plan<()> {
        let mut commands = Vec::new();
        let register = |directory| Command::RegisterBroker {
            node,
            directory,
            incarnation: broker.incarnation,
            rack: broker.rack.clone(),
            listeners: broker.listeners.clone(),
            raft: broker.raft.clone(),
        };
        let known = self.speculative.brokers().get(&node);
        let has_replicas_of_another_directory = known.is_none_or(|known| known.directory != broker.directory)
            && reassign::replica_count(&self.speculative, node) > 0;
        if has_replicas_of_another_directory && !InternalBug::PeerIdInherited.is_planted() {
            commands = self.speculative.mark_new_directory(node, broker.directory);
            // Every version renews a node's replicas when its registered directory changes. An unregistered node has
            // none, so it first gets one that no process has.
            commands.extend(known.is_none().then(|| register(Uuid::nil())));
        }
        if known != Some(broker) {
            commands.push(register(broker.directory));
        }
        self.finish(commands, (), Vec::new())
    }

    /// Allocates a block of producer ids to a node. The response is the block's first id and its size.
    pub fn plan_producer_ids(&mut self, node: NodeId) -> Plan<(i64, i64)> {
        let first = self.speculative.next_producer_id();
        let commands = vec![Command::AllocateProducerIds { node, first, count: PRODUCER_ID_BLOCK_SIZE }];
        self.finish(commands, (first, PRODUCER_ID_BLOCK_SIZE), Vec::new())
    }

    /// Applies the commands to the speculative state and returns the plan.
    fn finish<R>(&mut self, mut commands: Vec<Command>, response: R, awaited: Vec<Uuid>) -> Plan<R> {
        // The cluster id must be the first command of the metadata log.
        let at = usize::from(matches!(commands.first(), Some(Command::MintClusterId { .. })));
        commands.splice(at..at, features::feature_use_commands(self, &commands));
        for planned in std::mem::take(&mut commands) {
            let marks = self.speculative.reversal_commands(&planned);
            for command in marks.into_iter().chain([planned]) {
                // A command that conflicts with the state that it was planned against would be acknowledged to
                // the client and then rejected on every node.
                let applied = self.speculative.apply(&command);
                assert!(applied.is_ok(), "planned a conflicting command: {applied:?}");
                self.update_load(&command);
                commands.push(command);
            }
        }
        self.in_flight += usize::from(!commands.is_empty());
        Plan { commands, response, awaited }
    }

    /// Like [`Self::finish`], for a request that may have been forwarded.
    fn finish_request<R>(
        &mut self,
        mut commands: Vec<Command>,
        response: R,
        awaited: Vec<Uuid>,
        request: Option<RequestId>,
    ) -> Plan<R> {
        match request {
            // The request's commands were already applied. Planning them again by topic name could affect a
            // re-created topic.
            Some(request) if self.speculative.is_request_completed(&request) => commands.clear(),
            Some(request) if !commands.is_empty() => commands.push(Command::CompleteRequest { request }),
            _ => {}
        }
        self.finish(commands, response, awaited)
    }

    fn is_retry(&self, context: &PlanContext<'_>) -> bool {
        context.request.is_some_and(|request| self.speculative.is_request_completed(&request))
    }
}

/// Whether this command enables compaction for any user topic.
fn enables_compaction(command: &Command) -> bool {
    match command {
        Command::CreateTopic { name, configs, .. } => {
            !is_internal(name) && configs.get("cleanup.policy").is_some_and(|policy| is_compacting(policy))
        }
        Command::ChangeConfigs { changes, .. } => {
            let policies = ["cleanup.policy", "log.cleanup.policy"].into_iter();
            policies.filter_map(|name| changes.get(name)?.as_ref()).any(|policy| is_compacting(policy))
        }
        _ => false,
    }
}

fn is_write_caching(config: &str) -> bool {
    matches!(config, "write.caching" | "log.write.caching")
}

/// Returns the error message for a config that some node of the cluster does not support yet.
fn unsupported_config_error(state: &MetadataState, name: &str, value: &str) -> Option<String> {
    let lacks = |feature| state.feature_level(feature) == 0;
    if (is_write_caching(name) && lacks(super::command::WRITE_CACHING))
        || (chronik_core_config::tables::is_new_in_kafka_4_4(name) && lacks(super::command::KAFKA_4_4))
    {
        return Some(format!("{name} can be set once every node of the cluster has been upgraded and is up"));
    }
    if schema_validation::is_switch(name) && value == "true" && !RegistryNodes::of(state).is_on() {
        return Some(format!("{name} needs the schema registry: set bind.registry on at least one node"));
    }
    let is_policy = matches!(name, "cleanup.policy" | "log.cleanup.policy");
    if is_policy && is_compacting(value) && !state.supports_compaction() {
        return Some(format!(
            "Invalid value {value} for configuration {name}: topics can be compacted once every node of the \
             cluster has been upgraded and is up"
        ));
    }
    let limit = state.message_bytes_max();
    let is_size = matches!(name, "max.message.bytes" | "message.max.bytes");
    (is_size && value.parse::<i32>().is_ok_and(|bytes| bytes > limit)).then(|| {
        format!(
            "Invalid value {value} for configuration {name}: Value must be no more than {limit} until every node of the \
             cluster has been upgraded and is up"
        )
    })
}

/// Returns why topics cannot use tiered storage, if they cannot.
fn tiering_blocked_reason(state: &MetadataState, layers: &BrokerLayers) -> Option<&'static str> {
    if layers.effective(tiering::REMOTE_LOG_STORAGE_SYSTEM_ENABLE).as_deref() != Some("true") {
        return Some("Tiered Storage functionality is disabled in the broker. Set store.url on every node.");
    }
    (state.feature_level(super::command::TIERING) == 0)
        .then_some("Tiered storage is available once every node of the cluster has been upgraded and is up.")
}

/// Whether every partition of this topic has a leader. A topic that has since been deleted counts as ready.
#[must_use]
pub fn is_ready(snapshot: &Snapshot, awaited: &Uuid) -> bool {
    let topic = snapshot.topic_by_id(awaited);
    topic.is_none_or(|topic| topic.partitions.iter().all(|partition| partition.leader.is_some()))
}

/// A response whose successful entries can be converted to errors. This happens on a timeout
/// (`RequestTimedOut`), in which case the change is still applied, or on a loss of leadership
/// (`NotController`).
pub trait AdminResponse {
    /// Sets `code` on every successful entry.
    fn fail(&mut self, code: ResponseError);
}

macro_rules! admin_response {
    ($response:ty, $rows:ident) => {
        impl AdminResponse for $response {
            fn fail(&mut self, code: ResponseError) {
                for row in self.$rows.iter_mut().filter(|row| row.error_code == 0) {
                    row.error_code = code.code();
                    row.error_message = Some(StrBytes::from_string(code.to_string()));
                }
            }
        }
    };
}

admin_response!(CreateTopicsResponse, topics);
admin_response!(DeleteTopicsResponse, responses);
admin_response!(CreatePartitionsResponse, results);
admin_response!(AlterConfigsResponse, responses);
admin_response!(IncrementalAlterConfigsResponse, responses);

/// A UUID as Kafka writes it: 22 characters of URL-safe base64 without padding.
#[must_use]
pub fn uuid_base64(id: &Uuid) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    // 128 bits are 21 digits of 6 bits, plus one digit with the last 2 bits padded with zeros.
    let number = id.as_u128();
    let digit = |at: u32| if at < 21 { number >> (122 - 6 * at) } else { number << 4 };
    (0..22).map(|at| char::from(DIGITS[usize::try_from(digit(at) & 63).expect("six bits")])).collect()
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::controller::*;
