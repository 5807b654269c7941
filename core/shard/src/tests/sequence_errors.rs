//! Tests that a leader rejects a batch as out of sequence only after its quorum has confirmed its leadership.

use chronik_net_codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::NodeId;

use super::*;
use crate::message::*;

#[test]
fn deposed_leader_never_reports_out_of_order_sequence() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let old = cluster.wait_for_leader(group);
    assert_eq!(cluster.produce(old, group, idempotent_batch(5, 0, 0, 2), Acks::All).error, ErrorCode::None);
    cluster.isolate(old);
    cluster.notify_node_down(NodeId(old), true);
    cluster.wait_until("another node is the leader", |cluster| cluster.current_leader(group) != Some(old));
    let new = cluster.wait_for_leader(group);
    assert_eq!(cluster.produce(new, group, idempotent_batch(5, 0, 2, 1), Acks::All).error, ErrorCode::None);
    let leadership = cluster[old].shard.context.driver.leadership(group);
    assert!(matches!(leadership, Some(Leadership::Leader { .. })), "{leadership:?}");

    // The old leader's quorum contact is still recent, but predates the election.
    let outcome = cluster.produce(old, group, idempotent_batch(5, 0, 3, 1), Acks::All);
    assert_eq!(outcome.error, ErrorCode::NotLeaderOrFollower);
    assert_eq!(cluster.produce(new, group, idempotent_batch(5, 0, 3, 1), Acks::All).error, ErrorCode::None);
    assert_eq!(cluster[old].shard.context.memory.held_bytes, 0);
}

#[test]
fn leader_reports_out_of_order_sequence_after_quorum_contact() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    assert_eq!(
        cluster.produce(leader, group, idempotent_batch(5, 0, 0, 2), Acks::All).error,
        ErrorCode::None
    );
    for idle_ms in [0, 10_000] {
        cluster.advance(idle_ms);
        // The second batch arrives while the quorum check for the first is in progress.
        let calls = [9, 12].map(|sequence| {
            cluster.send_produce(leader, group, idempotent_batch(5, 0, sequence, 1), Acks::All)
        });
        let retried = cluster.send_produce(leader, group, idempotent_batch(5, 0, 0, 2), Acks::All);
        cluster.run_until_idle();
        for call in calls {
            let outcome = cluster
                .take_produce_outcome(leader, call)
                .expect("the batch is answered after at most two quorum round trips");
            assert_eq!(outcome.error, ErrorCode::OutOfOrderSequenceNumber);
        }
        let outcome = cluster.take_produce_outcome(leader, retried).expect("answered");
        assert_eq!((outcome.error, outcome.base_offset.0), (ErrorCode::None, 0));
    }
    assert_eq!(cluster[leader].shard.context.memory.held_bytes, 0);
}
