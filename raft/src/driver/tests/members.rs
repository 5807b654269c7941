//! Tests of how the leader accepts and rejects membership changes.

use chronik_wal::entry::EntryKind;
use chronik_wal::types::{PeerId, RaftIndex};
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType, MessageType};

use super::super::*;
use crate::driver::members::MemberChange::{AddLearner, Promote, Remove};
use crate::error::ProposeError;
use crate::test_replica::{GROUP, Replica, append, message};
use crate::test_support::batch_bytes;

/// Makes peer `from` acknowledge all entries up to `index`.
fn acknowledge_up_to(replica: &mut Replica, from: u64, index: u64) {
    let mut append_response = message(MessageType::MsgAppendResponse, 1);
    (append_response.from, append_response.index) = (from, index);
    replica.step(append_response).unwrap();
    replica.run_step();
}

fn change_member(replica: &mut Replica, change: MemberChange) -> Result<(), ProposeError> {
    replica.driver.change_member(GROUP, change).map(|_| replica.run_step())
}

#[test]
fn sole_voter_adds_a_learner_and_promotes_it_once_it_has_caught_up() {
    let mut replica = Replica::sole_voter();
    assert_eq!(change_member(&mut replica, Promote(PeerId(2))), Err(ProposeError::NotMember(PeerId(2))));
    assert_eq!(change_member(&mut replica, Remove(PeerId(1))), Err(ProposeError::LastVoter(PeerId(1))));
    assert_eq!(change_member(&mut replica, Remove(PeerId(2))), Err(ProposeError::NotMember(PeerId(2))));
    change_member(&mut replica, AddLearner(PeerId(2))).unwrap();
    replica.run_step();
    let duplicate_result = change_member(&mut replica, AddLearner(PeerId(2)));
    assert_eq!(duplicate_result, Err(ProposeError::AlreadyMember(PeerId(2))));
    assert_eq!(change_member(&mut replica, Promote(PeerId(2))), Err(ProposeError::NotCaughtUp(PeerId(2))));
    acknowledge_up_to(&mut replica, 2, 2);
    assert!(replica.driver.is_caught_up(GROUP, PeerId(2)));
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 0, false);
    let unreachable_result = change_member(&mut replica, Promote(PeerId(2)));
    assert_eq!(
        unreachable_result,
        Err(ProposeError::NotCaughtUp(PeerId(2))),
        "an unreachable voter would delay commits"
    );
    replica.driver.on_peer_connected(GROUP, PeerId(2));
    acknowledge_up_to(&mut replica, 2, 2);
    change_member(&mut replica, Promote(PeerId(2))).unwrap();
    replica.run_step();
    assert_eq!(replica.driver.configuration(GROUP).unwrap().get_voters(), [1, 2]);
}

/// A node that reconnects may have lost its disk, so it does not count as caught up until it has responded.
/// Otherwise the leader might rely on it and remove another member that the quorum needs.
#[test]
fn reconnected_member_counts_as_caught_up_only_after_it_responds() {
    let mut replica = Replica::leader();
    acknowledge_up_to(&mut replica, 2, 1);
    acknowledge_up_to(&mut replica, 3, 1);
    assert!(replica.driver.is_caught_up(GROUP, PeerId(2)));
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 0, false);
    replica.driver.on_peer_connected(GROUP, PeerId(2));
    assert!(!replica.driver.is_caught_up(GROUP, PeerId(2)));
    assert!(replica.driver.is_caught_up(GROUP, PeerId(3)));
    acknowledge_up_to(&mut replica, 2, 1);
    assert!(replica.driver.is_caught_up(GROUP, PeerId(2)));
}

#[test]
fn a_member_that_lags_by_seconds_stays_caught_up_and_old_entries_are_evicted_once_it_has_them() {
    let mut replica = Replica::sole_voter();
    replica.driver.share_tail_budget(u16::MAX);
    change_member(&mut replica, AddLearner(PeerId(2))).unwrap();
    replica.run_step();
    acknowledge_up_to(&mut replica, 2, 2);
    let data = batch_bytes(0, 1, 1, 100_000);
    let (index, _) = replica.driver.propose(GROUP, Proposal { kind: EntryKind::Batch, data }).unwrap();
    (0..2).for_each(|_| replica.run_step());
    replica.driver.release(GROUP, index);
    replica.driver.tick(5_000);
    replica.run_step();
    assert!(replica.driver.is_caught_up(GROUP, PeerId(2)));
    acknowledge_up_to(&mut replica, 2, index.0);
    replica.driver.tick(10_000);
    replica.run_step();
    assert!(replica.driver.tail_bytes() < 100_000);
}

/// The lag is limited both in entries and in bytes.
#[test]
fn learner_with_a_large_lag_is_not_caught_up() {
    let is_caught_up = |count: usize, payload_bytes: usize| {
        let mut replica = Replica::sole_voter();
        change_member(&mut replica, AddLearner(PeerId(2))).unwrap();
        replica.run_step();
        acknowledge_up_to(&mut replica, 2, 2);
        for _ in 0..count {
            let base = replica.driver.log_end_offset(GROUP).unwrap().0;
            let data = batch_bytes(base, 1, 1, payload_bytes);
            replica.driver.propose(GROUP, Proposal { kind: EntryKind::Batch, data }).unwrap();
        }
        replica.run_step();
        replica.driver.is_caught_up(GROUP, PeerId(2))
    };
    assert!(is_caught_up(1000, 5));
    assert!(!is_caught_up(1100, 5));
    assert!(is_caught_up(3, 1 << 20));
    assert!(!is_caught_up(5, 1 << 20));
}

#[test]
fn a_second_change_waits_for_the_first() {
    let mut replica = Replica::leader();
    change_member(&mut replica, AddLearner(PeerId(4))).unwrap();
    let busy_result = change_member(&mut replica, Remove(PeerId(3)));
    assert_eq!(busy_result, Err(ProposeError::ConfigurationBusy));
    acknowledge_up_to(&mut replica, 2, 2);
    replica.run_step();
    change_member(&mut replica, Remove(PeerId(3))).unwrap();
}

#[test]
fn leader_transfers_leadership_before_it_is_removed() {
    let mut replica = Replica::leader();
    acknowledge_up_to(&mut replica, 3, 1);
    assert_eq!(change_member(&mut replica, Remove(PeerId(1))), Err(ProposeError::Transferring));
    replica.run_ready_loop();
    let message_types: Vec<_> =
        replica.out.messages.iter().map(|outgoing| outgoing.message.get_msg_type()).collect();
    assert_eq!((replica.out.messages[0].to, message_types), (PeerId(2), vec![MessageType::MsgTimeoutNow]));
    // No peer is available to take over leadership.
    let mut replica = Replica::leader();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 0, true);
    replica.driver.on_peer_disconnected(GROUP, PeerId(3), 0, true);
    assert_eq!(change_member(&mut replica, Remove(PeerId(1))), Err(ProposeError::ConfigurationBusy));
    let mut follower = Replica::follower();
    assert_eq!(change_member(&mut follower, AddLearner(PeerId(4))), Err(ProposeError::NotLeader));
}

#[test]
fn a_leaving_leader_skips_a_voter_that_has_not_responded_since_its_node_reconnected() {
    let mut replica = Replica::leader();
    acknowledge_up_to(&mut replica, 3, 1);
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 0, true);
    replica.driver.on_peer_connected(GROUP, PeerId(2));
    assert_eq!(change_member(&mut replica, Remove(PeerId(1))), Err(ProposeError::Transferring));
    replica.run_ready_loop();
    let mut messages = replica.out.messages.iter();
    let timeout_now = messages.find(|outgoing| outgoing.message.get_msg_type() == MessageType::MsgTimeoutNow);
    assert_eq!(timeout_now.map(|outgoing| outgoing.to), Some(PeerId(3)));
}

/// The configuration of a joining replica does not include the replica itself.
#[test]
fn non_voter_starts_no_election() {
    let mut replica = Replica::joining_peer();
    replica.driver.tick(0);
    assert!(!replica.driver.campaign(GROUP));
    let mut heartbeat = message(MessageType::MsgHeartbeat, 1);
    heartbeat.to = 4;
    replica.driver.step(PeerId(2), GROUP, heartbeat).unwrap();
    replica.run_step();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 0, true);
    let mut timeout_now = message(MessageType::MsgTimeoutNow, 1);
    timeout_now.to = 4;
    replica.driver.step(PeerId(2), GROUP, timeout_now).unwrap();
    for now_ms in (30..3000).step_by(30) {
        replica.driver.tick(now_ms);
        replica.run_ready_loop();
    }
    assert!(replica.out.messages.is_empty(), "{:?}", replica.out.messages);
    assert!(matches!(replica.driver.leadership(GROUP), Some(Leadership::Unknown { .. })));
}

fn conf_change_entry(index: u64, kind: ConfChangeType, peer: u64) -> Entry {
    let mut single = ConfChangeSingle::default();
    single.set_change_type(kind);
    single.node_id = peer;
    let mut change = ConfChangeV2::default();
    change.mut_changes().push(single);
    let mut entry = Entry::default();
    (entry.index, entry.term) = (index, 3);
    entry.set_entry_type(EntryType::EntryConfChangeV2);
    entry.data = change.write_to_bytes().unwrap().into();
    entry
}

/// A joining replica skips the configuration changes that its initial configuration already includes, as it
/// would after a snapshot. Applying them again would temporarily make peer 2 a learner and leave no voter, or
/// would bring back a member that was removed long ago.
#[test]
fn joining_replica_applies_only_changes_after_its_initial_configuration() {
    use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    // Peers 1 and 3 created the group. Then peer 2 joined, and peers 1 and 3 left. As of entry 6, peer 2 is
    // the only member.
    let history =
        [(AddLearnerNode, 2), (AddNode, 2), (RemoveNode, 3), (AddNode, 9), (RemoveNode, 9), (RemoveNode, 1)];
    let later_changes = [(AddLearnerNode, 4), (AddNode, 4)];
    let entries: Vec<Entry> = (1..)
        .zip(history.iter().chain(&later_changes))
        .map(|(index, (kind, peer))| conf_change_entry(index, *kind, *peer))
        .collect();
    let members = |replica: &Replica| {
        let members = replica.driver.configuration(GROUP).unwrap();
        let mut voters = members.get_voters().to_vec();
        voters.sort_unstable();
        (voters, members.get_learners().to_vec())
    };
    let mut replica = Replica::joining_sole_voter(RaftIndex(6));
    let mut configurations = Vec::new();
    for entry in entries {
        let index = entry.index;
        let mut message = append(index - 1, if index == 1 { 0 } else { 3 }, vec![entry]);
        (message.to, message.commit) = (4, index);
        replica.step(message).unwrap();
        replica.run_step();
        configurations.push(members(&replica));
        let expected = index.max(6);
        assert_eq!(replica.driver.state(GROUP).unwrap().configuration_index, RaftIndex(expected));
    }
    let mut expected = vec![(vec![2], vec![]); 6];
    expected.extend([(vec![2], vec![4]), (vec![2, 4], vec![])]);
    assert_eq!(configurations, expected);
}
