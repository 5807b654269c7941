//! The driver's output for its shard, and the driver's counters.

use bytes::Bytes;
use chronik_wal::entry::{LogEntry, LogStart};
use chronik_wal::types::{PeerId, RaftGroupId, RaftIndex, Term, WalWriteNumber};
use raft::eraftpb::Message;

use crate::leadership::Leadership;

/// A message to a peer.
#[derive(Clone, Debug, PartialEq)]
pub struct Outgoing {
    /// The receiver: a replica of the group.
    pub to: PeerId,
    /// The group.
    pub group: RaftGroupId,
    /// The message.
    pub message: Message,
}

/// Entries of a group that are committed and locally durable. The shard must apply them now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The group.
    pub group: RaftGroupId,
    /// The entries in index order, continuing without a gap from those returned before. All kinds are
    /// included. The shard does not need to apply configuration changes, because the driver has already done
    /// so.
    pub entries: Vec<LogEntry>,
}

/// A request to read entries for a follower from the partition files, because they are no longer in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryFetch {
    /// The group.
    pub group: RaftGroupId,
    /// First index to read. Identifies the request in [`crate::driver::Driver::on_entries_fetched`].
    pub low: RaftIndex,
    /// End of the range to read (exclusive). The shard may supply fewer entries, but at least one.
    pub high: RaftIndex,
    /// Maximum payload bytes to read. A single larger entry may exceed this.
    pub bytes_max: u64,
}

/// Notification that a snapshot has replaced the whole log of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installed {
    /// The group.
    pub group: RaftGroupId,
    /// The new log start. The log is empty and continues from here.
    pub log_start: LogStart,
    /// The state at the new log start (`GroupState::snapshot_data`).
    pub data: Bytes,
    /// The WAL write that records the snapshot. The partition files are obsolete immediately, but may be
    /// deleted only when this write is durable.
    pub turn: WalWriteNumber,
}

/// Notification that the log start of a group has advanced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// The group.
    pub group: RaftGroupId,
    /// The new log start.
    pub log_start: LogStart,
    /// The WAL write that records the change. Files below the log start may be deleted when this write is
    /// durable.
    pub turn: WalWriteNumber,
}

/// The output of [`crate::driver::Driver::run_ready`], reused across shard steps. The shard drains it after
/// each call: first `installed`, then `committed`, then `leadership`.
#[derive(Debug, Default)]
pub struct DriverOutput {
    /// Messages to send now, in order for each receiver.
    pub messages: Vec<Outgoing>,
    /// Heartbeats and heartbeat responses. They are separate so that one frame per node can carry those of
    /// all groups.
    pub heartbeats: Vec<Outgoing>,
    /// Snapshots that were installed.
    pub installed: Vec<Installed>,
    /// Entries to apply.
    pub committed: Vec<Committed>,
    /// Leadership changes. If a group has several, the last one is current.
    pub leadership: Vec<(RaftGroupId, Leadership)>,
    /// Groups in which a quorum has confirmed this replica's leadership
    /// ([`crate::driver::Driver::request_quorum_check`]).
    pub contacts: Vec<RaftGroupId>,
    /// Entries to read from files.
    pub fetches: Vec<EntryFetch>,
    /// Groups whose log start has advanced.
    pub compacted: Vec<Compacted>,
}

impl DriverOutput {
    /// Clears all lists and keeps their allocations.
    pub fn clear(&mut self) {
        self.messages.clear();
        self.heartbeats.clear();
        self.installed.clear();
        self.committed.clear();
        self.leadership.clear();
        self.contacts.clear();
        self.fetches.clear();
        self.compacted.clear();
    }
}

/// Event counters for the Raft groups of a shard, since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DriverCounters {
    /// Visits to groups by the ready loop.
    pub visits: u64,
    /// raft-rs `Ready` values handled.
    pub readies: u64,
    /// Ticks given to groups.
    pub group_ticks: u64,
    /// Times that a group became quiescent.
    pub rests: u64,
    /// Times that a quiescent group was woken.
    pub wakes: u64,
    /// Elections started because the leader's node became unreachable.
    pub elections_begun: u64,
    /// Peer messages handled.
    pub messages_stepped: u64,
    /// Proposals accepted.
    pub proposals: u64,
    /// Proposals rejected because of too many uncommitted bytes.
    pub proposals_full: u64,
    /// Entries written to the WAL.
    pub entries_written: u64,
    /// Group states written to the WAL.
    pub states_written: u64,
    /// Entries returned to the shard as committed.
    pub entries_committed: u64,
    /// Leadership changes reported to the shard.
    pub leadership_changes: u64,
    /// Messages dropped because the group is unknown.
    pub dropped_unknown_group: u64,
    /// Messages dropped because they have a type that peers must not send, such as `MsgPropose`.
    pub dropped_kind: u64,
    /// Messages dropped because they would have crashed the process or corrupted the Raft log (see the table
    /// in `guard/mod.rs`).
    pub dropped_malformed: u64,
    /// Messages dropped because the replica could not handle them yet, or because raft-rs rejected them.
    pub dropped_refused: u64,
    /// Appends that were truncated for lack of memory. The leader sends the dropped entries again.
    pub appends_cut: u64,
    /// The highest term seen on any group.
    pub term_max: Term,
}
