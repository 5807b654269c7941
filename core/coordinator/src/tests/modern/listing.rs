//! ListGroups, DescribeGroups and DeleteGroups over groups of all four kinds.

use super::*;
use crate::tests::group_listing::{delete_codes, delete_request, describe_group, list_groups_with};

const KINDS: [&str; 4] = ["classic", "consumer", "share", "streams"];

/// Makes a member join or leave one group of each modern kind. Each group is named after its kind.
fn heartbeat_all(harness: &mut Harness, member: &str, member_epoch: i32) {
    let consumer = ConsumerHeartbeat { group_id: "consumer".into(), ..heartbeat(member, member_epoch, &[]) };
    let share = ShareHeartbeat {
        group_id: "share".into(),
        member_id: member.into(),
        member_epoch,
        rack_id: None,
        topic_names: Some(vec!["missing".into()]),
    };
    let mut streams =
        StreamsHeartbeat { group_id: "streams".into(), member_epoch, ..streams::join_heartbeat(member) };
    streams.topology.take_if(|_| member_epoch != 0);
    let errors = [
        request!(harness, ConsumerGroupHeartbeat, consumer).fault,
        request!(harness, ShareGroupHeartbeat, share).fault,
        request!(harness, StreamsGroupHeartbeat, streams).fault,
    ];
    assert!(errors.iter().all(|error| error.is_none()), "{errors:?}");
}

/// Returns the kinds of the groups that match these filters.
fn kinds(harness: &mut Harness, states: &[&str], types: &[&str]) -> Vec<String> {
    let mut found = list_groups_with(harness, states, types, |group| {
        assert_eq!(group.group_id.0, group.group_type);
        group.group_type.to_string()
    });
    found.sort();
    found
}

/// Returns the error code and state of the three modern groups, each from its own describe API.
fn states(harness: &mut Harness) -> [(i16, String); 3] {
    let describe_request = |id: &str| DescribeGroups { group_ids: vec![id.into()], ..Default::default() };
    let consumer = request!(harness, ConsumerGroupDescribe, describe_request("consumer")).groups.remove(0);
    let share = request!(harness, ShareGroupDescribe, describe_request("share")).groups.remove(0);
    let streams = request!(harness, StreamsGroupDescribe, describe_request("streams")).groups.remove(0);
    [(consumer.fault, consumer.state), (share.fault, share.state), (streams.fault, streams.state)]
        .map(|(error, state)| (error.code, state.to_string()))
}

#[test]
fn each_group_kind_is_listed_described_and_deleted() {
    let mut harness = Harness::modern();
    assert_eq!(states(&mut harness).map(|(code, _)| code), [69; 3]);
    let classic = harness.stable_group("classic", 1);
    ["a", "b"].into_iter().for_each(|member| heartbeat_all(&mut harness, member, 0));
    assert_eq!(states(&mut harness).map(|(_, state)| state), ["Reconciling", "Stable", "NotReady"]);
    assert_eq!(kinds(&mut harness, &[], &[]), KINDS);
    for kind in KINDS {
        assert_eq!(kinds(&mut harness, &[], &[&kind.to_uppercase()]), [kind]);
    }
    assert_eq!(kinds(&mut harness, &["stable"], &[]), ["classic", "share"]);
    assert_eq!(kinds(&mut harness, &["RECONCILING", "notready"], &[]), ["consumer", "streams"]);
    assert_eq!(kinds(&mut harness, &["stable", "reconciling"], &["consumer", "streams"]), ["consumer"]);
    assert!(kinds(&mut harness, &["empty"], &[]).is_empty());
    for (kind, (version, code)) in KINDS[1..].iter().flat_map(|kind| [(kind, (5, 0)), (kind, (6, 69))]) {
        let group = describe_group(&mut harness, version, kind);
        assert_eq!(
            (group.group_state.as_str(), group.error_code),
            ("Dead", code),
            "{kind}, version {version}"
        );
    }
    assert_eq!(
        request!(
            harness,
            StreamsGroupDescribe,
            DescribeGroups { group_ids: vec!["share".into()], ..describe_request() }
        )
        .groups[0]
            .fault
            .code,
        69
    );
    assert_eq!(delete_codes(Some(harness.call(2, delete_request(&KINDS)))), [68; 4]);

    harness.call(5, leave_request("classic", &[(&classic[0], None)]));
    ["a", "b"].into_iter().for_each(|member| heartbeat_all(&mut harness, member, -1));
    harness.fail_over();
    assert_eq!(states(&mut harness), [(); 3].map(|()| (0, "Empty".to_owned())));
    assert_eq!(kinds(&mut harness, &["empty"], &[]), KINDS);
    assert_eq!(delete_codes(Some(harness.call(2, delete_request(&KINDS)))), [0; 4]);
    assert_eq!((kinds(&mut harness, &[], &[]).len(), harness.coordinator.live_records().count()), (0, 0));
}
