//! Requests from a shard to the object store, and their results. Data types only.
//!
//! The store client must respond exactly once and within a bounded time, and should leave retries
//! to the shard. A request that has failed may still take effect later.

use std::ops::Range;

use bytes::Bytes;

use super::key::{Directory, Garbage};

/// An operation on the store. Paths are relative to the cluster's prefix.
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
    /// Lists a directory, and deletes each object whose name the [`Garbage`] includes.
    Sweep(Directory, Garbage),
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
