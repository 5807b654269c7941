//! The shared WAL: one file of the node, in which a single write and sync make the small WAL writes of many shards durable
//! (core/docs/safety.md, rule 40).
//!
//! It holds exact copies of those writes, with their positions. A shard keeps each one in memory, and puts it into its own
//! segment together with the next write that it does not share. After a crash, recovery first completes the segments from the
//! copies. Nothing else knows of the shared WAL.
//!
//! ```text
//! shard 1 ─ write 7 ─┐                    ─ write 8 ─┐                    ─ writes 7, 8 and 9 ─▶ its own segment
//! shard 2 ─ write 3 ─┴─▶ shared write 1   ─ write 4 ─┴─▶ shared write 2
//! ```
//!
//! Reading order: [`mod@format`], [`deferred`] (a shard's side), [`writer`] (the node's side), [`mod@replay`].
//!
//! Invariants:
//! - A copy is overwritten or removed only after its write is durable in the shard's own segment.
//! - While the file may hold the only copy of a write, every shard's directory has a *guard*. Recovery then requires the file,
//!   and older builds, which would ignore the file, do not start.

mod deferred;
mod format;
mod replay;
#[cfg(test)]
mod tests;
mod writer;

pub use deferred::{DeferredWrites, SHARED_WRITE_BYTES_MAX};
pub(crate) use format::has_magic;
pub use format::{GUARD_SLOT, LEVEL, shared_wal_path};
pub use replay::SharedWalContent;
pub(crate) use replay::{read_copies, replay};
pub use writer::{SharedOutcome, SharedWalWriter, remove_shared_wal};
