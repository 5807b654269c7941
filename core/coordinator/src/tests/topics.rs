//! Tests of offsets when topics are created and deleted while a coordinator is active, loading or failing
//! over.

use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseTopics;
use kafka_protocol::messages::{OffsetCommitResponse, OffsetDeleteRequest};

use super::*;

impl Harness {
    /// Re-creates topic `t` with this id, or deletes it if `id` is `None`. Notifies the coordinator that the
    /// previous topic was deleted.
    fn recreate_topic(&mut self, id: Option<u128>) {
        let before = self.topics.0.remove("t");
        if let Some(id) = id {
            self.topics.0.insert("t".to_owned(), topic("t", id));
        }
        self.coordinator.set_topics(Arc::new(self.topics.clone()));
        let wall_ms = self.wall_ms();
        if let Some(deleted_topic) = before {
            self.coordinator.topic_deleted("t", deleted_topic.id, self.now_ms, wall_ms);
        }
        self.drain();
    }

    /// Returns the committed offset of partition 0 of `t`, using an OffsetFetch for all topics.
    fn fetch_offset_via_all_topics(&mut self, group: &str) -> Option<i64> {
        let group = OffsetFetchRequestGroup::default().with_group_id(GroupId(text(group))).with_topics(None);
        let request = OffsetFetchRequest::default().with_groups(vec![group]);
        match self.call(9, RequestKind::OffsetFetch(request)) {
            GroupResponse::OffsetFetch(response) => {
                response.groups[0].topics.first().map(|topic| topic.partitions[0].committed_offset)
            }
            other => panic!("not an offset fetch: {other:?}"),
        }
    }
}

/// The index of a nonexistent partition.
const OUT_OF_RANGE_PARTITION: i32 = PARTITION_COUNT as i32;

fn commit_to(topics: &[(&str, &[i32])]) -> OffsetCommitRequest {
    let topics = topics.iter().map(|(name, partitions)| {
        let partitions = partitions.iter().map(|index| {
            OffsetCommitRequestPartition::default().with_partition_index(*index).with_committed_offset(5)
        });
        OffsetCommitRequestTopic::default()
            .with_name(TopicName(text(name)))
            .with_partitions(partitions.collect())
    });
    commit_body("g", 5).with_topics(topics.collect())
}

fn partition_error_codes(response: &OffsetCommitResponse) -> Vec<i16> {
    response.topics.iter().flat_map(|topic| &topic.partitions).map(|row| row.error_code).collect()
}

fn commit_error_codes(response: GroupResponse) -> Vec<i16> {
    match response {
        GroupResponse::OffsetCommit(response) => partition_error_codes(&response),
        other => panic!("not an OffsetCommit response: {other:?}"),
    }
}

#[test]
fn a_commit_for_a_nonexistent_partition_is_rejected_and_not_stored() {
    for version in 2..=9 {
        let mut harness = Harness::new();
        let request = commit_to(&[("t", &[0, OUT_OF_RANGE_PARTITION, -1]), ("never", &[0, 1])]);
        assert_eq!(
            commit_error_codes(harness.call(version, RequestKind::OffsetCommit(request))),
            [0, 3, 3, 3, 3]
        );
        assert_eq!(harness.coordinator.committed_offsets().count(), 1, "version {version}");
        let request = commit_to(&[("never", &[0])]);
        assert_eq!(commit_error_codes(harness.call(version, RequestKind::OffsetCommit(request))), [3]);
    }
    // A commit to unknown partitions is rejected without checking or creating the group.
    let mut harness = Harness::new();
    let unknown_topic_commit = commit_to(&[("never", &[0])]);
    let member_request = unknown_topic_commit.with_member_id(text("m")).with_generation_id_or_member_epoch(7);
    assert_eq!(commit_error_codes(harness.call(9, RequestKind::OffsetCommit(member_request))), [3]);
    assert_eq!(harness.state_of("g"), "none");
    let mixed = commit_to(&[("never", &[0]), ("t", &[0, OUT_OF_RANGE_PARTITION])]);
    let member_request = mixed.with_member_id(text("m")).with_generation_id_or_member_epoch(7);
    assert_eq!(commit_error_codes(harness.call(9, RequestKind::OffsetCommit(member_request))), [3, 69, 3]);
    // A rejected partition keeps its error when the append for the other partitions fails.
    harness.is_stalled = true;
    let call = harness.send(9, RequestKind::OffsetCommit(commit_to(&[("t", &[0, OUT_OF_RANGE_PARTITION])])));
    harness.fail_one(AppendError::NotLeader);
    assert_eq!(commit_error_codes(harness.response_to(call).unwrap()), [16, 3]);
}

#[test]
fn offsets_of_nonexistent_topics_cannot_be_deleted() {
    let mut harness = Harness::new();
    harness.call(9, commit_request("g", 5));
    let partitions = [0, OUT_OF_RANGE_PARTITION]
        .map(|index| OffsetDeleteRequestPartition::default().with_partition_index(index))
        .to_vec();
    let topics = ["t", "never"].map(|name| {
        OffsetDeleteRequestTopic::default()
            .with_name(TopicName(text(name)))
            .with_partitions(partitions.clone())
    });
    let request = OffsetDeleteRequest::default().with_group_id(GroupId(text("g"))).with_topics(topics.into());
    let GroupResponse::OffsetDelete(response) = harness.call(0, RequestKind::OffsetDelete(request)) else {
        panic!("not an OffsetDelete response")
    };
    let rows = response.topics.iter().flat_map(|topic| &topic.partitions).map(|row| row.error_code);
    assert_eq!(rows.collect::<Vec<_>>(), [0, 3, 3, 3]);
}

#[test]
fn deleting_a_topic_deletes_its_offsets() {
    let mut harness = Harness::new();
    harness.call(9, commit_request("g", 5));
    harness.recreate_topic(None);
    assert_eq!(commit_error_codes(harness.call(9, commit_request("g", 6))), [3]);
    harness.recreate_topic(Some(3));
    assert_eq!((harness.fetch_offset("g"), harness.fetch_offset_via_all_topics("g")), (-1, None));
    harness.fail_over();
    assert_eq!(harness.coordinator.committed_offsets().count(), 0);
}

#[test]
fn a_recreated_topic_does_not_show_the_offsets_of_its_predecessor() {
    let mut harness = Harness::new();
    harness.call(9, commit_request("g", 5));
    harness.is_stalled = true;
    // This commit is in flight when the topic is deleted.
    harness.send(9, commit_request("g", 6));
    harness.recreate_topic(Some(3));
    assert_eq!(
        (harness.fetch_offset("g"), harness.fetch_offset_via_all_topics("g")),
        (-1, None),
        "the old offset must be hidden even before its tombstone is committed"
    );
    harness.commit_one();
    assert_eq!((harness.fetch_offset("g"), harness.fetch_offset_via_all_topics("g")), (-1, None));
    let call = harness.send(9, commit_request("g", 1));
    harness.commit_all();
    assert_eq!(commit_code(harness.response_to(call)), 0);
    assert_eq!((harness.fetch_offset("g"), harness.fetch_offset_via_all_topics("g")), (1, Some(1)));
    harness.fail_over();
    assert_eq!(harness.fetch_offset("g"), 1);
}

#[test]
fn a_coordinator_drops_offsets_of_a_topic_deleted_while_it_was_loading() {
    for successor in [None, Some(3)] {
        let mut harness = Harness::new();
        harness.call(9, commit_request("g", 5));
        harness.is_stalled = true;
        harness.recreate_topic(successor);
        assert_eq!(
            harness.in_flight.len(),
            1,
            "the offset's tombstone must be in flight, so that the failover loses it"
        );
        harness.coordinator = coordinator(&GroupConfig::default(), 1 << 64);
        assert!(!harness.coordinator.has_orphaned_offsets());
        load(&mut harness.coordinator, &harness.log);
        harness.coordinator.set_topics(Arc::new(harness.topics.clone()));
        assert!(harness.coordinator.has_orphaned_offsets());
        harness.coordinator.activate(0, START_WALL_MS);
        harness.in_flight.clear();
        harness.drain();
        assert_eq!(harness.fetch_offset("g"), -1);
        harness.commit_all();
        assert_eq!(harness.coordinator.committed_offsets().count(), 0);
    }
}

/// An offset has no topic id in two cases. Either the client gave a retention time, which Kafka's record
/// version with a topic id cannot store, or the offset was written before topic ids were stored.
#[test]
fn an_offset_without_an_id_belongs_to_the_topic_that_had_the_name_at_commit_time() {
    let without_id =
        |offset| RequestKind::OffsetCommit(commit_body("g", offset).with_retention_time_ms(600_000));
    let mut harness = Harness::new();
    harness.call(4, without_id(5));
    harness.fail_over();
    assert_eq!(harness.fetch_offset("g"), 5, "the offset is loaded normally");
    // The topic is re-created while another node is the coordinator. The old offset still exists when this
    // node takes over.
    harness.coordinator.deactivate();
    harness.now_ms += 10;
    harness.recreate_topic(Some(3));
    load(&mut harness.coordinator, &harness.log);
    let wall_ms = harness.wall_ms();
    harness.coordinator.activate(harness.now_ms, wall_ms);
    harness.drain();
    assert_eq!(harness.coordinator.committed_offsets().count(), 0);
    harness.now_ms += 10;
    harness.call(4, without_id(1));
    harness.coordinator.deactivate();
    load(&mut harness.coordinator, &harness.log);
    harness.coordinator.activate(harness.now_ms, wall_ms);
    harness.drain();
    assert_eq!(harness.fetch_offset("g"), 1, "an offset committed for the re-created topic must be kept");
}

#[test]
fn topics_are_identified_by_id_from_version_10() {
    let mut harness = Harness::new();
    let id = Uuid::from_u128;
    let mut request = commit_to(&[("", &[0, OUT_OF_RANGE_PARTITION]), ("", &[0])]);
    request.topics[0].topic_id = id(1);
    request.topics[1].topic_id = id(9);
    let GroupResponse::OffsetCommit(response) = harness.call(10, RequestKind::OffsetCommit(request)) else {
        panic!("not an OffsetCommit response")
    };
    assert_eq!(partition_error_codes(&response), [0, 3, 100]);
    assert_eq!(response.topics.iter().map(|topic| topic.topic_id).collect::<Vec<_>>(), [id(1), id(9)]);
    assert_eq!(harness.fetch_offset("g"), 5, "an offset committed by topic id can be fetched by topic name");

    let mut fetch = |topics: Option<&[u128]>| {
        let requested = topics.map(|ids| {
            let topic =
                |id| OffsetFetchRequestTopics::default().with_topic_id(id).with_partition_indexes(vec![0]);
            ids.iter().map(|number| topic(id(*number))).collect()
        });
        let group =
            OffsetFetchRequestGroup::default().with_group_id(GroupId(text("g"))).with_topics(requested);
        let request = OffsetFetchRequest::default().with_groups(vec![group]);
        let GroupResponse::OffsetFetch(response) = harness.call(10, RequestKind::OffsetFetch(request)) else {
            panic!("not an OffsetFetch response")
        };
        let row = |topic: &OffsetFetchResponseTopics| {
            let partition = &topic.partitions[0];
            (topic.topic_id.as_u128(), partition.committed_offset, partition.error_code)
        };
        response.groups[0].topics.iter().map(row).collect::<Vec<_>>()
    };
    assert_eq!(fetch(Some(&[1, 2, 9])), [(1, 5, 0), (2, -1, 0), (9, -1, 100)]);
    assert_eq!(fetch(None), [(1, 5, 0)]);
    // A deleted topic and its successor with the same name have different ids.
    harness.recreate_topic(Some(3));
    let mut late = commit_to(&[("", &[0])]);
    late.topics[0].topic_id = id(1);
    assert_eq!(commit_error_codes(harness.call(10, RequestKind::OffsetCommit(late))), [100]);
    assert_eq!(harness.fetch_offset("g"), -1);
}
