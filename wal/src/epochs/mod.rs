//! Tracks which leader epoch wrote which offsets of a partition (KIP-101, KIP-320), and encodes the
//! `leader-epoch-checkpoint` file.
//!
//! Owned by the partition, on its shard; pure. The table serves OffsetForLeaderEpoch and the diverging-epoch
//! check of Fetch, which tells a consumer that records it has read were truncated. It contains only epochs in
//! which at least one batch was written, and the newest one even if it is empty.
//!
//! Invariant: epochs and start offsets both strictly increase.

#[cfg(test)]
mod tests;

use std::fmt::Write;

use thiserror::Error;

use crate::types::{KafkaOffset, LeaderEpoch};

/// The end offset in an OffsetForLeaderEpoch response when the offset is unknown.
pub const UNDEFINED_OFFSET: KafkaOffset = KafkaOffset(-1);

const FILE_VERSION: &str = "0";

/// An epoch and its start offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// Offset of the epoch's first batch, or the log start offset if that is within the epoch.
    pub start_offset: KafkaOffset,
}

/// The epochs of one partition, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EpochTable {
    entries: Vec<EpochStart>,
}

/// Why a checkpoint file cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("leader-epoch-checkpoint, line {line}: {reason}")]
pub struct EpochFileError {
    /// The line, from 1.
    pub line: usize,
    /// Description of the problem.
    pub reason: &'static str,
}

impl EpochTable {
    /// An empty table.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The epochs, oldest first.
    #[must_use]
    pub fn entries(&self) -> &[EpochStart] {
        &self.entries
    }

    /// Returns the newest epoch in which a batch was written, if any.
    #[must_use]
    pub fn latest(&self) -> Option<EpochStart> {
        self.entries.last().copied()
    }

    /// Records that a batch of `epoch` begins at `base_offset`. Cheap if the epoch is unchanged, as it nearly
    /// always is. Existing entries at or above this epoch or offset describe truncated data and are removed.
    /// Returns true if the table changed.
    pub fn append(&mut self, epoch: LeaderEpoch, base_offset: KafkaOffset) -> bool {
        if epoch.0 < 0 || base_offset.0 < 0 {
            return false;
        }
        if let Some(last) = self.entries.last()
            && last.epoch == epoch
            && last.start_offset <= base_offset
        {
            return false;
        }
        while let Some(last) = self.entries.last()
            && (last.epoch >= epoch || last.start_offset >= base_offset)
        {
            self.entries.pop();
        }
        self.entries.push(EpochStart { epoch, start_offset: base_offset });
        true
    }

    /// Removes the epochs that begin at or after `end_offset`, where the partition log was truncated. Returns
    /// true if the table changed.
    pub fn truncate_from_end(&mut self, end_offset: KafkaOffset) -> bool {
        let keep = self.entries.partition_point(|entry| entry.start_offset < end_offset);
        let changed = keep < self.entries.len();
        self.entries.truncate(keep);
        changed
    }

    /// Advances the log start offset. The epoch that contains it then begins there, and earlier epochs are
    /// removed. The newest epoch is kept even if all records are deleted, so that an empty partition knows
    /// its last epoch. Returns true if the table changed.
    pub fn advance_start(&mut self, log_start_offset: KafkaOffset) -> bool {
        let below = self.entries.partition_point(|entry| entry.start_offset <= log_start_offset);
        if below == 0 {
            return false;
        }
        let changed = below > 1 || self.entries[0].start_offset != log_start_offset;
        self.entries.drain(..below - 1);
        self.entries[0].start_offset = log_start_offset;
        changed
    }

    /// Returns the epoch that wrote `offset`, if the table reaches back that far. The caller must ensure that
    /// the partition log contains `offset`.
    #[must_use]
    pub fn epoch_at(&self, offset: KafkaOffset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|entry| entry.start_offset <= offset);
        after.checked_sub(1).map(|index| self.entries[index].epoch)
    }

    /// Returns the result of OffsetForLeaderEpoch: the largest epoch not above `epoch`, and the offset after
    /// its last record.
    ///
    /// If `epoch` is the newest epoch, the offset is the log end offset. If it is newer than that, the result
    /// is (−1, −1), meaning unknown. If it is older than every epoch in the table, its records have all been
    /// deleted, and the result is `epoch` with the start offset of the oldest entry. This matches Kafka's
    /// `LeaderEpochFileCache.endOffsetFor`.
    #[must_use]
    pub fn end_offset_for(
        &self,
        epoch: LeaderEpoch,
        log_end_offset: KafkaOffset,
    ) -> (LeaderEpoch, KafkaOffset) {
        let unknown = (LeaderEpoch::UNKNOWN, UNDEFINED_OFFSET);
        if epoch.0 < 0 {
            return unknown;
        }
        if self.latest().is_some_and(|latest| latest.epoch == epoch) {
            return (epoch, log_end_offset);
        }
        let above = self.entries.partition_point(|entry| entry.epoch <= epoch);
        let Some(next) = self.entries.get(above) else {
            return unknown;
        };
        let found = above.checked_sub(1).map_or(epoch, |index| self.entries[index].epoch);
        (found, next.start_offset)
    }

    /// Encodes the table in the format of Kafka's `leader-epoch-checkpoint`: version 0, the count, then one
    /// "epoch offset" pair per line.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = format!("{FILE_VERSION}\n{}\n", self.entries.len());
        for entry in &self.entries {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{} {}", entry.epoch, entry.start_offset);
        }
        text
    }

    /// Decodes a table from the contents of a checkpoint file.
    ///
    /// # Errors
    /// [`EpochFileError`] with the line number. The caller can then rebuild the table from the partition log.
    pub fn decode(bytes: &[u8]) -> Result<Self, EpochFileError> {
        let parse_error = |line, reason| EpochFileError { line, reason };
        let text = str::from_utf8(bytes).map_err(|_| parse_error(1, "not UTF-8"))?;
        let mut lines = text.lines();
        if lines.next() != Some(FILE_VERSION) {
            return Err(parse_error(1, "the version is not 0"));
        }
        let count: usize = lines
            .next()
            .and_then(|line| line.trim().parse().ok())
            .ok_or_else(|| parse_error(2, "the number of entries is missing"))?;
        let mut table = Self::new();
        for (index, line) in lines.enumerate() {
            let line_number = index + 3;
            let entry =
                parse_line(line).ok_or_else(|| parse_error(line_number, "not an epoch and an offset"))?;
            if let Some(last) = table.latest()
                && (last.epoch >= entry.epoch || last.start_offset >= entry.start_offset)
            {
                return Err(parse_error(line_number, "epochs or offsets do not increase"));
            }
            table.entries.push(entry);
        }
        if table.entries.len() != count {
            return Err(parse_error(
                2,
                "the number of entries does not match the number of lines that follow",
            ));
        }
        Ok(table)
    }
}

fn parse_line(line: &str) -> Option<EpochStart> {
    let (epoch, offset) = line.split_once(' ')?;
    let epoch: i32 = epoch.parse().ok()?;
    let offset: i64 = offset.parse().ok()?;
    if epoch < 0 || offset < 0 {
        return None;
    }
    Some(EpochStart { epoch: LeaderEpoch(epoch), start_offset: KafkaOffset(offset) })
}
