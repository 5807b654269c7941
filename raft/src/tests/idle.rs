//! Tests of mostly idle clusters. Their groups become quiescent, and elect a new leader quickly when the
//! leader's process dies.

use super::*;

/// Creates a cluster in which every group has a leader and is quiescent.
fn quiescent_cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    for round in 0..600 {
        cluster.step();
        if round == 300 {
            GROUPS.into_iter().for_each(|group| cluster.propose_on_leaders(group));
        }
    }
    for group in GROUPS {
        assert!(cluster.leader_of(group).is_some(), "seed {seed}");
        assert_eq!(cluster.awake_members(group), [], "seed {seed}: all members are quiescent");
    }
    cluster
}

fn total_group_ticks(cluster: &Cluster) -> u64 {
    cluster.nodes[..3].iter().map(|node| node.driver.counters().group_ticks).sum()
}

#[test]
fn idle_cluster_neither_ticks_nor_sends() {
    for seed in 0..20 {
        let mut cluster = quiescent_cluster(seed);
        let (sent, ticks_before) = (cluster.messages_sent, total_group_ticks(&cluster));
        (0..500).for_each(|_| cluster.step());
        assert_eq!((cluster.messages_sent, total_group_ticks(&cluster)), (sent, ticks_before), "seed {seed}");
        assert!(cluster.nodes[..3].iter().all(|node| node.driver.next_wake_ms().is_none()), "seed {seed}");
        // A single proposal wakes the group.
        let before = cluster.committed_len(GROUPS[0]);
        cluster.propose_on_leaders(GROUPS[0]);
        (0..50).for_each(|_| cluster.step());
        assert!(cluster.committed_len(GROUPS[0]) > before, "seed {seed}");
    }
}

/// Each follower gets the append and one heartbeat, and responds to both. The network repeats and delays some messages.
#[test]
fn a_lone_proposal_usually_costs_eight_messages() {
    let mut counts = Vec::from_iter((0..41).map(|seed| {
        let (mut cluster, group) = (quiescent_cluster(seed), GROUPS[0]);
        let leader = cluster.leader_of(group).unwrap();
        let (sent, driver) = (cluster.messages_sent, &mut cluster.nodes[leader].driver);
        driver.set_broadcast_commit(group, false);
        let (base, term) =
            (driver.log_end_offset(group).unwrap().0, driver.leadership(group).unwrap().term());
        let data = batch_bytes(base, term.leader_epoch().0, 1, 30);
        driver.propose(group, Proposal { kind: EntryKind::Batch, data }).unwrap();
        (0..300).for_each(|_| cluster.step());
        assert_eq!(cluster.awake_members(group), [], "seed {seed}");
        cluster.messages_sent - sent
    }));
    counts.sort_unstable();
    assert!(counts[counts.len() / 2] <= 8, "{counts:?}");
}

/// Measures the time until a new leader serves. On average a WAL write takes 13 ms and a message takes 3.5
/// ms.
#[test]
fn new_leader_is_elected_soon_after_the_leader_process_dies() {
    let mut times_ms = Vec::new();
    for seed in 0..100 {
        let mut cluster = quiescent_cluster(seed);
        if seed % 2 == 0 {
            // The cluster is busy when the leader dies, so the replicas' logs differ in length.
            for _ in 0..20 {
                GROUPS.into_iter().for_each(|group| cluster.propose_on_leaders(group));
                cluster.step();
            }
        }
        let group = GROUPS[0];
        let leader = cluster.leader_of(group).unwrap();
        cluster.crash(leader);
        let crashed_ms = cluster.now_ms;
        while cluster.leader_of(group).is_none() {
            cluster.step();
            assert!(cluster.now_ms < crashed_ms + 3000, "seed {seed}: no new leader");
        }
        times_ms.push(cluster.now_ms - crashed_ms);
    }
    times_ms.sort_unstable();
    let (median, p90) = (times_ms[times_ms.len() / 2], times_ms[times_ms.len() * 9 / 10]);
    assert!(
        median <= 150 && p90 <= 300,
        "failover is too slow: median {median} ms, p90 {p90} ms, all times {times_ms:?}"
    );
}

/// A follower that is paused for 450 ms starts no election afterwards. A paused leader keeps leading if its
/// followers have not timed out yet.
#[test]
fn a_stall_deposes_no_leader() {
    for seed in 0..50 {
        let mut cluster = quiescent_cluster(seed);
        let leaders = GROUPS.map(|group| cluster.leader_of(group).unwrap());
        let term_count = cluster.history.leaders.len();
        for _ in 0..5 {
            let stalled_node = cluster.random.random_range(0..3);
            // Keep all replicas awake and busy.
            for _ in 0..20 {
                GROUPS.into_iter().for_each(|group| cluster.propose_on_leaders(group));
                cluster.step();
            }
            // Followers time out 300 ms after the leader's last message. Heartbeats are sent every 60 ms and
            // take up to 60 ms to arrive.
            let stall_ms = if leaders.contains(&stalled_node) { 180 } else { 450 };
            cluster.nodes[stalled_node].stalled_until_ms = cluster.now_ms + stall_ms;
            (0..200).for_each(|_| cluster.step());
            assert_eq!(GROUPS.map(|group| cluster.leader_of(group).unwrap()), leaders, "seed {seed}");
            assert_eq!(cluster.history.leaders.len(), term_count, "seed {seed}: no other leader was elected");
        }
    }
}

/// A leader is cut off from its quiescent group, which continues without it. When the network heals, the old
/// leader becomes a follower.
#[test]
fn partitioned_quiescent_leader_is_replaced_and_then_follows() {
    for seed in 0..50 {
        let mut cluster = quiescent_cluster(seed);
        let group = GROUPS[1];
        let old = cluster.leader_of(group).unwrap();
        cluster.partition_sides[old] = 1;
        let new = loop {
            cluster.step();
            let others = (0..3).filter(|node_index| *node_index != old);
            let mut leaders = others.filter(|node_index| cluster.is_leader(*node_index, group));
            if let Some(new) = leaders.next() {
                break new;
            }
            assert!(cluster.now_ms < 20_000, "seed {seed}: no other leader");
        };
        cluster.propose_on_leaders(group);
        (0..300).for_each(|_| cluster.step());
        assert!(!cluster.is_leader(old, group), "seed {seed}: the old leader has stepped down");
        cluster.partition_sides = [0; NODES];
        (0..300).for_each(|_| cluster.step());
        assert_eq!(
            cluster.leader_of(group),
            Some(new),
            "seed {seed}: the old leader's return causes no leader change"
        );
        assert_eq!(cluster.awake_members(group), [], "seed {seed}: all members are quiescent again");
    }
}

/// A follower restarts before any peer notices that it was down. After the restart it knows no leader, until
/// the quiescent leader wakes and contacts it.
#[test]
fn a_follower_that_restarts_deposes_no_leader() {
    for seed in 0..50 {
        let mut cluster = quiescent_cluster(seed);
        let group = GROUPS[0];
        let leader = cluster.leader_of(group).unwrap();
        let follower =
            (0..3).find(|node_index| *node_index != leader && !cluster.is_leader(*node_index, GROUPS[1]));
        let Some(follower) = follower else { continue };
        let term_count = cluster.history.leaders.len();
        cluster.crash(follower);
        cluster.restart(follower);
        (0..400).for_each(|_| cluster.step());
        assert_eq!(cluster.leader_of(group), Some(leader), "seed {seed}");
        assert_eq!(cluster.history.leaders.len(), term_count, "seed {seed}: no other leader was elected");
        assert_eq!(cluster.awake_members(group), [], "seed {seed}: all members are quiescent again");
    }
}

/// One of three members is down for a long time. The other two form a quorum and become quiescent. The third
/// catches up when it returns.
#[test]
fn quorum_becomes_quiescent_without_a_member_that_is_down() {
    for seed in 0..50 {
        let mut cluster = quiescent_cluster(seed);
        let group = GROUPS[0];
        let leader = cluster.leader_of(group).unwrap();
        let down = (0..3).find(|node_index| *node_index != leader).unwrap();
        cluster.crash(down);
        (0..20).for_each(|_| cluster.step());
        GROUPS.into_iter().for_each(|group| cluster.propose_on_leaders(group));
        (0..500).for_each(|_| cluster.step());
        assert_eq!(cluster.awake_members(group), [down], "seed {seed}");
        cluster.restart(down);
        (0..300).for_each(|_| cluster.step());
        assert_eq!(cluster.awake_members(group), [], "seed {seed}");
        let last = cluster.nodes[leader].driver.last_index(group);
        assert_eq!(cluster.nodes[down].driver.applied(group), last, "seed {seed}");
    }
}
