//! The layout of the shared WAL and of its guards. Pure. All numbers are little-endian.
//!
//! ```text
//! wal/shared     | header block | a ring of shared writes |
//! shared write   | header | each shard's newest copied write, u64 | copy | copy | … | zeros up to a multiple of 4 KiB |
//! copy           | header | a WAL write without its padding |
//! ```
//!
//! Invariant: a shared write begins with the file's random id, and has one checksum over all of it. Neither a torn write nor a
//! record that imitates one is therefore accepted.

use std::path::{Path, PathBuf};

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::frame::BLOCK;

/// The format level of the shared WAL.
pub const LEVEL: u32 = 1;

/// The slot of a shard's guard. No segment uses it.
pub const GUARD_SLOT: u32 = u32::MAX;

/// The segment format that a guard claims to have, so that older builds reject it.
pub(super) const GUARD_SEGMENT_VERSION: u32 = 100;

/// Limit of the file's length, which recovery reads into memory.
pub(super) const FILE_BYTES_MAX: usize = 64 << 20;

const MAGIC: [u8; 8] = *b"chronSWL";

/// Returns the path of the shared WAL, given the directory of any shard's segments.
#[must_use]
pub fn shared_wal_path(shard_directory: &Path) -> PathBuf {
    shard_directory.with_file_name("shared")
}

/// Returns whether a block starts like the shared WAL.
pub(crate) fn has_magic(block: &[u8]) -> bool {
    block.starts_with(&MAGIC)
}

/// The first bytes of the file.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct FileHeader {
    magic: [u8; 8],
    /// CRC-32C of the remaining fields.
    crc: U32,
    pub(super) level: U32,
    pub(super) id: U64,
    pub(super) file_bytes: U64,
    pub(super) directory: [u8; 16],
    pub(super) shard_count: U16,
}

impl FileHeader {
    pub(super) fn new(id: u64, file_bytes: u64, directory: [u8; 16], shard_count: u16) -> Self {
        let (level, id, file_bytes, shard_count) =
            (LEVEL.into(), id.into(), file_bytes.into(), shard_count.into());
        let header = Self { magic: MAGIC, crc: U32::ZERO, level, id, file_bytes, directory, shard_count };
        Self { crc: header.checksum().into(), ..header }
    }

    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let (header, _) = Self::read_from_prefix(bytes).ok()?;
        (header.magic == MAGIC && header.crc.get() == header.checksum()).then_some(header)
    }

    fn checksum(&self) -> u32 {
        crc32c::crc32c(&self.as_bytes()[12..])
    }
}

/// The first bytes of a shared write.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct WriteHeader {
    id: U64,
    body_len: U32,
    /// CRC-32C of the body.
    crc: U32,
}

impl WriteHeader {
    pub(super) fn new(id: u64, body: &[u8]) -> Self {
        let body_len = u32::try_from(body.len()).expect("a shared write fits its file");
        Self { id: id.into(), body_len: body_len.into(), crc: crc32c::crc32c(body).into() }
    }
}

/// The first bytes of a copy: where its WAL write belongs.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct CopyHeader {
    pub(super) sequence: U64,
    pub(super) position: U64,
    pub(super) slot: U32,
    pub(super) len: U32,
    pub(super) shard: U16,
}

/// A shared write that has been verified.
pub(super) struct SharedWrite<'a> {
    /// The number of each shard's newest copied write, or 0.
    pub(super) newest_writes: &'a [U64],
    copies: &'a [u8],
}

impl<'a> SharedWrite<'a> {
    /// Returns the position of each write in a file, with its body unless that is torn or corrupt.
    pub(super) fn bodies(
        file_header: FileHeader,
        file: &'a [u8],
    ) -> impl Iterator<Item = (usize, Option<&'a [u8]>)> {
        (BLOCK..file.len()).step_by(BLOCK).filter_map(move |at| {
            let (header, rest) = WriteHeader::ref_from_prefix(&file[at..])
                .ok()
                .filter(|(header, _)| header.id == file_header.id)?;
            let body = rest.get(..header.body_len.get() as usize);
            Some((at, body.filter(|body| crc32c::crc32c(body) == header.crc.get())))
        })
    }

    pub(super) fn from_body(file_header: &FileHeader, body: &'a [u8]) -> Option<Self> {
        let (newest_writes, copies) =
            <[U64]>::ref_from_prefix_with_elems(body, file_header.shard_count.get().into()).ok()?;
        Some(Self { newest_writes, copies })
    }

    pub(super) fn copies(&self) -> impl Iterator<Item = (&'a CopyHeader, &'a [u8])> + use<'a> {
        let mut rest = self.copies;
        std::iter::from_fn(move || {
            let (header, after) = CopyHeader::ref_from_prefix(rest).ok()?;
            let bytes;
            (bytes, rest) = after.split_at_checked(header.len.get() as usize)?;
            Some((header, bytes))
        })
    }
}
