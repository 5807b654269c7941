//! `chronik-server log dump FILE` of a write cache: a line for each batch. Reads only; blocks.

use std::io::{self, Write};
use std::path::Path;

use super::file::{self, Record};
use crate::disk::Disk;
use crate::records::{Detail, write_records};

/// Writes the batches of a write cache in the order of the file, those that the WAL has too included.
///
/// # Errors
/// When the file cannot be read, or the output not written.
pub fn dump_cache(disk: &dyn Disk, path: &Path, detail: Detail, out: &mut dyn Write) -> io::Result<()> {
    let records = file::read(disk, path, &[0; 36])?.records;
    writeln!(out, "write cache with {} batches", records.len())?;
    for Record { group, peer, entry } in records {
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
