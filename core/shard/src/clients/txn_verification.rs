//! Transaction verification (KIP-890): a write that would begin a transaction in a partition
//! waits until the transaction coordinator has approved it.
//!
//! ```text
//! first batch or offsets ─▶ MayBegin ─▶ coordinator ─▶ Begin ─▶ proposed, followed by the producer's later writes in order
//! ```
//! Without verification, a batch that was delayed past the end of its transaction would open a hanging
//! transaction. Later writes in the same transaction need no verification. The partition leader owns this
//! state. The coordinator's approval becomes invalid once a marker for the producer has been proposed
//! (`wal::producer_state`).
//!
//! Bounds: waiting batches count against the shard's memory budget, and each verification times out after
//! [`TIMEOUT_MS`], or [`CONGESTED_TIMEOUT_MS`] on a congested network.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use chronik_core_coordinator::transaction::ProducerIdAndEpoch;
use chronik_core_coordinator::{GroupRequest, RequestKind};
use chronik_core_metadata::names::TRANSACTION_STATE;
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{NodeId, RaftGroupId};
use kafka_protocol::ResponseError;

use super::ClientRequests;
use super::waiting_batches::WaitingBatch;
use crate::Timer;
use crate::context::ShardContext;
use crate::message::{
    Call, PeerMessage, ProduceOutcome, ProduceTransaction, Reply, TransactionMessage, VerificationRequest,
};

/// Timeout for the coordinator's response. The coordinator may first have to wait for the previous
/// transaction to end. Clients retry after a timeout.
const TIMEOUT_MS: u64 = 2_000;

/// The timeout while the network to the coordinator is congested, because a retry would be just as late. It is shorter than
/// the request timeout of clients.
const CONGESTED_TIMEOUT_MS: u64 = 24_000;

/// First TxnOffsetCommit version in which the client relies on the coordinators to add the partition.
const IMPLICIT_ADD_MIN_VERSION: i16 = 5;

/// A write that waits for verification.
#[derive(Debug)]
enum UnverifiedWrite {
    Batch(WaitingBatch),
    /// Offsets that are committed in a transaction.
    Offsets(Call, Box<GroupRequest>),
}

/// A pending verification request, and the writes that wait for its response.
#[derive(Debug)]
struct PendingVerification {
    number: u64,
    transaction: Arc<ProduceTransaction>,
    /// The coordinator's node when the request was sent.
    node: Option<NodeId>,
    sent_ms: u64,
    deadline_ms: u64,
    waiting: VecDeque<UnverifiedWrite>,
}

/// The pending verification requests, by partition and producer.
#[derive(Debug, Default)]
pub(super) struct Verifications {
    pending: BTreeMap<(RaftGroupId, i64), PendingVerification>,
}

impl Verifications {
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }
}

/// A verified request that can now be passed to its group coordinator.
pub(crate) type VerifiedOffsets = (Call, RaftGroupId, Box<GroupRequest>);

impl ClientRequests {
    /// Returns whether earlier batches of the producer are waiting for verification, in which case a new
    /// batch must wait too.
    pub(super) fn must_wait_for_verification(&self, group: RaftGroupId, producer_id: i64) -> bool {
        self.verifications.pending.contains_key(&(group, producer_id))
    }

    /// Makes a batch wait for its transaction to be verified.
    pub(super) fn await_verification(
        &mut self,
        context: &mut ShardContext,
        producer: ProducerIdAndEpoch,
        batch: WaitingBatch,
    ) {
        let Some(transaction) = batch.item.transaction.clone() else { return };
        context.memory.held_bytes += batch.bytes();
        self.send_to_coordinator(
            context,
            batch.item.group,
            producer,
            transaction,
            UnverifiedWrite::Batch(batch),
        );
    }

    /// Queues a TxnOffsetCommit request whose transaction needs verification, and returns `None`. Returns any
    /// other request unchanged, so that the caller can serve it.
    pub(crate) fn verify_offset_commit(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        group: RaftGroupId,
        request: Box<GroupRequest>,
    ) -> Option<Box<GroupRequest>> {
        let RequestKind::TxnOffsetCommit(commit) = &request.kind else { return Some(request) };
        let producer = ProducerIdAndEpoch { id: commit.producer_id.0, epoch: commit.producer_epoch };
        let Ok((partition, _)) = context.leader_partition(group) else { return Some(request) };
        let is_verified = partition.producers.is_verified(producer.id, producer.epoch);
        if is_verified && !self.must_wait_for_verification(group, producer.id) {
            return Some(request);
        }
        let adds_partition = request.version >= IMPLICIT_ADD_MIN_VERSION;
        let id: Arc<str> = commit.transactional_id.as_str().into();
        let transaction =
            Arc::new(ProduceTransaction { id, adds: adds_partition, knows_abortable: adds_partition });
        self.send_to_coordinator(
            context,
            group,
            producer,
            transaction,
            UnverifiedWrite::Offsets(call, request),
        );
        None
    }

    fn send_to_coordinator(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        producer: ProducerIdAndEpoch,
        transaction: Arc<ProduceTransaction>,
        waiting: UnverifiedWrite,
    ) {
        if let Some(pending) = self.verifications.pending.get_mut(&(group, producer.id)) {
            return pending.waiting.push_back(waiting);
        }
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        let number = partition.producers.start_verification(producer.id, producer.epoch);
        let request = VerificationRequest {
            group,
            number,
            id: transaction.id.clone(),
            producer,
            topic: partition.name.topic.clone(),
            partition: partition.name.index,
            adds: transaction.adds,
        };
        let coordinator = context.snapshot.coordinator_partition(TRANSACTION_STATE, &request.id);
        let coordinator = coordinator.and_then(|(_, view)| Some((view.group, view.leader?.node)));
        // Without a coordinator the verification times out immediately, and the client retries later.
        let deadline_ms = context.now.mono_ms + coordinator.map_or(0, |_| TIMEOUT_MS);
        let pending = PendingVerification {
            number,
            transaction,
            node: coordinator.map(|(_, node)| node),
            sent_ms: context.now.mono_ms,
            deadline_ms,
            waiting: VecDeque::from([waiting]),
        };
        self.verifications.pending.insert((group, producer.id), pending);
        context.set_timer(deadline_ms, Timer::Verification(group, producer.id));
        if let Some((to, node)) = coordinator {
            let message = TransactionMessage::MayBegin(request);
            context.send_to_node(node, PeerMessage::Transaction { group: to, message });
        }
    }

    /// Handles the coordinator's response. Returns the offset commits that may proceed now.
    pub(crate) fn on_verification_response(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        producer_id: i64,
        number: u64,
        error: ErrorCode,
    ) -> Vec<VerifiedOffsets> {
        let key = (group, producer_id);
        if self.verifications.pending.get(&key).is_none_or(|pending| pending.number != number) {
            return Vec::new();
        }
        let Some(pending) = self.verifications.pending.remove(&key) else { return Vec::new() };
        context.timers.remove(&(pending.deadline_ms, Timer::Verification(group, producer_id)));
        let Some(partition) = context.partitions.get_mut(&group) else { return Vec::new() };
        let mut error = error;
        if error == ErrorCode::None && !partition.producers.complete_verification(producer_id, number) {
            // A marker was written meanwhile. It may be a late repetition of the previous transaction's, so the client
            // must retry. If this transaction has ended, the coordinator then says so.
            error = ErrorCode::CoordinatorNotAvailable;
        }
        if error == ErrorCode::None
            && partition.producers.missing_marker(producer_id).is_some()
            && self.abort_unended_transaction(context, group, producer_id).is_err()
        {
            error = ErrorCode::CoordinatorNotAvailable;
        }
        if error != ErrorCode::None {
            if let Some(partition) = context.partitions.get_mut(&group) {
                partition.producers.cancel_verification(producer_id, number);
            }
            self.reject_waiting(context, pending, error);
            return Vec::new();
        }
        let mut verified = Vec::new();
        for waiting in pending.waiting {
            match waiting {
                UnverifiedWrite::Batch(batch) => {
                    context.memory.held_bytes -= batch.bytes();
                    self.propose_verified(context, batch);
                }
                UnverifiedWrite::Offsets(call, request) => verified.push((call, group, request)),
            }
        }
        verified
    }

    /// Ends a verification at its deadline, unless the response is probably just late.
    pub(crate) fn on_verification_timer(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        producer_id: i64,
    ) {
        let Some(pending) = self.verifications.pending.get_mut(&(group, producer_id)) else { return };
        let now_ms = context.now.mono_ms;
        let coordinator = context.snapshot.coordinator_partition(TRANSACTION_STATE, &pending.transaction.id);
        let is_late = coordinator
            .and_then(|(_, view)| view.leader)
            .is_some_and(|leader| pending.node == Some(leader.node) && context.is_congested(leader.node));
        if is_late && now_ms < pending.sent_ms + CONGESTED_TIMEOUT_MS {
            pending.deadline_ms = now_ms + TIMEOUT_MS;
            context.set_timer(pending.deadline_ms, Timer::Verification(group, producer_id));
        } else {
            self.verification_timed_out(context, group, producer_id);
        }
    }

    /// Handles a verification that has timed out.
    fn verification_timed_out(&mut self, context: &mut ShardContext, group: RaftGroupId, producer_id: i64) {
        let Some(pending) = self.verifications.pending.remove(&(group, producer_id)) else { return };
        if let Some(partition) = context.partitions.get_mut(&group) {
            partition.producers.cancel_verification(producer_id, pending.number);
        }
        self.reject_waiting(context, pending, ErrorCode::CoordinatorNotAvailable);
    }

    /// Rejects all writes that wait for verification. Shutdown does not wait for them, because the
    /// coordinator may have stopped.
    pub(crate) fn reject_unverified(&mut self, context: &mut ShardContext) {
        while let Some((&(group, producer_id), pending)) = self.verifications.pending.first_key_value() {
            context.timers.remove(&(pending.deadline_ms, Timer::Verification(group, producer_id)));
            self.verification_timed_out(context, group, producer_id);
        }
    }

    /// Rejects a partition's pending verifications because this replica lost leadership or the partition was
    /// deleted.
    pub(crate) fn reject_verifications(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let group_verifications = self.verifications.pending.range((group, i64::MIN)..=(group, i64::MAX));
        let producers: Vec<i64> = group_verifications.map(|((_, producer_id), _)| *producer_id).collect();
        for producer_id in producers {
            if let Some(pending) = self.verifications.pending.remove(&(group, producer_id)) {
                context.timers.remove(&(pending.deadline_ms, Timer::Verification(group, producer_id)));
                self.reject_waiting(context, pending, ErrorCode::NotLeaderOrFollower);
            }
        }
    }

    fn reject_waiting(&mut self, context: &mut ShardContext, pending: PendingVerification, error: ErrorCode) {
        for waiting in pending.waiting {
            match waiting {
                UnverifiedWrite::Batch(batch) => {
                    context.memory.held_bytes -= batch.bytes();
                    let outcome = match error {
                        ErrorCode::NotLeaderOrFollower => context.not_leader_outcome(batch.item.group),
                        error => ProduceOutcome::rejected(produce_error(error, &pending.transaction)),
                    };
                    context.expect_sequence_gaps(batch.item.group);
                    self.complete_item(context, batch.slice, batch.index, outcome);
                }
                UnverifiedWrite::Offsets(call, request) => {
                    let response = request.rejected(offset_commit_error(error, request.version));
                    context.reply(call, Reply::Group(Box::new(response)));
                }
            }
        }
    }
}

/// Maps a verification error to the error for the producer. Older clients do not retry on coordinator errors,
/// but do on NOT_ENOUGH_REPLICAS.
fn produce_error(error: ErrorCode, transaction: &ProduceTransaction) -> ErrorCode {
    match error {
        ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator => ErrorCode::NotEnoughReplicas,
        ErrorCode::ConcurrentTransactions if !transaction.adds => ErrorCode::NotEnoughReplicas,
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if !transaction.knows_abortable => ErrorCode::InvalidTxnState,
        error => error,
    }
}

fn offset_commit_error(error: ErrorCode, version: i16) -> ResponseError {
    match error {
        ErrorCode::CoordinatorNotAvailable
        | ErrorCode::ConcurrentTransactions
        | ErrorCode::CoordinatorLoadInProgress => ResponseError::CoordinatorLoadInProgress,
        ErrorCode::NotLeaderOrFollower => ResponseError::NotCoordinator,
        ErrorCode::ProducerFenced => ResponseError::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < IMPLICIT_ADD_MIN_VERSION => {
            ResponseError::InvalidTxnState
        }
        error => ResponseError::try_from_code(error.code()).unwrap_or(ResponseError::UnknownServerError),
    }
}
