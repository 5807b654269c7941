//! Tests of group coordinators on their partitions: commits, loading and compaction.

use chronik_core_coordinator::{GroupRequest, GroupResponse, RequestKind};
use chronik_core_metadata::names::CONSUMER_OFFSETS;
use chronik_net_codec::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use chronik_net_codec::messages::join_group_request::JoinGroupRequestProtocol;
use chronik_net_codec::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_net_codec::messages::offset_fetch_request::OffsetFetchRequestTopic;
use chronik_net_codec::messages::sync_group_request::SyncGroupRequestAssignment;
use chronik_net_codec::messages::{
    GroupId as GroupName, HeartbeatRequest, JoinGroupRequest, OffsetCommitRequest, OffsetFetchRequest,
    SyncGroupRequest, TopicName,
};
use chronik_net_codec::{ErrorCode, StrBytes};
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::*;
use crate::controller::{ControllerReply, ControllerRequest};
use crate::message::*;
use crate::{Event, ShardLimits};

pub(super) fn setup() -> Setup {
    let mut setup = Setup::default();
    setup.configs.insert("offsets.topic.num.partitions".into(), "1".into());
    setup.configs.insert("offsets.topic.replication.factor".into(), "1".into());
    setup.configs.insert("group.initial.rebalance.delay.ms".into(), "0".into());
    setup
}

pub(super) fn rig_with_offsets_topic(setup: Setup) -> (Rig, RaftGroupId) {
    let mut rig = Rig::with_setup(setup);
    rig.create_topic(TOPIC, 1, &[]);
    rig.admin(ControllerRequest::AutoCreate(vec![CONSUMER_OFFSETS.to_owned()]));
    let partition = rig.group(CONSUMER_OFFSETS, 0);
    (rig, partition)
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(super) fn request(partition: RaftGroupId, version: i16, kind: RequestKind) -> Request {
    let request = GroupRequest { version, client_id: text("client"), client_host: text("/127.0.0.1"), kind };
    Request::Group { partition, request: Box::new(request) }
}

fn commit_request(partition: RaftGroupId, group: &str, offset: i64) -> Request {
    let partition_data =
        OffsetCommitRequestPartition::default().with_partition_index(0).with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text(TOPIC)))
        .with_partitions(vec![partition_data]);
    let body = OffsetCommitRequest::default()
        .with_group_id(GroupName(text(group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    request(partition, 8, RequestKind::OffsetCommit(body))
}

fn commit_code(reply: Option<Reply>) -> i16 {
    match reply {
        Some(Reply::Group(response)) => match *response {
            GroupResponse::OffsetCommit(response) => response.topics[0].partitions[0].error_code,
            other => panic!("expected a reply to OffsetCommit, got {other:?}"),
        },
        other => panic!("expected a group coordinator reply, got {other:?}"),
    }
}

fn fetch_committed_offset(rig: &mut Rig, partition: RaftGroupId, group: &str) -> i64 {
    let topic =
        OffsetFetchRequestTopic::default().with_name(TopicName(text(TOPIC))).with_partition_indexes(vec![0]);
    let body =
        OffsetFetchRequest::default().with_group_id(GroupName(text(group))).with_topics(Some(vec![topic]));
    match rig.call(request(partition, 5, RequestKind::OffsetFetch(body))) {
        Reply::Group(response) => match *response {
            GroupResponse::OffsetFetch(response) => {
                assert_eq!(response.error_code, 0);
                response.topics[0].partitions[0].committed_offset
            }
            other => panic!("expected a reply to OffsetFetch, got {other:?}"),
        },
        other => panic!("expected a group coordinator reply, got {other:?}"),
    }
}

#[test]
fn offset_commit_is_written_in_the_step_that_receives_it() {
    let (mut rig, partition) = rig_with_offsets_topic(setup());
    rig.hold_wal_writes = true;
    let call = rig.send(commit_request(partition, "g", 7));
    rig.step();
    assert!(rig.wal_write.is_some(), "the WAL write starts without waiting for another event");
    rig.run_until_idle();
    assert!(rig.take_reply(call).is_none(), "the commit is not answered before it is durable");
    rig.hold_wal_writes = false;
    rig.complete_wal_write();
    rig.run_until_idle();
    assert_eq!(commit_code(rig.take_reply(call)), 0);
    assert_eq!(fetch_committed_offset(&mut rig, partition, "g"), 7);
}

#[test]
fn committed_offsets_are_loaded_after_a_start() {
    let limits =
        ShardLimits { tail_bytes_max: 64 << 10, write_behind_bytes: 8 << 10, ..Setup::default().limits };
    let (mut rig, partition) = rig_with_offsets_topic(Setup { limits, ..setup() });
    for number in 0..600 {
        let group = format!("group-{}", number % 50);
        assert_eq!(commit_code(Some(rig.call(commit_request(partition, &group, number)))), 0);
    }
    rig.advance(1_000);
    for _ in 0..2 {
        rig = rig.crash();
        for number in 550..600 {
            assert_eq!(
                fetch_committed_offset(&mut rig, partition, &format!("group-{}", number % 50)),
                number
            );
        }
    }
}

#[test]
fn offsets_log_is_trimmed_without_losing_commits() {
    let limits = ShardLimits { coordinator_log_bytes: 16 << 10, ..Setup::default().limits };
    let (mut rig, partition) = rig_with_offsets_topic(Setup { limits, ..setup() });
    let mut newest = [0; 7];
    for number in 1..=1_500_i64 {
        let group_index = (number % 7) as usize;
        assert_eq!(
            commit_code(Some(rig.call(commit_request(partition, &format!("group-{group_index}"), number)))),
            0
        );
        newest[group_index] = number;
        if number % 250 == 0 {
            rig = rig.crash();
            for (group_index, offset) in newest.iter().enumerate() {
                assert_eq!(
                    fetch_committed_offset(&mut rig, partition, &format!("group-{group_index}")),
                    *offset
                );
            }
        }
    }
    let log = &rig.shard.context.partitions[&partition];
    assert!(log.log_start > KafkaOffset(1_000), "the log start offset has advanced: {:?}", log.log_start);
    assert!(log.high_watermark.0 - log.log_start.0 < 500);
}

#[test]
fn member_joins_a_group_and_becomes_its_leader() {
    let (mut rig, partition) = rig_with_offsets_topic(setup());
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
    let body = JoinGroupRequest::default()
        .with_group_id(GroupName(text("g")))
        .with_session_timeout_ms(10_000)
        .with_rebalance_timeout_ms(10_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    let call = rig.send(request(partition, 3, RequestKind::JoinGroup(body)));
    rig.advance(100);
    let Some(Reply::Group(response)) = rig.take_reply(call) else { panic!("answered") };
    let GroupResponse::JoinGroup(joined) = *response else { panic!("expected a reply to JoinGroup") };
    assert_eq!((joined.error_code, joined.generation_id), (0, 1));
    assert_eq!(joined.leader, joined.member_id);
}

/// At shutdown, a member that waits for others to join gets an error, because no more requests are accepted.
/// A commit that is being written gets its real result.
#[test]
fn shutdown_rejects_waiting_members_and_finishes_commits() {
    let mut setup = setup();
    setup.configs.insert("group.initial.rebalance.delay.ms".into(), "60000".into());
    let (mut rig, partition) = rig_with_offsets_topic(setup);
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
    let body = JoinGroupRequest::default()
        .with_group_id(GroupName(text("g")))
        .with_session_timeout_ms(60_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    let join = rig.send(request(partition, 3, RequestKind::JoinGroup(body)));
    rig.advance(100);
    rig.hold_wal_writes = true;
    let commit = rig.send(commit_request(partition, "other", 7));
    rig.run_until_idle();
    rig.handle(Event::Stop);
    rig.run_until_idle();
    assert!(rig.take_reply(commit).is_none() && rig.take_reply(join).is_none());
    rig.hold_wal_writes = false;
    rig.complete_wal_write();
    rig.run_until_idle();
    assert_eq!(commit_code(rig.take_reply(commit)), 0);
    let Some(Reply::Group(response)) = rig.take_reply(join) else { panic!("answered") };
    let GroupResponse::JoinGroup(rejected) = *response else { panic!("expected a reply to JoinGroup") };
    assert_eq!(rejected.error_code, ErrorCode::NotCoordinator.code());
    assert!(rig.shard.has_stopped());
}

#[test]
fn removing_a_coordinator_rejects_its_requests_and_leaks_nothing() {
    let (mut rig, partition) = rig_with_offsets_topic(setup());
    rig.hold_wal_writes = true;
    let call = rig.send(commit_request(partition, "g", 7));
    rig.run_until_idle();
    rig.shard.remove_coordinator(partition);
    rig.run_until_idle();
    assert_ne!(commit_code(rig.take_reply(call)), 0, "the pending commit gets an error");
    rig.hold_wal_writes = false;
    rig.complete_wal_write();
    rig.run_until_idle();
    let call = rig.send(commit_request(partition, "g", 8));
    rig.run_until_idle();
    assert_eq!(commit_code(rig.take_reply(call)), 16, "NOT_COORDINATOR");
    assert_eq!(rig.shard.coordinators.waiting_count(), 0);
}

#[test]
fn commits_leave_the_wal_enough_space_to_recycle_segments() {
    let (mut rig, partition) =
        rig_with_offsets_topic(Setup { segments_kept: 1, wal_max_bytes: 4 << 20, ..setup() });
    // No segment is freed while the clock does not advance.
    let calls: Vec<Call> = (0..3_000)
        .map(|number| {
            let call = rig.send(commit_request(partition, "g", number));
            rig.run_until_idle();
            call
        })
        .collect();
    assert!(rig.replies.len() < calls.len(), "some commits wait for WAL space");
    rig.advance(1_000);
    for call in calls {
        assert_eq!(commit_code(rig.take_reply(call)), 0);
    }
    assert_eq!(fetch_committed_offset(&mut rig, partition, "g"), 2_999);
}

// --- three nodes

pub(super) fn cluster_with_offsets_topic() -> (Cluster, RaftGroupId) {
    let mut setup = setup();
    setup.configs.insert("offsets.topic.replication.factor".into(), "3".into());
    let mut cluster = Cluster::with_setup(&setup);
    cluster.create_topic(TOPIC, 1, &[]);
    cluster.admin(ControllerRequest::AutoCreate(vec![CONSUMER_OFFSETS.to_owned()]));
    cluster.wait_until("the offsets topic is known everywhere", |cluster| {
        cluster
            .node_ids()
            .iter()
            .all(|node| cluster[*node].shard.context.snapshot.topic(CONSUMER_OFFSETS).is_some())
    });
    let partition = cluster[1].group(CONSUMER_OFFSETS, 0);
    cluster.wait_for_leader(partition);
    (cluster, partition)
}

fn group_response(reply: Reply) -> GroupResponse {
    match reply {
        Reply::Group(response) => *response,
        other => panic!("expected a group coordinator reply, got {other:?}"),
    }
}

/// Joins a group as its only member and gets an assignment. Returns the member id.
fn join_and_sync(cluster: &mut Cluster, node: i32, partition: RaftGroupId) -> StrBytes {
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
    let body = JoinGroupRequest::default()
        .with_group_id(GroupName(text("g")))
        .with_session_timeout_ms(30_000)
        .with_rebalance_timeout_ms(30_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    let reply = cluster.call(node, request(partition, 3, RequestKind::JoinGroup(body)));
    let GroupResponse::JoinGroup(joined) = group_response(reply) else {
        panic!("expected a reply to JoinGroup")
    };
    assert_eq!((joined.error_code, joined.generation_id), (0, 1));
    let member = joined.member_id;
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(member.clone())
        .with_assignment(bytes::Bytes::from_static(b"everything"));
    let body = SyncGroupRequest::default()
        .with_group_id(GroupName(text("g")))
        .with_generation_id(1)
        .with_member_id(member.clone())
        .with_assignments(vec![assignment]);
    let reply = cluster.call(node, request(partition, 3, RequestKind::SyncGroup(body)));
    let GroupResponse::SyncGroup(synced) = group_response(reply) else {
        panic!("expected a reply to SyncGroup")
    };
    assert_eq!((synced.error_code, &synced.assignment[..]), (0, &b"everything"[..]));
    member
}

fn heartbeat(cluster: &mut Cluster, node: i32, partition: RaftGroupId, member: &StrBytes) -> i16 {
    let body = HeartbeatRequest::default()
        .with_group_id(GroupName(text("g")))
        .with_generation_id(1)
        .with_member_id(member.clone());
    match group_response(cluster.call(node, request(partition, 3, RequestKind::Heartbeat(body)))) {
        GroupResponse::Heartbeat(response) => response.error_code,
        other => panic!("expected a reply to Heartbeat, got {other:?}"),
    }
}

fn fetch_committed_offset_from(cluster: &mut Cluster, node: i32, partition: RaftGroupId) -> (i16, i64) {
    let topic =
        OffsetFetchRequestTopic::default().with_name(TopicName(text(TOPIC))).with_partition_indexes(vec![0]);
    let body =
        OffsetFetchRequest::default().with_group_id(GroupName(text("h"))).with_topics(Some(vec![topic]));
    match group_response(cluster.call(node, request(partition, 5, RequestKind::OffsetFetch(body)))) {
        GroupResponse::OffsetFetch(response) => {
            let offset = response.topics.first().map_or(-1, |topic| topic.partitions[0].committed_offset);
            (response.error_code, offset)
        }
        other => panic!("expected a reply to OffsetFetch, got {other:?}"),
    }
}

#[test]
fn a_group_moves_with_its_partition_and_loses_neither_members_nor_commits() {
    let (mut cluster, partition) = cluster_with_offsets_topic();
    let first = cluster.wait_for_leader(partition);
    let member = join_and_sync(&mut cluster, first, partition);
    for offset in 1..=5 {
        assert_eq!(commit_code(Some(cluster.call(first, commit_request(partition, "h", offset)))), 0);
    }
    cluster.kill(first, true);
    let second = cluster.wait_for_leader(partition);
    assert_eq!(fetch_committed_offset_from(&mut cluster, second, partition), (0, 5));
    assert_eq!(
        heartbeat(&mut cluster, second, partition, &member),
        0,
        "the member and its generation survive"
    );
    assert_eq!(commit_code(Some(cluster.call(second, commit_request(partition, "h", 6)))), 0);
    cluster.restart(first);
    cluster.wait_until("the restarted node has caught up", |cluster| {
        cluster.high_watermark(first, partition) == cluster.high_watermark(second, partition)
    });
    assert_eq!(heartbeat(&mut cluster, first, partition, &member), 16, "NOT_COORDINATOR");
    // Move the coordinator back, this time by a leadership transfer.
    cluster
        .wait_until("the replica is in the ISR", |cluster| cluster.isr(second, partition).contains(&first));
    let to = Some(chronik_wal::types::NodeId(first));
    let transfer_reply = cluster.call(second, Request::TransferLeader { group: partition, to });
    assert!(matches!(transfer_reply, Reply::Transferred(Ok(()))));
    assert_eq!(heartbeat(&mut cluster, first, partition, &member), 0);
    assert_eq!(fetch_committed_offset_from(&mut cluster, first, partition), (0, 6));
    assert_eq!(fetch_committed_offset_from(&mut cluster, second, partition).0, 16);
}

#[test]
fn pending_requests_of_an_isolated_coordinator_get_not_coordinator() {
    let (mut cluster, partition) = cluster_with_offsets_topic();
    let old_coordinator = cluster.wait_for_leader(partition);
    assert_eq!(commit_code(Some(cluster.call(old_coordinator, commit_request(partition, "h", 1)))), 0);
    cluster.isolate(old_coordinator);
    let lost = cluster[old_coordinator].send(commit_request(partition, "h", 2));
    cluster.advance(2_000);
    assert_eq!(commit_code(cluster[old_coordinator].take_reply(lost)), 16);
    let new_coordinator = cluster.wait_for_leader(partition);
    assert_eq!(fetch_committed_offset_from(&mut cluster, new_coordinator, partition), (0, 1));
    assert_eq!(commit_code(Some(cluster.call(new_coordinator, commit_request(partition, "h", 3)))), 0);
    assert_eq!(fetch_committed_offset_from(&mut cluster, old_coordinator, partition).0, 16);
    cluster.heal();
    cluster.wait_until("the old coordinator has caught up", |cluster| {
        cluster.high_watermark(old_coordinator, partition)
            == cluster.high_watermark(new_coordinator, partition)
    });
    assert_eq!(cluster[old_coordinator].shard.coordinators.waiting_count(), 0);
    assert_eq!(fetch_committed_offset_from(&mut cluster, new_coordinator, partition), (0, 3));
}

// --- topic creation and deletion

fn delete(cluster: &mut Cluster, topic: &str) {
    assert_eq!(delete_code(cluster, topic), 0);
}

fn delete_code(cluster: &mut Cluster, topic: &str) -> i16 {
    let state = DeleteTopicState::default().with_name(Some(TopicName(text(topic))));
    let request = DeleteTopicsRequest::default().with_topics(vec![state]).with_timeout_ms(10_000);
    match cluster.admin(ControllerRequest::DeleteTopics(request, 6)) {
        ControllerReply::DeleteTopics(response) => response.responses[0].error_code,
        other => panic!("expected a reply to DeleteTopics, got {other:?}"),
    }
}

/// Transfers a Raft group's leadership to a node.
pub(super) fn move_leader(cluster: &mut Cluster, partition: RaftGroupId, to: i32) {
    let from = cluster.wait_for_leader(partition);
    cluster.wait_until("the replica is in the ISR", |cluster| cluster.isr(from, partition).contains(&to));
    if from != to {
        let to = Some(chronik_wal::types::NodeId(to));
        let transfer_reply = cluster.call(from, Request::TransferLeader { group: partition, to });
        assert!(matches!(transfer_reply, Reply::Transferred(Ok(()))), "{transfer_reply:?}");
    }
}

#[test]
fn consumer_offsets_topic_cannot_be_deleted() {
    let (mut cluster, partition) = cluster_with_offsets_topic();
    let coordinator = cluster.wait_for_leader(partition);
    let member = join_and_sync(&mut cluster, coordinator, partition);
    assert_eq!(delete_code(&mut cluster, CONSUMER_OFFSETS), 44, "POLICY_VIOLATION");
    cluster.advance(100);
    assert_eq!(heartbeat(&mut cluster, coordinator, partition, &member), 0);
    assert_eq!(commit_code(Some(cluster.call(coordinator, commit_request(partition, "h", 5)))), 0);
}

#[test]
fn a_commit_after_the_deletion_does_not_reach_the_next_topic_of_that_name() {
    let (mut cluster, partition) = cluster_with_offsets_topic();
    let coordinator = cluster.wait_for_leader(partition);
    assert_eq!(commit_code(Some(cluster.call(coordinator, commit_request(partition, "h", 5)))), 0);
    delete(&mut cluster, TOPIC);
    cluster.advance(100);
    assert_eq!(commit_code(Some(cluster.call(coordinator, commit_request(partition, "h", 5)))), 3);
    cluster.create_topic(TOPIC, 1, &[]);
    cluster.advance(100);
    assert_eq!(fetch_committed_offset_from(&mut cluster, coordinator, partition), (0, -1));
    assert_eq!(commit_code(Some(cluster.call(coordinator, commit_request(partition, "h", 1)))), 0);
    assert_eq!(fetch_committed_offset_from(&mut cluster, coordinator, partition), (0, 1));
}

#[test]
fn offsets_are_deleted_with_a_topic_deleted_during_coordinator_failover() {
    for recreated in [false, true] {
        let (mut cluster, partition) = cluster_with_offsets_topic();
        let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
        let old_coordinator = controller % 3 + 1;
        move_leader(&mut cluster, partition, old_coordinator);
        assert_eq!(commit_code(Some(cluster.call(old_coordinator, commit_request(partition, "h", 5)))), 0);
        // The old coordinator never sees the deletion, so the next one must handle it.
        cluster.kill(old_coordinator, true);
        delete(&mut cluster, TOPIC);
        if recreated {
            cluster.create_topic(TOPIC, 1, &[]);
        }
        let new_coordinator = cluster.wait_for_leader(partition);
        cluster.advance(1_000);
        assert_eq!(fetch_committed_offset_from(&mut cluster, new_coordinator, partition), (0, -1));
        cluster.restart(old_coordinator);
        if !recreated {
            cluster.create_topic(TOPIC, 1, &[]);
        }
        move_leader(&mut cluster, partition, old_coordinator);
        cluster.advance(1_000);
        assert_eq!(fetch_committed_offset_from(&mut cluster, old_coordinator, partition), (0, -1));
    }
}

/// Blocks metadata replication to one follower, and returns that node.
fn block_metadata_to_follower(cluster: &mut Cluster) -> i32 {
    let lagging_node = cluster.wait_for_leader(RaftGroupId::METADATA) % 3 + 1;
    cluster.drop_filter = Some(Box::new(move |_, to, message| {
        let is_metadata = matches!(message, PeerMessage::Raft { group: RaftGroupId::METADATA, .. });
        is_metadata && to.0 == lagging_node
    }));
    lagging_node
}

#[test]
fn commit_for_a_topic_created_through_another_node_is_accepted() {
    let (mut cluster, partition) = cluster_with_offsets_topic();
    let lagging_node = cluster.wait_for_leader(RaftGroupId::METADATA) % 3 + 1;
    move_leader(&mut cluster, partition, lagging_node);
    assert_eq!(block_metadata_to_follower(&mut cluster), lagging_node);
    delete(&mut cluster, TOPIC);
    cluster.create_topic(TOPIC, 3, &[]);
    // In this node's outdated metadata, the topic has only one partition.
    let Request::Group { partition: _, mut request } = commit_request(partition, "h", 7) else {
        unreachable!()
    };
    let RequestKind::OffsetCommit(body) = &mut request.kind else { unreachable!() };
    body.topics[0].partitions[0].partition_index = 2;
    let call = cluster[lagging_node].send(Request::Group { partition, request });
    cluster.advance(100);
    assert!(cluster[lagging_node].take_reply(call).is_none(), "the commit waits for newer metadata");
    cluster.drop_filter = None;
    let reply = cluster.wait_for_reply(lagging_node, call);
    assert_eq!(commit_code(Some(reply)), 0);
}

#[test]
fn coordinator_with_outdated_metadata_keeps_the_offsets_of_a_new_topic() {
    let (mut cluster, partition) = cluster_with_offsets_topic();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    move_leader(&mut cluster, partition, controller);
    let lagging_node = block_metadata_to_follower(&mut cluster);
    delete(&mut cluster, TOPIC);
    cluster.create_topic(TOPIC, 1, &[]);
    assert_eq!(commit_code(Some(cluster.call(controller, commit_request(partition, "h", 7)))), 0);
    move_leader(&mut cluster, partition, lagging_node);
    cluster.advance(1_000);
    assert_eq!(
        fetch_committed_offset_from(&mut cluster, lagging_node, partition).0,
        14,
        "COORDINATOR_LOAD_IN_PROGRESS"
    );
    cluster.drop_filter = None;
    let knows_new_topic = |cluster: &Cluster| {
        let id = |node: i32| cluster[node].shard.context.snapshot.topic(TOPIC).map(|view| view.id);
        id(lagging_node) == id(controller)
    };
    cluster.wait_until("the lagging node knows the new topic", knows_new_topic);
    cluster.advance(1_000);
    assert_eq!(fetch_committed_offset_from(&mut cluster, lagging_node, partition), (0, 7));
}
