//! The commands of `chronik-server` that need the broker's code, because they read its files, its object store or
//! Kafka's configuration. They run on the main thread. The commands that are only Kafka clients are in
//! `chronik-core-cli`.

pub mod cluster;
pub mod config;
pub mod store;
