use std::path::Path;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::disk::sim::CrashPolicy;
use crate::disk::{Disk, SimDisk};
use crate::frame::{BLOCK, SegmentHeader, SegmentHeaderError, WalIdentity};
use crate::recovery::recover;
use crate::shard_wal::rig::{IDENTITY, Model, Rig, recovered_model, small_config};
use crate::shard_wal::{WalConfig, WalError, perform_write_blocking, shard_directory, slot_path};
use crate::types::{RaftGroupId, ShardId, WalWriteNumber};

const SHARDS: u16 = 3;

fn configs() -> Vec<WalConfig> {
    let config = |shard| WalConfig {
        directory: shard_directory(Path::new("/data"), shard),
        identity: WalIdentity { shard, ..IDENTITY },
        wal_max_bytes: 64 << 20,
        ..small_config()
    };
    (0..SHARDS).map(ShardId).map(config).collect()
}

/// The WALs of a node whose writes are shared whenever that is allowed.
struct Node {
    disk: SimDisk,
    rigs: Vec<Rig>,
    deferred: Vec<DeferredWrites>,
    own_writes: Vec<WalWriteNumber>,
    shared_count: usize,
    rng: SmallRng,
}

impl Node {
    fn new(seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        let rigs = configs()
            .into_iter()
            .map(|config| Rig::open(&disk, config, Model::new(), seed).unwrap())
            .collect();
        let deferred = (0..SHARDS).map(|_| DeferredWrites::default()).collect();
        let own_writes = vec![WalWriteNumber(0); SHARDS.into()];
        Self { disk, rigs, deferred, own_writes, shared_count: 0, rng: SmallRng::seed_from_u64(seed) }
    }

    fn create(&self, blocks: usize) -> std::io::Result<SharedWalWriter> {
        SharedWalWriter::create(&self.disk, &self.disk, &configs(), blocks * BLOCK, 0x1234_5678_9abc)
    }

    /// Appends a batch on each of these shards, and makes one write of each durable.
    fn round(&mut self, writer: &mut SharedWalWriter, shards: &[usize]) -> Result<(), WalError> {
        let (mut offered, mut own) = (Vec::new(), Vec::new());
        for &shard in shards {
            let rig = &mut self.rigs[shard];
            rig.append(RaftGroupId(shard as u64), self.rng.random_range(10..6_000));
            rig.prepare_segment()?;
            let write = rig.wal.start_write().expect("a write is pending");
            if self.deferred[shard].may_share(&write) { offered.push(write) } else { own.push(write) }
        }
        writer.release(|shard| self.own_writes[usize::from(shard.0)]);
        if writer.write(&offered)? == SharedOutcome::Full {
            own.append(&mut offered);
        }
        for write in offered {
            let shard = write.identity.shard;
            self.rigs[usize::from(shard.0)].wal.on_write_done(write.turn);
            self.deferred[usize::from(shard.0)].push(write, writer.is_overdue(shard));
            self.shared_count += 1;
        }
        for write in own {
            let (shard, number) = (usize::from(write.identity.shard.0), write.turn);
            perform_write_blocking(&self.disk, &self.deferred[shard].prepend_to(write))?;
            self.rigs[shard].wal.on_write_done(number);
            self.own_writes[shard] = number;
        }
        Ok(())
    }

    /// Runs rounds in which the last shard soon falls silent, so that it keeps the ring from advancing.
    fn run(&mut self, blocks: usize) -> Result<(), WalError> {
        let mut writer = self.create(blocks).map_err(WalError::io("creation", Path::new("")))?;
        (0..40).try_for_each(|round| self.round(&mut writer, &[0, 1, 2][..if round < 30 { 3 } else { 2 }]))
    }

    /// Returns a node that has stopped without warning after three shared writes of every shard.
    fn after_power_cut() -> (Self, SimDisk) {
        let mut node = Self::new(1);
        let mut writer = node.create(32).unwrap();
        (0..3).for_each(|_| node.round(&mut writer, &[0, 1, 2]).unwrap());
        assert_eq!(node.shared_count, 9);
        let disk = node.disk.crash(CrashPolicy::SyncedOnly);
        (node, disk)
    }

    fn assert_recovers(&self, disk: &SimDisk, case: &str) {
        for (rig, config) in self.rigs.iter().zip(configs()) {
            let recovered = recover(disk, &config).unwrap();
            assert!(recovered.damage.is_empty(), "{case}: {:?}", recovered.damage);
            assert!(recovered.last_turn >= rig.wal.durable_write(), "{case}: a durable write is lost");
            assert!(
                recovered_model(disk, &config, &recovered) == rig.model_at(recovered.last_turn),
                "{case}"
            );
        }
    }
}

fn path() -> std::path::PathBuf {
    shared_wal_path(&configs()[0].directory)
}

#[test]
fn a_crash_at_any_step_loses_no_durable_write() {
    for blocks in [7, 24] {
        let mut whole_run = Node::new(blocks as u64);
        let first_step = whole_run.disk.steps();
        whole_run.run(blocks).unwrap();
        assert!(
            whole_run.shared_count > if blocks == 7 { 5 } else { 60 },
            "{} were shared",
            whole_run.shared_count
        );
        for step in 0..whole_run.disk.steps() - first_step {
            let mut node = Node::new(blocks as u64);
            node.disk.crash_after(step);
            let _ = node.run(blocks);
            let policy =
                [CrashPolicy::Random, CrashPolicy::SyncedOnly, CrashPolicy::Random, CrashPolicy::All]
                    [step as usize % 4];
            node.assert_recovers(&node.disk.crash(policy), &format!("{blocks} blocks, step {step}"));
        }
    }
}

#[test]
fn a_crash_at_any_step_of_the_recovery_loses_no_durable_write() {
    for step in 0.. {
        let (node, disk) = Node::after_power_cut();
        disk.crash_after(step);
        let is_recovered = configs().iter().all(|config| recover(&disk, config).is_ok());
        let is_complete = is_recovered && !disk.has_crashed() && remove_shared_wal(&disk, &configs()).is_ok();
        let disk = disk.crash(CrashPolicy::Random);
        node.assert_recovers(&disk, &format!("step {step}"));
        if is_complete {
            return assert!(!disk.exists(&path()).unwrap() && step > 9);
        }
    }
}

#[test]
fn a_file_that_is_missing_truncated_emptied_or_another_is_reported_until_it_is_put_back() {
    let other = Node::new(2);
    SharedWalWriter::create(&other.disk, &other.disk, &configs(), 32 * BLOCK, 99).unwrap();
    let (node, disk) = Node::after_power_cut();
    let intact = disk.contents(&path()).unwrap();
    let only_header = [&intact[..BLOCK], &vec![0; intact.len() - BLOCK]].concat();
    for wrong in [
        None,
        Some(Vec::new()),
        Some(only_header),
        Some(intact[..8 * BLOCK].to_vec()),
        other.disk.contents(&path()),
    ] {
        match wrong {
            Some(contents) => disk.put_file(&path(), contents),
            None => disk.remove_file(&path()).unwrap(),
        }
        for config in configs() {
            let recovered = recover(&disk, &config).unwrap();
            assert!(recovered.incomplete().is_some_and(|evidence| evidence.contains("wal/shared")));
        }
    }
    disk.put_file(&path(), intact);
    node.assert_recovers(&disk, "put back");
}

#[test]
fn an_older_copy_of_a_segment_is_reported_and_left_unchanged() {
    let mut node = Node::new(1);
    let mut writer = node.create(16).unwrap();
    node.round(&mut writer, &[0]).unwrap();
    let (config, older) = (&configs()[0], node.disk.crash(CrashPolicy::SyncedOnly));
    // The ring wraps, but the segment does not end.
    let mut node = Node::new(1);
    let mut writer = node.create(8).unwrap();
    (0..9).for_each(|_| node.round(&mut writer, &[0]).unwrap());
    let (disk, segment) = (node.disk.crash(CrashPolicy::SyncedOnly), slot_path(&config.directory, 0));
    let intact = disk.contents(&segment).unwrap();
    disk.put_file(&segment, older.contents(&segment).unwrap());
    assert!(recover(&disk, config).unwrap().incomplete().is_some());
    assert!(disk.contents(&segment) == older.contents(&segment));
    disk.put_file(&segment, intact);
    node.assert_recovers(&disk, "put back");
}

/// A flip in the newest shared write looks like a torn write, as in the newest write of any WAL.
#[test]
fn a_flipped_bit_in_an_earlier_write_is_never_a_silent_loss() {
    for position in (2 * BLOCK..5 * BLOCK).step_by(211) {
        let mut node = Node::new(1);
        let mut writer = node.create(32).unwrap();
        [&[0, 1, 2][..], &[0, 1, 2], &[0]].iter().for_each(|shards| node.round(&mut writer, shards).unwrap());
        let disk = node.disk.crash(CrashPolicy::SyncedOnly);
        disk.flip_bit(&path(), position as u64, 3);
        for (rig, config) in node.rigs.iter().zip(configs()) {
            let recovered = recover(&disk, &config).unwrap();
            let is_whole =
                recovered_model(&disk, &config, &recovered) == rig.model_at(rig.wal.durable_write());
            assert!(
                is_whole || !recovered.damage.is_empty(),
                "byte {position}, shard {}",
                config.identity.shard
            );
        }
    }
}

#[test]
fn a_reader_of_segments_alone_rejects_every_shard() {
    let (_, disk) = Node::after_power_cut();
    for config in configs() {
        let guard = disk.contents(&slot_path(&config.directory, GUARD_SLOT)).unwrap();
        assert!(matches!(SegmentHeader::read(&guard, &config.identity), Err(SegmentHeaderError::Version(_))));
    }
}

#[test]
fn a_newer_level_is_rejected() {
    let (_, disk) = Node::after_power_cut();
    let mut contents = disk.contents(&path()).unwrap();
    contents[12] += 1;
    let crc = crc32c::crc32c(&contents[12..size_of::<format::FileHeader>()]);
    contents[8..12].copy_from_slice(&crc.to_le_bytes());
    disk.put_file(&path(), contents);
    assert!(recover(&disk, &configs()[0]).unwrap_err().to_string().contains("level 2 of the shared WAL"));
}
