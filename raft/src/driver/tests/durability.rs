//! Tests of when a replica may vote or acknowledge. Each test checks one ordering rule that keeps the group
//! safe in a crash.

use chronik_wal::entry::EntryKind;
use chronik_wal::types::{KafkaOffset, PeerId, RaftIndex, Term};
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, MessageType};

use super::super::*;
use crate::error::ProposeError;
use crate::test_replica::{GROUP, Replica, append, entry, message, snapshot};
use crate::test_support::batch_bytes;

fn conf_change(kind: ConfChangeType, peer: u64) -> ConfChangeV2 {
    let mut single = ConfChangeSingle::default();
    single.set_change_type(kind);
    single.node_id = peer;
    let mut change = ConfChangeV2::default();
    change.mut_changes().push(single);
    change
}

fn take_sent_message_types(replica: &mut Replica) -> Vec<MessageType> {
    replica.run_ready_loop();
    replica.out.messages.drain(..).map(|outgoing| outgoing.message.get_msg_type()).collect()
}

#[test]
fn a_follower_acknowledges_only_what_is_durable() {
    let mut replica = Replica::follower();
    let append_third_entry = || append(2, 3, vec![entry(3, 3, 2)]);
    replica.step(append_third_entry()).unwrap();
    assert!(take_sent_message_types(&mut replica).is_empty(), "entry 3 is not durable yet");
    replica.sink.submit().unwrap();
    // The duplicate append needs no write, but its response must not be sent before the first response.
    replica.step(append_third_entry()).unwrap();
    assert!(take_sent_message_types(&mut replica).is_empty(), "entry 3 is still not durable");
    let write_number = replica.sink.complete().unwrap();
    replica.driver.on_durable(write_number);
    assert_eq!(
        take_sent_message_types(&mut replica),
        [MessageType::MsgAppendResponse],
        "equal responses are sent once"
    );
}

/// If heartbeat responses waited for entries to be durable, a disk that stalls for an election timeout would
/// make the leader lose its quorum needlessly.
#[test]
fn heartbeat_response_does_not_wait_for_entries_to_be_durable() {
    let mut replica = Replica::follower();
    replica.step(append(2, 3, vec![entry(3, 3, 2)])).unwrap();
    assert!(take_sent_message_types(&mut replica).is_empty(), "entry 3 is not durable yet");
    replica.step(message(MessageType::MsgHeartbeat, 3)).unwrap();
    replica.run_ready_loop();
    let responses: Vec<_> = replica.out.heartbeats.drain(..).map(|outgoing| outgoing.message).collect();
    assert_eq!(responses.len(), 1, "{responses:?}");
    assert_eq!((responses[0].get_msg_type(), responses[0].term), (MessageType::MsgHeartbeatResponse, 3));
    assert!(replica.out.messages.is_empty(), "the entry is still not durable");
}

#[test]
fn heartbeat_response_waits_for_its_term_to_be_durable() {
    let mut replica = Replica::follower();
    replica.step(message(MessageType::MsgHeartbeat, 9)).unwrap();
    replica.run_ready_loop();
    assert!(replica.out.heartbeats.is_empty(), "term 9 is not durable yet");
    replica.sink.submit().unwrap();
    let write_number = replica.sink.complete().unwrap();
    replica.driver.on_durable(write_number);
    replica.run_ready_loop();
    let responses: Vec<_> = replica.out.heartbeats.drain(..).map(|outgoing| outgoing.message.term).collect();
    assert_eq!(responses, [9]);
}

#[test]
fn vote_is_sent_only_when_it_is_durable() {
    let mut replica = Replica::new();
    let mut request = message(MessageType::MsgRequestVote, 5);
    request.commit_term = 0;
    replica.step(request).unwrap();
    assert!(take_sent_message_types(&mut replica).is_empty());
    replica.sink.submit().unwrap();
    assert!(take_sent_message_types(&mut replica).is_empty());
    let write_number = replica.sink.complete().unwrap();
    let hard_state = replica.sink.recover(GROUP, &[]).unwrap().state.hard;
    assert_eq!((hard_state.term, hard_state.vote), (Term(5), PeerId(2)));
    replica.driver.on_durable(write_number);
    assert_eq!(take_sent_message_types(&mut replica), [MessageType::MsgRequestVoteResponse]);
}

#[test]
fn a_snapshot_also_replaces_the_entries_above_it() {
    let mut replica = Replica::follower();
    replica.step(append(2, 3, vec![entry(3, 3, 2), entry(4, 3, 3)])).unwrap();
    replica.run_step();
    let mut conflicting_snapshot = snapshot(2, 7, vec![1, 2, 3]);
    conflicting_snapshot.term = 4;
    conflicting_snapshot.mut_snapshot().mut_metadata().term = 4;
    replica.step(conflicting_snapshot).unwrap();
    replica.run_step();
    assert_eq!(replica.driver.last_index(GROUP), Some(RaftIndex(2)));
    let recovered = replica.sink.recover(GROUP, &[]).unwrap();
    assert_eq!(recovered.entries, [], "entries 3 and 4 belong to the replaced log");
    assert_eq!(recovered.state.log_start.base_offset, KafkaOffset(7));
}

#[test]
fn a_configuration_counts_as_applied_once_it_is_durable() {
    let mut replica = Replica::leader();
    replica.driver.propose_configuration(GROUP, &conf_change(ConfChangeType::AddLearnerNode, 4)).unwrap();
    replica.run_step();
    let mut append_response = message(MessageType::MsgAppendResponse, 1);
    append_response.index = 2;
    replica.step(append_response).unwrap();
    replica.run_ready_loop();
    assert_eq!(
        replica.driver.configuration(GROUP).unwrap().get_learners(),
        [4],
        "the new configuration is in effect"
    );
    let next = conf_change(ConfChangeType::AddLearnerNode, 5);
    assert_eq!(replica.driver.propose_configuration(GROUP, &next), Err(ProposeError::ConfigurationBusy));
    replica.run_step();
    replica.driver.propose_configuration(GROUP, &next).unwrap();
}

#[test]
fn entries_released_during_a_configuration_change_are_evicted_after_it() {
    let mut replica = Replica::leader();
    replica.driver.config.tail_budget_bytes = 0;
    replica.driver.propose_configuration(GROUP, &conf_change(ConfChangeType::AddLearnerNode, 4)).unwrap();
    replica.run_step();
    let mut append_response = message(MessageType::MsgAppendResponse, 1);
    append_response.index = 2;
    replica.step(append_response).unwrap();
    replica.run_ready_loop();
    replica.driver.release(GROUP, replica.driver.applied(GROUP).unwrap());
    assert!(replica.driver.tail_bytes() > 0, "the new configuration is not durable yet");
    replica.run_step();
    replica.run_ready_loop();
    assert_eq!(replica.driver.tail_bytes(), 0);
}

/// raft-rs makes a sole voter leader immediately, and crashes the process if the log is not fully durable at
/// that point.
#[test]
fn a_sole_voter_that_was_deposed_waits_for_its_disk() {
    let mut replica = Replica::sole_voter();
    replica.driver.propose_configuration(GROUP, &conf_change(ConfChangeType::AddLearnerNode, 2)).unwrap();
    replica.run_step();
    replica.run_step();
    let term = Term(1);
    let data = batch_bytes(0, 1, 1, 5);
    replica.driver.propose(GROUP, Proposal { kind: EntryKind::Batch, data }).unwrap();
    replica.run_ready_loop();
    replica.sink.submit().unwrap();
    assert_eq!(replica.driver.leadership(GROUP), Some(Leadership::Leader { term }));
    replica.step(message(MessageType::MsgHeartbeatResponse, 9)).unwrap();
    replica.run_ready_loop();
    assert_eq!(replica.driver.leadership(GROUP), Some(Leadership::Unknown { term: Term(9) }));
    for _ in 0..4 {
        replica.run_step();
    }
    assert_eq!(replica.driver.leadership(GROUP), Some(Leadership::Leader { term: Term(10) }));
    assert_eq!(replica.driver.log_end_offset(GROUP), Some(KafkaOffset(1)), "the batch is still there");
}

#[test]
fn transfer_blocks_proposals_until_it_times_out() {
    let mut replica = Replica::leader();
    replica.driver.tick(0);
    assert!(replica.driver.transfer_leader(GROUP, PeerId(3)));
    let data = batch_bytes(0, 1, 1, 5);
    let batch = || Proposal { kind: EntryKind::Batch, data: data.clone() };
    assert_eq!(replica.driver.propose(GROUP, batch()), Err(ProposeError::Transferring));
    replica.step(message(MessageType::MsgHeartbeatResponse, 1)).unwrap();
    (30..=330).step_by(30).for_each(|now_ms| replica.driver.tick(now_ms));
    assert!(
        replica.driver.propose(GROUP, batch()).is_ok(),
        "the transfer is aborted after an election timeout"
    );
}

#[test]
fn suspended_leader_steps_down_before_it_serves() {
    let mut replica = Replica::leader();
    replica.driver.tick(0);
    replica.driver.tick(60_000);
    assert_eq!(replica.driver.leadership(GROUP), Some(Leadership::Unknown { term: Term(1) }));
}
