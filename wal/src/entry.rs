//! The log entries and persistent state of a Raft group: the types shared by Raft, the WAL and the partition
//! files.
//!
//! Pure data. `wal` does not depend on Raft and treats terms, votes and configurations as plain numbers and
//! bytes.

use bytes::Bytes;

use crate::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, Term, WalWriteNumber};

/// The kind of a Raft log entry. The numeric values are stored in WAL frames and in the `.raft` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// Appended by a new leader at the start of its term, or a placeholder for an entry that compaction
    /// removed. No payload.
    Empty = 0,
    /// One Kafka record batch, byte for byte as consumers get it.
    Batch = 1,
    /// Moves the log start (retention, DeleteRecords). Payload: the new log start offset, i64 little-endian.
    ///
    /// A negative offset deletes nothing. It records that all replicas begin at its absolute value.
    LogStart = 2,
    /// A Raft configuration change, protobuf `ConfChange`.
    ConfChange = 3,
    /// A Raft joint configuration change, protobuf `ConfChangeV2`.
    ConfChangeV2 = 4,
    /// Records that every replica of a compacted partition is compacted up to an offset, so tombstones below
    /// that offset may be removed. Payload: the offset, i64 little-endian.
    CompactedTo = 5,
    /// Changes the list of a partition's objects in tiered storage. Payload: [`crate::tiered::TieredEntry`].
    Tiered = 6,
}

impl EntryKind {
    /// Returns the kind with this numeric value, if there is one.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<Self> {
        Some(match number {
            0 => Self::Empty,
            1 => Self::Batch,
            2 => Self::LogStart,
            3 => Self::ConfChange,
            4 => Self::ConfChangeV2,
            5 => Self::CompactedTo,
            6 => Self::Tiered,
            _ => return None,
        })
    }
}

/// One entry of a Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Index of the entry in the Raft log.
    pub index: RaftIndex,
    /// The term in which the entry was proposed. For a batch, also the leader epoch in its header.
    pub term: Term,
    /// The kind of payload.
    pub kind: EntryKind,
    /// The base offset of a batch. For every other kind, the offset that the next batch will get.
    pub base_offset: KafkaOffset,
    /// The payload.
    pub data: Bytes,
}

impl LogEntry {
    /// Returns the offset after this entry, which is the base offset of the next batch.
    ///
    /// Reads a batch's last offset delta (bytes 23..27 of its header, big-endian). Other kinds consume no
    /// offset.
    #[must_use]
    pub fn next_offset(&self) -> KafkaOffset {
        match self.kind {
            EntryKind::Batch => {
                let field: [u8; 4] = self.data[23..27].try_into().expect("a batch has a whole header");
                self.base_offset.plus(i64::from(i32::from_be_bytes(field)) + 1)
            }
            _ => self.base_offset,
        }
    }

    /// Decodes a payload created by [`offset_payload`]. Returns `None` if the payload has another length.
    #[must_use]
    pub fn payload_offset(&self) -> Option<KafkaOffset> {
        let field: [u8; 8] = self.data.as_ref().try_into().ok()?;
        Some(KafkaOffset(i64::from_le_bytes(field)))
    }
}

/// Encodes the payload of [`EntryKind::LogStart`] and [`EntryKind::CompactedTo`].
#[must_use]
pub fn offset_payload(offset: KafkaOffset) -> Bytes {
    Bytes::copy_from_slice(&offset.0.to_le_bytes())
}

/// Raft's hard state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest term seen.
    pub term: Term,
    /// The peer that this replica voted for in that term; 0 for none.
    pub vote: PeerId,
    /// The highest index known to be committed when this was written. May lag.
    pub commit: RaftIndex,
}

/// The start of a Raft log. All entries at or below `index` have been removed by retention or replaced by a
/// snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStart {
    /// Index of the last removed entry.
    pub index: RaftIndex,
    /// Term of the last removed entry.
    pub term: Term,
    /// Kafka's log start offset. May be inside the first retained batch, because DeleteRecords accepts any
    /// offset.
    pub offset: KafkaOffset,
    /// Base offset of the entry after `index`. At most `offset`.
    pub base_offset: KafkaOffset,
}

/// The persistent state of a Raft group, apart from its entries. Always written in full, so only the newest
/// copy is needed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The term, vote and commit index.
    pub hard: HardState,
    /// The start of the Raft log.
    pub log_start: LogStart,
    /// The applied Raft configuration, opaque to this crate.
    pub configuration: Bytes,
    /// Index of the entry that produced `configuration`. Entries at or below it are not applied to the
    /// configuration again.
    pub configuration_index: RaftIndex,
    /// This replica's own Raft id.
    pub peer: PeerId,
    /// State as of the log start, derived from entries that are no longer in the Raft log (producer state,
    /// metadata image). Opaque to this crate.
    pub snapshot_data: Bytes,
}

/// The point up to which a partition's log has been written to its files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushPoint {
    /// Index of the last entry in the files.
    pub index: RaftIndex,
    /// Term of that entry.
    pub term: Term,
    /// The offset after that entry.
    pub next_offset: KafkaOffset,
    /// Base offset (file name) of the segment that contains that entry.
    pub segment_base: KafkaOffset,
    /// Size of that segment up to and including that entry, in bytes.
    pub position: u64,
}

/// The destination for everything that the Raft driver must make durable. `ShardWal` is the production
/// implementation; tests have their own.
///
/// Everything added since the last WAL write began is part of the write that [`LogSink::filling_turn`]
/// returns.
pub trait LogSink {
    /// Appends an entry. This truncates all previously appended entries of the group at or above its index.
    /// `commit` is the group's current commit index.
    fn put_entry(&mut self, group: RaftGroupId, commit: RaftIndex, entry: &LogEntry);
    /// Writes the group's state, replacing the previous state.
    fn put_state(&mut self, group: RaftGroupId, state: &GroupState);
    /// Records that the group was removed. Recovery discards all its data.
    fn put_removed(&mut self, group: RaftGroupId);
    /// Records that the group's Raft log restarts from this state alone. Adds a removal and the state to the
    /// same WAL write.
    fn put_replaced(&mut self, group: RaftGroupId, state: &GroupState) {
        self.put_removed(group);
        self.put_state(group, state);
    }
    /// Returns the number of the WAL write that is being filled.
    fn filling_turn(&self) -> WalWriteNumber;
}
