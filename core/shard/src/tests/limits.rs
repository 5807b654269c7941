//! At a limit the shard rejects the request and counts the rejection. Previously accepted data keeps its
//! guarantees.

use chronik_core_metadata::requests::ControllerReply;
use chronik_net_codec::ErrorCode;

use super::*;
use crate::message::Reply;
use crate::metrics::limits::Limit;

#[test]
fn at_the_limit_of_producers_new_ones_are_rejected_and_known_ones_stay_deduplicated() {
    let mut setup = Setup::default();
    setup.limits.producers_max = 3;
    let mut rig = Rig::with_setup(setup);
    let group = rig.create_topic(TOPIC, 1, &[]);
    for id in 0..3 {
        assert_eq!(rig.produce(group, idempotent_batch(id, 0, 0, 1)).error, ErrorCode::None);
    }
    rig.advance(2_000);
    let rejected = rig.produce(group, idempotent_batch(3, 0, 0, 1));
    assert_eq!(rejected.error, ErrorCode::ThrottlingQuotaExceeded);
    assert!(rejected.message.is_some_and(|message| message.contains("producer.id.expiration.ms")));
    assert_eq!(rig.shard.metrics().limits.get(Limit::Producers), 1);
    assert_eq!(
        rig.produce(group, idempotent_batch(0, 0, 0, 1)).base_offset.0,
        0,
        "a retry gets the original offset"
    );
    assert_eq!(
        rig.produce(group, idempotent_batch(0, 0, 1, 1)).base_offset.0,
        3,
        "a known producer's next batch is accepted"
    );
    assert_eq!(rig.produce(group, batch_of_values(&[b"no producer id"], WALL_MS)).base_offset.0, 4);
}

#[test]
fn metadata_that_would_outgrow_its_limit_is_rejected_and_the_node_restarts() {
    let mut setup = Setup::default();
    setup.limits.metadata_bytes_max = 4 << 10;
    let mut rig = Rig::with_setup(setup);
    let mut create = |number: usize| {
        let Reply::Controller(reply) = rig.call(create_topic_request(&format!("{number:0>200}"), 1, &[]))
        else {
            panic!()
        };
        matches!(&*reply, ControllerReply::CreateTopics(created) if created.topics[0].error_code == 0)
    };
    let created = (0..40).take_while(|number| create(*number)).count();
    assert!((3..20).contains(&created), "{created} topics were created before the limit");
    assert_eq!(rig.shard.metrics().limits.get(Limit::MetadataSize), 1);
    assert_eq!(rig.crash().shard.context.snapshot.topics.len(), created);
}

#[test]
fn early_messages_are_handled_only_once_their_raft_group_is_known() {
    use chronik_wal::types::{NodeId, RaftGroupId};
    let mut rig = Rig::new();
    for group in [70, 50, 60, 50].map(RaftGroupId) {
        let message = crate::message::PeerMessage::Raft { group, message: Default::default() };
        rig.handle(crate::Event::Peer { from: NodeId(2), message });
    }
    for (newest, expected) in [(40, &[][..]), (60, &[50, 60, 50]), (70, &[70])] {
        let known = rig.shard.replication.take_early_messages(&mut rig.shard.context, RaftGroupId(newest));
        assert_eq!(known.iter().map(|(_, group, _)| group.0).collect::<Vec<_>>(), expected);
    }
    assert_eq!(rig.shard.context.memory.early_message_bytes, 0);
}
