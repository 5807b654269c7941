//! Upgrades a cluster from an older version to this one under load, one node at a time, with one node
//! rolled back along the way.
//!
//! `CHRONIK_TEST_OLDER` is the path of an older server binary: 1a1d0114 for the tests with five nodes, and a commit that
//! has no `write.caching` for the other.
//! Commits before 04d62b0 also lack the consumer group protocol. With such a binary, that protocol must stay
//! unavailable until the last node is upgraded.

use std::path::PathBuf;

use chronik_net::codec::modern::{ModernRequest, ModernResponse};
use chronik_tests::broker::server_binary;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::groups::{SHARE_RESET_EARLIEST, ShareTestMember, init_share_group, join_heartbeat};
use chronik_tests::process::eventually;
use chronik_tests::store::{TIERED_TOPIC_CONFIGS, list_offset};
use chronik_tests::topics::{
    alter_group, create_replicated, delete_records, try_alter, try_create_replicated,
};
use chronik_tests::workload::{self, Load};
use chronik_tests::{lock, report};

const UNSUPPORTED_VERSION: i16 = 35;
const INVALID_CONFIG: i16 = 40;
const CACHING: [(&str, &str); 1] = [("write.caching", "true")];
const CONSUMER_GROUP_HEARTBEAT: i16 = 68;

fn supports_consumer_protocol(cluster: &Cluster) -> bool {
    let mut connection = cluster.connect(1);
    // In an ApiVersions version 0 response, 10 bytes of header are followed by 6 bytes per API, starting with
    // its key.
    connection.send_frame(&[0, 18, 0, 0, 0, 0, 0, 9, 0xff, 0xff]).expect("a frame can be sent");
    let response = connection.receive().expect("ApiVersions has a response");
    response[10..].chunks(6).any(|api| api[..2] == CONSUMER_GROUP_HEARTBEAT.to_be_bytes())
}

fn join_error(cluster: &Cluster, node: i32) -> i16 {
    let request = ModernRequest::ConsumerGroupHeartbeat(join_heartbeat("modern", "one", "load"));
    match cluster.connect(node).call_group_api(&request) {
        ModernResponse::ConsumerGroupHeartbeat(response) => response.fault.code,
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "needs the server of an older commit"]
fn on_demand_upgrade_loses_nothing_and_new_features_wait_for_the_last_node() {
    let _machine = lock::machine_shared();
    let older = PathBuf::from(std::env::var_os("CHRONIK_TEST_OLDER").expect("CHRONIK_TEST_OLDER is set"));
    let newer = server_binary();
    let mut cluster = Cluster::prepare(
        "rolling-upgrade",
        Options::default().kafka("log.retention.check.interval.ms", "500"),
    );
    let store =
        format!("[store]\nurl = {:?}\nupload_interval_ms = 300\n", cluster.directory().join("bucket"));
    (1..=3).for_each(|node| cluster.spawn_with_binary(node, &older));
    cluster.wait_formed(FORMATION_TIMEOUT);
    let lacks_consumer_protocol = !supports_consumer_protocol(&cluster);
    create_replicated(&mut cluster.connect(1), "load", 3, &[]);
    let load = Load::start(&workload::Options::standard(&cluster.bootstrap(), "load", 3));
    load.wait_group_stable(FORMATION_TIMEOUT);
    // The third step restarts the only node that still runs the older version, so that an upgraded node
    // becomes the active controller.
    let steps = [(1, &newer), (2, &newer), (3, &older), (2, &older), (2, &newer), (3, &newer)];
    for (step, (node, version)) in steps.into_iter().enumerate() {
        if step > 0 {
            assert_eq!(
                join_error(&cluster, 1) == UNSUPPORTED_VERSION,
                lacks_consumer_protocol,
                "step {step}"
            );
            let caching_error = try_create_replicated(&mut cluster.connect(1), "cached", 1, -1, &CACHING);
            assert_eq!(caching_error, INVALID_CONFIG, "step {step}");
            let tiering_error =
                try_create_replicated(&mut cluster.connect(1), "tiered", 1, -1, &TIERED_TOPIC_CONFIGS);
            assert_eq!(tiering_error, INVALID_CONFIG, "step {step}");
        }
        cluster.stop(node);
        if (node, version) == (2, &older) {
            // A rollback begins with one start without the store, which lowers the data directory's level.
            cluster.set_extra_config(node, "");
            cluster.restart(node);
            cluster.stop(node);
        }
        cluster.set_extra_config(node, if *version == newer { &store } else { "" });
        cluster.spawn_with_binary(node, version);
        cluster.wait_healthy(FORMATION_TIMEOUT);
        for via_node in 1..=3 {
            create_replicated(&mut cluster.connect(via_node), &format!("step-{step}-{via_node}"), 1, &[]);
        }
        load.wait_progress("after a step", 300, FORMATION_TIMEOUT);
    }
    eventually("a consumer joins", FORMATION_TIMEOUT, || (1..=3).any(|node| join_error(&cluster, node) == 0));
    eventually("write caching can be set", FORMATION_TIMEOUT, || {
        try_create_replicated(&mut cluster.connect(1), "cached", 1, -1, &CACHING) == 0
    });
    let addresses = [1, 2, 3].map(|node| cluster.address(node));
    alter_group(&mut cluster.connect(1), "load", &[SHARE_RESET_EARLIEST]);
    init_share_group(&addresses, "load", "load", 3);
    let leader = cluster.leader("load", 0);
    assert_eq!(
        ShareTestMember::new(&cluster.address(leader), "load", "one").fetch_until_acquired(5),
        [(0, 4, 1)]
    );
    eventually("tiered storage can be enabled", FORMATION_TIMEOUT, || {
        try_alter(
            &mut cluster.connect(1),
            "load",
            &[TIERED_TOPIC_CONFIGS[0], TIERED_TOPIC_CONFIGS[1], ("segment.ms", "1000")],
        ) == 0
    });
    eventually("records of the older version are only in the store", FORMATION_TIMEOUT, || {
        list_offset(&mut cluster.connect(leader), "load", 0, -4).1 > 0
    });
    report(&format!("{:?}", load.finish(&addresses).assert_clean(1_800)));
    cluster.stop(1);
    let rejected = std::process::Command::new(&older)
        .args(["start", "--data-dir"])
        .arg(cluster.data_dir(1))
        .output()
        .expect("it runs");
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("has version 3"), "{rejected:?}");
}

#[test]
#[ignore = "needs the server of an older commit"]
fn on_demand_five_nodes_serve_consumers_while_one_that_died_before_its_upgrade_is_down() {
    let _machine = lock::machine_shared();
    let older = PathBuf::from(std::env::var_os("CHRONIK_TEST_OLDER").expect("CHRONIK_TEST_OLDER is set"));
    let mut cluster =
        Cluster::start_with("dead-older", Options { server: Some(older), ..Options::five_nodes() });
    cluster.create_on_nodes("t", &[&[1, 2, 3]], &[("segment.bytes", "1048576")]);
    cluster.fill("t", 0, 1, 600_000);
    let leader = cluster.leader("t", 0);
    delete_records(&mut cluster.connect(leader), "t", 1);
    // The entry of that deletion is at the end of a segment, which the next record closes.
    cluster.fill("t", 0, 1, 600_000);
    cluster.wait("that segment is deleted", FORMATION_TIMEOUT, |cluster| {
        let exists =
            |node, offset| cluster.data_dir(node).join(format!("data/t-0/{offset:020}.log")).exists();
        (1..=3).all(|node| exists(node, 1) && !exists(node, 0))
    });
    cluster.kill(3);
    for node in [1, 2, 4, 5] {
        cluster.stop(node);
        cluster.spawn_with_binary(node, &server_binary());
        cluster.wait_responding(node, FORMATION_TIMEOUT);
    }
    assert_eq!(cluster.readable("t"), 1);
    cluster.stop(1);
    let recovery =
        format!("cluster recover-quorum --unsafe --yes --data-dir {}", cluster.data_dir(1).display());
    let (_, warning) = cluster.try_command(&recovery);
    assert!(warning.contains("The nodes [3] last ran version 0.1.0"), "{warning}");
}

#[test]
#[ignore = "needs the server of an older commit"]
fn on_demand_five_nodes_get_new_disks_in_the_middle_of_an_upgrade_and_a_rollback() {
    let _machine = lock::machine_shared();
    let older = PathBuf::from(std::env::var_os("CHRONIK_TEST_OLDER").expect("CHRONIK_TEST_OLDER is set"));
    let newer = server_binary();
    let mut cluster = Cluster::start_with(
        "five-upgraded",
        Options { server: Some(older.clone()), ..Options::five_nodes() },
    );
    create_replicated(&mut cluster.connect(1), "load", 5, &[]);
    cluster.create_on_nodes("pair", &[&[1, 2]], &[]);
    cluster.fill("pair", 0, 10, 100);
    let load = Load::start(&workload::Options::standard(&cluster.bootstrap(), "load", 5));
    load.wait_group_stable(FORMATION_TIMEOUT);
    // Disks are replaced under both versions of the active controller, and the older version reads the marks.
    let (kept, wiped) = (false, true);
    let steps = [
        (3, &newer, wiped),
        (1, &newer, kept),
        (2, &newer, kept),
        (4, &newer, kept),
        (5, &older, wiped),
        (4, &older, kept),
        (4, &newer, wiped),
        (5, &newer, kept),
    ];
    for (node, version, is_wiped) in steps {
        cluster.stop(node);
        if is_wiped {
            cluster.wipe(node);
        }
        cluster.spawn_with_binary(node, version);
        cluster.wait_responding(node, FORMATION_TIMEOUT);
        cluster.wait_healthy(FORMATION_TIMEOUT);
        load.wait_progress("after a step", 300, FORMATION_TIMEOUT);
    }
    let addresses = Vec::from_iter((1..=5).map(|node| cluster.address(node)));
    report(&format!("{:?}", load.finish(&addresses).assert_clean(2_400)));
    cluster.kill(2);
    cluster.wait("a partition of the older version is recovered", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 2 --accept-loss")
            .1
            .contains("recovered 1")
    });
    assert_eq!(cluster.readable("pair"), 10);
}

#[test]
#[ignore = "needs the server of an older commit"]
fn on_demand_five_nodes_choose_their_voters_after_the_upgrade_and_all_vote_after_a_rollback() {
    let _machine = lock::machine_shared();
    let older = PathBuf::from(std::env::var_os("CHRONIK_TEST_OLDER").expect("CHRONIK_TEST_OLDER is set"));
    // Only three voters survive the loss of the first rack.
    let racks = (1..).zip(["a", "a", "a", "b", "c"].map(str::to_owned)).collect();
    let options = Options { server: Some(older.clone()), racks, ..Options::five_nodes() };
    let mut cluster = Cluster::start_with("five-voters", options);
    let newer = server_binary();
    let upgrade = (1..=5).map(|node| (node, &newer, if node == 5 { 2 } else { 0 }));
    for (node, version, observer_count) in upgrade.chain((1..=5).map(|node| (node, &older, 0))) {
        cluster.stop(node);
        cluster.spawn_with_binary(node, version);
        cluster.wait_responding(node, FORMATION_TIMEOUT);
        cluster.wait_healthy(FORMATION_TIMEOUT);
        cluster.wait(&format!("there are {observer_count} observers"), FORMATION_TIMEOUT, |cluster| {
            cluster.try_command("cluster status").1.matches("observer").count() == observer_count
        });
    }
    cluster.run_command("topic create t");
}
