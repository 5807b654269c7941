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
const RESEND_MS: u64 = 1_000;
/// Delay before retrying a marker that a partition rejected temporarily, for example because it has no
/// leader.
const RETRY_MS: u64 = 20;

/// A partition that still lacks its marker.
#[derive(Debug)]
pub(super) struct PendingMarker {
    pub(super) id: Name,
    pub(super) partition: TopicPartition,
}

impl TransactionCoordinator {
    /// Requests markers from all partitions once the transaction's outcome is decided.
    pub(super) fn begin_markers(&mut self, id: &Name) {
        let Some(value) = self.transactions.get(id).and_then(|known| known.value.as_ref()) else { return };
        // Deleted topics need no marker.
        let existing = value.partitions.iter().filter(|partition| self.partition_exists(partition));
        let existing: Vec<TopicPartition> = existing.cloned().collect();
        for partition in existing {
            let number = self.next_marker;
            self.next_marker += 1;
            self.markers.insert(number, PendingMarker { id: id.clone(), partition: partition.clone() });
            if let Some(known) = self.transactions.get_mut(id) {
                known.pending_markers.insert(partition, number);
            }
            self.request_marker(number);
        }
        self.complete_if_markers_written(id);
    }

    /// Sends the request for a missing marker.
    pub(super) fn request_marker(&mut self, number: u64) {
        let Some(PendingMarker { id, partition }) = self.markers.get(&number) else { return };
        let Some(value) = self.transactions.get(id).and_then(|known| known.value.as_ref()) else { return };
        let marker_request = WriteMarkerRequest {
            token: number,
            partition: partition.clone(),
            producer: value.producer(),
            marker: Marker { commits: value.state == State::PrepareCommit, coordinator_epoch: self.epoch },
            version: value.client_version,
        };
        self.actions.push(Action::Mark(marker_request));
        self.timers.schedule(TransactionTimer::Marker(number), self.now_ms + RESEND_MS);
    }

    /// Handles a partition leader's reply to a marker request.
    pub fn marker_written(&mut self, number: u64, error: ErrorCode, now_ms: u64, wall_ms: i64) {
        (self.now_ms, self.wall_ms) = (now_ms, wall_ms);
        if !self.markers.contains_key(&number) {
            return;
        }
        match error {
            ErrorCode::None => self.marker_done(number),
            // A newer coordinator or producer epoch has taken over, so any marker that was needed has been
            // written.
            ErrorCode::InvalidProducerEpoch | ErrorCode::TransactionCoordinatorFenced => {
                tracing::info!(%error, "skipping a transaction marker: the partition has a newer coordinator or producer epoch");
                self.marker_done(number);
            }
            _ => self.timers.schedule(TransactionTimer::Marker(number), self.now_ms + RETRY_MS),
        }
    }

    /// Records that a partition does not need its marker any more.
    pub(super) fn marker_done(&mut self, number: u64) {
        let Some(PendingMarker { id, partition }) = self.markers.remove(&number) else { return };
        self.timers.cancel(&TransactionTimer::Marker(number));
        if let Some(known) = self.transactions.get_mut(&id) {
            known.pending_markers.remove(&partition);
        }
        self.complete_if_markers_written(&id);
    }

    /// Writes the Complete record if every partition has its marker. The next transaction can begin once that
    /// record is committed.
    pub(super) fn complete_if_markers_written(&mut self, id: &Name) {
        let Some(known) = self.transactions.get(id) else { return };
        let is_done = known.pending_markers.is_empty() && !known.has_pending_transition;
        let value = known.value.as_ref().filter(|value| is_done && value.state.is_ending());
        if let Some(next) = value.map(|value| value.completed(self.wall_ms)) {
            self.begin_transition(id, Some(next), None);
        }
    }
}
