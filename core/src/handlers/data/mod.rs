//! Handlers that write and read partitions: Produce, Fetch, offsets, producer state and log directories.

mod activity_report;
pub(crate) mod balancer;
pub(crate) mod fetch;
pub(crate) mod fetch_session;
pub(crate) mod log_dirs;
pub(crate) mod offsets;
pub(crate) mod produce;
pub(crate) mod producers;
mod scrub;
mod store_report;
