//! The commands of `chronik-server` that are Kafka clients, one folder for each family.
//!
//! - [`console`]: `topic`, `produce`, `consume` and `group`.
//! - [`security_command`]: `security`, `user` and `acl`.
//! - [`cluster_command`]: `cluster`, and the output and exit codes that all commands share.
//! - [`store_view`]: what the nodes report about tiered storage.
//!
//! They run on the main thread and reach the cluster only through `chronik-net-client`, so they can do nothing
//! that the user's ACLs do not allow. Only tests use the broker's code.

#![warn(unreachable_pub)]

pub mod cluster_command;
pub mod console;
pub mod ping;
pub mod security_command;
pub mod store_view;
