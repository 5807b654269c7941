//! Errors from loading a Raft group, proposing an entry and handling a peer's message.

use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex};

/// The reason why a proposal was rejected. Nothing was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This shard has no such group.
    #[error("group {0} is not on this shard")]
    UnknownGroup(RaftGroupId),
    /// This replica does not lead, or has not yet applied an entry of its own term.
    #[error("this replica does not lead the group")]
    NotLeader,
    /// Leadership is being transferred. The proposal waits and is retried (core/docs/safety.md, rule 12).
    #[error("leadership is being transferred")]
    Transferring,
    /// The group has reached its limit of uncommitted bytes. Retry once some are committed.
    #[error("too many uncommitted bytes")]
    Full,
    /// An earlier configuration change is in the log and not yet applied, or the current configuration does
    /// not allow this change.
    #[error("the configuration cannot change now")]
    ConfigurationBusy,
    /// The change refers to a replica that is not a member or, for a promotion, not a learner.
    #[error("peer {0} is not a member of the Raft group, or its role does not allow this change")]
    NotMember(PeerId),
    /// The replica is already a member.
    #[error("peer {0} is already a member of the Raft group")]
    AlreadyMember(PeerId),
    /// The learner is too far behind or unreachable. If it became a voter, it would delay commits.
    #[error("peer {0} has not caught up with the group")]
    NotCaughtUp(PeerId),
    /// Removing this voter would leave the group without voters.
    #[error("peer {0} is the group's last voter")]
    LastVoter(PeerId),
}

/// The reason why recovered state cannot be loaded. The replica is corrupt (core/docs/safety.md, rule 8).
/// Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The group already exists.
    #[error("group {0} is already loaded")]
    Exists(RaftGroupId),
    /// The replica's own id is zero, which raft-rs reserves.
    #[error("group {0}: the recovered state is invalid because the replica's own peer id is 0")]
    NoPeer(RaftGroupId),
    /// The configuration cannot be decoded or is invalid.
    #[error("group {0}: the recovered configuration is unusable: {1}")]
    Configuration(RaftGroupId, &'static str),
    /// Entries are missing between the files and the WAL.
    #[error(
        "group {group}: entries are missing: the partition files end at index {after}, but the WAL continues at {found}"
    )]
    Gap {
        /// The group.
        group: RaftGroupId,
        /// The last index present before the gap.
        after: RaftIndex,
        /// The first index present after it.
        found: RaftIndex,
    },
    /// An entry's offset or term is lower than that of the preceding entries.
    #[error("group {group}: the offset or term goes backwards at entry {index} (base offset {base_offset})")]
    StepsBack {
        /// The group.
        group: RaftGroupId,
        /// The entry.
        index: RaftIndex,
        /// Its base offset.
        base_offset: KafkaOffset,
    },
    /// The recovered list of terms does not cover all entries in the partition files.
    #[error("group {0}: the Raft terms of some entries in the partition files are unknown")]
    Terms(RaftGroupId),
    /// raft-rs rejected the state.
    #[error("group {0}: raft-rs rejected the recovered state: {1}")]
    Refused(RaftGroupId, String),
}

/// The reason why a message from a peer was dropped. Dropped messages are counted and are never fatal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    /// This shard has no such group.
    #[error("no such group on this shard")]
    UnknownGroup,
    /// A message type that peers must not send.
    #[error("peers must not send this message type")]
    Kind,
    /// The message is not addressed to this replica, or its sender id is invalid.
    #[error("wrong sender or receiver")]
    Address,
    /// A term or index is zero where that is not allowed, or is implausibly high.
    #[error("a term or index is out of range")]
    Range,
    /// The entries are not contiguous, cannot be decoded, or go backwards in term or offset.
    #[error("the entries are malformed")]
    Entries,
    /// The message refers to entries that this replica does not have. Passing it to raft-rs would crash the
    /// process.
    #[error("the message commits or acknowledges entries beyond the end of the Raft log")]
    PastEnd,
    /// The snapshot cannot be used.
    #[error("the snapshot is malformed")]
    Snapshot,
    /// The replica cannot handle the message at the moment. It will be ready when the peer retries.
    #[error("the replica cannot handle this message yet")]
    NotNow,
    /// raft-rs rejected the message, because its sender is not a member.
    #[error("raft-rs rejected the message")]
    Refused,
}
