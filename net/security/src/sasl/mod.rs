//! The exchanges by which a client says who it is: PLAIN, SCRAM-SHA-256 and -512, OAUTHBEARER, both sides of each.
//!
//! Knows tokens, not sockets: whoever owns the connection hands each token in and sends what comes out.
//!
//! # Files, in reading order
//! 1. [`server`]: one authentication as the server sees it, and what it asks of the node.
//! 2. [`client`]: the same from the other end, for our own tools.
//! 3. [`credential`]: what is stored of a password; `hash` has the functions under it.
//! 4. [`plain`]: the costly check of a password, and the memory that spares it.
//! 5. `scram`, `oauthbearer`: the texts of the messages.
//! 6. [`bearer`]: whether a signed token is good.
//! 7. `jwks`, `keeper`, `fetch`: the keys for that, when they are read again, and how.
//! 8. [`delegation`]: passwords with an end, by which others act for a user.
//!
//! # Invariants
//! - An unknown user and a wrong password give the same answer, after the same work.
//! - A name counts only once its password, proof or signature has been verified.

use std::fmt;

pub mod bearer;
pub mod client;
pub mod credential;
pub mod delegation;
mod fetch;
mod hash;
mod jwks;
mod keeper;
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
pub use server::{Decoy, Exchange, Login, Refusal, Step, TokenCredential, Verifiers};

/// A way to say who one is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mechanism {
    /// Name and password as they are.
    Plain,
    /// A proof of the password, with SHA-256.
    ScramSha256,
    /// A proof of the password, with SHA-512.
    ScramSha512,
    /// A token that somebody else has signed.
    OauthBearer,
}

impl Mechanism {
    /// All that there are.
    pub const ALL: [Self; 4] = [Self::Plain, Self::ScramSha256, Self::ScramSha512, Self::OauthBearer];

    /// The name that is used in messages and in settings.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::OauthBearer => "OAUTHBEARER",
        }
    }

    /// The mechanism of this very name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }

    /// Its number in the requests that describe and alter SCRAM credentials; the others have none.
    #[must_use]
    pub const fn code(self) -> Option<i8> {
        match self {
            Self::ScramSha256 => Some(1),
            Self::ScramSha512 => Some(2),
            Self::Plain | Self::OauthBearer => None,
        }
    }

    /// The mechanism with this number in those requests.
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.code() == Some(code))
    }

    /// More than any honest token has. Tokens with many groups in them are long.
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
