//! Dispatches events to all kinds of coordinators of a shard. Each kind ignores the partitions of the others.

use chronik_core_coordinator::share::ShareCoordinator;
use chronik_core_coordinator::{GroupCoordinator, TransactionCoordinator};
use chronik_wal::partition::FileDone;
use chronik_wal::types::{KafkaOffset, RaftGroupId};
use uuid::Uuid;

use super::{Coordinators, MetadataWait};
use crate::context::ShardContext;

/// The coordinators of a shard.
#[derive(Default)]
pub(crate) struct AllCoordinators {
    /// The group coordinators.
    pub(crate) groups: Coordinators<GroupCoordinator>,
    /// The transaction coordinators.
    pub(crate) transactions: Coordinators<TransactionCoordinator>,
    /// The share coordinators, which store the state of share groups.
    pub(crate) shares: Coordinators<ShareCoordinator>,
}

impl AllCoordinators {
    #[cfg(test)]
    pub(crate) fn waiting_count(&self) -> usize {
        self.groups.waiting_count() + self.transactions.waiting_count() + self.shares.waiting_count()
    }

    pub(crate) fn has_work(&self) -> bool {
        self.groups.has_work() || self.transactions.has_work() || self.shares.has_work()
    }

    pub(crate) fn loading_count(&self) -> usize {
        self.groups.loading_count() + self.transactions.loading_count() + self.shares.loading_count()
    }

    pub(crate) fn stuck_loading(&self, now_ms: u64) -> impl Iterator<Item = RaftGroupId> {
        self.groups
            .stuck_loading(now_ms)
            .chain(self.transactions.stuck_loading(now_ms))
            .chain(self.shares.stuck_loading(now_ms))
    }

    pub(crate) fn retry_loading(&mut self) {
        self.groups.retry_loading();
        self.transactions.retry_loading();
        self.shares.retry_loading();
    }

    pub(crate) fn retry_appends(&mut self) {
        self.groups.retry_appends();
        self.transactions.retry_appends();
        self.shares.retry_appends();
    }

    /// Runs the coordinators that have pending work. The caller must request newer metadata for each returned
    /// wait.
    pub(crate) fn run(&mut self, context: &mut ShardContext) -> Vec<MetadataWait> {
        let mut waits = self.groups.run_pending(context);
        waits.extend(self.transactions.run_pending(context));
        waits.extend(self.shares.run_pending(context));
        waits
    }

    pub(crate) fn on_election(&mut self, context: &ShardContext, group: RaftGroupId) {
        self.groups.on_election(context, group);
        self.transactions.on_election(context, group);
        self.shares.on_election(context, group);
    }

    pub(crate) fn on_resignation(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        self.groups.on_resignation(context, group);
        self.transactions.on_resignation(context, group);
        self.shares.on_resignation(context, group);
    }

    pub(crate) fn remove(&mut self, group: RaftGroupId) {
        self.groups.remove(group);
        self.transactions.remove(group);
        self.shares.remove(group);
    }

    /// Calls [`Coordinators::deactivate_drained`] for every kind.
    pub(crate) fn deactivate_drained(&mut self, context: &mut ShardContext) -> bool {
        // Use `|` instead of `||`, so that every kind is called.
        self.groups.deactivate_drained(context)
            | self.transactions.deactivate_drained(context)
            | self.shares.deactivate_drained(context)
    }

    pub(crate) fn timer_due(&mut self, context: &ShardContext, group: RaftGroupId) {
        self.groups.timer_due(context, group);
        self.transactions.timer_due(context, group);
        self.shares.timer_due(context, group);
    }

    pub(crate) fn on_batch_completed(
        &mut self,
        context: &ShardContext,
        group: RaftGroupId,
        number: u64,
        is_applied: bool,
    ) {
        self.groups.on_batch_completed(context, group, number, is_applied);
        self.transactions.on_batch_completed(context, group, number, is_applied);
        self.shares.on_batch_completed(context, group, number, is_applied);
    }

    pub(crate) fn on_log_read(
        &mut self,
        context: &ShardContext,
        group: RaftGroupId,
        from: KafkaOffset,
        done: FileDone,
    ) {
        match self.groups.hosts(group) {
            true => self.groups.on_log_read(context, group, from, done),
            false if self.shares.hosts(group) => self.shares.on_log_read(context, group, from, done),
            false => self.transactions.on_log_read(context, group, from, done),
        }
    }

    pub(crate) fn on_metadata_available(
        &mut self,
        context: &mut ShardContext,
        wait: MetadataWait,
        is_metadata_current: bool,
    ) {
        self.groups.on_metadata_available(context, wait, is_metadata_current);
        self.transactions.on_metadata_available(context, wait, is_metadata_current);
        self.shares.on_metadata_available(context, wait, is_metadata_current);
    }

    pub(crate) fn configure(&mut self, context: &ShardContext) {
        self.groups.configure(&context.config);
        self.transactions.configure(&context.config);
    }

    pub(crate) fn set_topics(&mut self, context: &ShardContext) {
        self.groups.set_topics(context);
        self.transactions.set_topics(context);
        self.shares.set_topics(context);
    }

    pub(crate) fn topic_deleted(&mut self, context: &ShardContext, topic: &str, id: Uuid) {
        self.groups.topic_deleted(context, topic, id);
        self.transactions.topic_deleted(context, topic, id);
        self.shares.topic_deleted(context, topic, id);
    }

    /// Restarts the metadata requests of coordinators that have waited too long.
    pub(crate) fn restart_metadata_waits(&mut self, context: &mut ShardContext) -> Vec<MetadataWait> {
        let mut waits = self.groups.restart_metadata_waits(context);
        waits.extend(self.transactions.restart_metadata_waits(context));
        waits.extend(self.shares.restart_metadata_waits(context));
        waits
    }
}
