//! Tells other nodes that this node's disk is low on space, and acts on their reports. Part of the [`ShardContext`].
//!
//! Invariant: a report expires, so a node that stays low repeats it after each measurement on shard 0.

use chronik_net_codec::peer_protocol::DISK_SPACE_FROM;
use chronik_wal::entry::EntryKind;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId, RaftIndex, ShardId};

use super::{MEASURE_EVERY_MS, REPORT_TTL_MS};
use crate::Event;
use crate::context::ShardContext;
use crate::fitness::Impairment;
use crate::message::PeerMessage;

/// The offset of a [`PeerMessage::LogStart`] that reports a deletion or an election behind an entry which the follower has not accepted. It
/// moves no log start, so older versions ignore it.
const ENTRY_AWAITED: KafkaOffset = KafkaOffset(0);

/// A partition that this shard leads, and whose quorum needs a follower with a full disk.
#[derive(Debug)]
pub(super) struct WaitingPartition {
    commit: RaftIndex,
    /// The number of further checks since then, in which it has committed nothing.
    blocked_checks: u32,
}

/// Checks after which an elected leader gives up an entry that its followers have not taken.
const YIELD_AFTER_CHECKS: u32 = 8;

impl ShardContext {
    /// Keeps followers with full disks from holding up other partitions and deletions. Called every second.
    pub(crate) fn check_full_followers(&mut self) {
        if !self.disk_space.has_floors {
            return;
        }
        self.find_blocked_partitions();
        let blocked = self.disk_space.waiting_partitions.keys().copied();
        for group in Vec::from_iter(blocked.filter(|group| self.must_be_unblocked(*group))) {
            // A follower that also lacks committed records could fill the space of the coordinators with them.
            let (commit, members) =
                (self.driver.commit(group).unwrap_or_default(), self.driver.progress(group));
            let current = members.iter().filter(|member| member.matched >= commit);
            let nodes = current.filter_map(|member| self.node_of(group, member.peer));
            for node in Vec::from_iter(nodes.filter(|node| self.nodes_up.contains(node))) {
                if !self.has_protocol_version_below(node, DISK_SPACE_FROM) {
                    self.send_to_node(node, PeerMessage::LogStart { group, offset: ENTRY_AWAITED });
                }
            }
        }
        let waiting = self.disk_space.waiting_partitions.iter();
        let overdue = waiting.filter(|(_, waiting)| (waiting.blocked_checks + 1) % YIELD_AFTER_CHECKS == 0);
        for (group, checks) in
            Vec::from_iter(overdue.map(|(group, waiting)| (*group, waiting.blocked_checks)))
        {
            self.yield_if_elected(group, checks / YIELD_AFTER_CHECKS);
        }
        // A disk that is only too small for a batch sends no reports.
        let is_unreported = |node: &&NodeId| {
            self.health.of(**node).impairment == Some(Impairment::DiskFull)
                && !self.disk_space.is_low_on(**node)
        };
        for node in Vec::from_iter(self.nodes_up.iter().filter(is_unreported).copied()) {
            self.share_log_starts_with(node);
        }
    }

    /// Lets the followers that lack entries elect one of themselves, if they are a quorum. An elected leader has acknowledged nothing in its term,
    /// and would serve no reads until they have space for its uncommitted entries.
    fn yield_if_elected(&mut self, group: RaftGroupId, attempt: u32) {
        let (mut followers, last_index) = (self.driver.progress(group), self.driver.last_index(group));
        followers.retain(|member| {
            member.is_voter
                && Some(member.matched) < last_index
                && self.reachable_node(group, member.peer).is_some_and(|node| node != self.node)
        });
        let is_quorum =
            self.driver.is_quorum(group, |peer| followers.iter().any(|member| member.peer == peer));
        // Followers take turns while their logs are unknown or equal.
        let first = attempt as usize % followers.len().max(1);
        followers.rotate_left(first);
        let best = followers.iter().max_by_key(|member| member.matched);
        if let Some(best) =
            best.filter(|best| is_quorum && self.is_elected(group) && !self.lacks_records(group, best.peer))
        {
            self.driver.yield_leadership(group, best.peer);
        }
    }

    /// Whether an entry for which the followers have no space holds up more than producers: the start of a term, and with it
    /// all reads, or an entry that may free space. That of an upload counts, because local segments are deleted only after it.
    fn must_be_unblocked(&self, group: RaftGroupId) -> bool {
        let (Some(tail), Some(commit)) = (self.driver.tail(group), self.driver.commit(group)) else {
            return false;
        };
        let mut uncommitted =
            tail.entries(commit.next().max(tail.first_index()), tail.last_index().next(), u64::MAX);
        self.is_blocked_by_full_disk(group)
            && (self.is_elected(group)
                || uncommitted.any(|entry| matches!(entry.kind, EntryKind::LogStart | EntryKind::Tiered)))
    }

    /// Whether this follower's leader has recently reported such an entry.
    pub(crate) fn is_awaited(&self, group: RaftGroupId) -> bool {
        self.disk_space.awaited_until_ms.get(&group).is_some_and(|until_ms| self.now.mono_ms < *until_ms)
    }

    /// Finds the partitions with an entry for which their followers have no space. Those followers stay in the ISR for
    /// `replica.lag.time.max.ms`, and the entry must not hold up the shard's other partitions for so long.
    fn find_blocked_partitions(&mut self) {
        let earlier = std::mem::take(&mut self.disk_space.waiting_partitions);
        let is_full = |node| {
            self.health.of(node).impairment == Some(Impairment::DiskFull) || self.disk_space.is_low_on(node)
        };
        let has_full_node = self.nodes_up.iter().any(|node| is_full(*node));
        if earlier.is_empty() && !has_full_node {
            return;
        }
        let check = |&group: &RaftGroupId| {
            let commit = self
                .driver
                .commit(group)
                .filter(|_| self.driver.uncommitted_bytes_of(group) > 0 || self.is_elected(group))?;
            let before = earlier.get(&group).filter(|before| before.commit == commit);
            let has_space =
                |node: NodeId| node == self.node || self.nodes_up.contains(&node) && !is_full(node);
            let has_quorum =
                self.driver.is_quorum(group, |peer| self.node_of(group, peer).is_some_and(has_space));
            let has_full_replica = self.partitions[&group].members.iter().any(|member| is_full(member.node));
            // A disk counts as full only for a while after each attempt.
            (has_full_replica && !has_quorum || before.is_some_and(|before| before.blocked_checks > 0))
                .then_some((
                    group,
                    WaitingPartition {
                        commit,
                        blocked_checks: before.map_or(0, |before| before.blocked_checks + 1),
                    },
                ))
        };
        let groups = self.partitions.keys().filter(|group| **group != RaftGroupId::METADATA);
        self.disk_space.waiting_partitions = groups.filter_map(check).collect();
    }

    /// Whether a partition still has the entry for which its followers had no space at the last check.
    pub(crate) fn is_blocked_by_full_disk(&self, group: RaftGroupId) -> bool {
        let waiting = self.disk_space.waiting_partitions.get(&group);
        waiting.is_some_and(|waiting| {
            waiting.blocked_checks > 0 && self.driver.commit(group) == Some(waiting.commit)
        })
    }

    /// Whether this node or another one is low on space.
    pub(crate) fn is_any_disk_low(&self) -> bool {
        self.disk_space.is_low || !self.disk_space.low_nodes.is_empty()
    }

    /// Whether a node is known to have a disk that is full or hangs.
    pub(crate) fn has_disk_fault(&self, node: NodeId) -> bool {
        self.health.of(node).impairment >= Some(Impairment::DiskFull)
            || self.disk_space.is_low_on(node)
            || node == self.node && self.disk_space.is_low
    }

    /// Whether a node's disk has no fault, and the node has been connected for long enough to have reported one.
    pub(crate) fn has_working_disk(&self, node: NodeId) -> bool {
        let is_recent = |at_ms: &u64| self.now.mono_ms < at_ms + REPORT_TTL_MS;
        !self.has_disk_fault(node)
            && (self.limits.disk_reserve_bytes == 0
                || !self.disk_space.connected_at_ms.get(&node).is_some_and(is_recent))
    }

    /// Reports a measurement that has found the disk low. `has_changed` means that the one before had not.
    pub(super) fn report_low_disk(&mut self, has_changed: bool) {
        if has_changed && self.id.0 != 0 {
            // Notify shard 0, which may be idle. Shard 0 logs the condition and repeats the report to other
            // nodes.
            self.outputs
                .messages
                .push((ShardId(0), Event::Peer { from: self.node, message: PeerMessage::DiskLow }));
        }
        if has_changed || self.id.0 == 0 {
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
    pub(crate) fn on_disk_low_reported(&mut self, node: NodeId) {
        if node == self.node {
            self.disk_space.measured_at_ms = None;
            return;
        }
        let now_ms = self.now.mono_ms;
        let before_ms = self.disk_space.low_nodes.insert(node, now_ms);
        if before_ms.is_none_or(|at_ms| now_ms >= at_ms + MEASURE_EVERY_MS / 2) {
            self.share_log_starts_with(node);
        }
    }

    fn share_log_starts_with(&mut self, node: NodeId) {
        if is_planted(Bug::LogStartNotShared) {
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
    pub(crate) fn apply_leader_log_start(
        &mut self,
        from: NodeId,
        group: RaftGroupId,
        offset: KafkaOffset,
    ) -> Option<KafkaOffset> {
        let leader = self
            .leader_hint(group)
            .filter(|_| group != RaftGroupId::METADATA && self.leader_partition(group).is_err())?;
        let partition = self.partitions.get_mut(&group).filter(|_| leader.node == from)?;
        if offset == ENTRY_AWAITED {
            let (awaited, now_ms) = (&mut self.disk_space.awaited_until_ms, self.now.mono_ms);
            awaited.retain(|_, until_ms| now_ms < *until_ms);
            awaited.insert(group, now_ms + REPORT_TTL_MS);
            self.disk_space.paused_coordinators.insert(group);
        }
        let offset = offset.min(partition.high_watermark);
        partition.move_log_start(offset).then_some(offset)
    }
}
