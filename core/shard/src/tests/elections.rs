//! Tests of leader elections that a client requests through a node that is not involved in the transfer.

use chronik_wal::types::{NodeId, RaftGroupId};

use super::*;
use crate::controller::elections::Election;
use crate::message::*;

fn election(cluster: &Cluster, group: RaftGroupId, to: i32) -> Election {
    let topic_id = cluster[1].shard.context.partitions[&group].name.topic_id;
    Election { topic_id, partition: 0, group, to: NodeId(to) }
}

fn elect(cluster: &mut Cluster, at: i32, elections: Vec<Election>) -> Vec<Election> {
    match cluster.call(at, Request::Elect { elections, timeout_ms: 4_000 }) {
        Reply::Elected(left) => left,
        other => panic!("expected an Elect reply, got {other:?}"),
    }
}

#[test]
fn election_reaches_the_leader_from_any_node() {
    let mut cluster = Cluster::new();
    let group = cluster.topic(TOPIC, 1, &[]);
    for _ in 0..2 {
        let leader = cluster.leader(group);
        let [to, call] = cluster.others(leader)[..] else { panic!("three nodes") };
        let wanted = election(&cluster, group, to);
        assert_eq!(elect(&mut cluster, call, vec![wanted]), []);
        assert_eq!(cluster.leader(group), to);
        let here = election(&cluster, group, call);
        assert_eq!(
            elect(&mut cluster, to, vec![here]),
            [],
            "the request also works on the leader's own node"
        );
        assert_eq!(cluster.leader(group), call);
    }
}

#[test]
fn election_of_the_current_leader_or_a_deleted_partition_completes_immediately() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let there = election(&cluster, group, leader);
    let gone = Election { partition: 7, ..there };
    assert_eq!(elect(&mut cluster, leader, vec![there, gone]), []);
}

#[test]
fn failed_election_is_reported_at_the_timeout() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let to = cluster.others(leader)[0];
    cluster.kill(to, true);
    let wanted = election(&cluster, group, to);
    let call = cluster[leader].send(Request::Elect { elections: vec![wanted], timeout_ms: 4_000 });
    cluster.advance(5_000);
    let Reply::Elected(left) = cluster.reply_to(leader, call) else { panic!("expected an Elect reply") };
    assert_eq!(left, [wanted]);
    assert_eq!(cluster.leader(group), leader);
}
