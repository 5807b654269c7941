//! Tests that ListGroups, DescribeGroups and DeleteGroups behave as in Kafka.

use kafka_protocol::messages::describe_groups_response::DescribedGroup;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{DeleteGroupsRequest, DescribeGroupsRequest, ListGroupsRequest};

use super::*;

/// Lists the groups that match these filters and maps each with `row`.
pub(super) fn list_groups_with<T>(
    harness: &mut Harness,
    states: &[&str],
    types: &[&str],
    row: impl Fn(&ListedGroup) -> T,
) -> Vec<T> {
    let request = ListGroupsRequest::default()
        .with_states_filter(states.iter().map(|state| text(state)).collect())
        .with_types_filter(types.iter().map(|name| text(name)).collect());
    match harness.call(5, RequestKind::ListGroups(request)) {
        GroupResponse::ListGroups(response) => response.groups.iter().map(row).collect(),
        other => panic!("not a ListGroups response: {other:?}"),
    }
}

fn list_groups(harness: &mut Harness, states: &[&str], types: &[&str]) -> Vec<(String, String, String)> {
    list_groups_with(harness, states, types, |group| {
        assert_eq!(group.group_type.as_str(), "classic");
        (group.group_id.to_string(), group.protocol_type.to_string(), group.group_state.to_string())
    })
}

pub(super) fn describe_group(harness: &mut Harness, version: i16, group: &str) -> DescribedGroup {
    let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(group))]);
    match harness.call(version, RequestKind::DescribeGroups(request)) {
        GroupResponse::DescribeGroups(mut response) => response.groups.remove(0),
        other => panic!("not a DescribeGroups response: {other:?}"),
    }
}

pub(super) fn delete_request(groups: &[&str]) -> RequestKind {
    let names = groups.iter().map(|group| GroupId(text(group))).collect();
    RequestKind::DeleteGroups(DeleteGroupsRequest::default().with_groups_names(names))
}

pub(super) fn delete_codes(response: Option<GroupResponse>) -> Vec<i16> {
    match response {
        Some(GroupResponse::DeleteGroups(response)) => {
            response.results.iter().map(|result| result.error_code).collect()
        }
        other => panic!("not a DeleteGroups response: {other:?}"),
    }
}

#[test]
fn groups_are_listed_by_state_and_type() {
    let mut harness = Harness::new();
    harness.stable_group("live", 1);
    harness.call(9, commit_request("simple", 1));
    let live = ("live".to_owned(), "consumer".to_owned(), "Stable".to_owned());
    let simple = ("simple".to_owned(), String::new(), "Empty".to_owned());
    assert_eq!(list_groups(&mut harness, &[], &[]), [live.clone(), simple.clone()]);
    assert_eq!(list_groups(&mut harness, &[" STABLE"], &[]), [live]);
    assert_eq!(list_groups(&mut harness, &["empty", "dead"], &["Classic"]), [simple]);
    assert_eq!(list_groups(&mut harness, &[], &["consumer"]), []);
    assert_eq!(list_groups(&mut harness, &["none"], &[]), []);
}

#[test]
fn the_pages_of_a_listing_are_bounded_and_have_every_group_once() {
    use chronik_net_codec::tags::GROUP_PAGE;

    let mut harness = Harness::new();
    let ids = Vec::from_iter((0..1_100).map(|number| format!("g{number:04}")));
    for id in &ids {
        harness.call(9, commit_request(id, 1));
    }
    let (mut next_start, mut listed, mut lengths) = (Some(Bytes::new()), Vec::new(), Vec::new());
    while let Some(start) = next_start {
        let request = ListGroupsRequest::default().with_unknown_tagged_field(GROUP_PAGE, start);
        let GroupResponse::ListGroups(mut page) = harness.call(5, RequestKind::ListGroups(request)) else {
            panic!("not a ListGroups response")
        };
        lengths.push(page.groups.len());
        listed.extend(page.groups.iter().map(|group| group.group_id.to_string()));
        next_start = page.unknown_tagged_fields.remove(&GROUP_PAGE);
    }
    assert_eq!(lengths, [64, 1_024, 12]);
    assert_eq!(listed, ids);
}

#[test]
fn a_group_that_is_not_yet_committed_is_not_shown() {
    let mut harness = Harness::new();
    harness.is_stalled = true;
    harness.send(9, commit_request("g", 1));
    assert_eq!(list_groups(&mut harness, &[], &[]), []);
    assert_eq!(describe_group(&mut harness, 6, "g").error_code, 69);
    harness.commit_all();
    assert_eq!(list_groups(&mut harness, &[], &[]).len(), 1);
}

#[test]
fn a_missing_group_is_dead_and_an_error_from_version_6_on() {
    let mut harness = Harness::new();
    for version in 0..=6 {
        let group = describe_group(&mut harness, version, "nowhere");
        let code = if version == 6 { 69 } else { 0 };
        assert_eq!((group.group_state.as_str(), group.error_code), ("Dead", code), "version {version}");
        assert_eq!(group.error_message.is_some(), version == 6);
    }
}

#[test]
fn a_group_requested_twice_is_described_once() {
    let mut harness = Harness::new();
    let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(text("g")); 3]);
    let GroupResponse::DescribeGroups(response) = harness.call(5, RequestKind::DescribeGroups(request))
    else {
        panic!("not a DescribeGroups response")
    };
    assert_eq!(response.groups.len(), 1);
}

#[test]
fn members_are_described_with_metadata_in_a_stable_group_only() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let group = describe_group(&mut harness, 5, "g");
    assert_eq!((group.group_state.as_str(), group.protocol_type.as_str()), ("Stable", "consumer"));
    assert_eq!((group.protocol_data.as_str(), group.members.len()), ("range", 2));
    let member = &group.members[0];
    assert!(members.contains(&member.member_id.to_string()));
    assert_eq!((member.client_id.as_str(), member.client_host.as_str()), ("client", "/10.0.0.1"));
    assert_eq!(member.member_metadata, subscription());
    assert_eq!(&member.member_assignment[..], member.member_id.as_bytes());
    harness.join("g", "");
    let group = describe_group(&mut harness, 5, "g");
    assert_eq!((group.group_state.as_str(), group.protocol_data.as_str()), ("PreparingRebalance", ""));
    assert!(group.members.iter().all(|member| member.member_metadata.is_empty()));
}

#[test]
fn only_empty_groups_are_deleted() {
    let mut harness = Harness::new();
    harness.stable_group("live", 1);
    harness.call(9, commit_request("simple", 1));
    let codes = delete_codes(Some(harness.call(2, delete_request(&["live", "simple", "nowhere", "simple"]))));
    assert_eq!(codes, [68, 0, 69, 69]);
    assert_eq!(harness.fetch_offset("simple"), -1);
    assert_eq!(list_groups(&mut harness, &[], &[]).len(), 1);
    harness.fail_over();
    assert_eq!((harness.state_of("simple"), harness.state_of("live")), ("none", "Stable"));
}

#[test]
fn a_group_rejects_writes_until_its_deletion_is_committed() {
    let mut harness = Harness::new();
    harness.call(9, commit_request("g", 1));
    harness.is_stalled = true;
    let call = harness.send(2, delete_request(&["g"]));
    assert!(harness.response_to(call).is_none());
    assert_eq!(harness.fetch_offset("g"), 1, "the group's offsets can still be read");
    assert_eq!(join_response(Some(harness.call(9, join_request("g", "")))).error_code, 15);
    assert_eq!(commit_code(Some(harness.call(9, commit_request("g", 2)))), 15);
    assert_eq!(delete_codes(Some(harness.call(2, delete_request(&["g"])))), [69]);
    harness.commit_all();
    assert_eq!(delete_codes(harness.response_to(call)), [0]);
    assert_eq!(harness.state_of("g"), "none");
}

#[test]
fn a_deletion_that_fails_leaves_the_group() {
    let mut harness = Harness::new();
    harness.call(9, commit_request("g", 1));
    harness.is_stalled = true;
    let call = harness.send(2, delete_request(&["g"]));
    harness.fail_one(AppendError::NotEnoughReplicas);
    assert_eq!(delete_codes(harness.response_to(call)), [15]);
    assert_eq!((harness.fetch_offset("g"), harness.state_of("g")), (1, "Empty"));
    // After a timeout, the outcome of the deletion is still open. The group stays `Dead` until the result of
    // the append is known.
    let call = harness.send(2, delete_request(&["g"]));
    harness.advance(5_000);
    assert_eq!(delete_codes(harness.response_to(call)), [15]);
    assert_eq!(harness.state_of("g"), "Dead");
    harness.commit_all();
    assert_eq!(harness.state_of("g"), "none");
}
