//! The compression codecs of record batches, in the framing that Kafka's clients read and write. Pure; used
//! on every shard.
//!
//! | codec  | framing | written as |
//! |---|---|---|
//! | gzip   | RFC 1952 | one member |
//! | snappy | xerial (snappy-java's stream: header, then length-prefixed blocks), or one raw block as librdkafka sends | xerial, 32 KiB blocks |
//! | lz4    | LZ4 frame | independent blocks of 64 KiB without checksums, because the Java reader rejects linked blocks |
//! | zstd   | zstd frame | one frame |
//!
//! Invariant: [`decompress`] never holds more output than its caps allow, whatever size the input declares.
//! Output is produced incrementally, and a declared length is checked against the cap before anything is
//! allocated.

#[doc(hidden)]
pub mod permit;
mod snappy;
mod snappy_parts;
#[cfg(test)]
mod tests;

use std::io::{self, Read, Write};

use bytes::{BufMut, BytesMut};
use thiserror::Error;

/// A codec, with its number in the attributes of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Compression {
    /// `uncompressed`
    #[default]
    None = 0,
    /// `gzip`
    Gzip = 1,
    /// `snappy`
    Snappy = 2,
    /// `lz4`
    Lz4 = 3,
    /// `zstd`
    Zstd = 4,
}

impl Compression {
    /// Returns the codec with this number, if there is one.
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            0 => Self::None,
            1 => Self::Gzip,
            2 => Self::Snappy,
            3 => Self::Lz4,
            4 => Self::Zstd,
            _ => return None,
        })
    }
}

/// Compression levels, from the configs `compression.{gzip,lz4,zstd}.level`. Snappy has no levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompressionLevels {
    /// 1 to 9, or −1 for zlib's default.
    pub gzip: i32,
    /// 1 to 17. As in Kafka, the default 9 selects the *fast* compressor and every other value the
    /// high-compression one.
    pub lz4: i32,
    /// −131072 to 22.
    pub zstd: i32,
}

impl Default for CompressionLevels {
    fn default() -> Self {
        Self { gzip: -1, lz4: LZ4_KAFKA_DEFAULT_LEVEL, zstd: 3 }
    }
}

const LZ4_KAFKA_DEFAULT_LEVEL: i32 = 9;

/// Limits on the decompressed size of a payload. The smaller of the two limits applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecompressCaps {
    /// Maximum output size in bytes.
    pub bytes_max: usize,
    /// Maximum ratio of output size to input size. Applies once the output exceeds [`RATIO_EXEMPT_BYTES`].
    pub ratio_max: usize,
}

/// Output size up to which any compression ratio is allowed. A legitimate client may send a million identical
/// bytes, which zstd compresses to a few dozen.
pub const RATIO_EXEMPT_BYTES: usize = 16 << 20;

impl Default for DecompressCaps {
    /// Limits the output to 128 MiB, which is slightly more than the largest batch that is ever stored.
    /// Limits the ratio to the highest that gzip can reach.
    fn default() -> Self {
        Self { bytes_max: 128 << 20, ratio_max: 1032 }
    }
}

impl DecompressCaps {
    /// Returns the maximum decompressed size for a payload of `input_bytes`.
    #[must_use]
    pub fn output_max(&self, input_bytes: usize) -> usize {
        let by_ratio = input_bytes.saturating_mul(self.ratio_max).max(RATIO_EXEMPT_BYTES);
        self.bytes_max.min(by_ratio)
    }
}

/// Why a payload cannot be decompressed or compressed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CompressError {
    /// More output than the caps allow: a decompression bomb, or caps set too low.
    #[error("{codec:?} payload of {input} bytes decompresses to more than {limit} bytes")]
    TooLarge {
        /// The codec.
        codec: Compression,
        /// Compressed bytes.
        input: usize,
        /// Maximum allowed output size in bytes.
        limit: usize,
    },
    /// The payload is truncated or not valid for this codec.
    #[error("{codec:?} payload is corrupt: {reason}")]
    Damaged {
        /// The codec.
        codec: Compression,
        /// The decoder's error message.
        reason: String,
    },
    /// The encoder failed. Only an invalid level or a lack of memory causes this.
    #[error("{codec:?} compression failed: {reason}")]
    Encoder {
        /// The codec.
        codec: Compression,
        /// The encoder's error message.
        reason: String,
    },
}

/// Decompresses a whole payload.
///
/// # Errors
/// [`CompressError::TooLarge`] if the output exceeds `caps`, otherwise [`CompressError::Damaged`]. Bytes
/// after the end of the compressed stream count as corruption.
pub fn decompress(codec: Compression, input: &[u8], caps: &DecompressCaps) -> Result<Vec<u8>, CompressError> {
    let limit = caps.output_max(input.len());
    match codec {
        Compression::None if input.len() > limit => Err(too_large(codec, input, limit)),
        Compression::None => Ok(input.to_vec()),
        // Avoids a second copy.
        Compression::Snappy => snappy::decompress(input, limit),
        _ => with_decoder(codec, input, |decoder| read_capped(codec, decoder, input, limit)),
    }
}

/// Calls `read` with a decoder of the payload, which `read` must consume to the end. Uses only the memory
/// that the codec needs: a window of at most 128 MiB, or for snappy about 1 MiB. A snappy block whose copies reach
/// far back is held whole, within the size limit of [`DecompressCaps::default`].
///
/// # Errors
/// Any error of `read`, or [`CompressError::Damaged`] if the compressed stream is truncated or followed by
/// other bytes.
pub(crate) fn with_decoder<T, E: From<CompressError>>(
    codec: Compression,
    mut input: &[u8],
    read: impl FnOnce(&mut dyn Read) -> Result<T, E>,
) -> Result<T, E> {
    match codec {
        Compression::None => read(&mut input),
        Compression::Gzip => read(&mut flate2::bufread::MultiGzDecoder::new(input)),
        Compression::Snappy => {
            read(&mut snappy::BlockDecoder::new(input, DecompressCaps::default().bytes_max))
        }
        Compression::Lz4 => {
            let mut decoder = lz4::Decoder::new(input).map_err(|error| corrupt(codec, error))?;
            let output = read(&mut decoder)?;
            // The decoder treats the end of its input as the end of the frame; only `finish` distinguishes
            // the two.
            let (rest, finish_result) = decoder.finish();
            if finish_result.is_err() {
                return Err(corrupt(codec, io::Error::other("the frame is truncated")).into());
            }
            if !rest.is_empty() {
                return Err(corrupt(codec, io::Error::other("bytes follow the frame")).into());
            }
            Ok(output)
        }
        Compression::Zstd => {
            let decoder = zstd::stream::read::Decoder::with_buffer(input);
            let mut decoder = decoder.map_err(|error| corrupt(codec, error))?;
            decoder.window_log_max(ZSTD_WINDOW_LOG_MAX).map_err(|error| corrupt(codec, error))?;
            read(&mut decoder)
        }
    }
}

/// Log2 of the largest window that a zstd frame may request: 128 MiB, which level 22 uses and Java's decoder
/// accepts. The decoder reserves the whole window but touches only as much as it outputs.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// Initial size of the output buffer, which then grows by doubling.
const INITIAL_OUTPUT_BYTES: usize = 64 << 10;

/// Reads a decoder to its end, at most `limit` bytes, into a buffer that never grows beyond `limit`.
fn read_capped(
    codec: Compression,
    decoder: &mut dyn Read,
    input: &[u8],
    limit: usize,
) -> Result<Vec<u8>, CompressError> {
    let mut output = Vec::new();
    let mut filled = 0;
    loop {
        if filled == output.len() {
            if filled == limit {
                break;
            }
            output.resize((filled * 2).clamp(INITIAL_OUTPUT_BYTES.min(limit), limit), 0);
        }
        match decoder.read(&mut output[filled..]) {
            Ok(0) => {
                output.truncate(filled);
                return Ok(output);
            }
            Ok(read) => filled += read,
            Err(error) => return Err(corrupt(codec, error)),
        }
    }
    // The limit is reached, so the stream must end exactly here.
    match decoder.read(&mut [0; 1]) {
        Ok(0) => Ok(output),
        Ok(_) => Err(too_large(codec, input, limit)),
        Err(error) => Err(corrupt(codec, error)),
    }
}

fn too_large(codec: Compression, input: &[u8], limit: usize) -> CompressError {
    CompressError::TooLarge { codec, input: input.len(), limit }
}

/// Converts a decoder's I/O error into a `CompressError`.
pub(crate) fn corrupt(codec: Compression, error: io::Error) -> CompressError {
    let downcast = error.downcast::<CompressError>();
    downcast.unwrap_or_else(|error| CompressError::Damaged { codec, reason: error.to_string() })
}

/// Appends the compressed form of `input` to `output`.
///
/// # Errors
/// [`CompressError::Encoder`]. The bytes appended to `output` are then unspecified.
pub fn compress_into(
    codec: Compression,
    levels: &CompressionLevels,
    input: &[u8],
    output: &mut BytesMut,
) -> Result<(), CompressError> {
    let written = match codec {
        Compression::None => {
            output.put_slice(input);
            Ok(())
        }
        Compression::Gzip => compress_gzip(levels.gzip, input, output),
        Compression::Snappy => snappy::compress(input, output),
        Compression::Lz4 => compress_lz4(levels.lz4, input, output),
        Compression::Zstd => compress_zstd(levels.zstd, input, output),
    };
    written.map_err(|error| CompressError::Encoder { codec, reason: error.to_string() })
}

fn compress_gzip(level: i32, input: &[u8], output: &mut BytesMut) -> io::Result<()> {
    let level = match u32::try_from(level) {
        Ok(level) => flate2::Compression::new(level.min(9)),
        Err(_) => flate2::Compression::default(),
    };
    let mut encoder = flate2::write::GzEncoder::new(output.writer(), level);
    encoder.write_all(input)?;
    encoder.finish()?;
    Ok(())
}

fn compress_lz4(level: i32, input: &[u8], output: &mut BytesMut) -> io::Result<()> {
    // In liblz4, 0 selects the fast compressor, and 3 and above the high-compression one.
    let level = if level == LZ4_KAFKA_DEFAULT_LEVEL { 0 } else { u32::try_from(level).unwrap_or(0).max(3) };
    let mut encoder = lz4::EncoderBuilder::new()
        .block_size(lz4::BlockSize::Max64KB)
        .block_mode(lz4::BlockMode::Independent)
        .block_checksum(lz4::liblz4::BlockChecksum::NoBlockChecksum)
        .checksum(lz4::ContentChecksum::NoChecksum)
        .level(level)
        .build(output.writer())?;
    encoder.write_all(input)?;
    encoder.finish().1
}

/// The largest window that compression uses, as a power of two, and the highest level whose default is within it.
const ZSTD_WINDOW_LOG: u32 = 22;
const ZSTD_LEVEL_WITHIN_WINDOW_MAX: i32 = 16;

fn compress_zstd(level: i32, input: &[u8], output: &mut BytesMut) -> io::Result<()> {
    let mut encoder = zstd::stream::write::Encoder::new(output.writer(), level)?;
    // libzstd sizes its tables by the input and the window. With neither limit, level 22 takes 640 MiB for any batch.
    encoder.set_pledged_src_size(Some(input.len() as u64))?;
    encoder.include_contentsize(false)?;
    if level > ZSTD_LEVEL_WITHIN_WINDOW_MAX {
        encoder.window_log(ZSTD_WINDOW_LOG)?;
    }
    encoder.write_all(input)?;
    encoder.finish()?;
    Ok(())
}

#[doc(hidden)]
pub use crate::former::compress::*;
