//! Tests of the transaction coordinator with an in-memory partition log. Records are committed immediately
//! unless a test holds them, and the tests reply to marker requests themselves.

mod golden;
mod lifecycle;
mod tables;

use std::sync::Arc;

use chronik_net_codec::ErrorCode;

use super::*;
use crate::records::Record;
use crate::tests::topic_table;
use crate::{Action, AppendError, AppendToken, CallId, Name};

const ID: &str = "moves";
const TIMEOUT_MS: i32 = 60_000;
const SPARE_PRODUCER_ID: i64 = 5_000;

/// A coordinator and its recorded outputs.
pub(super) struct Harness {
    pub(super) coordinator: TransactionCoordinator,
    pub(super) log: Vec<Record>,
    pub(super) marker_requests: Vec<WriteMarkerRequest>,
    /// Whether appends are held, instead of being committed immediately.
    pub(super) is_holding_appends: bool,
    held_appends: Vec<(AppendToken, Vec<Record>)>,
    responses: Vec<(CallId, TransactionResponse)>,
    next_call: u64,
    pub(super) now_ms: u64,
}

pub(super) fn new_coordinator(config: TransactionConfig) -> TransactionCoordinator {
    TransactionCoordinator::new(config, Arc::new(topic_table()))
}

impl Harness {
    pub(super) fn new() -> Self {
        let mut harness = Self {
            coordinator: new_coordinator(TransactionConfig::default()),
            log: Vec::new(),
            marker_requests: Vec::new(),
            is_holding_appends: false,
            held_appends: Vec::new(),
            responses: Vec::new(),
            next_call: 0,
            now_ms: 0,
        };
        harness.coordinator.activate(1, 0, harness.wall_ms());
        harness
    }

    pub(super) fn wall_ms(&self) -> i64 {
        1_700_000_000_000 + self.now_ms as i64
    }

    /// Replaces the coordinator with a new one that loads the partition log.
    pub(super) fn fail_over(&mut self, epoch: i32) {
        self.coordinator = new_coordinator(TransactionConfig::default());
        for record in &self.log {
            self.coordinator
                .load(&record.key, record.value.as_deref())
                .expect("the coordinator must be able to load its own records");
        }
        (self.marker_requests, self.held_appends) = (Vec::new(), Vec::new());
        self.coordinator.activate(epoch, self.now_ms, self.wall_ms());
        self.process_actions();
    }

    fn process_actions(&mut self) {
        loop {
            let actions = self.coordinator.take_actions();
            if actions.is_empty() {
                return;
            }
            for action in actions {
                match action {
                    Action::Reply { call, response } => self.responses.push((call, response)),
                    Action::Share(message) => {
                        panic!("only group coordinators send share requests: {message:?}")
                    }
                    Action::Mark(marker_request) => self.marker_requests.push(marker_request),
                    Action::Append { token, records, .. } => self.held_appends.push((token, records)),
                }
            }
            if !self.is_holding_appends {
                self.commit_appends();
            }
        }
    }

    /// Commits the held appends.
    pub(super) fn commit_appends(&mut self) {
        for (token, records) in std::mem::take(&mut self.held_appends) {
            self.log.extend(records);
            self.coordinator.appended(token, Ok(()), self.now_ms, self.wall_ms());
        }
        self.process_actions();
    }

    /// Fails the held appends.
    pub(super) fn fail_appends(&mut self, error: AppendError) {
        for (token, _) in std::mem::take(&mut self.held_appends) {
            self.coordinator.appended(token, Err(error), self.now_ms, self.wall_ms());
        }
        self.process_actions();
    }

    pub(super) fn send(&mut self, id: &str, operation: TransactionOperation) -> CallId {
        self.next_call += 1;
        let call = CallId(self.next_call);
        let request = TransactionRequest { id: Name::from(id), question: operation };
        self.coordinator.handle(call, request, self.now_ms, self.wall_ms());
        self.process_actions();
        call
    }

    pub(super) fn response_to(&mut self, call: CallId) -> Option<TransactionResponse> {
        let index = self.responses.iter().position(|(responded, _)| *responded == call)?;
        Some(self.responses.remove(index).1)
    }

    /// Sends a request and returns its response. If the request is queued, advances the clock until it is
    /// rejected.
    pub(super) fn call(&mut self, request: TransactionOperation) -> TransactionResponse {
        let call = self.send(ID, request);
        if let Some(response) = self.response_to(call) {
            return response;
        }
        self.advance(1_000);
        self.response_to(call).expect("a queued request must get a response within one second")
    }

    pub(super) fn advance(&mut self, ms: u64) {
        self.now_ms += ms;
        self.coordinator.tick(self.now_ms, self.wall_ms());
        self.process_actions();
    }

    pub(super) fn init(&mut self, previous_producer: Option<ProducerIdAndEpoch>) -> TransactionResponse {
        self.call(TransactionOperation::Init {
            timeout_ms: TIMEOUT_MS,
            former: previous_producer,
            spare: Some(SPARE_PRODUCER_ID),
        })
    }

    pub(super) fn add_partitions(
        &mut self,
        producer: ProducerIdAndEpoch,
        version: i16,
    ) -> TransactionResponse {
        let partitions = vec![("t".into(), 0), ("t".into(), 1)];
        self.call(TransactionOperation::Add { producer, partitions, version })
    }

    pub(super) fn end(
        &mut self,
        producer: ProducerIdAndEpoch,
        is_commit: bool,
        version: i16,
    ) -> TransactionResponse {
        self.call(TransactionOperation::End {
            producer,
            commits: is_commit,
            version,
            spare: Some(SPARE_PRODUCER_ID + 1),
        })
    }

    /// Replies to every pending marker request.
    pub(super) fn complete_markers(&mut self, error: ErrorCode) {
        for marker_request in std::mem::take(&mut self.marker_requests) {
            self.coordinator.marker_written(marker_request.token, error, self.now_ms, self.wall_ms());
        }
        self.process_actions();
    }

    pub(super) fn state(&mut self) -> State {
        match self.call(TransactionOperation::Describe) {
            TransactionResponse::Described(view) => view.state,
            other => panic!("{other:?}"),
        }
    }
}

pub(super) fn producer_epoch(id: i64, epoch: i16) -> ProducerIdAndEpoch {
    ProducerIdAndEpoch { id, epoch }
}
