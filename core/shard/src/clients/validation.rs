//! Decompresses and validates compressed batches that cannot be validated from their header alone.
//! This happens before they are proposed. A helper thread does the work, one job at a time.
//!
//! `chronik_wal::batch::must_decompress` selects the batches. The job validates the whole batch and corrects its
//! header, so the shard does not need to read the records. To preserve order, later batches for the same Raft
//! group queue behind a batch that is being validated.
//!
//! Bounds, as in `waiting_batches.rs`: the bytes count against the shard's memory budget, and each batch
//! belongs to a request with a deadline. A job needs little memory beyond its input, whatever the
//! decompressed size. Because only one job runs at a time, the shard's other helper thread stays free.

use std::collections::{BTreeMap, VecDeque};

use bytes::BytesMut;
use chronik_wal::batch::{BatchError, ProduceLimits, set_max_timestamp, validate_produced};
use chronik_wal::types::RaftGroupId;

use super::waiting_batches::WaitingBatch;
use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::{HeaderTrust, ProduceItem, ProduceOutcome};
use crate::partition::append::rejection;
use crate::{Job, JobOwner};

/// Batches are added to a job until it has this many bytes.
const JOB_BYTES: usize = 1 << 20;

/// Maximum number of batches per job.
const JOB_BATCHES_MAX: usize = 256;

/// The batches that are awaiting or undergoing validation, and those queued behind them.
#[derive(Debug, Default)]
pub(crate) struct ValidationQueue {
    /// Queued batches in arrival order. Those that need validation carry the limits to check.
    waiting: VecDeque<(WaitingBatch, Option<ProduceLimits>)>,
    /// The batches of the running job, without their bytes.
    in_flight: Vec<WaitingBatch>,
    /// Number of batches per Raft group in `waiting` and `in_flight` together.
    batch_counts: BTreeMap<RaftGroupId, usize>,
}

impl ValidationQueue {
    fn push(&mut self, waiting_batch: WaitingBatch, limits: Option<ProduceLimits>) {
        *self.batch_counts.entry(waiting_batch.item.group).or_default() += 1;
        self.waiting.push_back((waiting_batch, limits));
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
            && let Some((mut waiting_batch, limits)) = self.waiting.pop_front()
        {
            let records = std::mem::take(&mut waiting_batch.item.records);
            bytes += records.len();
            batches.push((records, limits));
            self.in_flight.push(waiting_batch);
        }
        (!batches.is_empty()).then_some(ValidateJob(batches))
    }

    /// Removes one batch of a finished job from its Raft group's count.
    fn finish_batch(&mut self, group: RaftGroupId) {
        if let Some(count) = self.batch_counts.get_mut(&group) {
            *count -= 1;
            if *count == 0 {
                self.batch_counts.remove(&group);
            }
        }
    }
}

/// Batches for a helper thread to validate. A batch with `None` for its limits is not validated, and is
/// included only to preserve order.
#[derive(Debug)]
pub struct ValidateJob(Vec<(BytesMut, Option<ProduceLimits>)>);

/// A batch returned by a [`ValidateJob`].
#[derive(Debug)]
pub struct ValidatedBatch {
    records: BytesMut,
    /// The validation result; `None` if the batch needed no validation.
    validated: Option<Result<(), BatchError>>,
}

impl ValidateJob {
    /// Validates the batches and corrects their headers. Can take a long time.
    #[must_use]
    pub fn run(self) -> Vec<ValidatedBatch> {
        let validate = |(mut records, limits): (BytesMut, Option<ProduceLimits>)| {
            let validated = limits.map(|limits| {
                let info = validate_produced(&records, &limits)?;
                set_max_timestamp(&mut records, &info);
                Ok(())
            });
            ValidatedBatch { records, validated }
        };
        self.0.into_iter().map(validate).collect()
    }
}

impl ClientRequests {
    /// Queues the batch and returns `None` if the batch needs validation, or if an earlier batch of its Raft
    /// group is still queued. Otherwise returns the batch unchanged.
    pub(crate) fn queue_for_validation(
        &mut self,
        context: &mut ShardContext,
        waiting_batch: WaitingBatch,
    ) -> Option<WaitingBatch> {
        let item = &waiting_batch.item;
        let limits = match context.partitions.get(&item.group) {
            Some(partition) if matches!(item.header, HeaderTrust::Claimed | HeaderTrust::Known) => {
                partition.must_decompress(&item.records, item.header, context.now.wall_ms)
            }
            _ => None,
        };
        let has_queued_batches = self.validation.batch_counts.contains_key(&item.group);
        if !has_queued_batches && (limits.is_none() || !self.may_be_accepted(context, item)) {
            return Some(waiting_batch);
        }
        context.memory.validating_bytes += waiting_batch.item.records.len() as u64;
        self.validation.push(waiting_batch, limits);
        self.start_next_validation(context);
        None
    }

    /// Returns false if the batch will be rejected immediately because this replica is not the leader.
    fn may_be_accepted(&self, context: &ShardContext, item: &ProduceItem) -> bool {
        context.leader_term(item.group).is_ok() || self.must_queue(context, item.group, item.records.len())
    }

    fn start_next_validation(&mut self, context: &mut ShardContext) {
        if let Some(job) = self.validation.next_job() {
            context.start_job(JobOwner::Validation, Job::Open(job));
        }
    }

    /// Continues processing the batches of a finished job.
    pub(crate) fn on_validated(&mut self, context: &mut ShardContext, batches: Vec<ValidatedBatch>) {
        let in_flight = std::mem::take(&mut self.validation.in_flight);
        assert_eq!(in_flight.len(), batches.len(), "a validation job returns every batch");
        for (mut waiting_batch, ValidatedBatch { records, validated }) in in_flight.into_iter().zip(batches) {
            self.validation.finish_batch(waiting_batch.item.group);
            context.memory.validating_bytes -= records.len() as u64;
            waiting_batch.item.records = records;
            if !self.produces.contains_key(&waiting_batch.slice) {
                context.expect_sequence_gaps(waiting_batch.item.group);
                continue;
            }
            let (slice, index) = (waiting_batch.slice, waiting_batch.index);
            let outcome = match validated {
                Some(Err(error)) => {
                    Some(self.invalid_batch_outcome(context, waiting_batch.item.group, &error))
                }
                Some(Ok(())) => {
                    waiting_batch.item.header = HeaderTrust::Checked;
                    self.hold_or_propose(context, waiting_batch)
                }
                None => self.hold_or_propose(context, waiting_batch),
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
