//! Transactions meet recovered or repaired coordinators, and partitions that have lost their markers.

use chronik_net::codec::ApiKey;
use chronik_tests::topics::str_bytes;
use chronik_tests::transactions::end_offset;
use chronik_wal::producer_state::{ProducerLimits, ProducerTable};
use chronik_wal::types::KafkaOffset;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse};

use super::recoveries::recover_on_node_3;
use super::*;

/// Starts a cluster whose only transaction coordinator is on these nodes.
fn start_with_coordinator(name: &str, nodes: &[i32]) -> Cluster {
    let mut cluster =
        Cluster::start_with(name, Options::five_nodes().kafka("transaction.state.log.num.partitions", "1"));
    find_coordinator(&mut cluster.connect(1), 1, "mover");
    cluster.reassign("__transaction_state", nodes);
    cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("0 offline, 0 under-replicated, 0 reassigning")
            && cluster.replicas("__transaction_state", 0) == nodes
    });
    cluster
}

fn start_producer(cluster: &mut Cluster) -> (i64, i16) {
    cluster.start_transactional_producer("mover")
}

/// Writes a record to `t`, also if its leader or the coordinator changes meanwhile.
fn produce_record(cluster: &mut Cluster, producer: &mut TransactionalProducer, value: &str) {
    cluster.wait("the record is accepted", FORMATION_TIMEOUT, |cluster| {
        cluster.running_ids().into_iter().any(|node| {
            producer.connection = cluster.connect(node);
            producer.produce("t", value) == 0
        })
    });
}

/// Ends the transaction, also if the coordinator changes meanwhile.
fn end_transaction(cluster: &mut Cluster, producer: &mut TransactionalProducer, commits: bool) {
    cluster.wait("the transaction has ended", FORMATION_TIMEOUT, |cluster| {
        cluster.running_ids().into_iter().any(|node| {
            producer.connection = cluster.connect(node);
            producer.end_transaction(commits) == 0
        })
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_recovered_transaction_coordinator_gives_out_no_epoch_again() {
    let _machine = lock::machine_shared();
    for is_offline in [false, true] {
        let mut cluster = start_with_coordinator("recovered-epochs", &[3, 4, 5]);
        let mut producers = vec![start_producer(&mut cluster)];
        cluster.run_command("cluster move-leader __transaction_state 0 3");
        cluster.stop(3);
        producers.push(start_producer(&mut cluster));
        if is_offline {
            [1, 2, 4, 5].into_iter().for_each(|node| cluster.kill(node));
            let arguments = ["cluster", "recover", "--unsafe", "--yes", "--data-dir"];
            program::run("recover", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(3)));
            cluster.restart(3);
        } else {
            recover_on_node_3(&mut cluster, "__transaction_state");
        }
        let next = start_producer(&mut cluster);
        assert!(producers.iter().all(|earlier| earlier.0 != next.0), "{next:?} follows {producers:?}");
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_repaired_transaction_coordinator_gives_out_no_epoch_again() {
    let _machine = lock::machine_shared();
    let options =
        Options { shards: vec![4], ..Options::default() }.kafka("transaction.state.log.num.partitions", "1");
    let mut cluster = Cluster::start_with("repaired-epochs", options);
    find_coordinator(&mut cluster.connect(1), 1, "mover");
    let earlier = start_producer(&mut cluster);
    cluster.stop(1);
    // Without its WAL, the node cannot know how much it has lost.
    (1..4).for_each(|shard| fs::remove_dir_all(cluster.data_dir(1).join(format!("wal/{shard}"))).unwrap());
    repair_log(&cluster, 1);
    assert!(cluster.data_dir(1).join("repaired.__transaction_state-0").exists());
    cluster.restart(1);
    let next = start_producer(&mut cluster);
    assert_ne!(next.0, earlier.0);
    cluster.stop(1);
    cluster.restart(1);
    assert_eq!(start_producer(&mut cluster), (next.0, next.1 + 1), "the loss is announced once");
}

/// Starts a single node with the topic `t` and a transactional producer.
pub(super) fn start_alone(
    name: &str,
    options: Options,
    configs: &[(&str, &str)],
) -> (Cluster, TransactionalProducer) {
    let options = Options { shards: vec![4], ..options }.kafka("transaction.state.log.num.partitions", "1");
    let mut cluster = Cluster::start_with(name, options);
    cluster.create_on_nodes("t", &[&[1]], configs);
    find_coordinator(&mut cluster.connect(1), 1, "mover");
    let ((producer_id, epoch), connection) = (start_producer(&mut cluster), cluster.connect(1));
    let (transactional_id, sequences) = ("mover".to_owned(), HashMap::new());
    let transaction_version = 2;
    (
        cluster,
        TransactionalProducer {
            connection,
            transactional_id,
            producer_id,
            epoch,
            transaction_version,
            sequences,
        },
    )
}

/// Removes the WALs of the shards that do not have the metadata log, and repairs the single node.
pub(super) fn lose_wals(cluster: &mut Cluster) {
    cluster.stop(1);
    (1..4).for_each(|shard| fs::remove_dir_all(cluster.data_dir(1).join(format!("wal/{shard}"))).unwrap());
    repair_log(cluster, 1);
    cluster.restart(1);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn deleted_and_aborted_records_do_not_return_when_the_wal_is_lost() {
    let _machine = lock::machine_shared();
    let (mut cluster, mut producer) = start_alone("deleted-without-wal", Options::default(), &SMALL_SEGMENTS);
    assert_eq!((producer.produce("t", "aborted"), producer.end_transaction(false)), (0, 0));
    eventually("the marker is written", FORMATION_TIMEOUT, || {
        end_offset(&mut producer.connection, "t", 1) == 2
    });
    cluster.fill("t", 0, 1, 600_000);
    delete_records(&mut cluster.connect(1), "t", 2);
    (0..2).for_each(|_| cluster.fill("t", 0, 1, 600_000));
    cluster.wait("the records are in the files", FORMATION_TIMEOUT, |cluster| {
        cluster.data_dir(1).join(format!("data/t-0/{:020}.log", 4)).exists()
    });
    lose_wals(&mut cluster);
    let offsets = cluster.run_command("consume t --from beginning --until-end --format %o");
    assert_eq!(offsets.lines().next(), Some("2"));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn aborted_records_stay_aborted_when_their_deletion_is_lost_with_the_wal() {
    let _machine = lock::machine_shared();
    let (mut cluster, mut producer) = start_alone("deletion-in-wal", Options::default(), &SMALL_SEGMENTS);
    assert_eq!((producer.produce("t", "aborted"), producer.end_transaction(false)), (0, 0));
    eventually("the marker is written", FORMATION_TIMEOUT, || {
        end_offset(&mut producer.connection, "t", 1) == 2
    });
    (0..3).for_each(|_| cluster.fill("t", 0, 1, 600_000));
    let directory = cluster.data_dir(1).join("data/t-0");
    eventually("the records are in the files", FORMATION_TIMEOUT, || {
        directory.join(format!("{:020}.log", 4)).exists()
    });
    cluster.stop(1);
    // As if the snapshots were written after a deletion whose entry has not reached the files.
    let paths = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
    let snapshots: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|one| one == "snapshot")).collect();
    assert!(!snapshots.is_empty());
    for path in &snapshots {
        let bytes = fs::read(path).unwrap();
        let mut producers = ProducerTable::decode_snapshot(&bytes, ProducerLimits::default(), 0).unwrap();
        producers.advance_log_start(KafkaOffset(2));
        fs::write(path, producers.encode_snapshot()).unwrap();
    }
    (1..4).for_each(|shard| fs::remove_dir_all(cluster.data_dir(1).join(format!("wal/{shard}"))).unwrap());
    repair_log(&cluster, 1);
    cluster.restart(1);
    cluster.fill("t", 0, 1, 10);
    let (_, has_records, aborted) = fetch(&mut cluster.connect(1), "t", 0, 0);
    assert_eq!((has_records, aborted), (true, vec![0]));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_commands_name_the_newest_offsets_that_are_lost_with_a_wal() {
    let _machine = lock::machine_shared();
    let (mut cluster, _) = start_alone("announced-without-wal", Options::default(), &SMALL_SEGMENTS);
    (0..5).for_each(|_| cluster.fill("t", 0, 1, 600_000));
    let data_dir = cluster.data_dir(1);
    let segment = |offset: i64| data_dir.join(format!("data/t-0/{offset:020}.log"));
    eventually("the files are up to date", FORMATION_TIMEOUT, || segment(4).exists());
    cluster.stop(1);
    // As after retention, when the entry of the deletion is lost with the WAL.
    ["log", "raft"]
        .iter()
        .for_each(|extension| fs::remove_file(segment(0).with_extension(extension)).unwrap());
    (1..4).for_each(|shard| fs::remove_dir_all(data_dir.join(format!("wal/{shard}"))).unwrap());
    let assert_announced = |command: &str, text: &str| {
        let mut server = Command::new(server_binary());
        let output = server.args(command.split(' ')).arg("--data-dir").arg(&data_dir).output().unwrap();
        let output = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.lines().any(|line| line.contains("t-0") && line.contains(text)), "{output}");
    };
    assert_announced("log repair", "any from offset 5 on");
    fs::File::options().write(true).open(segment(2)).unwrap().write_all_at(b"y", 300_000).unwrap();
    assert_announced("log repair", "offsets 2..4 and any later ones");
    assert_announced("cluster recover --unsafe", "2..4 are DELETED");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_partition_that_was_restarted_empty_keeps_its_leader_epoch_when_the_wal_is_lost() {
    let _machine = lock::machine_shared();
    let mut cluster = start("epoch-without-wal");
    cluster.create_on_nodes("t", &[&[5]], &[]);
    cluster.stop(1);
    [2, 3, 4, 5].into_iter().for_each(|node| cluster.kill(node));
    let arguments = ["cluster", "recover", "--unsafe", "--yes", "--data-dir"];
    program::run("recover", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(1)));
    cluster.restart(1);
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 5 --accept-loss")
            .1
            .contains("recovered 1")
    });
    assert_eq!(cluster.readable("t"), 0);
    lose_wals(&mut cluster);
    let (_, offset) = cluster.produce("t", 0, &["new"]);
    let fetched = cluster.connect(1).fetch("t", 0, offset, 0).unwrap();
    assert!(chronik_wal::batch::peek(&fetched.records[0]).unwrap().leader_epoch.0 > 100_000);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_recovered_transaction_coordinator_commits_no_transaction_that_it_may_not_know_whole() {
    let _machine = lock::machine_shared();
    // The surviving copy has the previous transaction of the same epoch, or only the first partition of this one.
    for (transaction_version, is_first_committed) in [(1, true), (2, false)] {
        let mut cluster = start_with_coordinator("recovered-commit", &[3, 4, 5]);
        for topic in ["t", "u"] {
            cluster.create_on_nodes(topic, &[&[1]], &[]);
        }
        let start = |cluster: &mut Cluster| {
            let (producer_id, epoch) = start_producer(cluster);
            let (transactional_id, sequences) = ("mover".to_owned(), HashMap::new());
            let connection = cluster.connect(1);
            TransactionalProducer {
                connection,
                transactional_id,
                producer_id,
                epoch,
                transaction_version,
                sequences,
            }
        };
        let produce = |cluster: &mut Cluster, producer: &mut TransactionalProducer, topic| {
            cluster.wait("the record is accepted", FORMATION_TIMEOUT, |cluster| {
                if transaction_version == 1 {
                    for node in cluster.running_ids() {
                        producer.connection = cluster.connect(node);
                        producer.add_partition(topic);
                    }
                }
                producer.connection = cluster.connect(1);
                producer.produce(topic, "a") == 0
            });
        };
        let commit = |cluster: &mut Cluster, producer: &mut TransactionalProducer| {
            let mut error = 0;
            cluster.wait("a coordinator responds", FORMATION_TIMEOUT, |cluster| {
                cluster.running_ids().into_iter().any(|node| {
                    producer.connection = cluster.connect(node);
                    error = producer.end_transaction(true);
                    [0, ErrorCode::ProducerFenced.code(), ErrorCode::InvalidProducerEpoch.code()]
                        .contains(&error)
                })
            });
            error
        };
        let mut producer = start(&mut cluster);
        produce(&mut cluster, &mut producer, "t");
        if is_first_committed {
            assert_eq!(commit(&mut cluster, &mut producer), 0);
        }
        cluster.run_command("cluster move-leader __transaction_state 0 3");
        cluster.stop(3);
        produce(&mut cluster, &mut producer, "u");
        recover_on_node_3(&mut cluster, "__transaction_state");
        assert_ne!(commit(&mut cluster, &mut producer), 0, "version {transaction_version}");
        let mut successor = start(&mut cluster);
        produce(&mut cluster, &mut successor, "t");
        assert_eq!(commit(&mut cluster, &mut successor), 0);
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_next_transaction_does_not_commit_records_whose_abort_marker_was_lost() {
    [true, false].into_iter().for_each(lose_an_abort_marker);
}

/// The next transaction writes its record after the recovery, or before it and so only to the lost replicas.
fn lose_an_abort_marker(writes_after_recovery: bool) {
    let _machine = lock::machine_shared();
    let mut cluster = start_with_coordinator("lost-marker", &[1, 2, 3]);
    cluster.run_command("cluster move-leader __transaction_state 0 1");
    cluster.create_on_nodes("t", &[&[3, 4, 5]], &[]);
    let (producer_id, epoch) = start_producer(&mut cluster);
    let mut producer = TransactionalProducer {
        connection: cluster.connect(1),
        transactional_id: "mover".to_owned(),
        producer_id,
        epoch,
        transaction_version: 2,
        sequences: HashMap::new(),
    };
    produce_record(&mut cluster, &mut producer, "aborted");
    cluster.run_command("cluster move-leader t 0 3");
    cluster.stop(3);
    end_transaction(&mut cluster, &mut producer, false);
    // A new producer starts only once the marker is written.
    (producer.producer_id, producer.epoch) = start_producer(&mut cluster);
    if !writes_after_recovery {
        produce_record(&mut cluster, &mut producer, "lost");
    }
    recover_on_node_3(&mut cluster, "t");
    if writes_after_recovery {
        produce_record(&mut cluster, &mut producer, "committed");
    }
    end_transaction(&mut cluster, &mut producer, true);
    start_producer(&mut cluster);
    cluster.run_command("cluster move-leader t 0 3");
    let (stable_offset, _, aborted) = fetch(&mut cluster.connect(3), "t", 0, 0);
    assert_eq!((stable_offset, aborted), (if writes_after_recovery { 4 } else { 2 }, vec![0]));
}

/// Creates `t` on node 1, and writes two records in a transaction, each in a segment of its own.
fn start_with_open_transaction(name: &str) -> (Cluster, TransactionalProducer) {
    let mut cluster = start_with_coordinator(name, &[1, 2, 3]);
    cluster.run_command("cluster move-leader __transaction_state 0 1");
    cluster.create_on_nodes("t", &[&[1]], &SMALL_SEGMENTS);
    let (producer_id, epoch) = start_producer(&mut cluster);
    let mut producer = TransactionalProducer {
        connection: cluster.connect(1),
        transactional_id: "mover".to_owned(),
        producer_id,
        epoch,
        transaction_version: 2,
        sequences: HashMap::new(),
    };
    (0..2).for_each(|_| produce_record(&mut cluster, &mut producer, &"x".repeat(600_000)));
    (cluster, producer)
}

/// Commits that transaction, writes four more segments, and stops the node.
fn commit_and_stop(cluster: &mut Cluster, producer: &mut TransactionalProducer) {
    end_transaction(cluster, producer, true);
    start_producer(cluster);
    (0..4).for_each(|_| cluster.fill("t", 0, 1, 600_000));
    cluster.wait("the records are in the files", FORMATION_TIMEOUT, |cluster| {
        cluster.data_dir(1).join(format!("data/t-0/{:020}.log", 6)).exists()
    });
    cluster.stop(1);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_repaired_log_has_the_same_open_transactions_on_every_replica() {
    let _machine = lock::machine_shared();
    let (mut cluster, mut producer) = start_with_open_transaction("marker-cut-off");
    commit_and_stop(&mut cluster, &mut producer);
    fs::remove_file(cluster.data_dir(1).join(format!("data/t-0/{:020}.log", 1))).unwrap();
    repair_log(&cluster, 1);
    cluster.restart(1);
    cluster.fill("t", 0, 1, 10);
    let stable_offset = end_offset(&mut cluster.connect(1), "t", 1);
    cluster.reassign("t", &[2]);
    cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| cluster.replicas("t", 0) == [2]);
    assert_eq!((stable_offset, end_offset(&mut cluster.connect(2), "t", 1)), (0, 0));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_transaction_that_has_ended_in_a_lost_segment_blocks_no_consumer_after_the_repair() {
    let _machine = lock::machine_shared();
    let (mut cluster, mut producer) = start_with_open_transaction("marker-in-lost-segment");
    delete_records(&mut cluster.connect(1), "t", 1);
    cluster.wait("the first segment is deleted", FORMATION_TIMEOUT, |cluster| {
        !oldest_segment(cluster, 1).exists()
    });
    commit_and_stop(&mut cluster, &mut producer);
    for entry in fs::read_dir(cluster.data_dir(1).join("data/t-0")).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().unwrap() == &*format!("{:020}", 1)
            || path.extension().is_some_and(|one| one == "snapshot")
        {
            fs::remove_file(path).unwrap();
        }
    }
    repair_log(&cluster, 1);
    cluster.restart(1);
    assert_eq!(cluster.readable("t"), 4);
    assert_eq!(fetch(&mut cluster.connect(1), "t", 3, 0).0, 7);
}

/// `kafka-transactions find-hanging --broker-id` needs this.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn every_replica_describes_its_open_transactions() {
    let _machine = lock::machine_shared();
    let (mut cluster, _producer) = start_with_open_transaction("describe-on-followers");
    cluster.reassign("t", &[1, 2, 3]);
    let topic = TopicRequest::default().with_name(str_bytes("t").into()).with_partition_indexes(vec![0]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    cluster.wait("all replicas list the transaction", FORMATION_TIMEOUT, |cluster| {
        (1..=3).all(|node| {
            let response: DescribeProducersResponse =
                cluster.connect(node).request(ApiKey::DescribeProducers, 0, &request).unwrap();
            response.topics[0].partitions[0]
                .active_producers
                .iter()
                .any(|one| one.current_txn_start_offset == 0)
        })
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_recovery_names_the_offset_from_which_transactions_are_open() {
    let _machine = lock::machine_shared();
    let mut cluster = start_with_coordinator("open-transactions", &[1, 2, 3]);
    cluster.create_on_nodes("t", &[&[5]], &SMALL_SEGMENTS);
    let (producer_id, epoch) = start_producer(&mut cluster);
    let mut producer = TransactionalProducer {
        connection: cluster.connect(1),
        transactional_id: "mover".to_owned(),
        producer_id,
        epoch,
        transaction_version: 2,
        sequences: HashMap::new(),
    };
    let warning = |cluster: &Cluster| {
        let mut command = Command::new(server_binary());
        command.args(["cluster", "recover", "--unsafe", "--data-dir"]).arg(cluster.data_dir(5));
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };
    produce_record(&mut cluster, &mut producer, "committed");
    end_transaction(&mut cluster, &mut producer, true);
    eventually("the marker is written", FORMATION_TIMEOUT, || {
        end_offset(&mut cluster.connect(5), "t", 1) == 2
    });
    cluster.stop(5);
    assert!(warning(&cluster).contains("WARNING") && !warning(&cluster).contains("OPEN"));
    cluster.restart(5);
    produce_record(&mut cluster, &mut producer, "in doubt");
    // The record is in the WAL, and then in a segment that is followed by others.
    cluster.kill(5);
    assert!(warning(&cluster).contains("OPEN in t-0 from offset 2."), "{}", warning(&cluster));
    cluster.restart(5);
    cluster.fill("t", 0, 3, 600_000);
    cluster.stop(5);
    assert!(warning(&cluster).contains("OPEN in t-0 from offset 2."), "{}", warning(&cluster));
}
