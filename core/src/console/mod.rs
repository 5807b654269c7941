//! `chronik-server topic`, `produce`, `consume`, `group`: everyday work without another tool, as a plain
//! Kafka client.
//!
//! They ask what any Kafka client may ask, by way of the client that the `cluster` commands have. They run on
//! the main thread; no shard is near.
//!
//! ```text
//! args.rs      their command lines
//! brokers.rs   a topic's leaders, and a connection to each node that is asked itself
//! offsets.rs   where partitions begin and end, and what was written since a time
//! place.rs     "from where", as people write it: beginning, end, an offset, a time
//! text.rs      escapes, and bytes as JSON
//! topic.rs     topics; topic_view.rs shows them
//! coordinator.rs   the node that keeps a group
//! group.rs     consumer groups; group_view.rs shows them
//! produce/     records in: input.rs reads them, send.rs has them stored
//! consume/     records out: read.rs fetches them, format.rs prints them
//! ```
//! What is data goes to standard output, all else to standard error. Exit codes are those of `cluster`.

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
