//! The object that holds a backup of the cluster metadata or of committed offsets. Pure.
//!
//! ```text
//! backup: level u8 = 1 │ Unix time in ms i64 │ count u32 │ parts │ CRC-32C u32
//! part:   bytes u32 │ data
//! ```
//! The first part of a metadata backup is the metadata image. An optional second part has the defaults that decide
//! when records expire, as lines of `config=value`. A backup of offsets has two parts for each offset: the key
//! and the value of its record in `__consumer_offsets`. An optional last part has one byte for each offset, which is 1
//! if it was committed in a transaction. Older releases ignore the optional parts.

use bytes::{Buf, BufMut, Bytes};

use super::wire::{FormatError, check_format_version, get_list, put_list, require, strip_checksum};

pub(super) const FORMAT_VERSION: u8 = 1;

/// The content of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The time at which the state was copied.
    pub wall_ms: i64,
    /// The state.
    pub parts: Vec<Bytes>,
}

impl Backup {
    /// Encodes the object.
    ///
    /// # Panics
    /// If a part has 4 GiB or more.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT_VERSION];
        out.put_i64_le(self.wall_ms);
        put_list(&mut out, &self.parts, |part, out| {
            out.put_u32_le(u32::try_from(part.len()).expect("a part fits in a frame"));
            out.put_slice(part);
        });
        out.put_u32_le(crc32c::crc32c(&out));
        out.into()
    }

    /// Decodes an object.
    ///
    /// # Errors
    /// If the bytes are corrupt or have a newer format level.
    pub fn decode(data: &Bytes) -> Result<Self, FormatError> {
        let bytes = &mut strip_checksum(data)?;
        check_format_version(bytes, FORMAT_VERSION)?;
        let wall_ms = bytes.try_get_i64_le()?;
        let parts = get_list(bytes, |bytes| {
            let size = bytes.try_get_u32_le()? as usize;
            bytes.split_off(..size).map(|part| data.slice_ref(part)).ok_or(FormatError::Truncated)
        })?;
        require(bytes.is_empty(), "backup length").map(|()| Self { wall_ms, parts })
    }
}
