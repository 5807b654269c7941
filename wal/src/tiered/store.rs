//! Requests from a shard to the object store, and their results. Pure.
//!
//! The store client must respond exactly once and within a bounded time, and should leave retries
//! to the shard. A request that has failed may still take effect later.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::key::Garbage;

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
    /// All objects except this number of those whose names sort last.
    AllButLast(usize),
}

/// Applies a [`Selection`] to the names of a directory, which may come in any order.
#[derive(Debug)]
pub struct Selector {
    selection: Selection,
    kept: BTreeSet<String>,
}

impl Selector {
    /// Creates a selector that has seen no name yet.
    #[must_use]
    pub fn new(selection: Selection) -> Self {
        Self { selection, kept: BTreeSet::new() }
    }

    /// Takes the next name, relative to the directory. Returns a name to delete, which may be an earlier one.
    pub fn next(&mut self, name: &str) -> Option<String> {
        match self.selection {
            Selection::Garbage(garbage) => garbage.includes(name).then(|| name.to_owned()),
            Selection::AllButLast(count) => {
                self.kept.insert(name.to_owned());
                if self.kept.len() > count { self.kept.pop_first() } else { None }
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
