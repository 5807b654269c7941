//! Handles Produce on the shard that owns the partitions: validates each batch, proposes it, waits for its
//! entry, and replies once.
//!
//! A shard's part of a request (a "slice") is answered when each of its batches has an outcome: rejected,
//! applied, or timed out. If the WAL or the memory budget is full, batches wait in `stalled`, in arrival
//! order, until there is capacity or they time out (`memory.rs`; core/docs/safety.md, rules 4 and 7). If the
//! disk is full (`disk_space/`), batches do not wait, but are rejected with KAFKA_STORAGE_ERROR, which clients
//! retry (rule 5). Batches also wait during a leadership transfer (`waiting_batches.rs`).

use std::collections::VecDeque;

use bytes::BytesMut;
use chronik_core_coordinator::share::ShareMessage;
use chronik_core_coordinator::transaction::ProducerIdAndEpoch;
use chronik_core_metadata::registry::OWNED_REASON;
use chronik_net_codec::ErrorCode;
use chronik_raft::driver::Proposal;
use chronik_raft::error::ProposeError;
use chronik_wal::batch;
use chronik_wal::entry::EntryKind;
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId, Term};

use super::mirrored;
use super::waiting_batches::WaitingBatch;
use crate::Timer;
use crate::clients::ClientRequests;
use crate::clients::producers::rejection_at_limit;
use crate::context::ShardContext;
use crate::disk_space::Admission;
use crate::message::{Acks, Call, HeaderTrust, ProduceItem, ProduceOutcome, ProduceSlice, Reply};
use crate::metrics::limits::Limit;
use crate::metrics::pauses::Cause;
use crate::partition::append::{AcceptedBatch, AppendCheck};
use crate::partition::{Partition, Waiter, WaiterKind};
use crate::shares::DEAD_LETTER_WRITE_TIMEOUT_MS;

/// Approximate overhead of an entry in the WAL and in memory.
const ENTRY_OVERHEAD_BYTES: u64 = 128;

/// Bytes of batches after which the rest waits for the next shard step. Validating this much takes a few milliseconds.
const STEP_BYTES_MAX: usize = 8 << 20;

/// Bytes that a record counts as towards [`STEP_BYTES_MAX`] at least, because tiny records take longer per byte.
const STEP_RECORD_BYTES_MIN: usize = 80;

/// Timeout for requests that wait only for the leader's own disk.
pub(crate) const LOCAL_TIMEOUT_MS: u64 = 30_000;

/// Minimum timeout, so that even a request with a timeout of zero waits for one disk write.
const TIMEOUT_MIN_MS: u64 = 100;

/// A produce request in which some batches have no outcome yet.
#[derive(Debug)]
pub struct PendingProduce {
    requester: ProduceRequester,
    pending_count: usize,
    began_ms: u64,
    deadline_ms: u64,
    outcomes: Vec<Option<ProduceOutcome>>,
}

impl PendingProduce {
    /// Returns whether more than half of the request's timeout has passed.
    pub(super) fn is_late(&self, now_ms: u64) -> bool {
        2 * now_ms > self.began_ms + self.deadline_ms
    }
}

/// The sender of a produce request.
#[derive(Debug)]
enum ProduceRequester {
    Client(Call),
    /// The leader of a share group's partition, with its request to write dead letters.
    ShareGroup(NodeId, Box<ShareMessage>),
}

/// The batches of a request that wait for capacity, with their indexes in the request.
#[derive(Debug)]
pub struct StalledProduce {
    slice: u64,
    acks: Acks,
    items: VecDeque<(u32, ProduceItem)>,
}

pub(super) fn success_outcome(
    partition: Option<&Partition>,
    base_offset: KafkaOffset,
    log_append_time_ms: i64,
) -> ProduceOutcome {
    let mut outcome = ProduceOutcome::rejected(ErrorCode::None);
    outcome.base_offset = base_offset;
    outcome.log_append_time_ms = log_append_time_ms;
    if let Some(partition) = partition {
        outcome.log_start_offset = partition.log_start;
    }
    outcome
}

impl ClientRequests {
    pub(crate) fn produce(&mut self, context: &mut ShardContext, call: Call, slice: ProduceSlice) {
        if self.stalled.len() >= context.limits.pending_max {
            return context.reply(call, Reply::Unavailable);
        }
        if !context.is_serving() {
            return self.reject_produce(context, call, &slice);
        }
        self.begin_produce(context, ProduceRequester::Client(call), slice);
    }

    /// Appends a share group's batch to a partition of its dead-letter topic.
    pub(crate) fn produce_dead_letters(
        &mut self,
        context: &mut ShardContext,
        from: NodeId,
        group: RaftGroupId,
        mut message: ShareMessage,
    ) {
        if self.stalled.len() >= context.limits.pending_max || !context.is_serving() {
            return context.send_share_response(from, message.reply(ErrorCode::NotLeaderOrFollower));
        }
        let records = message.records.take().unwrap_or_default().into();
        let items = vec![ProduceItem { group, records, header: HeaderTrust::Claimed, transaction: None }];
        let slice = ProduceSlice { acks: Acks::All, timeout_ms: DEAD_LETTER_WRITE_TIMEOUT_MS, items };
        self.begin_produce(context, ProduceRequester::ShareGroup(from, Box::new(message)), slice);
    }

    fn begin_produce(
        &mut self,
        context: &mut ShardContext,
        requester: ProduceRequester,
        slice: ProduceSlice,
    ) {
        let number = context.allocate_number();
        let began_ms = context.now.mono_ms;
        let deadline_ms = began_ms + timeout_ms(&slice);
        let pending_count = slice.items.len();
        let outcomes = vec![None; pending_count];
        self.produces
            .insert(number, PendingProduce { requester, pending_count, began_ms, deadline_ms, outcomes });
        context.set_timer(deadline_ms, Timer::Produce(number));
        let items = (0..).zip(slice.items).collect();
        self.stalled.push_back(StalledProduce { slice: number, acks: slice.acks, items });
        if pending_count == 0 {
            self.finish_produce(context, number);
        } else if self.stalled.len() == 1 {
            self.retry_stalled(context);
        }
    }

    /// Rejects a request because this node is shutting down, and reports the new leaders.
    fn reject_produce(&mut self, context: &mut ShardContext, call: Call, slice: &ProduceSlice) {
        let outcomes: Vec<_> =
            slice.items.iter().map(|item| context.not_leader_outcome(item.group)).collect();
        let has_leader_hint = outcomes.iter().any(|outcome| outcome.leader.is_some());
        context.reply(call, if has_leader_hint { Reply::Produce(outcomes) } else { Reply::Unavailable });
    }

    /// Proposes stalled batches, oldest first, while there is capacity. Works batch by batch, because a whole
    /// request may exceed the total capacity.
    pub(crate) fn retry_stalled(&mut self, context: &mut ShardContext) {
        while self.step_bytes < STEP_BYTES_MAX
            && let Some(first) = self.stalled.front_mut()
        {
            let (slice, acks) = (first.slice, first.acks);
            let Some((index, item)) = first.items.pop_front() else {
                self.stalled.pop_front();
                continue;
            };
            if let Some(outcome) = context.rejection_for_stalled_quorum(item.group, item.records.len() as u64)
            {
                context.expect_sequence_gaps(item.group);
                self.complete_item(context, slice, index, outcome);
                continue;
            }
            let (has_space, lacks_space) = match context.admit_batch(&item) {
                Admission::Fits => (true, false),
                Admission::Waits => (false, false),
                Admission::LacksSpace => (false, true),
                Admission::Fails(outcome) => {
                    self.complete_item(context, slice, index, outcome);
                    continue;
                }
            };
            // Call `request_space_for` before `has_capacity`. If the batch is too large for a standard WAL segment,
            // that call starts the creation of a larger segment.
            let has_capacity = has_space
                && context.wal.request_space_for(item.records.len())
                && context.has_capacity(item.records.len() as u64)
                // A batch for a partition that another node leads needs no disk space, because it is only
                // rejected with a leader hint.
                && (context.has_space_to_produce() || context.leader_partition(item.group).is_err());
            if !has_capacity && !lacks_space && !context.disk_is_full() {
                if let Some(first) = self.stalled.front_mut() {
                    first.items.push_front((index, item));
                }
                self.stalled_since_ms.get_or_insert(context.now.mono_ms);
                return;
            }
            if let Some(since_ms) = self.stalled_since_ms.take() {
                context.metrics.pauses.record(Cause::Room, context.now.mono_ms.saturating_sub(since_ms));
            }
            let record_count = batch::peek(&item.records).map_or(0, |info| info.record_count.unsigned_abs());
            self.step_bytes += item.records.len().max(record_count as usize * STEP_RECORD_BYTES_MIN);
            let outcome = match has_capacity {
                true => self.validate_and_propose(context, WaitingBatch { slice, index, acks, item }),
                // Waiting does not help until disk space is freed. Return an error, which the client retries.
                false => {
                    context.record_limit_hit(Limit::DiskSpace, lacks_space.into());
                    context.expect_sequence_gaps(item.group);
                    Some(ProduceOutcome::rejected(ErrorCode::KafkaStorageError))
                }
            };
            if let Some(outcome) = outcome {
                self.complete_item(context, slice, index, outcome);
            }
        }
    }

    /// Ends a shard step. Returns whether batches wait only for the next one.
    pub(crate) fn end_step(&mut self) -> bool {
        std::mem::take(&mut self.step_bytes) >= STEP_BYTES_MAX && !self.stalled.is_empty()
    }

    /// Returns whether a batch is part of a client's request, unlike a dead letter.
    pub(super) fn is_from_client(&self, slice: u64) -> bool {
        self.produces
            .get(&slice)
            .is_some_and(|pending| matches!(pending.requester, ProduceRequester::Client(_)))
    }

    /// Proposes one batch, or holds it while its Raft group accepts no proposals. Returns the outcome if it
    /// is already known.
    pub(crate) fn hold_or_propose(
        &mut self,
        context: &mut ShardContext,
        waiting_batch: WaitingBatch,
    ) -> Option<ProduceOutcome> {
        if self.must_queue(context, waiting_batch.item.group, waiting_batch.item.records.len()) {
            self.hold(context, waiting_batch);
            return None;
        }
        self.propose_now(context, waiting_batch, false)
    }

    /// Proposes one batch. Returns the outcome if it is already known.
    ///
    /// `is_leadership_confirmed` means that this replica's leadership was confirmed at some time after the batch arrived.
    pub(crate) fn propose_now(
        &mut self,
        context: &mut ShardContext,
        waiting_batch: WaitingBatch,
        is_leadership_confirmed: bool,
    ) -> Option<ProduceOutcome> {
        let WaitingBatch { slice, index: position, acks, item } = waiting_batch;
        let term = match context.leader_term(item.group) {
            Ok(term) => term,
            Err(outcome) => return Some(outcome),
        };
        if context.metadata_guard.is_metadata_stale() {
            context.expect_sequence_gaps(item.group);
            return Some(context.not_leader_outcome(item.group));
        }
        if !matches!(item.header, HeaderTrust::Mirrored(_)) && context.is_mirror(item.group) {
            return Some(mirrored::read_only_rejection());
        }
        if let Err(code) = self.check_availability(context, item.group, acks) {
            context.expect_sequence_gaps(item.group);
            return Some(ProduceOutcome::rejected(code));
        }
        let producer = item.transaction.as_ref().and_then(|_| producer_of(&item.records));
        if let Some(producer) = producer.filter(|known| self.must_wait_for_verification(item.group, known.id))
        {
            self.await_verification(context, producer, WaitingBatch { slice, index: position, acks, item });
            return None;
        }
        let requires_zero_sequence = item.transaction.as_ref().is_some_and(|transaction| transaction.adds);
        let accepted = match self.check_batch(
            context,
            item.group,
            item.records,
            item.header,
            requires_zero_sequence,
            term,
        ) {
            AppendCheck::Append(accepted) => accepted,
            AppendCheck::Refused(outcome) => return Some(outcome),
            AppendCheck::OutOfSequence { error, .. }
                if is_leadership_confirmed || context.voter_count(item.group) <= 1 =>
            {
                return Some(ProduceOutcome::rejected(error));
            }
            AppendCheck::OutOfSequence { records, .. } => {
                let item = ProduceItem { records, ..item };
                self.hold_out_of_sequence(context, WaitingBatch { slice, index: position, acks, item });
                return None;
            }
            AppendCheck::NotAdmitted(records) => {
                let item = ProduceItem { records, ..item };
                let Some(producer) = producer else {
                    return Some(ProduceOutcome::rejected(ErrorCode::TransactionalIdAuthorizationFailed));
                };
                self.await_verification(
                    context,
                    producer,
                    WaitingBatch { slice, index: position, acks, item },
                );
                return None;
            }
            AppendCheck::Duplicate { base_offset, log_append_time_ms } => {
                return Some(success_outcome(
                    context.partitions.get(&item.group),
                    base_offset,
                    log_append_time_ms,
                ));
            }
            AppendCheck::InFlight { index, term, base_offset, log_append_time_ms } => {
                let waiting_request =
                    WaiterKind::Produce { slice, item: position, base_offset, log_append_time_ms };
                self.wait_for_acks(context, item.group, Waiter { index, term, who: waiting_request }, acks);
                return None;
            }
        };
        if let Some(rejected) = rejection_at_limit(context, item.group, &accepted.info) {
            return Some(rejected);
        }
        context.metrics.record_produced_batch(&accepted.info);
        match self.propose_batch(context, item.group, accepted) {
            Ok((waiter, base_offset, log_append_time_ms)) => {
                let waiting_request =
                    WaiterKind::Produce { slice, item: position, base_offset, log_append_time_ms };
                self.wait_for_acks(context, item.group, Waiter { who: waiting_request, ..waiter }, acks);
                None
            }
            Err(outcome) => Some(outcome),
        }
    }

    fn check_batch(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        records: BytesMut,
        header: HeaderTrust,
        requires_zero_sequence: bool,
        term: Term,
    ) -> AppendCheck {
        if let HeaderTrust::Mirrored(fetch_term) = header {
            return mirrored::check_mirrored_batch(context, group, records, fetch_term);
        }
        let next_offset = context.driver.log_end_offset(group).unwrap_or_default();
        match context.partitions.get_mut(&group) {
            Some(partition)
                if context.snapshot.is_registry_topic(&partition.name.topic)
                    && header != HeaderTrust::Registry =>
            {
                AppendCheck::Refused(ProduceOutcome::with_message(ErrorCode::PolicyViolation, OWNED_REASON))
            }
            Some(partition) => partition.check_append(
                records,
                header,
                requires_zero_sequence,
                next_offset,
                term,
                context.now,
            ),
            None => AppendCheck::Refused(ProduceOutcome::rejected(context.missing_partition_error(group))),
        }
    }

    fn propose_batch(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        accepted: AcceptedBatch,
    ) -> Result<(Waiter, KafkaOffset, i64), ProduceOutcome> {
        let AcceptedBatch { data, info, log_append_time_ms } = accepted;
        let proposal = Proposal { kind: EntryKind::Batch, data };
        match context.driver.propose(group, proposal) {
            Ok((index, term)) => {
                context.memory.proposed_bytes += info.size_bytes as u64 + ENTRY_OVERHEAD_BYTES;
                context.record_accepted_by(group, info.size_bytes as u64);
                if let Some(partition) = context.partitions.get_mut(&group) {
                    partition.producers.propose(&info, index, term);
                    partition.traffic_in.add(info.size_bytes, context.now.mono_ms);
                }
                let waiting_request = WaiterKind::Coordinator { token: 0 };
                Ok((Waiter { index, term, who: waiting_request }, info.base_offset, log_append_time_ms))
            }
            Err(ProposeError::NotLeader) => Err(context.not_leader_outcome(group)),
            Err(_) => Err(ProduceOutcome::rejected(ErrorCode::NotLeaderOrFollower)),
        }
    }

    /// Checks that the partition is not being restored, and that its ISR is large enough.
    fn check_availability(
        &self,
        context: &ShardContext,
        group: RaftGroupId,
        acks: Acks,
    ) -> Result<(), ErrorCode> {
        let Some(partition) = context.partitions.get(&group) else {
            return Err(context.missing_partition_error(group));
        };
        if partition.is_being_restored() {
            return Err(ErrorCode::KafkaStorageError);
        }
        if acks == Acks::All && partition.in_sync.count() < context.required_in_sync_of(partition) {
            return Err(ErrorCode::NotEnoughReplicas);
        }
        Ok(())
    }

    /// Called when a produce item's entry is applied or is known to be lost.
    pub(crate) fn on_produce_completed(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        waiting_request: WaiterKind,
        is_applied: bool,
    ) {
        let WaiterKind::Produce { slice, item, base_offset, log_append_time_ms } = waiting_request else {
            return;
        };
        let outcome = if is_applied {
            success_outcome(context.partitions.get(&group), base_offset, log_append_time_ms)
        } else {
            context.not_leader_outcome(group)
        };
        self.complete_item(context, slice, item, outcome);
    }

    pub(crate) fn complete_item(
        &mut self,
        context: &mut ShardContext,
        slice: u64,
        item: u32,
        outcome: ProduceOutcome,
    ) {
        let Some(pending) = self.produces.get_mut(&slice) else { return };
        let Some(slot) = pending.outcomes.get_mut(item as usize) else { return };
        if slot.replace(outcome).is_none() {
            pending.pending_count -= 1;
        }
        if pending.pending_count == 0 {
            self.finish_produce(context, slice);
        }
    }

    /// Handles a request's timeout. Batches without an outcome get REQUEST_TIMED_OUT, and those not yet
    /// proposed are dropped.
    pub(crate) fn produce_timed_out(&mut self, context: &mut ShardContext, slice: u64) {
        if let Ok(index) = self.stalled.binary_search_by_key(&slice, |stalled| stalled.slice) {
            let stalled = self.stalled.remove(index);
            stalled
                .into_iter()
                .flat_map(|stalled| stalled.items)
                .for_each(|(_, item)| context.expect_sequence_gaps(item.group));
        }
        self.finish_produce(context, slice);
    }

    fn finish_produce(&mut self, context: &mut ShardContext, slice: u64) {
        let Some(pending) = self.produces.remove(&slice) else { return };
        context.timers.remove(&(pending.deadline_ms, Timer::Produce(slice)));
        let timed_out = || ProduceOutcome::rejected(ErrorCode::RequestTimedOut);
        let outcomes = pending.outcomes.into_iter().map(|outcome| outcome.unwrap_or_else(timed_out));
        let outcomes: Vec<ProduceOutcome> = outcomes.collect();
        match pending.requester {
            ProduceRequester::Client(call) => context.reply(call, Reply::Produce(outcomes)),
            ProduceRequester::ShareGroup(node, message) => {
                context.send_share_response(node, message.reply(outcomes[0].error))
            }
        }
    }
}

/// Returns the producer of a batch if the batch is transactional.
fn producer_of(records: &[u8]) -> Option<ProducerIdAndEpoch> {
    let info = batch::peek(records).ok().filter(|info| info.is_transactional())?;
    Some(ProducerIdAndEpoch { id: info.producer_id, epoch: info.producer_epoch })
}

/// Returns the timeout of a request. Kafka's `timeout.ms` limits the wait for replicas, so it applies only to
/// acks=all.
fn timeout_ms(slice: &ProduceSlice) -> u64 {
    match slice.acks {
        Acks::All => u64::from(slice.timeout_ms).max(TIMEOUT_MIN_MS),
        Acks::None | Acks::Leader => LOCAL_TIMEOUT_MS,
    }
}
