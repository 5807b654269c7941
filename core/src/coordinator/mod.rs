//! The group coordinator: classic consumer groups and committed offsets, as Kafka 4.3.1 keeps them. Its
//! consumer, share and streams groups are in [`modern`]; the other coordinators in [`transaction`] and [`share`].
//!
//! One [`GroupCoordinator`] exists for each partition of `__consumer_offsets` that this node leads. It lives
//! on the shard that owns the partition and is a pure state machine: requests, results of appends and the
//! clock go in, replies and records to append come out. It has no clock, no randomness and no input or output
//! of its own.
//!
//! Files in reading order: [`api`] (requests, responses, actions), [`records`] (the bytes in the partition),
//! `store` (records as state, committed and pending; `open_offsets` those of open transactions), `member` and
//! `group` (the state of one group), `timers`, `service` (the coordinator itself), `appends`, then its work:
//! `join`, `rebalance`, `session` (sync, heartbeat, leave), `offsets`, `topics` (the topics that offsets
//! belong to), `expiry`, `group_listing`.
//!
//! # Life of a coordinator
//! [`new`](GroupCoordinator::new), [`load`](GroupCoordinator::load) of every committed record in order, then
//! [`activate`](GroupCoordinator::activate); [`handle`](GroupCoordinator::handle),
//! [`appended`](GroupCoordinator::appended) and [`tick`](GroupCoordinator::tick) while this node leads;
//! [`deactivate`](GroupCoordinator::deactivate) when it no longer does. Deactivation forgets everything: a
//! later term loads again from the log start.
//!
//! # Duties of the owner
//! - Appends are proposed in the order of their tokens, and reported as committed by (index, term) only.
//! - After each event the actions are taken; before a tick, the requests at hand are handed over (a member
//!   whose heartbeat waits in the mailbox is not silent).
//! - No answer leaves while the node has not been in touch with the quorum (core/docs/safety.md, rule 22).
//!
//! # Invariants
//! - A commit, a deletion and a new assignment are answered with success only when their records are
//!   committed.
//! - OffsetFetch shows committed offsets only.
//! - What replaying the committed records gives is exactly the committed state.
//! - Each call is answered once: at the latest when its append is answered or times out, when the rebalance
//!   it waits for ends, or when the coordinator is deactivated.

pub(crate) mod api;
pub mod modern;
pub mod records;
pub(crate) mod report;
pub mod share;

mod appends;
mod expiry;
mod group;
mod group_listing;
mod join;
mod member;
mod offsets;
mod open_offsets;
mod rebalance;
mod service;
mod session;
mod store;
mod timers;
mod topics;
pub mod transaction;
mod wire;

#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use api::{
    Action, AppendError, AppendToken, CallId, GroupConfig, GroupRequest, GroupResponse, RequestKind,
    partition_for_group,
};
pub use service::{GroupCoordinator, MemberIdSource};
pub use topics::{KnownTopic, Topics};
pub use transaction::TransactionCoordinator;

/// A name kept in coordinator state (group, member, topic …).
///
/// A copy of its own, never a slice of the request's frame: a name of 20 bytes must not pin a frame of a
/// megabyte.
pub type Name = Arc<str>;
