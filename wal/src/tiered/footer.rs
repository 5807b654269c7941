//! The layout of an object. Pure.
//!
//! ```text
//! object:  batches, as in a `.log` file │ footer
//! footer:  level u8 = 1 │ own row │ log start i64 │ blocks │ aborted transactions │ earlier rows │ trailer
//! trailer: footer bytes u32 │ CRC-32C u32
//! block:   next offset i64 │ bytes u32 │ max timestamp i64 │ CRC-32C u32
//! aborted: producer id i64 │ first offset i64 │ marker offset i64
//! ```
//! Each list begins with its count (u32). A *block* is a range of whole batches that is read as a unit. It
//! has its own checksum, because a batch's checksum omits the base offset and the leader epoch.
//!
//! Invariant: an object holds only records below the last stable offset. Its footer therefore lists every
//! aborted transaction that overlaps it, even if the marker is in a later object.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};

use super::key::{ObjectId, ObjectKey};
use super::list::ObjectList;
use super::row::Row;
use super::wire::{
    FormatError, check_format_version, get_list, get_offset, put_list, require, strip_checksum,
};
use crate::batch::{NO_TIMESTAMP, batches};
use crate::planted::{Bug, is_planted};
use crate::producer_state::AbortedTransaction;
use crate::types::KafkaOffset;

pub(super) const FORMAT_VERSION: u8 = 1;
const CRC_BYTES: usize = 4;

/// A range of whole batches within an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// The offset at which the next block begins.
    pub next: KafkaOffset,
    /// Size of the batches.
    pub bytes: u32,
    /// The highest record timestamp, or −1 if no record has one.
    pub max_timestamp: i64,
    crc: u32,
}

impl Block {
    /// Describes `data`, which consists of whole batches that end before `next`.
    ///
    /// # Panics
    /// If `data` is longer than any batch or read can be.
    #[must_use]
    pub fn of(data: &[u8], next: KafkaOffset) -> Self {
        let timestamps = batches(data).flatten().map(|(info, _)| info.max_timestamp);
        Self {
            next,
            bytes: u32::try_from(data.len()).expect("a block is one read of a segment"),
            max_timestamp: timestamps.fold(NO_TIMESTAMP, i64::max),
            crc: crc32c::crc32c(data),
        }
    }

    /// Checks that `data` is what [`Block::of`] was given.
    ///
    /// # Errors
    /// If the length or the checksum differs.
    pub fn verify(&self, data: &[u8]) -> Result<(), FormatError> {
        if data.len() != self.bytes as usize {
            return Err(FormatError::Truncated);
        }
        let is_valid = crc32c::crc32c(data) == self.crc || is_planted(Bug::BlockUnchecked);
        if is_valid { Ok(()) } else { Err(FormatError::Checksum) }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_i64_le(self.next.0);
        out.put_u32_le(self.bytes);
        out.put_i64_le(self.max_timestamp);
        out.put_u32_le(self.crc);
    }

    fn decode(bytes: &mut &[u8]) -> Result<Self, FormatError> {
        Ok(Self {
            next: get_offset(bytes)?,
            bytes: bytes.try_get_u32_le()?,
            max_timestamp: bytes.try_get_i64_le()?,
            crc: bytes.try_get_u32_le()?,
        })
    }
}

/// The index at the end of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Footer {
    /// The row of this object alone.
    pub row: Row,
    /// The log start offset at the time of the upload.
    pub log_start: KafkaOffset,
    /// The blocks, in order. There is at least one.
    pub blocks: Vec<Block>,
    /// The aborted transactions that overlap the object, sorted by first offset.
    pub aborted: Vec<AbortedTransaction>,
    /// The partition's list just before this object.
    pub earlier: Vec<Row>,
}

impl Footer {
    /// Returns the number of the block that contains `offset`, which must be within the object.
    #[must_use]
    pub fn block_at(&self, offset: KafkaOffset) -> usize {
        self.blocks.partition_point(|block| block.next <= offset)
    }

    /// Returns the offsets of a block.
    #[must_use]
    pub fn offsets_of(&self, block: usize) -> Range<KafkaOffset> {
        let from = block.checked_sub(1).map_or(self.row.from, |before| self.blocks[before].next);
        from..self.blocks[block].next
    }

    /// Returns the positions of consecutive blocks within the object.
    #[must_use]
    pub fn positions_of(&self, blocks: Range<usize>) -> Range<u64> {
        let position = |count: usize| self.blocks[..count].iter().map(|block| u64::from(block.bytes)).sum();
        position(blocks.start)..position(blocks.end)
    }

    /// Returns the aborted transactions that overlap a range of offsets.
    #[must_use]
    pub fn aborted_in(&self, offsets: &Range<KafkaOffset>) -> Vec<AbortedTransaction> {
        let started = self.aborted.iter().take_while(|aborted| aborted.first_offset < offsets.end);
        started.filter(|aborted| aborted.last_offset >= offsets.start).copied().collect()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT_VERSION];
        self.row.encode(&mut out);
        out.put_i64_le(self.log_start.0);
        put_list(&mut out, &self.blocks, Block::encode);
        put_list(&mut out, &self.aborted, |aborted, out| {
            out.put_i64_le(aborted.producer_id);
            out.put_i64_le(aborted.first_offset.0);
            out.put_i64_le(aborted.last_offset.0);
        });
        put_list(&mut out, &self.earlier, Row::encode);
        out.put_u32_le(self.row.footer_bytes);
        out.put_u32_le(crc32c::crc32c(&out));
        out
    }

    /// Returns the size of the footer, given the last 8 or more bytes of an object. The size is not verified.
    #[must_use]
    pub fn size_at_end(object_tail: &[u8]) -> Option<u32> {
        let (rest, _) = object_tail.split_last_chunk::<CRC_BYTES>()?;
        rest.last_chunk().map(|size| u32::from_le_bytes(*size))
    }

    /// Decodes the footer of the object with this key.
    ///
    /// # Errors
    /// If the bytes are corrupt, have a newer format level, or belong to another object.
    pub fn decode(data: &[u8], key: &ObjectKey) -> Result<Self, FormatError> {
        let bytes = &mut strip_checksum(data)?;
        check_format_version(bytes, FORMAT_VERSION)?;
        let row = Row::decode(bytes)?;
        require(row.key == *key && row.level == 0, "key: this is another object")?;
        let footer = Self {
            row,
            log_start: get_offset(bytes)?,
            blocks: get_list(bytes, Block::decode)?,
            aborted: get_list(bytes, |bytes| {
                let (producer_id, first_offset) = (bytes.try_get_i64_le()?, get_offset(bytes)?);
                Ok(AbortedTransaction { producer_id, first_offset, last_offset: get_offset(bytes)? })
            })?,
            earlier: Row::decode_all(bytes, row.from)?,
        };
        require(bytes.try_get_u32_le()? as usize == data.len(), "footer size")?;
        let all = 0..footer.blocks.len();
        let covers_object = footer.blocks.last().is_some_and(|last| last.next == row.next())
            && all.clone().all(|block| !footer.offsets_of(block).is_empty())
            && footer.positions_of(all).end == u64::from(row.body_bytes);
        require(covers_object && bytes.is_empty(), "list of blocks").map(|()| footer)
    }
}

/// Collects the blocks of a new object.
#[derive(Debug)]
pub struct ObjectBuilder {
    from: KafkaOffset,
    blocks: Vec<Block>,
    body: Vec<Bytes>,
    bytes: u64,
}

impl ObjectBuilder {
    /// Begins an object at an offset.
    #[must_use]
    pub fn new(from: KafkaOffset) -> Self {
        Self { from, blocks: Vec::new(), body: Vec::new(), bytes: 0 }
    }

    /// Returns the offsets that the blocks cover so far.
    #[must_use]
    pub fn offsets(&self) -> Range<KafkaOffset> {
        self.from..self.blocks.last().map_or(self.from, |block| block.next)
    }

    /// Returns the size of the blocks so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends a block.
    ///
    /// # Panics
    /// If the block does not end after the previous one.
    pub fn push(&mut self, block: Block, data: Bytes) {
        assert!(block.next > self.offsets().end, "a block has at least one offset");
        self.bytes += u64::from(block.bytes);
        self.blocks.push(block);
        self.body.push(data);
    }

    /// Returns the object's row and its bytes.
    ///
    /// # Panics
    /// If there is no block, if the object does not continue `earlier`, or if it has 4 GiB or more.
    #[must_use]
    pub fn finish(
        mut self,
        id: ObjectId,
        earlier: &ObjectList,
        log_start: KafkaOffset,
        aborted: Vec<AbortedTransaction>,
        wall_ms: i64,
    ) -> (Row, Vec<Bytes>) {
        let Range { start: from, end: next } = self.offsets();
        assert!(from == earlier.end() && from < next, "an object begins at the tiered end, and is not empty");
        let max_timestamp = self.blocks.iter().map(|block| block.max_timestamp).fold(NO_TIMESTAMP, i64::max);
        let row = Row {
            from,
            key: ObjectKey { from, next, id },
            body_bytes: u32::try_from(self.bytes).expect("an object is smaller than 4 GiB"),
            footer_bytes: 0,
            total_bytes: earlier.total_bytes() + self.bytes,
            max_timestamp,
            retention_timestamp: if max_timestamp >= 0 { max_timestamp } else { wall_ms },
            level: 0,
        };
        let mut footer =
            Footer { row, log_start, blocks: self.blocks, aborted, earlier: earlier.rows().to_vec() };
        footer.row.footer_bytes =
            u32::try_from(footer.encode().len()).expect("a footer is smaller than 4 GiB");
        self.body.push(footer.encode().into());
        (footer.row, self.body)
    }
}
