//! The simulated disk as a node sees it. If the run has a planted bug, this wrapper applies the bug's effect
//! on the disk. It also records the batches that the node destroys, for `last_copy`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_wal::disk::{DirEntry, Disk, DiskFile, Mapping, OpenMode, SimDisk};

use super::checks::last_copy::{DestroyedBatches, is_marked_for_deletion, is_segment};
use super::setup::PlantedBug;

/// A [`SimDisk`] that skips certain syncs, depending on the planted bug.
#[derive(Clone)]
pub struct NodeDisk {
    /// The underlying disk.
    pub inner: SimDisk,
    /// The planted bug.
    pub planted_bug: Option<PlantedBug>,
    /// A directory whose files the node may not write.
    pub unwritable_directory: Option<PathBuf>,
    /// The batches that were destroyed since the last check.
    pub destroyed_batches: DestroyedBatches,
}

struct NodeFile {
    inner: Arc<dyn DiskFile>,
    disk: NodeDisk,
    path: PathBuf,
}

impl NodeDisk {
    fn skips_sync(&self, path: &Path) -> bool {
        let is_wal = path.extension().is_some_and(|extension| extension == "wal");
        match self.planted_bug {
            Some(PlantedBug::WalWriteNotSynced) => is_wal,
            Some(PlantedBug::FilesNotSynced) => !is_wal && path.starts_with("/data/data"),
            _ => false,
        }
    }
}

impl Disk for NodeDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if mode != OpenMode::Read
            && self.unwritable_directory.as_ref().is_some_and(|denied| path.starts_with(denied))
        {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let inner = self.inner.open(path, mode)?;
        if self.skips_sync(path) || is_segment(path) {
            Ok(Arc::new(NodeFile { inner, disk: self.clone(), path: path.to_owned() }))
        } else {
            Ok(inner)
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir_all(path)
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.inner.list_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if is_marked_for_deletion(to) {
            self.destroyed_batches.record_deletion(&self.inner, from, 0);
        }
        self.inner.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.destroyed_batches.record_deletion(&self.inner, path, 0);
        self.inner.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.destroyed_batches.record_deletion(&self.inner, path, 0);
        self.inner.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if self.planted_bug == Some(PlantedBug::DirectoriesNotSynced) {
            Ok(())
        } else {
            self.inner.sync_dir(path)
        }
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.inner.file_len(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.inner.free_space(path)
    }
}

impl DiskFile for NodeFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.inner.read_at(buf, position)
    }

    fn write_all_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        self.inner.write_all_at(buf, position)
    }

    fn write_vectored_at(&self, slices: &[&[u8]], position: u64) -> io::Result<()> {
        self.inner.write_vectored_at(slices, position)
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.inner.allocate(position, len)
    }

    fn allocate_behind_end(&self, position: u64, len: u64) -> io::Result<()> {
        self.inner.allocate_behind_end(position, len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.destroyed_batches.record_deletion(&self.disk.inner, &self.path, len);
        self.inner.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn fdatasync(&self) -> io::Result<()> {
        if self.disk.skips_sync(&self.path) { Ok(()) } else { self.inner.fdatasync() }
    }

    fn is_unused(&self) -> io::Result<bool> {
        self.inner.is_unused()
    }

    fn map(&self, len: usize) -> io::Result<Arc<dyn Mapping>> {
        self.inner.map(len)
    }
}

/// Replaces every producer snapshot with an empty table. [`PlantedBug::ProducerSnapshotsLost`] does this at a
/// crash.
pub fn clear_producer_snapshots(disk: &SimDisk) {
    use chronik_wal::producer_state::{ProducerLimits, ProducerTable};
    let empty = ProducerTable::new(ProducerLimits::default()).encode_snapshot();
    let snapshots: Vec<PathBuf> = disk
        .files()
        .into_iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "snapshot"))
        .collect();
    for path in snapshots {
        disk.put_file(&path, empty.clone());
    }
}
