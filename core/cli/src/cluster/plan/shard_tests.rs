//! Tests that a rebalance evens out the shards.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{Move, rebalance_shards};
use crate::cluster::layout::ShardLayout;
use crate::cluster::view::{Node, Partition, View};

/// Builds a worst-case cluster: the node and the shard are the Raft group id modulo the node count and
/// the shard count.
fn worst_case_cluster(
    nodes: i32,
    shards: u16,
    replication_factor: i32,
    topics: &[i32],
) -> (View, ShardLayout) {
    let (mut view, mut layout) = (View::default(), ShardLayout::default());
    for node in 0..nodes {
        view.nodes.insert(node, Node { is_up: true, ..Node::default() });
        layout.shard_counts.insert(node, shards);
    }
    let indexes = (0..).zip(topics).flat_map(|(topic, count)| (0..*count).map(move |index| (topic, index)));
    for (group, (topic, index)) in (1..).zip(indexes) {
        let replicas = (0..replication_factor).map(|at| (group + at) % nodes).collect();
        let topic = format!("t{topic:04}");
        layout.groups.entry(topic.clone()).or_default().insert(index, group as u64);
        view.partitions.push(Partition { topic, index, replicas, leader: Some(0), ..Partition::default() });
    }
    (view, layout)
}

fn rebalanced(mut view: View, layout: &ShardLayout) -> View {
    for Move { topic, index, replicas } in rebalance_shards(&view, layout) {
        let partition = view.partitions.iter_mut().find(|one| one.topic == topic && one.index == index);
        partition.unwrap().replicas = replicas;
    }
    view
}

/// Returns the minimum and maximum number of partitions per shard, counting the first `replicas` replicas
/// of each partition.
fn min_max_per_shard(partitions: &[Partition], layout: &ShardLayout, replicas: usize) -> (usize, usize) {
    let slots = layout.shard_counts.iter().flat_map(|(node, count)| (0..*count).map(|shard| (*node, shard)));
    let mut counts: BTreeMap<_, _> = slots.map(|slot| (slot, 0)).collect();
    for partition in partitions {
        for node in partition.replicas.iter().take(replicas) {
            let shard = layout.shard(*node, layout.group(partition).unwrap()).unwrap();
            *counts.get_mut(&(*node, shard)).unwrap() += 1;
        }
    }
    (*counts.values().min().unwrap(), *counts.values().max().unwrap())
}

#[test]
fn three_nodes_of_six_shards_are_repaired_without_moving_a_replica() {
    let (before, layout) = worst_case_cluster(3, 6, 3, &[50, 108]);
    assert_eq!(min_max_per_shard(&before.partitions[50..], &layout, 1), (0, 18));
    let after = rebalanced(before, &layout);
    assert_eq!(min_max_per_shard(&after.partitions[50..], &layout, 1), (6, 6));
    assert_eq!(min_max_per_shard(&after.partitions, &layout, 1), (8, 9));
}

#[test]
fn shards_without_any_replica_get_their_share() {
    let (before, layout) = worst_case_cluster(4, 16, 3, &[256]);
    assert_eq!(min_max_per_shard(&before.partitions, &layout, 3).0, 0);
    let after = rebalanced(before, &layout);
    assert_eq!(
        (min_max_per_shard(&after.partitions, &layout, 3), min_max_per_shard(&after.partitions, &layout, 1)),
        ((12, 12), (4, 4))
    );
}

/// Checks that after one plan no shard leads many more partitions than the average, and that a second
/// plan is empty.
fn check_rebalance(
    case @ (nodes, shards, replication_factor, partitions, is_single_topic): (i32, u16, i32, i32, bool),
) {
    let topics = if is_single_topic { vec![partitions] } else { vec![1; partitions as usize] };
    let (before, layout) = worst_case_cluster(nodes, shards, replication_factor.min(nodes), &topics);
    let after = rebalanced(before, &layout);
    let share = f64::from(partitions) / f64::from(nodes) / f64::from(shards);
    let max_leader_count = min_max_per_shard(&after.partitions, &layout, 1).1;
    assert!(
        max_leader_count as f64 <= 1.25 * share + 2.0,
        "one shard leads {max_leader_count} partitions, but the average is {share}: {case:?}"
    );
    assert_eq!(rebalance_shards(&after, &layout), [], "{case:?}");
}

#[test]
fn first_plan_includes_node_moves_enabled_by_shard_moves() {
    check_rebalance((8, 8, 2, 96, false));
}

#[test]
fn leaders_rotate_in_a_ring_when_no_pair_can_swap() {
    check_rebalance((6, 9, 3, 318, false));
    check_rebalance((8, 2, 2, 392, true));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn rebalancing_is_even_and_idempotent(
        case in (1i32..=8, 2u16..=16, 1i32..=3, 1i32..400, any::<bool>()),
    ) {
        check_rebalance(case);
    }
}
