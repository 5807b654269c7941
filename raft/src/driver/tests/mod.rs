//! Tests of single-voter groups, as on a single-node broker, and of many groups on one driver.

mod backlog;
mod durability;
mod elections;
mod members;
mod memory;
mod quiescence;
mod throttle;
mod ticks;

use bytes::Bytes;
use chronik_wal::entry::{EntryKind, LogEntry, LogSink as _, LogStart};
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, Term};
use protobuf::Message as _;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::error::{LoadError, ProposeError};
use crate::test_support::{TestSink, batch_bytes, log_start_at};

const GROUP: RaftGroupId = RaftGroupId(7);

/// A test shard around a driver, with one or more single-voter groups.
struct Shard {
    driver: Driver,
    sink: TestSink,
    out: DriverOutput,
    committed: Vec<LogEntry>,
}

impl Shard {
    fn new() -> Self {
        let driver = Driver::new(DriverConfig::default());
        Self { driver, sink: TestSink::default(), out: DriverOutput::default(), committed: Vec::new() }
    }

    fn with_group() -> Self {
        let mut shard = Self::new();
        shard.create(GROUP);
        shard.run_until_idle();
        shard
    }

    fn create(&mut self, group: RaftGroupId) {
        let new_group = NewGroup {
            group,
            peer: PeerId(1),
            voters: vec![PeerId(1)],
            configuration_index: RaftIndex(0),
            snapshot_data: Bytes::new(),
        };
        self.driver.create_group(new_group, &mut self.sink).unwrap();
    }

    /// Runs the ready loop and checks that every committed entry is durable.
    fn run(&mut self) {
        while self.driver.run_ready(&mut self.sink, &mut self.out) {}
        for committed in self.out.committed.drain(..) {
            let last = committed.entries.last().unwrap().index;
            assert!(
                last <= self.sink.last_index(committed.group),
                "an entry was returned as committed before it was durable"
            );
            self.committed.extend(committed.entries);
        }
        assert!(
            self.out.messages.is_empty() && self.out.heartbeats.is_empty(),
            "a single-replica group sends no messages"
        );
    }

    /// Runs one shard step and completes its WAL write. Returns whether there was anything to write.
    fn step(&mut self) -> bool {
        self.run();
        let has_written = self.sink.submit().is_some();
        if let Some(write_number) = self.sink.complete() {
            self.driver.on_durable(write_number);
            self.run();
        }
        has_written
    }

    fn run_until_idle(&mut self) {
        while self.step() {}
    }

    fn propose(&mut self, records: i32) -> Result<(RaftIndex, Term), ProposeError> {
        let Some(Leadership::Leader { term }) = self.driver.leadership(GROUP) else {
            return Err(ProposeError::NotLeader);
        };
        let base = self.driver.log_end_offset(GROUP).unwrap().0;
        let data = batch_bytes(base, term.leader_epoch().0, records, 20);
        self.driver.propose(GROUP, Proposal { kind: EntryKind::Batch, data })
    }
}

#[test]
fn a_sole_voter_leads_once_its_first_entry_is_durable() {
    let mut shard = Shard::new();
    shard.create(GROUP);
    assert_eq!(shard.driver.leadership(GROUP), Some(Leadership::Unknown { term: Term(0) }));
    shard.run();
    assert_eq!(shard.driver.leadership(GROUP), Some(Leadership::Elected { term: Term(1) }));
    assert_eq!(shard.propose(1), Err(ProposeError::NotLeader));
    let data = batch_bytes(0, 1, 1, 0);
    let early_result = shard.driver.propose(GROUP, Proposal { kind: EntryKind::Batch, data });
    assert_eq!(early_result, Err(ProposeError::NotLeader));
    shard.run_until_idle();
    assert_eq!(shard.driver.leadership(GROUP), Some(Leadership::Leader { term: Term(1) }));
    let reported: Vec<_> = shard.out.leadership.iter().map(|(_, leadership)| *leadership).collect();
    assert_eq!(reported.last(), Some(&Leadership::Leader { term: Term(1) }));
    assert_eq!(shard.driver.next_wake_ms(), None);
}

#[test]
fn proposals_of_a_step_share_one_wal_write_and_commit_in_order() {
    let mut shard = Shard::with_group();
    let writes_before = shard.sink.filling_turn();
    let mut expected = Vec::new();
    for records in [3, 1, 5] {
        expected.push(shard.propose(records).unwrap());
    }
    assert_eq!(shard.driver.log_end_offset(GROUP), Some(KafkaOffset(9)));
    assert_eq!(shard.driver.last_index(GROUP), Some(RaftIndex(4)));
    shard.run_until_idle();
    let batches: Vec<_> = shard.committed.iter().filter(|entry| entry.kind == EntryKind::Batch).collect();
    let indexes: Vec<_> = batches.iter().map(|entry| (entry.index, entry.term)).collect();
    assert_eq!(indexes, expected);
    let bases: Vec<_> = batches.iter().map(|entry| entry.base_offset.0).collect();
    assert_eq!(bases, [0, 3, 4]);
    assert_eq!(shard.sink.filling_turn().0 - writes_before.0, 1, "one WAL write for three proposals");
    assert_eq!(shard.driver.commit(GROUP), Some(RaftIndex(4)));
    assert_eq!(shard.driver.tail(GROUP).unwrap().next_offset(), KafkaOffset(9));
}

#[test]
fn nothing_is_committed_while_its_wal_write_is_in_flight() {
    let mut shard = Shard::with_group();
    shard.propose(1).unwrap();
    shard.run();
    shard.sink.submit().unwrap();
    shard.propose(1).unwrap();
    shard.run();
    assert_eq!(shard.driver.applied(GROUP), Some(RaftIndex(1)));
    let write_number = shard.sink.complete().unwrap();
    shard.driver.on_durable(write_number);
    shard.run();
    assert_eq!(shard.driver.applied(GROUP), Some(RaftIndex(2)));
}

#[test]
fn proposals_are_rejected_at_the_uncommitted_limit_until_entries_commit() {
    let mut shard = Shard::new();
    shard.driver = Driver::new(DriverConfig {
        uncommitted_bytes_max: 1000,
        size_per_message_bytes_max: 1000,
        ..DriverConfig::default()
    });
    shard.create(GROUP);
    shard.run_until_idle();
    let mut accepted_count = 0;
    while shard.propose(1).is_ok() {
        accepted_count += 1;
    }
    assert_eq!(accepted_count, 1000 / 81);
    assert_eq!(shard.propose(1), Err(ProposeError::Full));
    shard.run();
    assert_eq!(shard.propose(1), Err(ProposeError::Full));
    shard.run_until_idle();
    assert!(shard.propose(1).is_ok());
    // An entry larger than the whole limit is accepted if nothing else is uncommitted.
    shard.run_until_idle();
    let base = shard.driver.log_end_offset(GROUP).unwrap().0;
    let data = batch_bytes(base, 1, 1, 5000);
    shard.driver.propose(GROUP, Proposal { kind: EntryKind::Batch, data }).unwrap();
    assert_eq!(shard.propose(1), Err(ProposeError::Full));
    shard.run_until_idle();
    assert!(shard.propose(1).is_ok());
}

#[test]
#[should_panic(expected = "from the end of the log")]
fn a_batch_with_a_wrong_offset_panics() {
    let mut shard = Shard::with_group();
    let _ = shard.driver.propose(GROUP, Proposal { kind: EntryKind::Batch, data: batch_bytes(1, 1, 1, 0) });
}

#[test]
#[should_panic(expected = "the epoch is the term")]
fn a_batch_with_a_wrong_epoch_panics() {
    let mut shard = Shard::with_group();
    let _ = shard.driver.propose(GROUP, Proposal { kind: EntryKind::Batch, data: batch_bytes(0, 2, 1, 0) });
}

/// Crashes repeatedly at every stage of a WAL write, keeping or losing the write in flight. After each
/// restart, the entries committed earlier are committed again in the same order and with the same offsets,
/// before any new entry.
#[test]
fn committed_entries_survive_a_crash_at_every_stage() {
    let mut committed_count = 0;
    for seed in 0..200u64 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut shard = Shard::with_group();
        let mut history: Vec<LogEntry> = Vec::new();
        let mut flushed_count = 0;
        for _ in 0..12 {
            for _ in 0..random.random_range(0..4) {
                let _ = shard.propose(random.random_range(1..4));
            }
            let stage = random.random_range(0..5);
            if stage >= 1 {
                shard.run();
            }
            if stage >= 2 {
                shard.sink.submit();
                let _ = shard.propose(1);
                shard.run();
            }
            if stage >= 3
                && let Some(write_number) = shard.sink.complete()
            {
                shard.driver.on_durable(write_number);
            }
            if stage >= 4 {
                shard.run_until_idle();
            }
            merge_into_history(&mut history, &shard.committed, seed);
            if random.random_bool(0.5) {
                flushed_count = random.random_range(flushed_count..=history.len());
                if let Some(last) = history[..flushed_count].last() {
                    shard.driver.release(GROUP, last.index);
                }
            }
            if random.random_bool(0.6) {
                shard = restart(shard, random.random_bool(0.5), &history[..flushed_count]);
                shard.run();
                shard.run_until_idle();
                merge_into_history(&mut history, &shard.committed, seed);
            }
        }
        let offsets: Vec<_> =
            history.windows(2).map(|pair| (pair[0].next_offset(), pair[1].base_offset)).collect();
        assert!(offsets.iter().all(|(end, base)| end == base), "seed {seed}: offsets have no gaps");
        committed_count += history.len();
    }
    assert!(committed_count > 200 * 12, "too few entries were committed: {committed_count}");
}

fn restart(mut shard: Shard, is_write_kept: bool, flushed_entries: &[LogEntry]) -> Shard {
    shard.sink.crash(is_write_kept);
    let mut restarted = Shard { sink: shard.sink, ..Shard::new() };
    // The very first WAL write may be lost too. The group is then created again.
    match restarted.sink.recover(GROUP, flushed_entries) {
        Some(init) => restarted.driver.add_group(init).unwrap(),
        None => restarted.create(GROUP),
    }
    restarted
}

/// Adds the entries that a shard has committed since it started to `history`, and checks that both agree where
/// they overlap.
fn merge_into_history(history: &mut Vec<LogEntry>, committed: &[LogEntry], seed: u64) {
    for entry in committed {
        let at = usize::try_from(entry.index.0).unwrap() - 1;
        match history.get(at) {
            Some(known) => assert_eq!(known, entry, "seed {seed}: a committed entry has changed"),
            None => {
                assert_eq!(at, history.len(), "seed {seed}: committed entries come without a gap");
                history.push(entry.clone());
            }
        }
    }
}

#[test]
fn after_a_restart_committed_entries_come_before_leadership() {
    let mut shard = Shard::with_group();
    for _ in 0..3 {
        shard.propose(2).unwrap();
        shard.run_until_idle();
    }
    let mut shard = restart(shard, true, &[]);
    assert_eq!(shard.driver.applied(GROUP), Some(RaftIndex(0)));
    shard.run();
    // The recovered commit index comes from the last WAL frame, so it is at most one entry behind. All
    // entries up to that index are applied, but the replica does not serve clients yet.
    assert!(shard.committed.len() >= 3);
    assert_eq!(shard.driver.leadership(GROUP), Some(Leadership::Elected { term: Term(2) }));
    shard.run_until_idle();
    assert_eq!(shard.driver.leadership(GROUP), Some(Leadership::Leader { term: Term(2) }));
    assert_eq!(shard.driver.log_end_offset(GROUP), Some(KafkaOffset(6)));
}

#[test]
fn the_log_start_moves_on_request_and_survives_a_restart() {
    let mut shard = Shard::with_group();
    for _ in 0..4 {
        shard.propose(5).unwrap();
    }
    let data = Bytes::copy_from_slice(&12i64.to_le_bytes());
    shard.driver.propose(GROUP, Proposal { kind: EntryKind::LogStart, data }).unwrap();
    shard.run_until_idle();
    let position = shard.driver.position_before(GROUP, KafkaOffset(12)).unwrap();
    let applied = shard.driver.applied(GROUP).unwrap();
    let expected = log_start_at(LogStart::default(), &shard.committed, KafkaOffset(12), applied);
    let log_start = LogStart {
        index: position.index,
        term: position.term,
        offset: KafkaOffset(12),
        base_offset: position.next_offset,
    };
    assert_eq!(log_start, expected);
    assert_eq!(log_start.base_offset, KafkaOffset(10), "the batch that holds offset 12 stays");
    shard.driver.compact_to(GROUP, log_start, Bytes::from_static(b"producers"));
    shard.run_until_idle();
    assert_eq!(shard.out.compacted.len(), 1);
    let mut shard = restart(shard, true, &[]);
    shard.run_until_idle();
    let state = shard.driver.state(GROUP).unwrap();
    assert_eq!((state.log_start, &state.snapshot_data[..]), (log_start, &b"producers"[..]));
    assert_eq!(shard.driver.term(GROUP, RaftIndex(2)), None);
    assert_eq!(shard.driver.log_end_offset(GROUP), Some(KafkaOffset(20)));
}

/// An emptied partition keeps its end offset and its last term.
#[test]
fn emptied_group_continues_at_its_end_offset() {
    let mut shard = Shard::with_group();
    shard.propose(5).unwrap();
    shard.run_until_idle();
    let applied = shard.driver.applied(GROUP).unwrap();
    let log_start =
        LogStart { index: applied, term: Term(1), offset: KafkaOffset(5), base_offset: KafkaOffset(5) };
    shard.driver.compact_to(GROUP, log_start, Bytes::new());
    shard.run_until_idle();
    let mut shard = restart(shard, true, &[]);
    shard.run_until_idle();
    assert_eq!(shard.driver.log_end_offset(GROUP), Some(KafkaOffset(5)));
    assert_eq!(shard.driver.leadership(GROUP), Some(Leadership::Leader { term: Term(2) }));
    let (index, _) = shard.propose(1).unwrap();
    assert_eq!(index, RaftIndex(4));
}

#[test]
fn tail_stays_within_its_budget_and_evicts_only_released_entries() {
    let mut shard = Shard::new();
    shard.driver = Driver::new(DriverConfig { tail_budget_bytes: 10_000, ..DriverConfig::default() });
    shard.create(GROUP);
    shard.run_until_idle();
    for _ in 0..200 {
        shard.propose(1).unwrap();
        shard.run_until_idle();
    }
    assert!(shard.driver.tail_bytes() > 30_000, "nothing is released yet");
    let last = shard.driver.applied(GROUP).unwrap();
    for index in (10..=last.0).step_by(10) {
        shard.driver.release(GROUP, RaftIndex(index));
    }
    assert!(shard.driver.tail_bytes() <= 10_000);
    assert_eq!(shard.driver.tail_bytes(), shard.driver.tail(GROUP).unwrap().bytes());
    assert!(
        shard.driver.tail(GROUP).unwrap().len() > 20,
        "the newest released entries stay in the tail as a cache"
    );
    shard.propose(1).unwrap();
    shard.run_until_idle();
    assert!(shard.driver.remove_group(GROUP, &mut shard.sink));
    assert_eq!(shard.driver.tail_bytes(), 0);
}

#[test]
fn one_of_several_shards_uses_the_whole_budget_only_for_recently_released_entries() {
    for (shard_count, lasting_bytes) in [(1, 15_000..=20_000), (4, 2_500..=5_000)] {
        let mut shard = Shard::new();
        shard.driver = Driver::new(DriverConfig { tail_budget_bytes: 20_000, ..DriverConfig::default() });
        shard.driver.share_tail_budget(shard_count);
        shard.create(GROUP);
        shard.run_until_idle();
        for _ in 0..200 {
            let (index, _) = shard.propose(1).unwrap();
            shard.run_until_idle();
            shard.driver.release(GROUP, index);
        }
        assert!((15_000..=20_000).contains(&shard.driver.tail_bytes()));
        shard.driver.tick(60_000);
        (0..10).for_each(|_| shard.run_until_idle());
        assert!(lasting_bytes.contains(&shard.driver.tail_bytes()), "{}", shard.driver.tail_bytes());
    }
}

#[test]
fn broken_recovered_state_is_an_error_that_names_the_group() {
    let mut shard = Shard::with_group();
    for _ in 0..3 {
        shard.propose(2).unwrap();
    }
    shard.run_until_idle();
    let valid_init = shard.sink.recover(GROUP, &[]).unwrap();
    let load = |change: fn(&mut GroupInit)| {
        let mut init = valid_init.clone();
        change(&mut init);
        Driver::new(DriverConfig::default()).add_group(init)
    };
    assert_eq!(load(|_| {}), Ok(()));
    assert_eq!(load(|init| init.state.peer = PeerId(0)), Err(LoadError::NoPeer(GROUP)));
    let garbage = load(|init| init.state.configuration = Bytes::from_static(b"\xff\xff"));
    assert_eq!(garbage, Err(LoadError::Configuration(GROUP, "it cannot be decoded")));
    let no_members = load(|init| init.state.configuration = Bytes::new());
    assert_eq!(no_members, Err(LoadError::Configuration(GROUP, "it has no voters")));
    let gap = load(|init| drop(init.entries.remove(1)));
    assert_eq!(gap, Err(LoadError::Gap { group: GROUP, after: RaftIndex(1), found: RaftIndex(3) }));
    let regressing_offset = load(|init| init.entries[3].base_offset = KafkaOffset(1));
    assert!(
        matches!(regressing_offset, Err(LoadError::StepsBack { index: RaftIndex(4), .. })),
        "{regressing_offset:?}"
    );
    let mismatched_terms = load(|init| {
        init.flushed = chronik_wal::entry::FlushPoint {
            index: RaftIndex(2),
            term: Term(1),
            next_offset: KafkaOffset(2),
            ..Default::default()
        };
    });
    assert_eq!(mismatched_terms, Err(LoadError::Terms(GROUP)));
    let commit_beyond_log = load(|init| init.state.hard.commit = RaftIndex(99));
    assert_eq!(commit_beyond_log, Ok(()), "the commit index never goes past the end");
}

/// Checks the cost of idle groups with counters instead of timing.
#[test]
fn three_thousand_idle_groups_cost_nothing() {
    const GROUPS: u64 = 3000;
    let mut shard = Shard::new();
    for group in 1..=GROUPS {
        shard.create(RaftGroupId(group));
    }
    shard.run_until_idle();
    assert!((1..=GROUPS).all(|id| {
        shard.driver.leadership(RaftGroupId(id)) == Some(Leadership::Leader { term: Term(1) })
    }));
    let wal_writes = shard.sink.filling_turn();
    assert!(wal_writes.0 < 10, "all groups share WAL writes: {wal_writes:?}");
    let before = *shard.driver.counters();
    for now_ms in (0..60_000).step_by(10) {
        shard.driver.tick(now_ms);
        shard.run();
    }
    assert_eq!(*shard.driver.counters(), before, "a minute of idling does no work at all");

    // One busy group among the idle ones costs the same as it would alone.
    for _ in 0..100 {
        shard.propose(1).unwrap();
        shard.run_until_idle();
    }
    let after = shard.driver.counters();
    assert!(after.visits - before.visits <= 400, "visits: {}", after.visits - before.visits);
    assert_eq!(
        after.states_written, before.states_written,
        "a change of only the commit index must not write the group's state"
    );
}

#[test]
fn groups_can_be_created_and_removed_repeatedly() {
    let mut shard = Shard::new();
    for round in 0..20u64 {
        for group in 0..100 {
            shard.create(RaftGroupId(1 + round * 100 + group));
        }
        shard.run();
        shard.sink.submit();
        for group in 0..100 {
            assert!(shard.driver.remove_group(RaftGroupId(1 + round * 100 + group), &mut shard.sink));
        }
        assert!(!shard.driver.remove_group(RaftGroupId(1), &mut shard.sink));
        let write_number = shard.sink.complete().unwrap();
        shard.driver.on_durable(write_number);
        shard.run();
        shard.run_until_idle();
    }
    assert_eq!(shard.driver.group_count(), 0);
    assert_eq!(shard.driver.slots.len(), 100, "slots are used again");
    assert_eq!(shard.driver.tail_bytes(), 0);
    assert!(shard.sink.groups().is_empty(), "recovery does not find removed groups");
}

#[test]
fn a_sole_voter_grows_to_three_by_learners() {
    let mut shard = Shard::with_group();
    let mut change = raft::eraftpb::ConfChangeV2::default();
    for id in [2, 3] {
        let mut single = raft::eraftpb::ConfChangeSingle::default();
        single.set_change_type(raft::eraftpb::ConfChangeType::AddLearnerNode);
        single.node_id = id;
        change.mut_changes().push(single);
    }
    let expected = shard.driver.propose_configuration(GROUP, &change).unwrap();
    assert_eq!(expected.0, RaftIndex(2));
    assert_eq!(shard.driver.propose_configuration(GROUP, &change), Err(ProposeError::ConfigurationBusy));
    while shard.driver.run_ready(&mut shard.sink, &mut shard.out) {}
    for _ in 0..5 {
        shard.sink.submit();
        if let Some(write_number) = shard.sink.complete() {
            shard.driver.on_durable(write_number);
        }
        while shard.driver.run_ready(&mut shard.sink, &mut shard.out) {}
    }
    assert_eq!(shard.driver.configuration(GROUP).unwrap().get_learners(), [2, 3]);
    assert!(shard.out.messages.iter().any(|outgoing| outgoing.to == PeerId(3)));
    assert!(shard.driver.next_wake_ms().is_some() || shard.driver.last_tick_ms.is_none());
    let init = shard.sink.recover(GROUP, &[]).unwrap();
    let mut durable_configuration = ConfState::default();
    durable_configuration.merge_from_bytes(&init.state.configuration).unwrap();
    assert_eq!(durable_configuration.get_learners(), [2, 3]);
    let mut restarted = Driver::new(DriverConfig::default());
    restarted.add_group(init).unwrap();
    let mut out = DriverOutput::default();
    while restarted.run_ready(&mut shard.sink, &mut out) {}
    // The new term is not durable yet, so no message may be sent to the learners.
    assert_eq!(restarted.leadership(GROUP), Some(Leadership::Elected { term: Term(2) }));
    assert!(out.messages.is_empty() && out.heartbeats.is_empty());
    shard.sink.submit();
    restarted.on_durable(shard.sink.complete().unwrap());
    while restarted.run_ready(&mut shard.sink, &mut out) {}
    assert!(!out.messages.is_empty());
}
