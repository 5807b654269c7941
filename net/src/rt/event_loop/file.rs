//! Files past the page cache, for what a shard writes by itself: the turns of its WAL.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::FromRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::Submitted;
use super::operations::{Answer, Question};

/// Positions and lengths of O_DIRECT writes are multiples of this.
const BLOCK_BYTES: usize = 4096;

/// What went wrong with a write that was to be durable.
#[derive(Debug)]
pub enum NotDurable {
    /// The write: some of it may be there.
    Write(io::Error),
    /// The sync: nothing is known about what was written.
    Sync(io::Error),
}

fn outcome(answer: Answer) -> io::Result<i32> {
    let result = answer.result;
    if result < 0 { Err(io::Error::from_raw_os_error(-result)) } else { Ok(result) }
}

/// Opens a file that exists for O_DIRECT writes. The future must run to its end: a file that was opened in
/// vain stays open.
pub(in crate::rt) async fn open(path: &Path) -> io::Result<Arc<File>> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let opened = outcome(Submitted::ask(Question::Open(path))?.await)?;
    // SAFETY: the descriptor was just opened for us.
    Ok(Arc::new(unsafe { File::from_raw_fd(opened) }))
}

/// A write that was asked for, and must be seen to its end.
pub(in crate::rt) struct Writing {
    file: Arc<File>,
    bytes: Bytes,
    position: u64,
    /// None when the kernel did not take the question.
    asked: Option<Submitted>,
    durability: Durability,
}

/// How a write becomes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::rt) enum Durability {
    /// It does not.
    None,
    /// By an `fdatasync` after it.
    ThenSync,
    /// By `RWF_DSYNC`.
    Dsync,
}

/// Asks for all of `bytes` to be written at `position`. Address, length and position are aligned as the file system
/// asks.
pub(in crate::rt) fn begin(file: &Arc<File>, bytes: Bytes, position: u64, durability: Durability) -> Writing {
    let question = match durability {
        Durability::None => Question::Write(file.clone(), bytes.clone(), position),
        Durability::ThenSync => Question::WriteThenSync(file.clone(), bytes.clone(), position),
        Durability::Dsync => Question::WriteDsync(file.clone(), bytes.clone(), position),
    };
    // Where it cannot be asked for now, it is when its end is waited for.
    let asked = Submitted::ask(question).ok();
    Writing { file: file.clone(), bytes, position, asked, durability }
}

impl Writing {
    /// Waits for its end.
    pub(in crate::rt) async fn end(self) -> Result<(), NotDurable> {
        let Self { file, bytes, position, asked, durability } = self;
        let mut written = 0;
        if let Some(asked) = asked {
            let answer = asked.await;
            if durability == Durability::ThenSync && !answer.is_of_write {
                return outcome(answer).map(drop).map_err(NotDurable::Sync);
            }
            written = length_written(outcome(answer), bytes.len()).map_err(NotDurable::Write)?;
            if durability == Durability::Dsync && written == bytes.len() {
                return Ok(());
            }
        }
        while written < bytes.len() {
            let rest = bytes.slice(written..);
            let (length, at) = (rest.len(), position + written as u64);
            let more =
                Submitted::ask(Question::Write(file.clone(), rest, at)).map_err(NotDurable::Write)?.await;
            written += length_written(outcome(more), length).map_err(NotDurable::Write)?;
        }
        // ORDER: the sync starts after the write has ended; the kernel alone promises no order.
        if durability == Durability::None { Ok(()) } else { sync(&file).end().await }
    }
}

/// A sync that was asked for.
pub(in crate::rt) struct Syncing(io::Result<Submitted>);

/// Asks for what was written to a file to be made durable.
pub(in crate::rt) fn sync(file: &Arc<File>) -> Syncing {
    Syncing(Submitted::ask(Question::Sync(file.clone())))
}

impl Syncing {
    /// Waits for its end.
    pub(in crate::rt) async fn end(self) -> Result<(), NotDurable> {
        outcome(self.0.map_err(NotDurable::Sync)?.await).map(drop).map_err(NotDurable::Sync)
    }
}

/// A short write ends on a block, or the next one could not be aligned.
fn length_written(result: io::Result<i32>, wanted: usize) -> io::Result<usize> {
    let written = usize::try_from(result?).unwrap_or(0);
    if written == 0 || (written < wanted && !written.is_multiple_of(BLOCK_BYTES)) {
        let why = format!("{written} of {wanted} bytes were written");
        return Err(io::Error::new(io::ErrorKind::WriteZero, why));
    }
    Ok(written)
}
