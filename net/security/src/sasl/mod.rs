//! SASL authentication, client and server side: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER.
//!
//! This module works on SASL tokens, not sockets. The owner of the connection passes in each token and sends
//! the result.
//!
//! # Files, in reading order
//! 1. [`server`]: the server side of one exchange, and the interface that it needs from the node.
//! 2. [`client`]: the client side, for chronik's own tools.
//! 3. [`credential`]: the stored form of a password; `hash` has the underlying functions.
//! 4. [`plain`]: the expensive password check, and the cache that avoids it.
//! 5. `scram`, `oauthbearer`: the message formats.
//! 6. [`bearer`]: validation of OAuth bearer tokens.
//! 7. `jwks`, `jwks_refresh`, `fetch`: the keys for that validation, their refresh schedule, and how they are
//!    fetched.
//! 8. [`delegation`]: delegation tokens, which are expiring passwords that let others act for a user.
//!
//! # Invariants
//! - An unknown user and a wrong password get the same response, after the same amount of work.
//! - A user name is trusted only after its password, proof or signature has been verified.

use std::fmt;

pub mod bearer;
pub mod client;
pub mod credential;
pub mod delegation;
pub(crate) mod fetch;
mod hash;
mod jwks;
mod jwks_refresh;
mod oauthbearer;
pub mod plain;
mod scram;
pub mod server;
#[cfg(test)]
mod tests;

pub use client::{ClientError, ClientExchange};
pub use credential::{Credential, CredentialError};
pub use hash::{random_text, salted_password};
pub use plain::{PasswordCache, PasswordCheck};
pub use server::{AuthenticationError, CredentialProvider, Decoy, Exchange, Login, Step, TokenCredential};

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mechanism {
    /// User name and password in clear text.
    Plain,
    /// A proof of the password, with SHA-256.
    ScramSha256,
    /// A proof of the password, with SHA-512.
    ScramSha512,
    /// An OAuth bearer token signed by an identity provider.
    OauthBearer,
}

impl Mechanism {
    /// All supported mechanisms.
    pub const ALL: [Self; 4] = [Self::Plain, Self::ScramSha256, Self::ScramSha512, Self::OauthBearer];

    /// Returns the mechanism's name, as used in Kafka requests and in settings.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::OauthBearer => "OAUTHBEARER",
        }
    }

    /// Returns the mechanism with exactly this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }

    /// Returns the mechanism's code in the SCRAM credential APIs, or `None` if it is not a SCRAM mechanism.
    #[must_use]
    pub const fn code(self) -> Option<i8> {
        match self {
            Self::ScramSha256 => Some(1),
            Self::ScramSha512 => Some(2),
            Self::Plain | Self::OauthBearer => None,
        }
    }

    /// Returns the mechanism for a code from the SCRAM credential APIs.
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.code() == Some(code))
    }

    /// Returns the maximum SASL token size, which exceeds that of any legitimate token. OAuth tokens that
    /// list many groups are long.
    const fn token_bytes_max(self) -> usize {
        match self {
            Self::OauthBearer => 256 * 1024,
            Self::Plain | Self::ScramSha256 | Self::ScramSha512 => 8 * 1024,
        }
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[doc(hidden)]
pub use crate::former::sasl::*;
