//! Tests that new partitions are balanced over brokers, shards and racks.

use std::collections::BTreeSet;

use chronik_wal_format::types::PeerId;
use proptest::prelude::*;

use super::*;

/// A simulated cluster in which topics are created.
struct Cluster {
    brokers: Vec<Candidate>,
    load: Load,
    next_group: RaftGroupId,
}

impl Cluster {
    /// Creates one broker per entry of `shard_counts`, spread over `racks` racks (0 for no racks).
    fn new(shard_counts: &[u16], racks: usize) -> Self {
        let broker = |at: usize| Candidate {
            node: NodeId(at as i32 + 1),
            rack: at.checked_rem(racks).map(|rack| rack.to_string()),
        };
        let brokers: Vec<_> = (0..shard_counts.len()).map(broker).collect();
        let load = Load::new(brokers.iter().map(|broker| broker.node).zip(shard_counts.iter().copied()));
        Self { brokers, load, next_group: RaftGroupId(1) }
    }

    /// Creates a topic. Returns its load and the brokers of each partition.
    fn create_topic(&mut self, partitions: usize, factor: usize) -> (Load, Vec<Vec<NodeId>>) {
        let mut assigner = Assigner::new(self.load.clone(), std::iter::empty(), NodeId(1));
        let live = interleave_racks(&self.brokers);
        let mut assigned = Vec::new();
        for _ in 0..partitions {
            let nodes = assigner.choose_brokers(&live, &[], factor).unwrap();
            let group = assigner.choose_group_id(&nodes, self.next_group);
            assert!(group >= self.next_group);
            self.next_group = RaftGroupId(group.0 + 1);
            let replicas: Vec<_> =
                nodes.iter().map(|node| Replica { node: *node, peer: PeerId(0) }).collect();
            assigner.add(group, &replicas);
            assigned.push(nodes);
        }
        self.load = assigner.cluster_load;
        (assigner.topic_load, assigned)
    }
}

fn spread(counts: impl Iterator<Item = u32> + Clone) -> u32 {
    counts.clone().max().unwrap() - counts.min().unwrap()
}

/// Asserts that the leader counts of the brokers differ by at most one, and that no shard leads more than
/// 1.25 times the average per shard, plus one.
fn assert_leaders_even(load: &Load, partitions: usize) {
    assert!(spread(load.nodes.values().map(|node| node.total.leaders)) <= 1, "{load:?}");
    for node in load.nodes.values() {
        let average_per_shard = partitions as f64 / (load.nodes.len() * node.shards.len()) as f64;
        let busiest_shard_count = node.shards.iter().map(|shard| shard.leaders).max().unwrap();
        assert!(
            f64::from(busiest_shard_count) <= 1.25 * average_per_shard + 1.0,
            "a shard leads {busiest_shard_count} partitions, but the average is {average_per_shard}: {load:?}"
        );
    }
}

/// Asserts that the brokers have about the same number of replicas, and that no shard has more than 1.25
/// times the average per shard, plus three.
fn assert_replicas_even(load: &Load, replicas: usize) {
    assert!(spread(load.nodes.values().map(|node| node.total.replicas)) <= 3, "{load:?}");
    for node in load.nodes.values() {
        let average_per_shard = replicas as f64 / (load.nodes.len() * node.shards.len()) as f64;
        let busiest_shard_count = node.shards.iter().map(|shard| shard.replicas).max().unwrap();
        assert!(
            f64::from(busiest_shard_count) <= 1.25 * average_per_shard + 3.0,
            "a shard has {busiest_shard_count} replicas, but the average is {average_per_shard}: {load:?}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn shards_are_even_for_one_wide_topic_and_for_many_small_ones(
        nodes in 1usize..=12,
        shards in 1u16..=96,
        racks in 0usize..=4,
        factor in 1usize..=3,
        partitions in 1usize..1_500,
        is_wide: bool,
    ) {
        let (mut cluster, factor) = (Cluster::new(&vec![shards; nodes], racks), factor.min(nodes));
        let (topics, each) = if is_wide { (1, partitions) } else { (partitions, 1) };
        for assigned in (0..topics).flat_map(|_| cluster.create_topic(each, factor).1) {
            prop_assert_eq!(BTreeSet::from_iter(&assigned).len(), factor);
            let used: BTreeSet<_> = assigned.iter().map(|node| (node.0 as usize - 1).checked_rem(racks)).collect();
            prop_assert_eq!(used.len(), factor.min(racks.max(1)));
        }
        assert_leaders_even(&cluster.load, partitions);
        if racks == 0 {
            assert_replicas_even(&cluster.load, partitions * factor);
        }
    }

    #[test]
    fn a_large_topic_is_balanced_regardless_of_existing_load(
        shard_counts in prop::collection::vec(1u16..=32, 1..=6),
        earlier in prop::collection::vec(1usize..20, 0..8),
        partitions in 1usize..400,
    ) {
        let (mut cluster, factor) = (Cluster::new(&shard_counts, 0), shard_counts.len().min(3));
        earlier.into_iter().for_each(|partitions| drop(cluster.create_topic(partitions, 1)));
        assert_leaders_even(&cluster.create_topic(partitions, factor).0, partitions);
    }
}

#[test]
fn every_shard_of_three_brokers_gets_exactly_its_share() {
    for (shards, partitions) in [(4, 48), (6, 108)] {
        let mut cluster = Cluster::new(&[shards; 3], 0);
        cluster.create_topic(50, 3);
        let (load, _) = cluster.create_topic(partitions, 3);
        let leaders = partitions as u32 / 3 / u32::from(shards);
        let mut counts = load.nodes.values().flat_map(|node| &node.shards);
        assert!(counts.all(|count| *count == ReplicaCounts { leaders, replicas: 3 * leaders }), "{load:?}");
        assert_eq!(spread(load.failover_pairs.values().copied()), 0, "{load:?}");
    }
}

#[test]
fn the_controller_only_breaks_ties_and_an_absent_broker_never_leads() {
    let cluster = Cluster::new(&[1; 3], 0);
    let all = interleave_racks(&cluster.brokers);
    let mut assigner = Assigner::new(cluster.load.clone(), std::iter::empty(), NodeId(2));
    assert_eq!(assigner.choose_brokers(&all, &[], 1), Some(vec![NodeId(2)]));
    assigner.add(RaftGroupId(1), &[Replica { node: NodeId(2), peer: PeerId(1) }]);
    assert_eq!(assigner.choose_brokers(&all, &[], 1), Some(vec![NodeId(1)]));
    assert_eq!(assigner.choose_brokers(&all[1..], &all[..1], 2), Some(vec![NodeId(3), NodeId(2)]));
    assert_eq!(assigner.choose_brokers(&all[1..], &all[..1], 3), Some(vec![NodeId(3), NodeId(2), NodeId(1)]));
    assert_eq!(assigner.choose_brokers(&all, &[], 4), None);
    assert_eq!(assigner.choose_brokers(&[], &all, 1), None);
}

#[test]
fn new_partitions_avoid_full_disks_and_hot_nodes_and_shards() {
    let candidates = [1, 2, 3, 4].map(|node| Candidate { node: NodeId(node), rack: None });
    let mut assigner =
        Assigner::new(Load::new(candidates.iter().map(|one| (one.node, 2))), std::iter::empty(), NodeId(1));
    assigner.hints = Arc::new(PlacementHints {
        full_nodes: [NodeId(1)].into(),
        hot_nodes: [NodeId(2)].into(),
        hot_shards: [(NodeId(3), 0)].into(),
    });
    let nodes = assigner.choose_brokers(&candidates.each_ref(), &[], 3).unwrap();
    assert_eq!(
        (assigner.choose_group_id(&nodes, RaftGroupId(2)).0, nodes),
        (3, [3, 4, 2].map(NodeId).into())
    );
    assert!(assigner.choose_brokers(&candidates.each_ref(), &[], 4).is_some());
}

#[test]
fn brokers_that_are_down_are_chosen_by_rack_too() {
    let cluster = Cluster::new(&[1; 7], 3);
    let brokers = |nodes: [usize; 3]| nodes.map(|node| &cluster.brokers[node - 1]);
    let assigner = Assigner::new(cluster.load.clone(), std::iter::empty(), NodeId(1));
    let mut chosen = assigner.choose_brokers(&brokers([1, 4, 2]), &brokers([7, 3, 6]), 5).unwrap();
    chosen.sort_unstable();
    assert_eq!(chosen, [1, 2, 3, 4, 6].map(NodeId));
}
