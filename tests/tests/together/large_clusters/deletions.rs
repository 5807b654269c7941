//! Dead nodes do not prevent the deletion of a topic, and the command warns that they may only be cut off.

use super::*;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_deletion_warns_only_if_unreachable_nodes_have_the_majority_of_a_partition() {
    let _machine = lock::machine_shared();
    let mut cluster = start("deleted-topic");
    cluster.create_on_nodes("one", &[&[1], &[5]], &[]);
    cluster.create_on_nodes("minority", &[&[1, 2, 5]], &[]);
    cluster.create_on_nodes("majority", &[&[1, 4, 5]], &[]);
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.wait("both nodes are fenced", FORMATION_TIMEOUT, |cluster| {
        (1..=3).all(|node| cluster.view(node).is_some_and(|view| view.brokers.len() == 3))
    });
    for (topic, has_warning) in [("one", true), ("minority", false), ("majority", true)] {
        let (code, output) = cluster.try_command(&format!("topic delete {topic}"));
        assert!(code == Some(0) && output.contains(&format!("topic {topic} is deleted")), "{output}");
        assert_eq!(output.contains("is unreachable. If it runs"), has_warning, "{output}");
    }
}
