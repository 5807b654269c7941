//! The formats of tiered storage: objects, their keys, and the list of a partition's objects. Pure.
//!
//! An *object* holds a range of a partition's committed batches. Those are the same on every replica, so any
//! leader can continue where the previous one stopped, regardless of where its own segments end.
//!
//! ```text
//! log start ≤ local start ≤ tiered end ≤ last stable offset
//!     │ store only │   both   │  disks only  │
//! ```
//! # Files, in reading order
//! 1. `layout`: the paths in a store. `key`: the names of objects, and which of them may be deleted.
//! 2. `row`: the description of one object, or of a run of consecutive objects.
//! 3. `footer`: the layout of an object.
//! 4. `entry`: the Raft entries that change a partition's list. `list`: the list itself.
//! 5. `checkpoint`: the list as it is stored in the Raft group's state and in Raft snapshots.
//! 6. `store`: requests to the object store.
//! 7. `backup`: the copies of the cluster metadata and of committed offsets.
//! 8. `listing`: the contents of a partition's directory. `audit` compares them with the list, and `restore`
//!    finds the records that a lost cluster has left there.
//! 9. `replay`: the batches with which a restored compacted partition is filled.
//! 10. `history`: which objects a cluster has abandoned by going back to a backup. `rebuild`: replaces a lost object.
//! 11. `claim`: which copy of a cluster owns the objects. `cache`: the data that a shard has loaded from them.
//!
//! All numbers are little-endian.
//!
//! # Invariants
//! - A retained record is deleted from disk only after the entry for its object is committed. An object is
//!   deleted only when no current or future leader can need it (core/docs/safety.md, rule 35).
//! - A key is only ever written with the same batches and size, so no conditional PUT is needed.
//! - Every count is checked against the remaining bytes before anything is allocated.

mod audit;
mod backup;
pub mod cache;
mod checkpoint;
pub mod claim;
mod entry;
mod footer;
mod history;
mod key;
pub mod layout;
mod list;
mod listing;
mod rebuild;
mod replay;
mod restore;
mod row;
mod store;
#[cfg(test)]
mod tests;
mod wire;

pub use audit::Audit;
pub use backup::Backup;
pub use checkpoint::Checkpoint;
pub use entry::{TieredChange, TieredEntry};
pub use footer::{Block, Footer, ObjectBuilder};
pub use history::{History, backup_order};
pub use key::{Directory, Garbage, ObjectId, ObjectKey};
pub use list::ObjectList;
pub use listing::{Listing, ReadFooter};
pub use replay::{batches_to_continue, batches_to_replay};
pub use restore::RestorePoint;
pub use row::Row;
pub use store::{Selection, Selector, StoreError, StoreRequest, StoreResponse};
pub use wire::FormatError;

/// Maximum number of objects per partition that are uploading or waiting for their entry to be applied.
pub const IN_FLIGHT_MAX: usize = 4;

/// The format levels of this module, named as in `core/docs/upgrade.md`.
pub(crate) const FORMAT_LEVELS: [(&str, u32); 3] = [
    ("partition state", checkpoint::FORMAT_VERSION as u32),
    ("store object", footer::FORMAT_VERSION as u32),
    ("store backup", backup::FORMAT_VERSION as u32),
];
