//! Table-driven tests of each request in each transaction state.

use super::*;

/// Brings a transaction to `state`, as a client with this transaction version. Returns the harness, and the
/// producer id and epoch that the client had before EndTxn.
fn in_state(state: State, version: i16) -> (Harness, ProducerEpoch) {
    let mut bench = Harness::new();
    let TransactionResponse::Producer(producer) = bench.init(None) else { panic!("no producer") };
    if state != State::Empty {
        assert_eq!(bench.begin(producer, version), TransactionResponse::Added);
    }
    let commits = matches!(state, State::PrepareCommit | State::CompleteCommit);
    if !matches!(state, State::Empty | State::Ongoing) {
        assert!(matches!(bench.end(producer, commits, version), TransactionResponse::Producer(_)));
    }
    if matches!(state, State::CompleteCommit | State::CompleteAbort) {
        bench.complete_markers(ErrorCode::None);
    }
    assert_eq!(bench.state(), state);
    (bench, producer)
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

fn end(bench: &mut Harness, producer: ProducerEpoch, commits: bool, version: i16) -> EndOutcome {
    let before = bench.log.len();
    match bench.end(producer, commits, version) {
        TransactionResponse::Producer(_) if bench.log.len() == before => EndOutcome::AlreadyEnded,
        TransactionResponse::Producer(_) => EndOutcome::Transitioned(bench.state()),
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
    use ErrorCode::{ConcurrentTransactions as Soon, InvalidTxnState as Invalid};
    let rejected = EndOutcome::Rejected;
    let committed = [
        rejected(Invalid),
        EndOutcome::Transitioned(State::PrepareCommit),
        rejected(Soon),
        rejected(Invalid),
        EndOutcome::AlreadyEnded,
        rejected(Invalid),
    ];
    let aborted = [
        rejected(Invalid),
        EndOutcome::Transitioned(State::PrepareAbort),
        rejected(Invalid),
        rejected(Soon),
        rejected(Invalid),
        EndOutcome::AlreadyEnded,
    ];
    for (commits, row) in [(true, committed), (false, aborted)] {
        for (state, expected) in STATES.into_iter().zip(row) {
            let (mut bench, producer) = in_state(state, 1);
            assert_eq!(end(&mut bench, producer, commits, 1), expected, "{state:?}, commits: {commits}");
            let (mut bench, known) = in_state(state, 1);
            let other_producers = [
                (producer_epoch(known.id + 1, known.epoch), ErrorCode::InvalidProducerIdMapping),
                (producer_epoch(known.id, known.epoch + 1), ErrorCode::ProducerFenced),
            ];
            for (other_producer, error) in other_producers {
                assert_eq!(end(&mut bench, other_producer, commits, 1), rejected(error), "{state:?}");
            }
        }
    }
}

/// The epoch distinguishes a retry from a request for the next transaction.
#[test]
fn end_txn_with_epoch_bump() {
    use ErrorCode::{ConcurrentTransactions as Soon, InvalidTxnState as Invalid, ProducerFenced as Fenced};
    let rejected = EndOutcome::Rejected;
    // Without a partition there is no marker to wait for.
    let at_once = || EndOutcome::Transitioned(State::CompleteAbort);
    let rows = [
        (
            "current",
            true,
            [
                rejected(Invalid),
                EndOutcome::Transitioned(State::PrepareCommit),
                rejected(Soon),
                rejected(Soon),
                rejected(Invalid),
                rejected(Invalid),
            ],
        ),
        (
            "current",
            false,
            [
                at_once(),
                EndOutcome::Transitioned(State::PrepareAbort),
                rejected(Soon),
                rejected(Soon),
                at_once(),
                at_once(),
            ],
        ),
        (
            "repeated",
            true,
            [
                rejected(Fenced),
                rejected(Fenced),
                rejected(Soon),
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
                rejected(Soon),
                rejected(Invalid),
                EndOutcome::AlreadyEnded,
            ],
        ),
    ];
    for (which, commits, row) in rows {
        for (state, expected) in STATES.into_iter().zip(row) {
            let (mut bench, first) = in_state(state, 2);
            let has_ended = !matches!(state, State::Empty | State::Ongoing);
            let current = producer_epoch(first.id, first.epoch + i16::from(has_ended));
            let requester =
                if which == "current" { current } else { producer_epoch(current.id, current.epoch - 1) };
            assert_eq!(
                end(&mut bench, requester, commits, 2),
                expected,
                "{state:?}, {which}, commits: {commits}"
            );
        }
    }
}

#[test]
fn init_producer_id_in_each_state() {
    for state in STATES {
        let (mut bench, former) = in_state(state, 2);
        let again = bench.init(None);
        match state {
            State::PrepareCommit | State::PrepareAbort => {
                assert_eq!(again, TransactionResponse::Refused(ErrorCode::ConcurrentTransactions));
            }
            State::Ongoing => {
                assert_eq!(again, TransactionResponse::Refused(ErrorCode::ConcurrentTransactions));
                assert_eq!(
                    bench.state(),
                    State::PrepareAbort,
                    "the previous producer is fenced by aborting its transaction"
                );
                let waits = TransactionOperation::Init { timeout_ms: TIMEOUT_MS, former: None, spare: None };
                let call = bench.send(ID, waits);
                assert_eq!(bench.response_to(call), None);
                bench.complete_markers(ErrorCode::None);
                assert_eq!(
                    bench.response_to(call),
                    Some(TransactionResponse::Producer(producer_epoch(former.id, 2)))
                );
            }
            _ => assert!(matches!(again, TransactionResponse::Producer(next) if next.epoch > former.epoch)),
        }
    }
}

/// KIP-360: a producer that sends its previous id and epoch can continue, and may retry the request.
#[test]
fn init_producer_id_with_the_previous_epoch() {
    let mut bench = Harness::new();
    let first = producer_epoch(SPARE, 0);
    assert_eq!(bench.init(None), TransactionResponse::Producer(first));
    let second = TransactionResponse::Producer(producer_epoch(SPARE, 1));
    assert_eq!(bench.init(Some(first)), second);
    assert_eq!(bench.init(Some(first)), second, "retry after a lost response");
    bench.fail_over(2);
    assert_eq!(bench.init(Some(first)), second, "retry after a failover");
    assert_eq!(
        bench.init(Some(producer_epoch(SPARE, 1))),
        TransactionResponse::Producer(producer_epoch(SPARE, 2))
    );
    let fenced = TransactionResponse::Refused(ErrorCode::ProducerFenced);
    assert_eq!(bench.init(Some(first)), fenced);
    assert_eq!(bench.init(Some(producer_epoch(SPARE + 9, 2))), fenced);
}

#[test]
fn init_without_a_spare_producer_id_must_be_repeated_with_one() {
    let mut bench = Harness::new();
    let init = |spare| TransactionOperation::Init { timeout_ms: TIMEOUT_MS, former: None, spare };
    assert_eq!(bench.call(init(None)), TransactionResponse::NeedsProducerId);
    assert_eq!(bench.call(init(Some(7))), TransactionResponse::Producer(producer_epoch(7, 0)));
    let bad = TransactionOperation::Init { timeout_ms: 900_001, former: None, spare: None };
    assert_eq!(bench.call(bad), TransactionResponse::Refused(ErrorCode::InvalidTransactionTimeout));
}

/// The last epoch is reserved for fencing and is never given to a client.
#[test]
fn epochs_run_out() {
    for version in [1, 2] {
        let mut bench = Harness::new();
        let mut current = producer_epoch(SPARE, 0);
        assert_eq!(bench.init(None), TransactionResponse::Producer(current));
        while current.epoch < i16::MAX - 1 {
            let TransactionResponse::Producer(next) = bench.init(Some(current)) else {
                panic!("no producer")
            };
            current = next;
        }
        assert_eq!(bench.begin(current, version), TransactionResponse::Added);
        let response = bench.end(current, true, version);
        let next = if version == 2 { producer_epoch(SPARE + 1, 0) } else { current };
        assert_eq!(response, TransactionResponse::Producer(next));
        let marker = &bench.marker_requests[0];
        assert_eq!(marker.producer.id, SPARE, "the marker uses the old producer id, as the records do");
        assert_eq!(marker.producer.epoch, if version == 2 { i16::MAX } else { i16::MAX - 1 });
        bench.complete_markers(ErrorCode::None);
        if version == 2 {
            assert_eq!(
                bench.end(current, true, 2),
                TransactionResponse::Producer(next),
                "a retry gets the same response"
            );
        }
        let again = bench.init(None);
        assert_eq!(
            again,
            TransactionResponse::Producer(producer_epoch(
                if version == 2 { SPARE + 1 } else { SPARE },
                i16::from(version == 2)
            ))
        );
    }
}

#[test]
fn partitions_are_added_and_verified() {
    let (mut bench, known) = in_state(State::Ongoing, 1);
    let written = bench.log.len();
    assert_eq!(bench.begin(known, 1), TransactionResponse::Added);
    assert_eq!(bench.log.len(), written, "the partitions are already in the transaction");
    let operation = |partition| TransactionOperation::Verify {
        producer: known,
        partitions: vec![("t".into(), 0), ("t".into(), partition)],
    };
    assert_eq!(bench.call(operation(1)), TransactionResponse::Verified(vec![true, true]));
    assert_eq!(bench.call(operation(2)), TransactionResponse::Verified(vec![true, false]));
    let unknown =
        TransactionOperation::Add { producer: known, partitions: vec![("nowhere".into(), 0)], version: 1 };
    assert_eq!(bench.call(unknown), TransactionResponse::Refused(ErrorCode::UnknownTopicOrPartition));
    bench.end(known, true, 1);
    let concurrent_error = TransactionResponse::Refused(ErrorCode::ConcurrentTransactions);
    assert_eq!(
        (bench.begin(known, 1), bench.call(operation(1))),
        (concurrent_error.clone(), concurrent_error)
    );
}
