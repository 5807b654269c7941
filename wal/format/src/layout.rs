//! Rules of a data directory's layout that the configuration and the controller also need. Pure.

use std::path::Path;

use crate::types::{RaftGroupId, ShardId};

/// Maximum path length on Linux.
const PATH_MAX: usize = 4095;

/// Returns the shard that owns a Raft group, given the number of shards. Group 0 is always on shard 0. This
/// mapping must never change, because the WAL layout depends on it.
#[must_use]
pub fn shard_of(group: RaftGroupId, shards: u16) -> ShardId {
    let shard = group.0 % u64::from(shards.max(1));
    ShardId(u16::try_from(shard).expect("less than a u16"))
}

/// Whether a path can be stored as `wal_dir` in `meta.properties`.
#[must_use]
pub fn is_valid_wal_dir(path: &Path) -> bool {
    let text = path.to_str().filter(|text| text.len() <= PATH_MAX && !text.contains(['\n', '\r']));
    path.is_absolute() && text.is_some()
}

#[doc(hidden)]
pub use crate::former::layout::*;
