//! A shard's interface to the controller: direct calls on shard 0, cross-shard messages on every other shard.

use chronik_wal::identity::shard_of;
use chronik_wal::types::{NodeId, RaftGroupId, ShardId, Term};

use super::context::ShardContext;
use super::controller::forward::Requester;
use super::controller::{ControllerHost, ControllerRequest};
use super::coordinators::MetadataWait;
use super::message::{Call, LeaderEvent, Request};
use super::open::OpenError;
use super::{Event, Shard};

impl Shard {
    /// Calls the controller, which only shard 0 has.
    pub(super) fn with_controller<R: Default>(
        &mut self,
        call: impl FnOnce(&mut ControllerHost, &mut ShardContext) -> R,
    ) -> R {
        match &mut self.controller {
            Some(controller) => call(controller, &mut self.context),
            None => R::default(),
        }
    }

    /// Makes a node without metadata wait this long before it forms a cluster. Call it first. Internal.
    #[doc(hidden)]
    pub fn delay_formation(&mut self, length_ms: u64) {
        if let Some(controller) = &mut self.controller {
            controller.formation_delay.length_ms = length_ms;
        }
    }

    /// Forms or joins a cluster, unless this node is already a member of one. Called once, after the shard is
    /// opened. Has no effect except on shard 0.
    ///
    /// # Errors
    /// If the initial Raft configuration is invalid.
    pub fn form_or_join_cluster(&mut self, peers: &[NodeId]) -> Result<(), OpenError> {
        match &mut self.controller {
            Some(controller) => controller.form_or_join_cluster(&mut self.context, peers),
            None => Ok(()),
        }
    }

    /// Requests a metadata change without waiting for a reply. Success is visible only in the metadata.
    pub(super) fn send_to_controller(&mut self, request: ControllerRequest, timeout_ms: u32) {
        let call = Call { origin: self.context.id, id: 0 };
        if let Some(controller) = &mut self.controller {
            return controller.submit(&mut self.context, Requester::Client(call), request, timeout_ms);
        }
        let request = Request::Controller { request: Box::new(request), timeout_ms };
        self.context.outputs.messages.push((ShardId(0), Event::Request { call, request }));
    }

    /// Requests the latest metadata for a waiting coordinator of this shard.
    pub(super) fn request_metadata(&mut self, wait: MetadataWait) {
        match &mut self.controller {
            Some(controller) => controller.request_metadata(&mut self.context, wait),
            None => self.context.outputs.messages.push((ShardId(0), Event::AskMetadata(wait))),
        }
    }

    /// Records the leader of one of this shard's Raft groups. The controller is notified at the end of the
    /// step.
    pub(super) fn record_leader(&mut self, group: RaftGroupId, term: Term, leader: NodeId) {
        let Some(partition) = self.context.partitions.get(&group) else { return };
        if group == RaftGroupId::METADATA {
            if let Some(controller) = &mut self.controller {
                controller.on_metadata_leader(&mut self.context, leader);
            }
            return;
        }
        self.context.step_changes.leaders.push(LeaderEvent {
            topic_id: partition.name.topic_id,
            partition: partition.name.index,
            term,
            leader,
            in_sync: None,
        });
    }

    /// Reports the collected leader changes to the controller.
    pub(super) fn report_leaders(&mut self) {
        if self.context.step_changes.leaders.is_empty() {
            return;
        }
        let events = std::mem::take(&mut self.context.step_changes.leaders);
        match &mut self.controller {
            Some(controller) => controller.on_leaders_reported(&self.context, events),
            None => self.context.outputs.messages.push((ShardId(0), Event::Leaders(events))),
        }
    }

    /// Forwards each leadership transfer that the controller requests to the shard that owns the Raft group.
    /// That shard ignores the request if it is not the leader or cannot transfer the leadership.
    pub(super) fn forward_leader_transfers(&mut self, transfers: &[(RaftGroupId, NodeId)]) {
        for (group, to) in transfers {
            // Id 0 means that no caller waits for the reply.
            let call = Call { origin: self.context.id, id: 0 };
            let owner = shard_of(*group, self.context.shard_count);
            if owner == self.context.id {
                let is_full = self.clients.is_full(&self.context);
                self.replication.request_transfer(&mut self.context, call, *group, Some(*to), is_full);
            } else {
                let request = Request::TransferLeader { group: *group, to: Some(*to) };
                self.context.outputs.messages.push((owner, Event::Request { call, request }));
            }
        }
    }
}
