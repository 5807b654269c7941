//! Tests of the group coordinator's handling of share groups.

use chronik_net_codec::ErrorCode;

use super::*;
use crate::share::Operation;
use crate::tests::group_listing::delete_request;

fn join(harness: &mut Harness, member: &str) -> Result<Vec<i32>, i16> {
    let heartbeat = ShareHeartbeat {
        group_id: "g".into(),
        member_id: member.into(),
        topic_names: Some(vec!["t".into()]),
        ..Default::default()
    };
    assignment_of(request!(harness, ShareGroupHeartbeat, heartbeat)).map(|(_, assignment)| assignment)
}

/// Advances the clock briefly, and replies with `error` to every state change request that was sent to a
/// share coordinator. Returns those requests.
fn reply_to_state_changes(harness: &mut Harness, error: ErrorCode) -> Vec<(Operation, i32, i64)> {
    harness.share_requests.clear();
    harness.advance(200);
    let share_requests: Vec<_> =
        harness.share_requests.drain(..).filter(|request| request.operation != Operation::Summary).collect();
    share_requests.iter().for_each(|request| {
        harness.coordinator.on_share_reply(&request.reply(error), harness.now_ms, START_WALL_MS)
    });
    harness.drain();
    share_requests
        .iter()
        .map(|request| (request.operation, request.key.partition, request.state.start_offset))
        .collect()
}

#[test]
fn states_are_created_before_assignment_and_deleted_before_the_group() {
    let mut harness = Harness::modern();
    harness.set_topic("t", 1, 1);
    for error in [ErrorCode::NotCoordinator, ErrorCode::None] {
        assert_eq!(join(&mut harness, "a"), Ok(Vec::new()));
        assert_eq!(reply_to_state_changes(&mut harness, error), [(Operation::Ensure, 0, -1)]);
        harness.fail_over_with_rewritten_log();
    }
    assert_eq!(["a", "b", "c"].map(|member| join(&mut harness, member).unwrap()), [[0]; 3]);
    harness.set_topic("t", 1, 2);
    assert_eq!(join(&mut harness, "a"), Ok(vec![0]));
    assert_eq!(reply_to_state_changes(&mut harness, ErrorCode::None), [(Operation::Ensure, 1, 0)]);
    assert_eq!(["a", "b", "c"].map(|member| join(&mut harness, member).unwrap().len()), [2, 1, 1]);
    harness.assert_survives_corruption();
    assert_eq!(
        (
            harness.consumer_heartbeat(heartbeat("a", 0, &[])),
            commit_code(Some(harness.call(9, commit_request("g", 1))))
        ),
        (Err(69), 69)
    );
    assert_eq!(
        request!(
            harness,
            AlterShareGroupOffsets,
            AlterShareOffsets { group_id: "g".into(), topics: Vec::new() }
        )
        .fault
        .code,
        68
    );
    let deletion =
        DeleteShareOffsets { group_id: "g".into(), topics: vec![NamedTopic { topic_name: "t".into() }] };
    assert_eq!(request!(harness, DeleteShareGroupOffsets, deletion).fault.code, 68);

    harness.advance(45_001);
    let call = harness.send(2, delete_request(&["g"]));
    assert!(harness.response_to(call).is_none());
    assert_eq!(
        reply_to_state_changes(&mut harness, ErrorCode::None),
        [(Operation::Delete, 0, -1), (Operation::Delete, 1, -1)]
    );
    assert!(harness.response_to(call).is_some() && harness.coordinator.live_records().count() == 0);
}

#[test]
fn a_reset_that_the_state_of_an_earlier_group_has_ignored_is_not_reported_as_done() {
    let mut harness = Harness::modern();
    harness.set_topic("t", 1, 1);
    for (stored_offset, error) in [(70, ErrorCode::CoordinatorNotAvailable), (5, ErrorCode::None)] {
        let partitions = vec![NewStart { partition: 0, start_offset: 5 }];
        let reset = AlterShareOffsets {
            group_id: "g".into(),
            topics: vec![NewStarts { topic_name: "t".into(), partitions }],
        };
        let call = harness.send(0, modern_request(ModernRequest::AlterShareGroupOffsets(reset)));
        harness.advance(200);
        for request in std::mem::take(&mut harness.share_requests) {
            let mut response = request.reply(ErrorCode::None);
            response.state.start_offset = stored_offset;
            harness.coordinator.on_share_reply(&response, harness.now_ms, START_WALL_MS);
        }
        harness.drain();
        let Some(GroupResponse::Modern(ModernResponse::AlterShareGroupOffsets(response))) =
            harness.response_to(call)
        else {
            panic!("the reset has no response");
        };
        assert_eq!(response.fault.code, error.code());
    }
}

/// The regular path is forced by repeating the subscribed topics in each heartbeat. The response to such a
/// heartbeat always includes the assignment.
#[test]
fn fast_path_heartbeats_give_the_same_partitions_and_records_as_the_regular_path() {
    use rand::{Rng, SeedableRng};
    let run = |seed, repeats_subscription: bool| {
        let (mut harness, mut rng) = (Harness::modern(), rand::rngs::SmallRng::seed_from_u64(seed));
        let (mut members, mut responses, mut partitions) = ([("a", 0, None), ("b", 0, None)], Vec::new(), 6);
        for _ in 0..200 {
            harness.advance(rng.random_range(0..5_000));
            let (id, epoch, assignment) = &mut members[rng.random_range(0..2)];
            let mut heartbeat = ShareHeartbeat {
                group_id: "g".into(),
                member_id: (*id).into(),
                member_epoch: *epoch,
                rack_id: None,
                topic_names: (repeats_subscription || *epoch == 0).then(|| vec!["t".into()]),
            };
            match rng.random_range(0..80) {
                0 => {
                    partitions += 1;
                    harness.set_topic("t", 1, partitions);
                }
                1 => harness.fail_over(),
                2 => heartbeat.rack_id = Some(rng.random_range(0..2).to_string().into()),
                3 => heartbeat.member_epoch = -1,
                4..30 => _ = reply_to_state_changes(&mut harness, ErrorCode::None),
                _ => {}
            }
            let mut response = request!(harness, ShareGroupHeartbeat, heartbeat);
            (*epoch, *assignment) =
                (response.member_epoch.max(0), response.assignment.take().or(assignment.take()));
            responses.push((response, assignment.clone()));
        }
        (responses, harness.log.clone())
    };
    for seed in 0..10 {
        assert!(run(seed, false) == run(seed, true), "seed {seed}");
    }
}
