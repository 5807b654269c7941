//! Builds the response to a fetch, and records in its session what was reported to the client. Runs on the
//! connection's shard.
//!
//! Invariant: after an incremental fetch, each partition of the session is either active or will be marked.

use chronik_net::codec::{
    AbortedTransaction, CurrentLeader, EpochEndOffset, ErrorCode, FetchPartitionResponse, FetchResponse,
    FetchTopicResponse, TopicRef,
};
use chronik_wal::producer_state;

use super::reading::{Entry, PendingFetch};
use super::watches::SessionPosition;
use crate::handlers::context::HandlerContext;
use crate::handlers::data::fetch_session::{ReportedState, TopicKey};
use crate::handlers::data::produce::endpoints;
use crate::metadata::snapshot::Snapshot;
use crate::shard::message::{FetchOutcome, Isolation};

/// The form of one response.
pub(super) struct Responder<'a> {
    pub(super) context: &'a HandlerContext,
    /// The session's next request. Its id is 0 without a session.
    pub(super) next_position: SessionPosition,
    pub(super) is_incremental: bool,
}

impl Responder<'_> {
    pub(super) fn respond(
        &self,
        pending_fetch: &mut PendingFetch,
        snapshot: &Snapshot,
        listener: &str,
    ) -> FetchResponse {
        let SessionPosition { id, epoch, isolation, .. } = self.next_position;
        let mut response = FetchResponse { session_id: id, ..FetchResponse::default() };
        let mut sessions = self.context.sessions.borrow_mut();
        // A fetch that another connection has overtaken must not move the slots on which that one relies.
        let is_current = sessions.is_next_epoch(id, epoch);
        let (mut leaders, mut failed_count, mut last_topic) = (Vec::new(), 0, None);
        for (Entry { key, item, .. }, outcome) in
            pending_fetch.entries.drain(..).zip(pending_fetch.outcomes.drain(..))
        {
            let state = ReportedState {
                high_watermark: outcome.high_watermark,
                log_start_offset: outcome.log_start_offset,
                error: outcome.error != ErrorCode::None,
            };
            failed_count += u64::from(state.error);
            let reported =
                is_current.then(|| sessions.update_slot(id, &key, state, !outcome.records.is_empty()));
            if let Some((slot, must_include)) = reported.flatten().filter(|_| self.is_incremental) {
                if item
                    .and_then(|item| {
                        pending_fetch.watch.partitions.cached_empty_outcome(&item, isolation, slot)
                    })
                    .is_none()
                {
                    pending_fetch.watch.active_slots.push(slot);
                }
                if !must_include && outcome.diverging.is_none() && outcome.preferred.is_none() {
                    continue;
                }
            }
            leaders.extend(outcome.leader.map(|leader| leader.node.0));
            let partition = partition_response(key.partition, outcome, isolation == Isolation::ReadCommitted);
            match response.topics.last_mut().filter(|_| last_topic.as_ref() == Some(&key.topic)) {
                Some(last) => last.partitions.push(partition),
                None => {
                    response.topics.push(FetchTopicResponse {
                        topic: topic_ref(&key.topic),
                        partitions: vec![partition],
                    });
                    last_topic = Some(key.topic);
                }
            }
        }
        self.context.metrics.fetch_failed.add(failed_count);
        response.node_endpoints = endpoints(leaders.into_iter(), snapshot, listener);
        response
    }

    /// Builds the empty response for a client that is over its quota.
    ///
    /// A new session is dropped, because a client treats a first response without partitions as "no session" and
    /// starts over. An existing session is unchanged, so its next response still reports every pending update.
    pub(super) fn throttled_response(&self, pending_fetch: &mut PendingFetch) -> FetchResponse {
        pending_fetch.discard_records(&self.context.router);
        if !self.is_incremental {
            drop(self.context.sessions.borrow_mut().take(self.next_position.id));
            self.context.update_fetch_session_metrics();
            return FetchResponse::default();
        }
        pending_fetch.watch.active_slots.extend(pending_fetch.entries.iter().map(|entry| entry.slot));
        FetchResponse { session_id: self.next_position.id, ..FetchResponse::default() }
    }
}

fn topic_ref(key: &TopicKey) -> TopicRef {
    match key {
        // The name was decoded from a string, so it is valid UTF-8.
        TopicKey::Name(name) => TopicRef::Name(String::from_utf8_lossy(name).into_owned().into()),
        TopicKey::Id(id) => TopicRef::Id(*id),
    }
}

fn partition_response(
    partition: i32,
    outcome: FetchOutcome,
    is_read_committed: bool,
) -> FetchPartitionResponse {
    let mut response = FetchPartitionResponse::rejected(partition, outcome.error);
    response.high_watermark = outcome.high_watermark.0;
    response.last_stable_offset = outcome.last_stable_offset.0;
    response.log_start_offset = outcome.log_start_offset.0;
    let aborted = |aborted: &producer_state::AbortedTransaction| AbortedTransaction {
        producer_id: aborted.producer_id,
        first_offset: aborted.first_offset.0,
    };
    response.aborted_transactions = (is_read_committed && outcome.error == ErrorCode::None)
        .then(|| outcome.aborted.iter().map(aborted).collect());
    response.diverging_epoch =
        outcome.diverging.map(|(epoch, end)| EpochEndOffset { epoch: epoch.0, end_offset: end.0 });
    response.current_leader =
        outcome.leader.map(|leader| CurrentLeader { leader_id: leader.node.0, leader_epoch: leader.epoch.0 });
    response.preferred_read_replica = outcome.preferred.map_or(-1, |node| node.0);
    response.records = outcome.records;
    response
}
