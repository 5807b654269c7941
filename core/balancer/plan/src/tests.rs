//! Each goal on a small cluster, and all of them on generated ones.

mod generated;

use crate::*;

const MB: f64 = 1e6;

/// Each partition has its replicas, its written MB per second and its size in MB. Disks hold 1,000 MB.
fn cluster(shards: &[usize], partitions: &[(&[usize], u32, u32)]) -> Cluster {
    let mut nodes: Vec<_> = shards
        .iter()
        .map(|&shards| Node { shards, capacity_bytes: 1_000.0 * MB, ..Node::default() })
        .collect();
    let partition = |(group, &(replicas, load, size)): (u64, &(&[usize], u32, u32))| {
        let (load, bytes) = (f64::from(load) * MB, f64::from(size) * MB);
        replicas.iter().for_each(|node| nodes[*node].used_bytes += bytes);
        Partition {
            group,
            replicas: replicas.to_vec(),
            replica_load: load,
            leader_load: 2.0 * load,
            bytes,
            ..Partition::default()
        }
    };
    Cluster { partitions: (0..).zip(partitions).map(partition).collect(), nodes, disk_limit: 0.8 }
}

/// Plans, checks the invariants, and carries the plan out.
fn rebalance(cluster: &mut Cluster) -> Plan {
    let (plan, nodes) = (plan(cluster), &mut cluster.nodes);
    for one in &plan.moves {
        let partition = &mut cluster.partitions[one.partition];
        let distinct = |replicas: &[usize], key: &dyn Fn(usize) -> usize| {
            std::collections::BTreeSet::from_iter(replicas.iter().map(|node| key(*node))).len()
        };
        let racks = |replicas| distinct(replicas, &|node| nodes[node].rack);
        assert!(
            partition.mobility != Mobility::Pinned
                && distinct(&one.replicas, &|node| node) == partition.replicas.len()
        );
        assert!(one.reason == Reason::DeadNode || racks(&one.replicas) >= racks(&partition.replicas));
        assert!(
            one.replicas
                .iter()
                .all(|node| partition.replicas.contains(node) || nodes[*node].state == NodeState::Healthy)
        );
        partition.replicas.iter().for_each(|node| nodes[*node].used_bytes -= partition.bytes);
        partition.replicas.clone_from(&one.replicas);
        partition.replicas.iter().for_each(|node| nodes[*node].used_bytes += partition.bytes);
    }
    plan
}

/// Returns the partitions that move for a reason, and asserts that a second plan is empty.
fn moved(cluster: &mut Cluster, reason: Reason) -> Vec<usize> {
    let moves = rebalance(cluster).moves;
    assert_eq!(rebalance(cluster).moves, []);
    moves.iter().filter(|one| one.reason == reason).map(|one| one.partition).collect()
}

#[test]
fn leader_changes_come_first_and_then_the_fewest_bytes() {
    let mut leaders = cluster(&[1; 4], &[(&[0, 1], 9, 1), (&[0, 1], 9, 1), (&[2, 3], 9, 1), (&[2, 3], 9, 1)]);
    assert_eq!(moved(&mut leaders, Reason::Load).len(), 2);
    assert!(
        leaders
            .partitions
            .iter()
            .all(|one| one.replicas.iter().all(|node| node / 2 == one.group as usize / 2))
    );
    assert_eq!(
        moved(
            &mut cluster(&[1, 1], &[(&[0], 9, 200), (&[0], 9, 5), (&[0], 9, 200), (&[0], 9, 7)]),
            Reason::Load
        ),
        [1, 3]
    );
}

#[test]
fn shards_are_balanced_even_if_the_nodes_are_or_one_partition_dominates() {
    let mut crossed = cluster(&[2, 2], &[(&[0, 1], 9, 1), (&[1, 0], 9, 1), (&[0, 1], 9, 1), (&[1, 0], 9, 1)]);
    assert_eq!(moved(&mut crossed, Reason::Load).len(), 2);
    let mut dominated =
        cluster(&[1; 4], &[(&[0], 100, 1), (&[1], 50, 9), (&[1], 50, 1), (&[2], 1, 1), (&[3], 1, 1)]);
    assert_eq!(moved(&mut dominated, Reason::Load), [2]);
}

#[test]
fn a_new_node_takes_a_share_for_its_size_with_or_without_load() {
    for load in [0, 9] {
        let mut grown = cluster(&[1, 3], &[(&[0][..], load, 1); 12]);
        rebalance(&mut grown);
        assert_eq!(grown.nodes[1].used_bytes, 9.0 * MB);
    }
}

#[test]
fn a_disk_is_relieved_before_it_fills_and_gets_nothing_back() {
    let mut filling = cluster(&[1, 1], &[(&[0], 0, 500), (&[0], 0, 150), (&[0], 0, 170)]);
    assert_eq!(moved(&mut filling, Reason::DiskSpace), [1]);
    filling.partitions[2].growth_bytes = 300.0 * MB;
    assert_eq!(moved(&mut filling, Reason::DiskSpace), [2]);
    let mut both_full = cluster(&[1, 1], &[(&[0], 0, 850), (&[1], 0, 750), (&[1], 0, 100)]);
    both_full.nodes[0].leaving_bytes = 300.0 * MB;
    assert_eq!(rebalance(&mut both_full).unmet, [(Reason::DiskSpace, 1)]);
    let mut with_other_files = cluster(&[1, 1], &[(&[0], 0, 1)]);
    with_other_files.nodes[0].used_bytes = 950.0 * MB;
    assert_eq!(moved(&mut with_other_files, Reason::DiskSpace), [0]);
    let plan = rebalance(&mut cluster(&[1, 1], &[(&[0], 9, 450), (&[0], 9, 400), (&[1], 0, 790)]));
    assert_eq!((plan.moves, plan.unmet), (vec![], vec![(Reason::DiskSpace, 0)]));
}

#[test]
fn the_replication_factor_outranks_the_rack_spread_but_needs_space() {
    let mut racks = cluster(&[1; 5], &[(&[0, 1, 2], 1, 10), (&[0, 1, 2], 0, 600)]);
    racks.nodes.iter_mut().zip([0, 1, 2, 1, 0]).for_each(|(node, rack)| node.rack = rack);
    (racks.nodes[0].state, racks.nodes[4].state, racks.nodes[3].used_bytes) =
        (NodeState::Dead, NodeState::Avoided, 400.0 * MB);
    racks.partitions.iter_mut().for_each(|one| one.mobility = Mobility::Urgent);
    assert_eq!(rebalance(&mut racks).unmet, [(Reason::DeadNode, 0)]);
    assert_eq!(racks.partitions[0].replicas, [3, 1, 2]);
    (racks.nodes[0].state, racks.partitions[0].mobility) = (NodeState::Healthy, Mobility::Free);
    assert_eq!(moved(&mut racks, Reason::RackSpread), [0]);
}

#[test]
fn pinned_partitions_and_avoided_nodes_stay_as_they_are() {
    let mut fixed = cluster(&[1; 3], &[(&[0][..], 9, 300); 3]);
    fixed.nodes[1].state = NodeState::Avoided;
    fixed.partitions[..2].iter_mut().for_each(|one| one.mobility = Mobility::Pinned);
    assert_eq!(
        rebalance(&mut fixed).moves,
        [Move { partition: 2, replicas: vec![2], reason: Reason::DiskSpace }]
    );
    fixed.nodes.iter_mut().for_each(|node| node.state = NodeState::Avoided);
    assert!(rebalance(&mut fixed).moves.is_empty() && rebalance(&mut Cluster::default()).moves.is_empty());
}
