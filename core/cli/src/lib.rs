//! The commands of `chronik-server` that are Kafka clients, one module for each.
//!
//! - [`topic`], [`produce`], [`consume`] and [`group`]: everyday operations. [`args`] defines their flags, and `text`
//!   handles escape sequences, and bytes as JSON.
//! - [`schema`]: the client of a schema registry.
//! - [`security`]: `security`, `user` and `acl`.
//! - [`cluster`]: `cluster`, and the output and exit codes that all commands share.
//! - [`store_view`]: what the nodes report about tiered storage.
//!
//! They run on the main thread and reach the cluster only as its clients, so they can do nothing
//! that the user's ACLs do not allow. Data goes to standard output, and everything else to standard error.

#![warn(unreachable_pub)]

pub mod args;
pub mod cluster;
pub mod consume;
mod former;
pub mod group;
pub mod ping;
pub mod produce;
pub mod schema;
pub mod security;
pub mod store_view;
mod text;
pub mod topic;

#[doc(hidden)]
pub use crate::former::root::*;
