//! Keeps a shard from accepting writes after a long pause, until its metadata is current (core/docs/safety.md, rule 22).
//! Runs on every shard.
//!
//! The other nodes may have given this one up meanwhile, and recovered its partitions. Raft cannot reveal that to a sole
//! voter, or to a majority that was paused together.
//!
//! Invariant: only a metadata request that began after the latest pause ends the doubt. As after a restart, that needs an
//! active controller. Without one, the shard transfers its leaderships.

use chronik_wal::planted::InternalBug;
use chronik_wal::types::{RaftGroupId, ShardId};

use crate::Shard;
use crate::coordinators::MetadataWait;

/// Time without a step that counts as a pause. A running shard steps every second, and no recovery begins before a silent
/// node is fenced, which takes longer than this.
const PAUSE_MS: u64 = 2_500;

#[derive(Debug, Default)]
pub(crate) struct PauseGuard {
    last_active_ms: Option<u64>,
    is_metadata_stale: bool,
    /// The number of the metadata request in flight.
    request: Option<u64>,
}

impl PauseGuard {
    /// Returns whether the shard has yet to learn what changed while it was paused.
    #[inline]
    pub(crate) fn is_metadata_stale(&self) -> bool {
        self.is_metadata_stale
    }
}

impl Shard {
    /// Called with the current time, before anything is served.
    #[inline]
    pub(crate) fn detect_pause(&mut self) {
        let now_ms = self.context.now.mono_ms;
        let last_ms = self.context.pause.last_active_ms.replace(now_ms).unwrap_or(now_ms);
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
        (context.pause.is_metadata_stale, context.pause.request) = (true, None);
        self.refresh_metadata_after_pause();
    }

    /// Requests the current metadata if it is needed, and no request is in flight.
    pub(crate) fn refresh_metadata_after_pause(&mut self) {
        let context = &mut self.context;
        if context.pause.is_metadata_stale && context.pause.request.is_none() {
            let number = context.allocate_number();
            context.pause.request = Some(number);
            let wait = MetadataWait { shard: context.id, group: RaftGroupId::METADATA, number };
            self.request_metadata(wait);
        }
    }

    /// Handles the end of any metadata request. A failed one is repeated by the periodic tasks.
    pub(crate) fn on_metadata_request_done(&mut self, wait: MetadataWait, is_current: bool) {
        let pause = &mut self.context.pause;
        if pause.request.take_if(|number| *number == wait.number).is_none() {
            return;
        }
        pause.is_metadata_stale = !is_current;
        if !is_current {
            // A replica that was not paused can accept records without a controller.
            let context = &mut self.context;
            for group in Vec::from_iter(context.partitions.keys().copied()) {
                let Some(term) = context.leader_term(group).ok().filter(|_| group != RaftGroupId::METADATA)
                else {
                    continue;
                };
                // The target changes with the term, because other replicas may have been paused too.
                let candidates = self.replication.eligible_transferees(context, group);
                let target = candidates.get(term.0 as usize % candidates.len().max(1)).map(|(node, _)| *node);
                self.replication.transfer_from_corrupt(context, group, |node| Some(node) == target);
            }
        }
    }
}
