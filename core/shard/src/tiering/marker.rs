//! Records a partition's log start and its current history in the store ([`History`]). Runs on the leader's shard.
//!
//! ORDER: the marker is stored before the leader uploads or deletes an object, and before DeleteRecords is
//! acknowledged. A restore therefore brings back neither deleted records nor an abandoned history.

use chronik_wal::tiered::{History, ObjectList, StoreError, StoreRequest};
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};

use super::{RETRY_MS, Task, scrub};
use crate::context::ShardContext;
use crate::remote::StoreRequester;

/// The marker state of one partition.
#[derive(Debug, Default)]
pub(super) struct Marker {
    /// The generation and the log start of the stored marker.
    stored_generation_and_start: (u64, KafkaOffset),
    /// The time of the next attempt; `u64::MAX` during one.
    next_attempt_at_ms: u64,
    /// The path of the newest marker, and when to check that it still exists.
    path: String,
    check_at_ms: u64,
}

impl Marker {
    /// Stores a marker if one is due. Returns whether `generation` has one.
    pub(super) fn store_if_due(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        term: Term,
        generation: u64,
    ) -> bool {
        let partition = &context.partitions[&group];
        let generation_and_start = (generation, partition.log_start);
        if !context.is_in_store(partition) {
            return true;
        }
        if generation_and_start != self.stored_generation_and_start
            && self.next_attempt_at_ms <= context.now.mono_ms
        {
            let (directory, empty) = (partition.directory(), ObjectList::default());
            let path = match generation {
                0 => directory.start_marker(partition.log_start),
                _ => format!(
                    "{directory}/{}",
                    History::of(generation, partition.log_start, partition.objects().unwrap_or(&empty))
                ),
            };
            (self.path, self.next_attempt_at_ms) = (context.cluster_path(path), u64::MAX);
            context.send_to_store(
                StoreRequester::Task(group, Task::Marker(term, generation_and_start)),
                StoreRequest::Put(self.path.clone(), Vec::new()),
            );
        } else if self.next_attempt_at_ms == 0
            && !self.path.is_empty()
            && self.check_at_ms <= context.now.mono_ms
        {
            self.check_at_ms = context.now.mono_ms.saturating_add(scrub::interval_ms(context));
            context.send_to_store(
                StoreRequester::Task(group, Task::HeadMarker),
                StoreRequest::Head(self.path.clone()),
            );
        }
        self.is_stored_for(generation)
    }

    pub(super) fn is_stored_for(&self, generation: u64) -> bool {
        self.stored_generation_and_start.0 == generation
    }

    /// Makes a new marker due, because the stored one is missing.
    pub(super) fn on_lost(&mut self) {
        self.stored_generation_and_start = Default::default();
    }

    pub(super) fn on_put_done(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        generation_and_start: (u64, KafkaOffset),
        result: Result<(), StoreError>,
    ) {
        if let Err(error) = result {
            self.next_attempt_at_ms = context.now.mono_ms + RETRY_MS;
            return context.record_store_failure(group, "upload the log start offset", &error);
        }
        (self.stored_generation_and_start, self.next_attempt_at_ms) = (generation_and_start, 0);
        self.check_at_ms = context.now.mono_ms.saturating_add(scrub::interval_ms(context));
        context.remote.stored_log_starts.insert(group, generation_and_start.1);
    }
}
