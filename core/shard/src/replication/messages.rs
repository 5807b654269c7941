//! Sends and receives the Raft messages exchanged with other nodes.
//!
//! Runs on every shard. The runtime (`runtime/peers/`) transports [`PeerOut`]s. It does not retry a lost
//! message; Raft sends another. A peer id is mapped to a node through the partition's members: the assigned
//! replicas, plus those that have sent messages to this replica.
//!
//! Invariants: nothing is sent to a node whose peer connection is down, because it could wait in a queue
//! indefinitely. Nothing is exchanged with a replica that is lost or replaced, or that a recovery has left out
//! (core/docs/safety.md, rules 8 and 27). A peer id is never mapped to two nodes.

use std::collections::VecDeque;

use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::command::Replica;
use chronik_core_metadata::membership::is_replaced;
use chronik_raft::driver::{MemoryCapacity, Outgoing, entry_bytes};
use chronik_raft::eraftpb::{Message, MessageType};
use chronik_raft::error::StepError;
use chronik_wal::frame::BATCH_HEADER_BYTES;
use chronik_wal::identity::shard_of;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, ShardId};

use super::Replication;
use crate::context::ShardContext;
use crate::message::{PeerMessage, PeerOut};
use crate::metrics::limits::Limit;

/// Maximum number of members remembered per Raft group, including those learned from messages. No replica
/// assignment has this many.
const MEMBERS_MAX: usize = 32;

/// Maximum number of messages kept for Raft groups that this node does not know yet. Enough for a few
/// thousand topics created at once.
const EARLY_MESSAGES_MAX: usize = 16_384;

/// Messages for Raft groups that are not known yet.
pub(crate) type EarlyMessages = VecDeque<(NodeId, RaftGroupId, Message)>;

impl Replication {
    /// Returns whether the Raft group is not in the local metadata yet.
    ///
    /// The active controller's node is the first to apply the entry that creates a Raft group, so its vote
    /// requests may arrive before this node learns that the entry is committed. If those messages were
    /// dropped, the first election would have to wait for a timeout.
    pub(crate) fn is_not_known_yet(&self, context: &ShardContext, group: RaftGroupId) -> bool {
        group > self.newest_group && !context.driver.contains(group)
    }

    /// Handles an incoming Raft message.
    pub(crate) fn step(
        &mut self,
        context: &mut ShardContext,
        from: NodeId,
        group: RaftGroupId,
        message: Message,
    ) {
        let peer = PeerId(message.from);
        if !try_register_sender(context, group, peer, from) {
            return tracing::debug!(
                group = group.0,
                peer = peer.0,
                node = from.0,
                "dropped a Raft message from a node that does not host the sending replica"
            );
        }
        context.on_follower_response(group);
        let commit = (message.get_msg_type() == MessageType::MsgHeartbeat).then_some(message.commit);
        if group == RaftGroupId::METADATA && !self.rivals.admit(context, from, &message) {
            return;
        }
        let corrupt = context.corrupt.get_mut(&group).map(|corrupt| &mut corrupt.leader_contact);
        if let Some(leader) = corrupt.or_else(|| context.lost_files.get_mut(&group)?.leader_contact.as_mut())
        {
            let interval_ms = context.limits.timing.election_timeout_ms / 2;
            if commit.is_some() && leader.record_heartbeat(message.term, context.now.mono_ms, interval_ms) {
                context.report_corrupt(from, group);
            }
            return;
        }
        let step_result = match group {
            RaftGroupId::METADATA => context.driver.step(peer, group, message),
            _ => {
                let throttled = self.try_accept_throttled_append(context, group, &message);
                let capacity = match throttled {
                    Some(false) => MemoryCapacity { bytes: 0, takes_one: false },
                    _ => capacity_for(context, group, &message),
                };
                let accepted_bytes_before = context.driver.received_entry_bytes();
                let step_result = context.driver.step_with_memory_limit(peer, group, message, capacity);
                let accepted_bytes = context.driver.received_entry_bytes() - accepted_bytes_before;
                context.record_accepted_by(group, accepted_bytes as u64);
                if throttled.is_some() {
                    context.driver.throttle_leader(group, true);
                }
                step_result
            }
        };
        self.on_throttled_response(context, group, peer);
        if let (Err(StepError::PastEnd), Some(commit)) = (step_result, commit) {
            report_outdated_data_dir(context, from, group, commit);
        }
        if let Err(error) = step_result {
            tracing::debug!(group = group.0, node = from.0, %error, "a message of a peer is dropped");
        }
    }

    /// Keeps a message for a Raft group that is not known yet. If memory is short, drops its entries, which
    /// the leader sends again.
    pub(crate) fn buffer_early_message(
        &mut self,
        context: &mut ShardContext,
        from: NodeId,
        group: RaftGroupId,
        mut message: Message,
    ) {
        if self.early_messages.len() >= EARLY_MESSAGES_MAX {
            context.record_limit_hit(Limit::EarlyRaftMessages, 1);
            let oldest = self.early_messages.pop_front();
            context.memory.early_message_bytes -= oldest.map_or(0, |(_, _, message)| message_bytes(&message));
        }
        let bytes = message_bytes(&message);
        if bytes > context.follower_capacity(bytes, context.follower_space_bytes()).bytes {
            message.entries.clear();
        }
        context.memory.early_message_bytes += message_bytes(&message);
        self.early_messages.push_back((from, group, message));
    }

    /// Called when the metadata contains all Raft groups up to `newest`. Returns the messages that arrived
    /// early for these groups. The others stay queued: a node whose metadata lags has thousands of them, and
    /// would fall further behind if it handled them all again for each new topic.
    pub(crate) fn take_early_messages(
        &mut self,
        context: &mut ShardContext,
        newest: RaftGroupId,
    ) -> EarlyMessages {
        self.newest_group = self.newest_group.max(newest);
        let mut known = EarlyMessages::new();
        self.early_messages.retain_mut(|(from, group, message)| {
            let is_known = *group <= self.newest_group;
            if is_known {
                context.memory.early_message_bytes -= message_bytes(message);
                known.push_back((*from, *group, std::mem::take(message)));
            }
            !is_known
        });
        known
    }

    /// Handles a node becoming reachable.
    pub(crate) fn node_up(&mut self, context: &mut ShardContext, node: NodeId) {
        context.nodes_up.insert(node);
        context.disk_space.record_connection(node, context.now.mono_ms);
        self.update_node_uptime(context, node, true);
        for (group, peer) in context.replicas_on(node) {
            if context.reachable_node(group, peer).is_some() {
                context.driver.on_peer_connected(group, peer);
            }
            self.schedule_isr_check(context, group);
        }
    }

    /// Handles a node becoming unreachable. The Raft groups that it led hold elections, with the replicas
    /// campaigning in staggered order.
    pub(crate) fn node_down(
        &mut self,
        context: &mut ShardContext,
        node: NodeId,
        is_connection_refused: bool,
    ) {
        for (group, _) in context.replicas_on(node) {
            // Refresh the ISR before marking the node as down. Quiescent Raft groups are not checked
            // regularly, so this records that their replicas on that node were caught up until now.
            self.refresh_isr(context, group);
        }
        context.nodes_up.remove(&node);
        context.older_protocol_versions.remove(&node);
        self.update_node_uptime(context, node, false);
        for (group, peer) in context.replicas_on(node) {
            let Some(partition) = context.partitions.get(&group) else { continue };
            let configuration =
                context.driver.configuration(group).filter(|_| group == RaftGroupId::METADATA);
            let is_observer = |peer: PeerId| configuration.is_some_and(|one| one.learners.contains(&peer.0));
            let others =
                partition.members.iter().filter(|member| member.node != node && !is_observer(member.peer));
            let rank = others.take_while(|member| member.node != context.node).count();
            context.driver.on_peer_disconnected(group, peer, rank, is_connection_refused);
            match is_connection_refused {
                true => self.remove_from_isr(context, group, peer),
                false => self.schedule_isr_check(context, group),
            }
        }
    }

    /// Handles the loss of the connection from shard `source` of another node.
    pub(crate) fn on_incoming_link_down(
        &mut self,
        context: &mut ShardContext,
        node: NodeId,
        source: ShardId,
        shard_count: u16,
    ) {
        if is_planted(Bug::IncomingLossIgnored) {
            return;
        }
        let sent_by_source = |group: RaftGroupId| shard_of(group, shard_count.max(1)) == source;
        for (group, partition) in context.partitions.iter().filter(|(group, _)| sent_by_source(**group)) {
            for member in partition.members.iter().filter(|member| member.node == node) {
                context.driver.on_incoming_link_down(*group, member.peer);
            }
        }
    }

    /// Sends Raft's outgoing messages.
    pub(crate) fn send_messages(
        &mut self,
        context: &mut ShardContext,
        messages: Vec<Outgoing>,
        heartbeats: Vec<Outgoing>,
    ) {
        for Outgoing { to, group, message } in messages {
            match context.reachable_node(group, to) {
                Some(node) => {
                    self.charge_sent_append(context, group, to, &message);
                    context
                        .outputs
                        .peer
                        .push(PeerOut { node, message: PeerMessage::Raft { group, message } });
                }
                None => context.on_send_failed(group, to, message.get_msg_type()),
            }
        }
        let mut by_node: Vec<(NodeId, Vec<(RaftGroupId, Message)>)> = Vec::new();
        for Outgoing { to, group, message } in heartbeats {
            let Some(node) = context.reachable_node(group, to) else { continue };
            match by_node.iter_mut().find(|(other, _)| *other == node) {
                Some((_, list)) => list.push((group, message)),
                None => by_node.push((node, vec![(group, message)])),
            }
        }
        for (node, list) in by_node {
            context.outputs.peer.push(PeerOut { node, message: PeerMessage::Heartbeats(list) });
        }
    }
}

/// Returns how much of an append may be accepted. Entries that are not batches, such as those that move the
/// log start, are accepted even if disk space is low.
fn capacity_for(context: &mut ShardContext, group: RaftGroupId, message: &Message) -> MemoryCapacity {
    let bytes = message_bytes(message);
    let mut space_bytes = context.follower_space_bytes();
    let mut capacity = context.follower_capacity(bytes, space_bytes);
    let is_coordinator = || context.is_coordinator_group(group);
    if capacity.bytes < bytes && (is_coordinator() || context.is_awaited(group)) {
        space_bytes =
            if is_coordinator() { context.coordinator_space_bytes() } else { context.awaited_space_bytes() };
        capacity = context.follower_capacity(bytes, space_bytes);
        let may_resume_early = capacity.bytes < bytes && (space_bytes > 0 || is_coordinator());
        context.disk_space.paused_coordinators.extend(may_resume_early.then_some(group));
    }
    let largest_bytes = message.entries.iter().map(entry_bytes).max().unwrap_or(0);
    capacity.takes_one = capacity.takes_one
        && (capacity.bytes >= bytes || context.admit_entry(group, largest_bytes, space_bytes));
    if !context.has_segment_for_entry(largest_bytes) {
        capacity = MemoryCapacity { bytes: capacity.bytes.min(largest_bytes as u64 - 1), takes_one: false };
    }
    if !context.disk_space.is_low() {
        return capacity;
    }
    let non_batch_entries = message.entries.iter().take_while(|entry| entry.data.len() < BATCH_HEADER_BYTES);
    MemoryCapacity {
        bytes: capacity.bytes.max(non_batch_entries.map(|entry| entry_bytes(entry) as u64).sum()),
        ..capacity
    }
}

/// Reports that the data directory is an outdated copy (core/docs/safety.md, rule 8). The commit index in a
/// heartbeat covers only entries that this replica has acknowledged, and those entries were durable. If the
/// local log ends before that index, the data directory must be an older copy, and it may have lost votes
/// too.
fn report_outdated_data_dir(context: &mut ShardContext, leader: NodeId, group: RaftGroupId, commit: u64) {
    let Some(partition) = context.partitions.get(&group).filter(|_| !is_planted(Bug::OutdatedDataIgnored))
    else {
        return;
    };
    let (name, last) = (&partition.name, context.driver.last_index(group).unwrap_or_default());
    context.outputs.outdated.get_or_insert(format!(
        "node {leader} reports that this node had acknowledged entry {commit} of {}-{}, but the log here ends at \
         entry {last}",
        name.topic, name.index
    ));
}

/// Returns whether `node` may send messages as replica `peer`. A replica that is not in the assignment is
/// accepted, because the local assignment may be older or newer than the sender's, unless it is older than all that are.
fn try_register_sender(context: &mut ShardContext, group: RaftGroupId, peer: PeerId, node: NodeId) -> bool {
    let Some(partition) = context.partitions.get_mut(&group) else { return true };
    if let Some(member) = partition.members.iter().find(|member| member.peer == peer) {
        return member.node == node && !partition.gone.contains(&peer);
    }
    let key = PartitionKey(partition.name.topic_id, partition.name.index);
    let view = context.snapshot.partition(&key.0, key.1);
    // A node that the metadata does not list may have joined since.
    let is_lost =
        context.snapshot.brokers.contains_key(&node) && context.snapshot.is_lost(Replica { node, peer });
    if view.is_some_and(|view| is_lost || peer < context.snapshot.oldest_peer(key, view)) {
        return false;
    }
    let broker_count = if group == RaftGroupId::METADATA { context.snapshot.brokers.len() } else { 0 };
    if partition.members.len() >= MEMBERS_MAX + broker_count {
        // The metadata Raft group belongs to no topic, so it has no partition view. Its member list is reset
        // when its replica assignment next changes.
        let Some(view) = view.filter(|view| (1..MEMBERS_MAX).contains(&view.replicas.len())) else {
            return false;
        };
        partition.members.retain(|member| view.replicas.contains(member));
    }
    partition.members.push(Replica { node, peer });
    true
}

/// Returns the assigned replicas that have a newer replica on the same node. Peer ids only increase and a
/// node has one data directory, so the older replica was lost with the node's previous directory or log
/// (core/docs/safety.md, rule 8).
pub(crate) fn replaced_replicas(assigned: &[Replica]) -> Vec<PeerId> {
    assigned.iter().filter(|one| is_replaced(**one, assigned)).map(|replica| replica.peer).collect()
}

/// Returns the memory used by the entries of an append, in bytes.
fn message_bytes(message: &Message) -> u64 {
    message.entries.iter().map(|entry| entry_bytes(entry) as u64).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_replaced_when_its_node_has_a_newer_one() {
        let replica = |peer, node| Replica { node: NodeId(node), peer: PeerId(peer) };
        let assigned = [replica(1, 1), replica(2, 2), replica(4, 3), replica(3, 3), replica(9, 7)];
        assert_eq!(
            replaced_replicas(&assigned),
            [PeerId(3)],
            "only peer 3 has a newer replica on its own node; peer 9 is on another node"
        );
    }
}
