//! The transaction coordinator, which maps transactional ids to producers and completes their transactions
//! (KIP-98, KIP-890).
//!
//! One [`TransactionCoordinator`] exists for each partition of `__transaction_state` that this node leads.
//! Like the group coordinator it is a pure state machine, and it has the same lifecycle.
//!
//! ```text
//!          InitProducerId             first partition                EndTxn, timeout               all markers written
//! (none) ───────────────▶ Empty ───────────────────▶ Ongoing ───────────────────▶ Prepare{Commit,Abort} ─────────▶ Complete{…}
//!                           ▲                           ▲                                                            │  │
//!                           │                           └──────────────────────── next transaction ─────────────────┘  │
//!                           └───────────────────────────────────────── InitProducerId ─────────────────────────────────┘
//! ```
//! Files in reading order: `api` (requests, responses, marker requests), `records` (the record format),
//! `state` (state transitions), `service` (the coordinator's lifecycle), `requests`, `markers`, `listing`.
//!
//! # Invariants
//! - A state takes effect once its record is committed. Until then the id has a pending transition, and any
//!   request that would start another one waits or is retried.
//! - The record of a Prepare state decides the transaction's outcome. After it is committed, every partition
//!   gets the matching marker, from this coordinator or from its successor.
//! - A marker carries this coordinator's Raft term, and partitions reject markers with an older term.

mod api;
mod listing;
mod markers;
mod records;
mod requests;
mod service;
mod state;

#[cfg(test)]
mod tests;

pub use api::{
    ListFilter, ProducerIdAndEpoch, TopicPartition, TransactionConfig, TransactionOperation,
    TransactionRequest, TransactionResponse, TransactionView, WriteMarkerRequest,
};
pub use listing::TransactionStats;
pub use service::TransactionCoordinator;
pub use state::State;

#[doc(hidden)]
pub use crate::former::transaction::*;
