//! Tests of reassignments and of nodes that join and leave: each of Kafka 4.3.1's responses, and the
//! resulting plans.

use kafka_protocol::messages::{BrokerId, TopicName};

use super::super::tests::{ControllerFixture, name, text, topic_with_assignments};
use super::*;
use crate::command::RequestId;
use crate::requests::ReassignmentReport;

fn reassignment_request(
    topic: &str,
    index: i32,
    replicas: Option<&[i32]>,
) -> AlterPartitionReassignmentsRequest {
    let nodes = replicas.map(|nodes| nodes.iter().map(|node| BrokerId(*node)).collect());
    let row = ReassignablePartition::default().with_partition_index(index).with_replicas(nodes);
    let topic = ReassignableTopic::default().with_name(name(topic)).with_partitions(vec![row]);
    AlterPartitionReassignmentsRequest::default().with_topics(vec![topic])
}

/// Plans and commits a request, and returns the result for its only partition.
fn alter(
    fixture: &mut ControllerFixture,
    request: &AlterPartitionReassignmentsRequest,
) -> (i16, Option<String>) {
    let plan = fixture.plan(|controller, context| controller.plan_reassignments(request, context));
    let response = fixture.commit(plan);
    assert_eq!(response.error_code, 0);
    let row = &response.responses[0].partitions[0];
    (row.error_code, row.error_message.as_ref().map(ToString::to_string))
}

fn nodes(replicas: &[Replica]) -> Vec<i32> {
    replicas.iter().map(|replica| replica.node.0).collect()
}

/// Returns the replicas of `t-0`: all, adding, removing.
fn replica_lists(fixture: &ControllerFixture) -> (Vec<i32>, Vec<i32>, Vec<i32>) {
    let partition = &fixture.state.topic("t").unwrap().partitions[0];
    (nodes(&partition.replicas), nodes(&partition.adding), nodes(&partition.removing))
}

fn new_fixture() -> ControllerFixture {
    let mut fixture = ControllerFixture::with_brokers(5, &[]);
    let created = fixture.create_topics(vec![topic_with_assignments("t", &[(0, &[1, 2, 3])])]);
    assert_eq!(created.topics[0].error_code, 0);
    fixture
}

fn complete_reassignment(fixture: &mut ControllerFixture) {
    let topic = fixture.state.topic("t").unwrap();
    let replicas = topic.partitions[0].target();
    let command = Command::CompletePlacement {
        id: topic.id,
        partition: 0,
        replicas,
        index: chronik_wal_format::types::RaftIndex(0),
    };
    let plan = Plan { commands: vec![command], response: (), awaited: Vec::new() };
    fixture.commit(plan);
    fixture.controller = Controller::new(&fixture.state);
}

#[test]
fn reassignment_sets_a_target_and_gives_new_replicas_unused_peer_ids() {
    let mut fixture = new_fixture();
    let before = fixture.state.topic("t").unwrap().partitions[0].replicas.clone();
    let next = fixture.state.next_ids().1;
    assert_eq!(alter(&mut fixture, &reassignment_request("t", 0, Some(&[4, 2, 5]))), (0, None));
    assert_eq!(replica_lists(&fixture), (vec![4, 2, 5, 1, 3], vec![4, 5], vec![1, 3]));
    let partition = &fixture.state.topic("t").unwrap().partitions[0];
    assert_eq!(partition.replicas[1], before[1], "a replica that stays keeps its peer id");
    assert_eq!(partition.replicas[0].peer, next);
    complete_reassignment(&mut fixture);
    assert_eq!(replica_lists(&fixture), (vec![4, 2, 5], vec![], vec![]));
}

#[test]
fn reordering_replicas_is_immediate_and_the_same_order_changes_nothing() {
    let mut fixture = new_fixture();
    let request = reassignment_request("t", 0, Some(&[1, 2, 3]));
    let plan = fixture.plan(|controller, context| controller.plan_reassignments(&request, context));
    assert_eq!(plan.commands, []);
    assert_eq!(alter(&mut fixture, &reassignment_request("t", 0, Some(&[3, 1, 2]))), (0, None));
    assert_eq!(replica_lists(&fixture), (vec![3, 1, 2], vec![], vec![]));
}

#[test]
fn a_cancelled_reassignment_restores_the_same_peers() {
    let mut fixture = new_fixture();
    let before = fixture.state.topic("t").unwrap().partitions[0].replicas.clone();
    alter(&mut fixture, &reassignment_request("t", 0, Some(&[4, 5])));
    assert_eq!(alter(&mut fixture, &reassignment_request("t", 0, None)), (0, None));
    let partition = &fixture.state.topic("t").unwrap().partitions[0];
    assert_eq!(partition.target(), before.to_vec());
    assert_eq!(
        nodes(&partition.removing),
        [4, 5],
        "the cancelled replicas may already be voters, so the leader must remove them"
    );
    complete_reassignment(&mut fixture);
    let none = Some("No partition reassignment is in progress.".to_owned());
    assert_eq!(alter(&mut fixture, &reassignment_request("t", 0, None)), (85, none));
}

#[test]
fn reassignment_errors_match_kafka() {
    let mut fixture = new_fixture();
    let mut row = |topic: &str, index, replicas: &[i32]| {
        let (code, message) = alter(&mut fixture, &reassignment_request(topic, index, Some(replicas)));
        (code, message.unwrap_or_default())
    };
    let expect = |code: i16, message: &str| (code, message.to_owned());
    assert_eq!(row("nope", 0, &[1]), expect(3, "Unable to find a topic named nope."));
    assert_eq!(row("t", 7, &[1]), expect(3, "Unable to find partition t:7."));
    assert_eq!(
        row("t", 0, &[]),
        expect(39, "The manual partition assignment includes an empty replica list.")
    );
    let unknown = "The manual partition assignment includes broker 9, but no such broker is registered.";
    assert_eq!(row("t", 0, &[9]), expect(39, unknown));
    let twice = "The manual partition assignment includes the broker 1 more than once.";
    assert_eq!(row("t", 0, &[1, 1]), expect(39, twice));
    let fewer = reassignment_request("t", 0, Some(&[1, 2])).with_allow_replication_factor_change(false);
    let message = Some("The replication factor is changed from 3 to 2".to_owned());
    assert_eq!(alter(&mut fixture, &fewer), (38, message));
}

#[test]
fn a_request_with_too_many_partitions_is_rejected_entirely() {
    let mut fixture = new_fixture();
    let rows = vec![ReassignablePartition::default(); REQUEST_PARTITIONS_MAX + 1];
    let topic = ReassignableTopic::default().with_name(TopicName(text("t"))).with_partitions(rows);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    let plan = fixture.plan(|controller, context| controller.plan_reassignments(&request, context));
    assert_eq!((plan.response.error_code, plan.commands.len()), (42, 0));
}

fn unregister(fixture: &mut ControllerFixture, node: i32, request: Option<RequestId>) -> (i16, String) {
    let unregister_request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(node));
    let plan = fixture.with_context(request, |controller, context| {
        controller.plan_unregistration(&unregister_request, context)
    });
    let response = fixture.commit(plan);
    (response.error_code, response.error_message.unwrap_or_default().to_string())
}

#[test]
fn the_remove_command_unregisters_no_broker_with_replicas_even_if_it_is_down() {
    let mut fixture = new_fixture();
    fixture.builder.set_broker_reachable(NodeId(3), false);
    let request = UnregisterBrokerRequest::default()
        .with_broker_id(BrokerId(3))
        .with_unknown_tagged_field(tags::DRAINING, Vec::new().into());
    for is_leaving in [false, true] {
        if is_leaving {
            assert_eq!(alter(&mut fixture, &reassignment_request("t", 0, Some(&[1, 2, 4]))), (0, None));
        }
        let plan = fixture
            .with_context(None, |controller, context| controller.plan_unregistration(&request, context));
        let response = fixture.commit(plan);
        assert_eq!(response.error_code, ResponseError::InvalidRequest.code());
        assert!(response.error_message.unwrap_or_default().contains("move them away first"));
    }
    assert_eq!(unregister(&mut fixture, 3, None).0, 0);
}

#[test]
fn a_broker_can_be_unregistered_if_it_is_empty_or_down() {
    let mut fixture = new_fixture();
    assert_eq!(
        unregister(&mut fixture, 9, None),
        (102, "Broker ID 9 is not currently registered".to_owned())
    );
    let (code, message) = unregister(&mut fixture, 1, None);
    assert_eq!(code, 42);
    assert!(message.contains("holds 1 replica(s)") && message.contains("cluster drain 1"), "{message}");
    let request = Some(RequestId { node: NodeId(2), incarnation: 1, sequence: 1 });
    assert_eq!(unregister(&mut fixture, 4, request).0, 0);
    assert!(fixture.state.brokers().get(&NodeId(4)).is_none());
    assert!(
        fixture.state.metadata_replicas().of_node(NodeId(4)).is_none(),
        "the broker also leaves the metadata quorum"
    );
    assert_eq!(unregister(&mut fixture, 4, request).0, 0, "a retry succeeds");
    fixture.builder.set_broker_reachable(NodeId(1), false);
    assert_eq!(unregister(&mut fixture, 1, None).0, 0, "as in Kafka, a dead broker can be unregistered");
}

#[test]
fn the_last_broker_cannot_be_unregistered() {
    let mut fixture = ControllerFixture::with_brokers(1, &[]);
    assert_eq!(
        unregister(&mut fixture, 1, None),
        (42, "Broker 1 is the last one in the cluster and cannot be unregistered".to_owned())
    );
}

fn add_voter(
    fixture: &mut ControllerFixture,
    node: i32,
    directory: Uuid,
    cluster: Option<&str>,
) -> (i16, String) {
    let request = AddRaftVoterRequest::default()
        .with_cluster_id(cluster.map(text))
        .with_voter_id(node)
        .with_voter_directory_id(directory);
    let plan = fixture.plan(|controller, context| controller.plan_voter_addition(&request, context));
    let response = fixture.commit(plan);
    (response.error_code, response.error_message.unwrap_or_default().to_string())
}

fn remove_voter(fixture: &mut ControllerFixture, node: i32, directory: Uuid) -> (i16, String) {
    let request = RemoveRaftVoterRequest::default().with_voter_id(node).with_voter_directory_id(directory);
    let plan = fixture.plan(|controller, context| controller.plan_voter_removal(&request, context));
    let response = fixture.commit(plan);
    (response.error_code, response.error_message.unwrap_or_default().to_string())
}

#[test]
fn voters_are_added_and_removed() {
    let mut fixture = new_fixture();
    let directory = Uuid::nil();
    let result = add_voter(&mut fixture, 4, directory, None);
    assert_eq!(result.0, 126);
    assert!(
        result.1.starts_with(
            "The voter id for ReplicaKey(id=4, directoryId=AAAAAAAAAAAAAAAAAAAAAA) is already part of the set of \
             voters [ReplicaKey(id=1, "
        ),
        "{}",
        result.1
    );
    let wrong = (104, "The given id \"nope\" doesn't match the cluster id \"\"".to_owned());
    assert_eq!(add_voter(&mut fixture, 7, directory, Some("nope")), wrong);
    assert_eq!(add_voter(&mut fixture, 7, directory, None).0, 42, "node 7 has never registered");
    assert_eq!(remove_voter(&mut fixture, 4, Uuid::from_u128(5)).0, 127, "the directory id does not match");
    assert_eq!(remove_voter(&mut fixture, 9, directory).0, 127);
    assert_eq!(remove_voter(&mut fixture, 1, directory).0, 42, "node 1 still holds a replica");
    let before = fixture.state.metadata_replicas().of_node(NodeId(4)).copied().unwrap();
    assert_eq!(remove_voter(&mut fixture, 4, directory).0, 0);
    assert!(fixture.state.metadata_replicas().of_node(NodeId(4)).is_none());
    assert_eq!(add_voter(&mut fixture, 4, Uuid::from_u128(5), None).0, 125);
    assert!(add_voter(&mut fixture, 4, directory, None).1.contains("start it on an empty data directory"));
    let register = Command::RegisterBroker {
        node: NodeId(4),
        directory: Uuid::from_u128(5),
        incarnation: Uuid::from_u128(5),
        rack: None,
        listeners: Default::default(),
        raft: None,
    };
    fixture.state.apply(&register).unwrap();
    let after = fixture.state.metadata_replicas().of_node(NodeId(4)).copied().unwrap();
    assert!(after.peer > before.peer, "a peer id is never used again");
}

/// The leader's report is for the previous assignment, which has the same target as the current one. The Raft
/// group has since gained a member, and only the current assignment removes that member.
#[test]
fn a_report_for_an_earlier_assignment_does_not_complete_the_current_one() {
    let mut fixture = new_fixture();
    assert_eq!(alter(&mut fixture, &reassignment_request("t", 0, Some(&[1, 2, 4]))), (0, None));
    let completion_report = |fixture: &ControllerFixture| {
        let partition = &fixture.state.topic("t").unwrap().partitions[0];
        let (replicas, removing) = (partition.target(), Some(partition.removing.to_vec()));
        ReassignmentReport { replicas, index: chronik_wal_format::types::RaftIndex(9), going: removing }
    };
    let stale_report = completion_report(&fixture);
    assert_eq!(alter(&mut fixture, &reassignment_request("t", 0, Some(&[1, 2, 4, 5]))), (0, None));
    assert_eq!(alter(&mut fixture, &reassignment_request("t", 0, Some(&[1, 2, 4]))), (0, None));
    let id = fixture.state.topic("t").unwrap().id;
    assert_eq!(fixture.state.topic("t").unwrap().partitions[0].target(), stale_report.replicas);
    assert!(fixture.controller.plan_reassignment_completion(&id, 0, &stale_report).commands.is_empty());
    let current_report = completion_report(&fixture);
    let plan = fixture.controller.plan_reassignment_completion(&id, 0, &current_report);
    assert_eq!(plan.commands.len(), 1);
    fixture.commit(plan);
    assert!(!fixture.state.topic("t").unwrap().partitions[0].is_reassigning());
}

#[test]
fn a_cancelled_replica_that_is_assigned_again_is_marked_until_the_move_is_complete() {
    let mut fixture = new_fixture();
    let id = fixture.state.topic("t").unwrap().id;
    let mark = format!("reversal.{id}.0.{}", fixture.state.next_ids().1);
    for (nodes, level) in [(&[1, 2, 4][..], 0), (&[1, 2], 0), (&[1, 2, 4], 1), (&[1, 4, 5], 1)] {
        assert_eq!(alter(&mut fixture, &reassignment_request("t", 0, Some(nodes))), (0, None));
        assert_eq!(fixture.state.feature_level(&mark), level, "{nodes:?}");
    }
    let deletion = fixture.state.reversal_commands(&Command::DeleteTopic { id });
    assert_eq!(deletion, [Command::SetFeature { name: mark.clone(), level: 0 }]);

    let replicas = fixture.state.topic("t").unwrap().partitions[0].target();
    let report = ReassignmentReport { replicas, index: chronik_wal_format::types::RaftIndex(9), going: None };
    let plan = fixture.controller.plan_reassignment_completion(&id, 0, &report);
    fixture.commit(plan);
    assert_eq!(fixture.state.feature_level(&mark), 0);
}

#[test]
fn a_cancelled_replica_is_not_marked_during_a_rolling_upgrade() {
    let mut fixture = new_fixture();
    let (node, directory, listeners) = (NodeId(5), Uuid::nil(), Default::default());
    let older = Command::RegisterBroker {
        node,
        directory,
        incarnation: Uuid::new_v4(),
        rack: None,
        listeners,
        raft: None,
    };
    fixture.commit(Plan { commands: vec![older], response: (), awaited: Vec::new() });
    let mark = format!("reversal.{}.0.{}", fixture.state.topic("t").unwrap().id, fixture.state.next_ids().1);
    for nodes in [&[1, 2, 4][..], &[1, 2], &[1, 2, 4]] {
        assert_eq!(alter(&mut fixture, &reassignment_request("t", 0, Some(nodes))), (0, None));
    }
    assert_eq!(fixture.state.feature_level(&mark), 0);
}

#[test]
fn an_announced_refill_marks_only_a_replica_that_is_being_added() {
    let mut fixture = new_fixture();
    let id = fixture.state.topic("t").unwrap().id;
    let name = format!("reversal.{id}.0.{}", fixture.state.next_ids().1);
    assert_eq!(alter(&mut fixture, &reassignment_request("t", 0, Some(&[1, 2, 4]))), (0, None));
    let going = Some(fixture.state.topic("t").unwrap().partitions[0].replicas.to_vec());
    let report = ReassignmentReport { replicas: Vec::new(), index: Default::default(), going };
    let plan = fixture.controller.plan_reassignment_completion(&id, 0, &report);
    assert_eq!(plan.commands, [Command::SetFeature { name, level: 1 }]);
}

#[test]
fn the_last_voter_cannot_be_removed() {
    let mut fixture = ControllerFixture::with_brokers(1, &[]);
    assert_eq!(remove_voter(&mut fixture, 1, Uuid::nil()).0, 127);
}

#[test]
fn a_failed_reassignment_keeps_its_first_top_level_error() {
    let mut response = AlterPartitionReassignmentsResponse::default();
    response.fail(ResponseError::NotController);
    response.fail(ResponseError::RequestTimedOut);
    assert_eq!(response.error_code, 41, "the first error is kept");
}

#[test]
fn only_an_operator_gives_a_draining_node_a_replica() {
    let mut fixture = new_fixture();
    let mark = AlterPartitionReassignmentsRequest::default()
        .with_unknown_tagged_field(tags::DRAINING, tags::encode_draining_flag(4, true));
    let plan = fixture.plan(|controller, context| controller.plan_reassignments(&mark, context));
    fixture.commit(plan);
    let by_operator = reassignment_request("t", 0, Some(&[1, 2, 4]));
    let mut by_command = by_operator.clone();
    by_command.topics[0].partitions[0].unknown_tagged_fields.insert(tags::PLANNED_FACTOR, vec![0, 3].into());
    assert_eq!(alter(&mut fixture, &by_command).0, ResponseError::ReassignmentInProgress.code());
    assert!(fixture.state.draining().contains(&NodeId(4)));
    assert_eq!(alter(&mut fixture, &by_operator), (0, None));
    assert!(fixture.state.draining().is_empty());
}

#[test]
fn fewer_replicas_of_an_internal_topic_mark_only_a_node_that_the_cluster_shrinks_by() {
    for (broker_count, expected) in [(3, vec![NodeId(3)]), (5, Vec::new())] {
        let mut fixture =
            ControllerFixture::with_brokers(broker_count, &[("offsets.topic.replication.factor", "3")]);
        let assignments: [(i32, &[i32]); 3] = [(0, &[1, 2, 3]), (1, &[2, 3, 1]), (2, &[3, 1, 2])];
        let created = fixture.create_topics(vec![topic_with_assignments("__consumer_offsets", &assignments)]);
        assert_eq!(created.topics[0].error_code, 0);
        for (index, nodes) in assignments {
            let request = reassignment_request("__consumer_offsets", index, Some(&nodes[..2]));
            assert_eq!(alter(&mut fixture, &request), (0, None));
        }
        assert_eq!(Vec::from_iter(fixture.state.draining().iter().copied()), expected);
    }
}
