//! Records a partition's log start and its current history in the store ([`History`]). Runs on the leader's shard.
//!
//! ORDER: the marker is stored before the leader uploads or deletes an object, and before DeleteRecords is
//! acknowledged. A restore therefore brings back neither deleted records nor an abandoned history.

use chronik_wal::tiered::{History, ObjectList, StoreError, StoreRequest};
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};

use super::{RETRY_MS, Task, scrub};
use crate::context::ShardContext;
use crate::remote::StoreOwner;

/// The marker state of one partition.
#[derive(Debug, Default)]
pub(super) struct Marker {
    /// The generation and the log start of the stored marker.
    stored: (u64, KafkaOffset),
    /// The time of the next attempt; `u64::MAX` during one.
    next_at_ms: u64,
    /// The path of the newest marker, and when to check that it still exists.
    path: String,
    check_at_ms: u64,
}

impl Marker {
    /// Stores a marker if one is due. Returns whether `generation` has one.
    pub(super) fn proceed(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        term: Term,
        generation: u64,
    ) -> bool {
        let partition = &context.partitions[&group];
        let wanted = (generation, partition.log_start);
        if !context.is_in_store(partition) {
            return true;
        }
        if wanted != self.stored && self.next_at_ms <= context.now.mono_ms {
            let (directory, empty) = (partition.directory(), ObjectList::default());
            let path = match generation {
                0 => directory.start_marker(partition.log_start),
                _ => format!(
                    "{directory}/{}",
                    History::of(generation, partition.log_start, partition.objects().unwrap_or(&empty))
                ),
            };
            (self.path, self.next_at_ms) = (context.own_path(path), u64::MAX);
            context.send_to_store(
                StoreOwner::Task(group, Task::Marker(term, wanted)),
                StoreRequest::Put(self.path.clone(), Vec::new()),
            );
        } else if self.next_at_ms == 0 && !self.path.is_empty() && self.check_at_ms <= context.now.mono_ms {
            self.check_at_ms = context.now.mono_ms.saturating_add(scrub::interval_ms(context));
            context.send_to_store(
                StoreOwner::Task(group, Task::FindMarker),
                StoreRequest::Head(self.path.clone()),
            );
        }
        self.is_stored_for(generation)
    }

    pub(super) fn is_stored_for(&self, generation: u64) -> bool {
        self.stored.0 == generation
    }

    /// Makes a new marker due, because the stored one is missing.
    pub(super) fn on_lost(&mut self) {
        self.stored = Default::default();
    }

    pub(super) fn request_done(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        sent: (u64, KafkaOffset),
        result: Result<(), StoreError>,
    ) {
        if let Err(error) = result {
            self.next_at_ms = context.now.mono_ms + RETRY_MS;
            return context.store_failed(group, "upload the log start offset", &error);
        }
        (self.stored, self.next_at_ms) = (sent, 0);
        self.check_at_ms = context.now.mono_ms.saturating_add(scrub::interval_ms(context));
        context.remote.marked_starts.insert(group, sent.1);
    }
}
