//! Dead-letter topics of share groups on three nodes with several shards: their creation, a kill, records from
//! the files, and a topic that does not allow it.

use std::time::Duration;

use chronik_net::codec::messages::IncrementalAlterConfigsResponse;
use chronik_net::codec::{ApiKey, ErrorCode};
use chronik_tests::broker::{self, Broker};
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::groups::{
    ACCEPT, REJECT, SHARE_RESET_EARLIEST, SHORT_GROUP_INTERVALS, ShareTestMember, init_share_group,
};
use chronik_tests::process::eventually;
use chronik_tests::records::{batch, read_all};
use chronik_tests::topics::{alter, alter_group, alter_request, create, create_replicated, delete};
use chronik_tests::{http, lock, paths, stored};

const TIMEOUT: Duration = Duration::from_secs(60);
const CONFIGS: [(&str, &str); 3] = [
    SHARE_RESET_EARLIEST,
    ("errors.deadletterqueue.topic.name", "dlq.jobs"),
    ("errors.deadletterqueue.copy.record.enable", "true"),
];

#[test]
fn rejected_records_reach_a_new_topic_although_their_leader_is_killed() {
    let _machine = lock::machine_shared();
    let options =
        SHORT_GROUP_INTERVALS.iter().fold(Options::default(), |all, (name, value)| all.kafka(name, value));
    let options = options.kafka("offsets.topic.num.partitions", "1");
    let mut cluster = Cluster::start_with(
        "dead-letters",
        options.kafka("errors.deadletterqueue.auto.create.topics.enable", "true"),
    );
    create_replicated(&mut cluster.connect(1), "jobs", 1, &[]);
    alter_group(&mut cluster.connect(1), "jobs", &CONFIGS);
    let addresses: Vec<String> = cluster.ids().into_iter().map(|id| cluster.address(id)).collect();
    init_share_group(&addresses, "jobs", "jobs", 1);
    let (leader, values) = (cluster.leader("jobs", 0), ["a", "b", "c", "d", "e", "f"]);
    assert_eq!(cluster.connect(leader).produce("jobs", 0, batch(&values)).unwrap().error, ErrorCode::None);
    let mut member = ShareTestMember::new(&cluster.address(leader), "jobs", "one");
    assert_eq!(member.fetch_until_acquired(6), [(0, 5, 1)]);
    assert_eq!(member.acknowledge(&[(0, 0, ACCEPT), (1, 2, REJECT), (3, 3, ACCEPT), (4, 4, REJECT)]), 0);

    cluster.kill(leader);
    cluster.restart(leader);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    let leader = cluster.leader("jobs", 0);
    assert_eq!(
        ShareTestMember::new(&cluster.address(leader), "jobs", "other").fetch_until_acquired(6),
        [(5, 5, 2)]
    );
    eventually("the topic is created", TIMEOUT, || cluster.run_command("topic list").contains("dlq.jobs"));
    eventually("the rejected records are in the dead-letter topic", TIMEOUT, || {
        let leader = cluster.leader("dlq.jobs", 0);
        let found = read_all(&mut cluster.connect(leader), "dlq.jobs", 0).unwrap_or_default();
        let values = found.iter().map(|record| &record.value[..]);
        values.collect::<std::collections::BTreeSet<_>>().into_iter().eq([b"b", b"c", b"e"])
    });
}

#[test]
fn a_topic_that_does_not_allow_dead_letters_gets_none_and_the_loss_is_reported() {
    let _machine = lock::machine_shared();
    let mut node =
        Broker::start_with("no-dead-letters", broker::Options::default().with_short_group_intervals());
    let connection = &mut node.connect();
    ["jobs", "dlq.jobs"].into_iter().for_each(|topic| create(connection, topic, 1, &[]));
    alter_group(connection, "jobs", &CONFIGS);
    init_share_group(&[node.address()], "jobs", "jobs", 1);
    assert_eq!(connection.produce("jobs", 0, batch(&["a", "b"])).unwrap().error, ErrorCode::None);
    let reject = |node: &Broker, offset, counter: &str| {
        let mut member = ShareTestMember::new(&node.address(), "jobs", "one");
        assert_eq!(member.fetch_until_acquired(2)[0].0, offset);
        assert_eq!(member.acknowledge(&[(offset, offset, REJECT)]), 0);
        eventually(counter, TIMEOUT, || http::metric(&node.admin_address(), counter) == 1.0);
    };
    reject(&node, 0, "chronik_share_dead_letters_dropped_total");
    assert!(node.log().contains("set errors.deadletterqueue.group.enable=true on the topic dlq.jobs"));

    alter(connection, "dlq.jobs", &[("errors.deadletterqueue.group.enable", "true")]);
    node.wait_for_file("jobs", 0, b"b");
    node.stop_cleanly();
    node.restart();
    reject(&node, 1, "chronik_share_dead_letters_total");
    let found = read_all(&mut node.connect(), "dlq.jobs", 0).unwrap();
    assert!(found.iter().map(|record| &record.value[..]).eq([b"b"]), "{found:?}");
}

/// The commit that introduced metadata record 7 and metadata image 8.
const FIXTURE_COMMIT: &str = "8fa7d10";

/// Stores a rejected record that waits for a dead-letter topic, which cannot be created because of its name.
#[test]
#[ignore = "writes a fixture: run it by name"]
fn on_demand_dead_letters_are_stored_as_a_fixture() {
    let node = Broker::start_with(
        "fixture",
        stored::options().with_short_group_intervals().kafka("offsets.topic.num.partitions", "1"),
    );
    let (connection, address) = (&mut node.connect(), node.address());
    ["jobs", "dlq_jobs"]
        .into_iter()
        .for_each(|topic| create(connection, topic, 1, &[("retention.ms", "-1")]));
    let enable_auto_create =
        alter_request(4, "", &[("errors.deadletterqueue.auto.create.topics.enable", "true")]);
    let _: IncrementalAlterConfigsResponse =
        connection.request(ApiKey::IncrementalAlterConfigs, 1, &enable_auto_create).unwrap();
    alter_group(connection, "jobs", &CONFIGS);
    init_share_group(std::slice::from_ref(&address), "jobs", "jobs", 1);
    assert_eq!(connection.produce("jobs", 0, batch(&["a", "b"])).unwrap().error, ErrorCode::None);
    let mut member = ShareTestMember::new(&address, "jobs", "one");
    assert_eq!((member.fetch_until_acquired(2), member.acknowledge(&[(0, 0, REJECT)])), (vec![(0, 1, 1)], 0));
    eventually("the node warns", TIMEOUT, || node.log().contains("waiting for the dead-letter topic"));
    stored::save_fixture(FIXTURE_COMMIT, node);
}

#[test]
fn stored_dead_letters_open_intact() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("stored-dead-letters");
    let node = stored::start_broker(FIXTURE_COMMIT, directory.path());
    assert_eq!(ShareTestMember::new(&node.address(), "jobs", "other").fetch_until_acquired(2), [(1, 1, 2)]);
    delete(&mut node.connect(), "dlq_jobs");
    eventually("the rejected record reaches the dead-letter topic", TIMEOUT, || {
        http::metric(&node.admin_address(), "chronik_share_dead_letters_total") == 1.0
    });
    assert_eq!(read_all(&mut node.connect(), "dlq.jobs", 0).unwrap()[0].value, b"a");
}
