//! Reads entries from the partition files for lagging followers. Helper threads do the reads, a few at a time.
//!
//! The I/O scheduler paces their use of the disk. A fixed rate, which producers could outrun, applies only while
//! the network does not keep up.

use std::collections::VecDeque;

use chronik_raft::driver::EntryFetch;
use chronik_wal::entry::LogEntry;
use chronik_wal::partition::FileDone;
use chronik_wal::types::{RaftGroupId, RaftIndex};

use super::Replication;
use crate::context::ShardContext;
use crate::{Job, JobOwner, Timer};

/// Maximum number of concurrent file reads for followers. The helper threads also serve fetches.
const CATCH_UP_READS_MAX: usize = 2;

/// Maximum number of queued reads. There is about one per lagging follower of each Raft group.
const CATCH_UPS_WAITING_MAX: usize = 4_096;

/// A peer connection with more queued bytes is congested. Heartbeats and new records wait behind these bytes.
const CONGESTED_BYTES: usize = 4 << 20;

/// Maximum bytes per second that a shard reads for followers while one of its peer connections is congested.
const CONGESTED_BYTES_PER_S: u64 = 64 << 20;

/// The state of file reads for followers.
#[derive(Debug, Default)]
pub struct CatchUp {
    waiting: VecDeque<EntryFetch>,
    reading: usize,
    /// When the next read may begin.
    free_at_ms: u64,
    /// The size of the shard's longest send queue.
    queued_bytes: usize,
}

impl CatchUp {
    fn count_read(&mut self, bytes: u64, now_ms: u64) {
        if self.queued_bytes > CONGESTED_BYTES {
            self.free_at_ms = self.free_at_ms.max(now_ms) + bytes * 1_000 / CONGESTED_BYTES_PER_S;
        }
    }
}

impl Replication {
    pub(crate) fn set_longest_send_queue(&mut self, bytes: usize) {
        self.catch_up.queued_bytes = bytes;
    }

    /// Queues a read that Raft has requested, because a follower needs entries that are only in the files.
    pub(crate) fn read_for_follower(&mut self, context: &mut ShardContext, fetch: EntryFetch) {
        if self.catch_up.waiting.len() >= CATCH_UPS_WAITING_MAX {
            // Raft requests the entries again when the follower next responds.
            return context.driver.on_entries_fetched(fetch.group, fetch.low, Vec::new());
        }
        self.catch_up.waiting.push_back(fetch);
        self.catch_up_due(context);
    }

    /// Starts queued reads, within the concurrency and rate limits.
    pub(crate) fn catch_up_due(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        while self.catch_up.reading < CATCH_UP_READS_MAX {
            if self.catch_up.waiting.is_empty() {
                return;
            }
            if now_ms < self.catch_up.free_at_ms {
                return context.set_timer(self.catch_up.free_at_ms, Timer::CatchUp);
            }
            if let Some(fetch) = self.catch_up.waiting.pop_front() {
                self.start_catch_up(context, fetch);
            }
        }
    }

    fn start_catch_up(&mut self, context: &mut ShardContext, fetch: EntryFetch) {
        let EntryFetch { group, low, high, bytes_max } = fetch;
        let bytes = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let job =
            context.partitions.get(&group).and_then(|partition| partition.files.read_entries(low, bytes));
        match job {
            Some(job) => {
                self.catch_up.reading += 1;
                context.start_job(JobOwner::CatchUp { group, low, high }, Job::File(job));
            }
            None => context.driver.on_entries_fetched(group, low, Vec::new()),
        }
    }

    /// Handles a completed read for a follower.
    pub(crate) fn read_for_follower_done(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        low: RaftIndex,
        high: RaftIndex,
        done: FileDone,
    ) {
        self.catch_up.reading -= 1;
        let FileDone::Entries(read) = done else { return };
        let mut entries: Vec<LogEntry> = match read {
            Ok(entries) => entries,
            Err(error) => {
                tracing::warn!(group = group.0, %low, %error, "entries for a follower cannot be read");
                Vec::new()
            }
        };
        entries.truncate(entries.partition_point(|entry| entry.index < high));
        let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
        context.metrics.catch_up_bytes.add(bytes as u64);
        self.catch_up.count_read(bytes as u64, context.now.mono_ms);
        context.driver.on_entries_fetched(group, low, entries);
        self.catch_up_due(context);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_fill_the_network_but_not_the_send_queue() {
        for network_mib_per_s in [80, 120, 400, 1_000] {
            let (mut catch_up, mut read_mib) = (CatchUp::default(), 0);
            for now_ms in 0..10_000 {
                catch_up.queued_bytes =
                    catch_up.queued_bytes.saturating_sub((network_mib_per_s << 20) / 1_000);
                if now_ms >= catch_up.free_at_ms {
                    catch_up.count_read(1 << 20, now_ms);
                    catch_up.queued_bytes += 1 << 20;
                    read_mib += 1;
                }
                assert!(catch_up.queued_bytes < 2 * CONGESTED_BYTES, "{network_mib_per_s} MiB/s");
            }
            assert!(read_mib >= 8 * network_mib_per_s, "{read_mib} MiB in 10 s at {network_mib_per_s} MiB/s");
        }
    }
}
