//! Transaction listings and statistics for admin requests and the admin endpoint.

use std::ops::Bound;

use super::api::{ListFilter, TransactionView};
use super::service::{Transaction, TransactionCoordinator};
use super::state::State;
use crate::Name;

/// Transaction statistics of one coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionStats {
    /// Number of open transactions.
    pub open: usize,
    /// Age of the oldest open transaction.
    pub oldest_ms: u64,
    /// Number of transactions committed since this node began hosting the partition.
    pub committed: u64,
    /// Number of transactions aborted since this node began hosting the partition.
    pub aborted: u64,
}

impl TransactionStats {
    /// Combines the statistics of two coordinators.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            open: self.open + other.open,
            oldest_ms: self.oldest_ms.max(other.oldest_ms),
            committed: self.committed + other.committed,
            aborted: self.aborted + other.aborted,
        }
    }
}

impl TransactionCoordinator {
    /// Returns up to `limit` transactional ids that sort after `after`, in order.
    #[must_use]
    pub fn views(&self, after: Option<&str>, limit: usize) -> Vec<TransactionView> {
        let after = after.map_or(Bound::Unbounded, Bound::Excluded);
        let ids = self.transactions.range::<str, _>((after, Bound::Unbounded));
        ids.filter_map(|(id, transaction)| transaction.view(id)).take(limit).collect()
    }

    pub(super) fn matching_views(&self, filter: &ListFilter) -> Vec<TransactionView> {
        let views = self.transactions.iter().filter_map(|(id, transaction)| transaction.view(id));
        views.filter(|view| view.matches(filter, self.wall_ms)).collect()
    }

    /// Returns the current statistics.
    #[must_use]
    pub fn stats(&self, wall_ms: i64) -> TransactionStats {
        let began_ms = self.open_transactions.first().map(|(began_ms, _)| *began_ms);
        let oldest_ms = began_ms.map_or(0, |began_ms| wall_ms.saturating_sub(began_ms).max(0).unsigned_abs());
        TransactionStats { open: self.open_transactions.len(), oldest_ms, ..self.stats }
    }

    /// Updates the statistics after an id has changed state.
    pub(super) fn update_stats(&mut self, id: &Name) {
        let Some(transaction) = self.transactions.get_mut(id) else { return };
        let Some(value) = &transaction.value else { return };
        let began_ms = transaction.began_ms.take();
        if let Some(began_ms) = began_ms {
            self.open_transactions.remove(&(began_ms, id.clone()));
        }
        match value.state {
            State::Ongoing | State::PrepareCommit | State::PrepareAbort => {
                transaction.began_ms = Some(value.started_ms);
                self.open_transactions.insert((value.started_ms, id.clone()));
            }
            // A completed transaction loaded from the partition log was already counted by the coordinator
            // that completed it.
            State::CompleteCommit if began_ms.is_some() => self.stats.committed += 1,
            State::CompleteAbort if began_ms.is_some() => self.stats.aborted += 1,
            State::CompleteCommit | State::CompleteAbort | State::Empty => {}
        }
    }
}

impl Transaction {
    pub(super) fn view(&self, id: &Name) -> Option<TransactionView> {
        let value = self.value.as_ref()?;
        let partitions = match value.state.is_preparing() {
            true => self.pending_markers.keys().cloned().collect(),
            false => value.partitions.iter().cloned().collect(),
        };
        Some(TransactionView {
            id: id.clone(),
            producer: value.producer(),
            state: value.state,
            timeout_ms: value.timeout_ms,
            started_ms: value.started_ms,
            partitions,
        })
    }
}
