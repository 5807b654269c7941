//! Reads entries from the partition files for lagging followers. Helper threads do the reads, a few at a time.
//!
//! The followers' acknowledgements pace the reads. Raft's own flow control limits each group separately.
//! Together, the groups could exceed a follower's memory budget or the send queue, which causes retransmissions.
//!
//! Reads for followers behind a congested network have a strict window of their own, because all other messages to those
//! nodes wait behind them. Between two reads and `WINDOW_BYTES`, it is as large as what producers have in flight, so that
//! neither starves the other.

use std::collections::VecDeque;

use chronik_raft::driver::EntryFetch;
use chronik_wal::entry::LogEntry;
use chronik_wal::partition::FileDone;
use chronik_wal::types::{PeerId, RaftGroupId, RaftIndex};

use super::Replication;
use crate::context::ShardContext;
use crate::{Job, JobOwner, Timer};

/// Maximum number of concurrent file reads for followers. The helper threads also serve fetches.
const CATCH_UP_READS_MAX: usize = 2;

/// Maximum number of queued reads. There is about one per lagging follower of each Raft group.
const CATCH_UPS_WAITING_MAX: usize = 4_096;

/// Number of bytes that a shard may read without delay before its followers acknowledge them.
const WINDOW_BYTES: u64 = 4 << 20;

/// The rate of reads while the window is full, so that one silent follower cannot stop the others.
const FULL_WINDOW_BYTES_PER_S: u64 = 64 << 20;

/// Number of recent reads that the window covers.
const TRACKED_READS_MAX: usize = 64;

/// The largest read for a congested follower. The window of such reads holds at least two.
const CONGESTED_READ_BYTES: u64 = 256 << 10;

/// The least that a read counts in that window, which bounds the number of its reads.
const CONGESTED_READ_BYTES_MIN: u64 = 8 << 10;

/// Time after which such a read leaves its window without an acknowledgement, because it may have been dropped.
const CONGESTED_READ_TIMEOUT_MS: u64 = 2_000;

/// Interval at which that window is checked while it is full.
const CONGESTED_CHECK_MS: u64 = 5;

/// The state of file reads for followers.
#[derive(Debug, Default)]
pub struct CatchUp {
    waiting: VecDeque<EntryFetch>,
    reads_in_flight: usize,
    /// When the next read may begin.
    next_read_at_ms: u64,
    unacknowledged: VecDeque<SentRead>,
    /// Reads that wait for the window of the congested followers.
    congested_waiting: VecDeque<(PeerId, EntryFetch)>,
    congested_window: Vec<CongestedRead>,
}

#[derive(Debug)]
struct CongestedRead {
    group: RaftGroupId,
    follower: PeerId,
    first: RaftIndex,
    started_ms: u64,
    /// The limit of the read until it is done, and then its size.
    bytes: u64,
}

#[derive(Debug)]
struct SentRead {
    group: RaftGroupId,
    last: RaftIndex,
    bytes: u64,
}

impl CatchUp {
    /// Adds a read to the window, and delays the next one if the window is full.
    fn count_read(&mut self, read: SentRead, now_ms: u64, is_unacknowledged: impl Fn(&SentRead) -> bool) {
        self.unacknowledged.retain(is_unacknowledged);
        if self.unacknowledged.iter().map(|sent| sent.bytes).sum::<u64>() >= WINDOW_BYTES {
            self.next_read_at_ms =
                self.next_read_at_ms.max(now_ms) + read.bytes * 1_000 / FULL_WINDOW_BYTES_PER_S;
        }
        if self.unacknowledged.len() == TRACKED_READS_MAX {
            self.unacknowledged.pop_front();
        }
        self.unacknowledged.push_back(read);
    }

    /// Returns the follower that has requested a read, if its node is congested. That is the one closest to those entries.
    fn congested_follower(context: &ShardContext, fetch: &EntryFetch) -> Option<PeerId> {
        if fetch.group == RaftGroupId::METADATA || !context.is_any_node_congested() {
            return None;
        }
        let lagging = context.driver.progress(fetch.group).into_iter().filter(|one| one.matched < fetch.low);
        let (member, node) = lagging
            .filter_map(|one| Some((one, context.reachable_node(fetch.group, one.peer)?)))
            .max_by_key(|(one, _)| one.matched)?;
        context.is_congested(node).then_some(member.peer)
    }

    /// Returns the next read for a congested follower, if their window has space for it.
    fn pop_congested(&mut self, context: &ShardContext) -> Option<EntryFetch> {
        self.congested_waiting.front()?;
        if !context.is_any_node_congested() {
            self.waiting.extend(self.congested_waiting.drain(..).map(|(_, fetch)| fetch));
            return None;
        }
        let now_ms = context.now.mono_ms;
        self.congested_window.retain(|read| {
            let members = context.driver.progress(read.group);
            now_ms < read.started_ms + CONGESTED_READ_TIMEOUT_MS
                && members.iter().any(|one| one.peer == read.follower && one.matched < read.first)
        });
        let window_bytes =
            (context.driver.uncommitted_bytes() as u64).clamp(2 * CONGESTED_READ_BYTES, WINDOW_BYTES);
        let bytes = CONGESTED_READ_BYTES;
        if self.congested_window.iter().map(|read| read.bytes).sum::<u64>() + bytes > window_bytes {
            return None;
        }
        let (follower, fetch) = self.congested_waiting.pop_front()?;
        let (group, first) = (fetch.group, fetch.low);
        self.congested_window.push(CongestedRead { group, follower, first, started_ms: now_ms, bytes });
        Some(EntryFetch { bytes_max: fetch.bytes_max.min(bytes), ..fetch })
    }
}

impl Replication {
    /// Queues a read that Raft has requested, because a follower needs entries that are only in the files.
    pub(crate) fn read_for_follower(&mut self, context: &mut ShardContext, fetch: EntryFetch) {
        if self.catch_up.waiting.len() + self.catch_up.congested_waiting.len() >= CATCH_UPS_WAITING_MAX {
            // Raft requests the entries again when the follower next responds.
            return context.driver.on_entries_fetched(fetch.group, fetch.low, Vec::new());
        }
        self.catch_up.waiting.push_back(fetch);
        self.start_queued_catch_ups(context);
    }

    /// Starts queued reads, within the concurrency and rate limits.
    pub(crate) fn start_queued_catch_ups(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        while self.catch_up.reads_in_flight < CATCH_UP_READS_MAX {
            if let Some(fetch) = self.catch_up.pop_congested(context) {
                self.start_catch_up(context, fetch);
                continue;
            }
            if !self.catch_up.congested_waiting.is_empty() {
                // Equal times share one timer.
                context.set_timer((now_ms + 1).next_multiple_of(CONGESTED_CHECK_MS), Timer::CatchUp);
            }
            if self.catch_up.waiting.is_empty() {
                return;
            }
            if now_ms < self.catch_up.next_read_at_ms {
                return context.set_timer(self.catch_up.next_read_at_ms, Timer::CatchUp);
            }
            if let Some(fetch) = self.catch_up.waiting.pop_front() {
                match CatchUp::congested_follower(context, &fetch) {
                    Some(follower) => self.catch_up.congested_waiting.push_back((follower, fetch)),
                    None => self.start_catch_up(context, fetch),
                }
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
                self.catch_up.reads_in_flight += 1;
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
        self.catch_up.reads_in_flight -= 1;
        let FileDone::Entries(read) = done else { return };
        let mut entries: Vec<LogEntry> = match read {
            Ok(entries) => entries,
            // The repair logs corruption once.
            Err(error) if error.is_corruption() => Vec::new(),
            Err(error) => {
                tracing::warn!(group = group.0, %low, %error, "entries for a follower cannot be read");
                Vec::new()
            }
        };
        entries.truncate(entries.partition_point(|entry| entry.index < high));
        let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
        context.metrics.catch_up_bytes.add(bytes as u64);
        let mut congested_reads = self.catch_up.congested_window.iter_mut();
        if let Some(read) = congested_reads.rfind(|read| (read.group, read.first) == (group, low)) {
            read.bytes = CONGESTED_READ_BYTES_MIN.max(bytes as u64);
        }
        if let Some(last) = entries.last() {
            let read = SentRead { group, last: last.index, bytes: bytes as u64 };
            self.catch_up.count_read(read, context.now.mono_ms, |sent| {
                context.driver.progress(sent.group).iter().any(|member| member.matched < sent.last)
            });
        }
        context.driver.on_entries_fetched(group, low, entries);
        self.start_queued_catch_ups(context);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the MiB that were read in a second, and the most that were unacknowledged.
    fn simulate_one_second(follower_mib_per_s: u64) -> (u64, u64) {
        let (mut catch_up, mut read_mib, mut stored_thousandths, mut ahead_mib) =
            (CatchUp::default(), 0, 0, 0);
        for now_ms in 0..1_000 {
            stored_thousandths = (stored_thousandths + follower_mib_per_s).min(read_mib * 1_000);
            let stored_mib = stored_thousandths / 1_000;
            while now_ms >= catch_up.next_read_at_ms {
                read_mib += 1;
                let read = SentRead { group: RaftGroupId(1), last: RaftIndex(read_mib), bytes: 1 << 20 };
                catch_up.count_read(read, now_ms, |sent| stored_mib < sent.last.0);
            }
            ahead_mib = ahead_mib.max(read_mib - stored_mib);
        }
        (read_mib, ahead_mib)
    }

    #[test]
    fn reads_keep_pace_with_the_follower_without_overrunning_it() {
        for rate in [80, 120, 300] {
            let (read_mib, ahead_mib) = simulate_one_second(rate);
            assert!(read_mib >= rate * 9 / 10 && ahead_mib <= 6, "{rate} MiB/s: {read_mib}, {ahead_mib}");
        }
    }

    #[test]
    fn a_silent_follower_leaves_the_minimum_rate() {
        assert!((64..80).contains(&simulate_one_second(0).0));
    }
}
