//! Keeps a leader from adding a replica that a late request to the controller would drop (core/docs/safety.md, rule 9). Runs on
//! every shard, for the Raft groups whose reassignments it drives.
//!
//! A report of a finished move, or a request for a new peer id, may arrive after the operator has changed the target and changed
//! it back. The Raft group would then depend on a copy that its node deletes.
//!
//! Invariant: a peer id that such a request names never joins the Raft group afterwards. Its replica gets a new id instead. While
//! a node runs version 0.1.0, cancelled replicas are not marked, and only the leader that sent the request knows of it.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_metadata::command::Replica;
use chronik_net_codec::peer_protocol::RECOVERY_FROM;
use chronik_wal::planted::InternalBug;
use chronik_wal::types::{PeerId, RaftGroupId};

use crate::context::ShardContext;

/// Returns whether the controller must mark a replica before it leaves the Raft group to be refilled. The next leader could not
/// tell a new replica that has left from one that has yet to join.
pub(super) fn needs_mark(context: &ShardContext, group: RaftGroupId, replica: Replica) -> bool {
    let sets_marks = |controller| !context.has_protocol_version_below(controller, RECOVERY_FROM);
    context.partition_view(group).is_some_and(|view| view.adding.contains(&replica))
        && !context.snapshot.is_reversed(replica.peer)
        && context.snapshot.controller.is_none_or(sets_marks)
        && !InternalBug::DroppedReplicaAdded.is_planted()
}

/// What this shard knows about its Raft groups since it has been their leader.
#[derive(Debug, Default)]
pub(super) struct LateRequests {
    /// The replicas that the requests of this leader drop.
    dropped: BTreeMap<RaftGroupId, BTreeSet<PeerId>>,
    /// A number from [`ShardContext::allocate_number`]. Metadata requests with a higher one began after the election.
    elected_before: BTreeMap<RaftGroupId, u64>,
}

impl LateRequests {
    /// Notes that this leader sends a request which drops these replicas.
    pub(super) fn record(&mut self, group: RaftGroupId, peers: impl IntoIterator<Item = PeerId>) {
        self.dropped.entry(group).or_default().extend(peers);
    }

    /// Called when this shard no longer leads a Raft group, or its reassignment has ended.
    pub(super) fn forget(&mut self, group: RaftGroupId) {
        self.dropped.remove(&group);
        self.elected_before.remove(&group);
    }

    /// Returns whether a request of this or an earlier leader may drop a replica that is not in the Raft group.
    pub(super) fn may_drop(&self, context: &ShardContext, group: RaftGroupId, peer: PeerId) -> bool {
        let Some(view) = context.partition_view(group) else { return false };
        if InternalBug::DroppedReplicaAdded.is_planted() {
            return !view.is_reassigning();
        }
        let has_left = view.adding.iter().all(|replica| replica.peer != peer);
        has_left
            || context.snapshot.is_reversed(peer)
            || self.dropped.get(&group).is_some_and(|peers| peers.contains(&peer))
    }

    /// Returns a replica of `target` that needs a new id, and whose node is unreachable or fenced. It gets its id first. Clients
    /// would be told that there is no majority if it were down while another was being replaced.
    pub(super) fn unreachable_former_member(
        &self,
        context: &ShardContext,
        group: RaftGroupId,
        target: &[Replica],
    ) -> Option<PeerId> {
        let members = context.driver.progress(group);
        let needs_id = |peer: &PeerId| {
            members.iter().all(|member| member.peer != *peer) && self.may_drop(context, group, *peer)
        };
        let is_unreachable = |peer: &PeerId| {
            context.reachable_node(group, *peer).is_none_or(|node| context.snapshot.fenced.contains(&node))
        };
        target.iter().map(|replica| replica.peer).filter(needs_id).find(is_unreachable)
    }

    /// Returns whether the assignment is at least as new as any for which an earlier leader has sent a request. If not, has the
    /// metadata requested.
    pub(super) fn confirm_assignment(&mut self, context: &mut ShardContext, group: RaftGroupId) -> bool {
        if InternalBug::DroppedReplicaAdded.is_planted() {
            return true;
        }
        let number = *self.elected_before.entry(group).or_insert_with(|| context.allocate_number());
        context.metadata_guard.try_confirm_after(number)
    }
}
