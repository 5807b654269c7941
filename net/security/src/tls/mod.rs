//! Certificates, rustls configurations, and the names in certificates. This module opens no sockets: `net`
//! drives the connections, and this module supplies their configuration and identifies the peer.
//!
//! # Files, in reading order
//! 1. [`files`]: the files and settings that make up a TLS identity. `error`: one-line error messages.
//! 2. `pem`: parses files into certificates and keys. `stores`: JKS, PKCS12 and encrypted keys.
//!    `certificate`: the fields of a certificate.
//! 3. `identity`: a certificate with its key, validated before it is used.
//! 4. [`mod@server`], [`mod@client`], [`mod@links`]: configurations for listeners, clients and peer
//!    connections. `cryptography`: the choice of crypto library.
//! 5. `verifier`, `trust`: verification of a peer's certificate, with `path`, `algorithms`, `revocation` and
//!    `rejection`. [`names`], [`rules`]: mapping of a client's certificate to its principal.
//! 6. [`reloader`]: reloads changed files without a restart.
//! 7. [`issue`]: issues certificates.
//!
//! # Invariants
//! - Each configuration has its own session store. When a TLS session is resumed, the client's certificate is
//!   not verified again. A client must therefore be unable to resume a session from another listener, or from
//!   before a reload.
//! - A private key never appears in an error, `Debug` output or a log line.
//! - No configuration uses the process-wide default crypto provider, so a provider installed by another crate
//!   has no effect.

mod algorithms;
mod certificate;
pub mod client;
mod cryptography;
mod error;
pub mod expiry;
pub mod files;
#[cfg(test)]
mod golden;
mod identity;
pub mod issue;
pub mod links;
pub mod names;
mod path;
pub(crate) mod pem;
#[cfg(test)]
mod recipes;
mod rejection;
pub mod reloader;
mod revocation;
pub mod rules;
pub mod server;
mod sni;
pub(crate) mod stores;
#[cfg(test)]
mod tests;
mod trust;
mod verifier;

pub use client::{ClientSettings, client, client_config_from_security};
pub use error::TlsError;
pub use files::{ClientAuth, Files, TlsSettings, TlsVersion};
pub use issue::{CertificateAuthority, IssuedCertificate};
pub use links::{PeerIdentity, is_for_host, peer_configs};
pub use names::{expires_at_s, principal, subject_name};
pub use reloader::{Reloaded, Reloader};
pub use rules::MappingRules;
pub use server::{ServerIdentity, server};
pub use stores::Passwords;

#[doc(hidden)]
pub use crate::former::tls::*;
