//! Kafka's record batch format (v2), and the number types that all of chronik's crates share.
//!
//! Pure: no files, sockets or clocks. `chronik-wal` re-exports these modules.
//!
//! # Files, in reading order
//! 1. [`types`]: offsets, terms, indexes and ids. [`layout`]: the shard that owns a Raft group.
//! 2. [`batch`]: the batch header and its validation. [`records`]: reads and builds the records of a batch.
//!    [`compress`]: the compression codecs.
//! 3. [`planted`]: bugs that the simulator switches on to prove that it finds them.
//!
//! # Invariants
//! - Every length read from a batch is checked before it is used, and decompression is bounded.

#![warn(unreachable_pub)]

pub mod batch;
pub mod compress;
mod former;
pub mod layout;
pub mod planted;
pub mod records;
pub mod schema_id;
pub mod store_settings;
pub mod types;

// Only for the features that it enables in other dependencies.
use chronik_features as _;
