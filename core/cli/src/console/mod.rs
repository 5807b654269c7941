//! `chronik-server topic`, `produce`, `consume`, `group`: everyday operations that need no other tool.
//!
//! These commands are ordinary Kafka clients and use `chronik-net-client`. They run on
//! the main thread; no shard is involved.
//!
//! ```text
//! args.rs      command-line definitions
//! text.rs      escape sequences, and bytes as JSON
//! topic.rs     topic commands; topic_view.rs formats their output
//! group.rs     group commands; group_view.rs formats their output
//! produce/     parses the input into records, and sends them
//! consume/     fetches records; format.rs prints them
//! ```
//! Data goes to standard output, everything else to standard error. Exit codes are those of `cluster`.

pub mod args;
mod consume;
mod group;
mod group_view;
mod produce;
mod scrub;
mod text;
mod topic;
mod topic_view;

pub use consume::run as consume;
pub use group::run as group;
pub use produce::run as produce;
pub use topic::run as topic;
