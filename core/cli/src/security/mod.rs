//! `chronik-server security init`, `user` and `acl`: set up a secured cluster, and manage its users and ACLs.
//!
//! `init` works only on files. The other commands are Kafka clients like the `cluster` commands, and send
//! only requests that `kafka-configs.sh` and `kafka-acls.sh` could send.
//!
//! ```text
//! args.rs      command-line definitions
//! init/        nodes.rs (node addresses and node files), directory.rs (the output of an earlier run)
//! user.rs      users and their passwords; password.rs reads or generates a password
//! properties.rs   a user's client properties file; files.rs writes this and all other files
//! acl/         rules.rs (flags to bindings and filters), messages.rs (conversion to Kafka messages)
//! ```
//! Invariants: no password appears on a command line or in an error, and only generated passwords appear in
//! the output. An existing file is never overwritten.

mod acl;
pub mod args;
mod files;
mod init;
mod password;
mod properties;
#[cfg(test)]
mod tests;
mod user;

pub use acl::run as acl;
pub use init::run as init;
pub use user::{add_user, delete_user, run as user};
