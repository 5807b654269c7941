//! Tests of markers, timeouts and coordinator failovers.

use super::*;

/// Opens a transaction with two partitions and returns its producer.
fn open_transaction(harness: &mut Harness, version: i16) -> ProducerIdAndEpoch {
    let TransactionResponse::Producer(producer) = harness.init(None) else { panic!("no producer") };
    assert_eq!(harness.add_partitions(producer, version), TransactionResponse::Added);
    producer
}

#[test]
fn a_commit_decision_survives_a_failover() {
    let mut harness = Harness::new();
    let producer = open_transaction(&mut harness, 2);
    assert_eq!(harness.end(producer, true, 2), TransactionResponse::Producer(producer_epoch(producer.id, 1)));
    assert_eq!(harness.marker_requests.len(), 2);
    let first_marker = harness.marker_requests.remove(0);
    harness.coordinator.marker_written(first_marker.token, ErrorCode::None, 0, 0);
    harness.fail_over(7);
    assert_eq!(harness.state(), State::PrepareCommit);
    let markers: Vec<_> = harness
        .marker_requests
        .iter()
        .map(|marker_request| (marker_request.marker, marker_request.producer.epoch))
        .collect();
    let marker = chronik_wal_format::records::Marker { commits: true, coordinator_epoch: 7 };
    assert_eq!(markers, [(marker, 1), (marker, 1)], "both markers are resent with the new coordinator epoch");
    harness.advance(100);
    let stats = |harness: &Harness| harness.coordinator.stats(harness.wall_ms());
    let open = TransactionStats { open: 1, oldest_ms: 100, ..TransactionStats::default() };
    assert_eq!(stats(&harness), open);
    harness.complete_markers(ErrorCode::None);
    assert_eq!(harness.state(), State::CompleteCommit);
    assert_eq!(stats(&harness), TransactionStats { committed: 1, ..TransactionStats::default() });
    harness.fail_over(8);
    assert_eq!(stats(&harness), TransactionStats::default(), "loaded transactions are not counted again");
}

#[test]
fn markers_are_retried_until_they_are_written() {
    let mut harness = Harness::new();
    let producer = open_transaction(&mut harness, 1);
    harness.end(producer, false, 1);
    harness.complete_markers(ErrorCode::NotLeaderOrFollower);
    assert_eq!(harness.marker_requests.len(), 0);
    harness.advance(50);
    assert_eq!(harness.marker_requests.len(), 2, "the markers are retried for the next leader");
    harness.marker_requests.clear();
    harness.advance(1_100);
    assert_eq!(harness.marker_requests.len(), 2, "the markers are resent after their replies were lost");
    harness.complete_markers(ErrorCode::TransactionCoordinatorFenced);
    assert_eq!(
        harness.state(),
        State::CompleteAbort,
        "a fenced marker counts as written by the newer coordinator"
    );
}

#[test]
fn a_deleted_topic_needs_no_marker() {
    let mut harness = Harness::new();
    let producer = open_transaction(&mut harness, 1);
    harness.end(producer, true, 1);
    let topic_id = harness.marker_requests[0].partition.topic_id;
    harness.coordinator.topic_deleted(topic_id, 0, 0);
    harness.process_actions();
    assert_eq!(harness.state(), State::CompleteCommit);
}

#[test]
fn a_transaction_is_aborted_when_it_times_out() {
    let mut harness = Harness::new();
    let producer = open_transaction(&mut harness, 2);
    harness.advance(TIMEOUT_MS as u64 - 1_000);
    assert_eq!(
        harness.add_partitions(producer, 2),
        TransactionResponse::Added,
        "adding partitions does not extend the timeout"
    );
    assert_eq!(harness.state(), State::Ongoing);
    harness.advance(1_000);
    assert_eq!(harness.state(), State::PrepareAbort);
    assert_eq!(
        harness.marker_requests[0].producer,
        producer_epoch(producer.id, 1),
        "the epoch is bumped to fence delayed requests"
    );
    harness.complete_markers(ErrorCode::None);
    // A client with transaction version 2 can continue: its abort is treated as a retry and returns the new
    // epoch.
    assert_eq!(
        harness.end(producer, false, 2),
        TransactionResponse::Producer(producer_epoch(producer.id, 1))
    );
    assert_eq!(harness.end(producer, true, 2), TransactionResponse::Refused(ErrorCode::InvalidTxnState));
    assert_eq!(harness.end(producer, true, 1), TransactionResponse::Refused(ErrorCode::ProducerFenced));
}

#[test]
fn a_wall_clock_that_jumps_ends_no_transaction() {
    let mut harness = Harness::new();
    open_transaction(&mut harness, 2);
    let year_ms = 365 * 24 * 3_600_000;
    for jump_ms in [year_ms, -year_ms] {
        harness.coordinator.tick(harness.now_ms + 1_000, harness.wall_ms() + jump_ms);
        assert_eq!(harness.state(), State::Ongoing);
    }
}

#[test]
fn adding_a_partition_waits_for_the_previous_transaction_to_complete() {
    let mut harness = Harness::new();
    let producer = open_transaction(&mut harness, 2);
    let TransactionResponse::Producer(next) = harness.end(producer, true, 2) else { panic!("no producer") };
    let add = TransactionOperation::Add { producer: next, partitions: vec![("t".into(), 2)], version: 2 };
    let call = harness.send(ID, add);
    assert_eq!(harness.response_to(call), None);
    harness.complete_markers(ErrorCode::None);
    assert_eq!(harness.response_to(call), Some(TransactionResponse::Added));
    assert_eq!(harness.state(), State::Ongoing);
}

#[test]
fn a_transition_takes_effect_only_when_committed() {
    let mut harness = Harness::new();
    let producer = open_transaction(&mut harness, 1);
    harness.is_holding_appends = true;
    let end = |commits| TransactionOperation::End { producer, commits, version: 1, spare: None };
    let call = harness.send(ID, end(true));
    assert_eq!((harness.response_to(call), harness.marker_requests.len()), (None, 0));
    assert_eq!(harness.call(end(false)), TransactionResponse::Refused(ErrorCode::ConcurrentTransactions));
    harness.fail_appends(AppendError::NotEnoughReplicas);
    let rejected = TransactionResponse::Refused(ErrorCode::CoordinatorNotAvailable);
    assert_eq!(harness.response_to(call), Some(rejected));
    assert_eq!(harness.state(), State::Ongoing, "the previous state remains");
    let call = harness.send(ID, end(true));
    harness.commit_appends();
    assert!(matches!(harness.response_to(call), Some(TransactionResponse::Producer(_))));
    assert_eq!(harness.marker_requests.len(), 2);
}

#[test]
fn an_unused_transactional_id_expires() {
    let mut harness = Harness::new();
    let config = TransactionConfig {
        id_expiration_ms: 10_000,
        expiration_check_interval_ms: 1_000,
        ..TransactionConfig::default()
    };
    harness.coordinator = new_coordinator(config);
    harness.coordinator.activate(1, 0, harness.wall_ms());
    let producer = open_transaction(&mut harness, 1);
    harness.advance(15_000);
    assert_eq!(harness.state(), State::Ongoing, "an id with an open transaction does not expire");
    harness.end(producer, true, 1);
    harness.complete_markers(ErrorCode::None);
    harness.advance(9_000);
    assert_eq!(harness.state(), State::CompleteCommit);
    harness.advance(2_000);
    assert!(
        harness.log.last().is_some_and(|record| record.value.is_none()),
        "the last record must be a tombstone"
    );
    let unknown = TransactionResponse::Refused(ErrorCode::InvalidProducerIdMapping);
    assert_eq!(
        (harness.add_partitions(producer, 1), harness.end(producer, true, 1)),
        (unknown.clone(), unknown)
    );
    harness.fail_over(2);
    assert_eq!(harness.coordinator.views(None, 9).len(), 0);
}

#[test]
fn long_and_empty_ids_are_rejected() {
    let mut harness = Harness::new();
    for id in [String::new(), "x".repeat(100 << 10)] {
        let init = TransactionOperation::Init { timeout_ms: TIMEOUT_MS, former: None, spare: Some(1) };
        let call = harness.send(&id, init);
        assert_eq!(harness.response_to(call), Some(TransactionResponse::Refused(ErrorCode::InvalidRequest)));
    }
    assert!(harness.log.is_empty());
}
