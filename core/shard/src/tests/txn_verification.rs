//! Tests of transaction verification while the coordinator's messages are late.

use std::cell::Cell;
use std::rc::Rc;

use chronik_core_coordinator::transaction::ProducerIdAndEpoch;
use chronik_core_metadata::names::TRANSACTION_STATE;
use chronik_net_codec::ErrorCode;
use chronik_wal::records::Marker;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::{Cluster, TOPIC, transactional_produce_request};
use crate::Event;
use crate::controller::ControllerRequest;
use crate::message::{Call, MarkerItem, PeerMessage, TransactionMessage};

const PRODUCER_ID: i64 = 7;

/// A partition whose transaction coordinator is on another node. The test sends that coordinator's messages.
struct Verifier {
    cluster: Cluster,
    group: RaftGroupId,
    leader: i32,
    coordinator_group: RaftGroupId,
    coordinator: NodeId,
    /// The number of the latest verification request.
    number: Rc<Cell<u64>>,
}

impl Verifier {
    fn new() -> Self {
        let mut cluster = Cluster::new();
        cluster.create_topic(TOPIC, 6, &[]);
        cluster.admin(ControllerRequest::AutoCreate(vec![TRANSACTION_STATE.to_owned()]));
        cluster.advance(3_000);
        let snapshot = cluster[1].shard.context.snapshot.clone();
        let (_, view) = snapshot.coordinator_partition(TRANSACTION_STATE, "writer").unwrap();
        let (coordinator_group, coordinator) = (view.group, view.leader.unwrap().node);
        let (group, leader) = (0..6)
            .map(|index| cluster[1].group(TOPIC, index))
            .map(|group| (group, cluster.current_leader(group).unwrap()))
            .find(|(_, leader)| *leader != coordinator.0)
            .unwrap();
        let number = Rc::new(Cell::new(0));
        let latest = number.clone();
        cluster.drop_filter = Some(Box::new(move |_, _, message| match message {
            PeerMessage::Transaction { message: TransactionMessage::MayBegin(request), .. } => {
                latest.set(request.number);
                true
            }
            _ => false,
        }));
        Self { cluster, group, leader, coordinator_group, coordinator, number }
    }

    fn produce(&mut self) -> Call {
        let call = self.cluster[self.leader].send(transactional_produce_request(self.group, PRODUCER_ID, 0));
        self.cluster.advance(10);
        call
    }

    fn receive(&mut self, message: TransactionMessage) {
        let message = PeerMessage::Transaction { group: self.group, message };
        self.cluster[self.leader].handle(Event::Peer { from: self.coordinator, message });
        self.cluster.advance(100);
    }

    /// Approves the latest verification request, and returns the error code of the Produce request.
    fn approve(&mut self, call: Call) -> ErrorCode {
        let number = self.number.get();
        self.receive(TransactionMessage::Begin { producer_id: PRODUCER_ID, number, error: ErrorCode::None });
        self.cluster.take_produce_outcome(self.leader, call).unwrap().error
    }
}

#[test]
fn a_verification_waits_longer_for_a_congested_coordinator() {
    for (is_congested, expected) in [(true, ErrorCode::None), (false, ErrorCode::NotEnoughReplicas)] {
        let mut verifier = Verifier::new();
        if is_congested {
            let until_ms = verifier.cluster.now.mono_ms + 60_000;
            verifier.cluster[verifier.leader].shard.on_node_congested(verifier.coordinator, until_ms);
        }
        let call = verifier.produce();
        verifier.cluster.advance(4_500);
        assert_eq!(verifier.approve(call), expected);
    }
}

#[test]
fn a_repeated_marker_of_the_previous_transaction_does_not_fail_the_producer() {
    let mut verifier = Verifier::new();
    let call = verifier.produce();
    let order = MarkerItem {
        group: verifier.group,
        producer: ProducerIdAndEpoch { id: PRODUCER_ID, epoch: 0 },
        marker: Marker { commits: true, coordinator_epoch: 0 },
        version: 1,
    };
    let coordinator = verifier.coordinator_group;
    verifier.receive(TransactionMessage::End { coordinator, order, token: u64::MAX });
    assert_eq!(verifier.approve(call), ErrorCode::NotEnoughReplicas);
    let retry = verifier.produce();
    assert_eq!(verifier.approve(retry), ErrorCode::None);
}
