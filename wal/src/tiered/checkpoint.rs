//! The state of a tiered partition that its retained log cannot rebuild. Pure.
//!
//! It precedes the producer state in [`crate::entry::GroupState::snapshot_data`]. It is therefore durable in
//! the same WAL frame that allows segments to be deleted, and Raft snapshots bring it to new replicas.
//!
//! ```text
//! level u8 = 2 │ index u64 │ log start i64 │ object list │ leader epochs │ producer state (level 1, or empty)
//! ```
//! A partition that was never tiered stores only the producer state.

use bytes::{Buf, BufMut, Bytes};

use super::list::ObjectList;
use super::wire::{FormatError, check_format_version, get_list, get_offset, put_list};
use crate::epochs::EpochStart;
use crate::types::{KafkaOffset, LeaderEpoch, RaftIndex};

pub(super) const FORMAT_VERSION: u8 = 2;

/// The tiered state of a partition after the entry at `index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last entry that changed the list. It may be above the start of the Raft log, so a replica must
    /// skip the entries up to it.
    pub index: RaftIndex,
    /// Kafka's log start offset. The Raft log of a tiered partition begins later.
    pub log_start: KafkaOffset,
    /// The objects.
    pub list: ObjectList,
    /// The newest leader epochs that begin below the Raft log.
    pub epochs: Vec<EpochStart>,
}

impl Checkpoint {
    /// Encodes the checkpoint, followed by the encoded producer state.
    #[must_use]
    pub fn encode_with_producer_state(&self, producers: &[u8]) -> Bytes {
        let mut out = vec![FORMAT_VERSION];
        out.put_u64_le(self.index.0);
        out.put_i64_le(self.log_start.0);
        self.list.encode(&mut out);
        put_list(&mut out, &self.epochs, |start, out| {
            out.put_i32_le(start.epoch.0);
            out.put_i64_le(start.start_offset.0);
        });
        out.extend_from_slice(producers);
        out.into()
    }

    /// Returns the snapshot data for a log that continues after `last_index` as the only copy, if `data` is from a later entry
    /// that a recovery or a repair has given up. New records would otherwise get offsets that count as uploaded, and be replaced
    /// by the objects' records. The leader therefore first copies those from the objects. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn for_shorter_log(data: &[u8], start_index: RaftIndex, last_index: RaftIndex) -> Option<Bytes> {
        let last_index = last_index.max(start_index);
        let (checkpoint, producers) = Self::split(data).ok()?;
        let mut checkpoint = checkpoint.filter(|checkpoint| checkpoint.index > last_index)?;
        if start_index == RaftIndex(0) {
            // New replicas get no snapshot of such a log, so all must derive the list from its entries.
            return Some(Bytes::copy_from_slice(producers));
        }
        checkpoint.index = last_index;
        checkpoint.list.replay_to_end();
        Some(checkpoint.encode_with_producer_state(producers))
    }

    /// Splits a partition's snapshot data into its checkpoint, if it has one, and its producer state.
    ///
    /// # Errors
    /// If the checkpoint is invalid or has a newer format level. Ignoring it would lose all tiered records.
    pub fn split(mut data: &[u8]) -> Result<(Option<Self>, &[u8]), FormatError> {
        if data.first().is_none_or(|level| *level < FORMAT_VERSION) {
            return Ok((None, data));
        }
        let bytes = &mut data;
        check_format_version(bytes, FORMAT_VERSION)?;
        let checkpoint = Self {
            index: RaftIndex(bytes.try_get_u64_le()?),
            log_start: get_offset(bytes)?,
            list: ObjectList::decode(bytes)?,
            epochs: get_list(bytes, |bytes| {
                Ok(EpochStart {
                    epoch: LeaderEpoch(bytes.try_get_i32_le()?),
                    start_offset: get_offset(bytes)?,
                })
            })?,
        };
        Ok((Some(checkpoint), data))
    }
}
