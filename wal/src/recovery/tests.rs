//! Tests of crashes at every write boundary, of torn tails versus corruption, and of malicious bytes.

use std::path::Path;

use proptest::prelude::*;

use super::*;
use crate::disk::sim::{CrashPolicy, SimFaults};
use crate::disk::{OpenMode, SimDisk};
use crate::entry::LogSink;
use crate::frame::FIRST_WRITE_POSITION;
use crate::shard_wal::rig::{IDENTITY, Model, Rig, recovered_model, small_config};
use crate::shard_wal::{ShardWal, slot_path};

const A: RaftGroupId = RaftGroupId(1);
const B: RaftGroupId = RaftGroupId(2);

/// Recovers, and asserts that the result is the WAL's content after write `acked` or after the following
/// write.
fn recover_and_check_atomicity(disk: &SimDisk, rig: &Rig, acked: WalWriteNumber) -> Model {
    let recovered = recover(disk, &small_config()).unwrap();
    assert!(recovered.damage.is_empty(), "{:?}", recovered.damage);
    let model = recovered_model(disk, &small_config(), &recovered);
    let acceptable = [acked, WalWriteNumber(acked.0 + 1)].map(|wal_write| rig.model_at(wal_write));
    assert!(
        acceptable.contains(&model),
        "WAL write {acked} was acknowledged, write {} was found\n{}",
        recovered.last_turn,
        differences(&acceptable[0], &model)
    );
    model
}

fn differences(expected: &Model, found: &Model) -> String {
    let summarize = |model: &Model| {
        model
            .iter()
            .map(|(group, group_model)| {
                let entries: Vec<_> =
                    group_model.entries.values().map(|entry| (entry.index.0, entry.term.0)).collect();
                format!("{group}: {:?} {:?} {entries:?}\n", group_model.state, group_model.flushed)
            })
            .collect::<String>()
    };
    format!("expected\n{}found\n{}", summarize(expected), summarize(found))
}

fn count_workload_steps(seed: u64, rounds: usize) -> u64 {
    let mut rig = Rig::fresh(seed);
    let before = rig.disk.steps();
    rig.run_workload(rounds).unwrap();
    assert!(rig.released_segment_count > 3, "segments are recycled: {}", rig.released_segment_count);
    rig.disk.steps() - before
}

/// Rules 1, 3 and 4: after a crash at any write, sync or rename, every acknowledged WAL write is recovered,
/// writes are recovered atomically, and no data of a recycled segment reappears. The same holds after a
/// second crash during the following startup.
#[test]
fn a_crash_at_any_write_loses_nothing_acknowledged() {
    const ROUNDS: usize = 50;
    for seed in [1, 2] {
        let steps = count_workload_steps(seed, ROUNDS);
        assert!(steps > 150, "the script has only {steps} write steps");
        for step in 1..=steps {
            let mut rig = Rig::fresh(seed);
            rig.disk.crash_after(step);
            assert!(rig.run_workload(ROUNDS).is_err(), "step {step} of {steps} crashed");
            let acked = rig.wal.durable_write();
            let crash_policy =
                [CrashPolicy::SyncedOnly, CrashPolicy::Random, CrashPolicy::All][(step % 3) as usize];
            let disk = rig.disk.crash(crash_policy);
            let model = recover_and_check_atomicity(&disk, &rig, acked);
            crash_during_next_startup(&disk, &rig, acked, step);
            let mut rig = Rig::open(&disk, small_config(), model, seed + step).unwrap();
            rig.run_workload(5).unwrap();
            let acked = rig.wal.durable_write();
            recover_and_check_atomicity(&disk.crash(CrashPolicy::SyncedOnly), &rig, acked);
        }
    }
}

fn crash_during_next_startup(disk: &SimDisk, rig: &Rig, acked: WalWriteNumber, step: u64) {
    let disk = disk.crash(CrashPolicy::All);
    disk.crash_after(1 + step % 9);
    let _ = Rig::open(&disk, small_config(), Model::new(), step);
    recover_and_check_atomicity(&disk.crash(CrashPolicy::Random), rig, acked);
}

/// Recovery syncs what it reads. A killed process leaves its last WAL write in the drive's cache. Once a
/// restarted node has served that data, a power failure must not lose it.
#[test]
fn recovered_data_survives_a_power_failure() {
    let mut rig = Rig::fresh(9);
    rig.append(A, 100);
    let wal_write = rig.wal.start_write().unwrap();
    let file = rig.disk.open(&wal_write.path, OpenMode::ReadWrite).unwrap();
    file.write_all_at(&wal_write.encode(), wal_write.position).unwrap();
    let killed = rig.disk.crash(CrashPolicy::SyncedOnly);
    assert!(
        recover(&killed, &small_config()).unwrap().groups.is_empty(),
        "the WAL write was not synced, so a power failure loses it"
    );
    // Keep using the same disk, because only the process died.
    let seen = recover(&rig.disk, &small_config()).unwrap();
    assert_eq!(seen.groups[&A].entries.len(), 1);
    let after = recover(&rig.disk.crash(CrashPolicy::SyncedOnly), &small_config()).unwrap();
    assert_eq!(after.groups, seen.groups);
}

/// Kills a process at each write step of its startup or of preparing a segment. The next process continues
/// with the remaining files, including their unsynced directory entries.
#[test]
fn writes_after_a_killed_process_survive_a_power_cut() {
    let start = |disk: &SimDisk| Rig::open(disk, small_config(), Model::new(), 1);
    let next_preparation_job = |disk: &SimDisk| start(disk).map(|mut rig| rig.wal.next_job(0).unwrap());
    let mut step = 0;
    loop {
        step += 1;
        let disk = SimDisk::new(step);
        // The first segment holds the WAL, and the second is being prepared.
        let job = next_preparation_job(&disk).unwrap();
        disk.crash_after(step);
        let killed = job.run(&disk).is_err() || start(&disk).is_err();
        disk.restart_process();
        let mut rig = start(&disk).unwrap();
        rig.append(A, 100);
        let wal_write = rig.wal.start_write().unwrap();
        crate::shard_wal::perform_write_blocking(&rig.disk, &wal_write).unwrap();
        let after = recover(&rig.disk.crash(CrashPolicy::SyncedOnly), &small_config()).unwrap();
        assert_eq!(after.groups.get(&A).map(|group| group.entries.len()), Some(1), "killed at step {step}");
        if !killed {
            break;
        }
    }
    assert!(step > 10, "preparing a segment and starting up took only {step} steps");
}

/// Performs three WAL writes in one segment, and returns their positions.
fn perform_three_writes(rig: &mut Rig) -> Vec<u64> {
    let mut positions = Vec::new();
    for group in [A, B, A] {
        rig.append(group, 700);
        let wal_write = rig.wal.start_write().unwrap();
        positions.push(wal_write.position);
        crate::shard_wal::perform_write_blocking(&rig.disk, &wal_write).unwrap();
        rig.wal.on_write_done(wal_write.turn);
    }
    positions
}

fn slot(number: u32) -> PathBuf {
    slot_path(&small_config().directory, number)
}

#[test]
fn invalid_last_write_is_a_torn_tail() {
    for byte in [0, 8, 60, 110, 180, 800] {
        let mut rig = Rig::fresh(10);
        let positions = perform_three_writes(&mut rig);
        rig.disk.flip_bit(&slot(0), positions[2] + byte, 3);
        let recovered = recover(&rig.disk, &small_config()).unwrap();
        assert!(recovered.damage.is_empty(), "byte {byte}: {:?}", recovered.damage);
        assert_eq!(recovered.groups[&A].entries.len(), 1, "the whole WAL write is discarded");
        assert_eq!(recovered.groups[&B].entries.len(), 1);
    }
}

/// Rule 3: the close frame of an idle shard proves that the preceding WAL write was durable.
#[test]
fn invalid_write_below_a_durable_mark_is_corruption() {
    for byte in [0, 8, 60, 110, 180, 800] {
        let mut rig = Rig::fresh(11);
        let positions = perform_three_writes(&mut rig);
        assert!(!rig.wal.idle_tick(0));
        assert!(rig.wal.idle_tick(100));
        rig.drain().unwrap();
        assert!(!rig.wal.idle_tick(300), "one close frame is enough");
        rig.disk.flip_bit(&slot(0), positions[2] + byte, 3);
        let recovered = recover(&rig.disk, &small_config()).unwrap();
        assert!(recovered.damage.reason(A).is_some(), "byte {byte}");
    }
}

#[test]
fn corrupt_batch_in_the_middle_affects_only_its_group() {
    let mut rig = Rig::fresh(12);
    let positions = perform_three_writes(&mut rig);
    rig.disk.flip_bit(&slot(0), positions[1] + 300, 0);
    let recovered = recover(&rig.disk, &small_config()).unwrap();
    assert!(recovered.damage.reason(B).is_some() && recovered.damage.reason(A).is_none());
    assert_eq!(recovered.groups[&A].entries.len(), 2, "the other group's entries are intact");
}

#[test]
fn corrupt_wal_write_header_in_the_middle_affects_all_groups() {
    let mut rig = Rig::fresh(13);
    let positions = perform_three_writes(&mut rig);
    rig.disk.flip_bit(&slot(0), positions[1] + 20, 0);
    let recovered = recover(&rig.disk, &small_config()).unwrap();
    assert!(recovered.damage.all.is_some());
    assert!(recovered.damage.reason(A).is_some() && recovered.damage.reason(RaftGroupId(77)).is_some());
    assert_eq!(recovered.groups[&A].entries.len(), 2, "later WAL writes are still read");
}

/// Every later startup reports the corruption, until the group is removed or reset.
#[test]
fn corruption_is_reported_until_the_group_is_removed() {
    let mut rig = Rig::fresh(14);
    let positions = perform_three_writes(&mut rig);
    rig.disk.flip_bit(&slot(0), positions[1] + 20, 0);
    let mut rig = Rig::open(&rig.disk, small_config(), Model::new(), 1).unwrap();
    assert!(recover(&rig.disk, &small_config()).unwrap().damage.reason(A).is_some());
    rig.remove(A);
    rig.append(A, 10);
    rig.drain().unwrap();
    let recovered = recover(&rig.disk, &small_config()).unwrap();
    assert!(recovered.damage.reason(A).is_none() && recovered.damage.reason(B).is_some());
    assert_eq!(recovered.groups[&A].entries.len(), 1);
}

/// After recovery, a torn tail lies in the middle of the WAL. The next recovery must not mistake it for
/// corruption, nor its remains for valid writes.
#[test]
fn torn_tail_stays_discarded_after_further_writes() {
    let mut rig = Rig::fresh(15);
    let positions = perform_three_writes(&mut rig);
    rig.disk.flip_bit(&slot(0), positions[2] + 800, 3);
    let mut rig = Rig::open(&rig.disk, small_config(), Model::new(), 1).unwrap();
    rig.append(RaftGroupId(9), 50);
    rig.drain().unwrap();
    // The torn write becomes valid again, as it would if the bit had only been misread.
    rig.disk.flip_bit(&slot(0), positions[2] + 800, 3);
    let recovered = recover(&rig.disk, &small_config()).unwrap();
    assert!(recovered.damage.is_empty(), "{:?}", recovered.damage);
    assert_eq!(recovered.groups[&A].entries.len(), 1, "data that a recovery discarded never reappears");
    assert_eq!(recovered.groups[&RaftGroupId(9)].entries.len(), 1);
}

/// Writes a WAL of several segments without recycling, and returns their slots in order.
fn write_several_segments(rig: &mut Rig) -> Vec<u32> {
    for _ in 0..12 {
        rig.append(A, 9000);
        rig.drain().unwrap();
    }
    let recovered = recover(&rig.disk, &small_config()).unwrap();
    assert!(
        recovered.damage.is_empty() && recovered.live_segments.len() >= 3,
        "{:?}",
        recovered.live_segments
    );
    recovered.live_segments.iter().map(|live| live.slot).collect()
}

#[test]
fn corrupt_header_of_a_live_segment_affects_all_groups() {
    let mut rig = Rig::fresh(16);
    let slots = write_several_segments(&mut rig);
    for slot_number in slots {
        rig.disk.flip_bit(&slot(slot_number), 17, 1);
        let recovered = recover(&rig.disk, &small_config()).unwrap();
        assert!(recovered.damage.all.is_some(), "slot {slot_number}");
        rig.disk.flip_bit(&slot(slot_number), 17, 1);
    }
}

/// Corrupts the last WAL write of a full segment. Nothing follows it in that segment, but the successor's
/// first write has a durable mark.
#[test]
fn invalid_end_of_a_segment_with_a_successor_is_corruption() {
    for byte in [20, 60, 100] {
        let mut rig = Rig::fresh(25);
        write_several_segments(&mut rig);
        let entries = recover(&rig.disk, &small_config()).unwrap().groups[&A].entries.clone();
        let first = &entries[0];
        let last = entries.iter().rfind(|entry| entry.slot == first.slot).unwrap();
        let block = u64::from(last.position) / BLOCK as u64 * BLOCK as u64;
        // The WAL write of that entry, and the following write with the end frame.
        for position in [block, (u64::from(last.position) + 9200).next_multiple_of(BLOCK as u64)] {
            rig.disk.flip_bit(&slot(first.slot), position + byte, 1);
            let recovered = recover(&rig.disk, &small_config()).unwrap();
            assert!(recovered.damage.reason(A).is_some(), "position {position}, byte {byte}");
            let last_found = recovered.groups[&A].entries.last().map(|entry| entry.index);
            let reached_the_end = last_found == entries.last().map(|entry| entry.index);
            assert!(reached_the_end || position == block, "later segments are still read");
            rig.disk.flip_bit(&slot(first.slot), position + byte, 1);
        }
    }
}

/// Corrupts the first WAL write of a segment that was started after a recovery. The segment has later writes.
#[test]
fn invalid_opening_write_is_corruption_once_later_writes_exist() {
    for byte in [20, 60, 100] {
        let mut rig = Rig::fresh(26);
        rig.append(A, 10);
        rig.drain().unwrap();
        let mut rig = Rig::open(&rig.disk, small_config(), Model::new(), 1).unwrap();
        let opened = rig.wal.start_write();
        assert!(opened.is_none(), "`ShardWal::open` has already written the `Opened` frame");
        rig.append(B, 10);
        let wal_write = rig.wal.start_write().unwrap();
        crate::shard_wal::perform_write_blocking(&rig.disk, &wal_write).unwrap();
        rig.disk.flip_bit(&wal_write.path, FIRST_WRITE_POSITION + byte, 1);
        let recovered = recover(&rig.disk, &small_config()).unwrap();
        assert!(recovered.damage.all.is_some(), "byte {byte}");
    }
}

/// Startup continues with the remaining segments. Later startups must not mistake them for the complete WAL.
#[test]
fn lost_segment_or_segment_end_is_detected_by_every_later_startup() {
    let slots = write_several_segments(&mut Rig::fresh(18));
    let start = |disk: &SimDisk| Rig::open(disk, small_config(), Model::new(), 1).unwrap();
    for (number, is_header) in slots.iter().flat_map(|number| [(*number, true), (*number, false)]) {
        let mut rig = Rig::fresh(18);
        write_several_segments(&mut rig);
        let live = recover(&rig.disk, &small_config()).unwrap().live_segments;
        let end = live.iter().find(|live| live.slot == number).unwrap().end;
        if !is_header && Some(&number) == slots.last() {
            // Corruption at the end of the last segment is a torn tail.
            continue;
        }
        rig.disk.flip_bit(&slot(number), if is_header { 17 } else { end - BLOCK as u64 + 20 }, 1);
        for starts in 0..3 {
            let corrupt_groups = recover(&rig.disk, &small_config()).unwrap().damage;
            assert!(
                corrupt_groups.reason(B).is_some(),
                "slot {number}, header corrupted: {is_header}, after {starts} startups"
            );
            rig = start(&rig.disk);
        }
        rig.remove(B);
        rig.drain().unwrap();
        let corrupt_groups = recover(&start(&rig.disk).disk, &small_config()).unwrap().damage;
        assert!(
            corrupt_groups.reason(B).is_none() && corrupt_groups.reason(A).is_some(),
            "{corrupt_groups:?}"
        );
    }
}

#[test]
fn missing_segment_affects_all_groups() {
    let slots = write_several_segments(&mut Rig::fresh(17));
    for slot_number in slots.into_iter().rev().skip(1) {
        let mut rig = Rig::fresh(17);
        write_several_segments(&mut rig);
        rig.disk.remove_file(&slot(slot_number)).unwrap();
        assert!(recover(&rig.disk, &small_config()).unwrap().damage.all.is_some(), "slot {slot_number}");
    }
}

#[test]
fn corrupt_header_of_an_unused_slot_is_harmless() {
    let mut rig = Rig::fresh(18);
    rig.append(A, 10);
    rig.drain().unwrap();
    assert!(rig.disk.exists(&slot(1)).unwrap(), "a segment is prepared ahead");
    rig.disk.flip_bit(&slot(1), 17, 1);
    assert!(recover(&rig.disk, &small_config()).unwrap().damage.is_empty());
}

#[test]
fn unreadable_sector_affects_all_groups() {
    let mut rig = Rig::fresh(19);
    perform_three_writes(&mut rig);
    let mut corrupt_count = 0;
    for _ in 0..30 {
        rig.disk.set_faults(SimFaults { read_error: 0.1, ..SimFaults::default() });
        let result = recover(&rig.disk, &small_config());
        rig.disk.set_faults(SimFaults::default());
        let Ok(recovered) = result else { continue };
        let has_all_entries = recovered.groups.get(&A).is_some_and(|group| group.entries.len() == 2);
        assert!(
            has_all_entries || recovered.damage.all.is_some(),
            "an entry is missing, but no corruption is reported"
        );
        corrupt_count += u32::from(recovered.damage.all.is_some());
    }
    assert!(corrupt_count > 0);
}

#[test]
fn another_owner_and_a_newer_format_are_rejected() {
    let rig = Rig::fresh(20);
    let mut other = small_config();
    other.identity.node = crate::types::NodeId(2);
    assert!(matches!(recover(&rig.disk, &other), Err(WalError::Foreign { .. })));
    let mut header = rig.disk.contents(&slot(0)).unwrap();
    header[12] = 9;
    let crc = crc32c::crc32c(&header[12..64]);
    header[8..12].copy_from_slice(&crc.to_le_bytes());
    let disk = SimDisk::new(1);
    disk.put_file(&slot(0), header);
    assert!(matches!(recover(&disk, &small_config()), Err(WalError::NewerFormat { version: 9, .. })));
}

/// Entries are read from the WAL on demand and verified again.
#[test]
fn an_entry_that_changed_since_recovery_is_not_served() {
    let mut rig = Rig::fresh(21);
    rig.append(A, 500);
    rig.drain().unwrap();
    let recovered = recover(&rig.disk, &small_config()).unwrap();
    let location = recovered.groups[&A].entries[0];
    let config = small_config();
    let mut reader = EntryReader::new(&rig.disk, &config);
    assert_eq!(reader.read(A, &location).unwrap().index, RaftIndex(1));
    assert!(reader.read(B, &location).is_err());
    rig.disk.flip_bit(&slot(0), u64::from(location.position) + 400, 0);
    assert!(reader.read(A, &location).is_err());
}

/// When a follower installs a snapshot, its existing entries are replaced, not merged with the snapshot.
#[test]
fn a_log_start_that_contradicts_the_log_replaces_it() {
    use crate::entry::LogStart;
    for (term, index, remaining_count) in [(1, 2, 3), (2, 2, 0), (1, 9, 0)] {
        let mut rig = Rig::fresh(22);
        for _ in 0..5 {
            rig.append(A, 10);
        }
        let log_start = LogStart { index: RaftIndex(index), term: Term(term), ..LogStart::default() };
        rig.put_state(A, 2, log_start);
        rig.drain().unwrap();
        let recovered = recover(&rig.disk, &small_config()).unwrap();
        assert_eq!(recovered.groups[&A].entries.len(), remaining_count, "log start {index} of term {term}");
        assert!(recovered.damage.is_empty());
    }
}

#[test]
fn gap_in_a_groups_entries_is_corruption() {
    let mut rig = Rig::fresh(23);
    rig.append(A, 10);
    rig.put_entry(A, RaftIndex(3), 1, 10);
    rig.drain().unwrap();
    let recovered = recover(&rig.disk, &small_config()).unwrap();
    assert!(recovered.damage.reason(A).unwrap().contains("index 3 follows index 1"));
    assert_eq!(recovered.groups[&A].entries.len(), 1, "only the entries before the gap are kept");
}

fn sample_image() -> Vec<u8> {
    let mut rig = Rig::fresh(24);
    perform_three_writes(&mut rig);
    rig.put_state(B, 3, crate::entry::LogStart::default());
    rig.wal.put_checkpoint(&[(A, FlushPoint { index: RaftIndex(1), ..FlushPoint::default() })]);
    let _ = rig.wal.filling_turn();
    rig.drain().unwrap();
    rig.disk.contents(&slot(0)).unwrap()
}

#[test]
fn one_segment_can_be_recovered_from_its_bytes() {
    let recovered = recover_image(&sample_image(), IDENTITY).unwrap();
    assert!(recovered.damage.is_empty());
    assert_eq!(recovered.groups[&A].entries.len(), 1);
    assert_eq!(recovered.groups[&B].state.as_ref().unwrap().hard.term, Term(3));
}

/// No flipped bit causes a panic. Recovery finds everything, reports corruption, or loses only the tail.
#[test]
fn flipped_bit_is_never_accepted_as_data() {
    let image = sample_image();
    let intact = recover_image(&image, IDENTITY).unwrap();
    let end = FIRST_WRITE_POSITION as usize + 5 * BLOCK;
    for position in (0..end).step_by(7) {
        let mut bad = image.clone();
        bad[position] ^= 1 << (position % 8);
        let Ok(recovered) = recover_image(&bad, IDENTITY) else { continue };
        let is_in_last_write = position >= FIRST_WRITE_POSITION as usize + 4 * BLOCK;
        assert!(
            recovered.groups == intact.groups || !recovered.damage.is_empty() || is_in_last_write,
            "byte {position}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn hostile_images_never_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..64),
        position in 0usize..30_000,
        cut in 0usize..40_000,
    ) {
        let mut image = sample_image();
        let end = image.len().min(position + bytes.len());
        if position < end {
            image[position..end].copy_from_slice(&bytes[..end - position]);
        }
        image.truncate(cut);
        let _ = recover_image(&image, IDENTITY);
        let _ = recover_image(&bytes, IDENTITY);
    }
}

#[test]
fn an_empty_or_missing_directory_is_an_empty_wal() {
    let disk = SimDisk::new(1);
    let recovered = recover(&disk, &small_config()).unwrap();
    assert!(recovered.groups.is_empty() && recovered.damage.is_empty());
    disk.create_dir_all(Path::new("/data/wal/0")).unwrap();
    let mut recovered = recover(&disk, &small_config()).unwrap();
    let wal = ShardWal::open(&disk, small_config(), &mut recovered).unwrap();
    assert_eq!(wal.durable_write(), WalWriteNumber(1), "only the write with the `Opened` frame is durable");
}
