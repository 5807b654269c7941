//! A global observer that checks every replica of every Raft group after each step of its shard.
//!
//! The invariants are:
//!
//! - A term has at most one leader.
//! - Raft reports every lasting change of leadership to the shard.
//! - The entry committed at an index is the same on every replica and never changes.
//! - A leader has every entry that was ever committed.
//! - A replica's high watermark and log start offset never move backwards while its process runs.

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use chronik_core_shard::{Partition, Shard};
use chronik_raft::leadership::Leadership;
use chronik_wal::entry::LogEntry;
use chronik_wal::types::{PeerId, RaftGroupId, RaftGroupMap, RaftIndex, Term};

use super::producers::ProducerHistory;

/// Maximum time for which a deposed leader may be unaware of a newer one: two election timeouts plus the peer
/// connection timeout, with a margin for slow shard steps.
pub const STALE_LEADER_US_MAX: u64 = 1_500_000;

/// The last observed state of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Replica {
    peer: PeerId,
    applied: u64,
    high_watermark: i64,
    log_start: i64,
    leader_term: Option<Term>,
    leadership: Leadership,
    local_start: i64,
    /// The last index that is committed and on the disk.
    durable: Option<RaftIndex>,
}

/// The latest leader of a Raft group that was observed serving.
#[derive(Clone, Copy, Debug)]
pub struct ObservedLeader {
    /// The leader's term.
    pub term: Term,
    /// The leader's node.
    pub node: usize,
    /// Time at which the leader was first observed serving.
    pub since_us: u64,
}

/// The history of a Raft group: the term and hash of each committed entry that was observed.
#[derive(Debug, Default)]
struct History {
    entries: BTreeMap<u64, (Term, Option<u64>)>,
    topic: Option<Arc<str>>,
    producers: ProducerHistory,
}

/// Everything that has been observed.
#[derive(Debug, Default)]
pub struct ReplicaObserver {
    leader_by_term: BTreeMap<(RaftGroupId, Term), usize>,
    histories: BTreeMap<RaftGroupId, History>,
    replicas: BTreeMap<usize, RaftGroupMap<Replica>>,
    leaders: BTreeMap<RaftGroupId, ObservedLeader>,
    /// The node and disk number that each replica is stored on.
    disks: BTreeMap<(RaftGroupId, PeerId), (usize, u64)>,
    /// Highest committed index that was durable on each replica's own disk when its process was last
    /// observed.
    durable_indexes: BTreeMap<(RaftGroupId, PeerId), RaftIndex>,
    /// The committed offset of each Raft group, which is the highest high watermark of any of its replicas.
    committed_offsets: BTreeMap<RaftGroupId, i64>,
    /// The highest local log start offset of any replica of each Raft group.
    local_starts: BTreeMap<RaftGroupId, i64>,
    /// The Raft groups whose history a recovery has cut short. Only their peer ids and leaders are still checked.
    pub recovered_groups: BTreeSet<RaftGroupId>,
    /// Number of leader changes.
    pub elections: u64,
    /// Number of times a replica's producer state was compared with the history.
    pub states_compared: u64,
    /// Number of comparisons skipped because an entry had left memory before it was observed.
    pub states_skipped: u64,
}

impl ReplicaObserver {
    /// Returns the latest leader of a Raft group that was observed serving.
    #[must_use]
    pub fn leader(&self, group: RaftGroupId) -> Option<ObservedLeader> {
        self.leaders.get(&group).copied()
    }

    /// Returns the time since which another node has led the Raft group in a newer term, or `None` if `node`
    /// may be the latest leader.
    #[must_use]
    pub fn superseded_since(&self, node: usize, group: RaftGroupId) -> Option<u64> {
        self.leaders.get(&group).filter(|leader| leader.node != node).map(|leader| leader.since_us)
    }

    /// Returns the last index that is known to be committed.
    #[must_use]
    pub fn committed_index(&self, group: RaftGroupId) -> u64 {
        self.histories
            .get(&group)
            .and_then(|history| history.entries.keys().next_back().copied())
            .unwrap_or(0)
    }

    /// The term of the committed entry at an index, if it was seen.
    #[must_use]
    pub fn committed_term(&self, group: RaftGroupId, index: RaftIndex) -> Option<Term> {
        self.histories.get(&group)?.entries.get(&index.0).map(|(term, _)| *term)
    }

    /// Returns the highest offset that any replica of a Raft group knows to be committed.
    #[must_use]
    pub fn committed_offset(&self, group: RaftGroupId) -> i64 {
        self.committed_offsets.get(&group).copied().unwrap_or(0)
    }

    /// Returns the offset below which the records of a Raft group are deleted or in the object store.
    #[must_use]
    pub fn local_start(&self, group: RaftGroupId) -> i64 {
        self.local_starts.get(&group).copied().unwrap_or(0)
    }

    /// Discards the observed replica states of a process that has exited.
    pub fn on_node_exit(&mut self, node: usize) {
        self.replicas.remove(&node);
    }

    /// Notes that a node's replicas were restored from an older copy of its disk.
    pub fn on_disk_restored(&mut self, node: usize) {
        self.durable_indexes
            .retain(|replica, _| self.disks.get(replica).is_none_or(|(other, _)| *other != node));
    }

    /// Checks the replicas of a shard.
    ///
    /// # Errors
    /// Describes the first violated invariant.
    pub fn observe(&mut self, node: usize, disk: u64, shard: &Shard, now_us: u64) -> Result<(), String> {
        for (group, partition) in shard.partitions() {
            let (group, driver) = (*group, shard.driver());
            let Some(leadership) = driver.leadership(group) else { continue };
            let applied = driver.applied(group).unwrap_or_default().0;
            let current = Replica {
                peer: driver.state(group).map(|state| state.peer).unwrap_or_default(),
                applied,
                high_watermark: partition.high_watermark.0,
                log_start: partition.log_start.0,
                leader_term: match leadership {
                    Leadership::Leader { term } => Some(term),
                    _ => None,
                },
                leadership,
                local_start: partition.local_start().0,
                durable: driver.persisted(group).min(driver.commit(group)),
            };
            if self.replicas.get(&node).and_then(|replicas| replicas.get(&group)) == Some(&current) {
                continue;
            }
            if !driver.has_work() && driver.has_unreported_leadership(group) {
                return Err(format!(
                    "group {group} on node {node}: the shard was not told of {leadership:?}"
                ));
            }
            if let Leadership::Leader { term } | Leadership::Elected { term } = leadership {
                let known = *self.leader_by_term.entry((group, term)).or_insert(node);
                if known != node {
                    return Err(format!(
                        "group {group}: nodes {known} and {node} both lead in term {}",
                        term.0
                    ));
                }
            }
            let offset = self.committed_offsets.entry(group).or_insert(0);
            *offset = current.high_watermark.max(*offset);
            let start = self.local_starts.entry(group).or_insert(0);
            *start = current.local_start.max(*start);
            // A replica that was removed and added again is a new replica, which starts empty.
            let previous = self
                .replicas
                .entry(node)
                .or_default()
                .insert(group, current)
                .filter(|previous| previous.peer == current.peer);
            self.check_incarnation(node, disk, shard, group, previous.is_none())?;
            if self.recovered_groups.contains(&group) {
                continue;
            }
            let from = previous.map_or(0, |previous| previous.applied);
            if let Some(previous) = previous
                && (current.high_watermark < previous.high_watermark
                    || current.log_start < previous.log_start)
            {
                return Err(format!(
                    "group {group} on node {node}: the high watermark or log start offset moved backwards, \
                     from {previous:?} to {current:?}"
                ));
            }
            self.observe_committed(node, shard, group, from, applied)?;
            // Check the producer state periodically, and also after a node start, a Raft snapshot or a change
            // of the log start offset.
            if previous
                .is_none_or(|previous| previous.log_start != current.log_start || from / 16 != applied / 16)
            {
                self.check_producers(node, partition, &[])?;
            }
            if current.leader_term.is_some()
                && previous.is_none_or(|previous| previous.leader_term != current.leader_term)
            {
                self.observe_election(node, shard, group, now_us, leadership.term())?;
            }
        }
        Ok(())
    }

    /// Checks that a peer ID is only ever used on one disk of one node, and that the replica with this ID
    /// never loses entries that it had on that disk (core/docs/safety.md, rule 8).
    fn check_incarnation(
        &mut self,
        node: usize,
        disk: u64,
        shard: &Shard,
        group: RaftGroupId,
        is_new: bool,
    ) -> Result<(), String> {
        let driver = shard.driver();
        let Some(peer) = driver.state(group).map(|state| state.peer) else { return Ok(()) };
        let known = *self.disks.entry((group, peer)).or_insert((node, disk));
        if known != (node, disk) {
            return Err(format!(
                "group {group}: replica {peer} was on disk {} of node {}, but is now on disk {disk} of node \
                 {node}",
                known.1, known.0
            ));
        }
        let last = driver.last_index(group).unwrap_or_default();
        let durable = driver.persisted(group).min(driver.commit(group)).unwrap_or_default();
        let before = self.durable_indexes.insert((group, peer), durable).unwrap_or_default();
        if is_new && last < before {
            return Err(format!(
                "group {group}: replica {peer} on node {node} ends at {last}, but it had committed index \
                 {before} on its disk"
            ));
        }
        Ok(())
    }

    fn observe_committed(
        &mut self,
        node: usize,
        shard: &Shard,
        group: RaftGroupId,
        from: u64,
        applied: u64,
    ) -> Result<(), String> {
        let history = self.histories.entry(group).or_default();
        let driver = shard.driver();
        // Do not compare entry contents in a compacted partition log, because its replicas have different
        // placeholders for removed batches.
        let is_compacted = shard.partitions().get(&group).is_some_and(|partition| partition.is_compacted());
        if history.topic.is_none() {
            history.topic = shard.partitions().get(&group).map(|partition| partition.name.topic.clone());
        }
        for index in from + 1..=applied {
            let entry = driver.tail(group).and_then(|tail| tail.entry(RaftIndex(index)));
            entry.inspect(|entry| history.producers.add(entry));
            let term = entry.map(|entry| entry.term).or_else(|| driver.term(group, RaftIndex(index)));
            // The entry was compacted before it was observed, so there is nothing to compare.
            let Some(term) = term else { continue };
            let hash = entry.filter(|_| !is_compacted).map(hash);
            let known = history.entries.entry(index).or_insert((term, hash));
            let same_bytes = known.1.is_none() || hash.is_none() || known.1 == hash;
            if known.0 != term || !same_bytes {
                return Err(format!(
                    "group {group}: {known:?} was committed at index {index}, node {node} has {:?} there: {entry:?}",
                    (term, hash)
                ));
            }
            known.1 = known.1.or(hash);
        }
        Ok(())
    }

    fn observe_election(
        &mut self,
        node: usize,
        shard: &Shard,
        group: RaftGroupId,
        now_us: u64,
        term: Term,
    ) -> Result<(), String> {
        let driver = shard.driver();
        // A leader that learns of its election late need not have the entries committed in later terms.
        let entries = self.histories.get(&group).map(|history| history.entries.iter().rev());
        let last = entries.and_then(|mut entries| entries.find(|(_, (entry_term, _))| *entry_term <= term));
        if let Some((index, (entry_term, _))) = last {
            let index = RaftIndex(*index);
            let log_start_index = driver.log_start(group).unwrap_or_default().index;
            let has_entry = index <= log_start_index || driver.term(group, index) == Some(*entry_term);
            if !has_entry {
                return Err(format!(
                    "group {group}: node {node} leads in term {} without entry {index} of term {}, which is committed",
                    term.0, entry_term.0
                ));
            }
        }
        let is_newer_term = self.leaders.get(&group).is_none_or(|leader| leader.term < term);
        if is_newer_term {
            self.elections += 1;
            self.leaders.insert(group, ObservedLeader { term, node, since_us: now_us });
        }
        Ok(())
    }

    /// Compares a replica's producer state with the history. `entries` is a subset of the entries in its
    /// files.
    ///
    /// # Errors
    /// Describes the first difference.
    pub fn check_producers(
        &mut self,
        node: usize,
        partition: &Partition,
        entries: &[LogEntry],
    ) -> Result<(), String> {
        let (group, applied) = (partition.group, partition.applied);
        let is_caught_up = applied.0 >= self.committed_index(group);
        // A compacted log may lack the marker of a transaction until the replica has caught up.
        if group == RaftGroupId::METADATA
            || partition.high_watermark.0 == 0
            || (partition.is_compacted() && !is_caught_up)
        {
            return Ok(());
        }
        let Some(expected) =
            self.histories.get(&group).and_then(|history| history.producers.expected_state_at(applied))
        else {
            self.states_skipped += 1;
            return Ok(());
        };
        self.states_compared += 1;
        expected
            .check_transactions(partition)
            .and_then(|()| expected.check_aborted_list(partition, entries))
            .and_then(|()| if is_caught_up { expected.check_producers(partition) } else { Ok(()) })
            .map_err(|reason| {
                let (name, start, end) = (&partition.name, partition.log_start, partition.high_watermark);
                format!(
                    "{}-{} (group {group}) on node {node}, offsets {start}..{end}: {reason}",
                    name.topic, name.index
                )
            })
    }

    /// Returns the records of all completed transactions in the topic `topic`, as pairs of value and whether
    /// it was committed. There is one list per partition, including the partitions of deleted topics with the
    /// same name.
    #[must_use]
    pub fn completed_txn_records(&self, topic: &str) -> Vec<Vec<(u64, bool)>> {
        let topic_histories =
            self.histories.iter().filter(|(_, history)| history.topic.as_deref() == Some(topic));
        let expected = topic_histories.filter_map(|(group, history)| {
            history.producers.expected_state_at(RaftIndex(self.committed_index(*group)))
        });
        expected.map(|expected| expected.completed_records).collect()
    }

    /// Returns the first replica on a shard that has not applied all committed entries.
    #[must_use]
    pub fn lagging_replica(&self, node: usize, shard: &Shard) -> Option<(RaftGroupId, String)> {
        shard.partitions().keys().find_map(|group| {
            let applied = shard.driver().applied(*group).unwrap_or_default().0;
            let committed = self.committed_index(*group);
            let reason = || format!("group {group}: node {node} has applied {applied} of {committed}");
            (applied < committed).then(|| (*group, reason()))
        })
    }

    /// Compares the entries of a replica's log, including its files, with the committed history.
    ///
    /// # Errors
    /// Names the first entry that differs.
    pub fn compare_with_history(
        &self,
        node: usize,
        group: RaftGroupId,
        entries: &[LogEntry],
    ) -> Result<(), String> {
        let Some(history) = self.histories.get(&group) else { return Ok(()) };
        for entry in entries {
            let Some((term, known)) = history.entries.get(&entry.index.0) else { continue };
            if entry.term != *term || known.is_some_and(|known| known != hash(entry)) {
                return Err(format!(
                    "group {group}: the files of node {node} differ at index {}",
                    entry.index
                ));
            }
        }
        Ok(())
    }
}

fn hash(entry: &LogEntry) -> u64 {
    let mut hasher = DefaultHasher::new();
    (entry.term.0, entry.kind as u8, entry.base_offset.0).hash(&mut hasher);
    entry.data.hash(&mut hasher);
    hasher.finish()
}
