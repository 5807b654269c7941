//! Tests of markers, timeouts and coordinator failovers.

use super::*;

/// Opens a transaction with two partitions and returns its producer.
fn open(bench: &mut Harness, version: i16) -> ProducerEpoch {
    let TransactionResponse::Producer(producer) = bench.init(None) else { panic!("no producer") };
    assert_eq!(bench.begin(producer, version), TransactionResponse::Added);
    producer
}

#[test]
fn a_commit_decision_survives_a_failover() {
    let mut bench = Harness::new();
    let known = open(&mut bench, 2);
    assert_eq!(bench.end(known, true, 2), TransactionResponse::Producer(producer_epoch(known.id, 1)));
    assert_eq!(bench.marker_requests.len(), 2);
    let half = bench.marker_requests.remove(0);
    bench.coordinator.marker_written(half.token, ErrorCode::None, 0, 0);
    bench.fail_over(7);
    assert_eq!(bench.state(), State::PrepareCommit);
    let markers: Vec<_> = bench
        .marker_requests
        .iter()
        .map(|marker_request| (marker_request.marker, marker_request.producer.epoch))
        .collect();
    let marker = chronik_wal_format::records::Marker { commits: true, coordinator_epoch: 7 };
    assert_eq!(markers, [(marker, 1), (marker, 1)], "both markers are resent with the new coordinator epoch");
    bench.advance(100);
    let stats = |bench: &Harness| bench.coordinator.stats(bench.wall_ms());
    let open = TransactionStats { open: 1, oldest_ms: 100, ..TransactionStats::default() };
    assert_eq!(stats(&bench), open);
    bench.complete_markers(ErrorCode::None);
    assert_eq!(bench.state(), State::CompleteCommit);
    assert_eq!(stats(&bench), TransactionStats { committed: 1, ..TransactionStats::default() });
    bench.fail_over(8);
    assert_eq!(stats(&bench), TransactionStats::default(), "loaded transactions are not counted again");
}

#[test]
fn markers_are_retried_until_they_are_written() {
    let mut bench = Harness::new();
    let known = open(&mut bench, 1);
    bench.end(known, false, 1);
    bench.complete_markers(ErrorCode::NotLeaderOrFollower);
    assert_eq!(bench.marker_requests.len(), 0);
    bench.advance(50);
    assert_eq!(bench.marker_requests.len(), 2, "the markers are retried for the next leader");
    bench.marker_requests.clear();
    bench.advance(1_100);
    assert_eq!(bench.marker_requests.len(), 2, "the markers are resent after their replies were lost");
    bench.complete_markers(ErrorCode::TransactionCoordinatorFenced);
    assert_eq!(
        bench.state(),
        State::CompleteAbort,
        "a fenced marker counts as written by the newer coordinator"
    );
}

#[test]
fn a_deleted_topic_needs_no_marker() {
    let mut bench = Harness::new();
    let known = open(&mut bench, 1);
    bench.end(known, true, 1);
    let topic_id = bench.marker_requests[0].partition.topic_id;
    bench.coordinator.topic_deleted(topic_id, 0, 0);
    bench.process_actions();
    assert_eq!(bench.state(), State::CompleteCommit);
}

#[test]
fn a_transaction_is_aborted_when_it_times_out() {
    let mut bench = Harness::new();
    let known = open(&mut bench, 2);
    bench.advance(TIMEOUT_MS as u64 - 1_000);
    assert_eq!(
        bench.begin(known, 2),
        TransactionResponse::Added,
        "adding partitions does not extend the timeout"
    );
    assert_eq!(bench.state(), State::Ongoing);
    bench.advance(1_000);
    assert_eq!(bench.state(), State::PrepareAbort);
    assert_eq!(
        bench.marker_requests[0].producer,
        producer_epoch(known.id, 1),
        "the epoch is bumped to fence delayed requests"
    );
    bench.complete_markers(ErrorCode::None);
    // A client with transaction version 2 can continue: its abort is treated as a retry and returns the new
    // epoch.
    assert_eq!(bench.end(known, false, 2), TransactionResponse::Producer(producer_epoch(known.id, 1)));
    assert_eq!(bench.end(known, true, 2), TransactionResponse::Refused(ErrorCode::InvalidTxnState));
    assert_eq!(bench.end(known, true, 1), TransactionResponse::Refused(ErrorCode::ProducerFenced));
}

#[test]
fn a_wall_clock_that_jumps_ends_no_transaction() {
    let mut bench = Harness::new();
    open(&mut bench, 2);
    let year_ms = 365 * 24 * 3_600_000;
    for jump_ms in [year_ms, -year_ms] {
        bench.coordinator.tick(bench.now_ms + 1_000, bench.wall_ms() + jump_ms);
        assert_eq!(bench.state(), State::Ongoing);
    }
}

#[test]
fn adding_a_partition_waits_for_the_previous_transaction_to_complete() {
    let mut bench = Harness::new();
    let known = open(&mut bench, 2);
    let TransactionResponse::Producer(next) = bench.end(known, true, 2) else { panic!("no producer") };
    let add = TransactionOperation::Add { producer: next, partitions: vec![("t".into(), 2)], version: 2 };
    let call = bench.send(ID, add);
    assert_eq!(bench.response_to(call), None);
    bench.complete_markers(ErrorCode::None);
    assert_eq!(bench.response_to(call), Some(TransactionResponse::Added));
    assert_eq!(bench.state(), State::Ongoing);
}

#[test]
fn a_transition_takes_effect_only_when_committed() {
    let mut bench = Harness::new();
    let known = open(&mut bench, 1);
    bench.is_holding_appends = true;
    let end = |commits| TransactionOperation::End { producer: known, commits, version: 1, spare: None };
    let call = bench.send(ID, end(true));
    assert_eq!((bench.response_to(call), bench.marker_requests.len()), (None, 0));
    assert_eq!(bench.call(end(false)), TransactionResponse::Refused(ErrorCode::ConcurrentTransactions));
    bench.reject(AppendError::NotEnoughReplicas);
    let rejected = TransactionResponse::Refused(ErrorCode::CoordinatorNotAvailable);
    assert_eq!(bench.response_to(call), Some(rejected));
    assert_eq!(bench.state(), State::Ongoing, "the previous state remains");
    let call = bench.send(ID, end(true));
    bench.commit();
    assert!(matches!(bench.response_to(call), Some(TransactionResponse::Producer(_))));
    assert_eq!(bench.marker_requests.len(), 2);
}

#[test]
fn an_unused_transactional_id_expires() {
    let mut bench = Harness::new();
    let config = TransactionConfig {
        id_expiration_ms: 10_000,
        expiration_check_interval_ms: 1_000,
        ..TransactionConfig::default()
    };
    bench.coordinator = fresh(config);
    bench.coordinator.activate(1, 0, bench.wall_ms());
    let known = open(&mut bench, 1);
    bench.advance(15_000);
    assert_eq!(bench.state(), State::Ongoing, "an id with an open transaction does not expire");
    bench.end(known, true, 1);
    bench.complete_markers(ErrorCode::None);
    bench.advance(9_000);
    assert_eq!(bench.state(), State::CompleteCommit);
    bench.advance(2_000);
    assert!(
        bench.log.last().is_some_and(|record| record.value.is_none()),
        "the last record must be a tombstone"
    );
    let unknown = TransactionResponse::Refused(ErrorCode::InvalidProducerIdMapping);
    assert_eq!((bench.begin(known, 1), bench.end(known, true, 1)), (unknown.clone(), unknown));
    bench.fail_over(2);
    assert_eq!(bench.coordinator.views(None, 9).len(), 0);
}

#[test]
fn long_and_empty_ids_are_rejected() {
    let mut bench = Harness::new();
    for id in [String::new(), "x".repeat(100 << 10)] {
        let init = TransactionOperation::Init { timeout_ms: TIMEOUT_MS, former: None, spare: Some(1) };
        let call = bench.send(&id, init);
        assert_eq!(bench.response_to(call), Some(TransactionResponse::Refused(ErrorCode::InvalidRequest)));
    }
    assert!(bench.log.is_empty());
}
