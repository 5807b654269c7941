//! The chronik broker: shards, partitions, metadata, coordinators, request handlers; and `chronik-server`.
//!
//! # A produce request, from socket to socket
//! ```text
//! net/src/connection/reader.rs      a frame is read; the requests of a connection start in order
//! core/src/handlers/dispatch.rs     decoded; the records are split off, uncopied
//! core/src/handlers/produce.rs      one slice for each shard that owns partitions
//! core/src/runtime/router.rs        sent to that shard
//! core/src/runtime/pump.rs          one pass: the shard takes the slice in, then does a turn
//! core/src/shard/mod.rs               `handle`, `serve`
//! core/src/shard/clients/produce.rs   is there room, does this replica lead?
//! core/src/shard/partition/append.rs  checks; sequence, offset and epoch are written into the batch
//! raft/src/driver/propose.rs          an entry of the partition's Raft group
//! core/src/shard/clients/acks.rs      the request waits for the disks that it asks for
//! core/src/shard/turn.rs              the entry goes into the WAL turn that fills
//! core/src/runtime/wal_task.rs      one write and one fdatasync for all of the turn
//! core/src/runtime/pump.rs          a later pass, once that is durable
//! core/src/shard/turn.rs              the entry is committed
//! core/src/shard/partition/apply.rs   the high watermark moves
//! core/src/shard/clients/acks.rs      the request that waited for this very (index, term) is decided
//! core/src/shard/clients/produce.rs   answered, once all batches of the slice are
//! core/src/runtime/router.rs        back to the connection's shard
//! core/src/handlers/produce.rs      slices gathered, response encoded
//! net/src/connection/writer.rs      leaves in the order of the requests, in one vectored write
//! ```
//! # A fetch
//! ```text
//! core/src/handlers/fetch.rs        what the client's session reads, one slice for each owning shard; sent as above
//! core/src/shard/clients/fetch/mod.rs  reads each partition; answers when there is enough
//! core/src/shard/partition/read.rs    the log's own bytes in memory, or where to find them in a segment's file
//! core/src/shard/turn.rs              too little: read again when a high watermark moves
//! ```
//! A helper thread brings in what is in a file ([`shard::Job`]).
//!
//! # Modules, from top to bottom
//! Imports go down only (`core/tests/layers.rs`).
//! 1. [`cli`]: the command line. [`console`]: `topic`, `produce`, `consume`, `group`, [`security_command`]:
//!    `security`, `user`, `acl`, and [`cluster_command`]: `cluster`; all are plain Kafka clients.
//! 2. [`node`]: start, recovery, stop.
//! 3. [`handlers`]: a file an API family, on the connection's shard; every decoded request passes
//!    `dispatch.rs`. [`admin`]: the HTTP endpoint.
//!    [`security`]: who a client is, and what it may do.
//! 4. [`runtime`]: the edge of a running shard. [`shard`]: the pure state machine.
//! 5. [`metadata`]: the log of the cluster's topics and configs, its state, the snapshot that every shard
//!    reads.
//! 6. [`coordinator`]: consumer groups. [`config`]: the node's and the topics' configuration. [`metrics`]:
//!    what the shards count.
//!
//! # Invariants
//! - A partition is changed only by the shard that owns it; what several shards read is an immutable
//!   snapshot.
//! - Nothing is acknowledged before the WAL turn that holds it is durable and Raft has committed that very
//!   entry; with `write.caching`, before every voter has cached it.
//! - The high watermark never moves back; the log start moves only by a committed entry.
//! - Metadata, FindCoordinator and their like are answered from the snapshot, without a question to another
//!   shard or node.
//! - Every queue, waiter and buffer has a named bound.

pub(crate) mod admin;
pub mod cli;
pub mod cluster_command;
pub mod config;
pub mod console;
pub mod coordinator;
pub(crate) mod handlers;
pub mod metadata;
pub(crate) mod metrics;
pub mod node;
pub(crate) mod runtime;
pub mod security;
pub mod security_command;
pub mod shard;
