//! Files that a shard on the event loop writes by itself, past the page cache.
//!
//! The kernel is asked at once, and the end of what was begun is waited for: so several files are written and
//! synced side by side.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

pub use super::event_loop::file::NotDurable;
use super::event_loop::file::{self, Durability};

/// A file that is open for O_DIRECT writes.
#[derive(Clone, Debug)]
pub struct DirectFile(Arc<File>);

/// Something that was begun on a file. Dropped before its end it is done all the same.
#[must_use = "its end tells whether it succeeded"]
pub struct Begun(Step);

enum Step {
    Write(file::Writing),
    Sync(file::Syncing),
}

impl DirectFile {
    /// Opens a file that exists. The future is to run to its end.
    ///
    /// # Errors
    /// Of the system.
    pub async fn open(path: &Path) -> io::Result<Self> {
        file::open(path).await.map(Self)
    }

    /// Begins to write all of `bytes` at `position`. Address, length and position are aligned as the file
    /// system asks.
    pub fn write(&self, bytes: Bytes, position: u64) -> Begun {
        Begun(Step::Write(file::begin(&self.0, bytes, position, Durability::None)))
    }

    /// The same, and makes it durable.
    pub fn write_durably(&self, bytes: Bytes, position: u64) -> Begun {
        Begun(Step::Write(file::begin(&self.0, bytes, position, Durability::ThenSync)))
    }

    /// Begins a write with `RWF_DSYNC`, which makes these bytes durable and no others.
    pub fn write_dsync(&self, bytes: Bytes, position: u64) -> Begun {
        Begun(Step::Write(file::begin(&self.0, bytes, position, Durability::Dsync)))
    }

    /// Begins to make durable what was written: all writes that have ended.
    pub fn sync(&self) -> Begun {
        Begun(Step::Sync(file::sync(&self.0)))
    }
}

impl Begun {
    /// Waits for its end.
    ///
    /// # Errors
    /// Of the disk, and whether it was the sync that failed: then nothing is known about what was written.
    pub async fn end(self) -> Result<(), NotDurable> {
        match self.0 {
            Step::Write(writing) => writing.end().await,
            Step::Sync(syncing) => syncing.end().await,
        }
    }
}
