//! Tests of missed ticks. A short stall of a busy shard causes no leader change. After a long suspension, the
//! leaders on the shard step down.

use chronik_wal::types::PeerId;
use raft::eraftpb::MessageType;

use super::super::*;
use crate::test_replica::{GROUP, Replica, message};

fn respond_to_all(replica: &mut Replica) {
    for from in [2, 3] {
        let mut response = message(MessageType::MsgHeartbeatResponse, 1);
        response.from = from;
        replica.step(response).unwrap();
    }
}

fn is_leader(replica: &Replica) -> bool {
    matches!(replica.driver.leadership(GROUP), Some(Leadership::Leader { .. }))
}

/// Creates a leader whose followers respond, and advances it to `phase` ticks after a quorum check.
fn leader(phase: u64) -> (Replica, u64) {
    let mut replica = Replica::leader();
    replica.driver.tick(0);
    let now_ms = (10 + phase) * 30;
    for tick_ms in (30..=now_ms).step_by(30) {
        respond_to_all(&mut replica);
        replica.driver.tick(tick_ms);
        replica.run_step();
    }
    (replica, now_ms)
}

/// The stall may start at any tick between two quorum checks. The responses from before the stall are in the
/// inbox, and the responses to later heartbeats arrive in time.
#[test]
fn leader_keeps_leading_after_its_shard_stalls() {
    for phase in 0..10 {
        for stall_ms in [100, 310, 400, 590] {
            let (mut replica, mut now_ms) = leader(phase);
            respond_to_all(&mut replica);
            now_ms += stall_ms;
            replica.driver.tick(now_ms);
            assert!(
                is_leader(&replica),
                "phase {phase}: the leader stepped down after a stall of {stall_ms} ms"
            );
            if stall_ms > 300 {
                assert!(
                    !replica.driver.has_quorum_contact(GROUP, now_ms),
                    "the leader has no quorum contact yet"
                );
            }
            // Responses take 60 ms.
            for later_ms in (30..900).step_by(30) {
                if later_ms > 60 {
                    respond_to_all(&mut replica);
                }
                replica.driver.tick(now_ms + later_ms);
                replica.run_step();
                assert!(
                    is_leader(&replica),
                    "phase {phase}: the leader stepped down {later_ms} ms after a stall of {stall_ms} ms"
                );
            }
            assert!(replica.driver.has_quorum_contact(GROUP, now_ms + 900));
        }
    }
}

#[test]
fn leader_steps_down_if_no_follower_responds_after_a_stall() {
    for phase in 0..10 {
        let (mut replica, now_ms) = leader(phase);
        replica.driver.tick(now_ms + 400);
        (0..=600).step_by(30).for_each(|later_ms| replica.driver.tick(now_ms + 400 + later_ms));
        assert!(!is_leader(&replica), "phase {phase}");
    }
}

#[test]
fn a_leader_that_was_suspended_steps_down_at_once() {
    for phase in 0..10 {
        let (mut replica, now_ms) = leader(phase);
        respond_to_all(&mut replica);
        replica.driver.tick(now_ms + 700);
        assert!(!is_leader(&replica), "phase {phase}");
    }
}

/// However long the stall was, the leader's messages may be waiting in the inbox.
#[test]
fn follower_starts_no_election_after_its_shard_stalls() {
    for stall_ms in [310, 400, 700, 60_000] {
        let mut replica = Replica::follower();
        replica.driver.tick(0);
        replica.driver.tick(30);
        let leadership = replica.driver.leadership(GROUP);
        replica.driver.tick(30 + stall_ms);
        assert_eq!(replica.driver.leadership(GROUP), leadership, "{stall_ms}");
        replica.step(message(MessageType::MsgHeartbeat, 3)).unwrap();
        replica.driver.tick(60 + stall_ms);
        assert_eq!(replica.driver.leadership(GROUP), leadership, "{stall_ms}");
        // If no further message arrives, the follower does start an election.
        let tick_times_ms = (90..=90 + 600).step_by(30).map(|later_ms| stall_ms + later_ms);
        tick_times_ms.for_each(|now_ms| replica.driver.tick(now_ms));
        assert_ne!(replica.driver.leadership(GROUP), leadership, "{stall_ms}");
    }
}

/// Each follower is sent one heartbeat, however many ticks are replayed.
#[test]
fn replayed_ticks_send_one_heartbeat_per_follower() {
    let (mut replica, now_ms) = leader(3);
    respond_to_all(&mut replica);
    replica.run_step();
    replica.driver.tick(now_ms + 240);
    replica.run_ready_loop();
    let mut to: Vec<PeerId> = replica.out.heartbeats.iter().map(|outgoing| outgoing.to).collect();
    to.sort_unstable();
    assert_eq!(to, [PeerId(2), PeerId(3)]);
}
