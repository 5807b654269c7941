//! The list of a partition's objects: a state machine over the partition's own Raft log. Pure.
//!
//! There are no manifest objects. Once `run_length` rows of one level end the list, they are merged into one
//! row of the next level. With runs of 32, a million objects need at most 123 rows, and at most three other
//! footers lie on the way to any object.
//!
//! Invariants: the rows are consecutive and end at the tiered end. The local start is at most the tiered end,
//! and never moves back.

use bytes::{Buf, BufMut};

use super::entry::{TieredChange, TieredEntry};
use super::footer::Footer;
use super::key::ObjectId;
use super::row::Row;
use super::wire::{FormatError, get_offset, get_size, put_list, require};
use crate::planted::{Bug, is_planted};
use crate::types::{KafkaOffset, RaftIndex};

/// The committed objects of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectList {
    rows: Vec<Row>,
    end: KafkaOffset,
    local_start: KafkaOffset,
    last: ObjectId,
    cleared: ObjectId,
    cleared_end: KafkaOffset,
    replay_end: KafkaOffset,
    start_bytes: u64,
    total_bytes: u64,
    metadata_index: RaftIndex,
}

impl ObjectList {
    /// Creates the list of a restored partition. `row` covers its objects, whose batches have `bytes` bytes.
    /// If `is_replayed` is set, the partition's log begins at `log_start`, and otherwise after the objects.
    #[must_use]
    pub fn restored(row: Row, bytes: u64, log_start: KafkaOffset, is_replayed: bool) -> Self {
        Self {
            rows: vec![row],
            end: row.next(),
            local_start: if is_replayed { log_start } else { row.next() },
            last: row.key.id,
            replay_end: if is_replayed { row.next() } else { KafkaOffset(0) },
            start_bytes: row.total_bytes.saturating_sub(bytes),
            total_bytes: row.total_bytes,
            ..Self::default()
        }
    }

    /// Returns the offset up to which the leader copies records from the objects to the log.
    #[must_use]
    pub fn replay_end(&self) -> KafkaOffset {
        self.replay_end
    }

    /// Makes the leader copy the records from its log's end to the tiered end. Internal.
    #[doc(hidden)]
    pub fn replay_to_end(&mut self) {
        self.replay_end = self.end;
    }

    /// Returns whether the list reaches as far as every list that was cleared before it.
    #[must_use]
    pub fn covers_cleared_offsets(&self) -> bool {
        self.end >= self.cleared_end
    }

    /// Returns the highest tiered end, including those of lists that were cleared.
    pub(super) fn highest_end(&self) -> KafkaOffset {
        self.end.max(self.cleared_end)
    }

    /// Returns the rows of the list that ends with this object.
    #[must_use]
    pub fn rows_up_to(footer: &Footer, run_length: u8) -> Vec<Row> {
        let mut list = Self { rows: footer.earlier.clone(), ..Self::default() };
        list.push(footer.row, run_length.max(2).into());
        list.rows
    }

    /// Returns the bytes of batches in all rows, including a first row's objects below the log start.
    #[must_use]
    pub fn listed_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.start_bytes)
    }

    /// Returns the rows, oldest first. The first may begin below the log start.
    #[must_use]
    pub fn rows(&self) -> &[Row] {
        &self.rows
    }

    /// Returns the *tiered end*: the offset at which the next object begins.
    #[must_use]
    pub fn end(&self) -> KafkaOffset {
        self.end
    }

    /// Returns the offset below which replicas may delete their segments.
    #[must_use]
    pub fn local_start(&self) -> KafkaOffset {
        self.local_start
    }

    /// Returns the id of the newest object that was ever listed.
    #[must_use]
    pub fn last(&self) -> ObjectId {
        self.last
    }

    /// Returns the id that the latest effective `Clear` named.
    #[must_use]
    pub fn cleared(&self) -> ObjectId {
        self.cleared
    }

    /// Returns the highest metadata index of any entry. A `Clear` with a lower one is ignored.
    #[must_use]
    pub fn metadata_index(&self) -> RaftIndex {
        self.metadata_index
    }

    /// Returns whether an object was listed since tiered storage was last disabled.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        self.last > self.cleared
    }

    /// Returns the bytes of batches in all objects that were ever listed.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Applies a committed log start offset. If it is beyond the tiered end, the next object begins there.
    pub fn trim(&mut self, log_start: KafkaOffset) {
        let expired = self.rows.drain(..self.rows.partition_point(|row| row.next() <= log_start)).next_back();
        self.start_bytes = expired.map_or(self.start_bytes, |row| row.total_bytes);
        self.end = self.end.max(log_start);
        self.local_start = self.local_start.max(log_start);
    }

    /// Applies a committed entry. Returns false if the entry is ignored.
    pub fn apply(&mut self, entry: &TieredEntry) -> bool {
        let is_current = entry.metadata_index >= self.metadata_index;
        self.metadata_index = self.metadata_index.max(entry.metadata_index);
        match entry.change {
            TieredChange::Object { log_start, previous, run_length, row } => {
                self.trim(log_start);
                let follows = row.from == self.end && previous == self.last;
                if (!follows || row.key.id <= self.last.max(self.cleared))
                    && !is_planted(Bug::AnyObjectCounts)
                {
                    return false;
                }
                self.push(row, usize::from(run_length));
            }
            TieredChange::LocalStart(offset) if offset <= self.end || is_planted(Bug::LocalStartAhead) => {
                self.local_start = self.local_start.max(offset);
            }
            TieredChange::Clear(id) if is_current && id > self.last.max(self.cleared) => {
                self.rows.clear();
                (self.cleared_end, self.start_bytes) = (self.cleared_end.max(self.end), self.total_bytes);
                (self.end, self.cleared) = (self.local_start, id);
            }
            TieredChange::LocalStart(_) | TieredChange::Clear(_) => return false,
        }
        true
    }

    fn push(&mut self, row: Row, run_length: usize) {
        (self.end, self.last, self.total_bytes) = (row.next(), row.key.id, row.total_bytes);
        let mut newest = row;
        while let Some(first) = (self.rows.len() + 1).checked_sub(run_length)
            && self.rows[first..].iter().all(|row| row.level == newest.level)
            && let Some(level) = newest.level.checked_add(1)
        {
            newest =
                self.rows.drain(first..).rfold(Row { level, ..newest }, |run, row| run.merged_with(&row));
        }
        self.rows.push(newest);
    }

    /// Encodes the list.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode(&mut out);
        out
    }

    /// Decodes what [`Self::to_bytes`] wrote. Returns `None` for no bytes.
    ///
    /// # Errors
    /// If the bytes are not a valid list.
    pub fn from_bytes(mut bytes: &[u8]) -> Result<Option<Self>, FormatError> {
        let list = (!bytes.is_empty()).then(|| Self::decode(&mut bytes)).transpose()?;
        require(bytes.is_empty(), "list length").map(|()| list)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_i64_le(self.end.0);
        put_list(out, &self.rows, Row::encode);
        out.put_i64_le(self.local_start.0);
        self.last.encode(out);
        self.cleared.encode(out);
        out.put_i64_le(self.cleared_end.0);
        out.put_i64_le(self.replay_end.0);
        out.put_u64_le(self.start_bytes);
        out.put_u64_le(self.total_bytes);
        out.put_u64_le(self.metadata_index.0);
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Result<Self, FormatError> {
        let end = get_offset(bytes)?;
        let list = Self {
            end,
            rows: Row::decode_all(bytes, end)?,
            local_start: get_offset(bytes)?,
            last: ObjectId::decode(bytes)?,
            cleared: ObjectId::decode(bytes)?,
            cleared_end: get_offset(bytes)?,
            replay_end: get_offset(bytes)?,
            start_bytes: get_size(bytes)?,
            total_bytes: get_size(bytes)?,
            metadata_index: RaftIndex(bytes.try_get_u64_le()?),
        };
        require(list.local_start <= end, "local start").map(|()| list)
    }
}
