//! Tests the metadata changes that streams groups cause: their internal topics, each of which must be created
//! exactly once, and the feature level that a static member raises.

use std::collections::BTreeMap;

use chronik_net::codec::Uuid;
use chronik_net::codec::modern::{
    InternalTopic, ModernRequest, ModernResponse, StreamsHeartbeat, Subtopology, Topology,
};
use chronik_tests::broker::Broker;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::lock;
use chronik_tests::process::eventually;
use chronik_tests::topics::create_replicated;
use chronik_tests::transactions::find_coordinator;
use chronik_tests::wire::Connection;

const STORES: usize = 8;
const PARTITIONS: usize = 2;

fn join_request(group: &str) -> ModernRequest {
    let store = |number| InternalTopic { name: format!("{group}-{number}").into(), ..Default::default() };
    let changelogs = (0..STORES).map(store).collect();
    let subtopology =
        Subtopology { id: "0".into(), sources: vec!["words".into()], changelogs, ..Default::default() };
    ModernRequest::StreamsGroupHeartbeat(StreamsHeartbeat {
        group_id: group.into(),
        member_id: "one".into(),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active: Some(Vec::new()),
        standby: Some(Vec::new()),
        warmup: Some(Vec::new()),
        process_id: Some("process".into()),
        ..Default::default()
    })
}

/// Returns the partition count of each of the group's topics, by topic id, as `node` reports them.
fn internal_topics(cluster: &Cluster, node: i32, group: &str) -> BTreeMap<Uuid, usize> {
    let all = cluster.connect(node).metadata_all().expect("a response").topics;
    let group_topics =
        all.iter().filter(|topic| topic.name.as_ref().is_some_and(|name| name.starts_with(group)));
    group_topics.map(|topic| (topic.topic_id, topic.partitions.len())).collect()
}

#[test]
fn internal_topics_are_created_once_whenever_the_coordinator_is_killed() {
    let _machine = lock::machine_shared();
    let options = Options::default().with_short_group_intervals().kafka("offsets.topic.num.partitions", "1");
    let mut cluster = Cluster::start_with("streams-topics", options.without_leader_rebalance());
    create_replicated(&mut cluster.connect(1), "words", PARTITIONS as i32, &[]);
    find_coordinator(&mut cluster.connect(1), 0, "any");
    // Kill the coordinator after `delay_ms`. If `delay_ms` is `None`, kill it as soon as another node knows
    // one of the topics.
    for (group, delay_ms) in [("late", None), ("early", Some(3)), ("midway", Some(15))] {
        cluster.wait_healthy(FORMATION_TIMEOUT);
        let (victim, request) = (cluster.leader("__consumer_offsets", 0), join_request(group));
        let (other, mut member) = (victim % 3 + 1, cluster.connect(victim));
        eventually("topics are being created", FORMATION_TIMEOUT, || {
            member.send_group_request(&request);
            std::thread::sleep(std::time::Duration::from_millis(delay_ms.unwrap_or(0)));
            delay_ms.is_some() || !internal_topics(&cluster, other, group).is_empty()
        });
        cluster.kill(victim);
        let before = internal_topics(&cluster, other, group);
        cluster.restart(victim);
        let assigns_tasks = |node| match cluster.connect(node).call_group_api(&request) {
            ModernResponse::StreamsGroupHeartbeat(response) => {
                response.active.iter().flatten().any(|tasks| tasks.partitions.len() == PARTITIONS)
            }
            _ => false,
        };
        eventually("the member gets its tasks", FORMATION_TIMEOUT, || (1..=3).any(assigns_tasks));
        eventually("all nodes know the same topics", FORMATION_TIMEOUT, || {
            (2..=3).all(|node| internal_topics(&cluster, node, group) == internal_topics(&cluster, 1, group))
        });
        let after = internal_topics(&cluster, 1, group);
        assert!(after.values().eq(&[PARTITIONS; STORES]), "{group}: {after:?}");
        assert!(before.keys().all(|id| after.contains_key(id)), "{group}: {before:?} became {after:?}");
    }
}

#[test]
fn static_member_raises_the_feature_level() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("streams-static");
    let mut connection = Connection::open(&broker.address());
    find_coordinator(&mut connection, 0, "any");
    for (group, instance_id) in [("dynamic", None), ("static", Some("host".into()))] {
        let ModernRequest::StreamsGroupHeartbeat(heartbeat) = join_request(group) else { unreachable!() };
        let is_static = instance_id.is_some();
        let request = ModernRequest::StreamsGroupHeartbeat(StreamsHeartbeat { instance_id, ..heartbeat });
        eventually(
            "the member joins",
            FORMATION_TIMEOUT,
            || matches!(connection.call_group_api(&request), ModernResponse::StreamsGroupHeartbeat(response) if response.fault.is_none()),
        );
        let mut grep = std::process::Command::new("grep");
        grep.args(["-rqF", r#""name":"kafka.4.4","level":2"#]).arg(broker.data_dir());
        assert_eq!(
            grep.status().expect("grep starts").success(),
            is_static,
            "the metadata log after {group}"
        );
    }
}
