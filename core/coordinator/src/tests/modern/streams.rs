//! Tests of streams groups. Subtopology 0 joins `t` and `u` and writes to `moved`. Subtopology 1 reads
//! `moved` and is stateful.

use super::*;

/// Returns the heartbeat with which a member joins. The first letter of the member id is its process id.
pub(super) fn join_heartbeat(member: &str) -> StreamsHeartbeat {
    let internal = |name: &str| vec![InternalTopic { name: name.into(), ..Default::default() }];
    let copartitions = vec![Copartition { sources: vec![0, 1], ..Default::default() }];
    let subtopologies = vec![
        Subtopology {
            id: "0".into(),
            sources: vec!["t".into(), "u".into()],
            repartition_sinks: vec!["moved".into()],
            copartitions,
            ..Default::default()
        },
        Subtopology {
            id: "1".into(),
            repartition_sources: internal("moved"),
            changelogs: internal("state"),
            ..Default::default()
        },
    ];
    StreamsHeartbeat {
        group_id: "g".into(),
        member_id: member.into(),
        rebalance_timeout_ms: 20_000,
        topology: Some(Topology { epoch: 0, subtopologies }),
        active: Some(Vec::new()),
        standby: Some(Vec::new()),
        warmup: Some(Vec::new()),
        process_id: Some(member[..1].into()),
        endpoint: Some(UserEndpoint { host: member[..1].into(), port: 1 }),
        ..Default::default()
    }
}

fn statuses(response: &StreamsHeartbeatResponse) -> Vec<i8> {
    response.status.iter().flatten().map(|status| status.code).collect()
}

fn tasks_of(list: &Option<TaskIds>) -> Vec<(Arc<str>, i32)> {
    list.iter()
        .flatten()
        .flat_map(|row| row.partitions.iter().map(|number| (row.of.clone(), *number)))
        .collect()
}

fn harness_with_topics() -> Harness {
    let mut harness = Harness::modern();
    ["u", "moved", "state"].into_iter().zip(3..).for_each(|(name, id)| harness.set_topic(name, id, 6));
    harness
}

#[test]
fn members_get_the_status_that_blocks_the_topology_across_failovers() {
    let mut harness = Harness::modern();
    let steps: [(&str, usize, &[i8], &[&str]); 6] = [
        ("other", 1, &[1], &[]),
        ("u", 4, &[2], &[]),
        ("u", 6, &[3], &["moved", "state"]),
        ("moved", 6, &[3], &["state"]),
        ("state", 5, &[2], &[]),
        ("state", 6, &[], &[]),
    ];
    for ((name, count, status, missing), id) in steps.into_iter().zip(3..) {
        harness.set_topic(name, id, count);
        let response = request!(harness, StreamsGroupHeartbeat, join_heartbeat("a"));
        assert_eq!(statuses(&response), status, "{name}");
        assert!(
            response
                .missing_topics
                .0
                .iter()
                .map(|topic| (&*topic.name, topic.partitions))
                .eq(missing.iter().map(|name| (*name, 6)))
        );
        harness.fail_over_with_rewritten_log();
        let group = request!(harness, StreamsGroupDescribe, describe_request()).groups.remove(0);
        assert_eq!(
            (tasks_of(&response.active).len(), &*group.state),
            if status.is_empty() { (12, "Stable") } else { (0, "NotReady") }
        );
        assert!(group.topology.is_some());
    }
    harness.assert_survives_corruption();
}

#[test]
fn no_task_is_active_twice_nor_in_one_process_twice() {
    let (mut harness, ids) = (harness_with_topics(), ["a1", "a2", "b1", "c1"]);
    let mut heartbeats = ids.map(join_heartbeat);
    let mut endpoints = Vec::new();
    for (member_count, standby_count, standby_task_count) in
        [(2, 1, 0), (3, 1, 6), (4, 1, 6), (4, 2, 12), (4, 0, 0)]
    {
        harness.configure(|settings| settings.standby_count = standby_count);
        for index in (0..member_count).cycle().take(20) {
            let response = request!(harness, StreamsGroupHeartbeat, heartbeats[index].clone());
            let heartbeat = &mut heartbeats[index];
            (heartbeat.member_epoch, heartbeat.topology, endpoints) =
                (response.member_epoch, None, response.endpoints.unwrap());
            (heartbeat.active, heartbeat.standby) =
                (response.active.or(heartbeat.active.take()), response.standby.or(heartbeat.standby.take()));
            let active: Vec<_> =
                heartbeats.iter().flat_map(|heartbeat| tasks_of(&heartbeat.active)).collect();
            let process_a_tasks: Vec<_> = heartbeats[..2]
                .iter()
                .flat_map(|heartbeat| [&heartbeat.active, &heartbeat.standby])
                .flat_map(tasks_of)
                .collect();
            assert!(
                [active, process_a_tasks]
                    .iter()
                    .all(|tasks| std::collections::BTreeSet::from_iter(tasks).len() == tasks.len())
            );
        }
        assert!(
            heartbeats[..member_count]
                .iter()
                .all(|heartbeat| tasks_of(&heartbeat.active).len() == 12 / member_count)
        );
        assert_eq!(
            heartbeats.iter().flat_map(|heartbeat| tasks_of(&heartbeat.standby)).count(),
            standby_task_count
        );
        assert_eq!(
            endpoints.len(),
            member_count - 1,
            "the two threads of one process must share one endpoint"
        );
    }
}

#[test]
fn the_first_assignment_is_delayed_and_a_shutdown_lasts_until_all_members_leave() {
    let mut harness = harness_with_topics();
    harness.configure(|settings| settings.initial_delay_ms = 3_000);
    for _ in 0..2 {
        assert_eq!(statuses(&request!(harness, StreamsGroupHeartbeat, join_heartbeat("a"))), [5]);
        harness.advance(3_001);
        request!(
            harness,
            StreamsGroupHeartbeat,
            StreamsHeartbeat { shutdown_application: true, ..join_heartbeat("b") }
        );
        assert_eq!(statuses(&request!(harness, StreamsGroupHeartbeat, join_heartbeat("a"))), [4]);
        harness.advance(45_001);
    }
}

#[test]
fn invalid_topologies_and_classic_members_are_rejected() {
    let mut harness = harness_with_topics();
    let members = harness.stable_group("g", 1);
    assert_eq!(request!(harness, StreamsGroupHeartbeat, join_heartbeat("a")).fault.code, 69);
    harness.call(5, leave_request("g", &[(&members[0], None)]));
    let mut error_code_with = |change: fn(&mut Vec<Subtopology>)| {
        let mut heartbeat = join_heartbeat("a");
        change(&mut heartbeat.topology.as_mut().unwrap().subtopologies);
        request!(harness, StreamsGroupHeartbeat, heartbeat).fault.code
    };
    assert_eq!(error_code_with(|subtopologies| subtopologies[1].changelogs[0].partitions = 3), 130);
    assert_eq!(error_code_with(|subtopologies| subtopologies[0].repartition_sinks.clear()), 130);
    assert_eq!(error_code_with(|subtopologies| subtopologies[0].sources.push("t".into())), 130);
    assert_eq!(error_code_with(|subtopologies| subtopologies[0].copartitions[0].sources.push(-1)), 130);
    assert_eq!(error_code_with(|subtopologies| subtopologies[0].id = "0".repeat(256).into()), 42);
    assert_eq!(
        [
            error_code_with(|_| {}),
            error_code_with(|subtopologies| subtopologies.reverse()),
            error_code_with(|subtopologies| subtopologies.truncate(1))
        ],
        [0, 0, 42]
    );
    assert_eq!(join_response(Some(harness.call(9, join_request("g", "")))).error_code, 23);
}

#[test]
fn a_static_member_that_returns_keeps_its_tasks_across_a_failover() {
    let mut harness = harness_with_topics();
    let offsets = Some(vec![TaskOffset { subtopology_id: "1".into(), partition: 0, offset: 7 }]);
    let joining = |id| StreamsHeartbeat {
        instance_id: Some("host".into()),
        task_offsets: offsets.clone(),
        ..join_heartbeat(id)
    };
    let first = request!(harness, StreamsGroupHeartbeat, joining("a1"));
    assert_eq!(tasks_of(&first.active).len(), 12);
    let duplicate = request!(harness, StreamsGroupHeartbeat, joining("a2"));
    assert_eq!(duplicate.fault.code, chronik_net_codec::ErrorCode::UnreleasedInstanceId.code());
    let static_leave = StreamsHeartbeat { member_epoch: -2, topology: None, ..joining("a1") };
    assert_eq!(request!(harness, StreamsGroupHeartbeat, static_leave.clone()).member_epoch, -2);
    harness.fail_over_with_rewritten_log();
    let again = request!(harness, StreamsGroupHeartbeat, joining("a2"));
    assert_eq!((again.member_epoch, tasks_of(&again.active)), (first.member_epoch, tasks_of(&first.active)));
    assert_eq!(
        request!(harness, StreamsGroupHeartbeat, static_leave).fault.code,
        chronik_net_codec::ErrorCode::FencedInstanceId.code()
    );
    let members = request!(harness, StreamsGroupDescribe, describe_request()).groups.remove(0).members;
    assert!(members.iter().map(|member| member.instance_id.as_deref()).eq([Some("host")]));
}
