//! Checks that another node finds a partition's objects before its leader lets the segments go (core/docs/safety.md, rule
//! 35). Runs on the leader's shard, and on the shard of any other node that it queries, which needs no replica.
//!
//! The leader's own store may be a bare mount point, or a bucket that no other node uses. The identity object does not rule
//! that out, because the active controller writes it to the store that it has.
//!
//! Invariant: in a cluster of several nodes, the local start never passes the newest object that another node has found.

use chronik_core_metadata::membership::ReplicaMessage;
use chronik_net_codec::peer_protocol::RECOVERY_FROM;
use chronik_wal::tiered::{ObjectKey, ObjectList, StoreError, StoreRequest, StoreResponse};
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId};

use super::{RETRY_MS, Task, Tiering};
use crate::context::ShardContext;
use crate::remote::StoreRequester;

/// Maximum number of a node's requests to the store on behalf of other nodes, which queue with its consumers' reads. A query
/// beyond it is repeated later.
const PEER_REQUESTS_MAX: usize = 1_024;

/// Maximum length of a key in an object store.
const PATH_BYTES_MAX: usize = 1_024;

/// What the leader of one partition knows about the other nodes' view of its objects.
#[derive(Debug, Default)]
pub(super) struct SharedStoreCheck {
    /// The newest object that another node has found.
    found: Option<ObjectKey>,
    /// Whether `found` has changed since the last retention check.
    is_found_new: bool,
    /// The object that the queries name until one gets a response.
    pending: Option<ObjectKey>,
    /// The node that was queried last. It is queried again unless it has failed to find the object.
    node: Option<NodeId>,
    next_query_at_ms: u64,
    /// Number of consecutive responses without the object.
    miss_count: usize,
}

fn other_nodes(context: &ShardContext) -> impl Iterator<Item = NodeId> + Clone {
    context.snapshot.brokers.keys().copied().filter(|node| *node != context.node)
}

fn reachable_nodes(context: &ShardContext) -> impl Iterator<Item = NodeId> + Clone {
    other_nodes(context).filter(|node| context.nodes_up.contains(node))
}

fn key_in(path: &str) -> Option<ObjectKey> {
    ObjectKey::parse(path.rsplit_once('/')?.1)
}

impl SharedStoreCheck {
    /// Returns the highest local start that may be proposed.
    pub(super) fn confirmed_end(&self, context: &ShardContext, list: &ObjectList) -> KafkaOffset {
        // During a rolling upgrade, the leader relies on its own check.
        if other_nodes(context).next().is_none()
            || other_nodes(context).any(|node| context.has_protocol_version_below(node, RECOVERY_FROM))
        {
            return KafkaOffset(i64::MAX);
        }
        self.found.filter(|key| key.id > list.cleared()).map_or(KafkaOffset(0), |key| key.next)
    }

    /// Returns whether an object was found since the last call.
    pub(super) fn take_new_confirmation(&mut self) -> bool {
        std::mem::take(&mut self.is_found_new)
    }

    /// Requests that another node looks for the newest object. Returns when to call this again.
    pub(super) fn query(&mut self, context: &mut ShardContext, group: RaftGroupId, owns_store: bool) -> u64 {
        let now_ms = context.now.mono_ms;
        // The other node may be an earlier leader, and the only one that can read its uploads.
        if !owns_store {
            return now_ms + RETRY_MS;
        }
        if now_ms < self.next_query_at_ms {
            return self.next_query_at_ms;
        }
        self.next_query_at_ms = now_ms + RETRY_MS;
        let keeps_node = self.pending.is_none() && self.miss_count == 0;
        let previous = self.node.unwrap_or(context.node);
        let node = reachable_nodes(context)
            .find(|node| *node > previous || (keeps_node && *node == previous))
            .or_else(|| reachable_nodes(context).next());
        let Some(list) = context.partitions[&group].objects() else { return self.next_query_at_ms };
        self.pending.take_if(|key| key.next <= list.local_start() || key.id <= list.cleared());
        let newest = list.rows().last();
        if let Some((node, key)) = node.zip(self.pending.or(newest.map(|row| row.key))) {
            (self.node, self.pending) = (Some(node), Some(key));
            let path = context.object_path(group, &key);
            context.send_replica_message(node, group, &ReplicaMessage::FindObject { path });
        }
        self.next_query_at_ms
    }
}

impl Tiering {
    /// Looks for an object on behalf of a partition's leader.
    pub(crate) fn find_object_for_peer(
        &mut self,
        context: &mut ShardContext,
        leader: NodeId,
        group: RaftGroupId,
        path: String,
    ) {
        if context.limits.tiering.is_some()
            && self.peer_request_count < PEER_REQUESTS_MAX.div_ceil(context.shard_count.into())
            && path.len() <= PATH_BYTES_MAX
            && key_in(&path).is_some()
        {
            self.peer_request_count += 1;
            let request = StoreRequest::Head(path.clone());
            context.send_to_store(StoreRequester::Task(group, Task::FindForPeer(leader, path)), request);
        }
    }

    /// Sends the result of that request. A failure of the store says nothing about the object.
    pub(super) fn report_object_to_peer(
        &mut self,
        context: &mut ShardContext,
        (leader, group): (NodeId, RaftGroupId),
        path: String,
        result: &Result<StoreResponse, StoreError>,
    ) {
        self.peer_request_count -= 1;
        match result {
            Ok(_) | Err(StoreError::NotFound) => {
                let status = ReplicaMessage::ObjectStatus { path, is_found: result.is_ok() };
                context.send_replica_message(leader, group, &status);
            }
            Err(error) => context.record_store_failure(group, "look for an object of another node", error),
        }
    }

    /// Handles another node's response.
    pub(crate) fn on_object_status(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        path: &str,
        is_found: bool,
    ) {
        let Some(leader_state) = self.leader_states.get_mut(&group) else { return };
        let check = &mut leader_state.retention.shared_store;
        let Some(key) = key_in(path) else { return };
        let was_pending = check.pending.take_if(|pending| *pending == key).is_some();
        // A slow response counts, even if another node has missed the object meanwhile.
        if is_found && (was_pending || check.found.is_none_or(|found| found.id < key.id)) {
            (check.found, check.is_found_new, check.miss_count, check.next_query_at_ms) =
                (Some(key), true, 0, 0);
            self.changed.insert(group);
            return;
        }
        if !was_pending {
            return;
        }
        check.miss_count += 1;
        if check.miss_count >= reachable_nodes(context).count() {
            leader_state.expedite_scrub(context.now.mono_ms);
            let reason = format!(
                "the other nodes do not find {path}; check that store.url names the same bucket or shared directory on \
                 every node"
            );
            context.record_store_failure(group, "delete uploaded segments", &StoreError::Failed(reason));
        }
    }
}
