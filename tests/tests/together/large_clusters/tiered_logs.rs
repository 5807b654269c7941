//! A recovery or a repair leaves a tiered log that ends before its object list: new records never get the objects' offsets.

use chronik_net::codec::ApiKey;
use chronik_tests::topics::{alter, str_bytes};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use tempfile::TempDir;

use super::recovered_transactions::{lose_wals, start_alone};
use super::*;

/// Creates `t` on node 4 with eight uploaded records, each in a segment of its own. The first two are only in the store.
fn start_tiered(name: &str) -> (Cluster, TempDir) {
    let bucket = paths::scratch(&format!("{name}-bucket"));
    let mut options = Options::five_nodes()
        .kafka("log.retention.check.interval.ms", "200")
        .kafka("follower.replication.throttled.rate", "10000");
    options.settings.push(format!("store.url = {:?}\nstore.upload_interval_ms = 300", bucket.path()));
    let mut cluster = Cluster::start_with(name, options);
    let configs = [
        SMALL_SEGMENTS[0],
        ("remote.storage.enable", "true"),
        ("file.delete.delay.ms", "0"),
        ("follower.replication.throttled.replicas", "*"),
    ];
    cluster.create_on_nodes("t", &[&[4]], &configs);
    (0..8).for_each(|_| cluster.fill("t", 0, 1, 600_000));
    cluster.wait("all records are uploaded", FORMATION_TIMEOUT, |cluster| {
        list_offset(&mut cluster.connect(4), "t", 0, -5) == (0, 7)
    });
    cluster.run_command("topic alter t --config local.retention.bytes=3500000");
    cluster.wait("the oldest segments are deleted", FORMATION_TIMEOUT, |cluster| {
        !segment(cluster, 4, 1).exists()
    });
    (cluster, bucket)
}

fn segment(cluster: &Cluster, node: i32, offset: i64) -> PathBuf {
    cluster.data_dir(node).join(format!("data/t-0/{offset:020}.log"))
}

/// Writes three records, and checks that they are still there once the store has to serve them, and after a restart.
fn check_new_records(cluster: &mut Cluster, leader: i32) {
    cluster.fill("t", 0, 3, 10);
    cluster.stop(leader);
    cluster.restart(leader);
    cluster.run_command("topic alter t --config local.retention.ms=1");
    wait_until_remote(&mut cluster.connect(leader), "t", 0);
    let values = cluster.run_command("consume t --from beginning --until-end --format %s");
    let is_new = Vec::from_iter(values.lines().map(|value| value.len() < 100));
    assert_eq!(is_new, [vec![false; 8], vec![true; 3]].concat());

    // A consumer continues with the epoch of the last batch that it has read, and must not be sent back.
    let mut connection = cluster.connect(leader);
    let mut read = |offset, epoch| {
        let partition = FetchPartition::default()
            .with_fetch_offset(offset)
            .with_last_fetched_epoch(epoch)
            .with_partition_max_bytes(1);
        let topic = FetchTopic::default().with_topic(str_bytes("t").into()).with_partitions(vec![partition]);
        let request =
            FetchRequest::default().with_max_wait_ms(10_000).with_min_bytes(1).with_topics(vec![topic]);
        let mut response: FetchResponse = connection.request(ApiKey::Fetch, 12, &request).unwrap();
        response.responses.remove(0).partitions.remove(0)
    };
    let epoch = chronik_wal::batch::peek(&read(7, -1).records.unwrap()).unwrap().leader_epoch;
    assert_eq!(read(8, epoch.0).diverging_epoch.end_offset, -1);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_copy_that_was_catching_up_continues_after_the_objects_that_it_lists() {
    let _machine = lock::machine_shared();
    let (mut cluster, _bucket) = start_tiered("tiered-learner");
    cluster.reassign("t", &[1]);
    cluster.wait("the copy has begun", FORMATION_TIMEOUT, |cluster| segment(cluster, 1, 2).exists());
    cluster.kill(4);
    assert!(!segment(&cluster, 1, 7).exists());
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 4 --accept-loss")
            .1
            .contains("recovered 1")
    });
    check_new_records(&mut cluster, 1);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_log_that_a_repair_has_cut_continues_after_the_objects_that_it_lists() {
    let _machine = lock::machine_shared();
    let (mut cluster, _bucket) = start_tiered("tiered-repair");
    cluster.stop(4);
    fs::remove_file(segment(&cluster, 4, 4)).unwrap();
    repair_log(&cluster, 4);
    cluster.restart(4);
    check_new_records(&mut cluster, 4);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_log_that_waits_for_the_store_is_reported_and_skips_nothing() {
    let _machine = lock::machine_shared();
    let (mut cluster, bucket) = start_tiered("tiered-unmounted");
    cluster.allow_in_log("object");
    cluster.stop(4);
    fs::remove_file(segment(&cluster, 4, 4)).unwrap();
    repair_log(&cluster, 4);
    let elsewhere = paths::scratch("tiered-unmounted-objects");
    let move_all = |from: &TempDir, to: &TempDir| {
        for entry in fs::read_dir(from.path()).unwrap().map(Result::unwrap) {
            let target = to.path().join(entry.file_name());
            // A backup of the metadata that was still due may have created that directory again.
            _ = fs::remove_dir_all(&target);
            fs::rename(entry.path(), target).unwrap();
        }
    };
    move_all(&bucket, &elsewhere);
    cluster.restart(4);
    wait_for_problem(&mut cluster, "copied their records from the object store");
    std::thread::sleep(Duration::from_secs(2));
    move_all(&elsewhere, &bucket);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    check_new_records(&mut cluster, 4);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_transaction_keeps_its_outcome_if_the_object_with_its_marker_is_lost() {
    let _machine = lock::machine_shared();
    for (commits, is_missing) in [(true, true), (true, false), (false, true), (false, false)] {
        let bucket = paths::scratch("tiered-marker-bucket");
        let mut options = Options::default().kafka("log.retention.check.interval.ms", "200");
        options.settings.push(format!("store.url = {:?}\nstore.upload_interval_ms = 300", bucket.path()));
        let configs = [SMALL_SEGMENTS[0], ("remote.storage.enable", "true"), ("file.delete.delay.ms", "0")];
        let (mut cluster, mut producer) = start_alone("tiered-marker", options, &configs);
        cluster.allow_in_log("object");
        (0..4).for_each(|_| assert_eq!(producer.produce("t", &"x".repeat(600_000)), 0));
        // While a second transaction is open, the first one's records are uploaded without their marker.
        let ((producer_id, epoch), connection) =
            (cluster.start_transactional_producer("second"), cluster.connect(1));
        let (transactional_id, sequences) = ("second".to_owned(), HashMap::new());
        let mut second =
            TransactionalProducer { connection, transactional_id, producer_id, epoch, sequences, ..producer };
        assert_eq!(second.produce("t", "second"), 0);
        for (producer, commits, last_uploaded) in [(&mut producer, commits, 3), (&mut second, true, 6)] {
            assert_eq!(producer.end_transaction(commits), 0);
            cluster.wait("the ended transaction is uploaded", FORMATION_TIMEOUT, |cluster| {
                list_offset(&mut cluster.connect(1), "t", 0, -5) == (0, last_uploaded)
            });
        }
        // This stores the object list, which the repair then keeps.
        cluster.run_command("topic alter t --config local.retention.bytes=1500000");
        cluster.wait("the oldest segment is deleted", FORMATION_TIMEOUT, |cluster| {
            !segment(cluster, 1, 0).exists()
        });
        cluster.stop(1);
        fs::remove_file(segment(&cluster, 1, 2)).unwrap();
        repair_log(&cluster, 1);
        let objects = objects_below(bucket.path());
        let (path, _) =
            objects.iter().filter(|(_, key)| key.next.0 > 5).min_by_key(|(_, key)| key.next).unwrap();
        match is_missing {
            true => fs::remove_file(path).unwrap(),
            false => fs::File::options().write(true).open(path).unwrap().write_all_at(b"y", 30).unwrap(),
        }
        cluster.restart(1);
        cluster.fill("t", 0, 1, 10);
        let (stable, _, aborted) = fetch(&mut cluster.connect(1), "t", 1, 0);
        assert_eq!((stable, aborted.is_empty()), (8, commits), "missing: {is_missing}");
        assert!(cluster.log(1).contains("continues without the records"));
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_idle_partition_whose_records_are_only_in_the_store_keeps_them_when_its_wal_is_lost() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("idle-without-wal-bucket");
    let mut options = Options::default().kafka("log.retention.check.interval.ms", "200");
    options.settings.push(format!("store.url = {:?}\nstore.upload_interval_ms = 300", bucket.path()));
    let (mut cluster, _) = start_alone("idle-without-wal", options, &TIERED_TOPIC_CONFIGS);
    for _ in 0..2 {
        cluster.fill("t", 0, 5, 10);
        wait_until_remote(&mut cluster.connect(1), "t", 0);
    }
    lose_wals(&mut cluster);
    assert_eq!((cluster.produce("t", 0, &["new"]).1, cluster.readable("t")), (10, 11));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_that_is_recovered_alone_stops_listing_deleted_objects_before_it_takes_over_the_store() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("outdated-list-bucket");
    let mut options = Options::five_nodes().kafka("log.retention.check.interval.ms", "200");
    options.settings.push(format!("store.url = {:?}\nstore.upload_interval_ms = 300", bucket.path()));
    let mut cluster = Cluster::start_with("outdated-list", options);
    cluster.create_on_nodes("t", &[&[1, 4, 5]], &TIERED_TOPIC_CONFIGS);
    cluster.run_command("cluster move-leader t 0 1");
    for _ in 0..2 {
        cluster.fill("t", 0, 5, 10);
        wait_until_remote(&mut cluster.connect(1), "t", 0);
    }
    cluster.stop(1);
    delete_on_leader(&mut cluster, 5);
    cluster.wait("the first object is deleted", FORMATION_TIMEOUT, |_| {
        objects_below(bucket.path()).iter().all(|(_, key)| key.next.0 > 5)
    });
    [2, 3, 4, 5].into_iter().for_each(|node| cluster.kill(node));
    let arguments = ["cluster", "recover", "--unsafe", "--yes", "--data-dir"];
    program::run("recover", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(1)));
    cluster.restart(1);
    cluster.wait("the deletion is repeated", FORMATION_TIMEOUT, |cluster| {
        list_offset(&mut cluster.connect(1), "t", 0, -2) == (0, 5)
    });
    assert_eq!(cluster.readable("t"), 5);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_that_has_missed_the_end_of_tiering_serves_the_records_on_its_disk() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("missed-end-bucket");
    let mut options = Options::five_nodes().kafka("log.retention.check.interval.ms", "200");
    options.settings.push(format!("store.url = {:?}\nstore.upload_interval_ms = 300", bucket.path()));
    let mut cluster = Cluster::start_with("missed-end", options);
    let configs = [SMALL_SEGMENTS[0], ("remote.storage.enable", "true"), ("file.delete.delay.ms", "0")];
    cluster.create_on_nodes("t", &[&[1, 4, 5]], &configs);
    cluster.run_command("cluster move-leader t 0 1");
    (0..8).for_each(|_| cluster.fill("t", 0, 1, 600_000));
    cluster.wait("all records are uploaded", FORMATION_TIMEOUT, |cluster| {
        list_offset(&mut cluster.connect(1), "t", 0, -5) == (0, 7)
    });
    cluster.run_command("topic alter t --config local.retention.bytes=3500000");
    cluster.wait("the oldest segments are deleted", FORMATION_TIMEOUT, |cluster| {
        !segment(cluster, 1, 1).exists()
    });
    let directory = objects_below(bucket.path())[0].0.parent().unwrap().to_owned();
    cluster.stop(1);

    // The others delete records that node 1 still has.
    cluster.wait_leaders("t", FORMATION_TIMEOUT);
    cluster.run_command("topic alter t --config local.retention.bytes=1000000");
    cluster.wait("more segments are deleted", FORMATION_TIMEOUT, |cluster| {
        [4, 5].into_iter().any(|node| list_offset(&mut cluster.connect(node), "t", 0, -4).1 > 2)
    });
    cluster.run_command(
        "topic alter t --config remote.storage.enable=false --config remote.log.delete.on.disable=true",
    );
    cluster.wait("only a start marker is left", FORMATION_TIMEOUT, |_| {
        files_below(&directory).iter().all(|path| path.to_string_lossy().contains("/start-"))
    });
    [2, 3, 4, 5].into_iter().for_each(|node| cluster.kill(node));
    let arguments = ["cluster", "recover", "--unsafe", "--yes", "--data-dir"];
    program::run("recover", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(1)));
    cluster.restart(1);
    cluster.wait("the deletion is repeated", FORMATION_TIMEOUT, |cluster| {
        list_offset(&mut cluster.connect(1), "t", 0, -2) == (0, 2)
    });
    assert_eq!(cluster.readable("t"), 6);

    // The new owner reads the markers again before it uploads.
    cluster.run_command("store take-over");
    cluster.fill("t", 0, 1, 10);
    cluster.wait("the new record is uploaded", FORMATION_TIMEOUT, |cluster| {
        list_offset(&mut cluster.connect(1), "t", 0, -5) == (0, 8)
    });
    assert_eq!(cluster.readable("t"), 7);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn segments_stay_until_another_node_finds_their_objects() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("private-buckets");
    let bucket = |node: i32| directory.path().join(node.to_string());
    let options = Options::five_nodes().kafka("log.retention.check.interval.ms", "200");
    let mut cluster = Cluster::prepare("private-buckets", options);
    cluster.allow_in_log("object");
    for node in 1..=5 {
        cluster.set_extra_config(
            node,
            &format!("[store]\nurl = {:?}\nupload_interval_ms = 300\n", bucket(node)),
        );
    }
    cluster.start_all();
    let has_identity = |node: &i32| files_below(&bucket(*node)).iter().any(|file| file.ends_with("identity"));
    cluster.wait("a controller has written the identity object", FORMATION_TIMEOUT, |_| {
        (1..=5).any(|node| has_identity(&node))
    });
    let writer = (1..=5).find(has_identity).unwrap();
    let configs = [
        SMALL_SEGMENTS[0],
        ("remote.storage.enable", "true"),
        ("file.delete.delay.ms", "0"),
        ("local.retention.bytes", "1000000"),
    ];
    cluster.create_on_nodes("t", &[&[writer]], &configs);
    (0..4).for_each(|_| cluster.fill("t", 0, 1, 600_000));
    wait_for_problem(&mut cluster, "the other nodes do not find");
    assert!(segment(&cluster, writer, 0).exists());

    for node in (1..=5).filter(|node| *node != writer) {
        drop(fs::remove_dir_all(bucket(node)));
        std::os::unix::fs::symlink(bucket(writer), bucket(node)).unwrap();
    }
    cluster
        .wait("the segments are deleted", FORMATION_TIMEOUT, |cluster| !segment(cluster, writer, 0).exists());
    let moved = directory.path().join("moved");
    fs::rename(bucket(writer), &moved).unwrap();
    cluster.wait("`cluster health` fails because of the missing store", FORMATION_TIMEOUT, |cluster| {
        let (code, problems) = cluster.try_command("cluster health");
        code == Some(1) && problems.contains("have records only in the object store")
    });
    drop(fs::remove_dir_all(bucket(writer)));
    fs::rename(&moved, bucket(writer)).unwrap();
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 4);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn no_tiered_partition_comes_to_depend_on_a_node_without_the_clusters_store() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("wrong-bucket");
    let store =
        |name: &str| format!("[store]\nurl = {:?}\nupload_interval_ms = 300\n", directory.path().join(name));
    let mut cluster = Cluster::prepare("wrong-store", Options::five_nodes());
    cluster.allow_in_log("object");
    (1..=5).for_each(|node| cluster.set_extra_config(node, &store("bucket")));
    cluster.start_all();
    cluster.create_on_nodes("t", &[&[1], &[1], &[2], &[3]], &[("remote.storage.enable", "true")]);
    cluster.wait("the store has its identity object", FORMATION_TIMEOUT, |_| {
        files_below(directory.path()).iter().any(|file| file.ends_with("identity"))
    });
    cluster.stop(5);
    cluster.set_extra_config(5, &store("unmounted"));
    cluster.restart(5);
    wait_for_problem(&mut cluster, "identity object is not in the store");
    cluster.run_command("cluster drain 1");
    assert!((0..4).all(|partition| cluster.replicas("t", partition) != [5]));
    cluster.create_on_nodes("led", &[&[5, 2, 3]], &[("remote.storage.enable", "true")]);
    cluster.create_on_nodes("plain", &[&[5, 2, 3]], &[]);
    cluster.create_on_nodes("recovered", &[&[4], &[4], &[4]], &[]);
    cluster.wait("node 5 leads no tiered partition", FORMATION_TIMEOUT, |cluster| {
        let leads = |topic| cluster.agreed_leaders(topic).map(|leaders| leaders[&0] == 5);
        (leads("led"), leads("plain")) == (Some(false), Some(true))
    });
    assert_eq!(cluster.try_command("cluster move-leader led 0 5 --timeout 2").0, Some(1));
    cluster.run_command("cluster rebalance");
    // A move that names the node waits for its store.
    cluster.create_on_nodes("moved", &[&[2]], &[("remote.storage.enable", "true")]);
    cluster.reassign("moved", &[5]);
    cluster.kill(4);
    cluster.wait("the partitions are recovered", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster recover-partitions --dead-nodes 4 --topic recovered --accept-loss").0
            == Some(0)
    });
    assert!((0..3).all(|partition| cluster.replicas("recovered", partition) != [5]));
    assert_eq!(
        (cluster.replicas("moved", 0), cluster.connect(2).produce("moved", 0, batch(&["x"])).unwrap().error),
        (vec![2, 5], ErrorCode::None)
    );
    let _ = fs::remove_dir_all(directory.path().join("unmounted"));
    std::os::unix::fs::symlink(directory.path().join("bucket"), directory.path().join("unmounted")).unwrap();
    cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| cluster.replicas("moved", 0) == [5]);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_balancer_rebuilds_no_tiered_partition_on_a_node_without_the_store() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("balanced-bucket");
    let store = |name: &str| format!("[store]\nurl = {:?}\n", directory.path().join(name));
    let mut cluster =
        Cluster::prepare("balanced-store", Options::five_nodes().kafka("balancer.window.ms", "2000"));
    cluster.allow_in_log("object");
    (1..=5).for_each(|node| cluster.set_extra_config(node, &store("bucket")));
    cluster.start_all();
    cluster.create_on_nodes("t", &[[1, 2, 3].as_slice(); 6], &[("remote.storage.enable", "true")]);
    cluster.wait("the store has its identity object", FORMATION_TIMEOUT, |_| {
        files_below(directory.path()).iter().any(|file| file.ends_with("identity"))
    });
    cluster.stop(5);
    cluster.set_extra_config(5, &store("unmounted"));
    cluster.restart(5);
    wait_for_problem(&mut cluster, "identity object is not in the store");
    cluster.kill(3);
    cluster.wait("the balancer is on", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster balancer on --config balancer.dead.node.ms=2000").0 == Some(0)
    });
    cluster.wait("node 4 has taken the replicas", 2 * FORMATION_TIMEOUT, |cluster| {
        let replicas = Vec::from_iter((0..6).flat_map(|partition| cluster.replicas("t", partition)));
        assert!(!replicas.contains(&5), "{replicas:?}");
        replicas.len() == 18 && !replicas.contains(&3)
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_whose_store_fails_serves_no_consumer_of_a_tiered_partition() {
    check_that_consumers_avoid_node_5(|link, _| fs::write(link, "no directory").unwrap());
    // Only reads fail.
    check_that_consumers_avoid_node_5(|link, identity| {
        let identity = link.join(identity);
        fs::create_dir_all(identity.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink("owner", identity.with_file_name("owner")).unwrap();
        fs::write(identity, "").unwrap();
    });
}

/// `replace_store` gets the path of node 5's store, and that of the identity object in it.
fn check_that_consumers_avoid_node_5(replace_store: fn(&Path, &Path)) {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("failing-bucket");
    let (bucket, link) = (directory.path().join("bucket"), directory.path().join("link"));
    let selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
    let mut cluster =
        Cluster::prepare("failing-store", Options::five_nodes().kafka("replica.selector.class", selector));
    cluster.allow_in_log("store");
    fs::create_dir(&bucket).unwrap();
    std::os::unix::fs::symlink(&bucket, &link).unwrap();
    for node in 1..=5 {
        let url = if node == 5 { &link } else { &bucket };
        cluster.set_extra_config(node, &format!("[store]\nurl = {url:?}\nupload_interval_ms = 300\n"));
    }
    cluster.start_all();
    cluster.create_on_nodes("t", &[&[5, 1, 3]], &[("remote.storage.enable", "true")]);
    cluster.fill("t", 0, 1, 100);
    let identity = || files_below(&bucket).into_iter().find(|file| file.ends_with("identity"));
    cluster.wait("the store has its identity object", FORMATION_TIMEOUT, |_| identity().is_some());
    fs::remove_file(&link).unwrap();
    replace_store(&link, identity().unwrap().strip_prefix(&bucket).unwrap());
    let topic = FetchTopic::default().with_topic(str_bytes("t").into());
    let request = FetchRequest::default().with_rack_id(str_bytes("c")).with_topics(vec![
        topic.with_partitions(vec![FetchPartition::default().with_partition_max_bytes(1_000)]),
    ]);
    // An election may also precede the failure. Without the failure, the consumer would be sent to node 5.
    cluster.wait(
        "another node leads, and serves the rack of node 5 itself",
        2 * FORMATION_TIMEOUT,
        |cluster| {
            let Some(leader) = cluster.agreed_leaders("t").map(|leaders| leaders[&0]) else { return false };
            let response: FetchResponse =
                cluster.connect(leader).request(ApiKey::Fetch, 11, &request).unwrap();
            let partition = &response.responses[0].partitions[0];
            let is_in_sync = cluster.view(leader).is_some_and(|view| view.topics["t"][&0].isr.contains(&5));
            leader != 5 && is_in_sync && (partition.error_code, partition.preferred_read_replica.0) == (0, -1)
        },
    );
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_replica_that_cannot_find_its_objects_is_not_drained() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("unshared-bucket");
    let (bucket, unmounted) = (directory.path().join("bucket"), directory.path().join("unmounted"));
    let store = |path: &Path| format!("[store]\nurl = {path:?}\nupload_interval_ms = 300\n");
    let mut cluster =
        Cluster::prepare("unshared", Options::five_nodes().kafka("log.retention.check.interval.ms", "200"));
    (1..=5).for_each(|node| cluster.set_extra_config(node, &store(&bucket)));
    cluster.start_all();
    let configs = [SMALL_SEGMENTS[0], ("remote.storage.enable", "true"), ("file.delete.delay.ms", "0")];
    cluster.create_on_nodes("t", &[&[3, 4, 5]], &configs);
    (0..4).for_each(|_| cluster.fill("t", 0, 1, 600_000));
    cluster.wait("all records are uploaded", FORMATION_TIMEOUT, |cluster| {
        list_offset(&mut cluster.connect(3), "t", 0, -5) == (0, 3) && segment(cluster, 5, 1).exists()
    });
    cluster.stop(5);
    cluster.set_extra_config(5, &store(&unmounted));
    cluster.restart(5);
    cluster.wait_in_sync("t", FORMATION_TIMEOUT);
    cluster.run_command("topic alter t --config local.retention.bytes=1000000");
    cluster.wait("the others have deleted segments", FORMATION_TIMEOUT, |cluster| {
        [3, 4].into_iter().all(|node| !segment(cluster, node, 0).exists())
    });

    cluster.wait("the leader says why the drain waits", FORMATION_TIMEOUT, |cluster| {
        let (code, output) = cluster.try_command("cluster drain 5 --timeout 2");
        assert_eq!(code, Some(1), "{output}");
        (1..=4).any(|node| cluster.log(node).contains("it cannot find in the object store"))
    });
    assert!(segment(&cluster, 5, 0).exists());
    std::os::unix::fs::symlink(&bucket, &unmounted).unwrap();
    cluster.wait("the replica has left", FORMATION_TIMEOUT, |cluster| !cluster.replicas("t", 0).contains(&5));
    assert_eq!(cluster.readable("t"), 4);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_log_continues_without_an_object_that_is_missing() {
    let _machine = lock::machine_shared();
    let (mut cluster, bucket) = start_tiered("tiered-missing");
    cluster.allow_in_log("object");
    cluster.stop(4);
    fs::remove_file(segment(&cluster, 4, 4)).unwrap();
    repair_log(&cluster, 4);
    let mut objects = objects_below(bucket.path());
    objects.sort_by_key(|(_, key)| key.next);
    let (path, key) = objects.iter().find(|(_, key)| key.next.0 > 4).unwrap();
    fs::remove_file(path).unwrap();
    cluster.restart(4);
    cluster.fill("t", 0, 1, 10);
    let from_local = cluster.run_command("consume t --from 4 --until-end --format %o");
    assert_eq!(
        Vec::from_iter(from_local.lines().map(|line| line.parse::<i64>().unwrap())),
        Vec::from_iter(key.next.0..9)
    );
}

/// If tiered storage were disabled too, the objects would be deleted next.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_cut_off_leader_deletes_no_segment_by_a_local_retention_that_was_lifted() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("tiered-outdated-bucket");
    let mut options = Options::five_nodes().with_proxies().kafka("log.retention.check.interval.ms", "200");
    options.settings.push(format!("store.url = {:?}\nstore.upload_interval_ms = 300", bucket.path()));
    let mut cluster = Cluster::start_with("tiered-outdated", options);
    let mut controller = -1;
    cluster.wait("the metadata quorum has a leader", FORMATION_TIMEOUT, |cluster| {
        let status: serde_json::Value = cluster.run_command("cluster status --json").parse().unwrap();
        controller = status["metadata_leader"].as_i64().unwrap_or(-1) as i32;
        controller > 0
    });
    let leader = controller % 5 + 1;
    cluster.create_on_nodes("t", &[&[leader]], &TIERED_TOPIC_CONFIGS);
    cluster.wait_healthy(FORMATION_TIMEOUT);

    cluster.network_faults().block_between(controller, leader);
    alter(&mut cluster.connect(controller), "t", &[("local.retention.ms", "-2")]);
    cluster.wait("a record is acknowledged", FORMATION_TIMEOUT, |cluster| {
        cluster.connect(leader).produce("t", 0, batch(&["a"])).is_ok_and(|one| one.error == ErrorCode::None)
    });
    cluster.wait("it is uploaded", FORMATION_TIMEOUT, |cluster| {
        matches!(list_offset(&mut cluster.connect(leader), "t", 0, -5), (0, 0..))
    });
    std::thread::sleep(Duration::from_secs(3));
    cluster.network_faults().heal();
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.wait("the leader reports its local start", FORMATION_TIMEOUT, |cluster| {
        let (code, local_start) = list_offset(&mut cluster.connect(leader), "t", 0, -4);
        assert!(code != 0 || local_start == 0, "the segments below offset {local_start} were deleted");
        code == 0
    });

    cluster.run_command("topic alter t --config local.retention.ms=1");
    wait_until_remote(&mut cluster.connect(leader), "t", 0);
}
