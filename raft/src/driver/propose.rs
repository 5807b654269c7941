//! Requests from the shard: append an entry, change the configuration, transfer leadership, or start an
//! election.

use bytes::Bytes;
use chronik_wal::entry::EntryKind;
use chronik_wal::types::{PeerId, RaftGroupId, RaftIndex, Term};
use protobuf::Message as _;
use raft::eraftpb::ConfChangeV2;

use super::Driver;
use super::election_limit::ElectionCause;
use crate::error::ProposeError;

/// An entry to append.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// `Batch`, `LogStart`, `CompactedTo`, or `Empty` (a barrier). Configuration changes have their own
    /// method.
    pub kind: EntryKind,
    /// The payload. A batch must already be validated, with [`Driver::log_end_offset`] as its base offset and
    /// the leader's term as its leader epoch.
    pub data: Bytes,
}

impl Driver {
    /// Appends an entry to the log of a group that this replica leads, and returns the entry's index and
    /// term. These never change. The proposal has succeeded when an entry with exactly this index and term is
    /// committed, and has failed when a different entry is committed at that index.
    ///
    /// # Errors
    /// See [`ProposeError`]. Nothing is appended.
    ///
    /// # Panics
    /// If a batch has the wrong base offset or leader epoch, because it would be stored that way permanently.
    pub fn propose(
        &mut self,
        group: RaftGroupId,
        proposal: Proposal,
    ) -> Result<(RaftIndex, Term), ProposeError> {
        let Proposal { kind, data } = proposal;
        match kind {
            EntryKind::Empty => assert!(data.is_empty(), "an empty entry has no payload"),
            EntryKind::Batch | EntryKind::Tiered => {}
            EntryKind::LogStart | EntryKind::CompactedTo => {
                assert_eq!(data.len(), size_of::<i64>(), "the payload is one offset");
            }
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => {
                panic!("configuration changes go through propose_configuration")
            }
        }
        let slot = self.slot_of(group).ok_or(ProposeError::UnknownGroup(group))?;
        let result = self.group_at(slot).propose(kind, data);
        match result {
            Ok(_) => {
                self.counters.proposals += 1;
                self.wake_for_proposal(slot);
                self.mark_dirty(slot);
            }
            Err(ProposeError::Full) => self.counters.proposals_full += 1,
            Err(_) => {}
        }
        result
    }

    /// Checks whether [`Driver::propose`] would accept a proposal of `bytes` bytes now. Returns the current
    /// term.
    ///
    /// # Errors
    /// As for [`Driver::propose`].
    pub fn check_proposable(&self, group: RaftGroupId, bytes: usize) -> Result<Term, ProposeError> {
        self.group(group).ok_or(ProposeError::UnknownGroup(group))?.check_proposable(bytes)
    }

    /// Appends a configuration change. The next change is accepted only once this one is applied and locally
    /// durable.
    ///
    /// A change of more than one member goes through a joint configuration. Unless its transition is explicit, raft-rs
    /// leaves that automatically.
    ///
    /// # Errors
    /// See [`ProposeError`]. Nothing is appended.
    pub fn propose_configuration(
        &mut self,
        group: RaftGroupId,
        change: &ConfChangeV2,
    ) -> Result<(RaftIndex, Term), ProposeError> {
        let slot = self.slot_of(group).ok_or(ProposeError::UnknownGroup(group))?;
        let group = self.group_at(slot);
        group.check_proposable(0)?;
        group.flush_proposals();
        let is_joint = !group.storage().configuration.get_voters_outgoing().is_empty();
        let is_leave_joint = change.get_changes().is_empty();
        if group.node.raft.has_pending_conf() || is_joint != is_leave_joint {
            return Err(ProposeError::ConfigurationBusy);
        }
        let data = change.write_to_bytes().expect("encoding cannot fail without required fields");
        let result = group.propose(EntryKind::ConfChangeV2, Bytes::from(data));
        group.flush_proposals();
        self.wake(slot);
        self.mark_dirty(slot);
        result
    }

    /// Sets whether the leader sends an empty append for each new commit index, which is the default.
    /// Otherwise followers learn the commit index from the next append or heartbeat. The commit of a
    /// membership change is always announced.
    pub fn set_broadcast_commit(&mut self, group: RaftGroupId, should_broadcast: bool) {
        if let Some(slot) = self.slot_of(group) {
            self.group_at(slot).node.skip_bcast_commit(!should_broadcast);
        }
    }

    /// Starts transferring leadership from this replica to `to`. The leader accepts no proposals until the
    /// transfer completes or an election timeout has passed. Returns whether the transfer has started.
    pub fn transfer_leader(&mut self, group: RaftGroupId, to: PeerId) -> bool {
        let Some(slot) = self.slot_of(group) else { return false };
        let group = self.group_at(slot);
        // A leader whose disk hangs may never apply an entry of its term, and must still be able to resign.
        let raft = &group.node.raft;
        if raft.state != raft::StateRole::Leader || raft.lead_transferee.is_some() || to == group.peer {
            return false;
        }
        self.wake(slot);
        let group = self.group_at(slot);
        group.flush_proposals();
        group.node.transfer_leader(to.0);
        group.seed_election_timeout();
        let is_in_progress = group.node.raft.lead_transferee == Some(to.0);
        self.mark_dirty(slot);
        is_in_progress
    }

    /// Asks `to` to start an election although it lacks entries of this leader. If it wins, the uncommitted ones are discarded.
    /// Internal.
    #[doc(hidden)]
    pub fn yield_leadership(&mut self, group: RaftGroupId, to: PeerId) {
        let Some(slot) = self.slot_of(group) else { return };
        let raft = &mut self.group_at(slot).node.raft;
        if raft.state == raft::StateRole::Leader {
            raft.send_timeout_now(to.0);
            self.mark_dirty(slot);
        }
    }

    /// Starts an election now, beginning with a pre-vote. Called for the first replica in the assignment of a
    /// new group, and when the leader's node is known to be down. The election is retried a few times at
    /// short intervals, because the other nodes may not have created the new group yet. Returns whether an
    /// election started.
    pub fn campaign(&mut self, group: RaftGroupId) -> bool {
        let Some(slot) = self.slot_of(group) else { return false };
        self.wake(slot);
        if self.group_at(slot).is_electable()
            && !self.try_acquire_election_permit(slot, ElectionCause::NoLeader)
        {
            return false;
        }
        let has_started = self.group_at(slot).campaign();
        self.mark_dirty(slot);
        if has_started {
            self.retry_requested_election(slot);
        }
        has_started
    }
}
