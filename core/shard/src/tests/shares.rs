//! Tests of share groups in which the partition leader and the share coordinator are on different nodes, and
//! one of the two fails at the worst moment.

use chronik_core_coordinator::share::window::Holder;
use chronik_core_coordinator::share::{Operation, ShareKey, ShareMessage};
use chronik_core_metadata::names::SHARE_STATE;
use chronik_net_codec::modern::{Acknowledgement, Delivery};
use chronik_wal::types::{NodeId, RaftGroupId};

use super::groups::move_leader;
use super::*;
use crate::Event;
use crate::controller::ControllerRequest;
use crate::message::*;
use crate::shares::{Budget, ShareFetchParams, ShareItem, ShareRequest, ShareSlice};

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const LOCK_MS: u64 = 30_000;

/// First offset, last offset, and either the acknowledgement type or the delivery count.
type Range<T> = (i64, i64, T);

/// A cluster with ten records that the member `one` has acquired. The delivery limit is three.
struct ShareFixture {
    cluster: Cluster,
    partition: RaftGroupId,
    coordinator: i32,
}

impl ShareFixture {
    fn new(replicas: i16) -> Self {
        let mut setup = Setup::default();
        setup.configs.insert("share.coordinator.state.topic.num.partitions".into(), "1".into());
        setup.configs.insert("group.share.delivery.count.limit".into(), "3".into());
        setup.configs.insert("auto.leader.rebalance.enable".into(), "false".into());
        let mut cluster = Cluster::with_setup(&setup);
        let partition = cluster.create_topic_with_replicas(TOPIC, 1, replicas, &[]);
        cluster.admin(ControllerRequest::AutoCreate(vec![SHARE_STATE.to_owned()]));
        cluster.advance(1_000);
        let (leader, state_partition) =
            (cluster.wait_for_leader(partition), cluster[1].group(SHARE_STATE, 0));
        let coordinator = leader % 3 + 1;
        move_leader(&mut cluster, state_partition, coordinator);
        cluster.advance(1_000);
        let topic_id = cluster[1].shard.context.snapshot.topic(TOPIC).expect("the topic exists").id;
        let key = ShareKey { group: "g".into(), topic_id, partition: 0 };
        let message = ShareMessage { operation: Operation::Ensure, key, ..ShareMessage::default() };
        let message = PeerMessage::Share { group: state_partition, message };
        cluster[coordinator].handle(Event::Peer { from: NodeId(leader), message });
        cluster.produce(leader, partition, batch_of_values(&[&b"job"[..]; 10], WALL_MS), Acks::All);
        let mut fixture = Self { cluster, partition, coordinator };
        assert_eq!(fixture.acquire("one"), [(0, 9, 1)]);
        fixture
    }

    /// Sends these acknowledgements, or a fetch if there are none.
    fn send(&mut self, member: &str, acknowledgements: &[Range<i8>]) -> (i32, Call) {
        let batch = |&(first_offset, last_offset, kind)| Acknowledgement {
            first_offset,
            last_offset,
            types: vec![kind],
        };
        let (acknowledged, is_fetched) =
            (acknowledgements.iter().map(batch).collect(), acknowledgements.is_empty());
        let slice = ShareSlice {
            group: "g".into(),
            holder: Holder { member: member.into(), session: 1 },
            items: vec![ShareItem { partition: self.partition, acknowledged, is_fetched, is_new: false }],
            wish: is_fetched.then(|| ShareFetchParams {
                min_bytes: 1,
                max_wait_ms: 500,
                only_waits: false,
                is_exact: true,
                range_records: 100,
                budget: Budget::new(100, 1 << 20),
            }),
        };
        let leader = self.cluster.wait_for_leader(self.partition);
        let call = self.cluster[leader].send(Request::Share(Box::new(ShareRequest::Serve(slice))));
        self.cluster.run_until_idle();
        (leader, call)
    }

    fn is_waiting(&self, (node, call): (i32, Call)) -> bool {
        self.cluster[node].replies.iter().all(|(reply_call, _)| *reply_call != call)
    }

    fn outcome(&mut self, (node, call): (i32, Call)) -> Delivery {
        match self.cluster.wait_for_reply(node, call) {
            Reply::Share(mut deliveries) => deliveries.remove(0),
            other => panic!("expected a reply to a share fetch, got {other:?}"),
        }
    }

    fn acknowledge(&mut self, member: &str, acknowledgements: &[Range<i8>]) -> i16 {
        let call = self.send(member, acknowledgements);
        self.outcome(call).acknowledge_fault.code
    }

    fn acquire(&mut self, member: &str) -> Vec<Range<i16>> {
        let call = self.send(member, &[]);
        acquired(&self.outcome(call))
    }

    /// Drops the writes to the share coordinator or, if `drops_responses` is set, their responses.
    fn drop_writes(&mut self, drops_responses: bool) {
        self.cluster.drop_filter = Some(Box::new(
            move |_, _, sent| matches!(sent, PeerMessage::Share { message, .. } if message.is_answer == drops_responses),
        ));
    }

    /// Replaces the partition leader. The new leader has only the state stored at the coordinator.
    fn replace_leader(&mut self) {
        let leader = self.cluster.wait_for_leader(self.partition);
        self.cluster.kill(leader, true);
        self.cluster.advance(2_000);
    }
}

fn acquired(delivery: &Delivery) -> Vec<Range<i16>> {
    delivery
        .acquired
        .iter()
        .map(|range| (range.first_offset, range.last_offset, range.delivery_count))
        .collect()
}

#[test]
fn write_survives_a_coordinator_failure_whether_or_not_it_was_committed() {
    for was_committed in [false, true] {
        let mut fixture = ShareFixture::new(3);
        fixture.drop_writes(was_committed);
        let call = fixture.send("one", &[(2, 5, ACCEPT), (6, 7, RELEASE)]);
        assert!(fixture.is_waiting(call));
        fixture.cluster.kill(fixture.coordinator, true);
        fixture.cluster.drop_filter = None;
        assert_eq!(fixture.outcome(call).acknowledge_fault.code, 0);
        fixture.cluster.restart(fixture.coordinator);
        fixture.cluster.advance(2_000);
        fixture.replace_leader();
        assert_eq!(fixture.acquire("other"), [(0, 1, 2), (6, 9, 2)], "committed: {was_committed}");
    }
}

#[test]
fn record_acquired_during_its_release_gets_a_lock_that_expires() {
    let mut fixture = ShareFixture::new(3);
    fixture.drop_writes(false);
    let calls = [fixture.send("one", &[(0, 3, RELEASE), (4, 9, ACCEPT)]), fixture.send("other", &[])];
    fixture.cluster.advance(1_000);
    assert!(calls.iter().all(|call| fixture.is_waiting(*call)));
    fixture.cluster.drop_filter = None;
    assert_eq!(fixture.outcome(calls[0]).acknowledge_fault.code, 0);
    assert_eq!(acquired(&fixture.outcome(calls[1])), [(0, 3, 2)]);
    assert_eq!(fixture.acquire("third"), []);
    fixture.cluster.advance(LOCK_MS);
    assert_eq!(fixture.acquire("third"), [(0, 0, 3)]);
}

#[test]
fn writes_failing_past_lock_expiry_cause_no_extra_delivery() {
    for (drops_responses, changes_leader) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut fixture = ShareFixture::new(3);
        fixture.drop_writes(drops_responses);
        assert_eq!(fixture.acknowledge("one", &[(0, 3, RELEASE)]), 7, "REQUEST_TIMED_OUT");
        for _ in 0..8 {
            assert_eq!(
                fixture.acquire("other"),
                [],
                "nothing is delivered before its delivery count is committed"
            );
        }
        fixture.cluster.advance(LOCK_MS);
        fixture.cluster.drop_filter = None;
        if changes_leader {
            fixture.replace_leader();
        }
        let mut counts = vec![vec![1]; 10];
        while let Some(ranges) = Some(fixture.acquire("other")).filter(|ranges| !ranges.is_empty()) {
            for (first, last, count) in ranges {
                (first..=last).for_each(|offset| counts[offset as usize].push(count));
                assert_eq!(fixture.acknowledge("other", &[(first, last, RELEASE)]), 0);
            }
        }
        assert_eq!(
            counts,
            vec![vec![1, 2, 3]; 10],
            "responses dropped: {drops_responses}, leader changed: {changes_leader}"
        );
    }
}

#[test]
fn leader_suspended_past_lock_expiry_rejects_a_late_acknowledgement() {
    let mut fixture = ShareFixture::new(1);
    let leader = fixture.cluster.wait_for_leader(fixture.partition);
    fixture.cluster.pause(leader);
    fixture.cluster.advance(LOCK_MS + 1);
    fixture.cluster.resume(leader);
    assert_eq!(fixture.acknowledge("one", &[(0, 9, ACCEPT)]), 121, "INVALID_RECORD_STATE");
    assert_eq!(fixture.acquire("other"), [(0, 9, 2)]);
}

#[test]
fn a_fetch_without_time_to_wait_still_waits_for_the_budget_that_another_shard_holds() {
    let mut fixture = ShareFixture::new(3);
    assert_eq!(fixture.acknowledge("one", &[(0, 3, RELEASE)]), 0);
    let budget = Budget::new(100, 1 << 20);
    let (records, bytes) = budget.take().expect("no shard holds the budget");
    let (partition, acknowledged) = (fixture.partition, Vec::new());
    let fetch_params = ShareFetchParams {
        min_bytes: 1,
        max_wait_ms: 0,
        only_waits: false,
        is_exact: true,
        range_records: 100,
        budget: budget.clone(),
    };
    let slice = ShareSlice {
        group: "g".into(),
        holder: Holder { member: "two".into(), session: 1 },
        items: vec![ShareItem { partition, acknowledged, is_fetched: true, is_new: false }],
        wish: Some(fetch_params),
    };
    let leader = fixture.cluster.wait_for_leader(partition);
    let call = (leader, fixture.cluster[leader].send(Request::Share(Box::new(ShareRequest::Serve(slice)))));
    fixture.cluster.run_until_idle();
    assert!(fixture.is_waiting(call));
    budget.put_back(records, bytes);
    assert_eq!(acquired(&fixture.outcome(call)), [(0, 3, 2)]);
}
