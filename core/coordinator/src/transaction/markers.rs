//! Completes a transaction: writes a marker to each partition, then the Complete record.
//!
//! A marker request is retried until the partition has the marker or a newer coordinator has taken over. A
//! partition may receive a marker twice, which is harmless.

use chronik_net_codec::ErrorCode;
use chronik_wal_format::records::Marker;

use super::api::{TopicPartition, WriteMarkerRequest};
use super::service::{TransactionCoordinator, TransactionTimer};
use super::state::State;
use crate::{Action, Name};

/// Time after which a marker request without a reply is resent, on the assumption that the request or the
/// reply was lost.
const MARKER_TIMEOUT_MS: u64 = 1_000;
/// Delay before retrying a marker that a partition rejected temporarily, for example because it has no
/// leader.
const MARKER_RETRY_BACKOFF_MS: u64 = 20;

/// A partition that still lacks its marker.
#[derive(Debug)]
pub(super) struct PendingMarker {
    pub(super) id: Name,
    pub(super) partition: TopicPartition,
}

impl TransactionCoordinator {
    /// Requests markers from all partitions once the transaction's outcome is decided.
    pub(super) fn begin_markers(&mut self, id: &Name) {
        let Some(value) = self.transactions.get(id).and_then(|transaction| transaction.value.as_ref()) else {
            return;
        };
        // Deleted topics need no marker.
        let existing = value.partitions.iter().filter(|partition| self.partition_exists(partition));
        let existing: Vec<TopicPartition> = existing.cloned().collect();
        for partition in existing {
            let token = self.next_marker_token;
            self.next_marker_token += 1;
            self.markers.insert(token, PendingMarker { id: id.clone(), partition: partition.clone() });
            if let Some(transaction) = self.transactions.get_mut(id) {
                transaction.pending_markers.insert(partition, token);
            }
            self.request_marker(token);
        }
        self.complete_if_markers_written(id);
    }

    /// Sends the request for a missing marker.
    pub(super) fn request_marker(&mut self, token: u64) {
        let Some(PendingMarker { id, partition }) = self.markers.get(&token) else { return };
        let Some(value) = self.transactions.get(id).and_then(|transaction| transaction.value.as_ref()) else {
            return;
        };
        let marker_request = WriteMarkerRequest {
            token,
            partition: partition.clone(),
            producer: value.producer(),
            marker: Marker { commits: value.state == State::PrepareCommit, coordinator_epoch: self.epoch },
            version: value.client_version,
        };
        self.actions.push(Action::Mark(marker_request));
        self.timers.schedule(TransactionTimer::Marker(token), self.now_ms + MARKER_TIMEOUT_MS);
    }

    /// Handles a partition leader's reply to a marker request.
    pub fn marker_written(&mut self, token: u64, error: ErrorCode, now_ms: u64, wall_ms: i64) {
        (self.now_ms, self.wall_ms) = (now_ms, wall_ms);
        if !self.markers.contains_key(&token) {
            return;
        }
        match error {
            ErrorCode::None => self.marker_done(token),
            // A newer coordinator or producer epoch has taken over, so any marker that was needed has been
            // written.
            ErrorCode::InvalidProducerEpoch | ErrorCode::TransactionCoordinatorFenced => {
                tracing::info!(%error, "skipping a transaction marker: the partition has a newer coordinator or producer epoch");
                self.marker_done(token);
            }
            _ => self.timers.schedule(TransactionTimer::Marker(token), self.now_ms + MARKER_RETRY_BACKOFF_MS),
        }
    }

    /// Records that a partition does not need its marker any more.
    pub(super) fn marker_done(&mut self, token: u64) {
        let Some(PendingMarker { id, partition }) = self.markers.remove(&token) else { return };
        self.timers.cancel(&TransactionTimer::Marker(token));
        if let Some(transaction) = self.transactions.get_mut(&id) {
            transaction.pending_markers.remove(&partition);
        }
        self.complete_if_markers_written(&id);
    }

    /// Writes the Complete record if every partition has its marker. The next transaction can begin once that
    /// record is committed.
    pub(super) fn complete_if_markers_written(&mut self, id: &Name) {
        let Some(transaction) = self.transactions.get(id) else { return };
        let is_done = transaction.pending_markers.is_empty() && !transaction.has_pending_transition;
        let value = transaction.value.as_ref().filter(|value| is_done && value.state.is_preparing());
        if let Some(next) = value.map(|value| value.prepare_complete(self.wall_ms)) {
            self.begin_transition(id, Some(next), None);
        }
    }
}
