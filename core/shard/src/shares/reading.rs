//! Reads a partition log for a share group member: selects the batches to return, and the records in them to
//! acquire.
//!
//! Batches are sent whole and without copying, from the tail or from a chunk of the files that a
//! helper thread has read, or from the cache of the object store. Only their headers are inspected.

use bytes::Bytes;
use chronik_core_coordinator::modern::AutoOffsetReset;
use chronik_core_coordinator::share::window::{Acquisition, Window};
use chronik_net_codec::ErrorCode;
use chronik_wal::batch::{BatchInfo, batches};
use chronik_wal::partition::{FileDone, FileJob, FilesError};
use chronik_wal::producer_state::AbortedTransaction;
use chronik_wal::tail::TailRead;
use chronik_wal::types::KafkaOffset;

use super::state::SharePartition;
use crate::context::ShardContext;
use crate::remote::{RemoteReadError, TimeMatch};
use crate::{Job, JobOwner};

/// Bytes read from files at a time: enough for several fetches.
const CHUNK_BYTES: usize = 1 << 20;
/// Bytes of the tail inspected at a time. Small, because a fetch may want a single record.
const TAIL_READ_BYTES: usize = 32 << 10;

/// A chunk of the partition files with the offsets `from..below`.
pub(super) struct Chunk {
    start_offset: i64,
    end_offset: i64,
    data: Bytes,
}

/// A file job in flight.
pub(super) enum PendingRead {
    /// A read of the chunk that starts at this offset.
    Chunk(i64),
    /// A search by timestamp for the share group's start offset, with the fallback to use if nothing is
    /// found.
    StartOffset(i64),
    /// The same search in a compressed batch of an object, with the offset from which it would continue.
    RemoteStartOffset(KafkaOffset),
}

/// The batches of one partition in a response.
pub(super) struct ResponseBatches<'a> {
    pub batches: &'a mut Vec<Bytes>,
    /// Bytes left for all partitions of the response.
    pub bytes_left: &'a mut usize,
    /// Whether the response is still empty, in which case a batch of any size is allowed.
    pub is_response_empty: bool,
}

impl SharePartition {
    /// Determines the start offset of a share group that has never read this partition. The offset is
    /// persisted before any response is sent, so that the next leader does not resolve "latest" to a
    /// different offset.
    pub(crate) fn resolve_start_offset(&mut self, context: &mut ShardContext) {
        let settings = self.settings(context);
        if let AutoOffsetReset::Age(age_ms) = settings.start_at {
            let since_ms = context.now.wall_ms.saturating_sub(age_ms).max(0);
            match context.find_time_remote(self.partition, since_ms, &mut self.remote_search_offset) {
                Ok(None) => {}
                Ok(Some(TimeMatch::Compressed(batch, next))) => {
                    let job =
                        FileJob::or_search_batches(None, since_ms, self.remote_search_offset, vec![batch]);
                    self.pending_read = Some(PendingRead::RemoteStartOffset(next));
                    return context
                        .start_job(JobOwner::Share(self.number), Job::File(job.expect("there is a batch")));
                }
                Ok(Some(TimeMatch::Record((offset, _)))) => {
                    self.window = Some(Window::new(settings, offset.0, &[]));
                    return;
                }
                Err(reason) => {
                    self.has_remote_read_failed = reason == RemoteReadError::Failed;
                    return;
                }
            }
        }
        let Some(partition) = context.partitions.get(&self.partition) else { return };
        let end = partition.high_watermark;
        let start = match settings.start_at {
            AutoOffsetReset::Latest => end,
            AutoOffsetReset::Earliest => partition.log_start,
            AutoOffsetReset::Age(age_ms) => {
                let since_ms = context.now.wall_ms.saturating_sub(age_ms).max(0);
                let tail = context.driver.tail(self.partition);
                if let Some(job) = partition.search_by_time(tail, (since_ms, since_ms), end) {
                    self.pending_read = Some(PendingRead::StartOffset(end.0));
                    return context.start_job(JobOwner::Share(self.number), Job::File(job));
                }
                end
            }
        };
        self.window = Some(Window::new(settings, start.0, &[]));
    }

    /// Returns the first offset that could be delivered now, and the end of the offsets visible to the share
    /// group.
    pub(crate) fn deliverable_range(&self, context: &ShardContext) -> Option<(KafkaOffset, KafkaOffset)> {
        let (window, partition) = (self.window.as_ref()?, context.partitions.get(&self.partition)?);
        let end_offset = if window.settings.reads_committed {
            partition.last_stable_offset()
        } else {
            partition.high_watermark
        };
        Some((KafkaOffset(window.next_offset()?), end_offset)).filter(|(next, end_offset)| next < end_offset)
    }

    /// Returns the bytes available from the next deliverable offset, counted up to `wanted_bytes`.
    pub(crate) fn bytes_ready(&self, context: &ShardContext, wanted_bytes: usize) -> usize {
        let Some(((next, end_offset), tail)) =
            self.deliverable_range(context).zip(context.driver.tail(self.partition))
        else {
            return 0;
        };
        match tail.read(next, end_offset, wanted_bytes, true) {
            TailRead::Batches(found, read_end_offset) if read_end_offset >= end_offset => {
                found.iter().map(Bytes::len).sum()
            }
            _ => wanted_bytes,
        }
    }

    /// Acquires records whose batches are in memory. If `may_read` is set, starts a file read for the next
    /// batches that are not in memory.
    pub(crate) fn acquire(
        &mut self,
        context: &mut ShardContext,
        acquisition: &mut Acquisition<'_>,
        response_batches: &mut ResponseBatches<'_>,
        may_read: bool,
    ) {
        let mut previous_offset = None;
        while acquisition.left > 0
            && let Some((next, end_offset)) = self
                .deliverable_range(context)
                .filter(|(next, _)| previous_offset.replace(*next) != Some(*next))
            && let Some((chunks, read_end_offset, remote_aborted)) =
                self.batches_in_memory(context, next, end_offset, may_read)
            && let (Some(window), Some(partition)) =
                (&mut self.window, context.partitions.get(&self.partition))
        {
            let read_end_offset = read_end_offset.min(end_offset);
            let aborted = if window.settings.reads_committed {
                remote_aborted.unwrap_or_else(|| partition.producers.aborted(next, read_end_offset))
            } else {
                Vec::new()
            };
            let is_aborted = |info: &BatchInfo| {
                let mut producer_aborts =
                    aborted.iter().filter(|transaction| transaction.producer_id == info.producer_id);
                info.is_transactional()
                    && producer_aborts.any(|transaction| {
                        (transaction.first_offset..=transaction.last_offset).contains(&info.base_offset)
                    })
            };
            let chunk_batches = chunks
                .iter()
                .flat_map(|chunk| batches(chunk).flatten().map(move |(info, bytes)| (info, chunk, bytes)));
            let mut scanned_offset = next;
            for (info, chunk, bytes) in chunk_batches
                .filter(|(info, ..)| info.next_offset() > next && info.base_offset < read_end_offset)
            {
                if info.is_control() || info.record_count == 0 || is_aborted(&info) {
                    continue;
                }
                window.skip(scanned_offset.0, info.base_offset.0);
                if acquisition.left <= 0
                    || (bytes.len() > *response_batches.bytes_left && !response_batches.is_response_empty)
                {
                    return;
                }
                scanned_offset = info.next_offset();
                if window.acquire(info.base_offset.0, scanned_offset.0, acquisition) {
                    response_batches.batches.push(chunk.slice_ref(bytes));
                    (*response_batches.bytes_left, response_batches.is_response_empty) =
                        (response_batches.bytes_left.saturating_sub(bytes.len()), false);
                }
            }
            window.skip(scanned_offset.0, read_end_offset.0);
        }
    }

    /// Returns the batches in memory from offset `start_offset`, and the offset up to which they cover the log.
    /// For batches from the object store, also returns their aborted transactions.
    pub(crate) fn batches_in_memory(
        &mut self,
        context: &mut ShardContext,
        from: KafkaOffset,
        end_offset: KafkaOffset,
        may_read: bool,
    ) -> Option<(Vec<Bytes>, KafkaOffset, Option<Vec<AbortedTransaction>>)> {
        if context.partitions.get(&self.partition).is_some_and(|partition| partition.is_remote(from)) {
            self.chunk = None;
            let read = context.read_remote(self.partition, from, end_offset, CHUNK_BYTES, true);
            self.has_remote_read_failed = matches!(read, Err(RemoteReadError::Failed));
            return read.ok().map(|read| (vec![read.data], read.next, Some(read.aborted)));
        }
        if let Some(chunk) =
            self.chunk.as_ref().filter(|chunk| (chunk.start_offset..chunk.end_offset).contains(&from.0))
        {
            return Some((vec![chunk.data.clone()], KafkaOffset(chunk.end_offset), None));
        }
        self.chunk = None;
        match context.driver.tail(self.partition)?.read(from, end_offset, TAIL_READ_BYTES, true) {
            TailRead::Batches(found, read_end_offset) => return Some((found, read_end_offset, None)),
            TailRead::BelowTail if may_read && self.pending_read.is_none() => {}
            TailRead::BelowTail | TailRead::Empty => return None,
        }
        let partition = context.partitions.get_mut(&self.partition)?;
        partition.files_read_at_ms = Some(context.now.mono_ms);
        let job = partition.files.read(from, end_offset, CHUNK_BYTES, true)?;
        self.pending_read = Some(PendingRead::Chunk(from.0));
        context.start_job(JobOwner::Share(self.number), Job::File(job));
        None
    }

    /// Applies the result of a file job. The caller must pass any error on to the waiting fetches.
    pub(crate) fn job_done(&mut self, context: &ShardContext, done: FileDone) -> Result<(), ErrorCode> {
        match (self.pending_read.take(), done) {
            (Some(PendingRead::Chunk(from)), FileDone::Read(Ok(read))) if read.next_offset.0 > from => {
                self.chunk =
                    Some(Chunk { start_offset: from, end_offset: read.next_offset.0, data: read.data });
            }
            (Some(PendingRead::StartOffset(fallback)), FileDone::FoundTime(Ok(found))) => {
                self.window = Some(Window::new(
                    self.settings(context),
                    found.map_or(fallback, |(offset, _)| offset.0),
                    &[],
                ));
            }
            (Some(PendingRead::RemoteStartOffset(next)), FileDone::FoundTime(Ok(found))) => match found {
                Some((offset, _)) => self.window = Some(Window::new(self.settings(context), offset.0, &[])),
                None => self.remote_search_offset = next,
            },
            // The log start has moved past this offset. The next attempt starts at the new log start.
            (
                _,
                FileDone::Read(Err(FilesError::Gone { .. }))
                | FileDone::FoundTime(Err(FilesError::Gone { .. })),
            ) => {}
            (_, FileDone::Read(Err(error)) | FileDone::FoundTime(Err(error)))
                if !error.is_out_of_descriptors() && !error.is_corruption() =>
            {
                tracing::error!(%error, "reading a segment failed");
                return Err(ErrorCode::KafkaStorageError);
            }
            _ => return Err(ErrorCode::KafkaStorageError),
        }
        Ok(())
    }
}
