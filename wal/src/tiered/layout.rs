//! The paths in a store. Pure.
//!
//! ```text
//! <cluster id>/identity                              shows a node that it uses its cluster's store
//! <cluster id>/taken-over                            the id of the restored cluster that now owns the objects
//! <cluster id>/owner                                 the processes that may upload and delete, and their generation
//! <cluster id>/restored                              the time at which a restore into this cluster ended
//! <cluster id>/metadata/<term>-<number>              backups of the cluster metadata
//! <cluster id>/offsets/<partition>/<term>-<number>   backups of a partition of `__consumer_offsets`
//! <cluster id>/<topic id>/<partition>/…              records; see `key`
//! ```
//! Invariant: a cluster writes only to its own directory, so several clusters can share a store.

use super::key::ObjectId;
use crate::types::Term;

/// The name of the identity object.
pub const IDENTITY: &str = "identity";
/// The content of the identity object.
pub const IDENTITY_TEXT: &str = "This directory belongs to a chronik cluster. Do not change its objects.\n";
/// The name of the object that `cluster restore --take-over` leaves in the old cluster's directory.
pub const TAKEN_OVER: &str = "taken-over";
/// The name of the object that says which copy of the cluster owns the directory.
pub const OWNER: &str = "owner";
/// The name of the object with the time of a restore: a backup without parts. Its time is `i64::MAX` until the
/// restore is complete.
pub const RESTORED: &str = "restored";
/// The directory of the metadata backups.
pub const METADATA: &str = "metadata";
/// The directory of the backups of committed offsets.
pub const OFFSETS: &str = "offsets";

/// Returns the name of a topic's directory.
#[must_use]
pub fn topic(id: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(id))
}

/// Returns the name of a backup. Within one history, the names of later backups sort last.
#[must_use]
pub fn backup(id: ObjectId) -> String {
    format!("{:020}-{:020}", id.term.0, id.number)
}

/// Parses the name of a backup, which may be preceded by a directory.
#[must_use]
pub fn parse_backup(path: &str) -> Option<ObjectId> {
    let (term, number) = path.rsplit('/').next()?.split_once('-')?;
    Some(ObjectId { term: Term(term.parse().ok()?), number: number.parse().ok()? })
}
