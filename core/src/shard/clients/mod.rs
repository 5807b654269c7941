//! What clients wait for: produced batches, fetches, questions about offsets.
//!
//! ```text
//! produce ─▶ stalled (no room) ─▶ opening (must be read first) ─▶ held (the group takes none now) ─▶ proposed ─▶ acks ─▶ answered
//!                                                                    ├─▶ doubted (out of sequence) ─▶ the quorum is heard ─┤
//!                                                                    └─▶ begins a transaction ─▶ its coordinator agrees ───┘
//! fetch ─▶ read from memory or files ─▶ enough? answered; else it waits until the high watermark moves or its time is up
//! ```
//! Invariants: every request is answered once and has a deadline; what waits in memory counts for the shard's
//! budget.

mod acks;
mod admissions;
mod commit_waits;
mod early_acks;
mod fetch;
mod markers;
mod offsets;
mod opening;
mod produce;
mod producers;
mod quorum_check;
mod waiting_batches;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_wal::types::RaftGroupId;

pub(crate) use self::fetch::trim;
pub(crate) use self::markers::MarkerAsker;
pub(crate) use self::offsets::special;
pub use self::opening::{OpenJob, Opened};

use self::admissions::Admissions;
use self::commit_waits::CommitWaits;
use self::fetch::{PendingFetch, ReadsAhead};
use self::markers::Markers;
use self::offsets::{PendingDelete, PendingOffsets};
use self::opening::Opening;
use self::produce::{PendingProduce, Stalled};
use self::quorum_check::Contacts;
use self::waiting_batches::{DoubtedBatches, HeldBatches};
use super::context::ShardContext;
use super::message::Call;
use super::partition::Waiter;

/// The requests of clients that a shard has under way.
#[derive(Default)]
pub(super) struct ClientRequests {
    produces: BTreeMap<u64, PendingProduce>,
    /// Those of them with batches for which there was no room yet, in order of arrival.
    stalled: VecDeque<Stalled>,
    /// Since when the first of these has found no room.
    no_room_since_ms: Option<u64>,
    opening: Opening,
    held: HeldBatches,
    doubted: DoubtedBatches,
    admissions: Admissions,
    markers: Markers,
    /// Groups with producers that wait for this disk alone.
    local_waits: BTreeSet<RaftGroupId>,
    /// A turn has become durable since these were looked at.
    is_local_due: bool,
    fetches: BTreeMap<u64, PendingFetch>,
    /// The numbers of these by their calls.
    fetch_calls: BTreeMap<Call, u64>,
    /// Bytes of records that these hold or are reading.
    fetch_bytes: u64,
    reads_ahead: ReadsAhead,
    offset_requests: BTreeMap<u64, PendingOffsets>,
    deletes: BTreeMap<u64, PendingDelete>,
    /// Questions that wait until a quorum is heard.
    contacts: Contacts,
    commit_waits: CommitWaits,
    /// Empty between steps; keeps its memory for the next early acknowledgements.
    early_due: Vec<Waiter>,
}

/// Requests under way, by kind.
pub(super) struct RequestCounts {
    /// Produce slices with batches that are not decided.
    pub(super) produces: usize,
    /// Of these, the ones that wait for room.
    pub(super) stalled: usize,
    /// Fetches that wait for records or are being read.
    pub(super) fetches: usize,
}

impl ClientRequests {
    /// Requests that wait for something.
    pub(super) fn pending_count(&self) -> usize {
        // A stalled slice is among `produces` too.
        self.produces.len()
            + self.fetches.len()
            + self.offset_requests.len()
            + self.deletes.len()
            + self.contacts.count()
            + self.commit_waits.count()
    }

    /// Whether so many wait that no more are taken.
    pub(super) fn is_full(&self, context: &ShardContext) -> bool {
        self.pending_count() >= context.limits.pending_max
    }

    /// Whether produced batches wait for room in memory or in the WAL.
    pub(super) fn waits_for_room(&self) -> bool {
        !self.stalled.is_empty()
    }

    /// What the admin endpoint is told.
    pub(super) fn counts(&self) -> RequestCounts {
        let (produces, stalled) = (self.produces.len(), self.stalled.len());
        RequestCounts { produces, stalled, fetches: self.fetches.len() }
    }
}

#[cfg(test)]
impl ClientRequests {
    /// Whether nothing is left of any request.
    pub(super) fn is_empty(&self) -> bool {
        self.pending_count() == 0
            && self.stalled.is_empty()
            && self.fetch_calls.is_empty()
            && self.fetch_bytes == 0
    }
}
