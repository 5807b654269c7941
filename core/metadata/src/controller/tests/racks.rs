//! Tests of the racks of the replicas that the controller adds to existing partitions.

use super::*;
use crate::names::CONSUMER_OFFSETS;

#[test]
fn an_internal_topic_grows_into_the_racks_with_the_fewest_replicas() {
    for (racks, factor, most_per_rack) in [("abcab", "3", 1), ("aaabc", "3", 1), ("aaaabbcc", "5", 2)] {
        let rack = |node: NodeId| &racks[node.0 as usize - 1..][..1];
        let mut fixture = ControllerFixture::with_brokers(0, &[("offsets.topic.replication.factor", factor)]);
        let nodes = Vec::from_iter((1..=racks.len() as i32).map(NodeId));
        for node in nodes.iter().copied() {
            let (directory, incarnation, listeners) = (Uuid::nil(), Uuid::nil(), BTreeMap::new());
            let rack = Some(rack(node).to_owned());
            let register =
                Command::RegisterBroker { node, directory, incarnation, rack, listeners, raft: None };
            fixture.commit(Plan { commands: vec![register], response: (), awaited: Vec::new() });
            fixture.controller = Controller::new(&fixture.state);
            if node == nodes[0] {
                let response = fixture.create_topics(vec![topic(CONSUMER_OFFSETS, 8, 1)]);
                assert_eq!(response.topics[0].error_code, 0, "{response:?}");
            }
        }

        let plan = fixture.controller.plan_replication_increase(fixture.builder.current());
        assert_eq!(plan.commands.len(), 8);
        for command in plan.commands {
            let Command::PlaceReplicas { replicas, .. } = command else { panic!("{command:?}") };
            let count = |node| replicas.iter().filter(|replica| rack(replica.node) == rack(node)).count();
            assert_eq!(replicas.len().to_string(), factor);
            assert_eq!(nodes.iter().copied().map(count).max(), Some(most_per_rack), "{racks}: {replicas:?}");
        }
    }
}
