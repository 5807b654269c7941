//! A deterministic simulation of a cluster of drivers in one process, with a simulated network and simulated
//! disks. One seed determines the whole run.
//!
//! Nodes crash and lose what was not durable. Messages are lost, delayed, reordered, duplicated and blocked
//! by network partitions. Leaders change the configuration, transfer leadership and advance the log start.
//! Tails are evicted, so that followers catch up from files, and logs are compacted, so that followers need
//! snapshots. The simulation checks that:
//! - each term has at most one leader;
//! - a committed entry never changes on any node, even after a restart, and every node commits the same
//!   entries;
//! - offsets have no gaps;
//! - after all faults are healed, each group commits again and all its members reach the same last index.

mod idle;
mod links;
mod members;

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_wal::entry::{EntryKind, LogEntry};
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, Term, WalWriteNumber};
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Message};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::driver::{Driver, DriverConfig, DriverOutput, EntryFetch, NewGroup, Proposal};
use crate::leadership::Leadership;
use crate::test_support::{TestSink, batch_bytes, log_start_at};

const GROUPS: [RaftGroupId; 2] = [RaftGroupId(0), RaftGroupId(9)];
const NODES: usize = 5;

/// The initial members. The other nodes join and leave.
const VOTERS: [PeerId; 3] = [PeerId(1), PeerId(2), PeerId(3)];

/// A partition's files. Writes to them are durable immediately.
#[derive(Clone, Debug, Default)]
struct Files {
    entries: Vec<LogEntry>,
}

struct Node {
    driver: Driver,
    sink: TestSink,
    files: BTreeMap<RaftGroupId, Files>,
    /// Committed entries that are not in files yet.
    unflushed: BTreeMap<RaftGroupId, Vec<LogEntry>>,
    /// File deletions that wait for a WAL write: all entries (`None`), or those up to an index.
    pending_file_deletions: Vec<(WalWriteNumber, RaftGroupId, Option<RaftIndex>)>,
    fetches: Vec<EntryFetch>,
    disk_done_ms: u64,
    is_up: bool,
    restarts: u64,
    links: [links::Link; NODES],
    /// The node is paused until this time, and messages to it wait in its inbox.
    stalled_until_ms: u64,
    inbox: Vec<InFlightMessage>,
}

struct InFlightMessage {
    from: usize,
    to: usize,
    group: RaftGroupId,
    message: Message,
}

#[derive(Default)]
struct History {
    /// Committed entries by index, from 1.
    committed: BTreeMap<RaftGroupId, Vec<LogEntry>>,
    leaders: BTreeMap<(RaftGroupId, Term), PeerId>,
    /// When the first leader of a term was ready to serve.
    leader_ready_ms: BTreeMap<(RaftGroupId, Term), u64>,
    quiesce_count: u64,
    snapshots_installed: u64,
    fetches_served: u64,
    conf_changes_applied: u64,
}

struct Cluster {
    seed: u64,
    random: SmallRng,
    now_ms: u64,
    messages_sent: u64,
    nodes: Vec<Node>,
    network: BTreeMap<(u64, u64), InFlightMessage>,
    /// The side of the network partition that each node is on.
    partition_sides: [u8; NODES],
    loss_probability: f64,
    history: History,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut cluster = Self {
            seed,
            random: SmallRng::seed_from_u64(seed),
            now_ms: 1000,
            messages_sent: 0,
            nodes: Vec::new(),
            network: BTreeMap::new(),
            partition_sides: [0; NODES],
            loss_probability: 0.0,
            history: History::default(),
        };
        for node_index in 0..NODES {
            let mut node = Node {
                driver: Driver::new(config(seed, node_index, 0)),
                sink: TestSink::default(),
                files: BTreeMap::new(),
                unflushed: BTreeMap::new(),
                pending_file_deletions: Vec::new(),
                fetches: Vec::new(),
                disk_done_ms: 0,
                is_up: true,
                restarts: 0,
                links: Default::default(),
                stalled_until_ms: 0,
                inbox: Vec::new(),
            };
            create_missing_groups(&mut node, node_index);
            cluster.nodes.push(node);
        }
        cluster
    }

    /// Advances the simulation by a few milliseconds: the network, and the clocks, disks and drivers of all
    /// nodes.
    fn step(&mut self) {
        self.now_ms += self.random.random_range(1..8);
        self.step_links();
        self.deliver();
        for node_index in 0..NODES {
            if self.nodes[node_index].is_up && !self.is_stalled(node_index) {
                self.step_node(node_index);
            }
        }
    }

    fn deliver(&mut self) {
        let later = self.network.split_off(&(self.now_ms + 1, 0));
        for (_, in_flight) in std::mem::replace(&mut self.network, later) {
            let is_partitioned = self.partition_sides[in_flight.from] != self.partition_sides[in_flight.to];
            let node = &mut self.nodes[in_flight.to];
            if is_partitioned || !node.is_up {
                continue;
            }
            node.inbox.push(in_flight);
        }
    }

    fn is_stalled(&self, node_index: usize) -> bool {
        self.nodes[node_index].stalled_until_ms > self.now_ms
    }

    /// Delivers the received messages to the driver. Runs before the tick.
    fn drain_inbox(&mut self, node_index: usize) {
        let node = &mut self.nodes[node_index];
        for in_flight in std::mem::take(&mut node.inbox) {
            let from = PeerId(in_flight.from as u64 + 1);
            let kind = in_flight.message.get_msg_type();
            let result = node.driver.step(from, in_flight.group, in_flight.message);
            use crate::error::StepError::{NotNow, Refused};
            assert!(
                matches!(result, Ok(()) | Err(NotNow | Refused)),
                "seed {}: a valid {kind:?} was rejected: {result:?}",
                self.seed
            );
        }
    }

    fn step_node(&mut self, node_index: usize) {
        self.drain_inbox(node_index);
        let node = &mut self.nodes[node_index];
        node.driver.tick(self.now_ms);
        if node.sink.is_writing() && node.disk_done_ms <= self.now_ms {
            let write_number = node.sink.complete().unwrap();
            node.apply_file_deletions(write_number);
            node.driver.on_durable(write_number);
        }
        for fetch in std::mem::take(&mut self.nodes[node_index].fetches) {
            self.nodes[node_index].serve_fetch(fetch);
            self.history.fetches_served += 1;
        }
        self.run(node_index);
        self.check_quorum_contact(node_index);
        let node = &mut self.nodes[node_index];
        if node.sink.submit().is_some() {
            node.disk_done_ms = self.now_ms + self.random.random_range(1..25);
        }
    }

    fn run(&mut self, node_index: usize) {
        let mut out = DriverOutput::default();
        loop {
            let node = &mut self.nodes[node_index];
            let has_more = node.driver.run_ready(&mut node.sink, &mut out);
            self.process_output(node_index, &mut out);
            if !has_more {
                return;
            }
        }
    }

    /// Checks that a leader that reports quorum contact is not stale. The contact is less than an election
    /// timeout old (300 ms, plus 60 ms for the slowest message). No newer leader can have been ready to serve
    /// before that contact.
    fn check_quorum_contact(&mut self, node_index: usize) {
        for group in GROUPS {
            let driver = &self.nodes[node_index].driver;
            let Some(Leadership::Leader { term }) = driver.leadership(group) else { continue };
            self.history.leader_ready_ms.entry((group, term)).or_insert(self.now_ms);
            if driver.has_quorum_contact(group, self.now_ms) {
                let next = self.history.leader_ready_ms.range((group, Term(term.0 + 1))..).next();
                let is_stale =
                    next.is_some_and(|((other, _), from_ms)| *other == group && from_ms + 370 < self.now_ms);
                assert!(!is_stale, "seed {}: a stale leader of {group} reports quorum contact", self.seed);
            }
        }
    }

    fn process_output(&mut self, node_index: usize, out: &mut DriverOutput) {
        for installed in out.installed.drain(..) {
            let node = &mut self.nodes[node_index];
            node.pending_file_deletions.push((installed.turn, installed.group, None));
            node.unflushed.remove(&installed.group);
            assert_eq!(
                &installed.data[..],
                installed.log_start.offset.0.to_le_bytes(),
                "the snapshot's data must match its log start offset"
            );
            self.history.snapshots_installed += 1;
        }
        for committed in out.committed.drain(..) {
            for entry in committed.entries {
                self.check_committed(node_index, committed.group, &entry);
                self.apply(node_index, committed.group, entry);
            }
        }
        for (group, leadership) in out.leadership.drain(..) {
            let (Leadership::Leader { term } | Leadership::Elected { term }) = leadership else { continue };
            let peer = PeerId(node_index as u64 + 1);
            let leader = *self.history.leaders.entry((group, term)).or_insert(peer);
            assert_eq!(leader, peer, "seed {}: two leaders in term {term} of group {group}", self.seed);
        }
        let node = &mut self.nodes[node_index];
        node.pending_file_deletions.extend(
            out.compacted
                .drain(..)
                .map(|compacted| (compacted.turn, compacted.group, Some(compacted.log_start.index))),
        );
        node.fetches.append(&mut out.fetches);
        let outgoing = out.messages.drain(..).chain(out.heartbeats.drain(..));
        for outgoing in outgoing.collect::<Vec<_>>() {
            self.send(node_index, outgoing.to, outgoing.group, outgoing.message);
        }
    }

    fn send(&mut self, from: usize, to: PeerId, group: RaftGroupId, message: Message) {
        let to = usize::try_from(to.0).unwrap() - 1;
        if !self.has_link(from, to, group, &message) {
            return;
        }
        let copies = if self.random.random_bool(0.02) { 2 } else { 1 };
        for _ in 0..copies {
            if self.random.random_bool(self.loss_probability) {
                continue;
            }
            self.messages_sent += 1;
            let delay_ms = if self.random.random_bool(0.05) { 60 } else { 6 };
            let due_ms = self.now_ms + self.random.random_range(1..delay_ms);
            let in_flight = InFlightMessage { from, to, group, message: message.clone() };
            self.network.insert((due_ms, self.messages_sent), in_flight);
        }
    }

    fn check_committed(&mut self, node_index: usize, group: RaftGroupId, entry: &LogEntry) {
        let seed = self.seed;
        let is_durable = entry.index <= self.nodes[node_index].sink.last_index(group);
        assert!(is_durable, "seed {seed}: node {node_index} committed an entry that is not on its disk");
        let committed = self.history.committed.entry(group).or_default();
        let at = usize::try_from(entry.index.0).unwrap() - 1;
        let Some(known) = committed.get(at) else {
            assert_eq!(at, committed.len(), "seed {seed}: the committed entries have a gap");
            let end = committed.last().map_or(KafkaOffset(0), LogEntry::next_offset);
            assert_eq!(entry.base_offset, end, "seed {seed}: offsets have no gaps");
            committed.push(entry.clone());
            return;
        };
        assert_eq!(
            known, entry,
            "seed {seed}: node {node_index}, group {group}: a committed entry has changed"
        );
    }

    /// Applies a committed entry as a partition would.
    fn apply(&mut self, node_index: usize, group: RaftGroupId, entry: LogEntry) {
        let node = &mut self.nodes[node_index];
        let log_start = (entry.kind == EntryKind::LogStart)
            .then(|| KafkaOffset(i64::from_le_bytes(entry.data[..].try_into().unwrap())));
        if matches!(entry.kind, EntryKind::ConfChangeV2) {
            self.history.conf_changes_applied += 1;
        }
        node.unflushed.entry(group).or_default().push(entry);
        if let Some(offset) = log_start {
            let old = node.driver.log_start(group).unwrap();
            let committed_entries = &self.history.committed[&group];
            let index_max = node.driver.applied(group).unwrap().min(committed_entries.last().unwrap().index);
            let new = log_start_at(old, committed_entries, offset, index_max);
            if let Some(position) = node.driver.position_before(group, new.offset)
                && position.index > old.index
                && position.index <= index_max
            {
                assert_eq!(
                    (position.index, position.term, position.next_offset),
                    (new.index, new.term, new.base_offset)
                );
            }
            node.driver.compact_to(group, new, Bytes::copy_from_slice(&new.offset.0.to_le_bytes()));
        }
    }

    /// Performs one random action: a client request, an operator action or a fault.
    fn random_action(&mut self, is_idle_phase: bool) {
        let node_index = self.random.random_range(0..NODES);
        let group = GROUPS[self.random.random_range(0..GROUPS.len())];
        let min_roll = if is_idle_phase { 75 } else { 0 };
        match self.random.random_range(min_roll..100) {
            0..=59 => self.propose_on_leaders(group),
            60..=66 => self.move_log_start(group),
            67..=74 => self.change_configuration(group),
            75..=77 => {
                let to = PeerId(self.random.random_range(1..=NODES as u64));
                if let Some(leader) = self.leader_of(group) {
                    self.nodes[leader].driver.transfer_leader(group, to);
                }
            }
            78..=84 if self.nodes[node_index].is_up => self.crash(node_index),
            85..=89 if !self.nodes[node_index].is_up => self.restart(node_index),
            90..=91 => self.partition_sides = std::array::from_fn(|_| u8::from(self.random.random_bool(0.4))),
            92..=94 => self.partition_sides = [0; NODES],
            95 => self.loss_probability = self.random.random_range(0.0..0.3),
            96 => self.nodes[node_index].stalled_until_ms = self.now_ms + self.random.random_range(100..900),
            _ if self.nodes[node_index].is_up => self.flush(node_index, group),
            _ => {}
        }
    }

    fn leader_of(&self, group: RaftGroupId) -> Option<usize> {
        (0..NODES).find(|node_index| self.is_leader(*node_index, group))
    }

    fn is_leader(&self, node_index: usize, group: RaftGroupId) -> bool {
        let node = &self.nodes[node_index];
        node.is_up && matches!(node.driver.leadership(group), Some(Leadership::Leader { .. }))
    }

    /// Returns the nodes that are down or not quiescent, among those that the leader lists as members.
    fn awake_members(&self, group: RaftGroupId) -> Vec<usize> {
        let Some(leader) = self.leader_of(group) else { return (0..NODES).collect() };
        let members = self.nodes[leader].driver.progress(group).into_iter();
        let node_indexes = members.map(|member| usize::try_from(member.peer.0).unwrap() - 1);
        let is_awake = |node_index: &usize| {
            !self.nodes[*node_index].is_up || !self.nodes[*node_index].driver.is_quiescent(group)
        };
        node_indexes.filter(is_awake).collect()
    }

    /// Proposes some records on every node that believes it leads, including stale leaders.
    fn propose_on_leaders(&mut self, group: RaftGroupId) {
        for node_index in 0..NODES {
            let count = self.random.random_range(1..4);
            let node = &mut self.nodes[node_index];
            let Some(Leadership::Leader { term }) = node.driver.leadership(group) else { continue };
            for records in 1..=count {
                if !node.is_up {
                    continue;
                }
                let base = node.driver.log_end_offset(group).unwrap().0;
                let data = batch_bytes(base, term.leader_epoch().0, records, 30 + node_index);
                let _ = node.driver.propose(group, Proposal { kind: EntryKind::Batch, data });
            }
        }
    }

    fn move_log_start(&mut self, group: RaftGroupId) {
        let Some(leader) = self.leader_of(group) else { return };
        let end = self
            .history
            .committed
            .get(&group)
            .and_then(|all| all.last())
            .map_or(0, |last| last.next_offset().0);
        let offset = self.random.random_range(0..=end);
        let data = Bytes::copy_from_slice(&offset.to_le_bytes());
        let _ = self.nodes[leader].driver.propose(group, Proposal { kind: EntryKind::LogStart, data });
    }

    fn change_configuration(&mut self, group: RaftGroupId) {
        let Some(leader) = self.leader_of(group) else { return };
        let mut change = ConfChangeV2::default();
        for _ in 0..self.random.random_range(1..3) {
            let mut single = ConfChangeSingle::default();
            single.node_id = self.random.random_range(1..=NODES as u64);
            single.set_change_type(match self.random.random_range(0..5) {
                0 | 1 => ConfChangeType::AddNode,
                2 | 3 => ConfChangeType::AddLearnerNode,
                _ => ConfChangeType::RemoveNode,
            });
            change.mut_changes().push(single);
        }
        let _ = self.nodes[leader].driver.propose_configuration(group, &change);
    }

    fn crash(&mut self, node_index: usize) {
        let is_write_kept = self.random.random_bool(0.5);
        let node = &mut self.nodes[node_index];
        node.sink.crash(is_write_kept);
        node.is_up = false;
        node.inbox.clear();
        self.history.quiesce_count += node.driver.counters().rests;
        node.fetches.clear();
        node.unflushed.clear();
        // Files are deleted only after the WAL write that records the deletion is durable. A crash before
        // that leaves the files unchanged.
        node.pending_file_deletions.clear();
    }

    fn restart(&mut self, node_index: usize) {
        let node = &mut self.nodes[node_index];
        node.restarts += 1;
        node.driver = Driver::new(config(self.seed, node_index, node.restarts));
        for group in node.sink.groups() {
            let files = node.files.entry(group).or_default();
            let init = node.sink.recover(group, &files.entries).unwrap();
            // Recovery drops files of a log that a snapshot has replaced.
            if files.entries.last().is_some_and(|last| last.index <= init.state.log_start.index) {
                files.entries.clear();
            }
            node.driver.add_group(init).unwrap_or_else(|error| panic!("seed {}: {error}", self.seed));
        }
        create_missing_groups(node, node_index);
        node.links = Default::default();
        node.stalled_until_ms = 0;
        node.is_up = true;
    }

    /// Simulates write-behind: moves some applied entries to the files and releases them for eviction.
    fn flush(&mut self, node_index: usize, group: RaftGroupId) {
        let node = &mut self.nodes[node_index];
        if node
            .pending_file_deletions
            .iter()
            .any(|(_, pending, delete_up_to)| *pending == group && delete_up_to.is_none())
        {
            return;
        }
        let unflushed = node.unflushed.entry(group).or_default();
        let count = self.random.random_range(0..=unflushed.len());
        let files = node.files.entry(group).or_default();
        for entry in unflushed.drain(..count) {
            let last = files.entries.last().map_or(RaftIndex(0), |last| last.index);
            if entry.index > last {
                files.entries.push(entry);
            }
        }
        if let Some(last) = files.entries.last().map(|last| last.index)
            && node.driver.applied(group).is_some_and(|applied| last <= applied)
        {
            node.driver.release(group, last);
        }
    }

    fn heal(&mut self) {
        self.partition_sides = [0; NODES];
        self.loss_probability = 0.0;
        for node_index in 0..NODES {
            if !self.nodes[node_index].is_up {
                self.restart(node_index);
            }
        }
    }

    /// Heals all faults, then checks that each group has a leader that commits and that all members reach the
    /// same last index.
    fn check_liveness(&mut self) {
        self.heal();
        let before: Vec<usize> = GROUPS.iter().map(|group| self.committed_len(*group)).collect();
        for round in 0..1500 {
            self.step();
            if round % 50 == 0 {
                for group in GROUPS {
                    self.propose_on_leaders(group);
                }
            }
        }
        for _ in 0..700 {
            self.step();
        }
        for (group, before) in GROUPS.into_iter().zip(before) {
            let leader =
                self.leader_of(group).unwrap_or_else(|| panic!("seed {}: no leader of {group}", self.seed));
            assert!(
                self.committed_len(group) > before,
                "seed {}: group {group} must commit again after the faults are healed",
                self.seed
            );
            assert_eq!(
                self.awake_members(group),
                [],
                "seed {}: all members of {group} are quiescent",
                self.seed
            );
            let driver = &self.nodes[leader].driver;
            let last = driver.last_index(group).unwrap();
            assert_eq!(driver.commit(group), Some(last), "seed {}: all entries must be committed", self.seed);
            for member in driver.progress(group) {
                let node_index = usize::try_from(member.peer.0).unwrap() - 1;
                let applied = self.nodes[node_index].driver.applied(group);
                assert_eq!(
                    applied,
                    Some(last),
                    "seed {}: member {} of {group} caught up",
                    self.seed,
                    member.peer
                );
            }
        }
    }

    fn committed_len(&self, group: RaftGroupId) -> usize {
        self.history.committed.get(&group).map_or(0, Vec::len)
    }
}

impl Node {
    fn apply_file_deletions(&mut self, write_number: WalWriteNumber) {
        for (awaited_write, group, delete_up_to) in std::mem::take(&mut self.pending_file_deletions) {
            if awaited_write > write_number {
                self.pending_file_deletions.push((awaited_write, group, delete_up_to));
                continue;
            }
            let files = self.files.entry(group).or_default();
            match delete_up_to {
                None => files.entries.clear(),
                Some(index) => files.entries.retain(|entry| entry.index > index),
            }
        }
    }

    fn serve_fetch(&mut self, fetch: EntryFetch) {
        let files = self.files.entry(fetch.group).or_default();
        let requested_entries =
            files.entries.iter().filter(|entry| fetch.low <= entry.index && entry.index < fetch.high);
        let entries = requested_entries.take(7).cloned().collect();
        self.driver.on_entries_fetched(fetch.group, fetch.low, entries);
    }
}

fn config(seed: u64, node_index: usize, restarts: u64) -> DriverConfig {
    DriverConfig {
        seed: seed.wrapping_mul(31) ^ (node_index as u64) << 40 ^ restarts << 50,
        // Small limits, so that followers catch up in several appends and from files, and some proposals are
        // rejected.
        size_per_message_bytes_max: 400,
        uncommitted_bytes_max: 4000,
        committed_bytes_per_ready_max: 500,
        inflight_messages_max: 4,
        tail_budget_bytes: 2000,
        ..DriverConfig::default()
    }
}

/// Creates a replica of every group on the node, even if the node is not a member. A member that is added
/// later starts from the initial configuration.
fn create_missing_groups(node: &mut Node, node_index: usize) {
    let peer = PeerId(node_index as u64 + 1);
    for group in GROUPS {
        if !node.driver.contains(group) {
            let new = NewGroup {
                group,
                peer,
                voters: VOTERS.to_vec(),
                configuration_index: RaftIndex(0),
                snapshot_data: Bytes::new(),
            };
            node.driver.create_group(new, &mut node.sink).unwrap();
        }
    }
}

/// Runs one simulation. Returns its history, so that runs can be compared.
fn run_seed(seed: u64, steps: usize) -> History {
    let mut cluster = Cluster::new(seed);
    let mut is_idle_phase = false;
    for step in 0..steps {
        cluster.step();
        if step % 100 == 0 {
            is_idle_phase = cluster.random.random_bool(0.3);
        }
        if cluster.random.random_bool(if is_idle_phase { 0.02 } else { 0.15 }) {
            cluster.random_action(is_idle_phase);
        }
    }
    cluster.check_liveness();
    cluster.history.quiesce_count +=
        cluster.nodes.iter().map(|node| node.driver.counters().rests).sum::<u64>();
    cluster.history
}

/// Runs one simulation and adds the seed to any panic message.
fn run_with_seed_in_panic(seed: u64, steps: usize) -> History {
    let result = std::panic::catch_unwind(|| run_seed(seed, steps));
    result.unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().cloned();
        let text = text.or_else(|| cause.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        panic!("cluster of seed {seed} failed: {}", text.unwrap_or_default())
    })
}

#[test]
fn simulated_clusters_stay_safe_and_live() {
    let first: u64 = std::env::var("CHRONIK_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(0);
    let count: u64 = std::env::var("CHRONIK_SEEDS").ok().and_then(|count| count.parse().ok()).unwrap_or(100);
    let mut total = (0usize, 0u64, 0u64, 0u64, 0usize);
    let mut quiesce_count = 0;
    for seed in first..first + count {
        let run_history = run_with_seed_in_panic(seed, 1500);
        total.0 += run_history.committed.values().map(Vec::len).sum::<usize>();
        total.1 += run_history.snapshots_installed;
        total.2 += run_history.fetches_served;
        total.3 += run_history.conf_changes_applied;
        total.4 += run_history.leaders.len();
        quiesce_count += run_history.quiesce_count;
    }
    let (entries, snapshots, fetches, configurations, leaders) = total;
    tracing::info!(entries, snapshots, fetches, configurations, leaders, "clusters done");
    // Check that the simulation exercised enough events to be meaningful.
    assert!(entries as u64 > 100 * count, "{total:?}");
    assert!(count < 50 || (snapshots > 10 && fetches > 10 && configurations > 10), "{total:?}");
    assert!(
        leaders as u64 > 3 * count && quiesce_count > 10 * count,
        "{total:?}, {quiesce_count} transitions to quiescence"
    );
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in [3, 4] {
        let (one, other) = (run_seed(seed, 600), run_seed(seed, 600));
        assert_eq!(one.committed, other.committed);
        assert_eq!(one.leaders, other.leaders);
    }
}
