//! Files that a shard writes through its event loop, bypassing the page cache.
//!
//! An operation is submitted to the kernel immediately and awaited separately, so several files can be
//! written and synced concurrently.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

pub use super::event_loop::file::NotDurable;
use super::event_loop::file::{self, Durability};

/// A file that is open for O_DIRECT writes.
#[derive(Clone, Debug)]
pub struct DirectFile(Arc<File>);

/// An operation that was started on a file. It runs to completion even if it is dropped.
#[must_use = "its end tells whether it succeeded"]
pub struct PendingIo(PendingOperation);

enum PendingOperation {
    Write(file::PendingWrite),
    Sync(file::PendingSync),
}

impl DirectFile {
    /// Opens an existing file. The future must be polled to completion.
    ///
    /// # Errors
    /// Any I/O error from the operating system.
    pub async fn open(path: &Path) -> io::Result<Self> {
        file::open(path).await.map(Self)
    }

    /// Starts writing all of `bytes` at `position`. The address, length and position must be aligned as the
    /// file system requires.
    pub fn write(&self, bytes: Bytes, position: u64) -> PendingIo {
        PendingIo(PendingOperation::Write(file::start_write(&self.0, bytes, position, Durability::None)))
    }

    /// Like `write`, followed by a sync that makes the write durable.
    pub fn write_durably(&self, bytes: Bytes, position: u64) -> PendingIo {
        PendingIo(PendingOperation::Write(file::start_write(&self.0, bytes, position, Durability::ThenSync)))
    }

    /// Starts a write with `RWF_DSYNC`, which makes only these bytes durable.
    pub fn write_dsync(&self, bytes: Bytes, position: u64) -> PendingIo {
        PendingIo(PendingOperation::Write(file::start_write(&self.0, bytes, position, Durability::Dsync)))
    }

    /// Starts a sync that makes all completed writes durable.
    pub fn sync(&self) -> PendingIo {
        PendingIo(PendingOperation::Sync(file::sync(&self.0)))
    }
}

impl AsFd for DirectFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl PendingIo {
    /// Waits for the operation to complete.
    ///
    /// # Errors
    /// The I/O error, and whether it came from the write or from the sync. After a failed sync, the state of
    /// the written data is unknown.
    pub async fn wait(self) -> Result<(), NotDurable> {
        match self.0 {
            PendingOperation::Write(writing) => writing.wait().await,
            PendingOperation::Sync(syncing) => syncing.wait().await,
        }
    }
}

#[doc(hidden)]
pub use crate::former::rt_disk::*;
