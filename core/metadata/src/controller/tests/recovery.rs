//! Tests of the nodes that the recovery of a partition may give up.

use chronik_core_health::recovery::{PartitionRecovery, RecoveryAction, RecoveryRequest};
use chronik_net::peer::start_id::StartId;
use chronik_wal_format::types::{KafkaOffset, RaftIndex};

use super::*;
use crate::membership::{ReplicaReport, ReplicaReports, ReplicaStatus};

fn registration(node: i32, incarnation: Uuid) -> Command {
    let (node, directory, listeners) = (NodeId(node), Uuid::nil(), BTreeMap::new());
    Command::RegisterBroker { node, directory, incarnation, rack: None, listeners, raft: None }
}

/// Applies `change`, and recovers a partition on nodes 1, 4 and 5, of which only node 1 is up. Node 4 runs this version.
fn recover(change: Command, dead_nodes: &[i32], is_unclean_election: bool) -> PartitionRecovery {
    let mut fixture = ControllerFixture::with_brokers(5, &[]);
    fixture.create_topics(vec![topic_with_assignments("t", &[(0, &[1, 4, 5])])]);
    let commands = vec![registration(4, StartId::incarnation(None, Uuid::new_v4().as_u128())), change];
    fixture.commit(Plan { commands, response: (), awaited: Vec::new() });
    let partition = &fixture.state.topic("t").unwrap().partitions[0];
    let report = ReplicaReport {
        peer: partition.replicas.iter().find(|replica| replica.node == NodeId(1)).unwrap().peer,
        last_entry: (Term(1), RaftIndex(3)),
        end_offset: KafkaOffset(2),
        voters: partition.replicas.iter().map(|replica| replica.peer).collect(),
        ..ReplicaReport::default()
    };
    let reports = ReplicaReports::from([((partition.group, NodeId(1)), ReplicaStatus::Intact(report))]);
    let live_nodes = BTreeSet::from([1, 2, 3].map(NodeId));
    let request = RecoveryRequest {
        dead_nodes: dead_nodes.to_vec(),
        accepts_loss: true,
        is_unclean_election,
        ..RecoveryRequest::default()
    };
    let id = RequestId { node: NodeId(1), incarnation: 1, sequence: 1 };
    let snapshot = fixture.builder.current();
    let plan = fixture.controller.plan_recovery(&request, (&reports, &live_nodes), snapshot, (id, 0));
    let [result]: [PartitionRecovery; 1] = serde_json::from_slice(&plan.response).unwrap();
    let recovery_count = fixture.controller.speculative_state().recoveries().count();
    assert_eq!(recovery_count, usize::from(result.action == RecoveryAction::KeepCopy), "{result:?}");
    result
}

#[test]
fn a_node_of_an_older_version_is_given_up_only_if_it_is_named() {
    let older = || registration(5, Uuid::new_v4());
    for is_unclean_election in [false, true] {
        let refused = recover(older(), &[], is_unclean_election);
        assert_eq!(refused.action, RecoveryAction::Blocked);
        assert!(refused.reason.unwrap().starts_with("node 5 runs an older version"));
    }
    let named = recover(older(), &[4, 5], false);
    assert_eq!(named.action, RecoveryAction::KeepCopy);
    assert_eq!((named.abandoned_nodes, named.older_nodes), (vec![4, 5], vec![5]));
}

#[test]
fn a_live_node_can_be_named_as_dead_only_if_it_has_no_replica() {
    let mut fixture = ControllerFixture::with_brokers(5, &[]);
    fixture.create_topics(vec![topic_with_assignments("t", &[(0, &[1, 4, 5])])]);
    let prepare = |dead_nodes: &[i32]| {
        let request = RecoveryRequest { dead_nodes: dead_nodes.to_vec(), ..RecoveryRequest::default() };
        let live_nodes = BTreeSet::from([1, 2, 3].map(NodeId));
        let prepared =
            fixture.controller.prepare_recovery(&serde_json::to_vec(&request).unwrap(), &live_nodes);
        prepared.map(|(_, inspected)| inspected.iter().map(|(_, node)| node.0).collect::<Vec<_>>())
    };
    assert_eq!(prepare(&[3, 4, 5]), Ok(vec![1]));
    assert_eq!(prepare(&[3]), Ok(Vec::new()));
    assert!(prepare(&[1, 4, 5]).unwrap_err().starts_with("node 1 is up with its data"));
}

#[test]
fn a_node_of_this_version_need_not_be_named() {
    let incarnation = StartId::incarnation(StartId::new(1, 1), Uuid::new_v4().as_u128());
    let result = recover(registration(5, incarnation), &[], true);
    assert_eq!(result.action, RecoveryAction::KeepCopy);
    assert!(result.older_nodes.is_empty());
}

#[test]
fn a_live_node_that_is_being_removed_is_no_substitute() {
    let result = recover(Command::UnregisterBroker { node: NodeId(2) }, &[4, 5], false);
    assert!(result.replicas.len() == 3 && !result.replicas.contains(&2), "{result:?}");
}

#[test]
fn an_unclean_election_gives_up_no_unregistered_node() {
    let unregistration = || Command::UnregisterBroker { node: NodeId(5) };
    let refused = recover(unregistration(), &[], true);
    assert_eq!(refused.action, RecoveryAction::Blocked);
    assert!(refused.reason.unwrap().starts_with("node 5 is unregistered"));
    assert_eq!(recover(unregistration(), &[], false).action, RecoveryAction::KeepCopy);
}
