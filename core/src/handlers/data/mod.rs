//! Handlers that write and read partitions: Produce, Fetch, offsets, producer state and log directories.

mod activity_report;
pub mod fetch;
pub mod fetch_session;
pub mod log_dirs;
pub mod offsets;
pub mod produce;
pub mod producers;
mod store_report;
