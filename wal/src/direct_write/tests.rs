//! Tests one partition's WAL and files with direct writes of large batches, crashing at any write.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::disk::SimDisk;
use crate::disk::sim::CrashPolicy;
use crate::entry::{GroupState, LogSink, LogStart};
use crate::partition::{
    FileCache, FileJob, FileLimits, FileStore, PartitionIdentity, PartitionLog, RollPolicy,
};
use crate::planted::{Bug, plant};
use crate::recovery::{EntryFrame, EntryLocation, EntryReader, recover};
use crate::shard_wal::rig::small_config;
use crate::shard_wal::{GroupProgress, PARTITIONS, ShardWal, WalConfig, WalWrite, perform_write_blocking};
use crate::types::{Term, WalWriteNumber};

const GROUP: RaftGroupId = RaftGroupId(7);
const DATA_DIR: &str = "/data";
const POLICY: RollPolicy =
    RollPolicy { segment_bytes: 200 << 10, segment_ms: i64::MAX, jitter_ms: 0, is_compacted: false };

fn config() -> WalConfig {
    WalConfig { placed_bytes_min: 9000, turn_bytes_max: 24 << 10, ..small_config() }
}

fn store() -> FileStore {
    FileStore { data_dir: Path::new(DATA_DIR).join(PARTITIONS), cache: Arc::new(FileCache::new(64)) }
}

fn identity() -> PartitionIdentity {
    PartitionIdentity { topic: "orders".into(), partition: 3, topic_id: [9; 16], group: GROUP }
}

/// Number of seeds to test.
const SEED_COUNT: u64 = 50;

/// An error that means that the simulated machine has crashed.
#[derive(Debug)]
struct Crashed;

/// One run of a single replica, from startup to a crash. The commit index advances randomly.
struct ReplicaRun {
    disk: SimDisk,
    wal: ShardWal,
    files: PartitionLog,
    /// The Raft log, from its first entry on.
    log: Vec<LogEntry>,
    term: Term,
    committed: RaftIndex,
    /// The Raft log after each WAL write.
    log_after_write: BTreeMap<WalWriteNumber, Vec<LogEntry>>,
    in_flight: Option<WalWrite>,
    /// The WAL write of the checkpoint that refers to the active segment, and that segment's base offset.
    checkpoint: Option<(WalWriteNumber, KafkaOffset)>,
    rng: SmallRng,
    /// Number of direct writes.
    direct_write_count: usize,
}

impl ReplicaRun {
    /// Recovers from the disk that a crash left. `expected_logs` holds the expected Raft log after each WAL write,
    /// from the last durable write on.
    fn recover(
        disk: SimDisk,
        seed: u64,
        expected_logs: &mut BTreeMap<WalWriteNumber, Vec<LogEntry>>,
        committed: RaftIndex,
    ) -> Result<Self, Crashed> {
        let config = config();
        let mut recovered = recover(&disk, &config).map_err(|_| Crashed)?;
        if disk.has_crashed() {
            return Err(Crashed);
        }
        assert!(recovered.damage.is_empty(), "{:?}", recovered.damage);
        let durable = expected_logs.keys().next().copied().unwrap_or_default();
        let last_write = recovered.last_turn;
        assert!(last_write >= durable, "WAL write {durable} was durable, but {last_write} is the last");
        // Later WAL writes are lost permanently, even if this startup fails.
        let expected =
            expected_logs.range(..=last_write).next_back().map_or_else(Vec::new, |(_, log)| log.clone());
        *expected_logs = BTreeMap::from([(last_write, expected.clone())]);
        let mut wal = ShardWal::open(&disk, config.clone(), &mut recovered).map_err(|_| Crashed)?;
        let recovered_group = recovered.groups.remove(&GROUP).unwrap_or_default();
        let direct = recovered_group.direct_writes();
        let pending_direct = PendingDirectBatches::new(direct.clone(), 0);
        let (start, limits) = (LogStart::default(), FileLimits::default());
        let opened = PartitionLog::open(
            &disk,
            &store(),
            identity(),
            recovered_group.flushed,
            pending_direct,
            start,
            limits,
        );
        let files = match opened {
            Ok(opened) => opened.log,
            Err(_) if disk.has_crashed() => return Err(Crashed),
            Err(error) => panic!("{error}"),
        };
        wal.restore_direct_writes(GROUP, direct);
        let mut log: Vec<LogEntry> = expected[..files.written().index.0 as usize].to_vec();
        let mut reader = EntryReader::new(&disk, &config);
        for location in &recovered_group.entries {
            match reader.read(GROUP, location) {
                Ok(entry) => log.push(entry),
                Err(_) if disk.has_crashed() => return Err(Crashed),
                Err(error) => panic!("{error}"),
            }
        }
        let indexes_and_terms =
            |log: &[LogEntry]| -> Vec<_> { log.iter().map(|entry| (entry.index, entry.term)).collect() };
        assert_eq!(indexes_and_terms(&log), indexes_and_terms(&expected), "after WAL write {last_write}");
        assert!(log == expected, "an entry has different bytes");
        let term = Term(log.last().map_or(1, |entry| entry.term.0));
        let log_after_write = BTreeMap::from([(wal.durable_write(), log.clone())]);
        assert!(recovered_group.commit <= committed && files.written().index <= committed);
        let rng = SmallRng::seed_from_u64(seed);
        let (in_flight, checkpoint) = (None, None);
        let replica_run = Self {
            disk,
            wal,
            files,
            log,
            term,
            committed,
            log_after_write,
            in_flight,
            checkpoint,
            rng,
            direct_write_count: 0,
        };
        replica_run.check_files();
        Ok(replica_run)
    }

    /// Checks that the file holds exactly the entries that write-behind wrote.
    fn check_files(&self) {
        let written = self.files.written();
        let contents = self.disk.contents(&crate::partition::log_path(
            &store().data_dir.join(identity().directory_name()),
            written.segment_base,
        ));
        let written_entries = self.log[..written.index.0 as usize].iter();
        let written_entries = written_entries.filter(|entry| entry.base_offset >= written.segment_base);
        let expected: Vec<u8> = written_entries.flat_map(|entry| entry.data.to_vec()).collect();
        if !expected.is_empty() {
            let contents = contents.expect("the active segment is there");
            assert!(contents[..expected.len()] == expected, "the file holds what was committed");
        }
    }

    fn append_entry_at(&mut self, index: RaftIndex) {
        self.log.truncate(index.0 as usize - 1);
        let base_offset = self.log.last().map_or(KafkaOffset(0), LogEntry::next_offset);
        let bytes = if self.rng.random_bool(0.5) {
            self.rng.random_range(9000..21_000)
        } else {
            self.rng.random_range(1..3000)
        };
        let mut value = vec![0_u8; bytes];
        self.rng.fill(&mut value[..]);
        let mut builder = crate::records::BatchBuilder::new()
            .base_offset(base_offset)
            .leader_epoch(self.term.leader_epoch());
        builder.push(5, None, Some(&value));
        let data = builder.build().expect("a batch builds").freeze();
        let entry = LogEntry { index, term: self.term, kind: EntryKind::Batch, base_offset, data };
        self.wal.put_entry(GROUP, self.committed, &entry);
        self.log.push(entry);
        self.log_after_write.insert(self.wal.filling_turn(), self.log.clone());
    }

    fn run_job(&mut self, job: FileJob) -> Result<(), Crashed> {
        let done = job.run(&self.disk);
        self.files.on_job_done(done).map_err(|_| Crashed)
    }

    /// Returns the last entry that is certain to survive a crash.
    fn durable_index(&self) -> RaftIndex {
        let log = self.log_after_write.range(..=self.wal.durable_write()).next_back().map(|(_, log)| log);
        let common_prefix =
            log.into_iter().flatten().zip(&self.log).take_while(|(old, new)| old.term == new.term);
        RaftIndex(common_prefix.count() as u64)
    }

    fn step(&mut self) -> Result<(), Crashed> {
        match self.rng.random_range(0..12) {
            0..=3 => self.append_entry_at(RaftIndex(self.log.len() as u64 + 1)),
            // A new leader replaces uncommitted entries.
            4 if self.log.len() as u64 > self.committed.0 && self.rng.random_bool(0.3) => {
                self.term = Term(self.term.0 + 1);
                let at = self.rng.random_range(self.committed.0..self.log.len() as u64) + 1;
                self.append_entry_at(RaftIndex(at));
                if self.rng.random_bool(0.5) {
                    self.prepare_direct_write_region()?;
                    self.append_entry_at(RaftIndex(at + 1));
                    self.append_entry_at(RaftIndex(at + 2));
                    (0..3).try_for_each(|_| self.write_wal())?;
                }
            }
            5 | 6 => self.write_wal()?,
            7 => {
                let durable = self.durable_index();
                if durable > self.committed {
                    self.committed = RaftIndex(self.rng.random_range(self.committed.0..=durable.0));
                }
            }
            8 | 9 => self.write_behind()?,
            10 => self.recycle()?,
            _ => self.prepare_direct_write_region()?,
        }
        Ok(())
    }

    fn write_wal(&mut self) -> Result<(), Crashed> {
        if let Some(wal_write) = self.in_flight.take() {
            perform_write_blocking(&self.disk, &wal_write).map_err(|_| Crashed)?;
            self.wal.on_write_done(wal_write.turn);
            self.log_after_write = self.log_after_write.split_off(
                &self
                    .log_after_write
                    .range(..=wal_write.turn)
                    .next_back()
                    .map_or(WalWriteNumber(0), |(wal_write, _)| *wal_write),
            );
        }
        while let Some(job) = self.wal.next_job(u64::MAX / 2) {
            let done = job.run(&self.disk);
            self.wal.job_done(done, u64::MAX / 2).map_err(|_| Crashed)?;
        }
        self.in_flight = self.wal.start_write();
        self.direct_write_count += self.in_flight.as_ref().map_or(0, |wal_write| wal_write.placed.len());
        Ok(())
    }

    fn write_behind(&mut self) -> Result<(), Crashed> {
        let (from, to) = (self.files.written().index.0 as usize, self.committed.0 as usize);
        self.files.set_direct_writes(self.wal.pending_direct_batches(GROUP));
        let entries = self.log[from..to].to_vec();
        // An administrator may change the segment size at any time.
        let segment_bytes = POLICY.segment_bytes >> self.rng.random_range(0..2);
        let policy = RollPolicy { segment_bytes, ..POLICY };
        if let Some(job) = self.files.append(&entries, policy, 0, &mut |_| None) {
            if self.files.is_rolling_segment() {
                self.wal.revoke_direct_write_region(GROUP);
            }
            self.run_job(job)?;
            self.wal.on_written_to_files(GROUP, self.files.written().index);
            self.check_files();
        }
        Ok(())
    }

    /// Takes the next step toward a direct-write region, as a shard does.
    fn prepare_direct_write_region(&mut self) -> Result<(), Crashed> {
        let written = self.files.written();
        let synced = self.files.synced();
        if synced.segment_base != written.segment_base || synced.position == 0 {
            return self.files.sync().map_or(Ok(()), |job| self.run_job(job));
        }
        let Some((wal_write, _)) = self.checkpoint.filter(|(_, base)| *base == written.segment_base) else {
            self.wal.put_checkpoint(&[(GROUP, synced)]);
            self.checkpoint = Some((self.wal.filling_turn(), synced.segment_base));
            return Ok(());
        };
        if wal_write > self.wal.durable_write() {
            return Ok(());
        }
        if let Some(job) = self.files.preallocate_blocks(100 << 10) {
            self.run_job(job)?;
        }
        match self.wal.direct_write_region(GROUP) {
            Some(_) => self.wal.extend_direct_write_region(GROUP, self.files.allocated_to()),
            None => {
                let region = self.files.direct_write_region(&POLICY).expect("blocks are allocated");
                self.wal.grant_direct_write_region(
                    GROUP,
                    region,
                    self.log[written.index.0 as usize..].iter(),
                );
            }
        }
        Ok(())
    }

    /// Returns the WAL frames of these entries. Returns `None` at random, or if one of the frames does not
    /// exist.
    fn maybe_read_frames(&mut self, entries: &[LogEntry]) -> Result<Option<Vec<EntryFrame>>, Crashed> {
        if self.rng.random_bool(0.7) {
            return Ok(None);
        }
        let recovered = recover(&self.disk, &config()).map_err(|_| Crashed)?;
        let Some(recovered_group) = recovered.groups.get(&GROUP) else { return Ok(None) };
        let mut reader = EntryReader::new(&self.disk, &config());
        let mut frames = Vec::new();
        for entry in entries {
            let is_match = |at: &&EntryLocation| (at.index, at.term) == (entry.index, entry.term);
            let Some(location) = recovered_group.entries.iter().find(is_match) else { return Ok(None) };
            frames.push(reader.frame(GROUP, location).map_err(|_| Crashed)?);
        }
        Ok(Some(frames))
    }

    fn recycle(&mut self) -> Result<(), Crashed> {
        if !self.wal.should_recycle() {
            return Ok(());
        }
        let progress = GroupProgress { flushed: self.files.synced().index, committed: self.committed };
        let work = self.wal.pending_recycle_work(&|_| progress, 100);
        if !work.flush.is_empty() {
            self.write_behind()?;
            return self.files.sync().map_or(Ok(()), |job| self.run_job(job));
        }
        for (group, range) in work.rewrite_entries {
            let entries = self.log[*range.start() as usize - 1..*range.end() as usize].to_vec();
            // A shard copies the frames if it does not serve the Raft group and therefore has not read its
            // batches.
            match self.maybe_read_frames(&entries)? {
                Some(frames) => self.wal.rewrite_frames(group, &frames),
                None => self.wal.rewrite_entries(group, self.committed, &entries),
            }
        }
        work.rewrite_states.iter().for_each(|group| self.wal.put_state(*group, &GroupState::default()));
        self.wal.put_checkpoint(&[(GROUP, self.files.synced())]);
        let _ = self.wal.release_oldest();
        Ok(())
    }
}

/// Prints the seed if the test panics.
struct SeedPrinter(u64);

impl Drop for SeedPrinter {
    #[expect(clippy::print_stdout, reason = "the seed is needed to reproduce a failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("with seed {}", self.0);
        }
    }
}

/// Performs several runs on one disk, each ended by a crash. Returns the number of direct writes.
fn run_with_crashes(seed: u64) -> usize {
    let _seed = SeedPrinter(seed);
    let mut rng = SmallRng::seed_from_u64(seed);
    let (mut disk, mut direct_write_count, mut committed) = (SimDisk::new(seed), 0, RaftIndex(0));
    let mut expected_logs = BTreeMap::new();
    for _ in 0..6 {
        disk.crash_after(rng.random_range(5..400));
        if let Ok(mut replica_run) =
            ReplicaRun::recover(disk.clone(), rng.random(), &mut expected_logs, committed)
        {
            while replica_run.step().is_ok() {}
            assert!(replica_run.disk.has_crashed(), "only a crash ends a run");
            (expected_logs, direct_write_count, committed) = (
                replica_run.log_after_write,
                direct_write_count + replica_run.direct_write_count,
                replica_run.committed,
            );
        }
        let crash_policy =
            [CrashPolicy::SyncedOnly, CrashPolicy::Random, CrashPolicy::All][rng.random_range(0..3)];
        disk = disk.crash(crash_policy);
    }
    direct_write_count
}

#[test]
fn durable_entries_survive_a_crash_at_any_write() {
    let direct_write_count: usize = (0..SEED_COUNT).map(run_with_crashes).sum();
    assert!(direct_write_count > 100, "{direct_write_count} batches were written directly");
}

#[test]
#[expect(clippy::print_stdout, reason = "reports which seed found each bug")]
fn crash_runs_detect_planted_bugs() {
    // To keep the suite fast, the search for each bug starts at a seed that has detected it before.
    for (bug, first) in [
        (Bug::PlacedUnchecked, 26),
        (Bug::PlacedNotSynced, 3),
        (Bug::PlacedTwice, 483),
        (Bug::PlacedCutOff, 1),
        (Bug::PlacedLeftBehind, 1),
    ] {
        let fails = |seed: &u64| {
            plant(Some(bug));
            let outcome = std::panic::catch_unwind(|| run_with_crashes(*seed));
            plant(None);
            outcome.is_err()
        };
        let found = (first..first + 20 * SEED_COUNT).find(fails);
        assert!(found.is_some(), "{bug:?} is not found");
        println!("{bug:?} is found by seed {found:?}");
    }
}
