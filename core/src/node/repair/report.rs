//! The output of `log repair`: for each corrupt partition, the data that survives and the data that is lost.

use std::fmt;

use chronik_wal::types::{KafkaOffset, ShardId};

/// How the reason begins for a partition that a repair has left as it is.
pub(super) const NOT_REPAIRED: &str = "NOT REPAIRED, but left to its other replicas: ";

/// One corrupt partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptPartition {
    /// The shard.
    pub shard: ShardId,
    /// `<topic>-<partition>`.
    pub partition: String,
    /// The surviving offset range: start and exclusive end.
    pub survives: (KafkaOffset, KafkaOffset),
    /// Number of log entries that survive in the WAL beyond the end of the files.
    pub wal_entries: usize,
    /// Exclusive end of the offsets that are known to be lost. If no offsets are known to be lost, this is at
    /// most the end of `survives`, and −1 if a corrupt WAL may have had more.
    pub known_end: KafkaOffset,
    /// The previous log start offset. It is below the start of `survives` if the oldest files are lost.
    pub known_start: KafkaOffset,
    /// Description of the corruption.
    pub reason: String,
}

impl CorruptPartition {
    /// Describes the offsets that a repair drops.
    #[must_use]
    pub fn lost(&self) -> String {
        let (from, to) = self.survives;
        let mut lost = Vec::new();
        if self.known_start < from {
            lost.push(format!("offsets {}..{from}", self.known_start));
        }
        if to < self.known_end {
            lost.push(format!("offsets {to}..{} and any later ones", self.known_end));
        } else if self.known_end < to && !lost.is_empty() {
            lost.push(format!("and any from offset {to} on"));
        }
        match lost.is_empty() {
            true => "no known offsets, but possibly some after the surviving range".to_owned(),
            false => lost.join(", "),
        }
    }
}

/// The findings and result of a repair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The corrupt partitions.
    pub damaged: Vec<CorruptPartition>,
    /// Whether the partitions have been repaired.
    pub repaired: bool,
}

impl Report {
    /// Returns whether no corruption remains.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.damaged.is_empty() || self.repaired
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.damaged.is_empty() {
            return writeln!(f, "No corruption found: nothing to do.");
        }
        let survives = |corruption: &CorruptPartition| {
            format!(
                "offsets {}..{} ({} entries in the WAL)",
                corruption.survives.0, corruption.survives.1, corruption.wal_entries
            )
        };
        let rows: Vec<[String; 5]> = self
            .damaged
            .iter()
            .map(|d| [d.shard.to_string(), d.partition.clone(), survives(d), d.lost(), d.reason.clone()])
            .collect();
        let lost = if self.repaired { "LOST" } else { "WOULD BE LOST" };
        let head = ["SHARD", "PARTITION", "SURVIVES", lost, "REASON"].map(str::to_owned);
        let widths: [usize; 4] = std::array::from_fn(|column| {
            rows.iter().chain([&head]).map(|row| row[column].len()).max().unwrap_or(0)
        });
        for row in [&head].into_iter().chain(&rows) {
            for (cell, width) in row.iter().zip(widths) {
                write!(f, "{cell:width$}  ")?;
            }
            writeln!(f, "{}", row[4])?;
        }
        let count = self.damaged.iter().filter(|one| !one.reason.starts_with(NOT_REPAIRED)).count();
        match self.repaired {
            true => {
                writeln!(
                    f,
                    "Repaired partitions: {count}. Start the node. New records get the offsets of the lost \
                     ones, so use `group reset` on each consumer group or share group that had read beyond a new end \
                     offset. A transaction whose marker is lost blocks read_committed consumers: \
                     find it with `kafka-transactions find-hanging`. One that began in an object that the store has \
                     lost is aborted, even if it was committed and its records survive."
                )
            }
            false => writeln!(
                f,
                "Corrupt partitions: {count}. Copy the data directory, and then run this command again with \
                 --accept-loss to keep the data that survives. Restore a backup instead only if the cluster has no other node."
            ),
        }
    }
}
