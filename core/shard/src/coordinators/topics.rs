//! Gives coordinators metadata for the topics that their state and their requests refer to.
//!
//! This node may become a partition's leader before it has all the metadata that the previous leader had. An
//! unknown topic is then either deleted or new. To find out, the node sends an empty request to the active
//! controller. That request completes once this node has published all metadata that was committed when the
//! request was sent.
//! ```text
//! log loaded ─▶ does it refer to unknown topics? ──no──────────────────────────────────▶ active
//!                └─yes─▶ CatchingUp ─AskMetadata─▶ shard 0 ─▶ active controller ─MetadataKnown─▶ active, without deleted topics
//! ```
//! A client request that refers to an unknown topic waits in the same way, because the client may have just
//! created the topic through another node.

use chronik_raft::leadership::Leadership;
use chronik_wal::types::{RaftGroupId, ShardId};
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::{Coordinator, Coordinators, Phase, Requester};
use crate::context::ShardContext;

/// Time without a response after which the request to the active controller is repeated.
const RETRY_MS: u64 = 5_000;

/// Identifies a coordinator, or a request to a coordinator, that is waiting for newer metadata. The wait ends
/// when the local metadata includes everything that was committed when the wait began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataWait {
    /// The coordinator's shard.
    pub shard: ShardId,
    /// The Raft group of its partition.
    pub group: RaftGroupId,
    /// Distinguishes this wait from earlier ones.
    pub number: u64,
}

impl<C: Coordinator> Coordinators<C> {
    /// Gives the coordinators the newest metadata.
    pub(crate) fn set_topics(&mut self, context: &ShardContext) {
        for host in self.hosts.values_mut() {
            host.coordinator.set_topics(context.snapshot.clone());
        }
    }

    /// Removes the coordinators' state for a deleted topic.
    pub(crate) fn topic_deleted(&mut self, context: &ShardContext, topic: &str, id: Uuid) {
        for (group, host) in &mut self.hosts {
            host.coordinator.topic_deleted(topic, id, context.now);
            self.runnable.insert(*group);
        }
    }

    /// Called when a coordinator has read its whole log.
    pub(super) fn on_log_loaded(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
    ) -> Option<MetadataWait> {
        if self.hosts.get(&group)?.coordinator.has_unknown_topics() {
            return self.wait_for_metadata(context, group);
        }
        self.activate(context, group);
        None
    }

    fn activate(&mut self, context: &ShardContext, group: RaftGroupId) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        host.phase = Phase::Active;
        let term = context.driver.leadership(group).map(Leadership::term).unwrap_or_default();
        host.coordinator.activate(term, context.now);
    }

    fn wait_for_metadata(&mut self, context: &mut ShardContext, group: RaftGroupId) -> Option<MetadataWait> {
        let number = context.allocate_number();
        let host = self.hosts.get_mut(&group)?;
        host.phase = Phase::AwaitingMetadata { number, requested_at_ms: context.now.mono_ms };
        Some(MetadataWait { shard: context.id, group, number })
    }

    /// Holds a request that refers to unknown topics until newer metadata arrives. Each connection has at
    /// most one such request.
    pub(super) fn delay_until_metadata(
        &mut self,
        context: &mut ShardContext,
        requester: Requester,
        group: RaftGroupId,
        request: C::Request,
    ) -> Option<MetadataWait> {
        let number = context.allocate_number();
        self.hosts.get_mut(&group)?.awaiting_metadata.insert(number, (requester, request));
        Some(MetadataWait { shard: context.id, group, number })
    }

    /// Called when this shard has the requested metadata. `is_known_user` is false if the active controller could
    /// not be reached.
    pub(crate) fn on_metadata_available(
        &mut self,
        context: &mut ShardContext,
        wait: MetadataWait,
        is_metadata_current: bool,
    ) {
        let Some(host) = self.hosts.get_mut(&wait.group) else { return };
        if let Some((requester, request)) = host.awaiting_metadata.remove(&wait.number) {
            if is_metadata_current {
                return self.dispatch(context, requester, wait.group, request);
            }
            let rejected = C::reject(&request, ResponseError::CoordinatorNotAvailable);
            return self.deliver(context, requester, rejected);
        }
        // If the request failed, the coordinator repeats it later.
        if is_metadata_current
            && matches!(host.phase, Phase::AwaitingMetadata { number, .. } if number == wait.number)
        {
            self.activate(context, wait.group);
            self.runnable.insert(wait.group);
        }
    }

    /// Restarts the metadata requests of coordinators that have waited too long.
    pub(crate) fn restart_metadata_waits(&mut self, context: &mut ShardContext) -> Vec<MetadataWait> {
        let now_ms = context.now.mono_ms;
        let is_due = |phase: &Phase| match phase {
            Phase::AwaitingMetadata { requested_at_ms, .. } => requested_at_ms + RETRY_MS <= now_ms,
            _ => false,
        };
        let due = self.hosts.iter().filter(|(_, host)| is_due(&host.phase));
        let due: Vec<RaftGroupId> = due.map(|(group, _)| *group).collect();
        due.into_iter().filter_map(|group| self.wait_for_metadata(context, group)).collect()
    }
}
