//! Checks for write caching, as part of the [`World`]. An *early acknowledgement* is a Produce response that
//! is sent before the batch is committed. This module tracks each one until its Raft index is committed, and
//! injects faults right after some of them (core/docs/safety.md, rule 33).
//!
//! An acknowledged batch may be lost only if a majority of the partition's voters lost power before syncing
//! it. Runs with [`Caching::Lossless`] replace such a power cut with a process kill, so that every other
//! check applies unchanged.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_shard::Shard;
use chronik_core_shard::message::{Acks, CacheReport, PeerMessage, PeerOut, Reply};
use chronik_net_codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{KafkaOffset, RaftGroupId, RaftIndex, Term};
use rand::Rng;

use crate::clients::records::TopicPartition;
use crate::clients::{PendingRequest, RequestBatch, Target};
use crate::setup::{node_id, node_number};
use crate::world::{Phase, World, WorldEvent};

/// The `flush.ms` of all topics in a run.
pub(crate) const FLUSH_MS: u64 = 40;

/// Maximum number of faults per run that are injected right after an early acknowledgement.
const TARGETED_CRASHES_MAX: u32 = 6;

/// The way a run uses `write.caching`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caching {
    /// A majority of the voters never loses power while it has unsynced batches. All simulated clients run.
    Lossless,
    /// Any set of nodes may lose power. Non-transactional producers are checked only by this module, not by
    /// the model.
    Lossy,
}

/// A batch that was acknowledged before its commit.
#[derive(Clone, Debug)]
struct EarlyAck {
    group: RaftGroupId,
    index: RaftIndex,
    term: Term,
    /// The nodes of the voters.
    voters: Vec<usize>,
    /// Index of the configuration entry that established these voters.
    configuration_index: RaftIndex,
    requested_us: u64,
    acknowledged_us: u64,
}

/// The range of a replica's entries that have not been synced to disk.
#[derive(Clone, Copy, Debug)]
struct UnsyncedRange {
    group: RaftGroupId,
    synced: RaftIndex,
    last: RaftIndex,
    is_sole_voter: bool,
}

/// The early acknowledgements and the power cuts of a run.
#[derive(Debug, Default)]
pub struct CachingHistory {
    early_acks: Vec<EarlyAck>,
    /// For each node that is down, the entries that its last process left in its write caches.
    unsynced_by_node: BTreeMap<usize, Vec<UnsyncedRange>>,
    /// Entries lost to power cuts, as (node, time, entries).
    power_cut_losses: Vec<(usize, u64, UnsyncedRange)>,
    /// Time at which each node's process last exited.
    process_exit_us: BTreeMap<usize, u64>,
    targeted_crashes: u32,
    /// For each follower and Raft group, the cache report with the highest index. A cache report tells the
    /// leader which entries are in the follower's write cache.
    old_reports: BTreeMap<(usize, RaftGroupId), CacheReport>,
    /// Index of each Raft group's latest membership change.
    configuration_indexes: BTreeMap<RaftGroupId, RaftIndex>,
}

impl World {
    /// Sends several batches to one partition at once, so that they are in flight together.
    pub(crate) fn produce_burst(&mut self) {
        if let Some((topic_partition, target)) = self.random_partition() {
            self.produce_burst_to(topic_partition, target);
        }
    }

    fn produce_burst_to(&mut self, topic_partition: TopicPartition, target: Target) {
        for _ in 0..self.rng.random_range(1..6) {
            let item = RequestBatch {
                batch: self.new_batch(topic_partition, None),
                producer: None,
                duplicate_of: None,
            };
            self.produce(7, target, vec![(target.group, item)]);
        }
    }

    /// If a response that the node is sending is an early acknowledgement, checks and records it.
    pub(crate) fn check_and_record_early_ack(
        &mut self,
        node: usize,
        id: u64,
        reply: &Reply,
    ) -> Result<(), String> {
        let (Some(pending), Reply::Produce(outcomes)) = (self.pending_requests.get(&id), reply) else {
            return Ok(());
        };
        // A response for several partitions may have been delayed by one of the other partitions.
        let ([group], [outcome]) = (&pending.groups[..], &outcomes[..]) else { return Ok(()) };
        let is_acks_all = !matches!(pending.request, PendingRequest::ProduceUntracked(_, Acks::Leader));
        let early = (outcome.error == ErrorCode::None && is_acks_all)
            .then(|| self.early_ack_of(node, *group, outcome.base_offset, pending.requested_us));
        let Some(early_ack) = early.flatten() else { return Ok(()) };
        if self.plan.caching.is_none() || matches!(pending.request, PendingRequest::TxnProducer(_)) {
            return Err(format!("acknowledged before its commit: {early_ack:?}, {:?}", pending.request));
        }
        self.count("early acknowledgements");
        self.check_early_ack(&early_ack)?;
        self.plan_targeted_crash(&early_ack);
        self.caching_history.early_acks.push(early_ack);
        Ok(())
    }

    fn shard_hosting(&self, node: usize, group: RaftGroupId) -> Option<&Shard> {
        self.nodes[node].shards.iter().map(|host| &host.shard).find(|shard| shard.driver().contains(group))
    }

    /// Returns the [`EarlyAck`] for the batch at `offset`. Returns `None` if the leader has applied the batch,
    /// or is the only voter and has synced it.
    fn early_ack_of(
        &self,
        node: usize,
        group: RaftGroupId,
        offset: KafkaOffset,
        requested_us: u64,
    ) -> Option<EarlyAck> {
        let shard = self.shard_hosting(node, group)?;
        let partition =
            shard.partitions().get(&group).filter(|partition| partition.high_watermark <= offset)?;
        let (driver, tail) = (shard.driver(), shard.driver().tail(group)?);
        let entry = tail.entry(tail.position_before(offset)?.index.next())?;
        let node_of = |peer: &u64| partition.members.iter().find(|member| member.peer.0 == *peer);
        let voters = driver.configuration(group)?.voters.iter().filter_map(node_of);
        let voters: Vec<usize> = voters.map(|member| node_number(member.node)).collect();
        let is_synced_by_sole_voter = voters == [node] && driver.persisted(group)? >= entry.index;
        let (index, term, acknowledged_us) = (entry.index, entry.term, self.now_us());
        let configuration_index = driver.state(group)?.configuration_index;
        (!is_synced_by_sole_voter).then_some(EarlyAck {
            group,
            index,
            term,
            voters,
            configuration_index,
            requested_us,
            acknowledged_us,
        })
    }

    /// Checks the conditions for an early acknowledgement:
    ///
    /// - Every voter has received the entry.
    /// - Every voter has synced an entry after the last membership change.
    /// - No older early acknowledgement has waited longer than `flush.ms` for its commit.
    fn check_early_ack(&self, early_ack: &EarlyAck) -> Result<(), String> {
        let EarlyAck { group, index, term, .. } = *early_ack;
        let lacks_entry = |node: &&usize| {
            let Some(driver) = self.shard_hosting(**node, group).map(Shard::driver) else { return false };
            self.caching_history
                .process_exit_us
                .get(node)
                .is_none_or(|exit_us| *exit_us < early_ack.requested_us)
                && driver.leadership(group).is_some_and(|leadership| leadership.term() <= term)
                && (driver.last_index(group) < Some(index)
                    || driver.persisted(group) <= Some(early_ack.configuration_index))
        };
        if let Some(node) = early_ack.voters.iter().find(lacks_entry) {
            return Err(format!(
                "acknowledged early although node {node} lacks the entry or has not synced past the \
                 membership change: {early_ack:?}"
            ));
        }
        // Nodes count whole milliseconds.
        let is_overdue = |older: &&EarlyAck| {
            (older.group, older.term) == (group, term)
                && older.index.0 > self.observer.committed_index(group)
                && older.acknowledged_us + (FLUSH_MS + 1) * 1_000 < early_ack.acknowledged_us
        };
        match self.caching_history.early_acks.iter().find(is_overdue) {
            Some(older) => {
                Err(format!("{early_ack:?} is acknowledged early although {older:?} is not committed"))
            }
            None => Ok(()),
        }
    }

    /// Resolves the early acknowledgements whose index is committed. With `is_final`, nothing more will be
    /// committed, so all are resolved.
    pub(crate) fn resolve_early_acks(&mut self, is_final: bool) -> Result<(), String> {
        let is_decided = |early_ack: &mut EarlyAck| {
            is_final || self.observer.committed_index(early_ack.group) >= early_ack.index.0
        };
        let decided: Vec<EarlyAck> = self.caching_history.early_acks.extract_if(.., is_decided).collect();
        for early_ack in decided {
            let is_deleted =
                (0..self.plan.nodes).all(|node| self.shard_hosting(node, early_ack.group).is_none());
            let is_committed = self.observer.committed_index(early_ack.group) >= early_ack.index.0;
            let term = self.observer.committed_term(early_ack.group, early_ack.index);
            if if is_committed { term.is_none_or(|term| term == early_ack.term) } else { is_deleted } {
                continue;
            }
            let lost_the_batch = |(node, at_us, lost): &&(usize, u64, UnsyncedRange)| {
                early_ack.voters.contains(node)
                    && *at_us >= early_ack.requested_us
                    && lost.group == early_ack.group
                    && (lost.synced.next()..=lost.last).contains(&early_ack.index)
            };
            let nodes_that_lost_batch: BTreeSet<usize> = self
                .caching_history
                .power_cut_losses
                .iter()
                .filter(lost_the_batch)
                .map(|loss| loss.0)
                .collect();
            if nodes_that_lost_batch.len() * 2 <= early_ack.voters.len() {
                return Err(format!(
                    "{early_ack:?} was lost, although only the nodes {nodes_that_lost_batch:?} lost power before syncing it"
                ));
            }
            self.count("excused losses");
        }
        Ok(())
    }

    /// Returns the entries that the node would lose in a power cut now.
    fn unsynced_ranges(&self, node: usize) -> Vec<UnsyncedRange> {
        if !self.nodes[node].is_up() {
            return self.caching_history.unsynced_by_node.get(&node).cloned().unwrap_or_default();
        }
        let mut all = Vec::new();
        for shard in self.nodes[node].shards.iter().map(|host| &host.shard) {
            let cached =
                shard.partitions().values().filter(|partition| partition.write_caching_ms().is_some());
            all.extend(cached.filter_map(|partition| {
                let (driver, group) = (shard.driver(), partition.group);
                let (synced, last) = (driver.persisted(group)?, driver.last_index(group)?);
                let is_sole_voter = driver.configuration(group)?.voters.len() == 1;
                (synced < last).then_some(UnsyncedRange { group, synced, last, is_sole_voter })
            }));
        }
        all
    }

    /// Whether the node may lose power now.
    pub(crate) fn may_lose_power(&self, node: usize) -> bool {
        let is_harmless = |range: &UnsyncedRange| {
            let overlaps = |(other, _, lost): &(usize, u64, UnsyncedRange)| {
                *other != node
                    && lost.group == range.group
                    && self.observer.committed_index(range.group) < lost.last.0
            };
            !range.is_sole_voter && !self.caching_history.power_cut_losses.iter().any(overlaps)
        };
        self.plan.caching != Some(Caching::Lossless) || self.unsynced_ranges(node).iter().all(is_harmless)
    }

    /// Records that the node's process has exited. With `is_power_cut`, its write caches are lost too.
    pub(crate) fn record_process_exit(&mut self, node: usize, is_power_cut: bool) {
        let (mut unsynced, now_us) = (self.unsynced_ranges(node), self.now_us());
        if is_power_cut {
            self.caching_history.power_cut_losses.extend(unsynced.drain(..).map(|lost| (node, now_us, lost)));
        }
        self.caching_history.unsynced_by_node.insert(node, unsynced);
        self.caching_history.process_exit_us.insert(node, now_us);
    }

    /// Randomly schedules a fault for the time in which the batch is acknowledged but not yet synced. A fault
    /// is more likely after a membership change.
    fn plan_targeted_crash(&mut self, early_ack: &EarlyAck) {
        let is_after_change =
            early_ack.configuration_index.0 > 0 && early_ack.index.0 <= early_ack.configuration_index.0 + 6;
        let may_crash = self.phase == Phase::Work
            && self.plan.crashes > 0
            && self.caching_history.targeted_crashes < TARGETED_CRASHES_MAX;
        if !may_crash || !self.rng.random_bool(if is_after_change { 0.3 } else { 0.02 }) {
            return;
        }
        self.caching_history.targeted_crashes += 1;
        let mut after_us = self.rng.random_range(0..800);
        if self.rng.random_bool(0.4) {
            self.count("disks stalled");
            let stall_us = self.rng.random_range(10_000..400_000);
            let until_us = self.now_us() + stall_us;
            early_ack.voters.iter().for_each(|node| self.nodes[*node].stalled_until_us = until_us);
            after_us = self.rng.random_range(0..stall_us * 2);
        }
        self.queue.schedule_after(after_us, WorldEvent::CrashNodes(early_ack.voters.clone()));
    }

    /// When a follower sends a cache report, also redelivers its report from an older term, if that one has a
    /// higher index. Real peer connections never do this.
    pub(crate) fn redeliver_old_cache_reports(&mut self, from: usize, out: &PeerOut) {
        let PeerMessage::Cached(reports) = &out.message else { return };
        for report in reports {
            if self.plan.injects_stale_cache_reports && report.term.0 > 1 {
                let mut forged = *report;
                (forged.index.0, forged.term.0) = (report.index.0 + 3, report.term.0 - 1);
                self.nodes[node_number(out.node)].on_peer_message(
                    from * 64,
                    node_id(from),
                    PeerMessage::Cached(vec![forged]),
                    &mut self.rng,
                );
            }
            let old = self.caching_history.old_reports.entry((from, report.group)).or_insert(*report);
            if old.index <= report.index {
                *old = *report;
            } else if old.term < report.term {
                let message = PeerMessage::Cached(vec![*old]);
                self.nodes[node_number(out.node)].on_peer_message(
                    from * 64,
                    node_id(from),
                    message,
                    &mut self.rng,
                );
            }
        }
    }

    /// Produces to each partition that this node leads and for which it has just applied a membership change.
    pub(crate) fn produce_after_membership_changes(&mut self, node: usize, shard: usize) {
        if self.plan.caching.is_none() || self.phase != Phase::Work {
            return;
        }
        let Some(shard) = self.nodes[node].shards.get(shard).map(|host| &host.shard) else { return };
        let mut changed = Vec::new();
        for (group, partition) in shard.partitions() {
            let topic_partition = (partition.name.topic_id, partition.name.index);
            let index =
                shard.driver().state(*group).map(|state| state.configuration_index).unwrap_or_default();
            if matches!(shard.driver().leadership(*group), Some(Leadership::Leader { .. }))
                && self
                    .caching_history
                    .configuration_indexes
                    .insert(*group, index)
                    .is_some_and(|known| known < index)
                && self.model.partition(topic_partition).is_some()
            {
                changed.extend(self.target(node, *group).map(|target| (topic_partition, target)));
            }
        }
        changed
            .into_iter()
            .for_each(|(topic_partition, target)| self.produce_burst_to(topic_partition, target));
    }
}
