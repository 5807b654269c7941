//! The group coordinator: classic consumer groups and committed offsets, compatible with Kafka 4.3.1.
//! Consumer, share and streams groups ("modern" groups) are in [`modern`]; the other coordinators are in
//! [`transaction`] and [`share`].
//!
//! One [`GroupCoordinator`] exists for each partition of `__consumer_offsets` that this node leads. It is
//! owned by that partition's shard and is a pure state machine: its inputs are requests, append results and
//! the current time, and its outputs are responses and records to append. It reads no clock, generates no
//! random numbers and does no I/O.
//!
//! Reading order: [`api`] (requests, responses, actions), [`records`] (the record format), then `group/`.
//!
//! # Lifecycle
//! The owner calls [`new`](GroupCoordinator::new), then [`load`](GroupCoordinator::load) for every committed
//! record in order, then [`activate`](GroupCoordinator::activate). While this node leads the partition, it
//! calls [`handle`](GroupCoordinator::handle), [`appended`](GroupCoordinator::appended) and
//! [`tick`](GroupCoordinator::tick). On losing leadership it calls
//! [`deactivate`](GroupCoordinator::deactivate), which discards all state; a later term reloads from the
//! start of the partition log.
//!
//! # Requirements on the owner
//! - Propose appends in token order, and report an append as committed only after matching its Raft (index,
//!   term).
//! - Take the actions after each event. Deliver all queued requests before a tick, so that a member whose
//!   heartbeat is still queued does not time out.
//! - Send no response while the node is out of contact with the quorum (core/docs/safety.md, rule 22).
//!
//! # Invariants
//! - An offset commit, a deletion or a new assignment gets a success response only after its records are
//!   committed.
//! - OffsetFetch returns committed offsets only.
//! - Replaying the committed records yields exactly the committed state.
//! - Each call gets exactly one response, at the latest when its append completes or times out, when the
//!   rebalance it waits for ends, or when the coordinator is deactivated.

#![warn(unreachable_pub)]

#[doc(hidden)]
pub mod api;
mod former;
mod group;
pub mod records;
pub mod report;
pub mod share;

mod timers;
pub mod transaction;
mod wire;

#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use api::{
    Action, AppendError, AppendToken, CallId, GroupConfig, GroupRequest, GroupResponse, RequestKind,
    partition_for_group,
};
pub use group::modern;
pub use group::offsets::topics::{KnownTopic, Topics};
pub use group::service::{GroupCoordinator, MemberIdSource};
pub use transaction::TransactionCoordinator;

/// A name stored in coordinator state (group, member, topic, etc.).
///
/// Always an owned copy, never a slice of the request frame, so that a 20-byte name does not keep a
/// megabyte-sized frame in memory.
pub type Name = Arc<str>;
