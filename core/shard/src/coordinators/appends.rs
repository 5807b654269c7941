//! Appends coordinators' records to their partitions, and keeps those partitions short.
//!
//! Appends are proposed in the order of their tokens, and reported to the coordinator when their entry is
//! applied. They wait while there is no memory or WAL space, and while the live state (the coordinator's
//! current state, as records) is about to be rewritten. To bound a partition's size, the live state is
//! written at the end of the log, and the log start offset is moved to the first of those records.

use bytes::Bytes;
use chronik_core_coordinator::records::Record;
use chronik_core_coordinator::transaction::ProducerIdAndEpoch;
use chronik_core_coordinator::{AppendError, AppendToken};
use chronik_raft::driver::Proposal;
use chronik_raft::leadership::Leadership;
use chronik_wal::batch::{self, NO_SEQUENCE};
use chronik_wal::entry::EntryKind;
use chronik_wal::records::BatchBuilder;
use chronik_wal::types::RaftGroupId;

use super::{Coordinator, CoordinatorHost, Coordinators, Phase};
use crate::context::ShardContext;
use crate::metrics::limits::Limit;
use crate::partition::{Waiter, WaiterKind};

/// Maximum record bytes in one batch of the live state. A batch is replayed in one step.
const LIVE_BATCH_BYTES_MAX: usize = 128 << 10;
/// Maximum record bytes in one batch of an append. The limit is high because an append is atomic only if it
/// fits in one batch. It is enough for the target assignments of about 100,000 members.
const APPEND_BATCH_BYTES_MAX: usize = 16 << 20;
/// The placeholder waiter for rewrites of the live state, because no request waits for them.
const NO_WAITER: WaiterKind = WaiterKind::Coordinator { token: 0 };

/// An append that has not been proposed yet.
pub(super) struct PendingAppend {
    pub(super) token: AppendToken,
    pub(super) records: Vec<Record>,
    /// The producer, if the records are part of a transaction.
    pub(super) producer: Option<ProducerIdAndEpoch>,
}

impl PendingAppend {
    /// Returns whether any record is too large for a batch.
    fn is_too_large(&self) -> bool {
        self.records.iter().any(|record| record_bytes(record) > APPEND_BATCH_BYTES_MAX)
    }
}

/// A coordinator's append in flight. It may span several batches, and completes when the last one does.
pub(super) struct InFlightAppend {
    token: AppendToken,
    pending_batches: usize,
    error: Option<AppendError>,
}

impl<C: Coordinator> CoordinatorHost<C> {
    pub(super) fn needs_reload(&self) -> bool {
        matches!(self.phase, Phase::Active) && self.coordinator.needs_reload()
    }

    fn is_rewrite_due(&self, min_log_bytes: u64) -> bool {
        let active = matches!(self.phase, Phase::Active);
        active && self.appended_bytes >= min_log_bytes.max(4 * self.live_bytes)
    }
}

impl<C: Coordinator> Coordinators<C> {
    /// Proposes the waiting appends, oldest first, while there is capacity. Coordinators must wait for
    /// capacity too, because the WAL needs one spare segment in order to recycle the others
    /// (core/docs/safety.md, rule 4).
    pub(super) fn propose_pending_appends(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let min_log_bytes = context.limits.coordinator_log_bytes;
        loop {
            let Some(host) = self.hosts.get_mut(&group) else { return };
            // A rewrite of the live state is due, and it waits for the appends in flight. They complete
            // within a WAL write or two. Appending resumes after the rewrite.
            if host.needs_reload() || (host.is_rewrite_due(min_log_bytes) && host.appends_in_flight > 0) {
                return;
            }
            let Some(next) = host.pending_appends.front() else { return };
            let bytes: usize = next.records.iter().map(record_bytes).sum();
            let mut must_wait =
                || !has_capacity(context, bytes as u64) || context.is_proposal_blocked(group, bytes);
            if !next.is_too_large() && must_wait() {
                self.waiting_for_space.insert(group);
                return;
            }
            let Some(next) = host.pending_appends.pop_front() else { return };
            self.append(context, group, &next);
        }
    }

    /// Retries the appends that wait for capacity. Called once per step.
    pub(crate) fn retry_appends(&mut self) {
        self.runnable.append(&mut self.waiting_for_space);
    }

    fn append(&mut self, context: &mut ShardContext, group: RaftGroupId, pending: &PendingAppend) {
        let PendingAppend { token, records, producer } = pending;
        let number = context.allocate_number();
        let waiting_request = WaiterKind::Coordinator { token: number };
        // A marker may have ended the transaction while this append waited for capacity.
        let partition = context.partitions.get(&group);
        let has_ended = producer.is_some_and(|producer| {
            !partition.is_some_and(|partition| partition.producers.is_verified(producer.id, producer.epoch))
        });
        let (batches, failed) = if has_ended {
            (0, Some(AppendError::TransactionEnded))
        } else if pending.is_too_large() {
            context.record_limit_hit(Limit::CoordinatorRecord, 1);
            (0, Some(AppendError::TooLarge))
        } else {
            match self.propose_records(context, group, records, *producer, waiting_request) {
                Ok(batches) => (batches, None),
                Err(batches) => (batches, Some(AppendError::NotLeader)),
            }
        };
        context.record_limit_hit(Limit::CoordinatorBatch, usize::from(batches > 1));
        if let Some(host) = self.hosts.get_mut(&group) {
            host.appends_in_flight += 1;
        }
        self.appends
            .insert(number, InFlightAppend { token: *token, pending_batches: batches, error: failed });
        if batches == 0 {
            self.append_done(context, group, number);
        }
    }

    /// Proposes records as one or more batches.
    ///
    /// # Errors
    /// Returns the number of batches proposed before one was rejected.
    fn propose_records(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        records: &[Record],
        producer: Option<ProducerIdAndEpoch>,
        waiting_request: WaiterKind,
    ) -> Result<usize, usize> {
        let is_live_state = matches!(waiting_request, WaiterKind::Coordinator { token: 0 });
        let bytes_max = if is_live_state { LIVE_BATCH_BYTES_MAX } else { APPEND_BATCH_BYTES_MAX };
        let mut batches = 0;
        let mut rest = records;
        while !rest.is_empty() {
            let Some(Leadership::Leader { term }) = context.driver.leadership(group) else {
                return Err(batches);
            };
            let mut builder = BatchBuilder::new();
            if let Some(producer) = producer {
                builder = builder.producer(producer.id, producer.epoch, NO_SEQUENCE).transactional();
            }
            let mut bytes = 0;
            let fits = rest.iter().take_while(|record| {
                let first = bytes == 0;
                bytes += record_bytes(record);
                first || bytes <= bytes_max
            });
            let count = fits.count();
            for record in &rest[..count] {
                builder.push(record.timestamp_ms, Some(&record.key), record.value.as_deref());
            }
            rest = &rest[count..];
            let Ok(mut data) = builder.build() else { return Err(batches) };
            let offset = context.driver.log_end_offset(group).unwrap_or_default();
            batch::assign(&mut data, offset, term.leader_epoch());
            let info = batch::peek(&data);
            let data = data.freeze();
            let size = data.len() as u64;
            let Ok((index, term)) = context.driver.propose(group, Proposal { kind: EntryKind::Batch, data })
            else {
                return Err(batches);
            };
            if let (Some(partition), Ok(info)) = (context.partitions.get_mut(&group), info) {
                partition.producers.propose(&info, index, term);
            }
            context.wait_until_applied(group, Waiter { index, term, who: waiting_request });
            context.memory.proposed_bytes += size;
            context.record_accepted(size);
            batches += 1;
            if let Some(host) = self.hosts.get_mut(&group) {
                host.appended_bytes += size;
            }
        }
        Ok(batches)
    }

    /// Called when one batch of an append is applied or is known to be lost.
    pub(crate) fn on_batch_completed(
        &mut self,
        context: &ShardContext,
        group: RaftGroupId,
        number: u64,
        is_applied: bool,
    ) {
        let Some(append) = self.appends.get_mut(&number) else { return };
        append.pending_batches -= 1;
        if !is_applied {
            append.error.get_or_insert(AppendError::NotLeader);
        }
        if append.pending_batches == 0 {
            self.append_done(context, group, number);
        }
    }

    fn append_done(&mut self, context: &ShardContext, group: RaftGroupId, number: u64) {
        let Some(append) = self.appends.remove(&number) else { return };
        let Some(host) = self.hosts.get_mut(&group) else { return };
        host.appends_in_flight = host.appends_in_flight.saturating_sub(1);
        let result = append.error.map_or(Ok(()), Err);
        host.coordinator.appended(append.token, result, context.now);
        self.runnable.insert(group);
    }

    /// If the log has grown long, appends the live state and moves the log start offset to its first record.
    ///
    /// ORDER: runs only while no append is in flight, so that every record below the new log start is
    /// reflected in the live state. The entry that moves the log start follows the live state in the log.
    /// Once that entry is committed, the whole state is therefore committed too. No transaction marker may be
    /// in flight either, because the rewritten records of its transaction would end up after the marker.
    pub(super) fn maybe_rewrite_live_state(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        if host.appends_in_flight > 0 || !host.is_rewrite_due(context.limits.coordinator_log_bytes) {
            return;
        }
        if host.is_incomplete || host.coordinator.unreadable_count() > 0 {
            // Unreadable records are not in the live state, and must not be lost.
            return;
        }
        if context.partitions.get(&group).is_none_or(|partition| partition.producers.has_marker_in_flight()) {
            return;
        }
        // A replica on a node that has yet to be upgraded may have state that this one lacks.
        if context.may_lack_records(group) {
            return;
        }
        // This runs in every step while there is no capacity, and encoding a large state takes long.
        if host.postponed_rewrite_bytes.is_some_and(|bytes| !has_capacity(context, bytes)) {
            self.waiting_for_space.insert(group);
            return;
        }
        let live = host.coordinator.live_records();
        let open = host.coordinator.open_records();
        let all = live.iter().chain(open.iter().flat_map(|(_, records)| records));
        let live_bytes = all.map(|record| record_bytes(record) as u64).sum();
        host.postponed_rewrite_bytes = Some(live_bytes).filter(|bytes| !has_capacity(context, *bytes));
        if host.postponed_rewrite_bytes.is_some() {
            self.waiting_for_space.insert(group);
            return;
        }
        host.live_bytes = live_bytes;
        host.appended_bytes = 0;
        let start = context.driver.log_end_offset(group).unwrap_or_default();
        let mut is_complete = self.propose_records(context, group, &live, None, NO_WAITER).is_ok();
        for (producer, records) in open {
            is_complete &= self.propose_records(context, group, &records, Some(producer), NO_WAITER).is_ok();
        }
        if is_complete {
            context.propose_log_start(group, start, NO_WAITER);
        }
    }
}

/// Returns whether `bytes` may be proposed. Requests a larger WAL segment if they do not fit in the next one.
fn has_capacity(context: &mut ShardContext, bytes: u64) -> bool {
    if !context.has_space_for_own_writes(bytes) {
        return false;
    }
    let has_capacity = context.has_capacity(bytes);
    if !has_capacity {
        context.wal.request_space_for_own_write(bytes as usize);
    }
    has_capacity
}

fn record_bytes(record: &Record) -> usize {
    record.key.len() + record.value.as_ref().map_or(0, Bytes::len) + 16
}
