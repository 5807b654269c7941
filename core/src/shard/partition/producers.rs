//! The idempotent producers of a partition across restarts and moved log starts: what of them is kept, and
//! how they are found again.

use bytes::Bytes;
use chronik_wal::batch::BatchInfo;
use chronik_wal::disk::Disk;
use chronik_wal::partition::{FileDone, FilesError, PartitionLog, ProducerSnapshot};
use chronik_wal::producer_state::{ProducerLimits, ProducerTable};
use chronik_wal::types::{KafkaOffset, RaftIndex};

use super::Partition;

/// Bytes read from a partition's files at a time while its producers are found again.
const REPLAY_BYTES: usize = 1 << 20;

/// First byte of [`Partition::producers_as_data`]; then the offset (i64, little-endian) below which every
/// batch is in it, then a snapshot in Kafka's format.
const PRODUCER_DATA_VERSION: u8 = 1;

/// More than some thousand producers are kept in files only: this goes into a frame of the WAL with each
/// change of a term.
const PRODUCER_DATA_MAX: usize = 1 << 20;

pub(super) fn producers_from_data(data: &Bytes) -> Option<ProducerSnapshot> {
    let (&version, rest) = data.split_first()?;
    let (offset, _) = rest.split_first_chunk::<8>()?;
    let offset = KafkaOffset(i64::from_le_bytes(*offset));
    (version == PRODUCER_DATA_VERSION).then(|| ProducerSnapshot { offset, bytes: data.slice(9..) })
}

impl Partition {
    /// Brings the producer state up to the end of the files, from the newest snapshot (a file, or what the
    /// group's state keeps) and the batches after it.
    ///
    /// # Errors
    /// When the files cannot be read.
    pub fn recover_producers(
        &mut self,
        disk: &dyn Disk,
        snapshot: Option<ProducerSnapshot>,
        data: &Bytes,
        log_end: KafkaOffset,
        limits: ProducerLimits,
        wall_ms: i64,
    ) -> Result<(), FilesError> {
        // A file that speaks of what is lost is not believed: batches that come anew would be taken for
        // duplicates. What the group's state keeps was taken when the log start moved, where the log may have
        // ended later than here: a snapshot that took the log's place is durable before the entries after it
        // have come. Nothing else knows of the producers below the log start, so of that as much is believed
        // as this log has.
        let file = snapshot.filter(|snapshot| snapshot.offset <= log_end);
        let believed = [file, producers_from_data(data)].into_iter().flatten();
        let believed = believed.max_by_key(|snapshot| snapshot.offset.min(log_end));
        let mut from = believed.as_ref().map_or(self.files.start().base_offset, |snapshot| snapshot.offset);
        if let Some(snapshot) = believed {
            match ProducerTable::decode_snapshot(&snapshot.bytes, limits, wall_ms) {
                Ok(producers) => {
                    let mut producers = producers.as_of(snapshot.offset);
                    if snapshot.offset > log_end {
                        from = self.files.start().base_offset;
                        producers.forget_from(log_end, from);
                    }
                    self.producers = producers;
                }
                Err(error) => {
                    tracing::warn!(group = self.group.0, %error, "a producer snapshot is read from the log instead");
                    from = self.files.start().base_offset;
                }
            }
        }
        let producers = &mut self.producers;
        // They count as used now: a batch's own time is its client's choice, and compaction may have taken it away.
        replay_files(disk, &self.files, from, &mut |info, batch| {
            producers.apply_any(info, batch, RaftIndex(0), wall_ms);
        })?;
        self.settle_compacted();
        Ok(())
    }

    /// Compaction has gone over everything below an offset on every replica: there is no record of an aborted
    /// transaction, and there may be no marker.
    pub(super) fn settle_compacted(&mut self) {
        self.producers.forget_aborted(self.compacted_everywhere);
        self.producers.end_compacted(self.compacted_everywhere);
    }

    /// The producer state as the group's state keeps it when the log start moves: what is deleted from the
    /// log is not forgotten by a start, and a producer that sends once more is not written once more.
    #[must_use]
    pub fn producers_as_data(&self) -> Bytes {
        if self.producers.is_empty() {
            return Bytes::new();
        }
        let mut snapshot = self.producers.encode_snapshot();
        if snapshot.len() > PRODUCER_DATA_MAX {
            // What is open or aborted must be known, whatever its size.
            snapshot = self.producers.encode_transactions();
        }
        let mut data = Vec::with_capacity(1 + 8 + snapshot.len());
        data.push(PRODUCER_DATA_VERSION);
        data.extend_from_slice(&self.high_watermark.0.to_le_bytes());
        data.extend_from_slice(&snapshot);
        data.into()
    }
}

/// Gives every batch in the files from an offset on.
pub(crate) fn replay_files(
    disk: &dyn Disk,
    files: &PartitionLog,
    from: chronik_wal::types::KafkaOffset,
    take: &mut dyn FnMut(&BatchInfo, &[u8]),
) -> Result<(), FilesError> {
    let end = files.written().next_offset;
    let mut next = from;
    while let Some(job) = files.read(next, end, REPLAY_BYTES, true) {
        let FileDone::Read(read) = job.run(disk) else { return Ok(()) };
        let read = read?;
        for (info, batch) in chronik_wal::batch::batches(&read.data).flatten() {
            take(&info, batch);
        }
        if read.next_offset <= next {
            break;
        }
        next = read.next_offset;
    }
    files.unmap();
    Ok(())
}
