//! `chronik-server log dump FILE` for a write cache: prints one line per batch. Read-only; blocks.

use std::io::{self, Write};
use std::path::Path;

use super::file::{self, CacheRecord};
use crate::disk::Disk;
use crate::records::{Detail, write_records};

/// Writes the batches of a write cache in file order, including those that are also in the WAL.
///
/// # Errors
/// If the file cannot be read or the output cannot be written.
pub fn dump_cache(disk: &dyn Disk, path: &Path, detail: Detail, out: &mut dyn Write) -> io::Result<()> {
    let records = file::read(disk, path, &[0; 36])?.records;
    writeln!(out, "write cache with {} batches", records.len())?;
    for CacheRecord { group, peer, entry } in records {
        let (index, term, offset, bytes) = (entry.index, entry.term, entry.base_offset, entry.data.len());
        writeln!(
            out,
            "  batch group {group} peer {peer} index {index} term {term} offset {offset}, {bytes} bytes"
        )?;
        if detail == Detail::Records {
            write_records(&entry.data, out)?;
        }
    }
    Ok(())
}
