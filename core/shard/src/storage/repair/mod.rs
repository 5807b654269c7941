//! Repairs the segments that a reader or the scrubber finds corrupt while the node runs (core/docs/repair.md).
//!
//! ```text
//! a read fails ─▶ the segment is closed and checkpointed ─▶ rebuilt, 1 MiB at a time ─▶ replaces the old one
//! ```
//! Each chunk comes from the first replica that can read it, with this one as the last resort. A segment is
//! therefore repaired as long as each of its batches is intact somewhere.
//!
//! Invariants:
//! - A shard has one chunk in flight at a time. A segment without a source does not hold up the others.
//! - A partition is not compacted while it has a corrupt segment, because both use the same temporary names.
//! - A source has compacted at least as far as the segment was, so no removed value returns (rule 28).

pub(crate) mod kept_copy;
pub(crate) mod leaving_copy;
mod wire;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_net_codec::peer_protocol::SELF_REPAIR_FROM;
use chronik_wal::batch::peek;
use chronik_wal::entry::EntryKind;
use chronik_wal::partition::{FileDone, FilesError, READ_BYTES_MAX, SegmentBounds, SegmentRebuild};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex};

use self::wire::RepairMessage;
use super::Storage;
use super::integrity_job::{IntegrityJob, Work};
use crate::context::ShardContext;
use crate::message::PeerMessage;
use crate::recovery::may_be_compacted;
use crate::{Job, JobId, JobOwner};

/// Time after which another source is asked.
const RESPONSE_TIMEOUT_MS: u64 = 5_000;

/// Delay after every source has failed. It is longer than a source takes to write applied entries to its files.
const RETRY_MS: u64 = 3_000;

/// Maximum number of concurrent reads for the repairs and checks of other nodes.
const SOURCE_READS_MAX: usize = 16;

/// A partition, and the base offset of one of its segments.
pub(crate) type SegmentKey = (RaftGroupId, KafkaOffset);

#[derive(Debug)]
pub(crate) struct CorruptSegment {
    id: u64,
    /// `None` before the first chunk, and while a job has it.
    rebuild: Option<Box<SegmentRebuild>>,
    /// The nodes that have failed to supply the next chunk.
    tried_sources: BTreeSet<NodeId>,
    /// The nodes that could not read a chunk either, and so would be no better as leaders.
    failed_sources: BTreeSet<NodeId>,
    /// The nodes that have declined a request for the next chunk.
    declining_sources: BTreeSet<NodeId>,
    /// Number of consecutive attempts without progress.
    failures: u32,
    retry_at_ms: u64,
    /// The first offset of the part that is known to contain the corruption.
    suspect_from: KafkaOffset,
}

impl CorruptSegment {
    /// Whether the repair needs an operator, or a node that is down.
    pub(crate) fn is_unrepairable(&self) -> bool {
        self.failures > 1
    }

    fn postpone(&mut self, now_ms: u64) {
        self.tried_sources.clear();
        (self.failures, self.retry_at_ms) = (self.failures.saturating_add(1), now_ms + RETRY_MS);
    }
}

/// The chunk in flight.
#[derive(Clone, Copy, Debug)]
struct Chunk {
    key: SegmentKey,
    id: u64,
    source: NodeId,
    from: RaftIndex,
    /// Whether the source is an earlier member, and the local replica was never compacted. If that source has a compacted
    /// batch, records that were lost may have replaced the missing ones.
    needs_whole_batches: bool,
    /// `None` once a job is writing the chunk.
    deadline_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Repairs {
    pub(crate) segments: BTreeMap<SegmentKey, CorruptSegment>,
    /// The replicas whose `partition.metadata` has failed verification. The file is not rewritten, because it is the only
    /// evidence that a directory belongs to another partition.
    pub(crate) corrupt_identities: BTreeSet<RaftGroupId>,
    chunk: Option<Chunk>,
    /// The segment that is being replaced.
    replacing: Option<SegmentKey>,
    /// The segment that was repaired last, and the newest job that may have read its old files.
    last_repaired: Option<(SegmentKey, JobId)>,
    source_reads: usize,
}

impl Repairs {
    fn segments_of(&self, group: RaftGroupId) -> impl Iterator<Item = &CorruptSegment> {
        self.segments
            .range((group, KafkaOffset(0))..=(group, KafkaOffset(i64::MAX)))
            .map(|(_, segment)| segment)
    }

    pub(crate) fn has_corrupt_segment(&self, group: RaftGroupId) -> bool {
        self.segments_of(group).next().is_some()
    }

    pub(crate) fn has_unrepairable_segment(&self, group: RaftGroupId) -> bool {
        self.segments_of(group).any(CorruptSegment::is_unrepairable)
    }

    pub(super) fn is_writing(&self, group: RaftGroupId) -> bool {
        self.chunk.is_some_and(|chunk| chunk.key.0 == group && chunk.deadline_ms.is_none())
    }

    /// Returns whether a node's replica is not known to lack what the local one lacks.
    pub(crate) fn may_be_intact(&self, group: RaftGroupId, node: NodeId) -> bool {
        self.segments_of(group).any(|segment| !segment.failed_sources.contains(&node))
    }

    /// Returns the chunk in flight, if this response is for it.
    fn take_for_response(&mut self, group: RaftGroupId, id: u64, node: NodeId) -> Option<Chunk> {
        self.chunk.take_if(|chunk| {
            (chunk.key.0, chunk.id, chunk.source) == (group, id, node) && chunk.deadline_ms.is_some()
        })
    }

    /// Forgets a segment that is gone, or has turned out to be intact.
    pub(super) fn forget(&mut self, context: &mut ShardContext, key: SegmentKey) {
        if let Some(rebuild) = self.segments.remove(&key).and_then(|segment| segment.rebuild) {
            context.start_job(JobOwner::SegmentDeletion, Job::File(rebuild.abandon()));
        }
    }

    pub(super) fn forget_partition(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let keys: Vec<SegmentKey> = self.segments.keys().copied().filter(|key| key.0 == group).collect();
        keys.into_iter().for_each(|key| self.forget(context, key));
        self.replacing.take_if(|key| key.0 == group);
        self.corrupt_identities.remove(&group);
    }
}

impl ShardContext {
    /// Returns whether a member has acknowledged an entry to this leader.
    fn has_acknowledged_entries(&self, group: RaftGroupId, peer: PeerId) -> bool {
        self.driver.progress(group).iter().any(|member| member.peer == peer && member.matched > RaftIndex(0))
    }

    /// Tells a leader that the local replica is corrupt.
    pub(crate) fn report_corrupt(&mut self, leader: NodeId, group: RaftGroupId) {
        if self.nodes_up.contains(&leader) && !self.has_protocol_version_below(leader, SELF_REPAIR_FROM) {
            send_repair_message(self, leader, group, &RepairMessage::Corrupt);
        }
    }
}

impl Storage {
    /// Records the failed read of any job. Returns the partition if one of its segments is corrupt.
    pub(crate) fn record_read_error(
        &mut self,
        context: &mut ShardContext,
        job: JobId,
        error: &FilesError,
    ) -> Option<RaftGroupId> {
        let (FilesError::Damaged { path, .. } | FilesError::Read { path, .. }) = error else { return None };
        if !error.is_corruption() || is_planted(Bug::CorruptionNotReported) {
            return None;
        }
        // Clients retry, so most reports are about a partition that is already known.
        let known = self.repairs.segments.keys().filter_map(|(group, _)| context.partitions.get(group));
        let mut partitions = known.chain(context.partitions.values());
        let (partition, bounds) =
            partitions.find_map(|partition| Some((partition, partition.files.segment_of_file(path)?)))?;
        let key = (partition.group, bounds.base_offset);
        if self.repairs.last_repaired.is_some_and(|(repaired, newest)| repaired == key && job <= newest) {
            return None;
        }
        self.repairs.segments.entry(key).or_insert_with(|| {
            context.metrics.corrupt_segments.add(1);
            context.retained_replica_checks.rewind(key, context.node);
            tracing::error!(topic = &*partition.name.topic, partition = partition.name.index, %error, "reading a segment failed; it is repaired automatically if another replica has the records");
            CorruptSegment { id: bounds.id, rebuild: None, tried_sources: BTreeSet::new(), failed_sources: BTreeSet::new(), declining_sources: BTreeSet::new(), failures: 0, retry_at_ms: 0, suspect_from: key.1 }
        });
        Some(partition.group)
    }

    /// Keeps the leaders from returning leadership to this shard's corrupt replicas. Called every second.
    pub(crate) fn announce_corruption(&self, context: &mut ShardContext) {
        let groups = self.repairs.segments.keys().map(|key| key.0).chain(context.lost_files.keys().copied());
        for group in groups.collect::<BTreeSet<_>>() {
            let preferred = context.partition_view(group).and_then(|view| Some(view.target().first()?.node));
            if let Some(leader) = context.leader_hint(group)
                && (preferred == Some(context.node) || context.would_lose_store(group, leader.node))
            {
                context.report_corrupt(leader.node, group);
            }
        }
    }

    /// Starts the next step of a repair, if there is one.
    pub(crate) fn advance_repairs(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        self.repairs.chunk.take_if(|chunk| chunk.deadline_ms.is_some_and(|at_ms| at_ms <= now_ms));
        if self.repairs.chunk.is_some() || self.repairs.replacing.is_some() || !context.is_serving() {
            return;
        }
        let Some((&key, segment)) =
            self.repairs.segments.iter_mut().find(|(_, segment)| segment.retry_at_ms <= now_ms)
        else {
            return;
        };
        let partition = context.partitions.get(&key.0);
        let Some(bounds) = partition
            .and_then(|partition| partition.files.segment_bounds(key.1))
            .filter(|bounds| bounds.id == segment.id)
        else {
            return self.repairs.forget(context, key);
        };
        // A mapping would hide a file that an operator has put back.
        if let Some(partition) =
            partition.filter(|_| segment.is_unrepairable() && segment.tried_sources.is_empty())
        {
            partition.files.close_segment_readers(key.1);
            // DeleteRecords may have passed the corrupt batches.
            if partition.log_start > segment.suspect_from {
                segment.suspect_from = partition.log_start;
                return self.scrub_up_to(context, key.0, bounds.next_offset);
            }
        }
        let is_only_replica = partition.is_some_and(|partition| partition.members.len() < 2);
        if segment.is_unrepairable() && fall_back_on_store(context, key.0, &bounds) {
            self.write_behind.expedite(key.0);
        }
        if is_only_replica {
            return segment.postpone(now_ms);
        }
        match segment.rebuild.as_ref().map(|rebuild| rebuild.next_index()) {
            Some(Some(from)) => self.request_chunk(context, key, from, bounds.compacted_to),
            Some(None) => self.replace_segment(context, key),
            None => self.begin_rebuild(context, key, &bounds),
        }
    }

    /// Begins to rebuild a segment once recovery no longer depends on it, and otherwise brings that about.
    fn begin_rebuild(&mut self, context: &mut ShardContext, key: SegmentKey, bounds: &SegmentBounds) {
        let (group, base_offset) = key;
        let (Some(partition), Some(segment)) =
            (context.partitions.get_mut(&group), self.repairs.segments.get_mut(&key))
        else {
            return;
        };
        let written = partition.files.written();
        if self.compactor.may_replace(group, base_offset) {
            segment.rebuild = partition
                .files
                .rebuild(base_offset, partition.is_compacted() && context.snapshot.compacts)
                .map(Box::new);
            if segment.rebuild.is_some() {
                return self.request_chunk(context, key, *bounds.indexes.start(), bounds.compacted_to);
            }
        }
        segment.retry_at_ms = context.now.mono_ms + crate::step::PERIODIC_TASKS_EVERY_MS / 2;
        if written.segment_base == base_offset {
            partition.files.request_roll();
            context.wal.revoke_direct_write_region(group);
            self.write_behind.expedite(group);
        } else if partition.files.synced().segment_base <= base_offset {
            self.flush_soon(context, group, written.index);
        } else if !self.compactor.awaits_checkpoint() {
            self.checkpoint(context);
        }
    }

    fn request_chunk(
        &mut self,
        context: &mut ShardContext,
        key: SegmentKey,
        from: RaftIndex,
        compacted_to: KafkaOffset,
    ) {
        let (group, id, now_ms) = (key.0, context.allocate_number(), context.now.mono_ms);
        let (Some(partition), Some(segment)) =
            (context.partitions.get(&group), self.repairs.segments.get_mut(&key))
        else {
            return;
        };
        // Until a new replica has acknowledged an entry, its node may respond with an earlier replica that a recovery has given up.
        let voters =
            context.driver.configuration(group).map_or(&[][..], |configuration| &configuration.voters);
        let exists = |peer: PeerId| voters.contains(&peer.0) || context.has_acknowledged_entries(group, peer);
        let sources = partition.members.iter().filter(|member| exists(member.peer));
        let reachable = sources.filter_map(|member| context.reachable_node(group, member.peer));
        let members = Vec::from_iter(reachable);
        let others = members.iter().copied().chain(context.earlier_member_nodes(group)).filter(|node| {
            !context.has_protocol_version_below(*node, SELF_REPAIR_FROM)
                && !context.health.silent_nodes.contains(node)
        });
        let untried = others.chain([context.node]).filter(|node| !segment.tried_sources.contains(node));
        let Some(source) = untried.min_by_key(|node| {
            (
                *node == context.node,
                context.health.of(*node).impairment,
                segment.failed_sources.contains(node),
            )
        }) else {
            return segment.postpone(now_ms);
        };
        segment.tried_sources.insert(source);
        let needs_whole_batches =
            source != context.node && !members.contains(&source) && !may_be_compacted(partition);
        let deadline_ms = Some(now_ms + RESPONSE_TIMEOUT_MS * u64::from(context.timeout_factor()));
        self.repairs.chunk = Some(Chunk { key, id, source, from, needs_whole_batches, deadline_ms });
        let compacted_to = if source == context.node { KafkaOffset(0) } else { compacted_to };
        send_repair_message(context, source, group, &RepairMessage::Request { id, from, compacted_to });
    }

    /// Handles a message from any replica, including this one.
    pub(crate) fn on_repair_message(
        &mut self,
        context: &mut ShardContext,
        node: NodeId,
        group: RaftGroupId,
        body: Bytes,
    ) {
        match RepairMessage::decode(body) {
            Some(RepairMessage::Request { id, from, compacted_to }) => {
                let is_behind =
                    context.partitions.get(&group).is_some_and(|one| one.files.compacted_to() < compacted_to);
                if is_behind {
                    self.compact_for_repair(context, group, compacted_to);
                }
                match (context.partitions.get(&group))
                    .filter(|_| !is_behind && self.repairs.source_reads < SOURCE_READS_MAX)
                    .and_then(|partition| partition.files.read_entries_for_repair(from, READ_BYTES_MAX))
                {
                    Some(job) => {
                        self.repairs.source_reads += 1;
                        context.start_job(JobOwner::RepairSource { group, node, id }, Job::File(job));
                    }
                    None => send_repair_message(context, node, group, &RepairMessage::Declined { id }),
                }
            }
            Some(RepairMessage::Corrupt) => {
                if let Some(partition) = context.partitions.get_mut(&group) {
                    partition.keeps_leadership_until_ms = context.now.mono_ms + RETRY_MS;
                    context.driver.request_quorum_check(group);
                }
            }
            Some(RepairMessage::Verify { from }) => self.verify_for_leader(context, node, group, from),
            Some(RepairMessage::Verified { from, next }) => context.on_part_verified(group, node, from, next),
            Some(RepairMessage::FindObjects) => context.report_found_objects(node, group),
            Some(RepairMessage::ObjectsFound { below }) => context.on_objects_found(node, group, below),
            Some(RepairMessage::Declined { id }) => {
                let chunk = self.repairs.take_for_response(group, id, node);
                if let Some(segment) = chunk.and_then(|chunk| self.repairs.segments.get_mut(&chunk.key)) {
                    segment.declining_sources.insert(node);
                    context.on_repair_declined(group);
                }
            }
            Some(RepairMessage::Response { id, mut batches }) => {
                let Some(chunk) = self.repairs.take_for_response(group, id, node) else { return };
                let lacks_records = |batch: &Bytes| peek(batch).is_ok_and(|one| one.lacks_records());
                if let Some(first) =
                    batches.iter().position(|batch| chunk.needs_whole_batches && lacks_records(batch))
                {
                    batches.truncate(first);
                }
                if let Some(rebuild) =
                    self.repairs.segments.get_mut(&chunk.key).and_then(|segment| segment.rebuild.take())
                {
                    self.repairs.chunk = Some(Chunk { deadline_ms: None, ..chunk });
                    context.start_job(
                        JobOwner::Integrity,
                        Job::Integrity(IntegrityJob(Work::Rebuild(rebuild, batches))),
                    );
                }
            }
            None => tracing::debug!(node = node.0, "dropped a malformed repair message"),
        }
    }

    /// Makes the local replica compact up to `offset`, so that it can repair one that has.
    fn compact_for_repair(&mut self, context: &mut ShardContext, group: RaftGroupId, offset: KafkaOffset) {
        self.compactor.request(group);
        context.on_repair_declined(group);
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        // A replica that was copied recently may have all its records in the active segment.
        let written = partition.files.written();
        if written.segment_base < offset && offset <= written.next_offset {
            partition.files.request_roll();
            context.wal.revoke_direct_write_region(group);
            self.write_behind.expedite(group);
        }
    }

    /// Sends the entries that were read for a repair.
    pub(crate) fn on_repair_source_read(
        &mut self,
        context: &mut ShardContext,
        node: NodeId,
        group: RaftGroupId,
        id: u64,
        done: FileDone,
    ) {
        self.repairs.source_reads -= 1;
        let FileDone::Entries(entries) = done else { return };
        let batches = entries
            .into_iter()
            .flatten()
            .map(|entry| if entry.kind == EntryKind::Batch { entry.data } else { Bytes::new() });
        send_repair_message(
            context,
            node,
            group,
            &RepairMessage::Response { id, batches: batches.collect() },
        );
    }

    pub(super) fn on_chunk_written(
        &mut self,
        context: &mut ShardContext,
        rebuild: Box<SegmentRebuild>,
        result: Result<(), FilesError>,
    ) {
        let Some(Chunk { key, source, from, .. }) = self.repairs.chunk.take() else { return };
        match (self.repairs.segments.get_mut(&key), result) {
            (Some(segment), Ok(())) => {
                if rebuild.next_index() == Some(from) {
                    segment.failed_sources.insert(source);
                } else {
                    (segment.tried_sources, segment.failures) = (BTreeSet::new(), 0);
                    segment.declining_sources.clear();
                }
                segment.rebuild = Some(rebuild);
                return;
            }
            (Some(segment), Err(error)) => {
                if context.try_begin_replacement(key.0, &error).is_none() {
                    tracing::warn!(%error, "cannot write the repaired copy of a segment; retrying in a minute");
                }
                (segment.tried_sources, segment.failures, segment.retry_at_ms) =
                    (BTreeSet::new(), u32::MAX, context.now.mono_ms + 60_000);
            }
            (None, _) => {}
        }
        context.start_job(JobOwner::SegmentDeletion, Job::File(rebuild.abandon()));
        self.delete_unused_files(context, key.0);
    }

    fn replace_segment(&mut self, context: &mut ShardContext, key: SegmentKey) {
        let group = key.0;
        if self.may_start_file_job(context, group)
            && !self.deletions.blocks_writes(group)
            && let Some(partition) = context.partitions.get_mut(&group)
            && let Some(rebuild) =
                self.repairs.segments.get_mut(&key).and_then(|segment| segment.rebuild.take())
        {
            match partition.files.replace(rebuild.finish(), context.now.mono_ms, 0) {
                Ok(job) => {
                    self.repairs.replacing = Some(key);
                    self.start_file_job(context, group, job);
                }
                Err(discard) => context.start_job(JobOwner::SegmentDeletion, Job::File(*discard)),
            }
        }
    }

    /// Called when a repair or a compaction has replaced segments of a partition.
    pub(super) fn finish_repair(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(key) = self.repairs.replacing.take_if(|key| key.0 == group) else { return };
        self.repairs.segments.remove(&key);
        self.repairs.last_repaired = Some((key, JobId(context.next_number)));
        self.resume_compaction(context, group);
        context.metrics.repaired_segments.add(1);
        if let Some(partition) = context.partitions.get(&group) {
            tracing::info!(
                topic = &*partition.name.topic,
                partition = partition.name.index,
                base_offset = key.1.0,
                "repaired a corrupt segment"
            );
        }
    }
}

/// Makes a tiered partition drop an unrepairable segment, once the object store has all its records. Returns true if
/// an append must close the segment first.
fn fall_back_on_store(context: &mut ShardContext, group: RaftGroupId, bounds: &SegmentBounds) -> bool {
    let Some(partition) = context.partitions.get_mut(&group).filter(|one| one.config.tiering.is_enabled)
    else {
        return false;
    };
    if partition.files.written().segment_base == bounds.base_offset {
        partition.files.request_roll();
        context.wal.revoke_direct_write_region(group);
        return true;
    }
    if let Some(tiered) = partition.tiered.as_mut().filter(|tiered| bounds.next_offset <= tiered.list.end()) {
        tiered.unrepairable_below = tiered.unrepairable_below.max(bounds.next_offset);
        context.step_changes.fetch_wakeups.insert(group);
    }
    false
}

fn send_repair_message(
    context: &mut ShardContext,
    node: NodeId,
    group: RaftGroupId,
    message: &RepairMessage,
) {
    context.send_to_node(node, PeerMessage::Repair { group, body: message.encode() });
}
