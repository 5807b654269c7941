//! Tests of the write cache with process kills, power failures and crashes during its replay.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::disk::sim::{CrashPolicy, SimFaults};
use crate::disk::{Disk, SimDisk};
use crate::entry::{GroupState, HardState, LogSink};
use crate::frame::BLOCK;
use crate::recovery::{EntryReader, Recovered};
use crate::shard_wal::rig::small_config;
use crate::shard_wal::{ShardWal, WalConfig, perform_write_blocking};
use crate::test_batch::batch;
use crate::types::KafkaOffset;

const GROUP: RaftGroupId = RaftGroupId(1);
const PEER: PeerId = PeerId(5);

fn config() -> WalConfig {
    WalConfig { cache_bytes: 4 * BLOCK, wal_max_bytes: 1 << 30, boot_id: [1; 36], ..small_config() }
}

fn entry(index: u64, term: u64, bytes: usize) -> LogEntry {
    let (offset, filler) = (i64::try_from(index).unwrap(), (index * 7 + term).to_le_bytes()[0]);
    let data = batch(offset, 1, &vec![filler; bytes]);
    LogEntry {
        index: RaftIndex(index),
        term: Term(term),
        kind: EntryKind::Batch,
        base_offset: KafkaOffset(offset),
        data,
    }
}

/// A WAL with one cached replica, whose first entry of term 1 is durable.
struct Rig {
    disk: SimDisk,
    wal: ShardWal,
}

impl Rig {
    fn new(seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        let mut wal = ShardWal::open(&disk, config(), &mut Recovered::empty()).unwrap();
        wal.set_cached(GROUP, PEER, true);
        wal.set_cache_file(wal.cache_job(77).unwrap().run(&disk).unwrap());
        let mut rig = Self { disk, wal };
        rig.put_state(PEER, 1);
        rig.put_entry(1, 1, 10);
        rig.sync();
        rig
    }

    fn put_state(&mut self, peer: PeerId, term: u64) {
        let hard = HardState { term: Term(term), ..HardState::default() };
        self.wal.put_state(GROUP, &GroupState { hard, peer, ..GroupState::default() });
    }

    /// Adds an entry. Returns the index up to which the Raft log is cached in the entry's term.
    fn put_entry(&mut self, index: u64, term: u64, bytes: usize) -> u64 {
        self.wal.put_entry(GROUP, RaftIndex(0), &entry(index, term, bytes));
        self.fill_and_get_cached_index(term)
    }

    fn fill_and_get_cached_index(&mut self, term: u64) -> u64 {
        self.wal.fill_cache(&mut Vec::new());
        self.wal.last_cached_index(GROUP, Term(term)).unwrap_or_default().0
    }

    fn sync(&mut self) {
        self.wal.write_pending(&self.disk).unwrap();
    }

    /// Returns the current contents of the cache file.
    fn cache_file_bytes(&self) -> Vec<u8> {
        self.disk.contents(&cache_path(&config().directory)).unwrap()
    }
}

/// Returns the Raft log that startup recovers.
fn recover_log(disk: &SimDisk) -> Vec<LogEntry> {
    let (config, recovered) = (config(), recover_with_cache(disk, &config()).unwrap());
    assert!(recovered.damage.is_empty(), "{:?}", recovered.damage);
    assert!(!disk.exists(&cache_path(&config.directory)).unwrap());
    let mut reader = EntryReader::new(disk, &config);
    recovered.groups[&GROUP].entries.iter().map(|location| reader.read(GROUP, location).unwrap()).collect()
}

#[test]
fn kill_keeps_cached_batches_and_power_cut_keeps_a_prefix() {
    for seed in 0..40 {
        let (mut rig, mut rng) = (Rig::new(seed), SmallRng::seed_from_u64(seed));
        let (mut appended, mut cached) = (vec![entry(1, 1, 10)], 1);
        for index in 2..rng.random_range(3..120) {
            // Some batches are too large for the ring, and the ring sometimes fills up between two WAL
            // writes.
            let bytes = if rng.random_bool(0.05) { 7_000 } else { rng.random_range(0..2_000) };
            appended.push(entry(index, 1, bytes));
            cached = rig.put_entry(index, 1, bytes);
            if rng.random_bool(0.15)
                && let Some(wal_write) = rig.wal.start_write()
            {
                perform_write_blocking(&rig.disk, &wal_write).unwrap();
                rig.wal.on_write_done(wal_write.turn);
            }
        }
        let log_after_kill = recover_log(&rig.disk.crash(CrashPolicy::All));
        assert!(
            appended.starts_with(&log_after_kill) && log_after_kill.len() as u64 >= cached,
            "seed {seed}"
        );
        assert!(appended.starts_with(&recover_log(&rig.disk.crash(CrashPolicy::Random))), "seed {seed}");
    }
}

#[test]
fn a_full_ring_delays_batches_until_a_wal_write_frees_space() {
    let mut rig = Rig::new(1);
    assert_eq!([2, 3].map(|index| rig.put_entry(index, 1, 5_000)), [2, 3]);
    let wal_write = rig.wal.start_write().unwrap();
    assert_eq!([(4, 5_000), (5, 10)].map(|(index, bytes)| rig.put_entry(index, 1, bytes)), [3, 3]);
    assert!(!rig.wal.can_delay_write());
    rig.wal.on_write_done(wal_write.turn);
    assert_eq!(rig.fill_and_get_cached_index(1), 5);
}

#[test]
fn a_batch_waits_for_the_frames_of_its_group_that_are_not_cached() {
    /// Adds a frame that is not cached. Returns the index and term of the next entry.
    type Barrier = fn(&mut Rig) -> (u64, u64);
    let barriers: [Barrier; 3] = [
        |rig| (rig.put_state(PEER, 1), (2, 1)).1,
        |rig| (rig.put_entry(2, 1, 7_000), (3, 1)).1,
        // A new leader replaces the first entry.
        |rig| (rig.put_entry(1, 2, 10), (2, 2)).1,
    ];
    for barrier in barriers {
        let mut rig = Rig::new(2);
        let (index, term) = barrier(&mut rig);
        let wal_write = rig.wal.start_write().unwrap();
        assert_eq!(rig.put_entry(index, term, 10), 0);
        rig.wal.on_write_done(wal_write.turn);
        assert_eq!(rig.fill_and_get_cached_index(term), index);
        assert!(rig.wal.can_delay_write());
        assert_eq!([wal_write.is_cached, rig.wal.start_write().unwrap().is_cached], [false, true]);
    }
}

#[test]
fn a_crash_at_any_write_of_the_replay_loses_nothing() {
    let mut rig = Rig::new(3);
    assert_eq!((2..=6).map(|index| rig.put_entry(index, 1, 2_000)).last(), Some(6));
    for step in 1.. {
        let disk = rig.disk.crash(CrashPolicy::All);
        disk.crash_after(step);
        let is_complete = recover_with_cache(&disk, &config()).is_ok();
        assert_eq!(recover_log(&disk.crash(CrashPolicy::Random)).len(), 6, "step {step}");
        if is_complete {
            return assert!(step > 5);
        }
    }
}

/// A power failure may leave any older content in the file.
#[test]
fn batches_of_an_older_term_or_another_replica_are_not_replayed() {
    for (peer, term) in [(PEER, 2), (PeerId(6), 1)] {
        let mut rig = Rig::new(4);
        assert_eq!(rig.put_entry(2, 1, 10), 2);
        let stale = rig.cache_file_bytes();
        rig.wal.put_removed(GROUP);
        rig.put_state(peer, term);
        rig.put_entry(1, 1, 10);
        rig.sync();
        rig.disk.put_file(&cache_path(&config().directory), stale);
        assert_eq!(recover_log(&rig.disk).len(), 1, "{peer:?} in term {term}");
    }
}

#[test]
fn kill_keeps_the_cached_batches_of_a_replica_that_has_a_new_peer_id() {
    let mut rig = Rig::new(4);
    rig.put_state(PeerId(6), 2);
    rig.wal.set_cached(GROUP, PeerId(6), true);
    rig.put_entry(2, 2, 10);
    rig.sync();
    assert_eq!(rig.put_entry(3, 2, 10), 3);
    assert_eq!(recover_log(&rig.disk.crash(CrashPolicy::All)).len(), 3);
}

#[test]
fn corrupt_batch_is_ignored_and_corrupt_header_is_reported() {
    let mut rig = Rig::new(5);
    rig.put_entry(2, 1, 10);
    let header_and_record =
        (0..56).chain(BLOCK as u64..BLOCK as u64 + file::record_len(&entry(2, 1, 10)) - 7);
    for position in header_and_record {
        let disk = rig.disk.crash(CrashPolicy::All);
        disk.flip_bit(&cache_path(&config().directory), position, 2);
        let recovered = recover_with_cache(&disk, &config()).unwrap();
        assert_eq!((recovered.groups[&GROUP].entries.len(), recovered.has_lost_cache), (1, position < 56));
    }
}

#[test]
fn a_cache_of_another_boot_is_reported_and_a_newer_format_is_rejected() {
    let rig = Rig::new(6);
    let is_lost = |boot_id| {
        let config = WalConfig { boot_id, ..config() };
        recover_with_cache(&rig.disk.crash(CrashPolicy::All), &config).unwrap().has_lost_cache
    };
    assert_eq!([[1; 36], [2; 36]].map(is_lost), [false, true]);
    let mut newer = rig.cache_file_bytes();
    newer[12] += 1;
    let crc = crc32c::crc32c(&newer[12..56]);
    newer[8..12].copy_from_slice(&crc.to_le_bytes());
    rig.disk.put_file(&cache_path(&config().directory), newer);
    let error = recover_with_cache(&rig.disk, &config()).unwrap_err().to_string();
    assert!(error.contains("write-cache") && error.contains("use a newer release"), "{error}");
}

#[test]
fn cache_creation_on_a_full_disk_leaves_no_file() {
    let disk = SimDisk::new(7);
    let mut wal = ShardWal::open(&disk, config(), &mut Recovered::empty()).unwrap();
    assert!(wal.cache_job(1).is_none(), "no group needs it");
    wal.set_cached(GROUP, PEER, true);
    disk.set_faults(SimFaults { capacity: Some(disk.used_bytes() + 100), ..SimFaults::default() });
    assert!(wal.cache_job(1).unwrap().run(&disk).is_err());
    assert!(!disk.exists(&cache_path(&config().directory)).unwrap());
}
