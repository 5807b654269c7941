//! Tests of joining, syncing, heartbeats, leaving and timeouts.

use super::*;

#[test]
fn a_member_without_an_id_must_rejoin_with_the_assigned_id() {
    let mut harness = Harness::new();
    let first = join_response(Some(harness.call(4, join_request("g", ""))));
    assert_eq!((first.error_code, first.generation_id), (79, -1));
    assert!(first.member_id.starts_with("client-"));
    let call = harness.send(4, join_request("g", &first.member_id));
    harness.advance(3_000);
    let second = join_response(harness.response_to(call));
    assert_eq!((second.error_code, second.generation_id), (0, 1));
    assert_eq!(second.member_id, first.member_id);
    assert_eq!((&second.leader, second.members.len()), (&first.member_id, 1));
    assert_eq!(second.members[0].metadata, subscription());
}

#[test]
fn versions_below_4_join_at_once() {
    for version in 0..4 {
        let mut harness = Harness::new();
        let call = harness.send(version, join_request("g", ""));
        assert!(
            harness.response_to(call).is_none(),
            "the response must wait for the initial rebalance delay"
        );
        harness.advance(3_000);
        let response = join_response(harness.response_to(call));
        assert_eq!((response.error_code, response.generation_id), (0, 1), "version {version}");
    }
}

#[test]
fn an_id_that_is_not_used_within_the_session_timeout_is_forgotten() {
    let mut harness = Harness::new();
    let member_id = join_response(Some(harness.call(9, join_request("g", "")))).member_id;
    harness.advance(10_000);
    let late = join_response(Some(harness.call(9, join_request("g", &member_id))));
    assert_eq!(late.error_code, 25);
}

#[test]
fn join_errors() {
    let rows: &[(&str, JoinGroupRequest, i16)] = &[
        ("session too short", join_body("g", "").with_session_timeout_ms(5_999), 26),
        ("session too long", join_body("g", "").with_session_timeout_ms(1_800_001), 26),
        ("no group id", join_body("", ""), 24),
        ("unknown member of an unknown group", join_body("nowhere", "m"), 25),
        ("unknown member of a group", join_body("g", "m"), 25),
        ("unknown instance", join_body("g", "m").with_group_instance_id(Some(text("i"))), 25),
        ("other protocol type", join_body("g", "").with_protocol_type(text("connect")), 23),
        ("no common protocol", join_body("g", "").with_protocols(vec![protocol("other")]), 23),
        ("no protocol", join_body("g", "").with_protocols(Vec::new()), 23),
        ("no protocol in a new group", join_body("h", "").with_protocols(Vec::new()), 23),
        ("too many protocols", join_body("g", "").with_protocols(vec![protocol("range"); 65]), 42),
        ("group id too long for a record", join_body(&"g".repeat(40_000), ""), 42),
    ];
    for (name, request, code) in rows {
        let mut harness = Harness::new();
        harness.stable_group("g", 1);
        let response = join_response(Some(harness.call(9, RequestKind::JoinGroup(request.clone()))));
        assert_eq!(response.error_code, *code, "{name}");
        assert_eq!((response.generation_id, response.protocol_name), (-1, None), "{name}");
    }
}

#[test]
fn a_rejected_join_creates_no_group() {
    let mut harness = Harness::new();
    harness.call(9, RequestKind::JoinGroup(join_body("h", "").with_protocols(Vec::new())));
    assert_eq!(harness.state_of("h"), "none");
    assert!(harness.log.is_empty());
}

#[test]
fn new_members_extend_the_initial_delay_up_to_the_rebalance_timeout() {
    let mut harness = Harness::new();
    let (first, _) = harness.join("g", "");
    harness.advance(2_000);
    let (second, _) = harness.join("g", "");
    harness.advance(1_000);
    assert!(harness.response_to(first).is_none(), "the second member extended the delay");
    harness.advance(3_000);
    assert_eq!(join_response(harness.response_to(first)).generation_id, 1);
    assert_eq!(join_response(harness.response_to(second)).generation_id, 1);

    // If new members keep arriving, the delay ends when the rebalance timeout of 60 s expires.
    let mut harness = Harness::new();
    let (first, _) = harness.join("g", "");
    for _ in 0..29 {
        harness.advance(2_000);
        harness.join("g", "");
        assert!(harness.response_to(first).is_none());
    }
    harness.advance(5_000);
    assert_eq!(join_response(harness.response_to(first)).members.len(), 30);
}

#[test]
fn the_protocol_is_chosen_by_vote() {
    let mut harness = Harness::new();
    let votes = [&["sticky", "range"][..], &["range", "sticky"], &["range", "sticky", "own"]];
    let calls: Vec<_> = votes
        .iter()
        .map(|names| {
            let protocols = names.iter().map(|name| protocol(name)).collect();
            harness.send(3, RequestKind::JoinGroup(join_body("g", "").with_protocols(protocols)))
        })
        .collect();
    harness.advance(6_000);
    for call in calls {
        assert_eq!(join_response(harness.response_to(call)).protocol_name.as_deref(), Some("range"));
    }
}

#[test]
fn only_the_leader_sees_the_members_and_followers_wait_for_its_assignment() {
    let mut harness = Harness::new();
    let joins: Vec<_> = (0..3).map(|_| harness.join("g", "")).collect();
    harness.advance(6_000);
    let responses: Vec<_> = joins.iter().map(|(call, _)| join_response(harness.response_to(*call))).collect();
    let leader = responses[0].leader.clone();
    for response in &responses {
        let expected = if response.member_id == leader { 3 } else { 0 };
        assert_eq!((response.members.len(), &response.leader), (expected, &leader));
    }
    assert_eq!(harness.state_of("g"), "CompletingRebalance");
    let (leaders, followers): (Vec<_>, Vec<_>) =
        responses.iter().map(|response| response.member_id.to_string()).partition(|id| *id == *leader);
    let follower = harness.send(5, sync_request("g", &followers[0], 1, &[]));
    assert!(harness.response_to(follower).is_none());
    harness.is_stalled = true;
    let assigned: [(&str, &[u8]); 1] = [(&followers[0], b"p0")];
    let leader = harness.send(5, sync_request("g", &leaders[0], 1, &assigned));
    assert!(
        harness.response_to(leader).is_none(),
        "the response must wait until the assignment is committed"
    );
    harness.commit_all();
    assert_eq!(&sync_response(harness.response_to(follower)).assignment[..], b"p0");
    assert_eq!(
        &sync_response(harness.response_to(leader)).assignment[..],
        b"",
        "the leader assigned nothing to itself"
    );
    assert_eq!(harness.state_of("g"), "Stable");
    // A late or repeated SyncGroup gets an immediate response.
    for _ in 0..2 {
        let again = sync_response(Some(harness.call(5, sync_request("g", &followers[1], 1, &[]))));
        assert_eq!((again.error_code, again.protocol_name.as_deref()), (0, Some("range")));
    }
}

#[test]
fn sync_errors() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    let member = members[0].as_str();
    let body = |group: &str, id: &str, generation| match sync_request(group, id, generation, &[]) {
        RequestKind::SyncGroup(body) => body,
        _ => unreachable!(),
    };
    let rows = [
        ("group", body("h", member, 1), 25),
        ("member", body("g", "m", 1), 25),
        ("generation", body("g", member, 2), 22),
        ("protocol type", body("g", member, 1).with_protocol_type(Some(text("connect"))), 23),
        ("protocol", body("g", member, 1).with_protocol_name(Some(text("other"))), 23),
        ("instance", body("g", member, 1).with_group_instance_id(Some(text("i"))), 25),
        ("group id", body("", member, 1), 24),
    ];
    for (name, request, code) in rows {
        assert_eq!(
            sync_response(Some(harness.call(5, RequestKind::SyncGroup(request)))).error_code,
            code,
            "{name}"
        );
    }
}

#[test]
fn heartbeat_error_codes() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    assert_eq!(harness.heartbeat("g", &members[0], 1), 0);
    assert_eq!(harness.heartbeat("g", &members[0], 2), 22);
    assert_eq!(harness.heartbeat("g", "m", 1), 25);
    assert_eq!(harness.heartbeat("h", &members[0], 1), 25);
    assert_eq!(harness.heartbeat("", &members[0], 1), 24);
    harness.join("g", "");
    assert_eq!(harness.heartbeat("g", &members[0], 1), 27);
}

#[test]
fn a_new_member_rebalances_the_group() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let (newcomer, _) = harness.join("g", "");
    assert_eq!(harness.state_of("g"), "PreparingRebalance");
    let calls = [newcomer, harness.join("g", &members[0]).0];
    assert!(harness.response_to(newcomer).is_none());
    let last = harness.join("g", &members[1]).0;
    for call in calls.into_iter().chain([last]) {
        assert_eq!(join_response(harness.response_to(call)).generation_id, 2);
    }
}

#[test]
fn a_member_that_does_not_rejoin_within_the_rebalance_timeout_is_removed() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let (newcomer, _) = harness.join("g", "");
    let (rejoin_call, _) = harness.join("g", &members[0]);
    for _ in 0..11 {
        harness.advance(5_000);
        assert_eq!(harness.heartbeat("g", &members[1], 1), 27, "the member heartbeats but does not rejoin");
    }
    harness.advance(5_000);
    for call in [newcomer, rejoin_call] {
        assert_eq!(join_response(harness.response_to(call)).generation_id, 2);
    }
    assert_eq!(harness.heartbeat("g", &members[1], 1), 25);
}

#[test]
fn heartbeats_and_commits_extend_a_session_until_it_expires() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    harness.advance(9_000);
    harness.heartbeat("g", &members[0], 1);
    let commit = harness.call(9, member_commit("g", &members[1], 1, 5));
    assert_eq!(commit_code(Some(commit)), 0);
    harness.advance(9_000);
    assert_eq!(harness.state_of("g"), "Stable");
    harness.heartbeat("g", &members[0], 1);
    harness.advance(2_000);
    assert_eq!(
        harness.state_of("g"),
        "PreparingRebalance",
        "the second member sent nothing for 10 s, so its session expired"
    );
    let (call, _) = harness.join("g", &members[0]);
    assert_eq!(join_response(harness.response_to(call)).members.len(), 1);
}

#[test]
fn a_member_that_waits_for_others_does_not_expire() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let (waiting, _) = harness.join("g", &members[0]);
    for _ in 0..10 {
        harness.advance(5_000);
        harness.heartbeat("g", &members[1], 1);
    }
    assert!(
        harness.response_to(waiting).is_none(),
        "the member must still be waiting after 50 s, although its session timeout is 10 s"
    );
    harness.join("g", &members[1]);
    assert_eq!(join_response(harness.response_to(waiting)).error_code, 0);
}

#[test]
fn a_member_that_never_syncs_is_removed_after_the_rebalance_timeout() {
    let mut harness = Harness::new();
    let joins: Vec<_> = (0..2).map(|_| harness.join("g", "")).collect();
    harness.advance(6_000);
    let leader = join_response(harness.response_to(joins[0].0)).leader.to_string();
    let unsynced_member = joins.iter().map(|(_, id)| id.clone()).find(|id| *id != leader).unwrap();
    harness.call(5, sync_request("g", &leader, 1, &[(&leader, b"all")]));
    for _ in 0..12 {
        harness.heartbeat("g", &unsynced_member, 1);
        harness.heartbeat("g", &leader, 1);
        harness.advance(5_000);
    }
    assert_eq!(harness.heartbeat("g", &unsynced_member, 1), 25);
    assert_eq!(harness.heartbeat("g", &leader, 1), 27);
}

#[test]
fn a_member_that_rejoins_unchanged_gets_the_current_generation() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let again = join_response(Some(harness.call(9, join_request("g", &members[1]))));
    assert_eq!((again.generation_id, again.members.len()), (1, 0));
    assert_eq!(harness.state_of("g"), "Stable");
    // Changed metadata starts a rebalance, as does any JoinGroup from the leader.
    let changed = join_body("g", &members[1]).with_protocols(vec![protocol("range"), protocol("sticky")]);
    harness.send(9, RequestKind::JoinGroup(changed));
    assert_eq!(harness.state_of("g"), "PreparingRebalance");
    let (leader, _) = harness.join("g", &members[0]);
    assert_eq!(join_response(harness.response_to(leader)).generation_id, 2);
}

#[test]
fn a_leaders_join_rebalances_a_stable_group() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    harness.join("g", &members[0]);
    assert_eq!(harness.state_of("g"), "PreparingRebalance");
}

#[test]
fn a_rebalance_during_the_sync_phase_makes_waiting_members_rejoin() {
    let mut harness = Harness::new();
    let joins: Vec<_> = (0..2).map(|_| harness.join("g", "")).collect();
    harness.advance(6_000);
    let leader = join_response(harness.response_to(joins[0].0)).leader.to_string();
    let follower = joins.iter().map(|(_, id)| id.clone()).find(|id| *id != leader).unwrap();
    let waiting = harness.send(5, sync_request("g", &follower, 1, &[]));
    harness.is_stalled = true;
    let persisting = harness.send(5, sync_request("g", &leader, 1, &[(&leader, b"all")]));
    harness.join("g", "");
    assert_eq!(sync_response(harness.response_to(waiting)).error_code, 27);
    assert_eq!(sync_response(harness.response_to(persisting)).error_code, 27);
    harness.commit_all();
    assert_eq!(
        harness.state_of("g"),
        "PreparingRebalance",
        "the late assignment of generation 1 must be ignored"
    );
}

#[test]
fn an_assignment_of_the_previous_generation_does_not_end_the_sync_phase() {
    let mut harness = Harness::new();
    let (_, member) = harness.join("g", "");
    harness.advance(3_000);
    harness.is_stalled = true;
    harness.send(5, sync_request("g", &member, 1, &[(&member, b"old")]));
    let changed = join_body("g", &member).with_protocols(vec![protocol("sticky"), protocol("range")]);
    let call = harness.send(9, RequestKind::JoinGroup(changed));
    assert_eq!(join_response(harness.response_to(call)).generation_id, 2);
    harness.commit_all();
    assert_eq!(harness.state_of("g"), "CompletingRebalance");
    let RequestKind::SyncGroup(request) = sync_request("g", &member, 2, &[(&member, b"new")]) else {
        unreachable!()
    };
    let call = harness.send(5, RequestKind::SyncGroup(request.with_protocol_name(Some(text("sticky")))));
    harness.commit_all();
    assert_eq!(&sync_response(harness.response_to(call)).assignment[..], b"new");
}

#[test]
fn an_assignment_that_cannot_be_stored_fails_the_sync_and_rebalances() {
    let mut harness = Harness::new();
    let (call, member) = harness.join("g", "");
    harness.advance(3_000);
    assert_eq!(join_response(harness.response_to(call)).error_code, 0);
    harness.is_stalled = true;
    let call = harness.send(5, sync_request("g", &member, 1, &[(&member, b"all")]));
    harness.fail_one(AppendError::NotEnoughReplicas);
    assert_eq!(sync_response(harness.response_to(call)).error_code, 15);
    assert_eq!(harness.heartbeat("g", &member, 1), 27);
    let (call, _) = harness.join("g", &member);
    assert_eq!(join_response(harness.response_to(call)).generation_id, 2);
}

#[test]
fn an_assignment_that_is_not_committed_in_time_fails_the_sync() {
    let mut harness = Harness::new();
    let (_, member) = harness.join("g", "");
    harness.advance(3_000);
    harness.is_stalled = true;
    let call = harness.send(5, sync_request("g", &member, 1, &[(&member, b"all")]));
    harness.advance(4_999);
    assert!(harness.response_to(call).is_none());
    harness.advance(1);
    assert_eq!(sync_response(harness.response_to(call)).error_code, 15);
}

#[test]
fn leaving_rebalances_and_the_last_to_leave_empties_the_group() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let response = leave_response(Some(harness.call(5, leave_request("g", &[(&members[1], None)]))));
    assert_eq!((response.error_code, response.members[0].error_code), (0, 0));
    assert_eq!(harness.heartbeat("g", &members[0], 1), 27);
    harness.is_stalled = true;
    let last = harness.send(5, leave_request("g", &[(&members[0], None)]));
    assert!(harness.response_to(last).is_none(), "the empty group is persisted first");
    harness.commit_all();
    assert_eq!(leave_response(harness.response_to(last)).members[0].error_code, 0);
    assert_eq!((harness.state_of("g"), harness.generation_of("g")), ("Empty", 2));
}

#[test]
fn leaving_by_version() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let single = |id: &str| {
        let body = LeaveGroupRequest::default().with_group_id(GroupId(text("g"))).with_member_id(text(id));
        RequestKind::LeaveGroup(body)
    };
    let unknown = leave_response(Some(harness.call(1, single("m"))));
    assert_eq!((unknown.error_code, unknown.members.len()), (25, 0));
    assert_eq!(leave_response(Some(harness.call(2, single(&members[0])))).error_code, 0);
    let batch = leave_response(Some(
        harness.call(3, leave_request("g", &[("m", None), (&members[1], None), ("", Some("i"))])),
    ));
    let codes: Vec<_> = batch.members.iter().map(|member| member.error_code).collect();
    assert_eq!((batch.error_code, codes), (0, vec![25, 0, 25]));
    let unknown_group = leave_response(Some(harness.call(5, leave_request("h", &[("m", None)]))));
    assert_eq!((unknown_group.error_code, unknown_group.members[0].error_code), (0, 25));
}

#[test]
fn a_pending_member_can_leave() {
    let mut harness = Harness::new();
    let member_id = join_response(Some(harness.call(9, join_request("g", "")))).member_id;
    let response = leave_response(Some(harness.call(5, leave_request("g", &[(&member_id, None)]))));
    assert_eq!(response.members[0].error_code, 0);
    assert_eq!(join_response(Some(harness.call(9, join_request("g", &member_id)))).error_code, 25);
}

#[test]
fn group_max_size_is_enforced() {
    let mut harness = Harness::with_config(GroupConfig { max_size: 2, ..GroupConfig::default() });
    let members = harness.stable_group("g", 2);
    let third = join_response(Some(harness.call(3, join_request("g", ""))));
    assert_eq!((third.error_code, third.member_id.as_str()), (81, ""));
    assert_eq!(harness.heartbeat("g", &members[0], 1), 0, "the existing members are not affected");
    // During the join phase, only members that have joined count.
    harness.join("g", &members[0]);
    let newcomer = harness.send(3, join_request("g", ""));
    assert!(harness.response_to(newcomer).is_none());
    let late = harness.send(9, join_request("g", &members[1]));
    assert_eq!(join_response(harness.response_to(late)).error_code, 81);
    assert_eq!(join_response(harness.response_to(newcomer)).error_code, 0);
    assert_eq!(harness.heartbeat("g", &members[1], 1), 25, "the last member to rejoin is removed");
}

#[test]
fn the_first_join_of_a_member_waits_five_minutes_at_most() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    let long_timeout_join =
        join_body("g", "").with_rebalance_timeout_ms(1_000_000).with_session_timeout_ms(1_800_000);
    let member_id =
        join_response(Some(harness.call(9, RequestKind::JoinGroup(long_timeout_join.clone())))).member_id;
    let call = harness.send(9, RequestKind::JoinGroup(long_timeout_join.with_member_id(member_id)));
    for _ in 0..59 {
        harness.advance(5_000);
        harness.heartbeat("g", &members[0], 1);
    }
    assert!(harness.response_to(call).is_none());
    harness.advance(5_000);
    assert_eq!(join_response(harness.response_to(call)).error_code, 25);
}

#[test]
fn a_request_superseded_by_its_retry_gets_a_response() {
    let mut harness = Harness::new();
    let (first, member) = harness.join("g", "");
    let (second, _) = harness.join("g", &member);
    assert_eq!(join_response(harness.response_to(first)).error_code, 27);
    harness.advance(3_000);
    assert_eq!(join_response(harness.response_to(second)).error_code, 0);
    harness.is_stalled = true;
    let first = harness.send(5, sync_request("g", &member, 1, &[(&member, b"x")]));
    let second = harness.send(5, sync_request("g", &member, 1, &[(&member, b"x")]));
    assert_eq!(sync_response(harness.response_to(first)).error_code, 27);
    harness.commit_all();
    assert_eq!(&sync_response(harness.response_to(second)).assignment[..], b"x");
}
