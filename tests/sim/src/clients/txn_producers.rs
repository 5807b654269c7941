//! Transactional producers. Each writes to some partitions of a dedicated topic,
//! commits a consumer group's offset in the same transaction, and ends the transaction. The `transactions` module
//! checks what `read_committed` consumers see.
//!
//! A producer has one request in flight at a time, and retries a request that got no response. After a fatal
//! error, a new producer takes over the transactional ID, and the old one may still write as a zombie. Every
//! second producer uses transaction version 2, in which partition leaders add the partitions to the
//! transaction.

use std::collections::{BTreeMap, VecDeque};

use chronik_core_coordinator::transaction::{
    ProducerIdAndEpoch, TransactionOperation, TransactionRequest, TransactionResponse,
};
use chronik_core_coordinator::{GroupResponse, RequestKind};
use chronik_core_metadata::names::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use chronik_core_metadata::requests::ControllerRequest;
use chronik_core_shard::message::{
    Acks, HeaderTrust, ProduceItem, ProduceSlice, ProduceTransaction, Reply, Request,
};
use chronik_net_codec::ErrorCode;
use chronik_net_codec::messages::TxnOffsetCommitRequest;
use chronik_net_codec::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use chronik_net_codec::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use chronik_tests::topics::str_bytes;
use chronik_wal::records::BatchBuilder;
use rand::Rng;

use super::churn::CHURN_TOPIC;
use super::requests::group_request;
use super::{PendingRequest, Target};
use crate::setup::{WALL_START_MS, node_number};
use crate::world::{Phase, World};

/// The topic that is written to.
pub(crate) const TOPIC: &str = "moved";
/// Number of partitions of the topic.
pub(crate) const PARTITIONS: i32 = 3;
/// Number of producers.
const TXN_PRODUCERS: usize = 3;
/// Transaction timeout, longer than any client stays inactive.
const TRANSACTION_TIMEOUT_MS: i32 = 20_000;
pub(crate) const REQUEST_TIMEOUT_MS: u64 = 5_000;

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnOutcome {
    /// No commit was requested, so none of its records may be visible.
    Aborted,
    /// The commit request got no response, so either all or none of its records are visible.
    Unknown,
    /// All of its records must be visible.
    Committed,
}

/// The next action of a producer.
#[derive(Clone, Debug)]
enum Step {
    /// Adds partitions to the transaction: those that the producer will write to, and the group's
    /// `__consumer_offsets` partition. Used only with transaction version 1.
    AddPartitions(Vec<(String, i32)>),
    Write(&'static str, i32),
    CommitOffset,
    End(bool),
}

/// A request from a transactional producer.
#[derive(Clone, Debug)]
pub enum TxnProducerRequest {
    CreateTopic,
    /// A DeleteRecords or DeleteTopics request for the topic of the `churn` module.
    Churn,
    ProducerId(usize),
    Coordinator(usize),
    Write(usize),
    /// A write from a zombie: a producer whose transactional ID has been taken over.
    ZombieWrite,
    CommitOffset(usize),
}

/// A transactional producer.
#[derive(Debug, Default)]
pub(crate) struct TxnProducer {
    version: i16,
    producer: Option<ProducerIdAndEpoch>,
    spare_producer_id: Option<i64>,
    has_request: bool,
    /// Sequential number of the current transaction.
    pub(crate) txn_number: u32,
    /// The partitions that each transaction writes to, and its outcome.
    pub(crate) transactions: BTreeMap<u32, (Vec<i32>, TxnOutcome)>,
    steps: VecDeque<Step>,
    /// Whether the coordinator has added the partitions of the current transaction (version 1).
    has_added_partitions: bool,
    /// The next sequence number of each partition.
    sequences: BTreeMap<(&'static str, i32), i32>,
}

/// All transactional producers.
#[derive(Debug, Default)]
pub(crate) struct TxnProducers {
    pub(crate) all: Vec<TxnProducer>,
    is_creating: bool,
}

/// Returns a record value that encodes the producer, the transaction number and the partition.
pub(crate) fn value(producer: usize, number: u32, partition: i32) -> [u8; 8] {
    ((producer as u64) << 48 | u64::from(number) << 8 | partition as u64).to_be_bytes()
}

/// Decodes a [`value`] into its parts.
pub(crate) fn decode_value(value: u64) -> (usize, u32, i32) {
    ((value >> 48) as usize, (value >> 8) as u32, (value & 0xff) as i32)
}

pub(crate) fn transactional_id(producer: usize) -> String {
    format!("mover-{producer}")
}

impl World {
    /// Runs the next action of a random producer.
    pub(crate) fn step_random_txn_producer(&mut self) {
        if !self.plan.has_transactions || !self.ensure_txn_topics() {
            return;
        }
        if self.txn_producers.all.is_empty() {
            let producer =
                |index: usize| TxnProducer { version: 1 + (index % 2) as i16, ..TxnProducer::default() };
            self.txn_producers.all = (0..TXN_PRODUCERS).map(producer).collect();
        }
        let producer = self.rng.random_range(0..TXN_PRODUCERS);
        self.step_txn_producer(producer);
    }

    /// Returns whether the required topics exist, and requests the creation of a missing one.
    fn ensure_txn_topics(&mut self) -> bool {
        let Some(snapshot) = self.random_snapshot() else { return false };
        let missing = [TOPIC, TRANSACTION_STATE, CONSUMER_OFFSETS]
            .into_iter()
            .chain(self.plan.has_topic_churn.then_some(CHURN_TOPIC))
            .find(|name| snapshot.topic(name).is_none());
        let Some(name) = missing else { return true };
        if std::mem::replace(&mut self.txn_producers.is_creating, true) {
            return false;
        }
        let Some(target) = self.random_metadata_target() else {
            self.txn_producers.is_creating = false;
            return false;
        };
        let request = if [TOPIC, CHURN_TOPIC].contains(&name) {
            self.txn_topic_request(name)
        } else {
            ControllerRequest::AutoCreate(vec![name.to_owned()])
        };
        let request =
            Request::Controller { request: Box::new(request), timeout_ms: REQUEST_TIMEOUT_MS as u32 };
        self.send_request(
            target,
            Vec::new(),
            12,
            PendingRequest::TxnProducer(TxnProducerRequest::CreateTopic),
            REQUEST_TIMEOUT_MS,
            request,
        );
        false
    }

    fn txn_topic_request(&self, name: &str) -> ControllerRequest {
        let mut configs = vec![("segment.ms", "1000")];
        if name == CHURN_TOPIC {
            configs.extend(self.plan.has_retention.then_some(("retention.ms", "4000")));
            if self.plan.has_compaction && self.plan.seed.is_multiple_of(3) {
                configs.extend([("cleanup.policy", "compact,delete"), ("min.cleanable.dirty.ratio", "0.01")]);
            }
        } else if self.plan.seed.is_multiple_of(2) {
            // All keys are distinct, so compaction removes only aborted records.
            configs.extend([("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01")]);
        }
        if !configs.iter().any(|(name, _)| *name == "cleanup.policy") {
            configs.extend(self.tiering_configs());
        }
        let config = |(name, value): (&str, &str)| {
            CreatableTopicConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
        };
        let topic = CreatableTopic::default()
            .with_name(str_bytes(name).into())
            .with_num_partitions(if name == CHURN_TOPIC { 1 } else { PARTITIONS })
            .with_replication_factor(self.plan.replication_factor() as i16)
            .with_configs(configs.into_iter().map(config).collect());
        ControllerRequest::CreateTopics(CreateTopicsRequest::default().with_topics(vec![topic]))
    }

    /// Returns whether every transaction has ended, and advances those that have not.
    pub(crate) fn poll_txn_producers_done(&mut self) -> bool {
        let mut are_done = true;
        for producer in 0..self.txn_producers.all.len() {
            let is_idle = self.txn_producers.all[producer].steps.is_empty()
                && !self.txn_producers.all[producer].has_request;
            are_done &= is_idle;
            if !is_idle && (!self.plan.has_topic_churn || self.ensure_txn_topics()) {
                self.step_txn_producer(producer);
            }
        }
        are_done
    }

    fn step_txn_producer(&mut self, txn_producer: usize) {
        if self.txn_producers.all[txn_producer].has_request {
            return;
        }
        let Some(producer) = self.txn_producers.all[txn_producer].producer else {
            return self.init_txn_producer(txn_producer);
        };
        let Some(step) = self.txn_producers.all[txn_producer].steps.front().cloned() else {
            return self.plan_transaction(txn_producer);
        };
        let version = self.txn_producers.all[txn_producer].version;
        match step {
            Step::AddPartitions(partitions) => {
                let partitions =
                    partitions.iter().map(|(topic, partition)| (topic.as_str().into(), *partition));
                let partitions = partitions.collect();
                self.send_to_txn_coordinator(
                    txn_producer,
                    TransactionOperation::Add { producer, partitions, version },
                );
            }
            Step::Write(topic, partition) => {
                let number = self.txn_producers.all[txn_producer].txn_number;
                let sequence = self.txn_producers.all[txn_producer]
                    .sequences
                    .get(&(topic, partition))
                    .copied()
                    .unwrap_or(0);
                self.send_txn_write(
                    txn_producer,
                    TxnProducerRequest::Write(txn_producer),
                    producer,
                    (topic, partition),
                    sequence,
                    number,
                );
            }
            Step::CommitOffset => self.commit_txn_offset(txn_producer, producer),
            Step::End(commits) => {
                let number = self.txn_producers.all[txn_producer].txn_number;
                if commits
                    && let Some((_, outcome)) =
                        self.txn_producers.all[txn_producer].transactions.get_mut(&number)
                {
                    *outcome = TxnOutcome::Unknown;
                }
                let spare_producer_id = self.txn_producers.all[txn_producer].spare_producer_id;
                self.send_to_txn_coordinator(
                    txn_producer,
                    TransactionOperation::End { producer, commits, version, spare: spare_producer_id },
                );
            }
        }
    }

    fn init_txn_producer(&mut self, producer: usize) {
        let Some(spare_producer_id) = self.txn_producers.all[producer].spare_producer_id else {
            let Some(target) = self.random_metadata_target() else { return };
            self.txn_producers.all[producer].has_request = true;
            let pending_request = PendingRequest::TxnProducer(TxnProducerRequest::ProducerId(producer));
            return self.send_request(target, Vec::new(), 12, pending_request, u64::MAX, Request::ProducerId);
        };
        let request = TransactionOperation::Init {
            timeout_ms: TRANSACTION_TIMEOUT_MS,
            former: None,
            spare: Some(spare_producer_id),
        };
        self.send_to_txn_coordinator(producer, request);
    }

    /// Plans the next transaction. No transaction starts after the workload phase.
    fn plan_transaction(&mut self, producer: usize) {
        if self.phase != Phase::Work {
            return;
        }
        let mut partitions: Vec<i32> = (0..PARTITIONS).collect();
        partitions.remove(self.rng.random_range(0..partitions.len()));
        let commits = self.rng.random_bool(0.7);
        let offsets_partition = self.random_snapshot().and_then(|snapshot| {
            Some(snapshot.coordinator_partition(CONSUMER_OFFSETS, &transactional_id(producer))?.0)
        });
        let Some(offsets_partition) = offsets_partition else { return };
        let state = &mut self.txn_producers.all[producer];
        state.txn_number += 1;
        state.transactions.insert(state.txn_number, (partitions.clone(), TxnOutcome::Aborted));
        let churn = self.plan.has_topic_churn.then_some((CHURN_TOPIC, 0));
        let topic_partitions =
            churn.into_iter().chain(partitions.iter().map(|partition| (TOPIC, *partition))).chain(churn);
        if state.version == 1 {
            let offsets_partition = (CONSUMER_OFFSETS.to_owned(), offsets_partition);
            let written_partitions = topic_partitions.clone().skip(usize::from(self.plan.has_topic_churn));
            let written_partitions =
                written_partitions.map(|(topic, partition)| (topic.to_owned(), partition));
            state
                .steps
                .push_back(Step::AddPartitions(written_partitions.chain([offsets_partition]).collect()));
        }
        state.steps.extend(topic_partitions.map(|(topic, partition)| Step::Write(topic, partition)));
        state.steps.extend([Step::CommitOffset, Step::End(commits)]);
        self.count("transactions");
    }

    fn send_to_txn_coordinator(&mut self, producer: usize, operation: TransactionOperation) {
        let Some(snapshot) = self.random_snapshot() else { return };
        let partition = snapshot.coordinator_partition(TRANSACTION_STATE, &transactional_id(producer));
        let Some(target) =
            partition.and_then(|(_, view)| self.target(node_number(view.leader?.node), view.group))
        else {
            return;
        };
        self.txn_producers.all[producer].has_request = true;
        let request = Box::new(TransactionRequest {
            id: transactional_id(producer).as_str().into(),
            question: operation,
        });
        let request = Request::Transaction { partition: target.group, request };
        let pending_request = PendingRequest::TxnProducer(TxnProducerRequest::Coordinator(producer));
        self.send_request(target, vec![target.group], 12, pending_request, REQUEST_TIMEOUT_MS, request);
    }

    /// Returns the leader of a partition according to the client's metadata.
    pub(crate) fn partition_target(&mut self, topic: &str, partition: i32) -> Option<Target> {
        let snapshot = self.random_snapshot()?;
        let view = snapshot.topic(topic)?.partition(partition)?;
        self.target(node_number(view.leader?.node), view.group)
    }

    fn send_txn_write(
        &mut self,
        txn_producer: usize,
        operation: TxnProducerRequest,
        producer: ProducerIdAndEpoch,
        (topic, partition): (&str, i32),
        sequence: i32,
        number: u32,
    ) {
        let Some(target) = self.partition_target(topic, partition) else { return };
        let value = value(txn_producer, number, partition);
        let mut builder = BatchBuilder::new().producer(producer.id, producer.epoch, sequence).transactional();
        builder.push(WALL_START_MS + (self.now_us() / 1_000) as i64, Some(&value), Some(&value));
        let Ok(records) = builder.build() else { return };
        let is_transaction_v2 = self.txn_producers.all[txn_producer].version == 2;
        let transaction = ProduceTransaction {
            id: transactional_id(txn_producer).as_str().into(),
            adds: is_transaction_v2,
            knows_abortable: is_transaction_v2,
        };
        let item = ProduceItem {
            group: target.group,
            records,
            header: HeaderTrust::Claimed,
            transaction: Some(transaction.into()),
        };
        if matches!(operation, TxnProducerRequest::Write(_)) {
            self.txn_producers.all[txn_producer].has_request = true;
        }
        let slice =
            ProduceSlice { acks: Acks::All, timeout_ms: REQUEST_TIMEOUT_MS as u32, items: vec![item] };
        self.send_request(
            target,
            vec![target.group],
            12,
            PendingRequest::TxnProducer(operation),
            REQUEST_TIMEOUT_MS,
            Request::Produce(slice),
        );
    }

    fn commit_txn_offset(&mut self, txn_producer: usize, producer: ProducerIdAndEpoch) {
        let Some(snapshot) = self.random_snapshot() else { return };
        let Some(target) = self.coordinator(&transactional_id(txn_producer), &snapshot) else { return };
        let partition = TxnOffsetCommitRequestPartition::default()
            .with_committed_offset(i64::from(self.txn_producers.all[txn_producer].txn_number))
            .with_committed_metadata(None);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(str_bytes(TOPIC).into())
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(str_bytes(&transactional_id(txn_producer)).into())
            .with_group_id(str_bytes(&transactional_id(txn_producer)).into())
            .with_producer_id(producer.id.into())
            .with_producer_epoch(producer.epoch)
            .with_generation_id(-1)
            .with_topics(vec![topic]);
        self.txn_producers.all[txn_producer].has_request = true;
        let version = if self.txn_producers.all[txn_producer].version == 2 { 5 } else { 3 };
        let request = group_request(target.group, RequestKind::TxnOffsetCommit(request), version);
        let pending_request = PendingRequest::TxnProducer(TxnProducerRequest::CommitOffset(txn_producer));
        self.send_request(target, vec![target.group], 12, pending_request, REQUEST_TIMEOUT_MS, request);
    }

    /// Handles a producer's request whose outcome is unknown. The producer will retry it.
    pub(crate) fn clear_txn_request_in_flight(&mut self, operation: &TxnProducerRequest) {
        match operation {
            TxnProducerRequest::CreateTopic => self.txn_producers.is_creating = false,
            TxnProducerRequest::ZombieWrite | TxnProducerRequest::Churn => {}
            TxnProducerRequest::ProducerId(producer)
            | TxnProducerRequest::Coordinator(producer)
            | TxnProducerRequest::Write(producer)
            | TxnProducerRequest::CommitOffset(producer) => {
                self.txn_producers.all[*producer].has_request = false
            }
        }
    }

    /// Checks a response to a producer.
    pub(crate) fn check_txn_response(
        &mut self,
        operation: TxnProducerRequest,
        reply: Reply,
    ) -> Result<(), String> {
        self.clear_txn_request_in_flight(&operation);
        match (operation, reply) {
            (
                TxnProducerRequest::CreateTopic | TxnProducerRequest::ZombieWrite | TxnProducerRequest::Churn,
                _,
            ) => Ok(()),
            (TxnProducerRequest::ProducerId(producer), Reply::ProducerId(allocated_id)) => {
                self.txn_producers.all[producer].spare_producer_id = allocated_id.ok();
                Ok(())
            }
            (TxnProducerRequest::Coordinator(producer), Reply::Transaction(result)) => {
                self.on_coordinator_response(producer, *result)
            }
            (TxnProducerRequest::Write(producer), Reply::Produce(outcomes)) => {
                let error = outcomes[0].error;
                if error == ErrorCode::None {
                    let state = &mut self.txn_producers.all[producer];
                    if let Some(Step::Write(topic, partition)) = state.steps.pop_front() {
                        *state.sequences.entry((topic, partition)).or_insert(0) += 1;
                    }
                    self.count("transactional writes");
                    return Ok(());
                }
                self.on_txn_producer_error(producer, error)
            }
            (TxnProducerRequest::CommitOffset(producer), Reply::Group(response)) => {
                let GroupResponse::TxnOffsetCommit(response) = *response else {
                    return Err(format!("unexpected response to TxnOffsetCommit: {response:?}"));
                };
                let error = ErrorCode::from_wire(response.topics[0].partitions[0].error_code);
                if error == ErrorCode::None {
                    self.txn_producers.all[producer].steps.pop_front();
                    return Ok(());
                }
                self.on_txn_producer_error(producer, error)
            }
            (operation, reply) => Err(format!("unexpected response to {operation:?}: {reply:?}")),
        }
    }

    fn on_coordinator_response(
        &mut self,
        txn_producer: usize,
        response: TransactionResponse,
    ) -> Result<(), String> {
        let state = &mut self.txn_producers.all[txn_producer];
        match (response, state.steps.front()) {
            (TransactionResponse::Producer(producer), None) => {
                (state.producer, state.spare_producer_id, state.has_added_partitions) =
                    (Some(producer), None, false);
                state.sequences.clear();
            }
            (TransactionResponse::Added, Some(Step::AddPartitions(_))) => {
                state.steps.pop_front();
                state.has_added_partitions = true;
            }
            (TransactionResponse::Producer(next), Some(Step::End(commits))) => {
                let outcome = if *commits { TxnOutcome::Committed } else { TxnOutcome::Aborted };
                if let Some((_, recorded_outcome)) = state.transactions.get_mut(&state.txn_number) {
                    *recorded_outcome = outcome;
                }
                state.steps.clear();
                state.has_added_partitions = false;
                if state.version == 2 {
                    state.producer = Some(next);
                    state.sequences.clear();
                }
                self.count(if outcome == TxnOutcome::Committed { "commits" } else { "aborts" });
            }
            (TransactionResponse::Refused(error), _) => {
                return self.on_txn_producer_error(txn_producer, error);
            }
            (response, step) => {
                return Err(format!(
                    "unexpected response to {step:?} of {}: {response:?}",
                    transactional_id(txn_producer)
                ));
            }
        }
        Ok(())
    }

    /// Handles an error response: the producer retries, aborts its transaction or is replaced.
    fn on_txn_producer_error(&mut self, producer: usize, error: ErrorCode) -> Result<(), String> {
        match error {
            ErrorCode::NotLeaderOrFollower
            | ErrorCode::RequestTimedOut
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::NotEnoughReplicasAfterAppend
            | ErrorCode::KafkaStorageError
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::ConcurrentTransactions
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::NotCoordinator => {
                self.count("transactional requests to come again");
                Ok(())
            }
            ErrorCode::ThrottlingQuotaExceeded if self.plan.small_limits => {
                self.count("refused at a limit");
                self.txn_producers.all[producer].steps = [Step::End(false)].into();
                Ok(())
            }
            ErrorCode::ProducerFenced
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidTxnState
            | ErrorCode::TransactionAbortable
            | ErrorCode::OutOfOrderSequenceNumber => {
                self.count("transactional producers that ended");
                self.replace_txn_producer(producer);
                Ok(())
            }
            error => Err(format!(
                "{} got the unexpected error {error:?}: {:?}",
                transactional_id(producer),
                self.txn_producers.all[producer]
            )),
        }
    }

    /// Simulates a restart of the application behind a random producer.
    pub(crate) fn replace_random_txn_producer(&mut self) {
        if self.txn_producers.all.is_empty() {
            return;
        }
        let producer = self.rng.random_range(0..TXN_PRODUCERS);
        if !self.txn_producers.all[producer].has_request {
            self.replace_txn_producer(producer);
        }
    }

    /// Hands the transactional ID to a new producer. The old producer may write once more, and no consumer
    /// may see that record.
    fn replace_txn_producer(&mut self, producer: usize) {
        let state = &mut self.txn_producers.all[producer];
        state.steps.clear();
        let Some(old) = state.producer.take() else { return };
        let sequences = std::mem::take(&mut state.sequences);
        // Skip the zombie write if it could legitimately be committed. This can happen in two cases. First, a
        // transaction whose commit is in flight may still include the write. Second, a version 1 client
        // learns of its commit before the partitions do, and keeps its epoch. Anything that it writes before
        // it begins the next transaction therefore becomes part of the committed one.
        let is_unknown = state
            .transactions
            .get(&state.txn_number)
            .is_some_and(|(_, outcome)| *outcome == TxnOutcome::Unknown);
        let may_commit = is_unknown || (state.version == 1 && !state.has_added_partitions);
        if self.phase == Phase::Work && !may_commit && self.rng.random_bool(0.5) {
            self.count("zombies");
            let state = &mut self.txn_producers.all[producer];
            state.txn_number += 1;
            let number = state.txn_number;
            let partition = self.rng.random_range(0..PARTITIONS);
            self.txn_producers.all[producer]
                .transactions
                .insert(number, (vec![partition], TxnOutcome::Aborted));
            let sequence = sequences.get(&(TOPIC, partition)).copied().unwrap_or(0);
            self.send_txn_write(
                producer,
                TxnProducerRequest::ZombieWrite,
                old,
                (TOPIC, partition),
                sequence,
                number,
            );
        }
    }
}
