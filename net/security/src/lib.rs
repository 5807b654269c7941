//! Authentication, authorization and quotas. Independent of sockets, shards and Kafka messages.
//!
//! # Files, in reading order
//! 1. [`principal`]: the name that permissions are granted to.
//! 2. [`tls`]: certificates, rustls configurations, and extraction of names from certificates.
//! 3. [`sasl`]: the PLAIN, SCRAM and OAUTHBEARER exchanges, for both client and server.
//! 4. [`acl`]: Kafka's access control lists and the authorization decision.
//! 5. [`quota`]: which quota applies to a client, and its throttle time.
//! 6. [`client`]: a client's security settings, read from the properties file that Kafka's tools use.
//!
//! # Invariants
//! - A secret never appears in `Debug` output, an error or a log line.
//! - Lengths received from a peer are never trusted, and text from a peer is never sliced without a check.

#![warn(unreachable_pub)]

pub mod acl;
pub mod client;
mod former;
pub mod principal;
pub mod quota;
pub mod sasl;
pub mod tls;

// Only for the features that it enables in other dependencies.
use chronik_features as _;
