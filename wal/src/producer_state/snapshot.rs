//! The file format of a [`ProducerTable`]: Kafka's `.snapshot` format, version 1, so that `kafka-dump-log`
//! can read it.
//!
//! ```text
//! version i16 = 1 | crc u32 (CRC-32C of all that follows) | count i32 |
//! { producer id i64 | epoch i16 | last sequence i32 | last offset i64 | offset delta i32 | timestamp i64
//!   | coordinator epoch i32 | first offset of the open transaction i64, or −1 } * count
//! | { producer id i64 | first offset i64 | marker's offset i64 } for each aborted transaction
//! ```
//!
//! All integers are big-endian. Kafka writes one entry per producer, and so forgets four of the five batches
//! at each restart. chronik writes one entry per kept batch, oldest first. Kafka's reader uses the last entry
//! of each id, which is the entry that Kafka would have written; chronik's reader restores all five.
//!
//! Kafka stores aborted transactions in other files. chronik stores them in the snapshot, because they must
//! be consistent with the producer entries. They come after the part that Kafka's reader parses.
//!
//! Two special kinds of entry have the sequence number −1. They precede their producer's batches, so that a
//! reader that does not know these kinds loses nothing:
//! - A *marker entry* has offset delta 0. Its last offset is the offset of the producer's last marker, or −1.
//!   Its timestamp is the producer's last timestamp.
//! - An *activity entry* has offset delta −1. It states that producers whose last batch or marker is at or
//!   above its last offset may have been active at its timestamp. These entries let producers expire even on
//!   a node that restarts more often than `producer.id.expiration.ms`.

use std::collections::BTreeMap;

use thiserror::Error;
use zerocopy::byteorder::big_endian::{I16, I32, I64, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::producer::{AppliedBatch, NO_PRODUCER_EPOCH, Producer, SequenceRange};
use super::{AbortedTransaction, NUM_BATCHES_TO_RETAIN, ProducerLimits, ProducerTable};
use crate::batch::NO_SEQUENCE;
use crate::types::KafkaOffset;

pub(crate) const VERSION: i16 = 1;
/// Position of the first byte that the CRC covers, which is the count field.
const CRC_START: usize = 6;
const ENTRIES_START: usize = 10;
/// The offset delta that marks an activity entry, which records when producers were last active.
const ACTIVITY_DELTA: i32 = -1;
/// Number of intervals into which `producer.id.expiration.ms` is divided. Each interval gets at most one
/// activity entry, so a restart delays an expiry by at most one interval.
const ACTIVITY_INTERVALS: i64 = 64;

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct FileHeader {
    version: I16,
    crc: U32,
    count: I32,
}

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct FileEntry {
    producer_id: I64,
    epoch: I16,
    last_sequence: I32,
    last_offset: I64,
    offset_delta: I32,
    timestamp: I64,
    coordinator_epoch: I32,
    current_txn_first_offset: I64,
}

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct AbortedEntry {
    producer_id: I64,
    first_offset: I64,
    last_offset: I64,
}

const _: () = assert!(size_of::<FileHeader>() == ENTRIES_START);
const _: () = assert!(std::mem::offset_of!(FileHeader, count) == CRC_START);
const _: () = assert!(size_of::<FileEntry>() == 46);

/// Why a producer snapshot cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SnapshotError {
    /// The file is shorter than a header, or its size does not match the entry count.
    #[error("producer snapshot is {have} bytes long, but its header requires {needed} bytes")]
    WrongSize {
        /// Actual size in bytes.
        have: usize,
        /// Expected size in bytes.
        needed: usize,
    },
    /// The file was written by a newer release.
    #[error("producer snapshot has version {version}; this release reads 1")]
    Version {
        /// The version in the file.
        version: i16,
    },
    /// The bytes have changed since they were written.
    #[error("producer snapshot CRC-32C is {computed:#010x} but its header says {stored:#010x}")]
    BadCrc {
        /// The CRC in the header.
        stored: u32,
        /// The CRC computed from the bytes.
        computed: u32,
    },
    /// An entry has invalid values.
    #[error("producer snapshot entry {entry} is invalid: {reason}")]
    BadEntry {
        /// Index of the entry, from 0.
        entry: usize,
        /// Description of the problem.
        reason: &'static str,
    },
}

impl ProducerTable {
    /// Encodes the applied state as a snapshot file. In-flight entries are not included.
    #[must_use]
    pub fn encode_snapshot(&self) -> Vec<u8> {
        self.encode(Vec::new(), |_| true)
    }

    /// Like [`Self::encode_snapshot`], but also stores the times at which the producers were last active.
    #[must_use]
    pub fn encode_with_activity(&self) -> Vec<u8> {
        self.encode(self.activity_entries(), |_| true)
    }

    /// Like [`Self::encode_snapshot`], but includes only the producers that have an open transaction.
    #[must_use]
    pub fn encode_transactions(&self) -> Vec<u8> {
        self.encode(Vec::new(), |producer| producer.transaction_start.is_some())
    }

    /// Returns an upper bound on the size of a snapshot, ignoring a few extra entries. Takes constant time.
    #[must_use]
    pub fn snapshot_bytes_max(&self) -> usize {
        let entries = self.producers.len() * (NUM_BATCHES_TO_RETAIN + 1);
        entries * size_of::<FileEntry>() + self.aborted.len() * size_of::<AbortedEntry>()
    }

    /// Returns the activity entries. Producers are grouped by the time interval in which they were last
    /// active. Each interval yields the lowest last offset and the latest activity time of its producers.
    fn activity_entries(&self) -> Vec<(KafkaOffset, i64)> {
        let interval_ms = (self.limits.expiration_ms / ACTIVITY_INTERVALS).max(1);
        let mut intervals: BTreeMap<i64, (KafkaOffset, i64)> = BTreeMap::new();
        for producer in self.producers.values() {
            let Some(offset) = producer.offsets().max() else { continue };
            let at_ms = producer.applied_wall_ms;
            let interval = intervals.entry(at_ms / interval_ms).or_insert((offset, at_ms));
            *interval = (interval.0.min(offset), interval.1.max(at_ms));
        }
        intervals.into_values().collect()
    }

    fn encode(
        &self,
        mut activity: Vec<(KafkaOffset, i64)>,
        is_wanted: impl Fn(&Producer) -> bool,
    ) -> Vec<u8> {
        let mut bytes = vec![0; ENTRIES_START];
        let mut count = 0;
        for (producer_id, producer) in &self.producers {
            if producer.epoch == NO_PRODUCER_EPOCH || !is_wanted(producer) {
                continue;
            }
            for entry in producer.file_entries(*producer_id, std::mem::take(&mut activity)) {
                bytes.extend_from_slice(entry.as_bytes());
                count += 1;
            }
        }
        for aborted in &self.aborted {
            let entry = AbortedEntry {
                producer_id: aborted.producer_id.into(),
                first_offset: aborted.first_offset.0.into(),
                last_offset: aborted.last_offset.0.into(),
            };
            bytes.extend_from_slice(entry.as_bytes());
        }
        bytes[CRC_START..ENTRIES_START].copy_from_slice(I32::new(count).as_bytes());
        let crc = crc32c::crc32c(&bytes[CRC_START..]);
        bytes[..2].copy_from_slice(I16::new(VERSION).as_bytes());
        bytes[2..CRC_START].copy_from_slice(U32::new(crc).as_bytes());
        bytes
    }

    /// Decodes a table from a snapshot file. If the file does not record when a producer was last active,
    /// `wall_ms` is used, because record timestamps are chosen by the client.
    ///
    /// # Errors
    /// [`SnapshotError`]. The caller can then replay the partition log from its start.
    pub fn decode_snapshot(
        bytes: &[u8],
        limits: ProducerLimits,
        wall_ms: i64,
    ) -> Result<Self, SnapshotError> {
        let (entries, aborted) = checked_entries(bytes)?;
        let mut table = Self::new(limits);
        let mut activity = Vec::new();
        for (index, entry) in entries.iter().enumerate() {
            let producer_id = entry.producer_id.get();
            if producer_id < 0 || entry.epoch.get() < 0 {
                return Err(SnapshotError::BadEntry {
                    entry: index,
                    reason: "negative producer id or epoch",
                });
            }
            let batch = entry.batch().map_err(|reason| SnapshotError::BadEntry { entry: index, reason })?;
            let (offset, timestamp) = (KafkaOffset(entry.last_offset.get()), entry.timestamp.get());
            if batch.is_none() && entry.offset_delta.get() == ACTIVITY_DELTA {
                activity.push((offset, timestamp));
                continue;
            }
            let producer = table.producer_mut(producer_id);
            match batch {
                Some(batch) => producer.push_applied(entry.epoch.get(), batch),
                None => {
                    producer.batches.clear();
                    producer.epoch = entry.epoch.get();
                    producer.marker_offset = (offset.0 >= 0).then_some(offset);
                }
            }
            producer.coordinator_epoch = entry.coordinator_epoch.get();
            if producer.marker_offset.is_none_or(|marker| marker <= offset) {
                producer.last_timestamp = timestamp;
            }
            let transaction_start = KafkaOffset(entry.current_txn_first_offset.get());
            if transaction_start.0 >= 0 {
                producer.transaction_start = Some(transaction_start);
                table.open_transactions.insert((transaction_start, producer_id));
            }
        }
        let aborted = aborted.iter().map(|entry| AbortedTransaction {
            producer_id: entry.producer_id.get(),
            first_offset: KafkaOffset(entry.first_offset.get()),
            last_offset: KafkaOffset(entry.last_offset.get()),
        });
        aborted.for_each(|aborted| table.push_aborted(aborted));
        if !table.aborted.iter().is_sorted_by_key(|aborted| aborted.last_offset) {
            return Err(SnapshotError::BadEntry { entry: entries.len(), reason: "markers out of order" });
        }
        table.restore_activity(activity, wall_ms);
        Ok(table)
    }

    /// Restores each producer's activity time. It is the latest time among the activity entries whose offset
    /// is at or below the producer's last offset. One of these entries is the one for the producer's own
    /// interval, so a producer never expires early, even if the clock went backwards.
    fn restore_activity(&mut self, mut activity: Vec<(KafkaOffset, i64)>, wall_ms: i64) {
        activity.sort_unstable();
        let mut latest_ms = i64::MIN;
        for (_, at_ms) in &mut activity {
            latest_ms = latest_ms.max(*at_ms);
            *at_ms = latest_ms.min(wall_ms);
        }
        for producer in self.producers.values_mut() {
            let last = producer.offsets().max();
            let entry_count = last.map_or(0, |last| activity.partition_point(|(offset, _)| *offset <= last));
            producer.applied_wall_ms = activity[..entry_count].last().map_or(wall_ms, |(_, at_ms)| *at_ms);
        }
    }
}

/// Verifies the version, size and CRC of a file, and returns its entries.
fn checked_entries(bytes: &[u8]) -> Result<(&[FileEntry], &[AbortedEntry]), SnapshotError> {
    let Ok((header, rest)) = FileHeader::ref_from_prefix(bytes) else {
        return Err(SnapshotError::WrongSize { have: bytes.len(), needed: ENTRIES_START });
    };
    if header.version.get() != VERSION {
        return Err(SnapshotError::Version { version: header.version.get() });
    }
    let stored = header.crc.get();
    let computed = crc32c::crc32c(&bytes[CRC_START..]);
    if stored != computed {
        return Err(SnapshotError::BadCrc { stored, computed });
    }
    let count = usize::try_from(header.count.get()).unwrap_or(usize::MAX);
    let needed = count.saturating_mul(size_of::<FileEntry>());
    let wrong_size =
        || SnapshotError::WrongSize { have: bytes.len(), needed: needed.saturating_add(ENTRIES_START) };
    let (entries, aborted) = rest.split_at_checked(needed).ok_or_else(wrong_size)?;
    let entries = <[FileEntry]>::ref_from_bytes(entries).map_err(|_| wrong_size())?;
    let aborted = <[AbortedEntry]>::ref_from_bytes(aborted).map_err(|_| wrong_size())?;
    Ok((entries, aborted))
}

impl FileEntry {
    /// Returns the batch that this entry describes, if any.
    fn batch(&self) -> Result<Option<AppliedBatch>, &'static str> {
        let (last_offset, delta) = (self.last_offset.get(), self.offset_delta.get());
        let last_sequence = self.last_sequence.get();
        if last_offset < 0 || last_sequence == NO_SEQUENCE {
            return Ok(None);
        }
        if delta < 0 || last_sequence < 0 || i64::from(delta) > last_offset {
            return Err("negative sequence number, offset or offset delta");
        }
        // The mask handles a batch whose sequence numbers wrapped from 2^31−1 to 0.
        let first = (i64::from(last_sequence) - i64::from(delta)) & i64::from(i32::MAX);
        Ok(Some(AppliedBatch {
            sequences: SequenceRange { first: first as i32, last: last_sequence },
            base_offset: KafkaOffset(last_offset - i64::from(delta)),
            last_offset_delta: delta,
            timestamp: self.timestamp.get(),
        }))
    }
}

impl Producer {
    fn file_entries(
        &self,
        producer_id: i64,
        activity: Vec<(KafkaOffset, i64)>,
    ) -> impl Iterator<Item = FileEntry> {
        let base_entry = FileEntry {
            producer_id: producer_id.into(),
            epoch: self.epoch.into(),
            last_sequence: NO_SEQUENCE.into(),
            last_offset: self.marker_offset.map_or(-1, |offset| offset.0).into(),
            offset_delta: 0.into(),
            timestamp: self.last_timestamp.into(),
            coordinator_epoch: self.coordinator_epoch.into(),
            current_txn_first_offset: self.transaction_start.map_or(-1, |offset| offset.0).into(),
        };
        let activity = activity.into_iter().map(move |(offset, at_ms)| FileEntry {
            last_offset: offset.0.into(),
            offset_delta: ACTIVITY_DELTA.into(),
            timestamp: at_ms.into(),
            ..base_entry
        });
        let marker = (self.batches.is_empty() || self.marker_offset.is_some()).then_some(base_entry);
        let batches = self.batches.iter().map(move |batch| FileEntry {
            last_sequence: batch.sequences.last.into(),
            last_offset: batch.last_offset().0.into(),
            offset_delta: batch.last_offset_delta.into(),
            timestamp: batch.timestamp.into(),
            ..base_entry
        });
        activity.chain(marker).chain(batches)
    }
}
