//! The cluster metadata: brokers, topics, configs, producer ids.
//!
//! The modules, in reading order:
//! - `command`: the entries of the metadata log.
//! - `state`: the result of applying the entries. `chunk_map` is its data structure, and `image` its
//!   serialized form.
//! - `controller`: converts admin requests to commands.
//! - `placement`: replica assignment.
//! - `membership`: which replicas are lost, and the recovery of partitions that have lost their majority.
//! - `snapshot`: the view of the metadata that every shard reads.
//! - `producer_ids`, `security`, `store`, `mirror` and `client_metrics`.
//! - `freshness`: limits how long a node may use ACLs that could be stale.
//! - `initial_users`: the initial users of a new cluster.
//!
//! The state and the controller are on shard 0, which publishes the snapshot to all shards at most once per
//! shard step.
//!
//! Invariants:
//! - Only `state::MetadataState::apply` changes the state, and only with committed commands.
//! - Raft group ids and peer ids are never reused, and a re-created topic has a different id.
//! - A partition leader in the snapshot is replaced only by a leader of a newer term, and is never erased.

#![warn(unreachable_pub)]

pub mod balancer;
pub mod bootstrap;
#[doc(hidden)]
pub mod chunk_map;
pub mod client_metrics;
pub mod command;
pub mod controller;
mod former;
pub mod forward;
pub mod freshness;
pub(crate) mod groups;
pub mod image;
pub mod initial_users;
#[doc(hidden)]
pub mod membership;
pub mod mirror;
pub mod names;
#[doc(hidden)]
pub mod placement;
pub mod producer_ids;
pub mod registry;
pub mod requests;
pub mod security;
pub mod snapshot;
pub mod state;
pub mod store;

#[doc(hidden)]
pub use crate::former::root::*;
