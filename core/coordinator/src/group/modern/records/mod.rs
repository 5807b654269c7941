//! The records of modern groups in `__consumer_offsets`, in the format of Kafka 4.3.1. A group is split into
//! [`GroupPart`]s, and each part has its own record key. Pure. `values` defines the value schemas, and `parts`
//! converts between group state and values.
//!
//! ```text
//! key    i16 type, string group [, string member or regular expression]
//! value  i16 version 0, then the flexible encoding; a null value is a tombstone
//! ```

mod parts;
mod values;

use bytes::{BufMut, Bytes, BytesMut};

pub(super) use self::values::Classic;
use super::Kind;
use crate::Name;
use crate::records::RecordError;
use crate::wire::{put_string, record_reader};

/// The part of a group that one record stores. The variants are in the order in which they are written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GroupPart {
    /// A member's profile.
    Member(Name),
    /// The topics that a regular expression matches.
    Regex(Name),
    /// The group's epoch.
    Group,
    /// The topology of a streams group, or the topics for which a share group has states.
    Topics,
    /// A member's target assignment.
    Target(Name),
    /// The epoch of the target assignment.
    TargetEpoch,
    /// A member's current assignment.
    Current(Name),
}

/// The key of a modern group's record.
pub(super) struct Key {
    pub group: Name,
    pub kind: Kind,
    pub part: GroupPart,
}

impl GroupPart {
    pub(crate) fn of_member(id: &Name) -> [Self; 3] {
        [Self::Member(id.clone()), Self::Target(id.clone()), Self::Current(id.clone())]
    }

    /// Returns the position of this part in the deletion order.
    pub(crate) fn deletion_rank(&self) -> u8 {
        match self {
            Self::Current(_) => 0,
            Self::Target(_) => 1,
            Self::TargetEpoch => 2,
            Self::Member(_) => 3,
            Self::Regex(_) | Self::Topics => 4,
            Self::Group => 5,
        }
    }

    /// Returns Kafka's record type for this part in a group of the given kind.
    fn record_type(&self, kind: Kind) -> i16 {
        let by_kind = match self {
            Self::Member(_) => [5, 10, 19],
            Self::Regex(_) => [16; 3],
            Self::Group => [3, 11, 17],
            Self::Topics => [4, 15, 23],
            Self::Target(_) => [7, 13, 21],
            Self::TargetEpoch => [6, 12, 20],
            Self::Current(_) => [8, 14, 22],
        };
        by_kind[kind as usize]
    }
}

impl Key {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_i16(self.part.record_type(self.kind));
        put_string(&mut bytes, &self.group);
        if let GroupPart::Member(name)
        | GroupPart::Regex(name)
        | GroupPart::Target(name)
        | GroupPart::Current(name) = &self.part
        {
            put_string(&mut bytes, name);
        }
        bytes.freeze()
    }

    /// Decodes a key. Returns `None` if the record does not belong to a modern group.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Option<Self>, RecordError> {
        let mut reader = record_reader(bytes);
        let record_type = reader.i16()?;
        let kind = match record_type {
            3..=8 | 16 => Kind::Consumer,
            10..=15 => Kind::Share,
            17 | 19..=23 => Kind::Streams,
            _ => return Ok(None),
        };
        let group = Name::from(reader.string()?);
        let parts = match reader.remaining() {
            0 => vec![GroupPart::Group, GroupPart::Topics, GroupPart::TargetEpoch],
            _ => {
                let name = Name::from(reader.string()?);
                GroupPart::of_member(&name).into_iter().chain([GroupPart::Regex(name)]).collect()
            }
        };
        let part = parts
            .into_iter()
            .find(|part| part.record_type(kind) == record_type)
            .ok_or(RecordError::BadLength)?;
        Ok(Some(Self { group, kind, part }))
    }
}
