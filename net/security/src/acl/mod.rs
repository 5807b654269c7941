//! Kafka's access control lists (ACLs), and the decision whether a client may perform an operation. As in
//! Kafka, a single ACL is called a binding.
//!
//! # Files, in reading order
//! 1. `enums`: resource types, pattern types, operations and permissions, with Kafka's codes and names.
//! 2. `model`: a binding, its validation, and filters that select bindings.
//! 3. `index`: bindings indexed by type and name, so that a decision examines only a few.
//! 4. `set`: all bindings of a cluster.
//! 5. `authorizer`: the decision.
//!
//! # Invariants
//! - The code is pure: it uses no clock, file or lock. An authorizer is unaffected by later changes to the
//!   set that it was built from.
//! - An operation is denied unless a binding allows it. The exception is a node setting that allows access to
//!   resources that have no binding.

mod authorizer;
mod enums;
mod index;
mod model;
mod set;

pub use authorizer::{Authorizer, AuthorizerConfig, Decision, Reason};
pub use enums::{Operation, PatternFilter, PatternType, Permission, ResourceType};
pub use model::{Binding, CLUSTER_NAME, Filter, WILDCARD, check_principal};
pub use set::AclSet;

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::acl::*;
