//! Record batch validation errors, and the Kafka error code that the client gets for each.

use thiserror::Error;

use crate::compress::CompressError;

/// A record that the broker rejects, for the `RecordErrors` of a Produce response (KIP-467).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordError {
    /// Zero-based index of the record in its batch.
    pub index: i32,
    /// The reason for the rejection.
    pub message: String,
}

/// Why a batch is rejected. Each variant names the Kafka error code that the producer gets; see
/// [`BatchError::kafka_code`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BatchError {
    /// Fewer bytes than the header or its length field requires. INVALID_RECORD (87), as in Kafka, which
    /// finds no batch in this case.
    #[error("record batch is truncated: {have} bytes of {needed}")]
    Truncated {
        /// Number of bytes required.
        needed: usize,
        /// Number of bytes available.
        have: usize,
    },
    /// Bytes follow the batch, but a producer must send exactly one batch per partition. INVALID_RECORD (87).
    #[error(
        "{extra} bytes follow the record batch, but a producer must send exactly one batch per partition"
    )]
    TrailingBytes {
        /// Number of trailing bytes.
        extra: usize,
    },
    /// The length field is invalid. CORRUPT_MESSAGE (2).
    #[error("record batch length {length} is smaller than a batch header")]
    BadLength {
        /// The value of the length field.
        length: i32,
    },
    /// An unsupported format. INVALID_RECORD (87) for the formats 0 and 1 of old clients, otherwise
    /// CORRUPT_MESSAGE (2).
    #[error(
        "record batch has magic {magic}; only 2 is supported (message formats 0 and 1 were removed in Kafka \
         4.0)"
    )]
    BadMagic {
        /// The value of the magic byte.
        magic: i8,
    },
    /// The bytes do not match the producer's checksum. CORRUPT_MESSAGE (2), which clients retry.
    #[error("record batch CRC-32C is {computed:#010x} but its header says {stored:#010x}")]
    BadCrc {
        /// The CRC in the header.
        stored: u32,
        /// The CRC computed from the bytes.
        computed: u32,
    },
    /// Larger than `max.message.bytes`. MESSAGE_TOO_LARGE (10), which makes the Java producer split the
    /// batch.
    #[error("record batch of {size} bytes exceeds max.message.bytes {limit}")]
    TooLarge {
        /// Size of the whole batch in bytes.
        size: usize,
        /// The limit.
        limit: usize,
    },
    /// An unassigned codec number. UNSUPPORTED_COMPRESSION_TYPE (76).
    #[error("compression codec {codec} is unknown")]
    UnknownCompression {
        /// The number, 5 to 7.
        codec: u8,
    },
    /// The payload cannot be decompressed, or its output is too large. INVALID_RECORD (87), because a retry
    /// would not help.
    #[error("records cannot be decompressed: {0}")]
    Decompression(#[from] CompressError),
    /// A header field contradicts the others, or a producer may not set it. INVALID_RECORD (87).
    #[error("record batch {field} is {value}: {rule}")]
    InvalidField {
        /// The name of the field.
        field: &'static str,
        /// Its value.
        value: i64,
        /// The rule that the value violates.
        rule: &'static str,
    },
    /// A record that cannot be parsed. INVALID_RECORD (87).
    #[error("record {index} of the batch is malformed: {reason}")]
    MalformedRecord {
        /// Zero-based index of the record in its batch.
        index: i32,
        /// The reason why parsing failed.
        reason: &'static str,
    },
    /// Well-formed records that this topic rejects. INVALID_RECORD (87), with a list of the records.
    #[error("{} of the batch's records are refused, first: {}", errors.len(), first_error_message(errors))]
    RefusedRecords {
        /// The first [`RECORD_ERRORS_MAX`](super::RECORD_ERRORS_MAX) rejected records.
        errors: Vec<RecordError>,
    },
    /// Timestamps are outside the topic's bounds, or the producer set the timestamp type to LogAppendTime.
    /// INVALID_TIMESTAMP (32). The list of records is empty if only the header was checked.
    #[error("timestamps are refused: {reason}")]
    InvalidTimestamp {
        /// The reason for the first rejection.
        reason: String,
        /// The first [`RECORD_ERRORS_MAX`](super::RECORD_ERRORS_MAX) rejected records.
        errors: Vec<RecordError>,
    },
}

impl BatchError {
    pub(crate) fn invalid_field(field: &'static str, value: i64, rule: &'static str) -> Self {
        Self::InvalidField { field, value, rule }
    }

    /// Returns the Kafka error code that the producer of this batch gets.
    #[must_use]
    pub fn kafka_code(&self) -> i16 {
        const CORRUPT_MESSAGE: i16 = 2;
        const MESSAGE_TOO_LARGE: i16 = 10;
        const INVALID_TIMESTAMP: i16 = 32;
        const UNSUPPORTED_COMPRESSION_TYPE: i16 = 76;
        const INVALID_RECORD: i16 = 87;
        match self {
            Self::BadMagic { magic: 0 | 1 } => INVALID_RECORD,
            Self::BadLength { .. } | Self::BadMagic { .. } | Self::BadCrc { .. } => CORRUPT_MESSAGE,
            Self::TooLarge { .. } => MESSAGE_TOO_LARGE,
            Self::InvalidTimestamp { .. } => INVALID_TIMESTAMP,
            Self::UnknownCompression { .. } => UNSUPPORTED_COMPRESSION_TYPE,
            Self::Truncated { .. }
            | Self::TrailingBytes { .. }
            | Self::Decompression(_)
            | Self::InvalidField { .. }
            | Self::MalformedRecord { .. }
            | Self::RefusedRecords { .. } => INVALID_RECORD,
        }
    }

    /// Returns the rejected records, if they are known individually.
    #[must_use]
    pub fn record_errors(&self) -> &[RecordError] {
        match self {
            Self::RefusedRecords { errors } | Self::InvalidTimestamp { errors, .. } => errors,
            _ => &[],
        }
    }
}

fn first_error_message(errors: &[RecordError]) -> &str {
    errors.first().map_or("", |error| &error.message)
}
