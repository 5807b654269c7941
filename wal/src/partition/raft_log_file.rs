//! `<base>.raft`: the Raft data of a segment that Kafka's `.log` format cannot represent
//! (core/docs/safety.md, rule 6).
//!
//! The file holds the first Raft index, every non-batch entry of the segment, each term change, and finally
//! the seal. With it, Raft index, Kafka offset and position in the `.log` file can each be derived from the
//! others. It cannot be rebuilt from the `.log` file, so corruption in it is reported. All numbers are
//! little-endian.
//!
//! ```text
//! header (64 bytes): magic "CHRNRAFT", version u16, header bytes u16, crc32c u32 of the rest of the header,
//!                    base offset i64, first raft index u64, term of the entry before u64, group u64, created i64 (ms),
//!                    compacted to i64 (version 1: zero)
//! record (48 bytes + data): crc32c u32 of all that follows, seeded by the header's checksum, data bytes u32, kind u8,
//!                    zero [u8; 7], raft index u64, term u64, base offset i64, position in the .log u64; then the data
//! ```
//!
//! The record kinds are those of [`EntryKind`], plus:
//! - [`TERM_RUN`]: the batch at this index and offset starts a new term.
//! - [`SEAL`]: the last index and term, the next offset and the size of the `.log` file. Its data is the
//!   highest timestamp (i64), the time of the last append (i64, ms) and the number of index entries (u32). A
//!   segment without a seal is the active one.
//!
//! Compacted topics use version 2, in which an empty batch may represent several entries
//! ([`crate::batch::empty`]) that have no record in this file. All other segments use version 1.

use std::path::Path;

use bytes::Bytes;

use super::error::FilesError;
use crate::entry::{EntryKind, LogEntry};
use crate::types::{KafkaOffset, RaftGroupId, RaftIndex, Term};

/// Bytes of the header.
pub(super) const HEADER_BYTES: usize = 64;
/// Bytes of a record without its data.
pub(super) const RECORD_BYTES: usize = 48;
/// The format version of a segment in which every batch represents exactly one Raft entry.
pub(super) const VERSION_PLAIN: u16 = 1;
/// The version of a compacted topic's segments, and the newest that this build supports.
pub(crate) const VERSION_COMPACTED: u16 = 2;
const MAGIC: &[u8; 8] = b"CHRNRAFT";
/// A record that marks the batch with which a new term begins.
const TERM_RUN: u8 = 16;
/// The last record of a sealed segment.
const SEAL: u8 = 17;
/// Size of the `.raft` file at which a segment is rolled, because the whole file is read at startup.
pub(super) const RAFT_FILE_ROLL_BYTES: u64 = 16 << 20;
/// Maximum size of a `.raft` file to read. The file may exceed the roll limit by one entry, which is at most
/// as large as a batch.
pub(super) const RAFT_FILE_BYTES_MAX: usize = 128 << 20;

/// Header of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RaftFileHeader {
    /// [`VERSION_PLAIN`] or [`VERSION_COMPACTED`].
    pub(super) version: u16,
    pub(super) base_offset: KafkaOffset,
    pub(super) first_index: RaftIndex,
    pub(super) previous_term: Term,
    pub(super) group: RaftGroupId,
    pub(super) created_ms: i64,
    /// Below this offset, only the newest record of each key remains. 0 if the segment has not been
    /// compacted.
    pub(super) compacted_to: KafkaOffset,
}

/// A non-batch entry and its position in the `.log` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NonBatchEntry {
    pub(super) entry: LogEntry,
    pub(super) position: u64,
}

/// A term and the point in the Raft log where it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermRun {
    /// The first entry of the term.
    pub first_index: RaftIndex,
    /// The term.
    pub term: Term,
    /// The offset that the first batch of the term has, or would have had.
    pub first_offset: KafkaOffset,
}

/// The final state of a sealed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seal {
    pub(super) last_index: RaftIndex,
    pub(super) last_term: Term,
    pub(super) next_offset: KafkaOffset,
    pub(super) log_bytes: u64,
    pub(super) max_timestamp: i64,
    pub(super) appended_ms: i64,
    pub(super) index_count: u32,
}

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RaftRecord {
    NonBatch(NonBatchEntry),
    TermRun { run: TermRun, position: u64 },
    Seal(Seal),
}

impl RaftFileHeader {
    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..10].copy_from_slice(&self.version.to_le_bytes());
        bytes[10..12].copy_from_slice(&(HEADER_BYTES as u16).to_le_bytes());
        bytes[16..24].copy_from_slice(&self.base_offset.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.first_index.0.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.previous_term.0.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.group.0.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.created_ms.to_le_bytes());
        bytes[56..64].copy_from_slice(&self.compacted_to.0.to_le_bytes());
        let crc = header_crc(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns the header's checksum, which seeds the checksums of the records.
    pub(super) fn seed(&self) -> u32 {
        let bytes = self.encode();
        u32_at(&bytes, 12)
    }

    fn decode(path: &Path, file: &[u8]) -> Result<Self, FilesError> {
        let Some(bytes) = file.first_chunk::<HEADER_BYTES>() else {
            return Err(FilesError::corrupt(
                path,
                0,
                format!("the file has only {} bytes, too few for a header", file.len()),
            ));
        };
        if &bytes[..8] != MAGIC {
            return Err(FilesError::corrupt(path, 0, "it does not begin with CHRNRAFT"));
        }
        if u32_at(bytes, 12) != header_crc(bytes) {
            return Err(FilesError::corrupt(path, 0, "the header's checksum is wrong"));
        }
        let version = u16::from_le_bytes([bytes[8], bytes[9]]);
        if version > VERSION_COMPACTED {
            return Err(FilesError::Version { path: path.into(), found: version, known: VERSION_COMPACTED });
        }
        Ok(Self {
            version,
            base_offset: KafkaOffset(u64_at(bytes, 16).cast_signed()),
            first_index: RaftIndex(u64_at(bytes, 24)),
            previous_term: Term(u64_at(bytes, 32)),
            group: RaftGroupId(u64_at(bytes, 40)),
            created_ms: u64_at(bytes, 48).cast_signed(),
            compacted_to: KafkaOffset(u64_at(bytes, 56).cast_signed()),
        })
    }
}

impl RaftRecord {
    /// Appends the record's bytes.
    pub(super) fn encode(&self, seed: u32, out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + RECORD_BYTES, 0);
        let (kind, index, term, offset, position) = match self {
            Self::NonBatch(non_batch) => {
                let entry = &non_batch.entry;
                assert!(entry.kind != EntryKind::Batch, "batches belong in the .log file");
                out.extend_from_slice(&entry.data);
                (entry.kind as u8, entry.index, entry.term, entry.base_offset, non_batch.position)
            }
            Self::TermRun { run, position } => {
                (TERM_RUN, run.first_index, run.term, run.first_offset, *position)
            }
            Self::Seal(seal) => {
                out.extend_from_slice(&seal.max_timestamp.to_le_bytes());
                out.extend_from_slice(&seal.appended_ms.to_le_bytes());
                out.extend_from_slice(&seal.index_count.to_le_bytes());
                (SEAL, seal.last_index, seal.last_term, seal.next_offset, seal.log_bytes)
            }
        };
        let record = &mut out[start..];
        let data_bytes = u32::try_from(record.len() - RECORD_BYTES).expect("an entry is under 4 GiB");
        record[4..8].copy_from_slice(&data_bytes.to_le_bytes());
        record[8] = kind;
        record[16..24].copy_from_slice(&index.0.to_le_bytes());
        record[24..32].copy_from_slice(&term.0.to_le_bytes());
        record[32..40].copy_from_slice(&offset.0.to_le_bytes());
        record[40..48].copy_from_slice(&position.to_le_bytes());
        let crc = crc32c::crc32c_append(seed, &record[4..]);
        record[..4].copy_from_slice(&crc.to_le_bytes());
    }

    /// Returns the Raft index to which the record refers.
    pub(super) fn index(&self) -> RaftIndex {
        match self {
            Self::NonBatch(non_batch) => non_batch.entry.index,
            Self::TermRun { run, .. } => run.first_index,
            Self::Seal(seal) => seal.last_index,
        }
    }

    /// Decodes the record at the start of `bytes` and returns it with its length. Returns `None` if the
    /// record is incomplete or corrupt.
    fn decode(seed: u32, bytes: &Bytes) -> Option<(Self, usize)> {
        if bytes.len() < RECORD_BYTES {
            return None;
        }
        let record_len = RECORD_BYTES.checked_add(usize::try_from(u32_at(bytes, 4)).ok()?)?;
        if bytes.len() < record_len || crc32c::crc32c_append(seed, &bytes[4..record_len]) != u32_at(bytes, 0)
        {
            return None;
        }
        let index = RaftIndex(u64_at(bytes, 16));
        let term = Term(u64_at(bytes, 24));
        let offset = KafkaOffset(u64_at(bytes, 32).cast_signed());
        let position = u64_at(bytes, 40);
        let record = match bytes[8] {
            TERM_RUN => {
                Self::TermRun { run: TermRun { first_index: index, term, first_offset: offset }, position }
            }
            SEAL if record_len == RECORD_BYTES + 20 => Self::Seal(Seal {
                last_index: index,
                last_term: term,
                next_offset: offset,
                log_bytes: position,
                max_timestamp: u64_at(bytes, 48).cast_signed(),
                appended_ms: u64_at(bytes, 56).cast_signed(),
                index_count: u32_at(bytes, 64),
            }),
            number => {
                let kind = EntryKind::from_u8(number).filter(|kind| *kind != EntryKind::Batch)?;
                // Copied: a slice would keep the whole file in memory for one small entry.
                let data = Bytes::copy_from_slice(&bytes[RECORD_BYTES..record_len]);
                let entry = LogEntry { index, term, kind, base_offset: offset, data };
                Self::NonBatch(NonBatchEntry { entry, position })
            }
        };
        Some((record, record_len))
    }
}

/// The contents of a `.raft` file, up to the first invalid record.
pub(super) struct RaftFile {
    pub(super) header: RaftFileHeader,
    pub(super) records: Vec<RaftRecord>,
    /// Length of the file up to the end of the last record in `records`, in bytes.
    pub(super) valid_bytes: u64,
}

impl RaftFile {
    /// Reads records until one is invalid or `should_keep` rejects it. The caller truncates the file at that
    /// record to match the checkpoint, and must check that no expected record is missing.
    pub(super) fn decode(
        path: &Path,
        file: Vec<u8>,
        should_keep: impl Fn(&RaftRecord) -> bool,
    ) -> Result<Self, FilesError> {
        let header = RaftFileHeader::decode(path, &file)?;
        let seed = header.seed();
        let mut rest = Bytes::from(file).slice(HEADER_BYTES..);
        let mut valid_bytes = HEADER_BYTES as u64;
        let mut records = Vec::new();
        while let Some((record, bytes)) = RaftRecord::decode(seed, &rest) {
            if !should_keep(&record) {
                break;
            }
            records.push(record);
            valid_bytes += bytes as u64;
            rest = rest.slice(bytes..);
        }
        Ok(Self { header, records, valid_bytes })
    }
}

fn header_crc(header: &[u8; HEADER_BYTES]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[..12]), &header[16..])
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | (u64::from(u32_at(bytes, at + 4)) << 32)
}
