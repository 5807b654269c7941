//! Message-level tests of how a replica becomes quiescent and is woken.

use bytes::Bytes;
use chronik_wal::entry::EntryKind;
use chronik_wal::types::{PeerId, RaftIndex, Term};
use raft::eraftpb::{Message, MessageType};

use super::super::*;
use crate::test_replica::{GROUP, Replica, append, entry, message};
use crate::test_support::batch_bytes;

/// Creates a leader whose followers are caught up, with its clock at 0.
fn leader() -> Replica {
    let mut replica = Replica::leader();
    let mut append_response = response_message(MessageType::MsgAppendResponse, 3);
    append_response.index = 1;
    replica.step(append_response).unwrap();
    replica.driver.tick(0);
    replica.run_step();
    replica
}

fn response_message(kind: MessageType, from: u64) -> Message {
    let mut response = message(kind, 1);
    (response.from, response.commit) = (from, 1);
    response
}

fn quiesce_acceptance(from: u64, round: u64) -> Message {
    let mut quiesce_response = response_message(MessageType::MsgHeartbeatResponse, from);
    (quiesce_response.reject, quiesce_response.index) = (true, round);
    quiesce_response
}

/// Ticks until the leader offers to quiesce, and returns the round number.
fn tick_until_quiesce_offer(replica: &mut Replica, now_ms: &mut u64) -> u64 {
    loop {
        *now_ms += 30;
        replica.driver.tick(*now_ms);
        replica.run_ready_loop();
        let offers: Vec<Message> =
            replica.out.heartbeats.drain(..).map(|outgoing| outgoing.message).collect();
        for from in [2, 3] {
            replica.step(response_message(MessageType::MsgHeartbeatResponse, from)).unwrap();
        }
        if let Some(offer) = offers.iter().find(|offer| offer.reject) {
            assert!(
                offers.len() == 2 && offers.iter().all(|other| other.reject && other.index == offer.index)
            );
            return offer.index;
        }
        assert!(*now_ms < 3000, "the leader did not offer to quiesce");
    }
}

fn quiescent_leader(now_ms: &mut u64) -> Replica {
    let mut replica = leader();
    let round = tick_until_quiesce_offer(&mut replica, now_ms);
    replica.step(quiesce_acceptance(2, round)).unwrap();
    assert!(!replica.driver.is_quiescent(GROUP), "one follower is still awake");
    replica.step(quiesce_acceptance(3, round)).unwrap();
    assert!(replica.driver.is_quiescent(GROUP));
    replica.run_step();
    replica
}

#[test]
fn leader_becomes_quiescent_once_all_its_followers_are() {
    let mut now_ms = 0;
    let mut replica = quiescent_leader(&mut now_ms);
    assert_eq!(replica.driver.next_wake_ms(), None);
    let before = *replica.driver.counters();
    replica.driver.tick(now_ms + 60_000);
    replica.run_ready_loop();
    assert!(replica.out.heartbeats.is_empty());
    assert_eq!(*replica.driver.counters(), before, "a quiescent group does no work");
    assert_eq!(replica.driver.leadership(GROUP), Some(Leadership::Leader { term: Term(1) }));
}

#[test]
fn the_first_heartbeat_after_a_lone_proposal_offers_to_quiesce_again() {
    let mut now_ms = 0;
    let mut replica = quiescent_leader(&mut now_ms);
    replica
        .driver
        .propose(GROUP, Proposal { kind: EntryKind::Batch, data: batch_bytes(0, 1, 1, 5) })
        .unwrap();
    replica.run_step();
    for from in [2, 3] {
        replica.step(Message { index: 2, ..response_message(MessageType::MsgAppendResponse, from) }).unwrap();
    }
    replica.run_step();
    replica.out.heartbeats.clear();
    while replica.out.heartbeats.is_empty() {
        now_ms += 30;
        replica.driver.tick(now_ms);
        replica.run_ready_loop();
    }
    let offers =
        replica.out.heartbeats.iter().map(|outgoing| (outgoing.message.reject, outgoing.message.commit));
    assert_eq!(Vec::from_iter(offers), [(true, 2); 2]);
}

#[test]
fn responses_to_an_earlier_offer_are_ignored() {
    let mut now_ms = 0;
    let mut replica = leader();
    let first = tick_until_quiesce_offer(&mut replica, &mut now_ms);
    replica.step(quiesce_acceptance(2, first)).unwrap();
    replica.driver.report_unreachable(GROUP, PeerId(3));
    let second = tick_until_quiesce_offer(&mut replica, &mut now_ms);
    assert_ne!(first, second);
    replica.step(quiesce_acceptance(2, first)).unwrap();
    replica.step(quiesce_acceptance(3, second)).unwrap();
    assert!(!replica.driver.is_quiescent(GROUP), "peer 2 accepted only the first offer");
    replica.step(quiesce_acceptance(2, second)).unwrap();
    assert!(replica.driver.is_quiescent(GROUP));
}

#[test]
fn a_lagging_follower_gets_no_offer_to_quiesce() {
    let mut replica = Replica::leader();
    replica.driver.tick(0);
    for now_ms in (30..1500).step_by(30) {
        replica.driver.tick(now_ms);
        replica.run_ready_loop();
        assert!(
            replica
                .out
                .heartbeats
                .drain(..)
                .all(|outgoing| outgoing.message.to != 3 || !outgoing.message.reject)
        );
        for from in [2, 3] {
            replica.step(response_message(MessageType::MsgHeartbeatResponse, from)).unwrap();
        }
    }
}

#[test]
fn quiescence_needs_a_quorum_but_not_unreachable_followers() {
    let mut now_ms = 0;
    let mut replica = quiescent_leader(&mut now_ms);
    replica.driver.on_peer_disconnected(GROUP, PeerId(3), 0, true);
    assert!(replica.driver.is_quiescent(GROUP), "the other two are a quorum");
    replica.driver.on_peer_connected(GROUP, PeerId(3));
    replica.out.heartbeats.clear();
    for _ in 0..4 {
        now_ms += 30;
        replica.driver.tick(now_ms);
        replica.run_ready_loop();
    }
    let mut receivers: Vec<u64> =
        replica.out.heartbeats.drain(..).map(|outgoing| outgoing.message.to).collect();
    receivers.dedup();
    assert_eq!(receivers, [3], "only the peer that has reconnected is contacted");
    replica.driver.on_peer_disconnected(GROUP, PeerId(3), 0, true);
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 0, true);
    let round = tick_until_quiesce_offer(&mut replica, &mut now_ms);
    replica.step(quiesce_acceptance(2, round + 1)).unwrap();
    assert!(!replica.driver.is_quiescent(GROUP), "the leader alone is not a quorum");
}

#[test]
fn quiescent_leader_is_woken_by_requests_and_member_messages() {
    type Event = fn(&mut Replica);
    let events: [(&str, Event); 5] = [
        ("proposal", |replica| {
            let data = batch_bytes(0, 1, 1, 5);
            replica.driver.propose(GROUP, Proposal { kind: EntryKind::Batch, data }).unwrap();
        }),
        ("transfer", |replica| assert!(replica.driver.transfer_leader(GROUP, PeerId(2)))),
        ("pre-vote", |replica| {
            replica.step(message(MessageType::MsgRequestPreVote, 2)).unwrap();
        }),
        ("answer", |replica| replica.step(response_message(MessageType::MsgHeartbeatResponse, 2)).unwrap()),
        ("question", |replica| assert!(replica.driver.request_quorum_check(GROUP))),
    ];
    for (name, event) in events {
        let mut now_ms = 0;
        let mut replica = quiescent_leader(&mut now_ms);
        event(&mut replica);
        assert!(!replica.driver.is_quiescent(GROUP), "{name}");
        // Time spent quiescent does not count towards the quorum check, so the replica keeps leading.
        replica.driver.tick(now_ms + 60_000);
        replica.run_step();
        let leadership = replica.driver.leadership(GROUP);
        assert_eq!(leadership, Some(Leadership::Leader { term: Term(1) }), "{name}");
    }
    let mut replica = quiescent_leader(&mut 0);
    let mut from_non_member = message(MessageType::MsgRequestPreVote, 2);
    from_non_member.from = 9;
    replica.step(from_non_member).unwrap();
    assert!(replica.driver.is_quiescent(GROUP), "a non-member does not wake the group");
}

#[test]
fn deposed_quiescent_leader_becomes_a_follower() {
    let mut replica = quiescent_leader(&mut 0);
    let mut heartbeat = message(MessageType::MsgHeartbeat, 2);
    heartbeat.from = 3;
    replica.step(heartbeat).unwrap();
    assert!(!replica.driver.is_quiescent(GROUP));
    let follower = Leadership::Follower { leader: PeerId(3), term: Term(2) };
    assert_eq!(replica.driver.leadership(GROUP), Some(follower));
}

/// A follower of peer 2 in term 3 whose log of two entries is committed and applied.
fn follower() -> Replica {
    let mut replica = Replica::follower();
    let mut heartbeat = message(MessageType::MsgHeartbeat, 3);
    heartbeat.commit = 2;
    replica.step(heartbeat).unwrap();
    replica.run_step();
    replica.driver.tick(0);
    replica
}

fn quiesce_offer(commit: u64, round: u64) -> Message {
    let mut heartbeat = message(MessageType::MsgHeartbeat, 3);
    (heartbeat.commit, heartbeat.reject, heartbeat.index) = (commit, true, round);
    heartbeat
}

#[test]
fn follower_accepts_an_offer_to_quiesce() {
    let mut replica = follower();
    replica.step(quiesce_offer(2, 7)).unwrap();
    assert!(replica.driver.is_quiescent(GROUP));
    replica.run_ready_loop();
    let sent: Vec<Message> = replica.out.heartbeats.drain(..).map(|outgoing| outgoing.message).collect();
    assert!(sent.len() == 1 && sent[0].reject && sent[0].index == 7, "{sent:?}");
    replica.driver.tick(60_000);
    replica.run_ready_loop();
    assert!(replica.out.messages.is_empty(), "a quiescent follower starts no election");
    assert_eq!(replica.driver.next_wake_ms(), None);
    // A repeated offer is accepted again.
    replica.step(quiesce_offer(2, 8)).unwrap();
    replica.run_ready_loop();
    assert!(replica.driver.is_quiescent(GROUP) && replica.out.heartbeats[0].message.index == 8);
}

#[test]
fn follower_accepts_the_offer_that_commits_its_last_batch_and_still_applies_it() {
    let mut replica = Replica::follower();
    replica.step(quiesce_offer(2, 1)).unwrap();
    replica.run_step();
    assert!(replica.driver.is_quiescent(GROUP));
    assert_eq!(replica.driver.applied(GROUP), Some(RaftIndex(2)));
}

#[test]
fn follower_whose_log_differs_does_not_become_quiescent() {
    // The follower has an entry above the offer's commit index, because the append overtook the offer.
    let mut replica = follower();
    replica.step(append(2, 3, vec![entry(3, 3, 2)])).unwrap();
    replica.run_step();
    replica.step(quiesce_offer(2, 1)).unwrap();
    assert!(!replica.driver.is_quiescent(GROUP));
    replica.run_ready_loop();
    assert!(
        replica.out.heartbeats.iter().all(|outgoing| !outgoing.message.reject),
        "the offer is not accepted"
    );
    // The offer itself commits more than a few batches, which are not applied yet.
    let mut replica = follower();
    replica
        .step(append(2, 3, Vec::from_iter((3..10).map(|index| entry(index, 3, index as i64 - 1)))))
        .unwrap();
    replica.run_step();
    replica.step(quiesce_offer(9, 1)).unwrap();
    assert!(!replica.driver.is_quiescent(GROUP));
    replica.run_step();
    replica.step(quiesce_offer(9, 1)).unwrap();
    assert!(replica.driver.is_quiescent(GROUP), "the offer is accepted once the entries are applied");
    // An offer of an old term.
    let mut replica = follower();
    let mut old = quiesce_offer(2, 1);
    old.term = 2;
    replica.step(old).unwrap();
    assert!(!replica.driver.is_quiescent(GROUP));
}

#[test]
fn quiescent_follower_grants_no_vote_while_its_leader_is_reachable() {
    let mut replica = follower();
    replica.step(quiesce_offer(2, 1)).unwrap();
    replica.run_step();
    let mut pre_vote_request = message(MessageType::MsgRequestPreVote, 4);
    (pre_vote_request.from, pre_vote_request.index, pre_vote_request.log_term) = (3, 2, 3);
    replica.step(pre_vote_request.clone()).unwrap();
    replica.run_ready_loop();
    assert!(replica.out.messages.is_empty(), "the follower must not grant the pre-vote");
    assert!(replica.driver.is_quiescent(GROUP));
    replica.driver.on_peer_disconnected(GROUP, PeerId(3), 0, true);
    assert!(replica.driver.is_quiescent(GROUP), "losing another follower does not wake a follower");
    replica.driver.on_peer_disconnected(GROUP, PeerId(2), 1, true);
    assert!(!replica.driver.is_quiescent(GROUP));
    replica.step(pre_vote_request).unwrap();
    replica.run_ready_loop();
    assert_eq!(replica.out.messages[0].message.get_msg_type(), MessageType::MsgRequestPreVoteResponse);
}

/// The former leader is too slow for its votes to count, and each one that it grants delays its own campaign.
#[test]
fn quiescent_follower_is_woken_by_a_candidate_that_has_won_a_pre_vote() {
    let mut replica = follower();
    replica.step(quiesce_offer(2, 1)).unwrap();
    replica.run_step();
    for (term, is_quiescent) in [(3, true), (4, false)] {
        let mut vote_request = message(MessageType::MsgRequestVote, term);
        (vote_request.from, vote_request.index, vote_request.log_term) = (3, 2, 3);
        replica.step(vote_request).unwrap();
        assert_eq!(replica.driver.is_quiescent(GROUP), is_quiescent, "term {term}");
    }
}

/// The leader was paused after its offer, failed its quorum check and stepped down. Its peer connections
/// stayed up.
#[test]
fn quiescent_follower_is_woken_when_its_leader_requests_votes() {
    let mut replica = follower();
    replica.step(quiesce_offer(2, 1)).unwrap();
    replica.run_step();
    let mut pre_vote_request = message(MessageType::MsgRequestPreVote, 4);
    (pre_vote_request.index, pre_vote_request.log_term) = (2, 3);
    assert_eq!(pre_vote_request.from, 2, "the request must come from the leader");
    replica.step(pre_vote_request.clone()).unwrap();
    assert!(!replica.driver.is_quiescent(GROUP));
    let grants_pre_vote = |now_ms: u64| {
        replica.driver.tick(now_ms);
        replica.step(pre_vote_request.clone()).unwrap();
        replica.run_ready_loop();
        let sent = replica.out.messages.drain(..).map(|outgoing| outgoing.message);
        sent.into_iter().any(|m| m.get_msg_type() == MessageType::MsgRequestPreVoteResponse && !m.reject)
    };
    assert!(
        (30..=900).step_by(30).any(grants_pre_vote),
        "the follower must grant the pre-vote within three election timeouts"
    );
}

#[test]
fn quiescent_follower_is_woken_by_messages_from_its_leader() {
    let plain = message(MessageType::MsgHeartbeat, 3);
    for waking_message in [plain, append(2, 3, vec![entry(3, 3, 2)]), quiesce_offer(1, 2)] {
        let mut replica = follower();
        replica.step(quiesce_offer(2, 1)).unwrap();
        replica.run_step();
        replica.step(waking_message).unwrap();
        assert!(!replica.driver.is_quiescent(GROUP));
        // An hour spent quiescent does not count towards the election timeout.
        replica.driver.tick(3_600_000);
        replica.driver.tick(3_600_030);
        replica.run_ready_loop();
        assert!(
            replica.out.messages.iter().all(|outgoing| outgoing.to == PeerId(2)),
            "the follower must not start an election"
        );
    }
}

#[test]
fn quorum_contact_requires_recent_responses() {
    let mut now_ms = 0;
    let mut replica = quiescent_leader(&mut now_ms);
    assert!(replica.driver.has_quorum_contact(GROUP, now_ms));
    now_ms += 10_000;
    assert!(!replica.driver.has_quorum_contact(GROUP, now_ms), "quiescence does not count as contact");
    replica.driver.tick(now_ms);
    replica.driver.request_quorum_check(GROUP);
    replica.run_ready_loop();
    let requests = std::mem::take(&mut replica.out.messages);
    assert_eq!(requests.len(), 2, "heartbeats are sent immediately");
    assert!(!replica.driver.request_quorum_check(GROUP), "only one confirmation is pending at a time");
    // Responses that were already in transit, perhaps while this process was paused, do not confirm
    // leadership.
    for kind in [MessageType::MsgHeartbeatResponse, MessageType::MsgAppendResponse] {
        replica.step(response_message(kind, 2)).unwrap();
        replica.step(response_message(kind, 3)).unwrap();
    }
    replica.run_ready_loop();
    assert!(replica.out.contacts.is_empty());
    let mut confirmation = response_message(MessageType::MsgHeartbeatResponse, 3);
    confirmation.context = requests[0].message.context.clone();
    replica.step(confirmation.clone()).unwrap();
    replica.run_ready_loop();
    assert_eq!(replica.out.contacts, [GROUP]);
    assert!(replica.driver.has_quorum_contact(GROUP, now_ms + 299));
    assert!(!replica.driver.has_quorum_contact(GROUP, now_ms + 300));
    replica.out.contacts.clear();
    assert!(replica.driver.request_quorum_check(GROUP), "a new confirmation starts");
    replica.step(confirmation).unwrap();
    replica.run_ready_loop();
    assert!(replica.out.contacts.is_empty(), "the response belongs to the previous confirmation");
    let mut sole_voter = Replica::sole_voter();
    assert!(sole_voter.driver.has_quorum_contact(GROUP, 5_000), "a sole voter is its own quorum");
    sole_voter.driver.request_quorum_check(GROUP);
    sole_voter.run_ready_loop();
    assert_eq!(sole_voter.out.contacts, [GROUP]);
    assert!(!Replica::follower().driver.has_quorum_contact(GROUP, 0));
}

/// This node leads three thousand groups of three replicas, and all followers respond. The groups become
/// quiescent and then do no work.
#[test]
fn thousands_of_quiescent_groups_cost_nothing() {
    const GROUPS: u64 = 3000;
    let mut replica = leader();
    let voters = vec![PeerId(1), PeerId(2), PeerId(3)];
    for id in 2..=GROUPS {
        let (voters, snapshot_data) = (voters.clone(), Bytes::new());
        let new_group = NewGroup {
            group: RaftGroupId(id),
            peer: PeerId(1),
            voters,
            configuration_index: RaftIndex(0),
            snapshot_data,
        };
        replica.driver.create_group(new_group, &mut replica.sink).unwrap();
        replica.driver.campaign(RaftGroupId(id));
    }
    let mut now_ms = 0;
    while replica.driver.quiescent_count() < usize::try_from(GROUPS).unwrap() {
        now_ms += 30;
        assert!(now_ms < 3000, "only {} groups are quiescent", replica.driver.quiescent_count());
        replica.driver.tick(now_ms);
        replica.run_ready_loop();
        replica.sink.submit();
        if let Some(write_number) = replica.sink.complete() {
            replica.driver.on_durable(write_number);
        }
        replica.run_ready_loop();
        let outgoing = replica.out.messages.drain(..).chain(replica.out.heartbeats.drain(..));
        for outgoing in outgoing.collect::<Vec<_>>() {
            let response = response_to(&outgoing.message);
            replica.driver.step(outgoing.to, outgoing.group, response).unwrap();
        }
        replica.out.clear();
    }
    replica.run_ready_loop();
    let before = *replica.driver.counters();
    for later_ms in (now_ms..now_ms + 60_000).step_by(10) {
        replica.driver.tick(later_ms);
        replica.run_ready_loop();
    }
    assert_eq!(*replica.driver.counters(), before);
    assert_eq!(replica.driver.next_wake_ms(), None);
}

/// Returns the response of a follower that accepts every request.
fn response_to(request: &Message) -> Message {
    use MessageType::{
        MsgAppend, MsgAppendResponse, MsgHeartbeat, MsgHeartbeatResponse, MsgRequestPreVote,
        MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse,
    };
    let kind = match request.get_msg_type() {
        MsgAppend => MsgAppendResponse,
        MsgHeartbeat => MsgHeartbeatResponse,
        MsgRequestPreVote => MsgRequestPreVoteResponse,
        MsgRequestVote => MsgRequestVoteResponse,
        kind => panic!("{kind:?}"),
    };
    let mut response = message(kind, request.term);
    (response.from, response.commit, response.reject) = (request.to, request.commit, request.reject);
    response.index = request.index + request.entries.len() as u64;
    response
}
