//! Tests of high watermark queries, which shard 0 sends to leaders on other nodes.

use std::cell::Cell;
use std::rc::Rc;

use chronik_net_codec::Uuid;
use chronik_net_codec::peer_protocol::GROUPS_FROM;
use chronik_wal::types::NodeId;

use super::*;
use crate::Event;
use crate::message::*;

/// Enough partitions that nodes 2 and 3 each lead more than the limit of concurrent requests.
const PARTITIONS: i32 = 240;

/// A partition, its leader and its high watermark.
type LeaderView = ((Uuid, i32), i32, i64);

/// Creates single-replica partitions, and returns those that node 1 does not lead.
fn cluster_with_spread_partitions() -> (Cluster, Vec<LeaderView>) {
    let mut cluster = Cluster::new();
    cluster.create_topic_with_replicas(TOPIC, PARTITIONS, 1, &[]);
    let id = cluster[1].shard.context.snapshot.topic(TOPIC).expect("the topic exists").id;
    let mut remote_partitions = Vec::new();
    for number in 0..PARTITIONS {
        let group = cluster[1].group(TOPIC, number as usize);
        let (leader, end) = (cluster.wait_for_leader(group), number % 7);
        if leader != 1 {
            (0..end).for_each(|_| {
                _ = cluster.produce(leader, group, batch_of_values(&[b"job"], WALL_MS), Acks::All)
            });
            remote_partitions.push(((id, number), leader, i64::from(end)));
        }
    }
    cluster.advance(1_000);
    (cluster, remote_partitions)
}

/// Queries high watermarks through node 1. Returns the results and the elapsed time.
fn query_watermarks(
    cluster: &mut Cluster,
    partitions: impl Iterator<Item = (Uuid, i32)>,
) -> (Vec<Option<i64>>, u64) {
    let started_ms = cluster.now.mono_ms;
    match cluster.call(1, Request::Watermarks(partitions.collect())) {
        Reply::Watermarks(found) => {
            (found.into_iter().map(|end| Some(end?.0)).collect(), cluster.now.mono_ms - started_ms)
        }
        other => panic!("expected high watermarks, got {other:?}"),
    }
}

#[test]
fn each_leader_reports_its_watermarks_and_an_unresponsive_one_delays_no_other() {
    let (mut cluster, all) = cluster_with_spread_partitions();
    let partitions = || all.iter().map(|(partition, ..)| *partition);
    let expected_without_node =
        |node| all.iter().map(|(_, leader, end)| (*leader != node).then_some(*end)).collect::<Vec<_>>();
    assert_eq!(query_watermarks(&mut cluster, partitions()), (expected_without_node(0), 0));
    let unknown = [(Uuid::from_u128(7), 0), (all[0].0.0, PARTITIONS), (all[0].0.0, -1)];
    assert_eq!(query_watermarks(&mut cluster, unknown.into_iter()), (vec![None; 3], 0));

    let dropped_requests = Rc::new(Cell::new(0));
    let count = dropped_requests.clone();
    cluster.drop_filter = Some(Box::new(move |_, to, message| {
        let is_lost = to == NodeId(3) && matches!(message, PeerMessage::Share { .. });
        count.set(count.get() + usize::from(is_lost));
        is_lost
    }));
    assert_eq!(query_watermarks(&mut cluster, partitions()), (expected_without_node(3), 500));
    assert!(all.iter().filter(|(_, leader, _)| *leader == 3).count() > 64);
    assert_eq!(dropped_requests.take(), 64, "the peer connection is not flooded");

    cluster[1].handle(Event::OlderNode(NodeId(3), GROUPS_FROM - 1));
    assert_eq!(
        (query_watermarks(&mut cluster, partitions()), dropped_requests.get()),
        ((expected_without_node(3), 0), 0),
        "no request is sent to a node that is too old to decode it"
    );
    cluster.kill(2, true);
    assert_eq!(query_watermarks(&mut cluster, partitions()), (vec![None; all.len()], 0));
}
