//! Snappy in the framings that Kafka's clients use.
//!
//! The Java client and most others write snappy-java's ("xerial") stream, with big-endian integers:
//!
//! ```text
//! 0x82 "SNAPPY" 0x00 | version i32 = 1 | least compatible version i32 = 1 | { block length i32 | raw snappy block }*
//! ```
//!
//! librdkafka and some others write one raw block without framing. A valid raw block cannot begin like the
//! stream header: 0x82 0x53 would declare an output of 10,626 bytes whose first element is 0x4e, a copy
//! before any output exists.

use std::io;

use bytes::{BufMut, BytesMut};

use super::snappy_parts::Parts;
use super::{CompressError, Compression, too_large};

const STREAM_MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
const STREAM_VERSION: i32 = 1;
/// Magic and two version numbers.
const STREAM_HEADER_BYTES: usize = 16;
/// Input bytes per block. This is snappy-java's default, so its readers need no larger buffer than usual.
const BLOCK_BYTES: usize = 32 << 10;
/// The format's maximum compression ratio: a three-byte element copies at most 64 bytes. A block that
/// declares more is invalid.
const RATIO_MAX: usize = 22;

/// Decompresses either framing to at most `limit` bytes.
pub(super) fn decompress(input: &[u8], limit: usize) -> Result<Vec<u8>, CompressError> {
    let mut output = Vec::new();
    let mut blocks = RawBlocks::new(input)?;
    while let Some(block) = blocks.next()? {
        append_block(block, &mut output, input, limit)?;
    }
    Ok(output)
}

/// The raw blocks of either framing.
struct RawBlocks<'a> {
    rest: &'a [u8],
    /// Whether the input is one unframed block that has not been returned yet.
    has_unframed_block: bool,
}

impl<'a> RawBlocks<'a> {
    fn new(input: &'a [u8]) -> Result<Self, CompressError> {
        if !input.starts_with(&STREAM_MAGIC) {
            return Ok(Self { rest: input, has_unframed_block: true });
        }
        let rest =
            input.get(STREAM_HEADER_BYTES..).ok_or_else(|| corrupt("the stream header is truncated"))?;
        Ok(Self { rest, has_unframed_block: false })
    }

    fn next(&mut self) -> Result<Option<&'a [u8]>, CompressError> {
        if std::mem::take(&mut self.has_unframed_block) {
            return Ok(Some(std::mem::take(&mut self.rest)));
        }
        if self.rest.is_empty() {
            return Ok(None);
        }
        let Some((field, after)) = self.rest.split_first_chunk::<4>() else {
            return Err(corrupt("a block length is truncated"));
        };
        let length = usize::try_from(i32::from_be_bytes(*field)).unwrap_or(usize::MAX);
        let Some((block, next)) = after.split_at_checked(length) else {
            return Err(corrupt("a block is truncated"));
        };
        self.rest = next;
        Ok(Some(block))
    }
}

/// A reader that decompresses either framing one block at a time, and a large block in parts.
pub(super) struct BlockDecoder<'a> {
    input: &'a [u8],
    blocks: Option<RawBlocks<'a>>,
    parts: Option<Parts<'a>>,
    block: Vec<u8>,
    block_position: usize,
    block_bytes_max: usize,
}

impl<'a> BlockDecoder<'a> {
    pub(super) fn new(input: &'a [u8], block_bytes_max: usize) -> Self {
        Self { input, blocks: None, parts: None, block: Vec::new(), block_position: 0, block_bytes_max }
    }

    /// Decompresses the next non-empty block. Returns false at the end of the input.
    fn advance(&mut self) -> Result<bool, CompressError> {
        let mut blocks = match self.blocks.take() {
            Some(blocks) => blocks,
            None => RawBlocks::new(self.input)?,
        };
        while self.block_position == self.block.len() {
            let part = self.parts.as_mut().and_then(|parts| parts.next(&self.block));
            self.block.clear();
            self.block_position = 0;
            if let Some((part, repeated_bytes)) = part {
                append_block(&part, &mut self.block, self.input, self.block_bytes_max)?;
                self.block_position = repeated_bytes;
                continue;
            }
            let Some(block) = blocks.next()? else { break };
            self.parts = Parts::new(block, self.block_bytes_max);
            if self.parts.is_none() {
                append_block(block, &mut self.block, self.input, self.block_bytes_max)?;
            }
        }
        self.blocks = Some(blocks);
        Ok(self.block_position < self.block.len())
    }

    #[cfg(test)]
    pub(super) fn held_bytes(&self) -> usize {
        self.block.capacity()
    }
}

impl io::Read for BlockDecoder<'_> {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        if self.block_position == self.block.len() && !self.advance().map_err(io::Error::other)? {
            return Ok(0);
        }
        let count = output.len().min(self.block.len() - self.block_position);
        output[..count].copy_from_slice(&self.block[self.block_position..self.block_position + count]);
        self.block_position += count;
        Ok(count)
    }
}

/// Decompresses one raw block onto the end of `output`.
fn append_block(block: &[u8], output: &mut Vec<u8>, input: &[u8], limit: usize) -> Result<(), CompressError> {
    let declared_len = snap::raw::decompress_len(block).map_err(|error| corrupt(&error.to_string()))?;
    if declared_len > block.len().saturating_mul(RATIO_MAX) {
        return Err(corrupt("a block declares a larger size than snappy can decompress it to"));
    }
    if declared_len > limit - output.len() {
        return Err(too_large(Compression::Snappy, input, limit));
    }
    let start = output.len();
    output.resize(start + declared_len, 0);
    let written = snap::raw::Decoder::new()
        .decompress(block, &mut output[start..])
        .map_err(|error| corrupt(&error.to_string()))?;
    if written != declared_len {
        return Err(corrupt("a block decompresses to fewer bytes than it declares"));
    }
    Ok(())
}

fn corrupt(reason: &str) -> CompressError {
    CompressError::Damaged { codec: Compression::Snappy, reason: reason.to_owned() }
}

/// Appends the stream form of `input` to `output`.
pub(super) fn compress(input: &[u8], output: &mut BytesMut) -> io::Result<()> {
    output.put_slice(&STREAM_MAGIC);
    output.put_i32(STREAM_VERSION);
    output.put_i32(STREAM_VERSION);
    let mut encoder = snap::raw::Encoder::new();
    let mut block = vec![0; snap::raw::max_compress_len(BLOCK_BYTES.min(input.len()))];
    for chunk in input.chunks(BLOCK_BYTES) {
        let length = encoder.compress(chunk, &mut block)?;
        output.put_i32(i32::try_from(length).map_err(io::Error::other)?);
        output.put_slice(&block[..length]);
    }
    Ok(())
}
