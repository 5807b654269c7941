//! Tests of the clean shutdown.

use chronik_core_metadata::names::TRANSACTION_STATE;
use chronik_net_codec::ErrorCode;
use chronik_wal::disk::sim::SimFaults;
use chronik_wal::types::NodeId;

use super::*;
use crate::controller::ControllerRequest;
use crate::message::*;
use crate::{Event, ShardLimits};

#[test]
fn shutdown_completes_in_flight_requests_and_closes_the_wal() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 3, 1_000);
    rig.hold_wal_writes = true;
    let produce = rig
        .send(Request::Produce(produce_slice(vec![(group, batch_of_values(&[b"x"], WALL_MS))], Acks::All)));
    let fetch = rig.send(Request::Fetch(fetch_slice_of(&[(group, 3)], 60_000)));
    rig.run_until_idle();
    rig.handle(Event::Stop);
    rig.run_until_idle();
    assert!(matches!(rig.take_reply(fetch), Some(Reply::Fetch(_))), "a shutdown completes waiting fetches");
    assert!(
        rig.take_reply(produce).is_none() && !rig.shard.has_stopped(),
        "a shutdown waits for batches in flight"
    );
    let rejected = rig
        .send(Request::Produce(produce_slice(vec![(group, batch_of_values(&[b"x"], WALL_MS))], Acks::All)));
    rig.run_until_idle();
    assert!(matches!(rig.take_reply(rejected), Some(Reply::Unavailable)));
    rig.hold_wal_writes = false;
    rig.complete_wal_write();
    rig.run_until_idle();
    assert!(
        matches!(rig.take_reply(produce), Some(Reply::Produce(outcomes)) if outcomes[0].error == ErrorCode::None)
    );
    assert!(rig.shard.has_stopped() && rig.shard.context.wal.is_closed());
    let steps = rig.disk.steps();
    rig.advance(10_000);
    assert_eq!(rig.disk.steps(), steps, "a shard that has stopped writes nothing more");
    let mut rig = rig.crash();
    assert_eq!(rig.read_all(group, 0), [0, 1, 2, 3]);
}

/// Produces a batch whose verification request is lost, as when the coordinator's shard has stopped first.
fn produce_unverified() -> (Rig, Call) {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.admin(ControllerRequest::AutoCreate(vec![TRANSACTION_STATE.to_owned()]));
    let produce = rig.send(transactional_produce_request(group, 7, 0));
    assert_eq!(rig.shard.take_outputs().messages.len(), 1);
    (rig, produce)
}

#[test]
fn a_batch_that_awaits_verification_is_rejected_when_its_topic_is_deleted() {
    let (mut rig, produce) = produce_unverified();
    super::topics::delete_topic(&mut rig);
    let Some(Reply::Produce(outcomes)) = rig.take_reply(produce) else {
        panic!("the producer gets a response")
    };
    assert_eq!((outcomes[0].error, rig.shard.context.memory.held_bytes), (ErrorCode::NotLeaderOrFollower, 0));
}

#[test]
fn a_stop_does_not_wait_for_a_transaction_coordinator() {
    let (mut rig, produce) = produce_unverified();
    rig.stop();
    let Some(Reply::Produce(outcomes)) = rig.take_reply(produce) else {
        panic!("the producer gets a response")
    };
    assert_eq!(outcomes[0].error, ErrorCode::NotEnoughReplicas);
}

#[test]
fn shutdown_completes_on_a_full_disk() {
    let limits = ShardLimits { write_behind_age_ms: 100_000, ..Setup::default().limits };
    let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 3, 1_000);
    rig.disk.set_faults(SimFaults { capacity: Some(1), ..SimFaults::default() });
    rig.shard.storage.flush_soon(&mut rig.shard.context, group, chronik_wal::types::RaftIndex(3));
    rig.run_until_idle();
    rig.stop();
    rig.disk.set_faults(SimFaults::default());
    let mut rig = rig.crash();
    assert_eq!(rig.read_all(group, 0), [0, 1, 2]);
}

/// A batch waits for memory when the shutdown begins. Only writing the partition files frees that memory, so
/// the shutdown must keep writing them.
#[test]
fn a_stop_does_not_wait_for_a_batch_that_waits_for_memory() {
    let limits = ShardLimits { tail_bytes_max: 64 << 10, ..Setup::default().limits };
    let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
    let group = rig.create_topic(TOPIC, 1, &[]);
    let produce = |rig: &mut Rig| {
        let records = batch_of_values(&[&vec![7; 30 << 10]], WALL_MS);
        rig.send(Request::Produce(produce_slice(vec![(group, records)], Acks::Leader)))
    };
    let calls = [produce(&mut rig), produce(&mut rig), produce(&mut rig)];
    rig.stop();
    for call in calls {
        let Some(Reply::Produce(outcomes)) = rig.take_reply(call) else {
            panic!("expected a reply to Produce")
        };
        assert_eq!(outcomes[0].error, ErrorCode::None);
    }
    let mut rig = rig.crash();
    assert_eq!(rig.read_all(group, 0), [0, 1, 2]);
}

/// A stopped shard keeps running while another shard of the node completes its requests, which may take long.
/// Meanwhile the other nodes elect new leaders, and the stopped shard writes the term changes to its WAL
/// without checking for space.
#[test]
fn shutdown_completes_while_other_nodes_fill_the_wal() {
    let limits = ShardLimits { tail_bytes_max: 16 << 20, ..Setup::default().limits };
    let setup = Setup { limits, segments_kept: 1, wal_max_bytes: 5 << 20, ..Setup::default() };
    let mut cluster = Cluster::with_setup(&setup);
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let mut leader = cluster.wait_for_leader(group);
    let controller = cluster.wait_for_leader(chronik_wal::types::RaftGroupId::METADATA);
    let stopping_node = cluster
        .other_running_nodes(leader)
        .into_iter()
        .find(|node| *node != controller)
        .expect("a node that leads neither Raft group");
    cluster[stopping_node].handle(Event::Stop);
    for _ in 0..40 {
        let records = batch_of_values(&[&vec![7; 100 << 10]], WALL_MS);
        assert_eq!(cluster.produce(leader, group, records, Acks::All).error, ErrorCode::None);
    }
    for _ in 0..500 {
        let to = cluster.other_running_nodes(leader).into_iter().find(|node| *node != stopping_node);
        cluster.call(leader, Request::TransferLeader { group, to: to.map(NodeId) });
        leader = cluster.wait_for_leader(group);
    }
    cluster.wait_until("the node has stopped", |cluster| cluster[stopping_node].shard.has_stopped());
}

#[test]
fn records_survive_repeated_restarts_and_crashes() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    for round in 0..6 {
        rig.produce_batches(group, 2, 5_000);
        rig.advance(if round % 2 == 0 { 1_000 } else { 10 });
        rig = if round % 3 == 0 { rig.crash() } else { rig.restart() };
        assert_eq!(rig.read_all(group, 0), (0..2 * (round + 1)).collect::<Vec<_>>());
    }
}

/// The last WAL write of a clean shutdown is a closing mark, which proves that all earlier writes were
/// complete. Without it, corruption in the last acknowledged data would be mistaken for a torn tail.
#[test]
fn closing_mark_follows_entries_received_during_shutdown() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let follower = cluster.other_running_nodes(leader)[0];
    cluster[follower].handle(Event::Stop);
    for _ in 0..2_000 {
        cluster.send_produce(leader, group, batch_of_values(&[b"x"], WALL_MS), Acks::All);
        cluster.step();
        if cluster[follower].shard.has_stopped() {
            break;
        }
    }
    assert!(cluster[follower].shard.has_stopped(), "a shutdown completes although other nodes keep sending");
    // One more entry arrives before the process exits.
    cluster.send_produce(leader, group, batch_of_values(&[b"x"], WALL_MS), Acks::All);
    for _ in 0..100 {
        cluster.step();
    }
    assert!(cluster[follower].shard.has_stopped() && cluster[follower].shard.context.wal.is_closed());
}
