//! The on-disk formats of this crate, and the highest level (version) of each format that the crate can read.
//! Levels start at 1.

use crate::{frame, identity, partition, producer_state, tiered, write_cache};

/// Name and highest readable level of each format, named as in `core/docs/upgrade.md`.
pub const FORMAT_LEVELS: [(&str, u32); 9] = [
    ("data directory", identity::DIRECTORY_VERSION),
    ("WAL segment", frame::FORMAT_VERSION),
    ("write cache", write_cache::FILE_VERSION),
    ("segment metadata", partition::RAFT_FILE_VERSION as u32),
    ("segment index", partition::INDEX_VERSION as u32),
    ("producer snapshot", producer_state::SNAPSHOT_VERSION as u32),
    tiered::FORMAT_LEVELS[0],
    tiered::FORMAT_LEVELS[1],
    tiered::FORMAT_LEVELS[2],
];
