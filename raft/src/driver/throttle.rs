//! Throttled replication. The leader sends entries to a throttled member (also called a paced member) only
//! when the shard allows it, one append at a time.
//!
//! Normally, when a member responds, raft-rs sends it all entries that it lacks. A paced member is instead
//! treated like a member that is out of memory (`memory.rs`). It gets only heartbeats until [`Driver::send_throttled_append`]
//! sends it one append. Once the member has responded to that append, it is ready for the next one. This
//! module has no clock, so an append without a response counts as lost after a fixed number of heartbeat
//! responses. Pacing ends when this replica stops leading.
//!
//! A follower can also throttle its leader ([`Driver::throttle_leader`]). To do so, it sets the backpressure flag
//! (`BACKPRESSURE_FLAG`) in its responses, as if it were out of memory.

use chronik_wal::types::{PeerId, RaftGroupId};
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::Driver;
use super::memory::BACKPRESSURE_FLAG;
use super::output::Outgoing;
use crate::group::Group;

/// Number of heartbeat responses after which an append without a response counts as lost. This many
/// heartbeats take about a second.
const LOST_AFTER_HEARTBEATS: u8 = 16;

/// A member whose replication is throttled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ThrottledMember {
    peer: PeerId,
    throttle_state: ThrottleState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ThrottleState {
    /// The member is ready for another append.
    ReadyForAppend,
    /// An append is in flight. The value counts the heartbeat responses received since it was sent.
    AppendInFlight(u8),
    /// The member has signalled that it cannot accept more entries.
    Backpressured,
}

impl Driver {
    /// Turns pacing on or off for a member. A paced member is sent entries only by [`Driver::send_throttled_append`]. Does
    /// nothing if this replica does not lead.
    pub fn set_member_throttled(&mut self, group: RaftGroupId, peer: PeerId, is_throttled: bool) {
        let Some(slot) = self.slot_of(group) else { return };
        let group = self.group_at(slot);
        if group.node.raft.state != StateRole::Leader || group.is_member_throttled(peer) == is_throttled {
            return;
        }
        group.flush_proposals();
        if is_throttled {
            group
                .throttled_members
                .push(ThrottledMember { peer, throttle_state: ThrottleState::ReadyForAppend });
            group.pause(peer);
        } else {
            group.throttled_members.retain(|member| member.peer != peer);
            group.resume_sending(peer);
        }
        group.seed_election_timeout();
        self.mark_dirty(slot);
    }

    /// Returns whether a paced member lacks entries and has responded to the previous append.
    #[must_use]
    pub fn needs_throttled_append(&self, group: RaftGroupId, peer: PeerId) -> bool {
        let Some(group) = self.group(group) else { return false };
        let is_ready_for_append = |member: &ThrottledMember| {
            member.peer == peer && member.throttle_state == ThrottleState::ReadyForAppend
        };
        let lacks_entries = |id: u64| {
            let progress = group.node.raft.prs().get(id);
            progress.is_some_and(|progress| {
                progress.state != ProgressState::Snapshot && progress.matched < group.last_index().0
            })
        };
        group.throttled_members.iter().any(is_ready_for_append)
            && !group.is_unreachable(peer)
            && lacks_entries(peer.0)
    }

    /// Sends a paced member one append with the next entries that it lacks: at least one, and at most `bytes_max`
    /// of them. If the entries must first be read from the partition files, the append is sent when the read completes.
    pub fn send_throttled_append(&mut self, group: RaftGroupId, peer: PeerId, bytes_max: u64) {
        let Some(slot) = self.slot_of(group) else { return };
        let group = self.group_at(slot);
        let Some(member) = group.throttled_members.iter_mut().find(|member| member.peer == peer) else {
            return;
        };
        member.throttle_state = ThrottleState::AppendInFlight(0);
        group.flush_proposals();
        let usual_bytes_max = group.node.raft.max_msg_size;
        group.node.raft.max_msg_size = bytes_max.min(usual_bytes_max);
        group.resume_sending(peer);
        group.node.raft.max_msg_size = usual_bytes_max;
        group.seed_election_timeout();
        self.mark_dirty(slot);
    }

    /// Sends the next append to each voter that has set the backpressure flag, because commits may be waiting
    /// for that voter. Call this after a membership change.
    pub fn resume_backpressured_voters(&mut self, group: RaftGroupId) {
        let Some(slot) = self.slot_of(group) else { return };
        let group = self.group_at(slot);
        let configuration = &group.storage().configuration;
        let voters = [configuration.get_voters(), configuration.get_voters_outgoing()].concat();
        let resumed = group.backpressured_peers.extract_if(.., |peer| voters.contains(&peer.0));
        let resumed: Vec<PeerId> = resumed.collect();
        if !resumed.is_empty() {
            group.flush_proposals();
            resumed.into_iter().for_each(|peer| group.resume_sending(peer));
            group.seed_election_timeout();
            self.mark_dirty(slot);
        }
    }

    /// Signals the group's leader to stop sending entries, or to resume. The signal to resume is sent
    /// immediately.
    pub fn throttle_leader(&mut self, group: RaftGroupId, is_throttled: bool) {
        let Some(slot) = self.slot_of(group) else { return };
        if is_throttled {
            self.backpressured_groups.remove(&slot);
        }
        let group = self.group_at(slot);
        if is_throttled {
            group.is_out_of_memory = false;
        }
        if std::mem::replace(&mut group.is_throttled, is_throttled) && !is_throttled {
            let response = group.unsolicited_heartbeat_response();
            self.sendable_messages.extend(response);
        }
    }
}

impl Group {
    pub(super) fn is_member_throttled(&self, peer: PeerId) -> bool {
        self.throttled_members.iter().any(|member| member.peer == peer)
    }

    /// Updates a paced member's state from its response.
    pub(super) fn update_throttle_state(&mut self, peer: PeerId, kind: MessageType, has_backpressure: bool) {
        let Some(member) = self.throttled_members.iter_mut().find(|member| member.peer == peer) else {
            return;
        };
        member.throttle_state = match member.throttle_state {
            _ if has_backpressure => ThrottleState::Backpressured,
            ThrottleState::AppendInFlight(responses)
                if kind == MessageType::MsgHeartbeatResponse && responses < LOST_AFTER_HEARTBEATS =>
            {
                ThrottleState::AppendInFlight(responses + 1)
            }
            _ => ThrottleState::ReadyForAppend,
        };
    }

    /// Stops sending entries to a member until it is resumed.
    pub(super) fn pause(&mut self, peer: PeerId) {
        if let Some(progress) = self.node.raft.mut_prs().get_mut(peer.0) {
            if progress.state == ProgressState::Replicate {
                progress.become_probe();
            }
            if progress.state == ProgressState::Probe {
                progress.pause();
            }
        }
    }

    fn resume_sending(&mut self, peer: PeerId) {
        let Some(progress) = self.node.raft.mut_prs().get_mut(peer.0) else { return };
        if progress.state == ProgressState::Probe {
            progress.resume();
            self.node.raft.send_append(peer.0);
        }
    }

    /// Builds an unsolicited heartbeat response for the leader. The response confirms the leader's term but
    /// acknowledges no entries.
    fn unsolicited_heartbeat_response(&self) -> Option<Outgoing> {
        let raft = &self.node.raft;
        let is_following = raft.state == StateRole::Follower && raft.leader_id != raft::INVALID_ID;
        if !is_following || self.durable_term.0 != raft.term || self.is_out_of_memory {
            return None;
        }
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgHeartbeatResponse);
        (message.from, message.to, message.term) = (self.peer.0, raft.leader_id, raft.term);
        message.commit = raft.raft_log.committed;
        Some(Outgoing { to: PeerId(message.to), group: self.id, message })
    }
}

/// Returns whether a response has the backpressure flag, which means that its sender cannot accept more
/// entries.
pub(super) fn has_backpressure_flag(message: &Message) -> bool {
    message.commit_term == BACKPRESSURE_FLAG
}
