//! Recompresses a batch for a topic whose `compression.type` differs from the producer's codec.

use bytes::BytesMut;
use zerocopy::FromBytes;

use super::{Records, builder::batch_of_body};
use crate::batch::{BatchError, BatchHeader, COMPRESSION_MASK, HEADER_BYTES, TimestampType};
use crate::compress::{Compression, CompressionLevels, DecompressCaps};

/// Recompresses a batch with `target`. Offset deltas, timestamps, producer fields and flags are unchanged.
/// The max timestamp is recomputed from the records, and so is the CRC.
///
/// Reads every record, so a corrupt payload is rejected. The result may be larger than the original, so check
/// it against `max.message.bytes` again, as Kafka does.
///
/// # Errors
/// The errors of [`Records::open`] and [`super::RecordIter::next_record`], and encoder failures.
pub fn recompress(
    batch: &[u8],
    target: Compression,
    levels: &CompressionLevels,
    caps: &DecompressCaps,
) -> Result<BytesMut, BatchError> {
    let records = Records::open(batch, caps)?;
    let info = *records.info();
    let mut max_timestamp = crate::batch::NO_TIMESTAMP;
    for record in &records {
        max_timestamp = max_timestamp.max(record?.timestamp);
    }
    let Ok((mut header, _)) = BatchHeader::read_from_prefix(batch) else {
        return Err(BatchError::Truncated { needed: HEADER_BYTES, have: batch.len() });
    };
    header.attributes.set(info.attributes & !COMPRESSION_MASK);
    if info.timestamp_type() == TimestampType::CreateTime {
        header.max_timestamp.set(max_timestamp);
    }
    batch_of_body(header, target, levels, records.body())
}
