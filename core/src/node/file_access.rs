//! Checks that this process may read and write every file of the node, before any of them is changed. Blocking;
//! runs at startup.
//!
//! Invariant: wrong permissions and a read-only mount are never taken for corruption (core/docs/safety.md, rule 37).

use std::io;
use std::path::{Path, PathBuf};

use chronik_wal::shard_wal::PARTITIONS;
use rustix::fs::{Access, AtFlags, CWD, accessat};

/// The extensions of the files that the node opens. Other files may be an operator's own.
const EXTENSIONS: [&str; 6] = ["wal", "log", "raft", "sidx", "snapshot", "metadata"];

/// A file or directory that this process cannot use.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot read and write {}: {source}; nothing was changed. Give the node's files to user id {} (chown -R), check \
     their mode, and check that their disk, or that of a link's target, is mounted for writing",
    path.display(), rustix::process::geteuid().as_raw()
)]
pub struct Inaccessible {
    path: PathBuf,
    source: io::Error,
}

/// Checks the WALs below `wal_root`, and the partitions below `data_dir`.
pub(super) fn check(data_dir: &Path, wal_root: &Path) -> Result<(), Inaccessible> {
    for root in [wal_root.join("wal"), data_dir.join(PARTITIONS)]
        .iter()
        .filter(|root| root.is_symlink() || root.exists())
    {
        // The directories of shards and of partitions end in their number.
        let is_numbered =
            |path: &&PathBuf| path.as_os_str().as_encoded_bytes().last().is_some_and(u8::is_ascii_digit);
        for directory in entries(root)?.iter().filter(is_numbered).filter(|path| !path.is_file()) {
            let is_node_file = |path: &&PathBuf| {
                path.extension().is_some_and(|found| EXTENSIONS.iter().any(|own| found == *own))
            };
            entries(directory)?
                .iter()
                .filter(is_node_file)
                .try_for_each(|path| require_access(path, Access::empty()))?;
        }
    }
    Ok(())
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>, Inaccessible> {
    require_access(directory, Access::EXEC_OK)?;
    let listed = std::fs::read_dir(directory).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    listed.map_err(|source| Inaccessible { path: directory.to_owned(), source })
}

fn require_access(path: &Path, extra_access: Access) -> Result<(), Inaccessible> {
    let access = Access::READ_OK | Access::WRITE_OK | extra_access;
    // Older container runtimes reject the first system call itself. The second one ignores capabilities.
    let allowed = accessat(CWD, path, access, AtFlags::EACCESS).or_else(|_| rustix::fs::access(path, access));
    allowed.map_err(|error| Inaccessible { path: path.to_owned(), source: error.into() })
}
