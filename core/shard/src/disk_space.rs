//! Tracks free disk space for one shard, and rejects produce requests early enough to leave space for
//! deletions (core/docs/safety.md, rule 5). Part of the [`ShardContext`].
//!
//! | free space | behaviour of this node |
//! |---|---|
//! | more than the reserve | accepts records; the space above the reserve is divided equally among the shards |
//! | less than the reserve | rejects produce requests and reports `DiskLow` to the other nodes, but still replicates from leaders |
//! | less than 3/8 of the reserve | as a follower, accepts only the batches of coordinators, and entries that are not batches |
//! | less than a quarter of the reserve | coordinators append nothing, and their followers accept no batches |
//!
//! A leader rejects produce requests for a partition if it cannot reach a quorum without a follower that is
//! low on space. The leader's uncommitted bytes are limited to a fraction of the reserve. They therefore fit
//! on such a follower, and so does a later entry that moves the log start offset. A follower that is not
//! needed for the quorum may run out of space and lag. It receives the committed log start offset in a
//! separate message.
//!
//! A reserve of zero disables all of this.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_metadata::names::is_internal;
use chronik_net_codec::peer_protocol::DISK_SPACE_FROM;
use chronik_raft::eraftpb::Message;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId, RaftIndex, ShardId};

use super::context::ShardContext;
use super::fitness::Impairment;
use super::message::PeerMessage;
use super::{Event, Job, JobOwner, Partition, Shard};

/// Interval of free space measurements on shard 0, and on a shard that is writing or is low on space.
const MEASURE_EVERY_MS: u64 = 1_000;

/// Interval of the measurements while a shard has used up its part of the free space and waits for its writes
/// to finish.
const FAST_MEASURE_EVERY_MS: u64 = 20;

/// Time for which leaders stay paused after a large entry has found no space.
const RESEND_PAUSE_MS: u64 = 200;

/// The same for an entry that will not fit until space is freed.
const LASTING_RESEND_PAUSE_MS: u64 = 1_000;

/// Disk space for the directory of a partition and the first block of each of its files.
const NEW_FILES_BYTES: u64 = 24 << 10;

/// Time for which a disk counts as full after a batch was too large for it, unless space is freed.
const REJECTION_TTL_MS: u64 = 300_000;

/// A node counts as low on space for this long after its last report.
const REPORT_TTL_MS: u64 = 2_500;

/// Measurements of this node's disk, and the reports of other nodes.
#[derive(Debug, Default)]
pub(super) struct DiskSpace {
    /// The latest measurement; `None` before the first.
    free_bytes: Option<u64>,
    /// Bytes that this shard had yet to write to partition files when that measurement began.
    unwritten_bytes: u64,
    /// Bytes of entries accepted since then.
    accepted_bytes: u64,
    /// The unwritten and the accepted bytes at the start of the running measurement.
    measurement_baseline: Option<(u64, u64)>,
    measured_at_ms: Option<u64>,
    /// Whether free space was near the reserve at startup, and has not been measured since.
    is_suspect: bool,
    is_low: bool,
    /// Whether the shard's part of the space above the reserve was several times its memory budget.
    is_plentiful: bool,
    /// The largest batch or append since the shard last had nothing to write, while space is not plentiful.
    largest_accepted_bytes: u64,
    /// The size of a batch that was too large for the free space, and until when that is remembered.
    rejected_batch: Option<(u64, u64)>,
    /// Whether a batch has found no space since the last measurement.
    has_denied_batch: bool,
    /// The index of the uncommitted entry that each follower has last left to the other replicas, for lack of space.
    deferred_entries: BTreeMap<RaftGroupId, u64>,
    /// The coordinators' partitions whose leaders may be paused. They may resume before the others.
    pub(super) paused_coordinators: BTreeSet<RaftGroupId>,
    /// Whether the growth of files stops at floors within the reserve, as on every node with a reserve.
    has_floors: bool,
    /// Whether the WAL is on the same disk, and has a floor.
    limits_wal: bool,
    /// Paused leaders are not resumed before this time, because they would resend an entry that does not fit.
    pub(super) resume_after_ms: u64,
    /// The same for the leaders of the coordinators' partitions.
    pub(super) resume_coordinators_after_ms: u64,
    /// Other nodes that are low on space, and the time of their last report.
    low_nodes: BTreeMap<NodeId, u64>,
    /// When each other node last connected.
    connected_at_ms: BTreeMap<NodeId, u64>,
}

impl DiskSpace {
    /// Counts entries that will be written to partition files.
    pub(super) fn record_accepted(&mut self, bytes: u64) {
        self.accepted_bytes += bytes;
    }

    pub(super) fn record_connection(&mut self, node: NodeId, now_ms: u64) {
        self.connected_at_ms.insert(node, now_ms);
    }

    /// Whether another node has reported that it is low on space.
    pub(super) fn is_low_on(&self, node: NodeId) -> bool {
        self.low_nodes.contains_key(&node)
    }

    /// Whether free space has fallen to the reserve or below.
    pub(super) fn is_low(&self) -> bool {
        self.is_low
    }
}

fn has_no_files(partition: &Partition) -> bool {
    partition.files.written().index == RaftIndex(0)
}

impl Shard {
    /// Keeps the WAL from adding a full-size segment before the first measurement, if the disk is near its reserve. All
    /// shards would do so at once. Call this before the first step. Internal.
    #[doc(hidden)]
    pub fn set_initial_free_space(&mut self, free_bytes: u64) {
        let is_near_reserve = free_bytes < self.context.limits.disk_reserve_bytes.saturating_mul(2);
        self.context.disk_space.is_suspect = is_near_reserve;
        self.context.wal.set_disk_low(is_near_reserve);
    }

    /// Keeps the growth of the WAL from using the last `bytes` of its disk. On the data directory's disk, a WAL that only
    /// grows for speed also leaves the reserve. Call this before the first step. Internal.
    #[doc(hidden)]
    pub fn set_wal_floor(&mut self, bytes: u64, is_on_data_disk: bool) {
        self.context.wal.set_free_space_floor(bytes);
        self.context.disk_space.has_floors = bytes > 0;
        self.context.disk_space.limits_wal = is_on_data_disk && bytes > 0;
        self.context.limit_wal_growth();
    }
}

impl ShardContext {
    /// Whether this node or another one is low on space.
    pub(super) fn is_any_disk_low(&self) -> bool {
        self.disk_space.is_low || !self.disk_space.low_nodes.is_empty()
    }

    /// Whether a node is known to have a disk that is full or hangs.
    pub(super) fn has_disk_fault(&self, node: NodeId) -> bool {
        self.health.of(node).impairment >= Some(Impairment::DiskFull)
            || self.disk_space.is_low_on(node)
            || node == self.node && self.disk_space.is_low
    }

    /// Whether a node's disk has no fault, and the node has been connected for long enough to have reported one.
    pub(super) fn has_working_disk(&self, node: NodeId) -> bool {
        let is_recent = |at_ms: &u64| self.now.mono_ms < at_ms + REPORT_TTL_MS;
        !self.has_disk_fault(node)
            && (self.limits.disk_reserve_bytes == 0
                || !self.disk_space.connected_at_ms.get(&node).is_some_and(is_recent))
    }

    /// This shard's part of the reserve.
    fn reserve_share(&self) -> u64 {
        self.limits.disk_reserve_bytes / u64::from(self.shard_count)
    }

    /// Returns this shard's part of the free space above `floor_bytes`, minus the bytes that the shard has
    /// yet to write.
    fn space_above(&self, floor_bytes: u64) -> u64 {
        let pending_bytes = self.disk_space.unwritten_bytes + self.disk_space.accepted_bytes;
        self.share_above(floor_bytes).saturating_sub(pending_bytes)
    }

    /// Returns this shard's part of the free space above `floor_bytes`.
    fn share_above(&self, floor_bytes: u64) -> u64 {
        let Some(free_bytes) = self.disk_space.free_bytes else { return u64::MAX };
        free_bytes.saturating_sub(floor_bytes) / u64::from(self.shard_count)
    }

    /// Followers stop before coordinators do, because a group's commits may need two nodes on which producers depend only one
    /// at a time.
    fn follower_floor_bytes(&self) -> u64 {
        self.limits.disk_reserve_bytes / 8 * 3
    }

    /// Bytes of disk space that this shard may use for new records and preallocation.
    pub(super) fn usable_space_bytes(&self) -> u64 {
        self.space_above(self.limits.disk_reserve_bytes)
    }

    /// Bytes of the batches of producers that this shard may accept from leaders.
    pub(super) fn follower_space_bytes(&self) -> u64 {
        self.space_above(self.follower_floor_bytes())
    }

    /// Bytes that this shard may use for the records of coordinators, in either role.
    pub(super) fn coordinator_space_bytes(&self) -> u64 {
        self.space_above(self.limits.disk_reserve_bytes / 4)
    }

    /// Whether a Raft group holds the records of a coordinator.
    pub(super) fn is_coordinator_group(&self, group: RaftGroupId) -> bool {
        self.partitions.get(&group).is_some_and(|partition| is_internal(&partition.name.topic))
    }

    /// Counts the entries that a Raft group has accepted, and the files that the first of them need.
    pub(super) fn record_accepted_by(&mut self, group: RaftGroupId, bytes: u64) {
        self.disk_space.record_accepted(bytes);
        // With plenty of space, the next measurement is soon enough.
        if !self.disk_space.has_floors || self.disk_space.is_plentiful || bytes == 0 {
            return;
        }
        let is_first = |partition: &Partition| partition.unwritten_bytes == 0 && has_no_files(partition);
        if self.partitions.get(&group).is_some_and(is_first) {
            self.disk_space.record_accepted(NEW_FILES_BYTES);
        }
        self.disk_space.largest_accepted_bytes = self.disk_space.largest_accepted_bytes.max(bytes);
        self.limit_wal_growth();
    }

    /// Whether a coordinator or WAL recycling may write `bytes` bytes. Both may want to rewrite much right after a start.
    pub(super) fn has_space_for_own_writes(&self, bytes: u64) -> bool {
        !self.disk_space.is_suspect && bytes <= self.coordinator_space_bytes()
    }

    /// Whether a follower may accept an entry of `bytes`, which exceeds this shard's part of the free space. All shards could do
    /// so at once, so the partition must need it: its ISR is small, or the entry is offered again and still uncommitted. It must also get a WAL segment,
    /// which the WAL's floor may deny.
    pub(super) fn may_exceed_space(&mut self, group: RaftGroupId, message: &Message, bytes: usize) -> bool {
        let index = message.entries.first().map_or(0, |entry| entry.index);
        let is_committed = index <= message.commit;
        let is_needed = !self.disk_space.has_floors
            || self.is_coordinator_group(group)
            || self.is_isr_too_small_without_this_node(group)
            || (!is_committed && self.disk_space.deferred_entries.insert(group, index) == Some(index));
        if is_needed && self.wal.request_space_above_floor(bytes) {
            return true;
        }
        let is_lasting =
            !is_needed && is_committed && bytes as u64 > self.share_above(self.follower_floor_bytes());
        let (space, now_ms) = (&mut self.disk_space, self.now.mono_ms);
        let until_ms = now_ms + if is_lasting { LASTING_RESEND_PAUSE_MS } else { RESEND_PAUSE_MS };
        if space.resume_after_ms <= now_ms || until_ms < space.resume_after_ms {
            space.resume_after_ms = until_ms;
        }
        if is_needed {
            space.resume_coordinators_after_ms = until_ms;
        }
        space.has_denied_batch = true;
        false
    }

    fn is_isr_too_small_without_this_node(&self, group: RaftGroupId) -> bool {
        let needed = (self.voter_count(group) / 2 + 1).max(self.required_in_sync(group));
        let is_other = |node: &&NodeId| **node != self.node && self.nodes_up.contains(node);
        self.partition_view(group).is_some_and(|view| view.in_sync.iter().filter(is_other).count() < needed)
    }

    /// Returns whether a produced batch fits, or `None` while it must wait for earlier writes. Every shard could accept such a
    /// batch at once, for its WAL and for its file, and must still leave half of the reserve.
    pub(super) fn has_space_for_batch(&mut self, group: RaftGroupId, bytes: u64) -> Option<bool> {
        if !self.disk_space.has_floors || 2 * bytes <= self.space_above(self.limits.disk_reserve_bytes / 2) {
            return Some(true);
        }
        // A batch that will be rejected for another reason must get that error, and says nothing about the disk.
        let is_allowed = |(partition, _): (&Partition, _)| bytes <= partition.config.max_message_bytes as u64;
        if !self.leader_partition(group).is_ok_and(is_allowed) {
            return Some(true);
        }
        self.disk_space.has_denied_batch = true;
        let is_recent =
            self.disk_space.measured_at_ms.is_some_and(|at_ms| self.now.mono_ms <= at_ms + MEASURE_EVERY_MS);
        if !is_recent || self.has_lasting_space_for(bytes) {
            return None;
        }
        let least_bytes = self.rejected_batch_bytes().map_or(bytes, |earlier| earlier.min(bytes));
        self.disk_space.rejected_batch = Some((least_bytes, self.now.mono_ms + REJECTION_TTL_MS));
        Some(false)
    }

    /// Whether a batch fits once the pending writes have finished. The margin ends its wait although small writes keep coming.
    fn has_lasting_space_for(&self, bytes: u64) -> bool {
        let share = self.share_above(self.limits.disk_reserve_bytes / 2);
        2 * bytes + bytes / 4 <= share.saturating_sub(self.memory.stalled_uncommitted_bytes)
    }

    /// Returns the size of a batch that was recently rejected and still would be. The disk then counts as full, so that other
    /// nodes take over the leaderships, because such batches will never take it down to the reserve.
    pub(super) fn rejected_batch_bytes(&self) -> Option<u64> {
        let (bytes, until_ms) = self.disk_space.rejected_batch?;
        (self.now.mono_ms < until_ms && !self.has_lasting_space_for(bytes)).then_some(bytes)
    }

    /// Keeps the WAL from taking the space that coordinators and accepted records need. Deleting records would not free it.
    /// Followers continue below the reserve, so their WALs may then use half of it.
    fn limit_wal_growth(&mut self) {
        let (space, reserve_bytes) = (&self.disk_space, self.limits.disk_reserve_bytes);
        // The other shards probably have as many bytes pending. The limit keeps a single busy shard from stopping its own WAL.
        let pending_bytes_max = self.reserve_share().max(4 * space.largest_accepted_bytes);
        let pending_bytes = space.unwritten_bytes + space.accepted_bytes + space.largest_accepted_bytes;
        let unwritten_bytes = pending_bytes.min(pending_bytes_max) * u64::from(self.shard_count);
        let kept_bytes = if space.is_low { reserve_bytes / 2 } else { reserve_bytes };
        if space.limits_wal {
            self.wal.set_optional_growth_floor(kept_bytes.saturating_add(unwritten_bytes));
        }
    }

    /// Whether a produced batch may be proposed now. Otherwise it waits for writes and commits to finish.
    pub(super) fn has_space_to_produce(&self) -> bool {
        // A stalled partition accepts no more, and waiting for its commits would stop the others too.
        let uncommitted = (self.driver.uncommitted_bytes() as u64)
            .saturating_sub(self.memory.stalled_uncommitted_bytes)
            + self.memory.proposed_bytes;
        let fits_followers = self.limits.disk_reserve_bytes == 0
            || self.nodes_up.is_empty()
            || uncommitted <= self.reserve_share() / 4;
        fits_followers && self.usable_space_bytes() > 0
    }

    /// Returns whether produce requests for a partition that this shard leads are rejected, because this
    /// node, or a follower needed for acknowledgement, is low on disk space.
    pub(super) fn lacks_space_for(&self, group: RaftGroupId) -> bool {
        if !self.is_any_disk_low() || self.leader_partition(group).is_err() {
            return false;
        }
        let Some(partition) = self.partitions.get(&group) else { return false };
        let is_low =
            |node: &NodeId| self.disk_space.low_nodes.contains_key(node) && !is_planted(Bug::DiskLowIgnored);
        let can_accept =
            |node: &&NodeId| **node == self.node || (self.nodes_up.contains(node) && !is_low(node));
        let needed = (self.voter_count(group) / 2 + 1).max(self.required_in_sync(group));
        self.disk_space.is_low
            || partition.members.iter().any(|member| is_low(&member.node))
                && partition.in_sync.nodes().iter().filter(can_accept).count() < needed
    }

    fn can_measure(&self) -> bool {
        self.limits.disk_reserve_bytes > 0
            && self.disk_space.measurement_baseline.is_none()
            && self.is_serving()
    }

    /// When free space is to be measured next, in monotonic ms.
    pub(super) fn measurement_due_ms(&self) -> Option<u64> {
        let space = &self.disk_space;
        if !self.can_measure() {
            return None;
        }
        // The other shards write to the same disk, so a measurement soon becomes outdated under load.
        let Some(at_ms) = space.measured_at_ms.filter(|_| space.accepted_bytes <= self.reserve_share() / 8)
        else {
            return Some(0);
        };
        if !space.is_low && (space.has_denied_batch || self.usable_space_bytes() == 0) {
            return Some(at_ms + FAST_MEASURE_EVERY_MS);
        }
        // The WAL's floor follows from the last measurement, which may be old on an idle shard.
        let is_wal_denied = space.limits_wal && self.wal.disk_is_full();
        (space.is_low || space.accepted_bytes > 0 || is_wal_denied || self.rejected_batch_bytes().is_some())
            .then_some(at_ms + MEASURE_EVERY_MS)
    }

    /// Starts a measurement if one is due, and forgets reports that have expired.
    pub(super) fn maybe_measure_disk_space(&mut self) {
        let now_ms = self.now.mono_ms;
        self.disk_space.low_nodes.retain(|_, at_ms| *at_ms + REPORT_TTL_MS > now_ms);
        // Other programs may fill the disk of an idle node. Shard 0 checks that when its periodic tasks wake it.
        let idle_due_ms = (self.disk_space.measured_at_ms.map(|at_ms| at_ms + MEASURE_EVERY_MS))
            .filter(|_| self.id == ShardId(0) && self.can_measure());
        if self.measurement_due_ms().or(idle_due_ms).is_some_and(|due_ms| due_ms <= now_ms) {
            self.disk_space.measurement_baseline =
                Some((self.unwritten_bytes(), self.disk_space.accepted_bytes));
            let directory = self.store.data_dir.parent().unwrap_or(&self.store.data_dir).to_owned();
            self.start_job(JobOwner::FreeSpace, Job::FreeSpace(directory));
        }
    }

    /// Returns the bytes of entries not yet written to partition files, or an upper bound if there is plenty
    /// of space.
    fn unwritten_bytes(&self) -> u64 {
        let max_bytes = self.limits.tail_bytes_max;
        if self.disk_space.free_bytes.is_some() && self.usable_space_bytes() > 4 * max_bytes {
            return max_bytes;
        }
        let partition_bytes = |(group, partition): (&RaftGroupId, &Partition)| {
            let unapplied = self.driver.tail(*group).into_iter().flat_map(|tail| {
                tail.entries(
                    partition.applied.next().max(tail.first_index()),
                    tail.last_index().next(),
                    u64::MAX,
                )
            });
            let bytes =
                partition.unwritten_bytes + unapplied.map(|entry| entry.data.len() as u64).sum::<u64>();
            let needs_files = self.disk_space.has_floors && bytes > 0 && has_no_files(partition);
            bytes + if needs_files { NEW_FILES_BYTES } else { 0 }
        };
        self.partitions.iter().map(partition_bytes).sum()
    }

    /// Applies a finished measurement. The reserve does not apply if the file system does not report its free
    /// space.
    pub(super) fn on_disk_space_measured(&mut self, free_bytes: Option<u64>) {
        let Some((unwritten_bytes, accepted_before)) = self.disk_space.measurement_baseline.take() else {
            return;
        };
        let reserve_bytes = self.limits.disk_reserve_bytes;
        // The margin of 1/16 is needed because each shard's part of the remaining space only approaches zero.
        // Without it, batches could wait indefinitely instead of being rejected.
        let is_low = free_bytes.is_some_and(|free_bytes| free_bytes <= reserve_bytes + reserve_bytes / 16);
        let has_changed = std::mem::replace(&mut self.disk_space.is_low, is_low) != is_low;
        self.disk_space.accepted_bytes -= accepted_before;
        if self.disk_space.is_plentiful || self.disk_space.accepted_bytes + unwritten_bytes == 0 {
            self.disk_space.largest_accepted_bytes = 0;
        }
        (self.disk_space.free_bytes, self.disk_space.unwritten_bytes) = (free_bytes, unwritten_bytes);
        (self.disk_space.measured_at_ms, self.disk_space.is_suspect) = (Some(self.now.mono_ms), false);
        self.wal.set_disk_low(is_low);
        self.limit_wal_growth();
        self.disk_space.is_plentiful = self.usable_space_bytes() > 4 * self.limits.tail_bytes_max;
        self.disk_space.has_denied_batch = false;
        self.disk_space.deferred_entries.retain(|group, _| self.partitions.contains_key(group));
        match (self.id.0, has_changed, is_low) {
            (0, true, true) => tracing::warn!(
                free_bytes,
                reserve_bytes,
                "free disk space has reached disk_reserve, so produce requests are rejected; delete records or \
                 topics, lower their retention, or add space"
            ),
            (0, true, false) => tracing::info!(free_bytes, "free disk space is above disk_reserve again"),
            _ => {}
        }
        if is_low && has_changed && self.id.0 != 0 {
            // Notify shard 0, which may be idle. Shard 0 logs the condition and repeats the report to other
            // nodes.
            self.outputs
                .messages
                .push((ShardId(0), Event::Peer { from: self.node, message: PeerMessage::DiskLow }));
        }
        if is_low && (has_changed || self.id.0 == 0) {
            for node in self.nodes_up.clone() {
                if !self.has_protocol_version_below(node, DISK_SPACE_FROM) {
                    self.send_to_node(node, PeerMessage::DiskLow);
                }
            }
        }
    }

    /// Handles a report that a node is low on space. Sends the log start offset to that node's lagging
    /// replicas, so that they can free space without accepting entries. A report from another shard of this
    /// node triggers a measurement instead.
    pub(super) fn on_disk_low_reported(&mut self, node: NodeId) {
        if node == self.node {
            self.disk_space.measured_at_ms = None;
            return;
        }
        let now_ms = self.now.mono_ms;
        let before_ms = self.disk_space.low_nodes.insert(node, now_ms);
        if before_ms.is_some_and(|at_ms| now_ms < at_ms + MEASURE_EVERY_MS / 2)
            || is_planted(Bug::LogStartNotShared)
        {
            return;
        }
        for (group, peer) in self.replicas_on(node) {
            let Ok((partition, _)) = self.leader_partition(group) else { continue };
            let offset = partition.log_start;
            let lags = || {
                let members = self.driver.progress(group);
                members.iter().any(|member| member.peer == peer && member.matched < partition.applied)
            };
            if group != RaftGroupId::METADATA && offset > KafkaOffset(0) && lags() {
                self.send_to_node(node, PeerMessage::LogStart { group, offset });
            }
        }
    }

    /// Applies a log start that the leader has committed. Returns this replica's new log start if it moved.
    pub(super) fn apply_leader_log_start(
        &mut self,
        from: NodeId,
        group: RaftGroupId,
        offset: KafkaOffset,
    ) -> Option<KafkaOffset> {
        let leader = self
            .leader_hint(group)
            .filter(|_| group != RaftGroupId::METADATA && self.leader_partition(group).is_err())?;
        let partition = self.partitions.get_mut(&group).filter(|_| leader.node == from)?;
        let offset = offset.min(partition.high_watermark);
        partition.move_log_start(offset).then_some(offset)
    }
}
