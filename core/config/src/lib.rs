//! Configuration: node settings (`server`, `cli`), and broker and topic configs under Kafka's names (all
//! other modules).
//!
//! Reading order: `definition` (config definitions and value validation), `tables` (the configs of Kafka
//! 4.4.0, from the `.tsv` files in this directory), `layers` (config sources and their precedence), `broker`
//! and `topic` (typed views of the configs that the broker acts on), `server` (the node file, flags and
//! environment), `cli` (the command line).
//!
//! Everything here is pure data, read at startup and whenever the metadata quorum commits a config change. It
//! is part of the metadata snapshot on every shard.
//!
//! Invariants: every value in a layer has been validated against its definition, so typed views never fail. A
//! config that chronik does not act on is either harmless (`Support::Accepted`) or rejected.

#![warn(unreachable_pub)]

pub mod balancer;
pub mod broker;
pub mod cli;
pub mod definition;
pub mod endpoint;
mod former;

pub use chronik_text::suggest;
pub mod group;
#[doc(hidden)]
pub mod io;
pub mod layers;
pub mod schema_validation;
pub mod scrub;
pub mod server;
pub mod size;
pub mod tables;
pub mod throttled;
pub mod tiering;
pub mod timing;
pub mod topic;
