//! Tests of the plans: which replicas move, which stay, and that the result is balanced.

use proptest::prelude::*;

use super::*;
use crate::cluster::layout::Disk;
use crate::cluster::view::Node;

/// Builds a view with nodes 1 to `racks.len()`, all up and in these racks, and one topic whose partitions
/// have these replicas.
pub(in crate::cluster) fn view_of(racks: &[Option<&str>], partitions: &[&[i32]]) -> View {
    let mut view = View::default();
    for (at, rack) in racks.iter().enumerate() {
        let node = Node { rack: rack.map(str::to_owned), is_up: true, ..Node::default() };
        view.nodes.insert(i32::try_from(at).unwrap() + 1, node);
    }
    for (index, replicas) in partitions.iter().enumerate() {
        view.partitions.push(Partition {
            topic: "t".to_owned(),
            index: i32::try_from(index).unwrap(),
            leader: replicas.first().copied(),
            replicas: replicas.to_vec(),
            in_sync: replicas.to_vec(),
            ..Partition::default()
        });
    }
    view
}

/// The view once the moves are done.
fn apply_moves(view: &View, moves: &[Move]) -> View {
    let mut view = view.clone();
    for reassignment in moves {
        let partition = view
            .partitions
            .iter_mut()
            .find(|p| p.index == reassignment.index && p.topic == reassignment.topic)
            .unwrap();
        partition.replicas.clone_from(&reassignment.replicas);
        partition.leader = reassignment.replicas.first().copied();
    }
    view
}

fn imbalance(view: &View) -> (usize, usize) {
    let counts: Vec<(usize, usize)> =
        view.live_nodes().into_iter().map(|node| view.leader_and_replica_counts(node)).collect();
    let spread = |metric: fn(&(usize, usize)) -> usize| {
        let all = || counts.iter().map(metric);
        all().max().unwrap_or(0) - all().min().unwrap_or(0)
    };
    (spread(|counts| counts.0), spread(|counts| counts.1))
}

#[test]
fn drain_moves_all_replicas_and_prefers_an_existing_replica_as_leader() {
    let view = view_of(&[None; 4], &[&[1, 2, 3], &[2, 3, 4], &[3, 1, 4]]);
    let drain = drain(&view, 1, false);
    assert_eq!(drain.stuck, Vec::<String>::new());
    assert_eq!(drain.moves.len(), 2, "the second partition has no replica on node 1");
    assert_eq!(drain.moves[0].replicas, [2, 3, 4].map(i32::from), "an existing replica becomes the leader");
    let view_after = apply_moves(&view, &drain.moves);
    assert_eq!(view_after.leader_and_replica_counts(1), (0, 0));
    assert!(view_after.partitions.iter().all(|partition| partition.replicas.len() == 3));
}

#[test]
fn drain_reports_stuck_partitions_unless_shrinking() {
    let view = view_of(&[None; 3], &[&[1, 2, 3], &[2, 3], &[1]]);
    let plan = drain(&view, 1, false);
    assert_eq!(plan.stuck, ["t-0"], "only t-0 is stuck, because the replica of t-2 can move to another node");
    assert_eq!(plan.moves.len(), 1);
    let shrunk = drain(&view, 1, true);
    assert!(shrunk.stuck.is_empty());
    assert_eq!(apply_moves(&view, &shrunk.moves).leader_and_replica_counts(1), (0, 0));
    let single_node_view = view_of(&[None], &[&[1]]);
    assert_eq!(drain(&single_node_view, 1, true).stuck, ["t-0"], "the last replica is never removed");
}

#[test]
fn dead_node_gets_no_replicas_and_can_be_drained() {
    let mut view = view_of(&[None; 4], &[&[1, 2, 3], &[2, 3, 1]]);
    view.nodes.get_mut(&4).unwrap().is_up = false;
    assert_eq!(drain(&view, 1, false).stuck, ["t-0", "t-1"]);
    view.nodes.get_mut(&4).unwrap().is_up = true;
    view.nodes.get_mut(&1).unwrap().is_up = false;
    let moves = drain(&view, 1, false).moves;
    assert!(
        moves
            .iter()
            .all(|reassignment| !reassignment.replicas.contains(&1) && reassignment.replicas.contains(&4)),
        "{moves:?}"
    );
}

#[test]
fn a_replica_goes_to_a_rack_without_one() {
    let racks = [Some("a"), Some("b"), Some("b"), Some("c")];
    let view = view_of(&racks, &[&[1, 2], &[4, 2], &[4, 2]]);
    let moves = drain(&view, 1, false).moves;
    assert_eq!(moves, [Move { topic: "t".into(), index: 0, replicas: vec![2, 4] }]);
}

#[test]
fn a_fresh_node_gets_its_share_of_replicas_and_leaders() {
    let partitions: Vec<&[i32]> = (0..12).map(|_| &[1, 2][..]).collect();
    let view = view_of(&[None; 3], &partitions);
    let moves = rebalance(&view);
    let view_after = apply_moves(&view, &moves);
    assert_eq!(view_after.leader_and_replica_counts(3), (4, 8));
    assert!(imbalance(&view_after).0 <= 1 && imbalance(&view_after).1 <= 1, "{:?}", imbalance(&view_after));
    assert_eq!(rebalance(&view_after), [], "a balanced cluster needs no moves");
}

#[test]
fn a_fresh_node_gets_its_share_with_fewer_racks_than_replicas() {
    let partitions = [[1, 2, 3].as_slice(); 12];
    for (racks, expected) in [(["a"; 4], [9; 4]), (["a", "a", "b", "a"], [8, 8, 12, 8])] {
        let view = view_of(&racks.map(Some), &partitions);
        let view_after = apply_moves(&view, &rebalance(&view));
        assert_eq!([1, 2, 3, 4].map(|node| view_after.leader_and_replica_counts(node).1), expected);
        assert_eq!(rebalance(&view_after), []);
    }
}

#[test]
fn moves_in_progress_count_as_done() {
    let mut view = view_of(&[None; 2], &[&[1, 2], &[1]]);
    view.partitions[0].adding = vec![2];
    view.partitions[0].removing = vec![1];
    assert_eq!(view.partitions[0].target(), [2]);
    assert_eq!(rebalance(&view), []);
}

#[test]
fn internal_topics_grow_and_others_do_not() {
    let mut view = view_of(&[None; 3], &[&[1], &[1]]);
    view.partitions[0].is_internal = true;
    let moves = raise_internal_replication_factor(&view, 3);
    assert_eq!(moves.len(), 1);
    assert_eq!(moves[0].replicas, [1, 2, 3], "its leader stays first");
    assert_eq!(raise_internal_replication_factor(&apply_moves(&view, &moves), 3), []);
    let five_node_view = view_of(&[None; 5], &[&[1, 2, 3]]);
    assert_eq!(raise_internal_replication_factor(&five_node_view, 3), []);
}

#[test]
fn a_leader_moves_only_to_a_replica() {
    let view = view_of(&[None; 3], &[&[1, 2]]);
    assert_eq!(set_preferred_leader(&view.partitions[0], 2).unwrap().replicas, [2, 1]);
    assert_eq!(set_preferred_leader(&view.partitions[0], 3), None);
}

proptest! {
    /// For any replica assignment: the result is balanced, no replica is lost or duplicated, and a second
    /// plan is empty.
    #[test]
    fn any_assignment_ends_balanced(
        node_count in 1..6usize,
        seeds in prop::collection::vec((1..4usize, 0..720usize), 0..40),
    ) {
        let assign = |(factor, seed): &(usize, usize)| {
            let mut nodes: Vec<i32> = (1..=node_count as i32).collect();
            let mut chosen = Vec::new();
            let mut seed = *seed;
            while chosen.len() < *factor && !nodes.is_empty() {
                chosen.push(nodes.remove(seed % nodes.len()));
                seed /= 3;
            }
            chosen
        };
        let assignments: Vec<Vec<i32>> = seeds.iter().map(assign).collect();
        let assignments: Vec<&[i32]> = assignments.iter().map(Vec::as_slice).collect();
        let view = view_of(&vec![None; node_count], &assignments);
        let moves = rebalance(&view);
        let moved = apply_moves(&view, &moves);
        prop_assert!(imbalance(&moved).1 <= 1, "{:?}", imbalance(&moved));
        for (before, after) in view.partitions.iter().zip(&moved.partitions) {
            let distinct: BTreeSet<i32> = after.replicas.iter().copied().collect();
            prop_assert_eq!(distinct.len(), before.replicas.len());
        }
        prop_assert_eq!(rebalance(&moved), vec![]);
    }
}

#[test]
fn a_replica_on_an_unregistered_node_does_not_count_for_the_replication_factor() {
    let mut view = view_of(&[None; 3], &[&[1, 5, 2], &[5, 4, 2]]);
    view.partitions[1].leader = None;
    let moves = set_replication_factor(&view, "t", 3);
    assert_eq!(moves, [Move { topic: "t".to_owned(), index: 0, replicas: vec![1, 2, 3] }]);
}

#[test]
fn a_drain_also_replaces_the_other_unregistered_replicas_of_a_partition() {
    let view = view_of(&[None; 5], &[&[1, 2, 3, 8, 9]]);
    let mut replicas = drain(&view, 9, false).moves[0].replicas.clone();
    replicas.sort_unstable();
    assert_eq!(replicas, [1, 2, 3, 4, 5]);
}

#[test]
fn a_shrinking_drain_drops_the_unregistered_replicas_that_no_node_can_replace() {
    for (node_count, expected) in [(3, vec![1, 2, 3]), (4, vec![1, 2, 3, 4])] {
        let view = view_of(&vec![None; node_count], &[&[9, 8, 1, 2, 3]]);
        let mut replicas = drain(&view, 9, true).moves[0].replicas.clone();
        replicas.sort_unstable();
        assert_eq!(replicas, expected);
    }
}

#[test]
fn a_drain_lowers_no_replication_factor_that_an_absent_node_could_keep() {
    let mut view = view_of(&[None; 4], &[&[1, 2, 4], &[1, 3, 4], &[1, 2, 3, 4]]);
    let planned = |view: &View, layout: &ShardLayout| {
        let mut moves = drain_with(view, layout, 4, true).0;
        let withheld = withhold_avoidable_shrinks(view, layout, 4, &mut moves);
        (Vec::from_iter(moves.iter().map(|one| (one.index, one.replicas.len()))), withheld)
    };
    let waits_for_node_3 = (vec![(1, 3), (2, 3)], vec![("t-0".to_owned(), Obstacle::AbsentNode(3))]);
    let mut silent = ShardLayout::default();
    silent.groups.insert("t".to_owned(), [(0, 1), (1, 2), (2, 3)].into());
    silent.shard_counts = [(1, 1), (2, 1), (4, 1)].into();
    assert_eq!(planned(&view, &silent), waits_for_node_3);
    view.nodes.get_mut(&3).unwrap().is_up = false;
    assert_eq!(planned(&view, &ShardLayout::default()), waits_for_node_3);
    view.nodes.get_mut(&3).unwrap().is_draining = true;
    assert_eq!(planned(&view, &ShardLayout::default()), (vec![(0, 2), (1, 3), (2, 3)], Vec::new()));
}

#[test]
fn a_topic_gets_as_many_replicas_as_requested() {
    let view = view_of(&[None; 3], &[&[1], &[1], &[2, 3]]);
    let moves = set_replication_factor(&view, "t", 2);
    assert_eq!(moves.len(), 2, "one partition already has two replicas");
    assert!(
        moves.iter().all(|reassignment| reassignment.replicas.len() == 2 && reassignment.replicas[0] == 1),
        "{moves:?}"
    );
    assert!(set_replication_factor(&apply_moves(&view, &moves), "t", 2).is_empty());
    assert!(set_replication_factor(&view, "other", 2).is_empty());

    let mut view = view_of(&[None; 3], &[&[1, 2, 3], &[1, 2, 3]]);
    view.partitions[0].in_sync = vec![1, 3];
    view.partitions[1].leader = Some(3);
    let moves = set_replication_factor(&view, "t", 2);
    assert_eq!(moves[0].replicas, [1, 3], "the lagging replica is removed");
    assert_eq!(moves[1].replicas, [1, 3], "the leader stays");
    assert_eq!(set_replication_factor(&view, "t", 0)[0].replicas.len(), 1, "at least one replica remains");
}

/// Builds a view with one node for each letter, which is its rack.
fn view_in_racks(racks: &str, partitions: &[&[i32]]) -> View {
    view_of(&Vec::from_iter((0..racks.len()).map(|at| Some(&racks[at..=at]))), partitions)
}

/// Returns the largest number of one partition's replicas in one rack.
fn most_per_rack(view: &View) -> usize {
    let count = |replicas: &[i32], node: &i32| {
        replicas.iter().filter(|other| view.nodes[other].rack == view.nodes[node].rack).count()
    };
    let partitions = view.partitions.iter().map(|partition| &partition.replicas);
    partitions.flat_map(|replicas| replicas.iter().map(|node| count(replicas, node))).max().unwrap()
}

#[test]
fn every_plan_leaves_a_majority_outside_each_rack() {
    for racks in ["abcab", "abcabc", "aaabbcc", "aaaabbcc", "abcabcabc"] {
        let singles = Vec::from_iter((1..=racks.len() as i32).cycle().take(24).map(|node| [node]));
        let mut view = view_in_racks(racks, &Vec::from_iter(singles.iter().map(|one| &one[..])));
        for (replicas, expected) in [(3, 1), (5, 2), (3, 1), (2, 1), (5, 2)] {
            view = apply_moves(&view, &set_replication_factor(&view, "t", replicas));
            assert_eq!(most_per_rack(&view), expected, "{racks} with {replicas} replicas");
            assert_eq!(exposed_to_a_rack(&view).count(), 0);
        }
        assert_eq!(most_per_rack(&apply_moves(&view, &rebalance(&view))), 2, "{racks}");
        assert_eq!(most_per_rack(&apply_moves(&view, &drain(&view, 1, true).moves)), 2, "{racks}");
    }
}

#[test]
fn a_rebalance_spreads_the_replicas_that_share_a_rack() {
    let mut view = view_in_racks("abcaba", &[&[1, 4, 2], &[1, 4, 6], &[2, 5], &[1, 2, 3], &[1]]);
    assert_eq!(Vec::from_iter(exposed_to_a_rack(&view).map(|partition| partition.index)), [0, 1, 2]);
    let spread = apply_moves(&view, &rebalance(&view));
    assert_eq!((most_per_rack(&spread), exposed_to_a_rack(&spread).count()), (1, 0));
    assert_eq!(rebalance(&spread), []);

    view.nodes.get_mut(&3).unwrap().is_up = false;
    assert_eq!(Vec::from_iter(exposed_to_a_rack(&view).map(|partition| partition.index)), [1, 2]);
}

/// Adds a topic whose partitions have these replicas.
fn add_topic(view: &mut View, name: &str, partitions: &[&[i32]]) {
    let added = view_of(&[], partitions).partitions.into_iter();
    view.partitions.extend(added.map(|partition| Partition { topic: name.to_owned(), ..partition }));
}

/// Returns the numbers of a topic's leaders and replicas on each node.
fn topic_counts(view: &View, topic: &str) -> Vec<(usize, usize)> {
    let mut view = view.clone();
    view.partitions.retain(|partition| partition.topic == topic);
    view.nodes.keys().map(|node| view.leader_and_replica_counts(*node)).collect()
}

#[test]
fn new_nodes_get_their_share_of_every_topic_with_the_fewest_copies() {
    let mut view = view_of(&[None; 5], &[[1, 2, 3].as_slice(); 50]);
    add_topic(&mut view, "u", &[[1, 2, 3].as_slice(); 10]);
    add_topic(&mut view, "v", &[[2].as_slice(); 5]);
    let after = apply_moves(&view, &rebalance(&view));
    for (topic, expected) in [("t", (10, 30)), ("u", (2, 6)), ("v", (1, 1))] {
        assert_eq!(topic_counts(&after, topic), [expected; 5], "{topic}");
    }
    let pairs = view.partitions.iter().zip(&after.partitions);
    let copies = pairs.flat_map(|(old, new)| new.replicas.iter().filter(|node| !old.replicas.contains(node)));
    assert_eq!((copies.count(), rebalance(&after)), (2 * 30 + 2 * 6 + 4, vec![]));
}

/// Gives each replica 100 bytes, and each node one shard and this much of 1,000 bytes in use.
fn layout_with_disks(view: &View, used_bytes: &[u64]) -> ShardLayout {
    let mut layout = ShardLayout::default();
    for (node, used_bytes) in (1..).zip(used_bytes) {
        layout.shard_counts.insert(node, 1);
        layout.disks.insert(node, Disk::new(1_000, *used_bytes));
    }
    for (group, partition) in (1..).zip(&view.partitions) {
        layout.groups.entry(partition.topic.clone()).or_default().insert(partition.index, group);
        layout.sizes.extend(partition.replicas.iter().map(|node| ((group, *node), 100)));
    }
    layout
}

#[test]
fn every_plan_respects_the_disks_and_a_drain_names_what_does_not_fit() {
    let mut view = view_of(&[None; 3], &[[1].as_slice(); 6]);
    let layout = layout_with_disks(&view, &[600, 850, 480]);
    let (moves, stuck) = drain_with(&view, &layout, 1, true);
    assert!(moves.len() == 4 && moves.iter().all(|one| one.replicas == [3]), "{moves:?}");
    assert_eq!(stuck, ["t-4", "t-5"].map(|name| (name.to_owned(), Obstacle::NoSpace)));
    for moves in [rebalance_shards(&view, &layout), resize(&view, &layout, 2, |_| true)] {
        assert!(!moves.is_empty() && moves.iter().all(|one| !one.replicas.contains(&2)), "{moves:?}");
    }

    // A copy that has just begun needs its space too.
    let running = &mut view.partitions[0];
    (running.replicas, running.adding, running.removing) = (vec![3, 1], vec![3], vec![1]);
    assert_eq!(drain_with(&view, &layout, 1, false).0.len(), 3);
}

#[test]
fn a_draining_node_gets_nothing_from_another_drain_or_a_rebalance() {
    let mut view = view_of(&[None; 4], &[&[1], &[1], &[1], &[1], &[1], &[1], &[2]]);
    view.nodes.get_mut(&2).unwrap().is_draining = true;
    for moves in [drain(&view, 1, false).moves, rebalance(&view)] {
        assert!(!moves.is_empty() && moves.iter().all(|one| one.replicas != [2]), "{moves:?}");
    }
}
