//! Tests of the group coordinator's handling of share groups.

use chronik_net_codec::ErrorCode;

use super::*;
use crate::share::Operation;
use crate::tests::group_listing::delete_request;

fn join(bench: &mut Harness, member: &str) -> Result<Vec<i32>, i16> {
    let heartbeat = ShareHeartbeat {
        group_id: "g".into(),
        member_id: member.into(),
        topic_names: Some(vec!["t".into()]),
        ..Default::default()
    };
    assignment_of(ask!(bench, ShareGroupHeartbeat, heartbeat)).map(|(_, given)| given)
}

/// Advances the clock briefly, and replies with `error` to every state change request that was sent to a
/// share coordinator. Returns those requests.
fn serve(bench: &mut Harness, error: ErrorCode) -> Vec<(Operation, i32, i64)> {
    bench.share_requests.clear();
    bench.advance(200);
    let share_requests: Vec<_> =
        bench.share_requests.drain(..).filter(|request| request.operation != Operation::Summary).collect();
    share_requests
        .iter()
        .for_each(|request| bench.coordinator.on_share_reply(&request.reply(error), bench.now_ms, EPOCH_MS));
    bench.drain();
    share_requests
        .iter()
        .map(|request| (request.operation, request.key.partition, request.state.start_offset))
        .collect()
}

#[test]
fn states_are_created_before_assignment_and_deleted_before_the_group() {
    let mut bench = Harness::modern();
    bench.set_topic("t", 1, 1);
    for error in [ErrorCode::NotCoordinator, ErrorCode::None] {
        assert_eq!(join(&mut bench, "a"), Ok(Vec::new()));
        assert_eq!(serve(&mut bench, error), [(Operation::Ensure, 0, -1)]);
        bench.fail_over_rewritten();
    }
    assert_eq!(["a", "b", "c"].map(|member| join(&mut bench, member).unwrap()), [[0]; 3]);
    bench.set_topic("t", 1, 2);
    assert_eq!(join(&mut bench, "a"), Ok(vec![0]));
    assert_eq!(serve(&mut bench, ErrorCode::None), [(Operation::Ensure, 1, 0)]);
    assert_eq!(["a", "b", "c"].map(|member| join(&mut bench, member).unwrap().len()), [2, 1, 1]);
    bench.assert_survives_corruption();
    assert_eq!(
        (
            bench.send_and_check(heartbeat("a", 0, &[])),
            commit_code(Some(bench.call(9, commit_request("g", 1))))
        ),
        (Err(69), 69)
    );
    assert_eq!(
        ask!(bench, AlterShareGroupOffsets, AlterShareOffsets { group_id: "g".into(), topics: Vec::new() })
            .fault
            .code,
        68
    );
    let deletion =
        DeleteShareOffsets { group_id: "g".into(), topics: vec![NamedTopic { topic_name: "t".into() }] };
    assert_eq!(ask!(bench, DeleteShareGroupOffsets, deletion).fault.code, 68);

    bench.advance(45_001);
    let call = bench.send(2, delete_request(&["g"]));
    assert!(bench.response_to(call).is_none());
    assert_eq!(serve(&mut bench, ErrorCode::None), [(Operation::Delete, 0, -1), (Operation::Delete, 1, -1)]);
    assert!(bench.response_to(call).is_some() && bench.coordinator.live_records().count() == 0);
}

/// The regular path is forced by repeating the subscribed topics in each heartbeat. The response to such a
/// heartbeat always includes the assignment.
#[test]
fn fast_path_heartbeats_give_the_same_partitions_and_records_as_the_regular_path() {
    use rand::{Rng, SeedableRng};
    let run = |seed, repeats: bool| {
        let (mut bench, mut rng) = (Harness::modern(), rand::rngs::SmallRng::seed_from_u64(seed));
        let (mut members, mut known, mut partitions) = ([("a", 0, None), ("b", 0, None)], Vec::new(), 6);
        for _ in 0..200 {
            bench.advance(rng.random_range(0..5_000));
            let (id, epoch, given) = &mut members[rng.random_range(0..2)];
            let mut heartbeat = ShareHeartbeat {
                group_id: "g".into(),
                member_id: (*id).into(),
                member_epoch: *epoch,
                rack_id: None,
                topic_names: (repeats || *epoch == 0).then(|| vec!["t".into()]),
            };
            match rng.random_range(0..80) {
                0 => {
                    partitions += 1;
                    bench.set_topic("t", 1, partitions);
                }
                1 => bench.fail_over(),
                2 => heartbeat.rack_id = Some(rng.random_range(0..2).to_string().into()),
                3 => heartbeat.member_epoch = -1,
                4..30 => _ = serve(&mut bench, ErrorCode::None),
                _ => {}
            }
            let mut response = ask!(bench, ShareGroupHeartbeat, heartbeat);
            (*epoch, *given) = (response.member_epoch.max(0), response.assignment.take().or(given.take()));
            known.push((response, given.clone()));
        }
        (known, bench.log.clone())
    };
    for seed in 0..10 {
        assert!(run(seed, false) == run(seed, true), "seed {seed}");
    }
}
