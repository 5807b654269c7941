//! Reads and writes files that hold secrets. New files are accessible only to their owner.
//!
//! Invariant: an existing file is never overwritten, and a failed write leaves nothing behind.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use chronik_text::file::{self, Latin1};

/// The text of a file.
pub(super) fn read(path: &Path) -> Result<String, String> {
    file::read(path, Latin1::InComments).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

/// Creates these files, accessible only to their owner.
///
/// # Errors
/// If a file already exists or cannot be written.
pub(super) fn write(directory: &Path, files: &[(PathBuf, String)]) -> Result<(), String> {
    let mut written: Vec<PathBuf> = Vec::new();
    for (name, text) in files {
        let path = directory.join(name);
        let outcome = write_new(&path, text, &mut written);
        let Err(error) = outcome else { continue };
        // Remove everything written so far, which would otherwise block the next attempt.
        for path in written.iter().rev() {
            let _ = if path.is_dir() { fs::remove_dir(path) } else { fs::remove_file(path) };
        }
        return Err(match error.kind() {
            ErrorKind::AlreadyExists => format!("{} already exists and was not overwritten", path.display()),
            _ => format!("cannot write {}: {error}", path.display()),
        });
    }
    Ok(())
}

fn write_new(path: &Path, text: &str, written: &mut Vec<PathBuf>) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().skip(1).take_while(|ancestor| is_missing(ancestor)).collect();
    for ancestor in missing.into_iter().rev() {
        DirBuilder::new().mode(0o700).create(ancestor)?;
        written.push(ancestor.to_owned());
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    written.push(path.to_owned());
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Whether a directory must be created. The last ancestor of a relative path is empty and stands for the
/// working directory.
fn is_missing(ancestor: &Path) -> bool {
    !ancestor.as_os_str().is_empty() && !ancestor.exists()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn failed_write_leaves_nothing_behind() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("a/b");
        let file = |name: &str| (PathBuf::from(name), "text".to_owned());
        write(&root, &[file("one"), file("c/two")]).unwrap();
        let mode = |path: &str| fs::metadata(root.join(path)).unwrap().permissions().mode() & 0o777;
        assert_eq!([mode("."), mode("one"), mode("c"), mode("c/two")], [0o700, 0o600, 0o700, 0o600]);

        fs::write(root.join("one"), "mine").unwrap();
        let error = write(&root, &[file("d/three"), file("one")]).unwrap_err();
        assert!(error.ends_with("/one already exists and was not overwritten"), "{error}");
        assert_eq!(fs::read_to_string(root.join("one")).unwrap(), "mine");
        assert!(!root.join("d").exists());
    }
}
