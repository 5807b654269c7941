//! O_DIRECT reads and writes of whole blocks. Writes use a per-thread buffer. Neither allocates page cache
//! pages. In a virtual machine that returns free memory to its host, allocating those pages costs several
//! times as much as the copy.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rustix::io::Errno;

use super::aligned::{AlignedBuffer, BLOCK_BYTES};
use super::yielding::copy_and_yield;

/// Number of bytes copied and written at a time: one huge page on most machines.
const BUFFER_BYTES: usize = 2 << 20;
/// Minimum size of an O_DIRECT write. Below it, waiting for the disk costs more than allocating page cache
/// pages.
pub(crate) const BYTES_MIN: usize = 64 << 10;

thread_local! {
    static BUFFER: RefCell<Option<AlignedBuffer>> = const { RefCell::new(None) };
}

/// Splits a write of `total` bytes at `position` at memory page boundaries. Returns the number of bytes
/// before the first whole page, and the number of bytes in whole pages.
///
/// An O_DIRECT write must not share a page with a buffered write. If Linux finds that page dirty when the
/// O_DIRECT write completes, it fails the file's next fdatasync.
pub(crate) fn split_at_page_boundaries(position: u64, total: usize, page_bytes: usize) -> (usize, usize) {
    let offset_in_page = (position % page_bytes as u64) as usize;
    let head = (page_bytes - offset_in_page) % page_bytes;
    if head >= total {
        return (total, 0);
    }
    (head, (total - head) / page_bytes * page_bytes)
}

/// Returns whether the slices need no copy, as for the zeros of WAL segments, the shared WAL, and most writes from the read cache.
pub(crate) fn is_aligned(slices: &[&[u8]]) -> bool {
    matches!(slices, [blocks] if blocks.as_ptr().addr().is_multiple_of(BLOCK_BYTES))
}

/// Writes slices to a file opened with O_DIRECT. `position` must be block-aligned, and the slices must add up
/// to whole blocks. Returns false if the file system rejects the write or the buffer cannot be allocated; any
/// part of the data may have been written in that case.
///
/// # Errors
/// If the write fails.
pub(crate) fn write(file: &File, slices: &[&[u8]], position: u64) -> io::Result<bool> {
    if is_aligned(slices) {
        return write_blocks(file, slices[0], position);
    }
    BUFFER.with_borrow_mut(|buffer| {
        let buffer = match buffer {
            Some(buffer) => buffer,
            None => match AlignedBuffer::new(BUFFER_BYTES) {
                Ok(created) => buffer.insert(created),
                // The caller falls back to a buffered write, which needs no aligned buffer.
                Err(_) => return Ok(false),
            },
        };
        let buffer = buffer.as_mut_bytes();
        let (mut filled, mut at) = (0, position);
        for mut slice in slices.iter().copied() {
            while !slice.is_empty() {
                let count = slice.len().min(buffer.len() - filled);
                let (chunk, rest) = slice.split_at(count);
                copy_and_yield(&mut buffer[filled..filled + count], chunk);
                (filled, slice) = (filled + count, rest);
                if filled == buffer.len() {
                    if !write_blocks(file, buffer, at)? {
                        return Ok(false);
                    }
                    (filled, at) = (0, at + buffer.len() as u64);
                }
            }
        }
        write_blocks(file, &buffer[..filled], at)
    })
}

fn write_blocks(file: &File, mut blocks: &[u8], mut at: u64) -> io::Result<bool> {
    while !blocks.is_empty() {
        match file.write_at(blocks, at) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            // The remainder is not block-aligned, so the caller must fall back to a buffered write.
            Ok(count) if count % BLOCK_BYTES != 0 => return Ok(false),
            Ok(count) => (blocks, at) = (&blocks[count..], at + count as u64),
            Err(error) if error.raw_os_error() == Some(Errno::INTR.raw_os_error()) => {}
            Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

/// Reads whole blocks from a file opened with O_DIRECT. Reads fewer bytes only at the end of the file.
/// Returns `None` if the file system rejects the read.
///
/// # Errors
/// If the read fails.
pub(crate) fn read(file: &File, buffer: &mut [u8], position: u64) -> io::Result<Option<usize>> {
    let mut done = 0;
    while done < buffer.len() {
        match file.read_at(&mut buffer[done..], position + done as u64) {
            Ok(0) => break,
            Ok(count) => {
                done += count;
                if count % BLOCK_BYTES != 0 {
                    // End of file. A further read would not be block-aligned.
                    break;
                }
            }
            Err(error) if error.raw_os_error() == Some(Errno::INTR.raw_os_error()) => {}
            Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    Ok(Some(done))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_pages_lie_between_the_first_boundary_and_the_last() {
        assert_eq!(split_at_page_boundaries(0, 4096, 4096), (0, 4096));
        assert_eq!(split_at_page_boundaries(0, 4095, 4096), (0, 0));
        assert_eq!(split_at_page_boundaries(1, 4095, 4096), (4095, 0));
        assert_eq!(split_at_page_boundaries(1, 8191, 4096), (4095, 4096));
        assert_eq!(split_at_page_boundaries(4095, 10_000, 4096), (1, 8192));
        assert_eq!(split_at_page_boundaries(8_000, 50, 4096), (50, 0));
        assert_eq!(split_at_page_boundaries(8_192, 0, 4096), (0, 0));
    }

    #[test]
    fn a_direct_write_shares_no_page_with_a_buffered_one() {
        for page in [4 << 10, 16 << 10, 64 << 10] {
            for (position, total) in (0..300_000).step_by(4_096).zip((70_000..).step_by(3_001)) {
                let (head, direct) = split_at_page_boundaries(position as u64, total, page);
                assert!(
                    direct == 0 || ((position + head) % page, direct % page) == (0, 0),
                    "page size {page}, position {position}"
                );
                assert!(head < page && total - head - direct < page, "page size {page}, position {position}");
            }
        }
    }
}
