//! chronik's storage layer: record batches, the write-ahead log (WAL) of each shard, partition files and
//! recovery.
//!
//! This crate knows nothing about Raft or Kafka requests: terms, votes and configurations are plain numbers
//! and bytes here. All code is pure except [`disk`], the only module that accesses files. Only
//! [`disk::uring`] uses glommio.
//!
//! ```text
//! Raft entries ──▶ shard_wal ──▶ one write + one fdatasync per group commit  durable: may be acknowledged
//!       └────────▶ tail (memory) ──committed──▶ partition files (write-behind)  large chunks, synced before a WAL segment is reused
//! ```
//!
//! In a few exported names, a *turn* is one WAL write (group commit), and *placed* means the direct write of a large
//! batch into its partition file.
//!
//! # Files, in reading order
//! 1. [`types`], [`entry`]: the number types and data types shared by all crates.
//! 2. [`batch`], [`records`], [`compress`]: Kafka's record batch v2: header view, validation, records,
//!    codecs.
//! 3. [`producer_state`], [`epochs`]: the state that a partition keeps in addition to its records.
//! 4. [`disk`]: blocking file I/O behind a trait, with a real implementation and a simulated one that injects
//!    torn writes, lost writes, bit flips and full disks.
//! 5. [`frame`], [`shard_wal`], [`recovery`]: the WAL of a shard: its format, its segments and its recovery.
//!    [`write_cache`]: copies of batches whose WAL write is not yet durable. The copies survive a process
//!    crash.
//! 6. [`tail`]: the newest entries of a Raft group, in memory.
//! 7. [`partition`]: the files of a partition. [`direct_write`]: direct writes into these files.
//! 8. [`identity`], [`lock`], [`reshard`]: the owner of the data directory, its lock, and changing the number
//!    of shards.
//! 9. [`tiered`]: the formats of tiered storage.
//!
//! # Invariants
//! - A WAL write is atomic. Write n+1 is issued only after write n is durable. A durable block is never
//!   overwritten while its segment is in use.
//! - A WAL segment is reused only when all its live data is durable elsewhere. This is checked at the moment
//!   of reuse.
//! - Partition files hold only committed batches, byte for byte as Apache Kafka writes them, and are never
//!   truncated while the node runs.
//! - Data that fails verification during recovery is never silently skipped. It is corruption if the WAL
//!   holds proof that it had been durable (a *durable mark*). Otherwise it is a *torn tail*: a last write
//!   that a crash interrupted.
//! - Every length read from a disk or a producer is checked before it is used.

#![warn(unreachable_pub)]

pub mod direct_write;
pub mod disk;
pub mod entry;
pub mod epochs;
mod former;
pub mod frame;
pub mod identity;
pub mod levels;
pub mod lock;
pub mod partition;
pub mod producer_state;
pub mod recovery;
pub mod reshard;
pub mod shard_wal;
#[doc(hidden)]
pub mod shared_wal;
pub mod tail;
#[cfg(test)]
pub(crate) mod test_batch;
pub mod tiered;
pub mod write_cache;

pub use chronik_wal_format::{batch, compress, planted, records, schema_id, store_settings, types};

#[doc(hidden)]
pub use crate::former::root::*;
