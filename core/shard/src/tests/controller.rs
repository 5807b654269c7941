//! Tests of the controller: metadata images, restarts and producer ids.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use chronik_net_codec::StrBytes;
use chronik_net_codec::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_net_codec::messages::{CreatePartitionsRequest, DeleteTopicsRequest, TopicName};
use chronik_wal::disk::sim::CrashPolicy;
use chronik_wal::shard_wal::perform_write_blocking;
use chronik_wal::types::{NodeId, RaftGroupId, RaftIndex};
use kafka_protocol::ResponseError;

use super::*;
use crate::controller::{ControllerReply, ControllerRequest};
use crate::message::*;
use crate::{Event, ShardLimits};

fn short_metadata_log_setup() -> Setup {
    let limits = ShardLimits { metadata_log_bytes: 4 << 10, ..Setup::default().limits };
    Setup { limits, ..Setup::default() }
}

fn topics(rig: &Rig) -> Vec<(String, RaftGroupId)> {
    let topics = rig.shard.context.snapshot.topics.values();
    let mut found: Vec<_> = topics.map(|topic| (topic.name.to_string(), topic.partitions[0].group)).collect();
    found.sort();
    found
}

fn allocate_producer_id(rig: &mut Rig) -> i64 {
    match rig.call(Request::ProducerId) {
        Reply::ProducerId(Ok(id)) => id,
        other => panic!("expected a producer id, got {other:?}"),
    }
}

#[test]
fn no_producer_id_is_allocated_twice() {
    let mut rig = Rig::new();
    let mut allocated_ids = BTreeSet::new();
    for round in 0..4 {
        for _ in 0..(1 + round * 700) {
            assert!(allocated_ids.insert(allocate_producer_id(&mut rig)));
        }
        rig = if round % 2 == 0 { rig.crash() } else { rig.restart() };
    }
}

/// As in Kafka, a change with a timeout of 0 is answered as timed out, and changes nothing. Any other timeout
/// applies only until the change is started.
#[test]
fn change_with_zero_timeout_times_out_and_is_not_applied() {
    let mut rig = Rig::new();
    rig.create_topic(TOPIC, 1, &[]);
    let name = || TopicName(StrBytes::from_static_str(TOPIC));
    let added_partitions =
        CreatePartitionsTopic::default().with_name(name()).with_count(3).with_assignments(None);
    let Request::Controller { request: creation, .. } = simple_create_topic_request("made") else {
        panic!("expected a controller request")
    };
    let deletion = DeleteTopicsRequest::default().with_topic_names(vec![name()]);
    let changes = [
        *creation,
        ControllerRequest::CreatePartitions(
            CreatePartitionsRequest::default().with_topics(vec![added_partitions]),
        ),
        ControllerRequest::DeleteTopics(deletion, 3),
    ];
    let before = rig.shard.context.snapshot.clone();
    for change in &changes {
        let request = Box::new(change.clone());
        let Reply::Controller(reply) = rig.call(Request::Controller { request, timeout_ms: 0 }) else {
            panic!("expected a controller reply")
        };
        assert!(matches!(*reply, ControllerReply::Refused(ResponseError::RequestTimedOut, _)), "{reply:?}");
        rig.advance(100);
        assert!(rig.shard.context.snapshot.topics.iter().eq(before.topics.iter()), "{change:?}");
    }
    for change in changes {
        rig.hold_wal_writes = true;
        let call = rig.send(Request::Controller { request: Box::new(change), timeout_ms: 1 });
        rig.advance(100);
        rig.hold_wal_writes = false;
        rig.complete_wal_write();
        rig.advance(100);
        let Some(Reply::Controller(reply)) = rig.take_reply(call) else {
            panic!("expected a controller reply")
        };
        let code = match *reply {
            ControllerReply::CreateTopics(response) => response.topics[0].error_code,
            ControllerReply::CreatePartitions(response) => response.results[0].error_code,
            ControllerReply::DeleteTopics(response) => response.responses[0].error_code,
            other => panic!("{other:?}"),
        };
        assert_eq!(code, 0, "a started change does not time out on a slow disk");
    }
    assert_eq!(topics(&rig).into_iter().map(|(name, _)| name).collect::<Vec<_>>(), ["made"]);
}

/// The node receives a block of producer ids through the metadata log, and assigns an id from that block. It
/// then crashes before it has recorded that the block's entry is committed. After the restart, it applies
/// that entry again.
#[test]
fn producer_id_block_is_not_reused_after_a_restart() {
    let mut cluster = Cluster::new();
    let leader = cluster.wait_for_leader(RaftGroupId::METADATA);
    let node = cluster.other_running_nodes(leader)[0];
    cluster.run_until_idle();
    cluster[node].hold_wal_writes = true;
    let call = cluster[node].send(Request::ProducerId);
    let before_restart = loop {
        cluster.step();
        if let Some(reply) = cluster[node].take_reply(call) {
            break reply;
        }
        assert!(
            cluster[node].complete_wal_write() || cluster.step(),
            "the request makes progress until it is answered"
        );
    };
    cluster.kill(node, true);
    cluster.restart(node);
    let after_restart = cluster.call(node, Request::ProducerId);
    match (before_restart, after_restart) {
        (Reply::ProducerId(Ok(before_restart)), Reply::ProducerId(Ok(after_restart))) => {
            assert_ne!(before_restart, after_restart)
        }
        other => panic!("expected two producer ids, got {other:?}"),
    }
}

#[test]
fn metadata_log_is_truncated_and_recovered_from_its_image() {
    let mut rig = Rig::with_setup(short_metadata_log_setup());
    let mut created = Vec::new();
    for number in 0..60 {
        let name = format!("topic-{number:02}");
        let group = rig.create_topic(&name, 1, &[]);
        created.push((name, group));
        if number % 10 == 0 {
            rig.advance(1_000);
        }
    }
    let start = rig.shard.context.driver.log_start(RaftGroupId::METADATA).expect("a log start");
    assert!(start.index > RaftIndex(30), "the log before the image is gone: {start:?}");
    for round in 0..4 {
        rig = if round == 1 { rig.restart() } else { rig.crash() };
        assert_eq!(topics(&rig), created, "round {round}");
        let name = format!("topic-{}", 60 + round);
        let group = rig.create_topic(&name, 1, &[]);
        assert_eq!(rig.produce(group, batch_of_values(&[b"x"], WALL_MS)).base_offset.0, 0);
        created.push((name, group));
        rig.advance(1_000);
    }
}

#[test]
fn metadata_survives_a_power_cut_at_any_step() {
    let mut rig = Rig::with_setup(short_metadata_log_setup());
    let mut created = Vec::new();
    let mut steps: usize = 0;
    for number in 0..24 {
        let name = format!("topic-{number:02}");
        let request = rig.send(simple_create_topic_request(&name));
        while rig.take_reply(request).is_none() {
            rig.step();
            steps += 1;
            assert!(steps < 1_000, "every topic is created within 1,000 steps");
            // Every acknowledged topic survives two consecutive power cuts at this point.
            let crashed_disk = Arc::new(rig.disk.crash(CrashPolicy::SyncedOnly));
            let recovered_rig = Rig::on_disk(crashed_disk, rig.setup.clone(), rig.now).crash();
            let found = topics(&recovered_rig);
            assert_eq!(&found[..created.len()], &created[..], "topic {number}, step {steps}");
            assert!(found.len() <= created.len() + 1);
        }
        created.push((name.clone(), rig.group(&name, 0)));
    }
    let start = rig.shard.context.driver.log_start(RaftGroupId::METADATA).expect("a log start");
    assert!(start.index > RaftIndex(8), "metadata images were written during the test: {start:?}");
}

#[test]
fn recovery_creates_no_image_for_an_entry_older_than_its_state() {
    let mut rig = Rig::new();
    rig.create_topic("before", 1, &[]);
    rig.hold_wal_writes = true;
    let end = rig.shard.context.driver.log_end_offset(RaftGroupId::METADATA).expect("a log");
    rig.shard.context.propose_log_start_without_waiter(RaftGroupId::METADATA, end);
    rig.send(simple_create_topic_request("after"));
    rig.run_until_idle();
    // Both entries reach the disk, but the node crashes before it sees the write complete.
    let wal_write = rig.wal_write.take().expect("a WAL write with both entries");
    perform_write_blocking(&*rig.disk, &wal_write).expect("written");
    let mut rig = rig.crash();
    let start = rig.shard.context.driver.log_start(RaftGroupId::METADATA).expect("a log");
    assert_eq!(start.index, RaftIndex(0), "the image would include later entries too");
    for _ in 0..2 {
        let names: Vec<String> = topics(&rig).into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["after", "before"]);
        rig = rig.crash();
    }
}

/// A node resends a request because it got no response. The controller receives both copies and rejects the
/// first. When the second copy arrives, the metadata has changed so that the request could succeed.
#[test]
fn duplicate_of_a_rejected_request_is_rejected_too() {
    let (mut cluster, group, _) = Cluster::with_topic();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let requester = cluster.other_running_nodes(controller)[0];
    let sent = Rc::new(RefCell::new(Vec::new()));
    let recorded = sent.clone();
    cluster.drop_filter = Some(Box::new(move |from, to, message| {
        let is_between_pair =
            [from, to].contains(&NodeId(requester)) && [from, to].contains(&NodeId(controller));
        if is_between_pair && matches!(message, PeerMessage::Ask { .. } | PeerMessage::Answer { .. }) {
            recorded.borrow_mut().push(message.clone());
        }
        false
    }));
    let code = |reply: Reply| match reply {
        Reply::Controller(reply) => match *reply {
            ControllerReply::CreateTopics(created) => created.topics[0].error_code,
            other => panic!("expected a CreateTopics response, got {other:?}"),
        },
        other => panic!("expected a controller reply, got {other:?}"),
    };
    assert_eq!(
        code(cluster.call(requester, simple_create_topic_request(TOPIC))),
        ResponseError::TopicAlreadyExists.code()
    );
    let exchanged = sent.borrow().clone();
    let [request @ PeerMessage::Ask { .. }, PeerMessage::Answer { body: response, .. }] = &exchanged[..]
    else {
        panic!("expected one request and its response, got {exchanged:?}")
    };
    let name = TopicName(StrBytes::from_static_str(TOPIC));
    let deletion = DeleteTopicsRequest::default().with_topic_names(vec![name]).with_timeout_ms(1_000);
    cluster.admin(ControllerRequest::DeleteTopics(deletion, 3));
    cluster.wait_until("the topic is gone", |cluster| {
        !cluster[controller].shard.context.partitions.contains_key(&group)
    });
    sent.borrow_mut().clear();
    cluster[controller].handle(Event::Peer { from: NodeId(requester), message: request.clone() });
    cluster.advance(1_000);
    assert_eq!(topics(&cluster[controller]), [], "the client already received a rejection");
    let responses = sent.borrow().clone();
    assert!(
        matches!(&responses[..], [PeerMessage::Answer { body, .. }] if body == response),
        "expected the same response again, got {responses:?}"
    );
    // A new request succeeds.
    assert_eq!(code(cluster.call(requester, simple_create_topic_request(TOPIC))), 0);
}

/// DeleteTopics identifies the topic by name. By the time a duplicate arrives, the name belongs to a new
/// topic.
#[test]
fn duplicate_of_a_deletion_leaves_a_recreated_topic_alone() {
    let (mut cluster, ..) = Cluster::with_topic();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let requester = cluster.other_running_nodes(controller)[0];
    let sent = Rc::new(RefCell::new(None));
    let recorded = sent.clone();
    cluster.drop_filter = Some(Box::new(move |from, _, message| {
        if from == NodeId(requester) && matches!(message, PeerMessage::Ask { .. }) {
            recorded.borrow_mut().get_or_insert_with(|| message.clone());
        }
        false
    }));
    let name = TopicName(StrBytes::from_static_str(TOPIC));
    let deletion = DeleteTopicsRequest::default().with_topic_names(vec![name]).with_timeout_ms(5_000);
    let request = Box::new(ControllerRequest::DeleteTopics(deletion, 3));
    cluster.call(requester, Request::Controller { request, timeout_ms: 5_000 });
    assert_eq!(topics(&cluster[controller]), []);
    cluster.create_topic(TOPIC, 1, &[]);

    let message = sent.borrow_mut().take().expect("the request was forwarded");
    cluster[controller].handle(Event::Peer { from: NodeId(requester), message });
    cluster.advance(1_000);
    assert_eq!(topics(&cluster[controller]).len(), 1);
}

/// The registry and the mirrors take a topic that is unknown after a read barrier for one that does not exist.
#[test]
fn a_read_barrier_fails_on_a_node_that_has_yet_to_join() {
    let mut cluster = Cluster::new();
    cluster.create_topic(TOPIC, 1, &[]);
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let node = cluster.other_running_nodes(controller)[0];
    cluster.kill(node, true);
    cluster.drop_filter =
        Some(Box::new(move |_, to, message| to.0 == node && matches!(message, PeerMessage::Raft { .. })));
    cluster.restart_wiped(node);
    let request =
        Request::Controller { request: Box::new(ControllerRequest::READ_BARRIER), timeout_ms: 5_000 };
    let Reply::Controller(reply) = cluster.call(node, request) else { panic!("a controller response") };
    assert!(cluster[node].shard.context.snapshot.topic(TOPIC).is_none());
    assert!(matches!(*reply, ControllerReply::Refused(ResponseError::RequestTimedOut, _)), "{reply:?}");
}

/// A metadata catch-up must succeed only when this node has the metadata, because coordinators then delete
/// the offsets of all topics that are still unknown.
#[test]
fn a_catch_up_fails_while_the_node_lacks_metadata_although_the_controller_has_responded() {
    let mut cluster = Cluster::new();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let lagging_node = cluster.other_running_nodes(controller)[0];
    cluster.drop_filter = Some(Box::new(move |_, to, message| {
        to.0 == lagging_node
            && matches!(message, PeerMessage::Raft { message, .. } if !message.entries.is_empty())
    }));
    cluster.create_topic(TOPIC, 1, &[]);
    let catch_up = |cluster: &mut Cluster| {
        let request =
            Request::Controller { request: Box::new(ControllerRequest::READ_BARRIER), timeout_ms: 1_000 };
        let Reply::Controller(reply) = cluster.call(lagging_node, request) else {
            panic!("a controller response")
        };
        let knows_topic = cluster[lagging_node].shard.context.snapshot.topic(TOPIC).is_some();
        (matches!(*reply, ControllerReply::AutoCreate(_)), knows_topic)
    };
    assert_eq!(catch_up(&mut cluster), (false, false));
    cluster.drop_filter = None;
    assert_eq!(catch_up(&mut cluster), (true, true));
}
