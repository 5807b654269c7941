//! Committing, fetching, deleting and expiring offsets.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse, TxnOffsetCommitRequest};

use super::*;

const DAY_MS: u64 = 24 * 3_600_000;

fn delete_offset(harness: &mut Harness, group: &str) -> OffsetDeleteResponse {
    let partition = OffsetDeleteRequestPartition::default().with_partition_index(0);
    let topic =
        OffsetDeleteRequestTopic::default().with_name(TopicName(text("t"))).with_partitions(vec![partition]);
    let request = OffsetDeleteRequest::default().with_group_id(GroupId(text(group))).with_topics(vec![topic]);
    match harness.call(0, RequestKind::OffsetDelete(request)) {
        GroupResponse::OffsetDelete(response) => response,
        other => panic!("not an OffsetDelete response: {other:?}"),
    }
}

#[test]
fn an_offset_is_acknowledged_and_visible_once_its_record_is_committed() {
    let mut harness = Harness::new();
    harness.is_stalled = true;
    let first = harness.send(9, commit_request("g", 10));
    let second = harness.send(9, commit_request("g", 20));
    assert!(harness.response_to(first).is_none());
    assert_eq!(harness.fetch_offset("g"), -1);
    harness.commit_one();
    assert_eq!(commit_code(harness.response_to(first)), 0);
    assert_eq!(harness.fetch_offset("g"), 10);
    assert!(harness.response_to(second).is_none());
    harness.commit_one();
    assert_eq!(commit_code(harness.response_to(second)), 0);
    assert_eq!(harness.fetch_offset("g"), 20);
}

#[test]
fn a_failed_commit_returns_an_error_and_is_never_visible() {
    let rows = [
        (AppendError::NotLeader, 16),
        (AppendError::Storage, 16),
        (AppendError::NotEnoughReplicas, 15),
        (AppendError::TooLarge, -1),
    ];
    for (error, code) in rows {
        let mut harness = Harness::new();
        harness.is_stalled = true;
        let call = harness.send(9, commit_request("g", 10));
        harness.fail_one(error);
        assert_eq!(commit_code(harness.response_to(call)), code, "{error:?}");
        assert_eq!(harness.fetch_offset("g"), -1);
        assert_eq!(harness.state_of("g"), "none", "the group was created only for the failed commit");
        assert_eq!(harness.coordinator.next_deadline_ms(), Some(600_000), "only the expiry timer is left");
    }
}

#[test]
fn a_commit_that_times_out_may_still_take_effect() {
    let mut harness = Harness::new();
    harness.is_stalled = true;
    let call = harness.send(9, commit_request("g", 10));
    harness.advance(5_000);
    assert_eq!(commit_code(harness.response_to(call)), 15);
    assert_eq!(harness.fetch_offset("g"), -1);
    harness.commit_all();
    assert_eq!(harness.fetch_offset("g"), 10, "the state matches the partition log");
}

#[test]
fn members_that_may_commit() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    let member = members[0].as_str();
    harness.call(9, commit_request("simple", 1));
    let rows: &[(&str, i16, RequestKind, i16)] = &[
        ("a member", 9, member_commit("g", member, 1, 5), 0),
        ("another generation", 9, member_commit("g", member, 2, 5), 22),
        ("an unknown member", 9, member_commit("g", "m", 1, 5), 25),
        ("a non-member, to a group with members", 9, commit_request("g", 5), 25),
        ("a member without its generation", 9, member_commit("g", member, -1, 5), 22),
        ("a non-member, to a simple group", 9, commit_request("simple", 5), 0),
        ("a non-member, to a new group", 9, commit_request("new", 5), 0),
        ("a non-member, to the empty group id", 9, commit_request("", 5), 0),
        ("a member of a missing group", 9, member_commit("h", "m", 1, 5), 69),
        ("a member of a missing group", 8, member_commit("h", "m", 1, 5), 22),
        ("a member of a simple group", 9, member_commit("simple", "m", 1, 5), 25),
    ];
    for (who, version, request, code) in rows {
        let response = harness.call(*version, request.clone());
        assert_eq!(commit_code(Some(response)), *code, "{who}, version {version}");
    }
}

#[test]
fn commits_during_a_rebalance() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let (call, newcomer) = harness.join("g", "");
    assert_eq!(harness.state_of("g"), "PreparingRebalance");
    assert_eq!(commit_code(Some(harness.call(9, member_commit("g", &members[0], 1, 7)))), 0);
    for member in &members {
        harness.join("g", member);
    }
    assert_eq!(join_response(harness.response_to(call)).generation_id, 2);
    assert_eq!(harness.state_of("g"), "CompletingRebalance");
    assert_eq!(commit_code(Some(harness.call(9, member_commit("g", &newcomer, 2, 8)))), 27);
    assert_eq!(harness.fetch_offset("g"), 7);
}

#[test]
fn the_metadata_size_limit_applies_per_partition() {
    let mut harness = Harness::new();
    let mut body = commit_body("g", 5);
    let mut second = body.topics[0].partitions[0].clone();
    second.partition_index = 1;
    second.committed_metadata = Some(text(&"x".repeat(4_097)));
    // The metadata has 4096 UTF-16 code units but 12288 bytes. It is accepted because Kafka counts code
    // units.
    body.topics[0].partitions[0].committed_metadata = Some(text(&"\u{20ac}".repeat(4_096)));
    body.topics[0].partitions.push(second);
    match harness.call(9, RequestKind::OffsetCommit(body)) {
        GroupResponse::OffsetCommit(response) => {
            let codes: Vec<_> = response.topics[0].partitions.iter().map(|p| p.error_code).collect();
            assert_eq!(codes, [0, 12]);
        }
        other => panic!("not an OffsetCommit response: {other:?}"),
    }
    assert_eq!(harness.fetch_offset("g"), 5);
}

#[test]
fn fetch_by_version() {
    let mut harness = Harness::new();
    harness.call(9, commit_request("g", 5));
    for version in 1..8 {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(TopicName(text("t")))
            .with_partition_indexes(vec![0, 3]);
        let request =
            OffsetFetchRequest::default().with_group_id(GroupId(text("g"))).with_topics(Some(vec![topic]));
        let GroupResponse::OffsetFetch(response) = harness.call(version, RequestKind::OffsetFetch(request))
        else {
            panic!("not an OffsetFetch response")
        };
        let partitions = &response.topics[0].partitions;
        let seen: Vec<_> =
            partitions.iter().map(|p| (p.committed_offset, p.metadata.as_deref(), p.error_code)).collect();
        assert_eq!(seen, [(5, Some("note"), 0), (-1, Some(""), 0)], "version {version}");
    }
    // A null topic list requests all topics. For a missing group the result is empty, which is not an error.
    for (group, count) in [("g", 1), ("h", 0)] {
        let request = OffsetFetchRequest::default().with_group_id(GroupId(text(group))).with_topics(None);
        let GroupResponse::OffsetFetch(response) = harness.call(5, RequestKind::OffsetFetch(request)) else {
            panic!("not an OffsetFetch response")
        };
        assert_eq!((response.error_code, response.topics.len()), (0, count));
    }
    // From version 8, a request can list several groups.
    harness.call(9, commit_request("h", 6));
    let group =
        |name: &str| OffsetFetchRequestGroup::default().with_group_id(GroupId(text(name))).with_topics(None);
    let request = OffsetFetchRequest::default().with_groups(vec![group("g"), group("h"), group("x")]);
    let GroupResponse::OffsetFetch(response) = harness.call(8, RequestKind::OffsetFetch(request)) else {
        panic!("not an OffsetFetch response")
    };
    let counts: Vec<_> = response.groups.iter().map(|group| group.topics.len()).collect();
    assert_eq!(counts, [1, 1, 0]);
}

#[test]
fn a_fetch_of_stable_offsets_waits_for_the_commits_before_it() {
    let mut harness = Harness::new();
    harness.is_stalled = true;
    harness.send(9, commit_request("g", 10));
    let fetch = harness.send(9, fetch_request("g", &[("t", 0)], true));
    assert!(harness.response_to(fetch).is_none());
    let other = harness.send(9, fetch_request("h", &[("t", 0)], true));
    assert!(
        harness.response_to(other).is_some(),
        "a group without commits in flight must get an immediate response"
    );
    harness.commit_one();
    let Some(GroupResponse::OffsetFetch(response)) = harness.response_to(fetch) else {
        panic!("no OffsetFetch response")
    };
    assert_eq!(response.groups[0].topics[0].partitions[0].committed_offset, 10);
    // If the wait times out, the consumer gets NOT_COORDINATOR and looks up the coordinator again.
    harness.send(9, commit_request("g", 11));
    let fetch = harness.send(9, fetch_request("g", &[("t", 0)], true));
    harness.advance(5_000);
    let Some(GroupResponse::OffsetFetch(response)) = harness.response_to(fetch) else {
        panic!("no OffsetFetch response")
    };
    assert_eq!(response.groups[0].error_code, 16);
}

#[test]
fn offsets_of_a_topic_in_use_are_not_deleted() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    harness.call(9, member_commit("g", &members[0], 1, 5));
    assert_eq!(delete_offset(&mut harness, "g").topics[0].partitions[0].error_code, 86);
    assert_eq!(harness.fetch_offset("g"), 5);
    harness.call(5, leave_request("g", &[(&members[0], None)]));
    // An empty group of consumers subscribes to nothing.
    assert_eq!(delete_offset(&mut harness, "g").topics[0].partitions[0].error_code, 0);
    assert_eq!(harness.fetch_offset("g"), -1);
    assert_eq!(delete_offset(&mut harness, "h").error_code, 69);
    assert_eq!(delete_offset(&mut harness, "").error_code, 24);
}

#[test]
fn offsets_of_other_protocols_are_not_deleted_while_members_live() {
    let mut harness = Harness::new();
    let call =
        harness.send(3, RequestKind::JoinGroup(join_body("g", "").with_protocol_type(text("connect"))));
    harness.advance(3_000);
    assert_eq!(join_response(harness.response_to(call)).error_code, 0);
    assert_eq!(delete_offset(&mut harness, "g").error_code, 68);
}

#[test]
fn a_simple_groups_offsets_expire_seven_days_after_the_commit_and_the_group_with_them() {
    let mut harness = Harness::new();
    harness.call(9, commit_request("g", 5));
    harness.advance(7 * DAY_MS - 1);
    assert_eq!(harness.fetch_offset("g"), 5);
    harness.advance(600_000);
    assert_eq!(harness.fetch_offset("g"), -1);
    assert_eq!(harness.state_of("g"), "none");
    assert_eq!(harness.coordinator.live_records().count(), 0);
}

#[test]
fn an_empty_groups_offsets_expire_seven_days_after_it_became_empty() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    harness.call(9, member_commit("g", &members[0], 1, 5));
    for _ in 0..8 * 24 * 3600 / 9 {
        harness.advance(9_000);
        harness.heartbeat("g", &members[0], 1);
    }
    assert_eq!(harness.fetch_offset("g"), 5, "offsets of a subscribed topic do not expire");
    harness.call(5, leave_request("g", &[(&members[0], None)]));
    harness.advance(7 * DAY_MS - 1_000_000);
    assert_eq!(harness.fetch_offset("g"), 5);
    harness.advance(1_000_000 + 600_000);
    assert_eq!((harness.fetch_offset("g"), harness.state_of("g")), (-1, "none"));
}

#[test]
fn a_stable_groups_offsets_expire_for_topics_that_it_does_not_read_any_more() {
    let config = GroupConfig { offsets_retention_ms: 60_000, ..GroupConfig::default() };
    let mut harness =
        Harness::with_config(GroupConfig { offsets_retention_check_interval_ms: 10_000, ..config });
    let members = harness.stable_group("g", 1);
    let mut old = commit_body("g", 9).with_member_id(text(&members[0])).with_generation_id_or_member_epoch(1);
    old.topics[0].name = TopicName(text("old"));
    harness.call(9, RequestKind::OffsetCommit(old));
    harness.call(9, member_commit("g", &members[0], 1, 5));
    for _ in 0..9 {
        harness.advance(9_000);
        harness.heartbeat("g", &members[0], 1);
    }
    let remaining: Vec<_> = harness.coordinator.committed_offsets().collect();
    assert_eq!(remaining, [("g", "t", 0, 5)]);
}

#[test]
fn the_expiry_scan_is_split_across_ticks_and_finds_all_offsets() {
    let config = GroupConfig { offsets_retention_ms: 1_000, ..GroupConfig::default() };
    let mut harness = Harness::with_config(config);
    for index in 0..1_200 {
        harness.call(9, commit_request(&format!("g{index}"), 5));
    }
    harness.now_ms = 600_000;
    let mut remaining = Vec::new();
    for _ in 0..3 {
        let wall_ms = harness.wall_ms();
        harness.coordinator.tick(harness.now_ms, wall_ms);
        harness.drain();
        remaining.push(harness.coordinator.committed_offsets().count());
        harness.now_ms += 1;
    }
    assert_eq!(remaining, [700, 200, 0]);
    assert_eq!(harness.coordinator.next_deadline_ms(), Some(600_002 + 600_000));
}

#[test]
fn a_retention_time_from_the_client_is_honoured() {
    let mut harness = Harness::with_config(GroupConfig {
        offsets_retention_check_interval_ms: 1_000,
        ..GroupConfig::default()
    });
    harness.call(4, RequestKind::OffsetCommit(commit_body("g", 5).with_retention_time_ms(30_000)));
    harness.fail_over();
    harness.advance(29_000);
    assert_eq!(harness.fetch_offset("g"), 5);
    harness.advance(2_000);
    assert_eq!(harness.fetch_offset("g"), -1);
}

/// librdkafka retries only the partitions listed in the response (librdkafka issue 5586). If the response has
/// only a request-level NOT_COORDINATOR, the consumer keeps its assignment but never gets its offsets.
#[test]
fn a_former_coordinator_returns_partition_errors_that_trigger_a_retry() {
    let mut harness = Harness::new();
    harness.coordinator.deactivate();
    let mut rejected = |version| {
        let RequestKind::OffsetFetch(mut request) = fetch_request("g", &[("t", 0), ("t", 3)], true) else {
            unreachable!()
        };
        if version < 8 {
            let group = request.groups.pop().unwrap();
            let topics = group.topics.unwrap().into_iter().map(|topic| {
                OffsetFetchRequestTopic::default()
                    .with_name(topic.name)
                    .with_partition_indexes(topic.partition_indexes)
            });
            request = request.with_group_id(group.group_id).with_topics(Some(topics.collect()));
        }
        let GroupResponse::OffsetFetch(response) = harness.call(version, RequestKind::OffsetFetch(request))
        else {
            panic!("not an OffsetFetch response")
        };
        let (code, codes): (i16, Vec<i16>) = if version >= 8 {
            let group = &response.groups[0];
            let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
            (group.error_code, partitions.map(|partition| partition.error_code).collect())
        } else {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            (response.error_code, partitions.map(|partition| partition.error_code).collect())
        };
        (code, codes)
    };
    assert_eq!(rejected(9), (16, vec![88, 88]));
    assert_eq!(rejected(8), (16, vec![88, 88]));
    assert_eq!(rejected(7), (16, vec![88, 88]));
    assert_eq!(rejected(6), (16, vec![]), "this version does not support UNSTABLE_OFFSET_COMMIT");
    assert_eq!(rejected(1), (0, vec![16, 16]), "version 1 has only partition-level errors");
}

#[test]
fn a_large_append_is_split_into_batches_with_one_response() {
    let mut harness = Harness::new();
    let mut body = commit_body("g", 5);
    let partition = body.topics[0].partitions[0].clone();
    body.topics[0].partitions =
        (0..20_000).map(|index| partition.clone().with_partition_index(index)).collect();
    harness.is_stalled = true;
    let call = harness.send(9, RequestKind::OffsetCommit(body));
    assert!(harness.in_flight.len() > 1);
    let sizes = harness.in_flight.iter().map(|(_, records)| {
        records
            .iter()
            .map(|record| record.key.len() + record.value.as_ref().map_or(0, Bytes::len))
            .sum::<usize>()
    });
    assert!(sizes.max().unwrap() <= 256 * 1024);
    harness.fail_one(AppendError::NotEnoughReplicas);
    harness.commit_all();
    assert_eq!(commit_code(harness.response_to(call)), 15, "one failed batch fails the whole commit");
}

#[test]
fn error_responses_match_the_request_version() {
    let rejected = |version, kind| {
        let request = GroupRequest { version, kind, client_id: text(""), client_host: text("") };
        request.rejected(ResponseError::CoordinatorLoadInProgress)
    };
    for (version, name) in [(5, Some("")), (6, Some("")), (7, None)] {
        let response = rejected(version, RequestKind::JoinGroup(Default::default()));
        let GroupResponse::JoinGroup(response) = response else { panic!("{response:?}") };
        assert_eq!(
            response.protocol_name.as_deref(),
            name,
            "the protocol name is not nullable below version 7"
        );
    }
    let topic = TxnOffsetCommitRequestTopic::default().with_partitions(vec![Default::default()]);
    let commit = TxnOffsetCommitRequest::default().with_topics(vec![topic]);
    for (version, code) in [(1, 15), (2, 14)] {
        let response = rejected(version, RequestKind::TxnOffsetCommit(commit.clone()));
        let GroupResponse::TxnOffsetCommit(response) = response else { panic!("{response:?}") };
        assert_eq!(response.topics[0].partitions[0].error_code, code, "version {version}");
    }
}
