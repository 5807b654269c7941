//! Tests of creating, changing and deleting topics.

use chronik_core_metadata::state::Change;
use chronik_net_codec::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_net_codec::messages::{CreatePartitionsRequest, DeleteTopicsRequest, TopicName};
use chronik_net_codec::{ErrorCode, StrBytes};
use chronik_wal::shard_wal::{shard_directory, slot_path};
use chronik_wal::types::{KafkaOffset, RaftGroupId, ShardId};

use super::*;
use crate::Event;
use crate::controller::{ControllerReply, ControllerRequest};
use crate::message::*;

pub(super) fn delete_topic(rig: &mut Rig) {
    let name = TopicName(StrBytes::from_static_str(TOPIC));
    let request = DeleteTopicsRequest::default().with_topic_names(vec![name]).with_timeout_ms(1_000);
    match rig.admin(ControllerRequest::DeleteTopics(request, 3)) {
        ControllerReply::DeleteTopics(response) => assert_eq!(response.responses[0].error_code, 0),
        other => panic!("expected a reply to DeleteTopics, got {other:?}"),
    }
}

#[test]
fn recreated_topic_has_no_data_of_the_deleted_one() {
    let mut rig = Rig::new();
    let old = rig.create_topic(TOPIC, 2, &[]);
    rig.produce_batches(old, 3, 10);
    rig.advance(1_000);
    assert_eq!(rig.files(TOPIC, 0, ".log").len(), 1);
    delete_topic(&mut rig);
    assert_eq!(rig.produce(old, small_batch()).error, ErrorCode::UnknownTopicOrPartition);
    assert!(rig.files(TOPIC, 0, "").is_empty(), "the deleted topic's files are gone");
    let new = rig.create_topic(TOPIC, 1, &[]);
    assert_ne!(new, old, "a group id is never used again");
    assert_eq!(rig.produce(new, small_batch()).base_offset.0, 0);
    let mut rig = rig.crash();
    assert_eq!(rig.read_all(new, 0), [0]);
    assert_eq!(rig.fetch(old, 0).error, ErrorCode::UnknownTopicOrPartition);
    assert!(!rig.shard.context.partitions.contains_key(&old));
}

#[test]
fn requests_waiting_for_a_deleted_partition_get_a_response() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 2, 10);
    rig.hold_wal_writes = true;
    let produce = rig.send(Request::Produce(produce_slice(vec![(group, small_batch())], Acks::All)));
    let items = vec![DeleteItem { group, before: KafkaOffset(1) }];
    let deletion = rig.send(Request::DeleteRecords { items, timeout_ms: 60_000 });
    rig.run_until_idle();
    assert!(rig.replies.is_empty());
    // The topic is deleted before the WAL write of these requests completes.
    let change = Change::TopicDeleted(rig.topic_metadata(TOPIC));
    let snapshot = rig.shard.context.snapshot.clone();
    rig.handle(Event::Metadata(snapshot, vec![change].into()));
    rig.run_until_idle();
    assert!(
        matches!(rig.take_reply(produce), Some(Reply::Produce(outcomes)) if outcomes[0].error != ErrorCode::None)
    );
    assert!(matches!(rig.take_reply(deletion), Some(Reply::Deleted(outcomes)) if outcomes[0].is_err()));
    rig.hold_wal_writes = false;
    rig.complete_wal_write();
    rig.advance(1_000);
    assert!(rig.shard.clients.is_empty());
}

#[test]
fn pending_file_deletion_of_a_deleted_partition_is_dropped() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[("segment.bytes", "1048576")]);
    rig.produce_batches(group, 25, 100 << 10);
    rig.advance(2_000);
    rig.hold_jobs = true;
    rig.produce_batches(group, 1, 100);
    rig.advance(600);
    assert!(rig.delete_records(group, 15).is_ok());
    rig.run_until_idle();
    assert!(rig.shard.storage.is_deletion_due(group), "the deletion waits for the running write");
    delete_topic(&mut rig);
    rig.hold_jobs = false;
    rig.run_jobs();
    rig.run_until_idle();
    assert!(!rig.shard.storage.is_deletion_due(group));
    rig.stop();
}

/// If the files of a corrupt partition remained, the next topic of that name could never write its files, and
/// its shard could never free its WAL.
#[test]
fn files_of_a_corrupt_partition_are_deleted_with_its_topic() {
    let mut rig = Rig::new();
    let old = rig.create_topic(TOPIC, 1, &[]);
    for number in 0..10 {
        let text = format!("the value of number {number}");
        assert_eq!(rig.produce(old, batch_of_values(&[text.as_bytes()], WALL_MS)).error, ErrorCode::None);
    }
    rig.checkpoint(old);
    let path = slot_path(&shard_directory(std::path::Path::new("/chronik"), ShardId(0)), 0);
    let contents = rig.disk.contents(&path).expect("the first segment");
    let needle = b"the value of number 3";
    let at = contents
        .windows(needle.len())
        .position(|window| window == needle)
        .expect("the value is in the WAL segment");
    rig.disk.flip_bit(&path, at as u64, 1);
    let mut rig = rig.crash();
    assert!(rig.shard.context.corrupt.contains_key(&old));
    assert_eq!(rig.files(TOPIC, 0, ".log").len(), 1);
    delete_topic(&mut rig);
    rig.run_until_idle();
    assert!(rig.files(TOPIC, 0, "").is_empty(), "{:?}", rig.files(TOPIC, 0, ""));
    let group = rig.create_topic(TOPIC, 1, &[]);
    assert_eq!(rig.produce(group, small_batch()).base_offset.0, 0);
    rig.advance(1_000);
    let partition = &rig.shard.context.partitions[&group];
    assert_eq!(partition.files.written().index, partition.applied);
}

#[test]
fn partitions_are_added() {
    let mut rig = Rig::new();
    rig.create_topic(TOPIC, 1, &[]);
    let name = TopicName(StrBytes::from_static_str(TOPIC));
    let topic = CreatePartitionsTopic::default().with_name(name).with_count(3).with_assignments(None);
    let request = CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(1_000);
    match rig.admin(ControllerRequest::CreatePartitions(request)) {
        ControllerReply::CreatePartitions(response) => assert_eq!(response.results[0].error_code, 0),
        other => panic!("expected a reply to CreatePartitions, got {other:?}"),
    }
    let groups: Vec<RaftGroupId> = (0..3).map(|number| rig.group(TOPIC, number)).collect();
    for group in &groups {
        assert_eq!(
            rig.produce(*group, small_batch()).error,
            ErrorCode::None,
            "each new partition has a leader immediately"
        );
    }
    let mut rig = rig.crash();
    for group in groups {
        assert_eq!(rig.read_all(group, 0), [0]);
    }
}

#[test]
fn config_change_applies_immediately_and_survives_a_restart() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    assert_eq!(rig.produce(group, small_batch()).error, ErrorCode::None);
    rig.set_config("max.message.bytes", "10");
    assert_eq!(rig.produce(group, small_batch()).error, ErrorCode::MessageTooLarge);
    let mut rig = rig.crash();
    assert_eq!(rig.produce(group, small_batch()).error, ErrorCode::MessageTooLarge);
}
