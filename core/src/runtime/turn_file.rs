//! What the event loop writes a turn to: a segment of the WAL, and the files of partitions that batches are
//! placed into. Lives on the shard, with the task that writes its turns.

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_net::rt::disk::{Begun, DirectFile, NotDurable};
use chronik_net::rt::executor::{sleep, spawn, yield_now};
use chronik_wal::disk::{AlignedBuffer, TurnDevice};
use chronik_wal::placing::{PlacedFile, PlacedWrite};
use chronik_wal::shard_wal::{OPENING, TurnWrite, WRITE, WalError, copy_in_steps};
use chronik_wal::types::TurnNumber;

/// The buffer that turns are written from has so many bytes, and grows for longer turns.
const BUFFER_BYTES: usize = 64 << 10;

/// Up to here. A longer turn, which is one batch as a rule, brings its own.
const BUFFER_BYTES_MAX: usize = 8 << 20;

/// A buffer that grew goes when no turn has needed it for so long.
const LONG_BUFFER_KEPT: Duration = Duration::from_secs(1);

/// A partition's file that batches are placed into stays open for so long after the last one.
const PLACED_FILE_KEPT: Duration = Duration::from_secs(1);

/// So many of them are open at once at most.
const PLACED_FILES_MAX: usize = 256;

/// Writes turns by the event loop.
#[derive(Default)]
pub(super) struct TurnFile {
    /// The segment that is being written. A turn of another slot closes it: that happens once a segment.
    open: Option<(u32, DirectFile)>,
    placed: Rc<RefCell<Vec<OpenFile>>>,
    buffer: Rc<RefCell<TurnBuffer>>,
    /// A turn that writes to the WAL alone takes one write with `RWF_DSYNC`, and no sync.
    uses_dsync: bool,
}

/// A partition's file that batches are placed into.
struct OpenFile {
    file: Arc<PlacedFile>,
    direct: DirectFile,
    /// Since the last look.
    is_used: bool,
}

/// The buffer that turns have in common: to get and clear fresh memory for a long turn costs several times as
/// much as the copy.
#[derive(Default)]
struct TurnBuffer {
    bytes: Option<Arc<AlignedBuffer>>,
    /// Whether a long turn has been written since the last look; none while there is nothing to look after.
    is_needed: Option<bool>,
}

/// An aligned buffer that is being written.
struct Lent(Arc<AlignedBuffer>);

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl TurnDevice for TurnFile {
    async fn write_turn(&mut self, turn: &TurnWrite) -> Result<TurnNumber, WalError> {
        let path = &turn.path;
        let file = self.file(turn.slot, path).await.map_err(WalError::io(OPENING, path))?;
        // ORDER: all files are open before the first write, so that a want of descriptors changes nothing.
        let runs = runs(&turn.placed);
        let mut placed_into = Vec::with_capacity(runs.len());
        for run in &runs {
            let file = self.placed_file(&run[0].file).await;
            placed_into.push(file.map_err(WalError::io(OPENING, &run[0].file.path))?);
        }
        let bytes = self.encode(turn, &runs).await.map_err(WalError::io(WRITE, path))?;
        let frames = bytes.slice(..turn.padded_len);
        if turn.placed.is_empty() {
            let write = if self.uses_dsync { DirectFile::write_dsync } else { DirectFile::write_durably };
            let written = write(&file, frames, turn.position).end().await;
            return written.map(|()| turn.turn).map_err(of_file(path));
        }
        let mut begun = vec![(path.as_path(), file.write(frames, turn.position))];
        let mut at = turn.padded_len;
        for (run, file) in runs.iter().zip(&placed_into) {
            let end = at + run.iter().map(|write| write.data.len()).sum::<usize>();
            begun.push((&run[0].file.path, file.write(bytes.slice(at..end), run[0].position)));
            at = end;
        }
        // ORDER: everything has ended when this returns, whatever fails: the same turn may be written again.
        end_all(begun).await?;
        let mut syncs = vec![(path.as_path(), file.sync())];
        for (number, (run, file)) in runs.iter().zip(&placed_into).enumerate() {
            if runs[..number].iter().all(|before| !Arc::ptr_eq(&before[0].file, &run[0].file)) {
                syncs.push((&run[0].file.path, file.sync()));
            }
        }
        end_all(syncs).await.map(|()| turn.turn)
    }
}

/// Groups the writes into runs of adjacent blocks of one file. Each run takes one write.
fn runs(writes: &[PlacedWrite]) -> Vec<Vec<&PlacedWrite>> {
    let mut runs: Vec<Vec<&PlacedWrite>> = Vec::new();
    for write in writes {
        let ends_here = |last: &&PlacedWrite| {
            Arc::ptr_eq(&last.file, &write.file) && last.position + last.data.len() as u64 == write.position
        };
        match runs.iter_mut().rfind(|run| run.last().is_some_and(ends_here)) {
            Some(run) => run.push(write),
            None => runs.push(vec![write]),
        }
    }
    runs
}

/// Waits for all; gives the first error.
async fn end_all(begun: Vec<(&Path, Begun)>) -> Result<(), WalError> {
    let mut outcome = Ok(());
    for (path, begun) in begun {
        let ended = begun.end().await.map_err(of_file(path));
        outcome = outcome.and(ended);
    }
    outcome
}

fn of_file(path: &Path) -> impl FnOnce(NotDurable) -> WalError {
    move |error| match error {
        NotDurable::Write(error) => WalError::io(WRITE, path)(error),
        NotDurable::Sync(error) => WalError::io("sync", path)(error),
    }
}

impl TurnFile {
    pub(super) fn new(uses_dsync: bool) -> Self {
        Self { uses_dsync, ..Self::default() }
    }

    async fn file(&mut self, slot: u32, path: &Path) -> io::Result<DirectFile> {
        match &self.open {
            Some((open, file)) if *open == slot => Ok(file.clone()),
            _ => {
                // The one before is closed first: where descriptors are few this may be the last.
                self.open = None;
                let file = DirectFile::open(path).await?;
                self.open = Some((slot, file.clone()));
                Ok(file)
            }
        }
    }

    async fn placed_file(&self, file: &Arc<PlacedFile>) -> io::Result<DirectFile> {
        // By what it is, not by its name: that may be another file's by now.
        let known = |open: &&mut OpenFile| Arc::ptr_eq(&open.file, file);
        if let Some(open) = self.placed.borrow_mut().iter_mut().find(known) {
            open.is_used = true;
            return Ok(open.direct.clone());
        }
        let direct = DirectFile::open(&file.path).await?;
        let mut placed = self.placed.borrow_mut();
        if placed.is_empty() {
            spawn(close_when_unused(self.placed.clone()));
        } else if placed.len() == PLACED_FILES_MAX {
            placed.remove(0);
        }
        placed.push(OpenFile { file: file.clone(), direct: direct.clone(), is_used: true });
        Ok(direct)
    }

    /// The turn in aligned memory, then what it places: the one copy of record bytes.
    async fn encode(&self, turn: &TurnWrite, runs: &[Vec<&PlacedWrite>]) -> io::Result<Bytes> {
        let len = turn.written_len();
        if len > BUFFER_BYTES_MAX {
            return Ok(fill(&mut Arc::new(AlignedBuffer::new(len)?), turn, runs).await);
        }
        let at_hand = self.buffer.borrow_mut().bytes.take_if(|buffer| buffer.as_bytes().len() >= len);
        let mut buffer = match at_hand {
            Some(buffer) => buffer,
            None => Arc::new(AlignedBuffer::new(len.next_power_of_two().max(BUFFER_BYTES))?),
        };
        let bytes = fill(&mut buffer, turn, runs).await;
        let mut common = self.buffer.borrow_mut();
        common.bytes = Some(buffer);
        let is_looked_after = len <= BUFFER_BYTES || common.is_needed.replace(true).is_some();
        drop(common);
        if !is_looked_after {
            spawn(let_go_when_unused(self.buffer.clone()));
        }
        Ok(bytes)
    }
}

/// Writes a turn into a buffer of which no earlier turn has a part any more.
async fn fill(buffer: &mut Arc<AlignedBuffer>, turn: &TurnWrite, runs: &[Vec<&PlacedWrite>]) -> Bytes {
    let unshared = Arc::get_mut(buffer).expect("the last turn has been written");
    let (frames, mut rest) = unshared.as_mut_bytes().split_at_mut(turn.padded_len);
    turn.encode_into(frames, &yield_now).await;
    for write in runs.iter().flatten() {
        let (blocks, after) = rest.split_at_mut(write.data.len());
        copy_in_steps(blocks, &write.data, &yield_now).await;
        rest = after;
    }
    Bytes::from_owner(Lent(buffer.clone())).slice(..turn.written_len())
}

/// Gives a long buffer back once turns are short again.
async fn let_go_when_unused(buffer: Rc<RefCell<TurnBuffer>>) {
    loop {
        sleep(LONG_BUFFER_KEPT).await;
        let mut buffer = buffer.borrow_mut();
        if !buffer.is_needed.replace(false).unwrap_or_default() {
            // One that is being written from stays until it has been.
            *buffer = TurnBuffer::default();
            return;
        }
    }
}

/// Closes partitions' files that no turn has written to for a while: a deleted one would keep its space.
async fn close_when_unused(placed: Rc<RefCell<Vec<OpenFile>>>) {
    loop {
        sleep(PLACED_FILE_KEPT).await;
        let mut placed = placed.borrow_mut();
        placed.retain_mut(|open| std::mem::take(&mut open.is_used));
        if placed.is_empty() {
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

    async fn write_all_turns(wal: &mut ShardWal, file: &mut TurnFile) {
        while wal.has_pending() {
            if let Some(job) = wal.next_job(0) {
                wal.job_done(job.run(&OsDisk), 0).unwrap();
            }
            while let Some(turn) = wal.start_turn() {
                if turn.written_len() > BUFFER_BYTES_MAX {
                    let (mut encoding, mut pauses) = (pin!(file.encode(&turn, &[])), 0);
                    while poll_once(&mut encoding).await.is_none() {
                        pauses += 1;
                    }
                    assert!(
                        pauses >= turn.written_len() >> 20,
                        "other tasks run after each MiB of fresh memory"
                    );
                }
                let done = file.write_turn(&turn).await.unwrap();
                wal.turn_done(done);
            }
        }
    }

    #[test]
    fn turns_written_with_dsync_are_recovered_on_both_event_loops() {
        for runtime in [Runtime::Ring, Runtime::Epoll] {
            let root = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
            let identity = WalIdentity { node: NodeId(1), directory: [7; 16], shard: ShardId(0) };
            let config = WalConfig::new(root.path(), identity);
            let shards = ShardsConfig { runtime, ..ShardsConfig::new(1) };
            let shards = run_shards(&shards, vec![config.clone()], move |_, config| async move {
                let mut recovered = recover(&OsDisk, &config).unwrap();
                let mut wal = ShardWal::open(&OsDisk, config, &mut recovered).unwrap();
                let mut file = TurnFile::new(true);
                for index in 1..=3 {
                    wal.put_entry(GROUP, RaftIndex(0), &entry(index, 5_000));
                    write_all_turns(&mut wal, &mut file).await;
                }
            });
            shards.unwrap().join();
            assert_eq!(recover(&OsDisk, &config).unwrap().groups[&GROUP].entries.len(), 3, "{runtime:?}");
        }
    }

    #[test]
    fn adjacent_blocks_of_one_file_form_one_run() {
        let file = || Arc::new(PlacedFile { directory: String::new(), path: Path::new("log").into() });
        let (one, other) = (file(), file());
        let writes = [(&one, 0), (&other, 4), (&one, 4), (&one, 12), (&other, 8)]
            .map(|(file, position)| PlacedWrite { file: file.clone(), position, data: vec![0; 4].into() });
        let positions = |run: &Vec<&PlacedWrite>| run.iter().map(|write| write.position).collect::<Vec<_>>();
        assert_eq!(
            runs(&writes).iter().map(positions).collect::<Vec<_>>(),
            [vec![0, 4], vec![4, 8], vec![12]]
        );
    }

    /// Turns of all lengths, written by the event loop and read back by recovery; long ones in a row share a
    /// buffer, which goes.
    #[test]
    fn turns_of_all_lengths_are_recovered_and_a_long_buffer_goes() {
        // Beside this program, which lies on a real disk, as O_DIRECT needs.
        let root = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let identity = WalIdentity { node: NodeId(1), directory: [7; 16], shard: ShardId(0) };
        let config = WalConfig { segment_bytes: 40 << 20, ..WalConfig::new(root.path(), identity) };
        let sizes = [10, 3 << 20, 2 << 20, 5000, 9 << 20, 3 << 20, 20];
        let shards = run_shards(&ShardsConfig::new(1), vec![config.clone()], move |_, config| async move {
            let mut recovered = recover(&OsDisk, &config).unwrap();
            let mut wal = ShardWal::open(&OsDisk, config, &mut recovered).unwrap();
            let mut file = TurnFile::default();
            let common = |file: &TurnFile| file.buffer.borrow().bytes.as_ref().map(|it| it.as_bytes().len());
            for (index, bytes) in (1..).zip(sizes) {
                wal.put_entry(GROUP, RaftIndex(0), &entry(index, bytes));
                write_all_turns(&mut wal, &mut file).await;
                let expected = if index == 1 { BUFFER_BYTES } else { 4 << 20 };
                assert_eq!(common(&file), Some(expected), "after {index}");
            }
            sleep(LONG_BUFFER_KEPT * 5 / 2).await;
            assert_eq!(common(&file), None, "turns are short again");
            wal.close();
            write_all_turns(&mut wal, &mut file).await;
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
