//! Clean shutdown of a shard: transfers leaderships to other nodes, completes the requests in flight, and
//! writes the closing mark, a WAL frame that records the clean shutdown.

use super::Shard;
use super::events::JobOwner;

/// Maximum number of closing marks written during a shutdown if other nodes keep sending entries.
const CLOSING_MARKS_MAX: u32 = 50;

/// The phase of a clean shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stopping {
    /// The shard is running.
    #[default]
    No,
    /// Leaderships are being transferred to other nodes. Requests are still served.
    HandingOver,
    /// Requests in flight are being completed.
    Draining,
    /// The final WAL write is in progress.
    Closing,
    /// The shutdown is complete.
    Stopped,
}

impl Shard {
    /// Begins a clean shutdown.
    pub(crate) fn stop(&mut self) {
        if self.context.shutdown_phase == Stopping::No {
            match self.replication.begin_shutdown(&mut self.context) {
                true => self.context.shutdown_phase = Stopping::HandingOver,
                false => self.drain(),
            }
        }
    }

    fn drain(&mut self) {
        self.context.shutdown_phase = Stopping::Draining;
        self.clients.complete_fetches(&mut self.context);
        self.clients.searches_timed_out(&mut self.context, None);
        self.shares.stop(&mut self.context);
    }

    /// Advances a clean shutdown to its next phase once the current one is complete. The closing mark is
    /// written last. Partition files are not flushed, because the WAL has all the data and thousands of
    /// fsyncs would delay the shutdown.
    pub(crate) fn advance_shutdown(&mut self) {
        if self.context.shutdown_phase == Stopping::HandingOver
            && self.replication.advance_shutdown(&mut self.context)
        {
            self.drain();
        }
        if !self.context.is_serving() {
            self.clients.reject_unverified(&mut self.context);
        }
        let has_no_produces = self.clients.counts().produces == 0;
        if !self.context.is_serving() && self.coordinators.deactivate_drained(&mut self.context) {
            self.run_coordinators();
        }
        if self.context.shutdown_phase == Stopping::Draining && has_no_produces {
            self.storage.truncate_stale_bytes(&mut self.context);
        }
        match self.context.shutdown_phase {
            Stopping::Draining if has_no_produces && self.jobs_are_done() => {
                self.storage.checkpoint(&mut self.context);
                self.context.shutdown_phase = Stopping::Closing;
            }
            Stopping::Closing | Stopping::Stopped
                if !self.context.wal.has_pending() && self.context.wal.in_flight().is_none() =>
            {
                self.close_wal();
            }
            _ => {}
        }
    }

    /// ORDER: the closing mark gets its own WAL write, after everything else is durable. Leaders on other
    /// nodes may still send entries, and this shard acknowledges them, so another mark must follow those
    /// entries. Otherwise corruption in them would be mistaken for a torn tail (core/docs/safety.md, rule 3).
    fn close_wal(&mut self) {
        let is_done = self.context.wal.is_closed() || self.closing_mark_count >= CLOSING_MARKS_MAX;
        if is_done {
            if !self.context.wal.is_closed() {
                tracing::warn!(
                    shard = self.context.id.0,
                    "stopping without a closing mark in the WAL, because entries keep arriving; the next start treats this stop as a crash"
                );
            }
            self.context.shutdown_phase = Stopping::Stopped;
        } else {
            self.closing_mark_count += 1;
            self.context.wal.close();
            self.context.shutdown_phase = Stopping::Closing;
        }
    }

    fn jobs_are_done(&self) -> bool {
        // Unfinished deletions and compactions resume at the next startup.
        self.context.jobs.values().all(|owner| {
            matches!(
                owner,
                JobOwner::Wal
                    | JobOwner::FreeSpace
                    | JobOwner::WalFreeSpace
                    | JobOwner::SegmentDeletion
                    | JobOwner::ReplacedFilesDeletion
                    | JobOwner::Upload
                    | JobOwner::UploadLag(_)
                    | JobOwner::LostObjectRead
                    | JobOwner::ScrubRead(_)
                    | JobOwner::RepairSource { .. }
                    | JobOwner::Integrity
                    | JobOwner::ReplicaFilesDeletion(_)
                    | JobOwner::Compaction(_)
            )
        })
    }

    /// Returns whether a clean shutdown has completed.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.context.shutdown_phase == Stopping::Stopped
            && !self.context.wal.has_pending()
            && self.context.wal.in_flight().is_none()
    }

    /// Returns whether partition files are written. During shutdown they are written only if the WAL needs to
    /// recycle a segment, or requests in flight wait for memory.
    pub(crate) fn should_write_files(&self) -> bool {
        self.context.is_serving() || self.context.wal.waits_for_release() || self.clients.waits_for_capacity()
    }

    /// Returns whether a client request, a job or a WAL write is in flight.
    #[must_use]
    pub fn has_work_in_flight(&self) -> bool {
        self.context.wal.in_flight().is_some()
            || !self.context.jobs.is_empty()
            || self.clients.pending_count() > 0
    }

    /// Returns whether clients or leaders on other nodes are waiting for memory.
    pub(super) fn waits_for_capacity(&self) -> bool {
        self.clients.waits_for_capacity() || self.context.driver.has_backpressure()
    }
}
