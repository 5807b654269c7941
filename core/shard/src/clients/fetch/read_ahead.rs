//! Read-ahead: while a response with part of a backlog is sent, the next part is read and verified. Part of
//! the shard's [`ClientRequests`].
//!
//! Invariants (core/docs/safety.md, rule 7):
//! - A fetch uses the result of a read-ahead only if its own read could have returned the same batches: they
//!   must be from the same segment, and within the fetch's offset and byte limits. Otherwise, or if the
//!   read-ahead failed, the fetch does its own read.
//! - A node holds a bounded number of read-aheads, each for at most a few seconds.

use std::sync::Arc;

use chronik_wal::partition::{FileDone, ReadBatches};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::{FILE_READ_BYTES_MAX, FileRead};
use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::FetchItem;
use crate::{Job, JobOwner};

/// Maximum number of read-aheads across all shards: half of the node's read buffers. Each shard may always
/// have one.
const NODE_READS_MAX: usize = 16;

/// Read-aheads use at most the shard's fetch memory divided by this number.
const MEMORY_DIVISOR: u64 = 16;

/// A read-ahead that no fetch claims within this time is dropped.
const UNCLAIMED_TTL_MS: u64 = 3_000;

/// The read-aheads of one shard.
#[derive(Debug, Default)]
pub(crate) struct ReadAheads(Vec<ReadAhead>);

#[derive(Debug)]
struct ReadAhead {
    number: u64,
    group: RaftGroupId,
    from: KafkaOffset,
    segment: Option<u64>,
    started_ms: u64,
    /// `None` while the read is running; `Some(None)` if it failed.
    outcome: Option<Option<ReadBatches>>,
    /// The fetch read that has claimed this read-ahead.
    claimed_by: Option<FileRead>,
    _counted: Arc<()>,
}

impl ReadAhead {
    fn is_deliverable(&self) -> bool {
        self.outcome.is_some() && self.claimed_by.is_some()
    }
}

impl ReadAheads {
    /// Starts a read-ahead of the batches that follow `read`, if `read` came close to its size limit and a
    /// backlog remains.
    pub(super) fn start_next(&mut self, context: &mut ShardContext, item: &FetchItem, read: &ReadBatches) {
        let max_bytes = FILE_READ_BYTES_MAX.min(item.max_bytes as usize);
        // A read that the response size limit cut short is not followed up, because the next read would be
        // cut short too.
        let is_full = read.data.len() * 2 > max_bytes;
        let is_backlog = read.left_bytes.min(read.data.len() as u64) >= context.limits.read_ahead_from_bytes;
        let memory_count_max = context.limits.fetch_bytes_max / MEMORY_DIVISOR / FILE_READ_BYTES_MAX as u64;
        let node_reads = &context.remote.budgets.read_aheads;
        let has_capacity = self.0.is_empty()
            || self.0.len() < memory_count_max as usize && Arc::strong_count(node_reads) <= NODE_READS_MAX;
        if !is_full || !is_backlog || !has_capacity || !context.is_serving() {
            return;
        }
        let (group, from, _counted) = (item.group, read.next_offset, node_reads.clone());
        let Some(partition) = context.partitions.get(&group) else { return };
        let Some(job) = partition.files.read_for_consumer(from, partition.high_watermark, max_bytes, false)
        else {
            return;
        };
        let (segment, number, started_ms) =
            (partition.files.segment_id(from), context.allocate_number(), context.now.mono_ms);
        self.0.push(ReadAhead {
            number,
            group,
            from,
            segment,
            started_ms,
            outcome: None,
            claimed_by: None,
            _counted,
        });
        context.start_job(JobOwner::ReadAhead(number), Job::File(job));
    }

    /// Claims a matching read-ahead for `read`. Returns whether there is one.
    pub(super) fn claim(&mut self, read: FileRead) -> bool {
        let is_match = |read_ahead: &&mut ReadAhead| {
            (read_ahead.group, read_ahead.from) == (read.group, read.from) && read_ahead.claimed_by.is_none()
        };
        self.0.iter_mut().find(is_match).map(|read_ahead| read_ahead.claimed_by = Some(read)).is_some()
    }

    /// Drops the reads that have waited too long for a fetch.
    fn expire(&mut self, now_ms: u64) {
        self.0.retain(|read_ahead| {
            read_ahead.outcome.is_none()
                || read_ahead.claimed_by.is_some()
                || now_ms < read_ahead.started_ms + UNCLAIMED_TTL_MS
        });
    }

    /// Takes a read-ahead that has completed and is claimed.
    fn take_deliverable(&mut self) -> Option<(FileRead, Option<u64>, Option<ReadBatches>)> {
        let at = self.0.iter().position(ReadAhead::is_deliverable)?;
        let ReadAhead { segment, outcome, claimed_by: claimant, .. } = self.0.remove(at);
        Some((claimant?, segment, outcome?))
    }
}

impl ClientRequests {
    /// Handles a completed read-ahead.
    pub(crate) fn read_ahead_done(&mut self, number: u64, done: FileDone) {
        let FileDone::Read(result) = done else { return };
        if let Some(read_ahead) = self.read_aheads.0.iter_mut().find(|read_ahead| read_ahead.number == number)
        {
            read_ahead.outcome = Some(result.ok());
        }
    }

    /// Returns whether [`Self::deliver_read_aheads`] has a result to deliver.
    pub(crate) fn has_deliverable_read_ahead(&self) -> bool {
        self.read_aheads.0.iter().any(ReadAhead::is_deliverable)
    }

    /// Gives the fetches the batches that were read ahead for them. Called in every step of the shard.
    pub(crate) fn deliver_read_aheads(&mut self, context: &mut ShardContext) {
        self.read_aheads.expire(context.now.mono_ms);
        while let Some((fetch_read, segment, read)) = self.read_aheads.take_deliverable() {
            let current_segment =
                context.partitions.get(&fetch_read.group).and_then(|p| p.files.segment_id(fetch_read.from));
            let fits = |read: &ReadBatches| {
                (current_segment == segment || is_planted(Bug::AheadOfOldSegment))
                    && (1..=fetch_read.max_bytes).contains(&read.data.len())
                    && read.next_offset <= fetch_read.below
            };
            let read = read.filter(fits);
            context.metrics.read_ahead_bytes.add(read.as_ref().map_or(0, |read| read.data.len() as u64));
            self.on_item_read(context, fetch_read.fetch, fetch_read.item, read.map(Ok));
        }
    }
}
