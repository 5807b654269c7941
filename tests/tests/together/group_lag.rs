//! Checks the lag of each group type in `/metrics` and `/v1/groups`, when the coordinator's node hosts only a
//! few of the partitions that the group reads.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_net::codec::ApiKey;
use chronik_net::codec::modern::{AlterShareOffsets, ModernRequest, ModernResponse, NewStart, NewStarts};
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::groups::describe_request;
use chronik_tests::process::{eventually, poll_until};
use chronik_tests::topics::{create, str_bytes};
use chronik_tests::transactions::find_coordinator;
use chronik_tests::{http, lock};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};
use serde_json::Value;

use crate::group_records::{CONFIGS, create_groups};

const OFFSETS: &str = "__consumer_offsets";
const PARTITIONS: i32 = 4;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Each group's name, its type, and its offset in every partition.
const GROUPS: [(&str, &str, i64); 4] = [
    ("late-classic", "classic", 1),
    ("late-consumer", "consumer", 2),
    ("late-queue", "share", 3),
    ("late-streams", "streams", 4),
];

/// Returns the expected lag at `offset`. Partition n has 10 + n records.
fn lag(partition: i32, offset: i64) -> i64 {
    10 + i64::from(partition) - offset
}

fn send_to_coordinator(cluster: &mut Cluster, request: &ModernRequest) -> ModernResponse {
    let coordinator = cluster.leader(OFFSETS, 0);
    cluster.connect(coordinator).call_group_api(request)
}

/// Sets a group's offsets, acting as member `a` if the group has members. Returns whether the request
/// succeeded.
fn set_offsets(cluster: &mut Cluster, (group, kind, offset): (&str, &str, i64)) -> bool {
    let start = |partition| NewStart { partition, start_offset: offset };
    let topics = vec![NewStarts { topic_name: "t".into(), partitions: (0..PARTITIONS).map(start).collect() }];
    let request = match kind {
        "share" => {
            ModernRequest::AlterShareGroupOffsets(AlterShareOffsets { group_id: group.into(), topics })
        }
        "streams" => ModernRequest::StreamsGroupDescribe(describe_request(group)),
        _ => ModernRequest::ConsumerGroupDescribe(describe_request(group)),
    };
    let epoch = match send_to_coordinator(cluster, &request) {
        ModernResponse::AlterShareGroupOffsets(response) => return response.fault.is_none(),
        ModernResponse::StreamsGroupDescribe(all) => all.groups[0].members.first().map(|a| a.member_epoch),
        ModernResponse::ConsumerGroupDescribe(all) => all.groups[0].members.first().map(|a| a.member_epoch),
        other => panic!("{other:?}"),
    };
    let partition_entry = |partition| {
        OffsetCommitRequestPartition::default().with_partition_index(partition).with_committed_offset(offset)
    };
    let topic = OffsetCommitRequestTopic::default()
        .with_name(str_bytes("t").into())
        .with_partitions((0..PARTITIONS).map(partition_entry).collect());
    let request = OffsetCommitRequest::default()
        .with_group_id(str_bytes(group).into())
        .with_member_id(str_bytes(epoch.map_or("", |_| "a")))
        .with_generation_id_or_member_epoch(epoch.unwrap_or(-1))
        .with_topics(vec![topic]);
    let coordinator = cluster.leader(OFFSETS, 0);
    let response: OffsetCommitResponse =
        cluster.connect(coordinator).request(ApiKey::OffsetCommit, 9, &request).expect("a response");
    response.topics[0].partitions.iter().all(|partition_entry| partition_entry.error_code == 0)
}

/// Queries the coordinator's node. Returns the lag series from `/metrics`, and the type and total lag of each
/// group in `/v1/groups` that has offsets.
fn reported_lag(cluster: &mut Cluster) -> (Vec<String>, Vec<(Value, Value)>) {
    let coordinator = cluster.leader(OFFSETS, 0);
    let get = |path| http::get(&cluster.admin_address(coordinator), path).expect("a response").1;
    let mut series: Vec<String> = get("/metrics")
        .lines()
        .filter(|line| line.starts_with("chronik_group_lag{"))
        .map(Into::into)
        .collect();
    series.sort();
    let page: Value = serde_json::from_str(&get("/v1/groups")).expect("JSON");
    let groups =
        page["groups"].as_array().expect("a list").iter().filter(|row| row["committed_partitions"] != 0);
    (series, groups.map(|row| (row["type"].clone(), row["lag"].clone())).collect())
}

/// Waits until lag is reported for exactly the partitions in `known_partitions`. A group's total lag must be reported
/// only if `known_partitions` has all the partitions.
fn wait_for_lag(cluster: &mut Cluster, known_partitions: &[i32]) {
    let line = |(group, _, offset): (&str, &str, i64), partition: i32| {
        let labels = format!("group=\"{group}\",topic=\"t\",partition=\"{partition}\"");
        format!("chronik_group_lag{{{labels}}} {}", lag(partition, offset))
    };
    let series =
        GROUPS.iter().flat_map(|group| known_partitions.iter().map(|partition| line(*group, *partition)));
    let sum = |offset| known_partitions.iter().map(|partition| lag(*partition, offset)).sum::<i64>();
    let sums = GROUPS.map(|(_, kind, offset)| {
        (kind.into(), (known_partitions.len() == PARTITIONS as usize).then(|| sum(offset)).into())
    });
    let expected = (series.collect(), sums.to_vec());
    assert!(
        poll_until(TIMEOUT, || reported_lag(cluster) == expected),
        "found {:#?}\nexpected {expected:#?}",
        reported_lag(cluster)
    );
}

#[test]
fn lag_includes_remote_partitions_and_is_unknown_while_one_is_down() {
    let _machine = lock::machine_shared();
    let options =
        CONFIGS.iter().fold(Options::default(), |options, (name, value)| options.kafka(name, value));
    let mut cluster = Cluster::start_with("group-lag", options.shards(&[2, 2, 2]).without_leader_rebalance());
    ["t", "changes"].into_iter().for_each(|topic| create(&mut cluster.connect(1), topic, PARTITIONS, &[]));
    find_coordinator(&mut cluster.connect(1), 0, "any");
    let leaders: BTreeMap<i32, i32> = cluster.wait_leaders("t", FORMATION_TIMEOUT);
    for partition in 0..PARTITIONS {
        cluster.produce("t", partition, &vec!["job"; lag(partition, 0) as usize]);
    }
    create_groups("late", |request| send_to_coordinator(&mut cluster, request));
    for group in GROUPS {
        eventually(group.0, TIMEOUT, || set_offsets(&mut cluster, group));
    }
    wait_for_lag(&mut cluster, &Vec::from_iter(0..PARTITIONS));

    let victim = cluster.leader(OFFSETS, 0) % 3 + 1;
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.kill(victim);
    wait_for_lag(
        &mut cluster,
        &Vec::from_iter((0..PARTITIONS).filter(|partition| leaders[partition] != victim)),
    );
    cluster.restart(victim);
    wait_for_lag(&mut cluster, &Vec::from_iter(0..PARTITIONS));
}
