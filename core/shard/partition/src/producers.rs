//! Restores a partition's producer and transaction state after a restart or a Raft snapshot, and encodes the
//! state for those two cases. Runs on the partition's shard.
//!
//! The state is always rebuilt from a stored *base*, by replaying the batches that follow it. The base is the
//! newest producer snapshot file. If there is none, the base is the *log start state*: the producer state as
//! of the log start offset, which cannot be rebuilt from the retained log ([`ProducerTable::state_below`]). The log
//! start state is stored in the WAL as part of the Raft group's state, and is included in Raft snapshots.
//!
//! Invariant: before the replay, everything at or above the replay's first offset is removed from the base,
//! so every batch counts exactly once. This also works for bases written by older versions, which were taken
//! at the high watermark.

use bytes::Bytes;
use chronik_wal::batch::BatchInfo;
use chronik_wal::disk::Disk;
use chronik_wal::partition::{FileDone, FilesError, PartitionLog, ProducerSnapshot};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::producer_state::{ProducerLimits, ProducerTable};
use chronik_wal::types::{KafkaOffset, RaftIndex, WalWriteNumber};

use super::Partition;

/// Bytes read from a partition's files at a time during a replay.
const REPLAY_BYTES: usize = 1 << 20;

/// First byte of an encoded log start state. It is followed by the offset (i64, little-endian) below which
/// the state includes every batch, and then by a snapshot in Kafka's format.
const PRODUCER_DATA_VERSION: u8 = 1;

/// Encodes the state as of `offset` for the Raft group's state or a Raft snapshot.
pub fn encode_start_state(state: &ProducerTable, offset: KafkaOffset) -> Bytes {
    if state.is_empty() {
        return Bytes::new();
    }
    [&[PRODUCER_DATA_VERSION][..], &offset.0.to_le_bytes(), &state.encode_with_activity()].concat().into()
}

/// The snapshot within an encoded log start state.
fn snapshot_in(data: &[u8]) -> Option<&[u8]> {
    let (&version, rest) = data.split_first()?;
    rest.get(size_of::<i64>()..).filter(|_| version == PRODUCER_DATA_VERSION)
}

impl Partition {
    /// Rebuilds the producer state up to the end of the files. Starts from `snapshot` if there is one, and
    /// otherwise from the log start state in `data`. `log_end` is the end of the log, including the entries
    /// that are only in the WAL.
    ///
    /// # Errors
    /// If the files cannot be read.
    pub fn recover_producers(
        &mut self,
        disk: &dyn Disk,
        snapshot: Option<ProducerSnapshot>,
        data: &Bytes,
        log_end: KafkaOffset,
        limits: ProducerLimits,
        wall_ms: i64,
    ) -> Result<(), FilesError> {
        // A snapshot file may be ahead of the log, because a quorum can commit entries before they are on
        // this replica's disk.
        let end = self.high_watermark.min(log_end);
        let from_file = snapshot.and_then(|file| {
            let from = file.offset.min(end);
            Some((self.decode_base_snapshot(&file.bytes, from, limits, wall_ms)?, from))
        });
        let (base, from) = from_file.unwrap_or_else(|| {
            let start = self.files.start().base_offset;
            (self.decode_start_state(data, start, limits, wall_ms), start)
        });
        self.producers = base;
        // ORDER: call `apply_compacted` before the replay, not only after it. Otherwise a transaction whose
        // marker was removed by compaction would merge with its producer's next transaction.
        //
        // Skip the call if the replay begins above the compacted range. In that case the replay still reads
        // the marker. Ending the transaction here would be wrong, because it may have records between the
        // compacted range and the start of the replay.
        if from < self.compacted_everywhere {
            self.apply_compacted();
        }
        let producers = &mut self.producers;
        // Replayed producers count as active at the current time. A batch's timestamp cannot be used, because
        // the client chooses it and compaction may have removed it.
        replay_files(disk, &self.files, from, &mut |info, batch| {
            producers.apply_batch_or_marker(info, batch, RaftIndex(0), wall_ms);
        })?;
        self.apply_compacted();
        if is_planted(Bug::CatchUpStateLost) && !data.is_empty() {
            self.producers.remove_aborted_below(self.high_watermark);
        }
        Ok(())
    }

    /// Decodes the log start state of a log whose first batch is at `start`.
    pub fn decode_start_state(
        &self,
        data: &[u8],
        start: KafkaOffset,
        limits: ProducerLimits,
        wall_ms: i64,
    ) -> ProducerTable {
        let state =
            snapshot_in(data).and_then(|bytes| self.decode_base_snapshot(bytes, start, limits, wall_ms));
        state.unwrap_or_else(|| {
            let mut empty = ProducerTable::new(limits);
            empty.advance_log_start(self.log_start);
            empty
        })
    }

    /// Decodes a snapshot for a replay from the offset `from`.
    fn decode_base_snapshot(
        &self,
        snapshot: &[u8],
        from: KafkaOffset,
        limits: ProducerLimits,
        wall_ms: i64,
    ) -> Option<ProducerTable> {
        let decoded = ProducerTable::decode_snapshot(snapshot, limits, wall_ms).inspect_err(|error| {
            let (topic, partition) = (&*self.name.topic, self.name.index);
            tracing::warn!(topic, partition, %error, "cannot decode a producer snapshot; replaying the log instead");
        });
        let mut table = decoded.ok()?;
        table.truncate_from(from, from);
        table.advance_log_start(self.log_start);
        Some(table.as_of(from))
    }

    /// Updates the transaction state for the range that every replica has compacted. That range has no
    /// records of aborted transactions, and may have no markers.
    pub(super) fn apply_compacted(&mut self) {
        self.producers.remove_aborted_below(self.compacted_everywhere);
        self.producers.end_compacted_transactions(self.compacted_everywhere);
    }

    /// Returns whether a producer snapshot file may be written, given that the WAL is durable up to write
    /// `durable`.
    ///
    /// ORDER: the local start (the log start, unless the partition is tiered) must be durable first. A
    /// snapshot omits the aborted transactions below it. If a restart combined it with an older log start,
    /// `read_committed` consumers would receive the records of those transactions.
    pub fn may_snapshot_producers(&self, durable: WalWriteNumber) -> bool {
        let (offset, write_number) = self.logged_start;
        offset >= self.local_start() && write_number <= durable
    }

    /// The whole producer state as of the high watermark, encoded like a log start state.
    #[must_use]
    pub fn encode_producer_state(&self) -> Bytes {
        encode_start_state(&self.producers, self.high_watermark)
    }
}

/// Passes every batch in the files, starting at offset `from`, to `on_batch`.
pub fn replay_files(
    disk: &dyn Disk,
    files: &PartitionLog,
    from: chronik_wal::types::KafkaOffset,
    on_batch: &mut dyn FnMut(&BatchInfo, &[u8]),
) -> Result<(), FilesError> {
    let end = files.written().next_offset;
    let mut next = from;
    while let Some(job) = files.read(next, end, REPLAY_BYTES, true) {
        let FileDone::Read(read) = job.run(disk) else { return Ok(()) };
        let read = read?;
        for (info, batch) in chronik_wal::batch::batches(&read.data).flatten() {
            on_batch(&info, batch);
        }
        if read.next_offset <= next {
            break;
        }
        next = read.next_offset;
    }
    files.unmap();
    Ok(())
}
