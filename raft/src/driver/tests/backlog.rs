//! Tests of shards that receive more messages than they can handle.

use raft::eraftpb::{Message, MessageType};

use super::*;
use crate::test_replica::{GROUP, Replica, message};

const GROUP_COUNT: u64 = 300;
const STEP_MS: usize = 10;

struct Node {
    replica: Replica,
    inbox: VecDeque<(RaftGroupId, Message)>,
}

/// Starts all groups at once on three nodes, each of which handles `capacity` messages per step. Returns whether they
/// all have a leader and are quiescent within 40 s.
fn becomes_quiescent(capacities: [usize; 3], reports_inbox: bool) -> bool {
    let mut nodes = [1, 2, 3].map(|id| {
        let driver = Driver::new(DriverConfig { seed: id, ..DriverConfig::default() });
        let mut replica = Replica { driver, sink: TestSink::default(), out: DriverOutput::default() };
        for group in (1..=GROUP_COUNT).map(RaftGroupId) {
            let (peer, voters) = (PeerId(id), [1, 2, 3].map(PeerId).into());
            let new_group = NewGroup {
                group,
                peer,
                voters,
                configuration_index: RaftIndex(0),
                snapshot_data: Bytes::new(),
            };
            replica.driver.create_group(new_group, &mut replica.sink).unwrap();
        }
        Node { replica, inbox: VecDeque::new() }
    });
    (0..40_000).step_by(STEP_MS).any(|now_ms| {
        for (index, mut capacity) in capacities.into_iter().enumerate() {
            let Node { replica, inbox } = &mut nodes[index];
            let queued = inbox.len();
            replica.driver.tick(now_ms);
            while capacity > 0
                && let Some((group, message)) = inbox.pop_front()
            {
                if !replica.driver.is_expired(group, &message) {
                    capacity -= 1;
                    replica.driver.step(PeerId(message.from), group, message).unwrap();
                }
            }
            replica.run_ready_loop();
            replica.sink.submit();
            replica.sink.complete().into_iter().for_each(|write| replica.driver.on_durable(write));
            if reports_inbox {
                replica.driver.report_inbox(queued - inbox.len(), inbox.len());
            }
            let out = std::mem::take(&mut replica.out);
            for Outgoing { to, group, message } in out.messages.into_iter().chain(out.heartbeats) {
                nodes[to.0 as usize - 1].inbox.push_back((group, message));
            }
        }
        nodes
            .iter()
            .all(|node| node.replica.driver.quiescent_count() as u64 == GROUP_COUNT && node.inbox.is_empty())
    })
}

#[test]
fn an_overloaded_cluster_recovers_only_because_its_clocks_are_paused() {
    for capacities in [[4, 4, 4], [8, 4, 8], [100, 4, 100], [4, 100, 4]] {
        assert!(becomes_quiescent(capacities, true), "{capacities:?}");
    }
    assert!(!becomes_quiescent([4, 4, 4], false), "the nodes are too fast to prove anything");
}

#[test]
fn a_shard_that_is_always_behind_still_replaces_a_silent_leader() {
    let mut replica = Replica::follower();
    let before = replica.driver.leadership(GROUP);
    // Each round takes ten steps.
    let noticed_at_ms = (0..10_000).step_by(30).find(|now_ms| {
        replica.driver.tick(*now_ms);
        replica.run_step();
        replica.driver.report_inbox(1, 10);
        replica.driver.leadership(GROUP) != before
    });
    assert!(noticed_at_ms.is_some_and(|ms| (1_200..=3_000).contains(&ms)), "{noticed_at_ms:?}");
}

#[test]
fn a_paused_clock_extends_neither_quorum_contact_nor_a_suspended_leadership() {
    let mut replica = Replica::leader();
    let is_leader =
        |replica: &Replica| matches!(replica.driver.leadership(GROUP), Some(Leadership::Leader { .. }));
    for now_ms in (0..=900).step_by(30) {
        replica.driver.tick(now_ms);
        replica.driver.report_inbox(1, 1_000);
    }
    replica.step(message(MessageType::MsgHeartbeatResponse, 1)).unwrap();
    assert!(is_leader(&replica) && !replica.driver.has_quorum_contact(GROUP, 900));
    replica.driver.tick(1_600);
    assert!(!is_leader(&replica));
}
