//! The lookups by timestamp that wait for the object store. Runs on the shard.
//!
//! A lookup searches the objects first, because they hold the older records. It continues in the partition's
//! files and tail only if they have no match. A compressed batch is searched on a helper thread.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_net_codec::ErrorCode;
use chronik_wal::partition::{FileJob, FilesError};
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::ClientRequests;
use super::offsets::{record_outcome, visible_end_offset};
use crate::context::ShardContext;
use crate::message::{OffsetOutcome, OffsetQuery};
use crate::remote::{RemoteReadError, TimeMatch};
use crate::{Job, JobOwner, Timer};

/// Maximum number of a shard's searches in compressed batches, each of which keeps a block of the cache alive.
const BATCH_SEARCHES_MAX: usize = 4;

/// The searches in compressed batches of objects.
#[derive(Debug, Default)]
pub(crate) struct BatchSearches {
    /// By request and item: the offset after the batch that a job is searching.
    running: BTreeMap<(u64, usize), KafkaOffset>,
    /// The keys of the waiting searches that need a job.
    queued: VecDeque<(RaftGroupId, u64, usize)>,
}

/// The outcome of searching a partition's objects.
pub(super) enum RemoteSearch {
    Known(OffsetOutcome),
    /// The search continues when the partition's waiting requests are woken.
    Pending,
    NoMatch,
}

fn outcome_if_visible(
    context: &ShardContext,
    query: &OffsetQuery,
    record: (KafkaOffset, i64),
) -> OffsetOutcome {
    let Some(partition) = context.partitions.get(&query.group) else {
        return OffsetOutcome::rejected(context.missing_partition_error(query.group));
    };
    record_outcome((record.0 < visible_end_offset(partition, query.isolation)).then_some(record), partition)
}

impl ClientRequests {
    /// Begins or continues the search in a partition's objects, for a query that this shard may serve.
    pub(super) fn search_remote(
        &mut self,
        context: &mut ShardContext,
        request: u64,
        item: usize,
        query: &OffsetQuery,
        mut from: KafkaOffset,
    ) -> RemoteSearch {
        match context.find_time_remote(query.group, query.timestamp, &mut from) {
            Ok(None) => RemoteSearch::NoMatch,
            Ok(Some(TimeMatch::Record(record))) => {
                RemoteSearch::Known(outcome_if_visible(context, query, record))
            }
            Ok(Some(TimeMatch::Compressed(batch, next)))
                if self.batch_searches.running.len() < BATCH_SEARCHES_MAX =>
            {
                let job = FileJob::or_search_batches(None, query.timestamp, from, vec![batch]);
                context.start_job(
                    JobOwner::Offsets { request, item },
                    Job::File(job.expect("there is a batch")),
                );
                self.batch_searches.running.insert((request, item), next);
                RemoteSearch::Pending
            }
            Err(RemoteReadError::Failed) => {
                RemoteSearch::Known(OffsetOutcome::rejected(ErrorCode::KafkaStorageError))
            }
            waiting @ (Ok(Some(TimeMatch::Compressed(..))) | Err(RemoteReadError::Loading)) => {
                self.batch_searches.queued.extend(waiting.is_ok().then_some((query.group, request, item)));
                self.remote_searches.insert((query.group, request, item), from);
                let timeout_ms = context.config.remote_list_offsets_request_timeout_ms.unsigned_abs();
                let deadline_ms =
                    *self.search_deadlines.entry(request).or_insert(context.now.mono_ms + timeout_ms);
                context.set_timer(deadline_ms, Timer::Offsets(request));
                RemoteSearch::Pending
            }
        }
    }

    /// Handles the result of a job, if it has searched a batch of an object. Returns whether it has.
    pub(super) fn on_batch_searched(
        &mut self,
        context: &mut ShardContext,
        (request, item): (u64, usize),
        query: Option<OffsetQuery>,
        result: &Result<Option<(KafkaOffset, i64)>, FilesError>,
    ) -> bool {
        let Some(next) = self.batch_searches.running.remove(&(request, item)) else { return false };
        match (query, result) {
            (Some(query), &Ok(Some(record))) => self.complete_search(
                context,
                request,
                item,
                Some(outcome_if_visible(context, &query, record)),
            ),
            (_, Err(error)) => {
                tracing::error!(%error, "searching an object by time failed");
                let outcome = OffsetOutcome::rejected(ErrorCode::KafkaStorageError);
                self.complete_search(context, request, item, Some(outcome))
            }
            (_, Ok(_)) => self.search_again(context, request, item, next),
        }
        while self.batch_searches.running.len() < BATCH_SEARCHES_MAX
            && let Some(key) = self.batch_searches.queued.pop_front()
        {
            if let Some(from) = self.remote_searches.remove(&key) {
                self.search_again(context, key.1, key.2, from);
            }
        }
        true
    }

    /// Continues the searches in these partitions.
    pub(crate) fn wake_searches(&mut self, context: &mut ShardContext, groups: &BTreeSet<RaftGroupId>) {
        let woken = self.remote_searches.iter().filter(|((group, ..), _)| groups.contains(group));
        for (key, from) in woken.map(|(key, from)| (*key, *from)).collect::<Vec<_>>() {
            self.remote_searches.remove(&key);
            self.search_again(context, key.1, key.2, from);
        }
    }

    /// Fails the searches of a request that still wait for the store, or those of all requests.
    pub(crate) fn searches_timed_out(&mut self, context: &mut ShardContext, request: Option<u64>) {
        let keys = self.remote_searches.keys().filter(|key| request.is_none_or(|request| key.1 == request));
        for key in keys.copied().collect::<Vec<_>>() {
            self.remote_searches.remove(&key);
            self.complete_search(
                context,
                key.1,
                key.2,
                Some(OffsetOutcome::rejected(ErrorCode::RequestTimedOut)),
            );
        }
    }
}
