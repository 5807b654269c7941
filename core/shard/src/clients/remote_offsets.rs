//! The lookups by timestamp that wait for the object store. Runs on the shard.
//!
//! A lookup searches the objects first, because they hold the older records. It continues in the partition's
//! files and tail only if they have no match.

use std::collections::BTreeSet;

use chronik_net_codec::ErrorCode;
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::ClientRequests;
use super::offsets::{record_outcome, visible_end_offset};
use crate::Timer;
use crate::context::ShardContext;
use crate::message::{OffsetOutcome, OffsetQuery};
use crate::remote::RemoteReadError;

/// The outcome of searching a partition's objects.
pub(super) enum RemoteSearch {
    Known(OffsetOutcome),
    /// The search continues when the partition's waiting requests are woken.
    Pending,
    NoMatch,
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
            Ok(Some(record)) => {
                let partition = &context.partitions[&query.group];
                let is_visible = record.0 < visible_end_offset(partition, query.isolation);
                RemoteSearch::Known(record_outcome(is_visible.then_some(record), partition))
            }
            Err(RemoteReadError::Failed) => {
                RemoteSearch::Known(OffsetOutcome::rejected(ErrorCode::KafkaStorageError))
            }
            Err(RemoteReadError::Loading) => {
                self.remote_searches.insert((query.group, request, item), from);
                let timeout_ms = context.config.remote_list_offsets_request_timeout_ms.unsigned_abs();
                let deadline_ms =
                    *self.search_deadlines.entry(request).or_insert(context.now.mono_ms + timeout_ms);
                context.set_timer(deadline_ms, Timer::Offsets(request));
                RemoteSearch::Pending
            }
        }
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
