//! The location of a node's WAL: in the data directory, or on a separate disk in `wal_dir`.
//!
//! `meta.properties` records the location. If the configuration names a different location, the WAL must
//! already have been moved there. A node must never start a new WAL instead, because it would forget its
//! votes and the entries that it has acknowledged (core/docs/safety.md, rule 8).

use std::io;
use std::path::{Path, PathBuf};

use chronik_wal::disk::{Disk, OpenMode, create_dirs_durably};
use chronik_wal::identity::{Identity, IdentityError};

use super::wal_owner::{is_owner, other_owner, shared_wal_error, unusable_wal, uses_wal};

/// The reason why the configured WAL location cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WalLocationError {
    /// The WAL is still in its previous location.
    #[error(
        "the write-ahead log of this node is in {0}, but wal_dir is set to {1}: move the log there (mv \
         '{0}' '{1}/'), then start the node again",
        .from.display(), .to.display()
    )]
    NotMoved {
        /// The existing `wal` directory.
        from: PathBuf,
        /// The configured `wal_dir`.
        to: PathBuf,
    },
    /// There is a WAL in both the previous and the configured location.
    #[error(
        "{0} and {1} both exist, probably after an interrupted move: remove {1}, move {0} again, then start \
         the node",
        .from.display(), .to.display()
    )]
    Duplicate {
        /// The authoritative WAL.
        from: PathBuf,
        /// The WAL in the configured location.
        to: PathBuf,
    },
    /// The location contains the WAL of another node, or of a deleted data directory.
    #[error(
        "this node has never run with this data directory, but there is a write-ahead log in {}; check that the \
         disk of data_dir is mounted. If the node is new, give it a wal_dir of its own, or move that log aside",
        .0.display()
    )]
    InUse(PathBuf),
    /// The WAL is not in its expected location.
    #[error(
        "the write-ahead log of this node is missing: {} does not exist; is its disk mounted?", .0.display()
    )]
    Missing(PathBuf),
    /// An I/O error.
    #[error("cannot look for the write-ahead log in {}: {source}", path.display())]
    Io {
        /// The directory that was accessed.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// An error reading or writing `meta.properties`.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Locates the WAL, and records its location if the configuration names a new one. `is_new` means that the
/// node has never run with this data directory, in which case its identity is stored for the first time.
///
/// # Errors
/// If the WAL is not where it should be. Nothing has been changed.
pub(super) fn locate(
    disk: &dyn Disk,
    data_dir: &Path,
    identity: Identity,
    is_new: bool,
    configured_root: Option<&Path>,
) -> Result<Identity, WalLocationError> {
    if !is_new && let Some(root) = wal_of_copy(disk, data_dir, &identity, configured_root)? {
        sync(disk, root).map_err(io_error(root))?;
        return record_location(disk, data_dir, identity, root);
    }
    let recorded_root = identity.wal_root(data_dir).to_owned();
    let configured_root = configured_root.unwrap_or(&recorded_root).to_owned();
    if recorded_root == configured_root {
        if may_be_copy_with_wal(disk, data_dir, &identity) && has_wal(disk, &recorded_root)? {
            let reason = format!(
                "{} has one too. If that data directory is a copy, `cluster recover` makes it use its own WAL. If it is not, \
                 move its directory `wal` aside",
                data_dir.display()
            );
            return Err(unusable_wal(&recorded_root, reason).into());
        }
        if is_new {
            identity.store(disk, data_dir)?;
        } else if identity.wal_dir.is_some() && !has_wal(disk, &recorded_root)? {
            // A missing WAL inside the data directory is detected by later checks.
            return Err(WalLocationError::Missing(recorded_root.join("wal")));
        }
        return Ok(identity);
    }
    // A data directory that contains its WAL records no owner.
    if !is_new
        && !is_owner(disk, &configured_root, data_dir)
        && uses_wal(disk, &configured_root, &configured_root)
    {
        return Err(shared_wal_error(&configured_root, data_dir, &configured_root).into());
    }
    match (has_wal(disk, &recorded_root)?, has_wal(disk, &configured_root)?) {
        (true, false) => {
            return Err(WalLocationError::NotMoved { from: recorded_root.join("wal"), to: configured_root });
        }
        (true, true) => {
            return Err(WalLocationError::Duplicate {
                from: recorded_root.join("wal"),
                to: configured_root.join("wal"),
            });
        }
        // ORDER: create the directory before recording its location, so that an interrupted first start does
        // not look like a lost WAL to the next start.
        (false, _) if is_new => create_wal_directory(disk, &configured_root)?,
        (false, false) => return Err(WalLocationError::Missing(configured_root.join("wal"))),
        (false, true) => sync(disk, &configured_root).map_err(io_error(&configured_root))?,
    }
    record_location(disk, data_dir, identity, &configured_root)
}

/// Returns whether the data directory contains a WAL, and records another that is not known to be its own.
fn may_be_copy_with_wal(disk: &dyn Disk, data_dir: &Path, identity: &Identity) -> bool {
    identity.wal_dir.as_ref().is_some_and(|recorded| !is_owner(disk, recorded, data_dir))
        && disk.list_dir(&data_dir.join("wal")).is_ok_and(|entries| !entries.is_empty())
}

/// Like [`locate`], for a command that may find no WAL, and that stores the identity only if it changes something. A WAL that
/// the operator has put into a copy of the data directory is used even if the original is unknown, or on another machine.
///
/// # Errors
/// If the WAL belongs to another data directory.
pub(super) fn locate_offline(
    disk: &dyn Disk,
    data_dir: &Path,
    identity: Identity,
) -> Result<Identity, IdentityError> {
    if wal_of_copy(disk, data_dir, &identity, None)?.is_none()
        && !may_be_copy_with_wal(disk, data_dir, &identity)
    {
        return Ok(identity);
    }
    sync(disk, data_dir).map_err(|source| IdentityError::Io {
        what: "sync the WAL in",
        path: data_dir.to_owned(),
        source,
    })?;
    Ok(Identity { wal_dir: None, ..identity })
}

/// If the recorded WAL belongs to another data directory, of which this one is a copy, returns the location of the copy's WAL.
///
/// # Errors
/// If the data directory would use the WAL of another one.
fn wal_of_copy<'a>(
    disk: &dyn Disk,
    data_dir: &'a Path,
    identity: &Identity,
    configured_root: Option<&'a Path>,
) -> Result<Option<&'a Path>, IdentityError> {
    let error_if_shared =
        |root: Option<&Path>| Some(shared_wal_error(root?, data_dir, &other_owner(disk, root?, data_dir)?));
    if let Some(error) = error_if_shared(configured_root) {
        return Err(error);
    }
    let Some(error) = error_if_shared(identity.wal_dir.as_deref()) else { return Ok(None) };
    let root = configured_root.unwrap_or(data_dir);
    has_wal(disk, root).unwrap_or(false).then_some(Some(root)).ok_or(error)
}

fn record_location(
    disk: &dyn Disk,
    data_dir: &Path,
    identity: Identity,
    root: &Path,
) -> Result<Identity, WalLocationError> {
    let identity = Identity { wal_dir: (root != data_dir).then(|| root.to_owned()), ..identity };
    identity.store(disk, data_dir)?;
    Ok(identity)
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> WalLocationError + '_ {
    |source| WalLocationError::Io { path: path.to_owned(), source }
}

/// Returns whether `root` contains a WAL. A `wal.new` directory also counts, because it is a complete WAL
/// that resharding was about to rename to `wal`.
fn has_wal(disk: &dyn Disk, root: &Path) -> Result<bool, WalLocationError> {
    let exists = |name| disk.exists(&root.join(name)).map_err(io_error(root));
    Ok(exists("wal")? || exists("wal.new")?)
}

/// Creates the directory for a new WAL. An empty one left by an interrupted first start is accepted.
fn create_wal_directory(disk: &dyn Disk, root: &Path) -> Result<(), WalLocationError> {
    let directory = root.join("wal");
    create_dirs_durably(disk, &directory).map_err(io_error(root))?;
    match disk.list_dir(&directory).map_err(io_error(root))?.is_empty() {
        true => Ok(()),
        false => Err(WalLocationError::InUse(root.to_owned())),
    }
}

/// Syncs a WAL that may have been copied by a program that does not sync.
fn sync(disk: &dyn Disk, root: &Path) -> io::Result<()> {
    if !disk.exists(&root.join("wal"))? {
        return Ok(());
    }
    let mut directories = vec![root.join("wal")];
    while let Some(directory) = directories.pop() {
        for entry in disk.list_dir(&directory)? {
            let path = directory.join(&entry.name);
            match entry.is_dir {
                true => directories.push(path),
                false => disk.open(&path, OpenMode::Read)?.fdatasync()?,
            }
        }
        disk.sync_dir(&directory)?;
    }
    disk.sync_dir(root)
}

#[cfg(test)]
mod tests {
    use chronik_wal::disk::SimDisk;
    use chronik_wal::types::NodeId;

    use super::*;

    const DATA: &str = "/data";

    /// Creates a WAL in each of `directories`, records `recorded_root` as its location, and starts the node with `configured_root`.
    fn start(
        directories: &[&str],
        recorded_root: &str,
        is_new: bool,
        configured_root: Option<&str>,
    ) -> Result<String, String> {
        let disk = SimDisk::new(1);
        for directory in directories {
            disk.create_dir_all(&Path::new(directory).join("wal/0")).unwrap();
        }
        let mut identity = Identity::new(NodeId(1), [7; 16], 1);
        identity.wal_dir = (recorded_root != DATA).then(|| recorded_root.into());
        identity.store(&disk, Path::new(DATA)).unwrap();
        let located = locate(&disk, Path::new(DATA), identity, is_new, configured_root.map(Path::new));
        let located = located.map_err(|error| error.to_string())?;
        let stored = Identity::load(&disk, Path::new(DATA), NodeId(1)).unwrap();
        assert_eq!(stored.as_ref(), Some(&located), "the location in use is recorded");
        Ok(located.wal_root(Path::new(DATA)).display().to_string())
    }

    #[test]
    fn finds_the_wal_in_its_recorded_or_new_location() {
        assert_eq!(start(&[], DATA, true, None).unwrap(), DATA);
        assert_eq!(start(&[], DATA, true, Some("/fast")).unwrap(), "/fast");
        assert_eq!(
            start(&["/fast"], "/fast", false, None).unwrap(),
            "/fast",
            "the recorded location must be used if wal_dir is not set"
        );
        assert_eq!(start(&["/fast"], DATA, false, Some("/fast")).unwrap(), "/fast");
        assert_eq!(
            start(&["/data"], "/fast", false, Some(DATA)).unwrap(),
            DATA,
            "the WAL can be moved back into the data directory"
        );
    }

    #[test]
    fn a_first_start_that_failed_is_tried_again() {
        let disk = SimDisk::new(1);
        let (data, wal) = (Path::new(DATA), Path::new("/fast"));
        let fresh = || Identity::new(NodeId(1), [7; 16], 1);
        // Simulate a first start that failed before the identity was stored, then starts that find the stored
        // identity.
        create_dirs_durably(&disk, &wal.join("wal")).unwrap();
        let identity = locate(&disk, data, fresh(), true, Some(wal)).unwrap();
        for configured_root in [Some(wal), None] {
            assert_eq!(locate(&disk, data, identity.clone(), false, configured_root).unwrap(), identity);
        }
    }

    #[test]
    fn never_starts_a_second_wal() {
        let rejected = |directories, recorded_root, is_new, configured_root| {
            start(directories, recorded_root, is_new, configured_root).unwrap_err()
        };
        let text = rejected(&[DATA], DATA, false, Some("/fast"));
        assert!(text.contains("mv '/data/wal' '/fast/'"), "{text}");
        let text = rejected(&[DATA, "/fast"], DATA, false, Some("/fast"));
        assert!(text.contains("remove /fast/wal, move /data/wal again"), "{text}");
        let text = rejected(&["/fast"], DATA, true, Some("/fast"));
        assert!(text.contains("never run"), "{text}");
        for configured_root in [None, Some("/fast"), Some("/other")] {
            let text = rejected(&[], "/fast", false, configured_root);
            assert!(text.contains("is its disk mounted?"), "{text}");
        }
    }
}
