//! Runs the scheduler and the spacing of WAL writes on a model of a disk, which has no noise (core/docs/io-scheduling.md).

mod disk;
mod node;

use self::disk::{BUSY_HOST, CPU_QUOTA, IOPS_LIMIT, Limit, NVME, PROFILES, Profile, VIRTUAL_DISK, VOLUME};
use self::node::{Outcome, Producers, Settings, Work, run};

const ON: Settings = Settings { schedules: true, spaces: true };
const UNSPACED: Settings = Settings { spaces: false, ..ON };
const OFF: Settings = Settings { schedules: false, spaces: false };

const LIGHT: Producers = Producers::Fixed { records: 2, every_us: 200 };
const SPARSE: Producers = Producers::Fixed { records: 50, every_us: 5_000 };
const INTERMITTENT: Producers = Producers::Alternating(&[LIGHT, Producers::Waiting(0)], 2_500_000);
const CHANGING: Producers = Producers::Alternating(&[LIGHT, Producers::Waiting(64)], 1_050_000);
const READERS: &[Work] = &[Work::Backlog; 2];

/// Returns a load that takes a fifth of what the machine can write, and as much again for write-behind.
fn heavy(profile: Profile) -> Producers {
    let bytes_per_us = if matches!(profile.limit, Limit::None) { profile.bytes_per_us } else { 125 };
    Producers::Fixed { records: bytes_per_us / 5, every_us: 1_000 }
}

fn loads(profile: Profile) -> Vec<(&'static str, Producers, &'static [Work])> {
    vec![
        ("light", LIGHT, &[]),
        ("light, backlog", LIGHT, READERS),
        ("light, compaction", LIGHT, &[Work::Compaction]),
        ("sparse, backlog", SPARSE, READERS),
        ("sparse, compaction", SPARSE, &[Work::Compaction]),
        ("heavy", heavy(profile), &[]),
        ("heavy, both", heavy(profile), &[Work::Backlog, Work::Backlog, Work::Compaction]),
        ("intermittent, small appends", INTERMITTENT, &[Work::SmallAppends]),
        ("waiting", Producers::Waiting(4), &[]),
        ("waiting, backlog", Producers::Waiting(4), READERS),
        ("changing", CHANGING, &[]),
        ("changing, backlog", CHANGING, READERS),
        ("saturating", Producers::Waiting(2_048), &[]),
    ]
}

#[test]
fn background_work_adds_little_latency_and_gets_a_quarter_of_the_disk() {
    for profile in [NVME, VIRTUAL_DISK, VOLUME] {
        let alone = run(profile, LIGHT, &[], ON);
        for work in [READERS, &[Work::Compaction]] {
            let beside = run(profile, LIGHT, work, ON);
            assert!(beside.p99_us <= alone.p99_us + 1_000, "{profile:?}, {work:?}: {beside:?}, {alone:?}");
            assert!(beside.background >= profile.bytes_per_us * 250, "{profile:?}, {work:?}: {beside:?}");
        }
    }
}

#[test]
fn under_a_heavy_load_the_latency_is_lower_and_the_background_work_outruns_the_producers() {
    for profile in [NVME, VIRTUAL_DISK, VOLUME, CPU_QUOTA] {
        let [on, off] = [ON, OFF].map(|settings| run(profile, heavy(profile), READERS, settings));
        assert!(on.p99_us < off.p99_us && on.background > on.produced, "{profile:?}: {on:?}, {off:?}");
    }
}

#[test]
fn saturating_producers_keep_their_rate() {
    for profile in [VIRTUAL_DISK, IOPS_LIMIT] {
        let [on, off] =
            [ON, OFF].map(|settings| run(profile, Producers::Waiting(2_048), &[], settings).produced);
        assert!(on >= off * 98 / 100, "{profile:?}: {on}, {off}");
    }
}

#[test]
fn the_small_appends_of_one_load_do_not_delay_the_next() {
    for profile in [VIRTUAL_DISK, VOLUME] {
        let outcome = run(profile, INTERMITTENT, &[Work::SmallAppends], ON);
        assert!(outcome.p99_us < 4_000, "{profile:?}: {outcome:?}");
    }
}

#[test]
fn spacing_ends_the_stalls_of_a_fixed_rate_and_does_not_slow_waiting_producers() {
    for profile in [IOPS_LIMIT, CPU_QUOTA] {
        let [on, off] = [ON, UNSPACED].map(|settings| run(profile, LIGHT, &[], settings).p99_us);
        assert!(on * 5 < off, "{profile:?}: {on}, {off}");
        for (producers, percent_min) in [(Producers::Waiting(4), 95), (CHANGING, 75)] {
            let [on, off] = [ON, UNSPACED].map(|settings| run(profile, producers, &[], settings).produced);
            assert!(on * 100 >= off * percent_min, "{profile:?}, {producers:?}: {on}, {off}");
        }
    }
}

#[test]
fn rare_stalls_start_no_spacing() {
    let [on, off] = [ON, UNSPACED].map(|settings| run(BUSY_HOST, LIGHT, &[], settings));
    assert_eq!((on.p50_us, on.p99_us), (off.p50_us, off.p99_us));
}

/// Prints the [`Outcome`] of each load, with both mechanisms on and then off.
#[test]
#[expect(clippy::print_stdout, reason = "prints a table")]
#[ignore = "on demand: prints a table"]
fn on_demand_table_of_all_loads() {
    for profile in PROFILES {
        for (name, producers, work) in loads(profile) {
            let row = [ON, OFF].map(|settings| {
                let Outcome { p50_us, p99_us, produced, background } =
                    run(profile, producers, work, settings);
                format!("{p50_us}\t{p99_us}\t{produced}\t{background}")
            });
            println!("{}\t{name}\t{}", profile.name, row.join("\t"));
        }
    }
}
