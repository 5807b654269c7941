//! Deduplication must work for a very large number of idempotent producers on one partition, across
//! DeleteRecords, kill -9 and restarts.
//!
//! `CHRONIK_TEST_PRODUCERS=1000000` sets the number of producers. The default yields more than 1 MiB of
//! producer state.

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::Broker;
use chronik_tests::records::idempotent_batch;
use chronik_tests::topics::delete_records;
use chronik_tests::transactions::{READ_UNCOMMITTED, end_offset};
use chronik_tests::{env_number, lock, report};

/// Requests in flight at once.
const IN_FLIGHT_MAX: usize = 200;

/// Sends the first batch of each producer. Producer `n` must get offset `n`.
fn send(broker: &Broker, producers: &[i64]) {
    let mut connection = broker.connect();
    connection.ensure_topic("orders");
    for ids in producers.chunks(IN_FLIGHT_MAX) {
        let send = |id: &i64| {
            connection.send_produce("orders", 0, idempotent_batch(*id, 0, 0, &["v"])).expect("sent")
        };
        let headers: Vec<_> = ids.iter().map(send).collect();
        for (id, header) in ids.iter().zip(&headers) {
            let response = connection.produce_response(header).expect("a response");
            assert_eq!((response.error, response.base_offset), (ErrorCode::None, *id));
        }
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_retry_is_stored_once_among_very_many_producers() {
    let _machine = lock::machine_shared();
    let count = env_number::<i64>("CHRONIK_TEST_PRODUCERS").unwrap_or(25_000);
    let mut broker = Broker::start("many-producers");
    send(&broker, &(0..count).collect::<Vec<_>>());
    let sample: Vec<i64> = (0..count).step_by(97).collect();
    send(&broker, &sample);
    report(&format!("{count} producers: {} MB resident", broker.process().resident_bytes() / 1_000_000));

    delete_records(&mut broker.connect(), "orders", count - 10);
    for is_killed in [true, false, true] {
        if is_killed {
            broker.kill()
        } else {
            broker.stop_cleanly()
        }
        broker.restart();
        send(&broker, &sample);
    }
    assert_eq!(end_offset(&mut broker.connect(), "orders", READ_UNCOMMITTED), count);
}
