//! The write of a WAL turn on a shard that runs on glommio: one O_DIRECT write and one fdatasync through its
//! ring.
//!
//! A [`TurnWriter`] belongs to the shard's WAL task and lives on its executor.
//! That task must never be cancelled: a dropped write may still reach the disk later.
//!
//! Two other ways were tried (`examples/turn_cost.rs`; Linux 6.18, ext4, a disk with a volatile cache and
//! without FUA, so that the kernel writes and flushes either way; turns of 4 KiB, CPU of the whole machine):
//!
//! | | quiet machine | every core taken by others |
//! |---|---|---|
//! | write, then fdatasync, by the ring | 105–140 µs of CPU, 160–190 µs a turn | 200–480 µs a turn |
//! | one write with O_DSYNC, by the ring | 60–75 µs of CPU, 110–145 µs a turn | **3.6–4.2 ms** a turn |
//! | write and fdatasync by a thread that blocks | 80–100 µs of CPU, 145–165 µs a turn | 150–230 µs a turn |
//!
//! O_DSYNC's flush waits for a kernel worker to be scheduled, a whole time slice where others want the core:
//! no latency to rely on. With a thread of its own the broker as a whole gained nothing: 3.8–4.05 against
//! 3.3–3.6 µs of CPU a message at full load, 56 against 59 µs at 20,000 messages a second.
//!
//! An error is fatal (core/docs/design.md, decision 7): what a failed write or fdatasync left behind is
//! unknown and cannot be made known by trying again, so the caller logs it and aborts the process. Two pass,
//! and the same turn is written again ([`WalError::is_passing`]): no file descriptor is left, or the disk is
//! full. The blocks were written when the segment was prepared, so ext4 and XFS always have room for them; a
//! file system that never writes in place may have none. Tried on btrfs, on a snapshot of it and on XFS with
//! a reflinked copy (Linux 6.18): the full disk shows in the write, which leaves nothing behind, never in the
//! fdatasync.

use std::io;
use std::path::Path;
use std::rc::Rc;

use glommio::GlommioError;
use glommio::io::{DmaBuffer, DmaFile, OpenOptions};

use super::TurnDevice;
use crate::frame::BLOCK;
use crate::placing::PlacedWrite;
use crate::shard_wal::{OPENING, TurnWrite, WRITE, WalError, copy_in_steps};
use crate::types::TurnNumber;

/// Buffers of up to so many blocks are kept for reuse, one of each size: 64 KiB, the bulk of all turns.
const POOLED_BLOCKS_MAX: usize = 16;

/// Writes the turns of one shard.
pub struct TurnWriter<P> {
    /// Lets the other tasks run, between the steps of a long copy.
    pause: P,
    /// The slot that is being written. A turn of another one closes it: that happens once a segment.
    open: Option<(u32, DmaFile)>,
    /// By number of blocks, less one.
    pool: [Option<Rc<DmaBuffer>>; POOLED_BLOCKS_MAX],
}

impl<P: AsyncFn()> TurnWriter<P> {
    /// A writer with no file open.
    #[must_use]
    pub fn new(pause: P) -> Self {
        Self { pause, open: None, pool: Default::default() }
    }

    async fn open_slot(&mut self, turn: &TurnWrite) -> io::Result<()> {
        if self.open.as_ref().is_some_and(|(slot, _)| *slot == turn.slot) {
            return Ok(());
        }
        if let Some((_, file)) = self.open.take() {
            file.close().await?;
        }
        let file = OpenOptions::new().read(true).write(true).dma_open(&turn.path).await.map_err(of_system)?;
        if !(BLOCK as u64).is_multiple_of(file.alignment()) {
            let why = format!("the file system wants O_DIRECT writes aligned to {} bytes", file.alignment());
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        self.open = Some((turn.slot, file));
        Ok(())
    }

    /// Closes the file that is open.
    ///
    /// # Errors
    /// Of the disk. What was written is durable all the same.
    pub async fn close(mut self) -> io::Result<()> {
        match self.open.take() {
            Some((_, file)) => Ok(file.close().await?),
            None => Ok(()),
        }
    }
}

impl<P: AsyncFn()> TurnDevice for TurnWriter<P> {
    async fn write_turn(&mut self, turn: &TurnWrite) -> Result<TurnNumber, WalError> {
        let path = &turn.path;
        self.open_slot(turn).await.map_err(WalError::io(OPENING, path))?;
        let Some((_, file)) = &self.open else { unreachable!("just opened") };
        let placed = place(&turn.placed, &self.pause).await?;
        let buffer = encode(file, &mut self.pool, turn, &self.pause).await;
        // ORDER: the sync starts after the write has ended; the ring alone promises no order.
        write_all(file, &buffer, turn.position).await.map_err(WalError::io(WRITE, path))?;
        for (path, file) in placed {
            let synced = file.fdatasync().await;
            synced.map_err(|error| WalError::io("sync", path)(error.into()))?;
            file.close().await.map_err(|error| WalError::io("closing", path)(error.into()))?;
        }
        file.fdatasync().await.map_err(|error| WalError::io("sync", path)(error.into()))?;
        give_back(&mut self.pool, buffer);
        Ok(turn.turn)
    }
}

/// Writes what a turn places into partitions' files, and gives these, for their sync.
async fn place<'a>(
    writes: &'a [PlacedWrite],
    pause: &impl AsyncFn(),
) -> Result<Vec<(&'a Path, DmaFile)>, WalError> {
    let mut files: Vec<(&Path, DmaFile)> = Vec::new();
    for write in writes {
        let path = &*write.file.path;
        if files.iter().all(|(known, _)| *known != path) {
            let file = OpenOptions::new().read(true).write(true).dma_open(path).await.map_err(of_system);
            files.push((path, file.map_err(WalError::io(OPENING, path))?));
        }
        let (_, file) = files.iter().find(|(known, _)| *known == path).expect("it is open");
        let mut buffer = file.alloc_dma_buffer(write.data.len());
        copy_in_steps(buffer.as_bytes_mut(), &write.data, pause).await;
        write_all(file, &Rc::new(buffer), write.position).await.map_err(WalError::io(WRITE, path))?;
    }
    Ok(files)
}

/// What the system said, with its number, which glommio's own conversion leaves out.
fn of_system(error: GlommioError<()>) -> io::Error {
    match error {
        GlommioError::EnhancedIoError { source, .. } => source,
        other => other.into(),
    }
}

fn pool_place(len: usize) -> Option<usize> {
    let blocks = len / BLOCK;
    (1..=POOLED_BLOCKS_MAX).contains(&blocks).then(|| blocks - 1)
}

/// The turn in an aligned buffer: the one copy of record bytes.
async fn encode(
    file: &DmaFile,
    pool: &mut [Option<Rc<DmaBuffer>>; POOLED_BLOCKS_MAX],
    turn: &TurnWrite,
    pause: &impl AsyncFn(),
) -> Rc<DmaBuffer> {
    let pooled = pool_place(turn.padded_len).and_then(|place| pool[place].take());
    // The ring may still hold it for a moment after a completion.
    let free = pooled.filter(|buffer| Rc::strong_count(buffer) == 1);
    let mut buffer = free.unwrap_or_else(|| Rc::new(file.alloc_dma_buffer(turn.padded_len)));
    let unshared = Rc::get_mut(&mut buffer).expect("nothing else holds it");
    turn.encode_into(unshared.as_bytes_mut(), pause).await;
    assert_eq!(buffer.len(), turn.padded_len, "what is written is the turn, no more and no less");
    buffer
}

fn give_back(pool: &mut [Option<Rc<DmaBuffer>>; POOLED_BLOCKS_MAX], buffer: Rc<DmaBuffer>) {
    if let Some(place) = pool_place(buffer.len()) {
        pool[place] = Some(buffer);
    }
}

async fn write_all(file: &DmaFile, buffer: &Rc<DmaBuffer>, position: u64) -> io::Result<()> {
    let mut done = file.write_rc_at(Rc::clone(buffer), position).await.map_err(of_system)?;
    while done < buffer.len() {
        // A short write ends on a block or the next one could not be aligned.
        if done == 0 || !done.is_multiple_of(BLOCK) {
            let why = format!("{done} of {} bytes were written", buffer.len());
            return Err(io::Error::new(io::ErrorKind::WriteZero, why));
        }
        let mut rest = file.alloc_dma_buffer(buffer.len() - done);
        rest.as_bytes_mut().copy_from_slice(&buffer.as_bytes()[done..]);
        let count = file.write_at(rest, position + done as u64).await.map_err(of_system)?;
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        done += count;
    }
    Ok(())
}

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

    /// Beside this program, which lies on a real disk, as O_DIRECT needs; the system's temporary directory
    /// may not.
    fn scratch() -> tempfile::TempDir {
        tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap()
    }

    async fn write_all_turns(wal: &mut ShardWal, writer: &mut impl TurnDevice) {
        while wal.has_pending() {
            if let Some(job) = wal.next_job(0) {
                wal.job_done(job.run(&OsDisk), 0).unwrap();
            }
            while let Some(turn) = wal.start_turn() {
                let done = writer.write_turn(&turn).await.unwrap();
                wal.turn_done(done);
            }
        }
    }

    /// The real thing: io_uring, O_DIRECT, two segments, the largest batch; then read back by recovery.
    #[test]
    fn turns_written_by_the_ring_are_recovered() {
        let root = scratch();
        let config = WalConfig { segment_bytes: 40 << 20, ..WalConfig::new(root.path(), IDENTITY) };
        let sizes = [10, 5000, 100_000, 32 << 20, 300, 20];
        let written = config.clone();
        LocalExecutorBuilder::new(Placement::Unbound)
            .spawn(move || async move {
                let mut recovered = recover(&OsDisk, &written).unwrap();
                let mut wal = ShardWal::open(&OsDisk, written, &mut recovered).unwrap();
                let mut writer = TurnWriter::new(glommio::yield_if_needed);
                for (index, &bytes) in (1..).zip(&sizes) {
                    wal.put_entry(GROUP, RaftIndex(0), &entry(index, bytes));
                    write_all_turns(&mut wal, &mut writer).await;
                }
                wal.close();
                write_all_turns(&mut wal, &mut writer).await;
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
                let mut turn = wal.start_turn().unwrap();
                turn.path = Path::new("/nowhere/0000.wal").to_path_buf();
                assert!(matches!(
                    TurnWriter::new(glommio::yield_if_needed).write_turn(&turn).await,
                    Err(WalError::Io { .. })
                ));
            })
            .unwrap()
            .join()
            .unwrap();
    }
}
