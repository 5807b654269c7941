//! Transaction markers: the control batches that end a transaction in a partition, byte for byte as Kafka
//! writes them.
//!
//! A marker has one record. Key: i16 version 0, i16 type (0 abort, 1 commit). Value: i16 version 0, i32 epoch
//! of the transaction coordinator. The producer id and epoch are in the batch header.

use bytes::BytesMut;

use super::{BatchBuilder, Records};
use crate::batch::NO_SEQUENCE;
use crate::compress::DecompressCaps;

const ABORT: i16 = 0;
const COMMIT: i16 = 1;

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// True for a commit, false for an abort.
    pub commits: bool,
    /// The epoch of the coordinator that decided the outcome.
    pub coordinator_epoch: i32,
}

impl Marker {
    /// The batch that ends the transaction of a producer.
    #[must_use]
    pub fn batch(self, producer_id: i64, epoch: i16, wall_ms: i64) -> BytesMut {
        let kind = if self.commits { COMMIT } else { ABORT };
        let key = [[0; 2], kind.to_be_bytes()].concat();
        let value = [&[0; 2][..], &self.coordinator_epoch.to_be_bytes()].concat();
        let mut builder =
            BatchBuilder::new().producer(producer_id, epoch, NO_SEQUENCE).transactional().control();
        builder.push(wall_ms, Some(&key), Some(&value));
        builder.build().expect("a batch with one short record")
    }

    /// Parses a control batch. Returns `None` if it is another kind of control batch or has lost its record.
    #[must_use]
    pub fn read(batch: &[u8]) -> Option<Self> {
        let records = Records::open(batch, &DecompressCaps::default()).ok()?;
        let record = records.iter().next()?.ok()?;
        let kind = record.key?.get(2..4)?;
        let commits = match i16::from_be_bytes([kind[0], kind[1]]) {
            ABORT => false,
            COMMIT => true,
            _ => return None,
        };
        let epoch: [u8; 4] = record.value?.get(2..6)?.try_into().ok()?;
        Some(Self { commits, coordinator_epoch: i32::from_be_bytes(epoch) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{assign, check_crc, peek};
    use crate::types::{KafkaOffset, LeaderEpoch};

    /// The expected bytes are those of Kafka 4.3.1's `MemoryRecords.withEndTransactionMarker` for the same
    /// values.
    #[test]
    fn markers_have_kafkas_bytes() {
        let marker = Marker { commits: true, coordinator_epoch: 7 };
        let mut batch = marker.batch(4242, 3, 1_000);
        assign(&mut batch, KafkaOffset(5), LeaderEpoch(2));
        check_crc(&batch).unwrap();
        assert_eq!(batch.len(), 78);
        let info = peek(&batch).unwrap();
        assert_eq!(info.attributes, 0x30);
        assert_eq!((info.producer_id, info.producer_epoch, info.base_sequence), (4242, 3, -1));
        let record = [32, 0, 0, 0, 8, 0, 0, 0, 1, 12, 0, 0, 0, 0, 0, 7, 0];
        assert_eq!(batch[61..], record);
        assert_eq!(Marker::read(&batch), Some(marker));
        let abort = Marker { commits: false, coordinator_epoch: i32::MAX };
        assert_eq!(Marker::read(&abort.batch(1, 0, 0)), Some(abort));
    }

    #[test]
    fn other_batches_are_not_markers() {
        let mut other = BatchBuilder::new().control();
        other.push(0, Some(&[0, 0, 0, 9]), Some(&[0; 6]));
        assert_eq!(Marker::read(&other.build().unwrap()), None);
        let mut short = BatchBuilder::new().control();
        short.push(0, Some(&[0]), None);
        assert_eq!(Marker::read(&short.build().unwrap()), None);
        assert_eq!(Marker::read(&[1, 2, 3]), None);
    }
}
