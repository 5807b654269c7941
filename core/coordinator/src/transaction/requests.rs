//! Handles requests from transactional producers and from partition leaders. The checks run in the same order
//! as in Kafka, because the order decides which error a client gets, and clients treat some errors as fatal.
//!
//! While an operation on a transaction is pending, Kafka rejects further requests immediately with
//! CONCURRENT_TRANSACTIONS. chronik instead lets such a request wait briefly. The pending operation takes
//! milliseconds, whereas clients retry only after 20 to 100 ms.

use chronik_net_codec::{ErrorCode, STRING_BYTES_MAX};
use chronik_wal_format::planted::{Bug, is_planted};

use super::api::{
    ListFilter, ProducerIdAndEpoch, TopicPartition, TransactionOperation, TransactionRequest,
    TransactionResponse,
};
use super::service::{TransactionCoordinator, TransactionTimer};
use super::state::{FIRST_VERSION_WITH_EPOCH_BUMP, InitOutcome, State, TransactionValue};
use crate::{CallId, Name};

/// Maximum number of requests waiting for one transaction. Further requests get CONCURRENT_TRANSACTIONS.
const QUEUED_REQUESTS_MAX: usize = 256;
/// Maximum time that a request waits for a pending operation.
const WAIT_TIMEOUT_MS: u64 = 1_000;
/// Maximum number of partitions in one transaction.
const PARTITIONS_MAX: usize = 100_000;

impl TransactionCoordinator {
    pub(super) fn serve(&mut self, call: CallId, request: TransactionRequest) {
        let TransactionRequest { id, question: operation } = request;
        if let TransactionOperation::List(filter) = &operation {
            return self.list(call, filter);
        }
        if id.is_empty() || id.len() > STRING_BYTES_MAX {
            return self.reject(call, ErrorCode::InvalidRequest);
        }
        // The node that has allocated this id has yet to learn of a recovery. The id could never commit.
        if let TransactionOperation::Init { spare: Some(unused), .. }
        | TransactionOperation::End { spare: Some(unused), .. } = &operation
            && self.topics.may_have_lost_state(&id, *unused)
        {
            return self.reject(call, ErrorCode::CoordinatorLoadInProgress);
        }
        match operation {
            TransactionOperation::Init {
                timeout_ms,
                former: previous_producer,
                spare: unused_producer_id,
            } => {
                self.init_producer_id(call, &id, timeout_ms, previous_producer, unused_producer_id);
            }
            TransactionOperation::Add { producer, partitions, version } => {
                self.add_partitions(call, &id, producer, partitions, version);
            }
            TransactionOperation::Verify { producer, partitions } => {
                match self.verify(&id, producer, &partitions) {
                    Ok(in_transaction) => {
                        self.respond_to_verification(call, &id, &partitions, in_transaction)
                    }
                    Err(error) => self.reject(call, error),
                }
            }
            TransactionOperation::End {
                producer,
                commits: is_commit,
                version,
                spare: unused_producer_id,
            } => {
                self.end_transaction(call, &id, producer, is_commit, version, unused_producer_id);
            }
            TransactionOperation::Describe => {
                let view = self.transactions.get(&id).and_then(|transaction| transaction.view(&id));
                let response = view.map(|view| TransactionResponse::Described(Box::new(view)));
                let unknown = TransactionResponse::Refused(ErrorCode::TransactionalIdNotFound);
                self.reply(call, response.unwrap_or(unknown));
            }
            TransactionOperation::List(_) => {}
        }
    }

    fn list(&mut self, call: CallId, filter: &ListFilter) {
        let response = TransactionResponse::Listed(self.matching_views(filter));
        self.reply(call, response);
    }

    fn init_producer_id(
        &mut self,
        call: CallId,
        id: &Name,
        timeout_ms: i32,
        previous_producer: Option<ProducerIdAndEpoch>,
        unused_producer_id: Option<i64>,
    ) {
        if timeout_ms <= 0 || timeout_ms > self.config.max_timeout_ms {
            return self.reject(call, ErrorCode::InvalidTransactionTimeout);
        }
        let Some(transaction) = self.transactions.get(id) else {
            let Some(producer_id) = unused_producer_id else {
                return self.reply(call, TransactionResponse::NeedsProducerId);
            };
            if !self.has_capacity() {
                return self.reject(call, ErrorCode::CoordinatorNotAvailable);
            }
            let first = TransactionValue::new(producer_id, timeout_ms, self.wall_ms);
            return self.begin_init_transition(call, id, first);
        };
        let retry =
            TransactionOperation::Init { timeout_ms, former: previous_producer, spare: unused_producer_id };
        let Some(value) = transaction.value.as_ref().filter(|_| !transaction.has_pending_transition) else {
            return self.queue_request(call, id, retry);
        };
        if previous_producer.is_some_and(|previous_producer| !value.is_valid_producer(previous_producer)) {
            return self.reject(call, ErrorCode::ProducerFenced);
        }
        match value.state {
            State::PrepareCommit | State::PrepareAbort => self.queue_request(call, id, retry),
            State::Ongoing => {
                // Abort the open transaction, which fences the previous producer.
                let next =
                    value.prepare_end(false, FIRST_VERSION_WITH_EPOCH_BUMP, unused_producer_id, self.wall_ms);
                self.begin_transition(id, Some(next), None);
                self.queue_request(call, id, retry);
            }
            State::Empty | State::CompleteCommit | State::CompleteAbort => {
                let may_have_lost_epochs = self.topics.may_have_lost_state(id, value.producer_id);
                match value.prepare_init(
                    previous_producer,
                    unused_producer_id,
                    may_have_lost_epochs,
                    timeout_ms,
                    self.wall_ms,
                ) {
                    InitOutcome::Next(next) => self.begin_init_transition(call, id, next),
                    InitOutcome::NeedsProducerId => self.reply(call, TransactionResponse::NeedsProducerId),
                    InitOutcome::Fenced => self.reject(call, ErrorCode::ProducerFenced),
                }
            }
        }
    }

    fn begin_init_transition(&mut self, call: CallId, id: &Name, value: TransactionValue) {
        let response = TransactionResponse::Producer(value.producer());
        self.begin_transition(id, Some(value), Some((call, response)));
    }

    fn add_partitions(
        &mut self,
        call: CallId,
        id: &Name,
        producer: ProducerIdAndEpoch,
        partitions: Vec<(Name, i32)>,
        version: i16,
    ) {
        let Some(transaction) = self.transactions.get(id) else {
            return self.reject(call, ErrorCode::InvalidProducerIdMapping);
        };
        let value = transaction
            .value
            .as_ref()
            .filter(|value| !transaction.has_pending_transition && !value.state.is_preparing());
        let Some(value) = value else {
            return self.queue_request(call, id, TransactionOperation::Add { producer, partitions, version });
        };
        if let Some(error) = producer_mismatch(value, producer) {
            return self.reject(call, error);
        }
        let Some(partitions) = self.resolve_topic_ids(&partitions) else {
            return self.reject(call, ErrorCode::UnknownTopicOrPartition);
        };
        let Some(value) = self.transactions.get(id).and_then(|transaction| transaction.value.as_ref()) else {
            return;
        };
        let are_all_added = partitions.iter().all(|partition| value.partitions.contains(partition));
        if value.state == State::Ongoing && are_all_added {
            return self.reply(call, TransactionResponse::Added);
        }
        if value.partitions.len() + partitions.len() > PARTITIONS_MAX {
            return self.reject(call, ErrorCode::InvalidRequest);
        }
        let next = value.with_partitions(partitions, version, self.wall_ms);
        self.begin_transition(id, Some(next), Some((call, TransactionResponse::Added)));
    }

    /// Adds the topic id to each partition. Returns `None` if any partition does not exist.
    fn resolve_topic_ids(&self, partitions: &[(Name, i32)]) -> Option<Vec<TopicPartition>> {
        let resolved = partitions.iter().map(|(topic, partition)| {
            let known_topic =
                self.topics.topic(topic).filter(|known_topic| known_topic.has_partition(*partition))?;
            Some(TopicPartition { topic: known_topic.name, topic_id: known_topic.id, partition: *partition })
        });
        resolved.collect()
    }

    /// Whether a request refers to partitions missing from this node's metadata. They may have just been
    /// created.
    #[must_use]
    pub fn references_unknown_topics(&self, request: &TransactionRequest) -> bool {
        match &request.question {
            TransactionOperation::Add { partitions, .. } => {
                self.is_active() && self.resolve_topic_ids(partitions).is_none()
            }
            _ => false,
        }
    }

    /// Returns whether each partition is in the transaction. A pending state transition is ignored, because
    /// the partition leader that sent the request checks separately whether a marker has been written.
    fn verify(
        &self,
        id: &Name,
        producer: ProducerIdAndEpoch,
        partitions: &[(Name, i32)],
    ) -> Result<Vec<bool>, ErrorCode> {
        let value = self.transactions.get(id).and_then(|known| known.value.as_ref());
        let value = value.ok_or(ErrorCode::InvalidProducerIdMapping)?;
        if let Some(error) = producer_mismatch(value, producer) {
            return Err(error);
        }
        if value.state.is_preparing() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        let is_in_transaction = |(topic, partition): &(Name, i32)| {
            value.partitions.iter().any(|known| known.partition == *partition && known.topic == *topic)
        };
        Ok(partitions.iter().map(is_in_transaction).collect())
    }

    /// Responds to a verification request. `in_transaction` has one flag per partition, which is true if the client
    /// added a partition with that name. Markers are addressed by topic id, so if such a topic has since been
    /// re-created, the new topic is first added to the transaction. Kafka also accepts a write to the
    /// re-created topic.
    fn respond_to_verification(
        &mut self,
        call: CallId,
        id: &Name,
        partitions: &[(Name, i32)],
        in_transaction: Vec<bool>,
    ) {
        let Some(transaction) = self.transactions.get(id) else { return };
        let Some(value) = &transaction.value else { return };
        let confirmed =
            partitions.iter().zip(&in_transaction).filter(|(_, is_in_transaction)| **is_in_transaction);
        let current = confirmed
            .filter_map(|(partition, _)| self.resolve_topic_ids(std::slice::from_ref(partition)))
            .flatten();
        let recreated: Vec<TopicPartition> =
            current.filter(|current| !value.partitions.contains(current)).collect();
        let response = TransactionResponse::Verified(in_transaction);
        if recreated.is_empty() || is_planted(Bug::VerifiedByName) {
            return self.reply(call, response);
        }
        if transaction.has_pending_transition {
            return self.reject(call, ErrorCode::ConcurrentTransactions);
        }
        let mut next = value.with_partitions(recreated.iter().cloned(), value.client_version, self.wall_ms);
        // Each re-created partition replaces the deleted partition with the same name.
        let is_replaced = |old: &TopicPartition| {
            recreated
                .iter()
                .any(|new| (&new.topic, new.partition) == (&old.topic, old.partition) && new != old)
        };
        next.partitions.retain(|partition| !is_replaced(partition));
        self.begin_transition(id, Some(next), Some((call, response)));
    }

    fn end_transaction(
        &mut self,
        call: CallId,
        id: &Name,
        producer: ProducerIdAndEpoch,
        is_commit: bool,
        version: i16,
        unused_producer_id: Option<i64>,
    ) {
        let Some(transaction) = self.transactions.get(id) else {
            return self.reject(call, ErrorCode::InvalidProducerIdMapping);
        };
        let retry =
            TransactionOperation::End { producer, commits: is_commit, version, spare: unused_producer_id };
        let Some(value) = &transaction.value else { return self.queue_request(call, id, retry) };
        let validated = match version >= FIRST_VERSION_WITH_EPOCH_BUMP {
            true if transaction.has_pending_transition => Err(ErrorCode::ConcurrentTransactions),
            true => value.validate_end_with_bump(producer, is_commit),
            false => value.validate_end(producer, is_commit, transaction.has_pending_transition),
        };
        // A recovery may have lost some partitions of this transaction, or all of it (core/docs/safety.md, rule 27). Only an
        // epoch of its own proves that it is the one that has ended.
        let may_be_incomplete = |decision| {
            (decision == EndTxnDecision::Begin || version < FIRST_VERSION_WITH_EPOCH_BUMP)
                && self.topics.may_have_lost_state(id, producer.id)
        };
        match validated {
            Err(ErrorCode::ConcurrentTransactions) => self.queue_request(call, id, retry),
            Err(error) => self.reject(call, error),
            Ok(decision) if is_commit && may_be_incomplete(decision) => {
                self.reject(call, ErrorCode::ProducerFenced)
            }
            Ok(EndTxnDecision::AlreadyEnded) => {
                let response = TransactionResponse::Producer(value.producer());
                self.reply(call, response);
            }
            Ok(EndTxnDecision::Begin)
                if value.needs_next_producer_id(version) && unused_producer_id.is_none() =>
            {
                self.reply(call, TransactionResponse::NeedsProducerId);
            }
            Ok(EndTxnDecision::Begin) => {
                let next = value.prepare_end(is_commit, version, unused_producer_id, self.wall_ms);
                let response = TransactionResponse::Producer(next.prepare_complete(self.wall_ms).producer());
                self.begin_transition(id, Some(next), Some((call, response)));
            }
        }
    }
}

impl TransactionCoordinator {
    /// Queues a request until the pending operation ends. The request is rejected if that takes too long.
    fn queue_request(&mut self, call: CallId, id: &Name, request: TransactionOperation) {
        let transaction = self
            .transactions
            .get_mut(id)
            .filter(|transaction| transaction.queued_requests.len() < QUEUED_REQUESTS_MAX);
        let Some(transaction) = transaction else {
            return self.reject(call, ErrorCode::ConcurrentTransactions);
        };
        transaction.queued_requests.push((call, TransactionRequest { id: id.clone(), question: request }));
        let timeout = TransactionTimer::WaitTimeout(id.clone());
        if !self.timers.is_scheduled(&timeout) {
            self.timers.schedule(timeout, self.now_ms + WAIT_TIMEOUT_MS);
        }
    }

    /// Rejects the queued requests of an id with CONCURRENT_TRANSACTIONS.
    pub(super) fn expire_requests(&mut self, id: &Name) {
        let Some(transaction) = self.transactions.get_mut(id) else { return };
        let waiting = std::mem::take(&mut transaction.queued_requests);
        waiting.into_iter().for_each(|(call, _)| self.reject(call, ErrorCode::ConcurrentTransactions));
    }
}

/// The result of validating an EndTxn request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndTxnDecision {
    /// Begin to commit or abort the transaction.
    Begin,
    /// The transaction has already ended with this outcome; repeat the response.
    AlreadyEnded,
}

impl TransactionValue {
    /// Validates EndTxn from a client whose epoch is not bumped between transactions.
    pub(super) fn validate_end(
        &self,
        producer: ProducerIdAndEpoch,
        is_commit: bool,
        has_pending_transition: bool,
    ) -> Result<EndTxnDecision, ErrorCode> {
        if let Some(error) = producer_mismatch(self, producer) {
            return Err(error);
        }
        if has_pending_transition {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        match (self.state, is_commit) {
            (State::Ongoing, _) => Ok(EndTxnDecision::Begin),
            (State::PrepareCommit, true) | (State::PrepareAbort, false) => {
                Err(ErrorCode::ConcurrentTransactions)
            }
            (State::CompleteCommit, true) | (State::CompleteAbort, false) => Ok(EndTxnDecision::AlreadyEnded),
            _ => Err(ErrorCode::InvalidTxnState),
        }
    }

    /// Validates EndTxn from a client whose epoch is bumped after each transaction. The epoch distinguishes a
    /// retry from a request for the next transaction.
    pub(super) fn validate_end_with_bump(
        &self,
        producer: ProducerIdAndEpoch,
        is_commit: bool,
    ) -> Result<EndTxnDecision, ErrorCode> {
        let is_after_last_epoch =
            self.previous_producer_id == producer.id && producer.epoch == i16::MAX - 1 && self.epoch == 0;
        if producer.id != self.producer_id && !is_after_last_epoch {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        let is_current = producer == self.producer();
        let is_retry = is_after_last_epoch
            || (producer.id == self.producer_id && producer.epoch.checked_add(1) == Some(self.epoch));
        let invalid = Err(ErrorCode::InvalidTxnState);
        match (self.state, is_commit) {
            (State::Ongoing, _) if is_current => Ok(EndTxnDecision::Begin),
            (State::Empty, false) if is_current => Ok(EndTxnDecision::Begin),
            (State::Empty, true) if is_current => invalid,
            // This EndTxn is for the next transaction, but not all markers of the previous transaction are
            // written yet. Kafka would fence such a client as a zombie.
            (State::PrepareCommit | State::PrepareAbort, _) if is_current => {
                Err(ErrorCode::ConcurrentTransactions)
            }
            (State::PrepareCommit, true) | (State::PrepareAbort, false) if is_retry => {
                Err(ErrorCode::ConcurrentTransactions)
            }
            (State::PrepareCommit | State::PrepareAbort, _) if is_retry => invalid,
            (State::CompleteCommit | State::CompleteAbort, false) if is_current => Ok(EndTxnDecision::Begin),
            (State::CompleteCommit | State::CompleteAbort, true) if is_current => invalid,
            // Epoch `i16::MAX` is reserved for fencing and is never given to a client.
            (State::CompleteCommit, true) | (State::CompleteAbort, false)
                if is_retry && self.epoch != i16::MAX =>
            {
                Ok(EndTxnDecision::AlreadyEnded)
            }
            (State::CompleteCommit | State::CompleteAbort, _) if is_retry && self.epoch != i16::MAX => {
                invalid
            }
            _ => Err(ErrorCode::ProducerFenced),
        }
    }
}

/// Returns an error if the producer id or epoch is not the current one for the transactional id.
fn producer_mismatch(value: &TransactionValue, producer: ProducerIdAndEpoch) -> Option<ErrorCode> {
    match value.producer_id == producer.id {
        false => Some(ErrorCode::InvalidProducerIdMapping),
        true => (value.epoch != producer.epoch).then_some(ErrorCode::ProducerFenced),
    }
}
