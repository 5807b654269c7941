//! The clean stop of a shard, step by step: other nodes take over, requests in flight are answered, the WAL
//! gets its closing mark.

use super::Shard;
use super::events::JobOwner;

/// A stop puts so many closing marks at most, should other nodes go on sending.
const CLOSINGS_MAX: u32 = 50;

/// How far a clean stop has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stopping {
    /// The shard runs.
    #[default]
    No,
    /// Other nodes take over what is led here; everything is served meanwhile.
    HandingOver,
    /// What is in flight is answered.
    Draining,
    /// The last turn is on its way.
    Closing,
    /// Nothing is left to do.
    Stopped,
}

impl Shard {
    /// Begins a clean stop.
    pub(crate) fn stop(&mut self) {
        if self.context.stopping == Stopping::No {
            match self.replication.begin_stop(&mut self.context) {
                true => self.context.stopping = Stopping::HandingOver,
                false => self.drain(),
            }
        }
    }

    fn drain(&mut self) {
        self.context.stopping = Stopping::Draining;
        self.clients.answer_fetches(&mut self.context);
        self.shares.stop(&mut self.context);
    }

    /// The next step of a clean stop, once the one before is done. Partition files are not flushed: the WAL
    /// has everything, and thousands of fsyncs would hold up the stop. The closing turn comes last.
    pub(crate) fn proceed_stop(&mut self) {
        if self.context.stopping == Stopping::HandingOver && self.replication.proceed_stop(&mut self.context)
        {
            self.drain();
        }
        if !self.context.serves() {
            self.clients.reject_unverified(&mut self.context);
        }
        let quiet = self.clients.counts().produces == 0;
        if !self.context.serves() && self.coordinators.end_those_done(&mut self.context) {
            self.run_coordinators();
        }
        if self.context.stopping == Stopping::Draining && quiet {
            self.storage.cut_stale_bytes(&mut self.context);
        }
        match self.context.stopping {
            Stopping::Draining if quiet && self.jobs_are_done() => {
                self.storage.checkpoint(&mut self.context);
                self.context.stopping = Stopping::Closing;
            }
            Stopping::Closing | Stopping::Stopped
                if !self.context.wal.has_pending() && self.context.wal.in_flight().is_none() =>
            {
                self.close_wal();
            }
            _ => {}
        }
    }

    /// ORDER: the mark follows all that is durable, in a turn of its own. Leaders on other nodes may still
    /// send entries; these are acknowledged, and without a mark after them damage to them would be taken for
    /// a torn tail (core/docs/safety.md, rule 3).
    fn close_wal(&mut self) {
        let is_done = self.context.wal.is_closed() || self.closings >= CLOSINGS_MAX;
        if is_done {
            if !self.context.wal.is_closed() {
                tracing::warn!(
                    shard = self.context.id.0,
                    "stopping without a closing mark in the WAL, because entries keep arriving; the next start treats this stop as a crash"
                );
            }
            self.context.stopping = Stopping::Stopped;
        } else {
            self.closings += 1;
            self.context.wal.close();
            self.context.stopping = Stopping::Closing;
        }
    }

    fn jobs_are_done(&self) -> bool {
        // What is deleted or compacted goes on at the next start.
        self.context.jobs.values().all(|owner| {
            matches!(
                owner,
                JobOwner::Wal
                    | JobOwner::Space
                    | JobOwner::Deleted
                    | JobOwner::RemovedFiles(_)
                    | JobOwner::Compaction(_)
            )
        })
    }

    /// Whether a clean stop has ended.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.context.stopping == Stopping::Stopped
            && !self.context.wal.has_pending()
            && self.context.wal.in_flight().is_none()
    }

    /// Whether partition files are written. In a stop they are only where the WAL needs a segment back, or
    /// requests in flight wait for memory.
    pub(crate) fn writes_files(&self) -> bool {
        self.context.serves() || self.context.wal.waits_for_release() || self.clients.waits_for_room()
    }

    /// Whether anything is under way that a client, a job or the WAL waits for.
    #[must_use]
    pub fn has_work_in_flight(&self) -> bool {
        self.context.wal.in_flight().is_some()
            || !self.context.jobs.is_empty()
            || self.clients.pending_count() > 0
    }

    /// Whether clients or leaders on other nodes wait for room in memory.
    pub(super) fn waits_for_room(&self) -> bool {
        self.clients.waits_for_room() || self.context.driver.is_short()
    }
}
