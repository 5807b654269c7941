//! Tests of migration from the classic protocol to the consumer protocol and back.

use kafka_protocol::messages::ConsumerProtocolAssignment;
use kafka_protocol::protocol::Decodable;

use super::*;

/// Encodes partitions of `t` in the format of subscriptions and assignments.
fn embedded(partitions: &[i32]) -> Vec<u8> {
    let numbers = [partitions.len() as i32].into_iter().chain(partitions.iter().copied());
    [0, 0, 0, 1, 0, 1, b't'].into_iter().chain(numbers.flat_map(i32::to_be_bytes)).collect()
}

fn join_owning(id: &str, owned: &[i32]) -> RequestKind {
    let metadata = [&subscription()[..], &embedded(owned)].concat();
    RequestKind::JoinGroup(
        join_body("g", id).with_protocols(vec![protocol("range").with_metadata(metadata.into())]),
    )
}

/// Creates a classic group with one member. The member reports the partitions `owned` when it joins, and then
/// assigns itself the partitions `assigned`.
fn classic(owned: &[i32], assigned: &[i32], user_data: &[u8]) -> (Harness, String) {
    let mut bench = Harness::modern();
    let call = bench.send(3, join_owning("", owned));
    bench.advance(3_000);
    let id = join_response(bench.response_to(call)).member_id.to_string();
    let assignment =
        [&[0, 1], &embedded(assigned)[..], &(user_data.len() as i32).to_be_bytes(), user_data].concat();
    assert_eq!(
        sync_response(Some(bench.call(5, sync_request("g", &id, 1, &[(&id, &assignment)])))).error_code,
        0
    );
    (bench, id)
}

/// Heartbeats, rejoins and syncs as a classic member of a consumer group. Returns the assigned partitions.
fn rejoin(bench: &mut Harness, id: &str, owned: &[i32]) -> Vec<i32> {
    let epoch = bench.epoch_of(id);
    assert_eq!(bench.heartbeat("g", id, epoch), 27);
    let generation = join_response(Some(bench.call(9, join_owning(id, owned)))).generation_id;
    bench.fail_over_rewritten();
    let response = sync_response(Some(bench.call(5, sync_request("g", id, generation, &[]))));
    let assignment = ConsumerProtocolAssignment::decode(&mut response.assignment.slice(2..), 1).unwrap();
    assignment.assigned_partitions.into_iter().flat_map(|row| row.partitions).collect()
}

#[test]
fn upgrade_and_downgrade_with_a_failover_after_each_step() {
    let (mut bench, old) = classic(&[], &ALL, b"");
    assert_eq!(commit_code(Some(bench.call(8, member_commit("g", &old, 1, 7)))), 0);
    for owned in [&ALL[..], &ALL[..3]] {
        assert!(bench.step("new", &[]).is_empty());
        bench.fail_over_rewritten();
        assert_eq!(rejoin(&mut bench, &old, owned), [0, 1, 2]);
    }
    assert_eq!(bench.step("new", &[]), [3, 4, 5]);
    assert!(bench.group().members.iter().map(|member| member.member_type).eq([0, 1]));
    bench.assert_survives_corruption();
    let generation = bench.epoch_of(&old);
    bench.send_and_check(heartbeat("new", -1, &[])).unwrap();
    bench.fail_over_rewritten();
    assert_eq!((bench.heartbeat("g", &old, generation), bench.fetched("g")), (27, 7));
    assert_eq!(commit_code(Some(bench.call(8, member_commit("g", &old, generation, 8)))), 0);
    assert_eq!(join_response(Some(bench.call(9, join_owning(&old, &[0, 1, 2])))).leader.as_str(), old);
}

#[test]
fn a_cooperative_member_keeps_unrevoked_partitions_through_upgrade_and_downgrade() {
    let (mut bench, old) = classic(&ALL, &[0, 1, 2], b"");
    assert!(bench.step("new", &[]).is_empty());
    assert_eq!(rejoin(&mut bench, &old, &ALL), [0, 1, 2]);
    bench.send_and_check(heartbeat("new", -1, &[])).unwrap();
    assert!(bench.step("newer", &[]).is_empty());
    rejoin(&mut bench, &old, &[0, 1, 2]);
    assert_eq!(bench.step("newer", &[]), [3, 4, 5]);
}

#[test]
fn the_migration_policy_or_assignor_user_data_prevents_an_upgrade() {
    for (user_data, may_change) in [(&b"own"[..], true), (b"", false)] {
        let (mut bench, old) = classic(&[], &ALL, user_data);
        bench.configure(|settings| (settings.may_upgrade, settings.may_downgrade) = (may_change, may_change));
        assert_eq!(
            (bench.send_and_check(heartbeat("new", 0, &[])), bench.heartbeat("g", &old, 1)),
            (Err(69), 0)
        );
        bench.call(5, leave_request("g", &[(&old, None)]));
        assert_eq!(bench.step("new", &[]), ALL, "an empty group can always be converted");
        assert_eq!(
            join_response(Some(bench.call(9, join_owning("", &[])))).error_code,
            if may_change { 79 } else { 23 }
        );
    }
}
