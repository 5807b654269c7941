//! The metadata of the cluster: brokers, topics, configs, producer ids.
//!
//! Reading order: `command` (what the metadata log holds), `state` (what the log adds up to) with `chunk_map`
//! below it and `image` (the state as bytes), `controller` (turns admin requests into commands), `placement`,
//! `snapshot` (what every shard reads), `producer_ids`, `security`, `recency` (how long what is known of rights
//! counts), `first_users` (whom a new cluster knows).
//!
//! The state and the controller live on shard 0; the snapshot is published there, once a turn, for all
//! shards.
//!
//! Invariants: only `state::MetadataState::apply` changes the state, and only with committed commands; group
//! ids and peer ids are never used twice; a topic made again has another id; a leader in the snapshot is
//! replaced only by one of a newer term and never erased.

pub(crate) mod bootstrap;
pub(crate) mod chunk_map;
pub mod command;
pub(crate) mod controller;
pub mod first_users;
pub(crate) mod forward;
pub(crate) mod groups;
pub mod image;
pub mod names;
pub(crate) mod placement;
pub(crate) mod producer_ids;
pub mod recency;
pub mod requests;
pub mod security;
pub mod snapshot;
pub mod state;
pub(crate) mod tags;
