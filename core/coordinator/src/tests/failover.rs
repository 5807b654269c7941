//! Tests of the responses that members get while a coordinator loads, loses leadership and takes over.

use kafka_protocol::messages::{DeleteGroupsRequest, DescribeGroupsRequest, ListGroupsRequest};

use super::*;

fn every_request() -> Vec<(i16, RequestKind)> {
    let groups = vec![GroupId(text("g"))];
    let mut requests = vec![
        (9, join_request("g", "")),
        (5, sync_request("g", "m", 1, &[])),
        (5, leave_request("g", &[("m", None)])),
        (5, RequestKind::ListGroups(ListGroupsRequest::default())),
        (6, RequestKind::DescribeGroups(DescribeGroupsRequest::default().with_groups(groups.clone()))),
        (2, RequestKind::DeleteGroups(DeleteGroupsRequest::default().with_groups_names(groups))),
        (0, RequestKind::OffsetDelete(Default::default())),
    ];
    requests.extend((0..=5).map(|version| (version, transactional_commit("g", 1))));
    requests.extend((2..=10).map(|version| (version, commit_request("g", 1))));
    requests.extend((1..=10).map(|version| (version, fetch_request("g", &[("t", 0)], true))));
    requests
}

/// Returns the error code of any kind of response.
fn error_code(response: &GroupResponse) -> Option<i16> {
    Some(match response {
        GroupResponse::Modern(_) => return None,
        GroupResponse::JoinGroup(response) => response.error_code,
        GroupResponse::SyncGroup(response) => response.error_code,
        GroupResponse::Heartbeat(response) => response.error_code,
        GroupResponse::LeaveGroup(response) => response.error_code,
        GroupResponse::OffsetCommit(response) => response.topics[0].partitions[0].error_code,
        GroupResponse::OffsetFetch(response) if !response.groups.is_empty() => response.groups[0].error_code,
        // A version 1 response to a request with null topics has no error field.
        GroupResponse::OffsetFetch(response) if response.error_code == 0 => return None,
        GroupResponse::OffsetFetch(response) => response.error_code,
        GroupResponse::OffsetDelete(response) => response.error_code,
        GroupResponse::TxnOffsetCommit(response) => response.topics[0].partitions[0].error_code,
        GroupResponse::ListGroups(response) => response.error_code,
        GroupResponse::DescribeGroups(response) => response.groups[0].error_code,
        GroupResponse::DeleteGroups(response) => response.results[0].error_code,
    })
}

#[test]
fn nothing_is_served_before_the_log_is_read_and_after_leadership_is_lost() {
    let mut harness = Harness::new();
    harness.coordinator = coordinator(&GroupConfig::default(), 0);
    for (version, request) in every_request() {
        // The oldest transactional clients treat COORDINATOR_LOAD_IN_PROGRESS as fatal.
        let expected =
            if matches!(request, RequestKind::TxnOffsetCommit(_)) && version < 2 { 15 } else { 14 };
        let response = harness.call(version, request);
        assert!(error_code(&response).is_none_or(|code| code == expected), "{response:?}");
    }
    assert_eq!(harness.heartbeat("g", "m", 1), 0, "heartbeats succeed while the coordinator is loading");
    harness.coordinator.deactivate();
    for (version, request) in every_request() {
        let response = harness.call(version, request);
        assert!(error_code(&response).is_none_or(|code| code == 16), "{response:?}");
    }
    assert_eq!(harness.heartbeat("g", "m", 1), 16);
}

#[test]
fn waiting_requests_fail_when_leadership_is_lost() {
    let mut harness = Harness::new();
    harness.stable_group("s", 2);
    let (joining, member) = harness.join("g", "");
    harness.advance(3_000);
    assert_eq!(join_response(harness.response_to(joining)).error_code, 0);
    let (joining, _) = harness.join("j", "");
    harness.is_stalled = true;
    let waiting = [
        harness.send(5, sync_request("g", &member, 1, &[(&member, b"x")])),
        harness.send(9, commit_request("c", 1)),
        harness.send(9, fetch_request("c", &[("t", 0)], true)),
        joining,
    ];
    let deletion = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text("nowhere"))]);
    harness.call(2, RequestKind::DeleteGroups(deletion));
    harness.coordinator.deactivate();
    harness.drain();
    for call in waiting {
        assert_eq!(error_code(&harness.response_to(call).unwrap()), Some(16));
    }
    assert!(harness.pending_call_versions.is_empty());
    assert_eq!(harness.coordinator.next_deadline_ms(), None);
}

#[test]
fn a_late_result_for_a_former_coordinator_does_nothing() {
    let mut harness = Harness::new();
    harness.is_stalled = true;
    let call = harness.send(9, commit_request("g", 1));
    harness.coordinator.deactivate();
    harness.drain();
    assert_eq!(commit_code(harness.response_to(call)), 16);
    harness.commit_all();
    assert!(!harness.coordinator.is_active());
    assert_eq!(harness.coordinator.committed_offsets().count(), 0);
}

#[test]
fn members_keep_their_generation_after_a_failover() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.call(9, member_commit("g", &members[0], 1, 42));
    harness.advance(5_000);
    harness.fail_over();
    assert_eq!((harness.state_of("g"), harness.generation_of("g")), ("Stable", 1));
    for member in &members {
        assert_eq!(harness.heartbeat("g", member, 1), 0);
        let sync = sync_response(Some(harness.call(5, sync_request("g", member, 1, &[]))));
        assert_eq!(&sync.assignment[..], member.as_bytes());
    }
    assert_eq!(harness.coordinator.groups["g"].leader.as_deref(), Some(members[0].as_str()));
    assert_eq!(harness.fetch_offset("g"), 42);
    // The new coordinator restarted the members' sessions.
    harness.advance(9_999);
    assert_eq!(harness.state_of("g"), "Stable");
    harness.advance(1);
    assert_eq!(harness.state_of("g"), "Empty");
}

#[test]
fn a_group_that_is_too_large_for_a_lowered_limit_rebalances_when_loaded() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    harness.config.max_size = 1;
    harness.fail_over();
    assert_eq!(harness.state_of("g"), "PreparingRebalance");
    assert_eq!(harness.heartbeat("g", &members[0], 1), 27);
}

#[test]
fn a_static_member_keeps_its_new_id_over_a_failover() {
    let mut harness = Harness::new();
    let body = join_body("g", "").with_group_instance_id(Some(text("i")));
    let call = harness.send(9, RequestKind::JoinGroup(body.clone()));
    harness.advance(3_000);
    let first = join_response(harness.response_to(call)).member_id;
    harness.call(5, sync_request("g", &first, 1, &[(&first, b"x")]));
    let second = join_response(Some(harness.call(9, RequestKind::JoinGroup(body)))).member_id;
    harness.fail_over();
    assert_eq!(harness.heartbeat("g", &second, 1), 0);
    assert_eq!(harness.heartbeat("g", &first, 1), 25);
}

#[test]
fn a_corrupt_record_is_skipped_and_counted() {
    let mut harness = Harness::new();
    harness.stable_group("g", 1);
    harness.call(9, commit_request("h", 7));
    let mut new_coordinator = coordinator(&GroupConfig::default(), 1 << 64);
    assert!(new_coordinator.load(None, b"\x00\x02\x00\x05ab", Some(b"")).is_err());
    assert!(new_coordinator.load(None, b"\x00\x02\x00\x01g", Some(b"\x00\x03\x7f")).is_err());
    assert!(new_coordinator.load(None, b"\x00\x09", None).is_err());
    load(&mut new_coordinator, &harness.log);
    new_coordinator.activate(0, START_WALL_MS);
    assert_eq!(new_coordinator.unreadable_count(), 3);
    assert_eq!(new_coordinator.committed_offsets().collect::<Vec<_>>(), [("h", "t", 0, 7)]);
}

#[test]
fn live_records_contain_the_whole_state_including_appends_in_flight() {
    let mut harness = Harness::new();
    harness.stable_group("g", 2);
    for offset in 0..100 {
        harness.call(9, commit_request("h", offset));
    }
    harness.is_stalled = true;
    harness.send(9, commit_request("h", 100));
    let live: Vec<Record> = harness.coordinator.live_records().collect();
    assert_eq!(live.len(), 2);
    let mut new_coordinator = coordinator(&GroupConfig::default(), 1 << 64);
    load(&mut new_coordinator, &live);
    new_coordinator.activate(0, START_WALL_MS);
    assert_eq!(new_coordinator.committed_offsets().collect::<Vec<_>>(), [("h", "t", 0, 100)]);
    assert_eq!(new_coordinator.groups["g"].members.len(), 2);
}

#[test]
fn a_group_whose_first_record_fails_is_discarded() {
    let mut harness = Harness::new();
    harness.is_stalled = true;
    let call = harness.send(3, join_request("g", ""));
    harness.fail_one(AppendError::NotEnoughReplicas);
    assert_eq!(join_response(harness.response_to(call)).error_code, 15);
    assert_eq!(harness.state_of("g"), "none");
    assert_eq!(harness.coordinator.next_deadline_ms(), Some(600_000), "only the expiry timer is left");
}
