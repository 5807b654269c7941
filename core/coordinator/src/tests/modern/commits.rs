//! Tests of the offsets of consumer groups.

use super::*;

fn commit(harness: &mut Harness, version: i16, member: &str, epoch: i32, partition: i32) -> i16 {
    let mut request =
        commit_body("g", 7).with_member_id(text(member)).with_generation_id_or_member_epoch(epoch);
    request.topics[0].topic_id = Uuid::from_u128(u128::from(version >= 10));
    request.topics[0].partitions[0].partition_index = partition;
    commit_code(Some(harness.call(version, RequestKind::OffsetCommit(request))))
}

#[test]
fn an_older_epoch_may_commit_partitions_held_since_that_epoch() {
    let mut harness = Harness::modern();
    let (old_epoch, _) = harness.consumer_heartbeat(heartbeat("a", 0, &[])).unwrap();
    harness.set_topic("t", 1, 7);
    let (new_epoch, _) = harness.consumer_heartbeat(heartbeat("a", old_epoch, &ALL_PARTITIONS)).unwrap();
    harness.fail_over_with_rewritten_log();
    for (version, member, epoch, partition, code) in [
        (9, "a", old_epoch, 0, 0),
        (9, "a", old_epoch, 6, 113),
        (10, "a", new_epoch, 6, 0),
        (9, "a", new_epoch + 1, 0, 113),
        (8, "a", new_epoch, 0, 35),
        (9, "b", new_epoch, 0, 25),
        (9, "", -1, 0, 25),
    ] {
        assert_eq!(
            commit(&mut harness, version, member, epoch, partition),
            code,
            "member {member}, epoch {epoch}, partition {partition}"
        );
    }
    for (member, epoch, code) in
        [("a", new_epoch, 0), ("a", old_epoch, 0), ("a", new_epoch + 1, 113), ("b", new_epoch, 25)]
    {
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(text("g")))
            .with_member_id(Some(text(member)))
            .with_member_epoch(epoch);
        let response =
            harness.call(9, RequestKind::OffsetFetch(OffsetFetchRequest::default().with_groups(vec![group])));
        assert!(
            matches!(&response, GroupResponse::OffsetFetch(fetched) if fetched.groups[0].error_code == code),
            "{response:?}"
        );
    }
    harness.set_topic("t", 9, 7);
    assert_eq!(harness.fetch_offset("g"), -1, "a re-created topic must not have the old offset");
}

#[test]
fn offsets_expire_once_nobody_reads_their_topic_and_the_group_with_them() {
    const DAY_MS: u64 = 86_400_000;
    let mut harness = Harness::modern();
    harness.configure(|settings| settings.limits[0].session_timeout_ms = 9 * DAY_MS);
    let (epoch, _) = harness.consumer_heartbeat(heartbeat("a", 0, &[])).unwrap();
    assert_eq!(commit(&mut harness, 9, "a", epoch, 0), 0);
    harness.advance(8 * DAY_MS);
    assert_eq!(harness.fetch_offset("g"), 7);
    harness.advance(2 * DAY_MS);
    assert_eq!(
        (
            harness.fetch_offset("g"),
            harness.describe_group().fault.code,
            harness.coordinator.live_records().count()
        ),
        (-1, 69, 0)
    );
}
