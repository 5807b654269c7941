//! Generated clusters with Zipf-distributed load that shifts over time.

use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::{SliceRandom, index};
use rand::{Rng, SeedableRng};

use super::*;
use crate::layout::highest;

/// The seed also decides whether there are racks, nodes of half the size, and an empty node.
fn generate(
    seed: u64,
    node_count: usize,
    shards: usize,
    partition_count: u64,
    rng: &mut SmallRng,
) -> Cluster {
    let (racks, has_small_nodes) = (if seed % 2 == 1 { 3 } else { 1 }, seed % 4 >= 2);
    let size = |at| if has_small_nodes && at % 2 == 1 { shards.div_ceil(2) } else { shards };
    let nodes = (0..node_count)
        .map(|at| Node { rack: at % racks, shards: size(at), capacity_bytes: 1e18, ..Node::default() })
        .collect();
    let used_nodes = (node_count - usize::from(seed.is_multiple_of(5))).max(3);
    let partition = |group| loop {
        let replicas = index::sample(rng, used_nodes, 3).into_vec();
        if (0..racks).all(|rack| replicas.iter().any(|node| node % racks == rack)) {
            break Partition {
                group,
                replicas,
                bytes: rng.random_range(1.0..1_000.0) * MB,
                ..Partition::default()
            };
        }
    };
    Cluster { nodes, partitions: (0..partition_count).map(partition).collect(), disk_limit: 0.8 }
}

/// Gives the partitions new ranks.
fn shift_load(cluster: &mut Cluster, exponent: f64, rng: &mut SmallRng) {
    let mut weights: Vec<f64> =
        (1..=cluster.partitions.len()).map(|rank| (rank as f64).powf(-exponent)).collect();
    let scale = 10.0 * MB * cluster.nodes.iter().map(|node| node.shards as f64).sum::<f64>()
        / weights.iter().sum::<f64>();
    weights.shuffle(rng);
    for (partition, weight) in cluster.partitions.iter_mut().zip(weights) {
        (partition.replica_load, partition.leader_load) =
            (weight * scale, weight * scale * rng.random_range(1.0..4.0));
    }
}

/// Returns the busiest node's load per shard, and the busiest shard's load.
fn peaks(cluster: &Cluster) -> [f64; 2] {
    let mut loads: Vec<_> = cluster.nodes.iter().map(|node| vec![0.0; node.shards]).collect();
    for partition in &cluster.partitions {
        for (position, &node) in partition.replicas.iter().enumerate() {
            loads[node][partition.group as usize % cluster.nodes[node].shards] += partition.load_at(position);
        }
    }
    [
        highest(loads.iter().map(|shards| shards.iter().sum::<f64>() / shards.len() as f64)),
        highest(loads.concat()),
    ]
}

/// Returns whether any assignment of these partitions keeps all shards below a limit. `loads` has each node's shards.
fn can_stay_below(cluster: &Cluster, partitions: &[&Partition], loads: &[Vec<f64>], limit: f64) -> bool {
    let Some((first, rest)) = partitions.split_first() else { return true };
    let count = cluster.nodes.len();
    let triples =
        (0..count.pow(3)).map(|number| [number % count, number / count % count, number / count / count]);
    let has_all_racks = |nodes: &[usize; 3]| {
        cluster.nodes.iter().all(|one| nodes.iter().any(|node| cluster.nodes[*node].rack == one.rack))
    };
    triples
        .filter(|[leader, one, other]| one < other && leader != one && leader != other)
        .filter(has_all_racks)
        .any(|nodes| {
            let mut loads = loads.to_vec();
            for (position, node) in nodes.into_iter().enumerate() {
                let counted = if hosts_everything(cluster, node) { first.replica_load } else { 0.0 };
                loads[node][first.group as usize % cluster.nodes[node].shards] +=
                    first.load_at(position) - counted;
            }
            highest(loads.concat()) < limit && can_stay_below(cluster, rest, &loads, limit)
        })
}

fn hosts_everything(cluster: &Cluster, node: usize) -> bool {
    cluster.nodes.len() == 3
        || cluster.nodes.iter().filter(|other| other.rack == cluster.nodes[node].rack).count() == 1
}

/// The planner's bound can be too low for a small cluster. This tries every assignment of the busiest partitions.
fn is_lower_bound_for_shards(cluster: &Cluster, limit: f64) -> bool {
    let mut loads: Vec<_> = cluster.nodes.iter().map(|node| vec![0.0; node.shards]).collect();
    for node in (0..loads.len()).filter(|node| hosts_everything(cluster, *node)) {
        cluster
            .partitions
            .iter()
            .for_each(|one| loads[node][one.group as usize % cluster.nodes[node].shards] += one.replica_load);
    }
    let mut busiest = Vec::from_iter(&cluster.partitions);
    crate::layout::sort_descending(&mut busiest, |one| one.load_at(0));
    let classes = cluster.nodes.iter().map(|node| node.shards as u64).min().unwrap();
    let of_class =
        |class| Vec::from_iter(busiest.iter().copied().filter(|one| one.group % classes == class).take(16));
    cluster.nodes.len() <= 4
        && (0..classes).any(|class| !can_stay_below(cluster, &of_class(class), &loads, limit))
}

#[expect(clippy::print_stderr, reason = "prints the figures of the manual")]
fn check(sizes: &[(usize, usize, u64)], seeds: u64) {
    let mut failures = Vec::new();
    for &(nodes, shards, partitions) in sizes {
        let (mut worst, mut slowest, mut most_moves, mut within_node) =
            ([0.0; 2], Duration::ZERO, 0, Vec::new());
        for seed in 0..seeds {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let mut cluster = generate(seed, nodes, shards, partitions, rng);
            for exponent in [0.5, 0.8, 1.1] {
                shift_load(&mut cluster, exponent, rng);
                let (started_at, plan) = (Instant::now(), rebalance(&mut cluster));
                (slowest, most_moves) = (slowest.max(started_at.elapsed()), most_moves.max(plan.moves.len()));
                let peaks = peaks(&cluster);
                let ratios = [0, 1].map(|kind| peaks[kind] / plan.bounds[kind]);
                worst = [0, 1].map(|kind| ratios[kind].max(worst[kind]));
                within_node.push(
                    plan.bounds[1]
                        / highest(cluster.partitions.iter().map(|one| one.load_at(0))).max(plan.bounds[0]),
                );
                // The balancer acts only if all plans in a row have moves, and sees averages of twelve samples.
                let has_moves = |_| {
                    let mut noisy = cluster.clone();
                    for partition in &mut noisy.partitions {
                        let factor = (0..12).map(|_| rng.random_range(0.8..1.2)).sum::<f64>() / 12.0;
                        (partition.replica_load, partition.leader_load) =
                            (partition.replica_load * factor, partition.leader_load * factor);
                    }
                    !rebalance(&mut noisy).moves.is_empty()
                };
                let (moves_for_noise, again) = ((0..3).all(has_moves), rebalance(&mut cluster).moves);
                let is_near = ratios[0] <= 1.2
                    && (ratios[1] <= 1.2 || is_lower_bound_for_shards(&cluster, peaks[1] / 1.2));
                if !is_near
                    || ratios.iter().any(|ratio| *ratio < 0.999)
                    || moves_for_noise
                    || !again.is_empty()
                {
                    let case = format!("{nodes} x {shards}, {partitions}, seed {seed}, exponent {exponent}");
                    failures.push(format!(
                        "{case}: {ratios:.3?} after {} moves; noise {moves_for_noise}; then {:?}",
                        plan.moves.len(),
                        again.first()
                    ));
                }
            }
        }
        within_node.sort_by(f64::total_cmp);
        eprintln!(
            "{nodes} nodes, {shards} shards, {partitions} partitions: node and shard at most {worst:.2?} of their bounds, {most_moves} moves, \
             {slowest:.2?}; fixed shards raise the bound by {:.2} (median) to {:.2}",
            within_node[within_node.len() / 2],
            within_node[within_node.len() - 1]
        );
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn the_load_ends_near_its_lower_bound_and_stays_there() {
    check(
        &[
            (3, 1, 30),
            (3, 8, 200),
            (3, 96, 1_000),
            (4, 2, 50),
            (6, 16, 1_000),
            (12, 4, 500),
            (30, 1, 1_000),
            (30, 32, 5_000),
        ],
        12,
    );
}

#[test]
#[ignore = "measures: run it by name, with --release"]
fn on_demand_plans_for_large_clusters() {
    check(
        &[(3, 96, 300_000), (30, 32, 30_000), (100, 16, 100_000), (300, 1, 300_000), (300, 96, 300_000)],
        4,
    );
}
