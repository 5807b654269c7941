//! The payload of [`EntryKind::Tiered`]. Pure.
//!
//! ```text
//! type u8 │ metadata index u64 │ 1: log start i64, previous id, run length u8, row
//!                              │ 2: local start i64
//!                              │ 3: id
//! ```
//! Invariant: the effect of an entry depends only on the entries before it, so all replicas get the same
//! list.

use bytes::{Buf, BufMut, Bytes};

use super::key::ObjectId;
use super::row::Row;
use super::wire::{FormatError, get_offset, require};
use crate::entry::{EntryKind, LogEntry};
use crate::types::{KafkaOffset, RaftIndex};

const OBJECT: u8 = 1;
const LOCAL_START: u8 = 2;
const CLEAR: u8 = 3;

/// A change to a partition's object list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TieredChange {
    /// An object is in the store. Ignored unless it begins at the tiered end, `previous` is the last listed
    /// object, and its id is above both that object's and the last `Clear`'s.
    Object {
        /// The committed log start offset that the leader knew.
        log_start: KafkaOffset,
        /// The last object that the leader expects in the list. The new object's footer refers to it.
        previous: ObjectId,
        /// Number of rows of one level that are merged into a run. At least 2.
        run_length: u8,
        /// The object.
        row: Row,
    },
    /// Replicas may delete their segments below this offset. Ignored if it is above the tiered end.
    LocalStart(KafkaOffset),
    /// Tiered storage was disabled, or the backup of a compacted partition begins again. The log start
    /// moves to the local start, and all objects up to this id become garbage.
    Clear(ObjectId),
}

/// A change, with the version of the topic configs on which it is based.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieredEntry {
    /// The index up to which the leader's node had applied the metadata log. A `Clear` is ignored if an
    /// earlier entry has a higher one, because tiered storage may have been enabled again since.
    pub metadata_index: RaftIndex,
    /// The change.
    pub change: TieredChange,
}

impl TieredEntry {
    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = vec![0];
        out.put_u64_le(self.metadata_index.0);
        out[0] = match self.change {
            TieredChange::Object { log_start, previous, run_length, row } => {
                out.put_i64_le(log_start.0);
                previous.encode(&mut out);
                out.put_u8(run_length);
                row.encode(&mut out);
                OBJECT
            }
            TieredChange::LocalStart(offset) => {
                out.put_i64_le(offset.0);
                LOCAL_START
            }
            TieredChange::Clear(id) => {
                id.encode(&mut out);
                CLEAR
            }
        };
        out.into()
    }

    /// Decodes a payload.
    ///
    /// # Errors
    /// If [`Self::encode`] cannot have written it.
    pub fn decode(mut payload: &[u8]) -> Result<Self, FormatError> {
        let bytes = &mut payload;
        let (kind, metadata_index) = (bytes.try_get_u8()?, RaftIndex(bytes.try_get_u64_le()?));
        let change = match kind {
            OBJECT => {
                let (log_start, previous) = (get_offset(bytes)?, ObjectId::decode(bytes)?);
                let (run_length, row) = (bytes.try_get_u8()?, Row::decode(bytes)?);
                require(run_length >= 2 && row.level == 0, "run length or level")?;
                TieredChange::Object { log_start, previous, run_length, row }
            }
            LOCAL_START => TieredChange::LocalStart(get_offset(bytes)?),
            CLEAR => TieredChange::Clear(ObjectId::decode(bytes)?),
            _ => return Err(FormatError::Invalid("entry type")),
        };
        require(bytes.is_empty(), "entry length").map(|()| Self { metadata_index, change })
    }
}

impl LogEntry {
    /// Returns the payload if this is an entry of tiered storage.
    #[must_use]
    pub fn tiered(&self) -> Option<TieredEntry> {
        (self.kind == EntryKind::Tiered).then(|| TieredEntry::decode(&self.data).ok()).flatten()
    }

    /// Returns the offset below which this entry lets a replica delete segments, if it is such an entry.
    pub(crate) fn deletes_below(&self) -> Option<KafkaOffset> {
        match (self.kind, self.tiered()) {
            (EntryKind::LogStart, _) => self.payload_offset(),
            (_, Some(TieredEntry { change: TieredChange::LocalStart(offset), .. })) => Some(offset),
            _ => None,
        }
    }
}
