//! What committing an entry does to a partition: the only place where the high watermark moves.
//!
//! The same on leaders and followers, and at start-up when the log is applied again.

use chronik_wal::batch::{self, BatchInfo};
use chronik_wal::entry::{EntryKind, LogEntry};
use chronik_wal::types::KafkaOffset;

use super::Partition;

/// What applying an entry changed.
#[derive(Debug, PartialEq, Eq)]
pub enum Applied {
    /// Nothing that a client sees.
    Nothing,
    /// The high watermark is behind this batch now.
    Batch(BatchInfo),
    /// The same, and a producer's transaction has ended here.
    Marker {
        /// The producer.
        producer_id: i64,
        /// Whether its records count.
        commits: bool,
    },
    /// The log starts here now.
    LogStart(KafkaOffset),
}

impl Partition {
    /// Applies the next committed entry.
    ///
    /// # Panics
    /// When the entry is not the next one, or a committed batch has a broken header: going on would corrupt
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
                // A leader whose log is compacted gives empty entries for batches that it has removed; when
                // another one goes on, their offsets are left out.
                let may_jump = is_after_empty && entry.base_offset > self.high_watermark;
                assert!(entry.base_offset == self.high_watermark || may_jump, "offsets are dense");
                self.high_watermark = info.next_offset();
                self.unkept_bytes += entry.data.len() as u64;
                match self.producers.apply_any(&info, &entry.data, entry.index, wall_ms) {
                    Some(marker) => {
                        Applied::Marker { producer_id: info.producer_id, commits: marker.commits }
                    }
                    None => Applied::Batch(info),
                }
            }
            EntryKind::LogStart => {
                self.trimming = false;
                let moved = entry.payload_offset().filter(|offset| self.move_log_start(*offset));
                moved.map_or(Applied::Nothing, Applied::LogStart)
            }
            EntryKind::CompactedTo => {
                let offset = entry.payload_offset().unwrap_or_default();
                self.compacted_everywhere = self.compacted_everywhere.max(offset);
                self.settle_compacted();
                Applied::Nothing
            }
            EntryKind::Empty | EntryKind::ConfChange | EntryKind::ConfChangeV2 => Applied::Nothing,
        }
    }

    /// Moves the log start to an offset that a committed entry names. Returns whether it has moved.
    pub fn move_log_start(&mut self, offset: KafkaOffset) -> bool {
        let moves = offset > self.log_start && offset <= self.high_watermark;
        if moves {
            self.log_start = offset;
            self.epochs.advance_start(offset);
            self.producers.begin_at(offset);
        }
        moves
    }
}
