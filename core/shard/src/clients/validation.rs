//! Decompresses and validates compressed batches that cannot be validated from their header alone, and converts batches
//! to their topic's `compression.type`. This happens before they are proposed. A helper thread does the work, one job at
//! a time.
//!
//! `Partition::must_decompress` selects the batches. The job validates the whole batch and corrects its
//! header, so the shard does not need to read the records. To preserve order, later batches for the same Raft
//! group queue behind a batch that is being validated.
//!
//! Bounds, as in `waiting_batches.rs`: the bytes count against the shard's memory budget, and each batch
//! belongs to a request with a deadline. A validation needs little memory beyond its input, whatever the
//! decompressed size, and a conversion holds one decompressed batch ([`permit`]). A job ends early if its batches grow far beyond their
//! charge, and the next one then waits for capacity. Because only one job runs at a time, the shard's other helper thread
//! stays free.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;
use chronik_net_codec::ErrorCode;
use chronik_wal::batch::{
    BatchError, ProduceLimits, is_slow_to_read, peek, set_max_timestamp, validate_produced,
};
use chronik_wal::compress::{Compression, permit};
use chronik_wal::types::RaftGroupId;

use super::waiting_batches::WaitingBatch;
use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::disk_space::Admission;
use crate::message::{HeaderTrust, ProduceItem, ProduceOutcome};
use crate::metrics::limits::Limit;
use crate::partition::append::{TargetCodec, rejection};
use crate::partition::schema_ids::AcceptedIds;
use crate::{Job, JobOwner};

/// Batches are added to a job until it has this many bytes.
const JOB_BYTES: usize = 1 << 20;

/// A job returns the rest of its batches unprocessed once the others have this many bytes.
const JOB_OUTPUT_BYTES: usize = 2 * JOB_BYTES;

/// Maximum number of batches per job.
const JOB_BATCHES_MAX: usize = 256;

/// A compressed batch that is converted counts as this many times its size, because it may grow.
const CONVERSION_GROWTH: usize = 16;

/// Size from which a snappy batch needs a permit. It may be one block that has to be decompressed whole.
const LARGE_SNAPPY_BYTES: usize = 256 << 10;

/// What a batch still needs. One that needs nothing is queued only to preserve the order.
#[derive(Debug, Default)]
struct Checks {
    limits: Option<ProduceLimits>,
    target_codec: Option<TargetCodec>,
    needs_schema_ids: bool,
    known_ids: Option<Arc<AcceptedIds>>,
    /// Whether the batch has grown in its conversion, and waits for disk space.
    has_grown: bool,
}

impl Checks {
    /// Returns whether the checks may hold a large batch decompressed.
    fn needs_permit(&self, records: &[u8]) -> bool {
        let is_large_snappy = records.len() >= LARGE_SNAPPY_BYTES
            && peek(records).is_ok_and(|info| info.compression() == Ok(Compression::Snappy));
        self.target_codec.is_some() || is_large_snappy && (self.limits.is_some() || self.known_ids.is_some())
    }

    /// Returns the bytes that count against the memory budget while a batch is queued.
    fn charged_bytes(&self, records: &[u8]) -> usize {
        match self.limits.as_ref().filter(|_| self.target_codec.is_some() && is_compressed(records)) {
            Some(limits) => {
                (records.len() * CONVERSION_GROWTH).min(limits.max_message_bytes).max(records.len())
            }
            None => records.len(),
        }
    }
}

/// Returns the partition and the producer whose sequence numbers a batch has, if it is idempotent.
fn sequence_owner(item: &ProduceItem) -> Option<(RaftGroupId, i64)> {
    peek(&item.records).ok().filter(|info| info.has_producer_id()).map(|info| (item.group, info.producer_id))
}

fn is_compressed(records: &[u8]) -> bool {
    peek(records).is_ok_and(|info| info.compression().ok() != Some(Compression::None))
}

/// The batches that are awaiting or undergoing validation, and those queued behind them.
#[derive(Debug, Default)]
pub(crate) struct ValidationQueue {
    /// Queued batches in arrival order.
    waiting: VecDeque<(WaitingBatch, Checks)>,
    /// The batches of the running job, without their records, and the bytes that each is charged with.
    in_flight: Vec<(WaitingBatch, usize)>,
    /// Number of batches per Raft group in `waiting` and `in_flight` together.
    batch_counts: BTreeMap<RaftGroupId, usize>,
    /// The bytes that those batches are charged with.
    charged_bytes: u64,
    /// Whether the batches of the last job have grown beyond their charge, so that the memory budget may be exceeded.
    is_overdrawn: bool,
}

impl ValidationQueue {
    /// Queues a batch, and charges it to the memory budget.
    fn insert(
        &mut self,
        context: &mut ShardContext,
        position: usize,
        waiting_batch: WaitingBatch,
        checks: Checks,
    ) {
        let charged_bytes = checks.charged_bytes(&waiting_batch.item.records) as u64;
        context.memory.validating_bytes += charged_bytes;
        self.charged_bytes += charged_bytes;
        *self.batch_counts.entry(waiting_batch.item.group).or_default() += 1;
        self.waiting.insert(position, (waiting_batch, checks));
    }

    /// Checks the disk space for a batch that has grown. The queue's charge is left out, because it only waits behind that batch.
    fn admit_grown(&self, context: &mut ShardContext, item: &ProduceItem) -> Admission {
        context.memory.validating_bytes -= self.charged_bytes;
        let admission = context.admit_grown_batch(item);
        context.memory.validating_bytes += self.charged_bytes;
        admission
    }

    /// Returns the next job, or `None` while one is running.
    fn next_job(&mut self) -> Option<ValidateJob> {
        if !self.in_flight.is_empty() {
            return None;
        }
        let mut batches = Vec::new();
        let mut bytes = 0;
        while bytes < JOB_BYTES
            && batches.len() < JOB_BATCHES_MAX
            && let Some((mut waiting_batch, checks)) = self.waiting.pop_front()
        {
            let records = std::mem::take(&mut waiting_batch.item.records);
            let charged_bytes = checks.charged_bytes(&records);
            bytes += charged_bytes;
            batches.push((records, checks));
            self.in_flight.push((waiting_batch, charged_bytes));
        }
        (!batches.is_empty()).then_some(ValidateJob(batches))
    }

    /// Removes one batch from its Raft group's count, and from the memory budget.
    fn finish_batch(&mut self, context: &mut ShardContext, group: RaftGroupId, charged_bytes: usize) {
        self.charged_bytes -= charged_bytes as u64;
        context.memory.validating_bytes -= charged_bytes as u64;
        if let Some(count) = self.batch_counts.get_mut(&group) {
            *count -= 1;
            if *count == 0 {
                self.batch_counts.remove(&group);
            }
        }
    }
}

/// Batches for a helper thread to validate.
#[derive(Debug)]
pub struct ValidateJob(Vec<(BytesMut, Checks)>);

/// A batch returned by a [`ValidateJob`].
#[derive(Debug)]
pub struct ValidatedBatch {
    records: BytesMut,
    /// The validation result; `None` if the batch needed no validation.
    validated: Option<Result<(), BatchError>>,
    needs_schema_ids: bool,
    /// Whether the batch is larger than when the disk space for it was checked.
    has_grown: bool,
    /// What the batch still needs, if the job has ended before it.
    postponed: Option<Checks>,
}

impl ValidateJob {
    /// Validates and converts the batches, and corrects their headers. Can take a long time.
    #[must_use]
    pub fn run(self) -> Vec<ValidatedBatch> {
        let needs_permit = self.0.iter().any(|(records, checks)| checks.needs_permit(records));
        let (_permit, mut output_bytes) = (needs_permit.then(|| permit::VALIDATION.wait()), 0);
        let validate = |(mut records, checks): (BytesMut, Checks)| {
            if output_bytes >= JOB_OUTPUT_BYTES {
                return ValidatedBatch {
                    records,
                    validated: None,
                    needs_schema_ids: false,
                    has_grown: false,
                    postponed: Some(checks),
                };
            }
            let input_len = records.len();
            let validated = checks.limits.map(|limits| {
                let info = validate_produced(&records, &limits)?;
                match &checks.target_codec {
                    Some(target) => records = target.convert(&records, &limits)?,
                    None => set_max_timestamp(&mut records, &info),
                }
                Ok(())
            });
            let needs_schema_ids =
                checks.needs_schema_ids && !checks.known_ids.is_some_and(|ids| ids.cover(&records));
            output_bytes += records.len();
            let has_grown = checks.has_grown || records.len() > input_len;
            ValidatedBatch { records, validated, needs_schema_ids, has_grown, postponed: None }
        };
        self.0.into_iter().map(validate).collect()
    }
}

impl ClientRequests {
    /// Proposes one batch, after validation on a helper thread if needed. Returns the outcome if it is already known.
    pub(super) fn validate_and_propose(
        &mut self,
        context: &mut ShardContext,
        waiting_batch: WaitingBatch,
    ) -> Option<ProduceOutcome> {
        let (item, mut checks) = (&waiting_batch.item, Checks::default());
        if let Some(partition) = context.partitions.get(&item.group)
            && matches!(item.header, HeaderTrust::Claimed | HeaderTrust::Known)
        {
            checks.limits = partition.must_decompress(&item.records, item.header, context.now.wall_ms);
            checks.target_codec = partition.target_codec(&item.records);
            if partition.config.schema_validation.is_on() && self.is_from_client(waiting_batch.slice) {
                let is_slow = checks.target_codec.is_some() || is_slow_to_read(&item.records);
                checks.needs_schema_ids = true;
                checks.known_ids = partition.current_schema_ids().filter(|_| is_slow).cloned();
            }
        }
        let needs_helper = checks.limits.is_some() || checks.known_ids.is_some();
        if !self.validation.batch_counts.contains_key(&item.group) {
            if (needs_helper || checks.needs_schema_ids) && !self.may_be_accepted(context, item) {
                return self.hold_or_propose(context, waiting_batch);
            }
            if !needs_helper {
                return self.check_schema_ids(context, waiting_batch, checks.needs_schema_ids);
            }
        }
        self.validation.insert(context, self.validation.waiting.len(), waiting_batch, checks);
        self.start_next_validation(context);
        None
    }

    /// Returns false if the batch will be rejected immediately because this replica is not the leader.
    fn may_be_accepted(&self, context: &ShardContext, item: &ProduceItem) -> bool {
        context.leader_term(item.group).is_ok() || self.must_queue(context, item.group, item.records.len())
    }

    /// Also called once per step, because the queue may be waiting for capacity.
    pub(crate) fn start_next_validation(&mut self, context: &mut ShardContext) {
        self.drop_late_batches(context);
        let queue = &mut self.validation;
        if queue.is_overdrawn {
            // The queue's own charge is left out, because only a job can free it.
            context.memory.validating_bytes -= queue.charged_bytes;
            queue.is_overdrawn = !context.has_capacity(0);
            context.memory.validating_bytes += queue.charged_bytes;
            if queue.is_overdrawn {
                return;
            }
        }
        if let Some((first, Checks { has_grown: true, .. })) = queue.waiting.front()
            && queue.in_flight.is_empty()
            && matches!(queue.admit_grown(context, &first.item), Admission::Waits)
        {
            return;
        }
        if let Some(job) = self.validation.next_job() {
            context.start_job(JobOwner::Validation, Job::Open(job));
        }
    }

    /// Drops the oldest batches if they have timed out, or are likely to while others wait. An overloaded queue would
    /// otherwise convert only batches whose requests end before they are committed. The later batches of the same producers
    /// go too, because their retries must not overtake each other.
    fn drop_late_batches(&mut self, context: &mut ShardContext) {
        let waiting = &mut self.validation.waiting;
        let is_late = |(position, (batch, checks)): &(usize, &(WaitingBatch, Checks))| {
            let has_backlog = position + 1 < waiting.len();
            self.produces.get(&batch.slice).is_none_or(|request| {
                has_backlog && checks.target_codec.is_some() && request.is_late(context.now.mono_ms)
            })
        };
        let late_count = waiting.iter().enumerate().take_while(is_late).count();
        if late_count == 0 {
            return;
        }
        let mut dropped = Vec::from_iter(waiting.drain(..late_count));
        let producers =
            BTreeSet::from_iter(dropped.iter().filter_map(|(batch, _)| sequence_owner(&batch.item)));
        if !producers.is_empty() {
            let is_successor = |(batch, _): &(WaitingBatch, Checks)| {
                sequence_owner(&batch.item).is_some_and(|owner| producers.contains(&owner))
            };
            let successors: VecDeque<_>;
            (successors, *waiting) = std::mem::take(waiting).into_iter().partition(is_successor);
            dropped.extend(successors);
        }
        for (batch, checks) in dropped {
            self.validation.finish_batch(
                context,
                batch.item.group,
                checks.charged_bytes(&batch.item.records),
            );
            context.expect_sequence_gaps(batch.item.group);
            let outcome = ProduceOutcome::rejected(ErrorCode::RequestTimedOut);
            self.complete_item(context, batch.slice, batch.index, outcome);
        }
    }

    /// Continues processing the batches of a finished job.
    pub(crate) fn on_validated(&mut self, context: &mut ShardContext, batches: Vec<ValidatedBatch>) {
        let in_flight = std::mem::take(&mut self.validation.in_flight);
        assert_eq!(in_flight.len(), batches.len(), "a validation job returns every batch");
        let mut postponed_count = 0;
        for ((mut waiting_batch, charged_bytes), batch) in in_flight.into_iter().zip(batches) {
            let ValidatedBatch { records, validated, needs_schema_ids, has_grown, postponed } = batch;
            self.validation.is_overdrawn |= records.len() > charged_bytes;
            waiting_batch.item.records = records;
            if let Some(checks) = postponed {
                self.validation.waiting.insert(postponed_count, (waiting_batch, checks));
                postponed_count += 1;
                continue;
            }
            self.validation.finish_batch(context, waiting_batch.item.group, charged_bytes);
            if !self.produces.contains_key(&waiting_batch.slice) {
                context.expect_sequence_gaps(waiting_batch.item.group);
                continue;
            }
            let (slice, index) = (waiting_batch.slice, waiting_batch.index);
            let group = waiting_batch.item.group;
            if matches!(validated, Some(Ok(()))) {
                waiting_batch.item.header = HeaderTrust::Checked;
            }
            let admission = match validated {
                Some(Err(error)) => Admission::Fails(self.invalid_batch_outcome(context, group, &error)),
                // ORDER: no batch overtakes one that waits.
                _ if postponed_count > 0 => Admission::Waits,
                _ if has_grown => self.validation.admit_grown(context, &waiting_batch.item),
                _ => Admission::Fits,
            };
            let outcome = match admission {
                Admission::Fits => self.check_schema_ids(context, waiting_batch, needs_schema_ids),
                Admission::Fails(outcome) => Some(outcome),
                Admission::LacksSpace => {
                    context.record_limit_hit(Limit::DiskSpace, 1);
                    context.expect_sequence_gaps(group);
                    Some(ProduceOutcome::rejected(ErrorCode::KafkaStorageError))
                }
                Admission::Waits => {
                    let checks = Checks { needs_schema_ids, has_grown, ..Checks::default() };
                    self.validation.insert(context, postponed_count, waiting_batch, checks);
                    postponed_count += 1;
                    None
                }
            };
            if let Some(outcome) = outcome {
                self.complete_item(context, slice, index, outcome);
            }
        }
        self.start_next_validation(context);
    }

    /// Returns the outcome for an invalid batch. A replica that is not the leader reports the leader instead
    /// of the validation error.
    fn invalid_batch_outcome(
        &self,
        context: &ShardContext,
        group: RaftGroupId,
        error: &BatchError,
    ) -> ProduceOutcome {
        context.leader_term(group).err().unwrap_or_else(|| rejection(error))
    }
}
