//! Tests that the coordinator records of consumer, share and streams groups use Kafka's format. chronik and
//! Kafka must load the same group state from each other's records, and Kafka's tools must be able to print
//! chronik's records.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use chronik_core::coordinator::modern::Settings;
use chronik_core::coordinator::{
    Action, CallId, GroupConfig, GroupCoordinator, GroupRequest, GroupResponse, KnownTopic, RequestKind,
    Topics,
};
use chronik_net::codec::Uuid;
use chronik_net::codec::modern::{
    ConsumerHeartbeat, InternalTopic, ModernRequest, ModernResponse, Name, ShareHeartbeat, StreamsHeartbeat,
    Subtopology, Topology, UserEndpoint,
};
use chronik_tests::broker::{Broker, Options, server_binary};
use chronik_tests::groups::{
    ACCEPT, SHARE_RESET_EARLIEST, ShareTestMember, describe_request, init_share_group, join_heartbeat,
    topic_id,
};
use chronik_tests::process::{eventually, poll_until};
use chronik_tests::program::run;
use chronik_tests::reference::ReferenceKafka;
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{alter_group, create, str_bytes};
use chronik_tests::transactions::find_coordinator;
use chronik_tests::wire::{Connection, newest_version};
use chronik_tests::{lock, records};
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::{BatchBuilder, Records};

const OFFSETS: &str = "__consumer_offsets";
const TIMEOUT: Duration = Duration::from_secs(30);
/// Broker configs that give the internal topics one partition each, and that make the coordinator compute a
/// new target assignment immediately after every change.
pub(crate) const CONFIGS: [(&str, &str); 6] = [
    ("offsets.topic.num.partitions", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("group.consumer.assignment.interval.ms", "0"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.streams.assignment.interval.ms", "0"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
];

/// Creates one group of each type that reads the topic `t`. In each group, a third member has joined and
/// left, and the second member is waiting for partitions that the first still owns.
pub(crate) fn create_groups(prefix: &str, mut send: impl FnMut(&ModernRequest) -> ModernResponse) {
    for (member, member_epoch) in [("a", 0), ("a", 0), ("a", 0), ("c", 0), ("c", -1), ("b", 0)] {
        let (name, member_name) = (|kind| Name::from(format!("{prefix}-{kind}")), Some(Name::from(member)));
        let topic_regex = (member == "b").then(|| "t+".into());
        let consumer = ConsumerHeartbeat {
            member_epoch,
            instance_id: member_name.clone().filter(|_| member != "a"),
            rack_id: member_name.clone(),
            topic_regex,
            ..join_heartbeat(&name("consumer"), member, "t")
        };
        let share = ShareHeartbeat {
            group_id: name("share"),
            member_id: member.into(),
            member_epoch,
            rack_id: member_name.clone(),
            topic_names: Some(vec!["t".into()]),
        };
        let changelogs = vec![InternalTopic { name: "changes".into(), ..Default::default() }];
        let subtopologies =
            vec![Subtopology { id: "0".into(), sources: vec!["t".into()], changelogs, ..Default::default() }];
        let streams = StreamsHeartbeat {
            group_id: name("streams"),
            member_id: member.into(),
            member_epoch,
            rebalance_timeout_ms: 60_000,
            topology: (member_epoch == 0).then_some(Topology { epoch: 0, subtopologies }),
            active: Some(Vec::new()),
            standby: Some(Vec::new()),
            warmup: Some(Vec::new()),
            process_id: member_name,
            client_tags: Some(Vec::new()),
            endpoint: Some(UserEndpoint { host: member.into(), port: -2 }),
            ..Default::default()
        };
        for request in [
            ModernRequest::ConsumerGroupHeartbeat(consumer),
            ModernRequest::ShareGroupHeartbeat(share),
            ModernRequest::StreamsGroupHeartbeat(streams),
        ] {
            let mut response = || format!("{:?}", send(&request));
            assert!(
                poll_until(TIMEOUT, || response().contains("ApiError { code: 0")),
                "{request:?}: {}",
                response()
            );
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}

/// Returns the Describe responses for the three groups, without the details that the coordinator records do
/// not determine.
fn describe_groups(
    prefix: &str,
    mut send: impl FnMut(&ModernRequest) -> ModernResponse,
) -> [ModernResponse; 3] {
    let request_for = |kind| describe_request(&format!("{prefix}-{kind}"));
    let requests = [
        ModernRequest::ConsumerGroupDescribe(request_for("consumer")),
        ModernRequest::ShareGroupDescribe(request_for("share")),
        ModernRequest::StreamsGroupDescribe(request_for("streams")),
    ];
    requests.map(|request| {
        let mut response = send(&request);
        match &mut response {
            ModernResponse::ConsumerGroupDescribe(all) => all.groups[0].members.sort(),
            ModernResponse::ShareGroupDescribe(all) => all.groups[0].members.sort(),
            ModernResponse::StreamsGroupDescribe(all) => {
                all.groups[0].members.sort();
                let parts = all.groups[0]
                    .topology
                    .iter_mut()
                    .flat_map(|topology| &mut topology.subtopologies)
                    .flatten();
                parts.for_each(|subtopology| subtopology.changelogs[0].partitions = 0);
            }
            _ => {}
        }
        response
    })
}

/// Creates the topics that the test groups use.
pub(crate) fn create_topics(connection: &mut Connection) -> TopicTable {
    find_coordinator(connection, 0, "any");
    TopicTable(["t", "changes"].map(|name| {
        create(connection, name, 4, &[]);
        KnownTopic { name: name.into(), id: topic_id(connection, name), partition_count: 4 }
    }))
}

pub(crate) struct TopicTable([KnownTopic; 2]);

impl Topics for TopicTable {
    fn topic(&self, name: &str) -> Option<KnownTopic> {
        self.0.iter().find(|topic| *topic.name == *name).cloned()
    }

    fn topic_by_id(&self, id: &Uuid) -> Option<KnownTopic> {
        self.0.iter().find(|topic| topic.id == *id).cloned()
    }

    fn names(&self) -> Vec<&Name> {
        self.0.iter().map(|topic| &topic.name).collect()
    }

    fn settings(&self, _: &str) -> Arc<Settings> {
        let mut settings = Settings { initial_delay_ms: 0, ..Settings::default() };
        settings.limits.iter_mut().for_each(|limits| limits.assignment_interval_ms = 0);
        Arc::new(settings)
    }
}

/// Handles a request in our coordinator, and appends the resulting records to Kafka's offsets partition.
fn serve(
    coordinator: &mut GroupCoordinator,
    kafka_connection: &mut Connection,
    request: &ModernRequest,
) -> ModernResponse {
    let (kind, wall_ms) = (RequestKind::Modern(Arc::new(request.clone()), None), records::now_ms());
    coordinator.tick(0, wall_ms);
    let request = GroupRequest {
        version: newest_version(request.api()),
        client_id: str_bytes("client"),
        client_host: str_bytes("/host"),
        kind,
    };
    coordinator.handle(CallId(0), request, 0, wall_ms);
    let mut reply = None;
    while let Some(actions) = Some(coordinator.take_actions()).filter(|actions| !actions.is_empty()) {
        for action in actions {
            match action {
                Action::Reply { response: GroupResponse::Modern(response), .. } => reply = Some(response),
                Action::Share(request) => coordinator.on_share_reply(&request, 0, wall_ms),
                Action::Append { token, records, .. } => {
                    let mut batch = BatchBuilder::new();
                    for record in records {
                        batch.push(wall_ms, Some(&record.key), record.value.as_deref());
                    }
                    assert_eq!(
                        kafka_connection
                            .produce(OFFSETS, 0, batch.build().expect("a batch"))
                            .expect("a response")
                            .error
                            .code(),
                        0
                    );
                    coordinator.appended(token, Ok(()), 0, wall_ms);
                }
                other => panic!("{other:?}"),
            }
        }
    }
    reply.expect("the coordinator responds")
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn kafka_and_chronik_load_each_others_group_records() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let mut kafka = ReferenceKafka::start(&CONFIGS);
    // This is the only client id that Kafka allows to write to its internal topics.
    let mut connection = Connection::open(&kafka.address()).with_client_id("__admin_client");
    let mut coordinator = GroupCoordinator::new(
        GroupConfig::default(),
        0,
        Box::new(|| 1),
        Arc::new(create_topics(&mut connection)),
    );
    create_groups("kafkas", |request| connection.call_group_api(request));
    let kafka_descriptions = describe_groups("kafkas", |request| connection.call_group_api(request));
    let log = connection.fetch(OFFSETS, 0, 0, 0).expect("a response").records.concat();
    for (_, batch) in chronik_wal::batch::batches(&log).flatten() {
        for record in Records::open(batch, &DecompressCaps::default()).expect("a batch").iter().flatten() {
            coordinator
                .load(None, record.key.expect("a key"), record.value)
                .expect("a record written by Kafka can be loaded");
        }
    }
    coordinator.activate(0, records::now_ms());
    assert_eq!(
        describe_groups("kafkas", |request| serve(&mut coordinator, &mut connection, request)),
        kafka_descriptions
    );

    create_groups("ours", |request| serve(&mut coordinator, &mut connection, request));
    let expected = describe_groups("ours", |request| serve(&mut coordinator, &mut connection, request));
    kafka.stop(1);
    kafka.spawn(1);
    kafka.wait_until_ready(1);
    let mut connection = Connection::open(&kafka.address());
    let mut loaded = || describe_groups("ours", |request| connection.call_group_api(request));
    assert!(
        poll_until(TIMEOUT, || loaded() == expected),
        "Kafka loaded\n{:?}\nexpected\n{expected:?}",
        loaded()
    );
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn kafka_dump_log_prints_every_record() {
    use crate::client_java::{all_files, dump};
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let broker = Broker::start("group-records");
    let mut connection = broker.connect();
    create_topics(&mut connection);
    create_groups("dumped", |request| connection.call_group_api(request));
    connection.produce("t", 0, records::batch(&["job"; 10])).expect("a response");
    alter_group(&mut connection, "t", &[SHARE_RESET_EARLIEST]);
    init_share_group(&[broker.address()], "t", "t", 4);
    let mut member = ShareTestMember::new(&broker.address(), "t", "one");
    assert_eq!(
        (member.fetch_until_acquired(8), member.acknowledge(&[(0, 1, ACCEPT), (3, 5, ACCEPT)])),
        (vec![(0, 7, 1)], 0)
    );
    // Records reach the partition files some time after the WAL, and a stop does not wait for that.
    let files = |topic| all_files(&broker.data_dir().join("data"), topic, ".log");
    let is_on_disk = |topic: &'static str| {
        let count = broker.connect().metadata(topic, false).expect("a response").topics[0].partitions.len();
        (0..count as i32).all(|partition| {
            let end = broker.connect().fetch(topic, partition, 0, 0).expect("a response").high_watermark;
            let bytes = std::fs::read(broker.first_segment(topic, partition)).unwrap_or_default();
            chronik_wal::batch::batches(&bytes).flatten().last().map_or(0, |(info, _)| info.next_offset().0)
                == end
        })
    };
    eventually("the partition files contain all records", Duration::from_secs(60), || {
        [OFFSETS, "__share_group_state"].into_iter().all(is_on_disk)
    });
    let printed = |topic, decoder| dump(&files(topic), &[decoder]);
    let (groups, states) = (
        printed(OFFSETS, "--offsets-decoder"),
        printed("__share_group_state", "--share-group-state-decoder"),
    );
    for record_type in (3..=23).filter(|number| ![4, 9, 18].contains(number)) {
        assert!(groups.contains(&format!("{{\"type\":\"{record_type}\"")), "type {record_type} in\n{groups}");
    }
    for part in [
        r#""groupId":"dumped-share""#,
        r#""startOffset":-1"#,
        r#""startOffset":2"#,
        r#"{"firstOffset":3,"lastOffset":5,"deliveryState":2,"deliveryCount":1}"#,
    ] {
        assert!(states.contains(part), "{part} in\n{states}");
    }
    assert!(!(groups + &states).contains("skipping"));
}

#[test]
fn streams_application_without_create_permission_gets_an_error_status() {
    let _machine = lock::machine_shared();
    let options = Options::default()
        .kafka("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
    let broker = Broker::start_with("group-rights", options.kafka("allow.everyone.if.no.acl.found", "true"));
    let mut connection = broker.connect();
    find_coordinator(&mut connection, 0, "any");
    create(&mut connection, "t", 4, &[]);
    for resource in ["--topic=changes", "--cluster"] {
        let acl_arguments = [
            "acl",
            "add",
            "--allow-principal",
            "User:*",
            "--operation",
            "Describe",
            resource,
            "--bootstrap",
            &broker.address(),
        ];
        run("acl add", Command::new(server_binary()).args(acl_arguments));
    }
    let mut last = String::new();
    create_groups("denied", |request| {
        let response = connection.call_group_api(request);
        last = format!("{response:?}");
        response
    });
    assert!(last.contains("code: 3, detail: \"Unauthorized to CREATE on topics changes"), "{last}");
    assert_eq!(topic_id(&mut connection, "changes"), Uuid::nil());
}
