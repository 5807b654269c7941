//! WAL writes for a shard that runs on glommio: one O_DIRECT write and one fdatasync through the shard's
//! io_uring.
//!
//! A [`UringWalWriter`] belongs to the shard's WAL task and runs on its executor. That task must never be
//! cancelled, because a dropped write may still reach the disk later.
//!
//! This approach and two alternatives were measured with `examples/wal_write_cost.rs` (Linux 6.18, ext4, 4 KiB
//! writes, CPU time of the whole machine). The disk has a volatile cache and no FUA, so the kernel issues a
//! write and a flush in every variant:
//!
//! | | idle machine | all cores busy with other work |
//! |---|---|---|
//! | write, then fdatasync, on io_uring | 105–140 µs of CPU, 160–190 µs per write | 200–480 µs per write |
//! | one write with O_DSYNC, on io_uring | 60–75 µs of CPU, 110–145 µs per write | **3.6–4.2 ms** per write |
//! | write and fdatasync on a blocking thread | 80–100 µs of CPU, 145–165 µs per write | 150–230 µs per write |
//!
//! The flush of an O_DSYNC write waits for a kernel worker to be scheduled. On a busy core that takes a whole
//! time slice, so the latency is unpredictable. A dedicated thread did not improve the broker as a whole. At
//! full load, the broker used 3.8–4.05 µs of CPU per message with the thread and 3.3–3.6 µs without it. At
//! 20,000 messages per second, it used 56 µs with the thread and 59 µs without it.
//!
//! Errors are fatal (core/docs/design.md, decision 7). The state after a failed write or fdatasync is
//! unknown, and a retry cannot establish it, so the caller logs the error and aborts the process. Two errors
//! are transient: no file descriptor is available, or the disk is full. After either, the same WAL write is
//! retried ([`WalError::is_transient`]). A segment's blocks are written once when the segment is prepared, so
//! on ext4 and XFS a WAL write needs no new space. On a copy-on-write file system it may. A full disk was
//! tested on btrfs, on a btrfs snapshot and on XFS with a reflinked copy (Linux 6.18). It was always the
//! write that failed, without side effects, and never the fdatasync.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;
use std::rc::Rc;

use glommio::GlommioError;
use glommio::io::{DmaBuffer, DmaFile, OpenOptions};

use super::{PinnedPath, WalDevice, check_still_linked};
use crate::direct_write::DirectWrite;
use crate::frame::BLOCK;
use crate::shard_wal::{OPENING, WRITE, WalError, WalWrite, copy_in_steps};
use crate::types::WalWriteNumber;

/// Size in blocks of the largest buffer that is kept for reuse: 64 KiB, which covers most WAL writes. One
/// buffer of each size is kept.
const POOLED_BLOCKS_MAX: usize = 16;

/// Performs the WAL writes of one shard.
pub struct UringWalWriter<P> {
    /// Yields to other tasks between the steps of a long copy.
    yield_now: P,
    /// The number and the open file of the slot (WAL segment file) that was last written. A write to another
    /// slot closes the file, which happens once per segment.
    current_slot: Option<(u32, DmaFile)>,
    /// Reusable buffers, indexed by their number of blocks minus one.
    pool: [Option<Rc<DmaBuffer>>; POOLED_BLOCKS_MAX],
}

impl<P: AsyncFn()> UringWalWriter<P> {
    /// Creates a writer with no open file.
    #[must_use]
    pub fn new(yield_now: P) -> Self {
        Self { yield_now, current_slot: None, pool: Default::default() }
    }

    async fn open_slot(&mut self, wal_write: &WalWrite) -> io::Result<()> {
        if self.current_slot.as_ref().is_some_and(|(slot, _)| *slot == wal_write.slot) {
            return Ok(());
        }
        if let Some((_, file)) = self.current_slot.take() {
            file.close().await?;
        }
        let file = open_for_writing(&wal_write.path).await?;
        if !(BLOCK as u64).is_multiple_of(file.alignment()) {
            let reason = format!(
                "the file system requires O_DIRECT writes to be aligned to {} bytes",
                file.alignment()
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        }
        self.current_slot = Some((wal_write.slot, file));
        Ok(())
    }

    /// Closes the open file.
    ///
    /// # Errors
    /// If closing fails. Completed writes are durable regardless.
    pub async fn close(mut self) -> io::Result<()> {
        match self.current_slot.take() {
            Some((_, file)) => Ok(file.close().await?),
            None => Ok(()),
        }
    }
}

fn check_slot(file: &DmaFile) -> io::Result<()> {
    // SAFETY: `file` keeps the descriptor open during the call.
    check_still_linked(unsafe { BorrowedFd::borrow_raw(file.as_raw_fd()) }).map(drop)
}

impl<P: AsyncFn()> WalDevice for UringWalWriter<P> {
    fn is_slot_usable(&self, slot: u32) -> bool {
        self.current_slot.as_ref().is_some_and(|(open, file)| *open == slot && check_slot(file).is_ok())
    }

    async fn write_turn(&mut self, wal_write: &WalWrite) -> Result<WalWriteNumber, WalError> {
        let path = &wal_write.path;
        self.open_slot(wal_write).await.map_err(WalError::io(OPENING, path))?;
        let Some((_, file)) = &self.current_slot else { unreachable!("just opened") };
        check_slot(file).map_err(WalError::io(OPENING, path))?;
        let direct_write_files = write_directly(&wal_write.placed, &self.yield_now).await?;
        let buffer = encode(file, &mut self.pool, wal_write, &self.yield_now).await;
        // ORDER: the sync starts only after the write has completed, because io_uring does not order
        // operations.
        write_all(file, &buffer, wal_write.position).await.map_err(WalError::io(WRITE, path))?;
        for (path, file) in direct_write_files {
            let synced = file.fdatasync().await;
            synced.map_err(|error| WalError::io("sync", path)(error.into()))?;
            file.close().await.map_err(|error| WalError::io("closing", path)(error.into()))?;
        }
        file.fdatasync().await.map_err(|error| WalError::io("sync", path)(error.into()))?;
        return_to_pool(&mut self.pool, buffer);
        Ok(wal_write.turn)
    }
}

async fn open_for_writing(path: &Path) -> io::Result<DmaFile> {
    OpenOptions::new().read(true).write(true).dma_open(PinnedPath::new(path)).await.map_err(os_error_of)
}

/// Performs the direct writes that belong to a WAL write, and returns the partition files that must be
/// synced.
async fn write_directly<'a>(
    writes: &'a [DirectWrite],
    yield_now: &impl AsyncFn(),
) -> Result<Vec<(&'a Path, DmaFile)>, WalError> {
    let mut files: Vec<(&Path, DmaFile)> = Vec::new();
    for write in writes {
        let path = &*write.file.path;
        if files.iter().all(|(open_path, _)| *open_path != path) {
            files.push((path, open_for_writing(path).await.map_err(WalError::io(OPENING, path))?));
        }
        let (_, file) = files.iter().find(|(open_path, _)| *open_path == path).expect("it is open");
        let mut buffer = file.alloc_dma_buffer(write.data.len());
        copy_in_steps(buffer.as_bytes_mut(), &write.data, yield_now).await;
        write_all(file, &Rc::new(buffer), write.position).await.map_err(WalError::io(WRITE, path))?;
    }
    Ok(files)
}

/// Extracts the operating system's error with its errno, which glommio's own conversion drops.
fn os_error_of(error: GlommioError<()>) -> io::Error {
    match error {
        GlommioError::EnhancedIoError { source, .. } => source,
        other => other.into(),
    }
}

fn pool_index(len: usize) -> Option<usize> {
    let blocks = len / BLOCK;
    (1..=POOLED_BLOCKS_MAX).contains(&blocks).then(|| blocks - 1)
}

/// Encodes a WAL write into an aligned buffer. This is the only copy of the record bytes.
async fn encode(
    file: &DmaFile,
    pool: &mut [Option<Rc<DmaBuffer>>; POOLED_BLOCKS_MAX],
    wal_write: &WalWrite,
    yield_now: &impl AsyncFn(),
) -> Rc<DmaBuffer> {
    let pooled = pool_index(wal_write.padded_len).and_then(|index| pool[index].take());
    // io_uring may hold a reference to the buffer for a moment after a completion.
    let free = pooled.filter(|buffer| Rc::strong_count(buffer) == 1);
    let mut buffer = free.unwrap_or_else(|| Rc::new(file.alloc_dma_buffer(wal_write.padded_len)));
    let unshared = Rc::get_mut(&mut buffer).expect("nothing else holds it");
    wal_write.encode_into(unshared.as_bytes_mut(), yield_now).await;
    assert_eq!(buffer.len(), wal_write.padded_len, "the buffer has exactly the length of the WAL write");
    buffer
}

fn return_to_pool(pool: &mut [Option<Rc<DmaBuffer>>; POOLED_BLOCKS_MAX], buffer: Rc<DmaBuffer>) {
    if let Some(index) = pool_index(buffer.len()) {
        pool[index] = Some(buffer);
    }
}

async fn write_all(file: &DmaFile, buffer: &Rc<DmaBuffer>, position: u64) -> io::Result<()> {
    let mut done = file.write_rc_at(Rc::clone(buffer), position).await.map_err(os_error_of)?;
    while done < buffer.len() {
        // A short write must end on a block boundary, or the next write would not be aligned.
        if done == 0 || !done.is_multiple_of(BLOCK) {
            let reason = format!("{done} of {} bytes were written", buffer.len());
            return Err(io::Error::new(io::ErrorKind::WriteZero, reason));
        }
        let mut rest = file.alloc_dma_buffer(buffer.len() - done);
        rest.as_bytes_mut().copy_from_slice(&buffer.as_bytes()[done..]);
        let count = file.write_at(rest, position + done as u64).await.map_err(os_error_of)?;
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        done += count;
    }
    Ok(())
}

#[doc(hidden)]
pub use crate::former::disk_uring::*;

#[cfg(test)]
mod tests {
    use glommio::{LocalExecutorBuilder, Placement};

    use super::*;
    use crate::disk::OsDisk;
    use crate::entry::{EntryKind, LogEntry, LogSink};
    use crate::recovery::{EntryReader, recover};
    use crate::shard_wal::rig::IDENTITY;
    use crate::shard_wal::{ShardWal, WalConfig};
    use crate::test_batch::batch;
    use crate::types::{KafkaOffset, RaftGroupId, RaftIndex, Term};

    const GROUP: RaftGroupId = RaftGroupId(4);

    fn entry(index: u64, bytes: usize) -> LogEntry {
        let offset = i64::try_from(index).unwrap();
        LogEntry {
            index: RaftIndex(index),
            term: Term(1),
            kind: EntryKind::Batch,
            base_offset: KafkaOffset(offset),
            data: batch(offset, 1, &vec![u8::try_from(index % 251).unwrap(); bytes]),
        }
    }

    /// Creates a temporary directory next to the test binary. O_DIRECT needs a real disk, and the system's
    /// temporary directory may not be on one.
    fn scratch() -> tempfile::TempDir {
        tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap()
    }

    async fn write_pending(wal: &mut ShardWal, writer: &mut impl WalDevice) {
        while wal.has_pending() {
            if let Some(job) = wal.next_job(0) {
                wal.job_done(job.run(&OsDisk), 0).unwrap();
            }
            while let Some(wal_write) = wal.start_write() {
                let done = writer.write_turn(&wal_write).await.unwrap();
                wal.on_write_done(done);
            }
        }
    }

    /// Writes with real io_uring and O_DIRECT, across two segments and with the largest batch, then reads the
    /// WAL back through recovery.
    #[test]
    fn wal_writes_through_io_uring_are_recovered() {
        let root = scratch();
        let config = WalConfig { segment_bytes: 40 << 20, ..WalConfig::new(root.path(), IDENTITY) };
        let sizes = [10, 5000, 100_000, 32 << 20, 300, 20];
        let writer_config = config.clone();
        LocalExecutorBuilder::new(Placement::Unbound)
            .spawn(move || async move {
                let mut recovered = recover(&OsDisk, &writer_config).unwrap();
                let mut wal = ShardWal::open(&OsDisk, writer_config, &mut recovered).unwrap();
                let mut writer = UringWalWriter::new(glommio::yield_if_needed);
                for (index, &bytes) in (1..).zip(&sizes) {
                    wal.put_entry(GROUP, RaftIndex(0), &entry(index, bytes));
                    write_pending(&mut wal, &mut writer).await;
                }
                wal.close();
                write_pending(&mut wal, &mut writer).await;
                writer.close().await.unwrap();
            })
            .unwrap()
            .join()
            .unwrap();
        let recovered = recover(&OsDisk, &config).unwrap();
        assert!(recovered.damage.is_empty());
        let locations = &recovered.groups[&GROUP].entries;
        assert_eq!(locations.len(), sizes.len());
        let mut reader = EntryReader::new(&OsDisk, &config);
        for (location, (index, &bytes)) in locations.iter().zip((1..).zip(&sizes)) {
            assert_eq!(reader.read(GROUP, location).unwrap(), entry(index, bytes));
        }
    }

    #[test]
    fn a_slot_that_is_missing_is_an_error() {
        let root = scratch();
        let config = WalConfig::new(root.path(), IDENTITY);
        LocalExecutorBuilder::new(Placement::Unbound)
            .spawn(move || async move {
                let mut recovered = recover(&OsDisk, &config).unwrap();
                let mut wal = ShardWal::open(&OsDisk, config, &mut recovered).unwrap();
                wal.put_entry(GROUP, RaftIndex(0), &entry(1, 10));
                let mut wal_write = wal.start_write().unwrap();
                wal_write.path = Path::new("/nowhere/0000.wal").to_path_buf();
                assert!(matches!(
                    UringWalWriter::new(glommio::yield_if_needed).write_turn(&wal_write).await,
                    Err(WalError::Io { .. })
                ));
            })
            .unwrap()
            .join()
            .unwrap();
    }
}
