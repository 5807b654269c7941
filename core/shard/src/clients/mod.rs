//! Pending client requests: produce, fetch and offset requests.
//!
//! ```text
//! produce ─▶ stalled (no capacity) ─▶ validation (on a helper) ──▶ held (Raft takes no proposals) ─▶ proposed ─▶ acks ─▶ reply
//!                                                                    ├─▶ out of sequence ───────────▶ quorum contact ─┤
//!                                                                    └─▶ begins a transaction ─▶ verification ────────┘
//! fetch ─▶ read from memory or files ─▶ reply if enough; else wait until the high watermark moves or the fetch times out
//! ```
//! Invariants: every request has a deadline and gets exactly one reply. Data that waits in memory counts
//! against the shard's memory budget.

mod acks;
mod commit_waits;
mod early_acks;
pub(crate) mod fetch;
mod markers;
mod mirrored;
pub(crate) mod offsets;
pub(crate) mod produce;
mod producers;
pub(crate) mod quorum_check;
mod remote_offsets;
mod schema_ids;
mod stalled_quorum;
mod txn_verification;
mod validation;
pub(crate) mod waiting_batches;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_wal::types::{KafkaOffset, RaftGroupId};

use self::commit_waits::CommitWaits;
#[doc(hidden)]
pub use self::fetch::Handover;
#[doc(hidden)]
pub use self::fetch::{Demand, Grant, grant, take_excess};
use self::fetch::{FetchTraffic, PendingFetch, ReadAheads};
pub use self::fetch::{FetchWatch, trim};
pub(crate) use self::markers::MarkerRequester;
use self::markers::Markers;
pub use self::offsets::special;
use self::offsets::{PendingDelete, PendingOffsets};
use self::produce::{PendingProduce, StalledProduce};
use self::quorum_check::QuorumWaits;
use self::txn_verification::Verifications;
use self::validation::ValidationQueue;
pub use self::validation::{ValidateJob, ValidatedBatch};
use self::waiting_batches::{HeldBatches, OutOfSequenceBatches};
use super::context::ShardContext;
use super::message::Call;
use super::partition::Waiter;

/// The pending client requests of a shard.
#[derive(Default)]
pub(super) struct ClientRequests {
    produces: BTreeMap<u64, PendingProduce>,
    /// Produce requests with batches that wait for memory or WAL space, in arrival order.
    stalled: VecDeque<StalledProduce>,
    /// The time since which the first stalled request has been waiting.
    stalled_since_ms: Option<u64>,
    /// Bytes of the batches that have left `stalled` since the last shard step.
    step_bytes: usize,
    validation: ValidationQueue,
    schema_id_queues: schema_ids::SchemaIdQueues,
    held_batches: HeldBatches,
    out_of_sequence: OutOfSequenceBatches,
    verifications: Verifications,
    markers: Markers,
    /// Raft groups with produce requests that wait only for the local disk.
    local_waits: BTreeSet<RaftGroupId>,
    /// Whether a WAL write has become durable since `local_waits` was last checked.
    should_check_local_waits: bool,
    fetches: BTreeMap<u64, PendingFetch>,
    /// The keys of `fetches`, by call.
    fetch_calls: BTreeMap<Call, u64>,
    /// Record bytes that the pending fetches hold or are reading.
    fetch_bytes: u64,
    fetch_traffic: FetchTraffic,
    read_aheads: ReadAheads,
    offset_requests: BTreeMap<u64, PendingOffsets>,
    /// The offset that each lookup in the object store has reached, by partition, request and item.
    remote_searches: BTreeMap<(RaftGroupId, u64, usize), KafkaOffset>,
    batch_searches: remote_offsets::BatchSearches,
    /// The deadlines of the requests that have waited for the object store.
    search_deadlines: BTreeMap<u64, u64>,
    deletes: BTreeMap<u64, PendingDelete>,
    /// Requests that wait for quorum contact.
    quorum_waits: QuorumWaits,
    commit_waits: CommitWaits,
    /// A scratch buffer for early acknowledgements. It is empty between steps, and is kept only to reuse its
    /// allocation.
    early_ack_buffer: Vec<Waiter>,
}

/// Numbers of pending requests, by kind.
pub(super) struct RequestCounts {
    /// Produce requests with batches that have no outcome yet.
    pub(super) produces: usize,
    /// Produce requests that wait for memory or WAL space; a subset of `produces`.
    pub(super) stalled: usize,
    /// Fetches that wait for records or are being read.
    pub(super) fetches: usize,
}

impl ClientRequests {
    /// Returns the number of pending requests.
    pub(super) fn pending_count(&self) -> usize {
        // Stalled requests are included in `produces`.
        self.produces.len()
            + self.fetches.len()
            + self.offset_requests.len()
            + self.deletes.len()
            + self.quorum_waits.count()
            + self.commit_waits.count()
    }

    /// Returns whether the limit of pending requests is reached.
    pub(super) fn is_full(&self, context: &ShardContext) -> bool {
        self.pending_count() >= context.limits.pending_max
    }

    /// Returns whether produced batches are waiting for memory or WAL space.
    pub(super) fn waits_for_capacity(&self) -> bool {
        !self.stalled.is_empty()
    }

    /// Returns the request counts for the admin endpoint.
    pub(super) fn counts(&self) -> RequestCounts {
        let (produces, stalled) = (self.produces.len(), self.stalled.len());
        RequestCounts { produces, stalled, fetches: self.fetches.len() }
    }
}

#[cfg(test)]
impl ClientRequests {
    /// Returns whether all per-request state has been released.
    pub(super) fn is_empty(&self) -> bool {
        self.pending_count() == 0
            && self.stalled.is_empty()
            && self.fetch_calls.is_empty()
            && self.fetch_bytes == 0
    }
}

#[doc(hidden)]
pub use crate::former::names::clients::*;
