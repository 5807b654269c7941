//! Data stored by the first version with transactions must open without loss and remain usable. The fixture
//! has three transactions: one committed, one aborted, and one that was still open when the broker was
//! killed. The open transaction includes a group's offset commit.
//!
//! To regenerate the archive, run: `cargo test -p chronik-tests --test together writes_the_transactions --
//! --ignored`

use std::collections::HashMap;

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::Broker;
use chronik_tests::process::eventually;
use chronik_tests::topics::create;
use chronik_tests::transactions::{
    GROUP_KEY_TYPE, READ_COMMITTED, READ_UNCOMMITTED, TIMEOUT, TransactionalProducer, committed_offset,
    end_offset, fetch, find_coordinator,
};
use chronik_tests::{http, lock, paths, stored};

const FIXTURE_COMMIT: &str = "981331b";
const TRANSACTIONAL_ID: &str = "writer";

/// Returns a writer with the transactional id's current producer id and epoch.
fn resume_producer(broker: &Broker) -> TransactionalProducer {
    let mut found = None;
    eventually("the transactional id is loaded", TIMEOUT, || {
        let (_, body) = http::get(&broker.admin_address(), "/v1/transactions").expect("a response");
        let body: serde_json::Value = serde_json::from_str(&body).expect("the response is JSON");
        let transaction = &body["transactions"][0];
        found = transaction["producer_id"].as_i64().zip(transaction["producer_epoch"].as_i64());
        found.is_some()
    });
    let (producer, epoch) = found.expect("the transactional id was found");
    let epoch = i16::try_from(epoch).expect("an epoch");
    TransactionalProducer {
        connection: broker.connect(),
        transactional_id: TRANSACTIONAL_ID.to_owned(),
        producer_id: producer,
        epoch,
        transaction_version: 2,
        sequences: HashMap::new(),
    }
}

#[test]
fn stored_transactions_open_intact_and_can_be_completed() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("stored-transactions");
    let mut broker = stored::start_broker(FIXTURE_COMMIT, directory.path());
    let mut consumer = broker.connect();
    consumer.ensure_topic("orders");
    assert_eq!(end_offset(&mut consumer, "orders", READ_UNCOMMITTED), 5);
    assert_eq!(fetch(&mut consumer, "orders", 0, 0), (4, true, vec![2]));
    find_coordinator(&mut consumer, GROUP_KEY_TYPE, "readers");
    eventually("the group is loaded", TIMEOUT, || {
        committed_offset(&mut consumer, "readers", "orders", false) == (0, 1)
    });
    assert_eq!(
        committed_offset(&mut consumer, "readers", "orders", true).0,
        ErrorCode::UnstableOffsetCommit as i16
    );

    let mut txn_producer = resume_producer(&broker);
    assert_eq!(txn_producer.end_transaction(true), 0);
    for _ in 0..2 {
        let mut consumer = broker.connect();
        consumer.ensure_topic("orders");
        eventually("the transaction is committed", TIMEOUT, || {
            end_offset(&mut consumer, "orders", READ_COMMITTED) == 6
        });
        assert_eq!(fetch(&mut consumer, "orders", 0, 0), (6, true, vec![2]));
        eventually("the offset commit is visible", TIMEOUT, || {
            committed_offset(&mut consumer, "readers", "orders", true) == (0, 2)
        });
        broker.kill();
        broker.restart();
    }
    broker.connect().ensure_topic("orders");
    assert_eq!(resume_producer(&broker).produce("orders", "6"), 0);
}

#[test]
#[ignore = "regenerates the fixture"]
fn on_demand_writes_the_transactions() {
    let broker = Broker::start_with("stored-transactions", stored::options());
    let mut consumer = broker.connect();
    create(&mut consumer, "orders", 1, &[]);
    find_coordinator(&mut consumer, GROUP_KEY_TYPE, "readers");
    let mut txn_producer = TransactionalProducer::start(&broker, TRANSACTIONAL_ID);
    // Write offsets 0 and 2, each followed by its marker, and offset 4, whose transaction stays open.
    for (offset, end) in [(1, Some(true)), (9, Some(false)), (2, None)] {
        eventually("TxnOffsetCommit succeeds", TIMEOUT, || {
            txn_producer.commit_offset("readers", "orders", offset) == 0
        });
        assert_eq!(txn_producer.produce("orders", "a value"), 0);
        if let Some(should_commit) = end {
            let end = end_offset(&mut consumer, "orders", READ_UNCOMMITTED);
            assert_eq!(txn_producer.end_transaction(should_commit), 0);
            eventually("the marker is written", TIMEOUT, || {
                end_offset(&mut consumer, "orders", READ_COMMITTED) == end + 1
            });
        }
    }
    // Wait until some of the data has reached the partition files.
    std::thread::sleep(std::time::Duration::from_secs(3));
    stored::save_fixture(FIXTURE_COMMIT, broker);
}
