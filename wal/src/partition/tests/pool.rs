//! Tests of the segment pool: which files are reused, and that their stale batches are never mistaken for
//! records.
//!
//! All batches have the same length, so each stale header is exactly where a new one is expected.

use super::*;
use crate::direct_write::{BatchLocation, DirectBatch};
use crate::disk::OsDisk;
use crate::disk::sim::{CrashPolicy, SimFaults};
use crate::frame::BLOCK;
use crate::planted::{Bug, plant};

const POOL_LIMITS: PoolLimits = PoolLimits { bytes_max: 1 << 20, file_bytes_min: 8 << 10, keep_ms: 1_000 };
const VALUE_BYTES: usize = 1_500;
/// The leader epoch of the deleted batches. The new batches have a higher epoch.
const STALE_TERM: u64 = 1;

fn batches(term: u64, count: usize) -> Vec<LogEntry> {
    let mut generator = EntryGenerator { term, ..EntryGenerator::new() };
    (0..count).map(|_| generator.batch(1, VALUE_BYTES)).collect()
}

impl Rig {
    fn run_pool_job(&self, reserve_bytes: u64, now_ms: u64, deletion: Option<FileJob>) {
        let done = FileJob::pool(&self.store, POOL_LIMITS, reserve_bytes, now_ms, deletion).run(&*self.disk);
        assert!(matches!(done, FileDone::Unlinked(Ok(()))), "{done:?}");
    }

    /// Deletes the partition, moving its `.log` files into the pool, and creates a new partition with the
    /// same name.
    fn recreate(&mut self) {
        self.sync();
        let new = PartitionLog::new(&self.store, identity(), LogStart::default(), LIMITS);
        let moved = std::mem::replace(&mut self.log, new).delete().run(&*self.disk);
        let FileDone::Moved(Ok(Some(path))) = moved else { panic!("{moved:?}") };
        self.run_pool_job(0, 0, Some(FileJob::remove_directory(path)));
        self.log.set_uses_pool(true);
    }

    fn first_log_path(&self) -> PathBuf {
        log_path(&self.dir(), KafkaOffset(0))
    }
}

fn with_pooled_file(disk: &SimDisk) -> Rig {
    let mut rig = Rig::new(disk.clone());
    rig.append(&batches(STALE_TERM, 30));
    rig.recreate();
    rig
}

/// Whether a tool that follows the length fields, as `kafka-dump-log` does, reaches a deleted batch.
fn exposes_stale_batch(mut file: &[u8]) -> bool {
    let read_u32 =
        |file: &[u8], at: usize| Some(u32::from_be_bytes(*file.get(at..)?.first_chunk()?) as usize);
    while let Some(len @ 1..) = read_u32(file, 8) {
        if read_u32(file, 12) == Some(STALE_TERM as usize) {
            return true;
        }
        file = file.get(12 + len..).unwrap_or_default();
    }
    false
}

/// Crashes at every write to a reused segment. Returns whether a deleted batch was ever visible.
fn any_crash_exposes_stale_batch() -> bool {
    let entries = batches(2, 36);
    let mut is_exposed = false;
    for step in 1.. {
        let disk = SimDisk::new(step);
        let mut rig = with_pooled_file(&disk);
        disk.crash_after(step);
        let mut checkpoint = None;
        let is_done = entries.chunks(3).enumerate().all(|(round, chunk)| {
            let mut is_done = rig.try_append(chunk).is_ok();
            if is_done && round % 4 == 1 {
                let job = rig.log.sync().unwrap();
                is_done = rig.run(job).is_ok();
                checkpoint = is_done.then_some(rig.log.synced()).or(checkpoint);
            }
            is_done
        });
        for crash_policy in
            [CrashPolicy::All, CrashPolicy::SyncedOnly].into_iter().chain([CrashPolicy::Random; 6])
        {
            let crashed_disk = disk.crash(crash_policy);
            let mut check_exposure = |disk: &SimDisk| {
                is_exposed |= exposes_stale_batch(&disk.contents(&rig.first_log_path()).unwrap_or_default());
            };
            check_exposure(&crashed_disk);
            let mut reopened = Rig::with_store(Arc::new(crashed_disk.clone()), store());
            reopened.log = reopened.try_reopen(checkpoint, LogStart::default()).unwrap().log;
            reopened.append(&entries[reopened.log.written().index.0 as usize..][..1]);
            check_exposure(&crashed_disk.crash(CrashPolicy::Random));
            reopened.append(&entries[reopened.log.written().index.0 as usize..]);
            assert_eq!(reopened.read_all(0), batch_bytes(&entries), "step {step}, {crash_policy:?}");
        }
        if is_done {
            break;
        }
    }
    is_exposed
}

#[test]
fn no_crash_exposes_a_deleted_batch() {
    assert!(!any_crash_exposes_stale_batch());
}

#[cfg(debug_assertions)]
#[test]
fn crash_test_detects_a_missing_or_unsynced_end_mark() {
    for bug in [Bug::StaleBytesExposed, Bug::EndMarkNotSynced] {
        plant(Some(bug));
        assert!(any_crash_exposes_stale_batch(), "{bug:?}");
    }
}

#[test]
fn stale_bytes_are_truncated_on_roll_or_release() {
    for is_closed in [true, false] {
        let disk = SimDisk::new(1);
        let mut rig = with_pooled_file(&disk);
        let entries = batches(2, 4);
        rig.append(&entries[..3]);
        assert!(rig.log.has_stale_bytes() && rig.store.cache.pooled_bytes() == 0);
        let mut dump = Vec::new();
        dump_log(&disk, &rig.first_log_path(), crate::records::Detail::Records, &mut dump).unwrap();
        assert_eq!(String::from_utf8_lossy(&dump).matches(" leader epoch ").count(), 3);
        rig.sync();
        if is_closed {
            rig.policy.segment_bytes = rig.log.bytes();
            rig.append(&entries[3..]);
        } else {
            let job = rig.log.release_preallocated().unwrap();
            rig.run(job).unwrap();
        }
        let file = disk.crash(CrashPolicy::SyncedOnly).contents(&rig.first_log_path());
        assert_eq!(file, Some(batch_bytes(&entries[..3])));
    }
}

#[test]
fn startup_keeps_only_directly_written_blocks_beyond_the_checkpoint() {
    let disk = SimDisk::new(1);
    let mut rig = with_pooled_file(&disk);
    rig.append(&batches(2, 3));
    let point = rig.sync();
    let location = BatchLocation { segment_base: KafkaOffset(0), position: 20_000, len: 15_000 };
    let aligned_range = location.aligned_range().start as usize..location.aligned_range().end as usize;
    let mut expected = disk.contents(&rig.first_log_path()).unwrap();
    expected.truncate(location.end() as usize);
    expected[point.position as usize..aligned_range.start].fill(0);
    expected[aligned_range.end..].fill(0);
    let direct = PendingDirectBatches::new(vec![DirectBatch { index: RaftIndex(9), place: location }], 0);
    PartitionLog::open(&disk, &store(), identity(), Some(point), direct, LogStart::default(), LIMITS)
        .unwrap();
    assert_eq!(disk.crash(CrashPolicy::SyncedOnly).contents(&rig.first_log_path()), Some(expected));
}

#[test]
fn segment_deleted_by_retention_is_reused() {
    let mut rig = Rig::with_segment_bytes(20_000);
    let entries = batches(1, 40);
    rig.append(&entries[..20]);
    let job = rig.drop_below(KafkaOffset(15), 0, 0).unwrap();
    rig.run(job).unwrap();
    let deletion = rig.log.tick(0);
    rig.run_pool_job(0, 0, deletion);
    assert!(rig.store.cache.pooled_bytes() > 0);
    rig.log.set_uses_pool(true);
    entries[20..].chunks(2).for_each(|chunk| rig.append(chunk));
    assert_eq!(rig.store.cache.pooled_bytes(), 0);
    assert_eq!(rig.read_all(15), batch_bytes(&entries[15..]));
}

#[test]
fn pool_is_emptied_by_age_low_space_and_startup() {
    let has_pooled_file =
        |disk: &SimDisk| disk.files().iter().any(|path| path.to_string_lossy().contains("pool"));
    for cause in ["nothing", "age", "space", "start"] {
        let disk = SimDisk::new(1);
        let rig = with_pooled_file(&disk);
        disk.set_faults(SimFaults { capacity: Some(10 << 20), ..SimFaults::default() });
        match cause {
            "age" => rig.run_pool_job(0, POOL_LIMITS.keep_ms, None),
            "space" => rig.run_pool_job((10 << 20) - (200 << 10), 0, None),
            "start" => {
                assert_eq!(sweep(&disk, &rig.store.data_dir, &BTreeSet::new()).unwrap().removed.len(), 1)
            }
            _ => rig.run_pool_job(0, POOL_LIMITS.keep_ms - 1, None),
        }
        assert_eq!(has_pooled_file(&disk), cause == "nothing", "{cause}");
    }
}

#[test]
fn short_files_and_files_beyond_the_limit_are_deleted() {
    for count in [2, 800] {
        let mut rig = Rig::with_segment_bytes(1 << 30);
        rig.append(&batches(STALE_TERM, count));
        rig.recreate();
        assert_eq!(rig.store.cache.pooled_bytes(), 0, "{count} batches");
    }
}

#[cfg(debug_assertions)]
#[test]
fn a_slow_reader_keeps_its_bytes() {
    for bug in [None, Some(Bug::PooledWhileRead)] {
        plant(bug);
        let (mut rig, old) = (Rig::new(SimDisk::new(1)), batches(STALE_TERM, 30));
        rig.append(&old);
        let read = rig.try_read(0, 10_000, true).unwrap().unwrap().data;
        rig.recreate();
        rig.append(&batches(2, 3));
        assert_eq!(batch_bytes(&old).starts_with(&read), bug.is_none());
    }
}

#[test]
fn a_real_file_is_reused_only_if_nothing_else_uses_it() {
    for user in ["nothing", "mapping", "handle", "hard link", "socket"] {
        // Create the directory next to the test binary, so that it is on a real disk.
        let root = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let mut rig =
            Rig::with_store(Arc::new(OsDisk), FileStore { data_dir: root.path().join("data"), ..store() });
        let old = batches(STALE_TERM, 30);
        rig.append(&old);
        let read = rig.try_read(0, 2 * BLOCK, true).unwrap().unwrap().data;
        let (sender, mut receiver) = std::os::unix::net::UnixStream::pair().unwrap();
        if user == "socket" {
            let (file, mut position) = crate::disk::backing_file_of(&read).unwrap();
            rustix::fs::sendfile(&sender, &file, Some(&mut position), BLOCK).unwrap();
        }
        if user == "hard link" {
            std::fs::hard_link(rig.first_log_path(), root.path().join("backup")).unwrap();
        }
        let _handle = (user == "handle").then(|| std::fs::File::open(rig.first_log_path()).unwrap());
        let _mapping = (user == "mapping").then_some(read);
        rig.recreate();
        let new = batches(2, 3);
        rig.append(&new);
        assert_eq!(rig.log.has_stale_bytes(), user == "nothing", "{user}");
        assert_eq!(rig.read_all(0), batch_bytes(&new));
        drop(sender);
        let mut sent = Vec::new();
        std::io::Read::read_to_end(&mut receiver, &mut sent).unwrap();
        assert!(batch_bytes(&old).starts_with(&sent));
    }
}
