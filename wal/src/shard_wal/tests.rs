//! Tests of the WAL's planning: writes, segments, free space and recycling. Crashes are tested with recovery.

use std::collections::BTreeMap;

use super::rig::{Model, Rig, small_config};
use super::*;
use crate::disk::sim::{CrashPolicy, SimFaults};
use crate::disk::{Disk, SimDisk};
use crate::entry::LogStart;
use crate::recovery::recover;

const A: RaftGroupId = RaftGroupId(1);
const B: RaftGroupId = RaftGroupId(2);

#[test]
fn next_write_starts_only_after_the_previous_one_is_durable() {
    let mut rig = Rig::fresh(1);
    let durable = rig.wal.durable_write();
    assert!(rig.wal.start_write().is_none(), "no frame is pending");
    rig.append(A, 10);
    let first = rig.wal.start_write().unwrap();
    assert_eq!(first.turn, WalWriteNumber(durable.0 + 1));
    rig.append(A, 10);
    assert_eq!(
        rig.wal.filling_turn(),
        WalWriteNumber(first.turn.0 + 1),
        "the next write fills in the meantime"
    );
    assert!(rig.wal.start_write().is_none());
    assert_eq!((rig.wal.durable_write(), rig.wal.in_flight()), (durable, Some(first.turn)));
    rig.wal.on_write_done(first.turn);
    let second = rig.wal.start_write().unwrap();
    assert_eq!(second.position, first.position + first.padded_len as u64, "no block is written twice");
    assert_eq!(second.durable, first.turn, "the write carries the durable mark");
}

#[test]
fn writes_are_whole_blocks_and_stay_within_a_segment() {
    let mut rig = Rig::fresh(2);
    let mut position = BTreeMap::new();
    for size in 0..40 {
        rig.append(A, size * 137);
        rig.prepare_segment().unwrap();
        while let Some(wal_write) = rig.wal.start_write() {
            assert_eq!((wal_write.position % 4096, wal_write.padded_len % 4096), (0, 0));
            let expected =
                position.insert(wal_write.sequence, wal_write.position + wal_write.padded_len as u64);
            assert_eq!(
                wal_write.position,
                expected.unwrap_or(if wal_write.sequence == WalSeq(1) { 8192 } else { 4096 })
            );
            assert!(wal_write.position + wal_write.padded_len as u64 <= rig.wal.segments.current().len);
            rig.wal.on_write_done(wal_write.turn);
            rig.prepare_segment().unwrap();
        }
    }
    assert!(position.len() > 3);
}

#[test]
fn frame_that_exceeds_the_write_size_goes_to_the_next_write() {
    let mut rig = Rig::fresh(3);
    let first = rig.wal.filling_turn();
    rig.append(A, 9000);
    assert_eq!(rig.wal.filling_turn(), first);
    rig.append(A, 9000);
    assert_eq!(rig.wal.filling_turn(), WalWriteNumber(first.0 + 1));
    assert!(rig.wal.pending_bytes() > 18_000);
    rig.drain().unwrap();
    assert_eq!((rig.wal.durable_write(), rig.wal.pending_bytes()), (WalWriteNumber(first.0 + 1), 0));
}

/// Recovery must not find the removal without the state that replaces the Raft log.
#[test]
fn removal_and_replacement_state_always_share_one_write() {
    // The second state alone exceeds the size limit of a WAL write.
    let lengths = [300, small_config().turn_bytes_max + 1];
    let cases = (0..12_000).step_by(37).flat_map(|filled| lengths.map(|length| (filled, length)));
    for (filled, length) in cases {
        let mut rig = Rig::fresh(5);
        rig.append(A, filled);
        let state = GroupState { snapshot_data: vec![7; length].into(), ..GroupState::default() };
        rig.wal.put_replaced(A, &state);
        let wal_write = rig.wal.filling_turn();
        let mut written = rig.wal.start_write().unwrap();
        while written.turn < wal_write {
            rig.wal.on_write_done(written.turn);
            while rig.prepare_segment().unwrap() {}
            written = rig.wal.start_write().unwrap();
        }
        let kinds: Vec<FrameKind> = written.frames.iter().map(|frame| frame.info.kind).collect();
        assert!(
            kinds.ends_with(&[FrameKind::Removed, FrameKind::State]),
            "first entry of {filled} bytes, state of {length} bytes: the write holds {kinds:?}"
        );
    }
}

#[test]
fn a_batch_of_the_largest_size_fits() {
    let config = WalConfig { wal_max_bytes: 4 << 20, ..small_config() };
    let mut rig = Rig::open(&SimDisk::new(4), config.clone(), Model::new(), 4).unwrap();
    // Space for the first large entry is requested in advance, as a leader does. The second is appended
    // without such a request, as on a follower.
    let largest = 3 * config.segment_bytes as usize;
    assert!(!rig.wal.request_space_for(largest) && !rig.wal.has_capacity(largest));
    while !rig.wal.request_space_for(largest) {
        assert!(rig.prepare_segment().unwrap(), "a segment is prepared for the entry");
    }
    assert!(rig.wal.has_capacity(largest));
    rig.append(A, largest);
    rig.append(A, 10);
    rig.append(A, largest);
    rig.append(A, 10);
    rig.drain().unwrap();
    let recovered = recover(&rig.disk, &config).unwrap();
    assert!(recovered.damage.is_empty());
    assert_eq!(recovered.groups[&A].entries.len(), 4);
    let default = WalConfig::new(std::path::Path::new("/data"), super::rig::IDENTITY);
    assert!(default.check().is_ok());
    const { assert!(PAYLOAD_MAX >= 100 << 20, "rule 24") };
}

/// Rule 5: a full disk is detected before proposing, proposed entries are not lost, and the WAL recovers
/// automatically when space returns.
#[test]
fn full_disk_rejects_appends_and_recovers_automatically() {
    let mut rig = Rig::fresh(5);
    rig.prepare_segment().unwrap();
    rig.disk.set_faults(SimFaults { capacity: Some(90_000), ..SimFaults::default() });
    while rig.wal.has_capacity(9100) {
        rig.append(A, 9000);
        rig.prepare_segment().unwrap();
        rig.perform_one_write().unwrap();
    }
    assert!(rig.wal.disk_is_full());
    assert!(rig.wal.next_job(rig.now_ms).is_none(), "no immediate retry");
    // The reserve still has space for a state, and the WAL write succeeds.
    rig.put_state(A, 2, LogStart::default());
    rig.perform_one_write().unwrap().unwrap();
    rig.disk.set_faults(SimFaults::default());
    assert!(!rig.wal.has_capacity(9100));
    rig.now_ms += 1000;
    assert!(rig.prepare_segment().unwrap());
    assert!(rig.wal.has_capacity(9100) && !rig.wal.disk_is_full());
    rig.drain().unwrap();
    assert!(recover(&rig.disk, &small_config()).unwrap().damage.is_empty());
}

/// On a copy-on-write file system, a WAL write may fail on a full disk although its segment was filled
/// beforehand.
#[test]
fn write_that_fails_on_a_full_disk_is_retried_when_there_is_space() {
    let mut rig = Rig::fresh(5);
    rig.prepare_segment().unwrap();
    rig.append(A, 9000);
    rig.perform_one_write().unwrap();
    let faults =
        SimFaults { capacity: Some(rig.disk.used_bytes()), copy_on_write: true, ..SimFaults::default() };
    rig.disk.set_faults(faults);
    rig.append(A, 9000);
    let wal_write = rig.wal.start_write().unwrap();
    for _ in 0..20 {
        let error = perform_write_blocking(&rig.disk, &wal_write).unwrap_err();
        assert!(error.is_transient() && error.is_full_disk(), "{error}");
        rig.wal.on_transient_write_error();
        assert!(!rig.wal.has_capacity(1) && rig.wal.disk_is_full(), "producers are rejected");
        let recovered = recover(&rig.disk.crash(CrashPolicy::All), &small_config()).unwrap();
        assert!(recovered.damage.is_empty(), "a partial write is a torn tail");
        let entries = recovered.groups[&A].entries.len();
        assert!(entries == 1 || entries == 2, "the partial write may hold all its frames");
    }
    rig.disk.set_faults(SimFaults::default());
    perform_write_blocking(&rig.disk, &wal_write).unwrap();
    rig.wal.on_write_done(wal_write.turn);
    assert!(rig.wal.has_capacity(1) && !rig.wal.disk_is_full());
    let recovered = recover(&rig.disk.crash(CrashPolicy::SyncedOnly), &small_config()).unwrap();
    assert_eq!(recovered.groups[&A].entries.len(), 2);
}

/// A released segment still counts as live on disk until a later header records that it is obsolete. The test
/// cuts the power at each write that reuses the segment's slot, both for a longer segment and for a retry
/// after a full disk.
#[test]
fn slot_is_overwritten_only_when_nothing_depends_on_it() {
    for seed in 0..60 {
        let mut rig = Rig::fresh(seed);
        rig.run_workload(30).unwrap();
        while rig.wal.segments.free_slots.is_empty() {
            rig.append(A, 9_000);
            rig.drain().unwrap();
            rig.recycle().unwrap();
        }
        if seed % 2 == 0 {
            let capacity = Some(rig.disk.used_bytes());
            rig.disk.set_faults(SimFaults { capacity, copy_on_write: true, ..SimFaults::default() });
            rig.prepare_segment().unwrap();
            rig.disk.set_faults(SimFaults::default());
            rig.now_ms += 1_000;
        } else {
            assert!(!rig.wal.request_space_for(3 * small_config().segment_bytes as usize));
        }
        rig.disk.crash_after(1 + seed / 2 % 5);
        while let Some(job) = rig.wal.next_job(rig.now_ms) {
            if job.run(&rig.disk).is_err() || rig.disk.has_crashed() {
                break;
            }
            rig.wal.job_done(Ok(()), rig.now_ms).unwrap();
        }
        let recovered = recover(&rig.disk.crash(CrashPolicy::Random), &small_config()).unwrap();
        assert!(recovered.damage.is_empty(), "seed {seed}: {:?}", recovered.damage);
    }
}

#[test]
fn failed_wal_sync_is_fatal_for_any_error() {
    let error = |what, number| WalError::Io {
        what,
        path: "/data/wal/0/0000.wal".into(),
        source: std::io::Error::from_raw_os_error(number),
    };
    for transient in [error(WRITE, libc::ENOSPC), error(WRITE, libc::EDQUOT), error(OPENING, libc::EMFILE)] {
        assert!(transient.is_transient(), "{transient}");
    }
    for fatal in [error("sync", libc::ENOSPC), error(WRITE, libc::EIO), error(OPENING, libc::EIO)] {
        assert!(!fatal.is_transient(), "{fatal}");
    }
}

/// The I/O scheduler slows down the preparation of a segment until the WAL reports a backlog.
#[test]
fn the_backlog_rises_until_a_late_segment_is_ready() {
    let mut rig = Rig::fresh(6);
    let job = rig.wal.next_job(rig.now_ms).unwrap();
    assert!(rig.wal.next_job(rig.now_ms).is_none(), "one piece at a time");
    assert_eq!(rig.wal.backlog_percent(), 0);
    while rig.wal.backlog_percent() < 100 {
        rig.append(A, 3_000);
        rig.perform_one_write().unwrap();
    }
    assert!(rig.wal.has_capacity(3_000), "the backlog is reported before a request must wait");
    rig.wal.job_done(job.run(&rig.disk), rig.now_ms).unwrap();
    assert!(rig.prepare_segment().unwrap(), "a segment takes several pieces");
    assert_eq!(rig.wal.backlog_percent(), 0);

    let mut rig = Rig::fresh(6);
    assert!(rig.wal.next_job(rig.now_ms).is_some());
    rig.wal.mark_urgent();
    assert_eq!(rig.wal.backlog_percent(), 100);
}

#[test]
fn any_other_error_of_a_preparation_is_fatal() {
    let mut rig = Rig::fresh(6);
    let job = rig.wal.next_job(0).unwrap();
    assert!(rig.wal.next_job(0).is_none(), "one job at a time");
    rig.disk.set_faults(SimFaults { sync_error: 1.0, ..SimFaults::default() });
    let result = job.run(&rig.disk);
    assert!(matches!(rig.wal.job_done(result, 0), Err(WalError::Io { .. })));
}

/// Rule 4: at the size limit, Produce requests wait until recycling frees space. The files never exceed the
/// limit.
#[test]
fn the_wal_is_bounded_and_recycled() {
    let mut rig = Rig::fresh(7);
    let mut waited = 0;
    for _ in 0..300 {
        if !rig.wal.has_capacity(9100) {
            waited += 1;
            assert!(rig.wal.should_recycle(), "a full WAL requests recycling");
            rig.recycle().unwrap();
            rig.prepare_segment().unwrap();
        }
        assert!(rig.wal.has_capacity(9100));
        rig.append(A, 9000);
        rig.drain().unwrap();
        let names = rig.disk.list_dir(&small_config().directory).unwrap();
        let bytes: u64 = names
            .iter()
            .map(|entry| rig.disk.file_len(&small_config().directory.join(&entry.name)).unwrap())
            .sum();
        assert!(bytes <= small_config().wal_max_bytes && rig.wal.usage().1 <= small_config().wal_max_bytes);
    }
    assert!(waited > 2);
    assert!(recover(&rig.disk, &small_config()).unwrap().damage.is_empty());
}

/// Oldest segments that are retained as evidence of corruption must neither block the other groups nor fill
/// the disk.
#[test]
fn size_limit_is_doubled_while_segments_are_retained() {
    let mut rig = Rig::fresh(7);
    let fill = |rig: &mut Rig| {
        while rig.wal.has_capacity(9100) {
            rig.append(A, 9000);
            rig.drain().unwrap();
        }
        rig.wal.usage().1
    };
    let size_limit = small_config().wal_max_bytes;
    assert!(fill(&mut rig) <= size_limit);
    rig.wal.set_release_suspended(true);
    rig.prepare_segment().unwrap();
    assert!((size_limit + 1..=2 * size_limit).contains(&fill(&mut rig)));
    rig.wal.set_release_suspended(false);
    while rig.wal.should_recycle() {
        rig.recycle().unwrap();
    }
    assert!(rig.wal.has_capacity(9100), "the released segments are reused");
}

/// Removing the corrupt replica takes a metadata entry, which must be written to this same WAL.
#[test]
fn exempt_frames_exceed_the_limit_while_segments_are_retained() {
    let mut rig = Rig::fresh(7);
    rig.wal.set_release_suspended(true);
    while rig.wal.usage().1 <= 3 * small_config().wal_max_bytes {
        assert!(rig.wal.usage().1 <= 2 * small_config().wal_max_bytes || !rig.wal.has_capacity(1));
        rig.append(A, 3000);
        rig.drain().unwrap();
        assert!(!rig.wal.has_pending(), "a frame is waiting for a release that cannot happen");
    }
    rig.wal.set_release_suspended(false);
    while rig.wal.should_recycle() {
        rig.recycle().unwrap();
    }
    assert!(rig.wal.has_capacity(9100), "the released segments are reused");
}

/// Each startup begins a short segment. When all these segments are released at once, their size must not
/// prevent the preparation of the next segment.
#[test]
fn many_restarts_do_not_exhaust_the_size_limit() {
    let disk = SimDisk::new(9);
    let mut base = BTreeMap::new();
    for seed in 0..6 {
        let mut rig = Rig::open(&disk, small_config(), base, seed).unwrap();
        rig.append(A, 100);
        rig.perform_one_write().unwrap().expect("there is room in the first segment");
        base = rig.model_at(WalWriteNumber(u64::MAX));
    }
    let mut rig = Rig::open(&disk, small_config(), base, 6).unwrap();
    while rig.wal.should_recycle() {
        rig.recycle().unwrap();
    }
    for _ in 0..60 {
        if !rig.wal.has_capacity(9100) {
            rig.recycle().unwrap();
            rig.prepare_segment().unwrap();
        }
        assert!(rig.wal.has_capacity(9100));
        rig.append(A, 9000);
        rig.drain().unwrap();
    }
    assert!(rig.wal.usage().1 <= small_config().wal_max_bytes);
}

/// Recycling writes states and a checkpoint. At the size limit, with no free space at all, it must not
/// deadlock.
#[test]
fn recycling_at_the_size_limit_never_deadlocks() {
    let config = WalConfig { segments_kept: 100, ..small_config() };
    let mut rig = Rig::open(&SimDisk::new(12), config, BTreeMap::new(), 12).unwrap();
    let mut recycled = 0;
    for round in 0..200 {
        // States are exempt from the space check, so they use up the reserve and all other space.
        rig.put_state(RaftGroupId(round % 20), 1, LogStart::default());
        for _ in 0..4 {
            if rig.wal.has_capacity(9100) {
                rig.append(A, 9000);
            }
        }
        while rig.perform_one_write().unwrap().is_some() || rig.prepare_segment().unwrap() {}
        recycled += rig.recycle().unwrap();
        assert!(!rig.wal.has_pending());
    }
    assert!(recycled > 5);
}

/// Creates a WAL that is filled with entries of group A. Its oldest segment also holds the state and one
/// uncommitted entry of group B.
fn with_an_old_segment() -> Rig {
    let mut rig = Rig::fresh(8);
    rig.put_state(B, 1, LogStart::default());
    rig.append(B, 10);
    rig.append(A, 10);
    for _ in 0..16 {
        rig.append(A, 9000);
        rig.drain().unwrap();
    }
    rig
}

fn progress(committed: u64, flushed: u64) -> impl Fn(RaftGroupId) -> GroupProgress {
    move |group| match group {
        A => GroupProgress { flushed: RaftIndex(flushed), committed: RaftIndex(committed) },
        _ => GroupProgress::default(),
    }
}

#[test]
fn pending_recycle_work_lists_the_work_to_release_a_segment() {
    let mut rig = with_an_old_segment();
    let work = rig.wal.pending_recycle_work(&progress(100, 0), 100);
    assert_eq!(work.rewrite_states, [B]);
    assert_eq!(work.rewrite_entries, [(B, 1..=1)]);
    assert!(matches!(work.flush[..], [(A, RaftIndex(index))] if (1..16).contains(&index)));
    let first = rig.wal.pending_recycle_work(&progress(100, 0), 1);
    assert_eq!(first, RecycleWork { rewrite_states: vec![B], ..RecycleWork::default() }, "bounded");
    let work = rig.wal.pending_recycle_work(&progress(100, 100), 100);
    assert!(work.flush.is_empty());
    rig.remove(B);
    assert!(rig.wal.pending_recycle_work(&progress(100, 100), 100).is_empty());
}

#[test]
fn nothing_is_released_that_is_still_needed() {
    let mut rig = with_an_old_segment();
    let point = |index| FlushPoint { index: RaftIndex(index), ..FlushPoint::default() };
    assert_eq!(rig.wal.release_oldest(), Err(ReleaseError::NoCheckpoint));
    rig.wal.put_checkpoint(&[(A, point(100))]);
    let wal_write = rig.wal.filling_turn();
    assert_eq!(rig.wal.release_oldest(), Err(ReleaseError::NotDurable(wal_write)));
    rig.drain().unwrap();
    assert_eq!(rig.wal.release_oldest(), Err(ReleaseError::State(B)));
    rig.put_state(B, 1, LogStart::default());
    let wal_write = rig.wal.filling_turn();
    assert_eq!(rig.wal.release_oldest(), Err(ReleaseError::NotDurable(wal_write)));
    rig.drain().unwrap();
    assert_eq!(rig.wal.release_oldest(), Err(ReleaseError::Entries(B)));
    let entry = LogEntry {
        index: RaftIndex(1),
        term: crate::types::Term(1),
        kind: EntryKind::Empty,
        base_offset: crate::types::KafkaOffset(0),
        data: Bytes::new(),
    };
    rig.wal.rewrite_entries(B, RaftIndex(0), &[entry]);
    rig.drain().unwrap();
    rig.wal.put_checkpoint(&[(A, point(0))]);
    rig.drain().unwrap();
    assert_eq!(rig.wal.release_oldest(), Err(ReleaseError::Entries(A)), "the newest checkpoint decides");
    rig.wal.put_checkpoint(&[(A, point(100))]);
    rig.drain().unwrap();
    let oldest = rig.wal.segments.oldest().sequence;
    assert_eq!(rig.wal.release_oldest(), Ok(oldest));
    assert!(rig.wal.segments.oldest().sequence > oldest);
}

#[test]
fn the_current_segment_is_never_released() {
    let mut rig = Rig::fresh(9);
    rig.wal.put_checkpoint(&[]);
    rig.drain().unwrap();
    assert_eq!(rig.wal.release_oldest(), Err(ReleaseError::Current));
    assert!(rig.wal.pending_recycle_work(&progress(0, 0), 10).is_empty());
}

#[test]
fn truncated_entries_do_not_keep_a_segment() {
    let mut rig = Rig::fresh(10);
    for _ in 0..16 {
        rig.append(A, 9000);
        rig.drain().unwrap();
    }
    rig.put_entry(A, RaftIndex(1), 2, 10);
    rig.drain().unwrap();
    assert!(rig.wal.pending_recycle_work(&progress(0, 0), 10).is_empty());
}

#[test]
fn shutdown_writes_one_close_frame() {
    let mut rig = Rig::fresh(11);
    assert!(!rig.wal.close(), "nothing was written since the start");
    rig.append(A, 10);
    assert!(rig.wal.close());
    rig.drain().unwrap();
    let durable = rig.wal.durable_write();
    assert!(!rig.wal.close() && !rig.wal.idle_tick(0) && !rig.wal.idle_tick(1000));
    rig.append(A, 10);
    rig.drain().unwrap();
    assert!(!rig.wal.idle_tick(1000) && !rig.wal.idle_tick(1099) && rig.wal.idle_tick(1100));
    rig.drain().unwrap();
    assert_eq!(rig.wal.durable_write(), WalWriteNumber(durable.0 + 2));
}

#[test]
fn a_configuration_that_cannot_work_is_rejected() {
    let good = small_config();
    for bad in [
        WalConfig { segment_bytes: 5000, ..good.clone() },
        WalConfig { first_segment_bytes: 1 << 20, ..good.clone() },
        WalConfig { first_segment_bytes: 4096, ..good.clone() },
        WalConfig { wal_max_bytes: 0, ..good.clone() },
        WalConfig { reserve_bytes: 60 << 10, ..good.clone() },
    ] {
        assert!(bad.check().is_err(), "{bad:?}");
        let mut recovered = crate::recovery::Recovered::empty();
        assert!(ShardWal::open(&SimDisk::new(0), bad, &mut recovered).is_err());
    }
}

#[test]
fn slots_are_named_by_number() {
    let directory = shard_directory(std::path::Path::new("/d"), crate::types::ShardId(3));
    assert_eq!(slot_path(&directory, 12), std::path::Path::new("/d/wal/3/0012.wal"));
    assert_eq!(slot_of_name("0012.wal"), Some(12));
    assert_eq!(slot_of_name("12345.wal"), Some(12_345));
    for other in ["12.wal", "0012.log", "00x2.wal", "+012.wal", "99999999999.wal", ".wal"] {
        assert_eq!(slot_of_name(other), None);
    }
}

/// A segment's end frame is not written before the next segment exists. Otherwise a crash on a full disk, or
/// during preparation, would leave an end frame without a successor, which recovery treats as corruption.
#[test]
fn a_segment_ends_only_when_the_next_one_is_prepared() {
    let mut rig = Rig::fresh(11);
    for _ in 0..12 {
        rig.append(A, 5_000);
    }
    assert!(rig.wal.open_write.sequence > WalSeq(1), "the first segment is full");
    while rig.perform_one_write().unwrap().is_some() {}
    let durable = rig.wal.durable_write();
    let expected_model = rig.model_at(durable);
    assert!(
        expected_model[&A].entries.len() > 5,
        "frames before the end frame do not wait for the next segment"
    );

    let recovered =
        recover(&rig.disk.crash(crate::disk::sim::CrashPolicy::SyncedOnly), &small_config()).unwrap();
    assert!(recovered.damage.is_empty(), "{:?}", recovered.damage);
    assert_eq!(recovered.groups[&A].entries.len(), expected_model[&A].entries.len());

    rig.drain().unwrap();
    let recovered = recover(&rig.disk, &small_config()).unwrap();
    assert!(recovered.damage.is_empty());
    assert_eq!(recovered.groups[&A].entries.len(), 12);
}

/// Writes that are exempt from the space check, such as small consumer group offset commits, can fill the
/// last segment within the size limit while the partition files cannot be synced. Only a checkpoint can then
/// free space, so the checkpoint must not itself wait for free space.
#[test]
fn a_checkpoint_is_written_even_when_the_wal_is_at_its_bound() {
    let mut rig = Rig::fresh(12);
    rig.append(A, 5_000);
    for _ in 0..1_000 {
        rig.append(A, 3_000);
        while rig.perform_one_write().unwrap().is_some() || rig.prepare_segment().unwrap() {}
        if rig.wal.has_pending() {
            break;
        }
    }
    assert!(rig.wal.has_pending() && rig.wal.should_recycle(), "the WAL is full and makes no progress");

    // The partition files are finally synced.
    let last = rig.last_index(A);
    rig.wal.put_checkpoint(&[(A, crate::entry::FlushPoint { index: last, ..Default::default() })]);
    rig.drain().unwrap();
    while rig.wal.release_oldest().is_ok() {}
    assert!(rig.wal.has_capacity(3_000) || rig.prepare_segment().unwrap(), "there is room again");
}

#[test]
fn a_quiet_wal_stays_small_and_a_busy_one_gets_full_segments() {
    let (short, full) = (64 << 10, 1 << 20);
    let config = WalConfig {
        first_segment_bytes: short,
        segment_bytes: full,
        wal_max_bytes: 8 * full,
        busy_bytes: 32 << 10,
        ..small_config()
    };
    let mut rig = Rig::open(&SimDisk::new(1), config.clone(), Model::new(), 1).unwrap();
    assert!(!rig.prepare_segment().unwrap(), "no segment is prepared for an idle shard");
    let write = |rig: &mut Rig, pause_ms| {
        assert!(rig.wal.has_capacity(3_000));
        rig.append(A, 3_000);
        rig.drain().unwrap();
        rig.recycle().unwrap();
        rig.now_ms += pause_ms;
        rig.prepare_segment().unwrap();
    };
    for _ in 0..200 {
        write(&mut rig, 1_000);
        assert!(rig.disk.used_bytes() <= 3 * short, "a quiet WAL uses {} bytes", rig.disk.used_bytes());
    }
    (0..300).for_each(|_| write(&mut rig, 0));
    assert_eq!(rig.wal.segments.current().len, full);
    assert!(recover(&rig.disk, &config).unwrap().damage.is_empty());
}
