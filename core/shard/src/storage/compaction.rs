//! Schedules compaction: which partition, when, and at what rate. A *round* is one compaction pass over one
//! partition log, and is implemented in the `wal` crate ([`Compaction`]). Each replica compacts
//! independently.
//!
//! ```text
//! every second: the dirtiest eligible log ─▶ a round: a sequence of steps, one job each
//!    ─▶ new segments replace old ones ─▶ this replica reports its compacted offset to the leader
//!    ─▶ CompactedTo is committed: every replica has reached the offset, so tombstones below it may be removed
//! ```
//!
//! Invariants:
//! - A shard runs one round at a time. The memory for its keys (`key_memory.rs`) and the rate are the node's.
//! - A round replaces only segments that recovery never reads. These are the segments older than the one
//!   recorded in the last durable WAL checkpoint.
//! - A tombstone is removed only below the offset of a committed [`EntryKind::CompactedTo`]. By then every
//!   replica has removed the older values of that key, so a new replica cannot copy such a value either.

use std::collections::{BTreeMap, BTreeSet};

use chronik_raft::driver::Proposal;
use chronik_raft::leadership::Leadership;
use chronik_wal::entry::{EntryKind, FlushPoint, offset_payload};
use chronik_wal::partition::{
    Compactable, Compaction, CompactionLimits, CompactionPolicy, CompactionStep, FileDone, FilesError,
    Replacement,
};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, Term, WalWriteNumber};

use super::Storage;
use super::key_memory::Claim;
use crate::context::ShardContext;
use crate::message::{PeerMessage, PeerOut};
use crate::partition::Partition;
use crate::{Job, JobOwner};

/// Minimum memory for the table of keys. With less, compacting a large log takes many rounds.
const OFFSET_MAP_BYTES_MIN: u64 = 1 << 20;

/// This shard's compaction state, and the progress of other replicas.
#[derive(Debug, Default)]
pub(super) struct Compactor {
    round: Option<Round>,
    /// The claim of the next round, while other shards use the memory for its keys.
    waiting_claim: Option<Claim>,
    /// When the logs are checked next (monotonic ms).
    check_at_ms: u64,
    /// For each Raft group, the base offset of the segment that the last durable WAL checkpoint records.
    checkpoint_bases: BTreeMap<RaftGroupId, KafkaOffset>,
    /// The WAL write of a checkpoint that is not durable yet, and the segment base offsets in that
    /// checkpoint.
    next_checkpoint: Option<(WalWriteNumber, BTreeMap<RaftGroupId, KafkaOffset>)>,
    /// Partitions with a batch that cannot be compacted, and their bytes.
    uncompactable: BTreeMap<RaftGroupId, u64>,
    /// Partitions whose oldest records stay only in the object store, and their local bytes.
    partly_tiered: BTreeMap<RaftGroupId, u64>,
    /// Partitions to compact whatever their dirty ratio, because the repair of another replica waits for that.
    requested: BTreeSet<RaftGroupId>,
    /// For partitions that this shard leads: each other replica's compacted offset, and the term in which it
    /// was reported.
    replica_offsets: BTreeMap<(RaftGroupId, PeerId), (Term, KafkaOffset)>,
    /// The last proposed `CompactedTo` offset and its term, by Raft group.
    proposed: BTreeMap<RaftGroupId, (Term, KafkaOffset)>,
    /// The last compacted offset reported to the leader and that leader's term, by Raft group.
    reported: BTreeMap<RaftGroupId, (Term, KafkaOffset)>,
}

#[derive(Debug)]
struct Round {
    group: RaftGroupId,
    state: State,
    _key_memory: Claim,
}

#[derive(Debug)]
enum State {
    /// The next step may begin when the rate allows it.
    Paused(Box<Compaction>),
    /// A step is running.
    Running,
    /// A new segment waits until no other job modifies the partition's files.
    HasSegment(Box<Compaction>, Box<Replacement>),
    /// The new segment is replacing the old ones, up to this entry.
    Replacing(Box<Compaction>, RaftIndex),
}

impl Compactor {
    /// Records a checkpoint that is part of WAL write `write_number`.
    pub(super) fn checkpoint_written(
        &mut self,
        write_number: WalWriteNumber,
        points: &[(RaftGroupId, FlushPoint)],
    ) {
        let bases = points.iter().map(|(group, point)| (*group, point.segment_base)).collect();
        self.next_checkpoint = Some((write_number, bases));
    }

    pub(super) fn on_wal_durable(&mut self, write_number: WalWriteNumber) {
        if let Some((_, bases)) = self.next_checkpoint.take_if(|(written, _)| *written <= write_number) {
            self.checkpoint_bases = bases;
        }
    }

    /// Returns whether a repair may replace the segment with this base offset.
    pub(super) fn may_replace(&self, group: RaftGroupId, base_offset: KafkaOffset) -> bool {
        self.checkpoint_bases.get(&group).is_some_and(|checkpoint| base_offset < *checkpoint)
            && self.round.as_ref().is_none_or(|round| round.group != group)
    }

    pub(super) fn awaits_checkpoint(&self) -> bool {
        self.next_checkpoint.is_some()
    }

    pub(super) fn request(&mut self, group: RaftGroupId) {
        self.requested.insert(group);
        self.check_at_ms = 0;
    }

    /// Returns whether a compaction job is reading the Raft group's files.
    pub(super) fn is_reading(&self, group: RaftGroupId) -> bool {
        self.round.as_ref().is_some_and(|round| round.group == group && matches!(round.state, State::Running))
    }
}

impl Storage {
    /// Periodically looks for a partition to compact.
    pub(super) fn select_compaction(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        // The claim is withdrawn unless this check still finds a log to compact.
        let waiting_claim = self.compactor.waiting_claim.take();
        let is_enabled = context.config.log_cleaner_enable && context.snapshot.compacts;
        if now_ms < self.compactor.check_at_ms || !is_enabled || !context.is_serving() {
            return;
        }
        let groups: Vec<RaftGroupId> =
            context.partitions.iter().filter(|(_, p)| p.is_compacted()).map(|(g, _)| *g).collect();
        groups.iter().for_each(|group| self.report_compacted(context, *group));
        self.report_partly_tiered(context, &groups);
        if self.compactor.round.is_some() {
            return;
        }
        let mut dirtiest: Option<(f64, RaftGroupId)> = None;
        let mut lacks_checkpoint = false;
        for group in groups {
            let Some(partition) = context.partitions.get(&group) else { continue };
            if self.deletions.blocks_writes(group)
                // Objects are not compacted, so they need the local tombstones and transaction markers.
                || partition.depends_on_store()
                || self.compactor.uncompactable.contains_key(&group)
                || self.repairs.has_corrupt_segment(group)
            {
                continue;
            }
            let is_requested = self.compactor.requested.contains(&group);
            let compactable = partition.files.compactable(&self.compaction_limits(context, partition));
            if let Some(ratio) = dirty_ratio(partition, &compactable, context.now.wall_ms, is_requested) {
                if dirtiest.is_none_or(|(max_ratio, _)| ratio > max_ratio) {
                    dirtiest = Some((ratio, group));
                }
                continue;
            }
            let limits = CompactionLimits { checkpoint: None, ..self.compaction_limits(context, partition) };
            let compactable_after_checkpoint = partition.files.compactable(&limits);
            if dirty_ratio(partition, &compactable_after_checkpoint, context.now.wall_ms, is_requested)
                .is_some()
            {
                lacks_checkpoint = true;
                let written = partition.files.written().index;
                if partition.files.synced().index < written {
                    self.flush_soon(context, group, written);
                }
            }
        }
        match dirtiest {
            Some((_, group)) if context.try_confirm_settings() => {
                self.begin_round(context, group, waiting_claim)
            }
            Some(_) => {}
            None if lacks_checkpoint => {
                if self.compactor.next_checkpoint.is_none() {
                    self.checkpoint(context);
                }
            }
            None => {
                self.compactor.check_at_ms = now_ms + context.config.log_cleaner_backoff_ms.unsigned_abs();
            }
        }
    }

    fn compaction_limits(&self, context: &ShardContext, partition: &Partition) -> CompactionLimits {
        let checkpoint = self.compactor.checkpoint_bases.get(&partition.group).copied();
        CompactionLimits {
            below: match is_planted(Bug::OpenCompacted) {
                true => partition.high_watermark,
                false => partition.last_stable_offset(),
            },
            checkpoint: Some(checkpoint.unwrap_or_default()),
            min_lag_ms: partition.config.min_compaction_lag_ms,
            wall_ms: context.now.wall_ms,
        }
    }

    fn begin_round(&mut self, context: &mut ShardContext, group: RaftGroupId, claim: Option<Claim>) {
        let Some(partition) = context.partitions.get(&group) else { return };
        let limits = self.compaction_limits(context, partition);
        let node_bytes = context.limits.compaction_bytes_max.saturating_mul(context.shard_count.into());
        let table_bytes_max = context.config.log_cleaner_dedupe_buffer_size.unsigned_abs().min(node_bytes);
        let offset_map_bytes =
            partition.files.key_table_bytes(&limits).min(table_bytes_max.max(OFFSET_MAP_BYTES_MIN));
        let claim = claim.unwrap_or_else(|| context.remote.budgets.key_memory.claim(context.id));
        if !claim.try_grant(offset_map_bytes, node_bytes) {
            self.compactor.waiting_claim = Some(claim);
            return;
        }
        self.compactor.requested.remove(&group);
        let removes_tombstones_early = is_planted(Bug::TombstoneRemovedEarly);
        // The backup may have an older value of the key, so it must get the tombstone too.
        let backup_end_offset =
            match context.is_backup_enabled(partition) && !is_planted(Bug::TombstoneNotBackedUp) {
                true => partition.objects().map(|list| list.end()).unwrap_or_default(),
                false => KafkaOffset(i64::MAX),
            };
        let policy = CompactionPolicy {
            segment_bytes: partition.config.segment_bytes,
            delete_retention_ms: i64::try_from(partition.config.delete_retention_ms).unwrap_or(i64::MAX),
            tombstones_end: if removes_tombstones_early {
                KafkaOffset(i64::MAX)
            } else {
                partition.compacted_everywhere.min(backup_end_offset)
            },
            producers: partition.producers.oldest_retained_offsets(),
            aborted: partition.producers.aborted_by_producer(),
            keys_bytes_max: usize::try_from(offset_map_bytes).unwrap_or(usize::MAX),
            wall_ms: context.now.wall_ms,
        };
        if let Some(round) = partition.files.compact(&limits, policy) {
            tracing::debug!(
                topic = &*partition.name.topic,
                partition = partition.name.index,
                "compaction begins"
            );
            let state = State::Paused(Box::new(round.with_log_start(partition.log_start)));
            self.compactor.round = Some(Round { group, state, _key_memory: claim });
            self.advance_compaction(context);
        }
    }

    /// Advances the current round. A shutdown does not wait for it.
    pub(crate) fn advance_compaction(&mut self, context: &mut ShardContext) {
        let due_ms = self.compaction_due_ms(context);
        let Some(Round { group, state, _key_memory }) =
            self.compactor.round.take_if(|_| context.is_serving())
        else {
            return;
        };
        let state = match state {
            State::Paused(round) if due_ms.is_some_and(|due_ms| due_ms <= context.now.mono_ms) => {
                context.start_job(JobOwner::Compaction(group), Job::File(round.job()));
                State::Running
            }
            State::HasSegment(round, replacement)
                if self.may_start_file_job(context, group) && !self.deletions.blocks_writes(group) =>
            {
                let Some(partition) = context.partitions.get_mut(&group) else { return };
                let (delay_ms, last_index) =
                    (partition.config.file_delete_delay_ms, replacement.last_index());
                match partition.files.replace(replacement, context.now.mono_ms, delay_ms) {
                    Ok(job) => {
                        self.start_file_job(context, group, job);
                        State::Replacing(round, last_index)
                    }
                    // Retention has deleted the segments that the new one was built from.
                    Err(discard) => return context.start_job(JobOwner::SegmentDeletion, Job::File(*discard)),
                }
            }
            state => state,
        };
        self.compactor.round = Some(Round { group, state, _key_memory });
    }

    /// When the round's next step is due.
    pub(crate) fn compaction_due_ms(&self, context: &ShardContext) -> Option<u64> {
        self.compactor.round.as_ref().filter(|round| matches!(round.state, State::Paused(_)))?;
        context.is_serving().then(|| context.remote.budgets.compacted.available_at_ms())
    }

    /// Handles a finished step of the round.
    pub(crate) fn on_compaction_step(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        done: FileDone,
    ) {
        let FileDone::Compacted(round, step) = done else { return };
        let is_current = self.compactor.is_reading(group);
        if !is_current || !context.partitions.contains_key(&group) {
            if is_current {
                self.compactor.round = None;
            }
            abandon(context, *round);
            return self.delete_unused_files(context, group);
        }
        let (state, bytes) = match step {
            Ok(CompactionStep::Read(bytes)) => (State::Paused(round), bytes),
            Ok(CompactionStep::Replace(replacement, bytes)) => (State::HasSegment(round, replacement), bytes),
            Ok(CompactionStep::Done) => {
                self.compactor.round = None;
                context.metrics.compactions.add(1);
                return self.report_compacted(context, group);
            }
            Err(error) => {
                self.compactor.round = None;
                abandon(context, *round);
                return self.compaction_failed(context, group, &error);
            }
        };
        context.metrics.compacted_bytes.add(bytes as u64);
        let rate = context.config.log_cleaner_io_max_bytes_per_second as u64;
        context.remote.budgets.compacted.charge(bytes as u64, rate, context.now.mono_ms);
        if let Some(round) = &mut self.compactor.round {
            round.state = state;
        }
        self.advance_compaction(context);
    }

    /// Called after compaction has replaced segments. Evicts their entries from the tail, which still holds
    /// the uncompacted versions.
    pub(super) fn segments_replaced(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if let Some(round) = self.compactor.round.take_if(|round| round.group == group)
            && let State::Replacing(compaction, last_index) = round.state
        {
            context.driver.evict_to(group, last_index);
            self.compactor.round = Some(Round { state: State::Paused(compaction), ..round });
        }
    }

    fn compaction_failed(&mut self, context: &mut ShardContext, group: RaftGroupId, error: &FilesError) {
        let retry_at_ms = context.now.mono_ms + context.config.log_cleaner_backoff_ms.unsigned_abs();
        match error {
            FilesError::Fatal { .. } if context.try_begin_replacement(group, error).is_none() => {
                context.fail(format!("compacting group {group}: {error}"))
            }
            FilesError::Fatal { .. } => self.compactor.check_at_ms = retry_at_ms,
            FilesError::Gone { .. } => {}
            FilesError::NoSpace { .. } => {
                tracing::warn!(
                    group = group.0,
                    "not enough disk space to compact a partition; retrying later"
                );
                self.compactor.check_at_ms = retry_at_ms;
            }
            error if error.is_out_of_descriptors() => self.compactor.check_at_ms = retry_at_ms,
            error => {
                let Some(partition) = context.partitions.get(&group) else { return };
                tracing::error!(
                    topic = &*partition.name.topic,
                    partition = partition.name.index,
                    %error,
                    "compaction of this partition failed and is disabled until it is repaired or the node restarts"
                );
                self.compactor.uncompactable.insert(group, partition.files.bytes());
                self.update_uncompactable_metrics(context);
                self.scrub_up_to(context, group, KafkaOffset(i64::MAX));
            }
        }
    }

    /// Forgets that the compaction of a partition has failed.
    pub(super) fn resume_compaction(&mut self, context: &ShardContext, group: RaftGroupId) {
        if self.compactor.uncompactable.remove(&group).is_some() {
            self.update_uncompactable_metrics(context);
        }
    }

    /// Reports those of the compacted partitions that wait for a deletion of their objects which is no longer allowed.
    fn report_partly_tiered(&mut self, context: &ShardContext, groups: &[RaftGroupId]) {
        let known = std::mem::take(&mut self.compactor.partly_tiered);
        let partitions = groups.iter().filter_map(|group| context.partitions.get(group));
        for partition in partitions.filter(|one| one.must_keep_objects()) {
            self.compactor.partly_tiered.insert(partition.group, partition.files.bytes());
            if !known.contains_key(&partition.group) {
                tracing::warn!(
                    topic = &*partition.name.topic,
                    partition = partition.name.index,
                    "a partition is not compacted, because its oldest records are only in the object store; to delete them, set \
                     remote.log.delete.on.disable=true"
                );
            }
        }
        self.update_uncompactable_metrics(context);
    }

    fn update_uncompactable_metrics(&self, context: &ShardContext) {
        let all =
            BTreeMap::from_iter(self.compactor.uncompactable.iter().chain(&self.compactor.partly_tiered));
        context.metrics.uncompactable_partitions.set(all.len() as u64);
        context.metrics.uncompactable_bytes.set(all.into_values().sum());
    }

    /// Drops the compaction state of a partition that was removed from this shard.
    pub(super) fn forget_compaction(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        self.compactor.replica_offsets.retain(|(other, _), _| *other != group);
        self.compactor.proposed.remove(&group);
        self.compactor.reported.remove(&group);
        self.compactor.checkpoint_bases.remove(&group);
        if let Some((_, bases)) = &mut self.compactor.next_checkpoint {
            bases.remove(&group);
        }
        self.compactor.requested.remove(&group);
        self.resume_compaction(context, group);
        // A running step must finish first, because it reads the files.
        let is_running = |round: &Round| matches!(round.state, State::Running);
        let round = self.compactor.round.take_if(|round| round.group == group && !is_running(round));
        match round.map(|round| round.state) {
            Some(State::Paused(round) | State::HasSegment(round, _) | State::Replacing(round, _)) => {
                abandon(context, *round);
            }
            Some(State::Running) | None => {}
        }
    }

    // --- compaction progress across replicas

    /// Reports this replica's compacted offset to the leader, if it is beyond the offset that all replicas
    /// have reached.
    fn report_compacted(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(partition) = context.partitions.get(&group) else { return };
        let up_to = partition.files.compacted_to();
        if up_to <= partition.compacted_everywhere {
            return;
        }
        match context.driver.leadership(group) {
            Some(Leadership::Leader { term }) => self.propose_compacted(context, group, term),
            Some(Leadership::Follower { leader, term }) => {
                let peer = context.driver.state(group).map(|state| state.peer);
                if self.compactor.reported.get(&group) != Some(&(term, up_to))
                    && let (Some(node), Some(peer)) = (context.reachable_node(group, leader), peer)
                {
                    self.compactor.reported.insert(group, (term, up_to));
                    let message = PeerMessage::Compacted { group, peer, up_to };
                    context.outputs.peer.push(PeerOut { node, message });
                }
            }
            _ => {}
        }
    }

    /// Causes the compacted offsets to be reported again. Called when a node becomes reachable, because
    /// earlier reports may have been lost.
    pub(crate) fn clear_reported_compacted_offsets(&mut self) {
        self.compactor.reported.clear();
    }

    /// Handles a follower's report of its compacted offset.
    pub(crate) fn on_follower_compacted(
        &mut self,
        context: &mut ShardContext,
        from: NodeId,
        group: RaftGroupId,
        peer: PeerId,
        up_to: KafkaOffset,
    ) {
        if context.node_of(group, peer) != Some(from) {
            return;
        }
        if let Some(Leadership::Leader { term }) = context.driver.leadership(group) {
            self.compactor.replica_offsets.insert((group, peer), (term, up_to));
            self.propose_compacted(context, group, term);
        }
    }

    /// Proposes the offset up to which every replica is compacted. That includes one which has left the Raft group but is still
    /// assigned, because it keeps its records and may be added again.
    fn propose_compacted(&mut self, context: &mut ShardContext, group: RaftGroupId, term: Term) {
        let (Some(partition), Some(members), Some(state)) = (
            context.partitions.get(&group),
            context.driver.configuration(group),
            context.driver.state(group),
        ) else {
            return;
        };
        let local_offset = partition.files.compacted_to();
        let lists = [&members.voters, &members.voters_outgoing, &members.learners, &members.learners_next];
        let assigned = context.partition_view(group).into_iter().flat_map(|view| &*view.replicas);
        let assigned = assigned.filter(|one| !partition.gone.contains(&one.peer));
        let all = lists.into_iter().flatten().chain(assigned.map(|one| &one.peer.0));
        let others = all.filter(|peer| **peer != state.peer.0);
        let reported = |peer: &u64| match self.compactor.replica_offsets.get(&(group, PeerId(*peer))) {
            Some((reported, up_to)) if *reported == term => *up_to,
            _ => KafkaOffset(0),
        };
        let min_compacted = others.map(reported).fold(local_offset, KafkaOffset::min);
        let proposed = self.compactor.proposed.get(&group).filter(|(in_term, _)| *in_term == term);
        let proposed_offset = proposed.map_or(partition.compacted_everywhere, |(_, offset)| *offset);
        if min_compacted <= proposed_offset {
            return;
        }
        let data = offset_payload(min_compacted);
        if context.driver.propose(group, Proposal { kind: EntryKind::CompactedTo, data }).is_ok() {
            self.compactor.proposed.insert(group, (term, min_compacted));
        }
    }
}

/// Deletes the unused output of an abandoned round.
fn abandon(context: &mut ShardContext, round: Compaction) {
    if let Some(discard) = round.abandon() {
        context.start_job(JobOwner::SegmentDeletion, Job::File(discard));
    }
}

/// Returns the dirty ratio of a log if compaction is due, and `None` otherwise. Compaction is due if the
/// ratio exceeds `min.cleanable.dirty.ratio`, or if dirty records are older than `max.compaction.lag.ms`.
fn dirty_ratio(
    partition: &Partition,
    compactable: &Compactable,
    wall_ms: i64,
    is_requested: bool,
) -> Option<f64> {
    if compactable.dirty_bytes == 0 {
        return None;
    }
    let ratio = compactable.dirty_bytes as f64 / (compactable.dirty_bytes + compactable.clean_bytes) as f64;
    let lag_ms = compactable.dirty_since_ms.map_or(0, |since_ms| wall_ms.saturating_sub(since_ms));
    let is_due =
        ratio > partition.config.min_cleanable_ratio || lag_ms > partition.config.max_compaction_lag_ms;
    (is_due || is_requested).then_some(ratio)
}
