//! Deletes the objects that a partition no longer lists. Runs on the leader's shard.
//!
//! A sweep decides by names alone ([`Garbage`]), so no queue of deletions has to survive a crash. It runs
//! `file.delete.delay.ms` after the log start has moved, after an election, and daily. The last two catch
//! uploads that reached the store after an earlier sweep.
//!
//! ORDER: the start marker is stored before any object below it is deleted. A reader of the bucket can then
//! tell deleted records from lost ones.

use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tiered::{Garbage, StoreError, StoreRequest};
use chronik_wal::types::{RaftGroupId, Term};

use super::{RETRY_MS, Task};
use crate::context::ShardContext;
use crate::remote::StoreOwner;

const SWEEP_EVERY_MS: u64 = 24 * 3_600_000;

/// The sweep state of one partition.
#[derive(Debug, Default)]
pub(super) struct Sweeper {
    /// What the last sweep of this term deleted, and when.
    swept: (Garbage, u64),
    /// The next sweep and its time, which is `u64::MAX` while the sweep runs.
    next: Option<(Garbage, u64)>,
}

impl Sweeper {
    pub(super) fn proceed(&mut self, context: &mut ShardContext, group: RaftGroupId, term: Term) {
        let (partition, now_ms) = (&context.partitions[&group], context.now.mono_ms);
        let Some(list) = partition.objects() else { return };
        // Once tiered storage is disabled, later log starts make nothing garbage.
        let is_active = list.is_in_use() || partition.config.tiering.is_enabled;
        let garbage = Garbage { log_start: partition.log_start, cleared: list.cleared() };
        let (swept, swept_at_ms) = self.swept;
        let is_new = garbage.cleared != swept.cleared || (is_active && garbage != swept);
        if self.next.is_none()
            && garbage != Garbage::default()
            && (is_new || swept_at_ms + SWEEP_EVERY_MS <= now_ms)
        {
            self.next = Some((garbage, now_ms.saturating_add(partition.config.file_delete_delay_ms)));
        }
        let Some((garbage, at_ms)) = self.next.as_mut().filter(|(_, at_ms)| *at_ms <= now_ms) else { return };
        *at_ms = u64::MAX;
        let (garbage, directory) = (*garbage, partition.directory());
        let (task, request) = match is_planted(Bug::NoStartMarker) {
            true => (Task::Sweep(term, garbage), StoreRequest::Sweep(directory, garbage)),
            false => (
                Task::Mark(term, garbage),
                StoreRequest::Put(directory.start_marker(garbage.log_start), Vec::new()),
            ),
        };
        context.ask_store(StoreOwner::Task(group, task), request);
    }

    /// Handles the result of the start marker's upload if `is_marker` is set, and otherwise of the sweep.
    pub(super) fn request_done(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        term: Term,
        garbage: Garbage,
        is_marker: bool,
        result: Result<(), StoreError>,
    ) {
        match (result, context.partitions.get(&group)) {
            (Ok(()), Some(partition)) if is_marker => {
                let request = StoreRequest::Sweep(partition.directory(), garbage);
                context.ask_store(StoreOwner::Task(group, Task::Sweep(term, garbage)), request);
            }
            (Ok(()), _) => (self.swept, self.next) = ((garbage, context.now.mono_ms), None),
            (Err(error), _) => {
                context.store_failed(group, "delete expired objects", &error);
                self.next = Some((garbage, context.now.mono_ms + RETRY_MS));
            }
        }
    }
}
