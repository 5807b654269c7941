//! What a connection's shard asks of the shards that lead a share group's partitions. The answer has a
//! [`Delivery`](chronik_net::codec::modern::Delivery) for each item.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_net::codec::modern::Acknowledgement;
use chronik_wal::types::RaftGroupId;

use crate::coordinator::Name;
use crate::coordinator::share::window::Holder;
use crate::shard::message::Call;

/// One of them.
#[derive(Debug)]
pub enum ShareRequest {
    /// Acknowledge, then fetch.
    Serve(ShareSlice),
    /// That call is to wait for records no longer. Not answered.
    Now(Call),
    /// A session has ended: what the member has by it, or by an older one, is available again. Not answered.
    Release(Name, Holder),
}

/// The part of a ShareFetch or ShareAcknowledge that is for one shard.
#[derive(Clone, Debug)]
pub struct ShareSlice {
    /// The share group.
    pub group: Name,
    /// Who asks.
    pub holder: Holder,
    /// In the order in which they are served; no partition twice.
    pub items: Vec<ShareItem>,
    /// None where nothing is fetched.
    pub wish: Option<Wish>,
}

/// A partition of it.
#[derive(Clone, Debug)]
pub struct ShareItem {
    /// Its Raft group.
    pub partition: RaftGroupId,
    /// In rising order, each with one type or one for each offset.
    pub acknowledged: Vec<Acknowledgement>,
    /// Whether it is in the session.
    pub is_fetched: bool,
    /// Whether it has come into the session just now.
    pub is_new: bool,
}

/// How much a fetch wants.
#[derive(Clone, Debug)]
pub struct Wish {
    /// It waits until there is so much,
    pub min_bytes: usize,
    /// but no longer than this.
    pub max_wait_ms: u64,
    /// It takes nothing, and is answered when it could.
    pub only_waits: bool,
    /// Whether it takes no more records than its budget; else it takes whole batches.
    pub is_exact: bool,
    /// About how many records a range of the answer has.
    pub range_records: i64,
    /// Of all its slices together.
    pub budget: Budget,
}

/// The records and bytes that a fetch may still take. A shard takes all of it, and puts back what it has not used.
#[derive(Clone, Debug)]
pub struct Budget(Arc<AtomicU64>);

impl Budget {
    /// The value while a shard holds the budget. No request allows 2^32 - 1 records.
    const HELD: u64 = u64::MAX;

    /// So much.
    #[must_use]
    pub fn new(records: u32, bytes: u32) -> Self {
        let budget = Self(Arc::default());
        budget.put_back(records.min(u32::MAX - 1).into(), bytes as usize);
        budget
    }

    /// Takes all of it; none while another shard holds it.
    pub(in crate::shard) fn take(&self) -> Option<(i64, usize)> {
        let both = self.0.swap(Self::HELD, Ordering::AcqRel);
        (both != Self::HELD).then(|| ((both >> 32).cast_signed(), both as u32 as usize))
    }

    /// Only for the shard that holds it.
    pub(in crate::shard) fn put_back(&self, records: i64, bytes: usize) {
        self.0.store(records.max(0).cast_unsigned() << 32 | bytes as u64, Ordering::Release);
    }
}

/// What is counted of the share groups of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareFigures {
    /// Pairs of a group and a partition that are in memory.
    pub windows: u64,
    /// Records that members have now.
    pub locked: u64,
    /// Records that were handed out, each time.
    pub delivered: u64,
    /// Records by what members said of them: gap, accept, release, reject, renew.
    pub acknowledged: [u64; 5],
    /// Records that were archived at their limit of deliveries.
    pub exhausted: u64,
}
