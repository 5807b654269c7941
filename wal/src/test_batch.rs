//! Record batches for WAL tests: a valid v2 header followed by arbitrary bytes.

use bytes::Bytes;

/// Returns a batch of `count` records starting at `base_offset`, with a valid CRC.
pub(crate) fn batch(base_offset: i64, count: i32, records: &[u8]) -> Bytes {
    let mut batch = vec![0; 61 + records.len()];
    let length = i32::try_from(batch.len() - 12).expect("a small batch");
    batch[..8].copy_from_slice(&base_offset.to_be_bytes());
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[16] = 2;
    batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
    batch[57..61].copy_from_slice(&count.to_be_bytes());
    batch[61..].copy_from_slice(records);
    let crc = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}
