//! Removes records from a batch, for compaction. Retained records keep their offset, key, value, headers and
//! timestamp.

use bytes::{BufMut, BytesMut};
use zerocopy::FromBytes;

use super::builder::{finish_batch, put_record};
use super::{Record, Records};
use crate::batch::{
    BatchError, BatchHeader, BatchInfo, COMPRESSION_MASK, DELETE_HORIZON_BIT, HEADER_BYTES, NO_TIMESTAMP,
    TimestampType,
};
use crate::compress::{CompressError, CompressionLevels, DecompressCaps};

/// The part of a batch that is retained.
#[derive(Debug, PartialEq, Eq)]
pub enum Retained {
    /// The whole batch, byte for byte.
    All,
    /// A rewritten batch.
    Some(BytesMut),
    /// No records.
    None,
}

/// Removes the records for which `should_retain` returns false.
///
/// The first time that a batch retains a tombstone, it gets the delete horizon `horizon_ms`: the time from
/// which the tombstone may also be removed. The horizon replaces the base timestamp, to which the records'
/// timestamps are relative.
///
/// # Errors
/// The errors of [`Records::open`] and [`super::RecordIter::next_record`], and encoder failures.
pub fn retain(
    batch: &[u8],
    horizon_ms: i64,
    caps: &DecompressCaps,
    should_retain: &mut dyn FnMut(&Record<'_>) -> bool,
) -> Result<Retained, BatchError> {
    let records = Records::open(batch, caps)?;
    let info = *records.info();
    let mut retain_flags = Vec::with_capacity(usize::try_from(info.record_count).unwrap_or(0));
    let mut summary = RetainedSummary { count: 0, max_timestamp: NO_TIMESTAMP, sets_delete_horizon: false };
    let mut fits_horizon = true;
    for record in &records {
        let record = record?;
        let is_retained = should_retain(&record);
        retain_flags.push(is_retained);
        if is_retained {
            summary.count += 1;
            summary.max_timestamp = summary.max_timestamp.max(record.timestamp);
            summary.sets_delete_horizon |= record.value.is_none();
            fits_horizon &= record.timestamp.checked_sub(horizon_ms).is_some();
        }
    }
    summary.sets_delete_horizon &= fits_horizon && !info.has_delete_horizon();
    if summary.count == 0 {
        return Ok(Retained::None);
    }
    if summary.count == info.record_count && !summary.sets_delete_horizon {
        return Ok(Retained::All);
    }
    let base_timestamp = if summary.sets_delete_horizon { horizon_ms } else { info.base_timestamp };
    let mut uncompressed = BytesMut::with_capacity(HEADER_BYTES + records.body().len());
    uncompressed.put_bytes(0, HEADER_BYTES);
    for (record, _) in records.iter().zip(&retain_flags).filter(|(_, is_retained)| **is_retained) {
        let Record { timestamp, offset_delta, key, value, headers, .. } = record?;
        let deltas = (timestamp.wrapping_sub(base_timestamp), i64::from(offset_delta));
        put_record(&mut uncompressed, deltas, key, value, headers.count, headers.bytes.len());
        uncompressed.put_slice(headers.bytes);
    }
    if uncompressed.len() - HEADER_BYTES > caps.bytes_max {
        // With a delete horizon, the timestamp deltas may grow so much that the batch exceeds the readers'
        // decompression limit.
        let (codec, input, limit) = (info.compression()?, info.size_bytes, caps.bytes_max);
        return Err(BatchError::Decompression(CompressError::TooLarge { codec, input, limit }));
    }
    let header = header(batch, &info, &summary, base_timestamp)?;
    finish_batch(header, info.compression()?, &CompressionLevels::default(), uncompressed).map(Retained::Some)
}

struct RetainedSummary {
    count: i32,
    max_timestamp: i64,
    /// Whether the batch gets a delete horizon.
    sets_delete_horizon: bool,
}

fn header(
    batch: &[u8],
    info: &BatchInfo,
    summary: &RetainedSummary,
    base_timestamp: i64,
) -> Result<BatchHeader, BatchError> {
    let Ok((mut header, _)) = BatchHeader::read_from_prefix(batch) else {
        return Err(BatchError::Truncated { needed: HEADER_BYTES, have: batch.len() });
    };
    let delete_horizon_flag = if summary.sets_delete_horizon { DELETE_HORIZON_BIT } else { 0 };
    header.attributes.set(info.attributes & !COMPRESSION_MASK | delete_horizon_flag);
    header.base_timestamp.set(base_timestamp);
    header.record_count.set(summary.count);
    if info.timestamp_type() == TimestampType::CreateTime {
        header.max_timestamp.set(summary.max_timestamp);
    }
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{check_crc, peek, set_log_append_time};
    use crate::compress::Compression;
    use crate::records::BatchBuilder;
    use crate::types::KafkaOffset;

    const HORIZON_MS: i64 = 86_400_000;

    type OwnedRecord = (i64, i64, Option<Vec<u8>>, Option<Vec<u8>>, usize);

    fn decode_records(batch: &[u8]) -> Vec<OwnedRecord> {
        let records = Records::open(batch, &DecompressCaps::default()).unwrap();
        let take = |record: Result<Record<'_>, BatchError>| {
            let record = record.unwrap();
            let (key, value) = (record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec));
            (record.offset.0, record.timestamp, key, value, record.headers.count())
        };
        records.iter().map(take).collect()
    }

    /// Ten records, of which every third is a tombstone.
    fn batch(codec: Compression) -> BytesMut {
        let mut builder = BatchBuilder::new()
            .base_offset(KafkaOffset(100))
            .producer(5, 1, 7)
            .compression(codec, CompressionLevels::default());
        for number in 0..10_u8 {
            let value = (number % 3 != 0).then(|| vec![number; 40]);
            let headers = [(&b"trace"[..], Some(&[number][..])), (b"empty", None)];
            let timestamp = 5_000 - i64::from(number);
            builder.push_with_headers(timestamp, Some(&[number]), value.as_deref(), &headers);
        }
        builder.build().unwrap()
    }

    fn expect_rewritten(retained: Retained) -> BytesMut {
        let Retained::Some(batch) = retained else { panic!("a part of the batch is left: {retained:?}") };
        check_crc(&batch).unwrap();
        batch
    }

    #[test]
    fn retained_records_are_unchanged_with_every_codec() {
        let codecs =
            [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
        for codec in codecs {
            let original = batch(codec);
            let caps = DecompressCaps::default();
            let odd = |record: &Record<'_>| record.offset.0 % 2 == 1;
            let compacted = expect_rewritten(retain(&original, HORIZON_MS, &caps, &mut { odd }).unwrap());
            let expected: Vec<_> =
                decode_records(&original).into_iter().filter(|record| record.0 % 2 == 1).collect();
            assert_eq!(decode_records(&compacted), expected, "{codec:?}");
            let (before, after) = (peek(&original).unwrap(), peek(&compacted).unwrap());
            assert_eq!(after.compression().unwrap(), codec);
            assert_eq!((after.record_count, after.max_timestamp), (5, 4_999));
            assert_eq!(after.next_offset(), before.next_offset());
            assert_eq!(after.last_sequence(), before.last_sequence());
        }
    }

    #[test]
    fn delete_horizon_is_set_only_once() {
        let caps = DecompressCaps::default();
        let original = batch(Compression::None);
        let with_horizon = expect_rewritten(retain(&original, HORIZON_MS, &caps, &mut |_| true).unwrap());
        let info = peek(&with_horizon).unwrap();
        assert!(info.has_delete_horizon() && info.base_timestamp == HORIZON_MS);
        assert_eq!(
            decode_records(&with_horizon),
            decode_records(&original),
            "timestamps are unchanged despite the new base"
        );
        assert_eq!(retain(&with_horizon, 2 * HORIZON_MS, &caps, &mut |_| true).unwrap(), Retained::All);
        let values =
            expect_rewritten(retain(&with_horizon, 0, &caps, &mut |record| record.value.is_some()).unwrap());
        assert_eq!(peek(&values).unwrap().base_timestamp, HORIZON_MS);
        assert_eq!(decode_records(&values).len(), 6);
    }

    #[test]
    fn delete_horizon_never_grows_a_batch_beyond_the_caps() {
        let original = batch(Compression::None);
        let caps = DecompressCaps { bytes_max: original.len() - HEADER_BYTES, ..DecompressCaps::default() };
        let result = retain(&original, HORIZON_MS, &caps, &mut |_| true);
        assert!(matches!(result, Err(BatchError::Decompression(CompressError::TooLarge { .. }))));
    }

    #[test]
    fn retaining_all_or_no_records_builds_no_new_batch() {
        let caps = DecompressCaps::default();
        let mut builder = BatchBuilder::new();
        builder.push(1, Some(b"a"), Some(b"1")).push(2, Some(b"b"), Some(b"2"));
        let original = builder.build().unwrap();
        assert_eq!(retain(&original, HORIZON_MS, &caps, &mut |_| true).unwrap(), Retained::All);
        assert_eq!(retain(&original, HORIZON_MS, &caps, &mut |_| false).unwrap(), Retained::None);
        assert!(retain(&original[..70], HORIZON_MS, &caps, &mut |_| true).is_err());
    }

    #[test]
    fn log_append_time_is_preserved() {
        let mut original = batch(Compression::None);
        set_log_append_time(&mut original, 9_000);
        let compacted =
            retain(&original, HORIZON_MS, &DecompressCaps::default(), &mut |record| record.offset.0 < 105);
        let compacted = expect_rewritten(compacted.unwrap());
        assert_eq!(peek(&compacted).unwrap().max_timestamp, 9_000);
        assert!(decode_records(&compacted).iter().all(|record| record.1 == 9_000));
    }
}
