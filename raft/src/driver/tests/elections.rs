//! Tests of a replica whose peer connections fail and recover.

use bytes::Bytes;
use chronik_wal::types::{PeerId, RaftIndex, Term};
use raft::eraftpb::{Message, MessageType};

use super::super::*;
use crate::error::StepError;
use crate::test_replica::{GROUP, Replica, append, entry, message};

/// Advances the clock to `now_ms` and returns the types of the messages sent to peer 3.
fn tick_and_take_sent(replica: &mut Replica, now_ms: u64) -> Vec<MessageType> {
    replica.driver.tick(now_ms);
    replica.run_ready_loop();
    replica.sink.submit();
    if let Some(write_number) = replica.sink.complete() {
        replica.driver.on_durable(write_number);
    }
    replica.run_ready_loop();
    let sent = replica.out.messages.drain(..).filter(|outgoing| outgoing.to == PeerId(3));
    let kinds = sent.map(|outgoing| outgoing.message.get_msg_type()).collect();
    replica.out.clear();
    kinds
}

fn follower() -> Replica {
    let mut replica = Replica::follower();
    replica.driver.tick(1000);
    replica
}

fn vote_request(kind: MessageType, from: u64, last: (u64, u64)) -> Message {
    let mut request = message(kind, 4);
    request.from = from;
    (request.index, request.log_term) = last;
    request
}

const PRE_VOTE: MessageType = MessageType::MsgRequestPreVote;

#[test]
fn first_ranked_replica_campaigns_at_once_when_the_leader_process_is_gone() {
    let mut replica = follower();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 0, true);
    assert_eq!(replica.driver.next_wake_ms(), Some(1000));
    assert_eq!(tick_and_take_sent(&mut replica, 1000), [PRE_VOTE]);
    assert_eq!(replica.driver.leadership(GROUP), Some(Leadership::Unknown { term: Term(3) }));
    // The other follower had not noticed the loss and did not respond. The retry comes soon, not an election
    // timeout later.
    assert_eq!(tick_and_take_sent(&mut replica, 1014), []);
    assert_eq!(tick_and_take_sent(&mut replica, 1024), [PRE_VOTE]);
    let mut pre_vote_response = message(MessageType::MsgRequestPreVoteResponse, 4);
    pre_vote_response.from = 3;
    replica.step(pre_vote_response).unwrap();
    assert_eq!(tick_and_take_sent(&mut replica, 1030), [MessageType::MsgRequestVote]);
    let mut vote = message(MessageType::MsgRequestVoteResponse, 4);
    vote.from = 3;
    replica.step(vote).unwrap();
    assert_eq!(tick_and_take_sent(&mut replica, 1040), [MessageType::MsgAppend]);
    assert_eq!(replica.driver.leadership(GROUP), Some(Leadership::Elected { term: Term(4) }));
    assert_eq!(tick_and_take_sent(&mut replica, 1090), [], "the election is not retried after it is won");
    assert_eq!(replica.driver.counters().elections_begun, 2);
}

#[test]
fn second_ranked_replica_delays_its_election_but_votes_at_once() {
    let mut replica = follower();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 1, true);
    assert_eq!(tick_and_take_sent(&mut replica, 1050), []);
    // Without `on_peer_disconnected`, the leader's lease would still hold and the request would be ignored.
    replica.step(vote_request(PRE_VOTE, 3, (2, 3))).unwrap();
    assert_eq!(tick_and_take_sent(&mut replica, 1060), [MessageType::MsgRequestPreVoteResponse]);
    replica.step(vote_request(MessageType::MsgRequestVote, 3, (2, 3))).unwrap();
    assert_eq!(tick_and_take_sent(&mut replica, 1070), [MessageType::MsgRequestVoteResponse]);
    // An equally up-to-date candidate postpones this replica's own election.
    assert_eq!(tick_and_take_sent(&mut replica, 1120), []);
    assert_eq!(tick_and_take_sent(&mut replica, 1180), [PRE_VOTE]);
}

#[test]
fn losing_another_follower_keeps_the_leader_lease() {
    let mut replica = follower();
    replica.driver.on_peer_disconnected(GROUP, PeerId(3), 0, true);
    replica.step(vote_request(PRE_VOTE, 3, (2, 3))).unwrap();
    assert_eq!(
        tick_and_take_sent(&mut replica, 1010),
        [],
        "losing a follower does not end the leader's lease"
    );
    let leader = Leadership::Follower { leader: PeerId(2), term: Term(3) };
    assert_eq!(replica.driver.leadership(GROUP), Some(leader));
}

#[test]
fn replica_with_a_longer_log_than_the_candidate_campaigns_at_once() {
    let mut replica = follower();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 1, true);
    replica.step(vote_request(PRE_VOTE, 3, (1, 3))).unwrap();
    assert_eq!(tick_and_take_sent(&mut replica, 1001), [MessageType::MsgRequestPreVoteResponse, PRE_VOTE]);
}

#[test]
fn a_leader_that_is_found_and_lost_between_two_visits_is_unreported() {
    let mut replica = follower();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 1, false);
    replica.run_step();
    assert!(!replica.driver.has_unreported_leadership(GROUP));
    replica.step(append(2, 3, vec![entry(3, 3, 2)])).unwrap();
    assert!(replica.driver.has_unreported_leadership(GROUP));
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 1, true);
    replica.run_ready_loop();
    assert!(replica.out.leadership.is_empty());
}

#[test]
fn late_messages_from_a_dead_leader_do_not_renew_its_lease() {
    let mut replica = follower();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 1, true);
    replica.step(append(2, 3, vec![entry(3, 3, 2)])).unwrap();
    assert_eq!(tick_and_take_sent(&mut replica, 1010), []);
    assert_eq!(replica.driver.leadership(GROUP), Some(Leadership::Unknown { term: Term(3) }));
    replica.step(vote_request(PRE_VOTE, 3, (3, 3))).unwrap();
    assert_eq!(tick_and_take_sent(&mut replica, 1020), [MessageType::MsgRequestPreVoteResponse]);
}

#[test]
fn election_is_delayed_if_only_the_connection_to_the_leader_is_down() {
    let mut replica = follower();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 0, false);
    assert_eq!(tick_and_take_sent(&mut replica, 1029), []);
    assert_eq!(tick_and_take_sent(&mut replica, 1030), [PRE_VOTE]);

    let mut replica = follower();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 0, false);
    let mut received_ms = 1000;
    while received_ms < 1500 {
        received_ms += 20;
        replica.step(message(MessageType::MsgHeartbeat, 3)).unwrap();
        assert_eq!(
            tick_and_take_sent(&mut replica, received_ms),
            [],
            "the leader is still sending heartbeats"
        );
    }
    assert_eq!(tick_and_take_sent(&mut replica, received_ms + 120), [PRE_VOTE], "the leader has gone silent");

    // The connection is closed first, and a reconnect is refused a moment later.
    let mut replica = follower();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 0, false);
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 0, true);
    assert_eq!(tick_and_take_sent(&mut replica, 1000), [PRE_VOTE]);
}

#[test]
fn heartbeat_after_a_reconnect_cancels_the_election() {
    let mut replica = follower();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 1, false);
    replica.driver.on_peer_connected(GROUP, PeerId(2));
    replica.step(message(MessageType::MsgHeartbeat, 3)).unwrap();
    assert_eq!(tick_and_take_sent(&mut replica, 1190), []);
    // A former leader that returns as a new process sends no heartbeat, so the election takes place.
    let mut replica = follower();
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 1, true);
    replica.driver.on_peer_connected(GROUP, PeerId(2));
    assert_eq!(tick_and_take_sent(&mut replica, 1190), [PRE_VOTE]);
}

#[test]
fn a_leader_that_lost_its_quorum_steps_down_within_an_election_timeout() {
    let mut replica = Replica::leader();
    replica.driver.tick(1000);
    for now_ms in [1100, 1200, 1250] {
        for from in [2, 3] {
            let mut response = message(MessageType::MsgHeartbeatResponse, 1);
            response.from = from;
            replica.step(response).unwrap();
        }
        replica.driver.tick(now_ms);
    }
    for peer in [2, 3] {
        replica.driver.on_peer_disconnected(GROUP, PeerId(peer), 0, true);
        let mut late_response = message(MessageType::MsgHeartbeatResponse, 1);
        late_response.from = peer;
        replica.step(late_response).unwrap();
    }
    (1280..=1560).step_by(10).for_each(|now_ms| replica.driver.tick(now_ms));
    assert_eq!(replica.driver.leadership(GROUP), Some(Leadership::Unknown { term: Term(1) }));
}

/// The first replica of a new group starts an election before the other nodes have created the group.
#[test]
fn requested_election_is_retried_soon() {
    let mut replica = Replica::new();
    replica.driver.tick(1000);
    assert!(replica.driver.campaign(GROUP));
    assert_eq!(tick_and_take_sent(&mut replica, 1000), [PRE_VOTE]);
    assert_eq!(tick_and_take_sent(&mut replica, 1014), []);
    assert_eq!(tick_and_take_sent(&mut replica, 1024), [PRE_VOTE]);
    let mut heartbeat = message(MessageType::MsgHeartbeat, 3);
    heartbeat.from = 3;
    replica.step(heartbeat).unwrap();
    assert_eq!(tick_and_take_sent(&mut replica, 1200), [], "another replica leads");
    assert_eq!(replica.driver.next_wake_ms(), Some(1210), "only the next regular tick is scheduled");
}

#[test]
fn transfer_to_an_unreachable_peer_is_aborted() {
    let mut replica = Replica::leader();
    replica.driver.tick(1000);
    assert!(replica.driver.transfer_leader(GROUP, PeerId(3)));
    replica.driver.on_peer_disconnected(GROUP, PeerId(3), 0, false);
    let data = crate::test_support::batch_bytes(0, 1, 1, 5);
    let proposal = Proposal { kind: chronik_wal::entry::EntryKind::Batch, data };
    assert!(replica.driver.propose(GROUP, proposal).is_ok());
}

/// Ticks once, and makes peer 3 vote for this replica in every group that started an election. Returns the
/// number of these groups.
fn campaign_and_win(replica: &mut Replica, now_ms: u64) -> u64 {
    replica.driver.tick(now_ms);
    replica.run_ready_loop();
    let sent = replica.out.messages.drain(..).filter(|outgoing| outgoing.to == PeerId(3));
    let groups: Vec<RaftGroupId> = sent.map(|outgoing| outgoing.group).collect();
    for kind in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
        for group in &groups {
            let mut vote = message(kind, 4);
            vote.from = 3;
            assert_eq!(replica.driver.step(PeerId(3), *group, vote), Ok(()));
        }
        replica.run_step();
    }
    groups.len() as u64
}

/// A node that led thousands of groups fails. The elections start in order, and only a limited number start
/// per tick.
#[test]
fn elections_started_per_tick_are_bounded() {
    const GROUPS: u64 = 1000;
    let mut replica = Replica::new();
    let voters = vec![PeerId(1), PeerId(2), PeerId(3)];
    for id in 2..=GROUPS {
        let new_group = NewGroup {
            group: RaftGroupId(id),
            peer: PeerId(1),
            voters: voters.clone(),
            configuration_index: RaftIndex(0),
            snapshot_data: Bytes::new(),
        };
        replica.driver.create_group(new_group, &mut replica.sink).unwrap();
    }
    replica.run_step();
    replica.driver.tick(1000);
    for id in 1..=GROUPS {
        let result: Result<(), StepError> =
            replica.driver.step(PeerId(2), RaftGroupId(id), message(MessageType::MsgHeartbeat, 3));
        assert_eq!(result, Ok(()));
    }
    replica.run_step();
    for id in 1..=GROUPS {
        replica.driver.on_peer_disconnected(RaftGroupId(id), PeerId(2), 0, true);
    }
    let mut started_count = 0;
    let mut now_ms = 1000;
    while started_count < GROUPS {
        let campaigns = campaign_and_win(&mut replica, now_ms);
        assert!((1..=256).contains(&campaigns), "{campaigns} elections started in one tick");
        started_count += campaigns;
        now_ms += 5;
    }
    assert!(
        now_ms < 1050,
        "the elections lasted until {now_ms} ms: each success must allow more concurrent elections"
    );
    assert_eq!(started_count, GROUPS);
    for id in 2..=GROUPS {
        replica.driver.remove_group(RaftGroupId(id), &mut replica.sink);
    }
    assert!(replica.driver.scheduled_elections.len() <= 1);
}

/// Vote requests that get no response must not cause an ever-growing number of further requests.
#[test]
fn elections_without_responses_are_throttled() {
    let mut replica = Replica::new();
    let voters = vec![PeerId(1), PeerId(2), PeerId(3)];
    for id in 2..=1000 {
        let (group, voters) = (RaftGroupId(id), voters.clone());
        let new_group = NewGroup {
            group,
            peer: PeerId(1),
            voters,
            configuration_index: RaftIndex(0),
            snapshot_data: Bytes::new(),
        };
        replica.driver.create_group(new_group, &mut replica.sink).unwrap();
    }
    replica.run_step();
    let mut sent_in_the_last_second = 0;
    for now_ms in (0..5000).step_by(30) {
        let sent = tick_and_take_sent(&mut replica, now_ms).len();
        sent_in_the_last_second += if now_ms >= 4000 { sent } else { 0 };
    }
    assert!((60..200).contains(&sent_in_the_last_second), "{sent_in_the_last_second}");
}
