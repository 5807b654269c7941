//! Principals: the names that permissions are granted to, such as `User:alice`.

use std::fmt;
use std::sync::Arc;

/// The type of every connection's principal. Kafka has no other built-in type.
pub const USER: &str = "User";

/// The name under which a client is authorized.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal {
    name: Arc<str>,
}

impl Principal {
    /// Creates the principal `User:<name>`.
    #[must_use]
    pub fn user(name: &str) -> Self {
        Self { name: name.into() }
    }

    /// Returns the principal of an unauthenticated client: `User:ANONYMOUS`.
    #[must_use]
    pub fn anonymous() -> Self {
        Self::user("ANONYMOUS")
    }

    /// Returns the name without the `User:` prefix.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{USER}:{}", self.name)
    }
}
