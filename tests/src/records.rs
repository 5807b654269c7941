//! Builds record batches for the test client and reads partitions back.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use chronik_net::codec::ErrorCode;
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::{BatchBuilder, Records};

use crate::wire::Connection;

/// Maximum time a partition may be without a leader after startup.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the wall-clock time in milliseconds, used as the record timestamp.
#[must_use]
pub fn now_ms() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is past 1970");
    i64::try_from(elapsed.as_millis()).expect("the clock is before the year 292 million")
}

/// Builds a batch with one record per value.
#[must_use]
pub fn batch<V: AsRef<[u8]>>(values: &[V]) -> BytesMut {
    build(BatchBuilder::new(), values)
}

/// Builds a batch as an idempotent producer would.
#[must_use]
pub fn idempotent_batch<V: AsRef<[u8]>>(
    producer_id: i64,
    epoch: i16,
    sequence: i32,
    values: &[V],
) -> BytesMut {
    build(BatchBuilder::new().producer(producer_id, epoch, sequence), values)
}

/// Builds a batch as a transactional producer would.
#[must_use]
pub fn transactional_batch<V: AsRef<[u8]>>(
    producer_id: i64,
    epoch: i16,
    sequence: i32,
    values: &[V],
) -> BytesMut {
    build(BatchBuilder::new().producer(producer_id, epoch, sequence).transactional(), values)
}

fn build<V: AsRef<[u8]>>(mut builder: BatchBuilder, values: &[V]) -> BytesMut {
    let now = now_ms();
    for value in values {
        builder.push(now, None, Some(value.as_ref()));
    }
    builder.build().expect("a valid batch can be built")
}

/// A record read from a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadRecord {
    /// The record's offset.
    pub offset: i64,
    /// The record's value, or empty if it is null.
    pub value: Vec<u8>,
}

/// Reads a partition from `offset` to its high watermark, and checks that the offsets have no gaps. Retries
/// retriable errors as any client does, except for storage errors, which indicate permanent corruption.
pub fn read_from(
    connection: &mut Connection,
    topic: &str,
    partition: i32,
    mut offset: i64,
) -> Result<Vec<ReadRecord>> {
    let mut records = Vec::new();
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let response = connection.fetch(topic, partition, offset, 0)?;
        let is_transient = response.error.retriable() && response.error != ErrorCode::KafkaStorageError;
        if is_transient && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
            continue;
        }
        ensure!(response.error == ErrorCode::None, "fetch at {offset}: {:?}", response.error);
        let bytes: Vec<u8> = response.records.concat();
        for batch in chronik_wal::batch::batches(&bytes) {
            // The last batch of a response may be truncated.
            let Ok((_, batch)) = batch else { break };
            append_records(batch, &mut offset, &mut records)?;
        }
        if offset >= response.high_watermark {
            return Ok(records);
        }
        ensure!(
            !bytes.is_empty(),
            "the fetch at offset {offset} returned no records, although the high watermark is {}",
            response.high_watermark
        );
    }
}

/// Reads all records of a partition, starting at offset 0.
pub fn read_all(connection: &mut Connection, topic: &str, partition: i32) -> Result<Vec<ReadRecord>> {
    read_from(connection, topic, partition, 0)
}

fn append_records(batch: &[u8], offset: &mut i64, records: &mut Vec<ReadRecord>) -> Result<()> {
    chronik_wal::batch::check_crc(batch).context("a fetched batch fails its CRC check")?;
    let opened = Records::open(batch, &DecompressCaps::default()).context("cannot decode a fetched batch")?;
    let base = opened.info().base_offset.0;
    for record in opened.iter() {
        let record = record.context("cannot decode a fetched record")?;
        let record_offset = base + i64::from(record.offset_delta);
        // A batch may start before the requested offset.
        if record_offset < *offset {
            continue;
        }
        ensure!(record_offset == *offset, "offset {record_offset} where {offset} was expected");
        *offset += 1;
        records.push(ReadRecord { offset: record_offset, value: record.value.unwrap_or_default().to_vec() });
    }
    Ok(())
}
