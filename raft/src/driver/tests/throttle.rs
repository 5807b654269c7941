//! Tests of throttled replication: a leader that throttles (paces) a member, and a follower that throttles
//! its leader.

use chronik_wal::entry::EntryKind;
use chronik_wal::types::PeerId;
use raft::eraftpb::{Message, MessageType};

use super::super::memory::BACKPRESSURE_FLAG;
use super::super::*;
use crate::test_replica::{GROUP, Replica, message};
use crate::test_support::batch_bytes;

const THROTTLED_PEER: PeerId = PeerId(3);

/// Size of a test batch. It is more than half of the maximum size of an append, so each append holds one
/// batch.
const LARGE_BATCH_BYTES: usize = 600 << 10;

fn propose(replica: &mut Replica) {
    let base = replica.driver.log_end_offset(GROUP).unwrap().0;
    let data = batch_bytes(base, 1, 1, LARGE_BATCH_BYTES);
    replica.driver.propose(GROUP, Proposal { kind: EntryKind::Batch, data }).unwrap();
}

fn response_message(kind: MessageType, index: u64, commit_term: u64) -> Message {
    let mut response = message(kind, 1);
    response.from = THROTTLED_PEER.0;
    (response.index, response.commit_term) = (index, commit_term);
    response
}

/// Returns the indexes of the entries that are sent to a peer, grouped by message.
fn drain_sent_indexes(replica: &mut Replica, to: u64) -> Vec<Vec<u64>> {
    replica.run_ready_loop();
    replica.sink.submit();
    if let Some(write_number) = replica.sink.complete() {
        replica.driver.on_durable(write_number);
    }
    replica.run_ready_loop();
    let to = |outgoing: &Outgoing| outgoing.to.0 == to && !outgoing.message.entries.is_empty();
    let indexes = |outgoing: Outgoing| outgoing.message.entries.iter().map(|entry| entry.index).collect();
    let sent = replica.out.messages.drain(..).filter(to).map(indexes).collect();
    replica.out.clear();
    sent
}

fn no_appends() -> Vec<Vec<u64>> {
    Vec::new()
}

/// Peer 1 leads, peer 2 is caught up, and peer 3 is paced.
fn leader() -> Replica {
    let mut leader = Replica::leader();
    leader.step(response_message(MessageType::MsgAppendResponse, 1, 0)).unwrap();
    leader.run_step();
    leader.driver.set_member_throttled(GROUP, THROTTLED_PEER, true);
    leader
}

#[test]
fn throttled_member_gets_one_append_per_call() {
    let mut leader = leader();
    assert!(!leader.driver.needs_throttled_append(GROUP, THROTTLED_PEER), "the member lacks no entries");
    (0..4).for_each(|_| propose(&mut leader));
    assert_eq!(drain_sent_indexes(&mut leader, 3), no_appends());
    assert_eq!(
        drain_sent_indexes(&mut leader, 2),
        no_appends(),
        "peer 2's entries were all sent in the previous step"
    );
    leader.step(response_message(MessageType::MsgHeartbeatResponse, 0, 0)).unwrap();
    assert_eq!(drain_sent_indexes(&mut leader, 3), no_appends());
    for index in 2..=5 {
        assert!(leader.driver.needs_throttled_append(GROUP, THROTTLED_PEER));
        leader.driver.send_throttled_append(GROUP, THROTTLED_PEER, u64::MAX);
        assert_eq!(drain_sent_indexes(&mut leader, 3), [[index]]);
        assert!(
            !leader.driver.needs_throttled_append(GROUP, THROTTLED_PEER),
            "the member has not responded yet"
        );
        leader.step(response_message(MessageType::MsgAppendResponse, index, 0)).unwrap();
        assert_eq!(drain_sent_indexes(&mut leader, 3), no_appends());
    }
    assert_eq!(
        leader.driver.commit(GROUP).unwrap().0,
        5,
        "the paced member's entries count towards the quorum"
    );
    assert!(!leader.driver.needs_throttled_append(GROUP, THROTTLED_PEER));
}

#[test]
fn member_gets_the_remaining_entries_when_throttling_ends() {
    let mut leader = leader();
    (0..4).for_each(|_| propose(&mut leader));
    assert_eq!(drain_sent_indexes(&mut leader, 3), no_appends());
    leader.driver.set_member_throttled(GROUP, THROTTLED_PEER, false);
    assert_eq!(drain_sent_indexes(&mut leader, 3), [[2]], "the leader probes with one append first");
    leader.step(response_message(MessageType::MsgAppendResponse, 2, 0)).unwrap();
    assert_eq!(drain_sent_indexes(&mut leader, 3), [[3], [4], [5]]);
}

#[test]
fn lost_appends_are_repeated_and_backpressure_suspends_throttled_appends() {
    let mut leader = leader();
    propose(&mut leader);
    leader.driver.send_throttled_append(GROUP, THROTTLED_PEER, u64::MAX);
    assert_eq!(drain_sent_indexes(&mut leader, 3), [[2]]);
    let heartbeats = (0..100).take_while(|_| {
        leader.step(response_message(MessageType::MsgHeartbeatResponse, 0, 0)).unwrap();
        !leader.driver.needs_throttled_append(GROUP, THROTTLED_PEER)
    });
    assert!(
        (10..30).contains(&heartbeats.count()),
        "an append may be in flight for longer than a heartbeat interval"
    );
    leader.step(response_message(MessageType::MsgHeartbeatResponse, 0, BACKPRESSURE_FLAG)).unwrap();
    assert!(!leader.driver.needs_throttled_append(GROUP, THROTTLED_PEER));
    leader.step(response_message(MessageType::MsgHeartbeatResponse, 0, 0)).unwrap();
    assert!(leader.driver.needs_throttled_append(GROUP, THROTTLED_PEER));
}

#[test]
fn follower_throttles_its_leader_and_signals_resumption_immediately() {
    let mut replica = Replica::follower();
    replica.driver.throttle_leader(GROUP, true);
    let responses = |replica: &mut Replica| {
        replica.run_ready_loop();
        let sent = replica.out.heartbeats.drain(..).map(|outgoing| (outgoing.to, outgoing.message));
        sent.map(|(to, message)| (to.0, message.term, message.commit_term)).collect::<Vec<_>>()
    };
    replica.step(message(MessageType::MsgHeartbeat, 3)).unwrap();
    assert_eq!(responses(&mut replica), [(2, 3, BACKPRESSURE_FLAG)]);
    assert!(!replica.driver.has_backpressure(), "the cause is not a lack of memory");
    replica.driver.throttle_leader(GROUP, false);
    assert_eq!(responses(&mut replica), [(2, 3, 0)]);
    replica.driver.throttle_leader(GROUP, false);
    assert!(responses(&mut replica).is_empty());
}
