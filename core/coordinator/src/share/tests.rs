//! Tests of `Window` and of the share coordinator that stores its state. The simulated partition log has
//! batches of 500 records.

use std::sync::Arc;

use chronik_net_codec::modern::Acknowledgement;
use chronik_wal_format::compress::Compression;
use chronik_wal_format::records::{BatchBuilder, Records};

use super::dead_letters::{DeadLetterJob, DeadLetterRange};
use super::window::{Acquisition, Holder, RENEW, Window};
use super::*;
use crate::group::modern::Settings;
use crate::tests::topic_table;
use crate::{Action, CallId};

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;

fn window() -> Window {
    Window::new(Settings::default().share, 0, &[])
}

/// Acquires up to `left` records below offset `end` for a member. Returns the acquired ranges as (first
/// offset, last offset, delivery count).
fn acquire(
    window: &mut Window,
    member: &str,
    end: i64,
    (left, is_exact): (i64, bool),
) -> Vec<(i64, i64, i16)> {
    let holder = &Holder { member: member.into(), session: 1 };
    let mut acquisition = Acquisition {
        holder,
        until_ms: 30_000,
        left,
        is_exact,
        range_records: i64::MAX,
        acquired: Vec::new(),
    };
    for first in (0..end).step_by(500) {
        window.acquire(first, end.min(first + 500), &mut acquisition);
    }
    acquisition
        .acquired
        .iter()
        .map(|range| (range.first_offset, range.last_offset, range.delivery_count))
        .collect()
}

fn acknowledge(
    window: &mut Window,
    member: &str,
    now_ms: u64,
    acknowledgements: &[(i64, i64, &[i8])],
) -> i16 {
    window.release(|_, until_ms| until_ms <= now_ms);
    let batches = acknowledgements.iter().map(|&(first_offset, last_offset, types)| Acknowledgement {
        first_offset,
        last_offset,
        types: types.to_vec(),
    });
    window.acknowledge(member, &batches.collect::<Vec<_>>(), now_ms).err().map_or(0, |fault| fault.code)
}

#[test]
fn acknowledgements_are_atomic_and_survive_a_leader_change() {
    let mut window = window();
    assert_eq!(
        [acquire(&mut window, "a", 10, (4, true)), acquire(&mut window, "b", 10, (4, false))],
        [[(0, 3, 1)], [(4, 9, 1)]]
    );
    assert_eq!(acknowledge(&mut window, "b", 0, &[(0, 0, &[ACCEPT])]), 121);
    assert_eq!(acknowledge(&mut window, "a", 0, &[(0, 1, &[ACCEPT]), (3, 4, &[ACCEPT])]), 121);
    assert_eq!(acknowledge(&mut window, "b", 0, &[(4, 10, &[ACCEPT])]), 42);
    assert_eq!(acknowledge(&mut window, "a", 0, &[(0, 3, &[ACCEPT, RELEASE, REJECT, ACCEPT])]), 0);
    assert_eq!(acquire(&mut window, "b", 10, (10, true)), [(1, 1, 2)]);
    let stored = window.to_share_state(&ShareState::default(), 0);
    assert_eq!((stored.start_offset, stored.done_count), (1, Some(2)));
    let mut next = Window::new(window.settings, stored.start_offset, &stored.runs);
    assert_eq!(acquire(&mut next, "c", 11, (10, true)), [(1, 1, 3), (4, 9, 2), (10, 10, 1)]);
    let mut with_gap = Window::new(window.settings, 1, &stored.runs[1..3]);
    assert_eq!(acquire(&mut with_gap, "c", 5, (10, true)), [(1, 1, 1), (4, 4, 1)]);
}

#[test]
fn a_lock_lasts_while_it_is_renewed() {
    let mut window = window();
    acquire(&mut window, "a", 2, (2, true));
    for now_ms in [29_000, 58_000, 87_000] {
        assert_eq!(acknowledge(&mut window, "a", now_ms, &[(0, 0, &[RENEW])]), 0);
    }
    assert_eq!(acknowledge(&mut window, "a", 87_000, &[(1, 1, &[ACCEPT])]), 121);
    assert_eq!(acquire(&mut window, "b", 2, (2, true)), [(1, 1, 2)]);
    window.settings.may_renew = false;
    assert_eq!(acknowledge(&mut window, "a", 88_000, &[(0, 0, &[RENEW])]), 121);
}

#[test]
fn a_poison_record_is_archived_without_its_neighbours() {
    for bad in [0, 123, 499] {
        let (mut window, mut accepted) = (window(), 0);
        while let Some(ranges) =
            Some(acquire(&mut window, "a", 500, (500, false))).filter(|ranges| !ranges.is_empty())
        {
            let fails = ranges.iter().any(|(first, last, _)| (*first..=*last).contains(&bad));
            for (first, last, count) in ranges {
                assert!(count <= 5);
                assert_eq!(
                    acknowledge(
                        &mut window,
                        "a",
                        0,
                        &[(first, last, &[if fails { RELEASE } else { ACCEPT }])]
                    ),
                    0
                );
                accepted += if fails { 0 } else { last - first + 1 };
            }
        }
        assert_eq!((accepted, window.exhausted_count), (499, 1));
    }
}

#[test]
fn the_lock_limit_blocks_acquisition_until_the_start_offset_advances() {
    let mut window = window();
    assert_eq!(acquire(&mut window, "a", 3_000, (9_999, false)), [(0, 1_999, 1)]);
    acknowledge(&mut window, "a", 0, &[(1, 1_999, &[ACCEPT])]);
    assert_eq!(acquire(&mut window, "b", 3_000, (9_999, false)), []);
    acknowledge(&mut window, "a", 0, &[(0, 0, &[ACCEPT])]);
    assert_eq!(acquire(&mut window, "b", 3_000, (9_999, false)), [(2_000, 2_999, 1)]);
}

#[test]
fn only_the_newest_leader_may_write_a_state_and_only_in_order() {
    use {ErrorCode as E, Operation::*};
    let mut log: Vec<crate::records::Record> = Vec::new();
    // Columns: the operation; the state, leader and snapshot epochs; the start offset sent; the expected
    // reply.
    for (operation, [state_epoch, leader_epoch, snapshot_epoch], start_offset, expected) in [
        (Read, [0, 1, 0], 0, Err(E::UnknownTopicOrPartition)),
        (Ensure, [2, 0, 0], -1, Ok(-1)),
        (Read, [0, 1, 0], 0, Ok(-1)),
        (Write, [2, 1, 1], 10, Ok(10)),
        (Write, [2, 1, 1], 10, Ok(10)),
        (Write, [2, 1, 2], 20, Ok(20)),
        (Write, [2, 1, 1], 10, Err(E::FencedStateEpoch)),
        (Ensure, [3, 0, 0], -1, Ok(20)),
        (Read, [0, 2, 0], 0, Ok(20)),
        (Write, [2, 1, 3], 30, Err(E::FencedLeaderEpoch)),
        (Reset, [4, 0, 0], 5, Ok(5)),
        (Write, [2, 2, 1], 30, Err(E::FencedStateEpoch)),
        (Delete, [3, 0, 0], -1, Err(E::FencedStateEpoch)),
        (Delete, [5, 0, 0], -1, Ok(-1)),
        (Summary, [0, 0, 0], 0, Err(E::UnknownTopicOrPartition)),
    ] {
        let mut coordinator = ShareCoordinator::new(Arc::new(topic_table()));
        log.iter().for_each(|record| coordinator.load(&record.key, record.value.as_deref()).unwrap());
        coordinator.activate(0);
        let key = ShareKey { group: "g".into(), topic_id: Uuid::from_u128(1), partition: 0 };
        let state =
            ShareState { state_epoch, leader_epoch, snapshot_epoch, start_offset, ..Default::default() };
        coordinator.handle(CallId(1), &ShareMessage { operation, key, state, ..Default::default() }, 0);
        if expected.is_ok() {
            let [Action::Append { token, records, .. }] = &coordinator.take_actions()[..] else {
                panic!("a successful request must append a record before it gets a reply")
            };
            log.extend_from_slice(records);
            coordinator.appended(*token, true);
        }
        let [Action::Reply { response, .. }] = &coordinator.take_actions()[..] else {
            panic!("expected exactly one reply")
        };
        assert_eq!(
            (response.error == 0).then_some(response.state.start_offset).ok_or(response.code()),
            expected,
            "{response:?}"
        );
    }
}

#[test]
fn records_wait_for_the_dead_letter_topic_through_a_reload_and_a_new_log_start() {
    let mut window = window();
    window.settings.has_dead_letters = true;
    acquire(&mut window, "one", 10, (10, true));
    assert_eq!(acknowledge(&mut window, "one", 0, &[(0, 1, &[ACCEPT]), (2, 3, &[REJECT]), (4, 4, &[0])]), 0);
    let stored = window.to_share_state(&ShareState::default(), 0);
    assert_eq!((stored.start_offset, stored.done_count), (2, Some(1)));
    let mut window = Window::new(window.settings, stored.start_offset, &stored.runs);
    window.advance_log_start(8);
    let version = window.version();
    window.advance_log_start(8);
    assert_eq!(window.version(), version, "an unchanged log start causes no write");
    assert!(window.dead_letter_ranges().eq([DeadLetterRange {
        first: 2,
        end: 4,
        count: 1,
        is_rejected: true
    }]));
    assert_eq!(acquire(&mut window, "other", 10, (10, true)), [(8, 9, 2)]);
    window.archive(2, 3);
    assert_eq!(window.to_share_state(&stored, 0).start_offset, 3);
    window.settings.has_dead_letters = false;
    window.release(|_, _| false);
    assert_eq!(window.to_share_state(&stored, 0).start_offset, 8);
}

#[test]
fn dead_letters_copy_what_fits_and_never_exceed_the_topic_s_limit() {
    let mut original = BatchBuilder::new().compression(Compression::Zstd, Default::default());
    for bytes in [10, 5_000, 600, 600, 600] {
        original.push(1, Some(b"key"), Some(&vec![b'v'; bytes]));
    }
    let (originals, mut first, mut found) = (vec![original.build().unwrap().freeze()], 0, Vec::new());
    while first < 7 {
        let runs = vec![DeadLetterRange { first, end: 7, count: 1, is_rejected: true }];
        let (group, source, originals) = ("g".into(), ("t".into(), 0), originals.clone());
        let dead_letter_batch =
            DeadLetterJob { group, source, runs, originals, bytes_max: 2_000, wall_ms: 1 }.run();
        assert!(dead_letter_batch.batch.len() <= 2_000);
        let records = Records::open(&dead_letter_batch.batch, &Default::default()).unwrap();
        found.extend(records.iter().map(|record| record.unwrap().value.map(<[u8]>::len)));
        first = dead_letter_batch.end;
    }
    assert_eq!(found, [Some(10), None, Some(600), Some(600), Some(600), None, None]);
}
