//! `chronik-server topic`, `produce`, `consume`, `group`: everyday operations that need no other tool.
//!
//! These commands are ordinary Kafka clients and use the same client as the `cluster` commands. They run on
//! the main thread; no shard is involved.
//!
//! ```text
//! args.rs      command-line definitions
//! brokers.rs   partition leaders, and direct connections to individual nodes
//! offsets.rs   start and end offsets of partitions, and offsets by timestamp
//! place.rs     parses a position: beginning, end, an offset, a time
//! text.rs      escape sequences, and bytes as JSON
//! topic.rs     topic commands; topic_view.rs formats their output
//! coordinator.rs   finds and queries a group's coordinator
//! group.rs     group commands; group_view.rs formats their output
//! produce/     input.rs parses records, send.rs sends them
//! consume/     read.rs fetches records, format.rs prints them
//! ```
//! Data goes to standard output, everything else to standard error. Exit codes are those of `cluster`.

pub mod args;
mod brokers;
mod consume;
mod coordinator;
mod group;
mod group_view;
mod modern_group;
mod offsets;
mod place;
mod produce;
mod text;
mod topic;
mod topic_view;

pub use consume::run as consume;
pub use group::run as group;
pub use produce::run as produce;
pub use topic::run as topic;
