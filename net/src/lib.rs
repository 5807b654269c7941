//! chronik's network layer: Kafka protocol codecs, connections, listeners, and the runtime that shards run
//! on.
//!
//! This crate does not depend on Raft or partitions. `codec` and most of `peer` are pure. Sockets, clocks,
//! threads and runtimes are used in `rt`, `acceptor`, `connection` and the peer connections of `peer`.
//!
//! # Files, in reading order
//! 1. [`rt`]: executors, mailboxes between shards, events within a shard, helper threads, clocks, start-up
//!    checks.
//! 2. [`acceptor`]: binds ports and distributes accepted sockets to the shards round-robin. [`frame_reader`],
//!    [`connection`]: read frames from a socket, pass them to a [`connection::Service`], and send the
//!    responses in order.
//! 3. [`peer`]: connections between nodes, with their shard-to-shard frames, handshakes, reconnection and
//!    liveness checks.
//! 4. [`codec`]: decodes a frame into a request, and encodes a response as a list of byte slices.
//!
//! # Invariants
//! - A connection sends responses in the order of its requests.
//! - No length read from the network is trusted. Memory for requests is bounded per connection and per shard.
//! - Record bytes are not copied between the socket buffer and the WAL, or when they are sent.
//! - A cross-shard message is never lost, and it always wakes its receiver. Senders never block.

#![warn(unreachable_pub)]

pub mod acceptor;
pub mod connection;
mod former;
pub mod frame_reader;
pub mod peer;
pub mod rt;
#[cfg(test)]
mod test_process;

pub use chronik_net_codec as codec;
pub use chronik_net_codec::flexible;
