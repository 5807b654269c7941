//! The names of a partition's objects, and the rule that decides from a name alone whether it is garbage.
//! Pure.
//!
//! ```text
//! <topic id>/<partition>/<from>-<next>-<term>-<number>    records with the offsets from..next
//! <topic id>/<partition>/start-<offset>                   empty; objects below the offset may be deleted
//! ```
//! Offsets have 20 digits, so names sort by offset. These paths are within a cluster's directory.

use std::fmt;

use bytes::{Buf, BufMut};

use super::history::History;
use super::wire::{FormatError, get_offset, require};
use crate::planted::{Bug, is_planted};
use crate::types::{KafkaOffset, Term};

const START_MARKER: &str = "start-";

/// Parses the name of a start marker.
pub(super) fn parse_start_marker(name: &str) -> Option<KafkaOffset> {
    let digits = name.strip_prefix(START_MARKER).filter(|digits| digits.len() == 20)?;
    i64::try_from(digits.parse::<u64>().ok()?).ok().map(KafkaOffset)
}

/// Identifies an object within its partition. Later objects have higher ids. The default is below all ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    /// The term of the leader that uploaded the object.
    pub term: Term,
    /// A number that increases within the term. Never 0.
    pub number: u64,
}

impl ObjectId {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.term.0);
        out.put_u64_le(self.number);
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Result<Self, FormatError> {
        Ok(Self { term: Term(bytes.try_get_u64_le()?), number: bytes.try_get_u64_le()? })
    }
}

/// The name of an object within its partition's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectKey {
    /// The first offset. It is inside the first batch if DeleteRecords moved the log start there.
    pub from: KafkaOffset,
    /// The offset after the last batch.
    pub next: KafkaOffset,
    /// The object's id.
    pub id: ObjectId,
}

impl ObjectKey {
    /// Parses a name. Returns `None` unless it is exactly what [`fmt::Display`] writes.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let mut parts = name.split('-').map(|part| part.parse::<u64>().ok());
        let mut offset = || i64::try_from(parts.next()??).ok().map(KafkaOffset);
        let (from, next) = (offset()?, offset()?);
        let key = Self { from, next, id: ObjectId { term: Term(parts.next()??), number: parts.next()?? } };
        (key.to_string() == name).then_some(key)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_i64_le(self.from.0);
        out.put_i64_le(self.next.0);
        self.id.encode(out);
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Result<Self, FormatError> {
        let key = Self { from: get_offset(bytes)?, next: get_offset(bytes)?, id: ObjectId::decode(bytes)? };
        require(key.from < key.next, "offset range").map(|()| key)
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:020}-{}-{}", self.from.0, self.next.0, self.id.term, self.id.number)
    }
}

/// The directory that holds a partition's objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Directory {
    /// The topic id, which distinguishes topics of the same name.
    pub topic_id: [u8; 16],
    /// The partition index.
    pub partition: i32,
}

impl Directory {
    /// Returns the path of an object.
    #[must_use]
    pub fn object(&self, key: &ObjectKey) -> String {
        format!("{self}/{key}")
    }

    /// Returns the path of the empty object that records a log start offset.
    #[must_use]
    pub fn start_marker(&self, log_start: KafkaOffset) -> String {
        format!("{self}/{START_MARKER}{:020}", log_start.0)
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", super::layout::topic(self.topic_id), self.partition)
    }
}

/// Selects the objects of a directory that may be deleted. Both fields are committed and only increase, so
/// garbage stays garbage: a replaced leader may delete it too, and the deletion may take effect at any time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Garbage {
    /// The log start offset. Objects that end at or below it are garbage, and so are older start markers.
    pub log_start: KafkaOffset,
    /// Objects up to this id are garbage, because tiered storage was disabled after their upload.
    pub cleared: ObjectId,
}

impl Garbage {
    /// Returns whether the object with this name may be deleted. An unknown name is never garbage.
    #[must_use]
    pub fn includes(&self, name: &str) -> bool {
        if let Some(offset) = parse_start_marker(name).or(History::parse(name).map(|marker| marker.log_start))
        {
            return offset < self.log_start;
        }
        ObjectKey::parse(name).is_some_and(|key| {
            key.next <= self.log_start
                || key.id <= self.cleared
                || (is_planted(Bug::ExpiredByFirstOffset) && key.from < self.log_start)
                || (is_planted(Bug::ClearTakesWholeTerm) && key.id.term <= self.cleared.term)
        })
    }
}
