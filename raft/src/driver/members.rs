//! Membership changes, of one member or of two together. The leader changes a group's members until they match its
//! replica assignment (core/docs/safety.md, rule 9).
//!
//! ```text
//! AddLearner ──▶ replicate by snapshot or log ──▶ caught up ──▶ Promote ──▶ Remove the old replica
//! ```
//!
//! A joining replica is given the group's voters and the index of the entry that established them. It creates
//! its group with that configuration, in which it is not yet a member. It accepts appends and snapshots from
//! any leader, and starts no election until the log or a snapshot has made it a voter.
//!
//! A removed replica may be unaware of its removal and request pre-votes. Replicas that are in contact with a
//! leader do not grant them.

use std::collections::BTreeSet;

use chronik_wal::types::{PeerId, RaftGroupId, RaftIndex, Term};
use raft::ProgressState;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

use super::Driver;
use crate::error::ProposeError;
use crate::group::Group;

/// Maximum lag, in entries, at which a learner counts as caught up. A busy partition has about this many
/// entries in flight. The lag is limited because commits may wait for the replica once it is a voter.
const CATCH_UP_ENTRIES_MAX: u64 = 1024;

/// Maximum lag, in bytes, at which a learner counts as caught up. Replicating this much takes a few
/// milliseconds.
const CATCH_UP_BYTES_MAX: usize = 4 << 20;

/// Maximum lag, in bytes, at which a throttled learner counts as caught up. It is less than the size of one
/// append. Commits may wait for the replica once it is a voter, so the next append must deliver all entries
/// that the replica lacks.
const THROTTLED_CATCH_UP_BYTES_MAX: usize = 512 << 10;

/// A change of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a learner, which receives entries but does not vote.
    AddLearner(PeerId),
    /// Promotes a caught-up learner to a voter.
    Promote(PeerId),
    /// Removes a voter or learner from the group.
    Remove(PeerId),
}

/// Replication progress of a member, as known to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    /// The member.
    pub peer: PeerId,
    /// Whether the member is a voter (in either half of a joint configuration) and not a learner.
    pub is_voter: bool,
    /// The last entry that the member is known to hold durably.
    pub matched: RaftIndex,
    /// Whether the member has responded since the last quorum check, or is reachable while the group is
    /// quiescent.
    pub is_recently_active: bool,
}

impl Driver {
    /// Returns the progress of all members, sorted by peer id. Empty if this replica does not lead.
    #[must_use]
    pub fn progress(&self, group: RaftGroupId) -> Vec<MemberProgress> {
        let Some(group) = self.group(group) else { return Vec::new() };
        if group.node.raft.state != raft::StateRole::Leader {
            return Vec::new();
        }
        let progress_tracker = group.node.raft.prs();
        let timeout_ms = self.config.election_ticks as u64 * self.config.tick_ms;
        let mut members: Vec<MemberProgress> = progress_tracker
            .iter()
            .map(|(id, progress)| MemberProgress {
                peer: PeerId(*id),
                is_voter: progress_tracker.conf().voters().contains(*id),
                matched: RaftIndex(progress.matched),
                is_recently_active: match group.stragglers.contains(&PeerId(*id)) {
                    true => group
                        .last_response_ms
                        .iter()
                        .any(|(peer, at_ms)| peer.0 == *id && self.now_ms <= at_ms + timeout_ms),
                    false => {
                        *id == group.peer.0
                            || progress.recent_active
                            || group.is_quiescent() && !group.is_unreachable(PeerId(*id))
                    }
                },
            })
            .collect();
        members.sort_unstable_by_key(|member| member.peer);
        members
    }

    /// Returns whether the replicas for which `is_in_quorum` is true form a quorum of the applied configuration.
    #[must_use]
    pub fn is_quorum(&self, group: RaftGroupId, is_in_quorum: impl Fn(PeerId) -> bool) -> bool {
        let Some(group) = self.group(group) else { return false };
        let has_voters = !group.storage().configuration.get_voters().is_empty();
        has_voters && group.is_quorum(|id| is_in_quorum(PeerId(id)))
    }

    /// Returns whether this replica's log has a membership change that is not applied yet. False if this
    /// replica does not lead.
    #[must_use]
    pub fn is_changing_members(&self, group: RaftGroupId) -> bool {
        let led_group = self.group(group).filter(|group| group.node.raft.state == raft::StateRole::Leader);
        led_group.is_some_and(|group| group.node.raft.has_pending_conf())
    }

    /// Returns whether a member is reachable and close enough to the end of the log to be promoted. False if
    /// this replica does not lead.
    #[must_use]
    pub fn is_caught_up(&self, group: RaftGroupId, peer: PeerId) -> bool {
        let led_group = self.group(group).filter(|group| group.node.raft.state == raft::StateRole::Leader);
        led_group.is_some_and(|group| group.is_caught_up(peer))
    }

    /// Changes one member of a group that this replica leads. The next change is accepted only once this one
    /// is applied and locally durable. Until then the result is [`ProposeError::ConfigurationBusy`]. The same
    /// error is returned while the group is leaving a joint configuration.
    ///
    /// A leader that is asked to remove itself first transfers leadership and returns
    /// [`ProposeError::Transferring`]. The change must then be requested from the new leader.
    ///
    /// # Errors
    /// See [`ProposeError`]. Nothing is appended.
    pub fn change_member(
        &mut self,
        group: RaftGroupId,
        change: MemberChange,
    ) -> Result<(RaftIndex, Term), ProposeError> {
        self.change_members(group, &[change])
    }

    /// Like [`Self::change_member`], for several changes that take effect together. They begin a joint configuration, which
    /// lasts until [`Self::leave_joint_configuration`].
    #[doc(hidden)]
    pub fn change_members(
        &mut self,
        group: RaftGroupId,
        changes: &[MemberChange],
    ) -> Result<(RaftIndex, Term), ProposeError> {
        let slot = self.slot_of(group).ok_or(ProposeError::UnknownGroup(group))?;
        self.group_at(slot).check_proposable(0)?;
        if self.is_joint(group) {
            let _ = self.propose_configuration(group, &ConfChangeV2::default());
            return Err(ProposeError::ConfigurationBusy);
        }
        let mut proposal = ConfChangeV2::default();
        for change in changes.iter().copied() {
            self.group_at(slot).check_change(change)?;
            let (kind, peer) = match change {
                MemberChange::AddLearner(peer) => (ConfChangeType::AddLearnerNode, peer),
                MemberChange::Promote(peer) => (ConfChangeType::AddNode, peer),
                MemberChange::Remove(peer) if peer == self.group_at(slot).peer => {
                    return Err(self.transfer_to_best_voter(slot, changes));
                }
                MemberChange::Remove(peer) => (ConfChangeType::RemoveNode, peer),
            };
            let mut single = ConfChangeSingle::default();
            single.set_change_type(kind);
            single.node_id = peer.0;
            proposal.mut_changes().push(single);
        }
        if changes.len() > 1 {
            // raft-rs would leave it automatically only if the leader stayed the same.
            proposal.set_transition(ConfChangeTransition::Explicit);
        }
        self.propose_configuration(group, &proposal)
    }

    /// Makes these members the voters, and all others learners, through a joint configuration like [`Self::change_members`]. A
    /// leader that is not one of them transfers leadership instead, if one of them is a voter already.
    #[doc(hidden)]
    pub fn change_voters(
        &mut self,
        group: RaftGroupId,
        voters: &BTreeSet<PeerId>,
    ) -> Result<(), ProposeError> {
        let slot = self.slot_of(group).ok_or(ProposeError::UnknownGroup(group))?;
        let led = self.group_at(slot);
        led.check_proposable(0)?;
        let present = BTreeSet::from_iter(led.storage().configuration.voters.iter().copied().map(PeerId));
        voters.difference(&present).try_for_each(|peer| led.check_change(MemberChange::Promote(*peer)))?;
        let leaving = Vec::from_iter(present.difference(voters).copied().map(MemberChange::Remove));
        if !voters.contains(&led.peer) && led.transfer_target(&leaving).is_some() {
            return Err(self.transfer_to_best_voter(slot, &leaving));
        }
        let mut proposal = ConfChangeV2::default();
        proposal.set_transition(ConfChangeTransition::Explicit);
        for peer in voters.symmetric_difference(&present) {
            let mut single = ConfChangeSingle::default();
            single.set_change_type(if voters.contains(peer) {
                ConfChangeType::AddNode
            } else {
                ConfChangeType::AddLearnerNode
            });
            single.node_id = peer.0;
            proposal.mut_changes().push(single);
        }
        self.propose_configuration(group, &proposal).map(drop)
    }

    /// Returns whether the applied configuration needs a majority of both the old and the new voters.
    #[doc(hidden)]
    #[must_use]
    pub fn is_joint(&self, group: RaftGroupId) -> bool {
        self.configuration(group).is_some_and(|configuration| !configuration.voters_outgoing.is_empty())
    }

    /// Proposes that only the new voters of a joint configuration count. A leader that is not one of them transfers leadership
    /// instead.
    #[doc(hidden)]
    pub fn leave_joint_configuration(&mut self, group: RaftGroupId) -> Result<(), ProposeError> {
        let slot = self.slot_of(group).ok_or(ProposeError::UnknownGroup(group))?;
        let led = self.group_at(slot);
        led.check_proposable(0)?;
        if !led.storage().configuration.voters.contains(&led.peer.0) {
            return Err(self.transfer_to_best_voter(slot, &[]));
        }
        self.propose_configuration(group, &ConfChangeV2::default()).map(drop)
    }

    /// Transfers leadership to the reachable voter that has replicated the most of the log, and that `changes` do not remove.
    fn transfer_to_best_voter(&mut self, slot: usize, changes: &[MemberChange]) -> ProposeError {
        let group = self.group_at(slot);
        let id = group.id;
        let transfer_target = group.transfer_target(changes);
        match transfer_target {
            Some(transfer_target) if self.transfer_leader(id, transfer_target) => ProposeError::Transferring,
            _ => ProposeError::ConfigurationBusy,
        }
    }
}

impl Group {
    /// Checks whether the configuration allows this change. The configuration must not be joint.
    fn check_change(&self, change: MemberChange) -> Result<(), ProposeError> {
        let configuration = &self.storage().configuration;
        let is_voter = |peer: PeerId| configuration.get_voters().contains(&peer.0);
        let is_learner = |peer: PeerId| configuration.get_learners().contains(&peer.0);
        match change {
            MemberChange::AddLearner(peer) if peer == PeerId(0) => Err(ProposeError::NotMember(peer)),
            MemberChange::AddLearner(peer) if is_voter(peer) || is_learner(peer) => {
                Err(ProposeError::AlreadyMember(peer))
            }
            MemberChange::Promote(peer) if is_voter(peer) => Err(ProposeError::AlreadyMember(peer)),
            MemberChange::Promote(peer) if !is_learner(peer) => Err(ProposeError::NotMember(peer)),
            MemberChange::Promote(peer) if !self.is_caught_up(peer) => Err(ProposeError::NotCaughtUp(peer)),
            MemberChange::Remove(peer) if !is_voter(peer) && !is_learner(peer) => {
                Err(ProposeError::NotMember(peer))
            }
            MemberChange::Remove(peer) if is_voter(peer) && configuration.get_voters().len() == 1 => {
                Err(ProposeError::LastVoter(peer))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn is_caught_up(&self, peer: PeerId) -> bool {
        if peer == self.peer {
            return true;
        }
        let Some(progress) = self.node.raft.prs().get(peer.0) else { return false };
        // A node that reconnects may have a new, empty disk. Its replica counts as caught up again only after
        // it has responded.
        let is_reachable = !self.is_unreachable(peer) && !self.unconfirmed_peers.contains(&peer);
        let is_replicating =
            progress.matched > 0 && progress.state != ProgressState::Snapshot && is_reachable;
        if !is_replicating || progress.matched + CATCH_UP_ENTRIES_MAX < self.last_index().0 {
            return false;
        }
        let tail = &self.storage().tail;
        let (first, end) = (RaftIndex(progress.matched).next(), tail.last_index().next());
        let lag_bytes =
            |first| tail.entries(first, end, u64::MAX).map(|entry| entry.data.len()).sum::<usize>();
        let is_throttled = self.is_member_throttled(peer) || self.backpressured_peers.contains(&peer);
        let bytes_max = if is_throttled { THROTTLED_CATCH_UP_BYTES_MAX } else { CATCH_UP_BYTES_MAX };
        first >= tail.first_index() && (first >= end || lag_bytes(first) <= bytes_max)
    }

    fn transfer_target(&self, changes: &[MemberChange]) -> Option<PeerId> {
        let voters = self.storage().configuration.get_voters().iter().map(|id| PeerId(*id));
        let staying = voters.filter(|voter| !changes.contains(&MemberChange::Remove(*voter)));
        // A node that reconnects may have a new, empty disk. Every transfer to its replica would block producers and fail.
        let responds =
            |voter: &PeerId| !self.is_unreachable(*voter) && !self.unconfirmed_peers.contains(voter);
        let others = staying.filter(|voter| *voter != self.peer && responds(voter));
        let matched = |peer: &PeerId| self.node.raft.prs().get(peer.0).map_or(0, |progress| progress.matched);
        others.max_by_key(|peer| (matched(peer), std::cmp::Reverse(*peer)))
    }
}
