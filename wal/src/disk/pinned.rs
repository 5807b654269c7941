//! Keeps the paths below a locked directory in that directory, whatever is mounted or moved to its path later. Any thread
//! may use it; the table is read when a file is opened, never when one is read or written.
//!
//! Invariant: a process that has started on an empty mount point never touches the disk that is mounted there afterwards
//! (core/docs/safety.md, rule 37). Such paths are resolved through the directory's descriptor in `/proc`.

use std::borrow::Cow;
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Deref;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

static DIRECTORIES: RwLock<Vec<Arc<Directory>>> = RwLock::new(Vec::new());

#[derive(Debug)]
struct Directory {
    path: PathBuf,
    handle: File,
    /// The path of `handle`.
    link: PathBuf,
}

/// Pins a directory until it is dropped.
#[derive(Debug)]
pub(crate) struct PinnedDirectory(Arc<Directory>);

impl PinnedDirectory {
    pub(crate) fn new(path: &Path) -> io::Result<Self> {
        let handle = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_PATH | libc::O_DIRECTORY)
            .open(PinnedPath::new(path))?;
        let link = PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()));
        let directory = Arc::new(Directory { path: path.to_owned(), handle, link });
        if directory.link.is_dir() {
            DIRECTORIES.write().unwrap_or_else(PoisonError::into_inner).push(directory.clone());
        } else {
            tracing::warn!(
                path = %path.display(),
                "/proc is not mounted, so this process would write to a disk that is mounted at this path while it runs"
            );
        }
        Ok(Self(directory))
    }

    /// Returns the directory's path, if that now leads to another directory or to none, as after a mount above it.
    pub(crate) fn replaced_path(&self) -> Option<&Path> {
        let pinned = self.0.handle.metadata().ok()?;
        let is_replaced = match self.0.path.metadata() {
            Ok(named) => (pinned.dev(), pinned.ino()) != (named.dev(), named.ino()),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        is_replaced.then_some(self.0.path.as_path())
    }
}

impl Drop for PinnedDirectory {
    fn drop(&mut self) {
        DIRECTORIES.write().unwrap_or_else(PoisonError::into_inner).retain(|one| !Arc::ptr_eq(one, &self.0));
    }
}

/// A path for a system call, but not for a message. Internal.
#[doc(hidden)]
#[derive(Debug)]
pub struct PinnedPath<'a> {
    path: Cow<'a, Path>,
    /// Keeps the descriptor's number from being reused.
    _directory: Option<Arc<Directory>>,
}

impl<'a> PinnedPath<'a> {
    /// Resolves `path` through the innermost pinned directory that contains it. Any other path is unchanged.
    #[must_use]
    pub fn new(path: &'a Path) -> Self {
        let directories = DIRECTORIES.read().unwrap_or_else(PoisonError::into_inner);
        let containing = directories.iter().filter_map(|one| Some((one, path.strip_prefix(&one.path).ok()?)));
        match containing.min_by_key(|(_, rest)| rest.as_os_str().len()) {
            Some((directory, rest)) => {
                Self { path: Cow::Owned(directory.link.join(rest)), _directory: Some(directory.clone()) }
            }
            None => Self { path: Cow::Borrowed(path), _directory: None },
        }
    }
}

impl Deref for PinnedPath<'_> {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

impl AsRef<Path> for PinnedPath<'_> {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::disk::{Disk, FileId, OpenMode, OsDisk};

    #[test]
    fn no_operation_reaches_a_directory_that_takes_the_place_of_a_pinned_one() {
        let root = tempfile::tempdir().unwrap();
        let (path, hidden) = (root.path().join("data"), root.path().join("hidden"));
        let create = |text: &str| {
            fs::create_dir_all(path.join("directory")).unwrap();
            for name in ["written", "renamed", "removed"] {
                fs::write(path.join(name), text).unwrap();
            }
        };
        let names =
            |path: &Path| Vec::from_iter(OsDisk.list_dir(path).unwrap().into_iter().map(|one| one.name));
        create("first");
        let pinned = PinnedDirectory::new(&path).unwrap();
        let id = FileId::of_path(&path.join("written")).unwrap();
        assert_eq!(pinned.replaced_path(), None);
        fs::rename(&path, &hidden).unwrap();
        assert_eq!(pinned.replaced_path(), Some(path.as_path()));
        create("mounted");
        assert_eq!(pinned.replaced_path(), Some(path.as_path()));

        OsDisk.open(&path.join("written"), OpenMode::ReadWrite).unwrap().write_all_at(b"F", 0).unwrap();
        OsDisk.create_dir_all(&path.join("created/below")).unwrap();
        OsDisk.rename(&path.join("renamed"), &path.join("moved")).unwrap();
        OsDisk.remove_file(&path.join("removed")).unwrap();
        OsDisk.remove_dir_all(&path.join("directory")).unwrap();
        OsDisk.sync_dir(&path.join("created")).unwrap();
        assert!(OsDisk.exists(&path.join("moved")).unwrap());
        assert_eq!(OsDisk.file_len(&path.join("written")).unwrap(), 5);
        assert_eq!(FileId::of_path(&path.join("written")).unwrap(), id);
        assert_eq!(names(&path), ["created", "moved", "written"]);
        assert_eq!(fs::read_to_string(hidden.join("written")).unwrap(), "First");

        drop(pinned);
        assert_eq!(names(&path), ["directory", "removed", "renamed", "written"]);
        assert_eq!(fs::read_to_string(path.join("written")).unwrap(), "mounted");
    }
}
