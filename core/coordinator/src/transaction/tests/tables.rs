//! Table-driven tests of each request in each transaction state.

use super::*;

/// Brings a transaction to `state`, as a client with this transaction version. Returns the harness, and the
/// producer id and epoch that the client had before EndTxn.
fn in_state(state: State, version: i16) -> (Harness, ProducerIdAndEpoch) {
    let mut harness = Harness::new();
    let TransactionResponse::Producer(producer) = harness.init(None) else { panic!("no producer") };
    if state != State::Empty {
        assert_eq!(harness.add_partitions(producer, version), TransactionResponse::Added);
    }
    let is_commit = matches!(state, State::PrepareCommit | State::CompleteCommit);
    if !matches!(state, State::Empty | State::Ongoing) {
        assert!(matches!(harness.end(producer, is_commit, version), TransactionResponse::Producer(_)));
    }
    if matches!(state, State::CompleteCommit | State::CompleteAbort) {
        harness.complete_markers(ErrorCode::None);
    }
    assert_eq!(harness.state(), state);
    (harness, producer)
}

/// The outcome of EndTxn.
#[derive(Debug, PartialEq)]
enum EndOutcome {
    /// The transaction moved to this state.
    Transitioned(State),
    /// The transaction had already ended with this outcome.
    AlreadyEnded,
    Rejected(ErrorCode),
}

fn end(harness: &mut Harness, producer: ProducerIdAndEpoch, is_commit: bool, version: i16) -> EndOutcome {
    let before = harness.log.len();
    match harness.end(producer, is_commit, version) {
        TransactionResponse::Producer(_) if harness.log.len() == before => EndOutcome::AlreadyEnded,
        TransactionResponse::Producer(_) => EndOutcome::Transitioned(harness.state()),
        TransactionResponse::Refused(error) => EndOutcome::Rejected(error),
        other => panic!("{other:?}"),
    }
}

const STATES: [State; 6] = [
    State::Empty,
    State::Ongoing,
    State::PrepareCommit,
    State::PrepareAbort,
    State::CompleteCommit,
    State::CompleteAbort,
];

#[test]
fn end_txn_without_epoch_bump() {
    use ErrorCode::{ConcurrentTransactions as Concurrent, InvalidTxnState as Invalid};
    let rejected = EndOutcome::Rejected;
    let committed = [
        rejected(Invalid),
        EndOutcome::Transitioned(State::PrepareCommit),
        rejected(Concurrent),
        rejected(Invalid),
        EndOutcome::AlreadyEnded,
        rejected(Invalid),
    ];
    let aborted = [
        rejected(Invalid),
        EndOutcome::Transitioned(State::PrepareAbort),
        rejected(Invalid),
        rejected(Concurrent),
        rejected(Invalid),
        EndOutcome::AlreadyEnded,
    ];
    for (is_commit, row) in [(true, committed), (false, aborted)] {
        for (state, expected) in STATES.into_iter().zip(row) {
            let (mut harness, producer) = in_state(state, 1);
            assert_eq!(
                end(&mut harness, producer, is_commit, 1),
                expected,
                "{state:?}, commits: {is_commit}"
            );
            let (mut harness, current_producer) = in_state(state, 1);
            let other_producers = [
                (
                    producer_epoch(current_producer.id + 1, current_producer.epoch),
                    ErrorCode::InvalidProducerIdMapping,
                ),
                (producer_epoch(current_producer.id, current_producer.epoch + 1), ErrorCode::ProducerFenced),
            ];
            for (other_producer, error) in other_producers {
                assert_eq!(end(&mut harness, other_producer, is_commit, 1), rejected(error), "{state:?}");
            }
        }
    }
}

/// The epoch distinguishes a retry from a request for the next transaction.
#[test]
fn end_txn_with_epoch_bump() {
    use ErrorCode::{
        ConcurrentTransactions as Concurrent, InvalidTxnState as Invalid, ProducerFenced as Fenced,
    };
    let rejected = EndOutcome::Rejected;
    // Without a partition there is no marker to wait for.
    let aborted_immediately = || EndOutcome::Transitioned(State::CompleteAbort);
    let rows = [
        (
            "current",
            true,
            [
                rejected(Invalid),
                EndOutcome::Transitioned(State::PrepareCommit),
                rejected(Concurrent),
                rejected(Concurrent),
                rejected(Invalid),
                rejected(Invalid),
            ],
        ),
        (
            "current",
            false,
            [
                aborted_immediately(),
                EndOutcome::Transitioned(State::PrepareAbort),
                rejected(Concurrent),
                rejected(Concurrent),
                aborted_immediately(),
                aborted_immediately(),
            ],
        ),
        (
            "repeated",
            true,
            [
                rejected(Fenced),
                rejected(Fenced),
                rejected(Concurrent),
                rejected(Invalid),
                EndOutcome::AlreadyEnded,
                rejected(Invalid),
            ],
        ),
        (
            "repeated",
            false,
            [
                rejected(Fenced),
                rejected(Fenced),
                rejected(Invalid),
                rejected(Concurrent),
                rejected(Invalid),
                EndOutcome::AlreadyEnded,
            ],
        ),
    ];
    for (which, is_commit, row) in rows {
        for (state, expected) in STATES.into_iter().zip(row) {
            let (mut harness, first) = in_state(state, 2);
            let has_ended = !matches!(state, State::Empty | State::Ongoing);
            let current = producer_epoch(first.id, first.epoch + i16::from(has_ended));
            let requester =
                if which == "current" { current } else { producer_epoch(current.id, current.epoch - 1) };
            assert_eq!(
                end(&mut harness, requester, is_commit, 2),
                expected,
                "{state:?}, {which}, commits: {is_commit}"
            );
        }
    }
}

#[test]
fn init_producer_id_in_each_state() {
    for state in STATES {
        let (mut harness, previous_producer) = in_state(state, 2);
        let init_response = harness.init(None);
        match state {
            State::PrepareCommit | State::PrepareAbort => {
                assert_eq!(init_response, TransactionResponse::Refused(ErrorCode::ConcurrentTransactions));
            }
            State::Ongoing => {
                assert_eq!(init_response, TransactionResponse::Refused(ErrorCode::ConcurrentTransactions));
                assert_eq!(
                    harness.state(),
                    State::PrepareAbort,
                    "the previous producer is fenced by aborting its transaction"
                );
                let queued_init =
                    TransactionOperation::Init { timeout_ms: TIMEOUT_MS, former: None, spare: None };
                let call = harness.send(ID, queued_init);
                assert_eq!(harness.response_to(call), None);
                harness.complete_markers(ErrorCode::None);
                assert_eq!(
                    harness.response_to(call),
                    Some(TransactionResponse::Producer(producer_epoch(previous_producer.id, 2)))
                );
            }
            _ => assert!(
                matches!(init_response, TransactionResponse::Producer(next) if next.epoch > previous_producer.epoch)
            ),
        }
    }
}

/// KIP-360: a producer that sends its previous id and epoch can continue, and may retry the request.
#[test]
fn init_producer_id_with_the_previous_epoch() {
    let mut harness = Harness::new();
    let first = producer_epoch(SPARE_PRODUCER_ID, 0);
    assert_eq!(harness.init(None), TransactionResponse::Producer(first));
    let second = TransactionResponse::Producer(producer_epoch(SPARE_PRODUCER_ID, 1));
    assert_eq!(harness.init(Some(first)), second);
    assert_eq!(harness.init(Some(first)), second, "retry after a lost response");
    harness.fail_over(2);
    assert_eq!(harness.init(Some(first)), second, "retry after a failover");
    assert_eq!(
        harness.init(Some(producer_epoch(SPARE_PRODUCER_ID, 1))),
        TransactionResponse::Producer(producer_epoch(SPARE_PRODUCER_ID, 2))
    );
    let fenced = TransactionResponse::Refused(ErrorCode::ProducerFenced);
    assert_eq!(harness.init(Some(first)), fenced);
    assert_eq!(harness.init(Some(producer_epoch(SPARE_PRODUCER_ID + 9, 2))), fenced);
}

#[test]
fn init_without_a_spare_producer_id_must_be_repeated_with_one() {
    let mut harness = Harness::new();
    let init = |spare| TransactionOperation::Init { timeout_ms: TIMEOUT_MS, former: None, spare };
    assert_eq!(harness.call(init(None)), TransactionResponse::NeedsProducerId);
    assert_eq!(harness.call(init(Some(7))), TransactionResponse::Producer(producer_epoch(7, 0)));
    let bad = TransactionOperation::Init { timeout_ms: 900_001, former: None, spare: None };
    assert_eq!(harness.call(bad), TransactionResponse::Refused(ErrorCode::InvalidTransactionTimeout));
}

/// The last epoch is reserved for fencing and is never given to a client.
#[test]
fn epochs_run_out() {
    for version in [1, 2] {
        let mut harness = Harness::new();
        let mut current = producer_epoch(SPARE_PRODUCER_ID, 0);
        assert_eq!(harness.init(None), TransactionResponse::Producer(current));
        while current.epoch < i16::MAX - 1 {
            let TransactionResponse::Producer(next) = harness.init(Some(current)) else {
                panic!("no producer")
            };
            current = next;
        }
        assert_eq!(harness.add_partitions(current, version), TransactionResponse::Added);
        let response = harness.end(current, true, version);
        let next = if version == 2 { producer_epoch(SPARE_PRODUCER_ID + 1, 0) } else { current };
        assert_eq!(response, TransactionResponse::Producer(next));
        let marker = &harness.marker_requests[0];
        assert_eq!(
            marker.producer.id, SPARE_PRODUCER_ID,
            "the marker uses the old producer id, as the records do"
        );
        assert_eq!(marker.producer.epoch, if version == 2 { i16::MAX } else { i16::MAX - 1 });
        harness.complete_markers(ErrorCode::None);
        if version == 2 {
            assert_eq!(
                harness.end(current, true, 2),
                TransactionResponse::Producer(next),
                "a retry gets the same response"
            );
        }
        let init_response = harness.init(None);
        assert_eq!(
            init_response,
            TransactionResponse::Producer(producer_epoch(
                if version == 2 { SPARE_PRODUCER_ID + 1 } else { SPARE_PRODUCER_ID },
                i16::from(version == 2)
            ))
        );
    }
}

#[test]
fn partitions_are_added_and_verified() {
    let (mut harness, producer) = in_state(State::Ongoing, 1);
    let written = harness.log.len();
    assert_eq!(harness.add_partitions(producer, 1), TransactionResponse::Added);
    assert_eq!(harness.log.len(), written, "the partitions are already in the transaction");
    let operation = |partition| TransactionOperation::Verify {
        producer,
        partitions: vec![("t".into(), 0), ("t".into(), partition)],
    };
    assert_eq!(harness.call(operation(1)), TransactionResponse::Verified(vec![true, true]));
    assert_eq!(harness.call(operation(2)), TransactionResponse::Verified(vec![true, false]));
    let unknown = TransactionOperation::Add { producer, partitions: vec![("nowhere".into(), 0)], version: 1 };
    assert_eq!(harness.call(unknown), TransactionResponse::Refused(ErrorCode::UnknownTopicOrPartition));
    harness.end(producer, true, 1);
    let concurrent_error = TransactionResponse::Refused(ErrorCode::ConcurrentTransactions);
    assert_eq!(
        (harness.add_partitions(producer, 1), harness.call(operation(1))),
        (concurrent_error.clone(), concurrent_error)
    );
}
