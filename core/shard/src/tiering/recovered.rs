//! Brings a recovered partition's log start up to the one in the store (core/docs/safety.md, rule 27). Runs on the leader's
//! shard.
//!
//! The surviving copy may have missed a deletion or the end of tiered storage, and then lists objects that the lost leader
//! has deleted.
//!
//! ORDER: the leader stores no marker and no object before this is done, so a later leader still finds it undone.

use chronik_core_metadata::membership::TERM_INCREASE;
use chronik_wal::tiered::{History, ObjectList, StoreError, StoreResponse};
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};

use super::{RETRY_MS, Task};
use crate::context::ShardContext;
use crate::remote::StoreRequester;

/// The progress in one term.
#[derive(Debug, Default)]
pub(super) struct StoredLogStart {
    offset: Option<KafkaOffset>,
    /// The time of the next request; `u64::MAX` during one.
    next_request_at_ms: u64,
}

impl StoredLogStart {
    /// Takes the next step. Returns whether the partition lists no object that an earlier leader may have deleted. The log
    /// start does not pass `limit`.
    pub(super) fn catch_up(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        term: Term,
        limit: fn(&ObjectList) -> KafkaOffset,
    ) -> bool {
        let Some(partition) = context.partitions.get_mut(&group) else { return false };
        let restored_term = context.snapshot.store.restored_term(&partition.name.topic_id);
        let list = partition.objects().filter(|list| {
            let is_recovered =
                term.0 >= list.last().term.max(restored_term.unwrap_or_default()).0 + TERM_INCREASE;
            is_recovered && !list.rows().is_empty() && partition.is_retained_in_store()
        });
        let Some(list) = list else { return true };
        let Some(start) = self.offset.map(|stored| stored.min(limit(list))) else {
            if self.next_request_at_ms <= context.now.mono_ms {
                self.next_request_at_ms = u64::MAX;
                let directory = partition.directory();
                let request = History::request(&context.cluster_path(directory));
                context.send_to_store(StoreRequester::Task(group, Task::History(term)), request);
            }
            return false;
        };
        if start <= partition.log_start {
            return true;
        }
        if !std::mem::replace(&mut partition.trimming, true) {
            tracing::info!(
                topic = &*partition.name.topic,
                partition = partition.name.index,
                log_start = start.0,
                "repeating a deletion that the recovered replica had missed"
            );
            context.propose_log_start_without_waiter(group, start);
        }
        false
    }

    pub(super) fn on_response(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        result: Result<StoreResponse, StoreError>,
    ) {
        self.next_request_at_ms = context.now.mono_ms + RETRY_MS;
        let Some(partition) = context.partitions.get(&group) else { return };
        let restored = context.snapshot.store.restored.get(&partition.name.topic_id);
        let first_row = partition.objects().and_then(|list| list.rows().first());
        // The response does not show which objects exist in the directory of an earlier cluster.
        let begins_in_origin = restored
            .zip(first_row)
            .is_some_and(|(topic, row)| topic.origin_of(partition.name.index, row.key.id.term).is_some());
        // Read once, because records that leave the disk later are in the store again.
        let kept_from = if begins_in_origin { partition.log_start } else { partition.deletable_below() };
        match result {
            Ok(response) => self.offset = History::log_start_of(&response, kept_from),
            Err(error) => context.record_store_failure(group, "read the log start offset", &error),
        }
    }
}
