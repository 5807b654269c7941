//! Requests from a connection's shard to the shards that lead a share group's partitions. The reply has a
//! [`Delivery`](chronik_net_codec::modern::Delivery) for each item.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_core_coordinator::Name;
use chronik_core_coordinator::share::window::Holder;
use chronik_net_codec::modern::Acknowledgement;
use chronik_wal::types::RaftGroupId;

use crate::message::Call;

/// A request to the shard that leads a share group's partitions.
#[derive(Debug)]
pub enum ShareRequest {
    /// Applies the request's acknowledgements, and then fetches records.
    Serve(ShareSlice),
    /// Makes this call stop waiting for records. Has no reply.
    Now(Call),
    /// A share session has ended. Releases the records that the member acquired in that session or an older
    /// one. Has no reply.
    Release(Name, Holder),
}

/// The part of a ShareFetch or ShareAcknowledge that is for one shard.
#[derive(Clone, Debug)]
pub struct ShareSlice {
    /// The share group.
    pub group: Name,
    /// The requesting member and its session.
    pub holder: Holder,
    /// The partitions in the order in which they are served, without duplicates.
    pub items: Vec<ShareItem>,
    /// The fetch parameters; `None` if the request only acknowledges.
    pub wish: Option<ShareFetchParams>,
}

/// One partition of a [`ShareSlice`].
#[derive(Clone, Debug)]
pub struct ShareItem {
    /// Its Raft group.
    pub partition: RaftGroupId,
    /// The acknowledgements in ascending offset order. Each has a single type, or one type per offset.
    pub acknowledged: Vec<Acknowledgement>,
    /// Whether the partition is in the share session.
    pub is_fetched: bool,
    /// Whether this request added the partition to the share session.
    pub is_new: bool,
}

/// The parameters of a share fetch.
#[derive(Clone, Debug)]
pub struct ShareFetchParams {
    /// Minimum bytes to wait for.
    pub min_bytes: usize,
    /// Maximum time to wait for `min_bytes`.
    pub max_wait_ms: u64,
    /// If set, the fetch acquires nothing, and is answered as soon as records are available.
    pub only_waits: bool,
    /// Whether the record budget is a strict limit. Otherwise whole batches are acquired.
    pub is_exact: bool,
    /// Approximate number of records per acquired range in the response.
    pub range_records: i64,
    /// The budget shared by all parts of the request.
    pub budget: Budget,
}

/// The records and bytes that a fetch may still acquire, shared by all shards that serve the fetch. A shard
/// takes the whole budget, acquires records, and puts back the unused part.
#[derive(Clone, Debug)]
pub struct Budget(Arc<AtomicU64>);

impl Budget {
    /// The sentinel value while a shard holds the budget. It cannot be a real budget, because no request
    /// allows 2^32 - 1 records.
    const HELD: u64 = u64::MAX;

    /// Creates a budget of `records` records and `bytes` bytes.
    #[must_use]
    pub fn new(records: u32, bytes: u32) -> Self {
        let budget = Self(Arc::default());
        budget.put_back(records.min(u32::MAX - 1).into(), bytes as usize);
        budget
    }

    /// Takes the whole budget. Returns `None` while another shard holds it.
    pub(crate) fn take(&self) -> Option<(i64, usize)> {
        let both = self.0.swap(Self::HELD, Ordering::AcqRel);
        (both != Self::HELD).then(|| ((both >> 32).cast_signed(), both as u32 as usize))
    }

    /// Returns the unused budget. Only the shard that holds the budget may call this.
    pub(crate) fn put_back(&self, records: i64, bytes: usize) {
        self.0.store(records.max(0).cast_unsigned() << 32 | bytes as u64, Ordering::Release);
    }
}

/// The share group statistics of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareStats {
    /// Number of windows (pairs of a share group and a partition) in memory.
    pub windows: u64,
    /// Records currently acquired by members.
    pub locked: u64,
    /// Records delivered, including redeliveries.
    pub delivered: u64,
    /// Acknowledged records by type: gap, accept, release, reject, renew.
    pub acknowledged: [u64; 5],
    /// Records that were archived because they reached the delivery limit.
    pub exhausted: u64,
    /// Records that were written to a dead-letter topic.
    pub dead_letters: u64,
    /// Records that a dead-letter topic did not accept.
    pub dead_letters_dropped: u64,
}
