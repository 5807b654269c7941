//! Applies committed entries to a partition. This is the only place where the high watermark advances.
//!
//! The same code runs on leaders, on followers, and at startup when the log is replayed.

use chronik_wal::batch;
use chronik_wal::batch::BatchInfo;
use chronik_wal::entry::{EntryKind, LogEntry};
use chronik_wal::types::KafkaOffset;

use super::Partition;

/// The effect of applying an entry.
#[derive(Debug, PartialEq, Eq)]
pub enum Applied {
    /// No change that clients can see.
    Nothing,
    /// The high watermark has advanced past this batch.
    Batch(BatchInfo),
    /// The high watermark has advanced past a marker that ends a producer's transaction.
    Marker {
        /// The producer.
        producer_id: i64,
        /// Whether the transaction is committed rather than aborted.
        commits: bool,
    },
    /// The log start has moved to this offset.
    LogStart(KafkaOffset),
}

impl Partition {
    /// Applies the next committed entry.
    ///
    /// # Panics
    /// If the entry is not the next one, or a committed batch has an invalid header. Continuing would corrupt
    /// the log.
    pub fn apply(&mut self, entry: &LogEntry, now_ms: u64, wall_ms: i64) -> Applied {
        assert_eq!(entry.index, self.applied.next(), "entries are applied once and in order");
        self.applied = entry.index;
        self.unwritten_bytes += entry.data.len() as u64;
        self.unwritten_since_ms.get_or_insert(now_ms);
        self.epochs.append(entry.term.leader_epoch(), entry.base_offset);
        let is_after_empty = std::mem::replace(&mut self.is_after_empty, entry.kind == EntryKind::Empty);
        match entry.kind {
            EntryKind::Batch => {
                let info =
                    batch::peek(&entry.data).expect("a committed batch was checked before it was proposed");
                // A leader whose log is compacted sends empty entries in place of the removed batches. If
                // another leader sends the entries that follow, the next batch may start above the high
                // watermark.
                let is_gap_allowed = is_after_empty && entry.base_offset > self.high_watermark;
                assert!(
                    entry.base_offset == self.high_watermark || is_gap_allowed,
                    "a batch starts at the high watermark, without a gap in the offsets"
                );
                self.high_watermark = info.next_offset();
                self.unkept_bytes += entry.data.len() as u64;
                match self.producers.apply_batch_or_marker(&info, &entry.data, entry.index, wall_ms) {
                    Some(marker) => {
                        Applied::Marker { producer_id: info.producer_id, commits: marker.commits }
                    }
                    None => Applied::Batch(info),
                }
            }
            EntryKind::LogStart => {
                self.trimming = false;
                self.apply_to_object_list(entry);
                let new_log_start = entry.payload_offset().filter(|offset| self.move_log_start(*offset));
                new_log_start.map_or(Applied::Nothing, Applied::LogStart)
            }
            EntryKind::CompactedTo => {
                let offset = entry.payload_offset().unwrap_or_default();
                self.compacted_everywhere = self.compacted_everywhere.max(offset);
                self.apply_compacted();
                Applied::Nothing
            }
            EntryKind::Tiered => {
                let new_log_start =
                    self.apply_to_object_list(entry).filter(|offset| self.move_log_start(*offset));
                new_log_start.map_or(Applied::Nothing, Applied::LogStart)
            }
            EntryKind::Empty | EntryKind::ConfChange | EntryKind::ConfChangeV2 => Applied::Nothing,
        }
    }

    /// Moves the log start to an offset from a committed entry. Returns whether it has moved.
    pub fn move_log_start(&mut self, offset: KafkaOffset) -> bool {
        let is_advanced = offset > self.log_start && offset <= self.high_watermark;
        if is_advanced {
            self.log_start = offset;
            self.epochs.advance_start(offset);
            self.producers.advance_log_start(offset);
        }
        is_advanced
    }
}
