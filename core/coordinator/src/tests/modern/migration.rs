//! Tests of migration from the classic protocol to the consumer protocol and back.

use kafka_protocol::messages::ConsumerProtocolAssignment;
use kafka_protocol::protocol::Decodable;

use super::*;

/// Encodes partitions of `t` in the format of subscriptions and assignments.
fn encode_partitions(partitions: &[i32]) -> Vec<u8> {
    let numbers = [partitions.len() as i32].into_iter().chain(partitions.iter().copied());
    [0, 0, 0, 1, 0, 1, b't'].into_iter().chain(numbers.flat_map(i32::to_be_bytes)).collect()
}

fn join_owning(id: &str, owned: &[i32]) -> RequestKind {
    let metadata = [&subscription()[..], &encode_partitions(owned)].concat();
    RequestKind::JoinGroup(
        join_body("g", id).with_protocols(vec![protocol("range").with_metadata(metadata.into())]),
    )
}

/// Creates a classic group with one member. The member reports the partitions `owned` when it joins, and then
/// assigns itself the partitions `assigned`.
fn classic_group(owned: &[i32], assigned: &[i32], user_data: &[u8]) -> (Harness, String) {
    let mut harness = Harness::modern();
    let call = harness.send(3, join_owning("", owned));
    harness.advance(3_000);
    let id = join_response(harness.response_to(call)).member_id.to_string();
    let assignment =
        [&[0, 1], &encode_partitions(assigned)[..], &(user_data.len() as i32).to_be_bytes(), user_data]
            .concat();
    assert_eq!(
        sync_response(Some(harness.call(5, sync_request("g", &id, 1, &[(&id, &assignment)])))).error_code,
        0
    );
    (harness, id)
}

/// Heartbeats, rejoins and syncs as a classic member of a consumer group. Returns the assigned partitions.
fn rejoin(harness: &mut Harness, id: &str, owned: &[i32]) -> Vec<i32> {
    let epoch = harness.epoch_of(id);
    assert_eq!(harness.heartbeat("g", id, epoch), 27);
    let generation = join_response(Some(harness.call(9, join_owning(id, owned)))).generation_id;
    harness.fail_over_with_rewritten_log();
    let response = sync_response(Some(harness.call(5, sync_request("g", id, generation, &[]))));
    let assignment = ConsumerProtocolAssignment::decode(&mut response.assignment.slice(2..), 1).unwrap();
    assignment.assigned_partitions.into_iter().flat_map(|row| row.partitions).collect()
}

#[test]
fn upgrade_and_downgrade_with_a_failover_after_each_step() {
    let (mut harness, classic_member) = classic_group(&[], &ALL_PARTITIONS, b"");
    assert_eq!(commit_code(Some(harness.call(8, member_commit("g", &classic_member, 1, 7)))), 0);
    for owned in [&ALL_PARTITIONS[..], &ALL_PARTITIONS[..3]] {
        assert!(harness.heartbeat_owning("new", &[]).is_empty());
        harness.fail_over_with_rewritten_log();
        assert_eq!(rejoin(&mut harness, &classic_member, owned), [0, 1, 2]);
    }
    assert_eq!(harness.heartbeat_owning("new", &[]), [3, 4, 5]);
    assert!(harness.describe_group().members.iter().map(|member| member.member_type).eq([0, 1]));
    harness.assert_survives_corruption();
    let generation = harness.epoch_of(&classic_member);
    harness.consumer_heartbeat(heartbeat("new", -1, &[])).unwrap();
    harness.fail_over_with_rewritten_log();
    assert_eq!((harness.heartbeat("g", &classic_member, generation), harness.fetch_offset("g")), (27, 7));
    assert_eq!(commit_code(Some(harness.call(8, member_commit("g", &classic_member, generation, 8)))), 0);
    assert_eq!(
        join_response(Some(harness.call(9, join_owning(&classic_member, &[0, 1, 2])))).leader.as_str(),
        classic_member
    );
}

#[test]
fn a_cooperative_member_keeps_unrevoked_partitions_through_upgrade_and_downgrade() {
    let (mut harness, classic_member) = classic_group(&ALL_PARTITIONS, &[0, 1, 2], b"");
    assert!(harness.heartbeat_owning("new", &[]).is_empty());
    assert_eq!(rejoin(&mut harness, &classic_member, &ALL_PARTITIONS), [0, 1, 2]);
    harness.consumer_heartbeat(heartbeat("new", -1, &[])).unwrap();
    assert!(harness.heartbeat_owning("newer", &[]).is_empty());
    rejoin(&mut harness, &classic_member, &[0, 1, 2]);
    assert_eq!(harness.heartbeat_owning("newer", &[]), [3, 4, 5]);
}

#[test]
fn the_migration_policy_or_assignor_user_data_prevents_an_upgrade() {
    for (user_data, may_change) in [(&b"own"[..], true), (b"", false)] {
        let (mut harness, classic_member) = classic_group(&[], &ALL_PARTITIONS, user_data);
        harness
            .configure(|settings| (settings.may_upgrade, settings.may_downgrade) = (may_change, may_change));
        assert_eq!(
            (
                harness.consumer_heartbeat(heartbeat("new", 0, &[])),
                harness.heartbeat("g", &classic_member, 1)
            ),
            (Err(69), 0)
        );
        harness.call(5, leave_request("g", &[(&classic_member, None)]));
        assert_eq!(
            harness.heartbeat_owning("new", &[]),
            ALL_PARTITIONS,
            "an empty group can always be converted"
        );
        assert_eq!(
            join_response(Some(harness.call(9, join_owning("", &[])))).error_code,
            if may_change { 79 } else { 23 }
        );
    }
}
