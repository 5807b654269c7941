//! Tests of a follower that is out of memory, and of how its leader reacts.

use chronik_wal::entry::EntryKind;
use chronik_wal::types::{PeerId, RaftIndex};
use raft::eraftpb::{Message, MessageType};

use super::super::memory::BACKPRESSURE_FLAG;
use super::super::*;
use crate::test_replica::{GROUP, Replica, append, entry, message};
use crate::test_support::batch_bytes;

const NO_CAPACITY: MemoryCapacity = MemoryCapacity { bytes: 0, takes_one: false };

fn step_with_capacity(replica: &mut Replica, message: Message, capacity: MemoryCapacity) {
    replica.driver.step_with_memory_limit(PeerId(message.from), GROUP, message, capacity).unwrap();
}

fn last_index(replica: &Replica) -> u64 {
    replica.driver.last_index(GROUP).unwrap().0
}

/// Returns the messages that the replica sends to a peer once all its writes are durable.
fn take_messages_to(replica: &mut Replica, to: u64) -> Vec<Message> {
    replica.run_ready_loop();
    replica.sink.submit();
    if let Some(write_number) = replica.sink.complete() {
        replica.driver.on_durable(write_number);
    }
    replica.run_ready_loop();
    let sent = replica.out.messages.drain(..).chain(replica.out.heartbeats.drain(..));
    let messages =
        sent.filter(|outgoing| outgoing.to == PeerId(to)).map(|outgoing| outgoing.message).collect();
    replica.out.clear();
    messages
}

fn entry_bytes() -> u64 {
    (entry(3, 3, 2).data.len() + chronik_wal::tail::ENTRY_OVERHEAD_BYTES) as u64
}

#[test]
fn follower_accepts_the_entries_that_fit_and_signals_backpressure() {
    let mut replica = Replica::follower();
    let append_three_entries = || append(2, 3, vec![entry(3, 3, 2), entry(4, 3, 3), entry(5, 3, 4)]);
    let before = replica.driver.tail_bytes();
    step_with_capacity(
        &mut replica,
        append_three_entries(),
        MemoryCapacity { bytes: 2 * entry_bytes() + 1, takes_one: false },
    );
    assert_eq!(last_index(&replica), 4);
    assert_eq!(replica.driver.received_entry_bytes() as u64, 2 * entry_bytes());
    assert!(replica.driver.awaits_wal_write() && replica.driver.has_backpressure());
    let append_response = take_messages_to(&mut replica, 2).remove(0);
    assert_eq!(
        (append_response.index, append_response.reject, append_response.commit_term),
        (4, false, BACKPRESSURE_FLAG)
    );
    assert_eq!(replica.driver.received_entry_bytes(), 0);
    assert_eq!((replica.driver.tail_bytes() - before) as u64, 2 * entry_bytes());
    assert!(!replica.driver.awaits_wal_write());

    // No entry fits, but the message's commit index still takes effect.
    let mut rest = append(4, 3, vec![entry(5, 3, 4)]);
    rest.commit = 4;
    step_with_capacity(&mut replica, rest.clone(), NO_CAPACITY);
    assert_eq!((last_index(&replica), replica.driver.commit(GROUP)), (4, Some(RaftIndex(4))));
    let append_response = take_messages_to(&mut replica, 2).remove(0);
    assert_eq!(
        (append_response.index, append_response.reject, append_response.commit_term),
        (4, false, BACKPRESSURE_FLAG)
    );
    step_with_capacity(&mut replica, message(MessageType::MsgHeartbeat, 3), NO_CAPACITY);
    assert_eq!(take_messages_to(&mut replica, 2).remove(0).commit_term, BACKPRESSURE_FLAG);

    replica.driver.clear_backpressure();
    step_with_capacity(&mut replica, message(MessageType::MsgHeartbeat, 3), NO_CAPACITY);
    assert_eq!(take_messages_to(&mut replica, 2).remove(0).commit_term, 0);
    step_with_capacity(&mut replica, rest, MemoryCapacity { bytes: 0, takes_one: true });
    assert_eq!(last_index(&replica), 5, "one entry is accepted regardless of its size");
    assert_eq!(take_messages_to(&mut replica, 2).remove(0).commit_term, 0);
    assert_eq!(replica.driver.counters().appends_cut, 2);
}

#[test]
fn entries_already_in_the_log_need_no_memory() {
    let mut replica = Replica::follower();
    step_with_capacity(&mut replica, append(1, 3, vec![entry(2, 3, 1), entry(3, 3, 2)]), NO_CAPACITY);
    let append_response = take_messages_to(&mut replica, 2).remove(0);
    assert_eq!(
        (append_response.index, append_response.reject),
        (2, false),
        "existing entries are acknowledged"
    );
    // Entries that replace existing ones do need memory.
    let mut conflicting_append = append(1, 3, vec![entry(2, 4, 1), entry(3, 4, 2)]);
    conflicting_append.term = 4;
    step_with_capacity(
        &mut replica,
        conflicting_append,
        MemoryCapacity { bytes: entry_bytes(), takes_one: false },
    );
    assert_eq!(take_messages_to(&mut replica, 2).remove(0).index, 2);
    assert_eq!(replica.driver.term(GROUP, RaftIndex(2)), Some(Term(4)));
}

#[test]
fn truncated_append_does_not_retain_the_whole_buffer() {
    let mut replica = Replica::follower();
    let shared_buffer =
        bytes::Bytes::from([&entry(3, 3, 2).data[..], &entry(4, 3, 3).data, &[0; 999]].concat());
    let size = entry(3, 3, 2).data.len();
    let mut entries = vec![entry(3, 3, 2), entry(4, 3, 3), entry(5, 3, 4)];
    entries[0].data = shared_buffer.slice(..size);
    entries[1].data = shared_buffer.slice(size..2 * size);
    step_with_capacity(
        &mut replica,
        append(2, 3, entries),
        MemoryCapacity { bytes: entry_bytes(), takes_one: false },
    );
    replica.run_step();
    assert!(shared_buffer.is_unique(), "no entry refers to the buffer any more");
    assert_eq!(last_index(&replica), 3);
}

#[test]
fn only_leader_tails_count_as_leader_bytes() {
    let mut leader = Replica::leader();
    assert!(leader.driver.tail_bytes() > 0);
    assert_eq!(leader.driver.leader_tail_bytes(), leader.driver.tail_bytes());
    leader.step(message(MessageType::MsgHeartbeat, 5)).unwrap();
    leader.run_step();
    assert_eq!(leader.driver.leader_tail_bytes(), 0, "another replica leads");
    assert!(leader.driver.tail_bytes() > 0);
    let follower = Replica::follower();
    assert_eq!(follower.driver.leader_tail_bytes(), 0);
}

#[test]
fn removing_a_group_releases_its_memory_accounting() {
    let mut replica = Replica::follower();
    step_with_capacity(
        &mut replica,
        append(2, 3, vec![entry(3, 3, 2), entry(4, 3, 3)]),
        MemoryCapacity { bytes: entry_bytes(), takes_one: false },
    );
    assert!(replica.driver.remove_group(GROUP, &mut replica.sink));
    assert_eq!((replica.driver.tail_bytes(), replica.driver.received_entry_bytes()), (0, 0));
    assert!(!replica.driver.has_backpressure());
}

/// Returns the number of messages with entries that the replica sends to this peer.
fn count_appends_sent(replica: &mut Replica, to: u64) -> usize {
    let has_entries = |message: &&Message| !message.entries.is_empty();
    take_messages_to(replica, to).iter().filter(has_entries).count()
}

fn propose(replica: &mut Replica) {
    let base = replica.driver.log_end_offset(GROUP).unwrap().0;
    let data = batch_bytes(base, 1, 1, 5);
    replica.driver.propose(GROUP, Proposal { kind: EntryKind::Batch, data }).unwrap();
}

fn response_message(kind: MessageType, index: u64, commit_term: u64) -> Message {
    let mut response = message(kind, 1);
    response.from = 3;
    (response.index, response.commit_term) = (index, commit_term);
    response
}

#[test]
fn leader_sends_no_entries_to_a_follower_that_is_out_of_memory() {
    let mut leader = Replica::leader();
    leader.step(response_message(MessageType::MsgAppendResponse, 1, 0)).unwrap();
    propose(&mut leader);
    propose(&mut leader);
    assert_eq!(count_appends_sent(&mut leader, 3), 1);
    leader.step(response_message(MessageType::MsgAppendResponse, 2, BACKPRESSURE_FLAG)).unwrap();
    assert_eq!(count_appends_sent(&mut leader, 3), 0);
    for _ in 0..5 {
        propose(&mut leader);
        assert_eq!((count_appends_sent(&mut leader, 3), leader.driver.commit(GROUP).unwrap().0), (0, 2));
        leader.step(response_message(MessageType::MsgHeartbeatResponse, 0, BACKPRESSURE_FLAG)).unwrap();
        assert_eq!(count_appends_sent(&mut leader, 3), 0);
    }
    // The follower still counts towards quorum contact, like every member that responds.
    leader.driver.tick(1_000);
    leader.step(response_message(MessageType::MsgHeartbeatResponse, 0, BACKPRESSURE_FLAG)).unwrap();
    assert!(leader.driver.has_quorum_contact(GROUP, 1_000));
    // Memory is available again, so all missing entries are sent at once.
    leader.step(response_message(MessageType::MsgHeartbeatResponse, 0, 0)).unwrap();
    let sent = take_messages_to(&mut leader, 3);
    assert_eq!(
        sent.iter().map(|message| (message.index, message.entries.len())).collect::<Vec<_>>(),
        [(2, 6)]
    );
    leader.step(response_message(MessageType::MsgAppendResponse, 8, 0)).unwrap();
    propose(&mut leader);
    assert_eq!(count_appends_sent(&mut leader, 3), 1);
}

/// Entries that a follower drops are not lost. The leader detects the gap on its own, even if the
/// backpressure flag arrives late or never.
#[test]
fn entries_dropped_by_a_follower_are_sent_again() {
    let mut leader = Replica::leader();
    leader.step(response_message(MessageType::MsgAppendResponse, 1, 0)).unwrap();
    propose(&mut leader);
    assert_eq!(count_appends_sent(&mut leader, 3), 1);
    leader.step(response_message(MessageType::MsgAppendResponse, 1, BACKPRESSURE_FLAG)).unwrap();
    assert_eq!(count_appends_sent(&mut leader, 3), 0);
    for _ in 0..3 {
        leader.step(response_message(MessageType::MsgHeartbeatResponse, 0, 0)).unwrap();
        assert_eq!(count_appends_sent(&mut leader, 3), 1);
    }
    // The backpressure flag has no effect if it comes from a non-member or from another term.
    let mut from_non_member = response_message(MessageType::MsgHeartbeatResponse, 0, BACKPRESSURE_FLAG);
    from_non_member.from = 7;
    assert!(leader.step(from_non_member).is_err());
}
