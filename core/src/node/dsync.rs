//! Decides at startup how WAL writes are made durable: by one write with `RWF_DSYNC`, or by a write followed
//! by `fdatasync`. Both are equally durable. Blocking; runs on the main thread.
//!
//! `RWF_DSYNC` can be faster only on a device that has forced unit access (FUA) or no volatile cache. On
//! other devices such a write needs a cache flush, and the flush waits for a kernel worker, which takes
//! milliseconds on a busy machine (`chronik_wal::disk::uring`). Some drives are slow with FUA, so both
//! methods are timed.

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chronik_wal::disk::{AlignedBuffer, BLOCK_BYTES};
use rustix::fs::{Mode, OFlags};
use rustix::io::ReadWriteFlags;

/// Number of timed writes per method.
const ROUNDS: usize = 15;

/// Returns whether the WAL in `directory` is faster with `RWF_DSYNC`. Returns false on any error.
pub(super) fn is_faster(directory: &Path) -> bool {
    if !device_of(directory).is_some_and(|device| needs_no_flush(&device)) {
        return false;
    }
    let Ok([with_dsync, with_sync]) = time_writes(directory) else { return false };
    let is_faster = with_dsync * 10 < with_sync * 9;
    tracing::info!(
        ?with_dsync,
        ?with_sync,
        uses_dsync = is_faster,
        "timed WAL writes with RWF_DSYNC and with fdatasync"
    );
    is_faster
}

/// Returns the sysfs directory of the block device that holds `path`.
fn device_of(path: &Path) -> Option<PathBuf> {
    let device = fs::metadata(path).ok()?.dev();
    Some(format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)).into())
}

fn needs_no_flush(device: &Path) -> bool {
    // A disk partition uses the queue of its parent disk.
    let has_value = |name: &str, value: &str| {
        let read = |queue: &str| fs::read_to_string(device.join(queue).join(name));
        read("queue").or_else(|_| read("../queue")).is_ok_and(|text| text.trim() == value)
    };
    has_value("fua", "1") || has_value("write_cache", "write through")
}

/// Returns the median time to write a block with `RWF_DSYNC`, and with a separate sync. Uses an unnamed
/// temporary file.
fn time_writes(directory: &Path) -> io::Result<[Duration; 2]> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR)?);
    let blocks = AlignedBuffer::new(2 * ROUNDS * BLOCK_BYTES)?;
    // Write the blocks once before timing, because the WAL also overwrites blocks that were written before.
    file.write_all_at(blocks.as_bytes(), 0)?;
    file.sync_all()?;
    let mut times = [Vec::new(), Vec::new()];
    for (number, block) in blocks.as_bytes().chunks(BLOCK_BYTES).enumerate() {
        let (position, started_at) = ((number * BLOCK_BYTES) as u64, Instant::now());
        if number % 2 == 0 {
            rustix::io::pwritev2(&file, &[IoSlice::new(block)], position, ReadWriteFlags::DSYNC)?;
        } else {
            file.write_all_at(block, position)?;
            file.sync_data()?;
        }
        times[number % 2].push(started_at.elapsed());
    }
    Ok(times.map(|mut times| *times.select_nth_unstable(ROUNDS / 2).1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_device_with_fua_or_without_a_volatile_cache_is_timed() {
        for (fua, cache, is_timed) in
            [("0", "write back", false), ("1", "write back", true), ("0", "write through", true)]
        {
            let disk = tempfile::tempdir().unwrap();
            let [queue, partition] = ["queue", "part1"].map(|name| disk.path().join(name));
            [&queue, &partition].into_iter().for_each(|path| fs::create_dir(path).unwrap());
            fs::write(queue.join("fua"), format!("{fua}\n")).unwrap();
            fs::write(queue.join("write_cache"), format!("{cache}\n")).unwrap();
            assert_eq!([needs_no_flush(disk.path()), needs_no_flush(&partition)], [is_timed; 2]);
        }
        assert!(!is_faster(Path::new("/proc")), "a path without a block device must not use RWF_DSYNC");
    }

    #[test]
    fn the_timing_leaves_no_file() {
        // Use the test binary's directory, which is on a real disk, as O_DIRECT requires.
        let root = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        assert!(time_writes(root.path()).unwrap().iter().all(|time| !time.is_zero()));
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }
}
