//! The schema registry as pure code (core/docs/schema-registry.md). The registry's threads and the simulator run it.
//!
//! ```text
//! _schemas ─▶ record.rs ─▶ apply.rs ─▶ State ─▶ api/ ─▶ a response, and a batch to append at the state's offset
//! ```
//! `schema.rs` parses and compares stored schemas, `ids.rs` chooses ids, `access.rs` maps subjects to ACLs, and
//! `validation.rs` checks the schema ids of produced batches.
//!
//! Invariants (core/docs/safety.md, rule 38): the state is a function of the topic's records. A change is valid only
//! at the offset that it was planned for.

#![warn(unreachable_pub)]

mod access;
pub mod api;
mod apply;
mod error;
mod ids;
mod record;
mod schema;
mod state;
pub mod validation;

pub use self::access::{Permissions, Unrestricted};
pub use self::error::{ApiError, Code};
pub use self::schema::{Content, Reference, StoredSchema};
pub use self::state::{State, Version};

#[cfg(test)]
mod tests;
