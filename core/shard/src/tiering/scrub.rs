//! Looks for lost objects whose records are still on disk, and uploads them again. Runs on the leader's shard; helper
//! threads read the files.
//!
//! A pass begins after an election, when an object fails its check before a local deletion, and at intervals. It finds
//! the objects in the partition's own Raft log, because the lost one may hold the footer that lists the others. A
//! compacted log has changed since its upload, so its backup begins again instead.
//!
//! Invariant: a shard works on one object at a time, oldest first, so the footer before a lost object is readable.

use bytes::Bytes;
use chronik_wal::partition::FilesError;
use chronik_wal::tiered::{
    Block, Checkpoint, Footer, ObjectList, Row, StoreError, StoreRequest, StoreResponse, TieredChange,
};
use chronik_wal::types::{RaftGroupId, Term};

use super::upload::{BlockJob, ReadBlock};
use super::{Task, Tiering};
use crate::context::ShardContext;
use crate::remote::{RemoteReadError, StoreRequester};
use crate::{Job, JobOwner};

/// Number of upload intervals between two passes: six hours by default.
const UPLOAD_INTERVALS_PER_PASS: u64 = 36;
/// Minimum time between two passes over a partition.
pub(super) const PASS_INTERVAL_MS_MIN: u64 = 5_000;

pub(super) fn interval_ms(context: &ShardContext) -> u64 {
    context
        .limits
        .tiering
        .map_or(0, |limits| limits.upload_interval_ms.saturating_mul(UPLOAD_INTERVALS_PER_PASS))
        .max(PASS_INTERVAL_MS_MIN)
}

/// A pass over one partition.
pub(super) struct Pass {
    group: RaftGroupId,
    term: Term,
    /// The objects that are left, newest first, each with the run length of its entry.
    rows: Vec<(Row, u8)>,
    previous: Option<Row>,
    /// The blocks that have been read, if the oldest of `rows` is lost.
    blocks: Option<Vec<(Block, Bytes)>>,
    /// Whether a request or a job is in flight.
    is_waiting: bool,
}

/// Returns the listed objects that have an entry in the partition's Raft log, newest first.
fn logged_objects(context: &ShardContext, group: RaftGroupId) -> Option<Vec<(Row, u8)>> {
    let partition = context.partitions.get(&group)?;
    let entries: Vec<_> = context.applied_entries(partition).filter_map(|entry| entry.tiered()).collect();
    let (mut expected_id, mut rows) = (partition.objects()?.last(), Vec::new());
    for entry in entries.iter().rev() {
        if let TieredChange::Object { previous, run_length, row, .. } = entry.change
            && row.key.id == expected_id
        {
            rows.push((row, run_length));
            expected_id = previous;
        }
    }
    Some(rows)
}

impl Pass {
    fn advance_to_next_object(&mut self) {
        (self.previous, self.blocks) = (self.rows.pop().map(|(row, _)| row), None);
    }

    /// Takes the next step. Returns `None` at the end of the pass.
    fn step(&mut self, context: &mut ShardContext) -> Option<()> {
        let (group, (row, run_length)) = (self.group, *self.rows.last()?);
        let (partition, _) = context.leader_partition(group).ok().filter(|(_, term)| *term == self.term)?;
        let is_listed = row.next() > partition.log_start && row.key.id > partition.objects()?.cleared();
        if !is_listed
            || row.from < partition.files.start().base_offset
            || partition.is_remote(row.from.max(partition.log_start))
        {
            self.advance_to_next_object();
            return Some(());
        }
        let (owner, path) = (StoreRequester::Task(group, Task::Scrub), context.object_path(group, &row.key));
        let read_to =
            self.blocks.as_ref().map(|blocks| blocks.last().map_or(row.from, |(block, _)| block.next));
        match read_to {
            None => context.send_to_store(owner, StoreRequest::Head(path)),
            Some(from) if from < row.next() => {
                let job =
                    partition.files.read(from, row.next(), context.limits.tiering?.block_bytes, true)?;
                context.start_job(JobOwner::LostObjectRead, Job::Block(BlockJob(job)));
            }
            Some(_) => match self.rebuild(context, row, run_length) {
                Ok(body) => context.send_to_store(owner, StoreRequest::Put(path, body)),
                Err(RemoteReadError::Loading) => return Some(()),
                Err(RemoteReadError::Failed) => {
                    let error = StoreError::Failed(format!(
                        "{path} needs an older object that cannot be read; run `store check`"
                    ));
                    context.record_store_failure(group, "upload a lost object again", &error);
                    self.advance_to_next_object();
                    return Some(());
                }
            },
        }
        self.is_waiting = true;
        Some(())
    }

    fn rebuild(
        &mut self,
        context: &mut ShardContext,
        row: Row,
        run_length: u8,
    ) -> Result<Vec<Bytes>, RemoteReadError> {
        let (group, log_start) = (self.group, context.partitions[&self.group].log_start);
        let mut earlier = Vec::new();
        if row.from > log_start {
            let row_from_checkpoint = || {
                let checkpoint = Checkpoint::split(&context.driver.state(group)?.snapshot_data).ok()?.0?;
                checkpoint.list.rows().iter().find(|before| before.next() == row.from).copied()
            };
            let previous = match self.previous.or_else(row_from_checkpoint) {
                Some(previous) => previous,
                None => context
                    .first_object(group, &mut row.from.plus(-1), |_| false)?
                    .ok_or(RemoteReadError::Failed)?,
            };
            earlier = ObjectList::rows_up_to(&*context.footer_of(group, &previous)?, run_length);
        }
        let (blocks, body) = self.blocks.iter().flatten().cloned().unzip();
        let aborted = context.partitions[&group].producers.aborted(row.from, row.next());
        Footer { row, log_start, blocks, aborted, earlier }.rebuild(body).ok_or(RemoteReadError::Failed)
    }
}

impl Tiering {
    /// Continues the running pass, or begins the next one that is due.
    pub(super) fn scrub(&mut self, context: &mut ShardContext) {
        while self.ownership_check.may_write() {
            let Some(pass) = &mut self.scrub_pass else {
                let Some(group) = self.scrubs_due.pop_front() else { return };
                let Some(leader_state) = self.leader_states.get_mut(&group) else { continue };
                leader_state.scrub_at_ms = context.now.mono_ms.saturating_add(interval_ms(context));
                let rows = logged_objects(context, group).unwrap_or_default();
                self.scrub_pass = Some(Pass {
                    group,
                    term: leader_state.term,
                    rows,
                    previous: None,
                    blocks: None,
                    is_waiting: false,
                });
                continue;
            };
            let remaining_objects = pass.rows.len();
            if !pass.is_waiting && pass.step(context).is_none() {
                self.scrub_pass = None;
            } else if pass.rows.len() == remaining_objects {
                return;
            }
        }
    }

    /// Handles the result of the pass's HEAD or PUT request.
    pub(super) fn scrub_request_done(
        &mut self,
        context: &mut ShardContext,
        result: Result<StoreResponse, StoreError>,
    ) {
        let Some(mut pass) = self.scrub_pass.take() else { return };
        let (Some((row, _)), Some(leader_state), Some(partition)) =
            (pass.rows.last(), self.leader_states.get_mut(&pass.group), context.partitions.get(&pass.group))
        else {
            return;
        };
        let (topic, index) = (&*partition.name.topic, partition.name.index);
        match result {
            Ok(StoreResponse::Size(bytes)) if bytes == row.object_bytes() => pass.advance_to_next_object(),
            Ok(StoreResponse::Done) => {
                tracing::warn!(topic, partition = index, object = %row.key,
                    "an object was missing from the store or truncated, and was uploaded again"
                );
                pass.advance_to_next_object();
            }
            // The object may have expired while the request was in flight.
            _ if row.next() <= partition.log_start => pass.advance_to_next_object(),
            Ok(_) | Err(StoreError::NotFound) if context.is_backup_enabled(partition) => {
                tracing::warn!(topic, partition = index, object = %row.key,
                    "an object is missing from the store or truncated, so the partition's backup begins again"
                );
                return leader_state.retention.on_object_lost(row.key.id);
            }
            Ok(_) | Err(StoreError::NotFound) if pass.blocks.is_none() => {
                pass.blocks = Some(Vec::new());
                // A directory that is no longer mounted has lost its objects too, and must not be filled.
                self.ownership_check.invalidate();
            }
            _ => {
                leader_state.scrub_at_ms = context.now.mono_ms + PASS_INTERVAL_MS_MIN;
                return result.err().iter().for_each(|error| {
                    context.record_store_failure(pass.group, "check or replace an object", error)
                });
            }
        }
        self.scrub_pass = Some(Pass { is_waiting: false, ..pass });
    }

    /// Handles a block of a lost object that a helper thread has read.
    pub(crate) fn scrub_block_read(
        &mut self,
        context: &mut ShardContext,
        result: Result<ReadBlock, FilesError>,
    ) {
        let Some(mut pass) = self.scrub_pass.take() else { return };
        match result {
            Ok(read) if !read.data.is_empty() => {
                pass.blocks.get_or_insert_default().push((read.block, read.data))
            }
            Ok(_) | Err(FilesError::Gone { .. }) => pass.advance_to_next_object(),
            Err(error) => {
                return context.record_store_failure(
                    pass.group,
                    "read a segment to upload it again",
                    &StoreError::Failed(error.to_string()),
                );
            }
        }
        self.scrub_pass = Some(Pass { is_waiting: false, ..pass });
    }
}
