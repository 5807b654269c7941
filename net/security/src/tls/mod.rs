//! Certificates, what rustls is set up with, and the names that certificates give. Opens no socket: `net` drives
//! the connections, this module only says with which configuration, and who the peer is.
//!
//! # Files, in reading order
//! 1. [`files`]: which files and choices make up an identity; `error`: the one line that says what is wrong.
//! 2. `pem`: from files to certificates and keys. `certificate`: what a certificate says of itself.
//! 3. `identity`: a certificate with its key, tried out before anybody else sees it.
//! 4. [`mod@server`], [`mod@client`], [`mod@links`]: configurations for listeners, for clients, for nodes among each other.
//!    `cryptography`: whose code they encrypt with.
//! 5. `verifier`, `trust`: whether a peer's certificate is accepted, with `path`, `algorithms`, `revocation` and
//!    `rejection`. [`names`], [`rules`]: from a client's certificate to its principal.
//! 6. [`keeper`]: new files without a restart.
//! 7. [`mint`]: certificates of our own making.
//!
//! # Invariants
//! - Each configuration has its own store of sessions. A resumed session keeps the client's certificate without
//!   looking at it again, so one that began on another listener, or under other files, must not be found.
//! - A private key is in no error, no `Debug` and no log line.
//! - No configuration uses the process's default cryptography: what another crate installs there changes nothing.

mod algorithms;
mod by_name;
mod certificate;
pub mod client;
mod cryptography;
mod error;
pub mod files;
#[cfg(test)]
mod golden;
mod identity;
pub mod keeper;
pub mod links;
pub mod mint;
pub mod names;
mod path;
mod pem;
#[cfg(test)]
mod recipes;
mod rejection;
mod revocation;
pub mod rules;
pub mod server;
#[cfg(test)]
mod tests;
mod trust;
mod verifier;

pub use client::{ClientSettings, client, client_of};
pub use error::TlsError;
pub use files::{ClientAuth, Files, TlsSettings, TlsVersion};
pub use keeper::{Keeper, Reloaded};
pub use links::{LinkIdentity, is_for_host, links};
pub use mint::{Authority, Issued};
pub use names::{expires_at_s, principal, subject_name};
pub use rules::MappingRules;
pub use server::{ServerIdentity, server};
