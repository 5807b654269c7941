//! The group coordinator of one partition of `__consumer_offsets`. The crate's header has its owner and invariants.
//!
//! Reading order: `store` (committed and pending state), `service` (the coordinator itself), `appends`, and then the
//! request handling: `classic/`, `offsets/`, `modern/` and `listing`.

pub(crate) mod appends;
pub(crate) mod classic;
pub(crate) mod listing;
pub mod modern;
pub(crate) mod offsets;
pub(crate) mod service;
pub(crate) mod store;
