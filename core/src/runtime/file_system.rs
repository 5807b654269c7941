//! Measures the file system that holds a directory, or that held it when it was pinned. Blocks the calling thread.

use std::path::Path;

use chronik_wal::disk::PinnedPath;

/// The space of a file system. As in `df`, the blocks that it reserves are neither used nor free.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileSystemSpace {
    /// 0 if the file system does not report a size.
    pub(crate) total_bytes: u64,
    pub(crate) used_bytes: u64,
    /// The space that is available to this user.
    pub(crate) free_bytes: u64,
}

impl FileSystemSpace {
    /// Returns `None` if the file system that holds `path` cannot be measured.
    pub(crate) fn read(path: &Path) -> Option<Self> {
        let stats = rustix::fs::statvfs(&*PinnedPath::new(path)).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
        Some(Self {
            total_bytes: bytes(stats.f_blocks),
            used_bytes: bytes(stats.f_blocks.saturating_sub(stats.f_bfree)),
            free_bytes: bytes(stats.f_bavail),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_only_a_path_that_exists() {
        let space = FileSystemSpace::read(Path::new("/")).unwrap();
        assert!(space.total_bytes > 0 && space.free_bytes <= space.total_bytes);
        assert!(FileSystemSpace::read(Path::new("/no such directory")).is_none());
    }
}
