//! Turns admin requests into commands of the metadata log. Pure; lives on shard 0 of the metadata leader
//! only.
//!
//! It plans against the committed state plus the commands in flight, so that requests need not wait for one
//! another and still see each other: of two creations of one topic the second is refused at once.
//!
//! ```text
//! Leader ──▶ Controller::new(&state)
//! request ──▶ plan_…(…) ──▶ Plan { commands, response, awaited }
//!              commands empty  ──▶ send the response
//!              else propose as one batch; when its entry is applied: committed(&state), publish,
//!              then send the response once each awaited topic `is_ready(snapshot, topic)`, or soon after
//! leadership lost, or a proposal refused ──▶ fail all that wait, drop the controller (or `abandon(&state)`)
//! ```

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    AlterConfigsResponse, CreatePartitionsResponse, CreateTopicsResponse, DeleteTopicsResponse,
    IncrementalAlterConfigsResponse,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use chronik_wal::types::NodeId;

use self::mutations::MutationQuota;
use super::command::{Command, RequestId};
use super::names::is_internal;
use super::placement::Load;
use super::producer_ids::BLOCK_IDS;
use super::security::PasswordChange;
use super::snapshot::Snapshot;
use super::state::{Broker, MetadataState};
use crate::config::topic::is_compacting;

pub mod acls;
pub mod configs;
mod deletion;
mod features;
pub mod members;
pub mod mutations;
pub mod partitions;
mod placer;
pub mod reassign;
mod tokens;
pub mod topics;
pub mod users;

/// The most partitions that one request may make (Kafka's `MAX_PARTITIONS_PER_BATCH`): a batch of the
/// metadata log holds them all, and a count in a request of a few bytes must not reserve gigabytes.
pub const REQUEST_PARTITIONS_MAX: usize = 10_000;

/// The most bytes of config values that one request may set: they go into one batch of the metadata log,
/// which must stay well below the 32 MiB that a WAL segment holds.
pub const REQUEST_CONFIG_BYTES_MAX: usize = 4 << 20;

/// The plan for one request.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan<R> {
    /// To be proposed as one batch. Empty when nothing is to change.
    pub commands: Vec<Command>,
    /// The answer, if the commands are committed.
    pub response: R,
    /// Topics whose partitions must all have a leader before the answer is sent.
    pub awaited: Vec<Uuid>,
}

impl<R> Plan<R> {
    /// The same plan with its answer in another form.
    pub fn map<S>(self, form: impl FnOnce(R) -> S) -> Plan<S> {
        Plan { commands: self.commands, response: form(self.response), awaited: self.awaited }
    }
}

/// What planning needs besides the state.
pub struct PlanContext<'a> {
    /// The picture of the cluster as this node knows it: which brokers are there, what this node's configs
    /// are.
    pub snapshot: &'a Snapshot,
    /// Draws a random (version 4) UUID.
    pub random: &'a mut dyn FnMut() -> Uuid,
    /// Set when another node forwarded the request (core/docs/safety.md, rule 21).
    pub request: Option<RequestId>,
    /// How many partitions may be made and deleted; none where that is not limited.
    pub quota: Option<MutationQuota<'a>>,
}

/// One row of a response that failed.
#[derive(Clone, Debug, PartialEq)]
pub struct RowError {
    /// Kafka's error.
    pub code: ResponseError,
    /// What was wrong, in a sentence.
    pub message: String,
}

impl RowError {
    /// A row that failed for this reason.
    pub fn new(code: ResponseError, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

/// For a row of a request that was sent again and would still change something: the first attempt has either
/// rejected the row, or its effect has been undone since.
fn outcome_unknown() -> RowError {
    RowError::new(
        ResponseError::RequestTimedOut,
        "The response to this request was lost, and its outcome is unknown.",
    )
}

/// Plans every change of the metadata. See the head of this file.
#[derive(Clone, Debug)]
pub struct Controller {
    /// Committed and in flight together.
    speculative: MetadataState,
    /// Plans with commands that are not yet committed.
    in_flight: usize,
    /// The load of `speculative`, once a creation has needed it.
    load: Option<Arc<Load>>,
}

impl Controller {
    /// A controller for a leader that has applied everything up to its own term.
    #[must_use]
    pub fn new(state: &MetadataState) -> Self {
        Self { speculative: state.clone(), in_flight: 0, load: None }
    }

    /// The commands of the oldest plan in flight have been applied; `state` is the state after them.
    pub fn committed(&mut self, state: &MetadataState) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if self.in_flight == 0 {
            self.speculative = state.clone();
        }
    }

    /// The state that the next plan is made on.
    #[must_use]
    pub fn planned(&self) -> &MetadataState {
        &self.speculative
    }

    /// Names the cluster if it has no name yet, and lets its first users in. The first plan of a new cluster
    /// (core/docs/safety.md, rule 18). They come in this very batch and never again: a later start must not
    /// bring an old password back.
    pub fn plan_cluster_id(
        &mut self,
        first_users: &[PasswordChange],
        random: &mut dyn FnMut() -> Uuid,
    ) -> Plan<()> {
        let mut commands = Vec::new();
        if self.speculative.cluster_id().is_none() {
            commands.push(Command::MintClusterId { cluster_id: uuid_base64(&random()) });
            let command = |PasswordChange { key, credential }: &PasswordChange| Command::SetCredential {
                key: key.clone(),
                credential: credential.clone(),
            };
            commands.extend(first_users.iter().map(command));
        }
        self.finish(commands, (), Vec::new())
    }

    /// Registers a broker, if what is registered differs.
    pub fn plan_registration(&mut self, node: NodeId, broker: &Broker) -> Plan<()> {
        let mut commands = Vec::new();
        if self.speculative.brokers().get(&node) != Some(broker) {
            commands.push(Command::RegisterBroker {
                node,
                directory: broker.directory,
                incarnation: broker.incarnation,
                rack: broker.rack.clone(),
                listeners: broker.listeners.clone(),
                raft: broker.raft.clone(),
            });
        }
        self.finish(commands, (), Vec::new())
    }

    /// Gives a block of producer ids to a node; the response is its first id and how many there are.
    pub fn plan_producer_ids(&mut self, node: NodeId) -> Plan<(i64, i64)> {
        let first = self.speculative.next_producer_id();
        let commands = vec![Command::AllocateProducerIds { node, first, count: BLOCK_IDS }];
        self.finish(commands, (first, BLOCK_IDS), Vec::new())
    }

    /// Applies the commands to the state that the next plan is made on.
    fn finish<R>(&mut self, mut commands: Vec<Command>, response: R, awaited: Vec<Uuid>) -> Plan<R> {
        // The name of the cluster is the first command of every log.
        let at = usize::from(matches!(commands.first(), Some(Command::MintClusterId { .. })));
        commands.splice(at..at, features::marks_of_use(self, &commands));
        for command in &commands {
            // A plan that contradicts the state it was made on would be refused on every node after it was
            // acknowledged.
            let applied = self.speculative.apply(command);
            assert!(applied.is_ok(), "planned a command that does not fit: {applied:?}");
            self.update_load(command);
        }
        self.in_flight += usize::from(!commands.is_empty());
        Plan { commands, response, awaited }
    }

    /// As [`Self::finish`], for a request that may have been forwarded.
    fn finish_request<R>(
        &mut self,
        mut commands: Vec<Command>,
        response: R,
        awaited: Vec<Uuid>,
        request: Option<RequestId>,
    ) -> Plan<R> {
        match request {
            // Its commands were applied with its id. Planned again by name, they could hit a re-created topic.
            Some(request) if self.speculative.is_answered(&request) => commands.clear(),
            Some(request) if !commands.is_empty() => commands.push(Command::CompleteRequest { request }),
            _ => {}
        }
        self.finish(commands, response, awaited)
    }

    fn is_retry(&self, context: &PlanContext<'_>) -> bool {
        context.request.is_some_and(|request| self.speculative.is_answered(&request))
    }
}

/// Whether a topic of users may be compacted from this command on.
fn compacts(command: &Command) -> bool {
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

/// Why a config is refused that some node of the cluster does not understand yet.
fn refused_yet(state: &MetadataState, name: &str, value: &str) -> Option<String> {
    if is_write_caching(name) && state.feature_level(super::command::WRITE_CACHING) == 0 {
        return Some(format!("{name} can be set once every node of the cluster has been upgraded and is up"));
    }
    let is_policy = matches!(name, "cleanup.policy" | "log.cleanup.policy");
    if is_policy && is_compacting(value) && !state.compacts() {
        return Some(format!(
            "Invalid value {value} for configuration {name}: topics are compacted once every node of the cluster has been \
             upgraded and is up"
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

/// Whether every partition of this topic has a leader. A topic that is gone again is not waited for.
#[must_use]
pub fn is_ready(snapshot: &Snapshot, awaited: &Uuid) -> bool {
    let topic = snapshot.topic_by_id(awaited);
    topic.is_none_or(|topic| topic.partitions.iter().all(|partition| partition.leader.is_some()))
}

/// A response in which every row that had succeeded can be turned into a failure: at the timeout
/// (`RequestTimedOut`; the change is made nevertheless) or when leadership is lost (`NotController`).
pub trait AdminResponse {
    /// Fails the rows that had succeeded.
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
    // 128 bits are 21 digits of 6 bits and one of the last 2 bits, filled up with zeros.
    let number = id.as_u128();
    let digit = |at: u32| if at < 21 { number >> (122 - 6 * at) } else { number << 4 };
    (0..22).map(|at| char::from(DIGITS[usize::try_from(digit(at) & 63).expect("six bits")])).collect()
}

#[cfg(test)]
mod tests;
