//! Static membership (KIP-345, KIP-814).

use super::*;

fn static_join(group: &str, instance: &str, member_id: &str, protocols: &[&str]) -> RequestKind {
    let protocols = protocols.iter().map(|name| protocol(name)).collect();
    RequestKind::JoinGroup(
        join_body(group, member_id).with_group_instance_id(Some(text(instance))).with_protocols(protocols),
    )
}

/// Creates a stable group of two static members, `a` and `b`. Returns their member ids and the index of the
/// leader.
fn static_pair(harness: &mut Harness) -> ([String; 2], usize) {
    let calls = ["a", "b"].map(|name| harness.send(9, static_join("g", name, "", &["range", "sticky"])));
    harness.advance(6_000);
    let responses = calls.map(|call| join_response(harness.response_to(call)));
    assert!(responses[0].member_id.starts_with("a-"), "the member id starts with the instance id");
    let leader = usize::from(responses[1].member_id == responses[1].leader);
    let ids = responses.map(|response| response.member_id.to_string());
    let assigned: Vec<_> = ids.iter().map(|id| (id.as_str(), id.as_bytes())).collect();
    for index in [1 - leader, leader] {
        let assignments = if index == leader { &assigned[..] } else { &[] };
        harness.send(5, sync_request("g", &ids[index], 1, assignments));
    }
    assert_eq!(harness.state_of("g"), "Stable");
    (ids, leader)
}

#[test]
fn a_static_member_needs_no_second_join() {
    let mut harness = Harness::new();
    let call = harness.send(9, static_join("g", "a", "", &["range"]));
    harness.advance(3_000);
    assert_eq!(join_response(harness.response_to(call)).error_code, 0);
}

#[test]
fn a_static_member_returns_without_a_rebalance_once_its_new_id_is_persisted() {
    for version in [5, 9] {
        let mut harness = Harness::new();
        let (ids, leader) = static_pair(&mut harness);
        let follower = ["a", "b"][1 - leader];
        let previous_id = &ids[1 - leader];
        harness.is_stalled = true;
        let call = harness.send(version, static_join("g", follower, "", &["range", "sticky"]));
        assert!(harness.response_to(call).is_none());
        harness.commit_all();
        let response = join_response(harness.response_to(call));
        assert_eq!((response.error_code, response.generation_id, response.skip_assignment), (0, 1, false));
        assert_ne!(response.member_id.as_str(), previous_id);
        assert_eq!((response.leader.as_str(), response.members.len()), (ids[leader].as_str(), 0));
        assert_eq!(harness.state_of("g"), "Stable");
        // The member keeps the assignment of its previous member id.
        let sync = sync_response(Some(harness.call(5, sync_request("g", &response.member_id, 1, &[]))));
        assert_eq!(&sync.assignment[..], previous_id.as_bytes());
        assert_eq!(harness.heartbeat("g", previous_id, 1), 25);
    }
}

#[test]
fn a_rejoining_static_leader_skips_the_assignment() {
    let rows = [(9, true), (8, false)];
    for (version, skips) in rows {
        let mut harness = Harness::new();
        let (ids, leader) = static_pair(&mut harness);
        let call = harness.send(version, static_join("g", ["a", "b"][leader], "", &["range", "sticky"]));
        let response = join_response(harness.response_to(call));
        assert_eq!((response.error_code, response.skip_assignment), (0, skips));
        if skips {
            assert_eq!((&response.leader, response.members.len()), (&response.member_id, 2));
        } else {
            assert_eq!(
                response.leader.as_str(),
                ids[leader],
                "an old client must not be reported as the leader"
            );
        }
    }
}

#[test]
fn the_previous_member_id_is_fenced() {
    let mut harness = Harness::new();
    let (ids, leader) = static_pair(&mut harness);
    let (name, previous_id) = (["a", "b"][1 - leader], ids[1 - leader].clone());
    harness.join_successfully(static_join("g", name, "", &["range", "sticky"]));
    let join = harness.call(9, static_join("g", name, &previous_id, &["range", "sticky"]));
    assert_eq!(join_response(Some(join)).error_code, 82);
    let heartbeat = HeartbeatRequest::default()
        .with_group_id(GroupId(text("g")))
        .with_member_id(text(&previous_id))
        .with_group_instance_id(Some(text(name)))
        .with_generation_id(1);
    let expected = kafka_protocol::messages::HeartbeatResponse::default().with_error_code(82);
    assert_eq!(harness.call(4, RequestKind::Heartbeat(heartbeat)), GroupResponse::Heartbeat(expected));
    let commit = commit_body("g", 1)
        .with_member_id(text(&previous_id))
        .with_group_instance_id(Some(text(name)))
        .with_generation_id_or_member_epoch(1);
    assert_eq!(commit_code(Some(harness.call(9, RequestKind::OffsetCommit(commit)))), 82);
    let leave = leave_response(Some(harness.call(5, leave_request("g", &[(&previous_id, Some(name))]))));
    assert_eq!(leave.members[0].error_code, 82);
}

impl Harness {
    fn join_successfully(&mut self, kind: RequestKind) {
        let call = self.send(9, kind);
        assert_eq!(join_response(self.response_to(call)).error_code, 0);
    }
}

#[test]
fn a_join_that_waits_is_fenced_when_the_instance_joins_again() {
    let mut harness = Harness::new();
    let first = harness.send(9, static_join("g", "a", "", &["range"]));
    let second = harness.send(9, static_join("g", "a", "", &["range"]));
    assert_eq!(join_response(harness.response_to(first)).error_code, 82);
    harness.advance(6_000);
    assert_eq!(join_response(harness.response_to(second)).error_code, 0);
}

#[test]
fn a_static_member_that_changes_the_groups_protocol_rebalances_it() {
    let mut harness = Harness::new();
    let (_, leader) = static_pair(&mut harness);
    let call = harness.send(9, static_join("g", ["a", "b"][1 - leader], "", &["sticky"]));
    assert!(harness.response_to(call).is_none());
    assert_eq!(harness.state_of("g"), "PreparingRebalance");
}

#[test]
fn a_static_member_that_returns_during_the_sync_phase_rebalances() {
    let mut harness = Harness::new();
    let calls = ["a", "b"].map(|name| harness.send(9, static_join("g", name, "", &["range"])));
    harness.advance(6_000);
    for call in calls {
        assert_eq!(join_response(harness.response_to(call)).generation_id, 1);
    }
    harness.send(9, static_join("g", "a", "", &["range"]));
    assert_eq!(harness.state_of("g"), "PreparingRebalance");
}

#[test]
fn a_new_id_that_cannot_be_persisted_is_reverted() {
    let mut harness = Harness::new();
    let (ids, leader) = static_pair(&mut harness);
    harness.is_stalled = true;
    let call = harness.send(9, static_join("g", ["a", "b"][leader], "", &["range", "sticky"]));
    harness.fail_one(AppendError::NotEnoughReplicas);
    let response = join_response(harness.response_to(call));
    assert_eq!((response.error_code, response.member_id.as_str()), (15, ""));
    harness.is_stalled = false;
    assert_eq!(harness.heartbeat("g", &ids[leader], 1), 0, "the previous member id is still valid");
    assert_eq!(harness.coordinator.groups["g"].leader.as_deref(), Some(ids[leader].as_str()));
}

#[test]
fn an_administrator_removes_a_static_member_by_its_instance() {
    let mut harness = Harness::new();
    let (ids, _) = static_pair(&mut harness);
    let response = leave_response(Some(harness.call(5, leave_request("g", &[("", Some("a"))]))));
    assert_eq!((response.members[0].error_code, response.members[0].member_id.as_str()), (0, ""));
    assert_eq!(harness.heartbeat("g", &ids[0], 1), 25);
    assert_eq!(harness.heartbeat("g", &ids[1], 1), 27);
}

#[test]
fn a_static_member_stays_through_a_rebalance_until_its_session_ends() {
    let mut harness = Harness::new();
    let (ids, leader) = static_pair(&mut harness);
    // The leader rejoins. The other member does not, but keeps sending heartbeats until the rebalance
    // timeout.
    let call = harness.send(9, static_join("g", ["a", "b"][leader], &ids[leader], &["range", "sticky"]));
    for _ in 0..12 {
        harness.advance(5_000);
        harness.heartbeat("g", &ids[1 - leader], 1);
    }
    let response = join_response(harness.response_to(call));
    assert_eq!(
        (response.generation_id, response.members.len()),
        (2, 2),
        "both members are in the new generation"
    );
}
