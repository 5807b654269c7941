//! What a node reports to `topic scrub`. The command keeps the position, so a node keeps no state for it.

use serde::{Deserialize, Serialize};

/// The result of verifying a part of one replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ScrubProgress {
    /// The offset at which to continue.
    pub next_offset: i64,
    /// The offset after the last batch in the replica's files.
    pub end_offset: i64,
    /// Number of bytes that were found intact.
    pub bytes: u64,
    /// What is wrong with each segment that could not be verified.
    pub errors: Vec<String>,
}
