//! Keeps a shard from acting on metadata that may be outdated. Runs on every shard.
//!
//! After a long pause, a shard accepts no writes until its metadata is current (core/docs/safety.md, rule 22).
//! The other nodes may have given this one up meanwhile, and recovered its partitions. Raft cannot reveal that to a sole
//! voter, or to a majority that was paused together. A node that was only cut off keeps accepting writes, but leaves the
//! object store alone in the same way, because the recovered partitions reuse its offsets there (rule 37).
//!
//! A shard that has described a replica for a recovery is in the same doubt, and meanwhile ignores the nodes that were down.
//! They could otherwise return, and commit records with it that the chosen copy lacks (rule 27).
//!
//! Retention and compaction begin only just after a metadata request, because their settings may have changed (rule 37). A
//! leader also waits for one before it adds its first replica (rule 9).
//!
//! Invariant: only a metadata request that began after the latest pause ends the doubt. As after a restart, that needs an
//! active controller. Without one, the shard transfers its leaderships.

use std::collections::BTreeSet;

use chronik_wal::planted::InternalBug;
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId, ShardId};

use crate::Shard;
use crate::context::ShardContext;
use crate::coordinators::MetadataWait;

/// Time without a step that counts as a pause. A running shard steps every second, and no recovery begins before a silent
/// node is fenced, which takes longer than this.
const PAUSE_MS: u64 = 2_500;

/// Time after the start of a successful metadata request for which the settings count as current.
const SETTINGS_VALID_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(crate) struct MetadataGuard {
    last_active_ms: Option<u64>,
    is_metadata_stale: bool,
    /// Whether the metadata must be refreshed before the store is changed. Implied by `is_metadata_stale`.
    may_have_missed_recovery: bool,
    /// The number of the metadata request in flight, and when it began.
    request: Option<(u64, u64)>,
    /// The number of the last metadata request that has succeeded.
    confirmed_number: u64,
    /// Whether a leader waits for a metadata request before it adds a replica.
    needs_assignments: bool,
    settings_valid_until_ms: u64,
    /// Whether records are to be deleted, and the settings expire soon or have expired.
    needs_settings: bool,
    /// Whether the log says that the settings cannot be confirmed.
    has_warned: bool,
    /// The replicas that a recovery may be giving up. Implies `may_have_missed_recovery`.
    ignored_replicas: BTreeSet<(RaftGroupId, NodeId)>,
}

impl MetadataGuard {
    /// Returns whether the shard has yet to learn what changed while it was paused.
    #[inline]
    pub(crate) fn is_metadata_stale(&self) -> bool {
        self.is_metadata_stale
    }

    /// Returns whether a metadata request has succeeded that began after `number` was allocated. If not, the caller must try
    /// again after [`Shard::refresh_outdated_metadata`].
    pub(crate) fn try_confirm_after(&mut self, number: u64) -> bool {
        self.needs_assignments |= self.confirmed_number < number;
        self.confirmed_number > number
    }

    /// Returns whether a leader waits for the metadata.
    pub(crate) fn needs_assignments(&self) -> bool {
        self.needs_assignments
    }

    /// Stops changes to the store until a metadata request that begins after this call has succeeded.
    pub(crate) fn suspect_missed_recovery(&mut self) {
        (self.may_have_missed_recovery, self.request) = (true, None);
    }

    /// Ignores these nodes in a Raft group until a metadata request that begins after this call has succeeded.
    pub(crate) fn await_recovery_without(&mut self, group: RaftGroupId, nodes: &[NodeId]) {
        if !nodes.is_empty() {
            self.ignored_replicas.extend(nodes.iter().map(|node| (group, *node)));
            self.suspect_missed_recovery();
        }
    }

    /// Returns whether the Raft messages of a node's replica are dropped.
    #[inline]
    pub(crate) fn ignores(&self, node: NodeId, group: RaftGroupId) -> bool {
        self.ignored_replicas.contains(&(group, node))
    }
}

impl ShardContext {
    /// Returns whether the settings are current enough to delete records by them. If not, the caller must try again, and the
    /// periodic tasks request the metadata meanwhile.
    pub(crate) fn try_confirm_settings(&mut self) -> bool {
        if self.snapshot.brokers.len() < 2 || InternalBug::OutdatedSettingsApplied.is_planted() {
            return true;
        }
        let remaining_ms = self.metadata_guard.settings_valid_until_ms.saturating_sub(self.now.mono_ms);
        self.metadata_guard.needs_settings |= remaining_ms < SETTINGS_VALID_MS / 2;
        remaining_ms > 0 && !self.metadata_guard.is_metadata_stale
    }

    /// Proposes a log start that follows from the settings, if they are current. Otherwise returns false, and the caller must
    /// try again.
    #[must_use]
    pub(crate) fn try_trim_by_settings(&mut self, group: RaftGroupId, start: KafkaOffset) -> bool {
        if !self.try_confirm_settings() {
            return false;
        }
        if let Some(partition) = self.partitions.get_mut(&group) {
            partition.trimming = true;
            self.propose_log_start_without_waiter(group, start);
        }
        true
    }

    /// Returns whether this shard reaches the last active controller that it knows of, and a majority of the voters.
    #[inline]
    pub(crate) fn follows_controller(&self) -> bool {
        let is_reached = |node| node == self.node || self.nodes_up.contains(&node);
        self.snapshot.brokers.len() < 2
            || self.snapshot.controller.is_some_and(is_reached) && !self.is_cut_off()
    }

    /// Returns whether there may be an active controller that this shard does not reach. The voters that it knows of may have been
    /// replaced, so without its controller it also needs a majority of all nodes.
    pub(crate) fn is_cut_off(&self) -> bool {
        let (snapshot, is_reached) =
            (&self.snapshot, |node| node == self.node || self.nodes_up.contains(&node));
        let reaches_most_nodes =
            || 2 * snapshot.brokers.keys().filter(|node| is_reached(**node)).count() > snapshot.brokers.len();
        snapshot.brokers.len() > 1
            && !(snapshot.is_majority_of_voters(is_reached)
                && (snapshot.controller.is_some_and(is_reached) || reaches_most_nodes()))
    }

    /// Returns whether a recovery that this shard does not know of may have given this node up.
    pub(crate) fn may_have_been_given_up(&self) -> bool {
        self.metadata_guard.may_have_missed_recovery || self.is_cut_off()
    }
}

impl Shard {
    /// Called with the current time, before anything is served.
    #[inline]
    pub(crate) fn detect_pause(&mut self) {
        let now_ms = self.context.now.mono_ms;
        let last_ms = self.context.metadata_guard.last_active_ms.replace(now_ms).unwrap_or(now_ms);
        if now_ms >= last_ms + PAUSE_MS {
            self.on_pause(now_ms - last_ms);
        }
    }

    #[cold]
    fn on_pause(&mut self, paused_ms: u64) {
        let context = &mut self.context;
        if context.snapshot.brokers.len() < 2 || InternalBug::PauseIgnored.is_planted() {
            return;
        }
        if context.id == ShardId(0) {
            tracing::warn!(
                paused_ms,
                "this node was paused, and accepts writes again once it has reached the active controller"
            );
        }
        context.metadata_guard.is_metadata_stale = true;
        context.metadata_guard.suspect_missed_recovery();
        self.refresh_outdated_metadata();
    }

    /// Requests the current metadata if it is needed, and no request is in flight.
    pub(crate) fn refresh_outdated_metadata(&mut self) {
        let context = &mut self.context;
        let needs_assignments = std::mem::take(&mut context.metadata_guard.needs_assignments);
        let is_needed = std::mem::take(&mut context.metadata_guard.needs_settings)
            || needs_assignments
            || context.metadata_guard.may_have_missed_recovery;
        if is_needed && context.metadata_guard.request.is_none() {
            let number = context.allocate_number();
            context.metadata_guard.request = Some((number, context.now.mono_ms));
            let wait = MetadataWait { shard: context.id, group: RaftGroupId::METADATA, number };
            self.request_metadata(wait);
        }
    }

    /// Handles the end of any metadata request. A failed one is repeated by the periodic tasks.
    pub(crate) fn on_metadata_request_done(&mut self, wait: MetadataWait, is_current: bool) {
        let guard = &mut self.context.metadata_guard;
        let Some((_, began_ms)) = guard.request.take_if(|(number, _)| *number == wait.number) else { return };
        if is_current {
            (guard.may_have_missed_recovery, guard.is_metadata_stale) = (false, false);
            guard.ignored_replicas.clear();
            guard.confirmed_number = wait.number;
            (guard.settings_valid_until_ms, guard.has_warned) = (began_ms + SETTINGS_VALID_MS, false);
        } else if !guard.may_have_missed_recovery && !std::mem::replace(&mut guard.has_warned, true) {
            tracing::warn!(
                shard = wait.shard.0,
                "retention, compaction and producer expiry wait until the active controller has confirmed their settings, and so do \
                 replica moves"
            );
        }
        if guard.is_metadata_stale {
            // A replica that was not paused can accept records without a controller.
            let context = &mut self.context;
            for group in Vec::from_iter(context.partitions.keys().copied()) {
                let Some(term) = context.leader_term(group).ok().filter(|_| group != RaftGroupId::METADATA)
                else {
                    continue;
                };
                // The target changes with the term, because other replicas may have been paused too.
                let mut candidates = self.replication.eligible_transferees(context, group);
                candidates.retain(|(node, _)| !context.health.of(*node).is_starting);
                let target = candidates.get(term.0 as usize % candidates.len().max(1)).map(|(node, _)| *node);
                self.replication.transfer_from_corrupt(context, group, |node| Some(node) == target);
            }
        }
    }
}
