//! Tests what consumers and zombie producers see at transaction boundaries. The tests send requests in orders
//! that no client library would use.

use std::time::{Duration, Instant};

use chronik_net::codec::{ApiKey, ErrorCode};
use chronik_tests::broker::Broker;
use chronik_tests::lock;
use chronik_tests::process::eventually;
use chronik_tests::records::batch;
use chronik_tests::topics::{create, delete, str_bytes};
use chronik_tests::transactions::{
    GROUP_KEY_TYPE, READ_COMMITTED, READ_UNCOMMITTED, TIMEOUT, TransactionalProducer, committed_offset,
    end_offset, fetch, find_coordinator,
};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};

#[test]
fn read_committed_consumer_waits_at_the_last_stable_offset() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("transaction-edges-readers");
    let mut consumer = broker.connect();
    consumer.ensure_topic("orders");
    let mut producer = TransactionalProducer::start(&broker, "writer");
    let mut other = TransactionalProducer::start(&broker, "other");
    assert_eq!(producer.produce("orders", "0"), 0);
    assert_eq!(other.produce("orders", "1"), 0);
    assert_eq!(consumer.produce("orders", 0, batch(&["2"])).expect("a response").error, ErrorCode::None);
    assert_eq!(end_offset(&mut consumer, "orders", READ_UNCOMMITTED), 3);
    assert_eq!(end_offset(&mut consumer, "orders", READ_COMMITTED), 0);
    assert_eq!(fetch(&mut consumer, "orders", 0, 0), (0, false, vec![]));

    // A fetch that is waiting at the last stable offset is woken by the marker.
    let mut waiting = broker.connect();
    let (started, fetch_thread) =
        (Instant::now(), std::thread::spawn(move || fetch(&mut waiting, "orders", 0, 15_000)));
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(producer.end_transaction(true), 0);
    assert_eq!(fetch_thread.join().expect("the reader ends"), (1, true, vec![]));
    assert!(started.elapsed() < Duration::from_secs(10), "the marker did not wake the waiting fetch");

    // Offset 3 is the first transaction's marker, and offset 4 the second's.
    assert_eq!(other.end_transaction(false), 0);
    eventually("the last stable offset reaches the log end", TIMEOUT, || {
        end_offset(&mut consumer, "orders", READ_COMMITTED) == 5
    });
    assert_eq!(other.produce("orders", "5"), 0);
    assert_eq!(other.end_transaction(true), 0);
    eventually("the last stable offset reaches the log end", TIMEOUT, || {
        end_offset(&mut consumer, "orders", READ_COMMITTED) == 7
    });
    for (offset, aborted) in [(0, vec![1]), (1, vec![1]), (2, vec![1]), (4, vec![1]), (5, vec![])] {
        assert_eq!(fetch(&mut consumer, "orders", offset, 0), (7, true, aborted), "from {offset}");
    }
}

#[test]
fn zombie_producer_is_fenced() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("transaction-edges-zombies");
    let mut consumer = broker.connect();
    consumer.ensure_topic("orders");
    let mut old = TransactionalProducer::start(&broker, "writer");
    assert_eq!(old.produce("orders", "0"), 0);
    let mut new = TransactionalProducer::start(&broker, "writer");
    assert_eq!((new.producer_id, new.epoch > old.epoch), (old.producer_id, true));
    assert_eq!(old.produce("orders", "late"), ErrorCode::InvalidProducerEpoch as i16);
    assert_eq!(old.end_transaction(true), ErrorCode::ProducerFenced as i16);
    // The old producer's records are aborted.
    eventually("the last stable offset reaches the log end", TIMEOUT, || {
        end_offset(&mut consumer, "orders", READ_COMMITTED) == 2
    });
    assert_eq!(fetch(&mut consumer, "orders", 0, 0), (2, true, vec![0]));

    // Send a delayed record after its transaction has ended, and again after the next one has begun.
    assert_eq!(new.produce("orders", "1"), 0);
    let stale_state = (new.epoch, new.sequences.clone());
    assert_eq!(new.end_transaction(true), 0);
    for has_next_transaction in [false, true] {
        if has_next_transaction {
            assert_eq!(new.produce("orders", "2"), 0);
        }
        let current_state = (new.epoch, new.sequences.clone());
        (new.epoch, new.sequences) = stale_state.clone();
        assert_eq!(new.produce("orders", "late"), ErrorCode::InvalidProducerEpoch as i16);
        (new.epoch, new.sequences) = current_state;
    }
    assert_eq!(new.end_transaction(true), 0);
    eventually("no transaction is left open", TIMEOUT, || {
        end_offset(&mut consumer, "orders", READ_COMMITTED)
            == end_offset(&mut consumer, "orders", READ_UNCOMMITTED)
    });
}

#[test]
fn transactional_offset_commits_take_effect_only_on_commit() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("transaction-edges-positions");
    let mut consumer = broker.connect();
    consumer.ensure_topic("orders");
    let mut producer = TransactionalProducer::start(&broker, "writer");
    find_coordinator(&mut consumer, GROUP_KEY_TYPE, "readers");
    let unstable = ErrorCode::UnstableOffsetCommit as i16;
    let mut before = -1;
    for (offset, should_commit) in [(10, false), (20, true), (30, false)] {
        eventually("TxnOffsetCommit succeeds", TIMEOUT, || {
            producer.commit_offset("readers", "orders", offset) == 0
        });
        assert_eq!(committed_offset(&mut consumer, "readers", "orders", true).0, unstable);
        assert_eq!(committed_offset(&mut consumer, "readers", "orders", false), (0, before));
        assert_eq!(producer.end_transaction(should_commit), 0);
        before = if should_commit { offset } else { before };
        eventually("the marker is written", TIMEOUT, || {
            committed_offset(&mut consumer, "readers", "orders", true) == (0, before)
        });
    }
}

#[test]
fn deleting_a_topic_keeps_the_transaction_open_and_the_recreated_topic_gets_no_marker() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("transaction-edges-topics");
    let mut consumer = broker.connect();
    create(&mut consumer, "orders", 1, &[]);
    create(&mut consumer, "gone", 1, &[]);
    let mut producer = TransactionalProducer::start(&broker, "writer");
    assert_eq!(producer.produce("orders", "0"), 0);
    assert_eq!(producer.produce("gone", "0"), 0);
    delete(&mut consumer, "gone");
    create(&mut consumer, "gone", 1, &[]);
    assert_eq!(producer.end_transaction(true), 0);
    eventually("the transaction is committed in the remaining topic", TIMEOUT, || {
        end_offset(&mut consumer, "orders", READ_COMMITTED) == 2
    });
    assert_eq!(producer.produce("orders", "1"), 0, "the producer can continue");
    assert_eq!(end_offset(&mut consumer, "gone", READ_UNCOMMITTED), 0);
}

#[test]
fn delete_records_keeps_the_transaction_open() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("transaction-edges-deleted");
    let mut consumer = broker.connect();
    consumer.ensure_topic("orders");
    let mut producer = TransactionalProducer::start(&broker, "writer");
    for value in ["0", "1", "2"] {
        assert_eq!(producer.produce("orders", value), 0);
    }
    let partition = DeleteRecordsPartition::default().with_offset(2);
    let topic = DeleteRecordsTopic::default().with_name(str_bytes("orders").into());
    let request = DeleteRecordsRequest::default()
        .with_timeout_ms(10_000)
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    let response: DeleteRecordsResponse =
        consumer.request(ApiKey::DeleteRecords, 2, &request).expect("a response");
    let deleted = &response.topics[0].partitions[0];
    assert_eq!((deleted.error_code, deleted.low_watermark), (0, 2));
    // The rest of the transaction is still open.
    assert_eq!(fetch(&mut consumer, "orders", 2, 0), (2, false, vec![]));
    assert_eq!(producer.end_transaction(false), 0);
    eventually("the last stable offset reaches the log end", TIMEOUT, || {
        end_offset(&mut consumer, "orders", READ_COMMITTED) == 4
    });
    let (_, records, aborted) = fetch(&mut consumer, "orders", 2, 0);
    assert!(records && aborted.len() == 1, "the rest of the transaction must be aborted: {aborted:?}");
}

/// Resumes an open transaction, as Flink does when it restores from a checkpoint.
#[test]
fn open_transaction_survives_reconnect_and_broker_restart() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("transaction-edges-resumed");
    broker.connect().ensure_topic("orders");
    let mut producer = TransactionalProducer::start(&broker, "writer");
    assert_eq!(producer.produce("orders", "0"), 0);
    broker.kill();
    broker.restart();
    let mut consumer = broker.connect();
    assert_eq!(end_offset(&mut consumer, "orders", READ_COMMITTED), 0);
    let mut resumed = TransactionalProducer { connection: broker.connect(), ..producer };
    let mut error_code = 0;
    eventually("the coordinator is available again", TIMEOUT, || {
        error_code = resumed.end_transaction(true);
        ![ErrorCode::CoordinatorNotAvailable, ErrorCode::CoordinatorLoadInProgress, ErrorCode::NotCoordinator]
            .iter()
            .any(|error| *error as i16 == error_code)
    });
    assert_eq!(error_code, 0);
    eventually("the transaction is committed", TIMEOUT, || {
        end_offset(&mut consumer, "orders", READ_COMMITTED) == 2
    });
    assert_eq!(fetch(&mut consumer, "orders", 0, 0), (2, true, vec![]));
    assert_eq!(resumed.produce("orders", "1"), 0);
}
