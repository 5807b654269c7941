//! The client of an object store: S3, Google Cloud Storage, Azure Blob Storage or a directory. It executes the
//! requests of [`chronik_wal::tiered`] with the `object_store` crate, on threads of its own.
//!
//! Reading order: `connect` (settings), `keys` (credentials), `operations` (requests and their errors), `bounded`
//! (limits the size of HTTP responses), and `store` (the threads, queues and timeouts).
//!
//! # Invariants
//! - No future of this crate is polled on a shard.
//! - Every request ends within a bounded time, and no response can use unbounded memory.
//! - No error contains a secret.
//! - The cloud's metadata service is queried only if the credentials are set to `instance`.

#![warn(unreachable_pub)]

mod bounded;
mod connect;
mod keys;
mod operations;
mod store;

pub use chronik_wal::store_settings::{Cloud, Credentials, StoreSettings, StoreUrl};
pub use connect::OpenError;
pub use operations::is_throttled;
pub use store::{CONNECTIONS_MAX, Store};
