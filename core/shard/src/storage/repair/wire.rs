//! The messages with which a replica gets the batches of a corrupt segment from another replica, and with which a
//! leader has a replica verified or queries one that is leaving. Pure.
//!
//! ```text
//! request    0 | id u64 | first index u64 | compacted offset i64                           (little-endian)
//! response   1 | id u64 | for each consecutive entry: length u32 (0 if it is no batch), batch
//! declined   2 | id u64
//! corrupt    3 | 0 u64
//! verify     4 | first offset i64
//! verified   5 | first offset i64 | next offset i64
//! find       7 | 0 u64
//! found      8 | offset i64
//! ```

use bytes::{Buf, BufMut, Bytes};
use chronik_wal::types::{KafkaOffset, RaftIndex};

/// More entries than one read returns.
const ENTRIES_MAX: usize = 65_536;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum RepairMessage {
    /// The source must have compacted its log at least up to `compacted_to`.
    Request { id: u64, from: RaftIndex, compacted_to: KafkaOffset },
    /// Without entries, the source cannot read the first one.
    Response { id: u64, batches: Vec<Bytes> },
    /// The source may be intact, but is busy, has not compacted far enough, or has no such entry in its files.
    Declined { id: u64 },
    /// The sender is corrupt. The leader keeps its leadership, but checks that it still has a quorum.
    Corrupt,
    /// The receiver verifies the next part of its replica.
    Verify { from: KafkaOffset },
    /// The sender's batches from `from` up to `next` are intact. The range is empty if it could verify none.
    Verified { from: KafkaOffset, next: KafkaOffset },
    /// The receiver reports which objects of its tiered partition it has found.
    FindObjects,
    /// The sender keeps no segment below this offset for lack of its object.
    ObjectsFound { below: KafkaOffset },
}

impl RepairMessage {
    pub(super) fn encode(&self) -> Bytes {
        let mut body = Vec::new();
        match self {
            Self::Request { id, from, compacted_to } => {
                body.put_u8(0);
                body.put_u64_le(*id);
                body.put_u64_le(from.0);
                body.put_i64_le(compacted_to.0);
            }
            Self::Declined { id } => {
                body.put_u8(2);
                body.put_u64_le(*id);
            }
            Self::Corrupt => {
                body.put_u8(3);
                body.put_u64_le(0);
            }
            Self::Verify { from } => {
                body.put_u8(4);
                body.put_i64_le(from.0);
            }
            Self::Verified { from, next } => {
                body.put_u8(5);
                body.put_i64_le(from.0);
                body.put_i64_le(next.0);
            }
            Self::FindObjects => {
                body.put_u8(7);
                body.put_u64_le(0);
            }
            Self::ObjectsFound { below } => {
                body.put_u8(8);
                body.put_i64_le(below.0);
            }
            Self::Response { id, batches } => {
                body.put_u8(1);
                body.put_u64_le(*id);
                for batch in batches {
                    body.put_u32_le(batch.len() as u32);
                    body.put_slice(batch);
                }
            }
        }
        body.into()
    }

    pub(super) fn decode(mut body: Bytes) -> Option<Self> {
        match (body.try_get_u8().ok()?, body.try_get_u64_le().ok()?) {
            (0, id) => Some(Self::Request {
                id,
                from: RaftIndex(body.try_get_u64_le().ok()?),
                compacted_to: KafkaOffset(body.try_get_i64_le().ok()?),
            }),
            (1, id) => {
                let mut batches = Vec::new();
                while body.has_remaining() && batches.len() < ENTRIES_MAX {
                    let len = body.try_get_u32_le().ok()? as usize;
                    batches.push((len <= body.len()).then(|| body.split_to(len))?);
                }
                Some(Self::Response { id, batches })
            }
            (2, id) => Some(Self::Declined { id }),
            (3, _) => Some(Self::Corrupt),
            (4, from) => Some(Self::Verify { from: KafkaOffset(from.cast_signed()) }),
            (5, from) => Some(Self::Verified {
                from: KafkaOffset(from.cast_signed()),
                next: KafkaOffset(body.try_get_i64_le().ok()?),
            }),
            (7, _) => Some(Self::FindObjects),
            (8, below) => Some(Self::ObjectsFound { below: KafkaOffset(below.cast_signed()) }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_a_truncated_one_is_never_taken_for_the_whole() {
        for message in [
            RepairMessage::Corrupt,
            RepairMessage::Verify { from: KafkaOffset(6) },
            RepairMessage::Verified { from: KafkaOffset(6), next: KafkaOffset(7) },
            RepairMessage::FindObjects,
            RepairMessage::ObjectsFound { below: KafkaOffset(8) },
            RepairMessage::Declined { id: 5 },
            RepairMessage::Request { id: 1, from: RaftIndex(2), compacted_to: KafkaOffset(3) },
            RepairMessage::Response { id: 4, batches: vec!["one".into(), Bytes::new(), "two".into()] },
        ] {
            let body = message.encode();
            for len in 0..=body.len() {
                assert_eq!(
                    RepairMessage::decode(body.slice(..len)).as_ref() == Some(&message),
                    len == body.len()
                );
            }
        }
    }
}
