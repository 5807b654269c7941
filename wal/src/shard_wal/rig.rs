//! Test harness: a WAL on a simulated disk, and a model of what it must hold after each WAL write.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::{GroupProgress, ShardWal, WalConfig, WalError, perform_write_blocking};
use crate::disk::SimDisk;
use crate::entry::{EntryKind, FlushPoint, GroupState, HardState, LogEntry, LogSink, LogStart};
use crate::frame::WalIdentity;
use crate::recovery::{EntryReader, Recovered, recover};
use crate::test_batch::batch;
use crate::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, ShardId, Term, WalWriteNumber};

pub(crate) const IDENTITY: WalIdentity =
    WalIdentity { node: NodeId(1), directory: *b"directory-for-te", shard: ShardId(0) };

/// Returns a configuration with small segments, so that tests cross many segment boundaries.
pub(crate) fn small_config() -> WalConfig {
    WalConfig {
        segment_bytes: 64 << 10,
        piece_bytes: 24 << 10,
        first_segment_bytes: 48 << 10,
        busy_bytes: 0,
        wal_max_bytes: 6 * (64 << 10),
        turn_bytes_max: 12 << 10,
        reserve_bytes: 16 << 10,
        segments_kept: 2,
        idle_ms: 100,
        ..WalConfig::new(Path::new("/data"), IDENTITY)
    }
}

/// The expected contents of a Raft group, which recovery must find.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ModelGroup {
    pub(crate) state: Option<GroupState>,
    pub(crate) entries: BTreeMap<RaftIndex, LogEntry>,
    pub(crate) flushed: Option<FlushPoint>,
}

pub(crate) type Model = BTreeMap<RaftGroupId, ModelGroup>;

#[derive(Clone)]
enum Op {
    Entry(RaftGroupId, LogEntry),
    State(RaftGroupId, GroupState),
    Removed(RaftGroupId),
    Checkpoint(Vec<(RaftGroupId, FlushPoint)>),
}

fn apply(model: &mut Model, op: &Op) {
    match op {
        Op::Entry(group, entry) => {
            let entries = &mut model.entry(*group).or_default().entries;
            entries.split_off(&entry.index);
            entries.insert(entry.index, entry.clone());
        }
        Op::State(group, state) => model.entry(*group).or_default().state = Some(state.clone()),
        Op::Removed(group) => {
            model.remove(group);
        }
        Op::Checkpoint(points) => {
            for group in model.values_mut() {
                group.flushed = None;
            }
            for (group, point) in points {
                model.entry(*group).or_default().flushed = Some(*point);
            }
        }
    }
}

/// A WAL, its disk, and a record of the operations on it.
pub(crate) struct Rig {
    pub(crate) disk: SimDisk,
    pub(crate) wal: ShardWal,
    pub(crate) now_ms: u64,
    /// Number of segments that the script has recycled.
    pub(crate) released_segment_count: usize,
    base_model: Model,
    ops: Vec<(WalWriteNumber, Op)>,
    rng: SmallRng,
}

impl Rig {
    /// Recovers the disk and opens a WAL on it. `base_model` is the state that recovery is known to find.
    pub(crate) fn open(disk: &SimDisk, config: WalConfig, base: Model, seed: u64) -> Result<Rig, WalError> {
        // The tests on other threads have disks of their own.
        crate::disk::ignore_claims_of_other_threads();
        let mut recovered = recover(disk, &config)?;
        let wal = ShardWal::open(disk, config, &mut recovered)?;
        let rng = SmallRng::seed_from_u64(seed);
        Ok(Rig {
            disk: disk.clone(),
            wal,
            now_ms: 0,
            released_segment_count: 0,
            base_model: base,
            ops: Vec::new(),
            rng,
        })
    }

    pub(crate) fn fresh(seed: u64) -> Rig {
        Self::open(&SimDisk::new(seed), small_config(), Model::new(), seed).unwrap()
    }

    /// Returns the contents that recovery must find after WAL write `wal_write`.
    pub(crate) fn model_at(&self, wal_write: WalWriteNumber) -> Model {
        let mut model = self.base_model.clone();
        for (_, op) in self.ops.iter().filter(|(at, _)| *at <= wal_write) {
            apply(&mut model, op);
        }
        for group in model.values_mut() {
            let flushed = group.flushed.map_or(RaftIndex(0), |point| point.index);
            let start = group.state.as_ref().map_or(RaftIndex(0), |state| state.log_start.index);
            group.entries = group.entries.split_off(&flushed.max(start).next());
        }
        model
    }

    fn current_model(&self) -> Model {
        self.model_at(WalWriteNumber(u64::MAX))
    }

    fn record_op(&mut self, op: Op) {
        self.ops.push((self.wal.filling_turn(), op));
    }

    pub(crate) fn last_index(&self, group: RaftGroupId) -> RaftIndex {
        self.current_model().get(&group).map_or(RaftIndex(0), |model| {
            let flushed = model.flushed.map_or(RaftIndex(0), |point| point.index);
            model.entries.keys().next_back().copied().unwrap_or(RaftIndex(0)).max(flushed)
        })
    }

    fn commit_index_for(last: RaftIndex) -> RaftIndex {
        RaftIndex(last.0.saturating_sub(3))
    }

    pub(crate) fn put_entry(&mut self, group: RaftGroupId, index: RaftIndex, term: u64, bytes: usize) {
        let mut records = vec![0; bytes];
        self.rng.fill(&mut records[..]);
        let offset = i64::try_from(index.0 * 10).unwrap();
        let data = batch(offset, 10, &records);
        let (term, base_offset) = (Term(term), KafkaOffset(offset));
        let entry = LogEntry { index, term, kind: EntryKind::Batch, base_offset, data };
        self.wal.put_entry(group, Self::commit_index_for(index), &entry);
        self.record_op(Op::Entry(group, entry));
    }

    pub(crate) fn append(&mut self, group: RaftGroupId, bytes: usize) {
        let next = self.last_index(group).next();
        self.put_entry(group, next, 1, bytes);
    }

    pub(crate) fn put_state(&mut self, group: RaftGroupId, term: u64, log_start: LogStart) {
        let state = GroupState {
            hard: HardState { term: Term(term), vote: PeerId(2), commit: RaftIndex(0) },
            log_start,
            configuration: Bytes::from_static(b"configuration"),
            ..GroupState::default()
        };
        self.wal.put_state(group, &state);
        self.record_op(Op::State(group, state));
    }

    pub(crate) fn remove(&mut self, group: RaftGroupId) {
        self.wal.put_removed(group);
        self.record_op(Op::Removed(group));
    }

    /// Performs and syncs one WAL write, if one can start.
    pub(crate) fn perform_one_write(&mut self) -> Result<Option<WalWriteNumber>, WalError> {
        let Some(wal_write) = self.wal.start_write() else { return Ok(None) };
        perform_write_blocking(&self.disk, &wal_write)?;
        self.wal.on_write_done(wal_write.turn);
        Ok(Some(wal_write.turn))
    }

    /// Performs all pending WAL writes, preparing segments as needed.
    pub(crate) fn drain(&mut self) -> Result<(), WalError> {
        loop {
            self.prepare_segment()?;
            let has_written = self.perform_one_write()?.is_some();
            if !has_written && !self.wal.has_pending() {
                return Ok(());
            }
            if !has_written {
                assert!(self.prepare_segment()?, "the WAL waits for a segment, but none is being prepared");
            }
        }
    }

    /// Prepares a segment, if one is needed.
    pub(crate) fn prepare_segment(&mut self) -> Result<bool, WalError> {
        let mut has_run_job = false;
        while let Some(job) = self.wal.next_job(self.now_ms) {
            has_run_job = true;
            let result = job.run(&self.disk);
            self.wal.job_done(result, self.now_ms)?;
            if self.wal.segments.preparing.is_none() {
                break;
            }
        }
        Ok(has_run_job)
    }

    /// Releases the oldest segments as the shard does, until no more recycling is wanted.
    pub(crate) fn recycle(&mut self) -> Result<usize, WalError> {
        let mut released = 0;
        while self.wal.should_recycle() && released < 8 {
            let model = self.current_model();
            let mut flushed: BTreeMap<RaftGroupId, RaftIndex> = BTreeMap::new();
            let checkpointed_index =
                |group: &RaftGroupId| model[group].flushed.map_or(RaftIndex(0), |point| point.index);
            let last = |group: &RaftGroupId| {
                model[group]
                    .entries
                    .keys()
                    .next_back()
                    .copied()
                    .unwrap_or_default()
                    .max(checkpointed_index(group))
            };
            for _ in 0..100 {
                let progress = |group: RaftGroupId| GroupProgress {
                    flushed: flushed.get(&group).copied().unwrap_or_default().max(checkpointed_index(&group)),
                    committed: Self::commit_index_for(last(&group)),
                };
                let work = self.wal.pending_recycle_work(&progress, 2);
                if work.is_empty() {
                    break;
                }
                flushed.extend(work.flush.iter().copied());
                for group in work.rewrite_states {
                    self.wal.put_state(group, model[&group].state.as_ref().unwrap());
                    let state = model[&group].state.clone().unwrap();
                    self.record_op(Op::State(group, state));
                }
                for (group, range) in work.rewrite_entries {
                    let entries: Vec<LogEntry> =
                        range.map(|index| model[&group].entries[&RaftIndex(index)].clone()).collect();
                    self.wal.rewrite_entries(group, Self::commit_index_for(last(&group)), &entries);
                }
            }
            let points: Vec<(RaftGroupId, FlushPoint)> = model
                .keys()
                .map(|&group| {
                    let index =
                        flushed.get(&group).copied().unwrap_or_default().max(checkpointed_index(&group));
                    (group, FlushPoint { index, position: index.0 * 100, ..FlushPoint::default() })
                })
                .filter(|(_, point)| point.index > RaftIndex(0))
                .collect();
            self.wal.put_checkpoint(&points);
            self.record_op(Op::Checkpoint(points));
            self.drain()?;
            self.wal.release_oldest().expect("everything that `oldest_needs` listed was done");
            released += 1;
        }
        Ok(released)
    }

    /// Runs `rounds` rounds of a workload of appends, truncations, states, log starts, removals and
    /// recycling.
    pub(crate) fn run_workload(&mut self, rounds: usize) -> Result<(), WalError> {
        for _ in 0..rounds {
            for _ in 0..self.rng.random_range(1..4) {
                let group = RaftGroupId(self.rng.random_range(0..4));
                self.apply_random_op(group);
            }
            if self.rng.random_bool(0.5) {
                self.perform_one_write()?;
            } else {
                self.drain()?;
            }
            self.released_segment_count += self.recycle()?;
        }
        self.wal.close();
        self.drain()
    }

    fn apply_random_op(&mut self, group: RaftGroupId) {
        let last = self.last_index(group);
        let model = self.current_model().get(&group).cloned().unwrap_or_default();
        let term = model.state.as_ref().map_or(1, |state| state.hard.term.0);
        let start = model.state.as_ref().map_or(LogStart::default(), |state| state.log_start);
        let flushed = model.flushed.map_or(RaftIndex(0), |point| point.index);
        match self.rng.random_range(0..20) {
            0 => self.put_state(group, term + 1, start),
            1 if last > Self::commit_index_for(last).next() => {
                // The uncommitted tail is replaced by entries of a new term.
                self.put_state(group, term + 1, start);
                let from = Self::commit_index_for(last).next().max(flushed.next());
                self.put_entry(group, from, term + 1, 300);
            }
            2 if Self::commit_index_for(last) > start.index => {
                let index = Self::commit_index_for(last);
                let start_term = model.entries.get(&index).map_or(Term(term), |entry| entry.term);
                self.put_state(group, term, LogStart { index, term: start_term, ..start });
            }
            3 if group.0 == 3 && !model.entries.is_empty() => self.remove(group),
            _ => {
                let bytes = *[10, 200, 900, 5000, 9000].get(self.rng.random_range(0..5)).unwrap();
                self.put_entry(group, last.next(), term, bytes);
            }
        }
    }
}

/// Returns the result of recovery as a model, with every entry read back.
pub(crate) fn recovered_model(disk: &SimDisk, config: &WalConfig, recovered: &Recovered) -> Model {
    let mut reader = EntryReader::new(disk, config);
    let mut model = Model::new();
    for (&group, found) in &recovered.groups {
        let entries = found
            .entries
            .iter()
            .map(|location| (location.index, reader.read(group, location).unwrap()))
            .collect();
        model.insert(group, ModelGroup { state: found.state.clone(), entries, flushed: found.flushed });
    }
    model
}
