//! O_DIRECT file I/O for WAL writes, which a shard performs itself rather than on a helper thread.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::FromRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::SubmittedOperation;
use super::operations::{Completion, IoOperation};

/// Positions and lengths of O_DIRECT writes are multiples of this.
const BLOCK_BYTES: usize = 4096;

/// The step at which a durable write failed.
#[derive(Debug)]
pub enum NotDurable {
    /// The write failed. Part of the data may have been written.
    Write(io::Error),
    /// The sync failed. The state of the written data is unknown.
    Sync(io::Error),
}

fn completion_to_result(completion: Completion) -> io::Result<i32> {
    let result = completion.result;
    if result < 0 { Err(io::Error::from_raw_os_error(-result)) } else { Ok(result) }
}

/// Opens an existing file for O_DIRECT writes. The future must be polled to completion, or the descriptor
/// leaks.
pub(in crate::rt) async fn open(path: &Path) -> io::Result<Arc<File>> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let descriptor = completion_to_result(SubmittedOperation::submit(IoOperation::Open(path))?.await)?;
    // SAFETY: the descriptor was just opened and has no other owner.
    Ok(Arc::new(unsafe { File::from_raw_fd(descriptor) }))
}

/// A write in flight. It must be awaited to completion.
pub(in crate::rt) struct PendingWrite {
    file: Arc<File>,
    bytes: Bytes,
    position: u64,
    /// `None` if the operation could not be submitted.
    submitted: Option<SubmittedOperation>,
    durability: Durability,
}

/// How a write becomes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::rt) enum Durability {
    /// The write is not made durable.
    None,
    /// By an `fdatasync` after it.
    ThenSync,
    /// By `RWF_DSYNC`.
    Dsync,
}

/// Starts writing all of `bytes` at `position`. The address, length and position must be aligned as the file
/// system requires.
pub(in crate::rt) fn start_write(
    file: &Arc<File>,
    bytes: Bytes,
    position: u64,
    durability: Durability,
) -> PendingWrite {
    let operation = match durability {
        Durability::None => IoOperation::Write(file.clone(), bytes.clone(), position),
        Durability::ThenSync => IoOperation::WriteThenSync(file.clone(), bytes.clone(), position),
        Durability::Dsync => IoOperation::WriteDsync(file.clone(), bytes.clone(), position),
    };
    // If the write cannot be submitted now, it is submitted when it is awaited.
    let submitted = SubmittedOperation::submit(operation).ok();
    PendingWrite { file: file.clone(), bytes, position, submitted, durability }
}

impl PendingWrite {
    /// Waits for the write to complete.
    pub(in crate::rt) async fn wait(self) -> Result<(), NotDurable> {
        let Self { file, bytes, position, submitted, durability } = self;
        let mut written = 0;
        if let Some(submitted) = submitted {
            let completion = submitted.await;
            if durability == Durability::ThenSync && !completion.is_write_result {
                return completion_to_result(completion).map(drop).map_err(NotDurable::Sync);
            }
            written =
                length_written(completion_to_result(completion), bytes.len()).map_err(NotDurable::Write)?;
            if durability == Durability::Dsync && written == bytes.len() {
                return Ok(());
            }
        }
        while written < bytes.len() {
            let rest = bytes.slice(written..);
            let (length, at) = (rest.len(), position + written as u64);
            let retry_completion = SubmittedOperation::submit(IoOperation::Write(file.clone(), rest, at))
                .map_err(NotDurable::Write)?
                .await;
            written +=
                length_written(completion_to_result(retry_completion), length).map_err(NotDurable::Write)?;
        }
        // ORDER: the sync starts after the write has completed, because the kernel does not order them by
        // itself.
        if durability == Durability::None { Ok(()) } else { sync(&file).wait().await }
    }
}

/// A sync in flight.
pub(in crate::rt) struct PendingSync(io::Result<SubmittedOperation>);

/// Starts a sync that makes the file's completed writes durable.
pub(in crate::rt) fn sync(file: &Arc<File>) -> PendingSync {
    PendingSync(SubmittedOperation::submit(IoOperation::Sync(file.clone())))
}

impl PendingSync {
    /// Waits for the sync to complete.
    pub(in crate::rt) async fn wait(self) -> Result<(), NotDurable> {
        completion_to_result(self.0.map_err(NotDurable::Sync)?.await).map(drop).map_err(NotDurable::Sync)
    }
}

/// Returns the number of bytes written. A short write must end on a block boundary, or the next write could
/// not be aligned.
fn length_written(result: io::Result<i32>, requested_bytes: usize) -> io::Result<usize> {
    let written = usize::try_from(result?).unwrap_or(0);
    if written == 0 || (written < requested_bytes && !written.is_multiple_of(BLOCK_BYTES)) {
        let reason = format!("{written} of {requested_bytes} bytes were written");
        return Err(io::Error::new(io::ErrorKind::WriteZero, reason));
    }
    Ok(written)
}
