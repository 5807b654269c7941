//! Deletes and re-creates a topic while a transaction is open. No state of the old topic may apply to the new
//! one.

use chronik_net::codec::ApiKey;
use chronik_tests::broker::Broker;
use chronik_tests::lock;
use chronik_tests::process::eventually;
use chronik_tests::topics::{create, delete, str_bytes};
use chronik_tests::transactions::{
    GROUP_KEY_TYPE, READ_COMMITTED, TIMEOUT, TransactionalProducer, committed_offset, end_offset, fetch,
    find_coordinator,
};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};

fn recreate(broker: &Broker) {
    delete(&mut broker.connect(), "orders");
    create(&mut broker.connect(), "orders", 1, &[]);
}

/// Sends AddPartitionsToTxn, as a client with transaction version 1 does before its first write.
fn add_partition(producer: &mut TransactionalProducer) {
    let topic =
        AddPartitionsToTxnTopic::default().with_name(str_bytes("orders").into()).with_partitions(vec![0]);
    let request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(str_bytes(&producer.transactional_id).into())
        .with_v3_and_below_producer_id(producer.producer_id.into())
        .with_v3_and_below_producer_epoch(producer.epoch)
        .with_v3_and_below_topics(vec![topic]);
    eventually("the partition is added", TIMEOUT, || {
        let response: AddPartitionsToTxnResponse =
            producer.connection.request(ApiKey::AddPartitionsToTxn, 3, &request).expect("a response");
        response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code == 0
    });
}

#[test]
fn a_record_in_the_new_topic_gets_the_marker_of_its_transaction() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("recreated-in-transaction");
    create(&mut broker.connect(), "orders", 1, &[]);
    for (version, should_commit, should_restart) in
        [(1, true, false), (1, false, true), (2, true, true), (2, false, false)]
    {
        let mut producer =
            TransactionalProducer::start(&broker, &format!("writer-{version}-{should_commit}"));
        producer.transaction_version = version;
        if version == 1 {
            add_partition(&mut producer);
        }
        eventually("the old topic accepts a record", TIMEOUT, || producer.produce("orders", "old") == 0);
        recreate(&broker);
        if version == 2 {
            // With transaction version 2, a partition accepts only sequence 0 from an unknown producer, as in
            // Kafka.
            producer.sequences.clear();
        }
        eventually("the new topic accepts a record", TIMEOUT, || producer.produce("orders", "new") == 0);
        if should_restart {
            broker.kill();
            broker.restart();
            producer.connection = broker.connect();
            producer.connection.ensure_topic("orders");
        }
        eventually("the transaction ends", TIMEOUT, || producer.end_transaction(should_commit) == 0);
        let mut consumer = broker.connect();
        eventually("the marker arrives", TIMEOUT, || {
            end_offset(&mut consumer, "orders", READ_COMMITTED) == 2
        });
        let aborted = if should_commit { vec![] } else { vec![0] };
        assert_eq!(fetch(&mut consumer, "orders", 0, 0), (2, true, aborted), "version {version}");
    }
}

#[test]
fn an_offset_of_the_old_topic_is_not_committed_for_the_new_one() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("recreated-under-offsets");
    create(&mut broker.connect(), "orders", 1, &[]);
    create(&mut broker.connect(), "other", 1, &[]);
    find_coordinator(&mut broker.connect(), GROUP_KEY_TYPE, "readers");
    let mut producer = TransactionalProducer::start(&broker, "writer");
    for topic in ["orders", "other"] {
        eventually("TxnOffsetCommit succeeds", TIMEOUT, || producer.commit_offset("readers", topic, 7) == 0);
    }
    recreate(&broker);
    assert_eq!(producer.end_transaction(true), 0);
    for _ in 0..2 {
        let mut consumer = broker.connect();
        eventually("the offset of the other topic is committed", TIMEOUT, || {
            committed_offset(&mut consumer, "readers", "other", true) == (0, 7)
        });
        assert_eq!(committed_offset(&mut consumer, "readers", "orders", true), (0, -1));
        broker.kill();
        broker.restart();
    }
}
