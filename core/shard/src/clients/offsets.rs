//! Offset requests: ListOffsets, OffsetForLeaderEpoch, DeleteRecords and partition sizes.
//!
//! Requests are served from memory where possible. A lookup by timestamp runs on a helper thread, because it
//! reads records. DeleteRecords proposes a log start entry and is answered when that entry is applied
//! (core/docs/safety.md, rule 13).

use chronik_net_codec::ErrorCode;
use chronik_wal::partition::{FileDone, FilesError};
use chronik_wal::types::{KafkaOffset, LeaderEpoch, RaftGroupId};

use super::produce::LOCAL_TIMEOUT_MS;
use super::remote_offsets::RemoteSearch;
use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::{
    Call, DeleteItem, EpochOutcome, EpochQuery, Isolation, OffsetOutcome, OffsetQuery, PartitionSize, Reply,
};
use crate::partition::read::check_epoch;
use crate::partition::{Partition, WaiterKind};
use crate::{Job, JobOwner, Timer};

/// Minimum time allowed for a new log start offset to reach the disks of a quorum, even if the client's
/// timeout is shorter. This resembles Kafka, where the leader always deletes locally, and the timeout limits
/// only the wait for the other replicas.
const QUORUM_TIMEOUT_MIN_MS: u64 = 1_000;

/// Kafka's special timestamps of ListOffsets.
pub mod special {
    /// The offset of the next record that a consumer can read.
    pub const LATEST: i64 = -1;
    /// The log start offset.
    pub const EARLIEST: i64 = -2;
    /// The offset of the record with the highest timestamp.
    pub const MAX_TIMESTAMP: i64 = -3;
    /// The first offset on the local disk.
    pub const EARLIEST_LOCAL: i64 = -4;
    /// The last offset in remote storage.
    pub const LATEST_TIERED: i64 = -5;
    /// The first offset that is not in remote storage yet.
    pub const EARLIEST_PENDING_UPLOAD: i64 = -6;

    /// Returns the first ListOffsets version that supports this timestamp, or `None` if no version does.
    pub fn known_from(timestamp: i64) -> Option<i16> {
        match timestamp {
            LATEST | EARLIEST | 0.. => Some(1),
            MAX_TIMESTAMP => Some(7),
            EARLIEST_LOCAL => Some(8),
            LATEST_TIERED => Some(9),
            EARLIEST_PENDING_UPLOAD => Some(11),
            _ => None,
        }
    }
}

/// A ListOffsets request with lookups that are still searching files.
#[derive(Debug)]
pub struct PendingOffsets {
    call: Call,
    queries: Vec<OffsetQuery>,
    /// The result of each query. While a query's file search is running, its element holds the fallback
    /// result, which is used if the search finds nothing.
    results: Vec<OffsetOutcome>,
    searches_in_flight: usize,
}

/// A DeleteRecords request that waits for its entries to be applied.
#[derive(Debug)]
pub struct PendingDelete {
    call: Call,
    outcomes: Vec<Option<Result<KafkaOffset, ErrorCode>>>,
    groups: Vec<RaftGroupId>,
    deadline_ms: u64,
}

enum Lookup {
    Known(OffsetOutcome),
    /// Search for the first record at or after a timestamp: one for the files, and one for the batches in memory.
    Search((i64, i64)),
}

impl OffsetOutcome {
    pub(super) fn rejected(error: ErrorCode) -> Self {
        Self { error, offset: KafkaOffset(-1), timestamp: -1, epoch: LeaderEpoch::UNKNOWN }
    }

    fn not_found() -> Self {
        Self::rejected(ErrorCode::None)
    }
}

impl ClientRequests {
    pub(crate) fn list_offsets(&mut self, context: &mut ShardContext, call: Call, queries: &[OffsetQuery]) {
        if self.is_full(context) {
            return context.reply(call, Reply::Unavailable);
        }
        let number = context.allocate_number();
        let mut pending = PendingOffsets {
            call,
            queries: queries.to_vec(),
            results: Vec::with_capacity(queries.len()),
            searches_in_flight: 0,
        };
        for (index, query) in queries.iter().enumerate() {
            let (response, is_searching) =
                self.look_up_or_search(context, number, index, query, KafkaOffset(0));
            pending.results.push(response);
            pending.searches_in_flight += usize::from(is_searching);
        }
        if pending.searches_in_flight == 0 {
            return context.reply(call, Reply::Offsets(pending.results));
        }
        self.offset_requests.insert(number, pending);
    }

    /// Returns the result and `false`, or starts a search and returns its fallback result and `true`. The
    /// partition's objects below offset `from` are known to have no match.
    fn look_up_or_search(
        &mut self,
        context: &mut ShardContext,
        request: u64,
        item: usize,
        query: &OffsetQuery,
        from: KafkaOffset,
    ) -> (OffsetOutcome, bool) {
        let has_objects = context.leader_partition(query.group).is_ok_and(|(partition, term)| {
            partition.log_start < partition.local_start() && check_epoch(query.current_epoch, term).is_ok()
        });
        if has_objects && query.timestamp >= 0 {
            match self.search_remote(context, request, item, query, from) {
                RemoteSearch::Known(response) => return (response, false),
                RemoteSearch::Pending => return (OffsetOutcome::not_found(), true),
                RemoteSearch::NoMatch => {}
            }
        }
        let timestamps = match self.look_up(context, query) {
            Lookup::Known(response) => return (response, false),
            Lookup::Search(timestamps) => timestamps,
        };
        let job = context.partitions.get(&query.group).and_then(|partition| {
            let end = visible_end_offset(partition, query.isolation);
            partition.search_by_time(context.driver.tail(query.group), timestamps, end)
        });
        let Some(job) = job else { return (OffsetOutcome::not_found(), false) };
        context.start_job(JobOwner::Offsets { request, item }, Job::File(job));
        (OffsetOutcome::not_found(), true)
    }

    fn look_up(&self, context: &ShardContext, query: &OffsetQuery) -> Lookup {
        let (partition, term) = match context.leader_partition(query.group) {
            Ok(partition_and_term) => partition_and_term,
            Err(error) => return Lookup::Known(OffsetOutcome::rejected(error)),
        };
        if let Err(code) = check_epoch(query.current_epoch, term) {
            return Lookup::Known(OffsetOutcome::rejected(code));
        }
        let end = visible_end_offset(partition, query.isolation);
        let lookup_at = |offset: KafkaOffset| {
            let fallback =
                if offset < partition.local_start() { LeaderEpoch::UNKNOWN } else { term.leader_epoch() };
            let epoch = partition.epochs.epoch_at(offset).unwrap_or(fallback);
            Lookup::Known(OffsetOutcome { error: ErrorCode::None, offset, timestamp: -1, epoch })
        };
        match query.timestamp {
            special::LATEST => lookup_at(end),
            _ if context.is_log_start_uncertain(query.group) => {
                Lookup::Known(OffsetOutcome::rejected(ErrorCode::NotLeaderOrFollower))
            }
            special::EARLIEST => lookup_at(partition.log_start),
            special::EARLIEST_LOCAL => lookup_at(partition.local_start()),
            special::LATEST_TIERED | special::EARLIEST_PENDING_UPLOAD => {
                match partition.objects().filter(|list| list.is_in_use() && !partition.is_compacted()) {
                    Some(list) if query.timestamp == special::LATEST_TIERED => lookup_at(list.end().plus(-1)),
                    Some(list) => lookup_at(list.end()),
                    None => Lookup::Known(OffsetOutcome::not_found()),
                }
            }
            special::MAX_TIMESTAMP => self.look_up_max_timestamp(context, query.group, partition, end),
            timestamp if timestamp >= 0 => Lookup::Search((timestamp, timestamp)),
            _ => Lookup::Known(OffsetOutcome::rejected(ErrorCode::UnsupportedVersion)),
        }
    }

    fn look_up_max_timestamp(
        &self,
        context: &ShardContext,
        group: RaftGroupId,
        partition: &Partition,
        end: KafkaOffset,
    ) -> Lookup {
        let batches = partition.batches_in_memory(context.driver.tail(group), end);
        let in_memory = batches.map(|(info, _)| info.max_timestamp).max().unwrap_or(-1);
        Lookup::Search((partition.files.max_timestamp().max(in_memory).max(0), in_memory))
    }

    /// Handles the result of a file search by timestamp.
    pub(crate) fn on_timestamp_search_done(
        &mut self,
        context: &mut ShardContext,
        request: u64,
        item: usize,
        done: FileDone,
    ) {
        let FileDone::FoundTime(result) = done else { return };
        let query = self.offset_requests.get(&request).and_then(|p| p.queries.get(item).copied());
        if self.on_batch_searched(context, (request, item), query, &result) {
            return;
        }
        let Some(query) = query else { return };
        let response = match result {
            Ok(Some(record)) => match context.partitions.get(&query.group) {
                Some(partition) => Some(record_outcome(Some(record), partition)),
                None => Some(OffsetOutcome::rejected(context.missing_partition_error(query.group))),
            },
            Ok(None) => None,
            // The segment was deleted meanwhile. Restart the search from the new log start.
            Err(FilesError::Gone { .. }) => return self.search_again(context, request, item, KafkaOffset(0)),
            Err(error) => {
                if !error.is_out_of_descriptors() {
                    tracing::error!(%error, "searching a segment by time failed");
                }
                Some(OffsetOutcome::rejected(ErrorCode::KafkaStorageError))
            }
        };
        self.complete_search(context, request, item, response);
    }

    /// Repeats a search that was interrupted. `from` is as in [`Self::look_up_or_search`].
    pub(super) fn search_again(
        &mut self,
        context: &mut ShardContext,
        request: u64,
        item: usize,
        from: KafkaOffset,
    ) {
        let Some(query) = self.offset_requests.get(&request).map(|pending| pending.queries[item]) else {
            return;
        };
        let (response, is_searching) = self.look_up_or_search(context, request, item, &query, from);
        match self.offset_requests.get_mut(&request) {
            Some(pending) if is_searching => pending.results[item] = response,
            _ => self.complete_search(context, request, item, Some(response)),
        }
    }

    /// Ends a search, with its fallback result if `response` is `None`. Replies if it was the request's last
    /// search.
    pub(super) fn complete_search(
        &mut self,
        context: &mut ShardContext,
        request: u64,
        item: usize,
        response: Option<OffsetOutcome>,
    ) {
        let Some(pending) = self.offset_requests.get_mut(&request) else { return };
        pending.searches_in_flight -= 1;
        if let (Some(slot), Some(response)) = (pending.results.get_mut(item), response) {
            *slot = response;
        }
        if pending.searches_in_flight == 0
            && let Some(pending) = self.offset_requests.remove(&request)
        {
            if let Some(deadline_ms) = self.search_deadlines.remove(&request) {
                context.timers.remove(&(deadline_ms, Timer::Offsets(request)));
            }
            context.reply(pending.call, Reply::Offsets(pending.results));
        }
    }

    pub(crate) fn epoch_ends(&mut self, context: &mut ShardContext, call: Call, queries: &[EpochQuery]) {
        let responses = queries.iter().map(|query| self.epoch_end(context, query)).collect();
        context.reply(call, Reply::EpochEnds(responses));
    }

    fn epoch_end(&self, context: &ShardContext, query: &EpochQuery) -> EpochOutcome {
        let rejected =
            |error| EpochOutcome { error, epoch: LeaderEpoch::UNKNOWN, end_offset: KafkaOffset(-1) };
        let (partition, term) = match context.leader_partition(query.group) {
            Ok(partition_and_term) => partition_and_term,
            Err(error) => return rejected(error),
        };
        if let Err(code) = check_epoch(query.current_epoch, term) {
            return rejected(code);
        }
        let end = context.driver.log_end_offset(query.group).unwrap_or_default();
        let (epoch, end_offset) = partition.epochs.end_offset_for(query.epoch, end);
        EpochOutcome { error: ErrorCode::None, epoch, end_offset }
    }

    pub(crate) fn delete_records(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        items: &[DeleteItem],
        timeout_ms: u32,
    ) {
        if !context.is_serving() || self.is_full(context) {
            return context.reply(call, Reply::Unavailable);
        }
        let number = context.allocate_number();
        let is_sole_voter = items.iter().all(|item| context.voter_count(item.group) <= 1);
        let min_timeout_ms = if is_sole_voter { LOCAL_TIMEOUT_MS } else { QUORUM_TIMEOUT_MIN_MS };
        let deadline_ms = context.now.mono_ms + u64::from(timeout_ms).max(min_timeout_ms);
        let mut outcomes = Vec::with_capacity(items.len());
        for (index, item) in items.iter().enumerate() {
            let waiting_request = WaiterKind::Delete { request: number, item: index as u32 };
            let is_compact_only = context
                .partitions
                .get(&item.group)
                .is_some_and(|p| p.config.cleanup_compact && !p.config.cleanup_delete);
            outcomes.push(match is_compact_only || context.is_mirror(item.group) {
                true => Some(Err(ErrorCode::PolicyViolation)),
                false => context.propose_log_start(item.group, item.before, waiting_request),
            });
        }
        let groups = items.iter().map(|item| item.group).collect();
        self.deletes.insert(number, PendingDelete { call, outcomes, groups, deadline_ms });
        context.set_timer(deadline_ms, Timer::Delete(number));
        self.try_complete_delete(context, number, false);
    }

    /// Called when the log start entry of a DeleteRecords request is applied or is known to be lost.
    pub(crate) fn on_delete_completed(
        &mut self,
        context: &mut ShardContext,
        waiting_request: WaiterKind,
        is_applied: bool,
    ) {
        let WaiterKind::Delete { request, item } = waiting_request else { return };
        let Some(pending) = self.deletes.get_mut(&request) else { return };
        let Some(group) = pending.groups.get(item as usize) else { return };
        let low_watermark = context.partitions.get(group).map(|partition| partition.log_start);
        let outcome = match low_watermark {
            Some(offset) if is_applied => Ok(offset),
            _ => Err(ErrorCode::NotLeaderOrFollower),
        };
        pending.outcomes[item as usize] = Some(outcome);
        self.try_complete_delete(context, request, false);
    }

    /// Responds to the DeleteRecords requests whose log start has reached the object store.
    pub(crate) fn try_complete_deletes(&mut self, context: &mut ShardContext) {
        for request in self.deletes.keys().copied().collect::<Vec<_>>() {
            self.try_complete_delete(context, request, false);
        }
    }

    pub(crate) fn try_complete_delete(
        &mut self,
        context: &mut ShardContext,
        request: u64,
        has_timed_out: bool,
    ) {
        // Outcomes arrive in order, so this usually looks at one of them, however many partitions the request has.
        let is_ready =
            |pending: &&PendingDelete| has_timed_out || pending.outcomes.iter().rev().all(Option::is_some);
        let Some(pending) = self.deletes.get(&request).filter(is_ready) else { return };
        // A deletion is acknowledged only once a restore would not undo it.
        let outcome = |(outcome, group): (&Option<Result<_, _>>, &RaftGroupId)| match *outcome {
            Some(Ok(log_start)) if context.awaits_stored_log_start(*group, log_start) => context
                .leader_partition(*group)
                .err()
                .or((!context.is_serving()).then_some(ErrorCode::NotLeaderOrFollower))
                .map(Err),
            outcome => outcome,
        };
        let outcomes: Vec<_> = pending.outcomes.iter().zip(&pending.groups).map(outcome).collect();
        if !has_timed_out && outcomes.iter().any(Option::is_none) {
            return;
        }
        let Some(pending) = self.deletes.remove(&request) else { return };
        context.timers.remove(&(pending.deadline_ms, Timer::Delete(request)));
        let or_timed_out = |outcome: Option<_>| outcome.unwrap_or(Err(ErrorCode::RequestTimedOut));
        let outcomes = outcomes.into_iter().map(or_timed_out).collect();
        context.reply(pending.call, Reply::Deleted(outcomes));
    }

    pub(crate) fn report_partition_sizes(&mut self, context: &mut ShardContext, call: Call) {
        let sizes = context.partitions.iter().map(|(group, partition)| PartitionSize {
            group: *group,
            bytes: partition.files.bytes() + partition.unwritten_bytes,
            log_end_offset: context.driver.log_end_offset(*group).unwrap_or_default(),
            log_start_offset: partition.log_start,
            high_watermark: partition.high_watermark,
            segment_count: partition.files.segment_count() as u32,
        });
        let sizes = sizes.collect();
        context.reply(call, Reply::Sizes(sizes));
    }
}

/// Returns the end offset of the records visible at an isolation level.
pub(super) fn visible_end_offset(partition: &Partition, isolation: Isolation) -> KafkaOffset {
    match isolation {
        Isolation::ReadUncommitted => partition.high_watermark,
        Isolation::ReadCommitted => partition.last_stable_offset(),
    }
}

pub(super) fn record_outcome(record: Option<(KafkaOffset, i64)>, partition: &Partition) -> OffsetOutcome {
    match record {
        Some((offset, timestamp)) => OffsetOutcome {
            error: ErrorCode::None,
            offset,
            timestamp,
            epoch: partition.epochs.epoch_at(offset).unwrap_or(LeaderEpoch::UNKNOWN),
        },
        None => OffsetOutcome::not_found(),
    }
}
