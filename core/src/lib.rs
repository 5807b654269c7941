//! The chronik broker: the node that runs the shards, its request handlers, and the `chronik-server` binary.
//!
//! # Path of a produce request
//! ```text
//! net/src/connection/reader.rs          reads a frame; the requests of a connection start in order
//! core/src/handlers/dispatch.rs         decodes it and splits off the records without copying them
//! core/src/handlers/data/produce.rs     builds one part (slice) per shard that owns requested partitions
//! core/src/runtime/router.rs            sends each slice to its shard
//! core/src/runtime/pump.rs              one loop iteration: the shard receives the slice, then runs a step
//! core/shard/src/lib.rs                 `handle`, `serve`
//! core/shard/src/clients/produce.rs     checks capacity and that this replica is the leader
//! core/shard/src/clients/validation.rs  a helper thread decompresses or converts the batch, if that is needed
//! core/shard/src/clients/waiting_batches.rs   the batch waits, for example during a leadership transfer
//! core/shard/partition/src/append.rs    validates; writes sequence, offset and epoch into the batch
//! raft/src/driver/propose.rs            proposes an entry to the partition's Raft group
//! core/shard/src/clients/acks.rs        the request waits for the durability that `acks` requires
//! core/shard/src/step.rs                adds the entry to the next WAL write
//! core/shard/src/clients/early_acks.rs  with `write.caching`, replies as soon as every voter has cached the entry
//! core/src/runtime/wal_task.rs          one write and one fdatasync for the whole WAL write
//! core/src/runtime/pump.rs              a later loop iteration, once the write is durable
//! core/shard/src/step.rs                commits the entry
//! core/shard/partition/src/apply.rs     advances the high watermark
//! core/shard/src/clients/acks.rs        completes the request that waited for exactly this (index, term)
//! core/shard/src/clients/produce.rs     replies once all batches of the slice are complete
//! core/src/runtime/router.rs            returns the reply to the connection's shard
//! core/src/handlers/data/produce.rs     collects the slices and encodes the response
//! net/src/connection/writer.rs          sends responses in request order, in one vectored write
//! ```
//! # Path of a fetch request
//! ```text
//! core/src/handlers/data/fetch/mod.rs   splits the fetch session's partitions by owning shard; routed as above
//! core/shard/src/clients/fetch/watch.rs skips the partitions that have not changed since the session's last fetch
//! core/shard/src/clients/fetch/mod.rs   reads each partition; replies when there is enough data
//! core/shard/partition/src/read.rs      returns the batches in memory, or their position in a segment file
//! core/shard/src/step.rs                with too little data, reads again when a high watermark advances
//! ```
//! A helper thread reads data that is only in a file ([`shard::Job`]).
//!
//! # Modules, from top to bottom
//! A module imports only from lower layers (`core/tests/server/layers.rs`).
//! 1. [`cli`]: the command line. [`commands`]: the commands that read a node's files or the object store.
//! 2. [`node`]: startup, recovery, shutdown.
//! 3. `handlers`: Kafka's APIs, run on the connection's shard; every decoded request passes through
//!    `dispatch.rs`. `admin`: the HTTP endpoint for metrics and health. Both report the node's `conditions`.
//! 4. `client_metrics`: the metrics that clients push.
//! 5. `runtime`: the I/O around a running shard.
//!
//! # Re-exported crates
//! - [`shard`]: the pure state machine of a shard, and its metrics.
//! - [`metadata`]: the metadata log, its state, the controller, and the snapshot that every shard reads.
//! - [`coordinator`]: groups, share partitions and transactions. [`config`]: node and topic configuration.
//! - [`security`]: authentication, authorization and quotas.
//!
//! # Invariants
//! - A partition is changed only by the shard that owns it. State that several shards read is an immutable
//!   snapshot.
//! - An entry is acknowledged only after the WAL write that holds it is durable and Raft has committed
//!   exactly that entry; with `write.caching`, only after every voter has cached it.
//! - The high watermark never decreases. The log start offset changes only through a committed entry.
//! - Metadata, FindCoordinator and similar requests are served from the snapshot, without a request to
//!   another shard or node.
//! - Every queue, wait list and buffer has a named bound.

#![warn(unreachable_pub)]

#[doc(hidden)]
pub mod admin;
pub mod cli;
pub(crate) mod client_metrics;
pub mod commands;
pub(crate) mod conditions;
#[allow(missing_docs)]
mod former;
#[doc(hidden)]
pub mod handlers;
pub mod node;
pub(crate) mod runtime;

pub use chronik_core_coordinator as coordinator;

/// The crate `chronik-core-config`.
pub mod config {
    pub use chronik_core_config::*;

    pub use crate::former::config::cli;
}

/// The crate `chronik-core-metadata`.
pub mod metadata {
    pub use chronik_core_metadata::*;
    #[doc(hidden)]
    pub use chronik_raft::membership;
}

/// The crate `chronik-core-security`.
pub mod security {
    pub use chronik_core_security::*;

    #[doc(hidden)]
    pub use crate::runtime::password_thread as passwords;
}

/// The crate `chronik-core-shard`.
pub mod shard {
    pub use chronik_core_shard::*;

    #[doc(hidden)]
    pub use crate::former::shard::*;
}

#[doc(hidden)]
pub use chronik_core_shard::metrics;

#[doc(hidden)]
pub use crate::former::names::root::*;
