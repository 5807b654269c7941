//! Performs WAL writes on the event loop. Each WAL write goes to a WAL segment and, if it includes direct
//! writes, to partition files. Owned by the shard's WAL task.

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_net::rt::disk::{DirectFile, NotDurable, PendingIo};
use chronik_net::rt::executor::{sleep, spawn, yield_now};
use chronik_wal::direct_write::{DirectWrite, DirectWriteFile};
use chronik_wal::disk::{AlignedBuffer, PinnedPath, WalDevice, check_still_linked};
use chronik_wal::shard_wal::{OPENING, WRITE, WalError, WalWrite, copy_in_steps};
use chronik_wal::types::WalWriteNumber;

/// Initial size of the WAL write buffer, in bytes. The buffer grows for larger writes.
const BUFFER_BYTES: usize = 64 << 10;

/// Maximum size of the shared write buffer, in bytes. A larger WAL write, usually a single batch, allocates
/// its own buffer.
const BUFFER_BYTES_MAX: usize = 8 << 20;

/// Time after which an enlarged buffer is freed if no WAL write has needed the extra capacity.
const LARGE_BUFFER_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for which a partition file stays open after its last direct write.
const DIRECT_FILE_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of partition files open for direct writes.
const DIRECT_FILES_MAX: usize = 256;

/// Performs WAL writes on the event loop.
#[derive(Default)]
pub(super) struct WalWriter {
    /// The slot number and the open file of the current WAL segment. The file is closed when a write goes to
    /// another slot, which happens once per segment.
    current_segment: Option<(u32, DirectFile)>,
    direct_files: Rc<RefCell<Vec<OpenFile>>>,
    buffer: Rc<RefCell<WriteBuffer>>,
    /// Whether to use a single write with `RWF_DSYNC` instead of a write and a sync. Applies only to WAL
    /// writes that include no direct writes.
    uses_dsync: bool,
}

/// A partition file that is open for direct writes.
struct OpenFile {
    file: Arc<DirectWriteFile>,
    direct: DirectFile,
    /// Whether the file was used since the last check.
    is_used: bool,
}

/// The buffer shared by successive WAL writes. Allocating and zeroing fresh memory for a large write costs
/// several times as much as copying the data.
#[derive(Default)]
struct WriteBuffer {
    bytes: Option<Arc<AlignedBuffer>>,
    /// Whether a large write has used the buffer since the last check. `None` while no task is running to
    /// free the buffer.
    has_recent_large_write: Option<bool>,
}

/// An aligned buffer that is being written.
struct InFlightBuffer(Arc<AlignedBuffer>);

impl AsRef<[u8]> for InFlightBuffer {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl WalDevice for WalWriter {
    fn is_slot_usable(&self, slot: u32) -> bool {
        self.current_segment
            .as_ref()
            .is_some_and(|(open, file)| *open == slot && check_still_linked(file).is_ok())
    }

    async fn write_turn(&mut self, wal_write: &WalWrite) -> Result<WalWriteNumber, WalError> {
        let path = &wal_write.path;
        let file = self
            .segment_file(wal_write.slot, path)
            .await
            .and_then(check_still_linked)
            .map_err(WalError::io(OPENING, path))?;
        // ORDER: open all files before the first write, so that running out of file descriptors leaves the
        // disk unchanged.
        let runs = adjacent_runs(&wal_write.placed);
        let mut direct_files = Vec::with_capacity(runs.len());
        for run in &runs {
            let file = self.direct_file(&run[0].file).await.and_then(check_still_linked);
            direct_files.push(file.map_err(WalError::io(OPENING, &run[0].file.path))?);
        }
        let bytes = self.encode(wal_write, &runs).await.map_err(WalError::io(WRITE, path))?;
        let frames = bytes.slice(..wal_write.padded_len);
        if wal_write.placed.is_empty() {
            let write = if self.uses_dsync { DirectFile::write_dsync } else { DirectFile::write_durably };
            let written = write(&file, frames, wal_write.position).wait().await;
            return written.map(|()| wal_write.turn).map_err(error_for_file(path));
        }
        let mut submitted = vec![(path.as_path(), file.write(frames, wal_write.position))];
        let mut at = wal_write.padded_len;
        for (run, file) in runs.iter().zip(&direct_files) {
            let end = at + run.iter().map(|write| write.data.len()).sum::<usize>();
            submitted.push((&run[0].file.path, file.write(bytes.slice(at..end), run[0].position)));
            at = end;
        }
        // ORDER: all writes have completed when this returns, even on failure, because the same WAL write may
        // be retried.
        wait_for_all(submitted).await?;
        let mut syncs = vec![(path.as_path(), file.sync())];
        for (number, (run, file)) in runs.iter().zip(&direct_files).enumerate() {
            if runs[..number].iter().all(|before| !Arc::ptr_eq(&before[0].file, &run[0].file)) {
                syncs.push((&run[0].file.path, file.sync()));
            }
        }
        wait_for_all(syncs).await.map(|()| wal_write.turn)
    }
}

/// Groups the writes into runs of adjacent blocks of one file. Each run takes one write.
fn adjacent_runs(writes: &[DirectWrite]) -> Vec<Vec<&DirectWrite>> {
    let mut runs: Vec<Vec<&DirectWrite>> = Vec::new();
    for write in writes {
        let ends_here = |last: &&DirectWrite| {
            Arc::ptr_eq(&last.file, &write.file) && last.position + last.data.len() as u64 == write.position
        };
        match runs.iter_mut().rfind(|run| run.last().is_some_and(ends_here)) {
            Some(run) => run.push(write),
            None => runs.push(vec![write]),
        }
    }
    runs
}

/// Waits for all operations and returns the first error.
async fn wait_for_all(submitted: Vec<(&Path, PendingIo)>) -> Result<(), WalError> {
    let mut outcome = Ok(());
    for (path, submitted) in submitted {
        let result = submitted.wait().await.map_err(error_for_file(path));
        outcome = outcome.and(result);
    }
    outcome
}

fn error_for_file(path: &Path) -> impl FnOnce(NotDurable) -> WalError {
    move |error| match error {
        NotDurable::Write(error) => WalError::io(WRITE, path)(error),
        NotDurable::Sync(error) => WalError::io("sync", path)(error),
    }
}

impl WalWriter {
    pub(super) fn new(uses_dsync: bool) -> Self {
        Self { uses_dsync, ..Self::default() }
    }

    async fn segment_file(&mut self, slot: u32, path: &Path) -> io::Result<DirectFile> {
        match &self.current_segment {
            Some((open, file)) if *open == slot => Ok(file.clone()),
            _ => {
                // Close the previous segment first, in case its file descriptor is the last one available.
                self.current_segment = None;
                let file = DirectFile::open(&PinnedPath::new(path)).await?;
                self.current_segment = Some((slot, file.clone()));
                Ok(file)
            }
        }
    }

    async fn direct_file(&self, file: &Arc<DirectWriteFile>) -> io::Result<DirectFile> {
        // Compare by identity, not by path: the path may refer to another file by now.
        let is_same_file = |open: &&mut OpenFile| Arc::ptr_eq(&open.file, file);
        if let Some(open) = self.direct_files.borrow_mut().iter_mut().find(is_same_file) {
            open.is_used = true;
            return Ok(open.direct.clone());
        }
        let direct = DirectFile::open(&PinnedPath::new(&file.path)).await?;
        let mut open_files = self.direct_files.borrow_mut();
        if open_files.is_empty() {
            spawn(close_when_unused(self.direct_files.clone()));
        } else if open_files.len() == DIRECT_FILES_MAX {
            open_files.remove(0);
        }
        open_files.push(OpenFile { file: file.clone(), direct: direct.clone(), is_used: true });
        Ok(direct)
    }

    /// Copies the WAL frames, followed by the direct writes, into aligned memory. This is the only copy of
    /// the record bytes.
    async fn encode(&self, wal_write: &WalWrite, runs: &[Vec<&DirectWrite>]) -> io::Result<Bytes> {
        let len = wal_write.written_len();
        if len > BUFFER_BYTES_MAX {
            return Ok(encode_into_buffer(&mut Arc::new(AlignedBuffer::new(len)?), wal_write, runs).await);
        }
        let reusable = self.buffer.borrow_mut().bytes.take_if(|buffer| buffer.as_bytes().len() >= len);
        let mut buffer = match reusable {
            Some(buffer) => buffer,
            None => Arc::new(AlignedBuffer::new(len.next_power_of_two().max(BUFFER_BYTES))?),
        };
        let bytes = encode_into_buffer(&mut buffer, wal_write, runs).await;
        let mut shared_buffer = self.buffer.borrow_mut();
        shared_buffer.bytes = Some(buffer);
        let is_cleanup_scheduled =
            len <= BUFFER_BYTES || shared_buffer.has_recent_large_write.replace(true).is_some();
        drop(shared_buffer);
        if !is_cleanup_scheduled {
            spawn(free_when_unused(self.buffer.clone()));
        }
        Ok(bytes)
    }
}

/// Encodes a WAL write into a buffer that no earlier write still references.
async fn encode_into_buffer(
    buffer: &mut Arc<AlignedBuffer>,
    wal_write: &WalWrite,
    runs: &[Vec<&DirectWrite>],
) -> Bytes {
    let unshared = Arc::get_mut(buffer).expect("the previous WAL write has completed");
    let (frames, mut rest) = unshared.as_mut_bytes().split_at_mut(wal_write.padded_len);
    wal_write.encode_into(frames, &yield_now).await;
    for write in runs.iter().flatten() {
        let (blocks, after) = rest.split_at_mut(write.data.len());
        copy_in_steps(blocks, &write.data, &yield_now).await;
        rest = after;
    }
    Bytes::from_owner(InFlightBuffer(buffer.clone())).slice(..wal_write.written_len())
}

/// Frees an enlarged buffer once WAL writes are small again.
async fn free_when_unused(buffer: Rc<RefCell<WriteBuffer>>) {
    loop {
        sleep(LARGE_BUFFER_IDLE_TIMEOUT).await;
        let mut buffer = buffer.borrow_mut();
        if !buffer.has_recent_large_write.replace(false).unwrap_or_default() {
            // A write in flight keeps the buffer alive until it completes.
            *buffer = WriteBuffer::default();
            return;
        }
    }
}

/// Closes partition files that have had no direct write for a while. A deleted file keeps its disk space
/// while it is open.
async fn close_when_unused(direct: Rc<RefCell<Vec<OpenFile>>>) {
    loop {
        sleep(DIRECT_FILE_IDLE_TIMEOUT).await;
        let mut direct = direct.borrow_mut();
        direct.retain_mut(|open| std::mem::take(&mut open.is_used));
        if direct.is_empty() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_net::rt::executor::{Runtime, ShardsConfig, run_shards};
    use chronik_wal::disk::OsDisk;
    use chronik_wal::entry::{EntryKind, LogEntry, LogSink};
    use chronik_wal::frame::WalIdentity;
    use chronik_wal::recovery::{EntryReader, recover};
    use chronik_wal::shard_wal::{ShardWal, WalConfig};
    use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId, RaftIndex, ShardId, Term};

    use futures_lite::future::poll_once;
    use std::pin::pin;

    use super::*;

    const GROUP: RaftGroupId = RaftGroupId(4);

    fn entry(index: u64, bytes: usize) -> LogEntry {
        let data = vec![u8::try_from(index).unwrap(); bytes].into();
        let (index, base_offset) = (RaftIndex(index), KafkaOffset(0));
        LogEntry { index, term: Term(1), kind: EntryKind::ConfChange, base_offset, data }
    }

    async fn write_all(wal: &mut ShardWal, writer: &mut WalWriter) {
        while wal.has_pending() {
            if let Some(job) = wal.next_job(0) {
                wal.job_done(job.run(&OsDisk), 0).unwrap();
            }
            while let Some(wal_write) = wal.start_write() {
                if wal_write.written_len() > BUFFER_BYTES_MAX {
                    let (mut encoding, mut pauses) = (pin!(writer.encode(&wal_write, &[])), 0);
                    while poll_once(&mut encoding).await.is_none() {
                        pauses += 1;
                    }
                    assert!(
                        pauses >= wal_write.written_len() >> 20,
                        "other tasks run after each MiB of fresh memory"
                    );
                }
                let done = writer.write_turn(&wal_write).await.unwrap();
                wal.on_write_done(done);
            }
        }
    }

    #[test]
    fn wal_writes_with_dsync_are_recovered_on_both_event_loops() {
        for runtime in [Runtime::Ring, Runtime::Epoll] {
            let root = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
            let identity = WalIdentity { node: NodeId(1), directory: [7; 16], shard: ShardId(0) };
            let config = WalConfig::new(root.path(), identity);
            let shards = ShardsConfig { runtime, ..ShardsConfig::new(1) };
            let shards = run_shards(&shards, vec![config.clone()], move |_, config| async move {
                let mut recovered = recover(&OsDisk, &config).unwrap();
                let mut wal = ShardWal::open(&OsDisk, config, &mut recovered).unwrap();
                let mut writer = WalWriter::new(true);
                for index in 1..=3 {
                    wal.put_entry(GROUP, RaftIndex(0), &entry(index, 5_000));
                    write_all(&mut wal, &mut writer).await;
                }
            });
            shards.unwrap().join();
            assert_eq!(recover(&OsDisk, &config).unwrap().groups[&GROUP].entries.len(), 3, "{runtime:?}");
        }
    }

    #[test]
    fn adjacent_blocks_of_one_file_form_one_run() {
        let file = || Arc::new(DirectWriteFile { directory: String::new(), path: Path::new("log").into() });
        let (one, other) = (file(), file());
        let writes = [(&one, 0), (&other, 4), (&one, 4), (&one, 12), (&other, 8)]
            .map(|(file, position)| DirectWrite { file: file.clone(), position, data: vec![0; 4].into() });
        let positions = |run: &Vec<&DirectWrite>| run.iter().map(|write| write.position).collect::<Vec<_>>();
        assert_eq!(
            adjacent_runs(&writes).iter().map(positions).collect::<Vec<_>>(),
            [vec![0, 4], vec![4, 8], vec![12]]
        );
    }

    /// Recovery reads back WAL writes of all sizes that the event loop wrote. Consecutive large writes share
    /// a buffer, which is freed afterwards.
    #[test]
    fn wal_writes_of_all_sizes_are_recovered_and_a_large_buffer_is_freed() {
        // Use the test binary's directory, because O_DIRECT needs a real disk.
        let root = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let identity = WalIdentity { node: NodeId(1), directory: [7; 16], shard: ShardId(0) };
        let config = WalConfig { segment_bytes: 40 << 20, ..WalConfig::new(root.path(), identity) };
        let sizes = [10, 3 << 20, 2 << 20, 5000, 9 << 20, 3 << 20, 20];
        let shards = run_shards(&ShardsConfig::new(1), vec![config.clone()], move |_, config| async move {
            let mut recovered = recover(&OsDisk, &config).unwrap();
            let mut wal = ShardWal::open(&OsDisk, config, &mut recovered).unwrap();
            let mut writer = WalWriter::default();
            let shared_buffer =
                |writer: &WalWriter| writer.buffer.borrow().bytes.as_ref().map(|it| it.as_bytes().len());
            for (index, bytes) in (1..).zip(sizes) {
                // However slow the disk is, only the last large write starts the task that frees the buffer.
                if index < 7 {
                    writer.buffer.borrow_mut().has_recent_large_write = (index < 6).then_some(true);
                }
                wal.put_entry(GROUP, RaftIndex(0), &entry(index, bytes));
                write_all(&mut wal, &mut writer).await;
                let expected = if index == 1 { BUFFER_BYTES } else { 4 << 20 };
                assert_eq!(shared_buffer(&writer), Some(expected), "buffer size after entry {index}");
            }
            for _ in 0..100 {
                if shared_buffer(&writer).is_some() {
                    sleep(LARGE_BUFFER_IDLE_TIMEOUT / 4).await;
                }
            }
            assert_eq!(
                shared_buffer(&writer),
                None,
                "the enlarged buffer is freed once WAL writes are small again"
            );
            wal.close();
            write_all(&mut wal, &mut writer).await;
        });
        shards.unwrap().join();
        let recovered = recover(&OsDisk, &config).unwrap();
        assert!(recovered.damage.is_empty());
        let locations = &recovered.groups[&GROUP].entries;
        assert_eq!(locations.len(), sizes.len());
        let mut reader = EntryReader::new(&OsDisk, &config);
        for (location, (index, bytes)) in locations.iter().zip((1..).zip(sizes)) {
            assert!(reader.read(GROUP, location).unwrap() == entry(index, bytes), "entry {index}");
        }
    }
}
