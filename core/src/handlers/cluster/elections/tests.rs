//! Tests of the per-partition results of ElectLeaders. The expected rows are those that Kafka 4.3.1 returns.

use chronik_core_health::recovery::{PartitionRecovery, RecoveryAction};
use chronik_net::codec::messages::elect_leaders_request::TopicPartitions;
use chronik_wal::types::{NodeId, Term};
use futures_lite::future::block_on;
use uuid::Uuid;

use super::*;
use crate::handlers::pacer::ROWS_PER_STEP;
use crate::handlers::tests::MetadataFixture;

fn plan_elections(snapshot: &Snapshot, request: &ElectLeadersRequest) -> ElectionPlan {
    block_on(super::plan_elections(snapshot, request, async || {}))
}

fn response(rows: Vec<Row>, includes_not_needed: bool) -> ElectLeadersResponse {
    block_on(super::response(rows, includes_not_needed, async || {}))
}

/// Creates partitions `t-0` to `t-3`, each with replicas on nodes 1, 2 and 3. Node 1 leads `t-0`, and node 2
/// leads the others.
fn fixture_with_leaders() -> MetadataFixture {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(7, "t", 4);
    for index in 0..4 {
        fixture.builder.leader_changed(
            &Uuid::from_u128(7),
            index,
            Term(1),
            NodeId(if index == 0 { 1 } else { 2 }),
        );
    }
    fixture
}

fn preferred(fixture: &MetadataFixture, index: i32) -> NodeId {
    fixture.builder.current().topic("t").unwrap().partition(index).unwrap().replicas[0].node
}

fn elect_request(election_type: i8, named: Option<&[(&str, i32)]>) -> ElectLeadersRequest {
    let topics = named.map(|named| {
        let one = |(topic, index): &(&str, i32)| {
            TopicPartitions::default()
                .with_topic(TopicName(StrBytes::from_string((*topic).to_owned())))
                .with_partitions(vec![*index])
        };
        named.iter().map(one).collect()
    });
    ElectLeadersRequest::default().with_election_type(election_type).with_topic_partitions(topics)
}

fn rows(response: &ElectLeadersResponse) -> Vec<(String, i32, i16, String)> {
    let rows = response.replica_election_results.iter().flat_map(|topic| {
        topic.partition_result.iter().map(move |row| {
            let message = row.error_message.as_ref().map(ToString::to_string).unwrap_or_default();
            (topic.topic.to_string(), row.partition_id, row.error_code, message)
        })
    });
    rows.collect()
}

fn response_rows(
    fixture: &MetadataFixture,
    request: &ElectLeadersRequest,
) -> Vec<(String, i32, i16, String)> {
    let plan = plan_elections(fixture.builder.current(), request);
    rows(&response(plan.rows, request.topic_partitions.is_some()))
}

fn row(topic: &str, index: i32, code: i16, message: &str) -> (String, i32, i16, String) {
    (topic.to_owned(), index, code, message.to_owned())
}

#[test]
fn reports_why_no_election_is_held() {
    let fixture = fixture_with_leaders();
    let index = (0..4)
        .find(|index| preferred(&fixture, *index) == NodeId(1))
        .expect("node 1 is the preferred leader of some partition");
    let named = [("t", index), ("nope", 0), ("t", 9)];
    let expected = [
        row("t", index, 84, "Leader election not needed for topic partition."),
        row("nope", 0, 3, "No such topic as nope"),
        row("t", 9, 3, "No such partition as t-9"),
    ];
    assert_eq!(response_rows(&fixture, &elect_request(PREFERRED, Some(&named))), expected);
    assert_eq!(response_rows(&fixture, &elect_request(UNCLEAN, Some(&named))), expected);
    let all = response_rows(&fixture, &elect_request(PREFERRED, None));
    assert!(all.iter().all(|row| row.1 != index && row.2 == 0), "{all:?}");
    assert_eq!(
        response_rows(&fixture, &elect_request(UNCLEAN, None)),
        [],
        "a request for all partitions omits those that need no election"
    );
}

#[test]
fn a_preferred_leader_is_elected_if_it_can_take_over() {
    let mut fixture = fixture_with_leaders();
    let index = 1;
    let to = preferred(&fixture, index);
    let request = elect_request(PREFERRED, Some(&[("t", index)]));
    let mut plan = plan_elections(fixture.builder.current(), &request);
    let view = fixture.builder.current().topic("t").unwrap().partition(index).unwrap();
    let election = Election { topic_id: Uuid::from_u128(7), partition: index, group: view.group, to };
    assert_eq!(plan.elections, [(0, election)]);
    plan.mark_unfinished(Some(&[]));
    assert_eq!(rows(&response(plan.rows.clone(), true)), [row("t", index, 0, "")]);
    plan.mark_unfinished(Some(&[election]));
    let late = format!("Broker {to} did not become the leader in time.");
    assert_eq!(rows(&response(plan.rows, true)), [row("t", index, 80, &late)]);

    fixture.builder.isr_changed(&Uuid::from_u128(7), index, Term(1), &[NodeId(2)]);
    assert_eq!(
        response_rows(&fixture, &request),
        [row("t", index, 80, "The preferred leader is not in sync.")]
    );
    fixture.builder.set_broker_reachable(to, false);
    assert_eq!(
        response_rows(&fixture, &request),
        [row("t", index, 80, "The preferred leader cannot be reached.")]
    );
}

#[test]
fn an_unclean_election_reports_what_the_controller_has_decided() {
    let result = |partition, action, reason: Option<&str>| PartitionRecovery {
        topic: "t".to_owned(),
        partition,
        action,
        node: None,
        start_offset: 0,
        end_offset: 0,
        abandoned_nodes: Vec::new(),
        older_nodes: Vec::new(),
        replicas: Vec::new(),
        nodes_with_corrupt_copies: Vec::new(),
        may_have_objects: false,
        may_lack_oldest: false,
        committed_offset: 0,
        predates_recovery: false,
        is_compacted: false,
        nodes_with_older_values: Vec::new(),
        nodes_with_earlier_files: Vec::new(),
        reason: reason.map(str::to_owned),
    };
    let results =
        [result(0, RecoveryAction::KeepCopy, None), result(1, RecoveryAction::Blocked, Some("why"))];
    let request = elect_request(UNCLEAN, Some(&[("t", 0), ("t", 1), ("t", 2), ("t", 9)]));
    for (failure, undecided_code) in [(None, 84), (Some((ResponseError::NotController, String::new())), 41)] {
        let mut plan = plan_elections(fixture_with_leaders().builder.current(), &request);
        assert!(plan.elections.is_empty());
        unclean::apply_results(&mut plan.rows, &results, failure.as_ref());
        let reported = rows(&response(plan.rows, true));
        assert_eq!(Vec::from_iter(reported.iter().map(|row| row.2)), [0, 83, undecided_code, 3]);
        assert!(
            reported[1].3.contains("why") && reported[1].3.contains("recover-partitions"),
            "{reported:?}"
        );
    }
}

#[test]
fn an_election_for_all_partitions_pauses_between_rows() {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(7, "t", 2_500);
    let pauses = std::cell::Cell::new(0_usize);
    let pause = async || pauses.set(pauses.get() + 1);
    let request = elect_request(UNCLEAN, None);
    let plan = block_on(super::plan_elections(fixture.builder.current(), &request, &pause));
    assert_eq!((plan.rows.len(), pauses.take()), (2_500, 2_500 / ROWS_PER_STEP));
    block_on(super::response(plan.rows, false, &pause));
    assert_eq!(pauses.get(), 2_500 / ROWS_PER_STEP);
}

#[test]
fn elections_fail_when_shard_0_does_not_reply() {
    let fixture = fixture_with_leaders();
    let mut plan = plan_elections(fixture.builder.current(), &elect_request(PREFERRED, None));
    assert!(!plan.elections.is_empty());
    plan.mark_unfinished(None);
    assert!(rows(&response(plan.rows, false)).iter().all(|row| row.2 == 80));
}
