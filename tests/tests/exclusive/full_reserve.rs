//! Nothing that clients or the node do uses up the disk reserve, so a full node can serve groups, restart and delete a topic.

use std::process::Command;
use std::time::Duration;

use chronik_net::codec::{ApiKey, ErrorCode};
use chronik_tests::broker::{Broker, Options, server_binary};
use chronik_tests::cluster::{self, Cluster, FORMATION_TIMEOUT};
use chronik_tests::http::metric;
use chronik_tests::lock;
use chronik_tests::loopdisk::{LoopDisk, free_kib};
use chronik_tests::process::eventually;
use chronik_tests::program::run;
use chronik_tests::records::batch;
use chronik_tests::topics::{delete_records, try_create_replicated, try_delete_records};
use chronik_wal::compress::{Compression, CompressionLevels, DecompressCaps};
use chronik_wal::records::recompress;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, OffsetCommitRequest, OffsetCommitResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

const TIMEOUT: Duration = Duration::from_secs(60);

fn command(broker: &Broker, arguments: &str) {
    let mut command = Command::new(server_binary());
    run(arguments, command.args(arguments.split(' ')).args(["--bootstrap", &broker.address()]));
}

/// Most shards are idle, so their WALs have no spare segment. The reserve is about one short segment per shard.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn a_node_with_many_shards_keeps_restarting_on_a_disk_that_producers_filled() {
    let _machine = lock::machine_exclusive();
    // The disk must hold the WALs of sixteen busy shards at the end.
    let Some(disk) = LoopDisk::mount(1_200) else { return };
    let options = Options::default().shards(16).argument("--disk-reserve=72MiB");
    let mut broker = Broker::start_with("full-restarts", options.data_dir(&disk.path().join("d")));
    command(&broker, "topic create kept --partitions 16");
    command(&broker, "topic create full --partitions 1");
    let (mut connection, small, large) = (broker.connect(), batch(&[vec![7]]), batch(&[vec![7; 512 << 10]]));
    for partition in 0..16 {
        assert_eq!(connection.produce("kept", partition, small.clone()).unwrap().error, ErrorCode::None);
    }
    eventually("the disk is full", TIMEOUT, || {
        (0..50).any(|_| {
            connection.produce("full", 0, large.clone()).unwrap().error == ErrorCode::KafkaStorageError
        })
    });
    for restart in 0..8 {
        match restart % 4 {
            0 | 1 => broker.stop_cleanly(),
            _ => broker.kill(),
        }
        broker.restart();
    }
    command(&broker, "topic delete full");
    // These batches are larger than the segments with which the shards have started.
    let mut connection = broker.connect();
    for partition in 0..16 {
        eventually("the partition accepts records again", TIMEOUT, || {
            connection.produce("kept", partition, large.clone()).unwrap().error == ErrorCode::None
        });
    }
    broker.kill();
    broker.restart();
    assert_eq!(metric(&broker.admin_address(), "chronik_partition_log_end_offset{topic=\"kept\""), 32.0);
}

/// A node whose disk has little space above the reserve, and whose topic `wide` is still empty.
struct NearlyFull {
    broker: Broker,
    disk: LoopDisk,
    filler: std::path::PathBuf,
    partitions: i32,
    reserve_mib: u64,
}

impl NearlyFull {
    fn start(disk: LoopDisk, options: Options, partitions: i32, [reserve_mib, spare_mib]: [u64; 2]) -> Self {
        let options = options.argument(&format!("--disk-reserve={reserve_mib}MiB"));
        let broker = Broker::start_with("full-reserve", options.data_dir(&disk.path().join("d")));
        command(&broker, &format!("topic create wide --partitions {partitions}"));
        let filler = disk.fill((reserve_mib + spare_mib) << 10);
        Self { broker, disk, filler, partitions, reserve_mib }
    }

    /// Makes all shards busy at once. Returns the number of acknowledged records.
    fn produce_until_rejected(&self) -> usize {
        let (mut connection, value, mut acknowledged) =
            (self.broker.connect(), batch(&[vec![7; 16 << 10]]), 0);
        eventually("the disk is full", TIMEOUT, || {
            let mut errors = Vec::new();
            for first in (0..self.partitions).step_by(256) {
                let send = |partition| connection.send_produce("wide", partition, value.clone()).unwrap();
                let sent = Vec::from_iter((first..self.partitions).take(256).map(send));
                errors.extend(sent.iter().map(|header| connection.produce_response(header).unwrap().error));
            }
            acknowledged += errors.iter().filter(|error| **error == ErrorCode::None).count();
            errors.iter().all(|error| *error == ErrorCode::KafkaStorageError)
                && self.broker.log().contains("has reached disk_reserve")
        });
        acknowledged
    }

    fn commit_offset(&self) {
        let mut connection = self.broker.connect();
        eventually("a commit succeeds", TIMEOUT, || {
            let find = FindCoordinatorRequest::default().with_key("group-0".into());
            let _: FindCoordinatorResponse = connection.request(ApiKey::FindCoordinator, 2, &find).unwrap();
            chronik_tests::web::commit_offset(&mut connection, "group-0", "wide", 0)
        });
    }

    fn check_restarts_and_deletion(mut self, acknowledged: usize) {
        for restart in 0..6 {
            // A WAL that never stops recycling would use up the space in this time.
            std::thread::sleep(Duration::from_secs(1));
            let free_kib = free_kib(&self.disk.path());
            assert!(free_kib >= (self.reserve_mib << 10) / 64, "restart {restart}: {free_kib} KiB are free");
            if restart % 2 == 0 {
                self.broker.kill()
            } else {
                self.broker.stop_cleanly()
            }
            self.broker.restart();
        }
        eventually("all acknowledged records are there", TIMEOUT, || {
            let series = "chronik_partition_log_end_offset{topic=\"wide\"";
            metric(&self.broker.admin_address(), series) >= acknowledged as f64
        });
        command(&self.broker, "topic delete wide");
        std::fs::remove_file(&self.filler).expect("the filler can be deleted");
        command(&self.broker, "topic create next --partitions 1");
        eventually("the node accepts records again", TIMEOUT, || {
            self.broker.connect().produce("next", 0, batch(&[vec![7; 512 << 10]])).unwrap().error
                == ErrorCode::None
        });
    }
}

/// Four shards start with full-size segments, and sixteen with short ones.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn growing_wals_leave_space() {
    let _machine = lock::machine_exclusive();
    for (shards, disk_mib, has_wal_dir, partitions, space_mib) in [
        (4, 9_000, false, 400, [256, 30]),
        (16, 1_500, true, 1_000, [180, 140]),
        (16, 3_000, false, 3_000, [64, 60]),
        (32, 20_000, false, 64, [360, 200]),
    ] {
        let Some(disk) = LoopDisk::mount(disk_mib) else { return };
        let wal_dir = has_wal_dir.then(|| format!("--wal-dir={}", disk.path().join("w").display()));
        let options =
            wal_dir.iter().fold(Options::default().shards(shards), |options, flag| options.argument(flag));
        let node = NearlyFull::start(disk, options, partitions, space_mib);
        let acknowledged = node.produce_until_rejected();
        // By then, the accepted records are in their files.
        std::thread::sleep(Duration::from_secs(4));
        let free_mib = free_kib(&node.disk.path()) >> 10;
        assert!(free_mib > node.reserve_mib / 4, "{shards} shards, {partitions} partitions: {free_mib} MiB");
        node.commit_offset();
        node.check_restarts_and_deletion(acknowledged);
    }
}

/// One batch for each shard exceeds the reserve, and most partitions have no files yet.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn large_batches_on_many_shards_leave_space_for_groups() {
    let _machine = lock::machine_exclusive();
    for (batch_bytes, space_mib) in [(900_000, [32, 100]), (10_000_000, [244, 900])] {
        let Some(disk) = LoopDisk::mount(2_048) else { return };
        let options = Options::default().shards(32).argument("--kafka-config=message.max.bytes=11000000");
        let node = NearlyFull::start(disk, options, 200, space_mib);
        let (mut connection, value) = (node.broker.connect(), batch(&[vec![7; batch_bytes]]));
        let mut partitions = (0..200).cycle();
        eventually("the disk is full", TIMEOUT, || {
            let send = |partition| connection.send_produce("wide", partition, value.clone()).unwrap();
            let sent = Vec::from_iter(partitions.by_ref().take(32).map(send));
            let errors =
                Vec::from_iter(sent.iter().map(|header| connection.produce_response(header).unwrap().error));
            errors.iter().all(|error| *error == ErrorCode::KafkaStorageError)
        });
        std::thread::sleep(Duration::from_secs(4));
        let free_mib = free_kib(&node.disk.path()) >> 10;
        assert!(
            free_mib > node.reserve_mib * 3 / 8,
            "batches of {batch_bytes} bytes: {free_mib} MiB are free"
        );
        assert!(!node.broker.log().contains("no disk space for partition files"));
        node.commit_offset();
    }
}

#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn offset_commits_leave_space() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(900) else { return };
    let node = NearlyFull::start(disk, Options::default().shards(4), 100, [64, 4]);
    let offset = |index| {
        let metadata = Some(StrBytes::from_string("m".repeat(4_000)));
        OffsetCommitRequestPartition::default().with_partition_index(index).with_committed_metadata(metadata)
    };
    let topic = OffsetCommitRequestTopic::default().with_name(TopicName("wide".into()));
    let request = OffsetCommitRequest::default()
        .with_topics(vec![topic.with_partitions((0..100).map(offset).collect())]);
    node.commit_offset();
    let mut connection = node.broker.connect();
    let is_committed = |number: &u32| {
        let request =
            request.clone().with_group_id(StrBytes::from_string(format!("group-{}", number % 40)).into());
        let response: OffsetCommitResponse = connection.request(ApiKey::OffsetCommit, 7, &request).unwrap();
        response.topics[0].partitions[0].error_code == 0 || free_kib(&node.disk.path()) > 32 << 10
    };
    let commits = (0..2_000).take_while(is_committed).count();
    assert!((10..2_000).contains(&commits), "{commits} commits");
    node.check_restarts_and_deletion(0);
}

/// Each shard gets enough traffic for its WAL to reach its final size.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn the_wals_of_many_shards_do_not_fill_a_small_disk() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(400) else { return };
    let options = Options::default().shards(8).data_dir(&disk.path().join("d"));
    let broker = Broker::start_with("full-wals", options);
    let mut connection = broker.connect();
    // The larger batches exceed a WAL segment.
    for (round, bytes) in [32 << 10, 3 << 20].into_iter().cycle().take(10).enumerate() {
        let (topic, value) = (format!("round-{round}"), batch(&[vec![7; bytes]]));
        command(&broker, &format!("topic create {topic} --partitions 8 --config max.message.bytes=4000000"));
        for partition in (0..8).cycle().take((80 << 20) / bytes) {
            eventually("the batch is accepted", TIMEOUT, || {
                connection.produce(&topic, partition, value.clone()).unwrap().error == ErrorCode::None
            });
        }
        command(&broker, &format!("topic delete {topic}"));
    }
    // So does this change of the metadata.
    create_configured_topics(&broker);
    change_configs(&broker, 120, ErrorCode::None);
    command(&broker, "topic delete configured-0");
}

fn create_configured_topics(broker: &Broker) {
    let mut connection = broker.connect();
    for number in 0..120 {
        assert_eq!(try_create_replicated(&mut connection, &format!("configured-{number}"), 1, 1, &[]), 0);
    }
}

/// Changes 27 KB of the configs of each of the first `topic_count` topics, and expects the error `code`.
fn change_configs(broker: &Broker, topic_count: u32, code: ErrorCode) {
    let replicas = Vec::from_iter((0..4_000).map(|partition| format!("{partition}:1"))).join(",");
    let resource = |number: u32| {
        let config = AlterableConfig::default()
            .with_name("leader.replication.throttled.replicas".into())
            .with_value(Some(StrBytes::from_string(replicas.clone())));
        AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(StrBytes::from_string(format!("configured-{number}")))
            .with_configs(vec![config])
    };
    let request =
        IncrementalAlterConfigsRequest::default().with_resources((0..topic_count).map(resource).collect());
    let response: IncrementalAlterConfigsResponse =
        broker.connect().request(ApiKey::IncrementalAlterConfigs, 1, &request).unwrap();
    let has_code = response.responses.iter().all(|resource| resource.error_code == code.code());
    assert!(has_code, "{:?}", response.responses[0]);
}

/// Changes of the metadata are committed in order, so the deletion would wait behind a change that finds no space.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn a_large_metadata_change_does_not_keep_a_full_node_from_deleting_topics() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(3_000) else { return };
    let options = Options::default().shards(16).argument("--disk-reserve=120MiB");
    let broker = Broker::start_with("full-metadata", options.data_dir(&disk.path().join("d")));
    create_configured_topics(&broker);
    let _filler = disk.fill(24 << 10);
    eventually("the disk is full", TIMEOUT, || broker.log().contains("has reached disk_reserve"));
    change_configs(&broker, 120, ErrorCode::PolicyViolation);
    change_configs(&broker, 35, ErrorCode::None);
    command(&broker, "topic delete configured-0");
}

/// Only a closed segment can be deleted, and it is closed after the records that still wait in the WAL.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn deleting_records_frees_space_although_others_wait_for_their_files() {
    const RESERVE_KIB: u64 = 512 << 10;
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(1_200) else { return };
    let options = Options::default().shards(1).argument(&format!("--disk-reserve={RESERVE_KIB}KiB"));
    let mut broker = Broker::start_with("full-deletion", options.data_dir(&disk.path().join("d")));
    command(&broker, "topic create full --partitions 1");
    let produce = |broker: &Broker, count: usize| {
        let (mut connection, value) = (broker.connect(), batch(&[vec![7; 32 << 10]]));
        for _ in 0..count {
            assert_eq!(connection.produce("full", 0, value.clone()).unwrap().error, ErrorCode::None);
        }
    };
    produce(&broker, 1_600);
    // A new process measures the free space before its first write to a partition's files.
    broker.stop_cleanly();
    broker.restart();
    // So few records wait for 2 s before they are written there.
    produce(&broker, 4);
    broker.process().pause();
    let _filler = disk.fill(RESERVE_KIB * 3 / 64);
    broker.process().signal(libc::SIGCONT);
    eventually("the records wait", TIMEOUT, || broker.log().contains("no disk space for partition files"));

    let free_kib_before = free_kib(&disk.path());
    delete_records(&mut broker.connect(), "full", 1_604);
    eventually("the space is free", TIMEOUT, || free_kib(&disk.path()) > free_kib_before + (35 << 10));
}

/// Each batch is larger than a shard's part of the reserve.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn large_batches_leave_space_on_a_follower() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(2_048) else { return };
    let options = cluster::Options::default().shards(&[16, 2, 2]).without_leader_rebalance();
    let mut cluster = Cluster::start_with("full-follower", options.data_dir(1, &disk.path().join("d")));
    cluster.run_command("topic create large --partitions 32 --config max.message.bytes=20000000");
    cluster.wait_in_sync("large", FORMATION_TIMEOUT);
    let filler = disk.fill(120 << 10);
    let value = batch(&[vec![7; 8 << 20]]);
    for partition in 0..32 {
        eventually("another node accepts the batch", TIMEOUT, || {
            let leader = cluster.leader("large", partition);
            leader != 1
                && cluster.connect(leader).produce("large", partition, value.clone()).unwrap().error
                    == ErrorCode::None
        });
    }
    for _ in 0..3 {
        let free_mib = free_kib(&disk.path()) >> 10;
        assert!(free_mib > 75, "{free_mib} MiB are free, and coordinators stop at 60 MiB");
        cluster.kill(1);
        cluster.restart(1);
        std::thread::sleep(Duration::from_secs(3));
    }
    std::fs::remove_file(filler).expect("the filler can be deleted");
    cluster.wait_in_sync("large", TIMEOUT);
}

/// The third replica is down, so every partition needs the full one, whose shards all receive a batch at once.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn large_batches_leave_space_on_a_follower_that_their_partitions_need() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(2_048) else { return };
    let options = cluster::Options::default().shards(&[16, 2, 2]).without_leader_rebalance();
    let mut cluster = Cluster::start_with("full-needed", options.data_dir(1, &disk.path().join("d")));
    cluster.run_command("topic create large --partitions 16 --config max.message.bytes=20000000");
    cluster.wait_in_sync("large", FORMATION_TIMEOUT);
    cluster.stop(1);
    let value = batch(&[vec![7; 8 << 20]]);
    for partition in 0..16 {
        eventually("another node accepts the batch", TIMEOUT, || {
            let leader = cluster.leader("large", partition);
            leader != 1
                && cluster.connect(leader).produce("large", partition, value.clone()).unwrap().error
                    == ErrorCode::None
        });
    }
    cluster.kill(3);
    let filler = disk.fill(180 << 10);
    cluster.restart(1);
    eventually("the follower accepts batches", TIMEOUT, || free_kib(&disk.path()) < 140 << 10);
    for _ in 0..25 {
        let free_mib = free_kib(&disk.path()) >> 10;
        assert!(free_mib > 75, "{free_mib} MiB are free, and coordinators stop at 60 MiB");
        std::thread::sleep(Duration::from_millis(200));
    }
    std::fs::remove_file(filler).expect("the filler can be deleted");
    cluster.restart(3);
    cluster.wait_in_sync("large", TIMEOUT);
}

/// A shard's part of the free space is smaller than one batch, but the disk has space for many.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn many_shards_accept_large_batches_above_the_reserve() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(2_048) else { return };
    let options = Options::default().shards(32).argument("--kafka-config=message.max.bytes=11000000");
    let node = NearlyFull::start(disk, options, 32, [200, 400]);
    let (mut connection, value) = (node.broker.connect(), batch(&[vec![7; 10_000_000]]));
    for partition in 0..6 {
        assert_eq!(connection.produce("wide", partition, value.clone()).unwrap().error, ErrorCode::None);
    }
}

/// Producers do not need the full node, so nothing stops them. The group needs it once another node is down.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn a_follower_that_producers_have_filled_still_replicates_offset_commits() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(2_048) else { return };
    let options = cluster::Options::default().shards(&[4, 2, 2]).without_leader_rebalance();
    let mut cluster = Cluster::start_with("full-commits", options.data_dir(1, &disk.path().join("d")));
    cluster.run_command("topic create wide --partitions 8");
    let commit_offsets = |cluster: &Cluster| {
        for group in (0..12).map(|number| format!("group-{number}")) {
            eventually("a commit succeeds", TIMEOUT, || {
                [3, 1].iter().any(|node| {
                    let mut connection = cluster.connect(*node);
                    let find =
                        FindCoordinatorRequest::default().with_key(StrBytes::from_string(group.clone()));
                    let _: FindCoordinatorResponse =
                        connection.request(ApiKey::FindCoordinator, 2, &find).unwrap();
                    chronik_tests::web::commit_offset(&mut connection, &group, "wide", 0)
                })
            });
        }
    };
    cluster.wait_in_sync("wide", FORMATION_TIMEOUT);
    let _ = cluster.connect(2).request::<_, FindCoordinatorResponse>(
        ApiKey::FindCoordinator,
        2,
        &FindCoordinatorRequest::default().with_key("group-0".into()),
    );
    cluster.wait_in_sync("__consumer_offsets", FORMATION_TIMEOUT);
    let _filler = disk.fill(120 << 10);
    let value = batch(&[vec![7; 64 << 10]]);
    for partition in (0..8).cycle().take(1_600) {
        eventually("another node accepts the batch", TIMEOUT, || {
            let leader = cluster.leader("wide", partition);
            leader != 1
                && cluster.connect(leader).produce("wide", partition, value.clone()).unwrap().error
                    == ErrorCode::None
        });
    }
    // The follower has taken all the records that it can by then.
    std::thread::sleep(Duration::from_secs(4));
    let free_mib = free_kib(&disk.path()) >> 10;
    assert!((75..110).contains(&free_mib), "{free_mib} MiB are free, and coordinators stop at 60 MiB");
    cluster.kill(2);
    commit_offsets(&cluster);
}

/// The rejections keep the disk from reaching its reserve.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn a_leader_without_space_for_large_batches_transfers_its_partitions() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(2_048) else { return };
    let options = cluster::Options::default().shards(&[16, 2, 2]);
    let mut cluster = Cluster::start_with("full-leader", options.data_dir(1, &disk.path().join("d")));
    cluster.run_command("topic create large --partitions 6 --config max.message.bytes=85000000");
    cluster.wait_in_sync("large", FORMATION_TIMEOUT);
    let partition =
        (0..6).find(|partition| cluster.leader("large", *partition) == 1).expect("node 1 leads a partition");
    // The reserve is 243 MiB.
    let (_filler, value) = (disk.fill(270 << 10), batch(&[vec![7; 80 << 20]]));
    // A batch above the topic's limit gets its own error, although the disk could not hold it.
    let outcome = cluster.connect(1).produce("large", partition, batch(&[vec![7; 90 << 20]])).unwrap();
    assert_eq!(outcome.error, ErrorCode::MessageTooLarge);
    let mut produce = || {
        let leader = cluster.leader("large", partition);
        cluster.connect(leader).produce("large", partition, value.clone()).unwrap().error
    };
    eventually("the leader rejects the batch", TIMEOUT, || produce() == ErrorCode::KafkaStorageError);
    eventually("another node accepts the batch", TIMEOUT, || produce() == ErrorCode::None);
    assert_ne!(cluster.leader("large", partition), 1);
}

/// The followers have no space for a batch that the leader has accepted: on their data disks, which are above the reserve, or on
/// their WAL disks.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn a_batch_that_only_its_leader_has_space_for_does_not_stop_other_partitions() {
    let _machine = lock::machine_exclusive();
    for (setting, free_mib) in [("data_dir", 80), ("wal_dir", 25)] {
        let Some(disks) = [(); 2].map(|()| LoopDisk::mount(400)).into_iter().collect::<Option<Vec<_>>>()
        else {
            return;
        };
        let mut options = cluster::Options::default().shards(&[1, 2, 2]).without_leader_rebalance();
        options.settings.push("disk_reserve = \"64MiB\"".into());
        for (node, disk) in (2..).zip(&disks).filter(|_| setting == "data_dir") {
            options = options.data_dir(node, &disk.path().join("d"));
        }
        let mut cluster = Cluster::prepare("full-followers", options);
        for (node, disk) in (2..).zip(&disks).filter(|_| setting == "wal_dir") {
            cluster.set_extra_settings(node, &[&format!("wal_dir = {:?}", disk.path().join("w"))]);
        }
        cluster.start_all();
        cluster.create_on_nodes("large", &[&[1, 2, 3]], &[("max.message.bytes", "40000000")]);
        cluster.create_on_nodes("small", &[&[1, 2, 3]], &[]);
        for topic in ["large", "small"] {
            cluster.wait_in_sync(topic, FORMATION_TIMEOUT);
            assert_eq!(cluster.leader(topic, 0), 1);
        }
        let fillers = Vec::from_iter(disks.iter().map(|disk| disk.fill(free_mib << 10)));
        std::thread::sleep(Duration::from_secs(2));
        let produce =
            |topic, bytes| cluster.connect(1).produce(topic, 0, batch(&[vec![7; bytes]])).unwrap().error;
        assert_eq!(produce("large", 32 << 20), ErrorCode::RequestTimedOut, "{setting}");
        assert_eq!(produce("large", 1), ErrorCode::KafkaStorageError, "{setting}");
        assert_eq!(produce("small", 1), ErrorCode::None, "{setting}");
        assert!(cluster.log(2).contains("the disk of this node is full"), "{setting}");
        let cause = if setting == "wal_dir" {
            "the disk of wal_dir on node 2"
        } else {
            "the disk of node 2 is too near"
        };
        eventually(cause, TIMEOUT, || {
            cluster.health(2).is_some_and(|health| health.body.to_string().contains(cause))
        });
        for disk in &disks {
            assert!(free_kib(&disk.path()) > 12 << 10, "{setting}: {} KiB", free_kib(&disk.path()));
        }
        for filler in fillers {
            std::fs::remove_file(filler).expect("the filler can be deleted");
        }
        eventually("the partition accepts records again", TIMEOUT, || produce("large", 1) == ErrorCode::None);
    }
}

#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn batches_that_grow_in_their_conversion_leave_space_for_groups() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(1_200) else { return };
    let node = NearlyFull::start(disk, Options::default().shards(16), 16, [32, 28]);
    command(
        &node.broker,
        "topic alter wide --config compression.type=uncompressed --config max.message.bytes=30000000",
    );
    let (levels, caps) = (CompressionLevels::default(), DecompressCaps::default());
    // Short records keep the compression ratio below its limit.
    let values = Vec::from_iter(
        (0..25_000u64).map(|number| format!("{:1000x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))),
    );
    let value = recompress(&batch(&values), Compression::Zstd, &levels, &caps).unwrap();
    // The idle shards have not measured since the disk was filled.
    std::thread::sleep(Duration::from_millis(2_100));
    let mut connection = node.broker.connect();
    let sent =
        Vec::from_iter((0..4).map(|index| connection.send_produce("wide", index, value.clone()).unwrap()));
    for header in &sent {
        assert_eq!(connection.produce_response(header).unwrap().error, ErrorCode::KafkaStorageError);
    }
    assert!(free_kib(&node.disk.path()) >> 10 > node.reserve_mib / 2);
    node.commit_offset();
    std::fs::remove_file(&node.filler).expect("the filler can be deleted");
    eventually("the batch is accepted", TIMEOUT, || {
        connection.produce("wide", 0, value.clone()).unwrap().error == ErrorCode::None
    });
}

/// The followers' space is taken by the partition's own records, and they are still above their reserve.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn deleting_records_frees_followers_that_have_no_space_for_a_batch() {
    let _machine = lock::machine_exclusive();
    // With one such follower, the batch and the deletion are committed without it.
    for (nodes, error) in [(&[2, 3][..], ErrorCode::RequestTimedOut), (&[3], ErrorCode::None)] {
        let Some(disks) = nodes.iter().map(|_| LoopDisk::mount(400)).collect::<Option<Vec<_>>>() else {
            return;
        };
        let mut options = cluster::Options::default().shards(&[1, 2, 2]).without_leader_rebalance();
        options.settings.push("disk_reserve = \"64MiB\"".into());
        for (node, disk) in nodes.iter().zip(&disks) {
            options = options.data_dir(*node, &disk.path().join("d"));
        }
        let mut cluster = Cluster::start_with("full-deletions", options);
        let configs =
            [("max.message.bytes", "40000000"), ("segment.bytes", "40000000"), ("min.insync.replicas", "3")];
        cluster.create_on_nodes("large", &[&[1, 2, 3]], &configs);
        cluster.wait_in_sync("large", FORMATION_TIMEOUT);
        assert_eq!(cluster.leader("large", 0), 1);
        let produce = |bytes| cluster.connect(1).produce("large", 0, batch(&[vec![7; bytes]])).unwrap().error;
        (0..100).for_each(|_| assert_eq!(produce(900_000), ErrorCode::None));
        cluster.run_command("topic alter large --config min.insync.replicas=2");
        // By then, the records are in their files.
        std::thread::sleep(Duration::from_secs(3));
        let _fillers = Vec::from_iter(disks.iter().map(|disk| disk.fill(92 << 10)));
        std::thread::sleep(Duration::from_secs(2));
        assert_eq!(produce(38_000_000), error);

        eventually("the records are deleted", TIMEOUT, || {
            try_delete_records(&mut cluster.connect(1), "large", 100).0 == 0
        });
        eventually("every replica has the batch", TIMEOUT, || {
            let series = "chronik_partition_log_end_offset{topic=\"large\"";
            nodes.iter().all(|node| metric(&cluster.admin_address(*node), series) == 101.0)
        });
        // Of the 92 MiB and the deleted 85 MiB, only the batch's 36 MiB stay in use, and not its WAL segment.
        eventually("the WAL segment is freed", TIMEOUT, || {
            disks.iter().all(|disk| free_kib(&disk.path()) > 120 << 10)
        });
        eventually("the partition accepts records again", TIMEOUT, || produce(1) == ErrorCode::None);
    }
}

/// Node 3 is down, so only node 1 can be elected, and it serves no client until node 2 has the batch.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn an_elected_leader_serves_although_its_follower_has_rejected_a_batch() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(400) else { return };
    let mut options = cluster::Options::default().shards(&[1, 2, 2]).without_leader_rebalance();
    options.settings.push("disk_reserve = \"64MiB\"".into());
    let mut cluster = Cluster::start_with("full-election", options.data_dir(2, &disk.path().join("d")));
    cluster.create_on_nodes("large", &[&[1, 2, 3]], &[("max.message.bytes", "40000000")]);
    cluster.wait_in_sync("large", FORMATION_TIMEOUT);
    let produce = |cluster: &Cluster, bytes| {
        cluster.connect(1).produce("large", 0, batch(&[vec![7; bytes]])).unwrap().error
    };
    cluster.kill(3);
    eventually("node 2 has a record", TIMEOUT, || produce(&cluster, 1) == ErrorCode::None);
    let _filler = disk.fill(92 << 10);
    std::thread::sleep(Duration::from_millis(2_100));
    assert_eq!(produce(&cluster, 38_000_000), ErrorCode::RequestTimedOut);
    cluster.kill(1);
    cluster.restart(1);
    eventually("the records can be deleted", TIMEOUT, || {
        try_delete_records(&mut cluster.connect(1), "large", 1).0 == 0
    });
}

/// Nodes 2 and 3 cannot elect one of themselves at first, and never have space for the batch.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn an_elected_leader_yields_to_followers_that_cannot_take_its_batch() {
    let _machine = lock::machine_exclusive();
    let Some((disk_2, disk_3)) = LoopDisk::mount(400).zip(LoopDisk::mount(400)) else { return };
    let mut options = cluster::Options::five_nodes().shards(&[2; 5]).without_leader_rebalance();
    options.settings.push("disk_reserve = \"32MiB\"".into());
    let options = options.data_dir(2, &disk_2.path().join("d")).data_dir(3, &disk_3.path().join("d"));
    let mut cluster = Cluster::start_with("full-yield", options);
    cluster.create_on_nodes(
        "large",
        &[&[1, 2, 3]],
        &[("max.message.bytes", "50000000"), ("min.insync.replicas", "3")],
    );
    let produce = |cluster: &Cluster, bytes| {
        cluster.connect(1).produce("large", 0, batch(&[vec![7; bytes]])).unwrap().error
    };
    eventually("every replica has a record", TIMEOUT, || produce(&cluster, 1) == ErrorCode::None);
    let _fillers = [&disk_2, &disk_3].map(|disk| disk.fill(45 << 10));
    std::thread::sleep(Duration::from_millis(2_100));
    assert_eq!(produce(&cluster, 48_000_000), ErrorCode::RequestTimedOut);
    cluster.kill(3);
    cluster.kill(1);
    cluster.restart(1);
    eventually("node 1 is elected", TIMEOUT, || {
        cluster.health(1).is_some_and(|health| health.body.to_string().contains("have elected this node"))
    });
    cluster.restart(3);
    eventually("a replica serves the acknowledged record", TIMEOUT, || {
        (1..=3).any(|node| try_delete_records(&mut cluster.connect(node), "large", 1) == (0, 1))
    });
}
