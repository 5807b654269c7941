//! Builds objects from a leader's partition files, uploads them, and proposes their entries. Runs on the
//! shard; helper threads read the files.
//!
//! Several objects of a partition may be in flight. Each one's footer is built from the list as it will be
//! once the earlier ones are applied. If that prediction turns out wrong, the entry is ignored and the object
//! is deleted.
//!
//! ORDER: an entry is proposed only after its PUT has succeeded, and entries are proposed in offset order.
//!
//! Invariants: only records below the last stable offset are uploaded. A failed PUT is repeated with the same
//! bytes. An object whose entry was proposed is deleted only after that entry has been applied and ignored.

use std::collections::VecDeque;

use bytes::Bytes;
use chronik_wal::batch::peek;
use chronik_wal::disk::Disk;
use chronik_wal::partition::{FileDone, FileJob, FilesError};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tiered::{
    Block, IN_FLIGHT_MAX, ObjectBuilder, ObjectKey, ObjectList, Row, StoreError, StoreRequest, TieredChange,
    TieredEntry,
};
use chronik_wal::types::{KafkaOffset, RaftGroupId, RaftIndex, Term};

use super::{RETRY_MS, Task, Tiering, entry_for, propose};
use crate::context::ShardContext;
use crate::partition::Partition;
use crate::remote::deletions::DeletionReason;
use crate::remote::{StoreRequester, TieringLimits};
use crate::{Job, JobOwner};

/// Time after which an object is built again if the partition's files could not be read.
const READ_RETRY_MS: u64 = 10_000;

/// Maximum upload interval while a disk is low on space, because only uploaded segments can be deleted.
const LOW_SPACE_INTERVAL_MS: u64 = 5_000;

/// Reads one block of an object from a partition's files.
#[derive(Debug)]
pub struct BlockJob(pub(super) FileJob);

/// The result of a [`BlockJob`].
#[derive(Debug)]
pub struct ReadBlock {
    pub(super) block: Block,
    pub(super) data: Bytes,
    /// Bytes of the segment after this block.
    remaining_segment_bytes: u64,
}

impl BlockJob {
    pub(crate) fn run(self, disk: &dyn Disk) -> Result<ReadBlock, FilesError> {
        let FileDone::Read(read) = self.0.run(disk) else { unreachable!("the job is a read") };
        let read = read?;
        // Copied, because a slow PUT must not hold a mapping or one of the node's few read buffers.
        let data = Bytes::copy_from_slice(&read.data);
        Ok(ReadBlock {
            block: Block::of(&data, read.next_offset),
            data,
            remaining_segment_bytes: read.left_bytes,
        })
    }
}

/// An object whose blocks are being read.
pub(super) struct PendingObject {
    group: RaftGroupId,
    term: Term,
    object: ObjectBuilder,
    end_offset_max: KafkaOffset,
    /// The size of the segment that a job reads; `None` while the next block waits for the rate limit.
    segment_bytes: Option<u64>,
    /// [`Partition::compacted_everywhere`] at the start. Aborted transactions below it are forgotten.
    compacted_below: KafkaOffset,
}

#[derive(Debug)]
enum Stage {
    /// The PUT is to be sent at this time.
    Scheduled(u64),
    Sending,
    Stored,
    Proposed(RaftIndex),
}

#[derive(Debug)]
struct Upload {
    entry: TieredEntry,
    row: Row,
    path: String,
    /// Empty once the object is stored.
    body: Vec<Bytes>,
    stage: Stage,
    /// The time since which its records have been waiting.
    since_ms: u64,
}

/// The uploads of one partition.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    queue: VecDeque<Upload>,
    /// The end of the newest object, and the bytes before that offset in its segment.
    position: Option<(KafkaOffset, u64)>,
    /// The time since which stable records have been waiting.
    waiting_since_ms: Option<u64>,
    /// The end of the files when they first had enough bytes for an object. The object is built once that
    /// offset is stable. Otherwise every short advance of the last stable offset would cause a small object.
    size_threshold_offset: Option<KafkaOffset>,
    paused_until_ms: u64,
    /// The records below this offset were waiting before this term began. They are due at once, so that restarts and
    /// elections never postpone an upload.
    inherited_end: KafkaOffset,
    /// The timestamp of the first of them, from which the lag counts.
    inherited_since_ms: Option<i64>,
}

/// Returns the offset below which a partition's records can be uploaded.
fn uploadable_below(partition: &Partition) -> KafkaOffset {
    let written = partition.files.written().next_offset;
    if is_planted(Bug::UploadsUnstable) { written } else { written.min(partition.last_stable_offset()) }
}

/// Deletes an object that no entry names or will name.
pub(super) fn discard(context: &mut ShardContext, group: RaftGroupId, path: String) {
    context.queue_object_deletion(group, Task::Discard, path, DeletionReason::NeverCommitted);
}

impl Uploads {
    /// Returns the state of a new leader, and starts to find out how long its records have been waiting.
    pub(super) fn for_new_leader(context: &mut ShardContext, group: RaftGroupId) -> Self {
        let partition = &context.partitions[&group];
        let mut uploads = Self { inherited_end: partition.last_stable_offset(), ..Self::default() };
        let from = uploads.next_offset(partition);
        if !context.is_upload_enabled(partition) || from >= uploads.inherited_end {
            return Self::default();
        }
        if let Some(job) = partition.files.read(from, uploads.inherited_end, 1, true) {
            context.start_job(JobOwner::UploadLag(group), Job::Block(BlockJob(job)));
        } else if let Some(tail) = context.driver.tail(group) {
            let mut entries = tail.entries(tail.first_index(), tail.last_index().next(), u64::MAX);
            let first =
                entries.find(|entry| entry.next_offset() > from).and_then(|entry| peek(&entry.data).ok());
            uploads.inherited_since_ms = first.map(|batch| batch.max_timestamp);
        }
        uploads
    }

    /// Returns the list as it will be once all queued objects are applied. Returns `None` if one of them will
    /// be ignored.
    fn predicted_list(&self, partition: &Partition) -> Option<ObjectList> {
        let mut list = partition.objects().cloned().unwrap_or_default();
        let is_applied =
            |upload: &&Upload| matches!(upload.stage, Stage::Proposed(index) if index <= partition.applied);
        for upload in self.queue.iter().skip_while(is_applied) {
            list.apply(&upload.entry).then_some(())?;
        }
        list.trim(partition.log_start);
        Some(list)
    }

    /// Returns the offset at which the next object is expected to begin.
    fn next_offset(&self, partition: &Partition) -> KafkaOffset {
        let end =
            self.queue.back().map(|upload| upload.row.next()).or(partition.objects().map(ObjectList::end));
        end.unwrap_or_default().max(partition.log_start)
    }

    /// Returns the bytes in the partition's files from offset `from` on. A new leader does not know how much
    /// of that offset's segment is uploaded, so it counts all of it. That causes at most one undersized
    /// object.
    fn backlog_bytes(&self, partition: &Partition, from: KafkaOffset) -> u64 {
        let (segment_bytes, later_segments_bytes) = partition.files.segment_and_later_bytes(from);
        let uploaded_bytes =
            self.position.filter(|(offset, _)| *offset == from).map_or(0, |(_, bytes)| bytes);
        segment_bytes.saturating_sub(uploaded_bytes) + later_segments_bytes
    }

    /// Returns the bytes that are not in a listed object, and for how many milliseconds they have waited.
    /// They include committed records that are not in the partition's files yet.
    pub(super) fn lag(&self, context: &ShardContext, partition: &Partition) -> Option<(u64, u64)> {
        let from = self.next_offset(partition);
        let has_more = context.is_upload_enabled(partition) && from < partition.last_stable_offset();
        let queued_since_ms = self.queue.front().map(|upload| upload.since_ms);
        let since_ms =
            queued_since_ms.or(self.waiting_since_ms).or(has_more.then_some(context.now.mono_ms))?;
        let queued: u64 = self.queue.iter().map(|upload| u64::from(upload.row.body_bytes)).sum();
        let unwritten = if has_more { partition.unwritten_bytes } else { 0 };
        let oldest = self.queue.front().map_or(from, |upload| upload.row.from);
        let inherited =
            self.inherited_since_ms.filter(|timestamp| *timestamp >= 0 && oldest < self.inherited_end);
        let inherited_lag_ms =
            inherited.and_then(|timestamp| u64::try_from(context.now.wall_ms - timestamp).ok()).unwrap_or(0);
        Some((
            queued + self.backlog_bytes(partition, from) + unwritten,
            inherited_lag_ms.max(context.now.mono_ms - since_ms),
        ))
    }

    /// Returns whether an object of an earlier generation is still to be listed.
    pub(super) fn has_upload_before_generation(&self, generation: u64) -> bool {
        self.queue.iter().any(|upload| (1..generation).contains(&upload.row.key.id.generation()))
    }

    /// Returns the bytes of the objects that wait for their PUT to be repeated.
    fn scheduled_bytes(&self) -> u64 {
        let waiting = self.queue.iter().filter(|upload| matches!(upload.stage, Stage::Scheduled(_)));
        waiting.map(|upload| upload.row.object_bytes()).sum()
    }

    /// If the next object is due, returns the time since which its records have been waiting.
    pub(super) fn due_since_ms(&mut self, context: &ShardContext, group: RaftGroupId) -> Option<u64> {
        let (limits, partition, now_ms) =
            (context.limits.tiering?, context.partitions.get(&group)?, context.now.mono_ms);
        let (from, uploadable_end) = (self.next_offset(partition), uploadable_below(partition));
        if !context.is_upload_enabled(partition) || from >= uploadable_end {
            self.waiting_since_ms = None;
            return None;
        }
        let since_ms = *self.waiting_since_ms.get_or_insert(now_ms);
        if self.size_threshold_offset.is_none() {
            let is_full = self.backlog_bytes(partition, from) >= limits.object_bytes;
            self.size_threshold_offset = is_full.then(|| partition.files.written().next_offset);
        }
        let low_space_interval_ms = if context.is_any_disk_low() { LOW_SPACE_INTERVAL_MS } else { u64::MAX };
        let is_due = from < self.inherited_end
            || self.size_threshold_offset.is_some_and(|offset| offset <= uploadable_end)
            || since_ms + limits.upload_interval_ms.min(low_space_interval_ms) <= now_ms;
        (is_due && self.queue.len() < IN_FLIGHT_MAX && self.paused_until_ms <= now_ms).then_some(since_ms)
    }

    /// Sends the PUTs that are due, proposes the stored objects, and removes the applied ones.
    pub(super) fn drive(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        uploading_bytes: &mut u64,
    ) {
        let partition = &context.partitions[&group];
        let (applied, last) = (partition.applied, partition.objects().map(ObjectList::last));
        while self
            .queue
            .front()
            .is_some_and(|first| matches!(first.stage, Stage::Proposed(index) if index <= applied))
            && let Some(upload) = self.queue.pop_front()
        {
            // Each object names its predecessor, so a later object is listed only if this one is.
            if last < Some(upload.row.key.id) {
                discard(context, group, upload.path);
            }
        }
        let mut are_predecessors_proposed = true;
        for upload in &mut self.queue {
            match upload.stage {
                Stage::Scheduled(at_ms) if at_ms <= context.now.mono_ms => {
                    upload.stage = Stage::Sending;
                    *uploading_bytes += upload.row.object_bytes();
                    let owner = StoreRequester::Task(group, Task::Upload(upload.row, upload.path.clone()));
                    context.send_to_store(owner, StoreRequest::Put(upload.path.clone(), upload.body.clone()));
                }
                Stage::Stored if are_predecessors_proposed => {
                    upload.stage =
                        propose(context, group, &upload.entry).map_or(Stage::Stored, Stage::Proposed);
                }
                _ => {}
            }
            are_predecessors_proposed &= matches!(upload.stage, Stage::Proposed(_));
        }
    }

    /// Handles the result of a PUT. Returns false if the object is no longer wanted.
    pub(super) fn on_put_done(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        key: &ObjectKey,
        result: Result<(), StoreError>,
    ) -> bool {
        let Some(upload) = self.queue.iter_mut().find(|upload| upload.row.key == *key) else { return false };
        match result {
            Err(error) if !is_planted(Bug::ProposedBeforePut) => {
                context.record_store_failure(group, "upload an object", &error);
                upload.stage = Stage::Scheduled(context.now.mono_ms + RETRY_MS);
            }
            _ => (upload.stage, upload.body) = (Stage::Stored, Vec::new()),
        }
        true
    }

    /// Ends the uploads after a loss of leadership. A proposed entry may still be committed by the next
    /// leader.
    pub(super) fn abandon(self, context: &mut ShardContext, group: RaftGroupId) {
        for upload in self.queue {
            match upload.stage {
                // Deleted when the PUT has ended.
                Stage::Sending => {}
                Stage::Proposed(_) if !is_planted(Bug::DeletesProposed) => {}
                _ => discard(context, group, upload.path),
            }
        }
    }
}

impl Tiering {
    /// Continues the object that waits for the rate limit, or begins the next one.
    pub(super) fn continue_object(&mut self, context: &mut ShardContext) {
        if let Some(pending_object) =
            self.pending_object.take_if(|pending_object| pending_object.segment_bytes.is_none())
        {
            self.pending_object = read_block(context, pending_object);
        }
        self.start_object(context);
    }

    /// Begins the object that has waited longest, if there is memory for it.
    fn start_object(&mut self, context: &mut ShardContext) {
        let Some(limits) =
            context.limits.tiering.filter(|_| self.pending_object.is_none() && !self.due_uploads.is_empty())
        else {
            return;
        };
        let buffered_bytes = self.uploading_bytes
            + self
                .leader_states
                .values()
                .map(|leader_state| leader_state.uploads.scheduled_bytes())
                .sum::<u64>();
        if buffered_bytes > 0 && buffered_bytes + limits.object_bytes > limits.upload_bytes_max {
            return;
        }
        while self.pending_object.is_none()
            && let Some(group) =
                self.due_uploads.iter().min_by_key(|(_, since_ms)| **since_ms).map(|(group, _)| *group)
        {
            self.due_uploads.remove(&group);
            let (Some(leader_state), Some(partition)) =
                (self.leader_states.get(&group), context.partitions.get(&group))
            else {
                continue;
            };
            let Some(list) = leader_state.uploads.predicted_list(partition) else { continue };
            let (object, end_offset_max) = (ObjectBuilder::new(list.end()), uploadable_below(partition));
            let compacted = partition.compacted_everywhere;
            self.pending_object = read_block(
                context,
                PendingObject {
                    group,
                    term: leader_state.term,
                    object,
                    end_offset_max,
                    segment_bytes: None,
                    compacted_below: compacted,
                },
            );
        }
    }

    /// Handles the first batch that an earlier leader has not uploaded.
    pub(crate) fn on_inherited_batch_read(
        &mut self,
        group: RaftGroupId,
        result: Result<ReadBlock, FilesError>,
    ) {
        if let (Some(leader_state), Ok(read)) = (self.leader_states.get_mut(&group), result) {
            leader_state.uploads.inherited_since_ms = Some(read.block.max_timestamp);
        }
    }

    /// Handles a block that a helper thread has read. Returns the partition if its files are unreadable, in
    /// which case another replica should lead it and upload the records from its own files.
    pub(crate) fn on_block_read(
        &mut self,
        context: &mut ShardContext,
        result: Result<ReadBlock, FilesError>,
    ) -> Option<RaftGroupId> {
        let (mut pending_object, limits) = (self.pending_object.take()?, context.limits.tiering?);
        let is_leader = context.is_serving()
            && context
                .leader_partition(pending_object.group)
                .is_ok_and(|(_, term)| term == pending_object.term);
        let leader_state = self
            .leader_states
            .get_mut(&pending_object.group)
            .filter(|leader_state| is_leader && leader_state.term == pending_object.term)?;
        let (group, uploads) = (pending_object.group, &mut leader_state.uploads);
        self.changed.insert(group);
        let read = match result {
            Ok(read) if read.block.next > pending_object.object.offsets().end => read,
            // The log start has passed these records.
            Ok(_) | Err(FilesError::Gone { .. }) => {
                uploads.paused_until_ms = context.now.mono_ms + RETRY_MS;
                return None;
            }
            Err(error) => {
                context.record_store_failure(
                    group,
                    "read a segment to upload it",
                    &StoreError::Failed(error.to_string()),
                );
                uploads.paused_until_ms = context.now.mono_ms + READ_RETRY_MS;
                return (!error.is_out_of_descriptors()).then_some(group);
            }
        };
        if let Some(rate) = context.config.remote_log_manager_copy_max_bytes_per_second {
            context.remote.budgets.uploaded.charge(read.block.bytes.into(), rate, context.now.mono_ms);
        }
        let position = (
            read.block.next,
            pending_object.segment_bytes.take()?.saturating_sub(read.remaining_segment_bytes),
        );
        pending_object.object.push(read.block, read.data);
        let generation = context.generation_of(group);
        if pending_object.object.bytes() < limits.object_bytes && position.0 < pending_object.end_offset_max {
            self.pending_object = read_block(context, pending_object);
        } else if leader_state.marker.is_stored_for(generation) {
            // ORDER: an object follows its generation's marker. Without the marker, it is dropped and built again.
            uploads.queue_upload(context, pending_object, generation, position, limits);
        }
        None
    }
}

impl Uploads {
    /// Queues the upload of a complete object. `position` is its end, and the bytes before that in its segment.
    fn queue_upload(
        &mut self,
        context: &mut ShardContext,
        pending_object: PendingObject,
        generation: u64,
        position: (KafkaOffset, u64),
        limits: TieringLimits,
    ) {
        let (group, id) = (pending_object.group, context.next_object_id_in(generation, pending_object.term));
        let (partition, offsets) = (&context.partitions[&group], pending_object.object.offsets());
        let has_all_aborted_transactions =
            partition.compacted_everywhere <= pending_object.compacted_below.max(offsets.start);
        let Some(list) = self
            .predicted_list(partition)
            .filter(|list| list.end() == offsets.start && has_all_aborted_transactions)
        else {
            return;
        };
        let mut aborted = partition.producers.aborted(offsets.start, offsets.end);
        if is_planted(Bug::AbortsByMarkerOnly) {
            aborted.retain(|aborted| aborted.last_offset < offsets.end);
        }
        let log_start = partition.log_start;
        let (row, body) = pending_object.object.finish(id, &list, log_start, aborted, context.now.wall_ms);
        let change =
            TieredChange::Object { log_start, previous: list.last(), run_length: limits.run_length, row };
        let (entry, path) = (entry_for(context, change), context.object_path(group, &row.key));
        let since_ms = self.waiting_since_ms.unwrap_or(context.now.mono_ms);
        self.queue.push_back(Upload { entry, row, path, body, stage: Stage::Scheduled(0), since_ms });
        self.position = Some(position);
        // Keep `size_threshold_offset` only if it is beyond this object and the remaining bytes fill another object.
        let is_full = self.backlog_bytes(partition, offsets.end) >= limits.object_bytes;
        self.size_threshold_offset =
            self.size_threshold_offset.filter(|offset| is_full && *offset > offsets.end);
        if offsets.end >= pending_object.end_offset_max || !is_full {
            self.waiting_since_ms = None;
        }
    }
}

/// Starts the job for the next block, if the rate limit allows it. Returns `None` if the files no longer have
/// the block.
fn read_block(context: &mut ShardContext, pending_object: PendingObject) -> Option<PendingObject> {
    if !context.is_within_rate_limit(|budgets| &budgets.uploaded) {
        return Some(pending_object);
    }
    let (files, from) =
        (&context.partitions.get(&pending_object.group)?.files, pending_object.object.offsets().end);
    let job = files.read(from, pending_object.end_offset_max, context.limits.tiering?.block_bytes, true)?;
    let segment_bytes = Some(files.segment_bytes_at(from));
    context.start_job(JobOwner::Upload, Job::Block(BlockJob(job)));
    Some(PendingObject { segment_bytes, ..pending_object })
}
