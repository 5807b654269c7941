//! The namespace of the simulated disk, and its changes that are not durable yet. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::sim_file::Inode;

/// A namespace change that no `sync_dir` has covered yet.
#[derive(Clone)]
pub(super) enum NamespaceChange {
    Put(PathBuf, Arc<Inode>),
    MakeDir(PathBuf),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
}

impl NamespaceChange {
    pub(super) fn touches(&self, directory: &Path) -> bool {
        match self {
            Self::Put(path, _) | Self::MakeDir(path) | Self::Remove(path) => path.parent() == Some(directory),
            Self::Rename(from, to) => from.parent() == Some(directory) || to.parent() == Some(directory),
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Namespace {
    pub(super) files: BTreeMap<PathBuf, Arc<Inode>>,
    pub(super) directories: BTreeSet<PathBuf>,
}

impl Namespace {
    pub(super) fn apply(&mut self, change: &NamespaceChange) {
        match change {
            NamespaceChange::Put(path, inode) => {
                self.files.insert(path.clone(), Arc::clone(inode));
            }
            NamespaceChange::MakeDir(path) => {
                self.directories.insert(path.clone());
            }
            NamespaceChange::Remove(path) => {
                self.files_under(path).iter().for_each(|name| _ = self.files.remove(name));
                self.directories_under(path).iter().for_each(|name| _ = self.directories.remove(name));
            }
            NamespaceChange::Rename(from, to) => self.rename(from, to),
        }
    }

    /// Paths are ordered by their components, so those under one path are adjacent.
    fn files_under(&self, path: &Path) -> Vec<PathBuf> {
        self.files
            .range(path.to_owned()..)
            .map(|(name, _)| name)
            .take_while(|name| name.starts_with(path))
            .cloned()
            .collect()
    }

    fn directories_under(&self, path: &Path) -> Vec<PathBuf> {
        self.directories.range(path.to_owned()..).take_while(|name| name.starts_with(path)).cloned().collect()
    }

    fn rename(&mut self, from: &Path, to: &Path) {
        let renamed_path = |name: &Path| match name.strip_prefix(from) {
            Ok(rest) if rest.as_os_str().is_empty() => Some(to.to_path_buf()),
            Ok(rest) => Some(to.join(rest)),
            Err(_) => None,
        };
        for name in self.files_under(from) {
            let inode = self.files.remove(&name).expect("just listed");
            self.files.insert(renamed_path(&name).expect("starts with it"), inode);
        }
        for name in self.directories_under(from) {
            self.directories.remove(&name);
            self.directories.insert(renamed_path(&name).expect("starts with it"));
        }
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        self.files.contains_key(path) || self.directories.contains(path)
    }
}
