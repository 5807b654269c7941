//! Requests from a shard to the object store, and their results. Pure.
//!
//! The store client must respond exactly once and within a bounded time, and should leave retries
//! to the shard. A request that has failed may still take effect later.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::history::backup_order;
use super::key::Garbage;
use super::layout::parse_backup;

/// An operation on the store. Paths are relative to the store's URL.
#[derive(Clone, Debug)]
pub enum StoreRequest {
    /// Writes an object durably and atomically. The body is the concatenation of the buffers.
    Put(String, Vec<Bytes>),
    /// Reads a range of an object.
    Get(String, Range<u64>),
    /// Returns the size of an object.
    Head(String),
    /// Deletes an object. Succeeds if it does not exist.
    Delete(String),
    /// Lists a directory with its subdirectories, and deletes the selected objects.
    Sweep(String, Selection),
}

impl StoreRequest {
    /// The names of the operations, for metrics.
    pub const OPERATIONS: [&'static str; 5] = ["put", "get", "head", "delete", "sweep"];

    /// Returns the position of this request's operation in [`Self::OPERATIONS`].
    #[must_use]
    pub fn operation(&self) -> usize {
        match self {
            Self::Put(..) => 0,
            Self::Get(..) => 1,
            Self::Head(_) => 2,
            Self::Delete(_) => 3,
            Self::Sweep(..) => 4,
        }
    }
}

/// The objects that a sweep deletes.
#[derive(Clone, Copy, Debug)]
pub enum Selection {
    /// The garbage of a partition.
    Garbage(Garbage),
    /// All objects except this number of the newest backups. Other names count as older, in their own order.
    AllButLast(usize),
}

/// Applies a [`Selection`] to the names of a directory, which may come in any order.
#[derive(Debug)]
pub struct Selector {
    selection: Selection,
    newest_names: BTreeSet<String>,
}

impl Selector {
    /// Creates a selector that has seen no name yet.
    #[must_use]
    pub fn new(selection: Selection) -> Self {
        Self { selection, newest_names: BTreeSet::new() }
    }

    /// Takes the next name, relative to the directory. Returns a name to delete, which may be an earlier one.
    pub fn next(&mut self, name: &str) -> Option<String> {
        match self.selection {
            Selection::Garbage(garbage) => garbage.includes(name).then(|| name.to_owned()),
            Selection::AllButLast(count) => {
                self.newest_names.insert(name.to_owned());
                let ids = || self.newest_names.iter().filter_map(|name| parse_backup(name));
                let oldest = self
                    .newest_names
                    .iter()
                    .min_by_key(|name| parse_backup(name).map(|id| backup_order(id, ids())));
                let oldest = oldest.filter(|_| self.newest_names.len() > count)?.clone();
                self.newest_names.take(&oldest)
            }
        }
    }
}

/// The result of a successful [`StoreRequest`].
#[derive(Clone, Debug)]
pub enum StoreResponse {
    /// The result of `Put`, `Delete` and `Sweep`.
    Done,
    /// The result of `Get`. The bytes are not verified, and may be fewer than requested.
    Data(Bytes),
    /// The result of `Head`.
    Size(u64),
}

/// Why a [`StoreRequest`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The object or the bucket does not exist.
    #[error("the object or its bucket does not exist")]
    NotFound,
    /// Any other failure, which may be temporary.
    #[error("{0}")]
    Failed(String),
}
