//! A blocking Kafka client, for the commands and for threads outside the shards.
//!
//! It sends one request at a time on each connection, plaintext or with TLS and SASL, and works with any
//! broker that speaks Kafka's protocol. It prints nothing and reads no command line or variable.
//!
//! # Files, in reading order
//! 1. [`access`]: the connection settings. [`error`]: the error type.
//! 2. [`transport`], `sasl`, [`connection`]: one connection to one node. `probe` diagnoses why a listener
//!    disconnected.
//! 3. [`client`]: a request to any reachable node. [`brokers`]: partition leaders, and a request to one node.
//! 4. [`producer`]: an idempotent producer. [`consumer`]: a consumer of given partitions. [`offsets`], [`position`]:
//!    positions in partitions.
//! 5. [`coordinator`]: requests to a group's coordinator. [`member`]: a member of a classic consumer group.
//!    [`modern_group`]: describes consumer, share and streams groups. [`group`]: a group of any type.
//! 6. [`local_admin`]: finds the admin endpoint of a chronik node on this machine.
//!
//! # Invariants
//! - Every connect, read and write has a timeout, and the length of a response is checked before it is read.
//! - A password that one node rejected is not tried on the others.
//! - No record is skipped without the caller being told.

#![warn(unreachable_pub)]

pub mod access;
pub mod brokers;
pub mod client;
pub mod connection;
pub mod consumer;
pub mod coordinator;
pub mod error;
mod former;
pub mod group;
pub mod local_admin;
pub mod member;
pub mod modern_group;
pub mod offsets;
pub mod position;
mod probe;
pub mod producer;
pub mod requests;
mod sasl;
pub mod transport;

pub use error::Error;

#[doc(hidden)]
pub use crate::former::root::*;
