//! Crashes at every step that changes the disk. The partition log, opened at the last durable checkpoint,
//! must end exactly there and accept further appends.

use super::*;
use crate::disk::sim::CrashPolicy;

/// The state that the shard's WAL would hold when the machine stops.
#[derive(Clone, Copy, Default)]
struct DurableState {
    checkpoint: Option<FlushPoint>,
    start: LogStart,
}

/// Runs a workload on a partition until the disk fails. Returns the state that was durable at that point.
fn run_workload(rig: &mut Rig, entries: &[LogEntry]) -> DurableState {
    let mut durable = DurableState::default();
    let mut rest = entries;
    let mut round = 0;
    while !rest.is_empty() {
        round += 1;
        let count = rest.len().min(6);
        if rig.try_append(&rest[..count]).is_err() {
            return durable;
        }
        rest = &rest[count..];
        if round % 2 == 0
            && let Some(job) = rig.log.sync()
        {
            if rig.run(job).is_err() {
                return durable;
            }
            durable.checkpoint = Some(rig.log.synced());
        }
        if round % 5 == 0 {
            let log_start = KafkaOffset(rig.log.written().next_offset.0 * 2 / 3);
            if let Some(point) = rig.log.log_start_after_drop(log_start) {
                durable.start = point;
                let job = rig.drop_below(log_start, round, 1).unwrap();
                if rig.run(job).is_err() {
                    return durable;
                }
            }
        }
        if let Some(job) = rig.log.tick(round)
            && rig.run(job).is_err()
        {
            return durable;
        }
    }
    durable
}

fn check_after_crash(entries: &[LogEntry], disk: SimDisk, durable: DurableState, context: &str) {
    let disk = Arc::new(disk);
    let mut rig = Rig::with_store(disk, store());
    rig.policy.segment_bytes = 1200;
    // Open twice, because a crash during opening must also be harmless.
    for _ in 0..2 {
        let opened = rig.try_reopen(durable.checkpoint, durable.start);
        rig.log = opened.unwrap_or_else(|error| panic!("{context}: {error}")).log;
    }
    let effective_checkpoint = durable.checkpoint.filter(|point| point.index > durable.start.index);
    let last = effective_checkpoint.map_or(durable.start.index, |point| point.index);
    assert_eq!(rig.log.written().index, last, "{context}");
    let first = rig.log.start().index.0;
    assert!(first <= durable.start.index.0, "{context}: entries above the log start are gone");
    assert_eq!(rig.read_entries_from(first + 1), entries[first as usize..last.0 as usize], "{context}");
    // Appending continues as if there had been no crash.
    rig.append(&entries[last.0 as usize..]);
    assert_eq!(rig.read_entries_from(first + 1), entries[first as usize..], "{context}");
    let point = rig.sync();
    let start = rig.log.start();
    rig.reopen(point, start);
    assert_eq!(rig.read_entries_from(first + 1), entries[first as usize..], "{context}");
}

#[test]
fn the_log_up_to_the_checkpoint_survives_a_crash_at_every_step() {
    crash_at_every_step(&EntryGenerator::new().mixed_entries(90), RaftIndex(30));
}

/// The workload has no term change, so only the roll can trigger the sync of the new directory entries.
#[test]
fn a_roll_survives_a_crash_at_every_step() {
    let mut generator = EntryGenerator::new();
    let entries: Vec<_> = (0..50).map(|_| generator.batch(2, 60)).collect();
    crash_at_every_step(&entries, RaftIndex(5));
}

/// Crashes the workload at each step. The workload must drop the entries at or below `dropped`.
fn crash_at_every_step(entries: &[LogEntry], dropped: RaftIndex) {
    let steps = {
        let disk = Arc::new(SimDisk::new(0));
        let mut rig = Rig::with_store(disk.clone(), store());
        rig.policy.segment_bytes = 1200;
        let before = disk.steps();
        run_workload(&mut rig, entries);
        assert!(rig.log.start().index > dropped, "the run drops segments");
        disk.steps() - before
    };
    for step in 1..=steps {
        let crash_policies = [CrashPolicy::SyncedOnly, CrashPolicy::All, CrashPolicy::Random];
        let disk = Arc::new(SimDisk::new(step));
        let mut rig = Rig::with_store(disk.clone(), store());
        crate::disk::sync_parent(&*disk, &rig.store.data_dir).unwrap();
        rig.policy.segment_bytes = 1200;
        disk.crash_after(step);
        let durable = run_workload(&mut rig, entries);
        for crash_policy in crash_policies {
            let context = format!("step {step} of {steps}, {crash_policy:?}");
            check_after_crash(entries, disk.crash(crash_policy), durable, &context);
        }
    }
}

#[test]
fn opening_may_be_interrupted_anywhere() {
    let entries = EntryGenerator::new().mixed_entries(80);
    let disk = Arc::new(SimDisk::new(3));
    let mut rig = Rig::with_store(disk.clone(), store());
    crate::disk::sync_parent(&*disk, &rig.store.data_dir).unwrap();
    rig.policy.segment_bytes = 1200;
    rig.append(&entries[..30]);
    let checkpoint = Some(rig.sync());
    rig.append(&entries[30..]);
    let durable = DurableState { checkpoint, start: LogStart::default() };
    for step in 1.. {
        let crashed_disk = disk.crash(CrashPolicy::All);
        crashed_disk.crash_after(step);
        let opened = PartitionLog::open(
            &crashed_disk,
            &store(),
            identity(),
            checkpoint,
            PendingDirectBatches::default(),
            durable.start,
            LIMITS,
        );
        let finished = opened.is_ok() && !crashed_disk.has_crashed();
        for crash_policy in [CrashPolicy::SyncedOnly, CrashPolicy::Random, CrashPolicy::All] {
            let context = format!("opening, step {step}, {crash_policy:?}");
            check_after_crash(&entries, crashed_disk.crash(crash_policy), durable, &context);
        }
        if finished {
            assert!(step > 10, "opening truncated some files");
            break;
        }
    }
}

#[test]
fn unsynced_data_is_removed_on_open() {
    let mut rig = Rig::with_segment_bytes(900);
    let entries = EntryGenerator::new().mixed_entries(50);
    rig.append(&entries);
    let opened = rig.try_reopen(None, LogStart::default()).unwrap();
    assert_eq!(opened.log.written().index, RaftIndex(0));
    rig.log = opened.log;
    rig.append(&entries);
    assert_eq!(rig.read_entries_from(1), entries);
}
